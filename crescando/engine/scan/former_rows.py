"""Use the rows that a node had before its restart as a cache for the transfers that refill it.

The rows of a table are divided into *buckets* by a hash of their keys. The receiver sends the sum of the row
hashes in each, and the sender replies with the buckets that differ, and with their rows. The result is the
sender's snapshot whatever the former rows were, so neither their age nor their origin matters.
"""

from collections.abc import Generator, Iterator
from typing import Protocol

import numpy as np

from crescando.common.scopes import covers, cut
from crescando.engine.base import BucketSums, Engine, StaleBuckets
from crescando.engine.scan.bulk.range_snapshot import CHUNK_ROWS, VisibleRowsSnapshot
from crescando.engine.storage.row_hasher import RowHasher
from crescando.engine.storage.table import ScanTable
from crescando.types import FULL_RING, Scope

BUCKET_ROWS = 32
"""The most rows in an average bucket. Its sum costs 8 bytes, and any change costs all its rows."""

BUCKETS_MAX = 1 << 22
"""Roughly the most buckets of a transfer, which bounds the message with their sums."""


class TableOwner(Engine, Protocol):
    """What this module needs of a `ScanEngine`, which imports it."""

    def tables_to_change(self) -> dict[int, ScanTable]: ...


class ScanFormerRows:
    """Implements `engine.base.FormerRows` with the tables of an engine that is no longer used."""

    def __init__(self, engine: TableOwner) -> None:
        self._tables = engine.tables_to_change()

    def shadow(self, main: TableOwner, ranges: Scope) -> TableOwner:
        pairs = list(self._pairs(main))
        # The other tables were dropped or rewritten, and their successors need the memory.
        for table_id in self._tables.keys() - {table.schema.id for _, table in pairs}:
            del self._tables[table_id]
        for former, table in pairs:
            former.alter(table.schema, table)
            # The rows keep their codes, and a shadow table has the dictionaries of its main table.
            if not (table.ranges or table.shares_dictionaries):
                table.dictionaries.update(former.dictionaries)
        shadow = main.shadow(ranges)
        for former, table in self._pairs(shadow):
            borders = {at for low, high in (*former.ranges, *ranges) for at in (low, high + 1)}
            former.set_ranges(cut((FULL_RING,), sorted(borders)), lazily=True)
            _move_rows(former, table)
        return shadow

    def take_back(self, engine: TableOwner) -> None:
        for former, table in self._pairs(engine):
            _move_rows(table, former)

    def release(self) -> None:
        self._tables.clear()

    def _pairs(self, engine: TableOwner) -> Iterator[tuple[ScanTable, ScanTable]]:
        """Yield each former table with the engine's, if that stores and places the same keys."""
        for table_id, table in engine.tables_to_change().items():
            former = self._tables.get(table_id)
            if former is None or former.placement != table.placement:
                continue
            if all(former.types.get(column_id, kind) is kind for column_id, kind in table.types.items()):
                yield former, table

    def summarize(self, shadow: TableOwner, seed: int) -> Generator[None, None, BucketSums]:
        tables, sums = [each for each in shadow.tables_to_change().values() if each.n_rows], {}
        bucket_rows = max(BUCKET_ROWS, sum(each.n_rows for each in tables) // BUCKETS_MAX)
        for table in tables:
            rows = VisibleRowsSnapshot(table, table.ranges)
            found = yield from rows.bucket_sums(seed, 1 << (rows.n_rows // bucket_rows).bit_length())
            sums[table.schema.id] = found.astype("<u8").tobytes()
            for snapshot in rows.snapshots:
                snapshot.close()
        return BucketSums(seed, sums)

    def delete(self, shadow: TableOwner, held: BucketSums, stale: StaleBuckets) -> Iterator[None]:
        for table_id, sums in held.tables.items():
            table, n_buckets = shadow.tables_to_change()[table_id], len(sums) // 8
            is_stale, hasher = np.ones(n_buckets, np.bool_), RowHasher(table)
            if table_id in stale.tables:
                is_stale[:] = np.unpackbits(np.frombuffer(stale.tables[table_id], np.uint8), count=n_buckets)
            for block in table.blocks(CHUNK_ROWS) if is_stale.any() else ():
                span, live = slice(block.start, block.stop), block.live()
                chosen = is_stale[hasher.buckets(block.segment, span, held.seed, n_buckets)]
                rows = (chosen if live is None else chosen & live).nonzero()[0]
                if len(rows):
                    block.segment.mark_deleted(rows + block.start)
                yield
            for segment in table.all_segments():
                if segment.is_sparse:
                    segment.compact(release=True)
                    yield


def _move_rows(source: ScanTable, target: ScanTable) -> None:
    """Move the segments within the target's key ranges, if both tables have the same columns and codes."""
    if source.types != target.types:
        return
    if any(each is not target.dictionaries[column_id] for column_id, each in source.dictionaries.items()):
        return
    for key_range, segments in zip(source.ranges, source.segments, strict=True):
        while segments and covers(target.ranges, (key_range,)):
            target.place(segments.pop(0), key_range, lazily=True)
