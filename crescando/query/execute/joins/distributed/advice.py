"""The warnings of a join that has copied many rows, with the smallest change of placement that helps."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from crescando.client.execution.placement_advice import placement_fix
from crescando.engine.statement.relations import Lack, Stored, split_id
from crescando.engine.statement.shape import ColumnRef
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.execution import Execution
from crescando.query.execute.joins.distributed.planner import Planner
from crescando.query.execute.joins.distributed.schedule import Schedule
from crescando.query.execute.joins.distributed.steps import Layout
from crescando.schema import HashPartition, ReferencePartition, TableSchema

WARNED_ROWS = 100_000
"""A join that copies this many rows of a table has a warning."""

SPARK = "join tables of this size in Spark"


class _Change(NamedTuple):
    """A table with another placement, and the rows that storage would have to move for that."""

    n_rows: int
    schema: TableSchema


def warnings_of(execution: Execution) -> dict[int, str]:
    """Return the warning for each table of which a completed execution has copied many rows."""
    planner, schedule = execution.planner, execution.schedule
    division, sizes = schedule.division, planner.figures.sizes
    copied = {each.table: sizes[each.table] for each in division.root.walk() if each.number in division.whole}
    for step in division.steps[:-1]:
        copied[step.root.table] = max(copied.get(step.root.table, 0), execution.moves[step].n_rows)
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
    """Return the smallest change that saves at least half of the bytes that move for a table, if any."""
    layout = Layout(schedule.division.layout.n_partitions, Lack.NOT_LOCAL, frozenset())
    if schedule.division.layout.lack is not Lack.NOT_LOCAL:
        return ""
    now = planner.cheapest(planner.schemas, layout)
    own = [each for step, each in now.estimates.items() if step.root.table == table and step.columns]
    n_bytes = sum(each.received_bytes + layout.n_partitions * each.n_rows * each.width for each in own)
    for _, schema in sorted(_changes(planner, table, layout), key=lambda each: each.n_rows):
        changed = planner.cheapest({**planner.schemas, schema.id: schema}, layout)
        if changed.moved_bytes <= now.moved_bytes - n_bytes / 2 and changed.moved_bytes < now.moved_bytes:
            verb = "start the follower with" if schema.followed else "run:"
            return f"{verb} {placement_fix(planner.schemas[schema.id], schema.partition_key or None)}"
    return ""


def _changes(planner: Planner, table: int, layout: Layout) -> Iterator[_Change]:
    """Yield a table as a reference table, and it or a neighbour partitioned by a column that joins them."""
    root, schemas, sizes = planner.written.root, planner.schemas, planner.figures.sizes
    if table != planner.largest_table:
        schema = replace(schemas[table], partition_key="", partition=ReferencePartition())
        yield _Change(sizes[table] * (layout.n_partitions - 1), schema)
    relations = {each.number: each for each in root.walk()}
    own = {number for number, each in relations.items() if each.table == table}
    sides = [(*join.probes, *join.keys) for each in relations.values() for join in each.joins]
    sides += (tuple(trees.group_keys(each).values()) for each in relations.values())
    terms = [term for each in sides if trees.numbers_in(each) & own for term in each]
    for term in dict.fromkeys(each for each in terms if isinstance(each, ColumnRef)):
        number, column_id = split_id(term.column)
        if isinstance(source := relations[number].source, Stored):
            schema = schemas[source.table]
            column = schema.column_by_id(column_id)
            if column and column.name in schema.column_names and column.name != schema.partition_key:
                changed = replace(schema, partition_key=column.name, partition=HashPartition())
                yield _Change(sizes[schema.id], changed)
