"""Runs catalog queries in threads, on the current schemas."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import zip_longest
from typing import TYPE_CHECKING, Any

from crescando.schema import TableSchema
from crescando_postgres.catalog.builtin import TYPES, TYPES_BY_OID
from crescando_postgres.catalog.context import Context, Scope
from crescando_postgres.catalog.rewriter import Query, bind, rewrite
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.errors import PgError
from crescando_postgres.types import Field

if TYPE_CHECKING:
    from crescando import Session
    from crescando_postgres.catalog.engine import Engine, Result

THREADS = 4
TIMEOUT_S = 60.0
"""Limits a query, so that a few slow ones cannot keep other clients from connecting."""

_INLINE_MAX = 500
"""The length of the longest query that is rewritten on the event loop."""
_DESCRIPTIONS_MAX = 256
_INTERRUPT_S = 0.01
_NO_SCHEMAS: Mapping[str, TableSchema] = {}

_Description = tuple[tuple[int, ...], tuple[Field, ...]]


class Catalog:
    """Answers the queries of all sessions on ``pg_catalog``, ``information_schema`` and system functions.

    Cancelling a call interrupts its query.
    """

    def __init__(self, store: Session) -> None:
        self._store = store
        self._threads = ThreadPoolExecutor(THREADS, "crescando-catalog")
        self._lock = threading.Lock()
        self._idle: list[Engine] = []
        self._running: dict[threading.Event, Engine] = {}
        self._is_closed = False
        self._building = threading.Lock()
        self._snapshots: deque[Snapshot] = deque(maxlen=4)
        self._descriptions: dict[tuple[str, tuple[int, ...]], _Description] = {}

    async def describe(self, text: str, parameter_oids: Sequence[int], context: Context) -> _Description:
        """Return the types of a query's parameters and its fields. 0 is a type that the client left open."""
        key = text, tuple(parameter_oids)
        if (found := self._descriptions.get(key)) is None:
            query = await self._rewrite(text)
            oids = _resolved(query, parameter_oids)
            # A string must be untyped, as it will be when the query runs, and NULL would not be.
            values = ["0" if TYPES_BY_OID.get(x, TYPES["text"]).category in "SXZ" else None for x in oids]
            _, (fields, _) = await self._run(query, lambda: bind(query, values, oids), context, True)
            found = oids, fields
            if len(self._descriptions) >= _DESCRIPTIONS_MAX:
                del self._descriptions[next(iter(self._descriptions))]
            if len(text) < 20_000:
                self._descriptions[key] = found
        return found

    async def query(
        self, text: str, parameters: Sequence[Any], context: Context, parameter_oids: Sequence[int] = ()
    ) -> Result:
        """Return the fields and rows of a query."""
        query = await self._rewrite(text)
        oids = _resolved(query, parameter_oids)
        if len(parameters) < len(oids):
            raise PgError("42P02", f"there is no parameter ${len(parameters) + 1}")
        scope, result = await self._run(
            query, lambda: bind(query, parameters[: len(oids)], oids), context, False
        )
        if scope.sleep_s:
            await asyncio.sleep(scope.sleep_s)
        for assignment in scope.assignments:
            if context.set_config is None:
                raise PgError("0A000", "set_config is not available here; use SET")
            context.set_config(*assignment)
        return result

    def close(self) -> None:
        """Interrupt the running queries and free the engines, without waiting."""
        self._threads.shutdown(wait=False, cancel_futures=True)
        with self._lock:
            self._is_closed = True
            for engine in self._running.values():
                engine.interrupt()
            while self._idle:
                self._idle.pop().close()

    async def _rewrite(self, text: str) -> Query:
        if len(text) <= _INLINE_MAX:
            return rewrite(text)
        return await asyncio.wrap_future(self._threads.submit(rewrite, text))

    async def _run(
        self, query: Query, sql: Callable[[], str], context: Context, describe_only: bool
    ) -> tuple[Scope, Result]:
        schemas = context.schemas if query.reads_schemas else _NO_SCHEMAS
        if schemas is None:
            schemas = await self._store.schemas_nowait()
        for name in query.others:
            if name.removeprefix("public.") in schemas:
                message = f'table "{name}" cannot be used together with system catalogs or system functions'
                raise PgError("0A000", message, hint="Use two queries.")
            raise PgError("42P01", f'relation "{name}" does not exist')
        cancelled = threading.Event()

        def work() -> tuple[Scope, Result]:
            scope, engine = Scope(context, self._snapshot(schemas)), self._acquire(cancelled)
            try:
                if cancelled.is_set():
                    raise PgError("57014", "canceling statement due to user request")
                return scope, engine.run(sql(), query.relations, scope, describe_only=describe_only)
            finally:
                self._release(cancelled)

        future = self._threads.submit(work)
        try:
            async with asyncio.timeout(TIMEOUT_S):
                return await asyncio.wrap_future(future)
        except TimeoutError:
            raise PgError(
                "57014", f"canceling a catalog query that took over {TIMEOUT_S:g} seconds"
            ) from None
        finally:
            if not future.done():
                cancelled.set()
                threading.Thread(target=self._interrupt, args=(future, cancelled), daemon=True).start()

    def _interrupt(self, future: Future[Any], cancelled: threading.Event) -> None:
        """Interrupt repeatedly, because DuckDB ignores an interrupt that precedes the start of a query."""
        ended = threading.Event()
        future.add_done_callback(lambda _: ended.set())
        while not ended.wait(_INTERRUPT_S):
            with self._lock:
                if engine := self._running.get(cancelled):
                    engine.interrupt()

    def _snapshot(self, schemas: Mapping[str, TableSchema]) -> Snapshot:
        with self._building:
            found = next((x for x in self._snapshots if x.schemas is schemas or x.schemas == schemas), None)
            if found:
                self._snapshots.remove(found)
            self._snapshots.appendleft(found or Snapshot(schemas))
            return self._snapshots[0]

    def _acquire(self, cancelled: threading.Event) -> Engine:
        from crescando_postgres.catalog.engine import Engine  # Importing DuckDB costs time and memory.

        with self._lock:
            engine = self._idle.pop() if self._idle else None
        engine = engine or Engine()
        with self._lock:
            self._running[cancelled] = engine
        return engine

    def _release(self, cancelled: threading.Event) -> None:
        with self._lock:
            engine = self._running.pop(cancelled)
            if self._is_closed or engine.is_broken:
                engine.close()
            else:
                self._idle.append(engine)


def _resolved(query: Query, declared: Sequence[int]) -> tuple[int, ...]:
    pairs = zip_longest(declared, query.parameter_oids, fillvalue=0)
    return tuple((0 if x == TYPES["unknown"].oid else x) or y or TYPES["text"].oid for x, y in pairs)
