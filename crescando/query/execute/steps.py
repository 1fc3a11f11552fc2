"""The steps of a statement, which are the same for every caller.

`steps_of` yields what to do next. A *driver* does that, and sends back the result:

- `runner.blocking` takes each step in the calling thread.
- `runner.submitting` never blocks. It passes a slow step to a worker, and returns a handle.
- `stream` blocks too, and returns the pages of a query to the statement that contains it.

For example, ``SELECT * FROM orders WHERE total > 10`` in an embedded store begins with a `DirectScan`. If the
replica completes that, `Finish` builds the result. If the replica declines, `Execute` sends the read through
the log. If either read exceeds one page, `Stream` reads the rows again from a snapshot. A write, or a query
that can neither skip the log nor stream, has only `Execute`.

A repeated read whose rows a key or an index finds takes no steps at all; see `SqlPlan.answer_now`.
"""

from collections.abc import Callable, Generator, Sequence
from typing import TYPE_CHECKING, Any

from msgspec import Struct

from crescando.client.data.answer import Answer
from crescando.client.execution.direct import DirectScan
from crescando.client.execution.dispatcher import Dispatcher
from crescando.compute.statement.row_errors import LargeResultError
from crescando.errors import QueryMemoryError
from crescando.query.execute.direct import DECLINED, begin_directly
from crescando.query.execute.plans import DirectReads, SqlPlan
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.requests import ReadOutcome

if TYPE_CHECKING:
    from crescando.client.execution.answer_stream import AnswerStream


class Finish(Struct):
    """Build a query's result from the outcomes of its scan."""

    direct: DirectReads
    outcomes: Sequence[ReadOutcome]

    def run(self, run: StatementRun) -> Answer | None:
        """Return the result, or None if the query needs the log after all."""
        try:
            return self.direct.answer(self.outcomes, run)
        except QueryMemoryError:
            raise
        except DECLINED:
            return None


class Execute(Struct):
    """Execute a plan, with `SqlPlan.start` or `SqlPlan.run`. Unless it is capped, no step follows."""

    plan: SqlPlan
    params: Any


class Stream(Struct):
    """Read the result of a query that has exceeded its cap."""

    plan: SqlPlan
    params: Any


type Step = DirectScan | Finish | Execute | Stream
"""A `DirectScan` has begun, and the driver waits for it."""

type PlanSteps = Generator[Step, Any, Any]

TOO_LARGE = object()
"""In a driver, stands for the `LargeResultError` of a step, which it throws into the generator."""


def steps_of(
    plan: SqlPlan, dispatcher: Dispatcher, params: Any, *, may_skip_log: bool, may_cap: bool
) -> PlanSteps:
    """Yield the steps of one execution, and return its result."""
    if plan.is_write:
        return (yield Execute(plan, params))
    first = plan.capped if may_cap and plan.capped else plan
    try:
        answer = None
        if may_skip_log and first.may_scan:
            answer = yield from _scan(plan, first, dispatcher, params)
        return (yield Execute(first, params)) if answer is None else answer
    except LargeResultError:
        pass
    return (yield Stream(plan, params))


def _scan(plan: SqlPlan, first: SqlPlan, dispatcher: Dispatcher, params: Any) -> PlanSteps:
    """Return the result from the only replica, or None if it needs the log. `first` may be a capped twin."""
    plan.was_direct = False
    if not dispatcher.reads_replica and dispatcher.home.reads_replica and dispatcher.may_bypass():
        dispatcher = dispatcher.home
    if (begun := begin_directly(first, dispatcher, params)) is None:
        return None
    direct, scan = begun
    outcomes = scan._value or (yield scan)  # A short scan has completed in the caller's thread.
    plan.was_direct = plan.has_plain_result and (scan.is_lookup or direct.may_be_lookups)
    return None if outcomes is None else (yield Finish(direct, outcomes))


def take_all(steps: PlanSteps, take: Callable[[Any], Any]) -> Any:
    """Call `take` for each step, and return the statement's result."""
    outcome = None
    while True:
        try:
            step = steps.throw(LargeResultError()) if outcome is TOO_LARGE else steps.send(outcome)
        except StopIteration as stop:
            return stop.value
        try:
            outcome = take(step)
        except LargeResultError:
            outcome = TOO_LARGE


def stream(plan: SqlPlan, run: StatementRun, params: Any) -> AnswerStream:
    """Execute a query and return the pages of its result, which the statement itself consumes."""
    from crescando.client.execution.answer_stream import AnswerStream

    def take(step: Execute | Stream) -> AnswerStream:
        if isinstance(step, Stream):
            return pages_of(step.plan, run, step.params)
        return AnswerStream.of(step.plan.run(run, step.params))

    run.may_stream = False
    steps = steps_of(plan, run.dispatcher, params, may_skip_log=False, may_cap=True)
    pages: AnswerStream = take_all(steps, take)
    return pages


def pages_of(plan: SqlPlan, run: StatementRun, params: Any) -> AnswerStream:
    """Take the step `Stream`: read a query from a snapshot in pages, or as a whole if that is impossible."""
    from crescando.client.execution.answer_stream import AnswerStream

    return plan.open_stream(run, params) or AnswerStream.of(plan.run(run, params))
