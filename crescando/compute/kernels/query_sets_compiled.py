"""The numba versions of `crescando.compute.kernels.query_sets`."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
from llvmlite import ir
from numba import njit, types
from numba.core import cgutils
from numba.extending import intrinsic
from numpy.typing import NDArray

from crescando.compute.kernels.base import I32, I64, U8, U32, U64
from crescando.compute.kernels.jit import OPTIONS
from crescando.compute.kernels.query_sets import HASH_KEY, HASH_PARENT, NO_MINIMUM
from crescando.compute.kernels.simd import count_bits

_kernel = partial(njit, cache=True, **OPTIONS)
_intrinsic: Callable[[Any], Any] = intrinsic
_variable: Any = cgutils.alloca_once_value
_ONE = np.uint64(1)

_TILE = 32
"""Words of each bitmap processed together. This many 32-bit numbers below `NARROW_SUM_MAX` cannot overflow.
"""


@_kernel(["(uint64[:, ::1], int64[::1])"])
def list_rows(bitmaps: U64, counts: I64) -> I64:
    """List the rows of one bitmap after another."""
    total = 0
    for count in counts:
        total += count
    rows, end = np.empty(total + 4, np.int64), np.uint64(0)
    for index in range(counts.size):
        is_sparse = 16 * counts[index] < bitmaps.shape[1]
        for i in range(bitmaps.shape[1] if counts[index] else 0):
            word = bitmaps[index, i]
            if is_sparse and word == 0:
                continue
            at, end = end, end + count_bits(word)
            # Writing four rows whether they exist or not avoids a mispredicted branch per word.
            while True:
                for _ in range(4):
                    rows[at] = 64 * i + np.int64(count_bits(~word & (word - _ONE)))
                    word &= word - _ONE
                    at += _ONE
                if word == 0:
                    break
    return rows[:total]


def _updater(is_minimum: bool) -> Any:
    """Return an intrinsic that merges a number into eight totals, under an eight-bit mask."""

    def update(context: Any, address: Any, selected: Any, number: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            vector, lanes = ir.VectorType(ir.IntType(64), 8), ir.VectorType(ir.IntType(32), 8)
            first = builder.insert_element(vector(ir.Undefined), arguments[2], ir.IntType(32)(0))
            numbers = builder.shuffle_vector(first, first, lanes(0))
            mask = builder.bitcast(
                builder.trunc(arguments[1], ir.IntType(8)), ir.VectorType(ir.IntType(1), 8)
            )
            at = builder.inttoptr(arguments[0], vector.as_pointer())
            old = builder.load(at, align=8)
            if is_minimum:
                new = builder.select(builder.icmp_signed("<", numbers, old), numbers, old)
            else:
                new = builder.add(old, numbers)
            builder.store(builder.select(mask, new, old), at, align=8)

        return types.void(types.int64, types.uint64, types.int64), generate

    return intrinsic(update)


_add, _minimize = _updater(False), _updater(True)


@_kernel(["(uint64[:, ::1], uint64[::1])"])
def _transpose(bitmaps: U64, sets: U64) -> None:
    """Turn up to 64 bitmaps into the set of operations of each row."""
    tile = np.empty(64 * _TILE, np.uint64)
    for first in range(0, bitmaps.shape[1], _TILE):
        n_words = min(_TILE, bitmaps.shape[1] - first)
        for i in range(64 * _TILE):
            tile[i] = 0
        for index in range(bitmaps.shape[0]):
            for i in range(n_words):
                tile[np.uint64(index * _TILE + i)] = bitmaps[index, np.uint64(first + i)]
        step, mask = 32, np.uint64(0xFFFF_FFFF)
        while step:
            shift, size = np.uint64(step), step * _TILE
            for base in range(0, 64 * _TILE, 2 * size):
                for i in range(size):
                    low, high = np.uint64(base + i), np.uint64(base + size + i)
                    swapped = ((tile[low] >> shift) ^ tile[high]) & mask
                    tile[low] ^= swapped << shift
                    tile[high] ^= swapped
            step >>= 1
            mask ^= mask << np.uint64(step)
        for i in range(n_words):
            for bit in range(64):
                sets[np.uint64(64 * (first + i) + bit)] = tile[np.uint64(bit * _TILE + i)]


@_kernel(["(uint64[::1], int64[::1], int64[::1], boolean, int64, int64)"])
def _reduce(sets: U64, cells: I64, numbers: I64, is_minimum: bool, totals: int, n_vectors: int) -> None:
    """Merge each row's number into the totals of its cell, for all operations of its set at once."""
    for row in range(cells.size):
        at, selected, number = totals + 64 * n_vectors * cells[row], sets[row], numbers[row]
        if n_vectors == 8 and not is_minimum:
            for i in range(8):
                _add(at + 64 * i, selected >> np.uint64(8 * i), number)
        elif is_minimum:
            for i in range(n_vectors):
                _minimize(at + 64 * i, selected >> np.uint64(8 * i), number)
        else:
            for i in range(n_vectors):
                _add(at + 64 * i, selected >> np.uint64(8 * i), number)


def reduce_rows(bitmaps: U64, cells: I64, n_cells: int, fields: Sequence[tuple[I64, bool]]) -> I64:
    """Aggregate each bitmap's rows by cell; see `query_sets.reduce_rows`."""
    found = np.empty((len(fields), len(bitmaps), n_cells), np.int64)
    sets = np.empty(64 * bitmaps.shape[1], np.uint64)
    buffer = np.empty(n_cells * min(len(bitmaps) + 7, 64) + 8, np.int64)
    buffer = buffer[
        -buffer.ctypes.data % 64 // 8 :
    ]  # A vector that straddles two cache lines is much slower.
    for first in range(0, len(bitmaps), 64):
        subset = bitmaps[first : first + 64]
        _transpose(subset, sets)
        n_vectors = -(-len(subset) // 8)
        totals = buffer[: n_cells * 8 * n_vectors].reshape(n_cells, -1)
        for index, (numbers, is_minimum) in enumerate(fields):
            totals.fill(NO_MINIMUM if is_minimum else 0)
            _reduce(sets, cells, numbers, is_minimum, totals.ctypes.data, n_vectors)
            found[index, first : first + 64] = totals[:, : len(subset)].T
    return found


def _folder(bits: int, is_minimum: bool) -> Any:
    """Return an intrinsic that merges the numbers selected by a bitmap into 64 totals, using registers."""
    n = 512 // bits
    vector, wide = ir.VectorType(ir.IntType(bits), n), ir.VectorType(ir.IntType(64), n)

    def fold(context: Any, words: Any, n_words: Any, numbers: Any, totals: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            words, n_words, numbers, totals = arguments

            def pointer(base: Any, index: Any, size: int, offset: int, kind: Any) -> Any:
                at = builder.add(builder.add(base, builder.mul(index, base.type(size))), base.type(offset))
                return builder.inttoptr(at, kind.as_pointer())

            def merged(old: Any, new: Any) -> Any:
                return (
                    builder.select(builder.icmp_signed("<", new, old), new, old)
                    if is_minimum
                    else builder.add(old, new)
                )

            empty = vector((1 << bits - 1) - 1 if is_minimum else 0)
            parts = [_variable(builder, empty) for _ in range(64 // n)]
            with cgutils.for_range(builder, n_words) as loop:
                for i, part in enumerate(parts):
                    selected = builder.load(pointer(words, loop.index, 8, i * n // 8, ir.IntType(n)), align=1)
                    new = builder.load(pointer(numbers, loop.index, 8 * bits, 64 * i, vector), align=1)
                    old, mask = builder.load(part), builder.bitcast(selected, ir.VectorType(ir.IntType(1), n))
                    builder.store(builder.select(mask, merged(old, new), old), part)
            for i, part in enumerate(parts):
                at, new = pointer(totals, totals.type(i), 8 * n, 0, wide), builder.load(part)
                new = new if bits == 64 else builder.sext(new, wide)
                builder.store(merged(builder.load(at, align=8), new), at, align=8)

        return types.void(*[types.int64] * 4), generate

    return intrinsic(fold)


_add32, _minimize32, _add64, _minimize64 = (
    _folder(bits, each) for bits in (32, 64) for each in (False, True)
)


@_kernel(["(int64, int64, int64, int64, int64, boolean, int64)"])
def _fold(
    bitmaps: int, n_bitmaps: int, n_words: int, numbers: int, width: int, is_minimum: bool, totals: int
) -> None:
    for first in range(0, n_words, _TILE):
        n, subset = min(_TILE, n_words - first), numbers + 64 * width * first
        for index in range(n_bitmaps):
            words, into = bitmaps + 8 * (index * n_words + first), totals + 512 * index
            if width == 4 and is_minimum:
                _minimize32(words, n, subset, into)
            elif width == 4:
                _add32(words, n, subset, into)
            elif is_minimum:
                _minimize64(words, n, subset, into)
            else:
                _add64(words, n, subset, into)


def reduce_lanes(bitmaps: U64, numbers: NDArray[Any], is_minimum: bool) -> I64:
    """Aggregate each bitmap's rows by ``row % 64``; see `query_sets.reduce_lanes`."""
    found = np.full((len(bitmaps), 64), np.iinfo(numbers.dtype).max if is_minimum else 0, np.int64)
    bitmaps, numbers = np.ascontiguousarray(bitmaps), np.ascontiguousarray(numbers)
    assert len(numbers) == 64 * bitmaps.shape[1]
    n_bitmaps, n_words = bitmaps.shape
    _fold(
        bitmaps.ctypes.data,
        n_bitmaps,
        n_words,
        numbers.ctypes.data,
        numbers.itemsize,
        is_minimum,
        found.ctypes.data,
    )
    return found


@_kernel(["(int64[:, ::1], int64, int64[::1], int64[::1], int64[::1], int64[::1])"])
def factorize_hashed(
    table: I64, n_used: int, parents: I64, keys: I64, numbers: I64, firsts: I64
) -> tuple[int, int]:
    """Number the distinct (parent, key) pairs; see `query_sets.factorize_hashed`."""
    last = np.uint64(table.shape[0] - 1)
    shift, n_new = np.uint64(64) - count_bits(last), 0
    for i in range(keys.size):
        parent, key = parents[i], keys[i]
        slot = ((np.uint64(key) ^ np.uint64(parent) * HASH_PARENT) * HASH_KEY) >> shift
        while table[slot, 0] != key or table[slot, 1] >> 32 != parent:
            if table[slot, 1] >= 0:
                slot = (slot + _ONE) & last
            elif n_new == firsts.size:
                return i, n_new
            else:
                table[slot, 0], table[slot, 1], firsts[n_new] = key, parent << 32 | n_used + n_new, i
                n_new += 1
        numbers[i] = table[slot, 1] & 0xFFFF_FFFF
    return keys.size, n_new


@_kernel(["(int32[::1], int64, int64, int64, int64[::1], int64[::1], int64[::1], int64[::1])"])
def factorize_direct(
    table: I32, n_used: int, span: int, low: int, parents: I64, keys: I64, numbers: I64, firsts: I64
) -> int:
    """Number the distinct (parent, key) pairs; see `query_sets.factorize_direct`."""
    n_new = 0
    for i in range(keys.size):
        cell = np.uint64(parents[i] * span + (keys[i] - low))
        if table[cell] < 0:
            table[cell], firsts[n_new] = n_used + n_new, i
            n_new += 1
        numbers[i] = table[cell]
    return n_new


@_intrinsic
def _byte(context: Any, address: Any) -> Any:
    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return builder.zext(
            builder.load(builder.inttoptr(arguments[0], ir.IntType(8).as_pointer())), ir.IntType(64)
        )

    return types.uint64(types.int64), generate


@_intrinsic
def _run16(context: Any, begin: Any, end: Any, moves: Any, stride: Any, initial: Any, final: Any) -> Any:
    """Run sixteen words of automata over the bytes between two addresses, in one register."""

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        begin, end, moves, stride, initial, final = arguments
        vector, word = ir.VectorType(ir.IntType(32), 16), ir.IntType(64)

        def load(address: Any, kind: Any = vector) -> Any:
            return builder.load(builder.inttoptr(address, kind.as_pointer()), align=1)

        state = _variable(builder, load(initial))
        with cgutils.for_range(builder, end, start=begin) as loop:
            byte = builder.zext(load(loop.index, ir.IntType(8)), word)
            at, before = (
                builder.add(moves, builder.mul(byte, builder.add(stride, stride))),
                builder.load(state),
            )
            moved = builder.and_(builder.shl(before, vector(1)), load(at))
            builder.store(builder.or_(moved, builder.and_(before, load(builder.add(at, stride)))), state)
        builder.store(builder.load(state), builder.inttoptr(final, vector.as_pointer()), align=1)

    return types.void(*[types.int64] * 6), generate


@_kernel(["(int64, int64[::1], int64[::1], uint32[:, :, ::1], uint32[::1], uint32[::1], uint32[:, ::1])"])
def _run(heap: int, starts: I64, lengths: I64, moves: U32, initial: U32, lanes: U32, finals: U32) -> None:
    n_words = initial.size
    table, start, final = (
        np.int64(moves.ctypes.data),
        np.int64(initial.ctypes.data),
        np.int64(lanes.ctypes.data),
    )
    for i in range(starts.size):
        begin, end = heap + starts[i], heap + starts[i] + lengths[i]
        if n_words == 1:
            state = np.uint64(initial[0])
            for at in range(begin, end):
                byte = _byte(at)
                state = (state << _ONE) & np.uint64(moves[byte, 0, 0]) | state & np.uint64(moves[byte, 1, 0])
            finals[0, i] = state
            continue
        for first in range(0, n_words, 16):
            _run16(begin, end, table + 4 * first, 4 * n_words, start + 4 * first, final)
            for word in range(first, min(first + 16, finals.shape[0])):
                finals[np.uint64(word), i] = lanes[np.uint64(word - first)]


def run_automata(heap: U8, starts: I64, lengths: I64, moves: U32, initial: U32) -> U32:
    """Run bit-parallel automata over strings; see `query_sets.run_automata`."""
    finals = np.empty((len(initial), len(starts)), np.uint32)
    if len(initial) > 1:
        padding = -len(initial) % 16
        moves, initial = np.pad(moves, ((0, 0), (0, 0), (0, padding))), np.pad(initial, (0, padding))
    heap = np.ascontiguousarray(heap)
    _run(heap.ctypes.data, starts, lengths, moves, initial, np.empty(16, np.uint32), finals)
    return finals
