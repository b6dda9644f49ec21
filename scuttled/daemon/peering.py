"""Peers that are added and removed while the daemon runs: `join`, `part` and `invite`.

The daemon dials the peers of three lists: those of the configuration, saved ones (a file in the
state directory, replaced as a whole), and joined ones, which last until the daemon stops. The saved
file is checked like any input: a line that is not a valid address is logged and skipped.

A node has at most one join by invitation that is not done. It is saved, too (see joining), and ends
when the inviter admits the node, by `part`, or when another invitation replaces it.
"""

import logging
from collections.abc import Iterable
from concurrent.futures import Future
from dataclasses import replace
from shlex import quote
from typing import Any

from scuttled.api.status import PeerState
from scuttled.config.settings import toml
from scuttled.core.notices import Problem
from scuttled.core.replica.signatures import id_of_key
from scuttled.core.trust.invitations import ADDRESSES_MAX, ON_DISK, SECRET_BYTES, Invitation
from scuttled.daemon.gossip.dialer import INVITATION_HINT, Dialer
from scuttled.daemon.gossip.targets import (
    CONFIGURED,
    INVITED,
    JOINED,
    SAVED,
    TARGETS_MAX,
    Join,
    Peer,
    Target,
    normalize,
)
from scuttled.daemon.joining import (
    configured_invitation,
    is_from_flag,
    join_to_text,
    read_join,
    usable_invitation,
)
from scuttled.errors import (
    ConfigError,
    DataError,
    Refused,
    ScuttledError,
    StorageError,
    Unavailable,
    UsageError,
    not_installed,
)
from scuttled.storage.directory import JOIN, PEERS, read_peers
from scuttled.storage.flusher import SmallFiles
from scuttled.system.threads import Steps
from scuttled.util.address import (
    Address,
    check_no_invitation,
    for_all_machines,
    is_loopback,
    parse_address,
    parse_peer,
)
from scuttled.util.instant import Instant
from scuttled.util.units import format_duration, format_names, natural_key

logger = logging.getLogger(__name__)

SettingRow = tuple[str, str, str]  # key, value as TOML, origin


class Peering:
    """The targets that this node dials, and where each comes from."""

    def __init__(self, dialer: Dialer, files: SmallFiles | None, name: str) -> None:
        """`files` writes the file of saved peers, and is None with `--memory`. `name` is the name
        of this node.
        """
        self.dialer = dialer
        self._files = files
        # The valid addresses in the file of saved peers, and the error if it could not be read.
        self._saved: list[str] = []
        self._read_error: StorageError | None = None
        self._node = dialer.node
        self._name = name
        # Targets that come from an invitation, by its first address; at most TARGETS_MAX.
        self._invited_targets: dict[str, Target] = {}
        self._configured_id = ""  # of the invitation in the configuration, if there is one
        self._join_saving = ON_DISK  # the latest change of the saved join
        # The latest join that was configured or begun, even if it is done. A new key needs it.
        self._last_join: Join | None = None
        if self._node.trust is not None:
            self._node.trust.on_new_key = self._join_if_needed
        dialer.on_joined = self._on_joined
        dialer.on_refused = self._on_refused

    def start(self, configured: Iterable[str]) -> None:
        """Dial the configured peers and the saved ones."""
        self._dial(configured, CONFIGURED)
        if self._files is None:
            return
        try:
            lines = read_peers(self._files.directory.path)
        except StorageError as error:  # the daemon can start without them
            logger.warning("%s: saved peers are not dialled", error.message)
            self._read_error = error
            return
        for line in lines:
            try:
                parse_peer(line)
            except ConfigError as error:
                logger.warning("ignoring a saved peer: %s", error.message)
            else:
                self._saved.append(line)
        if len(self._saved) > TARGETS_MAX:
            message = "%d peers are saved, but only the first %d are dialled"
            logger.warning(message, len(self._saved), TARGETS_MAX)
            del self._saved[TARGETS_MAX:]
        self._dial(self._saved, SAVED)

    def configure(self, addresses: Iterable[str]) -> None:
        """Apply a new list of configured peers at a reload. Dial new ones, and close the links
        to removed ones, except those that are also saved."""
        wanted = {normalize(text): text for text in addresses}
        saved = set(map(normalize, self._saved))
        for target in list(self.dialer.targets):
            if target.origin == CONFIGURED and normalize(target.text) not in wanted:
                if normalize(target.text) in saved:
                    target.origin = SAVED
                else:
                    self.dialer.part(
                        target.text, f"{self._name} removed this peer from its configuration"
                    )
        self._dial(wanted.values(), CONFIGURED)

    def _dial(self, addresses: Iterable[str], origin: str) -> list[str]:
        """Dial those `addresses` that are not dialled yet, up to TARGETS_MAX. Return them."""
        added = []
        for text in addresses:
            if self.dialer.targets.find(text) is None and len(self.dialer.targets) < TARGETS_MAX:
                self.dialer.add(text, origin)
                added.append(text)
        return added

    # --- operations ---

    def join(
        self, addresses: list[str], save: bool, invitation: str = "", merge: bool = False
    ) -> Steps[dict[str, Any]]:
        """Dial `addresses` as well, or join the cluster by `invitation`. Raises ScuttledError; then
        nothing has changed.

        For an invitation, the answer names one address for all that it contains. `merge` allows an
        invitation of another cluster than this node's.
        """
        if invitation:
            answer = self.accept(invitation, merge=merge)
            yield self._join_saving  # the caller may restart the daemon at once
            return answer
        check_no_invitation(*addresses)
        for text in addresses:
            parse_peer(text)
        known = [text for text in addresses if self.dialer.targets.find(text) is not None]
        if len(self.dialer.targets) + len(addresses) - len(known) > TARGETS_MAX:
            raise UsageError(f"too many peers: can't add {len(addresses)} (at most {TARGETS_MAX})")
        if save:
            yield (saving := self._save(addresses))
            saving.result()
        for target in filter(None, map(self.dialer.targets.find, known)):
            target.dial_now()
        return {"added": self._dial(addresses, JOINED), "known": known}

    # --- joining by an invitation ---

    def accept(self, line: str, *, merge: bool = False) -> dict[str, Any]:
        """Join the cluster by an invitation; see `join`."""
        return self._begin(Join(usable_invitation(line), merge, self._configured_id))

    def _begin(self, join: Join) -> dict[str, Any]:
        """Begin a join, in place of any earlier one. Raises ScuttledError before any change."""
        invitation = join.invitation
        targets = self.dialer.targets
        trust = self._node.trust
        if trust is None:
            raise not_installed("joining by an invitation", "secure")
        if invitation.key == trust.key:
            raise UsageError("this node issued that invitation: use it on another machine")
        if not join.merge:
            self._check_not_merging(invitation)
        known = next(filter(None, map(targets.find, invitation.addresses)), None)
        if known is None and len(targets) >= TARGETS_MAX:
            raise UsageError(f"too many peers: can't add 1 (at most {TARGETS_MAX})")
        self._stop_inviting(keep=known)
        self._set_join(join)
        self._last_join = join
        trust.pin(invitation.key)
        if known is not None:
            known.invite(invitation)
            return {"added": [], "known": [known.text]}
        target = self.dialer.add(invitation.addresses[0], INVITED)
        target.invite(invitation)
        if len(self._invited_targets) >= TARGETS_MAX:
            self._invited_targets.clear()
        self._invited_targets[target.text] = target
        return {"added": [target.text], "known": []}

    def _stop_inviting(self, keep: Target | None = None) -> None:
        """Stop using the invitation of the pending join, except at the target `keep`."""
        for target in list(self.dialer.targets):
            if target.invitation is not None and target is not keep:
                target.invitation = None
                if target.origin == INVITED:
                    self.dialer.part(target.text, f"{self._name} gave up this invitation")

    def _set_join(self, join: Join | None) -> None:
        """Replace the join that is not done, and save it. A failure to save it is logged."""
        self.dialer.join = join
        self.dialer.join_error = None
        if self._files is None:
            return

        def warn(done: Future[None]) -> None:
            if error := done.exception():
                logger.warning("the state of the join will be lost at a restart: %s", error)

        self._join_saving = self._files.save(JOIN, lambda: join_to_text(self.dialer.join))
        self._join_saving.add_done_callback(warn)

    def start_joining(self, join: str, origin: str) -> None:
        """Go on with the join of an earlier run, or use the invitation of the configuration.

        `join` is the value of `cluster.join`, and `origin` where that was set. Raises ScuttledError
        if the node needs that invitation, and it is missing or invalid.
        """
        try:
            saved = read_join(self._files.directory.path) if self._files is not None else None
        except StorageError as error:
            saved, self.dialer.join_error = None, error
        if self._node.trust is not None:
            self.dialer.join = saved
        if saved is not None and not saved.refusal:
            try:
                self._begin(saved)
            except ScuttledError as error:
                self._on_refused(saved.invitation, error.message)
        invitation = self.read_invitation(join, origin)
        self.use_invitation(invitation)

        # On the command line, an invitation also tells a member at which address another one is.
        if invitation is None or self.dialer.join is not None or not is_from_flag(join, origin):
            return
        is_dialled = any(map(self.dialer.targets.find, invitation.addresses))
        if id_of_key(invitation.key) in self._node.members.known and not is_dialled:
            self._begin(Join(invitation, configured=invitation.id))

    def read_invitation(self, join: str, origin: str = "") -> Invitation | None:
        """Return the invitation of the configuration. Changes nothing, and may run in a thread.

        Its file may be removed after the join, or once the join is saved. Until then this raises
        ScuttledError if it can't be read.
        """
        if not join:
            return None
        trust = self._node.trust
        if trust is None:
            raise not_installed("joining by an invitation", "secure")
        try:
            return configured_invitation(join, origin, self.dialer.environment.environ)
        except (ConfigError, DataError) as error:  # the latter: a relative path is not there
            has_members = bool(self._node.members.known.keys() - {self._node.author.node_id})
            if trust.is_standalone and not has_members and self.dialer.join is None:
                raise
            level = logging.WARNING if isinstance(error, DataError) else logging.DEBUG
            logger.log(level, "the invitation is ignored: %s", error.message)
            return None

    def use_invitation(self, invitation: Invitation | None) -> None:
        """Join by the invitation of the configuration, at a start or a reload, if that is needed.

        It is not needed by its issuer, nor by any other node of that cluster. A pending join goes
        on unless the configuration has changed since it began.
        """
        self._configured_id = invitation.id if invitation is not None else ""
        if invitation is None:
            return
        join = self.dialer.join
        if join is None or join.refusal or join.configured != invitation.id:
            self._last_join = Join(invitation, configured=invitation.id)
            self._join_if_needed()

    def _join_if_needed(self) -> None:
        """Begin the latest join, unless the key of this node is in the inviter's cluster."""
        join, trust = self._last_join, self._node.trust
        if join is None or trust is None or join.invitation.key in trust.known:
            return
        try:
            self._begin(join)
        except (Refused, UsageError) as error:  # the node stays in the cluster that it has
            logger.warning("not joined: %s (hint: %s)", error.message, error.hint)
            return
        if self._node.alone and (notes := self._node.merge_notes()):
            logger.info("%s", "; ".join(notes))

    def problems(self) -> list[Problem]:
        """Return a problem while a join is not done."""
        if error := self.dialer.join_error:
            return [Problem("join", f"a join was not completed: {error.message}", error.hint)]
        join = self.dialer.open_join
        if join is None:
            return []
        message = f"this node has not joined: {join.summary}"
        hint = "get a new one (scuttled invite, on a member), then scuttled join LINE (here)"
        late_ms = self.dialer.environment.now().wall_ms - join.invitation.expires_ms
        # An expired one is still tried: our wall clock may be off, or only the answer was lost.
        if not join.refusal and late_ms >= 0:
            message += f", and the invitation expired {format_duration(late_ms / 1000)} ago"
        elif not join.refusal:
            hint = "start the machine that issued it, or see why it fails: scuttled peers"
        hint += f"; to give up: scuttled part {quote(join.address)}"
        return [Problem("join", message, hint)]

    def _check_not_merging(self, invitation: Invitation) -> None:
        """Raise Refused if the invitation would merge two clusters: a node that joins brings its
        cluster along."""
        members = self._node.members
        trust = self._node.trust
        inviter = id_of_key(invitation.key)
        if inviter in members.known or (trust is not None and trust.is_member(inviter)):
            return
        wall_ms = self.dialer.environment.now().wall_ms
        others = [member.name or "a nameless node" for member in members.others(wall_ms)]
        others.sort(key=natural_key)
        if others:
            raise Refused(
                f"{self._name} is already in a cluster with {format_names(others)}: the invitation "
                "would merge both clusters for good, and the later write of each key would win; a "
                "model that either one has dropped would lose its older keys in both",
                hint="to merge them: scuttled join --merge LINE; to move only this machine, start "
                "it with an empty state directory",
            )

    def _on_joined(self, target: Target, peer: Peer) -> None:
        logger.info("joined the cluster of %s, at %s", peer.name, peer.address)
        self._save_inviter(target)
        self._set_join(None)  # files are saved in this order, so a crash can't lose both

    def _on_refused(self, invitation: Invitation, reason: str) -> None:
        """Keep the reason why the pending join has failed, and drop its secret."""
        join = self.dialer.join
        if join is None or join.invitation != invitation:
            return
        join = replace(
            join, invitation=invitation._replace(secret=bytes(SECRET_BYTES)), refusal=reason
        )
        logger.warning("%s (hint: %s)", join.summary, INVITATION_HINT)
        self._set_join(join)

    def _save_inviter(self, target: Target) -> None:
        """Save the address of the node that accepted our invitation, so that it is dialled again
        after a restart."""
        if target.origin not in (INVITED, JOINED):  # JOINED: dialled earlier without an invitation
            return
        target.origin = SAVED
        if self._files is None:
            return

        def warn(error: BaseException | None) -> None:
            if error is not None:
                logger.warning("%s will not be dialled after a restart: %s", target.text, error)

        try:
            saving = self._save([target.text])
        except (StorageError, UsageError) as error:
            warn(error)
        else:
            saving.add_done_callback(lambda done: warn(done.exception()))

    # --- saving and removing peers ---

    def _save(self, added: Iterable[str] = (), removed: Iterable[str] = ()) -> Future[None]:
        """Add and remove saved peers. Raises Refused, StorageError, UsageError."""
        if self._files is None:
            raise Refused("can't save peers: this daemon keeps nothing on disk (--memory)")
        if self._read_error is not None:  # writing the file would drop the peers that it has
            raise self._read_error
        added = [text for text in dict.fromkeys(added) if text not in self._saved]
        removed = list(removed)
        if (count := len(self._saved) + len(added)) > TARGETS_MAX:
            raise UsageError(f"too many peers to save: {count} (at most {TARGETS_MAX})")

        def change(add: list[str], remove: list[str]) -> None:
            self._saved = [*(text for text in self._saved if text not in remove), *add]

        def undo_on_error(done: Future[None]) -> None:
            if done.exception():
                change(add=removed, remove=added)

        change(add=added, remove=removed)
        saving = self._files.save(PEERS, lambda: "".join(f"{t}\n" for t in sorted(self._saved)))
        saving.add_done_callback(undo_on_error)
        return saving

    def part(self, addresses: list[str]) -> Steps[dict[str, Any]]:
        """Stop dialling `addresses`, now and after a restart, and give up a join at one of them.
        Raises ScuttledError; then nothing has changed.

        The next start dials configured peers again; the answer lists them as `configured`.
        """
        join = self.dialer.join
        inviter = set(map(normalize, join.invitation.addresses)) if join is not None else set()
        for text in addresses:
            if normalize(text) not in inviter:
                self._check_known(text)
        parting = {normalize(text) for text in addresses}
        if saved := [text for text in self._saved if normalize(text) in parting]:
            yield (saving := self._save(removed=saved))
            saving.result()
        configured = []
        for text in addresses:
            target = self.dialer.part(text, f"{self._name} removed this peer")
            if target is not None and target.origin == CONFIGURED:
                configured.append(text)
        if join is not None and join is self.dialer.join and parting & inviter:
            self._stop_inviting()
            self._set_join(None)
            self._last_join = None
            if self._configured_id:  # the next start uses that invitation again
                configured = [t for t in addresses if t in configured or normalize(t) in inviter]
            yield self._join_saving
        return {"parted": addresses, "configured": configured}

    def _check_known(self, text: str) -> None:
        """Raise Refused if `text` is neither dialled nor saved."""
        address = normalize(text)
        if self.dialer.targets.find(text) is not None or address in map(normalize, self._saved):
            return
        for target in self.dialer.targets:
            if address in target.peers:
                raise Refused(
                    f"{text} is one of the addresses of {target.text}",
                    hint=f"scuttled part {quote(target.text)}",
                )
        raise Refused(f"no peer {text!r:.80} was configured or joined", hint="scuttled peers")

    # --- invitations that this daemon issues ---

    @property
    def _listen(self) -> str:
        """The first address at which this node listens, with its actual port."""
        return self._node.settings.listen[0]

    @property
    def is_reachable(self) -> bool:
        """True if the daemon listens on an address that other machines can reach."""
        return not is_loopback(parse_address(self._listen).host)

    def invite(self, uses: int, for_ms: int, now: Instant) -> Steps[dict[str, Any]]:
        """Issue an invitation for `uses` machines, valid for `for_ms` milliseconds. Return the
        fields of the answer to `invite`; `line` is what the other machine needs. Raises
        Unavailable, Refused, StorageError."""
        node = self._node
        if node.trust is None:
            raise not_installed("inviting other machines", "secure")
        addresses = self.addresses()
        if not addresses and self.dialer.environment.local_addresses():
            listen = quote(for_all_machines(self._listen, "[::]"))
            raise Unavailable(
                f"this machine has only IPv6 addresses, but the daemon listens on {self._listen}",
                hint=f"scuttled serve --listen {listen}, with its other options",
            )
        if not addresses:
            raise Unavailable(
                "this machine has no address that other machines can reach",
                hint="scuttled serve --advertise ADDR, with its other options",
            )
        secret = self.dialer.environment.rng.randbytes(SECRET_BYTES)
        expires_ms = (now.wall_ms + for_ms) // 1000 * 1000
        yield (saving := node.trust.invitations.issue(secret, uses, expires_ms, now.wall_ms))
        saving.result()
        invitation = Invitation(tuple(addresses), node.trust.key, secret, expires_ms)
        return {
            "line": invitation.line,
            "id": invitation.id,
            "addresses": addresses,
            "uses": uses,
            "expires_ms": expires_ms,
            "reachable": self.is_reachable,
        }

    def addresses(self) -> list[str]:
        """Return the addresses at which this node can be dialled, the best first."""
        host, port = parse_address(self._listen)
        candidates = self._node.addresses.offered()
        if host in ("0.0.0.0", "::"):  # noqa: S104  (compared, not bound)
            hosts = self.dialer.environment.local_addresses()
            candidates += [str(Address(h, port)) for h in hosts if host == "::" or ":" not in h]
        else:
            candidates.append(self._listen)
        return list(dict.fromkeys(candidates))[:ADDRESSES_MAX]

    # --- the outcome of `join` ---

    def is_join_decided(self, addresses: list[str]) -> bool:
        """True once each peer is linked, or can't be linked until an operator changes something.

        A peer that is down may be starting at this moment, so it is undecided. A name that can't be
        resolved counts as decided.
        """
        return all(self._is_decided(self._find_target(text)) for text in addresses)

    def _find_target(self, text: str) -> Target | None:
        """Return the target of an address.

        The target of an invitation is renamed to the address that answered, so the dialer may no
        longer know it by the first one.
        """
        return self.dialer.targets.find(text) or self._invited_targets.get(text)

    def _is_decided(self, target: Target | None) -> bool:
        if target is None:
            return True
        if not target.peers:
            return target.unresolved.state != PeerState.CONNECTING and not target.unresolved.is_due
        undecided = (PeerState.CONNECTING, PeerState.DOWN, PeerState.NEVER)
        return all(
            self._peer_state(peer) == PeerState.UP
            or not (peer.state in undecided or peer.is_due or peer.is_busy)
            for peer in self.dialer.targets.displayed_peers(target)
        )

    def _peer_state(self, peer: Peer) -> PeerState:
        return PeerState.UP if self.dialer.targets.is_linked(peer) else peer.state

    def join_rows(self, addresses: list[str]) -> list[dict[str, Any]]:
        """Return the rows of `join`: each peer of `addresses`, with its state."""
        rows = []
        for text in addresses:
            target = self._find_target(text)
            if target is None:
                continue
            peers = self.dialer.targets.displayed_peers(target)
            # This node itself is shown only if there are no others.
            for peer in [peer for peer in peers if peer.state != PeerState.SELF] or peers:
                rows.append({
                    "address": text,
                    "peer": peer.label or peer.address,
                    "state": self._peer_state(peer),
                    "name": peer.name,
                    "reason": peer.reason,
                    "hint": peer.hint,
                    # No longer dialled, since the other node rejected our invitation.
                    "given_up": target.is_removed,
                })  # fmt: skip
        return rows

    def settings(self, rows: list[SettingRow]) -> list[SettingRow]:
        """Return `rows`, with the saved and joined peers inserted after the configured ones."""
        extra = []
        if self._read_error is not None:
            extra.append(("cluster.peers saved", toml([]), self._read_error.message))
        if self._saved and self._files is not None:
            origin = f"{self._files.directory.path / PEERS} (join --save)"
            extra.append(("cluster.peers saved", toml(self._saved), origin))
        saved = set(map(normalize, self._saved))
        targets = self.dialer.targets
        added_at_run_time = [t.text for t in targets if t.origin in (JOINED, SAVED)]
        joined = [text for text in added_at_run_time if normalize(text) not in saved]
        if joined:
            extra.append(("cluster.peers joined", toml(joined), "join, until the daemon stops"))
        index = 1 + max((n for n, row in enumerate(rows) if row[0] == "cluster.peers"), default=-1)
        return [*rows[:index], *extra, *rows[index:]]
