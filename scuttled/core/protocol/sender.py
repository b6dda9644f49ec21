"""The sending direction of a session: which updates go to the peer next, and when a commit may.

Theory of operation. A sender has no queue. It is a reader of the model's arrival log: it knows how
far it has read (`cursor`) and what the peer has (`theirs`), and when asked returns the next updates
that the peer lacks. Catching up, sending new updates and restarting all use this path.

    log    0 . . . . . cursor . . . . . . [newest . . .] . . end
           sent or known |  still to send  |  sent early  | new

*Order.* When a frame cannot hold everything that is missing, half of it goes to the updates that
have waited longest (from the cursor on) and half to the newest ones (back from the end). `_skips`
remembers the stretch that was sent early. paper.md compares this order with those of the
paper.

*No echo.* Updates that came from this peer are a stretch to skip, too. A forgotten skip only costs
a duplicate, so at most SKIPS_MAX are kept.

*The commit (I3).* Entries move data; only a commit moves the receiver's clock. The sender issues
one when the receiver lacks nothing that it covers. If the cursor has reached the end of the log,
that is the sender's clock. While writers keep ahead of the disk, it is the clock on disk, once all
on disk was sent, and so was the successor of each hole. If the link drops before the commit, the
receiver keeps the entries but its clock does not cover them. A key that is overwritten during every
write to the disk holds up the commits of its model until there is a pause.

*Resuming.* A backlog or a snapshot is a transfer, which the next link continues (see `transfers`).

*Waiting.* The peer may get the same backlog over another link, and name its sources in a WAIT. On
a narrow line the cursor then stops at their first update, until the peer's clock covers it. A
second cursor (`_beside`) goes on, and sends the updates of all other sources early.

*Acknowledgement.* HAVE names the last DELTA that is on disk at the peer, by its cursor. `progress`
explains how this paces the sender.
"""

from bisect import insort
from collections.abc import Iterable
from enum import Enum, auto

from scuttled.core.protocol.messages import (
    Bounds,
    ClockMessage,
    Delta,
    FoldMessage,
    Have,
    Piece,
    Reset,
    Resume,
    Wait,
)
from scuttled.core.protocol.progress import Flight, Window
from scuttled.core.protocol.transfers import Outgoing
from scuttled.core.replica.arrival_log import SEGMENT_ENTRIES, Entry
from scuttled.core.replica.rejoin import shortened
from scuttled.core.replica.scuttlebutt import Scuttlebutt
from scuttled.core.replica.slots import Slots
from scuttled.core.replica.sources import SOURCES_MAX, check_sources
from scuttled.core.replica.update import (
    STAMP_BYTES,
    TIMESTAMP_MAX,
    Source,
    Stamp,
    stamp,
    timestamp_of,
)
from scuttled.core.replica.version_vector import Clock
from scuttled.util.instant import Instant

# Stretches of the log that a sender remembers to skip. Beyond that it sends duplicates.
SKIPS_MAX = 256
# Bytes of msgpack around each record.
RECORD_OVERHEAD = 3
# Log entries examined in one scan, so that other sessions and links are not delayed.
SCAN_ENTRIES_MAX = 16_384
# A smaller update is never sent in pieces, nor is one that fits into the window.
PIECES_BYTES_MIN = 8 << 10
# The same for a transfer that gives way. Whole updates from many of them could fill the line.
TRICKLE_PIECES_BYTES_MIN = 256
# Updates of a snapshot that a sender remembers on a narrow line. Beyond that it sends duplicates.
SENT_MAX = 65_536

Runs = dict[Source, list[bytes]]


class Sending(Enum):
    """What a sender sends. The session's state determines it."""

    NOTHING = auto()
    DELTAS = auto()
    SNAPSHOT = auto()  # the whole state, in RESETs; NOTHING follows the last one


class Sender:
    """What the peer has of one model, and what it gets next. Acknowledged <= cursor <= log end."""

    def __init__(
        self,
        model: Scuttlebutt,
        window: Window,
        transfers: dict[str, Outgoing] | None,
        *,
        peer_joins: bool,
    ) -> None:
        """`transfers` outlast the link. They are None if the peer can't resume one."""
        self.model = model
        self._transfers = transfers
        self._peer_joins = peer_joins
        self.mode = Sending.NOTHING
        # Round of the peer's latest CLOCK. Our DELTAs carry it.
        self._their_round = 0
        # Next position to read. The peer has, or was sent, every entry below it.
        self.cursor = model.log.origin
        # The clock of the peer, advanced by our commits. Updates that it covers are not sent.
        self.theirs = Clock(folds=model.folds)
        # The clock that the peer itself reported on this link, by CLOCK, commit or HAVE.
        self.confirmed = Clock(folds=model.folds)
        # The peer has the model's folds below this index, and those with these names.
        self._folds_sent = 0
        self._their_folds: set[Source] = set()
        # Stretches [start, stop) not to send: ascending, disjoint, above the cursor, maybe empty.
        self._skips: list[tuple[int, int]] = []
        # The records of this round's snapshot, by hash. A lease moves to the end of the log when it
        # ends, and with a second copy of each the cursor might never get there.
        self._sent: set[tuple[Source, int]] = set()
        self._newest_to = 0  # the end of the last stretch that was sent early
        # Revision of our clock up to which the peer knows every entry.
        self.committed = 0
        # The clock on disk is committed only when the cursor has reached `_needed_to`. Below that
        # lie the entries that this round began with, and those that replaced the holes below
        # `_checked_to`.
        self._needed_to = self._checked_to = 0
        # The state of the disk for which such a commit was last considered.
        self._considered = model.log.storage.on_disk
        # True if the peer asked for everything, whatever its clock covers (repair).
        self.is_repair = False
        self.flight = Flight(window)
        # Where the peer's CLOCK asks to go on, until the first frame of the round is chosen.
        self._resume: Resume | None = None
        # The transfer of this round, once it has one, and the `left` of its last frame.
        self._transfer: Outgoing | None = None
        self.left = 0
        # The sources of the peer's WAIT, as a clock that covers all their updates.
        self._elsewhere: Clock | None = None
        # True if the cursor has stopped at an update of such a source. The updates of other sources
        # below `_beside` were sent early.
        self.waits = False
        self._beside = 0
        # The large update at which `_take` has stopped, if any.
        self._large: Entry | None = None
        # The position of the update that is sent in pieces, and how many bytes of it the peer has.
        self._pieces_at = self._pieces_sent = 0

    def start_round(self, message: ClockMessage) -> None:
        """Forget what was sent, and start again from the peer's CLOCK."""
        self._their_round = message.round
        self.is_repair = message.whole
        folds = self.model.folds
        self.theirs = Clock({} if message.whole else message.times, folds)
        self.confirmed = Clock(message.times, folds)
        self._their_folds |= folds.with_earlier(message.folds)
        self.cursor = self.model.log.origin
        self.committed = 0
        self._checked_to = self.cursor
        self._skips = []
        self._sent.clear()
        self.flight.clear()
        self._resume = None if message.whole else message.resume
        self._transfer = self._elsewhere = None
        self.left = self._beside = self._pieces_sent = self._newest_to = 0
        self._large = None
        self.waits = False

    def hold_commits(self) -> None:
        """Do not commit the clock on disk until everything that the log has now was sent."""
        self._needed_to = self.model.log.end
        self._considered = self.model.log.storage.on_disk

    def begin_snapshot(self) -> None:
        """Send all that we hold, since the peer takes what is absent for deleted."""
        self.mode = Sending.SNAPSHOT
        self.theirs = Clock(folds=self.model.folds)
        self._skips = []
        self._sent.clear()

    def end_snapshot(self) -> None:
        """Forget the transfer of a snapshot, because the peer no longer needs one."""
        self._sent.clear()
        transfers, name = self._transfers or {}, self.model.name
        if name in transfers and transfers[name].is_snapshot:
            del transfers[name]

    def note_folds(self, names: Iterable[Source]) -> None:
        """Record that the peer has these folds, and apply all known folds to its clocks."""
        self._their_folds.update(names)
        self.theirs.refresh()
        self.confirmed.refresh()

    def for_peer(self, times: dict[Source, int]) -> dict[Source, int]:
        """Return entries of a clock as the peer needs them. Raises TooManySources."""
        folds = self.model.folds
        if self._peer_joins or times.keys().isdisjoint(folds.by_name):
            return times
        times = Clock(times, folds).unfolded()
        check_sources(len(times), self.model.name)
        return times

    @property
    def sends_all(self) -> bool:
        """True while the peer waits for our whole state, for a RESET or a repair."""
        return self.mode is Sending.SNAPSHOT or self.is_repair

    # --- sending ---

    @property
    def behind(self) -> bool:
        """True while the peer may lack something, even if the in-flight window is full."""
        log = self.model.log
        visible = log.visible
        may_commit = visible == log.end or self._considered is not log.storage.on_disk
        if self.waits:
            return self.mode is Sending.DELTAS and self._beside < visible
        if self.mode is Sending.DELTAS:
            return self.cursor < visible or (
                may_commit and self.committed < self.model.clock.revision
            )
        return self.mode is Sending.SNAPSHOT and (self.cursor < visible or may_commit)

    @property
    def owes_folds(self) -> bool:
        """True if `next_folds` has to be called before anything but a CLOCK is sent."""
        is_due = self._folds_sent < len(self.model.folds.known)
        return is_due and self._peer_joins and bool(self._their_round)

    def next_folds(self, bytes_max: int) -> FoldMessage | None:
        """Return the next lists that the peer may lack, about `bytes_max` bytes, or None."""
        lists = []
        for fold in self.model.folds.known[self._folds_sent :]:
            self._folds_sent += 1
            if fold.name not in self._their_folds:
                lists.append(fold.packed)
                bytes_max -= len(fold.packed)
                if bytes_max <= 0:
                    break
        return FoldMessage(self.model.name, lists) if lists else None

    def next_delta(self, bytes_max: int, now: Instant) -> Delta | Reset | None:
        """Return the next updates that the peer lacks, about `bytes_max` bytes of them.

        Returns None if there is nothing to send, or if the part of the log examined so far held
        nothing for the peer. `behind` tells the two apart.
        """
        model = self.model
        runs: Runs = {}
        start = self.cursor
        # Peers do not see updates that are not on disk yet (I5).
        stop = model.log.visible
        is_snapshot = self.mode is Sending.SNAPSHOT
        # What the peer has received earlier may not be on its disk, so it acknowledges that, too.
        needs_ack = self._resume is not None and self._resume_transfer(is_snapshot=is_snapshot)
        # Half of the frame goes to the updates that have waited longest, half to the newest ones,
        # and what these leave goes to the waiting ones again. So no update starves, and a watcher
        # at a peer far behind still sees current changes.
        size = 0 if self._goes_on_with_pieces else self._take(runs, stop, bytes_max // 2)
        piece = None
        if self._pieces_sent and self._pieces_at != self.cursor:  # that update was superseded
            self._pieces_sent, needs_ack = 0, True
        if self.waits:
            size += self._take_beside(runs, stop, bytes_max - size)
        elif self._large is not None:
            size += self._take_newest(runs, stop, bytes_max // 2)
            piece = self._next_piece(self._large, bytes_max - size)
            size += len(piece.data)
        elif self.cursor < stop and size:
            size += self._take_newest(runs, stop, bytes_max // 2)
            size += self._take(runs, stop, bytes_max - size)
        self.flight.note_sent(now.mono_s, left=self.cursor < stop)
        if runs or piece or needs_ack:
            updates = 0 if is_snapshot else sum(map(len, runs.values()))
            # Pieces are acknowledged with the frame that passes their update.
            cursor = self.cursor + bool(piece and self._pieces_sent)
            self.flight.add(start, cursor, size, now.mono_s, updates)
        had_left = self.left
        number = self._note_frame(size, stop, now, is_needed=is_snapshot or piece is not None)
        if is_snapshot:
            if self.flight.window.is_narrow:
                if len(self._sent) + sum(map(len, runs.values())) > SENT_MAX:
                    self._sent.clear()
                self._sent.update((s, hash(r)) for s, run in runs.items() for r in run)
            end = None
            if not (runs or piece):
                clock = self._clock_sent(stop)
                # An earlier release takes this clock for its own, so it needs the latest.
                is_enough = clock is model.clock or self._peer_joins
                if clock is None or not (is_enough and clock.covers_all(model.floor.items())):
                    return None
                # The last part has the clock and the floor.
                times, floor = clock.copy_times(), model.floor.copy_times()
                end = Bounds(self.for_peer(times), self.for_peer(floor))
                self.mode = Sending.NOTHING
            return Reset(
                model.name, self._their_round, [*runs.items()], self.cursor, end,
                number, self.left, piece,
            )  # fmt: skip
        commit = None
        # One frame can't hold a huge record and a long commit.
        if size <= bytes_max and (clock := self._clock_sent(stop)) is not None:
            self.is_repair = False
            commit = self._next_commit(clock)
        if not (runs or piece or commit or needs_ack or (had_left and not self.left)):
            return None
        # The frame holds some of the updates that a writer is waiting for.
        hurry = bool(runs or piece) and start < model.urgent_to
        return Delta(
            model.name, self._their_round, [*runs.items()], self.cursor, commit, hurry,
            number, self.left, piece,
        )  # fmt: skip

    def _resume_transfer(self, *, is_snapshot: bool) -> bool:
        """Move the cursor to where the peer's CLOCK has asked. Returns False if that is invalid."""
        resume, self._resume = self._resume, None
        transfer = (self._transfers or {}).get(self.model.name)
        if resume is None or transfer is None:
            return False
        if not transfer.continues(resume, self.model, is_snapshot=is_snapshot):
            return False
        self._transfer = transfer
        transfer.carried = transfer.carried_last
        self.cursor = max(self.cursor, resume.cursor)
        self._pieces_at, self._pieces_sent = resume.cursor, resume.offset
        return True

    @property
    def _goes_on_with_pieces(self) -> bool:
        """True if the last frame had a piece of an update that the peer still needs from here.

        It is completed even if it was replaced since. Otherwise a value that is rewritten faster
        than the line carries it would never arrive. See `Session.settled` for why that is safe.
        """
        if self._large is None or not self._pieces_sent or self._pieces_at != self.cursor:
            return False
        record, source = self._large
        is_put_off = self._elsewhere is not None and self._elsewhere[source]
        return not (is_put_off or self.theirs.covers(source, timestamp_of(record)))

    def _next_piece(self, entry: Entry, bytes_max: int) -> Piece:
        """Return the next piece of the update at the cursor. The last one moves the cursor on."""
        record, source = entry
        offset = min(self._pieces_sent, len(record))
        data = record[offset : offset + max(bytes_max, 1)]
        self._pieces_at, self._pieces_sent = self.cursor, offset + len(data)
        if self._pieces_sent == len(record):
            self._pieces_sent = 0
            self.cursor += 1
        return Piece(source, offset, len(record), data)

    def _note_frame(self, size: int, stop: int, now: Instant, *, is_needed: bool) -> int:
        """Record the next frame in its transfer, and set `left`. Returns the transfer's number."""
        log = self.model.log
        has_backlog = self.cursor < stop
        if self._transfer is None:
            if self._transfers is None or not (has_backlog or is_needed):
                return 0
            # The wall clock makes the number differ from those of a state that was set back.
            last = self._transfers.get(self.model.name)
            number = max(now.wall_ms, last.number + 1 if last else 1)
            self._transfer = Outgoing(number, self.model, is_snapshot=self.mode is Sending.SNAPSHOT)
            self._transfer.is_repair = self.is_repair
            self._transfers[self.model.name] = self._transfer
        transfer = self._transfer
        transfer.sent_to = max(transfer.sent_to, self.cursor)
        transfer.carried = transfer.carried + size if has_backlog else 0
        transfer.gives_way &= has_backlog
        transfer.carried_last = transfer.carried or transfer.carried_last
        is_narrow = has_backlog and self.flight.window.is_narrow
        self.left = log.count_between(self.cursor, stop) if is_narrow else 0
        return transfer.number

    @property
    def gives_way(self) -> bool:
        """True while a neighbour of the peer gets the backlog first (see `transfers`)."""
        return self._transfer is not None and self._transfer.gives_way

    @property
    def _sends_stubs(self) -> bool:
        """True if updates that the peer's clock covers are sent as stubs (see replica/rejoin)."""
        if self.mode is not Sending.SNAPSHOT or self._transfers is None:
            return False
        is_repair = self.is_repair or (self._transfer is not None and self._transfer.is_repair)
        return not is_repair and isinstance(self.model, Slots)

    def _in_snapshot(self, record: bytes, source: Source) -> bytes:
        """Return a record as the peer needs it, provided that it gets stubs."""
        return shortened(record) if self.confirmed.covers(source, timestamp_of(record)) else record

    def skip_known(self) -> None:
        """Move the cursor past entries that the peer reports to have. Nothing is sent.

        Used on lazy links, where the peer gets most updates from elsewhere.
        """
        # Only a frame can end a backlog that was announced, or have pieces acknowledged.
        if self.mode is Sending.DELTAS and not (self.left or self._pieces_sent):
            stop = self.model.log.visible
            self._take({}, stop, 0)
            clock = self.model.clock
            if self._finish_if_at_end(stop):
                if self.theirs.covers_all(clock.since(self.committed)):
                    self.committed = clock.revision
            elif self.cursor >= stop and not self._unknown_times(self.model.durable_clock):
                self._considered = self.model.log.storage.on_disk

    def _take(self, runs: Runs, stop: int, budget: int) -> int:
        """Move the cursor on towards `stop`, add what the peer lacks to `runs`, return its size.

        Ends at an update that exceeds `budget` or has to wait, and after SCAN_ENTRIES_MAX entries.
        The first update of a frame is taken however large it is, unless `budget` is 0, or it is to
        be sent in pieces: then it is left in `_large`.
        """
        log = self.model.log
        skips = self._skips
        theirs, sent, has_stubs = self.theirs, self._sent, self._sends_stubs
        may_wait = self.mode is Sending.DELTAS and self.flight.window.is_narrow
        elsewhere = self._elsewhere if may_wait else None
        self.waits, self._large = False, None
        size = scanned = 0
        while self.cursor < stop and scanned < SCAN_ENTRIES_MAX:
            # Skips are ascending, so the one that the cursor has reached is the first.
            while skips and skips[0][0] <= self.cursor:
                self.cursor = max(self.cursor, skips.pop(0)[1])
            limit = min(stop, skips[0][0]) if skips else stop
            if self.cursor < log.tail.first:
                # A full segment that the peer's clock covers costs one comparison; its entries are
                # not read.
                before, self.cursor = self.cursor, log.skip_known(self.cursor, limit, theirs)
                if before < self.cursor < log.tail.first and theirs.folded:
                    scanned += SEGMENT_ENTRIES  # the next segment may have to be abbreviated first
                    continue
            piece = log.piece(self.cursor, limit)
            scanned += len(piece.records) + 1  # an empty piece is work, too
            # The peer's times are looked up one by one: a lazy link comes here for each update that
            # arrives, and mostly stops at the first entry.
            known: dict[Source, Stamp] = {}
            for position, record, source in zip(
                piece.positions, piece.records, piece.sources, strict=True
            ):
                if source not in known:
                    known[source] = stamp(theirs[source])
                if record is not None and record[:STAMP_BYTES] > known[source]:
                    whole = record
                    if has_stubs:
                        record = self._in_snapshot(record, source)
                    if sent and (source, hash(record)) in sent:
                        continue
                    cost = len(record) + RECORD_OVERHEAD
                    if elsewhere is not None and elsewhere[source]:
                        self.cursor, self.waits = position, True
                        return size
                    if size + cost > budget:
                        may_split = not runs and budget and record is whole  # a stub is never split
                        if may_split and self._needs_pieces(position, cost):
                            self._large = Entry(record, source)
                        if runs or not budget or self._large:
                            self.cursor = position
                            return size
                    size += cost
                    runs.setdefault(source, []).append(record)
            self.cursor = piece.next
        return size

    def _needs_pieces(self, position: int, size: int) -> bool:
        """Return whether the update at that position, which exceeds a frame, is sent in pieces."""
        window = self.flight.window
        if self.gives_way:
            is_large = size > TRICKLE_PIECES_BYTES_MIN
        else:
            is_large = not window.is_open and size > max(window.bytes, PIECES_BYTES_MIN)
        has_begun = self._pieces_sent > 0 and position == self._pieces_at
        return self._transfers is not None and (is_large or has_begun)

    def _take_beside(self, runs: Runs, stop: int, budget: int) -> int:
        """Add updates beyond the cursor that need not wait to `runs`, and return their size.

        They are sent again when the cursor gets there, unless the peer's clock covers them by then.
        """
        assert self._elsewhere is not None
        start = max(self._beside, self.cursor)
        piece = self.model.log.piece(start, stop)
        known = self.theirs.stamps(piece.sources)
        wanted = {source for source in known if not self._elsewhere[source]}
        self._beside = piece.next
        size = 0
        for position, record, source in zip(
            piece.positions, piece.records, piece.sources, strict=True
        ):
            if source in wanted and record is not None and record[:STAMP_BYTES] > known[source]:
                if any(low <= position < high for low, high in self._skips):
                    continue
                cost = len(record) + RECORD_OVERHEAD
                if size + cost > budget and runs:
                    self._beside = position
                    break
                size += cost
                runs.setdefault(source, []).append(record)
        return size

    def _take_newest(self, runs: Runs, stop: int, budget: int) -> int:
        """Add the newest updates to `runs` ahead of their turn, and return their size.

        They form one stretch that reaches back from `stop`, within the last segment, and only over
        entries that are newer than the last such stretch. An update that misses its chance to be
        sent early waits for the cursor.
        """
        log = self.model.log
        skips = self._skips
        start = max(self.cursor + bool(self._large), log.tail.first, self._newest_to)
        if start >= stop or len(skips) >= SKIPS_MAX:
            # A stretch that cannot be remembered would be sent twice.
            return 0
        piece = log.piece(start, stop)
        known = self.theirs.stamps(piece.sources)
        # Updates from the peer are not sent back.
        echoes = {n for low, high in skips for n in range(max(low, start), min(high, stop))}
        start = stop
        newest = []
        size = 0
        has_stubs = self._sends_stubs
        for position, record, source in zip(
            *map(reversed, (piece.positions, piece.records, piece.sources)), strict=True
        ):
            if record is not None and position not in echoes:
                if has_stubs:
                    record = self._in_snapshot(record, source)
                # Every record counts, even if the peer has it.
                budget -= len(record) + RECORD_OVERHEAD
                if budget < 0:
                    break
                is_sent = self._sent and (source, hash(record)) in self._sent
                if record[:STAMP_BYTES] > known[source] and not is_sent:
                    size += len(record) + RECORD_OVERHEAD
                    newest.append((record, source))
            start = position
        if start < stop:
            self._newest_to = stop
            for low, high in [skip for skip in skips if skip[0] <= stop and start <= skip[1]]:
                skips.remove((low, high))
                start, stop = min(start, low), max(stop, high)
            insort(skips, (start, stop))
        for record, source in reversed(newest):
            runs.setdefault(source, []).append(record)
        return size

    def skip(self, start: int, stop: int) -> None:
        """Do not send the entries from `start` up to `stop`: the peer has them, or gets them now.

        Stretches arrive in log order: each begins at the cursor or above it, and not before the end
        of the last one.
        """
        skips = self._skips
        if start == self.cursor:
            self.cursor = stop
        elif skips and skips[-1][1] == start:
            skips[-1] = (skips[-1][0], stop)
        elif len(skips) < SKIPS_MAX:
            skips.append((start, stop))

    def _finish_if_at_end(self, visible: int) -> bool:
        """Return whether nothing is left to send, and every entry is visible (I3).

        An update that is not on disk yet is held here and missing at the peer. At the end, forget
        which entries were sent early, since all of them lie below the cursor.
        """
        if not self.cursor >= visible == self.model.log.end:
            return False
        self._skips.clear()
        self._checked_to = self.cursor
        return True

    def _clock_sent(self, visible: int) -> Clock | None:
        """Return the clock that covers nothing that the peer lacks (I3), or None."""
        model, log = self.model, self.model.log
        if self._finish_if_at_end(visible):
            return model.clock
        if self.cursor < visible:
            return None
        self._considered = log.storage.on_disk
        # The clock on disk may cover an update that was not sent, as an unsaved one replaced it.
        if log.count_between(self._checked_to, self.cursor) < self.cursor - self._checked_to:
            self._needed_to = log.end
        self._checked_to = self.cursor
        is_sent = self.cursor >= self._needed_to and not log.storage.needs_database
        return model.durable_clock if is_sent else None

    def _unknown_times(self, clock: Clock) -> dict[Source, int]:
        """Return what the peer is not known to cover of our clock, or of that on disk."""
        theirs = self.theirs
        advanced = self.model.clock.since(self.committed)
        if clock is not self.model.clock:
            advanced = ((source, clock[source]) for source, _ in advanced)
        return {source: time for source, time in advanced if theirs[source] < time}

    def _next_commit(self, clock: Clock) -> dict[Source, int]:
        """Return the commit of `clock`, and record that the peer gets it."""
        commit = self._unknown_times(clock)
        if clock is self.model.clock:
            self.committed = clock.revision
        self.theirs.merge(commit.items())
        return self.for_peer(commit)

    def receive_have(self, message: Have) -> None:
        """Note what the peer has on disk, so that it is not sent and the window moves on."""
        self.merge_peer_clock(message.times)
        if message.round == self._their_round:
            self.flight.acknowledged(message.cursor)

    def receive_wait(self, message: Wait) -> None:
        """Put off the updates of the sources that the peer names, and no others."""
        if message.round == self._their_round:
            times = dict.fromkeys(message.sources, TIMESTAMP_MAX)
            self._elsewhere = Clock(times, self.model.folds) if times else None
            self.waits = self.mode is Sending.SNAPSHOT and bool(times)
            if self._transfer is not None:
                self._transfer.site = frozenset(message.site)

    def merge_peer_clock(self, times: dict[Source, int]) -> None:
        """Merge `times`, which the peer reported as covered, into what is known of it.

        Raises TooManySources if the peer has reported more than SOURCES_MAX sources.
        """
        self.confirmed.merge(times.items())
        check_sources(len(self.confirmed), self.model.name)
        # A peer that gets everything is sent even the updates that it reports to have.
        if not self.sends_all:
            self.theirs.merge(times.items())
            self.waits = self.waits and not times  # the cursor may pass now

    def bounds(self) -> dict[str, tuple[int, int]]:
        """Return the current and the maximum size of everything that is held (I7)."""
        return {
            "stretches to skip": (len(self._skips), SKIPS_MAX),
            "updates of a snapshot": (len(self._sent), SENT_MAX),
            "sources that the peer has": (len(self.theirs), 2 * SOURCES_MAX),  # its and ours
            "sources that it confirmed": (len(self.confirmed), SOURCES_MAX),
            **self.flight.bounds(),
        }
