"""Finds members of JSON documents, as slices of their heap. `functions.json_access` specifies the results.

A stored document may be invalid, so `outlines` parses each to its end. The *outline* of an object or array
has a *mark* for each of its two brackets and for each comma between its members. A mark consists of an offset
in three bytes, and the *tag* of the member that ends there: a hash of its key, or 0 in an array. With that,
`members` reads little more of a document than the wanted member.

A helper that skips a token returns the offset after it, or `DECLINED`.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
from numba import njit, types

from crescando.compute.kernels.base import I64, U8, U32, Mask
from crescando.compute.kernels.documents import DECLINED, MARK_BYTES, MISSING
from crescando.compute.kernels.jit import OPTIONS, compiled, readable
from crescando.compute.kernels.unaligned import prefetch

_DEPTH_MAX = 64
_PREFETCH_ROWS = 8
_NUMBER_BYTES_MAX = 100
_OFFSET_BYTES = MARK_BYTES - 1
_OFFSET_END = 1 << 8 * _OFFSET_BYTES

_QUOTE, _BACKSLASH, _COMMA, _COLON, _MINUS, _PLUS, _POINT, _SLASH, _SPACE = b'"\\,:-+./ '
_OBJECT, _OBJECT_END, _ARRAY, _ARRAY_END = b"{}[]"
_DIGIT_0, _DIGIT_8, _LETTER_D, _LETTER_E, _LETTER_F, _LETTER_N, _LETTER_T, _LETTER_U = b"08defntu"
_LOWER_CASE = 0x20
_TRUE, _FALSE, _NULL = (int.from_bytes(each) for each in (b"true", b"false", b"null"))
_NUL_ESCAPE = int.from_bytes(b"0000")

_IS_SPACE, _IS_DIGIT, _IS_HEX, _IS_ESCAPE = (
    np.isin(np.arange(256), list(members))
    for members in (b" \t\n\r", b"0123456789", b"0123456789abcdefABCDEF", b'"\\/bfnrt')
)
_IS_PLAIN = ~np.isin(np.arange(256), [*range(_SPACE), _QUOTE, _BACKSLASH])
"""The bytes that stand for themselves in a string."""

_BYTES, _INTS = readable(types.uint8), readable(types.int64)

# Like `jit.inlined`, without reference counts, which would cost more than parsing.
_OPTIONS: dict[str, Any] = {**OPTIONS, "forceinline": True, "no_cpython_wrapper": True, "_nrt": False}


def _helper(function: Callable[..., Any]) -> Any:
    return njit(**_OPTIONS)(function)


@_helper
def _byte(heap: U8, at: int, end: int) -> Any:
    """Return a byte, or 0 from `end` on and at `DECLINED`. Unsigned indexes need no test for wraparound."""
    return np.uint8(heap[np.uint64(at)] if np.uint64(at) < np.uint64(end) else np.uint8(0))


@_helper
def _word(heap: U8, at: int, end: int, size: int) -> Any:
    word = np.int64(0)
    for i in range(size):
        word = (word << 8) | np.int64(_byte(heap, at + i, end))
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
        while _IS_PLAIN[_byte(heap, at, end)]:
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


@compiled((_BYTES, _INTS, _INTS, types.uint8))
def count_byte(heap: U8, starts: I64, lengths: I64, byte: int) -> I64:
    """Return how often each document has a byte."""
    counts = np.zeros(len(starts), np.int64)
    for row in range(len(starts)):
        start, count = starts[row], np.uint32(0)
        for i in range(lengths[row]):
            count = np.uint32(count + (heap[np.uint64(start + i)] == byte))
        counts[row] = count
    return counts


@_helper
def _tag_of(heap: U8, start: int, end: int) -> Any:
    """Hash a key by its length and two of its bytes."""
    middle, last = np.int64(_byte(heap, (start + end) >> 1, end)), np.int64(_byte(heap, end - 1, end))
    return 1 if start >= end else 1 + (37 * (end - start) + 11 * middle + last) % 255


@_helper
def _record(marks: U32, n_used: int, offset: int, tag: int) -> int:
    if n_used < len(marks):
        marks[n_used] = tag * _OFFSET_END + offset
    return n_used + 1


@_helper
def _parse(heap: U8, start: int, end: int, closers: U8, marks: U32, n_used: int) -> int:
    """Append a document's outline to the first `n_used` marks. Return their new number, or `DECLINED`."""
    at, depth, tag = start, 0, 0
    while at >= 0:
        at = _skip_space(heap, at, end)
        if closers[depth] == _OBJECT_END:
            name, at = at, _skip_string(heap, at, end, depth > 1)
            if depth == 1 and at != DECLINED:
                tag = _tag_of(heap, name + 1, at - 1)
            at = _skip_space(heap, at, end)
            at = _skip_space(heap, at + 1, end) if _byte(heap, at, end) == _COLON else DECLINED
        first = _byte(heap, at, end)
        if first in (_OBJECT, _ARRAY) and depth < _DEPTH_MAX:
            closer = _OBJECT_END if first == _OBJECT else _ARRAY_END
            inner = _skip_space(heap, at + 1, end)
            if _byte(heap, inner, end) != closer:
                if depth == 0:
                    n_used = _record(marks, n_used, at - start, tag)
                at, depth = inner, depth + 1
                closers[depth] = closer
                continue
            at = inner + 1
        else:
            at = _skip_scalar(heap, at, end)
        while True:
            at = _skip_space(heap, at, end)
            if depth == 1:
                n_used = _record(marks, n_used, at - start, tag)
            if depth == 0 or _byte(heap, at, end) != closers[depth]:
                break
            depth, at = depth - 1, at + 1
        if depth == 0:
            break
        at = at + 1 if _byte(heap, at, end) == _COMMA else DECLINED
    return n_used if at == end else DECLINED


@compiled((_BYTES, _INTS, _INTS, types.uint32[::1]))
def outlines(heap: U8, starts: I64, lengths: I64, marks: U32) -> I64:
    """Write consecutive outlines to `marks`, as far as they fit. Return their sizes in bytes.

    A document without members has an empty outline. A key of the top level with an escape is declined.
    """
    sizes, closers, n_used = np.zeros(len(starts), np.int64), np.zeros(_DEPTH_MAX + 1, np.uint8), 0
    for row in range(len(starts)):
        if lengths[row] < 0:
            continue
        n_after = _parse(heap, starts[row], starts[row] + lengths[row], closers, marks, n_used)
        if n_after == DECLINED or lengths[row] > _OFFSET_END:
            sizes[row] = DECLINED
        else:
            sizes[row], n_used = MARK_BYTES * (n_after - n_used), n_after
    return sizes


@_helper
def _offset(outline_heap: U8, outline: int, n: int) -> Any:
    offset = np.int64(0)
    for i in range(_OFFSET_BYTES):
        offset |= np.int64(outline_heap[np.uint64(outline + MARK_BYTES * n + i)]) << (8 * i)
    return offset


@_helper
def _member_tag(outline_heap: U8, outline: int, n: int) -> Any:
    return outline_heap[np.uint64(outline + MARK_BYTES * (n + 1) + _OFFSET_BYTES)]


@_helper
def _skip_key(heap: U8, delimiter: int, end: int, key: U8) -> Any:
    """Return the offset after the colon of the field that follows a delimiter, if it has this key."""
    name = _skip_space(heap, delimiter + 1, end) + 1
    if _byte(heap, name + len(key), end) != _QUOTE:
        return MISSING
    for i in range(len(key)):
        if key[i] == _QUOTE or key[i] != _byte(heap, name + i, end):
            return MISSING
    return _skip_space(heap, name + len(key) + 1, end) + 1


@compiled((_BYTES, _INTS, _INTS, _BYTES, _INTS, _INTS, _BYTES, types.int64))
def members(
    heap: U8,
    starts: I64,
    lengths: I64,
    outline_heap: U8,
    outline_starts: I64,
    outline_sizes: I64,
    key: U8,
    index: int,
) -> tuple[I64, I64]:
    """Return the starts and lengths of the last fields `key`, or of the elements `index`."""
    found, sizes = np.zeros(len(starts), np.int64), np.zeros(len(starts), np.int64)
    tag = _tag_of(key, 0, len(key))
    for row in range(len(starts)):
        start, end, outline = starts[row], starts[row] + lengths[row], outline_starts[row]
        sizes[row] = DECLINED if DECLINED in (lengths[row], outline_sizes[row]) else MISSING
        if lengths[row] < 0 or outline_sizes[row] <= 0:
            continue
        n_members, at = outline_sizes[row] // MARK_BYTES - 1, MISSING
        if _member_tag(outline_heap, outline, 0) == 0:
            n = index if index >= 0 else n_members + index
            if 0 <= n < n_members:
                at = start + _offset(outline_heap, outline, n) + 1
        else:
            n = n_members
            while n > 0 and at == MISSING:
                n -= 1
                if _member_tag(outline_heap, outline, n) == tag:
                    at = _skip_key(heap, start + _offset(outline_heap, outline, n), end, key)
        if at != MISSING:
            at, stop = _skip_space(heap, at, end), start + _offset(outline_heap, outline, n + 1)
            while _IS_SPACE[heap[stop - 1]]:
                stop -= 1
            found[row], sizes[row] = at, stop - at
            if row + _PREFETCH_ROWS < len(starts):  # Later documents usually have a similar layout.
                prefetch(heap, starts[row + _PREFETCH_ROWS] + at - start - len(key))
                prefetch(heap, starts[row + _PREFETCH_ROWS] + stop - start)
    return found, sizes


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
        first = _byte(heap, start, start + max(length, 0))
        if first == _QUOTE:
            is_plain = _skip_string(heap, start, start + length, False) != DECLINED
            start, length = start + 1, length - 2 if is_plain else DECLINED
        elif first == _LETTER_N:
            length = MISSING
        elif is_jsonb and length > 0 and first not in (_LETTER_T, _LETTER_F):
            length = length if _is_normal_number(heap, start, start + length) else DECLINED
        found[row], sizes[row] = start, length
    return found, sizes


@_helper
def _key_precedes(heap: U8, first: int, first_length: int, second: int, second_length: int) -> Any:
    if first_length != second_length:
        return first_length < second_length
    for i in range(first_length):
        if heap[first + i] != heap[second + i]:
            return heap[first + i] < heap[second + i]
    return False


@_helper
def _is_normal(heap: U8, at: int, end: int, key_starts: I64, key_lengths: I64) -> bool:
    """Test a valid document. The arrays have room for the latest key at each depth."""
    depth = 0
    while at < end:
        start, first = at, _byte(heap, at, end)
        at += 1
        if first == _QUOTE:
            has_escape = False
            while True:
                while _IS_PLAIN[_byte(heap, at, end)]:
                    at += 1
                if _byte(heap, at, end) != _BACKSLASH:
                    break
                if _byte(heap, at + 1, end) in (_LETTER_U, _SLASH):
                    return False
                has_escape, at = True, at + 2
            at += 1
            if _byte(heap, at, end) == _COLON:
                is_sorted = _key_precedes(heap, key_starts[depth], key_lengths[depth], start, at - start)
                if has_escape or not is_sorted:
                    return False
                key_starts[depth], key_lengths[depth] = start, at - start
        elif first in (_COMMA, _COLON):
            if _byte(heap, at, end) != _SPACE:
                return False
            at += 1
        elif first == _OBJECT:
            depth += 1
            key_lengths[depth] = 0
        elif first == _OBJECT_END:
            depth -= 1
        elif first == _MINUS or _IS_DIGIT[first]:
            at = _skip_mantissa(heap, start, end)
            has_exponent = _byte(heap, at, end) | _LOWER_CASE == _LETTER_E
            is_unusual = first == _MINUS or at - start > _NUMBER_BYTES_MAX
            if has_exponent or (is_unusual and not _is_normal_number(heap, start, at)):
                return False
        elif _IS_SPACE[first]:
            return False
    return True


@compiled((_BYTES, _INTS, _INTS))
def are_normal(heap: U8, starts: I64, lengths: I64) -> Mask:
    """Return which documents are known to have the text form of ``jsonb``. `outlines` must accept them."""
    found = np.zeros(len(starts), np.bool_)
    key_starts, key_lengths = np.zeros(_DEPTH_MAX + 1, np.int64), np.zeros(_DEPTH_MAX + 1, np.int64)
    for row in range(len(starts)):
        found[row] = _is_normal(heap, starts[row], starts[row] + lengths[row], key_starts, key_lengths)
    return found
