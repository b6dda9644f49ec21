"""`scuttled render`: keeps a file up to date with the state, from a template (tools/render)."""

import os
import random
from functools import partial
from typing import TYPE_CHECKING

from scuttled.api.standing import Standing
from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import argument, command, option, seconds
from scuttled.config.settings import parse_mode, parse_settle
from scuttled.errors import ScuttledError, UsageError, not_installed
from scuttled.tools.files import is_standard_output
from scuttled.tools.render.loop import Outcome, RenderLoop, render_once
from scuttled.tools.render.rendered_file import RenderedFile
from scuttled.tools.render.schedule import Debounce
from scuttled.tools.signals import DeferredSignals
from scuttled.tools.state import Need, require_state
from scuttled.util.formatting import printable

if TYPE_CHECKING:
    from scuttled.tools.render.template import StateTemplate

_ID_MAX = 2**32 - 2  # of users and groups; to chown(2), the next number is -1


def parse_owner(text: str) -> tuple[int, int]:
    """Return the ids of USER, USER:GROUP or :GROUP, given as names or numbers; -1 if omitted."""
    import grp
    import pwd

    user, _, group = text.partition(":")
    uid = gid = -1
    try:
        if user:
            uid = int(user) if user.isdecimal() else pwd.getpwnam(user).pw_uid
        if group:
            gid = int(group) if group.isdecimal() else grp.getgrnam(group).gr_gid
    except KeyError:
        missing = "group" if uid != -1 or not user else "user"
        raise UsageError(f"invalid --owner {text!r:.80}: no such {missing}") from None
    if max(uid, gid) > _ID_MAX:
        raise UsageError(f"invalid --owner {text!r:.80} (largest id: {_ID_MAX})")
    return uid, gid


@command("render", dashes=1, runs_command=True, no_batch="it runs until it is stopped")
def render(
    invocation: Invocation,
    template: str = argument("TEMPLATE", complete="files"),
    dest: str = argument("DEST", complete="files"),
    check: str = option(
        "--check CMD", "Shell command that has to accept the new file.", default=""
    ),
    once: bool = option("--once", "Render once, and exit."),
    dry_run: bool = option("--dry-run", "Show what would change, and change nothing."),
    mode: int | None = option("--mode MODE", "Mode of DEST [unchanged; 0644 if new].", parse_mode),
    owner: str = option("--owner USER[:GROUP]", "Owner of DEST [unchanged].", default=""),
    backup: bool = option("--backup", "Keep the previous file as DEST.bak."),
    settle: tuple[float, float] = option(
        "--settle D[:MAX]",
        "Render after D without changes, at most after MAX [200ms:2s].",
        parse_settle,
        default=(0.2, 2.0),
    ),
    splay_s: float = option(
        "--splay D",
        "Wait a random time up to D first, so that machines do not all reload at once.",
        seconds,
        default=0.0,
    ),
    command_s: float = option(
        "--command-timeout D", "Time limit for each command [30s].", seconds, default=30.0
    ),
) -> None:
    """Keep a file up to date from a template.

    TEMPLATE is a jinja2 template that reads keys, services and members: get("motd"), items("app/"),
    services("web") and more, see `scuttled help render`. When one of them changes and the text of
    DEST with it, DEST is replaced as a whole, and CMD is run, such as `nginx -s reload`. A DEST of
    - writes to standard output, once. A pipe, a device or /dev/stdout receives each new text.

    If the check or CMD fails, the old file is restored, CMD is run again with it, and the reason is
    reported. The next attempt follows when the text changes, or some time later. A check that
    contains {}, such as 'haproxy -c -f {}', tests the new file before it replaces the old one. A
    check without it, such as 'nginx -t', is run afterwards.

    If the daemon restarts, `render` waits for it, and keeps DEST until it is ready. With
    --once it exits with 65 if the template, the state or the new file is invalid, with 73 if DEST
    cannot be written, and with 75 if the daemon has lost its database and finds no peer, or
    never had the data that is in DEST. Requires the extra `render`.

    Examples:
        echo 'server {{ get("svc/web", "10.0.0.1:80") }};' > web.j2
        scuttled render web.j2 -
        scuttled render web.j2 web.conf --dry-run
        scuttled render web.j2 web.conf --once --check 'test -s {}' -- cat web.conf
        scuttled help render
    """
    source = _load_template(invocation, template)
    if dest == "-":  # works even if the user of --owner does not exist
        _preview(invocation, source, dest, fails_if_lost=once)
        return
    uid, gid = parse_owner(owner)
    file = RenderedFile(
        dest,
        invocation,
        DeferredSignals(),
        output.say,
        mode=mode,
        uid=uid,
        gid=gid,
        check=check,
        argv=invocation.argv,
        keeps_backup=backup,
        command_s=command_s,
    )
    if os.path.isfile(dest) and os.path.realpath(dest) == os.path.realpath(source.path):
        raise UsageError(f"{dest} is the template itself")
    report = partial(_report, invocation, file.path)
    if dry_run:
        _preview(invocation, source, file.path, file.read())
    elif once:
        report(render_once(source, file))
    else:
        debounce = Debounce(*settle, partial(random.uniform, 0, splay_s))
        RenderLoop(source, file, debounce, report).run()


def _load_template(invocation: Invocation, path: str) -> "StateTemplate":
    """Load a template; "-" is standard input. Raises Unavailable if the extra is missing."""
    try:
        from scuttled.tools.render.template import StateTemplate
    except ModuleNotFoundError as error:
        if error.name not in ("jinja2", "markupsafe"):
            raise
        raise not_installed("rendering templates", "render", lacking=error.name) from None
    return StateTemplate(path, model=invocation.model, environ=invocation.environ)


def _preview(
    invocation: Invocation,
    template: "StateTemplate",
    path: str,
    current: bytes | None = None,
    *,
    fails_if_lost: bool = False,
) -> None:
    """Write the rendered text if `path` is "-", else its diff against the `current` content."""
    with invocation.connect() as client:
        require_state(
            client,
            invocation,
            Need.ANY,
            undone="nothing was rendered",
            would_lose=lambda readiness: fails_if_lost and readiness.standing is Standing.LOST,
        )
        rendered = template.render(client)
    if path == "-":
        content = rendered
        fields = {"text": content.decode("utf-8", "replace")}
    else:
        from scuttled.tools.render.unified_diff import unified_diff  # slow to import

        content = unified_diff(path, current, rendered)
        result = "unchanged" if rendered == current else "would be written"
        fields = {"result": result, "diff": content.decode("utf-8", "replace")}
    if invocation.json:
        output.emit({"path": path, **fields})
    else:
        output.write(printable(content) if invocation.form == "table" else content)
    output.flush()
    if rendered == current:
        invocation.say(f"{path} would not change")


def _report(invocation: Invocation, path: str, outcome: Outcome) -> None:
    """Report that a file is written or unchanged, or why it is not."""
    result = "written" if outcome else "unchanged"
    if invocation.json and not is_standard_output(path):
        fields: dict[str, object] = {"path": path, "result": result}
        if isinstance(outcome, ScuttledError):
            fields |= {"result": "failed", **outcome.fields}
        output.emit(fields)
        output.flush()
    elif isinstance(outcome, ScuttledError):
        invocation.report(outcome)
    elif outcome or invocation.verbose or output.stderr_is_tty():
        invocation.say(f"{path} {result}")
