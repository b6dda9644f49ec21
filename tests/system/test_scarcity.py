"""A machine that runs out of descriptors or threads, or whose packages are removed meanwhile."""

import shutil
import socket
import sys
import sysconfig
import urllib.request
from pathlib import Path

from support.waiting import until

import scuttled

FEW = 45  # open files: some are the daemon's own
# Root has no limit of processes, so threads fail by their size: a stack of 16 GiB in 4 GiB.
NO_THREADS = ["prlimit", f"--stack={16 << 30}", f"--as={4 << 30}"]


def test_a_daemon_without_free_descriptors_goes_on_later(fleet):
    """It may open as many as the hard limit says."""
    limits = f'ulimit -S -n {FEW // 2}; ulimit -H -n {FEW}; exec "$@"'
    a = fleet.daemon("a", prefix=["sh", "-c", limits, "sh"])
    assert f"this process can open {FEW} files" in a.log()
    callers = [socket.socket(socket.AF_UNIX) for _ in range(FEW)]
    for caller in callers:
        caller.connect(a.socket)
    a.wait_for_log("Too many open files")
    for caller in callers:
        caller.close()
    a.cli("set", "k", "v")
    assert a.stop() == 0
    assert "Traceback" not in a.log()
    assert a.log().count("Too many open files") <= 3


def test_links_and_writes_work_without_new_threads(fleet):
    a = fleet.daemon("a")
    name = fleet.address("nobody").replace("127.0.0.1", "localhost")  # looked up in a thread
    args = ["--sync", "full", "--peers", f"{a.address},{name}"]
    b = fleet.daemon("b", args=args, prefix=NO_THREADS)
    b.wait("--peers", "1")
    b.cli("set", "k", "v")
    a.wait("--key", "k=v")
    until(lambda: "can't start a thread" in b.text("peers"), "the reason")
    b.kill9()
    b.start()
    assert b.text("get", "k") == "v"
    assert "bug" not in b.log()
    assert b.stop() == 0


def test_a_running_daemon_needs_no_package_on_disk(fleet, tmp_path):
    """Packages are upgraded while it runs, which it does for months."""
    packages = tmp_path / "packages"
    packages.mkdir()
    (packages / "scuttled").symlink_to(Path(scuttled.__file__).parent)
    for name in {sysconfig.get_path("purelib"), sysconfig.get_path("platlib")}:
        for package in Path(name).iterdir():
            if package.name != "scuttled":
                (packages / package.name).symlink_to(package)
    http = fleet.address("http")
    port = fleet.address("a").rpartition(":")[2]
    args = ["--listen", f"0.0.0.0:{port}", "--http", http]
    isolated = [sys.executable, "-S"]  # sees no other packages
    a = fleet.daemon("a", args=args, env={"PYTHONPATH": str(packages)}, prefix=isolated)
    shutil.rmtree(packages)
    b = fleet.daemon("b", args=["--join", a.text("invite").strip()])
    b.wait("--peers", "1", "--synced")
    a.cli("set", "k", "v")
    b.wait("--key", "k=v")
    assert a.text("verify").split()[-1] == "same"
    a.cli("emit", "deployed", "v1")
    a.cli("reload")
    for path in ("", "metrics", "openapi.json"):
        with urllib.request.urlopen(f"http://{http}/{path}") as answer:
            assert answer.status == 200
    assert "bug" not in a.log()
    assert a.stop() == 0
