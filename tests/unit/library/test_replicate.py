"""`replicate`: two programs join their models by a stream."""

import io
import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager

import pytest
import trio
from support.scenes import EVER
from support.streams import comes_to, joined
from trio.testing import memory_stream_pair

from scuttled import (
    Clock,
    Events,
    Log,
    Map,
    Model,
    ReliableEventEmitter,
    Set,
    create_stream,
    load,
    new_author,
    replicate,
    save,
)
from scuttled.core.protocol.codec import Frames, encode
from scuttled.core.protocol.handshake import DONE
from scuttled.core.protocol.messages import PROTOCOL, Bye, ClockMessage, Code, Hello
from scuttled.core.replica.update import NodeId
from scuttled.errors import Refused, RemoteProtocolError, UsageError
from scuttled.library.model_file import dump
from scuttled.system.machine import read_clocks


def family(**kinds):
    """Models of one author, by name."""
    author = new_author()
    return [kind(name, author) for name, kind in kinds.items()]


@asynccontextmanager
async def replicating(model, **options):
    """The other end of a stream on which it is replicated, until that ends."""
    here, there = memory_stream_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(lambda: replicate(model, here, **options))
        yield there


async def both(one, two, **options):
    """Replicate until both ends return; the result of the second."""
    async with replicating(one, **options) as there:
        return await replicate(two, there, **options)


async def test_the_example_of_npm_scuttlebutt_works_with_its_names():
    """docs/reference/library.md lists what differs."""
    a, b = Model(), Model()
    seen = []
    a.set("key", "value")
    b.on("update", lambda event: seen.append((event.key, event.value, event.source == b.id)))
    one, other = memory_stream_pair()
    async with trio.open_nursery() as nursery:
        nursery.start_soon(create_stream, a, one)
        nursery.start_soon(create_stream, b, other)
        await comes_to(b, lambda: b.get("key") == "value")
        nursery.cancel_scope.cancel()
    assert seen == [("key", "value", False)]
    assert ReliableEventEmitter is Events


async def test_a_write_made_in_a_callback_is_not_lost():
    a, b = Map(), Map()
    a.on("change", lambda key, value: key == "x" and a.set("derived", value))
    b.on("change", lambda key, value: key == "derived" and b.set("seen", value))
    async with joined(a, b) as streams:
        await streams.synced.wait()
        a.set("x", 1)
        await comes_to(a, lambda: a.get("seen") == 1)
    assert a.to_json() == b.to_json() == {"x": 1, "derived": 1, "seen": 1}
    assert a.clock == b.clock


def test_callbacks_see_updates_that_are_stale_or_removed():
    model, other = Map(), Map()
    seen = []
    for event in ("update", "stale", "removed"):
        model.on(event, lambda update, event=event: seen.append((event, update.change)))
    old = other.put("k", 1, b"old", 1)
    new = other.put("k", 1, b"new", 2)
    for update in (old, new, old):
        model.receive([(update.source, [update.record])], b"\x7f" * 8)
    came = [("update", old.change), ("update", new.change)]
    assert seen == [*came, ("removed", old.change), ("stale", old.change)]


def test_a_write_is_kept_if_a_callback_raises():
    model = Map()
    model.on("update", lambda update: 1 / 0)
    with pytest.raises(ZeroDivisionError):
        model.set("k", 1)
    assert model.get("k") == 1


class Framing(trio.abc.Stream):
    """Turns all bits that are sent or received, and leaves the stream open."""

    def __init__(self, inner):
        self.inner = inner
        self.wait_send_all_might_not_block = inner.wait_send_all_might_not_block

    async def send_all(self, data):
        await self.inner.send_all(bytes(255 - byte for byte in data))

    async def receive_some(self, max_bytes=None):
        return bytes(255 - byte for byte in await self.inner.receive_some(max_bytes))

    async def wait_send_all_might_not_block(self): ...
    async def aclose(self): ...


async def test_a_single_exchange_sends_only_what_is_not_known():
    """Here with a framing around the stream."""
    a, b = Map(), Map()
    for n in range(50):
        a.set(f"k{n}", n)
    for expected in (50, 0):
        result = await both(a, b, framing=Framing, tail=False)
        assert (result.updates_in, result.updates_out) == (expected, 0)
    assert b.to_json() == a.to_json()


# --- refusals ------------------------------------------------------------------------------------


async def test_bad_arguments_are_refused():
    for models, options, words in (
        ([], {}, "not none"),
        ([Map("a"), Map("a")], {}, "not a, a"),
        ([Map("a"), Map("b")], {}, "the same author"),
        (["m"], {}, "invalid model: str"),
        ([Map()], {"send_only": True, "receive_only": True}, "can't be combined"),
        ([Map()], {"meta": {1, 2}}, "meta is not JSON-serializable"),
        ([Map()], {"meta": "x" * 3000}, "at most 2000"),
        ([Map("m" * 256)], {}, r"\(allowed: at most 255 characters"),
        (
            [Map()],
            {"name": "𝄞" * 255, "cluster": "𝄞" * 255, "meta": "x" * 1998},
            r"name, cluster and meta have 41.. bytes \(allowed: at most 4096\)",
        ),
        ([Map()], {"stream": None}, "expected a trio stream"),
        ([Map()], {"stream": "host:7070"}, "expected a trio stream"),
    ):
        with pytest.raises(UsageError, match=words):
            await replicate(models, **{"stream": memory_stream_pair()[0], **options})


@pytest.mark.parametrize(
    ("one", "two", "options", "words"),
    [
        (Map(), Set(), {}, "is a"),
        (Map(), Map(), {"cluster": "elsewhere"}, "different clusters"),
        (family(a=Map, b=Map), family(c=Map), {}, "no model"),
    ],
)
async def test_programs_that_do_not_fit_are_refused_on_both_ends(one, two, options, words):
    here, there = memory_stream_pair()
    refusals = []

    async def attempt(models, stream, more):
        with pytest.raises((Refused, RemoteProtocolError)) as caught:
            await replicate(models, stream, **more)
        refusals.append(caught.value.message)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(attempt, one, here, {})
        nursery.start_soon(attempt, two, there, options)
    assert any(words in refusal for refusal in refusals)


async def test_garbage_is_an_error_and_a_broken_stream_an_end():
    model = Map()
    model.set("k", 1)
    here, there = memory_stream_pair()
    await there.send_all(b"GET / HTTP/1.1\r\n\r\n")
    with pytest.raises(RemoteProtocolError, match="frame"):
        await replicate(model, here)
    here, there = memory_stream_pair()
    await there.aclose()
    assert not (await replicate(model, here)).synced
    assert (model.to_json(), model.streams) == ({"k": 1}, 0)


async def test_models_that_do_not_match_are_left_out_and_the_others_go_on():
    ours = family(common=Map, news=Events, extra=Map, odd=Set)
    theirs = family(odd=Log, news=Events, common=Map)
    common, other = ours[0], theirs[2]
    ours[1].emit("x")
    reports = []
    options = {"on_left_out": lambda *report: reports.append(report)}
    async with joined(ours, theirs, left=options) as streams:
        await streams.synced.wait()
        assert theirs[1].to_json() == [{"name": "x", "payload": None}]
        common.set("k", 1)
        await comes_to(other, lambda: other.get("k") == 1)
        other.set("back", 2)
        await comes_to(common, lambda: common.get("back") == 2)
        other.dispose()
        await streams.ended.wait()
    left_out = streams.results["left"].left_out
    assert dict(reports) == left_out
    assert left_out.keys() == {"extra", "odd"}
    assert left_out["extra"] == "no model 'extra' here"
    assert "'odd'" in left_out["odd"]
    assert streams.results["right"].left_out.keys() == {"odd"}


# --- how it ends ---------------------------------------------------------------------------------


async def test_a_reset_reaches_the_clones_and_all_streams_of_a_model():
    """Else a key whose deletion the peer has forgotten would come back."""
    peer, a, b = Map(), Map(), Map()
    clone = a.clone()
    peer.set("kept", 1)
    other = Map()
    other.set("gone", 1)
    for model in (peer, a, b):
        model.receive([(each.source, [each.record]) for each in other.history(Clock())], EVER)
        model.commit(other.clock.items())
    peer.delete("gone")
    assert peer.collect(lambda source, time: True, 2**62) == 1
    async with joined(a, b) as outer:
        await outer.synced.wait()
        async with joined(peer, a) as inner:
            await inner.synced.wait()
            b.set("later", 1)
            await comes_to(peer, lambda: "later" in peer)
    assert peer == a == b == clone == {"kept": 1, "later": 1}
    assert clone.floor == peer.floor


@pytest.mark.parametrize(
    "options", [{"left": {"send_only": True}}, {"right": {"receive_only": True}}]
)
async def test_a_model_that_accepts_no_updates_takes_over_no_state(options):
    """Although the other end has forgotten deletions."""
    source, mirror = Map(), Map()
    source.set("k", 1)
    mirror.set("gone", 1)
    mirror.delete("gone")
    assert mirror.collect(lambda source, time: True, 2**62) == 1
    mirror.set("own", 1)
    async with joined(source, mirror, **options) as streams:
        await streams.synced.wait()
    assert (source, mirror) == ({"k": 1}, {"k": 1, "own": 1})


async def test_writes_before_dispose_still_arrive():
    a, b = Map(), Map()
    async with joined(a, b) as streams:
        await streams.synced.wait()
        for n in range(500):  # more than the stream and a few frames take
            a.set(f"k{n}", "x" * 2000)
        a.dispose()
        await streams.ended.wait()
    assert (b.to_json(), b.clock) == (a.to_json(), a.clock)
    assert streams.results["left"].synced
    assert streams.results["left"].reason == "was disposed of"


async def test_dispose_before_the_other_end_is_there_waits_for_it():
    a, b = Map(), Map()
    async with replicating(a) as there:
        await trio.testing.wait_all_tasks_blocked()
        a.set("k", "v")
        a.dispose()
        await replicate(b, there)
    assert b.to_json() == {"k": "v"}


async def test_dispose_does_not_wait_for_ever_for_a_peer_that_reads_nothing():
    a, b = Map(), Map()
    async with replicating(a, framing=Framing) as there:
        with trio.CancelScope() as scope:
            await replicate(b, there, on_synced=scope.cancel, framing=Framing)
        a.set("lost", 1)
        a.dispose()
    assert b.get("lost") is None


@pytest.mark.parametrize("error", [ZeroDivisionError(), BrokenPipeError("a pipe of ours")])
@pytest.mark.parametrize("where", ["on_synced", "on_header", "update"])
async def test_an_error_of_a_callback_is_raised_as_it_is(error, where):
    def fail(*_):
        raise error

    a, b = Map(), Map()
    a.set("k", 1)
    if where == "update":
        b.on("update", fail)
    async with replicating(a) as there:
        with pytest.raises(type(error)) as caught:
            await replicate(b, there, **({} if where == "update" else {where: fail}))
    assert caught.value is error
    assert b.streams == 0


async def test_each_model_reports_the_end_of_a_stream_even_if_a_callback_of_another_one_fails():
    here, there = family(a=Map, b=Map), family(a=Map, b=Map)
    ended = []

    def fail(streams):
        ended.append(streams)
        raise ZeroDivisionError

    for model in there:
        model.on("unstream", fail)
    async with replicating(here) as stream:
        with pytest.raises(ZeroDivisionError):
            await replicate(there, stream, tail=False)
    assert ended == [0, 0]


async def test_ctrl_c_and_cancellation_leave_nothing_behind():
    a, b = Map(), Map()
    async with replicating(a) as there:
        with pytest.raises(KeyboardInterrupt):
            await replicate(b, there, on_synced=lambda: signal.raise_signal(signal.SIGINT))
    async with replicating(a) as there:
        with trio.CancelScope() as scope:
            await replicate(b, there, on_synced=scope.cancel)
        assert scope.cancelled_caught
    assert (a.streams, b.streams) == (0, 0)
    assert len(b.observed.readers) == 0
    assert b.observed.guards == b.observed.closers == set()
    b.set("k", 1)
    await both(a, b, tail=False)
    assert a.to_json() == {"k": 1}


async def speak(stream, features, last):
    """A peer that has nothing. It sends `last` after its clock, or returns the Bye it receives."""
    frames = Frames()
    frames.trust()
    hello = Hello(*PROTOCOL, "default", NodeId(b"p" * 8), b"p" * 8, "p", "", "1", 0, features)
    wall_ms = read_clocks().wall_ms
    while data := await stream.receive_some(1 << 16):
        for message in frames.feed(data):
            match message:
                case Hello():
                    await stream.send_all(encode(hello._replace(wall_ms=wall_ms)))
                case ClockMessage(model, data_type):
                    await stream.send_all(encode(ClockMessage(model, data_type, {}, {}, 1)))
                    if last is not None:
                        await stream.send_all(encode(last))
                        return last
                case Bye():
                    return message
    raise AssertionError("closed without a Bye")


OLD_REASON = "both ends have all there is"  # of peers from before there was Code.DONE


async def test_the_bye_of_the_peer_decides_whether_the_result_is_synced():
    for features, last, synced in (
        ((DONE,), Bye(Code.DONE, "that was that"), True),
        ((DONE,), Bye(Code.LEAVING, OLD_REASON), False),
        ((), Bye(Code.LEAVING, OLD_REASON), True),
        ((), Bye(Code.LEAVING, "stops"), False),
    ):
        model = Map()
        model.set("k", 1)  # never acknowledged, so only the peer can know
        here, there = memory_stream_pair()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(speak, there, features, last)
            result = await replicate(model, here)
        assert (result.synced, result.reason) == (synced, last.text)


@pytest.mark.parametrize(("features", "code"), [((DONE,), Code.DONE), ((), Code.LEAVING)])
async def test_the_bye_has_a_code_that_the_peer_knows(features, code):
    async with replicating(Map(), tail=False) as there:
        assert await speak(there, features, None) == Bye(code, OLD_REASON)


# --- threads -------------------------------------------------------------------------------------


def from_thread(function):
    """What it raises in a thread that trio does not know."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(function).exception()


async def test_a_replicated_model_is_used_in_the_thread_of_its_stream():
    a, b = Map(), Map()
    further = a.clone().clone()
    saved = dump(b)
    async with joined(a, b) as streams:
        await streams.synced.wait()
        for wrong in (
            lambda: a.set("k", "wrong"),
            lambda: further.set("k", "wrong"),
            lambda: a.dispose(),
            lambda: save(a, io.BytesIO()),
            lambda: load(a, io.BytesIO(saved)),
            lambda: trio.run(replicate, a, memory_stream_pair()[0]),
        ):
            error = from_thread(wrong)
            assert isinstance(error, UsageError)
            assert "trio.from_thread.run_sync" in error.message
        assert a.get("k") is further.get("k") is None
        further.set("k", "right")
        await comes_to(b, lambda: b.get("k") == "right")
        await trio.to_thread.run_sync(lambda: trio.from_thread.run_sync(a.set, "k", "through trio"))
        await comes_to(b, lambda: b.get("k") == "through trio")
    assert from_thread(lambda: a.set("k", "alone")) is None, "its stream has ended"
