"""Runs the statements of one desk: the plan cache, retries after schema changes, and worker threads.

A statement that is one operation is sent by the caller. For ``sql_nowait``, any other runs in a worker.
Those that write, or need a fresh catalog, share one queue, and later statements join it until it is empty, so
that a session reads its own writes.
"""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from functools import partial
from html import escape
from typing import Any

from crescando.client.binder.normalize import KEY_LENGTH_MAX
from crescando.client.binder.template import Params
from crescando.client.data.answer import Answer
from crescando.client.data.columns import text_column
from crescando.client.execution.dispatcher import Catalog, Desk
from crescando.client.expressions.parameters import by_key
from crescando.client.futures.waiting import TIMEOUT_S_MAX, checked_timeout
from crescando.client.sql.ddl import plan_ddl
from crescando.client.sql.insert import Insert
from crescando.client.sql.parsing import Parsed, parse
from crescando.client.sql.plans import Context, Plan
from crescando.client.sql.running import Run, StatementHandle
from crescando.client.sql.select import plan_query
from crescando.client.sql.writes import Change
from crescando.errors import (
    ClosedError,
    DeadlineError,
    NotSupportedError,
    OperationError,
    PredicateError,
    StatementError,
)
from crescando.protocol.requests import ReadInterruptedError
from crescando.protocol.result_block import Piece
from crescando.schema import DataType
from crescando.types import Position

LONG = 1 << 15
"""Characters above which a statement is neither cached nor parsed by the caller of ``sql_nowait``."""

READERS = 4
"""Queries of one session that run in workers at a time."""


def plan_statement(context: Context) -> Plan:
    """Plan any statement but the EXPLAIN before it."""
    tree = context.parsed.tree
    if context.parsed.ddl is not None:
        return plan_ddl(context)
    if tree.key in ("insert", "update", "delete"):
        return (Insert if tree.key == "insert" else Change)(context, tree)
    if tree.key not in ("select", "union", "intersect", "except", "subquery", "values"):
        raise context.parsed.error(tree, "syntax error: expected SELECT, INSERT, UPDATE or DELETE")
    return plan_query(context, tree)


class _PlanLines(Answer, frozen=True, eq=False, gc=False):
    """The result of EXPLAIN, which prints without truncation."""

    def __repr__(self) -> str:
        return "\n".join(self.column("plan"))

    def _repr_html_(self) -> str:
        return f"<pre>{escape(repr(self))}</pre>"


class _Explain(Plan):
    def __init__(self, context: Context) -> None:
        super().__init__(context)
        self._parsed = context.parsed

    def run(self, run: Run, params: Params) -> Answer:
        lines = plan_statement(Context(run.desk.home, self._parsed, run.catalog())).explain(run, params)
        piece = Piece.of((), ("plan",), (text_column(DataType.STRING, lines, None),))
        return _PlanLines(Position(0), Position(0), piece)


class Executor:
    """Runs SQL statements on a desk. It is thread-safe."""

    def __init__(self, desk: Desk) -> None:
        self._desk = desk
        self._queue = ThreadPoolExecutor(1, "crescando-sql")
        self._readers = ThreadPoolExecutor(READERS, "crescando-sql-read")
        self._queued: dict[Future[Any], Run] = {}
        self._reading: dict[Future[Any], Run] = {}

    def run(self, text: str, params: Params, timeout_s: float | None) -> Any:
        """Execute a statement; see `Session.sql`."""
        self._desk.check_usable()
        seconds = checked_timeout(timeout_s, self._desk.timeout_s)
        run, params = Run(self._desk, seconds), _copied(params)
        try:
            if self._queued and wait(self._queued.copy(), seconds).not_done:
                raise DeadlineError
            return self._retrying(text, run, lambda plan: plan.run(run, params))
        except DeadlineError:
            run.cancel()
            raise DeadlineError(
                f"the statement did not complete within {seconds:g} s and was cancelled; "
                "a write that was already sent may still take effect"
            ) from None
        except KeyboardInterrupt:
            run.cancel()
            raise

    def submit(self, text: str, params: Params) -> Any:
        """Start a statement and return its handle; see `Session.sql_nowait`."""
        desk = self._desk
        if type(params) is not tuple:
            params = _copied(params)
        if not self._queued and not (isinstance(text, str) and len(text) > LONG):
            catalog = desk.backend.catalog()
            found = self._lookup(text, catalog)
            try:
                plan = found if isinstance(found, Plan) else self._plan(found, catalog)
                if plan.is_immediate:
                    return plan.submit(desk, params)
                if not plan.is_write:
                    return self._read(text, params)
            except StatementError as error:
                if not _may_be_stale(error):
                    raise
        return self._defer(self._queue, self._queued, text, partial(self._start, text, params))

    def close(self, timeout_s: float) -> None:
        """Wait for the workers, then cancel what is left."""
        closing = Run(self._desk, timeout_s)
        for pool, pending in ((self._queue, self._queued), (self._readers, self._reading)):
            pool.shutdown(wait=False)
            wait(pending.copy(), closing.left_s)
            for run in pending.copy().values():
                run.cancel()

    def _lookup(self, text: str, catalog: Catalog) -> Plan | Parsed:
        """Return the cached plan, or else the parsed statement."""
        plan: Plan | None = self._desk.statements.get(text) if isinstance(text, str) else None
        if plan is None or (plan.catalog is not catalog and plan.catalog != catalog):
            return parse(text)
        plan.catalog = catalog
        return plan

    def _plan(self, parsed: Parsed, catalog: Catalog) -> Plan:
        context = Context(self._desk.home, parsed, catalog)
        try:
            plan = _Explain(context) if parsed.is_explain else plan_statement(context)
        except RecursionError:
            raise parsed.error(None, "the statement is nested too deeply; simplify it") from None
        # A long statement without parameters is bulk data and is unlikely to run again.
        if len(parsed.text) <= (LONG if parsed.keys else KEY_LENGTH_MAX):
            self._desk.remember(parsed.text, plan)
        return plan

    def _retrying(self, text: str, run: Run, action: Callable[[Plan], Any]) -> Any:
        """Apply `action` to the plan; once more if it failed without effect and may now succeed."""
        catalog = self._desk.backend.catalog()
        found = self._lookup(text, catalog)
        try:
            return action(found if isinstance(found, Plan) else self._plan(found, catalog))
        except ReadInterruptedError:
            pass
        except StatementError as error:
            if not _may_be_stale(error):
                raise
            with suppress(OperationError):  # The statement's own error is the more useful one.
                run.catalog()
            if self._desk.backend.catalog() == catalog:
                raise
        return action(self._plan(parse(text), self._desk.backend.catalog()))

    def _start(self, text: str, params: Params, run: Run, plan: Plan) -> Any:
        """Hold the queue only until later statements are certain to see this one's changes."""
        run.check()
        if plan.is_immediate:
            return run.track(plan.submit(self._desk, params))
        return plan.run(run, params) if plan.is_write else run.track(self._read(text, params))

    def _read(self, text: str, params: Params) -> StatementHandle:
        return self._defer(self._readers, self._reading, text, lambda run, plan: plan.run(run, params))

    def _defer(
        self,
        pool: ThreadPoolExecutor,
        pending: dict[Future[Any], Run],
        text: str,
        action: Callable[[Run, Plan], Any],
    ) -> StatementHandle:
        self._desk.check_usable()
        # As with every handle, a timeout ends the wait and not the statement.
        run = Run(self._desk, TIMEOUT_S_MAX - 1)
        try:
            future = pool.submit(self._retrying, text, run, partial(action, run))
        except RuntimeError:
            raise ClosedError("the session is closed; open a new one") from None
        pending[future] = run
        future.add_done_callback(pending.pop)
        return StatementHandle(run, future)


def _may_be_stale(error: StatementError) -> bool:
    """Return whether an outdated catalog can cause an error."""
    return type(error) not in (PredicateError, NotSupportedError)


def _copied(params: Any) -> Params:
    """Copy parameters, since a worker or a second attempt reads them after the call has returned."""
    if params is None or type(params) in (tuple, list):
        return tuple(params or ())
    return dict(params) if type(params) is dict else by_key(params)
