"""Runs `Sites` members in virtual time, with faults, and checks the values that they learn."""

import heapq
import itertools
import random
from collections.abc import Callable, Iterable
from typing import Any

from crescando.consensus import ConsensusContext, Membership, PaxosTiming
from crescando.types import ProcessId
from crescando_sites.member import Sites

TIMING = PaxosTiming(heartbeat_s=0.3, election_s=1.0, removal_s=60.0, lag=16)
LOCAL_S = 0.001

Factory = Callable[..., Any]


class World:
    """Sites of `size` routers, joined by FIFO connections that lose messages only when they close.

    Raises `AssertionError` when members disagree, skip an instance or learn a value in the wrong one,
    or when a read round confirms a stale leader.
    """

    def __init__(
        self, n_sites: int, size: int, seed: int = 0, factory: Factory = Sites, delay_s: float = 0.05
    ) -> None:
        self.rng, self.now_s, self._factory, self._delay_s = random.Random(seed), 0.0, factory, delay_s
        self.sites = {chr(97 + i): [f"r{i * size + j + 1}" for j in range(size)] for i in range(n_sites)}
        self.homes = {node: name for name, nodes in self.sites.items() for node in nodes}
        self.members: dict[ProcessId, Any] = {}
        self.logs: dict[ProcessId, list[Any]] = {}
        self.decided: list[Any] = []
        self.stopped: dict[ProcessId, str] = {}
        self.cut: set[str] = set()
        self.on_send: Callable[[ProcessId, ProcessId, Any], None] = lambda *_: None
        self._proposed: list[int] = []
        self._rounds: dict[ProcessId, tuple[int, int]] = {}
        self._events: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._serial = itertools.count(2)
        self._links: dict[tuple[ProcessId, ProcessId], list[float]] = {}
        self._wake_s: dict[ProcessId, float | None] = {}
        self._founders = tuple(ProcessId("router", node, 1) for node in self.homes)
        for me in self._founders:
            self._start(me, self._founders)
        self.connect()

    def _start(self, me: ProcessId, routers: tuple[ProcessId, ...]) -> None:
        context = ConsensusContext(me, Membership(0, routers), random.Random(self.rng.random()), TIMING)
        self.members[me], self.logs[me] = self._factory(context, self.sites, disaster_s=2.0), []
        self.members[me].on_start(self.now_s)
        self._at(self.now_s, self.turn, me)

    def restart(self, nodes: Iterable[str]) -> None:
        """Start new incarnations of the nodes that are down."""
        known = max((x.membership for x in self.members.values()), key=lambda x: x.number).members
        for node in nodes:
            if all(me.node != node for me in self.members):
                self._start(ProcessId("router", node, next(self._serial)), known)

    def crash(self, nodes: Iterable[str]) -> None:
        """Stop nodes; their messages in flight are lost."""
        for me in [me for me in self.members if me.node in nodes]:
            del self.members[me]
            self.disconnect(me)

    def partition(self, nodes: Iterable[str]) -> None:
        """Separate some nodes from the rest, in place of any earlier partition."""
        self.cut = set(nodes)
        for one, other in list(self._links):
            if (one.node in self.cut) != (other.node in self.cut):
                self._close(one, other)

    def disconnect(self, me: ProcessId) -> None:
        """Close all connections of a router."""
        for one, other in list(self._links):
            if me in (one, other):
                self._close(one, other)

    def _close(self, me: ProcessId, peer: ProcessId) -> None:
        del self._links[me, peer]
        if me in self.members:
            self.members[me].on_disconnected(peer, self.now_s)
            self._at(self.now_s, self.turn, me)

    def connect(self) -> None:
        """Open the connections that members request and the partition allows."""
        for me, member in self.members.items():
            for peer in (*member.peers, *member.former):
                is_cut = (me.node in self.cut) != (peer.node in self.cut)
                if peer in self.members and peer != me and (me, peer) not in self._links and not is_cut:
                    for one, other in ((me, peer), (peer, me)):
                        self._links[one, other] = [self.now_s]
                        self.members[one].on_connected(other, self.now_s)
                        self._at(self.now_s, self.turn, one)

    def declare(self, *names: str) -> bool:
        """Send the operator's command to every router; return whether one accepted it."""
        return "" in [member.command(("force-lost", *names)) for member in self.members.values()]

    def propose(self, reads: bool = False) -> int:
        """Let every router that believes it leads propose a value; return how many did."""
        leaders = [me for me, member in self.members.items() if member.can_propose()]
        for me in leaders:
            member = self.members[me]
            self._proposed.append(member.propose(len(self._proposed)))
            if reads and me not in self._rounds:
                member.begin_round(self.now_s)
                self._rounds[me] = member.round, len(self.decided)
            self.turn(me)
        return len(leaders)

    def run(self, seconds: float) -> None:
        """Advance the time."""
        end_s = self.now_s + seconds
        while self._events and self._events[0][0] <= end_s:
            self.now_s, _, action, arguments = heapq.heappop(self._events)
            action(*arguments)
        self.now_s = end_s

    def load(self, seconds: float) -> None:
        """Advance the time under writes and reads, reconnecting periodically."""
        for _ in range(round(seconds / 0.25)):
            self.connect()
            self.run(0.25)
            self.propose(reads=self.rng.random() < 0.3)

    def _at(self, when_s: float, action: Callable[..., None], *arguments: Any) -> None:
        heapq.heappush(self._events, (when_s, next(self._serial), action, arguments))

    def _deliver(self, peer: ProcessId, me: ProcessId, link: list[float], message: Any) -> None:
        if self._links.get((peer, me)) is link:
            self.members[me].on_message(peer, message, self.now_s)
            self.turn(me)

    def _wake(self, me: ProcessId) -> None:
        if self._wake_s[me] == self.now_s:
            self._wake_s[me] = None
            self.turn(me)

    def turn(self, me: ProcessId) -> None:
        """Flush a member and carry out its output."""
        if (member := self.members.get(me)) is None:
            return
        out = member.flush(self.now_s)
        self._check(me, member, out)
        for peer, message in out.send:
            if (link := self._links.get((me, peer))) is not None:
                delay_s = LOCAL_S if self.homes[me.node] == self.homes[peer.node] else self._delay_s
                link[0] = max(link[0], self.now_s + delay_s * self.rng.uniform(0.95, 1.05))
                self._at(link[0], self._deliver, me, peer, link, message)
                self.on_send(me, peer, message)
        wake_s = self._wake_s.setdefault(me, None)
        if out.wake_at_s is not None and (wake_s is None or out.wake_at_s < wake_s):
            self._wake_s[me] = wake_s = max(out.wake_at_s, self.now_s)
            self._at(wake_s, self._wake, me)
        for peer in out.snapshot_for:
            member.provide_snapshot(peer, member.learned, tuple(self.logs[me]))
            self._at(self.now_s, self.turn, me)
        if out.stop:
            self.stopped[me] = out.stop
            self.crash([me.node])

    def _check(self, me: ProcessId, member: Any, out: Any) -> None:
        if out.install is not None:
            self.logs[me] = list(out.install[1])
            _require(self.logs[me] == self.decided[: out.install[0]], f"snapshot: {me} has a wrong state")
        log = self.logs[me]
        for instance, value in out.learned:
            _require(instance == len(log) + 1, f"gaps: {me} learned {instance} after {len(log)}")
            log.append(value)
            if instance > len(self.decided):
                self.decided.append(value)
            _require(self.decided[instance - 1] == value, f"agreement: {me} differs in instance {instance}")
            _require(self._proposed[value] == instance, f"instance: {value} was learned in {instance}")
        if me in self._rounds and member.answered_round >= self._rounds[me][0]:
            known, n = log + member.open_values(), self._rounds.pop(me)[1]
            _require(known[:n] == self.decided[:n], f"reads: {me} was confirmed with a stale log")


def _require(condition: bool, violation: str) -> None:
    if not condition:
        raise AssertionError(violation)


def run_seed(seed: int, factory: Factory = Sites) -> World:
    """Inject router faults and one site loss, real or only declared; then require progress everywhere."""
    rng = random.Random(seed)
    world = World(rng.choice((2, 3)), size := rng.choice((1, 3)), seed, factory)
    world.load(1.5)
    crashed = set()
    for _ in range(3):
        me = rng.choice([me for me in world.members if me.node in ("r1", rng.choice(list(world.homes)))])
        fault = rng.randrange(3)
        if fault == 0 and size > 1 and world.homes[me.node] not in crashed and me.node != "r1":
            crashed.add(world.homes[me.node])
            world.crash([me.node])
        elif fault == 1:
            world.partition([me.node])
        else:
            world.disconnect(me)
        world.load(rng.choice((0.25, 1.5)))
        world.run(rng.uniform(0.0, 0.1))
    world.partition([])
    world.load(2.0)
    # A long router fault may already have cost a site.
    if not world.stopped:
        lost, kind = rng.choice(list(world.sites)), rng.choice(("destroyed", "cut", "live"))
        world.run(rng.uniform(0.0, 0.1))
        if kind == "destroyed":
            world.crash(world.sites[lost])
        elif kind == "cut":
            world.partition(world.sites[lost])
        if kind == "live" or len(world.sites) == 2 or rng.random() < 0.5:
            _until(world, lambda: world.declare(lost), "no router accepts the declaration")
        world.load(rng.choice((0.5, 3.0)))
        world.partition([])
        n = len(world.decided) + 2
        _until(world, lambda: len(world.decided) > n, "nothing is learned after the disaster")
    n = len(world.decided) + 2

    def has_recovered() -> bool:
        world.restart(world.homes)
        return all(len(world.logs[me]) > n for me in world.members)

    _until(world, has_recovered, "a router did not catch up")
    return world


def _until(world: World, condition: Callable[[], bool], violation: str) -> None:
    for _ in range(120):
        if condition():
            return
        world.load(0.25)
    raise AssertionError(f"termination: {violation}")
