"""Keys with a TTL and entries with `--keep` on machines whose wall clocks are wrong, or are set."""

import pytest

HOUR = 3600
YEAR = 365 * 24 * HOUR
TO_1970 = -60 * YEAR  # the clock of a virtual machine stops at 0


@pytest.fixture(autouse=True)
def _short_waits(fleet):
    """Let all daemons collect after 10 s instead of a minute."""
    make, env = fleet.daemon, {"SCUTTLED_KEEP_DELETED": "10s"}
    fleet.daemon = lambda *args, **how: make(*args, **{**how, "env": env})


def set_clock(fleet, daemon, ahead_s, *, restart=False):
    if restart:
        daemon.stop()
    daemon.clock_ahead_s = ahead_s
    if restart:
        daemon.start()
    fleet.time.sleep(3)


def started(fleet, name, ahead_s, **how):
    daemon = fleet.daemon(name, start=False, **how)
    daemon.clock_ahead_s = ahead_s
    return daemon.start()


def keys(daemon):
    return sorted(row["key"] for row in daemon.json("ls"))


def held(daemon):
    return daemon.node.models["default"].log.live


def synced(*daemons):
    for daemon in daemons:
        daemon.wait("--peers", "1", "--synced", timeout_s=120)


def ahead_to_1970(fleet):
    """Return the error of a clock that shows a minute after the epoch."""
    return 60 - fleet.daemon("reference").node.wall_ms / 1000


@pytest.mark.parametrize("step_s", [3, -3, HOUR, -HOUR])
def test_a_step_of_the_clock_does_not_change_which_write_wins(fleet, step_s):
    a, b = fleet.mesh("a", "b")
    for key in ("deleted", "replaced"):
        a.cli("set", key, "old", "--ttl", "1d")
    b.wait("--key", "replaced=old")
    a.pause()
    b.cli("del", "deleted")
    b.cli("set", "replaced", "new")
    set_clock(fleet, a, step_s)
    set_clock(fleet, a, 0)
    a.resume()
    b.cli("set", "mark", "v")
    a.wait("--key", "mark=v")
    synced(a, b)
    for daemon in (a, b):
        assert keys(daemon) == ["mark", "replaced"]
        assert daemon.text("get", "replaced").strip() == "new"


@pytest.mark.parametrize("is_member", [False, True])
def test_a_lease_of_1970_lasts_as_long_as_asked_once_the_clock_is_set(fleet, is_member):
    a, b = fleet.mesh("a", "b") if is_member else (fleet.daemon("a"), fleet.daemon("b"))
    set_clock(fleet, a, ahead_to_1970(fleet), restart=True)
    a.cli("set", "short", "v", "--ttl", "60s")
    a.cli("set", "long", "v", "--ttl", "2h")
    set_clock(fleet, a, 0)
    a.cli("join", b.address, check=False)
    fleet.time.sleep(45)
    assert keys(a) == keys(b) == ["long", "short"]
    fleet.time.sleep(15)
    assert keys(a) == keys(b) == ["long"]
    left_ms = b.json("get", "long")[0]["expires_ms"] - b.node.wall_ms
    assert left_ms == pytest.approx((2 * HOUR - 63) * 1000, abs=15_000)


@pytest.mark.parametrize("error_s", [-HOUR, HOUR], ids=["behind", "ahead"])
@pytest.mark.parametrize("is_member", [False, True])
def test_a_lease_keeps_the_end_that_a_wrong_clock_gave_it(fleet, error_s, is_member):
    a, b = fleet.mesh("a", "b") if is_member else (fleet.daemon("a"), fleet.daemon("b"))
    set_clock(fleet, a, error_s, restart=True)
    a.cli("set", "short", "v", "--ttl", "60s")
    a.cli("set", "long", "v", "--ttl", "2h")
    end_ms = a.json("get", "long")[0]["expires_ms"]
    set_clock(fleet, a, 0)
    a.cli("join", b.address, check=False)
    fleet.time.sleep(70)
    assert keys(a) == keys(b) == (["long", "short"] if error_s > 0 else ["long"])
    assert b.json("get", "long")[0]["expires_ms"] == end_ms


def test_a_lease_of_1970_lasts_as_long_as_asked_if_a_peer_links_right_after_the_step(fleet):
    a, b = started(fleet, "a", ahead_to_1970(fleet)), fleet.daemon("b")
    a.cli("set", "short", "v", "--ttl", "60s")
    a.clock_ahead_s = 0
    b.cli("join", a.address)
    fleet.time.sleep(50)
    assert keys(a) == keys(b) == ["short"]
    fleet.time.sleep(15)
    assert keys(a) == keys(b) == []


@pytest.mark.parametrize("error_s", [-YEAR, YEAR])
def test_a_lease_that_is_set_right_after_a_step_keeps_its_end(fleet, daemon, error_s):
    set_clock(fleet, daemon, error_s)
    daemon.clock_ahead_s = 0
    daemon.cli("set", "k", "v", "--ttl", "2h")
    fleet.time.sleep(3)
    left_ms = daemon.json("get", "k")[0]["expires_ms"] - daemon.node.wall_ms
    assert left_ms == pytest.approx(2 * HOUR * 1000, abs=15_000)


def test_a_lease_whose_end_was_moved_loses_to_a_later_write(fleet):
    a = started(fleet, "a", ahead_to_1970(fleet))
    a.cli("set", "k", "earlier", "--ttl", "1d")
    b = fleet.daemon("b")
    b.cli("set", "k", "later")
    set_clock(fleet, a, 0)
    a.cli("join", b.address)
    synced(a, b)
    assert [daemon.text("get", "k").strip() for daemon in (a, b)] == ["later", "later"]


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize("wrong", ["a", "ab"])
def test_what_a_wrong_clock_hid_comes_back(fleet, restart, wrong):
    a, b = fleet.mesh("a", "b")
    for daemon in (a, b):
        daemon.cli("set", daemon.name, "v", "--ttl", "30m")
        # The members agree on a cut that covers the leases.
        daemon.cli("set", "gone", "v")
        daemon.cli("del", "gone")
    fleet.time.sleep(25)
    for ahead_s, expected in ((YEAR, []), (0, ["a", "b"])):
        for name in wrong:
            set_clock(fleet, fleet.daemons[name], ahead_s, restart=restart)
        fleet.time.sleep(2 if wrong == "ab" else 25)
        assert keys(a) == expected
    assert keys(b) == ["a", "b"]
    a.restart()
    assert keys(a) == ["a", "b"]


@pytest.mark.parametrize("errors_s", [(YEAR,), (YEAR, YEAR), (YEAR, TO_1970), (TO_1970, YEAR)])
def test_a_node_alone_keeps_its_leases_over_starts_with_wrong_clocks(fleet, daemon, errors_s):
    daemon.cli("set", "k", "v", "--ttl", "1d")
    for ahead_s in (*errors_s, 0):
        set_clock(fleet, daemon, ahead_s, restart=True)
        fleet.time.sleep(20)
    assert keys(daemon) == ["k"]


def test_a_node_alone_frees_expired_keys_after_a_long_stop(fleet, daemon):
    daemon.cli("set", "k", "v", "--ttl", "1d")
    set_clock(fleet, daemon, YEAR, restart=True)
    fleet.time.sleep(90)
    assert held(daemon) == 1
    fleet.time.sleep(15)
    assert held(daemon) == 0


def test_members_free_expired_keys_once_their_clocks_agree(fleet):
    a, b = fleet.mesh("a", "b")
    a.cli("set", "k", "v", "--ttl", "1d")
    b.wait("--key", "k=v")
    for daemon in (a, b):
        set_clock(fleet, daemon, 2 * 24 * HOUR, restart=True)
    fleet.time.sleep(35)
    assert held(a) == held(b) == 0


@pytest.mark.parametrize("restart", [False, True])
@pytest.mark.parametrize(("before_s", "after_s"), [(0, -80), (0, -YEAR), (HOUR, 0), (0, -30)])
def test_an_ended_lease_stays_ended_if_the_clock_is_set_back(fleet, restart, before_s, after_s):
    a, b = fleet.mesh("a", "b")
    b.stop()  # so nothing is collected
    set_clock(fleet, a, before_s, restart=True)
    a.cli("set", "k", "v", "--ttl", "100s")
    fleet.time.sleep(102)
    set_clock(fleet, a, after_s, restart=restart)
    assert keys(a) == []
    a.restart()
    assert keys(a) == []


@pytest.mark.parametrize("error_s", [-HOUR, TO_1970])
def test_a_lease_that_ended_soon_after_a_stop_stays_ended(fleet, daemon, error_s):
    daemon.cli("set", "k", "v", "--ttl", "130s")
    set_clock(fleet, daemon, 120, restart=True)
    fleet.time.sleep(10)
    set_clock(fleet, daemon, error_s, restart=True)
    assert keys(daemon) == []
    set_clock(fleet, daemon, 120)
    assert keys(daemon) == []


def test_a_hidden_lease_comes_back_once_a_clock_that_went_back_is_confirmed(fleet):
    a = started(fleet, "a", HOUR)
    a.cli("set", "k", "v", "--ttl", "1d")
    set_clock(fleet, a, YEAR, restart=True)
    set_clock(fleet, a, 0, restart=True)
    fleet.time.sleep(105)
    assert keys(a) == ["k"]


@pytest.mark.parametrize("error_s", [-24 * HOUR, YEAR])
@pytest.mark.parametrize("boot", ["right", "wrong", "1970"])
def test_a_wrong_step_and_a_restart_do_not_change_the_end_of_a_lease(fleet, daemon, error_s, boot):
    daemon.cli("set", "short", "v", "--ttl", "2s")
    daemon.cli("set", "long", "v", "--ttl", "1h")
    before = daemon.json("get", "long")[0]["expires_ms"]
    set_clock(fleet, daemon, error_s)
    set_clock(fleet, daemon, {"right": 0, "wrong": error_s, "1970": TO_1970}[boot], restart=True)
    set_clock(fleet, daemon, 0)
    for _ in range(2):
        assert keys(daemon) == ["long"]
        assert daemon.json("get", "long")[0]["expires_ms"] == before
        daemon.restart()


def test_an_end_that_was_corrected_stays_so_after_a_restart(fleet):
    a = started(fleet, "a", ahead_to_1970(fleet))
    a.cli("set", "k", "v", "--ttl", "2h")
    set_clock(fleet, a, 0)
    a.restart()
    left_ms = a.json("get", "k")[0]["expires_ms"] - a.node.wall_ms
    assert left_ms == pytest.approx(2 * HOUR * 1000, abs=15_000)


@pytest.mark.parametrize("error_s", [None, -24 * HOUR], ids=["1970", "behind"])
def test_setting_the_clock_does_not_move_the_end_of_an_imported_key(
    fleet, daemon, tmp_path, error_s
):
    daemon.cli("set", "k", "v", "--ttl", "1h")
    daemon.cli("export", str(tmp_path / "backup"))
    new = started(fleet, "new", error_s or ahead_to_1970(fleet))
    new.cli("import", str(tmp_path / "backup"))
    new.cli("set", "own", "v", "--ttl", "1h")
    set_clock(fleet, new, 0)
    assert keys(new) == (["k"] if error_s else ["k", "own"])
    assert new.json("get", "k")[0]["expires_ms"] == daemon.json("get", "k")[0]["expires_ms"]


def test_a_wrong_step_moves_neither_imported_nor_own_ends(fleet, daemon, tmp_path):
    daemon.cli("-m", "other", "set", "imported", "v", "--ttl", "1d")
    daemon.cli("-m", "other", "export", str(tmp_path / "backup"))
    daemon.cli("set", "k", "v", "--ttl", "1h")
    daemon.cli("import", str(tmp_path / "backup"), "-m", "default")
    before = daemon.json("ls", "-l")
    set_clock(fleet, daemon, -2 * HOUR)
    set_clock(fleet, daemon, 0, restart=True)
    ends = [[row["expires_ms"] for row in rows] for rows in (before, daemon.json("ls", "-l"))]
    assert ends[0] == ends[1]


@pytest.mark.parametrize("until", [("--peers", "1"), ("--key", "k")], ids=["brief", "restamped"])
def test_a_peer_with_the_same_wrong_clock_moves_no_end(fleet, daemon, until):
    daemon.cli("set", "k", "v", "--ttl", "1h")
    before = daemon.json("get", "k")[0]["expires_ms"]
    set_clock(fleet, daemon, -2 * HOUR)
    visitor = started(fleet, "visitor", -2 * HOUR, peers=["a"], args=["--memory"])
    visitor.wait(*until)
    visitor.stop()
    set_clock(fleet, daemon, 0)
    assert daemon.json("get", "k")[0]["expires_ms"] == before


def test_a_peer_without_disk_and_with_the_same_wrong_clock_ends_no_lease(fleet):
    a = fleet.daemon("a")
    m = fleet.daemon("m", peers=["a"], args=["--memory"])
    a.cli("set", "k", "v", "--ttl", "1h")
    m.wait("--key", "k")
    m.stop()
    fleet.time.sleep(1)
    for ahead_s in (24 * HOUR, 0):
        set_clock(fleet, a, ahead_s, restart=bool(ahead_s))
        m.clock_ahead_s = ahead_s
        if ahead_s:
            m.start().wait("--peers", "1")
    assert keys(a) == ["k"]


@pytest.mark.parametrize("restart", [False, True])
def test_a_clock_that_was_ahead_while_nothing_was_written_harms_no_later_write(fleet, restart):
    a, b = fleet.mesh("a", "b")
    b.stop()
    set_clock(fleet, a, 24 * HOUR, restart=restart)
    fleet.time.sleep(20)
    set_clock(fleet, a, 0, restart=restart)
    a.cli("set", "k", "earlier")
    a.pause()
    fleet.time.sleep(3)
    b.start().cli("set", "k", "later")
    a.resume()
    synced(a, b)
    assert [daemon.text("get", "k") for daemon in (a, b)] == ["later", "later"]
