"""How a write spreads to all nodes and what that costs, with real replicas that meet at random.

Each of n nodes writes once. Then there are rounds. In each round every node opens a session with
one random other node. Both ends send their CLOCK, then what the other lacks, and commit. All nodes
send what they had at the beginning of the round, as the theory of rumour spreading assumes. A node
that takes part in two meetings of a round may therefore receive an update twice. The traffic is
counted in encoded frames.

Theory for one rumour on the complete graph (Karp et al. 2000): with push-pull, the last node has it
after log3 n + log2 ln n + O(1) rounds. The minimum is n - 1 received updates per write, one by each
other node.
"""

import random
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from hashlib import blake2b
from math import log, log2
from statistics import fmean
from typing import Any

from scuttled.core.models.map import Map
from scuttled.core.protocol import codec
from scuttled.core.protocol.messages import Delta, Message
from scuttled.core.protocol.session import Session
from scuttled.core.replica.change import TEXT
from scuttled.core.replica.hlc import Author
from scuttled.core.replica.update import NodeId
from scuttled.errors import UsageError
from scuttled.util.instant import Instant

# --- findings, in each output format of the command ---


@dataclass(frozen=True)
class Findings:
    """The results of an experiment. The command prints one of the forms, and the verdict."""

    header: list[str]
    rows: list[list[str]]  # a table for people
    lines: Sequence[Sequence[object]]  # columns for programs
    objects: Sequence[Mapping[str, Any]]  # JSON objects, which include the verdict
    verdict: str  # a summary in one line, with the seed


# --- the experiment ---

NODES_MAX = 5000  # memory grows with the square of this, since each node holds everything
ROUNDS_MAX = 200  # more than 20 were never needed
EPOCH_MS = 1_700_000_000_000
SKEW_MS = 60_000
FRAME_BYTES = 64 << 10  # size of the updates in one DELTA; a meeting may need several
HASH_BYTES = 16


class Spread:
    """All nodes, and what was counted."""

    def __init__(self, nodes: int, seed: int) -> None:
        self.nodes = nodes
        self.seed = seed
        self.rng = random.Random(seed)  # noqa: S311  (a simulation)
        self.rounds: list[int] = []  # for each write: the rounds until all nodes had it
        self.updates_sent = 0  # number of updates in DELTAs
        self.delta_bytes = 0  # size of the DELTAs
        self.clock_bytes = 0  # size of the CLOCKs
        self._traffic = blake2b(digest_size=HASH_BYTES)  # all frames, in order
        self._now = Instant(0.0, EPOCH_MS)
        ids = (NodeId(number.to_bytes(8, "big")) for number in range(nodes))
        self.models = [Map("spread", Author(node_id)) for node_id in ids]
        for number, model in enumerate(self.models):
            model.put(f"node/{number}", TEXT, b"%d" % self.rng.getrandbits(32), EPOCH_MS)
        # The number of nodes that hold the write of each source.
        self._holders = Counter(model.author.source for model in self.models)

    def run(self) -> None:
        """Run rounds until every node has every write and all clocks cover them."""
        for number in range(1, ROUNDS_MAX + 1):
            self._round(number)
            # Clocks are truthful (I3). So if all are equal and complete, all nodes agree.
            first = self.models[0].clock
            if all(len(m.clock) == self.nodes and m.clock == first for m in self.models):
                return
        raise AssertionError(f"seed {self.seed}: not converged in {ROUNDS_MAX} rounds")

    def _round(self, number: int) -> None:
        """Run one round: all nodes send before any of them receives."""
        self._now = Instant(float(number), EPOCH_MS + number * 1000)
        in_flight = []
        for node in range(self.nodes):
            drawn = self.rng.randrange(self.nodes - 1)
            other = drawn + (drawn >= node)  # any node but this one
            ends = self._open_session(self.models[node], self.models[other])
            for session, peer in (ends, ends[::-1]):
                in_flight += [(peer, delta) for delta in self._outgoing_deltas(session)]
        for session, delta in in_flight:
            received = session.receive_delta(delta, self._now)
            # Duplicates are not in the log.
            for _, _, source in session.model.log.entries(received.start, received.end):
                self._holders[source] += 1
                if self._holders[source] == self.nodes:
                    self.rounds.append(number)

    def _open_session(self, caller: Map, callee: Map) -> tuple[Session, Session]:
        """Return the two ends of a new session, after both have sent their CLOCK."""
        first = Session(caller, SKEW_MS)
        second = Session(callee, SKEW_MS)
        clocks = first.start_round(), second.start_round()
        self.clock_bytes += sum(map(self._record_sent, clocks))
        first.receive_clock(clocks[1])
        second.receive_clock(clocks[0])
        return first, second

    def _outgoing_deltas(self, session: Session) -> Iterator[Delta]:
        """Yield everything that one end of a session sends, and count it."""
        while (delta := session.sender.next_delta(FRAME_BYTES, self._now)) is not None:
            assert isinstance(delta, Delta), "no node forgets deletions here, so none sends a RESET"
            self.updates_sent += sum(len(records) for _, records in delta.runs)
            self.delta_bytes += self._record_sent(delta)
            yield delta

    def _record_sent(self, message: Message) -> int:
        """Add a message to the hash of the traffic, and return its size."""
        frame = codec.encode(message)
        self._traffic.update(frame)
        return len(frame)

    # --- results ---

    @property
    def theory_rounds(self) -> float:
        """The expected number of rounds."""
        return log(self.nodes, 3) + log2(log(self.nodes))

    def findings(self) -> Findings:
        """Return the results in all forms."""
        mean = fmean(self.rounds)
        last = max(self.rounds)
        updates = self.updates_sent / self.nodes  # received by a node on average; at least n - 1
        update_bytes = round(self.delta_bytes / self.nodes)
        clock_bytes = round(self.clock_bytes / self.nodes)
        traffic = self._traffic.hexdigest()
        took = f"{last} rounds, each write in {mean:.1f} on average"
        verdict = (
            f"seed {self.seed}: {self.nodes} nodes converged in {took} "
            f"(theory: {self.theory_rounds:.1f})"
        )
        rows = [
            ["rounds, mean of the writes", f"{mean:.2f}", f"{self.theory_rounds:.2f}"],
            ["rounds, the last write", f"{last}", ""],
            ["updates to a node", f"{updates:.0f}", f"{self.nodes - 1}"],
            ["bytes of updates to a node", f"{update_bytes}", ""],
            ["bytes of clocks to a node", f"{clock_bytes}", ""],
            ["traffic", traffic, ""],
        ]
        fields = {
            "nodes": self.nodes,
            "seed": self.seed,
            "rounds_mean": round(mean, 3),
            "rounds_max": last,
            "rounds_theory": round(self.theory_rounds, 3),
            "updates_each": round(updates, 3),
            "updates_least": self.nodes - 1,
            "update_bytes_each": update_bytes,
            "clock_bytes_each": clock_bytes,
            "traffic": traffic,
            "verdict": verdict,
        }
        return Findings(["FIGURE", "HERE", "THEORY"], rows, rows, [fields], verdict)


def spread(nodes: int, seed: int) -> Spread:
    """Run the experiment. Raises UsageError if the number of nodes is out of range."""
    if not 2 <= nodes <= NODES_MAX:
        raise UsageError(f"invalid number of nodes {nodes} (allowed: 2 to {NODES_MAX})")
    experiment = Spread(nodes, seed)
    experiment.run()
    return experiment
