"""What a node reports to its operator: notices, which the daemon logs, and problems, which last."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from scuttled.core.replica.scuttlebutt import Received, Scuttlebutt
from scuttled.core.replica.update import TICKS_PER_MS, Source, source_text, timestamp_of
from scuttled.util.instant import Instant
from scuttled.util.report_once import ReportOnce
from scuttled.util.units import counted, format_duration

NOTICES_MAX = 100  # messages of each kind that wait to be logged
NAMED_MAX = 5  # models named in one message
REPEAT_S = 60.0  # between two messages about rejected updates of one model
REJECTIONS_MAX = 1000  # pairs of sender and model for which that time is remembered


class Notices:
    """Messages that wait to be logged, since the pure core does no I/O."""

    def __init__(self) -> None:
        self.warnings: list[str] = []  # for the log level WARNING
        self.infos: list[str] = []  # for the log level INFO
        # Number of updates taken over, by peer and model.
        self._taken: dict[str, dict[str, int]] = {}
        # Rejected updates, by their sender and model.
        self._rejections = ReportOnce[tuple[str, str]](tuple, REJECTIONS_MAX, repeat_s=REPEAT_S)

    def __bool__(self) -> bool:
        return bool(self.warnings or self.infos)

    def warn(self, message: str) -> None:
        if len(self.warnings) < NOTICES_MAX:
            self.warnings.append(message)

    def info(self, message: str) -> None:
        if len(self.infos) < NOTICES_MAX:
            self.infos.append(message)

    def clear(self) -> None:
        """Remove all messages, because they were logged."""
        self.warnings.clear()
        self.infos.clear()

    def took_over(self, peer: str, model: str, updates: int) -> None:
        """Record that this node had nothing of a model, and took over a peer's whole state."""
        self._taken.setdefault(peer, {})[model] = updates

    def report_taken(self) -> None:
        """Report the states that were taken over, with one message for each peer."""
        for peer, models in self._taken.items():
            summary = ", ".join(f"{name} ({counted(n, 'update')})" for name, n in models.items())
            if len(models) > NAMED_MAX:
                summary = f"{len(models):,} models, {sum(models.values()):,} updates"
            self.info(f"took over the initial state from {peer}: {summary}")
        self._taken.clear()

    def rejected(
        self,
        peer: str,
        model: Scuttlebutt,
        received: Received,
        name_of: Callable[[Source], str],
        limit_ms: int,
        now: Instant,
    ) -> None:
        """Warn about updates that could not be verified, or are stamped too far ahead (I9)."""
        is_due = partial(self._rejections.is_due, now_s=now.mono_s)
        if received.unverified and is_due((peer, model.name)):
            causes = sorted(received.unverified.items())
            message = ", ".join(f"{count} {cause}" for cause, count in causes)
            self.warn(f"rejected updates in {model.name} from {peer}: {message}")
        if received.refused and not model.is_system and is_due(("", model.name)):
            source, stamp = min(received.future.items(), key=lambda item: item[1])
            ahead_ms = timestamp_of(stamp) // TICKS_PER_MS - now.wall_ms
            self.warn(
                f"postponed {counted(received.refused, 'update')} of "
                f"{name_of(source) or source_text(source)} in {model.name}, stamped "
                f"{format_duration(ahead_ms / 1000)} ahead of this node's clock "
                f"(allowed: {format_duration(limit_ms / 1000)})"
            )


class Problem(NamedTuple):
    """Something that is wrong with this node, or with others as this node sees them.

    `status` shows problems, `status --check` exits with 1 while there are any, and the log has each
    once. A problem is identified by `code` and `about`, never by its text, which contains numbers
    that change.
    """

    code: str  # for programs: disk, alone, peer, ...
    message: str
    hint: str = ""  # what helps, if possible a command
    about: str = ""  # a peer or a model; distinguishes problems of one code
