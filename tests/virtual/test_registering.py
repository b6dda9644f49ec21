"""Services as programs and the configuration register and list them."""

import json

import pytest
import trio
from support.services import Owner, answers, listed, recording, states
from support.virtual_fleet import VirtualMachine
from support.waiting import until

from scuttled.api.services import Listing
from scuttled.errors import Refused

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
    return [each for each in daemon.run("status")[1].splitlines() if " on port " in each]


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


# --- addresses ---


def test_instances_with_one_port_differ_in_their_addresses(fleet, daemon):
    owners = [Owner(daemon, address=address) for address in ("", "10.1.0.2", "DB.example.")]
    with daemon.client() as client, pytest.raises(Refused, match="already registered"):
        client.request("register", name="web", port=80, address="127.0.0.1")
    fleet.time.sleep(3)
    before = listed(daemon)
    assert [each.address for each in before] == ["10.1.0.2", "127.0.0.1", "db.example"]
    daemon.stop()
    daemon.start()
    for owner in reversed(owners):
        owner.reconnect()
    fleet.time.sleep(20)
    assert listed(daemon) == before
    for owner in owners:
        owner.close()


@pytest.mark.parametrize(
    ("addresses", "chosen"),
    [
        (["fd00::2", "172.17.0.2", "10.1.0.2"], "10.1.0.2"),
        (["fd00::2"], "fd00::2"),
        ([], "10.0.0.1"),
    ],
)
def test_a_client_in_another_network_is_listed_at_its_own_address(daemon, addresses, chosen):
    daemon.node.registrations.find_host = lambda previous: "10.0.0.1"
    with daemon.client() as client:
        answer = client.request("register", name="web", port=80, network=1, addresses=addresses)
    assert answer["address"] == answer["check_at"] == chosen


@pytest.mark.parametrize(("advertise", "host"), [("", "10.0.0.1"), ("10.9.0.1:7960", "10.9.0.1")])
def test_a_foreign_address_is_listed_only_if_it_is_advertised(daemon, monkeypatch, advertise, host):
    monkeypatch.setattr(VirtualMachine, "has_address", lambda _, ip: ip == "10.0.0.1")
    monkeypatch.setattr(VirtualMachine, "local_addresses", lambda _: ["10.0.0.1"])
    daemon.node.addresses.advertise = advertise
    daemon.node.addresses.offered = lambda: ["10.9.0.1:7960"]
    with daemon.client() as client:
        answer = client.request("register", name="web", port=80)
    assert (answer["address"], answer["check_at"]) == (host, "10.0.0.1")


@pytest.mark.parametrize("leaving", [0, 1])
def test_a_follower_of_0_3_keeps_the_replica_that_passes(fleet, daemon, leaving):
    owners = [Owner(daemon, address=f"10.1.0.{n}") for n in range(2)]
    old = Listing()  # without `meta`, it identifies instances as that release did
    with daemon.client() as client:
        stream = client.stream("services", follow=True)
        for step in (lambda: None, owners[leaving].fail, owners[leaving].close):
            step()
            fleet.time.sleep(3)
            old.add((op, fields and fields[:10]) for op, fields in next(stream))
            assert [each.is_answer for each in old.instances] == [True]
    assert old.instances[0].address == f"10.1.0.{1 - leaving}"
    owners[1 - leaving].close()


def test_a_new_address_is_checked_without_another_interval(fleet, a, reload):
    reload(f'{WEB}interval = "30s"')
    fleet.time.sleep(315)
    a.node.registrations.find_host = lambda previous: "10.0.0.2"
    fleet.time.sleep(20)
    assert [(each.address, each.state) for each in listed(a)] == [("10.0.0.2", "passing")]


# --- options ---


def test_the_first_successes_are_an_interval_apart(fleet, a, reload):
    reload(f'{DB}interval = "10s"\nsuccesses = 3')
    fleet.time.sleep(18)
    assert [each.state for each in listed(a)] == ["starting"]
    fleet.time.sleep(4)
    assert [each.state for each in listed(a)] == ["passing"]


def test_the_state_changes_after_the_given_numbers_of_results(daemon):
    web = Owner(daemon, passed=None, successes=3, failures=1)
    seen = [web.report(result == "+")["state"][0] for result in "++-+++-+++"]
    assert "".join(seen) == "ssssspfffp"
    web.close()


@pytest.mark.parametrize(("interval_ms", "timeout_ms"), [(30_000, 100), (100, 30_000)])
def test_a_report_is_overdue_only_after_interval_and_timeout(
    fleet, daemon, interval_ms, timeout_ms
):
    web = Owner(daemon, interval_ms=interval_ms, check_timeout_ms=timeout_ms)
    fleet.time.sleep(80)
    assert answers(daemon)
    fleet.time.sleep(20)
    assert not answers(daemon)
    web.close()


def test_configured_metadata_reaches_listings_and_templates(fleet, a, reload, checks, tmp_path):
    reload(f'{WEB}meta = {{"a.b" = "<1>"}}\ntags = ["v1.2"]\nhttps = "/"\nheaders = {{Host = "h"}}')
    fleet.time.sleep(2)
    template = tmp_path / "template"
    template.write_text(
        '{% for s in services("web") %}{{ s.meta["a.b"] }}{{ s.tags[0] }}{% endfor %}'
    )
    assert a.text("render", str(template), "-", "--once").strip() == "<1>v1.2"
    assert json.loads(a.text("services", "-j"))["meta"] == {"a.b": "<1>"}
    assert 'meta = {"a.b" = "<1>"}' in a.text("config", "show")
    assert checks.begun[-1][2].headers == (("Host", "h"),)


def test_a_template_can_ask_for_metadata_that_is_missing(a, tmp_path):
    (template := tmp_path / "template").write_text('{{ services("web")[0].meta.get("a", "no") }}')
    assert a.text("render", str(template), "-", "--once").strip() == "no"


def test_metadata_can_not_outgrow_the_row_of_a_machine(fleet, daemon):
    fields = {"name": "web", "meta": dict.fromkeys("abcd", "é" * 126)}
    with daemon.client() as client:
        for port in range(1, 43):
            client.request("register", port=port, **fields)
        with pytest.raises(Refused, match="too many tags and metadata"):
            client.request("register", port=43, **fields)
        fleet.time.sleep(2)
        assert len(listed(daemon)) == 42
