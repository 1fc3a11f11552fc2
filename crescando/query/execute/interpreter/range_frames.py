"""Computes the values at which a RANGE frame begins or ends, such as ``sent - interval '1 day'``."""

import numpy as np

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Value
from crescando.expressions.expression import Call, Expr
from crescando.expressions.interval import DAY_US, STEP_US, UNITS, parts_of
from crescando.expressions.parameters import UNBOUND
from crescando.query.execute.interpreter.expressions import Expressions, coerced
from crescando.query.execute.interpreter.vectors import (
    DeclinedError,
    UnimplementedError,
    VectorRows,
    applied,
    converted,
)
from crescando.schema import DataType


def key_and_bound(
    expressions: Expressions, key: Value, offset: Expr, rows: VectorRows, *, is_added: bool, is_signed: bool
) -> tuple[Value, Value]:
    """Return a sort key, and that key plus or minus an offset, in one type. A NULL key has a NULL bound."""
    n_rows = rows.n_rows
    if key.type is DataType.DATE:
        key = converted(key, DataType.TIMESTAMP_NTZ, n_rows)
    if key.type.is_timestamp:
        bound, steps = key, _interval_steps(expressions, offset, rows)
        if not is_signed and np.any(sum(amounts * STEP_US[op] for op, amounts in steps.items()) < 0):
            raise DeclinedError
        for op in STEP_US:
            if op in steps:
                bound = _shifted(bound, op, steps[op] if is_added else -steps[op], n_rows)
        return key, bound
    if parts_of(offset):
        raise UnimplementedError
    size = _size(expressions, offset, rows)
    column = expressions.typing.column(offset)
    if size.type.is_float and not key.type.is_float and column.constant is not UNBOUND:
        size = coerced(size, column, VARDECIMAL, n_rows)  # A literal such as 0.1 is exact next to such a key.
    kind = _number_type(key.type, size.type)
    key, size = converted(key, kind, n_rows), converted(size, kind, n_rows)
    return key, applied("+" if is_added else "-", kind, [key, size], n_rows)


def _shifted(times: Value, op: str, steps: I64, n_rows: int) -> Value:
    if op == "date_add":  # That operator takes only dates.
        op, steps = "add_micros", steps * DAY_US
    return applied(op, times.type, [times, Value(DataType.INT64, steps)], n_rows)


def _number_type(key: DataType, offset: DataType) -> DataType:
    if key.is_float:
        return DataType.FLOAT64
    if offset.is_float or not key.is_numeric:
        raise UnimplementedError
    return DataType.INT64 if key.is_integer and offset.is_integer else VARDECIMAL


def _size(expressions: Expressions, term: Expr, rows: VectorRows) -> Value:
    """Evaluate a number that must be finite and not negative."""
    size = expressions.value(term, rows)
    if not (size.type.is_numeric and size.known().all()):
        raise DeclinedError
    floats = converted(size, DataType.FLOAT64, rows.n_rows).data
    if not (np.isfinite(floats) & (floats >= 0)).all():
        raise DeclinedError
    return size


def _interval_steps(expressions: Expressions, offset: Expr, rows: VectorRows) -> dict[str, I64]:
    """Return the amount for each of `STEP_US` in a sum of intervals."""
    match offset:
        case Call(op="+", args=(a, b)):
            first, second = (_interval_steps(expressions, each, rows) for each in (a, b))
            if first.keys().isdisjoint(second):
                return first | second
        case Call(args=(written,)) if len(parts := parts_of(offset)) == 1 and parts[0][1] is written:
            (op, factor), amount = UNITS[parts[0][0]], expressions.value(written, rows)
            if not (amount.type.is_integer and amount.known().all()):
                raise DeclinedError
            if (np.abs(amount.data, dtype=np.float64) * factor * STEP_US[op] >= np.iinfo(np.int64).max).any():
                raise DeclinedError
            return {op: amount.data.astype(np.int64) * factor}
    raise UnimplementedError
