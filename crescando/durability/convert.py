"""Convert configurations, schemas, statements and load steps to and from their stored form (`format`)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any
from urllib.parse import quote

import numpy as np
from numpy.typing import NDArray

from crescando.durability import format as stored
from crescando.engine.columns.dtypes import PHYSICAL
from crescando.engine.columns.string_heap import StringArray, shrink_offsets
from crescando.engine.statement.load_steps import (
    Abort,
    Begin,
    Commit,
    LoadRule,
    LoadStep,
    LoadWork,
    LoadWrite,
    Publish,
    Seal,
    Stage,
)
from crescando.engine.statement.shape import (
    Apply,
    Assignment,
    Column,
    ColumnRef,
    Kind,
    Operation,
    Parameter,
    Shape,
    Term,
)
from crescando.errors import InvariantError, PluginError
from crescando.registry import Plugin
from crescando.routing.catalog import Catalog
from crescando.routing.loads import Loads
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig
from crescando.routing.tables import TableConfig
from crescando.schema import (
    ColumnDef,
    CustomPartition,
    DataType,
    HashPartition,
    Partition,
    RangePartition,
    TableSchema,
)
from crescando.types import KeyRange, ProcessId, Scope

REPLAYER = ProcessId("client", "recovery")
"""The sender of replayed operations."""

Replayed = Operation | LoadStep | stored.Change


def directory_of(process: ProcessId) -> str:
    """Return the name of a storage process's directory."""
    return f"{quote(process.node, safe='')}.{process.incarnation}"


def scope_of(ranges: stored.Ranges) -> Scope:
    """Return stored ranges as key ranges."""
    return tuple(KeyRange(*each) for each in ranges)


def state_of(config: StoreConfig) -> stored.State:
    """Return the part of a configuration that is stored."""
    catalog = config.catalog
    state = partial(
        stored.State,
        tuple(map(table_of, catalog.tables, catalog.next_columns)),
        catalog.next_table,
        config.loads.jobs,
        tuple(sorted(map(directory_of, config.storages))),
    )
    if isinstance(config, Rubberband):
        ring = config.ring
        placed = tuple((process.node, at) for process, at in zip(ring.processes, ring.ids, strict=True))
        return state(placed, ring.promised, placement=stored_plugin(config.placement))
    assert isinstance(config, TableConfig)
    return state(
        routing=stored_plugin(config.plugin),
        routing_state=config.saved_state().decode(),
        holders={each.id: tuple(map(directory_of, config.replicas(each.id))) for each in config.tables},
    )


def with_state(genesis: StoreConfig, state: stored.State) -> StoreConfig:
    """Return an initial configuration with the stored tables and committed jobs."""
    next_columns = tuple(table.next_column for table in state.tables)
    catalog = Catalog(tuple(schemas_of(state).values()), next_columns, state.next_table)
    loads = Loads(jobs=state.jobs)
    if isinstance(genesis, Rubberband):
        return replace(genesis, catalog=catalog, loads=loads)
    if not isinstance(genesis, TableConfig):
        raise PluginError(f"{genesis.plugin} does not support a data directory; derive it from BaseConfig")
    return genesis.restored(catalog, loads, state.routing_state.encode()) if state.routing else genesis


def stored_plugin(plugin: Plugin | None) -> stored.Plugin | None:
    """Return a plug-in's identity in its stored form."""
    return None if plugin is None else stored.Plugin(plugin.kind, plugin.name, plugin.version, plugin.options)


def plugin_of(plugin: stored.Plugin) -> Plugin:
    """Return the plug-in that a stored identity names."""
    return Plugin(plugin.kind, plugin.name, plugin.version, plugin.options)


def table_of(schema: TableSchema, next_column: int) -> stored.Table:
    """Return a table definition in its stored form."""
    function = schema.partition
    if isinstance(function, HashPartition):
        partitioning = stored.Partitioning("hash", function.version, (function.salt,))
    elif isinstance(function, CustomPartition):
        partitioning = stored.Partitioning(
            "plugin", function.version, (function.fingerprint,), stored_plugin(function.plugin)
        )
    else:
        partitioning = stored.Partitioning("range", function.version, (function.low, function.high))
    columns = tuple(stored.Field(c.id, c.name, c.type.value, c.nullable) for c in schema.columns)
    return stored.Table(
        schema.id,
        schema.version,
        schema.name,
        columns,
        next_column,
        schema.primary_key,
        schema.partition_key,
        partitioning,
    )


def schemas_of(state: stored.State) -> dict[int, TableSchema]:
    """Return the stored tables by id."""
    schemas = {}
    for table in state.tables:
        partition = _partition(table.partitioning)
        columns = tuple(ColumnDef(c.name, DataType(c.type), c.nullable, c.id) for c in table.columns)
        schemas[table.id] = TableSchema(
            table.name, columns, table.partition_key, table.primary_key, partition, table.id, table.version
        )
    return schemas


def _partition(saved: stored.Partitioning) -> Partition:
    arguments: tuple[Any, ...] = saved.arguments
    if saved.plugin is not None:
        return CustomPartition(plugin_of(saved.plugin), saved.version, arguments[0])
    if saved.function == "hash":
        return HashPartition(arguments[0], saved.version)
    return RangePartition(arguments[0], arguments[1], saved.version)


def values_of(columns: Iterable[Column]) -> tuple[stored.Values, ...]:
    """Return columns in their logged form, sharing their memory where possible."""
    return tuple(
        stored.Values(
            column.type.value,
            _raw(column.values, PHYSICAL[column.type].newbyteorder("<")),
            None if column.valid is None else _raw(column.valid, "?"),
            _raw(column.strings.offsets, "<i8"),
            _raw(column.strings.heap, "u1"),
        )
        for column in columns
    )


def _raw(array: NDArray[Any], dtype: Any) -> memoryview:
    return np.ascontiguousarray(array, dtype).data


def _column(values: stored.Values) -> Column:
    kind = DataType(values.type)
    data = np.frombuffer(values.data, PHYSICAL[kind].newbyteorder("<")).astype(PHYSICAL[kind])
    valid = None if values.valid is None else np.frombuffer(values.valid, np.bool_).copy()
    offsets = np.frombuffer(values.offsets, "<i8").astype(np.int64)
    if len(offsets) == 1:
        return Column(kind, data, valid)
    heap = np.frombuffer(values.heap, np.uint8).copy()
    return Column(kind, data, valid, StringArray(heap, shrink_offsets(offsets), kind is DataType.BYTES))


def statement_of(shape: Shape) -> stored.Statement:
    """Return a write statement in its logged form; RETURNING does not affect rows and is omitted."""
    return stored.Statement(
        shape.kind.value,
        shape.table,
        shape.schema_version,
        shape.columns,
        None if shape.where is None else _stored_expression(shape.where),
        tuple((each.column, _stored_expression(each.term)) for each in shape.assignments),
    )


def _stored_expression(expression: Term) -> stored.Expression:
    if isinstance(expression, ColumnRef):
        return stored.Expression("$column", expression.type.value, expression.column)
    if isinstance(expression, Parameter):
        return stored.Expression(
            "$list" if expression.many else "$value", expression.type.value, expression.index
        )
    return stored.Expression(
        expression.op, expression.type.value, 0, tuple(map(_stored_expression, expression.args))
    )


def _shape(statement: stored.Statement) -> Shape:
    return Shape(
        Kind(statement.kind),
        statement.table,
        statement.version,
        None if statement.where is None else _engine_expression(statement.where),
        assignments=tuple(
            Assignment(column, _engine_expression(each)) for column, each in statement.assignments
        ),
        columns=statement.columns,
    )


def _engine_expression(expression: stored.Expression) -> Term:
    kind = DataType(expression.type)
    if expression.operator == "$column":
        return ColumnRef(expression.index, kind)
    if expression.operator in ("$value", "$list"):
        return Parameter(expression.index, kind, expression.operator == "$list")
    return Apply(expression.operator, tuple(map(_engine_expression, expression.arguments)), kind)


def event_of(work: LoadWork) -> stored.LoadEvent:
    """Return a step of a bulk load in its stored form."""
    match work:
        case Begin(load, table, write, rule, columns, job, epoch):
            return stored.LoadEvent("begin", load, job, epoch, (), table, write.value, rule.value, columns)
        case Commit(load, job, epoch, winners):
            return stored.LoadEvent("commit", load, job, epoch, winners)
        case Seal(load, job, epoch, winners):
            return stored.LoadEvent("seal", load, job, epoch, winners)
        case Publish(load, job, epoch):
            return stored.LoadEvent("publish", load, job, epoch)
        case Abort(load):
            return stored.LoadEvent("abort", load)
    raise InvariantError("staged rows are logged as a chunk")


def begin_of(event: stored.LoadEvent) -> Begin:
    """Return the engine's form of a ``begin`` event."""
    write, rule = LoadWrite(event.write), LoadRule(event.rule)
    return Begin(event.load, event.table, write, rule, event.columns, event.job, event.epoch)


def step_of(event: stored.LoadEvent, position: int) -> LoadStep:
    """Return the engine's form of a load event."""
    work: LoadWork
    match event.kind:
        case "begin":
            work = begin_of(event)
        case "commit":
            work = Commit(event.load, event.job, event.epoch, event.winners)
        case "seal":
            work = Seal(event.load, event.job, event.epoch, event.winners)
        case "publish":
            work = Publish(event.load, event.job, event.epoch)
        case _:
            work = Abort(event.load)
    return LoadStep(position, REPLAYER, -1, (), work)


def replayed(record: stored.Record, after: int = -1) -> Iterator[Replayed]:
    """Yield a record's entries above a position. Writes are numbered by position, load steps -1."""
    shapes = [_shape(statement) for statement in record.statements]
    for entry in record.entries:
        at = entry.position
        if at <= after:
            continue
        if isinstance(entry, stored.Write):
            constants = tuple(tuple(each) if isinstance(each, list) else each for each in entry.constants)
            parameters = constants or tuple(map(_column, entry.rows))
            yield Operation(at, REPLAYER, at, shapes[entry.statement], parameters, (), entry.step)
        elif isinstance(entry, stored.Chunk):
            rows = tuple(map(_column, entry.rows))
            yield LoadStep(
                at, REPLAYER, -1, (), Stage(entry.load, entry.partition, entry.attempt, entry.chunk, rows)
            )
        else:
            yield entry
