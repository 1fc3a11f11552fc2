"""Pin tables at one log position.

Ordinary reads of a pin run in a read-only engine over the table's snapshot, so they share scans, use the fast
paths and are deferred like reads of the live table. `bulk.pinned` reads a pin in parts.

A pinned table consists only of copy-on-write segment snapshots, so later writes, range changes and
compactions do not affect it.

A pin is *streamed* if it serves a result that is read in pages. What only such pins retain stands in for
those results, so it counts as the memory of queries, not as stored rows; see `roles.storage.bulk.pin_worker`.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol, cast

from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.operations import DataEntry
from crescando.compute.statement.owned_ranges import NONE, coverage
from crescando.compute.statement.shape import JoinShape, Operation, Shape
from crescando.engine.base import Cancelled, Results, StreamingRead
from crescando.engine.memory import UNRESERVED_BYTES
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.bulk.narrowed_snapshot import NarrowedSnapshot
from crescando.engine.scan.generations import Generations, PendingScan
from crescando.engine.scan.programs.binding import RowSink
from crescando.engine.scan.programs.execution import Execution
from crescando.engine.scan.programs.states import TableState
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.engine.table_versions import TableVersion, TableVersions
from crescando.engine.validate import columns_of, terms_of
from crescando.errors import QueryMemoryError, StatementError
from crescando.schema import TableSchema
from crescando.types import KeyRange, Scope

_Part = tuple[Segment, KeyRange]


class SnapshotReader(Protocol):
    """A read-only engine over the snapshots of tables."""

    _generations: Generations

    def _attach(self, version: ScanVersion) -> None: ...

    def _borrow(self, version: ScanVersion, live: ScanTable, state: TableState) -> None: ...

    def _detach(self, table: int) -> None: ...

    def _begin_join(self, read: Operation, sink: RowSink) -> Execution: ...

    def _joined_columns(self, shape: JoinShape) -> Mapping[int, Set[int]]: ...

    def execute(self, operations: Sequence[DataEntry], cancelled: Cancelled | None) -> list[Results]:
        """Execute reads."""

    def execute_or_defer(self, operations: Sequence[DataEntry], cancelled: Cancelled | None) -> list[Results]:
        """Execute all but long reads."""

    def deferred(self) -> Sequence[PendingScan]:
        """Return the scans that are not released."""

    def is_brief(self, operations: Sequence[DataEntry]) -> bool:
        """Whether a few reads should take only milliseconds."""


class ScanVersion(TableVersion):
    """A version of a table, with its snapshot and the engine that reads it once they are needed."""

    n_streamed = 0
    """How many of its pins are streamed."""

    def __init__(self, source: ScanTable | NarrowedSnapshot, stamp: list[int]) -> None:
        self.schema = (source if isinstance(source, ScanTable) else source.table).schema
        self._source, self.stamp = source, stamp
        self.reader: SnapshotReader | None = None
        self.needed: dict[int, Set[int]] = {}
        """The columns that each of its narrowed pins reads, by the pin's object id."""

    @property
    def is_streamed(self) -> bool:
        """Whether all its pins are streamed."""
        return self.n_streamed == self.n_pins

    @property
    def live(self) -> ScanTable | None:
        """The live table, while that is still this version and no snapshot has been needed."""
        return self._source if isinstance(self._source, ScanTable) else None

    def freeze(self) -> None:
        if isinstance(self._source, ScanTable):
            self._source = NarrowedSnapshot(self._source)

    @property
    def snapshot(self) -> NarrowedSnapshot:
        """The snapshot, which is taken now if the table has not changed yet."""
        self.freeze()
        assert isinstance(self._source, NarrowedSnapshot)
        return self._source

    def array_bytes(self) -> dict[int, int]:
        """Return the bytes retained in each array and dictionary, by object id."""
        source = self._source
        return source.array_bytes() if isinstance(source, NarrowedSnapshot) else {}

    def close(self) -> None:
        if _stop(self.reader, self.close):
            self.reader = None
            if isinstance(self._source, NarrowedSnapshot):
                self._source.close()


def _stop(reader: SnapshotReader | None, again: Callable[[], None]) -> bool:
    """Abort a reader's scans, and return whether none is left; otherwise call `again` when one has ended.

    Another thread may be scanning the arrays, so writes must keep copying them until it stops.
    """
    if reader is None:
        return True
    generations = reader._generations
    generations.close_all()
    for each in generations.pending:
        each.abort()
    generations.on_removed = again if generations.pending else None
    return not generations.pending


def _parts(table: ScanTable, key_range: KeyRange) -> list[_Part]:
    """Return the segments that may have rows in a key range, each with its own range."""
    return [
        (segment, owned)
        for owned, segments in zip(table.ranges, table.segments, strict=True)
        if coverage((key_range,), owned) != NONE
        for segment in segments
    ]


class PinSource(Protocol):
    """What a pin uses of the engine that created it."""

    _evaluator: Evaluator
    _generations: Generations
    _versions: TableVersions[ScanVersion]

    def _retained_bytes(self, snapshots: Iterable[ScanVersion]) -> int: ...

    def _plan(self, shape: Shape, table: ScanTable) -> ShapePlan | Exception: ...

    def _new_reader(self) -> SnapshotReader: ...

    def _state_of(self, live: ScanTable) -> TableState: ...


class ScanPin:
    """Some tables at one log position; see `engine.base.PinnedTables` and `engine.base.PinnedQueries`."""

    def __init__(self, engine: PinSource, versions: dict[int, ScanVersion]) -> None:
        self._engine, self._versions = engine, versions
        self._join_reader: SnapshotReader | None = None
        self.schemas: tuple[TableSchema, ...] = tuple([each.schema for each in versions.values()])
        self._is_streamed = self._is_narrowed = False
        self._joined: set[int] = set()
        """The tables of the joins that are read in pages. Their programs refer to all columns."""
        self._blocks: dict[tuple[int, KeyRange], list[tuple[_Part, range]]] = {}
        """What `list_blocks` has listed, by table and key range."""

    def begin_streaming(self) -> None:
        """See `StreamedTables.begin_streaming`."""
        self._is_streamed = True
        for version in self._versions.values():
            version.n_streamed += 1

    def retained_bytes(self) -> int:
        """See `StreamedTables.retained_bytes`."""
        return self._engine._retained_bytes(self._versions.values())

    def available_bytes(self) -> int:
        """See `StreamedTables.available_bytes`."""
        return self._engine._generations.pool.available_bytes()

    def is_out_of_memory(self) -> bool:
        """See `StreamedTables.is_out_of_memory`."""
        if self.available_bytes() >= 0:
            return False
        reservation = self._engine._generations.pool.reservation()
        try:
            reservation.claim(UNRESERVED_BYTES, may_wait=False)
        except QueryMemoryError:
            return True
        finally:
            reservation.release()
        return False

    def weigh(self, table: int, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes of some key ranges."""
        return self._versions[table].snapshot.table.estimate_size(scope)

    def read(
        self, shape: Shape, parameters: tuple[Any, ...], key_range: KeyRange, n_strips: int
    ) -> StreamingRead:
        """Validate and start a read of one key range."""
        return self._read(shape, parameters, key_range, n_strips, None)

    def list_blocks(self, table: int, key_range: KeyRange, salt: bytes) -> tuple[bytes, ...]:
        """See `BlockedTables.list_blocks`."""
        from crescando.engine.storage.row_blocks import blocks_of

        parts, stamps = _parts(self._versions[table].snapshot.table, key_range), []
        n_later = sum(segment.n_rows for segment, _ in parts)
        blocks = self._blocks[table, key_range] = []
        for number, (segment, owned) in enumerate(parts):
            n_later -= segment.n_rows
            for block in blocks_of(segment, b"%b %d %d %d" % (salt, table, key_range.low, number), n_later):
                stamps.append(block.stamp)
                blocks.append(((segment, owned), block.rows))
        return tuple(stamps)

    def read_block(
        self, shape: Shape, parameters: tuple[Any, ...], key_range: KeyRange, block: int
    ) -> StreamingRead:
        """See `BlockedTables.read_block`."""
        blocks = self._blocks.get((shape.table, key_range), ())
        if not 0 <= block < len(blocks) or isinstance(shape, JoinShape):
            raise StatementError("the pin has no such block")
        return self._read(shape, parameters, key_range, 1, blocks[block])

    def _read(
        self,
        shape: Shape,
        parameters: tuple[Any, ...],
        key_range: KeyRange,
        n_strips: int,
        block: tuple[_Part, range] | None,
    ) -> StreamingRead:
        from crescando.engine.pinned_reads import NO_SENDER, check_pinned_read
        from crescando.engine.scan.bulk.pinned import ScanPinnedRead

        if shape.table not in self._versions:
            raise StatementError(f"table {shape.table} is not pinned")
        if not self._can_read(shape):
            raise StatementError("the pin has kept only the columns of its earlier reads")
        engine, table = self._engine, self._versions[shape.table].snapshot.table
        operation = Operation(0, NO_SENDER, 0, shape, parameters, (key_range,))
        if isinstance(shape, JoinShape):
            return self._read_join(shape, operation, n_strips)
        planned = engine._plan(shape, table)
        plan = check_pinned_read(shape, parameters, table.schema, planned, key_range, n_strips)
        parts, rows = (_parts(table, key_range), None) if block is None else ([block[0]], block[1])
        return ScanPinnedRead(table, parts, plan, operation, n_strips, engine._evaluator, rows)

    def _read_join(self, shape: JoinShape, operation: Operation, n_strips: int) -> StreamingRead:
        from crescando.engine.scan.bulk.pinned_join import JoinPinnedRead

        if n_strips != 1 or shape.is_grouped or shape.limit is not None or shape.is_capped:
            raise StatementError(
                "a join can be read in pages only with one sub-range, and without groups or LIMIT"
            )
        self._joined.update(shape.checked_tables)
        for table in self._joined & self._versions.keys():
            self._versions[table].needed.pop(id(self), None)
        # A reader of its own refers to no table that `narrow` may release.
        begin = partial(self._attached(self._engine._new_reader(), [shape])._begin_join, operation)
        return JoinPinnedRead(shape, begin, self.weigh(shape.table, operation.scope)[0])

    @contextmanager
    def _reader_of_joins(self, shapes: Sequence[JoinShape]) -> Iterator[SnapshotReader]:
        """Yield the engine that begins some joins.

        A table that has not changed since the pin lends its present state, which a join retains by itself.
        That spares a snapshot, and everything that the live engine has already derived from the table.
        """
        reader = self._join_reader = self._join_reader or self._engine._new_reader()
        borrowed = []
        try:
            for table in {x for each in shapes for x in each.checked_tables} & self._versions.keys():
                version = self._versions[table]
                if (live := version.live) is None:
                    reader._attach(version)
                else:
                    borrowed.append(table)
                    reader._borrow(version, live, self._engine._state_of(live))
            yield reader
        finally:
            for table in borrowed:
                reader._detach(table)

    def _attached(self, reader: SnapshotReader, shapes: Sequence[JoinShape]) -> SnapshotReader:
        for table in {x for each in shapes for x in each.checked_tables} & self._versions.keys():
            reader._attach(self._versions[table])
        return reader

    def execute(self, reads: Sequence[DataEntry], cancelled: Cancelled | None = None) -> list[Results]:
        """Execute reads; see `PinnedQueries`."""
        return self._execute(reads, cancelled, defers=False)

    def execute_or_defer(
        self, reads: Sequence[DataEntry], cancelled: Cancelled | None = None
    ) -> list[Results]:
        """Execute all but long reads; see `DeferringEngine`."""
        return self._execute(reads, cancelled, defers=True)

    def deferred(self) -> list[PendingScan]:
        """Return the scans that are not released, which pins with the same version of a table share."""
        readers = [self._join_reader, *(each.reader for each in self._versions.values())]
        return [scan for reader in readers if reader for scan in reader.deferred()]

    def is_brief(self, reads: Sequence[DataEntry]) -> bool:
        """Whether a few reads should take only milliseconds; see `ScanEngine.is_brief`."""
        if any(isinstance(each.shape, JoinShape) for each in reads):
            return False
        return all(self._reader(table).is_brief(own) for table, own in _by_table(reads).items())

    def _execute(
        self, reads: Sequence[DataEntry], cancelled: Cancelled | None, *, defers: bool
    ) -> list[Results]:
        results: list[Results] = []
        if self._is_narrowed and (others := [each for each in reads if not self._can_read(each.shape)]):
            reads = [each for each in reads if self._can_read(each.shape)]
            results += self._engine._new_reader().execute(others, cancelled)  # It has no tables.
        if joins := [each for each in reads if isinstance(each.shape, JoinShape)]:
            reads = [each for each in reads if not isinstance(each.shape, JoinShape)]
            with self._reader_of_joins([cast("JoinShape", each.shape) for each in joins]) as reader:
                results += (reader.execute_or_defer if defers else reader.execute)(joins, cancelled)
        for table, own in _by_table(reads).items():
            reader = self._reader(table)
            results += reader.execute_or_defer(own, cancelled) if defers else reader.execute(own, cancelled)
            if table in self._versions:
                self._versions[table].snapshot.share_locators()
        return results

    def _reader(self, table: int) -> SnapshotReader:
        """Return the engine that reads a table. For a table that is not pinned, it reports the error."""
        version = self._versions.get(table)
        if version is None:
            return self._engine._new_reader()
        version.snapshot.share_locators()
        if version.reader is None:
            version.reader = self._engine._new_reader()
            version.reader._attach(version)
        return version.reader

    def narrow(self, shapes: Sequence[Shape]) -> bool:
        """See `StreamedTables.narrow`. A version keeps its columns while another pin needs or may get it."""
        if self.deferred():  # Another thread may be scanning any column.
            return False
        return self._narrow(shapes)

    def _narrow(self, shapes: Sequence[Shape]) -> bool:
        self._is_narrowed = True
        columns: dict[int, set[int]] = {x: set() for shape in shapes for x in _tables_of(shape)}
        for shape in shapes:
            for table, used in self._columns_of(shape).items():
                columns.setdefault(table, set()).update(used)
        self._release(None, {x: self._versions.pop(x) for x in self._versions.keys() - columns.keys()})
        is_done, current = True, self._engine._versions.current
        for table in self._versions.keys() - self._joined:
            version = self._versions[table]
            version.needed[id(self)] = columns[table]
            if len(version.needed) < version.n_pins or (table in current and current[table]() is version):
                is_done = False
                continue
            version.snapshot.narrow(set[int]().union(*version.needed.values()))
            # A reader's programs have cached all columns.
            if version.reader is not None and not version.reader.deferred():
                version.reader = None
        if self._join_reader is not None and not self._join_reader.deferred():
            self._join_reader = None
        return is_done

    def _columns_of(self, shape: Shape) -> Mapping[int, Set[int]]:
        """Return the ids of the columns that a statement reads, by table."""
        if isinstance(shape, JoinShape):
            return self._attached(self._engine._new_reader(), [shape])._joined_columns(shape)
        return {shape.table: frozenset[int]().union(*map(columns_of, terms_of(shape)))}

    def _can_read(self, shape: Shape) -> bool:
        if not self._is_narrowed:
            return True
        used, versions = self._columns_of(shape), self._versions
        return all(versions[x].snapshot.dropped.isdisjoint(used[x]) for x in used.keys() & versions.keys())

    def close(self) -> None:
        """Release the tables."""
        versions, self._versions = self._versions, {}
        reader, self._join_reader = self._join_reader, None
        self._release(reader, versions)

    def _release(self, reader: SnapshotReader | None, versions: dict[int, ScanVersion]) -> None:
        # A closure that refers to itself would retain the snapshots until garbage collection.
        if _stop(reader, partial(self._release, reader, versions)):
            for table, version in versions.items():
                version.n_streamed -= self._is_streamed
                version.needed.pop(id(self), None)
                self._engine._versions.release(table, version)


class PagedScanPin(ScanPin):
    """The pin of one statement that is read in pages. It is streamed, and shares no version with other pins.

    Its first read in pages determines the columns that it keeps. A later read that needs others is rejected.
    """

    def __init__(self, engine: PinSource, versions: dict[int, ScanVersion]) -> None:
        super().__init__(engine, versions)
        self.begin_streaming()

    def read(
        self, shape: Shape, parameters: tuple[Any, ...], key_range: KeyRange, n_strips: int
    ) -> StreamingRead:
        """Validate and start a read of one key range."""
        if not self._is_narrowed:
            self._narrow([shape])
        return super().read(shape, parameters, key_range, n_strips)


def _tables_of(shape: Shape) -> Iterable[int]:
    return shape.checked_tables if isinstance(shape, JoinShape) else (shape.table,)


def _by_table(reads: Sequence[DataEntry]) -> dict[int, list[DataEntry]]:
    by_table: dict[int, list[DataEntry]] = {}
    for each in reads:
        by_table.setdefault(each.shape.table, []).append(each)
    return by_table
