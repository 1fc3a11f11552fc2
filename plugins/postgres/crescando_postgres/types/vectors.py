"""Encode whole columns with Arrow. The results equal those of `encoding`, which handles the rare cases."""

from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from crescando import Answer, DataType
from crescando.client.data.printing import printed_decimals
from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import ResultField
from crescando.sql.postgres.inputs.invalid import out_of_range
from crescando_postgres.types.instants import localized
from crescando_postgres.types.lists import encode_list
from crescando_postgres.types.stored import fits_arrow, reader

BYTES = pa.large_binary()

_EPOCH_DAYS = 10_957
_PLAIN = (oids.TEXT, oids.VARCHAR, oids.NAME, oids.JSON)
_FLOATS = {oids.FLOAT4: (pa.float32(), 1e6), oids.FLOAT8: (pa.float64(), 1e10)}
"""The type of each float, and the magnitude from which Arrow or PostgreSQL prints an exponent."""


def encode_values(values: Iterable[Any], field: ResultField, is_binary: bool, zone: str) -> pa.Array:
    """Encode Python values; return an array of `BYTES`."""
    return pa.array(encode_list(list(values), field, is_binary, zone), BYTES)


def encode_column(column: Answer, field: ResultField, is_binary: bool, zone: str) -> pa.Array:
    """Encode an answer with one column; return an array of `BYTES`."""
    kind = column.types[0]
    keeps_scales = kind.is_wide_decimal and field.oid == oids.NUMERIC and field.typmod < 0
    if keeps_scales and not is_binary and (printed := printed_decimals(column)) is not None:
        return printed
    if not fits_arrow(kind):
        distinct = pa.array([row[0] for row in column.stored_rows()]).dictionary_encode()
        values, read = distinct.dictionary.drop_null().to_pylist(), reader(kind)
        return encode_values(map(read, values) if read else values, field, is_binary, zone).take(
            distinct.indices
        )
    array = column.to_arrow().column(0).combine_chunks()
    if array.null_count == len(array):
        return pa.nulls(len(array), BYTES)
    encoded = _encode_at_once(array, field, is_binary, zone)
    if encoded is not None:
        return encoded.cast(BYTES)
    if pa.types.is_floating(array.type):
        return encode_values(array.to_pylist(), field, is_binary, zone)
    distinct = array.dictionary_encode()
    return encode_values(distinct.dictionary.to_pylist(), field, is_binary, zone).take(distinct.indices)


def _encode_at_once(array: pa.Array, field: ResultField, is_binary: bool, zone: str) -> pa.Array | None:
    kind, oid = array.type, oids.built_in(field.oid)
    if pa.types.is_string(kind) and oid == oids.BPCHAR:
        return pc.utf8_rpad(array.cast(pa.large_string()), max(field.typmod - oids.HEADER, 0))
    if (pa.types.is_string(kind) and oid in _PLAIN) or (
        kind == pa.binary() and oid == oids.BYTEA and is_binary
    ):
        return array
    if pa.types.is_integer(kind) and oid in oids.INTEGER_RANGES:
        low, high = oids.INTEGER_RANGES[oid]
        bounds = pc.min_max(array).as_py()
        if bounds["min"] < low or bounds["max"] > high:
            raise out_of_range(oid)
        return _packed(array, oids.STRUCT_FORMATS[oid]) if is_binary else array.cast(pa.string())
    if oid in _FLOATS and kind == _FLOATS[oid][0]:
        return _packed(array, oids.STRUCT_FORMATS[oid]) if is_binary else _float_text(array, field)
    if pa.types.is_date32(kind) and oid == oids.DATE:
        return _packed(array.view(pa.int32()), ">i4", _EPOCH_DAYS) if is_binary else array.cast(pa.string())
    if pa.types.is_timestamp(kind) and oid in (oids.TIMESTAMP, oids.TIMESTAMPTZ):
        if is_binary:
            return _packed(array.view(pa.int64()), ">i8", _EPOCH_DAYS * 86_400_000_000)
        return _instant_text(array, zone) if oid == oids.TIMESTAMPTZ else _timestamp_text(array)
    if pa.types.is_decimal(kind) and oid == oids.NUMERIC and not is_binary:
        scale = kind.scale if field.typmod < 0 else oids.numeric_digits(field.typmod)[1]
        # With a larger scale, Arrow prints small numbers with an exponent.
        return array.cast(pa.string()) if scale == kind.scale <= 6 else None
    return None


def _timestamp_text(array: pa.Array) -> pa.Array:
    return pc.ascii_rtrim(pc.ascii_rtrim(array.view(pa.timestamp("us")).cast(pa.string()), "0"), ".")


def _instant_text(array: pa.Array, zone: str) -> pa.Array | None:
    suffix = "+00"
    if zone:
        local, offsets, index = localized(array.view(pa.int64()).fill_null(0).to_numpy(), zone)
        if not all(map(DataType.TIMESTAMP.descriptor.admits, (local.min(), local.max()))):
            return None
        array, suffix = pa.array(local, mask=array.is_null().to_numpy(False)), pa.array(offsets).take(index)
    return pc.binary_join_element_wise(_timestamp_text(array), suffix, "")


def _float_text(array: pa.Array, field: ResultField) -> pa.Array:
    size = np.abs(array.fill_null(0).to_numpy())
    is_rare = ~(((size > 1e-4) & (size < _FLOATS[field.oid][1])) | (size == 0))
    text = array.cast(pa.string()).cast(BYTES)
    if not is_rare.any():
        return text
    mask = pa.array(is_rare)
    return pc.replace_with_mask(text, mask, encode_values(array.filter(mask).to_pylist(), field, False, ""))


def _packed(array: pa.Array, dtype: str, origin: int = 0) -> pa.Array:
    numbers = array.fill_null(0).to_numpy()
    packed = big_endian(numbers - origin if origin else numbers, dtype)
    return pc.if_else(array.is_valid(), packed, None) if array.null_count else packed


def big_endian(numbers: NDArray[Any], dtype: str) -> pa.Array:
    """Return each number in the byte order and size of `dtype`, as an array of `BYTES`."""
    data = numbers.astype(dtype)
    offsets = np.arange(len(data) + 1, dtype=np.int64) * data.itemsize
    return pa.Array.from_buffers(BYTES, len(data), [None, pa.py_buffer(offsets), pa.py_buffer(data)])


def joined(parts: Sequence[pa.Array | bytes], separator: bytes = b"", null: bytes = b"") -> pa.Array:
    """Concatenate arrays of `BYTES` and constants row by row, with `null` for NULL."""
    arguments = [pa.scalar(each, BYTES) if isinstance(each, bytes) else each for each in (*parts, separator)]
    return pc.binary_join_element_wise(*arguments, null_handling="replace", null_replacement=null)


def content(array: pa.Array) -> bytes:
    """Return the concatenated values of an array of `BYTES` or large strings."""
    _, offsets, data = array.buffers()
    start, stop = np.frombuffer(offsets, np.int64)[[array.offset, array.offset + len(array)]]
    return bytes(memoryview(data)[start:stop]) if stop > start else b""


def tuples(columns: Sequence[pa.Array]) -> pa.Array:
    """Return each row as a DataRow message and binary COPY hold it: a count, then lengths and values."""
    parts: list[pa.Array | bytes] = [len(columns).to_bytes(2)]
    for column in columns:
        parts += (big_endian(pc.binary_length(column).fill_null(-1).to_numpy(), ">i4"), column)
    return joined(parts)


def framed(kind: bytes, bodies: pa.Array) -> bytes:
    """Return one protocol message per body."""
    return content(joined([kind, big_endian(pc.binary_length(bodies).to_numpy() + 4, ">i4"), bodies]))
