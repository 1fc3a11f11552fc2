"""Conversion between Arrow arrays and columns. Arrow's null is NULL, and NaN stays NaN.

`arrow_table` keeps the stored form, for checkpoints and DuckDB; `arrow_results` builds what users see.
pyarrow is imported inside functions because it is slow to load.
"""

import sys
from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import Any

import numpy as np

from crescando.catalog.datatypes.intervals import Interval
from crescando.client.data.arrow_stored import large_type, stored_arrow
from crescando.client.data.sources import normalise_column
from crescando.compute import kernels
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.string_heap import StringArray, shrink_offsets
from crescando.compute.expressions.casts import domain_errors
from crescando.compute.expressions.decimal128 import from_decimal128
from crescando.compute.kernels.string_codes import NO_MASK, factorize_strings
from crescando.compute.kernels.strings import compact_codes
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError
from crescando.expressions.values.columns import (
    Mask,
    check_nullable,
    column_from_array,
    column_from_list,
    null_column,
    string_column,
)
from crescando.expressions.values.decimals import units_from_arrow
from crescando.schema import ColumnDef, DataType
from crescando.sql.column_input import UUID, form_of, is_json
from crescando.sql.constant import stored_array

_SAMPLE_MIN, _SAMPLE_MAX = 1_024, 2_048
"""Bounds on the sample (one value in 32) that decides whether to deduplicate a string column."""

_VENDOR = "crescando"

_TOO_FINE = "the value is finer than a microsecond; round it to microseconds"


def column_from_arrow(array: Any, definition: ColumnDef, *, nan_is_null: bool = False) -> Column:
    """Copy an Arrow array from `normalise_column` into a column, or raise `TypeMismatchError`."""
    import pyarrow as pa

    kind, types, target = array.type, pa.types, definition.type
    if nan_is_null and types.is_floating(kind):
        array = pa.array(array.to_numpy(zero_copy_only=False), from_pandas=True)
    if array.null_count == len(array):
        return null_column(definition, len(array))
    valid = _validity(array)
    if types.is_nested(kind) and (is_json(definition) or definition.string_type.name in ("json", "jsonb")):
        array = _as_json(array, definition).cast(kind := pa.large_string())
    if form_of(definition) is UUID and types.is_large_binary(kind):
        return column_from_list(array.to_pylist(), definition)
    if target.is_textual and target.descriptor.is_plain and kind == large_type(pa, target):
        return check_nullable(_from_strings(array, definition, valid), definition)
    if types.is_large_string(kind):
        strings = _from_strings(array, ColumnDef(definition.name, DataType.STRING), valid)
        if target.is_packed:
            return _from_distinct(array, definition)
        return column_from_list(strings.to_list(), definition)
    if types.is_large_list(kind) and target.descriptor.element:
        return _from_lists(array, definition, target.descriptor.element, valid)
    if kind == pa.month_day_nano_interval() or types.is_duration(kind):
        if types.is_duration(target.descriptor.arrow(pa)):
            return _from_distinct(array, definition)
    elif types.is_time(kind) and types.is_time(target.descriptor.arrow(pa)):
        if kind.unit == "ns" and (finer := _fill_nulls(pa, array.view(pa.int64())) % 1_000 != 0).any():
            raise TypeMismatchError.of_value(definition.name, int(finer.argmax()), _TOO_FINE)
        array = array.cast(kind := pa.time64("us"))
    if types.is_decimal(kind) and target.is_decimal:
        units = units_from_arrow(pa, array, definition, valid)
        if units is not None:
            return check_nullable(Column(target, units, valid), definition)
    is_same_scale = target.precision and types.is_decimal128(kind) and kind.scale == target.scale
    if is_same_scale and target.is_packed and (column := from_decimal128(array, target)) is not None:
        return check_nullable(column, definition)
    if types.is_decimal(kind):
        return column_from_list(array.to_pylist(), definition)
    if types.is_boolean(kind) or types.is_integer(kind) or types.is_floating(kind):
        return column_from_array(_fill_nulls(pa, array), definition, valid=valid, takes_whole_floats=True)
    if types.is_date(kind) or types.is_timestamp(kind):
        return _from_temporal(pa, array, definition, valid)
    if kind == target.descriptor.arrow(pa) and not target.is_textual:
        values = _fill_nulls(pa, array.view(pa.from_numpy_dtype(PHYSICAL[target]))).copy()
        if domain_errors(target, values) is None:
            return check_nullable(Column(target, values, valid), definition)
    raise _mismatch(definition, kind, "cast it")


def column_from_dictionary(array: Any, definition: ColumnDef) -> Column | None:
    """Convert an Arrow dictionary of strings without decoding it. Return None for anything else."""
    pa: Any = sys.modules.get("pyarrow")
    is_dictionary = type(array) is getattr(pa, "DictionaryArray", None)
    if definition.type is not DataType.STRING or not is_dictionary:
        return None
    entries, indices = array.dictionary, array.indices
    if entries.type not in (pa.string(), pa.large_string()) or indices.type != pa.int32():
        return None
    if entries.null_count or indices.null_count == len(array):
        return None
    codes, valid = _fill_nulls(pa, indices).copy(), _validity(indices)
    if codes.min() < 0 or codes.max() >= len(entries):
        return None
    if valid is not None:
        codes[~valid] = codes[valid.argmax()]  # An unused entry need not be valid for the column.
    used = kernels.selected(compact_codes)(codes, len(entries))
    strings = _strings_of(entries.cast(pa.large_string()), False).take(used)
    return check_nullable(
        Column(DataType.STRING, codes, valid, _check_unicode(strings, definition)), definition
    )


def _as_json(array: Any, definition: ColumnDef) -> Any:
    from crescando.client.data.arrow_strings import json_values

    try:
        return json_values(array)
    except NotImplementedError as error:
        raise _mismatch(definition, array.type, "convert it to JSON strings") from error
    except ValueError as error:
        raise TypeMismatchError.of_value(definition.name, None, str(error), "22008") from error


def marked_normal(array: Any) -> Any:
    """Mark strings as being in their column's normal form, so that a write does not parse them again."""
    import pyarrow as pa

    return pa.opaque(array.type, "normal", _VENDOR).wrap_array(array)


def is_marked_normal(values: object) -> bool:
    """Return whether a column in any container comes from `marked_normal`."""
    return getattr(getattr(values, "type", None), "vendor_name", None) == _VENDOR


def _from_distinct(array: Any, definition: ColumnDef) -> Column:
    """Convert each distinct value once, in Python."""
    encoded = array.dictionary_encode("encode")
    codes = encoded.indices.to_numpy()
    try:
        values = _objects(encoded.dictionary, definition.name)
        distinct = column_from_list(values, ColumnDef(definition.name, definition.type))
    except TypeMismatchError as error:
        raise _relocated(error, definition, lambda code: (codes == code).argmax()) from error
    valid = None if distinct.valid is None else distinct.valid[codes]
    return check_nullable(Column(distinct.type, distinct.values[codes], valid, distinct.strings), definition)


def _objects(array: Any, name: str) -> list[Any]:
    import pyarrow as pa

    if pa.types.is_duration(array.type):
        return list(array.to_numpy(zero_copy_only=False))
    values: list[Any] = array.to_pylist()
    if array.type == pa.month_day_nano_interval():
        for row, each in enumerate(values):
            if each and each.nanoseconds % 1_000:
                raise TypeMismatchError.of_value(name, row, _TOO_FINE)
            values[row] = each and Interval.of(each.months, each.days, each.nanoseconds // 1_000)
    return values


def _from_lists(array: Any, definition: ColumnDef, element: DataType, valid: Mask | None) -> Column:
    ends = np.cumsum(array.value_lengths().fill_null(0).to_numpy())
    flat = normalise_column(definition.name, array.flatten())
    convert: Any = column_from_list if isinstance(flat, list) else column_from_arrow
    try:
        declared = definition.declared.removesuffix("[]")
        item = ColumnDef(definition.name, element, declared=declared, is_normalised=definition.is_normalised)
        items = convert(flat, item).to_list()
        stored = [
            stored_array(items[start:stop], definition.type) if valid is None or valid[row] else None
            for row, (start, stop) in enumerate(pairwise([0, *ends.tolist()]))
        ]
    except TypeMismatchError as error:
        if error.column is None and error.sqlstate != "54000":
            raise _mismatch(definition, array.type, "cast it") from error
        raise _relocated(error, definition, lambda item: ends.searchsorted(item, "right")) from error
    return check_nullable(string_column(definition.type, stored, valid), definition)


def _relocated(
    error: TypeMismatchError, column: ColumnDef, row_of: Callable[[int], Any]
) -> TypeMismatchError:
    row = None if error.row is None else int(row_of(error.row))
    return TypeMismatchError.of_value(column.name, row, error.problem or str(error), error.sqlstate)


def _validity(array: Any) -> Mask | None:
    if not array.null_count:
        return None
    present = array.is_valid()
    packed, stop = np.frombuffer(present.buffers()[1], np.uint8), present.offset + len(array)
    bits = np.unpackbits(packed[present.offset // 8 : -(-stop // 8)], bitorder="little")
    return bits[present.offset % 8 :][: len(array)].view(np.bool_)


def _fill_nulls(pa: Any, array: Any) -> Any:
    """Return a primitive array as a NumPy array with 0 for NULL."""
    kind = array.type
    if pa.types.is_boolean(kind):
        return _fill_nulls(pa, array.cast(pa.uint8())).view(np.bool_)
    # Not `to_numpy`, which imports pandas.
    letter = "f" if pa.types.is_floating(kind) else "i" if pa.types.is_signed_integer(kind) else "u"
    data = memoryview(array.buffers()[1]).toreadonly()
    values = np.frombuffer(data, f"{letter}{kind.byte_width}", len(array), array.offset * kind.byte_width)
    valid = _validity(array)
    return values if valid is None else np.where(valid, values, 0)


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
    ticks = _fill_nulls(pa, array.view(pa.int32() if unit == "D" else pa.int64())).astype(
        np.int64, copy=False
    )
    # NumPy would read the smallest int64 as NaT; its successor is rejected like any value out of range.
    datetimes = np.maximum(ticks, np.iinfo(np.int64).min + 1).view(f"datetime64[{unit}]")
    return column_from_array(datetimes, definition, valid=valid)


def _from_strings(array: Any, definition: ColumnDef, valid: Mask | None) -> Column:
    import pyarrow as pa

    strings = _strings_of(array, definition.type.descriptor.stored is bytes)
    mask = NO_MASK if valid is None else valid
    if not _is_mostly_distinct(strings, mask):
        factorize = kernels.selected(factorize_strings)
        if (
            factorize is factorize_strings
        ):  # A client has no compiled kernels, and Arrow is faster than NumPy.
            encoded = array.dictionary_encode()
            codes, copied = (
                _fill_nulls(pa, encoded.indices).copy(),
                _strings_of(encoded.dictionary, strings.binary),
            )
        else:
            codes, first_rows = factorize(strings.heap, strings.offsets, mask)
            copied = strings.take(first_rows)
    elif valid is None:
        # Storage deduplicates the few repeated strings.
        codes = np.arange(len(array), dtype=np.int32)
        copied = StringArray(strings.heap.copy(), strings.offsets, strings.binary)
    else:
        codes = np.where(valid, np.arange(len(array), dtype=np.int32), 0)
        copied = strings.take(codes, valid)
    return Column(definition.type, codes, valid, _check_unicode(copied, definition))


def _is_mostly_distinct(strings: StringArray, valid: Mask) -> bool:
    """Estimate from a sample whether deduplication would save less than about a third of the strings."""
    n = len(strings)
    if n <= _SAMPLE_MIN:
        return False
    n_sampled = min(max(n // 32, _SAMPLE_MIN), _SAMPLE_MAX)
    rows = np.arange(0, n, n // n_sampled)
    sample, present = strings.take(rows), valid[rows] if len(valid) else NO_MASK
    n_present = int(np.count_nonzero(present)) if len(valid) else len(rows)
    if 4 * n_present <= len(rows):
        return False
    _, first_rows = kernels.selected(factorize_strings)(sample.heap, sample.offsets, present)
    # A sample of s among d equally common strings has about s * s / (2 * d) repetitions.
    return 2 * n * (n_present - len(first_rows)) < n_present * n_present


def _strings_of(array: Any, binary: bool) -> StringArray:
    """Wrap a large string or binary array, sharing its bytes and copying its offsets."""
    _, offset_buffer, data = array.buffers()
    offsets = np.frombuffer(offset_buffer, np.int64, len(array) + 1, array.offset * 8)
    heap = np.zeros(0, np.uint8) if data is None else np.frombuffer(data, np.uint8)
    return StringArray(heap[int(offsets[0]) : int(offsets[-1])], shrink_offsets(offsets - offsets[0]), binary)


def _check_unicode(strings: StringArray, definition: ColumnDef) -> StringArray:
    """Return `strings`, or raise `TypeMismatchError` if one is not valid Unicode."""
    try:
        strings.check()
    except TypeMismatchError as error:
        raise TypeMismatchError.of_value(definition.name, None, str(error), error.sqlstate) from error
    return strings


def arrow_table(names: Sequence[str], columns: Sequence[Column]) -> Any:
    """Return columns as a pyarrow Table, in which packed values are binary."""
    import pyarrow as pa

    return pa.Table.from_arrays([stored_arrow(pa, column) for column in columns], names=list(names))
