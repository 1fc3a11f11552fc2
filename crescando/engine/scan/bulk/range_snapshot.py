"""Snapshot key ranges and transfer them to another engine in chunks (live migration, RB13 §6.4).

Invariants:

- A snapshot reads only copy-on-write segment snapshots, and its chunk boundaries are fixed when it is taken.
  A chunk is therefore identical whenever it is requested, so a transfer can resume.
- A chunk carries each string that its rows use once.

Boundaries are chosen by row count and average row size. If string lengths are heavily skewed, oversized
chunks are then halved, down to a single row.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from crescando.engine.base import TransferChunk
from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import Mask
from crescando.engine.expressions.values import Value, distinct_codes
from crescando.engine.scan.write.inserts import to_stored
from crescando.engine.statement.load_steps import LoadRecords
from crescando.engine.statement.shape import Column
from crescando.engine.storage.export import RowSelection, gather, select_rows
from crescando.engine.storage.segment import SegmentSnapshot
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import validate_chunk, validate_staged
from crescando.errors import InvariantError
from crescando.schema import TableSchema
from crescando.types import Scope

CHUNK_BYTES = 1 << 20
"""The target size of a chunk."""

SKEW_FACTOR = 4
"""A chunk is split once its strings exceed this multiple of `CHUNK_BYTES`."""

SLICE_ROWS = 1 << 10
"""The most rows that are counted as one unit when choosing chunk boundaries."""


class _RowSpan(NamedTuple):
    """Consecutive rows of a segment snapshot, including any that are deleted or outside `scope`.

    A `scope` of None covers the whole segment.
    """

    snapshot: SegmentSnapshot
    start: int
    stop: int
    scope: Scope | None

    @property
    def selection(self) -> RowSelection:
        """The live rows within the scope."""
        return select_rows(self.snapshot, self.scope, self.start, self.stop)


class RowsSnapshot:
    """A snapshot of one table's rows within a scope, divided into chunks.

    It holds the visible rows or, if `load` is given, the rows staged by that load.
    """

    def __init__(self, schema: TableSchema, rows: SegmentSet, scope: Scope, load: str = "") -> None:
        self._table, self._version, self._load = schema.id, schema.version, load
        self._types = rows.stored_columns
        self._dictionaries = {i: dictionary for i, dictionary in rows.dictionaries.items() if i in rows.types}
        chosen = [
            (segment.snapshot(), within) for segment, within in rows.segments_in(scope) if segment.n_rows
        ]
        self.snapshots = [snapshot for snapshot, _ in chosen]
        self.n_rows = 0
        # The ring position, plus a value and a validity flag per column.
        fixed_bytes = 8 + sum(PHYSICAL[kind].itemsize + 1 for _, kind in self._types)
        # A chunk carries each string once, so a small dictionary costs less per row.
        string_bytes = (
            dictionary.string_bytes // max(len(dictionary), CHUNK_BYTES // fixed_bytes)
            for dictionary in self._dictionaries.values()
        )
        self._row_bytes = fixed_bytes + sum(string_bytes)
        self.chunks = self._split(chosen)

    @property
    def n_bytes(self) -> int:
        """The approximate size of all chunks."""
        return self.n_rows * self._row_bytes

    def _split(self, chosen: Sequence[tuple[SegmentSnapshot, Scope | None]]) -> list[list[_RowSpan]]:
        """Divide the rows into chunks, and count them in `n_rows`."""
        n_rows_max = max(CHUNK_BYTES // self._row_bytes, 1)
        chunks: list[list[_RowSpan]] = []
        room = 0
        for snapshot, within in chosen:
            for start, stop, count in _slices(snapshot, within, max(min(n_rows_max // 8, SLICE_ROWS), 1)):
                if count == 0:
                    continue
                if count > room:
                    chunks.append([])
                    room = max(n_rows_max, count)
                spans = chunks[-1]
                room -= count
                self.n_rows += count
                if spans and spans[-1].snapshot is snapshot and spans[-1].stop == start:
                    start = spans.pop().start
                spans.append(_RowSpan(snapshot, start, stop, within))
        skewed = [i for i, dictionary in self._dictionaries.items() if _is_skewed(dictionary, n_rows_max)]
        if not skewed:
            return chunks
        return [each for chunk in chunks for each in self._split_skewed(chunk, skewed)]

    def _split_skewed(self, spans: list[_RowSpan], skewed: list[int]) -> Iterator[list[_RowSpan]]:
        """Halve a chunk recursively until its strings are within the size limit."""
        selections = [span.selection for span in spans]
        n_rows = sum(each.n_rows for each in selections)
        if n_rows <= 1 or sum(self._string_bytes(i, selections) for i in skewed) <= SKEW_FACTOR * CHUNK_BYTES:
            yield spans
            return
        left: list[_RowSpan] = []
        right: list[_RowSpan] = []
        half, done = n_rows // 2, 0
        for span, each in zip(spans, selections, strict=True):
            if done + each.n_rows <= half:
                left.append(span)
            elif done >= half:
                right.append(span)
            else:
                middle = each.source_row(half - done)
                left.append(span._replace(stop=middle))
                right.append(span._replace(start=middle))
            done += each.n_rows
        yield from self._split_skewed(left, skewed)
        yield from self._split_skewed(right, skewed)

    def _string_bytes(self, column_id: int, selections: Sequence[RowSelection]) -> int:
        values, valid = gather(column_id, PHYSICAL[dict(self._types)[column_id]], selections)
        dictionary = self._dictionaries[column_id]
        used, _ = distinct_codes(values if valid is None else values[valid], len(dictionary))
        return dictionary.bytes_of(used)

    def chunk(self, index: int) -> TransferChunk:
        """Build a chunk, with its strings recoded to a dictionary of its own."""
        selections = [span.selection for span in self.chunks[index]]
        position = np.empty(sum(each.n_rows for each in selections), np.uint64)
        start = 0
        for each in selections:
            stop = start + each.n_rows
            each.gather(each.source.position, position[start:stop])
            start = stop
        columns = []
        for column_id, kind in self._types:
            values, valid = gather(column_id, PHYSICAL[kind], selections)
            dictionary = self._dictionaries.get(column_id)
            if dictionary is None:
                columns.append(Column(kind, values, valid))
                continue
            non_null: Mask | slice = slice(None) if valid is None else valid
            used, local_codes = distinct_codes(values[non_null], len(dictionary))
            codes = np.zeros(len(values), np.int32)
            codes[non_null] = local_codes
            columns.append(Column(kind, codes, valid, dictionary.take(used)))
        return TransferChunk(self._table, self._version, position, tuple(columns), self._load)


class ScanRangeSnapshot:
    """A snapshot of all tables within a scope; implements `engine.base.Image`.

    The bulk load records, if there are any, form the first chunk.
    """

    def __init__(self, tables: Iterable[ScanTable], scope: Scope, records: LoadRecords) -> None:
        self._head = (
            [] if records.is_empty else [TransferChunk(0, 0, np.zeros(0, np.uint64), (), records=records)]
        )
        self._tables = []
        for table in tables:
            self._tables.append(RowsSnapshot(table.schema, table, scope))
            for load, staged in table.staged.items():
                self._tables.append(RowsSnapshot(table.schema, staged, scope, load))
        self._first_chunks = np.cumsum([0, *(len(each.chunks) for each in self._tables)])
        self.n_rows = sum(each.n_rows for each in self._tables)
        self.n_bytes = sum(each.n_bytes for each in self._tables)
        self.n_chunks = len(self._head) + int(self._first_chunks[-1])
        self._is_closed = False

    def chunk(self, index: int) -> TransferChunk:
        """Return a chunk by its number."""
        if not 0 <= index < self.n_chunks or self._is_closed:
            raise InvariantError(
                f"cannot read chunk {index} of {self.n_chunks}: out of range, or the snapshot is closed"
            )
        if index < len(self._head):
            return self._head[index]
        index -= len(self._head)
        table = int(np.searchsorted(self._first_chunks, index, side="right")) - 1
        return self._tables[table].chunk(index - int(self._first_chunks[table]))

    def close(self) -> None:
        """Release the segment snapshots."""
        for table in self._tables:
            for snapshot in table.snapshots:
                snapshot.close()
        self._tables = []
        self._is_closed = True

    def array_bytes(self) -> dict[int, int]:
        """Return the bytes retained in each array, by object id."""
        kept: dict[int, int] = {}
        for table in self._tables:
            for snapshot in table.snapshots:
                kept |= snapshot.array_bytes()
        return kept


def load_chunk(table: ScanTable, chunk: TransferChunk) -> None:
    """Add the rows of a received chunk to a table, or to the staged rows of one of its loads.

    Raises
    ------
    InvariantError
        If the chunk does not fit the schema or the table's key ranges, or its load is not open.
    """
    schema = table.schema
    target: SegmentSet = table
    if chunk.load:
        staged = table.staged.get(chunk.load)
        if staged is None:
            raise InvariantError(f"received rows of load {chunk.load!r}, which is not open")
        validate_staged(chunk, schema, staged.stored_columns)
        target = staged
    else:
        validate_chunk(chunk, schema)
    range_indexes = table.range_index_of(chunk.position)
    if len(range_indexes) and int(range_indexes.min()) < 0:
        raise InvariantError(f"a chunk of table {schema.name!r} has rows outside the expected key ranges")
    values: dict[int, Value] = {
        column_id: to_stored(column, slice(None), table.dictionaries.get(column_id))
        for (column_id, _), column in zip(target.stored_columns, chunk.columns, strict=True)
    }
    target.add_rows(range_indexes, values, chunk.position)


def _slices(snapshot: SegmentSnapshot, scope: Scope | None, n_rows: int) -> Iterator[tuple[int, int, int]]:
    """Yield (start, stop, live rows in scope) for each slice of `n_rows` rows."""
    bounds = [*range(0, snapshot.n_rows, n_rows), snapshot.n_rows]
    inside = snapshot.live_in_scope(scope, 0, snapshot.n_rows)
    counts = np.diff(bounds) if inside is None else np.add.reduceat(inside, bounds[:-1], dtype=np.int64)
    for (start, stop), count in zip(pairwise(bounds), counts.tolist(), strict=True):
        yield start, stop, count


def _is_skewed(dictionary: Dictionary, n_rows: int) -> bool:
    """Whether a few long strings could make a chunk of `n_rows` rows far larger than average."""
    limit = SKEW_FACTOR * CHUNK_BYTES // 2
    if dictionary.longest * n_rows <= limit or dictionary.string_bytes <= limit:
        return False
    lengths = dictionary.strings.lengths
    return int(lengths[lengths * n_rows > limit].sum()) > limit
