"""`scuttled install`: installs units, configuration, manual pages and completions."""

import json
import os
import re
import stat
import sys
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from shlex import join, quote
from typing import NamedTuple

from scuttled.cli import output
from scuttled.cli.cli import cli
from scuttled.cli.commands.completion import SCRIPTS
from scuttled.cli.commands.install.ledger import (
    CHANGED,
    LEDGER,
    FileResult,
    as_cant_create,
    installed_paths,
    sync_files,
)
from scuttled.cli.commands.install.manual_pages import commands_page, configuration_page
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import command, option
from scuttled.client import last_start
from scuttled.errors import CantCreate, Refused, UsageError

# --- where files are installed ---
#
# For the system: below a prefix, /usr/local by default. For a user: in the XDG directories.

SYSTEM_PREFIX = Path("/usr/local")
# The units hide these folders with ProtectHome= and PrivateTmp=.
HIDDEN_FROM_SERVICES = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108

_PACKAGED = Path(__file__).parents[3] / "systemd"
_IN_REPOSITORY = Path(__file__).parents[4] / "systemd"
_PROGRAM = re.compile(r"(?<=[= ])/usr/bin/scuttled(?= )")


class Layout(NamedTuple):
    """The folders that one installation writes to."""

    units: Path
    enabled: Path  # where systemctl links enabled units
    sysusers: Path | None  # None for a user, who needs no system account
    config: Path
    data: Path  # .../share: manual pages, completions, and our own folder
    fish: Path
    roots: tuple[Path, ...]  # all files are below one of these

    @property
    def package_data(self) -> Path:
        """The folder share/scuttled, which holds drop-ins and the ledger of installed files."""
        return self.data / "scuttled"


def system_layout(prefix: Path | None) -> Layout:
    """Return the folders for a whole system, below `prefix` or /usr/local."""
    root = prefix or SYSTEM_PREFIX
    etc = Path("/etc") if root in (Path("/usr"), SYSTEM_PREFIX) else root / "etc"
    fish = root / "share" / "fish" / "vendor_completions.d"
    if root == SYSTEM_PREFIX:
        # fish searches /usr/local only if XDG_DATA_DIRS names it, and ssh logins do not set that.
        fish = etc / "fish" / "completions"
    return Layout(
        units=root / "lib" / "systemd" / "system",
        enabled=etc / "systemd" / "system",
        sysusers=root / "lib" / "sysusers.d",
        config=etc / "scuttled",
        data=root / "share",
        fish=fish,
        roots=(root, etc),
    )


def user_layout(prefix: Path | None, environ: Mapping[str, str]) -> Layout:
    """Return the folders for this user. `prefix` replaces the home directory.

    Raises CantCreate if the user has no home directory.
    """
    home = prefix or Path(environ.get("HOME") or os.path.expanduser("~"))
    if not home.is_absolute():
        message = "nothing is installed: HOME is not set, and this user has no home directory"
        raise CantCreate(message)
    # XDG variables count only if they are absolute. Joining such a path to `home` replaces `home`.
    absolute = {} if prefix else {name: path for name, path in environ.items() if path[:1] == "/"}
    config = home / absolute.get("XDG_CONFIG_HOME", ".config")
    data = home / absolute.get("XDG_DATA_HOME", ".local/share")
    return Layout(
        units=config / "systemd" / "user",
        enabled=config / "systemd" / "user",
        sysusers=None,
        config=config / "scuttled",
        data=data,
        fish=config / "fish" / "completions",
        roots=(home, config, data),
    )


def files(layout: Layout, executable: Path) -> dict[Path, str]:
    """Return the text of every file to install, by path. The units start `executable`."""
    from scuttled.config.file import FILE_NAME, template  # slow, and --help imports this module

    source = _PACKAGED if _PACKAGED.is_dir() else _IN_REPOSITORY
    units = source / "user" if layout.sysusers is None else source
    # A % is doubled, since systemd reads it as the beginning of a specifier.
    program = str(executable).replace("\\", r"\\").replace('"', r"\"").replace("%", "%%")
    if re.search(r"[\s'\"\\]", program):
        program = f'"{program}"'

    def written(match: re.Match[str]) -> str:
        is_argument = match.string[match.start() - 1] == " "  # where systemd expands variables
        return program.replace("$", "$$") if is_argument else program

    man = layout.data / "man"
    texts = {
        layout.config / FILE_NAME: template(),
        man / "man1" / "scuttled.1": commands_page(cli),
        man / "man5" / f"{FILE_NAME}.5": configuration_page(template()),
        layout.data / "bash-completion" / "completions" / "scuttled": SCRIPTS["bash"],
        layout.data / "zsh" / "site-functions" / "_scuttled": SCRIPTS["zsh"],
        layout.fish / "scuttled.fish": SCRIPTS["fish"],
    }
    for unit in [*units.glob("*.service"), *units.glob("*.socket")]:
        texts[layout.units / unit.name] = _PROGRAM.sub(written, unit.read_text("utf-8"))
    for drop_in in (source / "drop-ins").glob("*.conf"):
        texts[layout.package_data / "drop-ins" / drop_in.name] = drop_in.read_text("utf-8")
    if layout.sysusers is not None:
        text = (source / "scuttled.sysusers").read_text("utf-8")
        texts[layout.sysusers / "scuttled.conf"] = text
    return dict(sorted(texts.items()))


# --- the program that units start ---


def called_program() -> Path:
    """Return the path of the `scuttled` that runs this process. Raises CantCreate if none does."""
    from shutil import which

    called = Path(sys.argv[0])
    if called.name == "__main__.py":
        called = Path(sys.executable).with_name("scuttled")
    path = which(called) if called.name == "scuttled" else None
    if path is None:
        raise CantCreate(
            f"cannot start {sys.argv[0]!r} from units: its name must be scuttled",
            hint="run it by its path: .venv/bin/scuttled install",
        )
    return Path(os.path.abspath(path))


def check_not_cached(executable: Path) -> None:
    """Raise CantCreate if the program is in a cache, such as that of `uvx` or `pipx run`.

    Units that start it would fail once the cache is cleaned.
    """
    from importlib.metadata import PackageNotFoundError, distribution

    if "virtualenvs" in executable.parts:  # poetry's permanent environments are in its cache
        return
    # Start above the program's virtual environment, since uv tags each of those as a cache.
    for folder in executable.parents[2:]:
        if folder.name != ".cache" and not (folder / "CACHEDIR.TAG").exists():
            continue
        # The hint installs from the same source: a file or URL, or else the package index.
        try:
            source = json.loads(distribution("scuttled").read_text("direct_url.json") or "{}")
        except (PackageNotFoundError, ValueError):
            source = {}
        vcs = source.get("vcs_info", {}).get("vcs")
        url = f"{vcs}+{source['url']}" if vcs else source.get("url")
        package = quote(f"scuttled[standard] @ {url}" if url else "scuttled[standard]")
        tool = "pipx install" if "pipx" in executable.parts else "uv tool install"
        raise CantCreate(
            f"{executable} is in the cache {folder}: units fail once that is cleaned",
            hint=f"{tool} {package} && scuttled install --user",
        )


def check_accessible(executable: Path) -> None:
    """Raise CantCreate if a service, which runs as another user, could not start the program."""
    hint = "install it into /opt/scuttled, or for this user: scuttled install --user"
    real = (Path(os.path.realpath(path)) for path in (executable, sys.executable, __file__))
    needed = [executable, *real]
    folders = [(path, str(folder)) for path in needed for folder in path.parents]
    for path, folder in folders:
        if folder in HIDDEN_FROM_SERVICES:
            message = f"{path} is in {folder}, which system services cannot access"
            raise CantCreate(message, hint=hint)
    for path, folder in folders:
        if not os.stat(folder).st_mode & stat.S_IXOTH:
            message = f"{path}: the user of the service cannot access {folder}"
            if Path(folder).is_relative_to(sys.prefix):  # installed with a umask of 077 or 027
                hint = f"chmod -R a+rX {quote(sys.prefix)}"
            raise CantCreate(message, hint=hint)


# --- enabled and running units ---

SERVICE = "scuttled.service"
SOCKETS = ("scuttled.socket", "scuttled-gossip.socket", "scuttled-dns.socket", "scuttled@*.socket")
LINGERING = Path("/var/lib/systemd/linger")  # has a file for each user whose units run at boot


def run(*command: str, hint: str = "") -> None:
    """Run a program of systemd, which reports on stderr. Raises Refused if it fails."""
    from scuttled.system.children import DEVNULL, Child

    output.flush()
    try:
        # Our stdout has only the list of files.
        code = Child(command, shares_terminal=True, stdout=DEVNULL).wait()
    except OSError as error:
        raise Refused(f"cannot run {command[0]}: {error.strerror}") from None
    if code:
        raise Refused(f"`{join(command)}` failed with exit code {code}", hint=hint)


def is_systemd_running(user: bool, environ: Mapping[str, str]) -> bool:
    """Return whether `systemctl` reaches a manager. It does not while an image is built."""
    if not user:
        return os.path.isdir("/run/systemd/system")
    runtime = environ.get("XDG_RUNTIME_DIR")
    return bool(runtime) and os.path.isdir(f"{runtime}/systemd")


def links_to(layout: Layout, patterns: Sequence[str]) -> list[Path]:
    """Return the links by which the units with these names are enabled."""
    folders = [*layout.enabled.glob("*.wants"), *layout.enabled.glob("*.requires")]
    links = sorted(link for folder in folders for link in folder.glob("*"))  # also broken ones
    return [link for link in links if any(map(link.match, patterns))]


def remove_link(link: Path) -> FileResult:
    """Do what `systemctl disable` does, which fails without a manager or below a prefix."""
    with as_cant_create(link):
        link.unlink()
        if not any(link.parent.iterdir()):
            link.parent.rmdir()
    return FileResult("removed", link)


def release_sockets(layout: Layout) -> Iterator[FileResult]:
    """Take our sockets out of sockets.target, where earlier releases have enabled them, too.

    That target would keep them open when their service is stopped. A socket stays there if its
    service is not enabled, since that is then started on demand.
    """
    for link in links_to(layout, SOCKETS):
        service = f"{link.stem}.service" if "@" in link.name else SERVICE
        if link.parent.name == "sockets.target.wants" and links_to(layout, [service]):
            wanted = layout.enabled / f"{service}.wants" / link.name
            with as_cant_create(link):
                wanted.parent.mkdir(exist_ok=True)
                link.replace(wanted)
            yield FileResult("removed", link)


def start_service(user: bool, systemctl: Sequence[str]) -> None:
    """Enable the service and its sockets, and start or restart it. Raises Refused."""
    if not user:
        run("systemd-sysusers")
    run(*systemctl, "daemon-reload")
    sockets = [] if user else ["scuttled.socket", "scuttled-gossip.socket"]
    run(*systemctl, "enable", *sockets, "scuttled")
    # Not `enable --now`: a socket does not start while its service runs.
    log = join(["journalctl", *systemctl[1:], "-u", "scuttled", "-n", "20"])
    run(*systemctl, "restart", "scuttled", hint=log)
    if user:
        from getpass import getuser

        if not (LINGERING / getuser()).exists():
            hint = join(["sudo", "loginctl", "enable-linger", getuser()])
            run("loginctl", "enable-linger", hint=hint)


# --- the command ---


@command("install")
def install(
    invocation: Invocation,
    user: bool = option("--user", "Install for this user only, in ~/.config and ~/.local."),
    prefix: str | None = option(
        "--prefix P", "Install below P [/usr/local]; with --user, the home."
    ),
    enable: bool = option("--enable", "Also start the service, now and at each boot."),
    remove: bool = option("--remove", "Stop and disable the units; remove unchanged files."),
) -> None:
    """Install units, configuration, man pages and completions.

    Lists each path as created, replaced or kept. Files that someone has changed are never replaced
    or removed. The units start the same program that this command was run as. Nothing is started
    without --enable, which also opens port 7960 for other machines, or with --user turns on
    lingering. The configuration is /etc/scuttled/scuttled.toml, or P/etc/scuttled/scuttled.toml
    below another prefix. In a pipe: lines of STATE PATH REASON.

    Examples:
        scuttled install --prefix ./packaged
        scuttled install --prefix ./packaged --remove
        scuttled install --user
        scuttled install --user --remove
    """
    root = Path(prefix).absolute().resolve() if prefix else None
    layout = user_layout(root, invocation.environ) if user else system_layout(root)
    # Whether the systemd of this machine or user reads these folders.
    is_live = root is None or (not user and layout.enabled == system_layout(None).enabled)
    if enable and remove:
        raise UsageError("--enable cannot be used with --remove")
    if enable and not is_live:
        raise UsageError(f"--enable cannot be used with --prefix: systemd does not read {root}")

    if remove:
        _remove(invocation, layout, user=user, is_live=is_live)
        return

    executable = called_program()
    if root is None or enable:
        if not user:
            check_accessible(executable)
        check_not_cached(executable)
    results = sync_files(files(layout, executable), layout.package_data / LEDGER, layout.roots)
    for _, path, reason in _show(invocation, results):
        if reason == CHANGED and path.suffix == ".socket" and path.is_file():
            if b"StopWhenUnneeded" not in path.read_bytes():
                invocation.say(
                    f"warning: {path} would start a stopped daemon again: add "
                    "StopWhenUnneeded=yes to [Unit], and remove sockets.target from WantedBy="
                )
    _show(invocation, release_sockets(layout))
    if enable:
        start_service(user, _systemctl(user=user))
        invocation.say("scuttled.service is running, and starts at each boot")
    elif root is None:
        invocation.say(f"hint: {_start_hint(layout, user=user)}")


def _start_hint(layout: Layout, *, user: bool) -> str:
    call = join(_systemctl(user=user))
    if links_to(layout, [SERVICE]):
        return f"{call} daemon-reload && {call} restart scuttled"
    start = f"{call} daemon-reload && {call} enable --now scuttled"
    return f"{start} && loginctl enable-linger" if user else f"systemd-sysusers && {start}"


def _remove(invocation: Invocation, layout: Layout, *, user: bool, is_live: bool) -> None:
    """Stop and disable the units, and remove the unchanged files."""
    ledger, systemctl = layout.package_data / LEDGER, _systemctl(user=user)
    paths = [path for path in installed_paths(ledger, layout.roots) if path.exists()]
    units = [path.name.replace("@.", "@*.") for path in paths if path.parent == layout.units]
    is_running = is_live and is_systemd_running(user, invocation.environ)
    if units and is_running:
        run(*systemctl, "stop", *units, hint="" if user else "run it as root (sudo)")
    unlinked = _show(invocation, map(remove_link, links_to(layout, units)))
    if unlinked and is_live and not is_running:
        invocation.say(f"warning: nothing was stopped: {join(systemctl)} reaches no systemd")
    if not _show(invocation, sync_files({}, ledger, layout.roots)):
        folder = layout.package_data
        invocation.note(f"nothing is installed there ({folder} lists no files)")
    if units and is_running:
        run(*systemctl, "daemon-reload")
        # A failed unit would keep the machine "degraded". A pattern may match no unit.
        run(*systemctl, "reset-failed", *(f"{unit}*" for unit in units))
    # Commands must no longer offer to start the unit.
    for socket in invocation.paths() if user and is_live else ():
        if last_start.serve_command([socket]) == join([*systemctl, "start", SERVICE]):
            last_start.remember(socket, [])


def _systemctl(*, user: bool) -> list[str]:
    return ["systemctl", "--user"] if user else ["systemctl"]


def _show(invocation: Invocation, results: Iterable[FileResult]) -> list[FileResult]:
    """Report each file at once, so that an error follows the list of finished files."""
    shown = []
    for result in results:
        state, path, reason = result
        fields = {"state": state, "path": str(path), "reason": reason}
        message = f"{state:<8}  {path}{reason and f'  ({reason})'}"
        invocation.show_one(message, fields.values(), fields)
        shown.append(result)
    output.flush()
    return shown
