"""End a scan with its output columns. With a limit, it keeps only the rows that can be among the first.

Benchmarks for the thresholds: ``bench-dashboards`` and ``bench-shared``.
"""

from collections.abc import Sequence
from typing import TYPE_CHECKING

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute.columns.sort_keys import I64, KEY_MAX, KEY_MIN
from crescando.compute.expressions.distinct import stable_order
from crescando.compute.expressions.string_order import is_coded, leading_strings
from crescando.compute.expressions.values import Value, from_column, sort_keys, to_column
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.relations import FirstRows, split_id
from crescando.compute.statement.row_errors import LARGE_RESULT
from crescando.compute.statement.shape import Apply, ColumnRef, Shape, Sort, Term
from crescando.engine import paging
from crescando.engine.scan.programs.assembler import PLACES, TRUE, Linear, constant
from crescando.engine.scan.programs.binding import Binding, Slots, check_errors
from crescando.engine.scan.programs.facts import OutdatedError, ProgramDeclinedError, UnsupportedError
from crescando.engine.scan.programs.operands import OperandEmitter
from crescando.engine.scan.programs.parts import Form, Operand, StoredTable
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.engine.scan.programs.totals import GroupKeys, order_key
from crescando.engine.validate import columns_of
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.compute.expressions import ties
    from crescando.engine.scan.programs.late_strings import LateStrings, PendingRows, late_outputs
    from crescando.engine.scan.programs.sort_bounds import SortBound, SortColumn
else:
    lazy_import(globals(), "crescando.compute.expressions", "ties")
    lazy_import(
        globals(), "crescando.engine.scan.programs.late_strings", "LateStrings", "PendingRows", "late_outputs"
    )
    lazy_import(globals(), "crescando.engine.scan.programs.sort_bounds", "SortBound", "SortColumn")

ROWS_MAX = 1 << 16
"""From this many rows on, those beyond a limit are dropped during the scan. If that is not enough, a read of
one table is declined, since a cycle copies many rows faster.
"""

PARTITION_ROWS_MAX = 128
"""If more rows of each partition are wanted, all are returned."""

_ORDERED = Form.UNITS, Form.FLOAT

_LAST_ROWS = 1 << 8
"""If the best of `ROWS_MAX` rows is among so many last ones, they probably arrive in the reverse order."""

_BOUNDED_COLUMNS_MAX = 6
"""A bound compares up to this many sort columns, and then one more, which may be any other output."""

_RANKED_ROWS_MIN = 1 << 10
"""Fewer strings are ranked among themselves, which is cheaper than ranking their dictionary."""


class OutputRows:
    """The projections of a read.

    `tightened` is a column of the scanned table. The scan must end its tests with one of that column, which
    the kernel narrows as it finds better rows. `early_rows` is the parameter with the number of rows for
    which it pays to run a tile before that is full. A read `is_paged` if it is capped or has a sink.
    """

    def __init__(
        self,
        translator: OperandEmitter,
        shape: Shape,
        wanted: FirstRows | None,
        *,
        is_join: bool,
        is_paged: bool,
    ) -> None:
        assembler, terms = translator.assembler, [each.term for each in shape.projections]
        is_paged = is_paged and shape.limit is None and wanted is None
        self._late = LateStrings(terms, late_outputs(translator, terms) if is_paged else set())
        terms = list(self._late.collected)
        self._limit = None if shape.limit is None else shape.limit.index
        self._order = [*shape.order, *(Sort(index, False) for index in range(len(terms)))]
        self.tightened: int | None = None
        self._has_members = translator.sets != TRUE
        self._late_keys: dict[int, Term] = {}
        """The outputs that are computed from their collected strings, for the rows that remain."""
        if (shape.limit is not None or wanted is not None) and not self._has_members:
            self._defer_keys(terms, shape.order)
        limit = None if self._limit is None else Slots(1, self._bind_limit)
        takes_any = limit is not None and not shape.order and (is_join or not any(map(columns_of, terms)))
        if takes_any and self._has_members:
            raise UnsupportedError
        has_own_order = limit is not None and not (takes_any or self._has_members)
        self._bounded = self._bounded_sorts(translator, terms, len(shape.order)) if has_own_order else []
        is_bounded = bool(self._bounded) and translator.facts.has_many_candidates
        compared = [terms[each.output] for each in self._bounded] if is_bounded else []
        # An expression may fail on a row beyond the limit, as it does in a cycle.
        computed: dict[Term, Operand] = {
            term: translator.operand(term)
            for term in terms
            if type(term) is not ColumnRef and not (term in compared and _is_string(term))
        }
        self._bound = _sort_bound(translator, terms, self._bounded, computed) if is_bounded else None
        self.early_rows = None if is_bounded else self._limit
        if is_bounded:  # Large tiles amortize the call, but all rows pass until the first reduction.
            assembler.output.tile_rows = ROWS_MAX // 2
        inputs: list[Linear] = []
        if wanted is not None and limit is None:
            inputs += _keep_first_of_partitions(translator, wanted)
        groups = [GroupKeys(translator, []).number()] if self._has_members and not inputs else []
        if limit is not None and not takes_any:
            self._keep_best(translator, terms, limit, groups)
        assembler.output.is_backward ^= is_bounded and translator.facts.has_better_later_rows
        self._has_partitions = bool(inputs)
        inputs += groups
        assembler.output.rows_have_groups = bool(inputs)
        self._columns: list[tuple[Operand, int]] = []
        """Each with its word. The next has its validity if it can be NULL."""
        for term in terms:
            operand = computed.get(term) or translator.operand(term)
            self._columns.append((operand, len(inputs)))
            inputs += (operand.numbers, operand.valid)[: 1 + operand.is_nullable]
        assembler.collect(inputs, limit if takes_any else None)
        assembler.output.is_divisible &= (
            not (takes_any or self._has_partitions or assembler.output.is_backward) and self.tightened is None
        )
        assembler.output.when_full[ops.ROWS] = self._make_room
        self._width = len(inputs)

    def _defer_keys(self, terms: list[Term], order: Sequence[Sort]) -> None:
        """Replace the costly sort keys by their strings, unless the first key is one and needs all rows."""
        is_first = bool(order and _costly_key(_null_tested(terms[order[0].output])))
        for index, term in enumerate(terms):
            if (key := _costly_key(_null_tested(term))) is None:
                continue
            if key is not term:
                terms[index] = Apply("is_null", key.args[:1], term.type)
            elif not is_first:
                string, collation = key.args
                self._late_keys[index] = Apply(key.op, (ColumnRef(0, string.type), collation), key.type)
                terms[index] = string

    def _bounded_sorts(self, translator: OperandEmitter, terms: list[Term], n_explicit: int) -> list[Sort]:
        """Return the first sort columns that a `SortBound` can compare, if a string is among them."""
        sorts: dict[int, Sort] = {}
        for sort in self._order:
            term = terms[sort.output]
            if len(sorts) > min(n_explicit, _BOUNDED_COLUMNS_MAX) or sort.output in self._late_keys:
                break
            if term.type.is_wide_decimal and not _is_stored(translator, term):
                break
            if columns_of(term):
                sorts.setdefault(sort.output, sort)
        return list(sorts.values()) if any(terms[each].type.is_textual for each in sorts) else []

    def _bind_limit(self, binding: Binding) -> tuple[int]:
        assert self._limit is not None
        return (binding.parameters[self._limit],)

    def _keep_best(
        self, translator: OperandEmitter, terms: list[Term], limit: Slots, groups: list[Linear]
    ) -> None:
        assembler, sorts = translator.assembler, list[tuple[Term, Operand, bool]]()
        for each in self._order:
            term = terms[each.output]
            operand = translator.operand(term)
            if not (operand.numbers.is_constant and operand.valid.is_constant):
                sorts.append((term, operand, each.is_descending))
            if len(sorts) == 2:
                break
        if not sorts or sorts[0][1].form not in _ORDERED:
            return
        (term, operand, is_descending), bound = sorts[0], 0
        keys = _ascending(translator, operand, is_descending)
        if (
            term.type is DataType.BOOL
            and not operand.is_nullable
            and sorts[1:]
            and sorts[1][1].form in _ORDERED
        ):
            # Such a column usually places the NULLs of the next, whose high bits can then break its ties.
            term, operand, is_descending = sorts[1]
            rest = assembler.divide(_ascending(translator, operand, is_descending).plus(-KEY_MIN), 4)
            keys = assembler.add(keys.times(1 << 62), rest)
        elif _is_scanned_column(translator, term, operand) and not (operand.is_nullable or groups):
            assert isinstance(term, ColumnRef)
            self.tightened, bound = split_id(term.column)[1], ops.LOW if is_descending else ops.HIGH
        # Later rows tend to have greater keys.
        assembler.output.is_backward = is_descending and _is_scanned_column(translator, term, operand)
        assembler.keep(assembler.emit(ops.BEST, keys, *groups, limit=limit, tightens=bound))

    def _make_room(self, scan: ProgramScan) -> bool:
        """Drop the rows that can no longer be in the result; return whether most have gone."""
        n_rows, binding = len(scan.region(ops.ROWS)) // self._width, scan.binding
        if binding.request.is_capped and n_rows > paging.PAGE_ROWS * max(len(binding.members), 1):
            raise ProgramDeclinedError(LARGE_RESULT)
        if binding.request.sink is not None and 2 * n_rows >= paging.PAGE_ROWS:
            self.drain(scan)
            return True
        if n_rows < ROWS_MAX:
            return False
        if self._bounded and self._bound is None:
            (best,) = self._first_rows(scan, scan.region(ops.ROWS).reshape(-1, self._width).T, 1)
            binding.facts.has_many_candidates = True
            binding.facts.has_better_later_rows = n_rows - int(best) <= _LAST_ROWS
            raise OutdatedError
        kept = np.concatenate(self._wanted_rows(scan)).reshape(-1)
        if 2 * len(kept) > n_rows * self._width:
            if not (binding.is_join or binding.request.is_capped):
                raise ProgramDeclinedError("its result is large")
            return False
        if self._bound is not None and len(kept):
            last = kept[-self._width :, None]
            self._bound.tighten(binding, [self._value(scan, last, x.output) for x in self._bound.columns])
        words = scan.region(ops.ROWS, with_room=True)
        words[: len(kept)] = kept
        scan.set_region(ops.ROWS, words, len(kept))
        scan.count_evaluated(n_rows)
        return True

    def drain(self, scan: ProgramScan) -> None:
        """Move the rows that a scan has collected to the sink of its read."""
        sink, words = scan.binding.request.sink, scan.region(ops.ROWS).reshape(-1, self._width).T.copy()
        assert sink is not None
        sink(scan, self._pending(scan, words))
        scan.set_region(ops.ROWS, scan.region(ops.ROWS, with_room=True), 0)
        scan.count_evaluated(words.shape[1])

    def finish(self, scan: ProgramScan) -> list[tuple[int, list[Value]]]:
        """Return the number of rows and the columns, for the read or for each member of its team."""
        scan.binding.charge(2 * scan.region(ops.ROWS).nbytes)
        if self._late.is_needed:
            return [(len(rows), self._pending(scan, rows.T).capped()) for rows in self._wanted_rows(scan)]
        return [(len(rows), self._values(scan, rows.T)) for rows in self._wanted_rows(scan)]

    def _pending(self, scan: ProgramScan, words: I64) -> PendingRows:
        return PendingRows(self._late, scan.binding, words.shape[1], self._values(scan, words))

    def _values(self, scan: ProgramScan, words: I64) -> list[Value]:
        return [self._value(scan, words, index) for index in range(len(self._columns))]

    def _wanted_rows(self, scan: ProgramScan) -> list[I64]:
        rows, n_groups = scan.region(ops.ROWS).reshape(-1, self._width), scan.frame[ops.N_GROUPS]
        if self._has_partitions and len(heaps := scan.region(ops.HEAP)):
            rows = rows[rows[:, 1] <= heaps.reshape(n_groups, -1)[:, 0][rows[:, 0]]]
        parts = [rows]
        if self._has_members:
            n_members, groups = len(scan.binding.members), scan.region(ops.GROUPS)
            members = groups.reshape(-1, scan.frame[ops.GROUP_WORDS])[:, -2][rows[:, 0]]
            order = stable_order(members, n_members)
            parts = np.split(rows[order], members[order].searchsorted(np.arange(1, n_members)))
        if self._limit is None:
            return parts
        return [each[self._first_rows(scan, each.T, scan.binding.parameters[self._limit])] for each in parts]

    def _value(self, scan: ProgramScan, words: I64, index: int) -> Value:
        operand, word = self._columns[index]
        valid = words[word + 1] != 0 if operand.is_nullable else None
        value = operand.value(scan.binding, words[word], valid)
        if index in self._late_keys:
            value = scan.binding.evaluate(self._late_keys[index], {0: value}, words.shape[1])
            check_errors(value)
        return value

    def _first_rows(self, scan: ProgramScan, words: I64, limit: int) -> I64:
        """Return the first rows in order. It reads further sort columns only while some of them tie."""
        rows, keys, n_decided = np.arange(words.shape[1]), list[I64](), 0
        for sort in self._order if limit and len(rows) > 1 else ():
            value = self._value(scan, words[:, rows], sort.output)
            if is_coded(value) and len(rows) > max(2 * limit, _RANKED_ROWS_MIN):
                tied, n_wanted = value.slice(n_decided, len(rows)), np.array([limit - n_decided])
                groups = np.zeros(len(tied.data), np.int64)
                kept = leading_strings(groups, n_wanted, tied, is_descending=sort.is_descending)
                kept = np.concatenate((np.arange(n_decided), n_decided + kept))
                rows, keys, value = rows[kept], [each[kept] for each in keys], value.take(kept)
            if value.type.is_textual and (len(rows) < _RANKED_ROWS_MIN or value.dictionary is None):
                value = from_column(to_column(value))
            keys += sort_keys(value, is_descending=sort.is_descending)
            if len(rows) > max(4 * limit, _RANKED_ROWS_MIN):
                kept = _candidates(keys, limit)
                rows, keys = rows[kept], [each[kept] for each in keys]
            order = np.lexsort(keys[::-1])
            ordered = np.array(keys)[:, order]
            differs = (ordered[:, 1:] != ordered[:, :-1]).any(axis=0)
            later = differs[limit - 1 :].nonzero()[0]
            n_kept = limit + int(later[0]) if len(later) else len(rows)
            rows, keys = rows[order[:n_kept]], list(ordered[:, :n_kept])
            if differs[: n_kept - 1].all():
                break
            # The rows from here on tie with the last that is within the limit.
            n_decided = int(differs[: limit - 1].nonzero()[0].max(initial=-1)) + 1
        return rows[:limit]


def _sort_bound(
    translator: OperandEmitter, terms: list[Term], sorts: list[Sort], computed: dict[Term, Operand]
) -> SortBound:
    columns: list[SortColumn] = []
    for sort in sorts:
        term = terms[sort.output]
        operand = computed.get(term) or translator.ready_string(term)
        columns.append(SortColumn(sort.output, term, operand, sort.is_descending))
    return SortBound(translator, columns)


def _is_stored(translator: OperandEmitter, term: Term) -> bool:
    return isinstance(term, ColumnRef) and isinstance(
        translator.parts[split_id(term.column)[0]].source, StoredTable
    )


def _is_string(term: Term) -> bool:
    return term.type.is_textual and not term.type.is_wide_decimal


def _costly_key(term: Term) -> Apply | None:
    if isinstance(term, Apply) and term.op in ties.COSTLY_KEYS and not columns_of(term.args[1]):
        return term
    return None


def _null_tested(term: Term) -> Term:
    """Return the operand of IS NULL, or any other term as it is."""
    return term.args[0] if isinstance(term, Apply) and term.op == "is_null" else term


def _ascending(translator: OperandEmitter, operand: Operand, is_descending: bool) -> Linear:
    """Return keys that ascend in the order of a sort column, whose NULL is less than any value."""
    keys = translator.assembler.choose(operand.valid, order_key(translator, operand), constant(KEY_MIN))
    return ~keys if is_descending else keys


def _candidates(keys: list[I64], limit: int) -> I64:
    """Return the rows that can be among the first by some keys, without sorting."""
    found, tied = list[I64](), np.arange(len(keys[0]))
    for each in keys:
        own = each[tied]
        bound = np.partition(own, limit - 1)[limit - 1]
        found.append(tied[own < bound])
        tied, limit = tied[own == bound], limit - len(found[-1])
    return np.concatenate([*found, tied])


def _is_scanned_column(translator: OperandEmitter, term: Term, operand: Operand) -> bool:
    if not (isinstance(term, ColumnRef) and operand.origin and operand.form is Form.UNITS):
        return False
    return translator.parts[split_id(term.column)[0]].places == PLACES


def _keep_first_of_partitions(translator: OperandEmitter, wanted: FirstRows) -> list[Linear]:
    """Keep the rows that are among the first of their partition so far; return their groups and keys."""
    assembler, order = translator.assembler, translator.operand(wanted.order)
    if order.form not in _ORDERED or 2 * len(wanted.partition) >= ops.KEYS_MAX:
        return []
    if wanted.count in translator.facts.failing:
        return []
    keys = order_key(translator, order)
    null_key = constant(KEY_MIN if wanted.are_nulls_first else KEY_MAX)
    keys = assembler.choose(order.valid, ~keys if wanted.is_descending else keys, null_key)
    # Later rows tend to have greater keys.
    assembler.output.is_backward = wanted.is_descending and _is_scanned_column(
        translator, wanted.order, order
    )

    def count(binding: Binding) -> tuple[int]:
        n_wanted = max(binding.scalar(wanted.count) or 1, 1)
        return (n_wanted if n_wanted <= PARTITION_ROWS_MAX else ops.HEAP_ROWS_MAX + 1,)

    groups = GroupKeys(translator, wanted.partition).number()
    assembler.keep(assembler.emit(ops.BEST, keys, groups, limit=Slots(1, count)))
    return [groups, keys]
