"""The promise of a data operation, which the backend completes in the store's thread."""

from collections.abc import Callable, Iterable, Sequence
from typing import Any

from crescando.client.futures.eventloop import Waker
from crescando.client.futures.promise import CALLBACK_LOCK, Promise, fork_safe_lock
from crescando.errors import ReadFailedError


class Pending(Promise[Any], gc=False, eq=False, kw_only=True):
    """A promise of an operation's outcome, with a second promise for its stability.

    Attributes
    ----------
    number : int
        The sequence number in its session; 0 until it is submitted.
    held_number : int
        If the session has held it, the number that it took then. Its handle reports that one.
    source, inputs : object
        What is needed to resend it; released when it succeeds.
    sessions : tuple of int
        The `Dispatcher.sessions` on whose behalf it is sent; empty if they are unknown.
    is_concurrent : bool
        Whether it is a read that the session's later scans need not follow: a thread is blocked on it, or it
        belongs to a query that has no place in the session's order.
    read_since_s : float
        The `time.perf_counter` at which a read was submitted; 0 for a write.
    """

    number: int = 0
    held_number: int = 0
    source: Any = None
    inputs: Any = None
    sessions: tuple[int, ...] = ()
    is_concurrent: bool = False
    read_since_s: float = 0.0
    _is_stable: bool = False
    _stable: Promise[None] | None = None

    @property
    def outcome(self) -> Promise[Any]:
        """The promise of the `ReadOutcome` or `WriteOutcome`, which is this object.

        It fails with the errors of `stable`, with `SchemaChanged` if the statement must be rebound, and for a
        read with `ReadFailedError` or `ReadLostError`. Rejected rows are counted, not raised.
        """
        return self

    def result(self) -> Any:
        """Return the outcome, or raise a copy of the error.

        The traceback refers to this object, so on the stored error it would form an uncollectable cycle.
        """
        assert self._is_done
        if (error := self._error) is None:
            return self._value
        raise copied_error(error)

    def fail(self, error: Exception) -> None:
        """See `Promise.fail`. A failed read loses its traceback, whose frames can refer to this object."""
        Promise.fail(
            self, copied_error(error).with_traceback(None) if isinstance(error, ReadFailedError) else error
        )

    @property
    def stable(self) -> Promise[None]:
        """Completes when every live replica has the operation; fails with `RefusedError` or `LostError`."""
        with _STABLE_LOCK:
            if self._stable is None:
                self._stable = Promise()
            stable = self._stable
        # Each thread writes before it reads, so either this one or the settling one sees the other's change.
        if self._is_stable or self._is_done:
            self._notify_stable(stable)
        return stable

    @staticmethod
    def stabilise_all(pendings: Iterable[Pending | None]) -> None:
        """Mark operations as stable and notify their waiters."""
        for pending in pendings:
            if pending is not None:
                pending._is_stable = True
                if pending._stable is not None:
                    pending._notify_stable(pending._stable)

    def senders(self) -> tuple[int, ...]:
        """Return `sessions`; a subclass may look them up instead."""
        return self.sessions

    def on_failure(self) -> None:
        """Hook called after a failure, before waiters are notified; possibly more than once."""

    def notify(self) -> None:
        """Run the callbacks that wait for stability and for the outcome."""
        if self._error is not None:
            self.on_failure()
        if self._stable is not None:
            self._notify_stable(self._stable)
        if self._first is not None:
            super().notify()

    @staticmethod
    def fulfil_all(pendings: Iterable[Pending | None], outcomes: Sequence[Any]) -> list[Pending]:
        """Store outcomes, and return the operations that have waiters to notify."""
        awaited = []
        for pending, outcome in zip(pendings, outcomes, strict=True):
            if pending is not None:
                pending.source = pending.inputs = None
                pending._value = outcome
                # A waiter that arrives after this sees the outcome itself.
                pending._is_done = True
                if pending._first is not None or pending._stable is not None:
                    awaited.append(pending)
        return awaited

    @staticmethod
    def notify_all(pendings: Sequence[Pending]) -> None:
        """Like `notify` for many operations, waking their asyncio tasks together."""
        wakers: list[Waker] = []
        others: list[Callable[[], None]] = []
        with CALLBACK_LOCK:
            for pending in pendings:
                first = pending._first
                is_simple = pending._error is None and pending._stable is None and pending._more is None
                if is_simple and type(first) is Waker:
                    # The usual case: one waiting task. A callback added later is run by its own thread.
                    pending._first = None
                    wakers.append(first)
                else:
                    others.append(pending.notify)
        Waker.call_all(wakers, others)

    def _notify_stable(self, stable: Promise[None]) -> None:
        with _STABLE_LOCK:
            if stable.done():
                pass
            elif self._is_stable or self._error is None:
                stable.fulfil(None)
            else:
                stable.fail(self._error)
        stable.notify()


def copied_error(error: Exception) -> Exception:
    """Return a copy of a stored error, whose traceback can grow without being stored too."""
    copy = type(error).__new__(type(error), *error.args)  # Constructors need not accept `args`.
    copy.args, copy.__cause__ = error.args, error.__cause__
    vars(copy).update(vars(error))
    return copy.with_traceback(error.__traceback__)


_STABLE_LOCK = fork_safe_lock()
"""Guards the stability promises, which are created on demand because few callers need them."""
