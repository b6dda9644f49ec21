"""What five years of weekly restarts of 300 machines cost one node, in one process.

    python tests/bench/lives.py [WEEKS]

Times are CPU time. Nothing here is a test.
"""

import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1]))

from support.nodes.years import after_years
from support.scenes import SKEW_MS, Line, a_node

from scuttled.core.models.events import Listener
from scuttled.core.protocol import codec
from scuttled.core.protocol.session import Session
from scuttled.util.instant import Instant


def cpu_ms(work, times=1):
    began = time.process_time()
    for _ in range(times):
        work()
    return (time.process_time() - began) * 1000 / times


def main(weeks):
    sizes = []

    def note_size(node):
        sizes.append(len(codec.encode(Session(node.models["default"], SKEW_MS).start_round())))

    node = after_years(300, weeks, note_size)
    model = node.models["default"]
    print(f"{300 * weeks:,} lives, {len(model.folds.known):,} folds")
    print(f"longest CLOCK   {max(sizes) / 1000:7.1f} kB (aim 50)")
    listener = Listener(node.models["events"])
    longest = 0
    while listener.has_unread():
        longest = max([longest, *(len(listener.cursor()) for _ in listener.events())])
    print(f"longest cursor  {longest / 1000:7.1f} kB (aim 20)")
    node.models["hits"].get()
    print(f"Counter.add     {cpu_ms(node.models['hits'].add, 1000):7.3f} ms (aim 1)")
    now = Instant(0.0, node.wall_ms)
    peer = a_node(2, wall_ms=now.wall_ms)
    for what in ("a newcomer", "a reconnection", "another one"):
        line = Line(node, peer, now)

        def exchange(line=line):
            while not (line.up and line.links[0].exchange.synced):
                line.pass_on(0, 1, now=now)
                for link in line.links:
                    link.next_timer(now)
                    link.tick(now._replace(mono_s=1.0))

        print(f"{what:15} {cpu_ms(exchange):7.0f} ms, {line.links[0].bytes_out / 1000:,.0f} kB")
        line.hang_up()


if __name__ == "__main__":
    main(int(sys.argv[1]) if len(sys.argv) > 1 else 260)
