"""Compile a read into a `Program`: the scans of its joined relations and subqueries, and the last scan."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from typing import Any, NamedTuple

import msgspec
import numpy as np

from crescando.engine.base import Partials, Rows
from crescando.engine.expressions.aggregate import Accumulator, count_states
from crescando.engine.expressions.values import Value, new_dictionary, to_column
from crescando.engine.join_plan import columns_in
from crescando.engine.kernels import programs as ops
from crescando.engine.scan.joins.in_place import key_columns
from crescando.engine.scan.programs.assembler import PLACES, TILE_ROWS
from crescando.engine.scan.programs.binding import Binding, Slots
from crescando.engine.scan.programs.facts import DeclinedError, Facts, UnsupportedError
from crescando.engine.scan.programs.filters import Filter, all_keys, slots_of_test
from crescando.engine.scan.programs.joins import InPlace, Scanned
from crescando.engine.scan.programs.operands import Translator
from crescando.engine.scan.programs.parts import Form, HeldGroups, Part, StoredTable
from crescando.engine.scan.programs.routes import Route
from crescando.engine.scan.programs.rows import OutputRows
from crescando.engine.scan.programs.scans import Code, Scan, Steps
from crescando.engine.scan.programs.totals import Totals
from crescando.engine.scan.read.paging import fit_one_page, row_sizes
from crescando.engine.statement.relations import Grouped, Join, Relation, split_id
from crescando.engine.statement.shape import ColumnRef, Shape
from crescando.schema import DataType
from crescando.types import FULL_RING

RESULT_BYTES_MAX = 64 << 20
"""A read with a larger result is declined, since a cycle delivers it in pages."""

_MAP_SIZE = 1 << 14
"""Up to this many groups are addressed by their keys, however few rows there are."""

_ZERO, _SCOPES = np.zeros(1, np.int64), ((FULL_RING,),)

Page = Rows | Partials


@dataclass(slots=True)
class Program:
    """The code of a shape, for the executions that it `accepts`."""

    preparations: list[Callable[[Binding], Steps[None]]]
    code: Code
    words_max: int
    finish: Callable[[Scan], Page]
    has_calls: bool
    n_bytes: int
    in_place: frozenset[int]
    not_null: dict[int, set[int]]
    pinned: dict[int, Any]
    _pick: Callable[[tuple[Any, ...]], Any] | None = None
    _encoded: bytes = b""

    def pin(self, parameters: tuple[Any, ...]) -> None:
        """Record the parameters in `pinned`. Their encoding distinguishes the two zeros of a float."""
        if self.pinned:
            self._pick = itemgetter(*self.pinned)
            self._encoded = msgspec.msgpack.encode(self._pick(parameters))

    def accepts(self, binding: Binding, in_place: frozenset[int]) -> bool:
        """Return whether the assumptions hold that the code does not check itself."""
        for table, columns in self.not_null.items():
            if columns & binding.states[table].nullable:
                return False
        if self._pick is not None and msgspec.msgpack.encode(self._pick(binding.parameters)) != self._encoded:
            return False
        return in_place == self.in_place


class _Input(NamedTuple):
    """A scan under construction."""

    translator: Translator
    relation: Relation
    source: StoredTable | HeldGroups
    tests: list[Slots]


class Compiler:
    """Compiles one program. `sample` is the execution that needs it."""

    def __init__(self, filters: Mapping[int, Filter], facts: Facts, sample: Binding, route: Route) -> None:
        self._filters, self._facts, self._sample, self._route = filters, facts, sample, route
        self._tables = {table: StoredTable(state) for table, state in sample.states.items()}
        self._pinned: set[int] = set()
        self._preparations: list[Callable[[Binding], Steps[None]]] = []
        self._codes: list[Code] = []

    def compile(self, root: Relation, output: Shape) -> Program:
        """Return the program of a relation with some output clauses."""
        rows, finish, words_max = self._scan(root), None, 0
        if output.is_grouped:
            finish = partial(_partials, Totals(rows.translator, output.group_by, output.aggregates))
        else:
            projected = OutputRows(rows.translator, output)
            names = tuple(each.name for each in output.projections)
            finish, words_max = partial(_rows, projected, names), projected.words_max
            if projected.tightened is not None:
                rows.tests.append(
                    slots_of_test(self._sample.states[root.table].table, projected.tightened, all_keys)
                )
        code = self._assemble(rows, None if output.limit is None else output.limit.index)
        program = Program(
            preparations=self._preparations,
            code=code,
            words_max=words_max,
            finish=finish,
            has_calls=any(each.has_calls for each in self._codes),
            n_bytes=sum([each.n_bytes for each in self._codes]),
            in_place=self._route.in_place,
            not_null={table: each.not_null for table, each in self._tables.items()},
            pinned={each: self._sample.parameters[each] for each in sorted(self._pinned)},
        )
        program.pin(self._sample.parameters)
        return program

    def _scan(self, relation: Relation) -> _Input:
        """Begin the scan that produces the rows of a relation."""
        translator, number = Translator(self._sample, self._facts, self._pinned), relation.number
        if isinstance(relation.source, Grouped):
            rows = _Input(translator, relation, self._group(relation.source), [])
            conjuncts = [] if relation.where is None else [relation.where]
        else:
            rows = _Input(translator, relation, self._tables[relation.table], [*self._filters[number].tests])
            conjuncts = self._filters[number].residual
        translator.parts[number] = translator.parts[-1] = Part(rows.source, lambda: PLACES)
        translator.keep(conjuncts)
        self._join_all(rows, relation)
        return rows

    def _join_all(self, rows: _Input, relation: Relation) -> None:
        """Add the joins and the conditions of a relation. The joins that drop the most rows come first."""
        translator = rows.translator
        pending = sorted(relation.joins, key=self._share)
        while pending:
            join = next(each for each in pending if _relations_needed(each) <= translator.parts.keys())
            pending.remove(join)
            inner = join.relation
            if inner.number in self._route.in_place:
                step = InPlace(join, self._tables[inner.table], key_columns(join), self._facts)
                self._preparations.append(step.prepare)
                step.emit(translator)
                translator.keep([] if inner.where is None else [inner.where])
                self._join_all(rows, inner)
            else:
                self._join_scanned(rows, join)
            translator.keep([] if join.condition is None else [join.condition])
            if not join.adds_columns:
                for each in inner.walk():
                    translator.parts.pop(each.number, None)
        translator.keep(relation.conditions)

    def _share(self, join: Join) -> float:
        shares = [self._route.shares.get(each.number, 1.0) for each in join.relation.walk()]
        return min(shares) if join.needs_match else 2.0

    def _join_scanned(self, rows: _Input, join: Join) -> None:
        if join.kind == "not in":
            raise UnsupportedError
        inner = self._scan(join.relation)
        step = Scanned(join, inner.translator)
        self._preparations.append(partial(_run, self._assemble(inner), step.finish))
        step.emit(rows.translator)
        is_required = join.needs_match and any(each is join for each in rows.relation.joins)
        if not (is_required and isinstance(rows.source, StoredTable)):
            return
        # The zones of the scanned table that lie outside the keys have no partner.
        table = self._sample.states[rows.source.id].table
        for index, (probe, key) in enumerate(zip(join.probes, step.keys, strict=True)):
            if not (isinstance(probe, ColumnRef) and key.form is Form.UNITS):
                continue
            number, column = split_id(probe.column)
            if number == rows.relation.number:
                keys = partial(step.key_range, index)
                rows.tests.append(slots_of_test(table, column, keys, needs_zones=True))

    def _group(self, grouped: Grouped) -> HeldGroups:
        rows, held = self._scan(grouped.relation), HeldGroups()
        totals = Totals(rows.translator, grouped.keys, grouped.aggregates)
        self._preparations.append(partial(_run, self._assemble(rows), partial(_hold, totals, held)))
        return held

    def _assemble(self, rows: _Input, limit: int | None = None) -> Code:
        source = rows.source

        def head(binding: Binding) -> tuple[int, int, int, int]:
            n_flushed = TILE_ROWS << 8 if limit is None else binding.parameters[limit]
            if isinstance(source, HeldGroups):
                return 0, binding.products[source.n_rows_key], _MAP_SIZE, n_flushed
            return binding.states[source.id].layout, 0, _MAP_SIZE, n_flushed

        code = rows.translator.assembler.assemble(
            Slots(ops.FIXED_SLOTS, head), rows.tests, rows.relation.table
        )
        self._codes.append(code)
        return code


def _relations_needed(join: Join) -> set[int]:
    used = {split_id(each)[0] for each in columns_in([*join.probes, join.condition])}
    return used - {each.number for each in join.relation.walk()}


def _run(code: Code, finish: Callable[[Scan], None], binding: Binding) -> Steps[None]:
    yield (scan := Scan(code, binding))
    finish(scan)


def _hold(totals: Totals, held: HeldGroups, scan: Scan) -> None:
    n_groups, values, found = totals.finish(scan)
    values += [x.result(n_groups) if isinstance(x, Accumulator) else Value(DataType.INT64, x) for x in found]
    if not n_groups:  # An outer join reads the first row where it finds none.
        values = [_null_row(each.type) for each in values]
    scan.binding.products[held], scan.binding.products[held.n_rows_key] = values, n_groups


def _null_row(kind: DataType) -> Value:
    dictionary = new_dictionary(kind) if kind.is_textual else None
    return Value(kind, np.zeros(1, np.int64), np.zeros(1, np.bool_), None, dictionary)


def _check_size(values: list[Value], n_rows: int) -> None:
    if not fit_one_page(values, n_rows) and row_sizes(values, n_rows).sum() > RESULT_BYTES_MAX:
        raise DeclinedError


def _partials(totals: Totals, scan: Scan) -> Page:
    n_groups, keys, found = totals.finish(scan)
    _check_size(keys, n_groups)
    states = tuple([each.states() if isinstance(each, Accumulator) else count_states(each) for each in found])
    return Partials(
        _ZERO, _ZERO, _ZERO, _SCOPES, np.array((0, n_groups)), tuple(map(to_column, keys)), states
    )


def _rows(projected: OutputRows, names: tuple[str, ...], scan: Scan) -> Page:
    n_rows, values = projected.finish(scan)
    _check_size(values, n_rows)
    return Rows(_ZERO, _ZERO, _ZERO, _SCOPES, np.array((0, n_rows)), names, tuple(map(to_column, values)))
