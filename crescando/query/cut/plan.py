"""Plans a statement that is a query, and runs one that has a remainder."""

from __future__ import annotations

import time
from collections.abc import Hashable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, nullcontext, suppress
from decimal import Decimal
from typing import NamedTuple

from crescando.catalog.sources import require_one_state
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.futures.waiting import TIMEOUT_S_MAX
from crescando.errors import QueryMemoryError, ReadFailedError, StatementError, counted
from crescando.expressions.binder.template import PLANS_MAX, Params
from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import CLOCKS
from crescando.expressions.parameters import NOW
from crescando.protocol.requests import ReadOutcome
from crescando.query.cut.cutter import Cutter
from crescando.query.cut.forecast import is_interpreted
from crescando.query.cut.fragments import Fragment
from crescando.query.cut.reading import Part, Reading
from crescando.query.cut.remainder import Remainder
from crescando.query.execute.analytic.compiler import Program
from crescando.query.execute.analytic.extracts import TableExtract
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.plan import FALLBACK_ERRORS, SharedJoin, has_duckdb, join_lines
from crescando.query.execute.joins.query import JoinQuery, UnshareableError
from crescando.query.execute.joins.rounds import Statistics
from crescando.query.execute.merging import UnmergeableError
from crescando.query.execute.plans import DirectReads, ParamValues, PlanContext, SqlPlan, indented, measured
from crescando.query.execute.query_handle import n_rows_of
from crescando.query.execute.running import StatementRun
from crescando.query.execute.select import AnalyticPlan, plan_query
from crescando.query.logical import plan, walk
from crescando.query.logical.building import relation_names
from crescando.query.logical.copying import copied
from crescando.query.typer import Typing
from crescando.sql.clock import CLOCK, Clock, current_time
from crescando.sql.constant import Numeral
from crescando.sql.information_schema import is_system_table
from crescando.transactions.dispatcher import TransactionDispatcher

_OUT_OF_MEMORY = "53200"

INLINE_ROWS_MAX = 1_024
"""An event loop interprets a remainder itself if the fragments have at most this many rows."""

_REPEATABLE = {*CLOCKS, *DRAWS, "unnest"}
"""The invocations that have no effect, so that a query can start again after its cut has failed."""


def plan_select(context: PlanContext, query: plan.Query, *, is_statement: bool) -> SqlPlan:
    """Plan a statement, or a bound part of it, as one read, as a shared join, or else with a remainder."""
    whole = plan_query(context, query, is_statement=is_statement)
    if not isinstance(whole, AnalyticPlan):
        return whole
    require_one_state(each.schema for each in walk.scans(whole.logical))
    if context.dispatcher.execution != "auto":
        return whole
    with suppress(UnshareableError, UnmergeableError, StatementError):
        template = JoinTemplate(JoinQuery(whole.logical))
        if template.is_connected() or not has_duckdb():
            return SharedJoin(context, template, whole)
    return CutPlan(context, whole) if obstacle_to_cut(whole.logical) is None else whole


def obstacle_to_cut(root: plan.Query) -> str | None:
    """Return why a query cannot be cut, whatever its parameters."""
    if not (tables := walk.scans(root)):
        return "it reads no stored table"
    if any(each.is_served or is_system_table(each.schema) for each in tables):
        return "it reads a system table"
    return next((f"it calls {x.name}()" for x in walk.invocations(root) if x.name not in _REPEATABLE), None)


def _type_key(value: object) -> tuple[type, object]:
    """Return what the type of a parameter depends on."""
    number = value.exact if isinstance(value, Numeral) else value
    return type(value), number.as_tuple().exponent if isinstance(number, Decimal) else None


class _Cut:
    """The fragments and the remainder of a query."""

    def __init__(self, context: PlanContext, query: plan.Query, values: ParamValues) -> None:
        root, cutter = copied(query), Cutter(context, values)
        cutter.cut(root)
        self.root, self.fragments = root, cutter.fragments
        self.remainder = Remainder(root, cutter)
        read = {schema.name for each in self.fragments.values() for schema in each.schemas}
        self.reveals_ddl = read >= relation_names(query) and not self.remainder.has_extracts
        """Whether storage refuses a fragment if any relation of the query has changed."""
        self.is_direct = (
            self.reveals_ddl
            and bool(self.fragments)
            and not any(x.key_lists for x in self.fragments.values())
        )
        """Whether its reads can all start at once, and nothing else needs the log."""


class _DirectCut(DirectReads):
    """The fragments of one execution, and what its remainder needs."""

    cut: _Cut
    values: ParamValues
    dispatcher: Dispatcher
    clock: Clock

    def answer(self, outcomes: Sequence[ReadOutcome], run: StatementRun | None) -> Answer | None:
        """See `DirectReads.answer`."""
        is_quick = self.cut.remainder.may_interpret and sum(map(n_rows_of, outcomes)) <= INLINE_ROWS_MAX
        return self.clock.run(self._answer, outcomes, run) if is_quick or run is not None else None

    def _answer(self, outcomes: Sequence[ReadOutcome], run: StatementRun | None) -> Answer | None:
        remainder, parts = (
            self.cut.remainder,
            zip(self.cut.fragments.values(), self.finishers, outcomes, strict=True),
        )
        answers: dict[Part, Answer] = {x: x.conformed(finish(outcome)) for x, finish, outcome in parts}
        prepared = remainder.prepare(self.values)
        if run is not None:
            return _remainder(run, _Execution(self.cut, prepared, self.values), answers)[0]
        if not isinstance(prepared, Typing):
            return None
        return remainder.interpreted(
            StatementRun(self.dispatcher, TIMEOUT_S_MAX), prepared, [*answers.values()]
        )


class _Execution(NamedTuple):
    cut: _Cut
    prepared: Program | Typing
    values: ParamValues

    @property
    def extracts(self) -> list[TableExtract]:
        """The rows that the remainder reads from tables."""
        return self.prepared.extracts if isinstance(self.prepared, Program) else []

    @property
    def parts(self) -> list[Part]:
        """The inputs of the remainder, in its order."""
        return [*self.cut.fragments.values(), *self.extracts]


class CutPlan(SqlPlan):
    """A query with a remainder.

    A fragment can fail where the query does not: on a row that the remainder would discard, or at a size
    limit. The query then runs `uncut`, which also reports its errors in the user's terms.
    """

    needs_duckdb = may_scan = True
    has_only_fragments = False
    """Whether an execution has shown that it copies no tables."""

    def __init__(self, context: PlanContext, uncut: AnalyticPlan) -> None:
        super().__init__(context)
        self._context, self.uncut = context, uncut
        self._cuts: dict[Hashable, _Cut] = {}
        self._statistics = Statistics.of(context.dispatcher)

    def direct_reads(self, dispatcher: Dispatcher, params: Params) -> DirectReads | None:
        """See `SqlPlan.direct_reads`. An earlier execution must have made the cut."""
        clock = CLOCK.get()
        if not clock.start_s:
            return clock.started().run(self.direct_reads, dispatcher, params)
        values = ParamValues({**self.values(params), NOW.key: current_time()})
        cut = self._cuts.get(tuple(map(_type_key, values.values())))
        if cut is None or not cut.is_direct:
            return None
        reads, finishers = [], []
        for fragment in cut.fragments.values():
            if not isinstance(read := fragment.read, JoinTemplate):
                request, finish = read.bind(ParamValues(values))
                reads.append((request.shape, request.parameters, read.first_groups(values)))
            elif (sizes := self._statistics.known_sizes(read.schemas)) is not None:
                bound, parameters, finish = read.bind(ParamValues(values), sizes)
                reads.append((bound.shape, parameters, read.first_groups(values)))
            else:
                return None
            finishers.append(finish)
        return _DirectCut(reads, finishers, cut, values, dispatcher, clock)

    def run(self, run: StatementRun, params: Params) -> Answer:
        """See `SqlPlan.run`."""
        clock = CLOCK.get()
        if not clock.start_s:  # All parts must read the same time.
            return clock.started().run(self.run, run, params)
        reading = None
        try:
            execution = self._prepare(params)
            is_checked = execution.cut.reveals_ddl and run.dispatcher.home is run.dispatcher
            with nullcontext() if is_checked else self._on_current_catalog(run):
                reading = _read(run, execution, is_timed=False)
            return _remainder(run, execution, reading.answers)[0]
        except QueryMemoryError:
            raise
        except (*FALLBACK_ERRORS, RecursionError) as error:
            if reading and isinstance(error, ReadFailedError) and error.sqlstate == _OUT_OF_MEMORY:
                raise  # Whole tables would need more.
        return self.uncut.run(run, params)

    @contextmanager
    def _on_current_catalog(self, run: StatementRun) -> Iterator[None]:
        """Check the plan's catalog, since no read would reveal that a view without tables was replaced.

        The check shares the round trip of the reads, except in a transaction, which would record stale ones.
        """
        dispatcher = run.dispatcher
        dispatcher.check_usable()
        refreshed = dispatcher.backend.refresh_catalog()
        if isinstance(dispatcher, TransactionDispatcher):
            self._require_catalog(run, refreshed)
            yield
        else:
            yield
            self._require_catalog(run, refreshed)

    def _require_catalog(self, run: StatementRun, refreshed: Future[Catalog]) -> None:
        if self.catalog not in (run.wait(refreshed), run.dispatcher.catalog()):
            raise UnshareableError

    def _prepare(self, params: Params) -> _Execution:
        values = ParamValues({**self.values(params), NOW.key: current_time()})
        key = tuple(map(_type_key, values.values()))
        if (cut := self._cuts.get(key)) is None:
            cut = _Cut(self._context, self.uncut.logical, values)
            self._cuts = {**self._cuts, key: cut} if len(self._cuts) < PLANS_MAX else {key: cut}
        if not cut.fragments:
            raise UnshareableError("storage can run no part that reduces the rows")
        self.has_only_fragments = not cut.remainder.has_extracts
        return _Execution(cut, cut.remainder.prepare(values), values)

    def obstacle(self, params: Params) -> str | None:
        """Return why the query runs `uncut` with these parameters, if that is known before any read."""
        try:
            self._prepare(params)
        except (*FALLBACK_ERRORS, RecursionError) as error:
            return str(error).partition("\n")[0]
        return None

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the fragments, the extracts and the remainder."""
        with suppress(*FALLBACK_ERRORS, RecursionError), self._on_current_catalog(run):
            cut, prepared, _ = execution = self._prepare(params)
            interprets = isinstance(prepared, Typing) and is_interpreted(cut.root, prepared, cut.fragments)
            return _described(run, execution, {}, interprets=interprets)
        return self.uncut.explain(run, params)

    def analyze(self, run: StatementRun, params: Params) -> list[str]:
        """Like `explain`, with the rows and time of each part."""
        began = time.perf_counter()
        with suppress(*FALLBACK_ERRORS, RecursionError), self._on_current_catalog(run):
            execution = self._prepare(params)
            reading, read_at = _read(run, execution, is_timed=True), time.perf_counter()
            (answer, executor), ended = _remainder(run, execution, reading.answers), time.perf_counter()
            notes = {x: measured(reading.answers[x], reading.seconds[x]) for x in execution.parts}
            return [
                *_described(run, execution, notes, interprets=executor != "DuckDB"),
                f"Remainder: {measured(answer, ended - read_at)}, by {executor}",
                f"Total: {measured(answer, ended - began)}",
            ]
        answer = self.uncut.run(run, params)
        total = measured(answer, time.perf_counter() - began)
        return [*self.uncut.explain(run, params), "Ran: DuckDB", f"Total: {total}"]


def _read(run: StatementRun, execution: _Execution, *, is_timed: bool) -> Reading:
    reading = Reading(run, execution.cut.fragments, execution.extracts, execution.values)
    reading.read(is_timed=is_timed)
    for fragment in execution.cut.fragments.values():
        reading.answers[fragment] = fragment.conformed(reading.answers[fragment])
    return reading


def _remainder(run: StatementRun, execution: _Execution, answers: dict[Part, Answer]) -> tuple[Answer, str]:
    inputs = [answers[each] for each in execution.parts]
    return execution.cut.remainder.run(run, execution.prepared, execution.values, inputs)


def _described(
    run: StatementRun, execution: _Execution, notes: dict[Part, str], *, interprets: bool
) -> list[str]:
    lines = []
    for number, part in enumerate(execution.parts):
        first, *details = (
            _fragment_lines(run, part, execution.values) if isinstance(part, Fragment) else [str(part)]
        )
        note = f": {notes[part]}" if notes else ""
        lines += [f"t{number}: {first}{note}", *details]
    program = execution.cut.remainder.programs.get(execution.values)
    inputs = f"over {counted(len(execution.cut.fragments), 'fragment')} at one log position"
    if interprets:
        lines.append("executor: the interpreter, with DuckDB as its fallback")
    # Released programs compare the heading, so it names DuckDB in either case.
    return [f"DuckDB {inputs}", *indented([*lines, f"query: {program.sql}"])]


def _fragment_lines(run: StatementRun, fragment: Fragment, values: ParamValues) -> list[str]:
    values = ParamValues(values | {each.parameter: () for each in fragment.key_lists})
    if isinstance(fragment.read, JoinTemplate):
        return join_lines(run, fragment.read, values)
    return fragment.read.explain(run, values)
