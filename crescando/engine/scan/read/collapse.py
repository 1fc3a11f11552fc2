"""Answer many unselective aggregates from the distinct combinations of the columns that they use.

One pass aggregates the rows by every tested and grouped column. Each read then evaluates its predicate on
these combinations instead of the rows. This applies only to reads that cannot fail.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from math import prod

import numpy as np

from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN, Mask
from crescando.engine.expressions.aggregate import Accumulator, accumulator_of
from crescando.engine.expressions.distinct import factorise
from crescando.engine.expressions.evaluate import satisfied
from crescando.engine.expressions.frame import Frame, Source
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.values import Value
from crescando.engine.scan.match.domains import Domain, interval_domain, listed_domain
from crescando.engine.scan.match.group import Group
from crescando.engine.scan.match.sampling import Sample
from crescando.engine.statement.shape import Aggregate, Apply, ColumnRef, Term
from crescando.engine.storage.table import Table

ROWS_MIN = 1 << 15
"""On a smaller table, pairs cost less than the arrays of combinations."""

MATCHES_MIN = 1.0
"""The reads of a shape must together match a row this many times on average."""

CELLS_MAX, ROWS_PER_CELL = 1 << 20, 2
"""Bounds on the number of possible combinations."""

_INFALLIBLE = frozenset({"and", "or", "not", "is_null", "in", "=", "<>", "<", "<=", ">", ">="})
_SAMPLED_READS = 4
_LOW_BITS = (1 << 32) - 1
_EMPTY = {"min": KEY_MAX, "max": KEY_MIN}
_MERGE = {"min": np.minimum, "max": np.maximum}

_Field = tuple[str, int | None]
"""What an array holds per combination (count, low, high, min or max), and of which column."""


@dataclass(frozen=True, slots=True)
class Collapse:
    """The reads of one shape, and the domains of the columns that they test or group by."""

    group: Group
    domains: dict[int, Domain]
    evaluator: Evaluator

    @staticmethod
    def of(group: Group, table: Table, sample: Sample, evaluator: Evaluator) -> Collapse | None:
        """Return None unless collapsing is possible and should be cheaper than pairs."""
        plan, shape, n = group.plan, group.plan.shape, group.constants.n
        if n < 2 or not (shape.is_grouped and plan.conjuncts) or plan.fixes_key or table.n_stored < ROWS_MIN:
            return None
        keys = [term.column for term in shape.group_by if isinstance(term, ColumnRef)]
        if (
            plan.only_counts
            or len(keys) < len(shape.group_by)
            or not all(map(_is_mergeable, shape.aggregates))
            or not all(map(_cannot_fail, plan.conjuncts))
        ):
            return None
        sampled = range(0, n, -(-n // _SAMPLED_READS))
        frames = [Frame(sample, group.constants, None, each, evaluator) for each in sampled]
        if n * np.mean([satisfied(plan.conjuncts, each)[0].mean() for each in frames]) < MATCHES_MIN:
            return None
        listed = {column: listed_domain(table, column) for column in sorted(plan.tested.union(keys))}
        # Intervals cost a binary search per row, so they serve only if listing gives too many combinations.
        for prefers_intervals in (False, True):
            domains = {}
            for column, domain in listed.items():
                if column not in keys and (domain is None or prefers_intervals):
                    domain = interval_domain(table, column, plan.conjuncts, group.constants) or domain
                if domain is None:
                    return None
                domains[column] = domain
            if prod(x.n_rows for x in domains.values()) <= min(CELLS_MAX, table.n_stored // ROWS_PER_CELL):
                return Collapse(group, domains, evaluator)
        return None


class Combinations:
    """Partial aggregates of some rows, for each combination of domain values."""

    def __init__(self, collapse: Collapse) -> None:
        self._collapse = collapse
        self._sizes = [each.n_rows for each in collapse.domains.values()]
        fields = [field for each in collapse.group.plan.shape.aggregates for field in _fields(each)]
        self._arrays: dict[_Field, I64] = {
            field: np.full(prod(self._sizes), _EMPTY.get(field[0], 0)) for field in [("count", None), *fields]
        }

    def add(self, source: Source, visible: Mask | None) -> None:
        """Add the visible rows of a source."""
        cells = np.zeros(source.n_rows, np.int64)
        for domain in self._collapse.domains.values():
            cells *= domain.n_rows
            cells += domain.codes(source)
        for (kind, column_id), array in self._arrays.items():
            value = None if column_id is None else source.column(column_id)
            known = visible
            if value is not None and value.valid is not None:
                known = value.valid if visible is None else value.valid & visible
            if value is None or kind == "count":
                np.add.at(array, cells, 1 if known is None else known.astype(np.int64))
                continue
            data = value.data.astype(np.int64, copy=False)
            data = data if known is None else np.where(known, data, _EMPTY.get(kind, 0))
            if kind in _MERGE:
                _MERGE[kind].at(array, cells, data)
            elif data.min(initial=0) >= -_LOW_BITS and data.max(initial=0) <= _LOW_BITS:
                if kind == "low":
                    np.add.at(array, cells, data)
            else:
                np.add.at(array, cells, data & _LOW_BITS if kind == "low" else data >> 32)

    def groups(self, reads: I64) -> Iterator[tuple[int, list[Value], list[Accumulator]]]:
        """Yield the keys and aggregates of each of some reads that matches a row."""
        collapse, shape = self._collapse, self._collapse.group.plan.shape
        used = self._arrays["count", None].nonzero()[0]
        if len(used) == 0:
            return
        codes = dict(zip(collapse.domains, np.unravel_index(used, self._sizes), strict=True))
        source = _Values(
            {c: domain.column(c).take(codes[c]) for c, domain in collapse.domains.items()}, len(used)
        )
        columns = [term.column for term in shape.group_by if isinstance(term, ColumnRef)]
        first, group_of = factorise([np.zeros(len(used), np.int64), *(codes[each] for each in columns)])
        arrays = {field: array[used] for field, array in self._arrays.items()}
        for read in reads.tolist():
            frame = Frame(source, collapse.group.constants, None, read, collapse.evaluator)
            matched = satisfied(collapse.group.plan.conjuncts, frame)[0].nonzero()[0]
            if len(matched) == 0:
                continue
            totals, groups = {}, group_of[matched]
            for field, array in arrays.items():
                totals[field] = np.full(len(first), _EMPTY.get(field[0], 0))
                _MERGE.get(field[0], np.add).at(totals[field], groups, array[matched])
            found = totals["count", None].nonzero()[0]
            keys = [source.column(each).take(first[found]) for each in columns]
            states = [_state(each, [totals[x][found] for x in _fields(each)]) for each in shape.aggregates]
            yield read, keys, states


@dataclass(frozen=True, slots=True)
class _Values:
    columns: dict[int, Value]
    n_rows: int

    def column(self, column_id: int) -> Value:
        return self.columns[column_id]


def _fields(aggregate: Aggregate) -> list[_Field]:
    column = aggregate.term.column if isinstance(aggregate.term, ColumnRef) else None
    kinds = {"count": (), "sum": ("low", "high"), "avg": ("low", "high")}
    return [(kind, column) for kind in ("count", *kinds.get(aggregate.function, (aggregate.function,)))]


def _state(aggregate: Aggregate, totals: list[I64]) -> Accumulator:
    state, counts = accumulator_of(aggregate), totals[0]
    if aggregate.function in _MERGE:
        assert aggregate.term is not None
        kind = aggregate.term.type
        state.add(
            np.arange(len(counts)), len(counts), Value(kind, totals[1].astype(PHYSICAL[kind]), counts > 0)
        )
    elif aggregate.function == "count":
        state.add_totals(counts, None)
    else:
        state.add_totals(*totals)
    return state


def _is_mergeable(aggregate: Aggregate) -> bool:
    term = aggregate.term
    if term is None or not isinstance(term, ColumnRef):
        return term is None
    is_integral = not term.type.is_textual and PHYSICAL[term.type].kind == "i"
    return aggregate.function == "count" or (is_integral and aggregate.function != "count_distinct")


def _cannot_fail(term: Term) -> bool:
    return not isinstance(term, Apply) or (term.op in _INFALLIBLE and all(map(_cannot_fail, term.args)))
