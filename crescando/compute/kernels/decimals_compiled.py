"""Conversion and division of wide decimals. The NumPy versions are in `expressions.unpacked` and `.wide`.

A matrix holds magnitudes, with a row for each limb of `columns.limbs` and a column for each number. Helpers
work on one number: an array of limbs, and the count of those that are significant, which is 0 for zero.
"""

from typing import Any

import numpy as np
from numba import njit, types

from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.jit import OPTIONS, compiled, inlined, readable

_DIGITS, _BASE = 9, 10**9
_POWERS = np.array([10**n for n in range(19)])

# The stored form; see `catalog.datatypes.vardecimal`.
_ZERO, _POSITIVE, _GROUP_DIGITS, _SHORT_BYTES = 0x8000, 0xC000, 18, 12

_MINUS, _POINT, _DIGIT_0 = b"-.0"

_INT, _INTS, _MASK = types.int64, readable(types.int64), readable(types.boolean)
_MATRIX = types.Array(types.int64, 2, "C", readonly=True)


def _helper(function: Any) -> Any:
    """Like `inlined`, without reference counts, which would cost an atomic operation per array and call."""
    options: dict[str, Any] = {**OPTIONS, "forceinline": True, "no_cpython_wrapper": True, "_nrt": False}
    return njit(**options)(function)


@_helper
def _significant(x: I64, n: int) -> int:
    while n > 0 and x[n - 1] == 0:
        n -= 1
    return n


@_helper
def _load(matrix: I64, column: int, x: I64) -> Any:
    last = len(matrix) - 1
    for i in range(last):
        x[i] = matrix[i, column]
    top = matrix[last, column]
    if top < _BASE:
        x[last] = top
        return _significant(x, last + 1)
    x[last], x[last + 1], x[last + 2] = top % _BASE, top // _BASE % _BASE, top // _BASE // _BASE
    return _significant(x, last + 3)


@inlined
def _new_matrix(n_digits: int, n_numbers: int) -> I64:
    return np.zeros((1 if n_digits <= 2 * _DIGITS else (n_digits - 1) // _DIGITS + 1, n_numbers), np.int64)


@_helper
def _store(x: I64, n: int, matrix: I64, column: int) -> None:
    for i in range(min(n, len(matrix))):
        matrix[i, column] = x[i]
    if len(matrix) == 1 and n > 1:
        matrix[0, column] += x[1] * _BASE


@_helper
def _count_digits(x: I64, n: int) -> int:
    count = 0
    if n:
        count = _DIGITS * (n - 1)
        for power in range(_DIGITS):
            count += x[n - 1] >= _POWERS[power]
    return count


@_helper
def _multiply_add(x: I64, n: int, factor: int, carry: Any) -> Any:
    for i in range(n):
        total = x[i] * factor + carry
        carry = np.int64(np.uint64(total) // np.uint64(_BASE))  # Unsigned division needs no correction.
        x[i] = total - carry * _BASE
    x[n] = carry
    return _significant(x, n + 1)


@_helper
def _shift(x: I64, n: int, places: int) -> Any:
    """Multiply by ``10**places``, and round down."""
    moves, rest = divmod(places, _DIGITS)
    n = _multiply_add(x, n, _POWERS[rest], 0) if rest else _significant(x, n)
    if moves < 0:
        for i in range(n + moves):
            x[i] = x[i - moves]
    elif moves > 0:
        for i in range(n + moves - 1, -1, -1):
            x[i] = x[i - moves] if i >= moves else 0
    return max(n + moves, 0) if n else 0


@_helper
def _round_last_digit(x: I64, n: int) -> Any:
    return _shift(x, _multiply_add(x, n, 1, 5), -1)


@_helper
def _estimate(x: I64, top: int) -> float:
    """Return the number in units of its limb `top`."""
    total = 0.0
    for i in range(max(top - 3, 0), top + 1):
        total = total * (1 / _BASE) + x[i]
    return total


@_helper
def _add_multiple(x: I64, offset: int, y: I64, m: int, factor: int) -> None:
    carry = 0
    for i in range(m):
        carry, x[offset + i] = divmod(x[offset + i] + factor * y[i] + carry, _BASE)
    x[offset + m] += carry


@_helper
def _divide(x: I64, n: int, y: I64, m: int, quotient: I64) -> Any:
    """Divide by a positive number, and leave the remainder in `x`."""
    x[n] = 0
    inverse = _BASE / _estimate(y, m - 1)
    for i in range(n - m, -1, -1):
        # The margin exceeds the rounding errors, so the limb is right or too large by one.
        limb = int(_estimate(x, i + m) * inverse + 1e-4)
        _add_multiple(x, i, y, m, -limb)
        if x[i + m] < 0:
            _add_multiple(x, i, y, m, 1)
            limb -= 1
        quotient[i] = limb
    return _significant(quotient, max(n - m + 1, 0))


@_helper
def _read(heap: U8, at: int, size: int) -> int:
    word = 0
    for i in range(size):
        word = (word << 8) | heap[np.uint64(at + i)]
    return word


@_helper
def _write(heap: U8, at: int, size: int, word: int) -> int:
    for i in range(size):
        heap[np.uint64(at + i)] = (word >> (8 * (size - 1 - i))) & 0xFF
    return at + size


@compiled((readable(types.uint8), _INTS, _INTS, _INT))
def unpack(heap: U8, starts: I64, lengths: I64, places_max: int) -> tuple[I64, Mask, int, I64, Mask]:
    """Return the magnitudes, signs, common scale and own scales of stored values, and which are regular."""
    count = len(starts)
    positions, scales = np.zeros(count, np.int64), np.zeros(count, np.int64)
    is_negative, is_regular = np.zeros(count, np.bool_), np.zeros(count, np.bool_)
    scale, highest = 0, 0
    for row in range(count):
        is_regular[row], scales[row] = lengths[row] == 0, -1
        if _SHORT_BYTES <= lengths[row] <= places_max:
            head, own = _read(heap, starts[row], 2), _read(heap, starts[row] + lengths[row] - 2, 2)
            position = 0 if head == _ZERO else max(head, head ^ 0xFFFF) - _POSITIVE
            if abs(position) <= places_max and own <= places_max:
                positions[row], scales[row] = position, own
                is_negative[row], is_regular[row] = head < _ZERO, True
                scale, highest = max(scale, own), max(highest, position)
    matrix, x = _new_matrix(highest + scale, count), np.zeros(places_max, np.int64)
    for row in range(count):
        if scales[row] < 0:
            scales[row] = scale
            continue
        n_groups, flip = (lengths[row] - 4) // 8, -1 if is_negative[row] else 0
        n_dropped = _GROUP_DIGITS - positions[row] - scale
        if len(matrix) == n_groups == 1 and n_dropped <= _GROUP_DIGITS:
            group = (_read(heap, starts[row] + 2, 8) ^ flip) >> 1
            matrix[0, row] = np.uint64(group) // np.uint64(_POWERS[n_dropped])
            continue
        for i in range(n_groups):
            group = (_read(heap, starts[row] + 2 + 8 * (n_groups - 1 - i), 8) ^ flip) >> 1
            x[2 * i + 1], x[2 * i] = divmod(group, _BASE)
        _store(x, _shift(x, 2 * n_groups, positions[row] + scale - _GROUP_DIGITS * n_groups), matrix, row)
    return matrix, is_negative, scale, scales, is_regular


@_helper
def _pack_short(heap: U8, at: int, size: int, flip: int, scale: int, own_scale: int) -> None:
    """Store a positive number that has one group of digits."""
    n_digits = 0
    for power in range(_GROUP_DIGITS):
        n_digits += size >= _POWERS[power]
    _write(heap, at, 2, (_POSITIVE + n_digits - scale) ^ flip)
    _write(heap, at + 2, 8, (2 * size * _POWERS[_GROUP_DIGITS - n_digits]) ^ flip)
    _write(heap, at + 10, 2, own_scale)


@compiled((_MATRIX, _MASK, _INT, _INTS))
def pack(matrix: I64, is_negative: Mask, scale: int, scales: I64) -> tuple[U8, I64]:
    """Return the heap and offsets of the stored forms."""
    count = len(scales)
    heap, offsets = np.zeros(count * (16 + 4 * len(matrix)), np.uint8), np.zeros(count + 1, np.int64)
    x, at = np.zeros(len(matrix) + 6, np.int64), 0
    for row in range(count):
        flip = -np.int64(is_negative[row])
        if len(matrix) == 1 and 0 < matrix[0, row] < _POWERS[_GROUP_DIGITS]:
            _pack_short(heap, at, matrix[0, row], flip, scale, scales[row])
            offsets[row + 1] = at = at + _SHORT_BYTES
            continue
        n = _load(matrix, row, x)
        if n == 0:
            at = _write(heap, at, 2, _ZERO) + 8
        else:
            n_digits = _count_digits(x, n)
            at = _write(heap, at, 2, (_POSITIVE + n_digits - scale) ^ flip)
            n, last = _shift(x, n, -n_digits % _GROUP_DIGITS), 0
            while last < n - 2 and x[last] == 0 and x[last + 1] == 0:
                last += 2
            for i in range(n - 2, last - 1, -2):
                at = _write(heap, at, 8, (2 * (x[i + 1] * _BASE + x[i]) + (i > last)) ^ flip)
        offsets[row + 1] = at = _write(heap, at, 2, scales[row])
    return heap[:at], offsets


@compiled((_MATRIX, _MASK, _INT, _INTS))
def print_decimals(matrix: I64, is_negative: Mask, scale: int, scales: I64) -> tuple[U8, I64]:
    """Return the heap and offsets of the numbers as strings."""
    count, x = len(scales), np.zeros(len(matrix) + 4, np.int64)
    heap = np.zeros(count * (max(_DIGITS * len(matrix) + 10, scale) + 3), np.uint8)
    offsets = np.zeros(count + 1, np.int64)
    for row in range(count):
        own = min(scales[row], scale)
        n = _shift(x, _load(matrix, row, x), own - scale)
        n_digits, limb = max(_count_digits(x, n), own + 1), 0
        offsets[row + 1] = at = offsets[row] + n_digits + is_negative[row] + (own > 0)
        heap[offsets[row]] = _MINUS  # A digit overwrites it unless the number is negative.
        for place in range(n_digits):
            if place % _DIGITS == 0 and place < _DIGITS * n:
                limb = x[place // _DIGITS]
            if place == own and own > 0:
                at -= 1
                heap[at] = _POINT
            at -= 1
            heap[at], limb = _DIGIT_0 + limb % 10, limb // 10
    return heap[: offsets[count]], offsets


@_helper
def _leading(x: I64, n: int, scale: int) -> Any:
    """Return the position and value of the first digit in base 10,000."""
    if n == 0:
        return 0, 0
    weight = (_count_digits(x, n) - 1 - scale) >> 2
    head, n_dropped = x[n - 1] * _BASE + (x[n - 2] if n > 1 else 0), scale + 4 * weight - _DIGITS * (n - 2)
    return weight, np.int64(np.uint64(head) // np.uint64(_POWERS[n_dropped]))


@_helper
def _divide_by_limb(x: I64, n: int, divisor: int) -> Any:
    """Divide in place, and round half up."""
    n, rest = _multiply_add(x, n, 1, divisor >> 1), 0
    for i in range(n - 1, -1, -1):
        total = rest * _BASE + x[i]
        x[i] = np.uint64(total) // np.uint64(divisor)
        rest = total - x[i] * divisor
    return _significant(x, n)


@compiled((_MATRIX, _INT, _MATRIX, _INT, _INTS, _INT))
def quotients(
    dividends: I64, dividend_scale: int, divisors: I64, divisor_scale: int, scales_min: I64, digits_min: int
) -> tuple[I64, int, I64]:
    """Return the magnitudes, common scale and own scales of quotients. Division by zero yields zero."""
    count, size = len(scales_min), len(dividends) + len(divisors) + 6
    x, y, scales = np.zeros(size, np.int64), np.zeros(size, np.int64), np.zeros(count, np.int64)
    scale, highest = 0, 0
    for row in range(count):
        a_weight, a = _leading(x, _load(dividends, row, x), dividend_scale)
        b_weight, b = _leading(y, _load(divisors, row, y), divisor_scale)
        scales[row] = max(digits_min - 4 * (a_weight - b_weight - (a <= b)), scales_min[row])
        scale, highest = max(scale, scales[row]), max(highest, 4 * (a_weight - b_weight) + 5)
    size += (scale + divisor_scale) // _DIGITS
    x, quotient, matrix = (
        np.zeros(size, np.int64),
        np.zeros(size, np.int64),
        _new_matrix(highest + scale, count),
    )
    for row in range(count):
        m = _load(divisors, row, y)
        places = scales[row] + divisor_scale - dividend_scale
        if m == 1:
            # A negative shift drops only zeros, since the scale is at least the dividend's own.
            n = _divide_by_limb(x, _shift(x, _load(dividends, row, x), places), y[0])
            _store(x, _shift(x, n, scale - scales[row]), matrix, row)
        elif m:
            n = _shift(x, _load(dividends, row, x), places + 1)
            n = _round_last_digit(quotient, _divide(x, n, y, m, quotient))
            _store(quotient, _shift(quotient, n, scale - scales[row]), matrix, row)
    return matrix, scale, scales


@_helper
def _is_less(x: I64, n: int, y: I64, m: int) -> Any:
    i = min(n, m) - 1
    while i >= 0 and x[i] == y[i]:
        i -= 1
    return n < m or (n == m and i >= 0 and x[i] < y[i])


@_helper
def _square_root(x: I64, n: int, root: I64, rest: I64, quotient: I64) -> Any:
    """Apply Newton's method to a positive number. It descends from above to the root, rounded down."""
    half = (n - 1) // 2
    start = np.sqrt(_estimate(x, n - 1) * (1 if n % 2 else _BASE)) * (1 + 1e-14)
    root[1], root[0] = divmod(int(start * (_BASE // 10)) + 1, _BASE)
    m = _shift(root, 2, _DIGITS * (half - 1) + 1)
    while True:
        for i in range(n):
            rest[i] = x[i]
        k = _divide(rest, n, root, m, quotient)
        if not _is_less(quotient, k, root, m):
            return m
        root[m] = 0
        _add_multiple(root, 0, quotient, k, 1)
        m = _shift(root, _multiply_add(root, m + 1, 5, 0), -1)


@compiled((_MATRIX, _INT, _INTS))
def square_roots(squares: I64, scale: int, scales: I64) -> I64:
    """Return the roots at the same common scale, each rounded to its own scale."""
    n_digits = _DIGITS * (len(squares) + 2) + scale
    matrix: I64 = _new_matrix(n_digits // 2 + 1, len(scales))
    size = n_digits // _DIGITS + 6
    x, root = np.zeros(size, np.int64), np.zeros(size, np.int64)
    rest, quotient = np.zeros(size, np.int64), np.zeros(size, np.int64)
    for row in range(len(scales)):
        n = _shift(x, _load(squares, row, x), 2 * (scales[row] + 1) - scale)
        if n:
            n = _round_last_digit(root, _square_root(x, n, root, rest, quotient))
            _store(root, _shift(root, n, scale - scales[row]), matrix, row)
    return matrix
