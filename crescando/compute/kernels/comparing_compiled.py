"""The numba versions of `crescando.compute.kernels.comparing`.

Columns are passed by address, so one signature serves every combination of encodings. The Python
wrappers keep the arrays alive, and no load reaches beyond the requested rows.
"""

from collections.abc import Callable, Iterator
from itertools import zip_longest
from typing import Any

import numpy as np
from llvmlite import ir
from numba import njit, types
from numba.extending import intrinsic

from crescando.compute.kernels.base import I64, U64
from crescando.compute.kernels.comparing import (
    COMPARE,
    DEPTH_MAX,
    HAS_BIT,
    IS_NULL,
    NAN_KEY,
    NOT_NULL,
    OR_BEGIN,
    OR_END,
    OR_NEXT,
    OUTSIDE,
    Columns,
)
from crescando.compute.kernels.jit import inlined
from crescando.compute.kernels.simd import count_bits
from crescando.compute.kernels.zones import BlockZones
from crescando.compute.kernels.zones_compiled import may_overlap

_CHUNK = 64 * 64
"""Rows that all operations test before the next ones are loaded, so that they stay in the cache."""

_N_FIELDS = 10
_ADDRESS, _WIDTH, _MINIMUM, _BASE, _SCALE, _VALID, _FIRST, _ENDS, _N_ZONES, _N_ENDS = range(_N_FIELDS)
"""The fields of a column descriptor. `_MINIMUM` is the smallest representable number."""

_NONE, _SOME, _EVERY = range(3)
"""Which of the representable numbers pass a test."""

_OPTIONS: dict[str, Any] = {"cache": True, "nogil": True, "error_model": "numpy"}
_intrinsic: Callable[[Any], Any] = intrinsic
_ONE, _ALL = np.uint64(1), ~np.uint64(0)
_NO_BITMAPS: U64 = np.zeros((0, 0), np.uint64)
_NO_ZONES = BlockZones((), 0, 0)
_INDEX, _WORD = ir.IntType(32), ir.IntType(64)


def _load(builder: Any, address: Any, kind: Any) -> Any:
    return builder.load(builder.inttoptr(address, kind.as_pointer()), align=1)


def _shuffle(builder: Any, vector: Any, lanes: list[int]) -> Any:
    return builder.shuffle_vector(vector, vector, ir.Constant(ir.VectorType(_INDEX, len(lanes)), lanes))


def _loader(width: int) -> Any:
    """Return an intrinsic that loads a signed integer of `width` bytes."""

    def load(context: Any, address: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            return builder.sext(_load(builder, arguments[0], ir.IntType(8 * width)), _WORD)

        return types.int64(types.int64), generate

    return intrinsic(load)


@_intrinsic
def _store(context: Any, address: Any, word: Any) -> Any:
    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        builder.store(arguments[1], builder.inttoptr(arguments[0], _WORD.as_pointer()))

    return types.void(types.int64, types.uint64), generate


def _float_keys(builder: Any, floats: Any, kind: Any) -> Any:
    """Emit `float_keys` of a float or a vector of them; `kind` is the matching integer type."""
    floats = builder.fadd(floats, floats.type(0.0))
    bits = builder.bitcast(floats, kind)
    keys = builder.xor(bits, builder.lshr(builder.ashr(bits, kind(63)), kind(1)))
    return builder.select(builder.fcmp_unordered("uno", floats, floats), kind(NAN_KEY), keys)


@_intrinsic
def _float_key(context: Any, number: Any) -> Any:
    def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
        return _float_keys(builder, builder.bitcast(arguments[0], ir.DoubleType()), _WORD)

    return types.int64(number), generate


def _tester(width: int, mode: str = "integers") -> Any:
    """Return an intrinsic that tests ``0 <= number - low <= span`` for 64 numbers, with one result bit each.

    In mode "floats" it tests their keys, and in mode "bits" it tests ``number & low != span``.
    """
    item = ir.IntType(32 if width == 3 else 8 * width)
    n = 512 // item.width
    vector = ir.VectorType(item, n)

    def test(context: Any, address: Any, low: Any, span: Any) -> Any:
        def generate(target: Any, builder: Any, signature: Any, arguments: Any) -> Any:
            blank, word = ir.Constant(vector, ir.Undefined), _WORD(0)
            lows, spans = (
                _shuffle(
                    builder, builder.insert_element(blank, builder.trunc(each, item), _INDEX(0)), [0] * n
                )
                for each in arguments[1:]
            )
            for lane in range(0, 64, n):
                at = builder.add(arguments[0], _WORD(lane * width))
                if width == 3:
                    # Load a whole register. The last load starts early, so that it stays in bounds.
                    back = n if lane + n == 64 else 0
                    packed = _load(builder, builder.sub(at, _WORD(back)), ir.VectorType(ir.IntType(8), 64))
                    lanes = [back + 3 * i + j for i in range(n) for j in (0, 0, 1, 2)]
                    padded = _shuffle(builder, packed, lanes)
                    numbers = builder.ashr(builder.bitcast(padded, vector), ir.Constant(vector, [8] * n))
                elif mode == "floats":
                    numbers = _float_keys(
                        builder, _load(builder, at, ir.VectorType(ir.DoubleType(), n)), vector
                    )
                else:
                    numbers = _load(builder, at, vector)
                if mode == "bits":
                    hits = builder.icmp_unsigned("!=", builder.and_(numbers, lows), spans)
                else:
                    hits = builder.icmp_unsigned("<=", builder.sub(numbers, lows), spans)
                bits = builder.zext(builder.bitcast(hits, ir.IntType(n)), _WORD)
                word = builder.or_(word, builder.shl(bits, _WORD(lane)))
            return word

        return types.uint64(types.int64, types.int64, types.int64), generate

    return intrinsic(test)


_load1, _load2, _load3, _load4, _load8 = map(_loader, (1, 2, 3, 4, 8))
_test1, _test2, _test3, _test4, _test8 = map(_tester, (1, 2, 3, 4, 8))
_test_floats, _test_bits = _tester(8, "floats"), _tester(4, "bits")


@njit("int64(int64, int64, int64)", **_OPTIONS)
def _number(address: int, width: int, minimum: int) -> Any:
    if width == 1:
        return _load1(address) if minimum else _load1(address) & 255
    if width == 2:
        return _load2(address)
    if width == 3:
        return _load3(address)
    return _load4(address) if width == 4 else _load8(address)


@njit("int64(int64, int64, int64)", **_OPTIONS)
def _key(number: int, base: int, scale: int) -> Any:
    if scale > 0:
        return base + scale * number
    return _float_key(number / -scale) if scale else _float_key(number)


@njit("boolean(int64, int64)", **_OPTIONS)
def _is_valid(valid: int, row: int) -> Any:
    return valid == 0 or (_load1(valid + (row >> 3)) >> (row & 7)) & 1 != 0


@njit("int64(int64[:, ::1], int64[::1], int64[:, ::1], int64[::1], int64[::1])", **_OPTIONS)
def _verify(columns: I64, starts: I64, table: I64, rows: I64, operations: I64) -> int:
    """Move the matching pairs to the front and return their number."""
    n_kept = 0
    for pair in range(rows.size):
        row, operation, passes = rows[pair], operations[pair], True
        for at in range(starts[operation], starts[operation + 1]):
            c = table[at, 0]
            width = columns[c, _WIDTH]
            if width:
                number = _number(columns[c, _ADDRESS] + row * width, width, columns[c, _MINIMUM])
                key = _key(number, columns[c, _BASE], columns[c, _SCALE])
                passes = (table[at, 1] <= key) & (key <= table[at, 2])
                passes = passes and _is_valid(columns[c, _VALID], columns[c, _FIRST] + row)
                if not passes:
                    break
        rows[n_kept], operations[n_kept] = row, operation
        n_kept += passes
    return n_kept


@njit("int64(int64, int64, int64, int64)", **_OPTIONS)
def _first_above(key: int, low: int, high: int, scale: int) -> int:
    """Return the first number in ``low:high`` whose scaled float has a greater key, or `high`."""
    while low < high:
        middle = (low + high) >> 1
        if _key(middle, 0, scale) > key:
            high = middle
        else:
            low = middle + 1
    return low


@njit("UniTuple(int64, 3)(int64, int64, int64, int64, int64, int64, int64)", **_OPTIONS)
def _encode(low: int, high: int, kind: int, width: int, minimum: int, base: int, scale: int) -> Any:
    """Convert a test of keys to one of stored numbers: a verdict, and `low` and `span` for a tester."""
    if kind == HAS_BIT:
        return _SOME, 1 << low, high << low
    maximum = ~minimum if minimum else 255
    if scale < 0 and low <= high:
        low = _first_above(low - 1, minimum, maximum + 1, scale) if low > -NAN_KEY else minimum
        high = _first_above(high, minimum, maximum + 1, scale) - 1
    elif scale > 0 and width < 8:
        low, high = max(low, base + scale * minimum), min(high, base + scale * maximum)
        if low <= high:
            low, high = -((base - low) // scale), (high - base) // scale
    if low > high:
        return _EVERY if kind == OUTSIDE else _NONE, 0, 0
    if low == minimum and high == maximum:
        return _NONE if kind == OUTSIDE else _EVERY, 0, 0
    span = np.uint64(high) - np.uint64(low)
    if kind == OUTSIDE:  # The complement is an interval that wraps around.
        return _SOME, np.int64(np.uint64(high) + _ONE), np.int64(~span - _ONE)
    return _SOME, low, np.int64(span)


@njit("uint64(uint64)", **_OPTIONS)
def _lowest_bit(word: Any) -> Any:
    return count_bits(~word & (word - _ONE))


@njit(inline="always")
def _filter(
    test: Any, width: int, address: int, last: int, low: int, span: int, words: Any, live: Any
) -> Any:
    """Clear the bits of the rows that fail a comparison; `live` and the result flag the nonzero words.

    No store address depends on a comparison, because later loads may have to wait for it.
    """
    kept = np.uint64(0)
    if count_bits(live) > min(16 * width, 63) and last >= _CHUNK - 64:
        for i in range(64):
            words[i] &= test(address + 64 * i * width, low, span)
        kept = ~_test8(np.int64(words.ctypes.data), 0, 0)
    else:
        todo = live
        while todo:
            j = _lowest_bit(todo)
            offset: Any = 64 * np.int64(j)
            words[j] &= test(address + min(offset, last) * width, low, span)
            kept |= np.uint64(words[j] != 0) << j
            todo &= todo - _ONE
    return kept


@njit("uint64(int64, int64, int64, boolean, int64, uint64)", **_OPTIONS)
def _filter_nulls(valid: int, first: int, last: int, keeps_nulls: bool, words: int, live: Any) -> Any:
    """Keep the NULL rows of a chunk, or the others; `words` is an address. See `_filter`."""
    kept, flip = np.uint64(0), _ALL if keeps_nulls else np.uint64(0)
    if count_bits(live) > 8 and first & 7 == 0 and last >= _CHUNK - 64:
        for at in range(0, _CHUNK // 8, 8):
            _store(
                words + at,
                np.uint64(_load8(words + at)) & (np.uint64(_load8(valid + (first >> 3) + at)) ^ flip),
            )
        return ~_test8(words, 0, 0)
    while live:
        j = _lowest_bit(live)
        offset: Any = np.int64(j)
        row = first + min(64 * offset, last)
        if row < 0:  # The bitmap begins inside this word.
            not_null = np.uint64(0)
            for bit in range(-row, 64):
                not_null |= np.uint64(_is_valid(valid, row + bit)) << np.uint64(bit)
        else:
            not_null = np.uint64(_load8(valid + (row >> 3))) >> np.uint64(row & 7)
            if row & 7:
                not_null |= np.uint64(_load1(valid + (row >> 3) + 8)) << np.uint64(64 - (row & 7))
        word = np.uint64(_load8(words + 8 * offset)) & (not_null ^ flip)
        _store(words + 8 * offset, word)
        kept |= np.uint64(word != 0) << j
        live &= live - _ONE
    return kept


@inlined
def _zone_verdict(ends: int, n_ends: int, first: int, last: int, low: int, high: int) -> Any:
    """Return which keys of the zones from `first` to `last` lie in an interval; `ends` is an address."""
    are_inside, overlaps = True, False
    for zone in range(first, last + 1):
        address = ends + 8 * n_ends * zone
        are_inside = are_inside and low <= _load8(address) and _load8(address + 8 * n_ends - 8) <= high
        overlaps = overlaps or are_inside or may_overlap(address, n_ends, low, high)
    return _EVERY if are_inside else _SOME if overlaps else _NONE


@njit(
    "UniTuple(int64, 2)(int64[:, ::1], int64, int64[::1], int64[:, ::1], int64[::1], int64, int64[:, ::1],"
    " uint64[:, ::1], uint64[:, ::1], int64, int64)",
    **_OPTIONS,
)
def _sweep(
    columns: I64,
    n_rows: int,
    starts: I64,
    table: I64,
    operations: I64,
    cursor: int,
    pairs: I64,
    among: U64,
    bitmaps: U64,
    first_row: int,
    zone_rows: int,
) -> tuple[int, int]:
    """Fill `pairs`; return their number, and the cursor to resume from or -1.

    If `bitmaps` has rows, fill these instead, and add their populations to ``pairs[0]``. `zone_rows` is 0
    if no column has zones.
    """
    # For each instruction, the results of `_encode`, and the verdict on the current chunk.
    tests = np.empty((table.shape[0], 4), np.int64)
    for operation in operations:
        for at in range(starts[operation], starts[operation + 1]):
            c, kind = table[at, 0], table[at, 3]
            if kind <= HAS_BIT and columns[c, _WIDTH]:
                tests[at, 0], tests[at, 1], tests[at, 2] = _encode(
                    table[at, 1],
                    table[at, 2],
                    kind,
                    columns[c, _WIDTH],
                    columns[c, _MINIMUM],
                    columns[c, _BASE],
                    columns[c, _SCALE],
                )
                tests[at, 3] = tests[at, 0]
    words = np.empty(64, np.uint64)
    # For each open union: the rows that entered it, and those that its finished branches kept.
    unions = np.empty((DEPTH_MAX, 128), np.uint64)
    words_at: Any = np.int64(words.ctypes.data)
    n_pairs, resume = 0, cursor % operations.size
    for start in range(cursor // operations.size * _CHUNK, n_rows, _CHUNK):
        n_words = (min(n_rows - start, _CHUNK) + 63) // 64
        # The last word overlaps its predecessor rather than reading past the end.
        last = n_rows - 64 - start
        overlap = np.uint64(max(64 * (n_words - 1) - last, 0))
        first_zone = (first_row + start) // max(zone_rows, 1)
        last_zone = (first_row + min(start + _CHUNK, n_rows) - 1) // max(zone_rows, 1)
        for position in range(resume, operations.size):
            if bitmaps.shape[0] == 0 and n_pairs + _CHUNK > pairs.shape[1]:
                return n_pairs, start // _CHUNK * operations.size + position
            operation, live, depth = operations[position], _ALL >> np.uint64(64 - n_words), 0
            for at in range(starts[operation], starts[operation + 1] if zone_rows else 0):
                c, kind = table[at, 0], table[at, 3]
                depth += (kind == OR_BEGIN) - (kind == OR_END)
                if kind < HAS_BIT and columns[c, _N_ZONES]:
                    verdict = tests[at, 0]
                    if verdict == _SOME and last_zone < columns[c, _N_ZONES]:
                        verdict = _zone_verdict(
                            columns[c, _ENDS],
                            columns[c, _N_ENDS],
                            first_zone,
                            last_zone,
                            table[at, 1],
                            table[at, 2],
                        )
                        verdict = _EVERY - verdict if kind == OUTSIDE else verdict
                    tests[at, 3] = verdict
                    if verdict == _NONE and depth == 0:
                        live = np.uint64(0)
            if live == 0:
                for i in range(n_words if bitmaps.shape[0] else 0):
                    bitmaps[np.uint64(position), np.uint64(start // 64 + i)] = 0
                continue
            for i in range(64):
                words[i] = _ALL if i < n_words else np.uint64(0)
            if among.shape[0]:
                for i in range(n_words):
                    words[i] = among[np.uint64(min(position, among.shape[0] - 1)), np.uint64(start // 64 + i)]
            words[n_words - 1] <<= overlap
            for at in range(starts[operation], starts[operation + 1]):
                c, kind = table[at, 0], table[at, 3]
                if kind >= OR_BEGIN:
                    depth += kind == OR_BEGIN
                    top = np.uint64(depth - 1)
                    if kind == OR_BEGIN:
                        for i in range(64):
                            unions[top, i], unions[top, 64 + i] = words[i], 0
                    elif kind == OR_NEXT:
                        for i in range(64):
                            unions[top, 64 + i] |= words[i]
                            words[i] = unions[top, i]
                    else:
                        for i in range(64):
                            words[i] |= unions[top, 64 + i]
                    depth -= kind == OR_END
                    live = ~_test8(words_at, 0, 0)
                    continue
                address, width, minimum = columns[c, _ADDRESS], columns[c, _WIDTH], columns[c, _MINIMUM]
                if width == 0 or live == 0:
                    continue
                address += start * width
                verdict, low, span = tests[at, 3], tests[at, 1], tests[at, 2]
                if kind in (IS_NULL, NOT_NULL):
                    verdict = _NONE if kind == IS_NULL and columns[c, _VALID] == 0 else _EVERY
                    if columns[c, _VALID]:
                        first = columns[c, _FIRST] + start
                        live = _filter_nulls(columns[c, _VALID], first, last, kind == IS_NULL, words_at, live)
                if verdict == _EVERY:
                    continue
                if verdict == _NONE:
                    live = np.uint64(0)
                    for i in range(64):
                        words[i] = 0
                elif n_rows < 64:
                    word = np.uint64(0)
                    for row in range(n_rows):
                        number = _number(address + row * width, width, minimum)
                        number = number if columns[c, _SCALE] else _float_key(number)
                        hit = np.uint64(number) - np.uint64(low) <= np.uint64(span)
                        hit = number & low != span if kind == HAS_BIT else hit
                        word |= np.uint64(hit) << np.uint64(64 - n_rows + row)
                    words[0] &= word
                    live = np.uint64(words[0] != 0)
                elif width == 1:
                    live = _filter(_test1, 1, address, last, low, span, words, live)
                elif width == 2:
                    live = _filter(_test2, 2, address, last, low, span, words, live)
                elif width == 3:
                    live = _filter(_test3, 3, address, last, low, span, words, live)
                elif kind == HAS_BIT:
                    live = _filter(_test_bits, 4, address, last, low, span, words, live)
                elif width == 4:
                    live = _filter(_test4, 4, address, last, low, span, words, live)
                elif columns[c, _SCALE]:
                    live = _filter(_test8, 8, address, last, low, span, words, live)
                else:
                    live = _filter(_test_floats, 8, address, last, low, span, words, live)
            # By now few words are left to check for NULL.
            for at in range(starts[operation], starts[operation + 1] if live else 0):
                c = table[at, 0]
                if table[at, 3] == COMPARE and columns[c, _VALID]:
                    live = _filter_nulls(
                        columns[c, _VALID], columns[c, _FIRST] + start, last, False, words_at, live
                    )
            if bitmaps.shape[0]:
                words[n_words - 1] >>= overlap
                count = np.uint64(0)
                for i in range(n_words):
                    bitmaps[np.uint64(position), np.uint64(start // 64 + i)] = words[i]
                    count += count_bits(words[i])
                pairs[0, position] += np.int64(count)
                continue
            while live:
                j = _lowest_bit(live)
                offset: Any = 64 * np.int64(j)
                row, word = start + min(offset, last), words[j]
                live &= live - _ONE
                while word:
                    pairs[0, n_pairs] = row + np.int64(_lowest_bit(word))
                    pairs[1, n_pairs] = operation
                    n_pairs += 1
                    word &= word - _ONE
        resume = 0
    return n_pairs, -1


def _describe(columns: Columns, zones: BlockZones) -> I64:
    fields: list[int] = []
    for column, ends in zip_longest(columns, zones.ends):
        if column is None:
            fields += [0] * _N_FIELDS
            continue
        numbers, base, scale, valid, first = column
        width = numbers.itemsize if numbers.ndim == 1 else 3
        minimum = 0 if width == 1 and numbers.dtype.kind == "u" else -1 << 8 * width - 1
        nulls = 0 if valid is None else valid.ctypes.data
        fields += numbers.ctypes.data + first * width, width, minimum, base, scale, nulls, first
        fields += (0, 0, 0) if ends is None else (ends.ctypes.data, *ends.shape)
    return np.array(fields, np.int64).reshape(-1, _N_FIELDS)


def sweep(
    columns: Columns,
    n_rows: int,
    starts: I64,
    table: I64,
    operations: I64,
    n_pairs: int,
    zones: BlockZones | None = None,
) -> Iterator[tuple[I64, I64]]:
    """Yield the matching pairs; see `comparing.sweep`."""
    zones = zones or _NO_ZONES
    described, cursor = _describe(columns, zones), 0 if len(operations) else -1
    # Most sweeps find little, and a large buffer would need fresh pages each time.
    capacity = min(2_048 + 64 * len(operations), n_pairs)
    while cursor >= 0:
        pairs = np.empty((2, capacity + _CHUNK), np.int64)
        n, cursor = _sweep(
            described,
            n_rows,
            starts,
            table,
            operations,
            cursor,
            pairs,
            _NO_BITMAPS,
            _NO_BITMAPS,
            zones.first_row,
            zones.zone_rows,
        )
        if n:
            found = pairs[:, :n] if cursor >= 0 else pairs[:, :n].copy()
            yield found[0], found[1]
        capacity = min(8 * capacity, n_pairs)


def select(
    columns: Columns,
    n_rows: int,
    starts: I64,
    table: I64,
    operations: I64,
    among: U64 | None,
    zones: BlockZones | None = None,
) -> tuple[U64, I64]:
    """Return the bitmaps of the matching rows, and their numbers; see `comparing.select`."""
    bitmaps = np.empty((len(operations), -(-n_rows // 64)), np.uint64)
    counts = np.zeros((1, len(operations)), np.int64)
    if len(operations):
        among = _NO_BITMAPS if among is None else among
        zones = zones or _NO_ZONES
        _sweep(
            _describe(columns, zones),
            n_rows,
            starts,
            table,
            operations,
            0,
            counts,
            among,
            bitmaps,
            zones.first_row,
            zones.zone_rows,
        )
    return bitmaps, counts[0]


def verify(columns: Columns, starts: I64, table: I64, rows: I64, operations: I64) -> tuple[I64, I64]:
    """Return the matching pairs; see `comparing.verify`."""
    rows, operations = rows.copy(), operations.copy()
    n = _verify(_describe(columns, _NO_ZONES), starts, table, rows, operations)
    return rows[:n].copy(), operations[:n].copy()
