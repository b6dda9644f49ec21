"""What the package brings, and what systemd and man say about it."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import click
import pytest
from support.commands import clean_environ, run_scuttled
from support.examples import DOCS, fenced
from support.programs import require, run_program

from scuttled.cli.cli import COMMANDS, Verb
from scuttled.cli.commands.install.manual_pages import commands_page
from scuttled.cli.declaration import Command, option
from scuttled.cli.manual import topic_of
from scuttled.config.file import template
from scuttled.config.settings import SETTINGS

ROOT = Path(__file__).parents[2]
SHIPPED = ("scuttled", "systemd", "config", "pyproject.toml", "README.md", "LICENSE")
EXPOSURE_MAX = 1.2  # of 10, by systemd-analyze; redis has 1.2, sshd 9.6


@pytest.fixture(scope="module")
def installed(tmp_path_factory):
    top = tmp_path_factory.mktemp("prefix")
    for user in ([], ["--user"]):
        run_scuttled("install", *user, "--prefix", str(top), env=clean_environ(top))
    return top


def _run(program, *args, **environ):
    """stdout and stderr of a program of this machine. Without it a skip, in CI a failure."""
    require(program)
    return run_program(program, *args, env=os.environ | environ)[1:]


def _files(top):
    """Return the text of each file below a directory, except the list of installed files."""
    files = [path for path in top.rglob("*") if path.is_file() and path.name != "installed.json"]
    return {path.relative_to(top): path.read_text() for path in files}


def test_a_wheel_brings_all_files_and_pages_of_the_checkout(installed, tmp_path):
    source, site, prefix = (tmp_path / name for name in ("source", "site", "prefix"))
    source.mkdir()
    for name in SHIPPED:
        copy = shutil.copytree if (ROOT / name).is_dir() else shutil.copy
        copy(ROOT / name, source / name)
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "-q"]
    command = [*pip, "wheel", ".", "--no-deps", "-w", tmp_path]
    built = subprocess.run(command, cwd=source, capture_output=True, text=True)
    if built.returncode:
        offline = re.search("hatchling|NewConnectionError", built.stderr)
        assert offline, built.stderr
        assert not os.environ.get("CI"), built.stderr
        pytest.skip("hatchling can't be downloaded")
    shutil.rmtree(source)
    [wheel] = tmp_path.glob("*.whl")
    shutil.unpack_archive(wheel, site, "zip")
    environ = clean_environ(tmp_path, PYTHONPATH=str(site))
    for user in ([], ["--user"]):
        run_scuttled("install", *user, "--prefix", str(prefix), env=environ)
    assert _files(prefix) == _files(installed)
    assert len(_files(prefix)) >= 13

    pages = {topic_of(path.name) for path in (ROOT / "scuttled" / "docs").rglob("*.md")}
    found = run_scuttled("help", env=environ).stdout.decode().splitlines()
    topics = {line.split("\t")[1] for line in found if line.startswith("topic\t")}
    assert topics == {*pages, "readme"}
    assert run_scuttled("help", "readme", env=environ).stdout.startswith(b"# ")


def test_systemd_has_no_complaints_about_the_units(installed, tmp_path):
    """Also not about the manual pages that they name."""
    system = installed / "lib/systemd/system"
    units = [path for path in system.iterdir() if "@" not in path.name]
    environ = {"MANPATH": f"{installed}/share/man", "XDG_RUNTIME_DIR": str(tmp_path)}
    verify = ["systemd-analyze", "verify"]
    instances = [system / "scuttled@one.service", system / "scuttled-root@one.service"]
    assert _run(*verify, *units, *instances, **environ) == ("", "")
    unit = installed / ".config/systemd/user/scuttled.service"
    assert _run(*verify, "--user", "--man=no", unit, **environ) == ("", "")
    for name in ("scuttled.service", "scuttled@.service"):
        security = ["systemd-analyze", "security", "--offline=true", "--no-pager", system / name]
        words = "".join(_run(*security, SYSTEMD_COLORS="0", **environ))
        exposure = re.search(r"Overall exposure level for \S+: ([0-9.]+)", words)
        assert exposure, words
        assert float(exposure[1]) <= EXPOSURE_MAX


def test_systemd_has_no_complaints_about_the_drop_in_of_the_manual(installed, tmp_path):
    daemon = (installed / "lib/systemd/system/scuttled.service").read_text()
    unit = tmp_path / "daemon.service"
    unit.write_text(daemon + fenced(DOCS / "reference/render.md", "[Service]"))
    assert _run("systemd-analyze", "verify", "--man=no", unit) == ("", "")


def _page(path):
    """A manual page as `man` shows it, in wide lines; a warning fails the test."""
    options = ["-man", "-ww", "-Kutf8", "-Tutf8", "-P-cbou", "-rLL=200n"]
    shown, complaints = _run("groff", *options, path)
    assert complaints == ""
    return shown


def test_the_manual_has_every_command_and_setting(installed):
    shown = _page(installed / "share/man/man1/scuttled.1")
    for name in COMMANDS:
        assert f"   scuttled {name}\n" in shown
    for part in (
        "scuttled - keep the same small, live state",
        "scuttled config show [OPTIONS]",
        "--if-rev REV",
        """scuttled set limits --json-value '{"cpu": 4}'""",
        r"'a\*b' and 'dir\/' are single keys",
        "EXIT STATUS",
    ):
        assert part in " ".join(shown.split())

    shown = _page(installed / "share/man/man5/scuttled.toml.5")
    for setting in SETTINGS:
        assert f"{setting.key} = " in shown
        assert setting.variable in shown
    assert re.search(r"\n +\[\[on\]\]\n +events = ", shown), "an example is lines"
    flags = set(re.findall(r"--[a-z-]+\b(?=, SCUTTLED)", template()))
    assert flags
    assert {flag for flag in flags if f" {flag}, SCUTTLED" not in shown} == set()


def test_requests_of_roff_in_a_help_text_are_escaped(tmp_path):
    def odd(settings, what=option("--what", ".ex")):
        r"""Print \n(.g and ~ ^ ` as they are.

        .ab this ends the page
        'ab so does this

        Examples:
            .so /etc/passwd
            'ab
        """

    page = tmp_path / "odd.1"
    verb = Verb(Command("odd", odd, 0, False, "", {}))
    page.write_text(commands_page(click.Group("scuttled", commands=[verb], help="Odd.")))
    shown = _page(page)
    for part in (r"Print \n(.g and ~ ^ ` as", ".ab this ends", "'ab so does", ".so /etc", ".ex"):
        assert part in shown
