"""Writes on a blank node, which knows nothing of its cluster yet (core/node/catch_up). Pure.

A *conditional* write happens only if a key is absent. On a blank node all keys are, so the server
holds it until the node is ready. If the node is still blank then, the answer has a warning. So has
the first write to a model, which can't get the TTL that the model has in the cluster.
"""

from collections.abc import Generator

from scuttled.api.limits import READY_WAIT_S
from scuttled.core.node.catch_up import NOT_CAUGHT_UP
from scuttled.core.node.node import Node
from scuttled.daemon.control.backpressure import max_delay_s
from scuttled.daemon.control.operation import Answer, Result, Work
from scuttled.daemon.control.requests import Request
from scuttled.errors import TimedOut


def is_conditional(request: Request) -> bool:
    """Return whether a request writes only keys that are absent."""
    op, fields = request.fields.get("op"), request.fields
    return bool(fields.get("if_absent")) if op == "set" else fields.get("mode") == "missing"


def patience_s(request: Request, *, is_kept_alive: bool) -> float:
    """Return for how long a conditional write may be held."""
    fields = request.fields
    limit_ms = fields.get("ready_ms", None if is_kept_alive else fields.get("hold_ms"))
    return (
        min(max_delay_s(limit_ms / 1000), READY_WAIT_S) if type(limit_ms) is int else READY_WAIT_S
    )


def not_written(node: Node) -> TimedOut:
    """Return the error for a conditional write that was held in vain."""
    message = f"not written: the key may exist, but {NOT_CAUGHT_UP}: {node.catch_up.missing}"
    return TimedOut(message, hint="scuttled status")


def early_warning(node: Node, request: Request) -> str:
    """Return the warning for a request that a blank node is about to carry out, or ""."""
    operation, fields = request.operation, request.fields
    if operation is None or operation.name not in ("set", "load", "emit"):
        return ""
    if is_conditional(request):
        return f"{NOT_CAUGHT_UP}, so keys that exist there count as absent: {node.catch_up.missing}"
    name = str(fields.get("model", operation.defaults["model"]))
    model = node.catalog.all.get(name)
    is_known = model is not None and len(model.clock) > 0
    if "more" in fields or "held" in fields or fields.get("ttl_ms") or is_known:
        return ""
    return f"{NOT_CAUGHT_UP}, so a --ttl or --keep that model {name:.80} has there does not apply"


def with_warning(result: Result, warning: str, node: Node) -> Result:
    """Add a warning and the node's standing to the answer of a request."""
    standing = node.catch_up.standing.value

    def warned(answer: Answer) -> Answer:
        text = "; ".join(filter(None, (answer.ok.get("warning"), warning)))
        return answer._replace(ok={**answer.ok, "warning": text, "standing": standing})

    def later(work: Work) -> Work:
        return warned((yield from work))

    if isinstance(result, Generator):
        return later(result)
    return warned(result) if isinstance(result, Answer) else result
