"""Present the indexes of a snapshot's segments to a join, which looks up many keys that must be unique.

Benchmark for the costs: ``bench-joins``.
"""

from itertools import pairwise
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.columns.system_columns import descriptor_indexes
from crescando.engine.storage.index_keys import IndexKey
from crescando.engine.storage.indexes import Run
from crescando.engine.storage.table import ScanTable

ADDRESSED_NS, SEARCHED_NS = 3.5, 12
"""The cost of a lookup in a run that has ranks, and in any other run."""

_SKIPPED_NS = 0.5
"""The cost of passing over a run that cannot have a key."""

_SCANNED_ROW_NS = 1.5
"""The unit of the `IndexKeeper`'s accounts."""


class JoinedIndex(NamedTuple):
    """The `runs` that have all keys of a snapshot, and the `words` that describe them to `PROBE`."""

    runs: list[Run]
    words: I64
    lookup_ns: float
    is_unique: bool


def index_for_join(
    table: ScanTable, key: IndexKey, known: dict[IndexKey, JoinedIndex], n_lookups: float, scan_ns: float
) -> bool:
    """Return whether a join should use an index instead of a scan, and report that to the table's keeper.

    `known` has the indexes of this snapshot, and receives a new one.
    """
    keeper, table_id = table.keeper, table.schema.id
    if keeper is None or not table.types.keys() >= set(key.columns):
        return False
    if key not in known and (described := _described(table, key)) is not None:
        known.setdefault(key, described)  # Scans may be using one that another read has added meanwhile.
    if (index := known.get(key)) is None:
        n_saved = (scan_ns - ADDRESSED_NS * n_lookups) / _SCANNED_ROW_NS
        keeper.on_scanned(table_id, table, key, n_saved, n_declared=int(_has_primary_key(table, key)))
        return False
    saved_ns = scan_ns - index.lookup_ns * n_lookups
    if saved_ns <= 0 or not index.is_unique:
        keeper.on_failed(table_id, key)
        return False
    keeper.on_served(table_id, key, saved_ns / _SCANNED_ROW_NS)
    return True


def _has_primary_key(table: ScanTable, key: IndexKey) -> bool:
    return set(key.columns).issuperset(table.key_ids)


def _described(table: ScanTable, key: IndexKey) -> JoinedIndex | None:
    """Return None if a segment lacks the index."""
    assert table.keeper is not None
    segments = list(table.all_segments())
    if not any(key.name in each.indexes for each in segments):
        table.keeper.index_if_small(table.schema.id, table, key)
    elif any((x := each.indexes.get(key.name)) is None or x.n_behind(each.n_rows) for each in segments):
        table.keeper.catch_up(table.schema.id, table, segments, key)
    numbers = descriptor_indexes(table.types)
    runs, words, costs = list[Run](), [numbers[each] for each in key.columns], list[float]()
    for position, segment in enumerate(segments):
        index = segment.indexes.get(key.name)
        if index is None or index.n_behind(segment.n_rows):
            return None
        is_exact = index.is_exact and not key.others
        for run in (each for each in (index.main, index.recent) if each.n_keyed):
            ranks = run.ranks.ctypes.data if is_exact and len(run.ranks) else 0
            words += run.entries.ctypes.data, run.n_keyed, run.fences.ctypes.data, run.shift
            words += run.high, position, is_exact, ranks
            runs.append(run)
            costs.append(ADDRESSED_NS if ranks else SEARCHED_NS)
    is_unique = _has_primary_key(table, key) or _are_distinct(runs)
    return JoinedIndex(runs, np.array(words, np.int64), _lookup_ns(runs, costs), is_unique)


def _are_distinct(runs: list[Run]) -> bool:
    """Return whether it is evident that no key occurs twice in some runs."""
    extents = sorted([(each.low, each.high) for each in runs])
    are_disjoint = all(high < low for (_, high), (low, _) in pairwise(extents))
    return are_disjoint and all(each.is_distinct for each in runs)


def _lookup_ns(runs: list[Run], costs: list[float]) -> float:
    """Estimate the cost of one lookup, which tries each run whose range has the key until it finds a row."""
    total, n_left = 0.0, sum([each.n_keyed for each in runs])
    n_keys, high = n_left, max([each.high for each in runs], default=0)
    span = high - min([each.low for each in runs], default=0) + 1
    for run, cost in zip(runs, costs, strict=True):
        n_tried = max(run.n_keyed, n_left * (run.high - run.low + 1) / span)
        total, n_left = total + cost * n_tried / n_keys, n_left - run.n_keyed
    return total + _SKIPPED_NS * max(len(runs) - 1, 0)
