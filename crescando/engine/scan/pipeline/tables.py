"""Evaluate an expression once for each combination of its inputs, so that a program need only look it up.

The inputs are the rows of one joined part, or else *digits*: columns at their `grains`, and tests of columns.
A combination may not occur in any row, so an expression that fails on one gets no table.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from math import gcd, prod
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions import string_cost, wide
from crescando.engine.expressions.evaluate import evaluate
from crescando.engine.expressions.string_work import chunks
from crescando.engine.expressions.values import Value
from crescando.engine.functions.vectors import interpreted
from crescando.engine.join_plan import indexes_in
from crescando.engine.kernels.pipelines import Lane
from crescando.engine.plan import calls_in
from crescando.engine.scan.pipeline.grains import Grains
from crescando.engine.scan.pipeline.program import Linear, Program, constant
from crescando.engine.scan.pipeline.rows import HeldRows
from crescando.engine.scan.pipeline.stages import Operand, Pipeline
from crescando.engine.statement.shape import Apply, ColumnRef, Term
from crescando.engine.validate import columns_of
from crescando.schema import DataType

ENTRIES_MIN, ENTRIES_MAX, ROWS_PER_ENTRY = 1 << 9, 1 << 18, 3
"""A table can have the first many entries, or up to the second if each serves the third many rows."""

CALLED_ENTRIES_MAX, CALLED_BYTES_MAX = 1 << 16, 4 << 20
"""The limits if Python code may run for each entry, since a scan cannot pause meanwhile."""

_CACHED_ENTRIES = 1 << 10
"""A longer lane is narrowed, so that it stays in the cache."""

_COSTLY = {*string_cost.GROWING, *string_cost.SEARCHING}


class Digit(NamedTuple):
    """An operand at a grain, numbered from 0. If it can be NULL, that comes first."""

    operand: Operand
    type: DataType
    grain: int = 1

    @property
    def size(self) -> int:
        """The number of values. With a grain, a last one stands for the upper bound itself."""
        operand, grain = self.operand, self.grain
        return operand.high // grain - operand.low // grain + 1 + operand.is_nullable + (grain > 1)

    def emit(self, program: Program) -> Linear:
        """Return the digit of each row."""
        if self.size == 1:
            return constant(0)
        operand, grain = self.operand, self.grain
        first = operand.low // grain - operand.is_nullable
        return program.both(program.divide(operand.numbers.plus(-first * grain), grain), operand.valid)

    def values(self, digits: I64) -> Value:
        """Return a value for each of some digits. Both bounds occur, so an overflow at either shows."""
        operand, grain = self.operand, self.grain
        valid = digits > 0 if operand.is_nullable else None
        numbers = np.add(digits if valid is None else digits - valid, operand.low // grain, dtype=np.int64)
        if grain > 1:
            numbers = np.minimum(np.maximum(numbers * grain, operand.low), operand.high)
        if PHYSICAL[self.type] == numbers.dtype and not self.type.is_textual:
            return Value(self.type, numbers, valid)  # They need no further copy.
        return operand.value(self.type, numbers, valid)


class Table(NamedTuple):
    """The results of an expression, one run of `size` for each of `sets`, and each row's entry among them."""

    value: Value
    entry: Linear
    size: int
    sets: list[int]
    """The queries that agree on the parameters."""

    def gather(self, program: Program, numbers: NDArray[Any]) -> Linear:
        """Return each row's element of an array with a number for each entry."""
        if self.size == 1:
            return constant(int(numbers[0]))
        if self.size > _CACHED_ENTRIES and numbers.itemsize > 1:
            low, high = int(numbers.min()), int(numbers.max())
            if low == high:
                return constant(low)
            numbers = numbers.astype(np.min_scalar_type(high if low >= 0 else min(low, ~high)))
        return program.load(program.lane(Lane(np.ascontiguousarray(numbers))), self.entry)


class Tables:
    """Builds the tables of one step. `test` returns a predicate as an operand if it needs no table."""

    def __init__(self, pipeline: Pipeline, test: Callable[[Apply], Operand | None]) -> None:
        self._pipeline, self._queries, self._test = pipeline, pipeline.queries, test
        self._one_row = HeldRows({}, self._queries.sets, 1)
        self._constants: dict[Term, Value | None] = {}
        self._tables: dict[Term, Table | None] = {}

    def constant(self, term: Term) -> Value | None:
        """Return the value of an expression that is the same in all rows and queries, unless it fails."""
        if term not in self._constants:
            is_constant = not columns_of(term) and self._queries.agree_on(term)
            self._constants[term] = self._evaluated(term, self._one_row, []) if is_constant else None
        return self._constants[term]

    def of(self, term: Term) -> Table | None:
        """Return the table of an expression, if that is cheaper than evaluating it on the rows."""
        if term not in self._tables:
            self._tables[term] = self._build(term)
        return self._tables[term]

    def _build(self, term: Term) -> Table | None:
        pipeline, program = self._pipeline, self._pipeline.program
        if (value := self.constant(term)) is not None:
            return Table(value, constant(0), 1, [self._queries.mask])
        variants = self._queries.variants(indexes_in([term]))
        digits = self._digits(term)
        size = ENTRIES_MAX + 1 if digits is None else prod([each.size for each in digits.values()])
        size_max = min(max(pipeline.n_rows / ROWS_PER_ENTRY, ENTRIES_MIN), ENTRIES_MAX / len(variants))
        parts = set(map(pipeline.part_of, columns_of(term)))
        inputs = parts.pop() if len(parts) == 1 else None
        # A table on a part saves the loads of its columns, so it may be somewhat larger.
        if inputs and 0 < inputs.n_rows <= min(max(size, size_max / 16), size_max):
            index = pipeline.row_numbers(inputs)
        elif digits is not None and size <= size_max:
            index, rest, columns = constant(0), np.arange(size), dict[int, Value]()
            for number, each in enumerate(digits.values()):
                index, size = program.add(index.times(each.size), each.emit(program)), size // each.size
                columns[number] = each.values(rest if len(digits) == 1 else rest // size % each.size)
            inputs = HeldRows(columns, self._queries.sets, len(rest))
            term = _substituted(term, {x: ColumnRef(n, x.type) for n, x in enumerate(digits)})
        else:
            return None
        value = self._evaluated(term, inputs, list(variants))
        return None if value is None else Table(value, index, inputs.n_rows, list(variants.values()))

    def _digits(self, term: Term) -> dict[Term, Digit] | None:
        digits, pending, grains = dict[Term, Digit](), [(term, 1)], Grains(self._bounds, self.constant)
        while pending:
            node, grain = pending.pop()
            if isinstance(node, ColumnRef):
                operand = None if node.type.is_float else self._pipeline.column(node.column)
                if operand is None or operand.magnitude + 2 * grain >= 1 << 62:
                    return None
                digits[node] = Digit(
                    operand, node.type, gcd(grain, digits[node].grain) if node in digits else grain
                )
            elif isinstance(node, Apply):
                if node is not term and (operand := self._test(node)):
                    digits[node] = Digit(operand, node.type)
                else:
                    pending += grains.arguments(node, grain)
        return digits

    def _bounds(self, term: ColumnRef) -> tuple[int, int]:
        operand = self._pipeline.column(term.column)
        assert operand is not None
        return operand.low, operand.high

    def _evaluated(self, term: Term, inputs: HeldRows, queries: list[int]) -> Value | None:
        if len(queries) > 1:
            rows, owners = np.tile(np.arange(inputs.n_rows), len(queries)), np.repeat(queries, inputs.n_rows)
            frame = self._queries.frame(inputs.rows(), rows, owners)
        else:
            frame = self._queries.frame(inputs.rows())
        calls = list(calls_in([term]))
        if any(map(_may_call_python, calls)):
            strings = [
                inputs.columns[x] for x in columns_of(term) if not inputs.columns[x].type.is_wide_decimal
            ]
            n_bytes = sum(x.dictionary.string_bytes / len(x.dictionary) for x in strings if x.dictionary)
            if frame.n_rows > CALLED_ENTRIES_MAX or frame.n_rows * n_bytes > CALLED_BYTES_MAX:
                return None
        if any(each.op in _COSTLY for each in calls) and chunks([term], frame) is not None:
            return None
        value = evaluate(term, frame).broadcast(frame.n_rows)
        return None if value.error is not None and value.error.any() else value


def _may_call_python(call: Apply) -> bool:
    """Like `interpreted`, except for wide decimals that are computed, and so rarely irregular."""
    kinds = [call.type, *(each.type for each in call.args)]
    is_stored = any(isinstance(each, ColumnRef) and each.type.is_wide_decimal for each in call.args)
    is_vectorised = call.op in ("cast", "widen", *wide.ROUNDINGS) and all(each.is_numeric for each in kinds)
    return interpreted(call) and (is_stored or not is_vectorised)


def _substituted(term: Term, replacements: Mapping[Term, Term]) -> Term:
    if term in replacements:
        return replacements[term]
    if not isinstance(term, Apply):
        return term
    return Apply(term.op, tuple([_substituted(each, replacements) for each in term.args]), term.type)
