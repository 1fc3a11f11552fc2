"""Sort many rows in the client, without converting their values.

This is a radix sort from the most significant digit. A *run* is a range of rows that still tie. A step packs
each row's run, the next bits of its keys and its index into a word, and sorts those words, which NumPy does
several times as fast as it sorts indexes. Short runs are combined into blocks that fit the processor's cache.

The sort is stable. NULL is lowest, NaN is above +inf, -0.0 equals 0.0, and strings compare by their bytes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.engine.columns.sort_keys import I64, Mask, order_keys
from crescando.engine.columns.string_heap import StringArray
from crescando.engine.guard import check, claim_whole
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.strings import load_prefixes
from crescando.engine.statement.shape import Column
from crescando.expressions.values.columns import concatenate
from crescando.schema import DataType

_BLOCK_ROWS = 1 << 15

_ROW_BYTES = 64
"""The working memory of a sort for each row."""

_FEW_STRINGS = 64
"""So few strings are compared faster by Python than in further steps."""

_WORD_BYTES, _WORD_BITS = 8, 64


def sort_order(keys: Sequence[tuple[Column, bool]], start: int, stop: int) -> I64:
    """Return the rows at the positions ``start:stop`` in the order of (column, is_descending) pairs."""
    return _Sort(keys, start, stop).order[start:stop]


def permuted(column: Column, rows: I64) -> Column:
    """Return some rows of a column, which share its dictionary."""
    claim_whole(len(rows) * (column.values.itemsize + 1))
    valid = None if column.valid is None else column.valid.take(rows)
    return replace(column, values=column.values.take(rows), valid=valid)


def sorted_rows(pages: Sequence[Answer], n_keys: int) -> tuple[Answer, Answer]:
    """Sort rows whose first columns are the sort keys. Return those keys, and the other columns."""
    position, names = pages[0].position, pages[0].names
    paged = list(zip(*(page._columns for page in pages), strict=True))
    order = sort_order([(concatenate(each), False) for each in paged[:n_keys]], 0, sum(map(len, pages)))
    columns = [permuted(concatenate(each), order) for each in paged]
    return (
        Answer.of(position, names[:n_keys], columns[:n_keys]),
        Answer.of(position, names[n_keys:], columns[n_keys:]),
    )


class _Key:
    """A column without its test for NULL. If strings repeat, their ranks replace them on first use.

    Other strings are compared as if padded with zero bytes, and their lengths then break the ties.
    """

    def __init__(self, column: Column, is_descending: bool) -> None:
        self.column, self.is_descending = column, is_descending
        self._ranks: I64 | None = None

    def is_padded(self, n_rows: int) -> bool:
        """Return whether some rows are better compared by their bytes than by ranks."""
        return (
            self.column.type.is_textual and self._ranks is None and 2 * len(self.column.dictionary) > n_rows
        )

    def numbers(self, rows: I64) -> I64:
        """Return integers that sort as some rows do, or 0 for NULL."""
        column = self.column
        if column.type.is_textual:
            if self._ranks is None:
                self._ranks = _ranks_of(column.strings)
            numbers = self._ranks.take(column.values.take(rows), mode="clip")
        else:
            numbers = order_keys(column.values.take(rows))
        if column.valid is not None:
            numbers *= column.valid.take(rows)
        return np.invert(numbers, out=numbers) if self.is_descending else numbers

    def slices(self, rows: I64) -> tuple[I64, I64]:
        """Return the offsets and lengths of some rows' strings. NULL is empty."""
        codes, offsets = self.column.values.take(rows), self.column.strings.offsets
        starts = offsets.take(codes, mode="clip").astype(np.int64)
        lengths = offsets[1:].take(codes, mode="clip") - starts
        if self.column.valid is not None:
            lengths *= self.column.valid.take(rows)
        return starts, lengths


def _ranks_of(strings: StringArray) -> I64:
    """Return the rank of each string, which equal ones share, and one more element."""
    n_strings = len(strings)
    codes = Column(DataType.BYTES, np.arange(n_strings, dtype=np.int32), None, strings)
    done, ranks = _Sort([(codes, False)], 0, n_strings), np.zeros(n_strings + 1, np.int64)
    ranks[done.order] = done.is_first.cumsum()
    return ranks


class _Ties(NamedTuple):
    """The positions of whole runs, whose rows agree in the earlier keys and in `depth` bytes of this one."""

    positions: I64
    key: int
    depth: int = 0


class _Block:
    """The runs that one step sorts. `room` is the number of bits that their words have for keys."""

    def __init__(self, rows: I64, is_first: Mask) -> None:
        self.rows, self.firsts = rows, is_first.nonzero()[0]
        self.sizes = np.diff(self.firsts, append=len(rows))
        self.index_bits = (len(rows) - 1).bit_length()
        self.room = _WORD_BITS - self.index_bits - (len(self.firsts) - 1).bit_length()

    def spread(self, of_runs: np.ndarray) -> np.ndarray:
        """Return a value of each run for its rows."""
        return of_runs if len(of_runs) == 1 else of_runs.repeat(self.sizes)


class _Sort:
    """Computes `order` for the positions ``start:stop``, where `is_first` marks the start of each run."""

    def __init__(self, keys: Sequence[tuple[Column, bool]], start: int, stop: int) -> None:
        n_rows = len(keys[0][0])
        claim_whole(_ROW_BYTES * n_rows)
        self.order, self.is_first = np.arange(n_rows), np.zeros(n_rows, np.bool_)
        self._start, self._stop = start, stop
        self._keys: list[_Key] = []
        for column, is_descending in keys:
            if column.valid is not None:
                self._keys.append(_Key(Column(DataType.BOOL, column.valid), is_descending))
            self._keys.append(_Key(column, is_descending))
        self.is_first[:1] = True
        self._pending = [_Ties(np.arange(n_rows), 0)] if n_rows > 1 and start < stop else []
        while self._pending:
            check()
            self._step(*self._pending.pop())

    def _step(self, positions: I64, at: int, depth: int) -> None:
        where = _as_index(positions)
        block, key = _Block(self.order[where], self.is_first[where]), self._keys[at]
        if not (depth or key.is_padded(len(positions))):
            digits, n_bits, at = self._number_digits(block, at)
            self._add(self._divide(positions, block, digits, n_bits), at)
            return
        starts, lengths = key.slices(block.rows)
        has_more = np.maximum.reduceat(lengths, block.firsts) > depth
        if has_more.any() and not has_more.all():
            is_open = block.spread(has_more)
            self._pending += _Ties(positions[is_open], at, depth), _Ties(positions[~is_open], at, depth)
            return
        starts += depth
        lengths -= depth
        if not has_more.any():
            numbers = lengths - lengths.min()
        elif len(positions) <= _FEW_STRINGS + depth:  # Long common prefixes would take many steps.
            numbers = _ranks_of_few(key.column.strings, starts, lengths)
        else:
            digits, n_bits, n_bytes = _string_digits(block, key, starts, lengths)
            del starts, lengths
            self._add(self._divide(positions, block, digits, n_bits), at, depth + n_bytes)
            return
        greatest = int(numbers.max())
        digits = (greatest - numbers if key.is_descending else numbers).view(np.uint64)
        self._add(self._divide(positions, block, digits, greatest.bit_length()), at + 1)

    def _number_digits(self, block: _Block, at: int) -> tuple[U64, int, int]:
        """Pack as many bits of the next keys as fit; return their count, and the first incomplete key."""
        digits, n_bits = np.zeros(len(block.rows), np.uint64), 0
        while at < len(self._keys) and not self._keys[at].is_padded(len(block.rows)):
            numbers = self._keys[at].numbers(block.rows)
            numbers -= block.spread(np.minimum.reduceat(numbers, block.firsts))
            words = numbers.view(np.uint64)
            width = int(words.max()).bit_length()
            n_taken = min(width, block.room - n_bits)
            words >>= np.uint64(width - n_taken)
            digits <<= np.uint64(n_taken)
            digits |= words
            n_bits += n_taken
            at += n_taken == width
            if n_bits == block.room:
                break
        return digits, n_bits, at

    def _divide(self, positions: I64, block: _Block, words: U64, n_bits: int) -> I64:
        """Sort each run by digits of `n_bits`, which are overwritten; return the positions still in use."""
        if not n_bits:
            return positions
        indexes, n_wanted = np.arange(len(words)), self._stop - int(positions[0])
        if len(block.firsts) > 1:
            words |= block.spread(np.arange(len(block.firsts), dtype=np.uint64) << np.uint64(n_bits))
        elif 2 * n_wanted < len(words):
            indexes = (words <= np.partition(words, n_wanted - 1)[n_wanted - 1]).nonzero()[0]
            words, positions = words[indexes], positions[: len(indexes)]
        words <<= np.uint64(block.index_bits)
        words |= indexes.view(np.uint64)
        words.sort()
        np.bitwise_and(words.view(np.int64), (1 << block.index_bits) - 1, out=indexes)
        self.order[_as_index(positions)] = block.rows.take(indexes)
        words >>= np.uint64(block.index_bits)
        self.is_first[_as_index(positions[1:])] = words[1:] != words[:-1]
        return positions

    def _add(self, positions: I64, at: int, depth: int = 0) -> None:
        """Schedule the runs of several rows that reach into the wanted positions, in blocks."""
        if at == len(self._keys):
            return
        is_first = self.is_first[_as_index(positions)]
        if is_first.all():
            return
        is_tied = ~is_first
        is_tied[:-1] |= ~is_first[1:]
        if not is_tied.all():
            positions, is_first = positions[is_tied], is_first[is_tied]
        bounds = np.append(is_first.nonzero()[0], len(positions))
        low, high = positions.searchsorted((self._start, self._stop)).tolist()
        run, end = int(bounds.searchsorted(low, "right")) - 1, int(bounds.searchsorted(high))
        while run < end:
            last = int(bounds.searchsorted(bounds[run] + _BLOCK_ROWS, "right")) - 1
            last = min(max(last, run + 1), end)
            self._pending.append(_Ties(positions[bounds[run] : bounds[last]], at, depth))
            run = last


def _as_index(positions: I64) -> I64 | slice:
    """Return ascending positions as a slice if they are consecutive, which avoids a copy."""
    if len(positions) and positions[-1] - positions[0] == len(positions) - 1:
        return slice(positions[0], positions[-1] + 1)
    return positions


def _string_digits(block: _Block, key: _Key, starts: I64, lengths: I64) -> tuple[U64, int, int]:
    """Return the leading bits of some slices that differ within a run, their count, and the bytes used."""
    words, heap = np.empty(len(starts), np.uint64), key.column.strings.heap
    for first in range(0, len(starts), _BLOCK_ROWS):
        part = slice(first, first + _BLOCK_ROWS)
        sizes = np.maximum(lengths[part], 0)
        words[part] = load_prefixes(heap, starts[part] * (sizes > 0), sizes)
    if key.is_descending:
        np.invert(words, out=words)
    differences = np.bitwise_or.reduceat(words, block.firsts) ^ np.bitwise_and.reduceat(words, block.firsts)
    width = int(differences.max()).bit_length()
    n_left = max(-(-(width - block.room) // 8), 0)
    words &= np.uint64((1 << width) - 1)
    words >>= np.uint64(8 * n_left)
    return words, width - 8 * n_left, _WORD_BYTES - n_left


def _ranks_of_few(strings: StringArray, starts: I64, lengths: I64) -> I64:
    """Rank the tails of strings. One that ended before its start has a negative length, which breaks ties."""
    claim_whole(int(np.maximum(lengths, 0).sum()))
    tails = [
        (strings.heap[start : start + max(length, 0)].tobytes(), length)
        for start, length in zip(starts.tolist(), lengths.tolist(), strict=True)
    ]
    rank_of = {tail: rank for rank, tail in enumerate(sorted(set(tails)))}
    return np.array([rank_of[each] for each in tails], np.int64)
