"""Zone maps: the least and the greatest values in each *zone*, a run of `ZONE_ROWS` rows of a segment.

A scan skips the zones that cannot satisfy its predicate. Values are compared by their sort *keys*, which are
64-bit integers. The *ends* of a zone are its d least and its d greatest keys (see `kernels.zones`). Ends of
*depth* d = 1 are its *bounds*. Deeper ends serve a nearly sorted column, whose bounds a few stray rows widen.

A scan computes the ends of a column when it first needs them, and caches them. An update leaves the cache
alone, and only records its zone and the column's new *version*, which counts the column's updates. For
example, the cache is of version 4, and update 5 changes a row of zone 2. A scan of version 5 then reads
zone 2 again, and takes the other ends from the cache. That works for a scan of any version, in any thread.

Invariants:

- Ends ignore NULL, but include deleted rows.
- A segment and its snapshots share one `Zones` until a row moves or a column's codes change.

Checkpoints also use the versions, to find the columns that have changed, and backups to find the rows.
"""

from collections.abc import Iterable

import msgspec
import numpy as np

from crescando.compute.columns.encoded import BitColumn, ColumnData
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN, Mask, order_keys

ZONE_ROWS = 1 << 12

STRAYS_MAX = 128
"""The depth of the ends in a column with stray rows. A zone tolerates fewer than this many on each side."""

DELETIONS = 1 << 32
"""Deletions are recorded as the updates of a column with this id."""

_DECODED_ZONES = 16
"""How many zones are decoded at a time, so that their keys stay in the processor's cache."""


class _Computed(msgspec.Struct):
    """The cached ends of the first `n_rows` rows of one version of a column."""

    version: int
    n_rows: int
    ends: I64
    keys: range | None = None
    """The range from the least to the greatest key of all zones, or None until `Zones.extent` needs it."""


class Zones:
    """The cached ends of a segment's columns, and the version that last updated each zone."""

    def __init__(self, row_order: object = None) -> None:
        self.row_order = row_order or object()
        """A token for the order of the rows. The next `Zones` inherits it, unless rows have moved."""
        self.identity = object()
        """A token for this object, which a cache can use as a key without keeping the ends in memory."""
        self.label = b""
        """A name that no other `Zones` of this process has had, once a backup has assigned one."""
        self._computed: dict[tuple[int, int], _Computed] = {}
        """The cached ends, by column and depth."""
        self._updated: dict[int, dict[int, int]] = {}
        """The version of the last update, by column and zone."""

    @property
    def n_bytes(self) -> int:
        """The size of the cached ends."""
        return sum([each.ends.nbytes for each in list(self._computed.values())])

    def drop_bounds(self) -> None:
        """Free the cached ends. The next scan that needs them computes them again."""
        self._computed = {}

    def note_update(self, column: int, zones: Iterable[int], version: int) -> None:
        """Record that a version differs from the one before it only in some zones."""
        updated = self._updated.setdefault(column, {})
        for zone in zones:
            updated[zone] = version

    def updated_since(self, column: int, version: int) -> list[int]:
        """Return the zones in which a later version of a column may differ."""
        return [zone for zone, last in self._updated.get(column, {}).copy().items() if last > version]

    def ages(self, n_rows: int) -> I64:
        """Return a number for each zone of the first `n_rows` rows, which every update of the zone raises."""
        ages = np.zeros(-(-n_rows // ZONE_ROWS), np.int64)
        for updated in self._updated.values():
            zones, versions = (np.fromiter(each, np.int64) for each in (updated, updated.values()))
            is_inside = zones < len(ages)
            ages[zones[is_inside]] += versions[is_inside]
        return ages

    def has_bounds(self, column: int) -> bool:
        """Return whether any version of a column has cached bounds, which are then cheap to refresh."""
        return (column, 1) in self._computed

    def excludes(self, column: int, version: int, n_rows: int, key: int) -> bool:
        """Return whether a key is known to lie outside the bounds of a whole segment."""
        known = self._computed.get((column, 1))
        if known is None or known.version != version or known.n_rows < n_rows:
            return False
        return key not in self.extent(column, 1, known.ends)

    def extent(self, column: int, depth: int, ends: I64) -> range:
        """Return a range that includes all keys in `ends`, which is a result of the method of that name."""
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
        """Return the ends of the first `n_rows` rows of a version of a column, as one array row per zone."""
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
    """Compute ends of depth 1. A zone of only NULLs gets a lower bound above its upper bound."""
    lows = highs = keys
    if valid is not None and np.count_nonzero(valid) < len(valid):
        lows, highs = np.where(valid, keys, KEY_MAX), np.where(valid, keys, KEY_MIN)
    starts = np.arange(0, len(keys), ZONE_ROWS)
    bounds[:, 0], bounds[:, 1] = np.minimum.reduceat(lows, starts), np.maximum.reduceat(highs, starts)


def _fill_ends(ends: I64, keys: I64, valid: Mask | None) -> None:
    """Compute the ends of full zones. A zone with fewer keys than ends repeats some keys."""
    last = np.full((len(ends), 1), ZONE_ROWS - 1)
    if valid is not None:
        keys = np.where(valid, keys, KEY_MAX)
        last = np.count_nonzero(valid.reshape(-1, ZONE_ROWS), axis=1, keepdims=True) - 1
    ranks = np.arange(ends.shape[1] // 2)
    least = np.minimum(ranks, last)
    greatest = np.maximum(last - ranks[::-1], least[:, -1:])
    ends[:] = np.take_along_axis(np.sort(keys.reshape(-1, ZONE_ROWS)), np.hstack((least, greatest)), axis=1)
