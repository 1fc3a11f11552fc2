"""Runs a query that has a remainder."""

from collections.abc import Hashable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from decimal import Decimal

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.futures.waiting import TIMEOUT_S_MAX
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.common.clock import time
from crescando.common.threads import Future
from crescando.errors import QueryMemoryError, ReadFailedError
from crescando.expressions.binder.template import PLANS_MAX, Params
from crescando.query.cut.batches import BoundRead, direct_form
from crescando.query.cut.constant_calls import ConstantCalls
from crescando.query.cut.cutter import Conditions
from crescando.query.cut.description import described
from crescando.query.cut.parts import Parts
from crescando.query.cut.reading import Reading
from crescando.query.cut.remainder import Answers
from crescando.query.cut.schedule import Schedule
from crescando.query.execute.analytic.extracts import copy_warnings
from crescando.query.execute.direct import DECLINED
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.joins.statistics import JoinStatistics
from crescando.query.execute.plans import DirectReads, ParamValues, PlanContext, SqlPlan, measured, reason_of
from crescando.query.execute.query_handle import n_rows_of
from crescando.query.execute.running import StatementRun
from crescando.query.execute.select import AnalyticPlan
from crescando.query.logical import plan, walk
from crescando.query.rewrite.rules import Rewritten, simplified
from crescando.query.typer import Typing
from crescando.roles.protocol.requests import ReadOutcome
from crescando.sql.clock import CLOCK, Clock
from crescando.sql.constant import Numeral

_OUT_OF_MEMORY = "53200"

INLINE_ROWS_MAX = 1_024
"""An event loop interprets a remainder itself if the fragments have at most this many rows."""

_DIRECT = Conditions(may_join=True, is_partitioned=False)


def _type_key(value: object) -> tuple[type, object]:
    """Return what the type of a parameter depends on."""
    number = value.exact if isinstance(value, Numeral) else value
    return type(value), number.as_tuple().exponent if isinstance(number, Decimal) else None


def _reveals_ddl(query: plan.Query, parts: Parts) -> bool:
    """Return whether storage refuses a fragment if a relation of a query has changed.

    Replacing or dropping a view gives its tables a new version.
    """
    read = {schema.name for each in parts.fragments.values() for schema in each.schemas}
    leaves = [leaf for each in walk.queries(query) for leaf in walk.leaves(each.root)]
    views = [each.query for each in leaves if isinstance(each, plan.SubqueryScan) and each.view]
    below_views = {scan for each in views for scan in walk.scans(each)}
    if any(scan.schema.name not in read for scan in walk.scans(query) if scan not in below_views):
        return False
    return all(any(scan.schema.name in read for scan in walk.scans(each)) for each in views)


class _Cut:
    """The parts of a query, with what its recent executions have learned."""

    def __init__(self, query: plan.Query, parts: Parts) -> None:
        self.parts = parts
        self.reveals_ddl = _reveals_ddl(query, self.parts)
        self.schedule: Schedule | None = None

    @property
    def is_direct(self) -> bool:
        """Whether its reads can all start at once, and nothing else needs the log."""
        schedule = self.schedule
        is_one_round = not self.parts.filters or bool(
            schedule and schedule.is_current and not schedule.filters
        )
        return self.reveals_ddl and is_one_round

    def read(self, run: StatementRun, values: ParamValues) -> Reading:
        """Return the inputs of the remainder."""
        if self.parts.filters and not (self.schedule and self.schedule.is_current):
            self.schedule = Schedule(self.parts, run, values)
        reading = Reading(run, self.parts, self.schedule, values)
        reading.read()
        return reading


class _DirectCut(DirectReads):
    """The fragments of one execution, and what its remainder needs."""

    cut: _Cut
    values: ParamValues
    dispatcher: Dispatcher
    clock: Clock

    def answer(self, outcomes: Sequence[ReadOutcome], run: StatementRun | None) -> Answer | None:
        """See `DirectReads.answer`."""
        is_quick = self.cut.parts.remainder.may_interpret and sum(map(n_rows_of, outcomes)) <= INLINE_ROWS_MAX
        return self.clock.run(self._answer, outcomes, run) if is_quick or run is not None else None

    def _answer(self, outcomes: Sequence[ReadOutcome], run: StatementRun | None) -> Answer | None:
        parts, values = self.cut.parts, self.values
        results = zip(parts.fragments.values(), self.finishers, outcomes, strict=True)
        answers = {
            fragment.query: fragment.conformed(finish(outcome)) for fragment, finish, outcome in results
        }
        if self.cut.schedule:
            self.cut.schedule.note_results(answers)
        if run is not None:
            for query, stage in parts.stages.items():
                answers[query], _ = stage.run(run, values, answers)
            return _remainder(run, parts, values, answers)[0]
        run = StatementRun(self.dispatcher, TIMEOUT_S_MAX)
        for query, stage in parts.stages.items():
            if (answer := stage.interpreted(run, values, answers, is_inline=True)) is None:
                return None
            answers[query] = answer
        return parts.remainder.interpreted(run, values, answers, is_inline=True)


class CutPlan(SqlPlan):
    """A query with a remainder.

    A fragment can fail where the query does not: on a row that the remainder would discard, or at a size
    limit. The query then runs `uncut`, which also reports its errors in the user's terms.
    """

    is_cut = True

    needs_duckdb = may_scan = True

    def __init__(self, context: PlanContext, whole: AnalyticPlan, rewritten: Rewritten | None = None) -> None:
        super().__init__(context)
        self._context, self._whole = context, whole
        self._cuts: dict[Hashable, _Cut | str] = {}
        """Each cut, or why there is none."""
        self._constants = ConstantCalls(whole.logical)
        self._rewritten = iter([rewritten] if rewritten and not self._constants.calls else [])
        """The first cut takes it and changes it in place. Any other applies the rules again."""
        self._statistics = JoinStatistics.of(context.dispatcher)
        limits = [each.pipeline.limit for each in walk.queries(whole.logical)]
        self._limits = walk.parameters([term for each in limits if each for term in each.terms()])

    @property
    def uncut(self) -> SqlPlan:
        """See `SqlPlan.uncut`."""
        return self._whole

    def _conditions(self, may_join: bool) -> Conditions:
        return Conditions(may_join, self._context.dispatcher.backend.is_partitioned)

    def _key(self, values: ParamValues, conditions: Conditions) -> Hashable:
        """A cut depends on the types of the parameters, and on which subqueries have at most one row."""
        return (
            conditions,
            *map(_type_key, values.values()),
            *[values[each] in (0, 1) for each in self._limits],
        )

    def _values(self, params: Params) -> ParamValues:
        values = self.timed_values(params)
        if self._constants.calls:
            self._constants.add_results(StatementRun(self._context.dispatcher, TIMEOUT_S_MAX), values)
        return values

    def direct_reads(self, dispatcher: Dispatcher, params: Params) -> DirectReads | None:
        """See `SqlPlan.direct_reads`. An earlier execution must have made the cut."""
        clock = CLOCK.get()
        if not clock.start_s:
            return clock.started().run(self.direct_reads, dispatcher, params)
        values = self._values(params)
        cut = self._cuts.get(self._key(values, _DIRECT))
        if not (isinstance(cut, _Cut) and cut.is_direct):
            return None
        bound = direct_form(
            [BoundRead(each.read, values) for each in cut.parts.fragments.values()], self._statistics
        )
        return None if bound is None else _DirectCut(*bound, cut, values, dispatcher, clock)

    def run(self, run: StatementRun, params: Params) -> Answer:
        """See `SqlPlan.run`."""
        return self._run_cut(run, params, True)

    def _run_cut(self, run: StatementRun, params: Params, may_join: bool) -> Answer:
        clock = CLOCK.get()
        if not clock.start_s:  # All parts must read the same time.
            return clock.started().run(self._run_cut, run, params, may_join)
        try:
            outcome = self._attempt(run, params, may_join=may_join)
            if isinstance(outcome, Answer):
                return outcome
            return self._whole.run(run, params, outcome if may_join else None)
        except QueryMemoryError as error:
            if self._context.dispatcher.backend.is_partitioned and walk.scans(self._whole.logical)[1:]:
                raise QueryMemoryError(f"{error}; or join tables of this size in Spark") from None
            raise

    def _attempt(self, run: StatementRun, params: Params, *, may_join: bool) -> Answer | str:
        """Return the result, or why the cut has failed."""
        reading = None
        try:
            values = self._values(params)
            cut, reading = self._read(run, values, may_join=may_join)
            return _remainder(run, cut.parts, values, reading.answers)[0]
        except QueryMemoryError:
            raise
        except DECLINED as error:
            if reading and isinstance(error, ReadFailedError) and error.sqlstate == _OUT_OF_MEMORY:
                raise  # Whole tables would need more.
            return reason_of(error)

    def _read(self, run: StatementRun, values: ParamValues, *, may_join: bool) -> tuple[_Cut, Reading]:
        cut = self._cut(values, may_join=may_join)
        is_checked = cut.reveals_ddl and run.dispatcher.home is run.dispatcher
        try:
            with nullcontext() if is_checked else self._on_current_catalog(run):
                return cut, cut.read(run, values)
        except UnshareableError:
            if not cut.parts.has_joins:
                raise
        return self._read(run, values, may_join=False)

    @contextmanager
    def _on_current_catalog(self, run: StatementRun) -> Iterator[None]:
        """Check the plan's catalog, since no read would reveal that a view without tables was replaced.

        The check shares the round trip of the reads, except in a transaction, which would record stale ones.
        """
        dispatcher = run.dispatcher
        dispatcher.check_usable()
        refreshed = dispatcher.backend.catalog.refresh()
        if isinstance(dispatcher, TransactionDispatcher):
            self._require_catalog(run, refreshed)
            yield
        else:
            yield
            self._require_catalog(run, refreshed)

    def _require_catalog(self, run: StatementRun, refreshed: Future[Catalog]) -> None:
        if self.catalog not in (run.wait(refreshed), run.dispatcher.catalog()):
            raise UnshareableError("a table has changed")

    def _cut(self, values: ParamValues, *, may_join: bool) -> _Cut:
        """Return the cut for some parameters, or raise one of `DECLINED`."""
        conditions = self._conditions(may_join)
        key = self._key(values, conditions)
        if (cut := self._cuts.get(key)) is None:
            try:
                query = self._constants.root
                if rewritten := next(self._rewritten, None):
                    root, typing = rewritten.root, rewritten.for_values(ParamValues(values))
                else:
                    root = simplified(query, typing := Typing(ParamValues(values)))
                cut = _Cut(query, Parts(self._context, query, root, typing, conditions))
            except UnshareableError as error:
                cut = reason_of(error)
            if isinstance(cut, _Cut) and not (cut.parts.fragments and cut.parts.reduces):
                reasons = [each.reason for each in cut.parts.fragments.values() if each.reason]
                cut = ", and ".join(["storage can run no part that reduces the rows", *reasons[:1]])
            self._cuts = {**self._cuts, key: cut} if len(self._cuts) < PLANS_MAX else {key: cut}
        if isinstance(cut, str):
            raise UnshareableError(cut)
        self.has_only_fragments = all(each.reduces for each in cut.parts.fragments.values()) or bool(
            cut.parts.filters
        )
        return cut

    def declined_paths(self, run: StatementRun, params: Params) -> list[str]:
        """Add why the query runs `uncut` with these parameters, if that is known before any read."""
        try:
            values = self._values(params)
            self._cut(values, may_join=True).parts.remainder.programs.get(values)
        except DECLINED as error:
            return [*self.declined, f"No cut: {reason_of(error)}"]
        return list(self.declined)

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the fragments, the stages and the remainder."""
        return self._explain_cut(run, params, may_join=True)

    def _explain_cut(self, run: StatementRun, params: Params, *, may_join: bool) -> list[str]:
        with suppress(*DECLINED), self._on_current_catalog(run):
            values = self._values(params)
            parts = self._cut(values, may_join=may_join).parts
            return described(run, parts, values, None, interprets=parts.remainder.is_interpreted(values))
        return self._whole.explain(run, params)

    def analyze(self, run: StatementRun, params: Params) -> list[str]:
        """Like `explain`, with the rows and time of each part."""
        began = time.perf_counter()
        with suppress(*DECLINED), self._on_current_catalog(run):
            values = self._values(params)
            (cut, reading), read_at = self._read(run, values, may_join=True), time.perf_counter()
            (answer, executor), ended = (
                _remainder(run, cut.parts, values, reading.answers),
                time.perf_counter(),
            )
            return [
                *described(run, cut.parts, values, reading, interprets=executor != "DuckDB"),
                f"Remainder: {measured(answer, ended - read_at)}, by {executor}",
                f"Total: {measured(answer, ended - began)}",
            ]
        answer = self._whole.run(run, params)
        total = measured(answer, time.perf_counter() - began)
        return [*self._whole.explain(run, params), "Ran: DuckDB", f"Total: {total}"]


def _remainder(run: StatementRun, parts: Parts, values: ParamValues, answers: Answers) -> tuple[Answer, str]:
    """Return the result with its warnings, and the name of what has computed it."""
    answer, executor = parts.remainder.run(run, values, answers)
    warnings = [warning for each in parts.fragments for warning in answers[each].warnings]
    for query, fragment in parts.fragments.items():
        if not (fragment.is_grouped or query is parts.root):
            warnings += copy_warnings(fragment.schemas, len(answers[query]), fragment.reason)
    return replace(answer, warnings=tuple(dict.fromkeys(warnings))) if warnings else answer, executor
