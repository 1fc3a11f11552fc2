"""Build the instructions of a scan, and lay out its frame; see `kernels.program_format`.

Every instruction is a node that is assigned once. Equal nodes are shared, constants and factors are folded,
and unused nodes are dropped. `keep` and `expand` begin a new *level* of rows; a node of an earlier level is
carried over only when it is used.

Benchmark for the threshold: ``bench-dashboards``.
"""

from collections.abc import Callable, Hashable, Sequence
from functools import lru_cache
from typing import NamedTuple

import msgspec
import numpy as np

from crescando.compute import kernels
from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.programs.binding import Slots
from crescando.engine.scan.programs.facts import UnsupportedError
from crescando.engine.scan.programs.scans import Code, Handler, ScanOutput, Subject

TILE_ROWS, CALLING_TILE_ROWS = 1 << 10, 1 << 14
"""The registers of the first fit the cache. The second amortizes a call of Python or of NumPy."""

NODES_MAX = 50_000

_CONSTANT, _SCRATCH = -1, -1

_REGION_WORDS = 1 << 13
"""The initial room of each region. Pages that are never touched cost nothing."""


def wrapped(number: int) -> int:
    """Return the int64 with the same low bits."""
    return (number + (1 << 63) & (1 << 64) - 1) - (1 << 63)


class Linear(NamedTuple):
    """``node * factor + offset`` for each row."""

    node: int
    factor: int = 1
    offset: int = 0

    def times(self, factor: int) -> Linear:
        """Multiply by a constant."""
        if factor == 0:
            return FALSE
        return Linear(self.node, wrapped(self.factor * factor), wrapped(self.offset * factor))

    def plus(self, offset: int) -> Linear:
        """Add a constant."""
        return Linear(self.node, self.factor, wrapped(self.offset + offset))

    def __invert__(self) -> Linear:
        return self.times(-1).plus(-1)

    @property
    def is_constant(self) -> bool:
        """Whether it is `offset` on every row."""
        return self.node == _CONSTANT


def constant(number: int) -> Linear:
    """Return the same number for every row."""
    return Linear(_CONSTANT, 0, wrapped(number))


TRUE, FALSE, PLACES = constant(-1), constant(0), Linear(ops.PLACES)


@lru_cache(maxsize=64)
def _interval(low: int, high: int) -> Slots:
    return Slots(2, lambda _: (low, high))


class _Node(msgspec.Struct):
    operation: int
    level: int
    inputs: tuple[int, ...] = ()
    immediates: tuple[int | Slots, ...] = (0, 0, 0)
    handler: Handler | None = None
    subject: Subject = ""

    @property
    def can_overwrite_input(self) -> bool:
        """Whether its target may be the register of its first input, which saves a copy."""
        if self.operation == ops.TAKE:
            return bool(self.immediates[0])
        return self.operation == ops.GUARD and len(self.inputs) == 1


class Assembler:
    """The instructions of one scan."""

    def __init__(self) -> None:
        self.tile_rows_min = TILE_ROWS
        self.output = ScanOutput()
        self.has_expanded = False
        self._nodes = [_Node(_SCRATCH, 0)]
        self._known: dict[Hashable, int] = {}
        self._positions = [ops.PLACES]
        """By level, the node that has each row's position in the level before."""
        self._ascending: set[int] = set()
        """The nodes with positions that ascend strictly, since no row was repeated."""
        self._loops: dict[int, int] = {}
        """The `MATCH` of each `SEARCH`."""

    def emit(
        self,
        operation: int,
        *inputs: Linear,
        handler: Handler | None = None,
        subject: Subject = "",
        **immediates: int | Slots,
    ) -> Linear:
        """Add an instruction, unless it has no effect and an equal one exists.

        `instructions.SIGNATURES` names its immediates. Any other name raises `ValueError`.
        """
        from crescando.engine.scan.programs.instructions import DEFAULT_IMMEDIATES

        x, y, z = {**DEFAULT_IMMEDIATES[operation], **immediates}.values()
        key = operation, inputs, x, y, z
        if operation >= ops.KEEP or key not in self._known:
            self._known[key] = self._add(operation, tuple(map(self._register, inputs)), (x, y, z), handler)
            self._nodes[-1].subject = subject
        return Linear(self._known[key])

    def scratch(self) -> Linear:
        """Return a register that the instruction which receives it will write."""
        return Linear(self._add(_SCRATCH, ()))

    def add(self, a: Linear, b: Linear) -> Linear:
        """Return the sum."""
        if a.is_constant or b.is_constant:
            return b.plus(a.offset) if a.is_constant else a.plus(b.offset)
        a, b = (b, a) if a.factor == 1 else (a, b)
        total = self.emit(ops.LINEAR, Linear(a.node), Linear(b.node), a_factor=a.factor, b_factor=b.factor)
        return total.plus(a.offset + b.offset)

    def multiply(self, a: Linear, b: Linear) -> Linear:
        """Return the product."""
        if a.is_constant or b.is_constant:
            return b.times(a.offset) if a.is_constant else a.times(b.offset)
        return self.emit(ops.MULTIPLY, a, b)

    def divide(self, a: Linear, divisor: int) -> Linear:
        """Return the quotient of a number without a sign."""
        if divisor == 1:
            return a
        if a.is_constant:
            return constant(a.offset % (1 << 64) // divisor)
        return self.emit(ops.DIVIDE, Linear(a.node, a.factor), offset=a.offset, divisor=divisor)

    def both(self, a: Linear, b: Linear) -> Linear:
        """Return the bitwise AND."""
        if FALSE in (a, b):
            return FALSE
        if a in (TRUE, b):
            return b
        return a if b == TRUE else self.emit(ops.AND, a, b)

    def either(self, a: Linear, b: Linear) -> Linear:
        """Return the bitwise OR."""
        if TRUE in (a, b) or a == ~b:
            return TRUE
        if a in (FALSE, b):
            return b
        return a if b == FALSE else self.emit(ops.OR, a, b)

    def choose(self, mask: Linear, chosen: Linear, other: Linear) -> Linear:
        """Return `chosen` where a mask is set, and `other` elsewhere."""
        if mask == TRUE or chosen == other:
            return chosen
        return self.both(mask, chosen) if other == FALSE else self.emit(ops.CHOOSE, mask, chosen, other)

    def within(self, a: Linear, low: int, high: int) -> Linear:
        """Return the mask of the rows on which a number lies in a closed interval."""
        return self.emit(ops.WITHIN, a, interval=_interval(low, high))

    def keep(self, mask: Linear) -> None:
        """Drop the rows outside a mask."""
        if mask == TRUE:
            return
        node, plain = self._nodes[mask.node], Linear(mask.node)
        if not mask.is_constant and node.operation == ops.WITHIN and mask in (plain, ~plain):
            positions = self.emit(
                ops.KEEP, Linear(node.inputs[0]), interval=node.immediates[0], is_inverted=mask != plain
            )
        elif mask.factor == -1 and mask.offset == 0:
            positions = self.emit(ops.KEEP, plain, interval=_interval(0, 0), is_inverted=True)
        else:
            positions = self.emit(ops.KEEP, mask, interval=_interval(0, 0), is_inverted=True)
        self._ascending.add(positions.node)
        self._begin_level(positions)

    def expand(self, first: Linear, end: Linear | None) -> Linear:
        """Repeat each row for the numbers of its range, or else for those of its bits; return the numbers."""
        numbers = self.scratch()
        self._begin_level(
            self.emit(ops.EXPAND, first, end or first, self.scratch(), numbers, is_bitwise=end is None)
        )
        self._nodes[numbers.node].level += 1
        self.has_expanded = True
        return numbers

    def search(self, first: Linear, end: Linear, test: Callable[[Linear], Linear]) -> Linear:
        """Return the mask of the rows for which `test` keeps one of the numbers of their range.

        `test` returns the bits that a match sets. The nodes that it adds are void afterwards.
        """
        numbers, has_match = self.scratch(), self.scratch()
        positions = self.emit(ops.SEARCH, first, end, self.scratch(), numbers, has_match)
        outer = dict(self._known), self._positions.copy(), self.has_expanded
        self._begin_level(positions)
        self._nodes[numbers.node].level += 1
        self.has_expanded = True
        bits = self._register(sets := test(numbers))
        self._loops[positions.node] = self._add(ops.MATCH, (self._register(positions), has_match.node, bits))
        # Whether a read fails must not depend on the order of the pairs, and each member needs its own match.
        may_fail = any(each.operation == ops.CALL for each in self._nodes[positions.node :])
        self._nodes[positions.node].immediates = 0, sets == TRUE and not may_fail, 0
        self._known, self._positions, self.has_expanded = outer
        return has_match

    def collect(self, inputs: Sequence[Linear], n_wanted: Slots | None = None) -> None:
        """Append a row to the region of the rows, and end the scan if that has all that are wanted."""
        self.output.row_words = len(inputs)
        self.emit(ops.COLLECT, *inputs, limit=n_wanted or 0, is_limited=n_wanted is not None)

    def _begin_level(self, positions: Linear) -> None:
        self._nodes[positions.node].level += 1
        self._positions.append(positions.node)

    def _add(
        self,
        operation: int,
        inputs: tuple[int, ...],
        immediates: tuple[int | Slots, ...] = (0, 0, 0),
        handler: Handler | None = None,
    ) -> int:
        if len(self._nodes) == NODES_MAX:
            raise UnsupportedError
        self._nodes.append(_Node(operation, len(self._positions) - 1, inputs, immediates, handler))
        return len(self._nodes) - 1

    def _register(self, number: Linear) -> int:
        """Return a node of the current level that has a number."""
        key = number, len(self._positions)
        if key not in self._known:
            if number.is_constant:
                node = self._add(ops.LINEAR, (), (0, 0, number.offset))
            elif number != Linear(number.node):
                plain = self._register(Linear(number.node))
                node = self._add(ops.LINEAR, (plain,), (number.factor, 0, number.offset))
            elif (level := self._nodes[number.node].level) + 1 < len(self._positions):
                positions = self._register(Linear(self._positions[level + 1]))
                node = self._add(ops.TAKE, (number.node, positions), (positions in self._ascending, 0, 0))
                if {number.node, positions} <= self._ascending:
                    self._ascending.add(node)
            else:
                node = number.node
            self._known[key] = node
        return self._known[key]

    def _last_uses(self) -> dict[int, int]:
        """Return the last reader of each node that contributes to an effect, or may detect an error."""
        last_uses, n_nodes = {ops.PLACES: 0}, len(self._nodes)
        for index in reversed(range(n_nodes)):
            node = self._nodes[index]
            if node.operation >= ops.KEEP or node.handler is not None or index in last_uses:
                last_uses.setdefault(index, index)
                for each in node.inputs:
                    last_uses[each] = max(last_uses.get(each, 0), index)
        expansions = {
            index: n_nodes for index, each in enumerate(self._nodes) if each.operation == ops.EXPAND
        }
        for first, end in (self._loops | expansions).items():  # The nodes in between run again.
            last_uses |= {each: max(last, end) for each, last in last_uses.items() if each < first <= last}
        return last_uses

    def assemble(self, head: Slots, tests: Sequence[Slots], table: int) -> Code:
        """Return the code of a scan, given its fixed arguments and its tests."""
        last_uses = self._last_uses()
        registers, free, n_registers = dict[int, int](), list[int](), 0
        words, handlers, subjects = list[int](), dict[int, Handler](), dict[int, Subject]()
        slots, n_arguments, starts = {head: 0}, ops.FIXED_SLOTS, dict[int, int]()
        for index in sorted(last_uses):
            node = self._nodes[index]
            ending = {each for each in node.inputs if last_uses[each] == index}
            if node.can_overwrite_input and node.inputs[0] in ending:
                ending.remove(node.inputs[0])
                registers[index] = registers[node.inputs[0]]
            else:
                registers[index] = free.pop() if free else n_registers
            n_registers = max(n_registers, registers[index] + 1)
            if node.operation == _SCRATCH:
                continue
            starts[index] = len(words)
            if node.handler is not None:
                handlers[len(words)] = node.handler
            if node.subject:
                subjects[starts[index]] = node.subject
            words += node.operation, ops.INPUTS + len(node.inputs), registers[index]
            for each in node.immediates:
                if isinstance(each, Slots) and each not in slots:
                    slots[each], n_arguments = n_arguments, n_arguments + each.n_words
                words.append(slots[each] if isinstance(each, Slots) else each)
            words += [registers[each] for each in node.inputs]
            free += [registers[each] for each in (index, *ending) if last_uses[each] == index]
        for search, match in self._loops.items():
            words[starts[search] + ops.X] = starts[match] + words[starts[match] + ops.LENGTH] - starts[search]
        has_calls = any(each.operation == ops.CALL for each in self._nodes)
        runs_python = has_calls or kernels.compiled("programs") is None
        header = self._header(CALLING_TILE_ROWS if runs_python else self.tile_rows_min, table)
        n_test_words = sum([each.n_words for each in tests])
        header[ops.CODE_WORDS], header[ops.N_TESTS] = len(words), n_test_words // ops.TEST_WORDS
        header[ops.N_ARGUMENTS] = n_arguments + n_test_words
        n_words = self._place_arrays(header, n_registers)
        template = np.array([*header, *words, *self.output.initial_group], np.int64)
        return Code(template, n_words, [*slots, *tests], handlers, subjects, self.output)

    def _header(self, tile_rows: int, table: int) -> list[int]:
        output, tile_rows = self.output, self.output.tile_rows or tile_rows
        header = [0] * (ops.REGIONS + ops.REGION_WORDS * output.n_regions)
        header[ops.TILE_ROWS], header[ops.TABLE_ID] = tile_rows, table
        header[ops.IS_BACKWARD], header[ops.N_REGIONS] = output.is_backward, output.n_regions
        header[ops.N_KEYS], header[ops.GROUP_WORDS] = output.n_keys, len(output.initial_group)
        return header

    def _place_arrays(self, header: list[int], n_registers: int) -> int:
        """Enter the offsets of the arrays that follow the header, and return the size of the frame."""
        tile_words = header[ops.TILE_ROWS] + ops.PADDING
        sizes = {
            ops.CODE: header[ops.CODE_WORDS],
            ops.INITIAL_GROUP: header[ops.GROUP_WORDS],
            ops.ARGUMENTS: header[ops.N_ARGUMENTS],
            ops.SCRATCH: ops.SCRATCH_WORDS,
            ops.PENDING: tile_words + ops.ZONE_ROWS,
            ops.REGISTERS: tile_words * n_registers,
        }
        for first in range(ops.REGIONS, len(header), ops.REGION_WORDS):
            sizes[first + ops.ADDRESS] = header[first + ops.ROOM] = _REGION_WORDS
        offset = len(header)
        for word, size in sizes.items():
            header[word], offset = offset, offset + size
        return offset
