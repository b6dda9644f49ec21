"""Operations that decide which machines may join: invitations, and `expel`."""

import re
from typing import Annotated, Any

from scuttled.core.node.node import Node
from scuttled.core.replica.signatures import id_of_key
from scuttled.core.trust.invitations import (
    FOR_MS_MAX,
    ID_CHARS,
    OPEN,
    USES_MAX,
    IssuedInvitation,
    read_line,
)
from scuttled.core.trust.trust import Trust
from scuttled.daemon.control.cluster_operations import find_named, is_up, require_one
from scuttled.daemon.control.operation import (
    DAEMON,
    NOTHING,
    UNPACED,
    Answer,
    Context,
    Work,
    between,
    control_operation,
    one_of,
)
from scuttled.errors import Refused, not_installed
from scuttled.util.units import format_names

INVITATION_MS = 3_600_000  # default lifetime of an invitation
# What `expel` does with the certificates of a node, if the user has decided that.
KEEP = "keep"
BAN = "ban"


def _trust_of(node: Node, action: str) -> Trust:
    if node.trust is None:
        raise not_installed(action, "secure")
    return node.trust


def _name(node: Node, trust: Trust, key: bytes) -> str:
    """Return the latest name of the node with a key."""
    return node.members.names.get(id_of_key(key)) or trust.name_of(key)


# --- invitations ---


@control_operation(writes=DAEMON)
def invite(
    context: Context,
    *,
    uses: Annotated[int, between(1, USES_MAX)] = 1,
    for_ms: Annotated[int, between(1, FOR_MS_MAX)] = INVITATION_MS,
) -> Work:
    """Issue an invitation."""
    context.node.author.check_may_write()
    invitation = yield from context.daemon.invite(uses, for_ms, context.now)
    return Answer({**invitation, **context.daemon.service_field})


@control_operation(writes=NOTHING)
def invitations(context: Context) -> Answer:
    """Return the invitations that this node has issued, without their secrets."""
    trust = _trust_of(context.node, "listing invitations")
    rows = [_invitation_row(context, trust, *pair) for pair in trust.invitations.issued()]
    return Answer({"invitations": rows})


def _invitation_row(
    context: Context, trust: Trust, invitation_id: str, invitation: IssuedInvitation
) -> dict[str, Any]:
    keys = list(map(bytes.fromhex, invitation.redeemed))
    return {
        "id": invitation_id,
        "state": invitation.state(context.now.wall_ms),
        "uses": invitation.uses,
        "used": len(keys),
        "expires_ms": invitation.expires_ms,
        "used_by": [_name(context.node, trust, key) for key in keys],
        "expelled": [_name(context.node, trust, key) for key in keys if trust.is_expelled(key)],
    }


@control_operation(writes=DAEMON)
def withdraw(context: Context, *, invitation: str) -> Work:
    """Withdraw an invitation of this node, given by its id, a prefix of that, or its line."""
    node, _, now = context
    trust = _trust_of(node, "withdrawing an invitation")
    query = invitation.strip().lower()
    # Any other text may contain a secret, so no error repeats it.
    if not re.fullmatch(f"[0-9a-f]{{1,{ID_CHARS}}}", query):
        line = read_line(invitation)
        if line.key != trust.key:
            issuer = _name(node, trust, line.key) if line.key in trust.known else "another node"
            raise Refused(f"invitation {line.id} was issued by {issuer}: withdraw it there")
        query = line.id
    issued = trust.invitations.issued()
    matches = find_named(query, issued, names=lambda _: (), ids=lambda pair: [pair[0]])
    if not matches:
        raise Refused(
            f"{node.settings.name} has no invitation '{query}': only the node that issued one can "
            "withdraw it",
            hint="scuttled invite --list",
        )
    invitation_id, found = require_one(query, "invitation", {pair[0]: pair for pair in matches})
    yield (saving := trust.invitations.withdraw(found, now.wall_ms))
    saving.result()
    return Answer(_invitation_row(context, trust, invitation_id, found))


# --- expelling ---


@control_operation(writes=UNPACED)
def expel(
    context: Context, *, node: str, certificate: Annotated[str, one_of(("", KEEP, BAN))] = ""
) -> Work:
    """Remove a node's key from the cluster. `node` is its name, or a prefix of its id or key.

    The answer lists what the user may have to do next: see docs/reference/control.md.
    """
    this_node, _, now = context
    trust = _trust_of(this_node, "expelling a node")
    this_node.durability.check_writable()
    key = _find_key(context, trust, node)
    name = trust.name_of(key)
    if key == trust.key:
        raise Refused("this node can't expel itself: expel it on another member")
    if trust.is_expelled(key) and certificate != BAN:
        raise Refused(f"{name} was already expelled")

    shared, is_replaced = _other_holders(context, trust, key)
    sharers = sorted(_name(this_node, trust, other) for other in set().union(*shared.values()))
    if sharers and not (certificate or is_replaced):
        raise Refused(
            f"{name} shares its certificate with {format_names(sharers)}, which would be locked "
            "out, too; nothing was changed",
            hint=f"add --keep-certificate to ban only the key of {name}, which can then return "
            "with a new key; or --ban-certificate to lock out all of them",
        )
    certificates = trust.certificates_of(key)
    spared = {KEEP: certificates, BAN: [], "": list(shared)}[certificate]
    admissions = [statement for statement in trust.valid if statement.kind == "admit"]
    invited = [s.key for s in admissions if s.signer == key and s.key in trust.members]
    if not (yield from trust.expel(key, name, now.wall_ms, spared)):
        raise Refused(f"{name} was already expelled")

    inviters = {s.signer for s in admissions if s.key == key} - {trust.key}
    fields = {
        "node": id_of_key(key).hex(),
        "name": name,
        "key": key.hex(),
        "let_in": list(map(trust.name_of, invited)),
        "certificate": "kept" if spared else "banned" if certificates else "",
        "shared_with": sharers,
        "invitations": [
            invitation_id
            for invitation_id, issued in trust.invitations.issued()
            if key.hex() in issued.redeemed and issued.state(now.wall_ms) == OPEN
        ],
        "invited_by": sorted(
            _name(this_node, trust, other) for other in inviters if not trust.is_expelled(other)
        ),
        "absent": sorted(
            member.name or member.node_id.hex()
            for member in this_node.members.others(now.wall_ms)
            if not is_up(this_node, member.node_id, now.wall_ms)
        ),
    }
    return Answer(fields, (trust.model, trust.model.log.end))


def _find_key(context: Context, trust: Trust, query: str) -> bytes:
    """Return the key of the node that the user means. Raises Refused."""
    node, _, now = context
    matches = find_named(
        query,
        sorted(trust.known),
        names=lambda key: [trust.name_of(key), node.members.names.get(id_of_key(key))],
        ids=lambda key: [key.hex(), id_of_key(key).hex()],
    )
    # The name of a machine with a new key is not ambiguous once the old key is expelled.
    matches = [key for key in matches if not trust.is_expelled(key)] or matches

    def label(key: bytes) -> str:
        node_id = id_of_key(key)
        return f"{node_id.hex()} ({'up' if is_up(node, node_id, now.wall_ms) else 'not up'})"

    return require_one(query, "member", {label(key): key for key in matches})


def _other_holders(
    context: Context, trust: Trust, key: bytes
) -> tuple[dict[bytes, set[bytes]], bool]:
    """Return, by certificate of `key`, the other nodes that need it, if there are any.

    Also returns whether one of them replaces the node: it has the same name and runs, while the
    node does not. The machine then has a new key, and must not be locked out with its old one.
    """
    node, _, now = context
    name = _name(node, trust, key)
    namesakes = {other for other in trust.known - {key} if _name(node, trust, other) == name}
    running = {
        other
        for other in namesakes
        if is_up(node, id_of_key(other), now.wall_ms) and not trust.is_expelled(other)
    }
    # A node that has joined by an invitation may not have shown its certificate yet.
    unseen = {other for other in running if not trust.certificates_of(other)}
    # Earlier keys of the same machine. A namesake that is only down may be another machine.
    former = {
        other
        for other in namesakes - running
        if trust.is_expelled(other) or id_of_key(other) not in node.members.known
    }
    shared = {
        certificate: holders
        for certificate in trust.certificates_of(key)
        if (holders := (trust.holders_of(certificate) - {key} - former) | unseen)
    }
    has_successor = any(holders & running for holders in shared.values())
    return shared, has_successor and not is_up(node, id_of_key(key), now.wall_ms)
