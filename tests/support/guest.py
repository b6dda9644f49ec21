"""A Debian machine that boots in QEMU, for what only a running systemd shows.

It is emulated, so it needs no KVM, and it has no network device. Building it needs root, and
Debian's debootstrap, qemu-system-x86 and e2fsprogs.
"""

import base64
import hashlib
import os
import re
import select
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

PATIENCE_S = 900  # for one script, or a boot; only a hang takes that long

# Arguments: the suite, the mirror. A cloud kernel has NVMe and ext4 built in, and needs no initrd.
_BUILD = r"""
debootstrap --variant=minbase "$1" root "$2"
printf '#!/bin/sh\nexit 101\n' > root/usr/sbin/policy-rc.d
chmod +x root/usr/sbin/policy-rc.d
mount -t proc proc root/proc
DEBIAN_FRONTEND=noninteractive chroot root apt-get install -y --no-install-recommends \
    systemd systemd-sysv udev dbus dbus-user-session libpam-systemd polkitd python3 python3-venv \
    nginx-light iproute2 procps sudo bind9-dnsutils kmod
chroot root apt-get clean
rm root/usr/sbin/policy-rc.d
apt-get download $(apt-cache depends linux-image-cloud-amd64 | awk '/Depends/ { print $2; exit }')
dpkg -x linux-image-*.deb kernel
mv $(find kernel -name 'veth.ko*') root/srv/
mv kernel/boot/vmlinuz-* vmlinuz
rm -r kernel linux-image-*.deb
"""

# A shell on the second serial port takes the place of ssh. Each line is a script in base64.
_AGENT = """#!/bin/bash
exec 3<>/dev/ttyS1
stty raw -echo <&3
export HOME=/root
cd
echo "__END__ 0" >&3
while read -r line <&3; do
    base64 -d <<<"$line" >/run/agent.sh
    bash -e /run/agent.sh >/run/agent.out 2>&1 </dev/null 3>&-
    code=$?
    cat /run/agent.out >&3
    echo "__END__ $code" >&3
done
"""
_FILES = {
    "etc/hostname": "web1\n",
    "etc/hosts": "127.0.0.1 localhost web1\n",
    "etc/resolv.conf": "",
    "etc/fstab": "/dev/nvme0n1 / ext4 defaults 0 0\n",
    "usr/local/sbin/agent": _AGENT,
    "etc/systemd/system/agent.service": "[Unit]\nAfter=multi-user.target\n"
    "[Service]\nExecStart=/bin/bash /usr/local/sbin/agent\n[Install]\nWantedBy=multi-user.target\n",
}


def debian_mirror():
    """Return the address from which this machine's apt gets Debian's packages."""
    listing = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    return subprocess.run(listing, check=True, capture_output=True, text=True).stdout.split()[0]


def base_system(suite):
    """Return a folder with Debian's files in `root`, and a kernel. Later runs use it again."""
    name = f"scuttled-guest-{suite}-{hashlib.sha256(_BUILD.encode()).hexdigest()[:8]}"
    folder = Path(tempfile.gettempdir(), name)
    assert not folder.exists() or folder.lstat().st_uid == 0, f"another user has made {folder}"
    if not (folder / "vmlinuz").exists():
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(mode=0o700)
        script = ["unshare", "--mount", "bash", "-ec", _BUILD, "build", suite, debian_mirror()]
        subprocess.run(script, cwd=folder, check=True)
    return folder


class Guest:
    """One machine. Until it boots, its files are in `root`."""

    def __init__(self, suite, folder):
        self._base = base_system(suite)
        self._folder = folder
        self._qemu = None
        self.root = folder / "root"
        subprocess.run(["cp", "-a", self._base / "root", self.root], check=True)
        self.write(_FILES)
        self.prepare(
            "systemctl enable agent\n"
            "systemctl mask serial-getty@ttyS0 getty@tty1 getty-static ldconfig systemd-hwdb-update"
        )

    def write(self, files):
        for name, text in files.items():
            (self.root / name).parent.mkdir(parents=True, exist_ok=True)
            (self.root / name).write_text(text)

    def prepare(self, script):
        """Run a script in the home of root before the boot, which is much faster than after it."""
        environ = {"PATH": "/usr/local/bin:/usr/sbin:/usr/bin", "HOME": "/root"}
        command = ["unshare", "--net", "chroot", self.root, "bash", "-ec", f"cd\n{script}"]
        subprocess.run(command, env=environ, check=True)

    @contextmanager
    def booted(self):
        """Run the machine during the block, and then print the end of its journal."""
        disk = self._folder / "disk"
        subprocess.run(["mke2fs", "-q", "-t", "ext4", "-d", self.root, disk, "4G"], check=True)
        shutil.rmtree(self.root)
        kernel_options = "root=/dev/nvme0n1 rw console=ttyS0 mitigations=off quiet"
        command = [
            *"qemu-system-x86_64 -accel tcg -cpu qemu64 -m 2048 -nodefaults -display none".split(),
            *("-kernel", self._base / "vmlinuz"),
            *("-append", f"{kernel_options} systemd.default_timeout_start_sec={PATIENCE_S}"),
            *("-drive", "file=disk,format=raw,if=none,id=disk,cache=unsafe"),
            *("-device", "nvme,drive=disk,serial=1", "-serial", "file:console", "-serial", "stdio"),
        ]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
        with subprocess.Popen(command, cwd=self._folder, **pipes) as self._qemu:
            try:
                self._answer()
                yield
                self.attempt("journalctl --no-pager -n 120")
            finally:
                self._qemu.kill()
                disk.unlink()

    def attempt(self, script):
        """Run a script as root, up to its first error. Returns its exit code and all its output."""
        self._qemu.stdin.write(base64.b64encode(script.encode()) + b"\n")
        code, output = self._answer()
        print(f"# {script.strip()}\n{output}", end=f"[{code}]\n" if code else "", flush=True)
        return code, output

    def run(self, script):
        """Run a script that has to succeed, and return its output."""
        code, output = self.attempt(script)
        assert code == 0, f"{script}\n{output}"
        return output.strip()

    def reboot(self):
        """Returns when all units of the next boot have started."""
        self.run("systemd-run --on-active=1 --timer-property=AccuracySec=1 systemctl reboot")
        self._answer()

    def _answer(self):
        received = b""
        while not (end := re.search(rb"__END__ (\d+)\r?\n", received)):
            is_ready = select.select([self._qemu.stdout], [], [], PATIENCE_S)[0]
            data = os.read(self._qemu.stdout.fileno(), 1 << 16) if is_ready else b""
            if not data:
                self._qemu.kill()
                raise AssertionError((self._folder / "console").read_text("utf-8", "replace"))
            received += data
        return int(end[1]), received[: end.start()].decode("utf-8", "replace")
