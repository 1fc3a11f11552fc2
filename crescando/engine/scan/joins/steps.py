"""The steps that the rows of a relation pass through: conditions, and lookups in the index of another one."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

import numpy as np

from crescando.engine.expressions.evaluate import satisfied
from crescando.engine.join_plan import columns_in, indexes_in
from crescando.engine.kernels.base import U64
from crescando.engine.scan.joins.index import EVERY_QUERY, KeyIndex
from crescando.engine.scan.joins.rows import HeldRows, JoinedRows, Queries, check_errors, unite, value_of
from crescando.engine.statement.relations import Join
from crescando.engine.statement.shape import ColumnRef, Term

_CONDITION_RANK, _EXPANSION_RANK = 0.9, 2.0


class Step:
    """Turns rows into other rows.

    Attributes
    ----------
    needs, adds : collection of int
        The columns that its input must have, and those that it adds.
    share : float
        The estimated share of the rows that it keeps.
    rank : float
        Steps with a lower rank run first where they can.
    """

    needs: set[int]
    adds: Collection[int] = ()
    share = rank = 1.0

    def apply(self, rows: JoinedRows) -> Iterator[JoinedRows]:
        """Yield the output in chunks. An empty one lets the scan pause."""
        raise NotImplementedError


class Condition(Step):
    """Keeps the rows on which a predicate is true."""

    rank = _CONDITION_RANK

    def __init__(self, term: Term, queries: Queries) -> None:
        self._term, self._queries, self.needs = term, queries, columns_in([term])
        self._is_shared = len(queries.variants(indexes_in([term]))) == 1

    def sets(self, rows: JoinedRows) -> U64:
        """Return each row's set without the queries for which the predicate is not true."""
        if self._is_shared:
            is_true, errors = satisfied((self._term,), self._queries.frame(rows))
            check_errors(errors)
            return rows.sets * is_true
        sets = np.zeros(rows.n_rows, np.uint64)
        for at, owners in rows.pairs():
            is_true, errors = satisfied((self._term,), self._queries.frame(rows, at, owners))
            check_errors(errors)
            unite(sets, at, is_true.astype(np.uint64) << owners.view(np.uint64))
        return sets

    def apply(self, rows: JoinedRows) -> Iterator[JoinedRows]:
        rows = rows.without_gaps()
        yield rows.with_sets(self.sets(rows)) if rows.n_rows else rows


class KeyFilter(Step):
    """Keeps the rows whose `column` has a value that `term` has in `held`, whatever the query."""

    rank = 0.0

    def __init__(self, column: ColumnRef, term: Term, held: HeldRows, queries: Queries) -> None:
        self.column, self.term, self.held, self._queries = column, term, held, queries
        self.needs = {column.column}

    def index(self) -> KeyIndex:
        """Build the index, which `apply` requires."""
        keys = value_of(self.term, self._queries.frame(self.held.rows()))
        self._index = KeyIndex([keys], [self.column], EVERY_QUERY, self.held.n_rows)
        return self._index

    def apply(self, rows: JoinedRows) -> Iterator[JoinedRows]:
        yield rows.joined(*self._index.probe(rows, self._queries)[:2])


class Lookup(Step):
    """Joins rows to those in `held`, which are the given `share` of their relation's source."""

    def __init__(self, join: Join, held: HeldRows, share: float, queries: Queries) -> None:
        self._join, self._held, self._queries = join, held, queries
        frame = queries.frame(held.rows())
        keys = [value_of(each, frame) for each in join.keys]
        self.index = KeyIndex(keys, join.probes, held.sets, held.n_rows)
        self._condition = None if join.condition is None else Condition(join.condition, queries)
        self._lists_matches = join.adds_columns or join.condition is not None
        self._part = self.index.prepare_matches(held) if self._lists_matches else held
        self.needs = columns_in([*join.probes, join.condition]) - held.columns.keys()
        self.adds = held.columns.keys() if join.adds_columns else ()
        self.share = min(share, 1.0) if join.kind in ("inner", "semi") and join.keys else 1.0
        self.rank = _EXPANSION_RANK if self._lists_matches and not self.index.is_unique else self.share
        if join.kind == "not in":
            sets, valid = held.rows().each_set, keys[0].valid
            self._has_rows = np.bitwise_or.reduce(sets)
            self._has_null = np.bitwise_or.reduce(sets[:0] if valid is None else sets[~valid])

    def apply(self, rows: JoinedRows) -> Iterator[JoinedRows]:
        kind, probes = self._join.kind, self._join.probes
        if rows.has_gaps and not (probes and isinstance(probes[0], ColumnRef)):
            rows = rows.without_gaps()
        found = self.index.probe(rows, self._queries)
        if kind == "semi" and not self._lists_matches:
            yield rows.joined(*found[:2])
            return
        matched = np.zeros(0 if kind == "inner" else rows.n_rows, np.uint64)
        if not self._lists_matches:
            matched[found[0]] = found[1]
        for kept, sets, at in self.index.matches(found) if self._lists_matches else ():
            both = rows.joined(kept, sets, self._part, at)
            both.kept = both.kept if self.index.is_unique else kept  # Otherwise rows can repeat.
            if self._condition is not None and len(kept):
                sets = self._condition.sets(both)
                both = both.with_sets(sets if self._join.adds_columns else sets[:0])
            if kind != "inner":
                unite(matched, kept, sets)
            yield both
        if kind == "semi":
            yield rows.with_sets(matched)
        elif kind != "inner":
            yield self._unmatched(rows, rows.sets & ~matched)

    def _unmatched(self, rows: JoinedRows, sets: U64) -> JoinedRows:
        if self._join.kind == "not in":
            # With a NULL on either side, the test is unknown unless the subquery has no rows.
            valid = value_of(self._join.probes[0], self._queries.frame(rows)).valid
            sets &= ~self._has_null
            if valid is not None:
                sets[~valid] &= ~self._has_rows
        rest = rows.with_sets(sets)
        if self._join.kind != "left":
            return rest
        return JoinedRows(rest.n_rows, rest.sets, self._held.nulls(), np.zeros(rest.n_rows, np.int64), rest)


def in_order(steps: Sequence[Step], absent: set[int]) -> tuple[list[Step], list[Step]]:
    """Order the steps that can run if the source lacks the columns `absent`; also return the others."""
    ordered, left = list[Step](), sorted(steps, key=lambda each: each.rank)
    while (step := next((each for each in left if absent.isdisjoint(each.needs)), None)) is not None:
        left.remove(step)
        ordered.append(step)
        absent = absent.difference(step.adds)
    return ordered, left


def flow(rows: JoinedRows, steps: Sequence[Step]) -> Iterator[JoinedRows]:
    """Pass rows through all steps."""
    if not (steps and rows.n_rows):
        yield rows.without_gaps()
        return
    for each in steps[0].apply(rows):
        yield from flow(each, steps[1:])
