"""Commands about other nodes: `peers`, `ping`, `members` and `verify`."""

import time
from collections.abc import Callable, Mapping
from typing import Any, TypeVar, cast

from scuttled.api.json_form import rfc3339
from scuttled.api.labels import select
from scuttled.api.status import AbsentRow, MachineRow, MemberRow, PeerRow, PeerState
from scuttled.cli import output
from scuttled.cli.context import Invocation
from scuttled.cli.declaration import POSITIVE, argument, command, option, seconds
from scuttled.client.client import Client
from scuttled.errors import Refused, TimedOut, did_you_mean
from scuttled.util.units import format_duration, natural_key

# SGR parameters of the colour of each state, of peers, members and comparisons.
STYLES: dict[str, str] = {
    **dict.fromkeys((PeerState.UP, PeerState.FULL, "npm", "seen", "same"), "32"),
    **dict.fromkeys((PeerState.CONNECTING, PeerState.NEVER, "npm-gone", "stopped", "away"), "33"),
    **dict.fromkeys((PeerState.REFUSED, PeerState.DOWN, "npm-down", "silent", "forgotten"), "31"),
    "unreached": "33",  # only in `status`
    "expelled": "31",  # only reported by older daemons
}
_SHORT_ID_CHARS = 8  # of a node id in a narrow table; commands accept the beginning of an id

Row = TypeVar("Row", bound=MachineRow)
Cells = dict[str, Callable[[Row], str]]  # by the title of the column


# --- cells of tables about peers and members, also for `top` ---


def merged(member: MemberRow | AbsentRow, known: Mapping[str, object]) -> PeerRow:
    """Return a member as a peer. The values of `known` take precedence, unless they are empty."""
    unlinked = {"rtt_ms": None, "lag": None, "lag_ms": None, "reason": "", "address": ""}
    newer = {name: value for name, value in known.items() if value not in (None, "")}
    return cast(PeerRow, {**unlinked, **member, **newer})


def address_cell(row: MachineRow, configured: str | None = None) -> str:
    """Return the address, followed by the configured name if that is different."""
    # A running node that no peer has ever dialled has no address that is known to work.
    is_unreached = row.get("reachable") is False and row["state"] in (PeerState.UP, "seen")
    address = row["address"] or ("- (dials out only)" if is_unreached else "-")
    return f"{address} ({configured})" if configured not in (None, "", address) else address


def rtt_cell(ms: float | None) -> str:
    """Return a round-trip time, with a decimal below 10 ms."""
    if ms is None:
        return "-"
    return f"{ms:.1f} ms" if ms < 10 else f"{ms:.0f} ms"


def lag_cell(lag: int | None, lag_ms: int | None = None) -> str:
    """Return the number of updates that a peer has not acknowledged, and for how long."""
    if lag is None:
        return "-"
    return f"{lag:,} ({format_duration(lag_ms / 1000)})" if lag and lag_ms else f"{lag:,}"


def seen_cell(row: MachineRow) -> str:
    """Return how long ago the machine was seen."""
    if not row["seen_ms"]:
        return "-"
    age_s = max(time.time() - row["seen_ms"] / 1000, 0)
    return "now" if age_s < 1 else format_duration(age_s)


def labelled_notes(reason: str, hint: str | None) -> list[tuple[str, str]]:
    """Return why a peer is not up and what helps, as far as that is known, with labels."""
    return [(label, text) for label, text in (("why", reason), ("hint", hint)) if text]


def _by_name(row: MachineRow) -> tuple[bool, object]:
    """Return the sort key of a peer or member: this node first, then the others by name."""
    return row["state"] != PeerState.SELF, natural_key(row["name"] or "")


def _fits(cells: Cells[Row], rows: list[Row]) -> bool:
    texts = [[cell(row) for cell in cells.values()] for row in rows]
    return output.fits([[*cells], *texts], output.width())


def _narrowed(cells: Cells[Row], rows: list[Row], *spare: str) -> Cells[Row]:
    """Leave out the `spare` columns one by one, until names and addresses fit the terminal."""
    for title in spare:
        if _fits(cells, rows):
            break
        cells = {other: cell for other, cell in cells.items() if other != title}
    return cells


# --- commands ---


@command("peers")
def peers(invocation: Invocation) -> None:
    """Show this node and its peers.

    LAG is how many updates the peer has not acknowledged, and for how long. STATE is self, up,
    connecting, refused, down, never, or full: the peer has enough links without this one, and both
    receive each other's updates through others. Members that are not configured as peers may be
    linked, too. Npm peers are npm, npm-down (this node dials them) or npm-gone (disconnected after
    a problem). A host name with several addresses stands for several peers. If a peer is not up, or
    updates of an npm peer were left out, the reason and a hint follow. In a pipe: lines of NAME
    NODE ADDRESS STATE RTT_MS LAG LAG_MS SEEN_MS VERSION WHY HINT CONFIGURED REACHABLE (true if it
    was dialled at that address); unknown values are "-".

    Examples:
        scuttled peers
        scuttled peers -j
    """
    show_peers(invocation, invocation.request("peers")["peers"])


def show_peers(invocation: Invocation, rows: list[PeerRow]) -> None:
    """Write peers. A table also has the reasons and hints of those that are not up."""
    cells: Cells[PeerRow] = {
        "NODE": lambda peer: invocation.label(peer["name"], peer["node"]),
        "ADDRESS": lambda peer: address_cell(peer, peer.get("configured")),
        "STATE": lambda peer: peer["state"],
        "RTT": lambda peer: rtt_cell(peer["rtt_ms"]),
        "LAG": lambda peer: lag_cell(peer["lag"], peer["lag_ms"]),
        "SEEN": seen_cell,
        "VERSION": lambda peer: peer["version"] or "-",
    }

    def notes(peer: PeerRow) -> list[str]:
        hint = invocation.with_options(peer.get("hint") or "")
        return [*map(": ".join, labelled_notes(peer["reason"], hint))]

    if invocation.form == "table":
        rows = sorted(rows, key=_by_name)
        cells = _narrowed(cells, rows, "VERSION")
    invocation.show(
        rows,
        cells,
        "name node address state rtt_ms lag lag_ms seen_ms version reason hint configured"
        " reachable",
        fields=lambda p: {**p, "seen": rfc3339(p["seen_ms"])} if p.get("seen_ms") else p,
        notes=notes,
        unknown="-",
        styles=STYLES,
    )


@command("ping", dashes=1)
def ping(
    invocation: Invocation,
    peer: str = argument("PEER", complete="members"),
    times: int = option("-n N", "Number of round trips [4].", POSITIVE, default=4),
    every_s: float = option("-i D", "Time between round trips [1s].", seconds, default=1.0),
) -> None:
    """Measure round trips over the link to PEER.

    PEER is a name, an id or the beginning of one, or an address. Round trips take the path of all
    updates, through the daemon and its link, so ICMP may show other times. Exits with 1 and the
    reason if PEER is not linked, and with 75 if it does not answer. In a pipe: lines of NAME NODE
    RTT_MS.

    Examples:
        scuttled ping db7 || echo 'not linked, and why'
        scuttled ping db1:7960 -n 10 -i 200ms || echo 'not linked, and why'
    """
    rtts_ms: list[float] = []
    try:
        with invocation.connect() as client:
            for number in range(times):
                if number:
                    time.sleep(every_s)
                answer = client.request("ping", peer=peer)
                name, node, rtt_ms = map(answer.get, ("name", "node", "rtt_ms"))
                rtts_ms.append(answer["rtt_ms"])
                columns = [name or "-", node or "-", rtt_ms]
                invocation.show_one(f"{name} ({node})  {rtt_ms:.2f} ms", columns, answer)
                output.flush()
    finally:
        if len(rtts_ms) > 1:
            mean = sum(rtts_ms) / len(rtts_ms)
            invocation.say(
                f"{len(rtts_ms)} round trips: min {min(rtts_ms):.2f}, mean {mean:.2f}, "
                f"max {max(rtts_ms):.2f} ms"
            )


@command("members")
def members(
    invocation: Invocation,
    selectors: tuple[str, ...] = argument("[SELECTOR...]", complete="selectors"),
) -> None:
    """Show every node of the cluster that this node knows.

    A SELECTOR such as web,zone=eu chooses those with all these labels, or with this name, as `run
    --to` does. Exits with 1 if one matches no member.

    STATE is self, up (linked with this node), seen (alive and linked with others), stopped (shut
    down on purpose), away (down, such as a sleeping laptop), silent (down for another reason),
    forgotten (down for so long that deletions no longer wait for it), or invited (its key may join,
    but it never did). LAG is how many of this node's updates it does not have on disk. A narrow
    terminal gets shorter ids and fewer columns. In a pipe: lines of NAME NODE STATE LAG SEEN_MS
    LIFE ADDRESS VERSION KEY INVITED_BY REACHABLE LABELS. REACHABLE is true once a node has dialled
    it at its ADDRESS, which is impossible behind NAT. Unknown values are "-".

    Examples:
        scuttled members
        scuttled members -j
        scuttled members web,zone=eu || echo 'there is none'
    """
    rows: list[MemberRow] = invocation.read("members")["members"]
    selected = select(selectors, rows)
    nodes = {member["node"] for each in selected.values() for member in each}
    if nodes or not selectors:
        _show_members(invocation, [row for row in rows if not selectors or row["node"] in nodes])
    for selector, matches in selected.items():
        if not matches:
            known = {term for row in rows for term in (row["name"], *row.get("labels", ()))}
            guess = "" if "," in selector else did_you_mean(selector, known)
            raise Refused(f"no machine matches {selector!r:.80}{guess}", hint="scuttled members")


def _show_members(invocation: Invocation, rows: list[MemberRow]) -> None:
    cells: Cells[MemberRow] = {
        "NAME": lambda member: member["name"] or "-",
        "NODE": lambda member: member["node"],
        "STATE": lambda member: member["state"],
        "LAG": lambda member: lag_cell(member["lag"]),
        "SEEN": seen_cell,
        "ADDRESS": address_cell,
        "VERSION": lambda member: member["version"] or "-",
        "INVITED BY": lambda member: member.get("invited_by") or "-",
    }
    if any(member.get("labels") for member in rows):
        cells["LABELS"] = lambda member: ",".join(member["labels"]) or "-"
    if invocation.form == "table":
        rows.sort(key=_by_name)
        if not any(member.get("invited_by") for member in rows):
            cells = _narrowed(cells, rows, "INVITED BY")
        if not _fits(cells, rows):
            cells["NODE"] = lambda member: member["node"][:_SHORT_ID_CHARS]
        cells = _narrowed(cells, rows, "INVITED BY", "VERSION", "LABELS")

    def notes(member: MemberRow) -> list[str]:
        """Return the labels if their column does not fit."""
        labels = ", ".join(member.get("labels", ()))
        return [f"labels: {labels}"] if labels and "LABELS" not in cells else []

    invocation.show(
        rows,
        cells,
        "name node state lag seen_ms life address version key invited_by reachable labels",
        notes=notes,
        fields=lambda m: {**m, "seen": m["seen_ms"] and rfc3339(m["seen_ms"])},
        unknown="-",
        styles=STYLES,
    )


# --- comparison of content ---

_VERIFY_TIMEOUT_S = 30.0  # enough for a million keys, and for updates under way to arrive
_RETRY_S = 0.2  # pause between two comparisons
_TABLE_KEYS_MAX = 5  # -j shows all keys


@command("verify")
def verify(
    invocation: Invocation,
    repair: bool = option("--repair", "Exchange all data with every peer first."),
) -> None:
    """Compare clocks and content with every linked peer.

    Compares all models, or only -m MODEL. Exits with 1 and names the keys if two nodes have equal
    clocks but different content, which should never happen. Also exits with 1 if a model cannot be
    compared because it has another type there, and with 75 if updates were in flight for all of
    --timeout (30s). With --repair both ends send each other everything. It is merged as always: the
    later write of each key wins, and nothing is deleted. In a pipe: lines of MODEL PEER NODE STATE
    KEYS, where STATE is same, differs, behind (updates were in flight), silent, or stopped (cannot
    be compared).

    Examples:
        scuttled verify
        scuttled -m default verify -j
        scuttled verify --repair
    """
    timeout_s = invocation.wait_s(_VERIFY_TIMEOUT_S)
    deadline = time.monotonic() + timeout_s
    model = invocation.named_model
    with invocation.connect() as client:
        invocation.check_state(client)
        if repair:
            wait_ms = int(timeout_s * 1000)
            client.request("verify", wait_s=None, model=model, repair=True, wait_ms=wait_ms)
        findings = _compare_until_settled(client, model, deadline)
    if not findings:
        other_cause = f", or model {model} was dropped" if model else ""
        invocation.say(f"no peer is linked{other_cause}: nothing to compare with")
        return

    def keys_cell(finding: dict[str, Any]) -> str:
        more = finding["more"] or len(finding["keys"]) > _TABLE_KEYS_MAX
        return " ".join(finding["keys"][:_TABLE_KEYS_MAX] + (["..."] if more else [])) or "-"

    def describe(*states: str) -> str:
        """Return the models and peers of the findings with one of `states`, as text."""
        pairs = {f"{f['model']} with {f['name']}" for f in findings if f["state"] in states}
        return ", ".join(sorted(pairs, key=natural_key))

    findings.sort(key=lambda finding: (finding["model"], natural_key(finding["name"])))
    invocation.show(
        findings,
        {"MODEL": "model", "PEER": "name", "STATE": "state", "KEYS": keys_cell},
        "model name node state keys",
        styles={**STYLES, "behind": "33", "silent": "33", "differs": "31", "stopped": "31"},
    )
    problems = [
        f"cannot compare {finding['model']} with {finding['name']}: {finding['why']}"
        for finding in findings
        if finding["state"] == "stopped"
    ]
    if differ := describe("differs"):
        problems.append(f"equal clocks but different content: {differ}")
    if problems:
        hint = "scuttled verify --repair" if differ else "scuttled model ls"
        raise Refused("; ".join(problems), hint=hint)
    if undecided := describe("behind", "silent"):
        raise TimedOut(f"timed out after {format_duration(timeout_s)}, still comparing {undecided}")


def _compare_until_settled(client: Client, model: str, deadline: float) -> list[dict[str, Any]]:
    """Compare with all peers, and return the findings.

    Repeats while version vectors differ, since updates are under way. A difference in content is
    confirmed by a second comparison: an update may arrive before the commit that covers it.
    """
    differed_before = False
    while True:
        left_s = max(deadline - time.monotonic(), 0.01)
        wait_ms = int(left_s * 1000)
        answer = client.request("verify", wait_s=left_s + 2, model=model, wait_ms=wait_ms)
        findings: list[dict[str, Any]] = answer["findings"]
        states = {finding["state"] for finding in findings}
        is_unconfirmed = "differs" in states and not differed_before
        is_unsettled = states & {"behind", "silent"} or is_unconfirmed
        differed_before = "differs" in states
        if not is_unsettled or time.monotonic() + _RETRY_S >= deadline:
            return findings
        time.sleep(_RETRY_S)
