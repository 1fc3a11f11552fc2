"""Runs one query in DuckDB, for `select.AnalyticPlan`: compiles it, fetches its tables' rows and executes it.

The work runs in its own thread while the caller waits, so that a timeout or cancellation can interrupt it.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import ControlHandle
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Deadline, checked_timeout, within
from crescando.client.futures.workers import WorkerPool
from crescando.client.prepared import SCHEMA_ERRORS
from crescando.errors import (
    DeadlineError,
    OperationError,
    ReadFailedError,
    SnapshotExpiredError,
    StatementError,
    TableChangedError,
)
from crescando.expressions.binder.template import Params
from crescando.expressions.parameters import bindings
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.query.execute.analytic.compiler import CompiledQuery, QueryCompiler
from crescando.query.execute.analytic.database import database
from crescando.query.execute.analytic.deferral import Deferral
from crescando.query.execute.analytic.extracts import (
    ExtractFetch,
    TableExtract,
    copy_warnings,
    system_columns,
)
from crescando.query.execute.analytic.programs import Programs
from crescando.query.execute.analytic.shared_extracts import SharedExtracts
from crescando.query.execute.analytic.threads import THREADS
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import PlannedFor, verified
from crescando.query.logical import walk
from crescando.query.logical.plan import Query
from crescando.query.rewrite.rules import for_any_parameters
from crescando.query.rewrite.single_evaluation import with_late_outputs
from crescando.query.sequence_functions import FUNCTIONS_KEY, SequenceFunctions
from crescando.roles.protocol.requests import SchemaChanged
from crescando.sql.information_schema import is_system_table
from crescando.sql.routines import is_urgent
from crescando.types import Position

_ROW_ERRORS = "21", "22"
"""The SQLSTATE classes of errors that depend on a row."""

_URGENT_S = 1.0
"""How long an urgent query waits for the current catalog before it uses the cached one."""


def _given_rows(query: Query, program: CompiledQuery, position: Position) -> dict[TableExtract, list[Answer]]:
    """Return the extracts of the relations that carry their own rows."""
    given = {each.schema.name: each.rows for each in walk.scans(query)}
    return {
        each: [Answer.of(position, each.columns, [rows[name] for name in each.columns])]
        for each in program.extracts
        if (rows := given.get(each.schema.name))
    }


def run_interruptibly(
    compute: Callable[[Cancellation], Answer],
    seconds: float,
    cancellation: Cancellation,
    workers: WorkerPool | None = None,
) -> Answer:
    """Call `compute` in a thread. A timeout, `cancellation` or `KeyboardInterrupt` cancels its argument."""
    deadline, worker, woken = Deadline(seconds), Cancellation(), Promise[None]()
    late = f"the query did not complete {within(seconds)} and was cancelled"
    # DuckDB has no timeout, and would report a signal during a Python function as a failed query.
    try:
        outcome = THREADS.start(partial(compute, worker), worker, workers)
        outcome.add_done_callback(lambda _: woken.set_result(None))
        with cancellation.calling(partial(woken.set_result, None)):
            if not deadline.block(woken):
                raise DeadlineError(late)
        cancellation.check()
        return outcome.result()
    except SnapshotExpiredError:
        # An extract gives up on its storage processes at the same deadline.
        if not deadline.left_s():
            raise DeadlineError(late) from None
        raise
    finally:
        worker.cancel()


def _guarded_on_error[T](
    use: Callable[[CompiledQuery], T],
    program: CompiledQuery,
    root: Query,
    guarded: Callable[[Query, Deferral], CompiledQuery],
) -> T:
    """Use a program. If a row fails, which a guard or limit might have excluded, use lazier ones."""
    try:
        return use(program)
    except ReadFailedError as error:
        if program.is_repeatable and (error.sqlstate or "").startswith(_ROW_ERRORS):
            root, deferral = with_late_outputs(root), Deferral()
            with suppress(StatementError):  # DuckDB does not accept every guard inside a subquery.
                while (lazier := guarded(root, deferral)).sql != program.sql:
                    try:
                        return use(lazier)
                    except ReadFailedError as later:
                        if not deferral.restore(later):
                            raise
        raise


class AnalyticQuery:
    """A query for DuckDB, given its plan for `catalog`.

    `keys` are its parameters, and `rebind` returns its plan for another catalog.
    """

    def __init__(
        self, query: Query, catalog: Catalog, keys: Sequence[int | str], rebind: Callable[[Catalog], Query]
    ) -> None:
        self._bound, self._keys, self._rebind = (query, catalog), keys, rebind
        self._programs: Programs | None = None

    def run(
        self,
        dispatcher: Dispatcher,
        params: Params,
        timeout_s: float | None,
        cancellation: Cancellation | None = None,
        planned_for: PlannedFor | None = None,
        workers: WorkerPool | None = None,
        reason: str | None = None,
    ) -> Answer:
        """Return the result. A timeout, `cancellation` or `KeyboardInterrupt` stops the query.

        Given the `reason` for which it copies its tables, a large copy has a warning.
        """
        dispatcher.check_usable()
        seconds = checked_timeout(timeout_s, dispatcher.timeout_s)

        def execute(worker: Cancellation, deadline: Deadline, program: CompiledQuery) -> Answer:
            duck = database()
            stored = [each for each in program.extracts if not is_system_table(each.schema)]
            fetch, fetched = ExtractFetch(stored, deadline, worker), []
            if stored and dispatcher.home is dispatcher:
                fetched = SharedExtracts.of(dispatcher).fetch(dispatcher, fetch)
            elif stored:
                fetched = dispatcher.fetch_tables(fetch)
            dispatcher.after_reads()
            position, known = (
                fetched[0][0].position if fetched else Position(0),
                dict(zip(stored, fetched, strict=True)),
            )
            if len(stored) < len(program.extracts):
                known.update(_given_rows(self._bound[0], program, position))
            catalog = dispatcher.backend.catalog.tables
            pages = [
                known.get(x)
                or [
                    Answer.of(
                        position,
                        x.columns,
                        system_columns(x.schema, x.columns, catalog, program.session, x.where),
                    )
                ]
                for x in program.extracts
            ]
            names = tuple(field.name for field in program.fields)
            answer = Answer.of(position, names, duck.run(program, pages, worker))
            sizes = {extract.schema: sum(map(len, own)) for extract, own in zip(stored, fetched, strict=True)}
            warnings = [
                each for schema, n_rows in sizes.items() for each in copy_warnings([schema], n_rows, reason)
            ]
            return replace(answer, warnings=tuple(warnings))

        def compute(worker: Cancellation) -> Answer:
            use = partial(execute, worker, Deadline(seconds))
            return self._compiled(dispatcher, params, worker, seconds, use, planned_for)

        return run_interruptibly(compute, seconds, cancellation or Cancellation(), workers)

    def explain(self, dispatcher: Dispatcher, params: Params) -> list[str]:
        """Describe the extracts and the query that DuckDB would run."""

        def lines(program: CompiledQuery) -> list[str]:
            extracts = [f"  t{n}: {extract}" for n, extract in enumerate(program.extracts)]
            return ["DuckDB over extracts at one log position", *extracts, f"  query: {program.sql}"]

        return self._compiled(dispatcher, params, Cancellation(), dispatcher.timeout_s, lines)

    def _compiled[T](
        self,
        dispatcher: Dispatcher,
        params: Params,
        cancellation: Cancellation,
        seconds: float,
        use: Callable[[CompiledQuery], T],
        planned_for: PlannedFor | None = None,
    ) -> T:
        """Compile and use the query; start again if a table changes in between."""
        functions: Any = SequenceFunctions(dispatcher, seconds, cancellation.check)
        given: Any = params
        if isinstance(params, ParamValues):  # It may also have the results of earlier steps.
            given = {key: value for key, value in params.items() if key in self._keys}
        values = {**bindings(self._keys, given), FUNCTIONS_KEY: functions}

        def current() -> Catalog:
            refreshing = ControlHandle(dispatcher, dispatcher.backend.catalog.refresh(), len, "the catalog")
            if is_urgent(params, planned_for):
                with suppress(OperationError):
                    refreshing.result(_URGENT_S)
            else:
                refreshing.result(seconds)
            return verified(dispatcher.catalog(), planned_for)

        def guarded(programs: Programs, root: Query, deferral: Deferral) -> CompiledQuery:
            compiler = QueryCompiler(values, cancellation, deferral=deferral)
            return compiler.program(root, programs.rewritten)

        # Reading would not reveal an added column, which can change what a name or ``*`` means.
        catalog = current()
        while True:
            query, known = self._bound
            if catalog is not known:
                query = query if catalog == known else self._rebind(catalog)
                self._bound = query, catalog
            programs = self._programs
            if programs is None or programs.root is not query:
                rewritten = for_any_parameters(query) if dispatcher.home.execution == "auto" else None
                programs = Programs(
                    query, walk.queries(query), rewritten=rewritten.root if rewritten else None
                )
                self._programs = programs
            program = programs.get(values, cancellation)
            try:
                return _guarded_on_error(use, program, programs.root, partial(guarded, programs))
            except (*SCHEMA_ERRORS, SchemaChanged, TableChangedError) as error:
                known, catalog = catalog, current()
                if catalog == known and not isinstance(error, SchemaChanged | TableChangedError):
                    raise
