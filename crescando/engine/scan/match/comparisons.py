"""One table of the plain comparisons of a batch, whatever their shapes (RB13 §3.1).

`BatchMatcher` builds it for tests of a column against constants. Each operation is filed under its most
selective comparison. A column that leads many selective operations gets an index of their constants; all
other operations are compared with every row by one kernel. Constants are converted column by column, so the
NumPy calls do not grow with the shapes.

Benchmarks for the thresholds: ``bench-application`` and ``bench-shared``.
"""

from collections.abc import Iterator, Sequence
from functools import cached_property, lru_cache
from operator import gt
from typing import Any

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.frame_of_reference import FrameOfReference
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.frame import RowSource, gather
from crescando.compute.expressions.values import Value
from crescando.compute.kernels.comparing import Encoded, select, sweep, verify
from crescando.compute.kernels.zones import BlockZones
from crescando.compute.statement.shape import Parameter
from crescando.engine.plan import ColumnPath
from crescando.engine.scan.match.bitmaps import Bitmaps, packed, slices
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.index import CHUNK_PAIRS, Pairs
from crescando.engine.scan.match.join import ColumnIndex, bounds_of, index_column, value_keys
from crescando.engine.scan.match.keys import compare_physically, exact_interval
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable
from crescando.schema import DataType

SWEEPS_PER_PROBE = 48
"""Probing an index with a row costs about as much as comparing the row for this many operations."""

INDEX_SHARE_MAX = 1 / 512
"""A comparison that selects a larger share of the rows yields too many candidates to be indexed."""

INDEX_TESTS_MIN = 1 << 20
"""An index must save this many row comparisons in a block to pay for its calls."""

BITMAP_ROWS_MIN = 2_048
"""Fewer matches of an operation are cheaper to process as pairs."""

_FEW_STRINGS, _FEW_CONSTANTS = 2, 32
"""Up to this many strings or constants are converted one by one."""

_BASE_MAX = 1 << 62
"""Offsets from a larger base may wrap around, which breaks their order."""


class ComparisonTable:
    """The `ShapePlan.comparisons` of some groups, with operations identified by their batch index.

    Each entry is (slot, low, high, opcode): a closed interval of keys for the column in that slot. An
    operation's entries are consecutive, and the most selective one *leads*. Operations with an empty interval
    are dropped.
    """

    def __init__(
        self, table: ScanTable, groups: Sequence[ShapeGroup], n_operations: int, sample: TableSample
    ) -> None:
        self._table, self._sample, self._groups = table, sample, groups
        by_form: dict[object, list[tuple[ColumnPath, ShapeGroup]]] = {}
        for group in groups:
            for access in group.plan.comparisons:
                by_form.setdefault(access.signature, []).append((access, group))
        self._accesses = [uses[0][0] for uses in by_form.values()]
        slots, lows, highs, sampled, owners = fields = [list[int]() for _ in range(5)]
        for slot, uses in enumerate(by_form.values()):
            low, high = intervals(table, [(access, group.constants) for access, group in uses])
            slots += [slot] * len(low)
            lows += low
            highs += high
            sampled += sample.counts(uses[0][0], low, high)
            for _, group in uses:
                owners += group.order.tolist()
        entries = np.array(fields, np.int64)
        self.n_strings = None
        if any(map(gt, lows, highs)):
            possible = np.ones(n_operations, np.bool_)
            possible[entries[4][entries[1] > entries[2]]] = False
            entries = entries[:, possible[entries[4]]]
            self.n_strings = self._count_strings()
        entries = entries.take(np.lexsort(entries[3:]), axis=1)
        self._entries: I64 = np.zeros((entries.shape[1], 4), np.int64)
        self._entries[:, :3] = entries[:3].T
        self._owners = entries[4]
        counts = np.bincount(self._owners, minlength=n_operations)
        self._starts = np.zeros(n_operations + 1, np.int64)
        counts.cumsum(out=self._starts[1:])
        self._operations = counts.nonzero()[0]
        first = self._starts[self._operations]
        self._leading = entries[0][first]
        self._shares = entries[3][first] / max(sample.n_rows, 1)
        self._sampled, self._n_sampled = entries[3], sample.n_rows
        self._is_selective = self._shares <= INDEX_SHARE_MAX
        self._indexes: dict[int, ColumnIndex] = {}

    @property
    def is_stale(self) -> bool:
        """Whether a write may have added a string that an operation was dropped for."""
        return self.n_strings is not None and self.n_strings != self._count_strings()

    def _count_strings(self) -> int:
        dictionaries = self._table.dictionaries
        return sum(len(dictionaries.get(access.column, ())) for access in self._accesses)

    def cost(self, wanted: Mask | None) -> float:
        """Estimate the cost per row, in index probes; a candidate counts as one."""
        chosen = slice(None) if wanted is None else wanted[self._operations]
        leading = self._leading[chosen]
        n_sweeps = len(leading)
        if n_sweeps > SWEEPS_PER_PROBE:
            counts = np.bincount(leading[self._is_selective[chosen]])
            n_sweeps -= int(np.maximum(counts - SWEEPS_PER_PROBE, 0).sum())
        return n_sweeps / SWEEPS_PER_PROBE + float(self._shares[chosen].sum())

    def frequent(self) -> I64:
        """Return the operations that should match at least `BITMAP_ROWS_MIN` rows and have no index."""
        if self._is_selective.all():
            return self._operations[:0]
        shares = np.multiply.reduceat(self._sampled / self._n_sampled, self._starts[self._operations])
        is_frequent: Mask = shares * self._table.n_stored >= BITMAP_ROWS_MIN
        frequent: I64 = self._operations[is_frequent & ~self._is_selective]
        return frequent

    def select(self, source: RowSource, wanted: Mask, visible: Mask | None) -> Iterator[Bitmaps]:
        """Yield the visible rows for which the comparisons of the wanted operations hold."""
        columns: list[Encoded | None] = [None] * len(self._accesses)
        for slot in np.bincount(self._entries[:, 0][wanted[self._owners]]).nonzero()[0].tolist():
            column_id = self._accesses[slot].column
            columns[slot] = encoded(source, column_id) or decoded(source, column_id)
        kernel, among = kernels.selected(select), None if visible is None else packed(visible)
        zones = self._zones(source, columns)
        for subset in slices(self._by_group[wanted[self._by_group]]):
            yield Bitmaps(
                subset, *kernel(columns, source.n_rows, self._starts, self._entries, subset, among, zones)
            )

    @cached_property
    def _by_group(self) -> I64:
        """The operations in an order that lets each group take its bitmaps without copying them."""
        if len(self._groups) == 1:
            return self._operations
        order = np.concatenate([each.order for each in self._groups])
        return order.compress(self._starts[order + 1] > self._starts[order])

    def _zones(self, source: RowSource, columns: Sequence[Encoded | None]) -> BlockZones | None:
        loaded = zip(self._accesses, columns, strict=True)
        return self._sample.zones_of(source, [None if each is None else x.column for x, each in loaded])

    def match(self, source: RowSource, wanted: Mask | None) -> Iterator[Pairs]:
        """Yield the pairs of rows, including tombstones, and wanted operations whose comparisons hold."""
        operations, leading, selective = self._operations, self._leading, self._is_selective
        if wanted is not None:
            chosen = wanted[operations].nonzero()[0]
            operations, leading, selective = operations[chosen], leading[chosen], selective[chosen]
        if len(operations) == 0:
            return
        slots: Sequence[int] = range(len(self._accesses))
        if wanted is not None:
            slots = np.bincount(self._entries[:, 0][wanted[self._owners]]).nonzero()[0].tolist()
        columns: list[Encoded | None] = [None] * len(self._accesses)
        for slot in slots:
            columns[slot] = encoded(source, self._accesses[slot].column)
        skipped = [slot for slot in slots if columns[slot] is None]
        may_probe = skipped or len(operations) > SWEEPS_PER_PROBE
        for slot, count in enumerate(np.bincount(leading[selective]).tolist() if may_probe else ()):
            if count and self._is_worth_probing(source, slot, count):
                yield from self._probe(source, columns, skipped, slot, wanted)
                left = ((leading != slot) | ~selective).nonzero()[0]
                operations, leading, selective = operations[left], leading[left], selective[left]
        for slot in [slot for slot in skipped if slot in leading]:
            columns[slot] = decoded(source, self._accesses[slot].column)
            skipped.remove(slot)
        table, zones = (self._starts, self._entries), self._zones(source, columns)
        for pairs in kernels.selected(sweep)(columns, source.n_rows, *table, operations, CHUNK_PAIRS, zones):
            yield self._test_skipped(source, skipped, *pairs)

    def _is_worth_probing(self, source: RowSource, slot: int, n_operations: int) -> bool:
        # Sequential codes are searched without reading each row.
        if isinstance(source, Block) and source.has_sequential_codes(self._accesses[slot].column):
            return True
        return (n_operations - SWEEPS_PER_PROBE) * source.n_rows >= INDEX_TESTS_MIN

    def _probe(
        self,
        source: RowSource,
        columns: list[Encoded | None],
        skipped: list[int],
        slot: int,
        wanted: Mask | None,
    ) -> Iterator[Pairs]:
        access, index = self._accesses[slot], self._indexes.get(slot)
        if index is None:
            # Threads that race here build equal indexes.
            led = self._operations[(self._leading == slot) & self._is_selective]
            _, low, high, _ = self._entries[self._starts[led]].T
            index = self._indexes[slot] = index_column(access, self._table, low, high, led)
        for rows, operations in index.pairs(source, access.column):
            if len(self._entries) > len(self._operations):
                pairs = kernels.selected(verify)(columns, self._starts, self._entries, rows, operations)
                rows, operations = self._test_skipped(source, skipped, *pairs)
            kept = slice(None) if wanted is None else wanted[operations]
            yield rows[kept], operations[kept]

    def _test_skipped(self, source: RowSource, slots: list[int], rows: I64, operations: I64) -> Pairs:
        """Test the columns that the kernel cannot read, decoding only the surviving rows."""
        for slot in slots if len(rows) else ():
            entries = (self._entries[:, 0] == slot).nonzero()[0]
            entry_of = np.full(len(self._starts), -1)
            entry_of[self._owners[entries]] = entries
            at = entry_of[operations]
            kept = at < 0
            tested = (~kept).nonzero()[0]
            value = gather(source, self._accesses[slot].column, rows[tested])
            keys, at = value_keys(value), at[tested]
            kept[tested] = (keys >= self._entries[at, 1]) & (keys <= self._entries[at, 2]) & value.known()
            rows, operations = rows[kept], operations[kept]
        return rows, operations


def intervals(table: ScanTable, uses: list[tuple[ColumnPath, Constants]]) -> tuple[list[int], list[int]]:
    """Convert the constants of comparisons with one `ColumnPath.signature` to closed intervals of keys."""
    access = uses[0][0]
    kind, dictionary = table.types[access.column], table.dictionaries.get(access.column)
    if len(uses) == 1 and uses[0][1].n == 1 and dictionary is None and _are_exact(kind, access.comparisons):
        given = [uses[0][1].items(parameter.index)[0] for _, parameter in access.comparisons]
        first, last = exact_interval(kind, access.comparisons, given)
        return [first], [last]
    lists: list[list[Any]] = [[] for _ in access.comparisons]
    for each, constants in uses:
        for values, (_, parameter) in zip(lists, each.comparisons, strict=True):
            values += constants.items(parameter.index)
    _, comparisons = access.signature
    if dictionary is not None and len(lists) == 1:
        strings = [each for each in dict.fromkeys(lists[0]) if each is not None]
        is_few = len(strings) <= _FEW_STRINGS
        found = (
            map(dictionary.find, strings)
            if is_few
            else dictionary.find_array(StringArray.of(strings)).tolist()
        )
        known = {None: -1, **dict(zip(strings, found, strict=True))}
        codes = [known[each] for each in lists[0]]
        # The code of a missing string, -1, makes the interval empty.
        return [max(code, 0) for code in codes] if -1 in codes else codes, codes
    if _are_keys(kind, comparisons) and None not in lists[0] and None not in lists[-1]:
        return lists[0], lists[-1]
    if len(lists[0]) <= _FEW_CONSTANTS and dictionary is None and _are_exact(kind, comparisons):
        bounds = [exact_interval(kind, comparisons, each) for each in zip(*lists, strict=True)]
        return [each[0] for each in bounds], [each[1] for each in bounds]
    low, high, _ = bounds_of(comparisons, kind, dictionary, Constants([list(zip(*lists, strict=True))]))
    return low.tolist(), high.tolist()


def _are_exact(kind: DataType, comparisons: tuple[tuple[str, Parameter], ...]) -> bool:
    return not (kind.is_float or any(parameter.type.is_float for _, parameter in comparisons))


@lru_cache(maxsize=256)
def _are_keys(kind: DataType, comparisons: tuple[tuple[str, Parameter], ...]) -> bool:
    """Whether the constants are the bounds of the interval, without conversion."""
    is_closed = [op for op, _ in comparisons] in (["="], [">=", "<="])
    return is_closed and all(compare_physically(kind, parameter.type) for _, parameter in comparisons)


def encoded(source: RowSource, column_id: int) -> Encoded | None:
    """Return a column in the kernel's format, or None if stored rows would have to be decoded."""
    if not isinstance(source, Block):
        return decoded(source, column_id)
    lane, bits = source.segment.data[column_id], source.segment.valid.get(column_id)
    valid = None if bits is None else bits.packed
    if isinstance(lane, np.ndarray):
        return (
            None if lane.dtype == np.float32 else (lane, 0, int(lane.dtype.kind != "f"), valid, source.start)
        )
    if isinstance(lane, FrameOfReference) and abs(lane.base) < _BASE_MAX:
        return lane.numbers, lane.base, lane.scale, valid, source.start
    return None


def decoded(source: RowSource, column_id: int) -> Encoded:
    """Return the values of a column in the kernel's format."""
    return encoded_value(source.column(column_id))


def encoded_value(value: Value) -> Encoded:
    """Return values in the kernel's format."""
    valid = None if value.valid is None else np.packbits(value.valid, bitorder="little")
    if value.type.is_float:
        return np.ascontiguousarray(value.data, np.float64), 0, 0, valid, 0
    return value_keys(value), 0, 1, valid, 0
