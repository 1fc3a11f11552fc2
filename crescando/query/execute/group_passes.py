"""Merges the partial groups of several storage processes in passes, if they are too many for one.

Each pass reads one range of the keys' hashes from the same snapshot. The client merges its groups, and keeps
only those that remain after HAVING and the limit, or only the counts of their distinct values. The first pass
is small, and its size shows how wide the others can be.
"""

from collections.abc import Callable, Sequence

import numpy as np
from msgspec.structs import replace

from crescando.client.memory.pool import POOL
from crescando.compute import guard
from crescando.compute.columns.sort_keys import KEY_MIN
from crescando.compute.expressions.aggregate import count_states, finish
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.grouping import MERGING_FACTOR, merge_groups
from crescando.compute.expressions.states import States
from crescando.compute.expressions.values import from_column, to_column
from crescando.compute.statement.shape import Apply, Column, Parameter, Shape, with_options
from crescando.engine.base import Partials
from crescando.engine.group_filters import GroupColumns, GroupSelector, hashed_terms, take_groups
from crescando.errors import QueryMemoryError
from crescando.roles.protocol.requests import GroupBlock, GroupsPage, MultiPartRead, ReadOutcome, Request
from crescando.schema import DataType
from crescando.types import FULL_RING

PASS_BYTES = 128 << 20
"""The size of the partial groups that a pass aims at, unless little memory is free."""

_SHARES, _FIRST_SHARES = 1 << 8, 1 << 2
"""The hashes are divided into so many equal shares, of which the first pass takes a few."""


def merge_in_passes(request: Request, read: Callable[[Request], ReadOutcome]) -> ReadOutcome:
    """Return an outcome with the groups of a read that can be in its result. `read` must see one state."""
    shape, kept = _with_hash_range(request.shape, len(request.parameters)), list[GroupsPage]()
    n_done, width, n_kept_bytes = 0, _FIRST_SHARES, 0
    while n_done < _SHARES:
        width = min(width, _SHARES - n_done)
        low, end = (int(KEY_MIN) + each * ((1 << 64) // _SHARES) for each in (n_done, n_done + width))
        try:
            own = replace(request, shape=shape, parameters=(*request.parameters, 0, low, end - 1))
            page, n_bytes = _reduced(request, read(own))
        except QueryMemoryError:
            if width == 1:
                raise
            width = max(width // 4, 1)
            continue
        kept.append(page)
        n_done, n_kept_bytes = n_done + width, n_kept_bytes + page.block.partials.n_bytes
        # If the result will not fit, this fails after the first pass.
        if (n_expected := MERGING_FACTOR * n_kept_bytes * _SHARES // n_done) > POOL.available_bytes():
            guard.claim_whole(n_expected)
        n_wanted = min(PASS_BYTES, POOL.available_bytes() // (2 * MERGING_FACTOR))
        width = max(width * n_wanted // n_bytes, 1)
    return MultiPartRead(kept[0].position, (), tuple(kept))


def _with_hash_range(shape: Shape, first: int) -> Shape:
    """Restrict a read to a range of hashes. The parameters from `first` on are the seed and the bounds."""
    seed, low, high = (Parameter(first + each, DataType.INT64) for each in range(3))
    hashes = Apply("hash_row", (seed, *hashed_terms(shape)), DataType.INT64)
    tests = Apply(">=", (hashes, low), DataType.BOOL), Apply("<=", (hashes, high), DataType.BOOL)
    where = Apply("and", tests if shape.where is None else (shape.where, *tests), DataType.BOOL)
    return with_options(replace(shape, where=where), may_reuse=False)


def _reduced(request: Request, outcome: ReadOutcome) -> tuple[GroupsPage, int]:
    """Merge the groups of a pass, and return what remains of them, with their former size."""
    n_bytes = sum(each.block.partials.n_bytes for each in outcome.groups)
    guard.claim_whole(MERGING_FACTOR * n_bytes)
    n_groups, keys, states = merge_groups([x.block.partials.of_read(x.index) for x in outcome.groups])
    states, clauses = _with_counts(states, n_groups), request.shape.group_filter
    if clauses is not None and clauses.terms() and n_groups:
        values = list(map(from_column, keys))
        selector = GroupSelector(clauses, Constants([[request.parameters]]), 0, Evaluator())
        remaining = selector.remaining(GroupColumns.of(n_groups, values, states))
        n_groups, values, states = take_groups(n_groups, values, states, remaining)
        keys, states = list(map(to_column, values)), [each.compacted() for each in states]
    # Pages of one scope are only concatenated, and those without any are merged.
    scope = (FULL_RING,) if hashed_terms(request.shape) == request.shape.group_by else ()
    return GroupsPage(scope, _block(n_groups, keys, states), 0, outcome.position), n_bytes


def merged_page(pages: Sequence[GroupsPage]) -> GroupsPage:
    """Merge partial groups, which can then be merged with further ones."""
    guard.claim_whole(MERGING_FACTOR * sum(each.block.partials.n_bytes for each in pages))
    merged = merge_groups([each.block.partials.of_read(each.index) for each in pages])
    return GroupsPage((), _block(*merged), 0, pages[0].position)


def _block(n_groups: int, keys: Sequence[Column], states: Sequence[States]) -> GroupBlock:
    zero = np.zeros(1, np.int64)
    return GroupBlock(Partials(zero, zero, zero, ((),), np.array([0, n_groups]), tuple(keys), tuple(states)))


def _with_counts(states: Sequence[States], n_groups: int) -> list[States]:
    """Replace distinct values by their counts. No other pass has the same value in the same group."""
    return [
        count_states(finish(each, n_groups).values, each.type) if each.function == "count_distinct" else each
        for each in states
    ]
