"""Operations on the cluster: its members, this daemon's peers, waiting, and comparing contents."""

import math
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Annotated, Any, TypeVar
from unicodedata import normalize

from scuttled.client.protocol import JOIN_MS_MAX
from scuttled.control.conditions import Condition, Synced, key_is, peers_up
from scuttled.control.member_rows import Survey, member_rows
from scuttled.control.operation import (
    DAEMON,
    NOTHING,
    UNPACED,
    Answer,
    Context,
    Fields,
    WaitMs,
    Work,
    between,
    control_operation,
)
from scuttled.errors import Refused, TimedOut, UsageError, not_installed
from scuttled.membership.membership import Member
from scuttled.membership.queries import Inquiry
from scuttled.models.map import key_slot
from scuttled.node.consistency import Repair
from scuttled.node.node import DEFAULT_MODEL, Node
from scuttled.replica.signatures import id_of_key
from scuttled.replica.slots import Slots
from scuttled.replica.update import NodeId
from scuttled.trust.invitations import FOR_MS_MAX, USES_MAX
from scuttled.trust.trust import Trust
from scuttled.units import format_names

# --- a node, named by its name, its id, or the beginning of that ---

ID_CHARS_MIN = 4  # minimum length of the start of an id that names a node

T = TypeVar("T")


def find_named(
    asked: str,
    among: Iterable[T],
    names: Callable[[T], Iterable[str | None]],
    ids: Callable[[T], Iterable[str]],
) -> list[T]:
    """Return the items of `among` that have the name `asked`, or else those with an id that starts
    with it.

    Names are compared in Unicode NFC, since some systems write é as two characters (macOS) and
    others as one.
    """
    known = list(among)
    wanted = normalize("NFC", asked)
    found = [each for each in known if wanted in [normalize("NFC", n) for n in names(each) if n]]
    if not found and len(asked) >= ID_CHARS_MIN:
        found = [each for each in known if any(text.startswith(asked) for text in ids(each))]
    return found


def the_only(asked: str, what: str, found: dict[str, T]) -> T:
    """Return the one item that was found by the name `asked`. Raises Refused.

    `found` has the items by id: if there are several, the message lists these, so that the user can
    choose.
    """
    if not found:
        raise Refused(f"no {what} '{asked:.80}'", hint=f"scuttled {what}s")
    if len(found) > 1:
        raise Refused(f"'{asked:.80}' matches more than one {what}: {', '.join(found)}")
    return next(iter(found.values()))


# --- members ---

ANSWERS_S = 1.0  # time for members that are not linked to report how far they are
GONE_S = 2.5  # time without an answer after which a member may be forgotten
INVITED_MS = 3_600_000  # default lifetime of an invitation


@control_operation(writes=NOTHING)
def members(context: Context) -> Work:
    """Return all members. Those that are not linked have ANSWERS_S to report which updates they
    have."""
    node, _, now = context
    survey = Survey(node)
    deadline_s = now.mono_s + ANSWERS_S
    while survey.missing(now) and now.mono_s < deadline_s:
        now = yield deadline_s
    return Answer({"members": member_rows(node, survey, now.wall_ms)})


@control_operation(writes=UNPACED)
def forget(context: Context, *, node: str) -> Work:
    """Remove a member that is gone for good. One that is not known to be down is queried first; if
    it answers, the request fails."""
    here, _, now = context
    here.durability.check_writable()
    member = _member(here, node)
    name = member.name or member.node_id.hex()
    if member.node_id == here.author.node_id:
        raise Refused("this node can't forget itself: scuttled leave stops it")
    if member.node_id in here.links:
        raise Refused(f"{name} is not gone: it is linked with this node")
    call = Inquiry(here.queries)
    deadline_s = now.mono_s + GONE_S
    while not here.members.is_down(member.node_id):
        if not call.advance(now, [member.node_id]):
            raise Refused(
                f"{name} is not gone: it answers, although it is not linked with this node"
            )
        if now.mono_s >= deadline_s:
            break
        now = yield deadline_s
    here.members.forget(member.node_id, now.wall_ms)
    rows = here.members.model
    return Answer({"node": member.node_id.hex(), "name": name}, (rows, rows.log.end))


def _member(node: Node, asked: str) -> Member:
    """Return the member with that name or id. Raises Refused."""
    found = find_named(
        asked,
        node.members.known.values(),
        names=lambda member: [member.name],
        ids=lambda member: [member.node_id.hex()],
    )
    return the_only(asked, "member", {member.node_id.hex(): member for member in found})


# --- access to the cluster ----------------------------------------------------------------------


@control_operation(writes=DAEMON)
def invite(
    context: Context,
    *,
    uses: Annotated[int, between(1, USES_MAX)] = 1,
    for_ms: Annotated[int, between(1, FOR_MS_MAX)] = INVITED_MS,
) -> Work:
    """Issue an invitation."""
    return Answer((yield from context.daemon.invite(uses, for_ms, context.now)))


@control_operation(writes=UNPACED)
def expel(context: Context, *, node: str) -> Work:
    """Remove a node's key from the cluster. The answer lists the nodes that it had invited; they
    keep their access."""
    here = context.node
    trust = here.trust
    if trust is None:
        raise not_installed("expelling a node", "secure")
    here.durability.check_writable()
    key = _known_key(trust, here, node)
    name = trust.name_of(key)
    if key == trust.key:
        raise Refused("this node can't expel itself: scuttled leave stops it")
    let_in = [
        trust.name_of(said.key)
        for said in trust.valid
        if said.kind == "admit" and said.signer == key and said.key in trust.members
    ]
    if not (yield from trust.expel(key, name, context.now.wall_ms)):
        raise Refused(f"{name} was already expelled")
    rows = trust.model
    facts = {"node": id_of_key(key).hex(), "name": name, "key": key.hex(), "let_in": let_in}
    return Answer(facts, (rows, rows.log.end))


def _known_key(trust: Trust, node: Node, asked: str) -> bytes:
    """Return the key of the node that `asked` names: by its name, or the start of its id or key.
    Raises Refused."""
    names = node.members.names
    found = find_named(
        asked,
        trust.known,
        names=lambda key: [trust.name_of(key), names.get(id_of_key(key))],
        ids=lambda key: [key.hex(), id_of_key(key).hex()],
    )
    return the_only(asked, "member", {id_of_key(key).hex(): key for key in found})


# --- peers: nodes that this one is linked with, or dials ---

PING_MS = 5_000  # default time for a peer to answer


@control_operation(writes=NOTHING)
def peers(context: Context) -> Answer:
    """Return all peers."""
    return Answer({"peers": context.daemon.peers(context.now)})


@control_operation(writes=NOTHING)
def ping(context: Context, *, peer: str, wait_ms: WaitMs = PING_MS) -> Work:
    """Measure one round trip to a linked peer. A link has only one PING in flight, so several
    requests share it."""
    node, daemon, now = context
    row = _linked_peer(daemon.peers(now), peer)
    node_id = NodeId(bytes.fromhex(row["node"]))
    link = node.links[node_id]
    link.ask_time(now)
    asked_s = now.mono_s
    deadline_s = now.mono_s + wait_ms / 1000
    while link.ended is None and (link.heartbeat.measured_s or 0.0) <= asked_s:
        if now.mono_s >= deadline_s:
            raise TimedOut(f"{row['name']} did not answer within {wait_ms / 1000:g} s")
        now = yield deadline_s
        latest = node.links.get(node_id, link)
        if latest is not link:  # two links crossed, and the other one was kept
            link = latest
            link.ask_time(now)
            asked_s = now.mono_s
    if link.ended is not None:
        raise Refused(f"the link to {row['name']} ended: {link.ended.text}")
    about = {field: row[field] for field in ("node", "name", "address")}
    return Answer({**about, "rtt_ms": round((link.heartbeat.rtt_s or 0.0) * 1000, 3)})


def _linked_peer(rows: list[dict[str, Any]], asked: str) -> dict[str, Any]:
    """Return the row of a linked peer. Raises Refused with the reason if it is not linked."""
    found = find_named(
        asked,
        [row for row in rows if row["state"] != "self"],
        names=lambda row: [row["name"], row["address"], row["configured"]],
        ids=lambda row: [row["node"]],
    )
    up = {row["node"]: row for row in found if row["state"] == "up"}
    if found and not up:
        why = found[0]["reason"] or "no answer yet"
        raise Refused(f"{asked:.80} is {found[0]['state']}: {why}", hint=found[0]["hint"])
    return the_only(asked, "peer", up)


@control_operation(writes=DAEMON)
def join(
    context: Context,
    *,
    addresses: Sequence[str] | None = None,
    invitation: str = "",
    merge: bool = False,
    save: bool = False,
    wait_ms: Annotated[int, between(0, JOIN_MS_MAX)] = 0,
) -> Work:
    """Dial more peers, or join a cluster by an invitation. With `wait_ms`, wait for the links."""
    _, daemon, now = context
    if addresses is None and not invitation:
        raise UsageError("join needs addresses: [text, ...]")
    # An invitation has its own addresses.
    dialled = [] if invitation else list(dict.fromkeys(addresses or ()))
    done = yield from daemon.join(dialled, save, invitation, merge)
    if not wait_ms:
        return Answer(done)
    expected = dialled or [*done["added"], *done["known"]]
    deadline_s = now.mono_s + wait_ms / 1000
    while not daemon.decided(expected) and now.mono_s < deadline_s:
        now = yield deadline_s
    return Answer({**done, "peers": daemon.verdicts(expected)})


@control_operation(writes=DAEMON)
def part(context: Context, *, addresses: Sequence[str]) -> Work:
    """Stop dialling peers."""
    return Answer((yield from context.daemon.part(list(dict.fromkeys(addresses)))))


# --- waiting and comparing ---

VERIFY_MS = 30_000  # default time for peers to answer
# Keys that expire this soon are not compared: a peer whose clock is ahead may have deleted them.
VERIFY_AHEAD_MS = 60_000


@control_operation(writes=NOTHING)
def wait(
    context: Context,
    *,
    peers: int = 0,
    synced: bool = False,
    key: str = "",
    model: str = DEFAULT_MODEL,
    value: Any = None,
    wait_ms: WaitMs = 0,
) -> Work:
    """Answer when all conditions hold. After `wait_ms`, if given, fail and report what is
    missing."""
    node, daemon, now = context
    if isinstance(value, str):
        value = value.encode("utf-8", "surrogateescape")
    if not isinstance(value, bytes | None):
        raise UsageError(f"invalid value {value!r:.60}: expected text or bytes")
    if not (peers or synced or key):
        raise UsageError("wait needs peers, synced or key")
    if key:
        key_slot(key)  # raises an error if it is not valid
    conditions: list[Condition] = []
    if peers:
        conditions.append(partial(peers_up, node, daemon, peers))
    if synced:
        conditions.append(Synced(node, daemon))
    if key:
        conditions.append(partial(key_is, node, model, key, value))
    deadline_s = now.mono_s + wait_ms / 1000 if wait_ms else math.inf
    while any(True for condition in conditions for _ in condition(now)):
        if now.mono_s >= deadline_s:
            missing = [format_names(list(condition(now))) for condition in conditions]
            raise TimedOut("; ".join(filter(None, missing)))
        now = yield deadline_s
    return Answer({})


# --- verify --------------------------------------------------------------------------------------


def _if_repaired(node: Node, fields: Fields) -> str:
    """Classify `verify` with `repair` as a change of the daemon, since both sides send everything
    again."""
    return DAEMON if fields.get("repair") else NOTHING


@control_operation(writes=_if_repaired)
def verify(
    context: Context, *, model: str = "", wait_ms: WaitMs = VERIFY_MS, repair: bool = False
) -> Work:
    """Compare one model, or all except system models, with every linked peer. With `repair`,
    exchange all updates again, both ways."""
    node, _, now = context
    if model:
        node.model(model)
    chosen = [each for each in node.user_models() if each.name == model or not model]
    models = [each for each in chosen if isinstance(each, Slots)]
    deadline_s = now.mono_s + wait_ms / 1000
    if repair:
        exchange = Repair(node.links, [each.name for each in models])
        while not exchange.advance():
            if now.mono_s >= deadline_s:
                raise TimedOut(
                    "timed out before all updates were exchanged; the exchange continues"
                )
            now = yield deadline_s
        return Answer({"peers": len(node.links)})
    check = node.verifier.begin(models, now.wall_ms + VERIFY_AHEAD_MS)
    try:
        while not node.verifier.advance(check) and now.mono_s < deadline_s:
            now = yield deadline_s
    finally:  # also if the request is cancelled
        node.verifier.end(check)
    # A program that is linked is no member, and shares only the models that it wants.
    return Answer(
        {
            "findings": [
                {
                    "model": found.model, "node": found.node_id.hex(), "name": found.peer,
                    "state": found.state, "keys": found.keys, "more": found.more, "why": found.why,
                }
                for found in check.findings
                if found.state != "stopped" or found.node_id in node.members.known
            ]
        }
    )  # fmt: skip
