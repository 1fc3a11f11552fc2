"""The numba versions of `crescando.engine.kernels.comparing`.

Columns are passed by address, so one signature serves every combination of encodings. The Python
wrappers keep the arrays alive, and no load reaches beyond the requested rows.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import numpy as np
from llvmlite import ir
from numba import njit, types
from numba.extending import intrinsic

from crescando.engine.kernels.comparing import Columns
from crescando.engine.kernels.lanes import count_bits
from crescando.engine.kernels.plain import I64

_CHUNK = 64 * 64
"""Rows that all operations test before the next ones are loaded, so that they stay in the cache."""

_ADDRESS, _WIDTH, _LEAST, _BASE, _SCALE, _VALID, _FIRST = range(7)
"""The fields of a column descriptor. `_LEAST` is the smallest representable number."""

_OPTIONS: dict[str, Any] = {"cache": True, "nogil": True, "error_model": "numpy"}
_ONE, _ALL = np.uint64(1), ~np.uint64(0)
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


def _tester(width: int) -> Any:
    """Return an intrinsic that tests ``0 <= number - low <= span`` for 64 numbers, giving one bit each."""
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
                    packed = _load(builder, at, ir.VectorType(ir.IntType(8), 3 * n))
                    padded = _shuffle(builder, packed, [3 * i + j for i in range(n) for j in (0, 0, 1, 2)])
                    numbers = builder.ashr(builder.bitcast(padded, vector), ir.Constant(vector, [8] * n))
                else:
                    numbers = _load(builder, at, vector)
                hits = builder.icmp_unsigned("<=", builder.sub(numbers, lows), spans)
                bits = builder.zext(builder.bitcast(hits, ir.IntType(n)), _WORD)
                word = builder.or_(word, builder.shl(bits, _WORD(lane)))
            return word

        return types.uint64(types.int64, types.int64, types.int64), generate

    return intrinsic(test)


_load1, _load2, _load3, _load4, _load8 = map(_loader, (1, 2, 3, 4, 8))
_test1, _test2, _test3, _test4, _test8 = map(_tester, (1, 2, 3, 4, 8))


@njit("int64(int64, int64, int64)", **_OPTIONS)
def _number(address: int, width: int, least: int) -> Any:
    if width == 1:
        return _load1(address) if least else _load1(address) & 255
    if width == 2:
        return _load2(address)
    if width == 3:
        return _load3(address)
    return _load4(address) if width == 4 else _load8(address)


@njit("boolean(int64, int64)", **_OPTIONS)
def _is_valid(valid: int, row: int) -> Any:
    return valid == 0 or (_load1(valid + (row >> 3)) >> (row & 7)) & 1 != 0


@njit("int64(int64[:, ::1], int64[::1], int64[:, ::1], int64[::1], int64[::1])", **_OPTIONS)
def _verify(columns: I64, starts: I64, table: I64, rows: I64, operations: I64) -> int:
    """Move the matching pairs to the front and return their number."""
    n_kept = 0
    for pair in range(rows.size):
        row, operation, holds = rows[pair], operations[pair], True
        for at in range(starts[operation], starts[operation + 1]):
            c = table[at, 0]
            width = columns[c, _WIDTH]
            if width:
                number = _number(columns[c, _ADDRESS] + row * width, width, columns[c, _LEAST])
                key = columns[c, _BASE] + columns[c, _SCALE] * number
                holds = (table[at, 1] <= key) & (key <= table[at, 2])
                holds = holds and _is_valid(columns[c, _VALID], columns[c, _FIRST] + row)
                if not holds:
                    break
        rows[n_kept], operations[n_kept] = row, operation
        n_kept += holds
    return n_kept


@njit("UniTuple(int64, 2)(int64, int64, int64, int64, int64, int64)", **_OPTIONS)
def _encode(low: int, high: int, width: int, least: int, base: int, scale: int) -> tuple[int, int]:
    """Convert an interval of keys to one of stored numbers."""
    if width == 8:
        return low, high
    low = max(low, base + scale * least)
    high = min(high, base + scale * (least + (1 << 8 * width) - 1))
    if low > high:
        return 1, 0
    if scale == 1:
        return low - base, high - base
    return -((base - low) // scale), (high - base) // scale


@njit("uint64(uint64)", **_OPTIONS)
def _lowest(word: Any) -> Any:
    return count_bits(~word & (word - _ONE))


@njit(inline="always")
def _narrow(
    test: Any, width: int, address: int, last: int, low: int, span: int, words: Any, left: Any
) -> Any:
    """Clear the bits of the rows that fail a comparison; `left` and the result flag the nonzero words.

    No store address depends on a comparison, because later loads may have to wait for it.
    """
    kept = np.uint64(0)
    if left == _ALL and last >= _CHUNK - 64:
        for i in range(64):
            words[i] &= test(address + 64 * i * width, low, span)
        for i in range(64):
            kept |= np.uint64(words[i] != 0) << np.uint64(i)
    else:
        todo = left
        while todo:
            j = _lowest(todo)
            offset: Any = 64 * np.int64(j)
            words[j] &= test(address + min(offset, last) * width, low, span)
            kept |= np.uint64(words[j] != 0) << j
            todo &= todo - _ONE
    return kept


@njit(
    "UniTuple(int64, 2)(int64[:, ::1], int64, int64[::1], int64[:, ::1], int64[::1], int64, int64[:, ::1])",
    **_OPTIONS,
)
def _sweep(
    columns: I64, n_rows: int, starts: I64, table: I64, operations: I64, cursor: int, pairs: I64
) -> tuple[int, int]:
    """Fill `pairs`; return their number, and the cursor to resume from or -1."""
    words = np.empty(64, np.uint64)
    n_pairs, resume = 0, cursor % operations.size
    for start in range(cursor // operations.size * _CHUNK, n_rows, _CHUNK):
        n_words = (min(n_rows - start, _CHUNK) + 63) // 64
        # The last word overlaps its predecessor rather than reading past the end.
        last = n_rows - 64 - start
        tail = _ALL << np.uint64(max(64 * (n_words - 1) - last, 0))
        for place in range(resume, operations.size):
            if n_pairs + _CHUNK > pairs.shape[1]:
                return n_pairs, start // _CHUNK * operations.size + place
            operation, left = operations[place], _ALL >> np.uint64(64 - n_words)
            for i in range(64):
                words[i] = _ALL
            words[n_words - 1] = tail
            for at in range(starts[operation], starts[operation + 1]):
                c = table[at, 0]
                address, width, least = columns[c, _ADDRESS], columns[c, _WIDTH], columns[c, _LEAST]
                if width == 0 or left == 0:
                    continue
                address += start * width
                low, high = _encode(
                    table[at, 1], table[at, 2], width, least, columns[c, _BASE], columns[c, _SCALE]
                )
                if low > high:
                    left = np.uint64(0)
                elif n_rows < 64:
                    word = np.uint64(0)
                    for row in range(n_rows):
                        number = _number(address + row * width, width, least)
                        word |= np.uint64((low <= number) & (number <= high)) << np.uint64(64 - n_rows + row)
                    words[0] &= word
                    left = np.uint64(words[0] != 0)
                elif width == 1:
                    left = _narrow(_test1, 1, address, last, low, high - low, words, left)
                elif width == 2:
                    left = _narrow(_test2, 2, address, last, low, high - low, words, left)
                elif width == 3:
                    left = _narrow(_test3, 3, address, last, low, high - low, words, left)
                elif width == 4:
                    left = _narrow(_test4, 4, address, last, low, high - low, words, left)
                else:
                    left = _narrow(_test8, 8, address, last, low, high - low, words, left)
            begin = n_pairs
            while left:
                j = _lowest(left)
                offset: Any = 64 * np.int64(j)
                row, word = start + min(offset, last), words[j]
                left &= left - _ONE
                while word:
                    pairs[0, n_pairs] = row + np.int64(_lowest(word))
                    pairs[1, n_pairs] = operation
                    n_pairs += 1
                    word &= word - _ONE
            for at in range(starts[operation], starts[operation + 1] if n_pairs > begin else 0):
                valid, first = columns[table[at, 0], _VALID], columns[table[at, 0], _FIRST]
                if valid:
                    end, n_pairs = n_pairs, begin
                    for i in range(begin, end):
                        pairs[0, n_pairs] = row = pairs[0, i]
                        n_pairs += _is_valid(valid, first + row)
        resume = 0
    return n_pairs, -1


def _describe(columns: Columns) -> I64:
    descriptors = []
    for column in columns:
        if column is None:
            descriptors.append((0, 0, 0, 0, 0, 0, 0))
            continue
        numbers, base, scale, valid, first = column
        width = numbers.itemsize if numbers.ndim == 1 else 3
        least = 0 if width == 1 and numbers.dtype.kind == "u" else -1 << 8 * width - 1
        nulls = 0 if valid is None else valid.ctypes.data
        descriptors.append((numbers.ctypes.data + first * width, width, least, base, scale, nulls, first))
    return np.array(descriptors, np.int64)


def sweep(
    columns: Columns, n_rows: int, starts: I64, table: I64, operations: I64, n_pairs: int
) -> Iterator[tuple[I64, I64]]:
    """Yield the matching pairs; see `comparing.sweep`."""
    described, cursor = _describe(columns), 0 if len(operations) else -1
    # Most sweeps find little, and a large buffer would need fresh pages each time.
    room = min(2_048 + 64 * len(operations), n_pairs)
    while cursor >= 0:
        pairs = np.empty((2, room + _CHUNK), np.int64)
        n, cursor = _sweep(described, n_rows, starts, table, operations, cursor, pairs)
        if n:
            found = pairs[:, :n] if cursor >= 0 else pairs[:, :n].copy()
            yield found[0], found[1]
        room = min(8 * room, n_pairs)


def verify(columns: Columns, starts: I64, table: I64, rows: I64, operations: I64) -> tuple[I64, I64]:
    """Return the matching pairs; see `comparing.verify`."""
    rows, operations = rows.copy(), operations.copy()
    n = _verify(_describe(columns), starts, table, rows, operations)
    return rows[:n].copy(), operations[:n].copy()
