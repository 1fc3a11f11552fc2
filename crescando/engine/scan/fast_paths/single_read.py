"""Execute a selective read that is alone in its batch, without the fixed cost of a cycle.

`ScanEngine` calls `qualifies` and `try_read`. Comparisons run most selective first, by the table sample. Only
plain columns and comparisons qualify, so no row can fail. Invalid parameters, partly covered key ranges and
large results are left to the cycle.
"""

from __future__ import annotations

import numpy as np

from crescando.engine import kernels
from crescando.engine.base import Rows
from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.values import Value, empty, to_column
from crescando.engine.kernels.comparing import COMPARE, sweep
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match.comparisons import encoded
from crescando.engine.scan.match.extents import ZoneMap
from crescando.engine.scan.match.matcher import POINT_BLOCK_ROWS
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.scan.read import cutoffs
from crescando.engine.scan.read.cutoffs import Comparison
from crescando.engine.scan.read.leading import first_key
from crescando.engine.scan.read.paging import fit_one_page
from crescando.engine.scan.read.rowset import AllRows, TopRows
from crescando.engine.statement.owned_ranges import PART, WHOLE, coverage
from crescando.engine.statement.shape import ColumnRef, Operation, Shape
from crescando.engine.storage.scattered import ScatteredRows
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable

ROWS_MAX = 4_096
"""With more matches than this, the fixed cost of a cycle matters little."""

CANDIDATES_PER_ROW = 8
"""A read with a limit may have this many times more matches, since it fetches only their first sort key."""

SCANNED_ROWS_MAX = 1 << 20
"""More rows in the selected zones need the cycle's threads and cancellation."""

_SOLE_OPERATION: I64 = np.zeros(1, np.int64)

_BlockRows = list[tuple[Block, I64]]


def qualifies(plan: ShapePlan, table: ScanTable) -> bool:
    """Whether `try_read` may be called."""
    shape = plan.shape
    return (
        plan.is_read
        and not (plan.residual or plan.fixes_key or shape.is_grouped)
        and (bool(plan.comparisons) or shape.limit is not None)
        and {type(each.term) for each in shape.projections} == {ColumnRef}
        and any(table.segments)
    )


def try_read(
    plan: ShapePlan,
    table: ScanTable,
    sample: TableSample,
    operation: Operation,
    counters: dict[str, int] | None = None,
) -> Rows | None:
    """Return the result of a read that `qualifies`, or None if it needs a cycle.

    It adds to ``rows_scanned`` in the engine's `counters`.
    """
    shape, constants = plan.shape, Constants([[operation.parameters]])
    covers = [coverage(operation.scope, key_range) for key_range in table.ranges]
    if PART in covers or not constants.check(plan.parameters):
        return None
    limit = ROWS_MAX if shape.limit is None else operation.parameters[shape.limit.index]
    if limit is None or not 0 < limit <= ROWS_MAX:
        return None
    search = _Search(ZoneMap(table, sample), covers)
    comparisons = cutoffs.comparisons_of(plan, search.zone_map, constants)
    found = (
        search.matching(comparisons, ROWS_MAX)
        if shape.limit is None
        else search.leading(plan, comparisons, limit)
    )
    if found is None:
        return None
    values = _outputs(shape, found, limit)
    if values is None:
        return None
    n_rows = len(values[0].data)
    if not fit_one_page(values, n_rows):
        return None
    if counters is not None:
        counters["rows_scanned"] += search.n_scanned
    head = np.array((operation.number, operation.position, 0, 0, n_rows), np.int64)
    names, columns = tuple([each.name for each in shape.projections]), tuple(map(to_column, values))
    return Rows(head[:1], head[1:2], head[2:3], (operation.scope,), head[3:], names, columns)


def _outputs(shape: Shape, found: _BlockRows, limit: int) -> list[Value] | None:
    """Return the result's columns, or None if many rows tie in the first sort column."""
    terms = [each.term for each in shape.projections if isinstance(each.term, ColumnRef)]
    if not found:
        return [empty(term.type) for term in terms]
    if shape.limit is None:
        sink = AllRows(terms)
        for block, rows in found:
            sink.add(np.zeros(len(rows), np.int64), [None] * len(terms), block, rows)
        return sink.lay_out(_SOLE_OPERATION, 1)[1]
    source, top = ScatteredRows(found), TopRows(terms, shape.order, np.array([limit]))
    (column, is_descending), reads = top.sort_columns[0], np.zeros(source.n_rows, np.int64)
    kept = top.within_limits(reads, first_key(source.column(column), is_descending))
    if len(kept) > ROWS_MAX:
        return None
    top.add(reads[: len(kept)], [source.take(term.column, kept) for term in terms])
    return top.lay_out(_SOLE_OPERATION, 1)[1]


class _Search:
    """Finds live rows in the key ranges that `covers` marks as whole."""

    def __init__(self, zone_map: ZoneMap, covers: list[int]) -> None:
        self.zone_map, self._covers = zone_map, covers
        self.n_scanned = 0

    def leading(self, plan: ShapePlan, comparisons: list[Comparison], limit: int) -> _BlockRows | None:
        """Like `matching`, but rows that cannot be among the first `limit` may be missing."""
        sort, n_max = cutoffs.first_sort(plan.shape), CANDIDATES_PER_ROW * ROWS_MAX
        if sort and not cutoffs.may_lead_with_nulls(plan, self.zone_map.table, sort, has_writes=False):
            attempt = 0
            while (key := cutoffs.guess(self.zone_map, sort, comparisons, limit, attempt)) is not None:
                low, high = (key, int(KEY_MAX)) if sort.is_descending else (int(KEY_MIN), key)
                found = self.matching([Comparison(0, sort.column.column, low, high), *comparisons], n_max)
                if found is None or sum([len(rows) for _, rows in found]) >= limit:
                    return found
                attempt += 1
        return self.matching(comparisons, n_max) if comparisons else None

    def matching(self, comparisons: list[Comparison], n_max: int) -> _BlockRows | None:
        """Return the rows that pass all comparisons; None if they are many or a column must be decoded."""
        zone_map, sample = self.zone_map, self.zone_map.sample
        expected, tested, program = float(zone_map.n_stored), list[int](), list[tuple[int, ...]]()
        for slot, (n_sampled, column, low, high) in enumerate(sorted(comparisons)):
            if low > high:
                return []
            # In a large table, a single sampled row says little.
            expected *= max(n_sampled - 1, 0) / max(sample.n_rows, 1)
            tested.append(column)
            program.append((slot, low, high, COMPARE))
        if expected > n_max:
            return None
        selected = cutoffs.zones_of(zone_map, comparisons)
        self.n_scanned += zone_map.n_rows(selected)
        if self.n_scanned > SCANNED_ROWS_MAX:
            return None
        starts, entries = np.array((0, len(program)), np.int64), np.array(program, np.int64)
        kernel, found, n_found = kernels.selected(sweep), [], 0
        for block in zone_map.runs(selected, POINT_BLOCK_ROWS):
            if self._covers[block.segment.range_index] != WHOLE:
                continue
            columns, live = [encoded(block, column) for column in tested], block.live()
            if None in columns:
                return None
            zones = None if selected is None else sample.zones_of(block, tested)
            for rows, _ in kernel(columns, block.n_rows, starts, entries, _SOLE_OPERATION, n_max, zones):
                found.append((block, rows if live is None else rows[live[rows]]))
                n_found += len(rows)
                if n_found > n_max:
                    return None
        return found
