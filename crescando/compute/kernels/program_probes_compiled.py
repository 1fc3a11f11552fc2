"""The compiled version of `crescando.compute.kernels.program_probes`."""

from typing import Any

import numpy as np
from numba import types

from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.addresses import (
    VECTOR,
    count_bits,
    equal_bytes,
    load_u32,
    lowest_bit,
    multiply,
    shift_right,
    subtract,
)
from crescando.compute.kernels.jit import compiled, inlined
from crescando.compute.kernels.lookups import (
    ENTRY_ROW_BITS,
    FINGERPRINT_FACTOR,
    FINGERPRINT_SHIFT,
    FINGERPRINTED_SPAN,
    RANK_BITS,
)
from crescando.compute.kernels.program_columns_compiled import has_tombstones, has_value, is_live
from crescando.compute.kernels.program_format import ROW_BITS
from crescando.compute.kernels.program_loops import (
    INT,
    clamped,
    extremes,
    fill,
    input_of,
    is_up_to,
    register,
    words,
)
from crescando.compute.kernels.program_probes import (
    ENTRIES,
    FENCES,
    HIGH,
    IS_EXACT,
    N_KEYED,
    RANKS,
    RUN_WORDS,
    SEGMENT,
    SHIFT,
)

_ROW_MASK = (1 << ENTRY_ROW_BITS) - 1

_BLOCK = VECTOR // 2
"""The entries whose high bytes two vector operations compare."""


@inlined
def _ranked_row(entries: Any, ranks: Any, offset: Any, span: Any) -> Any:
    """Return the row of the key at an offset from the least, or -1, without a branch."""
    within = np.uint64(clamped(offset, span))
    word, bit = ranks[within // np.uint64(RANK_BITS)], np.int64(within % np.uint64(RANK_BITS))
    row = load_u32(entries + 4 * ((word >> RANK_BITS) + count_bits(word & (1 << bit) - 1))) & _ROW_MASK
    return row | (word >> bit & np.int64(is_up_to(offset, span))) - 1


@inlined
def _address(out: Any, keys: Any, n: Any, run: Any, layout: Any) -> None:
    entries, ranks, low, segment = run[ENTRIES], words(run[RANKS]), words(run[FENCES])[0], run[SEGMENT]
    span = run[HIGH] - low
    # A place of -1 has all bits set, and at most one run has the live row.
    if has_tombstones(layout, segment):
        for i in range(n):
            row = _ranked_row(entries, ranks, subtract(keys[i], low), span)
            out[i] &= segment << ROW_BITS | row if is_live(layout, segment, row) else -1
    else:
        for i in range(n):
            out[i] &= segment << ROW_BITS | _ranked_row(entries, ranks, subtract(keys[i], low), span)


@inlined
def _last_fence(fences: Any, last: Any, slope: Any, key: Any) -> Any:
    """Return the last fence that does not exceed a key. Interpolation suffices for evenly spread keys."""
    at: Any = 0
    for _ in range(2):
        guess = at + 0.5 + (np.float64(key) - np.float64(fences[at])) * slope
        at = np.int64(min(max(guess, 0.0), np.float64(last)))
    at += np.int64((at < last) & (fences[min(at + 1, last)] <= key))
    at -= np.int64(fences[at] > key)
    if (fences[at] <= key) & ((at == last) | (fences[min(at + 1, last)] > key)):
        return at
    at, size = 0, last + 1
    while size > 1:
        at += size >> 1 if fences[at + (size >> 1)] <= key else 0
        size -= size >> 1
    return at


@inlined
def _has_values(frame: Any, code: Any, i: Any, place: Any) -> Any:
    """Return whether the key columns at a place equal the inputs of row i."""
    arguments = words(frame[ops.ARGUMENTS])
    columns, layout = words(arguments[code[ops.X]]), arguments[code[ops.Y]]
    for k in range(code[ops.LENGTH] - ops.INPUTS - 1):
        if not has_value(layout, columns[k], place, words(input_of(frame, code, k + 1))[i]):
            return False
    return True


@inlined
def _search(out: Any, keys: Any, n: Any, run: Any, layout: Any, frame: Any, code: Any) -> None:
    entries, fences, n_keyed, shift = run[ENTRIES], words(run[FENCES]), run[N_KEYED], run[SHIFT]
    low, high, last, segment = fences[0], run[HIGH], n_keyed - 1 >> shift, run[SEGMENT]
    slope, is_exact = last / max(np.float64(fences[last]) - np.float64(low), 1.0), run[IS_EXACT] != 0
    for i in range(n):
        key = keys[i]
        if out[i] >= 0 or key < low or key > high:
            continue
        fingerprint = shift_right(multiply(key, FINGERPRINT_FACTOR), FINGERPRINT_SHIFT)
        block, place = _last_fence(fences, last, slope, key), -1
        while True:
            first, size = entries + 4 * (block << shift), min(1 << shift, n_keyed - (block << shift))
            # Each entry has four bits here, as it has four bytes. The last is set if it must be examined.
            hits = shift_right(-0x7777_7777_7777_7778, 4 * (_BLOCK - size))
            if size == _BLOCK:
                high_byte = fingerprint >> 24 - ENTRY_ROW_BITS
                hits &= equal_bytes(first, high_byte) | equal_bytes(first + VECTOR, high_byte) << VECTOR
            span = subtract(fences[block + 1] if block < last else high, fences[block])
            while hits and place < 0:
                entry, hits = load_u32(first + lowest_bit(hits) - 3), hits & subtract(hits, 1)
                found = segment << ROW_BITS | entry & _ROW_MASK
                if (
                    entry >> ENTRY_ROW_BITS == fingerprint
                    and is_live(layout, segment, entry & _ROW_MASK)
                    and (
                        (is_exact and is_up_to(span, FINGERPRINTED_SPAN))
                        or _has_values(frame, code, i, found)
                    )
                ):
                    place = found
            # Deleted or updated rows can repeat the key, back into the previous block.
            if place >= 0 or block == 0 or fences[block] < key:
                break
            block -= 1
        out[i] = place


@compiled(types.void(INT, INT, INT))
def probe(at: int, instruction: int, n: int) -> None:
    """Execute `PROBE`."""
    frame, code = words(at), words(instruction)
    arguments, into, keys = (
        words(frame[ops.ARGUMENTS]),
        register(frame, code[ops.TARGET]),
        input_of(frame, code, 0),
    )
    first = arguments[code[ops.X]] + 8 * (code[ops.LENGTH] - ops.INPUTS - 1)
    n_runs, layout = arguments[code[ops.X] + 1], arguments[code[ops.Y]]
    fill(into, n, 0, 0, 0, 0, 0, -1)
    least, greatest = extremes(keys, n) if n_runs > 1 else (-1 << 63, (1 << 63) - 1)
    for number in range(n_runs):
        run = words(first + 8 * RUN_WORDS * number)
        if greatest < words(run[FENCES])[0] or least > run[HIGH]:
            continue
        if run[RANKS]:
            _address(words(into), words(keys), n, run, layout)
        else:
            _search(words(into), words(keys), n, run, layout, frame, code)
