"""Evaluates a `terms.Callback` on a batch of rows from DuckDB."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from crescando.client.data.column_rows import ValueRows
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.shape import Apply, ColumnRef
from crescando.errors import ReadFailedError
from crescando.query.execute.analytic import lists, short_batches
from crescando.query.execute.analytic.exchange import array_of, column_of, passed_as, value_of
from crescando.query.execute.analytic.terms import Callback


def evaluate_callback(callback: Callback, arrays: Sequence[Any]) -> Any:
    """Apply a callback to chunked Arrow arrays."""
    op, kinds, result = callback
    if op == lists.TO_LIST:
        return lists.to_lists(arrays[0], kinds[0], passed_as(result))
    if op in lists.OPERATORS:
        return lists.from_lists(
            arrays[0], result, lambda x: column_of(x, kinds[0]).to_list(), is_distinct=op != lists.FROM_LIST
        )
    term = Apply(op, tuple(map(ColumnRef, range(len(kinds)), kinds)), result)
    if short_batches.applies(term, len(arrays[0])):
        return short_batches.evaluate(term, arrays)
    value = ValueRows(list(map(value_of, arrays, kinds)), len(arrays[0])).evaluated(term)
    if value.error is not None and value.error.any():
        raise ReadFailedError(f"{Cause(int(value.error[value.error > 0].min())).message} in {op}")
    return array_of(value)
