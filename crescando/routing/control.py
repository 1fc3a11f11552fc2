"""The configuration messages that the roles send under every routing Config.

Each message is an immutable value with its own wire tag. Decoding checks only types; the configuration
at the message's log position determines its effect.
"""

from typing import Literal, NamedTuple

import msgspec

from crescando.catalog.jobs import Fingerprint
from crescando.routing.headroom import ReportHeadroom
from crescando.routing.moves import Copy, Transformation
from crescando.schema import ColumnDef, Fence, TableSchema
from crescando.types import KeyRange, LoadId, ProcessId


class MessageId(NamedTuple):
    """A message's permanent identity: its sender's incarnation and its sequence number."""

    sender: ProcessId
    number: int


class Join(msgspec.Struct, frozen=True, array_like=True, tag="join"):
    """Adds the sender as a client, supervisor or standby storage process.

    It must be the sender's first message, and is the only message accepted from a non-member.
    """

    process: ProcessId
    labels: tuple[tuple[str, str], ...] = ()
    host: str = ""


class Leave(msgspec.Struct, frozen=True, array_like=True, tag="leave"):
    """Removes the sender at its own request; refused while it holds a ring position."""

    process: ProcessId


class Drain(msgspec.Struct, frozen=True, array_like=True, tag="drain"):
    """Announces that the sender is stopping, so that other replicas take over its reads and results."""


class Depart(msgspec.Struct, frozen=True, array_like=True, tag="depart"):
    """Removes a stopping sender, unless no other replica would stay. Its node is not retired."""


class OpenInquiry(msgspec.Struct, frozen=True, array_like=True, tag="open_inquiry"):
    """Makes the supervisors probe a member that seems to have failed. Earlier votes against it expire."""

    accused: ProcessId


class Suspect(msgspec.Struct, frozen=True, array_like=True, tag="suspect"):
    """A supervisor's vote that a member has failed.

    Attributes
    ----------
    inquiry : int
        The number of the inquiry after which a probe failed; the vote is void if a later one has begun.
        With 0, the vote is unconditional, and all storage processes count as witnesses.
    witnesses : tuple of ProcessId
        The storage processes that answered the same probe. They include the accused if it only lags.
    """

    accused: ProcessId
    inquiry: int = 0
    witnesses: tuple[ProcessId, ...] = ()


class Trust(msgspec.Struct, frozen=True, array_like=True, tag="trust"):
    """Withdraws a supervisor's vote, because the accused is responding again.

    Otherwise votes from unrelated pauses would add up, and a range whose last replica was merely slow would
    stay unavailable.
    """

    accused: ProcessId


class Expel(msgspec.Struct, frozen=True, array_like=True, tag="expel"):
    """Removes the supervisors among the processes that consensus has declared lost.

    One supervisor suffices, because a majority of them may be lost. The rest then vote on the others.
    """

    processes: tuple[ProcessId, ...]


Slowness = Literal["response", "disk"]
"""What is slow: the responses of a process, for its processor or its link, or the appends to its log."""


class Complain(msgspec.Struct, frozen=True, array_like=True, tag="complain"):
    """A supervisor's vote that a member is slower than its peers; a `cause` of None withdraws it.

    `witnesses` are the members that respond in time. Without any, the vote only serves as a report.
    """

    accused: ProcessId
    cause: Slowness | None
    witnesses: tuple[ProcessId, ...] = ()


class Compare(msgspec.Struct, frozen=True, array_like=True, tag="compare"):
    """Makes every storage process report the digests of its rows at this log position; see `comparison`."""


class RangeDigest(NamedTuple):
    """The number of a table's rows in a key range, and the sum of their hashes."""

    table: int
    key_range: KeyRange
    n_rows: int
    total: int


class ReportDigests(msgspec.Struct, frozen=True, array_like=True, tag="digests"):
    """A storage process's part in a comparison.

    It covers `ranges` in all tables but the `foreign` ones. A table without rows in a range has no digest.
    """

    comparison: int
    ranges: tuple[KeyRange, ...]
    foreign: tuple[int, ...]
    digests: tuple[RangeDigest, ...]


class SetMinReplicas(msgspec.Struct, frozen=True, array_like=True, tag="min_replicas"):
    """An administrator's change of the fewest replicas that may acknowledge a write."""

    count: int


class Finalize(msgspec.Struct, frozen=True, array_like=True, tag="finalize"):
    """An administrator's order to raise the cluster's level; see `crescando.levels`.

    The sender has found that every process of one roster, named by `start` and `roster_version`, supports
    the level. Under any other roster the message is refused; see `ecast.mseq.MSeq`.
    """

    level: int
    start: str
    roster_version: int


class CreateTable(msgspec.Struct, frozen=True, array_like=True, tag="create"):
    """Create a table; ids and versions inside `schema` are ignored."""

    schema: TableSchema


class DropTable(msgspec.Struct, frozen=True, array_like=True, tag="drop"):
    """Drop a table by name."""

    name: str


class AddColumn(msgspec.Struct, frozen=True, array_like=True, tag="add_column"):
    """Add a nullable column that is NULL in every row. The catalog assigns its id."""

    table: str
    column: ColumnDef


class DropColumn(msgspec.Struct, frozen=True, array_like=True, tag="drop_column"):
    """Drop a column that is not part of a key."""

    table: str
    column: str


class RenameColumn(msgspec.Struct, frozen=True, array_like=True, tag="rename_column"):
    """Rename any column; it keeps its id and its values."""

    table: str
    column: str
    name: str


class Redefine(msgspec.Struct, frozen=True, array_like=True, tag="redefine"):
    """Replace and drop table definitions at once, unless one of those tables has changed.

    Attributes
    ----------
    tables : tuple of TableSchema
        New definitions, each with the id and version of the one that it replaces. The columns' ids and
        types, the keys and the partitioning must be the same; foreign keys follow a new table name.
    dropped : tuple of (int, int)
        The id and version of each table to drop.
    """

    tables: tuple[TableSchema, ...] = ()
    dropped: tuple[tuple[int, int], ...] = ()


class Stage(msgspec.Struct, frozen=True, array_like=True, tag="stage"):
    """Change what a draft of the sender holds; see `drafts`.

    Attributes
    ----------
    owner, stamp : int
        The draft among those of its process, and the number by which that recognises this message's effect.
        With 0, the draft keeps its stamp.
    locks : tuple of (int, int)
        The id and version of each entry to lock.
    tables : tuple of TableSchema
        Hidden tables to create, with the id -1, or to redefine; locked tables with their hidden columns.
    released : tuple of int
        The entries to unlock, or to drop if they are hidden. Those that it does not hold are ignored.
    """

    owner: int
    stamp: int
    locks: tuple[tuple[int, int], ...] = ()
    tables: tuple[TableSchema, ...] = ()
    released: tuple[int, ...] = ()
    merged: tuple[int, ...] = ()
    """Other drafts of the sender, which end and pass their entries to this one."""
    preempted: tuple[int, ...] = ()
    """Entries that a mirror needs. The other drafts that hold any of them lose all that they hold."""
    n_reserved: int = 0
    """How many table ids to reserve for the draft."""
    deferred: tuple[TableSchema, ...] = ()
    """Hidden tables to create with reserved ids. Any whose id is no longer reserved is ignored."""
    fences: tuple[tuple[int, Fence | None], ...] = ()
    """The new fences of some tables that the draft has locked. With None, all writes wait."""


class Publish(msgspec.Struct, frozen=True, array_like=True, tag="publish"):
    """End a draft: replace and drop entries that it holds, release the others, and then execute writes.

    With only an `owner` it is a rollback, which is never refused.

    Attributes
    ----------
    written : tuple of int
        The tables of the writes, which the draft must hold too.
    writes : bytes
        See `roles.protocol.commits.encode_writes`. Routers do not decode them.
    may_grow : bool
        Whether the writes may add data.
    is_mirror : bool
        Whether it may change followed tables.
    kept : tuple of int
        The forks that the writes read. The draft holds them until a further `Publish`.
    """

    owner: int
    tables: tuple[TableSchema, ...] = ()
    dropped: tuple[int, ...] = ()
    written: tuple[int, ...] = ()
    writes: bytes = b""
    may_grow: bool = False
    is_mirror: bool = False
    kept: tuple[int, ...] = ()


class SetCounter(msgspec.Struct, frozen=True, array_like=True, tag="set_counter"):
    """Set the last reserved value of an identity column; see `sequences`.

    Attributes
    ----------
    table, column : int
        Catalog ids.
    expected : (int, int) or None
        If given, the counter's current value and stamp, or zeros if there is none. Any others are refused.
    version : int
        Unless 0, the table's current version. Any other is refused.
    is_called : bool
        If False, `last` is the next value instead.
    holder : int or None
        Unless None, the new `Counter.holder`.
    """

    table: int
    column: int
    last: int
    expected: tuple[int, int] | None = None
    version: int = 0
    is_called: bool = True
    holder: int | None = None


class SetLock(msgspec.Struct, frozen=True, array_like=True, tag="set_lock"):
    """Take, change or, if `is_exclusive` is None, release the sender's lock on a name; see `named_locks`."""

    name: bytes
    owner: int
    is_exclusive: bool | None


class Reconfigure(msgspec.Struct, frozen=True, array_like=True, tag="reconfigure"):
    """Begin a ring change: expand, contract, replace or rebalance (RB13 §6.4).

    Attributes
    ----------
    copies : tuple of Copy
        The range transfers that it needs; see `rubberband.planner`.
    predecessor : MessageId or None
        The `Rubberband.layout` for which it was planned. Under any other, it is refused (RB13 §6.4, footnote
        4).
    """

    transformation: Transformation
    copies: tuple[Copy, ...]
    predecessor: MessageId | None


class Ready(msgspec.Struct, frozen=True, array_like=True, tag="ready"):
    """Reports that the sender has received transfer number `copy` and applied all earlier writes to it."""

    change: MessageId
    copy: int


class DropChange(msgspec.Struct, frozen=True, array_like=True, tag="drop_change"):
    """Cancels a ring change; sent by a participant, a supervisor or an administrator's client."""

    change: MessageId
    reason: str
    unreachable: ProcessId | None = None
    """The sender of a transfer, if its receiver could not connect to it."""


class BeginLoad(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag="begin_load"):
    """Begin an atomic load, whose staged rows are committed together or not at all.

    It has no effect if the job has committed this epoch or a later one. Otherwise it aborts the job's open
    loads up to this epoch, whose writers are presumed dead.

    Attributes
    ----------
    table, version : int
        The table's id, and the schema version to which `columns` refer.
    job, epoch : str, int
        The identity by which a repeated commit is recognised.
    write, rule : str
        The write mode and the rule for duplicate keys; see `loads`.
    columns : tuple of int
        The ids of the staged columns.
    deletion, tested : bytes, tuple of int
        For an insert that replaces the rows that match a predicate: the encoded `load_steps.Deletion`, and
        the ids of its columns.
    """

    table: int
    version: int
    job: str
    epoch: int
    write: str
    rule: str
    columns: tuple[int, ...]
    lease_ms: int
    deletion: bytes = b""
    tested: tuple[int, ...] = ()


class RenewLoad(msgspec.Struct, frozen=True, array_like=True, tag="renew_load"):
    """Restart a load's lease."""

    load: LoadId


class CloseLoad(msgspec.Struct, frozen=True, array_like=True, tag="close_load"):
    """End staging. Each storage process then checks its chunks and sends `HaveLoad`.

    `attempts` are the (partition, attempt) pairs to commit, for the processes that the client cannot ask.
    """

    load: LoadId
    attempts: tuple[tuple[int, int], ...] | None = None


class HaveLoad(msgspec.Struct, frozen=True, array_like=True, tag="have_load"):
    """Reports that a storage process holds all the data of a closed load's attempts.

    `attempts` is their digest; see `loads.digest_of`.
    """

    load: LoadId
    attempts: bytes


class Winner(NamedTuple):
    """The attempt chosen for one input partition of a load. The rows of other attempts are discarded."""

    partition: int
    attempt: int
    n_chunks: int
    n_rows: int


class CommitLoad(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag="commit_load"):
    """Commit the winners' rows and end the load. Inserts with the rule ``fail`` use `SealLoad` instead.

    `lock` is the version of the table while the committer has locked it, or 0 without a lock; an older
    release sends None. `fingerprint` is recorded with the job's epoch.
    """

    load: LoadId
    table: int
    job: str
    epoch: int
    winners: tuple[Winner, ...]
    lock: int | None = None
    fingerprint: Fingerprint | None = None


class SealLoad(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag="seal_load"):
    """For the rule ``fail``: reserve the winners' keys, and report those that already exist."""

    load: LoadId
    table: int
    job: str
    epoch: int
    winners: tuple[Winner, ...]
    lock: int | None = None


class PublishLoad(msgspec.Struct, frozen=True, array_like=True, omit_defaults=True, tag="publish_load"):
    """Commit the rows of a sealed load and end it."""

    load: LoadId
    table: int
    job: str
    epoch: int
    lock: int | None = None
    fingerprint: Fingerprint | None = None


class AbortLoad(msgspec.Struct, frozen=True, array_like=True, tag="abort_load"):
    """End a load and discard its rows."""

    load: LoadId


class ExpireLoad(msgspec.Struct, frozen=True, array_like=True, tag="expire_load"):
    """A supervisor's abort of a load whose lease ran out; refused if it has been renewed since."""

    load: LoadId
    renewals: int


class Pin(msgspec.Struct, frozen=True, array_like=True, tag="pin"):
    """Makes every storage process keep a snapshot of tables at this log position.

    The Config is unchanged. Readers refer to the pin by this message's id; see `roles.protocol.pins`.

    Attributes
    ----------
    tables : tuple of int
        Catalog ids; empty for all tables that exist at this position.
    lease_s : float
        The snapshot's lifetime, which each process counts from delivery.
    is_transactional : bool
        Whether it serves transactions. Such a pin is not measured for parts, and yields memory to others.
    load : LoadId or None
        An open load into the only table, whose staged rows are pinned instead; see `engine.staged_pins`.
    salt : bytes
        Random bytes if the holders are to list their blocks for a backup; see `engine.storage.row_blocks`.
    """

    tables: tuple[int, ...]
    lease_s: float
    is_transactional: bool = False
    load: LoadId | None = None
    salt: bytes = b""


class Sync(msgspec.Struct, frozen=True, array_like=True, tag="sync"):
    """Changes nothing; once it is stable, every storage process has confirmed all earlier messages."""


class CommitVote(NamedTuple):
    """The digest of a transaction's reads in each of the voter's key ranges; None aborts it."""

    position: int
    digests: tuple[tuple[KeyRange, int], ...] | None


class RunVote(msgspec.Struct, frozen=True, array_like=True):
    """A trial of the speculative commits at `positions` in some `ranges`; see `roles.storage.speculation`.

    The vote on a position in `dependent` counts only if all earlier `positions` commit. A vote without
    positions reports that its sender is still working toward such commits.
    """

    ranges: tuple[KeyRange, ...] = ()
    positions: tuple[int, ...] = ()
    rejected: tuple[int, ...] = ()
    dependent: tuple[int, ...] = ()


class Votes(msgspec.Struct, frozen=True, array_like=True, tag="votes"):
    """A storage process's votes on commits. They leave the Config unchanged."""

    votes: tuple[CommitVote, ...]
    run: RunVote | None = None


class Follow(msgspec.Struct, frozen=True, array_like=True, tag="follow"):
    """Makes every storage process keep a table's changes for `lease_s`, under the random name `lease`."""

    table: int
    lease: bytes
    lease_s: float
    keeps_all: bool


class Command(msgspec.Struct, frozen=True, array_like=True, tag="command"):
    """An administrator's message to the routing plug-in, sent by ``store.cluster.command``."""

    name: str
    arguments: tuple[str, ...] = ()


class Restore(msgspec.Struct, frozen=True, array_like=True, tag="restore"):
    """An administrator's message that restores a routing plug-in's state from a backup.

    Attributes
    ----------
    tables : dict
        The names of the tables being restored, each with its former holders. Until its next `Restore`, the
        sender is exempt from the plug-in's refusals for them.
    keeps_holders : bool
        Whether to create the tables on their former holders. Otherwise that happens if the plug-in refuses.
    rules : str
        Unless empty, the plug-in's new fields as JSON.
    """

    tables: dict[str, tuple[str, ...]] = {}
    keeps_holders: bool = False
    rules: str = ""


class Denied(msgspec.Struct, frozen=True, array_like=True, tag="denied"):
    """Replaces a message that its sender was not authorised to submit. Every router refuses it."""

    reason: str


MembershipMessage = (
    OpenInquiry
    | Suspect
    | Trust
    | Expel
    | Drain
    | Depart
    | Complain
    | Compare
    | ReportDigests
    | SetMinReplicas
)
ColumnMessage = AddColumn | DropColumn | RenameColumn
CatalogMessage = CreateTable | DropTable | ColumnMessage | Redefine | Stage | Publish | SetCounter | SetLock
LoadMessage = (
    BeginLoad
    | RenewLoad
    | CloseLoad
    | HaveLoad
    | CommitLoad
    | SealLoad
    | PublishLoad
    | AbortLoad
    | ExpireLoad
)
ControlMessage = (
    Join
    | Leave
    | MembershipMessage
    | CatalogMessage
    | Ready
    | DropChange
    | LoadMessage
    | Pin
    | Sync
    | Votes
    | Follow
    | Command
    | Restore
    | Denied
    | ReportHeadroom
    | Finalize
)

_ENCODER = msgspec.msgpack.Encoder(order="deterministic")
_DECODER: msgspec.msgpack.Decoder[ControlMessage] = msgspec.msgpack.Decoder(ControlMessage)


def encode_message(message: msgspec.Struct) -> bytes:
    """Encode a configuration message as a payload."""
    return _ENCODER.encode(message)


def decode_control(payload: bytes) -> ControlMessage | None:
    """Decode a payload; None if it is malformed or belongs to one particular Config."""
    try:
        return _DECODER.decode(payload)
    except msgspec.MsgspecError, ValueError, RecursionError:
        return None
