"""Translates a session's statements, and runs them through its `Executor`.

A translation runs only on the definitions that it was made for. If one of them has changed, the attempt has
no effect, and the statement is translated again.
"""

import re
import weakref
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from itertools import count, groupby
from operator import attrgetter
from threading import get_ident
from typing import TYPE_CHECKING, Any, NamedTuple

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import RESENDS_MAX, Catalog
from crescando.client.execution.handles import WriteHandle, _Handle
from crescando.client.execution.outages import confirming
from crescando.client.execution.params import copied
from crescando.client.futures.waiting import DefaultTimeout
from crescando.client.locks.deadlocks import for_caller
from crescando.common.lazy import lazy_import
from crescando.common.signals import refuse_blocking
from crescando.errors import (
    PostgresError,
    PredicateError,
    StatementError,
    TableChangedError,
)
from crescando.expressions.binder.template import Params
from crescando.locking.queues import Wait
from crescando.query.execute.plans import PlanContext
from crescando.query.execute.running import COMPLETED, PlannedFor, StatementHandle, StatementRun, verified
from crescando.query.executor import Executor
from crescando.query.postgres.clocks import Clocks, SetClock, parse_setting
from crescando.query.postgres.parameters import Explain, Parameters
from crescando.query.postgres.quotes import requoted
from crescando.query.postgres.repeated import Repeated, key_of, may_repeat, takes_values
from crescando.query.postgres.results import presented
from crescando.query.postgres.timeouts import (
    STATEMENT_TIMEOUT,
    TIMEOUTS,
    StatementTimer,
    TimedHandle,
    timeout_of,
)
from crescando.query.runner.blocking import UnbatchableError, refuse_non_query
from crescando.query.runner.plan_cache import CACHED_LENGTH_MAX
from crescando.query.runner.submitting import Submission
from crescando.query.visible_schemas import VisibleSchemas
from crescando.schema import TableSchema
from crescando.sql.bound import Source, parsed_from
from crescando.sql.clock import CLOCK, Clock
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.parser.control import Control, parse_control
from crescando.sql.postgres.fields import oid_of
from crescando.sql.postgres.statements import Translated
from crescando.sql.postgres.translator import PostgresTranslator
from crescando.sql.postgres.types import data_type_of
from crescando.sql.search_path import TEMPORARY

if TYPE_CHECKING:
    from crescando.query.describe import ParameterTypes, given_types
    from crescando.query.description import Description
    from crescando.query.postgres.errors import classified
    from crescando.query.postgres.handles import Answered, SentWrite, Submitted, TranslatedHandle, driven
    from crescando.query.postgres.in_transaction import TransactionStatement
    from crescando.query.postgres.markers import Numbered, numbered
    from crescando.query.postgres.settings import Setting
    from crescando.sql.postgres.diagnosis import Diagnosis
else:
    lazy_import(globals(), "crescando.query.describe", "given_types")
    lazy_import(globals(), "crescando.query.description", "Description")
    lazy_import(globals(), "crescando.query.postgres.errors", "classified")
    lazy_import(
        globals(),
        "crescando.query.postgres.handles",
        "Answered",
        "SentWrite",
        "Submitted",
        "TranslatedHandle",
        "driven",
    )
    lazy_import(globals(), "crescando.query.postgres.in_transaction", "TransactionStatement")
    lazy_import(globals(), "crescando.query.postgres.markers", "numbered")
    lazy_import(globals(), "crescando.query.postgres.settings", "Setting")
    lazy_import(globals(), "crescando.sql.postgres.diagnosis", "Diagnosis")

_TEMPORARY = re.compile(r"\b(?:temp|temporary|pg_temp)\b")
_TRANSLATED = ("SELECT ", "INSERT ", "UPDATE ", "DELETE ", "select ", "insert ", "update ", "delete ")
_COMMANDS = frozenset(
    ("abort", "begin", "commit", "end", "release", "reset", "rollback", "savepoint", "set", "show", "start")
)
_ALTERNATIVES = {
    "COPY": "Use crescando load or crescando export.",
    "SHOW": "To list the tables, use store.tables(), or .tables in the shell.",
}


def command_of(text: str) -> Control | SetClock | Setting | None:
    """Return a parsed command, or None for a statement to translate."""
    if not isinstance(text, str):
        raise StatementError(f"a statement must be a str, not {type(text).__name__}")
    if text.startswith(_TRANSLATED):
        return None
    first = next(scan(text, POSTGRES), None)
    if first is None or first.kind != "word" or first.value not in _COMMANDS:
        return None
    if first.value == "show":
        return Setting.parse(text)
    return parse_control(text) or parse_setting(text) or Setting.parse(text)


def _may_create_temporary(text: str) -> bool:
    return "temp" in (lower := text.lower()) and _TEMPORARY.search(lower) is not None


class _Bound(NamedTuple):
    """A translation with the statement and values for one set of parameters."""

    translated: Translated
    source: Source
    values: Any


def _bound(translated: Translated, parameters: Parameters, explain: Explain) -> _Bound:
    values = parameters.read_as(translated.parameter_oids, explain)
    return _Bound(translated, translated.source_for(values), translated.bind(values))


def _batches(
    translated: Translated, sets: Sequence[Parameters], explain: Explain
) -> list[tuple[Source, list[Any]]]:
    """Return the statements for sets of parameters of the same types, each with the values that it takes."""
    if takes_values(translated, sets[0]):
        return [(translated.source, [each.values for each in sets])]
    bound = (_bound(translated, each, explain) for each in sets)
    return [(source, [x.values for x in group]) for source, group in groupby(bound, attrgetter("source"))]


class _Translations:
    """The caches that a session shares with its subsessions and transactions."""

    def __init__(self) -> None:
        self._translator, self._visible = PostgresTranslator(), VisibleSchemas()
        self.clocks = Clocks()
        self.has_timeouts = False
        """Whether any session has set a timeout. Until then, statements skip the lookup."""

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
            hint = _ALTERNATIVES.get(translated.tag, "")
            raise PostgresError("0A000", f"{translated.tag} is not supported by Session.sql", hint=hint)
        return _bound(translated, parameters, partial(self.explain, text, parameters.oids, catalog))

    def explain(
        self, text: str, oids: Sequence[int], catalog: Catalog, error: PostgresError, index: int
    ) -> None:
        """Name an invalid parameter in its error, and the column that it is assigned to."""
        Diagnosis(numbered(text).text, self._visible.of(catalog), oids).explain_parameter(error, index)


class PostgresExecutor:
    """Executes the SQL of a session, a transaction or a pinned snapshot."""

    def __init__(self, executor: Executor) -> None:
        self._executor, self._plans, self._submitter = executor, executor.plans, executor.submitter
        self._queue, self._control = executor.queue, executor.control
        dispatcher = self._control.dispatcher
        self._home, self._lock_use = dispatcher.home, dispatcher.root.lock_use
        shared = dispatcher.root.shared
        self._translations: _Translations = shared.get("postgres") or shared.setdefault(
            "postgres", _Translations()
        )
        self._latest: weakref.ref[TransactionStatement] | None = None
        """The previous statement, if a transaction has started it without the worker."""

    def _keep_order(self) -> None:
        """Prevent the next statement from overtaking another attempt of the previous one."""
        if (latest := self._latest) is not None:
            if (handle := latest()) is not None:
                handle.keep_place()
            self._latest = None

    @property
    def clock(self) -> Clock:
        """The time zone and the search path that the next statement would see."""
        return self._translations.clocks.of(self._control.dispatcher)

    def _clock(self, text: str) -> Clock:
        clocks, dispatcher = self._translations.clocks, self._control.dispatcher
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
        """Execute a statement; see `Session.sql`. `StatementRun` describes the options."""
        self._keep_order()
        try:
            if (use := self._lock_use) is not None and (use.blocks or use.attempts):
                awaits_caller = partial(self._awaits_thread, get_ident(), timeout_s)
                return for_caller(awaits_caller, self._run, text, params, timeout_s, may_stream, may_write)
            return self._run(text, params, timeout_s, may_stream, may_write)
        except PostgresError as error:
            raise self._classified(error, text) from None

    def _awaits_thread(self, thread: int, timeout_s: float | None, wait: Wait) -> bool:
        """See `RUNNING.awaits_caller`. A program may wait for its other connection to provoke a timeout."""
        if (use := self._lock_use) is None:
            return False
        dispatcher = self._control.dispatcher
        is_patient = timeout_s is None and type(dispatcher.timeout_s) is DefaultTimeout
        if is_patient and not any(timeout_of(dispatcher, each) for each in TIMEOUTS):
            return use.awaits_thread(thread, wait) or use.awaits_only_thread(thread, wait)
        return use.awaits_thread(thread, wait)

    def _run(
        self, text: str, params: Params, timeout_s: float | None, may_stream: bool, may_write: bool
    ) -> Any:
        if (command := command_of(text)) is not None and not may_write:
            refuse_non_query()
        if isinstance(command, Control):
            if command.constraints:  # They are looked up on the search path.
                return self._clock(text).run(self._control.run, command, params, timeout_s)
            return self._control.run(command, params, timeout_s)
        if isinstance(command, SetClock):
            return self._translations.clocks.apply(self._control.dispatcher, command)
        if command is not None:
            return self._apply(command)
        parameters = Parameters.of(text := requoted(text), params)
        if timeout_s is None and (known := self._repeated(text, parameters)) is not None:
            refuse_blocking()
            with suppress(StatementError):
                if (answer := known.answer_now(self._home, parameters)) is not None:
                    return answer
        run = self._executor.new_run(timeout_s)
        run.may_stream, run.may_write, run.is_blocking = may_stream, may_write, True
        perform = partial(self._perform, run, text, parameters)
        translating = self._timed if self._translations.has_timeouts else self._translating
        return self._clock(text).run(self._queue.blocking, run, partial(translating, run, text, perform))

    def _timed[T](self, run: StatementRun, text: str, action: Callable[[Catalog], T]) -> T:
        """Like `_translating`, under the ``statement_timeout``."""
        seconds = timeout_of(run.dispatcher, STATEMENT_TIMEOUT)
        with StatementTimer(run.dispatcher, seconds, run.cancel) if seconds else nullcontext():
            return self._translating(run, text, action)

    def run_many(self, text: str, params_list: Iterable[Params], timeout_s: float | None) -> int:
        """Execute a write for each set of parameters, atomically; see `Session.sql_many`."""
        self._keep_order()
        with self._classifying(text):
            command_of(text)
            sets = Parameters.of_sets(text := requoted(text), list(params_list))
            n_affected: int = for_caller(
                partial(self._awaits_thread, get_ident(), timeout_s),
                self._clock(text).run,
                self._control.in_transaction,
                timeout_s,
                lambda run: self._timed(run, text, partial(self._write_many, run, text, sets)),
            )
            return n_affected

    def submit(
        self, text: str, params: Params, planned_for: PlannedFor | None = None, *, is_timed: bool = False
    ) -> Any:
        """Start a statement and return its handle; see `Session.sql_nowait`."""
        if self._latest is not None:
            self._keep_order()
        try:
            if (command := command_of(text)) is not None:
                return self._submit_command(command, text, params)
            dispatcher = self._control.dispatcher
            may_time = self._translations.has_timeouts and not is_timed
            if may_time and (seconds := timeout_of(dispatcher, STATEMENT_TIMEOUT)):
                return TimedHandle(dispatcher, seconds, self.submit(text, params, planned_for, is_timed=True))
            parameters = Parameters.of(text := requoted(text), params)
            if planned_for is None and (known := self._repeated(text, parameters)) is not None:
                try:
                    if known.takes_values and not known.plan.reads_clock:
                        clock, started = known.clock, known.start(dispatcher, parameters)
                    elif (answer := known.answer_now(dispatcher, parameters)) is not None:
                        return Answered(dispatcher, answer)
                    else:
                        clock = known.clock.started()
                        started = clock.run(known.start, dispatcher, parameters)
                except StatementError:
                    started = None  # The long way checks the catalog, and quotes the statement.
                if started is not None:
                    statement = Submitted(dispatcher, text, parameters, None, clock)
                    return self._follow(statement, known.translated, started)
            clock = self._clock(text)
            return clock.run(self._submit, Submitted(dispatcher, text, parameters, planned_for, clock))
        except PostgresError as error:
            raise self._classified(error, text) from None

    def _submit_command(self, command: Control | SetClock | Setting, text: str, params: Params) -> Any:
        if isinstance(command, Control):
            if command.constraints:
                return self._clock(text).run(self._control.submit, command, params)
            return self._control.submit(command, params)
        if isinstance(command, SetClock):
            self._translations.clocks.apply(self._control.dispatcher, command)
        elif (shown := self._apply(command)) is not None:
            return Answered(self._control.dispatcher, shown)
        return StatementHandle(StatementRun(self._control.dispatcher, 0.0), COMPLETED)

    def _apply(self, command: Setting) -> Answer | None:
        self._translations.has_timeouts |= command.timeout is not None
        return command.apply(self._control.dispatcher)

    def _repeated(self, text: str, parameters: Parameters) -> Repeated | None:
        """Return the plan of a statement's latest execution, if that holds and nothing must run before."""
        dispatcher = self._control.dispatcher
        known: Repeated | None = self._plans.cached(key_of(text, parameters))
        if known is None or dispatcher is not self._home or self._queue.queued:
            return None
        is_current = known.catalog is dispatcher.catalog()
        return known if is_current and known.clock is self._translations.clocks.of(dispatcher) else None

    def _remember(self, text: str, parameters: Parameters, translated: Translated, catalog: Catalog) -> None:
        """Keep the plan of a statement that has just started outside a transaction, if it `may_repeat`."""
        if not (parameters.oids and may_repeat(translated)) or self._repeated(text, parameters):
            return
        plan, clock = (
            self._plans.kept_plan(translated.source, catalog),
            self._translations.clocks.of(self._home),
        )
        _, zone, _, path = CLOCK.get()
        if plan is not None and plan.is_immediate and (clock.zone, clock.path) == (zone, path):
            known = Repeated(translated, plan, catalog, clock, takes_values(translated, parameters))
            self._plans.cache(key_of(text, parameters), known, text)

    def _submit(self, statement: Submitted) -> Any:
        dispatcher = statement.dispatcher
        is_home = dispatcher.home is dispatcher
        if (is_home or dispatcher.is_transaction) and (started := self._start_at_once(statement)) is not None:
            return started
        if not is_home:
            return self._enqueue(statement)
        start = partial(self._start, statement)
        return self._queue.defer(
            dispatcher, lambda run: self._translating(run, statement.text, partial(start, run))
        )

    def _start_at_once(self, statement: Submitted) -> Any:
        """Start a statement without the worker and return its handle, or None if it needs that."""
        dispatcher = statement.dispatcher
        if self._queue.queued or len(statement.text) > CACHED_LENGTH_MAX:
            return None
        try:
            translated, source, values = self._bind(statement, catalog := dispatcher.catalog())
            if dispatcher.is_transaction and (translated.needs_refresh or translated.calls_source):
                return None
            submission = Submission(dispatcher, source, copied(values), translated.used, may_skip_log=True)
            started = self._submitter.start(submission)
        except StatementError:
            return None  # Only a worker can wait for the current catalog, which decides whether it stands.
        if started is None:
            return None
        if type(started) is Answer:
            started = Answered(self._home, started)
        if not dispatcher.is_transaction:
            self._remember(statement.text, statement.parameters, translated, catalog)
            return self._follow(statement, translated, started)
        complete = partial(self._complete, statement)
        handle = TransactionStatement.of(self._queue, statement, translated, started, complete)
        self._latest = weakref.ref(handle)
        return handle

    def _bind(self, statement: Submitted, catalog: Catalog) -> _Bound:
        return self._translations.bind(
            statement.text, statement.parameters, verified(catalog, statement.planned_for)
        )

    def _enqueue(self, statement: Submitted) -> StatementHandle:
        """Queue a statement, which the worker then completes."""
        return self._queue.defer(statement.dispatcher, partial(self._complete, statement))

    def _complete(self, statement: Submitted, run: StatementRun) -> Any:
        def perform(catalog: Catalog) -> Any:
            catalog = verified(catalog, statement.planned_for)
            return self._perform(run, statement.text, statement.parameters, catalog)

        return self._translating(run, statement.text, perform)

    def _start(self, statement: Submitted, run: StatementRun, catalog: Catalog) -> Any:
        translated, source, values = self._bind(statement, catalog)
        run.planned_for, run.text = translated.used, statement.text
        started = self._submitter.start_queued(
            run, Submission(run.dispatcher, source, copied(values), translated.used)
        )
        return run.track(self._follow(statement, translated, started))

    def _follow(self, statement: Submitted, translated: Translated, started: Any) -> Any:
        """Return the result or the handle of a statement."""
        if isinstance(started, WriteHandle) and (sent := started._first_attempt()) is not None:
            sending = SentWrite(statement.dispatcher, started, translated, statement, self._enqueue, sent)
            sent.add_done_callback(sending)
            return sending
        if not isinstance(started, _Handle):
            return presented(started, translated)
        handle = TranslatedHandle(statement.dispatcher, started, translated, statement, self._enqueue)
        return driven(handle) if translated.is_write else handle

    def describe(self, text: str, given: ParameterTypes | None) -> Description:
        """Describe a statement; see `Session.describe`."""
        with self._classifying(text):
            return self._describe(text, given)

    def _describe(self, text: str, given: ParameterTypes | None) -> Description:
        self._control.dispatcher.check_usable()
        if (command := command_of(text)) is not None:
            return Description((), command.columns if isinstance(command, Setting) else ())
        statement = numbered(text := requoted(text))
        numbers = (int(each.value[:9]) for each in scan(statement.text, POSTGRES) if each.kind == "parameter")
        keys: Sequence[int | str] = statement.names or range(max(numbers, default=0))
        known = {keys.index(key): kind for key, kind in given_types(keys, given).items()}
        n_known = max(known, default=-1) + 1
        declared = [oid_of(known[n]) if n in known else 0 for n in range(n_known)]
        with self._control.dispatcher.on_cached_catalog():
            catalog = self._executor.catalog()
            translated = self._clock(text).run(
                self._translations.translate_without_values, text, declared, catalog
            )
        types = [known.get(n) or data_type_of(oid) for n, oid in enumerate(translated.parameter_oids)]
        stored = self._executor.describe(translated.source, types)
        columns = zip(stored.columns if translated.outputs else (), translated.outputs, strict=True)
        return Description(stored.parameters, tuple(replace(x, name=y.name) for x, y in columns))

    def define_view(self, text: str) -> TableSchema:
        """Return the entry that a CREATE VIEW would add, without adding it."""
        from crescando.query.ddl.statements import view_of

        run = self._executor.new_run(None)

        def define(catalog: Catalog) -> TableSchema:
            translated = self._translations.translate(text, (), catalog)
            return view_of(PlanContext(run.dispatcher.home, parsed_from(translated.source), catalog))

        view: TableSchema = self._clock(text).run(self._translating, run, text, define)
        return view

    def _translating[T](self, run: StatementRun, text: str, action: Callable[[Catalog], T]) -> T:
        """Apply `action` to the catalog, and again if it failed without effect on an outdated one."""
        catalog = run.dispatcher.catalog()
        try:
            return action(catalog)
        except StatementError as error:
            self._raise_unless_outdated(run, text, error, catalog, is_last=False)
        attempts = count(1)
        with run.turn() as turn:
            while True:
                catalog = run.dispatcher.catalog()
                try:
                    return action(catalog)
                except StatementError as error:
                    is_last = next(attempts) == RESENDS_MAX
                    self._raise_unless_outdated(run, text, error, catalog, is_last=is_last)
                turn.take(run.planned_for or ())

    def _raise_unless_outdated(
        self, run: StatementRun, text: str, error: StatementError, catalog: Catalog, *, is_last: bool
    ) -> None:
        """Raise the error of an attempt, unless the next one may succeed with a newer catalog."""
        if isinstance(error, UnbatchableError):
            raise error
        with confirming(error):
            run.catalog()
        if not (is_last or error._is_confirmed) and run.dispatcher.catalog() != catalog:
            return
        if isinstance(error, PredicateError | PostgresError):
            raise self._classified(error, text) from None
        raise error

    def _classified(self, error: PostgresError | PredicateError, text: str) -> PostgresError:
        catalog = self._executor.catalog() if error.sqlstate == "42P01" else {}
        return classified(error, text, (name for name, each in catalog.items() if each.is_listed))

    @contextmanager
    def _classifying(self, text: str) -> Iterator[None]:
        """Classify the errors of a block. `run` and `submit` avoid its cost."""
        try:
            yield
        except (PostgresError, PredicateError) as error:
            raise self._classified(error, text) from None

    def _perform(self, run: StatementRun, text: str, parameters: Parameters, catalog: Catalog) -> Any:
        translated, source, values = self._translations.bind(text, parameters, catalog)
        needs_refresh = translated.needs_refresh or translated.calls_source
        if needs_refresh and translated.kind != "ddl" and not translated.is_current(run.catalog()):
            raise TableChangedError
        run.planned_for, run.text = translated.used, text
        result = self._executor.perform(run, source, values)
        if run.dispatcher is self._home and self._home.has_replica and not translated.is_write:
            self._remember(text, parameters, translated, catalog)
        return presented(result, translated)

    def _write_many(self, run: StatementRun, text: str, sets: list[Parameters], catalog: Catalog) -> int:
        from crescando.client.transactions.dispatcher import TransactionDispatcher

        # Values of other types can need another translation, and so another request.
        batches: list[tuple[Source, list[Any]]] = []
        translated = None if sets else self._translations.translate_without_values(text, (), catalog)
        for _, (first, *others) in groupby(sets, attrgetter("oids", "are_named")):
            translated = self._translations.bind(text, first, catalog).translated
            explain = partial(self._translations.explain, text, first.oids, catalog)
            batches += _batches(translated, [first, *others], explain)
        assert translated is not None
        run.planned_for, run.text = translated.used, text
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
