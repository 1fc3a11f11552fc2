"""Staged rows, numbered consecutively and indexed by the key of the table into which they are merged."""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Sequence

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import Value, recode
from crescando.compute.statement.partition import carries_positions
from crescando.engine.scan.branches.key_table import KeyTable
from crescando.engine.scan.branches.matching import localised
from crescando.engine.scan.write.inserts import key_words
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.storage.table import ScanTable

STEP_ROWS = 1 << 16
"""The rows that one step reads or indexes."""

STRING_STEP_ROWS = 1 << 13
"""The same if it looks up strings."""

Actions = NDArray[np.int8]
"""An `Action` for each row, or 0 for none."""


class StagedKeys(ABC):
    """The rows that `source` has now. Run `index` to its end before a lookup.

    `key_ids` are the columns of the source that have the table's key, if their ids differ.

    Attributes
    ----------
    is_used : ndarray of bool
        The rows that take part in the merge.
    """

    def __init__(self, source: SegmentSet, table: ScanTable, key_ids: Sequence[int] = ()) -> None:
        self._source, self._table, self._key_ids = source, table, key_ids or table.declared_ids
        self._state = self._current_state()
        self._segments = [each for each in source.all_segments() if each.n_rows]
        self._starts = np.cumsum([0, *(each.n_rows for each in self._segments)])
        self.n_rows = int(self._starts[-1])
        self.is_used: Mask = np.zeros(self.n_rows, np.bool_)
        # A replica may hold only one of two positions that have the same key.
        self._is_by_position = carries_positions(table.schema) or bool(table.schema.global_key)
        n_words = len(table.declared_ids) + self._is_by_position
        self._words = [np.empty(self.n_rows, np.int64) for _ in range(n_words)]
        self._bounds = 0, 0
        self._tables: list[KeyTable] = []

    def _current_state(self) -> list[object]:
        segments = [
            (x, x.n_rows, x.zones, tuple(x.versions.items())) for x in self._source.all_segments() if x.n_rows
        ]
        dictionaries = (*self._source.dictionaries.values(), *self._table.dictionaries.values())
        return [self._table.ranges, segments, list(map(id, dictionaries))]

    @property
    def is_outdated(self) -> bool:
        """Whether the rows have moved or changed."""
        return self._state != self._current_state()

    @property
    def n_bytes(self) -> int:
        """The approximate memory."""
        return self.n_rows * (2 + 8 * len(self._words)) + sum(each.n_bytes for each in self._tables)

    def blocks(self, n_rows_max: int) -> Iterator[tuple[Block, slice]]:
        """Yield blocks that cover the rows, each with their numbers."""
        types, dictionaries = self._source.types, self._source.dictionaries
        for segment, first in zip(self._segments, self._starts.tolist(), strict=False):
            for start in range(0, segment.n_rows, n_rows_max):
                stop = min(start + n_rows_max, segment.n_rows)
                yield Block(segment, start, stop, types, dictionaries), slice(first + start, first + stop)

    @abstractmethod
    def index(self) -> Iterator[None]:
        """Read and index the keys in steps."""

    @abstractmethod
    def find(self, segment: Segment, rows: I64 | slice) -> tuple[I64, Actions]:
        """For some stored rows, return the staged row with the key of each, or -1, and what happens to it."""

    @abstractmethod
    def _select(self, block: Block, numbers: slice) -> Mask:
        """Return which rows of a block take part, provided that they are live and have a key."""

    def _read(self) -> Iterator[None]:
        """Fill `is_used` and the words of the keys."""
        table, lows, highs = self._table, [], []
        foreign = {
            x for x in self._key_ids if self._source.dictionaries.get(x) is not table.dictionaries.get(x)
        }
        for block, numbers in self.blocks(STRING_STEP_ROWS if foreign else STEP_ROWS):
            is_used = self._select(block, numbers)
            if (live := block.live()) is not None:
                is_used &= live
            for words, column_id in zip(self._words, self._key_ids, strict=False):
                key = block.column(column_id)
                key = recode(localised(key), table.dictionaries[column_id]) if column_id in foreign else key
                words[numbers] = key_words(key)
                is_used &= key.known()
            if self._is_by_position:
                self._words[-1][numbers] = block.positions().view(np.int64)
            self.is_used[numbers] = is_used
            lows.append(int(self._words[0][numbers].min()))
            highs.append(int(self._words[0][numbers].max()))
            yield
        self._bounds = min(lows, default=0), max(highs, default=0)

    def _new_table(self, n_keys: int) -> KeyTable:
        self._tables.append(KeyTable(self._words, n_keys, self._bounds))
        return self._tables[-1]

    def _steps(self) -> Iterator[slice]:
        return (
            slice(first, min(first + STEP_ROWS, self.n_rows)) for first in range(0, self.n_rows, STEP_ROWS)
        )

    def _words_of(self, segment: Segment, rows: I64 | slice) -> list[I64]:
        types = self._table.types
        words = [key_words(Value(types[each], segment.data[each][rows])) for each in self._table.declared_ids]
        return [*words, segment.position[rows].view(np.int64)] if self._is_by_position else words

    def _by_segment(self, rows: I64) -> Iterator[tuple[int, I64 | slice]]:
        """Yield the index of each segment that has some of these rows, and where they are among them."""
        if not len(rows):
            return
        first, last = self._starts.searchsorted([rows.min(), rows.max()], "right") - 1
        if first == last:  # Rows are often staged in their stored order.
            yield int(first), slice(None)
            return
        indexes = self._starts.searchsorted(rows, "right") - 1
        for index in np.bincount(indexes).nonzero()[0].tolist():
            yield index, (indexes == index).nonzero()[0]

    def take(self, column_id: int, rows: I64) -> Value:
        """Return a column of some rows."""
        kind = self._source.types[column_id]
        data, valid = np.empty(len(rows), PHYSICAL[kind]), None
        for index, at in self._by_segment(rows):
            segment, own = self._segments[index], rows[at] - self._starts[index]
            data[at] = segment.data[column_id][own]
            if (bits := segment.valid.get(column_id)) is not None:
                valid = np.ones(len(rows), np.bool_) if valid is None else valid
                valid[at] = bits[own]
        return Value(kind, data, valid, None, self._source.dictionaries.get(column_id))
