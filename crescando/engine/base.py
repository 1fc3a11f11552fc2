"""The storage engine interface and its result types.

A storage process (`roles.storage`) calls its engine to execute operations in log order on the rows in its
key ranges. Results must depend only on the operations and the rows, never on time, randomness, batching or
the physical layout.

Each operation has a *scope*: the key ranges for which this process reports its result.
"""

from collections.abc import Callable, Collection, Generator, Hashable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, Self, TypeGuard, runtime_checkable

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.common.lazy import lazy_import
from crescando.common.segment_format import Layout
from crescando.compute.columns.buffers import IncomingBuffer, OutgoingBuffer, require
from crescando.compute.expressions.states import States
from crescando.compute.statement.load_steps import LoadRecords
from crescando.compute.statement.operations import DataEntry, Entry
from crescando.compute.statement.partition import carries_positions, ring_positions
from crescando.compute.statement.shape import Column, Scalar, Shape, column_bytes
from crescando.engine.write_results import Written
from crescando.errors import PluginError
from crescando.schema import TableSchema
from crescando.types import KeyRange, ProcessId, Scope

if TYPE_CHECKING:
    from crescando.compute.statement.encoded_rows import EncodedRows
else:
    lazy_import(globals(), "crescando.compute.statement.encoded_rows", "EncodedRows")

I64 = NDArray[np.int64]
U64 = NDArray[np.uint64]

OUTCOME_BYTES = 256
"""Approximate size of an outcome without rows."""


class Rows(msgspec.Struct, frozen=True, array_like=True):
    """Result rows for one sender's reads that share a shape.

    Attributes
    ----------
    number, position : ndarray of int64, shape (n,)
        Sequence number and log position of each read.
    scope : ndarray of int64, shape (n,)
        Index into `scopes`.
    scopes : tuple of Scope
    offsets : ndarray of int64, shape (n + 1,)
        Rows ``offsets[i]:offsets[i + 1]`` of `columns` belong to read i.
    names : tuple of str
    columns : tuple of Column
    part : int
        Number of earlier result pages of the first read.
    has_more : bool
        Whether the result of the last read continues on the next page.
    """

    number: I64
    position: I64
    scope: I64
    scopes: tuple[Scope, ...]
    offsets: I64
    names: tuple[str, ...]
    columns: tuple[Column, ...]
    part: int = 0
    has_more: bool = False

    @property
    def n_bytes(self) -> int:
        """Approximate memory use in bytes."""
        values = sum(map(column_bytes, self.columns))
        return values + 32 * len(self.number) + 64 * len(self.scopes)


class Partials(msgspec.Struct, frozen=True, array_like=True):
    """Mergeable partial aggregates for one sender's reads that share a shape.

    Attributes
    ----------
    number, position : ndarray of int64, shape (n,)
        Sequence number and log position of each read.
    scope : ndarray of int64, shape (n,)
        Index into `scopes`.
    scopes : tuple of Scope
    offsets : ndarray of int64, shape (n + 1,)
        Groups ``offsets[i]:offsets[i + 1]`` belong to read i. Without GROUP BY,
        each read has one group.
    keys : tuple of Column
        Grouping keys, one row per group; empty without GROUP BY.
    states : tuple of States
        One per aggregate; merged by `compute.expressions.grouping`.
    part : int
    has_more : bool
        See `Rows`.
    row_counts : tuple of int, or None
        The rows that a program has reused and scanned. Only the last page of its result has them.
    """

    number: I64
    position: I64
    scope: I64
    scopes: tuple[Scope, ...]
    offsets: I64
    keys: tuple[Column, ...]
    states: tuple[States, ...]
    part: int = 0
    has_more: bool = False
    row_counts: tuple[int, int] | None = None

    def of_read(self, index: int) -> tuple[int, tuple[Column, ...], tuple[States, ...]]:
        """Return the group count, keys and states of read `index`."""
        start, stop = int(self.offsets[index]), int(self.offsets[index + 1])
        if start == 0 and self.offsets.size == 2:
            return stop, self.keys, self.states
        keys = tuple(key.slice(start, stop) for key in self.keys)
        return stop - start, keys, tuple(states.of_groups(start, stop) for states in self.states)

    @property
    def n_bytes(self) -> int:
        """Approximate memory use in bytes."""
        values = sum(map(column_bytes, self.keys)) + sum(states.n_bytes for states in self.states)
        return values + 32 * len(self.number) + 64 * len(self.scopes)


class Failed(msgspec.Struct, frozen=True, array_like=True, gc=False):
    """An operation that failed and was not applied."""

    number: int
    position: int
    scope: Scope
    kind: str
    """``read`` (row error), ``schema`` (schema changed; prepare again), ``load`` (wrong load state),
    ``repeat`` (job epoch already committed), ``conflict`` (transaction aborted), ``unsupported`` (missing
    capability) or ``invalid`` (malformed request).
    """
    key: tuple[Scalar, ...]
    """The smallest key with an error, for ``read``."""
    text: str


class Results(msgspec.Struct, frozen=True, array_like=True, tag="results"):
    """The results of one execution for one sender."""

    process: ProcessId
    """The responding storage process."""
    to: ProcessId
    executed: int
    """Log position up to which this process has executed."""
    rows: tuple[Rows, ...] = ()
    partials: tuple[Partials, ...] = ()
    written: tuple[Written, ...] = ()
    failed: tuple[Failed, ...] = ()

    @property
    def n_bytes(self) -> int:
        """Approximate memory use in bytes; failures count as a fixed size each."""
        written = sum(each.n_bytes for each in self.written)
        reads = sum(rows.n_bytes for rows in self.rows) + sum(each.n_bytes for each in self.partials)
        return reads + written + OUTCOME_BYTES * len(self.failed)


class AccessPath(msgspec.Struct, frozen=True, array_like=True):
    """One way to find the rows that match an operation.

    Attributes
    ----------
    text : str
        The condition tested, with ``?`` for constants.
    kind : str
        ``point``, ``list``, ``range``, ``prefix``, ``composite`` and ``computed`` are conditions
        that a batch can index. ``scan`` evaluates the predicate on every row. ``key`` looks up
        the keys of the input rows.
    cost : float
        Estimated cost per row, in index probes; 0 for a primary key lookup.
    """

    text: str
    kind: str
    cost: float


class Explained(msgspec.Struct, frozen=True, array_like=True):
    """The execution plan of an operation.

    Attributes
    ----------
    statement, table : str
        Statement kind and table name.
    n_rows, n_blocks : int
        Rows and blocks that a scan reads in this engine.
    paths : tuple of AccessPath
        Candidate access paths; the first is used.
    kernels : str
        ``numba``, ``numpy``, or ``python`` for an engine without kernels.
    fault : str
        Why the operation cannot be executed. If set, all other fields are empty.
    steps : tuple of str
        The steps of the execution in order, each with its evaluator.
    evaluator : str
        What tests the last condition: ``numba``, ``numexpr`` or ``numpy``; empty if nothing is tested.
        The choice of numexpr depends on the number of candidate rows, which is estimated.
    executor : str
        What executes a read, and why.
    program, listing : tuple of str
        The steps and the instructions of a read's prepared program, if it can run as one.
    is_program : bool
        Whether that program runs. `n_blocks`, `paths`, `steps` and `evaluator` then describe the cycle that
        would replace it, and are not printed.
    """

    statement: str = ""
    table: str = ""
    n_rows: int = 0
    n_blocks: int = 0
    paths: tuple[AccessPath, ...] = ()
    kernels: str = ""
    fault: str = ""
    steps: tuple[str, ...] = ()
    evaluator: str = ""
    executor: str = ""
    program: tuple[str, ...] = ()
    listing: tuple[str, ...] = ()
    is_program: bool = False

    def __str__(self) -> str:
        if self.fault:
            return f"not executed: {self.fault}"
        steps, paths = (self.program, ()) if self.is_program else (self.steps, self.paths)
        blocks = "" if self.is_program else f" in {self.n_blocks:,} blocks"
        lines = [
            f"{self.statement} on {self.table}, {self.n_rows:,} rows{blocks}, {self.kernels} kernels",
            *([f"executor: {self.executor}"] if self.executor else []),
            *(f"{number}. {step}" for number, step in enumerate(steps, 1)),
            *(
                f"{'unused' if index else 'chosen'} {path.kind}: {path.text} (cost {path.cost:.1f} per row)"
                for index, path in enumerate(paths)
            ),
        ]
        return "\n  ".join(lines)


class TransferChunk(msgspec.Struct, frozen=True, array_like=True, tag="piece"):
    """A chunk of a range transfer: rows of one table, or the load records.

    Attributes
    ----------
    table, version : int
        Table id and schema version of the columns.
    position : ndarray of uint64, shape (n,)
        Ring positions.
    columns : tuple of Column, shape (n,)
        All columns in schema order, followed by the hidden key if the table has no primary key.
    load : str
        For staged rows, the name of their load. `columns` then holds the load's columns that
        still exist, in the load's order, any hidden key, and each row's position in the load.
    records : LoadRecords or None
        If set, the chunk contains nothing else and precedes all rows.
    history : bytes
        If set, the chunk holds the table's change log for the storage role, and never reaches an engine.
    """

    table: int
    version: int
    position: U64
    columns: tuple[Column, ...]
    load: str = ""
    records: LoadRecords | None = None
    history: bytes = b""

    @property
    def n_rows(self) -> int:
        """The number of rows."""
        return len(self.position)

    @property
    def n_bytes(self) -> int:
        """Approximate memory use in bytes."""
        return self.position.nbytes + sum(map(column_bytes, self.columns)) + len(self.history)


class EncodedChunk(msgspec.Struct, frozen=True, array_like=True, tag="segment"):
    """The rows of a `TransferChunk` as serialised `EncodedRows`. Plug-ins neither send nor receive it."""

    table: int
    version: int
    load: str
    n_rows: int
    data: bytes

    @property
    def n_bytes(self) -> int:
        """The size of its data."""
        return len(self.data)

    def rows(self, schema: TableSchema) -> EncodedRows:
        """Return the rows with their ring positions; raises `MalformedRowsError`."""
        require(self.version == schema.version, f"it has schema version {self.version}, not {schema.version}")
        rows = EncodedRows.from_bytes(self.data)
        if rows.positions is None:
            require(not (self.load or carries_positions(schema)), "the ring positions are missing")
            types = [column.type for column in schema.columns]
            require(rows.types[: len(types)] == types, "its columns have the wrong types")
            rows.positions = ring_positions(schema, rows[schema.column_names.index(schema.partition_key)])
        return rows

    def decoded(self, schema: TableSchema) -> TransferChunk:
        """Return the chunk in the form that every engine imports."""
        rows = self.rows(schema)
        assert rows.positions is not None
        return TransferChunk(self.table, self.version, rows.positions, tuple(rows), self.load)


class BucketSums(msgspec.Struct, frozen=True, array_like=True):
    """What the receiver of a transfer has already: by table, the sum of the row hashes in each bucket."""

    seed: int
    tables: dict[int, bytes]


class StaleBuckets(msgspec.Struct, frozen=True, array_like=True, tag="stale"):
    """The sender's reply: by table, a bitmap of the buckets that differ. All do in a table without one."""

    tables: dict[int, bytes]
    n_rows: int = 0
    """An estimate of the rows in the other buckets, which are not sent."""

    @property
    def n_bytes(self) -> int:
        """The size of the bitmaps."""
        return sum(map(len, self.tables.values()))


class Image(Protocol):
    """A range snapshot: the rows of some key ranges, unaffected by later writes and read in numbered chunks.

    It includes the rows staged in those ranges and the load records. ``n_rows``, ``n_bytes`` and ``n_chunks``
    are its row count, approximate size and chunk count.
    """

    @property
    def n_rows(self) -> int: ...

    @property
    def n_bytes(self) -> int: ...

    @property
    def n_chunks(self) -> int: ...

    def chunk(self, index: int) -> TransferChunk:
        """Return chunk `index`. Repeated calls return equal chunks."""
        ...

    def close(self) -> None:
        """Release the memory retained for the snapshot. Called once."""
        ...


class Strips(NamedTuple):
    """A result page of a pinned read, and the position of the next page.

    A pinned read splits its key range into sub-ranges of equal width, called *strips* in this interface.

    Attributes
    ----------
    names : tuple of str
    columns : tuple of Column
    strip, offset : int
        Sub-range and row offset of the next row. A positive offset means that the page ends
        inside a sub-range. A position past the last sub-range marks the end of the result.
    """

    names: tuple[str, ...]
    columns: tuple[Column, ...]
    strip: int
    offset: int


class PinnedRead(Protocol):
    """A read of part of a pinned table: it scans first, then returns rows by sub-range."""

    @property
    def n_bytes(self) -> int:
        """Approximate memory use in bytes."""
        ...

    def look(self) -> bool:
        """Scan more rows and return whether the scan is complete. Called repeatedly until it is."""
        ...

    def give(self, strip: int, offset: int, bytes_max: int) -> Strips | ReadFault:
        """Return the result page of about `bytes_max` bytes that starts at row `offset` of sub-range `strip`.

        Called after the scan is complete. Sub-range boundaries are the same on every replica; row order
        within a sub-range is not.
        """
        ...


class StreamingRead(PinnedRead, Protocol):
    """A `PinnedRead` that scans only as far as its next page needs, if it has one sub-range."""

    @property
    def share_done(self) -> float:
        """An estimate of the share of its result that it has returned."""
        ...

    def seek(self, offset: int, bytes_max: int) -> None:
        """Announce the next `give`. `look` then returns True as soon as that page is ready."""
        ...


class RestartedError(Exception):
    """A pinned read has lost its place, and must be repeated. Its rows may then have another order."""


class ReadFault(NamedTuple):
    """The failure of a pinned read: the row error with the smallest key."""

    key: tuple[Scalar, ...]
    text: str


class PinnedTables(Protocol):
    """A snapshot of tables, unaffected by later writes and schema changes.

    ``schemas`` holds the table schemas at the time of the pin.
    """

    @property
    def schemas(self) -> tuple[TableSchema, ...]: ...

    def weigh(self, table: int, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes of a table in the given key ranges."""
        ...

    def read(
        self, shape: Shape, parameters: tuple[Any, ...], key_range: KeyRange, n_strips: int
    ) -> PinnedRead:
        """Start a read of a key range, split into `n_strips` sub-ranges of equal width.

        Raises
        ------
        StatementError
            If the statement is not valid for the pinned tables.
        """
        ...

    def close(self) -> None:
        """Release the memory retained for the snapshot. Called once."""
        ...


Cancelled = Callable[[], Collection[tuple[ProcessId, int]]]
"""A callback that returns the cancelled reads as (sender, number) pairs; called between blocks.

It returns the same object until the set changes.
"""


class PinnedQueries(Protocol):
    """The capability of `PinnedTables` to execute ordinary reads, which snapshots of transactions need."""

    def execute(self, reads: Sequence[DataEntry], cancelled: Cancelled | None = None) -> list[Results]:
        """Execute reads of any shape on the pinned rows and schemas, as `BasicEngine.execute` would have.

        Their scopes lie within the key ranges that the engine owned when the pin was taken.
        """
        ...


class CapabilityError(PluginError):
    """The engine lacks a capability. Nothing has changed, so the storage process continues."""


class BasicEngine(Protocol):
    """The methods that every storage engine must implement: key ranges, tables and execution."""

    def set_ranges(self, ranges: Sequence[KeyRange]) -> None:
        """Set the key ranges of this engine, which must be disjoint, ascending and not wrap around.

        Called before the first table is created, and between batches. Rows in both the old and
        the new ranges are kept, however the ranges are split. All other rows are deleted, and
        added ranges start empty.
        """
        ...

    def create_table(self, schema: TableSchema) -> None:
        """Create an empty table from a schema whose catalog ids are assigned."""
        ...

    def drop_table(self, table: int) -> None:
        """Drop a table and free its rows."""
        ...

    def alter_table(self, schema: TableSchema) -> None:
        """Apply a schema that adds, drops or renames columns. Match them by id; added ones are NULL."""
        ...

    def execute(self, operations: Sequence[Entry], cancelled: Cancelled | None = None) -> list[Results]:
        """Execute operations as if one at a time, in log order.

        Parameters
        ----------
        operations : sequence of Operation, Operations or LoadStep
            In ascending log position. Writes follow everything executed earlier, and reads
            follow every write executed earlier. The writes of a write batch are consecutive and
            share a position; if one is invalid, none is executed. Load steps are reported as
            described in `LoadStep`.
        cancelled : callable, optional
            Returns the cancelled reads. Their results may be omitted; nothing else is affected.

        Returns
        -------
        list of Results
            One per sender with results, followed by one per additional page of a large
            result. Reads cover their scope. Writes report every owned key range they touch,
            regardless of scope: the storage role keeps all counts and sends those in scope.
            The storage role also sets `Results.process`.
        """
        ...

    def statistics(self) -> dict[str, int]:
        """Return counters: at least rows and bytes, and any of staged_rows, loads and pinned_bytes.

        Staged rows and rows retained only for pins count towards ``bytes`` but not ``rows``.
        Unlike the other methods, this one may be called from any thread and must not block.
        """
        ...


class Migration(Protocol):
    """The capability to copy key ranges, for moves, healing and data directories.

    The sender takes a range snapshot with `image`. The receiver creates a `shadow` engine, passes it each
    chunk with `import_chunk`, replays the later operations on it, and merges it with `adopt`.
    """

    def image(self, scope: Scope) -> Image:
        """Take a range snapshot of some of this engine's key ranges, without copying rows."""
        ...

    def shadow(self, ranges: Sequence[KeyRange]) -> Self:
        """Return a shadow engine for additional key ranges, with the same tables and no rows.

        The shadow later replays everything this engine executes from now on, including catalog
        changes, until it is adopted or discarded. The two may share memory and are never used
        concurrently.
        """
        ...

    def import_chunk(self, chunk: TransferChunk) -> None:
        """Import a chunk of another engine's range snapshot. Its rows must be in the owned key ranges."""
        ...

    def adopt(self, other: Any) -> None:
        """Take over the key ranges and rows of a shadow engine that has caught up.

        Both must have the same load records, unless this engine has no key ranges. The shadow
        must not be used afterwards.
        """
        ...

    def weigh(self, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes in the given key ranges, including staged rows."""
        ...

    def digest(self, table: int, key_range: KeyRange) -> bytes:
        """Return an order-independent digest of the rows in a key range, excluding staged rows."""
        ...


class Pins(Protocol):
    """The capability to serve pinned snapshots."""

    def pin(self, tables: Sequence[int]) -> PinnedTables:
        """Pin the current state of whole tables, without copying rows. Unknown tables are ignored."""
        ...


class BulkLoad(Protocol):
    """The capability to load atomically: `execute` also accepts `LoadStep` entries."""

    def digest_loads(self, key_range: KeyRange) -> bytes:
        """Return an order-independent digest of the load records and the rows staged in a key range.

        Engines that hold the range and have executed the same operations return the same digest.
        """
        ...


class Engine(BasicEngine, Migration, Pins, BulkLoad, Protocol):
    """A storage engine with migration, pins and bulk loads, as the storage role uses it."""

    def explain(self, shape: Shape, parameters: tuple[Any, ...]) -> Explained:
        """Return the plan of an operation without executing it. Errors go in `Explained.fault`."""
        ...

    def pin_staged(self, load: str, table: TableSchema, columns: Sequence[int], owned: Scope) -> PinnedTables:
        """Pin the rows that a load of some columns has staged in all owned ranges; see `staged_pins`."""
        ...


@runtime_checkable
class ReclaimingEngine(Protocol):
    """An engine that retains the memory of deleted data until it is needed."""

    def reclaim(self) -> None:
        """Free that memory; called between cycles, and cheap if nothing has changed."""
        ...


class VacuumingEngine(Protocol):
    """An engine that keeps deleted values until it removes them in bulk."""

    def vacuum(self, table: int) -> Generator[None, None, bool]:
        """Remove all those of a table in short steps; return False if that is not possible now."""
        ...

    def trim_strings(self, *, has_clients: bool) -> None:
        """Remove the unused strings that a checkpoint should not store, without keeping clients waiting."""
        ...


class TidyingEngine(Protocol):
    """An engine that can rearrange its rows in short steps. Plug-ins are not asked to."""

    untidy: set[int]
    """The ids of the tables whose operations have left work for `upkeep`."""

    def upkeep(self) -> Iterator[None]:
        """Take steps until no table is `untidy`. Another call continues where an abandoned one stopped."""
        ...

    def weigh(self, scope: Scope, *, may_sample: bool = False) -> tuple[int, int]:
        """Like `Engine.weigh`. If it `may_sample`, the row count of a part of a range is approximate."""
        ...

    def prepare_split(self, ranges: Sequence[KeyRange]) -> Iterator[None]:
        """Take steps that shorten the next `set_ranges_lazily`, if that splits the ranges into these."""
        ...

    def set_ranges_lazily(self, ranges: Sequence[KeyRange]) -> bool:
        """Like `set_ranges`, but return whether rows remain for `tidy` to move."""
        ...

    def tidy(self, keyed: Collection[int] = ()) -> Iterator[None]:
        """Arrange the rows after imports or a change of ranges, and index the keys of the tables `keyed`.

        The engine can be used at each yield. Tidying affects no result.
        """
        ...


class StoredTable(NamedTuple):
    """A table's rows in their stored form. `buffers` are in the layout's order, by their identity.

    Of two buffers with the same identity, the shorter is a prefix of the longer.
    """

    table: int
    layout: Layout
    buffers: dict[Hashable, OutgoingBuffer]


class StoredImage(Protocol):
    """A snapshot of all visible and staged rows of an engine, and of its load ``records``."""

    records: LoadRecords

    def tables(self) -> list[StoredTable]:
        """Describe the tables that have rows. Any thread may do so and read their buffers, until `close`."""
        ...

    def close(self) -> None:
        """Release the snapshot. Called once, while the engine is not in use."""
        ...


class EncodedImage(Image, Protocol):
    """The range snapshot of a `SegmentEngine`."""

    def encoded_chunk(self, index: int) -> EncodedChunk | TransferChunk:
        """Like `chunk`, but leave the rows in their stored encoding."""
        ...

    def hashes(self, seed: int) -> Iterator[tuple[int, U64]]:
        """Yield the table and the `row_hashes` of each chunk of visible rows."""
        ...

    def omit(self, held: BucketSums) -> Generator[None, None, StaleBuckets]:
        """Find the buckets that differ, in steps. Afterwards, the chunks have only their rows."""
        ...


class FormerRows(Protocol):
    """Rows from before a restart, in any state. A transfer need not send those that are right."""

    def shadow(self, main: Any, ranges: Scope) -> Engine:
        """Return a shadow engine of `main`, to which the rows in some key ranges have moved."""
        ...

    def summarize(self, shadow: Any, seed: int) -> Generator[None, None, BucketSums]:
        """Describe the rows of such a shadow engine, in steps."""
        ...

    def delete(self, shadow: Any, held: BucketSums, stale: StaleBuckets) -> Iterator[None]:
        """Delete the rows in its stale buckets, in steps."""
        ...

    def take_back(self, engine: Any) -> None:
        """Keep the rows of an engine whose transfers were dropped, for the next attempt."""
        ...

    def release(self) -> None:
        """Free the rows that no shadow engine has."""
        ...


class SegmentEngine(Protocol):
    """An engine that exchanges rows in their stored form (`segment_format`). Plug-ins are not asked to."""

    def import_chunk(self, chunk: EncodedChunk | TransferChunk) -> None:
        """Import a chunk of an `EncodedImage`."""
        ...

    def stored_image(self) -> StoredImage:
        """Take a snapshot for a checkpoint, without copying rows."""
        ...

    def restore_table(
        self, table: int, layout: Layout, buffers: Sequence[IncomingBuffer]
    ) -> dict[int, Hashable]:
        """Fill an empty table with those rows of a `StoredTable` that lie in the engine's key ranges.

        Returns the identities of the buffers that it has read, by index. Raises `ValueError` or `LookupError`
        if the layout is malformed.
        """
        ...

    def as_former_rows(self) -> FormerRows:
        """Give up the rows, as a cache for the transfers to another engine. Do not use this one again."""
        ...


def is_segment_engine(engine: object) -> TypeGuard[SegmentEngine]:
    """Return whether an engine implements `SegmentEngine`."""
    return getattr(engine, "stores_segments", False)


class Lane(NamedTuple):
    """The deferred reads that can share a scan.

    Reads that run as programs end one by one and have their own snapshots, so any number of such scans may
    have started. Those that `are_long` gain more from gathering than they lose by waiting.
    """

    table: Hashable
    has_programs: bool = False
    are_long: bool = False


class DeferredScan(Protocol):
    """Long reads that share one scan of a snapshot. Later reads may join until it is started.

    ``n_reads`` is the number of reads, and 0 once all are answered or cancelled. ``lane`` identifies the
    queue of the scan: scans with the same value could have shared their work.
    `start` and `release` are called while the engine is not in use.

    An exception of `resume` stops the process, unless the scan has a method ``recover()``. That returns the
    results so far, and must make the scan end eventually, by failing the reads at fault. The optional
    attribute ``is_waiting`` is true while it can only wait for memory; it is then resumed only now and then.
    Before each `resume`, the optional method ``use_stopwatch`` may receive a function that returns the CPU
    seconds since then, of all threads that the slice occupies.
    """

    @property
    def n_reads(self) -> int: ...

    @property
    def lane(self) -> Hashable: ...

    def start(self) -> None:
        """Accept no further reads, and become independent of the engine's tables."""
        ...

    def resume(self, should_pause: Callable[[], bool]) -> list[Results]:
        """Take at least one step, continue at most until `should_pause`, and return the new results.

        Runs concurrently with the engine's methods and other scans. Any scan thread may call `should_pause`.
        """
        ...

    def cancel(self, reads: Collection[tuple[ProcessId, int]]) -> None:
        """Cancel reads by sender and number. After `start`, it may be called during `resume`."""
        ...

    def release(self) -> None:
        """Free the snapshot of a scan without reads."""
        ...


class DeferringEngine(Protocol):
    """The capability to answer long reads later, while further operations execute."""

    def execute_or_defer(
        self, operations: Sequence[Entry], cancelled: Cancelled | None = None
    ) -> list[Results]:
        """Like `execute`, but leave long reads to `deferred`. Their results are the same."""
        ...

    def deferred(self) -> Sequence[DeferredScan]:
        """Return the scans that are not released, oldest first. They may run in any order."""
        ...
