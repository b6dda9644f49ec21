"""Lives: a node that was set back to a snapshot uses no source twice, and recovers its writes."""

import copy
import random

import pytest
from support.nodes import MemoryDisk
from support.scenes import (
    WALL,
    Line,
    a_node,
    at,
    default,
    entries,
    linked,
    node_id,
    receive,
    save,
    source,
    state,
    values,
    write,
)

from scuttled.core.node.lives import LIVES_MAX, PastLives
from scuttled.core.node.timekeeping import JUMP_MS
from scuttled.core.replica.update import source_text, timestamp_of
from scuttled.util.instant import Instant


class Site:
    """Two nodes with disks. The first one can be reset to a snapshot."""

    def __init__(self):
        self.disks = [MemoryDisk(node_id(1)), MemoryDisk(node_id(2))]
        self.now = at(1.0)
        self.lives = 1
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
        self.disks[0].life = self.lives = self.lives + 100  # a start chooses one at random
        self.nodes[0] = self.begun(0)


@pytest.mark.parametrize("written", [(), ("default",), ("other",), ("default", "other")])
def test_writes_since_the_snapshot_are_recovered_from_a_peer(written):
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
    assert two.members.known[node_id(1)].life == one.author.life


@pytest.mark.parametrize(("step_ms", "life"), [(JUMP_MS + 1, 2), (JUMP_MS - 1, 1), (-60_000, 1)])
def test_a_clock_that_jumps_forward_begins_a_new_life(step_ms, life):
    """The machine may have been resumed from a snapshot with its memory."""
    node = a_node(1)
    node.check_clock(at(0), 0.0)
    node.check_clock(Instant(0.0, WALL + step_ms), 0.0)
    assert node.author.life == node.members.known[node_id(1)].life == life


def test_a_running_node_that_was_set_back_begins_a_new_life_at_a_peer_that_knows_more():
    """What it wrote before it knew is below the peer's clock, and is sent all the same."""
    node, resumed, peer = a_node(1), a_node(1), a_node(2)
    write(node, "lost", wall_ms=WALL + 5000)
    linked(node, peer).hang_up()
    write(resumed, "after", wall_ms=WALL + 1000)
    assert linked(resumed, peer).up
    assert resumed.author.life == 2
    assert "a peer has newer updates" in resumed.notices.warnings[0]
    assert values(default(peer)) == values(default(resumed)) == {"lost": "v", "after": "v"}


def test_a_position_of_an_earlier_life_is_valid_as_far_as_the_log_was_found():
    disk = MemoryDisk(node_id(1))
    node = a_node(1, disk=disk)
    write(node, "saved")
    save(node, disk)
    write(node, "lost")
    disk.life = 2
    again = a_node(1, disk=disk)
    lives = PastLives(again.durability.lives.text)
    positions = (0, 1, 2, default(again).log.end, default(again).log.end + 1)
    valid = [lives.is_valid(source_text(source(1)), "default", each) for each in positions]
    assert valid == [True, True, False, True, False]
    assert not lives.is_valid(source_text(source(1, 3)), "default", 0)
    for life in range(2, LIVES_MAX + 2):
        assert lives.is_valid(source_text(source(1)), "default", 1)
        lives.note_end(source(1, life), again.models)
    assert not lives.is_valid(source_text(source(1)), "default", 1)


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
                site.save()
                snapshots.append(copy.deepcopy(site.disks[0]))
            case 5:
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
