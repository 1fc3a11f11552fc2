"""The supervisor's core: monitors storage processes, clients and other supervisors, and votes on failures.

It receives the configuration messages in the log. From these it learns the members, records events
(`history`), repairs and rebalances the ring (`repair`, `balancing`) and expires abandoned loads
(`load_expiry`).

Invariants:

- A process is declared failed at the log position where a majority has voted; see `detector` and `voting`.
  Only supervisors on a node that the routers have declared lost are expelled by a single one.
- A lost connection only starts a probe.
- Clients open their own connections, because they do not listen. Each ping lists the supervisors for them.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from crescando.process import Output, Usage, earliest
from crescando.roles.membership import ConfigFollower, Retirement, submit_config
from crescando.roles.protocol.messages import Ping, Pong, Retire, SizeReply, Watch
from crescando.roles.supervisor.balancing import Balancer, Balancing, BalancingPolicy
from crescando.roles.supervisor.detector import FailureDetector
from crescando.roles.supervisor.detector import SuperTiming as SuperTiming
from crescando.roles.supervisor.history import EventHistory
from crescando.roles.supervisor.load_expiry import LoadExpiry
from crescando.roles.supervisor.repair import Healer, HealingPolicy, RepairScheduler
from crescando.roles.supervisor.voting import Voter
from crescando.routing.base import ExpelledEvent, Multicast, StableEvent
from crescando.routing.batch import CONFIG, Delivery, Message
from crescando.routing.control import DropChange, Expel, decode_control
from crescando.routing.ecast.messages import ConfigRequest, ConfigState, Pulse
from crescando.routing.events import Began, Dropped, EventBody
from crescando.routing.history import events_of
from crescando.routing.store import StoreConfig
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.roles.supervisor.oversight import Oversight

C = TypeVar("C", bound=StoreConfig)

Observe = Callable[[C, Message, C], tuple[EventBody, ...]]
"""Returns the events that a message caused, given the Config before and after it."""


class Supervisor[C: StoreConfig]:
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
        self.follower = ConfigFollower(me, config, config_type)
        self.history = EventHistory()
        self.healing: RepairScheduler[C] = RepairScheduler(me, healer, healing or HealingPolicy())
        self.balancing: Balancing[C] = Balancing(me, balancer, balancing or BalancingPolicy())
        self.load_expiry = LoadExpiry(me, self.healing.policy.delay_s)
        self._retirement = Retirement(self.follower, multicast)
        self._observe = observe
        self._config_changed = False
        self._detector = FailureDetector(self.timing)
        self._voter = Voter(me, self._detector, partial(submit_config, multicast, me), self._probe)
        self._connected: set[ProcessId] = set()
        self._supers: tuple[ProcessId, ...] = ()
        self._storages: tuple[ProcessId, ...] = ()
        self._expelled: tuple[ProcessId, ...] = ()
        self.oversight: Oversight | None = None
        self.usage: Callable[[], Usage] = Usage
        """A node sets both."""
        self._out = Output()

    @property
    def suspicions(self) -> int:
        """How often a member has become overdue."""
        return self._voter.n_suspicions

    @property
    def full(self) -> tuple[ProcessId, ...]:
        """The storage processes that last reported being above their memory watermark."""
        return tuple(process for process, watched in self._detector.members.items() if watched.is_full)

    @property
    def n_watched(self) -> int:
        """The number of monitored processes."""
        return len(self._detector.members)

    @property
    def n_silent(self) -> int:
        """The number of monitored processes without a connection."""
        return len(self._detector.members.keys() - self._connected)

    def has_responded(self, process: ProcessId) -> bool:
        """Return whether a process has answered a ping since it became a member."""
        return process in self._detector.members and self._detector.members[process].has_responded

    # Inputs.

    def on_start(self, now_s: float) -> None:
        self.multicast.on_start(now_s)
        self._detector.set_routers(self.multicast.routers, now_s)
        self.follower.join(self.multicast)
        if self.follower.is_joined:
            self._update_members(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self._connected.add(peer)
        if peer in self._detector.members:
            self._detector.members[peer].refusals, self._detector.members[peer].has_hung_up = 0, False
            # A connection does not prove that the process is alive; only its reply does.
            self._ping(peer, now_s)
        else:
            self.multicast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self._connected.discard(peer)
        self.history.on_disconnected(peer)
        self._retirement.on_disconnected(peer)
        if peer in self._detector.members:
            self._detector.members[peer].has_hung_up = True
            self._connect(peer)
        else:
            self.multicast.on_disconnected(peer, now_s)

    def on_cut_off(self, peer: ProcessId) -> None:
        """Record that the end of a connection is no evidence that its process has ended."""
        if peer in self._detector.members:
            self._detector.members[peer].has_hung_up = False

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self._detector.on_refused(peer)
        if peer in self._detector.members:
            if peer not in self._voter.suspected:
                # Probe again soon, in case the refusal was transient.
                self._detector.timer.hasten(now_s + self.timing.probe_s)
        else:
            self.multicast.on_refused(peer, now_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Count the bytes of an incomplete message as a sign of life."""
        self._detector.on_response(peer, now_s)
        if hasattr(self.multicast, "on_progress"):
            self.multicast.on_progress(peer, now_s)

    def on_executed(self, result: Any, now_s: float) -> None:
        """Do nothing; a supervisor has no slow work."""

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message from a router or a monitored process."""
        if peer.role == "router" or isinstance(message, Pong):
            self._detector.on_response(peer, now_s)
        if self.oversight is not None and peer.role != "client":
            self._time_reply(self.oversight, peer, message, now_s)
        match message:
            case Ping():
                self._out.send.append((peer, Pong(message.sent_s, usage=self.usage())))
            case Pong():
                if watched := self._detector.members.get(peer):
                    watched.is_full, watched.answered_s = message.is_full, message.sent_s
                    if message.is_working:
                        watched.worked_s = now_s
                    self._voter.on_response(peer, now_s)
            case ConfigState():
                if peer == self.multicast.lead:
                    self._detector.on_report(message.lagging, message.lost, now_s)
                    if message.lagging and self._detector.members:
                        config = self.follower.config
                        for each in config.replica_sets():
                            self._detector.excuse_needed(each, config.membership.min_replicas, now_s)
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
                self._voter.on_decided(event.upto, refused)
                self._out.stop = self._out.stop or self.follower.on_stable(event)
                self._out.send += self._retirement.on_stable(event)
        is_due = self.healing.wake_at_s is not None and now_s >= self.healing.wake_at_s
        timer = self._detector.timer
        if timer.pause_s(now_s):
            self._detector.restart(now_s)
        if self.follower.is_joined:
            self._voter.advance(self.follower.config, now_s)
        if timer.is_due(now_s):
            self._check_peers(now_s)
            timer.due_s = now_s + self.timing.ping_s
            is_due = True
            if self.follower.is_joined:
                self._voter.open_inquiries(self.follower.config, now_s)
                self._out.send += self.balancing.poll(self.follower.config, self._supers, now_s)
        if (is_due or self._config_changed) and self.follower.is_joined and not self._out.stop:
            self._repair(now_s)
        if self.follower.is_joined and not self._out.stop:
            for expiry in self.load_expiry.poll(self.follower.config, self._supers, now_s):
                submit_config(self.multicast, self.me, expiry)
            if self.oversight is not None and self.oversight.timer.is_due(now_s):
                self._oversee(self.oversight, now_s)
        self._out.send.extend(self.history.replies())
        protocol = self.multicast.flush(now_s)
        out, self._out = self._out, Output()
        out.reset += protocol.reset
        out.connect += protocol.connect
        out.send += protocol.send
        out.wake_at_s = earliest(
            protocol.wake_at_s,
            timer.due_s,
            None if self.oversight is None else self.oversight.timer.due_s,
            self._voter.wake_at_s,
            self.healing.wake_at_s,
            self.load_expiry.wake_at_s,
        )
        return out

    # Monitoring.

    def _probe(self, process: ProcessId, now_s: float) -> None:
        if process in self._connected:
            self._ping(process, now_s)
        else:
            self._connect(process)

    def _connect(self, process: ProcessId) -> None:
        # Of two supervisors, the first in name order connects, so that they share one connection.
        if process.role != "client" and (process.role != self.me.role or process > self.me):
            self._out.connect.append(process)

    def _ping(self, process: ProcessId, now_s: float) -> None:
        if process.role == "router":
            is_lead = process == self.multicast.lead
            successor = self.oversight.successor if self.oversight is not None and is_lead else None
            self._out.send.append((process, ConfigRequest(False, now_s, successor)))
            return
        members = (self._supers, self._storages) if process.role == "client" else ()
        self._out.send.append((process, Ping(now_s, *members)))

    def _time_reply(self, oversight: Oversight, peer: ProcessId, message: Any, now_s: float) -> None:
        oversight.on_input(now_s)
        if isinstance(message, Pong) and message.moves_rows:
            oversight.pace.on_bulk(now_s)
        if isinstance(message, Pong):
            oversight.pace.on_reply(peer, message.sent_s, message.usage, now_s, message.cycle_s)
        elif isinstance(message, ConfigState):
            oversight.pace.on_reply(peer, message.sent_s, message.usage, now_s)
        elif isinstance(message, Pulse):
            oversight.on_pulse(now_s)

    def _oversee(self, oversight: Oversight, now_s: float) -> None:
        config, detector, multicast = self.follower.config, self._detector, self.multicast
        members = (config.storages | config.supers) - {self.me}
        responding = {each for each in members if detector.is_healthy(detector.members[each], now_s)}
        for process in oversight.poll(config, multicast.routers, multicast.lead, responding, now_s):
            if process in self._connected:
                self._ping(process, now_s)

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
            self._voter.on_decided(message.number)
        if before is None:
            self.history.begin(at)
        else:
            events = self._observe(before, message, self.follower.config)
            self.history.add(at, events)
            for event in events:
                if isinstance(event, Began):
                    self.healing.on_began(event.transformation)
            body = decode_control(message.payload) if any(isinstance(x, Dropped) for x in events) else None
            if isinstance(body, DropChange) and body.unreachable is not None:
                self.healing.on_unreachable(body.unreachable, message.sender)

    def _update_members(self, now_s: float) -> None:
        members = self.follower.config.members()
        others = sorted(members - {self.me})
        for process in others:
            if process not in self._detector.members:
                self._connect(process)
        self._detector.set_members(others, now_s, are_nodes=self.oversight is not None)
        self._detector.set_lock_holders({each.process for each in self.follower.config.catalog.locks})
        before = self._supers, self._storages
        self._supers = tuple(sorted(process for process in members if process.role == self.me.role))
        self._storages = tuple(sorted(process for process in members if process.role == "storage"))
        if (self._supers, self._storages) != before:
            # Notify clients at once, since they must connect to a new member before it can send them results.
            for process in others:
                if process.role == "client" and process in self._connected:
                    self._ping(process, now_s)

    def _expel(self, lost: tuple[ProcessId, ...]) -> None:
        """Expel the supervisors on nodes that the routers have declared lost; this needs no vote."""
        if lost and lost != self._expelled and self.me not in lost:
            self._expelled = lost
            submit_config(self.multicast, self.me, Expel(lost))

    def _check_peers(self, now_s: float) -> None:
        """Ping the routers, and ping or reconnect to every member."""
        routers, lead = self.multicast.routers, self.multicast.lead
        self._detector.set_routers(routers, now_s)
        if lead is not None:
            self._ping(lead, now_s)
        for router in routers:
            if router != lead and router in self._connected:
                self._ping(router, now_s)
        for process in self._detector.members:
            self._probe(process, now_s)

    # Repair.

    def _repair(self, now_s: float) -> None:
        """Submit a repair if one is needed and it is this supervisor's turn."""
        self._config_changed = False
        avoided = frozenset(
            process
            for process, watched in self._detector.members.items()
            if process.role == "storage"
            and (process in self._voter.suspected or watched.is_full or not watched.has_responded)
        )
        repair = self.healing.poll(self.follower.config, self._supers, avoided, now_s)
        if repair is not None and self.multicast.lead is not None:
            self.healing.on_submitted(submit_config(self.multicast, self.me, repair))
