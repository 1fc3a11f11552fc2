"""The least and the greatest key of each *zone*, a run of `ZONE_ROWS` rows of a segment.

A scan computes the bounds of a column when it first needs them, and leaves them for later ones. An update
only records its zone and its *version*, the count of the column's updates. A scan of any version, in any
thread, therefore knows which bounds to compute again. Bounds ignore NULL, but not tombstones.

A segment and its snapshots share a `Zones` for as long as no row moves and no code changes.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import numpy as np

from crescando.engine.columns.encoded import BitColumn, ColumnData
from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN, order_keys

ZONE_ROWS = 1 << 12

_DECODED_ZONES = 16
"""Zones that are decoded at a time, which keeps them in the cache."""


class _Computed(NamedTuple):
    version: int
    n_rows: int
    bounds: I64


_NOTHING = _Computed(0, 0, np.zeros((2, 0), np.int64))


class Zones:
    """The known bounds of a segment's columns, and the last update of each zone."""

    def __init__(self) -> None:
        self._computed: dict[int, _Computed] = {}
        self._updated: dict[int, dict[int, int]] = {}

    @property
    def n_bytes(self) -> int:
        """The memory of the bounds."""
        return sum([each.bounds.nbytes for each in list(self._computed.values())])

    def drop_bounds(self) -> None:
        """Free the bounds until a scan needs them again."""
        self._computed = {}

    def note_update(self, column: int, zones: Iterable[int], version: int) -> None:
        """Record that a version differs from the one before it only in some zones."""
        updated = self._updated.setdefault(column, {})
        for zone in zones:
            updated[zone] = version

    def bounds(
        self, column: int, version: int, data: ColumnData, valid: BitColumn | None, n_rows: int
    ) -> I64:
        """Return the lows and the highs of one version. A zone of NULLs has a low above its high."""
        known, n_zones = self._computed.get(column, _NOTHING), -(-n_rows // ZONE_ROWS)
        if known.version == version and known.n_rows >= n_rows:
            return known.bounds[:, :n_zones]
        n_known = n_zones if known.n_rows >= n_rows else known.n_rows // ZONE_ROWS
        runs = [(at, min(at + _DECODED_ZONES, n_zones)) for at in range(n_known, n_zones, _DECODED_ZONES)]
        if known.version != version:
            common, updated = min(known.version, version), self._updated[column].copy()
            runs += [(zone, zone + 1) for zone, last in updated.items() if last > common and zone < n_known]
        found = np.empty((2, n_zones), np.int64)
        found[:, :n_known] = known.bounds[:, :n_known]
        for first, end in runs:
            rows = slice(first * ZONE_ROWS, min(end * ZONE_ROWS, n_rows))
            lows = highs = order_keys(data[rows])
            if valid is not None and not (is_valid := valid[rows]).all():
                lows, highs = np.where(is_valid, lows, KEY_MAX), np.where(is_valid, highs, KEY_MIN)
            starts = np.arange(0, len(lows), ZONE_ROWS)
            found[:, first:end] = np.minimum.reduceat(lows, starts), np.maximum.reduceat(highs, starts)
        if version >= known.version and n_rows >= known.n_rows:
            self._computed[column] = _Computed(version, n_rows, found)
        return found
