"""Pin the staged rows of a bulk load, without copying them; see `engine.staged_pins`."""

from typing import Any

from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.owned_ranges import NONE, coverage
from crescando.compute.statement.shape import Operation, Shape
from crescando.engine.pinned_reads import NO_SENDER, check_pinned_read
from crescando.engine.plan import make_plan
from crescando.engine.scan.bulk.pinned import ScanPinnedRead
from crescando.engine.staged_pins import order_ids
from crescando.engine.storage.segment import Segment, SegmentSnapshot
from crescando.engine.storage.table import ScanTable, StagedRows
from crescando.engine.validate import StaleShape
from crescando.errors import StatementError
from crescando.schema import TableSchema
from crescando.types import KeyRange, Scope


class ScanStagedPin:
    """The rows of all attempts, or none if `staged` is None; see `engine.base.PinnedTables`."""

    def __init__(
        self, staged: StagedRows | None, schema: TableSchema, ranges: Scope, evaluator: Evaluator
    ) -> None:
        self.schemas, self._evaluator = (schema,), evaluator
        self._table = table = ScanTable(schema, ranges)
        self._snapshots: list[SegmentSnapshot] = []
        if staged is None:
            return
        table.dictionaries.update({each: staged.dictionaries[each] for each in table.dictionaries})
        for segment in (each for each in staged.all_segments() if each.n_rows):
            self._snapshots.append(snapshot := segment.snapshot())
            frozen = Segment.from_snapshot(snapshot, segment.range_index, segment.string_columns.copy())
            frozen.data = snapshot.data | {new: snapshot.data[old] for old, new in order_ids(schema).items()}
            table.segments[segment.range_index].append(frozen)

    def weigh(self, table: int, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes of some key ranges."""
        return self._table.estimate_size(scope)

    def read(
        self, shape: Shape, parameters: tuple[Any, ...], key_range: KeyRange, n_strips: int
    ) -> ScanPinnedRead:
        """Validate and start a read of one key range."""
        table = self._table
        try:
            planned = make_plan(shape, table.schema)
        except StaleShape as error:
            raise StatementError(str(error)) from error
        plan = check_pinned_read(shape, parameters, table.schema, planned, key_range, n_strips)
        parts = [
            (segment, owned)
            for owned, segments in zip(table.ranges, table.segments, strict=True)
            if coverage((key_range,), owned) != NONE
            for segment in segments
        ]
        operation = Operation(0, NO_SENDER, 0, shape, parameters, (key_range,))
        return ScanPinnedRead(table, parts, plan, operation, n_strips, self._evaluator)

    def close(self) -> None:
        """Release the rows."""
        self._table = ScanTable(self._table.schema, ())
        while self._snapshots:
            self._snapshots.pop().close()
