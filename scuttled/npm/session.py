"""One conversation with an npm peer. No I/O: output is chosen at the moment it can be sent.

    we    header, once the peer's header has arrived (or does not arrive in time)
    we    the history that its clock lacks, "SYNC", then new updates

npm drops an update for ever if it is not newer than the last one of its source. Therefore only
updates that our clock covers are sent, by rank: no earlier update of the same source can follow.
Some updates have to be sent late nevertheless, because two of our nodes have received updates of
one id. These go out under an alias. An update is not sent to a peer that has sent it, or whose
header covers it. If the peer echoes an update of ours, that does not show that it has the earlier
ones: npm echoes everything.
"""

from collections import Counter
from typing import Any

from scuttled.errors import DataError, Refused, RemoteProtocolError, StorageError, UsageError
from scuttled.models.value import Value
from scuttled.npm.bridge import NO_MEMORY, Bridge, Later, PeerMemory
from scuttled.npm.translation import (
    ALIAS,
    ALIASES_MAX,
    LINE_BYTES_MAX,
    SOURCES_MAX,
    SYNC,
    LeftOut,
    LineDecoder,
    Origin,
    Shared,
    Translated,
    Untranslatable,
    base_id,
    check_name,
    dialect,
    is_id,
    is_ours,
    is_push,
    namesake,
    npm_id,
    read_clock,
    removed_slot,
    ticks_of,
    time_of,
    write_line,
)
from scuttled.replica.change import DELETED, Slot, make_change
from scuttled.replica.slots import Slots
from scuttled.replica.subscription import Follower
from scuttled.replica.update import TICKS_PER_MS, Instant, life_of, parse_source, source_text

# Seconds to wait for the peer's header, which shows what it has sent before.
HEADER_S = 0.25
# Seconds within which the peer must send its header.
HELLO_S = 10.0
# If updates were left out because this node was full, the conversation ends once there is room, so
# that the peer sends them again. It lasts at least FULL_MIN_S seconds, and looks for room every
# CAPACITY_POLL_S.
FULL_MIN_S = 10.0
CAPACITY_POLL_S = 1.0
DRAW_BYTES = 64 << 10
# Updates examined in one draw.
SCAN_ENTRIES_MAX = 1000
# Different causes that are counted separately. They contain text from the peer.
CAUSES_MAX = 20
OTHER_CAUSES = "for other reasons"


class NpmConversation:
    """The state of one conversation. RemoteProtocolError ends it, and so does its connection."""

    def __init__(self, bridge: Bridge, now: Instant) -> None:
        self.bridge = bridge
        # The id in the peer's header; "" before it has arrived.
        self.peer = ""
        self.received_at: Instant | None = None  # when data last arrived
        self.updates_in = 0
        self.updates_out = 0
        # Number of updates that were not accepted from the peer, and not sent to it, by cause.
        self.left_out: Counter[str] = Counter()
        self.not_sent: Counter[str] = Counter()
        self._began_s = now.mono_s
        self._began_ticks = now.wall_ms * TICKS_PER_MS
        self._lines = LineDecoder()
        self._followers: dict[str, Follower] = {}  # by part
        # The next three are clocks by npm id. The peer has at least the greatest of their times.
        # From its header: it has everything of an id up to that time.
        self._claimed: dict[str, int] = {}
        # The same, raised by the updates that it has sent since.
        self._heard: dict[str, int] = {}
        # The latest update of each id that this node has sent.
        self._sent: dict[str, int] = {}
        self._shared = Shared()  # the updates sent or received, one by one
        self._before = NO_MEMORY  # what it was sent in earlier conversations
        # Ids whose updates the peer has from this node only.
        self._from_us: set[str] = set()
        # Ids whose updates the peer also has from elsewhere.
        self._others: set[str] = set()
        # By npm id: the first update that the peer has to send again.
        self._postponed: dict[str, int] = {}
        # Parts whose updates were left out, since they have no type. They may get one later.
        self._untyped: set[str] = set()
        # True if updates were left out because this node was full.
        self._was_full = False
        self._checked_s = now.mono_s  # when the peer was last checked for something to send
        self._sent_header = False
        self._synced_out = False
        self._synced_in = False

    # --- receiving ---

    def feed(self, data: bytes, now: Instant) -> None:
        """Process data from the peer.

        Raises RemoteProtocolError at what npm cannot have sent, and StorageError like `set`.
        """
        self.received_at = now
        for message in self._lines.feed(data):
            match message:
                case LeftOut(why):
                    if not self.peer:  # an npm peer begins with its header
                        raise RemoteProtocolError(why)
                    _count(self.left_out, why)
                case dict():
                    self._take_header(message)
                case [change, time, npm, *signature] if len(signature) < 2 and is_id(npm):
                    self._take_update(change, time, npm, signature, now)
                case list():
                    _count(self.left_out, "an update that is not [change, timestamp, source]")
                case "SYNC":
                    self._synced_in = True
                case _:
                    pass  # npm ignores it, too

    def _take_header(self, header: dict[str, Any]) -> None:
        if self.peer:
            raise RemoteProtocolError("received a second header")
        self._claimed = times = read_clock(header)
        self.peer = header["id"]
        for source, ticks in times.items():
            self._note_received(source, ticks)
        before = self.bridge.recall(self.peer)
        if all(times.get(npm, 0) >= ticks for npm, ticks in before.sent.items()):
            self._before = before
            exact = {npm for npm, ticks in before.sent.items() if times.get(npm) == ticks}
            self._from_us = exact - before.others
        self._others = set(before.others) | (times.keys() - self._from_us)

    def _note_received(self, npm: str, ticks: int) -> None:
        """Record that the peer has `npm` up to `ticks`.

        At most SOURCES_MAX ids are recorded (I7). Updates of others may be echoed to the peer.
        """
        if npm in self._heard or len(self._heard) < SOURCES_MAX:
            self._heard[npm] = max(ticks, self._heard.get(npm, 0))

    def _take_update(
        self, change: Any, time: Any, npm: str, signature: list[Any], now: Instant
    ) -> None:
        """Merge an update of the peer, or count why it is left out."""
        ticks = ticks_of(time)
        if ticks is None:
            _count(self.left_out, "a timestamp that is no time in milliseconds")
            return
        try:
            if ticks > (now.wall_ms + self.bridge.node.max_skew_ms) * TICKS_PER_MS:
                raise Later("an update from the future")
            self._take(change, ticks, npm, signature[0] if signature else None, now)
        except (Later, Refused) as error:  # Refused: the clock has too many sources
            _count(self.left_out, error.message)
            if npm in self._postponed or len(self._postponed) < SOURCES_MAX:
                self._postponed[npm] = min(ticks, self._postponed.get(npm, ticks))
        except (DataError, UsageError) as error:
            _count(self.left_out, error.message)
            self._note_received(npm, ticks)

    def _take(self, change: Any, ticks: int, npm: str, signature: Any, now: Instant) -> None:
        """Merge a change of the peer. Raises DataError, UsageError, Later or Refused if it can't.

        Later and Refused mean that the peer has to send it again.
        """
        part = ""
        if self.bridge.bucket is not None:
            if not (isinstance(change, list) and len(change) == 2 and is_id(change[0])):
                raise Untranslatable("a change that is not [part, change]")
            part, change = change
        self.updates_in += 1
        model = self._model(part)
        base = base_id(npm)
        ours = parse_source(base)
        said = dialect(model).hear(change, ticks, ours or namesake(base))
        if signature is not None and model.data_type in ("map", "events"):
            if not isinstance(change[0], str):
                raise Untranslatable(
                    "a signed change whose name is no text: told on, it would not verify"
                )
        before = model.lookup(said.slot)
        # An echo of our own update. It may be outranked by now, so its slot does not show it.
        is_echo = ours is not None and model.clock.covers(ours, ticks)
        is_known = (
            before is not None and before.timestamp == ticks and base_id(npm_id(before)) == base
        )
        if not is_echo and not is_known:
            self.bridge.node.durability.check_writable(frees=said.kind == DELETED)
            if said.kind != DELETED:
                # The conversation goes on with other changes while this node is full.
                try:
                    self.bridge.node.capacity.check(model.name)
                except StorageError:
                    self._was_full = True
                    raise Later("this node holds as much as storage.max_size allows") from None
            if self._adopt(model, said, ticks, npm, signature):
                _settle_tie(model, before, ticks, now)
                self.bridge.node.accepted(model, urgent=False)
        self._note_received(npm, ticks)
        if not self._shared.has(base, ticks, said.slot, part) and len(self._others) < SOURCES_MAX:
            self._others.add(npm)  # it is no echo
        self._shared.add(base, ticks, said.slot, part)
        if model.data_type == "log" and (gone := removed_slot(change, ours=False)):
            self._shared.note_removed(gone)

    def _model(self, part: str) -> Slots:
        """Return the model of a part. Raises Untranslatable, or Later if it has no type yet."""
        if self.bridge.bucket is None:
            return next(model for _, model in self.bridge.parts())
        try:
            return self.bridge.part(part)
        except Later:
            if len(self._untyped) < CAUSES_MAX:
                self._untyped.add(part)
            raise

    def _adopt(self, model: Slots, said: Translated, ticks: int, npm: str, signature: Any) -> bool:
        """Store a change under the source of its id. Return False if it is outranked.

        If later updates of the id were stored before (the id is used twice, or its clock was set
        back), the change goes under the source of its alias, since our clock already claims the
        first source up to there. Raises Untranslatable if the alias has later updates, and Refused
        if the clock has too many sources.
        """
        lifetime_ms = model.option_ms(model.settings[0]) if model.settings else 0
        expires_ms = 0
        if lifetime_ms and said.kind != DELETED:
            expires_ms = ticks // TICKS_PER_MS + lifetime_ms
        for name in (npm, npm + ALIAS):
            source = self.bridge.source(name)
            origin = Origin(name, signature if name == npm else None, said.arguments)
            data = origin.to_bytes(self.bridge.node.author.life)
            change = make_change(said.slot, said.kind, said.payload, expires_ms, data)
            if model.adopt(change, ticks, source):
                return True
            slot = Slot(said.slot, said.kind, said.payload, 0, ticks, source)
            if isinstance(model, Value) or model.dominates(slot):
                return False
        raise Untranslatable("an update that comes after later ones of its id")

    def end(self) -> None:
        """Record, at the end of the connection, what need not be sent again in the next one."""
        if not self.peer:
            return
        heard = self.bridge.recall(self.peer).heard
        if self._synced_in:  # else the updates received may be newer than some that were not
            heard = dict(self._heard)
            for npm, ticks in self._postponed.items():
                heard[npm] = min(heard.get(npm, 0), ticks - 1)
        given = {part: dict(times) for part, times in self._before.given.items()}
        for part, follower in self._followers.items():
            times = given.setdefault(part, {})
            for source, time in follower.given.items():
                times[source] = max(time, times.get(source, 0))
        sent = {**self._before.sent, **self._sent}
        self.bridge.remember(self.peer, PeerMemory(heard, given, sent, frozenset(self._others)))

    # --- sending ---

    def due_s(self) -> float | None:
        """Return when `draw` may have something to send although nothing happened (monotonic)."""
        if not self._sent_header:
            return self._began_s + HEADER_S
        if self._was_full:
            return max(self._began_s + FULL_MIN_S, self._checked_s + CAPACITY_POLL_S)
        return None

    def wants_to_send(self, now: Instant) -> bool:
        """Return True while `draw` may have something to send. Cheap."""
        self._checked_s = now.mono_s
        if not self._sent_header:
            return bool(self.peer) or now.mono_s >= self._began_s + HEADER_S
        if not self.peer:
            return False
        if not self._synced_out or self._why_again(now):
            return True
        return any(self._follower(*part).has_news() for part in self.bridge.parts())

    def _why_again(self, now: Instant) -> str:
        """Return why updates that were left out can be accepted now, or "".

        The conversation then has to end, since npm sends them again in the next one only.
        """
        if any(f"{self.bridge.bucket}{part}" in self.bridge.node.models for part in self._untyped):
            return "a part now has a type"
        if self._was_full and now.mono_s >= self._began_s + FULL_MIN_S:
            if not self.bridge.node.capacity.is_full:
                return "this node can store updates again"
        return ""

    def draw(self, now: Instant) -> bytes:
        """Return the next lines; maybe none, even if `wants_to_send` was true.

        Raises RemoteProtocolError if the peer has to reconnect to send updates again.
        """
        out = b""
        if not self._sent_header:
            self._sent_header = True
            out = self._header()
        if not self.peer:
            return out
        if why := self._why_again(now):
            raise RemoteProtocolError(f"{why}: reconnect to send the updates that were left out")
        busy = False
        for part, model in self.bridge.parts():
            if model.log.live and not model.keeps_deleted:
                self.bridge.keep_deleted(model)
            lines, more = self._draw_part(part, self._follower(part, model), DRAW_BYTES - len(out))
            out += lines
            busy = busy or more
        if not busy and not self._synced_out:
            self._synced_out = True
            out += SYNC
        return out

    def _header(self) -> bytes:
        """Return our header, whose clock tells the peer what it need not send."""
        bridge = self.bridge
        clock = bridge.recall(self.peer).heard if self.peer else {}
        if bridge.bucket is None:
            # A peer has in its clock what it has sent. If it has not, it is another one with the
            # same id. (This does not hold for a bucket, whose clock lacks its own updates.)
            claimed = self._claimed
            clock = {npm: time for npm, time in clock.items() if claimed.get(npm, 0) >= time}
            # A bucket has one clock for all of its parts, so the clock of one part says nothing
            # there.
            ours = self._model("").clock.items()
            clock |= {source_text(source): ticks for source, ticks in ours if life_of(source)}
        times = {name: time_of(ticks) for name, ticks in clock.items()}
        return write_line({"id": source_text(bridge.node.author.source), "clock": times})

    def _follower(self, part: str, model: Slots) -> Follower:
        """Return the reader of a model. It begins at the clock of our sources at the peer."""
        found = self._followers.get(part)
        if found is None:
            # The clock of a bucket is shared by all parts, so it says nothing of one.
            claimed = self._claimed if self.bridge.bucket is None else {}
            ours = ((parse_source(name), ticks) for name, ticks in claimed.items())
            known = {source: ticks for source, ticks in ours if source is not None}
            found = self._followers[part] = Follower(model, known)
        return found

    def _draw_part(self, part: str, follower: Follower, room: int) -> tuple[bytes, bool]:
        """Return lines with updates of one model, and whether there are more."""
        lines = b""
        for _ in range(SCAN_ENTRIES_MAX):
            if len(lines) >= room:
                break
            slot = follower.next_slot()
            if slot is None:
                return lines, follower.has_news()
            lines += self._line(part, follower.model, slot)
        return lines, True

    def _line(self, part: str, model: Slots, slot: Slot) -> bytes:
        """Return an update as a line, or b"" if the peer has it or cannot use it."""
        if slot.slot.startswith(b"\0"):  # it belongs to the model itself
            return b""
        npm = npm_id(slot)
        base = base_id(npm)
        if self._is_there(npm, part, slot):
            return b""
        name = self._free_name(npm, slot.timestamp)
        try:
            if name != npm:
                self._check_alias(name, base, model, slot)
            change = self._to_npm(part, model, slot)
            line = _written(part, change, name, slot)
        except Untranslatable as why:
            if slot.kind != DELETED:
                _count(self.not_sent, why.message)
            return b""
        self._sent[name] = slot.timestamp
        self._shared.add(base, slot.timestamp, slot.slot, part)
        if name != npm and is_push(change):
            self._shared.note_removed(slot.slot)  # the peer has the entry under the alias
        self.updates_out += 1
        return line

    def _is_there(self, npm: str, part: str, slot: Slot) -> bool:
        """Return True if the peer has the update: its header covers it, or it was sent before."""
        at = slot.timestamp
        base = base_id(npm)
        if self._claimed.get(npm, 0) >= at:
            # The peer has this id from us alone, so its clock covers only what we have sent.
            told = self._before.given.get(part, {})
            return npm not in self._from_us or told.get(slot.source, 0) >= at
        if base == self.peer and self._claimed.get(base, 0) >= at:
            return True  # its own update, which we know under an alias
        if self._shared.has(base, at, slot.slot, part):
            return True
        # It may have been sent long ago. npm's order holds for the updates that this very node
        # received from npm: a peer that has sent this id up to there has sent, or seen, all earlier
        # ones.
        if not self._shared.may_have(base, at) or self._heard.get(npm, 0) < at:
            return False
        return slot.source == self.bridge.source(npm)

    def _free_name(self, npm: str, at: int) -> str:
        """Return the id, or its first alias, under which the peer accepts an update of time `at`.

        Returns "" if all aliases are used up. npm drops an update that is not later than the last
        one with the same name, whichever peer sent that.
        """
        name = npm
        if npm == self.peer and 0 < self._heard.get(npm, 0) < at < self._began_ticks:
            # The update is from the time before the peer's clock was set back. Under its own id,
            # npm would treat everything that it writes until then as old.
            name += ALIAS
        for _ in range(ALIASES_MAX):
            if max(self._heard.get(name, 0), self._sent.get(name, 0)) < at:
                return name
            name += ALIAS
        return ""

    def _check_alias(self, name: str, base: str, model: Slots, slot: Slot) -> None:
        """Raise Untranslatable if a second copy of the update, under an alias, would do harm.

        In a map it changes nothing. In other types, a second copy is another event.
        """
        if not name:
            raise Untranslatable("an update too late for its id, and for all its aliases")
        if model.data_type != "map":
            if self._shared.may_have(base, slot.timestamp):
                raise Untranslatable("a late update that may have been sent long ago")
            if self.bridge.bucket is not None and base == self.peer:
                raise Untranslatable("a bucket's own update, which its clock does not show")

    def _to_npm(self, part: str, model: Slots, slot: Slot) -> Any:
        """Return the change in npm's format. Raises Untranslatable."""
        if part and model.data_type == "map":
            # A bucket registers a listener for what a key replaces.
            check_name("key", slot.slot.decode())
        now_ms = model.now_ms()
        change = dialect(model).say(slot, model.is_shown(slot, now_ms))
        if model.data_type == "log":
            gone = removed_slot(change, ours=is_ours(slot))
            if gone is not None:
                found = model.live(gone, now_ms)
                if (
                    found is None
                    or not self._shared.has(base_id(npm_id(found)), found.timestamp, gone, part)
                    or self._shared.is_removed(gone)
                ):
                    raise Untranslatable(
                        "a removal of what was not sent, or was removed, on this connection"
                    )
                self._shared.note_removed(gone)
        return change


def _settle_tie(model: Slots, before: Slot | None, ticks: int, now: Instant) -> None:
    """Write the winner of a tie again, at a later time on which all peers agree.

    npm has no common rule for two writes at the same time: each type and peer may choose another.
    """
    if not model.has_room:
        return
    if isinstance(model, Value):
        newest = model.newest_first()[:2]
        if len(newest) == 2 and newest[0].timestamp == newest[1].timestamp:
            model.enter(newest[0].kind, newest[0].payload)
    elif model.data_type == "map" and before is not None and before.timestamp == ticks:
        winner = model.lookup(before.slot)
        assert winner is not None
        model.fill(winner.slot, winner.kind, winner.payload, now.wall_ms, winner.expires_ms)


def _written(part: str, change: Any, name: str, slot: Slot) -> bytes:
    """Return the update as a line. Raises Untranslatable."""
    update = [[part, change] if part else change, time_of(slot.timestamp), name]
    signature = Origin.of(slot).signature
    if signature is not None and name == npm_id(slot):
        update.append(signature)
    try:
        line = write_line(update)
    except (ValueError, RecursionError):  # such as 1e999, which another node has accepted
        raise Untranslatable("a value that JSON can't say") from None
    if len(line) > LINE_BYTES_MAX:
        raise Untranslatable(f"a change of {len(line)} bytes as JSON, at most {LINE_BYTES_MAX}")
    return line


def _count(causes: Counter[str], why: str) -> None:
    """Count a cause. Beyond CAUSES_MAX different ones, they are counted together."""
    known = why in causes or len(causes) < CAUSES_MAX
    causes[why if known else OTHER_CAUSES] += 1
