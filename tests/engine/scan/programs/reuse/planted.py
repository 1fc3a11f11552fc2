"""Patches that each remove one part of the key of kept results, or of the versions that they record."""

from copy import copy
from unittest.mock import patch

from crescando.compute.kernels.program_format import SEGMENT_ZONES, ZONE_ROWS
from crescando.engine.scan.programs.reuse import changes, questions, refresh
from crescando.engine.scan.programs.reuse.changes import ZoneChanges
from crescando.engine.scan.programs.states import StateVersion
from crescando.engine.storage.zones import DELETIONS

KEY_PARTS = "code", "constants", "scope", "memos"


def _wrapping(owner, name, wrapper):
    original = getattr(owner, name)
    return patch.object(owner, name, lambda *args: wrapper(original, *args))


def key_without(part):
    def key(original, *args):
        return tuple(each for n, each in enumerate(original(*args)) if n != KEY_PARTS.index(part))

    return _wrapping(questions.ReusableScan, "key", key)


def total_of_any_period():
    def exact_total(original, self):
        if totals := list(self._question.totals.values()):
            self._question.totals = {self._rounded: totals[0]}
        return original(self)

    return _wrapping(refresh.Refresh, "_exact_total", exact_total)


def runs_of_any_period():
    def disjoint(original, self, exact, selected):
        runs = [(x._replace(period=refresh._clipped(self._rounded, x.extent)), zones) for x, zones in exact]
        return original(self, runs, selected)

    return _wrapping(refresh.Refresh, "_disjoint", disjoint)


def without_edges():
    return patch.object(refresh, "_ends", lambda *_: [])


def without_segment_identity():
    def initialize(original, self, segments):
        original(self, segments)
        self.segments = dict(enumerate(self.segments.values()))
        self.positions = {each: each for each in self.segments}

    return _wrapping(StateVersion, "__init__", initialize)


def without_segment_order():
    return _wrapping(ZoneChanges, "renumbered", lambda original, self, zones: original(self, zones) and zones)


def keeping_partial_zones():
    def initialize(original, self, segments):
        original(self, segments)
        for position, each in enumerate(self.segments.values()):
            self.full_zones |= 1 << position * SEGMENT_ZONES + (each.n_rows - 1) // ZONE_ROWS

    return _wrapping(StateVersion, "__init__", initialize)


def accepting_later_rows():
    return patch.object(ZoneChanges, "unchanged", ZoneChanges.renumbered)


def _forging(source, forge):
    """Replace the recorded segments of a source with a function of them and the present ones."""

    def initialize(original, self, sources, then, now, binding):
        versions = list(then.versions)
        forged = versions[source] = copy(versions[source])
        forged.segments = forge(forged.segments, now.versions[source].segments)
        original(self, sources, then._replace(versions=tuple(versions)), now, binding)

    return _wrapping(ZoneChanges, "__init__", initialize)


def without_joined_row_counts():
    return _forging(1, lambda then, now: {x: y._replace(n_rows=now[x].n_rows) for x, y in then.items()})


def without_new_joined_segments():
    return _forging(1, lambda then, now: now | then)


def without_lost_joined_segments():
    return _forging(1, lambda then, now: {x: y for x, y in then.items() if x in now})


def _with_updates_of(select):
    return _wrapping(
        changes,
        "_updated_zones",
        lambda original, segment, other, columns: original(segment, other, select(columns)),
    )


def without_updates():
    return _with_updates_of(lambda columns: [each for each in columns if each == DELETIONS])


def without_deletions():
    return _with_updates_of(lambda columns: [each for each in columns if each != DELETIONS])


def without_former_keys():
    """Trace an updated join key like any other column. Only the check of the keys omits `DELETIONS`."""
    return _with_updates_of(lambda columns: columns if DELETIONS in columns else [])


def without_indirect_changes():
    return patch.object(changes, "_rows_within", lambda *_: [])


def without_moving_bounds():
    return patch.object(ZoneChanges, "_crossed_zones", lambda *_: 0)


def without_joined_periods():
    return patch.object(ZoneChanges, "_crossed_rows", lambda *_: [])


def without_untraced_changes():
    return patch.object(changes, "ALL_ZONES", 0)


def without_translated_strings():
    def key_bounds(self, number, link, changed):
        codes = [segment.data[link.key][rows] for segment, rows in changed]
        return [(int(each.min()), int(each.max())) for each in codes]

    return patch.object(ZoneChanges, "_key_bounds", key_bounds)
