"""The NumPy version of the kernel that runs a program of `scan.pipeline` over the rows of a block.

A program is data, so a new query needs no compilation. It runs once for each *tile* of rows. A *register* has
an int64 for each row that is left of the tile, and register `ROWS` starts with their numbers. Arithmetic
wraps around. An instruction is a row ``(operation, target, a, b, c, x, y, z)``: `target`, a, b and c are
registers or `NONE`, and x, y and z are constants.

An index of a lane or a cell is clamped as an unsigned number, so no stored value leads outside an array.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.engine.kernels.base import I64, U64, kernel
from crescando.engine.kernels.joining import ALL_ROWS, list_pairs, merge_at, rank_keys
from crescando.engine.kernels.query_sets import HASH_KEY, HASH_PARENT
from crescando.engine.kernels.reducing import float_digits

NONE, ROWS = -1, 0

LOAD = 0
"""Element ``a + y`` of lane x."""
LINEAR = 1
"""``a * x + b * y + z``."""
MULTIPLY, AND, OR = 2, 3, 4
"""Of a and b."""
DIVIDE = 5
"""``(a + x) // y``, unsigned."""
WITHIN = 6
"""All bits set if ``a + x <= y``, unsigned; otherwise 0."""
CHOOSE = 7
"""The bits of b where a has them set, and those of c elsewhere."""
RANK = 8
"""`joining.rank_keys` of ``a + z``, with the bitmap in lane x and its ranks in lane y."""
FIND = 9
"""The number of parent a and key b in the table of `query_sets.factorize_hashed` in lane x, or -1."""
TAKE = 10
"""Register a, which precedes the `KEEP` whose result is b, at the rows that are left."""
GATHER = 11
"""Element ``a % 2**ROW_BITS`` of lane ``a >> ROW_BITS`` among the y lanes from x on; 0 if there is none."""
KEEP = 12
"""Drops the rows where a is 0; the result has the former position of each other row."""
COLLECT = 13
"""Appends a to row x of the outputs."""
STORE = 14
"""Writes ``a + z``, or else z, to element ``b + y`` of the unsigned numbers of lane x, if that exists."""
MARK = 15
"""Writes whether ``a & y`` is not 0 to the row's bit in the words of lane x. No row may have been skipped."""
SLOTS = 16
"""Directs the merges that follow. Each of x cells has y slots, and a row's cell is a, or else 0.

A row goes to the slot of each bit of b, of which it has at least one. Without b, it goes to an unspecified
one, and y is a power of two.
"""
MERGE = 17
"""Merges a, or else z, into row x of the totals with the operator y of `joining.merge_at`."""
ADD_FLOAT = 18
"""Adds the `reducing.float_digits` of the finite float whose bits are a to the totals, from row x on."""
TALLY = 19
"""Counts a in its slot's y counters, which lie in the totals from row x on. With z, they are single bits."""

ROW_BITS = 20

TILE_ROWS = 1_024
"""The outputs must have room for this many rows, or for all."""

_NUMPY_ROWS = 1 << 16


class Lane(NamedTuple):
    """A contiguous array, empty only for `GATHER`. Element i stands for ``base + scale * numbers[i]``.

    The numbers are integers, Booleans, or three-byte integers of shape (n, 3). Given `first_bit`, they are
    the bits of bytes from that one on. With a `divisor`, an element is the bits of the float64 quotient.
    """

    numbers: NDArray[Any]
    base: int = 0
    scale: int = 1
    first_bit: int | None = None
    divisor: int = 0


@kernel
def run_program(
    code: I64, lanes: Sequence[Lane], selection: U64, start: int, stop: int, outputs: I64, totals: I64
) -> tuple[int, int]:
    """Run a program from row `start`; return the row to resume at, and the number of collected rows.

    `selection` is a bitmap of the rows to process, or empty for all. `start` is a multiple of 64. How far one
    call gets is unspecified.
    """
    room = outputs.shape[1] if len(outputs) else _NUMPY_ROWS
    if len(selection):
        counts = np.bitwise_count(selection[start // 64 :]).cumsum()
        stop = min(stop, start + 64 * int(counts.searchsorted(room, "right")))
        bits = np.unpackbits(selection[start // 64 :].view(np.uint8), count=stop - start, bitorder="little")
        rows = bits.view(np.bool_).nonzero()[0] + start
    else:
        stop = stop if stop - start <= room else start + room // 64 * 64
        rows = np.arange(start, stop)
    registers, n_rows = {ROWS: rows}, len(rows)
    slots = pair_rows = ALL_ROWS
    for operation, target, *operands, x, y, z in code.tolist():
        if not n_rows:
            break
        a, b, c = (registers.get(each, ALL_ROWS) for each in operands)
        if operation == KEEP:
            registers[target] = (a != 0).nonzero()[0]
            n_rows = len(registers[target])
        elif operation == COLLECT:
            outputs[x, :n_rows] = a
        elif operation == STORE:
            exists = (b + y).view(np.uint64) < len(lanes[x].numbers)
            lanes[x].numbers[b[exists] + y] = a[exists] + z if len(a) else np.array([z])
        elif operation == MARK:
            marks = np.packbits(np.append(a & y != 0, np.zeros(-n_rows % 64, np.bool_)), bitorder="little")
            lanes[x].numbers[start // 64 : -(-stop // 64)] = marks.view(np.uint64)
        elif operation == TALLY:
            _tally(totals[x:].reshape(-1), slots * y + _clamped(a[pair_rows] if len(pair_rows) else a, y), z)
        elif operation == SLOTS:
            slots = _clamped(a, x) * y if len(a) else np.zeros(n_rows, np.int64)
            if len(b):
                pair_rows, queries = list_pairs(b.view(np.uint64) & (1 << y) - 1)
                slots = slots[pair_rows] + queries
        elif operation == MERGE:
            merge_at(totals[x], slots, a if len(a) else np.array([z]), pair_rows, y)
        elif operation == ADD_FLOAT:
            limbs, digits = float_digits((a[pair_rows] if len(pair_rows) else a).view(np.float64))
            for n, each in enumerate(digits):
                np.add.at(
                    totals.reshape(-1), (x + n + limbs) * totals.shape[1] + slots, each.astype(np.int64)
                )
        elif operation == LINEAR and not len(a):
            registers[target] = np.full(n_rows, z)
        else:
            registers[target] = _computed(operation, lanes, (a, b, c), (x, y, z))
    return stop, n_rows


def _computed(
    operation: int, lanes: Sequence[Lane], operands: Sequence[I64], constants: Sequence[int]
) -> Any:
    (a, b, c), (x, y, z) = operands, constants
    if operation == LOAD:
        return _load(lanes[x], a + y if y else a)
    if operation == LINEAR:
        return a * x + b * y + z if len(b) else a * x + z
    if operation == DIVIDE:
        return ((a + x).view(np.uint64) // y).view(np.int64)
    if operation == WITHIN:
        return np.negative((a + x).view(np.uint64) <= y % (1 << 64), dtype=np.int64)
    if operation == CHOOSE:
        return c ^ (b ^ c) & a
    if operation == RANK:
        return rank_keys(a + z, 0, lanes[x].numbers, lanes[y].numbers)
    if operation == FIND:
        return _find(lanes[x].numbers.reshape(-1, 2), a, b)
    if operation == GATHER:
        return _gather(lanes[x : x + y], a)
    if operation == TAKE:
        return a[b]
    return {MULTIPLY: np.multiply, AND: np.bitwise_and, OR: np.bitwise_or}[operation](a, b)


def _clamped(indices: I64, size: int) -> I64:
    return np.minimum(indices.view(np.uint64), size - 1).view(np.int64)


def _load(lane: Lane, indices: I64) -> I64:
    if lane.first_bit is not None:
        bits = _clamped(indices, 8 * len(lane.numbers) - lane.first_bit) + lane.first_bit
        numbers = lane.numbers[bits >> 3] >> (bits & 7) & 1
    else:
        numbers = lane.numbers.take(_clamped(indices, len(lane.numbers)), axis=0)
    if numbers.ndim == 2:
        words = np.zeros((len(numbers), 4), np.uint8)
        words[:, 1:] = numbers
        numbers = words.view(np.int32).ravel() >> 8
    found: I64 = numbers.astype(np.int64, copy=False)
    if lane.base or lane.scale != 1:
        found = found * lane.scale + lane.base
    return (found / lane.divisor).view(np.int64) if lane.divisor else found


def _gather(lanes: Sequence[Lane], places: I64) -> I64:
    found = np.zeros(len(places), np.int64)
    for number, lane in enumerate(lanes):
        size = len(lane.numbers) if lane.first_bit is None else 8 * len(lane.numbers) - lane.first_bit
        indices = places - (number << ROW_BITS)
        own = (indices.view(np.uint64) < size).nonzero()[0]
        if len(own):
            found[own] = _load(lane, indices[own])
    return found


def _tally(counters: I64, indices: I64, are_bits: int) -> None:
    if are_bits:
        np.bitwise_or.at(counters, indices >> 6, 1 << (indices & 63))
    else:
        np.add.at(counters, indices, 1)


def _find(table: I64, parents: I64, keys: I64) -> I64:
    last, shift = len(table) - 1, np.uint64(65 - len(table).bit_length())
    mixed = (keys.view(np.uint64) ^ parents.view(np.uint64) * HASH_PARENT) * HASH_KEY
    pending, numbers = (parents >= 0).nonzero()[0], np.full(len(keys), -1, np.int64)
    slots = (mixed[pending] >> shift).astype(np.int64)
    while len(pending):
        entries = table[slots]
        is_same = (entries[:, 0] == keys[pending]) & (entries[:, 1] >> 32 == parents[pending])
        numbers[pending[is_same]] = entries[is_same, 1] & 0xFFFF_FFFF
        goes_on = ~is_same & (entries[:, 1] >= 0)
        pending, slots = pending[goes_on], (slots[goes_on] + 1) & last
    return numbers
