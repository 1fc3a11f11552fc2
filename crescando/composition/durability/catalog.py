"""Convert configurations and their catalogs to and from their stored form (`format.State`)."""

import dataclasses
from bisect import bisect_left, bisect_right
from collections.abc import Iterable
from functools import partial
from operator import attrgetter
from typing import Any
from urllib.parse import quote

from msgspec.structs import asdict, replace

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Identity, Index, Unique, ViewSource
from crescando.catalog.differences import differing
from crescando.catalog.jobs import Fingerprint, JobWrite
from crescando.catalog.namespaces import placed
from crescando.catalog.references import linked
from crescando.catalog.sequences import with_sequence_rules
from crescando.catalog.user_types import Domain, EnumType
from crescando.composition.durability import format as stored
from crescando.errors import PluginError
from crescando.registry import Plugin
from crescando.routing.catalog import Catalog
from crescando.routing.loads import Loads
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.sequences import Counter
from crescando.routing.store import StoreConfig
from crescando.routing.tables import TableConfig
from crescando.schema import (
    ColumnDef,
    CustomPartition,
    DataType,
    HashPartition,
    Partition,
    RangePartition,
    ReferencePartition,
    TableSchema,
)
from crescando.types import HIDDEN, KeyRange, ProcessId, Scope


def directory_of(process: ProcessId) -> str:
    """Return the name of a storage process's directory."""
    return f"{quote(process.node, safe='')}.{process.incarnation}"


def scope_of(ranges: stored.Ranges) -> Scope:
    """Return stored ranges as key ranges."""
    return tuple(KeyRange(*each) for each in ranges)


def state_of(config: StoreConfig, known: tuple[Catalog, stored.State] | None = None) -> stored.State:
    """Return the part of a configuration that is stored; a `known` catalog's state saves converting it."""
    catalog = config.catalog
    before, earlier = known or (Catalog(), stored.State())
    tables = list(earlier.tables[: len(catalog.tables)])
    counters = list(earlier.counters[: len(catalog.counters)])
    moved = {id(before.tables[at]): earlier.tables[at] for at in differing(before.tables, catalog.tables)}
    for at in differing(catalog.tables, before.tables):
        schema = catalog.tables[at]
        tables[at : at + 1] = [moved.get(id(schema)) or table_of(schema, catalog.next_columns[at])]
    for at in differing(catalog.counters, before.counters):
        each = catalog.counters[at]
        counters[at : at + 1] = [
            stored.Counter(each.table, each.column, each.last, each.stamp, each.is_called)
        ]
    state = partial(
        stored.State,
        tuple(tables),
        catalog.next_table,
        config.loads.jobs,
        tuple(sorted(map(directory_of, config.storages))),
        counters=tuple(counters),
        job_writes=tuple(
            stored.JobWrite(x.table, x.job, x.epoch, x.previous, *x.fingerprint) for x in config.loads.writes
        ),
    )
    if isinstance(config, Rubberband):
        ring = config.ring
        positions = tuple((process.node, at) for process, at in zip(ring.processes, ring.ids, strict=True))
        placement, founding = stored_plugin(config.placement), config.founding_replication
        return state(positions, ring.promised, placement=placement, founding_replication=founding)
    assert isinstance(config, TableConfig)
    return state(
        routing=stored_plugin(config.plugin),
        routing_state=config.saved_state().decode(),
        holders={each.id: tuple(map(directory_of, config.replicas(each.id))) for each in config.tables},
    )


def with_state(genesis: StoreConfig, state: stored.State) -> StoreConfig:
    """Return an initial configuration with the stored tables, counters and committed jobs."""
    state = settled(state)
    next_columns = tuple(table.next_column for table in state.tables)
    counters = tuple(Counter(x.table, x.column, x.last, x.stamp, x.is_called) for x in state.counters)
    catalog = Catalog(tuple(schemas_of(state).values()), next_columns, state.next_table, counters)
    loads = Loads(jobs=state.jobs, writes=tuple(map(_job_write_of, state.job_writes)))
    if isinstance(genesis, Rubberband):
        ring = dataclasses.replace(genesis.ring, has_references=any(x.is_reference for x in catalog.tables))
        return dataclasses.replace(genesis, ring=ring, catalog=catalog, loads=loads)
    if not isinstance(genesis, TableConfig):
        raise PluginError(f"{genesis.plugin} does not support a data directory; derive it from BaseConfig")
    return genesis.restored(catalog, loads, state.routing_state.encode()) if state.routing else genesis


def _job_write_of(write: stored.JobWrite) -> JobWrite:
    fingerprint = Fingerprint(write.mode, write.columns, write.has_all_columns, write.rows)
    return JobWrite(write.table, write.job, write.epoch, write.previous, fingerprint)


def with_counters(state: stored.State, changed: Iterable[stored.Counter]) -> stored.State:
    """Return a state in which some counters are new or have new values."""
    counters, key = list(state.counters), attrgetter("table", "column")
    for each in changed:
        start, end = bisect_left(counters, key(each), key=key), bisect_right(counters, key(each), key=key)
        counters[start:end] = [each]
    return replace(state, counters=tuple(counters))


def settled(state: stored.State) -> stored.State:
    """Return a state without locks, temporary entries, and hidden tables and columns.

    An unlocked table gets a new version, so that an owner that has outlived the restart cannot complete its
    change on the strength of an outdated validation.
    """
    hidden = {each.id for each in state.tables if each.is_hidden}
    tables = tuple(_unlocked(x) if x.is_locked else x for x in state.tables if not x.is_hidden)
    columns = {(table.id, column.id) for table in tables for column in table.columns}
    return replace(
        state,
        tables=tables,
        jobs=tuple(job for job in state.jobs if job[0] not in hidden),
        job_writes=tuple(each for each in state.job_writes if each.table not in hidden),
        holders={table: names for table, names in state.holders.items() if table not in hidden},
        counters=tuple(each for each in state.counters if (each.table, each.column) in columns),
    )


def _unlocked(table: stored.Table) -> stored.Table:
    columns = tuple(each for each in table.columns if each.name != f"{HIDDEN}{each.id}")
    return replace(table, columns=columns, is_locked=False, version=table.version + 1)


def stored_plugin(plugin: Plugin | None) -> stored.Plugin | None:
    """Return a plug-in's identity in its stored form."""
    return None if plugin is None else stored.Plugin(plugin.kind, plugin.name, plugin.version, plugin.options)


def plugin_of(plugin: stored.Plugin) -> Plugin:
    """Return the plug-in that a stored identity names."""
    if plugin.needs_upgrade:
        from crescando.composition.durability import upgrade

        plugin = upgrade.plugin(plugin)
    return Plugin(plugin.kind, plugin.name, plugin.version, plugin.options)


def table_of(schema: TableSchema, next_column: int) -> stored.Table:
    """Return a table definition in its stored form."""
    return stored.Table(
        schema.id,
        schema.version,
        schema.name,
        tuple(map(_field, schema.columns)),
        next_column,
        schema.primary_key,
        schema.partition_key,
        _partitioning(schema.partition),
        schema.primary_key_name,
        tuple(map(_stored_constraint, schema.constraints)),
        tuple(stored.Index(**asdict(x)) for x in schema.indexes),
        schema.view,
        tuple(stored.ViewSource(x.table, x.columns, x.types) for x in schema.view_sources),
        is_locked=schema.locked_by is not None,
        is_hidden=schema.is_hidden or schema.temporary_of is not None,
        comments=schema.comments,
        options=schema.options,
        first_id=schema.first_id,
        originals=schema.originals,
        owner=schema.owner,
        acls=schema.acls,
        global_key=schema.global_key,
    )


def schemas_of(state: stored.State) -> dict[int, TableSchema]:
    """Return the stored tables by id, with their derived fields and without locks."""
    schemas = list(map(_schema, state.tables))
    return {schema.id: schema for schema in linked(with_sequence_rules(placed(schemas), ()), ())}


def _schema(table: stored.Table) -> TableSchema:
    if table.needs_upgrade:
        from crescando.composition.durability import upgrade

        table = upgrade.table(table)
    return TableSchema(
        table.name,
        tuple(map(_column, table.columns)),
        table.partition_key,
        table.primary_key,
        _partition(table.partitioning),
        table.id,
        table.version,
        constraints=tuple(map(_constraint, table.constraints)),
        indexes=tuple(Index(**asdict(x)) for x in table.indexes),
        primary_key_name=table.primary_key_name,
        view=table.view,
        view_sources=tuple(ViewSource(x.table, x.columns, x.types) for x in table.view_sources),
        comments=table.comments,
        options=table.options,
        first_id=table.first_id,
        originals=table.originals,
        owner=table.owner,
        acls=table.acls,
        global_key=table.global_key,
    )


def _field(column: ColumnDef) -> stored.Field:
    own = column.identity if column.has_sequence else None
    identity = None if own is None else stored.Identity(**asdict(own))
    enum = stored.Enum(column.enum.oid, column.enum.name, column.enum.labels) if column.enum else None
    domain = None
    if x := column.domain:
        checks = tuple(stored.Check(y.name, y.expression, y.is_enforced, y.is_valid) for y in x.checks)
        domain = stored.Domain(x.oid, x.name, x.default, x.nullable, checks)
    rules = column.default, identity, column.declared, column.max_length, enum, domain, column.inherited
    return stored.Field(
        column.id,
        column.name,
        column.type.value,
        column.nullable,
        *rules,
        generated=column.generated,
        sequence=column.sequence,
        owns=column.owns,
        is_normalised=column.is_normalised,
        collation=column.collation,
        source_type=column.source_type,
    )


def _column(field: stored.Field) -> ColumnDef:
    own = field.identity
    identity = None if own is None else Identity(**asdict(own))
    enum = EnumType(field.enum.oid, field.enum.name, field.enum.labels) if field.enum else None
    domain = None
    if x := field.domain:
        checks = tuple(Check(y.expression, y.name, y.is_enforced, y.is_valid) for y in x.checks)
        domain = Domain(x.oid, x.name, x.default, x.nullable, checks)
    rules = field.default, identity, field.declared, field.max_length, enum, domain, field.inherited
    return ColumnDef(
        field.name,
        DataType(field.type),
        field.nullable,
        field.id,
        *rules,
        generated=field.generated,
        sequence=field.sequence,
        owns=field.owns,
        is_normalised=field.is_normalised,
        collation=field.collation,
        source_type=field.source_type,
    )


def _stored_constraint(x: Constraint) -> stored.Constraint:
    if isinstance(x, Unique):
        return stored.Unique(**asdict(x))
    return stored.Check(**asdict(x)) if isinstance(x, Check) else stored.ForeignKey(**asdict(x))


def _constraint(x: stored.Constraint) -> Constraint:
    if isinstance(x, stored.Unique):
        return Unique(**asdict(x))
    return Check(**asdict(x)) if isinstance(x, stored.Check) else ForeignKey(**asdict(x))


def _partitioning(function: Partition) -> stored.Partitioning:
    if isinstance(function, HashPartition):
        return stored.Partitioning("hash", function.version, (function.salt,))
    if isinstance(function, CustomPartition):
        plugin = stored_plugin(function.plugin)
        return stored.Partitioning("plugin", function.version, (function.fingerprint,), plugin)
    if isinstance(function, ReferencePartition):
        return stored.Partitioning("reference", function.version, ())
    return stored.Partitioning("range", function.version, (function.low, function.high))


def _partition(saved: stored.Partitioning) -> Partition:
    arguments: tuple[Any, ...] = saved.arguments
    if saved.plugin is not None:
        return CustomPartition(plugin_of(saved.plugin), saved.version, arguments[0])
    if saved.function == "hash":
        return HashPartition(arguments[0], saved.version)
    if saved.function == "reference":
        return ReferencePartition(saved.version)
    return RangePartition(arguments[0], arguments[1], saved.version)
