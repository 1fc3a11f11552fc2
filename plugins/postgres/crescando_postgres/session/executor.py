"""Executes the statements of one session, and holds its settings, transaction, statements and portals."""

import asyncio
from collections.abc import Awaitable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from time import monotonic, time
from typing import Any

import crescando
from crescando.catalog.constraints import quoted
from crescando.catalog.names import TOMBSTONE_ENTRY
from crescando.catalog.sources import is_partitioned
from crescando.client.execution.sql_types import JustFetched
from crescando.errors import ConstraintError, CrescandoError, TableChangedError
from crescando.sql.bound import Bound
from crescando.sql.clock import Clock
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.parser.control import Control
from crescando.sql.parser.copy import Copy
from crescando.sql.postgres.diagnosis import concerns_value
from crescando.sql.postgres.statements import Translated
from crescando.sql.tree import Node, Parsed
from crescando_postgres import catalog, messages
from crescando_postgres.access.checks import tree_of
from crescando_postgres.access.edits import AccessCommand, Edit
from crescando_postgres.access.guard import Guard
from crescando_postgres.access.lease import LEASE_S
from crescando_postgres.access.owners import (
    alter_database_owner,
    alter_owner,
    new_owner,
    owned_by,
    owner_named_by,
)
from crescando_postgres.access.roles import Catalog, roles_of
from crescando_postgres.advisory import AdvisoryLocks
from crescando_postgres.copy.tables import find_table, quoted_names
from crescando_postgres.errors import PgError, concurrent_ddl, from_exception, within
from crescando_postgres.follow.progress.gate import Sources
from crescando_postgres.output import Output
from crescando_postgres.session import commands
from crescando_postgres.session.database_commands import DatabaseCommand
from crescando_postgres.session.exports import Exports
from crescando_postgres.session.guarded import Guarded
from crescando_postgres.session.interrupts import Interrupts
from crescando_postgres.session.pages import SCROLL_BYTES_MAX, LockingQuery, Pages
from crescando_postgres.session.planner import Planner, Shared, diagnosis
from crescando_postgres.session.settings import ROLE_SETTINGS, Settings, display_name
from crescando_postgres.session.state import SessionState
from crescando_postgres.session.statements import (
    Fields,
    Plan,
    Portal,
    Replan,
    Result,
    cannot_run,
    complete,
    portal_registry,
    statement_registry,
)
from crescando_postgres.session.temporary import after_commit
from crescando_postgres.session.transactions import Transaction
from crescando_postgres.types import ResultField, oids

ATTEMPTS_MAX = 64
"""Consecutive schema changes that one statement survives."""

_WRITES = ("insert", "update", "delete", "merge")
_RESULTS = (crescando.Answer, crescando.WriteResult, crescando.AnswerStream)
_UNSIZED = {oids.BPCHAR: "bpchar", oids.TYPES[oids.BPCHAR].array_oid: "bpchar[]"}
"""The usual name of these types would mean ``char(1)``."""
_SHOW_ALL = tuple(ResultField.of(name, oids.TEXT) for name in ("name", "setting", "description"))


class Executor:
    """Runs plans. `is_last` means that no other statement follows in the same implicit transaction."""

    def __init__(
        self,
        store: crescando.Session,
        output: Output,
        user: str,
        login: int,
        is_read_only: bool,
        shared: Shared,
    ) -> None:
        self._store, self._output, self._shared = store, output, shared
        self._has_revoked, self._is_embedded = False, store.sql_runner().has_replica
        store.locking.is_default = True
        self._runner = store.sql_runner()
        self.locks = AdvisoryLocks(store, self._warn)
        self.interrupts = Interrupts()
        self.settings = Settings(user, login, is_read_only, self._warn, store)
        self.guard = Guard(store, shared.lease.store, self.settings)
        self.planner = Planner(store, shared, self.interrupts, self.settings)
        self.transaction = Transaction(
            store, self.settings, is_read_only, self._warn, self.interrupts, self.locks
        )
        self._exports = Exports(self._runner, self.transaction, shared.peers)
        self._runner.current_values.is_read_only = lambda: self.transaction.is_read_only
        self.activity, self.backends = self.transaction.activity, shared.backends
        self.is_in_script = False
        """Whether the current Query message has several statements, which then count as a block."""
        self.statements, self.portals = statement_registry(), portal_registry()
        self.streams: list[Pages] = []
        self._opening: LockingQuery | None = None
        """Set while the statement of `open_query` runs."""
        """The large results that may still be open."""

    def _warn(self, warning: PgError) -> None:
        self._output.write(messages.notice_response(warning))

    def _session(self, plan: Plan) -> catalog.Session | None:
        """Return what one execution can read of the server, if it needs that."""
        if not (plan.translated.reads_session or plan.translated.derived):
            return None
        return SessionState(
            self.settings.session_user,
            self._all_settings(),
            self._output.process_id,
            lambda: self._shared.snapshots.of(self._store.schemas(), self.settings.clock.path.database),
            self.locks,
            self._store,
            self.guard,
            self.activity,
            lambda: self.settings.clock.path,
            self._exports.export,
            backends=self.backends,
            peers=self._shared.peers,
            siblings=self._shared.siblings,
            interrupts=self.interrupts,
            statements=self.statements,
            portals=self.portals,
        )

    # Transactions

    @property
    def _is_in_block(self) -> bool:
        """Whether the statement follows BEGIN, is part of a script, or follows another in its pipeline."""
        return self.transaction.is_explicit or self.is_in_script or self.transaction.is_pipelined

    def _require_no_block(self, name: str) -> None:
        # Unlike PostgreSQL, the server permits DISCARD ALL in a script, where it has its full effect.
        is_permitted = name == "DISCARD ALL" and self.is_in_script and not self.transaction.is_explicit
        if self._is_in_block and not is_permitted:
            hint = "Send it alone, in autocommit mode."
            raise PgError("25001", f"{name} cannot run inside a transaction block", hint=hint)

    def check_not_failed(self, text: str) -> None:
        """In an aborted transaction, refuse every statement that cannot end it."""
        first = next(scan(text, POSTGRES), None)
        if first is not None and first.value not in ("commit", "end", "rollback", "abort", ";"):
            message = "current transaction is aborted, commands ignored until end of transaction block"
            raise PgError("25P02", message)

    async def end_transaction(self, is_commit: bool) -> None:
        """Commit or roll back, and close the portals that do not outlive the transaction."""
        try:
            await (self.transaction.commit() if is_commit else self.transaction.rollback())
        except Exception:
            is_commit = False
            raise
        finally:
            self.close_portals(is_commit)
        if self._has_revoked:
            await self._outlast_leases()
        if is_commit and self.settings.path.temporary:
            await after_commit(self._store, self.settings.path)

    def close_portals(self, is_commit: bool) -> None:
        """Close the portals at the end of a transaction."""
        portals = self.portals.items
        portals.pop("", None)
        for name, portal in list(portals.items()) if portals else ():
            if portal.is_held or (is_commit and portal.is_holdable):
                portal.is_held = True
            else:
                self.portals.discard(name)

    def _close_portals_of_subtransaction(self) -> None:
        """After ROLLBACK TO, close the portals opened since the savepoint, whose rows may be rolled back."""
        for name, portal in list(self.portals.items.items()):
            if self.transaction.is_in_subtransaction(portal.n_savepoints):
                self.portals.discard(name)

    def close_unused_streams(self) -> None:
        """Between statements, close the large results that no portal can still read."""
        is_lost = self.transaction.is_failed and not self.transaction.has_savepoints
        portals = [each for each in self.portals.items.values() if each.is_held or not is_lost]
        # The portal of a FETCH only borrows the pages of its cursor.
        used = {x.result.pages for x in portals if x.result and type(x.plan.command) is not commands.Fetch}
        for pages in self.streams:
            if pages not in used:
                pages.close()
        self.streams = [each for each in self.streams if not each.is_closed]

    def needs_transaction(self, plan: Plan) -> bool:
        """Return whether the statement must join the store's transaction, unless it runs alone."""
        translated = plan.translated
        if translated.kind == "query":
            return self.transaction.reads_snapshot or translated.is_locking or translated.is_write
        if translated.kind == "explain":
            return self.transaction.reads_snapshot
        return translated.is_write or translated.tag == "EXECUTE" or type(plan.command) is AccessCommand

    # Statements

    async def run(
        self, plan: Plan, parameters: tuple[Any, ...], is_last: bool, replan: Replan | None = None
    ) -> Result:
        """Execute any statement but COPY. After DDL, it keeps its types unless `replan` is given."""
        started = self.start(plan, parameters, is_last, replan)
        return started if isinstance(started, Result) else await started

    async def open_query(
        self,
        plan: Plan,
        parameters: tuple[Any, ...],
        is_last: bool,
        n_rows: int,
        replan: Replan | None = None,
    ) -> Result:
        """Like `run`, for a caller that fetches only so many rows at first. A query locks only those."""
        translated = plan.translated
        if translated.kind != "query" or translated.is_write or not translated.is_locking:
            return await self.run(plan, parameters, is_last, replan)
        self._opening = LockingQuery(n_rows)
        try:
            return await self.run(plan, parameters, is_last, replan)
        finally:
            self._opening = None

    def start(
        self, plan: Plan, parameters: tuple[Any, ...], is_last: bool, replan: Replan | None = None
    ) -> Result | Awaitable[Result]:
        """Like `run`, but return the result itself if there is no wait. Await anything else at once."""
        translated, transaction, interrupts = plan.translated, self.transaction, self.interrupts
        if interrupts.reason:
            interrupts.check()
        if self.locks.lasting or self.locks.transactional:
            self.locks.check()
        if type(command := plan.command) is Control and command.verb in ("begin", "commit", "rollback"):
            return self._begin(command, translated.tag) if command.verb == "begin" else self._end(command)
        if name := lone_statement(plan):
            self._require_no_block(name)
        if command is not None:
            return self._command(plan, parameters, is_last)
        if translated.kind == "ddl" and translated.tag == "LOCK TABLE":
            if not transaction.is_open and self._is_in_block:
                transaction.open()
            return self._complete(plan, parameters, replan, None)
        if transaction.is_read_only and translated.is_write:
            transaction.check_writable(translated.tag)
        transaction.has_queried = True
        if not (is_last or self.settings.clock.start_s):
            self.settings.fix_time(time())
        if transaction.is_read_only and translated.is_locking:
            transaction.check_writable("SELECT FOR UPDATE")
        if (
            not transaction.is_open
            and (transaction.is_explicit or not is_last or translated.is_locking or _creates_rows(plan))
            and self.needs_transaction(plan)
        ):
            transaction.open()
        if translated.needs_refresh or translated.reads_session or translated.derived:
            return self._complete(plan, parameters, replan, None)
        if translated.calls_source and self._needs_refresh(translated):
            return self._complete(plan, parameters, replan, None)
        if self.settings.path.role and monotonic() > self._shared.lease.end_s:
            return self._complete(plan, parameters, replan, None)
        if plan.sources.publications and not self._is_fresh(plan.sources):
            return self._complete(plan, parameters, replan, None)
        interrupts.is_changing = translated.is_write and not transaction.is_open
        try:
            started = self._submit(plan, parameters, None)
        except CrescandoError as error:
            return self._complete(plan, parameters, replan, error)
        if type(started) not in _RESULTS:
            return self._complete(plan, parameters, replan, started)
        return self._result(plan, parameters, started)

    async def _complete(
        self, plan: Plan, parameters: tuple[Any, ...], replan: Replan | None, started: Any
    ) -> Result:
        """Wait for a statement, and repeat it after schema changes.

        `started` is the handle or the error of the first attempt, if that has been made.
        """
        translated = plan.translated
        if self._needs_refresh(translated) and await self.planner.refresh() is not plan.schemas:
            plan, parameters = await self._renewed(plan, parameters, replan)
        if started is None and self.settings.path.role and monotonic() > self._shared.lease.end_s:
            await self.interrupts.run(self._shared.lease.renew())
        if started is None and (translated.kind != "ddl" or _creates_rows(plan)):
            await self.check_lag(plan.sources)
        # The store may find out about another server's DDL only while it runs the statement.
        for _ in range(ATTEMPTS_MAX):
            try:
                if translated.kind == "ddl":
                    return await self._change_schema(plan, parameters)
                session = None
                try:
                    if started is None:
                        self.interrupts.is_changing = translated.is_write and not self.transaction.is_open
                        started = self._submit(plan, parameters, session := self._session(plan))
                    elif isinstance(started, CrescandoError):
                        raise started
                    outcome = started if type(started) in _RESULTS else await self.interrupts.wait(started)
                    if session is not None:
                        await self._apply_effects(session)
                finally:
                    started = None
                return self._result(plan, parameters, outcome)
            except TableChangedError:
                pass
            except CrescandoError as error:
                report = from_exception(
                    error, plan.schemas.get(translated.target) if translated.is_write else None
                )
                if not await self.planner.may_be_outdated(plan, report):
                    raise self._explained(plan, parameters, error, report) from None
            plan, parameters = await self._renewed(plan, parameters, replan)
        raise concurrent_ddl()

    def _explained(
        self, plan: Plan, parameters: tuple[Any, ...], error: CrescandoError, report: PgError | None = None
    ) -> PgError:
        """Return the report of an error, with PostgreSQL's wording if it concerns a value."""
        report = report or from_exception(error)
        if concerns_value(report.sqlstate) and not report.table:
            self.settings.clock.run(diagnosis, plan).explain(error, report, parameters)
        return report

    def _needs_refresh(self, translated: Translated) -> bool:
        return translated.needs_refresh or (
            bool(translated.calls_source) and not self._shared.freshness.are_followed_here(translated.mirrors)
        )

    def _is_fresh(self, sources: Sources) -> bool:
        bound_s = self.settings.max_lag_s
        return not (bound_s and sources.behind) and self._shared.freshness.are_fresh(
            sources.publications, bound_s
        )

    async def check_lag(self, sources: Sources) -> None:
        """Warn if followed tables are behind, or wait and fail if they exceed the session's bound."""
        if sources.publications and not self._is_fresh(sources):
            sources.require_within(bound_s := self.settings.max_lag_s)
            for warning in await self.interrupts.run(
                self._shared.freshness.check(sources.publications, bound_s)
            ):
                self._warn(warning)

    def _result(self, plan: Plan, parameters: tuple[Any, ...], outcome: Any) -> Result:
        kind = plan.translated.kind
        if kind not in _WRITES:
            for message in outcome.warnings:
                self._warn(PgError("01000", message, severity="WARNING"))
            if (query := self._opening) is not None and query.is_open:
                query.first, outcome = outcome, query
            if type(outcome) in (crescando.AnswerStream, LockingQuery):
                self.close_unused_streams()
                pages = Pages(outcome, self.interrupts, partial(self._explained, plan, parameters))
                self.streams.append(pages)
                return Result(plan.translated.tag, plan.fields, (), pages.indexes, True, pages=pages)
            return Result(plan.translated.tag, plan.fields, outcome, range(len(outcome)), kind == "query")
        for action, n_rows in outcome.by_action if kind == "merge" else ((kind, outcome.affected),):
            self.activity.counts[action] += n_rows
        verb, rows = "INSERT 0" if kind == "insert" else plan.translated.tag, outcome.returned
        tag = f"{verb} {outcome.affected}"
        if rows is None:
            return Result(tag, n_affected=outcome.affected)
        return Result(tag, plan.fields, rows, range(len(rows)))

    async def _renewed(
        self, plan: Plan, parameters: tuple[Any, ...], replan: Replan | None
    ) -> tuple[Plan, tuple[Any, ...]]:
        self.interrupts.check()
        return await replan() if replan else (await self.planner.renew(plan), parameters)

    async def _apply_effects(self, session: catalog.Session) -> None:
        for wait in session.waits:
            await self.interrupts.run(wait())
        if session.sleep_s:
            await self.interrupts.run(self.activity.sleep(session.sleep_s))
        for name, value, is_local in session.assignments:
            try:
                self._set(name, value, is_local)
            except PgError:
                if name.lower() not in ROLE_SETTINGS:
                    raise
                await self.planner.refresh()  # Another server may have created the role.
                self._set(name, value, is_local)

    def _submit(
        self,
        plan: Plan,
        parameters: tuple[Any, ...],
        session: catalog.Session | None,
        clock: Clock | None = None,
    ) -> Any:
        """Return the store's result of a statement, or a handle for it. That of DDL is always a handle."""
        for warning in plan.sources.warnings:
            self._warn(warning)
        clock, *statement = self._for_store(plan, parameters, session, clock or self.settings.clock)
        # Effects on the session, such as set_config(), are applied when the whole query has run.
        may_stream = plan.translated.kind == "query" and session is None
        if may_stream and (query := self._opening) is not None:
            # A later fetch is planned again if its tables have a new version, as after a large write.
            query.fetch = partial(clock.run, self._runner.fetch, *statement[:2], None, query.fetches)
            query.fetches.state = None
            return clock.run(self._runner.fetch, *statement, query.fetches)
        return clock.run(self._runner.run_or_submit, *statement, may_stream)

    def _for_store(
        self, plan: Plan, parameters: tuple[Any, ...], session: catalog.Session | None, clock: Clock
    ) -> tuple[Clock, Any, Any, Any]:
        """Return the clock under which the store runs a statement, its source, its values and its tables."""
        translated = plan.translated
        source = translated.source
        used = self.guard.approve(translated) if self.guard.applies_to(translated) else translated.used
        if translated.kind == "ddl" and translated.needs_refresh:  # `_complete` has done that.
            used = JustFetched(used)
        if clock.zone != plan.zone:  # A portal keeps its zone, and sessions share the store's plan.
            clock = clock._replace(zone=plan.zone)
        if clock.path is not plan.path and translated.kind != "ddl":  # Likewise what its views read.
            clock = clock._replace(path=plan.path)
        values: Any = parameters[: len(translated.parameter_oids)]
        if translated.is_write or not translated.is_direct:
            clock = clock.started()  # Binding and defaults can read the time, which must not precede now().
        if not translated.is_direct:
            source, values = translated.source_for(parameters), clock.run(translated.bind, values, session)
        return clock, source, values, used

    def can_anticipate(self, plan: Plan) -> bool:
        """Return whether a plan is a write that can share round trips to the store with its neighbours."""
        translated, transaction = plan.translated, self.transaction
        if self._is_embedded or translated.kind not in _WRITES or plan.command is not None:
            return False
        if transaction.is_read_only or transaction.reads_snapshot or plan.zone != self.settings.clock.zone:
            return False
        return not (translated.needs_refresh or translated.reads_session or translated.derived)

    def anticipate(self, statements: Sequence[tuple[Plan, tuple[Any, ...]]]) -> int:
        """Announce the next statements to the store; return how many of them it has accepted."""
        if statements and not self.transaction.is_open:
            self.transaction.open()
        if statements and not self.settings.clock.start_s:
            self.settings.fix_time(time())
        clock, announced = self.settings.clock, []
        with suppress(CrescandoError, PgError):  # The statement reports it in its turn.
            for plan, parameters in statements:
                _, source, values, used = self._for_store(plan, parameters, None, clock)
                announced.append((source, values, used))
        return clock.run(self._runner.anticipate, announced)

    async def _change_schema(self, plan: Plan, parameters: tuple[Any, ...]) -> Result:
        translated, transaction = plan.translated, self.transaction
        if transaction.is_open and self.settings.get("crescando.ddl_commits") == "on":
            with suppress(ConstraintError):  # The checks stay pending, and may concern other tables.
                await transaction.set_constraints(Control("set constraints", defers=None))
        before = self._store.schemas()
        owner = owner_named_by(translated, Edit(before, self.settings)) if translated.new_owner else None
        transfer = None
        if owner and translated.tag.startswith("ALTER"):
            # The trial also keeps the statement's other actions from taking effect before a refusal.
            (transfer := partial(alter_owner, translated, owner))(trial := Edit(before, self.settings))
            transfer = transfer if trial.changed else None
        if transfer and not transaction.is_open and len(tree_of(translated).expressions) > 1:
            transaction.open()
        self.interrupts.is_changing = not transaction.is_open
        clock = owned_by(self.settings.clock, owner)
        handle = self._submit(plan, parameters, self._session(plan), clock)
        await self.interrupts.wait(handle)
        if transfer:
            await self._change_access(AccessCommand(translated.tag, transfer))
        if translated.tag != "SELECT":
            return Result(translated.tag)
        if handle.n_created_rows or (handle.n_created_rows == 0 and not _lacks_data(plan.text)):
            return Result(f"SELECT {handle.n_created_rows}")
        return Result("CREATE TABLE AS")

    async def _change_access(self, command: AccessCommand) -> None:
        edits: list[Edit] = []

        def changed(schemas: Catalog) -> list[crescando.TableSchema]:
            edits[:] = [Edit(schemas, self.settings)]
            command.apply(edits[0])
            return list(edits[0].changed.values())

        build = partial(Parsed, command.tag, Node("set access", -1, changed), ())
        self.interrupts.is_changing = not self.transaction.is_open
        handle: Any = self._runner.run_or_submit(Bound(command.tag, build, build), (), {})
        await self.interrupts.wait(handle)
        for warning in edits[0].warnings:
            self._warn(warning)
        self._has_revoked |= command.may_revoke and bool(roles_of(edits[0].catalog).stored)
        if self._has_revoked and not self.transaction.is_open:
            await self._outlast_leases()

    async def _outlast_leases(self) -> None:
        """Wait until no server relies on a catalog from before a revocation; see `Lease`."""
        self._has_revoked = False
        await asyncio.sleep(1.1 * LEASE_S)  # A timer can fire a little early.

    async def query(self, text: str, is_last: bool) -> Result:
        """Run a query that is part of another statement."""
        return await self.run(_only_query(await self.plan_alone(text)), (), is_last)

    async def copy_query(self, text: str, is_last: bool) -> Result:
        """Run the statement in ``COPY (...) TO``: a query, or a write with RETURNING."""
        plan = await self.plan_alone(text)
        if not plan.translated.is_write or plan.translated.kind == "ddl":
            return await self.run(_only_query(plan), (), is_last)
        if not plan.fields:
            raise PgError("0A000", "COPY query must have a RETURNING clause")
        # The write needs a transaction even if it is alone, so that a COPY that fails rolls it back.
        return await self.run(plan, (), is_last=False)

    async def query_table(self, copy: Copy, is_last: bool) -> Result:
        """Run the query that is equivalent to the COPY of a table."""
        table, columns = await find_table(self._store, copy, self.settings.path)
        # The star also covers the columns that are added before the query runs.
        outputs = "*" if tuple(columns) == table.columns else quoted_names(each.name for each in columns)
        name = ".".join(quoted(each) for each in (copy.database, copy.schema, copy.table) if each)
        only = "" if is_partitioned(table) else "ONLY "  # COPY omits the rows of child tables.
        return await self.query(f"SELECT {outputs} FROM {only}{name}", is_last)

    async def plan_alone(self, text: str) -> Plan:
        """Plan a statement that is given no parameters."""
        plan = await self.planner.translate(text)
        if plan.parameter_oids:
            raise PgError("42P02", f"there is no parameter ${plan.translated.n_parameters}")
        return plan

    def fields(self, plan: Plan) -> Fields:
        """Return the result columns of a plan; those of a command depend on the session."""
        match plan.command:
            case commands.Show(name):
                return _SHOW_ALL if name is None else (ResultField.of(display_name(name), oids.TEXT),)
            case commands.Fetch(name, is_move=False) if name in self.portals.items:
                portal = self.portals.get(name)
                return portal.plan.fields if portal.result is None else portal.result.fields
            case commands.Execute(name) if name in self.statements.items:
                return self.statements.get(name).fields
        return plan.fields

    # Commands

    async def _command(self, plan: Plan, parameters: tuple[Any, ...], is_last: bool) -> Result:
        transaction, is_in_block = self.transaction, self._is_in_block
        match command := plan.command:
            case Control("set transaction"):
                if not is_in_block:
                    self._warn(_outside_block("SET TRANSACTION", "WARNING"))
                transaction.set_modes(command.modes)
                return Result("SET")
            case commands.SetSnapshot(identifier):
                await self._exports.adopt(identifier)
                return Result("SET")
            case Control("set constraints"):
                if not is_in_block:
                    self._warn(_outside_block("SET CONSTRAINTS", "WARNING"))
                await transaction.set_constraints(command)
                return Result("SET CONSTRAINTS")
            case Control(verb, savepoint):
                await transaction.savepoint(tag := verb.upper().removesuffix(" TO"), savepoint)
                if verb == "rollback to":
                    self._close_portals_of_subtransaction()
                return Result(tag)
            case commands.Set(tag, assignments, is_local):
                if is_local and not is_in_block:
                    self._warn(_outside_block("SET LOCAL", "WARNING"))
                for name, value in assignments:
                    if name in ROLE_SETTINGS and value not in (None, "none", self.settings.user):
                        await self.planner.refresh()
                    self._set(name, value, is_local)
                return Result(tag)
            case commands.Show():
                rows = self._show(command.name)
                return Result("SHOW", self.fields(plan), rows, range(len(rows)))
            case commands.Reset(tag):
                self._reset(tag)
                if tag == "DISCARD ALL":
                    await self.locks.release_all()
                if tag in ("DISCARD ALL", "DISCARD TEMP"):
                    await self._discard_temporary(is_last)
                return Result(tag)
            case DatabaseCommand():
                transaction.check_writable(tag := plan.translated.tag)
                if transaction.is_open or (is_in_block and command.action == "rename"):
                    raise PgError("25001", f"{tag} cannot run inside a transaction block")
                await self._shared.databases.execute(command, self._store, self.settings, self.interrupts)
                owner = new_owner(Edit(self._store.schemas(), self.settings), command.owner)
                if owner and command.action == "alter":
                    await self._change_access(
                        AccessCommand(tag, partial(alter_database_owner, command.name, owner))
                    )
                return Result(tag)
            case AccessCommand(tag):
                transaction.check_writable(tag)
                transaction.has_queried = True
                if not transaction.is_open and (transaction.is_explicit or not is_last):
                    transaction.open()
                await self._change_access(command)
                return Result(tag)
            case Guarded(text, ignored):
                try:  # A statement that fails has no effect, so this needs no savepoint.
                    with within(plan.text, ""):
                        await self.run(await self.plan_alone(text), (), is_last)
                except PgError as error:
                    if error.sqlstate not in ignored:
                        raise
                return Result("DO")
            case commands.Prepare():
                await self._prepare(command, plan.text)
                return Result("PREPARE")
            case commands.Execute():
                with within(plan.text, ""):
                    return await self._execute(command, is_last)
            case commands.Deallocate(None):
                self.statements.discard_named()
                return Result("DEALLOCATE ALL")
            case commands.Deallocate(str(name)):
                self.statements.get(name)
                self.statements.discard(name)
                return Result("DEALLOCATE")
            case commands.Declare():
                if not (is_in_block or command.is_holdable):
                    raise _outside_block("DECLARE CURSOR", "ERROR")
                with within(plan.text, command.text):
                    await self._declare(command, plan, parameters, is_last)
                return Result("DECLARE CURSOR")
            case commands.Fetch():
                return await self._fetch(command)
            case commands.Close(None):
                self.portals.discard_named()
                return Result("CLOSE CURSOR ALL")
            case commands.Close(str(name)):
                self._cursor(name)
                self.portals.discard(name)
                return Result("CLOSE CURSOR")
        raise PgError("0A000", f"{plan.translated.tag} is not supported here")

    def _begin(self, command: Control, tag: str) -> Result:
        transaction = self.transaction
        if transaction.is_explicit:
            self._warn(PgError("25001", "there is already a transaction in progress", severity="WARNING"))
        if command.modes:
            transaction.set_modes(command.modes)
        transaction.is_explicit = True
        self.settings.fix_time(self.settings.clock.start_s or time())
        return Result("START TRANSACTION" if tag == "START" else "BEGIN")

    async def _end(self, command: Control) -> Result:
        transaction = self.transaction
        is_commit = command.verb == "commit" and not transaction.is_failed
        modes = transaction.modes() if command.chains else {}
        tag = "COMMIT" if is_commit else "ROLLBACK"
        if not transaction.is_explicit:
            if command.chains:
                raise _outside_block(f"{tag} AND CHAIN", "ERROR")
            self._warn(PgError("25P01", "there is no transaction in progress", severity="WARNING"))
        await self.end_transaction(is_commit)
        if command.chains:
            transaction.is_explicit = True
            self.activity.transaction_s = time()
            self.settings.fix_time(self.activity.transaction_s)
            transaction.set_modes(modes.items())
        return Result(tag)

    def _set(self, name: str, value: str | None, is_local: bool) -> None:
        if (name := name.lower()) in self.transaction.modes():
            self.transaction.set_modes([(name, value)])
        else:
            self.settings.set(name, value, is_local)

    def _all_settings(self) -> dict[str, str]:
        return self.settings.all() | self.transaction.modes()

    def _show(self, name: str | None) -> list[tuple[str, ...]]:
        if name is None:
            return [(display_name(key), value, "") for key, value in sorted(self._all_settings().items())]
        return [(self.transaction.modes().get(name) or self.settings.get(name),)]

    def _reset(self, tag: str) -> None:
        if tag == "DISCARD ALL":
            self.statements.discard_named()
            self.portals.discard_named()
            self.settings.set("session_authorization", None)
            self.settings.set("role", None)
        if tag in ("DISCARD SEQUENCES", "DISCARD ALL"):
            self._runner.current_values.discard()
        if tag in ("RESET", "DISCARD ALL"):
            self.settings.reset_all()

    async def _discard_temporary(self, is_last: bool) -> None:
        schema = self.settings.path.temporary
        if schema and any(each.namespace.schema == schema for each in self._store.schemas().values()):
            await self.run(await self.plan_alone(f"DROP SCHEMA {schema} CASCADE"), (), is_last)
        lost = TOMBSTONE_ENTRY + self.settings.path.namespace(schema).prefix
        if not schema or self.transaction.is_open:  # A rollback would bring back the old schema's objects.
            return
        if any(name.startswith(lost) for name in self._store.schemas()):
            self.settings.use(self.settings.path.with_temporary())

    async def _prepare(self, command: commands.Prepare, text: str) -> None:
        declared: tuple[int, ...] = ()
        if command.types:
            casts = ", ".join(f"CAST(NULL AS {each})" for each in command.types)
            with within(text, ""):
                declared = tuple(x.oid for x in (await self.planner.prepare(f"SELECT {casts}", ())).fields)
        with within(text, command.text):
            plan = await self.planner.prepare(command.text, declared)
        if plan.translated.kind not in ("query", *_WRITES):
            raise PgError("42601", "PREPARE takes SELECT, INSERT, UPDATE, DELETE, MERGE or VALUES")
        self.statements.add(command.name, plan, text)

    async def _execute(self, command: commands.Execute, is_last: bool) -> Result:
        plan = await self.statement(command.name)
        if plan.command is not None or plan.translated.kind == "empty":
            raise PgError("0A000", "EXECUTE takes a prepared query, INSERT, UPDATE or DELETE")
        if len(command.arguments) != len(plan.parameter_oids):
            detail = f"Expected {len(plan.parameter_oids)} parameters but got {len(command.arguments)}."
            message = f'wrong number of parameters for prepared statement "{command.name}"'
            raise PgError("42601", message, detail=detail)
        parameters: Sequence[Any] = ()
        if command.arguments:
            pairs = zip(command.arguments, plan.parameter_oids, strict=True)
            casts = ", ".join(
                f"CAST(({x}) AS {_UNSIZED.get(oid) or oids.type_name(oid)})" for x, oid in pairs
            )
            [parameters] = (await complete(await self.query(f"SELECT {casts}", is_last))).rows
        return await self.run(plan, tuple(parameters), is_last)

    async def statement(self, name: str) -> Plan:
        """Return a prepared statement's plan for the current schemas."""
        plan = self.statements.get(name)
        if not self.planner.is_current(plan) and plan.command is None:
            plan = self.statements.items[name] = await self.planner.renew(plan)
        return plan

    async def _declare(
        self, command: commands.Declare, outer: Plan, parameters: tuple[Any, ...], is_last: bool
    ) -> None:
        plan = _only_query(await self.planner.prepare(command.text, outer.parameter_oids))
        portal = Portal(plan, (), (int(command.is_binary),), plan.size, self.transaction.n_savepoints)
        portal.is_holdable, portal.can_scroll = command.is_holdable, command.can_scroll
        if command.is_holdable:  # Its rows must be locked before the commit.
            portal.result = await self.run(plan, parameters, is_last)
        else:
            portal.result = await self.open_query(plan, parameters, is_last, 0)
        if (pages := portal.result.pages) is not None:
            if command.can_scroll:
                pages.kept_bytes_max = inf if command.must_scroll else SCROLL_BYTES_MAX
            await pages.secure()
        self.portals.add(command.name, portal, outer.text)

    def _cursor(self, name: str) -> Portal:
        if name not in self.portals.items:
            raise PgError("34000", f'cursor "{name}" does not exist')
        return self.portals.get(name)

    async def _fetch(self, command: commands.Fetch) -> Result:
        portal = self._cursor(command.name)
        if portal.result is None:
            portal.result = await self.open_query(_only_query(portal.plan), portal.parameters, False, 0)
        if portal.result.pages is not None:
            return await _fetch_from_pages(portal, portal.result.pages, portal.result.fields, command)
        indexes = portal.move(command)
        if command.is_move:
            return Result(f"MOVE {len(indexes)}")
        return Result(
            "FETCH", portal.result.fields, portal.result.rows, indexes, True, portal.formats == (1,)
        )


async def _fetch_from_pages(portal: Portal, pages: Pages, fields: Fields, command: commands.Fetch) -> Result:
    if pages.is_closed:
        raise cannot_run(command.name)
    if pages.has_dropped:
        portal.can_scroll = False
    if portal.can_scroll and command.direction == "absolute" and command.count < 0:
        await pages.reach(commands.ALL)
    indexes = portal.move(command)
    if command.is_move:
        await pages.reach(portal.position - 1)
        ascending = indexes[:: indexes.step]
        return Result(f"MOVE {len(pages.indexes[ascending.start : ascending.stop])}")
    is_binary, part = portal.formats == (1,), await pages.first_part(indexes)
    if part is None:
        return Result("FETCH", fields, (), range(0), True, is_binary)
    page, selected = part
    if len(selected) == len(indexes):
        return Result("FETCH", fields, page, selected, True, is_binary)
    return Result("FETCH", fields, (), indexes, True, is_binary, pages=pages)


def lone_statement(plan: Plan) -> str:
    """Return the name of a statement that must be a transaction of its own, or else an empty string."""
    command, translated = plan.command, plan.translated
    if command is None:
        if translated.tag in ("CREATE INDEX", "DROP INDEX"):
            return f"{translated.tag} CONCURRENTLY" if tree_of(translated).args.get("is_concurrent") else ""
        return "VACUUM" if translated.tag == "VACUUM" else ""
    if type(command) is commands.Reset:
        return "DISCARD ALL" if command.tag == "DISCARD ALL" else ""
    return translated.tag if type(command) is DatabaseCommand and command.action in ("create", "drop") else ""


def _creates_rows(plan: Plan) -> bool:
    """Return whether this is CREATE TABLE AS, whose table must not appear before its rows."""
    return plan.translated.kind == "ddl" and plan.translated.tag == "SELECT"


def _lacks_data(text: str) -> bool:
    return [each.value for each in scan(text, POSTGRES) if each.kind == "word"][-3:] == ["with", "no", "data"]


def _only_query(plan: Plan) -> Plan:
    if plan.translated.kind != "query":
        raise PgError("0A000", f"{plan.translated.tag} is not supported here; use a query")
    if plan.translated.is_write:
        raise PgError("0A000", "DECLARE CURSOR must not contain data-modifying statements in WITH")
    return plan


def _outside_block(what: str, severity: str) -> PgError:
    return PgError("25P01", f"{what} can only be used in transaction blocks", severity=severity)
