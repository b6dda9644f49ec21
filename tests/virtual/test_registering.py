"""Services as programs and the configuration register and list them."""

import pytest
import trio
from support.services import Owner, answers, listed, recording, states
from support.virtual_fleet import VirtualMachine
from support.waiting import until

WEB = '[[service]]\nname = "web"\nport = 80\n'
DB = '[[service]]\nname = "db"\nport = 5432\n'


class Checks:
    """The checks of all virtual daemons. They pass, unless `reasons` has their port."""

    def __init__(self):
        self.reasons = {}  # None: the check hangs
        self.begun = []  # time, address and check

    async def run(self, check, address, *_):
        self.begun.append((trio.current_time(), str(address), check))
        why = self.reasons.get(address.port, "")
        await trio.sleep(0.001 if why is not None else float("inf"))
        return why


@pytest.fixture
def checks(monkeypatch):
    checks = Checks()
    monkeypatch.setattr(VirtualMachine, "check_service", staticmethod(checks.run))
    return checks


@pytest.fixture
def file(tmp_path):
    (tmp_path / "scuttled.toml").write_text(WEB)
    return tmp_path / "scuttled.toml"


@pytest.fixture
def a(fleet, file, checks):
    """A daemon whose configuration has the service `web`, which passes."""
    a = fleet.daemon("a", args=["--config", str(file)])
    until(lambda: answers(a) == {"a"})
    return a


@pytest.fixture
def reload(a, file):
    def reload(text):
        file.write_text(text)
        return a.text("reload")

    return reload


def problems(daemon):
    return [each for each in daemon.run("status")[1].splitlines() if "service " in each]


def test_a_client_gets_only_the_answers_unless_it_asks_for_all(fleet, daemon):
    owners = [Owner(daemon, "web", 80), Owner(daemon, "web", 81), Owner(daemon, "db", 5432)]
    owners[1].fail()
    fleet.time.sleep(2)  # the row is written at a limited rate
    with daemon.client() as client:
        assert [each.port for each in client.services("web")] == [80]
        assert [each.port for each in client.services()] == [5432, 80]
        assert [each.state for each in client.services("web", all=True)] == ["passing", "failing"]
        assert client.services("other") == []


def test_a_reload_does_not_touch_an_unchanged_service(fleet, a, reload, checks):
    """hashicorp/consul#6914"""
    before = listed(a, "web")
    with recording(fleet, [a]) as seen:
        assert reload(WEB) == ""
        assert reload(DB + WEB).startswith("service\tapplied\t")
        fleet.time.sleep(5)
    assert seen == {("a", frozenset("a"))}
    assert listed(a, "web") == before
    times = [at_s for at_s, address, _ in checks.begun if address == "127.0.0.1:80"]
    assert times[2] - times[1] == pytest.approx(2)
    assert states(a, "db") == {"a": "passing"}


def test_a_changed_service_keeps_its_state_and_gets_its_new_check(fleet, a, reload, checks):
    (before,) = listed(a)
    checks.reasons[80] = None
    reload(f'{WEB}http = "/up"\ntags = ["eu"]')
    fleet.time.sleep(2)
    assert listed(a) == [before._replace(tags=("eu",))]
    assert checks.begun[-1][2].http == "/up"


def test_a_service_with_a_new_address_passes_only_after_a_check_there(fleet, a, reload, checks):
    checks.reasons[80] = None
    reload(f'{WEB}address = "10.9.9.9"')
    fleet.time.sleep(2)
    assert [(each.address, each.state) for each in listed(a)] == [("10.9.9.9", "starting")]
    assert checks.begun[-1][1] == "10.9.9.9:80"


@pytest.mark.parametrize("result", ["", None], ids=["passes", "hangs"])
def test_a_removed_service_leaves_at_once_and_for_good(fleet, a, reload, checks, result):
    checks.reasons[80] = result
    fleet.time.sleep(3)
    reload("")
    assert listed(a) == []
    fleet.time.sleep(10)
    assert listed(a) == []
    assert a.log().count("service web on port 80 has left") == 1


def test_a_restart_keeps_a_configured_service_in_the_answers(fleet, a):
    b = fleet.daemon("b", peers=["a"])
    until(lambda: answers(b) == {"a"})
    with recording(fleet, [b]) as seen:
        a.restart()
        fleet.time.sleep(20)
    assert seen == {("b", frozenset("a"))}


def test_a_starting_service_is_checked_sooner_but_not_for_ever(fleet, a, reload, checks):
    checks.reasons[5432] = "connection refused"
    reload(DB)
    fleet.time.sleep(60)
    times = [at_s for at_s, address, _ in checks.begun if address == "127.0.0.1:5432"]
    assert times[1] - times[0] == pytest.approx(0.1, abs=0.01)
    assert times[-1] - times[-2] == pytest.approx(2)


def test_a_failing_service_is_a_problem_and_is_logged_once(fleet, a, checks):
    checks.reasons[80] = "HTTP 503"
    fleet.time.sleep(60)
    assert "service web on port 80 is failing: HTTP 503" in problems(a)[0]
    a.fails(1, "status", "--check")
    assert a.log().count("HTTP 503") == 1
    checks.reasons.clear()
    fleet.time.sleep(6)
    assert problems(a) == []
    assert a.log().endswith("info service web on port 80 is passing")


def test_an_instance_that_never_starts_becomes_a_problem(fleet, daemon):
    web = Owner(daemon, passed=None)
    web.fail("HTTP 404")
    fleet.time.sleep(25)
    assert problems(daemon) == []
    fleet.time.sleep(10)
    assert "service web on port 80 is starting: HTTP 404" in problems(daemon)[0]


def test_a_configured_service_waits_for_the_end_of_another_owner(fleet, a, reload):
    other = Owner(a, "db", 5432)
    reload(WEB + DB)
    assert "db on port 5432 is already registered" in problems(a)[0]
    other.close()
    fleet.time.sleep(3)
    assert (problems(a), states(a, "db")) == ([], {"a": "passing"})


def test_a_starting_instance_shows_a_few_reasons_of_another_kind(daemon):
    web = Owner(daemon, passed=None)
    web.fail("connection refused")
    reasons = ("HTTP 404", "HTTP 503", "timed out", "connection refused")
    shown = [web.report(False, why=why)["why"] for why in reasons]
    assert shown == ["HTTP 404", "HTTP 404", "timed out", "timed out"]
