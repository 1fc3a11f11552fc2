"""Apply the group filters of the reads of a cycle; see `engine.group_filters`."""

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.states import States
from crescando.compute.expressions.values import Value
from crescando.engine import group_filters
from crescando.engine.group_filters import GroupColumns, GroupSelector, take_groups
from crescando.engine.scan.match.group import ShapeGroup


def filter_reads(
    group: ShapeGroup, evaluator: Evaluator, slots: I64, offsets: I64, keys: list[Value], states: list[States]
) -> tuple[I64, list[Value], list[States]]:
    """Return the result of `Grouping.finish` for some `slots`, without the groups that are not needed."""
    clauses, n_groups = group.plan.shape.group_filter, int(offsets[-1])
    if clauses is None or not clauses.terms() or n_groups < max(group_filters.FILTERED_GROUPS_MIN, 1):
        return offsets, keys, states
    is_kept, parameters = np.ones(n_groups, np.bool_), group.members.rows()
    for read in np.flatnonzero(slots >= 0).tolist():
        first, end = offsets[slots[read] : slots[read] + 2].tolist()
        is_large = end - first >= max(group_filters.FILTERED_GROUPS_MIN, 1)
        if is_large and group.plan.has_whole_groups(group.members.scope_of(read), parameters[read]):
            own = [each.slice(first, end) for each in keys], [each.of_groups(first, end) for each in states]
            selector = GroupSelector(clauses, group.constants, read, evaluator)
            is_kept[first:end] = False
            is_kept[first + selector.remaining(GroupColumns.of(end - first, *own))] = True
    kept = np.flatnonzero(is_kept)
    _, keys, states = take_groups(n_groups, keys, states, kept)
    return kept.searchsorted(offsets), keys, states
