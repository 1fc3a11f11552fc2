"""Translates a session's statements of PostgreSQL's dialect, and runs them through its `Executor`.

A translation runs only on the definitions that it was made for. If one of them has changed, the attempt has
no effect, and the statement is translated again.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from itertools import count, groupby
from typing import Any, NamedTuple, TypeVar

from msgspec.structs import replace

from crescando.client.execution.dispatcher import RESENDS_MAX, Catalog, Dispatcher
from crescando.client.execution.handles import PENDING, WriteHandle, _Handle
from crescando.client.execution.outages import confirming
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.common.threads import Future
from crescando.errors import (
    PostgresError,
    PredicateError,
    StatementError,
    TableChangedError,
)
from crescando.expressions.binder.template import Params
from crescando.query.ddl.statements import view_of
from crescando.query.describe import ParameterTypes, given_types
from crescando.query.description import Description
from crescando.query.dialects import VisibleSchemas
from crescando.query.execute.plans import PlanContext
from crescando.query.execute.query_handle import QueryHandle
from crescando.query.execute.running import COMPLETED, PlannedFor, StatementHandle, StatementRun, verified
from crescando.query.executor import CACHED_LENGTH_MAX, Executor, UnbatchableError, refuse_non_query
from crescando.query.postgres.clocks import Clocks, SetClock, parse_setting
from crescando.query.postgres.parameters import Parameters
from crescando.query.postgres.results import presented
from crescando.schema import TableSchema
from crescando.sql.bound import Source, parsed_from
from crescando.sql.clock import CLOCK, Clock
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.parser.control import Control, parse_control
from crescando.sql.parser.reuse import REUSE
from crescando.sql.postgres.fields import data_type_of, oid_of
from crescando.sql.postgres.statements import Translated
from crescando.sql.postgres.translator import PostgresTranslator
from crescando.sql.search_path import TEMPORARY
from crescando.transactions.dispatcher import TransactionDispatcher

T = TypeVar("T")

_TEMPORARY = re.compile(r"\b(?:temp|temporary|pg_temp)\b")
_TRANSLATED = ("SELECT ", "INSERT ", "UPDATE ", "DELETE ", "select ", "insert ", "update ", "delete ")
_COMMANDS = frozenset(
    ("abort", "begin", "commit", "end", "release", "reset", "rollback", "savepoint", "set", "start")
)


def command_of(text: str) -> Control | SetClock | str | None:
    """Return a parsed command, or a setting for the store; None for a statement to translate."""
    if not isinstance(text, str):
        raise StatementError(f"a statement must be a str, not {type(text).__name__}")
    if text.startswith(_TRANSLATED):
        return None
    first = next(scan(text, POSTGRES), None)
    if first is None or first.kind != "word":
        return None
    if first.value == "show" and REUSE in text.lower():
        return text[first.start :]
    if first.value not in _COMMANDS:
        return None
    # Leading comments are dropped, because the store's do not nest.
    return parse_control(text, POSTGRES) or parse_setting(text) or text[first.start :]


def _may_create_temporary(text: str) -> bool:
    return "temp" in (lower := text.lower()) and _TEMPORARY.search(lower) is not None


class _Bound(NamedTuple):
    """A translation with the statement and values for one set of parameters."""

    translated: Translated
    source: Source
    values: Any


class _Dialect:
    """The caches that a session shares with its subsessions and transactions."""

    def __init__(self) -> None:
        self._translator, self._visible = PostgresTranslator(), VisibleSchemas()
        self.clocks = Clocks()

    def translate(self, text: str, oids: Sequence[int], catalog: Catalog) -> Translated:
        return self._translator.translate(text, self._visible.of(catalog), oids)

    def bind(self, text: str, parameters: Parameters, catalog: Catalog) -> _Bound:
        if (n := len(parameters.values)) and f"${n}" not in text:
            message = f"the statement has no parameter ${n}; PostgreSQL's dialect uses $1, $2 and so on"
            raise PostgresError("42P02", message)
        translated = self.translate(text, parameters.oids, catalog)
        if translated.kind == "other":
            raise PostgresError("0A000", f"{translated.tag} is not supported by Session.sql")
        values = parameters.read_as(translated.parameter_oids)
        return _Bound(translated, translated.source_for(values), translated.bind(values))


class PostgresExecutor:
    """The methods of `Executor` for PostgreSQL's dialect. Its statements are always all-or-nothing."""

    def __init__(self, executor: Executor) -> None:
        self._executor = executor
        shared = executor.dispatcher.root.shared
        self._dialect: _Dialect = shared.get("postgres") or shared.setdefault("postgres", _Dialect())

    def _clock(self, text: str) -> Clock:
        clocks, dispatcher = self._dialect.clocks, self._executor.dispatcher
        path = (clock := clocks.of(dispatcher)).path
        # This cannot wait for the translation, since statements that are queued behind it need the schema.
        if not path.temporary and (TEMPORARY in path.items or _may_create_temporary(text)):
            clocks.add_temporary(dispatcher)
            clock = clocks.of(dispatcher)
        return clock.started()

    def run(
        self,
        text: str,
        params: Params,
        timeout_s: float | None,
        *,
        may_stream: bool = False,
        may_write: bool = True,
    ) -> Any:
        """Execute a statement; see `Executor.run`."""
        if (command := command_of(text)) is not None and not may_write:
            refuse_non_query()
        if isinstance(command, Control):
            if command.constraints:  # They are looked up on the search path.
                return self._clock(text).run(self._executor.run_control, command, params, timeout_s)
            return self._executor.run_control(command, params, timeout_s)
        if isinstance(command, SetClock):
            return self._dialect.clocks.apply(self._executor.dispatcher, command)
        if command is not None:
            return self._executor.run(command, params, timeout_s)
        run = self._executor.new_run(timeout_s, is_atomic=True)
        run.may_stream, run.may_write = may_stream, may_write
        perform = partial(self._perform, run, text, Parameters.of(params))
        return self._clock(text).run(self._executor.blocking, run, partial(self._translating, run, perform))

    def run_many(self, text: str, params_list: Iterable[Params], timeout_s: float | None) -> int:
        """Execute a write for each set of parameters, atomically; see `Session.sql_many`."""
        command_of(text)
        sets = list(map(Parameters.of, params_list))
        return self._clock(text).run(
            self._executor.in_transaction,
            timeout_s,
            lambda run: self._translating(run, partial(self._write_many, run, text, sets)),
        )

    def submit(self, text: str, params: Params, planned_for: PlannedFor | None = None) -> Any:
        """Start a statement and return its handle; see `Session.sql_nowait`."""
        executor = self._executor
        if isinstance(command := command_of(text), Control):
            if command.constraints:
                return self._clock(text).run(executor.submit_control, command, params)
            return executor.submit_control(command, params)
        if isinstance(command, SetClock):
            self._dialect.clocks.apply(executor.dispatcher, command)
            return StatementHandle(StatementRun(executor.dispatcher, 0.0), COMPLETED)
        if command is not None:
            return executor.submit(command, params)
        return self._clock(text).run(self._submit, text, Parameters.of(params), planned_for)

    def _submit(self, text: str, parameters: Parameters, planned_for: PlannedFor | None) -> Any:
        executor, dispatcher = self._executor, self._executor.dispatcher

        if dispatcher.home is not dispatcher:
            return self._enqueue(dispatcher, text, parameters, planned_for)
        if executor.is_idle and len(text) <= CACHED_LENGTH_MAX:
            try:
                bound = self._dialect.bind(text, parameters, verified(dispatcher.catalog(), planned_for))
                started = executor.submit(bound.source, bound.values, bound.translated.used, or_enqueue=False)
                if started is not None:
                    return self._follow(bound, started, dispatcher, text, parameters, planned_for)
            except StatementError:
                pass  # Only a worker can wait for the current catalog, which decides whether an error stands.
        start = partial(self._start, text, parameters, planned_for)
        return executor.enqueue(dispatcher, lambda run: self._translating(run, partial(start, run)))

    def _enqueue(
        self, dispatcher: Dispatcher, text: str, parameters: Parameters, planned_for: PlannedFor | None
    ) -> StatementHandle:
        """Queue a statement, which the worker then completes."""

        def complete(run: StatementRun, catalog: Catalog) -> Any:
            return self._perform(run, text, parameters, verified(catalog, planned_for))

        return self._executor.enqueue(dispatcher, lambda run: self._translating(run, partial(complete, run)))

    def _start(
        self,
        text: str,
        parameters: Parameters,
        planned_for: PlannedFor | None,
        run: StatementRun,
        catalog: Catalog,
    ) -> Any:
        bound = self._dialect.bind(text, parameters, verified(catalog, planned_for))
        run.planned_for, run.text = bound.translated.used, text
        started = self._executor.start(run, bound.source, bound.values)
        return run.track(self._follow(bound, started, run.dispatcher, text, parameters, planned_for))

    def _follow(self, bound: _Bound, started: Any, dispatcher: Dispatcher, *statement: Any) -> Any:
        """Return the result or the handle of a statement; `statement` has the arguments of `_enqueue`."""
        if not isinstance(started, _Handle):
            return presented(started, bound.translated)
        restart = partial(CLOCK.get().run, self._enqueue, dispatcher, *statement)
        handle = _TranslatedHandle(dispatcher, started, bound.translated, restart)
        return handle.driven() if bound.translated.is_write else handle

    def describe(self, text: str, given: ParameterTypes | None) -> Description:
        """Describe a statement; see `Session.describe`."""
        self._executor.dispatcher.check_usable()
        if isinstance(command := command_of(text), str) and REUSE in command.lower():
            return self._executor.describe(command, given)
        if command is not None:
            return Description((), ())
        n_given = max(
            (int(each.value[:9]) for each in scan(text, POSTGRES) if each.kind == "parameter"), default=0
        )
        known = given_types(range(n_given), given)
        n_known = max(map(int, known), default=-1) + 1
        declared = [oid_of(known[n]) if n in known else 0 for n in range(n_known)]
        with self._executor.dispatcher.on_cached_catalog():
            catalog = self._executor.catalog()
            translated = self._clock(text).run(self._dialect.translate, text, declared, catalog)
        types = [known.get(n) or data_type_of(oid) for n, oid in enumerate(translated.parameter_oids)]
        try:
            stored = self._executor.describe(translated.source, types)
        except PredicateError as error:
            raise PostgresError.of(error) from None
        # A numeric or an array has no fixed type in the store, which infers one from the other operand.
        inferred = dict(enumerate(stored.parameters))
        return Description(
            tuple(kind or inferred.get(n) for n, kind in enumerate(types)),
            tuple(replace(x, name=y.name) for x, y in zip(stored.columns, translated.outputs, strict=True)),
        )

    def define_view(self, text: str) -> TableSchema:
        """Return the entry that a CREATE VIEW would add, without adding it."""
        run = self._executor.new_run(None, is_atomic=True)

        def define(catalog: Catalog) -> TableSchema:
            translated = self._dialect.translate(text, (), catalog)
            return view_of(PlanContext(run.dispatcher.home, parsed_from(translated.source), catalog))

        view: TableSchema = self._clock(text).run(self._translating, run, define)
        return view

    def _translating(self, run: StatementRun, action: Callable[[Catalog], T]) -> T:
        """Apply `action` to the catalog, and again if it failed without effect on an outdated one."""
        attempts = count()
        while True:
            catalog = run.dispatcher.catalog()
            try:
                return action(catalog)
            except UnbatchableError:
                raise
            except StatementError as error:
                with confirming(error):
                    run.catalog()
                is_outdated = not error._is_confirmed and run.dispatcher.catalog() != catalog
                if is_outdated and next(attempts) < RESENDS_MAX:
                    continue
                if isinstance(error, PredicateError):
                    raise PostgresError.of(error) from None
                raise

    def _perform(self, run: StatementRun, text: str, parameters: Parameters, catalog: Catalog) -> Any:
        translated, source, values = self._dialect.bind(text, parameters, catalog)
        needs_refresh = translated.needs_refresh or translated.calls_source
        if needs_refresh and translated.kind != "ddl" and not translated.is_current(run.catalog()):
            raise TableChangedError
        run.planned_for, run.text = translated.used, text
        return presented(self._executor.perform(run, source, values), translated)

    def _write_many(self, run: StatementRun, text: str, sets: list[Parameters], catalog: Catalog) -> int:
        bound = [self._dialect.bind(text, each, catalog) for each in sets]
        translated = bound[0].translated if bound else self._dialect.translate(text, (), catalog)
        run.planned_for, run.text = translated.used, text
        # Values of other types can need another translation, and so another request.
        batches = [(each, [x.values for x in group]) for each, group in groupby(bound, lambda x: x.source)]
        if len(batches) <= 1:
            return self._executor.perform_many(run, *(batches[0] if batches else (translated.source, [])))
        transaction, name = run.dispatcher, f"batch {id(run)}"
        if not isinstance(transaction, TransactionDispatcher):
            raise StatementError("a pinned snapshot cannot be written; run the statement on the store")
        transaction.savepoint("savepoint", name)()
        try:
            return sum(self._executor.perform_many(run, *each) for each in batches)
        except BaseException:
            if transaction.can_continue:
                transaction.savepoint("rollback to", name)()
            raise
        finally:
            if transaction.can_continue:
                transaction.savepoint("release", name)()


class _TranslatedHandle(_Handle[Any]):
    """A translation that was started outside a transaction. `restart` queues the statement again."""

    __slots__ = ("_dispatcher", "_is_cancelled", "_restart", "_restarted", "_started", "_translated")

    def __init__(
        self, dispatcher: Dispatcher, started: Any, translated: Translated, restart: Callable[[], Any]
    ) -> None:
        self._dispatcher, self._translated, self._restart = dispatcher, translated, restart
        self._started = started
        self._restarted: Any = None
        self._is_cancelled = False

    def driven(self) -> StatementHandle:
        """Return a handle that proceeds without a waiter, as a write must."""
        done: Future[Any] = Future()
        done.set_running_or_notify_cancel()
        self._dispatcher.unread.watch(done)
        _drive(self._steps(), done)
        run = StatementRun(self._dispatcher, 0.0)
        run.track(self)
        return StatementHandle(run, done)

    def _first_attempt(self) -> Promise[Any] | None:
        return self._started._first_attempt() if type(self._started) is QueryHandle else None

    def _peek(self) -> Any:
        if type(self._started) is not QueryHandle or self._restarted is not None:
            return PENDING
        try:
            answer = self._started._peek()
        except PredicateError, TableChangedError:
            return PENDING  # `_steps` meets it again.
        return answer if answer is PENDING else presented(answer, self._translated)

    def _steps(self) -> Steps[Any]:
        if self._restarted is None:
            try:
                result = yield from self._started._steps()
            except PredicateError as error:
                raise PostgresError.of(error) from None
            except TableChangedError:
                if self._is_cancelled:
                    raise
                self._restarted = self._restarted or self._restart()
            else:
                if isinstance(self._started, WriteHandle):
                    result = self._started._checked(result, True)
                return presented(result, self._translated)
        return (yield from self._restarted._steps())

    def done(self) -> bool:
        return bool((self._restarted or self._started).done())

    def cancel(self) -> None:
        """Cancel the statement, unless it has completed or its write has been sent."""
        self._is_cancelled = True
        (self._restarted or self._started).cancel()

    def _abandon(self) -> None:
        (self._restarted or self._started)._abandon()

    def _name(self) -> str:
        return "the statement"


def _drive(steps: Steps[Any], done: Future[Any], _: object = None) -> None:
    """Run steps without a waiter, and pass on their outcome."""
    try:
        while (awaited := next(steps)).done():
            pass
    except StopIteration as stop:
        done.set_result(stop.value)
    except Exception as error:  # noqa: BLE001  # The waiter receives it.
        done.set_exception(error)
    else:
        awaited.add_done_callback(partial(_drive, steps, done))
