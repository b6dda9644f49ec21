"""What an operator should know about a plan before its first order. Pure."""

from collections.abc import Iterator

from scuttled.api import runs
from scuttled.api.labels import selects
from scuttled.api.runs import State
from scuttled.tools.runs.rollout import Plan, View
from scuttled.util.units import format_names, natural_key


def warnings_about(view: View, plan: Plan) -> Iterator[str]:
    """Yield a sentence for each way in which a run may not be what its operator means."""
    yield from _about_targets(view, plan)
    yield from _about_payload(view, plan)
    yield from _about_listeners(view, plan)


def _about_targets(view: View, plan: Plan) -> Iterator[str]:
    for reason in dict.fromkeys(plan.missed.values()):
        names = {plan.others[node] for node, why in plan.missed.items() if why == reason}
        listed = ", ".join(sorted(names, key=natural_key))  # all, since no table has them
        yield f"left out, but a target before: {listed} ({reason})"
    if not (view.records or plan.request.to):  # so any member may have lost its listener
        unlisted = [
            member["name"] or node
            for node, member in view.members.items()
            if node not in plan.selectors
            and member["state"] != "self"
            and not view.report(node).model
        ]
        if unlisted:
            yield f"no earlier run is known; left out without a listener: {format_names(unlisted)}"
    if plan.request.resume and not any(each.state is State.DONE for each in plan.results):
        yield "--resume leaves out no machine: none is ok in the last run with this payload"
    elif plan.request.resume and all(each.state in runs.GOOD for each in plan.results):
        # A try that has failed before it reached the daemon has left no record.
        yield "--resume starts nothing: the last run that began with this payload is complete"


def _about_payload(view: View, plan: Plan) -> Iterator[str]:
    text = plan.request.payload.decode("utf-8", "replace").strip()
    if not text or plan.request.to:
        return
    terms = text.split(",")
    machines = [(each["name"], each["node"], each["labels"]) for each in view.members.values()]
    if all(term and any(selects(term, *machine) for machine in machines) for term in terms):
        yield f"{text!r} is the payload, for all targets; to choose machines, use --to {text}"


def _about_listeners(view: View, plan: Plan) -> Iterator[str]:
    signer = plan.request.signer
    machines: dict[str, list[str]] = {}  # by warning
    models = set()
    uses_models = any(view.report(node).model for node in view.members)
    for result in plan.results:
        if result.state is not State.WAITING:
            continue
        report, found = view.report(result.node), []
        models.add(report.model)
        if doubt := plan.doubts.get(result.node):
            found.append(f"a refusal is expected ({runs.REFUSALS[doubt]})")
        elif signer and report.signers == runs.ANYONE:
            found.append("the signature is not checked, for lack of --signers")
        elif signer and report.signers in ("", runs.UNLISTED):
            found.append("the keys of the listener are not known")
        if view.model and not report.signers:
            found.append("a listener of an earlier release ignores -m")
        elif view.model and uses_models and not report.model:
            found.append(f"a listener without -m also takes this run for {view.model}")
        for warning in found:
            machines.setdefault(warning, []).append(result.machine)
    for warning, names in machines.items():
        yield f"{format_names(names)}: {warning}"
    if len(named := sorted(models - {""})) > 1:
        yield f"without -m, this run reaches the listeners of all models: {format_names(named)}"
