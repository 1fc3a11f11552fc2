"""The public interface of a change feed. It consumes the batches that a `Tap` queues in a `Subscription`."""

from collections.abc import Callable
from contextlib import suppress
from typing import Self

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.feeds.subscription import ChangeBatch, Subscription
from crescando.client.feeds.tap import Tap
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Awaited, Steps, checked_timeout, wait, wait_async
from crescando.common.signals import ends_work, refuse_reentry
from crescando.errors import DeadlineError, StatementError
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema

RETAIN_S_MIN, RETAIN_S_MAX = 1.0, 7 * 86_400.0


class Feed:
    """The rows that match a predicate and then their changes, returned by `Table.subscribe`.

    Iterate over it with ``for`` or ``async for``, or call `poll`. It is a context manager for both ``with``
    and ``async with``; entering waits until the subscription is in effect. Iteration blocks until the next
    change, also through outages, and ends when the feed is closed.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        table: str,
        bind: Callable[[TableSchema], Request],
        keep: str,
        after: str | None,
        retain_s: float,
        by_stored_key: bool = False,
    ) -> None:
        dispatcher.check_entry()
        if dispatcher.home is not dispatcher:
            raise StatementError("a transaction cannot subscribe; use a table of the session")
        if keep not in ("latest", "all"):
            raise StatementError(f"keep must be 'latest' or 'all', not {keep!r}")
        if not (isinstance(retain_s, (int, float)) and RETAIN_S_MIN <= retain_s <= RETAIN_S_MAX):
            raise StatementError(f"retain_s must be between 1 and {RETAIN_S_MAX:.0f}, not {retain_s!r}")
        request = bind(dispatcher.schema(table))
        with dispatcher.lock:
            tap: Tap = dispatcher.taps.get(table) or dispatcher.taps.setdefault(table, Tap(dispatcher, table))
        sub = Subscription(
            bind, request, keep == "all", float(retain_s), tap.lock, by_stored_key=by_stored_key
        )
        sub.update_prefix()
        if after is not None:
            sub.resume(after)
        self._dispatcher, self._tap, self._subscription, self._label = (
            dispatcher,
            tap,
            sub,
            f"the subscription to table {table!r}",
        )
        tap.add(sub)

    @property
    def token(self) -> str | None:
        """A token that resumes after all batches received so far; None before the first.

        Unlike the token of the last batch, it stays fresh while no matching row changes.
        """
        return self._subscription.token()

    def poll(self, timeout_s: float = 0.0) -> ChangeBatch | None:
        """Return the next batch, or None if there is none within `timeout_s` seconds or the feed is closed.

        Raises
        ------
        UnknownTableError, StatementError
            If the table was dropped, or the predicate no longer fits it.
        ReadFailedError
            If the predicate fails on a row, or the snapshot is too large.
        ClosedError
            If the session is closed.
        """
        refuse_reentry()
        with suppress(DeadlineError):
            return wait(self._next(), checked_timeout(timeout_s, 0.0), what=self._label)
        return None

    async def poll_async(self, timeout_s: float = 0.0) -> ChangeBatch | None:
        """Like `poll`, but awaitable."""
        with suppress(DeadlineError):
            return await Awaited(
                wait_async(self._next(), checked_timeout(timeout_s, 0.0), what=self._label.__str__)
            )
        return None

    @ends_work
    def close(self) -> None:
        """End the subscription. Any thread may call this; a blocked iteration then ends."""
        sub = self._subscription
        with sub.lock:
            sub.is_closed, waiters = True, sub.take_waiters()
        for waiter in waiters:
            waiter.notify()
        self._tap.wake()

    def _next(self) -> Steps[ChangeBatch | None]:
        sub = self._subscription
        self._dispatcher.check_process()
        while True:
            with sub.lock:
                if sub.is_closed:
                    return None
                if (batch := sub.pop()) is not None:
                    return batch
                if sub.error is not None:
                    raise sub.error
                waiter, needs_snapshot = sub.waiter(), not (sub.lease or sub.wants_snapshot)
                sub.wants_snapshot = True
            if needs_snapshot:
                self._tap.wake()
            yield from sub.wait(waiter)

    def _started(self) -> Steps[Self]:
        sub = self._subscription
        try:
            while True:
                with sub.lock:
                    if sub.is_started or sub.is_closed:
                        return self
                    if sub.error is not None:
                        raise sub.error
                    waiter = sub.waiter()
                yield from sub.wait(waiter)
        except GeneratorExit:
            sub.is_closed = True
            raise

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> ChangeBatch:
        while (batch := self.poll(TIMEOUT_S_MAX)) is None:
            if self._subscription.is_closed:
                raise StopIteration
        return batch

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ChangeBatch:
        while (batch := await self.poll_async(TIMEOUT_S_MAX)) is None:
            if self._subscription.is_closed:
                raise StopAsyncIteration
        return batch

    def __enter__(self) -> Self:
        refuse_reentry()
        return wait(self._started(), self._dispatcher.timeout_s, what=self._label)

    def __exit__(self, *_: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return await Awaited(
            wait_async(self._started(), self._dispatcher.timeout_s, what=self._label.__str__)
        )

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        # A finalizer must not take locks. The tap sees the flag in its next full round.
        if hasattr(self, "_subscription"):
            self._subscription.is_closed = True

    def __repr__(self) -> str:
        return f"<feed: {self._label}{', closed' if self._subscription.is_closed else ''}>"
