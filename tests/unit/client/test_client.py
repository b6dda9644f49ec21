"""The client on a real socket, against a scripted daemon. See also test_protocol.py."""

import math
import os
import select
import signal
import socket
import stat
import threading
from concurrent.futures import ThreadPoolExecutor
from operator import length_hint
from pathlib import Path
from unittest.mock import Mock

import pytest
from support.scripted_daemon import HANG_UP, ScriptedDaemon, error, rev
from support.unprivileged import unprivileged
from support.waiting import PATIENCE_S, until

from scuttled import errors
from scuttled.aio import Client as AsyncClient
from scuttled.api import protocol
from scuttled.api.limits import SYSTEM_SOCKET
from scuttled.client import client as client_module
from scuttled.client import connection
from scuttled.client.client import Client, socket_paths
from scuttled.client.connection import unreachable

THREADS = ThreadPoolExecutor()


@pytest.fixture
def client(daemon):
    """A client of the first socket that answers. Its daemon has the key "k"."""
    daemon.put("k", b"v")
    with Client.connect([f"{daemon.path}.absent", daemon.path], PATIENCE_S) as client:
        assert client.path == daemon.path
        yield client


# -- where to look


def test_a_named_socket_replaces_those_of_the_user_and_the_system():
    named, runtime = {"SCUTTLED_SOCKET": "/variable"}, {"XDG_RUNTIME_DIR": "/run/user/1"}
    home, system = "/home/ann/.local/state/scuttled/run/control.sock", "/run/scuttled/control.sock"
    for explicit, environ, found in (
        ("/flag", named, ["/flag"]),
        (None, named | runtime, ["/variable"]),
        (None, runtime, ["/run/user/1/scuttled/control.sock", home, system]),
        (None, {"XDG_STATE_HOME": "relative"}, [home, system]),
        (None, {"XDG_STATE_HOME": "/state"}, ["/state/scuttled/run/control.sock", system]),
    ):
        assert socket_paths(explicit, {"HOME": "/home/ann", **environ}) == found


def test_many_keys_are_deleted_in_several_requests(client, daemon):
    client.set_many({"k1": 1, "k2": 2})
    assert client.delete("k1", *["nope"] * 1000, "k2") == 2
    assert [len(request["keys"]) for request in daemon.asked("del")] == [500, 500, 2]


def test_a_single_path_instead_of_a_list_is_refused(daemon):
    for connect in (Client.connect, AsyncClient):
        with pytest.raises(errors.UsageError, match="expected a list"):
            connect(daemon.path)
    Client.connect([Path(daemon.path)]).close()


def test_the_error_without_a_daemon_names_each_path_and_reason(tmp_path):
    absent, dead, long = (str(tmp_path / name) for name in ("absent", "dead", "x" * 108))
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(dead)
    with pytest.raises(errors.Unavailable) as caught:
        Client.connect([absent, dead, long])
    assert caught.value.message == (
        f"daemon not reachable: tried {absent} (absent), {dead} (connection refused), "
        f"{long} (too long: {len(long)} bytes, at most 107)"
    )
    assert caught.value.hint == "scuttled serve"


def test_no_second_daemon_is_suggested_where_a_service_is_installed(monkeypatch):
    """It would have an empty state, and take the port of the service."""
    monkeypatch.setattr(connection, "is_service", lambda: True)
    absent = FileNotFoundError(2, "absent")
    assert unreachable([("/a", absent), (SYSTEM_SOCKET, absent)]).hint == "scuttled doctor"
    assert unreachable([("/a", absent)]).hint == "scuttled serve", "the user named a socket"


def test_a_missing_permission_is_reported_before_other_reasons(daemon):
    os.chmod(daemon.path, 0)
    with pytest.raises(errors.NotPermitted) as caught, unprivileged():
        Client.connect([daemon.path])
    assert "usermod -aG scuttled $USER" in caught.value.hint
    os.chmod(daemon.path, stat.S_IRWXU)
    absent, forbidden = FileNotFoundError(2, "absent"), PermissionError(13, "forbidden")
    found = unreachable([("/a", absent), ("/b", forbidden)])
    assert isinstance(found, errors.NotPermitted)
    assert found.message == "daemon not reachable: tried /a (absent), /b (not permitted)"
    found = unreachable([("/root/a", forbidden), (SYSTEM_SOCKET, absent)])  # HOME of another user
    assert found.hint == "scuttled doctor"


def test_a_full_backlog_is_a_timeout(tmp_path):
    path = str(tmp_path / "busy.sock")
    with socket.socket(socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as first:
        listener.bind(path)
        listener.listen(0)
        first.connect(path)
        with pytest.raises(errors.TimedOut, match="busy"):
            Client.connect([path], timeout_s=0.02)


# -- requests


def test_an_error_of_the_daemon_keeps_its_code_message_and_hint(daemon, client):
    for code, kind in {
        1: errors.Refused, 2: errors.UsageError, 65: errors.DataError, 73: errors.CantCreate,
        74: errors.StorageError, 75: errors.TimedOut, 77: errors.NotPermitted,
        78: errors.ConfigError, 99: errors.ScuttledError,
    }.items():  # fmt: skip
        daemon.answers["get"] = lambda request, code=code: [error(code, "no: because", "try this")]
        with pytest.raises(kind) as caught:
            client.request("get")
        found = caught.value
        assert (found.code, found.message, found.hint) == (code, "no: because", "try this")
    assert client.request("cancel") == {}  # and the connection is still good


def test_a_closed_connection_and_invalid_data_are_different_errors(daemon, client):
    for part in (b"", b"\0\0", protocol.encode({"id": 1, "ok": {}})[:-1]):
        daemon.answers["get"] = lambda request, part=part: [part, HANG_UP]
        with pytest.raises(errors.Unavailable, match="daemon closed the connection") as caught:
            client.request("get")
        assert caught.value.hint == "scuttled doctor"
    for frame in ({}, {"ok": 5}, {"error": "no"}, {"error": {"message": "m"}}, b"HTTP/1.1 200 OK"):
        daemon.answers["get"] = lambda request, frame=frame: [frame]
        with pytest.raises(errors.RemoteProtocolError):
            client.request("get")


def test_a_request_after_a_restart_of_the_daemon_connects_again(tmp_path):
    path = tmp_path / "control.sock"
    with ScriptedDaemon(path):
        client = Client.connect([str(path)], PATIENCE_S)
        stream = client.stream("watch", live=True)
        next(stream)
    with client:
        with pytest.raises(errors.Unavailable, match="daemon closed the connection; daemon not re"):
            client.request("cancel")
        path.unlink()
        with ScriptedDaemon(path) as daemon:
            assert client.request("cancel") == {}
            with pytest.raises(errors.Unavailable, match="daemon closed the connection"):
                next(stream)
            assert not stream.running()
            daemon.drop_connections()
            assert list(client.pipeline([("cancel", {})])) == [{}]
    with pytest.raises(errors.UsageError, match="was closed"):
        client.request("cancel")


def test_a_silent_daemon_is_a_timeout_that_names_the_limit(daemon, client):
    daemon.answers["get"] = lambda request: []
    client.hello()
    for _ in range(2):
        with pytest.raises(errors.TimedOut, match=r"no data in 0\.02 s"):
            client.request("get", wait_s=0.02)
    assert not client.is_idle()
    assert client.request("cancel", wait_s=1e9) == {}, "longer than poll() can wait"


def test_a_long_request_does_not_delay_other_threads(daemon, client):
    answered = THREADS.submit(client.request, "wait", wait_s=None)
    daemon.await_request("wait")
    assert client.get("k") == "v"
    daemon.push("wait", ok={"first": True})
    assert answered.result(PATIENCE_S) == {"first": True}
    closed = THREADS.submit(client.request, "wait", wait_s=None)
    daemon.await_request("wait", 2)
    assert client.get("k") == "v"
    client.close()
    assert isinstance(closed.exception(PATIENCE_S), errors.Unavailable)


def test_waiting_uses_select_poll_which_gevent_replaces(client, monkeypatch):
    client.hello()
    monkeypatch.setattr(select, "poll", Mock(side_effect=ZeroDivisionError))
    with pytest.raises(ZeroDivisionError):
        client.request("wait", wait_s=0.1)


def test_a_signal_handler_may_use_the_client_that_it_interrupts(daemon, client):
    def interrupt(request):
        def is_handled():  # a signal just before poll() does not interrupt it
            signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
            return first.locked()

        until(is_handled)
        return []

    def handle(number, frame):
        if first.acquire(blocking=False):
            found.append(client.get("k"))
            daemon.push("wait", ok={"done": True})

    daemon.answers["wait"] = interrupt
    found, first = [], threading.Lock()
    before = signal.signal(signal.SIGUSR1, handle)
    try:
        assert client.request("wait") == {"done": True}
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert found == ["v"]


# -- streams


def test_a_stream_returns_batches_until_its_end(daemon, client):
    daemon.answers["list"] = lambda request: [
        {"rows": [["a"], ["b"]]}, {"rows": []}, {"rows": [["c"]]},
        {"end": {"count": 3, "cursor": "c9"}},
    ]  # fmt: skip
    stream = client.stream("list", model="default")
    assert list(stream) == [[["a"], ["b"]], [["c"]]]
    assert stream.end == {"count": 3, "cursor": "c9"}
    assert not stream.running()
    daemon.answers["list"] = lambda request: [{"rows": [["a"]]}, error(1, "no such model")]
    stream = client.stream("list", model="nope")
    assert next(stream) == [["a"]]
    with pytest.raises(errors.Refused, match="no such model"):
        next(stream)
    assert list(stream) == []
    assert client.request("cancel") == {}


def test_only_a_live_stream_may_be_silent(daemon, client):
    daemon.answers["watch"] = lambda request: []
    client.hello()
    client.timeout_s = 0.02
    with pytest.raises(errors.TimedOut):
        next(client.stream("watch"))
    daemon.await_request("watch")  # else the daemon may take it for the later one
    stream = client.stream("watch", live=True)
    daemon.await_request("watch", 2)
    late = threading.Timer(0.06, daemon.push, ["watch"], {"rows": [["late"]]})
    late.start()
    assert next(stream) == [["late"]]
    late.join()


def test_poll_returns_received_rows_without_waiting(daemon, client):
    daemon.answers["watch"] = lambda request: [{"rows": [["first"]]}, {"rows": [["second"]]}]
    stream = client.stream("watch", live=True)
    assert client.get("k") == "v"
    assert stream.buffered()
    assert [stream.poll() for _ in range(3)] == [[["first"]], [["second"]], []]
    stream.close()
    half = protocol.encode({"id": 5, "rows": [["row"]]})
    daemon.answers["watch"] = lambda request: [half[:5]]
    client.request("cancel")
    stream = client.stream("watch", live=True)
    daemon.await_request("watch", 2)
    assert stream.poll() == []
    assert stream._number == 5
    daemon.answers["cancel"] = lambda request: [half[5:]]
    client.begin("cancel")
    assert next(stream) == [["row"]]


def test_late_rows_of_a_closed_stream_are_dropped(daemon, client):
    daemon.answers["watch"] = lambda request: [{"rows": [["one"]]}, {"rows": [["two"]]}]
    stream = client.stream("watch", live=True)
    assert next(stream) == [["one"]]
    assert not client.is_idle()
    stream.close()
    stream.close()
    assert client.get("k") == "v"
    assert [request["stream"] for request in daemon.asked("cancel")] == [1]
    assert list(stream) == []
    assert client.is_idle()
    daemon.drop_connections()
    assert not client.is_idle()


def test_an_abandoned_stream_is_cancelled_by_the_next_request(daemon, client):
    for _ in client.stream("watch", live=True):
        break
    assert client.keys() == ["k"]
    assert [request["stream"] for request in daemon.asked("cancel")] == [1]
    assert client.is_idle()


def test_closing_a_stream_ends_a_wait_for_its_rows(daemon, client):
    """The wait is in another thread, or in the code that a signal handler interrupts."""
    stream = client.stream("watch", live=True)
    next(stream)
    waiting = THREADS.submit(list, stream)
    stream.close()
    assert waiting.result(PATIENCE_S) == []
    stream = client.stream("watch", live=True)
    next(stream)
    first = threading.Lock()
    before = signal.signal(signal.SIGALRM, lambda *_: first.acquire(False) and stream.close())
    try:
        # It repeats, since a signal just before poll() does not interrupt it.
        signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
        assert list(stream) == []
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    assert client.request("cancel") == {}


# -- pipelines


def test_a_pipeline_answers_in_order_with_a_window_in_flight(daemon, client):
    daemon.answers["load"] = lambda request: [{"ok": {"count": request["number"]}}]
    requests = iter([("load", {"number": number}) for number in range(1, 101)])
    for answered, done in enumerate(client.pipeline(requests, window=7), 1):
        sent = 100 - length_hint(requests)
        assert done["count"] == answered
        assert sent - answered <= 7
    assert answered == 100


def test_a_pipeline_sends_a_burst_at_once_and_slow_requests_one_by_one(daemon, client, monkeypatch):
    monkeypatch.setattr(client_module, "_SLOW_S", math.inf)
    assert len(list(client.pipeline([("cancel", {})] * 40, window=40))) == 40
    assert daemon.writes == [1 + 40]
    monkeypatch.setattr(client_module, "_SLOW_S", 0.0)

    def requests():
        for number in range(41, 45):
            yield "cancel", {}
            daemon.await_request("cancel", number)

    assert len(list(client.pipeline(requests(), window=100))) == 4


def test_a_pipeline_reads_while_the_daemon_accepts_nothing(daemon, client):
    """Large questions and large answers: otherwise each end waits for the other to read."""
    daemon.answers["call"] = lambda request: [{"ok": {"result": request["args"]}}]
    requests = [("call", {"args": [bytes(300_000), number]}) for number in range(30)]
    answers = client.pipeline(requests, window=30)
    assert [answer["result"][1] for answer in answers] == list(range(30))


def test_a_pipeline_ends_with_the_first_error(daemon, client):
    """Requests before one that cannot be sent are carried out."""
    with pytest.raises(errors.DataError):
        list(client.pipeline([("cancel", {}), ("call", {"args": [2**64]}), ("cancel", {})]))
    assert client.request("model_list")
    assert len(daemon.asked("cancel")) == 1
    daemon.answers["load"] = lambda request: [
        error(65, "too large") if request["number"] == 3 else {"ok": {"count": 1}}
    ]
    with pytest.raises(errors.DataError, match="too large"):
        list(client.pipeline((("load", {"number": number}) for number in range(9)), window=2))
    assert client.get("k") == "v"


def test_a_request_sent_in_part_is_never_completed(daemon, client):
    go_on = threading.Event()
    daemon.answers["stuck"] = lambda request: [{"rows": [[go_on.wait(PATIENCE_S)]]}]
    client.hello()
    client.timeout_s = 0.02
    stream = client.stream("stuck", live=True)
    with pytest.raises(errors.TimedOut):
        client.set("large", bytes(3_000_000))
    client.timeout_s = PATIENCE_S
    client.set("small", "v")
    go_on.set()
    with pytest.raises(errors.Unavailable):
        list(stream)
    assert daemon.state.keys() == {"k", "small"}
    assert daemon.asked("set")[-1]["hold_ms"] == 1000 * PATIENCE_S


# -- plain verbs


def test_get_returns_the_default_only_for_a_missing_key(daemon, client):
    daemon.put("none", b"null", "json")
    assert client.get("none", "default") is None
    assert client.get("no such key", "default") == "default"
    daemon.answers["get"] = lambda request: [error(65, "too large")]
    with pytest.raises(errors.DataError):
        client.get("none", "default")


def test_a_watch_closed_by_another_thread_ends(client):
    changes = client.watch()
    waiting = THREADS.submit(list, changes)
    changes.close()
    assert waiting.result(PATIENCE_S) == list(changes) == []


def test_a_watch_resumes_after_a_lost_connection(daemon, client):
    change = ["set", "default", "svc/a", "json", b"[1]", rev(1), "web1", "c1", 5]
    with client.watch("svc/") as changes:
        daemon.push("watch", rows=[change])
        assert next(changes).value == [1]
        daemon.drop_connections()
        daemon.answers["watch"] = lambda request: [{"rows": [["del", *change[1:7], "c2", 6]]}]
        assert next(changes).op == "del"
    assert [request["after"] for request in daemon.asked("watch")] == ["", "c1"]


def test_a_watch_that_the_daemon_refuses_is_not_repeated(daemon, client):
    daemon.answers["watch"] = lambda request: [error(2, "no such cursor")]
    with client.watch(after="x") as changes, pytest.raises(errors.UsageError, match="no such"):
        next(changes)
    with pytest.raises(errors.UsageError, match="no such cursor"):
        client.watch()
    assert len(daemon.asked("watch")) == 2
