"""A simulated system of real routers and minimal application processes, called members.

It is small enough to run thousands of seeds in minutes. Members send and receive small messages, delay
confirmations, leave and restart. A `Scenario` supplies the messages and the Config.

One or two members are *monitors*. Like supervisors, they send only accusations of failed processes, which
must get through even when the data window is full. Another member's accusation would wait behind its own
data.
"""

import random
from collections.abc import Callable
from functools import partial

from crescando.process import ProcessCore
from crescando.roles.protocol import codec as wire
from crescando.routing.ecast.router import Router
from crescando.testing.checks.trace import RecordedMulticast
from crescando.testing.harness.factories import Factories
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.node import SimulatedNode
from crescando.testing.harness.scenario import Draft, Scenario
from crescando.testing.ordering.member import SimulatedMember
from crescando.testing.ordering.routers import RoutedWorld, SimulatedRouters
from crescando.testing.ordering.situations import SituationCounter
from crescando.testing.ordering.spec import OrderSpec
from crescando.transport.base import Decode
from crescando.transport.simulated import SimulatedNetwork, VirtualTime
from crescando.types import MessageKind, ProcessId

BURSTS_PER_S = 4.0


def _decode_all(sender: ProcessId, receiver: ProcessId, denial: str) -> Decode:
    """Return a decoder that accepts any message, since the members' role has no wire permissions."""
    return wire.decode


class OrderSystem(RoutedWorld):
    """Simulated routers and members, with the operations that faults are built from.

    Optional settings are drawn from the seed by default.

    Parameters
    ----------
    codec : bool, optional
        Whether messages are serialised.
    delay_s : tuple of float, optional
        The minimum and maximum delay of a message.
    turn_s : float, optional
        The maximum delay of a process's turn.
    """

    def __init__(
        self,
        seed: int,
        *,
        scenario: Scenario,
        factories: Factories | None = None,
        spec: OrderSpec | None = None,
        codec: bool | None = None,
        delay_s: tuple[float, float] | None = None,
        turn_s: float | None = None,
    ) -> None:
        rng = random.Random(f"{seed}/order")
        self.spec = spec or OrderSpec.draw(rng)
        use_codec = rng.random() < 0.1 if codec is None else codec
        network = SimulatedNetwork(
            VirtualTime(),
            rng,
            delay_s=delay_s or rng.choice(((0.0002, 0.001), (0.0005, 0.01), (0.0005, 0.03))),
            codec=(wire.encode, _decode_all) if use_codec else None,
            keep_arrived=4,
        )
        turn_s = rng.choice((0.0, 0.001, 0.005)) if turn_s is None else turn_s
        super().__init__(seed, network=network, rng=rng, turn_s=turn_s, election_s=self.spec.paxos.election_s)
        self.scenario = scenario
        self.factories = factories or Factories()
        founders = scenario.founders(rng)
        self.genesis = scenario.genesis(rng, founders)
        self.members = {}
        self.failing: dict[ProcessId, None] = {}  # Members that are due to be accused.
        self.monitors = {process.node for process in founders[: 2 if len(founders) > 3 else 1]}
        self.is_loaded = True  # Whether the workload is still running.
        self.restarts_all = rng.random() < 0.5  # Whether `heal` restarts the crashed routers.
        self.situations = SituationCounter(self)
        network.on_send = self.situations.on_send
        self._incarnations: dict[tuple[str, str], int] = {}
        self._accused_s: dict[ProcessId, float] = {}
        self.group = SimulatedRouters(self)
        for me in self.group.founders:
            self.group.start(me, self.group.founders)
        for me in founders:
            self._start_member(me)

    def _start_member(self, me: ProcessId) -> SimulatedMember:
        rng = random.Random(f"{self.seed}/{me}")
        multicast = RecordedMulticast(
            me, self.factories.application(me, self.group.newest().members), self.trace
        )
        member = SimulatedMember(me, multicast, rng)
        self.members[me] = member
        self._incarnations[me.role, me.node] = me.incarnation
        self.add(member)
        if me.node not in self.monitors:
            self._burst_later(member)
        return member

    def join(self, node: str, role: str) -> SimulatedMember:
        """Start a node's next incarnation and submit its join message."""
        incarnation = self._incarnations.get((role, node), 0) + 1
        member = self._start_member(ProcessId(role, node, incarnation))
        payload = self.scenario.join(member.me)
        self._submit(member, [Draft(MessageKind.CONFIG, -1, (), payload)])
        return member

    # Workload.

    def _burst_later(self, member: SimulatedMember) -> None:
        self.later(member.rng.expovariate(BURSTS_PER_S), lambda: self._burst(member))

    def _burst(self, member: SimulatedMember) -> None:
        if not self.is_loaded or not self.nodes[member.me].is_alive:
            return
        self._send_burst(member)
        if member.rng.random() < 0.2:
            member.hold(member.rng.random() < 0.5)
        self._burst_later(member)

    def _send_burst(self, member: SimulatedMember) -> None:
        processes = sorted(self.members)
        n = member.rng.choice((1, 1, 2, 5))
        self._submit(member, [self.scenario.draw(member.rng, member.me, processes) for _ in range(n)])

    def _submit(self, member: SimulatedMember, drafts: list[Draft]) -> None:
        node = self.nodes[member.me]

        def submit() -> None:
            if node.is_alive:
                member.submit(drafts)
                node.pump.schedule_turn()

        node.when_running(submit)

    def live_processes(self) -> list[ProcessId]:
        """Return all live processes, sorted."""
        return sorted(process for process, node in self.nodes.items() if node.is_alive)

    def healthy_members(self) -> list[ProcessId]:
        """Return the live members that are not due to be accused."""
        return sorted(p for p in self.members if self.nodes[p].is_alive and p not in self.failing)

    def after_turn(self, core: ProcessCore) -> None:
        if isinstance(core, Router):
            if core.me in self.group.joiners and self.group.is_member(core):
                del self.group.joiners[core.me]
            self.situations.after_router_turn(core)

    def after_stop(self, node: SimulatedNode) -> None:
        me = node.core.me
        if me.role == "router":
            self.group.restart_later(me, self.rng.uniform(0.05, 1.0))
        elif self.is_loaded:
            self.restart_later(me, self.rng.uniform(0.05, 1.0))

    # Faults.

    def may_lose_router(self, router: ProcessId) -> bool:
        return self.group.may_lose(router)

    def restart_later(self, process: ProcessId, length_s: float) -> None:
        """Restart a stopped member as a new incarnation after a delay."""

        def restart() -> None:
            if self._incarnations[process.role, process.node] == process.incarnation:
                self.join(process.node, process.role)

        self.later(length_s, restart)

    def hold(self, victim: ProcessId, fault: Fault) -> None:
        """Make a member withhold its confirmations for the duration of the fault."""
        self.hold_for(victim, fault.length_s)
        self.count(fault.kind)

    def add_load(self, rng: random.Random, length_s: float) -> None:
        """Schedule extra submissions by all members except monitors."""
        for process in self.healthy_members():
            member = self.members[process]
            if process.node not in self.monitors:
                for _ in range(4):
                    self.later(rng.uniform(0.0, length_s), partial(self._send_burst, member))

    def hold_for(self, victim: ProcessId, length_s: float) -> None:
        """Make a member withhold its confirmations for a while, without counting a fault."""
        self._hold(victim, True)
        self.later(length_s, lambda: self._hold(victim, False))

    def try_until(self, attempt: Callable[[], bool], fault: Fault | None, *, every_s: float) -> None:
        """Retry an action up to twenty times, and count the fault only if it succeeds."""

        def again(left: int) -> None:
            if not self.is_loaded:
                return
            if attempt():
                if fault is not None:
                    self.count(fault.kind)
                leader = self.leader()
                if leader is not None:
                    self.nodes[leader].pump.schedule_turn()
            elif left:
                self.later(every_s, lambda: again(left - 1))

        again(20)

    def _hold(self, victim: ProcessId, hold: bool) -> None:
        self.members[victim].hold(hold)
        self.nodes[victim].pump.schedule_turn()

    def make_stuck(self, victim: ProcessId, fault: Fault) -> None:
        """Make a member withhold its confirmations until it is declared failed."""
        self.members[victim].is_stuck = True
        self._hold(victim, True)
        self.count(fault.kind)
        self.accuse_later(victim, fault.length_s)

    def suspect_wrongly(self, accuser: ProcessId, victim: ProcessId, fault: Fault) -> None:
        """Make a member accuse a live one that has a message in flight."""
        member = self.members[victim]
        if victim.node not in self.monitors:
            # Monitors send no data, so that their accusations never wait behind it.
            self._submit(member, [self.scenario.draw(member.rng, victim, sorted(self.members))])
        self._accuse(accuser, victim)
        self.count(fault.kind)

    def accuse_later(self, victim: ProcessId, length_s: float) -> None:
        """Mark a member as failed, and have it accused after a delay."""
        self.failing[victim] = None
        self.later(length_s, self.accuse_failing)

    def accuse_failing(self) -> None:
        """Make a monitor accuse each failed member, at most once a second until it is suspected."""
        suspected = self.suspected()
        for victim in self.failing:
            if victim in suspected or self.time.now_s() < self._accused_s.get(victim, -1.0) + 1.0:
                continue
            accusers = [process for process in self.healthy_members() if process.node in self.monitors]
            if accusers:
                self._accuse(self.rng.choice(accusers), victim)

    def _accuse(self, accuser: ProcessId, victim: ProcessId) -> None:
        self.situations.before_suspicion(victim)
        self._accused_s[victim] = self.time.now_s()
        payload = self.scenario.suspect(victim)
        self._submit(self.members[accuser], [Draft(MessageKind.CONFIG, -1, (), payload)])

    # Recovery.

    def heal(self) -> None:
        """End temporary faults and the workload. In half of the seeds, also restart crashed routers."""
        super().heal()
        self.is_loaded = False
        if self.restarts_all:
            self.group.restart_all()
        for process in self.healthy_members():
            self._hold(process, False)

    def accuse_dead(self) -> None:
        """Accuse all dead members, restarting a monitor if none is left."""
        suspected = self.suspected()
        for process in self.members:
            if not self.nodes[process].is_alive and process not in suspected:
                self.failing.setdefault(process)
        healthy = set(self.healthy_members()) - suspected
        if not any(process.node in self.monitors for process in healthy):
            role, node = min(key for key in self._incarnations if key[1] in self.monitors)
            self.join(node, role)
        self.accuse_failing()

    def is_at_rest(self) -> bool:
        """Return whether all healthy members have their outcomes and the routers have nothing pending."""
        for process in self.healthy_members():
            multicast = self.members[process].multicast
            if multicast.n_unstable or multicast.has_events:
                return False
        if any(router.n_pending for router in self.group.members()):
            return False
        return self.group.is_complete() or not self.restarts_all
