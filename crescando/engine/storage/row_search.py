"""Find the few rows that pass some tests of their columns, through the `indexes` of their segments.

A search is one call of `kernels.lookups_compiled`. `RowSearch._find_plainly` is its specification, and serves
until the kernels are compiled. It cannot stop at the first rows of an order, so it gives up more often.
"""

from collections.abc import Hashable, Sequence
from typing import Any, NamedTuple

import msgspec
import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.sequential_codes import SequentialCodes
from crescando.compute.columns.sort_keys import I64, order_keys
from crescando.compute.kernels.lookups import ANY, BEHIND, COMPUTED, NULLS, POINTS, RANGE, UNINDEXED
from crescando.compute.kernels.rows import ROW_BITS, STALE, TOO_MUCH
from crescando.engine.storage.locator import TAIL_ROWS
from crescando.engine.storage.row_access import UNENCODABLE, ColumnAccess, Values, codes_of, read_places
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.errors import InvariantError

BEHIND_ROWS, COMPUTED_BEHIND_ROWS = 256, 8
"""An index must catch up if it lacks more rows. Those of a function are all passed on as candidates."""

_PLAIN_ROW_NS = 6
"""The approximate cost of decoding and comparing one value with NumPy."""

_NO_INDEX = (0,)

type Operation = Sequence[Any]
"""The number of wanted rows, followed by the values of each test."""

type Limits = tuple[int, int, int]
"""The most matches of a search, and its most nanoseconds for scans of segments and for candidates."""


class Test(NamedTuple):
    """A test of a column, with a kind of `kernels.lookups`."""

    column: int
    kind: int


class SortKey(NamedTuple):
    """A column of numbers, with flags of `kernels.lookups`."""

    column: int
    flags: int


class Matches(msgspec.Struct, array_like=True, gc=False):
    """The `places` and outputs of the matches, and their `counts` by operation, unless it has a `status`.

    `n_scanned` is the number of rows that were scanned for lack of an index.
    """

    status: int
    n_scanned: int = 0
    counts: list[int] = msgspec.field(default_factory=list)
    places: list[int] = msgspec.field(default_factory=list)
    rows: list[Values] = msgspec.field(default_factory=list)


_encode, _decode = msgspec.msgpack.encode, msgspec.msgpack.Decoder(Matches).decode


class RowSearch(ColumnAccess):
    """Returns the `outputs` of the rows that pass all `tests`, of which an index serves the first.

    With `sorts`, an operation may get only its wanted number of first rows, and those that tie with them.
    Otherwise its places ascend. If it reads strings `as_codes`, it needs no dictionaries.
    """

    def __init__(
        self,
        table: ScanTable,
        tests: Sequence[Test],
        sorts: Sequence[SortKey],
        outputs: Sequence[int],
        string_bytes_max: int,
        *,
        as_codes: bool,
    ) -> None:
        super().__init__(table, [*(column for column, _ in (*tests, *sorts)), *outputs], as_codes=as_codes)
        self._tests, self._outputs, self._string_bytes_max = tests, outputs, string_bytes_max
        self._compared = [x.column for x in tests if x.kind == POINTS and x.column in self._strings]
        lead, self.is_ordered = tests[0], bool(sorts)
        self.follows_order = bool(sorts) and sorts[0].column == lead.column and lead.kind in (RANGE, ANY)
        self._n_behind_max = COMPUTED_BEHIND_ROWS if lead.kind == COMPUTED else BEHIND_ROWS
        settings = string_bytes_max, self._n_behind_max, self.follows_order
        items = [each.kind for each in tests], [each.flags for each in sorts], settings
        self._settings = [msgspec.Raw(_encode(each)) for each in items]

    def find(
        self,
        table: ScanTable,
        segments: list[Segment],
        name: Hashable,
        operations: Sequence[Operation],
        limits: Limits,
        *,
        may_index: bool,
    ) -> Matches:
        """Search with the indexes of a name. Without `may_index`, give up rather than hash many strings."""
        if (compiled := kernels.compiled("lookups")) is None:
            if not (may_index or self._are_hashed(table)):
                return Matches(TOO_MUCH)
            return self._find_plainly(table, segments, name, operations, limits)
        indexes = [_NO_INDEX if (x := each.indexes.get(name)) is None else x.request for each in segments]
        request = *self._settings, limits, indexes, operations
        try:
            found = _decode(
                self._call(compiled.search_rows, table, segments, *request, handles=table.handles)
            )
        except UNENCODABLE:
            return Matches(TOO_MUCH)
        if found.status == STALE and (may_index or self._are_hashed(table)):
            for column in self._compared:
                table.dictionaries[column].update_table()
            self._describe(table, segments)
            found = _decode(self._call(compiled.search_rows, table, segments, *request))
            if found.status == STALE:
                raise InvariantError(f"table {table.schema.name!r} has a row that cannot be decoded")
        return found

    def _are_hashed(self, table: ScanTable) -> bool:
        return all(table.dictionaries[each].n_unhashed <= TAIL_ROWS for each in self._compared)

    def _find_plainly(
        self,
        table: ScanTable,
        segments: list[Segment],
        name: Hashable,
        operations: Sequence[Operation],
        limits: Limits,
    ) -> Matches:
        lead, n_scanned, (n_matches_max, scan_ns, _) = self._tests[0], 0, limits
        if lead.kind == ANY:
            return Matches(TOO_MUCH)
        for segment in segments:
            if (index := segment.indexes.get(name)) is not None:
                if index.n_behind(segment.n_rows) > self._n_behind_max:
                    return Matches(BEHIND)
            elif lead.kind == POINTS:
                n_scanned += segment.n_rows * (not isinstance(segment.data[lead.column], SequentialCodes))
            elif segment.n_rows > self._n_behind_max:
                return Matches(UNINDEXED)
        if _PLAIN_ROW_NS * n_scanned * len(operations) > scan_ns:
            return Matches(UNINDEXED)
        counts, places = list[int](), list[int]()
        for _, *values in operations:
            keys = [self._keys(table, test, own) for test, own in zip(self._tests, values, strict=True)]
            n_before = len(places)
            for number, segment in enumerate(segments):
                rows = self._passing(segment, self._candidates(segment, name, keys[0]), keys)
                if len(places) + len(rows) > n_matches_max:
                    return Matches(TOO_MUCH)
                places += (number << ROW_BITS | rows).tolist()
            counts.append(len(places) - n_before)
        outputs = read_places(table, segments, places, self._outputs, self._string_bytes_max)
        return Matches(TOO_MUCH) if outputs is None else Matches(0, n_scanned, counts, places, outputs)

    def _keys(self, table: ScanTable, test: Test, values: Values) -> I64:
        if test.kind == RANGE:
            return np.array(values, np.int64)
        dictionary = table.dictionaries[test.column] if test.column in self._compared else None
        return np.array(sorted({*codes_of(dictionary, values)} - {None}), np.int64)  # type: ignore[type-var]

    def _candidates(self, segment: Segment, name: Hashable, keys: I64) -> I64:
        lead, n_rows = self._tests[0], segment.n_rows
        if (index := segment.indexes.get(name)) is not None:
            if lead.kind == NULLS:
                return index.null_candidates(n_rows)
            low, high = (keys[:1], keys[1:]) if lead.kind == RANGE else (keys, keys)
            return index.candidates(low, high, n_rows)
        if lead.kind != POINTS:
            return np.arange(n_rows)
        if isinstance(column := segment.data[lead.column], SequentialCodes):
            return column.find(keys, 0, n_rows)[0]
        values = column[:n_rows]
        return np.flatnonzero(values == keys[0] if len(keys) == 1 else np.isin(values, keys))

    def _passing(self, segment: Segment, rows: I64, keys: Sequence[I64]) -> I64:
        for (column, kind), wanted in zip(self._tests, keys, strict=True):
            if len(rows) and kind == NULLS:
                rows = rows[~segment.valid[column][rows]] if column in segment.valid else rows[:0]
            elif len(rows) and kind != COMPUTED:
                found = order_keys(segment.data[column][rows])
                passes = (
                    (found >= wanted[0]) & (found <= wanted[1]) if kind == RANGE else np.isin(found, wanted)
                )
                rows = rows[passes if column not in segment.valid else passes & segment.valid[column][rows]]
        return rows if segment.alive is None else rows[segment.alive[rows]]
