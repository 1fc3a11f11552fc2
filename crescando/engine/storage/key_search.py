"""Find primary keys in segments that may lack their index, without building all of those indexes at once.

A search takes a fraction of the time of indexing, so a lookup indexes some segments and searches the others.
"""

from collections.abc import Iterable, Sequence

import numpy as np

from crescando.compute.columns.sort_keys import I64, expand_ranges, order_keys
from crescando.engine.storage.locator import TAIL_ROWS, hash_keys
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.segment_data import U64

INDEXED_ROWS = 1 << 19
"""A lookup indexes no further segment after this many rows."""

_SEARCHED_ROWS = 1 << 15
"""Rows that are decoded at a time, which keeps them in the cache."""

_FACTOR = np.uint64(0x9E37_79B9_7F4A_7C15)

_NONE: I64 = np.zeros(0, np.int64)


def left_unindexed(segments: Sequence[Segment]) -> set[Segment]:
    """Return the segments whose key indexes are left to later lookups."""
    left, n_rows = set[Segment](), 0
    for segment in segments:
        if segment.n_rows > TAIL_ROWS and not segment.is_indexed:
            if n_rows >= INDEXED_ROWS:
                left.add(segment)
            n_rows += segment.n_rows
    return left


def index_ahead(segments: Iterable[Segment], key_ids: tuple[int, ...]) -> None:
    """Index one large segment that a load has filled. Lookups that had to index them all would queue up."""
    for segment in segments:
        if segment.n_rows == segment.capacity >= INDEXED_ROWS and not segment.is_indexed:
            segment.index(key_ids)
            return


def find_keys(
    segments: Sequence[Segment], key_ids: tuple[int, ...], words: Sequence[I64]
) -> dict[Segment, tuple[I64, I64]]:
    """Return the result of `Locator.find` for each segment. `words` has order keys or codes per column."""
    unindexed, hashes, found = left_unindexed(segments), hash_keys(words), {}
    search = _KeySearch(key_ids, words) if unindexed else None
    for segment in segments:
        if search is not None and segment in unindexed:
            found[segment] = search.find(segment)
        else:
            found[segment] = segment.locator(key_ids).find(segment, words, hashes)
    return found


class _KeySearch:
    """Some keys, with a filter on their hashes that rejects nearly all other rows."""

    def __init__(self, key_ids: tuple[int, ...], words: Sequence[I64]) -> None:
        self._key_ids, self._words = key_ids, words
        hashes = _quick_hashes(words)
        self._order = hashes.argsort(kind="stable")
        self._sorted_hashes = hashes[self._order]
        n_bits = min(len(hashes).bit_length() + 10, 20)
        self._shift = np.uint64(64 - n_bits)
        self._filter = np.zeros(1 << n_bits, np.bool_)
        self._filter[hashes >> self._shift] = True

    def find(self, segment: Segment) -> tuple[I64, I64]:
        """Like `Locator.find`."""
        starts = range(0, segment.n_rows, _SEARCHED_ROWS)
        rows = np.concatenate([self._candidates(segment, start) for start in starts])
        if segment.alive is not None:
            rows = rows[segment.alive[rows]]
        stored = [order_keys(segment.data[column][rows]) for column in self._key_ids]
        hashes = _quick_hashes(stored)
        first = self._sorted_hashes.searchsorted(hashes)
        counts = self._sorted_hashes.searchsorted(hashes, "right") - first
        keys = self._order[expand_ranges(first, counts)]
        is_equal = np.ones(len(keys), np.bool_)
        for values, word in zip(stored, self._words, strict=True):
            is_equal &= values.repeat(counts) == word[keys]
        return rows.repeat(counts)[is_equal], keys[is_equal]

    def _candidates(self, segment: Segment, start: int) -> I64:
        rows = slice(start, min(start + _SEARCHED_ROWS, segment.n_rows))
        leading = order_keys(segment.data[self._key_ids[0]][rows])
        if len(self._order) == 1 and self._words[0].item(0) not in leading:
            return _NONE
        hashes = _quick_hashes([leading, *(order_keys(segment.data[x][rows]) for x in self._key_ids[1:])])
        hashes >>= self._shift
        return self._filter.take(hashes.view(np.int64)).nonzero()[0] + start


def _quick_hashes(words: Sequence[I64]) -> U64:
    """Return hashes of which only the upper bits are well mixed."""
    hashes = words[0].view(np.uint64) * _FACTOR
    for word in words[1:]:
        hashes ^= word.view(np.uint64)
        hashes *= _FACTOR
    return hashes
