"""The simple, extended and COPY sub-protocols.

The statements of one Query message, or before one Sync, form an implicit transaction. The store runs a lone
write much faster than a transaction, and retries it after a conflict. So the Execute of a write is deferred
until the next message shows whether it is the last before Sync, and so is the end of its COPY.

The unnamed statement is planned for the cached schemas, and only running it reveals another server's DDL. So
the Describe of its portal is answered after the Execute that follows, which saves a lookup of the schemas.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache, partial
from math import inf
from time import perf_counter, time
from types import NoneType
from typing import Any

from msgspec.structs import replace

import crescando
from crescando import Answer
from crescando.client.memory.pool import POOL, bytes_of
from crescando.sql.parser.control import Control
from crescando.sql.parser.copy import Copy
from crescando.sql.scripts import ScriptStatement, located_statements
from crescando_postgres import messages
from crescando_postgres.access.roles import roles_of
from crescando_postgres.activity.backends import Backend
from crescando_postgres.activity.statements import Login
from crescando_postgres.copy import CopyIn, CopyOut
from crescando_postgres.errors import PgError, from_exception, localize, within
from crescando_postgres.keepalives import TCP_SETTINGS, enable_keepalives
from crescando_postgres.output import CHUNK_BYTES, Output
from crescando_postgres.session.commands import Fetch
from crescando_postgres.session.executor import Executor, lone_statement
from crescando_postgres.session.parameters import parameters_of
from crescando_postgres.session.pipelines import Message, Pipeline
from crescando_postgres.session.planner import SHORT_LENGTH, Shared
from crescando_postgres.session.settings import REPORTED, Settings, State
from crescando_postgres.session.statements import Fields, Plan, Portal, Result, Rows, cannot_run, complete
from crescando_postgres.session.timeouts import SessionTimeouts
from crescando_postgres.types import data_rows, data_rows_of
from crescando_postgres.types.rows import row_bytes
from crescando_postgres.types.styles import Styles, styled, styles_of

FIRST_SLICE_ROWS, SLICE_ROWS_MAX, SLICE_BYTES = 128, 8192, 256 * 1024
"""Rows are encoded in slices, whose number of rows adapts so that each has about `SLICE_BYTES`."""

_COPY_KINDS = (messages.COPY_DATA, messages.COPY_DONE, messages.COPY_FAIL)


@lru_cache(maxsize=1024, typed=True)  # The fields of a query without columns equal those of a command.
def _row_description(fields: Fields, formats: tuple[int, ...]) -> bytes:
    if not fields:
        return messages.NO_DATA
    return messages.row_description(fields, messages.expand_formats(formats, len(fields)))


_cached_parse = lru_cache(maxsize=1024)(messages.parse_parse)


class Session:
    """Serves the messages of one authenticated client, one at a time. For the later ones, see `Pipeline`."""

    def __init__(
        self,
        store: crescando.Session,
        output: Output,
        parameters: Mapping[str, str],
        login: int,
        is_read_only: bool,
        shared: Shared,
        received: Callable[[], Iterator[Message]] = lambda: iter(()),
        can_receive: Callable[[], bool] = bool,
    ) -> None:
        self._store, self._output, self._parameters = store, output, parameters
        self._executor = executor = Executor(store, output, parameters["user"], login, is_read_only, shared)
        self._transaction, self._settings = executor.transaction, executor.settings
        self._interrupts, self._activity = executor.interrupts, executor.activity
        self._statistics, self._login = shared.backends.statements, Login(0, "", -1)
        self._settings.is_superuser = self._is_superuser
        self._timeouts = SessionTimeouts(self._settings, self._transaction)
        self._pipeline = Pipeline(executor, received, can_receive)
        self._tcp_values: list[str] = []
        self._reported: dict[str, str] = {}
        self._reported_state: State | None = None
        self._is_handling = self._is_extended = self._is_skipping = self._is_copy_done = False
        self._deferred: tuple[Portal, int] | None = None
        self._undescribed: Portal | None = None
        """The portal whose Describe is not answered yet."""
        self._declared: tuple[int, ...] | None = None
        """The types that Parse declared for the unnamed statement, until the client has seen the others."""
        self._script = deque[ScriptStatement]()
        """The current Query message, and its statements from the one that is running."""
        self._copy: CopyIn | None = None

    async def start(self, defaults: Mapping[str, str] | None = None, name: str = "") -> None:
        """Apply the database's defaults and the startup parameters, and report that the session is ready.

        `name` is the one by which the client has asked for the database.
        """
        of_role = self._executor.guard.connect(self._parameters.get("database", ""))
        self._settings.start(self._parameters, {**(defaults or {}), **of_role})
        path = self._settings.path.with_database_id(self._store.schemas())
        self._settings.use(path if name in ("", path.database) else replace(path, alias=name))
        self._executor.locks.database = self._settings.path.database
        self._transaction.reset()
        self._ready()

    def register(
        self, terminate: Callable[[PgError], None], cancel_with_key: Callable[[bytes], None]
    ) -> None:
        """Let other sessions see this one. They and its timeouts end it with `terminate`."""
        output, user, database = self._output, self._settings.user, self._settings.path.database
        self._login = Login(self._executor.guard.login, database, self._settings.path.database_id)
        self._activity.label = f"[{output.process_id}] {user}@{database}"
        self._executor.backends.add(
            Backend(
                output.process_id,
                self._login.role,
                database,
                _address(output, "peername"),
                _address(output, "sockname"),
                self._store,
                self._settings,
                self._executor.transaction,
                self._executor.locks,
                output,
                lambda: not self._is_handling,
                asyncio.get_running_loop(),
                self.cancel,
                cancel_with_key,
                terminate,
            )
        )
        self._timeouts.start(terminate)

    def _is_superuser(self) -> bool:
        return roles_of(self._store.schemas()).is_superuser(self._executor.guard.role)

    def cancel(self) -> None:
        """Interrupt the current statement, if there is one."""
        if self._is_handling or self._copy is not None:
            self._interrupts.interrupt("user request")

    @property
    def may_have_changed(self) -> bool:
        """Whether the client awaits the end of a request that may have had a lasting effect."""
        return self._interrupts.is_changing or self._interrupts.has_changed

    def terminate(self, farewell: PgError) -> None:
        """Fail the current statement, unless its change has been sent, and all later ones."""
        self._interrupts.terminate(farewell)

    async def close(self) -> None:
        """Discard unfinished work."""
        self._timeouts.stop()
        self._interrupts.clear()
        self._activity.end(self._settings.slow_s)
        self._activity.counts["rollback"] += bool(self._activity.transaction_s)
        for pages in self._executor.streams:
            pages.close()
        try:
            await self._abort_copy()
        finally:
            self._store.close()
            self._executor.locks.close()

    async def handle(self, kind: int, body: bytes) -> None:
        """Process one message, and report any error to the client."""
        if self._is_skipping and kind != messages.SYNC:
            return
        self._is_handling = True
        self._timeouts.idle_since_s = inf
        try:
            if self._is_copy_done and self._copy is not None:
                await self._finish_copy(self._copy, is_last=kind == messages.SYNC)
            if self._copy is not None:
                await self._copy_message(self._copy, kind, body)
                return
            if self._deferred is not None:
                deferred, self._deferred = self._deferred, None
                await self._pipeline.gather(deferred[0], kind)
                self._pipeline.before(deferred[0], [(kind, body)])
                await self._run_portal(*deferred, kind == messages.SYNC)
            if self._activity.step and kind != messages.SYNC and self._copy is None:
                self._activity.end(self._settings.slow_s)
            if self._undescribed is not None and not self._executes(kind, body, self._undescribed):
                await self._describe_without_running(self._undescribed)
            if kind == messages.QUERY:
                self._is_extended = False
                await self._query(body)
            elif kind == messages.SYNC:
                self._is_skipping = False
                if self._commit_needs_store():
                    if not self._activity.step:
                        self._activity.begin(self._activity.query, "commit")
                    await self._commit()
                self._ready()
            elif kind == messages.BIND:
                self._is_extended = True
                bind = messages.parse_bind(body)
                if self._bind_now(bind, len(body)) is None:
                    await self._bind_message(bind, len(body))
            elif kind == messages.PARSE:
                self._is_extended = True
                parse = (_cached_parse if len(body) <= SHORT_LENGTH else messages.parse_parse)(body)
                if not self._parse_now(*parse):
                    await self._parse(*parse)
            elif kind == messages.EXECUTE:
                self._is_extended = True
                name, n_rows = messages.parse_execute(body)
                portal = self._executor.portals.get(name)
                self._activity.begin(portal.plan.text)
                if self._can_run_now(name, portal, n_rows):
                    await self._pipeline.gather(portal, kind)
                    self._pipeline.before(portal)
                    await self._run_portal(portal, n_rows, True)
            elif kind == messages.DESCRIBE:
                self._is_extended = True
                await self._describe(*messages.parse_describe(body))
            else:
                await self._other_message(kind, body)
        except Exception as error:  # noqa: BLE001  # Reported, and logged if it is unexpected.
            await self._fail(error, kind)
        finally:
            self._is_handling = False
            if self._executor.streams:
                self._executor.close_unused_streams()
            if self._activity.step and self._deferred is None and self._copy is None:
                self._activity.end(self._settings.slow_s)

    @property
    def is_between_statements(self) -> bool:
        """Whether no earlier message has left work, or an error, for the next one."""
        return not (self._is_skipping or self._copy or self._deferred or self._undescribed)

    async def handle_statement(self, body: bytes, describes: bool) -> None:
        """Process Bind, an optional Describe, Execute and Sync at once, as drivers send them."""
        self._is_handling = self._is_extended = True
        self._timeouts.idle_since_s = inf
        kind, executor = messages.EXECUTE, self._executor
        try:
            bind = messages.parse_bind(body)
            portal = self._bind_now(bind, len(body))
            is_plain = portal is not None
            if portal is None:
                await self._bind_message(bind, len(body))
                portal = executor.portals.get("")
            if describes:
                self._describe_portal(portal)
            plan = portal.plan
            self._activity.begin(plan.text)
            if is_plain and plan.translated.kind != "empty" and type(plan.command) is not Copy:
                if self._settings.timeout_s:
                    self._start_timer()
                replan = None if portal.source is None else partial(self._replan, portal)
                began_s = perf_counter()
                started = executor.start(plan, portal.parameters, True, replan)
                result = portal.result = started if type(started) is Result else await started  # type: ignore[misc]
                self._statistics.record(self._login, plan, result, began_s)
                if result.indexes[FIRST_SLICE_ROWS:] or result.pages is not None:
                    await self._run_portal(portal, 0, True)
                else:
                    self._write_result(portal, result)
            elif self._can_run_now("", portal, 0) or self._deferred:
                self._deferred = None
                await self._run_portal(portal, 0, True)
            if self._copy is None and self._undescribed is None:
                kind = messages.SYNC
                if not self._transaction.is_explicit and self._commit_needs_store():
                    await self._commit()
                self._ready()
        except Exception as error:  # noqa: BLE001  # As in `handle`.
            await self._fail(error, kind)
        finally:
            self._is_handling = False
            if executor.streams:
                executor.close_unused_streams()
        if kind != messages.SYNC:
            await self.handle(messages.SYNC, b"")

    def _write_result(self, portal: Portal, result: Result) -> None:
        """Answer the Execute of a portal that has just run, and whose rows fit in one slice."""
        write, tag = self._output.write, result.tag
        if self._undescribed is not None:
            self._answer_describe()
        if indexes := result.indexes:
            portal.position = len(indexes)
            has_styles = self._settings.has_iso_intervals or self._settings.path.escapes_bytes
            # Without a command, the result is a whole answer.
            if portal.plan.command is None and not (portal.formats[1:] or has_styles):
                write(data_rows(result.rows, result.fields, portal.formats, zone=self._settings.zone))  # type: ignore[arg-type]
            else:
                write(_data_rows(result.rows, indexes, result.fields, portal.formats, self._settings))
        self._interrupts.end_statement()
        write(messages.command_complete(f"{tag} {portal.position}" if result.is_counted else tag))

    def _bind_now(self, bind: messages.Bind, size: int) -> Portal | None:
        """Bind the unnamed portal; return None without any effect if that needs `_bind_message`."""
        plan = self._executor.statements.items.get(bind.statement)
        if plan is None or bind.portal or self._transaction.is_failed:
            return None
        if type(plan.command) is not Control and not self._executor.planner.is_current(plan):
            return None
        try:
            return self._bind(bind, plan, size)
        except PgError:
            return None

    async def _bind_message(self, bind: messages.Bind, size: int) -> None:
        plan = self._executor.statements.get(bind.statement)
        self._activity.begin(plan.text, "bind")
        if self._transaction.is_failed:
            self._executor.check_not_failed(plan.text)
        if not self._executor.planner.is_current(plan):
            plan = await self._statement(bind.statement)
        try:
            self._bind(bind, plan, size)
        except PgError as error:
            if not await self._executor.planner.may_be_outdated(plan, error):
                raise
            self._bind(bind, await self._statement(bind.statement), size)
        if bind.portal:
            await self._fix_rows(self._executor.portals.get(bind.portal))

    async def _other_message(self, kind: int, body: bytes) -> None:
        if kind in _COPY_KINDS:
            return  # The remainder of a COPY that has failed.
        self._is_extended = kind != messages.FUNCTION_CALL
        if kind == messages.CLOSE:
            target, name = messages.parse_close(body)
            (self._executor.portals if target == messages.PORTAL else self._executor.statements).discard(name)
            self._output.write(messages.CLOSE_COMPLETE)
        elif kind == messages.FLUSH:
            self._output.flush()
        else:
            raise PgError("0A000", "the function call protocol is not supported")

    async def _fail(self, error: Exception, kind: int) -> None:
        report = from_exception(error)
        if report.severity == "FATAL" or self._store.is_closed:
            raise report
        self._activity.counts.update(error=1, deadlock=int(report.sqlstate == "40P01"))
        if report.position and self._script:
            report.position += self._script[0].start
        self._executor.guard.redact(report)
        schema = localize(report, self._settings.path, self._store.schemas())
        self._script.clear()
        self._pipeline.end()
        with suppress(PgError):
            self._answer_describe()
        self._interrupts.end_statement()
        await self._abort_copy()
        if self._transaction.is_explicit:
            await self._transaction.fail()
        else:
            await self._executor.end_transaction(is_commit=False)
        self._output.write(messages.error_response(report, schema=schema))
        self._is_skipping = self._is_extended and kind != messages.SYNC
        if not self._is_skipping:
            self._ready()

    def _commit_needs_store(self) -> bool:
        """End an implicit transaction that never reached the store; return True if it did."""
        transaction = self._transaction
        if (
            transaction.is_explicit
            or transaction.is_open
            or self._executor.locks.transactional
            or self._settings.path.temporary
        ):
            return not transaction.is_explicit
        transaction.reset()
        self._executor.close_portals(True)
        return False

    async def _commit(self) -> None:
        """Commit the implicit transaction."""
        self._start_timer()
        await self._executor.end_transaction(is_commit=True)

    def _ready(self) -> None:
        write, transaction = self._output.write, self._transaction
        self._pipeline.end()
        self._interrupts.clear()
        self._activity.end(self._settings.slow_s)
        if self._executor.is_in_script:
            self._executor.is_in_script = False
            self._executor.planner.parsed.clear()
        if self._settings.state is not self._reported_state:
            self._reported_state = self._settings.state
            for name in REPORTED:
                if self._reported.get(name) != (value := self._settings.get(name)):
                    self._reported[name] = value
                    write(messages.parameter_status(name, value))
            self._update_keepalives()
        self._timeouts.idle_since_s = time()
        if not transaction.is_explicit:
            write(messages.READY_IDLE)
        else:
            write(messages.READY_FAILED if transaction.is_failed else messages.READY_IN_TRANSACTION)

    def _update_keepalives(self) -> None:
        values = [self._settings.get(name) for name in TCP_SETTINGS]
        if values != self._tcp_values and (connection := self._output.transport.get_extra_info("socket")):
            self._tcp_values = values
            enable_keepalives(connection, values)

    def _start_timer(self) -> None:
        if self._settings.timeout_s:
            self._interrupts.start_timer(self._settings.timeout_s)

    # Simple queries

    async def _query(self, body: bytes) -> None:
        text = messages.parse_query(body)
        self._activity.begin(text)
        self._executor.statements.items.pop("", None)
        statements = _split(text) if len(text) <= SHORT_LENGTH else await asyncio.to_thread(_split, text)
        if not statements:
            self._output.write(messages.EMPTY_QUERY_RESPONSE)
            await self._complete("", is_last=True)
        if len(statements) > 1:
            self._executor.is_in_script = True
            await self._executor.planner.check_syntax(text, statements)
        self._script += statements
        await self._run_script()

    async def _run_script(self) -> None:
        executor, script = self._executor, self._script
        while script:
            text, is_last = script[0].text, len(script) == 1
            if self._transaction.is_failed:
                executor.check_not_failed(text)
            if self._settings.timeout_s:
                self._start_timer()
            began_s = perf_counter()
            plan = executor.planner.translate_now(text) or await executor.plan_alone(text)
            if type(plan.command) is Copy:
                tag = await self._start_copy(plan.text, plan.command, is_last)
                if self._copy is not None:
                    return
            else:
                started = executor.start(plan, (), is_last)
                result = started if isinstance(started, Result) else await started
                self._statistics.record(self._login, plan, result, began_s)
                n_rows = 0
                if result.fields:
                    formats = (1,) if result.is_binary else ()
                    self._output.write(_row_description(result.fields, formats))
                    if result.pages is not None:
                        n_rows = await self._send_pages(plan, result, result.indexes, formats)
                    else:
                        n_rows = len(result.indexes)
                        if rest := self._write_rows(result, result.indexes, formats):
                            await self._stream_rows(result, rest, formats)
                tag = f"{result.tag} {n_rows}" if result.is_counted else result.tag
            await self._complete(tag, is_last)
            script.popleft()
        self._ready()

    async def _complete(self, tag: str, is_last: bool) -> None:
        """End a statement of a Query message. The last one must not report success before its commit."""
        self._interrupts.end_statement()
        if is_last and self._commit_needs_store():
            await self._commit()
        if tag:
            self._output.write(messages.command_complete(tag))
        if not is_last:
            if len(self._output.buffer) >= CHUNK_BYTES:
                await self._output.drain()
            await asyncio.sleep(0)  # Commands never wait, so a long script would keep the loop.
            self._activity.transaction_s = self._activity.transaction_s or time()

    def _write_rows(self, result: Result, indexes: range, formats: tuple[int, ...]) -> range:
        """Write the first slice, which is usually the only one, and return the remaining indexes."""
        step = FIRST_SLICE_ROWS if len(indexes) <= FIRST_SLICE_ROWS else _first_slice_rows(result)
        if indexes:
            self._output.write(
                _data_rows(result.rows, indexes[:step], result.fields, formats, self._settings)
            )
        return indexes[step:]

    async def _stream_rows(self, result: Result, indexes: range, formats: tuple[int, ...]) -> None:
        """Encode and send the remaining rows at the client's pace."""
        rows = result.rows
        with POOL.sending(bytes_of(rows._columns) if isinstance(rows, Answer) else 0):
            await self._stream_slices(result, indexes, formats)

    async def _stream_slices(self, result: Result, indexes: range, formats: tuple[int, ...]) -> None:
        step, n_bytes = _first_slice_rows(result), len(self._output.buffer)
        while indexes:
            step = max(1, min(step * SLICE_BYTES // n_bytes, 8 * step, SLICE_ROWS_MAX))
            if len(self._output.buffer) >= CHUNK_BYTES:
                await self._interrupts.run(self._output.drain())
            self._interrupts.check()
            self._output.write(
                data := _data_rows(result.rows, indexes[:step], result.fields, formats, self._settings)
            )
            indexes, n_bytes = indexes[step:], len(data)

    async def _send_pages(self, plan: Plan, result: Result, indexes: range, formats: tuple[int, ...]) -> int:
        """Send some rows of a large result and return their number. A page waits for the previous one."""
        assert result.pages is not None
        began_s, n_rows = perf_counter(), 0
        with result.pages.closed_on_error():
            async for page, selected in result.pages.parts(indexes):
                part = Result(result.tag, result.fields, page, selected)
                if rest := self._write_rows(part, selected, formats):
                    await self._stream_rows(part, rest, formats)
                n_rows += len(selected)
                if len(self._output.buffer) >= CHUNK_BYTES:
                    await self._interrupts.run(self._output.drain())
        result.spent_s += perf_counter() - began_s
        result.n_sent += n_rows
        is_at_end = n_rows < len(indexes) or n_rows == len(result.indexes)
        if is_at_end and not result.is_recorded:
            result.is_recorded = True
            counted = Result(result.tag, n_affected=result.n_sent)
            self._statistics.record(self._login, plan, counted, perf_counter() - result.spent_s)
        return n_rows

    # The extended protocol

    def _parse_now(self, name: str, text: str, declared: tuple[int, ...]) -> bool:
        """Prepare the unnamed statement if its plan is cached; otherwise return False without any effect."""
        if name or self._transaction.is_failed:
            return False
        # Only single statements are cached, and without the semicolon or the blanks at their end.
        plan = self._executor.planner.prepared(text.rstrip(" \t\r\n;"), declared)
        if plan is None or not plan.text:
            return False
        self._executor.statements.items[""], self._declared = plan, declared
        self._output.write(messages.PARSE_COMPLETE)
        return True

    async def _parse(self, name: str, text: str, declared: tuple[int, ...]) -> None:
        executor = self._executor
        self._activity.begin(text, "parse")
        if not name:
            executor.statements.discard(name)
        statements = _split(text) if len(text) <= SHORT_LENGTH else await asyncio.to_thread(_split, text)
        if len(statements) > 1:
            raise PgError("42601", "cannot insert multiple commands into a prepared statement")
        text, start = statements[0] if statements else ("", 0)
        if self._transaction.is_failed:
            executor.check_not_failed(text)
        if name:
            await executor.planner.refresh()
        try:
            executor.statements.add(name, await executor.planner.prepare(text, declared))
        except PgError as error:
            error.position += start if error.position else 0
            raise
        if not name:
            self._declared = declared
        self._output.write(messages.PARSE_COMPLETE)

    async def _statement(self, name: str) -> Plan:
        """Return a statement's plan for the known schemas."""
        executor = self._executor
        if not name and self._declared is not None:
            text = executor.statements.get(name).text
            executor.statements.add(name, await executor.planner.prepare(text, self._declared))
        return await executor.statement(name)

    def _bind(self, bind: messages.Bind, plan: Plan, size: int) -> Portal:
        name, statement, _, _, result_formats = bind
        parameters = (
            self._settings.clock.run(parameters_of, bind, plan)
            if bind.parameters or plan.parameter_oids
            else ()
        )
        if result_formats[1:] and (fields := self._executor.fields(plan)):
            messages.expand_formats(result_formats, len(fields))
        portal = Portal(
            plan, parameters, result_formats, size + len(plan.text), self._transaction.n_savepoints
        )
        if not statement and self._declared is not None and plan.translated.used:
            portal.source = self._declared, bind
        self._executor.portals.add(name, portal)
        self._output.write(messages.BIND_COMPLETE)
        return portal

    async def _fix_rows(self, portal: Portal) -> None:
        """Run a named portal's query at once, so that it does not see the statements before its Execute."""
        translated = portal.plan.translated
        if translated.kind == "query" and not (
            translated.is_locking or translated.reads_session or translated.is_write
        ):
            self._start_timer()
            replan = None if portal.source is None else partial(self._replan, portal)
            began_s = perf_counter()
            portal.result = await self._executor.run(portal.plan, portal.parameters, False, replan)
            self._statistics.record(self._login, portal.plan, portal.result, began_s)

    async def _replan(self, portal: Portal) -> tuple[Plan, tuple[Any, ...]]:
        """Repeat the Parse and Bind of a portal."""
        assert portal.source is not None
        (declared, bind), statements = portal.source, self._executor.statements.items
        plan = await self._executor.planner.prepare(portal.plan.text, declared)
        if statements.get("") is portal.plan:
            statements[""] = plan
        portal.plan, portal.parameters = plan, self._settings.clock.run(parameters_of, bind, plan)
        return plan, portal.parameters

    async def _describe(self, target: int, name: str) -> None:
        executor = self._executor
        if target == messages.STATEMENT:
            if not name and executor.statements.get(name).translated.used:
                await executor.planner.refresh()
            plan = await self._statement(name)
            if not name:
                self._declared = None
            self._output.write(messages.parameter_description(plan.parameter_oids))
            self._output.write(_row_description(executor.fields(plan), ()))
            return
        self._describe_portal(executor.portals.get(name))

    def _describe_portal(self, portal: Portal) -> None:
        plan = portal.plan
        if portal.source is None and portal.result is None and type(plan.command) in (NoneType, Control):
            self._output.write(_row_description(plan.fields, portal.formats))
            return
        self._undescribed = portal
        if portal.source is None or portal.result is not None or not plan.fields:
            self._answer_describe()

    def _executes(self, kind: int, body: bytes, portal: Portal) -> bool:
        """Return whether a message is the Execute of a portal."""
        portals = self._executor.portals.items
        return kind == messages.EXECUTE and portals.get(messages.parse_execute(body)[0]) is portal

    async def _describe_without_running(self, portal: Portal) -> None:
        if portal.source and not portal.plan.translated.is_current(await self._executor.planner.refresh()):
            await self._replan(portal)
        self._answer_describe()

    def _answer_describe(self) -> None:
        """Describe the portal that awaits it, if any. Its fields are then fixed."""
        portal, self._undescribed = self._undescribed, None
        if portal is None:
            return
        fields = self._executor.fields(portal.plan) if portal.result is None else portal.result.fields
        if fields and portal.source is not None:
            portal.source = None
            if self._executor.statements.items.get("") is portal.plan:
                self._declared = None
        self._output.write(_row_description(fields, portal.formats))

    def _can_run_now(self, name: str, portal: Portal, n_rows: int) -> bool:
        """Check an Execute message, and defer it if its statement could begin the store's transaction."""
        executor, transaction, plan = self._executor, self._transaction, portal.plan
        if transaction.is_failed:
            executor.check_not_failed(plan.text)
        if portal.result is not None:
            pages = portal.result.pages
            if not portal.result.fields or (pages is not None and pages.is_closed):
                raise cannot_run(name)
        elif plan.translated.kind == "empty":
            self._output.write(messages.EMPTY_QUERY_RESPONSE)
            return False
        elif lone_statement(plan):
            return True
        elif not (transaction.is_explicit or transaction.is_open) and executor.needs_transaction(plan):
            self._deferred = portal, n_rows
            return False
        return True

    async def _run_portal(self, portal: Portal, n_rows: int, is_last: bool) -> None:
        self._start_timer()
        result, plan = portal.result, portal.plan
        if isinstance(plan.command, Copy):
            self._transaction.is_pipelined = True
            result = portal.result = Result(await self._start_copy(plan.text, plan.command, is_last))
            if self._copy is not None:
                return
        elif result is None:
            replan = None if portal.source is None else partial(self._replan, portal)
            began_s = perf_counter()
            if n_rows:
                result = await self._executor.open_query(plan, portal.parameters, is_last, n_rows, replan)
            else:
                result = await self._executor.run(plan, portal.parameters, is_last, replan)
            portal.result = result
            if n_rows and type(plan.command) is Fetch:  # The cursor may move before the next Execute.
                result = portal.result = await complete(result)
            elif n_rows and result.pages is not None:
                await result.pages.secure()
            self._statistics.record(self._login, plan, result, began_s)
        if self._undescribed is not None:
            self._answer_describe()
        if lone_statement(plan):  # The rest of the pipeline is another transaction.
            await self._executor.end_transaction(is_commit=True)
            self._transaction.is_pipelined = plan.command is None  # As after VACUUM in PostgreSQL.
        elif not (type(plan.command) is Control and plan.command.verb in ("commit", "rollback")):
            self._transaction.is_pipelined = True
        indexes = result.indexes[portal.position : portal.position + n_rows if n_rows else None]
        if result.pages is not None:
            n_sent = await self._send_pages(plan, result, indexes, portal.formats)
            portal.position += n_sent
        else:
            portal.position += (n_sent := len(indexes))
            if rest := self._write_rows(result, indexes, portal.formats):
                await self._stream_rows(result, rest, portal.formats)
        self._interrupts.end_statement()
        if n_rows and n_sent == n_rows:
            self._output.write(messages.PORTAL_SUSPENDED)
        else:
            tag = f"{result.tag} {n_sent}" if result.is_counted else result.tag
            self._output.write(messages.command_complete(tag))

    # COPY

    async def _start_copy(self, text: str, copy: Copy, is_last: bool) -> str:
        """Run a COPY TO and return its tag, or begin a COPY FROM and return ""."""
        transaction = self._transaction
        self._settings.follow_renames()
        if copy.is_in:
            transaction.check_writable("COPY FROM")
        transaction.has_queried = True
        is_alone = is_last and not transaction.is_explicit
        if not (is_alone or transaction.is_open) and (copy.is_in or transaction.reads_snapshot):
            transaction.open()
        if not copy.is_in:
            with within(text, copy.query):
                return await self._copy_out(copy, is_last)
        self._copy = CopyIn(self._store, copy, may_join=self._is_extended, clock=self._settings.clock)
        await self._interrupts.run(self._executor.guard.start_copy(copy, self._copy.start))
        self._output.write(messages.copy_in_response(self._copy.n_columns, copy.is_binary))
        return ""

    async def _copy_out(self, copy: Copy, is_last: bool) -> str:
        executor, output = self._executor, self._output
        result = await (
            executor.copy_query(copy.query, is_last) if copy.query else executor.query_table(copy, is_last)
        )
        source = CopyOut(copy, result.fields, zone=self._settings.zone, styles=_styles(self._settings))
        output.write(messages.copy_out_response(len(result.fields), copy.is_binary))
        async for data in source.messages(_pages_of(result)):
            output.write(data)
            await self._interrupts.run(output.drain())
            self._interrupts.check()
        output.write(messages.COPY_OUT_DONE)
        return f"COPY {source.n_rows}"

    async def _copy_message(self, copy: CopyIn, kind: int, body: bytes) -> None:
        if kind in (messages.FLUSH, messages.SYNC):
            return  # Clients send these before they know that the statement is a COPY.
        self._interrupts.check()
        if kind == messages.COPY_DATA:
            await (self._interrupts.run(copy.feed(body)) if copy.completes_block(body) else copy.feed(body))
            if copy.notices:
                self._write_notices(copy)
                await self._interrupts.run(self._output.drain())
            return
        if kind == messages.COPY_FAIL:
            raise PgError("57014", f"COPY from stdin failed: {messages.parse_copy_fail(body):.1000}")
        if kind != messages.COPY_DONE:
            raise PgError("08P01", f"unexpected message type 0x{kind:02X} during COPY from stdin")
        if self._is_extended and not self._transaction.is_open:
            self._is_copy_done = True
        else:
            await self._finish_copy(copy, is_last=True)

    async def _finish_copy(self, copy: CopyIn, is_last: bool) -> None:
        transaction, interrupts, self._is_copy_done = self._transaction, self._interrupts, False
        await interrupts.run(copy.end_input())
        if not is_last and copy.can_join:
            transaction.open()
            copy.join()
        await interrupts.run(copy.prepare())
        if not transaction.is_open:
            interrupts.check()
            interrupts.is_changing = True
            await copy.commit()
            if not is_last:
                transaction.record_large_copy()
        self._activity.counts["insert"] += copy.n_rows
        copy.report_omissions()
        self._write_notices(copy)
        tag, self._copy = f"COPY {copy.n_rows}", None
        if self._script:
            self._script.popleft()
            await self._complete(tag, not self._script)
            await self._run_script()
        else:
            self._interrupts.end_statement()
            self._output.write(messages.command_complete(tag))

    async def _abort_copy(self) -> None:
        copy, self._copy, self._is_copy_done = self._copy, None, False
        if copy is not None:
            await copy.abort()
            self._write_notices(copy)

    def _write_notices(self, copy: CopyIn) -> None:
        while copy.notices:
            self._output.write(messages.notice_response(copy.notices.popleft()))


def _address(output: Output, end: str) -> tuple[str | None, int | None]:
    """Return the host and port of one end of a connection. An ``inet`` has no IPv6 scope."""
    host, port, *_ = output.transport.get_extra_info(end) or (None, None)
    return host and host.partition("%")[0], port


async def _pages_of(result: Result) -> AsyncIterator[Rows]:
    """Yield all rows of a query."""
    if result.pages is None:
        yield result.rows
        return
    async for page, _ in result.pages.parts(result.indexes):
        yield page


def _first_slice_rows(result: Result) -> int:
    """Return the rows of the first slice. Each slice has a fixed cost, which only a long result amortizes."""
    if not isinstance(result.rows, crescando.Answer) or len(result.rows) > 2 * SLICE_ROWS_MAX:
        return FIRST_SLICE_ROWS
    return max(FIRST_SLICE_ROWS, SLICE_BYTES // row_bytes(result.rows, result.fields))


def _data_rows(
    rows: Rows, indexes: range, fields: Fields, formats: tuple[int, ...], settings: Settings
) -> bytes:
    zone = settings.zone
    start, stop = (indexes.start, indexes.stop) if indexes.step > 0 else (indexes[-1], indexes[0] + 1)
    if formats[1:]:
        messages.expand_formats(formats, len(fields))  # The fields may have changed since Bind.
    if settings.has_iso_intervals or settings.path.escapes_bytes:
        part = rows.slice(start, stop) if isinstance(rows, crescando.Answer) else rows[start:stop]
        codes = messages.expand_formats(formats, len(fields))
        part, part_fields = styled(part, fields, codes, _styles(settings))
        if not isinstance(part, crescando.Answer):
            return data_rows_of(part[:: indexes.step], part_fields, formats, zone=zone)
    if not isinstance(rows, crescando.Answer):
        return data_rows_of(rows[start:stop][:: indexes.step], fields, formats, zone=zone)
    return data_rows(rows, fields, formats, start, stop, is_reversed=indexes.step < 0, zone=zone)


def _styles(settings: Settings) -> Styles:
    return styles_of(has_iso_intervals=settings.has_iso_intervals, escapes_bytes=settings.path.escapes_bytes)


def _split(text: str) -> list[ScriptStatement]:
    return located_statements(text, is_strict=True)
