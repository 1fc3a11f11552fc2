"""NumPy versions of the kernels that hash rows, one column after another; see `engine.row_hashes`.

`valid` is empty if a column has no NULL. Otherwise, the word `null` stands for one.
"""

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.compute.kernels.base import I64, U8, U64, Mask, kernel
from crescando.compute.kernels.strings import load_words, mix

FACTOR, SHIFT = np.uint64(0x9E37_79B9_7F4A_7C15), np.uint64(29)

_FEW = 8
"""Once this few slices remain, they are hashed one by one, so a long one costs no NumPy call per word."""


@kernel
def absorb(state: U64, words: U64, valid: Mask, null: np.uint64) -> None:
    """Mix one word into the state of each row, bijectively."""
    state ^= np.where(valid, words, null) if len(valid) else words
    state *= FACTOR
    state ^= state >> SHIFT


@kernel
def absorb_codes(state: U64, codes: NDArray[Any], words: U64, valid: Mask, null: np.uint64) -> None:
    """Like `absorb`, with ``words[codes]``. Codes are clipped, since those of NULLs are arbitrary."""
    absorb(state, words.take(codes, mode="clip"), valid, null)


@kernel
def finish_hashes(state: U64) -> None:
    """Mix the states further, so that changes in the last column do not cancel in a sum."""
    for _ in range(2):
        state *= FACTOR
        state ^= state >> SHIFT


@kernel
def hash_keyed(heap: U8, starts: I64, lengths: I64, keys: U64) -> U64:
    """Hash each slice under its own key, or all under one; see `expressions.row_hash`.

    The hash is the length plus the sum of ``mix(word ^ n * key)`` over the zero-padded words, where n counts
    from 1. The terms are independent, so a long string is hashed quickly even without a compiled kernel.
    """
    totals, keys = lengths.astype(np.uint64), np.broadcast_to(keys, len(starts))
    active, n_words = lengths.nonzero()[0], 0
    while len(active) > _FEW:
        words = load_words(heap, starts[active] + 8 * n_words, lengths[active] - 8 * n_words)
        n_words += 1
        totals[active] += mix(words ^ keys[active] * np.uint64(n_words))
        active = active[lengths[active] > 8 * n_words]
    for row in active.tolist():
        rest = heap[starts[row] + 8 * n_words : starts[row] + lengths[row]].tobytes()
        totals[row : row + 1] += sum_keyed_words(rest, keys[row], n_words)
    return totals


def sum_keyed_words(data: bytes, key: np.uint64, n_before: int) -> np.uint64:
    """Return the terms of `hash_keyed` for the part of a string that follows `n_before` words."""
    words = np.frombuffer(data + bytes(-len(data) % 8), "<u8")
    numbers = np.arange(n_before + 1, n_before + 1 + len(words), dtype=np.uint64)
    return np.uint64(mix(words ^ numbers * key).sum())
