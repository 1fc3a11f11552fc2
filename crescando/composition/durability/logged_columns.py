"""Convert columns to and from their form in the log (`format.Values`)."""

import struct
from collections.abc import Iterable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.composition.durability import format as stored
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.string_heap import StringArray, shrink_offsets
from crescando.compute.statement.shape import Column, Row
from crescando.schema import DataType

_NO_OFFSETS = bytes(8)
_PACKERS = {np.dtype(f"<{code}"): struct.Struct(f"<{code}").pack for code in "?bhiqfd"}


def values_of(columns: Iterable[Column]) -> tuple[stored.Values, ...]:
    """Return columns in their logged form, sharing their memory where possible."""
    if type(columns) is Row:
        return tuple(map(_one_value, columns.types, columns.values))
    return tuple(
        stored.Values(
            column.type.value,
            _raw(column.values, PHYSICAL[column.type].newbyteorder("<")),
            None if column.valid is None else _raw(column.valid, "?"),
            _raw(column.strings.offsets, "<i8"),
            _raw(column.strings.heap, "u1"),
        )
        for column in columns
    )


def _one_value(kind: DataType, value: Any) -> stored.Values:
    offsets, heap = _NO_OFFSETS, b""
    if value is not None and kind.is_textual:
        heap, value = value if type(value) is bytes else value.encode(), 0
        offsets += len(heap).to_bytes(8, "little")
    data = _PACKERS[PHYSICAL[kind]](0 if value is None else value)
    valid = memoryview(b"\0") if value is None else None
    return stored.Values(kind._value_, memoryview(data), valid, memoryview(offsets), memoryview(heap))


def _raw(array: NDArray[Any], dtype: Any) -> memoryview:
    return np.ascontiguousarray(array, dtype).data


def column_of(values: stored.Values) -> Column:
    """Return a logged column, with memory of its own."""
    kind = DataType(values.type)
    data = np.frombuffer(values.data, PHYSICAL[kind].newbyteorder("<")).astype(PHYSICAL[kind])
    valid = None if values.valid is None else np.frombuffer(values.valid, np.bool_).copy()
    offsets = np.frombuffer(values.offsets, "<i8").astype(np.int64)
    if len(offsets) == 1:
        return Column(kind, data, valid)
    heap = np.frombuffer(values.heap, np.uint8).copy()
    return Column(
        kind, data, valid, StringArray(heap, shrink_offsets(offsets), kind.descriptor.stored is bytes)
    )
