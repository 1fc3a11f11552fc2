"""Leave an expression to the evaluator, which receives the registers of its columns for each tile."""

from collections.abc import Mapping

import numpy as np

from crescando.compute.columns import limbs
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.arithmetic import magnitude
from crescando.compute.expressions.distinct import factorise
from crescando.compute.expressions.unpacked import unpacked
from crescando.compute.expressions.values import Value, new_dictionary, recode
from crescando.compute.expressions.work import CALLS_PER_CHECK, WORK
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.shape import Term
from crescando.engine.scan.programs.assembler import Assembler, Linear
from crescando.engine.scan.programs.binding import Binding, check_errors
from crescando.engine.scan.programs.facts import Facts, OutdatedError
from crescando.engine.scan.programs.parts import Form, Operand, plain_numbers, plain_operand
from crescando.engine.scan.programs.scans import ProgramScan


def single_units(value: Value, scale: int) -> tuple[I64, I64] | None:
    """Return decimals in units of a scale, rounded down, and their own scales; None if one is too long."""
    numbers = unpacked(value)
    if numbers is None:
        return None
    known = value.known()
    *lower, units = (np.where(known, each, 0) for each in numbers.at_scale(scale))
    for limb in reversed(lower):
        if magnitude(units) > UNITS_MAX // limbs.BASE:
            return None
        units = units * limbs.BASE + limb
    if magnitude(units) > UNITS_MAX:
        return None
    return units, np.where(known, numbers.row_scales, 0).astype(np.int64)


class EvaluatorCall:
    """An expression on some columns. With a `scale`, it is a summand, and wide decimals become units.

    `on_columns` is `term` with the parts replaced that `columns` already has. A call that `is_tentative` may
    receive rows that do not need it, so its failure only makes the compiler avoid it.
    """

    def __init__(
        self,
        term: Term,
        on_columns: Term,
        columns: Mapping[int, Operand],
        scale: int | None,
        facts: Facts,
        *,
        is_tentative: bool,
    ) -> None:
        self._term, self._on_columns, self._columns = term, on_columns, columns
        self._scale, self._facts, self._is_tentative = scale, facts, is_tentative

    def emit(self, assembler: Assembler, places: Linear | None) -> Operand:
        """Return the result of each row. Rows with the same of the `places` have the same columns."""
        inputs = [register for each in self._columns.values() for register in (each.numbers, each.valid)]
        inputs += [] if places is None else [places]
        numbers, valid, scales = assembler.scratch(), assembler.scratch(), assembler.scratch()
        assembler.emit(ops.CALL, numbers, valid, scales, *inputs, handler=self._run, subject=(self._term,))
        kind = self._term.type
        if self._scale is not None:
            return Operand(numbers, valid, kind, -UNITS_MAX, UNITS_MAX, self._scale, scales=scales)
        if kind.is_textual:
            assembler.output.is_divisible = False  # Only one thread at a time can add to its dictionary.
            return Operand(numbers, valid, kind, form=Form.CODE, strings=self._dictionary)
        return plain_operand(numbers, valid, kind)

    def _dictionary(self, binding: Binding) -> Dictionary:
        if self not in binding.products:
            binding.products[self] = new_dictionary(self._term.type)
        found: Dictionary = binding.products[self]
        return found

    def _run(self, scan: ProgramScan) -> None:
        binding, (_, numbers, valid, scales, *inputs) = scan.binding, scan.registers()
        columns, n_rows, index = {}, len(numbers), None
        if len(inputs) > 2 * len(self._columns):
            firsts, index = factorise([inputs.pop()])
            inputs, n_rows = [each[firsts] for each in inputs], len(firsts)
        for (column, operand), own, mask in zip(
            self._columns.items(), inputs[::2], inputs[1::2], strict=True
        ):
            columns[column] = operand.value(binding, own, mask != 0 if operand.is_nullable else None)
        n_calls = WORK.calls
        value = binding.evaluate(self._on_columns, columns, n_rows)
        self._facts.has_slow_calls |= WORK.calls - n_calls > CALLS_PER_CHECK
        if self._is_tentative and value.error is not None and value.error.any():
            self._facts.failing.add(self._term)
            raise OutdatedError
        check_errors(value)
        if index is not None:
            value = value.take(index)
        if self._scale is not None:
            numbers[:], scales[:] = self._summands(value, self._scale)
        elif value.type.is_textual:
            dictionary = self._dictionary(binding)
            n_bytes = dictionary.n_bytes
            numbers[:] = recode(value, dictionary).data
            binding.charge(dictionary.n_bytes - n_bytes)
        else:
            numbers[:] = plain_numbers(value)
        valid[:] = -1 if value.valid is None else -value.valid.astype(np.int64)
        scan.count_evaluated(len(numbers))
        scan.skip()

    def _summands(self, value: Value, scale: int) -> tuple[I64, I64]:
        found = single_units(value, scale)
        if found is None:
            self._facts.irregular.add(self._term)
            raise OutdatedError
        if (greatest := int(found[1].max())) > scale:
            self._facts.scales[self._term] = greatest
            raise OutdatedError
        return found
