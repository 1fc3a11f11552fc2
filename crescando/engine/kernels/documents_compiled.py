"""Finds members of JSON documents, as slices of their heap. `functions.json_access` specifies the results.

A stored document may be invalid, so each is checked to its end. A helper that skips a token returns the
offset after it, or `DECLINED`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import numpy as np
from numba import njit, types

from crescando.engine.kernels.base import I64, U8
from crescando.engine.kernels.documents import DECLINED, MISSING
from crescando.engine.kernels.jit import OPTIONS, compiled, readable

_DEPTH_MAX = 64
_NUMBER_BYTES_MAX = 100

_QUOTE, _BACKSLASH, _COMMA, _COLON, _MINUS, _PLUS, _POINT = b'"\\,:-+.'
_OBJECT, _OBJECT_END, _ARRAY, _ARRAY_END = b"{}[]"
_DIGIT_0, _DIGIT_8, _LETTER_D, _LETTER_E, _LETTER_F, _LETTER_N, _LETTER_T, _LETTER_U = b"08defntu"
_LOWER_CASE = 0x20
_TRUE, _FALSE, _NULL = (int.from_bytes(each) for each in (b"true", b"false", b"null"))
_NUL_ESCAPE = int.from_bytes(b"0000")

_IS_SPACE, _IS_DIGIT, _IS_HEX, _IS_ESCAPE = (
    np.isin(np.arange(256), list(members))
    for members in (b" \t\n\r", b"0123456789", b"0123456789abcdefABCDEF", b'"\\/bfnrt')
)

_BYTES, _INTS = readable(types.uint8), readable(types.int64)

# Like `jit.inlined`, without reference counts, which would cost more than parsing.
_OPTIONS: dict[str, Any] = {**OPTIONS, "forceinline": True, "no_cpython_wrapper": True, "_nrt": False}


def _helper(function: Callable[..., Any]) -> Any:
    return njit(**_OPTIONS)(function)


@_helper
def _byte(heap: U8, at: int, end: int) -> Any:
    return np.int64(heap[at]) if 0 <= at < end else 0


@_helper
def _word(heap: U8, at: int, end: int, size: int) -> int:
    word = 0
    for i in range(size):
        word = (word << 8) | _byte(heap, at + i, end)
    return word


@_helper
def _skip_space(heap: U8, at: int, end: int) -> int:
    while _IS_SPACE[_byte(heap, at, end)]:
        at += 1
    return at


@_helper
def _skip_digits(heap: U8, start: int, end: int) -> int:
    at = start
    while _IS_DIGIT[_byte(heap, at, end)]:
        at += 1
    return at if at > start else DECLINED


@_helper
def _is_character(heap: U8, at: int, end: int) -> Any:
    """Return whether four hexadecimal digits follow, which are neither NUL nor a surrogate."""
    is_hex = True
    for i in range(4):
        is_hex &= _IS_HEX[_byte(heap, at + i, end)]
    is_surrogate = _byte(heap, at, end) | _LOWER_CASE == _LETTER_D and _byte(heap, at + 1, end) >= _DIGIT_8
    return is_hex and not is_surrogate and _word(heap, at, end, 4) != _NUL_ESCAPE


@_helper
def _skip_string(heap: U8, at: int, end: int, may_escape: bool) -> int:
    if _byte(heap, at, end) != _QUOTE:
        return DECLINED
    while True:
        at += 1
        byte = _byte(heap, at, end)
        if byte == _QUOTE:
            return at + 1
        if byte < 0x20:
            return DECLINED
        if byte == _BACKSLASH:
            at += 1
            byte = _byte(heap, at, end)
            is_valid = _is_character(heap, at + 1, end) if byte == _LETTER_U else _IS_ESCAPE[byte]
            if not (is_valid and may_escape):
                return DECLINED


@_helper
def _skip_mantissa(heap: U8, at: int, end: int) -> Any:
    at += _byte(heap, at, end) == _MINUS
    at = at + 1 if _byte(heap, at, end) == _DIGIT_0 else _skip_digits(heap, at, end)
    return _skip_digits(heap, at + 1, end) if _byte(heap, at, end) == _POINT else at


@_helper
def _skip_scalar(heap: U8, at: int, end: int) -> Any:
    first = _byte(heap, at, end)
    if first == _QUOTE:
        return _skip_string(heap, at, end, True)
    if first >= _LETTER_F:
        size = 5 if first == _LETTER_F else 4
        return at + size if _word(heap, at, end, size) in (_TRUE, _FALSE, _NULL) else DECLINED
    at = _skip_mantissa(heap, at, end)
    if _byte(heap, at, end) | _LOWER_CASE == _LETTER_E:
        has_sign = _byte(heap, at + 1, end) in (_PLUS, _MINUS)
        at = _skip_digits(heap, at + 1 + has_sign, end)
    return at


@_helper
def _equals(heap: U8, start: int, end: int, key: U8) -> bool:
    i = 0
    while i < min(len(key), end - start) and heap[start + i] == key[i]:
        i += 1
    return i == len(key) == end - start


@_helper
def _find(heap: U8, at: int, end: int, key: U8, index: int, closers: I64) -> tuple[int, int, int]:
    """Return the start and length of the last matching member of a document, and the number of members."""
    depth, count, member, is_match = 0, 0, 0, False
    found, length = 0, MISSING
    while at >= 0:
        at = _skip_space(heap, at, end)
        if closers[depth] == _OBJECT_END:
            name, at = at, _skip_string(heap, at, end, depth > 1)
            if depth == 1:
                is_match = _equals(heap, name + 1, at - 1, key)
            at = _skip_space(heap, at, end)
            at = _skip_space(heap, at + 1, end) if _byte(heap, at, end) == _COLON else DECLINED
        elif depth == 1:
            is_match = count == index
        if depth == 1:
            member, count = at, count + 1
        first = _byte(heap, at, end)
        if first in (_OBJECT, _ARRAY) and depth < _DEPTH_MAX:
            depth += 1
            closers[depth] = _OBJECT_END if first == _OBJECT else _ARRAY_END
            at = _skip_space(heap, at + 1, end)
            if _byte(heap, at, end) != closers[depth]:
                continue
        else:
            at = _skip_scalar(heap, at, end)
        while True:
            if depth == 1 and is_match:
                found, length = member, at - member
            at = _skip_space(heap, at, end)
            if depth == 0 or _byte(heap, at, end) != closers[depth]:
                break
            depth, at = depth - 1, at + 1
        if depth == 0:
            break
        at = at + 1 if _byte(heap, at, end) == _COMMA else DECLINED
    return found, length if at == end else DECLINED, count


@compiled((_BYTES, _INTS, _INTS, _BYTES, _INTS))
def members(heap: U8, starts: I64, lengths: I64, key: U8, indices: I64) -> tuple[I64, I64, I64]:
    """Return the starts and lengths of the fields `key` or elements `indices`, and the numbers of members."""
    n = len(starts)
    found, sizes, counts = np.zeros(n, np.int64), np.zeros(n, np.int64), np.zeros(n, np.int64)
    closers = np.zeros(_DEPTH_MAX + 1, np.int64)
    for row in range(n):
        start, sizes[row] = starts[row], lengths[row]
        if lengths[row] >= 0:
            found[row], sizes[row], counts[row] = _find(
                heap, start, start + lengths[row], key, indices[row], closers
            )
    return found, sizes, counts


@_helper
def _is_normal_number(heap: U8, start: int, end: int) -> Any:
    """Return whether a value is a number that ``jsonb`` prints as it is written."""
    if end - start > _NUMBER_BYTES_MAX or _skip_mantissa(heap, start, end) != end:
        return False
    is_negative_zero = heap[start] == _MINUS
    for at in range(start, end):
        is_negative_zero &= heap[at] <= _DIGIT_0
    return not is_negative_zero


@compiled((_BYTES, _INTS, _INTS, types.boolean))
def as_strings(heap: U8, starts: I64, lengths: I64, is_jsonb: bool) -> tuple[I64, I64]:
    """Convert the results of `members` to ``text``, where that is a slice too."""
    found, sizes = np.zeros(len(starts), np.int64), np.zeros(len(starts), np.int64)
    for row in range(len(starts)):
        start, length = starts[row], lengths[row]
        first = _byte(heap, start, start + length)
        if first == _QUOTE:
            is_plain = _skip_string(heap, start, start + length, False) != DECLINED
            start, length = start + 1, length - 2 if is_plain else DECLINED
        elif first == _LETTER_N:
            length = MISSING
        elif is_jsonb and length > 0 and first not in (_LETTER_T, _LETTER_F):
            length = length if _is_normal_number(heap, start, start + length) else DECLINED
        found[row], sizes[row] = start, length
    return found, sizes
