"""NumPy versions of the kernels that hash rows, one column after another; see `engine.row_hashes`.

`valid` is empty if a column has no NULL. Otherwise, the word `null` stands for one.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine.kernels.base import U64, Mask, kernel

FACTOR, SHIFT = np.uint64(0x9E37_79B9_7F4A_7C15), np.uint64(29)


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
