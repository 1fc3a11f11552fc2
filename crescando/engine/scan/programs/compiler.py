"""Compile a read into a `Program`: the scans of its joined relations and subqueries, and the last scan.

Benchmarks for the thresholds: ``bench-joins`` and ``bench-dashboards``.
"""

from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from typing import NamedTuple

import msgspec
import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.values import Value, new_dictionary
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.owned_ranges import WHOLE, coverage
from crescando.compute.statement.relations import Grouped, Relation, RelationJoin, split_id
from crescando.compute.statement.shape import Aggregate, ColumnRef, Shape, Term
from crescando.engine.join_plan import columns_in, indexes_in, terms_below
from crescando.engine.scan.programs.assembler import PLACES, TILE_ROWS, TRUE, wrapped
from crescando.engine.scan.programs.binding import WHOLE_SCOPE, Binding, Slots
from crescando.engine.scan.programs.comparands import Comparands
from crescando.engine.scan.programs.filters import TableFilter, all_keys
from crescando.engine.scan.programs.groups import GroupOutput, HasWholeGroups
from crescando.engine.scan.programs.joins import Pause, Scanned, join_in_place
from crescando.engine.scan.programs.operands import OperandEmitter
from crescando.engine.scan.programs.pages import Page, row_pages
from crescando.engine.scan.programs.parts import HeldGroups, HeldRows, Part, StoredTable, array_slots
from crescando.engine.scan.programs.program import (
    Preparation,
    Program,
    ScanRunner,
    ScanStage,
    finished,
    produce,
)
from crescando.engine.scan.programs.reuse.kept import KeptResults
from crescando.engine.scan.programs.reuse.questions import ReusableScan, can_be_kept
from crescando.engine.scan.programs.reuse.refresh import refreshed
from crescando.engine.scan.programs.routes import Methods, Route, stored_column
from crescando.engine.scan.programs.rows import OutputRows
from crescando.engine.scan.programs.scans import Code, ProgramScan, Steps
from crescando.engine.scan.programs.teams import variants_of
from crescando.engine.scan.programs.totals import ProgramTotals, value_of_total
from crescando.schema import DataType
from crescando.types import REFERENCE_RANGE

_DROPPED_SHARE = 0.4
"""Rejected rows are dropped after a join that keeps a smaller share."""

_MAP_SIZE = 1 << 14
"""Up to this many groups are addressed by their keys, however few rows there are."""


class Outline(NamedTuple):
    """What all programs of a shape have in common. `filters` has those of the stored relations.

    Unless it `is_divisible`, the process that answers for `REFERENCE_RANGE` computes the whole result.
    Otherwise, it reads only the rows in its scope from the relations that are `partitioned`.
    """

    root: Relation
    output: Shape
    filters: Mapping[int, TableFilter]
    methods: Methods
    is_divisible: bool
    partitioned: Collection[int]
    kept: KeptResults
    has_whole_groups: HasWholeGroups


class _Input(msgspec.Struct):
    """A scan under construction."""

    translator: OperandEmitter
    relation: Relation
    source: StoredTable | HeldGroups | HeldRows
    tests: list[Slots] = msgspec.field(default_factory=list)
    required_keys: list[tuple[int, Callable[[Binding], I64]]] = msgspec.field(default_factory=list)
    """Columns of a stored source, with the only keys for which its joins keep a row."""

    def keep(self, conjuncts: Iterable[Term | None]) -> None:
        self.translator.keep([each for each in conjuncts if each is not None])


class _Restriction(NamedTuple):
    """A semi-join that keeps the rows of a driving table whose keys will be looked up."""

    join: RelationJoin
    keys: Scanned


class Compiler:
    """Compiles one program. `sample` is the execution that needs it."""

    def __init__(self, outline: Outline, sample: Binding, route: Route) -> None:
        self._outline, self._filters, self._sample, self._route = outline, outline.filters, sample, route
        self._tables = {key: StoredTable(key, state) for key, state in sample.states.items()}
        self._pinned: set[int] = set()
        output = outline.output
        terms = [
            *output.group_by,
            *(x.term for x in output.aggregates),
            *(x.term for x in output.projections),
        ]
        self._comparands = Comparands(filter(None, terms), sample.parameters)
        self._preparations: list[Preparation] = []
        self._stages: list[ScanStage] = []
        self._n_bytes, self._can_keep = 0, False
        self._differing = frozenset(sample.facts.differing if sample.members else ())

    def compile(self) -> Program:
        """Return the program."""
        root, output = self._outline.root, self._outline.output
        rows = self._scan(root, None)
        if self._sample.members and rows.translator.sets == TRUE:
            rows.translator.keep_sets(TRUE)
        run_last: Callable[[Binding], Steps[list[list[Page]]]]
        if output.is_grouped:
            last, run_last = self._end_with_groups(rows)
        else:
            projected = OutputRows(
                rows.translator,
                output,
                root.first_rows,
                is_join=self._sample.is_join,
                is_paged=self._sample.request.is_capped or self._sample.request.sink is not None,
            )
            if projected.tightened is not None:
                rows.tests.append(self._filters[root.number].test(projected.tightened, all_keys))
            last = self._assemble(rows, projected.early_rows)
            run_last = partial(_row_pages, last, projected, tuple(each.name for each in output.projections))
        program = Program(
            preparations=self._preparations,
            last=last,
            run_last=run_last,
            can_keep=self._can_keep,
            stages=self._stages,
            n_bytes=self._n_bytes,
            route=self._route,
            not_null={table: each.not_null for table, each in self._tables.items()},
            pinned={each: self._sample.parameters[each] for each in sorted(self._pinned)},
            equal=self._comparands.equal,
            differing=self._differing if self._sample.members else None,
            is_for_numpy=kernels.compiled("programs") is None,
            has_sink=self._sample.request.sink is not None,
            has_passes=self._sample.n_passes > 1,
        )
        program.pin(self._sample.parameters)
        return program

    def _end_with_groups(self, rows: _Input) -> tuple[Code, Callable[[Binding], Steps[list[list[Page]]]]]:
        output, n_passes = self._outline.output, self._sample.n_passes
        groups = GroupOutput(rows.translator, output, self._outline.has_whole_groups, self._filters, n_passes)
        code = self._assemble(rows)
        scan: ScanRunner = partial(finished, code)
        if n_passes == 1:
            scan = self._grouping(code, rows, output.group_by, output.aggregates)
        return code, partial(groups.run, scan)

    def _scan(self, relation: Relation, restriction: _Restriction | None) -> _Input:
        """Begin the scan that produces the rows of a relation."""
        if isinstance(relation.source, Grouped):
            rows = self._open(relation, self._group(relation.source, restriction))
            if isinstance(held := rows.source, HeldGroups) and held.sets_key is not None:
                sets = array_slots(lambda binding: binding.products[held.sets_key])
                rows.translator.keep_sets(
                    rows.translator.assembler.emit(ops.ELEMENT, PLACES, array=sets, stride=1)
                )
            rows.keep([relation.where])
        else:
            own = self._filters[relation.number]
            rows = self._open(relation, self._tables[own.key])
            if restriction is not None:
                self._look_up(*restriction, rows, is_required=True)
            rows.keep([*filter(rows.translator.differs, own.tested), *own.residual])
            for term in own.residual:
                if (found := rows.translator.string_test(term)) is not None:
                    rows.tests.append(own.key_test(*found))
        self._join_all(rows, relation)
        return rows

    def _open(self, relation: Relation, source: StoredTable | HeldGroups) -> _Input:
        rows = _Input(self._translator(), relation, source)
        rows.translator.parts[relation.number] = rows.translator.parts[-1] = Part(source, lambda: PLACES)
        if isinstance(source, StoredTable):
            own = self._filters[relation.number]
            rows.tests += own.slots, *(() if self._sample.members else own.further_tests)
        return rows

    def _translator(self) -> OperandEmitter:
        return OperandEmitter(
            self._sample, self._sample.facts, self._pinned, self._differing, self._comparands
        )

    def _join_all(self, rows: _Input, relation: Relation) -> None:
        """Add the joins and the conditions of a relation. The joins that drop the most rows come first."""
        pending = sorted(relation.joins, key=lambda each: self._route.shares[each.relation.number])
        while pending:
            join = next(each for each in pending if _relations_needed(each) <= rows.translator.parts.keys())
            pending.remove(join)
            inner = join.relation
            is_direct = all(
                type(x) is ColumnRef and split_id(x.column)[0] == relation.number for x in join.probes
            )
            if not is_direct or inner.number in self._route.in_place | self._route.restricted:
                rows.translator.drop_rejected()
            if inner.number in self._route.in_place:
                key = self._outline.methods.index_keys[inner.number]
                join_in_place(rows.translator, join, self._tables[inner.table], key)
                rows.keep([inner.where])
                self._join_all(rows, inner)
                rows.keep([join.condition])
            else:
                is_required = join.needs_match and relation is rows.relation
                scanned = self._scanned(rows, join)
                # Dropping rows costs more than a few further lookups for a team, unless most are gone.
                if not scanned.only_intersects(join):
                    rows.translator.drop_rejected()
                self._look_up(join, scanned, rows, is_required=is_required)
                if self._route.shares[inner.number] < _DROPPED_SHARE:
                    rows.translator.drop_rejected()
            for each in () if join.adds_columns else inner.walk():
                rows.translator.parts.pop(each.number, None)
        rows.translator.drop_rejected()
        rows.keep(relation.conditions)

    def _scanned(self, rows: _Input, join: RelationJoin) -> Scanned:
        """Add the scan of a joined relation."""
        restriction = self._pause(rows, join) if join.relation.number in self._route.restricted else None
        inner = self._scan(join.relation, restriction)
        scanned = Scanned(join, inner.translator)
        finish: Callable[[ProgramScan], None] = scanned.finish
        if isinstance(inner.source, HeldGroups) and not (join.relation.joins or self._sample.members):
            finish = partial(_note_share, join.relation.number, inner.source, finish)
        self._add_producer(inner, finish)
        return scanned

    def _pause(self, rows: _Input, join: RelationJoin) -> _Restriction:
        """End a scan to learn the keys that it will look up, and continue it on the rows that it has held."""
        index = self._outline.methods.restricting[join.relation.number]
        column = stored_column(join.relation, join.keys[index])
        assert column is not None
        reverse = RelationJoin("semi", rows.relation, (column,), (join.probes[index],), None)
        pause = Pause(reverse, rows.translator)
        self._add_producer(rows, pause.finish)
        rows.translator, rows.source, rows.tests, rows.required_keys = (
            self._translator(),
            pause.source,
            [],
            [],
        )
        pause.resume(rows.translator)
        return _Restriction(reverse, pause.keys)

    def _look_up(self, join: RelationJoin, scanned: Scanned, rows: _Input, *, is_required: bool) -> None:
        """Join scanned rows. If a partner `is_required`, their keys also select the rows of a table."""
        scanned.emit(rows.translator, join)
        if not (is_required and isinstance(rows.source, StoredTable)):
            return
        own = self._filters[rows.relation.number]
        for index, (term, key) in enumerate(zip(join.probes, scanned.keys, strict=True)):
            if not (isinstance(term, ColumnRef) and key.scale == term.type.scale):
                continue
            number, column = split_id(term.column)
            if number == rows.relation.number:
                keys = partial(scanned.found, index, rows.translator.column(term))
                rows.tests.append(own.key_test(column, keys))
                if not term.type.is_float:  # An index has their order keys instead of their bits.
                    rows.required_keys.append((column, keys))

    def _group(self, grouped: Grouped, restriction: _Restriction | None) -> HeldGroups:
        rows, held = self._scan(grouped.relation, restriction), HeldGroups()
        translator, parameters = rows.translator, indexes_in(terms_below(grouped.relation))
        if translator.sets != TRUE:  # One member stands for all that agree with it.
            held.sets_key = object()
            translator.keep_sets(
                translator.assembler.emit(ops.ARGUMENT, value=Slots(1, partial(_firsts, parameters)))
            )
        totals = ProgramTotals(translator, grouped.keys, grouped.aggregates)
        code = self._assemble(rows)
        run: ScanRunner = partial(finished, code)
        if restriction is None:
            run = self._grouping(code, rows, grouped.keys, grouped.aggregates)
        self._preparations.append(partial(produce, run, partial(_hold, totals, held, parameters)))
        return held

    def _grouping(
        self, code: Code, rows: _Input, keys: Sequence[Term], aggregates: Sequence[Aggregate]
    ) -> ScanRunner:
        """Return the function that runs a grouping scan, with kept results if it can have them."""
        is_plain = isinstance(rows.source, StoredTable) and not self._sample.members
        if not (is_plain and can_be_kept(code, keys, aggregates, set(self._filters))):
            return partial(finished, code)
        self._can_keep, outputs = True, [*keys, *(each.term for each in aggregates)]
        reusable = ReusableScan(
            code, rows.relation, outputs, rows.translator.numbering, self._filters, self._sample.states
        )
        return partial(refreshed, reusable, self._outline.kept)

    def _add_producer(self, rows: _Input, finish: Callable[[ProgramScan], None]) -> None:
        self._preparations.append(partial(produce, partial(finished, self._assemble(rows)), finish))

    def _assemble(self, rows: _Input, limit: int | None = None) -> Code:
        outline, source = self._outline, rows.source
        is_root, is_partitioned = rows.relation is outline.root, rows.relation.number in outline.partitioned
        is_divisible = outline.is_divisible

        def head(binding: Binding) -> tuple[int, int, int, int]:
            n_flushed, scope = (
                TILE_ROWS << 8 if limit is None else binding.parameters[limit],
                binding.request.scope,
            )
            is_idle = not (is_divisible or coverage(scope, REFERENCE_RANGE) == WHOLE)
            if not isinstance(source, StoredTable):
                return (
                    0,
                    0 if is_idle and is_root else binding.products[source.n_rows_key],
                    _MAP_SIZE,
                    n_flushed,
                )
            state = binding.states[source.id]
            if is_idle or (is_partitioned and scope != WHOLE_SCOPE):
                return state.restricted(() if is_idle else scope), 0, _MAP_SIZE, n_flushed
            return state.layout, 0, _MAP_SIZE, n_flushed

        code = rows.translator.assembler.assemble(
            Slots(ops.FIXED_SLOTS, head), rows.tests, rows.relation.table
        )
        if isinstance(source, StoredTable) and not self._sample.members:
            code.choose = partial(self._filters[rows.relation.number].chosen_zones, joins=rows.required_keys)
        joined = [column for column, _ in rows.required_keys]
        self._stages.append(ScanStage(code, rows.relation.number, isinstance(source, StoredTable), joined))
        self._n_bytes += code.n_bytes
        return code


def _relations_needed(join: RelationJoin) -> set[int]:
    used = {split_id(each)[0] for each in columns_in([*join.probes, join.condition])}
    return used - {each.number for each in join.relation.walk()}


def _firsts(parameters: Sequence[int], binding: Binding) -> tuple[int]:
    """Return the set of the first member of each variant."""
    return (wrapped(sum([each & -each for _, each in variants_of(binding, parameters)])),)


def _hold(totals: ProgramTotals, held: HeldGroups, parameters: Sequence[int], scan: ProgramScan) -> None:
    n_groups, values, found, offsets = totals.finish(scan, are_final=True, are_held=True)
    if offsets is not None:
        sets = dict(variants_of(scan.binding, parameters))
        own = np.array([sets.get(each, 0) for each in scan.binding.members], np.int64)
        scan.binding.products[held.sets_key] = np.append(own.repeat(np.diff(offsets)), 0)
    values += [value_of_total(each, n_groups) for each in found]
    if not n_groups:  # An outer join reads the first row where it finds none.
        values = [_null_row(each.type) for each in values]
    scan.binding.products[held], scan.binding.products[held.n_rows_key] = values, n_groups


def _note_share(
    number: int, held: HeldGroups, finish: Callable[[ProgramScan], None], scan: ProgramScan
) -> None:
    """Record how many groups a relation has kept, since no sample can estimate that."""
    binding = scan.binding
    n_kept, n_groups = scan.frame.item(ops.N_NUMBERED), binding.products[held.n_rows_key]
    binding.facts.shares[number] = (n_kept + 0.5) / (n_groups + 0.5)
    finish(scan)


def _null_row(kind: DataType) -> Value:
    dictionary = new_dictionary(kind) if kind.is_textual else None
    return Value(kind, np.zeros(1, np.int64), np.zeros(1, np.bool_), None, dictionary)


def _row_pages(
    code: Code, projected: OutputRows, names: tuple[str, ...], execution: Binding
) -> Steps[list[list[Page]]]:
    scan = yield from finished(code, execution)
    if execution.request.sink is not None:
        projected.drain(scan)
        return [[]]
    reads = zip(scan.binding.members or (scan.binding,), projected.finish(scan), strict=True)
    return [
        row_pages(binding.request, names, *rows, scan.binding.charge, is_capped=binding.request.is_capped)
        for binding, rows in reads
    ]
