"""Rollback detection: a node that was reset to a snapshot recovers its lost writes."""

import copy
import random

import pytest
from support.nodes import MemoryDisk
from support.own_types import Longest
from support.scenes import (
    WALL,
    Line,
    a_node,
    at,
    default,
    entries,
    linked,
    node_id,
    put,
    receive,
    record,
    save,
    source,
    state,
    values,
    write,
)

from scuttled.models.map import Map
from scuttled.node.rollback_detection import PEER_LIFE_MAX, RollbackDetection
from scuttled.node.timekeeping import JUMP_MS
from scuttled.replica.change import slot_of
from scuttled.replica.hlc import LIFE_MAX, Author
from scuttled.replica.sources import SOURCES_MAX
from scuttled.replica.update import TICKS_PER_MS, Instant, timestamp_of


class Site:
    """Two nodes with disks. The first one can be reset to a snapshot."""

    def __init__(self):
        self.disks = [MemoryDisk(node_id(1)), MemoryDisk(node_id(2))]
        self.now = at(1.0)
        self.nodes = [self.begun(0), self.begun(1)]

    def begun(self, index):
        return a_node(index + 1, disk=self.disks[index], wall_ms=self.now.wall_ms)

    def pass_time(self, seconds):
        self.now = Instant(self.now.mono_s + seconds, self.now.wall_ms + int(seconds * 1000))

    def save(self):
        for node, disk in zip(self.nodes, self.disks, strict=True):
            save(node, disk)

    def write(self, key, value="v", model="default"):
        write(self.nodes[0], key, value, self.now.wall_ms, model=model)
        self.save()

    def meet(self):
        """Link both nodes until they have exchanged everything. Repeat a link that ends."""
        for _ in range(5):
            line = Line(self.nodes[0], self.nodes[1], self.now)
            for _ in range(50):
                for end in (0, 1):
                    self.save()
                    line.pass_on(end, now=self.now)
            is_whole = line.up
            line.hang_up()
            self.save()
            if is_whole:
                return
        raise AssertionError("they never stay linked")

    def set_back(self, snapshot):
        self.disks[0] = copy.deepcopy(snapshot)
        self.nodes[0] = self.begun(0)


def with_a_snapshot():
    """Return a site and a snapshot of its first node, which has written since without a link."""
    site = Site()
    site.write("before")
    site.meet()
    snapshot = copy.deepcopy(site.disks[0])
    site.pass_time(60)
    site.write("since")
    return site, snapshot


@pytest.mark.parametrize("written", [(), ("default",), ("other",), ("default", "other")])
def test_writes_since_the_snapshot_are_recovered_from_a_peer(written):
    """A write before they meet hides from the clock of its model what that has lost."""
    site = Site()
    for node in site.nodes:
        node.create("other", "map")
    site.write("before")
    site.meet()
    snapshot = copy.deepcopy(site.disks[0])
    site.pass_time(60)
    for model in ("default", "other"):
        site.write("since", model=model)
    site.meet()
    site.pass_time(60)
    site.set_back(snapshot)
    for model in written:
        site.write("after", model=model)
    site.meet()
    one, two = site.nodes
    for name, before in (("default", ["before"]), ("other", [])):
        ours, theirs = one.models[name], two.models[name]
        assert values(ours).keys() == {*before, "since", *["after"] * (name in written)}
        assert state(ours) == state(theirs)
        assert not list(theirs.history(theirs.clock)), "the clock covers all updates"
    assert (one.author.life, two.members.known[node_id(1)].life) == (2, 2)
    assert "a peer has newer updates" in one.notices.warnings[0]


def test_a_write_after_the_reset_outranks_lost_ones_although_the_clock_was_reset_too():
    site, snapshot = with_a_snapshot()
    site.meet()
    site.now = site.now._replace(wall_ms=site.now.wall_ms - 50_000)
    site.set_back(snapshot)
    site.write("since", "after")
    site.meet()
    for node in site.nodes:
        assert values(default(node), site.now.wall_ms) == {"before": "v", "since": "after"}


def test_only_what_this_run_has_written_to_slots_is_written_again():
    """Again, a drop would delete what others have written since, and other types might count an
    update twice."""
    author = Author(node_id(1), now_ms=lambda: WALL + 1000)
    names = ("kept", "idle", "full", "dropped", "_rows")
    kept, idle, full, dropped, rows = (Map(name, author) for name in names)
    longest = Longest("longest", author)
    for model in (kept, idle, full):
        put(model, "before")
    models = (kept, idle, full, dropped, rows, longest)
    past = RollbackDetection({model.name: model for model in models}, author)
    past.begin(WALL + 1000)
    lost = (WALL + 500) * TICKS_PER_MS
    receive(kept, record("lost", lost), by=1)
    for model in (kept, full, rows):
        put(model, "new", wall_ms=WALL + 1000)
    full.clock.merge([(source(2, life), 1) for life in range(1, SOURCES_MAX)])
    dropped.drop(WALL + 1000)
    longest.say("WORD")
    changed = past.give_up({author.source: lost}, WALL + 2000, lost)
    assert changed == [kept, full, dropped, rows, longest]
    again = [(m, slot_of(r)) for m in changed for _, r, by in entries(m.log) if by == author.source]
    assert again == [(kept, b"new")]
    assert past.complete_until(kept) == 0, "of its new life"


def test_a_clock_that_goes_back_a_little_is_no_reset():
    """Steps of less than JUMP_MS are not noticed."""
    site = Site()
    node = site.nodes[0]
    for step_ms in (0, 60_000, 1 - JUMP_MS):
        site.now = Instant(site.now.mono_s, site.now.wall_ms + step_ms)
        node.check_clock(site.now, site.now.mono_s)
    site.write("first")
    known = default(node).clock.copy_times()
    site.write("second")
    node.peer_clock(default(node), known, site.now)
    assert (node.author.life, list(node.notices.warnings)) == (1, [])


def test_the_clock_is_lowered_if_a_peer_knows_more_and_links_stay_up():
    """A peer's message ends no other link, whether it is true or not (I8)."""
    site, snapshot = with_a_snapshot()
    known = default(site.nodes[0]).clock.copy_times()
    site.pass_time(60)
    site.set_back(snapshot)
    site.write("after")
    node = site.nodes[0]
    line = linked(node, site.nodes[1], site.now)
    node.peer_clock(default(node), known, site.now)
    site.save()
    (saved,) = [model for model in site.disks[0].load() if model.name == "default"]
    assert saved.clock == default(node).clock.copy_times()
    line.settle(site.now)
    assert node.author.life == 2
    assert line.up


@pytest.mark.parametrize(
    ("known_life", "life"),
    [(7, 8), (PEER_LIFE_MAX - 1, PEER_LIFE_MAX), (PEER_LIFE_MAX, 2), (LIFE_MAX, 2)],
)
def test_the_next_life_is_above_those_that_a_peer_knows(known_life, life):
    """Except if too few lives would be left."""
    assert LIFE_MAX - PEER_LIFE_MAX == 1 << 28
    node = a_node(1)
    known = {node.author.source: node.author.hlc.last + 1, source(1, known_life): 1}
    node.peer_clock(default(node), known, at(1.0))
    assert node.author.life == life


def seeds(count, most):
    """Parametrize by `count` seeds, and by up to `most` in long runs."""
    long = (pytest.param(seed, marks=pytest.mark.long) for seed in range(count, most))
    return pytest.mark.parametrize("seed", [*range(count), *long])


@seeds(8, 200)
def test_a_node_that_is_reset_often_converges_with_its_peer(seed):
    rng, site = random.Random(seed), Site()
    snapshots = [copy.deepcopy(site.disks[0])]
    for _ in range(rng.randrange(3, 20)):
        site.pass_time(rng.choice((0.01, 2.0, 600.0)))
        match rng.randrange(6):
            case 0 | 1:
                site.write(f"k{rng.randrange(6)}", str(rng.random()))
            case 2:
                write(site.nodes[1], f"k{rng.randrange(6)}", "other", site.now.wall_ms)
            case 3:
                site.meet()
            case 4:
                site.meet()  # rollback_detection explains why a run has to meet a peer
                snapshots.append(copy.deepcopy(site.disks[0]))
            case 5:
                site.meet()
                site.pass_time(5)
                del snapshots[rng.randrange(len(snapshots)) + 1 :]  # what is set back has no future
                site.set_back(snapshots[-1])
    site.meet()
    site.meet()
    one, two = (default(node) for node in site.nodes)
    assert state(one) == state(two)


@seeds(3, 100)
def test_the_clock_on_disk_covers_every_own_update_that_links_have_seen(seed):
    rng, disk = random.Random(seed), MemoryDisk(node_id(1))
    node, theirs = a_node(1, disk=disk), a_node(2)
    model, own = default(node), node.author.source
    shown = 0  # the latest update of its own that links have seen
    for _ in range(30):
        for _ in range(rng.randrange(1, 9)):
            key = f"k{rng.randrange(5)}"
            if rng.random() < 0.5:
                write(node, key)
            else:
                theirs.author.hlc.observe(node.author.hlc.last)
                receive(model, write(theirs, key).record)
                node.accepted(model, urgent=False)
        journal = rng.random() < 0.8
        while (batch := disk.take(node, journal=journal)) is not None:
            disk.write(batch)
            disk.tell(node, batch)
            visible = [entry for entry in entries(model.log) if entry[0] < model.log.visible]
            shown = max([shown, *(timestamp_of(r) for _, r, source in visible if source == own)])
            again = a_node(1, disk=copy.deepcopy(disk))
            assert shown <= default(again).clock[own] <= model.clock[own]
