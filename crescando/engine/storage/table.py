"""A table of the scan engine: its visible rows, the rows staged by bulk loads, and its dictionaries.

Invariants:

- Each string column has one dictionary. Staged rows share it, so a commit can attach their segments without
  recoding them.
- A *shadow* table receives further key ranges during a migration and shares the dictionaries of its *main*
  table. While it exists, codes must not change, so unused strings are not garbage-collected.
- The same holds for a table and its forks, which are *relatives*. Only `ScanTable.reclaim` changes their
  codes, in all of them at once.
"""

from collections.abc import Iterable, Iterator
from itertools import chain
from weakref import WeakSet

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.runs import RunLengthColumn
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.system_columns import (
    HIDDEN_ORDINAL,
    HIDDEN_POSITION,
    STAGED_ATTEMPT,
    STAGED_ROW,
)
from crescando.compute.expressions.values import new_dictionary
from crescando.compute.statement.load_steps import REMOVALS, Begin, LoadWrite
from crescando.compute.statement.partition import position_rule
from crescando.engine.index_keeper import IndexKeeper
from crescando.engine.storage import segment_set
from crescando.engine.storage.dictionary_upkeep import DictionaryUpkeep
from crescando.engine.storage.row_key_columns import RowKeyTypes
from crescando.engine.storage.segment import Block, Segment, SegmentSnapshot
from crescando.engine.storage.segment_set import SEGMENT_ROWS_MIN, SMALL_ROWS, NewColumns, SegmentSet
from crescando.engine.storage.string_cleanup import WASTE
from crescando.errors import InvariantError
from crescando.schema import DataType, TableSchema
from crescando.types import KeyRange, Scope

U64 = NDArray[np.uint64]

type Handles = dict[Segment, tuple[object, int, bool]]
"""What a row kernel receives for each segment: its descriptor, its rows, and whether it is guarded."""

GC_STRINGS_MIN, GC_BYTES_MIN = 4_096, 1 << 18
"""Dictionaries up to both sizes are not checked for unused strings."""

GC_CHANGES_MIN = 1_024
"""Dictionaries that do not grow are checked once this many rows, and half of all, have changed."""

SEARCH_ROWS = 1 << 14
"""When memory is short, unused strings are searched for once one row in this many has changed, or fewer rows
with long strings.
"""

RESERVED_ROWS = 1 << 18
"""Block size for scanning reserved keys."""


class StagedRows(SegmentSet):
    """The rows that one bulk load has staged for `table`, with those of its columns that still exist.

    Attributes
    ----------
    is_sealed : bool
        Whether the keys of these rows are reserved.
    chunks : set of (int, int)
        A superset of the (packed attempt, chunk number) pairs that have staged rows.
    """

    def __init__(self, table: ScanTable, begin: Begin) -> None:
        self.begin = begin
        types = {column_id: table.types[column_id] for column_id in begin.columns if column_id in table.types}
        if not table.schema.primary_key:
            types |= dict.fromkeys(table.key_ids, DataType.INT64)
        types |= dict.fromkeys((STAGED_ATTEMPT, STAGED_ROW), DataType.INT64)
        super().__init__(table.ranges, types, table.dictionaries, position_rule(table.schema))
        self.is_sealed = False
        self.chunks: set[tuple[int, int]] = set()

    def add_rows(self, range_indexes: I64, columns: NewColumns, positions: U64) -> None:
        """Append rows and record their chunks; see `SegmentSet.add_rows`."""
        super().add_rows(range_indexes, columns, positions)
        if len(range_indexes):
            self._note_chunks(columns[STAGED_ATTEMPT].data[:], columns[STAGED_ROW].data[:])

    def is_by_key(self, schema: TableSchema, winners: Iterable[tuple[int, int]]) -> bool:
        """Return whether the keys of these rows decide what a commit of some attempts does with them."""
        is_whole_rows = self.begin.write in (LoadWrite.INSERT, LoadWrite.OVERWRITE)
        return bool(schema.primary_key) or not is_whole_rows or REMOVALS in dict(winners)

    def note_segment(self, segment: Segment) -> None:
        """Record the chunks of a segment that is added as a whole."""
        rows = slice(0, segment.n_rows)
        self._note_chunks(segment.data[STAGED_ATTEMPT][rows], segment.data[STAGED_ROW][rows])

    def _note_chunks(self, attempt: I64, row: I64) -> None:
        chunk = row >> 32
        begins = np.append(True, (attempt[1:] != attempt[:-1]) | (chunk[1:] != chunk[:-1]))
        self.chunks.update(zip(attempt[begins].tolist(), chunk[begins].tolist(), strict=True))

    def writable_segment(self, range_index: int, n_rows: int) -> Segment:
        """Return a segment with free capacity; a new one stores the load order run-length encoded."""
        segment = super().writable_segment(range_index, n_rows)
        if not segment.n_rows:
            segment.data[STAGED_ATTEMPT], segment.data[STAGED_ROW] = RunLengthColumn(0), RunLengthColumn(1)
        return segment

    def attach(self, other: StagedRows) -> None:
        """Move the key ranges and staged rows of `other` here; see `SegmentSet.attach`."""
        super().attach(other)
        self.chunks |= other.chunks

    def already_staged(self, attempt: int, row: I64, positions: U64) -> Mask:
        """Return a mask of the rows of one chunk that an earlier delivery has already staged.

        A row is identified by its packed attempt, its packed row number and its ring position.
        """
        none_staged = np.zeros(len(row), np.bool_)
        if len(row) == 0 or (attempt, int(row[0]) >> 32) not in self.chunks:
            return none_staged
        seen: set[tuple[int, int]] = set()
        for segment in self.all_segments():
            rows = segment.data[STAGED_ROW][: segment.n_rows]
            same = segment.data[STAGED_ATTEMPT][: segment.n_rows] == attempt
            same &= rows >> 32 == row[0] >> 32
            seen.update(
                zip(rows[same].tolist(), segment.position[: segment.n_rows][same].tolist(), strict=True)
            )
        return np.array([each in seen for each in zip(row.tolist(), positions.tolist(), strict=True)])


class ScanTable(SegmentSet):
    """The rows of one table in the key ranges that an engine owns. `main` is set for a shadow table.

    ``staged`` holds each open load's rows by load id. Range changes, dropped columns and dictionary recoding
    apply to those rows too.
    """

    def __init__(
        self, schema: TableSchema, ranges: tuple[KeyRange, ...], main: ScanTable | None = None
    ) -> None:
        self.schema = schema
        types = {column.id: column.type for column in schema.columns}
        if not schema.primary_key:
            types = RowKeyTypes(types | dict.fromkeys((HIDDEN_POSITION, HIDDEN_ORDINAL), DataType.INT64))
        dictionaries = {
            c.id: _dictionary_for(c.id, c.type, main) for c in schema.columns if c.type.is_textual
        }
        super().__init__(ranges, types, dictionaries, position_rule(schema))
        self.key_ids = key_ids(schema)
        self.declared_ids = _declared_ids(schema)
        """Like `key_ids`, but with a global key in place of the hidden one. Errors and loads use these."""
        self.staged: dict[str, StagedRows] = {}
        self.n_collections = 0  # Dictionary rebuilds so far.
        self.n_branches = 0
        """Its open branches, which would have to begin again if rows moved."""
        self.n_changed = 0
        """Roughly how many rows may have left unused strings since the last `reclaim`."""
        self.cleanup_sizes: dict[int, int] = {}  # By column: the `string_bytes` for the next search.
        self.n_searched_changes = 0
        """The part of `n_changed` that has caused a search."""
        self.upkeep = DictionaryUpkeep(self)
        self.untidy: set[int] = set()
        """The ids of the tables that wait for `advance_upkeep`. An engine's tables share one set."""
        self.keeper: IndexKeeper | None = None
        """That of its engine, if the table may have indexes."""
        self.handles: Handles | None = None
        """Set in a snapshot that threads share, whose searches borrow the descriptors of the live table."""
        self.relatives: tuple[ScanTable, ...] = ()
        self._is_shadow = main is not None
        self._shadows: WeakSet[ScanTable] = WeakSet()
        if main is not None:
            main._shadows.add(self)
            main.upkeep.cancel()
            # An aborted transfer leaves its strings in the shared dictionaries.
            main.schedule_gc()

    @property
    def ranges(self) -> tuple[KeyRange, ...]:
        """The owned key ranges, ascending."""
        return self._ranges

    @property
    def placement(self) -> tuple[object, ...]:
        """A value that is equal for tables that store and place the same keys."""
        schema = self.schema
        column_id = schema.column(schema.partition_key).id if schema.partition_key else None
        return self.key_ids, schema.partition, column_id

    @property
    def stored_columns(self) -> list[tuple[int, DataType]]:
        """The (id, type) of the columns in schema order, followed by any hidden key."""
        stored_columns = [(column.id, column.type) for column in self.schema.columns]
        if not self.schema.primary_key:
            stored_columns += [(key_id, self.types[key_id]) for key_id in self.key_ids]
        return stored_columns

    @property
    def n_replaced(self) -> int:
        """How many dictionaries and segments its upkeep has replaced."""
        return self.n_collections + self.n_compactions

    @property
    def n_staged(self) -> int:
        """The number of staged rows."""
        return sum(staged.n_rows for staged in list(self.staged.values()))

    @property
    def n_bytes(self) -> int:
        """Approximate size in bytes. Shared dictionaries count towards the main table only."""
        segments = sum(each.segment_bytes for each in self._segment_sets())
        return segments + (0 if self._is_shadow else self._dictionary_bytes + self.upkeep.n_bytes)

    @property
    def _dictionary_bytes(self) -> int:
        return sum(dictionary.n_bytes for dictionary in list(self.dictionaries.values()))

    def _segment_sets(self) -> list[SegmentSet]:
        return [self, *self.staged.values()]

    def reserved_blocks(self) -> Iterator[Block]:
        """Yield the staged rows of sealed loads, whose keys are reserved."""
        for staged in self.staged.values():
            if staged.is_sealed:
                yield from staged.blocks(RESERVED_ROWS)

    def snapshot(self) -> tuple[ScanTable, list[SegmentSnapshot]]:
        """Return a read-only copy-on-write table of the visible rows, and the snapshots that back it."""
        table = _FrozenTable(self)
        snapshots: list[SegmentSnapshot] = []
        for range_index, segments in enumerate(self.segments):
            for segment in segments:
                if segment.n_rows:
                    snapshots.append(segment.snapshot())
                    frozen = Segment.from_snapshot(snapshots[-1], range_index, segment.string_columns.copy())
                    frozen.indexes = segment.indexes
                    table.segments[range_index].append(frozen)
        if self.keeper is not None and self.keeper.n_builds:
            self.keeper.snapshots.add(table)
        return table, snapshots

    def estimate_size(self, scope: Scope, *, may_sample: bool = False) -> tuple[int, int]:
        """Return the row count and approximate bytes in a scope, with staged rows and dictionaries."""
        sizes = [each.segment_size(scope, may_sample=may_sample) for each in self._segment_sets()]
        n_rows, n_bytes = (sum(column) for column in zip(*sizes, strict=True))
        if n_rows == 0:
            return 0, 0
        return n_rows, n_bytes + self._dictionary_bytes * n_rows // (self.n_rows + self.n_staged)

    def set_ranges(self, ranges: tuple[KeyRange, ...], *, lazily: bool = False) -> None:
        """Redistribute visible and staged rows over new key ranges; see `SegmentSet.set_ranges`."""
        n_rows = self.n_rows + self.n_staged
        super().set_ranges(ranges, lazily=lazily)
        for staged in self.staged.values():
            staged.set_ranges(ranges)
        left = self.n_rows + self.n_staged
        if left < n_rows:
            self.upkeep.cancel()
            self.schedule_gc()
            if left == 0 and not self.shares_dictionaries:
                # Free the dictionaries now, since a process without ranges may never run another cycle.
                for column_id, dictionary in self.dictionaries.items():
                    self.dictionaries[column_id] = Dictionary(binary=dictionary.binary)

    def schedule_gc(self) -> None:
        """Request a search for unused strings, even if the dictionaries do not grow."""
        self.cleanup_sizes.clear()
        self.n_changed = self.n_searched_changes = self.n_changed + self.n_stored + 1

    def note_load(self, *, has_only_added: bool) -> None:
        """Schedule the next search for unused strings. Loads that add all their rows leave none."""
        if self.n_changed or not has_only_added:
            self.schedule_gc()
        else:
            self.cleanup_sizes = {column: 2 * each.string_bytes for column, each in self.dictionaries.items()}

    def join_relatives(self, other: ScanTable) -> None:
        """Record that it shares arrays and dictionaries with a table and with the relatives of that."""
        family = dict.fromkeys((self, other, *self.relatives, *other.relatives))
        for each in family:
            each.upkeep.cancel()
            each.relatives = tuple(x for x in family if x is not each)

    def leave_relatives(self) -> None:
        """Before the table is dropped, have its relatives look for the strings that only it has used."""
        for each in self.relatives:
            each.relatives = tuple(x for x in each.relatives if x is not self)
            each.n_changed = max(each.n_changed, self.n_changed, self.n_rows - each.n_rows)
            each.request_upkeep()
        self.relatives = ()

    @property
    def borrowed_bytes(self) -> int:
        """The part of `n_bytes` that an older relative counts too."""
        older = [each for each in self.relatives if each.schema.id < self.schema.id]
        counted = {array_id for each in older for array_id in each.array_ids()}
        sizes = {id(each): each.n_bytes for each in list(self.dictionaries.values()) if not self._is_shadow}
        for segment in self.all_segments() if older else ():
            sizes |= segment.shared_bytes()
        return sum(n_bytes for array_id, n_bytes in sizes.items() if array_id in counted)

    def adopt(self, other: ScanTable) -> None:
        """Take over the key ranges and rows of a shadow table that has caught up."""
        if self.schema != other.schema:
            raise InvariantError(
                f"the shadow of table {self.schema.name!r} has not caught up: schemas differ"
            )
        if any(
            dictionary is not other.dictionaries[column_id]
            for column_id, dictionary in self.dictionaries.items()
        ):
            raise InvariantError(f"table {self.schema.name!r} and its shadow have different dictionaries")
        for load, staged in other.staged.items():
            self.staged[load].attach(staged)
        self.attach(other)
        self._shadows.discard(other)

    def alter(self, schema: TableSchema, main: ScanTable | None = None) -> None:
        """Apply a new schema; added columns are NULL. A shadow table passes `main` to share dictionaries."""
        before = {column.id: column.type for column in self.schema.columns}
        after = {column.id: column.type for column in schema.columns}
        for column_id in before.keys() - after.keys():
            self.upkeep.cancel()
            for each in self._segment_sets():
                if column_id in each.types:
                    each.drop_column(column_id)
            self.dictionaries.pop(column_id, None)
            self.cleanup_sizes.pop(column_id, None)
        for column_id in sorted(after.keys() - before.keys()):
            kind = self.types[column_id] = after[column_id]
            if kind.is_textual:
                self.dictionaries[column_id] = _dictionary_for(column_id, kind, main)
            for segment in self.all_segments():
                segment.add_column(column_id, kind)
        self.schema, self.declared_ids = schema, _declared_ids(schema)

    def every_segment(self) -> Iterator[Segment]:
        """Yield the segments of both visible and staged rows."""
        return chain.from_iterable(each.all_segments() for each in self._segment_sets())

    def array_ids(self) -> Iterator[int]:
        """Yield the ids of all arrays and dictionaries, to detect sharing with snapshots."""
        for segment in self.every_segment():
            yield from segment.array_ids()
        yield from map(id, list(self.dictionaries.values()))

    def sample(self, n_rows: int) -> Iterator[tuple[Block, I64]]:
        """Yield about `n_rows` evenly spaced rows, as (block, row numbers) pairs."""
        total = self.n_stored
        step = max(total // n_rows, 1)
        for block in self.blocks(total or 1):
            yield block, np.arange(0, block.n_rows, step)

    def compact(self) -> None:
        """Do an operation's share of the upkeep of segments and dictionaries. Call only between cycles."""
        if not self.n_branches:
            self.compact_segments()
            if self.n_stored > segment_set.COMPACTED_ROWS and self.large_to_compact() is not None:
                self.untidy.add(self.schema.id)
        self._note_changes()
        if due := self._due_columns():
            self.upkeep.keep_pace(due)
            if self.upkeep.has_work:
                self.untidy.add(self.schema.id)

    def count_orphaning_write(self, n_rows: int) -> None:
        """Count a write that may have left strings unused, even if it has changed no row."""
        self.n_changed += n_rows + 1
        if n_rows > GC_CHANGES_MIN:
            self.request_upkeep()

    def request_upkeep(self) -> None:
        """Have maintenance attend to the table if it needs that, even if no operation follows."""
        self._note_changes()
        if self.upkeep.has_work or self._due_columns() or self.large_to_compact() is not None:
            self.untidy.add(self.schema.id)

    def _note_changes(self) -> None:
        n_recent = self.n_changed - self.n_searched_changes
        if n_recent > GC_CHANGES_MIN and 2 * n_recent > self.n_stored:
            self.schedule_gc()
        if self.upkeep.postponed and (unpinned := self.upkeep.unpinned_columns()):
            self.upkeep.postponed.difference_update(unpinned)
            self.schedule_gc()

    def advance_upkeep(self, n_unstarted: int = 0, *, grows: bool = True) -> bool:
        """Take a step of the dictionaries' upkeep, or return False if there is none or it must wait.

        It need not wait for `n_unstarted` branches, which hold no codes yet. Unless it `grows` the
        dictionaries, it only cleans them up.
        """
        if self._has_fixed_codes(n_unstarted):
            return False
        for column_id in self._due_columns(n_unstarted):
            self.upkeep.plan(column_id)
        if not (self.upkeep.has_work if grows else self.upkeep.has_cleanups):
            return False
        self.upkeep.step(grows=grows)
        return True

    def advance_compaction(self) -> bool:
        """Take a step of `compact_large`, or return False if there is none or it must wait for a branch."""
        if self.n_branches:
            self.cancel_compaction()
            return False
        return self.compact_large(self.key_ids if self.schema.primary_key else ())

    def _due_columns(self, n_unstarted: int = 0) -> list[int]:
        """Return the columns whose dictionaries are due for `DictionaryUpkeep.plan`."""
        due: list[int] = []
        for column, dictionary in self.dictionaries.items():
            n_bytes = dictionary.string_bytes
            if (n_bytes > GC_BYTES_MIN or dictionary.n_strings > GC_STRINGS_MIN) and (
                n_bytes > self.upkeep.check_sizes.get(column, 0)
                or (n_bytes > self.cleanup_sizes.get(column, 0) and not self.upkeep.is_cleaning(column))
            ):
                due.append(column)
        return due if due and not self._has_fixed_codes(n_unstarted) else []

    @property
    def is_untidy(self) -> bool:
        """Whether `compact` has anything to do. Every key operation tests this, so it avoids calls."""
        for segments in self.segments:
            n_small = 0
            for each in segments:
                if (each.n_dead * 4 > each.n_rows and each.drain_rank is None) or not each.n_rows:
                    return True
                if each is not segments[-1] and each.drain_rank is None:
                    n_small += each.capacity < SMALL_ROWS
                    if n_small > 1 or 4 * each.n_rows < each.capacity > SEGMENT_ROWS_MIN:
                        return True
        return bool(self.dictionaries and self._due_columns())

    @property
    def needs_compaction(self) -> bool:
        """Whether `compact` may move or recode many rows."""
        return bool(self._due_columns()) or any(
            each.is_sparse and each.n_rows > SMALL_ROWS for each in self.all_segments()
        )

    @property
    def needs_upkeep(self) -> bool:
        """Whether the next key operation may first compact, recode or index many rows."""
        for segments in self.segments:
            for each in segments:
                if each.n_rows > SMALL_ROWS and (
                    each.is_sparse or (self.schema.primary_key and not each.is_indexed)
                ):
                    return True
        return bool(self.dictionaries and self._due_columns())

    def reclaim(self, *, is_last_resort: bool = False) -> bool:
        """Free the memory of deleted rows and unused strings; True if rows may have moved.

        Call between cycles only. It takes one step, since writes would be refused until the last. Unless it
        `is_last_resort`, it postpones the dictionaries that pins retain.
        """
        self.upkeep.cancel_cleanups()
        self.cancel_compaction()
        for segment in self.all_segments():
            segment.drop_spare_arrays()
        wasteful = [each for each in self.all_segments() if each.n_wasted > WASTE * each.n_rows]
        for segment in wasteful:
            segment.compact(release=True)
            self.n_compactions += 1
        if wasteful:
            self.compact_segments()
        n_collections = self.n_collections
        self._reclaim_strings(is_last_resort)
        return bool(wasteful) or self.n_collections > n_collections

    def _reclaim_strings(self, is_last_resort: bool) -> None:
        if not self._can_reclaim_strings:
            return
        column_ids = sorted(self.upkeep.postponed) if is_last_resort else self.upkeep.unpinned_columns()
        changed_bytes_max = self.n_changed * sum(each.longest for each in self.dictionaries.values())
        if self.n_changed * SEARCH_ROWS > self.n_stored or changed_bytes_max > WASTE * self._dictionary_bytes:
            column_ids = list(self.dictionaries)
            self.n_changed = self.n_searched_changes = 0
        for column_id in column_ids:
            dictionary = self.dictionaries[column_id]
            sharers = [each for each in self.relatives if _columns_with(each, dictionary)]
            # The copy of an altered table can have it for another column, but only for a moment.
            if all(_columns_with(each, dictionary) == [column_id] for each in (self, *sharers)):
                self.upkeep.reclaim(column_id, sharers=sharers, waits_for_pins=not is_last_resort)
            else:
                self.schedule_gc()

    @property
    def _can_reclaim_strings(self) -> bool:
        family = self, *self.relatives
        return not any(each._is_shadow or each._shadows or each.n_branches for each in family)

    @property
    def unused_bytes(self) -> int:
        """An estimate of the strings that `reclaim` would free. Any thread may read it.

        It assumes that rows use as many bytes each as at the last search.
        """
        if not (self.n_changed and self._can_reclaim_strings):
            return 0
        n_bytes, n_rows = 0, self.n_rows + self.n_staged
        for column_id, dictionary in list(self.dictionaries.items()):
            excess = dictionary.string_bytes - int(n_rows * self.upkeep.row_bytes.get(column_id, 0))
            n_bytes += min(max(excess, 0), self.n_changed * dictionary.longest)
        return n_bytes

    @property
    def shares_dictionaries(self) -> bool:
        """Whether it is a shadow, or has one, a relative or a branch, so that codes must not change."""
        return self._has_fixed_codes(0)

    def _has_fixed_codes(self, n_unstarted: int) -> bool:
        return self._is_shadow or bool(self._shadows or self.relatives) or self.n_branches > n_unstarted


class _FrozenTable(ScanTable):
    """The table of a snapshot. It shares arrays with the live table, so its rows must never move."""

    def __init__(self, live: ScanTable) -> None:
        # Not `super().__init__`, whose dictionaries and position rule would be built only to be replaced.
        vars(self).update(vars(live))
        self.types, self.dictionaries = type(live.types)(live.types), dict(live.dictionaries)
        self.segments, self.staged = [[] for _ in live.ranges], {}
        self.cleanup_sizes, self._is_shadow, self._compaction = {}, False, None
        self.relatives = ()

    def compact(self) -> None:
        """Do nothing."""

    def _due_columns(self, n_unstarted: int = 0) -> list[int]:
        return []


def _columns_with(table: ScanTable, dictionary: Dictionary) -> list[int]:
    return [column_id for column_id, each in table.dictionaries.items() if each is dictionary]


def _dictionary_for(column_id: int, kind: DataType, main: ScanTable | None) -> Dictionary:
    """Return the main table's dictionary for a column if it has one, otherwise a new one."""
    shared = None if main is None else main.dictionaries.get(column_id)
    return new_dictionary(kind) if shared is None else shared


def _declared_ids(schema: TableSchema) -> tuple[int, ...]:
    return tuple(schema.column(name).id for name in schema.global_key) or key_ids(schema)


def key_ids(schema: TableSchema) -> tuple[int, ...]:
    """Return the column ids of the primary key, or of the hidden key if there is none."""
    if schema.primary_key:
        return tuple(schema.column(name).id for name in schema.primary_key)
    return (HIDDEN_POSITION, HIDDEN_ORDINAL)
