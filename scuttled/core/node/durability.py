"""Durability of a node's state: what is on disk, and whether the disk accepts writes.

New updates wake storage. It writes what `for_journal` returns to its journal, and then calls
`note_in_journal`. Only then may links send them (I5). About once a second it writes what has
changed, `for_database`, to its database, and then calls `note_in_database`. Storage also reports
what the disk does:

          set_failure(message)                 relay_unsaved(True)
    works  ---------------->  failing  ---------------------->  failing, relaying
           <----------------
          set_failure("")

While the disk fails, writes of users are rejected, and pending ones wait; reads go on. If the
disk is full, writes that free something are accepted. While the node *relays*, it sends updates
although they are not saved. This is safe because the next start begins a new life (I5).
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager
from itertools import chain

from scuttled.core.models.map import Map
from scuttled.core.node.lives import PastLives
from scuttled.core.replica.checkpoint import (
    Batch,
    database_part,
    is_in_database,
    journal_part,
    note_in_database,
    note_in_journal,
)
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.update import TICKS_PER_MS
from scuttled.errors import StorageError, Unavailable
from scuttled.util.subscribers import Subscribers

HLC_AHEAD_TICKS = 1000 * TICKS_PER_MS  # how far ahead of its use the hlc is saved
HLC_AHEAD_MIN_TICKS = 100 * TICKS_PER_MS  # the same while it leads the wall clock by that much

NotifyLinks = Callable[[Scuttlebutt], None]


class Durability:
    """Durability of one node's models."""

    def __init__(
        self,
        models: Mapping[str, Scuttlebutt],
        author: Author,
        notify_links: NotifyLinks,
        waiters: Subscribers,
        *,
        stored: bool,
    ) -> None:
        """`notify_links` is called with each model whose links may send more.

        `waiters` are woken when the disk fails, or works again.
        """
        # Models that were archived before the database had all of them.
        self._archived: dict[str, Scuttlebutt] = {}
        self._active = models
        self.author = author
        # False for a node that lives in memory. Its updates then need no disk.
        self.stored = stored
        # Why the disk accepts no writes, or "" while it does.
        self.failure = ""
        # The remedy for `failure`, or "" if none is known.
        self.hint = ""
        # Why the database can't be written although the journal takes updates; "" if it can.
        self.delay = ""
        # True if the disk fails because it is full.
        self.is_full = False
        # True if the disk fails and no user has written anything since storage's last attempt.
        self.is_stuck = False
        # True while updates are sent to peers although they are not saved.
        self.relays_unsaved = False
        # True if the database has to be written at once, since the journal can't express a change.
        self.needs_database = False
        # True once the daemon stops, and hands over what it has. It then takes no more writes.
        self.is_closed = False
        self._notify_links = notify_links
        self._waiters = waiters
        # Woken when there is something for storage to do.
        self.storage = Subscribers()
        # Contains every model that is not saved completely, and possibly others.
        self._dirty: dict[str, Scuttlebutt] = {}
        # For each model, the number of open `atomically` contexts. It is not saved while any is
        # open.
        self._held: Counter[str] = Counter()
        # The hlc on disk. No saved update of this node has a higher timestamp (I1).
        self._hlc_saved = author.hlc.last
        # The life of this node in the database. The journal takes no updates of another life.
        self._life_in_database = author.life
        # The earlier lives. They are saved together with a new one.
        self.lives = PastLives()
        # True if the logs of users' maps collect the entries that leave them, for the history.
        self._collects_replaced = False

    @property
    def models(self) -> Mapping[str, Scuttlebutt]:
        """All models that may have something to save."""
        return {**self._archived, **self._active} if self._archived else self._active

    # --- what is new ---

    def adopt(self, model: Scuttlebutt) -> None:
        """Start to track a model that is new on this node."""
        model.log.storage.stored = self.stored
        model.log.storage.relays_unsaved = self.relays_unsaved
        self._archived.pop(model.name, None)
        self._set_collecting(model)
        self.note_change(model)

    def collect_replaced(self, on: bool) -> None:
        """Start or stop to collect `log.removed` of users' maps. The caller has to empty them."""
        self._collects_replaced = on
        for model in self.models.values():
            self._set_collecting(model)

    def _set_collecting(self, model: Scuttlebutt) -> None:
        if model.data_type == Map.data_type and not model.is_system:
            model.log.removed = (model.log.removed or []) if self._collects_replaced else None

    def note_change(self, model: Scuttlebutt) -> None:
        """Record that the model has something to save, and wake storage."""
        self._dirty[model.name] = model
        if self.stored:
            self.storage.wake()

    def note_archived(self, model: Scuttlebutt) -> None:
        """Stop tracking a model that is no longer active, once the database has it."""
        self._dirty.pop(model.name, None)
        if self.stored and not is_in_database(model):
            self._archived[model.name] = model
            model.log.storage.require_database()
            self.note_change(model)

    def accepted(self, model: Scuttlebutt, *, urgent: bool) -> None:
        """Record that the model has new updates, and wake storage.

        Links may send the updates when they are saved, or at once if the node relays or has no
        disk. With `urgent`, a writer waits for them.
        """
        self.is_stuck = self.is_stuck and not urgent
        self.note_change(model)
        if self.relays_unsaved or not self.stored:
            self._notify_links(model)

    @contextmanager
    def atomically(self, names: Collection[str]) -> Iterator[None]:
        """Save the writes to these models together, after the context ends.

        Other writes to these models wait for it, too, and so does the database. Raises Unavailable
        if the daemon stops.
        """
        self._check_open()
        self._held.update(names)
        try:
            yield
        finally:
            self._held.subtract(names)
            self._held += Counter()  # removes those that are no longer held
            for name in names:
                if name in self.models:
                    self.accepted(self.models[name], urgent=True)

    @property
    def is_writing(self) -> bool:
        """True within `atomically`."""
        return bool(self._held)

    def _check_open(self) -> None:
        if self.is_closed and not self.is_writing:  # what was begun has to be completed
            raise Unavailable("not written: the daemon is stopping")

    # --- saving ---

    def for_journal(self) -> Batch | None:
        """Return what the journal has to save next, or None if there is nothing for it.

        `needs_database` is then set if something is left that only the database can save.
        """
        if not self._dirty:
            return None
        parts = []
        for name, model in list(self._dirty.items()):
            if name in self._held:
                continue
            if self.author.life != self._life_in_database or model.log.storage.needs_database:
                self.needs_database = True
            elif model.is_saved:
                del self._dirty[name]
            else:
                parts.append(journal_part(model))
        return Batch(parts, self.author.life, self._hlc_to_save()) if parts else None

    def note_in_journal(self, batch: Batch) -> None:
        """Record that the journal has the batch, and let links send its updates."""
        for part in batch.models:
            model = self.models[part.name]
            note_in_journal(model, part)
            if model.is_saved:
                self._dirty.pop(part.name, None)
            self._notify_links(model)
        self._note_hlc(batch)

    def for_database(self) -> Batch | None:
        """Return everything that has changed since the database was written, or None.

        The batch may be empty if the database is needed nevertheless, for a new life or to see
        whether the disk works again. While `atomically` holds a model back, there is none: what the
        journal has of that model would be deleted after the transaction.
        """
        if self._held:
            return None
        parts = [
            database_part(model) for model in self.models.values() if not is_in_database(model)
        ]
        is_needed = parts or self.needs_database or self.failure
        self.needs_database = False
        # The journal may have had the latest value, and is deleted after the transaction.
        hlc = self._hlc_to_save() or self._hlc_saved
        lives = self.lives.text if self.author.life != self._life_in_database else ""
        return Batch(parts, self.author.life, hlc, lives) if is_needed else None

    def note_in_database(self, batch: Batch) -> None:
        """Record that the database has the batch, and let links send its updates."""
        models = self.models
        for part in batch.models:
            model = models[part.name]
            note_in_database(model, part)
            if is_in_database(model):
                self._archived.pop(part.name, None)
            self._notify_links(model)
        self._life_in_database = batch.life
        self._note_hlc(batch)

    def _note_hlc(self, batch: Batch) -> None:
        # A batch of an earlier life may carry an hlc from before a restamp.
        if batch.life == self.author.life:
            self._hlc_saved = batch.hlc or self._hlc_saved

    def _hlc_to_save(self) -> int:
        last = self.author.hlc.last
        if last <= self._hlc_saved:
            return 0
        # A start after a crash begins at the saved time. The leads of several must not add up.
        lead = max(last - self.author.now_ms() * TICKS_PER_MS, 0)
        return last + (HLC_AHEAD_TICKS if lead < HLC_AHEAD_MIN_TICKS else HLC_AHEAD_MIN_TICKS)

    def is_saved(self) -> bool:
        """Return whether all accepted updates are on disk. A node without a disk needs none."""
        return not self.stored or all(model.is_saved for model in self._dirty.values())

    @property
    def rows_unsaved(self) -> int:
        """How many updates of users are not on disk."""
        if not self.stored:
            return 0
        logs = (model.log for model in self._dirty.values() if not model.is_system)
        return sum(log.count_between(log.storage.on_disk.end, log.end) for log in logs)

    # --- state of the disk ---

    def set_failure(self, message: str, hint: str = "", *, is_full: bool = False) -> None:
        """Record why the disk accepts no writes; "" if it does again. Wake waiting writers.

        `hint` is the remedy, if one is known.
        """
        self.failure = message
        self.hint = hint
        self.is_full = is_full
        self.is_stuck = bool(message)
        self._waiters.wake()

    def note_delay(self, message: str, hint: str = "") -> None:
        """Record why only the journal can be written; "" if the database can be written, too."""
        self.delay = message
        self.hint = hint or self.hint

    def relay_unsaved(self, on: bool) -> None:
        """Start to send updates that are not saved, or stop it.

        To stop, everything has to be saved first.
        """
        self.relays_unsaved = on
        for model in self.models.values():
            model.log.storage.relays_unsaved = on
            self._notify_links(model)

    def check_writable(self, *, frees: bool = False) -> None:
        """Raise StorageError if the disk fails, Unavailable if the daemon stops, or Refused.

        A full disk accepts `frees`.
        """
        self._check_open()
        if self.author.writers:
            self.author.check_may_write()
        if self.failure and not (frees and self.is_full):
            raise StorageError(f"can't write: {self.failure}; reads and gossip continue")

    def forget_saved(self) -> None:
        """Mark everything as not saved, because storage has lost all its data."""
        for model in self.models.values():
            model.log.storage.forget()
            self.note_change(model)
        self._hlc_saved = 0

    # --- replaced models ---

    @property
    def is_settled(self) -> bool:
        """Whether storage is ready for a model to be replaced."""
        is_replacing = any(model.log.storage.replaced for model in self.models.values())
        return not (self.failure or self.relays_unsaved or is_replacing)

    @property
    def has_database(self) -> bool:
        """True if everything that only the database can save is there, or needs no disk."""
        models = chain(self._archived.values(), self._active.values())
        return not (self.stored and any(model.log.storage.needs_database for model in models))

    def note_hlc_lowered(self) -> None:
        """Make storage save the hlc again, because a restamp has lowered it."""
        self._hlc_saved = 0
