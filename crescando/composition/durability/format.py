"""The disk format: every structure that is stored. Fields added after format 1 have defaults.

These types refer to no engine, routing or wire type, so those can change without changing stored data.
Changing a field, a tag or the meaning of an operator requires a new `VERSION`, a conversion in `upgrade`
and a fixture in ``tests/composition/durability/stores``.
Readers skip unknown last fields, so adding one that does not affect replay needs neither.
"""

from typing import Any

from msgspec import Struct

from crescando.common.segment_format import Layout as SegmentLayout
from crescando.levels import DISK_FORMATS, LEVEL

VERSION = DISK_FORMATS[LEVEL]
"""The latest format. A cluster writes that of its level."""

MARKER = "store.json"

LENGTH_PREFIX, SEQUENCE_PREFIX = "pg_length$", "nextval "
"""Format 3 has a column's length in a check ``pg_length$COLUMN``, and declares ``nextval SEQUENCE``."""

Ranges = tuple[tuple[int, int], ...]
"""Closed ranges of ring positions, ascending."""


class Marker(Struct, frozen=True):
    """``store.json``: identifies a data directory and its current generation (see `directory`), or 0."""

    format: int
    store: str
    generation: int
    kind: str = "embedded"
    """Or ``node`` for one node's part of a cluster, ``backup`` or ``set-aside``."""
    start: str = ""
    """The cluster start that began the generation; starts on different disks can reuse its number."""
    prepared: str = ""
    """The cluster start that has completely written the next generation on this disk."""
    replaced: int = 0
    """The generation that recovery has read from this disk; the only one that may be deleted."""


class Node(Struct, frozen=True):
    """A node of a cluster; see `routing.roster.NodeRecord`."""

    role: str
    node: str
    address: tuple[str, int]
    labels: dict[str, str]
    incarnation: int
    token: str
    standing: str
    former: tuple[tuple[str, int], ...]
    has_returned: bool


class FoundingSettings(Struct, frozen=True):
    """The counts and the replication of the cluster files, when they last agreed."""

    routers: int
    storages: int
    supers: int
    replication: int
    is_durable: bool
    min_replicas: int = 1


class Roster(Struct, frozen=True):
    """The nodes of a cluster; see `routing.roster.Roster`."""

    settings: FoundingSettings
    nodes: tuple[Node, ...]
    start: str
    epoch: int
    version: int


class Layout(Struct, frozen=True):
    """A router's record of the owners of the rows; see `roles.protocol.discovery.Layout`."""

    position: int
    members: tuple[str, ...]
    ring: tuple[tuple[str, int], ...]
    replication: int
    routers: tuple[str, ...]
    group_number: int
    min_replicas: int = 1
    written: int | None = None
    has_moved: bool = True
    contradicted: tuple[str, ...] = ()


class RosterContent(Struct, frozen=True):
    """``roster.json``, which is optional in the directory of a node."""

    roster: Roster
    layout: Layout | None


class LogEnds(Struct, frozen=True):
    """``log-ends.json``, which is optional: the incarnation and log position of each storage node."""

    start: str
    ends: dict[str, tuple[int, int]]


class Identity(Struct, frozen=True, omit_defaults=True):
    """How an identity column generates its values."""

    start: int
    step: int
    is_always: bool
    minimum: int | None = None
    maximum: int | None = None
    cycles: bool = False
    cache: int = 1


class Enum(Struct, frozen=True):
    """An enum, with its labels in their order."""

    oid: int
    name: str
    labels: tuple[str, ...]


class Domain(Struct, frozen=True):
    """A domain. Its checks refer to the column ``value``."""

    oid: int
    name: str
    default: str
    nullable: bool
    checks: tuple[Check, ...]


class Field(Struct, frozen=True, omit_defaults=True):
    """A column of a table. `default` is a SQL expression, and `declared` the type as SQL spelled it."""

    id: int
    name: str
    type: str
    nullable: bool
    default: str = ""
    identity: Identity | None = None
    declared: str = ""
    max_length: int = 0
    enum: Enum | None = None
    domain: Domain | None = None
    inherited: tuple[str, ...] = ()
    generated: str = ""
    sequence: str = ""
    owns: tuple[str, ...] = ()
    is_normalised: bool = False
    collation: str = ""
    source_type: str = ""


class Unique(Struct, frozen=True, omit_defaults=True, tag="unique"):
    """A unique constraint or index."""

    name: str
    columns: tuple[str, ...]
    is_enforced: bool
    is_index: bool
    is_deferred: bool = False
    is_deferrable: bool = False
    are_nulls_distinct: bool = True
    elements: tuple[str, ...] = ()
    where: str = ""
    method: str = ""
    classes: tuple[str, ...] = ()
    included: tuple[str, ...] = ()


class Check(Struct, frozen=True, tag="check"):
    """A check constraint, as SQL with quoted column names."""

    name: str
    expression: str
    is_enforced: bool
    is_valid: bool


class ForeignKey(Struct, frozen=True, omit_defaults=True, tag="foreign_key"):
    """A foreign key; the actions are lower-case SQL, such as ``set null``."""

    name: str
    columns: tuple[str, ...]
    table: str
    references: tuple[str, ...]
    on_delete: str
    on_update: str
    is_enforced: bool
    is_valid: bool
    is_deferred: bool
    is_deferrable: bool = False
    is_match_full: bool = False
    cleared: tuple[str, ...] = ()


Constraint = Unique | Check | ForeignKey


class Index(Struct, frozen=True, omit_defaults=True):
    """A recorded index, with its keys and predicate as SQL."""

    name: str
    elements: tuple[str, ...]
    where: str
    method: str = ""
    classes: tuple[str, ...] = ()
    included: tuple[str, ...] = ()


class ViewSource(Struct, frozen=True):
    """A table or view that a view reads, with the names and types of the columns that it uses."""

    table: str
    columns: tuple[str, ...]
    types: tuple[str, ...]


class Plugin(Struct, frozen=True):
    """A plug-in on which the data depends; `options` is JSON."""

    kind: str
    name: str
    version: str
    options: str

    @property
    def needs_upgrade(self) -> bool:
        """Whether its name has primes, which now distinguish only the partitioners of one store."""
        return self.kind != "partitioner" and self.name.endswith("'")


class Partitioning(Struct, frozen=True):
    """``hash`` with salt, ``range`` with bounds, ``plugin`` with fingerprint, or ``reference``."""

    function: str
    version: int
    arguments: tuple[int | float | str, ...]
    plugin: Plugin | None = None


class Table(Struct, frozen=True, omit_defaults=True):
    """A table definition, or that of a view if `view` holds a query.

    A view named ``crescando$type$NAME`` defines the enum or domain of its only column.
    `is_locked` marks unfinished DDL, and `is_hidden` its tables and temporary ones. Recovery abandons both.
    """

    id: int
    version: int
    name: str
    columns: tuple[Field, ...]
    next_column: int
    primary_key: tuple[str, ...]
    partition_key: str
    partitioning: Partitioning
    primary_key_name: str = ""
    constraints: tuple[Constraint, ...] = ()
    indexes: tuple[Index, ...] = ()
    view: str = ""
    view_sources: tuple[ViewSource, ...] = ()
    is_locked: bool = False
    is_hidden: bool = False
    comments: tuple[tuple[str, str, str], ...] = ()
    options: tuple[tuple[str, str], ...] = ()
    first_id: int = -1
    originals: tuple[tuple[str, str, str], ...] = ()
    owner: int = 0
    acls: tuple[tuple[str, str, tuple[tuple[int, str], ...]], ...] = ()
    global_key: tuple[str, ...] = ()

    @property
    def needs_upgrade(self) -> bool:
        """Whether it has the lengths or sequences of format 3."""
        has_lengths = any(each.name.startswith(LENGTH_PREFIX) for each in self.constraints)
        return has_lengths or any(each.declared.startswith(SEQUENCE_PREFIX) for each in self.columns)


class Counter(Struct, frozen=True, array_like=True):
    """The last value reserved for an identity column, and how often it has changed."""

    table: int
    column: int
    last: int
    stamp: int
    is_called: bool = True


class JobWrite(Struct, frozen=True, array_like=True):
    """A committed epoch of a load job, the job's previous epoch, and the fingerprint of what it wrote."""

    table: int
    job: str
    epoch: int
    previous: int | None
    mode: str
    columns: int
    has_all_columns: bool
    rows: tuple[int, int] | None


class State(Struct, frozen=True):
    """The part of the cluster configuration that survives a restart.

    `jobs` holds the table, name and highest committed epoch of load jobs. `members` names the
    directories of the storage processes that receive writes; `ring` holds node names and ring positions.
    `routing` is None for the ring. Otherwise `routing_state` is the plug-in's JSON, and `holders` names the
    directories of each table's live replicas. `founding_replication` is the setting under which a move has
    changed `replication`, or 0.
    """

    tables: tuple[Table, ...] = ()
    next_table: int = 0
    jobs: tuple[tuple[int, str, int], ...] = ()
    members: tuple[str, ...] = ()
    ring: tuple[tuple[str, int], ...] = ()
    replication: int = 0
    placement: Plugin | None = None
    routing: Plugin | None = None
    routing_state: str = ""
    holders: dict[int, tuple[str, ...]] = {}
    counters: tuple[Counter, ...] = ()
    founding_replication: int = 0
    job_writes: tuple[JobWrite, ...] = ()


class Values(Struct, frozen=True, array_like=True):
    """A column in the log: little-endian values, one validity byte per row, and a string dictionary."""

    type: str
    data: memoryview
    valid: memoryview | None
    offsets: memoryview
    heap: memoryview


class Expression(Struct, frozen=True, array_like=True):
    """An operator with its arguments, or ``$column``, ``$value`` or ``$list`` with an index."""

    operator: str
    type: str
    index: int = 0
    arguments: tuple[Expression, ...] = ()


class Statement(Struct, frozen=True, array_like=True):
    """An insert, upsert, update or delete without its constants.

    The kind ``copy`` is a `CopyShape`. Its `columns` are the id of the source, and then the required columns.
    Those of the kind ``merge`` are the `source`, `action` and `inserts` of a `MergeShape`.
    """

    kind: str
    table: int
    version: int
    columns: tuple[int, ...]
    where: Expression | None
    assignments: tuple[tuple[int, Expression], ...]


class Write(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """One execution of a statement; `step` is its index in a write batch or transaction, or -1."""

    position: int
    step: int
    statement: int
    constants: tuple[Any, ...]
    rows: tuple[Values, ...]


class Chunk(Struct, frozen=True, array_like=True, tag=2):
    """Rows staged by a bulk load: a `segment_format.Chunk` or, before format 8, `rows`."""

    position: int
    load: str
    partition: int
    attempt: int
    chunk: int
    rows: tuple[Values, ...]
    encoded: bytes = b""


class LoadEvent(Struct, frozen=True, omit_defaults=True):
    """The ``begin``, ``commit``, ``seal``, ``publish`` or ``abort`` of a bulk load.

    `deletion` selects the rows that a seal or a publish replaces. Its `constants` are those of a `Write`, but
    encoded in MessagePack, so that an event can be hashed.
    """

    kind: str
    load: str
    job: str = ""
    epoch: int = -1
    winners: tuple[tuple[int, int], ...] = ()
    table: int = -1
    write: str = ""
    rule: str = ""
    columns: tuple[int, ...] = ()
    deletion: Statement | None = None
    constants: bytes = b""


class Delta(Struct, frozen=True, array_like=True):
    """The ids of the tables that a `Change` drops, the number of all counters, and the indexes of its own."""

    dropped: tuple[int, ...]
    n_counters: int
    counter_indexes: tuple[int, ...]


class Change(Struct, frozen=True, array_like=True, tag=3):
    """A configuration change; `keeps` are the ranges whose writes this process still receives.

    On disk, `state` omits what the segment's previous change has: as `delta` states or, before format 9, the
    tables with the ids `unchanged`. One that `is_restart` begins a generation that continues an earlier log.
    """

    position: int
    state: State
    keeps: Ranges
    loads: tuple[LoadEvent, ...]
    unchanged: tuple[int, ...] = ()
    delta: Delta | None = None
    is_restart: bool = False


class CounterChange(Struct, frozen=True, array_like=True, tag=4):
    """New values of some counters. They change as often as rows do, so the whole `State` is not repeated."""

    position: int
    counters: tuple[Counter, ...]


Entry = Write | Chunk | Change | CounterChange


class Progress(Struct, frozen=True, array_like=True):
    """States that a log has its writes up to `position`, and the disk all chunks of `complete_loads`."""

    position: int
    complete_loads: tuple[str, ...]


class Remark(Struct, frozen=True, array_like=True):
    """What one write of `Counts` has rejected, with the first key and its cause, and what it has returned."""

    write: int
    key_range: int
    rejected: int
    rejection: tuple[tuple[Any, ...], str] | None
    returned: tuple[Values, ...]


class Counts(Struct, frozen=True, array_like=True, gc=False):
    """The results of writes.

    `words` has 64-bit integers: the writes' message numbers, their positions, their steps, and then for each
    write the affected rows in each of the `ranges`.
    """

    words: bytes
    ranges: Ranges
    remarks: tuple[Remark, ...]


class Receipt(Struct, frozen=True, array_like=True, gc=False):
    """A client's writes, of which `number` is the last, or its configuration message; see `receipts`."""

    client: str
    number: int
    counts: Counts | None = None


class Receipts(Struct, frozen=True, array_like=True):
    """Receipts by client. Clients that were expelled up to the position `forgotten` are missing."""

    clients: dict[str, list[Receipt]]
    forgotten: int


class Record(Struct, frozen=True, array_like=True):
    """One group commit."""

    statements: list[Statement]
    entries: list[Entry]
    progress: Progress | None = None
    receipts: tuple[Receipt, ...] = ()


class OpenLoad(Struct, frozen=True):
    """A bulk load that was open when a checkpoint began."""

    begin: LoadEvent
    position: int
    sealed_at: int


class File(Struct, frozen=True):
    """A Parquet file of a backup or an older checkpoint; `load` is empty unless its rows are staged.

    A later backup shares the file if its rows have the same `origin`, or its bytes the same `sha256`.
    """

    name: str
    table: int
    load: str
    types: tuple[str, ...]
    rows: int
    size: int
    crc32: int
    origin: str = ""
    sha256: str = ""


class Extent(Struct, frozen=True, array_like=True, gc=False):
    """Consecutive bytes of a numbered file; see `row_files`."""

    file: int
    offset: int
    size: int
    crc32: int


Extents = tuple[Extent, ...]
"""The parts of one buffer, in order."""


class TableRows(Struct, frozen=True):
    """All visible and staged rows of a table. Its dictionaries have no string twice."""

    table: int
    layout: SegmentLayout
    buffers: tuple[Extents, ...]


class ChunkRows(Struct, frozen=True, array_like=True):
    """A `segment_format.Chunk` with ring positions; `load` is empty unless its rows are staged."""

    table: int
    load: str
    extents: Extents


class Manifest(Struct, frozen=True):
    """A complete checkpoint. The log continues in segment `number`."""

    number: int
    position: int
    state: State
    ranges: Ranges
    loads: tuple[OpenLoad, ...] = ()
    files: tuple[File, ...] = ()
    complete_loads: tuple[str, ...] | None = None
    """As in `Progress`; None if the writer does not log that."""
    tables: tuple[TableRows, ...] = ()
    chunks: tuple[ChunkRows, ...] = ()
    file_sizes: dict[int, int] = {}
    """Of the files to which those two refer, by number."""
    receipts: bytes = b""
    """The `Receipts` of a shared directory, in MessagePack."""
