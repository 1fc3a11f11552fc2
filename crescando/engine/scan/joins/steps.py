"""The steps that the rows of a relation pass through: conditions, and lookups in the index of another one."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from functools import cached_property, partial
from typing import NamedTuple

import numpy as np

from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.expressions.evaluate import satisfied
from crescando.engine.expressions.values import Value
from crescando.engine.join_plan import columns_in
from crescando.engine.kernels.base import I64, U64
from crescando.engine.scan.joins.index import KeyIndex, Probe, Search
from crescando.engine.scan.pipeline.operands import Operands, is_small
from crescando.engine.scan.pipeline.program import FALSE, TRUE, Linear, constant
from crescando.engine.scan.pipeline.rows import (
    HeldRows,
    JoinedRows,
    Queries,
    check_errors,
    lane_of,
    mask_lane,
    unite,
    value_of,
)
from crescando.engine.scan.pipeline.stages import Pipeline, Translate
from crescando.engine.statement.relations import Join
from crescando.engine.statement.shape import ColumnRef, Term

_CONDITION_RANK, _EXPANSION_RANK = 0.9, 2.0


class KeySets(NamedTuple):
    """A query accepts a row only if its `column` has one of the `keys` whose set includes that query."""

    column: int
    keys: I64
    sets: U64
    """One for each key, or one for all."""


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
    expands, separates_queries : bool
        Whether it may repeat a row, and whether it is a lookup whose queries accept different keys.
    """

    needs: set[int]
    adds: Collection[int] = ()
    share = rank = 1.0
    expands = separates_queries = False

    def emit(self, pipeline: Pipeline) -> None:
        """Append the step to a pipeline."""
        raise NotImplementedError

    def key_sets(self, queries: int, span_max: int) -> Iterator[KeySets]:
        """Yield the tests that the step implies, if their keys have a small enough range; see `sieve`."""
        yield from ()


class Condition(Step):
    """Keeps the rows on which a predicate is true."""

    rank = _CONDITION_RANK

    def __init__(self, term: Term, queries: Queries) -> None:
        self._term, self._queries, self.needs = term, queries, columns_in([term])
        self._is_shared = queries.agree_on(term)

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

    def emit(self, pipeline: Pipeline) -> None:
        if is_small(self._term) and (truth := Operands(pipeline).truth(self._term)):
            pipeline.keep(truth.true)
        else:
            pipeline.interrupt(self._filter)

    def _filter(self, rows: JoinedRows) -> Iterator[JoinedRows]:
        yield rows.with_sets(self.sets(rows))


class KeyFilter(Step):
    """Keeps the rows whose `column` has a value that `term` has in `held`, whatever the query."""

    rank = 0.0

    def __init__(self, column: ColumnRef, term: Term, held: HeldRows, queries: Queries) -> None:
        self.column, self.term, self.held, self._queries = column, term, held, queries
        self.needs = {column.column}

    @cached_property
    def index(self) -> KeyIndex:
        """The index of those values."""
        keys = value_of(self.term, self._queries.frame(self.held.rows()))
        return KeyIndex([keys], [self.column], self.held.n_rows)

    def emit(self, pipeline: Pipeline) -> None:
        probes = probes_of(pipeline, [self.column], self.index.dictionaries)
        pipeline.keep(Search(self.index, pipeline.program, probes).has_match())


class Lookup(Step):
    """Joins rows to those in `held`, which are the given `share` of their relation's source."""

    def __init__(self, join: Join, held: HeldRows, share: float, queries: Queries) -> None:
        self._join, self._held, self._queries = join, held, queries
        frame = queries.frame(held.rows())
        self._keys = [value_of(each, frame) for each in join.keys]
        self.index = KeyIndex(self._keys, join.probes, held.n_rows)
        self._condition = None if join.condition is None else Condition(join.condition, queries)
        self._lists_matches = join.adds_columns or join.condition is not None
        self._part = held.with_null_row if join.kind == "left" else held
        self._is_for_all = len(queries.numbers) == 1 or bool((held.sets == queries.sets).all())
        self.needs_match, self.separates_queries = join.needs_match, not self._is_for_all
        self.expands = join.adds_columns and not self.index.is_unique
        self.needs = columns_in([*join.probes, join.condition]) - held.column_ids
        self.adds = held.column_ids if join.adds_columns else ()
        self.share = min(share, 1.0) if self.needs_match and join.keys else 1.0
        self.rank = _EXPANSION_RANK if self._lists_matches and not self.index.is_unique else self.share

    def emit(self, pipeline: Pipeline) -> None:
        kind, index = self._join.kind, self.index
        probes = probes_of(pipeline, self._join.probes, index.dictionaries)
        search = Search(index, pipeline.program, probes)
        if self.needs_match:
            if index.tables:
                pipeline.keep(search.has_first_key())
            pipeline.keep(self._matched(search), self.share)
        elif not self._lists_matches:
            unknown = self._unknown(pipeline, probes[0]) if kind == "not in" else FALSE
            pipeline.keep(~pipeline.program.either(self._matched(search), unknown))
        if not self._lists_matches:
            return
        keeps_sets = self._is_for_all and self._condition is None
        if index.is_unique and (self.needs_match or keeps_sets):
            pipeline.join(self._part, search.rows(all_match=self.needs_match))
        elif self._join.adds_columns:
            pipeline.interrupt(self._expand, [search.slots()], self._part)
            pipeline.n_rows *= max(self._held.n_rows / max(index.n_slots, 1), 1)
            pipeline.n_rows_max *= self._held.n_rows + 1
        else:
            pipeline.interrupt(self._expand, [search.slots()])
        if self._condition is not None and index.is_unique and self.needs_match:
            self._condition.emit(pipeline)

    def key_sets(self, queries: int, span_max: int) -> Iterator[KeySets]:
        bitmap = self.index.bitmap
        if self.needs_match and bitmap is not None and bitmap.span <= span_max and not self.index.packing:
            probe = self._join.probes[0]
            if isinstance(probe, ColumnRef) and not probe.type.is_textual:
                yield KeySets(probe.column, *self.index.first_keys(self._held.sets))

    def _matched(self, search: Search) -> Linear:
        """Return the queries for which each row has a match."""
        if self._is_for_all or not self.index.n_slots:
            return search.has_match()
        return search.sets(self._held.rows().each_set, self._queries.mask)

    def _unknown(self, pipeline: Pipeline, probe: Probe) -> Linear:
        """Return the queries for which NOT IN meets a NULL on either side, and the subquery has rows."""

        def union(sets: U64) -> Linear:
            queries = int(np.bitwise_or.reduce(sets))
            return TRUE if queries == self._queries.mask else constant(queries)

        sets, valid = self._held.rows().each_set, self._keys[0].valid
        return pipeline.program.choose(probe[1], FALSE if valid is None else union(sets[~valid]), union(sets))

    def _expand(self, rows: JoinedRows) -> Iterator[JoinedRows]:
        """Pair each row with all rows of its slot."""
        kind, own_sets, held_sets = self._join.kind, rows.each_set, self._held.sets
        matched = np.zeros(0 if kind == "inner" else rows.n_rows, np.uint64)
        for kept, at in self.index.matches(rows.computed[0]):
            sets = own_sets.take(kept)
            if not self._is_for_all:
                sets &= held_sets if len(held_sets) == 1 else held_sets.take(at)
                left = (sets != 0).nonzero()[0]
                kept, sets, at = kept[left], sets[left], at[left]
            both = rows.joined(kept, sets, (self._part, at))
            if self._condition is not None and len(kept):
                sets = self._condition.sets(both)
                both = both.with_sets(sets if self._join.adds_columns else sets[:0])
            if kind != "inner":
                unite(matched, kept, sets)
            yield both
        if kind != "inner":
            rest = rows.with_sets(matched if kind == "semi" else own_sets & ~matched)
            if kind == "left":
                rest.parts = [*rest.parts, (self._part, np.full(rest.n_rows, -1))]
            yield rest


def probes_of(
    pipeline: Pipeline, terms: Sequence[Term], dictionaries: Sequence[Dictionary | None]
) -> list[Probe]:
    """Return the keys to look up in an index. If one needs the evaluator, a new stage begins."""
    found = [x for x in map(partial(_translated, pipeline), terms, dictionaries) if x is not None]
    if len(found) == len(terms):
        return found
    queries, codes_of = pipeline.queries, partial(_codes, pipeline.translate)

    def evaluated(rows: JoinedRows) -> Iterator[JoinedRows]:
        values = [value_of(each, queries.frame(rows)) for each in terms]
        rows.computed = [
            *map(codes_of, values, dictionaries),
            *(mask_lane(x.valid).numbers for x in values),
        ]
        yield rows

    pipeline.interrupt(evaluated)
    return [(pipeline.computed(n), pipeline.computed(len(terms) + n)) for n in range(len(terms))]


def _translated(pipeline: Pipeline, term: Term, dictionary: Dictionary | None) -> Probe | None:
    if isinstance(term, ColumnRef) and not term.type.is_textual:
        return pipeline.raw_column(term.column)
    if dictionary is None:
        number = Operands(pipeline).number(term) if is_small(term) else None
        return None if number is None else (number.numbers, number.valid)
    column, program = pipeline.column(term.column) if isinstance(term, ColumnRef) else None, pipeline.program
    if column is None or column.dictionary is None:
        return None
    if column.dictionary is dictionary:
        return column.numbers, column.valid
    return program.load(
        program.lane(lane_of(pipeline.translate(column.dictionary, dictionary))), column.numbers
    ), column.valid


def _codes(translate: Translate, value: Value, dictionary: Dictionary | None) -> I64:
    if dictionary is None or value.dictionary is dictionary:
        return value.data
    codes: I64 = translate(value.get_dictionary(), dictionary).take(value.data)
    return codes


def in_order(steps: Sequence[Step], absent: set[int]) -> tuple[list[Step], list[Step]]:
    """Order the steps that can run if the source lacks the columns `absent`; also return the others."""
    ordered, left = list[Step](), sorted(steps, key=lambda each: each.rank)
    while (step := next((each for each in left if absent.isdisjoint(each.needs)), None)) is not None:
        left.remove(step)
        ordered.append(step)
        absent = absent.difference(step.adds)
    return ordered, left
