"""Find, read and write a few whole rows of a table, as tuples of physical values with None for NULL.

Each operation is one call of `kernels.rows_compiled`, whatever the number of segments, keys and columns. The
methods ``_*_plainly`` are its specification, and serve until the kernels are compiled. The two may give up on
different requests, but never return different results.

A row is identified by its *place* (`kernels.rows.ROW_BITS`) in a list of segments, until the next compaction.
"""

from collections.abc import Sequence
from itertools import repeat
from operator import attrgetter
from typing import Any

import msgspec
import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.columns.sort_keys import I64
from crescando.compute.columns.system_columns import descriptor_indexes
from crescando.compute.kernels.rows import BOOLEAN, FLOAT, INTEGER, ROW_BITS, STALE
from crescando.compute.statement.shape import column_of
from crescando.engine.storage.key_search import find_keys, left_unindexed
from crescando.engine.storage.locator import TAIL_ROWS, hash_key
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.segment_set import FEW_ROWS
from crescando.engine.storage.table import Handles, ScanTable
from crescando.errors import InvariantError
from crescando.schema import DataType

Values = tuple[Any, ...]

Found = tuple[list[int], list[Values]]
"""Places, and the outputs of those that are not -1."""

ROWS_MAX = 256
"""A search that finds more rows is left to a scan."""

STRING_BYTES_MAX = 1 << 20
"""So is a read of more string bytes, since a scan limits the size of pages."""

FEW_KEYS = 12
"""Without the kernels, up to this many keys are handled one at a time, which avoids NumPy's cost per call."""

ROW_MASK = (1 << ROW_BITS) - 1

_SEGMENT, _DICTIONARY = (
    attrgetter("descriptor.handle", "n_rows", "is_guarded"),
    attrgetter("descriptor.handle"),
)
_encode, _decode = msgspec.msgpack.encode, msgspec.msgpack.Decoder(tuple[int, list[int], list[Values]]).decode
UNENCODABLE = TypeError, OverflowError, UnicodeError


class ColumnAccess:
    """Some columns of one version of a table's schema. Strings may be accessed `as_codes`."""

    def __init__(self, table: ScanTable, columns: Sequence[int], *, as_codes: bool = False) -> None:
        self._columns = columns
        self._strings = [] if as_codes else [x for x in dict.fromkeys(columns) if x in table.dictionaries]
        indices = descriptor_indexes(table.types)
        self._plan = msgspec.Raw(_encode([(indices[x], self._form(x, table.types[x])) for x in columns]))

    def _form(self, column: int, kind: DataType) -> int:
        if column in self._strings:
            return self._strings.index(column)
        return FLOAT if kind.is_float else BOOLEAN if kind is DataType.BOOL else INTEGER

    def _call(
        self,
        kernel: Any,
        table: ScanTable,
        segments: list[Segment],
        *items: Any,
        handles: Handles | None = None,
    ) -> Any:
        dictionaries = map(_DICTIONARY, map(table.dictionaries.__getitem__, self._strings))
        # The handles in `request` keep the arrays alive until the kernel has returned.
        request = self._plan, [*map(handles.get if handles else _SEGMENT, segments)], [*dictionaries], *items
        return kernel(_encode(request))

    def _describe(self, table: ScanTable, segments: list[Segment]) -> None:
        for segment in segments:
            if not segment.descriptor.is_filled:
                segment.describe()
        for column in self._strings:
            if not (dictionary := table.dictionaries[column]).descriptor.is_filled:
                dictionary.describe()


class RowReader(ColumnAccess):
    """Returns the `outputs` of the rows with given primary keys, which have no floats."""

    def __init__(
        self, table: ScanTable, outputs: Sequence[int], string_bytes_max: int = STRING_BYTES_MAX
    ) -> None:
        super().__init__(table, (*table.key_ids, *outputs))
        self._key, self._outputs, self._string_bytes_max = table.key_ids, outputs, string_bytes_max
        self._limits = msgspec.Raw(_encode((len(self._key), string_bytes_max)))

    def read(
        self, table: ScanTable, segments: list[Segment], keys: Sequence[Values], *, may_index: bool = True
    ) -> Found | None:
        """Return the place of each key, or -1 if it is absent.

        A string may be given as its code. Return None if that is too much work; without `may_index`, that
        includes indexing many rows or strings first.
        """
        if (compiled := kernels.compiled("rows")) is None:
            return (
                self._read_plainly(table, segments, keys)
                if may_index or self._is_indexed(table, segments)
                else None
            )
        try:
            status, places, rows = _decode(
                self._call(compiled.read_rows, table, segments, self._limits, keys)
            )
        except UNENCODABLE:
            return None
        if status == STALE and (may_index or self._is_indexed(table, segments)):
            if left_unindexed(segments):
                return self._read_plainly(table, segments, keys)
            for segment in segments:
                segment.index(table.key_ids)
            for column in table.dictionaries.keys() & self._key:
                table.dictionaries[column].update_table()
            self._describe(table, segments)
            status, places, rows = _decode(
                self._call(compiled.read_rows, table, segments, self._limits, keys)
            )
            if status == STALE:
                raise InvariantError(f"table {table.schema.name!r} has a row that cannot be decoded")
        return None if status else (places, rows)

    def _is_indexed(self, table: ScanTable, segments: list[Segment]) -> bool:
        for segment in segments:
            if segment.n_rows > TAIL_ROWS and not segment.is_indexed:
                return False
        for column in self._key if self._strings else ():
            if column in table.dictionaries and table.dictionaries[column].n_unhashed > TAIL_ROWS:
                return False
        return True

    def _read_plainly(
        self, table: ScanTable, segments: list[Segment], keys: Sequence[Values]
    ) -> Found | None:
        dictionaries = table.dictionaries
        if self._strings and keys and not dictionaries.keys().isdisjoint(self._key):
            keys = [
                *zip(*map(codes_of, map(dictionaries.get, self._key), zip(*keys, strict=True)), strict=True)
            ]
        places = self._locate(segments, keys)
        rows = read_places(table, segments, places, self._outputs, self._string_bytes_max)
        return None if rows is None else (places, rows)

    def _locate(self, segments: list[Segment], keys: Sequence[Values]) -> list[int]:
        key_ids, places = tuple(self._key), [-1] * len(keys)
        if len(keys) > FEW_KEYS or left_unindexed(segments):
            indices = [index for index, key in enumerate(keys) if None not in key]
            words = [*np.array([keys[x] for x in indices], np.int64).reshape(-1, len(key_ids)).T.copy()]
            pairs = find_keys(segments, key_ids, words) if indices else {}
            for number, (rows, found) in enumerate(pairs.values()):
                for row, index in zip(rows.tolist(), found.tolist(), strict=True):
                    places[indices[index]] = number << ROW_BITS | row
            return places
        for index, key in enumerate(keys):
            hashed, number = (0, 0) if None in key else (hash_key(key), len(segments))
            # Later segments are larger, so the key is more likely to be there.
            while number:
                segment = segments[number := number - 1]
                row = segment.locator(key_ids).find_one(segment, key, hashed)
                if row >= 0:
                    places[index] = number << ROW_BITS | row
                    break
        return places


def read_places(
    table: ScanTable, segments: list[Segment], places: list[int], outputs: Sequence[int], n_bytes_max: int
) -> list[Values] | None:
    """Without the kernels, return the outputs at the places that are not -1, unless strings are too long."""
    dictionaries = table.dictionaries
    if len(places) <= FEW_KEYS:
        located = [(segments[each >> ROW_BITS], each & ROW_MASK) for each in places if each >= 0]
        rows = [
            tuple([_value(*each, x, dictionaries.get(x), n_bytes_max) for x in outputs]) for each in located
        ]
        return None if any(_LONG in each for each in rows) else rows
    found: dict[int, Values] = {}
    for number, (indices, numbers) in by_segment(places).items():
        at = np.array(numbers, np.int64)
        columns = [_values(segments[number], at, x, dictionaries.get(x), n_bytes_max) for x in outputs]
        if _LONG in columns:
            return None
        found.update(zip(indices, zip(*columns, strict=True) if columns else repeat(()), strict=False))
    return [*map(found.__getitem__, sorted(found))]


class RowWriter(ColumnAccess):
    """Writes valid values of `columns`. A kernel writes those that fit in place, and `Segment` the others."""

    def update(
        self, table: ScanTable, segments: list[Segment], places: list[int], rows: Sequence[Values]
    ) -> None:
        """Overwrite the live rows at distinct places."""
        for place in places:
            if not (
                segment := segments[place >> ROW_BITS]
            ).is_guarded:  # Otherwise the kernel writes nothing.
                segment.note_update(self._columns, place & ROW_MASK)
        left = self._write(table, segments, places, rows)
        if left is None or left:
            for number, (indices, numbers) in by_segment(places).items():
                segment = segments[number]
                if columns := range(len(self._columns)) if left is None else left.get(number):
                    self._write_plainly(table, segment, numbers, [rows[x] for x in indices], columns)
                    segment.check_guard()

    def append(
        self, table: ScanTable, range_index: int, rows: Sequence[Values], positions: Sequence[int] | None
    ) -> None:
        """Add rows with all columns. Only a table that `derives_positions` needs no `positions`."""
        while rows:
            segment = table.writable_segment(range_index, len(rows))
            start, now = segment.n_rows, rows[: segment.capacity - segment.n_rows]
            n = len(now)
            places, left = [*range(start, start + n)], None
            if not (self._strings and segment.should_reencode(n)):
                left = self._write(table, [segment], places, now)
            if left is None or left:
                self._write_plainly(
                    table, segment, places, now, left[0] if left else range(len(self._columns))
                )
            segment.add_rows(n, positions and positions[:n])
            rows, positions = rows[n:], positions and positions[n:]

    def _write(
        self, table: ScanTable, segments: list[Segment], places: list[int], rows: Sequence[Values]
    ) -> dict[int, list[int]] | None:
        """Return by segment the indices of the columns that remain to be written; None for all."""
        if (compiled := kernels.compiled("rows")) is None:
            return None
        try:
            n_added, *failed = self._call(compiled.write_rows, table, segments, places, rows).tolist()
        except UNENCODABLE:
            return None
        if n_added == STALE:
            self._describe(table, segments)
            n_added, *failed = self._call(compiled.write_rows, table, segments, places, rows).tolist()
        if n_added < 0:
            raise InvariantError(
                f"a write to table {table.schema.name!r} names a row or column that it lacks"
            )
        for column in self._strings if n_added else ():
            table.dictionaries[column].count_added()
        left: dict[int, list[int]] = {}
        for each in failed:
            left.setdefault(each % len(segments), []).append(each // len(segments))
        return left

    def _write_plainly(
        self,
        table: ScanTable,
        segment: Segment,
        numbers: list[int],
        rows: Sequence[Values],
        indices: Sequence[int],
    ) -> None:
        dictionaries, is_new = table.dictionaries, numbers[0] == segment.n_rows
        if len(rows) <= (1 if is_new else FEW_ROWS):
            for number, row in zip(numbers, rows, strict=True):
                changed = {}
                for index in indices:
                    value, dictionary = row[index], dictionaries.get(column := self._columns[index])
                    # Storing an unchanged value would copy a shared column. Zeros can differ in sign.
                    if is_new or type(value) is float or value != _value(segment, number, column, dictionary):
                        changed[column] = (
                            value if dictionary is None or value is None else dictionary.intern_one(value)
                        )
                segment.put(number, changed)
            return
        target = slice(numbers[0], numbers[-1] + 1) if is_new else np.array(numbers, np.int64)
        for index in indices:
            column = self._columns[index]
            given = column_of(table.types[column], [row[index] for row in rows])
            data = given.values
            if len(given.strings):
                data = dictionaries[column].intern_array(given.strings)[data]
            segment.store(column, target, data, given.valid)


def by_segment(places: Sequence[int]) -> dict[int, tuple[list[int], list[int]]]:
    """Return for each segment's number the indices of its places, and their rows."""
    groups: dict[int, tuple[list[int], list[int]]] = {}
    for index, place in enumerate(places):
        if place >= 0:
            if (number := place >> ROW_BITS) not in groups:
                groups[number] = [], []
            indices, rows = groups[number]
            indices += (index,)
            rows += (place & ROW_MASK,)
    return groups


_LONG = object()
"""Stands for strings that are too long."""


def codes_of(dictionary: Dictionary | None, values: Sequence[Any]) -> Sequence[int | None]:
    """Replace strings by their codes, and by None if they have none."""
    if dictionary is None:
        return values
    strings = [each for each in values if isinstance(each, (str, bytes))]
    found = map(dictionary.find, strings) if len(strings) <= 2 else dictionary.find_all(strings)
    codes = {string: code if code >= 0 else None for string, code in zip(strings, found, strict=True)}
    return [*map(codes.get, values, values)]


def _value(
    segment: Segment, row: int, column: int, dictionary: Dictionary | None, n_max: int = STRING_BYTES_MAX
) -> Any:
    """Return a physical value, None for NULL, or `_LONG` for a string of more than `n_max` bytes."""
    bits = segment.valid.get(column)
    if bits is not None and not bits.item(row):
        return None
    value = segment.data[column].item(row)
    if dictionary is None:
        return value
    string = dictionary.string(value, n_max)
    return _LONG if string is None else string


def _values(
    segment: Segment, rows: I64, column: int, dictionary: Dictionary | None, n_max: int = STRING_BYTES_MAX
) -> Any:
    """Like `_value`, for many rows."""
    data, bits = segment.data[column][rows], segment.valid.get(column)
    valid = None if bits is None else bits[rows]
    if dictionary is None:
        values = data.tolist()
    else:
        codes = data if valid is None else np.where(valid, data, 0)
        if dictionary.longest * len(rows) > n_max and dictionary.bytes_of(codes) > n_max:
            return _LONG
        values = dictionary.take(codes).to_list()
    return (
        values if valid is None else [x if y else None for x, y in zip(values, valid.tolist(), strict=True)]
    )
