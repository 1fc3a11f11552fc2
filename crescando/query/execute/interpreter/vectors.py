"""The rows that the interpreter's operators exchange, and the keys by which they are sorted and grouped."""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

import numpy as np

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.column_rows import ValueRows
from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.distinct import factorise, stable_order
from crescando.compute.expressions.intervals import INTERVAL, length_keys, spans
from crescando.compute.expressions.unpacked import Unpacked, unpacked
from crescando.compute.expressions.values import Value, both_valid
from crescando.compute.functions.equality import canonical_values
from crescando.compute.statement.functions import TEMPORAL
from crescando.compute.statement.shape import Apply, ColumnRef, Term
from crescando.query.logical import plan
from crescando.schema import DataType

ROWS_MAX = 1 << 19
"""The rows of all inputs, and of each intermediate result. It bounds the time between deadline checks."""

VALUES_MAX = 1 << 23
"""The values of an intermediate result, which bounds its memory."""

_COMPARED_ROWS_MAX = 512
"""Up to this many rows are sorted fastest by a kernel that compares them."""


class DeclinedError(Exception):
    """DuckDB must run this execution."""


class UnimplementedError(DeclinedError):
    """DuckDB must run every execution of this plan."""


class TooManyRowsError(DeclinedError):
    """An intermediate result would be too large."""


class VectorRows(NamedTuple):
    """Values of full length and without errors."""

    values: dict[plan.Operand, Value]
    n_rows: int

    def take(self, index: I64) -> VectorRows:
        """Return some of the rows."""
        return VectorRows({x: value.take(index) for x, value in self.values.items()}, len(index))


def bounded(n_rows: int, n_columns: int = 1) -> int:
    """Return a number of rows, or decline it."""
    if n_rows > ROWS_MAX or n_rows * n_columns > VALUES_MAX:
        raise TooManyRowsError
    return n_rows


def numbers_of(value: Value) -> Unpacked:
    """Return exact numbers as scaled integers."""
    if (numbers := unpacked(value)) is None:
        raise DeclinedError
    return numbers


def evaluated(
    term: Term, inputs: Sequence[Value] | Mapping[int, Value], n_rows: int, constants: Sequence[Any] = ()
) -> Value:
    """Evaluate a term whose columns are `inputs`."""
    if isinstance(term, ColumnRef):
        return inputs[term.column]
    value = ValueRows(inputs, n_rows).evaluated(term, tuple(constants))
    if value.error is not None and value.error.any():
        raise DeclinedError
    return value


def applied(op: str, kind: DataType, arguments: Sequence[Value], n_rows: int) -> Value:
    """Apply an operator with the result type `kind`."""
    columns = tuple(ColumnRef(n, each.type) for n, each in enumerate(arguments))
    return evaluated(Apply(op, columns, kind), arguments, n_rows)


def converted(value: Value, kind: DataType, n_rows: int) -> Value:
    """Convert numbers or times to a type that holds them."""
    if value.type is kind:
        return value
    if not ((value.type.is_numeric and kind.is_numeric) or (value.type in TEMPORAL and kind in TEMPORAL)):
        raise UnimplementedError
    return applied("cast", kind, [value], n_rows)


def padded(value: Value, index: I64) -> Value:
    """Like `Value.take`, with NULL for the index -1."""
    is_present = index >= 0
    if is_present.all():
        return value.take(index)
    if not is_present.any():
        return as_value([None], value.type).take(index)
    found = value.take(index)
    found.valid = both_valid(found.valid, is_present)
    return found


def keys_of(value: Value, *, is_descending: bool = False, are_nulls_first: bool = True) -> list[I64]:
    """Return integer columns that sort as a value does, the most significant first."""
    if value.type.is_wide_decimal and (numbers := unpacked(value)):
        keys = numbers.units[::-1]
    elif value.type is INTERVAL:
        keys = length_keys(value)
    elif value.type.descriptor.canonical:
        keys = [canonical_values(value).keys().astype(np.int64)]
    else:
        keys = [value.keys().astype(np.int64, copy=False)]
    if is_descending:
        keys = [~each for each in keys]
    if value.valid is None:
        return keys
    is_later = value.valid if are_nulls_first else ~value.valid
    return [is_later.astype(np.int64), *(each * value.valid for each in keys)]


def spelling_of(value: Value) -> list[I64]:
    """Return further keys that distinguish equal values, such as 1.0 and 1.00."""
    if not value.type.descriptor.canonical:
        return []
    if value.type is VARDECIMAL and (numbers := unpacked(value)):
        return [] if numbers.scales is None else [numbers.scales.astype(np.int64) * value.known()]
    keys = spans(value)[:2] if value.type is INTERVAL else [value.keys()]
    return [each.astype(np.int64) * value.known() for each in keys]


def identities(values: Sequence[Value]) -> list[I64]:
    """Like `keys_of`, for tests of equality, which need not sort strings."""
    keys = []
    for each in values:
        is_string = each.type is DataType.STRING
        keys += keys_of(Value(DataType.INT64, each.data, each.valid) if is_string else each)
    return keys


def numbered(keys: Sequence[I64], n_rows: int) -> tuple[I64, I64]:
    """Return the first row of each distinct key, and each row's dense rank."""
    if n_rows <= _COMPARED_ROWS_MAX and (compiled := kernels.compiled("sorting")):
        _, firsts, ranks = compiled.rank_rows(np.array(keys, np.int64).reshape(len(keys), n_rows))
        return firsts, ranks
    return factorise(keys or [np.zeros(n_rows, np.int64)])


def ordered(keys: Sequence[I64], n_rows: int) -> tuple[I64, I64]:
    """Return the permutation that sorts the rows stably, and each row's dense rank."""
    if n_rows <= _COMPARED_ROWS_MAX and (compiled := kernels.compiled("sorting")):
        order, _, ranks = compiled.rank_rows(np.array(keys, np.int64).reshape(len(keys), n_rows))
        return order, ranks
    _, ranks = numbered(keys, n_rows)
    return stable_order(ranks, n_rows), ranks
