"""Execute a few primary-key operations one at a time, without the fixed cost of a cycle.

`ScanEngine` tries this first. Every operation must read, update or delete by a full primary key, or be an
insert or upsert; otherwise the whole batch goes to a cycle. Only operations that succeed are executed here.
At the first one that is invalid, has a row error or inserts more than a plain row, the rest of the batch is
left to the cycle, which alone reports failures. An invalid write refuses its whole write batch, so the writes
of those are validated before any is executed.
"""

from __future__ import annotations

from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any

import numpy as np

from crescando.engine.base import Partials, Rows
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.system_columns import (
    HIDDEN_ORDINAL,
    HIDDEN_POSITION,
)
from crescando.engine.expressions.aggregate import Accumulator
from crescando.engine.expressions.casts import domain_errors
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import conjunction, evaluate, matches
from crescando.engine.expressions.frame import Frame
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.plan import ShapePlan, make_plan
from crescando.engine.scan.match.keys import compare_physically, split_key
from crescando.engine.scan.read import paging
from crescando.engine.scan.write.writer import fit_to_column
from crescando.engine.statement.operations import DataEntry
from crescando.engine.statement.owned_ranges import WHOLE, coverage
from crescando.engine.statement.partition import carries_positions, position_of
from crescando.engine.statement.shape import Column, ColumnRef, Kind, Operation, Parameter, Row, Shape, Term
from crescando.engine.storage.locator import hash_key
from crescando.engine.storage.segment import Block, Segment
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import StaleShape, fits, parameters_in, validate_parameters
from crescando.engine.write_batches import STEP_ROWS
from crescando.engine.write_results import Written
from crescando.errors import StatementError
from crescando.schema import DataType, TableSchema
from crescando.types import ProcessId

OPERATIONS_MAX = 8
"""Larger batches are cheaper in one cycle."""

_STATEMENTS_MAX = 4_096

_Location = tuple[Segment, int]
_Outcome = tuple[Rows | Partials | Written, bool] | None
"""The result and whether a stored row changed; or None, having changed no row, if a cycle is needed."""


class KeyExecutor:
    """Executes small batches of primary-key operations, and caches a prepared statement per shape."""

    def __init__(self, evaluator: Evaluator) -> None:
        self._evaluator = evaluator
        self._statements: dict[int, tuple[Shape, TableSchema, _KeyStatement | _RowInsert | None]] = {}

    def execute(
        self,
        operations: Sequence[DataEntry],
        tables: Mapping[int, ScanTable],
        report: Callable[[ProcessId, Rows | Partials | Written], None],
        captured: Container[int] = (),
    ) -> tuple[Sequence[DataEntry], int, int]:
        """Execute a prefix of a batch; return the rest, the prefix's length and the stored rows changed.

        A write to a `captured` table, whose changes a feed follows, leaves the whole batch to a cycle.
        """
        work = []
        for each in operations if len(operations) <= OPERATIONS_MAX else ():
            if not isinstance(each, Operation):
                return operations, 0, 0
            if each.shape.table in captured and each.shape.kind is not Kind.READ:
                return operations, 0, 0
            table = tables.get(each.shape.table)
            if table is None or not table.ranges or (statement := self._prepared(each.shape, table)) is None:
                return operations, 0, 0
            if each.step >= 0 and not _is_valid(each, table):
                return operations, 0, 0
            work.append((statement, table, each))
        n_done = n_dirty = 0
        for statement, table, operation in work:
            table.compact()
            outcome = statement.execute(table, operation)
            if outcome is None:
                break
            report(operation.sender, outcome[0])
            table.n_changed += statement.may_orphan_strings
            n_done, n_dirty = n_done + 1, n_dirty + outcome[1]
        return operations[n_done:], n_done, n_dirty

    def _prepared(self, shape: Shape, table: ScanTable) -> _KeyStatement | _RowInsert | None:
        found = self._statements.get(id(shape))
        if found is None or found[1] is not table.schema:
            if len(self._statements) >= _STATEMENTS_MAX:
                self._statements.clear()
            found = self._statements[id(shape)] = shape, table.schema, self._prepare(shape, table)
        return found[2]

    def _prepare(self, shape: Shape, table: ScanTable) -> _KeyStatement | _RowInsert | None:
        """Return None for shapes that need a cycle, such as those with RETURNING, grouping or LIMIT."""
        schema = table.schema
        if (
            shape.returning
            or (shape.is_grouped and not _is_integer_sum(shape))
            or shape.limit is not None
            or not all(isinstance(each.term, ColumnRef) for each in shape.projections)
            or (carries_positions(schema) and not shape.columns)
            or any(schema.column(name).type.is_float for name in schema.key_columns)
        ):
            return None
        try:
            plan = make_plan(shape, schema)
        except (StaleShape, StatementError):
            return None
        if plan.is_insert:
            return _RowInsert(table, shape)
        split = split_key(table, plan)
        if split is None or not all(
            compare_physically(table.types[column], parameter.type)
            for column, parameter in zip(table.key_ids, split[0], strict=True)
        ):
            return None
        return _KeyStatement(table, plan, *split, self._evaluator)


def _is_valid(operation: Operation, table: ScanTable) -> bool:
    try:
        validate_parameters(operation.shape, table.schema, operation.parameters)
    except (StaleShape, StatementError):
        return False
    return True


def _is_integer_sum(shape: Shape) -> bool:
    """Return whether a read has the form of a commit's check."""
    kinds = [(each.function, each.term and each.term.type) for each in shape.aggregates]
    return kinds == [("sum", DataType.INT64)] and not shape.group_by


class _KeyStatement:
    """A read, update or delete whose predicate fixes the primary key."""

    def __init__(
        self,
        table: ScanTable,
        plan: ShapePlan,
        key: list[Parameter],
        rest: tuple[Term, ...],
        evaluator: Evaluator,
    ) -> None:
        shape, schema = plan.shape, table.schema
        self._key = list(zip(table.key_ids, key, strict=True))
        self._partition = key[schema.primary_key.index(schema.partition_key)].index
        self._n_parameters = 1 + max(each.index for each in plan.parameters)
        self._summed = [each.term for each in shape.aggregates if each.term is not None]
        self._others = parameters_in((*rest, *self._summed, *(each.term for each in shape.assignments)))
        self._rest, self._evaluator = rest, evaluator
        self._names = tuple(each.name for each in shape.projections)
        self._outputs = [each.term.column for each in shape.projections if isinstance(each.term, ColumnRef)]
        self._strings = [column for column in self._outputs if column in table.dictionaries]
        self.may_orphan_strings = shape.may_grow or shape.kind is Kind.DELETE

    def execute(self, table: ScanTable, operation: Operation) -> _Outcome:
        parameters, kind = operation.parameters, operation.shape.kind
        constants = Constants([[parameters]])
        if len(parameters) < self._n_parameters or not constants.check(self._others):
            return None
        key = []
        for column, parameter in self._key:
            value, dictionary = parameters[parameter.index], table.dictionaries.get(column)
            if not (fits(parameter.type, value) and fits(table.types[column], value)):
                return None
            key.append(value if dictionary is None else dictionary.find(value))
        location = _find(table, self._range_index(table, operation), key)
        if location is not None and (self._rest or kind is Kind.UPDATE):
            with np.errstate(all="ignore"):
                is_match = self._evaluate(table, operation.shape, constants, *location)
            if is_match is None:
                return None
            location = location if is_match else None
        if self._summed:
            return self._sum(table, operation, constants, location)
        if kind is Kind.READ:
            return self._read(table, operation, location)
        if location is not None and kind is Kind.DELETE:
            location[0].mark_deleted(np.array([location[1]]))
        return _written(
            table, operation, -1 if location is None else location[0].range_index
        ), location is not None

    def _range_index(self, table: ScanTable, operation: Operation) -> int:
        """Return the key range to search, or -1 if the key is elsewhere or outside a read's scope."""
        is_read = operation.shape.kind is Kind.READ
        if len(table.ranges) == 1 and (not is_read or coverage(operation.scope, table.ranges[0]) == WHOLE):
            return 0
        position = position_of(table.schema, operation.parameters[self._partition])
        if is_read and _containing(operation.scope, position) < 0:
            return -1
        return _containing(table.ranges, position)

    def _evaluate(
        self, table: ScanTable, shape: Shape, constants: Constants, segment: Segment, row: int
    ) -> bool | None:
        """Test the other conjuncts and apply any assignments; None on a row error."""
        block = Block(segment, row, row + 1, table.types, table.dictionaries)
        frame = Frame(block, constants, None, 0, self._evaluator)
        if self._rest:
            mask, errors = matches(conjunction(self._rest, frame), 1)
            if errors is not None and errors[0]:
                return None
            if not mask[0]:
                return False
        values = {}
        for each in shape.assignments:
            value = fit_to_column(table, each.column, evaluate(each.term, frame))
            if value.error is not None and value.error[0]:
                return None
            values[each.column] = value.data.item(0) if value.valid is None or value.valid[0] else None
        segment.put(row, values)
        return True

    def _sum(
        self, table: ScanTable, operation: Operation, constants: Constants, location: _Location | None
    ) -> _Outcome:
        accumulator = Accumulator("sum", DataType.INT64)
        if location is not None:
            segment, row = location
            block = Block(segment, row, row + 1, table.types, table.dictionaries)
            with np.errstate(all="ignore"):
                value = evaluate(self._summed[0], Frame(block, constants, None, 0, self._evaluator))
            if value.error is not None and value.error[0]:
                return None
            accumulator.add(np.zeros(1, np.int64), 1, value)
        head = np.array((operation.number, operation.position, 0, 0, 1), np.int64)
        states = (accumulator.states(),)
        return Partials(head[:1], head[1:2], head[2:3], (operation.scope,), head[3:], (), states), False

    def _read(self, table: ScanTable, operation: Operation, location: _Location | None) -> _Outcome:
        if sum([table.dictionaries[column].longest for column in self._strings]) > paging.PAGE_BYTES:
            return None
        columns = tuple([_output(table, column, location) for column in self._outputs])
        head = np.array((operation.number, operation.position, 0, 0, location is not None), np.int64)
        return Rows(head[:1], head[1:2], head[2:3], (operation.scope,), head[3:], self._names, columns), False


class _RowInsert:
    """An insert or upsert of one row."""

    may_orphan_strings = True

    def __init__(self, table: ScanTable, shape: Shape) -> None:
        schema = table.schema
        self._types = tuple(table.types[column] for column in shape.columns)
        self._partition = None if carries_positions(schema) else schema.column(schema.partition_key).id
        self._required = [each.id for each in schema.columns if not each.nullable]
        self._bounded = [
            (column, kind)
            for column, kind in zip(shape.columns, self._types, strict=True)
            if kind.descriptor.bounds
        ]

    def execute(self, table: ScanTable, operation: Operation) -> _Outcome:
        row: Any = operation.parameters
        if self._partition is None or type(row) is not Row or row.types != self._types:
            return None
        values: dict[int, Any] = dict(zip(operation.shape.columns, row.values, strict=True))
        if None in map(values.get, self._required) or any(each.is_sealed for each in table.staged.values()):
            return None
        if any(domain_errors(kind, np.array([values[c] or 0])) is not None for c, kind in self._bounded):
            return None
        position = position_of(table.schema, values[self._partition])
        range_index, location = _containing(table.ranges, position), None
        if range_index < 0:
            return _written(table, operation, range_index), False
        for column, dictionary in table.dictionaries.items():
            if values.get(column) is not None:
                values[column] = dictionary.intern_one(values[column])
        if table.schema.primary_key:
            location = _find(table, range_index, [values[column] for column in table.key_ids])
        else:
            values |= {
                HIDDEN_POSITION: operation.position,
                HIDDEN_ORDINAL: max(operation.step, 0) * STEP_ROWS,
            }
        if location is None:
            table.writable_segment(range_index, 1).append(dict.fromkeys(table.types) | values, position)
        elif operation.shape.kind is Kind.UPSERT:
            location[0].put(location[1], {c: value for c, value in values.items() if c not in table.key_ids})
        else:
            return None
        return _written(table, operation, range_index), location is not None


def _containing(ranges: Sequence[tuple[int, int]], position: int) -> int:
    for index, (low, high) in enumerate(ranges):
        if low <= position <= high:
            return index
    return -1


def _find(table: ScanTable, range_index: int, key: list[int]) -> _Location | None:
    hashed = hash_key(key)
    # Later segments are larger, so the key is more likely to be there.
    for segment in reversed(table.segments[range_index]) if range_index >= 0 else ():
        row = segment.locator(table.key_ids).find_one(segment, key, hashed)
        if row >= 0:
            return segment, row
    return None


def _output(table: ScanTable, column: int, location: _Location | None) -> Column:
    kind, dictionary = table.types[column], table.dictionaries.get(column)
    if location is None:
        return Column(kind, np.zeros(0, PHYSICAL[kind]))
    segment, row = location
    bits = segment.valid.get(column)
    valid = None if bits is None or bits.item(row) else np.zeros(1, np.bool_)
    value = segment.data[column].item(row) if valid is None else 0
    if dictionary is None:
        return Column(kind, np.array((value,), PHYSICAL[kind]), valid)
    return Column(kind, np.zeros(1, np.int32), valid, dictionary.take_one(value))


def _written(table: ScanTable, operation: Operation, range_index: int) -> Written:
    """Report one affected row in a key range, or none if `range_index` is -1."""
    cells = np.zeros(3 + len(table.ranges), np.int64)
    cells[0], cells[1], cells[2] = operation.number, operation.position, max(operation.step, 0)
    if range_index >= 0:
        cells[3 + range_index] = 1
    return Written(cells[:1], cells[1:2], cells[2:3], table.ranges, cells[3:])
