"""The limits on TCP connections for DNS."""

from types import SimpleNamespace

import trio
import trio.testing

from scuttled.daemon.dns.server import CONNECTIONS_MAX, QUERY_S, DnsServer


def connect(nursery, server):
    ours, theirs = trio.testing.memory_stream_pair()
    socket = SimpleNamespace(getpeername=lambda: ("::1", 1), getsockname=lambda: ("::1", 53))
    methods = {name: getattr(theirs, name) for name in ("receive_some", "send_all", "aclose")}
    nursery.start_soon(server.serve_connection, SimpleNamespace(socket=socket, **methods))
    return ours


async def test_a_query_that_arrives_too_slowly_ends_its_connection():
    async with trio.open_nursery() as nursery:
        stream, began_s = connect(nursery, DnsServer(None, None)), trio.current_time()
        await trio.sleep(QUERY_S / 2)
        await stream.send_all(b"\0\x20a")
        assert await stream.receive_some() == b""
        assert trio.current_time() - began_s == QUERY_S


async def test_one_connection_too_many_closes_the_longest_idle_one():
    server = DnsServer(lambda query, *_: query.upper(), lambda: None)
    async with trio.open_nursery() as nursery:
        streams, began_s = [], trio.current_time()
        for _ in range(CONNECTIONS_MAX + 1):
            streams.append(connect(nursery, server))
            for stream in (streams[-1], streams[0]):
                await stream.send_all(b"\0\1a")
                assert await stream.receive_some() == b"\0\1A"
        assert await streams[1].receive_some() == b""
        assert trio.current_time() == began_s
