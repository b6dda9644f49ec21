"""A node behind a narrow line, byte by byte. All its links share the line, in each direction."""

import random

from scuttled.core.replica.change import BYTES
from support.scenes import WALL, Line, a_node, at, default, save

STEP_S = 0.125
NOISE = random.Random(1)


def write_noise(node, keys, size=1000):
    """Write values that can't be compressed."""
    for key in keys:
        default(node).put(key, BYTES, NOISE.randbytes(size), WALL)
    node.accepted(default(node))


def keys(count, prefix="k"):
    return [f"{prefix}{n}" for n in range(count)]


def contents(node):
    """Return the values that a reader sees."""
    model = default(node)
    slots = map(model.lookup, model.slot_names())
    return {slot.slot.decode(): slot.payload for slot in slots if slot.shown(WALL)}


class Site:
    """Servers that are all linked with each other, and an edge node that `dial` links with them."""

    def __init__(self, servers=1, bytes_per_s=32_000, *, edge=None, **settings):
        self.servers = [a_node(number, **settings) for number in range(1, servers + 1)]
        self.edge = edge or a_node(9, **settings)
        self.bytes_per_s = bytes_per_s
        self.now_s = 0.0
        self.up = self.down = 0  # bytes that the line has carried
        self.lines = []
        self.lan = [Line(a, b) for n, a in enumerate(self.servers) for b in self.servers[:n]]
        self.run(0.5)

    @property
    def now(self):
        return at(self.now_s)

    def dial(self, *numbers):
        for number in numbers or range(len(self.servers)):
            self.lines.append(Line(self.edge, self.servers[number], self.now))

    def drop(self, *lines):
        for line in lines or list(self.lines):
            line.hang_up()
            self.lines.remove(line)

    def run(self, seconds, until=lambda: False):
        """Let time pass. Returns True as soon as `until` does."""
        for _ in range(round(seconds / STEP_S)):
            self.now_s += STEP_S
            self._step()
            if until():
                return True
        return False

    def _step(self):
        now = self.now
        for node in (*self.servers, self.edge):
            if round(self.now_s / STEP_S) % 2 == 0:
                node.maintain(now)
            save(node)
        for line in (*self.lan, *self.lines):
            for link in line.links:
                if round(self.now_s / STEP_S) % 8 == 0:
                    link.beat()
                if link.armed_s <= now.mono_s:
                    link.tick(now)
        for line in self.lan:
            line.settle(now)
        self.up += self._carry(0)
        self.down += self._carry(1)
        for line in (*self.lan, *self.lines):
            for link in line.links:
                link.next_timer(now)

    def _carry(self, end):
        for line in self.lines:
            line.data_to_send(end, self.now)
        busy = [line for line in self.lines if line.in_flight[end]]
        carried = 0
        for line in busy:
            most = min(int(self.bytes_per_s * STEP_S / len(busy)), len(line.in_flight[end]))
            line.deliver(end, self.now, most=most)
            carried += most
        return carried

    def is_agreed(self):
        first, *others = (default(node) for node in (*self.servers, self.edge))
        return all(other.clock == first.clock for other in others)

    def flap(self, up_s, links_max):
        """Dial and drop until all nodes agree. Returns the number of links that it took."""
        for count in range(1, links_max + 1):
            self.dial()
            if self.run(up_s, until=self.is_agreed):
                assert all(contents(server) == contents(self.edge) for server in self.servers)
                return count
            assert all(link.ended is None for line in self.lines for link in line.links)
            self.drop()
        raise AssertionError(f"not caught up after {links_max} links")
