"""Vectors of intervals as months, days and microseconds, and their conversions."""

from collections.abc import Callable
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.temporal.units import DAY, MONTH_DAYS
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.expressions.values import (
    Errors,
    Value,
    broadcast_array,
    distinct_codes,
    new_dictionary,
)
from crescando.schema import DataType

INTERVAL = DataType("interval")
_LAYOUT = np.dtype([("high", ">u2"), ("low", ">i8"), ("months", ">u4"), ("days", ">u4")])
"""The stored form of `catalog.datatypes.intervals`."""

_HALF_32 = 1 << 31
_LENGTH_MAX = 1 << 60
"""More microseconds than the calendar has, and few enough that sums of parts do not overflow."""


class Spans(Value):
    """Computed intervals whose lengths fit 64 bits. `data` and `dictionary` are computed on first use."""

    __slots__ = ("days", "length", "months")

    def __init__(
        self, months: I64, days: I64, length: I64, valid: Mask | None = None, error: Errors | None = None
    ) -> None:
        self.type, self.valid, self.error = INTERVAL, valid, error
        self.months, self.days = broadcast_array(months, length.shape), broadcast_array(days, length.shape)
        self.length = length

    def __getattr__(self, name: str) -> Any:
        if name not in ("data", "dictionary"):
            raise AttributeError(name)
        records, dictionary = np.empty(len(self.length), _LAYOUT), new_dictionary(INTERVAL)
        records["high"], records["low"] = 0x8000 - (self.length < 0), self.length
        records["months"], records["days"] = self.months + _HALF_32, self.days + _HALF_32
        offsets = offsets_of(np.full(len(records), _LAYOUT.itemsize))
        codes = dictionary.intern_array(StringArray(records.view(np.uint8), offsets, True))
        self.dictionary, self.data = dictionary, codes
        return getattr(self, name)

    @property
    def micros(self) -> I64:
        """The part that is neither months nor days."""
        micros: I64 = self.length - (self.months * MONTH_DAYS + self.days) * DAY
        return micros

    @property
    def size(self) -> int:
        return len(self.length)

    def rough_keys(self) -> I64:
        return self.length

    def masked(self, valid: Mask | None, error: Errors | None) -> Spans:
        return Spans(self.months, self.days, self.length, valid, error)

    def _mapped(self, change: Callable[[NDArray[Any]], NDArray[Any]]) -> Spans:
        masks = (None if each is None else change(each) for each in (self.valid, self.error))
        return Spans(change(self.months), change(self.days), change(self.length), *masks)

    def take(self, rows: NDArray[Any]) -> Spans:
        return self._mapped(lambda each: each[rows])

    def broadcast(self, n: int) -> Spans:
        if all(each is None or each.size == n for each in (self.length, self.valid, self.error)):
            return self
        return self._mapped(lambda each: broadcast_array(each, (n,)))

    def known(self) -> Mask:
        return Value(self.type, self.length, self.valid, self.error).known()


def compared_intervals(*values: Value) -> Value | None:
    """Return numbers whose signs compare the stored forms of two intervals, unless one is too long."""
    a, b = (each if isinstance(each, Spans) else intervals(*spans(each)) for each in values)
    if a is None or b is None:
        return None
    signs = a.length - b.length
    if not signs.all():
        signs = np.where(signs, signs, np.where(a.months != b.months, a.months - b.months, a.days - b.days))
    return Value(DataType.INT64, signs)


def spans(value: Value) -> tuple[I64, I64, I64]:
    """Return the months, days and microseconds of intervals."""
    if isinstance(value, Spans):
        return value.months, value.days, value.micros
    used, index = distinct_codes(value.data, len(dictionary := value.get_dictionary()))
    heap, starts, lengths = dictionary.slices(used)
    is_stored, parts = lengths == _LAYOUT.itemsize, np.zeros((3, len(used)), np.int64)
    records = heap[starts[is_stored, None] + np.arange(_LAYOUT.itemsize)].view(_LAYOUT)[:, 0]
    months, days = (records[name].astype(np.int64) - _HALF_32 for name in ("months", "days"))
    # The product can wrap around, but the difference fits.
    parts[:, is_stored] = months, days, records["low"] - (months * MONTH_DAYS + days) * DAY
    return parts[0].take(index), parts[1].take(index), parts[2].take(index)


def length_keys(value: Value) -> list[I64]:
    """Return the whole days and the remaining microseconds by which intervals are compared."""
    months, days, micros = spans(value)
    return [months * MONTH_DAYS + days + micros // DAY, micros % DAY]


def are_moderate(*parts: Any) -> bool:
    pairs = zip(parts, (MONTH_DAYS * DAY, DAY, 1), strict=True)
    return all(
        -(limit := _LENGTH_MAX // size) < each.min(initial=0) and each.max(initial=0) < limit
        for each, size in pairs
    )


def intervals(*parts: Any) -> Spans | None:
    """Combine months, days and microseconds, unless the lengths need more than 64 bits."""
    if not are_moderate(*parts):
        return None
    months, days, micros = (each.astype(np.int64, copy=False) for each in parts)
    return Spans(months, days, (months * MONTH_DAYS + days) * DAY + micros)


def elapsed(micros: Value) -> Value | None:
    """Split microseconds into days and a remainder."""
    wide = micros.data.astype(np.int64, copy=False)
    days = (wide + (wide >> 63 & DAY - 1)) // DAY  # Rounded towards zero.
    return Spans(np.zeros(1, np.int64), days, wide) if are_moderate(np.zeros(1), days, np.zeros(1)) else None


def canonical_intervals(value: Value) -> Value | None:
    """Express intervals in whole days and a remainder."""
    if isinstance(value, Spans):
        return elapsed(Value(DataType.INT64, value.length))
    used, index = distinct_codes(value.data, len(value.get_dictionary()))
    months, days, micros = spans(Value(INTERVAL, used, dictionary=value.dictionary))
    if not are_moderate(months, days, micros):
        return None
    found = elapsed(Value(DataType.INT64, (months * MONTH_DAYS + days) * DAY + micros))
    return None if found is None else found.take(index)
