"""Build the index of a segment in short steps while the segment changes, and let an index catch up."""

from collections.abc import Generator
from contextlib import closing

import numpy as np

from crescando.engine.storage.index_keys import IndexKey
from crescando.engine.storage.indexes import SegmentIndex, sort_run
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.storage.stale_rows import StaleRows

CAUGHT_UP_ROWS = 1 << 13
"""A reader adds at most this many rows to an index."""

RECENT_SHARE, RECENT_ROWS_MIN = 1 / 16, 1 << 12
"""An index is built again once its recent run has a larger share of the rows, and more rows."""


def build(table: SegmentSet, segment: Segment, key: IndexKey) -> Generator[None, None, bool]:
    """Build an index of a segment, or return False if it changes too much. It may raise `FailingKeyError`."""
    with closing(StaleRows(segment, key.columns)) as stale:
        zones, n_rows, step = segment.zones, segment.n_rows, key.step_rows(table)
        keys, is_keyed, nulls = np.empty(n_rows, np.int64), np.zeros(n_rows, np.bool_), []
        for start in range(0, n_rows, step):
            rows = slice(start, min(start + step, n_rows))
            found = key.read(table, segment, np.arange(rows.start, rows.stop))
            keyed = rows if len(found.keyed) == rows.stop - start else found.keyed
            keys[keyed], is_keyed[keyed] = found.keys, True
            nulls.append(found.nulls)
            yield
            # New zones mean that its rows have moved, or that a column has new codes or is gone.
            if segment.zones is not zones or segment not in table.all_segments():
                return False
        main = yield from sort_run(keys, is_keyed, np.concatenate(nulls))
        index = SegmentIndex(frozenset(key.columns), n_rows, main)
        if segment.zones is not zones or not index.note(stale.take(n_rows, n_rows)):
            return False
        segment.set_index(key.name, index)
        return True


def catch_up(table: SegmentSet, segment: Segment, key: IndexKey) -> bool:
    """Let an index cover its segment, starting one if there is none, unless that would take long.

    It may raise `FailingKeyError`.
    """
    index, n_rows = segment.indexes.get(key.name) or SegmentIndex(frozenset(key.columns), 0), segment.n_rows
    n_behind = index.n_behind(n_rows)
    if n_behind > min(CAUGHT_UP_ROWS, key.step_rows(table)) or is_overgrown(index, 4 / 3):
        return False
    if n_behind:
        segment.set_index(key.name, index.caught_up(n_rows, *key.read(table, segment, index.behind(n_rows))))
    return True


def is_overgrown(index: SegmentIndex, tolerance: float = 1) -> bool:
    """Return whether the recent run, whose entries take three times the memory, is due to be merged."""
    return len(index.recent.entries) > tolerance * max(RECENT_SHARE * index.n_covered, RECENT_ROWS_MIN)
