"""`scuttled model`: lists, creates, describes and drops models."""

from typing import Any

from scuttled.api.rows import DATA_TYPES
from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import argument, command, lifetime, option
from scuttled.cli.undo_offer import undo_offer, warn_if_final
from scuttled.errors import Refused
from scuttled.util.units import a_model, counted, format_bytes, format_duration


@command("model")
def model() -> None:
    """List, create, describe and drop models.

    Examples:
        scuttled model ls
        scuttled model create tags --type map
        scuttled model info default
    """


@command("model ls")
def ls(invocation: Invocation) -> None:
    """List the models. In a pipe: lines of NAME TYPE KEYS TOMBSTONES BYTES.

    Examples:
        scuttled model ls
        scuttled model ls -j
    """
    invocation.show(
        sorted(invocation.read("model_list")["models"], key=lambda model: str(model["name"])),
        {
            "NAME": "name",
            "TYPE": "type",
            "KEYS": "keys",
            "TOMBSTONES": "tombstones",
            "SIZE": lambda model: format_bytes(model["bytes"]),
        },
        "name type keys tombstones bytes",
    )


@command("model create")
def create(
    invocation: Invocation,
    name: str = argument("NAME"),
    kind: str = option(
        "--type T", "Data type, such as map [map].", default="map", complete=DATA_TYPES
    ),
    ttl: float | None = option("--ttl D", "Delete keys of a map after this time: 1h.", lifetime),
    keep: float | None = option(
        "--keep D", "Delete new log entries and events after: 7d.", lifetime
    ),
) -> None:
    """Create model NAME on all nodes.

    It may exist already, with the same type. Then --ttl or --keep changes its option, for later
    writes only.

    Examples:
        scuttled model create tags --type map
        scuttled model create sessions --type map --ttl 1h
        scuttled model create audit --type log --keep 30d
    """
    times_s = {"ttl_ms": ttl, "keep_ms": keep}
    options = {name: int(time_s * 1000) for name, time_s in times_s.items() if time_s}
    fields: dict[str, Any] = {"model": name, "type": kind, **options, **invocation.ready_fields}
    answer = invocation.request("model_create", **fields)
    if warning := answer.get("warning"):
        output.say(f"scuttled: {warning}")
    is_new = answer["created"]
    message = f"{kind} {name} {'created' if is_new else 'already exists'}"
    if not is_new:
        for field, time_ms in options.items():
            message += f"; {_describe_option(field, answer.get('earlier', {}).get(field), time_ms)}"
    invocation.done(message, model=name, type=kind, created=is_new)


def _describe_option(field: str, earlier_ms: int | None, time_ms: int) -> str:
    """Say what has become of an option. Older daemons do not report `earlier_ms`."""
    name, now = field.removesuffix("_ms"), format_duration(time_ms / 1000)
    if earlier_ms == time_ms:
        return f"its {name} is still {now}"
    change = f"its {name} is now {now}"
    if earlier_ms is not None:
        change += f" (was {format_duration(earlier_ms / 1000) if earlier_ms else 'none'})"
    if name == "ttl":
        return f"{change}: keys that are set from now on expire, existing ones stay as they are"
    return f"{change}: new entries expire, existing ones stay as they are"


@command("model info")
def info(invocation: Invocation, name: str | None = argument("[NAME]", complete="models")) -> None:
    """Show size, log and operations of model NAME.

    The operations are those of `scuttled call`.

    Examples:
        scuttled model info
        scuttled model info default -j
    """
    details = invocation.read("model_info", model=name or invocation.model)
    if invocation.json:
        output.emit(details)
        return
    facts = info_facts(details, for_people=invocation.form == "table")
    width = max(len(name) for name, _ in facts)
    for fact in facts:
        invocation.show_one(f"{fact[0]:<{width}}  {fact[1]}", fact, {})


def info_facts(model: dict[str, Any], *, for_people: bool) -> list[tuple[str, Any]]:
    """Return the answer to `model_info` as a list of names and values."""
    summary = {name: model[name] for name in model if name not in ("operations", "log", "clock")}
    if for_people:
        summary["bytes"] = format_bytes(summary["bytes"])
        for option_name in ("ttl", "keep"):
            time_ms = summary.pop(f"{option_name}_ms")
            summary[option_name] = format_duration(time_ms / 1000) if time_ms else "none"
    facts = [*summary.items(), *((f"log {key}", value) for key, value in model["log"].items())]
    facts += [(f"clock {source}", time) for source, time in sorted(model["clock"].items())]
    for operation in model["operations"]:
        args = operation["args"]
        usage = " ".join(map(str, args)) if isinstance(args, list) else str(args or "")
        facts.append((f"call {operation['name']} {usage}".rstrip(), operation["words"]))
    return facts


@command("model drop")
def drop(
    invocation: Invocation,
    name: str = argument("NAME", complete="models"),
    kind: str | None = option("--type T", "Only if it has this type.", complete=DATA_TYPES),
    yes: bool = option("--yes", "Do not ask."),
) -> None:
    """Delete model NAME and all its data, on all nodes.

    To reset a counter, add its negated sum instead: scuttled -m NAME call add -42. After a drop, a
    node that has added at the same time brings its whole share of the sum back.

    If `status` reports that a peer has another type for that name, the peer keeps its model, and
    this node then receives it. Add --type, so that a repeated command can't drop that one, too.

    Examples:
        scuttled model create scratch --type map && scuttled model drop scratch --yes
    """
    invocation.check_can_ask(f"drop model {name}", yes=yes)
    with invocation.connect() as client:
        if all(row["name"] != name for row in client.request("model_list")["models"]):
            invocation.await_state(client)  # the cluster may have it
        data_type = client.request("model_info", model=name)["type"]
    if kind is not None and kind != data_type:  # earlier daemons do not check it
        raise Refused(
            f"nothing dropped: model '{name}' is {a_model(data_type)}, not {a_model(kind)}"
        )
    if data_type == "counter":
        message = "a drop does not reset a counter that is in use: add its negated sum instead"
        invocation.note(f"{message}")
    if not yes:
        warn_if_final(invocation, name)
    invocation.confirm(f"drop {data_type} {name} and all its data, on all nodes", yes=yes)
    offer = undo_offer(invocation, name, [], "missing")
    count = invocation.request("model_drop", model=name, type=kind)["count"]
    message = f"dropped model {name} with {counted(count)}; it was {a_model(data_type)}"
    invocation.done(message, model=name, type=data_type, count=count)
    if offer and count:
        invocation.say(offer)
