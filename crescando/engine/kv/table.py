"""A table of the reference engine: a dict from key to row, on which operations execute one at a time.

Equalities on the whole primary key become a dict lookup; any other predicate is tested on every row.

If the predicate, an assignment or a constraint fails on a row, a write leaves that row unchanged and counts
it as rejected, and a read fails. The failure reported is that of the smallest key, with its smallest `Cause`.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.values import to_column
from crescando.compute.scalar.operators import canonical, is_nan
from crescando.compute.scalar.terms import Compiled, cast_for_column, compile_term, smallest_cause
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.partition import carries_positions, row_positions
from crescando.compute.statement.ranges import key_constant, number_of
from crescando.compute.statement.shape import Column, Kind, Operation, Parameter, Returned, Shape, Term
from crescando.engine.changes import CAPTURED_MAX, HAS_AFTER, HAS_BEFORE, Captured, Events
from crescando.engine.kv.rows import Heap, Key, KvRow
from crescando.engine.plan import ShapePlan
from crescando.engine.position_samples import PositionSample, RowChooser
from crescando.engine.write_batches import STEP_ROWS
from crescando.engine.write_results import Count, Rejection
from crescando.errors import InvariantError
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import KeyRange, Scope


@dataclass(frozen=True, slots=True)
class ReadError:
    """The row error that fails a read."""

    key: Key
    cause: Cause


class KvWriteResult:
    """Accumulates the counts, rejections, changes and RETURNING `outputs` of one write, per key range."""

    def __init__(self, ranges: Sequence[KeyRange], schema: TableSchema, outputs: Sequence[Returned]) -> None:
        self._ranges = ranges
        self._schema = schema
        self._affected = [0] * len(ranges)
        self._changes: list[tuple[int, Any, Any]] = []
        indexes = {column.id: index for index, column in enumerate(schema.columns)}
        self._outputs = [(indexes[each.column.column], each.is_before) for each in outputs]
        self._kinds = [each.column.type for each in outputs]
        self._returned: list[list[list[Any]]] = [[] for _ in ranges]
        self._failures: list[list[tuple[Any, Cause, Key]]] = [[] for _ in ranges]

    @property
    def n_affected(self) -> int:
        """The number of rows written."""
        return sum(self._affected)

    def add(
        self,
        range_index: int,
        key: Key,
        cause: Cause | None,
        before: list[Any] | None = None,
        after: list[Any] | None = None,
    ) -> None:
        """Record a written row with its old and new values, or a rejected row if `cause` is set."""
        if cause is None:
            self._affected[range_index] += 1
            self._changes.append((range_index, before, after))
            images = [(before if is_before else after, index) for index, is_before in self._outputs]
            self._returned[range_index].append(
                [None if image is None else image[index] for image, index in images]
            )
        else:
            self._failures[range_index].append((sort_key(key), cause, key))

    def captured(self, position: int) -> Captured:
        """Return the changes of a write that has affected rows."""
        schema, events = self._schema, None
        if len(self._changes) <= CAPTURED_MAX:
            range_indexes, before, after = zip(*self._changes, strict=True)
            pairs = list(zip(before, after, strict=True))
            sides = [HAS_BEFORE * bool(old) + HAS_AFTER * bool(new) for old, new in pairs]
            images = [
                to_column(as_value([row[index] for row in rows], column.type))
                for rows in ([old or new for old, new in pairs], [new or old for old, new in pairs])
                for index, column in enumerate(schema.columns)
            ]
            anchors = np.array([self._ranges[range_index].low for range_index in range_indexes], np.uint64)
            events = Events.of(np.full(len(sides), position), np.array(sides), anchors, images)
        return Captured(schema.id, schema.version, position, events)

    def counts(self) -> tuple[Count, ...]:
        """Return one `Count` per key range."""
        return tuple(map(self._count, range(len(self._ranges))))

    def _count(self, range_index: int) -> Count:
        failures, affected = self._failures[range_index], self._affected[range_index]
        returned = self._columns(range_index) if affected else ()
        if not failures:
            return Count(self._ranges[range_index], affected, 0, None, returned)
        _, cause, key = min(failures, key=lambda failure: failure[:2])
        return Count(
            self._ranges[range_index],
            affected,
            len(failures),
            Rejection(reported_key(self._schema, key), cause.message),
            returned,
        )

    def _columns(self, range_index: int) -> tuple[Column, ...]:
        rows = self._returned[range_index]
        return tuple(
            to_column(as_value([row[index] for row in rows], kind)) for index, kind in enumerate(self._kinds)
        )


class KvTable:
    """The rows of one table in the key ranges that an engine owns.

    ``reserved`` holds the keys of sealed loads, in `hashable_key` form; other writes cannot insert them.
    """

    def __init__(self, schema: TableSchema, ranges: Sequence[KeyRange], heap: Heap | None = None) -> None:
        self._heap = heap or Heap()
        self.reserved: set[Key] = set()
        self._rows: dict[Key, Any] = {}
        """References into the heap, by `hashable_key`."""
        self._set_schema(schema)
        self.set_ranges(ranges)

    def set_ranges(self, ranges: Sequence[KeyRange]) -> None:
        """Set the owned key ranges and drop the rows outside them."""
        self._ranges = ranges
        self._lows = [key_range.low for key_range in ranges]
        dropped = [key for key, row in self._rows.items() if self._range_index_of(row.position) < 0]
        for key in dropped:
            del self._rows[key]

    def add(self, rows: Sequence[KvRow]) -> None:
        """Add transferred or loaded rows; raise `InvariantError` first if any is outside the key ranges."""
        if any(self._range_index_of(row.position) < 0 for row in rows):
            raise InvariantError(f"rows of table {self.schema.name!r} are outside the expected key ranges")
        for row in rows:
            self._store(row, row.values)

    def _store(self, row: KvRow, values: list[Any]) -> list[Any]:
        """Store a new version of a row and return its values."""
        self._rows[hashable_key(row.key)] = self._heap.store(KvRow(values, row.key, row.position))
        return values

    def _scan(self) -> Iterator[KvRow]:
        return self._heap.fetch(list(self._rows.values()))

    def adopt(self, other: KvTable, ranges: Sequence[KeyRange]) -> None:
        """Take over the rows of a shadow table; `ranges` are the key ranges of both."""
        self._rows.update(other._rows)
        self.set_ranges(ranges)

    def __len__(self) -> int:
        return len(self._rows)

    def _set_schema(self, schema: TableSchema) -> None:
        self.schema = schema
        self._column_index = {column.id: index for index, column in enumerate(schema.columns)}
        self._key_ids = tuple(schema.column(name).id for name in schema.primary_key)
        self._key_indexes = tuple(self._column_index[column_id] for column_id in self._key_ids)
        self._global_indexes = tuple(map(schema.column_names.index, schema.global_key))
        self._by_position = carries_positions(schema)
        self._partition = schema.column_names.index(schema.partition_key) if schema.partition_key else None

    def alter(self, schema: TableSchema) -> None:
        """Apply a new schema by rewriting every row; added columns are NULL."""
        before = self._column_index
        self._set_schema(schema)
        sources = [before.get(column.id) for column in schema.columns]
        for row in list(self._scan()):
            self._store(row, [None if index is None else row.values[index] for index in sources])

    def rows_in(self, scope: Scope) -> Iterator[KvRow]:
        """Return the rows in a scope."""
        return self._heap.fetch([row for row in self._rows.values() if in_scope(row.position, scope)])

    def sample_positions(self, seed: int, is_thorough: bool) -> PositionSample:
        """Yield some partition keys with their ring positions."""
        references, key = list(self._rows.values()), self.schema.column(self.schema.partition_key)
        chooser = RowChooser(len(references), seed, is_thorough)
        chosen = chooser.spread(len(references))
        if is_thorough:
            positions = np.array([each.position for each in references], np.uint64)
            chosen = np.union1d(chosen, chooser.rare_positions(positions))
        if rows := list(self._heap.fetch([references[each] for each in chosen.tolist()])):
            keys = as_value([row.values[self._column_index[key.id]] for row in rows], key.type)
            yield to_column(keys), np.array([row.position for row in rows], np.uint64)

    def snapshot(self) -> KvTable:
        """Return a snapshot that copies the index and shares the immutable rows."""
        snapshot = KvTable(self.schema, self._ranges, self._heap)
        snapshot._rows = dict(self._rows)
        return snapshot

    def read(self, plan: ShapePlan, operation: Operation) -> list[list[Any]] | ReadError:
        """Return the output values of each matching row in the read's scope, after any limit.

        For a grouped read, these are the grouping keys, then the aggregates' arguments (None for count(*)).
        """
        found = self.read_with_positions(plan, operation)
        if isinstance(found, ReadError):
            return found
        outputs = [values for _, values in found]
        return outputs if plan.shape.limit is None else _apply_limit(plan.shape, operation, outputs)

    def read_with_positions(
        self, plan: ShapePlan, operation: Operation
    ) -> list[tuple[int, list[Any]]] | ReadError:
        """Like `read`, but pair each row with its ring position and ignore the limit."""
        shape = plan.shape
        terms = [aggregate.term for aggregate in shape.aggregates]
        terms = [*shape.group_by, *terms] if shape.is_grouped else [p.term for p in shape.projections]
        compiled = [
            None if term is None else compile_term(term, self._column_index, operation.parameters)
            for term in terms
        ]
        outputs: list[tuple[int, list[Any]]] = []
        failures: list[tuple[Any, Cause, Key]] = []
        for row, truth in self._matching(plan, operation):
            if not in_scope(row.position, operation.scope):
                continue
            if type(truth) is Cause:
                key = self.declared_key(row)
                failures.append((sort_key(key), truth, key))
                continue
            values = [None if output is None else output(row.values) for output in compiled]
            cause = smallest_cause(values)
            if cause is None:
                outputs.append((row.position, values))
            else:
                key = self.declared_key(row)
                failures.append((sort_key(key), cause, key))
        if not failures:
            return outputs
        _, cause, key = min(failures, key=lambda failure: failure[:2])
        return ReadError(reported_key(self.schema, key), cause)

    def write(self, plan: ShapePlan, operation: Operation) -> KvWriteResult:
        """Execute a write on all owned key ranges, regardless of the operation's scope."""
        result = KvWriteResult(self._ranges, self.schema, plan.shape.returning)
        if plan.is_insert:
            self._insert(operation, result)
        elif plan.shape.kind is Kind.DELETE:
            for row, truth in self._matching(plan, operation):
                cause = truth if type(truth) is Cause else None
                if cause is None:
                    del self._rows[hashable_key(row.key)]
                result.add(
                    self._range_index_of(row.position), self.declared_key(row), cause, before=row.values
                )
        else:
            self._update(plan, operation, result)
        return result

    def _matching(self, plan: ShapePlan, operation: Operation) -> list[tuple[KvRow, Any]]:
        """Return each row on which the predicate is TRUE or an error, with True or the `Cause`."""
        where = plan.shape.where
        if where is None:
            return [(row, True) for row in self._scan()]
        test = compile_term(where, self._column_index, operation.parameters)
        tested = ((row, test(row.values)) for row in self._candidates(plan, operation))
        return [(row, truth) for row, truth in tested if truth is True or type(truth) is Cause]

    def rows_where(self, where: Term, parameters: tuple[Any, ...]) -> list[KvRow]:
        """Return the rows on which a predicate is TRUE."""
        test = compile_term(where, self._column_index, parameters)
        return [row for row in self._scan() if test(row.values) is True]

    def declared_key(self, row: KvRow) -> Key:
        """Return a row's global key, if the table has one, or else the key under which it is stored."""
        if not self._global_indexes:
            return row.key
        return tuple(row.values[index] for index in self._global_indexes)

    def storage_key(self, key: Key, position: int) -> Key:
        """Return the key under which a row with this primary key is stored.

        It includes any position from a partitioner plug-in. Otherwise, if a faulty plug-in placed one key in
        two ranges, the outcome of a write would depend on which ranges a replica holds.
        """
        return (*key, position) if key and self._by_position else key

    def _candidates(self, plan: ShapePlan, operation: Operation) -> Iterator[KvRow]:
        """Yield the row that a primary key lookup finds, or all rows if no lookup is possible."""
        wanted = self._key_parameters(plan)
        scope, parameters = operation.scope, operation.parameters
        is_point = plan.shape.kind is Kind.READ and len(scope) == 1 and scope[0].low == scope[0].high
        if wanted is None or (self._by_position and not is_point):
            yield from self._scan()
            return
        folded = (
            key_constant(self.schema.columns[index].type, number_of(each.type, parameters[each.index]))
            for index, each in zip(self._key_indexes, wanted, strict=True)
        )
        row = self.get(self.storage_key(tuple(folded), scope[0].low if is_point else 0))
        if row is not None:
            yield row

    def _key_parameters(self, plan: ShapePlan) -> tuple[Parameter, ...] | None:
        """Return the parameters that the predicate equates with the whole primary key, or None."""
        if not self._key_ids or not plan.column_paths or not plan.column_paths[0].is_point:
            return None
        wanted = {
            access.column: constant
            for access in plan.column_paths
            for op, constant in access.comparisons
            if op == "="
        }
        if any(column_id not in wanted for column_id in self._key_ids):
            return None
        return tuple(wanted[column_id] for column_id in self._key_ids)

    def _update(self, plan: ShapePlan, operation: Operation, result: KvWriteResult) -> None:
        assignments: list[tuple[int, ColumnDef, Compiled, DataType]] = []
        for assignment in plan.shape.assignments:
            index = self._column_index[assignment.column]
            term = compile_term(assignment.term, self._column_index, operation.parameters)
            assignments.append((index, self.schema.columns[index], term, assignment.term.type))
        for row, truth in self._matching(plan, operation):
            cause = truth if type(truth) is Cause else None
            before = after = row.values
            if cause is None:
                values = [
                    cast_for_column(column, term(row.values), kind) for _, column, term, kind in assignments
                ]
                cause = smallest_cause(values)
                if cause is None:
                    indexes = (index for index, *_ in assignments)
                    after = self._store(row, _replaced(before, zip(indexes, values, strict=True)))
            result.add(self._range_index_of(row.position), self.declared_key(row), cause, before, after)

    def _insert(self, operation: Operation, result: KvWriteResult) -> None:
        supplied: dict[int, Column] = dict(zip(operation.shape.columns, operation.parameters, strict=False))
        positions = row_positions(self.schema, operation.shape.columns, operation.parameters).tolist()
        lists = {column_id: column.to_list() for column_id, column in supplied.items()}
        lacks_value = any(not column.nullable and column.id not in supplied for column in self.schema.columns)
        first = max(operation.step, 0) * STEP_ROWS
        for ordinal, position in enumerate(positions):
            range_index = self._range_index_of(position)
            if range_index < 0:
                continue
            values: list[Any] = [None] * len(self.schema.columns)
            for column_id, items in lists.items():
                values[self._column_index[column_id]] = items[ordinal]
            key = tuple(values[index] for index in self._key_indexes)
            key = self.storage_key(key, position) or (operation.position, first + ordinal)
            cause = self._value_error(values, supplied)
            if lacks_value and operation.shape.kind is Kind.INSERT:
                # The smallest cause wins, so NULL_VALUE overrides NAN_KEY.
                cause = Cause.NULL_VALUE if cause is None else min(cause, Cause.NULL_VALUE)
            existing = self.get(key)
            if cause is None and existing is None:
                cause = self.insert_error(supplied, key)
                if cause is None:
                    self._store(KvRow(values, key, position), values)
            elif cause is None and existing is not None:
                if operation.shape.kind is Kind.INSERT:
                    cause = Cause.DUPLICATE_KEY
                else:
                    values = self.put(existing, {i: values[self._column_index[i]] for i in supplied})
            if cause is not None:
                key = self.declared_key(KvRow(values, key, position))
            result.add(range_index, key, cause, None if existing is None else existing.values, values)

    def _value_error(self, values: list[Any], supplied: Iterable[int]) -> Cause | None:
        """Return why the supplied values are invalid regardless of the table's contents, or None."""
        fitted = (
            (self.schema.columns[self._column_index[i]], values[self._column_index[i]]) for i in supplied
        )
        causes = [cast_for_column(column, value, column.type) for column, value in fitted]
        if self._partition is not None and is_nan(values[self._partition]):
            causes.append(Cause.NAN_KEY)
        return smallest_cause(causes)

    # Single-row methods, which bulk loads also use.

    def get(self, key: Key) -> KvRow | None:
        """Return the row with this key, or None."""
        found = self._rows.get(hashable_key(key))
        return None if found is None else next(self._heap.fetch((found,)))

    def put(self, row: KvRow, supplied: Mapping[int, Any]) -> list[Any]:
        """Update the non-key columns of an existing row by column id, and return its new values."""
        indexes = ((self._column_index[i], value) for i, value in supplied.items() if i not in self._key_ids)
        return self._store(row, _replaced(row.values, indexes))

    def remove(self, key: Key) -> None:
        """Delete the row with this key."""
        del self._rows[hashable_key(key)]

    def clear(self) -> list[int]:
        """Delete all rows and return their ring positions."""
        dropped = [row.position for row in self._rows.values()]
        self._rows.clear()
        return dropped

    def values_of(self, supplied: Mapping[int, Any]) -> list[Any]:
        """Return the values in schema order, with NULL for columns that are not supplied."""
        return [supplied.get(column.id) for column in self.schema.columns]

    def value_error(self, supplied: Mapping[int, Any]) -> Cause | None:
        """Return why the supplied values are invalid regardless of the table's contents, or None."""
        return self._value_error(self.values_of(supplied), supplied)

    def insert_error(self, supplied: Iterable[int], key: Key) -> Cause | None:
        """Return why a new row cannot be inserted (a missing NOT NULL column or a reserved key), or None."""
        column_ids = set(supplied)
        if any(not column.nullable and column.id not in column_ids for column in self.schema.columns):
            return Cause.NULL_VALUE
        return Cause.RESERVED_KEY if hashable_key(key) in self.reserved else None

    def _range_index_of(self, position: int) -> int:
        """Return the index of the key range that contains a ring position, or -1."""
        range_index = bisect_right(self._lows, position) - 1
        return range_index if range_index >= 0 and position <= self._ranges[range_index].high else -1


def _replaced(values: list[Any], new: Iterable[tuple[int, Any]]) -> list[Any]:
    """Return a copy of `values` with the (index, value) pairs of `new` applied."""
    replaced = list(values)
    for index, value in new:
        replaced[index] = value
    return replaced


def _apply_limit(shape: Shape, operation: Operation, rows: list[list[Any]]) -> list[list[Any]]:
    """Return the first LIMIT rows in ORDER BY order, with ties broken by all outputs."""
    assert shape.limit is not None
    ordered = sorted(rows, key=lambda row: sort_key(tuple(row)))
    # The sort is stable, so the most significant key is applied last.
    for sort in reversed(shape.order):
        output = sort.output
        ordered.sort(key=lambda row: sort_key((row[output],)), reverse=sort.is_descending)
    return ordered[: operation.parameters[shape.limit.index]]


def reported_key(schema: TableSchema, key: Key) -> Key:
    """Return a key as errors report it, without the position that `KvTable.storage_key` may have added."""
    return key[: len(schema.primary_key) or None]


def in_scope(position: int, scope: Scope) -> bool:
    """Return whether a ring position lies in a scope."""
    return any(low <= position <= high for low, high in scope)


def sort_key(key: Key) -> tuple[Any, ...]:
    """Return a value that orders keys with NULL first and NaN last."""
    return tuple((0,) if v is None else (2,) if is_nan(v) else (1, v) for v in key)


def hashable_key(key: Key) -> Key:
    """Return a canonical form of a key, in which all NaNs are equal."""
    return tuple(map(canonical, key))
