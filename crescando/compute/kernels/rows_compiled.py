"""Kernels that find, read, write and hash whole rows; see `crescando.compute.kernels.rows`.

A request is a MessagePack array. For a table it starts with these items:

1. The columns, as (index in the descriptor, form) each.
2. The segments, as (descriptor, row count, whether existing rows are guarded against writes) each.
3. The descriptors of the dictionaries.

`parse_tokens` turns a request into *tokens* of two words: a value and a tag. The tag of a string is its
length, and its value is its address. The kernels keep the GIL: they are brief, and no thread can free an
array meanwhile.
"""

from typing import Any

import numpy as np
from numba import types

from crescando.compute.kernels.addresses import (
    add,
    address_of,
    bits_float,
    copy_bytes,
    count_bits,
    field,
    float_bits,
    load_i8,
    load_i16,
    load_i32,
    load_i64,
    load_u8,
    load_u16,
    load_u32,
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
from crescando.compute.kernels.requests import helper, request_kernel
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

TOKEN, COLUMN_BYTES, SEGMENT_BYTES = 16, 3 * 16, 4 * 16
"""The bytes of one token, and of the tokens of a request's column and segment."""


@helper
def _word(at: int, n_bytes: int) -> Any:
    """Load up to eight bytes as a little-endian word."""
    if n_bytes >= 8:
        return load_i64(at)
    word = 0
    while n_bytes > 0:
        n_bytes -= 1
        word = word << 8 | load_u8(at + n_bytes)
    return word


@helper
def parse_tokens(at: int, n_bytes: int, to: int) -> Any:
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
        to += TOKEN
    return to


@helper
def _are_rows(rows: int, width: int, end: int) -> Any:
    """Return whether the tokens from `rows` to `end` are an array of arrays of `width` values."""
    step = TOKEN * (width + 1)
    if rows + TOKEN + load_i64(rows) * step != end:
        return False
    at = rows + TOKEN
    while at < end and load_i64(at) == width and field(at, 1) == _ARRAY:
        at += step
    return at == end


@helper
def are_described(columns: int, segments: int, dictionaries: int) -> Any:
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


@helper
def column_of(segment: int, columns: int, j: int) -> Any:
    return segment + 8 * (COLUMNS + COLUMN_WORDS * field(columns, 6 * j + 4))


@helper
def row_is_null(column: int, row: int) -> Any:
    bits = field(column, VALID)
    return bits != 0 and not load_u8(bits + (row >> 3)) >> (row & 7) & 1


@helper
def row_is_dead(segment: int, row: int) -> Any:
    return field(segment, ALIVE) != 0 and load_u8(field(segment, ALIVE) + row) == 0


@helper
def sequential_code(column: int, row: int) -> Any:
    """Decode a sequential code, ignoring exceptions."""
    bits = field(field(column, DATA), row >> 6) << 63 - (row & 63)
    return load_i32(field(column, BASES) + 4 * (row >> 6)) + count_bits(bits)


@helper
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


@helper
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


@helper
def value_at(column: int, row: int) -> Any:
    """Return an integer, a dictionary code or the bits of a float64."""
    encoding, width = field(column, ENCODING), field(column, WIDTH)
    if encoding == SEQUENTIAL:
        at = _exception(column, row)
        return sequential_code(column, row) if at < 0 else load_i32(field(column, EXCEPTION_CODES) + 4 * at)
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


@helper
def _put(column: int, row: int, value: int, is_null: int) -> Any:
    """Store the inverse of `value_at` in a column of fixed width; return whether it fits."""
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


@helper
def _append_sequential(column: int, row: int, code: int, last: int) -> Any:
    """Append a code (-1 for NULL) after the highest one, `last`; return False if it is an exception."""
    at, is_new = field(column, DATA) + 8 * (row >> 6), np.int64(code > last)
    if not row & 63:
        store_32(field(column, BASES) + 4 * (row >> 6), code - 1 if is_new else last)
    store_64(at, load_i64(at) & ~(-1 << (row & 63)) | is_new << (row & 63))
    return code < 0 or sequential_code(column, row) == code


@helper
def _mix(word: int) -> Any:
    word = multiply(word ^ shift_right(word, 30), _MIX_1)
    word = multiply(word ^ shift_right(word, 27), _MIX_2)
    return word ^ shift_right(word, 31)


@helper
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


@helper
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


@helper
def code_of(dictionary: int, at: int, length: int, may_add: int) -> Any:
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


@helper
def _hash_key(segment: int, columns: int, n_columns: int, row: int) -> Any:
    """Return `locator.hash_key` of a row; without a segment, that of the tokens of the key at `row`."""
    state = 0
    for j in range(n_columns):
        word = value_at(column_of(segment, columns, j), row) if segment else field(row, 2 * j + 2)
        state = multiply(state ^ word, _GOLDEN)
        state ^= shift_right(state, 32)
    return shift_right(multiply(state, _GOLDEN), 40)


@helper
def _has_key(segment: int, columns: int, n_columns: int, row: int, key: int) -> Any:
    for j in range(n_columns):
        column = column_of(segment, columns, j)
        if value_at(column, row) != field(key, 2 * j + 2) or row_is_null(column, row):
            return False
    return not row_is_dead(segment, row)


@helper
def _resolve(keys: int, n_columns: int, columns: int, dictionaries: int) -> Any:
    """Replace strings by codes, and each key's own value by its hash or, if no row can have it, by -1.

    Return 0 or `STALE`.
    """
    for i in range(load_i64(keys)):
        key, is_possible = keys + TOKEN * (1 + i * (n_columns + 1)), True
        for j in range(n_columns):
            at, form = key + TOKEN * (j + 1), field(columns, 6 * j + 6)
            if field(at, 1) >= 0 and form >= 0:
                dictionary = field(dictionaries, 2 * form + 2)
                if not field(dictionary, TABLE):
                    return STALE
                is_possible &= store_64(at, code_of(dictionary, load_i64(at), field(at, 1), 0)) >= 0
            else:
                is_possible &= field(at, 1) == INTEGER
        store_64(key, _hash_key(0, columns, n_columns, key) if is_possible else -1)
    return 0


@helper
def _index_tail(segment: int, n_rows: int, columns: int, n_columns: int) -> Any:
    """Add new rows to the tail's hash table, whose first entry counts the rows; see `Locator.describe`."""
    slots, mask, n_built = field(segment, SLOTS), field(segment, SLOT_MASK), field(segment, N_BUILT)
    for row in range(n_built + load_i32(slots), n_rows):
        slot = _hash_key(segment, columns, n_columns, row) & mask
        while load_i32(slots + 4 + 4 * slot) and not row_is_dead(segment, load_i32(slots + 4 + 4 * slot) - 1):
            slot = slot + 1 & mask
        if not row_is_dead(segment, row):
            store_32(slots + 4 + 4 * slot, row + 1)
        store_32(slots, row + 1 - n_built)
    return 0


@helper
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


@helper
def _locate_keys(segments: int, columns: int, n_columns: int, keys: int, places: int) -> Any:
    """Write the place of each primary key, or -1. Return their number, or `STALE`."""
    for i in range(load_i64(segments)):
        segment, n_rows = field(segments, 8 * i + 4), field(segments, 8 * i + 6)
        if n_rows > field(segment, KEYED_ROWS):
            return STALE
        _index_tail(segment, n_rows, columns, n_columns)
    for k in range(load_i64(keys)):
        key, i, row = keys + TOKEN * (1 + k * (n_columns + 1)), load_i64(segments), -1
        while i and row < 0 and load_i64(key) >= 0:
            i -= 1
            row = _locate(field(segments, 8 * i + 4), columns, n_columns, key)
        store_64(places + 8 * k, -1 if row < 0 else i << ROW_BITS | row)
    return load_i64(keys)


@helper
def emit(to: int, head: int, value: int, width: int) -> Any:
    """Write a type byte and a big-endian number, with up to eight spare bytes; return the next address."""
    store_8(to, head)
    store_64(to + 1, swap_bytes(value << (64 - 8 * width & 63)))
    return to + 1 + width


@helper
def pack_rows(
    segments: int, columns: int, first: int, dictionaries: int, places: int, n: int, to: int
) -> Any:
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
            to = emit(to, 0xDD, n_columns - first, 4)
        for j in range(first, n_columns):
            column, form = column_of(segment, columns, j), field(columns, 6 * j + 6)
            head, width, start, length = 0xCB if form == FLOAT else 0xD3, 8, 0, 0
            value = value_at(column, row) if to or form >= 0 else 0
            if row_is_null(column, row):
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
                to = emit(to, head, value, width)
                to += copy_bytes(to, start, length)
    return to if to else n_bytes


@request_kernel(types.uint8[::1])
def read_rows(request: bytes) -> U8:
    """Find rows by their primary keys, and read them; see `RowReader.read`.

    The request continues with the number of key columns and the most string bytes, and then the keys. The
    key's columns come first. The reply is (status, places, rows).
    """
    tokens = np.empty(2 * len(request), np.int64)
    columns = address_of(tokens) + TOKEN
    end = parse_tokens(address_of(request), len(request), columns - TOKEN)
    segments = columns + TOKEN + COLUMN_BYTES * load_i64(columns)
    dictionaries = segments + TOKEN + SEGMENT_BYTES * load_i64(segments)
    limits = dictionaries + TOKEN * (1 + load_i64(dictionaries))
    keys, n_columns = limits + 3 * TOKEN, field(limits, 2)
    if not _are_rows(keys, n_columns, end):
        n = TOO_MUCH
    elif are_described(columns, segments, dictionaries):
        n = _resolve(keys, n_columns, columns, dictionaries)
    else:
        n = STALE
    work = np.empty(load_i64(keys) + 1, np.int64)
    places = address_of(work)
    if n >= 0:
        n = _locate_keys(segments, columns, n_columns, keys, places)
    status = pack_rows(segments, columns, n_columns, dictionaries, places, n, 0) if n > 0 else n
    if status > field(limits, 4):
        status = TOO_MUCH
    if status < 0:
        n = 0
    reply = np.empty(32 + max(status, 0) + n * (14 + 9 * load_i64(columns)), np.uint8)
    to = emit(emit(emit(address_of(reply), 0x93, 0, 0), 0xD3, min(status, 0), 8), 0xDD, n, 4)
    n_rows = 0
    for i in range(n):
        to = emit(to, 0xD3, work[i], 8)
        n_rows += work[i] >= 0
    to = pack_rows(segments, columns, n_columns, dictionaries, places, n, emit(to, 0xDD, n_rows, 4))
    tokens[0] = work[0] = 0  # Keeps both arrays alive until here.
    return reply[: to - address_of(reply)]


@helper
def _write_column(segments: int, columns: int, j: int, dictionary: int, places: int, failed: int) -> Any:
    """Write column `j` of all rows, and mark the segments in which a value is left to the caller."""
    n, form, step = load_i64(places), field(columns, 6 * j + 6), TOKEN * (load_i64(columns) + 1)
    may_add, last, last_at = 1, 0, 0
    for k in range(n):
        index, row = field(places, 2 * k + 2) >> ROW_BITS, field(places, 2 * k + 2) & _ROW_MASK
        column = column_of(field(segments, 8 * index + 4), columns, j)
        token = places + TOKEN * (n + 3 + j) + step * k
        value, tag, is_new = load_i64(token), field(token, 1), row >= field(segments, 8 * index + 6)
        is_null, bits, old = tag == _NULL, field(column, VALID), 0 if is_new else value_at(column, row)
        if is_null:
            is_done = bits != 0
        else:
            is_done = tag >= 0 if dictionary else tag == (FLOAT if form == FLOAT else INTEGER)
        if is_done and not is_new:
            if is_null or row_is_null(column, row):
                if is_null and row_is_null(column, row):
                    continue
            elif _is_string(dictionary, old, value, tag) if dictionary else old == value:
                continue
            is_done = not field(segments, 8 * index + 8)
        if is_done and dictionary and not is_null:
            # After one string without room none is added, so that codes stay in the order of the rows.
            value = code_of(dictionary, value, tag, may_add) if field(dictionary, TABLE) else -1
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


@request_kernel(types.int64[::1])
def write_rows(request: bytes) -> I64:
    """Write the values that fit in place; see `RowWriter`.

    The request continues with the places and the rows. New rows must be consecutive and in one segment. The
    reply is the number of new strings or a status, then ``column * n_segments + segment`` for whatever is
    left to the caller.
    """
    tokens = np.empty(2 * len(request), np.int64)
    columns = address_of(tokens) + TOKEN
    end = parse_tokens(address_of(request), len(request), columns - TOKEN)
    segments = columns + TOKEN + COLUMN_BYTES * load_i64(columns)
    dictionaries = segments + TOKEN + SEGMENT_BYTES * load_i64(segments)
    places = dictionaries + TOKEN * (1 + load_i64(dictionaries))
    n, n_columns, n_segments = load_i64(places), load_i64(columns), load_i64(segments)
    rows, status = places + TOKEN * (n + 1), 0
    if not are_described(columns, segments, dictionaries):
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


@helper
def _hash_string(at: int, length: int, key: int) -> Any:
    """See `hashing.hash_keyed`."""
    total, mask = length, 0
    for done in range(0, length, 8):
        mask = add(mask, key)
        total = add(total, _mix(_word(at + done, length - done) ^ mask))
    return total


@request_kernel(types.int64[::1])
def hash_rows(request: bytes) -> I64:
    """Return `hash_row` of a seed and each row. The request is (seed, rows); for any other, return none."""
    tokens = np.empty(2 * len(request) + 2, np.int64)  # One to spare.
    first = address_of(tokens)
    end = parse_tokens(address_of(request), len(request), first)
    seed, rows = first + TOKEN, first + 2 * TOKEN
    width = load_i64(rows + TOKEN)
    n = load_i64(rows) if field(seed, 1) == INTEGER and _are_rows(rows, width, end) else 0
    hashes = np.empty(n, np.int64)
    for k in range(n):
        hashed = _mix(add(load_i64(seed), _GOLDEN))
        key = hashed | 1
        for j in range(width):
            token = rows + TOKEN * (2 + j + k * (width + 1))
            value, tag = load_i64(token), field(token, 1)
            if tag == FLOAT:
                value = _NAN if np.isnan(bits_float(value)) else 0 if bits_float(value) == 0.0 else value
            elif tag >= 0:
                value = _hash_string(value, tag, key)
            hashed = _mix(add(hashed, _NULL_STEP) if tag == _NULL else add(hashed ^ value, _GOLDEN))
        hashes[k] = hashed
    tokens[0] = 0  # Keeps the tokens alive until here.
    return hashes
