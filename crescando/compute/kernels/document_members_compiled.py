"""Lists and compares the members of JSON documents, given their outlines (`documents_compiled`)."""

from typing import Any

import numpy as np
from numba import types

from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.documents import MARK_BYTES
from crescando.compute.kernels.jit import compiled, inlined, readable

_QUOTE, _POINT, _SPACE, _OBJECT, _DIGIT_0, _DIGIT_9, _BACKSLASH = b'". {09\\'

_SLICES = readable(types.uint8), readable(types.int64), readable(types.int64)


@inlined
def _offset(marks: U8, at: int) -> Any:
    return np.int64(marks[at]) | np.int64(marks[at + 1]) << 8 | np.int64(marks[at + 2]) << 16


@compiled((*_SLICES, *_SLICES))
def listed(
    heap: U8, starts: I64, lengths: I64, marks: U8, outline_starts: I64, outline_sizes: I64
) -> tuple[I64, I64, I64, I64, I64]:
    """Return the number of members of each document, and the slices of all keys and of all values.

    A key lacks its quotes, and is empty in an array. A document with a special length has no members.
    """
    counts, total = np.zeros(len(starts), np.int64), 0
    for row in range(len(starts)):
        if lengths[row] >= 0 and outline_sizes[row] > 0:
            counts[row] = outline_sizes[row] // MARK_BYTES - 1
            total += counts[row]
    key_starts, key_lengths = np.zeros(total, np.int64), np.zeros(total, np.int64)
    value_starts, value_lengths, n = np.zeros(total, np.int64), np.zeros(total, np.int64), 0
    for row in range(len(starts)):
        start, outline = starts[row], outline_starts[row]
        for mark in range(outline, outline + MARK_BYTES * counts[row], MARK_BYTES):
            at, stop = start + _offset(marks, mark) + 1, start + _offset(marks, mark + MARK_BYTES)
            if heap[start + _offset(marks, outline)] == _OBJECT:
                while heap[at] != _QUOTE:
                    at += 1
                key_starts[n] = at = at + 1
                while heap[at] != _QUOTE:  # A key of an outline has no escape.
                    at += 1
                key_lengths[n], at = at - key_starts[n], at + 1
                while heap[at] <= _SPACE:
                    at += 1
                at += 1
            while heap[at] <= _SPACE:
                at += 1
            while heap[stop - 1] <= _SPACE:
                stop -= 1
            value_starts[n], value_lengths[n], n = at, stop - at, n + 1
    return counts, key_starts, key_lengths, value_starts, value_lengths


@compiled((*_SLICES, readable(types.uint8)))
def key_order(heap: U8, starts: I64, lengths: I64, key: U8) -> I64:
    """Return numbers whose signs compare some keys with one, by their lengths and then their bytes."""
    signs = np.zeros(len(starts), np.int64)
    for row in range(len(starts)):
        sign, i = lengths[row] - len(key), 0
        while not sign and i < len(key):
            sign, i = np.int64(heap[starts[row] + i]) - np.int64(key[i]), i + 1
        signs[row] = sign
    return signs


@compiled((*_SLICES, readable(types.uint8)))
def equal_scalars(heap: U8, starts: I64, lengths: I64, scalar: U8) -> Mask:
    """Return which values in the text form of ``jsonb`` equal a scalar whose fraction has no final zeros."""
    found, has_point = np.zeros(len(starts), np.bool_), False
    for i in range(len(scalar)):
        has_point |= scalar[i] == _POINT
    is_number = _DIGIT_0 <= scalar[len(scalar) - 1] <= _DIGIT_9
    for row in range(len(starts)):
        start, length, i = starts[row], lengths[row], 0
        if length < len(scalar):
            continue
        while i < len(scalar) and heap[start + i] == scalar[i]:
            i += 1
        if is_number and i == len(scalar) < length and (has_point or heap[start + i] == _POINT):
            i += not has_point
            while i < length and heap[start + i] == _DIGIT_0:
                i += 1
        found[row] = i == length
    return found


@compiled((*_SLICES, readable(types.uint8)))
def may_spell(heap: U8, starts: I64, lengths: I64, needle: U8) -> Mask:
    """Return which documents have a backslash, or else three bytes of a needle at their distances."""
    found, last = np.zeros(len(starts), np.bool_), len(needle) - 1
    second, next_to_last, final = needle[1], needle[last - 1], needle[last]
    for row in range(len(starts)):
        start, hits = starts[row], np.uint8(0)
        # Without an early exit, the loop is vectorised.
        for i in range(lengths[row] - last):
            at = start + i
            is_match = (heap[np.uint64(at + 1)] == second) & (heap[np.uint64(at + last - 1)] == next_to_last)
            is_match &= heap[np.uint64(at + last)] == final
            hits = np.uint8(hits | is_match | (heap[np.uint64(at)] == _BACKSLASH))
        for i in range(max(lengths[row] - last, 0), lengths[row]):
            hits = np.uint8(hits | (heap[np.uint64(start + i)] == _BACKSLASH))
        found[row] = hits != 0
    return found
