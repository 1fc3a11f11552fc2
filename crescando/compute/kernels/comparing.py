"""NumPy versions of the kernels that compare stored columns with the constants of many operations.

`scan.match` builds the tests. Operation p has the *program* ``table[starts[p]:starts[p + 1]]``. Each
instruction is a row ``(column, low, high, kind)``: an index into the list of columns, a closed interval of
order keys (see `columns.sort_keys`), and one of the kinds below. Each test narrows the rows that the previous
ones left; a *union* is an OR of such sequences. A test whose column is None is skipped.

With `zones`, the compiled versions omit each test that the ends of a zone decide.
"""

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I64, U64, Mask, kernel
from crescando.compute.kernels.packing import take_bits, widen_bytes
from crescando.compute.kernels.zones import BlockZones

COMPARE, INSIDE, OUTSIDE, HAS_BIT, IS_NULL, NOT_NULL, OR_BEGIN, OR_NEXT, OR_END = range(9)
"""`COMPARE` keeps the rows within the interval that are not NULL, and may not occur inside a union.
`HAS_BIT` keeps those where bit `low` of a four-byte number differs from `high`; like `INSIDE` and `OUTSIDE`,
it is arbitrary on NULL. `OR_BEGIN`, `OR_NEXT` and `OR_END` delimit the branches of a union."""

DEPTH_MAX = 8
"""The deepest nesting of unions; `scan.match.programs` does not translate deeper ones into instructions."""

NAN_KEY = (1 << 63) - 2

Encoded = tuple[NDArray[Any], int, int, NDArray[np.uint8] | None, int]
"""``(numbers, base, scale, valid, first)``. The key of row r is ``base + scale * numbers[first + r]``, which
must not overflow, and bit ``first + r`` of `valid` is clear if it is NULL. The numbers are contiguous: uint8,
signed integers (int64 only with base 0 and scale 1), or three-byte integers of shape (n, 3). A negative scale
stands for the floats ``number / -scale``, and scale 0 for numbers that are float64;
these have `float_keys`."""

Columns = Sequence[Encoded | None]

_BROADCAST_ROWS_MAX = 2_048
"""Up to this many rows, broadcasting over all operations is faster than a loop over them."""

_DENSE = 256
"""While more than one row in this many survives, comparing a whole column is faster than gathering."""


@kernel
def sweep(
    columns: Columns,
    n_rows: int,
    starts: I64,
    table: I64,
    operations: I64,
    n_pairs: int,
    zones: BlockZones | None = None,
) -> Iterator[tuple[I64, I64]]:
    """Yield the matching rows and operations, in chunks of roughly `n_pairs` pairs or fewer.

    All instructions must be `COMPARE`, and the first of each must have a column.
    The order of the pairs is unspecified.
    """
    find = _sweep_broadcast if n_rows <= _BROADCAST_ROWS_MAX else _sweep_each
    buffered: list[tuple[I64, I64]] = []
    n_buffered = 0
    for pairs in find(columns, n_rows, starts, table, operations, n_pairs):
        buffered.append(pairs)
        n_buffered += len(pairs[0])
        if n_buffered >= n_pairs:
            yield _concatenate(buffered)
            buffered, n_buffered = [], 0
    if n_buffered:
        yield _concatenate(buffered)


@kernel
def select(
    columns: Columns,
    n_rows: int,
    starts: I64,
    table: I64,
    operations: I64,
    among: U64 | None,
    zones: BlockZones | None = None,
) -> tuple[U64, I64]:
    """Return a bitmap of the matching rows for each operation, and their numbers.

    `among` restricts the rows, with one bitmap for all operations or one for each.
    """
    bitmaps = np.zeros((len(operations), -(-n_rows // 64)), np.uint64)
    loaded: dict[int, NDArray[Any]] = {}
    not_null: dict[int, Mask] = {}
    for position, operation in enumerate(operations.tolist()):
        mask, unions = np.ones(n_rows, np.bool_), []
        for index, low, high, kind in table[starts[operation] : starts[operation + 1]].tolist():
            if kind == OR_BEGIN:
                unions.append((mask, np.zeros(n_rows, np.bool_)))
            elif kind == OR_NEXT:
                np.logical_or(unions[-1][1], mask, out=unions[-1][1])
                mask = unions[-1][0]
            elif kind == OR_END:
                mask = mask | unions.pop()[1]
            elif (column := columns[index]) is not None:
                numbers, _, _, valid, first = column
                if kind <= HAS_BIT:
                    if index not in loaded:
                        loaded[index] = _load(column, numbers[first : first + n_rows])
                    if kind == HAS_BIT:
                        mask = mask & (loaded[index].view(np.uint32) & (1 << low) != high << low)
                    else:
                        hit = _between(column, loaded[index], low, high)
                        mask = mask & (~hit if kind == OUTSIDE else hit)
                if kind in (COMPARE, IS_NULL, NOT_NULL) and valid is not None:
                    if index not in not_null:
                        subset = np.unpackbits(valid[first >> 3 : first + n_rows + 7 >> 3], bitorder="little")
                        not_null[index] = subset[first & 7 :][:n_rows].view(np.bool_)
                    mask = mask & (~not_null[index] if kind == IS_NULL else not_null[index])
                elif kind == IS_NULL:
                    mask = np.zeros(n_rows, np.bool_)
        bitmaps[position].view(np.uint8)[: -(-n_rows // 8)] = np.packbits(mask, bitorder="little")
    if among is not None:
        bitmaps &= among
    return bitmaps, np.bitwise_count(bitmaps).sum(axis=1, dtype=np.int64)


def _concatenate(chunks: list[tuple[I64, I64]]) -> tuple[I64, I64]:
    rows, operations = zip(*chunks, strict=True)
    return chunks[0] if len(chunks) == 1 else (np.concatenate(rows), np.concatenate(operations))


@kernel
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
                subset = pending[tested == index]
                kept[subset] = _within(column, rows[subset], table[at[subset], 1], table[at[subset], 2])
        at[pending] -= 1
        pending = pending[kept[pending] & (at[pending] >= first[pending])]
    return rows[kept], operations[kept]


def _sweep_broadcast(
    columns: Columns, n_rows: int, starts: I64, table: I64, operations: I64, n_pairs: int
) -> Iterator[tuple[I64, I64]]:
    """Test the first comparisons of many operations at once, then verify the candidates."""
    step = max(n_pairs // max(n_rows, 1), 1)
    for start in range(0, len(operations), step):
        subset = operations[start : start + step]
        leading, hits = table[starts[subset]], np.empty((len(subset), n_rows), np.bool_)
        for index in np.bincount(leading[:, 0]).nonzero()[0].tolist():
            column, selected = columns[index], leading[:, 0] == index
            assert column is not None
            hits[selected] = _within(
                column, np.arange(n_rows), leading[selected, 1:2], leading[selected, 2:3]
            )
        owners, rows = hits.nonzero()
        if len(rows):
            yield verify(columns, starts, table, rows, subset[owners])


def _sweep_each(
    columns: Columns, n_rows: int, starts: I64, table: I64, operations: I64, n_pairs: int
) -> Iterator[tuple[I64, I64]]:
    """Compare whole columns, without decoding them, until few rows survive; then gather."""
    loaded: dict[int, NDArray[Any]] = {}
    for operation in operations.tolist():
        mask: Any = None
        rows, nullable = None, []
        for index, low, high, _ in table[starts[operation] : starts[operation + 1]].tolist():
            column = columns[index]
            if column is None:
                continue
            numbers, _, _, valid, first = column
            if rows is None and mask is not None and np.count_nonzero(mask) * _DENSE < n_rows:
                rows = mask.nonzero()[0]
            if rows is None and index not in loaded:
                loaded[index] = _load(column, numbers[first : first + n_rows])
            numbers = loaded[index] if rows is None else _load(column, numbers[first:][rows])
            hit = _between(column, numbers, low, high)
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
            subset = rows[start : start + n_pairs]
            yield subset, np.full(len(subset), operation)


def _within(column: Encoded, rows: I64, low: I64, high: I64) -> Mask:
    numbers, base, scale, valid, first = column
    rows = rows + first
    keys = _load(column, numbers[rows]).astype(np.int64, copy=False)
    keys = keys * scale + base if scale > 0 else keys
    inside: Mask = (keys >= low) & (keys <= high)
    return inside if valid is None else inside & take_bits(valid, rows)


def _between(column: Encoded, loaded: NDArray[Any], low: int, high: int) -> Mask:
    _, base, scale, _, _ = column
    if scale > 0:
        low, high = -((base - low) // scale), (high - base) // scale
    hit: Mask = loaded == low if low == high else (loaded >= low) & (loaded <= high)
    return hit


def _load(column: Encoded, numbers: NDArray[Any]) -> NDArray[Any]:
    """Convert stored numbers of a column to plain integers or, for floats, to keys."""
    scale = column[2]
    if numbers.ndim == 2:
        wide = np.empty(len(numbers), np.int32)
        widen_bytes(numbers, 0, 1, wide)
        numbers = wide
    return numbers if scale > 0 else float_keys(numbers / -scale if scale else numbers)


def float_keys(values: NDArray[Any]) -> I64:
    """Map floats to integers in the same order: IEEE bits with negatives mirrored, and NaN last."""
    wide = np.add(values, 0.0, dtype=np.float64)  # Adding zero turns -0.0 into 0.0.
    bits = wide.view(np.int64)
    keys: I64 = bits ^ ((bits >> np.int64(63)) & np.int64(NAN_KEY + 1))
    nan = np.isnan(wide)
    if nan.any():
        keys[nan] = NAN_KEY
    return keys
