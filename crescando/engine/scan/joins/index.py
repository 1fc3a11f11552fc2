"""An index on the join keys of rows in memory.

Each distinct key has a *slot*, with the union of its rows' sets. A first key column that is dense enough
indexes a bitmap, in which a key's slot is its rank. Any other column is hashed together with the slot that
the columns before it have found. Strings are compared by their codes in the indexed column's dictionary.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.frame_of_reference import FrameOfReference
from crescando.engine.columns.scaled import scale_up
from crescando.engine.columns.sort_keys import I64
from crescando.engine.expressions.values import Value, both_valid
from crescando.engine.kernels.base import U8, U64
from crescando.engine.kernels.grouping import group_order
from crescando.engine.kernels.joining import ALL_ROWS, find_hashed, probe_dense, probe_direct
from crescando.engine.kernels.query_sets import factorize_hashed
from crescando.engine.scan.joins.rows import (
    PAIRS_MAX,
    HeldRows,
    JoinedRows,
    Part,
    Queries,
    RowsBySlot,
    StoredPart,
    unite,
    value_of,
)
from crescando.engine.statement.relations import split_id
from crescando.engine.statement.shape import ColumnRef, Term

SPAN_MAX, SPAN_PER_KEY, SPAN_MIN = 1 << 27, 128, 1 << 23
"""Keys index a bitmap if their range is at most the first, and at most the second per key plus the third."""

DIRECT_MAX = 1 << 17
"""Unique keys index an array of sets directly if their range is at most this, or twice their number."""

EVERY_QUERY: U64 = np.array([(1 << 64) - 1], np.uint64)

Found = tuple[I64, U64, I64]
"""The rows that have a match, the queries that accept both, and the slots."""

_Numbers = tuple[U8, int, int, int, I64]
"""The first arguments of `probe_dense`."""


class _Bitmap:
    def __init__(self, keys: I64, low: int, high: int) -> None:
        self.low, self.span, n_words = low, high - low + 1, (high - low) // 64 + 2
        if 64 * len(keys) < high - low:
            self._bits = np.zeros(n_words, np.uint64)
            unite(self._bits, keys - low >> 6, np.uint64(1) << (keys - low & 63).view(np.uint64))
        else:
            is_present = np.zeros(64 * n_words, np.bool_)
            is_present[keys - low] = True
            self._bits = np.packbits(is_present, bitorder="little").view(np.uint64)
        self._ranks = np.zeros(n_words, np.uint32)
        np.cumsum(np.bitwise_count(self._bits[:-1]), dtype=np.uint32, out=self._ranks[1:])
        self.n_slots, self.n_bytes = int(self._ranks[-1]), 12 * n_words

    def probe(self, numbers: _Numbers, sets: U64, slot_sets: U64) -> Found:
        return kernels.selected(probe_dense)(
            *_from(self.low, numbers), sets, self._bits, self._ranks, slot_sets
        )


class KeyIndex:
    """An index on `keys`, for lookups of the expressions `probes`. `sets` has one element or one per row."""

    def __init__(self, keys: Sequence[Value], probes: Sequence[Term], sets: U64, n_rows: int) -> None:
        keys = [_in_units_of(key, probe) for key, probe in zip(keys, probes, strict=True)]
        valid = None
        for key in keys:
            valid = both_valid(valid, key.valid)
        self._rows = None if valid is None or valid.all() else valid.nonzero()[0]
        """The rows whose keys can match; None for all."""
        if self._rows is not None:
            keys, n_rows = [key.take(self._rows) for key in keys], len(self._rows)
            sets = sets if len(sets) == 1 else sets[self._rows]
        # Selecting rows can give a computed key another dictionary.
        self._probes, self._dictionaries = probes, [key.dictionary for key in keys]
        self._bitmap: _Bitmap | None = None
        self._tables: list[I64] = []
        self._slots, self.n_slots = np.zeros(n_rows, np.int64), min(n_rows, 1)
        for key in keys if n_rows else ():
            self._add_column(np.require(key.data, np.int64, ("C", "W")))
        self.is_unique = self.n_slots == n_rows
        self._sets, self._slot_sets = sets, sets[:1]
        self._is_uniform = len(sets) <= 1 or bool(sets.min() == sets.max())
        self._low: int | None = None
        """Set if a key minus this is its slot, which saves the bitmap where it would reject few rows."""
        if not self._is_uniform:
            n_sets, bitmap = self.n_slots, self._bitmap
            if bitmap and self.is_unique and not self._tables and bitmap.span <= max(DIRECT_MAX, 2 * n_rows):
                self._low, n_sets = bitmap.low, bitmap.span + 1
                self._slots = keys[0].data.astype(np.int64) - bitmap.low
            self._slot_sets = np.zeros(n_sets, np.uint64)
            unite(self._slot_sets, self._slots, sets)
        self.n_bytes = 24 * n_rows + sum(each.nbytes for each in self._tables)
        self.n_bytes += self._bitmap.n_bytes if self._bitmap else 0

    def _add_column(self, keys: I64) -> None:
        if self._bitmap is None and not self._tables:
            low, high = int(keys.min()), int(keys.max())
            if high - low <= min(SPAN_MAX, SPAN_PER_KEY * len(keys) + SPAN_MIN):
                self._bitmap = _Bitmap(keys, low, high)
                self._slots = self._bitmap.probe(_plain(keys), EVERY_QUERY, EVERY_QUERY)[2]
                self.n_slots = self._bitmap.n_slots
                return
        table = np.full((2 << len(keys).bit_length(), 2), -1)
        parents, self._slots, firsts = self._slots, np.empty_like(keys), np.empty_like(keys)
        self.n_slots = kernels.selected(factorize_hashed)(table, 0, parents, keys, self._slots, firsts)[1]
        self._tables.append(table)

    def probe(self, rows: JoinedRows, queries: Queries) -> Found:
        """Look up rows, which may have gaps only if the first probe is a column."""
        if not self.n_slots:
            return ALL_ROWS, np.zeros(0, np.uint64), ALL_ROWS
        if self._bitmap is None:
            kept, sets, slots = np.arange(rows.n_rows), rows.each_set, np.zeros(rows.n_rows, np.int64)
        else:
            numbers, sets = _stored_numbers(rows, self._probes[0]), rows.sets
            if numbers is None:
                keys, sets = self._keys(0, rows, None, sets, queries)
                numbers = _plain(keys)
            if self._low is not None:
                return kernels.selected(probe_direct)(*_from(self._low, numbers), sets, self._slot_sets)
            slot_sets = EVERY_QUERY if self._tables else self._slot_sets
            kept, sets, slots = self._bitmap.probe(numbers, sets, slot_sets)
            if not self._tables:
                return kept, sets, slots
        for level, table in enumerate(self._tables, self._bitmap is not None):
            keys, sets = self._keys(level, rows, kept, sets, queries)
            slots = kernels.selected(find_hashed)(table, slots, np.require(keys, np.int64, "C"))
            left = ((slots >= 0) & (sets != 0)).nonzero()[0]
            kept, sets, slots = kept[left], sets[left], slots[left]
        sets = sets & (self._slot_sets if self._is_uniform else self._slot_sets[slots])
        left = (sets != 0).nonzero()[0]
        return kept[left], sets[left], slots[left]

    def _keys(
        self, level: int, rows: JoinedRows, kept: I64 | None, sets: U64, queries: Queries
    ) -> tuple[NDArray[Any], U64]:
        """Return a key column of the probing rows as integers, and their sets, emptied where it is NULL."""
        value, dictionary = (
            value_of(self._probes[level], queries.frame(rows, kept)),
            self._dictionaries[level],
        )
        keys = value.data
        if dictionary is not None and value.dictionary is not dictionary:
            keys = value.get_dictionary().codes_in(dictionary).take(keys)
        return keys, sets if value.valid is None else sets * value.valid

    def prepare_matches(self, held: HeldRows) -> Part:
        """Order the indexed rows by slot, which `matches` requires; return the part whose rows it yields."""
        if self.is_unique and self._low is None and (self._slots[1:] > self._slots[:-1]).all():
            return held if self._rows is None else RowsBySlot(held, self._rows)
        if self.is_unique:
            order = np.zeros(max(self.n_slots, len(self._slot_sets)), np.int64)
            order[self._slots] = np.arange(len(self._slots)) if self._rows is None else self._rows
            return RowsBySlot(held, order)
        order, offsets = kernels.selected(group_order)(self._slots, self.n_slots)
        sets = self._sets if self._is_uniform else self._sets[order]
        self._duplicates = order if self._rows is None else self._rows[order], offsets, sets
        return held

    def matches(self, found: Found) -> Iterator[Found]:
        """Yield the result of `probe` with an indexed row in place of each slot, in chunks."""
        if self.is_unique:
            yield found
            return
        (kept, sets, slots), (order, offsets, own_sets) = found, self._duplicates
        counts = offsets[slots + 1] - offsets[slots]
        ends = counts.cumsum()
        for start in range(0, int(ends[-1]) if len(ends) else 0, PAIRS_MAX):
            stop = min(start + PAIRS_MAX, int(ends[-1]))
            first, last = ends.searchsorted((start, stop - 1), "right").tolist()
            sizes = np.diff(np.minimum(ends[first : last + 1], stop), prepend=start)
            owners = np.arange(first, last + 1).repeat(sizes)
            at = offsets[slots[owners] + 1] - ends[owners] + np.arange(start, stop)
            both = sets[owners]
            if not self._is_uniform:
                both &= own_sets[at]
                left = (both != 0).nonzero()[0]
                owners, both, at = owners[left], both[left], at[left]
            yield kept[owners], both, order[at]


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


def _from(low: int, numbers: _Numbers) -> _Numbers:
    """Subtract a number from all keys, modulo 2**64."""
    data, width, base, scale, rows = numbers
    return data, width, (base - low + (1 << 63)) % (1 << 64) - (1 << 63), scale, rows


def _plain(keys: NDArray[Any]) -> _Numbers:
    keys = np.ascontiguousarray(keys, np.int64 if keys.dtype.kind == "u" else None)
    return keys.view(np.uint8), keys.itemsize, 0, 1, ALL_ROWS


def _stored_numbers(rows: JoinedRows, term: Term) -> _Numbers | None:
    """Return a key column in its stored encoding, if the kernel can read that."""
    if not isinstance(term, ColumnRef) or term.type.is_textual:
        return None
    part, at = rows.locate(term.column)
    if not isinstance(part, StoredPart) or (column := split_id(term.column)[1]) in part.block.segment.valid:
        return None
    block, at = part.block, ALL_ROWS if at is None else at
    lane = block.segment.data[column]
    if isinstance(lane, np.ndarray) and lane.dtype.kind == "i":
        return (*_plain(lane[block.start : block.stop])[:4], at)
    if not isinstance(lane, FrameOfReference):
        return None
    # The kernel computes in 64 bits, so a narrower type must not wrap around.
    largest = abs(lane.base) + (lane.scale << 8 * lane.width - 1)
    if lane.dtype.itemsize < 8 and largest >> 8 * lane.dtype.itemsize - 1:
        return None
    return (
        lane.numbers[block.start : block.stop].ravel().view(np.uint8),
        lane.width,
        lane.base,
        lane.scale,
        at,
    )
