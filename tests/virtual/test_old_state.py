"""Nothing is decided by a state that is known to be old, and a wrong type can be repaired."""

import pytest
from support.control_caller import RawCaller, request

from scuttled.errors import Refused, Unavailable

# --- after a restart ---


def restarted_behind(fleet, *changes):
    """Return a and b. b has missed the commands `changes`, and needs a moment to link."""
    a, b = fleet.chain("a", "b")
    a.cli("model", "create", "tags", "--type", "set")
    a.cli("set", "k", "old")
    b.wait("--synced")
    b.stop()
    for change in changes:
        a.cli(*change.split())
    for way in fleet.ways(a, b):
        way.delay_s = 0.5
    b.start()
    return a, b


@pytest.mark.parametrize(
    ("missed", "command", "code", "read", "expected"),
    [
        ("set n theirs", "set n mine --if-absent", 1, "get n", "theirs"),
        ("del k", "set k mine --if-absent", 0, "get k", "mine"),
        ("set n theirs", "del n", 0, "ls", "k"),
        ("set k2 theirs", "del --prefix k --yes", 0, "ls", ""),
        ("set n theirs", "call delete n", 0, "ls", "k"),
        ("-m tags call add x", "-m tags call remove x", 0, "-m tags call size", "0"),
        ("model create n --type counter", "-m n call add 2", 0, "-m n call get", "2"),
        ("model create n --type doc", "model create n --type set", 1, "-m n call size", "0"),
        ("-m n set k v", "model drop n --yes", 0, "-m n ls", ""),
        ("set k new", "undo k", 0, "get k", "old"),
    ],
)
def test_a_command_waits_for_what_the_node_has_missed(fleet, missed, command, code, read, expected):
    a, b = restarted_behind(fleet, missed)
    assert b.run(*command.split())[0] == code
    b.wait("--synced")
    assert a.text(*read.split()).strip() == expected


def test_a_revision_is_compared_with_the_present_one(fleet):
    _, b = restarted_behind(fleet, "set k new")
    with b.client() as client, pytest.raises(Refused, match="expected rev"):
        client.set("k", "mine", if_rev=client.request("get", key="k")["rev"])


@pytest.mark.parametrize(
    ("mode", "expected"),
    [("merge", ["old", "theirs"]), ("missing", ["new", "theirs"]), ("replace", ["old"])],
)
def test_an_import_is_compared_with_the_present_keys(fleet, tmp_path, mode, expected):
    a, b = restarted_behind(fleet, "set k new", "set n theirs")
    (path := tmp_path / "keys.json").write_text('{"k": "old"}')
    b.cli("import", "--mode", mode, "--yes", str(path))
    b.wait("--synced")
    with a.client() as client:
        assert [value for _, value in client.items()] == expected


@pytest.mark.parametrize(
    "command", ["set k v", "del k", "-m tags call add x", "model create default"]
)
def test_what_does_not_depend_on_the_state_does_not_wait(fleet, command):
    _, b = restarted_behind(fleet)
    b.cli(*command.split())
    assert not b.ask("status")["ready"]


def test_a_member_that_reaches_nobody_writes_with_a_warning(fleet):
    a, b = fleet.chain("a", "b")
    b.stop()
    code, _, said = a.restart().run("set", "k", "v", "--if-absent")
    assert (code, "may be outdated" in said) == (0, True)


# --- a node without a state ---


def invited(fleet):
    a = fleet.daemon("a")
    line = a.text("invite").strip()
    a.stop()
    return fleet.daemon("b", args=["--join", line])


@pytest.mark.parametrize(
    "command", ["set k v --if-absent", "del k", "del --prefix k --yes", "-m m call add 1"]
)
def test_nothing_is_decided_while_an_invitation_is_pending(fleet, command):
    b = invited(fleet)
    fleet.time.sleep(60)
    assert "is pending" in b.fails(75, *command.split())


def test_plain_writes_work_while_an_invitation_is_pending(fleet, tmp_path):
    b = invited(fleet)
    b.cli("set", "other", "v")
    assert "has not caught up" in b.cli("model", "create", "m").stderr.decode()
    (path := tmp_path / "keys.json").write_text('{"k": "v"}')
    b.cli("import", str(path))


def test_nothing_is_decided_on_the_guest_of_a_node_whose_invitation_is_pending(fleet):
    guest = fleet.daemon("c", args=["--join", invited(fleet).text("invite").strip()])
    fleet.time.sleep(60)
    guest.fails(75, "set", "k", "v", "--if-absent")


def refused(fleet):
    """Return a new node whose configured peer runs, and does not know its key."""
    fleet.addresses |= {"a": "10.77.0.1:7960", "b": "10.77.0.2:7961"}
    a = fleet.daemon("a")
    a.cli("set", "k", "theirs")
    b = fleet.daemon("b", peers=["a"])
    fleet.time.sleep(60)
    return a, b


def test_of_new_nodes_that_refuse_each_other_the_first_to_write_goes_on(fleet):
    fleet.addresses |= {"a": "10.77.0.1:7960", "b": "10.77.0.2:7961"}
    a, b = fleet.daemon("a", peers=["b"]), fleet.daemon("b", peers=["a"])
    assert "has not caught up" in a.cli("set", "k", "v", "--if-absent").stderr.decode()
    fleet.time.sleep(60)
    b.fails(75, "set", "k", "other", "--if-absent")
    a.cli("set", "second", "v", "--if-absent")


@pytest.mark.parametrize("cluster", ["linked", "invited"])
def test_an_empty_peer_that_knows_of_a_cluster_keeps_a_node_from_deciding(fleet, cluster):
    fleet.addresses |= {name: f"10.77.0.{n}:796{n}" for n, name in enumerate("abc", 1)}
    a = fleet.daemon("a")
    line = a.text("invite").strip()
    if cluster == "invited":
        a.stop()
    fleet.daemon("b", args=["--join", line])
    fleet.time.sleep(5)
    fleet.daemon("c", peers=["b"]).fails(75, "set", "k", "v", "--if-absent")


def test_nothing_is_decided_while_a_peer_refuses_the_node(fleet):
    a, b = refused(fleet)
    b.fails(75, "set", "k", "v", "--if-absent")
    a.stop()
    fleet.time.sleep(60)
    assert "has not caught up" in b.run("set", "k", "v", "--if-absent")[2]
    assert b.text("get", "k").strip() == "v"


def test_a_refused_node_decides_again_once_it_has_parted(fleet):
    a, b = refused(fleet)
    b.cli("part", a.address)
    b.cli("set", "k", "v", "--if-absent")


def test_a_stranger_says_in_the_first_line_that_it_is_refused(fleet):
    assert "is refused" in refused(fleet)[1].text("status").splitlines()[0]


def set_default_as_an_old_client(daemon):
    caller = RawCaller(daemon.socket)
    caller.say(request(1, "set", key="k", kind="text", value=b"v", if_absent=True, hold_ms=5000))
    return caller.heard()


def test_an_old_client_sets_a_default_on_a_first_node(fleet):
    answer = set_default_as_an_old_client(fleet.daemon("a", peers=["b"]))
    assert "has not caught up" in answer["ok"]["warning"]


def test_an_old_client_sets_a_default_after_a_restart_without_peers(fleet):
    a, b = fleet.chain("a", "b")
    b.stop()
    assert "may be outdated" in set_default_as_an_old_client(a.restart())["ok"]["warning"]


def test_an_old_client_sets_no_default_while_an_invitation_is_pending(fleet):
    assert set_default_as_an_old_client(invited(fleet))["error"]["code"] == 75


def test_a_first_node_creates_a_model_within_the_timeout(fleet):
    a = fleet.daemon("a", peers=["b"])
    code, _, said = a.run("model", "create", "m", "--timeout", "2s")
    assert (code, "has not caught up" in said) == (0, True)


def test_a_first_node_goes_on_answering_when_it_gets_a_peer(fleet):
    a = fleet.daemon("a")
    a.cli("set", "svc/web/1", "10.0.0.1:80")
    with a.client() as client:
        client.services("web")
        a.run("join", fleet.address("b"), "--timeout", "2s")
        assert (len(client.services("web")), len(client.services())) == (1, 1)


def test_a_ready_first_node_answers_only_for_services_that_it_has(fleet):
    a = fleet.daemon("a", peers=["b"])
    a.cli("set", "svc/web/1", "10.0.0.1:80")
    fleet.time.sleep(37)
    with a.client() as client:
        assert len(client.services("web")) == 1
        with pytest.raises(Unavailable):
            client.services("db")


# --- names and types ---


def test_a_listener_claims_no_name_and_receives_the_first_event(fleet):
    a, b = fleet.chain("a", "b")
    with b.client() as client:
        stream = client.stream("on", model="later", cursor_first=True)
        next(stream)
        assert [row["name"] for row in b.json("model", "ls")] == ["default"]
        a.cli("-m", "later", "emit", "first")
        assert next(stream)[0][2] == "first"


def test_a_listener_learns_that_its_name_became_a_map(fleet):
    a = fleet.daemon("a")
    with a.client() as client:
        stream = client.stream("on", model="flags", cursor_first=True)
        next(stream)
        a.cli("-m", "flags", "set", "k", "v")
        with pytest.raises(Refused, match="is a map"):
            next(stream)


def split_by_type(fleet):
    """Return a with the counter `m`, and b and c with the map `m`. They are linked."""
    a = fleet.daemon("a")
    a.cli("model", "create", "m", "--type", "counter")
    a.cli("-m", "m", "call", "add", "5")
    b, c = fleet.chain("b", "c")
    b.cli("-m", "m", "set", "k", "v", "--wait", "all")
    b.join(a.address)
    fleet.time.sleep(5)
    assert "scuttled model drop m --type map" in b.fails(1, "status", "--check")
    return a, b, c


def test_dropping_a_stray_model_gives_its_nodes_the_other_one(fleet):
    a, b, c = split_by_type(fleet)
    c.cli("model", "drop", "m", "--yes")
    fleet.time.sleep(20)
    b.kill9()
    b.start().cli("-m", "m", "call", "add", "1")
    b.wait("--synced")
    assert [each.text("-m", "m", "call", "get") for each in (a, b, c)] == ["6\n"] * 3
    a.cli("status", "--check")


def test_two_dropped_models_of_different_types_both_stay_dropped(fleet):
    daemons = a, b, _ = split_by_type(fleet)
    a.cli("model", "drop", "m", "--yes")
    b.cli("model", "drop", "m", "--yes")
    fleet.time.sleep(30)
    for daemon in daemons:
        assert [row["name"] for row in daemon.json("model", "ls")] == ["default"]
        daemon.cli("status", "--check")


@pytest.mark.parametrize("options", [("--type", "map"), ()])
def test_the_same_drop_on_a_second_node_keeps_the_right_model(fleet, options):
    a, b, c = split_by_type(fleet)
    b.cli("model", "drop", "m", *options, "--yes")
    fleet.time.sleep(20)
    assert "a counter" in c.fails(1, "model", "drop", "m", *options, "--yes")
    assert a.text("-m", "m", "call", "get") == "5\n"
    c.cli("model", "drop", "m", "--type", "counter", "--yes")


def test_a_model_that_was_dropped_before_the_clash_is_dropped_again_to_give_way(fleet):
    a = fleet.daemon("a")
    a.cli("-m", "m", "set", "k", "v")
    b, _ = fleet.chain("b", "c")
    b.cli("-m", "m", "emit", "oops")
    b.cli("model", "drop", "m", "--yes")
    b.join(a.address)
    fleet.time.sleep(20)
    assert "model drop m --type events" in b.fails(1, "status", "--check")
    b.cli("model", "drop", "m", "--type", "events", "--yes")
    b.wait("-m", "m", "--key", "k")


@pytest.mark.parametrize("is_during_clash", [False, True])
def test_a_stray_type_does_not_undo_a_drop(fleet, is_during_clash):
    a, away = fleet.chain("a", "away")
    a.cli("-m", "m", "set", "secret", "v", "--wait", "all")
    away.stop()
    if not is_during_clash:
        a.cli("model", "drop", "m", "--yes")
    b = fleet.daemon("b")
    b.cli("-m", "m", "emit", "oops")
    b.join(a.address)
    fleet.time.sleep(20)
    if is_during_clash:
        a.cli("model", "drop", "m", "--yes")
        fleet.time.sleep(20)
    away.start()
    fleet.time.sleep(20)
    (a if is_during_clash else b).cli("model", "drop", "m", "--type", "events", "--yes")
    fleet.time.sleep(30)
    assert [each.text("-m", "m", "ls") for each in (a, b, away)] == [""] * 3
