"""Messages between two nodes. docs/internals/protocol.md explains the conversation.

    dialler                                   listener
       HELLO ------------------------------->
       <------------------------------- HELLO
       CLOCK default, CLOCK packages ------->     one per model; then, for each model and each way:
       <------- CLOCK default, CLOCK packages
       <--- DELTA (updates the clock lacked; at the end, with a COMMIT)
       HAVE ------------------------------->      what is saved; "send no more of this"
       ... DELTA and HAVE for ever; BEAT, PING and PONG while the link is idle

RESET replaces DELTA if the other end's clock lies below our floor.

After HELLO the protocol is symmetric: no message below depends on which end dialled.

The annotation of a field is also its check on arrival: see `fields.reader_for`.
"""

from enum import IntEnum
from typing import Annotated, NamedTuple

from scuttled.core.protocol import fields
from scuttled.core.protocol.fields import RATE_MAX, integer, lenient, rate, sized
from scuttled.core.replica.fingerprint import BUCKETS
from scuttled.core.replica.sources import SOURCES_MAX
from scuttled.core.replica.update import RECORD_BYTES_MAX, NodeId, Run, Source

# Oldest and newest version of the protocol that this release speaks.
PROTOCOL = (1, 1)
# Features that a HELLO lists. Most tell what the sender supports, so that it is sent no message or
# field that it does not know.
TLS = "tls"  # may be dialled by TLS
PROBES = "probes"  # answers probes of its address, and may send some
PROBE = "probe"  # this connection is a probe: HELLO each way, then BYE
QUERIES = "queries"  # answers queries and forwards them
FULL = "full"  # knows Code.FULL
FOLDED = "folded"  # knows `folded` of CLOCK
TRIAL = "trial"  # this link was chosen at random, and ends soon unless it brings new updates
WANTED = "wanted"  # this link is configured at the sender
NEEDED = "needed"  # the sender received Code.FULL here before, and finds no other peer
LAZY = "lazy"  # knows PACE
JOINS = "joins"  # joins a RESET with its own state instead of replacing that, and knows FOLD
TOTALS = "totals"  # knows the requests of node/self_check
BEATS = "beats"  # knows BEAT, and sends something every second to a peer that knows it, too
RESUMES = "resumes"  # knows transfers, WAIT, and what METERED asks for
ZLIB = "zlib"  # knows PACKED
METERED = "metered"  # the sender pays for each byte: see `Link.is_metered`


class Code(IntEnum):
    """Why a link, or one model on a link, ended. Sent in BYE and ERROR."""

    PROTOCOL = 1  # invalid frame or message
    CLUSTER = 2  # the other node belongs to another cluster
    VERSION = 3  # no common version of the protocol
    SELF = 4  # both ends are the same node: it dialled its own address
    TWIN = 5  # an older live node has the receiver's id (a copied state directory): take another
    SKEW = 6  # the wall clocks differ too much
    TYPE = 7  # the model has another data type there (ends this model only)
    DUPLICATE = 8  # there are two links between the same nodes
    LEAVING = 9  # the node stops or leaves the cluster
    MODELS = 10  # more models than allowed (ends this model only)
    AFRESH = 11  # what was sent is no longer true: dial again, so that all sessions restart
    SOURCES = 12  # more sources than a clock can have (ends this model only)
    DONE = 13  # both ends have everything, and wanted no more; for peers that know it
    KEY = 14  # the other end's key is not allowed: unknown, or another node's
    INVITATION = 15  # the invitation is unknown, used up or expired
    TLS = 16  # the port accepts TLS only
    EXPELLED = 17  # the other end's key was expelled
    PROBED = 18  # the connection was a probe, which is complete; for peers that know it
    CERTIFICATE = 19  # invalid PKI certificate: expired, misnamed, foreign, or another node's
    FULL = 20  # the node has enough links without this one; for peers that know it


FEATURES_MAX = 64  # in one HELLO
TYPES_MAX = 32  # data types whose flows are in one message
BOTTLENECKS_MAX = 16  # of one data type
PEERS_MAX = 1 << 16
CHAIN_MAX = 150  # admissions in all CHAINs of a link
CHAIN_PART_MAX = 3  # in one of them: with the longest names, they fit into a frame before HELLO
SITE_MAX = 32  # nodes that one WAIT names
MISSING_MAX = 1024  # members that one QUERY names, or one RESPONSE vouches for

Times = dict[Source, int]
Bytes8 = Annotated[bytes, sized(8)]
Address = Annotated[str, lenient(fields.label, "")]
Buckets = Annotated[list[Annotated[int, integer(BUCKETS - 1)]], BUCKETS]


class Hello(NamedTuple):
    """The first frame each way.

    A node that refuses it answers with an ERROR, whose code and text appear in both logs.
    """

    oldest: int
    newest: int
    cluster: str
    node_id: NodeId
    incarnation: Bytes8  # 8 random bytes, new at each start of the daemon
    name: str
    address: str  # where this node can be dialled; "" if unknown
    version: str
    wall_ms: int
    features: Annotated[tuple[str, ...], FEATURES_MAX] = ()
    began_ms: int = 0  # when this daemon started; of two nodes with one id, the later one yields
    meta: Annotated[str, fields.meta] = ""  # an application's own description, as JSON
    seen: Address = ""  # address of the receiver, as the sender sees it on this stream
    dialled: Address = ""  # resolved address that the sender dialled; "" if it was dialled
    port: Annotated[int, lenient(integer(65535), 0)] = 0  # where it listens; 0: none, or unknown
    # How many models of users have updates at the sender; 0 also if unknown.
    models: Annotated[int, lenient(fields.number, 0)] = 0


class Join(NamedTuple):
    """Asks to join a cluster, with the secret of an invitation.

    Precedes the dialler's HELLO, on a channel that has proven the key of the listener. The listener
    has issued the invitation.
    """

    secret: Annotated[bytes, fields.secret]

    def __repr__(self) -> str:
        return "Join(...)"  # the secret must not be logged


class Proof(NamedTuple):
    """Links a PKI certificate to a node: `key` is the node's key.

    Precedes the HELLO of an end that has shown a certificate. `signature` signs the digest of that
    certificate.
    """

    key: Annotated[bytes, sized(32)]
    signature: Annotated[bytes, sized(64)]


class Resume(NamedTuple):
    """How far a transfer has come: see `transfers`."""

    number: int
    cursor: int
    offset: int = 0  # bytes that have arrived of the update at `cursor`


class Piece(NamedTuple):
    """A part of an update that is too large to cross a slow line at once.

    The cursor of its frame stays at that update until the last piece.
    """

    source: Source
    offset: int
    size: Annotated[int, integer(RECORD_BYTES_MAX)]  # of the whole record
    data: bytes


class Admission(NamedTuple):
    """A signed statement by which `signer` accepts `key` as a member (see trust/trust)."""

    kind: str  # "admit" or "join"
    key: Annotated[bytes, sized(32)]
    signer: Annotated[bytes, sized(32)]
    name: bytes  # UTF-8
    at_ms: int
    signature: Annotated[bytes, sized(64)]


class Chain(NamedTuple):
    """A part of the admissions that lead from the receiver's key to the sender's, in that order.

    Answers an ERROR that has `awaits_chain`. It is empty if the sender has no such chain.
    """

    admissions: Annotated[tuple[Admission, ...], CHAIN_PART_MAX]
    is_new: bool = False  # only if it is empty: the sender has no users' data and no cluster


class ClockMessage(NamedTuple):
    """Starts or restarts the session of a model, with what the sender has."""

    model: str
    data_type: str
    times: Times
    floor: Times  # a receiver that lies below it has to rejoin, by a RESET
    round: int  # counts the starts on this link; a DELTA names the one it belongs to
    # If each end lies below the other's floor, the one with fewer `members` rejoins first or, at a
    # tie, the one with fewer updates. Only earlier releases send more than 1.
    members: int = 1
    size: int = 0  # number of updates held
    again: bool = False  # the session is restarted: answer with a current CLOCK
    whole: bool = False  # send everything, whatever the clock covers (repair)
    # Two requests that earlier releases send to peers whose HELLO lists `news-only`. No release
    # sends them to this one.
    news_only: Annotated[bool, bool] = False
    rest: Annotated[bool, bool] = False
    # Entries that an earlier release has removed from `times`, and that its clock still covers.
    folded: Times = {}  # noqa: RUF012
    # `Folds.summary` of the sender. The session opens once the receiver has these folds, too.
    folds: tuple[Source, ...] = ()
    # The transfer that an earlier link or round has begun. Only for peers with the feature RESUMES.
    resume: Resume | None = None


class FoldMessage(NamedTuple):
    """Lists of folds that the receiver may lack (see replica/folds).

    They precede each DELTA, RESET and HAVE that uses their names.
    """

    model: str
    lists: list[Annotated[bytes, fields.fold]]


class Delta(NamedTuple):
    """Updates that the receiver lacks and, if nothing else is left to send, a commit.

    A commit means that the receiver now lacks nothing that these times cover (I3). The receiver
    applies it only if `round` is that of its latest CLOCK.
    """

    model: str
    round: int
    runs: Annotated[list[Run], fields.runs]
    cursor: int  # position in the sender's log, below which all was sent or known
    commit: Times | None
    hurry: bool = False  # a writer waits until this is saved: acknowledge it at once
    # These three are only for peers with the feature RESUMES.
    transfer: int = 0  # its number, or 0 if this round has had no backlog
    left: int = 0  # updates that wait behind this frame, if the line is narrow; else 0
    piece: Piece | None = None

    def split(self, size: int) -> "list[Delta]":
        """Return DELTAs of at most `size` updates, which together have the effect of this one.

        The last one has the cursor and the commit. The others have cursor 0: no acknowledgement.
        """
        parts: list[list[Run]] = [[]]
        count = 0  # updates in the last part
        for source, records in self.runs:
            for start in range(0, len(records), size):
                chunk = records[start : start + size]
                count += len(chunk)
                if count > size:
                    parts.append([])
                    count = len(chunk)
                parts[-1].append((source, chunk))
        last = self._replace(runs=parts.pop())
        first = self._replace(cursor=0, commit=None, hurry=False, piece=None)
        return [*(first._replace(runs=runs) for runs in parts), last]


class Bounds(NamedTuple):
    """The clock and the floor of a state."""

    clock: Times
    floor: Times


class Reset(NamedTuple):
    """A part of the whole state of a model, for a peer that lies below our floor.

    The peer gathers the parts. The last one carries clock and floor; the peer then joins that state
    with its own.
    """

    model: str
    round: int
    runs: Annotated[list[Run], fields.runs]
    cursor: int
    end: Bounds | None  # in the last part
    transfer: int = 0  # these three as in a DELTA
    left: int = 0
    piece: Piece | None = None


class Have(NamedTuple):
    """Acknowledges what is on the sender's disk.

    That is every DELTA up to `cursor`, and all updates that `times` cover, whichever peer sent
    them.
    """

    model: str
    round: int
    times: Times
    cursor: int


class Wait(NamedTuple):
    """Asks to put off the updates of these sources, because another link delivers them.

    It pauses a snapshot altogether. Without sources, it ends the wait. See `exchange`.
    """

    model: str
    round: int
    sources: Annotated[tuple[Source, ...], SOURCES_MAX]  # a fold stands for its list
    # For a snapshot that goes on: the sender of this message, and its peers on fast links.
    site: Annotated[tuple[NodeId, ...], SITE_MAX] = ()


class PaceMessage(NamedTuple):
    """Sets the mode of a link: eager sends updates at once, lazy sends them later (see exchange).

    The sender follows the mode, too. Only peers with the feature LAZY receive this.
    """

    eager: bool


class Bottleneck(NamedTuple):
    """A node whose slowest link carries at most `per_s` updates a second."""

    node_id: NodeId
    at_ms: int  # by that node's wall clock; its latest report replaces earlier ones
    per_s: Annotated[float, rate(0.0)]  # updates per second


class FlowReport(NamedTuple):
    """A node's report on the flow of one data type (see flow_control)."""

    wanted: Annotated[float, rate(0.0)]  # updates per second that its writers want
    allowed: Annotated[float, rate(-RATE_MAX)] | None  # and may write; None: no limit
    bottlenecks: Annotated[tuple[Bottleneck, ...], BOTTLENECKS_MAX] = ()
    peers: Annotated[int, integer(PEERS_MAX, 1)] = 1  # with how many it exchanges rates


Flows = Annotated[dict[str, FlowReport], TYPES_MAX]
# The default of a field, shared by all messages. It is never modified.
NO_FLOWS: Flows = {}


class Ping(NamedTuple):
    """Asks for a PONG, which shows that the link is alive and that all before it was read."""

    sent_ms: int  # returned in PONG, to measure the round trip
    wall_ms: int
    clocks: Annotated[bytes, sized(0, 8)]  # hash over all clocks; b"" while updates are in flight
    flows: Flows = NO_FLOWS  # by data type; only for peers with the feature RATES


class Pong(NamedTuple):
    """Answers a PING."""

    sent_ms: int  # as in the PING
    wall_ms: int  # of the answering node
    flows: Flows = NO_FLOWS  # as they were before those in the PING were applied


class Beat(NamedTuple):
    """Shows that the sender is alive, without an answer. Only for peers with the feature BEATS."""


class Bye(NamedTuple):
    """Ends the link on purpose. It does not mean that the node failed."""

    code: int
    text: Annotated[str, fields.sentence]


class ErrorMessage(NamedTuple):
    """Ends the link, or one model on it, because the receiver did something wrong."""

    code: int
    text: Annotated[str, fields.sentence]
    model: str = ""
    # With Code.KEY, before the sender's HELLO: a CHAIN can still revoke this refusal. Earlier
    # releases ignore the field, and close the connection.
    awaits_chain: bool = False


class Ask(NamedTuple):
    """Asks for hashes of a model's content, to compare replicas (`scuttled verify`).

    An empty `buckets` asks for the sums of all buckets. Otherwise, the hash of each key in those
    buckets is wanted.
    """

    number: int  # of the check, or 0 in the background (node/self_check); returned in TELL
    model: str
    at_ms: int  # ignore what has expired by then
    buckets: Buckets


class Tell(NamedTuple):
    """Answers an ASK, with the content at one instant. The clock then had the hash `clock`."""

    number: int
    model: str
    clock: Bytes8
    buckets: Buckets  # as in the ASK
    sums: Annotated[list[int], fields.sums]  # one for each bucket, if all were asked for
    rows: dict[bytes, Annotated[int, fields.hash64]]  # otherwise the hash of each key


class Query(NamedTuple):
    """A question that is forwarded over all links, to every node.

    A node answers once its clocks on disk cover `cut`. `digests` has the hash of the asker's clock
    of each model; the answer contains the clocks that differ from it.
    """

    asker: Bytes8  # incarnation of the asking node
    number: int  # counts the queries of this asker
    wait_ms: int  # for how long an answer is useful
    cut: dict[str, Times]  # by model
    digests: dict[str, Bytes8]
    # Members that have not answered "who is there?" yet. Their neighbours answer for them.
    # Only for peers with the feature BEATS.
    missing: Annotated[tuple[NodeId, ...], MISSING_MAX] = ()


class Reply(NamedTuple):
    """The answer of one node, true at the instant it was given."""

    life: int
    clocks: dict[str, Times | None]  # on disk, by model; None: too long to send


class Response(NamedTuple):
    """Answers to a QUERY, on their way back along the links by which it came."""

    asker: Bytes8
    number: int
    answers: dict[NodeId, Reply]
    # Those of `Query.missing` from which a neighbour has just received data.
    vouched: Annotated[tuple[NodeId, ...], MISSING_MAX] = ()


Message = (
    Hello
    | Join
    | Proof
    | Chain
    | ClockMessage
    | FoldMessage
    | Delta
    | Reset
    | Have
    | Wait
    | PaceMessage
    | Ping
    | Pong
    | Beat
    | Ask
    | Tell
    | Query
    | Response
    | Bye
    | ErrorMessage
)
