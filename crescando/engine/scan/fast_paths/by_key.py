"""Execute a few primary-key operations one at a time, without the fixed cost of a cycle.

`ScanEngine` tries this first. Every operation must read, update or delete by a full primary key, read a list
of keys, or be an insert or upsert; otherwise the whole batch goes to a cycle. Only operations that succeed
run here. At the first one that is invalid, has a row error or has many rows, the rest of the batch is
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
from crescando.engine.expressions.values import Value, to_column
from crescando.engine.plan import ShapePlan, make_plan
from crescando.engine.scan.match.keys import compare_physically, split_key
from crescando.engine.scan.read import paging
from crescando.engine.scan.write.writer import fit_to_column
from crescando.engine.statement.operations import DataEntry
from crescando.engine.statement.owned_ranges import WHOLE, coverage
from crescando.engine.statement.partition import carries_positions, position_of
from crescando.engine.statement.shape import (
    Apply,
    Column,
    ColumnRef,
    Kind,
    Operation,
    Parameter,
    Row,
    Shape,
    Term,
)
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
"""More operations per table are cheaper in one cycle."""

ROWS_MAX, VALUES_MAX = 64, 400
"""So are the reads of more keys, and the inserts of several rows with more values."""

_STATEMENTS_MAX = 4_096

_Location = tuple[Segment, int]
_Outcome = tuple[Rows | Partials | Written, int] | None
"""The result and the number of stored rows changed; or None, having changed no row, if a cycle is needed."""


class KeyExecutor:
    """Executes small batches of primary-key operations, and caches a prepared statement per shape."""

    def __init__(self, evaluator: Evaluator) -> None:
        self._evaluator = evaluator
        self._statements: dict[int, tuple[Shape, TableSchema, _Statement | None]] = {}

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
        for each in operations if _are_few(operations) else ():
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
            table.n_changed += statement.may_orphan_strings * max(outcome[1], 1)
            n_done, n_dirty = n_done + 1, n_dirty + outcome[1]
        return operations[n_done:], n_done, n_dirty

    def _prepared(self, shape: Shape, table: ScanTable) -> _Statement | None:
        found = self._statements.get(id(shape))
        if found is None or found[1] is not table.schema:
            if len(self._statements) >= _STATEMENTS_MAX:
                self._statements.clear()
            found = self._statements[id(shape)] = shape, table.schema, self._prepare(shape, table)
        return found[2]

    def _prepare(self, shape: Shape, table: ScanTable) -> _Statement | None:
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
        if shape.kind is Kind.READ and (listed := _key_list(table, shape)) is not None:
            return _KeyList(shape, listed, self._evaluator)
        split = split_key(table, plan)
        if split is None or not all(
            compare_physically(table.types[column], parameter.type)
            for column, parameter in zip(table.key_ids, split[0], strict=True)
        ):
            return None
        return _KeyStatement(table, plan, *split, self._evaluator)


def _are_few(operations: Sequence[DataEntry]) -> bool:
    n = len(operations)
    return n <= OPERATIONS_MAX or (
        n <= ROWS_MAX and n <= OPERATIONS_MAX * len({x.shape.table for x in operations})
    )


def _key_list(table: ScanTable, shape: Shape) -> Parameter | None:
    """Return the parameter of a predicate that is only ``key IN list``, or only a Boolean parameter."""
    match shape.where:
        case Parameter() as truth:
            return truth
        case Apply("in", (ColumnRef(column, kind), Parameter() as listed)) if (column,) == table.key_ids:
            return listed if table.schema.primary_key and compare_physically(kind, listed.type) else None
    return None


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
            rows = _FoundRows(table, [location] if location else [])
            return _sum(operation, Frame(rows, constants, None, 0, self._evaluator))
        if kind is Kind.READ:
            return self._read(table, operation, location)
        if location is not None and kind is Kind.DELETE:
            location[0].mark_deleted(np.array([location[1]]))
        return _written(
            table, operation, *([location[0].range_index] if location else [])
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

    def _read(self, table: ScanTable, operation: Operation, location: _Location | None) -> _Outcome:
        if sum([table.dictionaries[column].longest for column in self._strings]) > paging.PAGE_BYTES:
            return None
        columns = tuple([_output(table, column, location) for column in self._outputs])
        head = np.array((operation.number, operation.position, 0, 0, location is not None), np.int64)
        return Rows(head[:1], head[1:2], head[2:3], (operation.scope,), head[3:], self._names, columns), False


class _FoundRows:
    """The rows at some locations, as a source of columns."""

    def __init__(self, table: ScanTable, locations: Sequence[_Location]) -> None:
        self._table, self._locations, self.n_rows = table, locations, len(locations)

    def column(self, column_id: int) -> Value:
        kind = self._table.types[column_id]
        items = [_item(segment, column_id, row) for segment, row in self._locations]
        valid = np.array([each is not None for each in items]) if None in items else None
        data = np.array(items if valid is None else [0 if x is None else x for x in items], PHYSICAL[kind])
        return Value(kind, data, valid, None, self._table.dictionaries.get(column_id))


def _sum(operation: Operation, frame: Frame) -> _Outcome:
    accumulator, term = Accumulator("sum", DataType.INT64), operation.shape.aggregates[0].term
    if frame.n_rows and term is not None:
        with np.errstate(all="ignore"):
            value = evaluate(term, frame)
        if (value.error is not None and value.error.any()) or len(value.data) != frame.n_rows:
            return None
        accumulator.add(np.zeros(frame.n_rows, np.int64), 1, value)
    head = np.array((operation.number, operation.position, 0, 0, 1), np.int64)
    states = (accumulator.states(),)
    return Partials(head[:1], head[1:2], head[2:3], (operation.scope,), head[3:], (), states), False


class _KeyList:
    """A read of the rows with some keys. A predicate that is the parameter FALSE lists none."""

    may_orphan_strings = False

    def __init__(self, shape: Shape, listed: Parameter, evaluator: Evaluator) -> None:
        self._listed, self._evaluator = listed, evaluator
        self._others = parameters_in(tuple(each.term for each in shape.aggregates if each.term is not None))
        self._names = tuple(each.name for each in shape.projections)
        self._outputs = [each.term.column for each in shape.projections if isinstance(each.term, ColumnRef)]

    def execute(self, table: ScanTable, operation: Operation) -> _Outcome:
        constants, index = Constants([[operation.parameters]]), self._listed.index
        keys = operation.parameters[index] if index < len(operation.parameters) else None
        keys = keys if self._listed.many else () if keys is False else None
        if type(keys) is not tuple or len(keys) > ROWS_MAX or not constants.check(self._others):
            return None
        if (locations := self._locate(table, operation, keys)) is None:
            return None
        rows = _FoundRows(table, locations)
        if operation.shape.aggregates:
            return _sum(operation, Frame(rows, constants, None, 0, self._evaluator))
        widths = [table.dictionaries[each].longest for each in self._outputs if each in table.dictionaries]
        if len(keys) * (sum(widths) + 8 * len(self._outputs)) > paging.PAGE_BYTES:
            return None
        columns = tuple([to_column(rows.column(each)) for each in self._outputs])
        head = np.array((operation.number, operation.position, 0, 0, rows.n_rows), np.int64)
        return Rows(head[:1], head[1:2], head[2:3], (operation.scope,), head[3:], self._names, columns), False

    def _locate(
        self, table: ScanTable, operation: Operation, keys: tuple[Any, ...]
    ) -> list[_Location] | None:
        column, locations = table.key_ids[0], []
        dictionary = table.dictionaries.get(column)
        if not all(fits(self._listed.type, each) and fits(table.types[column], each) for each in keys):
            return None
        for key in dict.fromkeys(keys):
            if _containing(operation.scope, position := position_of(table.schema, key)) >= 0:
                code = key if dictionary is None else dictionary.find(key)
                locations.append(_find(table, _containing(table.ranges, position), [code]))
        return list(filter(None, locations))


class _RowInsert:
    """An insert or upsert of a few rows."""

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

    def _rows(self, table: ScanTable, operation: Operation) -> list[dict[int, Any]] | None:
        """Return the rows by column id, or None if they are many or one is invalid."""
        given: Any = operation.parameters
        if type(given) is Row:
            listed = [given.values] if given.types == self._types else []
        elif _is_valid(operation, table) and len(given[0]) <= max(1, VALUES_MAX // len(given)):
            listed = list(zip(*map(Column.to_list, given), strict=True))
        else:
            return None
        rows = [dict(zip(operation.shape.columns, each, strict=True)) for each in listed]
        if not rows or any(None in map(row.get, self._required) for row in rows):
            return None
        for column, kind in self._bounded:
            if domain_errors(kind, np.array([row[column] or 0 for row in rows])) is not None:
                return None
        return rows

    def execute(self, table: ScanTable, operation: Operation) -> _Outcome:
        if self._partition is None or any(each.is_sealed for each in table.staged.values()):
            return None
        if (rows := self._rows(table, operation)) is None:
            return None
        placed, keys = [], set()
        for ordinal, values in enumerate(rows, max(operation.step, 0) * STEP_ROWS):
            position, location = position_of(table.schema, values[self._partition]), None
            if (range_index := _containing(table.ranges, position)) < 0:
                continue
            for column, dictionary in table.dictionaries.items():
                if values.get(column) is not None:
                    values[column] = dictionary.intern_one(values[column])
            if table.schema.primary_key:
                location = _find(table, range_index, key := [values[column] for column in table.key_ids])
                if tuple(key) in keys or (location is not None and operation.shape.kind is Kind.INSERT):
                    return None
                keys.add(tuple(key))
            else:
                values |= {HIDDEN_POSITION: operation.position, HIDDEN_ORDINAL: ordinal}
            placed.append((values, position, range_index, location))
        # Appending can move rows, so the existing ones come first.
        for values, _, _, location in placed:
            if location is not None:
                segment, row = location
                # Storing an unchanged value would decode a compressed column. Zeros can differ in sign.
                segment.put(
                    row, {c: x for c, x in values.items() if type(x) is float or x != _item(segment, c, row)}
                )
        for values, position, range_index, location in placed:
            if location is None:
                table.writable_segment(range_index, 1).append(dict.fromkeys(table.types) | values, position)
        return _written(table, operation, *(each[2] for each in placed)), sum(
            x[3] is not None for x in placed
        )


_Statement = _KeyStatement | _KeyList | _RowInsert


def _item(segment: Segment, column: int, row: int) -> Any:
    """Return a physical value or code, or None for NULL."""
    bits = segment.valid.get(column)
    return segment.data[column].item(row) if bits is None or bits.item(row) else None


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


def _written(table: ScanTable, operation: Operation, *range_indices: int) -> Written:
    """Report one affected row in each of these key ranges."""
    cells = np.zeros(3 + len(table.ranges), np.int64)
    cells[0], cells[1], cells[2] = operation.number, operation.position, max(operation.step, 0)
    for each in range_indices:
        cells[3 + each] += 1
    return Written(cells[:1], cells[1:2], cells[2:3], table.ranges, cells[3:])
