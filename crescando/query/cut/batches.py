"""Sends some reads of a cut together, so that they see one state and share scans with other statements."""

from collections.abc import Sequence
from typing import NamedTuple

from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.data.answer import Answer
from crescando.client.execution.direct import Reads
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import read_together
from crescando.client.execution.merge import Finish
from crescando.client.futures.waiting import wait
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.query.cut.fragments import Read
from crescando.query.execute.direct import wait_for
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.joins.rounds import JoinStatement
from crescando.query.execute.joins.scheduler import JoinScheduler
from crescando.query.execute.joins.statistics import JoinStatistics
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.requests import Request


class BoundRead(NamedTuple):
    """A read with the values of its parameters."""

    read: Read
    values: ParamValues


def direct_form(
    reads: Sequence[BoundRead], statistics: JoinStatistics
) -> tuple[Reads, list[Finish[Answer]]] | None:
    """Bind reads for `Dispatcher.scan_now`, unless the sizes of a join's tables must be read first."""
    bound, finishers = [], []
    for read, values in reads:
        if not isinstance(read, JoinTemplate):
            request, finish = read.bind(ParamValues(values))
            bound.append((request.shape, request.parameters))
        elif (sizes := statistics.known_sizes(read.schemas)) is not None:
            join, parameters, finish = read.bind(ParamValues(values), sizes)
            bound.append((join.shape, parameters))
        else:
            return None
        finishers.append(finish)
    return bound, finishers


def read_batch(run: StatementRun, dispatcher: Dispatcher, reads: Sequence[BoundRead]) -> list[Answer]:
    """Perform reads, or raise one of `FALLBACK_ERRORS`."""
    run.check_query()
    joins = JoinScheduler.of(dispatcher)
    if dispatcher.reads_replica and (answers := _scanned(run, dispatcher.home, reads)):
        return answers
    # Only a join that runs on its own can have copies of tables from other storage processes, or be
    # recorded by a transaction. `Reading` passes several of those only if that has a snapshot.
    has_snapshot = isinstance(dispatcher, PinnedDispatcher | TransactionDispatcher)
    if len(reads) > 1 and has_snapshot and any(map(_is_join, reads)):
        return [answer for each in reads for answer in read_batch(run, dispatcher, [each])]
    if len(reads) == 1 and isinstance(join := reads[0].read, JoinTemplate):
        answer = joins.answer(dispatcher, run, JoinStatement(join, ParamValues(reads[0].values)))
        if answer is None:
            raise UnshareableError
        return [answer]
    requests, finishers = zip(*(_request(run, joins, each) for each in reads), strict=True)
    outcomes = run.track(read_together(dispatcher, requests)).only_result(run.left_s)
    return [finish(outcome) for finish, outcome in zip(finishers, outcomes, strict=True)]


def _is_join(read: BoundRead) -> bool:
    return isinstance(read.read, JoinTemplate)


def _request(run: StatementRun, joins: JoinScheduler, bound: BoundRead) -> tuple[Request, Finish[Answer]]:
    read, values = bound.read, ParamValues(bound.values)
    return (
        joins.request(run, JoinStatement(read, values))
        if isinstance(read, JoinTemplate)
        else read.bind(values)
    )


def _scanned(run: StatementRun, home: Dispatcher, reads: Sequence[BoundRead]) -> list[Answer] | None:
    """Perform reads without the log, if the only replica accepts them."""
    statistics = JoinStatistics.of(home)
    if (bound := direct_form(reads, statistics)) is None:
        schemas = {
            x: y for read, _ in reads if isinstance(read, JoinTemplate) for x, y in read.schemas.items()
        }
        wait(statistics.sizes(Reader(home.unordered), schemas.values()), run.left_s, what="the statement")
        bound = direct_form(reads, statistics)
    if (
        bound is None
        or (scan := home.scan_now(bound[0])) is None
        or (outcomes := wait_for(run, scan)) is None
    ):
        return None
    return [finish(outcome) for finish, outcome in zip(bound[1], outcomes, strict=True)]
