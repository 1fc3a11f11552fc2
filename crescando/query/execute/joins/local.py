"""Executes a join in the client, for a store whose engine cannot, if DuckDB is not installed."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.futures.waiting import Deadline
from crescando.compute.statement.partition import with_positions
from crescando.compute.statement.row_errors import read_failed
from crescando.compute.statement.shape import Kind, Operation, Shape
from crescando.engine.base import Engine, Results
from crescando.engine.parallel import SERIAL
from crescando.engine.plugin import create_engine
from crescando.expressions.binder.template import Params
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.query.execute.analytic.extracts import ExtractFetch, Pages, TableExtract
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.plans import ParamValues, PlanContext, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.registry import select
from crescando.roles.protocol.requests import GroupBlock, GroupsPage, MultiPartRead, ResultPage, SchemaChanged
from crescando.schema import TableSchema
from crescando.types import FULL_RING, Position, ProcessId

_SENDER = ProcessId("", "")


class LocalJoin(SqlPlan):
    """If the engine declines the join too, `whole` reports that the query needs DuckDB."""

    def __init__(self, context: PlanContext, template: JoinTemplate, whole: SqlPlan) -> None:
        super().__init__(context)
        self._template, self._whole = template, whole

    def run(self, run: StatementRun, params: Params) -> Any:
        """See `SqlPlan.run`."""
        with suppress(UnshareableError, SchemaChanged):
            return run_locally(run, self._template, self.timed_values(params))
        return self._whole.run(run, params)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """See `SqlPlan.explain`."""
        return self._whole.explain(run, params)


def run_locally(run: StatementRun, template: JoinTemplate, values: ParamValues) -> Answer:
    """Fetch the columns that a join reads into a private engine, and execute it there."""
    stored, extracts = template.bind(values, dict.fromkeys(template.schemas, 0))[0].plan.stored, []
    for table, schema in template.schemas.items():
        names = [each.name for each in schema.columns if each.id in stored[table]] or schema.column_names[:1]
        extracts.append(TableExtract(schema, tuple(names), None))
    cancellation, deadline = run.track(Cancellation()), Deadline(run.left_s)
    fetched = run.dispatcher.fetch_tables(ExtractFetch(extracts, deadline, cancellation))
    engine = create_engine(select("engine", "scan"), SERIAL, "client")
    engine.set_ranges((FULL_RING,))
    sizes = {x.schema.id: _load(engine, x, pages) for x, pages in zip(extracts, fetched, strict=True)}
    bound, parameters, finish = template.bind(values, sizes)

    def check_running() -> tuple[()]:
        cancellation.check()
        if not deadline.left_s():
            raise run.expired()
        return ()

    join = Operation(
        len(fetched) << 32, _SENDER, 0, replace(bound.plan.shape, assumed=()), parameters, (FULL_RING,)
    )
    return finish(_outcome(engine.execute([join], check_running), fetched[0][0].position))


def _load(engine: Engine, extract: TableExtract, pages: Pages) -> int:
    """Create a table without a key that has an extract's columns and rows; return their number."""
    source = extract.schema
    columns = tuple(replace(source.column(name), nullable=True) for name in extract.columns)
    engine.create_table(schema := TableSchema(source.name, columns, "", id=source.id, version=source.version))
    shape = Shape(Kind.INSERT, schema.id, schema.version, columns=tuple(each.id for each in columns))
    for position, page in enumerate(pages):
        rows = with_positions(schema, tuple(page._columns), np.zeros(len(page), np.uint64))
        engine.execute([Operation(position, _SENDER, position, shape, rows, (FULL_RING,))])
    return sum(map(len, pages))


def _outcome(results: Sequence[Results], position: Position) -> MultiPartRead:
    for failed in (x for each in results for x in each.failed):
        raise read_failed(failed.text, "")
    pages = [ResultPage.of((), x.names, x.columns) for each in results for x in each.rows]
    groups = [GroupsPage((), GroupBlock(x), 0, position) for each in results for x in each.partials]
    return MultiPartRead(position, tuple(pages), tuple(groups))
