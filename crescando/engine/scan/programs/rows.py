"""End a scan with its output columns. With a limit, it keeps only the rows that can be among the first."""

from __future__ import annotations

import numpy as np

from crescando.engine.columns.sort_keys import I64, KEY_MIN
from crescando.engine.expressions.values import Value, from_column, sort_keys, to_column
from crescando.engine.kernels import programs as ops
from crescando.engine.scan.programs.assembler import PLACES, Linear, constant
from crescando.engine.scan.programs.binding import Slots
from crescando.engine.scan.programs.operands import Translator
from crescando.engine.scan.programs.parts import Form, Operand
from crescando.engine.scan.programs.scans import Scan
from crescando.engine.scan.programs.totals import order_key
from crescando.engine.statement.relations import split_id
from crescando.engine.statement.shape import ColumnRef, Shape, Sort, Term

ROWS_MAX = 1 << 16
"""A read that must collect more rows is declined, since a cycle delivers them in pages."""


class OutputRows:
    """The projections of a read.

    `tightened` is a column of the scanned table. The scan must end its tests with one of that column, which
    the kernel narrows as it finds better rows.
    """

    def __init__(self, translator: Translator, shape: Shape) -> None:
        assembler, terms = translator.assembler, [each.term for each in shape.projections]
        self._limit = shape.limit
        self._order = [*shape.order, *(Sort(index, False) for index in range(len(terms)))]
        self.tightened: int | None = None
        # An expression may fail on a row beyond the limit, as it does in a cycle.
        computed: dict[Term, Operand] = {x: translator.operand(x) for x in terms if type(x) is not ColumnRef}
        if shape.limit is not None:
            self._keep_best(translator, shape, shape.limit.index)
        self._columns: list[tuple[Operand, int]] = []
        """Each with its word. The next has its validity if it can be NULL."""
        inputs: list[Linear] = []
        for term in terms:
            operand = computed.get(term) or translator.operand(term)
            self._columns.append((operand, len(inputs)))
            inputs += (operand.numbers, operand.valid)[: 1 + operand.is_nullable]
        assembler.emit(ops.COLLECT, *inputs)
        self._width = len(inputs)
        self.words_max = ROWS_MAX * self._width

    def _keep_best(self, translator: Translator, shape: Shape, limit: int) -> None:
        assembler, first = translator.assembler, self._order[0]
        term = shape.projections[first.output].term
        operand, bound = translator.operand(term), 0
        if operand.form not in (Form.UNITS, Form.FLOAT):
            return
        if isinstance(term, ColumnRef) and operand.origin and operand.form is Form.UNITS:
            number, column = split_id(term.column)
            if translator.parts[number].places == PLACES and not operand.is_nullable:
                self.tightened, bound = column, ops.LOW if first.is_descending else ops.HIGH
                assembler.output.is_backward = first.is_descending
        keys = assembler.choose(operand.valid, order_key(translator, operand), constant(KEY_MIN))
        count = Slots(1, lambda binding: (binding.parameters[limit],))
        assembler.keep(assembler.emit(ops.BEST, ~keys if first.is_descending else keys, x=count, y=bound))

    def finish(self, scan: Scan) -> tuple[int, list[Value]]:
        """Return the number of rows, and the columns."""
        words = scan.region(ops.ROWS).reshape(-1, self._width).T
        if self._limit is not None:
            words = words[:, self._first_rows(scan, words, scan.binding.parameters[self._limit.index])]
        return words.shape[1], [self._value(scan, words, index) for index in range(len(self._columns))]

    def _value(self, scan: Scan, words: I64, index: int) -> Value:
        operand, word = self._columns[index]
        return operand.value(scan.binding, words[word], words[word + 1] != 0 if operand.is_nullable else None)

    def _first_rows(self, scan: Scan, words: I64, limit: int) -> I64:
        """Return the first rows in order. It reads further sort columns only while some of them tie."""
        rows, keys = np.arange(words.shape[1]), list[I64]()
        for sort in self._order if limit and len(rows) > 1 else ():
            value = self._value(scan, words[:, rows], sort.output)
            if value.type.is_textual:  # Ranking a few strings is cheaper than ranking their dictionary.
                value = from_column(to_column(value))
            keys += sort_keys(value, is_descending=sort.is_descending)
            order = np.lexsort(keys[::-1])
            ordered = np.array(keys)[:, order]
            differs = (ordered[:, 1:] != ordered[:, :-1]).any(axis=0)
            later = differs[limit - 1 :].nonzero()[0]
            n_kept = limit + int(later[0]) if len(later) else len(rows)
            rows, keys = rows[order[:n_kept]], list(ordered[:, :n_kept])
            if differs[: n_kept - 1].all():
                break
        return rows[:limit]
