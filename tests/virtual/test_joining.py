"""Joins without a person: invitations in the configuration, and joins that outlast a restart."""

import shutil
import stat

import pytest
import trio
from support.waiting import until

from scuttled.core.trust.invitations import read_line
from scuttled.daemon.gossip.dialer import Dialer


@pytest.fixture
def a(fleet):
    """The inviter. On different machines, nodes link only after an invitation."""
    fleet.addresses.update({name: f"10.77.0.{n}:796{n}" for n, name in enumerate("abc", 1)})
    daemon = fleet.daemon("a")
    daemon.cli("set", "k", "v")
    return daemon


def invite(daemon, *args):
    return daemon.text("invite", *args).strip()


def problem(daemon):
    """Return the words and the hint of the problem with a join, or ""."""
    rows = [row for row in daemon.ask("status")["diagnoses"] if row["code"] == "join"]
    return "".join(f"{row['words']}: {row['hint']}" for row in rows)


def pending(fleet, a, *args):
    """Return a daemon whose inviter is down, and its invitation."""
    line = invite(a, *args)
    a.stop()
    b = fleet.daemon("b")
    assert "keeps trying" in b.fails(1, "join", line)
    return b, line


# --- the configuration ---


@pytest.mark.parametrize("way", ["toml", "file", "credential", "variable", "option"])
def test_a_configured_invitation_is_used_once_and_never_shown(fleet, a, tmp_path, way):
    line = invite(a, "--for", "1m")
    file = tmp_path / "scuttled-invitation"
    file.write_text(f"\ufeff{line}\r\n")
    values = {"toml": line, "file": file, "credential": f"credential:{file.name}"}
    toml = tmp_path / "b.toml"
    toml.write_text(f'cluster.join = "{values.get(way, "")}"')
    env = {"SCUTTLED_CONFIG": str(toml), "CREDENTIALS_DIRECTORY": str(tmp_path)}
    env |= {"SCUTTLED_JOIN": line} if way == "variable" else {}
    b = fleet.daemon("b", env=env, args=["--join", str(file)] if way == "option" else [])
    b.wait("--synced", "--key", "k")
    shown = b.text("config", "show", "--origin") + b.text("-j", "status")
    b.cli("config", "check", env=env)

    fleet.time.sleep(60)  # it is used up and has expired
    for _ in range(2):
        b.restart()
        b.cli("reload")
        b.wait("--synced")
        b.cli("status", "--check")
        file.unlink(missing_ok=True)
    b.stop()
    shown += "".join(b.run("config", "show", env=env)[1:])
    assert "cluster.join" in shown
    assert line[20:60] not in shown + b.log() + a.log()
    assert b.log().count("joined the cluster of a") == 1
    assert "warning" not in b.log()
    assert (b.data / "join").read_text() == ""


def test_a_configured_invitation_is_ignored_after_its_issuer_was_removed(fleet, a):
    line = invite(a, "--uses", "2")
    b = fleet.daemon("b", env={"SCUTTLED_JOIN": line})
    c = fleet.daemon("c", args=["--join", line])
    fleet.wait_for_members(a, b, c)
    fleet.time.sleep(60)
    a.stop()
    b.cli("expel", "a")
    for daemon in (b, c):
        daemon.cli("part", a.address)
        daemon.restart()
        daemon.wait("--synced")
        daemon.cli("status", "--check")


def test_the_issuer_ignores_its_own_configured_invitation(a):
    a.serve_env["SCUTTLED_JOIN"] = invite(a)
    a.restart()
    a.cli("status", "--check")


def test_a_node_that_needs_its_invitation_does_not_start_without_it(fleet, a, tmp_path):
    line = invite(a)
    (tmp_path / "empty").touch()
    b = fleet.daemon("b", start=False)
    for value, words in (
        (f"{tmp_path}/missing", "missing: No such file"),
        (f"{tmp_path}/empty", "empty: no invitation found"),
        ("credential:invitation", "systemd passed no credentials"),
        (line[:-2], "mistyped or cut off"),
        (line.removeprefix("scuttled-"), "no invitation found"),
        (f"/usr/bin/scuttled join {line[:-2]}", "mistyped or cut off"),
    ):
        b.serve_env["SCUTTLED_JOIN"] = value
        assert words in b.fails_to_start(78)
    assert line[20:60] not in b.log()
    assert "cut off" in b.fails(78, "config", "check", env={"SCUTTLED_JOIN": line[:-2]})


def test_a_reload_uses_a_new_invitation_in_place_of_a_refused_one(fleet, a, tmp_path):
    file = tmp_path / "invitation"
    file.write_text(invite(a, "--for", "1s"))
    fleet.time.sleep(2)
    b = fleet.daemon("b", args=["--join", str(file)])
    until(lambda: "was refused: that invitation expired" in problem(b), "the refusal")
    file.write_text(invite(a))
    b.cli("reload")
    b.wait("--synced", "--key", "k")
    b.cli("status", "--check")


def test_a_misspelt_variable_gets_a_warning_without_its_value(a):
    env = {"SCUTTLED_JION": invite(a)}
    warning = "unknown variable SCUTTLED_JION is ignored: did you mean SCUTTLED_JOIN?"
    for command in ("check", "show"):
        assert a.run("config", command, env=env)[2].startswith(f"warning: {warning}\n")


# --- a join that is not done ---


@pytest.mark.parametrize("end", ["stop", "kill9"])
def test_a_pending_join_goes_on_after_a_restart(fleet, a, end):
    b, _ = pending(fleet, a)
    getattr(b, end)()
    b.start()
    fleet.time.sleep(60)
    assert f"the invitation from {a.address} is pending" in problem(b)
    assert not b.ask("status")["caught_up"]
    b.fails(75, "wait", "--synced", "--timeout", "1s")
    a.start()
    b.wait("--synced", "--key", "k")
    b.cli("status", "--check")
    b.restart()
    b.wait("--peers", "1")


def test_only_the_owner_can_read_a_pending_join(fleet, a):
    b, line = pending(fleet, a)
    (b.data / "join").chmod(0o644)
    b.restart()
    b.fails(1, "join", line)
    assert stat.S_IMODE((b.data / "join").stat().st_mode) == 0o600


def test_a_join_that_expires_and_is_refused_stays_visible_without_its_secret(fleet, a):
    b, line = pending(fleet, a, "--for", "1m")
    fleet.time.sleep(120)
    assert "is pending, and the invitation expired 1m" in problem(b)
    a.start()
    until(lambda: "was refused" in problem(b), "the refusal")
    b.restart()
    assert "was refused: that invitation expired" in problem(b)
    assert not b.ask("status")["caught_up"]
    assert (
        read_line((b.data / "join").read_text().replace(",", " ")).secret != read_line(line).secret
    )
    b.cli("join", invite(a))
    b.wait("--synced")
    b.cli("status", "--check")


@pytest.mark.parametrize("is_refused", [False, True])
def test_the_command_in_the_hint_gives_up_a_join_for_good(fleet, a, is_refused):
    b, _ = pending(fleet, a, "--for", "1s" if is_refused else "1h")
    if is_refused:
        a.start()
        until(lambda: "was refused" in problem(b), "the refusal")
    b.cli(*problem(b).rpartition("scuttled ")[2].split())
    b.cli("status", "--check")
    a.restart()
    b.restart()
    fleet.time.sleep(60)
    assert b.ask("status")["healthy"]
    assert b.state() == {}


def test_another_invitation_replaces_a_pending_one(fleet, a):
    """Otherwise, the two clusters would merge when the first inviter returns."""
    b, _ = pending(fleet, a)
    b.cli("join", invite(fleet.daemon("c")))
    a.start()
    fleet.time.sleep(60)
    assert b.ask("status")["healthy"]
    assert b.state() == {}


def test_a_pending_join_is_replaced_by_the_configuration_only_if_that_has_changed(fleet, a):
    c = fleet.daemon("c")
    lines = invite(a), invite(c), invite(a)
    a.stop()
    c.stop()
    b = fleet.daemon("b", env={"SCUTTLED_JOIN": lines[0]})
    b.fails(1, "join", lines[1])
    b.restart()
    assert f"from {c.address} is pending" in problem(b)
    b.serve_env["SCUTTLED_JOIN"] = lines[2]
    b.restart()
    assert f"from {a.address} is pending" in problem(b)


@pytest.mark.parametrize(
    ("text", "words"), [('{"format": 1, "li', "is damaged"), ('{"format": 2}', "has format 2")]
)
def test_a_saved_join_that_can_not_be_read_is_a_problem(fleet, a, text, words):
    b, line = pending(fleet, a)
    b.stop()
    (b.data / "join").write_text(text)
    b.start()
    assert words in problem(b)
    assert not b.ask("status")["caught_up"]
    a.start()
    b.cli("join", line)
    assert problem(b) == ""


# --- results from before a join ---


def test_a_join_of_a_known_address_does_not_report_an_earlier_refusal(fleet, a):
    b, c = fleet.daemon("b", peers=["a"]), fleet.daemon("c")
    c.join(invite(a))
    fleet.time.sleep(60)
    b.join(invite(c))
    fleet.time.sleep(0.3)
    assert b.peers()[a.address]["state"] == "refused"
    b.cli("join", a.address)


def test_a_join_of_a_known_name_does_not_report_an_earlier_look_up(fleet):
    a, b = fleet.daemon("a"), fleet.daemon("b")
    host, _, port = a.address.rpartition(":")
    fleet.names["a.test"] = []
    assert "not known" in b.fails(1, "join", f"a.test:{port}")
    fleet.names["a.test"] = [host]
    b.cli("join", f"a.test:{port}")


@pytest.mark.parametrize("refused", ["key", "invitation"])
def test_a_refusal_that_is_just_ending_does_not_fail_an_invitation(fleet, a, monkeypatch, refused):
    async def close_slowly(*args, **options):
        link = await dial_once(*args, **options)
        await trio.sleep(1)
        return link

    dial_once = Dialer._dial_once
    monkeypatch.setattr(Dialer, "_dial_once", close_slowly)
    b, withdrawn, line = fleet.daemon("b"), invite(a), invite(a)
    a.cli("invite", "--withdraw", withdrawn)
    b.ask("join", **{"addresses": [a.address]} if refused == "key" else {"invitation": withdrawn})
    fleet.time.sleep(0.5)
    b.cli("join", line)


# --- withdrawing ---


def test_expel_names_the_invitation_that_would_let_the_machine_back_in(fleet, a):
    invite(a)
    line = invite(a, "--uses", "20")
    b = fleet.daemon("b", env={"SCUTTLED_JOIN": line})
    b.wait("--synced", "--key", "k")
    said = a.run("expel", "b")[2]
    assert f"b can join again with invitation {read_line(line).id}" in said
    assert "expelled, but can join again with it: b" in a.on_terminal("invite", "--list")[1]
    a.cli(*said.rpartition("hint: ")[2].split()[1:])
    a.restart()
    rows = [(row["state"], row["used_by"]) for row in a.json("invite", "--list")]
    assert rows == [("open", []), ("withdrawn", ["b"])]
    b.stop()
    shutil.rmtree(b.data)
    b.start()
    until(lambda: "that invitation was withdrawn" in problem(b), "the refusal")
    assert b.state() == {}


def test_an_invitation_is_withdrawn_only_on_its_issuer_which_other_nodes_name(fleet, a):
    line = invite(a, "--uses", "20")
    b, c = (fleet.daemon(name, env={"SCUTTLED_JOIN": line}) for name in "bc")
    fleet.wait_for_members(a, b, c)
    assert "hint: on a: scuttled invite --list" in b.run("expel", "c")[2]
    assert "was issued by a: withdraw it there" in b.fails(1, "invite", "--withdraw", line)
    assert "b has no invitation" in b.fails(1, "invite", "--withdraw", read_line(line).id)
    assert line[20:60] not in a.fails(65, "invite", "--withdraw", line[10:])
    for _ in range(2):
        a.cli("invite", "--withdraw", "-", stdin=line.encode())
    assert a.ask("status")["invitations"] == 0


@pytest.mark.parametrize("is_rotated", [False, True])
def test_a_member_starts_without_its_file(fleet, a, tmp_path, monkeypatch, is_rotated):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "invitation").write_text(invite(a) + "\r\n", "utf-16")
    b = fleet.daemon("b", args=["--join", "invitation"])
    b.wait("--key", "k=v")
    b.stop()
    (tmp_path / "invitation").unlink()
    if is_rotated:
        (b.data / "key").unlink()
    assert b.start().text("get", "k") == "v"


def test_a_node_without_disk_delivers_its_writes_although_it_stops_at_once(fleet, a):
    b = fleet.daemon("b", args=["--join", invite(a)])
    b.wait("--key", "k=v")
    c = fleet.daemon("c", peers=["b"], args=["--memory", "--join", invite(a)], start=False)
    b.pause()
    c.start().wait("--peers", "1")
    assert c.node.screening.is_active
    c.cli("set", "last", "words")
    c.stop()
    assert a.text("get", "last") == "words"


@pytest.mark.parametrize("way", ["option", "command", "image of a member"])
def test_a_copy_that_takes_a_new_id_joins_by_its_invitation(fleet, a, way):
    line = invite(a, "--uses", "2")
    args = [] if way == "command" else ["--join", line]
    b = fleet.daemon("b", args=args if way == "image of a member" else [])
    b.wait("--synced")
    b.stop()
    c = fleet.daemon("c", args=args, start=False)
    shutil.copytree(b.data, c.data)
    b.start().cli("join", line)
    b.wait("--synced")
    b.pause()  # so the copy has joined before the two are noticed
    c.start()
    if way == "command":
        c.cli("join", line)
    c.wait("--key", "k")
    b.resume()
    c.wait_for_log("continuing as")
    a.cli("set", "later", "v")
    c.wait("--key", "later")
    assert problem(c) == ""
