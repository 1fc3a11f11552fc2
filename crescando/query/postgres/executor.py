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

from msgspec import Struct
from msgspec.structs import replace

from crescando.client.execution.dispatcher import RESENDS_MAX, Catalog
from crescando.client.execution.handles import _Handle
from crescando.client.execution.outages import confirming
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
from crescando.query.execute.plans import PlanContext, SqlPlan
from crescando.query.execute.running import COMPLETED, PlannedFor, StatementHandle, StatementRun, verified
from crescando.query.executor import (
    CACHED_LENGTH_MAX,
    Executor,
    UnbatchableError,
    kept_plan,
    refuse_non_query,
)
from crescando.query.postgres.clocks import Clocks, SetClock, parse_setting
from crescando.query.postgres.handles import Submitted, TranslatedHandle, driven
from crescando.query.postgres.markers import Numbered, numbered
from crescando.query.postgres.parameters import Parameters
from crescando.query.postgres.results import presented
from crescando.schema import TableSchema
from crescando.sql.bound import Source, parsed_from
from crescando.sql.clock import Clock
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.parser.control import Control, parse_control
from crescando.sql.parser.reuse import REUSE
from crescando.sql.postgres import inputs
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


class _Repeated(Struct):
    """The entry of the statement cache for a text with the types of its parameters.

    It holds for one `catalog`, and for the settings of one session's `clock`. If it `takes_values`, the plan
    runs with the caller's parameters as they are.
    """

    translated: Translated
    plan: SqlPlan
    catalog: Catalog
    clock: Clock
    takes_values: bool


def _values_for(translated: Translated, parameters: Parameters) -> Any:
    return translated.bind(parameters.read_as(translated.parameter_oids))


class _Dialect:
    """The caches that a session shares with its subsessions and transactions."""

    def __init__(self) -> None:
        self._translator, self._visible = PostgresTranslator(), VisibleSchemas()
        self.clocks = Clocks()

    def translate(self, text: str, oids: Sequence[int], catalog: Catalog) -> Translated:
        return self._translator.translate(text, self._visible.of(catalog), oids)

    def translate_numbered(self, statement: Numbered, oids: Sequence[int], catalog: Catalog) -> Translated:
        try:
            return self.translate(statement.text, oids, catalog)
        except PostgresError as error:
            statement.locate(error)
            raise

    def translate_without_values(self, text: str, oids: Sequence[int], catalog: Catalog) -> Translated:
        """Take ``?`` and ``:name`` for parameters only if the statement is invalid otherwise."""
        try:
            return self.translate(text, oids, catalog)
        except PostgresError as error:
            if error.sqlstate != "42601" or not (statement := numbered(text)).shifts:
                raise
        return self.translate_numbered(statement, oids, catalog)

    def bind(self, text: str, parameters: Parameters, catalog: Catalog) -> _Bound:
        if n_values := len(parameters.values):
            statement = numbered(text)
            statement.check_values(n_values, are_named=parameters.are_named)
            translated = self.translate_numbered(statement, parameters.oids, catalog)
        else:
            translated = self.translate_without_values(text, (), catalog)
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
        perform = partial(self._perform, run, text, Parameters.of(text, params))
        return self._clock(text).run(self._executor.blocking, run, partial(self._translating, run, perform))

    def run_many(self, text: str, params_list: Iterable[Params], timeout_s: float | None) -> int:
        """Execute a write for each set of parameters, atomically; see `Session.sql_many`."""
        command_of(text)
        sets = [Parameters.of(text, each) for each in params_list]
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
        parameters = Parameters.of(text, params)
        if planned_for is None and (started := self._submit_again(text, parameters)) is not None:
            return started
        clock = self._clock(text)
        return clock.run(self._submit, Submitted(executor.dispatcher, text, parameters, planned_for, clock))

    def _submit_again(self, text: str, parameters: Parameters) -> Any:
        """Start a statement with the plan of its latest execution; return None if that does not hold."""
        executor, dispatcher = self._executor, self._executor.dispatcher
        known: _Repeated | None = executor.cached((_Repeated, text, parameters.oids, parameters.are_named))
        if known is None or dispatcher.home is not dispatcher or not executor.is_idle:
            return None
        if known.catalog is not dispatcher.catalog() or known.clock is not self._dialect.clocks.of(
            dispatcher
        ):
            return None
        translated, values, clock = known.translated, parameters.values, known.clock.started()
        try:
            if not known.takes_values:
                values = tuple(clock.run(_values_for, translated, parameters))
            started = clock.run(known.plan.submit_atomic, dispatcher, values)
        except StatementError:
            return None  # The long way checks the catalog, and quotes the statement.
        statement = Submitted(dispatcher, text, parameters, None, clock)
        return None if started is None else self._follow(statement, translated, started)

    def _remember(self, statement: Submitted, translated: Translated, catalog: Catalog) -> None:
        """Keep the plan of a statement that has just been sent, if it suits all values of its parameters."""
        source, oids = translated.source, statement.parameters.oids
        if not oids or translated.specialized or translated.unused or translated.plugin_types:
            return
        if (plan := kept_plan(source, catalog, statement.dispatcher)) is not None and plan.is_immediate:
            pairs = zip(oids, translated.parameter_oids, strict=True)
            takes_values = translated.is_direct and all(given or oid in inputs.PLAIN for given, oid in pairs)
            clock = self._dialect.clocks.of(statement.dispatcher)
            if (clock.zone, clock.path) == (statement.clock.zone, statement.clock.path):
                known = _Repeated(translated, plan, catalog, clock, takes_values)
                self._executor.cache((_Repeated, statement.text, oids, statement.parameters.are_named), known)

    def _submit(self, statement: Submitted) -> Any:
        executor, dispatcher = self._executor, statement.dispatcher
        if dispatcher.home is not dispatcher:
            return self._enqueue(statement)
        if executor.is_idle and len(statement.text) <= CACHED_LENGTH_MAX:
            try:
                translated, source, values = self._bind(statement, catalog := dispatcher.catalog())
                started = executor.submit(source, values, translated.used, or_enqueue=False)
                if started is not None:
                    self._remember(statement, translated, catalog)
                    return self._follow(statement, translated, started)
            except StatementError:
                pass  # Only a worker can wait for the current catalog, which decides whether an error stands.
        start = partial(self._start, statement)
        return executor.enqueue(dispatcher, lambda run: self._translating(run, partial(start, run)))

    def _bind(self, statement: Submitted, catalog: Catalog) -> _Bound:
        return self._dialect.bind(
            statement.text, statement.parameters, verified(catalog, statement.planned_for)
        )

    def _enqueue(self, statement: Submitted) -> StatementHandle:
        """Queue a statement, which the worker then completes."""

        def complete(run: StatementRun, catalog: Catalog) -> Any:
            catalog = verified(catalog, statement.planned_for)
            return self._perform(run, statement.text, statement.parameters, catalog)

        return self._executor.enqueue(
            statement.dispatcher, lambda run: self._translating(run, partial(complete, run))
        )

    def _start(self, statement: Submitted, run: StatementRun, catalog: Catalog) -> Any:
        translated, source, values = self._bind(statement, catalog)
        run.planned_for, run.text = translated.used, statement.text
        return run.track(self._follow(statement, translated, self._executor.start(run, source, values)))

    def _follow(self, statement: Submitted, translated: Translated, started: Any) -> Any:
        """Return the result or the handle of a statement."""
        if not isinstance(started, _Handle):
            return presented(started, translated)
        handle = TranslatedHandle(statement.dispatcher, started, translated, statement, self._enqueue)
        return driven(handle) if translated.is_write else handle

    def describe(self, text: str, given: ParameterTypes | None) -> Description:
        """Describe a statement; see `Session.describe`."""
        self._executor.dispatcher.check_usable()
        if isinstance(command := command_of(text), str) and REUSE in command.lower():
            return self._executor.describe(command, given)
        if command is not None:
            return Description((), ())
        statement = numbered(text)
        numbers = (int(each.value[:9]) for each in scan(statement.text, POSTGRES) if each.kind == "parameter")
        keys: Sequence[int | str] = statement.names or range(max(numbers, default=0))
        known = {keys.index(key): kind for key, kind in given_types(keys, given).items()}
        n_known = max(known, default=-1) + 1
        declared = [oid_of(known[n]) if n in known else 0 for n in range(n_known)]
        with self._executor.dispatcher.on_cached_catalog():
            catalog = self._executor.catalog()
            translated = self._clock(text).run(
                self._dialect.translate_without_values, text, declared, catalog
            )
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
        translated = (
            bound[0].translated if bound else self._dialect.translate_without_values(text, (), catalog)
        )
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
