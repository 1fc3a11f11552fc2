"""The numba versions of `crescando.compute.kernels.ranking`."""

from typing import Any

import numpy as np
from numba import types

from crescando.compute.kernels.addresses import add, count_bits, lowest_bit, multiply, shift_right, subtract
from crescando.compute.kernels.base import I64, U8
from crescando.compute.kernels.jit import compiled, inlined, readable
from crescando.compute.kernels.ranking import HASH_FACTOR, SPAN_MAX

_INT, _INPUT, _OUTPUT = types.int64, readable(types.int64), types.int64[::1]

_KEY_MAX = (1 << 63) - 1

_at = np.uint64
"""An unsigned index saves the test for a negative one."""


@compiled((_OUTPUT, _INT, _INPUT))
def append_digit(numbers: I64, span: int, column: I64) -> Any:
    """See `ranking.append_digit`."""
    low = high = column[0]
    for i in range(column.size):
        low, high = min(low, column[i]), max(high, column[i])
    if not 0 <= subtract(high, low) < SPAN_MAX // span:
        return 0
    width = high - low + 1
    for i in range(column.size):
        numbers[i] = numbers[i] * width + (column[i] - low)
    return width * span


@compiled((_OUTPUT, _INT))
def rank_small(numbers: I64, span: int) -> I64:
    """See `ranking.rank_small`."""
    bits, before = np.zeros(span + 63 >> 6, np.int64), np.empty(span + 63 >> 6, np.int64)
    for i in range(numbers.size):
        bits[_at(numbers[i] >> 6)] |= 1 << (numbers[i] & 63)
    n_ranks = 0
    for i in range(bits.size):
        before[i] = n_ranks
        n_ranks += count_bits(bits[i])
    firsts = np.empty(n_ranks, np.int64)
    for i in range(numbers.size - 1, -1, -1):
        word = _at(numbers[i] >> 6)
        numbers[i] = rank = before[word] + count_bits(bits[word] << (~numbers[i] & 63)) - 1
        firsts[_at(rank)] = i
    return firsts


@compiled((_OUTPUT, _INPUT))
def rank_ordered(numbers: I64, order: I64) -> I64:
    """See `ranking.rank_ordered`."""
    firsts, rank, first, previous = np.empty(order.size, np.int64), 0, order[0], numbers[order[0]]
    for i in range(order.size):
        row = order[i]
        is_new, previous = numbers[row] != previous, numbers[row]
        rank += is_new
        first = row if is_new else min(first, row)
        numbers[row], firsts[rank] = rank, first
    return firsts[: rank + 1]


@compiled((_OUTPUT, _INPUT))
def mix_column(hashes: I64, column: I64) -> None:
    """See `ranking.mix_column`."""
    for i in range(hashes.size):
        hashes[i] = multiply(add(add(hashes[i], hashes[i] >> 32), column[i]), HASH_FACTOR)


@compiled((_INPUT, _INT))
def colliding_rows(hashes: I64, n_bits: int) -> I64:
    """See `ranking.colliding_rows`."""
    seen = np.zeros((1 << n_bits) + 31 >> 5, np.int64)  # Two bits per hash: seen once, and seen again.
    for i in range(hashes.size):
        place = 2 * shift_right(hashes[i], 64 - n_bits)
        word, bit = _at(place >> 6), 1 << (place & 63)
        seen[word] |= bit | (seen[word] & bit) << 1
    rows, n = np.empty(hashes.size, np.int64), 0
    for i in range(hashes.size):
        place = 2 * shift_right(hashes[i], 64 - n_bits) + 1
        if seen[_at(place >> 6)] >> (place & 63) & 1:
            rows[n] = i
            n += 1
    return rows[:n]


@compiled((_INPUT, _OUTPUT))
def _list_bits(words: I64, found: I64) -> None:
    n = 0
    for i in range(words.size):
        word = words[i]
        while word:
            found[_at(n)] = 64 * i + lowest_bit(word)
            word &= subtract(word, 1)
            n += 1


def list_bits(words: I64) -> I64:
    """See `ranking.list_bits`."""
    found = np.empty(int(np.bitwise_count(words.view(np.uint64)).sum()), np.int64)
    _list_bits(words, found)
    return found


@compiled((_INPUT, readable(types.uint8), _INPUT, _INT))
def merge_entries(groups: I64, limbs: U8, digits: I64, greatest: int) -> tuple[I64, U8, I64]:
    """See `ranking.merge_entries`. A counting sort by group precedes an insertion sort by limb."""
    n_groups = 0
    for i in range(groups.size):
        n_groups = max(n_groups, groups[i] + 1)
    ends = np.zeros(n_groups + 1, np.int64)
    for i in range(groups.size):
        ends[_at(groups[i] + 1)] += 1
    for group in range(n_groups):
        ends[group + 1] += ends[group]
    owners, sums = np.empty(groups.size, np.int64), np.empty(groups.size, np.int64)
    places = np.empty(groups.size, np.uint8)
    for i in range(groups.size):
        to = _at(ends[_at(groups[i])])
        ends[_at(groups[i])] += 1
        places[to], sums[to] = limbs[i], digits[i]
    n = start = 0
    for group in range(n_groups):
        end = n
        for i in range(start, ends[group]):
            limb, digit, at = places[i], sums[i], n
            while at < end and places[at] < limb:
                at += 1
            if at < end and places[at] == limb:
                sums[at] = max(sums[at], digit) if limb == greatest else sums[at] + digit
                continue
            end += 1
            for j in range(at, end):
                places[j], sums[j], limb, digit = limb, digit, places[j], sums[j]
        for i in range(n, end):
            owners[n], places[n], sums[n] = group, places[i], sums[i]
            n += sums[i] != 0
        start = ends[group]
    return owners[:n], places[:n], sums[:n]


@inlined
def _select(keys: I64, weights: I64, n: int, rank: int) -> Any:
    """Quickselect without branches on the keys. It overwrites its arguments."""
    draw, following, has_following = n, _KEY_MAX, False
    while True:
        draw = multiply(add(draw, n), HASH_FACTOR)
        pivot, n_below, n_up_to, n_all = keys[shift_right(draw, 33) * n >> 31], 0, 0, 0
        for i in range(n):
            n_below += weights[i] & -np.int64(keys[i] < pivot)
            n_up_to += weights[i] & -np.int64(keys[i] <= pivot)
            n_all += weights[i]
        if n_below <= rank < n_up_to:
            if rank + 1 < n_up_to or (n_up_to == n_all and not has_following):
                return pivot, pivot
            for i in range(n):
                following = min(following, keys[i] if keys[i] > pivot else _KEY_MAX)
            return pivot, following
        n_kept, flip = 0, 0
        if rank < n_below:
            following, has_following = pivot, True
        else:
            rank, flip = rank - n_up_to, -1
        for i in range(n):
            key = keys[i]
            keys[_at(n_kept)], weights[_at(n_kept)] = key, weights[i]
            n_kept += key ^ flip < pivot ^ flip
        n = n_kept


@compiled((_INPUT, _INPUT, _INPUT, _INPUT))
def select_ranks(keys: I64, weights: I64, offsets: I64, ranks: I64) -> tuple[I64, I64]:
    """See `ranking.select_ranks`."""
    size = 0
    for group in range(ranks.size):
        size = max(size, offsets[group + 1] - offsets[group])
    own_keys, own_weights = np.empty(size, np.int64), np.empty(size, np.int64)
    found, following = np.empty(ranks.size, np.int64), np.empty(ranks.size, np.int64)
    for group in range(ranks.size):
        start, n = offsets[group], offsets[group + 1] - offsets[group]
        for i in range(n):
            own_keys[i], own_weights[i] = keys[_at(start + i)], weights[_at(start + i)]
        found[group], following[group] = _select(own_keys, own_weights, n, ranks[group])
    return found, following
