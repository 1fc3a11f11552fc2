"""Random tables and operations for `check_engine`."""

from collections.abc import Sequence
from random import Random
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.catalog.datatypes import TYPES
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.values import to_column
from crescando.compute.statement.load_steps import LoadStep, LoadWork
from crescando.compute.statement.operations import Entry, Operations
from crescando.compute.statement.shape import (
    Aggregate,
    Apply,
    Assignment,
    Column,
    ColumnRef,
    Kind,
    Operation,
    Parameter,
    Projection,
    Returned,
    Shape,
    Sort,
)
from crescando.engine.validate import with_name_check
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.constant import normalise, to_stored
from crescando.types import ProcessId, Scope

_INT = DataType.INT64
_COLUMNS: dict[str, tuple[DataType, Sequence[Any]]] = {
    "key": (_INT, range(60)),
    "number": (_INT, (None, -3, 0, 1, 7, 40)),
    "string": (DataType.STRING, (None, "", "a", "A", "007", "naïve 🎻\r\n")),
    "large": (_INT, (None, -(2**63), 2**53 + 1, 2**63 - 1)),
    "float": (DataType.FLOAT64, (None, 0.1, -2.5, float("inf"), float("nan"))),
    "bytes": (DataType.BYTES, (None, b"", b"\x00\xff")),
    "flag": (DataType.BOOL, (None, False, True)),
    "price": (DataType.decimal(9, 2), (None, -1, 1999)),
    "day": (DataType.DATE, (None, -1, 20_000)),
    "time": (DataType.TIMESTAMP, (None, -1, 1_700_000_000_000_001)),
}
_FURTHER: dict[str, tuple[DataType, Sequence[Any]]] = {
    f"any {kind.value}": (
        kind,
        [to_stored(normalise(x), kind) for x in (None, own.sample, *([[], [None]] if own.element else ()))],
    )
    for kind, own in TYPES.items()
    if own.digits in ((0, 0), (38, 2))
}
_KEY, _NUMBER, _STRING, _LARGE = (ColumnRef(n, kind) for n, (kind, _) in enumerate([*_COLUMNS.values()][:4]))
_SENDERS = (ProcessId("client", "a"), ProcessId("client", "b"))


def select_all(schema: TableSchema) -> Shape:
    """Return the statement that reads a whole table."""
    outputs = tuple(Projection(each.name, ColumnRef(each.id, each.type)) for each in schema.columns)
    return Shape(Kind.READ, schema.id, schema.version, projections=outputs)


def _values(column: ColumnDef) -> Sequence[Any]:
    # The first two columns may have swapped names.
    return (_COLUMNS | _FURTHER)[[*_COLUMNS][column.id] if column.id < 2 else column.name][1]


class EngineWorkload:
    """Draws operations in ascending log position. Table 1 has a primary key and table 2 has none."""

    def __init__(self, seed: int, all_types: bool = False) -> None:
        self._random = Random(seed)
        self._position = 0
        named = _COLUMNS | _FURTHER if all_types else _COLUMNS
        columns = tuple(ColumnDef(name, kind, name != "key") for name, (kind, _) in named.items())
        self.schemas = {
            1: TableSchema("keyed", columns, "key", ("key",)).with_ids(1),
            2: TableSchema("keyless", columns, "key").with_ids(2),
        }

    def alter(self, table: int) -> list[TableSchema]:
        """Return two schema versions: one drops a column, and the next adds it again under a new id."""
        schema = self.schemas[table]
        columns = list(schema.columns)
        added = replace(columns.pop(4), id=columns[-1].id + 1)
        self.schemas[table] = replace(schema, columns=(*columns, added), version=schema.version + 2)
        return [replace(schema, columns=tuple(columns), version=schema.version + 1), self.schemas[table]]

    def rename(self, table: int) -> list[TableSchema]:
        """Return three schema versions that swap the names of the key and the next column."""
        key, other = self.schemas[table].column_names[:2]
        versions = []
        for old, new in ((key, "spare"), (other, key), ("spare", other)):
            schema = self.schemas[table]
            self.schemas[table] = replace(schema.renamed(old, new), version=schema.version + 1)
            versions.append(self.schemas[table])
        return versions

    def rows(self, columns: Sequence[ColumnDef], n: int) -> tuple[Column, ...]:
        """Draw `n` rows."""
        return tuple(
            to_column(as_value(self._random.choices(_values(each), k=n), each.type)) for each in columns
        )

    def operation(self, shape: Shape, parameters: tuple[Any, ...], scope: Scope) -> Operation:
        """Wrap a statement in an operation at the next log position."""
        self._position += 1
        return Operation(
            self._position, self._random.choice(_SENDERS), self._position, shape, parameters, scope
        )

    def load_step(self, work: LoadWork, scope: Scope) -> LoadStep:
        """Wrap load work in a step at the next log position."""
        self._position += 1
        return LoadStep(self._position, _SENDERS[0], self._position, scope, work)

    def batch(self, ranges: Scope) -> list[Entry]:
        """Draw one batch that has every kind of entry except load steps."""
        entries: list[Entry] = []
        for schema in self.schemas.values():
            statements = [*self._writes(schema), *self._reads(schema)]
            self._random.shuffle(statements)
            for shape, parameters in statements:
                statement = with_name_check(shape, schema), parameters
                entries.append(
                    self.operation(*statement, self._random.choice((ranges, ranges[:1], ranges[-1:])))
                )
            entries += self._write_batch(schema, ranges)
            entries += self._lookups(schema, ranges)
        return entries

    def reads(self, ranges: Scope) -> list[Operation]:
        """Draw reads of every kind."""
        return [
            self.operation(shape, parameters, self._random.choice((ranges, ranges[:1])))
            for schema in self.schemas.values()
            for shape, parameters in self._reads(schema)
        ]

    def _filtered(self, shape: Shape, *parameters: Any) -> tuple[Shape, tuple[Any, ...]]:
        name = self._random.choice(("key", "key", "number", "string", "large"))
        kind, values = _COLUMNS[name]
        op = "=" if shape.kind is Kind.DELETE else self._random.choice(("=", "<>", "<", ">=", "in"))
        arguments = ColumnRef([*_COLUMNS].index(name), kind), Parameter(len(parameters), kind, op == "in")
        value = tuple(self._random.sample(values, 3)) if op == "in" else self._random.choice(values)
        return replace(shape, where=Apply(op, arguments, DataType.BOOL)), (*parameters, value)

    def _writes(self, schema: TableSchema) -> list[tuple[Shape, tuple[Any, ...]]]:
        def shape(kind: Kind, **parts: Any) -> Shape:
            return Shape(kind, schema.id, schema.version, **parts)

        def add(kind: Kind, columns: Sequence[ColumnDef]) -> tuple[Shape, tuple[Any, ...]]:
            return shape(kind, columns=tuple(each.id for each in columns)), self.rows(columns, 8)

        # Incrementing the largest integer must reject that row alone.
        target = self._random.choice((_NUMBER, _LARGE))
        increment = Assignment(target.column, Apply("+", (target, Parameter(0, _INT)), _INT))
        old, new = Returned("old", target, True), Returned("new", target, False)
        return [
            add(Kind.INSERT, schema.columns),
            add(Kind.UPSERT if schema.primary_key else Kind.INSERT, schema.columns[:3]),
            self._filtered(shape(Kind.UPDATE, assignments=(increment,), returning=(old, new)), 1),
            self._filtered(shape(Kind.DELETE, returning=(old,))),
        ]

    def _reads(self, schema: TableSchema) -> list[tuple[Shape, tuple[Any, ...]]]:
        everything = select_all(schema)
        functions = ("count", "sum", "min", "max", "avg", "count_distinct")
        totals = replace(
            everything, projections=(), aggregates=tuple(Aggregate(f, _NUMBER, f) for f in functions)
        )
        overflow = Projection("twice", Apply("+", (_LARGE, _LARGE), _INT))
        return [
            self._filtered(everything),
            self._filtered(totals),
            self._filtered(replace(totals, group_by=(_STRING,))),
            self._filtered(replace(everything, order=(Sort(1, True),), limit=Parameter(0, _INT)), 3),
            self._filtered(replace(everything, projections=(overflow,))),
            (replace(everything, table=99), ()),
        ]

    def _write_batch(self, schema: TableSchema, ranges: Scope) -> list[Operation]:
        first, (shape, parameters) = self._random.sample(self._writes(schema), 2)
        if self._random.random() < 0.3:
            shape = replace(shape, table=99)
        operation = self.operation(*first, ranges)
        return [replace(operation, step=0), replace(operation, shape=shape, parameters=parameters, step=1)]

    def _lookups(self, schema: TableSchema, ranges: Scope) -> list[Entry]:
        shape = replace(select_all(schema), where=Apply("=", (_KEY, Parameter(0, _INT)), DataType.BOOL))
        first = self._position + 1
        self._position += 4

        def part(indexes: Any) -> Operations:
            keys, scope = self.rows(schema.columns[:1], len(indexes)), np.zeros_like(indexes)
            return Operations(first + indexes, first + indexes, _SENDERS[0], shape, scope, (ranges,), keys)

        if self._random.random() < 0.5:
            return [part(np.arange(4))]
        return [part(np.arange(2)), part(np.arange(2, 4))]
