"""Snapshot key ranges and transfer them to another engine in chunks (live migration, RB13 §6.4).

Invariants:

- A snapshot reads only copy-on-write segment snapshots, and its chunk boundaries are fixed when it is taken.
  A chunk is therefore identical whenever it is requested, so a transfer can resume.
- A chunk is a part of one segment, in its encoding, and carries each string that its rows use once.

Boundaries are chosen by row count and average row size. If string lengths are heavily skewed, oversized
chunks are then halved, down to a single row.
"""

from collections.abc import Generator, Iterable, Iterator
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.frame_of_reference import take_encoded
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.expressions.values import distinct_codes
from crescando.compute.statement.encoded_rows import EncodedRows, EncodedValues
from crescando.compute.statement.load_steps import LoadRecords
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.shape import Column
from crescando.engine.base import BucketSums, EncodedChunk, StaleBuckets, TransferChunk
from crescando.engine.row_hashes import U64
from crescando.engine.storage.row_hasher import RowHasher
from crescando.engine.storage.segment import SegmentSnapshot
from crescando.engine.storage.segment_set import SegmentSet
from crescando.engine.storage.table import ScanTable
from crescando.errors import InvariantError
from crescando.schema import DataType, TableSchema
from crescando.types import Scope

CHUNK_BYTES = 2 << 20
"""The target size of a chunk."""

SKEW_FACTOR = 4
"""A chunk is split once its strings exceed this multiple of `CHUNK_BYTES`."""

CHUNK_ROWS = 1 << 16
"""The most rows of a chunk, which bounds the time to export and import it."""

GROUP_CHUNKS = 16
"""The most chunks whose few stale rows are sent as one, which saves the fixed cost of the others."""


class _RowSpan(NamedTuple):
    """Consecutive rows of a segment snapshot, including any that are deleted or outside `scope`.

    A `scope` of None covers the whole segment.
    """

    snapshot: SegmentSnapshot
    start: int
    stop: int
    scope: Scope | None

    def rows(self) -> tuple[I64 | slice, int]:
        """Return the live rows within the scope, and their number."""
        inside = self.snapshot.live_in_scope(self.scope, self.start, self.stop)
        if inside is None:
            return slice(self.start, self.stop), self.stop - self.start
        rows = inside.nonzero()[0] + self.start
        return rows, len(rows)


def _spans(snapshot: SegmentSnapshot, scope: Scope | None, n_rows_max: int) -> Iterator[_RowSpan]:
    """Divide a segment by its selected rows. They are sparse after a split, and a chunk has a fixed cost."""
    inside = snapshot.live_in_scope(scope, 0, snapshot.n_rows)
    if inside is None:
        starts = list(range(0, snapshot.n_rows, n_rows_max))
    else:
        starts = inside.nonzero()[0][::n_rows_max].tolist()
    for start, stop in pairwise([*starts, snapshot.n_rows]):
        yield _RowSpan(snapshot, start, stop, scope)


class RowsSnapshot:
    """A snapshot of one table's rows within a scope, divided into chunks.

    It holds the visible rows or, if `load` is given, the rows staged by that load.
    """

    def __init__(self, schema: TableSchema, rows: SegmentSet, scope: Scope, load: str = "") -> None:
        self._table, self._version, self._load = schema.id, schema.version, load
        self._types = rows.stored_columns
        self._dictionaries = {i: dictionary for i, dictionary in rows.dictionaries.items() if i in rows.types}
        self.snapshots: list[SegmentSnapshot] = []
        self.chunks: list[_RowSpan] = []
        self.n_rows = self.n_bytes = 0
        self._skewed: dict[int, list[int]] = {}  # The columns, by the row count of a chunk.
        for segment, within in rows.segments_in(scope):
            if segment.n_rows:
                self._add(segment.snapshot(), within)

    def _add(self, snapshot: SegmentSnapshot, scope: Scope | None) -> None:
        """Divide a segment into chunks."""
        self.snapshots.append(snapshot)
        fixed_bytes = 1 + sum(snapshot.array_bytes().values()) // snapshot.n_rows
        # A chunk carries each string once, so a small dictionary costs less per row.
        row_bytes = fixed_bytes + sum(
            dictionary.string_bytes // len(dictionary)
            for dictionary in self._dictionaries.values()
            if dictionary.string_bytes > CHUNK_BYTES
        )
        n_rows_max = min(max(CHUNK_BYTES // row_bytes, 1), CHUNK_ROWS)
        if n_rows_max not in self._skewed:
            self._skewed[n_rows_max] = [i for i, x in self._dictionaries.items() if _is_skewed(x, n_rows_max)]
        for whole in _spans(snapshot, scope, n_rows_max):
            for span, n_rows in self._split_skewed(whole, self._skewed[n_rows_max]):
                self.chunks.append(span)
                self.n_rows += n_rows
                self.n_bytes += n_rows * row_bytes

    def _split_skewed(self, span: _RowSpan, skewed: list[int]) -> Iterator[tuple[_RowSpan, int]]:
        """Halve a chunk recursively until its strings are within the size limit, and count its rows."""
        rows, n_rows = span.rows()
        n_bytes = sum(
            self._dictionaries[i].bytes_of(self._recoded(span.snapshot, i, rows)[0]) for i in skewed
        )
        if n_rows > 1 and n_bytes > SKEW_FACTOR * CHUNK_BYTES:
            middle = (span.start + span.stop) // 2
            yield from self._split_skewed(span._replace(stop=middle), skewed)
            yield from self._split_skewed(span._replace(start=middle), skewed)
        elif n_rows:
            yield span, n_rows

    def _recoded(self, snapshot: SegmentSnapshot, column_id: int, rows: I64 | slice) -> tuple[I64, I64]:
        """Return the codes that some rows use, and each row's index among them."""
        codes, bits = snapshot.data[column_id][rows].astype(np.int64), snapshot.valid.get(column_id)
        non_null: Mask | slice = slice(None) if bits is None else bits[rows]
        indexes = np.zeros(len(codes), np.int64)
        used, indexes[non_null] = distinct_codes(codes[non_null], len(self._dictionaries[column_id]))
        return used, indexes

    def _values(
        self, snapshot: SegmentSnapshot, column_id: int, kind: DataType, rows: I64 | slice
    ) -> EncodedValues:
        bits = snapshot.valid.get(column_id)
        valid = None if bits is None else bits[rows]
        dictionary = self._dictionaries.get(column_id)
        if dictionary is None:
            return EncodedValues(kind, take_encoded(snapshot.data[column_id], rows), valid)
        used, indexes = self._recoded(snapshot, column_id, rows)
        return EncodedValues.of(Column(kind, indexes, valid, dictionary.take(used)))

    def _selected(self, index: int) -> tuple[I64 | slice, int]:
        return self.chunks[index].rows()

    def _rows(self, index: int, *, with_positions: bool) -> EncodedRows:
        snapshot, (rows, n_rows) = self.chunks[index].snapshot, self._selected(index)
        if not n_rows:
            return EncodedRows(0, ())
        columns = [self._values(snapshot, column_id, kind, rows) for column_id, kind in self._types]
        positions = snapshot.position[rows] if with_positions or snapshot.stores_positions else None
        return EncodedRows(n_rows, columns, positions)

    def encoded_chunk(self, index: int) -> EncodedChunk:
        """Build a chunk in its stored form."""
        rows = self._rows(index, with_positions=bool(self._load))
        return EncodedChunk(self._table, self._version, self._load, rows.n_rows, rows.to_bytes())

    def chunk(self, index: int) -> TransferChunk:
        """Build a decoded chunk, which shares no array with the table."""
        rows = self._rows(index, with_positions=True)
        rows = rows.take(np.arange(rows.n_rows))
        assert rows.positions is not None
        return TransferChunk(self._table, self._version, rows.positions, tuple(rows), self._load)


class VisibleRowsSnapshot(RowsSnapshot):
    """A snapshot of visible rows, which can be compared with those of another replica."""

    def __init__(self, table: ScanTable, scope: Scope) -> None:
        super().__init__(table.schema, table, scope)
        self._hasher = RowHasher(table)
        self._carries_positions = carries_positions(table.schema)
        self._seed = 0
        self._stale: Mask | None = None
        self._groups: dict[int, list[_RowSpan]] = {}
        """The chunks whose stale rows travel together, by the first. The others are then empty."""

    def hashes(self, span: _RowSpan, seed: int) -> U64:
        """Return the hashes of a chunk's rows."""
        return self._hasher.hashes(span.snapshot, span.rows()[0], seed)

    def _buckets(self, span: _RowSpan, seed: int, n_buckets: int) -> I64:
        return self._hasher.buckets(span.snapshot, span.rows()[0], seed, n_buckets)

    def bucket_sums(self, seed: int, n_buckets: int) -> Generator[None, None, U64]:
        """Add up the hashes in each bucket, in steps."""
        sums = np.zeros(n_buckets, np.uint64)
        for span in self.chunks:
            hashes = self.hashes(span, seed)
            if self._carries_positions:  # The values do not determine them.
                hashes ^= span.snapshot.position[span.rows()[0]]
            np.add.at(sums, self._buckets(span, seed, n_buckets), hashes)
            yield
        return sums

    def omit(self, seed: int, held: U64) -> Generator[None, None, Mask]:
        """Return the buckets whose sums differ from `held`, and leave all others out of the chunks."""
        sums = yield from self.bucket_sums(seed, len(held))
        stale: Mask = sums != held
        self._seed, self._stale = seed, stale
        n_stale, group = int(np.count_nonzero(stale)), list[_RowSpan]()
        for index, span in enumerate(self.chunks if n_stale else ()):
            is_full = len(group) >= min(len(stale) // n_stale, GROUP_CHUNKS)
            if is_full or not group or group[0].snapshot is not span.snapshot:
                group = self._groups[index] = []
            group.append(span)
        return stale

    def _selected(self, index: int) -> tuple[I64 | slice, int]:
        if self._stale is None:
            return super()._selected(index)
        found = [np.zeros(0, np.int64)]
        for span in self._groups.get(index, ()):
            rows, _ = span.rows()
            chosen = self._stale[self._buckets(span, self._seed, len(self._stale))].nonzero()[0]
            found.append(chosen + span.start if isinstance(rows, slice) else rows[chosen])
        return np.concatenate(found), sum(map(len, found))


class ScanRangeSnapshot:
    """A snapshot of all tables within a scope; implements `engine.base.EncodedImage`.

    The bulk load records, if there are any, form the first chunk.
    """

    def __init__(self, tables: Iterable[ScanTable], scope: Scope, records: LoadRecords) -> None:
        self._head = (
            [] if records.is_empty else [TransferChunk(0, 0, np.zeros(0, np.uint64), (), records=records)]
        )
        self._tables: list[RowsSnapshot] = []
        self._visible: dict[int, VisibleRowsSnapshot] = {}
        for table in tables:
            self._visible[table.schema.id] = VisibleRowsSnapshot(table, scope)
            self._tables.append(self._visible[table.schema.id])
            for load, staged in table.staged.items():
                self._tables.append(RowsSnapshot(table.schema, staged, scope, load))
        self._first_chunks = np.cumsum([0, *(len(each.chunks) for each in self._tables)])
        self.n_rows = sum(each.n_rows for each in self._tables)
        self.n_bytes = sum(each.n_bytes for each in self._tables)
        self.n_chunks = len(self._head) + int(self._first_chunks[-1])
        self._is_closed = False

    def chunk(self, index: int) -> TransferChunk:
        """Return a chunk by its number."""
        table, index = self._locate(index)
        return self._head[index] if table is None else table.chunk(index)

    def encoded_chunk(self, index: int) -> EncodedChunk | TransferChunk:
        """Like `chunk`, but leave the rows in their stored encoding."""
        table, index = self._locate(index)
        return self._head[index] if table is None else table.encoded_chunk(index)

    def hashes(self, seed: int) -> Iterator[tuple[int, U64]]:
        """Yield the table and the row hashes of each chunk of visible rows."""
        for table, rows in self._visible.items():
            for span in rows.chunks:
                yield table, rows.hashes(span, seed)

    def omit(self, held: BucketSums) -> Generator[None, None, StaleBuckets]:
        """Leave out the rows that the receiver has; see `EncodedImage.omit`."""
        bitmaps, n_omitted = {}, 0
        for table, rows in self._visible.items():
            if table in held.tables:
                stale = yield from rows.omit(held.seed, np.frombuffer(held.tables[table], "<u8"))
                bitmaps[table] = np.packbits(stale).tobytes()
                n_omitted += rows.n_rows * int(np.count_nonzero(~stale)) // len(stale)
        return StaleBuckets(bitmaps, n_omitted)

    def _locate(self, index: int) -> tuple[RowsSnapshot | None, int]:
        if not 0 <= index < self.n_chunks or self._is_closed:
            raise InvariantError(
                f"cannot read chunk {index} of {self.n_chunks}: out of range, or the snapshot is closed"
            )
        if index < len(self._head):
            return None, index
        index -= len(self._head)
        table = int(np.searchsorted(self._first_chunks, index, side="right")) - 1
        return self._tables[table], index - int(self._first_chunks[table])

    def close(self) -> None:
        """Release the segment snapshots."""
        for table in self._tables:
            for snapshot in table.snapshots:
                snapshot.close()
        self._tables, self._visible = [], {}
        self._is_closed = True

    def array_bytes(self) -> dict[int, int]:
        """Return the bytes retained in each array, by object id."""
        kept: dict[int, int] = {}
        for table in self._tables:
            for snapshot in table.snapshots:
                kept |= snapshot.array_bytes()
        return kept


def _is_skewed(dictionary: Dictionary, n_rows: int) -> bool:
    """Whether a few long strings could make a chunk of `n_rows` rows far larger than average."""
    limit = SKEW_FACTOR * CHUNK_BYTES // 2
    if dictionary.longest * n_rows <= limit or dictionary.string_bytes <= limit:
        return False
    lengths = dictionary.strings.lengths
    return int(lengths[lengths * n_rows > limit].sum()) > limit
