"""Kernels that find, read, write and hash whole rows; see `crescando.compute.kernels.rows`.

A request is a MessagePack array. For a table it starts with these items:

1. The columns, as (index in the descriptor, form) each.
2. The segments, as (descriptor, row count, whether existing rows are guarded against writes) each.
3. The descriptors of the dictionaries.

`_parse` turns a request into *tokens* of two words: a value and a tag. The tag of a string is its length, and
its value is its address. The kernels keep the GIL: they are brief, and no thread can free an array meanwhile.
"""

from collections.abc import Callable
from typing import Any

import numpy as np
from numba import njit, types

from crescando.compute.kernels.addresses import (
    VECTOR,
    add,
    address_of,
    bits_float,
    copy_bytes,
    count_bits,
    equal_bytes,
    field,
    float_bits,
    load_i8,
    load_i16,
    load_i32,
    load_i64,
    load_u8,
    load_u16,
    load_u32,
    lowest_bit,
    multiply,
    narrow_float,
    shift_right,
    store_8,
    store_32,
    store_64,
    subtract,
    swap_bytes,
    widen_float,
)
from crescando.compute.kernels.base import I64, U8
from crescando.compute.kernels.jit import OPTIONS
from crescando.compute.kernels.rows import (
    ALIVE,
    BASE,
    BASES,
    BOOLEAN,
    BUCKET_SHIFT,
    CAPACITY,
    CODE_BITS,
    COLUMN_WORDS,
    COLUMNS,
    DATA,
    DIVIDED,
    ENCODING,
    EXCEPTION_CODES,
    EXCEPTION_ROWS,
    EXCEPTIONS_MAX,
    FINGERPRINTS,
    FLOAT,
    FLOATING,
    HEAP,
    HEAP_MAX,
    INTEGER,
    IS_BINARY,
    KEYED_ROWS,
    LONGEST,
    N_BUILT,
    N_COLUMNS,
    N_STRINGS,
    OFFSET_WIDTH,
    OFFSETS,
    ROW_BITS,
    RUN_SHIFT,
    RUNS,
    SCALE,
    SEQUENTIAL,
    SIGNED,
    SLOT_MASK,
    SLOTS,
    SPARE_BITS,
    STALE,
    STARTS,
    STATE,
    STRING_MAX,
    STRINGS_MAX,
    TABLE,
    TABLE_SIZE,
    TOO_MUCH,
    UNSIGNED,
    VALID,
    WIDTH,
)


def _signed(word: int) -> int:
    return word - (word >> 63 << 64)


_GOLDEN, _NULL_STEP = _signed(0x9E37_79B9_7F4A_7C15), _signed(0xA409_3822_299F_31D0)
_MIX_1, _MIX_2 = _signed(0xBF58_476D_1CE4_E5B9), _signed(0x94D0_49BB_1331_11EB)
_LOWER, _ROW_MASK = 0xFFFF_FFFF, (1 << ROW_BITS) - 1
_NAN = int(np.array(np.nan).view(np.int64))

_NULL, _ARRAY = -4, -5
"""Further tags, in addition to `INTEGER` and `FLOAT`."""

_TOKEN, _COLUMN, _SEGMENT = 16, 3 * 16, 4 * 16
"""The bytes of one token, and of the tokens of a request's column and segment."""

_FEW_VALUES = 6
"""A column is compared with each of up to this many values; more are tested in a bitmap."""

_CANDIDATES_MAX = 1 << 12
"""A search gives up if this many rows of one segment may match."""

_MESSAGE = types.Bytes(types.uint8, 1, "C", readonly=True)
_OPTIONS = {**OPTIONS, "nogil": False}


def _helper(function: Any) -> Any:
    """Declare a function of int64 arguments, which is compiled once and only if a kernel is not cached."""
    options: dict[str, Any] = {**_OPTIONS, "no_cpython_wrapper": True, "no_rewrites": True, "_nrt": False}
    dispatcher: Any = njit(**options)(function)
    arguments, resolve = (types.int64,) * function.__code__.co_argcount, dispatcher.get_call_template
    # By default, numba compiles a further version for each constant argument.
    dispatcher.get_call_template = lambda given, keywords: resolve(arguments, keywords)
    return dispatcher


def _kernel(result: Any) -> Callable[[Callable[..., Any]], Any]:
    return njit([result(_MESSAGE)], cache=True, **_OPTIONS)


@_helper
def _word(at: int, n_bytes: int) -> Any:
    """Load up to eight bytes as a little-endian word."""
    if n_bytes >= 8:
        return load_i64(at)
    word = 0
    while n_bytes > 0:
        n_bytes -= 1
        word = word << 8 | load_u8(at + n_bytes)
    return word


@_helper
def _parse(at: int, n_bytes: int, to: int) -> Any:
    """Write the tokens of a request, at most one per byte."""
    end = at + n_bytes
    while at < end:
        head = load_u8(at)
        value, tag, width = load_i8(at), INTEGER, 0
        at += 1
        if 0x90 <= head < 0xA0:
            value, tag = head & 15, _ARRAY
        elif 0xA0 <= head < 0xC0:
            value, tag = head & 31, 0
        elif head == 0xC0:
            value, tag = 0, _NULL
        elif 0xC2 <= head <= 0xC3:
            value = head & 1
        elif 0xC4 <= head <= 0xC6:
            tag, width = 0, 1 << head - 0xC4
        elif head == 0xCB:
            tag, width = FLOAT, 8
        elif 0xCC <= head <= 0xD3:
            width = 1 << (head & 3)
        elif 0xD9 <= head <= 0xDB:
            tag, width = 0, 1 << head - 0xD9
        elif 0xDC <= head <= 0xDD:
            tag, width = _ARRAY, 2 << head - 0xDC
        elif 0x80 <= head < 0xE0:
            return -1
        if width:
            value = swap_bytes(_word(at, width))
            value = value >> 64 - 8 * width if 0xD0 <= head <= 0xD3 else shift_right(value, 64 - 8 * width)
            at += width
        if tag == 0:
            value, tag = at, value
            at += tag
        store_64(to, value)
        store_64(to + 8, tag)
        to += _TOKEN
    return to


@_helper
def _are_rows(rows: int, width: int, end: int) -> Any:
    """Return whether the tokens from `rows` to `end` are an array of arrays of `width` values."""
    step = _TOKEN * (width + 1)
    if rows + _TOKEN + load_i64(rows) * step != end:
        return False
    at = rows + _TOKEN
    while at < end and load_i64(at) == width and field(at, 1) == _ARRAY:
        at += step
    return at == end


@_helper
def _are_described(columns: int, segments: int, dictionaries: int) -> Any:
    """Return whether every descriptor exists, and has the columns and rows that the request names."""
    for i in range(load_i64(segments)):
        segment, n_rows = field(segments, 8 * i + 4), field(segments, 8 * i + 6)
        if not segment or n_rows > field(segment, CAPACITY):
            return False
        for j in range(load_i64(columns)):
            if field(columns, 6 * j + 4) >= field(segment, N_COLUMNS):
                return False
    n = load_i64(dictionaries)
    while n and field(dictionaries, 2 * n):
        n -= 1
    return n == 0


@_helper
def _column(segment: int, columns: int, j: int) -> Any:
    return segment + 8 * (COLUMNS + COLUMN_WORDS * field(columns, 6 * j + 4))


@_helper
def _is_null(column: int, row: int) -> Any:
    bits = field(column, VALID)
    return bits != 0 and not load_u8(bits + (row >> 3)) >> (row & 7) & 1


@_helper
def _is_dead(segment: int, row: int) -> Any:
    return field(segment, ALIVE) != 0 and load_u8(field(segment, ALIVE) + row) == 0


@_helper
def _sequential(column: int, row: int) -> Any:
    """Decode a sequential code, ignoring exceptions."""
    bits = field(field(column, DATA), row >> 6) << 63 - (row & 63)
    return load_i32(field(column, BASES) + 4 * (row >> 6)) + count_bits(bits)


@_helper
def _exception(column: int, row: int) -> Any:
    """Return the index of a row among the exceptions, or the complement of the index that it would get."""
    low, high = 0, field(field(column, STATE), 1)
    while low < high:
        middle = low + high >> 1
        other = load_i32(field(column, EXCEPTION_ROWS) + 4 * middle)
        if other == row:
            return middle
        low, high = (middle + 1, high) if other < row else (low, middle)
    return ~low


@_helper
def _put_exception(column: int, row: int, code: int) -> Any:
    """Give an existing row another sequential code; return False if there is no room."""
    at, n = _exception(column, row), field(field(column, STATE), 1)
    rows, codes = field(column, EXCEPTION_ROWS), field(column, EXCEPTION_CODES)
    if at < 0:
        if n >= field(column, EXCEPTIONS_MAX):
            return False
        at = ~at
        copy_bytes(rows + 4 * at + 4, rows + 4 * at, 4 * (n - at))
        copy_bytes(codes + 4 * at + 4, codes + 4 * at, 4 * (n - at))
        store_32(rows + 4 * at, row)
        store_64(field(column, STATE) + 8, n + 1)
    store_32(codes + 4 * at, code)
    return True


@_helper
def _value(column: int, row: int) -> Any:
    """Return an integer, a dictionary code or the bits of a float64."""
    encoding, width = field(column, ENCODING), field(column, WIDTH)
    if encoding == SEQUENTIAL:
        at = _exception(column, row)
        return _sequential(column, row) if at < 0 else load_i32(field(column, EXCEPTION_CODES) + 4 * at)
    at = field(column, DATA) + width * row
    if width == 1:
        number = load_u8(at) if encoding == UNSIGNED else load_i8(at)
    elif width == 2:
        number = load_i16(at)
    elif width == 3:
        number = load_u16(at) | load_i8(at + 2) << 16
    else:
        number = load_i32(at) if width == 4 else load_i64(at)
    if encoding == FLOATING:
        return widen_float(number) if width == 4 else number
    if encoding == DIVIDED:
        return float_bits(number / -field(column, SCALE))
    spare = field(column, SPARE_BITS)
    return add(field(column, BASE), multiply(field(column, SCALE), number)) << spare >> spare


@_helper
def _put(column: int, row: int, value: int, is_null: int) -> Any:
    """Store the inverse of `_value` in a column of fixed width; return whether it fits."""
    encoding, width, scale = field(column, ENCODING), field(column, WIDTH), field(column, SCALE)
    if is_null:
        number: Any = 0
    elif encoding == FLOATING:
        number = narrow_float(value) if width == 4 else value
    elif encoding == DIVIDED:
        if not abs(bits_float(value)) < 2147483648.0:
            return False
        number = np.int64(np.rint(bits_float(value) * -scale))
        if float_bits(number / -scale) != value:
            return False
    else:
        offset = subtract(value, field(column, BASE))
        number = offset // scale
        if (value ^ field(column, BASE)) & (value ^ offset) < 0 or multiply(number, scale) != offset:
            return False
    spare = 64 - 8 * width
    if number != (number & 255 if encoding == UNSIGNED else number << spare >> spare):
        return False
    at = field(column, DATA) + width * row
    while width:
        width -= 1
        store_8(at + width, number >> 8 * width)
    return True


@_helper
def _append_sequential(column: int, row: int, code: int, last: int) -> Any:
    """Append a code (-1 for NULL) after the highest one, `last`; return False if it is an exception."""
    at, is_new = field(column, DATA) + 8 * (row >> 6), np.int64(code > last)
    if not row & 63:
        store_32(field(column, BASES) + 4 * (row >> 6), code - 1 if is_new else last)
    store_64(at, load_i64(at) & ~(-1 << (row & 63)) | is_new << (row & 63))
    return code < 0 or _sequential(column, row) == code


@_helper
def _mix(word: int) -> Any:
    word = multiply(word ^ shift_right(word, 30), _MIX_1)
    word = multiply(word ^ shift_right(word, 27), _MIX_2)
    return word ^ shift_right(word, 31)


@_helper
def _start(dictionary: int, code: int) -> Any:
    """Return the heap offset of a string; see `kernels.string_offsets`."""
    offsets, width = field(dictionary, OFFSETS), field(dictionary, OFFSET_WIDTH)
    if width > 1:
        return load_u32(offsets + 4 * code) if width == 4 else field(offsets, code)
    group = offsets + 20 * (code >> 4)
    start = load_u32(group)
    for i in range(15):
        start += load_u8(group + 4 + i) if i < code & 15 else 0
    return start


@_helper
def _is_string(dictionary: int, code: int, at: int, length: int) -> Any:
    """Return whether a code stands for the given bytes."""
    if not 0 <= code < field(dictionary, N_STRINGS):
        return False
    start = _start(dictionary, code)
    if _start(dictionary, code + 1) - start != length:
        return False
    start += field(dictionary, HEAP)
    while length > 0 and _word(start, length) == _word(at, length):
        start, at, length = start + 8, at + 8, length - 8
    return length <= 0


@_helper
def _code(dictionary: int, at: int, length: int, may_add: int) -> Any:
    """Return the code of a string, or -1 if it is absent and cannot be added; see `kernels.strings`."""
    state = multiply(length, _GOLDEN)
    for done in range(0, length, 8):
        state = multiply(state ^ _word(at + done, length - done), _MIX_1)
        state ^= shift_right(state, 32)
    state = _mix(state)
    table, size, bits = field(dictionary, TABLE), field(dictionary, TABLE_SIZE), field(dictionary, CODE_BITS)
    slot, tag = shift_right(multiply(shift_right(state, 32), size), 32), (state & _LOWER) >> bits
    while load_u32(table + 4 * slot):
        entry = load_u32(table + 4 * slot)
        if entry >> bits == tag and _is_string(dictionary, entry - (tag << bits) - 1, at, length):
            return entry - (tag << bits) - 1
        slot = slot + 1 if slot + 1 < size else 0
    code = field(dictionary, N_STRINGS)
    if not may_add or code >= field(dictionary, STRINGS_MAX) or length > field(dictionary, STRING_MAX):
        return -1
    end = _start(dictionary, code) + length
    if end > field(dictionary, HEAP_MAX):
        return -1
    copy_bytes(field(dictionary, HEAP) + end - length, at, length)
    offsets, width = field(dictionary, OFFSETS), field(dictionary, OFFSET_WIDTH)
    if width == 8:
        store_64(offsets + 8 * code + 8, end)
    elif width == 4:
        store_32(offsets + 4 * code + 4, end)
    else:
        store_8(offsets + 20 * (code >> 4) + 4 + (code & 15), length)
        if code & 15 == 15:
            store_32(offsets + 20 * (code >> 4) + 20, end)
    store_32(table + 4 * slot, tag << bits | code + 1)
    store_64(dictionary + 8 * N_STRINGS, code + 1)
    store_64(dictionary + 8 * LONGEST, max(length, field(dictionary, LONGEST)))
    return code


@_helper
def _hash_key(segment: int, columns: int, n_columns: int, row: int) -> Any:
    """Return `locator.hash_key` of a row; without a segment, that of the tokens of the key at `row`."""
    state = 0
    for j in range(n_columns):
        word = _value(_column(segment, columns, j), row) if segment else field(row, 2 * j + 2)
        state = multiply(state ^ word, _GOLDEN)
        state ^= shift_right(state, 32)
    return shift_right(multiply(state, _GOLDEN), 40)


@_helper
def _has_key(segment: int, columns: int, n_columns: int, row: int, key: int) -> Any:
    for j in range(n_columns):
        column = _column(segment, columns, j)
        if _value(column, row) != field(key, 2 * j + 2) or _is_null(column, row):
            return False
    return not _is_dead(segment, row)


@_helper
def _resolve(keys: int, n_columns: int, columns: int, dictionaries: int) -> Any:
    """Replace strings by codes, and each key's own value by its hash or, if no row can have it, by -1.

    Return the number of possible keys, or `STALE`.
    """
    n_possible = 0
    for i in range(load_i64(keys)):
        key, is_possible = keys + _TOKEN * (1 + i * (n_columns + 1)), True
        for j in range(n_columns):
            at, form = key + _TOKEN * (j + 1), field(columns, 6 * j + 6)
            if field(at, 1) >= 0 and form >= 0:
                dictionary = field(dictionaries, 2 * form + 2)
                if not field(dictionary, TABLE):
                    return STALE
                is_possible &= store_64(at, _code(dictionary, load_i64(at), field(at, 1), 0)) >= 0
            else:
                is_possible &= field(at, 1) == INTEGER
        store_64(key, _hash_key(0, columns, n_columns, key) if is_possible else -1)
        n_possible += is_possible
    return n_possible


@_helper
def _index_tail(segment: int, n_rows: int, columns: int, n_columns: int) -> Any:
    """Add new rows to the tail's hash table, whose first entry counts the rows; see `Locator.describe`."""
    slots, mask, n_built = field(segment, SLOTS), field(segment, SLOT_MASK), field(segment, N_BUILT)
    for row in range(n_built + load_i32(slots), n_rows):
        slot = _hash_key(segment, columns, n_columns, row) & mask
        while load_i32(slots + 4 + 4 * slot) and not _is_dead(segment, load_i32(slots + 4 + 4 * slot) - 1):
            slot = slot + 1 & mask
        if not _is_dead(segment, row):
            store_32(slots + 4 + 4 * slot, row + 1)
        store_32(slots, row + 1 - n_built)
    return 0


@_helper
def _locate(segment: int, columns: int, n_columns: int, key: int) -> Any:
    """Return the live row with a primary key, or -1."""
    hashed, slots, mask = load_i64(key), field(segment, SLOTS), field(segment, SLOT_MASK)
    bucket = field(segment, STARTS) + 4 * (hashed >> field(segment, BUCKET_SHIFT))
    fingerprints, shift = field(segment, FINGERPRINTS), field(segment, RUN_SHIFT)
    for at in range(load_i32(bucket), load_i32(bucket + 4)):
        if load_u8(fingerprints + at) == hashed & 255:
            first = load_u16(field(segment, RUNS) + 2 * at) << shift
            for row in range(first, min(first + (1 << shift), field(segment, N_BUILT))):
                if _has_key(segment, columns, n_columns, row, key):
                    return row
    slot = hashed & mask
    while load_i32(slots + 4 + 4 * slot):
        entry = load_i32(slots + 4 + 4 * slot)
        if _has_key(segment, columns, n_columns, entry - 1, key):
            return entry - 1
        slot = slot + 1 & mask
    return -1


@_helper
def _locate_keys(segments: int, columns: int, n_columns: int, keys: int, places: int) -> Any:
    """Write the place of each primary key, or -1. Return their number, or `STALE`."""
    for i in range(load_i64(segments)):
        segment, n_rows = field(segments, 8 * i + 4), field(segments, 8 * i + 6)
        if n_rows > field(segment, KEYED_ROWS):
            return STALE
        _index_tail(segment, n_rows, columns, n_columns)
    for k in range(load_i64(keys)):
        key, i, row = keys + _TOKEN * (1 + k * (n_columns + 1)), load_i64(segments), -1
        while i and row < 0 and load_i64(key) >= 0:
            i -= 1
            row = _locate(field(segments, 8 * i + 4), columns, n_columns, key)
        store_64(places + 8 * k, -1 if row < 0 else i << ROW_BITS | row)
    return load_i64(keys)


@_helper
def _scan(data: int, width: int, n_rows: int, numbers: int, n_numbers: int, bitmap: int, to: int) -> Any:
    """Write the rows whose two low bytes may be those of one of `numbers`; return their count."""
    second, mask = min(width - 1, 1), 0xFFFF if width > 1 else 0xFF
    done, n = 0, 0
    while n_numbers <= _FEW_VALUES and done + VECTOR < width * n_rows and n < _CANDIDATES_MAX:
        # Four vectors at a time skip the parts in which a single number does not occur.
        while n_numbers == 1 and done + 5 * VECTOR < width * n_rows:
            hits, at, number = 0, data + done, load_i64(numbers)
            for k in range(0, 4 * VECTOR, VECTOR):
                hits |= equal_bytes(at + k, number) & equal_bytes(at + k + second, number >> 8 * second)
            if hits:
                break
            done += 4 * VECTOR
        hits = 0
        for k in range(n_numbers):
            number = field(numbers, k)
            hits |= equal_bytes(data + done, number) & equal_bytes(data + done + second, number >> 8 * second)
        while hits:
            at = done + lowest_bit(hits)
            hits &= subtract(hits, 1)
            if at % width == 0 and n < _CANDIDATES_MAX:
                store_32(to + 4 * n, at // width)
                n += 1
        done += VECTOR
    for k in range(n_numbers):
        store_8(bitmap + (field(numbers, k) & mask), 1)
    for row in range((done + width - 1) // width, n_rows):
        low = load_u16(data + width * row) if second else load_u8(data + row)
        if load_u8(bitmap + low):
            if n == _CANDIDATES_MAX:
                break
            store_32(to + 4 * n, row)
            n += 1
    for k in range(n_numbers):
        store_8(bitmap + (field(numbers, k) & mask), 0)
    return n


@_helper
def _candidates(column: int, n_rows: int, numbers: int, n_numbers: int, bitmap: int, to: int) -> Any:
    """Write a superset of the rows that have one of some stored numbers; return their count."""
    if field(column, ENCODING) != SEQUENTIAL:
        return _scan(field(column, DATA), field(column, WIDTH), n_rows, numbers, n_numbers, bitmap, to)
    n = _scan(
        field(column, EXCEPTION_CODES), 4, field(field(column, STATE), 1), numbers, n_numbers, bitmap, to
    )
    for i in range(n):
        store_32(to + 4 * i, load_i32(field(column, EXCEPTION_ROWS) + 4 * load_i32(to + 4 * i)))
    for k in range(n_numbers):
        code, low, high = field(numbers, k), 0, n_rows
        while low < high:
            middle = low + high >> 1
            low, high = (middle + 1, high) if _sequential(column, middle) < code else (low, middle)
        while low < n_rows and n < _CANDIDATES_MAX and _sequential(column, low) == code:
            store_32(to + 4 * n, low)
            low, n = low + 1, n + 1
    return n


@_helper
def _search_keys(segments: int, columns: int, limits: int, keys: int, places: int, zeros: int) -> Any:
    """Write the ascending places of the rows that have one of the keys. Return their number or `TOO_MUCH`."""
    n_columns, rows_max, work = field(limits, 2), field(limits, 6), field(limits, 8)
    n_keys, step = load_i64(keys), _TOKEN * (n_columns + 1)
    candidates, numbers = places + 8 * rows_max, places + 8 * rows_max + 4 * _CANDIDATES_MAX
    table, size, n_found = zeros + (1 << 16), 2 * n_keys + 1, 0
    for key in range(keys + _TOKEN, keys + step * n_keys, step):
        if load_i64(key) >= 0:
            slot = load_i64(key) % size
            while field(table, slot):
                slot = (slot + 1) % size
            store_64(table + 8 * slot, key)
    for i in range(load_i64(segments)):
        segment, n_rows = field(segments, 8 * i + 4), field(segments, 8 * i + 6)
        # The widest column should be the most selective. Sequential codes have an address for a width.
        lead = 0
        for j in range(n_columns):
            if field(_column(segment, columns, j), WIDTH) >= field(_column(segment, columns, lead), WIDTH):
                lead = j
        column, n_numbers = _column(segment, columns, lead), 0
        is_sequential = field(column, ENCODING) == SEQUENTIAL
        for key in range(keys + _TOKEN, keys + step * n_keys, step):
            if load_i64(key) >= 0:
                number = field(key, 2 * lead + 2)
                if field(column, ENCODING) == SIGNED:
                    number = subtract(number, field(column, BASE)) // field(column, SCALE)
                store_64(numbers + 8 * n_numbers, number)
                n_numbers += 1
        n_scanned, width = (
            (field(field(column, STATE), 1), 4) if is_sequential else (n_rows, field(column, WIDTH))
        )
        work -= n_scanned * (48 if n_numbers > _FEW_VALUES else 2 * width * n_numbers) >> 5
        work -= 64 * n_numbers
        if work < 0:
            return TOO_MUCH
        n = _candidates(column, n_rows, numbers, n_numbers, zeros, candidates)
        work -= 16 * n
        if n == _CANDIDATES_MAX:
            return TOO_MUCH
        for c in range(n):
            row = load_i32(candidates + 4 * c)
            slot, place, at = _hash_key(segment, columns, n_columns, row) % size, i << ROW_BITS | row, n_found
            while field(table, slot) and not _has_key(segment, columns, n_columns, row, field(table, slot)):
                slot = (slot + 1) % size
            key = field(table, slot)
            while key and at and field(places, at - 1) > place:
                at -= 1
            if key and not (at and field(places, at - 1) == place):
                if n_found == rows_max:
                    return TOO_MUCH
                copy_bytes(places + 8 * at + 8, places + 8 * at, 8 * (n_found - at))
                store_64(places + 8 * at, place)
                n_found += 1
    return n_found


@_helper
def _emit(to: int, head: int, value: int, width: int) -> Any:
    """Write a type byte and a big-endian number, with up to eight spare bytes; return the next address."""
    store_8(to, head)
    store_64(to + 1, swap_bytes(value << (64 - 8 * width & 63)))
    return to + 1 + width


@_helper
def _pack(segments: int, columns: int, first: int, dictionaries: int, places: int, n: int, to: int) -> Any:
    """Write the rows at `places` from column `first` on, and return the next address.

    If `to` is 0, return the bytes of their strings instead.
    """
    n_bytes, n_columns = 0, load_i64(columns)
    for k in range(n):
        place = field(places, k)
        if place < 0:
            continue
        segment, row = field(segments, 8 * (place >> ROW_BITS) + 4), place & _ROW_MASK
        if to:
            to = _emit(to, 0xDD, n_columns - first, 4)
        for j in range(first, n_columns):
            column, form = _column(segment, columns, j), field(columns, 6 * j + 6)
            head, width, start, length = 0xCB if form == FLOAT else 0xD3, 8, 0, 0
            value = _value(column, row) if to or form >= 0 else 0
            if _is_null(column, row):
                head, width = 0xC0, 0
            elif form == BOOLEAN:
                head, width = 0xC2 + (value != 0), 0
            elif form >= 0:
                dictionary = field(dictionaries, 2 * form + 2)
                if not 0 <= value < field(dictionary, N_STRINGS):
                    return STALE
                start = _start(dictionary, value)
                value = length = _start(dictionary, value + 1) - start
                head, width = 0xC6 if field(dictionary, IS_BINARY) else 0xDB, 4
                start += field(dictionary, HEAP)
            n_bytes += length
            if to:
                to = _emit(to, head, value, width)
                to += copy_bytes(to, start, length)
    return to if to else n_bytes


@_kernel(types.uint8[::1])
def read_rows(request: bytes) -> U8:
    """Find and read rows; see `RowReader.read`.

    The request continues with the limits (key columns, whether they are the primary key, rows, nanoseconds of
    scanning, string bytes) and the keys. The key's columns come first. The reply is (status, places, rows).
    """
    tokens = np.empty(2 * len(request), np.int64)
    columns = address_of(tokens) + _TOKEN
    end = _parse(address_of(request), len(request), columns - _TOKEN)
    segments = columns + _TOKEN + _COLUMN * load_i64(columns)
    dictionaries = segments + _TOKEN + _SEGMENT * load_i64(segments)
    limits = dictionaries + _TOKEN * (1 + load_i64(dictionaries))
    keys, n_columns, is_primary = limits + 6 * _TOKEN, field(limits, 2), field(limits, 4)
    n_keys = load_i64(keys)
    if not _are_rows(keys, n_columns, end):
        n = TOO_MUCH
    elif _are_described(columns, segments, dictionaries):
        n = _resolve(keys, n_columns, columns, dictionaries)
    else:
        n = STALE
    n_words = n_keys + (0 if is_primary or n <= 0 else field(limits, 6) + _CANDIDATES_MAX // 2)
    n_zeros = 0 if is_primary or n <= 0 else (1 << 13) + 2 * n_keys + 1
    work = np.empty(n_words + n_zeros + 1, np.int64)
    places = address_of(work)
    for i in range(n_zeros):
        work[n_words + i] = 0
    if is_primary and n >= 0:
        n = _locate_keys(segments, columns, n_columns, keys, places)
    elif n > 0:
        n = _search_keys(segments, columns, limits, keys, places, places + 8 * n_words)
    status = _pack(segments, columns, n_columns, dictionaries, places, n, 0) if n > 0 else n
    if status > field(limits, 10):
        status = TOO_MUCH
    if status < 0:
        n = 0
    reply = np.empty(32 + max(status, 0) + n * (14 + 9 * load_i64(columns)), np.uint8)
    to = _emit(_emit(_emit(address_of(reply), 0x93, 0, 0), 0xD3, min(status, 0), 8), 0xDD, n, 4)
    n_rows = 0
    for i in range(n):
        to = _emit(to, 0xD3, work[i], 8)
        n_rows += work[i] >= 0
    to = _pack(segments, columns, n_columns, dictionaries, places, n, _emit(to, 0xDD, n_rows, 4))
    tokens[0] = work[0] = 0  # Keeps both arrays alive until here.
    return reply[: to - address_of(reply)]


@_helper
def _write_column(segments: int, columns: int, j: int, dictionary: int, places: int, failed: int) -> Any:
    """Write column `j` of all rows, and mark the segments in which a value is left to the caller."""
    n, form, step = load_i64(places), field(columns, 6 * j + 6), _TOKEN * (load_i64(columns) + 1)
    may_add, last, last_at = 1, 0, 0
    for k in range(n):
        index, row = field(places, 2 * k + 2) >> ROW_BITS, field(places, 2 * k + 2) & _ROW_MASK
        column = _column(field(segments, 8 * index + 4), columns, j)
        token = places + _TOKEN * (n + 3 + j) + step * k
        value, tag, is_new = load_i64(token), field(token, 1), row >= field(segments, 8 * index + 6)
        is_null, bits, old = tag == _NULL, field(column, VALID), 0 if is_new else _value(column, row)
        if is_null:
            is_done = bits != 0
        else:
            is_done = tag >= 0 if dictionary else tag == (FLOAT if form == FLOAT else INTEGER)
        if is_done and not is_new:
            if is_null or _is_null(column, row):
                if is_null and _is_null(column, row):
                    continue
            elif _is_string(dictionary, old, value, tag) if dictionary else old == value:
                continue
            is_done = not field(segments, 8 * index + 8)
        if is_done and dictionary and not is_null:
            # After one string without room none is added, so that codes stay in the order of the rows.
            value = _code(dictionary, value, tag, may_add) if field(dictionary, TABLE) else -1
            is_done = value >= 0
            may_add &= is_done
        if is_done and field(column, ENCODING) != SEQUENTIAL:
            is_done = _put(column, row, value, is_null)
        elif is_done and not is_new:
            is_done = is_null or old == value or _put_exception(column, row, value)
        elif is_done and not load_u8(failed + index):
            if not last_at:
                last_at = field(column, STATE)
                last = load_i64(last_at)
            is_done = _append_sequential(column, row, -1 if is_null else value, last)
            last = max(last, value)
        if not is_done:
            store_8(failed + index, 1)
        elif bits:
            bit = 1 << (row & 7)
            store_8(bits + (row >> 3), load_u8(bits + (row >> 3)) & ~bit | (0 if is_null else bit))
    if last_at and not load_u8(failed + (field(places, 2) >> ROW_BITS)):
        store_64(last_at, last)
    return 0


@_kernel(types.int64[::1])
def write_rows(request: bytes) -> I64:
    """Write the values that fit in place; see `RowWriter`.

    The request continues with the places and the rows. New rows must be consecutive and in one segment. The
    reply is the number of new strings or a status, then ``column * n_segments + segment`` for whatever is
    left to the caller.
    """
    tokens = np.empty(2 * len(request), np.int64)
    columns = address_of(tokens) + _TOKEN
    end = _parse(address_of(request), len(request), columns - _TOKEN)
    segments = columns + _TOKEN + _COLUMN * load_i64(columns)
    dictionaries = segments + _TOKEN + _SEGMENT * load_i64(segments)
    places = dictionaries + _TOKEN * (1 + load_i64(dictionaries))
    n, n_columns, n_segments = load_i64(places), load_i64(columns), load_i64(segments)
    rows, status = places + _TOKEN * (n + 1), 0
    if not _are_described(columns, segments, dictionaries):
        status = STALE
    elif not _are_rows(rows, n_columns, end) or load_i64(rows) != n:
        status = TOO_MUCH
    for k in range(0 if status else n):
        index, row = field(places, 2 * k + 2) >> ROW_BITS, field(places, 2 * k + 2) & _ROW_MASK
        if not 0 <= index < n_segments or row >= field(field(segments, 8 * index + 4), CAPACITY):
            status = TOO_MUCH
    reply, n_words = np.empty(1 + (n_columns + 1) * n_segments, np.int64), 1
    failed = address_of(reply) + 8 * (1 + n_columns * n_segments)
    for j in range(0 if status else n_columns):
        form = field(columns, 6 * j + 6)
        dictionary = field(dictionaries, 2 * form + 2) if form >= 0 else 0
        status -= field(dictionary, N_STRINGS) if dictionary else 0
        for i in range(n_segments):
            store_8(failed + i, 0)
        _write_column(segments, columns, j, dictionary, places, failed)
        status += field(dictionary, N_STRINGS) if dictionary else 0
        for i in range(n_segments):
            if load_u8(failed + i):
                reply[n_words] = j * n_segments + i
                n_words += 1
    tokens[0] = reply[0] = status  # Keeps the tokens alive until here.
    return reply[:n_words]


@_helper
def _hash_string(at: int, length: int, key: int) -> Any:
    """See `hashing.hash_keyed`."""
    total, mask = length, 0
    for done in range(0, length, 8):
        mask = add(mask, key)
        total = add(total, _mix(_word(at + done, length - done) ^ mask))
    return total


@_kernel(types.int64[::1])
def hash_rows(request: bytes) -> I64:
    """Return `hash_row` of a seed and each row. The request is (seed, rows); for any other, return none."""
    tokens = np.empty(2 * len(request) + 2, np.int64)  # One to spare.
    first = address_of(tokens)
    end = _parse(address_of(request), len(request), first)
    seed, rows = first + _TOKEN, first + 2 * _TOKEN
    width = load_i64(rows + _TOKEN)
    n = load_i64(rows) if field(seed, 1) == INTEGER and _are_rows(rows, width, end) else 0
    hashes = np.empty(n, np.int64)
    for k in range(n):
        hashed = _mix(add(load_i64(seed), _GOLDEN))
        key = hashed | 1
        for j in range(width):
            token = rows + _TOKEN * (2 + j + k * (width + 1))
            value, tag = load_i64(token), field(token, 1)
            if tag == FLOAT:
                value = _NAN if np.isnan(bits_float(value)) else 0 if bits_float(value) == 0.0 else value
            elif tag >= 0:
                value = _hash_string(value, tag, key)
            hashed = _mix(add(hashed, _NULL_STEP) if tag == _NULL else add(hashed ^ value, _GOLDEN))
        hashes[k] = hashed
    tokens[0] = 0  # Keeps the tokens alive until here.
    return hashes
