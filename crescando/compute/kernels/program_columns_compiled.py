"""The parts of the kernel of `programs` that read stored columns: zones, tests and loads."""

from typing import Any

import numpy as np
from numba import njit, types

from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.addresses import (
    add,
    address_of,
    count_bits,
    float_bits,
    load_i8,
    load_i16,
    load_i32,
    load_i64,
    load_u8,
    load_u16,
    lowest_bit,
    multiply,
    shift_right,
    subtract,
    widen_float,
)
from crescando.compute.kernels.base import I64
from crescando.compute.kernels.jit import OPTIONS, compiled, inlined
from crescando.compute.kernels.program_format import ROW_BITS, ZONE_ROWS
from crescando.compute.kernels.program_loops import (
    INT,
    are_within,
    bit_masks,
    clamped,
    count_from,
    fill,
    halves,
    is_up_to,
    list_bits,
    member_bits,
    scale,
    within_8,
    within_16,
    within_24,
    within_32,
    within_64,
    words,
)
from crescando.compute.kernels.register_loops import STEP, widening
from crescando.compute.kernels.rows import (
    ALIVE,
    BASE,
    BASES,
    CAPACITY,
    COLUMN_WORDS,
    COLUMNS,
    DATA,
    DIVIDED,
    ENCODING,
    EXCEPTION_CODES,
    EXCEPTION_ROWS,
    FLOATING,
    N_COLUMNS,
    SCALE,
    SEQUENTIAL,
    SPARE_BITS,
    STATE,
    UNSIGNED,
    VALID,
    WIDTH,
)

WITH_LOCK: dict[str, Any] = {**OPTIONS, "nogil": False, "cache": True}
"""The options of a kernel that is too short to release the interpreter lock, or must exclude writers."""

OUTSIDE, STRADDLING, INSIDE = range(3)

_ROW_MASK = (1 << ROW_BITS) - 1

_SPARSE_ROWS = 16
"""With more rows for each selected one, many words of a bitmap are empty."""

_SEARCHED_WORDS_MAX = 512
"""A zone that spans more words of a bitmap of members is assumed to have one."""

_COUNTED_MAX, _RECOUNTED_ZONES = 1 << 15, 8
"""A test's counts are halved beyond the first. If most rows pass, it is tried on one zone in so many."""

_SAMPLED_ZONES, _SAMPLED_ROWS = 16, 512

_PAIR: Any = types.UniTuple(INT, 2)  # type: ignore[no-untyped-call]


@inlined
def segment_of(layout: Any, segment: Any) -> Any:
    """Return the address of a segment's descriptor."""
    return layout + 8 * (ops.LAYOUT_WORDS + segment * words(layout)[ops.SEGMENT_WORDS])


@inlined
def _column_of(layout: Any, segment: Any, column: Any) -> Any:
    return segment_of(layout, segment) + 8 * (COLUMNS + COLUMN_WORDS * column)


@njit([INT(INT[::1])], **WITH_LOCK)
def complete_layout(layout: I64) -> int:
    """Replace the address of each count of exceptions by the count, and return the layout's address."""
    at = address_of(layout)
    for segment in range(layout[ops.N_SEGMENTS]):
        for number in range(words(segment_of(at, segment))[N_COLUMNS]):
            column = words(_column_of(at, segment, number))
            if column[ENCODING] == SEQUENTIAL:
                column[STATE] = words(column[STATE])[1]
    return at  # type: ignore[no-any-return]


@inlined
def _load_triple(address: Any) -> Any:
    return load_i8(address + 2) << 16 | load_u16(address)


@inlined
def _first_exception(column: Any, row: Any) -> Any:
    """Return the index of the first exception that does not precede a row."""
    rows, low, high = halves(column[EXCEPTION_ROWS]), 0, column[STATE]
    while low < high:
        middle = low + high >> 1
        low, high = (middle + 1, high) if rows[middle] < row else (low, middle)
    return low


@inlined
def _sequential(column: Any, row: Any, exception: Any) -> Any:
    if exception < column[STATE] and halves(column[EXCEPTION_ROWS])[exception] == row:
        return np.int64(halves(column[EXCEPTION_CODES])[exception])
    return halves(column[BASES])[row >> 6] + count_bits(words(column[DATA])[row >> 6] << (63 - (row & 63)))


@inlined
def _fixed_width(column: Any, row: Any) -> Any:
    encoding, width = column[ENCODING], column[WIDTH]
    at = column[DATA] + width * row
    if width == 1:
        number = load_u8(at) if encoding == UNSIGNED else load_i8(at)
    elif width == 2:
        number = load_i16(at)
    elif width == 3:
        number = _load_triple(at)
    else:
        number = load_i32(at) if width == 4 else load_i64(at)
    if encoding == FLOATING:
        return widen_float(number) if width == 4 else number
    if encoding == DIVIDED:
        return float_bits(number / -column[SCALE])
    spare = column[SPARE_BITS]
    return add(column[BASE], multiply(column[SCALE], number)) << spare >> spare


@compiled(INT(INT, INT))
def _value(described: int, row: int) -> Any:
    """Return one row of a column in any encoding."""
    column = words(described)
    if column[ENCODING] == SEQUENTIAL:
        return _sequential(column, row, _first_exception(column, row))
    return _fixed_width(column, row)


@inlined
def has_value(layout: Any, column: Any, place: Any, value: Any) -> Any:
    """Return whether a column has a value, and not NULL, at a place."""
    described, row = _column_of(layout, place >> ROW_BITS, column), place & _ROW_MASK
    bits = words(described)[VALID]
    return _value(described, row) == value and (not bits or load_u8(bits + (row >> 3)) >> (row & 7) & 1 != 0)


@inlined
def _may_wrap(column: Any) -> Any:
    """Return whether a stored number can stand for a value only by wrapping around in its type."""
    if column[BASE] == 0 and column[SCALE] == 1:
        return False
    reach = abs(np.float64(column[BASE])) + np.float64(column[SCALE]) * 2.0 ** (8 * column[WIDTH] - 1)
    return reach >= 2.0 ** (62 - column[SPARE_BITS])


def _reader(load: Any, width: int, *, is_signed: bool) -> Any:
    """Return a function that reads numbers plus `base` at some places, which may be consecutive."""
    widen = widening(width, is_signed=is_signed)

    def read(into: Any, n: Any, data: Any, base: Any, at: Any, is_run: Any) -> None:
        out, places = words(into), words(at)
        n_whole = n // STEP * STEP if is_run else 0
        widen(into, n_whole, data + width * (places[0] & _ROW_MASK), 0, 0, 0, 0, base)
        for i in range(n_whole, n):
            out[i] = add(load(data + width * (places[i] & _ROW_MASK)), base)

    return inlined(read)


_read_u8, _read_i8 = _reader(load_u8, 1, is_signed=False), _reader(load_i8, 1, is_signed=True)
_read_i16, _read_i24 = _reader(load_i16, 2, is_signed=True), _reader(_load_triple, 3, is_signed=True)
_read_i32, _read_i64 = _reader(load_i32, 4, is_signed=True), _reader(load_i64, 8, is_signed=True)


@inlined
def _read_sequential(into: Any, n: Any, column: Any, at: Any) -> None:
    out, places, rows = words(into), words(at), halves(column[EXCEPTION_ROWS])
    exception, previous = 0, 1 << ROW_BITS
    for i in range(n):
        row = places[i] & _ROW_MASK
        if not previous <= row <= previous + 64:
            exception = _first_exception(column, row)
        while exception < column[STATE] and rows[exception] < row:
            exception += 1
        out[i], previous = _sequential(column, row, exception), row


@compiled(types.void(*[INT] * 5))
def _load_in_segment(into: int, n: int, described: int, at: int, is_run: int) -> None:
    """Load a column at places of one segment. It may overwrite `STEP` more words."""
    out, column = words(into), words(described)
    encoding, width, data = column[ENCODING], column[WIDTH], column[DATA]
    if encoding == SEQUENTIAL:
        _read_sequential(into, n, column, at)
        return
    base = column[BASE] if column[SCALE] == 1 else 0
    if width == 1 and encoding == UNSIGNED:
        _read_u8(into, n, data, base, at, is_run)
    elif width == 1:
        _read_i8(into, n, data, base, at, is_run)
    elif width == 2:
        _read_i16(into, n, data, base, at, is_run)
    elif width == 3:
        _read_i24(into, n, data, base, at, is_run)
    elif width == 4:
        _read_i32(into, n, data, base, at, is_run)
    else:
        _read_i64(into, n, data, base, at, is_run)
    if encoding == DIVIDED:
        divisor = np.float64(-column[SCALE])
        for i in range(n):
            out[i] = float_bits(np.float64(out[i]) / divisor)
    elif encoding == FLOATING:
        for i in range(n if width == 4 else 0):
            out[i] = widen_float(out[i])
    else:
        if column[SCALE] != 1:
            scale(into, n, into, 0, 0, column[SCALE], 0, column[BASE])
        spare = column[SPARE_BITS]
        for i in range(n if spare and _may_wrap(column) else 0):
            out[i] = out[i] << spare >> spare


@inlined
def _are_in_one_segment(at: Any, n: Any, is_source: Any) -> Any:
    first, last = words(at)[0], words(at)[n - 1]
    return first >> ROW_BITS == last >> ROW_BITS and (
        is_source != 0 or are_within(at, n, first & ~_ROW_MASK, _ROW_MASK)
    )


@compiled(types.void(*[INT] * 6))
def load(into: int, n: int, layout: int, column: int, at: int, is_source: int) -> None:
    """Execute `LOAD`. The places of the source ascend within each segment, and do not repeat."""
    out, places = words(into), words(at)
    first, last = places[0], places[n - 1]
    if _are_in_one_segment(at, n, is_source):
        is_run = is_source and last - first == n - 1
        _load_in_segment(into, n, _column_of(layout, first >> ROW_BITS, column), at, is_run)
        return
    n_changes = 0
    for i in range(1, n):
        n_changes += places[i] >> ROW_BITS != places[i - 1] >> ROW_BITS
    if STEP * n_changes > n:  # Looking for runs would mispredict a branch for each row.
        first_column, step = _column_of(layout, 0, column), 8 * words(layout)[ops.SEGMENT_WORDS]
        for i in range(n):
            described, row = first_column + step * (places[i] >> ROW_BITS), places[i] & _ROW_MASK
            is_sequential = words(described)[ENCODING] == SEQUENTIAL
            out[i] = _value(described, row) if is_sequential else _fixed_width(words(described), row)
        return
    start = 0
    while start < n:
        segment, stop = places[start] >> ROW_BITS, start + 1
        while stop < n and places[stop] >> ROW_BITS == segment:
            stop += 1
        _load_in_segment(
            into + 8 * start, stop - start, _column_of(layout, segment, column), at + 8 * start, 0
        )
        start = stop


@compiled(types.void(*[INT] * 6))
def load_validity(into: int, n: int, layout: int, column: int, at: int, is_source: int) -> None:
    """Execute `VALID`."""
    out, places = words(into), words(at)
    first, last = places[0], places[n - 1]
    bits = words(_column_of(layout, first >> ROW_BITS, column))[VALID]
    if not _are_in_one_segment(at, n, is_source):
        for i in range(n):
            bits, row = words(_column_of(layout, places[i] >> ROW_BITS, column))[VALID], places[i] & _ROW_MASK
            out[i] = -(load_u8(bits + (row >> 3)) >> (row & 7) & 1) if bits else -1
    elif bits:
        n_whole = n // STEP * STEP if is_source and last - first == n - 1 and first % STEP == 0 else 0
        bit_masks(into, n_whole, bits + ((first & _ROW_MASK) >> 3), 0, 0, 0, 0, 0)
        for i in range(n_whole, n):
            row = places[i] & _ROW_MASK
            out[i] = -(load_u8(bits + (row >> 3)) >> (row & 7) & 1)
    else:
        fill(into, n, 0, 0, 0, 0, 0, -1)


@inlined
def _ends_of(test: Any, segment: Any) -> Any:
    return words(test[ops.ZONES] + 8 * ops.ENDS_WORDS * segment)


@compiled(INT(INT, INT, INT))
def first_candidate(tests: int, n_tests: int, segment: int) -> int:
    """Return the first zone that the bounds of its whole segment do not exclude."""
    for number in range(n_tests):
        test = words(tests + 8 * ops.TEST_WORDS * number)
        if test[ops.ZONES] and not test[ops.IS_ALTERNATIVE]:
            own = _ends_of(test, segment)
            if test[ops.HIGH] < own[ops.LEAST_END] or test[ops.LOW] > own[ops.GREATEST_END]:
                return own[ops.N_ZONES]  # type: ignore[no-any-return]
    return 0


@inlined
def _may_have_member(test: Any, least: Any, greatest: Any) -> Any:
    first, last = least - test[ops.LOW] >> 6, greatest - test[ops.LOW] >> 6
    if last - first > _SEARCHED_WORDS_MAX:
        return True
    while first <= last and not words(test[ops.MEMBERS])[first]:
        first += 1
    return first <= last


@inlined
def _relation(test: Any, segment: Any, zone: Any) -> Any:
    """Return where a zone lies relative to the interval of a test."""
    low, high = test[ops.LOW], test[ops.HIGH]
    if low > high:
        return OUTSIDE
    own = _ends_of(test, segment)
    if not test[ops.ZONES] or zone >= own[ops.N_ZONES]:
        return STRADDLING
    # Deep ends are far apart in memory, so this saves two cache misses.
    depth = own[ops.ENDS_DEPTH]
    if depth > 1 and not test[ops.MEMBERS] and low <= own[ops.LEAST_END] and own[ops.GREATEST_END] <= high:
        return INSIDE
    ends = words(own[ops.ENDS] + 16 * depth * zone)
    if high < ends[0] or low > ends[2 * depth - 1]:
        return OUTSIDE
    if test[ops.MEMBERS] and not _may_have_member(test, max(ends[0], low), min(ends[2 * depth - 1], high)):
        return OUTSIDE
    if low <= ends[0] and ends[2 * depth - 1] <= high:
        return INSIDE
    # The ends list all keys outside the core, which lies between the two in the middle.
    if low <= ends[depth] and high >= ends[depth - 1]:
        return STRADDLING
    first, end = 0, 2 * depth - 1
    while first < end:
        middle = first + end >> 1
        first, end = (middle + 1, end) if ends[middle] < low else (first, middle)
    return STRADDLING if ends[first] <= high else OUTSIDE


@compiled(types.boolean(*[INT] * 4))
def may_match(tests: int, n_tests: int, segment: int, zone: int) -> bool:
    """Return whether the bounds of a zone allow rows that pass all tests."""
    n_alternatives = n_excluded = 0
    for number in range(n_tests):
        test = words(tests + 8 * ops.TEST_WORDS * number)
        is_outside = _relation(test, segment, zone) == OUTSIDE
        if is_outside and not test[ops.IS_ALTERNATIVE]:
            return False
        n_alternatives += test[ops.IS_ALTERNATIVE]
        n_excluded += is_outside
    return not n_alternatives or n_excluded < n_alternatives


def _tester(within: Any, width: int) -> Any:
    def test(selected: Any, n_words: Any, data: Any, low: Any, span: Any) -> None:
        for i in range(n_words):
            if selected[i]:
                selected[i] &= within(data + 64 * width * i, low, span)

    return inlined(test)


_test_8, _test_16, _test_24 = _tester(within_8, 1), _tester(within_16, 2), _tester(within_24, 3)
_test_32, _test_64 = _tester(within_32, 4), _tester(within_64, 8)


@inlined
def _stored_interval(column: Any, low: Any, high: Any) -> Any:
    """Return the interval of the stored numbers whose values lie in an interval."""
    if column[WIDTH] == 8:
        return low, high
    half, base, factor = 1 << 8 * column[WIDTH] - 1, column[BASE], column[SCALE]
    least, greatest = (0, 255) if column[ENCODING] == UNSIGNED else (-half, half - 1)
    low, high = max(low, base + factor * least), min(high, base + factor * greatest)
    if low > high:
        return 1, 0
    return -((base - low) // factor), (high - base) // factor


@inlined
def _apply_test(selected: Any, described: Any, first: Any, n_rows: Any, low: Any, high: Any) -> None:
    column, n_words = words(described), n_rows >> 6
    if column[ENCODING] == SEQUENTIAL or _may_wrap(column):
        n_words = 0
    else:
        least, greatest = _stored_interval(column, low, high)
        width, span = column[WIDTH], subtract(greatest, least)
        data = column[DATA] + width * first
        if least > greatest:
            for i in range(n_words):
                selected[i] = 0
        elif width == 1:
            _test_8(selected, n_words, data, least, span)
        elif width == 2:
            _test_16(selected, n_words, data, least, span)
        elif width == 3:
            _test_24(selected, n_words, data, least, span)
        elif width == 4:
            _test_32(selected, n_words, data, least, span)
        else:
            _test_64(selected, n_words, data, least, span)
    for row in range(64 * n_words, n_rows):
        if selected[row >> 6] >> (row & 63) & 1 and not low <= _value(described, first + row) <= high:
            selected[row >> 6] &= ~(1 << (row & 63))


@compiled(INT(*[INT] * 7))
def select(layout: int, tests: int, n_tests: int, segment: int, zone: int, n_rows: int, into: int) -> int:
    """Mark the live rows among the first of a zone that pass the tests; return the number of steps taken.

    If there are alternatives, `into` needs room for two further bitmaps.
    """
    live, first, n_words, n_steps = words(into), zone * ZONE_ROWS, n_rows + 63 >> 6, 0
    own, accepted, has_alternatives = words(into + ZONE_ROWS // 8), words(into + ZONE_ROWS // 4), False
    for i in range(n_words):
        live[i] = shift_right(-1, max(64 * i + 64 - n_rows, 0))
    for number in range(n_tests):
        test = words(tests + 8 * ops.TEST_WORDS * number)
        if test[ops.COLUMN] == ops.NO_COLUMN:
            continue
        selected = own if test[ops.IS_ALTERNATIVE] else live
        for i in range(n_words if test[ops.IS_ALTERNATIVE] else 0):
            own[i], accepted[i] = live[i], accepted[i] if has_alternatives else 0
        described, relation = _column_of(layout, segment, test[ops.COLUMN]), _relation(test, segment, zone)
        if relation == OUTSIDE:
            for i in range(n_words):
                selected[i] = 0
        elif relation == STRADDLING and not test[ops.MEMBERS]:
            _apply_test(selected, described, first, n_rows, test[ops.LOW], test[ops.HIGH])
            n_steps += 1
        bits = words(described)[VALID]
        if bits:
            for i in range(n_rows >> 6):
                selected[i] &= load_i64(bits + (first >> 3) + 8 * i)
            for row in range(n_rows & ~63, n_rows):
                if not load_u8(bits + (first + row >> 3)) >> (row & 7) & 1:
                    selected[row >> 6] &= ~(1 << (row & 63))
            n_steps += 1
        for i in range(n_words if test[ops.IS_ALTERNATIVE] else 0):
            accepted[i] |= own[i]
            has_alternatives = True
    for i in range(n_words if has_alternatives else 0):
        live[i] &= accepted[i]
    alive = words(segment_of(layout, segment))[ALIVE]
    if alive:
        _test_8(live, n_rows >> 6, alive + first, 1, 0)
        for row in range(n_rows & ~63, n_rows):
            if not load_u8(alive + first + row):
                live[row >> 6] &= ~(1 << (row & 63))
        n_steps += 1
    return n_steps


def _key_tester(width: int, *, is_signed: bool) -> Any:
    members = member_bits(width, is_signed=is_signed)

    def test(selected: Any, data: Any, low: Any, last: Any, bitmap: Any) -> None:
        for i in range(ZONE_ROWS // 64):
            if selected[i]:
                selected[i] &= members(data + 64 * width * i, low, last, bitmap)

    return inlined(test)


_keys_u8, _keys_i8, _keys_i16 = (_key_tester(x, is_signed=y) for x, y in ((1, False), (1, True), (2, True)))
_keys_i24, _keys_i32 = _key_tester(3, is_signed=True), _key_tester(4, is_signed=True)


@inlined
def _test_stored_keys(selected: Any, column: Any, first: Any, test: Any) -> Any:
    """Test a whole zone in its stored form, if possible. A key may pass for one with its low bits."""
    width, encoding = column[WIDTH], column[ENCODING]
    if encoding > UNSIGNED or width > 4 or column[SCALE] != 1 or _may_wrap(column):
        return False
    data, low = column[DATA] + width * (first & _ROW_MASK), subtract(test[ops.LOW], column[BASE])
    last, bitmap = test[ops.HIGH] - test[ops.LOW] + 1, test[ops.MEMBERS]
    if encoding == UNSIGNED:
        _keys_u8(selected, data, low, last, bitmap)
    elif width == 1:
        _keys_i8(selected, data, low, last, bitmap)
    elif width == 2:
        _keys_i16(selected, data, low, last, bitmap)
    elif width == 3:
        _keys_i24(selected, data, low, last, bitmap)
    else:
        _keys_i32(selected, data, low, last, bitmap)
    return True


@inlined
def _has_bit(bitmap: Any, offset: Any) -> Any:
    return bitmap[offset >> 6] >> (offset & 63) & 1


@inlined
def _count_selected(selected: Any, n_words: Any) -> Any:
    n_selected = 0
    for i in range(n_words):
        n_selected += count_bits(selected[i])
    return n_selected


@inlined
def _list_selected(into: Any, marked: Any, first: Any, n_rows: Any, n_selected: Any) -> None:
    if n_selected == n_rows:
        count_from(into, n_rows, 0, 0, 0, 0, 0, first)
        return
    n, selected = 0, words(marked)
    if _SPARSE_ROWS * n_selected > n_rows:
        for i in range(n_rows + 63 >> 6):
            n = list_bits(into, n, selected[i], first + 64 * i)
        return
    # Visiting only the words with a bit avoids a mispredicted branch for each of the others.
    used = ~within_64(marked, 0, 0) & shift_right(-1, 64 - (n_rows + 63 >> 6))
    while used:
        n = list_bits(into, n, selected[lowest_bit(used)], first + 64 * lowest_bit(used))
        used &= subtract(used, 1)


@compiled(INT(*[INT] * 8))
def list_members(
    into: int, layout: int, tests: int, n_tests: int, first: int, n_rows: int, marked: int, scratch: int
) -> int:
    """List the marked places from `first` on that are among the members of all tests; return their number.

    While many are left, a test reads the whole zone. Otherwise it decodes the listed rows into `scratch`.
    """
    selected, places, keys, n_words = words(marked), words(into), words(scratch), n_rows + 63 >> 6
    n_left, is_listed = _count_selected(selected, n_words), False
    for number in range(n_tests):
        test, n_before = words(tests + 8 * ops.TEST_WORDS * number), n_left
        is_useless = 4 * test[ops.N_PASSED] > 3 * test[ops.N_TESTED] + ZONE_ROWS
        if not (n_left and test[ops.MEMBERS]) or (is_useless and first // ZONE_ROWS % _RECOUNTED_ZONES):
            continue
        described = _column_of(layout, first >> ROW_BITS, test[ops.COLUMN])
        low, last, members = test[ops.LOW], test[ops.HIGH] - test[ops.LOW] + 1, words(test[ops.MEMBERS])
        is_dense = 4 * n_left > n_rows and n_rows == ZONE_ROWS and not is_listed
        if is_dense and _test_stored_keys(selected, words(described), first, test):
            n_left = _count_selected(selected, n_words)
        else:
            if not is_listed:
                _list_selected(into, marked, first, n_rows, n_left)
            _load_in_segment(scratch, n_left, described, into, n_left == n_rows)
            is_listed, n_left = True, 0
            for i in range(n_before):
                places[n_left] = places[i]
                n_left += _has_bit(members, clamped(subtract(keys[i], low), last))
        shift = np.int64(test[ops.N_TESTED] > _COUNTED_MAX)
        test[ops.N_TESTED] = (test[ops.N_TESTED] >> shift) + n_before
        test[ops.N_PASSED] = (test[ops.N_PASSED] >> shift) + n_left
    if n_left and not is_listed:
        _list_selected(into, marked, first, n_rows, n_left)
    return n_left  # type: ignore[no-any-return]


@inlined
def rows_of(layout: Any, segment: Any) -> Any:
    """Return the number of a segment's rows, with its tombstones."""
    return words(segment_of(layout, segment))[CAPACITY]


@inlined
def has_tombstones(layout: Any, segment: Any) -> Any:
    """Return whether a segment may have deleted rows."""
    return words(segment_of(layout, segment))[ALIVE] != 0


@inlined
def is_live(layout: Any, segment: Any, row: Any) -> Any:
    """Return whether a segment has a row that is not deleted."""
    described = words(segment_of(layout, segment))
    return is_up_to(row, described[CAPACITY] - 1) and (
        not described[ALIVE] or load_u8(described[ALIVE] + row)
    )


@njit([_PAIR(INT, INT[::1])], **WITH_LOCK)
def estimate(layout: int, tests: I64) -> tuple[int, int]:
    """Return the rows in the zones that some tests select, and about how many of them pass."""
    at, n_tests, n_rows, n_zones = address_of(tests), len(tests) // ops.TEST_WORDS, 0, 0
    selected = np.empty(ZONE_ROWS // 64, np.int64)
    n_sampled = n_passed = n_seen = 0
    for is_sampling in range(2):
        step = max(n_zones // _SAMPLED_ZONES, 1)
        for segment in range(words(layout)[ops.N_SEGMENTS]):
            start = first_candidate(at, n_tests, segment) * ZONE_ROWS
            for first in range(start, rows_of(layout, segment), ZONE_ROWS):
                if not may_match(at, n_tests, segment, first // ZONE_ROWS):
                    continue
                size = min(rows_of(layout, segment) - first, ZONE_ROWS)
                if not is_sampling:
                    n_rows, n_zones = n_rows + size, n_zones + 1
                    continue
                if n_seen % step == 0:
                    size = min(size, _SAMPLED_ROWS) if step > 1 else size
                    select(layout, at, n_tests, segment, first // ZONE_ROWS, size, address_of(selected))
                    for i in range(size + 63 >> 6):
                        n_passed += count_bits(selected[i])
                    n_sampled += size
                n_seen += 1
    return n_rows, n_rows * (2 * n_passed + 1) // (2 * n_sampled + 1)
