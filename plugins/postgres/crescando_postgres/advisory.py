"""The advisory locks of one session and of its transaction. All state belongs to the event loop."""

import asyncio
from collections.abc import Callable, Coroutine
from hashlib import blake2b
from typing import Any, NamedTuple

import crescando
from crescando.catalog.names import DATABASE
from crescando_postgres.errors import PgError


class Request(NamedTuple):
    """A lock as a function call names it: by one ``bigint`` or by two ``integer`` values."""

    key: tuple[int, ...]
    is_shared: bool
    is_transactional: bool


def key_in(database: str, key: tuple[int, ...]) -> tuple[int, ...]:
    """Return the store's key for a lock within a database. An empty `key` stands for the database itself."""
    if database == DATABASE and key:
        return key
    digest = blake2b(database.encode(), digest_size=8).digest()
    return (int.from_bytes(digest, signed=True), len(key), *key, 0, 0)[:4]


class AdvisoryLocks:
    """`lasting` lists the locks of the session and `transactional` those of its transaction, oldest first."""

    def __init__(self, store: crescando.Session, warn: Callable[[PgError], None]) -> None:
        self._locks, self._warn, self._loop = store.advisory_locks(), warn, asyncio.get_running_loop()
        self.lasting: list[Request] = []
        self.transactional: list[Request] = []
        self.awaited: Request | None = None
        self.database = DATABASE
        self.close = self._locks.close

    def call[T](self, operation: Coroutine[Any, Any, T]) -> T:
        """Run a short operation from the thread of a query."""
        return asyncio.run_coroutine_threadsafe(operation, self._loop).result()

    def check(self) -> None:
        """End a session whose locks the cluster has released."""
        if (self.lasting or self.transactional) and self._locks.is_lost:
            message = "terminating connection because the server has lost its advisory locks"
            raise PgError("08006", message, detail="It was disconnected from the cluster.", severity="FATAL")

    async def acquire(self, request: Request) -> None:
        """Wait for a lock."""
        self.awaited = request
        try:
            await self._locks.acquire(key_in(self.database, request.key), shared=request.is_shared)
        finally:
            self.awaited = None
        self._record(request)

    async def try_acquire(self, request: Request) -> bool:
        """Take a lock if it is free."""
        if is_taken := await self._locks.try_acquire(
            key_in(self.database, request.key), shared=request.is_shared
        ):
            self._record(request)
        return is_taken

    def _record(self, request: Request) -> None:
        (self.transactional if request.is_transactional else self.lasting).append(request)

    async def release(self, request: Request) -> bool:
        """Undo one acquisition of the session; return whether there was one."""
        if request not in self.lasting:
            kind = "ShareLock" if request.is_shared else "ExclusiveLock"
            self._warn(PgError("01000", f"you don't own a lock of type {kind}", severity="WARNING"))
            return False
        self.lasting.remove(request)
        return await self._locks.release(key_in(self.database, request.key), shared=request.is_shared)

    async def release_all(self) -> None:
        """Release the locks of the session, but not those of its transaction."""
        await self._release_after(self.lasting, 0)

    async def end_transaction(self, n_kept: int = 0) -> None:
        """Release the locks of the transaction, except for the first ones."""
        await self._release_after(self.transactional, n_kept)

    async def _release_after(self, requests: list[Request], n_kept: int) -> None:
        while len(requests) > n_kept:
            key, is_shared, _ = requests.pop()
            await self._locks.release(key_in(self.database, key), shared=is_shared)
