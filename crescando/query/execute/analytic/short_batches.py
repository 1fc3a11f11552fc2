"""Evaluates a callback on a few exact numbers with the scalar evaluator.

A window returns a short batch for each group of partitions. On those, the fixed cost of the vectorised
arithmetic of wide decimals exceeds the work.
"""

from collections.abc import Sequence
from decimal import Decimal
from typing import Any

from crescando.catalog.datatypes.vardecimal import UNROUNDED, VARDECIMAL, pack
from crescando.compute.expressions.python_values import python_value
from crescando.compute.scalar.terms import prepare_term, smallest_cause
from crescando.compute.statement.shape import Apply
from crescando.errors import ReadFailedError
from crescando.schema import DataType

ROWS_MAX = 16


def applies(term: Apply, n_rows: int) -> bool:
    """Return whether `evaluate` takes an operator on this many rows."""
    kinds = [term.type, *(each.type for each in term.args)]
    return n_rows <= ROWS_MAX and all(each.is_exact or each.is_wide_decimal for each in kinds)


def evaluate(term: Apply, arrays: Sequence[Any]) -> Any:
    """Apply an operator to Arrow arrays, which its arguments name by position."""
    import pyarrow as pa

    columns = [
        [_stored(value, argument.type) for value in array.to_pylist()]
        for array, argument in zip(arrays, term.args, strict=True)
    ]
    prepared, kind = prepare_term(term, {n: n for n in range(len(arrays))}), term.type
    results = [prepared(row, ()) for row in zip(*columns, strict=True)]
    if cause := smallest_cause(results):
        raise ReadFailedError(f"{cause.message} in {term.op}")
    if kind.precision:
        numbers = [None if each is None else python_value(kind, each) for each in results]
        return pa.array(numbers, pa.decimal128(kind.precision, kind.scale))
    return pa.array(results, pa.binary() if kind is VARDECIMAL else kind.descriptor.arrow(pa))


def _stored(value: object, kind: DataType) -> object:
    if not isinstance(value, Decimal):
        return value
    return pack(value) if kind.is_wide_decimal else int(value.scaleb(kind.scale, UNROUNDED))
