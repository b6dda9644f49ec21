"""Runner of the configuration's rules: files and commands that follow the state.

Each rule is a separate process that runs the same command as a person would: `scuttled render` or
`scuttled watch`. So a slow template or command does not affect gossip. A process that ends is
started again after a pause that grows. Its output goes to the log. `status` shows a problem for
each file that can't be written.
"""

import hashlib
import logging
from collections.abc import Iterable
from functools import partial
from pathlib import Path

import trio

from scuttled.backoff import Backoff
from scuttled.config.settings import Config, OnRule, RenderRule, for_sh
from scuttled.environment import Environment
from scuttled.errors import CANTCREAT
from scuttled.membership.notices import Problem
from scuttled.strict_json import read_object

logger = logging.getLogger(__name__)

PAUSE_MIN_S = 1.0  # before a process that ended is started again; the pause doubles
PAUSE_MAX_S = 300.0
STEADY_S = 60.0  # after a run of this length, the next pause is short again
# Folder of the state directory with one cursor file per `[[on]]` rule: how far changes and events
# were handled.
PLACES = "on"

Rule = RenderRule | OnRule


class RuleRunner:
    """The rules that are in force, their processes and their failures."""

    def __init__(self, config: Config, environment: Environment) -> None:
        self._socket = config.socket
        self._places = None if config.memory else Path(config.data) / PLACES
        self._wanted: tuple[Rule, ...] = (*config.render, *config.on)
        self._environment = environment
        self._nursery: trio.Nursery | None = None  # None until `keep_running`
        self._running: dict[Rule, trio.CancelScope] = {}
        self._failures: dict[Rule, tuple[str, str]] = {}  # message and hint

    async def keep_running(self) -> None:
        """Run the rules for ever. When cancelled, end all processes and wait for them."""
        self._tidy_places(self._wanted)
        async with trio.open_nursery() as self._nursery:
            self._adjust()
            await trio.sleep_forever()

    def follow(self, renders: Iterable[RenderRule], ons: Iterable[OnRule]) -> None:
        """Replace the rules. Processes of rules that did not change go on."""
        self._wanted = (*renders, *ons)
        if self._nursery is not None:
            self._tidy_places(self._running)
            self._adjust()

    def problems(self) -> list[Problem]:
        """Return a problem for each rule that currently fails."""
        return [
            Problem("rule", f"{rule}: {message}", hint, about=str(rule))
            for rule, (message, hint) in self._failures.items()
            if rule in self._wanted
        ]

    def _adjust(self) -> None:
        """Stop rules that are no longer wanted, and start new ones."""
        assert self._nursery is not None
        for rule in self._running.keys() - set(self._wanted):
            self._running[rule].cancel()
        for rule in self._wanted:
            if rule not in self._running:
                self._running[rule] = trio.CancelScope()
                self._nursery.start_soon(self._keep, rule, self._running[rule])

    async def _keep(self, rule: Rule, scope: trio.CancelScope) -> None:
        """Run the process of one rule, which should not end, again and again, until `scope` is
        cancelled."""
        backoff = Backoff(PAUSE_MIN_S, PAUSE_MAX_S)
        with scope:
            while True:
                self._failures.pop(rule, None)
                began_s = trio.current_time()
                if isinstance(rule, RenderRule):
                    args = rule.arguments()
                else:
                    args = rule.arguments(str(self._places / _name(rule)) if self._places else "")
                try:
                    code = await self._environment.run_scuttled(
                        ["--socket", self._socket, *args], partial(self._read_line, rule)
                    )
                    why = f"exited with code {code}"
                except* (OSError, RuntimeError) as group:  # RuntimeError: no thread
                    why = f"can't start: {group.exceptions[0]}"
                if trio.current_time() - began_s >= STEADY_S:
                    backoff.reset()
                pause_s = backoff.next_s()
                logger.warning("%s: %s; restarting in %.0f s", rule, why, pause_s)
                self._failures.setdefault(rule, (why, "scuttled logs"))
                await trio.sleep(pause_s)
        del self._running[rule]
        self._failures.pop(rule, None)
        self._adjust()  # the rule may be configured again by now

    def _tidy_places(self, known: Iterable[Rule]) -> None:
        """Delete the cursor files of rules that are not in `known`. Such a rule starts over if it
        is configured again."""
        if self._places is None:
            return
        names = {_name(rule) for rule in known if isinstance(rule, OnRule)}
        try:
            if any(isinstance(rule, OnRule) for rule in self._wanted):
                self._places.mkdir(mode=0o700, exist_ok=True)
            for path in self._places.glob("*"):
                if path.name not in names:
                    path.unlink()
        except OSError as error:  # a rule that needs such a file reports the error, too
            logger.warning("can't clean up %s: %s", self._places, error.strerror)

    # --- output of the processes ---

    def _read_line(self, rule: Rule, is_error: bool, line: str) -> None:
        """Log a line that the process of `rule` wrote, or update the state of the rule from it."""
        fields = read_object(line)
        if "v" not in fields:  # the output of a user's command, which may be JSON, too
            fields = {}
        message = str(fields.get("message"))
        hint = str(fields.get("hint", ""))
        has_ended = is_error and "code" in fields
        if isinstance(rule, RenderRule):
            is_about_rule = fields.get("path") == rule.dest
            is_failure = has_ended
            if fields.get("code") == CANTCREAT:  # units and owners of folders restrict the service
                hint = hint or "scuttled help permissions"
        else:  # it may also be an error of a command that the rule has run
            is_about_rule = fields.get("run") == for_sh(rule.run)
            is_failure = False
        result = fields.get("result") if is_about_rule else None
        if result in ("written", "unchanged", "over"):
            self._failures.pop(rule, None)
            if result == "written":
                logger.info("%s: written", rule)
        elif is_failure or result in ("failed", "long"):
            self._failures[rule] = (message, hint)
            logger.warning("%s: %s", rule, message)
        elif has_ended:
            logger.warning("%s: %s (hint: %s)", rule, message, hint or "scuttled logs")
        elif line:
            log = logger.warning if is_error else logger.info
            log("%s: %s", rule, line.removeprefix("scuttled: "))


def _name(rule: OnRule) -> str:
    """Return the name of the rule's cursor file. A rule that changes gets another one, so it starts
    over."""
    heard = (rule.model, rule.keys, rule.events, rule.run)
    return hashlib.sha256(repr(heard).encode()).hexdigest()[:16]
