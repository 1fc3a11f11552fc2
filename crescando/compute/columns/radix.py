"""Sort many rows by numbers and strings, without converting or hashing their values.

This is a radix sort from the most significant digit. A *run* is a range of rows that still tie. A step packs
each row's run, the next bits of its keys and its index into a word, and sorts those words, which NumPy does
several times as fast as it sorts indexes. Short runs are combined into blocks that fit the processor's cache.

The sort is stable. NULL is lowest, NaN is above +inf, -0.0 equals 0.0, and strings compare by their bytes.
"""

from collections.abc import Iterable
from typing import Any, NamedTuple, Protocol

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.sort_keys import I64, Mask, order_keys
from crescando.compute.guard import check, claim_whole
from crescando.compute.kernels.base import U8, U64
from crescando.compute.kernels.strings import load_prefixes

ROWS_MIN = 1 << 14
"""Storage sorts fewer rows by methods with less overhead."""

_BLOCK_ROWS = 1 << 15

_ROW_BYTES = 64
"""The working memory of a sort for each row."""

_FEW_STRINGS = 64
"""So few strings are compared faster by Python than in further steps."""

_WORD_BYTES, _WORD_BITS = 8, 64


class Strings(Protocol):
    """The strings that codes stand for, which may repeat."""

    def __len__(self) -> int: ...

    def slices(self, codes: NDArray[Any]) -> tuple[U8, I64, I64]:
        """Return the heap, and new arrays with the starts and lengths of some strings."""
        ...


class SortKey(NamedTuple):
    """A column of stored numbers, or of codes if it has `strings`."""

    values: NDArray[Any]
    valid: Mask | None = None
    strings: Strings | None = None
    is_descending: bool = False


def radix_order(keys: Iterable[SortKey], n_rows: int, start: int, stop: int) -> I64:
    """Return the first `stop` rows by some keys, of which those before `start` are in no particular order.

    It takes further keys from the iterable only while rows tie.
    """
    return _Sort(keys, n_rows, start, stop).order[:stop]


class _Key:
    """A column without its test for NULL. If strings repeat, their ranks replace them on first use.

    Other strings are compared as if padded with zero bytes, and their lengths then break the ties.
    """

    def __init__(self, key: SortKey) -> None:
        self._values, self._valid, self._strings, self.is_descending = key
        self._ranks: I64 | None = None

    def is_padded(self, n_rows: int) -> bool:
        """Return whether some rows are better compared by their bytes than by ranks."""
        return self._strings is not None and self._ranks is None and 2 * len(self._strings) > n_rows

    def numbers(self, rows: I64) -> I64:
        """Return integers that sort as some rows do, or 0 for NULL."""
        if self._strings is None:
            numbers = order_keys(self._values.take(rows))
        else:
            if self._ranks is None:
                self._ranks = _ranks_of(self._strings)
            numbers = self._ranks.take(self._values.take(rows), mode="clip")
        if self._valid is not None:
            numbers *= self._valid.take(rows)
        return np.invert(numbers, out=numbers) if self.is_descending else numbers

    def slices(self, rows: I64) -> tuple[U8, I64, I64]:
        """Return `Strings.slices` of some rows. NULL is empty."""
        assert self._strings is not None
        if self._valid is None:
            return self._strings.slices(self._values.take(rows))
        valid = self._valid.take(rows)
        heap, starts, lengths = self._strings.slices(self._values.take(rows) * valid)
        return heap, starts, lengths * valid


def _ranks_of(strings: Strings) -> I64:
    """Return the rank of each string, which equal ones share, and one more element."""
    n_strings = len(strings)
    done = _Sort([SortKey(np.arange(n_strings, dtype=np.int32), None, strings)], n_strings, 0, n_strings)
    ranks = np.zeros(n_strings + 1, np.int64)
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

    def __init__(self, keys: Iterable[SortKey], n_rows: int, start: int, stop: int) -> None:
        claim_whole(_ROW_BYTES * n_rows)
        self.order, self.is_first = np.arange(n_rows), np.zeros(n_rows, np.bool_)
        self._start, self._stop = start, stop
        self._keys: list[_Key] = []
        self._further_keys = iter(keys)
        self.is_first[:1] = True
        self._pending = [_Ties(np.arange(n_rows), 0)] if n_rows > 1 and start < stop and self._has(0) else []
        while self._pending:
            check()
            self._step(*self._pending.pop())

    def _has(self, at: int) -> bool:
        """Return whether there is a key with some index, which is at most that of the first unread one."""
        if at == len(self._keys) and (key := next(self._further_keys, None)) is not None:
            if key.valid is not None:
                self._keys.append(_Key(SortKey(key.valid, is_descending=key.is_descending)))
            self._keys.append(_Key(key))
        return at < len(self._keys)

    def _step(self, positions: I64, at: int, depth: int) -> None:
        where = _as_index(positions)
        block, key = _Block(self.order[where], self.is_first[where]), self._keys[at]
        if not (depth or key.is_padded(len(positions))):
            digits, n_bits, at = self._number_digits(block, at)
            self._add(self._divide(positions, block, digits, n_bits), at)
            return
        heap, starts, lengths = key.slices(block.rows)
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
            numbers = _ranks_of_few(heap, starts, lengths)
        else:
            digits, n_bits, n_bytes = _string_digits(block, heap, starts, lengths, key.is_descending)
            del starts, lengths
            self._add(self._divide(positions, block, digits, n_bits), at, depth + n_bytes)
            return
        greatest = int(numbers.max())
        digits = (greatest - numbers if key.is_descending else numbers).view(np.uint64)
        self._add(self._divide(positions, block, digits, greatest.bit_length()), at + 1)

    def _number_digits(self, block: _Block, at: int) -> tuple[U64, int, int]:
        """Pack as many bits of the next keys as fit; return their count, and the first incomplete key."""
        digits, n_bits = np.zeros(len(block.rows), np.uint64), 0
        while self._has(at) and not self._keys[at].is_padded(len(block.rows)):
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
            if n_bits >= min(block.room, 2 * block.index_bits):  # Few rows will still tie.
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
        is_first = self.is_first[_as_index(positions)]
        if is_first.all() or not self._has(at):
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


def _string_digits(
    block: _Block, heap: U8, starts: I64, lengths: I64, is_descending: bool
) -> tuple[U64, int, int]:
    """Return the leading bits of some slices that differ within a run, their count, and the bytes used."""
    words = np.empty(len(starts), np.uint64)
    for first in range(0, len(starts), _BLOCK_ROWS):
        part = slice(first, first + _BLOCK_ROWS)
        sizes = np.maximum(lengths[part], 0)
        words[part] = load_prefixes(heap, starts[part] * (sizes > 0), sizes)
    if is_descending:
        np.invert(words, out=words)
    differences = np.bitwise_or.reduceat(words, block.firsts) ^ np.bitwise_and.reduceat(words, block.firsts)
    width = int(differences.max()).bit_length()
    n_left = max(-(-(width - block.room) // 8), 0)
    words &= np.uint64((1 << width) - 1)
    words >>= np.uint64(8 * n_left)
    return words, width - 8 * n_left, _WORD_BYTES - n_left


def _ranks_of_few(heap: U8, starts: I64, lengths: I64) -> I64:
    """Rank the tails of strings. One that ended before its start has a negative length, which breaks ties."""
    claim_whole(int(np.maximum(lengths, 0).sum()))
    tails = [
        (heap[start : start + max(length, 0)].tobytes(), length)
        for start, length in zip(starts.tolist(), lengths.tolist(), strict=True)
    ]
    rank_of = {tail: rank for rank, tail in enumerate(sorted(set(tails)))}
    return np.array([rank_of[each] for each in tails], np.int64)
