"""Translate the keys and the aggregates of GROUP BY into a program.

Each key becomes a small number, and these are packed into *words*. Each aggregate becomes the fields of
`slots`, or a `Tally`. Whatever cannot be translated is left to the evaluator.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from math import prod
from typing import NamedTuple

import numpy as np

from crescando.engine.columns import limbs
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN, float_keys
from crescando.engine.expressions.aggregate import FLOAT_SCALE
from crescando.engine.expressions.distinct import equality_keys, factorise
from crescando.engine.expressions.values import Value, normalise_zero
from crescando.engine.expressions.wide_sums import POINT
from crescando.engine.kernels.query_sets import NO_MINIMUM
from crescando.engine.scan.pipeline.operands import Operands, is_small
from crescando.engine.scan.pipeline.program import Linear, constant
from crescando.engine.scan.pipeline.slots import LEAST, NULLS, ROW_COUNT, Field, fields_of, needs_values
from crescando.engine.scan.pipeline.stages import Operand, Pipeline
from crescando.engine.scan.pipeline.tables import Digit
from crescando.engine.statement.functions import SUMS, TEMPORAL, Percentile
from crescando.engine.statement.shape import Aggregate, Apply, ColumnRef, Term
from crescando.schema import DataType

WORD_MAX = 1 << 62

_ROWS_PER_PART_ROW = 32
"""A key of a part that is this much smaller than the input is renumbered, which leaves fewer empty groups."""

_CACHED_CELLS = 1 << 16
"""With more, the keys are packed so that neighboring rows are likely to have neighboring cells."""

_NULL_BITS = -1
"""Stands for NULL among the bits of finite floats."""

_INFINITE_KEY = int(float_keys(np.array([np.inf]))[0])


class _Key(NamedTuple):
    numbers: Linear
    size: int
    values: Callable[[I64], Value]


class Tally(NamedTuple):
    """An argument with few possible values, for which each group can have a bit or a counter.

    With `has_masks`, each word of bits is an entry of `States`, and NULL is -1.
    """

    key: _Key
    has_bits: bool
    has_masks: bool = False

    @property
    def n_words(self) -> int:
        """The size for one group. With masks, it includes a last word for NULL."""
        return -(-self.key.size // 64) + self.has_masks if self.has_bits else self.key.size


@dataclass(slots=True)
class Word:
    """Some keys, by their index, as one number below `size`. The bits of a float are a word of their own."""

    numbers: Linear
    size: int = 1
    keys: dict[int, _Key] = field(default_factory=dict)

    def decode(self, numbers: I64) -> Iterator[tuple[int, Value]]:
        """Yield the index and the values of each key."""
        (first, leading), *others = self.keys.items()
        if others and self.size < 1 << 31:
            numbers = numbers.astype(np.int32)  # Narrow numbers are divided several times faster.
        for index, key in reversed(others):
            rest = numbers // key.size
            digits = rest * -key.size
            digits += numbers
            yield index, key.values(digits)
            numbers = rest
        yield first, leading.values(numbers)


class Groups:
    """The keys and aggregates in the last stage of a pipeline.

    Attributes
    ----------
    words : list of Word
    fields : dict
    floats : dict
        By the index of a sum, the column of finite floats that it adds.
    evaluated_keys, evaluated_arguments : dict
        The expressions that have no word or field, by the index of their key or aggregate.
    """

    def __init__(self, pipeline: Pipeline, keys: Sequence[Term], aggregates: Sequence[Aggregate]) -> None:
        self.keys, self.aggregates, self.queries = keys, aggregates, pipeline.queries
        self.words: list[Word] = []
        self.fields: dict[Field, Linear] = {ROW_COUNT: constant(1)}
        self.floats: dict[int, Operand] = {}
        self.evaluated_keys: dict[int, Term] = {}
        self.evaluated_arguments: dict[int, Term] = {}
        self._pipeline, self._program, operands = pipeline, pipeline.program, Operands(pipeline)
        self._operands, translated = operands, dict[int, _Key]()
        for index, term in enumerate(keys):
            if self._is_eligible(term) and (key := self._key(operands, term)):
                translated[index] = key
            else:
                self.evaluated_keys[index] = term
        order = list(translated)
        if prod(each.size for each in translated.values()) > _CACHED_CELLS:
            order.sort(
                key=lambda n: (translated[n].size <= WORD_MAX, not _reads_time(keys[n]), -translated[n].size)
            )
        for index in order:
            self._pack(index, translated[index])
        for index, each in enumerate(aggregates):
            if each.term is None:
                continue
            found = self._fields(operands, each.function, each.term) if self._is_eligible(each.term) else None
            if found is not None:
                self.fields |= {(index, kind): numbers for kind, numbers in found.items()}
                continue
            self.evaluated_arguments[index] = each.term
            if each.function in SUMS and (column := self._finite_floats(each.term)):
                self.floats[index] = column

    def tally(self, index: int) -> Tally | None:
        """Translate an argument that has no fields."""
        function, term = self.aggregates[index].function, self.evaluated_arguments[index]
        if not (needs_values(function) and self._is_eligible(term)) or term.type.is_wide_decimal:
            return None
        if function != "count_distinct" or not term.type.is_integer:
            key = self._key(self._operands, term)
            return None if key is None else Tally(key, has_bits=not Percentile.named(function))
        if (operand := self._operands.number(term)) is None:
            return None
        low = operand.low // 64 * 64
        numbers = self._program.either(operand.numbers.plus(-low), ~operand.valid)
        key = _Key(
            numbers, operand.high - low + 1, lambda words: operand.value(term.type, 64 * words + low, None)
        )
        return Tally(key, has_bits=True, has_masks=True)

    def _is_eligible(self, term: Term) -> bool:
        return is_small(term) and self.queries.agree_on(term)

    def _key(self, operands: Operands, term: Term) -> _Key | None:
        pipeline, wants_table = self._pipeline, True
        if isinstance(term, ColumnRef):
            part = pipeline.part_of(term.column)
            wants_table = (
                part is not None and part.is_compact and part.n_rows * _ROWS_PER_PART_ROW <= pipeline.n_rows
            )
        if wants_table and (table := operands.tables.of(term)):
            firsts, numbers = factorise(equality_keys(value := table.value))
            distinct = Value(term.type, value.data, value.valid, None, value.dictionary).take(firsts)
            return _Key(table.gather(self._program, numbers), len(firsts), normalise_zero(distinct).take)
        if column := self._finite_floats(term):
            program, bits = self._program, column.numbers
            bits = program.both(bits, ~program.within(bits, KEY_MIN, KEY_MIN))  # Minus zero equals zero.
            return _Key(program.either(bits, ~column.valid), 1 << 64, partial(_floats, term.type))
        if term.type.is_float:
            return None
        operand = pipeline.column(term.column) if isinstance(term, ColumnRef) else operands.number(term)
        if operand is None or (digit := Digit(operand, term.type)).size > WORD_MAX:
            return None
        return _Key(digit.emit(self._program), digit.size, digit.values)

    def _pack(self, index: int, key: _Key) -> None:
        if not self.words or self.words[-1].size * key.size > WORD_MAX:
            self.words.append(Word(constant(0)))
        word = self.words[-1]
        word.numbers = self._program.add(word.numbers.times(key.size), key.numbers)
        word.size *= key.size
        word.keys[index] = key

    def _fields(self, operands: Operands, function: str, term: Term) -> dict[int, Linear] | None:
        """Like `fields_of`."""
        is_extreme, program = function in ("min", "max"), self._program
        if needs_values(function) or (is_extreme and term.type.is_textual):
            return None
        if function == "count" and isinstance(term, ColumnRef):
            operand = self._pipeline.column(term.column)
        elif is_extreme and (operand := self._finite_floats(term)):
            bits = operand.numbers
            keys = program.choose(program.within(bits, 0, int(KEY_MAX)), bits, (~bits).plus(1 << 63))
            operand = operand._replace(numbers=keys)
        elif function in SUMS and term.type.is_float:
            operand = self._whole_floats(term)
        else:
            operand = operands.number(term)
        if operand is None:
            table = operands.tables.of(term)
            if table is None or (found := fields_of(function, table.value, splits_floats=True)) is None:
                return None
            return {kind: table.gather(program, numbers) for kind, numbers in found.items()}
        fields = {NULLS: operand.valid.plus(1)} if operand.is_nullable else {}
        if is_extreme:
            keys = ~operand.numbers if function == "max" else operand.numbers
            return fields | {LEAST: program.choose(operand.valid, keys, constant(NO_MINIMUM))}
        return fields if function == "count" else fields | self._digits(operand, term)

    def _digits(self, operand: Operand, term: Term) -> dict[int, Linear]:
        """Return the fields of a sum: the numbers themselves if their total must fit, else smaller digits."""
        program, fields = self._program, dict[int, Linear]()
        place, step, base = 0, 1, 1 << 32
        if term.type.is_float:
            place = FLOAT_SCALE // 32
        elif term.type.is_wide_decimal:
            place, step, base = POINT - operand.scale, limbs.DIGITS, limbs.BASE
            if not term.type.precision:
                fields[LEAST] = program.both(constant(~operand.scale), operand.valid)
        numbers = program.both(operand.numbers, operand.valid)
        if operand.magnitude * self._pipeline.n_rows_max < 1 << 63:
            return fields | {place: numbers}
        lowest = min(operand.low, 0) // base
        high = program.divide(numbers.plus(-lowest * base), base).plus(lowest)
        return fields | {place: program.add(high.times(-base), numbers), place + step: high}

    def _whole_floats(self, term: Term) -> Operand | None:
        """Return an exact cast of integers to floats, in the units of a limb of their sum."""
        while isinstance(term, Apply) and term.op == "cast" and term.type is DataType.FLOAT64:
            (term,) = term.args
        found = self._operands.number(term) if term.type.is_integer else None
        if found is None or found.magnitude >= 1 << 53:
            return None
        factor = 1 << FLOAT_SCALE % 32
        return Operand(found.numbers.times(factor), found.valid, found.low * factor, found.high * factor)

    def _finite_floats(self, term: Term) -> Operand | None:
        if not (isinstance(term, ColumnRef) and term.type.is_float):
            return None
        column = self._pipeline.column(term.column)
        return column if column is not None and column.magnitude < _INFINITE_KEY else None


def _floats(kind: DataType, bits: I64) -> Value:
    valid = bits != _NULL_BITS
    return Value(kind, (bits * valid).view(np.float64).astype(PHYSICAL[kind], copy=False), valid)


def _reads_time(term: Term) -> bool:
    """Return whether a key depends on a time, by which the rows of facts are usually ordered."""
    return any(map(_reads_time, term.args)) if isinstance(term, Apply) else term.type in TEMPORAL
