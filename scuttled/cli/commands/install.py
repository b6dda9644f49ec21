"""`scuttled install`: installs units, configuration, manual pages and completions."""

import hashlib
import json
import os
import re
import stat
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from shlex import quote
from typing import NamedTuple

import click

from scuttled.cli import output
from scuttled.cli.cli import cli
from scuttled.cli.commands.completion import SCRIPTS
from scuttled.cli.declaration import command, option
from scuttled.cli.settings import Settings
from scuttled.errors import CantCreate, Refused
from scuttled.version import __version__
from scuttled.whole_file import replacing, temporary_path

# --- writing and removing ---
#
# A ledger records which files scuttled installed. For each path it holds the checksums of all
# versions ever written there. It is saved before the files are written, so an interrupted run can
# be completed or removed later. A file whose checksum is not in the ledger was edited or belongs
# to another program, and is left alone.

LEDGER = "installed.json"
FILE_MODE = 0o644  # regardless of the umask, since systemd, man and other users' shells read them
FOLDER_MODE = 0o755
CHANGED = "changed, or not installed by scuttled"


class FileResult(NamedTuple):
    """What happened to one file. `reason` says why a file was kept that should have changed."""

    state: str  # created, replaced, kept, removed
    path: Path
    reason: str = ""


def sync_files(
    files: Mapping[Path, str], ledger: Path, roots: Sequence[Path]
) -> Iterator[FileResult]:
    """Install `files`, and remove all other files that earlier runs have installed.

    Yields what happened to each file. Changed files are kept, and belong to the user from then on.
    Without `files`, the ledger is removed, too, and the folders that were created. Raises
    CantCreate at the first file that fails; what was done before stays.
    """
    written, folders = _read_ledger(ledger, roots)

    def save_ledger() -> None:
        known = {name: sorted(sums) for name, sums in written.items()}
        text = json.dumps({"v": 1, "files": known, "folders": folders}, indent=1)
        with _as_cant_create(ledger):
            _write(ledger, f"{text}\n")

    obsolete = sorted(written.keys() - set(map(str, files)))

    # Record in the ledger what is about to be written.
    if files:
        for path, text in files.items():
            with _as_cant_create(path):
                checksum = _file_checksum(path)
            if checksum is None or checksum in written.get(str(path), ()):
                written.setdefault(str(path), set()).add(_checksum(text.encode()))
        for path in (ledger, *files):
            folders += [folder for folder in _missing_folders(path.parent) if folder not in folders]
        save_ledger()

    # Write the files that are missing or outdated.
    for path, text in files.items():
        with _as_cant_create(path):
            checksum = _file_checksum(path)
            if checksum == _checksum(text.encode()):
                result = FileResult("kept", path)
            elif checksum is None or checksum in written.get(str(path), ()):
                _write(path, text)
                result = FileResult("replaced" if checksum else "created", path)
            else:
                result = FileResult("kept", path, CHANGED)
        yield result

    # Remove the files that are no longer wanted, unless they were edited.
    for name in obsolete:
        path = Path(name)
        known_checksums = written.pop(name)
        with _as_cant_create(path):
            with suppress(FileNotFoundError, NotADirectoryError):
                os.unlink(temporary_path(path))
            checksum = _file_checksum(path)
            if checksum in known_checksums:
                path.unlink()
        if checksum in known_checksums:
            yield FileResult("removed", path)
        elif checksum is not None:
            yield FileResult("kept", path, CHANGED)
    if files:
        save_ledger()
        return

    # Nothing is installed any more.
    with _as_cant_create(ledger):
        ledger.unlink(missing_ok=True)
    for folder in sorted(folders, key=len, reverse=True):
        with suppress(OSError):  # it has other files, or is gone
            os.rmdir(folder)


def _read_ledger(ledger: Path, roots: Sequence[Path]) -> tuple[dict[str, set[str]], list[str]]:
    """Return the checksums of all versions that were ever written, by path, and created folders.

    Raises CantCreate if the ledger is damaged, since it is then unknown which files are ours, and
    if it lists a path outside `roots`: it may be forged.
    """
    with _as_cant_create(ledger):
        try:
            data = ledger.read_bytes()
        except FileNotFoundError:
            return {}, []
    try:
        content = json.loads(data)
        written = {str(name): set(map(str, sums)) for name, sums in content["files"].items()}
        folders = [str(folder) for folder in content["folders"]]
    except (ValueError, KeyError, TypeError, AttributeError, RecursionError):
        raise CantCreate(
            f"{ledger} is damaged: the list of installed files is lost",
            hint=f"check its content, then: rm {quote(str(ledger))}",
        ) from None
    for path in written:
        inside = any(Path(path).is_relative_to(root) for root in roots)
        if not inside or path != os.path.normpath(path):
            raise CantCreate(f"{ledger} lists {path!r:.200}, which scuttled does not install")
    return written, folders


def _write(path: Path, text: str) -> None:
    for folder in reversed(list(_missing_folders(path.parent))):
        os.mkdir(folder)
        os.chmod(folder, FOLDER_MODE)
    with replacing(path) as file:
        file.write(text.encode())
        os.fchmod(file.fileno(), FILE_MODE)


def _file_checksum(path: Path) -> str | None:
    """Return the checksum of a file; None if it does not exist, "" if it is no regular file."""
    try:
        is_file = stat.S_ISREG(path.lstat().st_mode)
    except (FileNotFoundError, NotADirectoryError):
        return None
    return _checksum(path.read_bytes()) if is_file else ""


def _checksum(text: bytes) -> str:
    return hashlib.sha256(text).hexdigest()


def _missing_folders(folder: Path) -> Iterator[str]:
    """Yield `folder` and its parents, up to the first that exists."""
    while not os.path.lexists(folder):
        yield str(folder)
        folder = folder.parent


@contextmanager
def _as_cant_create(path: Path) -> Iterator[None]:
    """Turn an OSError in the block into a CantCreate that says what failed at `path`, and why."""
    try:
        yield
    except OSError as error:
        at = f" ({error.filename})" if error.filename not in (None, str(path)) else ""
        hint = "fix this, then run the command again: it continues where it stopped"
        if isinstance(error, PermissionError) and not path.is_relative_to(os.path.expanduser("~")):
            hint = "as root (sudo), or for this user only: scuttled install --user"
        message = f"can't install or remove {path}: {error.strerror or error}{at}"
        raise CantCreate(message, hint=hint) from error


# --- manual pages ---
#
# scuttled(1) is made from the help of all commands, and scuttled.toml(5) from the default file, so
# that they always match the program. They are written in roff with the macros of man(7), which
# every `man` supports.

# Two spaces separate a term and its description.
_TABLES = """
EXIT STATUS
0  success: done, found, true
1  no: not found, condition not met, degraded
2  usage
65  bad data
66  no such file
69  the daemon is not reachable, or an extra is not installed
70  a bug
73  a file or socket could not be created
74  can't write to the disk
75  timed out
76  client and daemon share no protocol
77  not permitted
78  bad configuration
128 and more  ended by a signal: 130 by Ctrl-C, 129 by SIGHUP, 143 by SIGTERM
ENVIRONMENT
SCUTTLED_MODEL, SCUTTLED_SOCKET, SCUTTLED_TIMEOUT  defaults of the options with these names
SCUTTLED_OUTPUT  auto, table, plain or json
SCUTTLED_CONFIG  the configuration file of the daemon
NO_COLOR  no colour in tables
FILES
/etc/scuttled/scuttled.toml, ~/.config/scuttled/scuttled.toml  the configuration
/var/lib/scuttled, ~/.local/state/scuttled  the state of a service, and of a user's daemon
/run/scuttled/control.sock, $XDG_RUNTIME_DIR/scuttled/control.sock  the control socket
"""
_WIDTH = 73  # of a terminal with 80 columns, where man(1) indents text by 7
_GLYPHS = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", "^": r"\(ha", "~": r"\(ti"}


def commands_page(cli: click.Group) -> str:
    """Return scuttled(1): the help of the program and of every command, as --help shows it."""
    root = click.Context(cli, info_name="scuttled", terminal_width=_WIDTH, **cli.context_settings)
    summary = (cli.help or "").partition("\n")[0].rstrip(".")
    lines = [
        *_page_header("scuttled", 1, summary[:1].lower() + summary[1:]),
        *_preformatted(cli.get_help(root)),
        ".SH COMMANDS",
        *_command_sections(cli, root),
    ]
    for row in _TABLES.strip().splitlines():
        term, _, text = row.partition("  ")
        lines += [".TP", rf"\fB{_roff(term)}\fR", _roff(text)] if text else [f".SH {term}"]
    lines += [".SH SEE ALSO", ".BR scuttled.toml (5),", "and the documentation:"]
    lines += [".B scuttled help"]
    return "\n".join(lines) + "\n"


def _command_sections(group: click.Group, ctx: click.Context) -> Iterator[str]:
    """Yield the commands of a group, each followed by its subcommands."""
    for name in group.list_commands(ctx):
        command = group.get_command(ctx, name)
        assert command is not None
        sub_ctx = click.Context(command, info_name=name, parent=ctx)
        yield f".SS {_roff(sub_ctx.command_path)}"
        yield from _preformatted(command.get_help(sub_ctx))
        if isinstance(command, click.Group):
            yield from _command_sections(command, sub_ctx)


def _preformatted(text: str) -> Iterator[str]:
    """Yield `text` as a block in which roff neither joins nor wraps lines."""
    yield from (".nf", *map(_roff, text.splitlines()), ".fi")


def configuration_page(template: str) -> str:
    """Return scuttled.toml(5): every setting with its default, flag and variable.

    The default file has blocks of comments, each above the settings that it describes.
    """
    lines = _page_header("scuttled.toml", 5, "configuration of a scuttled daemon")
    for block in template.strip().split("\n\n"):
        rows = block.splitlines()
        settings = [row for row in rows if not row.startswith("#")]
        if settings and settings[0].startswith("["):
            lines.append(f".SH {settings.pop(0).strip('[]').upper()}")
        lines.append(".TP" if settings else ".PP")
        lines += [rf"\fB{_roff(', '.join(settings))}\fR"] if settings else []
        for row in rows:
            text = row.removeprefix("#").strip()
            if row.startswith("#     "):  # an example, or the option and variable of the setting
                lines += [".br", _roff(text)]
            elif row.startswith("#"):
                text, _, remark = text.partition("  ")
                lines += [_roff(text) or ".sp", *([".br", _roff(remark.strip())] if remark else [])]
    paths = "/etc/scuttled/scuttled.toml, ~/.config/scuttled/scuttled.toml"
    lines += [".SH FILES", _roff(paths)]
    lines += [".SH SEE ALSO", ".BR scuttled (1)"]
    return "\n".join(lines) + "\n"


def _page_header(name: str, section: int, summary: str) -> list[str]:
    """Return the title. Hyphenation is off, so that options and settings can be searched for."""
    return [
        f'.TH "{_roff(name.upper())}" "{section}" "" "scuttled {__version__}"\n.nh\n.ad l',
        *(".SH NAME", rf"{_roff(name)} \- {_roff(summary)}", ".SH DESCRIPTION"),
    ]


def _roff(text: str) -> str:
    """Return a line that roff prints literally, without any request or escape in it."""
    text = " ".join(text.split("\n"))
    escaped = "".join(_GLYPHS.get(char, char) for char in text)
    return rf"\&{escaped}" if escaped.startswith((".", r"\(aq")) else escaped


# --- where files are installed ---
#
# For the system: below a prefix, /usr/local by default. For a user: in the XDG directories.

SYSTEM_PREFIX = Path("/usr/local")
# The units hide these folders with ProtectHome= and PrivateTmp=.
HIDDEN_FROM_SERVICES = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108

_PACKAGED = Path(__file__).parents[2] / "systemd"
_IN_REPOSITORY = Path(__file__).parents[3] / "systemd"
_PROGRAM = re.compile(r"(?m)^ExecStart=\S+")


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
        text = _PROGRAM.sub(lambda _: f"ExecStart={program}", unit.read_text("utf-8"))
        texts[layout.units / unit.name] = text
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
    """Raise CantCreate if the program is in a cache, as one that `uvx` or `pipx run` starts.

    Units that start it would fail once the cache is cleaned.
    """
    from importlib.metadata import PackageNotFoundError, distribution

    if "virtualenvs" in executable.parts:  # poetry keeps these in its cache for good
        return
    # Start above the program's virtual environment, since uv tags each of those as a cache.
    for folder in executable.parents[2:]:
        if folder.name != ".cache" and not (folder / "CACHEDIR.TAG").exists():
            continue
        # What pip needs to install this package again, with the extra that the README names: its
        # name on an index, or the file or URL that it was installed from.
        try:
            source = json.loads(distribution("scuttled").read_text("direct_url.json") or "{}")
        except (PackageNotFoundError, ValueError):
            source = {}
        vcs = source.get("vcs_info", {}).get("vcs")
        url = f"{vcs}+{source['url']}" if vcs else source.get("url")
        package = quote(f"scuttled[secure] @ {url}" if url else "scuttled[secure]")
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


# --- the command ---


@command("install")
def install(
    settings: Settings,
    user: bool = option("--user", "Install for this user only, in ~/.config and ~/.local."),
    prefix: str | None = option(
        "--prefix P", "Install below P [/usr/local]; with --user, the home."
    ),
    remove: bool = option("--remove", "Remove installed files that are unchanged."),
) -> None:
    """Install units, configuration, man pages and completions.

    Lists each path as created, replaced or kept. Files that someone has changed are never replaced
    or removed. The units start the same program that this command was run as. Nothing is started,
    enabled or reloaded; the command for that is shown at the end. The configuration is
    /etc/scuttled/scuttled.toml, or P/etc/scuttled/scuttled.toml below another prefix. In a pipe:
    lines of STATE PATH REASON.

    Examples:
        scuttled install --prefix ./packaged
        scuttled install --prefix ./packaged --remove
        scuttled install --user
        scuttled install --user --remove
    """
    root = Path(prefix).absolute().resolve() if prefix else None
    if user:
        layout = user_layout(root, settings.environ)
    else:
        layout = system_layout(root)
    if remove:
        if enabled := sorted({link.name for link in layout.enabled.glob("*.wants/scuttled*")}):
            disable = "systemctl --user disable --now" if user else "systemctl disable --now"
            raise Refused(
                f"nothing removed: {', '.join(enabled)} would still start at the next boot",
                hint=f"{disable} {' '.join(enabled)}",
            )
        texts = {}
    else:
        executable = called_program()
        if root is None:
            if not user:
                check_accessible(executable)
            check_not_cached(executable)
        texts = files(layout, executable)
    count = 0
    # Each file is reported at once, so that an error comes after the files that are done.
    for state, path, reason in sync_files(texts, layout.package_data / LEDGER, layout.roots):
        count += 1
        fields = {"state": state, "path": str(path), "reason": reason}
        message = f"{state:<8}  {path}{reason and f'  ({reason})'}"
        settings.show_one(message, fields.values(), fields)
    output.flush()
    if not count:
        settings.say(f"scuttled: nothing is installed there ({layout.package_data} lists no files)")
    if root is None and not remove:
        start = "systemctl --user daemon-reload && systemctl --user enable --now scuttled"
        if not user:
            start = "systemd-sysusers && systemctl daemon-reload"
            start += " && systemctl enable --now scuttled.socket scuttled"
        settings.say(f"hint: {start}")
