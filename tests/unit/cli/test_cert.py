"""`scuttled cert`: files, their modes, what is never overwritten, exit codes."""

import json
import os
import ssl
from datetime import UTC, datetime, timedelta
from hashlib import sha256

import pytest
from support.pki import certificate, made_ca
from support.programs import require, run_program
from support.volumes import fill, volume


@pytest.fixture
def cert(scuttled, tmp_path, monkeypatch):
    """`scuttled cert ...` in a folder with a CA."""
    monkeypatch.chdir(tmp_path)
    assert scuttled("cert", "ca").code == 0
    return lambda *args: scuttled("cert", *args)


def columns(done):
    return [line.split("\t") for line in done.out.decode().splitlines()]


@pytest.mark.parametrize("gone", ["ca.crt", "ca.key", "web1.crt", "web1.key"])
def test_only_the_owner_can_read_keys_and_nothing_is_overwritten(cert, tmp_path, gone):
    """Whatever the umask is, and also if only one file of a pair is left."""
    (tmp_path / "ca.crt").unlink()
    (tmp_path / "ca.key").unlink()
    before = os.umask(0o077)
    try:
        cert("ca")
        cert("issue", "web1")
    finally:
        os.umask(before)
    modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()}
    assert modes == {"ca.key": 0o600, "web1.key": 0o600, "ca.crt": 0o644, "web1.crt": 0o644}
    (tmp_path / gone).unlink()
    before = {path: path.read_bytes() for path in tmp_path.iterdir()}
    done = cert("ca") if gone.startswith("ca") else cert("issue", "web1")
    assert done.code == 73
    assert " already exists\nhint: " in done.err
    assert "--renew" not in done.err, "that needs both files"
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == before


def test_a_full_disk_leaves_no_certificate_without_its_key(cert, tmp_path):
    folder = tmp_path / "small"
    with volume(folder, 64 << 10):
        cert("ca", "--dir", str(folder))
        fill(folder, leave=4096)  # room for one of the two
        assert cert("issue", "web1", "--dir", str(folder)).code == 73
        assert not [*folder.glob("*web1*")]


def test_renewal_replaces_the_certificate_and_keeps_key_and_names(cert, tmp_path):
    cert("issue", "web1", "--san", "web1.lan", "--days", "3")
    key = (tmp_path / "web1.key").read_bytes()
    assert cert("issue", "web1", "--renew", "--days", "90").code == 0
    assert (tmp_path / "web1.key").read_bytes() == key
    [facts] = cert("check", "web1.crt", "-j").objects
    assert facts["names"] == ["web1", "web1.lan"]
    assert facts["days_left"] >= 89
    assert cert("issue", "ca", "--renew").code == 2, "the CA's own files are no node's"


def test_issue_without_a_ca_hints_at_the_command_that_creates_one(cert, tmp_path):
    (tmp_path / "ca.crt").unlink()
    (tmp_path / "ca.key").unlink()
    done = cert("issue", "web1")
    assert (done.code, "hint: scuttled cert ca\n" in done.err) == (66, True)


def test_hints_name_the_directory_and_the_files_of_others_are_kept(cert, tmp_path):
    (tmp_path / "web1.crt.new").write_text("of another program")
    assert cert("issue", "web1").code == 0
    assert (tmp_path / "web1.crt.new").read_text() == "of another program"
    done = cert("ca", "--dir", "my certs")
    assert done.err == "hint: scuttled cert issue NAME --dir 'my certs', for each machine\n"
    done = cert("issue", "web1", "--renew", "--dir", "my certs")
    assert done.code == 66
    assert done.err.endswith("\nhint: scuttled cert issue web1 --dir 'my certs'\n")


def test_show_writes_a_table_lines_or_json(cert, tmp_path, monkeypatch):
    cert("issue", "web1")
    [line] = columns(cert("show", "web1.crt"))
    [facts] = cert("show", "web1.crt", "-j").objects
    assert line[:4] == ["web1", "web1", "scuttled CA", "ECDSA P-256"]
    assert (facts["v"], facts["fingerprint"]) == (1, line[6])
    der = ssl.PEM_cert_to_DER_cert((tmp_path / "web1.crt").read_text())
    assert bytes.fromhex(line[6].replace(":", "")) == sha256(der).digest()
    monkeypatch.setenv("SCUTTLED_OUTPUT", "table")
    header = cert("show", "ca.crt", "web1.crt").out.decode().splitlines()[0].split()
    assert header == ["SUBJECT", "NAMES", "ISSUER", "KEY", "FROM", "UNTIL", "FINGERPRINT"]


def test_check_exits_with_1_for_expiring_invalid_and_foreign_certificates(cert, tmp_path):
    cert("issue", "good", "--days", "30")
    assert cert("check", "good.crt").code == 0
    ca = made_ca(tmp_path)
    now, day = datetime.now(UTC), timedelta(days=1)
    for state, held in {
        "expired": certificate("x", by=ca, begins=now - 9 * day, ends=now - day),
        "early": certificate("x", by=ca, begins=now + day),
        "foreign": certificate("x", by=certificate("Other", ca=True)),
    }.items():
        (tmp_path / "x.crt").write_bytes(held.pem)
        done = cert("check", "x.crt")
        assert (done.code, columns(done)[0][2]) == (1, state)
    done = cert("check", "--days", "31", "good.crt")
    assert (done.code, columns(done)[0][2]) == (1, "soon")


def test_check_without_files_checks_the_configured_certificates(cert, tmp_path, monkeypatch):
    assert cert("check").code == 2
    cert("issue", "web1")
    names = {"ca": "ca.crt", "cert": "web1.crt", "key": "web1.key"}
    lines = [f"{key} = {json.dumps(str(tmp_path / name))}\n" for key, name in names.items()]
    (tmp_path / "scuttled.toml").write_text("[tls]\n" + "".join(lines))
    monkeypatch.setenv("SCUTTLED_CONFIG", f"{tmp_path}/scuttled.toml")
    assert [row[1] for row in columns(cert("check"))] == ["scuttled CA", "web1"]
    (tmp_path / "web1.key").chmod(0o644)
    assert cert("check").code == 78


def test_a_name_that_no_certificate_can_have_is_refused(cert):
    done = cert("issue", "x" * 65)
    assert (done.code, "for a certificate" in done.err) == (2, True), done.err


@pytest.mark.parametrize("ignored", [None, b"*.pyc", b"*.pyc\r\n", b"*.key\n"])
def test_git_does_not_add_keys_that_are_made_in_a_repository(cert, tmp_path, ignored):
    require("git")
    assert not (tmp_path / ".gitignore").exists(), "outside a repository"
    folder = tmp_path / "repository" / "my keys"
    folder.mkdir(parents=True)
    run_program("git", "init", folder.parent)
    (folder / "a.pyc").touch()
    if ignored:
        (folder / ".gitignore").write_bytes(ignored)
    assert cert("ca", "--dir", str(folder)).code == 0
    assert cert("issue", "web1", "--dir", str(folder)).code == 0
    added = run_program("git", "-C", folder, "add", "--all", "--dry-run")[1]
    assert "web1.crt" in added
    assert ".key" not in added
    assert ("a.pyc" in added) == (b"pyc" not in (ignored or b""))
    assert ((folder / ".gitignore").read_bytes() == ignored) == (ignored == b"*.key\n")


@pytest.mark.parametrize("has_git", [True, False])
def test_keys_are_ignored_also_if_git_cannot_be_asked(cert, tmp_path, monkeypatch, has_git):
    folder = tmp_path / "checkout" / "keys"
    folder.mkdir(parents=True)
    (folder.parent / ".git").write_text("gitdir: /not/mounted\n")
    if not has_git:
        monkeypatch.setenv("PATH", str(folder))
    assert cert("ca", "--dir", str(folder)).code == 0
    assert (folder / ".gitignore").read_text() == "/ca.key\n"
