"""The base of all simulated worlds: virtual time, the network, nodes and generic faults.

A subclass's `inject` skips the faults that the system could not survive, such as a crash that would leave no
majority of routers. Skipped faults are not counted.

Overlapping faults do not nest: if two cut or slow the same link, or change the same clock's rate, the first
to end restores it.
"""

import random
from collections.abc import Callable, Iterable
from typing import Any

from crescando.process import ProcessCore
from crescando.routing.ecast.messages import Resume, RouterHello, RouterWelcome
from crescando.routing.ecast.router import Router
from crescando.testing.checks.trace import Trace
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.node import SimulatedNode
from crescando.transport.simulated import SimulatedNetwork, VirtualTime
from crescando.types import ProcessId

Pairs = set[tuple[ProcessId, ProcessId]]


class World:
    """The part of a simulation that is independent of the processes' roles.

    `rng` supplies the random choices during the run, and `election_s` is the routers' election timeout. See
    `NodeHost` for `turn_s` and `cycle_s`.
    """

    def __init__(
        self,
        seed: int,
        *,
        network: SimulatedNetwork,
        rng: random.Random,
        turn_s: float,
        cycle_s: tuple[float, float] = (0.0, 0.0),
        election_s: float,
    ) -> None:
        self.seed = seed
        self.rng = rng
        self.network = network
        self.time: VirtualTime = network.time
        self.turn_s = turn_s
        self.cycle_s = cycle_s
        self.election_s = election_s
        self.trace = Trace()
        self.nodes: dict[ProcessId, SimulatedNode] = {}
        self.counted: dict[str, int] = {}

    # Hooks for subclasses.

    def after_turn(self, core: ProcessCore) -> None:
        """Called after each turn of a core."""

    def after_stop(self, node: SimulatedNode) -> None:
        """Called when a process has stopped itself or raised."""

    def may_lose_router(self, router: ProcessId) -> bool:
        """Return whether the routers would keep a quorum without this one."""
        raise NotImplementedError

    def inject(self, fault: Fault) -> None:
        """Inject a fault, unless the system could not survive it."""
        raise NotImplementedError

    def add(self, core: ProcessCore, engine: Any = None) -> SimulatedNode:
        """Start a process."""
        node = SimulatedNode(self, core, engine)
        self.nodes[core.me] = node
        node.pump.start()
        return node

    def alive(self, role: str) -> list[ProcessId]:
        """Return the live processes of a role, sorted."""
        return sorted(p for p, node in self.nodes.items() if p.role == role and node.is_alive)

    def router(self, process: ProcessId) -> Router[Any]:
        """Return a router's core."""
        core = self.nodes[process].core
        assert isinstance(core, Router)
        return core

    def leader(self) -> ProcessId | None:
        """Return the live leader with the highest ballot."""
        leaders = [
            (node.core.broadcast.ballot, process)
            for process, node in self.nodes.items()
            if node.is_alive and isinstance(node.core, Router) and node.core.broadcast.is_leader
        ]
        return max(leaders)[1] if leaders else None

    def suspected(self) -> set[ProcessId]:
        """Return the processes that any router has recorded as failed or departed."""
        return {
            process
            for node in self.nodes.values()
            if isinstance(node.core, Router)
            for process in node.core.mseq.departed
        }

    def count(self, kind: str) -> None:
        """Increment a counter."""
        self.counted[kind] = self.counted.get(kind, 0) + 1

    def later(self, length_s: float, callback: Callable[[], None]) -> None:
        """Schedule a callback after a delay in virtual time."""
        self.time.call_at(self.time.now_s() + length_s, callback)

    # Process faults.

    def crash(self, victim: ProcessId, kind: str) -> None:
        """Crash a process and count the fault under `kind`."""
        self.nodes[victim].crash()
        self.count(kind)

    def pause(self, victim: ProcessId, fault: Fault) -> None:
        """Pause a process for the duration of the fault."""
        node = self.nodes[victim]
        node.pause()
        self.count(fault.kind)
        self.later(fault.length_s, node.resume)

    def drift_clock(self, victim: ProcessId, rate: float, fault: Fault) -> None:
        """Make a process's clock run fast or slow for the duration of the fault."""
        node = self.nodes[victim]
        node.set_clock_rate(rate)
        self.count(fault.kind)
        self.later(fault.length_s, lambda: node.set_clock_rate(1.0))

    def jump_clock(self, victim: ProcessId, ahead_s: float, fault: Fault) -> None:
        """Advance a process's clock."""
        self.nodes[victim].jump_clock(ahead_s)
        self.count(fault.kind)

    # Network faults.

    def cut(self, pairs: Pairs, fault: Fault, *, resets: bool) -> None:
        """Hold back the messages on each (sender, receiver) link for the duration of the fault.

        They are then delivered or, with `resets`, lost in a reset of their connection.
        """
        self.network.faults.cut |= pairs
        self.count(fault.kind)
        self.later(fault.length_s, lambda: self.network.heal(resets=resets, cut=pairs))

    def partition(self, rng: random.Random, fault: Fault, processes: list[ProcessId]) -> None:
        """Cut some processes off from the others: both ways for ``partition``, else outbound only."""
        side = set(rng.sample(processes, rng.randint(1, len(processes) - 1)))
        if rng.random() < 0.5:
            side = {rng.choice(processes)}
        pairs: Pairs = set()
        for a in sorted(side):
            for b in processes:
                if b not in side:
                    pairs.add((a, b))
                    if fault.kind == "partition":
                        pairs.add((b, a))
        self.cut(pairs, fault, resets=rng.random() < 0.7)

    def split_routers(self, rng: random.Random, fault: Fault) -> None:
        """Partition two routers and reset their connection."""
        if len(self.alive("router")) < 2:
            return
        one, other = rng.sample(self.alive("router"), 2)
        self.cut({(one, other), (other, one)}, fault, resets=True)
        self.network.reset(one, other)

    def reset_connections(self, rng: random.Random, fault: Fault) -> None:
        """Reset up to four random connections."""
        connections = self.network.connections()
        for process, peer in rng.sample(connections, min(len(connections), rng.randint(1, 4))):
            self.network.reset(process, peer)
        self.count(fault.kind)

    def half_open(self, rng: random.Random, fault: Fault) -> None:
        """Break a connection while one or both ends still consider it open."""
        connections = self.network.connections()
        if not connections:
            return
        process, peer = rng.choice(connections)
        if rng.random() < 0.5:
            process, peer = peer, process
        end = self.network.half_open(process, peer, both=rng.random() < 0.5)
        if end is not None:
            self.count(fault.kind)
            self.later(fault.length_s, end)

    def repeat(self, rng: random.Random, fault: Fault) -> None:
        """Reset some connections, and deliver their last messages again on the next ones."""
        done = False
        for process, peer in rng.sample(self.network.connections(), min(len(self.network.connections()), 4)):
            if rng.random() < 0.5:
                process, peer = peer, process
            done |= self.network.repeat(process, peer, may_arrive_twice)
        if done:
            self.count(fault.kind)

    def slow(self, victim: ProcessId, fault: Fault, factors: Callable[[], tuple[float, float]]) -> None:
        """Slow a process's links. `factors` draws the inbound and outbound delay factors."""
        slow = self.network.faults.slow
        touched: Pairs = set()
        for other in self.nodes:
            slow[other, victim], slow[victim, other] = factors()
            touched |= {(other, victim), (victim, other)}
        self.count(fault.kind)
        self.later(fault.length_s, lambda: _forget(slow, touched))

    def usurp(self, fault: Fault) -> None:
        """Partition the leader from the other routers, and crash its successor after a few decisions."""
        leader = self.leader()
        if leader is None or not self.may_lose_router(leader):
            return
        old = self.router(leader).broadcast.ballot
        others = [router for router in self.alive("router") if router != leader]
        pairs = {(a, b) for other in others for a, b in ((leader, other), (other, leader))}
        self.network.faults.cut |= pairs
        self.count(fault.kind)
        deadline_s = self.time.now_s() + 3.0 * self.election_s
        n_decisions = random.Random(fault.choice).choice((1, 1, 2, 3))
        seen: dict[ProcessId, int] = {}

        def watch() -> None:
            successor = self.leader()
            if successor is not None and successor != leader:
                learned = self.trace.learned.get(successor, ())
                decided = sum(1 for _, value in learned if value is not None)
                baseline = seen.setdefault(successor, decided)
                if self.router(successor).broadcast.ballot > old and decided >= baseline + n_decisions:
                    if self.may_lose_router(successor):
                        self.crash(successor, "crash_successor")
                    self.network.heal(resets=True, cut=pairs)
                    return
            if self.time.now_s() < deadline_s:
                self.later(0.002, watch)
            else:
                self.network.heal(resets=True, cut=pairs)

        watch()

    def heal(self) -> None:
        """Restore all cut and slowed links and all clock rates, and resume paused processes."""
        self.network.heal(resets=False)
        for node in self.nodes.values():
            node.set_clock_rate(1.0)
            node.resume()


def may_arrive_twice(message: Any) -> bool:
    """Return whether a message may be duplicated on a later connection.

    Handshakes may not: a transport that replayed them would let one process resume another's session.
    """
    return not isinstance(message, RouterHello | RouterWelcome | Resume)


def _forget(slow: dict[tuple[ProcessId, ProcessId], float], touched: Iterable[Any]) -> None:
    for pair in touched:
        slow.pop(pair, None)
