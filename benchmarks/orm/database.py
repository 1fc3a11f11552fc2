"""Runs the application's transactions on a synchronous or an asynchronous engine."""

import time
from collections.abc import Callable
from typing import Any

from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import Session
from starlette.concurrency import run_in_threadpool

POOL_SIZE = 10

type Work = Callable[..., Any]
"""A function that takes a session, and then the arguments of the call."""


class Database:
    """A synchronous engine, used from a thread pool as in FastAPI's ``def`` routes."""

    def __init__(self, url: str) -> None:
        self.engine = create_engine(url, pool_size=POOL_SIZE)

    async def run(self, work: Work, *arguments: Any) -> Any:
        """Run `work` in a transaction, and return its result."""
        return (await self.timed(work, *arguments))[0]

    async def timed(self, work: Work, *arguments: Any) -> tuple[Any, float]:
        """Like `run`, but also return the seconds from opening the session to closing it."""
        return await run_in_threadpool(self._timed, work, *arguments)

    def _timed(self, work: Work, *arguments: Any) -> tuple[Any, float]:
        began_s = time.perf_counter()
        with Session(self.engine) as session, session.begin():
            result = work(session, *arguments)
        return result, time.perf_counter() - began_s

    async def close(self) -> None:
        await run_in_threadpool(self.engine.dispose)


class AsyncDatabase(Database):
    """An asynchronous engine, used from the event loop."""

    def __init__(self, url: str) -> None:
        self.engine = create_async_engine(url, pool_size=POOL_SIZE)

    async def timed(self, work: Work, *arguments: Any) -> tuple[Any, float]:
        began_s = time.perf_counter()
        async with AsyncSession(self.engine) as session, session.begin():
            result = await session.run_sync(work, *arguments)
        return result, time.perf_counter() - began_s

    async def close(self) -> None:
        await self.engine.dispose()
