"""The life of the service on a booted systemd, with the commands that the manual shows.

The guest is web1. Its peer db1 is the unit scuttled@db1, in a network namespace of the guest.
"""

import json
import os
import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest
from support.examples import DOCS, examples_of, fenced, typed
from support.guest import PATIENCE_S, Guest
from support.programs import require
from support.waiting import until

ROOT = Path(__file__).parents[2]
RUNNING = DOCS / "guide/6-running.md"
UPGRADING = DOCS / "guide/8-backup-and-upgrade.md"
EARLIER = "ba39e773"
SOCKETS = "scuttled.socket scuttled-gossip.socket scuttled-dns.socket"
CONFIG = "/etc/scuttled/scuttled.toml"
DB1 = "scuttled --socket /run/scuttled-db1/control.sock"

# Emulation is slow, so no time limit may end a daemon or a command.
SLOW = "[Service]\nTimeoutSec=900\nWatchdogSec=900\nEnvironment=SCUTTLED_TIMEOUT=10m\n"
FILES = {
    "etc/pip.conf": "[global]\nno-index = true\nfind-links = /srv/wheels\n",
    "usr/lib/systemd/system/scuttled.service.d/slow.conf": SLOW,
    "usr/lib/systemd/system/scuttled@.service.d/slow.conf": SLOW,
    "usr/lib/systemd/user/scuttled.service.d/slow.conf": SLOW,
    "etc/systemd/system/agent.service.d/slow.conf": "[Service]\nEnvironment=SCUTTLED_TIMEOUT=10m\n",
    "etc/systemd/system/scuttled@db1.service.d/network.conf": "[Unit]\nRequires=cable.service\n"
    "After=cable.service\n[Service]\nNetworkNamespacePath=/run/netns/db1\n",
    "etc/systemd/system/cable.service": """[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -c 'insmod /srv/veth.ko*'
ExecStart=ip netns add db1
ExecStart=ip link add eth0 up type veth peer eth0 netns db1
ExecStart=ip address add 10.77.0.1/24 dev eth0
ExecStart=ip -n db1 address add 10.77.0.2/24 dev eth0
ExecStart=ip -n db1 link set eth0 up
""",
}


def installation(page):
    """Return the page's commands that install the package, and those that start the service."""
    commands = typed(page, "Run it as a service")
    first = next(at for at, line in enumerate(commands) if line.startswith("scuttled install"))
    return "\n".join(commands[:first]), "\n".join(
        commands[first : commands.index("scuttled invite")]
    )


def build_wheel(source, guest, extras):
    """Put the wheel of `source` into the guest's ~/dist, and its dependencies into its index."""
    pip = [sys.executable, "-m", "pip", "--quiet"]
    _, *build, dist = examples_of(RUNNING)[0][0].command.split()
    subprocess.run([*pip, *build, guest.root / "root" / dist], cwd=source, check=True)
    [wheel] = (guest.root / "root/dist").glob("*.whl")
    python = (guest.root / "usr/bin/python3").readlink().name.removeprefix("python")
    platforms = [f"--platform=manylinux{libc}_x86_64" for libc in ("2014", "_2_28", "_2_34")]
    download = ["download", "-d", guest.root / "srv/wheels", "--only-binary=:all:", *platforms]
    subprocess.run([*pip, *download, "--python-version", python, f"{wheel}{extras}"], check=True)
    (guest.root / "srv/wheels" / wheel.name).unlink()  # two builds may have the same name


@pytest.fixture(params=["bookworm", "trixie"])
def guest(request, tmp_path):
    """A booted machine with the package of this checkout, and in /srv/earlier that of a release."""
    for program in ("debootstrap", "qemu-system-x86_64", "mke2fs"):
        require(program)
    if os.geteuid():
        pytest.skip("building a guest needs root")
    earlier = tmp_path / "earlier"
    earlier.mkdir()
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", ROOT]
    archive = subprocess.run([*git, "archive", EARLIER], capture_output=True, check=True)
    subprocess.run(["tar", "-x", "-C", earlier], input=archive.stdout, check=True)

    guest = Guest(request.param, tmp_path)
    guest.write(FILES)
    extras = "[secure,dns]"  # the plotting libraries of [all] take minutes
    build_wheel(earlier, guest, extras)
    package, guest.earlier_start = installation(earlier / "README.md")
    guest.prepare(package.replace("[all]", extras))
    guest.prepare("mv /opt/scuttled /srv/earlier\nrm -r dist /usr/local/bin/scuttled")
    build_wheel(ROOT, guest, "[standard]")
    guest.prepare(installation(RUNNING)[0])
    guest.prepare("useradd -m ada")
    with guest.booted():
        yield guest


def comes(guest, script):
    """Wait until a script succeeds."""
    until(lambda: guest.attempt(script)[0] == 0, script, PATIENCE_S, poll_s=2)


def states(guest, units):
    return set(guest.attempt(f"systemctl is-active {units}")[1].split())


def node_id(guest):
    return json.loads(guest.run("scuttled status -j"))["node"]


def assert_replicates(guest, value):
    guest.run(f"{DB1} set from-db1 {value} && scuttled wait --key from-db1={value}")


def assert_stays_stopped(guest):
    """A socket that is closed can't start the daemon."""
    comes(guest, "test -z \"$(systemctl list-jobs --no-legend 'scuttled*')\"")
    assert guest.run("ss -Hltun 'sport = 7960 or sport = 7953'") == ""
    assert guest.attempt("scuttled get from-db1")[0] == 69
    assert states(guest, f"scuttled {SOCKETS}") <= {"inactive", "failed"}


def assert_restart_keeps_sockets(guest, restart):
    show = f"systemctl show -p ActiveEnterTimestampMonotonic -p ActiveState {SOCKETS}"
    before = guest.run(show)
    guest.run(restart)
    assert guest.run(show) == before
    assert states(guest, f"scuttled {SOCKETS}") == {"active"}


def install_and_join(guest, start):
    guest.run(start)
    guest.run(
        """printf 'node.name = "db1"\\ngossip.listen = "0.0.0.0"\\n' > /etc/scuttled/db1.toml
        systemctl enable --now scuttled@db1"""
    )
    invite, join = typed(RUNNING, "Run it as a service")[-2:]
    line = guest.run(f"{invite} 2>/dev/null")
    guest.run(re.sub(r"scuttled-\w+…", line, join).replace("scuttled ", f"{DB1} ", 1))
    guest.run(fenced(DOCS / "reference/services.md", "systemctl enable scuttled-dns"))
    assert "status: NXDOMAIN" in guest.run("dig +time=300 @127.0.0.1 -p 7953 x.scuttled.internal")
    assert_replicates(guest, "joined")


def stop_and_start(guest):
    guest.run(fenced(DOCS / "reference/operations.md", "systemctl stop"))
    assert_stays_stopped(guest)
    guest.run("systemctl start scuttled")
    assert states(guest, f"scuttled {SOCKETS}") == {"active"}


def break_the_installation(guest):
    """With an invalid file or without an extra, the daemon is started once."""
    starts = "journalctl -b -u scuttled -o cat | grep -c '^Starting scuttled.service'"
    guest.run(f"cp {CONFIG} good.toml; echo 'storage.sync = \"full\"' > {CONFIG}")
    guest.run("systemctl reload scuttled")  # a change that needs a restart is no failure
    guest.run(f"echo 'storage.snyc = \"full\"' > {CONFIG}")
    assert guest.attempt("systemctl reload scuttled")[0] != 0
    assert states(guest, "scuttled") == {"active"}
    packages = "cd /opt/scuttled/lib/python*/site-packages"
    for code, repair in (
        ("78", f"cp good.toml {CONFIG}; {packages}; mv dns dns.away"),
        ("69", f"{packages}; mv dns.away dns"),
    ):
        before = int(guest.run(f"journalctl --sync; {starts}"))
        assert guest.attempt("systemctl restart scuttled")[0] != 0
        assert guest.run("systemctl show --value -p ExecMainStatus scuttled") == code
        assert_stays_stopped(guest)
        assert int(guest.run(f"journalctl --sync; {starts}")) == before + 1
        guest.run(repair)
    guest.run("systemctl start scuttled")


def follow_the_state(guest):
    """As root, nginx can be served. A rule of the daemon names its sandbox."""
    page = DOCS / "reference/render.md"
    template = examples_of(DOCS / "guide/4-config-files.md")[0][0].shown
    guest.run(f"cat > /etc/scuttled/web.conf.j2 <<'END'\n{template}END")
    guest.run("scuttled set svc/web/a 10.0.0.1:80")
    guest.run(fenced(RUNNING, "# nginx.sh"))
    guest.run(fenced(page, "# listener.sh"))
    comes(guest, "journalctl -u scuttled-root@web | grep 'web.conf written'")
    assert "server 10.0.0.1:80;" in guest.run("nginx -T")
    comes(guest, "test -s /var/lib/scuttled.root/restart/cursor")
    pid = "systemctl show --value -p MainPID nginx"
    before = guest.run(pid)
    guest.run(f"{DB1} emit restart-web now")
    comes(guest, f"systemctl is-active nginx && test $({pid}) != {before}")

    check = '[[service]]\nname = "web"\nport = 80\ncheck = "pgrep -x nginx"\ninterval = "30s"\n'
    rule = '[[render]]\ntemplate = "/etc/scuttled/web.conf.j2"\ndest = "/etc/nginx/web.conf"\n'
    guest.run(f"cat > {CONFIG} <<'END'\n{fenced(page, '[[render]]')}{check}{rule}END")
    guest.run("systemctl reload scuttled")
    comes(guest, "grep 10.0.0.1:80 /run/scuttled/web.conf")
    for failure in ("service web", "/etc/nginx/web.conf"):
        comes(guest, f"scuttled status | grep '{failure}[^\"]*sandbox of scuttled.service'")
    guest.run(f"cp good.toml {CONFIG}; systemctl reload scuttled")


def uninstall(guest):
    guest.run("\n".join(typed(UPGRADING, "Uninstall")))
    assert guest.run("find /etc/systemd /usr/local -name 'scuttled*' ! -name '*.service.d'") == ""
    assert guest.run("systemctl list-units --no-legend --type service,socket 'scuttled*'") == ""
    assert guest.run("ss -Hltun 'sport = 7960 or sport = 7953'") == ""


def as_ada(script):
    """Return a command that runs a script in a login of that user."""
    login = "systemd-run -q --wait -P -E SCUTTLED_TIMEOUT -p PAMName=login -p User=ada"
    return f"{login} bash -ec {shlex.quote(script)}"


@pytest.mark.long
def test_the_service_from_installation_to_removal(guest):
    install_and_join(guest, installation(RUNNING)[1])
    node = node_id(guest)
    assert_restart_keeps_sockets(guest, "systemctl restart scuttled")
    crash = """kill -9 $(systemctl show --value -p MainPID scuttled)
        scuttled wait --up
        systemctl start scuttled"""
    assert_restart_keeps_sockets(guest, crash)
    stop_and_start(guest)
    break_the_installation(guest)
    follow_the_state(guest)

    # The daemon of a user runs without a login, and its hints name its own unit.
    own = """mkdir -p ~/.config/scuttled
        echo 'gossip.listen = "127.0.0.1:7970"' > ~/.config/scuttled/scuttled.toml"""
    guest.run(as_ada(f"{own}\nscuttled install --user --enable"))
    assert "systemctl --user restart scuttled.service" in guest.run(as_ada("scuttled invite"))

    guest.reboot()
    units = f"scuttled {SOCKETS} scuttled@db1 scuttled-root@web scuttled-root@restart"
    assert states(guest, units) == {"active"}
    assert_replicates(guest, "rebooted")
    comes(guest, "ss -Hltn 'sport = 7970' | grep .")
    guest.run(as_ada("scuttled install --user --remove"))
    assert guest.run("ss -Hltn 'sport = 7970'") == ""

    guest.run(fenced(DOCS / "reference/operations.md", "# move.sh"))
    assert node_id(guest) == node
    assert_replicates(guest, "moved")
    guest.run("scuttled leave")
    comes(guest, "test $(systemctl is-active scuttled) = inactive")
    assert_stays_stopped(guest)
    guest.run("systemctl start scuttled scuttled-root@missing")
    comes(guest, "systemctl is-failed scuttled-root@missing")
    uninstall(guest)

    # An earlier release, installed as its README says, is upgraded.
    guest.run(
        """rm -r /srv/scuttled /var/lib/scuttled* /etc/systemd/system/scuttled.service.d
        mv /srv/earlier /opt/scuttled
        ln -s /opt/scuttled/bin/scuttled /usr/local/bin/"""
    )
    install_and_join(guest, guest.earlier_start)
    node = node_id(guest)
    pip, *others = typed(UPGRADING, "Upgrade")
    # These options are those for another build of the same version, which the checkout may be.
    assert_restart_keeps_sockets(guest, "\n".join([f"{pip} --force-reinstall --no-deps", *others]))
    assert node_id(guest) == node
    assert_replicates(guest, "upgraded")
    stop_and_start(guest)
    uninstall(guest)
