"""Execute a selective read that is alone in its batch, without the fixed cost of a cycle.

`ScanEngine` calls `qualifies` and `try_read`. Comparisons run most selective first, by the table sample. Only
plain columns and comparisons qualify, so no row can fail. Invalid parameters, partly covered key ranges and
large results are left to the cycle.
"""

from __future__ import annotations

import numpy as np

from crescando.engine import kernels
from crescando.engine.base import Rows
from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN, order_keys
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.values import empty, to_column
from crescando.engine.kernels.comparing import COMPARE, sweep
from crescando.engine.plan import ColumnPath, ShapePlan
from crescando.engine.scan.match.comparisons import encoded, intervals
from crescando.engine.scan.match.matcher import POINT_BLOCK_ROWS
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.scan.read.paging import fit_one_page
from crescando.engine.scan.read.rowset import AllRows, TopRows
from crescando.engine.statement.owned_ranges import PART, WHOLE, coverage
from crescando.engine.statement.shape import ColumnRef, Operation
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable

ROWS_MAX = 4_096
"""With more matches than this, the fixed cost of a cycle matters little."""

_SOLE_OPERATION: I64 = np.zeros(1, np.int64)

_Test = tuple[int, int, int, int]
"""A comparison as (sampled rows that pass, column id, lowest key, highest key)."""

_BlockRows = list[tuple[Block, I64]]


def qualifies(plan: ShapePlan, table: ScanTable) -> bool:
    """Whether `try_read` may be called. Larger tables need the cycle's threads and cancellation."""
    shape = plan.shape
    return (
        plan.is_read
        and not (plan.residual or plan.fixes_key or shape.is_grouped)
        and (bool(plan.comparisons) or shape.limit is not None)
        and {type(each.term) for each in shape.projections} == {ColumnRef}
        and 0 < table.n_stored <= POINT_BLOCK_ROWS
    )


def try_read(plan: ShapePlan, table: ScanTable, sample: TableSample, operation: Operation) -> Rows | None:
    """Return the result of a read that `qualifies`, or None if it needs a cycle."""
    shape, constants = plan.shape, Constants([[operation.parameters]])
    covers = [coverage(operation.scope, key_range) for key_range in table.ranges]
    if PART in covers or not constants.check(plan.parameters):
        return None
    limit = ROWS_MAX if shape.limit is None else operation.parameters[shape.limit.index]
    if limit is None or not 0 < limit <= ROWS_MAX:
        return None
    terms = [each.term for each in shape.projections]
    sink = AllRows(terms) if shape.limit is None else TopRows(terms, shape.order, np.array([limit]))
    blocks = [each for each in table.blocks(POINT_BLOCK_ROWS) if covers[each.segment.range_index] == WHOLE]
    if isinstance(sink, TopRows) and not plan.comparisons:
        found = _first_rows(table, sample, blocks, *sink.sort_columns[0], limit)
    else:
        tests = []
        for access in plan.comparisons:
            low, high = intervals(table, [(access, constants)])
            tests.append((sample.counts(access, low, high)[0], access.column, low[0], high[0]))
        found = _matching(table, sample, blocks, sorted(tests))
    if found is None:
        return None
    for block, rows in found:
        if len(rows):
            sink.add(np.zeros(len(rows), np.int64), [None] * len(terms), block, rows)
    offsets, values = sink.lay_out(_SOLE_OPERATION, 1)
    if not fit_one_page(values, offsets.item(1)):
        return None
    columns = tuple(map(to_column, values or [empty(term.type) for term in terms]))
    head = np.array((operation.number, operation.position, 0), np.int64)
    names = tuple([each.name for each in shape.projections])
    return Rows(head[:1], head[1:2], head[2:], (operation.scope,), offsets, names, columns)


def _matching(
    table: ScanTable, sample: TableSample, blocks: list[Block], tests: list[_Test]
) -> _BlockRows | None:
    """Return the live rows that pass all tests; None if they are many or a column must be decoded."""
    expected = float(table.n_stored)
    for n_sampled, _, low, high in tests:
        if low > high:
            return []
        expected *= n_sampled / max(sample.n_rows, 1)
    if expected > ROWS_MAX:
        return None
    entries = np.array([(slot, *test[2:], COMPARE) for slot, test in enumerate(tests)], np.int64)
    starts, kernel = np.array((0, len(tests)), np.int64), kernels.selected(sweep)
    found, n_found = [], 0
    for block in blocks:
        columns, live = [encoded(block, test[1]) for test in tests], block.live()
        if None in columns:
            return None
        for rows, _ in kernel(columns, block.n_rows, starts, entries, _SOLE_OPERATION, ROWS_MAX):
            found.append((block, rows if live is None else rows[live[rows]]))
            n_found += len(rows)
            if n_found > ROWS_MAX:
                return None
    return found


def _first_rows(
    table: ScanTable, sample: TableSample, blocks: list[Block], column: int, is_descending: bool, limit: int
) -> _BlockRows | None:
    """Return the first `limit` rows by a column, with ties, or None.

    The sample suggests a threshold, which is correct if at least `limit` rows are within it.
    """
    nulls_lead = not is_descending and any(column in block.segment.valid for block in blocks)
    if nulls_lead or column in table.dictionaries:
        return None
    access = ColumnPath(column, (), (), ())
    keys, rank = sample.sorted_keys(access), 1 + 2 * limit * sample.n_rows // max(table.n_stored, 1)
    if rank >= len(keys):
        return None
    low, high = (keys[~rank], int(KEY_MAX)) if is_descending else (int(KEY_MIN), keys[rank])
    found = _matching(table, sample, blocks, [(sample.counts(access, [low], [high])[0], column, low, high)])
    if found is None or sum([len(rows) for _, rows in found]) < limit:
        return None
    values = [order_keys(block.segment.data[column][rows + block.start]) for block, rows in found]
    values = [~each for each in values] if is_descending else values
    bound = np.partition(np.concatenate(values), limit - 1)[limit - 1]
    return [(block, rows[each <= bound]) for (block, rows), each in zip(found, values, strict=True)]
