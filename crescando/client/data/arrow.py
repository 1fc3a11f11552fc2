"""Conversion between Arrow arrays and columns. Arrow's null is NULL, and NaN stays NaN.

pyarrow is imported inside functions because it is slow to load.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import numpy as np

from crescando.client.data.columns import Mask, checked, column_from_array, column_from_list, null_column
from crescando.client.data.decimals import arrow_decimals, units_from_arrow
from crescando.engine import kernels
from crescando.engine.columns.string_heap import Texts, narrowed
from crescando.engine.kernels.coding import NO_MASK, number_texts
from crescando.engine.statement.shape import Column
from crescando.errors import TypeMismatchError
from crescando.schema import ColumnDef, DataType

_SAMPLE_MIN, _SAMPLE_MAX = 1_024, 2_048
"""Bounds on the sample (one value in 32) that decides whether to deduplicate a string column."""

_ARROW_BYTES = 1 << 31
"""Size from which strings need Arrow's large types, because the plain ones have 32-bit offsets."""


def column_from_arrow(array: Any, definition: ColumnDef, *, nan_is_null: bool = False) -> Column:
    """Copy an Arrow array from `normalise_column` into a column, or raise `TypeMismatchError`."""
    import pyarrow as pa

    kind, types, target = array.type, pa.types, definition.type
    if nan_is_null and types.is_floating(kind):
        array = pa.array(array.to_numpy(zero_copy_only=False), from_pandas=True)
    if array.null_count == len(array):
        return null_column(definition, len(array))
    valid = array.is_valid().to_numpy(zero_copy_only=False) if array.null_count else None
    if target.is_textual and kind == (pa.large_binary() if target is DataType.BYTES else pa.large_string()):
        return checked(_from_texts(array, definition, valid), definition)
    if types.is_large_string(kind):
        texts = _from_texts(array, ColumnDef(definition.name, DataType.STRING), valid)
        return column_from_list(texts.to_list(), definition)
    if types.is_decimal(kind) and target.is_decimal:
        units = units_from_arrow(pa, array, definition, valid)
        if units is not None:
            return checked(Column(target, units, valid), definition)
    if types.is_decimal(kind):
        return column_from_list(array.to_pylist(), definition)
    if types.is_boolean(kind) or types.is_integer(kind) or types.is_floating(kind):
        return column_from_array(_filled(pa, array), definition, valid=valid, takes_whole_floats=True)
    if types.is_date(kind) or types.is_timestamp(kind):
        return _from_temporal(pa, array, definition, valid)
    raise _mismatch(definition, kind, "cast it")


def _filled(pa: Any, array: Any) -> Any:
    """Return a primitive array as a NumPy array with 0 for NULL."""
    if array.null_count:
        array = array.fill_null(pa.scalar(0).cast(array.type))
    return array.to_numpy(zero_copy_only=False)


def _mismatch(definition: ColumnDef, kind: object, fix: str) -> TypeMismatchError:
    return TypeMismatchError(
        f"column {definition.name!r} is {definition.type.value} and cannot take {kind}; {fix}"
    )


def _from_temporal(pa: Any, array: Any, definition: ColumnDef, valid: Mask | None) -> Column:
    kind, target = array.type, definition.type
    has_zone = getattr(kind, "tz", None) is not None
    if target is DataType.TIMESTAMP and not has_zone:
        raise _mismatch(definition, f"naive {kind}", "add a time zone, in pandas with .dt.tz_localize('UTC')")
    if target is DataType.TIMESTAMP_NTZ and has_zone:
        raise _mismatch(definition, kind, "remove the zone, in pandas with .dt.tz_localize(None)")
    if target is DataType.DATE and has_zone:
        raise _mismatch(definition, kind, "extract the date, in pandas with .dt.date")
    unit = "D" if pa.types.is_date32(kind) else getattr(kind, "unit", "ms")
    ticks = _filled(pa, array.view(pa.int32() if unit == "D" else pa.int64())).astype(np.int64, copy=False)
    # NumPy would read the smallest int64 as NaT; its successor is rejected like any value out of range.
    moments = np.maximum(ticks, np.iinfo(np.int64).min + 1).view(f"datetime64[{unit}]")
    return column_from_array(moments, definition, valid=valid)


def _from_texts(array: Any, definition: ColumnDef, valid: Mask | None) -> Column:
    texts = _texts_of(array, definition.type is DataType.BYTES)
    mask = NO_MASK if valid is None else valid
    if not _is_mostly_distinct(texts, mask):
        codes, firsts = kernels.selected(number_texts)(texts.heap, texts.offsets, mask)
        copied = texts.take(firsts)
    elif valid is None:
        # Storage deduplicates the few repeated strings.
        codes = np.arange(len(array), dtype=np.int32)
        copied = Texts(texts.heap.copy(), texts.offsets, texts.binary)
    else:
        codes = np.where(valid, np.arange(len(array), dtype=np.int32), 0)
        copied = texts.take(codes, valid)
    return Column(definition.type, codes, valid, _sound(copied, definition))


def _is_mostly_distinct(texts: Texts, valid: Mask) -> bool:
    """Estimate from a sample whether deduplication would save less than a quarter of the strings."""
    n = len(texts)
    if n <= _SAMPLE_MIN:
        return False
    n_looked_at = min(max(n // 32, _SAMPLE_MIN), _SAMPLE_MAX)
    places = np.arange(0, n, n // n_looked_at)
    looked_at, present = texts.take(places), valid[places] if len(valid) else NO_MASK
    n_present = int(np.count_nonzero(present)) if len(valid) else len(places)
    if 4 * n_present <= len(places):
        return False
    _, firsts = kernels.selected(number_texts)(looked_at.heap, looked_at.offsets, present)
    return 4 * len(firsts) > 3 * n_present


def _texts_of(array: Any, binary: bool) -> Texts:
    """Wrap a large string or binary array, sharing its bytes and copying its offsets."""
    _, borders, data = array.buffers()
    offsets = np.frombuffer(borders, np.int64, len(array) + 1, array.offset * 8)
    heap = np.zeros(0, np.uint8) if data is None else np.frombuffer(data, np.uint8)
    return Texts(heap[int(offsets[0]) : int(offsets[-1])], narrowed(offsets - offsets[0]), binary)


def _sound(texts: Texts, definition: ColumnDef) -> Texts:
    """Return `strings`, or raise `TypeMismatchError` if one is not valid Unicode."""
    try:
        texts.check()
    except TypeMismatchError as error:
        raise TypeMismatchError(f"column {definition.name!r}: {error}") from error
    return texts


_NATURAL = {
    DataType.BOOL: "bool_",
    DataType.INT8: "int8",
    DataType.INT16: "int16",
    DataType.INT32: "int32",
    DataType.INT64: "int64",
    DataType.FLOAT32: "float32",
    DataType.FLOAT64: "float64",
}


def arrow_table(names: Sequence[str], columns: Sequence[Column]) -> Any:
    """Return columns as a pyarrow Table; strings are not dictionary encoded."""
    import pyarrow as pa

    return pa.Table.from_arrays([_array(pa, column) for column in columns], names=list(names))


def _array(pa: Any, column: Column) -> Any:
    mask = None if column.valid is None else ~column.valid
    if column.type.is_textual:
        return _texts(pa, column)
    if column.type.is_decimal:
        return arrow_decimals(pa, column)
    if column.type is DataType.DATE:
        return pa.array(column.values, pa.int32(), mask=mask).cast(pa.date32())
    if column.type.is_timestamp:
        zone = "UTC" if column.type is DataType.TIMESTAMP else None
        return pa.array(column.values, pa.int64(), mask=mask).cast(pa.timestamp("us", tz=zone))
    return pa.array(column.values, getattr(pa, _NATURAL[column.type])(), mask=mask)


def _texts(pa: Any, column: Column) -> Any:
    """Return a string or bytes column as an Arrow array without a dictionary."""
    kind, wide = (
        (pa.binary(), pa.large_binary())
        if column.type is DataType.BYTES
        else (pa.string(), pa.large_string())
    )
    n, valid = len(column), column.valid
    if len(column.texts) == 0:
        return pa.nulls(n, kind)
    texts = column.texts.take(column.values if valid is None else np.where(valid, column.values, 0), valid)
    is_wide = len(texts.heap) >= _ARROW_BYTES
    offsets = texts.offsets.astype(np.int64 if is_wide else np.int32, copy=False)
    present = None if valid is None else pa.py_buffer(np.packbits(valid, bitorder="little"))
    buffers = [present, pa.py_buffer(offsets), pa.py_buffer(texts.heap)]
    return pa.Array.from_buffers(wide if is_wide else kind, n, buffers)
