"""The numba version of `crescando.engine.kernels.hashing`."""

from __future__ import annotations

from typing import Any

import numpy as np
from numba import types
from numpy.typing import NDArray

from crescando.engine.kernels.base import U64, Mask
from crescando.engine.kernels.hashing import FACTOR, SHIFT
from crescando.engine.kernels.jit import compiled, inlined, readable

_STATE = types.uint64[::1]
_COLUMN = readable(types.uint64), readable(types.boolean), types.uint64


@inlined
def _mixed(word: Any) -> Any:
    word *= FACTOR
    return word ^ (word >> SHIFT)


@compiled(types.void(_STATE, *_COLUMN))
def absorb(state: U64, words: U64, valid: Mask, null: np.uint64) -> None:
    """See `hashing.absorb`."""
    if valid.size:
        for row in range(state.size):
            word = words[row]
            state[row] = _mixed(state[row] ^ (word if valid[row] else null))
    else:
        for row in range(state.size):
            state[row] = _mixed(state[row] ^ words[row])


@compiled(*(types.void(_STATE, readable(x), *_COLUMN) for x in (types.uint8, types.int16, types.int32)))
def absorb_codes(state: U64, codes: NDArray[Any], words: U64, valid: Mask, null: np.uint64) -> None:
    """See `hashing.absorb_codes`."""
    for row in range(state.size):
        word = words[np.uint64(min(max(codes[row], 0), words.size - 1))]
        state[row] = _mixed(state[row] ^ (null if valid.size and not valid[row] else word))


@compiled(types.void(_STATE))
def finish_hashes(state: U64) -> None:
    """See `hashing.finish_hashes`."""
    for row in range(state.size):
        state[row] = _mixed(_mixed(state[row]))
