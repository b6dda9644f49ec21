"""Make the corpus again, from what daemons and commands send each other in virtual time.

    python tests/fuzz/collect.py            takes some seconds, writes tests/fuzz/corpus

Only links and state directories change with a release. What once failed (`found-*`) and the forms
that are documented stay as they are. Look at `git diff --stat` before you commit: files are to stay
small.
"""

# ruff: noqa: E402 - a script, which finds its imports from where it lies

import sys
import tempfile
import zlib
from contextlib import contextmanager
from pathlib import Path
from unittest import mock

import msgpack

HERE = Path(__file__).parent
sys.path[:0] = [str(HERE.parents[1]), str(HERE.parent)]

from support.scenes import Line, a_keyed_node, at, default, record, write
from support.virtual_fleet import VirtualFleet
from support.waiting import until

from scuttled.core.protocol import codec
from scuttled.core.protocol.link import Link
from scuttled.core.protocol.messages import (
    METERED,
    RESUMES,
    ZLIB,
    Admission,
    Beat,
    Chain,
    ClockMessage,
    Delta,
    FoldMessage,
    Join,
    PaceMessage,
    Piece,
    Proof,
    Query,
    Reply,
    Response,
    Resume,
    Wait,
)
from scuttled.core.replica.folds import pack_times
from scuttled.core.replica.update import TICKS_PER_MS, NodeId, Source

CORPUS = HERE / "corpus"


def keep(target, name, data):
    folder = CORPUS / target
    folder.mkdir(parents=True, exist_ok=True)
    (folder / name).write_bytes(data)


# --- links ---------------------------------------------------------------------------------------


@contextmanager
def recorded(name):
    """Keep both sides of each link that is dialled meanwhile."""
    links = {}
    draw, receive = Link.data_to_send, Link.receive

    def note(link, side, data):
        if link.dialled:
            links.setdefault(link, (bytearray(), bytearray()))[side].extend(data)
        return data

    with (
        mock.patch.object(Link, "data_to_send", lambda link, now: note(link, 0, draw(link, now))),
        mock.patch.object(
            Link, "receive", lambda link, data, now: receive(link, note(link, 1, data), now)
        ),
    ):
        yield
    for number, sides in enumerate(links.values()):
        for side, data in zip(("dialler", "listener"), sides, strict=True):
            keep("link", f"{name}{number or ''}-{side}", bytes(data))


def fill(daemon):
    """Something in a model of each type."""
    who = daemon.name
    kinds = ("set", "counter", "doc", "sequence", "value", "log", "map")
    for kind in kinds:
        daemon.cli("model", "create", f"of-{kind}", "--type", kind)
    for words in (
        f"set svc/{who} 10.0.0.1:80", f"set short/{who} gone-soon --ttl 1h", f"set both {who}",
        f'set json/{who} --json-value {{"a":[1,2.5,null,"é"]}}', f"set old/{who} x",
        f"del old/{who}", f"-m of-set call add {who}", f"-m of-set call remove {who}",
        "-m of-set call add red", "-m of-counter call add 3", f"-m of-log call append line-{who}",
        f'-m of-doc call put row-{who} {{"name":"x","size":3}}', f"-m of-value call set {who}",
        f"-m of-sequence call push item-{who}", f'emit started {{"who":"{who}"}}',
        f"-m of-map set k {who}",
    ):  # fmt: skip
        daemon.cli(*words.split())


def talk(fleet):
    """Two daemons meet, write, verify, idle and part."""
    a, b = fleet.daemon("a"), fleet.daemon("b")
    fill(a)
    with recorded("plain"):
        b.cli("join", a.address)
        b.wait("--peers", "1", "--synced")
        fill(b)
        for daemon in (a, b):
            daemon.cli("set", "waited", daemon.name, "--wait", "all")
        b.cli("verify")
        b.cli("model", "drop", "of-map", "--yes")
        a.cli("set", "last", "words", "--wait", "all")
        fleet.time.sleep(3.5)  # until a link pings
        b.cli("leave")
        b.ended()
    return a, b


def signed():
    """Two nodes with real keys."""
    nodes = a_keyed_node(1), a_keyed_node(2)
    for n, node in enumerate(nodes):
        write(node, f"k{n}")
        write(node, "both", str(n))
    with recorded("signed"):
        line = Line(*nodes)
        line.settle()
        write(nodes[0], "later")
        default(nodes[1]).discard("both", at(1).wall_ms)
        nodes[1].accepted(default(nodes[1]))
        line.pass_time(0, 4)


def resets(fleet):
    """One comes back after its peer has forgotten a deletion that it never saw."""
    env = {"SCUTTLED_FORGET_AFTER": "2s", "SCUTTLED_KEEP_DELETED": "100ms"}
    a = fleet.daemon("reseta", env=env)
    b = fleet.daemon("resetb", args=["--peers", a.address], env=env)
    b.wait("--peers", "1")
    a.cli("set", "doomed", "x", "--wait", "all")
    b.stop()
    a.cli("del", "doomed")
    a.cli("set", "stays", "y")
    until(lambda: not a.ask("status")["tombstones"], "the tombstone to be collected")
    with recorded("reset"):
        b.start()
        until(lambda: b.state().keys() == {"stays"}, "the reset")
        b.cli("set", "afterwards", "z", "--wait", "all")


def made_up():
    """What two nodes have no reason to say: the dialler has an invitation, a certificate, questions
    of others, and many links."""
    plain = (CORPUS / "link" / "plain-dialler").read_bytes()
    hello_bytes = 4 + int.from_bytes(plain[:4], "big")
    times = {Source(b"s" * 12): 5}
    before = {"invited": Join(b"a secret of 16 b"), "certified": Proof(b"k" * 32, b"s" * 64)}
    for name, message in before.items():
        keep("link", f"{name}-dialler", codec.encode(message) + plain)
    asked = [
        Query(b"asker123", 1, 1000, {"default": times}, {}),
        Query(b"asker123", 2, 1000, {}, {"default": b"digest12", "other": b"digest12"}),
        Query(b"asker123", 3, 1000, {}, {}),
        Response(b"asker123", 1, {NodeId(b"a" * 8): Reply(1, {"default": times, "other": None})}),
    ]
    keep("link", "asking-dialler", plain + b"".join(map(codec.encode, asked)))
    folded = codec.encode(FoldMessage("default", [pack_times(times)]))
    keep("link", "folding-dialler", plain + folded)
    missing = (NodeId(b"a" * 8),)
    calling = [
        Beat(),
        Query(b"asker123", 1, 1000, {}, {}, missing),
        Response(b"asker123", 1, {}, missing),
    ]
    keep("link", "beating-dialler", plain + b"".join(map(codec.encode, calling)))
    crowded = [PaceMessage(eager=False), PaceMessage(eager=True)]
    frames = b"".join(map(codec.encode, crowded))
    keep("link", "crowded-dialler", plain[:hello_bytes] + frames + plain[hello_bytes:])


def on_a_narrow_line():
    """A metered dialler resumes a transfer, asks to wait, and sends pieces, packed or a chain."""
    plain = (CORPUS / "link" / "plain-dialler").read_bytes()
    hello = codec.decode(plain[4 : 4 + int.from_bytes(plain[:4], "big")])
    source = Source(hello.node_id + bytes(4))
    large = record("large", hello.wall_ms * TICKS_PER_MS, b"x" * 400)
    pieces = [Piece(source, start, len(large), large[start : start + 300]) for start in (0, 300)]
    messages = [
        ClockMessage("default", "map", {}, {}, 1, resume=Resume(hello.wall_ms, 1, 2)),
        Wait("default", 1, (source,)),
        *(Delta("default", 1, [], n, None, False, 7, 1, each) for n, each in enumerate(pieces)),
        Wait("default", 1, (), (hello.node_id,)),
    ]
    greeting = codec.encode(hello._replace(features=(*hello.features, RESUMES, ZLIB, METERED)))
    frames = b"".join(map(codec.encode, messages))
    keep("link", "resuming-dialler", greeting + frames)
    keep("link", "packing-dialler", greeting + codec.pack(frames))
    admission = Admission("admit", bytes(32), b"s" * 32, b"edge", hello.wall_ms, bytes(64))
    keep("link", "chaining-dialler", greeting + codec.encode(Chain((admission,) * 2)))


def states(fleet):
    """State directories: one that was closed, one as a crash leaves it, one with a block."""
    for name in ("closed", "crashed", "blocks"):
        daemon = fleet.daemon(name)
        fill(daemon)
        if name == "blocks":
            with daemon.client() as client:
                client.set_many({f"key{n}": f"value{n}" for n in range(100)})
                client.set_many({f"key{n}": "new" for n in range(5)})
        daemon.kill9() if name == "crashed" else daemon.stop()
        names = ("scuttled.db", "scuttled.db-wal", "identity", "lock", "peers")
        paths = [path for path in map(daemon.data.joinpath, names) if path.exists()]
        files = {path.name: path.read_bytes() for path in paths}
        keep("database", name, zlib.compress(msgpack.packb(files)))


def main():
    for target in ("link", "database"):
        for path in (CORPUS / target).glob("[!f]*"):
            path.unlink()
    with tempfile.TemporaryDirectory() as folder, VirtualFleet(Path(folder)) as fleet:
        fleet._last_words = False
        a, _ = talk(fleet)
        keep("when", "link", str(a._machine.now().wall_ms).encode())
        made_up()
        on_a_narrow_line()
        resets(fleet)
        signed()
        states(fleet)


if __name__ == "__main__":
    main()
