"""Converts result columns to the Arrow types that users see. A value that would change raises an error."""

from collections.abc import Callable, Sequence
from decimal import Decimal
from itertools import accumulate, chain
from typing import Any

import numpy as np

from crescando.catalog.datatypes import intervals
from crescando.catalog.datatypes.array_literals import Shifted
from crescando.catalog.datatypes.arrays import LAYOUTS
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.temporal.units import DAY
from crescando.catalog.datatypes.vardecimal import VARDECIMAL, scale_of
from crescando.client.data.arrow_stored import expanded_bytes, large_type, stored_arrow
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.decimal128 import to_decimal128
from crescando.compute.expressions.values import to_column
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError
from crescando.expressions.values.columns import concatenate
from crescando.roles.protocol.narrowing import widened
from crescando.schema import DataType

_BATCH_BYTES_MAX = 64 << 20
"""Arrow repeats equal strings, so a batch can be much larger than its page."""


def result_array(name: str, column: Column, as_string: Callable[[DataType], bool] = lambda _: False) -> Any:
    """Return a column as an Arrow array. The types that `as_string` selects are formatted, also in arrays.

    The Arrow type of an unformatted ``vardecimal`` depends on its values.
    """
    import pyarrow as pa

    kind, own = column.type, column.type.descriptor
    target, format = own.arrow(pa), own.format if as_string(kind) else None
    if not (kind.is_packed or format):
        array = stored_arrow(pa, column)
        if pa.types.is_time(target) and array.view(pa.int64()).index(DAY).as_py() >= 0:
            raise _unrepresentable(name, kind, DAY, "is not a time of day in Arrow")
        return array
    if kind.precision and not format:
        return to_decimal128(pa, column)
    stored, indices = _distinct(pa, column)
    if format:
        values = pa.array(map(format, stored), pa.string())
    elif own.element:
        lists = list(map(LAYOUTS[kind].load, stored))
        for value, each in zip(stored, lists, strict=True):
            if isinstance(each, Shifted):
                raise _unrepresentable(name, kind, value, "does not start at subscript 1, as a list must")
        items = to_column(as_value(list(chain.from_iterable(lists)), own.element))
        offsets = pa.array([0, *accumulate(map(len, lists))], pa.int32())
        values = pa.ListArray.from_arrays(offsets, result_array(name, items, as_string))
    elif pa.types.is_duration(target):
        lengths = list(map(_duration, stored))
        if None in lengths:
            problem = "has months or is too long for a duration"
            raise _unrepresentable(name, kind, stored[lengths.index(None)], problem)
        values = pa.array(lengths, target)
    else:
        assert own.to_python is not None
        objects = list(map(own.to_python, stored))
        values = _decimals(pa, objects) if kind is VARDECIMAL else pa.array(objects, target)
    return values.take(indices)


def paged_array(name: str, pieces: Sequence[Column]) -> Any:
    """Like `result_array` for the pages of one column. The result may be chunked."""
    import pyarrow as pa

    kind = pieces[0].type
    if len(pieces) == 1 or not kind.is_textual or kind.is_packed:  # The type of some depends on all values.
        return result_array(name, widened(concatenate(pieces)))
    chunks = [result_array(name, widened(each)) for each in pieces]
    if len({each.type for each in chunks}) > 1:
        chunks = [each.cast(large_type(pa, kind)) for each in chunks]
    return pa.chunked_array(chunks)


def record_batches(names: Sequence[str], columns: Sequence[Column]) -> list[Any]:
    """Return some rows as one or more batches, whose schema does not depend on their values."""
    import pyarrow as pa

    n_rows = len(columns[0])
    if n_rows > 1 and expanded_bytes(columns) > _BATCH_BYTES_MAX:
        halves = [
            [each.slice(*rows) for each in columns] for rows in ((0, n_rows // 2), (n_rows // 2, n_rows))
        ]
        return [batch for half in halves for batch in record_batches(names, half)]
    arrays = [
        result_array(*each, lambda kind: kind is VARDECIMAL) for each in zip(names, columns, strict=True)
    ]
    return [pa.RecordBatch.from_arrays(arrays, list(names))]


def durations(column: Column) -> Any:
    """Return intervals as ``timedelta64[us]`` with NaT for NULL, or None if one has no such equivalent."""
    try:
        return result_array("", column).to_numpy(zero_copy_only=False, writable=True)
    except TypeMismatchError:
        return None


def _distinct(pa: Any, column: Column) -> tuple[list[Any], Any]:
    """Return the stored values in use, and each row's index among them or null."""
    valid = np.ones(len(column), np.bool_) if column.valid is None else column.valid
    indices = np.zeros(len(column), np.int64)
    used, indices[valid] = np.unique(column.values[valid], return_inverse=True)
    stored = Column(column.type, used, None, column.dictionary).to_list() if len(used) else []
    return stored, pa.array(indices, mask=~valid)


def _duration(stored: bytes) -> int | None:
    length = intervals.length(span := intervals.unpack(stored))
    return None if span[0] or length.bit_length() > 63 else length


def _decimals(pa: Any, numbers: list[Decimal]) -> Any:
    """Return decimals at their largest scale, or strings if no Arrow decimal holds them all."""
    if all(each.is_finite() for each in numbers):
        scale = max(map(scale_of, numbers), default=0)
        if scale + max([0, *(each.adjusted() + 1 for each in numbers if each)]) <= PRECISION_MAX:
            return pa.array(numbers, pa.decimal128(PRECISION_MAX, scale))
    return pa.array([f"{each:f}" for each in numbers], pa.string())


def _unrepresentable(name: str, kind: DataType, stored: Any, problem: str) -> TypeMismatchError:
    assert kind.descriptor.format is not None
    value = f"the {kind.value} value {kind.descriptor.format(stored)!r:.100}"
    return TypeMismatchError.of_value(name, None, f"{value} {problem}; read the column as a string", "22000")
