"""`scuttled serve`: its settings, and what it prints when it starts or refuses to."""

import re

from support.pki import certificate, written


def refused(fleet, code, *args, **env):
    """Return the messages of a daemon that ends with this exit code instead of starting."""
    daemon = fleet.daemon(f"n{len(fleet.daemons)}", args=args, env=env, start=False)
    return daemon.fails_to_start(code)


def test_serve_prints_its_identity_and_its_paths(daemon):
    lines = daemon.log().splitlines()
    assert re.fullmatch(r"scuttled \S+  node a \([0-9a-f]{16}\)", lines[0])
    assert f"state    {daemon.data}" in lines
    assert f"control  {daemon.socket}" in lines
    assert f"gossip   {daemon.address}  peers none" in lines


def test_an_unusable_state_directory_exits_with_73_and_is_not_changed(fleet, tmp_path):
    (tmp_path / "file").write_text("mine")
    (tmp_path / "link").symlink_to("/nowhere/at/all")
    for name, words in (
        ("file", "it is not a directory"),
        ("file/below", "hint: "),
        ("link", "it is a link to /nowhere/at/all, which does not exist"),
    ):
        assert words in refused(fleet, 73, "--data", str(tmp_path / name))
    assert (tmp_path / "file").read_text() == "mine"


def test_the_owner_of_a_daemon_cannot_be_restricted(fleet):
    log = refused(fleet, 78, SCUTTLED_READ_ONLY="root")
    assert "'root' can't be restricted: it owns the daemon" in log


def test_an_invalid_configuration_exits_with_78_and_names_line_and_reason(fleet, daemon, tmp_path):
    file = tmp_path / "scuttled.toml"
    file.write_text('[gossip]\nlisen = "127.0.0.1"\n')
    for log in (
        daemon.fails(78, "config", "check", str(file)),
        refused(fleet, 78, "--config", str(file)),
        refused(fleet, 78, SCUTTLED_CONFIG=str(file)),
    ):
        assert (f"{file}:2: " in log, "did you mean 'listen'" in log) == (True, True)


def test_http_beyond_this_machine_needs_a_certificate_and_a_token(fleet, tmp_path):
    args = ["--http", "0.0.0.0:7961"]
    assert "needs a certificate\nhint: scuttled cert issue NAME" in refused(fleet, 78, *args)
    root = certificate("root", ca=True)
    leaf = certificate("a", by=root)
    files = written(tmp_path, ca_crt=root.pem, a_crt=leaf.pem, a_key=leaf.key_pem, token=b"short")
    for name, path in zip(("ca", "cert", "key"), files.values(), strict=False):
        args += [f"--tls-{name}", path]
    assert "needs a token\nhint: (umask 077; head" in refused(fleet, 78, *args)
    assert "no valid token in" in refused(fleet, 78, *args, "--http-token", files["token"])


def test_a_flag_overrides_the_environment_the_file_and_the_default(fleet, tmp_path):
    file = tmp_path / "scuttled.toml"
    file.write_text(
        '[node]\nname = "file"\n[cluster]\nname = "file"\n'
        '[gossip]\nmax_clock_skew = "7s"\n[log]\nlevel = "debug"\n'
    )
    env = {"SCUTTLED_CLUSTER": "env", "SCUTTLED_LOG_LEVEL": "error", "SCUTTLED_NAME": "env"}
    a = fleet.daemon("flag", args=["--config", str(file), "--log-level", "warning"], env=env)
    shown = {row["key"]: (row["value"], row["origin"]) for row in a.json("config", "show")}
    assert shown["node.name"] == ("flag", "flag --name")
    assert shown["cluster.name"] == ("env", "environment SCUTTLED_CLUSTER")
    assert shown["gossip.max_clock_skew"] == ("7s", f"file {file}:6")
    assert shown["log.level"] == ("warning", "flag --log-level")
    assert shown["storage.sync"] == ("normal", "default")
    assert a.text("config", "show").splitlines()[0] == 'node.name\t"flag"'

    a.stop()
    offline = a.cli("config", "show", "--origin", env={"SCUTTLED_NAME": "would-be"})
    assert b'node.name\t"would-be"\tenvironment SCUTTLED_NAME\n' in offline.stdout
    assert b"daemon not reachable" in offline.stderr


def test_the_template_is_a_valid_configuration_and_never_overwrites(fleet, tmp_path):
    a = fleet.daemon("a", start=False)
    file = tmp_path / "new.toml"
    assert a.cli("config", "init", str(file)).stderr.decode() == f"{file} written\n"
    a.cli("config", "check", str(file))
    a.fails(73, "config", "init", str(file))
    assert a.cli("config", "init").stdout == file.read_bytes()
    assert f"data\t{a.env['HOME']}/.local/state/scuttled\n" in a.text("config", "paths")


def test_a_daemon_with_memory_keeps_nothing_on_disk(fleet):
    a = fleet.daemon("a", args=["--memory"])
    a.cli("set", "k", "v")
    assert a.text("get", "k") == "v"
    a.restart()
    assert a.text("ls") == ""
    assert not a.data.exists()


def test_arguments_that_are_no_part_of_an_invitation_are_rejected(fleet):
    assert "unexpected argument" in refused(fleet, 2, "--join", "db1", "db2")
