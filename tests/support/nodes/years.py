"""One node of a fleet whose machines restart every week, for years.

Each life of a machine leaves a key, an event, an addition and a deletion. The node receives them as
from a peer, and does its periodic work.
"""

from scuttled.core.membership.membership import Cut
from scuttled.core.models.counter import Counter
from scuttled.core.models.events import Events
from scuttled.core.models.map import Map
from scuttled.core.replica.hlc import RANDOM_LIFE, Author
from scuttled.core.replica.update import NodeId
from scuttled.util.instant import Instant
from support.scenes import WALL, a_node, pull

WEEK_S = 7 * 86_400
MODELS = {"default": Map, "events": Events, "hits": Counter}


def after_years(machines, weeks, watch=lambda node: None):
    """Return the node. `watch` is called with it after each tenth restart."""
    node = a_node(1)
    for name, kind in MODELS.items():
        node.create(name, kind.data_type)
    node.members.model.was_linked = True
    for number in range(machines * weeks):
        now_s = number * WEEK_S / machines
        _live(node, number % machines, number, WALL + int(now_s * 1000))
        if number % 10 == 9:
            now = Instant(now_s + 100, WALL + int(now_s * 1000) + 100_000)
            clock = node.models["default"].clock.copy_times()
            cut = Cut(node.members.roster(now.wall_ms), machines + 1, clock)
            node.members.publish_cut("default", cut, now.wall_ms)
            node.maintain(now)
            watch(node)
    return node


def _live(node, machine, number, wall_ms):
    author = Author(
        NodeId(b"machin" + machine.to_bytes(2)), RANDOM_LIFE + number, 0, lambda: wall_ms
    )
    keys, events, hits, rows = (
        kind(name, author) for name, kind in {**MODELS, "_members": Map}.items()
    )
    keys[f"key/{number}"] = "v"
    keys[f"brief/{number}"] = "v"
    del keys[f"brief/{number}"]
    events.emit("started", "v")
    hits.add(1)
    rows[author.node_id.hex()] = {"life": author.life, "folds": True}
    for model in (keys, events, hits, rows):
        pull(node.models[model.name], model)
        node.accepted(node.models[model.name])
