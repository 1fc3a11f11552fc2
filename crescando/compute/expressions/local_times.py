"""Vectorised conversions between instants and local times. NULL and failed rows may hold any data."""

from functools import lru_cache

import numpy as np

from crescando.catalog.datatypes.datetimes import TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.catalog.datatypes.temporal.units import DAY
from crescando.catalog.datatypes.temporal.zones import Zone
from crescando.compute.columns.sort_keys import I64

_COMPARISONS_MAX = 32
"""Up to this number of changes, comparing all rows with each is faster than a binary search."""


def offsets(zone: Zone, data: I64, *, is_local: bool = False) -> I64:
    """Return the microseconds east of UTC for instants or local times, or one element if all are equal."""
    if zone.is_fixed or not len(data):
        return np.array([zone.first.offset], np.int64)
    low, high = (max(TIMESTAMP_MIN, min(int(x), TIMESTAMP_MAX)) // DAY for x in (data.min(), data.max()))
    starts, found = _table(zone, low, high, is_local)
    if len(starts) > _COMPARISONS_MAX:
        return found.take(starts.searchsorted(data, "right"))
    index = np.zeros(len(data) if len(starts) else 1, np.uint8)
    for start in starts:
        index += (data >= start).view(np.uint8)
    return found.take(index)


@lru_cache(maxsize=64)
def _table(zone: Zone, first_day: int, last_day: int, is_local: bool) -> tuple[I64, I64]:
    bounds = first_day * DAY, (last_day + 1) * DAY
    changes = zone.changes(*bounds)
    starts = np.array(changes.local_times if is_local else changes.instants, np.int64)
    first, last = starts.searchsorted(bounds)
    return starts[first:last], np.array([x.offset for x in changes.periods[first : last + 1]], np.int64)
