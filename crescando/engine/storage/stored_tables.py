"""Describe a table's own arrays in their stored form (`segment_format`), and rebuild a table from that.

Each buffer has an *identity*. Of two buffers with the same one, the shorter is a prefix of the longer, so a
checkpoint need not write those bytes again. It derives from the versions that `Segment.note_update` counts.
"""

import weakref
from collections.abc import Hashable, Iterable, Iterator, Sequence
from functools import partial
from typing import NamedTuple

import numpy as np
from msgspec.structs import replace

import crescando.common.segment_format as stored
from crescando.compute.columns.buffers import IncomingBuffer, OutgoingBuffers, bitmap_bytes, require
from crescando.compute.columns.dictionary import Lineage
from crescando.compute.columns.encoded import BitColumn, ColumnData
from crescando.compute.columns.stored import (
    APPENDABLE,
    check_codes,
    read_column,
    read_dictionary,
    write_column,
    write_strings,
)
from crescando.compute.statement.load_steps import LoadRecords
from crescando.compute.statement.owned_ranges import NONE, WHOLE, coverage
from crescando.engine.base import StoredTable
from crescando.engine.parallel import Workers, workers_for
from crescando.engine.storage.segment import Segment, SegmentSnapshot
from crescando.engine.storage.segment_set import SEGMENT_ROWS_MAX, SegmentSet
from crescando.engine.storage.table import ScanTable
from crescando.engine.storage.zones import DELETIONS
from crescando.schema import DataType
from crescando.types import KeyRange

_Columns = Sequence[tuple[int, DataType]]


class _HeldSegment(NamedTuple):
    snapshot: SegmentSnapshot
    columns: _Columns
    key_range: KeyRange
    capacity: int
    load: str


class _HeldTable:
    """A snapshot of a table's visible and staged rows."""

    def __init__(self, table: ScanTable) -> None:
        self._id = table.schema.id
        self._dictionaries = {
            column_id: (dictionary.heap(), dictionary.lineage, table.cleanup_sizes.get(column_id, 0))
            for column_id, dictionary in sorted(table.dictionaries.items())
        }
        sets: dict[str, SegmentSet] = {"": table, **table.staged}
        self.segments = [
            _HeldSegment(
                each.snapshot(), rows.stored_columns, table.ranges[each.range_index], each.capacity, load
            )
            for load, rows in sets.items()
            for each in rows.all_segments()
            if each.n_rows > each.n_dead
        ]

    def describe(self) -> StoredTable:
        buffers, identities = OutgoingBuffers(), dict[int, Hashable]()
        dictionaries, segments = [], []
        for heap, lineage, cleanup_size in self._dictionaries.values():
            dictionaries.append(replace(write_strings(heap, buffers), cleanup_size=cleanup_size))
            identities.update(_dictionary_identities(dictionaries[-1], lineage))
        for held in self.segments:
            segments.append(self._describe_segment(held, buffers))
            identities.update(_segment_identities(segments[-1], held.snapshot, held.columns))
        layout = stored.Layout(tuple(dictionaries), tuple(segments))
        return StoredTable(self._id, layout, {identities[index]: each for index, each in enumerate(buffers)})

    def _describe_segment(self, held: _HeldSegment, buffers: OutgoingBuffers) -> stored.Segment:
        snapshot, n_rows, columns = held.snapshot, held.snapshot.n_rows, []
        indexes = {column_id: index for index, column_id in enumerate(self._dictionaries)}
        for column_id, kind in held.columns:
            column = write_column(kind, snapshot.data[column_id], n_rows, buffers)
            bits = snapshot.valid.get(column_id)
            validity = None if bits is None else buffers.add(bits.packed[: bitmap_bytes(n_rows)])
            columns.append(replace(column, validity=validity, dictionary=indexes.get(column_id)))
        positions = buffers.add(snapshot.position[:n_rows]) if snapshot.stores_positions else None
        alive = buffers.add_bits(snapshot.live_rows()) if snapshot.n_dead else None
        return stored.Segment(
            n_rows, tuple(columns), positions, alive, held.key_range, held.capacity, held.load
        )


class ScanStoredImage:
    """Implements `engine.base.StoredImage`."""

    def __init__(self, tables: Iterable[ScanTable], records: LoadRecords) -> None:
        self.records = records
        self._tables = [_HeldTable(table) for table in tables if table.n_rows or table.n_staged]

    def tables(self) -> list[StoredTable]:
        return [table.describe() for table in self._tables]

    def close(self) -> None:
        for table in self._tables:
            for held in table.segments:
                held.snapshot.close()
        self._tables = []

    def array_bytes(self) -> dict[int, int]:
        """Return the bytes retained in each array, by object id."""
        kept: dict[int, int] = {}
        for table in self._tables:
            for held in table.segments:
                kept |= held.snapshot.array_bytes()
        return kept


def restore_table(
    table: ScanTable, layout: stored.Layout, buffers: Sequence[IncomingBuffer], workers: Workers
) -> dict[int, Hashable]:
    """Fill an empty table with the stored rows in its key ranges; see `SegmentEngine.restore_table`."""
    identities: dict[int, Hashable] = {}
    for column_id, strings in zip(sorted(table.dictionaries), layout.dictionaries, strict=True):
        dictionary = read_dictionary(strings, buffers, binary=table.dictionaries[column_id].binary)
        table.dictionaries[column_id], table.cleanup_sizes[column_id] = dictionary, strings.cleanup_size
        identities.update(_dictionary_identities(strings, dictionary.lineage))
    for described in layout.segments:
        key_range = KeyRange(*described.key_range)
        covered = coverage(table.ranges, key_range)
        if covered != WHOLE:
            table.schedule_gc()
        if covered == NONE:
            continue
        rows = table.staged[described.load] if described.load else table
        segment = _read_segment(described, buffers, rows, workers_for(workers, described.n_rows))
        identities.update(_segment_identities(described, segment, rows.stored_columns))
        if described.load:
            table.staged[described.load].note_segment(segment)
        elif segment.is_sparse:
            segment.compact(release=True)  # The parts of a split segment have each stored all its rows.
        rows.place(segment, key_range)
    table.n_changed = table.n_searched_changes = table.n_stored  # The dictionaries may have unused strings.
    for column_id, dictionary in table.dictionaries.items():
        if len(dictionary) > 2 * (table.n_rows + table.n_staged):
            table.cleanup_sizes[column_id] = 0
    return identities


def _read_segment(
    described: stored.Segment, buffers: Sequence[IncomingBuffer], rows: SegmentSet, workers: Workers
) -> Segment:
    n_rows, capacity = described.n_rows, described.capacity
    require(0 < n_rows <= capacity <= SEGMENT_ROWS_MAX, "a segment has an invalid size")

    def read(column_id: int, column: stored.Column) -> tuple[ColumnData, BitColumn | None]:
        require(DataType(column.type) is rows.types[column_id], "a column has the wrong type")
        require(described.load or column.encoding != "runs", "only staged rows can have runs")
        n_strings, valid = len(rows.dictionaries.get(column_id, ())), None
        data = read_column(column, buffers, n_rows, capacity, n_strings)
        if column.validity is not None:
            packed = buffers[column.validity].array(np.uint8, bitmap_bytes(n_rows), bitmap_bytes(capacity))
            packed[bitmap_bytes(n_rows) :] = 0xFF
            valid = BitColumn(packed)
        if n_strings:
            check_codes(data, valid, n_rows, n_strings)
        return data, valid

    segment, ids = rows.new_segment(0, capacity), [column_id for column_id, _ in rows.stored_columns]
    columns = workers.run([partial(read, *each) for each in zip(ids, described.columns, strict=True)])
    for column_id, (data, valid) in zip(ids, columns, strict=True):
        segment.data[column_id] = data
        if valid is not None:
            segment.valid[column_id] = valid
    if described.positions is None:
        require(not segment.stores_positions, "the ring positions are missing")
    else:
        segment.store_positions(slice(0, n_rows), buffers[described.positions].array(np.uint64, n_rows))
    segment.n_rows = n_rows
    if described.alive is not None:
        segment.mark_deleted((~buffers[described.alive].mask(n_rows)).nonzero()[0])
    return segment


def _dictionary_identities(strings: stored.Strings, lineage: Lineage) -> Iterator[tuple[int, Hashable]]:
    owner = weakref.ref(lineage)  # A lineage holds cached results, which must be freed with the dictionary.
    yield strings.lengths, (owner, "lengths", strings.width)
    yield strings.heap, (owner, "heap")


def _segment_identities(
    described: stored.Segment, segment: Segment | SegmentSnapshot, columns: _Columns
) -> Iterator[tuple[int, Hashable]]:
    """Yield each buffer's index and identity. That includes the row count if an append changes its bytes."""
    owner, n_rows = segment.zones.row_order, described.n_rows
    for (column_id, _), column in zip(columns, described.columns, strict=True):
        state = owner, column_id, segment.versions.get(column_id, 0)
        encoding = column.encoding, column.parameters, None if column.encoding in APPENDABLE else n_rows
        for number, index in enumerate(column.buffers):
            yield index, (state, encoding, number)
        if column.validity is not None:
            yield column.validity, (state, "validity", n_rows)
    if described.positions is not None:
        yield described.positions, (owner, "positions")
    if described.alive is not None:
        yield described.alive, (owner, "alive", segment.versions.get(DELETIONS, 0), n_rows)
