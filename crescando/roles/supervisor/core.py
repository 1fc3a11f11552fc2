"""The supervisor's core: monitors storage processes, clients and other supervisors, and votes on failures.

It receives the configuration messages in the log. From these it learns the members, records events
(`history`), repairs and rebalances the ring (`repair`, `balancing`) and expires abandoned loads
(`load_expiry`).

Invariants:

- A process is declared failed at the log position where a majority has voted. Only members on a node that the
  routers have declared lost are expelled by a single supervisor.
- It suspects a process that has not responded for `suspicion_s` on the monotonic clock, or that responded
  once and now refuses connections. One that has never responded may still be starting. A lost connection only
  starts a probe.
- It also suspects a process whose confirmations the leader reports as overdue. A response withdraws a vote
  unless the process is still lagging.
- Clients open their own connections, because they do not listen. Each ping lists the supervisors for them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

from crescando.process import Output, earliest
from crescando.protocol.messages import Ping, Pong, Retire, SizeReply, Watch
from crescando.roles.membership import ConfigFollower, Retirement, submit_config
from crescando.roles.supervisor.balancing import Balancer, Balancing, BalancingPolicy
from crescando.roles.supervisor.history import EventHistory
from crescando.roles.supervisor.load_expiry import LoadExpiry
from crescando.roles.supervisor.repair import Healer, HealingPolicy, RepairScheduler
from crescando.routing.base import ExpelledEvent, Multicast, StableEvent
from crescando.routing.batch import CONFIG, Delivery, Message
from crescando.routing.control import Expel, Suspect, Trust
from crescando.routing.ecast.messages import ConfigRequest, ConfigState
from crescando.routing.events import Began, EventBody
from crescando.routing.history import events_of
from crescando.routing.store import StoreConfig
from crescando.types import ProcessId


@dataclass(frozen=True, slots=True)
class SuperTiming:
    """Failure detection timing of one supervisor. Times are in seconds.

    Parameters
    ----------
    suspicion_s : float
        Time without a response after which a process is suspected of having failed. Must be at least
        twice ``ping_s``.
    ping_s : float
        Interval between pings to each process.
    refusals : int
        Number of consecutive refused connections after which a process that has responded before is
        suspected, without waiting for ``suspicion_s``.
    probe_s : float
        Interval between attempts to reach a process that has refused a connection.
    """

    suspicion_s: float = 3.0
    ping_s: float = 0.5
    refusals: int = 3
    probe_s: float = 0.1


@dataclass(slots=True)
class _Peer:
    """The failure detector's state for one process."""

    last_pong_s: float
    refusals: int = 0
    is_connected: bool = False
    has_responded: bool = False
    is_suspected: bool = False
    is_lagging: bool = False
    is_full: bool = False


C = TypeVar("C", bound=StoreConfig)

Observe = Callable[[C, Message, C], tuple[EventBody, ...]]
"""Returns the events that a message caused, given the Config before and after it."""


class Supervisor(Generic[C]):
    """The core of one supervisor process.

    `config` is the initial Config, or None for a supervisor that joins later. `healer` and `balancer` are
    omitted for a Config that cannot move data.
    """

    def __init__(
        self,
        me: ProcessId,
        *,
        multicast: Multicast,
        config: C | None,
        config_type: type[C],
        observe: Observe[C] = events_of,
        healer: Healer[C] | None = None,
        healing: HealingPolicy | None = None,
        balancer: Balancer[C] | None = None,
        balancing: BalancingPolicy | None = None,
        timing: SuperTiming | None = None,
    ) -> None:
        self.me = me
        self.timing = timing or SuperTiming()
        self.multicast = multicast
        self.suspicions = 0
        self.follower = ConfigFollower(me, config, config_type)
        self.history = EventHistory()
        self.healing: RepairScheduler[C] = RepairScheduler(me, healer, healing or HealingPolicy())
        self.balancing: Balancing[C] = Balancing(me, balancer, balancing or BalancingPolicy())
        self.load_expiry = LoadExpiry(me, self.healing.policy.delay_s)
        self._retirement = Retirement(self.follower, multicast)
        self._observe = observe
        self._config_changed = False
        self._watched: dict[ProcessId, _Peer] = {}
        self._connected: set[ProcessId] = set()
        self._supers: tuple[ProcessId, ...] = ()
        self._storages: tuple[ProcessId, ...] = ()
        self._expelled: tuple[ProcessId, ...] = ()
        self._ping_at_s = 0.0
        self._out = Output()

    @property
    def full(self) -> tuple[ProcessId, ...]:
        """The storage processes that last reported being above their memory watermark."""
        return tuple(process for process, watched in self._watched.items() if watched.is_full)

    @property
    def n_watched(self) -> int:
        """The number of monitored processes."""
        return len(self._watched)

    @property
    def n_silent(self) -> int:
        """The number of monitored processes without a connection."""
        return len(self._watched.keys() - self._connected)

    def has_responded(self, process: ProcessId) -> bool:
        """Return whether a process has answered a ping since it became a member."""
        return process in self._watched and self._watched[process].has_responded

    # Inputs.

    def on_start(self, now_s: float) -> None:
        self.multicast.on_start(now_s)
        self.follower.join(self.multicast)
        if self.follower.is_joined:
            self._update_members(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self._connected.add(peer)
        if peer in self._watched:
            watched = self._watched[peer]
            watched.is_connected, watched.refusals = True, 0
            # A connection does not prove that the process is alive; only its reply does.
            self._ping(peer, now_s)
        else:
            self.multicast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self._connected.discard(peer)
        self.history.on_disconnected(peer)
        self._retirement.on_disconnected(peer)
        if peer in self._watched:
            self._watched[peer].is_connected = False
            self._connect(peer)
        else:
            self.multicast.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        if peer in self._watched:
            watched = self._watched[peer]
            watched.refusals += 1
            if not watched.is_suspected:
                # Probe again soon, in case the refusal was transient.
                self._ping_at_s = min(self._ping_at_s, now_s + self.timing.probe_s)
        else:
            self.multicast.on_refused(peer, now_s)

    def on_executed(self, result: Any, now_s: float) -> None:
        """Do nothing; a supervisor has no slow work."""

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message from a router or a monitored process."""
        match message:
            case Ping():
                self._out.send.append((peer, Pong(message.sent_s)))
            case Pong():
                if peer in self._watched:
                    self._watched[peer].is_full = message.is_full
                    self._on_pong(peer, now_s)
            case ConfigState():
                if peer == self.multicast.lead:
                    self._on_lagging(message.lagging)
                    self._expel(message.lost)
            case SizeReply():
                move = self.balancing.on_reply(self.follower.config, peer, message)
                if move is not None and self.healing.is_idle:
                    self.healing.on_submitted(submit_config(self.multicast, self.me, move))
            case Retire():
                self._out.send += self._retirement.on_request(peer, message)
            case Watch():
                self.history.watch(peer, message)
            case _:
                self.multicast.on_message(peer, message, now_s)

    def flush(self, now_s: float) -> Output:
        """Apply delivered messages, run the checks that are due and return the output."""
        for event in self.multicast.take_events():
            if isinstance(event, ExpelledEvent):
                self._out.stop = self.follower.on_expelled(event)
            elif isinstance(event, Delivery):
                self._on_delivery(event, now_s)
            elif isinstance(event, StableEvent):
                refused = [exception.number for exception in event.exceptions]
                self.healing.on_stable(event.upto, refused, now_s)
                self._out.stop = self._out.stop or self.follower.on_stable(event)
                self._out.send += self._retirement.on_stable(event)
        is_due = self.healing.wake_at_s is not None and now_s >= self.healing.wake_at_s
        if now_s >= self._ping_at_s:
            self._discount_own_pause(now_s)
            self._check_peers(now_s)
            self._ping_at_s = now_s + self.timing.ping_s
            is_due = True
            if self.follower.is_joined:
                self._out.send += self.balancing.poll(self.follower.config, self._supers, now_s)
        if (is_due or self._config_changed) and self.follower.is_joined and not self._out.stop:
            self._repair(now_s)
        if self.follower.is_joined and not self._out.stop:
            for expiry in self.load_expiry.poll(self.follower.config, self._supers, now_s):
                submit_config(self.multicast, self.me, expiry)
        self._out.send.extend(self.history.replies())
        protocol = self.multicast.flush(now_s)
        out, self._out = self._out, Output()
        out.reset += protocol.reset
        out.connect += protocol.connect
        out.send += protocol.send
        out.wake_at_s = earliest(
            protocol.wake_at_s, self._ping_at_s, self.healing.wake_at_s, self.load_expiry.wake_at_s
        )
        return out

    # Monitoring.

    def _watch(self, processes: Iterable[ProcessId], now_s: float) -> None:
        for process in processes:
            if process not in self._watched and process != self.me:
                # A client may connect before its join is delivered here.
                self._watched[process] = _Peer(now_s, is_connected=process in self._connected)
                self._connect(process)

    def _connect(self, process: ProcessId) -> None:
        # Of two supervisors, the first in name order connects, so that they share one connection.
        if process.role != "client" and (process.role != self.me.role or process > self.me):
            self._out.connect.append(process)

    def _ping(self, process: ProcessId, now_s: float) -> None:
        members = (self._supers, self._storages) if process.role == "client" else ()
        self._out.send.append((process, Ping(now_s, *members)))

    def _on_delivery(self, delivery: Delivery, now_s: float) -> None:
        """Apply delivered configuration messages, the only kind that supervisors receive."""
        for index in range(len(delivery)):
            if delivery.kind.item(index) == CONFIG:
                self._apply(delivery, index)
        self._update_members(now_s)

    def _apply(self, delivery: Delivery, index: int) -> None:
        """Apply one configuration message and record its events."""
        message, before = self.follower.apply(delivery, index)
        at, self._config_changed = self.follower.position, True
        if message.sender == self.me:
            self.healing.on_delivered(message.number)
        if before is None:
            self.history.begin(at)
        else:
            events = self._observe(before, message, self.follower.config)
            self.history.add(at, events)
            for event in events:
                if isinstance(event, Began):
                    self.healing.on_began(event.transformation)

    def _update_members(self, now_s: float) -> None:
        members = self.follower.config.members()
        for process in [known for known in self._watched if known not in members]:
            del self._watched[process]
        before = self._supers, self._storages
        self._supers = tuple(sorted(process for process in members if process.role == self.me.role))
        self._storages = tuple(sorted(process for process in members if process.role == "storage"))
        self._watch(sorted(members), now_s)
        if (self._supers, self._storages) != before:
            # Notify clients at once, since they must connect to a new member before it can send them results.
            for process, watched in self._watched.items():
                if process.role == "client" and watched.is_connected:
                    self._ping(process, now_s)

    def _on_pong(self, peer: ProcessId, now_s: float) -> None:
        watched = self._watched[peer]
        watched.last_pong_s, watched.refusals, watched.has_responded = now_s, 0, True
        if watched.is_suspected and not watched.is_lagging:
            watched.is_suspected = False
            submit_config(self.multicast, self.me, Trust(peer))

    def _on_lagging(self, lagging: tuple[ProcessId, ...]) -> None:
        """Vote against the processes whose confirmations the leader reports as overdue."""
        for process, watched in self._watched.items():
            watched.is_lagging = process in lagging
            if watched.is_lagging:
                self._suspect(process, watched)

    def _expel(self, lost: tuple[ProcessId, ...]) -> None:
        """Expel the members on nodes that the routers have declared lost; this needs no vote."""
        if lost and lost != self._expelled and self.me not in lost:
            self._expelled = lost
            submit_config(self.multicast, self.me, Expel(lost))

    def _suspect(self, process: ProcessId, watched: _Peer) -> None:
        if not watched.is_suspected:
            watched.is_suspected = True
            self.suspicions += 1
            submit_config(self.multicast, self.me, Suspect(process))

    def _discount_own_pause(self, now_s: float) -> None:
        """Extend all timeouts by the time for which this process was itself paused."""
        overdue_s = now_s - self._ping_at_s if self._ping_at_s else 0.0
        if overdue_s > self.timing.ping_s:
            for watched in self._watched.values():
                watched.last_pong_s = min(now_s, watched.last_pong_s + overdue_s)

    def _check_peers(self, now_s: float) -> None:
        """Ping or reconnect to every process, and suspect those that are silent or refuse connections."""
        if self.multicast.lead is not None:
            self._out.send.append((self.multicast.lead, ConfigRequest(wants_config=False)))
        for process, watched in self._watched.items():
            if watched.is_connected:
                self._ping(process, now_s)
            else:
                self._connect(process)
            is_silent = now_s - watched.last_pong_s > self.timing.suspicion_s
            is_gone = watched.has_responded and watched.refusals >= self.timing.refusals
            if is_silent or is_gone:
                self._suspect(process, watched)

    # Repair.

    def _repair(self, now_s: float) -> None:
        """Submit a repair if one is needed and it is this supervisor's turn."""
        self._config_changed = False
        avoided = frozenset(
            process
            for process, watched in self._watched.items()
            if process.role == "storage"
            and (watched.is_suspected or watched.is_full or not watched.has_responded)
        )
        repair = self.healing.poll(self.follower.config, self._supers, avoided, now_s)
        if repair is not None and self.multicast.lead is not None:
            self.healing.on_submitted(submit_config(self.multicast, self.me, repair))
