"""The shared-scan engine's entry point: it owns the tables and dispatches batches.

A batch has the same effect as executing its operations one at a time in log order. `ScanEngine` runs joins,
and scans that are not in a crowd, as `program_reads`. It defers the other long reads (`generations`), tries
the `fast_paths`, and runs one `Cycle` per table for the rest. Operations are validated first, and an invalid
one fails alone, or with its transaction.

Benchmarks for the thresholds: ``bench-application``, ``bench-shared`` and ``bench-joins``.
"""

import weakref
from collections.abc import (
    Callable,
    Collection,
    Container,
    Generator,
    Hashable,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from functools import cached_property, lru_cache, partial
from itertools import chain
from math import inf
from operator import attrgetter, itemgetter
from typing import TYPE_CHECKING, Any

import numpy as np
from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.load_steps import Begin, Commit, LoadStep, Stage, deletion_of
from crescando.compute.statement.operations import (
    DataEntry,
    Entry,
    OperationArrays,
    Operations,
    by_shape,
    is_join,
    last_position,
    merge,
    singles,
)
from crescando.compute.statement.owned_ranges import WHOLE, check_owned, checked_ranges, coverage
from crescando.compute.statement.relations import JoinRefusedError
from crescando.compute.statement.row_errors import JOINS_OVERLOADED
from crescando.compute.statement.shape import (
    ATOMIC,
    Column,
    CopyShape,
    JoinShape,
    Kind,
    MergeShape,
    Operation,
    Row,
    Shape,
    reads_other_table,
)
from crescando.engine import index_keeper
from crescando.engine.atomic_writes import Trial, as_executed, rejections_of
from crescando.engine.base import (
    Cancelled,
    EncodedChunk,
    Engine,
    Explained,
    Failed,
    FormerRows,
    PinnedTables,
    Results,
    TransferChunk,
)
from crescando.engine.changes import Captured
from crescando.engine.memory import UNRESERVED_BYTES, Pool, Reservation, has_room_for_copy
from crescando.engine.parallel import SERIAL, Workers
from crescando.engine.preparing import LARGE_ROWS, LongTable
from crescando.engine.scan.branches.survey import Survey
from crescando.engine.scan.generations import CycleRun, Generations, PendingScan
from crescando.engine.scan.joins.reads import (
    JoinReads,
    read_stamp,
    refusal_kind,
)
from crescando.engine.scan.programs.binding import Resources, RowSink
from crescando.engine.scan.programs.buffers import Buffers
from crescando.engine.scan.programs.launcher import Launcher, Read
from crescando.engine.scan.programs.memos import Memos
from crescando.engine.scan.shapes import Shapes
from crescando.engine.table_versions import TableVersions
from crescando.engine.write_results import Count, Written
from crescando.errors import InvariantError, QueryMemoryError, StatementError
from crescando.schema import TableSchema
from crescando.types import FULL_RING, NO_POSITION, KeyRange, Scope

if TYPE_CHECKING:
    from crescando.common.segment_format import Layout
    from crescando.compute.columns.buffers import IncomingBuffer
    from crescando.compute.columns.dictionary import Dictionary
    from crescando.compute.columns.sort_keys import Mask
    from crescando.compute.expressions.constants import Constants
    from crescando.compute.functions import cache
    from crescando.engine import validate
    from crescando.engine.digest import digest_columns
    from crescando.engine.join_plan import JoinPlan
    from crescando.engine.plan import ShapePlan
    from crescando.engine.position_samples import PositionSample
    from crescando.engine.scan import cycle_guard, executors, program_reads
    from crescando.engine.scan.branches.registry import ScanBranches
    from crescando.engine.scan.branches.writes import WriteBranch
    from crescando.engine.scan.bulk.range_snapshot import ScanRangeSnapshot
    from crescando.engine.scan.bulk.staging import ScanLoads
    from crescando.engine.scan.cycle import Cycle
    from crescando.engine.scan.fast_paths import key_statements
    from crescando.engine.scan.fast_paths.by_key import KeyExecutor
    from crescando.engine.scan.match.explain import explain
    from crescando.engine.scan.match.group import ShapeGroup
    from crescando.engine.scan.match.sampling import SampledTable, TableSample
    from crescando.engine.scan.pins import PagedScanPin, ScanPin, ScanVersion
    from crescando.engine.scan.program_reads import ProgramBatch
    from crescando.engine.scan.programs.execution import Execution
    from crescando.engine.scan.programs.prepared import PreparedShape
    from crescando.engine.scan.programs.states import TableState, TableStates
    from crescando.engine.scan.reading_cycles import ReadingCycles, count_cycle
    from crescando.engine.scan.results import ResultBuilder
    from crescando.engine.scan.write import splitting
    from crescando.engine.scan.write.capture import ChangeRecorder
    from crescando.engine.storage.snapshot import TableSnapshot
    from crescando.engine.storage.stored_tables import ScanStoredImage, restore_table
    from crescando.engine.storage.table import ScanTable
    from crescando.engine.storage.vacuum import trim_strings, vacuum_steps
else:
    lazy_import(globals(), "crescando.compute.expressions.constants", "Constants")
    lazy_import(globals(), "crescando.compute.functions", "cache")
    lazy_import(globals(), "crescando.engine", "validate")
    lazy_import(globals(), "crescando.engine.digest", "digest_columns")
    lazy_import(globals(), "crescando.engine.join_plan", "JoinPlan")
    lazy_import(globals(), "crescando.engine.plan", "ShapePlan")
    lazy_import(globals(), "crescando.engine.scan", "cycle_guard", "executors", "program_reads")
    lazy_import(globals(), "crescando.engine.scan.bulk.staging", "ScanLoads")
    lazy_import(globals(), "crescando.engine.scan.fast_paths", "key_statements")
    lazy_import(globals(), "crescando.engine.scan.fast_paths.by_key", "KeyExecutor")
    lazy_import(globals(), "crescando.engine.scan.match.explain", "explain")
    lazy_import(globals(), "crescando.engine.scan.match.group", "ShapeGroup")
    lazy_import(globals(), "crescando.engine.scan.match.sampling", "SampledTable", "TableSample")
    lazy_import(globals(), "crescando.engine.scan.pins", "PagedScanPin", "ScanPin", "ScanVersion")
    lazy_import(globals(), "crescando.engine.scan.reading_cycles", "ReadingCycles", "count_cycle")
    lazy_import(globals(), "crescando.engine.scan.results", "ResultBuilder")
    lazy_import(globals(), "crescando.engine.scan.write", "splitting")
    lazy_import(globals(), "crescando.engine.scan.write.capture", "ChangeRecorder")
    lazy_import(globals(), "crescando.engine.storage.stored_tables", "ScanStoredImage", "restore_table")
    lazy_import(globals(), "crescando.engine.storage.table", "ScanTable")
    lazy_import(globals(), "crescando.engine.storage.vacuum", "trim_strings", "vacuum_steps")

LONG_ROWS = 1 << 19
"""On smaller tables the cycle budget bounds the delay, so executing writes twice is not worthwhile."""

READ_BYTES_MAX = 4 << 30
"""The memory that outdated snapshots can retain, and that one program can hold if there is no pool."""

_BUFFERS_SHARE, _INDEXES_SHARE = 8, 2
"""The unused buffers of programs, and the indexes, can have that memory divided by these."""

BATCH_READS_MAX = 256
"""A batch of programs that waits accepts further reads until it has this many."""

_UNMEASURED_STATES = 16
"""With more outdated states in use, a join is admitted only if their memory allows it."""

_INLINE_JOINS = 4
"""Planning more joins than this is left to the scan thread; see `ScanEngine.defers_all`."""

_BRIEF_BYTES = 8 << 20
"""The estimated size of the values that a brief batch may read or write; see `ScanEngine.is_brief`."""

_BRIEF_TABLE_ROWS = 1 << 20
"""The largest table that a brief batch may scan."""

_SENDER, _SHAPE, _FIRST = attrgetter("sender"), attrgetter("shape"), itemgetter(0)

_LoadOutcomes = list[tuple[LoadStep | Operation, Written | Failed]]
"""The outcomes of load steps and merges, which run outside cycles."""

_COUNTERS = (
    "cycles",
    "operations",
    "operations_per_scan_max",
    "operations_per_scan_last",
    "dirty_rows",
    "branch_commits",
    "rows_scanned",
    "rows_reused",
    "reusing_reads",
    "program_reads",
    "program_declines",
    "shared_reads",
)


class ScanEngine:
    """The shared-scan implementation of `Engine`.

    The parameters affect only performance, never results.

    Parameters
    ----------
    block_rows : int, optional
        Rows per block; by default chosen for each pass.
    workers : Workers, optional
        The threads that scan; by default the calling thread.
    long_rows : int, optional
        `execute_or_defer` defers joins, and the scans of tables with at least this many rows.
    """

    stores_segments = True
    """Whether it is a `SegmentEngine`."""

    has_branches = True
    """Whether it is a `PreparingEngine`."""

    decides_writes = True
    """Whether it is a `SpeculatingEngine`."""

    supports_global_keys = True
    """Whether its loads accept the partition ``REMOVALS``, and its change events have global keys."""

    supports_replace_where = True
    """Whether its loads apply a ``Deletion``."""

    def __init__(
        self, block_rows: int | None = None, workers: Workers = SERIAL, long_rows: int = LONG_ROWS
    ) -> None:
        self._block_rows = block_rows
        self._workers = workers
        self._ranges: tuple[KeyRange, ...] = ()
        self._tables: dict[int, ScanTable] = {}
        self._shapes = Shapes()
        self._long_rows = long_rows
        self._evaluator = Evaluator()
        self._joins = JoinReads()
        self._executed = int(NO_POSITION)
        self._counters = dict.fromkeys(_COUNTERS, 0)
        self._main: ScanEngine | None = None
        self._range_snapshots: tuple[weakref.ref[ScanRangeSnapshot | ScanStoredImage], ...] = ()
        self._paged_versions: tuple[weakref.ref[ScanVersion], ...] = ()
        self._versions: TableVersions[ScanVersion] = TableVersions()
        self._to_compact: set[int] = set()
        self.untidy: set[int] = set()
        """See `TidyingEngine`."""
        self.indexes = index_keeper.IndexKeeper(self.untidy, READ_BYTES_MAX)
        self._captured: frozenset[int] = frozenset()
        self._changes: list[Captured] = []
        self._used_loads: ScanLoads | None = None
        self._samples: dict[int, TableSample] = {}
        """By table. Dropped when rows, columns or strings are removed, since it may retain a dictionary."""
        self._generations = Generations(self._tables)
        self.branches: ScanBranches | None = None
        self._survey = Survey()
        resources = Resources(
            self._evaluator,
            self._joins.translations,
            Memos(),
            Buffers(),
            READ_BYTES_MAX,
            READ_BYTES_MAX,
        )
        self._programs = Launcher(self._tables, resources, self._counters)

    @cached_property
    def _chooser(self) -> executors.Chooser:
        return executors.Chooser(self._tables, self._shapes, self._long_rows)

    @cached_property
    def _key_executor(self) -> KeyExecutor:
        return KeyExecutor(self._shapes)

    @property
    def _loads(self) -> ScanLoads:
        if self._used_loads is None:
            self._used_loads = ScanLoads(self._tables)
            self._used_loads.set_ranges(self._ranges)
        return self._used_loads

    def set_ranges(self, ranges: Sequence[KeyRange]) -> None:
        """Set the key ranges of this engine; see `Engine.set_ranges`."""
        self._set_ranges(ranges, lazily=False)

    def set_ranges_lazily(self, ranges: Sequence[KeyRange]) -> bool:
        """Set the key ranges without moving rows; see `TidyingEngine`."""
        self._set_ranges(ranges, lazily=True)
        untidy = [table for table in self._tables.values() if table.defer_merges()]
        return bool(untidy)

    def prepare_split(self, ranges: Sequence[KeyRange]) -> Iterator[None]:
        """Read the partition keys ahead of a split; see `TidyingEngine`."""
        for table in list(self._tables.values()):
            yield from table.prepare_split(ranges)

    def tidy(self, keyed: Collection[int] = ()) -> Iterator[None]:
        """Drain segments and build key indexes in steps; see `TidyingEngine`."""
        for table_id in self._table_ids():
            while (table := self._tables.get(table_id)) is not None and table.defer_merges():
                self._versions.before_change((table_id,))
                self._programs.states.retire(table_id)
                self._samples.pop(table_id, None)
                table.drain()
                table.defer_merges()
                yield
            if table is not None and table_id in keyed and table.schema.primary_key:
                for segment in list(table.all_segments()):
                    segment.index(table.key_ids)
                    yield

    def upkeep(self) -> Iterator[None]:
        """Tend dictionaries, compact large segments and build indexes, in steps; see `TidyingEngine`."""
        while self.untidy:
            table_id = min(self.untidy)
            table = self._tables.get(table_id)
            n_replaced = 0 if table is None else table.n_replaced
            if table is not None and (table.advance_upkeep() or table.advance_compaction()):
                self._release_replaced(table, n_replaced)
            elif self.indexes.advance(table_id):
                self._programs.states.retire(table_id)  # A state has the indexes of its moment.
            else:
                self.untidy.remove(table_id)
            yield

    @property
    def is_indexing(self) -> bool:
        """Whether `upkeep` is building an index, until which some statements need scans."""
        return self.indexes.is_building

    def on_untidy(self, wake: Callable[[], object]) -> None:
        """Call a function, in any thread, when a read outside a cycle has left work for `upkeep`."""
        self.indexes.wake = wake

    def _release_replaced(self, table: ScanTable, n_replaced: int) -> None:
        """Drop what would retain an old dictionary or segment, given the earlier `n_replaced`."""
        if table.n_replaced > n_replaced:
            self._programs.states.retire(table.schema.id)
            self._samples.pop(table.schema.id, None)

    def vacuum(self, table: int) -> Generator[None, None, bool]:
        """See `VacuumingEngine.vacuum`. It waits for branches, which end with their statements."""
        if (found := self._tables.get(table)) is None:
            return True
        steps, is_done = vacuum_steps(found), False
        while not is_done and self._tables.get(table) is found:
            if not found.n_branches:
                if found.shares_dictionaries:
                    return False
                n_replaced = found.n_replaced
                is_done = bool(next(steps, True))
                self._release_replaced(found, n_replaced)
            yield
        self._forget_programs()
        self._joins.forget()
        self._survey.forget(table)
        return True

    def trim_strings(self, *, has_clients: bool) -> None:
        """See `VacuumingEngine.trim_strings`."""
        for table in self._tables.values():
            n_replaced = table.n_replaced
            trim_strings(table, has_clients=has_clients)
            self._release_replaced(table, n_replaced)

    def _table_ids(self) -> Iterator[int]:
        """Yield the id of each table, then of any copy that has meanwhile received undrained segments."""
        pending = list(self._tables)
        while pending:
            yield from pending
            pending = [
                table_id
                for table_id, table in self._tables.items()
                if any(each.drain_rank is not None for each in table.all_segments())
            ]

    def _set_ranges(self, ranges: Sequence[KeyRange], *, lazily: bool) -> None:
        self._before_change()
        self._samples.clear()
        self._ranges = checked_ranges(ranges)
        for table in self._tables.values():
            table.set_ranges(self._ranges, lazily=lazily)
        if self._used_loads is not None:
            self._used_loads.set_ranges(self._ranges)
        self._to_compact.update(self._tables)

    def use_branches(self) -> ScanBranches:
        """Return the branches on which large writes are prepared; see `PreparingEngine`."""
        if self.branches is None:
            from crescando.engine.scan.branches.registry import ScanBranches

            self.branches = ScanBranches(
                self._tables, self._shapes, self._evaluator, self._survey, self._workers
            )
            self._loads.branches = self.branches
        return self.branches

    def reservation(self) -> Reservation:
        """See `PreparingEngine.reservation`."""
        return self._generations.pool.reservation()

    @property
    def is_survey_due(self) -> bool:
        """See `PreparingEngine.is_survey_due`."""
        return self._survey.is_due(self._counters["dirty_rows"])

    def long_tables(self) -> tuple[LongTable, ...]:
        """See `PreparingEngine.long_tables`."""
        return self._survey.of(self._tables, self._counters["dirty_rows"])

    def shadow(self, ranges: Sequence[KeyRange]) -> ScanEngine:
        """Return a shadow engine for additional key ranges; see `Engine.shadow`."""
        if self._main is not None:
            raise InvariantError("a shadow engine cannot create another shadow engine")
        other = ScanEngine(self._block_rows, self._workers)
        other._main = self
        # Compiled expressions depend only on schemas, so both engines share them.
        other._evaluator = self._evaluator
        other.set_ranges(ranges)
        for table in self._tables.values():
            other.create_table(table.schema)
        return other

    def import_chunk(self, chunk: TransferChunk | EncodedChunk) -> None:
        """Add a chunk transferred from another engine; see `Engine.import_chunk`."""
        if isinstance(chunk, TransferChunk) and chunk.records is not None:
            self._loads.restore(chunk.records)
            return
        table = self._tables.get(chunk.table)
        if table is None:
            raise InvariantError(f"received a chunk of table {chunk.table}, which does not exist")
        self._before_change()
        from crescando.engine.scan.bulk.intake import load_chunk

        load_chunk(table, chunk)

    def adopt(self, other: Engine) -> None:
        """Take over the key ranges and rows of a shadow engine; see `Engine.adopt`."""
        if not isinstance(other, ScanEngine) or other._main is not self:
            raise InvariantError("an engine can adopt only its own shadow engine")
        if other._tables.keys() != self._tables.keys():
            raise InvariantError("the shadow engine has not caught up: its tables differ")
        ranges = checked_ranges(sorted((*self._ranges, *other._ranges)))
        self._settle_reads()
        self._versions.adopt(other._versions)
        self._loads.merge(other._loads)
        for table_id, table in self._tables.items():
            table.adopt(other._tables[table_id])
        self._ranges = ranges
        self._loads.set_ranges(ranges)
        self._range_snapshots += other._range_snapshots
        other._tables, other._samples, other._ranges, other._main = {}, {}, (), None

    def tables_to_change(self) -> dict[int, ScanTable]:
        """Return the tables by id, for a caller that is about to change them directly."""
        self._before_change()
        self._samples.clear()
        for table in self._tables.values():
            table.upkeep.cancel()
        return self._tables

    def image(self, scope: Scope) -> ScanRangeSnapshot:
        """Take a snapshot of key ranges; see `Engine.image`."""
        from crescando.engine.scan.bulk.range_snapshot import ScanRangeSnapshot

        check_owned(scope, self._ranges)
        snapshot = ScanRangeSnapshot(self._tables.values(), scope, self._loads.records())
        self._account_for(snapshot)
        return snapshot

    def stored_image(self) -> ScanStoredImage:
        """Take a snapshot for a checkpoint; see `SegmentEngine`."""
        snapshot = ScanStoredImage(self._tables.values(), self._loads.records())
        self._account_for(snapshot)
        return snapshot

    def restore_table(
        self, table: int, layout: Layout, buffers: Sequence[IncomingBuffer]
    ) -> dict[int, Hashable]:
        """Fill an empty table from a checkpoint; see `SegmentEngine`."""
        self._before_change(table)
        restored = self._tables[table]
        restored.upkeep.cancel()
        identities = restore_table(restored, layout, buffers, self._workers)
        restored.request_upkeep()
        return identities

    def as_former_rows(self) -> FormerRows:
        """See `SegmentEngine.as_former_rows`."""
        from crescando.engine.scan.former_rows import ScanFormerRows

        return ScanFormerRows(self)

    def _account_for(self, snapshot: ScanRangeSnapshot | ScanStoredImage) -> None:
        self._range_snapshots = (
            *(each for each in self._range_snapshots if each() is not None),
            weakref.ref(snapshot),
        )

    def pin(self, tables: Sequence[int]) -> ScanPin:
        """Pin the current state of whole tables; see `Engine.pin`."""

        def create(table: int) -> ScanVersion:
            return ScanVersion(self._tables[table], self._versions.stamps.setdefault(table, []))

        acquire = self._versions.acquire
        return ScanPin(self, {x: acquire(x, create) for x in dict.fromkeys(tables) if x in self._tables})

    def pin_paged(self, tables: Sequence[int]) -> PagedScanPin:
        """Like `pin`, for a single statement that is read in pages."""
        from crescando.engine.scan.bulk.narrowed_snapshot import NarrowedSnapshot

        versions: dict[int, ScanVersion] = {}
        for table in (each for each in dict.fromkeys(tables) if each in self._tables):
            stamp = self._versions.stamps.setdefault(table, [])
            versions[table] = version = ScanVersion(NarrowedSnapshot(self._tables[table]), stamp)
            version.n_pins = 1
        earlier = [x for x in self._paged_versions if (found := x()) is not None and found.n_pins]
        self._paged_versions = (*earlier, *map(weakref.ref, versions.values()))
        return PagedScanPin(self, versions)

    def _pinned_versions(self) -> list[ScanVersion]:
        paged = [version for each in self._paged_versions if (version := each()) is not None]
        return self._versions.pinned() + paged

    def streamed_bytes(self) -> int:
        """Return the memory that only streamed pins retain. It counts in ``pinned_bytes``, not ``bytes``."""
        pins = self._pinned_versions()
        return self._retained_bytes(pins) - self._retained_bytes(x for x in pins if not x.is_streamed)

    def pin_staged(self, load: str, table: TableSchema, columns: Sequence[int], owned: Scope) -> PinnedTables:
        """See `Engine.pin_staged`."""
        from crescando.engine.scan.bulk.staged_pin import ScanStagedPin
        from crescando.engine.staged_pins import staged_schema

        staged = self._tables[table.id].staged.get(load) if table.id in self._tables else None
        return ScanStagedPin(staged, staged_schema(table, columns), self._ranges, self._evaluator)

    def _new_reader(self) -> ScanEngine:
        """Return an engine for the snapshots of tables, which shares this one's caches and counters."""
        reader = ScanEngine(self._block_rows, self._workers)
        reader._shapes, reader._joins, reader._counters = self._shapes, self._joins, self._counters
        reader._evaluator, reader._key_executor = self._evaluator, self._key_executor
        reader._chooser = executors.Chooser(reader._tables, self._shapes, self._chooser.long_rows)
        reader._programs = Launcher(reader._tables, self._programs.resources, self._counters)
        reader._generations.pool = self._generations.pool
        return reader

    def _attach(self, version: ScanVersion) -> None:
        """Let a reader see a version of a table."""
        table = self._tables[version.schema.id] = version.snapshot.table
        self._ranges, self._versions.stamps[version.schema.id] = table.ranges, version.stamp

    def _borrow(self, version: ScanVersion, live: ScanTable, state: TableState) -> None:
        """Let a reader begin joins on another engine's state of a table, until `_detach` is called."""
        table = version.schema.id
        self._tables[table], self._programs.states.current[table] = live, state
        self._ranges, self._versions.stamps[table] = live.ranges, version.stamp

    def _detach(self, table: int) -> None:
        self._tables.pop(table, None)
        self._programs.states.current.pop(table, None)

    def _state_of(self, live: ScanTable) -> TableState:
        states = self._programs.states
        return states.current.get(live.schema.id) or states.open(live)

    def _before_change(self, table: int | None = None) -> None:
        """Prepare deferred reads and pins for a change that is not an ordinary write."""
        self._settle_reads(table)
        self._versions.before_change(None if table is None else (table,))

    def _settle_reads(self, table: int | None = None) -> None:
        """Assign every deferred read its state, and drop the programs of a table or of all."""
        for each in self._generations.pending:
            if isinstance(each, program_reads.ProgramBatch):
                each.anchor()
        self._generations.close_all()
        if table is not None and self._shapes.forget_programs_of(table):
            self._programs.forget_table(table)
        else:
            self._forget_programs()

    def _forget_programs(self) -> None:
        self._shapes.forget_programs()
        self._programs.forget()

    def weigh(self, scope: Scope, *, may_sample: bool = False) -> tuple[int, int]:
        """Return the row count and approximate bytes of key ranges; see `Engine.weigh`."""
        sizes = [table.estimate_size(scope, may_sample=may_sample) for table in self._tables.values()]
        return sum(rows for rows, _ in sizes), sum(n_bytes for _, n_bytes in sizes)

    def sample_positions(self, table: int, seed: int, is_thorough: bool) -> PositionSample:
        """Yield some partition keys of a table with their ring positions; see `position_samples`."""
        from crescando.engine.scan.bulk.position_samples import sample_table

        if table in self._tables and self._tables[table].schema.partition_key:
            yield from sample_table(self._tables[table], seed, is_thorough)

    def create_table(self, schema: TableSchema) -> None:
        """Create an empty table; see `Engine.create_table`."""
        if schema.id in self._tables:
            raise InvariantError(f"table {schema.id} already exists")
        table = self._tables[schema.id] = ScanTable(schema, self._ranges, self._main_table(schema.id))
        table.untidy = self.untidy
        if self._main is None:
            table.keeper, self.indexes.tables[schema.id] = self.indexes, table
        table.upkeep.is_pinned = partial(ScanEngine._is_pinned, weakref.proxy(self))
        table.upkeep.has_room = partial(ScanEngine._has_room, weakref.proxy(self))

    def _has_room(self, n_bytes: int) -> bool:
        return has_room_for_copy(self._generations.pool, n_bytes)

    def _is_pinned(self, dictionary: Dictionary) -> bool:
        """Paged pins postpone no rebuild: the strings that it frees would otherwise count as stored rows."""
        return any(id(dictionary) in each.array_bytes() for each in self._versions.pinned())

    def drop_table(self, table: int) -> None:
        """Drop a table and free its rows."""
        self._before_change(table)
        if self.branches is not None:
            self.branches.close_table(table)
        self._joins.forget()
        if (dropped := self._tables.pop(table, None)) is not None:
            dropped.upkeep.cancel()
            dropped.leave_relatives()
        self.indexes.tables.pop(table, None)
        self.indexes.forget_table(table)
        self._shapes.evict_table(table)
        self._samples.pop(table, None)

    def alter_table(self, schema: TableSchema) -> None:
        """Apply a new schema to a table; see `Engine.alter_table`."""
        self._before_change(schema.id)
        if self.branches is not None and schema.columns != self._tables[schema.id].schema.columns:
            self.branches.close_table(schema.id)
        self._samples.pop(schema.id, None)
        self._tables[schema.id].alter(schema, self._main_table(schema.id))
        self.indexes.forget_table(schema.id)

    def _main_table(self, table: int) -> ScanTable | None:
        """In a shadow engine, return the main engine's table, whose dictionaries are shared."""
        return None if self._main is None else self._main._tables.get(table)

    def execute(self, operations: Sequence[Entry], cancelled: Cancelled | None = None) -> list[Results]:
        """Execute operations in log order; see `Engine.execute`."""
        return self._execute(operations, cancelled, defers=False)

    def execute_or_defer(
        self, operations: Sequence[Entry], cancelled: Cancelled | None = None
    ) -> list[Results]:
        """Execute all operations but long reads; see `DeferringEngine`."""
        reads: list[DataEntry] = []
        for each in operations:
            if isinstance(each, (Operation, Operations)) and each.shape.kind is Kind.READ:
                reads += (each,)
        defers = bool(reads) and bool(any(map(is_join, reads)) or self._chooser.long_shapes(reads))
        # A plug-in that derives from this class may override `execute`.
        return (
            self._execute(operations, cancelled, defers=True)
            if defers
            else self.execute(operations, cancelled)
        )

    def _long_shapes(self, entries: Sequence[DataEntry]) -> set[int]:
        """Return `Chooser.long_shapes`. Reads of a few listed keys are not long, whatever the table."""
        found = self._chooser.long_shapes(entries)
        if found and entries[1:]:
            found -= self._chooser.joining_shapes(entries, self._sample)
        return set() if found and self._are_lookups(entries) else found

    def _are_lookups(self, entries: Sequence[DataEntry]) -> bool:
        return self._key_executor.is_brief(entries, self._tables, self._captured)

    def read_keys(
        self, shape: Shape, parameters: tuple[Any, ...], *, is_crowded: bool = False
    ) -> list[tuple[Any, ...]] | None:
        """Return the outputs for each row of a valid read of a few rows, if that is quick.

        With a limit, they are unsorted, and include the first rows. It does less if it `is_crowded`, since it
        could then share a scan.
        """
        table = self._tables.get(shape.table)
        statement = None if table is None else self._shapes.key_statement(shape, table)
        if table is None or type(statement) is not key_statements.KeyStatement or not statement.is_read:
            return None
        rows = statement.read(table, parameters, is_crowded=is_crowded)
        self._counters["operations"] += rows is not None
        return rows

    def begin_reads(self, reads: Sequence[Read]) -> list[Execution] | None:
        """Begin some reads on the current state of whole tables, or return None if a cycle must execute them.

        This is quick. `programs.batches.advance` does the work, in any thread and during later writes.
        """
        found = self._chooser.direct(reads) if _are_whole_ring(self._ranges) else None
        return None if found is None else self._programs.begin_whole(found, reads)

    def watch(self, tables: Iterable[int]) -> Callable[[], bool]:
        """See `TableVersions.watch`."""
        return self._versions.watch(tables)

    def approximate_rows(self, table: int) -> int | None:
        """Return the number of a table's rows, if it exists. Any thread may call it, even during a cycle."""
        found = self._tables.get(table)
        return None if found is None else max(found.n_rows, 0)

    def defers_all(self, operations: Sequence[Entry]) -> bool:
        """Whether `execute_or_defer` would return at once, having deferred every operation."""
        plain: list[Operation] = []
        joins: list[JoinShape] = []
        for each in operations:
            if not isinstance(each, Operation):
                return False
            if isinstance(each.shape, JoinShape):
                joins.append(each.shape)
            else:
                plain.append(each)
        if self._to_compact or len(joins) > _INLINE_JOINS or any(each.copies for each in joins):
            return False
        long_shapes = self._long_shapes(plain)
        if not all(id(each.shape) in long_shapes for each in plain):
            return False
        tables = {each.shape.table for each in plain}.union(*(each.tables for each in joins))
        return not any(self._tables[table].needs_compaction for table in tables & self._tables.keys())

    def deferred(self) -> Sequence[PendingScan]:
        """Return the scans that are not released; see `DeferringEngine`."""
        return tuple(self._generations.pending)

    def _execute(
        self, operations: Sequence[Entry], cancelled: Cancelled | None, *, defers: bool
    ) -> list[Results]:
        reads = [
            x for x in operations if isinstance(x, (Operation, Operations)) and x.shape.kind is Kind.READ
        ]
        as_programs: Collection[int] = ()
        if 0 < len(reads) < len(operations):
            joining = self._chooser.joining_shapes(operations, self._sample)
            reads = [each for each in reads if id(each.shape) not in joining]
        if reads:
            is_alone = not operations[1:] and type(reads[0]) is Operation
            as_programs = self._chooser.program_shapes(
                reads,
                self._generations.pending,
                self._are_lookups,
                may_reuse=self._programs.resources.may_reuse,
                defers=defers,
                is_alone=is_alone,
            )
        if not as_programs:
            return self._execute_plain(operations, cancelled, defers=defers) if operations else []
        results: list[Results] = []
        plain, written, is_any_change = list[Entry](), set[int](), False
        builder = ResultBuilder(map(_SENDER, reads))
        batch = None if defers else program_reads.ProgramBatch(self._workers, self._run_cycles, bool)
        for entry in operations:
            if not isinstance(entry, (Operation, Operations)):
                plain.append(entry)
                is_any_change = True
            elif id(entry.shape) not in as_programs:
                plain.append(entry)
                written.update(() if entry.shape.kind is Kind.READ else (entry.shape.table,))
            else:
                tables = getattr(entry.shape, "tables", ())
                if is_any_change or not written.isdisjoint((entry.shape.table, *tables)):
                    results += self._execute_plain(plain, cancelled, defers=defers)
                    plain, written, is_any_change = [], set(), False
                for each in singles([entry]):
                    self._begin_program(each, batch, builder)
        results += self._execute_plain(plain, cancelled, defers=defers) if plain else ()
        self._executed = max(self._executed, last_position(reads[-1]))
        self._counters["cycles"] += 1
        if batch is not None:
            results += batch.run(cancelled, self._executed)
        return results + builder.take(self._executed)

    def _waiting_batch(self, prepared: PreparedShape) -> ProgramBatch:
        """Return the deferred batch that accepts a read."""
        shape = prepared if prepared.sharing is not None and prepared.work > program_reads.LONG_WORK else None
        for each in self._generations.pending:
            if not isinstance(each, program_reads.ProgramBatch) or each.is_started:
                continue
            if each.shape is shape and each.n_reads < BATCH_READS_MAX:
                return each
        batch = program_reads.ProgramBatch(self._workers, self._run_cycles, self._generations.remove, shape)
        self._generations.pending.append(batch)
        return batch

    def _begin_program(self, read: Operation, batch: ProgramBatch | None, builder: ResultBuilder) -> None:
        """Add a read to a batch, by default a deferred one, unless it is a refused join or reads a stamp."""
        shape = read.shape
        copies: TableStates
        tables: Sequence[int]
        floats = False
        if not isinstance(shape, JoinShape):
            known, copies, tables = self._shapes.find(shape, self._tables), {}, (shape.table,)
        else:
            try:
                if not shape.relation:
                    schemas = {x: self._tables[x].schema for x in shape.tables if x in self._tables}
                    builder.add(read.sender, read_stamp(read, schemas, self._versions.stamps))
                    return
                known = self._shapes.find(shape, self._tables)
                if isinstance(known.plan, Exception):
                    builder.fail_all(by_shape([read])[0][1], refusal_kind(known.plan), str(known.plan))
                    return
                assert isinstance(known.plan, JoinPlan)
                copies, tables = self._joins.admit(known.plan, read, self._ranges), shape.tables
            except (validate.StaleShape, StatementError, JoinRefusedError) as error:
                builder.fail_all(by_shape([read])[0][1], refusal_kind(error), str(error))
                return
            floats = (
                shape.floats and batch is None and not copies and coverage(read.scope, FULL_RING) == WHOLE
            )
            if not floats and self._is_overloaded():
                builder.fail_all(by_shape([read])[0][1], "read", JOINS_OVERLOADED)
                return
        for table in {*tables} & self._tables.keys() - self._programs.states.current.keys():
            self._tables[table].compact()
        prepared = known.prepare(self._tables, copies)
        batch = batch or self._waiting_batch(prepared)
        if floats:
            batch.add_floating(read, partial(self._begin_floating, prepared, read))
        else:
            batch.add(read, self._programs.begin(prepared, read, copies))

    def _begin_join(self, read: Operation, sink: RowSink) -> Execution:
        """Begin a join that passes its rows to a sink, or raise `StatementError`."""
        plan = (known := self._shapes.find(read.shape, self._tables)).plan
        if not isinstance(plan, JoinPlan):
            raise StatementError(str(plan))
        if plan.root.first_rows is not None:
            raise StatementError("a join that keeps the first rows of partitions cannot be read in pages")
        try:
            copies = self._joins.admit(plan, read, self._ranges)
        except (validate.StaleShape, JoinRefusedError) as error:
            raise StatementError(str(error)) from None
        return self._programs.begin(known.prepare(self._tables, copies), read, copies, sink)

    def _joined_columns(self, shape: JoinShape) -> Mapping[int, set[int]]:
        """Return the ids of the columns that a join reads, by table; none if it is not valid."""
        plan = self._shapes.find(shape, self._tables).plan
        return plan.stored if isinstance(plan, JoinPlan) else {}

    def _begin_floating(self, prepared: PreparedShape, read: Operation) -> tuple[Operation, Execution]:
        """Begin a join on the current state, whose position its result reports."""
        read = replace(read, position=max(read.position, self._executed))
        return read, self._programs.begin(prepared, read, {})

    def _is_overloaded(self) -> bool:
        states = self._programs.states
        if len(states.retired) <= _UNMEASURED_STATES:
            return False
        states.close_unused()
        return self._retained_bytes(states.retired) > self._programs.resources.bytes_max

    def _execute_plain(
        self, operations: Sequence[Entry], cancelled: Cancelled | None, *, defers: bool
    ) -> list[Results]:
        """Execute operations that do not run as programs."""
        results: list[Results] = []
        are_single = {*map(type, operations)} == {Operation}
        are_single = are_single and {MergeShape, CopyShape}.isdisjoint(map(type, map(_SHAPE, operations)))
        self._before_executing(operations)
        if self._to_compact:
            self._compact_table(self._to_compact.pop())
        slices: Iterable[tuple[Any, _LoadOutcomes]] = (
            [(operations, [])] if are_single else self._slices(operations)
        )
        for plain, load_outcomes in slices:
            if not (defers or self._generations.tracks_writes):
                results += self._execute_slice(plain, load_outcomes, cancelled).results(self._executed)
                continue
            results += self._execute_logged(plain, load_outcomes, cancelled, defers=defers)
        return results

    def _before_executing(self, operations: Sequence[Entry]) -> None:
        """Give the pins and programs that read the live tables their own state, before those are written."""
        if self._versions.current or self._versions.stamps:
            self._versions.before_executing(operations)
        if self._programs.states.current or self._programs.states.retired:
            self._programs.states.before_executing(operations)

    def limit_memory(self, n_bytes: int) -> None:
        """Limit the memory that one program can hold; 0 changes nothing."""
        resources = self._programs.resources
        bytes_max = min(resources.bytes_max, n_bytes or resources.bytes_max)
        read_bytes_max = n_bytes or resources.read_bytes_max
        self._programs.resources = resources._replace(bytes_max=bytes_max, read_bytes_max=read_bytes_max)
        resources.buffers.bytes_max = min(resources.buffers.bytes_max, bytes_max // _BUFFERS_SHARE)
        self._shapes.kept.bytes_max = min(self._shapes.kept.bytes_max, bytes_max)
        self.indexes.bytes_max = n_bytes // _INDEXES_SHARE or self.indexes.bytes_max

    def disable_reuse(self) -> None:
        """Let no read keep or reuse partial results. Call this before the first read."""
        self._programs.resources = self._programs.resources._replace(may_reuse=False)

    def use_pool(self, pool: Pool, *, keeps_join_limit: bool) -> None:
        """Reserve the memory of reads from a pool. It can replace the limit that `limit_memory` has set."""
        resources = self._programs.resources
        read_bytes_max = resources.read_bytes_max if keeps_join_limit else 1 << 62
        self._programs.resources = resources._replace(pool=pool, read_bytes_max=read_bytes_max)
        self._generations.pool = pool
        pool.add_cache(self._shapes.kept, is_cheap=True, is_lasting=True)
        pool.add_cache(resources.buffers, is_cheap=True)
        pool.add_cache(resources.memos)
        pool.add_cache(self.indexes)
        pool.add_cache(cache.RESULTS)

    def _execute_logged(
        self,
        entries: list[DataEntry],
        load_outcomes: _LoadOutcomes,
        cancelled: Cancelled | None,
        *,
        defers: bool,
    ) -> list[Results]:
        """Defer a slice's long reads, execute the rest, and log its writes in the open generations."""
        generations = self._generations
        long_shapes = self._long_shapes(entries) if defers else set()
        if long_shapes and CopyShape in map(type, map(_SHAPE, entries)):
            long_shapes = set()  # A generation cannot replay a copy.
        early = generations.prepare(entries, long_shapes)
        rest = [each for each in entries if id(each.shape) not in long_shapes]
        if not (rest or load_outcomes):
            generations.log(entries, long_shapes, early, (), 0, self._run_cycles)
            return []
        n_dirty = self._counters["dirty_rows"]
        builder = self._execute_slice(rest, load_outcomes, cancelled)
        n_dirty = self._counters["dirty_rows"] - n_dirty
        results, refused = builder.results(self._executed), builder.transactions.refused
        generations.log(as_executed(entries, results), long_shapes, early, refused, n_dirty, self._run_cycles)
        return results

    def _run_cycles(self, run: CycleRun, builder: ResultBuilder) -> Iterator[bool]:
        """Execute reads on a snapshot; see `generations.Runner`."""
        table, entries = run.source.table, run.entries
        self._count(run.n_reads)
        shapes = by_shape(entries)
        n_operations = sum(len(members) for _, members in shapes)
        groups = self._group(table, [each for each in shapes if each[0].kind is Kind.READ], builder)
        tables = {table.schema.id: table}
        members = [
            (self._shapes.find(each.plan.shape, tables).prepared, len(each.members)) for each in groups
        ]
        # The live table has reported the failures of the writes.
        unreported = ResultBuilder(each.sender for each in entries)
        groups += self._group(table, [each for each in shapes if each[0].kind is not Kind.READ], unreported)
        yield from self._reading_cycles().run(run, groups, n_operations, builder, may_wait=True)
        if run.spent_s is not None:
            executors.record_cycle(members, run.spent_s())

    def _reading_cycles(self) -> ReadingCycles:
        return ReadingCycles(self._evaluator, self._workers, self._block_rows, self._counters)

    def capture(self, tables: Collection[int]) -> None:
        """Record the changes of these tables; see `ChangeCapture`."""
        self._captured = frozenset(tables)

    def take_changes(self) -> list[Captured]:
        """Return the recorded changes; see `ChangeCapture`."""
        changes, self._changes = self._changes, []
        return changes

    def is_brief(self, operations: Sequence[Entry]) -> bool:
        """Whether a few operations should take only milliseconds, even with the most common constants."""
        n_bytes, sizes = 0.0, dict[int, float]()
        for each in operations:
            if not isinstance(each, Operation) or (
                each.shape.columns and not isinstance(each.parameters, Row)
            ):
                return False
            if id(each.shape) not in sizes:
                sizes[id(each.shape)] = self._bytes_max(each.shape)
            n_bytes += sizes[id(each.shape)]
        return n_bytes <= _BRIEF_BYTES and not self._to_compact

    def are_by_key(self, shapes: Iterable[Shape | None]) -> bool:
        """Whether statements only insert rows or name their keys, and no table is due for slow upkeep."""
        seen: list[ScanTable] = []
        for shape in shapes:
            table = None if shape is None else self._tables.get(shape.table)
            statement = None if shape is None or table is None else self._shapes.key_statement(shape, table)
            if table is None or statement is None or not statement.can_execute(table):
                return False
            if isinstance(statement, key_statements.KeyStatement) and statement.searches:
                may_scan = not statement.needs_index and table.n_stored <= _BRIEF_TABLE_ROWS
                if not (statement.is_served or may_scan):
                    return False
            if table not in seen:
                if table.staged or table.needs_upkeep:
                    return False
                seen += (table,)
        return not self._to_compact

    def _bytes_max(self, shape: Shape) -> float:
        table = self._tables.get(shape.table)
        if table is None or table.staged or isinstance(shape, JoinShape):
            return inf
        plan = self._plan(shape, table)
        if isinstance(plan, Exception) or not plan.is_simple:
            return inf
        width = 32 * len(plan.used) + sum(
            [table.dictionaries[c].longest for c in plan.used if c in table.dictionaries]
        )
        if plan.is_insert or plan.fixes_key:
            return inf if table.needs_upkeep else width
        if table.n_stored > _BRIEF_TABLE_ROWS:
            return inf
        sample = self._sample(table)
        share = min([sample.peak(each) for each in plan.comparisons if each.is_point], default=1.0)
        return max(width, 32) * share * table.n_stored

    def _slices(self, operations: Sequence[Entry]) -> Iterator[tuple[list[DataEntry], _LoadOutcomes]]:
        """Split a batch into slices that can share a cycle, and execute its load steps, merges and forks.

        Each slice comes with the outcomes of those before it. `Begin` and `Stage` do not end a slice, since
        no visible row depends on them. The caller must execute each slice before taking the next.
        """
        plain: list[DataEntry] = []
        load_outcomes: _LoadOutcomes = []
        for entry in operations:
            if isinstance(entry, Operation) and entry.step >= 0 and reads_other_table(entry.shape):
                if plain:
                    yield plain, load_outcomes
                    plain, load_outcomes = [], []
                load_outcomes.append((entry, self._write_from_table(entry)))
                continue
            if not isinstance(entry, LoadStep):
                plain.append(entry)
                continue
            if not isinstance(entry.work, (Begin, Stage)):
                if plain:
                    yield plain, load_outcomes
                    plain, load_outcomes = [], []
                self._generations.close_all()
            if deletion_of(entry.work) is not None:
                self.use_branches()
            load_outcomes.append((entry, self._loads.execute(entry)))
        if plain or load_outcomes:
            yield plain, load_outcomes

    def _write_from_table(self, write: Operation) -> Written | Failed:
        shape = write.shape
        assert isinstance(shape, MergeShape | CopyShape)
        self._before_change(shape.table)
        self._samples.pop(shape.table, None)
        self._survey.forget(shape.table)
        try:
            counts = self._merge(write, shape) if isinstance(shape, MergeShape) else self._fork(write, shape)
        except StatementError as error:
            return Failed(write.number, write.position, write.scope, "invalid", (), str(error))
        by_range = zip(self._ranges, counts, strict=True)
        return Written.of(write.number, write.position, [Count(x, n, 0) for x, n in by_range], write.step)

    def _fork(self, write: Operation, shape: CopyShape) -> list[int]:
        """Replace the rows of a table by those of another. No key range reports affected rows."""
        from crescando.engine.scan.branches.fork_changes import fork_changes
        from crescando.engine.scan.branches.forks import replace_rows

        if not {shape.table, shape.source} <= self._tables.keys():
            raise StatementError("a fork needs two tables")
        table, source = self._tables[shape.table], self._tables[shape.source]
        validate.validate_fork(shape, table.schema, source.schema)
        if shape.table in self._captured:
            self._changes += fork_changes(table, source, write.position, write.step)
        self.use_branches().close_table(shape.table)
        self._joins.forget()
        replace_rows(table, source, self._main_table(shape.table))
        return [0] * len(self._ranges)

    def _merge(self, merge: Operation, shape: MergeShape) -> list[int]:
        """Execute a merge, from its branch if it has one; return the written rows of each key range."""
        branch = self.use_branches().merge_branch(shape)
        recorder = ChangeRecorder(branch.table) if shape.table in self._captured else None
        self._counters["branch_commits"] += branch.is_prepared
        counts: list[int] = branch.apply(merge.position, merge.step, recorder).tolist()
        self._counters["dirty_rows"] += sum(counts)
        self._changes += recorder.captured() if recorder is not None else ()
        return counts

    def _execute_slice(
        self, operations: Sequence[DataEntry], load_outcomes: _LoadOutcomes, cancelled: Cancelled | None
    ) -> ResultBuilder:
        """Execute a slice on the live tables: by the fast paths if possible, otherwise in cycles."""
        builder = ResultBuilder(map(_SENDER, chain(operations, map(_FIRST, load_outcomes))))
        for step, outcome in load_outcomes:
            builder.add_load_step(step.sender, outcome)
            if isinstance(step, LoadStep) and (isinstance(step.work, Commit) or deletion_of(step.work)):
                self._survey.expire_samples()
        rest, n_operations, n_dirty = self._key_executor.execute(
            operations, self._tables, builder, self._captured
        )
        self._counters["dirty_rows"] += n_dirty
        if n_dirty:
            for sample in self._samples.values():
                sample.note_changed(n_dirty)
        if rest:
            n_operations += self._execute_cycles(rest, builder, cancelled)
        # A chunk that is staged late has an earlier log position than operations already executed.
        if operations:
            self._executed = max(self._executed, last_position(operations[-1]))
        if load_outcomes:
            self._executed = max(self._executed, load_outcomes[-1][0].position)
        self._count(n_operations)
        return builder

    def _execute_cycles(
        self, operations: Sequence[DataEntry], builder: ResultBuilder, cancelled: Cancelled | None
    ) -> int:
        """Run one cycle per table; return the number of operations."""
        work, n_operations = self._by_table(operations, builder)
        for table, groups in work:
            self._execute_on(table, groups, n_operations, builder, cancelled)
        return n_operations

    def try_writes(self, writes: Sequence[Operation], uncertain: Container[int]) -> Trial:
        """See `SpeculatingEngine.try_writes`. A large write is tried only if it is at the first position."""
        from crescando.engine.scan.write.trials import without_large

        self._before_executing(writes)
        try:
            return self._try(writes, uncertain, stops_at_large=writes[0].position < writes[-1].position)
        except splitting.LargeWritesFound as found:
            return self.try_writes(without_large(writes, found.indices.item(0)), uncertain)

    def _try(self, writes: Sequence[Operation], uncertain: Container[int], *, stops_at_large: bool) -> Trial:
        from crescando.engine.scan.cycle import Cycle
        from crescando.engine.scan.write.trials import try_large_write

        builder, evaluator = ResultBuilder(map(_SENDER, writes)), self._evaluator
        work, n_operations = self._by_table(writes, builder)
        is_uncertain, upto = np.array([x.position in uncertain for x in writes]), writes[-1].position
        with np.errstate(all="ignore"):
            for table, groups in work if self._ranges else ():
                table.compact()
                sample, reservation = self._sample(table), self._generations.pool.reservation()
                cycle = Cycle(table, groups, self._ranges, n_operations, evaluator, sample, reservation)
                try:
                    cycle.scan(
                        self._block_rows, self._workers, stops_at_large=stops_at_large or not writes[1:]
                    )
                    tally, n_certain = cycle.try_writes(is_uncertain)
                    if n_certain < len(writes):
                        upto = min(upto, writes[n_certain].position - 1)
                except splitting.LargeWritesFound:
                    if stops_at_large:
                        raise
                    tally = try_large_write(table, groups[0], n_operations, evaluator, sample)
                self._counters["rows_scanned"] += cycle.n_scanned
                for group in groups:
                    builder.add_writes(group, tally)
                if any(group.plan.shape.may_grow for group in groups):
                    table.n_changed += cycle.n_dirty + 1  # The strings of a failing write stay unused.
        return Trial(upto, self._ranges, rejections_of(builder.results(self._executed)))

    def _by_table(
        self, operations: Sequence[DataEntry], builder: ResultBuilder
    ) -> tuple[list[tuple[ScanTable, list[ShapeGroup]]], int]:
        """Return the groups of valid operations of each table, and the number of all operations."""
        by_table: dict[int, list[tuple[Shape, OperationArrays]]] = {}
        n_operations = 0
        for shape, members in by_shape(operations):
            if type(shape) is CopyShape:
                # It can run first, since its source is locked and its table is new.
                self._before_change(shape.table)
                self.use_branches().fill_copy(shape, members, self._main_table(shape.table), builder)
            else:
                by_table.setdefault(shape.table, []).append((shape, members))
            n_operations += len(members)
        work: list[tuple[ScanTable, list[ShapeGroup]]] = []
        for table_id, batches in by_table.items():
            table = self._tables.get(table_id)
            if table is None:
                for _, members in batches:
                    builder.fail_all(members, "schema", f"table {table_id} does not exist")
                continue
            work.append((table, self._group(table, batches, builder)))
        if refused := builder.transactions.refused:
            work = [(table, _without_refused(groups, refused)) for table, groups in work]
        return [(table, groups) for table, groups in work if groups], n_operations

    def _compact_table(self, table_id: int) -> None:
        """Compact a table after a change of key ranges, since no operation may come to trigger that."""
        table = self._tables.get(table_id)
        if table is not None:
            self._samples.pop(table_id, None)
            table.compact()
            if table.shares_dictionaries:
                self._to_compact.add(table_id)

    def reclaim(self, *, is_last_resort: bool = False) -> None:
        """Free the memory of deleted rows and unused strings; see `ReclaimingEngine`.

        A dictionary that a pin retains would exist twice after a rebuild, so only a last resort does that.
        """
        self._forget_programs()
        self._joins.forget()
        self.indexes.clear()
        for table in self._tables.values():
            if table.reclaim(is_last_resort=is_last_resort):
                for each in table, *table.relatives:
                    self._samples.pop(each.schema.id, None)

    def explain(self, shape: Shape, parameters: tuple[Any, ...]) -> Explained:
        """Return the plan of an operation; see `Engine.explain`."""
        table = self._tables.get(shape.table)
        if table is None:
            return Explained(fault=f"table {shape.table} does not exist")
        if isinstance(shape, JoinShape):
            return self._explain_join(shape, table, parameters)
        plan = self._plan(shape, table)
        if isinstance(plan, Exception):
            return Explained(fault=str(plan))
        try:
            validate.validate_parameters(shape, table.schema, parameters)
        except (validate.StaleShape, StatementError) as fault:
            return Explained(fault=str(fault))
        with np.errstate(all="ignore"):
            found = explain(table, plan, parameters, self._evaluator, self._block_rows)
        if not plan.is_read:
            return found
        reason = executors.reason_for_cycle(plan, table, is_long=self._chooser.is_long(shape), is_alone=True)
        if reason in (None, executors.SHORT):
            prepared = self._shapes.find(shape, self._tables).prepare(self._tables)
            with np.errstate(all="ignore"):
                program = self._programs.describe(prepared, parameters)
            if isinstance(program, str):
                reason = program
            else:
                found = replace(found, program=program.steps, listing=program.listing)
        if reason is None:
            return replace(
                found, executor="a prepared program; in a crowd of reads, a cycle", is_program=True
            )
        return replace(found, executor=f"a cycle, since {reason}")

    def _explain_join(self, shape: JoinShape, table: ScanTable, parameters: tuple[Any, ...]) -> Explained:
        found = Explained("join", table.schema.name, table.n_rows, kernels=kernels.active(), is_program=True)
        is_local = bool(shape.relation) and not shape.copies and _are_whole_ring(self._ranges)
        if not is_local or isinstance((known := self._shapes.find(shape, self._tables)).plan, Exception):
            return replace(found, listing=("no listing, since this process cannot run the join alone",))
        with np.errstate(all="ignore"):
            program = self._programs.describe(known.prepare(self._tables), parameters)
        if isinstance(program, str):
            return replace(found, listing=(f"no listing, since {program}",))
        return replace(found, program=program.steps, listing=program.listing)

    def digest(self, table: int, key_range: KeyRange) -> bytes:
        """Return an order-independent digest of the rows in a key range; see `Engine.digest`."""
        return digest_columns(self.export(table, key_range))

    def digest_loads(self, key_range: KeyRange) -> bytes:
        """Return a digest of the load records and staged rows; see `Engine.digest_loads`."""
        return self._loads.digest(key_range)

    def export(self, table: int, key_range: KeyRange) -> tuple[Column, ...]:
        """Return the rows in a key range as columns in schema order.

        Raises
        ------
        KeyError
            If the table does not exist.
        """
        from crescando.engine.storage.export import export_columns

        return export_columns(self._tables[table], key_range)

    def statistics(self) -> dict[str, int]:
        """Return counters: rows, bytes, cycles, operations, sharing, dirty and scanned rows, compactions.

        May be called from another thread during execution; the values are then approximate.
        """
        tables = list(self._tables.values())
        pins = self._pinned_versions()
        counted = [each for each in pins if not each.is_streamed]
        ranges = [each() for each in self._range_snapshots]
        # A current state has the arrays of its live table, and comparing those would take milliseconds.
        snapshots = [*counted, *ranges, *self._generations.snapshots, *self._programs.states.retired]
        indexes = self.indexes.sizes()
        return {
            "rows": sum(table.n_rows for table in tables),
            "staged_rows": sum(table.n_staged for table in tables),
            "loads": 0 if self._used_loads is None else self._used_loads.n_open,
            "bytes": sum(x.n_bytes - (x.borrowed_bytes if x.relatives else 0) for x in tables)
            + self._retained_bytes(snapshots)
            + (self.branches.n_bytes if self.branches else 0)
            + self._joins.kept_bytes
            + sum(indexes.values())
            + self._shapes.n_bytes
            + self._programs.n_bytes,
            "kept_bytes": self._shapes.kept.n_bytes,
            "indexes": len(indexes),
            "index_bytes": sum(indexes.values()),
            "index_builds": self.indexes.n_builds,
            "index_lookups": self.indexes.n_lookups,
            "pinned_bytes": self._retained_bytes(pins),
            "unused_bytes": sum(table.unused_bytes for table in tables),
            **self._counters,
            "compactions": sum(table.n_compactions for table in tables),
        }

    def _retained_bytes(
        self, snapshots: Iterable[ScanRangeSnapshot | ScanStoredImage | ScanVersion | TableSnapshot | None]
    ) -> int:
        """Return the memory that these snapshots retain and the live tables do not use."""
        kept: dict[int, int] = {}
        for snapshot in snapshots:
            if snapshot is not None:
                kept |= snapshot.array_bytes()
        if kept:
            for table in list(self._tables.values()):
                for array_id in table.array_ids():
                    kept.pop(array_id, None)
        return sum(kept.values())

    def _count(self, n_operations: int) -> None:
        counters = self._counters
        counters["cycles"] += 1
        counters["operations"] += n_operations
        counters["operations_per_scan_last"] = n_operations
        counters["operations_per_scan_max"] = max(counters["operations_per_scan_max"], n_operations)

    def _plan(self, shape: Shape, table: ScanTable) -> ShapePlan | Exception:
        """Return the plan of a statement on one table, or the error that rejects it."""
        plan = self._shapes.find(shape, {shape.table: table}).plan
        if isinstance(plan, ShapePlan):
            return plan
        return plan if isinstance(plan, Exception) else StatementError("a join cannot be read in parts")

    def _execute_on(
        self,
        table: ScanTable,
        groups: list[ShapeGroup],
        n_operations: int,
        builder: ResultBuilder,
        cancelled: Cancelled | None,
    ) -> None:
        """Execute a batch on one table: in one cycle, unless it has large writes or its reads do not fit."""
        if not self._ranges:
            from crescando.engine.scan.write.writer import WriteTally

            # Without key ranges there are no rows, but every operation still needs a result.
            empty_tally = WriteTally(n_operations, ())
            from crescando.engine.scan.read.collector import Collector

            for group in groups:
                if group.plan.is_read:
                    builder.add_reads(Collector(group, table.declared_ids, self._evaluator), self._workers)
                else:
                    builder.add_writes(group, empty_tally)
            return
        recorder = ChangeRecorder(table) if table.schema.id in self._captured else None
        parts = [(groups, False)]  # The next is the last.
        prepared = self.branches.find(groups) if table.n_branches and self.branches else {}
        if prepared:
            parts = [*reversed(splitting.split(groups, np.array(sorted(prepared))))]
        # NULL and ERROR rows hold arbitrary values, which would cause spurious warnings.
        with np.errstate(all="ignore"):
            while parts:
                groups, is_large = parts.pop()
                table.compact()
                sample = self._sample(table)
                if is_large:
                    branch = prepared.get(groups[0].order.item(0))
                    n_dirty = self._write_blocks(table, groups[0], n_operations, builder, recorder, branch)
                else:
                    try:
                        cycle = self._scanned(table, groups, n_operations, cancelled)
                    except splitting.LargeWritesFound as found:
                        parts += reversed(splitting.split(groups, found.indices))
                        continue
                    if cycle is None:
                        self._read_apart(table, groups, n_operations, builder, cancelled)
                        writes = [group for group in groups if not group.plan.is_read]
                        parts += [(writes, False)] if writes else []
                        continue
                    cycle.finish(builder, self._workers, recorder)
                    count_cycle(self._counters, cycle, groups)
                    n_dirty = cycle.n_dirty
                sample.note_changed(n_dirty)
                if any(group.plan.shape.may_grow or group.plan.shape.kind is Kind.DELETE for group in groups):
                    table.count_orphaning_write(n_dirty)
                self._counters["dirty_rows"] += n_dirty
        if recorder is not None:
            self._changes += recorder.captured()

    def _write_blocks(
        self,
        table: ScanTable,
        group: ShapeGroup,
        n_operations: int,
        builder: ResultBuilder,
        recorder: ChangeRecorder | None,
        branch: WriteBranch | None,
    ) -> int:
        """Apply a large write, from its branch if it has one; return about how many rows it changes."""
        from crescando.engine.scan.write.blocks import BlockWriter, WriteReport
        from crescando.engine.scan.write.trials import try_large_write
        from crescando.engine.scan.write.writer import WriteTally

        if group.members.step.item(0) == ATOMIC:
            tried = try_large_write(table, group, n_operations, self._evaluator, self._sample(table))
            if tried.rejecting().any():
                builder.add_writes(group, tried)
                return 0
        tally = WriteTally(n_operations, self._ranges)
        report = WriteReport(table, group, tally, recorder)
        if branch is not None:
            n_changed = branch.commit(report)
            self._counters["branch_commits"] += 1
        else:
            writer = BlockWriter(table, group, report, self._evaluator, self._sample(table))
            for block in writer.blocks(self._block_rows):
                writer.write(block)
            n_changed = writer.n_matched
            self._counters["rows_scanned"] += writer.n_scanned
        builder.add_writes(group, tally)
        if n_changed >= LARGE_ROWS:
            self._survey.forget(table.schema.id)
        return n_changed

    def _scanned(
        self, table: ScanTable, groups: list[ShapeGroup], n_operations: int, cancelled: Cancelled | None
    ) -> Cycle | None:
        """Return a cycle whose scan is complete, or None if its reads have stopped it. No row has changed."""
        n_reading, sample = sum([group.plan.is_read for group in groups]), self._sample(table)
        try:
            reservation = self._generations.pool.reservation()
            from crescando.engine.scan.cycle import Cycle

            cycle = Cycle(table, groups, self._ranges, n_operations, self._evaluator, sample, reservation)
            cycle.scan(self._block_rows, self._workers, cancelled)
            if n_reading and (n_bytes := cycle.held_bytes) > UNRESERVED_BYTES:
                cycle.reservation.grow(n_bytes, may_wait=False)
        except MemoryError, QueryMemoryError, cycle_guard.ReadsCancelled:
            if not n_reading:
                raise
            return None
        return cycle

    def _read_apart(
        self,
        table: ScanTable,
        groups: list[ShapeGroup],
        n_operations: int,
        builder: ResultBuilder,
        cancelled: Cancelled | None,
    ) -> None:
        """Answer the reads of a batch in as many cycles as their memory needs. No row changes."""
        source, reservation = SampledTable(table, self._sample(table)), self._generations.pool.reservation()
        run = CycleRun(source, (), 0, cancelled or tuple, bool, reservation)
        for _ in self._reading_cycles().run(run, groups, n_operations, builder, may_wait=False):
            pass

    def _sample(self, table: ScanTable) -> TableSample:
        """Return the table's cached sample, or a new one if that is stale."""
        sample = self._samples.get(table.schema.id)
        if sample is None or not sample.is_fresh():
            sample = self._samples[table.schema.id] = TableSample(table)
        return sample

    def _group(
        self, table: ScanTable, batches: list[tuple[Shape, OperationArrays]], builder: ResultBuilder
    ) -> list[ShapeGroup]:
        """Group operations by plan, and report the invalid ones as failed."""
        by_plan: dict[int, tuple[ShapePlan, list[OperationArrays]]] = {}
        for shape, members in batches:
            plan = self._plan(shape, table)
            if isinstance(plan, Exception):
                kind = "schema" if isinstance(plan, validate.StaleShape) else "invalid"
                builder.fail_all(members, kind, str(plan))
                continue
            by_plan.setdefault(id(plan), (plan, []))[1].append(members)
        groups = (self._make_group(table, plan, merge(parts), builder) for plan, parts in by_plan.values())
        return [group for group in groups if group is not None]

    def _make_group(
        self, table: ScanTable, plan: ShapePlan, members: OperationArrays, builder: ResultBuilder
    ) -> ShapeGroup | None:
        constants = Constants(members.parameters)
        if plan.is_insert or not constants.check(plan.parameters) or not _has_valid_limits(plan, constants):
            members = members.keep(_validate_each(plan, table, members, builder))
            if len(members) == 0:
                return None
            constants = Constants(members.parameters)
        if plan.is_insert or table.keeper is None or table.n_stored < index_keeper.INDEXED_ROWS_MIN:
            return ShapeGroup(plan, members, constants)
        known = self._shapes.find(plan.shape, {plan.shape.table: table})
        return ShapeGroup(plan, members, constants, known.lookup)


@lru_cache(maxsize=16)
def _are_whole_ring(ranges: tuple[KeyRange, ...]) -> bool:
    return bool(ranges) and coverage(ranges, FULL_RING) == WHOLE


def _without_refused(groups: list[ShapeGroup], refused: tuple[int, ...]) -> list[ShapeGroup]:
    """Remove the operations of the transactions at the `refused` log positions."""
    left = []
    for group in groups:
        members = group.members
        kept = (members.step < 0) | ~np.isin(members.position, refused)
        if kept.all():
            left.append(group)
        elif kept.any():
            left.append(group.keep(kept))
    return left


def _has_valid_limits(plan: ShapePlan, constants: Constants) -> bool:
    """Whether every operation's limit, if the shape has one, is neither NULL nor negative."""
    if plan.shape.limit is None:
        return True
    limits = constants.scalar(plan.shape.limit)
    return (limits.valid is None or bool(limits.valid.all())) and bool((limits.data >= 0).all())


def _validate_each(
    plan: ShapePlan, table: ScanTable, members: OperationArrays, builder: ResultBuilder
) -> Mask:
    """Return which operations have valid parameters, and report the others as failed."""
    is_valid = np.ones(len(members), np.bool_)
    for local, parameters in enumerate(members.rows()):
        try:
            validate.validate_parameters(plan.shape, table.schema, parameters)
        except (validate.StaleShape, StatementError) as fault:
            is_valid[local] = False
            kind = "schema" if isinstance(fault, validate.StaleShape) else "invalid"
            builder.fail(members, local, kind, str(fault))
    return is_valid


def create(workers: Workers) -> ScanEngine:
    """The factory of the engine plug-in ``scan``."""
    return ScanEngine(workers=workers)
