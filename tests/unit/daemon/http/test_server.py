"""What the HTTP server makes of the bytes of one client."""

import io
from contextlib import aclosing
from types import SimpleNamespace

import h11
import pytest
import trio
from trio.testing import memory_stream_pair

from scuttled.aio import Stream
from scuttled.api.rows import StreamPart
from scuttled.daemon.http.app import respond
from scuttled.daemon.http.messages import Answer, Request, text_answer
from scuttled.daemon.http.server import HEADERS_BYTES_MAX, HttpConnection
from scuttled.errors import DataError

GET = b"GET /%s HTTP/1.1\r\nHost: localhost\r\n\r\n"
PUT = b"PUT /k HTTP/1.1\r\nHost: localhost\r\nContent-Length: %d\r\n%s\r\n"


async def requested(sent):
    """Returns a connection that has read the head of a request, its client, and the request."""
    ours, client = memory_stream_pair()
    connection = HttpConnection(ours)
    await client.send_all(sent)
    return connection, client, await connection.next_request()


async def test_requests_that_were_sent_ahead_are_answered_in_order():
    ours, client = memory_stream_pair()
    connection = HttpConnection(ours)
    await client.send_all(GET % b"a" + GET % b"b%2Fc?x=")
    for path in ("/a", "/b/c"):
        request = await connection.next_request()
        assert (request.path, await connection.read_body(0)) == (path, b"")
        await connection.send(text_answer(path))
        assert (await client.receive_some()).endswith(b"\r\n\r\n" + path.encode())
    await client.send_eof()
    assert await connection.next_request() is None


async def test_methods_in_lower_case_and_repeated_headers_are_accepted():
    more = b"Content-Type: text/plain\r\ncontent-type: a/b\r\nIf-Match: a\r\nIf-Match: b\r\n"
    _, _, request = await requested((PUT % (0, more)).replace(b"PUT", b"put"))
    assert request.method == "PUT"
    assert request.headers["content-type"] == "text/plain"
    assert request.headers["if-match"] == "a, b"


async def test_an_answer_to_head_has_the_length_and_no_body():
    connection, client, _ = await requested((GET % b"a").replace(b"GET", b"HEAD"))
    assert await connection.read_body(0) == b""
    await connection.send(text_answer("long"))
    answer = await client.receive_some()
    assert b"content-length: 4\r\n" in answer
    assert b"content-type: text/plain" in answer
    assert answer.endswith(b"\r\n\r\n")


async def test_a_body_is_requested_when_the_client_waits_for_that():
    connection, client, _ = await requested(PUT % (2, b"Expect: 100-continue\r\n"))
    await client.send_all(b"ok")
    assert await connection.read_body(2) == b"ok"
    assert (await client.receive_some()).startswith(b"HTTP/1.1 100 ")


async def test_a_connection_with_an_unread_body_is_closed_after_the_answer():
    connection, client, _ = await requested(PUT % (3, b"") + b"abc")
    with pytest.raises(DataError, match="too large"):
        await connection.read_body(2)
    await connection.send(Answer(status=422))
    assert b"connection: close" in (await client.receive_some()).lower()
    assert await connection.next_request() is None
    async with trio.open_nursery() as nursery:
        nursery.start_soon(connection.close)
        assert await client.receive_some() == b"", "the end, before the client sends its own"
        await client.aclose()


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        (b"nonsense\r\n\r\n", b"400"),
        (b"PRI * HTTP/2.0\r\n\r\n", b"505"),
        (b"a" * 40_000, b"431"),
        (b"HEAD / HTTP/1.0\r\nContent-Length: %s\r\n\r\n" % (b"9" * 5000), b"400"),
    ],
    ids=["nonsense", "version", "headers", "length"],
)
async def test_an_invalid_request_is_answered_with_the_reason(sent, status):
    ours, client = memory_stream_pair()
    connection = HttpConnection(ours)
    await client.send_all(sent)
    with pytest.raises(h11.RemoteProtocolError) as caught:
        await connection.next_request()
    await connection.send_error(caught.value)
    answer = await client.receive_some()
    assert answer.startswith(b"HTTP/1.1 " + status)
    assert b'"message":"invalid request: ' in answer


@pytest.mark.parametrize("piece", [1, 1000, HEADERS_BYTES_MAX, 1 << 20])
async def test_the_limit_of_headers_is_exact_however_they_arrive(piece):
    fitting = GET % (b"a" * (HEADERS_BYTES_MAX - len(GET % b"")))
    sent = io.BytesIO(fitting * 2 + fitting.replace(b"/a", b"/aa"))

    async def receive_some(most):
        return sent.read(min(piece, most))

    ours, _ = memory_stream_pair()
    ours.receive_some = receive_some
    connection = HttpConnection(ours)
    for _ in range(2):
        assert await connection.next_request()
        await connection.read_body(0)
        await connection.send(text_answer(""))
    with pytest.raises(h11.RemoteProtocolError) as caught:
        await connection.next_request()
    assert caught.value.error_status_hint == 431


async def test_a_body_that_is_declared_too_large_is_refused_before_it_is_sent():
    connection, _, _ = await requested(PUT % (11, b"Expect: 100-continue\r\n"))
    with pytest.raises(DataError, match="at most 10 bytes"):
        await connection.read_body(10)


async def test_head_with_another_version_of_http_gets_an_error_without_a_body():
    ours, client = memory_stream_pair()
    connection = HttpConnection(ours)
    await client.send_all(b"HEAD /healthz HTTP/2.0\r\n\r\n")
    with pytest.raises(h11.RemoteProtocolError) as caught:
        await connection.next_request()
    await connection.send_error(caught.value)
    answer = await client.receive_some()
    assert answer.startswith(b"HTTP/1.1 505")
    assert answer.endswith(b"\r\n\r\n")


async def test_a_chunk_without_its_line_end_is_rejected():
    head = b"PUT /k HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n"
    connection, _, _ = await requested(head + b"2\r\nabXX0\r\n\r\n")
    with pytest.raises(h11.RemoteProtocolError):
        await connection.read_body(10)


async def test_a_bug_is_logged_and_answered_with_500(caplog):
    answer = await respond(Request("GET", "/readyz", [], {}), None, None, None)
    assert answer.status == 500
    assert b"a bug: AttributeError" in answer.body
    assert "a bug in the HTTP request GET '/readyz'" in caplog.text


async def test_the_source_of_an_answer_is_closed_when_the_client_leaves():
    closed = []

    async def pieces():
        try:
            yield b"one"
            await client.aclose()
            yield b"two"
        finally:
            closed.append("pieces")

    connection, client, _ = await requested(GET % b"a")
    with pytest.raises(trio.BrokenResourceError):
        await connection.send(Answer(pieces(), close=lambda: closed.append("source")))
    assert closed == ["pieces", "source"]


async def test_a_quiet_watch_is_kept_alive_although_clocks_rise():
    class Clocks(Stream):
        async def part(self):
            await trio.sleep(1)
            return StreamPart([], {"default": {}}, None)

    client = SimpleNamespace(stream=lambda op, live, **fields: Clocks(None, op, fields, None))
    pieces = (await respond(Request("GET", "/v1/watch", [], {}), client, None, None)).body
    async with aclosing(pieces):
        assert [await anext(pieces) for _ in range(3)] == [b"retry: 1000\n", b":\n", b":\n"]
