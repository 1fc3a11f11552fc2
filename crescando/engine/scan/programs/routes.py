"""Choose how a read runs: which tables it joins in place, and whether a cycle would be faster."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from crescando.engine.scan.joins.execution import FILTER_RATIO, FILTERED_ROWS_MIN
from crescando.engine.scan.joins.in_place import key_columns
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.facts import DeclinedError
from crescando.engine.scan.programs.filters import Filter
from crescando.engine.statement.relations import Grouped, Relation

SHORT_ROWS_MAX = 1 << 18
"""A read of no more rows is always faster as a program, even if it calls the evaluator."""

LONE_ROWS_MAX, SCANNED_ROWS_MAX = 1 << 19, 1 << 22
"""The rows that may pass the tests while other threads are idle, and the rows in the selected zones."""

ALIKE_MAX = 4
"""If more long reads of one shape are running, a cycle does their common work only once."""

_SCAN_SPEEDUP = 16
"""Testing this many rows in a scan takes as long as looking up one."""


class Route(NamedTuple):
    """The estimates for one execution.

    Attributes
    ----------
    n_selected, n_passing : int
        The rows in the zones that its scans select, and those of them that pass the tests.
    in_place : frozenset of int
        The relations that are joined in place.
    shares : mapping
        By joined relation, the share of its rows that pass its filter.
    """

    n_selected: int
    n_passing: int
    in_place: frozenset[int] = frozenset()
    shares: Mapping[int, float] = {}

    def prefers_cycle(self, n_alike: int, *, has_idle_threads: bool) -> bool:
        """Return whether a cycle, which divides and shares a scan, gains more than its planning costs."""
        if self.n_selected > SCANNED_ROWS_MAX:
            return True
        if has_idle_threads:
            return self.n_passing > LONE_ROWS_MAX
        return n_alike > ALIKE_MAX and self.n_passing > SHORT_ROWS_MAX


def route_of(
    root: Relation, filters: Mapping[int, Filter], scanned: Collection[int], binding: Binding
) -> Route:
    """Return the route of a read, or decline it. The relations in `scanned` cannot be joined in place."""
    if len(filters) == 1:
        n_rows = binding.states[root.table].n_rows
        if n_rows <= SHORT_ROWS_MAX:
            return Route(n_rows, n_rows)
        return Route(*filters[root.driving.number].estimate(binding))
    counts = {number: each.estimate(binding) for number, each in filters.items()}
    shares, in_place = dict[int, float](), set[int]()
    pending = [(root, counts[root.driving.number][1])]
    while pending:
        relation, n_probes = pending.pop()
        if isinstance(relation.source, Grouped):
            pending.append((relation.source.relation, counts[relation.driving.number][1]))
        for join in relation.joins:
            inner = join.relation
            n_selected, n_passing = counts[inner.driving.number]
            if not (n_stored := binding.states[inner.table].n_rows):
                raise DeclinedError  # An outer join reads the first row where it finds none.
            shares[inner.number] = n_passing / n_stored / (1 + (inner.where is not None))
            is_filtered = inner.where is not None or inner.joins or inner.conditions
            is_cheaper = not is_filtered or n_probes < n_passing + n_selected // _SCAN_SPEEDUP
            if is_cheaper and inner.number not in scanned and key_columns(join):
                in_place.add(inner.number)
            elif n_passing > max(FILTER_RATIO * n_probes, FILTER_RATIO * FILTERED_ROWS_MIN):
                raise DeclinedError  # A cycle filters that scan by the keys of the few rows.
            pending.append((inner, n_probes if inner.number in in_place else n_passing))
    totals = [each for number, each in counts.items() if number not in in_place]
    return Route(sum([x for x, _ in totals]), sum([x for _, x in totals]), frozenset(in_place), shares)
