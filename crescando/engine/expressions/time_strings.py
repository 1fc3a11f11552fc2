"""Print many timestamps at once, in patterns whose fields have a fixed number of digits."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.datatypes.temporal.patterns import Part, parts_of
from crescando.datatypes.temporal.units import DAY, HOUR, MINUTE, SECOND
from crescando.engine.columns.sort_keys import I64
from crescando.engine.columns.string_heap import StringArray, offsets_of
from crescando.engine.expressions.values import Value, interned
from crescando.engine.kernels.base import U8
from crescando.schema import DataType

ROWS_MIN = 64
"""Fewer timestamps are printed faster one by one."""

_WIDTHS = {"YYYY": 4, "MM": 2, "DD": 2, "HH24": 2, "MI": 2, "SS": 2, "MS": 3, "US": 6}

_ISO = "YYYY-MM-DD HH24:MI:SS.US"

_PATTERN_LENGTH_MAX = 64


def formatted(local: I64, pattern: str) -> Value | None:
    """Compute ``to_char``, or return None if a field or a year has no fixed width."""
    parts = parts_of(pattern)
    is_fixed = all(not x.key or (x.key in _WIDTHS and not (x.prefix or x.ordinal)) for x in parts)
    if not (is_fixed and any(each.key for each in parts)) or len(pattern) > _PATTERN_LENGTH_MAX:
        return None
    if local.min() < TIMESTAMP_MIN or local.max() > TIMESTAMP_MAX:
        return None
    characters = _characters(local, parts)
    return _value(characters.reshape(-1), np.full(len(local), characters.shape[1]))


def of_timestamps(stored: I64, suffix: str) -> Value:
    """Cast timestamps to strings, whose fractions have no trailing zeros."""
    stored = np.clip(stored, TIMESTAMP_MIN, TIMESTAMP_MAX)  # NULL rows may hold any value.
    characters = _characters(stored, parts_of(f'{_ISO}"{suffix}"'))
    is_kept, end = np.ones(characters.shape, np.bool_), characters.shape[1] - len(suffix)
    for n_digits in range(1, 7):
        is_kept[:, end - n_digits] = stored % 10**n_digits != 0
    is_kept[:, end - 7] = is_kept[:, end - 6]
    return _value(characters[is_kept], is_kept.sum(axis=1))


def _value(heap: U8, lengths: I64) -> Value:
    dictionary, codes = interned(StringArray(heap, offsets_of(lengths)), DataType.STRING)
    return Value(DataType.STRING, codes, dictionary=dictionary)


def _characters(local: I64, parts: Sequence[Part]) -> U8:
    """Return the bytes of each timestamp as a row."""
    fields, columns = _fields(local), list[U8]()
    for part in parts:
        if part.key:
            numbers = fields[part.key].astype(np.int32)
            digits = (numbers // 10**n % 10 for n in reversed(range(_WIDTHS[part.key])))
            columns += [(each + ord("0")).astype(np.uint8) for each in digits]
        else:
            columns += [np.full(len(local), each, np.uint8) for each in part.written.encode()]
    return np.stack(columns, axis=1)


def _fields(local: I64) -> dict[str, I64]:
    days, micros = np.divmod(local, DAY)
    months = days.astype("datetime64[D]").astype("datetime64[M]")
    years, month = np.divmod(months.astype(np.int64), 12)
    return {
        "YYYY": years + 1970,
        "MM": month + 1,
        "DD": days - months.astype("datetime64[D]").astype(np.int64) + 1,
        "HH24": micros // HOUR,
        "MI": micros // MINUTE % 60,
        "SS": micros // SECOND % 60,
        "MS": micros % SECOND // 1000,
        "US": micros % SECOND,
    }
