"""The instruction `PROBE` of `programs`, which finds the rows of unique keys in the indexes of a table.

Its description has the layout's number of each key column, and then these words for each run of an index;
see `lookups`:

- `ENTRIES`, `N_KEYED`, `FENCES` and `SHIFT` are those of the run, and `HIGH` is its greatest key.
- `SEGMENT` is the position of its segment in the layout.
- If it `IS_EXACT`, each entry has the present value of a single column as its key.
- `RANKS` is the address of its ranks if it has any and is exact, and otherwise 0.
"""

from collections.abc import Sequence

import numpy as np

from crescando.compute.kernels.base import I64
from crescando.compute.kernels.lookups import ENTRY_ROW_BITS, FINGERPRINT_FACTOR, FINGERPRINT_SHIFT, RANK_BITS
from crescando.compute.kernels.program_columns import ROW_MASK, Layout, gather, view
from crescando.compute.kernels.program_format import ROW_BITS

ENTRIES, N_KEYED, FENCES, SHIFT, HIGH, SEGMENT, IS_EXACT, RANKS, RUN_WORDS = range(9)


def places_of(layout: Layout, description: int, n_runs: int, keys: I64, values: Sequence[I64]) -> I64:
    """Return the live place of each key whose columns have some values, or -1."""
    words = view(description, len(values) + RUN_WORDS * n_runs)
    places = np.full(len(keys), -1)
    for run in words[len(values) :].reshape(n_runs, RUN_WORDS).tolist():
        asking, rows = _candidates(run, keys)
        found = run[SEGMENT] << ROW_BITS | rows
        matches = layout.liveness(found) != 0
        for column, wanted in () if run[RANKS] else zip(words.tolist(), values, strict=False):
            matches &= (layout.values(column, found) == wanted[asking]) & (
                layout.validity(column, found) != 0
            )
        places[asking[matches]] = found[matches]
    return places


def _candidates(run: list[int], keys: I64) -> tuple[I64, I64]:
    """Return the positions of keys, and for each a row of a run that may have the key."""
    n_keyed, shift = run[N_KEYED], run[SHIFT]
    entries, fences = view(run[ENTRIES], n_keyed, np.uint32), view(run[FENCES], (n_keyed - 1 >> shift) + 1)
    asking = np.flatnonzero((fences[0] <= keys) & (keys <= run[HIGH]))
    if run[RANKS]:
        numbers, bits = np.divmod(keys[asking] - fences[0], RANK_BITS)
        words = gather(run[RANKS], numbers)
        is_key, ranks = (
            words >> bits & 1 != 0,
            (words >> RANK_BITS) + np.bitwise_count(words & (1 << bits) - 1),
        )
        return asking[is_key], entries[ranks[is_key]].astype(np.int64) & ROW_MASK
    starts = np.maximum(fences.searchsorted(keys[asking]) - 1, 0) << shift
    counts = np.minimum(fences.searchsorted(keys[asking], "right") << shift, n_keyed) - starts
    found = entries[np.repeat(starts - counts.cumsum() + counts, counts) + np.arange(counts.sum())]
    asking = np.repeat(asking, counts)
    fingerprints = (keys[asking] * FINGERPRINT_FACTOR).view(np.uint64) >> np.uint64(FINGERPRINT_SHIFT)
    may_match = found >> ENTRY_ROW_BITS == fingerprints
    return asking[may_match], found[may_match].astype(np.int64) & ROW_MASK
