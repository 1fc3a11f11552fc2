"""Locks on keys that an application chooses, which exclude all clients of a cluster.

A lock is taken first in the lock queues, which order the waiters and find deadlocks. No commit validates it,
so it is then also taken in the catalog. That has the previous holder's lock until its release is logged.
"""

import asyncio
import struct
from collections import Counter
from contextlib import closing, suppress
from itertools import count

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import StepsHandle
from crescando.client.futures.waiting import Steps
from crescando.client.locks.catalog import RESEND_S
from crescando.client.locks.locker import Locker
from crescando.client.locks.table import LockTable
from crescando.client.transactions.buffer.layout import Name
from crescando.errors import (
    NAME_LOCKED,
    NAMED_LOCKS_FULL,
    ClosedError,
    OperationError,
    RefusedError,
    StatementError,
)
from crescando.locking.messages import NamedKey
from crescando.locking.modes import LockStrength
from crescando.locking.queues import ADVISORY
from crescando.types import ProcessId

Key = tuple[int, ...]

_STRENGTHS = {None: None, False: LockStrength.SHARE, True: LockStrength.UPDATE}


class AdvisoryLocks:
    """One holder of advisory locks; see `Session.advisory_locks`. Use it in one event loop only.

    A key is a tuple of up to four 64-bit integers. Each acquisition counts, and needs its own release.
    """

    def __init__(self, dispatcher: Dispatcher) -> None:
        self._dispatcher, self._backend = dispatcher, dispatcher.root.unordered.backend
        self._owner = next(dispatcher.root.shared.setdefault(AdvisoryLocks, count()))
        self._locker = Locker(LockTable.of(dispatcher), dispatcher.locking, dispatcher.party)
        self._locker.is_lasting = True
        self._counts: dict[Key, Counter[bool]] = {}
        """The acquisitions of each key, by whether they are exclusive."""
        self._process: ProcessId | None = None
        self._publishing: list[Key] = []

    @property
    def is_lost(self) -> bool:
        """Whether the cluster has released the locks, because it has restarted or has expelled the client."""
        return bool(self._counts) and self._backend.process != self._process

    async def acquire(self, key: Key, *, shared: bool = False) -> None:
        """Wait for a lock. `Session.locking` limits the wait, and a deadlock raises `DeadlockError`."""
        name, strength = _name(key), LockStrength.SHARE if shared else LockStrength.UPDATE
        try:
            while True:
                await self._run(self._locker.acquire(name, strength))
                if await self._publish(key, not shared):
                    return
                await self._run(self._locker.await_logged(NamedKey(_packed(key), self._owner, not shared)))
        finally:
            self._weaken(key)

    async def try_acquire(self, key: Key, *, shared: bool = False) -> bool:
        """Take a lock if it is free, and return whether it was."""
        name, strength = _name(key), LockStrength.SHARE if shared else LockStrength.UPDATE
        try:
            is_taken = await self._run(self._locker.attempt([name], strength, is_final=True))
            return bool(is_taken) and await self._publish(key, not shared)
        finally:
            self._weaken(key)

    async def _run[T](self, steps: Steps[T]) -> T:
        with closing(steps):
            return await StepsHandle(self._dispatcher, lambda: steps, "an advisory lock")

    async def release(self, key: Key, *, shared: bool = False) -> bool:
        """Undo one acquisition, and return whether there was one."""
        counts, before = self._counts.get(key, Counter()), self._mode(key)
        if not counts[not shared]:
            return False
        counts[not shared] -= 1
        if not counts.total():
            del self._counts[key]
        # The message precedes that of the next holder in this client.
        sent = self._restore(key) if self._mode(key) != before else None
        self._weaken(key)
        if sent is not None:
            await asyncio.wait([sent])
        return True

    def close(self) -> None:
        """Release all locks without waiting."""
        keys, self._counts = self._counts, {}
        for key in keys:
            self._restore(key)
        self._locker.close()

    def _mode(self, key: Key) -> bool | None:
        """Return whether the lock on a key is exclusive, or None if there is none."""
        return self._counts[key][True] > 0 if key in self._counts else None

    def _weaken(self, key: Key) -> None:
        """Reduce the lock in the queues to what has been counted."""
        self._locker.settle(_name(key), _STRENGTHS[self._mode(key)])

    def _send(self, key: Key, mode: bool | None) -> asyncio.Future[ProcessId]:
        sent = asyncio.wrap_future(self._backend.config.set_lock(_packed(key), self._owner, mode))
        sent.add_done_callback(asyncio.Future.exception)  # A cancelled caller does not retrieve it.
        return sent

    async def _publish(self, key: Key, is_exclusive: bool) -> bool:
        """Record in the catalog an advisory lock that the lock queues have granted."""
        if (mode := self._mode(key)) is None or mode < is_exclusive:
            self._publishing.append(key)
            try:
                process = await asyncio.shield(self._send(key, is_exclusive))
            except RefusedError as error:
                if error.reason.startswith(NAMED_LOCKS_FULL):
                    raise RefusedError(error.reason, "53200") from None
                if error.reason != NAME_LOCKED:
                    raise
                return False
            except BaseException:  # The message may still take effect.
                self._restore(key)
                raise
            finally:
                self._publishing.remove(key)
            if _name(key) not in self._locker.held:  # It was closed, or the client was expelled.
                self._restore(key)
                return False
            self._process = self._process if self._counts else process
        self._counts.setdefault(key, Counter())[is_exclusive] += 1
        return True

    def _restore(self, key: Key) -> asyncio.Future[ProcessId] | None:
        """Reduce the lock in the catalog to what has been counted, repeating that during an outage."""

        def repeat_if_lost(sent: asyncio.Future[ProcessId]) -> None:
            error = sent.exception()
            if isinstance(error, OperationError) and not isinstance(error, RefusedError | ClosedError):
                sent.get_loop().call_later(RESEND_S, again)

        def again() -> None:
            if key in self._publishing:  # It would undo that acquisition.
                asyncio.get_running_loop().call_later(RESEND_S, again)
            else:
                self._restore(key)

        with suppress(ClosedError):
            (sent := self._send(key, self._mode(key))).add_done_callback(repeat_if_lost)
            return sent
        return None


def _packed(key: Key) -> bytes:
    return struct.pack(f"!{len(key)}q", *key)


def _name(key: Key) -> Name:
    is_tuple = type(key) is tuple and 0 < len(key) <= 4
    if not (is_tuple and all(type(each) is int and each >> 63 in (0, -1) for each in key)):
        raise StatementError(
            f"the key of a lock must be a tuple of one to four 64-bit integers, not {key!r:.80}"
        )
    return ADVISORY, (), key
