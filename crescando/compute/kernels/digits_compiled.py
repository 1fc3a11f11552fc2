"""The numba version of `crescando.compute.kernels.digits`."""

import math
from collections.abc import Callable
from typing import Any

import numpy as np
from llvmlite import ir
from numba import types
from numba.extending import intrinsic

from crescando.compute.kernels.addresses import address_of, store_64
from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.digits import (
    DIGIT_0,
    DIGIT_9,
    HEX_BYTES_MAX,
    HEX_VALUES,
    LETTER_X,
    MINUS,
    NUMBER_DIGITS_MAX,
    POINT,
)
from crescando.compute.kernels.jit import compiled, inlined, readable

_SLICES = readable(types.uint8), readable(types.int64), readable(types.int64)

_at = np.uint64
"""An unsigned index saves the test for a negative one."""

_intrinsic: Callable[[Any], Any] = intrinsic

_LANES = 16
"""This many strings are hashed at once, in vector registers."""

# The constants of RFC 1321.
_INITIAL = np.array([0x67452301, 0xEFCDAB89, 0x98BADCFE, 0x10325476], np.uint32)
_SINES = [int(abs(math.sin(step + 1)) * 2**32) for step in range(64)]
_ROTATIONS = (7, 12, 17, 22), (5, 9, 14, 20), (4, 11, 16, 23), (6, 10, 15, 21)


@_intrinsic
def _md5_block(context: Any, states: Any, words: Any) -> Any:
    """Update the 4 state words of each lane with its 16 words of input. Both arguments are addresses."""

    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        vector, xor = ir.VectorType(ir.IntType(32), _LANES), builder.xor

        def row(address: Any, index: int) -> Any:
            return builder.gep(builder.inttoptr(address, vector.as_pointer()), [ir.IntType(32)(index)])

        a, b, c, d = before = [builder.load(row(arguments[0], n), align=4) for n in range(4)]
        for step in range(64):
            if step < 16:
                mixed, word = xor(d, builder.and_(b, xor(c, d))), step
            elif step < 32:
                mixed, word = xor(c, builder.and_(d, xor(b, c))), 5 * step + 1
            elif step < 48:
                mixed, word = xor(b, xor(c, d)), 3 * step + 5
            else:
                mixed, word = xor(c, builder.or_(b, builder.not_(d))), 7 * step
            added = builder.add(builder.load(row(arguments[1], word & 15), align=4), vector(_SINES[step]))
            total, bits = builder.add(builder.add(a, added), mixed), _ROTATIONS[step >> 4][step & 3]
            rotated = builder.or_(builder.shl(total, vector(bits)), builder.lshr(total, vector(32 - bits)))
            a, b, c, d = d, builder.add(b, rotated), b, c
        for n, each in enumerate((a, b, c, d)):
            builder.store(builder.add(before[n], each), row(arguments[0], n), align=4)

    return types.void(types.int64, types.int64), generate


@inlined
def _hexadecimal(word: Any) -> Any:
    """Return the eight digits of four bytes; both are little-endian words."""
    word = (word | word << 16) & 0x0000FFFF0000FFFF
    word = (word | word << 8) & 0x00FF00FF00FF00FF
    digits = (word >> 4 | word << 8) & 0x0F0F0F0F0F0F0F0F
    letters = digits + 0x0606060606060606 >> 4 & 0x0101010101010101
    return digits + 0x3030303030303030 + 39 * letters


@compiled(_SLICES)
def md5_digits(heap: U8, starts: I64, lengths: I64) -> U8:
    """See `digits.md5_digits`."""
    digits = np.empty(32 * len(starts), np.uint8)
    states, words = np.empty(4 * _LANES, np.uint32), np.empty(16 * _LANES, np.uint32)
    for first in range(0, len(starts), _LANES):
        n_lanes, longest = min(_LANES, len(starts) - first), 0
        for lane in range(n_lanes):
            longest = max(longest, lengths[first + lane])
        for i in range(4 * _LANES):
            states[i] = _INITIAL[i // _LANES]
        for block in range(0, longest + 9, 64):
            for i in range(16 * _LANES):
                words[i] = 0
            for lane in range(n_lanes):
                start, length = starts[first + lane] + block, lengths[first + lane]
                for i in range(min(64, length + 1 - block)):
                    byte = heap[_at(start + i)] if block + i < length else 0x80
                    words[_at((i >> 2) * _LANES + lane)] |= byte << 8 * (i & 3)
                if block + 64 >= length + 9:
                    words[14 * _LANES + lane], words[15 * _LANES + lane] = 8 * length, length >> 29
            _md5_block(address_of(states), address_of(words))
            for lane in range(n_lanes):
                if block < lengths[first + lane] + 9 <= block + 64:
                    into = address_of(digits) + 32 * (first + lane)
                    for i in range(4):
                        store_64(into + 8 * i, _hexadecimal(np.int64(states[i * _LANES + lane])))
    return digits


@compiled(_SLICES)
def read_hex(heap: U8, starts: I64, lengths: I64) -> tuple[I64, Mask]:
    """See `digits.read_hex`."""
    bits, is_read = np.zeros(len(starts), np.int64), np.zeros(len(starts), np.bool_)
    for row in range(len(starts)):
        if 0 < lengths[row] <= HEX_BYTES_MAX and heap[starts[row]] == LETTER_X:
            word, signs, start, n_digits = 0, 0, starts[row] + 1, lengths[row] - 1
            for at in range(16):
                digit = HEX_VALUES[heap[_at(start + at)]] if at < n_digits else 0
                word, signs = word << 4 | digit, signs | digit
            for at in range(16, n_digits):
                signs |= HEX_VALUES[heap[_at(start + at)]]
            if signs >= 0:
                bits[row], is_read[row] = word, True
    return bits, is_read


@compiled(_SLICES)
def read_decimals(heap: U8, starts: I64, lengths: I64) -> tuple[I64, I64]:
    """See `digits.read_decimals`."""
    units, scales = np.zeros(len(starts), np.int64), np.zeros(len(starts), np.int64)
    for row in range(len(starts)):
        number, n_digits, scale, sign = 0, 0, 0, 1
        scales[row] = -1
        for at in range(lengths[row]):
            byte = heap[starts[row] + at]
            if DIGIT_0 <= byte <= DIGIT_9 and n_digits < NUMBER_DIGITS_MAX:
                number, n_digits = 10 * number + byte - DIGIT_0, n_digits + 1
            elif byte == POINT and n_digits and not scale and at < lengths[row] - 1:
                scale = lengths[row] - 1 - at
            elif byte == MINUS and at == 0:
                sign = -1
            else:
                break
        else:
            if n_digits and (number or sign > 0):
                units[row], scales[row] = sign * number, scale
    return units, scales


@compiled((readable(types.int64), types.int64))
def _print_integers(numbers: I64, width: int) -> tuple[U8, I64, I64]:
    heap, ten = np.zeros(width * len(numbers), np.uint8), np.uint64(10)
    starts, lengths = np.empty(len(numbers), np.int64), np.empty(len(numbers), np.int64)
    for row in range(len(numbers)):
        number, at = numbers[row], width * (row + 1)
        rest = np.uint64(number) if number >= 0 else np.uint64(~number) + np.uint64(1)
        while True:
            at -= 1
            heap[_at(at)], rest = np.uint64(DIGIT_0) + rest % ten, rest // ten
            if not rest:
                break
        if number < 0:
            at -= 1
            heap[at] = MINUS
        starts[row], lengths[row] = at, width * (row + 1) - at
    return heap, starts, lengths


def print_integers(numbers: I64) -> Any:
    """See `digits.print_integers`."""
    return _print_integers(numbers, max(len(str(numbers.min())), len(str(numbers.max()))))
