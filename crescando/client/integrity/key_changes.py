"""Verify unique and foreign keys on the state that a merge or a bulk load would leave.

As in the validation of a new constraint, values are compared as seeded 64-bit hashes. The client keeps those
that the write adds and removes, and storage computes those of the stored rows, page by page.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.constraints import Key, Unique
from crescando.client.integrity.keys import ComputedKey
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.row_hash import hash_rows
from crescando.compute.expressions.values import Value, from_column
from crescando.compute.statement.shape import Column
from crescando.schema import DataType, TableSchema

Columns = Mapping[str, Column]

Hashes = NDArray[np.uint64]

_COUNTED = 1 << 20
"""The hashes that are searched at a time."""

_DIRECTORY_BITS_MAX = 24
"""The directory of a `HashSet` has an entry for each value of this many leading bits."""


def columns_of(key: Key) -> tuple[str, ...]:
    """Return the columns on which a key depends."""
    return key.columns if isinstance(key, Unique) else key


def hashes_of(columns: Iterable[Column], seed: int) -> Hashes:
    """Return what ``hash_row`` gives for each of one or more rows."""
    values = [Value(DataType.INT64, np.array([seed], np.int64)), *map(from_column, columns)]
    hashes: Hashes = hash_rows(values).broadcast(len(values[1].data)).data.view(np.uint64)
    return hashes


def without_nulls(columns: Iterable[Column], n_rows: int) -> Mask:
    """Return which rows have a value in all of some columns."""
    is_complete = np.ones(n_rows, np.bool_)
    for each in columns:
        if each.valid is not None:
            is_complete &= each.valid
    return is_complete


def positions_in(ascending: NDArray[Any], hashes: NDArray[Any]) -> I64:
    """Return the index of each hash or number among some others, or -1."""
    if not len(ascending):
        return np.full(len(hashes), -1)
    at = ascending.searchsorted(hashes).clip(max=len(ascending) - 1)
    return np.where(ascending[at] == hashes, at, -1)


class HashSet:
    """Ascending, distinct hashes. They are spread evenly, so their leading bits nearly locate each one."""

    def __init__(self, ascending: Hashes) -> None:
        n_bits = min(len(ascending).bit_length() + 1, _DIRECTORY_BITS_MAX)
        self._ascending, self._shift = ascending, np.uint64(64 - n_bits)
        self._starts = np.zeros(1 << n_bits, np.int32 if len(ascending) < 1 << 31 else np.int64)
        """By leading bits, one more than the index of the first hash that has them, or 0."""
        for start in reversed(range(0, len(ascending), _COUNTED)):
            slots = self._slots(ascending[start : start + _COUNTED])
            firsts = np.flatnonzero(np.diff(slots, prepend=-1))
            self._starts[slots[firsts]] = start + firsts + 1

    def _slots(self, hashes: Hashes) -> I64:
        return (hashes >> self._shift).view(np.int64)

    def positions(self, hashes: Hashes) -> I64:
        """Like `positions_in`."""
        found, starts = np.full(len(hashes), -1), self._starts[self._slots(hashes)]
        rows = starts.nonzero()[0]
        at = starts[rows].astype(np.int64) - 1
        while len(rows):
            present, wanted = self._ascending[at], hashes[rows]
            equal = (present == wanted).nonzero()[0]
            found[rows[equal]] = at[equal]
            further = ((present < wanted) & (at < len(self._ascending) - 1)).nonzero()[0]
            rows, at = rows[further], at[further] + 1
        return found


class HashBag:
    """Hashes that arrive in parts."""

    def __init__(self) -> None:
        self._joined, self._is_sorted = bytearray(), True  # Concatenating would need twice the memory.

    def __len__(self) -> int:
        return len(self._joined) // 8

    def add(self, hashes: Hashes) -> None:
        """Add some."""
        try:
            self._joined += hashes.tobytes()
        except BufferError:  # A caller still has the result of `ascending`.
            self._joined = self._joined + hashes.tobytes()
        self._is_sorted &= not len(hashes)

    def ascending(self) -> Hashes:
        """Return all, without a copy."""
        hashes = np.frombuffer(self._joined, np.uint64)
        if not self._is_sorted:
            hashes.sort()
            self._is_sorted = True
        return hashes

    def distinct(self) -> Hashes:
        """Like `ascending`, with each hash once."""
        hashes = self.ascending()
        is_new = hashes[1:] != hashes[:-1]
        return hashes if is_new.all() else hashes[np.append(True, is_new)]

    @property
    def has_repeats(self) -> bool:
        """Whether a hash has been added twice."""
        hashes = self.ascending()
        return bool((hashes[1:] == hashes[:-1]).any())


class KeyChanges:
    """The values that one key of a table gains, and those that it loses by deletes and by updates."""

    def __init__(self, table: TableSchema, key: Key, seed: int) -> None:
        self.key, self._seed = key, seed
        self._computed = ComputedKey(key, table) if isinstance(key, Unique) else None
        self.gained, self.deleted, self.updated = HashBag(), HashBag(), HashBag()

    def note(self, old: Columns | None, new: Columns | None) -> None:
        """Record a change of some rows. An insert has no `old` values, and a delete no `new` ones."""
        lost = self.deleted if new is None else self.updated
        if self._computed is not None:
            for bag, rows in ((lost, old), (self.gained, new)):
                if rows is not None and len((parts := self._computed.of_columns(rows))[0]):
                    bag.add(hashes_of(parts, self._seed))
            return
        before, after = (None if each is None else self.of_rows(each) for each in (old, new))
        is_changed = True if before is None or after is None else before[0] != after[0]
        for bag, found in ((lost, before), (self.gained, after)):
            if found is not None:
                hashes, is_complete = found
                bag.add(hashes[is_complete & is_changed])

    def of_rows(self, rows: Columns) -> tuple[Hashes, Mask]:
        """Return the hash of a plain key in each row, and whether it has no NULL there."""
        parts = [rows[name] for name in columns_of(self.key)]
        return hashes_of(parts, self._seed), without_nulls(parts, len(parts[0]))


class Occurrences:
    """`counts` the rows that have each of some ascending, distinct hashes."""

    def __init__(self, wanted: Hashes) -> None:
        self._wanted, self.counts = HashSet(wanted), np.zeros(len(wanted), np.int32)

    def add(self, hashes: Hashes, sign: int = 1) -> None:
        """Count further rows, or subtract them."""
        for start in range(0, len(hashes) if len(self.counts) else 0, _COUNTED):
            at = self._wanted.positions(hashes[start : start + _COUNTED])
            np.add.at(self.counts, at[at >= 0], np.int32(sign))

    def apply(self, changes: KeyChanges) -> None:
        """Account for the changes of the key."""
        self.add(changes.gained.ascending())
        self.add(changes.deleted.ascending(), -1)
        self.add(changes.updated.ascending(), -1)


def counts_after(stored: Iterable[Hashes], changes: KeyChanges | None, wanted: Hashes) -> NDArray[np.int32]:
    """Return in how many rows each of some ascending, distinct hashes would occur after the changes."""
    found = Occurrences(wanted)
    for page in stored if len(wanted) else ():
        found.add(page)
    if changes is not None:
        found.apply(changes)
    return found.counts


def share_only_a_hash(table: TableSchema, unique: Unique, values: Iterable[Sequence[Any]]) -> bool:
    """Return whether some values of a key differ although their hashes are equal."""
    forms = {repr([x + 0.0 if isinstance(x, float) else x for x in row]) for row in values}
    has_forms = any(table.column(name).type.descriptor.canonical for name in unique.columns)
    return len(forms) > 1 and not has_forms  # 5 and 5.0 are two forms of one value.
