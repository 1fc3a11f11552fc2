"""Assembles a program of `kernels.pipelines`.

Each instruction defines a new register, and equal instructions are shared. `Program.assemble` removes those
without a use, so a caller may emit a value that turns out not to be needed.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

import msgspec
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

_WITH_LANE = frozenset((ops.LOAD, ops.RANK, ops.FIND, ops.GATHER, ops.STORE, ops.MARK))


class Linear(msgspec.Struct, frozen=True, gc=False):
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


class _Instruction(msgspec.Struct, frozen=True, gc=False):
    level: int
    """The number of `KEEP` instructions before it."""
    operation: int
    a: int = NONE
    b: int = NONE
    c: int = NONE
    x: int = 0
    y: int = 0
    z: int = 0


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
        self._instructions = [_Instruction(0, NONE)]
        self._levels: list[list[int]] = [[]]
        """The registers of each level. A `TAKE` may be added late, but runs while its level has all rows."""
        self._registers: dict[_Instruction, int] = {}
        self._keeps: list[int] = []
        self.wanted = TRUE
        """The rows on which this is 0 are dropped by `compact`, at the latest before an effect."""
        self._lanes: list[LaneOf] = []

    def lane(self, lane: LaneOf) -> int:
        """Add a lane and return its number."""
        self._lanes.append(lane)
        return len(self._lanes) - 1

    def lanes(self, lanes: Sequence[Lane]) -> range:
        """Add a lane for each segment of a table, and return their numbers."""
        self._lanes += lanes
        return range(len(self._lanes) - len(lanes), len(self._lanes))

    def emit(
        self,
        operation: int,
        a: Linear | None = None,
        b: Linear | None = None,
        c: Linear | None = None,
        *,
        x: int = 0,
        y: int = 0,
        z: int = 0,
    ) -> Linear:
        """Add an instruction and return its result."""
        if operation > ops.KEEP:
            self.compact()
        instruction = _Instruction(
            len(self._keeps),
            operation,
            NONE if a is None else self._register(a),
            NONE if b is None else self._register(b),
            NONE if c is None else self._register(c),
            x,
            y,
            z,
        )
        return Linear(self._define(instruction))

    def _define(self, instruction: _Instruction) -> int:
        new = len(self._instructions)
        register = self._registers.setdefault(instruction, new)
        if register == new:
            self._instructions.append(instruction)
            self._levels[instruction.level].append(register)
        return register

    def _register(self, number: Linear) -> int:
        """Return a register that has a number for the rows that are left."""
        register = number.register
        if register == NONE:
            return self.emit(ops.LINEAR, z=number.offset).register
        if number.factor != 1 or number.offset:
            return self.emit(ops.LINEAR, Linear(register), x=number.factor, z=number.offset).register
        level = self._instructions[register].level
        while level < len(self._keeps):
            register = self._define(_Instruction(level + 1, ops.TAKE, register, self._keeps[level]))
            level += 1
        return register

    def compact(self) -> None:
        """Drop the rows that are not `wanted`."""
        if self.wanted.register != NONE or not self.wanted.offset:
            self.emit(ops.KEEP, self.wanted)
            self._keeps.append(self._levels[-1].pop())
            self._levels.append([])
        self.wanted = TRUE

    def load(self, lane: int, index: Linear) -> Linear:
        """Return an element of a lane; an index outside it selects the last."""
        return self.emit(ops.LOAD, Linear(index.register, index.factor), x=lane, y=index.offset)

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
        self.compact()
        code, lanes = list[int](), dict[int, int]()
        placed, free, n_registers = {NONE: NONE, ROWS: ROWS}, list[int](), 1
        order = list(self._levels[0])
        for keep, level in zip(self._keeps, self._levels[1:], strict=True):
            order += keep, *level
        for register in reversed(order):
            each = self._instructions[register]
            operation, x, y = each.operation, each.x, each.y
            if register not in placed and operation < ops.KEEP:
                continue
            for used in register, each.a, each.b, each.c:
                if used in placed:
                    continue
                if free:
                    placed[used] = free.pop()
                else:
                    placed[used], n_registers = n_registers, n_registers + 1
            if operation in _WITH_LANE:
                x = lanes.setdefault(x, len(lanes))
                if operation == ops.RANK:
                    y = lanes.setdefault(y, len(lanes))
                elif operation == ops.GATHER:
                    for lane in range(each.x + 1, each.x + y):
                        lanes.setdefault(lane, len(lanes))
            code[:0] = (
                operation,
                placed[register],
                placed[each.a],
                placed[each.b],
                placed[each.c],
                x,
                y,
                each.z,
            )
            free.append(placed[register])
        try:
            words = np.array(code, np.int64)
        except OverflowError:
            words = np.array(list(map(_signed, code)), np.int64)
        return Assembled(words.reshape(-1, 8), [self._lanes[x] for x in lanes])
