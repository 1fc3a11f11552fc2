"""Execute a few primary-key operations one at a time, without the fixed cost of a cycle.

`ScanEngine` tries this first. Every operation must read, update or delete by a few full primary keys, or be
an insert or upsert; otherwise the whole batch goes to a cycle. Expressions are evaluated on Python values,
since NumPy's cost per call dominates for a few rows.

Only operations that succeed run here. At the first one that is invalid, has a row error or has many rows, the
rest of the batch is left to the cycle, which alone reports failures. An invalid write refuses its whole write
batch, so the writes of those are validated before any is executed.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Mapping, Sequence
from itertools import chain, compress, product, repeat
from math import prod
from typing import Any, NamedTuple

import numpy as np

from crescando.engine.base import Partials, Rows
from crescando.engine.columns.dictionary import Dictionary
from crescando.engine.columns.system_columns import HIDDEN_ORDINAL, HIDDEN_POSITION
from crescando.engine.expressions.aggregate import integer_sum
from crescando.engine.plan import ShapePlan, make_plan
from crescando.engine.scalar.terms import cast_for_column, compile_term, smallest_cause
from crescando.engine.scan.match.keys import FEW_KEYS, compare_physically, locate
from crescando.engine.scan.read import paging
from crescando.engine.statement.functions import Cause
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
    column_of,
)
from crescando.engine.storage.locator import TAIL_ROWS, hash_key
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable
from crescando.engine.validate import StaleShape, fits, validate_parameters, validate_scalars
from crescando.engine.write_batches import STEP_ROWS
from crescando.engine.write_results import Remark, Written
from crescando.errors import StatementError
from crescando.schema import DataType, TableSchema
from crescando.types import RING_MAX, ProcessId, Scope

OPERATIONS_MAX = 8
"""More operations per table are cheaper in one cycle."""

ROWS_MAX, VALUES_MAX = 256, 400
"""So are the reads of more keys, and the inserts of several rows with more values."""

ONE_BY_ONE_MAX = 64
"""Only a key of one integer column is looked up in arrays. Of any other, more are cheaper in a cycle."""

STRING_BYTES_MAX = 1 << 14
"""A row with a longer string is left to a cycle, which limits the work on strings and the size of pages."""

_STATEMENTS_MAX = 4_096

_LONG = object()

Values = tuple[Any, ...]
_Match = tuple[Segment, int, Values]
_Change = tuple[int, dict[int, Any], dict[int, Any]]
"""A row's key range, and the columns that RETURNING needs from before and after a write."""
_Location = tuple[Segment, int]
_Outcome = tuple[Rows | Partials | Written, int] | None
"""The result and the number of stored rows changed; or None, having changed no row, if a cycle is needed."""


class KeyExecutor:
    """Executes small batches of primary-key operations, and caches a prepared statement per shape."""

    def __init__(self) -> None:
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
            if table is None or not table.ranges or (statement := self.prepared(each.shape, table)) is None:
                return operations, 0, 0
            if each.step >= 0 and not _is_valid(each, table):
                return operations, 0, 0
            work.append((statement, table, each))
        n_done = n_dirty = 0
        for table in {id(table): table for _, table, _ in work}.values():
            table.compact()
        for statement, table, operation in work:
            outcome = statement.execute(table, operation)
            if outcome is None:
                break
            report(operation.sender, outcome[0])
            table.n_changed += statement.may_orphan_strings * max(outcome[1], 1)
            n_done, n_dirty = n_done + 1, n_dirty + outcome[1]
        return operations[n_done:], n_done, n_dirty

    def prepared(self, shape: Shape, table: ScanTable) -> _Statement | None:
        """Return the cached statement, or None if the shape needs a cycle."""
        statement = self._cached(shape, table)
        return statement if statement is not None and statement.has_result else None

    def _cached(self, shape: Shape, table: ScanTable) -> _Statement | None:
        found = self._statements.get(id(shape))
        if found is None or found[1] is not table.schema:
            if len(self._statements) >= _STATEMENTS_MAX:
                self._statements.clear()
            found = self._statements[id(shape)] = shape, table.schema, _prepare(shape, table)
        return found[2]

    def read(self, table: ScanTable, shape: Shape, parameters: Values) -> list[Values] | None:
        """Return the outputs of a valid read by key for each row, before any aggregation or limit."""
        statement = self._cached(shape, table)
        if type(statement) is not _KeyStatement or shape.kind is not Kind.READ:
            return None
        found = statement.matching(table, parameters, None, may_index=False)
        return None if found is None else statement.outputs(found, parameters)


def _prepare(shape: Shape, table: ScanTable) -> _Statement | None:
    """Return None for shapes that do not name their keys, or that compute strings."""
    schema = table.schema
    if (
        (shape.returning and shape.kind is Kind.UPSERT)
        or any(x.type.is_textual and not isinstance(x, ColumnRef) for x in _read_outputs(shape))
        or (carries_positions(schema) and schema.primary_key)
        or any(schema.column(name).type.is_float for name in schema.key_columns)
    ):
        return None
    try:
        plan = make_plan(shape, schema)
    except (StaleShape, StatementError):
        return None
    if plan.is_insert:
        return _RowInsert(table, shape)
    if isinstance(shape.where, Parameter):
        return _KeyStatement(table, plan, [], ())
    key, rest = {}, []
    for term in plan.conjuncts:
        match term:
            case Apply("=" | "in", (ColumnRef(column, kind), Parameter() as given)) | Apply(
                "=", (Parameter() as given, ColumnRef(column, kind))
            ) if column in table.key_ids and column not in key and compare_physically(kind, given.type):
                key[column] = given
            case _:
                rest.append(term)
    if len(key) == len(table.key_ids):
        return _KeyStatement(table, plan, [key[column] for column in table.key_ids], tuple(rest))
    for path in plan.comparisons:
        bounds = {op[0]: (op, given) for op, given in path.comparisons if given.type.is_integer}
        is_key = (path.column,) == table.key_ids and table.types[path.column].is_integer
        if is_key and len(path.comparisons) == 2 and bounds.keys() == {"<", ">"}:
            return _KeyStatement(table, plan, [_Interval(*bounds[">"], *bounds["<"])], path.rest)
    return None


def _read_outputs(shape: Shape) -> list[Term]:
    return [x.term for x in shape.projections] or [
        *shape.group_by,
        *(x.term for x in shape.aggregates if x.term),
    ]


class _Interval(NamedTuple):
    """The comparisons that bound an integer key."""

    low_op: str
    low: Parameter
    high_op: str
    high: Parameter

    def values(self, parameters: Values) -> Sequence[int]:
        low, high = parameters[self.low.index], parameters[self.high.index]
        if low is None or high is None:
            return ()
        # One value beyond the limit suffices to reject it.
        return range(low + (self.low_op == ">"), high + (self.high_op == "<="))[: ROWS_MAX + 1]


def _are_few(operations: Sequence[DataEntry]) -> bool:
    n = len(operations)
    return n <= OPERATIONS_MAX or (
        n <= ROWS_MAX and n <= OPERATIONS_MAX * len({x.shape.table for x in operations})
    )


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
    """A read, update or delete whose predicate lists the values of each key column.

    Without `key`, the predicate is a parameter, and only FALSE is handled. Unless it `has_result`, it serves
    only `KeyExecutor.read`.
    """

    def __init__(
        self, table: ScanTable, plan: ShapePlan, key: Sequence[Parameter | _Interval], rest: tuple[Term, ...]
    ) -> None:
        shape, schema = plan.shape, table.schema
        self._shape, self._declared, self._key = shape, plan.parameters, key
        self._partition = schema.primary_key.index(schema.partition_key) if key else 0
        self._rest = Apply("and", rest, DataType.BOOL) if len(rest) > 1 else rest[0] if rest else None
        self._outputs = _read_outputs(shape) + [each.term for each in shape.assignments]
        is_listed = all(isinstance(each, Parameter) for each in key)
        self.has_result = is_listed and (not shape.is_grouped or _is_integer_sum(shape))
        self._is_integer = len(key) == 1 and table.types[table.key_ids[0]].is_integer
        self._are_plain = not (rest or shape.returning) and all(
            isinstance(each, ColumnRef) for each in self._outputs
        )
        self._columns: list[int] = [x.column for x in self._outputs if isinstance(x, ColumnRef)]
        if not self._are_plain:
            self._columns = sorted(plan.used.union(each.column.column for each in shape.returning))
        self._indices = {column: index for index, column in enumerate(self._columns)}
        self._assigned = [x for each in shape.assignments for x in schema.columns if x.id == each.column]
        self._names = tuple(each.name for each in shape.projections)
        self.may_orphan_strings = shape.may_grow or shape.kind is Kind.DELETE

    def _keys(self, parameters: Values) -> Collection[Values] | None:
        if not self._key:
            assert isinstance(self._shape.where, Parameter)
            return () if parameters[self._shape.where.index] is False else None
        lists = [
            x.values(parameters)
            if isinstance(x, _Interval)
            else parameters[x.index]
            if x.many
            else (parameters[x.index],)
            for x in self._key
        ]
        n_keys = prod(map(len, lists))
        return (
            None
            if n_keys > (ROWS_MAX if self._is_integer else ONE_BY_ONE_MAX)
            else dict.fromkeys(product(*lists))
        )

    def matching(
        self, table: ScanTable, parameters: Values, scope: Scope | None, *, may_index: bool = True
    ) -> list[_Match] | None:
        """Return the matching rows in a scope. Without `may_index`, give up rather than index many rows."""
        if (keys := self._keys(parameters)) is None:
            return None
        for segments in () if may_index else table.segments:
            for each in segments:
                if each.n_rows > TAIL_ROWS and not each.is_indexed:
                    return None
        ranges = table.ranges
        is_whole = len(ranges) == 1 and (scope is None or coverage(scope, ranges[0]) == WHOLE)
        if is_whole and self._is_integer and len(keys) > FEW_KEYS:
            found = self._gathered(table, [key for (key,) in keys if key is not None])
        else:
            found = self._one_by_one(table, keys, scope, is_whole=is_whole)
        if found is None:
            return None
        if self._rest is None or not found:
            return found
        test = compile_term(self._rest, self._indices, parameters)
        truths = [test(values) for _, _, values in found]
        return None if smallest_cause(truths) is not None else list(compress(found, truths))

    def _one_by_one(
        self, table: ScanTable, keys: Collection[Values], scope: Scope | None, *, is_whole: bool
    ) -> list[_Match] | None:
        if len(keys) > ONE_BY_ONE_MAX:
            return None
        dictionaries, found = table.dictionaries, []
        for key in keys:
            if None in key or (index := 0 if is_whole else self._range_index(table, key, scope)) < 0:
                continue
            if location := _find(table, index, key):
                values = [_value(*location, x, dictionaries.get(x)) for x in self._columns]
                if _LONG in values:
                    return None
                found.append((*location, tuple(values)))
        return found

    def _gathered(self, table: ScanTable, keys: list[int]) -> list[_Match] | None:
        found: list[_Match] = []
        for segment, (rows, _) in locate(table, [np.array(keys, np.int64)]).items():
            if len(rows):
                columns = [_values(segment, rows, x, table.dictionaries.get(x)) for x in self._columns]
                if _LONG in columns:
                    return None
                found += zip(
                    repeat(segment), rows.tolist(), zip(*columns, strict=True) if columns else repeat(())
                )
        return found

    def _range_index(self, table: ScanTable, key: Values, scope: Scope | None) -> int:
        """Return the key range to search, or -1 if the key is elsewhere or outside the scope."""
        if not fits(table.types[table.key_ids[self._partition]], value := key[self._partition]):
            return -1
        position = position_of(table.schema, value)
        return (
            _containing(table.ranges, position) if scope is None or _containing(scope, position) >= 0 else -1
        )

    def outputs(self, found: list[_Match], parameters: Values) -> list[Values] | None:
        """Evaluate the projections, the summed term or the assignments; return None on a row error."""
        if self._are_plain or not found:
            return [values for _, _, values in found]
        terms = [compile_term(each, self._indices, parameters) for each in self._outputs]
        rows = [tuple([term(values) for term in terms]) for _, _, values in found]
        return None if Cause in map(type, chain.from_iterable(rows)) else rows

    def execute(self, table: ScanTable, operation: Operation) -> _Outcome:
        shape, parameters = self._shape, operation.parameters
        try:
            validate_scalars(shape, self._declared, parameters)
        except StatementError:
            return None
        found = self.matching(table, parameters, operation.scope if shape.kind is Kind.READ else None)
        if found is None or (rows := self.outputs(found, parameters)) is None:
            return None
        if shape.limit is not None and len(rows) > min(1, parameters[shape.limit.index]):
            return None
        if shape.kind is Kind.READ:
            return self._result(operation, rows)
        return self._write(table, operation, found, rows)

    def _write(
        self, table: ScanTable, operation: Operation, found: list[_Match], rows: list[Values]
    ) -> _Outcome:
        kinds, changes = [each.type for each in self._outputs], list[_Change]()
        stored = [list(map(cast_for_column, self._assigned, row, kinds)) for row in rows]
        if Cause in map(type, chain.from_iterable(stored)):
            return None
        for (segment, row, values), new in zip(found, stored, strict=True):
            before = dict(zip(self._columns, values, strict=True)) if self._shape.returning else {}
            if self._shape.kind is Kind.DELETE:
                changes.append((segment.range_index, before, {}))
                segment.mark_deleted(np.array([row]))
            else:
                assigned = {column.id: value for column, value in zip(self._assigned, new, strict=True)}
                changes.append((segment.range_index, before, before | assigned))
                segment.put(row, _interned(table, assigned))
        return _written(table, operation, changes), len(found)

    def _result(self, operation: Operation, rows: list[Values]) -> _Outcome:
        n_rows = 1 if self._shape.aggregates else len(rows)
        head = np.array((operation.number, operation.position, 0, 0, n_rows), np.int64)
        common = head[:1], head[1:2], head[2:3], (operation.scope,), head[3:]
        if self._shape.aggregates:
            return Partials(*common, (), (integer_sum([x for (x,) in rows if x is not None]),)), 0
        columns = tuple([column_of(x.type, [row[at] for row in rows]) for at, x in enumerate(self._outputs)])
        if sum([8 * n_rows + len(each.strings.heap) for each in columns]) > paging.PAGE_BYTES:
            return None
        return Rows(*common, self._names, columns), 0


class _RowInsert:
    """An insert or upsert of a few rows."""

    may_orphan_strings = has_result = True

    def __init__(self, table: ScanTable, shape: Shape) -> None:
        schema = table.schema
        self._types = tuple(table.types[column] for column in shape.columns)
        self._partition = None if carries_positions(schema) else schema.column(schema.partition_key).id
        self._required = [each.id for each in schema.columns if not each.nullable]
        self._bounded = [
            (column, kind.descriptor)
            for column, kind in zip(shape.columns, self._types, strict=True)
            if kind.descriptor.bounds
        ]

    def _rows(self, table: ScanTable, operation: Operation) -> list[tuple[dict[int, Any], int]] | None:
        """Return each row by column id with its ring position, or None if they are many or one is invalid."""
        given: Any = operation.parameters
        if type(given) is Row:
            is_valid = (
                given.types == self._types if self._partition is not None else _is_valid(operation, table)
            )
            listed = [given.values] if is_valid else []
        elif _is_valid(operation, table) and len(given[0]) <= max(1, VALUES_MAX // len(given)):
            listed = list(zip(*map(Column.to_list, given), strict=True))
        else:
            return None
        rows = [dict(zip(operation.shape.columns, each, strict=False)) for each in listed]
        if not rows or any(None in map(row.get, self._required) for row in rows):
            return None
        if not all(row[x] is None or kind.admits(row[x]) for x, kind in self._bounded for row in rows):
            return None
        if self._partition is None:
            return [(row, each[-1] & RING_MAX) for row, each in zip(rows, listed, strict=True)]
        return [(row, position_of(table.schema, row[self._partition])) for row in rows]

    def execute(self, table: ScanTable, operation: Operation) -> _Outcome:
        if any(each.is_sealed for each in table.staged.values()) or not (
            rows := self._rows(table, operation)
        ):
            return None
        new, existing, keys = [], [], set()
        for ordinal, (values, position) in enumerate(rows, max(operation.step, 0) * STEP_ROWS):
            if (range_index := _containing(table.ranges, position)) < 0:
                continue
            if not table.schema.primary_key:
                values[HIDDEN_POSITION], values[HIDDEN_ORDINAL] = operation.position, ordinal
            else:
                location = _find(table, range_index, key := tuple([values[x] for x in table.key_ids]))
                if key in keys or (location is not None and operation.shape.kind is Kind.INSERT):
                    return None
                keys.add(key)
                if location is not None:
                    existing.append((*location, values))
                    continue
            new.append((range_index, position, values))
        # Appending can move rows, so the existing ones come first.
        for segment, row, values in existing:
            # Storing an unchanged value would decode a compressed column. Zeros can differ in sign.
            changed = {
                column: x
                for column, x in values.items()
                if type(x) is float or x != _value(segment, row, column, table.dictionaries.get(column))
            }
            segment.put(row, _interned(table, changed))
        for range_index, position, values in new:
            complete = _interned(table, dict.fromkeys(table.types) | values)
            table.writable_segment(range_index, 1).append(complete, position)
        changes: list[_Change] = [(segment.range_index, {}, values) for segment, _, values in existing]
        changes += [(range_index, {}, values) for range_index, _, values in new]
        return _written(table, operation, changes), len(existing)


_Statement = _KeyStatement | _RowInsert


def _value(segment: Segment, row: int, column: int, dictionary: Dictionary | None) -> Any:
    """Return a physical value, None for NULL, or `_LONG`."""
    bits = segment.valid.get(column)
    if bits is not None and not bits.item(row):
        return None
    value = segment.data[column].item(row)
    if dictionary is None:
        return value
    string = dictionary.string(value, STRING_BYTES_MAX)
    return _LONG if string is None else string


def _values(segment: Segment, rows: Any, column: int, dictionary: Dictionary | None) -> Any:
    """Like `_value`, for many rows."""
    data, bits = segment.data[column][rows], segment.valid.get(column)
    valid = None if bits is None else bits[rows]
    if dictionary is None:
        values = data.tolist()
    else:
        codes = data if valid is None else np.where(valid, data, 0)
        if dictionary.longest > STRING_BYTES_MAX and dictionary.bytes_of(codes) > STRING_BYTES_MAX:
            return _LONG
        values = dictionary.take(codes).to_list()
    return (
        values if valid is None else [x if y else None for x, y in zip(values, valid.tolist(), strict=True)]
    )


def _interned(table: ScanTable, values: dict[int, Any]) -> dict[int, Any]:
    """Replace the strings of a row by their codes."""
    for column, dictionary in table.dictionaries.items():
        if values.get(column) is not None:
            values[column] = dictionary.intern_one(values[column])
    return values


def _containing(ranges: Sequence[tuple[int, int]], position: int) -> int:
    for index, (low, high) in enumerate(ranges):
        if low <= position <= high:
            return index
    return -1


def _find(table: ScanTable, range_index: int, key: Sequence[Any]) -> _Location | None:
    if not table.dictionaries.keys().isdisjoint(table.key_ids):
        dictionaries = map(table.dictionaries.get, table.key_ids)
        key = [value if x is None else x.find(value) for x, value in zip(dictionaries, key, strict=True)]
    hashed = hash_key(key)
    # Later segments are larger, so the key is more likely to be there.
    for segment in reversed(table.segments[range_index]):
        row = segment.locator(table.key_ids).find_one(segment, key, hashed)
        if row >= 0:
            return segment, row
    return None


def _written(table: ScanTable, operation: Operation, changes: Sequence[_Change]) -> Written:
    cells = [operation.number, operation.position, max(operation.step, 0), *[0] * len(table.ranges)]
    for range_index, _, _ in changes:
        cells[3 + range_index] += 1
    remarks = []
    for range_index in sorted({each[0] for each in changes}) if operation.shape.returning else ():
        rows = [each for each in changes if each[0] == range_index]
        columns = [
            column_of(
                x.column.type, [(old if x.is_before else new).get(x.column.column) for _, old, new in rows]
            )
            for x in operation.shape.returning
        ]
        remarks.append(Remark(0, range_index, 0, None, tuple(columns)))
    array = np.array(cells, np.int64)
    return Written(array[:1], array[1:2], array[2:3], table.ranges, array[3:], tuple(remarks))
