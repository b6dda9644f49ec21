"""The output of a command reaches the log, and its end is kept."""

import subprocess
import sys

KILLED = """
import os, subprocess
from scuttled.system.output_tap import OutputTap
with OutputTap(10) as tap:
    subprocess.Popen(["/bin/sh", "-c", "read _; echo half; echo done"], stdout=tap.writer)
    os.kill(os.getpid(), 9)
"""


def test_a_command_can_still_write_after_its_parent_was_killed():
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", KILLED], **pipes) as parent:
        assert parent.wait() == -9
        assert parent.communicate(b"\n")[0] == b"half\ndone\n"
