"""What a run plans, from the records of earlier runs and the reports of listeners."""

import pytest

from scuttled.api import runs
from scuttled.api.runs import Report, Run, digest_of, pack
from scuttled.errors import Refused
from scuttled.tools.runs.records import latest_records, past_runs
from scuttled.tools.runs.rollout import Request, Rollout, View
from scuttled.tools.runs.warnings import warnings_about
from scuttled.util.instant import Instant

KEY, OTHER_KEY = "k" * 12, "o" * 12
IDLE = Report("ticket", signers=runs.ANYONE)


def view_of(*reports, records=(), model=""):
    """Return a view with one machine for each report: web1 with the id 1, and so on."""
    view = View("deploy", model=model, records=[*records])
    for node, report in zip("123", reports, strict=False):
        row = {"node": node, "name": f"web{node}", "state": "up", "labels": ["web"]}
        view.members[node] = {**row, "orders": ["deploy"]}
        view.values[f"deploy/{node}"] = pack(report)
    return view


def ok(run, payload=b"main", **fields):
    return IDLE._replace(run=run, state="ok", digest=digest_of(payload), **fields)


def record(run, *nodes, **fields):
    return Run(run, machines=[[node, f"web{node}", "waiting"] for node in nodes], **fields)


def states(view, **request):
    return [result.state for result in view.plan(Request(**request)).results]


def said(view, **request):
    return "\n".join(warnings_about(view, view.plan(Request(**request))))


@pytest.mark.parametrize(
    ("report", "records", "state"),
    [
        (ok("b"), [Run("b")], "ok before"),
        (ok("a"), [Run("b")], "waiting"),
        (ok("a"), [Run("b", resumable=["a"])], "ok before"),
        (ok("b", b"other"), [Run("b")], "waiting"),
        (ok("a"), [], "waiting"),
        (ok("a"), latest_records(Run("a", began_ms=1), [Run("b", began_ms=2)]), "waiting"),
        (ok("b"), latest_records(Run("b", began_ms=2), [Run("a", began_ms=1)]), "ok before"),
    ],
)
def test_resume_uses_only_successes_of_the_run_that_it_continues(report, records, state):
    assert states(view_of(report, records=records), payload=b"main", resume=True) == [state]


@pytest.mark.parametrize(
    ("request_", "model", "resumable"),
    [
        (Request(payload=b"main"), "", []),
        (Request(payload=b"main", to=["web2"]), "", []),
        (Request(payload=b"main", resume=True), "", ["a"]),
        (Request(payload=b"other"), "", ["a"]),
        (Request(payload=b"main"), "staging", ["a"]),
    ],
)
def test_a_new_run_ends_the_successes_of_its_payload_and_model(request_, model, resumable):
    view = view_of(ok("a", model="production"), IDLE, records=[Run("a")], model=model)
    assert view.plan(request_).resumable == resumable


@pytest.mark.parametrize(("model", "nodes"), [("", "123"), ("staging", "13"), ("test", "3")])
@pytest.mark.parametrize("to", [[], ["web"]])
def test_a_run_leaves_out_listeners_with_another_model(model, nodes, to):
    reports = [IDLE._replace(model=each) for each in ("staging", "production", "")]
    assert [*view_of(*reports, model=model).targets(to)] == [*nodes]


def test_a_named_machine_with_another_model_is_an_obstacle():
    view = view_of(IDLE, IDLE._replace(model="production"), model="staging")
    assert states(view, to=["web1,web2"]) == ["waiting", "not started"]


def test_except_skips_a_busy_machine_and_refuses_an_unknown_one():
    view = view_of(IDLE, IDLE._replace(ticket=""))
    assert states(view, excepted=["web2"]) == ["waiting", "skipped"]
    with pytest.raises(Refused, match="did you mean"):
        states(view, excepted=["wbe2"])


@pytest.mark.parametrize(
    ("reports", "request_", "warning"),
    [
        ([IDLE], {}, "a target before: web2 (is no longer a member)"),
        ([IDLE], {"to": ["web"]}, "a target before: web2"),
        ([IDLE], {"to": ["web1"]}, ""),
        ([IDLE, IDLE], {"payload": b"v1"}, ""),
        ([IDLE, IDLE], {"payload": b"web2"}, "use --to web2"),
        ([IDLE, IDLE], {"payload": b"web1,web2\n"}, "use --to web1,web2"),
        ([IDLE, IDLE], {"payload": b"web"}, "use --to web"),
        ([IDLE, IDLE], {"payload": b"web2", "to": ["web1"]}, ""),
        ([IDLE, IDLE], {"signer": KEY}, "web1, web2: the signature is not checked"),
        ([Report("t", signers=f"{OTHER_KEY} {KEY}")] * 2, {"signer": KEY}, ""),
        ([Report("t", signers=OTHER_KEY)] * 2, {"signer": KEY}, "a refusal is expected"),
        ([Report("t", signers=KEY)] * 2, {}, "the order is not signed"),
        ([Report("t")] * 2, {"signer": KEY}, "the keys of the listener are not known"),
    ],
)
def test_warnings(reports, request_, warning):
    text = said(view_of(*reports, records=[record("a", "1", "2")]), **request_)
    assert warning in text
    assert bool(text) == bool(warning)


def test_a_listener_of_an_earlier_release_is_named_in_a_run_with_a_model():
    assert "ignores -m" in said(view_of(Report("t"), model="staging"))


@pytest.mark.parametrize(("last_model", "is_named"), [("", True), ("a", True), ("b", False)])
def test_a_target_that_the_model_leaves_out_is_named(last_model, is_named):
    reports = [IDLE._replace(model=each) for each in "ab"]
    view = view_of(*reports, records=[record("r", "2", model=last_model)], model="a")
    assert ("a target before: web2 (listens with another -m)" in said(view)) == is_named


@pytest.mark.parametrize(("other", "is_named"), [("staging", True), ("", False)])
def test_a_listener_without_a_model_is_named_if_others_have_one(other, is_named):
    view = view_of(IDLE, IDLE._replace(model=other), model="staging")
    assert ("a listener without -m" in said(view)) == is_named


def test_a_resume_that_has_nothing_to_do_says_so():
    view = view_of(ok("a"), records=[record("a", "1")])
    assert "starts nothing" in said(view, payload=b"main", resume=True)


def test_a_machine_that_is_back_with_a_new_id_is_not_left_out():
    assert said(view_of(IDLE, records=[Run("a", machines=[["9", "web1", "ok"]])])) == ""


@pytest.mark.parametrize(
    ("answer", "ordered"),
    [(Report(refused_run="r", refusal="signature"), ""), (Report(run="r", state="running"), "1")],
)
def test_a_machine_that_may_refuse_the_key_is_asked_first(answer, ordered):
    view = view_of(Report("t", signers=KEY), Report("t", signers=OTHER_KEY))
    rollout = Rollout("r", view.plan(Request(signer=KEY)), view)
    assert [*rollout.advance(view, Instant(0, 0))] == ["2"]
    rollout.note_report("2", answer, 1)
    assert [*rollout.advance(view, Instant(1, 0))] == [*ordered]


def test_a_machine_that_may_restart_has_that_much_longer():
    view = view_of(IDLE._replace(restart_ms=600_000))
    rollout = Rollout("r", view.plan(Request()), view)
    for now_s, state in ((0, "ordered"), (719, "ordered"), (720, "unknown")):
        rollout.advance(view, Instant(now_s, 0))
        assert rollout.results["1"].state == state


def test_each_past_run_has_its_own_reports():
    versions = [
        ("deploy", record("b", "1", "2")),
        ("deploy/1", Report(run="b", state="failed", code=3)),
        ("deploy/2", ok("a", signer="ci")),
        ("deploy", record("a", "1", "2")),
        ("deploy/1", ok("a")),
        ("deploy/1", Report(run="a", state="running")),
    ]
    found = past_runs("deploy", [(key, pack(value)) for key, value in versions], [])
    shown = [(runs.tally(past.results), past.signer) for past in found]
    assert shown == [("1 failed, 1 unknown", ""), ("2 ok", "ci")]
