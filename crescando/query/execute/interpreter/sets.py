"""Expands series and arrays into rows, and combines the rows of set operations."""

from collections.abc import Sequence

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Value
from crescando.query.execute.interpreter.domains import Result, Runs
from crescando.query.execute.interpreter.expressions import Expressions
from crescando.query.execute.interpreter.lists import elements_of
from crescando.query.execute.interpreter.vectors import (
    ROWS_MAX,
    DeclinedError,
    UnimplementedError,
    VectorRows,
    bounded,
    identities,
    numbered,
    padded,
)
from crescando.query.logical import plan
from crescando.schema import DataType

_BOUND_MAX = 1 << 61
"""The difference of smaller bounds cannot overflow."""


def series(expressions: Expressions, operator: plan.Series, rows: VectorRows) -> tuple[Value, I64]:
    """Return ``generate_series`` of integers for each row, and the row that each number belongs to."""
    bounds = [expressions.value(each, rows) for each in operator.bounds]
    is_known = np.logical_and.reduce([each.known() for each in bounds])
    numbers = [np.where(is_known, each.data, 1).astype(np.int64) for each in bounds]
    start, stop, step, *_ = *numbers, np.ones(rows.n_rows, np.int64)
    if not step.all() or any(((each > _BOUND_MAX) | (each < -_BOUND_MAX)).any() for each in numbers):
        raise DeclinedError
    sizes = np.clip((stop - start) // step + 1, 0, ROWS_MAX + 1) * is_known
    sources, places = Runs(np.zeros(rows.n_rows, np.int64), sizes).pairs()
    return Value(DataType.INT64, start[sources] + step[sources] * places), sources


def with_elements(expressions: Expressions, calls: Sequence[plan.Invocation], rows: VectorRows) -> VectorRows:
    """Repeat each row for the elements of its arrays, which advance together."""
    lists = [elements_of(expressions.value(each.arguments[0], rows)) for each in calls]
    sizes = np.maximum.reduce([lengths for _, lengths in lists])
    sources, places = Runs(np.zeros(rows.n_rows, np.int64), sizes).pairs()
    bounded(len(sources), len(rows.values) + len(calls))
    found = rows.take(sources)
    for call, (elements, lengths) in zip(calls, lists, strict=True):
        starts = (lengths.cumsum() - lengths)[sources]
        found.values[call] = padded(elements, np.where(places < lengths[sources], starts + places, -1))
    return found


def combined(rows: Result, lengths: Sequence[int], operators: Sequence[str]) -> Result:
    """Apply set operators from left to right, given the rows of all operands."""
    if set(operators) == {"UNION ALL"}:
        return rows
    keys = identities(rows.values) + ([] if rows.owners is None else [rows.owners])
    _, ids = numbered(keys, rows.n_rows)
    kept, *operands = np.split(np.arange(rows.n_rows), np.cumsum(lengths[:-1]))
    for operator, operand in zip(operators, operands, strict=True):
        if operator in ("UNION", "UNION ALL"):
            kept = np.append(kept, operand)
        elif operator in ("INTERSECT", "EXCEPT"):
            kept = kept[np.isin(ids[kept], ids[operand], invert=operator == "EXCEPT")]
        else:
            raise UnimplementedError
        if operator != "UNION ALL":
            kept = kept[np.sort(numbered([ids[kept]], len(kept))[0])]
    return rows.take(kept)
