"""Build DataRow messages."""

from __future__ import annotations

import struct
from collections.abc import Iterable, Sequence
from functools import lru_cache
from typing import Any

from crescando import Answer
from crescando.sql.postgres.fields import Field
from crescando_postgres.types import vectors
from crescando_postgres.types.encoding import Encoder, encoder

VECTOR_ROWS_MIN = 256
"""The number of rows from which encoding by columns repays its fixed cost."""

_NULL = b"\xff\xff\xff\xff"
_length = struct.Struct(">i").pack
_header = struct.Struct(">cih").pack


def data_rows(
    answer: Answer, fields: Sequence[Field], formats: Sequence[int], start: int = 0, stop: int | None = None
) -> bytes:
    """Return the DataRow messages for a range of an answer's rows.

    As in a Bind message, `formats` is empty for text, or has one code for all fields, or one for each.
    """
    n_rows = len(answer)
    if start or (stop is not None and stop < n_rows):
        n_rows = len(answer := answer.slice(start, stop))
    if n_rows < VECTOR_ROWS_MIN or not fields:
        return data_rows_of(answer.rows(), fields, formats)
    columns = map(vectors.encode_column, answer.to_arrow().columns, fields, _are_binary(len(fields), formats))
    return vectors.framed(b"D", vectors.tuples(list(columns)))


def data_rows_of(rows: Iterable[Sequence[Any]], fields: Sequence[Field], formats: Sequence[int]) -> bytes:
    """Return the DataRow messages for rows of Python values."""
    encoders = _encoders(tuple(fields), tuple(formats))
    if not encoders:
        return b"".join([_header(b"D", 6, 0) for _ in rows])
    columns = [
        [_NULL if value is None else _length(len(data := encode(value))) + data for value in column]
        for encode, column in zip(encoders, zip(*rows, strict=True), strict=False)
    ]
    width = len(columns)
    bodies = map(b"".join, zip(*columns, strict=True))
    return b"".join([_header(b"D", len(body) + 6, width) + body for body in bodies])


def _are_binary(count: int, formats: Sequence[int]) -> list[bool]:
    return list(map(bool, formats)) if len(formats) > 1 else [any(formats)] * count


@lru_cache(maxsize=1_024)
def _encoders(fields: tuple[Field, ...], formats: tuple[int, ...]) -> list[Encoder]:
    pairs = zip(fields, _are_binary(len(fields), formats), strict=True)
    return [encoder(field.oid, field.typmod, is_binary) for field, is_binary in pairs]
