"""Computes a shared join's aggregates for `merge`. Each joined row stands for a group of the large table.

Aggregates of that table merge its partial states; those of other tables weight each value by the group's row
count, or raise `UnshareableError` if that could overflow. `groups` holds each joined row's result group.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from crescando.client.data.columns import take
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.aggregate import Accumulator, States, finish, merge_states
from crescando.engine.expressions.values import from_column
from crescando.engine.statement.functions import aggregate_type
from crescando.engine.statement.shape import Column
from crescando.query.joins.dimension import expanded
from crescando.query.joins.query import UnshareableError
from crescando.schema import DataType


def counted(counts: I64, groups: I64, n_groups: int) -> Column:
    """Return the sum of `counts` in each group."""
    return Column(DataType.INT64, _sums(groups, counts, n_groups))


def merged(pages: Sequence[tuple[int, States]], rows: I64, groups: I64, n_groups: int) -> Column:
    """Merge partial states, once for each time that their group is in the ascending `rows`.

    Each page has its number of groups, and `rows` counts through all pages.
    """
    parts, start = [], 0
    for size, states in pages:
        low, high = rows.searchsorted((start, start + size)).tolist()
        own, counts = rows[low:high] - start, np.bincount(states.group, minlength=size)
        owners, at = expanded((counts.cumsum() - counts)[own], counts[own])
        if states.values is None:
            limb, digit, values = states.limb[at], states.digit[at], None
        else:
            limb, digit, values = states.limb, states.digit, take(states.values, at)
        parts.append(States(states.function, states.type, groups[low:high][owners], limb, digit, values))
        start += size
    return _finished(parts, n_groups)


def weighted(function: str, argument: Column, counts: I64, groups: I64, n_groups: int) -> Column:
    """Aggregate values of which each stands for `counts` rows."""
    counts = counts if argument.valid is None else counts * argument.valid
    if function == "count":
        return counted(counts, groups, n_groups)
    aggregate_type(function, argument.type)  # Rejects, for example, a sum of strings.
    accumulator, values = Accumulator(function, argument.type), argument.values
    if accumulator.keeps_values:
        accumulator.add(groups, n_groups, from_column(argument))
    elif argument.type.is_exact and _fits(values, counts):
        accumulator.add_totals(_sums(groups, counts, n_groups), _sums(groups, values * counts, n_groups))
    else:
        # The state of one value is a list of digits, whose products with a count are exact.
        accumulator.add(np.arange(len(counts)), len(counts), from_column(argument))
        each = accumulator.states()
        if not _fits(each.digit, counts):
            raise UnshareableError
        digits = each.digit * counts[each.group]
        return _finished([States(function, each.type, groups[each.group], each.limb, digits)], n_groups)
    return finish(accumulator.states(), n_groups)


def _fits(values: I64, counts: I64) -> bool:
    """Return whether any sum of products of `values` and `counts` fits int64."""
    return max(int(values.max(initial=0)), -int(values.min(initial=0))) * int(counts.sum()) < 1 << 62


def _sums(cells: I64, values: I64, n_cells: int) -> I64:
    totals = np.zeros(n_cells, np.int64)
    np.add.at(totals, cells, values)
    return totals


def _finished(parts: Sequence[States], n_groups: int) -> Column:
    """Finish states whose entries are in any order and may repeat."""
    first = parts[0]
    if len(first.limb):
        limb = np.concatenate([each.limb for each in parts])
        limbs = np.bincount(limb).nonzero()[0]
        if n_groups * len(limbs) <= 8 * len(limb):  # A table of all cells is cheaper than sorting.
            column = np.zeros(256, np.int64)
            column[limbs] = np.arange(len(limbs))
            cells = np.concatenate([each.group for each in parts]) * len(limbs) + column.take(limb)
            digits = _sums(cells, np.concatenate([each.digit for each in parts]), n_groups * len(limbs))
            group, at = np.divmod(digits.nonzero()[0], len(limbs))
            whole = States(first.function, first.type, group, limbs[at].astype(np.uint8), digits[digits != 0])
            return finish(whole, n_groups)
    return finish(merge_states(parts, [np.arange(n_groups)] * len(parts)), n_groups)
