"""Pinned snapshots of the reference engine, and paged reads from them.

A pin copies each table's dict and shares the immutable rows. A read buffers its whole result, grouped into
the equal-width sub-ranges (*strips*) of `engine.pinned_reads`, and returns it a page at a time.
"""

from collections.abc import Sequence
from typing import Any, Protocol

from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.values import to_column
from crescando.compute.statement.operations import DataEntry
from crescando.compute.statement.shape import Operation, Shape
from crescando.engine.base import Cancelled, Engine, ReadFault, Results, Strips
from crescando.engine.kv.range_snapshot import VALUE_BYTES
from crescando.engine.kv.table import KvTable, ReadError
from crescando.engine.pinned_reads import NO_SENDER, check_pinned_read, subrange_of
from crescando.engine.plan import ShapePlan
from crescando.engine.table_versions import TableVersion, TableVersions
from crescando.errors import StatementError
from crescando.schema import TableSchema
from crescando.types import KeyRange, Scope


class KvVersion(TableVersion):
    """A version of a table. `table` is the live one until that changes."""

    def __init__(self, live: KvTable) -> None:
        self.table = live
        self._is_frozen = False

    @property
    def n_bytes(self) -> int:
        """Approximate size of the retained rows, including those shared with the live table."""
        return VALUE_BYTES * len(self.table) if self._is_frozen else 0

    def freeze(self) -> None:
        if not self._is_frozen:
            self.table, self._is_frozen = self.table.snapshot(), True

    def close(self) -> None:
        self.table = KvTable(self.table.schema, ())


class KvPinSource(Protocol):
    """What a pin uses of the engine that created it."""

    _versions: TableVersions[KvVersion]

    def _plan(self, shape: Shape, schema: TableSchema) -> ShapePlan | Exception: ...

    def _reader_of(self, tables: dict[int, KvTable]) -> Engine: ...


class KvPin:
    """Whole tables at one log position; implements `engine.base.PinnedTables` and `PinnedQueries`."""

    def __init__(self, engine: KvPinSource, versions: dict[int, KvVersion]) -> None:
        self._engine, self._versions = engine, versions
        self.schemas: tuple[TableSchema, ...] = tuple(each.table.schema for each in versions.values())

    @property
    def n_bytes(self) -> int:
        """Approximate size of the retained rows, including those shared with the live tables."""
        return sum(each.n_bytes for each in self._versions.values())

    def execute(self, reads: Sequence[DataEntry], cancelled: Cancelled | None = None) -> list[Results]:
        """Execute reads; see `PinnedQueries`."""
        tables = {table: version.table for table, version in self._versions.items()}
        return self._engine._reader_of(tables).execute(reads, cancelled)

    def weigh(self, table: int, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes of a table in a scope."""
        pinned = self._versions[table].table
        n_rows = sum(1 for _ in pinned.rows_in(scope))
        return n_rows, n_rows * VALUE_BYTES * len(pinned.schema.columns)

    def read(
        self, shape: Shape, parameters: tuple[Any, ...], key_range: KeyRange, n_strips: int
    ) -> KvPinnedRead:
        """Start a read of a key range, split into `n_strips` sub-ranges."""
        version = self._versions.get(shape.table)
        if version is None:
            raise StatementError(f"table {shape.table} is not pinned")
        version.freeze()  # The read outlasts this call.
        table = version.table
        planned = self._engine._plan(shape, table.schema)
        plan = check_pinned_read(shape, parameters, table.schema, planned, key_range, n_strips)
        operation = Operation(0, NO_SENDER, 0, shape, parameters, (key_range,))
        return KvPinnedRead(table, plan, operation, n_strips)

    def close(self) -> None:
        """Release the rows."""
        versions, self._versions = self._versions, {}
        for table, version in versions.items():
            self._engine._versions.release(table, version)


class KvPinnedRead:
    """A read of one key range of a pinned table; implements `engine.base.PinnedRead`."""

    def __init__(self, table: KvTable, plan: ShapePlan, operation: Operation, n_subranges: int) -> None:
        self._table = table
        self._plan = plan
        self._operation = operation
        self._n_subranges = n_subranges
        self._fault: ReadFault | None = None
        self._subranges: list[list[list[Any]]] | None = None

    @property
    def n_bytes(self) -> int:
        """Approximate size of the buffered result."""
        return 0 if self._subranges is None else sum(VALUE_BYTES * len(rows) for rows in self._subranges)

    def look(self) -> bool:
        """Scan the whole range and group the rows by sub-range; return True, meaning the scan is complete."""
        if self._subranges is None:
            found = self._table.read_with_positions(self._plan, self._operation)
            self._subranges = [[] for _ in range(self._n_subranges)]
            if isinstance(found, ReadError):
                self._fault = ReadFault(found.key, found.cause.message)
            else:
                (key_range,) = self._operation.scope
                for position, values in found:
                    self._subranges[subrange_of(position, key_range, self._n_subranges)].append(values)
        return True

    def give(self, strip: int, offset: int, bytes_max: int) -> Strips | ReadFault:
        """Return the page that starts at row `offset` of sub-range `strip`, and where the next one starts.

        Call `look` first. A page ends within its sub-range; after the last one, the next strip is `n_strips`.
        """
        if self._fault is not None:
            return self._fault
        assert self._subranges is not None
        projections = self._plan.shape.projections
        n_rows_max = max(bytes_max // (VALUE_BYTES * len(projections)), 1)
        rows: Sequence[list[Any]] = []
        if strip < self._n_subranges:
            rows = self._subranges[strip][offset : offset + n_rows_max]
            end = offset + n_rows_max
            strip, offset = (strip, end) if end < len(self._subranges[strip]) else (strip + 1, 0)
        columns = tuple(
            to_column(as_value([values[index] for values in rows], projection.term.type))
            for index, projection in enumerate(projections)
        )
        return Strips(tuple(projection.name for projection in projections), columns, strip, offset)
