"""Describes a shared join for EXPLAIN."""

from collections.abc import Iterator
from typing import TYPE_CHECKING, Any

from crescando.client.execution.reuse import OBSERVED_READS
from crescando.client.futures.waiting import Steps, wait
from crescando.compute.guard import call_with
from crescando.expressions.display import as_sql
from crescando.expressions.expression import ColumnName, Expr, connect, with_columns
from crescando.query.execute.joins.columns import JoinColumn
from crescando.query.execute.joins.query import Body, JoinQuery
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.joins.statistics import JoinStatistics
from crescando.query.execute.plans import (
    EXPLAINING,
    ParamValues,
    access_paths,
    indented,
)
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.requests import Request
from crescando.types import FULL_RING

if TYPE_CHECKING:
    from crescando.query.execute.joins.binding import BoundJoin, JoinTemplate
    from crescando.query.execute.joins.distributed.distributor import Plan
    from crescando.query.execute.joins.tree import Branch


def join_lines(run: StatementRun, template: JoinTemplate, values: ParamValues) -> list[str]:
    """Return the lines of EXPLAIN for a join, or raise one of `FALLBACK_ERRORS`."""
    bound, parameters, plan = planned(run, template, values)
    steps = _describe(template.query, "Aggregate" if bound.plan.shape.is_grouped else "Read", bound.tree, [])
    lines = ["Shared join at one log position (native, shared scan)", *indented(list(steps))]
    if plan is not None and plan.needs_copies:
        from crescando.query.execute.joins.distributed.description import schedule_lines

        lines += indented(["Across partitions:", *indented(schedule_lines(plan.schedule))])
    if EXPLAINING.get().is_verbose:
        schema = template.schemas[bound.shape.table]
        lines += access_paths(run, Request(bound.shape, parameters, (FULL_RING,), schema=schema))
    return lines


def planned(
    run: StatementRun, template: JoinTemplate, values: ParamValues
) -> tuple[BoundJoin, tuple[Any, ...], Plan | None]:
    """Bind a join for the present sizes of its tables, and plan it if it is distributed."""
    reader, statistics = Reader(run.dispatcher.home.unordered), JoinStatistics.of(run.dispatcher)

    def steps() -> Steps[tuple[BoundJoin, tuple[Any, ...], Plan | None]]:
        sizes = yield from JoinStatistics().sizes(reader, template.schemas.values())
        bound, parameters, _ = template.bind(values, sizes)
        is_local = reader.backend.is_partitioned and bound.local_ranges(parameters)
        if is_local or not statistics.is_distributed(reader, bound, sizes):
            return bound, parameters, None
        plan = yield from statistics.distributor.plan(reader, bound, parameters, sizes, statistics.lack)
        return bound, parameters, plan

    # These reads are not part of the execution that ANALYZE reports.
    return call_with(OBSERVED_READS, None, lambda: wait(steps(), run.left_s, what="EXPLAIN"))


def _describe(query: JoinQuery, verb: str, branch: Branch, on: list[Expr]) -> Iterator[str]:
    source = branch.table.source
    shown = f" on {_shown(query, on)}" if on else ""
    if branch.filters:
        shown += f" where {_shown(query, branch.filters)}"
    yield f"{verb} {'subquery' if isinstance(source, Body) else source.name}{shown}"
    below = [] if branch.inner is None else list(_describe(query, "Aggregate", branch.inner, []))
    for link in branch.links:
        keys = [probe == key for probe, key in link.keys]
        below += _describe(query, f"{link.kind.capitalize()} join", link.branch, keys + link.conditions)
    yield from indented(below + [f"Filter {_shown(query, [each])}" for each in branch.conditions])


def _shown(query: JoinQuery, conditions: list[Expr]) -> str:
    def named(column: ColumnName) -> Expr:
        assert isinstance(column, JoinColumn)
        source = query.all_tables[column.table].source
        return ColumnName(f"{'subquery' if isinstance(source, Body) else source.name}.{column.name}")

    return as_sql(with_columns(connect("and", *conditions), named))
