"""Compile a read into a `Program`: the scans of its joined relations and subqueries, and the last scan."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple

import numpy as np

from crescando.engine import kernels
from crescando.engine.expressions import grouping
from crescando.engine.expressions.aggregate import Accumulator, count_states
from crescando.engine.expressions.values import Value, new_dictionary
from crescando.engine.join_plan import columns_in, indexes_in, terms_below
from crescando.engine.kernels import program_format as ops
from crescando.engine.scan.programs import teams
from crescando.engine.scan.programs.assembler import PLACES, TILE_ROWS
from crescando.engine.scan.programs.binding import WHOLE_SCOPE, Binding, Slots
from crescando.engine.scan.programs.facts import DeclinedError
from crescando.engine.scan.programs.filters import Filter, all_keys
from crescando.engine.scan.programs.joins import InPlace, Pause, Scanned
from crescando.engine.scan.programs.operands import Translator
from crescando.engine.scan.programs.pages import Page, group_pages, row_pages
from crescando.engine.scan.programs.parts import HeldGroups, HeldRows, Part, StoredTable
from crescando.engine.scan.programs.program import Preparation, Producer, Program, Stage
from crescando.engine.scan.programs.routes import Methods, Route, stored_column
from crescando.engine.scan.programs.rows import OutputRows
from crescando.engine.scan.programs.scans import Scan
from crescando.engine.scan.programs.totals import Totals
from crescando.engine.statement.relations import Grouped, Join, Relation, split_id
from crescando.engine.statement.shape import ColumnRef, Shape, Term
from crescando.schema import DataType

_MAP_SIZE = 1 << 14
"""Up to this many groups are addressed by their keys, however few rows there are."""


class Outline(NamedTuple):
    """What all programs of a shape have in common. `filters` has those of the stored relations.

    Unless it `is_divisible`, the process with the first key range computes the whole result.
    """

    root: Relation
    output: Shape
    filters: Mapping[int, Filter]
    methods: Methods
    is_divisible: bool


@dataclass(slots=True)
class _Input:
    """A scan under construction."""

    translator: Translator
    relation: Relation
    source: StoredTable | HeldGroups | HeldRows
    tests: list[Slots] = field(default_factory=list)
    key_sets: list[teams.KeySet] = field(default_factory=list)

    def keep(self, conjuncts: Iterable[Term | None]) -> None:
        self.translator.keep([each for each in conjuncts if each is not None])


class _Restriction(NamedTuple):
    """A semi-join that keeps the rows of a driving table whose keys will be looked up."""

    join: Join
    keys: Scanned


class Compiler:
    """Compiles one program. `sample` is the execution that needs it."""

    def __init__(self, outline: Outline, sample: Binding, route: Route) -> None:
        self._outline, self._filters, self._sample, self._route = outline, outline.filters, sample, route
        self._tables = {key: StoredTable(key, state) for key, state in sample.states.items()}
        self._pinned: set[int] = set()
        self._preparations: list[Preparation] = []
        self._n_bytes = 0

    def compile(self) -> Program:
        """Return the program."""
        root, output = self._outline.root, self._outline.output
        rows = self._scan(root, None)
        finish: Callable[[Scan], list[Page]]
        if output.is_grouped:
            totals = Totals(rows.translator, output.group_by, output.aggregates)
            rows.translator.assembler.output.when_full[ops.GROUPS] = _check_groups
            finish = partial(_group_pages, totals)
        else:
            projected = OutputRows(rows.translator, output, root.first_rows, is_join=self._sample.is_join)
            finish = partial(_row_pages, projected, tuple(each.name for each in output.projections))
            if projected.tightened is not None:
                rows.tests.append(self._filters[root.number].test(projected.tightened, all_keys))
        last = self._assemble(rows, None if output.limit is None else output.limit.index)
        program = Program(
            preparations=self._preparations,
            last=last,
            finish=finish,
            n_bytes=self._n_bytes,
            route=self._route,
            not_null={table: each.not_null for table, each in self._tables.items()},
            pinned={each: self._sample.parameters[each] for each in sorted(self._pinned)},
            is_for_numpy=kernels.compiled("programs") is None,
        )
        program.pin(self._sample.parameters)
        return program

    def _scan(self, relation: Relation, restriction: _Restriction | None) -> _Input:
        """Begin the scan that produces the rows of a relation."""
        if isinstance(relation.source, Grouped):
            rows = self._open(relation, self._group(relation.source, restriction))
            rows.keep([relation.where])
        else:
            own = self._filters[relation.number]
            rows = self._open(relation, self._tables[own.key])
            if restriction is not None:
                self._look_up(*restriction, rows, is_required=True)
            rows.keep(own.residual)
        self._join_all(rows, relation)
        return rows

    def _open(self, relation: Relation, source: StoredTable | HeldGroups) -> _Input:
        rows = _Input(self._translator(), relation, source)
        rows.translator.parts[relation.number] = rows.translator.parts[-1] = Part(source, lambda: PLACES)
        if isinstance(source, StoredTable):
            rows.tests += self._filters[relation.number].slots, *self._filters[relation.number].list_tests
        return rows

    def _translator(self) -> Translator:
        return Translator(self._sample, self._sample.facts, self._pinned)

    def _join_all(self, rows: _Input, relation: Relation) -> None:
        """Add the joins and the conditions of a relation. The joins that drop the most rows come first."""
        pending = sorted(relation.joins, key=lambda each: self._route.shares[each.relation.number])
        while pending:
            join = next(each for each in pending if _relations_needed(each) <= rows.translator.parts.keys())
            pending.remove(join)
            inner = join.relation
            if inner.number in self._route.in_place:
                columns = self._outline.methods.key_columns[inner.number]
                step = InPlace(join, self._tables[inner.table], columns, self._sample.facts)
                self._preparations.append(step.prepare)
                step.emit(rows.translator)
                rows.keep([inner.where])
                self._join_all(rows, inner)
                rows.keep([join.condition])
            else:
                is_required = join.needs_match and relation is rows.relation
                self._look_up(join, self._scanned(rows, join), rows, is_required=is_required)
            for each in () if join.adds_columns else inner.walk():
                rows.translator.parts.pop(each.number, None)
        rows.keep(relation.conditions)

    def _scanned(self, rows: _Input, join: Join) -> Scanned:
        """Add the scan of a joined relation."""
        restriction = self._pause(rows, join) if join.relation.number in self._route.restricted else None
        inner = self._scan(join.relation, restriction)
        scanned = Scanned(join, inner.translator)
        self._add_producer(inner, scanned.finish, None if restriction else join.keys)
        return scanned

    def _pause(self, rows: _Input, join: Join) -> _Restriction:
        """End a scan to learn the keys that it will look up, and continue it on the rows that it has held."""
        index = self._outline.methods.restricting[join.relation.number]
        column = stored_column(join.relation, join.keys[index])
        assert column is not None
        reverse = Join("semi", rows.relation, (column,), (join.probes[index],), None)
        pause = Pause(reverse, rows.translator)
        self._add_producer(rows, pause.finish, None)
        rows.translator, rows.source, rows.tests, rows.key_sets = self._translator(), pause.source, [], []
        pause.resume(rows.translator)
        return _Restriction(reverse, pause.keys)

    def _look_up(self, join: Join, scanned: Scanned, rows: _Input, *, is_required: bool) -> None:
        """Join scanned rows. If a partner `is_required`, their keys also select the rows of a table."""
        scanned.emit(rows.translator, join)
        if not (is_required and isinstance(rows.source, StoredTable)):
            return
        own, state = self._filters[rows.relation.number], self._sample.states[rows.source.id]
        for index, (term, key) in enumerate(zip(join.probes, scanned.keys, strict=True)):
            if not (isinstance(term, ColumnRef) and key.scale == term.type.scale):
                continue
            number, column = split_id(term.column)
            if number == rows.relation.number:
                keys = partial(scanned.found, index, rows.translator.column(term))
                rows.tests.append(own.key_test(column, keys))
                if state.n_rows >= teams.SIFTED_ROWS_MIN:
                    rows.key_sets.append(teams.KeySet(rows.source.indexes[column], keys))

    def _group(self, grouped: Grouped, restriction: _Restriction | None) -> HeldGroups:
        rows, held = self._scan(grouped.relation, restriction), HeldGroups()
        totals = Totals(rows.translator, grouped.keys, grouped.aggregates)
        terms = [*grouped.keys, *(each.term for each in grouped.aggregates)]
        self._add_producer(rows, partial(_hold, totals, held), None if restriction else terms)
        return held

    def _add_producer(
        self, rows: _Input, finish: Callable[[Scan], None], outputs: Iterable[Term | None] | None
    ) -> None:
        """End a scan. Without its `outputs`, it depends on other relations, and is never shared."""
        parameters = None if outputs is None else indexes_in([*outputs, *terms_below(rows.relation)])
        self._preparations.append(Producer(self._assemble(rows), finish, parameters).prepare)

    def _assemble(self, rows: _Input, limit: int | None = None) -> Stage:
        outline, source = self._outline, rows.source
        is_root, is_driving = rows.relation is outline.root, rows.relation is outline.root.driving
        is_divisible = outline.is_divisible

        def head(binding: Binding) -> tuple[int, int, int, int]:
            n_flushed, scope = (
                TILE_ROWS << 8 if limit is None else binding.parameters[limit],
                binding.request.scope,
            )
            is_idle = not (is_divisible or (scope and scope[0][0] == 0))
            if not isinstance(source, StoredTable):
                return (
                    0,
                    0 if is_idle and is_root else binding.products[source.n_rows_key],
                    _MAP_SIZE,
                    n_flushed,
                )
            state = binding.states[source.id]
            if is_idle or (is_driving and is_divisible and scope != WHOLE_SCOPE):
                return state.restricted(() if is_idle else scope), 0, _MAP_SIZE, n_flushed
            return state.layout, 0, _MAP_SIZE, n_flushed

        code = rows.translator.assembler.assemble(
            Slots(ops.FIXED_SLOTS, head), rows.tests, rows.relation.table
        )
        self._n_bytes += code.n_bytes
        return Stage(code, rows.key_sets)


def _relations_needed(join: Join) -> set[int]:
    used = {split_id(each)[0] for each in columns_in([*join.probes, join.condition])}
    return used - {each.number for each in join.relation.walk()}


def _hold(totals: Totals, held: HeldGroups, scan: Scan) -> None:
    n_groups, values, found = totals.finish(scan, are_final=True)
    values += [x.result(n_groups) if isinstance(x, Accumulator) else Value(DataType.INT64, x) for x in found]
    scan.binding.charge(8 * n_groups * len(values))
    if not n_groups:  # An outer join reads the first row where it finds none.
        values = [_null_row(each.type) for each in values]
    scan.binding.products[held], scan.binding.products[held.n_rows_key] = values, n_groups


def _null_row(kind: DataType) -> Value:
    dictionary = new_dictionary(kind) if kind.is_textual else None
    return Value(kind, np.zeros(1, np.int64), np.zeros(1, np.bool_), None, dictionary)


def _check_groups(scan: Scan) -> bool:
    if scan.frame[ops.N_GROUPS] > grouping.GROUPS_MAX:
        raise DeclinedError(grouping.TOO_MANY_GROUPS)
    return False


def _group_pages(totals: Totals, scan: Scan) -> list[Page]:
    request = scan.binding.request
    _check_groups(scan)
    n_groups, keys, found = totals.finish(scan, are_final=request.scope == WHOLE_SCOPE)
    states = [each.states() if isinstance(each, Accumulator) else count_states(each) for each in found]
    return group_pages(request, n_groups, keys, states)


def _row_pages(projected: OutputRows, names: tuple[str, ...], scan: Scan) -> list[Page]:
    return row_pages(scan.binding.request, names, *projected.finish(scan))
