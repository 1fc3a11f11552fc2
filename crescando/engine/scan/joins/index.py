"""An index on the join keys of rows in memory, and the instructions that search it.

Each distinct key has a *slot*. A first key column that is dense enough indexes a bitmap, in which a key's
slot is its rank. So do all columns together, as the digits of one number, if that is dense enough.
Any other column is hashed together with the slot that the columns before it have found.
Strings are compared by their codes in the indexed column's dictionary.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from math import prod
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.scaled import scale_up
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.values import Value, both_valid
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.grouping import group_order
from crescando.engine.kernels.joining import list_matches, mark_keys, rank_keys
from crescando.engine.kernels.pipelines import FIND, RANK, Lane
from crescando.engine.kernels.query_sets import factorize_hashed
from crescando.engine.scan.pipeline.program import FALSE, TRUE, Linear, Program, constant
from crescando.engine.scan.pipeline.rows import PAIRS_MAX, unite
from crescando.engine.statement.shape import Term

SPAN_MAX, SPAN_PER_KEY, SPAN_MIN = 1 << 27, 128, 1 << 23
"""Keys index a bitmap if their range is at most the first, and at most the second per key plus the third."""

DIRECT_MAX = 1 << 18
"""Keys index an array of sets directly if their range is at most this, or twice their number."""

Probe = tuple[Linear, Linear]
"""A key column of the probing rows, and the mask of those that are not NULL."""


class _Bitmap:
    def __init__(self, keys: I64, low: int, high: int) -> None:
        self.low, self.span, n_words = low, high - low + 1, (high - low) // 64 + 2
        self.bits, self.ranks = np.zeros(n_words, np.uint64), np.empty(n_words, np.uint32)
        self.ascends = kernels.selected(mark_keys)(keys, low, self.bits, self.ranks)
        self.n_slots, self.n_bytes = int(self.ranks[-1]), 12 * n_words


class KeyIndex:
    """An index on the `keys` of `n_rows` rows, for lookups of the expressions `probes`."""

    def __init__(self, keys: Sequence[Value], probes: Sequence[Term], n_rows: int) -> None:
        keys = [_in_units_of(key, probe) for key, probe in zip(keys, probes, strict=True)]
        valid = None
        for key in keys:
            valid = both_valid(valid, key.valid)
        self._rows = None if valid is None or valid.all() else valid.nonzero()[0]
        """The rows whose keys can match; None for all."""
        if self._rows is not None:
            keys, n_rows = [key.take(self._rows) for key in keys], len(self._rows)
        # Selecting rows can give a computed key another dictionary.
        self.dictionaries = [key.dictionary for key in keys]
        self._keys = [np.require(key.data, np.int64, ("C", "W")) for key in keys] if n_rows else []
        self._n_rows, self.n_slots = n_rows, min(n_rows, 1)
        self.bitmap: _Bitmap | None = None
        self.tables: list[I64] = []
        self.packing = self._pack() if len(self._keys) > 1 else []
        """The range of each column, if they are indexed as one number."""
        for numbers in self._keys:
            self._add_column(numbers)
        self.is_unique = self.n_slots == n_rows
        self.n_bytes = 24 * n_rows + sum(each.nbytes for each in self.tables)
        self.n_bytes += self.bitmap.n_bytes if self.bitmap else 0

    def _pack(self) -> list[range]:
        ranges = [range(int(each.min()), int(each.max()) + 1) for each in self._keys]
        if prod([each.stop - each.start for each in ranges]) > min(SPAN_MAX, SPAN_PER_KEY * self._n_rows):
            return []
        packed = self._keys[0] - ranges[0].start
        for keys, own in zip(self._keys[1:], ranges[1:], strict=True):
            packed *= len(own)
            packed += keys
            packed -= own.start
        self._keys = [packed]
        return ranges

    def _add_column(self, keys: I64) -> None:
        if self.bitmap is None and not self.tables:
            low, high = int(keys.min()), int(keys.max())
            if high - low <= min(SPAN_MAX, SPAN_PER_KEY * len(keys) + SPAN_MIN):
                self.bitmap = _Bitmap(keys, low, high)
                self.n_slots = self.bitmap.n_slots
                return
        table = np.full((2 << len(keys).bit_length(), 2), -1)
        parents, self._slots, firsts = self._slots, np.empty_like(keys), np.empty_like(keys)
        self.n_slots = kernels.selected(factorize_hashed)(table, 0, parents, keys, self._slots, firsts)[1]
        self.tables.append(table)

    @cached_property
    def _slots(self) -> I64:
        """The slot of each row that can match."""
        if (bitmap := self.bitmap) is None:
            return np.zeros(self._n_rows, np.int64)
        return kernels.selected(rank_keys)(self._keys[0], bitmap.low, bitmap.bits, bitmap.ranks)

    def overlaps(self, lows: I64, highs: I64) -> Mask:
        """Return which closed intervals may contain a key of the first column."""
        if not self.n_slots:
            return np.zeros(len(lows), np.bool_)
        if self.packing:
            return (lows <= self.packing[0][-1]) & (highs >= self.packing[0][0])
        if (bitmap := self.bitmap) is None:
            return _contain_any(lows, highs, self._keys[0])
        low, high = bitmap.low, bitmap.low + bitmap.span - 1
        first, last = (np.minimum(np.maximum(each, low), high) - low >> 6 for each in (lows, highs))
        found: Mask = (bitmap.ranks[last + 1] > bitmap.ranks[first]) & (lows <= high) & (highs >= low)
        return found

    def overlaps_translated(self, lows: I64, highs: I64, codes: NDArray[Any]) -> Mask:
        """Like `overlaps`, for intervals in another dictionary, which has these `codes` for ours."""
        if self.packing or not self.n_slots:
            return np.full(len(lows), bool(self.n_slots))
        return _contain_any(lows, highs, codes.take(self._keys[0]))

    def first_keys(self, sets: U64) -> tuple[I64, U64]:
        """Return the first key column of the rows that can match, and their sets, given those of all rows."""
        return self._keys[0], sets if self._rows is None or len(sets) == 1 else sets[self._rows]

    @property
    def is_direct(self) -> bool:
        """Whether an array with an element for every possible key is affordable."""
        bitmap = self.bitmap
        return bitmap is not None and not self.tables and bitmap.span <= max(DIRECT_MAX, 2 * self._n_rows)

    def united(self, sets: U64) -> U64:
        """Return the union of the rows' sets by key if it `is_direct`, else by slot, and a last 0."""
        sets = sets if self._rows is None else sets[self._rows]
        if self.bitmap and self.is_direct:
            found, at = np.zeros(self.bitmap.span + 1, np.uint64), self._keys[0] - self.bitmap.low
        else:
            found, at = np.zeros(self.n_slots + 1, np.uint64), self._slots
        unite(found, at, sets)
        return found

    @cached_property
    def row_of_slot(self) -> Lane | None:
        """For unique keys, the row of each slot and then -1; None if that is the slot itself."""
        if self._rows is None and (self.bitmap is None or self.tables or self.bitmap.ascends):
            return None
        rows = np.full(self.n_slots + 1, -1, np.int32)
        rows[self._slots] = np.arange(self._n_rows) if self._rows is None else self._rows
        return Lane(rows)

    @cached_property
    def _rows_by_slot(self) -> tuple[I64 | None, I64]:
        """The rows in the order of their slots, or None if that is their own, and each slot's first."""
        if self.bitmap and self.bitmap.ascends and not self.tables:
            is_first, keys = np.ones(self._n_rows + 1, np.bool_), self._keys[0]
            np.not_equal(keys[1:], keys[:-1], out=is_first[1:-1])
            return self._rows, is_first.nonzero()[0]
        order, offsets = kernels.selected(group_order)(self._slots, self.n_slots)
        return order if self._rows is None else self._rows[order], offsets

    def matches(self, slots: I64) -> Iterator[tuple[I64, I64]]:
        """Yield the pairs of an index into `slots`, where -1 has none, and a row of that slot, in chunks."""
        found = (slots >= 0).nonzero()[0]
        if not len(found):
            return
        slots, (order, offsets) = slots[found], self._rows_by_slot
        ends = (offsets[1:].take(slots) - offsets.take(slots)).cumsum()
        for start in range(0, int(ends[-1]), PAIRS_MAX):
            stop = min(start + PAIRS_MAX, int(ends[-1]))
            owners, positions = kernels.selected(list_matches)(slots, offsets, ends, start, stop)
            yield found.take(owners), positions if order is None else order.take(positions)


class Search:
    """Emits the lookups of some probes in an index. Each is computed for the rows that are left by then."""

    def __init__(self, index: KeyIndex, program: Program, probes: Sequence[Probe]) -> None:
        self._index, self._program = index, program
        if index.packing:
            probes = [_packed(program, probes, index.packing)]
        self._hashed = probes[1:] if index.bitmap else probes
        self._tables = [program.lane(Lane(each.reshape(-1))) for each in index.tables]
        self._hashed_slots: Linear | None = None
        if bitmap := index.bitmap:
            self._offsets = program.choose(probes[0][1], probes[0][0], constant(bitmap.low - 1)).plus(
                -bitmap.low
            )
            self._bits, self._ranks = program.lane(Lane(bitmap.bits)), program.lane(Lane(bitmap.ranks))

    def has_first_key(self) -> Linear:
        """Return a mask that the bitmap has cleared for the rows without a match."""
        program, bitmap = self._program, self._index.bitmap
        if bitmap is None:
            return TRUE if self._index.n_slots else FALSE
        if bitmap.n_slots == bitmap.span:
            return program.within(self._offsets, 0, bitmap.span - 1)
        lane = Lane(bitmap.bits.view(np.uint8), scale=-1, first_bit=0)
        if bitmap.span <= DIRECT_MAX:
            lane = Lane(np.negative(np.unpackbits(lane.numbers, bitorder="little").view(np.int8)))
        return program.load(program.lane(lane), self._offsets)

    def has_match(self) -> Linear:
        """Return the mask of the rows with a match."""
        if not self._tables:
            return self.has_first_key()
        return self._program.within(self.slots(), 0, self._index.n_slots)

    def sets(self, sets: U64, queries: int) -> Linear:
        """Return the union of the sets of each row's matches, given those of the indexed rows."""
        narrow = self._index.united(sets).astype(np.min_scalar_type(queries), copy=False)
        at = self._offsets if self._index.is_direct else self.slots()
        return self._program.load(self._program.lane(Lane(narrow)), at)

    def slots(self, *, all_match: bool = False) -> Linear:
        """Return each row's slot, or -1."""
        program, bitmap = self._program, self._index.bitmap
        if self._hashed_slots is not None:
            return self._hashed_slots
        if bitmap is None:
            slots = constant(0 if self._index.n_slots else -1)
        elif bitmap.n_slots == bitmap.span:
            slots = self._offsets if all_match else program.choose(self.has_first_key(), self._offsets, TRUE)
        else:
            offset = self._offsets.offset
            slots = program.emit(RANK, self._offsets.plus(-offset), x=self._bits, y=self._ranks, z=offset)
        for table, (keys, valid) in zip(self._tables, self._hashed, strict=False):
            slots = self._hashed_slots = program.either(program.emit(FIND, slots, keys, x=table), ~valid)
        return slots

    def rows(self, *, all_match: bool) -> Callable[[], Linear]:
        """Return the function that emits the row of each unique key, or -1."""
        slots = partial(self.slots, all_match=all_match)
        if (rows := self._index.row_of_slot) is None:
            return slots
        lane = self._program.lane(rows)
        return lambda: self._program.load(lane, slots())


def _contain_any(lows: I64, highs: I64, keys: NDArray[Any]) -> Mask:
    keys = np.sort(keys)
    return keys.searchsorted(highs, "right") > keys.searchsorted(lows)


def _packed(program: Program, probes: Sequence[Probe], ranges: Sequence[range]) -> Probe:
    packed, can_match = constant(0), TRUE
    for (numbers, valid), own in zip(probes, ranges, strict=True):
        packed = program.add(packed.times(len(own)), numbers.plus(-own.start))
        can_match = program.both(can_match, program.both(program.within(numbers, own[0], own[-1]), valid))
    return packed, can_match


def _in_units_of(key: Value, probe: Term) -> Value:
    """Convert exact numbers to the probe's scale. Those that it cannot hold become NULL."""
    steps = probe.type.scale - key.type.scale
    if steps == 0:
        return key
    if steps > 0:
        units, too_low, too_high = scale_up(key.data, key.type.scale, probe.type.scale)
        fits = ~(too_low | too_high)
    else:
        units, rest = np.divmod(key.data.astype(np.int64), 10**-steps)
        fits = rest == 0
    return Value(probe.type, units, both_valid(key.valid, fits))
