"""The dialect for ``create_async_engine``.

SQLAlchemy runs its synchronous code in a greenlet, from which a driver can await. The connection therefore
differs from the DB-API's only in how it waits: statements and commits await the store's handles, and the few
calls that have no handle run in a thread.
"""
# mypy: allow-untyped-calls

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from sqlalchemy import URL, AsyncAdaptedQueuePool, Pool
from sqlalchemy.util.concurrency import await_only, in_greenlet

from crescando.client.futures.workers import in_thread
from crescando.dbapi.connection import Connection, Cursor
from crescando.dbapi.dialect import CrescandoDialect, ExecutionContext, RecordingDialect, only_records
from crescando.expressions.binder.template import Params
from crescando.sql.parser.control import Control


class _Connection(Connection):
    def cursor(self) -> Cursor:
        self._check()
        return _BufferedCursor(self)

    def _execute(self, sql: str, parameters: Params, *, may_stream: bool) -> Any:
        if may_stream:
            return self._blocking(partial(super()._execute, sql, parameters, may_stream=True))
        # A statement can complete at once, and a loop of those must not starve the other tasks.
        await_only(asyncio.sleep(0))
        return self._wait(self._executor.submit(sql, parameters))

    def _control(self, control: Control) -> None:
        self._wait(self._core.submit_control(control, ()))

    def _wait(self, handle: Any) -> Any:
        return await_only(handle)

    @staticmethod
    def _blocking[T](work: Callable[[], T]) -> T:
        return await_only(in_thread(work)) if in_greenlet() else work()


class _BufferedCursor(Cursor):
    """A cursor that holds its whole result, since the application fetches the rows without awaiting."""

    _may_stream = False

    async def _async_soft_close(self) -> None:
        """Do nothing, since the store keeps nothing for this cursor."""


class _AsyncContext(ExecutionContext):
    def create_server_side_cursor(self) -> Any:
        connection: Any = self._dbapi_connection.dbapi_connection
        return Cursor(connection)


class AsyncDialect(CrescandoDialect):
    """The dialect for ``crescando://`` URLs under asyncio."""

    driver = "asyncio"
    is_async = True
    supports_statement_cache = True
    supports_server_side_cursors = True
    has_terminate = True  # Closing a connection never waits, so the pool can discard one anywhere.
    execution_ctx_cls = _AsyncContext
    connection_cls = _Connection

    @classmethod
    def get_dialect_cls(cls, url: URL) -> type[CrescandoDialect]:
        return AsyncRecordingDialect if only_records(url) else cls

    @classmethod
    def get_pool_class(cls, url: URL) -> type[Pool]:
        return AsyncAdaptedQueuePool


class AsyncRecordingDialect(AsyncDialect, RecordingDialect):
    """The same, for URLs with ``constraints=record``."""

    supports_statement_cache = True
