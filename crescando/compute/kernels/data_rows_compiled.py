"""Writes the rows of a result as PostgreSQL's DataRow messages. See `data_rows` for the arguments.

Each helper writes at an address, and returns the address after its output, or `_DECLINED` for a value that it
leaves to the general encoders. The kernel keeps the GIL, since callers pass a bounded slice of a result.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
from numba import njit, types

from crescando.compute.kernels.addresses import (
    address_of,
    copy_bytes,
    load_i64,
    load_u8,
    load_u32,
    multiply,
    store_8,
    swap_bytes,
)
from crescando.compute.kernels.base import I64, U8, Mask
from crescando.compute.kernels.data_rows import (
    BOOLEAN,
    DATE,
    DECIMAL,
    FIELD_SCALE,
    FLOAT,
    FORM,
    HEAP,
    INSTANT,
    INTEGER,
    IS_BINARY,
    N_OFFSETS,
    OFFSET_BYTES,
    OFFSETS,
    SCALE_MAX,
    SIZE,
    STRING,
    UUID,
    WIDE_DECIMAL,
    ZONE_START,
    ZONE_STOP,
)
from crescando.compute.kernels.jit import OPTIONS, readable

_DECLINED = -1
_ZERO, _NINE, _POINT, _MINUS, _PLUS, _COLON, _SPACE, _LETTER_A, _LETTER_F, _LETTER_T = b"09.-+: aft"
_DATA_ROW = ord("D")

_SECOND = 1_000_000
_DAY = 86_400 * _SECOND
_FIRST_DAY, _LAST_DAY = -719_162, 2_932_896
"""The years 1 to 9999."""
_BINARY_EPOCH_DAY = 10_957

_VALUE_BYTES = 48
"""Suffices for the length and either format of a value, apart from the characters of a string and scales."""
_GROUP_DIGITS, _POSITIVE = 18, 0xC000
"""As in `catalog.datatypes.vardecimal`."""
_SCRATCH_BYTES = 4 * SCALE_MAX
_POWERS = np.array([10**n for n in range(19)], np.int64)

_INT = types.int64


def _helper(n_arguments: int) -> Callable[[Callable[..., int]], Callable[..., int]]:
    """Declare a function of integers. Without a signature, numba would compile it anew for each constant."""
    options: dict[str, Any] = {**OPTIONS, "no_cpython_wrapper": True, "cache": True}
    declare: Callable[[Callable[..., int]], Any] = njit(_INT(*[_INT] * n_arguments), **options)
    return declare


@_helper(2)
def _byte(at: int, byte: int) -> int:
    store_8(at, byte)
    return at + 1


@_helper(3)
def _repeated(at: int, byte: int, count: int) -> int:
    for _ in range(count):
        at = _byte(at, byte)
    return at


@_helper(3)
def _big_endian(at: int, number: int, n_bytes: int) -> int:
    for i in range(n_bytes):
        store_8(at + i, number >> 8 * (n_bytes - 1 - i))
    return at + n_bytes


@_helper(3)
def _digits(at: int, number: int, width: int) -> int:
    """Write a number that is not negative with at least `width` digits."""
    while width < len(_POWERS) and number >= _POWERS[width]:
        width += 1
    rest, ten = np.uint64(number), np.uint64(10)
    for i in range(width - 1, -1, -1):
        store_8(at + i, _ZERO + np.int64(rest % ten))
        rest //= ten
    return at + width


@_helper(3)
def _decimal(at: int, units: int, scale: int) -> int:
    if units == -(1 << 63):
        return _DECLINED
    if units < 0:
        at, units = _byte(at, _MINUS), -units
    if not scale:
        return _digits(at, units, 1)
    at = _digits(at, units // _POWERS[scale], 1)
    return _digits(_byte(at, _POINT), units % _POWERS[scale], scale)


@_helper(1)
def _wide_position(stored: int) -> int:
    """Return how many of the significant digits of a wide decimal precede the point."""
    head: int = load_u8(stored) << 8 | load_u8(stored + 1)
    if head == 0x8000:
        return 0
    return (head if head > 0x8000 else head ^ 0xFFFF) - _POSITIVE


@_helper(1)
def _wide_scale(end: int) -> int:
    scale: int = load_u8(end - 2) << 8 | load_u8(end - 1)
    return scale


@_helper(4)
def _wide_decimal(at: int, stored: int, length: int, scratch: int) -> int:
    n_groups, position, scale = (length - 4) // 8, _wide_position(stored), _wide_scale(stored + length)
    # The position of NaN exceeds the limit too.
    if max(position, scale) > SCALE_MAX or n_groups * _GROUP_DIGITS > _SCRATCH_BYTES:
        return _DECLINED
    is_negative = load_u8(stored) < 0x80
    for n in range(n_groups):
        group = swap_bytes(load_i64(stored + 2 + 8 * n))
        _digits(scratch + n * _GROUP_DIGITS, (~group if is_negative else group) >> 1, _GROUP_DIGITS)
    if is_negative:
        at = _byte(at, _MINUS)
    for i in range(min(position - 1, 0), position + scale):
        if i == position:
            at = _byte(at, _POINT)
        at = _byte(at, load_u8(scratch + i) if 0 <= i < n_groups * _GROUP_DIGITS else _ZERO)
    return at


@_helper(4)
def _binary_numeric(start: int, end: int, scale: int, scratch: int) -> int:
    """Replace the text form of a numeric by its digits in base 10,000."""
    is_negative = load_u8(start) == _MINUS
    length = copy_bytes(scratch, start + is_negative, end - start - is_negative)
    n_whole = length - scale - (scale > 0)
    at = last = start + 8
    weight = (n_whole - 1) // 4
    for first in range(n_whole - 4 * (weight + 1), n_whole + scale, 4):
        group = 0
        for i in range(first, first + 4):
            digit = load_u8(scratch + i + (i >= n_whole)) - _ZERO if 0 <= i < n_whole + scale else 0
            group = 10 * group + digit
        if group or at > start + 8:
            at = _big_endian(at, group, 2)
            last = at if group else last
        else:
            weight -= 1
    n_groups = (last - start - 8) // 2
    _big_endian(start, n_groups, 2)
    _big_endian(start + 2, weight if n_groups else 0, 2)
    _big_endian(start + 4, 0x4000 if is_negative else 0, 2)
    _big_endian(start + 6, scale, 2)
    return last


@_helper(4)
def _fraction(at: int, rest: int, shift: int, low_shift: int) -> int:
    """Write the fewest digits that identify the fraction ``rest / 2**shift`` of a float (Steele and White).

    A step multiplies by 5 and lowers `shift`, so that 64 bits suffice. `gap` is the distance to the next
    float, and a decimal may be too low by ``gap >> low_shift``.
    """
    gap = 1
    while True:
        gap, shift = 5 * gap, shift - 1
        if shift > 62:
            at, rest = _byte(at, _ZERO), 5 * rest
            continue
        # In the first case, five times the rest can overflow.
        digit = (5 * (rest >> 3) + (5 * (rest & 7) >> 3)) >> (shift - 3) if shift > 56 else 5 * rest >> shift
        rest = multiply(rest, 5) & ((1 << shift) - 1)
        missing = (1 << shift) - rest
        may_stop, may_round_up = rest <= gap >> low_shift, missing <= gap >> 1
        if may_stop and may_round_up:
            return _byte(at, _ZERO + digit + (digit & 1 if rest == missing else int(rest > missing)))
        at = _byte(at, _ZERO + digit + may_round_up)
        if may_stop or may_round_up:
            return at


@_helper(3)
def _float(at: int, bits: int, n_bytes: int) -> int:
    """Write a float that needs no exponent."""
    if n_bytes == 8:  # From 1e-4 to 1e15.
        magnitude, width, bias = bits & (1 << 63) - 1, 52, 1023
        is_plain = 0x3F1A36E2EB1C432D <= magnitude < 0x430C6BF526340000
    else:  # From 1e-4 to 1e6.
        magnitude, width, bias = bits & (1 << 31) - 1, 23, 127
        is_plain = 0x38D1B717 <= magnitude < 0x49742400
    if bits < 0:
        at = _byte(at, _MINUS)
    if not is_plain:
        return _DECLINED if magnitude else _byte(at, _ZERO)
    mantissa, shift = magnitude & (1 << width) - 1 | 1 << width, bias + width - (magnitude >> width)
    whole = mantissa >> shift if shift <= width else 0
    rest = mantissa - (whole << shift) if whole else mantissa
    at = _digits(at, whole, 1)
    # The float below a power of two is half as far away as the one above.
    return _fraction(_byte(at, _POINT), rest, shift, 2 if mantissa == 1 << width else 1) if rest else at


@_helper(2)
def _date(at: int, days: int) -> int:
    if not _FIRST_DAY <= days <= _LAST_DAY:
        return _DECLINED
    # Years start in March here, so that the leap day is the last.
    era, day = divmod(days + 719_468, 146_097)
    year = (day - day // 1_460 + day // 36_524 - day // 146_096) // 365
    day -= 365 * year + year // 4 - year // 100
    month = (5 * day + 2) // 153
    at = _digits(at, 400 * era + year + (month >= 10), 4)
    at = _digits(_byte(at, _MINUS), (month + 2) % 12 + 1, 2)
    return _digits(_byte(at, _MINUS), day - (153 * month + 2) // 5 + 1, 2)


@_helper(2)
def _timestamp(start: int, stored: int) -> int:
    at = _date(start, stored // _DAY)
    if at == _DECLINED:
        return _DECLINED
    seconds, fraction = stored % _DAY // _SECOND, stored % _SECOND
    at = _digits(_byte(at, _SPACE), seconds // 3_600, 2)
    at = _digits(_byte(at, _COLON), seconds // 60 % 60, 2)
    at = _digits(_byte(at, _COLON), seconds % 60, 2)
    if fraction:
        at = _digits(_byte(at, _POINT), fraction, 6)
        while load_u8(at - 1) == _ZERO:
            at -= 1
    return at


@_helper(3)
def _instant(start: int, stored: int, offset: int) -> int:
    at = _timestamp(start, stored + offset)
    if at == _DECLINED:
        return _DECLINED
    seconds = abs(offset) // _SECOND
    at = _digits(_byte(at, _MINUS if offset < 0 else _PLUS), seconds // 3_600, 2)
    if seconds % 3_600:
        at = _digits(_byte(at, _COLON), seconds // 60 % 60, 2)
    return _digits(_byte(at, _COLON), seconds % 60, 2) if seconds % 60 else at


@_helper(4)
def _string(at: int, stored: int, length: int, padded: int) -> int:
    at += copy_bytes(at, stored, length)
    for i in range(length if padded > 0 else 0):
        padded -= load_u8(stored + i) & 0xC0 != 0x80
    return _repeated(at, _SPACE, padded)


@_helper(4)
def _uuid(at: int, stored: int, length: int, is_binary: int) -> int:
    """Write a UUID that is stored in its standard form."""
    if length != 36:
        return _DECLINED
    n_digits = pair = 0
    for i in range(length):
        byte = load_u8(stored + i)
        if i in (8, 13, 18, 23):
            if byte != _MINUS:
                return _DECLINED
        elif _ZERO <= byte <= _NINE or _LETTER_A <= byte <= _LETTER_F:
            pair = (pair & 15) << 4 | (byte - _ZERO if byte <= _NINE else byte - _LETTER_A + 10)
            store_8(at + n_digits // 2, pair)
            n_digits += 1
        else:
            return _DECLINED
    return at + 16 if is_binary else _string(at, stored, length, 0)


@_helper(5)
def _scalar(at: int, form: int, is_binary: int, size: int, value: int) -> int:
    """Write a value of fixed size, other than a decimal or the text form of an instant."""
    if form == BOOLEAN:
        return _byte(at, int(value != 0) if is_binary else _LETTER_T if value else _LETTER_F)
    if form == INTEGER:
        if not -1 <= value >> 8 * size - 1 <= 0:
            return _DECLINED
        return _big_endian(at, value, size) if is_binary else _decimal(at, value, 0)
    if form == FLOAT:
        return _big_endian(at, value, size) if is_binary else _float(at, value, size)
    if not is_binary:
        return _date(at, value) if form == DATE else _timestamp(at, value)
    if not _FIRST_DAY <= (value if form == DATE else value // _DAY) <= _LAST_DAY:
        return _DECLINED
    if form == DATE:
        return _big_endian(at, value - _BINARY_EPOCH_DAY, 4)
    return _big_endian(at, value - _BINARY_EPOCH_DAY * _DAY, 8)


@_helper(6)
def _finish_numeric(start: int, end: int, scale: int, field_scale: int, is_binary: int, scratch: int) -> int:
    """Convert the text form of a numeric to the scale and the format of its field."""
    if end == _DECLINED or 0 <= field_scale < scale:
        return _DECLINED
    if field_scale > scale:
        end = _repeated(end if scale else _byte(end, _POINT), _ZERO, field_scale - scale)
    return _binary_numeric(start, end, max(scale, field_scale), scratch) if is_binary else end


@_helper(3)
def _offset(offsets: int, n_bytes: int, code: int) -> int:
    offset: int = load_u32(offsets + 4 * code) if n_bytes == 4 else load_i64(offsets + 8 * code)
    return offset


_MATRIX = types.Array(_INT, 2, "C", readonly=True)
_NULLS = types.Array(types.bool_, 2, "C", readonly=True)
_OPTIONS: dict[str, Any] = {**OPTIONS, "nogil": False, "cache": True}


@njit([(_MATRIX, _MATRIX, _NULLS, _MATRIX, readable(_INT), readable(_INT))], **_OPTIONS)
def messages(layouts: I64, values: I64, is_null: Mask, dictionaries: I64, changes: I64, offsets: I64) -> U8:
    """Return a message per row, or nothing if a value is declined. Each matrix has a row per column.

    A float is given as its bits. The session's zone has the offset ``offsets[i]`` before ``changes[i]``.
    """
    n_columns, n_rows = values.shape
    capacity = 7 * n_rows
    for n in range(n_columns):
        capacity += n_rows * (_VALUE_BYTES + layouts[n, SIZE] + layouts[n, FIELD_SCALE])
        for row in range(n_rows if layouts[n, FORM] >= STRING else 0):
            if not is_null[n, row]:
                code = values[n, row]
                if not 0 <= code < dictionaries[n, N_OFFSETS] - 1:
                    return np.empty(0, np.uint8)
                first = _offset(dictionaries[n, OFFSETS], dictionaries[n, OFFSET_BYTES], code)
                last = _offset(dictionaries[n, OFFSETS], dictionaries[n, OFFSET_BYTES], code + 1)
                capacity += last - first
                if layouts[n, FORM] == WIDE_DECIMAL:
                    heap = dictionaries[n, HEAP]
                    capacity += max(_wide_position(heap + first), 0) + _wide_scale(heap + last)
    # The scratch space follows the messages, so that the result keeps it allocated.
    output = np.empty(capacity + _SCRATCH_BYTES, np.uint8)
    at, scratch = address_of(output), address_of(output) + capacity

    for row in range(n_rows):
        message = _byte(at, _DATA_ROW)
        at = _big_endian(message + 4, n_columns, 2)
        for n in range(n_columns):
            if is_null[n, row]:
                at = _big_endian(at, -1, 4)
                continue
            form, is_binary, size = layouts[n, FORM], layouts[n, IS_BINARY], layouts[n, SIZE]
            start, value = at + 4, values[n, row]
            if form >= STRING:
                first = _offset(dictionaries[n, OFFSETS], dictionaries[n, OFFSET_BYTES], value)
                length = _offset(dictionaries[n, OFFSETS], dictionaries[n, OFFSET_BYTES], value + 1) - first
                stored = dictionaries[n, HEAP] + first
                if form == STRING:
                    at = _string(start, stored, length, size)
                elif form == UUID:
                    at = _uuid(start, stored, length, is_binary)
                else:
                    at, scale = _wide_decimal(start, stored, length, scratch), _wide_scale(stored + length)
                    at = _finish_numeric(start, at, scale, layouts[n, FIELD_SCALE], is_binary, scratch)
            elif form == DECIMAL:
                at = _decimal(start, value, size)
                at = _finish_numeric(start, at, size, layouts[n, FIELD_SCALE], is_binary, scratch)
            elif form != INSTANT or is_binary:
                at = _scalar(start, form, is_binary, size, value)
            elif len(offsets) > 1 and not ZONE_START <= value < ZONE_STOP:
                at = _DECLINED
            else:
                low, high = 0, len(changes)
                while low < high:
                    middle = (low + high) >> 1
                    low, high = (middle + 1, high) if changes[middle] <= value else (low, middle)
                at = _instant(start, value, offsets[low])
            if at == _DECLINED:
                return np.empty(0, np.uint8)
            _big_endian(start - 4, at - start, 4)
        _big_endian(message, at - message, 4)
    return output[: at - address_of(output)]
