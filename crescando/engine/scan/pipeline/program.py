"""Assembles a program of `kernels.pipelines`.

Each instruction defines a new register, and equal instructions are shared. `Program.assemble` removes those
without a use, so a caller may emit a value that turns out not to be needed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import numpy as np

from crescando.engine import kernels
from crescando.engine.kernels import pipelines as ops
from crescando.engine.kernels.base import I64, U64
from crescando.engine.kernels.pipelines import NONE, ROWS, Lane
from crescando.engine.scan.pipeline.rows import JoinedRows

LaneOf = Lane | Callable[[JoinedRows], Lane]
"""A lane, or the function that finds it in the program's input."""

NO_MATRIX: I64 = np.zeros((0, 0), np.int64)

_EVERY_ROW: U64 = np.zeros(0, np.uint64)


class Linear(NamedTuple):
    """The number ``register * factor + offset``, modulo 2**64, which needs no instruction yet."""

    register: int
    factor: int = 1
    offset: int = 0

    def times(self, factor: int) -> Linear:
        """Multiply by a constant."""
        return Linear(self.register, self.factor * factor, self.offset * factor)

    def plus(self, offset: int) -> Linear:
        """Add a constant."""
        return Linear(self.register, self.factor, self.offset + offset)

    def __invert__(self) -> Linear:
        return Linear(self.register, -self.factor, ~self.offset)

    def equals(self, number: int) -> bool:
        """Return whether it is a given constant."""
        return self.register == NONE and self.offset == number


def constant(number: int) -> Linear:
    """Return a number that all rows share."""
    return Linear(NONE, 0, _signed(number))


def _signed(number: int) -> int:
    return (number + (1 << 63) & (1 << 64) - 1) - (1 << 63)


ROW_NUMBERS = Linear(ROWS)

TRUE, FALSE = constant(-1), constant(0)
"""A truth value is a *mask* with all bits set or none, so that it combines with a set of queries."""


class _Instruction(NamedTuple):
    operation: int
    operands: tuple[int, ...]
    constants: tuple[int, int, int]
    level: int
    """The number of `KEEP` instructions before it."""


class Assembled(NamedTuple):
    """A program that any thread can run."""

    code: I64
    lanes: Sequence[LaneOf]

    def run(self, rows: JoinedRows, start: int, outputs: I64, totals: I64) -> tuple[int, int]:
        """See `kernels.pipelines.run_program`."""
        lanes = [each if isinstance(each, Lane) else each(rows) for each in self.lanes]
        selection = _EVERY_ROW if rows.selection is None else rows.selection
        run = kernels.selected(ops.run_program)
        return run(self.code, lanes, selection, start, rows.n_rows, outputs, totals)


class Program:
    """A program under construction. A register's number is the index of its instruction."""

    def __init__(self) -> None:
        self._instructions = [_Instruction(NONE, (), (0, 0, 0), 0)]
        self._registers: dict[_Instruction, int] = {}
        self._keeps: list[int] = []
        self._lanes: list[LaneOf] = []

    def lane(self, lane: LaneOf) -> int:
        """Add a lane and return its number."""
        self._lanes.append(lane)
        return len(self._lanes) - 1

    def lanes(self, lanes: Sequence[Lane]) -> range:
        """Add a lane for each segment of a table, and return their numbers."""
        self._lanes += lanes
        return range(len(self._lanes) - len(lanes), len(self._lanes))

    def emit(self, operation: int, *operands: Linear | None, x: int = 0, y: int = 0, z: int = 0) -> Linear:
        """Add an instruction and return its result."""
        registers = tuple([NONE if each is None else self._register(each) for each in operands])
        constants = x and _signed(x), y and _signed(y), z and _signed(z)
        return Linear(self._define(_Instruction(operation, registers, constants, len(self._keeps))))

    def _define(self, instruction: _Instruction) -> int:
        register = self._registers.setdefault(instruction, len(self._instructions))
        if register == len(self._instructions):
            self._instructions.append(instruction)
        return register

    def _register(self, number: Linear) -> int:
        """Return a register that has a number for the rows that are left."""
        register, factor, offset = number
        if register == NONE:
            return self.emit(ops.LINEAR, z=offset).register
        if factor != 1 or offset:
            return self.emit(ops.LINEAR, Linear(register), x=factor, z=offset).register
        for level in range(self._instructions[register].level, len(self._keeps)):
            register = self._define(
                _Instruction(ops.TAKE, (register, self._keeps[level]), (0, 0, 0), level + 1)
            )
        return register

    def keep(self, wanted: Linear) -> None:
        """Drop the rows on which a number is 0."""
        if wanted.register != NONE or wanted.equals(0):
            self._keeps.append(self.emit(ops.KEEP, wanted).register)

    def load(self, lane: int, index: Linear) -> Linear:
        """Return an element of a lane; an index outside it selects the last."""
        return self.emit(ops.LOAD, index.plus(-index.offset), x=lane, y=index.offset)

    def gather(self, lanes: range, places: Linear) -> Linear:
        """Return the element at a place in the lanes of a table, or 0."""
        return self.emit(ops.GATHER, places, x=lanes.start, y=len(lanes))

    def add(self, a: Linear, b: Linear) -> Linear:
        """Return a sum."""
        if NONE in (a.register, b.register):
            return b.plus(a.offset) if a.register == NONE else a.plus(b.offset)
        operands = Linear(a.register), Linear(b.register)
        return self.emit(ops.LINEAR, *operands, x=a.factor, y=b.factor, z=a.offset + b.offset)

    def multiply(self, a: Linear, b: Linear) -> Linear:
        """Return a product."""
        if NONE in (a.register, b.register):
            return b.times(a.offset) if a.register == NONE else a.times(b.offset)
        return self.emit(ops.MULTIPLY, a, b)

    def divide(self, a: Linear, divisor: int) -> Linear:
        """Return the quotient of a number that is not negative."""
        return a if divisor == 1 else self.emit(ops.DIVIDE, a.plus(-a.offset), x=a.offset, y=divisor)

    def within(self, a: Linear, low: int, high: int) -> Linear:
        """Return a mask of the rows on which a number lies in a closed interval."""
        if low > high:
            return FALSE
        return self.emit(ops.WITHIN, a.plus(-a.offset), x=a.offset - low, y=high - low)

    def both(self, a: Linear, b: Linear) -> Linear:
        """Return a bitwise AND."""
        if a.equals(-1) or b.equals(0):
            return b
        return a if b.equals(-1) or a.equals(0) else self.emit(ops.AND, a, b)

    def either(self, a: Linear, b: Linear) -> Linear:
        """Return a bitwise OR."""
        if a.equals(0) or b.equals(-1):
            return b
        return a if b.equals(0) or a.equals(-1) else self.emit(ops.OR, a, b)

    def choose(self, mask: Linear, a: Linear, b: Linear) -> Linear:
        """Return `a` where a mask is set, and `b` elsewhere."""
        if mask.equals(-1) or a == b:
            return a
        if a.register == b.register == NONE:
            return mask.times(b.offset - a.offset).plus(b.offset)
        return self.both(mask, a) if b.equals(0) else self.emit(ops.CHOOSE, mask, a, b)

    def assemble(self) -> Assembled:
        """Return the instructions that have an effect, in as few registers as they need."""
        code: list[tuple[int, ...]] = []
        placed, free, n_registers = {NONE: NONE, ROWS: ROWS}, list[int](), 1
        lanes: dict[int, int] = {}
        # A `TAKE` may be emitted late, but must run while its level has all its rows.
        order = sorted(range(1, len(self._instructions)), key=self._position, reverse=True)
        for register in order:
            operation, operands, (x, y, z), _ = self._instructions[register]
            if register not in placed and operation < ops.KEEP:
                continue
            for each in (register, *operands):
                if each not in placed:
                    placed[each] = free.pop() if free else n_registers
                    n_registers = max(n_registers, placed[each] + 1)
            if operation in (ops.LOAD, ops.RANK, ops.FIND, ops.STORE, ops.MARK):
                x = lanes.setdefault(x, len(lanes))
                y = lanes.setdefault(y, len(lanes)) if operation == ops.RANK else y
            elif operation == ops.GATHER:
                x = min([lanes.setdefault(each, len(lanes)) for each in range(x, x + y)])
            a, b, c, *_ = *operands, NONE, NONE, NONE
            code.append((operation, placed[register], placed[a], placed[b], placed[c], x, y, z))
            free.append(placed[register])
        return Assembled(np.array(code[::-1], np.int64).reshape(-1, 8), [self._lanes[x] for x in lanes])

    def _position(self, register: int) -> tuple[int, bool, int]:
        instruction = self._instructions[register]
        return instruction.level, instruction.operation == ops.KEEP, register
