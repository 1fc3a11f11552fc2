"""The rows that flow through a pipeline, and the queries of its pass.

A joined row is only a row number in each of its *parts*, so a column is decoded late, for the rows that are
left by then.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from collections.abc import Set as AbstractSet
from functools import cached_property
from typing import Any, NamedTuple, Protocol

import msgspec
import numpy as np
from numpy.typing import NDArray

from crescando.engine import kernels
from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.encoded import ColumnData
from crescando.engine.columns.frame_of_reference import FrameOfReference
from crescando.engine.columns.sort_keys import I64, Mask, order_keys
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import evaluate
from crescando.engine.expressions.frame import Frame, GatherSource
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.unpacked import Unpacked
from crescando.engine.expressions.values import Errors, Value
from crescando.engine.join_plan import indexes_in
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.joining import ALL_ROWS, OR, list_pairs, merge_at
from crescando.engine.kernels.pipelines import Lane
from crescando.engine.scan.match.extents import Extent
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.shape import Term
from crescando.engine.storage.segment import Block

PAIRS_MAX = 1 << 16
"""About this many (row, query) pairs, or matches of duplicate keys, are listed at a time."""

_ALL_VALID = Lane(np.array([-1], np.int8))


class PassFailed(Exception):  # noqa: N818  # A signal to halve the pass, not a fault.
    """A query of the pass has met a row error or a limit."""


def check_errors(errors: Errors | None) -> None:
    """Raise `PassFailed` if a row has an error."""
    if errors is not None and errors.any():
        raise PassFailed(Cause(int(errors[errors > 0].min())).message)


def unite(sets: U64, rows: I64, added: U64) -> None:
    """Add queries to the sets of some rows, which may repeat."""
    kernels.selected(merge_at)(sets.view(np.int64), rows, added.view(np.int64), ALL_ROWS, OR)


class Domain(NamedTuple):
    """What is known of the numbers that stand for a column: integers, units of `scale`, or codes.

    Those of floats are their bits, and the bounds are order keys. `low` exceeds `high` if all rows are NULL.
    """

    low: int
    high: int
    is_nullable: bool
    scale: int
    dictionary: Dictionary | None


def lane_of(data: NDArray[Any]) -> Lane:
    """Return an array as a lane."""
    if data.dtype.kind == "f":
        return Lane(np.ascontiguousarray(data, np.float64).view(np.int64))
    return Lane(np.ascontiguousarray(data))


def stored_lane(data: ColumnData, rows: slice) -> Lane | None:
    """Return some rows of a column in their stored encoding, if the kernel can read that."""
    if isinstance(data, np.ndarray):
        return None if data.dtype == np.float32 else lane_of(data[rows])
    if not isinstance(data, FrameOfReference):
        return None
    if data.scale < 0:
        return Lane(data.numbers[rows], divisor=-data.scale)
    # The kernel computes in 64 bits, so a narrower type must not wrap around.
    n_bits = 8 * data.dtype.itemsize
    if n_bits == 64 or abs(data.base) + (data.scale << 8 * data.width - 1) < 1 << n_bits - 1:
        return Lane(data.numbers[rows], data.base, data.scale)
    return None


def mask_lane(mask: Mask | None) -> Lane:
    """Return a lane that has all bits set in the rows of a mask, or in all rows."""
    return _ALL_VALID if mask is None else Lane(np.negative(mask.view(np.int8)))


def numbers_of(value: Value) -> NDArray[Any] | None:
    """Return one number for each row; None for computed decimals that need more."""
    if not isinstance(value, Unpacked):
        return value.data
    return value.units[0] if len(value.units) == 1 and value.scales is None else None


def domain_of(value: Value) -> Domain | None:
    """Describe the `numbers_of` a vector."""
    if (numbers := numbers_of(value)) is None:
        return None
    known = numbers if value.valid is None else numbers[value.valid]
    keys = order_keys(known) if value.type.is_float else known
    low, high = (int(keys.min()), int(keys.max())) if len(keys) else (0, -1)
    if isinstance(value, Unpacked):
        return Domain(low, high, len(known) < len(numbers), value.scale, None)
    return Domain(low, high, len(known) < len(numbers), value.type.scale, value.dictionary)


class StoredColumns(NamedTuple):
    """The columns of the matching rows of a table. Their ids exceed the table's own by `first_id`."""

    extent: Extent
    first_id: int

    def domain(self, column: int) -> Domain:
        """Describe a column."""
        table, own = self.extent.zone_map.table, column - self.first_id
        return Domain(
            *self.extent.bounds(own),
            self.is_nullable(column),
            table.types[own].scale,
            table.dictionaries.get(own),
        )

    def is_nullable(self, column: int) -> bool:
        """Return whether a column may be NULL in any row of the table."""
        own = column - self.first_id
        return any(own in each.valid for segments in self.extent.zone_map.table.segments for each in segments)


class StoredPart:
    """A block of `StoredColumns`."""

    def __init__(self, block: Block, first_id: int) -> None:
        self.block, self._first_id = block, first_id
        self._lanes: dict[int, Lane] = {}

    def has(self, column: int) -> bool:
        """Return whether a column is one of this part."""
        return column - self._first_id in self.block.types

    def take(self, column: int, rows: I64 | None) -> Value:
        """Return a column at some rows, or at all."""
        own = column - self._first_id
        return self.block.column(own) if rows is None else self.block.take(own, rows)

    def lane(self, column: int) -> Lane:
        """Return a column, in its stored encoding if the kernel can read that."""
        if column not in self._lanes:
            block = self.block
            data, rows = block.segment.data[column - self._first_id], slice(block.start, block.stop)
            self._lanes[column] = stored_lane(data, rows) or lane_of(data[rows])
        return self._lanes[column]

    def validity(self, column: int) -> Lane:
        """Return the `mask_lane` of the rows that are not NULL."""
        bits = self.block.segment.valid.get(column - self._first_id)
        return _ALL_VALID if bits is None else Lane(bits.packed, scale=-1, first_bit=self.block.start)


class HeldRows:
    """Rows in memory. `sets` has one element if all rows have the same set."""

    is_compact = True
    """If not, rows may be unused, domains are not tight, and NULL is a number below the domain."""

    def __init__(self, columns: dict[int, Value], sets: U64, n_rows: int) -> None:
        self.columns, self.sets, self.n_rows = columns, sets, n_rows
        self._domains: dict[int, Domain | None] = {}
        self._validities: dict[int, Lane] = {}

    @property
    def column_ids(self) -> AbstractSet[int]:
        """The ids of the columns."""
        return self.columns.keys()

    def has(self, column: int) -> bool:
        """Return whether a column is one of this part."""
        return column in self.columns

    def take(self, column: int, rows: I64 | None) -> Value:
        """Return a column at some rows, or at all."""
        return self.columns[column] if rows is None else self.columns[column].take(rows)

    def domain(self, column: int) -> Domain | None:
        """Describe a column, if it has a lane."""
        if column not in self._domains:
            self._domains[column] = domain_of(self.columns[column])
        return self._domains[column]

    def lane(self, column: int) -> Lane:
        """Return a column that has a `domain`."""
        numbers = numbers_of(self.columns[column])
        assert numbers is not None
        return lane_of(numbers)

    def validity(self, column: int) -> Lane:
        """Return the `mask_lane` of the rows that are not NULL."""
        if column not in self._validities:
            self._validities[column] = mask_lane(self.columns[column].valid)
        return self._validities[column]

    def slice(self, start: int, stop: int) -> HeldRows:
        """Return a view of consecutive rows."""
        columns = {column: value.slice(start, stop) for column, value in self.columns.items()}
        return HeldRows(columns, self.sets if len(self.sets) == 1 else self.sets[start:stop], stop - start)

    @cached_property
    def with_null_row(self) -> HeldRows:
        """The same columns with a last row of NULLs, which the row number -1 selects."""
        columns = {column: _with_null(each, self.n_rows) for column, each in self.columns.items()}
        return HeldRows(columns, self.sets[:1], self.n_rows + 1)

    def rows(self) -> JoinedRows:
        """Return these rows as the input of a step."""
        return JoinedRows(self.n_rows, self.sets, [(self, None)])


def _with_null(value: Value, n_rows: int) -> Value:
    def extended(array: NDArray[Any]) -> NDArray[Any]:
        return np.concatenate((array, np.zeros(1, array.dtype)))

    valid = extended(np.ones(n_rows, np.bool_) if value.valid is None else value.valid)
    if not isinstance(value, Unpacked):
        return Value(value.type, extended(value.data), valid, None, value.dictionary)
    scales = None if value.scales is None else extended(value.scales)
    return Unpacked(value.type, list(map(extended, value.units)), value.scale, scales, valid)


class Part(Protocol):
    """Some columns of joined rows."""

    def has(self, column: int) -> bool:
        """Return whether a column is one of this part."""

    def take(self, column: int, rows: I64 | None) -> Value:
        """Return a column at some rows, or at all."""


class JoinedRows(GatherSource):
    """Rows, each given by its number in some parts, where None stands for its own number.

    Attributes
    ----------
    sets : ndarray of uint64
        The set of each row, or one for all.
    selection : ndarray of uint64 or None
        In the input of a pipeline, a bitmap of the rows that count.
    computed : sequence of ndarray
        Numbers that pass between a program and the code that interrupts it.
    """

    __slots__ = ("_columns", "computed", "n_rows", "parts", "selection", "sets")

    def __init__(
        self, n_rows: int, sets: U64, parts: Sequence[tuple[Part, I64 | None]], selection: U64 | None = None
    ) -> None:
        self.n_rows, self.sets, self.parts, self.selection = n_rows, sets, parts, selection
        self.computed: Sequence[NDArray[Any]] = ()
        self._columns: dict[int, Value] = {}

    @property
    def source(self) -> StoredPart | HeldRows:
        """The part that is being scanned."""
        part = self.parts[0][0]
        assert isinstance(part, (StoredPart, HeldRows))
        return part

    def select(self, bitmap: U64) -> None:
        """Intersect the selection with a bitmap."""
        self.selection = bitmap if self.selection is None else self.selection & bitmap

    def joined(self, kept: I64, sets: U64, *added: tuple[Part, I64]) -> JoinedRows:
        """Return some rows with new sets, and perhaps each with a row of another part."""
        parts = [(part, kept if at is None else at.take(kept)) for part, at in self.parts]
        return JoinedRows(len(kept), sets, [*parts, *added])

    def with_sets(self, sets: U64) -> JoinedRows:
        """Return the rows whose new set is not empty."""
        kept = (sets != 0).nonzero()[0]
        return self.joined(kept, sets[kept])

    @property
    def each_set(self) -> U64:
        """The set of each row."""
        return self.sets if len(self.sets) == self.n_rows else self.sets.repeat(self.n_rows)

    def _locate(self, column: int) -> tuple[Part, I64 | None]:
        return next(each for each in self.parts if each[0].has(column))

    def column(self, column_id: int) -> Value:
        """Return a column of all rows."""
        if column_id not in self._columns:
            part, at = self._locate(column_id)
            self._columns[column_id] = part.take(column_id, at)
        return self._columns[column_id]

    def take(self, column_id: int, rows: I64) -> Value:
        """Return a column of some rows."""
        if column_id in self._columns or len(rows) >= self.n_rows:
            return self.column(column_id).take(rows)
        part, at = self._locate(column_id)
        return part.take(column_id, rows if at is None else at.take(rows))

    def pairs(self) -> Iterator[tuple[I64, I64]]:
        """Yield the row and the query of each member of the sets, in chunks."""
        sets = self.each_set
        n_chunks = -(-int(np.bitwise_count(sets).sum(dtype=np.int64)) // PAIRS_MAX)
        step = -(-self.n_rows // max(n_chunks, 1))
        for start in range(0, self.n_rows, step):
            rows, queries = kernels.selected(list_pairs)(sets[start : start + step])
            rows += start
            yield rows, queries


class Queries:
    """Some queries of a pass: those whose bits are in `mask`."""

    def __init__(
        self, parameters: Sequence[tuple[Any, ...]], constants: Constants, evaluator: Evaluator, mask: int
    ) -> None:
        self.parameters, self.constants, self.evaluator, self.mask = parameters, constants, evaluator, mask
        self.numbers = [n for n in range(len(parameters)) if mask >> n & 1]
        self.sets: U64 = np.array([mask], np.uint64)

    def variants(self, indexes: Sequence[int]) -> dict[int, int]:
        """Group the queries by some parameters; return the set of each group by its first query."""
        if len(self.numbers) == 1 or not indexes:
            return {self.numbers[0]: self.mask}
        groups: dict[bytes, list[int]] = {}
        for n in self.numbers:
            # Python's equality would merge 0.0 and -0.0.
            groups.setdefault(msgspec.msgpack.encode([self.parameters[n][x] for x in indexes]), []).append(n)
        return {group[0]: sum(1 << n for n in group) for group in groups.values()}

    def agree_on(self, *terms: Term | None) -> bool:
        """Return whether some expressions have the same parameters in all queries."""
        return len(self.numbers) == 1 or len(self.variants(indexes_in(terms))) == 1

    def only(self, numbers: Sequence[int]) -> Queries:
        """Return some of these queries."""
        return Queries(self.parameters, self.constants, self.evaluator, sum(1 << n for n in numbers))

    def frame(self, source: JoinedRows, rows: I64 | None = None, queries: I64 | None = None) -> Frame:
        """Return rows with the parameters of their queries; by default, with those of the first query."""
        owners = self.numbers[0] if queries is None else queries
        return Frame(source, self.constants, rows, owners, self.evaluator)


def value_of(term: Term, frame: Frame) -> Value:
    """Evaluate an expression on every row, or raise `PassFailed`."""
    value = evaluate(term, frame).broadcast(frame.n_rows)
    check_errors(value.error)
    return (
        value if value.error is None else Value(value.type, value.data, value.valid, None, value.dictionary)
    )
