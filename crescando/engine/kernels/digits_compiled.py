"""The numba version of `crescando.engine.kernels.digits`."""

from __future__ import annotations

import math

import numpy as np
from numba import types

from crescando.engine.kernels.base import I64, U8, Mask
from crescando.engine.kernels.digits import (
    DIGIT_0,
    DIGIT_9,
    HEX_BYTES_MAX,
    HEX_VALUES,
    LETTER_X,
    MINUS,
    NUMBER_DIGITS_MAX,
    POINT,
)
from crescando.engine.kernels.jit import compiled, inlined, readable

_SLICES = readable(types.uint8), readable(types.int64), readable(types.int64)

_HEX_DIGITS = np.array(list(b"0123456789abcdef"), np.uint8)

# The constants of RFC 1321.
_WORD = 0xFFFFFFFF
_INITIAL = np.array([0x67452301, 0xEFCDAB89, 0x98BADCFE, 0x10325476], np.int64)
_SINES = np.array([int(abs(math.sin(step + 1)) * 2**32) for step in range(64)], np.int64)
_ROTATIONS = np.array([[7, 12, 17, 22], [5, 9, 14, 20], [4, 11, 16, 23], [6, 10, 15, 21]], np.int64)


@inlined
def _md5_block(state: I64, words: I64) -> None:
    a, b, c, d = state[0], state[1], state[2], state[3]
    for step in range(64):
        if step < 16:
            mixed, word = d ^ (b & (c ^ d)), step
        elif step < 32:
            mixed, word = c ^ (d & (b ^ c)), 5 * step + 1
        elif step < 48:
            mixed, word = b ^ c ^ d, 3 * step + 5
        else:
            mixed, word = c ^ (b | ~d), 7 * step
        total, bits = (a + _SINES[step] + words[word & 15] + mixed) & _WORD, _ROTATIONS[step >> 4, step & 3]
        a, b, c, d = d, b + ((total << bits) | (total >> (32 - bits))), b, c
    for i, each in enumerate((a, b, c, d)):
        state[i] = (state[i] + each) & _WORD


@compiled(_SLICES)
def md5_digits(heap: U8, starts: I64, lengths: I64) -> U8:
    """See `digits.md5_digits`."""
    digits, state, words = np.zeros(32 * len(starts), np.uint8), np.zeros(4, np.int64), np.zeros(16, np.int64)
    for row in range(len(starts)):
        length = lengths[row]
        for i in range(4):
            state[i] = _INITIAL[i]
        for block in range(0, length + 9, 64):
            for i in range(16):
                words[i] = 0
            for i in range(min(64, length + 1 - block)):
                byte = heap[starts[row] + block + i] if block + i < length else 0x80
                words[i >> 2] |= byte << (8 * (i & 3))
            if block + 64 >= length + 9:
                words[14], words[15] = (8 * length) & _WORD, length >> 29
            _md5_block(state, words)
        for i in range(32):
            digits[32 * row + (i ^ 1)] = _HEX_DIGITS[(state[i >> 3] >> (4 * (i & 7))) & 15]
    return digits


@compiled(_SLICES)
def read_hex(heap: U8, starts: I64, lengths: I64) -> tuple[I64, Mask]:
    """See `digits.read_hex`."""
    bits, is_read = np.zeros(len(starts), np.int64), np.zeros(len(starts), np.bool_)
    for row in range(len(starts)):
        if 0 < lengths[row] <= HEX_BYTES_MAX and heap[starts[row]] == LETTER_X:
            word, least = 0, 0
            for at in range(1, lengths[row]):
                digit = HEX_VALUES[heap[starts[row] + at]]
                least = min(least, digit)
                if at <= 16:
                    word |= digit << (64 - 4 * at)
            if least == 0:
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
