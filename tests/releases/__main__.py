"""Checks that programs for earlier releases keep working: see tests/README.md."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import compare
import names

RELEASES = {"0.2.0": "2936c790", "0.3.0": "ba39e773", "0.4.0": "619e3e36"}
HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[1]


def install(revision, folder):
    """Install a commit. It uses the dependencies of this environment, so only scuttled differs."""
    git = ["git", "-c", "safe.directory=*", "-C", ROOT, "archive", "--prefix=scuttled/"]
    if subprocess.run([*git, "--output", folder / "source.tar", revision]).returncode:
        sys.exit(f"this checkout does not have commit {revision}: git fetch --unshallow")
    pip = [sys.executable, "-m", "pip", "--disable-pip-version-check", "install", "--quiet"]
    target = ["--no-deps", "--root-user-action=ignore", "--target", folder / "site"]
    subprocess.run([*pip, *target, folder / "source.tar"], check=True)
    return folder / "site"


def examine(revision, folder, scenes):
    """Return the package of a commit, or of the checkout for None, and the record of `probe`."""
    folder.mkdir()
    site = install(revision, folder) if revision else ROOT
    program = folder / "scuttled"  # for the commands that `on` and others start
    program.write_text('#!/bin/sh\nexec "$PYTHON" -P -m scuttled "$@"\n')
    program.chmod(0o755)
    environ = {
        "PATH": f"{folder}:{os.defpath}",
        "PYTHON": sys.executable,
        "PYTHONPATH": str(site),
        "LC_ALL": "C.UTF-8",
        "TZ": "UTC",
    }
    probe = [sys.executable, "-P", HERE / "probe.py", folder / "record.json", *scenes]
    subprocess.run(probe, env=environ, stdin=subprocess.DEVNULL, check=True)
    return names.load(site), json.loads((folder / "record.json").read_text())


def main():
    parser = argparse.ArgumentParser(prog="python tests/releases", description=__doc__)
    parser.add_argument("revision", nargs="?", help="the commit to check [the working tree]")
    parser.add_argument("--scene", action="append", default=[], help="run only this, or `import`")
    options = parser.parse_args()

    with tempfile.TemporaryDirectory() as work, ThreadPoolExecutor() as pool:
        jobs = {
            name: pool.submit(examine, revision, Path(work, name), options.scene)
            for name, revision in {**RELEASES, "new": options.revision}.items()
        }
        new_package, new = jobs.pop("new").result()
        found = {}  # as an ordered set
        for job in jobs.values():
            package, old = job.result()
            found |= dict.fromkeys(
                names.breaks(package, new_package, old["exports"], new["exports"])
            )
            found |= dict.fromkeys(compare.differences(old, new))

    corrections = tomllib.loads((HERE / "corrections.toml").read_text("utf-8"))["correction"]
    complaints = compare.judge(found, corrections, (ROOT / "CHANGELOG.md").read_text("utf-8"))
    if options.scene:
        complaints = [line for line in complaints if not line.startswith(compare.UNUSED)]
    for line in complaints:
        print(line)
    print(
        f"{len(new['results'])} results compared with {' and '.join(RELEASES)}: "
        f"{len(found)} differences, {len(complaints)} failures"
    )
    return 1 if complaints else 0


sys.exit(main())
