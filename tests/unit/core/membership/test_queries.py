"""Queries that are passed on over all links, and their answers."""

from itertools import pairwise

import msgpack
import pytest
from support.scenes import TICKS, Line, a_node, at, decoded, default, linked, node_id, source, write

from scuttled.core.membership.queries import CLOCK_TIMES_MAX, DEFERRED_MAX, ROUTES_MAX, Inquiry
from scuttled.core.node.catalog import ACTIVE_MAX
from scuttled.core.node.node import DEFAULT_MODEL
from scuttled.core.protocol import codec
from scuttled.core.protocol.messages import BEATS, Query, Reply, Response


def settle(lines, *seconds):
    for second in seconds or (0,):
        for _ in range(3):
            for line in lines:
                line.settle(at(second))


def ids(*numbers):
    return [node_id(number) for number in numbers]


def ask(line, **about):
    """Return the answers that the first node gets from the second."""
    inquiry = Inquiry(line.nodes[0].queries, **about)
    inquiry.advance(at(0), ids(2))
    line.settle()
    return inquiry.answers


def test_every_node_answers_once_over_any_number_of_links_and_in_a_ring():
    nodes = [a_node(number) for number in (1, 2, 3, 4)]
    lines = [Line(one, other) for one, other in pairwise([*nodes, nodes[0]])]
    settle(lines)
    sent = sum(link.bytes_out for line in lines for link in line.links)
    call = Inquiry(nodes[0].queries)
    assert call.advance(at(0), ids(2, 3, 4, 9)) == ids(2, 3, 4, 9)
    settle(lines)
    assert call.advance(at(0), ids(2, 3, 4, 9)) == ids(9)
    assert {answer.life for answer in call.answers.values()} == {1}
    after = sum(link.bytes_out for line in lines for link in line.links)
    assert after - sent < 600, "a few small messages"


@pytest.mark.parametrize("asker", [0, 1], ids=["forwarded", "own"])
@pytest.mark.parametrize(("is_earlier", "count"), [(True, 5), (False, 6)])
def test_an_earlier_release_is_not_sent_the_missing_members(asker, is_earlier, count):
    """One of them ends the link if a QUERY has more than five fields."""
    nodes = [a_node(number) for number in (1, 2, 3)]
    if is_earlier:
        hello = nodes[2].hello(at(0))
        features = tuple(name for name in hello.features if name != BEATS)
        nodes[2].hello = lambda now: hello._replace(features=features)
    first, last = lines = [Line(one, other) for one, other in pairwise(nodes)]
    settle(lines)
    queries = nodes[asker].queries
    queries.ask(Inquiry(queries), 1000, at(0), missing=(node_id(9),))
    first.pass_on(0)
    last.data_to_send(0)
    kind, *fields = msgpack.unpackb(last.in_flight[0][4:])
    assert (kind, len(fields)) == (codec.QUERY, count)


def test_a_query_for_updates_is_answered_once_they_are_on_disk_over_the_present_link():
    one, two = a_node(1), a_node(2, stored=True)
    line = linked(one, two)
    write(one, "k")
    cut = Inquiry(one.queries, cut={DEFAULT_MODEL: default(one).clock.copy_times()})
    cut.advance(at(0), ids(2))
    line.pass_on(0, 1)
    same = Inquiry(one.queries, digests={DEFAULT_MODEL: default(two).clock_hash()})
    same.advance(at(0), ids(2))
    line.pass_on(0, 1)
    assert default(two).clock == default(one).clock
    assert cut.answers == {}, "it is there, and not on disk"
    assert [answer.clocks for answer in same.answers.values()] == [{DEFAULT_MODEL: {}}]
    line.hang_up()
    line = linked(one, two)
    write(two, "another")
    line.settle()
    assert list(cut.answers) == ids(2)


def test_an_answer_has_the_clocks_that_differ_unless_they_are_too_long():
    one, two = a_node(1), a_node(2)
    write(two, "k")
    digests = {DEFAULT_MODEL: default(one).clock_hash(), "unknown": bytes(8)}
    line = linked(one, two)
    (answer,) = ask(line, digests=digests).values()
    assert answer.clocks == {DEFAULT_MODEL: default(two).clock.copy_times(), "unknown": {}}
    (answer,) = ask(line, digests={DEFAULT_MODEL: default(one).clock_hash()}).values()
    assert answer.clocks == {}
    default(two).commit([(source(9, life), TICKS) for life in range(CLOCK_TIMES_MAX + 1)])
    (answer,) = ask(line, digests={DEFAULT_MODEL: bytes(8)}).values()
    assert answer.clocks == {DEFAULT_MODEL: None}


def test_answers_that_share_a_message_fit_in_a_frame():
    """Also if the asker has many models that no other node knows."""
    link = linked().links[0]
    reply = Reply(1, {f"{number:064}": {} for number in range(ACTIVE_MAX)})
    for number in range(30):
        link.respond(Response(bytes(8), 1, {node_id(number): reply}))
    last = decoded(link.data_to_send(at(0)))[-1]
    assert 1 < len(last.answers) < 30


def test_a_query_is_repeated_with_growing_pauses_until_it_is_answered():
    one, two = a_node(1), a_node(2)
    line = linked(one, two)
    call = Inquiry(one.queries)
    call.advance(at(0), ids(2))
    line.hang_up()
    line = linked(one, two)
    assert call.advance(at(0.5), ids(2)) == ids(2)
    line.settle()
    assert call.answers == {}, "it is too early to ask again"
    call.advance(at(1), ids(2))
    line.settle(at(1))
    assert call.advance(at(1), ids(2)) == []
    sent = []
    for second in range(200):
        before = one.queries._count
        call.advance(at(second), ids(9))
        sent += [second] * (one.queries._count - before)
    assert [b - a for a, b in pairwise(sent)] == [4, 8, 16, 30, 30, 30, 30, 30]


def test_late_answers_are_ignored_and_older_peers_get_no_queries():
    line = linked()
    one, link = line.nodes[0], line.links[0]
    call = Inquiry(one.queries)
    call.advance(at(0), ids(2))
    assert one.queries.is_waiting
    call.close()
    assert not one.queries.is_waiting
    line.settle()
    assert call.answers == {}
    assert line.up
    link.peer = link.peer._replace(features=())
    sent = link.bytes_out
    assert ask(line) == {}
    assert link.bytes_out == sent


def test_remembered_queries_are_bounded():
    one = a_node(1)
    link = linked(one, a_node(2)).links[0]
    for number in range(ROUTES_MAX + DEFERRED_MAX + 10):
        cut = {DEFAULT_MODEL: {source(9): 5}}
        one.receive_message(link, Query(b"stranger", number, 1000, cut, {}), at(0))
        link.data_to_send(at(0))
    assert len(one.queries._routes) == ROUTES_MAX
    assert len(one.queries._deferred) == DEFERRED_MAX
    one.maintain(at(2))
    assert len(one.queries._deferred) == 0, "their time is over"


def test_waiting_writers_share_one_query_to_members_without_a_link():
    one, two, three = a_node(1), a_node(2), a_node(3, stored=True)
    lines = [linked(one, two), linked(two, three)]
    settle(lines, 0.1)
    sent = one.queries._count
    write(one, "k")
    one.maintain(at(1))
    assert one.queries._count == sent, "no writer waits"
    inquiries = []
    for number in range(100):
        write(one, f"k{number}")
        inquiries.append(one.acknowledgements.want("default", default(one).clock.copy_times()))
    one.maintain(at(1))
    one.maintain(at(1.01))
    assert one.queries._count == sent + 1
    assert node_id(3) not in inquiries[0].answers
    settle(lines, 1.1, 1.2, 1.3)
    assert all(node_id(3) in inquiry.answers for inquiry in inquiries)
    write(one, "later")
    later = one.acknowledgements.want("default", default(one).clock.copy_times())
    one.maintain(at(2))
    assert node_id(3) in inquiries[0].answers, "what was answered still holds"
    assert node_id(3) not in later.answers
    assert one.queries.is_waiting
    for inquiry in (later, *inquiries[1:]):
        one.acknowledgements.release(inquiry)
    assert one.queries.is_waiting, "one writer still waits"
    one.acknowledgements.release(inquiries[0])
    one.maintain(at(3))
    assert not one.queries.is_waiting, "no writer waits any more"
