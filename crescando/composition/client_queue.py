"""What users' threads have submitted and a store's loop has not taken yet.

Rules of the file: the loop is woken once for all that waits, and takes it in the order of
submission, so much in each of its turns that one client's million do not hold up what others
do in the loop. What the tasks of an event loop submit in one turn waits for its end, so that
the operations of a thousand tasks make one batch: each batch costs a message to the
routers and a scan. Likewise, a pipelining thread's operations are held while it keeps submitting.
A thread that is about to block on a held operation releases them all.

The operations of a session that have no outcome yet, and what becomes of them.

Rules of the file: users' threads add operations, under the lock of the store's loop; the loop's
thread settles them. Whoever ends the session takes what is left away from it, and settles that
himself: each operation is settled by the one who has taken it, once.
"""

from __future__ import annotations

from asyncio import AbstractEventLoop, TimerHandle
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from itertools import repeat
from threading import Lock
from typing import Generic, TypeVar

from crescando.client.futures.pending import Pending
from crescando.errors import ClosedError
from crescando.roles.client.tracking.records import Executed
from crescando.runtime.loop import LoopThread


class Unsettled(dict[int, Pending]):
    """The operations without an outcome, by number."""

    def oldest(self) -> Pending | None:
        """Return the first operation."""
        # One call that allocates nothing, so that no other thread changes the dict meanwhile.
        return self.get(min(self, default=0))

    def settle(self, executed: Executed) -> list[Pending]:
        """Store outcomes, and return the operations that have waiters to notify."""
        return Pending.keep_all(map(self.pop, executed.tokens, repeat(None)), executed.outcomes)

    def settle_stable(self, tokens: Sequence[int]) -> None:
        """Mark operations as stable."""
        Pending.stabilise_all(map(self.get, tokens))

    def fail(self, token: int, error: Exception) -> list[Pending]:
        """Store an operation's error, and return the operation unless it was already settled."""
        operation = self.pop(token, None)
        if operation is None:
            return []
        operation.fail(error)
        return [operation]

    def fail_all(self, error: Exception) -> None:
        """Fail every operation and notify its waiters."""
        for token in list(self):
            # The loop may still take some.
            for pending in self.fail(token, error):
                pending.tell()


E = TypeVar("E")

AT_ONCE = 1 << 11
"""Operations of one client that are taken in one turn of the loop; what was submitted together is not cut."""

AHEAD = 1 << 14
"""Operations that may wait while a thread goes on submitting: the loop always finds enough."""

TURN_MAX_S = 0.02
"""Longest wait for the end of a caller's event loop iteration; a notebook cell is one long iteration."""

LINGER_S, BURST = 0.002, 8
"""Held operations are sent once fewer than `BURST` arrive in `LINGER_S`, or after `TURN_MAX_S`."""

LOOK_S = 0.1
"""So often whoever waits for the loop looks whether it has ended."""


class Submitted(Generic[E]):
    """A queue in front of a store's loop.

    Parameters
    ----------
    loop : LoopThread
        Its lock guards the queue.
    take : callable
        Called in the loop's thread with what waits.
    count : callable
        Gives how many operations an entry stands for.
    at_once : int
        With so many operations it is given no more in one turn.
    ahead : int
        How many may wait before `make_room` does.
    """

    def __init__(
        self,
        loop: LoopThread,
        take: Callable[[deque[E]], object],
        count: Callable[[E], int],
        at_once: int = AT_ONCE,
        ahead: int = AHEAD,
    ) -> None:
        self._loop = loop
        self._at_once = at_once
        self._ahead = ahead
        self._take = take
        self._count = count
        self._waiting: deque[E] = deque()
        self._n_added = self._n_taken = 0
        self._is_handed_over = self._has_timer = self._is_lingering = False
        self._linger: TimerHandle | None = None
        self._turn: AbstractEventLoop | None = None
        """The event loop whose turn's end hands over what waits."""

    def add(self, entry: E, here: AbstractEventLoop | None) -> bool:
        """Take an entry, under the lock; says whether `see_to_it` must be called behind it.

        Parameters
        ----------
        entry : object
        here : AbstractEventLoop or None
            The running event loop whose turn may end first.
        """
        self._waiting.append(entry)
        self._n_added += self._count(entry)
        if self._is_handed_over or (here is not None and here is self._turn):
            return False
        # Of two event loops the one whose turn ends first serves both.
        self._is_handed_over, self._turn = here is None, here
        return True

    def hold(self, entry: E) -> bool:
        """Queue one operation, under the lock, expecting more; return whether to call `linger`."""
        self._waiting.append(entry)
        self._n_added += 1
        return not (self._is_lingering or self._is_handed_over)

    def linger(self) -> None:
        """Send the held operations when their burst ends."""
        self._is_lingering = True
        try:
            self._loop.hand_over(self._start_lingering)
        except BaseException:
            self._is_lingering = False
            raise

    def _start_lingering(self, until_s: float | None = None) -> None:
        if self._linger is None:
            loop = self._loop.loop
            until_s = until_s or loop.time() + TURN_MAX_S
            self._linger = loop.call_later(LINGER_S, self._on_lingered, self._n_added, until_s)

    def _on_lingered(self, n_before: int, until_s: float) -> None:
        self._linger = None
        is_growing = n_before + BURST <= self._n_added < self._n_taken + self._at_once
        if is_growing and self._loop.loop.time() < until_s:
            self._start_lingering(until_s)
        else:
            self._take_some()

    def see_to_it(self, here: AbstractEventLoop | None) -> None:
        """See to it that what waits is taken; with what `add` was given.

        Raises
        ------
        ClosedError
            If the store's loop has ended.
        """
        if here is None:
            self._loop.hand_over(self._take_some)
        else:
            here.call_soon(self.hurry)
            if not self._has_timer:
                self._has_timer = True
                self._soon(self._start_timer)

    def _start_timer(self) -> None:
        self._loop.loop.call_later(TURN_MAX_S, self._on_timer)

    def _on_timer(self) -> None:
        self._has_timer = False
        self.hurry()

    def make_room(self) -> None:
        """Wait until what waits is taken, if it is much.

        Whoever submits a million operations would else take the interpreter from all who answer them, and
        from other clients, for as long as that takes. Not for the loop's thread, nor an event loop's.
        """
        if self._n_added - self._n_taken < self._ahead:
            return
        gate = Lock()
        gate.acquire()
        # Whoever submits next is told that the loop has ended.
        with suppress(ClosedError):
            self.hand_over(gate.release)
            while not gate.acquire(timeout=LOOK_S) and not self._loop.is_stopped:
                pass

    def hurry(self) -> None:
        """Send what is queued without further delay."""
        if self._turn is None and (self._is_handed_over or not self._waiting):
            return
        with self._loop.lock:
            self._turn = None
            if self._is_handed_over or not self._waiting:
                return
            self._is_handed_over = True
        self._soon(self._take_some)

    def hand_over(self, callback: Callable[[], object]) -> None:
        """Have something called in the store's loop, behind everything that is submitted by then.

        Raises
        ------
        ClosedError
            If that has ended.
        """
        wanted = self._n_added

        def behind() -> None:
            try:
                if self._n_taken < wanted:
                    with self._loop.lock:
                        some = self._first()
                    self._take(some)
            finally:
                # In the same pass if possible: a brief read would complete before its cancellation.
                if self._n_taken >= wanted:
                    callback()
                else:
                    self._soon(behind)

        self._loop.hand_over(behind)

    def _take_some(self) -> None:
        """Take what comes first; the loop turns to others before it takes more."""
        with self._loop.lock:
            some = self._first()
            self._is_handed_over = is_more = bool(self._waiting)
            self._is_lingering = False
        if self._linger is not None:
            self._linger.cancel()
            self._linger = None
        # Before anything can fail.
        if is_more:
            self._soon(self._take_some)
        if some:
            self._take(some)

    def _first(self) -> deque[E]:
        """Give what is taken in one turn."""
        waiting = self._waiting
        if self._n_added - self._n_taken <= self._at_once:
            self._n_taken, self._waiting = self._n_added, deque()
            return waiting
        some: deque[E] = deque()
        stop = self._n_taken + self._at_once
        while self._n_taken < stop:
            some.append(waiting.popleft())
            self._n_taken += self._count(some[-1])
        return some

    def _soon(self, callback: Callable[[], None]) -> None:
        # Whoever ends the store's loop fails what it has not taken.
        with suppress(ClosedError):
            self._loop.hand_over(callback)
