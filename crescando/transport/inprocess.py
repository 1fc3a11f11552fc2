"""A transport between the processes of one event loop, as in an embedded store.

Messages are immutable, so they are passed by reference. The simulator sends the same messages through the
wire codec, which keeps the two paths equivalent.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from crescando.process import Scheduler
from crescando.transport.base import QUEUE_BYTES, Channel, Endpoint, Transport, size_of
from crescando.types import ProcessId

QUEUE_MAX = 65_536
"""Limit on undelivered messages in one direction; far above what flow control allows.

A send beyond this limit or `QUEUE_BYTES` closes the connection.
"""

SIZE_CHECK_MIN = 16
"""Sizes are not estimated while an inbox is shorter than this, because its process is keeping up."""

_OPENED, _CLOSED = object(), object()


class _Inbox:
    """The messages and connection events that wait for one process, in arrival order.

    Attributes
    ----------
    endpoint : Endpoint or None
        None after the process is detached; arrivals are then discarded.
    schedule : callable
        Schedules a delivery; call it before appending to an empty inbox.
    """

    __slots__ = ("_has_events", "arrived", "endpoint", "n_drains", "schedule")

    def __init__(self, endpoint: Endpoint, scheduler: Scheduler) -> None:
        self.endpoint: Endpoint | None = endpoint
        self.schedule: Callable[[], object] = partial(scheduler.call_soon, self._deliver)
        self.arrived: list[tuple[InProcessChannel, Any]] = []
        self.n_drains = 0
        self._has_events = False

    def post_event(self, channel: InProcessChannel, event: object) -> None:
        """Queue the event `_OPENED` or `_CLOSED`."""
        if not self.arrived:
            self.schedule()
        self.arrived.append((channel, event))
        self._has_events = True

    def _deliver(self) -> None:
        # Later arrivals wait for the next delivery, so that other processes are not starved.
        arrived, self.arrived = self.arrived, []
        self.n_drains += 1
        if self._has_events:
            self._has_events = False
            self._deliver_one_by_one(arrived)
        elif self.endpoint is not None:
            self.endpoint.received_all(arrived)

    def _deliver_one_by_one(self, arrived: list[tuple[InProcessChannel, Any]]) -> None:
        for channel, message in arrived:
            endpoint = self.endpoint
            if endpoint is None:
                return
            if message is _OPENED:
                endpoint.opened(channel)
            elif message is _CLOSED:
                endpoint.closed(channel)
            else:
                endpoint.received(channel, message)


class InProcessChannel(Channel):
    """One end of an in-process connection. `inbox` is the owner's; `send` appends to the other end's."""

    def __init__(self, hub: InProcessHub, owner: ProcessId, peer: ProcessId, inbox: _Inbox) -> None:
        self.peer = peer
        self.inbox = inbox
        self._hub = hub
        self._owner = owner
        self._other: InProcessChannel | None = None
        self._n_queued = self._queued_bytes = self._largest = 0
        self._counted_drain = 0
        self._is_open = True

    def open(self, other: InProcessChannel) -> None:
        """Link this end to the other one and report the connection as open."""
        self._other = other
        self.inbox.post_event(self, _OPENED)

    def send(self, message: Any) -> None:
        other = self._other
        if other is None:
            return
        arrived = other.inbox.arrived
        if not arrived:
            other.inbox.schedule()
        elif len(arrived) >= SIZE_CHECK_MIN and not other._has_room_for(message):
            self.close()
            return
        arrived.append((other, message))

    def close(self) -> None:
        other = self._other
        self._end()
        if other is not None:
            other._end()

    def _has_room_for(self, message: Any) -> bool:
        """Count an incoming message, or return False if the queue limits are exceeded.

        The counts restart whenever the inbox is drained, which `_counted_drain` detects.
        """
        if self._counted_drain != self.inbox.n_drains:
            self._counted_drain = self.inbox.n_drains
            self._n_queued = self._queued_bytes = self._largest = 0
        # The largest message is exempt, so that one of any size can pass.
        if self._n_queued >= QUEUE_MAX or self._queued_bytes > QUEUE_BYTES + self._largest:
            return False
        size = size_of(message)
        self._n_queued += 1
        self._queued_bytes += size
        self._largest = max(self._largest, size)
        return True

    def _end(self) -> None:
        if self._is_open:
            self._is_open = False
            self._other = None
            self._hub.forget(self._owner, self)
            # Messages that are already queued are delivered first.
            self.inbox.post_event(self, _CLOSED)


class InProcessHub(Transport):
    """Connects the processes of one store; two stores never share one."""

    def __init__(self, scheduler: Scheduler) -> None:
        self.scheduler = scheduler
        self._inboxes: dict[ProcessId, _Inbox] = {}
        self._channels: dict[ProcessId, dict[ProcessId, InProcessChannel]] = {}

    def attach(self, process: ProcessId, endpoint: Endpoint) -> None:
        if process in self._inboxes:
            raise ValueError(f"{process} is already attached")
        self._inboxes[process] = _Inbox(endpoint, self.scheduler)
        self._channels[process] = {}

    def detach(self, process: ProcessId) -> None:
        inbox = self._inboxes.pop(process, None)
        if inbox is not None:
            inbox.endpoint = None
        for channel in list(self._channels.pop(process, {}).values()):
            channel.close()

    def connect(self, process: ProcessId, peer: ProcessId) -> None:
        channels = self._channels.get(process)
        if channels is None or peer in channels:
            return
        if peer not in self._inboxes:
            self.scheduler.call_soon(lambda: self._refuse(process, peer))
            return
        near = InProcessChannel(self, process, peer, self._inboxes[process])
        far = InProcessChannel(self, peer, process, self._inboxes[peer])
        channels[peer] = near
        self._channels[peer][process] = far
        near.open(far)
        far.open(near)

    def forget(self, process: ProcessId, channel: InProcessChannel) -> None:
        """Unregister a closed channel."""
        channels = self._channels.get(process)
        if channels is not None and channels.get(channel.peer) is channel:
            del channels[channel.peer]

    def _refuse(self, process: ProcessId, peer: ProcessId) -> None:
        inbox = self._inboxes.get(process)
        if inbox is not None and inbox.endpoint is not None:
            inbox.endpoint.refused(peer)
