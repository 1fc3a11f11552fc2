"""Vectorised building blocks of grouping: assigning group ids, and choosing each group's extreme row.

Rows share an id only if all their values are equal, where NULL equals NULL, NaN equals NaN and 0.0 equals
-0.0. Ids follow the sort order of the integer keys, not the order of the rows.
"""

from collections.abc import Iterable, Sequence

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.limbs import BASE, Limbs
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN, order_keys
from crescando.compute.expressions.unpacked import Unpacked, concatenated
from crescando.compute.expressions.values import Value, broadcast_array
from crescando.compute.kernels import ranking
from crescando.compute.kernels.grouping import group_order

_SORTED_ROWS = 256
"""So few rows are sorted without selecting the first ones."""

_SPAN_PER_ROW = 128
"""Numbers that lie further apart are ranked by sorting, instead of in a bitmap."""


def equality_keys(value: Value) -> list[I64]:
    """Return integer columns that are equal exactly where the values are; NULLs add a second column."""
    data = order_keys(value.data)
    if value.valid is None:
        return [data]
    return [value.valid.astype(np.int64), np.where(value.valid, data, np.int64(0))]


def factorise(columns: Sequence[I64]) -> tuple[I64, I64]:
    """Group the rows of integer columns; return each group's first row and each row's group id."""
    if len(columns[0]) == 0:
        none = np.zeros(0, np.int64)
        return none, none
    ids, span = packed_keys(columns)
    return _rank(ids, span), ids


def packed_keys(columns: Sequence[I64]) -> tuple[I64, int]:
    """Return numbers that sort as one or more rows do, and a bound on them."""
    ids, span, append = np.zeros(len(columns[0]), np.int64), 1, kernels.selected(ranking.append_digit)
    for each in columns:
        column = np.ascontiguousarray(each, np.int64)
        wider = append(ids, span, column)
        if not wider:
            span = len(_rank(ids, span))
            if span == len(ids):
                break
            wider = append(ids, span, column)
        if not wider:
            _rank(ranks := column.copy(), 1 << 64)
            wider = append(ids, span, ranks)
        span = wider
    return ids, span


def _rank(numbers: I64, span: int) -> I64:
    """See `ranking.rank_small`."""
    if span <= _SPAN_PER_ROW * len(numbers):
        return kernels.selected(ranking.rank_small)(numbers, span)
    order = stable_order(numbers, span) if span * len(numbers) <= ranking.SPAN_MAX else numbers.argsort()
    return kernels.selected(ranking.rank_ordered)(numbers, order)


def stable_order(numbers: I64, span: int) -> I64:
    """Return the permutation that sorts numbers in ``range(span)``, and keeps the order of equal ones."""
    if span <= 2 * len(numbers):
        return kernels.selected(group_order)(np.require(numbers, np.int64, ("C", "W")), span)[0]
    if span * len(numbers) > ranking.SPAN_MAX:
        return numbers.argsort(kind="stable")
    # Sorting numbers is several times faster than sorting their indices.
    n_bits = len(numbers).bit_length()
    order = numbers << n_bits
    order |= np.arange(len(numbers))
    order.sort()
    order &= (1 << n_bits) - 1
    return order


def leading_rows(keys: Iterable[I64], n_rows: int, count: int) -> I64:
    """Return ascending rows that include the first `count` by some keys, with all their ties.

    It reads only as many keys as it takes to leave few rows.
    """
    chosen, tied, pending = [], np.arange(n_rows), iter(keys)
    while 0 < 4 * count < len(tied) > _SORTED_ROWS and (key := next(pending, None)) is not None:
        key = key[tied] if len(tied) < n_rows else key
        if key.min() < key.max():
            bound = np.partition(key, count - 1)[count - 1]
            chosen.append(tied[key < bound])
            tied, count = tied[key == bound], count - len(chosen[-1])
    return np.sort(np.concatenate([*chosen, tied])) if chosen else tied


def repeated_numbers(groups: Sequence[I64], numbers: Sequence[Unpacked]) -> list[I64]:
    """Return the repeats of a number within a group, by chunk. The row with the least scale is none."""
    starts, scale = np.cumsum([0, *map(len, groups)]), max(each.scale for each in numbers)
    hashes, mix = np.concatenate(groups), kernels.selected(ranking.mix_column)

    def by_chunk(rows: I64) -> list[I64]:
        return list(map(np.subtract, np.split(rows, rows.searchsorted(starts[1:-1])), starts))

    for own, each in zip(np.split(hashes, starts[1:-1]), numbers, strict=True):
        for digits in _last_limbs(each.at_scale(scale)):
            mix(own, np.ascontiguousarray(broadcast_array(digits, own.shape)))
    rows = kernels.selected(ranking.colliding_rows)(hashes, len(hashes).bit_length() + 4)
    chosen = by_chunk(rows)
    suspects = concatenated(list(map(Unpacked.take, numbers, chosen)), list(map(len, chosen)))
    assert isinstance(suspects, Unpacked)
    firsts, ids = factorise([*suspects.units, np.concatenate(list(map(np.take, groups, chosen)))])
    if suspects.scales is not None:
        firsts = extreme_rows(ids, len(firsts), suspects.scales, greatest=False)
    return by_chunk(np.delete(rows, firsts))


def _last_limbs(units: Limbs) -> Limbs:
    """Return the last 18 digits, in a form that does not depend on the number of limbs."""
    if len(units) > 2:
        return units[:2]
    return [units[0] % BASE, (units[0] // BASE if len(units) == 1 else units[1]) % BASE]


def extreme_rows(groups: I64, n_groups: int, keys: I64, *, greatest: bool) -> I64:
    """Return the first row with the least or greatest key of each group. Empty groups are omitted."""
    keys = keys.astype(np.int64, copy=False)  # `ufunc.at` is many times slower if it has to cast.
    best = np.full(n_groups, KEY_MIN if greatest else KEY_MAX, np.int64)
    (np.maximum if greatest else np.minimum).at(best, groups, keys)
    at = (keys == best[groups]).nonzero()[0]
    row = np.full(n_groups, -1)
    row[groups[at][::-1]] = at[::-1]
    found: I64 = row[row >= 0]
    return found
