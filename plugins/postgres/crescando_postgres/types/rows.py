"""Build DataRow messages. The general encoders take the results that the compiled kernel declines."""

import struct
from collections.abc import Callable, Iterable, Sequence
from functools import lru_cache
from inspect import isfunction
from itertools import batched, chain, cycle, repeat
from operator import add, call
from typing import Any

from crescando import Answer, DataType
from crescando.client.data.printing import has_tuples, stored_columns, string_bytes_max
from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import ResultField
from crescando.sql.postgres.oids import DESCRIBED
from crescando_postgres.types import vectors
from crescando_postgres.types.compiled import compiled_rows
from crescando_postgres.types.encoding import Encoder, direct_encoder, encoder
from crescando_postgres.types.lists import encode_list
from crescando_postgres.types.stored import reader, rows_of, stays_stored

VECTOR_ROWS_MIN = 256
"""The number of rows from which encoding by columns repays its fixed cost."""

_SLOW_TYPES, _SLOW_FACTOR = {oids.TIMESTAMP, oids.TIMESTAMPTZ, oids.NUMERIC}, 4
"""A row with one of these types takes that many times as long to encode value by value."""

_SLOW_VALUES_MAX = 24
"""With more values that each need a Python call, `encode_list` is faster."""

_STORED = {oid for oid, kind in DESCRIBED.items() if stays_stored(kind)}
_PADDED = oids.BPCHAR, oids.TYPES[oids.BPCHAR].array_oid
_VALUE_BYTES = 16
_NULL = b"\xff\xff\xff\xff"
_length = struct.Struct(">i").pack
_header = struct.Struct(">cih").pack


def data_rows(
    answer: Answer,
    fields: Sequence[ResultField],
    formats: Sequence[int],
    start: int = 0,
    stop: int | None = None,
    *,
    is_reversed: bool = False,
    zone: str = "",
) -> bytes:
    """Return the DataRow messages for a range of an answer's rows.

    As in a Bind message, `formats` is empty for text, or has one code for all fields, or one for each.
    """
    if len(fields) == 0:  # The answer still has a column.
        return _header(b"D", 6, 0) * len(range(len(answer))[start:stop])
    is_whole = not (start or is_reversed) and stop is None
    if is_whole and has_tuples(answer) and (few := _of_tuples(answer, fields, formats, zone)):
        return few
    stored = None if is_reversed else stored_columns(answer, start, stop)
    if stored and (encoded := compiled_rows(stored, fields, formats, zone)):
        return encoded
    n_rows = n_converted = len(answer)
    if stop is not None and stop < n_rows:
        n_converted = len(answer := answer.slice(start, stop))
    elif start:
        # Python values are converted in large slices, from which no later range would benefit.
        answer = answer.slice(start)
    if is_reversed or not _repays_columns(n_converted, fields) or not len(answer):
        encoders, needs_stored = _encoders(tuple(fields), tuple(formats), zone)
        rows = rows_of(answer) if needs_stored else answer.rows()
        return _encoded(rows[::-1] if is_reversed else rows, fields, formats, zone, encoders)
    are_binary = _are_binary(len(fields), formats)
    columns = map(vectors.encode_column, answer.by_column(), fields, are_binary, repeat(zone))
    return vectors.framed(b"D", vectors.tuples(list(columns)))


def _of_tuples(answer: Answer, fields: Sequence[ResultField], formats: Sequence[int], zone: str) -> bytes:
    """Encode the rows of a lookup from their stored values. Return nothing if lists are faster."""
    encoders, n_slow = _stored_encoders(answer.types, tuple(fields), tuple(formats), zone)
    rows, width = answer.stored_rows(), len(encoders)
    if rows[1:] and len(rows) * n_slow > _SLOW_VALUES_MAX:
        return b""
    values = list(chain.from_iterable(rows))
    if None in values:
        cells = [None if x is None else encode(x) for encode, x in zip(cycle(encoders), values)]
    else:
        cells = list(map(call, cycle(encoders), values))
    return _framed(batched(_with_lengths(cells), width, strict=True), width)


def _repays_columns(n_rows: int, fields: Sequence[ResultField]) -> bool:
    if n_rows * _SLOW_FACTOR < VECTOR_ROWS_MIN:
        return False
    return n_rows >= VECTOR_ROWS_MIN or any(each.oid in _SLOW_TYPES for each in fields)


def row_bytes(answer: Answer, fields: Sequence[ResultField]) -> int:
    """Estimate the size of the longest DataRow message of an answer."""
    padding = sum(max(each.typmod, 0) for each in fields if each.oid in _PADDED)
    return _VALUE_BYTES * (1 + len(fields)) + padding + string_bytes_max(answer)


def data_rows_of(
    rows: Sequence[Sequence[Any]], fields: Sequence[ResultField], formats: Sequence[int], zone: str = ""
) -> bytes:
    """Return the DataRow messages for rows of Python values."""
    return _encoded(rows, fields, formats, zone, _encoders(tuple(fields), tuple(formats), zone)[0])


def _encoded(
    rows: Sequence[Sequence[Any]],
    fields: Sequence[ResultField],
    formats: Sequence[int],
    zone: str,
    encoders: list[Encoder],
) -> bytes:
    width, n_rows = len(encoders), len(rows)
    if n_rows == 1:
        if None in rows[0]:
            cells = [None if x is None else encode(x) for encode, x in zip(encoders, rows[0], strict=True)]
        else:
            cells = list(map(call, encoders, rows[0]))
        body = b"".join(_with_lengths(cells))
        return _header(b"D", len(body) + 6, width) + body
    if not (width and n_rows):
        return _header(b"D", 6, 0) * n_rows
    columns = map(encode_list, zip(*rows, strict=True), fields, _are_binary(width, formats), repeat(zone))
    return _framed(zip(*map(_with_lengths, columns), strict=True), width)


def _framed(rows: Iterable[Iterable[bytes]], width: int) -> bytes:
    bodies = list(map(b"".join, rows))
    headers = map(_header, repeat(b"D"), map((6).__add__, map(len, bodies)), repeat(width))
    return b"".join(map(add, headers, bodies))


def _with_lengths(cells: list[Any]) -> Iterable[bytes]:
    if None in cells:
        return [_NULL if each is None else _length(len(each)) + each for each in cells]
    return map(add, map(_length, map(len, cells)), cells)


def _are_binary(count: int, formats: Sequence[int]) -> list[bool]:
    return list(map(bool, formats)) if len(formats) > 1 else [any(formats)] * count


@lru_cache(maxsize=1_024)
def _encoders(
    fields: tuple[ResultField, ...], formats: tuple[int, ...], zone: str
) -> tuple[list[Encoder], bool]:
    """Return an encoder per field, and whether some of them take stored values."""
    pairs = zip(fields, _are_binary(len(fields), formats), strict=True)
    encoders = [encoder(field.oid, field.typmod, is_binary, zone) for field, is_binary in pairs]
    return encoders, any(x.oid in _STORED for x in fields)


@lru_cache(maxsize=1_024)
def _stored_encoders(
    kinds: tuple[DataType, ...], fields: tuple[ResultField, ...], formats: tuple[int, ...], zone: str
) -> tuple[list[Encoder], int]:
    """Return an encoder of stored values per field, and how many of them are written in Python."""
    general, needs_stored = _encoders(fields, formats, zone)
    encoders = []
    for kind, field, is_binary, encode in zip(
        kinds, fields, _are_binary(len(fields), formats), general, strict=True
    ):
        read = reader(kind) if needs_stored else kind.descriptor.to_python
        encoders.append(direct_encoder(kind, field.oid, is_binary, zone) or _after(read, encode))
    return encoders, sum(map(isfunction, encoders))


def _after(read: Callable[[Any], Any] | None, encode: Encoder) -> Encoder:
    return encode if read is None else lambda value: encode(read(value))
