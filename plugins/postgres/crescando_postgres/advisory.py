"""The advisory locks of one session.

A lock is taken first in the server's lock table, which queues waiters and finds deadlocks, and then in the
cluster's catalog. A lock of another server is polled. All state belongs to the event loop.
"""

from __future__ import annotations

import asyncio
import struct
from collections.abc import Callable, Coroutine
from contextlib import suppress
from time import monotonic
from typing import Any, NamedTuple, TypeVar

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import StepsHandle
from crescando.client.execution.locks import PAUSE_S_MAX, PAUSE_S_MIN
from crescando.errors import NAME_LOCKED, NAMED_LOCKS_FULL, ClosedError, OperationError, RefusedError
from crescando.sql.tree import LockStrength
from crescando.transactions.locks import Locker, LockTable, Name, lock_timeout
from crescando.types import ProcessId
from crescando_postgres.errors import PgError

T = TypeVar("T")

_NO_TABLE = -1


class Request(NamedTuple):
    """A lock as a function call names it: by one ``bigint`` or by two ``integer`` values."""

    key: tuple[int, ...]
    is_exclusive: bool
    is_transactional: bool = False

    @property
    def name(self) -> Name:
        """The name in the lock table."""
        return _NO_TABLE, (), self.key

    @property
    def strength(self) -> LockStrength:
        """The row lock with the same conflicts."""
        return LockStrength.UPDATE if self.is_exclusive else LockStrength.SHARE


class AdvisoryLocks:
    """Each acquisition counts, and needs its own release.

    Attributes
    ----------
    transactional : list of Request
        The locks of the current transaction, in order of acquisition.
    """

    def __init__(self, dispatcher: Dispatcher, owner: int, warn: Callable[[PgError], None]) -> None:
        self._dispatcher, self._owner, self._warn = dispatcher, owner, warn
        self._backend, self._loop = dispatcher.root.unordered.backend, asyncio.get_running_loop()
        self._locker = Locker(LockTable.of(dispatcher), dispatcher.locking, dispatcher.party)
        self._locker.begin()  # An idle session keeps these locks.
        self._counts: dict[tuple[int, ...], dict[Request, int]] = {}
        self._process: ProcessId | None = None
        self._publishing: list[tuple[int, ...]] = []
        self.transactional: list[Request] = []

    def call(self, operation: Coroutine[Any, Any, T]) -> T:
        """Run a short operation from the thread of a query."""
        return asyncio.run_coroutine_threadsafe(operation, self._loop).result()

    def check(self) -> None:
        """End a session whose locks the cluster has released, as it does when it restarts."""
        if self._counts and self._backend.process != self._process:
            message = "terminating connection because the server has lost its advisory locks"
            raise PgError("08006", message, detail="It was disconnected from the cluster.", severity="FATAL")

    async def acquire(self, request: Request) -> None:
        """Wait for a lock, until ``lock_timeout``."""
        timeout_s, began_s, pause_s = self._dispatcher.locking.timeout_s, monotonic(), PAUSE_S_MIN
        steps = self._locker.acquire(request.name, request.strength)
        try:
            await StepsHandle(self._dispatcher, lambda: steps, "an advisory lock")
            while not await self._publish(request):
                if timeout_s and monotonic() - began_s >= timeout_s:
                    raise lock_timeout()
                await asyncio.sleep(pause_s)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)
        finally:
            steps.close()
            self._weaken(request)

    async def try_acquire(self, request: Request) -> bool:
        """Take a lock if it is free."""
        try:
            return self._locker.try_acquire(request.name, request.strength) and await self._publish(request)
        finally:
            self._weaken(request)

    async def release(self, request: Request) -> bool:
        """Undo one acquisition; return whether there was one."""
        if request not in self._counts.get(request.key, ()):
            kind = "ExclusiveLock" if request.is_exclusive else "ShareLock"
            self._warn(PgError("01000", f"you don't own a lock of type {kind}", severity="WARNING"))
            return False
        await self._release([request])
        return True

    async def release_all(self) -> None:
        """Release the locks of the session, but not those of its transaction."""
        counts = (pair for each in self._counts.values() for pair in each.items())
        await self._release([x for x, n in counts if not x.is_transactional for _ in range(n)])

    async def end_transaction(self, n_kept: int = 0) -> None:
        """Release the locks of the transaction, except for the first ones."""
        released, self.transactional[n_kept:] = self.transactional[n_kept:], []
        await self._release(released)

    def close(self) -> None:
        """Release all locks without waiting."""
        keys, self._counts = self._counts, {}
        for key in keys:
            self._restore(key)
        self._locker.close()

    def _mode(self, key: tuple[int, ...]) -> bool | None:
        """Return whether the session's lock is exclusive, or None if it has none."""
        return max((each.is_exclusive for each in self._counts.get(key, ())), default=None)

    def _weaken(self, request: Request) -> None:
        """Reduce the lock in the table to what has been counted."""
        mode = self._mode(request.key)
        self._locker.settle(request.name, None if mode is None else Request(request.key, mode).strength)

    def _send(self, key: tuple[int, ...], mode: bool | None) -> asyncio.Future[ProcessId]:
        name = struct.pack(f"!{len(key)}q", *key)
        sent = asyncio.wrap_future(self._backend.set_lock(name, self._owner, mode))
        sent.add_done_callback(asyncio.Future.exception)  # A cancelled statement does not retrieve it.
        return sent

    async def _publish(self, request: Request) -> bool:
        """Take in the catalog a lock that the session has in the table."""
        mode = self._mode(request.key)
        if mode is None or mode < request.is_exclusive:
            self._publishing.append(request.key)
            try:
                process = await asyncio.shield(self._send(request.key, request.is_exclusive))
            except RefusedError as error:
                if error.reason.startswith(NAMED_LOCKS_FULL):
                    raise PgError("53200", error.reason) from None
                if error.reason != NAME_LOCKED:
                    raise
                return False
            except BaseException:  # The message may still take effect.
                self._restore(request.key)
                raise
            finally:
                self._publishing.remove(request.key)
            if request.name not in self._locker.held:  # The session was closed meanwhile.
                self._restore(request.key)
                return False
            self._process = self._process if self._counts else process
        counts = self._counts.setdefault(request.key, {})
        counts[request] = counts.get(request, 0) + 1
        if request.is_transactional:
            self.transactional.append(request)
        return True

    async def _release(self, requests: list[Request]) -> None:
        sent = []
        for each in requests:
            before, counts = self._mode(each.key), self._counts[each.key]
            counts[each] -= 1
            if not counts[each]:
                del counts[each]
            if not counts:
                del self._counts[each.key]
            # The message precedes that of the next holder on this server.
            if self._mode(each.key) != before and (message := self._restore(each.key)):
                sent.append(message)
            self._weaken(each)
        if sent:
            await asyncio.wait(sent)

    def _restore(self, key: tuple[int, ...]) -> asyncio.Future[ProcessId] | None:
        """Reduce the lock in the catalog to what has been counted, repeating that during an outage."""

        def repeat_if_lost(sent: asyncio.Future[ProcessId]) -> None:
            error = sent.exception()
            if isinstance(error, OperationError) and not isinstance(error, RefusedError | ClosedError):
                self._loop.call_later(PAUSE_S_MAX, again)

        def again() -> None:
            if key in self._publishing:  # It would undo that acquisition.
                self._loop.call_later(PAUSE_S_MAX, again)
            else:
                self._restore(key)

        with suppress(ClosedError):
            (sent := self._send(key, self._mode(key))).add_done_callback(repeat_if_lost)
            return sent
        return None
