"""The frame of the kernel of `programs`, and its instructions that do not involve groups.

A *step* executes one instruction of `program_format`. It receives the frame, the instruction and the rows of
its input registers. It returns the target register, whose length is the new number of rows, or None to change
neither. To suspend the scan, it sets `STATUS`; the instruction then runs again unless Python skips it.
"""

from collections.abc import Callable
from typing import NamedTuple

import numpy as np

from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.base import I64, Mask
from crescando.compute.kernels.comparing import float_keys
from crescando.compute.kernels.program_columns import Layout, gather, view
from crescando.compute.kernels.program_probes import places_of

Step = Callable[..., I64 | None]


class Instruction(NamedTuple):
    """A decoded instruction. `target` and `inputs` are numbers of registers."""

    operation: int
    length: int
    target: int
    x: int
    y: int
    z: int
    inputs: list[int]


class Frame:
    """The frame at an address. `words` and `slots` are memoryviews, whose elements are Python integers."""

    def __init__(self, address: int) -> None:
        n_regions = view(address, ops.REGIONS).item(ops.N_REGIONS)
        self.words = words = view(address, ops.REGIONS + ops.REGION_WORDS * n_regions).data
        arguments = view(words[ops.ARGUMENTS], words[ops.N_ARGUMENTS])
        self.slots = arguments.data
        first_test = len(arguments) - ops.TEST_WORDS * words[ops.N_TESTS]
        self.tests: I64 = arguments[first_test:].reshape(-1, ops.TEST_WORDS)

    def instruction(self) -> Instruction:
        """Return the instruction at `PC`."""
        address = self.words[ops.CODE] + 8 * self.words[ops.PC]
        code = view(address, view(address, ops.INPUTS).item(ops.LENGTH)).tolist()
        return Instruction._make([*code[: ops.INPUTS], code[ops.INPUTS :]])

    def register(self, number: int, n_rows: int) -> I64:
        """Return the first rows of a register."""
        size = self.words[ops.TILE_ROWS] + ops.PADDING
        return view(self.words[ops.REGISTERS] + 8 * size * number, n_rows)

    def region(self, number: int) -> memoryview:
        """Return the words that describe a region."""
        return self.words[ops.REGIONS + ops.REGION_WORDS * number :][: ops.REGION_WORDS]

    def contents(self, number: int) -> I64:
        """Return the used words of a region."""
        region = self.region(number)
        return view(region[ops.ADDRESS], region[ops.USED])

    def has_room(self, number: int, n_words: int) -> bool:
        """Return whether a region has some size, and otherwise suspend the scan to ask for that."""
        if n_words <= self.region(number)[ops.ROOM]:
            return True
        words = self.words
        words[ops.STATUS], words[ops.WANTED_REGION], words[ops.WANTED_WORDS] = ops.FULL, number, n_words
        return False

    def extend(self, number: int, n_words: int) -> I64:
        """Add words to the used part of a region that has room for them, and return them."""
        region = self.region(number)
        region[ops.USED] += n_words
        return self.contents(number)[region[ops.USED] - n_words :]

    def loop(self) -> memoryview:
        """Return the words of the innermost `EXPAND` or `SEARCH` in progress."""
        return self.words[ops.STACK + ops.STACK_WORDS * (self.words[ops.DEPTH] - 1) :][: ops.STACK_WORDS]


def mask_of(holds: Mask) -> I64:
    """Return all bits where a condition holds, and none elsewhere."""
    return -holds.astype(np.int64)


def home_slots(hashes: I64, n_slots: int) -> I64:
    """Return the high bits of hashes, as indices into a table whose size is a power of two."""
    return (hashes.view(np.uint64) >> np.uint64(65 - n_slots.bit_length())).view(np.int64)


def _clamped(indices: I64, last: int) -> I64:
    """Replace the indices that are negative or greater than `last` by `last`."""
    return np.minimum(indices.view(np.uint64), np.uint64(last)).view(np.int64)


def _element(frame: Frame, code: Instruction, a: I64) -> I64:
    address, last, width = frame.slots[code.x : code.x + 3]
    return gather(address, _clamped(a, last) * code.y + code.z, f"i{width}")


def _lookup(frame: Frame, code: Instruction, a: I64) -> I64:
    entries = gather(frame.slots[code.x], a, f"i{code.y}")
    last_missing = ops.NULL_ENTRY if code.z == ops.NOT_NULL_VALUE else ops.UNFILLED
    if entries.view(np.uint64).min() <= last_missing:
        frame.words[ops.STATUS] = ops.SUSPENDED
        return entries
    if code.z == ops.VALIDITY:
        return mask_of(entries != ops.NULL_ENTRY)
    return entries - ops.ENTRY_OFFSET * (entries > 0)


def _linear(frame: Frame, code: Instruction, *inputs: I64) -> I64:
    total = np.full(frame.words[ops.N_ROWS], code.z, np.int64)
    for numbers, factor in zip(inputs, (code.x, code.y), strict=False):
        total += numbers * factor
    return total


def _within(frame: Frame, code: Instruction, a: I64) -> I64:
    return mask_of((frame.slots[code.x] <= a) & (a <= frame.slots[code.x + 1]))


def _keep(frame: Frame, code: Instruction, a: I64) -> I64:
    is_within = (frame.slots[code.x] <= a) & (a <= frame.slots[code.x + 1])
    return np.flatnonzero(~is_within if code.y else is_within)


def _member(frame: Frame, code: Instruction, a: I64) -> I64:
    listed = view(frame.slots[code.x], frame.slots[code.x + 1])
    return mask_of(listed.searchsorted(a, "left") < listed.searchsorted(a, "right"))


def _steps(frame: Frame, code: Instruction, a: I64) -> I64:
    values, starts, low, high = frame.slots[code.x : code.x + 4]
    return gather(values, view(starts, high).searchsorted(a, "right") if starts else a.clip(low, high) - low)


def _guard(frame: Frame, code: Instruction, a: I64, mask: I64 | None = None) -> I64:
    # The number of a NULL is arbitrary, so it becomes the lower bound.
    guarded = a if mask is None else np.where(mask, a, code.x)
    if guarded.min() < code.x or guarded.max() > code.y:
        frame.words[ops.STATUS] = ops.SUSPENDED
    return guarded


def _probe(frame: Frame, code: Instruction, keys: I64, *values: I64) -> I64:
    return places_of(Layout(frame.slots[code.y]), frame.slots[code.x], frame.slots[code.x + 1], keys, values)


def _take(frame: Frame, code: Instruction, _: I64, positions: I64) -> I64:
    return frame.register(code.inputs[0], frame.words[ops.TILE_ROWS])[positions]


def _collect(frame: Frame, code: Instruction, *columns: I64) -> None:
    width, region = len(columns), frame.region(ops.ROWS)
    n_words = width * frame.words[ops.N_ROWS]
    if frame.has_room(ops.ROWS, region[ops.USED] + n_words):
        added = frame.extend(ops.ROWS, n_words)
        for number, column in enumerate(columns):
            added[number::width] = column
        if code.y and region[ops.USED] // width >= frame.slots[code.x]:
            frame.words[ops.STATUS] = ops.DONE


def _call(frame: Frame, *_: object) -> None:
    frame.words[ops.STATUS] = ops.SUSPENDED


def _enter_loop(frame: Frame, code: Instruction) -> tuple[I64, I64]:
    """Begin or repeat a loop; return the next number and the end of the range of each original row."""
    words, is_first = frame.words, not frame.words[ops.IS_REPEATED]
    words[ops.DEPTH] += is_first
    words[ops.IS_REPEATED], loop = 0, frame.loop()
    if is_first:
        loop[ops.SAVED_PC], loop[ops.SAVED_ROWS], loop[ops.NEXT_ROW] = words[ops.PC], words[ops.N_ROWS], 0
    firsts, ends, cursors = (frame.register(each, loop[ops.SAVED_ROWS]) for each in code.inputs[:3])
    if is_first:
        cursors[:] = firsts
    words[ops.WORK] += 16 * len(cursors)
    return cursors, ends


def _next_pairs(frame: Frame, code: Instruction, cursors: I64, counts: I64) -> I64:
    """Take up to `counts` numbers of each row until a tile is full, and return the positions of the pairs."""
    stops = np.minimum(counts.cumsum(), frame.words[ops.TILE_ROWS])
    taken = np.diff(stops, prepend=0)
    positions = np.repeat(np.arange(len(taken)), taken)
    cursors += taken
    numbers = frame.register(code.inputs[3], len(positions))
    numbers[:] = (cursors - stops)[positions] + np.arange(len(positions))
    return positions


def _next_bits(frame: Frame, code: Instruction, cursors: I64) -> I64:
    """Take bits of each row until a tile is full, and return the positions of the pairs."""
    n_pairs_max, rows = frame.words[ops.TILE_ROWS], cursors.nonzero()[0]
    rows = rows[: np.bitwise_count(cursors[rows].view(np.uint64)).cumsum().searchsorted(n_pairs_max) + 1]
    bits = np.unpackbits(cursors[rows].view(np.uint8), bitorder="little").nonzero()[0][:n_pairs_max]
    positions: I64 = rows[bits >> 6]
    frame.register(code.inputs[3], len(bits))[:] = bits & 63
    np.subtract.at(cursors, positions, 1 << (bits & 63))
    if not cursors.any():
        frame.words[ops.DEPTH] -= 1
    return positions


def _expand(frame: Frame, code: Instruction, *_: I64) -> I64:
    # `NEXT_ROW` need not advance, because a row whose range is exhausted gets no pairs.
    cursors, ends = _enter_loop(frame, code)
    if code.y:
        return _next_bits(frame, code, cursors)
    positions = _next_pairs(frame, code, cursors, ends - cursors)
    if np.array_equal(cursors, ends):
        frame.words[ops.DEPTH] -= 1
    return positions


def _search(frame: Frame, code: Instruction, *_: I64) -> I64:
    words, is_first = frame.words, not frame.words[ops.IS_REPEATED]
    cursors, ends = _enter_loop(frame, code)
    loop, has_match = frame.loop(), frame.register(code.inputs[4], len(cursors))
    if is_first:
        has_match[:], loop[ops.NEXT_ROW] = 0, 1 if code.y else words[ops.TILE_ROWS]
    counts = np.minimum(ends - cursors, loop[ops.NEXT_ROW])
    loop[ops.NEXT_ROW] = min(2 * loop[ops.NEXT_ROW], words[ops.TILE_ROWS])
    positions = _next_pairs(frame, code, cursors, counts * (has_match == 0) if code.y else counts)
    if len(positions):
        return positions
    words[ops.DEPTH] -= 1
    words[ops.PC] += code.x - code.length
    return np.arange(len(cursors))


def _match(frame: Frame, code: Instruction, positions: I64, _: I64, bits: I64) -> I64:
    np.bitwise_or.at(frame.register(code.inputs[1], frame.words[ops.TILE_ROWS]), positions, bits)
    return positions[:0]


ROW_STEPS: dict[int, Step] = {
    ops.LOAD: lambda frame, code, a: Layout(frame.slots[code.x]).values(code.y, a),
    ops.VALID: lambda frame, code, a: -Layout(frame.slots[code.x]).validity(code.y, a),
    ops.ELEMENT: _element,
    ops.LOOKUP: _lookup,
    ops.ARGUMENT: lambda frame, code: np.full(frame.words[ops.N_ROWS], frame.slots[code.x], np.int64),
    ops.LINEAR: _linear,
    ops.MULTIPLY: lambda frame, code, a, b: a * b,
    ops.AND: lambda frame, code, a, b: a & b,
    ops.OR: lambda frame, code, a, b: a | b,
    ops.DIVIDE: lambda frame, code, a: ((a + code.x).view(np.uint64) // np.uint64(code.y)).view(np.int64),
    ops.WITHIN: _within,
    ops.MEMBER: _member,
    ops.CHOOSE: lambda frame, code, a, b, c: a & b | ~a & c,
    ops.FLOAT_KEY: lambda frame, code, a: float_keys(a.view(np.float64)),
    ops.GUARD: _guard,
    ops.PROBE: _probe,
    ops.STEPS: _steps,
    ops.TAKE: _take,
    ops.KEEP: _keep,
    ops.EXPAND: _expand,
    ops.COLLECT: _collect,
    ops.CALL: _call,
    ops.SEARCH: _search,
    ops.MATCH: _match,
}
