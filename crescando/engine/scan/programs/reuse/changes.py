"""Find the zones of a scanned table that may contribute differently in two states of the tables.

A zone has changed if it has lost a row, a column that the scan reads was updated in it, or a moving bound has
passed one of its rows. It has also changed if the bounds of its probes include the key of a joined row that
is new or has changed. Whatever cannot be traced changes all zones. Either state may be the older one.

Benchmark for the threshold: ``bench-refresh``.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN, Mask
from crescando.compute.kernels.program_format import SEGMENT_ZONES, ZONE_ROWS
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.reuse.zone_sets import ALL_ZONES, WHOLE_SEGMENT, ZoneSet, zone_set
from crescando.engine.scan.programs.states import SegmentVersion, StateVersion, TableState
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.zones import DELETIONS

Bounds = tuple[int, int]
"""A closed interval of the stored numbers of a column."""

_TRACED_MAX = 256
"""The changes of a joined table are traced through at most so many of its zones."""


class JoinLink(NamedTuple):
    """A joined row matters only to those rows of an earlier source whose `probe` equals its `key`."""

    source: int
    probe: int
    key: int


class MovingBound(NamedTuple):
    """An inequality between a column and a parameter that is not part of the question."""

    column: int
    parameter: int


class SourceTable(NamedTuple):
    """A stored relation on which a scan depends. The first is the scanned one, and has no `links`.

    `state` is the key of its state.
    """

    state: int
    columns: frozenset[int]
    bounds: tuple[MovingBound, ...]
    links: tuple[JoinLink, ...]


class Basis(NamedTuple):
    """What an execution reads: the version of each source, and the values of its moving bounds."""

    versions: tuple[StateVersion, ...]
    bounds: tuple[tuple[int | None, ...], ...]

    def precedes(self, other: Basis) -> bool:
        """Return whether it lacks a write that another has seen."""
        return any(map(StateVersion.precedes, self.versions, other.versions))


class _ChangedRows(NamedTuple):
    segment: Segment
    rows: slice | I64


class _UntracedError(Exception):
    """A change of a joined table may affect any row."""


class ZoneChanges:
    """The differences between the basis `then` and the basis `now`, which is that of `binding`.

    `zones` has the changed ones, as they are numbered now.
    """

    def __init__(self, sources: Sequence[SourceTable], then: Basis, now: Basis, binding: Binding) -> None:
        self._sources, self._then, self._now, self._binding = sources, then, now, binding
        self._states = [binding.states[each.state] for each in sources]
        try:
            self.zones = self._written() | self._crossed_zones() | self._rejoined()
        except _UntracedError:
            self.zones = ALL_ZONES

    def renumbered(self, zones: ZoneSet) -> ZoneSet | None:
        """Return some zones of the other basis as they are numbered now, unless a segment is gone."""
        then, now = self._then.versions[0], self._now.versions[0]
        if then.positions == now.positions:
            return zones
        found = 0
        for identity, position in then.positions.items():
            if own := zones >> position * SEGMENT_ZONES & WHOLE_SEGMENT:
                if identity not in now.positions:
                    return None
                found |= own << now.positions[identity] * SEGMENT_ZONES
        return found

    def unchanged(self, zones: ZoneSet) -> ZoneSet | None:
        """Like `renumbered` for some full zones, if all of them contribute what they did."""
        found = self.renumbered(zones)
        if found is None or found & self.zones or found & ~self._now.versions[0].full_zones:
            return None
        return found

    def _written(self) -> ZoneSet:
        then, now, found = self._then.versions[0].segments, self._now.versions[0].segments, 0
        for position, (identity, ours) in enumerate(now.items()):
            if identity in then and then[identity].updates != ours.updates:
                segment, columns = self._states[0].segments[position], (*self._sources[0].columns, DELETIONS)
                for zone in _updated_zones(segment, then[identity], columns):
                    found |= 1 << position * SEGMENT_ZONES + zone
        return found

    def _rejoined(self) -> ZoneSet:
        """Trace the changed rows of each joined table to the rows that probe it, up to the scanned table."""
        found, inherited = 0, dict[int, list[_ChangedRows]]()
        for number in range(len(self._sources) - 1, 0, -1):
            changed = inherited.get(number, []) + self._own_rows(number) + self._crossed_rows(number)
            if not changed:
                continue
            links = self._sources[number].links
            if not links or len(changed) > _TRACED_MAX:
                raise _UntracedError
            owner = links[0].source
            state = self._states[owner]
            wanted = {x.probe: self._key_bounds(number, x, changed) for x in links if x.source == owner}
            if owner:
                inherited.setdefault(owner, []).extend(_rows_within(state, wanted))
            else:
                found |= zone_set(_zones_within(state, wanted))
        return found

    def _own_rows(self, number: int) -> list[_ChangedRows]:
        """Return the rows of a joined table that have been written. They must all still have their keys."""
        then, now = self._then.versions[number].segments, self._now.versions[number].segments
        if then is now:
            return []
        if not then.keys() <= now.keys():
            raise _UntracedError
        source, found = self._sources[number], list[_ChangedRows]()
        for segment, (identity, ours) in zip(self._states[number].segments, now.items(), strict=True):
            theirs = then.get(identity) or SegmentVersion(0, ours.updates)
            if theirs == ours:
                continue
            if theirs.n_rows > ours.n_rows or _updated_zones(segment, theirs, [x.key for x in source.links]):
                raise _UntracedError
            for zone in _updated_zones(segment, theirs, (*source.columns, DELETIONS)):
                found.append(_ChangedRows(segment, _rows_of_zone(segment, zone)))
            if theirs.n_rows < ours.n_rows:
                found.append(_ChangedRows(segment, slice(theirs.n_rows, ours.n_rows)))
        return found

    def _crossed(self, number: int) -> list[dict[int, list[Bounds]]]:
        """Return the values that each moving bound of a source has passed, by its column."""
        found, then, now = [], self._then.bounds[number], self._now.bounds[number]
        for bound, old, new in zip(self._sources[number].bounds, then, now, strict=True):
            if old != new:
                if old is None or new is None:
                    raise _UntracedError
                found.append({bound.column: [(min(old, new), max(old, new))]})
        return found

    def _crossed_zones(self) -> ZoneSet:
        found = 0
        for each in self._crossed(0):
            found |= zone_set(_zones_within(self._states[0], each))
        return found

    def _crossed_rows(self, number: int) -> list[_ChangedRows]:
        return [rows for each in self._crossed(number) for rows in _rows_within(self._states[number], each)]

    def _key_bounds(self, number: int, link: JoinLink, changed: Sequence[_ChangedRows]) -> list[Bounds]:
        """Return intervals that include the keys of some rows, in the numbers of the probing column."""
        found, strings = list[Bounds](), self._states[number].dictionaries.get(link.key)
        for segment, rows in changed:
            keys = segment.data[link.key][rows].astype(np.int64)
            if (valid := segment.valid.get(link.key)) is not None:
                keys = keys[valid[rows]]
            if strings is not None:
                probes = self._states[link.source].dictionaries[link.probe]
                keys = self._binding.resources.translations.codes(strings, probes)[keys]
                keys = keys[(keys >= 0) & (keys < len(probes))]
            found.append((int(keys.min()), int(keys.max())) if len(keys) else (KEY_MAX, KEY_MIN))
        return found


def _updated_zones(segment: Segment, other: SegmentVersion, columns: Sequence[int]) -> set[int]:
    """Return the zones in which some columns may differ, among the rows that two versions both have."""
    found, n_rows = set[int](), min(segment.n_rows, other.n_rows)
    for column in columns:
        ours, theirs = segment.versions.get(column, 0), other.updates.get(column, 0)
        if ours != theirs:
            found.update(segment.zones.updated_since(column, min(ours, theirs)))
    return {zone for zone in found if zone * ZONE_ROWS < n_rows}


def _rows_of_zone(segment: Segment, zone: int) -> slice:
    return slice(zone * ZONE_ROWS, min((zone + 1) * ZONE_ROWS, segment.n_rows))


def _overlapping(lows: I64, highs: I64, intervals: Sequence[Bounds]) -> Mask:
    found = np.zeros(len(lows), np.bool_)
    for low, high in intervals:
        found |= (lows <= high) & (highs >= low)
    return found


def _zones_within(state: TableState, wanted: dict[int, list[Bounds]]) -> I64:
    """Return the numbers of the zones in which each of some columns may lie in one of its intervals."""
    is_wanted = np.ones(len(state.zone_numbers), np.bool_)
    for column, intervals in wanted.items():
        lows, highs = state.zone_map.bounds(column)
        is_wanted &= _overlapping(lows, highs, intervals)
    return state.zone_numbers[is_wanted]


def _rows_within(state: TableState, wanted: dict[int, list[Bounds]]) -> list[_ChangedRows]:
    """Like `_zones_within`, for the rows of a joined table."""
    found, zones = list[_ChangedRows](), _zones_within(state, wanted)
    if len(zones) > _TRACED_MAX:
        raise _UntracedError
    for number in zones.tolist():
        segment = state.segments[number // SEGMENT_ZONES]
        rows = _rows_of_zone(segment, number % SEGMENT_ZONES)
        is_wanted = np.ones(rows.stop - rows.start, np.bool_)
        for column, intervals in wanted.items():
            keys = segment.data[column][rows].astype(np.int64)
            is_wanted &= _overlapping(keys, keys, intervals)
        if is_wanted.any():
            found.append(_ChangedRows(segment, rows.start + is_wanted.nonzero()[0]))
    return found
