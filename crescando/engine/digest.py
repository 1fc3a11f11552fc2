"""Order-independent digests of rows, for comparing replicas.

A digest depends only on the values, not on dictionary codes, segments or row order. Each row is hashed over
canonical words (one zero, one NaN, strings by content), and the hashes are summed, for each of two seeds.
Unlike XOR, a sum does not cancel duplicate rows.
"""

from collections.abc import Sequence

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.strings import mix
from crescando.compute.statement.partition import canonical_words, hash_strings
from crescando.compute.statement.shape import Column

U64 = NDArray[np.uint64]

_SEEDS = (0x243F_6A88_85A3_08D3, 0x1319_8A2E_0370_7344)
_NULL = np.uint64(0xA409_3822_299F_31D0)
_STEP = np.uint64(0x9E37_79B9_7F4A_7C15)


def digest_columns(columns: Sequence[Column]) -> bytes:
    """Return a 24-byte digest (two sums and the row count) of rows given as columns in schema order."""
    n_rows = len(columns[0])
    if not n_rows:
        return _pack(0, 0, 0)
    states: list[U64] = [np.full(n_rows, seed, np.uint64) for seed in _SEEDS]
    for column in columns:
        words = _column_words(column)
        states = [mix((state ^ words) + _STEP) for state in states]
    first, second = (int(np.add.reduce(state)) for state in states)
    return _pack(first, second, n_rows)


def _pack(*numbers: int) -> bytes:
    return b"".join(number.to_bytes(8, "little") for number in numbers)


def _column_words(column: Column) -> U64:
    if column.type.is_textual:
        if not column.dictionary:
            words = np.zeros(len(column), np.uint64)
        else:
            hashes = hash_strings(column.strings, 0)
            codes = column.values if column.valid is None else np.where(column.valid, column.values, 0)
            words = hashes[codes]
    else:
        words = mix(canonical_words(column.type, column.values))
    if column.valid is not None:
        words = np.where(column.valid, words, _NULL)
    return words
