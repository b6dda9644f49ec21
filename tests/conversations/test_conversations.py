"""Golden conversations: what two nodes say, from HELLO to BYE, in files to be read.

Each file begins with its story, and a function of the same name here plays it. After a change that
is meant, `REWRITE=1 pytest tests/conversations` writes the files, and their diff shows what becomes
different between nodes: docs/internals/protocol.md is then to say so, too.

Sources and node ids are shown as n1, n2 (a later life as n2.2), timestamps as milliseconds since
the conversation's beginning and a counter (@0.1), so that all of it can be read and compared.
"""

import os
from functools import partial
from pathlib import Path
from textwrap import wrap
from typing import assert_never

import msgpack
import pytest
from support.scenes import (
    NOW,
    TICKS,
    WALL,
    Line,
    a_keyed_node,
    a_node,
    at,
    decoded,
    default,
    delete,
    node_id,
    put,
    receive,
    record,
    save,
    write,
)

from scuttled.core.membership.membership import MEMBERS
from scuttled.core.membership.queries import Inquiry
from scuttled.core.protocol.codec import encode
from scuttled.core.protocol.handshake import Channel, Ends
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import (
    PROBE,
    TRIAL,
    Ask,
    Beat,
    Bye,
    ClockMessage,
    Code,
    Delta,
    ErrorMessage,
    FoldMessage,
    Have,
    Hello,
    Join,
    PaceMessage,
    Ping,
    Pong,
    Query,
    Reset,
    Response,
    Tell,
    Wait,
)
from scuttled.core.replica.change import DELETED, parse
from scuttled.core.replica.folds import TIME, is_fold_name
from scuttled.core.replica.update import NODE_ID_BYTES, timestamp_of
from scuttled.core.trust.invitations import SECRET_BYTES
from scuttled.core.trust.trust import KEYS
from scuttled.errors import RemoteProtocolError

COLUMN = 52
GAP = "  "
VALUE_MAX = 12  # characters of a value that are shown
RECORDS_MAX = 4  # of a DELTA, at its beginning and at its end
HERE = Path(__file__).parent
REWRITE = os.environ.get("REWRITE") == "1"


def met(one, two):
    """Return the conversation of two nodes from HELLO on, until both are idle."""
    talk = Conversation(one, two)
    talk.talk()
    return talk


def linked(one=None, two=None):
    """Two nodes that have met, and have acknowledged all they were sent."""
    talk = met(one or a_node(1), two or a_node(2))
    talk.at(0.05, "")
    talk.skip_beginning()
    talk.tell("The link is up, and both have all there is.")
    return talk


def with_keys(number, **keys):
    node = a_node(number)
    for key, value in keys.items():
        write(node, key, value)
    return node


def first_meeting():
    talk = met(with_keys(1, color="red", size="9"), with_keys(2, shape="round"))
    talk.at(0.05, "50 ms later acknowledgements are due.")
    return talk


def catching_up():
    one, two = with_keys(1, before="1"), a_node(2)
    talk = linked(one, two)
    talk.line.hang_up()
    for n in range(40):
        write(one, "counter", str(n))
    for n in range(8):
        write(one, f"large{n}", "x" * 20_000)
    talk.dial()
    talk.then("It breaks. n1 writes 40 times to one key, 8 large values, and dials again.")
    return talk


def resuming():
    one, two = a_node(1), a_node(2)
    talk = linked(one, two)
    for n in range(7):
        write(one, f"large{n}", "x" * 5_000)
    talk.tell("n1 writes 7 large values. The first window takes 4 of them.")
    talk.speak(0)
    talk.line.hang_up()
    talk.dial()
    talk.then("The link breaks, and n1 dials again.")
    return talk


def live_update():
    talk = linked()
    one = talk.nodes[0]
    write(one, "k", "1")
    talk.then("n1 writes k.")
    talk.at(0.1, "50 ms later acknowledgements are due.")
    put(default(one), "k", "2")
    one.replicate_now(default(one))
    one.accepted(default(one))
    talk.then("n1 writes k, and its writer waits until n2 has it on disk.")
    return talk


def slow_reader():
    talk = linked(with_keys(1, k="0"))
    for n in range(1000):
        write(talk.nodes[0], "k", str(n))
        write(talk.nodes[0], f"other{n % 3}", str(n))
    talk.then("n1 writes 2000 times to four keys, and n2 takes nothing meanwhile.")
    return talk


def deletion():
    talk = linked(with_keys(1, k="1", j="2"))
    delete(talk.nodes[0], "k")
    talk.then("n1 deletes k.")
    talk.at(0.1, "50 ms later acknowledgements are due.")
    return talk


def reset_and_rejoin():
    one, two = with_keys(1, mine="1"), with_keys(2, k="2", gone="3")
    delete(two, "gone")
    default(two).floor.merge(default(two).clock.items())
    return met(one, two)


def folds():
    one = with_keys(1, k="1")
    one.author.renew()
    write(one, "j", "2")
    one.author.renew()
    default(one).fold(default(one).clock.copy_times())
    return met(one, a_node(2))


def twin():
    return met(a_node(1), copied(2))


def twin_of_a_third():
    one, two = copied(1), a_node(2)
    talk = linked(one, two)
    third = Line(a_node(1), two)
    third.settle()
    talk.then("The node whose state n1 has dials n2.")
    assert third.up
    return talk


def copied(number):
    """A node that has the state of node 1, and was started later."""
    node = a_node(1, incarnation=b"another!")
    node.settings = node.settings._replace(name=f"n{number}", began_ms=1)
    return node


def different_clusters():
    return met(a_node(1), a_node(2, cluster="other"))


def a_newer_peer():
    talk = Conversation(a_node(1), a_node(2))
    talk.speak(0)
    hello = talk.nodes[1].hello(NOW)._replace(newest=9, features=("rates", "colours"))
    talk.says(1, with_more_fields(encode(hello)))
    talk.speak(0)
    talk.says(1, Bye(99, "for a reason of a later version"))
    return talk


def with_more_fields(frame):
    """As a later version may have made it: an array of two more."""
    body = msgpack.packb([*msgpack.unpackb(frame[4:]), 1, 2])
    return len(body).to_bytes(4, "big") + body


def by_tls(one, two, *, secret=b""):
    """The first dials the second, and each has proven its key before a word is said."""
    talk = Conversation(one, two)
    seen_by_one = Channel(encrypted=True, key=two.trust.key)
    seen_by_two = Channel(encrypted=True, key=one.trust.key)
    talk.line.links = (
        Link(one, dialled="n2", now=NOW, channel=seen_by_one, secret=secret),
        Link(two, dialled="", now=NOW, channel=seen_by_two),
    )
    return talk


def invited(*, is_used_up):
    """The first node joins by an invitation of the second."""
    one, two = a_keyed_node(1), a_keyed_node(2)
    secret = bytes(SECRET_BYTES)
    two.trust.invitations.issue(secret, 1, WALL + 3_600_000, WALL)
    if is_used_up:
        two.trust.invitations.redeem(secret, bytes(32), WALL)
    one.trust.pin(two.trust.key)
    talk = by_tls(one, two, secret=secret)
    talk.talk()
    assert bool(one.links) == bool(two.links) == (not is_used_up)
    return talk


joining = partial(invited, is_used_up=False)
an_invitation_that_is_used_up = partial(invited, is_used_up=True)


def another_s_id():
    one, two = a_keyed_node(1), a_keyed_node(2)
    one.trust.publish("join", two.trust.key, "n2", WALL)
    two.trust.publish("admit", one.trust.key, "n1", WALL)
    for node in (one, two):
        node.accepted(node.models[KEYS])
    talk = by_tls(one, two)
    talk.says(0, one.hello(NOW)._replace(node_id=node_id(3), name="n3"))
    talk.speak(1)
    assert not two.links
    return talk


def a_probe():
    one, two = a_node(1), a_node(2)
    there = "192.0.2.2:7960"
    talk = Conversation(one, two)
    talk.line.links = (
        Link(one, dialled="n2", now=NOW, ends=Ends(there, "192.0.2.1", there), purpose=PROBE),
        Link(two, dialled="", now=NOW, ends=Ends("192.0.2.1:50000", "192.0.2.2")),
    )
    talk.talk()
    assert two.addresses.best == there
    assert not one.addresses.best
    assert not one.links
    assert not two.links
    return talk


def a_lazy_link():
    one = a_node(1)
    talk = linked(one)
    talk.line.hang_up()
    talk.dial()
    talk.line.links = (Link(one, dialled="n2", now=talk.now, purpose=TRIAL), talk.line.links[1])
    talk.then("It breaks, and n1 dials again, on trial.")
    write(one, "k", "1")
    talk.then("n1 writes k.")
    talk.at(0.1, "50 ms later n1 says what it has. n2 does not say that it has it, too.")
    talk.at(0.4, "0.3 s are over.")
    write(one, "k", "2")
    talk.then("n1 writes k again.")
    return talk


def no_common_protocol():
    talk = Conversation(a_node(1), a_node(2))
    talk.speak(0)
    talk.says(1, talk.nodes[1].hello(NOW)._replace(oldest=2, newest=3))
    talk.speak(0)
    return talk


def a_model_of_another_type():
    one, two = a_node(1), a_node(2)
    one.create("stock", "map")
    two.create("stock", "log")
    talk = met(one, two)
    write(one, "k", "1")
    talk.then("n1 writes k in the model default.")
    return talk


def flow_control():
    talk = linked()
    for node, wanted, allowed in zip(talk.nodes, (90.0, 10.0), (20.0, 60.0), strict=True):
        flow = node.flow_control.flow("log")
        flow.wanted, flow.allowed = wanted, allowed
    talk.tell("n1 wants 90 updates a second and may write 20, n2 wants 10 and may write 60.")
    for second in (1.0, 2.0):
        talk.at(second, "A second later.")
    return talk


def goodbye():
    talk = linked()
    write(talk.nodes[0], "k", "1")
    talk.line.links[0].close(Code.LEAVING, "n1 stops")
    talk.then("n1 writes k, and stops before it is sent.")
    return talk


def enough_links():
    talk = linked()
    talk.line.links[1].close_unneeded("n2 has enough links")
    talk.then("n2 can do without this link.")
    return talk


def clocks_too_far_apart():
    talk = Conversation(a_node(1), a_node(2))
    talk.says(0, talk.nodes[0].hello(NOW)._replace(wall_ms=WALL + 90_000))
    talk.speak(1)
    return talk


def the_future():
    talk = linked()
    write(talk.nodes[0], "ahead", "1", WALL + 64_000)
    talk.then("n1 writes a key that is stamped 64 s ahead.")
    talk.at(3.0, "It lies more than 60 s ahead for another second.")
    talk.at(4.5, "By now it lies less than 60 s ahead.")
    return talk


def out_of_step():
    talk = linked(with_keys(1, k="1"))
    write(talk.nodes[0], "lost", "1")
    session = talk.line.links[0].exchange.sessions["default"]
    session.sender.next_delta(1 << 16, talk.now)
    talk.tell("n1 writes a key, and the frame is lost by some fault.")
    for second in range(8, 48, 8):
        for link in talk.line.links:
            link.beat()
        talk.at(float(second), "Eight seconds later. The BEATs in between are left out.")
    return talk


def nonsense():
    talk = linked()
    talk.says(0, Delta("secret", 1, [], 1, None))
    talk.talk()
    return talk


def verify():
    talk = linked(with_keys(1, k="1"), with_keys(2, j="2"))
    model = default(talk.nodes[1])
    receive(model, record("odd"), by=7)
    talk.line.links[1].exchange.sessions[
        model.name
    ].sender.cursor = model.log.end  # it is never sent
    talk.tell("By some fault n2 holds a key that no clock tells of. n1 is asked to check.")
    one, two = talk.nodes
    one.verifier.begin([default(one)], WALL)
    for _ in range(6):
        for node in (one, two):
            while node.verifier.step():
                pass
        talk.talk()
    return talk


def a_query():
    talk = linked(with_keys(1, k="1"), with_keys(2))
    one = talk.nodes[0]
    times = default(one).clock.copy_times()
    held = Inquiry(one.queries, cut={"default": times})
    held.advance(NOW, [node_id(2)])
    talk.talk()
    far = Inquiry(one.queries, digests={"default": b"another!"})
    far.advance(NOW, [node_id(2)])
    talk.then("n2 has that on disk. Then it is asked for its clocks, as far as they are others.")
    return talk


@pytest.mark.parametrize("name", sorted(path.stem for path in HERE.glob("*.txt")))
def test_two_nodes_send_what_the_file_shows(name):
    path = HERE / f"{name}.txt"
    story, header, _ = path.read_text(encoding="utf-8").partition("\nn1  ")
    assert header, f"begin {path.name} with a title, its story and a line 'n1  '"
    text = f"{story}\n{globals()[name]().text}"
    if REWRITE:
        path.write_text(text, encoding="utf-8")
    assert text == path.read_text(encoding="utf-8")


# --- a conversation, written down as it is said: one column for each ------------------------------


class Conversation:
    """What two nodes say to each other, as it is said."""

    def __init__(self, one, two):
        self.nodes = (one, two)
        self.now = NOW
        self._lines = [_row("n1", "n2 (was dialled)"), _row("-" * COLUMN, "-" * COLUMN)]
        self.dial()

    def dial(self):
        """A new connection, whatever became of the one before."""
        self.line = Line(*self.nodes, now=self.now)

    @property
    def text(self):
        return "\n".join(line.rstrip() for line in self._lines).rstrip() + "\n"

    def tell(self, words):
        """Something happens that is not said."""
        apart = [""] if self._lines[-1] else []
        self._lines += [*apart, *wrap(f"* {words}", 2 * COLUMN, subsequent_indent="  "), ""]

    def then(self, words):
        """Something happens that both talk about."""
        self.tell(words)
        self.talk()

    def skip_beginning(self):
        """Leave out what was said up to now."""
        del self._lines[2:]

    def at(self, mono_s, words):
        """So much time has passed since the beginning: timers are due, and both talk."""
        self.now = at(mono_s)
        self.tell(words)
        for link in self.line.links:
            link.tick(self.now)
        self.talk()

    def says(self, end, message):
        """Deliver a message or a frame as if that end had sent it."""
        self._hear(end, message if isinstance(message, bytes) else encode(message))

    def talk(self):
        """Until neither has anything to say; what is to be saved is saved at once."""
        while any([self.speak(0), self.speak(1)]):
            pass

    def speak(self, end):
        """All that one end has to say by now; whether that was something."""
        save(self.nodes[end])
        self.line.data_to_send(end, self.now)
        self.line.links[end].next_timer(self.now)
        data = self.line.in_flight[end]
        self.line.in_flight[end] = b""
        if data:
            self._hear(end, data)
        return bool(data)

    def _hear(self, end, data):
        for message in decoded(data):
            said = self._named(_shown(message))
            words = wrap(said, COLUMN, subsequent_indent="  ", break_on_hyphens=False)
            self._lines += [_row("", line) if end else _row(line, "") for line in words]
        link = self.line.links[1 - end]
        try:
            link.receive(data, self.now)
        except RemoteProtocolError as error:
            link.close(Code.PROTOCOL, error.message)
        if link.ended is not None and not link.ended.by_peer:
            self.tell(f"n{2 - end} ends the link: {link.ended.code.name}")

    def _named(self, words):
        """Keys, and ids that are made of them, by the names of their nodes."""
        for node in self.nodes:
            if node.trust is not None:
                name = node.settings.name
                words = words.replace(node.trust.key.hex(), f"{name}-key")
                words = words.replace(node.author.node_id.hex(), name)
        return words


def _row(left, right):
    return f"{left:{COLUMN}}{GAP}{right}"


# --- messages in words ---------------------------------------------------------------------------


def _shown(message):
    match message:
        case Hello():
            return _hello(message)
        case Join():
            return "JOIN: the secret of an invitation"
        case ClockMessage():
            return _clock(message)
        case Delta(model, round_, runs, _, commit, hurry):
            said = f"DELTA {model} round {round_}: {_runs(model, runs)}{_position(message)}"
            said += "" if commit is None else f", commit {_times(commit)}"
            return said + (", hurry" if hurry else "")
        case Reset(model, round_, runs, _, end):
            said = f"RESET {model} round {round_}: {_runs(model, runs)}{_position(message)}"
            return said + (f", end: clock {_times(end[0])} floor {_times(end[1])}" if end else "")
        case Have(model, round_, times, cursor):
            return f"HAVE {model} round {round_}: cursor {cursor}, clock {_times(times)}"
        case Wait(model, round_, sources):
            return f"WAIT {model} round {round_}: {_list(map(_source, sources))}"
        case FoldMessage(model, lists):
            return f"FOLD {model}: {' '.join(_times(dict(TIME.iter_unpack(x))) for x in lists)}"
        case PaceMessage(eager):
            return f"PACE {'now' if eager else 'later'}"
        case Ping(_, _, clocks, flows):
            return f"PING{', a hash over all clocks' if clocks else ''}{_flows(flows)}"
        case Pong(_, _, flows):
            return f"PONG{_flows(flows)}"
        case Beat():
            return "BEAT"
        case Ask(number, model, _, buckets):
            return f"ASK {number} {model}: {_buckets(buckets)}"
        case Tell(number, model, _, buckets, sums, rows):
            found = f"{len(sums)} sums" if sums else f"keys {_list(map(_key, rows))}"
            return f"TELL {number} {model}: {_buckets(buckets)}, {found}"
        case Query(_, number, _, cut, digests):
            wanted = [f"who has {model} {_times(times)}" for model, times in cut.items()]
            wanted += [f"how far is {model}" for model in digests]
            return f"QUERY {number}: {', '.join(wanted) or 'who is there'}"
        case Response(_, number, answers):
            return f"RESPONSE {number}: {_list(_reply(*each) for each in answers.items())}"
        case Bye(code, words):
            return f'BYE {_code(code)}: "{words}"'
        case ErrorMessage(code, words, model):
            return f'ERROR {_code(code)}{f" of {model}" if model else ""}: "{words}"'
        case _:
            assert_never(message)


def _position(message):
    said = f"cursor {message.cursor}"
    said += f" of transfer {message.transfer - WALL}" if message.transfer else ""
    if piece := message.piece:
        said += f", bytes {piece.offset} to {piece.offset + len(piece.data)} of {piece.size}"
    return said + (f", {message.left} left" if message.left else "")


def _reply(node_id, reply):
    clocks = [f"{model} {_times(times or {})}" for model, times in reply.clocks.items()]
    return " ".join([f"{_node(node_id)} in life {reply.life}", *clocks])


def _hello(hello):
    said = f"HELLO {hello.name}, id {_node(hello.node_id)}, cluster {hello.cluster}"
    said += f", protocol {hello.oldest}-{hello.newest}, features {_list(hello.features)}"
    said += f", sees {hello.seen}" if hello.seen else ""
    said += f", has dialled {hello.dialled}" if hello.dialled else ""
    said += f", port {hello.port}" if hello.port else ""
    ahead_ms = hello.wall_ms - WALL
    return said + (f", at {ahead_ms} ms" if ahead_ms else "")


def _clock(clock):
    said = f"CLOCK {clock.model} ({clock.data_type}) round {clock.round}: {_times(clock.times)}"
    if clock.floor:
        said += f", floor {_times(clock.floor)}"
    said += f", {_count(clock.members, 'member')}, {_count(clock.size, 'update')}"
    if clock.resume:
        said += f", resume transfer {clock.resume.number - WALL} at {clock.resume.cursor}"
    return said + (", again" if clock.again else "") + (", whole" if clock.whole else "")


def _count(number, what):
    return f"{number} {what}" if number == 1 else f"{number} {what}s"


def _runs(model, runs):
    records = [_record(model, who, record) for who, those in runs for record in those]
    if len(records) > 2 * RECORDS_MAX:
        left_out = len(records) - 2 * RECORDS_MAX
        records[RECORDS_MAX:-RECORDS_MAX] = [f"... {left_out} more ..."]
    return "".join(f"{record}, " for record in records)


def _record(model, who, record):
    slot = parse(record, who)
    written = f"{_source(who)}{_time(timestamp_of(record))}"
    key = _key(slot.slot)
    if slot.kind == DELETED:
        return f"{written} del {key}"
    if model == MEMBERS:  # what they hold has the version in it, and clocks of bytes
        return f"{written} row {key}"
    value = slot.payload.decode()
    if len(value) > VALUE_MAX:
        value = f"({len(value)} bytes)"
    return f"{written} {key}={value}"


def _key(slot):
    """A row of `_members` is named by its node's id in hex digits."""
    text = slot.decode()
    digits, separator, rest = text.partition("/")
    if len(digits) == 2 * NODE_ID_BYTES:
        return _node(bytes.fromhex(digits)) + separator + rest
    return text


def _node(node_id):
    same = len(set(node_id)) == 1
    return f"n{node_id[0]}" if same else node_id.hex()


def _source(source):
    if is_fold_name(source):
        return "fold"
    life = int.from_bytes(source[NODE_ID_BYTES:], "big")
    return _node(source[:NODE_ID_BYTES]) + ("" if life == 1 else f".{life}")


def _time(timestamp):
    return "@{}.{}".format(*divmod(timestamp - TICKS, 4096))


def _times(times):
    return _list(f"{_source(source)}{_time(time)}" for source, time in sorted(times.items()))


def _list(words):
    return " ".join(["{", *words, "}"]).replace("{ ", "{").replace(" }", "}")


def _flows(flows):
    return "".join(
        f", {data_type}: wants {report.wanted:g}/s, may {report.allowed:g}/s"
        + "".join(f", bottleneck {_node(s.node_id)} {s.per_s:g}/s" for s in report.bottlenecks)
        for data_type, report in flows.items()
    )


def _buckets(buckets):
    return f"buckets {_list(map(str, buckets))}" if buckets else "all buckets"


def _code(code):
    return f"{code} {Code(code).name}" if code in set(Code) else f"{code}"
