"""Records what one version of scuttled offers and does: `python probe.py RESULT.json [SCENE...]`.

It runs with that version first in PYTHONPATH, so it uses only what all releases have. Daemons and
commands are forked from this process, which has imported everything once.
"""

import dataclasses
import gc
import gzip
import http.client
import importlib
import json
import os
import pkgutil
import re
import shlex
import signal
import socket
import sys
import tempfile
import time
import tomllib
import traceback
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NamedTuple

import click

import scuttled
from scuttled.__main__ import main
from scuttled.client import Client, ScuttledError

HERE = Path(__file__).parent
PACKAGE = Path(scuttled.__file__).parent
PATIENCE_S = 300  # only a hang takes so long
FILES_PER_DAEMON = 10


def import_all():
    """Import all modules but those that draw, which are slow. Returns them by name."""
    names = (found.name for found in pkgutil.walk_packages([str(PACKAGE)], "scuttled."))
    wanted = (name for name in names if not re.search(r"\.paper\.|\.top[._]\w*(app|lists)$", name))
    return {name: importlib.import_module(name) for name in ("scuttled", *wanted)}


# --- interfaces ---


def command_tree(command, path="scuttled"):
    """Yield each command with its options and arguments."""
    found = {"options": {}, "arguments": {}, "required": []}
    arguments = [param for param in command.params if isinstance(param, click.Argument)]
    for param in command.params:
        kind = param.type.to_info_dict()
        facts = {"choices": dict.fromkeys(kind.get("choices", ()), True)}
        facts |= {limit: kind[limit] for limit in ("min", "max") if kind.get(limit) is not None}
        if param.multiple or param.nargs == -1:
            facts["repeats"] = True
        if param in arguments:
            name = str(arguments.index(param) + 1)
            found["arguments"][name] = facts
        else:
            name = param.opts[-1]
            facts["takes a value"] = not (param.is_flag or param.count)
            found["options"] |= dict.fromkeys(param.opts, facts)
        if param.required:
            found["required"].append(name)
    yield path, found
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from command_tree(command.get_command(context, name), f"{path} {name}")


def routes():
    document = json.loads(next(PACKAGE.rglob("openapi.json")).read_text("utf-8"))
    shared = document["components"]["parameters"]
    for path, item in document["paths"].items():
        for method in sorted(item.keys() & {"get", "put", "post", "delete", "patch", "head"}):
            listed = [*item.get("parameters", ()), *item[method].get("parameters", ())]
            listed = [shared[p["$ref"].split("/")[-1]] if "$ref" in p else p for p in listed]
            choices = {p["name"]: dict.fromkeys(p["schema"].get("enum", ()), True) for p in listed}
            required = [p["name"] for p in listed if p.get("required")]
            yield f"{method.upper()} {path}", {"parameters": choices, "required": required}


def interfaces(modules):
    settings = modules["scuttled.config.settings"]
    requests = next(modules[name] for name in modules if name.endswith("control.requests"))
    operations = {
        name: {
            "fields": dict.fromkeys(operation.checks, True),
            "defaults": {field: repr(value) for field, value in operation.defaults.items()},
            "required": list(operation.required),
        }
        for name, operation in requests.OPERATIONS.items()
    }
    rules = (rule for name, rule in vars(settings).items() if name.endswith("Rule"))
    return {
        "commands": dict(command_tree(modules["scuttled.cli.cli"].cli)),
        "settings": {
            setting.path: {"default": setting.default, "variable": setting.variable}
            for setting in settings.SETTINGS
        },
        "rules": {
            rule.__name__: {field.name: True for field in dataclasses.fields(rule)}
            for rule in filter(dataclasses.is_dataclass, rules)
        },
        "operations": operations,
        "routes": dict(routes()),
    }


# --- the corpus ---


class Scene(NamedTuple):
    """Command lines that run one after the other, with a new daemon in a new folder."""

    name: str
    lines: list[str]
    files: dict[str, bytes]
    serve: str = ""  # more options of the daemon
    has_peer: bool = False


def content(name, file):
    """Return the bytes of a file in the corpus: a text, or a table with `text` and `encoding`."""
    text, encoding = (file, "utf-8") if isinstance(file, str) else (file["text"], file["encoding"])
    data = text.encode(encoding)
    return gzip.compress(data, mtime=0) if name.endswith(".gz") else data


def scenes():
    for name, scene in tomllib.loads((HERE / "commands.toml").read_text("utf-8")).items():
        lines = [line for line in scene["run"].splitlines() if line and not line.startswith("#")]
        files = {name: content(name, file) for name, file in scene.get("files", {}).items()}
        how = files, scene.get("serve", ""), scene.get("peer", False)
        yield Scene(name, lines, *how)
        if scene.get("json", True):
            yield Scene(
                f"{name} -j", [re.sub(r"\bscuttled ", r"\g<0>-j ", x, count=1) for x in lines], *how
            )
    files = list(tomllib.loads((HERE / "imports.toml").read_text("utf-8")).items())
    for start in range(0, len(files), FILES_PER_DAEMON):
        some = {name: content(name, file) for name, file in files[start : start + FILES_PER_DAEMON]}
        lines = []
        for name in some:
            lines.append(f"scuttled -m {name} import -j {name}")
            lines.append(f"scuttled -m {name}-piped import - < {name}")
            if name.startswith("export-"):
                lines.append(f"scuttled -m {name}-tsv import --tsv {name}")
        yield Scene("import", lines, some)


def fork(words, variables, stdin, stdout, stderr):
    """Start scuttled with these files as its standard streams. Returns the id of the process."""
    if pid := os.fork():
        return pid
    try:
        signal.alarm(PATIENCE_S)
        os.environ.update(variables)
        for number, path in enumerate((stdin, stdout, stderr)):
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC if number else os.O_RDONLY
            os.dup2(os.open(path, flags), number)
        sys.argv = ["scuttled", *words]
        main()
    except SystemExit as end:
        os._exit(end.code)
    except BaseException:
        traceback.print_exc()
    finally:
        os._exit(70)


@contextmanager
def daemon(name, *options):
    """Run a daemon on loopback, and yield a client of it."""
    words = ["serve", "--memory", "--name", name, "--listen", "127.0.0.1:0", *options]
    path = os.path.abspath(f"{name}.sock")
    pid = fork([*words, "--socket", path], {}, os.devnull, os.devnull, f"{name}.log")
    client = None
    while client is None:
        if os.waitpid(pid, os.WNOHANG)[0]:
            sys.exit(f"{PACKAGE}: the daemon has ended:\n{Path(f'{name}.log').read_text()}")
        with suppress(ScuttledError):
            client = Client.connect([path], PATIENCE_S)
        time.sleep(0.005)
    try:
        with client:
            yield client
    finally:
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def text(data):
    return data.decode("utf-8", "surrogateescape")


def stored(client):
    """Return kind and value of each key, and whether it expires. Maps without keys are left out."""
    keys = {}
    for model in client.request("model_list")["models"]:
        name = model["name"]
        if name.startswith("_"):
            continue
        if model["type"] != "map":
            keys[name] = f"{model['type']} {text(client.request('get', model=name)['value'])}"
            continue
        for rows in client.stream("list", model=name, values=True):
            for key, kind, value, _, _, expires_ms, *_ in rows:
                keys[f"{name} {key}"] = f"{kind}{' with TTL' if expires_ms else ''} {text(value)}"
    return keys


def run_command(words):
    variables, streams = {}, {"<": os.devnull, ">": "stdout"}
    while words[0] != "scuttled":
        name, _, variables[name] = words.pop(0).partition("=")
    while words[-2] in streams:
        streams[words[-2]] = words[-1]
        del words[-2:]
    pid = fork(words[1:], variables, streams["<"], streams[">"], "stderr")
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    return {"code": code, "output": text(Path(streams[">"]).read_bytes())}


def request_http(method, path, body="", *headers):
    connection = http.client.HTTPConnection("localhost", timeout=PATIENCE_S)
    with socket.socket(socket.AF_UNIX) as connection.sock:
        connection.sock.connect("http.sock")
        named = dict(header.split(": ") for header in headers)
        connection.request(method, path, body.encode() or None, named)
        answer = connection.getresponse()
        found = {"status": answer.status, "type": answer.getheader("Content-Type")}
        output = text(answer.read())
    if path == "/metrics":
        types = re.findall(r"(?m)^# TYPE (\S+) (\S+)", output)
        found["metrics"] = {name: {"TYPE": kind} for name, kind in types}
        for name, labels in re.findall(r"(?m)^(\w+)\{(.*)\}", output):
            # A histogram has no buckets until its first event.
            if labels := {*re.findall(r'(\w+)="', labels)} - {"le"}:
                found["metrics"].setdefault(name, {}).update(dict.fromkeys(sorted(labels), "label"))
        return found
    # The message of an error may be reworded, and pages are for people.
    is_data = answer.status < 400 and "html" not in (found["type"] or "")
    return found | {"output": output if is_data else ""}


def request_control(client, op, fields="{}"):
    fields = json.loads(fields)
    if "value" in fields:
        fields["value"] = fields["value"].encode()
    try:
        if op in ("list", "tally"):
            answer = {"rows": [row for rows in client.stream(op, **fields) for row in rows]}
        else:
            answer = client.request(op, **fields)
    except ScuttledError as error:
        return {"code": error.code}
    return {"code": 0, "output": json.dumps(answer, default=text)}


def run_line(client, line):
    match shlex.split(line.removeprefix("~ ")):
        case ["cat", path]:
            return {"output": text(Path(path).read_bytes()) if Path(path).exists() else "no file"}
        case ["http", *words]:
            return request_http(*words)
        case ["ask", *words]:
            return request_control(client, *words)
        case words:
            return run_command(words)


def play(scene):
    """Yield the result of each line, with the keys that it has changed."""
    with tempfile.TemporaryDirectory() as folder, ExitStack() as daemons:
        os.chdir(folder)
        for name, data in {"scuttled.toml": b"", **scene.files}.items():
            Path(name).write_bytes(data)
        os.environ.update(
            HOME=folder,
            SCUTTLED_CONFIG=f"{folder}/scuttled.toml",
            SCUTTLED_SOCKET=f"{folder}/a.sock",
            SCUTTLED_TIMEOUT=f"{PATIENCE_S}s",
        )
        options = shlex.split(scene.serve.replace("FOLDER", folder))
        client = daemons.enter_context(daemon("a", *options))
        if scene.has_peer:
            daemons.enter_context(daemon("b", "--peers", client.request("status")["listen"]))
        before = {}
        for line in scene.lines:
            result, after = run_line(client, line), stored(client)
            changed = (key for key in before | after if before.get(key) != after.get(key))
            result["keys"] = {key: after.get(key, "deleted") for key in changed}
            if result.get("output"):
                result["output"] = result["output"].replace(folder, "FOLDER")
            yield line, result
            before = after


def record(target, *wanted):
    modules = import_all()
    gc.freeze()  # or each child copies the memory of this process
    results = {}
    for scene in scenes():
        if not wanted or scene.name.removesuffix(" -j") in wanted:
            for line, result in play(scene):
                place = f"{scene.name}: {line}"
                while place in results:
                    place += " (again)"
                results[place] = result
    exports = {
        name: module.__all__ for name, module in modules.items() if hasattr(module, "__all__")
    }
    found = {"exports": exports, "interfaces": interfaces(modules), "results": results}
    Path(target).write_text(json.dumps(found))


if __name__ == "__main__":
    record(*sys.argv[1:])
