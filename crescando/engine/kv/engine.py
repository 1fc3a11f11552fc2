"""The reference engine: validates and executes operations, and groups results by sender.

Operations run one at a time in log order, without shared scans. `KvTable` executes them, and `KvLoads` the
steps of bulk loads. A storage process uses this engine as the plug-in ``kv``, or over a plug-in's `RowStore`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from itertools import groupby
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.compute.expressions.aggregate import accumulator_of
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.values import to_column
from crescando.compute.scalar.operators import canonical
from crescando.compute.statement.load_steps import LoadStep
from crescando.compute.statement.operations import Entry, last_position, singles
from crescando.compute.statement.owned_ranges import check_owned, checked_ranges
from crescando.compute.statement.shape import Column, Kind, Operation, Shape
from crescando.engine.base import (
    AccessPath,
    Cancelled,
    Engine,
    Explained,
    Failed,
    Partials,
    PinnedTables,
    Results,
    Rows,
    TransferChunk,
)
from crescando.engine.changes import Captured
from crescando.engine.digest import digest_columns
from crescando.engine.kv.range_snapshot import VALUE_BYTES, KvRangeSnapshot, import_chunk
from crescando.engine.plan import ShapePlan, make_plan
from crescando.engine.position_samples import PositionSample
from crescando.engine.table_versions import TableVersions
from crescando.engine.validate import StaleShape, validate_parameters
from crescando.engine.write_batches import WriteBatchFailures, atomic_units
from crescando.engine.write_results import Count, Written, join_written
from crescando.errors import InvariantError, StatementError
from crescando.schema import DataType, TableSchema
from crescando.types import KeyRange, ProcessId, Scope

if TYPE_CHECKING:
    from crescando.engine.kv.pinned import KvPin, KvVersion
    from crescando.engine.kv.rows import RowStore
    from crescando.engine.kv.table import KvTable, ReadError

_PLANS_MAX = 4_096

_COUNTERS = (
    "cycles",
    "operations",
    "operations_per_scan_max",
    "operations_per_scan_last",
    "dirty_rows",
    "rows_scanned",
)


class KvEngine:
    """The reference implementation of `Engine`, with one Python dict per table.

    Parameters
    ----------
    store : RowStore, optional
        Holds the row values for this engine alone. Keys and staged rows always stay in the process.
    """

    supports_global_keys = True
    """Whether its loads accept the partition ``REMOVALS``, and its change events have global keys."""

    supports_replace_where = True
    """Whether its loads apply a ``Deletion``."""

    def __init__(self, store: RowStore | None = None) -> None:
        from crescando.engine.kv.loads import KvLoads
        from crescando.engine.kv.pinned import KvVersion
        from crescando.engine.kv.rows import ExternalHeap, Heap

        self._heap = Heap() if store is None else ExternalHeap(store)
        self._ranges: tuple[KeyRange, ...] = ()
        self._tables: dict[int, KvTable] = {}
        self._plans: dict[tuple[bytes, int], ShapePlan | Exception] = {}
        self._counters = dict.fromkeys(_COUNTERS, 0)
        self._main: KvEngine | None = None  # For a shadow engine, the engine that created it.
        self._loads = KvLoads(self._tables)
        self._captured: frozenset[int] = frozenset()  # Tables whose changes are recorded.
        self._changes: list[Captured] = []
        self._versions = TableVersions[KvVersion]()

    def set_ranges(self, ranges: Sequence[KeyRange]) -> None:
        """Set the key ranges of this engine; see `Engine.set_ranges`."""
        self._versions.before_change()
        self._ranges = checked_ranges(ranges)
        for table in self._tables.values():
            table.set_ranges(self._ranges)
        self._loads.set_ranges(self._ranges)
        self._heap.flush()

    def shadow(self, ranges: Sequence[KeyRange]) -> KvEngine:
        """Return a shadow engine for additional key ranges; see `Engine.shadow`."""
        if self._main is not None:
            raise InvariantError("a shadow engine cannot create another shadow engine")
        other = KvEngine()
        other._main, other._heap = self, self._heap
        other.set_ranges(ranges)
        for table in self._tables.values():
            other.create_table(table.schema)
        return other

    def import_chunk(self, chunk: TransferChunk) -> None:
        """Import one chunk of another engine's range snapshot; see `Engine.import_chunk`."""
        if chunk.records is not None:
            self._loads.restore(chunk.records)
            return
        table = self._tables.get(chunk.table)
        if table is None:
            raise InvariantError(f"received a chunk of table {chunk.table}, which does not exist")
        if chunk.load:
            self._loads.import_chunk(chunk)
            return
        self._versions.before_change((chunk.table,))
        import_chunk(table, chunk)
        self._heap.flush()

    def adopt(self, other: Engine) -> None:
        """Take over the key ranges and rows of a shadow engine; see `Engine.adopt`."""
        if not isinstance(other, KvEngine) or other._main is not self:
            raise InvariantError("an engine can adopt only its own shadow engine")
        schemas, others = ({i: t.schema for i, t in each._tables.items()} for each in (self, other))
        if schemas != others:
            raise InvariantError("the shadow engine has not caught up: its tables or schemas differ")
        self._versions.adopt(other._versions)
        self._loads.merge(other._loads)
        self._ranges = checked_ranges(sorted((*self._ranges, *other._ranges)))
        for table_id, table in self._tables.items():
            table.adopt(other._tables[table_id], self._ranges)
        self._loads.set_ranges(self._ranges)
        other._tables, other._ranges, other._main = {}, (), None

    def image(self, scope: Scope) -> KvRangeSnapshot:
        """Take a range snapshot; see `Engine.image`."""
        check_owned(scope, self._ranges)
        return KvRangeSnapshot(self._tables.values(), scope, self._loads)

    def pin(self, tables: Sequence[int]) -> KvPin:
        """Pin the current state of whole tables; see `Engine.pin`."""

        from crescando.engine.kv.pinned import KvPin, KvVersion

        def create(table: int) -> KvVersion:
            return KvVersion(self._tables[table])

        acquire = self._versions.acquire
        return KvPin(self, {x: acquire(x, create) for x in dict.fromkeys(tables) if x in self._tables})

    def pin_staged(self, load: str, table: TableSchema, columns: Sequence[int], owned: Scope) -> PinnedTables:
        """See `Engine.pin_staged`."""
        from crescando.engine.staged_pins import pin_copy, staged_schema

        chunks = [rows.chunk(table, load) for _, name, rows in self._loads.snapshot(owned) if name == load]
        return pin_copy(KvEngine(), chunks, staged_schema(table, columns), owned)

    def _reader_of(self, tables: dict[int, KvTable]) -> KvEngine:
        """Return an engine that reads pinned tables, and shares this one's plans and counters."""
        reader = KvEngine()
        reader._tables, reader._plans, reader._counters = tables, self._plans, self._counters
        return reader

    def weigh(self, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes of key ranges; see `Engine.weigh`."""
        snapshot = KvRangeSnapshot(self._tables.values(), scope, self._loads)
        return snapshot.n_rows, snapshot.n_bytes

    def sample_positions(self, table: int, seed: int, is_thorough: bool) -> PositionSample:
        """Yield some partition keys of a table with their ring positions; see `position_samples`."""
        if table in self._tables and self._tables[table].schema.partition_key:
            yield from self._tables[table].sample_positions(seed, is_thorough)

    def create_table(self, schema: TableSchema) -> None:
        """Create an empty table; see `Engine.create_table`."""
        from crescando.engine.kv.table import KvTable

        if schema.id in self._tables:
            raise InvariantError(f"table {schema.id} already exists")
        self._tables[schema.id] = KvTable(schema, self._ranges, self._heap)

    def drop_table(self, table: int) -> None:
        """Drop a table and free its rows."""
        self._versions.before_change((table,))
        self._tables.pop(table, None)
        self._loads.table_changed(table)
        self._heap.flush()

    def alter_table(self, schema: TableSchema) -> None:
        """Apply a new schema to a table; see `Engine.alter_table`."""
        self._versions.before_change((schema.id,))
        self._tables[schema.id].alter(schema)
        self._loads.table_changed(schema.id)
        self._heap.flush()

    def execute(self, entries: Sequence[Entry], cancelled: Cancelled | None = None) -> list[Results]:
        """Execute operations in log order; see `Engine.execute`."""
        if not entries:
            return []
        if self._versions.current:
            self._versions.before_executing(entries)
        builders: dict[ProcessId, _ResultBuilder] = {}
        n_operations = 0
        for is_load, group in groupby(entries, lambda entry: isinstance(entry, LoadStep)):
            if is_load:
                for step in group:
                    assert isinstance(step, LoadStep)
                    builders.setdefault(step.sender, _ResultBuilder()).add_load_step(
                        self._loads.execute(step)
                    )
                continue
            operations = singles(entry for entry in group if not isinstance(entry, LoadStep))
            n_operations += len(operations)
            for unit in atomic_units(operations):
                self._execute_unit(unit, builders, cancelled)
        self._count(n_operations)
        self._heap.flush()
        executed = last_position(entries[-1])
        return [builder.results(sender, executed) for sender, builder in builders.items()]

    def capture(self, tables: Collection[int]) -> None:
        """Record the changes of these tables; see `ChangeCapture`."""
        self._captured = frozenset(tables)

    def take_changes(self) -> list[Captured]:
        """Return the recorded changes; see `ChangeCapture`."""
        changes, self._changes = self._changes, []
        return changes

    def _execute_unit(
        self,
        unit: Sequence[Operation],
        builders: dict[ProcessId, _ResultBuilder],
        cancelled: Cancelled | None,
    ) -> None:
        """Execute one operation or write batch, unless it is a cancelled read or any part is invalid."""
        sender, first = unit[0].sender, unit[0]
        if first.shape.kind is Kind.READ and cancelled and (sender, first.number) in cancelled():
            return
        builder = builders.setdefault(sender, _ResultBuilder())
        for operation, plan in zip(unit, self._plans_of(unit, builder), strict=False):
            self._execute(operation, plan, builder)

    def explain(self, shape: Shape, parameters: tuple[Any, ...]) -> Explained:
        """Return the plan of an operation; see `Engine.explain`."""
        table = self._tables.get(shape.table)
        if table is None:
            return Explained(fault=f"table {shape.table} does not exist")
        path = AccessPath("every row, one by one", "scan", 1.0)
        return Explained(shape.kind.value, table.schema.name, len(table), 1, (path,), "python")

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
        found = self._tables[table]
        rows = [row.values for row in found.rows_in((key_range,))]
        return tuple(
            _column(column.type, [values[index] for values in rows])
            for index, column in enumerate(found.schema.columns)
        )

    def statistics(self) -> dict[str, int]:
        """Return counters: rows, estimated bytes, cycles, operations, rows written and rows scanned."""
        from crescando.engine.kv.rows import ExternalHeap

        tables = list(self._tables.values())
        pinned = sum(version.n_bytes for version in self._versions.pinned())
        if isinstance(self._heap, ExternalHeap):
            # The main engine reports the heap that it shares with its shadows.
            stored = self._heap.n_bytes if self._main is None else 0
        else:
            stored = VALUE_BYTES * sum(len(table) * len(table.schema.columns) for table in tables)
        return {
            "rows": sum(map(len, tables)),
            "staged_rows": self._loads.n_rows,
            "loads": self._loads.n_open,
            "bytes": VALUE_BYTES * self._loads.n_values + stored + pinned,
            "pinned_bytes": pinned,
            **self._counters,
            "compactions": 0,
        }

    def reclaim(self) -> None:
        """Free the rows of closed pins and discarded shadow engines."""
        self._heap.flush()

    def _count(self, n_operations: int) -> None:
        counters = self._counters
        counters["cycles"] += 1
        counters["operations"] += n_operations
        counters["operations_per_scan_last"] = n_operations
        counters["operations_per_scan_max"] = max(counters["operations_per_scan_max"], n_operations)

    def _plans_of(self, unit: Sequence[Operation], builder: _ResultBuilder) -> list[ShapePlan]:
        """Return a plan per operation, or an empty list if any of them is invalid."""
        plans = []
        for operation in unit:
            plan = self._plan_of(operation, builder)
            if plan is None:
                return []
            plans.append(plan)
        return plans

    def _plan_of(self, operation: Operation, builder: _ResultBuilder) -> ShapePlan | None:
        """Return an operation's plan, or record its failure in `builder` and return None."""
        table = self._tables.get(operation.shape.table)
        if table is None:
            builder.fail(operation, "schema", f"table {operation.shape.table} does not exist")
            return None
        plan = self._plan(operation.shape, table.schema)
        if not isinstance(plan, ShapePlan):
            builder.refuse(operation, plan)
            return None
        try:
            validate_parameters(plan.shape, table.schema, operation.parameters)
        except (StaleShape, StatementError) as error:
            builder.refuse(operation, error)
            return None
        return plan

    def _execute(self, operation: Operation, plan: ShapePlan, builder: _ResultBuilder) -> None:
        table = self._tables[operation.shape.table]
        self._counters["rows_scanned"] += len(table)
        if plan.is_read:
            builder.add_read(plan, operation, table.read(plan, operation))
            return
        tally = table.write(plan, operation)
        self._counters["dirty_rows"] += tally.n_affected
        builder.add_write(operation, tally.counts())
        if tally.n_affected and operation.shape.table in self._captured:
            self._changes.append(tally.captured(operation.position))

    def _plan(self, shape: Shape, schema: TableSchema) -> ShapePlan | Exception:
        """Return the cached plan of a shape, or the exception that planning raised."""
        key = shape.encode(), schema.version
        found = self._plans.get(key)
        if found is None:
            try:
                found = make_plan(shape, schema)
            except (StaleShape, StatementError) as error:
                found = error
            if len(self._plans) >= _PLANS_MAX:
                self._plans.clear()
            self._plans[key] = found
        return found


class _ResultBuilder:
    """Collects the results of one execution for one sender."""

    def __init__(self) -> None:
        self._batch_failures = WriteBatchFailures()
        self._written: list[Written] = []
        self._failed: list[Failed] = []
        self._partials: list[Partials] = []
        self._reads: dict[int, tuple[ShapePlan, list[tuple[Operation, list[list[Any]]]]]] = {}

    def fail(self, operation: Operation, kind: str, message: str, key: tuple[Any, ...] = ()) -> None:
        failed = Failed(operation.number, operation.position, operation.scope, kind, key, message)
        if operation.step >= 0:
            self._batch_failures.refuse(operation.sender, operation.step, failed)
        else:
            self._failed.append(failed)

    def add_write(self, operation: Operation, counts: tuple[Count, ...]) -> None:
        step = max(operation.step, 0)
        self._written.append(Written.of(operation.number, operation.position, counts, step))

    def add_load_step(self, outcome: Written | Failed) -> None:
        if isinstance(outcome, Failed):
            self._failed.append(outcome)
        else:
            self._written.append(outcome)

    def refuse(self, operation: Operation, error: Exception) -> None:
        self.fail(operation, "schema" if isinstance(error, StaleShape) else "invalid", str(error))

    def add_read(self, plan: ShapePlan, operation: Operation, found: list[list[Any]] | ReadError) -> None:
        from crescando.engine.kv.table import ReadError

        if isinstance(found, ReadError):
            self.fail(operation, "read", found.cause.message, found.key)
        elif plan.shape.is_grouped:
            self._partials.append(_partials(plan.shape, operation, found))
        else:
            self._reads.setdefault(id(plan), (plan, []))[1].append((operation, found))

    def results(self, sender: ProcessId, executed: int) -> Results:
        return Results(
            process=ProcessId("", ""),
            to=sender,
            executed=executed,
            rows=tuple(_rows(plan.shape, reads) for plan, reads in self._reads.values()),
            partials=tuple(self._partials),
            written=(join_written(self._written),) if self._written else (),
            failed=(*self._failed, *(failed for _, failed in self._batch_failures.failures())),
        )


def _partials(shape: Shape, operation: Operation, found: list[list[Any]]) -> Partials:
    """Group the rows of one read and compute its partial aggregates."""
    n_keys = len(shape.group_by)
    numbers: dict[tuple[Any, ...], int] = {}
    keys: list[list[Any]] = []
    groups = []
    for values in found:
        identity = tuple(map(canonical, values[:n_keys]))
        if identity not in numbers:
            numbers[identity] = len(numbers)
            keys.append(values[:n_keys])
        groups.append(numbers[identity])
    n_groups = len(numbers) if n_keys else 1
    states = []
    for index, aggregate in enumerate(shape.aggregates, n_keys):
        accumulator = accumulator_of(aggregate)
        value = None
        if aggregate.term is not None:
            value = as_value([values[index] for values in found], aggregate.term.type)
        accumulator.add(np.array(groups, np.int64), n_groups, value)
        states.append(accumulator.states())
    return Partials(
        number=np.array([operation.number]),
        position=np.array([operation.position]),
        scope=np.zeros(1, np.int64),
        scopes=(operation.scope,),
        offsets=np.array([0, n_groups]),
        keys=tuple(
            _column(term.type, [key[index] for key in keys]) for index, term in enumerate(shape.group_by)
        ),
        states=tuple(states),
    )


def _rows(shape: Shape, reads: list[tuple[Operation, list[list[Any]]]]) -> Rows:
    """Concatenate the results of reads that share a shape."""
    operations = [operation for operation, _ in reads]
    numbers: dict[Any, int] = {}
    scope = [numbers.setdefault(operation.scope, len(numbers)) for operation in operations]
    offsets = np.zeros(len(reads) + 1, np.int64)
    np.cumsum([len(found) for _, found in reads], out=offsets[1:])
    rows = [values for _, found in reads for values in found]
    return Rows(
        number=np.array([operation.number for operation in operations], np.int64),
        position=np.array([operation.position for operation in operations], np.int64),
        scope=np.array(scope, np.int64),
        scopes=tuple(numbers),
        offsets=offsets,
        names=tuple(projection.name for projection in shape.projections),
        columns=tuple(
            _column(projection.term.type, [values[index] for values in rows])
            for index, projection in enumerate(shape.projections)
        ),
    )


def _column(kind: DataType, values: list[Any]) -> Column:
    return to_column(as_value(values, kind))


def create(workers: object) -> KvEngine:
    """The factory of the engine plug-in ``kv``."""
    return KvEngine()
