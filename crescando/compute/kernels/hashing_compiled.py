"""The numba version of `crescando.compute.kernels.hashing`."""

from typing import Any

import numpy as np
from numba import types
from numpy.typing import NDArray

from crescando.compute.kernels.base import I64, U8, U64, Mask
from crescando.compute.kernels.hashing import FACTOR, SHIFT
from crescando.compute.kernels.jit import compiled, inlined, readable
from crescando.compute.kernels.unaligned import load_bytes, load_word, prefetch

_STATE = types.uint64[::1]
_COLUMN = readable(types.uint64), readable(types.boolean), types.uint64
_SLICES = readable(types.uint8), readable(types.int64), readable(types.int64)
_MIX_1, _MIX_2 = np.uint64(0xBF58_476D_1CE4_E5B9), np.uint64(0x94D0_49BB_1331_11EB)
_PREFETCH = 12
"""The prefetch distance in strings, as in `strings_compiled`."""


@inlined
def _mix(word: Any) -> Any:
    """See `strings.mix`."""
    word = (word ^ (word >> np.uint64(30))) * _MIX_1
    word = (word ^ (word >> np.uint64(27))) * _MIX_2
    return word ^ (word >> np.uint64(31))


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


@compiled(_STATE(*_SLICES, readable(types.uint64)))
def hash_keyed(heap: U8, starts: I64, lengths: I64, keys: U64) -> U64:
    """See `hashing.hash_keyed`."""
    totals = np.empty(starts.size, np.uint64)
    for row in range(starts.size):
        if row + _PREFETCH < starts.size:
            prefetch(heap, starts[row + _PREFETCH])
        key = keys[row if keys.size > 1 else 0]
        at, stop = starts[row], starts[row] + lengths[row]
        total, mask = np.uint64(lengths[row]), key
        while at + 8 <= stop:
            total += _mix(load_word(heap, at) ^ mask)
            mask += key
            at += 8
        if at < stop:
            total += _mix(load_bytes(heap, at, stop - at) ^ mask)
        totals[row] = total
    return totals
