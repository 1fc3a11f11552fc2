"""Drop the rows that sort after the last of the first rows so far, if strings decide their order.

The instruction `BEST` does this for numbers. Codes do not sort as their strings do, and ranking them would
sort the whole dictionary. So a scan compares each tile with one row, its *bound*, in a call of Python::

    SELECT id, name FROM people ORDER BY name LIMIT 10

It collects all rows until `rows.OutputRows` first reduces them to ten, of which the last becomes the bound.
Few of the later rows pass that, and each further reduction tightens it.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.sort_keys import I64, order_keys
from crescando.compute.expressions.values import Value
from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.shape import Term
from crescando.engine.scan.programs.binding import Binding, check_errors
from crescando.engine.scan.programs.operands import OperandEmitter
from crescando.engine.scan.programs.parts import Operand
from crescando.engine.scan.programs.scans import ProgramScan

_Key = int | bytes | None
"""A value of the bound: an order key, the bytes of a string, or NULL."""


class SortColumn(NamedTuple):
    """An output by which rows are sorted. Without an `operand`, the test evaluates it and keeps no result."""

    output: int
    term: Term
    operand: Operand | None
    is_descending: bool


class SortBound:
    """The test of a scan's rows against its bound, which the parts of a divided scan share."""

    def __init__(self, translator: OperandEmitter, columns: Sequence[SortColumn]) -> None:
        assembler, self.columns = translator.assembler, columns
        self._inputs = [
            translator.columns([each.term]) if each.operand is None else {0: each.operand} for each in columns
        ]
        registers = [x for own in self._inputs for each in own.values() for x in (each.numbers, each.valid)]
        passes, subject = assembler.scratch(), tuple([each.term for each in columns])
        assembler.emit(ops.CALL, passes, *registers, handler=self._test, subject=subject)
        assembler.keep(passes)

    def tighten(self, binding: Binding, row: Sequence[Value]) -> None:
        """Set the bound to a row, given as the value of each of the `columns`."""
        binding.products[self] = list(map(_key_of, row))

    def _test(self, scan: ProgramScan) -> None:
        binding, (_, passes, *registers) = scan.binding, scan.registers()
        # An expression is evaluated on all rows, since it may fail on one beyond the limit.
        values = list(self._values(binding, registers))
        passes[:] = -1
        tied: I64 | None = None  # At first, all rows.
        for column, value, key in zip(self.columns, values, binding.products.get(self, ()), strict=False):
            sides = _compared(value if tied is None else value.take(tied), key)
            if not sides.any():
                continue
            near = (sides >= 0 if column.is_descending else sides <= 0).nonzero()[0]
            rows = near if tied is None else tied[near]
            passes[slice(None) if tied is None else tied] = 0
            passes[rows] = -1
            tied = rows[sides[near] == 0]
            if not len(tied):
                break
        scan.count_evaluated(len(passes) // 2)
        scan.skip()

    def _values(self, binding: Binding, registers: list[I64]) -> Iterator[Value]:
        pairs = zip(registers[::2], registers[1::2], strict=True)
        for column, inputs in zip(self.columns, self._inputs, strict=True):
            values = {
                number: operand.view(
                    binding, numbers, None if not operand.is_nullable or mask.all() else mask != 0
                )
                for (number, operand), (numbers, mask) in zip(inputs.items(), pairs, strict=False)
            }
            if column.operand is not None:
                yield values[0]
            else:
                check_errors(value := binding.evaluate(column.term, values, len(registers[0])))
                yield value


def _key_of(value: Value) -> _Key:
    if not value.known()[0]:
        return None
    if not value.type.is_textual:
        return int(order_keys(value.data)[0])
    return value.get_dictionary().bytes_at(value.data.item(0)).tobytes()


def _compared(value: Value, key: _Key) -> NDArray[np.int8]:
    """Return -1, 0 or 1 for each row that is less than, equal to or greater than a key. NULL is least."""
    if key is None:
        return value.known().astype(np.int8)
    if isinstance(key, bytes):
        sides = value.get_dictionary().compared_with(value.data, np.frombuffer(key, np.uint8))
    else:
        keys = value.data if value.data.dtype.kind in "bi" else order_keys(value.data)
        sides = (keys > key).view(np.int8) - (keys < key).view(np.int8)
    return sides if value.valid is None else np.where(value.valid, sides, np.int8(-1))
