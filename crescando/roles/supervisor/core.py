"""The supervisor's core, which monitors storage processes, clients and other supervisors and votes on
failures.

It receives the configuration messages in the log. From these it learns the members, records events
(`history`), repairs and rebalances the ring (`repair`, `balancing`) and expires abandoned loads
(`load_expiry`).

Invariants:

- A supervisor only votes. A process is declared failed at the log position where a majority has voted.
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
from crescando.protocol.messages import Ping, Pong, Retire, Watch, Weighs
from crescando.roles.membership import Following, Retirement, configure
from crescando.roles.supervisor.balancing import Balancer, Balancing, BalancingPolicy
from crescando.roles.supervisor.history import History
from crescando.roles.supervisor.load_expiry import Orphans
from crescando.roles.supervisor.repair import Healer, Healing, HealingPolicy
from crescando.routing.base import ExpelledEvent, Multicast, StableEvent
from crescando.routing.batch import CONFIG, Delivery, Message
from crescando.routing.control import Expel, Suspect, Trust
from crescando.routing.ecast.messages import ConfigRequest, ConfigState
from crescando.routing.happenings import Began, Happening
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
class _Watched:
    """The failure detector's state for one process."""

    heard_s: float
    refusals: int = 0
    is_connected: bool = False
    was_heard: bool = False
    is_accused: bool = False
    is_lagging: bool = False
    is_full: bool = False


C = TypeVar("C", bound=StoreConfig)

Observe = Callable[[C, Message, C], tuple[Happening, ...]]
"""Returns the events that a message caused, given the Config before and after it."""


class Super(Generic[C]):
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
        self.following = Following(me, config, config_type)
        self.history = History()
        self.healing: Healing[C] = Healing(me, healer, healing or HealingPolicy())
        self.balancing: Balancing[C] = Balancing(me, balancer, balancing or BalancingPolicy())
        self.orphans = Orphans(me, self.healing.policy.delay_s)
        self._retirement = Retirement(self.following, multicast)
        self._observe = observe
        self._has_news = False
        self._watched: dict[ProcessId, _Watched] = {}
        self._sessions: set[ProcessId] = set()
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
        return len(self._watched.keys() - self._sessions)

    def has_heard(self, process: ProcessId) -> bool:
        """Return whether a process has answered a ping since it became a member."""
        return process in self._watched and self._watched[process].was_heard

    # Inputs.

    def on_start(self, now_s: float) -> None:
        self.multicast.on_start(now_s)
        self.following.join(self.multicast)
        if self.following.is_joined:
            self._look_at_members(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self._sessions.add(peer)
        if peer in self._watched:
            watched = self._watched[peer]
            watched.is_connected, watched.refusals = True, 0
            # A connection does not prove that the process is alive; only its reply does.
            self._ping(peer, now_s)
        else:
            self.multicast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self._sessions.discard(peer)
        self.history.end_session(peer)
        self._retirement.end_session(peer)
        if peer in self._watched:
            self._watched[peer].is_connected = False
            self._connect(peer)
        else:
            self.multicast.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        if peer in self._watched:
            watched = self._watched[peer]
            watched.refusals += 1
            if not watched.is_accused:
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
                    self._hear(peer, now_s)
            case ConfigState():
                if peer == self.multicast.lead:
                    self._on_lagging(message.lagging)
                    self._expel(message.lost)
            case Weighs():
                move = self.balancing.take(self.following.config, peer, message)
                if move is not None and self.healing.is_idle:
                    self.healing.submitted(configure(self.multicast, self.me, move))
            case Retire():
                self._out.send += self._retirement.take(peer, message)
            case Watch():
                self.history.watch(peer, message)
            case _:
                self.multicast.on_message(peer, message, now_s)

    def flush(self, now_s: float) -> Output:
        """Apply delivered messages, run the checks that are due and return the output."""
        for event in self.multicast.take_events():
            if isinstance(event, ExpelledEvent):
                self._out.stop = self.following.expel(event)
            elif isinstance(event, Delivery):
                self._follow(event, now_s)
            elif isinstance(event, StableEvent):
                refused = [exception.number for exception in event.exceptions]
                self.healing.settle(event.upto, refused, now_s)
                self._out.stop = self._out.stop or self.following.settle(event)
                self._out.send += self._retirement.settle(event)
        is_due = self.healing.wake_at_s is not None and now_s >= self.healing.wake_at_s
        if now_s >= self._ping_at_s:
            self._forgive_own_pause(now_s)
            self._look_after(now_s)
            self._ping_at_s = now_s + self.timing.ping_s
            is_due = True
            if self.following.is_joined:
                self._out.send += self.balancing.look(self.following.config, self._supers, now_s)
        if (is_due or self._has_news) and self.following.is_joined and not self._out.stop:
            self._heal(now_s)
        if self.following.is_joined and not self._out.stop:
            for over in self.orphans.look(self.following.config, self._supers, now_s):
                configure(self.multicast, self.me, over)
        self._out.send.extend(self.history.answers())
        protocol = self.multicast.flush(now_s)
        out, self._out = self._out, Output()
        out.reset += protocol.reset
        out.connect += protocol.connect
        out.send += protocol.send
        out.wake_at_s = earliest(
            protocol.wake_at_s, self._ping_at_s, self.healing.wake_at_s, self.orphans.wake_at_s
        )
        return out

    # Monitoring.

    def _watch(self, processes: Iterable[ProcessId], now_s: float) -> None:
        for process in processes:
            if process not in self._watched and process != self.me:
                # A client may connect before its join is delivered here.
                self._watched[process] = _Watched(now_s, is_connected=process in self._sessions)
                self._connect(process)

    def _connect(self, process: ProcessId) -> None:
        # Of two supervisors, the first in name order connects, so that they share one connection.
        if process.role != "client" and (process.role != self.me.role or process > self.me):
            self._out.connect.append(process)

    def _ping(self, process: ProcessId, now_s: float) -> None:
        there = (self._supers, self._storages) if process.role == "client" else ()
        self._out.send.append((process, Ping(now_s, *there)))

    def _follow(self, part: Delivery, now_s: float) -> None:
        """Apply delivered configuration messages, the only kind that supervisors receive."""
        for index in range(len(part)):
            if part.kind.item(index) == CONFIG:
                self._take(part, index)
        self._look_at_members(now_s)

    def _take(self, part: Delivery, index: int) -> None:
        """Apply one configuration message and record its events."""
        message, before = self.following.take(part, index)
        at, self._has_news = self.following.position, True
        if message.sender == self.me:
            self.healing.delivered(message.number)
        if before is None:
            self.history.begin(at)
        else:
            happenings = self._observe(before, message, self.following.config)
            self.history.add(at, happenings)
            for what in happenings:
                if isinstance(what, Began):
                    self.healing.began(what.transformation)

    def _look_at_members(self, now_s: float) -> None:
        members = self.following.config.members()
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

    def _hear(self, peer: ProcessId, now_s: float) -> None:
        watched = self._watched[peer]
        watched.heard_s, watched.refusals, watched.was_heard = now_s, 0, True
        if watched.is_accused and not watched.is_lagging:
            watched.is_accused = False
            configure(self.multicast, self.me, Trust(peer))

    def _on_lagging(self, lagging: tuple[ProcessId, ...]) -> None:
        """Vote against the processes whose confirmations the leader reports as overdue."""
        for process, watched in self._watched.items():
            watched.is_lagging = process in lagging
            if watched.is_lagging:
                self._accuse(process, watched)

    def _expel(self, lost: tuple[ProcessId, ...]) -> None:
        if lost and lost != self._expelled and self.me not in lost:
            self._expelled = lost
            configure(self.multicast, self.me, Expel(lost))

    def _accuse(self, process: ProcessId, watched: _Watched) -> None:
        if not watched.is_accused:
            watched.is_accused = True
            self.suspicions += 1
            configure(self.multicast, self.me, Suspect(process))

    def _forgive_own_pause(self, now_s: float) -> None:
        """Extend all timeouts by the time for which this process was itself paused."""
        overdue_s = now_s - self._ping_at_s if self._ping_at_s else 0.0
        if overdue_s > self.timing.ping_s:
            for watched in self._watched.values():
                watched.heard_s = min(now_s, watched.heard_s + overdue_s)

    def _look_after(self, now_s: float) -> None:
        if self.multicast.lead is not None:
            self._out.send.append((self.multicast.lead, ConfigRequest(wants_config=False)))
        for process, watched in self._watched.items():
            if watched.is_connected:
                self._ping(process, now_s)
            else:
                self._connect(process)
            is_silent = now_s - watched.heard_s > self.timing.suspicion_s
            is_gone = watched.was_heard and watched.refusals >= self.timing.refusals
            if is_silent or is_gone:
                self._accuse(process, watched)

    # Repair.

    def _heal(self, now_s: float) -> None:
        """Submit a repair if one is needed and it is this supervisor's turn."""
        self._has_news = False
        avoided = frozenset(
            process
            for process, watched in self._watched.items()
            if process.role == "storage" and (watched.is_accused or watched.is_full or not watched.was_heard)
        )
        cure = self.healing.look(self.following.config, self._supers, avoided, now_s)
        if cure is not None and self.multicast.lead is not None:
            self.healing.submitted(configure(self.multicast, self.me, cure))
