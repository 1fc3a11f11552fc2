"""Find the rows of a cycle without a scan: by primary key through each segment's *locator*, or by `lookups`.

`BatchMatcher` and `write.inserts` use it unless a scan is cheaper for that many keys (`is_worth_locating`).

Benchmark for the thresholds: ``bench-application``.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64, key_intervals
from crescando.compute.expressions.values import both_valid
from crescando.compute.kernels.rows import ROW_BITS
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.plan import ShapePlan
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.storage.key_search import find_keys
from crescando.engine.storage.row_access import FEW_KEYS, ROW_MASK, RowReader
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable
from crescando.schema import DataType

_LISTED_KEYS_MAX = 1 << 12
"""More keys are not worth converting to Python objects for a `RowReader`."""

ROWS_PER_KEY = 256
"""Looking up one key in one segment costs about as much as scanning this many rows."""

_SEARCHED_OPERATIONS, _MATCHES_MAX = 32, 1 << 11
"""So many operations share a search of indexes, and a limit on their matches."""

_CROWD = 16
"""More operations share the scan of their cycle well."""

_SCANS_PER_OPERATION, _SCANS_PER_GROUP_MAX = 1 / 4, 8
"""What a group adds to a shared scan, in scans of a single operation."""

_NONE: I64 = np.zeros(0, np.int64)


class Located(NamedTuple):
    """The result of key lookups: per segment, ascending rows and their key indices; and conjuncts to test."""

    pairs: dict[Segment, tuple[I64, I64]]
    rest: tuple[Term, ...] = ()

    def find(self, block: Block) -> tuple[I64, I64]:
        """Return the pairs in a block, with rows counted from its start."""
        rows, keys = self.pairs.get(block.segment, (_NONE, _NONE))
        if not len(rows) or block.n_rows == block.segment.n_rows:
            return rows, keys
        first, last = rows.searchsorted((block.start, block.stop)).tolist()
        return rows[first:last] - block.start, keys[first:last]


def split_key(table: ScanTable, plan: ShapePlan) -> tuple[list[Parameter], tuple[Term, ...]] | None:
    """Return the parameter that each key column must equal and the other conjuncts, or None."""
    if not plan.tested.issuperset(table.key_ids):
        return None
    equal: dict[int, Parameter] = {}
    rest = []
    for term in plan.conjuncts:
        match term:
            case Apply(
                "=",
                (ColumnRef(column), Parameter() as parameter) | (Parameter() as parameter, ColumnRef(column)),
            ) if column in table.key_ids and column not in equal:
                equal[column] = parameter
            case _:
                rest.append(term)
    if len(equal) < len(table.key_ids):
        return None
    return [equal[column] for column in table.key_ids], tuple(rest)


def compare_physically(left: DataType, right: DataType) -> bool:
    """Whether values of two comparable types are equal exactly if their physical forms are."""
    return not (left.is_float or right.is_float) and left.scale == right.scale


def exact_interval(
    kind: DataType, comparisons: tuple[tuple[str, Parameter], ...], constants: Sequence[int | None]
) -> tuple[int, int]:
    """Like `join.bounds_of` for one operation, without NumPy's cost per call."""
    low, high = -(1 << 63), (1 << 63) - 1
    for (op, parameter), constant in zip(comparisons, constants, strict=True):
        if constant is None:
            return 1, 0
        below, rest = divmod(constant * 10**kind.scale, 10**parameter.type.scale)
        above = below + bool(rest)
        if op in ("=", ">=", ">"):
            low = max(low, below + 1 if op == ">" else above)
        if op in ("=", "<=", "<"):
            high = min(high, above - 1 if op == "<" else below)
    return (low, high) if low <= high else (1, 0)


def is_worth_locating(table: ScanTable, n_keys: int) -> bool:
    """Whether looking up so many keys is cheaper than a scan."""
    return n_keys <= FEW_KEYS or n_keys * ROWS_PER_KEY * sum(map(len, table.segments)) <= table.n_stored


def locate(table: ScanTable, words: Sequence[I64]) -> dict[Segment, tuple[I64, I64]]:
    """Look up keys, given as order keys or dictionary codes per column; see `Located`."""
    key_ids, segments = table.key_ids, [*table.all_segments()]
    n_max = FEW_KEYS if kernels.compiled("rows") is None else _LISTED_KEYS_MAX
    # A partitioner plug-in can store one key at several positions.
    if (
        len(words[0]) > n_max
        or carries_positions(table.schema)
        or any(table.types[x].is_float for x in key_ids)
    ):
        return find_keys(segments, key_ids, words)
    found = RowReader(table, ()).read(table, segments, [*zip(*[x.tolist() for x in words], strict=True)])
    assert found is not None
    return _by_segment(segments, np.array(found[0], np.int64))


def _by_segment(segments: list[Segment], places: I64) -> dict[Segment, tuple[I64, I64]]:
    """Return the ascending rows of each segment, and the indices of their places."""
    order, pairs = places.argsort(kind="stable"), {}
    places = places[order]
    starts = places.searchsorted(np.arange(len(segments) + 1) << ROW_BITS).tolist()
    for segment, start, stop in zip(segments, starts, starts[1:], strict=False):
        if start < stop:
            pairs[segment] = places[start:stop] & ROW_MASK, order[start:stop]
    return pairs


def look_up_group(table: ScanTable, group: ShapeGroup, n_in_cycle: int) -> Located | None:
    """Return the rows that indexes find for a group of a cycle, or None if it should be scanned."""
    lookup, n_operations = group.lookup, len(group.members)
    if lookup is None or not is_worth_locating(table, n_operations):
        return None
    segments, operations = [*table.all_segments()], group.members.rows()
    counts, places = list[int](), list[int]()
    share = max(n_operations / n_in_cycle, min(n_operations * _SCANS_PER_OPERATION, _SCANS_PER_GROUP_MAX))
    for start in range(0, n_operations, _SEARCHED_OPERATIONS):
        part = operations[start : start + _SEARCHED_OPERATIONS]
        # The first part that fails ends the search, so it stands for all the later ones.
        own_share = share * (n_operations - start if not lookup.is_served else len(part)) / n_operations
        found = lookup.find(
            table, segments, part, _MATCHES_MAX, share=own_share, is_crowded=n_in_cycle > _CROWD
        )
        if found is None:
            return None
        counts += found.counts
        places += found.places
    owners = np.arange(n_operations).repeat(counts)
    pairs = _by_segment(segments, np.array(places, np.int64))
    return Located({each: (rows, owners[x]) for each, (rows, x) in pairs.items()}, lookup.conditions.rest)


def locate_group(table: ScanTable, group: ShapeGroup) -> Located | None:
    """Return the rows whose keys a group's operations name, or None if the group should be scanned."""
    split = split_key(table, group.plan)
    if split is None or not is_worth_locating(table, len(group.members)):
        return None
    words, possible = [], None
    for column, parameter in zip(table.key_ids, split[0], strict=True):
        kind, value = table.types[column], group.constants.scalar(parameter)
        possible = both_valid(possible, value.valid)
        if value.dictionary is not None:
            words.append(value.dictionary.codes_in(table.dictionaries[column])[value.data])
        elif compare_physically(kind, value.type):
            words.append(value.data.astype(np.int64))
        else:
            low, high = key_intervals(kind.is_float, "=", value.data, kind.scale, value.type.scale)
            words.append(low)
            possible = both_valid(possible, low <= high)
    pairs = locate(table, words)
    if possible is not None:
        pairs = {each: (rows[possible[keys]], keys[possible[keys]]) for each, (rows, keys) in pairs.items()}
    return Located(pairs, split[1])
