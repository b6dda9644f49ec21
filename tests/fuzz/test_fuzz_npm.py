"""Changed conversations of npm peers.

Each goes on or ends with RemoteProtocolError. Then the node is sound, and another npm peer receives
the state in valid lines.
"""

import json

from support.fuzzing import Target, check_message
from support.mutate import Mutator
from support.scenes import node_id, save
from support.soundness import SOURCES_MAX, check_node, hear_all, no_constant, read_as_npm

from scuttled.core.membership.membership import NodeSettings
from scuttled.core.node.node import Node
from scuttled.core.replica.hlc import Author
from scuttled.daemon.npm import session, translation
from scuttled.daemon.npm.bridge import Bridge
from scuttled.daemon.npm.session import NpmConversation
from scuttled.errors import RemoteProtocolError
from scuttled.util.instant import Instant

NOW = Instant(1000.0, 1_795_401_400_000)  # a little after what the corpus says
TARGETS = (
    "default", "events:evts", "value:now", "log:list", "bucket:app-", "bucket:",
    "bucket:app-{meta=map,chat=events}",
)  # fmt: skip


class NpmServer(Target):
    name = "npm"
    seeds = 200
    known = ("A", "AAAA", "A~", 1_795_401_318_666, 1_795_401_399_999.5, None, [], 1)

    def changed(self, m, item):
        if m.rng.random() < 0.15:
            return m.bytes(item)
        if m.rng.random() < 0.1:
            try:
                change, time, *_ = json.loads(item)
            except (ValueError, TypeError):
                return m.bytes(item)
            return self._many(m, change, time)
        return m.json(item)

    def _many(self, m, change, time):
        """The same update of many peers, or with many odd names."""
        updates = m.rng.choice(
            (
                lambda n: [change, time, f"{m.rng.random()}{m.rng.choice(('', '~'))}"],
                lambda n: [[["x", n], n, n], time, "A"],
                lambda n: [[f"odd name {n}", 1], time, "A"],
            )
        )
        return b"\n".join(m.dump_json(updates(n)) for n in range(200))

    def take(self, data, rng):
        settings = NodeSettings("n1", "default", bytes(8))
        node = Node(Author(node_id(1), now_ms=lambda: NOW.wall_ms), settings, stored=True)
        node.begin((), NOW.wall_ms)
        bridge = Bridge(node, rng.choice(TARGETS))
        talk = NpmConversation(bridge, NOW)
        try:
            for piece in Mutator(rng).chunks(data):
                talk.feed(piece, NOW)
                assert len(talk._decoder._buffer) <= translation.LINE_BYTES_MAX
                assert len(talk._received) <= SOURCES_MAX + 1
                assert len(talk.left_out) <= session.CAUSES_MAX + 1
                assert all(len(why) < 1000 for why in talk.left_out)
                if rng.random() < 0.3:
                    save(node)
                if talk.wants_to_send(NOW):
                    check_lines(talk.data_to_send(NOW))
        except RemoteProtocolError as error:
            check_message(error.message, most=1000)
        talk.end()
        save(node)
        check_node(node, NOW)
        for message in hear_all(NpmConversation(bridge, NOW), NOW):
            check_lines(translation.write_line(message))
        read_as_npm(node, NOW)


def check_lines(said):
    for line in said.splitlines():
        json.loads(line, parse_constant=no_constant)


def test_an_invalid_message_of_an_npm_peer_ends_only_its_own_conversation():
    NpmServer().fuzz()
