"""Converts a column to an Arrow array of its stored values."""

from collections.abc import Iterable
from typing import Any

import numpy as np

from crescando.compute.statement.shape import Column
from crescando.expressions.values.decimals import arrow_decimals
from crescando.schema import DataType

_LARGE_BYTES = 1 << 31
"""Size from which strings need Arrow's large types, because the plain ones have 32-bit offsets."""


def stored_arrow(pa: Any, column: Column) -> Any:
    """Return a column as an Arrow array, in which packed values are binary."""
    if column.type.is_textual:
        return _string_array(pa, column)
    if column.type.is_decimal:
        return arrow_decimals(pa, column)
    # Not `pa.array`, which imports pandas into a storage process.
    values = np.ascontiguousarray(column.values)
    data = np.packbits(values, bitorder="little") if values.dtype == np.bool_ else values
    present = None if column.valid is None else pa.py_buffer(np.packbits(column.valid, bitorder="little"))
    plain = pa.from_numpy_dtype(values.dtype)
    array = pa.Array.from_buffers(plain, len(values), [present, pa.py_buffer(data)])
    return array.cast(column.type.descriptor.arrow(pa))


def expanded_bytes(columns: Iterable[Column]) -> int:
    """Return about the size of columns in Arrow, where equal strings are repeated."""
    n_bytes = 0
    for column in columns:
        n_bytes += column.values.nbytes
        if column.type.is_textual:
            codes = column.values if column.valid is None else column.values[column.valid]
            n_bytes += int(np.diff(column.strings.offsets)[codes].sum())
    return n_bytes


def dictionary_parts(pa: Any, column: Column) -> tuple[Column, Any]:
    """Return the dictionary of a textual column, and an Arrow array with each row's index in it."""
    entries = Column(column.type, np.arange(len(column.strings)), None, column.strings)
    return entries, stored_arrow(pa, Column(DataType.INT32, column.values, column.valid))


def large_type(pa: Any, kind: DataType) -> Any:
    """Return the Arrow type with 64-bit offsets for strings or bytes."""
    return pa.large_binary() if kind.descriptor.stored is bytes else pa.large_string()


def _string_array(pa: Any, column: Column) -> Any:
    """Return a string or bytes column as an Arrow array without a dictionary."""
    kind, wide = (
        pa.binary() if column.type.is_packed else column.type.descriptor.arrow(pa),
        large_type(pa, column.type),
    )
    n, valid = len(column), column.valid
    if len(column.strings) == 0:
        return pa.nulls(n, kind)
    strings = column.strings.take(
        column.values if valid is None else np.where(valid, column.values, 0), valid
    )
    is_wide = len(strings.heap) >= _LARGE_BYTES
    offsets = strings.offsets.astype(np.int64 if is_wide else np.int32, copy=False)
    present = None if valid is None else pa.py_buffer(np.packbits(valid, bitorder="little"))
    buffers = [present, pa.py_buffer(offsets), pa.py_buffer(strings.heap)]
    return pa.Array.from_buffers(wide if is_wide else kind, n, buffers)
