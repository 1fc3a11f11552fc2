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

from crescando.datatypes.temporal.units import DAY, MICROS
from crescando.engine.columns import limbs
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, KEY_MAX, KEY_MIN, float_keys
from crescando.engine.expressions.aggregate import FLOAT_SCALE
from crescando.engine.expressions.distinct import equality_keys, factorise
from crescando.engine.expressions.percentiles import is_minus_zero
from crescando.engine.expressions.values import Value, normalise_zero
from crescando.engine.expressions.wide_sums import POINT
from crescando.engine.kernels.query_sets import NO_MINIMUM
from crescando.engine.scan.pipeline.operands import Operands, is_small
from crescando.engine.scan.pipeline.packing import Bits, pack
from crescando.engine.scan.pipeline.program import Linear, constant
from crescando.engine.scan.pipeline.slots import LEAST, NULLS, ROW_COUNT, Field, fields_of, needs_values
from crescando.engine.scan.pipeline.stages import Operand, Pipeline
from crescando.engine.scan.pipeline.tables import Digit, Table
from crescando.engine.statement.functions import SUMS, TEMPORAL, Percentile
from crescando.engine.statement.shape import Aggregate, Apply, ColumnRef, Term
from crescando.schema import DataType

WORD_MAX = 1 << 62

_ROWS_PER_PART_ROW = 32
"""A key of a part that is this much smaller than the input is renumbered, which leaves fewer empty groups."""

_CACHED_CELLS = 1 << 16
"""With more, the keys are packed so that neighboring rows are likely to have neighboring cells."""

PACKED_ROWS_MIN = 1 << 15
"""Fewer rows do not repay the packing of fields."""

_TRUNCATIONS = {f"trunc_{each}": MICROS.get(each, DAY) for each in ("day", "hour", "minute", "second")}

_NULL_BITS = -1
"""Stands for NULL among the bits of finite floats."""

_INFINITE_KEY = int(float_keys(np.array([np.inf]))[0])


class _Key(NamedTuple):
    numbers: Linear
    size: int
    values: Callable[[I64], Value]


class _Digit(NamedTuple):
    """A part of a word. Keys that come from the same input, as year and month do, share one."""

    numbers: Linear
    size: int
    keys: dict[int, Callable[[I64], Value]]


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
    """Some keys as one number below `size`. The bits of a float are a word of their own."""

    numbers: Linear
    size: int = 1
    digits: list[_Digit] = field(default_factory=list)

    def decode(self, numbers: I64) -> Iterator[tuple[int, Value]]:
        """Yield the index and the values of each key."""
        leading, *others = self.digits
        if others and self.size < 1 << 31:
            numbers = numbers.astype(np.int32)  # Narrow numbers are divided several times faster.
        for digit in reversed(others):
            rest = numbers // digit.size
            own = rest * -digit.size
            own += numbers
            yield from ((index, values(own)) for index, values in digit.keys.items())
            numbers = rest
        yield from ((index, values(numbers)) for index, values in leading.keys.items())


class Groups:
    """The keys and aggregates in the last stage of a pipeline.

    Attributes
    ----------
    words : list of Word
    fields : dict
    packed : dict
        The place of each field that shares a word. Only its carrier is among `fields`.
    ranked : dict
        By the index of an extreme of strings, its possible values in order.
    floats : dict
        By the index of a sum, the column of finite floats that it adds.
    evaluated_keys, evaluated_arguments : dict
        The expressions that have no word or field, by the index of their key or aggregate.
    """

    def __init__(self, pipeline: Pipeline, keys: Sequence[Term], aggregates: Sequence[Aggregate]) -> None:
        self.keys, self.aggregates, self.queries = keys, aggregates, pipeline.queries
        self.words: list[Word] = []
        self.fields: dict[Field, Linear] = {ROW_COUNT: constant(1)}
        self.ranked: dict[int, Value] = {}
        self.floats: dict[int, Operand] = {}
        self.evaluated_keys: dict[int, Term] = {}
        self.evaluated_arguments: dict[int, Term] = {}
        self._pipeline, self._program, operands = pipeline, pipeline.program, Operands(pipeline)
        self._operands, self._totals_max = operands, {ROW_COUNT: pipeline.n_rows_max}
        digits = self._key_digits()
        if prod([each.size for each in digits]) > _CACHED_CELLS:
            digits.sort(key=lambda x: (x.size <= WORD_MAX, not _reads_time(keys[min(x.keys)]), -x.size))
        for digit in digits:
            self._append(digit)
        for index, each in enumerate(aggregates):
            if each.term is None:
                continue
            found = self._fields(index, each.function, each.term) if self._is_eligible(each.term) else None
            if found is not None:
                self.fields |= {(index, kind): numbers for kind, numbers in found.items()}
                continue
            self.evaluated_arguments[index] = each.term
            if each.function in SUMS and (column := self._finite_floats(each.term)):
                self.floats[index] = column
        self.packed: dict[Field, Bits] = {}

    def pack_fields(self) -> None:
        """Fill `packed` if that pays. Without slots, each field is summed with vector instructions."""
        pipeline = self._pipeline
        has_slots = self.keys or pipeline.sets is not None
        if has_slots and pipeline.n_rows >= PACKED_ROWS_MIN and pipeline.n_rows_max < 1 << 31:
            bounds = self._totals_max | {x: pipeline.n_rows_max for x in self.fields if x[1] == NULLS}
            if len(bounds) > 1:
                self.packed = pack(self._program, self.fields, bounds)

    def tally(self, index: int) -> Tally | None:
        """Translate an argument that has no fields."""
        function, term = self.aggregates[index].function, self.evaluated_arguments[index]
        if not (needs_values(function) and self._is_eligible(term)) or term.type.is_wide_decimal:
            return None
        if function != "count_distinct" or not term.type.is_integer:
            if table := self._table(term):
                if term.type.is_float and is_minus_zero(table.value.data).any():
                    return None
                numbers, size, values = self._tabulated({index: table})
                key: _Key | None = _Key(numbers, size, values[index])
            else:
                key = self._key(term)
            return None if key is None else Tally(key, has_bits=not Percentile.named(function))
        if (operand := self._operands.number(term)) is None:
            return None
        low = operand.low // 64 * 64
        numbers = self._program.either(operand.numbers.plus(-low), ~operand.valid)
        key = _Key(numbers, operand.high - low + 1, partial(_first_of_words, term.type, low))
        return Tally(key, has_bits=True, has_masks=True)

    def _is_eligible(self, term: Term) -> bool:
        return is_small(term) and self._pipeline.queries.agree_on(term)

    def _key_digits(self) -> list[_Digit]:
        inputs: dict[object, _Digit | dict[int, Table]] = {}
        for index, term in enumerate(self.keys):
            is_eligible = self._is_eligible(term)
            if key := self._truncation(term):
                inputs[index] = _Digit(key.numbers, key.size, {index: key.values})
            elif is_eligible and (table := self._table(term)):
                tables = inputs.setdefault((table.entry, table.size), {})
                assert isinstance(tables, dict)
                tables[index] = table
            elif is_eligible and (key := self._key(term)):
                inputs[index] = _Digit(key.numbers, key.size, {index: key.values})
            else:
                self.evaluated_keys[index] = term
        return [self._tabulated(each) if isinstance(each, dict) else each for each in inputs.values()]

    def _truncation(self, term: Term) -> _Key | None:
        """Translate a timestamp in whole days or smaller units, which needs no table."""
        match term:
            case Apply(op, (ColumnRef(column),), kind) if op in _TRUNCATIONS and kind.is_timestamp:
                if (operand := self._pipeline.column(column)) is not None:
                    unit = _TRUNCATIONS[op]
                    digit = Digit(operand._replace(low=operand.low // unit * unit), kind, unit)
                    return _Key(digit.emit(self._program), digit.size, digit.values)
        return None

    def _table(self, term: Term) -> Table | None:
        if isinstance(term, ColumnRef):
            part = self._pipeline.part_of(term.column)
            if not (part and part.is_compact and part.n_rows * _ROWS_PER_PART_ROW <= self._pipeline.n_rows):
                return None
        return self._operands.tables.of(term)

    def _tabulated(self, tables: dict[int, Table]) -> _Digit:
        """Number the distinct combinations in some tables with the same entries."""
        values = {
            n: Value(x.value.type, x.value.data, x.value.valid, None, x.value.dictionary)
            for n, x in tables.items()
        }
        firsts, numbers = factorise([key for each in values.values() for key in equality_keys(each)])
        return _Digit(
            tables[min(tables)].gather(self._program, numbers),
            len(firsts),
            {index: normalise_zero(each.take(firsts)).take for index, each in values.items()},
        )

    def _key(self, term: Term) -> _Key | None:
        pipeline, operands = self._pipeline, self._operands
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

    def _append(self, digit: _Digit) -> None:
        if not self.words or self.words[-1].size * digit.size > WORD_MAX:
            self.words.append(Word(constant(0)))
        word = self.words[-1]
        word.numbers = self._program.add(word.numbers.times(digit.size), digit.numbers)
        word.size *= digit.size
        word.digits.append(digit)

    def _fields(self, index: int, function: str, term: Term) -> dict[int, Linear] | None:
        """Like `fields_of`."""
        is_extreme, program, operands = function in ("min", "max"), self._program, self._operands
        if needs_values(function):
            return None
        if is_extreme and term.type.is_textual:
            return self._ranks(index, function, term)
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
        return fields if function == "count" else fields | self._digits(index, operand, term)

    def _ranks(self, index: int, function: str, term: Term) -> dict[int, Linear] | None:
        """Return the fields of an extreme of few strings."""
        if (table := self._operands.tables.of(term)) is None:
            return None
        value = table.value
        firsts, ranks = factorise([value.keys()])
        self.ranked[index] = Value(term.type, value.data[firsts], dictionary=value.dictionary)
        found = fields_of(function, Value(DataType.INT64, ranks, value.valid), splits_floats=False)
        assert found is not None
        return {kind: table.gather(self._program, numbers) for kind, numbers in found.items()}

    def _digits(self, index: int, operand: Operand, term: Term) -> dict[int, Linear]:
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
            if operand.low >= 0:
                self._totals_max[index, place] = operand.high * self._pipeline.n_rows_max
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


def _first_of_words(kind: DataType, low: int, words: I64) -> Value:
    return Value(kind, (64 * words + low).astype(PHYSICAL[kind], copy=False))


def _floats(kind: DataType, bits: I64) -> Value:
    valid = bits != _NULL_BITS
    return Value(kind, (bits * valid).view(np.float64).astype(PHYSICAL[kind], copy=False), valid)


def _reads_time(term: Term) -> bool:
    """Return whether a key depends on a time, by which the rows of facts are usually ordered."""
    return any(map(_reads_time, term.args)) if isinstance(term, Apply) else term.type in TEMPORAL
