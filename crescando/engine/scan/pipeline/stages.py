"""A pipeline is a sequence of *stages*: programs, with the code that interrupts them in between.

Only row numbers and sets pass from one stage to the next, in chunks. Most pipelines have a single stage.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from functools import partial
from typing import Any, NamedTuple

import numpy as np
from numpy.typing import NDArray

from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.sort_keys import I64, Mask
from crescando.engine.expressions.unpacked import Unpacked
from crescando.engine.expressions.values import Value
from crescando.engine.kernels.base import U64
from crescando.engine.kernels.pipelines import COLLECT, TILE_ROWS, Lane
from crescando.engine.scan.pipeline.places import PlacedRows
from crescando.engine.scan.pipeline.program import (
    FALSE,
    NO_MATRIX,
    ROW_NUMBERS,
    TRUE,
    Assembled,
    Linear,
    Program,
    constant,
)
from crescando.engine.scan.pipeline.rows import Domain, HeldRows, JoinedRows, Queries, StoredColumns, lane_of
from crescando.schema import DataType

CHUNK_ROWS = 64 * TILE_ROWS
"""The rows that a stage collects at a time."""

DENSE_SHARE = 0.6
"""While this share of the rows is wanted, reading all in sequence costs less than gathering those."""

Operator = Callable[[JoinedRows], Iterator[JoinedRows]]
"""Turns rows into chunks of other rows. An empty chunk lets the scan pause."""

Translate = Callable[[Dictionary, Dictionary], NDArray[Any]]
"""Returns the code in the second dictionary for each code of the first, or one that the second lacks."""

Joined = HeldRows | PlacedRows


class Operand(NamedTuple):
    """An expression in a program; see `Domain`. `numbers` is arbitrary where the mask `valid` is clear."""

    numbers: Linear
    valid: Linear
    low: int
    high: int
    scale: int = 0
    dictionary: Dictionary | None = None

    @property
    def is_nullable(self) -> bool:
        """Whether a row may be NULL."""
        return not self.valid.equals(-1)

    @property
    def magnitude(self) -> int:
        """A bound on the absolute values."""
        return max(self.high, -self.low)

    def value(self, kind: DataType, numbers: I64, valid: Mask | None) -> Value:
        """Return a copy of some of its numbers as a vector of its type, which is not a float."""
        if kind.is_wide_decimal and self.dictionary is None:
            return Unpacked(kind, [numbers.copy()], self.scale, None, valid)
        return Value(kind, numbers.astype(PHYSICAL[kind]), valid, None, self.dictionary)


class _Collecting(NamedTuple):
    """A stage whose outputs are the row numbers in some parts, further numbers, and perhaps the sets."""

    program: Assembled
    parts: Sequence[Joined | None]
    """None stands for the source."""
    n_computed: int
    sets: U64 | None
    """Given if all rows have one set."""

    def chunks(self, rows: JoinedRows) -> Iterator[JoinedRows]:
        start, n_parts = 0, len(self.parts)
        parts = [each or rows.parts[0][0] for each in self.parts]
        shape = max(n_parts + self.n_computed + (self.sets is None), 1), min(rows.n_rows, CHUNK_ROWS)
        while start < rows.n_rows:
            outputs = np.empty(shape, np.int64)
            start, n_rows = self.program.run(rows, start, outputs, NO_MATRIX)
            columns = list(outputs[:, :n_rows])
            sets = columns[-1].view(np.uint64) if self.sets is None else self.sets
            chunk = JoinedRows(n_rows, sets, list(zip(parts, columns, strict=False)))
            chunk.computed = columns[n_parts : n_parts + self.n_computed]
            yield chunk


class Pipeline:
    """Builds the stages for the rows of `source`, and then passes blocks through them.

    Attributes
    ----------
    program : Program
        That of the last stage.
    sets : Linear or None
        The set of each row, if there are several queries.
    n_rows : float
        The estimated number of rows that are left, which decides what is worth preparing.
    n_rows_max : int
        An upper bound on it.
    """

    def __init__(
        self, source: StoredColumns | HeldRows, queries: Queries, n_rows: float, n_rows_max: int
    ) -> None:
        self.queries, self.n_rows, self.n_rows_max = queries, n_rows, n_rows_max
        self.translate: Translate = Dictionary.codes_in
        self._source = source
        self._domains: dict[int, Domain | None] = {}
        self._operators: list[Operator] = []
        self._row_numbers: dict[Joined | None, Callable[[], Linear]] = {None: lambda: ROW_NUMBERS}
        self._begin_stage()

    def _begin_stage(self) -> None:
        self.program, self._share = Program(), 1.0
        self._readers: dict[tuple[int, bool], Callable[[Linear], Linear]] = {}
        self.sets = self._input(lambda rows: lane_of(rows.sets))() if len(self.queries.numbers) > 1 else None

    def _input(self, lane: Callable[[JoinedRows], Lane]) -> Callable[[], Linear]:
        return partial(self.program.load, self.program.lane(lane), ROW_NUMBERS)

    def computed(self, index: int) -> Linear:
        """Return an array that the last interruption has left in `JoinedRows.computed`."""
        return self._input(lambda rows: lane_of(rows.computed[index]))()

    def part_of(self, column: int) -> HeldRows | None:
        """Return the joined rows in memory that have a column; None for the source or a table in place."""
        part = self._part_with(column)
        return part if isinstance(part, HeldRows) else None

    def _part_with(self, column: int) -> Joined | None:
        for each in self._row_numbers:
            if each and each.has(column):
                return each
        return None

    def row_numbers(self, part: Joined | None) -> Linear:
        """Return each row's number in a part."""
        return self._row_numbers[part]()

    def column(self, column: int) -> Operand | None:
        """Return a column, if the kernel can read it."""
        part = self._part_with(column)
        if column not in self._domains:
            self._domains[column] = (part or self._source).domain(column)
        if (domain := self._domains[column]) is None:
            return None
        low, high, is_nullable, scale, dictionary = domain
        if low > high:
            return Operand(constant(0), FALSE, 0, 0, scale, dictionary)
        numbers, valid = self._read(part, column, is_validity=False), TRUE
        if is_nullable and isinstance(part, HeldRows) and not part.is_compact:
            valid = self.program.within(numbers, low, high)
        elif is_nullable:
            valid = self._read(part, column, is_validity=True)
        return Operand(numbers, valid, low, high, scale, dictionary)

    def raw_column(self, column: int) -> tuple[Linear, Linear] | None:
        """Like `column`, but return only the numbers and their validity, which saves finding the bounds."""
        part = self._part_with(column)
        columns = part or self._source
        if isinstance(columns, HeldRows):
            operand = self.column(column)
            return None if operand is None else (operand.numbers, operand.valid)
        if isinstance(part, PlacedRows) and not part.lanes(column):
            return None
        valid = self._read(part, column, is_validity=True) if columns.is_nullable(column) else TRUE
        return self._read(part, column, is_validity=False), valid

    def _read(self, part: Joined | None, column: int, *, is_validity: bool) -> Linear:
        program, name = self.program, (column, is_validity)
        if name not in self._readers:
            if isinstance(part, PlacedRows):
                lanes = part.validities(column) if is_validity else part.lanes(column)
                self._readers[name] = partial(program.gather, program.lanes(lanes))
            else:
                lane = partial(_validity_lane if is_validity else _column_lane, part, column)
                self._readers[name] = partial(program.load, program.lane(lane))
        return self._readers[name](self.row_numbers(part))

    def narrow(self, part: PlacedRows, columns: StoredColumns) -> None:
        """Narrow the domains of a part to the rows that have passed its filter."""
        part.columns = columns
        self._domains = {column: each for column, each in self._domains.items() if not part.has(column)}

    def keep(self, accepted: Linear, share: float = 0.0) -> None:
        """Intersect the sets with a set or a mask, and drop the rows that no query is left for.

        If a large `share` of the rows is expected to remain, the others are dropped later.
        """
        if accepted.equals(-1):
            return
        program = self.program
        if self.sets is None:
            program.wanted = program.both(program.wanted, accepted)
        else:
            program.wanted = self.sets = program.both(self.sets, accepted)
        self._share *= share
        if self._share < DENSE_SHARE:
            program.compact()
            self._share = 1.0

    def join(self, part: Joined, row_numbers: Callable[[], Linear]) -> None:
        """Add a part. Its row numbers are emitted where they are needed, for the rows left by then."""
        self._row_numbers[part] = row_numbers

    def collect(self, computed: Sequence[Linear] = (), columns: Collection[int] | None = None) -> None:
        """End the last stage. Its rows have `computed`, and the parts of some columns, or all parts."""
        parts = list(self._row_numbers if columns is None else dict.fromkeys(map(self._part_with, columns)))
        outputs = [*map(self.row_numbers, parts), *computed]
        if self.sets is not None:
            outputs.append(self.sets)
        for index, each in enumerate(outputs):
            self.program.emit(COLLECT, each, x=index)
        sets = self.queries.sets if self.sets is None else None
        self._operators.append(_Collecting(self.program.assemble(), parts, len(computed), sets).chunks)

    def interrupt(
        self, operator: Operator, computed: Sequence[Linear] = (), adds: HeldRows | None = None
    ) -> None:
        """Pass the rows through an operator, which may add a part, and begin another stage."""
        self.collect(computed)
        self._operators.append(operator)
        self._begin_stage()
        parts = list(self._row_numbers) if adds is None else [*self._row_numbers, adds]
        self._row_numbers = {each: self._input(partial(_row_lane, n)) for n, each in enumerate(parts)}

    def flow(self, rows: JoinedRows, first: int = 0) -> Iterator[JoinedRows]:
        """Pass a block through the stages that have ended."""
        if first == len(self._operators) or not rows.n_rows:
            yield rows
            return
        for each in self._operators[first](rows):
            yield from self.flow(each, first + 1)


def _column_lane(part: HeldRows | None, column: int, rows: JoinedRows) -> Lane:
    return (part or rows.source).lane(column)


def _validity_lane(part: HeldRows | None, column: int, rows: JoinedRows) -> Lane:
    return (part or rows.source).validity(column)


def _row_lane(index: int, rows: JoinedRows) -> Lane:
    numbers = rows.parts[index][1]
    assert numbers is not None
    return lane_of(numbers)
