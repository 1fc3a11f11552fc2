"""The kernel that finds rows through the indexes of their segments; see `crescando.compute.kernels.lookups`.

The first test of a request is its *lead*. In each segment, an index or a scan of the lead's column proposes
candidates, on which all tests are then evaluated. A candidate may thus be wrong, or be proposed twice.
"""

from typing import Any

import numpy as np
from numba import types

from crescando.compute.kernels.addresses import (
    VECTOR,
    address_of,
    bits_float,
    copy_bytes,
    equal_bytes,
    field,
    load_i32,
    load_i64,
    load_u8,
    load_u16,
    load_u32,
    lowest_bit,
    multiply,
    shift_right,
    store_8,
    store_32,
    store_64,
    subtract,
)
from crescando.compute.kernels.base import U8
from crescando.compute.kernels.comparing import NAN_KEY
from crescando.compute.kernels.lookups import (
    ANY,
    BEHIND,
    CANDIDATE_NS,
    COMPUTED,
    DESCENDING,
    ENTRIES,
    ENTRY_ROW_BITS,
    FENCE_SHIFT,
    FENCES,
    FINGERPRINT_FACTOR,
    FINGERPRINT_SHIFT,
    N_COVERED,
    N_ENTRIES,
    N_KEYED,
    N_RUNS,
    NULLS,
    NULLS_FIRST,
    POINTS,
    RANGE,
    RUN_WORDS,
    RUNS,
    UNINDEXED,
)
from crescando.compute.kernels.requests import helper, request_kernel
from crescando.compute.kernels.rows import (
    BASE,
    DATA,
    ENCODING,
    EXCEPTION_CODES,
    EXCEPTION_ROWS,
    FLOAT,
    INTEGER,
    ROW_BITS,
    SCALE,
    SEQUENTIAL,
    SIGNED,
    STALE,
    STATE,
    TABLE,
    TOO_MUCH,
    WIDTH,
)
from crescando.compute.kernels.rows_compiled import (
    COLUMN_BYTES,
    SEGMENT_BYTES,
    TOKEN,
    are_described,
    code_of,
    column_of,
    emit,
    pack_rows,
    parse_tokens,
    row_is_dead,
    row_is_null,
    sequential_code,
    value_at,
)

_FEW_VALUES = 6
"""A column is compared with each of up to this many values; more are tested in a bitmap."""

_CANDIDATES_MAX = 1 << 12
"""A search gives up if this many rows of one segment may match."""

_KEY_MIN, _KEY_MAX = -(1 << 63), (1 << 63) - 1
_ENTRY_ROW_MASK = (1 << ENTRY_ROW_BITS) - 1
_BITMAP_BYTES = 1 << 16

_AHEAD = 48
"""The candidates whose values are loaded together."""

# The state of a search. `_KINDS`, `_SORTS` and `_TESTS` are the addresses of arrays of tokens.
_COLUMNS, _KINDS, _SORTS, _ROWS_MAX, _BEHIND_MAX, _FOLLOWS_ORDER = range(6)
_SCAN_NS, _CANDIDATE_NS, _N_SCANNED, _SCRATCH, _IS_BITMAP_CLEAR = range(6, 11)
_TESTS, _N_WANTED, _MATCHES, _N_MATCHES, _SEGMENT, _NUMBER, _N_ROWS, _LOADED, _STATE_WORDS = range(11, 20)

_MATCH = 24
"""The bytes of a match: its two sort keys and its place. Matches are kept in that order."""


@helper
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


@helper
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
            low, high = (middle + 1, high) if sequential_code(column, middle) < code else (low, middle)
        while low < n_rows and n < _CANDIDATES_MAX and sequential_code(column, low) == code:
            store_32(to + 4 * n, low)
            low, n = low + 1, n + 1
    return n


@helper
def _set(search: int, word: int, value: int) -> Any:
    return store_64(search + 8 * word, value)


@helper
def _after(array: int) -> Any:
    """Return the address of the token that follows a flat array."""
    return array + TOKEN * (1 + load_i64(array))


@helper
def _item(array: int, i: int) -> Any:
    return field(array, 2 * i + 2)


@helper
def _count_below(keys: int, step: int, n: int, key: int) -> Any:
    """Return how many of `n` ascending keys, which are `step` bytes apart, are less than a key."""
    low = 0
    while low < n:
        middle = low + n >> 1
        low, n = (middle + 1, n) if load_i64(keys + step * middle) < key else (low, middle)
    return low


@helper
def _sort_points(test: int, dictionary: int) -> Any:
    """Turn the values of a test into ascending distinct keys, whose number replaces the array's tag."""
    n = 0
    for i in range(load_i64(test)):
        key, tag = _item(test, i), field(test, 2 * i + 3)
        if tag >= 0 and dictionary:
            key = code_of(dictionary, key, tag, 0)
            tag = INTEGER if key >= 0 else tag
        at = _count_below(test + TOKEN, TOKEN, n, key)
        if tag == INTEGER and not (at < n and _item(test, at) == key):
            copy_bytes(test + TOKEN * (at + 2), test + TOKEN * (at + 1), TOKEN * (n - at))
            store_64(test + TOKEN * (at + 1), key)
            n += 1
    return store_64(test + 8, n)


@helper
def _prepare_tests(search: int, dictionaries: int) -> Any:
    """Return whether a row can pass the tests of an operation, or `STALE`."""
    test, kinds, is_possible = field(search, _TESTS), field(search, _KINDS), True
    for j in range(load_i64(kinds)):
        if _item(kinds, j) == RANGE:
            is_possible &= _item(test, 0) <= _item(test, 1)
        elif _item(kinds, j) in (POINTS, COMPUTED):
            form = field(field(search, _COLUMNS), 6 * j + 6)
            dictionary = _item(dictionaries, form) if form >= 0 and _item(kinds, j) == POINTS else 0
            if dictionary and not field(dictionary, TABLE):
                return STALE
            is_possible &= _sort_points(test, dictionary) > 0
        test = _after(test)
    return 1 if is_possible else 0


@helper
def _order_key(search: int, j: int, column: int, row: int) -> Any:
    """Return `sort_keys.order_keys` of column j of the request."""
    value = value_at(column, row)
    if field(field(search, _COLUMNS), 6 * j + 6) != FLOAT:
        return value
    if np.isnan(bits_float(value)):
        return NAN_KEY
    return 0 if bits_float(value) == 0.0 else value ^ value >> 63 & _KEY_MAX


@helper
def _passes(search: int, j: int, test: int, row: int) -> Any:
    kind = _item(field(search, _KINDS), j)
    if kind in (COMPUTED, ANY):
        return True
    column = column_of(field(search, _SEGMENT), field(search, _COLUMNS), j)
    if kind == NULLS:
        return row_is_null(column, row)
    key = _order_key(search, j, column, row)
    if kind == RANGE:
        is_wanted = _item(test, 0) <= key <= _item(test, 1)
    else:
        at = _count_below(test + TOKEN, TOKEN, field(test, 1), key)
        is_wanted = at < field(test, 1) and _item(test, at) == key
    return is_wanted and not row_is_null(column, row)


@helper
def _sort_key(search: int, number: int, row: int) -> Any:
    """Return a row's key in the direction of a sort. NULL shares its key with the least or greatest value."""
    sorts = field(search, _SORTS)
    if number >= load_i64(sorts):
        return 0
    j, flags = load_i64(field(search, _KINDS)) + number, _item(sorts, number)
    column = column_of(field(search, _SEGMENT), field(search, _COLUMNS), j)
    if row_is_null(column, row):
        return _KEY_MIN if flags & NULLS_FIRST else _KEY_MAX
    key = _order_key(search, j, column, row)
    return ~key if flags & DESCENDING else key


@helper
def _compared(match: int, first: int, second: int) -> Any:
    """Return the sign of the difference between a match's sort keys and two others."""
    if load_i64(match) != first:
        return 1 if load_i64(match) > first else -1
    return 0 if field(match, 1) == second else 1 if field(match, 1) > second else -1


@helper
def _last_wanted(search: int) -> Any:
    """Return the address of the last match that is wanted, or 0 while there are fewer."""
    if field(search, _N_MATCHES) < field(search, _N_WANTED):
        return 0
    return field(search, _MATCHES) + _MATCH * (field(search, _N_WANTED) - 1)


@helper
def _add_match(search: int, row: int) -> Any:
    """Insert a row among the wanted matches and their ties; return False if those become too many."""
    first = _sort_key(search, 0, row)
    # The first key cannot tell NULL from an extreme value, so the second must not decide between them.
    second = 0 if first in (_KEY_MIN, _KEY_MAX) else _sort_key(search, 1, row)
    last, matches, n = _last_wanted(search), field(search, _MATCHES), field(search, _N_MATCHES)
    if last and _compared(last, first, second) < 0:
        return True
    place, at, high = field(search, _NUMBER) << ROW_BITS | row, 0, n
    while at < high:
        middle = at + high >> 1
        sign = _compared(matches + _MATCH * middle, first, second)
        if sign == 0 and field(matches + _MATCH * middle, 2) == place:
            return True
        is_earlier = sign < 0 or (sign == 0 and field(matches + _MATCH * middle, 2) < place)
        at, high = (middle + 1, high) if is_earlier else (at, middle)
    match = matches + _MATCH * at
    copy_bytes(match + _MATCH, match, _MATCH * (n - at))
    store_64(match, first)
    store_64(match + 8, second)
    store_64(match + 16, place)
    n = _set(search, _N_MATCHES, n + 1)
    last = _last_wanted(search)
    while last and _compared(matches + _MATCH * (n - 1), load_i64(last), field(last, 1)) > 0:
        n -= 1
    return _set(search, _N_MATCHES, n) <= field(search, _ROWS_MAX)


@helper
def _consider(search: int, row: int) -> Any:
    """Test a candidate of the current segment; return False if the search must give up."""
    if _set(search, _CANDIDATE_NS, field(search, _CANDIDATE_NS) - CANDIDATE_NS) < 0:
        return False
    if row >= field(search, _N_ROWS):
        return True
    # The lead comes last, since it rarely fails.
    test = field(search, _TESTS)
    for j in range(1, load_i64(field(search, _KINDS))):
        test = _after(test)
        if not _passes(search, j, test, row):
            return True
    if not _passes(search, 0, field(search, _TESTS), row) or row_is_dead(field(search, _SEGMENT), row):
        return True
    return _add_match(search, row)


@helper
def _entries_below(run: int, key: int) -> Any:
    """Return a number of a run's first entries, after which no key is less than the given one."""
    shift = field(run, FENCE_SHIFT)
    n_fences = field(run, N_KEYED) + (1 << shift) - 1 >> shift
    return min(_count_below(field(run, FENCES), 8, n_fences, key) << shift, field(run, N_KEYED))


@helper
def _is_complete(search: int, first: int) -> Any:
    """Return whether no row is wanted whose first sort key is at least the given one."""
    last = _last_wanted(search)
    return last != 0 and load_i64(last) < first


@helper
def _load_ahead(search: int, entries: int, start: int, stop: int) -> Any:
    """Read the value that each of some candidates is first tested by, so that the cache misses overlap."""
    j = 1 if load_i64(field(search, _KINDS)) > 1 else 0
    column, total = column_of(field(search, _SEGMENT), field(search, _COLUMNS), j), 0
    if field(column, ENCODING) != SEQUENTIAL:
        data, width, last = field(column, DATA), field(column, WIDTH), field(search, _N_ROWS) - 1
        for at in range(start, stop):
            total += load_u8(data + width * min(load_u32(entries + 4 * at) & _ENTRY_ROW_MASK, last))
    return _set(search, _LOADED, total)


@helper
def _search_interval(search: int, run: int, low: int, high: int) -> Any:
    """Consider the entries of a run that may have keys in an interval; return False to give up."""
    shift, entries, fences = field(run, FENCE_SHIFT), field(run, ENTRIES), field(run, FENCES)
    start = max(_entries_below(run, low) - 1, 0) >> shift << shift
    stop = field(run, N_KEYED) if high == _KEY_MAX else _entries_below(run, high + 1)
    follows_order = field(search, _FOLLOWS_ORDER)
    if not follows_order and (stop - start) * CANDIDATE_NS > field(search, _CANDIDATE_NS):
        return False
    is_backward = follows_order and _item(field(search, _SORTS), 0) & DESCENDING
    fingerprint = shift_right(multiply(low, FINGERPRINT_FACTOR), FINGERPRINT_SHIFT)
    for step in range(stop - start):
        at = stop - 1 - step if is_backward else start + step
        if step % _AHEAD == 0 and stop - start > _AHEAD:
            first = max(at + 1 - _AHEAD, start) if is_backward else at
            _load_ahead(search, entries, first, min(first + _AHEAD, stop))
        entry = load_u32(entries + 4 * at)
        if low == high and entry >> ENTRY_ROW_BITS != fingerprint:
            continue
        if not _consider(search, entry & _ENTRY_ROW_MASK):
            return False
        if follows_order and at >> shift << shift == at:
            fence = field(fences, at >> shift)
            if _is_complete(search, ~fence if is_backward else fence):
                break
    return True


@helper
def _search_nulls(search: int, run: int) -> Any:
    for at in range(field(run, N_KEYED), field(run, N_ENTRIES)):
        if not _consider(search, load_u32(field(run, ENTRIES) + 4 * at) & _ENTRY_ROW_MASK):
            return False
    return True


@helper
def _search_run(search: int, run: int) -> Any:
    test, kind = field(search, _TESTS), _item(field(search, _KINDS), 0)
    if kind == RANGE:
        return _search_interval(search, run, _item(test, 0), _item(test, 1))
    if kind == NULLS:
        return _search_nulls(search, run)
    if kind == ANY:
        if not _search_interval(search, run, _KEY_MIN, _KEY_MAX):
            return False
        null_key = _KEY_MIN if _item(field(search, _SORTS), 0) & NULLS_FIRST else _KEY_MAX
        return _is_complete(search, null_key) or _search_nulls(search, run)
    i = 0
    while i < field(test, 1) and _search_interval(search, run, _item(test, i), _item(test, i)):
        i += 1
    return i == field(test, 1)


@helper
def _scan_points(search: int) -> Any:
    """Search the lead's column of a segment without an index. Return 0 or a status."""
    test, n_rows = field(search, _TESTS), field(search, _N_ROWS)
    column, n_keys = column_of(field(search, _SEGMENT), field(search, _COLUMNS), 0), field(test, 1)
    if field(column, ENCODING) == SEQUENTIAL:
        n_scanned, width = field(field(column, STATE), 1), 4
    else:
        n_scanned, width = n_rows, field(column, WIDTH)
        _set(search, _N_SCANNED, field(search, _N_SCANNED) + n_rows)
    work = (n_scanned * (48 if n_keys > _FEW_VALUES else 2 * width * n_keys) >> 5) + 64 * n_keys
    if _set(search, _SCAN_NS, field(search, _SCAN_NS) - work) < 0:
        return UNINDEXED
    bitmap = field(search, _SCRATCH)
    candidates, numbers = bitmap + _BITMAP_BYTES, bitmap + _BITMAP_BYTES + 4 * _CANDIDATES_MAX
    if n_scanned and not field(search, _IS_BITMAP_CLEAR):
        for at in range(bitmap, bitmap + _BITMAP_BYTES, 8):
            store_64(at, 0)
        _set(search, _IS_BITMAP_CLEAR, 1)
    for k in range(n_keys):
        number = _item(test, k)
        if field(column, ENCODING) == SIGNED:
            number = subtract(number, field(column, BASE)) // field(column, SCALE)
        store_64(numbers + 8 * k, number)
    n = _candidates(column, n_rows, numbers, n_keys, bitmap, candidates)
    if n == _CANDIDATES_MAX:
        return TOO_MUCH
    for k in range(n):
        if not _consider(search, load_i32(candidates + 4 * k)):
            return TOO_MUCH
    return 0


@helper
def _search_segment(search: int, index: int) -> Any:
    """Return 0 or a status. `index` is an array of a descriptor, or 0, and the rows that have changed."""
    words, n_changed, n_rows = _item(index, 0), load_i64(index) - 1, field(search, _N_ROWS)
    if not words and _item(field(search, _KINDS), 0) == POINTS:
        return _scan_points(search)
    n_covered = field(words, N_COVERED) if words else 0
    if n_rows - n_covered + n_changed > field(search, _BEHIND_MAX):
        return BEHIND if words else UNINDEXED
    for number in range(N_RUNS if words else 0):
        if not _search_run(search, words + 8 * (RUNS + RUN_WORDS * number)):
            return TOO_MUCH
    for k in range(n_changed + max(n_rows - n_covered, 0)):
        if not _consider(search, _item(index, 1 + k) if k < n_changed else n_covered + k - n_changed):
            return TOO_MUCH
    return 0


@helper
def _search(search: int, segments: int, dictionaries: int, indexes: int) -> Any:
    """Find the matches of one operation, and return their number or a status."""
    _set(search, _N_MATCHES, 0)
    status, index = _prepare_tests(search, dictionaries), indexes + TOKEN
    if status <= 0 or not field(search, _N_WANTED):
        return min(status, 0)
    for number in range(load_i64(segments)):
        _set(search, _NUMBER, number)
        _set(search, _SEGMENT, field(segments, 8 * number + 4))
        _set(search, _N_ROWS, field(segments, 8 * number + 6))
        status = _search_segment(search, index)
        if status < 0:
            return status
        index = _after(index)
    return field(search, _N_MATCHES)


@helper
def _search_all(search: int, segments: int, dictionaries: int, indexes: int, operations: int, to: int) -> Any:
    """Write the number of matches of each operation, and then their places. Return the total or a status."""
    n_operations, n_places = load_i64(operations), 0
    operation = operations + TOKEN
    for number in range(n_operations):
        _set(search, _N_WANTED, _item(operation, 0))
        operation = _set(search, _TESTS, operation + 2 * TOKEN)
        n = _search(search, segments, dictionaries, indexes)
        if n < 0 or n_places + n > field(search, _ROWS_MAX):
            return n if n < 0 else TOO_MUCH
        store_64(to + 8 * number, n)
        for k in range(n):
            store_64(to + 8 * (n_operations + n_places + k), field(field(search, _MATCHES), 3 * k + 2))
        n_places += n
        for _ in range(load_i64(field(search, _KINDS))):
            operation = _after(operation)
    return n_places


@helper
def _emit_words(to: int, words: int, n: int) -> Any:
    to = emit(to, 0xDD, n, 4)
    for i in range(n):
        to = emit(to, 0xD3, field(words, i), 8)
    return to


@request_kernel(types.uint8[::1])
def search_rows(request: bytes) -> U8:
    """Find and read rows; see `RowSearch.find`.

    The columns are those of the tests, of the sort keys and of the outputs. After the dictionaries come:

    1. The kinds of the tests, and the flags of the sort keys.
    2. The most string bytes, the most rows that an index may lack, and whether the index has the sort order.
    3. The most matches, and the most nanoseconds for scans and for candidates.
    4. The index of each segment, as its descriptor followed by its changed rows.
    5. The operations, each as the number of wanted rows followed by the values of each test.

    The reply is (status, scanned rows, number of matches of each operation, places, rows).
    """
    tokens = np.empty(2 * len(request), np.int64)
    columns = address_of(tokens) + TOKEN
    status = TOO_MUCH if parse_tokens(address_of(request), len(request), columns - TOKEN) < 0 else 0
    segments = columns + TOKEN + COLUMN_BYTES * load_i64(columns)
    dictionaries = segments + TOKEN + SEGMENT_BYTES * load_i64(segments)
    kinds = _after(dictionaries)
    sorts = _after(kinds)
    settings = _after(sorts)
    limits = _after(settings)
    indexes = _after(limits)
    operations = indexes + TOKEN
    for _ in range(load_i64(indexes)):
        operations = _after(operations)
    n_operations, rows_max = 0 if status else load_i64(operations), _item(limits, 0)
    n_scratch_words = (_BITMAP_BYTES + 4 * _CANDIDATES_MAX) // 8 + len(request)
    work = np.empty(_STATE_WORDS + n_operations + 4 * (rows_max + 1) + n_scratch_words, np.int64)
    search = address_of(work)
    counts = search + 8 * _STATE_WORDS
    places = counts + 8 * n_operations
    work[_COLUMNS], work[_KINDS], work[_SORTS], work[_ROWS_MAX] = columns, kinds, sorts, rows_max
    work[_BEHIND_MAX], work[_FOLLOWS_ORDER] = _item(settings, 1), _item(settings, 2)
    work[_SCAN_NS], work[_CANDIDATE_NS] = _item(limits, 1), _item(limits, 2)
    work[_N_SCANNED], work[_IS_BITMAP_CLEAR] = 0, 0
    work[_MATCHES], work[_SCRATCH] = places + 8 * (rows_max + 1), places + 32 * (rows_max + 1)
    if not (status or are_described(columns, segments, dictionaries)):
        status = STALE
    n = status or _search_all(search, segments, dictionaries, indexes, operations, counts)
    first_output = load_i64(kinds) + load_i64(sorts)
    status = pack_rows(segments, columns, first_output, dictionaries, places, n, 0) if n > 0 else n
    if status > _item(settings, 0):
        status = TOO_MUCH
    if status < 0:
        n = n_operations = 0
    reply = np.empty(64 + max(status, 0) + 9 * n_operations + n * (14 + 9 * load_i64(columns)), np.uint8)
    to = emit(emit(emit(address_of(reply), 0x95, 0, 0), 0xD3, min(status, 0), 8), 0xD3, work[_N_SCANNED], 8)
    to = _emit_words(_emit_words(to, counts, n_operations), places, n)
    to = pack_rows(segments, columns, first_output, dictionaries, places, n, emit(to, 0xDD, n, 4))
    tokens[0] = work[0] = 0  # Keeps both arrays alive until here.
    return reply[: to - address_of(reply)]
