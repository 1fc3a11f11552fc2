"""Prints many times and intervals at once: as casts do, or in patterns whose fields have a fixed width."""

from collections.abc import Sequence
from itertools import accumulate
from typing import TYPE_CHECKING

import numpy as np

from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.catalog.datatypes.temporal.units import DAY, HOUR, MINUTE, SECOND
from crescando.common.lazy import lazy_import
from crescando.compute.columns import limbs
from crescando.compute.columns.sort_keys import I64
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.expressions.distinct import factorise
from crescando.compute.expressions.intervals import INTERVAL, spans
from crescando.compute.expressions.joining import constant, integers, joined, part_of, value_of
from crescando.compute.expressions.slices import Slices
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.base import U8
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.catalog.datatypes.temporal import zones
    from crescando.catalog.datatypes.temporal.patterns import Part, parts_of
else:
    lazy_import(globals(), "crescando.catalog.datatypes.temporal", "zones")
    lazy_import(globals(), "crescando.catalog.datatypes.temporal.patterns", "parts_of")

ROWS_MIN = 64
"""Fewer timestamps are printed faster one by one."""

PRINTED = DataType.DATE, DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ, DataType("time"), INTERVAL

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


def printed(value: Value) -> Value:
    """Cast one of `PRINTED` to strings. NULL rows may hold any value."""
    kind = value.type
    if kind is INTERVAL:
        return _intervals(*spans(value))
    rows, index = factorise([value.data.astype(np.int64, copy=False)])
    stored = value.data[rows].astype(np.int64, copy=False)
    if kind.descriptor.bounds:
        stored = stored.clip(*kind.descriptor.bounds)
    if kind is DataType.DATE:
        characters = _characters(stored * DAY, parts_of("YYYY-MM-DD"))
        return _value(characters.reshape(-1), np.full(len(stored), characters.shape[1])).take(index)
    if kind.is_timestamp:
        parts = [_with_fraction(stored, _ISO), constant(b"+00" if kind is DataType.TIMESTAMP else b"")]
    else:
        parts = _clocks(stored)
    return value_of(joined(parts, len(stored)), DataType.STRING).take(index)


def of_instants(local: I64, offsets: I64) -> Value:
    """Print local times within the calendar, each with its offset."""
    distinct, index = np.unique(offsets, return_inverse=True)
    suffixes = part_of(StringArray.of(map(zones.offset_string, distinct.tolist()))).take(index)
    return value_of(joined([_with_fraction(local, _ISO), suffixes], len(local)), DataType.STRING)


def _with_fraction(stored: I64, pattern: str) -> Slices:
    """Print by a pattern that ends with the fraction of a second, and omit its trailing zeros."""
    characters = _characters(stored, parts_of(pattern))
    n_zeros = limbs.trailing_zeros([_remainders(stored, SECOND)], 6)
    width = characters.shape[1]
    return Slices(characters.reshape(-1), np.arange(len(stored)) * width, width - n_zeros - (n_zeros == 6))


def _clocks(micros: I64) -> list[Slices]:
    """Return the parts of the sizes of durations, such as ``01:02:03.5``."""
    hours, rest = np.divmod(np.abs(micros).view(np.uint64), HOUR)
    return [
        constant(b"0").only(hours < 10),
        integers(hours),
        _with_fraction(rest.view(np.int64), ":MI:SS.US"),
    ]


def _intervals(months: I64, days: I64, micros: I64) -> Value:
    """See `format_interval`."""
    years = np.sign(months) * (np.abs(months) // 12)
    parts, previous = list[Slices](), np.zeros(len(months), np.int64)  # The latest count that was printed.
    for counts, unit in ((years, b" year"), (months - 12 * years, b" mon"), (days, b" day")):
        field = [integers(counts), constant(unit), constant(b"s").only(counts != 1)]
        parts += [each.only(counts != 0) for each in (*_prefix(previous, counts), *field)]
        previous = np.where(counts, counts, previous)
    clock = [*_prefix(previous, micros), constant(b"-").only(micros < 0), *_clocks(micros)]
    parts += [each.only((micros != 0) | (previous == 0)) for each in clock]
    return value_of(joined(parts, len(months)), DataType.STRING)


def _prefix(previous: I64, counts: I64) -> list[Slices]:
    return [constant(b" ").only(previous != 0), constant(b"+").only((previous < 0) & (counts > 0))]


def _value(heap: U8, lengths: I64) -> Value:
    return value_of(StringArray(heap, offsets_of(lengths)), DataType.STRING)


def _characters(local: I64, parts: Sequence[Part]) -> U8:
    """Return the bytes of each timestamp as a row."""
    fields = _fields(local)
    literals = [b"0" * _WIDTHS[each.key] if each.key else each.written.encode() for each in parts]
    characters = np.tile(np.frombuffer(b"".join(literals), np.uint8), (len(local), 1))
    for part, end in zip(parts, accumulate(map(len, literals)), strict=True):
        if part.key:
            numbers = fields[part.key].astype(np.uint32)
            for place in range(end - 1, end - 1 - _WIDTHS[part.key], -1):
                rest = numbers // 10
                characters[:, place] = numbers - 10 * rest + ord("0")
                numbers = rest
    return characters


def _remainders(numbers: I64, divisor: int) -> I64:
    """Like ``%``, for which NumPy has no fast loop."""
    return numbers - numbers // divisor * divisor


def _fields(local: I64) -> dict[str, I64]:
    days, micros = local // DAY, _remainders(local, DAY)
    months = days.astype("datetime64[D]").astype("datetime64[M]")
    return {
        "YYYY": months.view(np.int64) // 12 + 1970,
        "MM": _remainders(months.view(np.int64), 12) + 1,
        "DD": days - months.astype("datetime64[D]").view(np.int64) + 1,
        "HH24": micros // HOUR,
        "MI": _remainders(micros // MINUTE, 60),
        "SS": _remainders(micros // SECOND, 60),
        "MS": _remainders(micros // 1000, 1000),
        "US": _remainders(micros, SECOND),
    }
