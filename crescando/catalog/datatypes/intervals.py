"""Intervals, which count months, days and microseconds separately.

The stored form is the length in microseconds (10 bytes), with 30 days to a month, then the months and the
days (4 bytes each). Each is big-endian and offset by half of its range, so that the bytes sort by length.
"""

from datetime import timedelta
from typing import Any, Self

from crescando.catalog.datatypes.registry import BY_CLASS, DataType, Descriptor, PostgresType, register
from crescando.catalog.datatypes.temporal.interval_strings import format_interval, parse_interval
from crescando.catalog.datatypes.temporal.units import DAY, MONTH_DAYS, Span, divided, out_of_range

_HALF_32, _HALF_64, _HALF_80 = 1 << 31, 1 << 63, 1 << 79
_TIMEDELTA_MAX = timedelta.max.days * DAY


class Interval(timedelta):
    """An interval that a plain `timedelta` would change, such as one month or 36 hours.

    It computes and compares as a `timedelta` with 30 days to a month, and is stored with its own `parts`.

    Attributes
    ----------
    parts : tuple of int
        The months, days and microseconds.
    """

    parts: tuple[int, int, int]

    @classmethod
    def of(cls, months: int = 0, days: int = 0, microseconds: int = 0) -> Self:
        """Return the interval with these parts."""
        value = cls(microseconds=_clamped(length((months, days, microseconds)), _TIMEDELTA_MAX))
        value.parts = months, days, microseconds
        return value

    def __reduce__(self) -> tuple[Any, ...]:
        return Interval.of, span_of(self)

    def __repr__(self) -> str:
        return "Interval.of(months={}, days={}, microseconds={})".format(*span_of(self))

    def __str__(self) -> str:
        return format_interval(span_of(self))


def length(span: Span) -> int:
    """Return the microseconds by which an interval is compared."""
    return (span[0] * MONTH_DAYS + span[1]) * DAY + span[2]


def span_of(value: timedelta) -> Span:
    """Return the parts of a Python value."""
    return getattr(value, "parts", None) or (0, *divided(value // timedelta.resolution, DAY))


def pack(span: Span) -> bytes:
    """Return the stored form of an interval."""
    months, days, micros = span
    if not (
        -_HALF_32 <= months < _HALF_32 and -_HALF_32 <= days < _HALF_32 and -_HALF_64 <= micros < _HALF_64
    ):
        raise out_of_range("interval")
    return ((length(span) + _HALF_80) << 64 | (months + _HALF_32) << 32 | (days + _HALF_32)).to_bytes(18)


def unpack(stored: bytes) -> Span:
    """Return the parts of a stored interval."""
    bits = int.from_bytes(stored)
    months, days = (bits >> 32 & 0xFFFF_FFFF) - _HALF_32, (bits & 0xFFFF_FFFF) - _HALF_32
    return months, days, (bits >> 64) - _HALF_80 - (months * MONTH_DAYS + days) * DAY


def _clamped(value: int, half: int) -> int:
    return max(-half, min(value, half - 1))


def _canonical(stored: bytes) -> bytes:
    """Use whole days, as a difference of timestamps does, and months only if the days overflow."""
    total = length(unpack(stored))
    days = divided(total, DAY)[0]
    months = 0 if abs(days) < _HALF_32 else _clamped(days // MONTH_DAYS, _HALF_32)
    days = _clamped(days - months * MONTH_DAYS, _HALF_32)
    return pack((months, days, total - length((months, days, 0))))


def _to_python(stored: bytes) -> timedelta:
    total = length(span := unpack(stored))
    is_plain = abs(total) < _TIMEDELTA_MAX and span == (0, *divided(total, DAY))
    return timedelta(microseconds=total) if is_plain else Interval.of(*span)


# fmt: off
register(
    Descriptor(
        "interval", bytes, "int32", timedelta(days=1, hours=2),
        [PostgresType("interval", 1186, 1187, 16, "interval", "interval")],
        arrow=lambda pa: pa.duration("us"), duckdb="BLOB", spark="DayTimeIntervalType",
        to_python=_to_python, from_python=lambda value: pack(span_of(value)),
        parse=lambda string: pack(parse_interval(string)), format=lambda x: format_interval(unpack(x)),
        unpack=unpack, pack=pack, canonical=_canonical,
    )
)
# fmt: on
BY_CLASS[Interval] = DataType("interval")
