"""A table of the scan engine: its visible rows, the rows staged by bulk loads, and its dictionaries.

Invariants:

- Each string column has one dictionary. Staged rows share it, so a commit can attach their segments without
  recoding them.
- A *shadow* table receives further key ranges during a migration and shares the dictionaries of its *main*
  table. While it exists, codes must not change, so unused strings are not garbage-collected.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import chain
from weakref import WeakSet

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.dictionary import Pool
from crescando.engine.columns.runs import Runs
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.values import Value, new_pool
from crescando.engine.statement.partition import placing
from crescando.engine.storage.segment import Block, Segment, Still, code_dtype
from crescando.engine.storage.segment_set import SMALL_ROWS, Holding
from crescando.errors import InvariantError
from crescando.schema import DataType, TableSchema
from crescando.types import KeyRange, Scope

U64 = NDArray[np.uint64]

POOL_TEXTS_MIN = 4_096
"""Dictionaries up to this size are not checked for unused strings."""

WASTE = 1 / 32
"""When memory is short, a segment or dictionary is rewritten if that frees this fraction of it."""

SEARCH_ROWS = 1 << 14
"""When memory is short, unused strings are searched for once one row in this many has changed."""

RESERVED_ROWS = 1 << 18
"""Block size for scanning reserved keys."""

HIDDEN_POSITION, HIDDEN_ORDINAL = -1, -2
"""Column ids of the hidden key of a table without a primary key.

The key is the insert's log position and the row's ordinal within the insert.
"""

STAGED_PART, STAGED_ROW = -3, -4
"""Column ids of a staged row's order in its load; see `load_state.pack_attempt` and `pack_row`."""


class Hidden(Holding):
    """The rows that one bulk load has staged for `table`, with the supplied columns `column_ids`.

    Attributes
    ----------
    is_sealed : bool
        Whether the keys of these rows are reserved.
    chunks : set of (int, int)
        A superset of the (packed attempt, chunk number) pairs that have staged rows.
    """

    def __init__(self, table: Table, column_ids: Iterable[int]) -> None:
        types = {column_id: table.types[column_id] for column_id in column_ids}
        if not table.schema.primary_key:
            types |= dict.fromkeys(table.key_ids, DataType.INT64)
        types |= dict.fromkeys((STAGED_PART, STAGED_ROW), DataType.INT64)
        super().__init__(table.arcs, types, table.pools, placing(table.schema))
        self.is_sealed = False
        self.chunks: set[tuple[int, int]] = set()

    def take_in(self, arcs: I64, columns: dict[int, Value], positions: U64) -> None:
        """Append rows and record their chunks; see `SegmentSet.add_rows`."""
        super().take_in(arcs, columns, positions)
        if len(arcs):
            part, row = columns[STAGED_PART].data, columns[STAGED_ROW].data
            begins = np.append(True, (part[1:] != part[:-1]) | (row[1:] >> 32 != row[:-1] >> 32))
            self.chunks.update(zip(part[begins].tolist(), (row[begins] >> 32).tolist(), strict=True))

    def room(self, arc: int, n_rows: int) -> Segment:
        """Return a segment with free capacity; a new one stores the load order run-length encoded."""
        segment = super().room(arc, n_rows)
        if not segment.n_rows:
            segment.data |= {STAGED_PART: Runs(0), STAGED_ROW: Runs(1)}
        return segment

    def hang_over(self, other: Hidden) -> None:
        """Move the key ranges and staged rows of `other` here; see `SegmentSet.attach`."""
        super().hang_over(other)
        self.chunks |= other.chunks

    def knows(self, part: int, row: I64, positions: U64) -> Mask:
        """Return a mask of the rows of one chunk that an earlier delivery has already staged.

        A row is identified by its packed attempt, its packed row number and its ring position.
        """
        known = np.zeros(len(row), np.bool_)
        if len(row) == 0 or (part, int(row[0]) >> 32) not in self.chunks:
            return known
        there: set[tuple[int, int]] = set()
        for segment in self.all_segments():
            rows = segment.data[STAGED_ROW][: segment.n_rows]
            same = segment.data[STAGED_PART][: segment.n_rows] == part
            same &= rows >> 32 == row[0] >> 32
            there.update(
                zip(rows[same].tolist(), segment.position[: segment.n_rows][same].tolist(), strict=True)
            )
        return np.array([each in there for each in zip(row.tolist(), positions.tolist(), strict=True)])


class Table(Holding):
    """The rows of one table in the key ranges that an engine owns. `main` is set for a shadow table.

    ``staged`` holds each open load's rows by load id. Range changes, dropped columns and dictionary recoding
    apply to those rows too.
    """

    def __init__(self, schema: TableSchema, arcs: tuple[KeyRange, ...], kin: Table | None = None) -> None:
        self.schema = schema
        types = {column.id: column.type for column in schema.columns}
        if not schema.primary_key:
            types[HIDDEN_POSITION] = types[HIDDEN_ORDINAL] = DataType.INT64
        pools = {c.id: _pool(c.id, c.type, kin) for c in schema.columns if c.type.is_textual}
        super().__init__(arcs, types, pools, placing(schema))
        self.key_ids = key_ids(schema)
        self.hidden: dict[str, Hidden] = {}
        self.n_collections = 0
        self.n_changed = 0
        """Roughly how many rows may have left unused strings since the last `reclaim`."""
        self._pool_sizes: dict[int, int] = {}
        self._is_beside = kin is not None
        self._beside: WeakSet[Table] = WeakSet()
        if kin is not None:
            kin._beside.add(self)
            # An aborted transfer leaves its strings in the shared dictionaries.
            kin.look_for_texts()

    @property
    def arcs(self) -> tuple[KeyRange, ...]:
        """The owned key ranges, ascending."""
        return self._arcs

    @property
    def kinds(self) -> list[tuple[int, DataType]]:
        """The (id, type) of the columns in schema order, followed by any hidden key."""
        kinds = [(column.id, column.type) for column in self.schema.columns]
        if not self.schema.primary_key:
            kinds += [(key_id, self.types[key_id]) for key_id in self.key_ids]
        return kinds

    @property
    def n_hidden(self) -> int:
        """The number of staged rows."""
        return sum(hidden.n_rows for hidden in list(self.hidden.values()))

    @property
    def n_bytes(self) -> int:
        """Approximate size in bytes. Shared dictionaries count towards the main table only."""
        segments = sum(each.segment_bytes for each in self._holdings())
        return segments + (0 if self._is_beside else self._text_bytes)

    @property
    def _text_bytes(self) -> int:
        return sum(pool.n_bytes for pool in list(self.pools.values()))

    def _holdings(self) -> list[Holding]:
        return [self, *self.hidden.values()]

    def reserved_blocks(self) -> Iterator[Block]:
        """Yield the staged rows of sealed loads, whose keys are reserved."""
        for hidden in self.hidden.values():
            if hidden.is_sealed:
                yield from hidden.blocks(RESERVED_ROWS)

    def still(self) -> tuple[Table, list[Still]]:
        """Return a read-only copy-on-write table of the visible rows, and the snapshots that back it."""
        table = Table(self.schema, self.arcs)
        table.pools = dict(self.pools)
        stills: list[Still] = []
        for arc, segments in enumerate(self.segments):
            for segment in segments:
                if segment.n_rows:
                    stills.append(segment.still())
                    table.segments[arc].append(Segment.of_still(stills[-1], arc, segment.coded.copy()))
        return table, stills

    def weigh(self, scope: Scope) -> tuple[int, int]:
        """Return the row count and approximate bytes in a scope, with staged rows and dictionaries."""
        weights = [each.weigh_segments(scope) for each in self._holdings()]
        n_rows, n_bytes = (sum(column) for column in zip(*weights, strict=True))
        if n_rows == 0:
            return 0, 0
        return n_rows, n_bytes + self._text_bytes * n_rows // (self.n_rows + self.n_hidden)

    def set_arcs(self, arcs: tuple[KeyRange, ...]) -> None:
        """Redistribute visible and staged rows over new key ranges; see `SegmentSet.set_ranges`."""
        n_rows = self.n_rows + self.n_hidden
        super().set_arcs(arcs)
        for hidden in self.hidden.values():
            hidden.set_arcs(arcs)
        left = self.n_rows + self.n_hidden
        if left < n_rows:
            self.look_for_texts()
            if left == 0 and not self.shares_pools:
                # Free the dictionaries now, since a process without ranges may never run another cycle.
                for column_id, pool in self.pools.items():
                    self.pools[column_id] = Pool(binary=pool.binary)

    def look_for_texts(self) -> None:
        """Request a search for unused strings, even if the dictionaries do not grow."""
        self._pool_sizes.clear()
        self.n_changed += self.n_stored + 1

    def adopt(self, other: Table) -> None:
        """Take over the key ranges and rows of a shadow table that has caught up."""
        if self.schema != other.schema:
            raise InvariantError(
                f"the shadow of table {self.schema.name!r} has not caught up: schemas differ"
            )
        if any(pool is not other.pools[column_id] for column_id, pool in self.pools.items()):
            raise InvariantError(f"table {self.schema.name!r} and its shadow have different dictionaries")
        for load, hidden in other.hidden.items():
            self.hidden[load].hang_over(hidden)
        self.hang_over(other)
        self._beside.discard(other)

    def alter(self, schema: TableSchema, kin: Table | None = None) -> None:
        """Apply a new schema; added columns are NULL. A shadow table passes `main` to share dictionaries."""
        before = {column.id: column.type for column in self.schema.columns}
        after = {column.id: column.type for column in schema.columns}
        for column_id in before.keys() - after.keys():
            for each in self._holdings():
                if column_id in each.types:
                    each.drop_column(column_id)
            self.pools.pop(column_id, None)
            self._pool_sizes.pop(column_id, None)
        for column_id in sorted(after.keys() - before.keys()):
            kind = self.types[column_id] = after[column_id]
            if kind.is_textual:
                self.pools[column_id] = _pool(column_id, kind, kin)
            for segment in self.all_segments():
                segment.add_column(column_id, kind)
        self.schema = schema

    def _every_segment(self) -> Iterator[Segment]:
        """Yield the segments of both visible and staged rows."""
        return chain.from_iterable(each.all_segments() for each in self._holdings())

    def array_ids(self) -> Iterator[int]:
        """Yield the ids of all arrays and dictionaries, to detect sharing with snapshots."""
        for segment in self._every_segment():
            yield from segment.array_ids()
        yield from map(id, list(self.pools.values()))

    def parts(self, n_parts: int, n_rows_max: int) -> list[list[Block]]:
        """Divide the rows into `n_parts` lists of blocks with equal row counts, for a parallel scan."""
        held, done = self.n_stored, 0
        parts: list[list[Block]] = [[] for _ in range(n_parts)]
        for segment in self.all_segments():
            start = 0
            while start < segment.n_rows:
                place = done * n_parts // held
                left = -(-(place + 1) * held // n_parts) - done
                stop = start + min(segment.n_rows - start, n_rows_max, left)
                parts[place].append(Block(segment, start, stop, self.types, self.pools))
                done += stop - start
                start = stop
        return parts

    def sample(self, n_rows: int) -> Iterator[tuple[Block, I64]]:
        """Yield about `n_rows` evenly spaced rows, as (block, row numbers) pairs."""
        held = self.n_stored
        step = max(held // n_rows, 1)
        for block in self.blocks(held or 1):
            yield block, np.arange(0, block.n_rows, step)

    def compact(self) -> None:
        """Compact sparse segments and rebuild mostly unused dictionaries. Call only between cycles."""
        self.compact_segments()
        for column_id in self._grown_pools():
            self._collect(column_id, self.pools[column_id])

    def _grown_pools(self) -> list[int]:
        """Return the columns whose dictionaries are due for a search for unused strings."""
        sizes = self._pool_sizes
        grown = [each for each, pool in self.pools.items() if len(pool) > sizes.get(each, POOL_TEXTS_MIN)]
        return grown if grown and not self.shares_pools else []

    @property
    def needs_compaction(self) -> bool:
        """Whether `compact` may move or recode many rows."""
        return bool(self._grown_pools()) or any(
            each.is_sparse and each.n_rows > SMALL_ROWS for each in self.all_segments()
        )

    @property
    def needs_upkeep(self) -> bool:
        """Whether the next key operation may first compact, recode or index many rows."""
        has_key = bool(self.schema.primary_key)
        return bool(self._grown_pools()) or any(
            each.is_sparse or (has_key and not each.is_indexed)
            for each in self.all_segments()
            if each.n_rows > SMALL_ROWS
        )

    def reclaim(self) -> bool:
        """Free the memory of deleted rows and unused strings; True if rows may have moved.

        Call between cycles only.
        """
        wasteful = [each for each in self.all_segments() if each.n_wasted > WASTE * each.n_rows]
        for segment in wasteful:
            segment.compact(release=True)
            self.n_compactions += 1
        if wasteful:
            self.compact_segments()
        n_collections = self.n_collections
        if self.n_changed * SEARCH_ROWS > self.n_stored and not self.shares_pools:
            self.n_changed = 0
            for column_id, pool in self.pools.items():
                self._collect(column_id, pool, is_short=True)
        return bool(wasteful) or self.n_collections > n_collections

    @property
    def shares_pools(self) -> bool:
        """Whether this table is a shadow or has one, so that dictionary codes must not change."""
        return self._is_beside or bool(self._beside)

    def _collect(self, column_id: int, pool: Pool, *, is_short: bool = False) -> None:
        """Rebuild a dictionary and recode its column if over half of its strings are unused.

        With `low_memory`, unused bytes above `WASTE` also suffice. The next search waits until the dictionary
        has grown, which amortises the scan of all rows.
        """
        used = np.zeros(len(pool), np.bool_)
        for segment in self._every_segment():
            if column_id not in segment.data:
                continue
            rows = segment.live_rows()
            valid = segment.valid.get(column_id)
            if valid is not None:
                rows = rows & valid[: segment.n_rows]
            used[segment.data[column_id][: segment.n_rows][rows]] = True
        kept = used.nonzero()[0]
        is_wasteful = is_short and pool.bytes_of((~used).nonzero()[0]) > WASTE * pool.text_bytes
        if is_wasteful or 2 * max(1, len(kept)) < len(pool):
            codes = np.zeros(len(pool), np.int32)
            codes[kept] = np.arange(len(kept), dtype=np.int32)
            for segment in self._every_segment():
                if column_id in segment.data:
                    segment.recode(column_id, codes, code_dtype(len(kept)))
            # If no string is in use, start afresh: a new dictionary still has code 0, which NULL rows hold.
            pool = self.pools[column_id] = pool.rebuilt(kept) if len(kept) else Pool(binary=pool.binary)
            self.n_collections += 1
        self._pool_sizes[column_id] = max(2 * len(kept), 3 * len(pool) // 2, POOL_TEXTS_MIN)


def _pool(column_id: int, kind: DataType, kin: Table | None) -> Pool:
    """Return the main table's dictionary for a column if it has one, otherwise a new one."""
    shared = None if kin is None else kin.pools.get(column_id)
    return new_pool(kind) if shared is None else shared


def key_ids(schema: TableSchema) -> tuple[int, ...]:
    """Return the column ids of the primary key, or of the hidden key if there is none."""
    if schema.primary_key:
        return tuple(schema.column(name).id for name in schema.primary_key)
    return (HIDDEN_POSITION, HIDDEN_ORDINAL)
