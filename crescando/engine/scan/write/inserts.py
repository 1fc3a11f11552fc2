"""Prepare the rows of a batch's inserts and upserts before the scan.

Rows outside the engine's key ranges are dropped, since other replicas store them. Rows that are invalid
whatever the table holds are marked as errors. Each distinct key of the rest gets a *slot*; the scan finds the
stored row with that key, if any, and the replay resolves conflicts on one row image per slot.

Benchmarks for the thresholds: ``bench-application`` and ``bench-engine``.
"""

from collections.abc import Sequence
from itertools import groupby
from typing import Any

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.compute import kernels
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import I64, Mask, expand_ranges, order_keys
from crescando.compute.columns.system_columns import (
    HIDDEN_ORDINAL,
    HIDDEN_POSITION,
)
from crescando.compute.expressions.casts import domain_errors
from crescando.compute.expressions.values import (
    Errors,
    Value,
    concatenate,
    errors_where,
    merge_errors,
    normalise_zero,
)
from crescando.compute.kernels.string_codes import NO_MASK, remap_codes, used_codes
from crescando.compute.kernels.strings import mix
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.owned_ranges import range_index_of
from crescando.compute.statement.partition import carries_positions, ring_positions, row_positions
from crescando.compute.statement.shape import Column, Kind, Row
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.index import PointIndex
from crescando.engine.scan.match.keys import Located, is_worth_locating, locate
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable
from crescando.engine.write_batches import STEP_ROWS
from crescando.schema import DataType
from crescando.types import KeyRange

U64 = NDArray[np.uint64]

_FEW_STRINGS = 4
"""Up to this many strings are cheaper to look up one at a time."""

_SEPARATE_ROWS_MIN = 512
"""From this many rows per operation on average, strings are interned per operation, which avoids a copy."""


class InsertRows(msgspec.Struct):
    """The rows of one group of inserts or upserts, as parallel arrays.

    Attributes
    ----------
    operation : ndarray of int64
        The local index of each row's operation, ascending.
    values : dict of int to Value
        By column id, the supplied columns and any hidden key. Strings use the table's dictionaries.
    position, range_index : ndarray
        Each row's ring position and key range index.
    error : ndarray of uint8
        The cause if the row is invalid, else 0.
    missing_not_null : bool
        Whether a NOT NULL column is omitted, so that no new row can be created.
    slot : ndarray of int64
        The key slot of each valid row; filled in by `KeySlots`.
    reserved : ndarray of bool, or None
        The rows that cannot be created because a sealed load reserves their key; None if there are none.
    is_repeated : ndarray of bool, or None
        The rows whose key an earlier row of their operation has; filled in by the replay if there are any.
    """

    group: ShapeGroup
    operation: I64
    values: dict[int, Value]
    position: U64
    range_index: I64
    error: Errors
    missing_not_null: bool
    slot: I64
    reserved: Mask | None = None
    is_repeated: Mask | None = None


def prepare_inserts(group: ShapeGroup, table: ScanTable, ranges: Sequence[KeyRange]) -> InsertRows:
    """Gather, encode and validate a group's rows, without consulting the stored rows."""
    shape, schema = group.plan.shape, table.schema
    rows: list[Any] = group.members.rows()
    lengths = [1 if type(columns) is Row else len(columns[0]) for columns in rows]
    operation = group.every.repeat(lengths)
    ordinal = None if schema.primary_key else expand_ranges(np.zeros(len(rows), np.int64), np.array(lengths))
    scalars: dict[int, Sequence[Any]] = {}
    if all(type(row) is Row for row in rows) and not carries_positions(schema):
        scalars = dict(zip(shape.columns, zip(*[row.values for row in rows], strict=True), strict=True))
        key = schema.column(schema.partition_key)
        keys = scalars.get(key.id) or [None] * len(rows)
        position = ring_positions(schema, *Row.join([Row((key.type,), (each,)) for each in keys]))
    else:
        rows = [
            columns
            for kind, run in groupby(rows, type)
            for columns in ([Row.join(list(run))] if kind is Row else run)
        ]
        position = row_positions(schema, shape.columns, *rows)
    range_index = range_index_of(position, ranges)
    owned: I64 | slice = slice(None)
    if len(range_index) and int(range_index.min()) < 0:
        owned = (range_index >= 0).nonzero()[0]
    values = {
        column: _from_scalars(scalars[column], owned, table.types[column], table.dictionaries.get(column))
        if scalars
        else _gather([columns[index] for columns in rows], owned, table.dictionaries.get(column))
        for index, column in enumerate(shape.columns)
    }
    for key_id in table.key_ids if schema.primary_key else ():
        # 0.0 and -0.0 are the same key, so the stored key must not depend on which came first.
        values[key_id] = normalise_zero(values[key_id])
    operation = operation[owned]
    if ordinal is not None:
        values[HIDDEN_POSITION] = Value(DataType.INT64, group.members.position[operation])
        step = group.members.step[operation]
        values[HIDDEN_ORDINAL] = Value(DataType.INT64, ordinal[owned] + np.maximum(step, 0) * STEP_ROWS)
    missing = any(not c.nullable for c in schema.columns if c.id not in values)
    error = row_errors(table, values, len(operation), missing and shape.kind is Kind.INSERT)
    return InsertRows(
        group,
        operation,
        values,
        position[owned],
        range_index[owned],
        error,
        missing,
        np.full(len(operation), -1),
    )


def _from_scalars(
    items: Sequence[Any], rows: I64 | slice, kind: DataType, dictionary: Dictionary | None
) -> Value:
    """Return one column of the selected single-row operations."""
    if not isinstance(rows, slice):
        items = [items[row] for row in rows.tolist()]
    valid = np.array([item is not None for item in items]) if None in items else None
    if dictionary is not None:
        strings = [item for item in dict.fromkeys(items) if item is not None]
        found = (
            map(dictionary.intern_one, strings)
            if len(strings) <= _FEW_STRINGS
            else dictionary.intern(strings).tolist()
        )
        items = list(map(dict(zip(strings, found, strict=True)).get, items))
    if valid is not None:
        items = [0 if item is None else item for item in items]
    return Value(kind, np.array(items, PHYSICAL[kind]), valid, None, dictionary)


def _gather(columns: list[Column], rows: I64 | slice, dictionary: Dictionary | None) -> Value:
    """Return one column of the selected rows of several operations."""
    lengths = list(map(len, columns))
    if dictionary is None or isinstance(rows, np.ndarray) or sum(lengths) < _SEPARATE_ROWS_MIN * len(columns):
        return to_stored(Column.join(columns), rows, dictionary)
    first, *others = columns
    before = len(dictionary)
    values = [to_stored(first, rows, dictionary)]
    n_new, n_left = len(dictionary) - before, sum(lengths) - len(first)
    if 4 * n_new > len(first):
        # Many strings are new, so reserve space for the other operations at the same rate.
        dictionary.reserve(n_new * n_left // len(first))
    values += [to_stored(column, rows, dictionary) for column in others]
    return concatenate(values, lengths)


def to_stored(column: Column, rows: I64 | slice, dictionary: Dictionary | None) -> Value:
    """Convert the selected rows of an input column, adding only their strings to the table's dictionary."""
    values = column.values[rows]
    valid = None if column.valid is None else column.valid[rows]
    if dictionary is None:
        return Value(column.type, values, valid)
    strings = column.strings
    if not len(strings):
        return Value(column.type, np.zeros(len(values), np.int32), valid, None, dictionary)  # All are NULL.
    if len(strings) > 16 * len(values) + 1024:
        present = values if valid is None else values[valid]
        codes, index = np.unique(present, return_inverse=True)
        recoded = np.zeros(len(values), np.int32)
        recoded[slice(None) if valid is None else valid] = dictionary.intern_at(strings, codes)[index]
        return Value(column.type, recoded, valid, None, dictionary)
    mask = NO_MASK if valid is None else np.ascontiguousarray(valid)
    values = np.ascontiguousarray(values, np.int32)
    used, is_in_order = kernels.selected(used_codes)(values, mask, len(strings))
    if is_in_order:
        return Value(column.type, dictionary.intern_array(strings), valid, None, dictionary)
    if len(used) == len(strings):
        codes = dictionary.intern_array(strings)
    else:
        codes = np.zeros(len(strings), np.int32)
        codes[used] = dictionary.intern_at(strings, used)
    return Value(column.type, kernels.selected(remap_codes)(codes, values, mask), valid, None, dictionary)


def row_errors(table: ScanTable, values: dict[int, Value], n_rows: int, missing: bool = False) -> Errors:
    """Return each row's constraint violation, or 0. `missing` means that a NOT NULL column is omitted."""
    error: Errors | None = None
    for column in table.schema.columns:
        value = values.get(column.id)
        if value is None:
            continue
        if not column.nullable and value.valid is not None:
            error = merge_errors(error, errors_where(~value.valid, Cause.NULL_VALUE))
        outside = domain_errors(column.type, value.data)
        if outside is not None and value.valid is not None:
            outside = np.where(value.valid, outside, np.uint8(0))
        error = merge_errors(error, outside)
        if column.name == table.schema.partition_key and column.type.is_float:
            is_nan = np.isnan(value.data) if value.valid is None else np.isnan(value.data) & value.valid
            error = merge_errors(error, errors_where(is_nan, Cause.NAN_KEY))
    if missing:
        error = merge_errors(error, np.full(n_rows, Cause.NULL_VALUE, np.uint8))
    return np.zeros(n_rows, np.uint8) if error is None else error


class KeySlots:
    """The distinct keys of a batch's valid inserted and upserted rows.

    The constructor fills in `InsertRows.slot` and `InsertRows.reserved`. Rows with equal keys share a slot;
    without a primary key, every row has its own.
    """

    def __init__(self, table: ScanTable, inserts: Sequence[InsertRows]) -> None:
        self._key_ids = table.key_ids
        self._unique = bool(table.schema.primary_key)
        self._by_position = carries_positions(table.schema)
        accepted = [(rows.error == 0).nonzero()[0] for rows in inserts]
        lengths = [len(rows) for rows in accepted]
        self.keys = [
            concatenate([i.values[key].take(r) for i, r in zip(inserts, accepted, strict=True)], lengths)
            for key in self._key_ids
        ]
        self.range_index = np.concatenate([i.range_index[r] for i, r in zip(inserts, accepted, strict=True)])
        self.position = np.concatenate([i.position[r] for i, r in zip(inserts, accepted, strict=True)])
        first, slots = self._number()
        self._n_rows = len(slots)
        self.keys = [key.take(first) for key in self.keys]
        self.range_index, self.position = self.range_index[first], self.position[first]
        self.n_slots = len(first)
        start = 0
        for rows, kept in zip(inserts, accepted, strict=True):
            rows.slot[kept] = slots[start : start + len(kept)]
            start += len(kept)
        positions = self.position if self._by_position else None
        self._index: KeyIndex | Located = Located({})
        self.probe_cost = 0
        """The index probes that `find` makes per stored row."""
        self.any_reserved = False
        if not self._unique:
            return
        sealed = list(table.reserved_blocks())
        if not sealed and is_worth_locating(table, self.n_slots):
            pairs = locate(table, [key_words(key) for key in self.keys])
            for segment, (stored, keys) in pairs.items() if self._by_position else ():
                same = segment.position[stored] == self.position[keys]
                pairs[segment] = stored[same], keys[same]
            self._index = Located(pairs)
            return
        self._index, self.probe_cost = KeyIndex(self._key_ids, self.keys, positions), 1
        reserved = np.zeros(self.n_slots, np.bool_)
        for block in sealed:
            reserved[self.find(block)[1]] = True
        if reserved.any():
            self.any_reserved = True
            for rows in inserts:
                rows.reserved = (rows.error == 0) & reserved[rows.slot]

    def _number(self) -> tuple[I64, I64]:
        """Return the first row of each distinct key, and each row's slot."""
        n_rows = len(self.range_index)
        if not self._unique or n_rows < 2:
            return np.arange(n_rows), np.arange(n_rows)
        words = [key_words(key) for key in self.keys]
        if self._by_position:
            words.append(self.position.view(np.int64))
        if len(words) == 1 and _are_dense_and_distinct(words[0]):
            return np.arange(n_rows), np.arange(n_rows)
        order = np.argsort(words[0], kind="stable") if len(words) == 1 else np.lexsort(words)
        is_first = np.zeros(n_rows, np.bool_)
        is_first[:1] = True
        for word in words:
            ordered = word[order]
            is_first[1:] |= ordered[1:] != ordered[:-1]
        # The sort is stable, so each run of equal keys starts with its earliest row.
        earliest = np.empty(n_rows, np.int64)
        earliest[order] = order[is_first][np.cumsum(is_first) - 1]
        # New rows are stored by slot, so slots follow the order of arrival.
        is_earliest = earliest == np.arange(n_rows)
        return is_earliest.nonzero()[0], (np.cumsum(is_earliest) - 1)[earliest]

    @property
    def n_rows(self) -> int:
        """The number of valid rows, which equals `n_slots` if no key is repeated."""
        return self._n_rows

    @property
    def located(self) -> Located | None:
        """The stored rows that have one of the keys, unless the scan must search for them."""
        return self._index if isinstance(self._index, Located) else None

    def find(self, block: Block) -> tuple[I64, I64]:
        """Return the rows of a block that have one of the keys, and their slots."""
        return self._index.find(block)


class KeyIndex:
    """An index of distinct primary keys, which is probed with stored rows.

    String keys must use the table's dictionaries. `positions`, from a partitioner plug-in, must match too: if
    it put one key in two key ranges, the outcome would otherwise depend on which of them a replica holds.
    """

    def __init__(self, key_ids: Sequence[int], keys: Sequence[Value], positions: U64 | None = None) -> None:
        self._key_ids = key_ids
        self._words = [key_words(key) for key in keys]
        if positions is not None:
            self._words.append(positions.view(np.int64))
        self._n_keys = len(self._words[0])
        self._index = PointIndex(fingerprint(self._words), np.arange(self._n_keys))

    def find(self, block: Block) -> tuple[I64, I64]:
        """Return the live rows of a block that have one of the keys, each once, and their key indices."""
        if self._n_keys == 0:
            return _NOTHING, _NOTHING
        words = [key_words(block.column(key)) for key in self._key_ids]
        if len(words) < len(self._words):
            words.append(block.positions().view(np.int64))
        pairs = list(self._index.probe(fingerprint(words)))
        if not pairs:
            return _NOTHING, _NOTHING
        rows = np.concatenate([pair[0] for pair in pairs])
        slots = np.concatenate([pair[1] for pair in pairs])
        same = np.ones(len(rows), np.bool_)
        for stored, wanted in zip(words, self._words, strict=True):
            same &= stored[rows] == wanted[slots]
        live = block.live()
        if live is not None:
            same &= live[rows]
        return rows[same], slots[same]


_NOTHING: I64 = np.zeros(0, np.int64)

_SPREAD = 8
"""Keys that span at most this multiple of their count are checked for duplicates without sorting.
Set by ``bench-engine``."""


def _are_dense_and_distinct(words: I64) -> bool:
    """Whether integers are dense and distinct. Sparse ones are not checked, and give False."""
    if len(words) == 0:
        return True
    low = int(words.min())
    span = int(words.max()) - low + 1
    if span > _SPREAD * len(words):
        return False
    seen = np.zeros(span, np.bool_)
    seen[words - low] = True
    return int(np.count_nonzero(seen)) == len(words)


def key_words(key: Value) -> I64:
    """Return integers that are equal exactly where the keys are; strings must share a dictionary."""
    if key.type.is_textual:
        return key.data.astype(np.int64)
    return order_keys(key.data)


def fingerprint(words: list[Any]) -> I64:
    """Return one integer per key. Different keys can collide only if they have several columns."""
    if len(words) == 1:
        single: I64 = words[0]
        return single
    mixed = np.zeros(len(words[0]), np.uint64)
    for word in words:
        mixed = mix(mixed ^ word.view(np.uint64))
    return mixed.view(np.int64)
