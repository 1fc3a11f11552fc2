"""Streams a shared join through its driving table; see `execute.streaming`."""

from collections.abc import Mapping
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.client.bulk.snapshot import Snapshot
from crescando.client.data.answer import with_warnings
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.execution.dispatcher import Catalog
from crescando.client.futures.waiting import Steps, wait
from crescando.compute.statement.shape import Aggregate
from crescando.engine.fallible import fallible_parts
from crescando.errors import StatementError
from crescando.expressions.binder.sizes import checked_size
from crescando.query.execute.joins.binding import BoundJoin, JoinTemplate
from crescando.query.execute.joins.fallback import FALLBACK_ERRORS
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.joins.statistics import JoinStatistics
from crescando.query.execute.joins.transactions import inputs_of
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.execute.streaming import finished, open_stream
from crescando.roles.protocol.requests import Request
from crescando.types import FULL_RING

_WHAT = "the statement"


def stream_join(
    run: StatementRun, catalog: Catalog, template: JoinTemplate, values: ParamValues
) -> AnswerStream | None:
    """Return the result of a join that is known to be large, or None if it must be read whole."""
    home, statistics = run.dispatcher.home.unordered, JoinStatistics.of(run.dispatcher)
    schemas = list(template.schemas.values())
    sizes = wait(statistics.sizes(Reader(home), schemas), run.left_s, what=_WHAT)
    try:
        bound, parameters, finish = template.bind(values, sizes)
    except FALLBACK_ERRORS:
        return None
    plan, is_partitioned = bound.plan, home.backend.is_partitioned
    if is_partitioned and bound.local_ranges(parameters):
        return None
    ranges = bound.ranges(parameters) if home.backend.config.borders() else (FULL_RING,)
    warnings: list[str] = []

    def make_request(snapshot: Snapshot) -> Request:
        request = Request(plan.shape, parameters, ranges, schema=template.schemas[plan.shape.table])
        reader = Reader(home, snapshot)
        if statistics.needs_copies(reader, bound):
            try:
                steps = _with_copies(reader, statistics, bound, parameters, sizes)
                request, warnings[:] = wait(steps, run.left_s, what=_WHAT)
            finally:
                reader.cancel(reader.sent)
        checked_size(request, home.backend.request_bytes_max)
        if any(any(fallible_parts(term)) for each in plan.relations for term in each.terms()):
            _try_conditions(reader, request, run)
        return request

    inputs, needs_all = partial(inputs_of, template, values), template.needs_all_rows
    assumed = [table for table, _ in plan.shape.assumed]
    stream = open_stream(run, catalog, schemas, make_request, inputs, needs_all=needs_all, assumed=assumed)
    stream = finished(stream, finish, needs_all=needs_all)
    if stream is not None and warnings:
        return stream.mapped(lambda page: with_warnings(page, tuple(warnings)))
    return stream


def _with_copies(
    reader: Reader,
    statistics: JoinStatistics,
    bound: BoundJoin,
    parameters: tuple[Any, ...],
    sizes: Mapping[int, int],
) -> Steps[tuple[Request, tuple[str, ...]]]:
    """Perform all but the last step of a distributed join; return the read of that step, and the warnings."""
    distributor = statistics.distributor
    plan = yield from distributor.plan(reader, bound, parameters, sizes, statistics.lack)
    plan, copies = yield from distributor.with_copies(reader, plan)
    execution = plan.execution(reader, parameters, copies)
    if (request := (yield from reader.perform(execution.final_request()))) is None:
        raise StatementError("the copies of the join do not fit into one read")
    return request, distributor.note_execution(execution)


def _try_conditions(reader: Reader, request: Request, run: StatementRun) -> None:
    """Count the rows of a join, and raise if one of its conditions fails.

    A program can fail on a row that another condition would have excluded. The query then needs another plan,
    to which a stream cannot change after its first page.
    """
    counting = replace(request.shape, projections=(), aggregates=(Aggregate("count", None, ""),))
    try:
        (sent,) = wait(reader.read([replace(request, shape=counting)]), run.left_s, what=_WHAT)
    finally:
        reader.cancel_all()
    sent.result()
