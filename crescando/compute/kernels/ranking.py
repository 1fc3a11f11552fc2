"""NumPy versions of the kernels that rank integer keys, and that reduce or list the entries of groups."""

import numpy as np

from crescando.compute.kernels.base import I64, U8, kernel

SPAN_MAX = 1 << 62

HASH_FACTOR = 0x9E3779B97F4A7C15 - (1 << 64)


@kernel
def append_digit(numbers: I64, span: int, column: I64) -> int:
    """Append a column, less its minimum, as the last digit of numbers below `span`; return their new span.

    If that would exceed `SPAN_MAX`, change nothing and return 0. There is at least one row.
    """
    low = int(column.min())
    width = int(column.max()) - low + 1
    if width * span > SPAN_MAX:
        return 0
    numbers *= width
    numbers += column - low
    return width * span


@kernel
def rank_small(numbers: I64, span: int) -> I64:
    """Replace numbers below `span` with their dense ranks, and return the first row of each rank."""
    if span > 16 * len(numbers):
        return rank_ordered(numbers, np.argsort(numbers))
    is_used = np.zeros(span, np.bool_)
    is_used[numbers] = True
    numbers[:] = is_used.cumsum()[numbers] - 1
    firsts = np.empty(np.count_nonzero(is_used), np.int64)
    firsts[numbers[::-1]] = np.arange(len(numbers) - 1, -1, -1)  # The last assignment wins.
    return firsts


@kernel
def rank_ordered(numbers: I64, order: I64) -> I64:
    """Like `rank_small` for any numbers, given a permutation that sorts them. It need not be stable."""
    ordered = numbers[order]
    is_new = np.append(True, ordered[1:] != ordered[:-1])
    numbers[order] = is_new.cumsum() - 1
    return np.minimum.reduceat(order, is_new.nonzero()[0])


@kernel
def mix_column(hashes: I64, column: I64) -> None:
    """Add a column to the hashes of rows. Their high bits are the best."""
    hashes[:] = (hashes + (hashes >> 32) + column) * HASH_FACTOR


@kernel
def colliding_rows(hashes: I64, n_bits: int) -> I64:
    """Return the rows that share the first `n_bits` of their hash with another row."""
    _, ids, counts = np.unique(hashes >> 64 - n_bits, return_inverse=True, return_counts=True)
    rows: I64 = (counts[ids] > 1).nonzero()[0]
    return rows


@kernel
def list_bits(words: I64) -> I64:
    """Return the positions of the bits that are set."""
    used = words.nonzero()[0]
    bits = np.unpackbits(words[used].view(np.uint8), bitorder="little").view(np.bool_).nonzero()[0]
    positions: I64 = used[bits >> 6] << 6 | bits & 63
    return positions


@kernel
def merge_entries(groups: I64, limbs: U8, digits: I64, greatest: int) -> tuple[I64, U8, I64]:
    """Sum the digits that share a group and limb, and return the nonzero entries in that order.

    The digits of the limb `greatest` are positive, and merge by their maximum instead.
    """
    cells = groups << 8 | limbs
    if not (cells[1:] > cells[:-1]).all():
        order = np.argsort(cells, kind="stable")
        cells, digits = cells[order], digits[order]
        starts = np.append(True, cells[1:] != cells[:-1]).nonzero()[0]
        cells, sums = cells[starts], np.add.reduceat(digits, starts)
        is_maximum = cells.astype(np.uint8) == greatest
        digits = np.where(is_maximum, np.maximum.reduceat(digits, starts), sums) if is_maximum.any() else sums
    kept = digits.nonzero()[0]
    return cells[kept] >> 8, cells[kept].astype(np.uint8), digits[kept]


@kernel
def select_ranks(keys: I64, weights: I64, offsets: I64, ranks: I64) -> tuple[I64, I64]:
    """Return the key that has a rank, from 0, in each group, and the next one, or again the last.

    Group g has the entries ``offsets[g]:offsets[g + 1]``, and at least one. Each counts `weights` times.
    """
    order = np.lexsort((keys, np.arange(len(ranks)).repeat(np.diff(offsets))))
    ends = np.append(0, weights[order].cumsum())
    wanted = ends[offsets[:-1]] + ranks
    following = np.minimum(ends.searchsorted(wanted + 1, "right"), offsets[1:])
    return keys[order[ends.searchsorted(wanted, "right") - 1]], keys[order[following - 1]]
