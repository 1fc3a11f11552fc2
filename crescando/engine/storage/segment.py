"""Segments, the scan engine's unit of columnar storage, with their snapshots and scan blocks.

Invariants:

- A segment is allocated at its full capacity and never grows, so appending does not move rows.
- A `SegmentSnapshot` shares the segment's arrays. The first update of an existing row copies the array
  concerned (copy-on-write). Appends need no copy, because they lie beyond the snapshot's rows.
- Replacing an array or the locator clears the segment's `Descriptor`, wherever that happens.
- The parts of a `split` segment share its arrays, and copy on write as if a snapshot held them. So do a
  segment and its `fork`.
"""

import weakref
from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.compute.columns.derived_positions import PositionRule
from crescando.compute.columns.descriptor import DescribedColumns, Descriptor
from crescando.compute.columns.dictionary import Dictionary, code_dtype
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.encoded import BitColumn, ColumnData, EncodedColumn, describe_column
from crescando.compute.columns.frame_of_reference import (
    FrameOfReference,
    can_encode,
    choose_encoding,
    placeholder,
)
from crescando.compute.columns.runs import RunLengthColumn
from crescando.compute.columns.sequential_codes import SequentialCodes
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.system_columns import HIDDEN_ORDINAL
from crescando.compute.expressions.frame import GatherSource
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.rows import COLUMNS, KEYED_ROWS, N_COLUMNS
from crescando.engine.storage import zones
from crescando.engine.storage.locator import Locator
from crescando.engine.storage.recycling import LOGGED_SHARE, RECYCLED_BYTES, ArrayHistory
from crescando.engine.storage.row_key_columns import RowKeyColumns
from crescando.engine.storage.segment_data import U64, SegmentData
from crescando.engine.storage.sharing import Sharing
from crescando.engine.storage.zones import Zones
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.engine.storage.indexes import SegmentIndex

_DESCRIBED = frozenset({"alive", "capacity", "data", "valid", "_locator", "_positions"})

_LISTED_ROWS_MAX = 256
"""For few rows, NumPy would release the interpreter lock for less time than it takes to regain it."""

_NO_POSITIONS: U64 = np.zeros(0, np.uint64)


class _Footprint(NamedTuple):
    """The arrays of a segment with `n_rows`, which statistics would otherwise list many times a second."""

    n_rows: int
    n_bytes: int
    array_ids: set[int]


class SegmentSnapshot(SegmentData):
    """A copy-on-write snapshot of a segment."""

    __slots__ = ("__weakref__", "_bytes", "_lent", "is_open", "versions", "zones")

    def __init__(self, segment: Segment) -> None:
        self.data = dict(segment.data)
        self.valid = dict(segment.valid)
        self._position_rule, self._positions = segment._position_rule, segment._positions
        self.alive = segment.alive
        self.n_rows = segment.n_rows
        self.n_dead = segment.n_dead
        self.zones, self.versions = segment.zones, dict(segment.versions)
        self.is_open = True
        """Whether it still references arrays."""
        self._bytes: dict[int, int] = {}
        self._lent = [(x, state) for x in segment._histories.values() if (state := x.lend(self.n_rows))]

    def shares(self, array: NDArray[Any]) -> bool:
        """Return whether the snapshot references this array."""
        # The ids cannot be reused while the snapshot keeps the arrays alive.
        return id(array) in (self._bytes or self.array_bytes())

    def array_bytes(self) -> dict[int, int]:
        """Return the bytes that the snapshot's rows occupy in each array, by array id."""
        if not self._bytes:
            self._bytes.update({id(array): n_bytes for array, n_bytes in self._arrays(self.n_rows)})
        return self._bytes

    def close(self) -> None:
        """Release the arrays, so that the segment can modify them in place again."""
        self.data, self.valid, self.alive = {}, {}, None
        self._positions = _NO_POSITIONS
        self.n_rows = self.n_dead = 0
        self.is_open, self._bytes = False, {}
        while self._lent:
            history, state = self._lent.pop()
            history.take_back(state)


class Segment(SegmentData):
    """A fixed-capacity, writable set of rows from one key range of one table.

    Parameters
    ----------
    range_index : int
        Index into the engine's current key ranges.
    types : dict of int to DataType
        By column id.
    position_rule : optional
        Derives ring positions from the partition key. They are stored only without a rule, or once a row
        contradicts it.
    """

    __slots__ = (
        "__weakref__",
        "_high_water",
        "_histories",
        "_locator",
        "_origin",
        "_sharing",
        "_sizes",
        "_snapshots",
        "_types",
        "_zones",
        "capacity",
        "descriptor",
        "drain_rank",
        "indexes",
        "is_guarded",
        "numbering",
        "range_index",
        "string_columns",
        "versions",
        "watchers",
    )

    is_open = True
    """It holds its arrays for as long as it exists; see `sharing.Holder`."""

    def __init__(
        self,
        range_index: int,
        capacity: int,
        types: dict[int, DataType],
        position_rule: PositionRule | None = None,
    ) -> None:
        self.descriptor = Descriptor()
        self.is_guarded = False
        """Whether an update may need a copy on write or an entry in a history, which no kernel makes."""
        self.range_index = range_index
        self.capacity = capacity
        # Columns start in their narrowest encoding; `store` widens them when a value does not fit.
        self.data = {key: self._new_column(kind) for key, kind in types.items()}
        self._types = dict(types)
        self.string_columns = {key for key, kind in types.items() if kind.is_textual}
        self.valid = {}
        self._position_rule = position_rule
        self._positions = np.empty(capacity, np.uint64) if position_rule is None else None
        self.alive = None
        self.n_rows = 0
        self.n_dead = 0
        self._high_water = 0  # Rows before an in-place compaction, whose pages remain resident.
        self._snapshots: tuple[weakref.ref[SegmentSnapshot], ...] = ()
        self._histories: dict[int, ArrayHistory] = {}
        """By column id, for the large columns that have been copied on write."""
        self._locator: Locator | None = None
        self._zones: Zones | None = None
        self.versions: dict[int, int] = {}
        """By column id, the number of updates that `zones` has recorded."""
        self.indexes: Mapping[Hashable, SegmentIndex] = {}
        """By the names of their keys. It is replaced instead of modified, since snapshots share it."""
        self.watchers: tuple[Callable[[Iterable[int], I64 | int], None], ...] = ()
        """They receive the arguments of `note_update`, once `zones` is in use."""
        self._sizes: list[_Footprint] = []
        """Caches one. It is replaced after a change, so a racing reader fills the old list."""
        self._origin: SegmentSnapshot | None = None
        """Keeps a part of a split segment from writing to the arrays that it shares with the others."""
        self._sharing: Sharing | None = None
        """Set while it may share arrays with a segment of another table."""
        self.numbering = object()
        """Shared with its forks for as long as their common rows have the same numbers."""
        self.drain_rank: int | None = None
        """Set if `SegmentSet.drain` will move its rows elsewhere; lower ranks go first."""

    if not TYPE_CHECKING:  # Otherwise mypy would accept any attribute.

        def __setattr__(self, name: str, value: Any) -> None:
            """Clear the descriptor whenever something that it describes is replaced."""
            if name in _DESCRIBED:
                self.descriptor.clear()
                if name == "data" and HIDDEN_ORDINAL in value:
                    value = RowKeyColumns(self.descriptor, value, self)
                elif isinstance(value, dict):
                    value = DescribedColumns(self.descriptor, value)
            object.__setattr__(self, name, value)

    @staticmethod
    def from_snapshot(snapshot: SegmentSnapshot, range_index: int, string_columns: set[int]) -> Segment:
        """Wrap a snapshot as a read-only segment, valid until the snapshot is closed."""
        segment = _FrozenSegment.__new__(_FrozenSegment)
        segment.descriptor, segment.is_guarded, segment.range_index = Descriptor(), True, range_index
        segment.capacity = segment.n_rows = segment._high_water = snapshot.n_rows
        segment.data, segment.valid = snapshot.data, snapshot.valid
        if HIDDEN_ORDINAL in snapshot.data:
            segment.data = RowKeyColumns(segment.descriptor, snapshot.data, segment)
        segment._position_rule, segment._positions = snapshot._position_rule, snapshot._positions
        segment.alive, segment.n_dead = snapshot.alive, snapshot.n_dead
        segment.string_columns = string_columns
        segment._types = {}
        segment._snapshots, segment._histories = (), {}
        segment._locator, segment._sizes = None, []
        segment._origin = segment._sharing = segment.drain_rank = None
        segment._zones, segment.versions = snapshot.zones, snapshot.versions
        segment.indexes = {}
        return segment

    def split(self, range_index: int, alive: Mask, drain_rank: int) -> Segment:
        """Return a full segment in which only some of these rows are live, without copying any.

        This segment must not be written afterwards.
        """
        part = Segment(range_index, self.n_rows, {}, self._position_rule)
        part.data, part.valid, part._positions = dict(self.data), dict(self.valid), self._positions
        part._types, part.string_columns = dict(self._types), set(self.string_columns)
        part.n_rows, part.drain_rank = self.n_rows, drain_rank
        part._origin = part.snapshot()
        part.alive, part.n_dead = alive, self.n_rows - int(np.count_nonzero(alive))
        if self._locator is not None:
            part.locator(tuple(self._locator.key_ids)).adopt(self._locator)
        if self._sharing is not None:
            self._share_with(part)
        return part

    def fork(self, types: dict[int, DataType], computed: Segment, ids: Sequence[int]) -> Segment:
        """Return a full segment of another table, which shares these arrays until either writes them.

        Its column ``ids[key]`` is instead the column `key` of `computed`, for each one that this has.
        """
        fork = Segment(self.range_index, self.n_rows, {}, self._position_rule)
        origins = {key: (self, key) for key in types} | {ids[key]: (computed, key) for key in computed.data}
        fork.data = {column: x.data[key] for column, (x, key) in origins.items()}
        fork.valid = {column: x.valid[key] for column, (x, key) in origins.items() if key in x.valid}
        fork._types, fork.string_columns = dict(types), {key for key, x in types.items() if x.is_textual}
        fork._positions, fork.alive, fork.drain_rank = self._positions, self.alive, self.drain_rank
        fork.n_rows, fork.n_dead, fork.numbering = self.n_rows, self.n_dead, self.numbering
        if self._origin is not None:
            fork._origin = fork.snapshot()
        if self._locator is not None and all(origins[key][0] is self for key in self._locator.key_ids):
            fork.locator(tuple(self._locator.key_ids)).adopt(self._locator)
        for name, index in self.indexes.items():
            if all(origins.get(each) == (self, each) for each in index.columns):
                fork.set_index(name, index.copy())
        self._share_with(fork)
        return fork

    def shares_column(self, other: Segment, column_id: int) -> bool:
        """Return whether neither of two segments has written a column since one was forked from the other."""
        has_same_nulls = self.valid.get(column_id) is other.valid.get(column_id)
        return has_same_nulls and self.data[column_id] is other.data[column_id]

    def succeed(self, earlier: Segment) -> None:
        """Take the place of a segment with the same `numbering`, so that a checkpoint reuses its columns."""
        if earlier._zones is not None and earlier.n_rows == self.n_rows:
            changed = [key for key in self.data if not self.shares_column(earlier, key)]
            changed += [zones.DELETIONS] if self.alive is not earlier.alive else []
            self._zones = Zones(earlier._zones.row_order)
            self.versions = earlier.versions | {key: earlier.versions.get(key, 0) + 1 for key in changed}

    def shared_bytes(self) -> dict[int, int]:
        """Return the size of each array that another table may use too, by its id."""
        return {} if self._sharing is None else {id(x): n_bytes for x, n_bytes in self._arrays(self.n_rows)}

    def _share_with(self, other: Segment) -> None:
        self._histories = {}  # They would recycle an array that the other still uses.
        if self._sharing is None:
            self._sharing = Sharing()
            self._sharing.add(self)
            for each in self._snapshots:
                if (snapshot := each()) is not None:
                    self._sharing.add(snapshot)
        other._sharing = Sharing(self._sharing)
        other._sharing.add(other)
        self.is_guarded = other.is_guarded = True

    def shares(self, array: NDArray[Any]) -> bool:
        """Return whether the segment references this array."""
        return any(each is array for each, _ in self._arrays(0))

    def _new_column(self, kind: DataType) -> FrameOfReference | NDArray[Any]:
        """Allocate an empty column in the narrowest encoding of its type."""
        if can_encode(kind):
            return placeholder(kind, self.capacity)
        return np.empty(self.capacity, np.uint8 if kind.is_textual else PHYSICAL[kind])

    def snapshot(self) -> SegmentSnapshot:
        """Return a copy-on-write snapshot of the current rows."""
        snapshot = SegmentSnapshot(self)
        if not self.is_guarded:
            self.is_guarded = True
        self._snapshots = (*[each for each in self._snapshots if each() is not None], weakref.ref(snapshot))
        if self._sharing is not None:
            self._sharing.add(snapshot)
        return snapshot

    def check_guard(self) -> None:
        """Reset `is_guarded` if no snapshot is open and no history is kept."""
        if self._sharing is not None and not self._sharing.others():
            self._sharing = None
        if self.is_guarded and not self._histories and self._sharing is None:
            self.is_guarded = any((snapshot := x()) is not None and snapshot.is_open for x in self._snapshots)

    def describe(self) -> None:
        """Fill `descriptor`, with the locator if the segment `is_indexed`."""
        descriptor, capacity = self.descriptor, self.capacity
        descriptor.clear()
        words = [len(self.data), capacity, descriptor.hold(self.alive, capacity)]
        if self._locator is not None and self.is_indexed:
            words += self._locator.describe(descriptor, capacity)
        else:
            words += [-1] * (COLUMNS - KEYED_ROWS)
        for column_id in sorted(self.data):
            bits = self.valid.get(column_id)
            words.append(descriptor.hold(None if bits is None else bits.packed, -(-capacity // 8)))
            words += describe_column(self.data[column_id], descriptor, capacity)
        if self._position_rule is None and HIDDEN_ORDINAL in self.data:  # See `descriptor_indexes`.
            assert self._positions is not None
            words += [descriptor.hold(None, 0), *describe_column(self._positions, descriptor, capacity)]
            words[N_COLUMNS] += 1
        descriptor.publish(words)

    def index(self, key_ids: tuple[int, ...]) -> None:
        """Bring the locator's buckets up to date, and clear a descriptor that lacks them."""
        if (locator := self.locator(key_ids)).needs_rebuild(self.n_rows):
            locator.update(self)
        if self.descriptor.is_filled and self.descriptor.words.item(KEYED_ROWS) < self.n_rows:
            self.descriptor.clear()

    def array_ids(self) -> set[int]:
        """Return the ids of the underlying arrays, to detect sharing with snapshots."""
        return self._footprint().array_ids

    def _footprint(self) -> _Footprint:
        sizes, n_rows = self._sizes, max(self.n_rows, self._high_water)
        if not sizes or sizes[0].n_rows != n_rows:
            arrays = {id(array): n_bytes for array, n_bytes in self._arrays(n_rows)}
            sizes[:] = [_Footprint(n_rows, sum(arrays.values()), set(arrays))]
        return sizes[0]

    def _is_shared(self, array: NDArray[Any]) -> bool:
        if self._sharing is not None and any(each.shares(array) for each in self._sharing.others()):
            return True
        # A replaced array never returns, so the newest open snapshot shares all that the older ones do.
        for each in reversed(self._snapshots):
            if (snapshot := each()) is not None and snapshot.is_open:
                return snapshot.shares(array)
        return False

    @property
    def n_bytes(self) -> int:
        """Resident size in bytes. Pages that were never written take no memory and are not counted."""
        n_rows, n_bytes, _ = self._footprint()
        if (locator := self._locator) is not None:
            n_bytes += locator.n_bytes
        if (bounded := self._zones) is not None:
            n_bytes += bounded.n_bytes
        for history in list(self._histories.values()) if self._histories else ():
            if (spare := history.spare) is not None:
                n_bytes += spare.array[:n_rows].nbytes
        return n_bytes

    @property
    def own_bytes(self) -> int:
        """Like `n_bytes`, but the parts of a split segment divide theirs by their live rows."""
        if self._origin is None:
            return self.n_bytes
        return self.n_bytes * (self.n_rows - self.n_dead) // max(self.n_rows, 1)

    def drop_spare_arrays(self) -> None:
        """Free the arrays that are kept for the next copy on write or scan."""
        if self._zones is not None:
            self._zones.drop_bounds()
        for history in self._histories.values():
            history.spare = None
        self._histories = {}

    def locator(self, key_ids: tuple[int, ...]) -> Locator:
        """Return the primary key index, which is built on first use."""
        if self._locator is None:
            self._locator = Locator(key_ids)
        return self._locator

    def set_index(self, name: Hashable, index: SegmentIndex | None) -> None:
        """Add, replace or drop an index."""
        others = {key: each for key, each in self.indexes.items() if key != name}
        self.indexes = others if index is None else {**others, name: index}

    @property
    def zones(self) -> Zones:
        """The bounds of the columns. Updates are recorded from the first use on."""
        if self._zones is None:
            self._zones = Zones()
        return self._zones

    def bounds(self, column_id: int) -> I64:
        """Return the least and the greatest key of a column in each zone."""
        return self.ends(column_id).T

    def ends(self, column_id: int, *, with_strays: bool = False) -> I64:
        """Return the ends of each zone. `with_strays` omits a partial zone, which every insert changes."""
        depth, n_rows = 1, self.n_rows
        if with_strays:
            depth, n_rows = zones.STRAYS_MAX, n_rows - n_rows % zones.ZONE_ROWS
        version, valid = self.versions.get(column_id, 0), self.valid.get(column_id)
        return self.zones.ends(column_id, depth, version, self.data[column_id], valid, n_rows)

    def note_update(self, column_ids: Iterable[int], rows: I64 | int) -> None:
        """Record that rows in use are overwritten; every writer of the arrays must call this."""
        for name, index in self.indexes.items() if self.indexes else ():
            if not index.columns.isdisjoint(column_ids) and not index.note(rows):
                self.set_index(name, None)
        if self._zones is None:
            return
        for watcher in self.watchers:
            watcher(column_ids, rows)
        size = zones.ZONE_ROWS
        changed: Collection[int]
        if not isinstance(rows, np.ndarray):
            changed = [rows // size]
        elif len(rows) <= _LISTED_ROWS_MAX:
            changed = set((rows // size).tolist())
        else:
            is_changed = np.zeros(self.capacity // size + 1, np.bool_)
            is_changed[rows // size] = True
            changed = is_changed.nonzero()[0].tolist()
        for column_id in column_ids:
            version = self.versions[column_id] = self.versions.get(column_id, 0) + 1
            self._zones.note_update(column_id, changed, version)

    def _note_masked_update(self, column_ids: Collection[int], is_changed: Mask) -> None:
        """Like `note_update`, but list the rows only if a watcher or an index needs them."""
        if self.watchers or not all(each.columns.isdisjoint(column_ids) for each in self.indexes.values()):
            self.note_update(column_ids, is_changed.nonzero()[0])
        else:
            starts = np.arange(0, len(is_changed), zones.ZONE_ROWS)
            self.note_update(column_ids, starts[np.logical_or.reduceat(is_changed, starts)])

    def emptied(self, types: dict[int, DataType]) -> Segment:
        """Return a segment without rows or positions, in which to build columns for `replace_columns`."""
        segment = Segment(self.range_index, self.capacity, types, self._position_rule)
        segment._positions = None
        return segment

    def replace_columns(self, other: Segment, is_changed: Mask) -> None:
        """Take over the columns of a segment with as many rows, which differ only where `is_changed`."""
        self._note_masked_update(other.data.keys(), is_changed)
        for column_id, column in other.data.items():
            self.data[column_id] = column
            if column_id in other.valid:
                self.valid[column_id] = other.valid[column_id]
            elif column_id in self.valid:
                self.valid[column_id] = BitColumn.of(self.capacity, True)
            self._histories.pop(column_id, None)
        self._sizes = []

    def delete_where(self, is_deleted: Mask) -> None:
        """Like `mark_deleted`, for a mask of the rows in use."""
        self._note_masked_update((zones.DELETIONS,), is_deleted)
        alive = np.ones(self.capacity, np.bool_) if self.alive is None else self.alive.copy()
        alive[: self.n_rows] &= ~is_deleted
        self.alive, self._sizes = alive, []
        self.n_dead += int(np.count_nonzero(is_deleted))

    def append(self, values: Mapping[int, Any], position: int) -> None:
        """Add one row, with every column as in `put`."""
        self.put(self.n_rows, values)
        self.store_positions(slice(self.n_rows, self.n_rows + 1), np.array((position,), np.uint64))
        self.n_rows += 1

    def add_rows(self, n: int, positions: Sequence[int] | None) -> None:
        """Make the next `n` written rows visible. Without `positions`, they are those of the rule."""
        target = slice(self.n_rows, self.n_rows + n)
        if self._positions is not None:
            if positions is None:
                self._positions[target] = self._derived_positions()[target]
            else:
                self._positions[target] = positions
        self.n_rows += n

    def put(self, row: int, values: Mapping[int, Any]) -> None:
        """Write physical values or codes (None for NULL) by column id into a row in use or the next one."""
        is_new = row == self.n_rows
        if not is_new:
            self.note_update(values, row)
        for column_id, value in values.items():
            # Copy on write and changes of encoding are left to `store`.
            in_place = not (self.should_reencode(1) if is_new else self._needs_copy(column_id))
            if in_place and not is_new and column_id in self._histories:
                self._log(column_id, np.array([row]))
            if not (in_place and self._put_in_place(column_id, row, value)):
                data = np.array([0 if value is None else value], PHYSICAL[self._types[column_id]])
                rows = slice(row, row + 1) if is_new else np.array([row])
                self.store(column_id, rows, data, np.zeros(1, np.bool_) if value is None else None)

    def _needs_copy(self, column_id: int) -> bool:
        """Return whether a snapshot shares an array of a column. After one update, it usually does not."""
        if not self.is_guarded:
            return False
        column, bits = self.data[column_id], self.valid.get(column_id)
        numbers = column.numbers if isinstance(column, FrameOfReference) else column
        if not isinstance(numbers, np.ndarray) or self._is_shared(numbers):
            return True
        return bits is not None and self._is_shared(bits.packed)

    def _put_in_place(self, column_id: int, row: int, value: Any) -> bool:
        """Write one value if the column's encoding and validity bitmap can hold it; return whether it did."""
        column, bits = self.data[column_id], self.valid.get(column_id)
        if value is None and bits is None:
            return False
        if type(column) is FrameOfReference:
            if not column.put(row, value):
                return False
        elif not isinstance(column, np.ndarray) or (
            column_id in self.string_columns and code_dtype((value or 0) + 1).itemsize > column.itemsize
        ):
            return False
        else:
            column[row] = 0 if value is None else value
        if bits is not None and bits.item(row) == (value is None):
            bits.packed[row >> 3] ^= 1 << (row & 7)
        return True

    def store(
        self, column_id: int, rows: I64 | slice, values: NDArray[Any] | FrameOfReference, valid: Mask | None
    ) -> None:
        """Write values of one column, re-encoding it if needed. Indexes update rows; a slice appends."""
        column = self.data[column_id]
        if len(values) == 0:
            return
        if not isinstance(rows, slice):
            self.note_update((column_id,), rows)
        if isinstance(values, FrameOfReference):
            if not self.n_rows and not isinstance(column, RunLengthColumn):
                column = values.emptied(self.capacity)
            if not (isinstance(column, FrameOfReference) and column.accepts(values)):
                values = values[:]
        if isinstance(values, FrameOfReference):
            values = values.numbers
        elif column_id in self.string_columns:
            column = self._fit_codes(column_id, rows, values, valid)
        elif isinstance(column, FrameOfReference):
            column, values = self._fit_numbers(column_id, column, values, valid)
        elif isinstance(column, RunLengthColumn):
            assert isinstance(rows, slice)
            column = column.appended(self.n_rows, values, self.capacity)
        if isinstance(column, FrameOfReference):
            numbers = self._write_array(column_id, column.numbers, rows, values)
            column = column if numbers is column.numbers else column.with_numbers(numbers)
        elif not isinstance(column, EncodedColumn):
            column = self._write_array(column_id, column, rows, values)
        if column is not self.data[column_id]:
            self.data[column_id], self._sizes = column, []
        bits = self.valid.get(column_id)
        if bits is None:
            if valid is None or valid.all():
                return
            bits = BitColumn.of(self.capacity, True)
        elif not isinstance(rows, slice) and self._is_shared(bits.packed):
            bits = BitColumn(bits.packed.copy())
        bits.put(rows, valid)
        if bits is not self.valid.get(column_id):
            self.valid[column_id], self._sizes = bits, []

    def store_positions(self, target: slice, positions: U64) -> None:
        """Set the ring positions of rows being appended, whose keys must already be stored."""
        if self._positions is None:
            if not np.count_nonzero(self.position[target] != positions):
                return
            existing = self.position[: self.n_rows]
            self._positions = np.empty(self.capacity, np.uint64)
            self._positions[: self.n_rows] = existing
        self._positions[target] = positions

    def _write_array(
        self, column_id: int, array: NDArray[Any], rows: I64 | slice, values: Any
    ) -> NDArray[Any]:
        """Write to `array`, or to a copy if a snapshot shares the rows; return the array written."""
        if not isinstance(rows, slice):
            if self._is_shared(array):
                array = self._copy_on_write(column_id, array)
            if column_id in self._histories:
                self._log(column_id, rows)
        array[rows] = values
        return array

    def _copy_on_write(self, column_id: int, array: NDArray[Any]) -> NDArray[Any]:
        """Return a copy of a column's array; if possible, one that a closed snapshot has left."""
        history = self._histories.get(column_id)
        if history is None or history.head() is not array:
            copied = self._copy_array(array)
            if array[: self.n_rows].nbytes >= RECYCLED_BYTES:
                self._histories[column_id] = ArrayHistory(copied)
            return copied
        recycled = history.recycle(array, self.n_rows)
        copied = self._copy_array(array) if recycled is None else recycled
        history.head = weakref.ref(copied)
        return copied

    def _log(self, column_id: int, rows: I64) -> None:
        history = self._histories[column_id]
        if (len(history.rows) + len(rows)) * LOGGED_SHARE > self.n_rows:
            history.spare = None
            del self._histories[column_id]
        else:
            history.rows += rows.tolist()

    def _copy_array(self, array: NDArray[Any], dtype: np.dtype[Any] | None = None) -> NDArray[Any]:
        """Copy the rows in use to a new array of full capacity."""
        copied = np.empty((self.capacity, *array.shape[1:]), array.dtype if dtype is None else dtype)
        copied[: self.n_rows] = array[: self.n_rows]
        return copied

    def _fit_codes(
        self, column_id: int, rows: I64 | slice, codes: NDArray[Any], valid: Mask | None
    ) -> SequentialCodes | NDArray[Any]:
        """Prepare a string column for `codes`.

        Return a sequentially encoded column that already contains them, or an array wide enough for them.
        """
        column = self.data[column_id]
        if isinstance(column, SequentialCodes):
            if isinstance(rows, slice):
                sequential = column.appended(self.n_rows, codes, valid)
            else:
                sequential = column.updated(rows, codes, valid, self.n_rows)
            if sequential is not None:
                return sequential
            existing = column[: self.n_rows]
            return self._copy_array(
                existing, code_dtype(max(int(existing.max(initial=0)), int(codes.max())) + 1)
            )
        assert not isinstance(column, EncodedColumn)
        dtype = code_dtype(int(codes.max()) + 1)
        is_wider = dtype.itemsize > column.itemsize
        if isinstance(rows, slice) and (
            is_wider or (column.itemsize > 1 and self.should_reencode(len(codes)))
        ):
            not_null = self._validity(column_id, valid, len(codes))
            sequential = SequentialCodes.of(np.append(column[: self.n_rows], codes), not_null, self.capacity)
            if sequential is not None:
                return sequential
        return self._copy_array(column, dtype) if is_wider else column

    def should_reencode(self, n_more: int) -> bool:
        """Return whether to reconsider sequential codes: true each time the row count quadruples."""
        return (self.n_rows + n_more).bit_length() // 2 > self.n_rows.bit_length() // 2

    def _validity(self, column_id: int, valid: Mask | None, n_more: int) -> Mask | None:
        """Return the validity mask of the existing rows plus `n_more` new ones; None if there is no mask."""
        existing = self.valid.get(column_id)
        if existing is None and valid is None:
            return None
        not_null = np.ones(self.n_rows + n_more, np.bool_)
        if existing is not None:
            not_null[: self.n_rows] = existing[: self.n_rows]
        if valid is not None:
            not_null[self.n_rows :] = valid
        return not_null

    def _fit_numbers(
        self, column_id: int, column: FrameOfReference, values: NDArray[Any], valid: Mask | None
    ) -> tuple[ColumnData, NDArray[Any]]:
        """Return a frame-of-reference column, widened if necessary, and `values` in its encoding.

        Falls back to a plain array if no encoding holds both the old and the new values.
        """
        numbers = column.encode(values, valid)
        if numbers is not None:
            return column, numbers
        existing, mask = column[: self.n_rows], self.valid.get(column_id)
        not_null = None if mask is None else mask[: self.n_rows]
        # If all existing rows are NULL, the old encoding does not constrain the new one.
        before = column if self.n_rows and (not_null is None or not_null.any()) else None
        wider = choose_encoding(
            self._types[column_id], values, valid, before, existing, not_null, self.capacity
        )
        numbers = None if wider is None else wider.encode(values, valid)
        if wider is not None and numbers is not None:
            return wider, numbers
        plain = np.empty(self.capacity, column.dtype)
        plain[: self.n_rows] = existing
        return plain, values

    def recode(self, column_id: int, codes: ColumnData) -> None:
        """Replace a string column with the codes of the same strings in another dictionary."""
        self.data[column_id] = codes
        self._histories.pop(column_id, None)
        self._sizes = []
        self._note_rewrite(column_id)
        self.set_index(column_id, None)
        if self._locator is not None and column_id in self._locator.key_ids:
            self._locator = None

    def _encode_codes(self, column_id: int, codes: NDArray[Any], dtype: np.dtype[Any]) -> ColumnData:
        """Return a new column for the codes of all rows, sequentially encoded if that suits them."""
        if dtype.itemsize > 1:
            sequential = SequentialCodes.of(codes, self._validity(column_id, None, 0), self.capacity)
            if sequential is not None:
                return sequential
        return self._copy_array(codes, dtype)

    def add_column(self, column_id: int, kind: DataType) -> None:
        """Add a column that is NULL in every row."""
        if kind.is_textual:
            self.string_columns.add(column_id)
        self._types[column_id] = kind
        column = self.data[column_id] = self._new_column(kind)
        (column.numbers if isinstance(column, FrameOfReference) else column)[: self.n_rows] = 0
        self.valid[column_id] = BitColumn.of(self.capacity, False)
        self._sizes = []

    def drop_column(self, column_id: int) -> None:
        """Drop a column."""
        self.string_columns.discard(column_id)
        self._types.pop(column_id, None)
        for columns in (self.data, self.valid):
            if column_id in columns:
                del columns[column_id]
        self._histories.pop(column_id, None)
        self._sizes = []
        self._note_rewrite(column_id)
        self.indexes = {name: each for name, each in self.indexes.items() if column_id not in each.columns}

    def _note_rewrite(self, column_id: int) -> None:
        """Forget all bounds after a change of a whole column. A checkpoint can still reuse the others."""
        if self._zones is not None:
            self._zones = Zones(self._zones.row_order)
            self.versions = self.versions | {column_id: self.versions.get(column_id, 0) + 1}

    def mark_deleted(self, rows: I64) -> None:
        """Turn live rows into tombstones."""
        self.note_update((zones.DELETIONS,), rows)
        if self.alive is None:
            self.alive, self._sizes = np.ones(self.capacity, np.bool_), []
        elif self._is_shared(self.alive):
            self.alive, self._sizes = self.alive.copy(), []
        self.alive[rows] = False
        self.n_dead += len(rows)

    def copy_rows(self, other: Segment, rows: I64) -> int:
        """Append as many of another segment's `rows` (ascending, not empty) as fit; return how many."""
        batch = rows[: self.capacity - self.n_rows]
        first, last = int(batch[0]), int(batch[-1])
        # A contiguous run is copied as a slice.
        source: I64 | slice = slice(first, last + 1) if last - first < len(batch) else batch
        target = slice(self.n_rows, self.n_rows + len(batch))
        for column_id, array in other.data.items():
            mask = other.valid.get(column_id)
            values, valid = array[source], None if mask is None else mask[source]
            if valid is not None and column_id not in self.string_columns:
                values = values.copy()
                values[~valid] = 0  # A NULL may still have its former value.
            self.store(column_id, target, values, valid)
        self.store_positions(target, other.position[source])
        self.n_rows += len(batch)
        return len(batch)

    @property
    def is_sparse(self) -> bool:
        """Whether more than a quarter of the rows are tombstones, and only compaction would remove them."""
        return self.n_dead * 4 > self.n_rows and self.drain_rank is None

    @property
    def is_indexed(self) -> bool:
        """Whether a key can be looked up without building the locator first."""
        locator = self._locator
        return locator is not None and not locator.needs_rebuild(self.n_rows)

    @property
    def n_wasted(self) -> int:
        """The number of resident row slots that hold no live row."""
        return max(self.n_rows, self._high_water) - self.n_rows + self.n_dead

    def compact(self, *, release: bool = False) -> None:
        """Remove tombstones. With `release`, copy to new arrays, which frees the unused pages."""
        if not (self.n_dead or release):
            return
        self.drop_spare_arrays()
        kept = self.live_rows().nonzero()[0]
        moved = {
            column_id: column[kept]
            for column_id, column in self.data.items()
            if isinstance(column, SequentialCodes)
        }
        for column_id, column in self.data.items():
            assert not isinstance(column, RunLengthColumn), "staged rows are not compacted"
            if isinstance(column, FrameOfReference):
                self.data[column_id] = column.with_numbers(self._compact_array(column.numbers, kept, release))
            elif not isinstance(column, EncodedColumn):
                self.data[column_id] = self._compact_array(column, kept, release)
        for column_id, bits in self.valid.items():
            valid = bits[kept]
            if self._is_shared(bits.packed):
                bits = self.valid[column_id] = BitColumn.of(self.capacity, True)
            bits.put(slice(0, len(kept)), valid)
        if self._positions is not None:
            self._positions = self._compact_array(self._positions, kept, release)
        self.alive = None
        self._high_water = 0 if release else max(self._high_water, self.n_rows)
        self.n_rows, self.n_dead = len(kept), 0
        for column_id, codes in moved.items():
            self.data[column_id] = self._encode_codes(
                column_id, codes, code_dtype(int(codes.max(initial=0)) + 1)
            )
        self._locator, self._sizes, self._zones, self.versions = None, [], None, {}
        self._origin = self.drain_rank = None
        self.numbering, self.indexes = object(), {}

    def _compact_array(self, array: NDArray[Any], kept: I64, release: bool) -> NDArray[Any]:
        is_new = release or self._is_shared(array)
        target = np.empty((self.capacity, *array.shape[1:]), array.dtype) if is_new else array
        target[: len(kept)] = array[kept]
        return target


class _FrozenSegment(Segment):
    """A segment whose arrays are never replaced. Every table snapshot makes many, so they omit the hook.

    `Segment.index` clears a descriptor that precedes the locator.
    """

    __slots__ = ()

    __setattr__ = object.__setattr__


class Block(GatherSource):
    """A slice of a segment that is scanned as a unit; a column source for `compute.expressions.frame`."""

    __slots__ = ("_cache", "dictionaries", "segment", "start", "stop", "types")

    def __init__(
        self,
        segment: Segment,
        start: int,
        stop: int,
        types: dict[int, DataType],
        dictionaries: dict[int, Dictionary],
    ) -> None:
        self.segment = segment
        self.start = start
        self.stop = stop
        self.types = types
        self.dictionaries = dictionaries
        self._cache: dict[EncodedColumn, NDArray[Any]] | None = None

    def set_caching(self, enabled: bool) -> None:
        """Start or stop caching decoded columns. Caching must stop before rows change."""
        self._cache = {} if enabled else None

    @property
    def n_rows(self) -> int:
        """The number of rows, including tombstones."""
        return self.stop - self.start

    def column(self, column_id: int) -> Value:
        """Return one decoded column."""
        valid = self.segment.valid.get(column_id)
        return Value(
            self.types[column_id],
            self._decode(self.segment.data[column_id]),
            None if valid is None else self._decode(valid),
            None,
            self.dictionaries.get(column_id),
        )

    def _decode(self, column: ColumnData) -> NDArray[Any]:
        if self._cache is None or not isinstance(column, EncodedColumn):
            return column[self.start : self.stop]
        found = self._cache.get(column)
        if found is None:
            found = self._cache[column] = column[self.start : self.stop]
        return found

    def take(self, column_id: int, rows: NDArray[Any]) -> Value:
        """Return one column at the given rows, which are relative to the block."""
        valid = self.segment.valid.get(column_id)
        rows = rows + self.start
        return Value(
            self.types[column_id],
            self.segment.data[column_id][rows],
            None if valid is None else valid[rows],
            None,
            self.dictionaries.get(column_id),
        )

    def has_sequential_codes(self, column_id: int) -> bool:
        """Return whether a column uses sequential codes, which `find` requires."""
        return isinstance(self.segment.data[column_id], SequentialCodes)

    def find(self, column_id: int, codes: I64) -> tuple[I64, I64]:
        """Return the non-NULL rows that hold one of `codes`, ascending, and the index of each row's code.

        `codes` must be ascending and distinct.
        """
        column, valid = self.segment.data[column_id], self.segment.valid.get(column_id)
        assert isinstance(column, SequentialCodes)
        rows, indexes = column.find(codes, self.start, self.stop)
        if valid is not None:
            not_null = valid[rows].nonzero()[0]
            rows, indexes = rows[not_null], indexes[not_null]
        return rows - self.start, indexes

    def positions(self, rows: I64 | None = None) -> U64:
        """Return the ring positions of the given rows, or of all rows."""
        at = slice(self.start, self.stop) if rows is None else rows + self.start
        return self.segment.position[at]

    def live(self) -> Mask | None:
        """Return a mask of the live rows, or None if the segment has no tombstones."""
        alive = self.segment.alive
        return None if alive is None else alive[self.start : self.stop]
