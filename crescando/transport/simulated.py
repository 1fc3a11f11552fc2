"""The simulator's virtual clock and its deterministic network with fault injection.

Invariants:

- Every delay comes from the seeded generator.
- An open connection is FIFO and lossless in each direction. Faults close connections or delay messages; they
  never reorder or invent any.
- There are two exceptions. A *half-open* connection drops messages while one or both ends consider it open. A
  *repeat* delivers the last messages of one connection again at the start of the next.
- Bandwidth is unlimited except across a `Throttle`, where urgent messages overtake queued ones.
- With a codec, every message is serialised, so that no two processes share an object.
"""

import heapq
import random
from collections import deque
from collections.abc import Callable, Collection
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from crescando.transport.bandwidth import Throttle, piece_bytes
from crescando.transport.base import QUEUE_BYTES, Channel, Codec, Endpoint, Transport, is_urgent, size_of
from crescando.types import ProcessId


@dataclass(slots=True, eq=False)
class VirtualTimer:
    """A callback scheduled in virtual time. Ties run in scheduling order."""

    callback: Callable[[], None]
    is_cancelled: bool = False

    def cancel(self) -> None:
        self.is_cancelled = True


class VirtualTime:
    """The clock and timer queue of a simulation."""

    def __init__(self) -> None:
        self._now_s = 0.0
        # Tuples compare fast, and the unique sequence number breaks ties.
        self._timers: list[tuple[float, int, VirtualTimer]] = []
        self._sequence = 0
        self.n_events = 0

    def now_s(self) -> float:
        return self._now_s

    def call_soon(self, callback: Callable[[], None]) -> VirtualTimer:
        """Schedule a callback after those that are already due."""
        return self.call_at(self._now_s, callback)

    def call_at(self, when_s: float, callback: Callable[[], None]) -> VirtualTimer:
        """Schedule a callback at a virtual time, or now if that has passed."""
        self._sequence += 1
        event = VirtualTimer(callback)
        now_s = self._now_s
        heapq.heappush(self._timers, (when_s if when_s > now_s else now_s, self._sequence, event))
        return event

    def run_until(self, until_s: float, *, events_max: int | None = None) -> None:
        """Run callbacks and advance the clock to `until_s`, unless `n_events` reaches `events_max`."""
        timers, pop = self._timers, heapq.heappop
        while timers and timers[0][0] <= until_s:
            if events_max is not None and self.n_events >= events_max:
                return
            when_s, _, event = pop(timers)
            if event.is_cancelled:
                continue
            self._now_s = when_s
            self.n_events += 1
            event.callback()
        self._now_s = max(self._now_s, until_s)


@dataclass(slots=True)
class NetworkFaults:
    """The active faults, by (sender, receiver), so that partitions can be asymmetric.

    Messages on a `cut` link are held back. `slow` multiplies a link's delay.
    """

    cut: set[tuple[ProcessId, ProcessId]] = field(default_factory=set)
    slow: dict[tuple[ProcessId, ProcessId], float] = field(default_factory=dict)
    throttles: list[Throttle] = field(default_factory=list)


@dataclass(slots=True, eq=False)
class _Queued:
    """A message that waits for bandwidth, and the event that delivers it."""

    event: Callable[[Endpoint], None]
    n_left: int
    is_urgent: bool


class SimulatedChannel(Channel):
    """One end of a simulated connection."""

    def __init__(
        self, network: SimulatedNetwork, owner: ProcessId, peer: ProcessId, *, is_initiator: bool
    ) -> None:
        self.peer = peer
        self.network = network
        self.owner = owner
        self.is_initiator = is_initiator
        self.other: SimulatedChannel | None = None
        self.is_open = True
        self.is_announced = False  # Whether the owner has been notified that it is open.
        self.is_broken = False  # Half-open: messages are dropped silently.
        self.unread_bytes = 0
        self.arrives_s = 0.0  # The arrival time of the last event sent, which keeps the order FIFO.
        self.held: list[Callable[[Endpoint], None]] = []  # Events sent while the link is cut.
        self.arrived: deque[Any] = deque(maxlen=network.keep_arrived)
        self.queued: deque[_Queued] = deque()
        self.is_transmitting = False  # Whether a piece of a queued message is crossing a throttle.
        self.on_progress: Callable[[], None] | None = None

    def watch_progress(self, callback: Callable[[], None]) -> None:
        self.on_progress = callback

    def send(self, message: Any) -> None:
        other = self.other
        if not self.is_open or other is None:
            return
        if self.network.on_send is not None:
            self.network.on_send(self.owner, self.peer, message)
        if self.is_broken:
            return
        if self.unread_bytes > self.network.queue_bytes and not self.network.is_progressing(self):
            self.close()
            return
        n_before = self.network.n_bytes
        carried, size = self.network.carry(self, message), self.network.message_size(message)
        self.unread_bytes += size

        def read(endpoint: Endpoint) -> None:
            self.unread_bytes -= size
            other.deliver(endpoint, carried)

        if self.queued or (self.network.faults.throttles and self.network.path_of(self)):
            self._enqueue(_Queued(read, self.network.n_bytes - n_before, is_urgent(message)))
        else:
            self.network.dispatch(self, read)

    def _enqueue(self, message: _Queued) -> None:
        if message.is_urgent:
            self.queued.insert(sum(each.is_urgent for each in self.queued), message)
        else:
            self.queued.append(message)
        self.network.transmit(self)

    def announce(self, endpoint: Endpoint) -> None:
        """Notify this end that the connection is open."""
        self.is_announced = True
        endpoint.opened(self)

    def deliver(self, endpoint: Endpoint, message: Any) -> None:
        self.arrived.append(message)
        endpoint.received(self, message)

    def delivery(self, message: Any) -> Callable[[Endpoint], None]:
        """Return a callback that delivers a message to this end."""
        return lambda endpoint: self.deliver(endpoint, message)

    def close(self) -> None:
        self.network.end(self)


class SimulatedNetwork(Transport):
    """The transport of simulated processes.

    Parameters
    ----------
    delay_s : tuple of float
        Minimum and maximum delay of a message on a healthy link.
    codec : Codec, optional
        Encodes and decodes every message.
    keep_arrived : int
        How many of a connection's last messages `repeat` can deliver again.
    queue_bytes : int
        Unread bytes in one direction above which a connection that makes no progress is closed.

    Attributes
    ----------
    on_send : callable or None
        Observes every message, with its sender and receiver.
    n_bytes : int
        The size of all messages sent: encoded if there is a codec, and otherwise estimated.
    """

    def __init__(
        self,
        time: VirtualTime,
        rng: random.Random,
        *,
        delay_s: tuple[float, float] = (0.0002, 0.002),
        codec: Codec | None = None,
        keep_arrived: int = 0,
        queue_bytes: int = QUEUE_BYTES,
    ) -> None:
        self.time = time
        self.keep_arrived = keep_arrived
        self.queue_bytes = queue_bytes
        self.on_send: Callable[[ProcessId, ProcessId, Any], None] | None = None
        self.faults = NetworkFaults()
        self.n_messages = 0
        self.n_bytes = 0
        self._rng = rng
        self._delay_s = delay_s
        self._codec = codec
        self._endpoints: dict[ProcessId, Endpoint] = {}
        self._stalled: dict[ProcessId, list[Callable[[], None]]] = {}
        self._channels: dict[ProcessId, dict[ProcessId, SimulatedChannel]] = {}
        self._repeats: dict[tuple[ProcessId, ProcessId], list[Any]] = {}
        self._last_message: Any = None
        self._last_size = size_of(None)

    # Transport.

    def attach(self, process: ProcessId, endpoint: Endpoint) -> None:
        if process in self._endpoints:
            raise ValueError(f"{process} is already attached")
        self._endpoints[process] = endpoint
        self._channels[process] = {}

    def detach(self, process: ProcessId) -> None:
        self._endpoints.pop(process, None)
        self._stalled.pop(process, None)
        for channel in list(self._channels.pop(process, {}).values()):
            self.end(channel)

    def connect(self, process: ProcessId, peer: ProcessId) -> None:
        if process in self._channels and peer not in self._channels[process]:
            self.time.call_at(
                self.time.now_s() + self._delay(process, peer), lambda: self._open(process, peer)
            )

    @property
    def unread_bytes(self) -> int:
        """Bytes in flight on all open connections."""
        return sum(end.unread_bytes for channels in self._channels.values() for end in channels.values())

    # Fault injection.

    def throttle(
        self, nodes: Collection[str], bytes_per_s: float, *, peers: Collection[str] | None = None
    ) -> Throttle:
        """Put the named nodes behind one link, until the result is removed from `faults.throttles`."""
        throttle = Throttle(frozenset(nodes), bytes_per_s, None if peers is None else frozenset(peers))
        self.faults.throttles.append(throttle)
        return throttle

    def stall(self, process: ProcessId) -> None:
        """Stop delivering to a process until `wake`; its connections fill up meanwhile."""
        self._stalled.setdefault(process, [])

    def wake(self, process: ProcessId) -> None:
        """Resume delivery to a stalled process, starting with its backlog."""
        for event in self._stalled.pop(process, ()):
            self._unless_stalled(process, event)
        for channel in self._channels.get(process, {}).values():
            self.transmit(channel)

    def _unless_stalled(self, process: ProcessId, event: Callable[[], None]) -> None:
        if process in self._stalled:
            self._stalled[process].append(event)
        else:
            event()

    def reset(self, process: ProcessId, peer: ProcessId) -> bool:
        """Close the connection between two processes; return whether there was one."""
        channel = self._channels.get(process, {}).get(peer)
        if channel is None:
            return False
        self.end(channel)
        return True

    def connections(self) -> list[tuple[ProcessId, ProcessId]]:
        """Return each open connection once."""
        return [(p, q) for p, channels in self._channels.items() for q in channels if p < q]

    def half_open(self, process: ProcessId, peer: ProcessId, *, both: bool) -> Callable[[], None] | None:
        """Break a connection without notifying `process`, nor `peer` if `both`; messages sent on it are lost.

        Return a callback that notifies the ends, as a keepalive timeout would, or None if there is no
        connection.
        """
        near = self._channels.get(process, {}).get(peer)
        far = self._channels.get(peer, {}).get(process)
        if near is None or far is None or near.other is not far:
            return None
        near.is_broken = far.is_broken = True
        if not both:
            self._end(far)
        return lambda: self.end(near)

    def repeat(self, process: ProcessId, peer: ProcessId, predicate: Callable[[Any], bool]) -> bool:
        """Close a connection, and start the next with duplicates of the last messages from `peer`.

        Only messages that satisfy `predicate` are repeated. Return False, and do nothing, if there are none.
        """
        channel = self._channels.get(process, {}).get(peer)
        duplicates = (
            [message for message in channel.arrived if predicate(message)] if channel is not None else []
        )
        if channel is None or not duplicates:
            return False
        self._repeats[peer, process] = duplicates
        self.end(channel)
        return True

    def heal(self, *, resets: bool, cut: Collection[tuple[ProcessId, ProcessId]] | None = None) -> None:
        """Repair the links in `cut`, or clear all faults if it is None.

        Held messages are then delivered, or their connections are closed if `resets`.
        """
        if cut is None:
            self.faults.cut.clear()
            self.faults.slow.clear()
            self.faults.throttles.clear()
        else:
            self.faults.cut.difference_update(cut)
        waiting = [
            channel
            for channels in self._channels.values()
            for channel in channels.values()
            if channel.held or (channel.queued and not channel.is_transmitting)
        ]
        for channel in waiting:
            if (channel.owner, channel.peer) in self.faults.cut or not channel.is_open:
                continue
            if resets:
                self.end(channel)
                continue
            held, channel.held = channel.held, []
            for event in held:
                self.dispatch(channel, event)
            self.transmit(channel)

    # Bandwidth.

    def path_of(self, near: SimulatedChannel) -> list[Throttle]:
        """Return the throttles that a connection crosses."""
        return [each for each in self.faults.throttles if each.carries(near.owner, near.peer)]

    def is_progressing(self, near: SimulatedChannel) -> bool:
        """Return whether the peer is reading queued messages."""
        return near.is_transmitting and near.peer not in self._stalled

    def transmit(self, near: SimulatedChannel) -> None:
        """Start the next piece of the first queued message, if the sender and its link are working."""
        if not near.queued or near.is_transmitting or not self._can_send(near):
            return
        message, path, now_s = near.queued[0], self.path_of(near), self.time.now_s()
        n_bytes = piece_bytes(path, message.n_left)
        message.n_left -= n_bytes
        near.is_transmitting = True
        crossed_s = max((each.reserve(near.owner, n_bytes, now_s) for each in path), default=now_s)
        self.time.call_at(crossed_s, partial(self._transmitted, near, message))

    def _transmitted(self, near: SimulatedChannel, message: _Queued) -> None:
        near.is_transmitting = False
        if not message.n_left:
            near.queued.remove(message)
            self.dispatch(near, message.event)
        if near.queued:
            self._send_progress(near, is_receipt=False)
        self.transmit(near)

    def _can_send(self, near: SimulatedChannel) -> bool:
        is_cut = (near.owner, near.peer) in self.faults.cut
        return near.is_open and not (near.is_broken or is_cut or near.owner in self._stalled)

    def _send_progress(self, near: SimulatedChannel, *, is_receipt: bool) -> None:
        """Report a piece to the other end, which returns a receipt if it is running."""
        far = near.other
        assert far is not None

        def arrive() -> None:
            if not far.is_open or far.owner in self._stalled:
                return
            if far.on_progress is not None:
                far.on_progress()
            if not is_receipt:
                self._send_progress(far, is_receipt=True)

        if self._can_send(near):
            self.time.call_at(self.time.now_s() + self._delay(near.owner, near.peer), arrive)

    # Delivery.

    def carry(self, channel: SimulatedChannel, message: Any) -> Any:
        """Return the message as the receiver will see it, and count its bytes."""
        self.n_messages += 1
        if self._codec is None:
            self.n_bytes += self.message_size(message)
            return message
        encode, decoder_for = self._codec
        decode = decoder_for(channel.owner, channel.peer, "")
        assert decode is not None, f"{channel.owner} sends {channel.peer} a {type(message).__name__}"
        encoded = encode(message)
        self.n_bytes += len(encoded)
        return decode(encoded)

    def message_size(self, message: Any) -> int:
        """Return a message's size, computed once for a message sent to several peers in a row."""
        if message is not self._last_message:
            self._last_message, self._last_size = message, size_of(message)
        return self._last_size

    def dispatch(self, near: SimulatedChannel, event: Callable[[Endpoint], None]) -> None:
        """Schedule an event at the other end, after everything sent before it."""
        far = near.other
        assert far is not None
        if (near.owner, near.peer) in self.faults.cut:
            near.held.append(event)
            return
        due_s = self.time.now_s() + self._delay(near.owner, near.peer)
        if due_s > near.arrives_s:
            near.arrives_s = due_s
        self.time.call_at(near.arrives_s, partial(self._arrive_or_stall, far, event))

    def end(self, channel: SimulatedChannel) -> None:
        """Close a connection; each end is notified after its own delay."""
        for end in (channel, channel.other):
            if end is not None and end.is_open:
                self._end(end)

    def _end(self, end: SimulatedChannel) -> None:
        end.is_open = False
        channels = self._channels.get(end.owner, {})
        if channels.get(end.peer) is end:
            del channels[end.peer]
        self.time.call_at(self.time.now_s() + self._delay(end.peer, end.owner), self._close_callback(end))

    def _close_callback(self, channel: SimulatedChannel) -> Callable[[], None]:
        def notify() -> None:
            endpoint = self._endpoints.get(channel.owner)
            if endpoint is None:
                return
            if channel.is_announced:
                endpoint.closed(channel)
            elif channel.is_initiator:
                # It closed before `opened` was called, and the initiator still awaits a result.
                endpoint.refused(channel.peer)

        return lambda: self._unless_stalled(channel.owner, notify)

    def _arrive_or_stall(self, channel: SimulatedChannel, event: Callable[[Endpoint], None]) -> None:
        """Deliver an event now, or when the stalled process wakes."""
        if self._stalled and channel.owner in self._stalled:
            self._stalled[channel.owner].append(partial(self._arrive, channel, event))
        else:
            self._arrive(channel, event)

    def _arrive(self, channel: SimulatedChannel, event: Callable[[Endpoint], None]) -> None:
        endpoint = self._endpoints.get(channel.owner)
        if channel.is_open and endpoint is not None:
            event(endpoint)

    def _open(self, process: ProcessId, peer: ProcessId) -> None:
        if process not in self._endpoints or peer in self._channels[process]:
            return
        is_cut = (process, peer) in self.faults.cut or (peer, process) in self.faults.cut
        if peer not in self._endpoints or is_cut:
            self._unless_stalled(process, partial(self._refuse, process, peer))
            return
        stale = self._channels[peer].get(process)
        if stale is not None:
            # The peer has not noticed that the previous connection is broken.
            self.end(stale)
        near = SimulatedChannel(self, process, peer, is_initiator=True)
        far = SimulatedChannel(self, peer, process, is_initiator=False)
        near.other, far.other = far, near
        self._channels[process][peer] = near
        self._channels[peer][process] = far
        self._begin(near, far)
        self._begin(far, near)

    def _refuse(self, process: ProcessId, peer: ProcessId) -> None:
        endpoint = self._endpoints.get(process)
        if endpoint is not None:
            endpoint.refused(peer)

    def _begin(self, near: SimulatedChannel, far: SimulatedChannel) -> None:
        self.dispatch(near, far.announce)
        for message in self._repeats.pop((near.owner, near.peer), ()):
            self.dispatch(near, far.delivery(message))

    def _delay(self, process: ProcessId, peer: ProcessId) -> float:
        delay_s = self._rng.uniform(*self._delay_s)
        slow = self.faults.slow
        return delay_s * slow.get((process, peer), 1.0) if slow else delay_s
