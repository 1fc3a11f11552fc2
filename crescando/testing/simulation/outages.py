"""A simulated cluster under outages of many processes at once, clock steps, orderly stops and slow links.

Faults occur one at a time. Stopped processes then restart, and the cluster must heal before the next fault.
Crashes spare one replica of each range, whether or not it is responding. No fault keeps a live process apart
from a working cluster for the suspicion timeout, so none may be expelled.
"""

import random
from collections.abc import Callable, Sequence
from functools import partial
from itertools import combinations

from crescando.common.scopes import common
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.engine.base import Engine
from crescando.roles.drain import POLL_S, Drainer
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.ecast.limits import RouterLimits
from crescando.spec import ClusterSpec
from crescando.testing.checks.checkers import Violations
from crescando.testing.checks.judge import ConfigJudge
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.node import SimulatedNode
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.elastic import ElasticCluster
from crescando.testing.simulation.run import EVENTS_MAX, LIVENESS_S, Reference, check_cluster
from crescando.types import MessageKind, ProcessId

OUTAGES = ("cut_network", "pause_many", "pause_storage")
"""A cut of all links, or of those between hosts; a pause of the routers and others; one of all storage."""

OUTAGE_KINDS = (*OUTAGES, "crash_host", "clock_step", "stop", "throttle")

OUTAGE_SITUATIONS = ("crash_before", "crash_during", "crash_after", "drained")

STAGGER_S = 1.5
"""The maximum time between the first and the last recovery from one outage."""


class OutageCluster(ElasticCluster):
    """Processes with the same number share a host. `ended` holds those that a fault crashed or stopped."""

    def __init__(self, seed: int, *, engine: Callable[[], Engine], spec: ClusterSpec | None = None) -> None:
        self.ended: set[ProcessId] = set()
        self.violations: Violations = []
        super().__init__(seed, engine=engine, spec=spec or _draw_spec(seed), n_standbys=0)

    def after_stop(self, node: SimulatedNode) -> None:
        if node.core.me not in self.ended:
            self.violations.append(f"outage: {node.core.me} was healthy, but {node.stopped}")

    def crash(self, victim: ProcessId, kind: str) -> None:
        self.ended.add(victim)
        super().crash(victim, kind)

    def stop(self, process: ProcessId) -> None:
        """Drain and stop a process, as its node does on SIGTERM."""
        node = self.nodes[process]
        assert isinstance(node.core, Storage | Supervisor)
        drainer, follower = Drainer(node.core, node.now_s()), node.core.follower
        self.ended.add(process)

        def poll() -> None:
            if drainer.poll(node.now_s()):
                self.crash(process, "drained" if follower.is_expelled else "stopped_as_member")
            else:
                node.pump.schedule_turn()
                node.call_at(node.now_s() + POLL_S, poll)

        poll()

    def run_for(self, length_s: float) -> None:
        """Advance virtual time."""
        self.time.run_until(self.time.now_s() + length_s, events_max=EVENTS_MAX)

    def load(self, length_s: float, n_bursts: int) -> None:
        """Schedule operations of each client at random times."""
        for process, script in self.clients.items():
            burst = partial(self.nodes[process].when_running, partial(self.burst, script, 3))
            for _ in range(n_bursts):
                self.later(script.rng.uniform(0.0, length_s), burst)

    def inject(self, fault: Fault) -> None:
        """Inject a fault, and run under load until it has ended."""
        rng = random.Random(fault.choice)
        live = sorted(process for process, node in self.nodes.items() if node.is_alive)
        self.count(fault.kind)
        if fault.kind in OUTAGES:
            self._run_outage(rng, fault, live)
            return
        length_s = fault.length_s if fault.kind == "throttle" else 0.5
        self.load(length_s, 4)
        self.run_for(0.2)
        match fault.kind:
            case "crash_host":
                host = _host_of(rng.choice(self.alive("storage")))
                for process in live:
                    if _host_of(process) == host and self._is_redundant(process):
                        self.crash(process, f"crash_{process.role}")
            case "clock_step":
                for process in rng.sample(live, rng.randint(1, len(live))):
                    self.nodes[process].jump_clock(rng.choice((0.9, 5.0, 7200.0)))
            case "stop":
                supers = self.alive("super")
                for process in (*self._victims(rng), *rng.sample(supers, rng.randrange(len(supers)))):
                    self.later(rng.choice((0.0, 0.01, 0.1)), partial(self.stop, process))
            case "throttle":
                self.network.throttle([each.node for each in rng.sample(live, 2)], rng.choice((50e3, 1e6)))
        self.run_for(length_s)

    def _is_redundant(self, process: ProcessId) -> bool:
        return (
            self.may_lose_router(process) if process.role == "router" else len(self.alive(process.role)) > 1
        )

    def _victims(self, rng: random.Random) -> list[ProcessId]:
        return rng.sample(self.alive("storage"), rng.randint(1, self.spec.replication - 1))

    def _run_outage(self, rng: random.Random, fault: Fault, live: list[ProcessId]) -> None:
        begin_s = 0.4
        end_s = begin_s + fault.length_s
        periods = {
            "crash_before": (0.0, begin_s),
            "crash_during": (begin_s, end_s),
            "crash_after": (end_s, end_s + STAGGER_S),
        }
        for victim in self._victims(rng) if rng.random() < 0.7 else ():
            period = rng.choice(list(periods))
            self.later(rng.uniform(*periods[period]), partial(self.crash, victim, period))
        self.load(end_s + STAGGER_S, 3)
        self.run_for(begin_s)
        stagger_s = rng.choice((0.0, 0.2, STAGGER_S))
        if fault.kind == "cut_network":
            self._cut_network(rng, live, fault.length_s, stagger_s)
        else:
            role = "router" if fault.kind == "pause_many" else "storage"
            for process in live:
                if process.role == role or (role == "router" and rng.random() < 0.6):
                    is_early = process.role != role and rng.random() < 0.5
                    length_s = fault.length_s * (rng.random() if is_early else 1.0)
                    self.nodes[process].pause()
                    self.later(length_s + rng.uniform(0.0, stagger_s), self.nodes[process].resume)
        self.run_for(fault.length_s + STAGGER_S)

    def _cut_network(
        self, rng: random.Random, live: list[ProcessId], length_s: float, stagger_s: float
    ) -> None:
        # The host of a sole router would be a working cluster.
        spares_hosts = self.spec.routers > 1 and rng.random() < 0.5
        closes, resets = rng.random() < 0.3, rng.random() < 0.3
        for one, other in combinations(live, 2):
            if spares_hosts and _host_of(one) == _host_of(other):
                continue
            link = {(one, other), (other, one)}
            self.network.faults.cut |= link
            if closes:
                self.network.reset(one, other)
            heal = partial(self.network.heal, resets=resets, cut=link)
            self.later(length_s + rng.uniform(0.0, stagger_s), heal)

    def recover(self) -> None:
        """Restart stopped nodes, as a service manager does, and run until the cluster is healthy."""
        self.heal()
        for _ in range(int(2 * LIVENESS_S)):
            for process in {each.node: each for each in self.nodes}.values():
                if not self.nodes[process].is_alive:
                    self._restart(ProcessId(process.role, process.node, process.incarnation + 1))
            self.run_for(0.5)
            if self.violations or self._is_healthy():
                return
        self.violations.append(f"health: not reached within {LIVENESS_S:.0f} s; {self.newest().membership}")

    def _restart(self, me: ProcessId) -> None:
        routers = tuple(self.alive("router"))
        if me.role == "router":
            self.add(self.assembly.router(me, random.Random(f"{self.seed}/{me}"), routers=routers))
        elif me.role != "client":
            self.start(me)

    def _is_healthy(self) -> bool:
        config, leader = self.newest(), self.leader()
        if leader is None or config.pending or config.failed or not self.is_at_rest:
            return False
        members = config.members().union(self.router(leader).broadcast.membership.members)
        return members == {process for process, node in self.nodes.items() if node.is_alive}


def _host_of(process: ProcessId) -> str:
    return process.node[1:]


def _draw_spec(seed: int) -> ClusterSpec:
    """Draw a small cluster. Heartbeats are infrequent, because they make up most of a run."""
    rng = random.Random(f"{seed}/outage spec")
    replication = rng.choice((2, 3, 3))
    return ClusterSpec(
        routers=rng.choice((1, 3, 3)),
        storages=replication + rng.choice((0, 0, 1)),
        supers=rng.choice((1, 1, 2, 3, 3)),
        replication=replication,
        paxos=PaxosTiming(heartbeat_s=0.25),
        router=RouterLimits(pulse_s=0.4, max_lag_s=rng.choice((5.0, 10.0))),
    )


def draw_outage_faults(seed: int) -> list[Fault]:
    """Draw one or two faults. Each starts at `when_s`, or once the cluster has recovered from the last."""
    rng = random.Random(f"{seed}/outages")
    faults = []
    for index in range(rng.randint(1, 2)):
        kind, length_s = rng.choice((*OUTAGES, *OUTAGE_KINDS)), rng.choice((1.0, 3.0, 6.0, 12.0))
        when_s = 1.5 + index + rng.random()
        faults.append(Fault(kind, when_s, length_s * rng.uniform(0.7, 1.3), rng.randrange(1 << 30)))
    return faults


def run_outage_seed(
    seed: int, *, engine: Callable[[], Engine], faults: Sequence[Fault] | None = None
) -> Verdict:
    """Run one seed, under its own faults or the given ones."""
    world = OutageCluster(seed, engine=engine)
    schedule = draw_outage_faults(seed) if faults is None else list(faults)
    world.add_client("c1")
    world.load(1.0, 3)
    for fault in schedule:
        if not world.violations:
            world.time.run_until(fault.when_s)
            world.inject(fault)
            world.recover()
            world.run_for(1.0)
    world.run_for(1.0 if schedule else 3.0)
    checks = (check_no_loss, check_no_expulsion)
    return check_cluster(world, schedule, ConfigJudge(), lambda config: config, further=checks)


def check_no_expulsion(world: OutageCluster, facts: Reference) -> Violations:
    """Check that only crashed and stopped processes were removed, and that the cluster always healed."""
    expelled = sorted(facts.log.suspected.keys() - world.ended)
    return [f"outage: the log expels {process}" for process in expelled] + world.violations


def check_no_loss(world: OutageCluster, facts: Reference) -> Violations:
    """Check that each acknowledged write has a live replica, unless all its holders crashed or were stopped.

    `check_cluster` compares the rows of the live replicas with the model.
    """
    lost = [each for each in facts.timeline.last.replica_sets() if facts.correct.isdisjoint(each.owners)]
    acknowledged = {(client, world.clients[client].numbers.get(token)) for client, token in world.stable}
    for entry in facts.log.entries:
        message = entry.message
        if message.kind is not MessageKind.WRITE or (message.sender, message.number) not in acknowledged:
            continue
        missing = common(message.ranges, tuple(sorted(each.key_range for each in lost)))
        for holder in sorted(set(entry.destinations or ()) - world.ended):
            if common(missing, facts.timeline.at(entry.position).owned_arcs(holder)):
                return [
                    f"loss: the write at {entry.position} is lost, although its replica {holder} survived"
                ]
    return []
