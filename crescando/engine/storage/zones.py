"""The least and the greatest keys of each *zone*, a run of `ZONE_ROWS` rows of a segment.

A scan computes these *ends* (`kernels.zones`) of a column when it first needs them, and leaves them for later
ones. An update only records its zone and its *version*, the count of the column's updates. A scan of any
version, in any thread, therefore knows which zones to read again. Ends ignore NULL, but not tombstones.

A segment and its snapshots share a `Zones` for as long as no row moves and no code changes. Checkpoints use
the versions too, to find the columns that have changed.
"""

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

from crescando.compute.columns.encoded import BitColumn, ColumnData
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN, Mask, order_keys

ZONE_ROWS = 1 << 12

STRAYS_MAX = 128
"""The depth of the ends in a column with stray rows. A zone tolerates fewer than this many on each side."""

DELETIONS = 1 << 32
"""Deletions are recorded as the updates of a column with this id."""

_DECODED_ZONES = 16
"""Zones that are decoded at a time, which keeps them in the cache."""


@dataclass(slots=True)
class _Computed:
    version: int
    n_rows: int
    ends: I64
    keys: range | None = None
    """From the least key of all zones to the greatest, once that has been needed."""


class Zones:
    """The known bounds of a segment's columns, and the last update of each zone."""

    def __init__(self, row_order: object = None) -> None:
        self.row_order = row_order or object()
        """Stays the same, and the versions keep counting, for as long as no row moves."""
        self.identity = object()
        """Stands for it without retaining its memory."""
        self._computed: dict[tuple[int, int], _Computed] = {}
        """By column and depth."""
        self._updated: dict[int, dict[int, int]] = {}

    @property
    def n_bytes(self) -> int:
        """The memory of the bounds."""
        return sum([each.ends.nbytes for each in list(self._computed.values())])

    def drop_bounds(self) -> None:
        """Free the bounds until a scan needs them again."""
        self._computed = {}

    def note_update(self, column: int, zones: Iterable[int], version: int) -> None:
        """Record that a version differs from the one before it only in some zones."""
        updated = self._updated.setdefault(column, {})
        for zone in zones:
            updated[zone] = version

    def updated_since(self, column: int, version: int) -> list[int]:
        """Return the zones in which a later version of a column may differ."""
        return [zone for zone, last in self._updated.get(column, {}).copy().items() if last > version]

    def has_bounds(self, column: int) -> bool:
        """Return whether the bounds of some version are known, so that few zones should need reading."""
        return (column, 1) in self._computed

    def excludes(self, column: int, version: int, n_rows: int, key: int) -> bool:
        """Return whether a key is known to lie outside the bounds of a whole segment."""
        known = self._computed.get((column, 1))
        if known is None or known.version != version or known.n_rows < n_rows:
            return False
        return key not in self.extent(column, 1, known.ends)

    def extent(self, column: int, depth: int, ends: I64) -> range:
        """Return a range that includes some result of `ends`."""
        known = self._computed.get((column, depth))
        if known is None or not (ends is known.ends or ends.base is known.ends):
            return _extent(ends)
        if known.keys is None:
            known.keys = _extent(known.ends)
        return known.keys

    def tracks_strays(self, column: int) -> bool:
        """Return whether a scan has asked for the ends of depth `STRAYS_MAX`."""
        return (column, STRAYS_MAX) in self._computed

    def ends(
        self, column: int, depth: int, version: int, data: ColumnData, valid: BitColumn | None, n_rows: int
    ) -> I64:
        """Return a row of ends for each zone of one version. They are those of exactly its first `n_rows`."""
        known, n_zones = self._computed.get((column, depth)), -(-n_rows // ZONE_ROWS)
        if known is None:
            known = _Computed(version, 0, np.zeros((0, 2 * depth), np.int64))
        # The ends of a partial zone hold only for the same rows; a later state may have appended others.
        n_known = n_zones if known.n_rows == n_rows else min(known.n_rows, n_rows) // ZONE_ROWS
        if known.version == version and n_known == n_zones:
            return known.ends[:n_zones]
        stale: list[int] = []
        if known.version != version:
            updated = self.updated_since(column, min(known.version, version))
            stale = sorted([zone for zone in updated if zone < n_known])
        found = np.empty((n_zones, 2 * depth), np.int64)
        found[:n_known] = known.ends[:n_known]
        for first, end in _runs([*stale, *range(n_known, n_zones)]):
            rows = slice(first * ZONE_ROWS, min(end * ZONE_ROWS, n_rows))
            fill = _fill_bounds if depth == 1 else _fill_ends
            fill(found[first:end], order_keys(data[rows]), None if valid is None else valid[rows])
        if version >= known.version and n_rows >= known.n_rows:
            self._computed[column, depth] = _Computed(version, n_rows, found)
        return found


def _extent(ends: I64) -> range:
    return range(int(ends[:, 0].min(initial=KEY_MAX)), int(ends[:, -1].max(initial=KEY_MIN)) + 1)


def _runs(zones: Iterable[int]) -> list[tuple[int, int]]:
    """Group ascending zones into short runs, each given by its first zone and the one after its last."""
    runs: list[tuple[int, int]] = []
    for zone in zones:
        is_adjacent = runs and runs[-1][1] == zone and zone - runs[-1][0] < _DECODED_ZONES
        runs.append((runs.pop()[0] if is_adjacent else zone, zone + 1))
    return runs


def _fill_bounds(bounds: I64, keys: I64, valid: Mask | None) -> None:
    """Compute ends of depth 1. A zone of NULLs gets a low above its high."""
    lows = highs = keys
    if valid is not None and np.count_nonzero(valid) < len(valid):
        lows, highs = np.where(valid, keys, KEY_MAX), np.where(valid, keys, KEY_MIN)
    starts = np.arange(0, len(keys), ZONE_ROWS)
    bounds[:, 0], bounds[:, 1] = np.minimum.reduceat(lows, starts), np.maximum.reduceat(highs, starts)


def _fill_ends(ends: I64, keys: I64, valid: Mask | None) -> None:
    """Compute the ends of full zones. A zone with few keys repeats some."""
    last = np.full((len(ends), 1), ZONE_ROWS - 1)
    if valid is not None:
        keys = np.where(valid, keys, KEY_MAX)
        last = np.count_nonzero(valid.reshape(-1, ZONE_ROWS), axis=1, keepdims=True) - 1
    ranks = np.arange(ends.shape[1] // 2)
    least = np.minimum(ranks, last)
    greatest = np.maximum(last - ranks[::-1], least[:, -1:])
    ends[:] = np.take_along_axis(np.sort(keys.reshape(-1, ZONE_ROWS)), np.hstack((least, greatest)), axis=1)
