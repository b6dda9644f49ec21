"""The state directory: a journal, and a SQLite database that mirrors the log of every model.

    journal     gets each update at once           flusher   saves a running node with both
    database    gets all changes once a second     schema    tables, checksums, migration
    directory   lock, identity, reserved space
    errors      how errors of SQLite are classified

One thread appends to the journal, another one writes the database, and the event loop waits for
neither. So a disk that hangs delays only the writers. A transaction contains everything that has
changed since the last one, as of a single moment. Afterwards the journal up to that moment is
deleted. A start loads the database, and then what the journal adds to it. A write-ahead log or
journal file that does not continue this very database is renamed, and never used or deleted.

Small files, such as the record of invitations, are replaced by a thread, too. A release refuses a
database whose schema is newer than its own.

Nothing shows reliably whether a state is the latest one: it may be a copy, or a snapshot of the
whole disk. So every start continues as a new, random life (I5). Only a new id has life 1.

On a full disk deletions are still saved. The journal then takes nothing more. A transaction that
adds no pages to the database needs space in the write-ahead log only, and the reserve file keeps
that free. New keys then reuse the pages that the deletions have freed. Because a checkpoint may
have to extend the database, the log is copied early while the disk is nearly full.
"""

from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from scuttled.core.replica.checkpoint import Batch, SavedModel
from scuttled.core.replica.hlc import random_life
from scuttled.core.replica.update import NodeId
from scuttled.errors import ConfigError, StorageError
from scuttled.storage.database import COUNTED, Database, Log, Meta, Progress, find_log
from scuttled.storage.directory import FILE, Directory
from scuttled.storage.directory import Identity as Identity
from scuttled.storage.errors import Damaged as Damaged
from scuttled.storage.errors import Full, Locked
from scuttled.storage.journal import (
    Frame,
    Journal,
    Transaction,
    read_journal,
    set_journal_aside,
    with_frames,
)
from scuttled.util.units import format_names

CHECKPOINT_BYTES = 16 << 20  # size of the write-ahead log that triggers a checkpoint
COPIES = 3.5  # space that an update needs: in the journal, in the log, in the database, for indexes
DATABASE_COPIES = 1.5  # the same, in the database alone
SPARE_RESERVES = 64  # free space, in reserves, above which the disk counts as far from full

RandBits = Callable[[int], int]  # random.Random.getrandbits


# Keys in the database.
_UNSIGNED = "unsigned"  # 1: this state contains unsigned updates; 0: it has none; absent: unknown
_JOURNAL = "journal"  # number of the first journal file that is not in the database
_CREATED = "created"  # number of a journal file that has to exist; -1 if there is none
_STARTS = "starts"  # `start:number` of the last transaction of recent starts; the latest is last
_LIVES = "lives"  # see node/lives


class StartResult(NamedTuple):
    """The identity with which a daemon continues, and warnings for the log."""

    identity: Identity
    warnings: list[str]
    previous_id: NodeId | None = None  # set if the state now belongs to another node


class Storage:
    """The state directory of one daemon. Methods raise StorageError if the disk fails.

    A damaged database is renamed and replaced by an empty one. `damage` then describes that.
    """

    def __init__(self, directory: Path, sync: str, now_ms: int = 0) -> None:
        self.path = directory / FILE
        self.sync = sync
        self.damage = ""  # a sentence: what was found, and the new name of the file
        self.directory = Directory(directory)
        self._life = 0
        self._is_running = False
        self._meta: Meta = {}
        self._is_unsigned = False
        self._db: Database | None = None
        self._warnings: list[str] = []
        # The latest transaction that was attempted, and the last one of each earlier start.
        self._transaction = Transaction()
        self._starts: dict[int, int] = {}
        try:
            try:
                self._open_without_leftovers(now_ms)
            except Damaged as error:
                self._set_files_aside(error, now_ms)
            if self._database.is_new:
                set_journal_aside(directory)  # it belongs to a database that is gone
            self._open_journal()
        except BaseException:
            self._abandon()
            self.directory.close()
            raise

    @property
    def _database(self) -> Database:
        if self._db is None:
            raise Damaged("can't write", self.path, "there is no database")
        return self._db

    def _open(self) -> Database:
        self.directory.release()  # this takes some space
        self._db = Database(self.path, self.sync)
        return self._db

    def _open_journal(self) -> None:
        """Read the frames that the journal adds to the database. `load` returns both."""
        first, created = self._meta.get(_JOURNAL, 0), self._meta.get(_CREATED, -1)
        assert isinstance(first, int)
        assert isinstance(created, int)
        pairs = str(self._meta.get(_STARTS, "0:0")).split()
        known = [Transaction(*map(int, pair.split(":"))) for pair in pairs]
        contents = read_journal(self.directory.path, first, dict(known), created)
        self._journal_contents = contents
        self.next_file = contents.next_file  # number for the next journal file
        self.journal = Journal(self.directory.path, contents.end, sync=self.sync == "full")
        # On a full disk the journal continues after the last transaction of the previous start.
        self._transaction = self.journal.transaction = known[-1]
        if not self._database.is_new:
            needed = {*contents.starts, known[-1].start}
            self._starts = {start: number for start, number in known if start in needed}

    # --- damage ---

    def _open_without_leftovers(self, now_ms: int) -> None:
        """Open the database. If it was restored, rename the log and journal of the replaced one."""
        aside: list[str] = []
        log = find_log(self.path)
        if log is Log.FOREIGN:
            aside += set_journal_aside(self.directory.path)  # first: only the log shows it is stale
            aside.append(self.directory.set_log_aside(now_ms))
        self._meta = self._open().meta()
        # A copy has the same transactions as its original, so the journal itself may seem to fit.
        if log is Log.NONE and self._database.is_copy(self._meta):
            aside += set_journal_aside(self.directory.path)
        if aside:
            self._meta[_CREATED] = -1  # so that no second warning calls that file missing
            self._warnings.append(
                f"{self.path} was replaced, as by a restore or a change with sqlite3: the writes "
                f"of another version of it were set aside in {format_names(aside[::-1])}"
            )

    def set_aside(self, damage: Damaged, now_ms: int) -> None:
        """Rename the damaged database, and create an empty one."""
        # Nothing of the journal fits the new database, including a batch that is being written.
        self._journal_contents = self._journal_contents._replace(frames=[], damage="", unfit={})
        self._transaction = Transaction(self._transaction.start + 1)
        self._starts = {}
        self.next_file = max(self.next_file, self.journal.file + 1)
        self._set_files_aside(damage, now_ms)
        self.journal.measure()

    def _set_files_aside(self, damage: Damaged, now_ms: int) -> None:
        aside = self.directory.set_aside(now_ms)
        set_journal_aside(self.directory.path)
        self._abandon()
        self._meta = {}
        self.damage = damage.message + (f": it was set aside as {aside}" if aside else "")
        self._open()

    def replace_database(self, damage: Damaged, now_ms: int, identity: Identity) -> None:
        """Replace the database of a running daemon, which continues as `identity` and saves again.

        After an error there is no database, so nothing is saved until this has succeeded.
        Otherwise new updates would be saved without the content of the old database.
        """
        if self._db is None:  # the last attempt has set it aside
            self._open()
        else:
            self.set_aside(damage, now_ms)
        try:
            self.adopt(identity)
            self._note_run()
            self._note(self._expect_file(self.next_file))
        except BaseException:
            self._abandon()
            raise

    def _abandon(self) -> None:
        if self._db is not None:
            self._db.abandon()
            self._db = None

    # --- beginning ---

    def identity(self, node_id: NodeId | None = None) -> Identity | None:
        """Return the node that this state belongs to, or None if it is new.

        The database and the identity file normally agree. They differ if one of them was lost, or
        if the daemon ended between two writes. The one with the key of this node, `node_id`, then
        wins, else the database.
        """
        in_file = self.directory.read_identity()
        saved = self._saved_identity()
        if in_file is None or saved is None:
            return saved or in_file
        if in_file.node_id != saved.node_id == node_id:
            return saved
        if saved.node_id != in_file.node_id == node_id:
            return Identity(in_file.node_id, in_file.life, saved.last)
        return saved

    def _saved_identity(self) -> Identity | None:
        node_id, life, last = (self._meta.get(key, 0) for key in ("node_id", "life", "hlc"))
        if not isinstance(node_id, bytes):
            return None
        assert isinstance(life, int)
        assert isinstance(last, int)
        last = max([last, *(frame.hlc for frame in self._journal_contents.frames)])
        return Identity(NodeId(node_id), life or 1, last)  # the first start may not have saved it

    def adopt(self, identity: Identity) -> None:
        """Save that the state now belongs to that node."""
        self.directory.write_identity(identity)
        self._note({"node_id": identity.node_id, "life": identity.life, "hlc": identity.last})
        self._life = identity.life

    def begin(
        self,
        randbits: RandBits,
        node_id: NodeId | None = None,
        *,
        signs: bool = False,
        is_new_key: bool = False,
    ) -> StartResult:
        """Determine the identity to continue with, and save that a daemon is running.

        A node with a key passes its `node_id`, and takes over a state from before it had one. On a
        full disk the identity is saved with the first write. Raises ConfigError if the node `signs`
        and the state contains unsigned updates of this node.
        """
        self._transaction = Transaction(1 << 62 | randbits(62))
        known = self.identity(node_id)
        previous_id = None
        warnings = self._warnings
        if known is not None:
            if signs:
                self._check_signed(known, node_id)
            if node_id is not None and known.node_id != node_id:
                previous_id = known.node_id
                known = Identity(node_id, 0, known.last)
                warnings.append(
                    f"the key of node {previous_id.hex()} is new or has changed: continuing as "
                    f"{node_id.hex()}"
                )
        self._is_unsigned = not signs
        is_new_id = is_new_key or not (known or node_id)
        if known is None:
            known = Identity(node_id or NodeId(randbits(64).to_bytes(8, "big")), 0)
        elif not self.damage and self._saved_identity() is None:
            warnings.append("the database of this node is missing: fetching its state from peers")
        life = 1 if is_new_id else random_life(randbits)
        identity = Identity(known.node_id, life, known.last, before=known.life)
        self._meta["node_id"] = identity.node_id
        self._is_running = True
        with suppress(Full):  # `_write` saves it later
            self.directory.write_identity(identity)
            self._note_run()
            self._note(self._expect_file(self.next_file))
            # From here on the file differs from every backup that was made before this start.
            self.empty_log()
        aside = set_journal_aside(self.directory.path, self._journal_contents.unfit)
        self.journal.measure()
        if damage := self._journal_contents.damage:
            kept = f"; see {format_names(aside)}" if aside else ""
            warnings.append(f"{damage}: writes may be missing until peers send them again{kept}")
        return StartResult(identity, warnings, previous_id)

    def _check_signed(self, known: Identity, node_id: NodeId | None) -> None:
        """Raise ConfigError if other nodes would reject updates that this state contains."""
        # Signed updates remain valid under a new key, since each contains the key that signed it.
        if self._meta.get(_UNSIGNED, known.node_id != node_id):
            raise ConfigError(
                f"the state in {self.directory.path} contains unsigned updates of node "
                f"{known.node_id.hex()}",
                hint="start without --sign, or use another state directory with --data DIR",
            )

    @property
    def lives(self) -> str:
        """The record of earlier lives that the last run saved: see node/lives."""
        return str(self._meta.get(_LIVES, ""))

    def note_life(self, life: int, lives: str) -> None:
        """Save the life of this run, together with the record of earlier lives."""
        with suppress(Full):  # `_write` saves it later
            self._note({"life": life, _LIVES: lives})
            self._life = life

    def _note_run(self) -> None:
        self.directory.enter()
        unsigned = int(self._is_unsigned)
        self._note({"node_id": self._meta["node_id"], _UNSIGNED: unsigned, COUNTED: ""})

    def _note(self, meta: Meta) -> None:
        self._save_with_space(partial(self._commit, self._database.note, meta))

    def _commit(self, save: Callable[[Meta], None], meta: Meta) -> None:
        """Call `save` with `meta` and the name of a new transaction, and tell the journal."""
        start, number = self._transaction
        self._transaction = Transaction(start, number + 1)
        self._starts[start] = number + 1
        save({**meta, _STARTS: " ".join(f"{s}:{n}" for s, n in self._starts.items())})
        self._meta.update(meta)
        self.journal.transaction = self._transaction

    def _expect_file(self, file: int) -> Meta:
        """Create the next journal file ahead of its use, so that a start notices if it is lost."""
        self.next_file = file
        try:
            self.journal.create(file)
        except StorageError:
            return {_CREATED: -1}
        return {_CREATED: file}

    def load(self, progress: Progress = lambda rows, total: None) -> Iterator[SavedModel]:
        """Yield every saved model. Raises Damaged, possibly after some; then call `set_aside`."""
        frames: dict[str, list[Frame]] = {}
        for frame in self._journal_contents.frames:
            frames.setdefault(frame.model, []).append(frame)
        for saved in self._database.load(progress):
            yield with_frames(saved, frames.pop(saved.name, []))
        for name, new in frames.items():
            yield with_frames(SavedModel(name, new[0].data_type, [], [], [], {}), new)
        self._journal_contents = self._journal_contents._replace(frames=[])

    # --- saving ---

    def write(self, batch: Batch, file: int) -> None:
        """Save the whole batch in the database, or nothing if this raises StorageError.

        Everything that the journal files before number `file` hold has to be in it: they are then
        deleted. Only one call may run at a time.
        """
        meta = {_JOURNAL: file, **self._expect_file(file)}
        self._save_with_space(partial(self._write, batch, meta), batch.bytes, frees=batch.freed > 0)
        with suppress(StorageError):  # a start ignores them, and the next call tries again
            self.journal.delete_before(file)
        if self._database.wal_bytes > CHECKPOINT_BYTES or not self.has_spare_space:
            self.empty_log()

    def _save_with_space(
        self, save: Callable[[], None], size: int = 0, *, frees: bool = False
    ) -> None:
        """Call `save`, which writes about `size` bytes, and find space for it if the disk is full.

        The space of the write-ahead log is available after a checkpoint. If that is not enough, the
        reserve is used for the log, and the database may not grow. A write that `frees` rows may
        extend it a little, since the rows are gone only after its end.
        """
        directory = self.directory
        for _ in range(2):  # the second time after a checkpoint
            try:
                if not directory.reserve() or size * COPIES > directory.free_bytes:
                    raise Full(self.path)
                save()
                return
            except (Damaged, Locked):
                raise
            except StorageError:
                self.empty_log()
        growth = directory.reserve_bytes // 4 if frees and directory.reserve() else 0
        directory.release()
        try:
            with self._database.bounded(growth):
                save()
        finally:  # this also removes what a failed write has left in the log
            self.empty_log()

    def empty_log(self) -> None:
        """Copy the write-ahead log into the database, and truncate it. Raises only Damaged.

        On a full disk the database may grow into the reserve. The space of the log then becomes the
        new reserve.
        """
        with _only_damage():
            self.directory.release()
            try:
                self._database.checkpoint()
            finally:
                self.directory.reserve()

    def _write(self, batch: Batch, meta: Meta) -> None:
        if batch.life != self._life:
            node_id = self._meta.get("node_id")
            if isinstance(node_id, bytes):
                self.directory.write_identity(Identity(NodeId(node_id), batch.life))
                meta["node_id"] = node_id
            meta |= {"life": batch.life, _UNSIGNED: int(self._is_unsigned), COUNTED: ""}
        if batch.lives:
            meta[_LIVES] = batch.lives
        if batch.hlc:
            meta["hlc"] = batch.hlc
        self._commit(partial(self._database.write, batch), meta)
        self._life = batch.life

    # --- maintenance ---

    def check_files(self) -> None:
        """Raise Damaged if the database file was removed or replaced."""
        self.directory.measure()
        self._database.check_files()

    def measure_space(self) -> int:
        """Return how many bytes users may add in one transaction. Raises only Damaged.

        It is 0 if the disk fails or is nearly full. The remaining space is for deletions and for
        updates from peers. Must not run during a write.
        """
        directory = self.directory
        with _only_damage():
            directory.measure()
            if self.has_spare_space:
                return int(directory.free_bytes / COPIES)
            if not directory.reserve():
                return 0
            reserve = directory.reserve_bytes
            used, spare = self._database.sizes()
            if spare > directory.free_bytes > used * COPIES - reserve:
                # Most of the database is free, and the rest fits into the log: shrink the file.
                directory.release()
                try:
                    self._database.vacuum()
                finally:
                    self.empty_log()
                _, spare = self._database.sizes()
            free = directory.free_bytes
            if free + spare >= reserve:
                # Either the database grows, or its free pages suffice and the log uses the reserve.
                in_free_pages = min(spare / DATABASE_COPIES, (free + reserve) / (COPIES - 1))
                return int(max(free / COPIES, in_free_pages))
        return 0

    @property
    def has_spare_space(self) -> bool:
        """True if the disk is far from full."""
        return self.directory.free_bytes > SPARE_RESERVES * self.directory.reserve_bytes

    @property
    def bytes(self) -> int:
        """Size of database and journal on disk, at most a second ago."""
        return self.journal.bytes + (self._db.bytes if self._db is not None else 0)

    def close(self, last: int = 0) -> None:
        """Make a checkpoint and unlock the directory. Nothing is lost if this is never called.

        `last` is the last timestamp of the hlc if everything is saved, else 0.
        """
        try:
            if self._db is not None:
                meta: Meta = {COUNTED: ""} if self._is_running else {}
                if last:
                    meta["hlc"] = last
                if meta:
                    meta[_CREATED] = -1
                self.directory.release()
                self._db.close(meta)
                if meta and not self.journal.bytes:  # the database is complete without the file
                    self.journal.delete_before(self.next_file + 1)
            self.journal.close()
        finally:
            self.directory.reserve()
            self.directory.close()


@contextmanager
def _only_damage() -> Iterator[None]:
    """Ignore a disk that fails. The next write reports that, unless it succeeds."""
    try:
        yield
    except Damaged:
        raise
    except StorageError:
        pass
