"""NumPy versions of the kernels that list, group and aggregate the rows of many operations at once.

Each operation has a bitmap of its matching rows. A *cell* is the slot of one group. Rows are grouped one key
column at a time; a row's *parent* is its group number from the preceding columns. `run_automata` matches many
LIKE patterns at once for `expressions.patterns`.
"""

from collections.abc import Sequence

import numpy as np

from crescando.compute.kernels.base import I32, I64, U8, U32, U64, kernel

NO_MINIMUM = (1 << 63) - 1

NARROW_SUM_MAX = 1 << 26

HASH_KEY, HASH_PARENT = np.uint64(0x9E37_79B9_7F4A_7C15), np.uint64(0xD6E8_FEB8_6659_FD93)


@kernel
def list_rows(bitmaps: U64, counts: I64) -> I64:
    """Return the rows of one bitmap after another, given their populations."""
    words = bitmaps.ravel()
    used = (words != 0).nonzero()[0]
    bits = np.unpackbits(words[used].view(np.uint8), bitorder="little").view(np.bool_).nonzero()[0]
    rows: I64 = (used % bitmaps.shape[1] << 6)[bits >> 6] + (bits & 63)
    return rows


@kernel
def reduce_rows(bitmaps: U64, cells: I64, n_cells: int, fields: Sequence[tuple[I64, bool]]) -> I64:
    """Aggregate each bitmap's rows by cell; the result has the shape (fields, bitmaps, cells).

    A field is a number for each row, and a flag that selects the minimum instead of the sum.
    """
    found = np.zeros((len(fields), len(bitmaps), n_cells), np.int64)
    found[[is_minimum for _, is_minimum in fields]] = NO_MINIMUM
    for index, bitmap in enumerate(bitmaps):
        rows = np.unpackbits(bitmap.view(np.uint8), bitorder="little").view(np.bool_).nonzero()[0]
        subset = cells[rows]
        for totals, (numbers, is_minimum) in zip(found[:, index], fields, strict=True):
            (np.minimum if is_minimum else np.add).at(totals, subset, numbers[rows])
    return found


@kernel
def reduce_lanes(bitmaps: U64, numbers: I32 | I64, is_minimum: bool) -> I64:
    """Sum or minimize the numbers of each bitmap's rows by ``row % 64``; shape (bitmaps, 64).

    Each bit of a bitmap word thus masks one vector lane; the caller combines the lanes. There is a number for
    every bit. Those of 32 bits must be below `NARROW_SUM_MAX` in magnitude to be summed, or the compiled
    version's partial sums could overflow. An empty minimum is the greatest number of their type.
    """
    found, matrix = np.empty((len(bitmaps), 64), np.int64), numbers.reshape(-1, 64)
    for index, bitmap in enumerate(bitmaps):
        used = bitmap.nonzero()[0]
        mask = np.unpackbits(bitmap[used].view(np.uint8), bitorder="little").reshape(-1, 64)
        if is_minimum:
            greatest = np.iinfo(numbers.dtype).max
            found[index] = np.where(mask, matrix[used], greatest).min(axis=0, initial=greatest)
        else:
            found[index] = (matrix[used] * mask).sum(axis=0, dtype=np.int64)
    return found


@kernel
def factorize_hashed(
    table: I64, n_used: int, parents: I64, keys: I64, numbers: I64, firsts: I64
) -> tuple[int, int]:
    """Number the distinct (parent, key) pairs in order of first occurrence, starting at `n_used`.

    `table` is a hash table of (key, ``parent << 32 | number``) rows, where -1 marks a free slot. Its size is
    a power of two. The first position of each new pair goes to `firsts`, and the kernel stops early if that
    is full. Return how many of `numbers` were filled, and the count of new pairs.
    """
    last, shift = len(table) - 1, np.uint64(65 - len(table).bit_length())
    mixed = (keys.view(np.uint64) ^ parents.view(np.uint64) * HASH_PARENT) * HASH_KEY
    slots = (mixed >> shift).astype(np.int64)
    pending, absent = np.arange(len(keys)), [np.zeros(0, np.int64)]
    while len(pending):
        entries = table[slots[pending]]
        is_free = entries[:, 1] < 0
        numbers[pending] = entries[:, 1] & 0xFFFF_FFFF
        absent.append(pending[is_free])
        pending = pending[
            ~is_free & ((entries[:, 0] != keys[pending]) | (entries[:, 1] >> 32 != parents[pending]))
        ]
        slots[pending] = (slots[pending] + 1) & last
    new = np.sort(np.concatenate(absent))
    new = new[np.lexsort((keys[new], parents[new]))]
    begins = np.ones(len(new), np.bool_)
    begins[1:] = (keys[new[1:]] != keys[new[:-1]]) | (parents[new[1:]] != parents[new[:-1]])
    leaders = np.sort(new[begins])
    numbers[new] = n_used + leaders.searchsorted(new[begins])[begins.cumsum() - 1]
    n_done = int(leaders[len(firsts)]) if len(leaders) > len(firsts) else len(keys)
    pending = leaders = leaders[: len(firsts)]
    firsts[: len(leaders)] = leaders
    while len(pending):
        at, wanted = slots[pending], parents[pending] << 32 | numbers[pending]
        is_free = table[at, 1] < 0
        table[at[is_free], 1] = wanted[is_free]
        won = table[at, 1] == wanted
        table[at[won], 0] = keys[pending[won]]
        pending = pending[~won]
        slots[pending] = (slots[pending] + 1) & last
    return n_done, len(leaders)


@kernel
def factorize_direct(
    table: I32, n_used: int, span: int, low: int, parents: I64, keys: I64, numbers: I64, firsts: I64
) -> int:
    """Like `factorize_hashed`, with each number, or -1, stored at ``parent * span + key - low``.

    It never stops early, so it returns only the count of new pairs.
    """
    cells = parents * span + (keys - low)
    absent = (table[cells] < 0).nonzero()[0][::-1]
    table[cells[absent]] = absent  # `absent` is reversed, so the first occurrence is written last.
    leaders = absent[table[cells[absent]] == absent][::-1]
    table[cells[leaders]] = n_used + np.arange(len(leaders))
    firsts[: len(leaders)], numbers[:] = leaders, table[cells]
    return len(leaders)


@kernel
def run_automata(heap: U8, starts: I64, lengths: I64, moves: U32, initial: U32) -> U32:
    """Run bit-parallel automata over strings, and return their final states; shape (words, strings).

    On byte b, state i is entered from state i - 1 if bit i of ``moves[b, 0]`` is set, and stays active if bit
    i of ``moves[b, 1]`` is set.
    """
    states, active = np.tile(initial, (len(starts), 1)), np.arange(len(starts))
    for at in range(int(lengths.max(initial=0))):
        active = active[lengths[active] > at]
        move, before = moves[heap[starts[active] + at]], states[active]
        states[active] = before << 1 & move[:, 0] | before & move[:, 1]
    return np.ascontiguousarray(states.T)
