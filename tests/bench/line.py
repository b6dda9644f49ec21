"""A slow and distant line between a data centre and an edge machine, for the kernel's own TCP.

Each end is a network namespace with a TUN device, and a thread carries the packets between them.
That needs root, but no `netem`, which some kernels lack. As behind NAT, only the edge can dial.
"""

import fcntl
import itertools
import os
import select
import struct
import threading
import time
from collections import deque
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import common  # noqa: F401 - puts `support` on the path
from support.namespaces import machines, run

ROUND_TRIP_S = 0.6
BYTES_PER_S = 256_000 / 8  # in each direction
QUEUE_S = 1.0  # a packet that would wait longer for its turn is lost
CENTRE = ("10.1.0.1", "10.1.0.2", "10.1.0.3")
EDGE = "10.2.0.1"

TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000  # linux/if_tun.h
TCP, SYN, ACK = 6, 0x02, 0x10
_numbers = itertools.count()  # of lines, for the names of their namespaces


class Direction:
    """The packets on their way from one device to the other."""

    def __init__(self, source, sink, *, may_dial):
        self.source = source
        self.sink = sink
        self.may_dial = may_dial
        self.bytes = 0  # that were put on the line, with IP headers
        self.late_s = 0.0  # the most by which a busy host has delayed a packet
        self.busy_until_s = 0.0
        self.on_the_way = deque()  # (time of arrival, packet)

    def accept(self):
        """Read a packet, and put it on the line unless it is filtered or the queue is full."""
        packet, now_s = os.read(self.source, 65536), time.monotonic()
        if packet[0] >> 4 != 4 or packet[9] != TCP:
            return
        flags = packet[(packet[0] & 15) * 4 + 13]
        is_dial = flags & (SYN | ACK) == SYN
        if (is_dial and not self.may_dial) or self.busy_until_s > now_s + QUEUE_S:
            return
        self.bytes += len(packet)
        self.busy_until_s = max(self.busy_until_s, now_s) + len(packet) / BYTES_PER_S
        self.on_the_way.append((self.busy_until_s + ROUND_TRIP_S / 2, packet))

    def deliver(self):
        """Deliver the packets that are due. Returns the seconds until the next one, at most 1."""
        while self.on_the_way:
            late_s = time.monotonic() - self.on_the_way[0][0]
            if late_s < 0:
                return min(-late_s, 1.0)
            self.late_s = max(self.late_s, late_s)
            os.write(self.sink, self.on_the_way.popleft()[1])
        return 1.0


class Line:
    """The machines `centre`, with the addresses CENTRE, and `edge`. They end with the stack."""

    def __init__(self, stack):
        number = next(_numbers)
        self.centre, self.edge = stack.enter_context(machines(f"centre{number}", f"edge{number}"))
        centre = _plug_in(stack, self.centre, CENTRE)
        edge = _plug_in(stack, self.edge, [EDGE])
        self._directions = (
            Direction(centre, edge, may_dial=False),
            Direction(edge, centre, may_dial=True),
        )
        self.connections_dropped = 0
        stack.enter_context(repeating(self._carry, 0))

    def _carry(self):
        pause_s = min(each.deliver() for each in self._directions)
        readable, _, _ = select.select([each.source for each in self._directions], [], [], pause_s)
        for each in self._directions:
            if each.source in readable:
                each.accept()

    @property
    def bytes(self):
        """The bytes of both directions so far."""
        return sum(each.bytes for each in self._directions)

    @property
    def late_s(self):
        return max(each.late_s for each in self._directions)

    def drop(self):
        """Abort all connections across the line. Both ends notice it at once."""
        for machine, other in ((self.edge, f"{CENTRE[0]}/24"), (self.centre, EDGE)):
            aborted = run(*machine.prefix, "ss", "--kill", "--tcp", "--no-header", "dst", other)
            self.connections_dropped += len(aborted.splitlines())

    def is_quiet(self, for_s=5):
        """Watch the line for a while. Returns whether it used under a tenth of its rate."""
        before = self.bytes
        time.sleep(for_s)
        return self.bytes - before < for_s * BYTES_PER_S / 10


def _plug_in(stack, machine, addresses):
    """Give a machine a TUN device as its default route. Returns the file descriptor."""
    with machine.entered():
        device = os.open("/dev/net/tun", os.O_RDWR)
    stack.callback(os.close, device)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH22x", b"line", IFF_TUN | IFF_NO_PI))
    machine.ip("link set line up")
    for address in addresses:
        machine.ip(f"addr add {address}/32 dev line")
    machine.ip("route add default dev line congctl cubic")  # whatever this host prefers
    return device


@contextmanager
def repeating(work, pause_s):
    """Call `work` in a thread after each pause, until the block ends. That raises its error."""
    over = threading.Event()

    def repeat():
        while not over.wait(pause_s):
            work()

    with ThreadPoolExecutor(1) as pool:
        repeats = pool.submit(repeat)
        try:
            yield
        finally:
            over.set()
        repeats.result()
