"""One link between two nodes: refusals, limits, acknowledgements and timers.

Whole exchanges are in tests/conversations, and invalid input of any kind is in tests/fuzz.
"""

import pytest
from support.scenes import (
    NOW,
    TICKS,
    WALL,
    Line,
    a_node,
    at,
    decoded,
    default,
    linked,
    node_id,
    put,
    record,
    save,
    source,
    values,
    write,
)

from scuttled.core.models.registry import MODELS
from scuttled.core.protocol import (
    codec,
    exchange,
    fields,
    link,
    progress,
    receiver,
    sender,
    session,
)
from scuttled.core.protocol.messages import (
    Ask,
    Beat,
    Bye,
    ClockMessage,
    Code,
    Delta,
    ErrorMessage,
    Have,
    Ping,
    Pong,
)
from scuttled.core.protocol.progress import WINDOW_BYTES
from scuttled.core.replica import sources
from scuttled.core.replica.update import stamp
from scuttled.errors import RemoteProtocolError
from scuttled.util.instant import Instant


def a_second_later(*nodes):
    """Return linked nodes that have acknowledged everything."""
    line = linked(*nodes)
    line.pass_time(0.0, 1.0)
    return line


def without_beats(line):
    """Return the line as it is with a program, or with a daemon of an earlier release."""
    for end in line.links:
        end.heartbeat.has_beats = False
    return line


def receive(line, end, *messages, now=NOW):
    """Let one end receive messages, as if the other end had sent them."""
    line.links[end].receive(b"".join(map(codec.encode, messages)), now)


def sent(line, end, now=NOW):
    """Return what one end sends now. The other end does not receive it."""
    line.data_to_send(end, now)
    data, line.in_flight[end] = line.in_flight[end], b""
    return decoded(data)


# --- handshake -----------------------------------------------------------------------------------


def test_a_second_hello_ends_the_link():
    """Also a DELTA of a model without a session: see tests/conversations/nonsense.txt."""
    with pytest.raises(RemoteProtocolError, match="Hello after HELLO"):
        receive(linked(), 1, a_node(1).hello(NOW))


def test_after_a_refusal_for_clock_skew_both_ends_know_the_skew_and_are_not_linked():
    """Otherwise the dialler would take its invitation for accepted, and drop it."""
    line = Line(a_node(1), a_node(2))
    tomorrow = Instant(NOW.mono_s, WALL + 86_400_000)
    line.data_to_send(0)
    line.deliver(0, tomorrow)
    line.data_to_send(1, tomorrow)
    line.deliver(1)
    assert "1d behind that of n2" in line.nodes[0].time.outlier
    assert "1d ahead of that of n1" in line.nodes[1].time.outlier
    assert [link.ended.code for link in line.links] == [Code.SKEW] * 2
    assert (line.links[0].up, line.links[0].peer) == (False, None)


# --- the end of a link, also for two live nodes of one id ----------------------------------------


@pytest.mark.parametrize(
    ("code", "kind"),
    [
        *((code, Bye) for code in (Code.LEAVING, Code.DUPLICATE, Code.SELF)),
        *((code, ErrorMessage) for code in (Code.PROTOCOL, Code.SKEW)),
    ],
)
def test_a_link_ends_with_a_goodbye_or_an_error(code, kind):
    """The text is cut to what a peer accepts, and nothing is sent after it."""
    line = linked()
    write(line.nodes[0], "k")
    line.links[0].close(code, "x" * 5000)
    (last,) = sent(line, 0)
    assert (type(last), last.code, last.text) == (kind, code, "x" * fields.MESSAGE_CHARS_MAX)
    write(line.nodes[0], "j")
    assert line.links[0].data_to_send(NOW) == b""
    receive(line, 1, last, line.nodes[0].hello(NOW))
    receive(line, 1, Bye(99, "unknown code"))
    assert line.links[1].ended == (code, last.text, True)
    line.links[1].tick(at(60.0))
    assert sent(line, 1) == []


def test_a_peer_that_does_not_know_the_code_full_receives_leaving():
    line = linked()
    line.links[0].peer = line.links[0].peer._replace(features=())
    line.links[0].close_unneeded("n1 has enough links")
    assert sent(line, 0) == [Bye(Code.LEAVING, "n1 has enough links")]


def test_a_node_accepts_the_report_that_another_live_node_has_its_id():
    """Also before HELLO, and whatever the text is. Reports about other ids are ignored."""
    twin = ErrorMessage(Code.TWIN, "pick another id")
    for line in (linked(), Line(a_node(1), a_node(1, incarnation=b"another!"))):
        receive(line, 0, twin)
        assert line.nodes[0].duplicate_id == "pick another id"
    line = Line(a_node(1), a_node(2))
    line.nodes[0].change_id(node_id(3), WALL)
    for end, number in ((0, 3), (1, 2)):
        words = f"two live nodes have the id {node_id(number).hex()}"
        receive(line, end, ErrorMessage(Code.TWIN, words))
        assert line.nodes[end].duplicate_id == ""


def test_a_link_in_its_handshake_ends_when_a_node_takes_another_id():
    """The node itself closes links that are up."""
    line = Line(a_node(1), a_node(2))
    line.pass_on(0)
    line.data_to_send(1)  # its HELLO is under way
    line.nodes[1].change_id(node_id(3), WALL)
    line.deliver(1)
    line.settle()
    assert line.links[1].ended.code == Code.AFRESH
    assert line.links[0].ended is not None


# --- models --------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("model", "data_type", "code", "words"),
    [
        ("default", "log", Code.TYPE, "model 'default' is a map on n2, but a log on the other"),
        ("tree", "btree", Code.TYPE, f"unknown data type 'btree' (allowed: {', '.join(MODELS)})"),
        ("third", "map", Code.MODELS, ""),
    ],
)
def test_a_model_that_is_refused_does_not_end_the_link(model, data_type, code, words, monkeypatch):
    """The model stops at both ends, and later messages about it are ignored."""
    if code == Code.MODELS:
        monkeypatch.setattr("scuttled.core.node.catalog.ACTIVE_MAX", 2)
    line = linked()
    receive(line, 1, ClockMessage(model, data_type, {}, {}, 1))
    (error,) = sent(line, 1)
    assert (error.code, error.model) == (code, model)
    assert error.text.startswith(words)
    receive(line, 0, error)
    receive(line, 1, Delta(model, 1, [], 1, None), Have(model, 1, {}, 1), Have("unknown", 1, {}, 1))
    write(line.nodes[0], "k")
    line.settle()
    assert line.up
    assert line.links[1].exchange.stopped == {model: error.text}
    assert values(default(line.nodes[1])) == ({} if model == "default" else {"k": "v"})


def test_an_invalid_update_ends_the_link_and_those_before_it_are_saved():
    two = a_node(2, stored=True)
    line = linked(a_node(1), two)
    write(two, "k", "v")
    bad = [record("good", TICKS), stamp(TICKS) + b"?"]
    with pytest.raises(RemoteProtocolError, match="too short"):
        receive(line, 1, Delta("default", 1, [(source(9), bad)], 1, {source(9): TICKS}))
    assert values(default(two)) == {"k": "v", "good": "v"}
    assert two.flow_control.received["map"] == 1
    assert source(9) not in default(two).clock.copy_times()
    assert not two.durability.is_saved()
    save(two)
    assert default(two).log.visible == default(two).log.end


def test_a_link_ends_only_when_too_many_models_were_refused(monkeypatch):
    """All that a peer has may be refused: the models arrive together whenever a link starts."""
    monkeypatch.setattr(exchange, "STOPPED_MAX", 250)
    line = linked()
    receive(line, 1, *[ErrorMessage(Code.TYPE, "words", f"m{n}") for n in range(300)])
    assert line.links[1].exchange.stopped == {}, "an error about a model that is not shared"
    many = [ClockMessage(f"m{n}", "no such type", {}, {}, 1) for n in range(300)]
    receive(line, 1, *many[:200], *many[:200])
    assert [error.model for error in sent(line, 1)] == [f"m{n}" for n in range(200)]
    assert line.up
    with pytest.raises(RemoteProtocolError, match="too many rejected models \\(at most 250\\)"):
        receive(line, 1, *many)
    assert len(line.links[1].exchange.stopped) <= 251


def test_only_models_that_a_write_touches_are_looked_at():
    one = a_node(1)
    for number in range(50):
        one.accepted(one.model_to_write(f"m{number}", "map"))
    line = a_second_later(one)
    for end in line.links:
        end.next_timer(at(1))
        assert len(end.exchange.sessions) > 50
        assert not end.exchange._active, "all are at rest"
    write(one, "k")
    line.data_to_send(0, at(1))
    assert [*line.links[0].exchange._active] == ["default"]


# --- flooding, acknowledgements and timers -------------------------------------------------------


def test_one_draw_is_bounded_and_a_large_model_does_not_delay_a_small_one():
    one, two = a_node(1), a_node(2)
    for n in range(500):
        put(default(one), f"k{n}", "x" * 1000)
    put(one.model_to_write("small", "map"), "k")
    line = Line(one, two)
    largest = draws = 0
    while default(two).count < 500:
        for end in (0, 1):
            data = line.links[end].data_to_send(NOW)
            largest = max(largest, len(data))
            line.in_flight[end] += data
            line.deliver(end)
        draws += 1
        if draws == 4:
            assert values(two.models["small"]) == {"k": "v"}
            assert default(two).count < 500
    assert 0.9 * link.SEND_BYTES <= largest <= 1.2 * link.SEND_BYTES


def test_two_large_models_take_turns():
    one = a_node(1)
    models = [one.model_to_write(name, "map") for name in ("a", "b")]
    link = linked(one).links[0]
    link.window.bytes = WINDOW_BYTES
    for model in models:
        for n in range(3000):
            put(model, f"k{n}", "x" * 50)
        one.accepted(model)
    for _ in range(4):
        link.data_to_send(NOW)
    first, second = (link.exchange.sessions[model.name].sender.cursor for model in models)
    assert 3000 > first == second > 1000


def test_a_link_to_a_peer_that_reads_no_answers_is_closed_without_an_exception():
    """An exception from `tick` or `data_to_send` would end the daemon."""
    line = without_beats(linked())
    receive(line, 1, *[Ask(number, "default", 0, []) for number in range(100)])
    while line.nodes[1].verifier.step():
        pass
    line.links[1].tick(at(4.0))
    assert line.links[1].ended.text == "the peer reads no data: 64 messages are waiting"
    assert isinstance(sent(line, 1, at(4.0))[-1], ErrorMessage)


def test_only_the_latest_ping_is_answered_and_the_outbox_is_bounded():
    line = linked()
    receive(line, 1, *[Ping(number, WALL, b"") for number in range(3 * link.OUTBOX_MAX)])
    (pong,) = sent(line, 1)
    assert pong.sent_ms == 3 * link.OUTBOX_MAX - 1
    assert sent(line, 1) == []
    for number in range(2 * link.OUTBOX_MAX):
        line.links[0].send(Ask(number, "default", 0, []))
    assert [ask.number for ask in sent(line, 0)] == list(range(link.OUTBOX_MAX))


def test_an_update_is_acknowledged_when_it_is_saved():
    line = a_second_later(a_node(1), a_node(2, stored=True))
    write(line.nodes[0], "k")
    line.pass_on(0, now=at(1.0))
    assert sent(line, 1, at(2.0)) == []
    rung = []
    line.links[1].next_timer(at(2.0))
    line.links[1].rearm = lambda: rung.append("rearm")
    save(line.nodes[1])
    assert rung == ["rearm"]
    due_s = line.links[1].next_timer(at(2.0))
    assert [type(message) for message in sent(line, 1, at(due_s))] == [Have]


def owing_an_acknowledgement():
    """Return a line whose end 1 has received an update, and when its HAVE is due."""
    line = a_second_later(a_node(1), a_node(2))
    write(line.nodes[0], "k")
    line.pass_on(0, now=at(1.0))
    return line, line.links[1].next_timer(at(1.0))


@pytest.mark.parametrize(
    ("early_s", "expected"), [(0.01, [Have, Delta]), (exchange.HAVE_EARLY_S + 0.001, [Delta])]
)
def test_an_acknowledgement_goes_with_an_update_if_it_is_due_soon(early_s, expected):
    line, due_s = owing_an_acknowledgement()
    write(line.nodes[1], "j")
    assert [type(message) for message in sent(line, 1, at(due_s - early_s))] == expected


def test_an_acknowledgement_is_not_sent_early_by_itself():
    line, due_s = owing_an_acknowledgement()
    assert sent(line, 1, at(due_s - 0.01)) == []


def test_an_early_acknowledgement_cancels_its_timer():
    line, due_s = owing_an_acknowledgement()
    end, now, timers = line.links[1], at(due_s - 0.01), []
    write(line.nodes[1], "j")
    end.rearm = lambda: timers.append("rearm")
    sent(line, 1, now)
    assert timers == ["rearm"]
    assert end.next_timer(now) == now.mono_s + progress.STALL_S


def test_a_large_delta_is_merged_in_steps_and_acknowledged_after_the_last(monkeypatch):
    monkeypatch.setattr(link, "STEP_UPDATES", 2)
    monkeypatch.setattr(exchange, "HAVE_BYTES", 0)
    one, two = a_node(1), a_node(2)
    line = a_second_later(one, two)
    for key in "abcde":
        write(one, key)
    save(one)
    data = line.links[0].data_to_send(at(1))
    receiver, model = line.links[1], default(two)
    for keys in (2, 4, 5):
        receiver.receive(data, at(1), is_late=lambda: True)
        data = b""
        save(two)
        haves = [m for m in decoded(receiver.data_to_send(at(1))) if isinstance(m, Have)]
        is_whole = keys == 5
        assert (model.count, bool(model.clock[source(1)])) == (keys, is_whole)
        assert [have.cursor for have in haves] == ([5] if is_whole else [])
    receiver.receive(b"", at(1), is_late=lambda: True)
    assert receiver.unread is None


@pytest.mark.parametrize("sizes", [[], [3], [7], [1, 1, 1, 1], [2, 5, 1]])
def test_the_parts_of_a_delta_have_its_updates_in_order(sizes):
    runs = [(source(n), [b"%d" % i for i in range(size)]) for n, size in enumerate(sizes)]
    whole = Delta("m", 4, runs, 9, {source(1): 5}, hurry=True)
    *first, last = parts = whole.split(3)

    def updates(*deltas):
        return [(s, each) for delta in deltas for s, records in delta.runs for each in records]

    assert updates(*parts) == updates(whole)
    assert all(len(updates(part)) <= 3 for part in parts)
    assert all(part._replace(runs=[]) == Delta("m", 4, [], 0, None) for part in first)
    assert last._replace(runs=runs) == whole


def test_a_ping_on_an_idle_link_measures_the_round_trip():
    """A sender waits longer for acknowledgements on a slow link."""
    line = without_beats(a_second_later())
    line.links[0].tick(at(6.0))
    (ping,) = sent(line, 0, at(6.0))
    assert isinstance(ping, Ping)
    receive(line, 1, ping, now=at(6.2))
    (pong,) = sent(line, 1, at(6.2))
    receive(line, 0, pong, now=at(6.5))
    receive(line, 0, Pong(1, 1), now=at(6.6))  # not an answer to our PING
    assert line.links[0].heartbeat.rtt_s == pytest.approx(0.5)
    assert (
        line.links[0].exchange.sessions["default"].sender.flight.stall_s == progress.STALL_S + 1.0
    )


def test_a_link_does_not_fall_silent_after_two_pings_have_crossed():
    line = without_beats(a_second_later())
    for end in line.links:
        end.tick(at(6.0))
    pings = [sent(line, end, at(6.0)) for end in (0, 1)]
    for end in (0, 1):
        receive(line, end, *pings[1 - end], now=at(6.1))
    pongs = [sent(line, end, at(6.1)) for end in (0, 1)]
    rung = []
    for end in (0, 1):
        assert line.links[end].next_timer(at(6.1)) == 6.1 + link.SILENCE_S
        line.links[end].rearm = lambda end=end: rung.append(end)
        receive(line, end, *pongs[1 - end], now=at(6.2))
    assert rung
    assert line.links[rung[0]].next_timer(at(6.2)) < 6.1 + link.SILENCE_S


def test_a_link_sends_beats_while_its_ping_is_unanswered_and_is_quiet_without_them():
    line = a_second_later()
    one, two = line.links
    one.ask_time(at(1))
    sent(line, 0, at(1))
    one.beat()
    assert sent(line, 0, at(2)) == [Beat()]
    assert sent(line, 0, at(2)) == []
    receive(line, 1, Beat(), now=at(2))
    assert sent(line, 1, at(2)) == []
    assert not two.is_quiet(3.9)
    assert two.is_quiet(4)
    two.tick(at(11.9))
    assert two.ended is None


@pytest.mark.parametrize("end", [0, 1])
def test_a_link_has_no_beats_and_is_never_quiet_unless_both_ends_list_them(end):
    nodes = a_node(1), a_node(2)
    hello = nodes[end].hello
    nodes[end].hello = lambda now: hello(now)._replace(features=())
    line = a_second_later(*nodes)
    for number, each in enumerate(line.links):
        each.beat()
        assert sent(line, number, at(2)) == []
        assert not each.is_quiet(9)


@pytest.mark.parametrize(("step_ms", "answer"), [(0, [Pong]), (500, [Pong, Ping])])
def test_a_ping_that_shows_a_step_of_the_clock_has_the_skew_measured_again(step_ms, answer):
    line = a_second_later()
    receive(line, 1, Ping(1, at(2).wall_ms + step_ms, b""), now=at(2))
    assert [type(message) for message in sent(line, 1, at(2))] == answer


def test_a_changed_limit_of_the_skew_applies_to_links_that_are_up():
    line = a_second_later()
    one, two = line.nodes
    write(one, "ahead", wall_ms=WALL + 65_000)
    line.pass_time(1.0, 2.0)
    assert values(default(two)) == {}
    two.reconfigure(two.settings._replace(max_skew_ms=130_000))
    line.pass_time(2.0, 3.0)
    assert values(default(two), WALL + 65_000) == {"ahead": "v"}, "it is asked for at once"
    two.reconfigure(two.settings._replace(max_skew_ms=60_000))
    write(one, "further", wall_ms=WALL + 130_000)
    line.pass_time(3.0, 4.0)
    assert "further" not in values(default(two), WALL + 130_000)
    assert line.up


# --- a model full of sources ---------------------------------------------------------------------


@pytest.fixture
def fifty(monkeypatch):
    """A model has at most 50 sources."""
    for module in (sources, receiver, sender, session):
        monkeypatch.setattr(module, "SOURCES_MAX", 50)


def assert_full(line, count=51):
    """Check that both ends have stopped the model 'default' for its sources, and share others."""
    line.settle()
    words = f"too many sources in model 'default': {count} (at most 50)"
    assert [end.exchange.stopped for end in line.links] == [{"default": words}] * 2
    line.nodes[1].create("other", "map")
    write(line.nodes[1], "k", model="other")
    line.settle()
    assert line.up
    assert values(line.nodes[0].models["other"]) == {"k": "v"}


def fill(model, first, stop):
    model.clock.merge([(source(n), 1) for n in range(first, stop)])


TIMES = {source(n): 1 for n in range(51)}


@pytest.mark.usefixtures("fifty")
@pytest.mark.parametrize(
    "messages",
    [
        [Have("default", 1, {source(n): 1}, 0) for n in range(3, 100)],
        [Delta("default", 1, [(source(n), [record("k", 2 * TICKS)])], 1, None) for n in range(99)],
        [ClockMessage("default", "map", TIMES, {}, 2)],
        [ClockMessage("default", "map", {}, TIMES, 2)],
    ],
    ids=["confirmed", "refused as of the future", "clock", "floor"],
)
def test_a_peer_that_names_too_many_sources_stops_only_that_model(messages):
    line = linked()
    receive(line, 1, *messages)
    assert_full(line)


@pytest.mark.usefixtures("fifty")
@pytest.mark.parametrize("full", [0, 1], ids=["dialler", "listener"])
def test_a_model_that_has_too_many_sources_stops_on_the_link(full):
    nodes = a_node(1), a_node(2)
    fill(default(nodes[full]), 10, 61)
    line = linked(*nodes)
    assert_full(line)
    receive(line, 1, ClockMessage("default", "map", {}, {}, 1))  # of an older peer that ignored it
    (error,) = sent(line, 1)
    assert error.model == "default"


@pytest.mark.usefixtures("fifty")
def test_models_with_too_many_sources_together_stop_before_data_is_sent():
    one, two = a_node(1), a_node(2)
    fill(default(one), 10, 40)
    fill(default(two), 40, 70)
    write(one, "k")
    assert_full(linked(one, two), 61)
    assert values(default(two)) == {}
    one = a_node(1)
    fill(default(one), 10, 60)
    line = linked(one, a_node(2))
    assert line.links[0].exchange.stopped == {}
    round_ = line.links[1].exchange.sessions["default"].receiver.round
    receive(line, 1, Delta("default", round_, [], 99, {source(9): 1}))
    assert_full(line)


@pytest.mark.usefixtures("fifty")
def test_a_node_goes_on_without_a_place_in_the_table_of_members():
    node = a_node(1)
    fill(node.members.model, 10, 60)
    node.note_lost_storage(WALL)
    node.maintain(at(100.0))
    node.stop(WALL)
    write(node, "k")
    assert values(default(linked(node, a_node(3)).nodes[1])) == {"k": "v"}
