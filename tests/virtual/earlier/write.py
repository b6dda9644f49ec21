"""Writes the archive of a release, with the scuttled that this Python has:

    python tests/virtual/earlier/write.py tests/virtual/earlier/COMMIT.tar.xz

test_earlier_files.py says what is done with it. All daemons listen on loopback and end with it.
"""

import json
import signal
import subprocess
import sys
import tarfile
import tempfile
from hashlib import sha256
from pathlib import Path

import scuttled
from scuttled.client import Client

CALLS = {
    "set": [("add", "red"), ("add", {"a": 1}), ("remove", "red")],
    "counter": [("add", 7), ("add", -2)],
    "log": [("append", "text"), ("append", {"kind": "temp", "value": 21})],
    "doc": [("put", "row", {"port": 80, "host": "a"})],
    "sequence": [("insert", 0, [1, "two", {"three": 3}]), ("push", "four")],
    "value": [("set", "old"), ("set", {"new": True})],
    "events": [("emit", "deployed", "v1"), ("emit", "deployed", {"v": 2})],
}
VALUES = {"text": b"\xc3\xbc\n\t\\", "bytes": b"\xff\x00", "json": b'{"b": 1.0e5, "a": [null]}'}


class Daemon:
    def __init__(self, home, name, *args):
        self.at = ["--socket", str(home / f"{name}.sock")]
        serve = ["serve", "--name", name, "--data", str(home / name), "--listen", "127.0.0.1:0"]
        self.process = subprocess.Popen([*COMMAND, *self.at, *serve, *args])
        self("wait", "--up", "--timeout", "30s")

    def __call__(self, *args):
        done = subprocess.run([*COMMAND, *self.at, *args], check=True, stdout=subprocess.PIPE)
        return done.stdout

    def end(self, number):
        self.process.send_signal(number)
        self.process.wait(30)


COMMAND = [sys.executable, "-m", "scuttled"]


def fill(client):
    for kind, value in VALUES.items():
        client.request("set", key=f"kinds/{kind}", kind=kind, value=value)
    client.request("set", key="brief", kind="text", value=b"x", ttl_ms=3_000_000_000_000)
    client.request("set", key="gone", kind="text", value=b"x")
    client.request("del", keys=["gone"])
    client.request("model_create", model="sessions", type="map", ttl_ms=3_000_000_000_000)
    for number in range(300):
        client.request("set", model="sessions", key=f"s/{number}", kind="text", value=b"v" * number)
    for data_type, calls in CALLS.items():
        client.request("model_create", model=f"a.{data_type}", type=data_type)
        for operation, *args in calls:
            client.request("call", model=f"a.{data_type}", operation=operation, args=args)
    client.request("model_create", model="kept", type="log", keep_ms=3_000_000_000_000)
    client.request("call", model="kept", operation="append", args=["for long"])
    client.request("emit", name="earlier", kind="text", value=b"before the cursor")


def rows_of(client):
    """As test_earlier_files.py compares them."""
    found = {}
    for model in client.request("model_list")["models"]:
        info = client.request("model_info", model=model["name"])
        rows = {}
        for part in client.stream("list", model=model["name"], values=True):
            for key, kind, value, rev, _, expires_ms in part:
                rows[key] = [kind, sha256(value).hexdigest()[:24], rev, expires_ms]
        found[model["name"]] = [model["type"], info["ttl_ms"], info["keep_ms"], rows]
    return found


def write_states(home):
    for name, number in (("clean", signal.SIGTERM), ("killed", signal.SIGKILL)):
        daemon = Daemon(home, name)
        with Client.connect([daemon.at[1]]) as client:
            fill(client)
            daemon("on", "--cursor-file", str(home / f"{name}.on"), "--for", "2s")
            daemon("watch", "--snapshot", "--cursor-file", str(home / f"{name}.watch"), "--for=2s")
            client.request("join", addresses=["127.0.0.1:9"], save=True)
            # The kill follows at once, so that these are only in the journal.
            client.request("emit", name="later", kind="text", value=b"behind the cursor")
            client.request("set", key="later", kind="text", value=b"behind the cursor")
            (home / f"{name}.json").write_text(json.dumps(rows_of(client)))
        if number == signal.SIGTERM:
            (home / f"{name}.ndjson").write_bytes(daemon("export", "--all-models"))
        daemon.end(number)
    daemon = Daemon(home, "signs", "--sign")
    daemon("set", "k", "signed")
    daemon.end(signal.SIGTERM)


def write_pasts(home):
    """States that have deleted the key `gone` and dropped the model `trial`: one of a member of a
    pair, and one of a node that never had a link."""
    member, loner = Daemon(home, "member"), Daemon(home, "loner")
    address = json.loads(member("status", "-j"))["listen"]
    peer = Daemon(home, "peer", "--peers", address)
    member("wait", "--peers", "1", "--synced", "--timeout", "30s")
    for daemon in (member, loner):
        for args in (["set", "kept", "v"], ["set", "gone", "v"], ["-m", "trial", "set", "k", "v"]):
            daemon(*args)
        daemon("del", "gone")
        daemon("model", "drop", "trial", "--yes")
    member("wait", "--synced", "--timeout", "30s")
    for daemon in (member, loner, peer):
        daemon.end(signal.SIGTERM)


def write_models(saved):
    saved.mkdir()
    values = {}
    for data_type, calls in {"map": [("set", "k", {"v": 1})], "empty": [], **CALLS}.items():
        model = getattr(scuttled, {"empty": "map"}.get(data_type, data_type).capitalize())("x")
        for operation, *args in calls:
            getattr(model, operation)(*args)
        scuttled.save(model, saved / data_type)
        values[data_type] = model.to_json()
    signed = scuttled.Map("sg", scuttled.signing_author(b"\1" * 32))
    signed.set("k", "signed")
    scuttled.save(signed, saved / "signed")
    (saved / "json").write_text(json.dumps({**values, "signed": signed.to_json()}))


def write_programs(home):
    """The state directories of a program that has ended, and of one that has only saved."""
    for name in ("closed", "unclosed"):
        state = scuttled.StateDirectory(home / "programs" / name)
        values = {}
        for data_type, calls in {"map": [("set", "k", {"v": 1})], **CALLS}.items():
            model = state.open(getattr(scuttled, data_type.capitalize()), data_type)
            for operation, *args in calls:
                getattr(model, operation)(*args)
            values[data_type] = model.to_json()
        (home / "programs" / f"{name}.json").write_text(json.dumps([model.id, values]))
        state.close() if name == "closed" else state.save()


def main(archive):
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        write_states(home)
        write_pasts(home)
        write_models(home / "saved")
        write_programs(home)
        text = subprocess.run([*COMMAND, "config", "init"], check=True, capture_output=True).stdout
        text = text.replace(b'\nname = ""', b'\nname = "cfgnode"').replace(b'"info"', b'"debug"')
        (home / "scuttled.toml").write_bytes(text)
        with tarfile.open(archive, "w:xz") as file:
            for path in sorted(home.rglob("*")):
                # A lock that is not empty is the mark of an unclean end.
                if path.is_file() and not path.name.endswith("-shm"):
                    file.add(path, path.relative_to(home))


if __name__ == "__main__":
    main(Path(sys.argv[1]).absolute())
