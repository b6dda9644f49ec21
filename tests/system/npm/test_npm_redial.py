"""Connections that end on either side, and the program in npm.md, which dials again."""

import re
import socket
import struct
from contextlib import closing, suppress
from pathlib import Path

from support.npm_door import bridged, holds, npm_rows
from support.waiting import until

import scuttled

DOCS = Path(scuttled.__file__).parent / "docs" / "reference/npm.md"
CONTROLLED = """
function say (o) { process.stdout.write(JSON.stringify(o) + '\\n') }
require('readline').createInterface({ input: process.stdin }).on('line', function (line) {
  var call = JSON.parse(line)
  if (call[0] === 'set') { model.set(call[1], call[2]); return say({ answer: null }) }
  say({ answer: call[0] === 'streams' ? model._streams : model.toJSON() })
})
say({ answer: 'ready' })
"""


def test_the_program_in_the_docs_dials_again(fleet, npm, tmp_path):
    daemon, port = bridged(fleet)
    [snippet] = re.findall(r"```js\n(.*?)```", DOCS.read_text(), re.DOTALL)
    assert "connect(7000, " in snippet
    assert "setTimeout(connect, 1000)" in snippet
    snippet = snippet.replace("connect(7000, ", f"connect({port.partition(':')[2]}, ")
    snippet = snippet.replace("setTimeout(connect, 1000)", "setTimeout(connect, 10)")
    script = tmp_path / "snippet.js"
    script.write_text(snippet + CONTROLLED)
    peer = npm(script=script)
    peer("set", "a", 1)
    holds(daemon, {"a": 1})
    for end in (daemon.kill9, daemon.stop):
        end()
        peer("set", f"meanwhile {end.__name__}", 2)
        daemon.start()
    expected = {"a": 1, "meanwhile kill9": 2, "meanwhile stop": 2}
    holds(daemon, expected)
    daemon.cli("set", "ours", "x")
    peer.becomes({**expected, "ours": "x"})
    peer.becomes(1, "streams")


def test_a_peer_that_is_dialled_is_shown_while_it_is_down_and_found_when_it_comes(fleet, npm):
    address = fleet.address("npm-server")
    daemon = fleet.daemon("a", args=["--npm-connect", f"{address}=default"])
    until(lambda: "Connection refused" in npm_rows(daemon)[""]["reason"], "the reason")
    row = npm_rows(daemon)[""]
    assert (row["address"], row["state"]) == (address, "npm-down")
    assert any(f"npm peer {address} is not" in words for words in daemon.ask("status")["problems"])
    host, _, port = address.rpartition(":")
    for garbage in (b"HTTP/1.1 400 Bad Request\r\n\r\n", b"", b'{"id":"x"}\n', b"\xff\xfe\n"):
        with closing(socket.create_server((host, int(port)))) as server:
            stream, _ = server.accept()
            stream.sendall(garbage)
            stream.close()
    peer = npm("model", "N1", f"listen:{port}")
    peer("set", "k", 1)
    holds(daemon, {"k": 1})
    assert npm_rows(daemon)["N1"]["state"] == "npm"
    assert daemon.ask("status")["healthy"] is True
    peer.kill()
    # Its row may have no id: the port may have taken one more connection before the process ended.
    until(lambda: [r["state"] for r in npm_rows(daemon).values()] == ["npm-down"], "its end")
    again = npm("model", "N2", f"listen:{port}")
    again.becomes({"k": 1})


def test_connections_of_strangers_and_those_that_are_reset_end_alone(fleet):
    daemon, port = bridged(fleet)
    address = ("127.0.0.1", int(port.partition(":")[2]))
    with socket.create_connection(address) as stream, suppress(ConnectionResetError):
        stream.sendall(b"GET / HTTP/1.1\r\n\r\n")
        while stream.recv(65536):
            pass
    until(lambda: "line is not JSON" in str(npm_rows(daemon)), "the reason")
    assert daemon.ask("status")["healthy"] is True
    for number in range(5):
        with socket.create_connection(address) as stream:
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            stream.sendall(b'{"id":"R%d","clock":{}}\n' % number)
            stream.recv(10)
    until(lambda: "ended: the connection was lost" in daemon.log(), "the reset to be noticed")
    until(lambda: "npm" not in {row["state"] for row in daemon.ask("peers")["peers"]}, "all to end")
    assert "Traceback" not in daemon.log()
