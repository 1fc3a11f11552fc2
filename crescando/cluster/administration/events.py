"""The cluster's event log, as fetched from the supervisors, and the streams that read it.

Every connected supervisor is long-polled, and the first reply is used, so a failed or lagging one delays
nothing. Replies agree wherever they overlap, because supervisors derive events from the same log and report
each position completely. Retention is bounded, both there and here; a reader that falls behind receives a
`Missed` event.
"""

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Awaited, Steps, checked_timeout, wait, wait_async
from crescando.common.signals import refuse_reentry
from crescando.common.threads import Future, Mutex
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.errors import ClosedError, CrescandoError, DeadlineError
from crescando.roles.protocol.messages import Watch, WatchReply
from crescando.routing.control import MessageId
from crescando.routing.events import (
    Available,
    Began,
    Dropped,
    Ended,
    EventBody,
    Failed,
    Joined,
    Left,
    Readied,
    TableChanged,
    Unavailable,
)
from crescando.types import NO_POSITION, ProcessId

RETAINED_MAX = 4096
"""Events retained for readers; supervisors retain the same number."""

POLL_S = 0.25
"""Interval between checks for supervisors without an outstanding request."""


@dataclass(frozen=True, slots=True)
class Missed:
    """A gap: events between position ``after`` and this event are no longer retained."""

    after: int


@dataclass(frozen=True, slots=True)
class Occurrence:
    """A cluster event, such as `Joined`, `Failed`, `Began`, `Ended`, `Dropped` or `Missed`.

    Events can share a log position, so resume from `EventStream.position`.
    """

    position: int
    what: EventBody | Missed

    def __str__(self) -> str:
        return f"{self.position}: {describe_event(self.what)}"


def describe_event(what: EventBody | Missed) -> str:
    from crescando.cluster.administration.plans import describe, ring_share

    match what:
        case Joined(process):
            return f"{process} joined"
        case Left(process):
            return f"{process} left"
        case Failed(process):
            return f"{process} was voted out"
        case Unavailable(process, scope):
            return f"{process} is not responding and holds the only replica of {ring_share(scope)}"
        case Available(process):
            return f"{process} is responding again or is no longer needed"
        case Began(change, transformation, copies):
            return f"{_change_name(change)} started: {describe(transformation)}; {len(copies)} transfers"
        case Readied(change, copy):
            return f"{_change_name(change)}: transfer {copy} completed"
        case Ended(change):
            return f"{_change_name(change)} completed"
        case Dropped(change, reason):
            return f"{_change_name(change)} was dropped: {reason}"
        case TableChanged(name, how):
            return f"table {name!r} was {how}"
        case Missed(after):
            return f"some events after position {after} are no longer available"


def _change_name(change: MessageId) -> str:
    return f"change {change.number} of {change.sender}"


class EventLog:
    """Polls the supervisors after `start`, and retains the newest events.

    `client` returns the current client process. It is called in the event loop, so it must not connect.
    """

    def __init__(self, client: Callable[[], LoopBackend]) -> None:
        self._client = client
        self._lock = Mutex()
        self._changed: Future[None] = Future()
        self._events: deque[Occurrence] = deque()
        self._since: int = NO_POSITION
        """Events are complete above this position and up to `_upto`, inclusive."""
        self._upto: int = NO_POSITION
        self._polling: set[ProcessId] = set()  # Supervisors with an outstanding request.
        self._gaps: dict[ProcessId, int] = {}
        """The supervisors that no longer have the next event, and where their history begins."""
        self._is_started = False
        self._is_closed = False

    def start(self) -> None:
        with self._lock:
            is_first, self._is_started = not self._is_started, True
        if is_first:
            # The set of connected supervisors may be read only in the event loop, which modifies it.
            self._client().call_later(0.0, self._tick)

    def close(self) -> None:
        """Stop polling and end the streams."""
        with self._lock:
            self._is_closed = True
        self._wake_readers()

    # Polling.

    def _tick(self) -> None:
        if self._is_closed:
            return
        try:
            client = self._client()
            for process in () if client.is_over else tuple(client.core.supers):
                self._poll(client, process)
            client.call_later(POLL_S, self._tick)
        except ClosedError:
            self.close()

    def _poll(self, client: LoopBackend, process: ProcessId) -> None:
        with self._lock:
            if self._is_closed or process in self._polling:
                return
            self._polling.add(process)
            after = self._upto
        client.out_of_band.ask(process, partial(Watch, after=after)).add_done_callback(
            partial(self._on_reply, process)
        )

    def _on_reply(self, process: ProcessId, future: Future[object]) -> None:
        with self._lock:
            self._polling.discard(process)
        try:
            reply = future.result()
        except CrescandoError:
            # `_tick` retries if the supervisor is still connected.
            return
        client = self._client()
        if isinstance(reply, WatchReply):
            self._merge(process, reply, client.core.supers)
            if process not in self._gaps and not client.is_over:
                self._poll(client, process)

    def _merge(self, process: ProcessId, reply: WatchReply, supers: set[ProcessId]) -> None:
        """Append the new events of a reply, or a `Missed` event once no supervisor can fill a gap."""
        with self._lock:
            if reply.since > self._upto:
                self._gaps[process] = reply.since
                others = self._polling | supers
                if not others <= self._gaps.keys():
                    # Another supervisor may still have the events.
                    return
                first = min(self._gaps.values())
                self._append(Occurrence(first, Missed(self._upto)))
                self._upto = first
                self._gaps.clear()
                is_new = True
            else:
                self._gaps.pop(process, None)
                new = [Occurrence(e.position, e.what) for e in reply.events if e.position > self._upto]
                for event in new:
                    self._append(event)
                self._upto = max(self._upto, reply.upto)
                is_new = bool(new)
        if is_new:
            self._wake_readers()

    def _append(self, event: Occurrence) -> None:
        self._events.append(event)
        if len(self._events) > RETAINED_MAX:
            self._since = self._events.popleft().position

    def _wake_readers(self) -> None:
        with self._lock:
            changed, self._changed = self._changed, Future()
        changed.set_result(None)

    # Reading.

    def after(self, position: int) -> tuple[list[Occurrence], Future[None]]:
        """Return the events after a position, and a future that completes when more arrive.

        Raises `ClosedError` if the log is closed and has no such events.
        """
        with self._lock:
            found = [event for event in self._events if event.position > position]
            if position < self._since:
                # Only some events of that position may remain, so the gap includes it.
                found = [event for event in found if event.position > self._since]
                found.insert(0, Occurrence(self._since, Missed(position)))
            if self._is_closed and not found:
                raise ClosedError("the store is closed")
            return found, self._changed

    def outcome_of(self, change: MessageId) -> Occurrence | None:
        """Return the event that completed or dropped a ring change, if it is retained."""
        with self._lock:
            for event in reversed(self._events):
                if isinstance(event.what, Ended | Dropped) and event.what.change == change:
                    return event
        return None


class EventStream:
    """An iterator over cluster events in log order, for ``for`` and ``async for``.

    Created by ``store.cluster.events()``. It starts after log position ``after`` and ends after
    ``timeout_s`` seconds without an event (one day if None).

    Attributes
    ----------
    position : int
        Pass this as ``after`` to resume without missing events. If only some events of one log position
        have been consumed, those are repeated.
    """

    def __init__(
        self, dispatcher: Dispatcher, event_log: EventLog, after: int, timeout_s: float | None
    ) -> None:
        self.position = after
        self._dispatcher = dispatcher
        self._event_log = event_log
        self._timeout_s = checked_timeout(timeout_s, TIMEOUT_S_MAX)
        self._ready: deque[Occurrence] = deque()

    def _steps(self) -> Steps[Occurrence]:
        while not self._ready:
            found, changed = self._event_log.after(self.position)
            if not found:
                yield changed
            self._ready.extend(found)
        event = self._ready.popleft()
        is_last = not self._ready or self._ready[0].position > event.position
        self.position = event.position if is_last else event.position - 1
        return event

    def __iter__(self) -> EventStream:
        return self

    def __next__(self) -> Occurrence:
        self._dispatcher.check_process()
        refuse_reentry()
        try:
            return wait(self._steps(), self._timeout_s, what="the next event")
        except DeadlineError, ClosedError:
            raise StopIteration from None

    def __aiter__(self) -> EventStream:
        return self

    async def __anext__(self) -> Occurrence:
        self._dispatcher.check_process()
        try:
            return await Awaited(wait_async(self._steps(), self._timeout_s, what=lambda: "the next event"))
        except DeadlineError, ClosedError:
            raise StopAsyncIteration from None
