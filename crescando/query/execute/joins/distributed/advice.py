"""Warn about a distributed join that copies many rows, and suggest a placement that avoids the copies.

A table's *placement* is its partition key, or its replication to every process as a reference table. For
example, ``orders`` is partitioned by ``id`` and ``items`` by its own ``id``, so a join on ``items.order_id``
must copy rows between storage processes. Partitioning ``items`` by ``order_id`` would avoid that.

`_changes` lists such candidates, and `_fix` plans the join again with each, until one helps.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.client.execution.placement_advice import placement_fix
from crescando.compute.statement.relations import Lack, Relation, Stored, split_id
from crescando.compute.statement.shape import ColumnRef, Term
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.execution import Execution
from crescando.query.execute.joins.distributed.planner import Planner
from crescando.query.execute.joins.distributed.schedule import Schedule
from crescando.query.execute.joins.distributed.steps import Layout
from crescando.schema import HashPartition, ReferencePartition, TableSchema

WARNED_ROWS = 100_000
"""A join warns if it copies at least this many rows of a table."""

SPARK = "join tables of this size in Spark"


class _Change(NamedTuple):
    """A candidate: a table's `schema` with another placement, and the rows that would move to adopt it."""

    n_rows: int
    schema: TableSchema


def warnings_of(execution: Execution) -> dict[int, str]:
    """Return a warning, by table id, for each table of which a completed join has copied many rows."""
    planner, schedule = execution.planner, execution.schedule
    division, sizes = schedule.division, planner.figures.sizes
    copied = {each.table: sizes[each.table] for each in division.root.walk() if each.number in division.whole}
    for step in division.steps[:-1]:
        if not step.is_grouped or execution.n_passes > 1:  # Any query merges its groups in the client.
            copied[step.root.table] = max(copied.get(step.root.table, 0), execution.n_copied[step])
    warnings = {}
    for table, n_rows in copied.items():
        if n_rows >= WARNED_ROWS:
            problem = f"the join copies table {planner.schemas[table].name!r} ({n_rows:,} rows)"
            problem += " to the storage processes"
            if table not in schedule.advice:
                schedule.advice[table] = _fix(planner, schedule, table)
            fix = schedule.advice[table]
            if execution.n_passes > 1:
                problem += f", in {execution.n_passes} passes"
                fix = f"{SPARK}, or {fix}" if fix else SPARK
            warnings[table] = f"{problem}; {fix or 'no single change of placement avoids that'}"
    return warnings


def _fix(planner: Planner, schedule: Schedule, table: int) -> str:
    """Return the advice for a table that the join copies, or an empty string if no candidate helps.

    A candidate helps if it at least halves the bytes that are copied from this table, and reduces those of
    the whole join. Candidates that move fewer rows come first, and those for the largest table last.
    """
    layout = Layout(schedule.division.layout.n_partitions, Lack.NOT_LOCAL, frozenset())
    if schedule.division.layout.lack is not Lack.NOT_LOCAL:
        return ""
    now = planner.cheapest(planner.schemas, layout)
    changes = _changes(planner, table, layout)
    for _, schema in sorted(changes, key=lambda x: (x.schema.id == planner.largest_table, x.n_rows)):
        changed = planner.cheapest({**planner.schemas, schema.id: schema}, layout)
        if (
            2 * _read_bytes(changed, table) <= _read_bytes(now, table)
            and changed.moved_bytes < now.moved_bytes
        ):
            verb = "start the follower with" if schema.followed else "run:"
            if schema.partition_key:
                verb = f"if no value of {schema.partition_key!r} is very frequent, {verb}"
            return f"{verb} {placement_fix(planner.schemas[schema.id], schema.partition_key or None)}"
    return ""


def _read_bytes(schedule: Schedule, table: int) -> float:
    """Return the estimated size of the copies that a schedule makes from a table."""
    steps = [each for each in schedule.estimates if each.root.table == table and each.columns]
    return sum(schedule.estimates[each].received_bytes for each in steps)


def _changes(planner: Planner, table: int, layout: Layout) -> Iterator[_Change]:
    """Yield the candidates for a table and for the tables that are joined to it by equal columns.

    Each can become a reference table, unless it is the largest, or be partitioned by its join column.
    """
    root, schemas, sizes = planner.written.root, planner.schemas, planner.figures.sizes
    relations = {each.number: each for each in root.walk()}
    classes = trees.Classes()
    for relation in relations.values():
        pairs = [pair for join in relation.joins for pair in zip(join.probes, join.keys, strict=True)]
        for pair in (*pairs, *trees.group_keys(relation).items()):
            classes.unite(*pair)
    neighbours, keys = {table}, dict[tuple[int, str], None]()
    for members in classes.members.values():
        columns = list(_stored_columns(members, relations, schemas))
        if any(schema.id == table for schema, _ in columns):
            neighbours.update(schema.id for schema, _ in columns)
            # Any other column might have too few values to spread the rows.
            if any(name == schema.partition_key or (name,) == schema.unique_key for schema, name in columns):
                keys |= {(schema.id, name): None for schema, name in columns if name != schema.partition_key}
    for each in sorted(neighbours - {planner.largest_table}):
        if not schemas[each].is_reference:
            schema = replace(schemas[each], partition_key="", partition=ReferencePartition())
            yield _Change(sizes[each] * (layout.n_partitions - 1), schema)
    for each, name in keys:
        yield _Change(sizes[each], replace(schemas[each], partition_key=name, partition=HashPartition()))


def _stored_columns(
    terms: Sequence[Term], relations: Mapping[int, Relation], schemas: trees.Schemas
) -> Iterator[tuple[TableSchema, str]]:
    """Yield the table and the name of each expression that is a stored column."""
    for number, column_id in (split_id(each.column) for each in terms if isinstance(each, ColumnRef)):
        source = relations[number].source
        if isinstance(source, Stored) and (column := schemas[source.table].column_by_id(column_id)):
            yield schemas[source.table], column.name
