"""Table-driven comparison of stored columns with the constants of many operations.

Operation p has the comparisons ``table[starts[p]:starts[p + 1]]``, most selective first. Each is a row
``(column, low, high)``: an index into the list of columns, and a closed interval that is not empty.
A comparison whose column is None is skipped, and NULL satisfies no comparison.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.kernels.plain import I64, Mask, take_bits, widen_bytes

Encoded = tuple[NDArray[Any], int, int, NDArray[np.uint8] | None, int]
"""``(numbers, base, scale, valid, first)``. The key of row r is ``base + scale * numbers[first + r]``, which
must not overflow, and bit ``first + r`` of `valid` is clear if it is NULL. The numbers are contiguous: uint8,
signed integers (int64 only with base 0 and scale 1), or three-byte integers of shape (n, 3)."""

Columns = Sequence[Encoded | None]

_CROSS_ROWS_MAX = 2_048
"""Up to this many rows, broadcasting over all operations is faster than a loop over them."""

_DENSE = 256
"""While more than one row in this many survives, comparing a whole column is faster than gathering."""


def sweep(
    columns: Columns, n_rows: int, starts: I64, table: I64, operations: I64, n_pairs: int
) -> Iterator[tuple[I64, I64]]:
    """Yield the matching rows and operations, in chunks of roughly `n_pairs` pairs or fewer.

    The first comparison of each operation must have a column. The order of the pairs is unspecified.
    """
    find = _cross if n_rows <= _CROSS_ROWS_MAX else _one_by_one
    held: list[tuple[I64, I64]] = []
    n_held = 0
    for pairs in find(columns, n_rows, starts, table, operations, n_pairs):
        held.append(pairs)
        n_held += len(pairs[0])
        if n_held >= n_pairs:
            yield _joined(held)
            held, n_held = [], 0
    if n_held:
        yield _joined(held)


def _joined(chunks: list[tuple[I64, I64]]) -> tuple[I64, I64]:
    rows, operations = zip(*chunks, strict=True)
    return chunks[0] if len(chunks) == 1 else (np.concatenate(rows), np.concatenate(operations))


def verify(columns: Columns, starts: I64, table: I64, rows: I64, operations: I64) -> tuple[I64, I64]:
    """Return the pairs that satisfy all comparisons of their operation."""
    kept = np.ones(len(rows), np.bool_)
    first, at = starts[operations], starts[operations + 1] - 1
    # Candidates usually satisfy the first comparison already, so begin with the last.
    pending = (at >= first).nonzero()[0]
    while len(pending):
        tested = table[at[pending], 0]
        for index in np.bincount(tested).nonzero()[0].tolist():
            column = columns[index]
            if column is not None:
                some = pending[tested == index]
                kept[some] = _within(column, rows[some], table[at[some], 1], table[at[some], 2])
        at[pending] -= 1
        pending = pending[kept[pending] & (at[pending] >= first[pending])]
    return rows[kept], operations[kept]


def _cross(
    columns: Columns, n_rows: int, starts: I64, table: I64, operations: I64, n_pairs: int
) -> Iterator[tuple[I64, I64]]:
    """Test the first comparisons of many operations at once, then verify the candidates."""
    step = max(n_pairs // max(n_rows, 1), 1)
    for start in range(0, len(operations), step):
        some = operations[start : start + step]
        leading, hits = table[starts[some]], np.empty((len(some), n_rows), np.bool_)
        for index in np.bincount(leading[:, 0]).nonzero()[0].tolist():
            column, led = columns[index], leading[:, 0] == index
            assert column is not None
            hits[led] = _within(column, np.arange(n_rows), leading[led, 1:2], leading[led, 2:])
        owners, rows = hits.nonzero()
        if len(rows):
            yield verify(columns, starts, table, rows, some[owners])


def _one_by_one(
    columns: Columns, n_rows: int, starts: I64, table: I64, operations: I64, n_pairs: int
) -> Iterator[tuple[I64, I64]]:
    """Compare whole columns, without decoding them, until few rows survive; then gather."""
    loaded: dict[int, NDArray[Any]] = {}
    for operation in operations.tolist():
        mask: Any = None
        rows, nullable = None, []
        for index, low, high in table[starts[operation] : starts[operation + 1]].tolist():
            column = columns[index]
            if column is None:
                continue
            numbers, base, scale, valid, first = column
            if rows is None and mask is not None and np.count_nonzero(mask) * _DENSE < n_rows:
                rows = mask.nonzero()[0]
            if rows is None and index not in loaded:
                loaded[index] = _integers(numbers[first : first + n_rows])
            numbers = loaded[index] if rows is None else _integers(numbers[first:][rows])
            low, high = -((base - low) // scale), (high - base) // scale
            hit = numbers == low if low == high else (numbers >= low) & (numbers <= high)
            if rows is None:
                mask = hit if mask is None else mask & hit
            else:
                rows = rows[hit]
            if valid is not None:
                nullable.append((valid, first))
        rows = mask.nonzero()[0] if rows is None else rows
        for valid, first in nullable:
            rows = rows[take_bits(valid, rows + first)]
        for start in range(0, len(rows), n_pairs):
            some = rows[start : start + n_pairs]
            yield some, np.full(len(some), operation)


def _within(column: Encoded, rows: I64, low: I64, high: I64) -> Mask:
    numbers, base, scale, valid, first = column
    rows = rows + first
    keys = _integers(numbers[rows]).astype(np.int64) * scale + base
    inside: Mask = (keys >= low) & (keys <= high)
    return inside if valid is None else inside & take_bits(valid, rows)


def _integers(numbers: NDArray[Any]) -> NDArray[Any]:
    if numbers.ndim == 1:
        return numbers
    wide = np.empty(len(numbers), np.int32)
    widen_bytes(numbers, 0, 1, wide)
    return wide
