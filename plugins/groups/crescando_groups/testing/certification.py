"""Runs transactions against a certification protocol in seeded simulations with faults, and checks them."""

import random
from collections import Counter, deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from graphlib import CycleError, TopologicalSorter
from itertools import pairwise
from typing import Any

from crescando.testing.conformance import ConformanceError
from crescando_groups.certification import FullCertification, Replica
from crescando_groups.certification.payloads import Commit, Outcome, Read, Value, decode_reply
from crescando_groups.context import Context, encode
from crescando_groups.contract import Message, MessageId
from crescando_groups.log import Log
from crescando_groups.settings import Settings
from crescando_groups.testing.check import SETTLE_S, SIZES, SPAN_S, _schedule_faults
from crescando_groups.testing.simulation import Event, Network, Simulation
from crescando_groups.topology import Topology


@dataclass
class Record:
    """A transaction as applications saw it. It writes its name, so that a value identifies its writer."""

    name: bytes
    origin: str
    reads: Sequence[str]
    writes: Sequence[str]
    values: list[Value] = field(default_factory=list)
    outcomes: dict[str, bool] = field(default_factory=dict)

    @property
    def is_committed(self) -> bool:
        """Whether any member committed it."""
        return any(self.outcomes.values())


class Workload:
    """Executes transactions in a simulation and records their history.

    Attributes
    ----------
    records : list of Record
    installed : dict
        For each item and member, the values in the order written.
    """

    def __init__(self, simulation: Simulation[Any]) -> None:
        self.simulation = simulation
        self.protocol: Replica = next(iter(simulation.members.values())).protocol
        self.records: list[Record] = []
        self.installed: dict[str, dict[str, list[bytes | None]]] = {}
        self._requests: dict[MessageId, Record] = {}
        self._unsent: dict[str, deque[Record]] = {member: deque() for member in simulation.members}
        simulation.on_event = self._on_event

    def start(self, origin: str, reads: Sequence[str], writes: Sequence[str]) -> None:
        """Start a transaction that reads items one after another and then commits."""
        self.records.append(record := Record(b"<T%d>" % len(self.records), origin, reads, writes))
        self._continue(record)

    def replicas(self, items: Iterable[str]) -> list[str]:
        """Return the members that hold any of the items."""
        groups = {group for item in items for group in self.protocol.placement.holders(item)}
        return self.simulation.topology.members_of(sorted(groups))

    def versions(self, item: str) -> list[bytes | None]:
        """Return an item's values, from the initial None, at the replica that has come furthest."""
        return [None, *max(self.installed.get(item, {}).values(), key=len, default=[])]

    def _continue(self, record: Record) -> None:
        request: Read | Commit
        if len(record.values) < len(record.reads):
            request = Read(0, record.reads[len(record.values)])
        else:
            versions = {item: x.version for item, x in zip(record.reads, record.values, strict=True)}
            request = Commit(0, versions, dict.fromkeys(record.writes, record.name))
        self._unsent[record.origin].append(record)
        self.simulation.send(record.origin, encode(request))

    def _on_event(self, event: Event) -> None:
        assert isinstance(event.item, Message)
        if event.is_send:
            self._requests[event.item.id] = self._unsent[event.member].popleft()
            return
        record, reply = self._requests[event.item.id], decode_reply(event.item.payload)
        if isinstance(reply, Outcome):
            record.outcomes[event.member] = reply.is_committed
            for item, value in reply.writes.items():
                self.installed.setdefault(item, {}).setdefault(event.member, []).append(value)
        else:
            record.values.append(reply)
            self._continue(record)


def serializable(run: Workload) -> Iterator[str]:
    """Replicas write each item in one order, and the committed transactions have no dependency cycle."""
    graph: TopologicalSorter[bytes | None] = TopologicalSorter()
    for item, replicas in run.installed.items():
        versions = run.versions(item)
        for member, values in replicas.items():
            if values != versions[1 : len(values) + 1]:
                yield f"{member} wrote {item} in a different order"
        for earlier, later in pairwise(versions):
            graph.add(later, earlier)
    for record in (each for each in run.records if each.is_committed):
        for item, read in zip(record.reads, record.values, strict=True):
            if read.value not in (versions := run.versions(item)):
                yield f"{record.name!r} read a value of {item} that was not committed"
                continue
            graph.add(record.name, read.value)
            for overwriter in versions[versions.index(read.value) + 1 :][:1]:
                if overwriter != record.name:
                    graph.add(overwriter, record.name)
    try:
        graph.prepare()
    except CycleError as error:
        yield f"the transactions {error.args[1]} form a cycle"


def agreement(run: Workload) -> Iterator[str]:
    """No transaction both commits and aborts, and no replica omits a write that another one installed."""
    for record in run.records:
        if len(set(record.outcomes.values())) > 1:
            yield f"{record.name!r} has the outcomes {record.outcomes}"
    for item, replicas in run.installed.items():
        versions = run.versions(item)
        for member, values in replicas.items():
            if set(values) != set(versions[1 : len(values) + 1]):
                yield f"{member} committed other writes of {item} than its peers"


def termination(run: Workload) -> Iterator[str]:
    """A correct origin learns the outcome, and all correct replicas install a committed transaction."""
    for record in run.records:
        expected = {record.origin, *run.replicas(record.writes if record.is_committed else ())}
        if missing := sorted((expected & run.simulation.alive) - record.outcomes.keys()):
            yield f"{missing} did not finish {record.name!r}"


def nontrivial(run: Workload) -> Iterator[str]:
    """A transaction aborts only if a committed one overwrote a value that it read."""
    for record in (each for each in run.records if False in each.outcomes.values()):
        if all(
            x.value == run.versions(item)[-1] for item, x in zip(record.reads, record.values, strict=True)
        ):
            yield f"{record.name!r} aborted without a conflict"


def quasi_genuine(run: Workload) -> Iterator[str]:
    """In the end, a correct member retains a transaction's values only if it holds a written item.

    Links and logs are exempt: they retain a limited number of bytes for retransmission.
    """
    for member in sorted(run.simulation.alive):
        state = reachable(run.simulation.members[member].protocol, (Context, Log))
        data = b" ".join(each for each in state if isinstance(each, bytes))
        for record in run.records:
            if record.name in data and member not in run.replicas(record.writes):
                yield f"{member} retains {record.name!r}"


def genuine(run: Workload) -> Iterator[str]:
    """Only the origins' groups and the holders of the used items communicate, if the protocol claims so."""
    topology = run.simulation.topology
    concerned = {x for each in run.records for x in (each.origin, *run.replicas([*each.reads, *each.writes]))}
    groups = {topology.group_of[member] for member in concerned}
    for member in sorted(run.simulation.involved):
        if run.protocol.is_genuine and topology.group_of[member] not in groups:
            yield f"{member} took part although no transaction concerns it"


Checker = Callable[[Workload], Iterator[str]]

SAFETY: tuple[Checker, ...] = serializable, agreement, genuine
EVENTUAL: tuple[Checker, ...] = termination, nontrivial, quasi_genuine


def reachable(root: object, exempt: tuple[type, ...] = ()) -> list[object]:
    """Return the data that an object refers to, without following callables or instances of `exempt`."""
    found, stack, seen = [], [root], set()
    while stack:
        found.append(each := stack.pop())
        if id(each) in seen or callable(each) or isinstance(each, (str, bytes, int, float, *exempt)):
            continue
        seen.add(id(each))
        if isinstance(each, dict):
            stack += [*each, *each.values()]
        elif isinstance(each, list | tuple | set | frozenset | deque):
            stack += each
        else:
            names = [name for kind in type(each).__mro__ for name in getattr(kind, "__slots__", ())]
            stack += [getattr(each, name, None) for name in (*names, *getattr(each, "__dict__", ()))]
    return found


def check_certification(protocol: type[Replica], seeds: Iterable[int] = range(20)) -> Counter[str]:
    """Run seeds and return what they covered; raise `ConformanceError` at the first violation."""
    covered: Counter[str] = Counter()
    for seed in seeds:
        if violations := run_seed(protocol, seed, covered):
            raise ConformanceError(protocol.name, "; ".join(violations[:3]), f"seed {seed}")
    return covered


def run_seed(protocol: type[Replica], seed: int, covered: Counter[str] | None = None) -> list[str]:
    """Run one seed and return its violations, each prefixed with the checker's name."""
    rng, covered = random.Random(f"{seed}/scenario"), Counter() if covered is None else covered
    sizes = zip("abcd", rng.choice(SIZES), strict=False)
    topology = Topology({group: [f"{group}{n}" for n in range(size)] for group, size in sizes})
    groups = list(topology.groups)
    if len(groups) > 2 and rng.random() < 0.25:
        groups.remove(rng.choice(groups))  # A bystander, which a genuine protocol must leave alone.
    holders = {item: rng.sample(groups, rng.randint(1, len(groups))) for item in "uvwxyz"}
    simulation = Simulation(
        topology,
        partial(protocol, placement=None if issubclass(protocol, FullCertification) else holders),
        seed=seed,
        network=Network(rng.choice((0.001, 0.02)), rng.choice((0.02, 0.1)), jitter=0.9),
        settings=Settings(window=rng.choice((2, 256))),
    )
    run = Workload(simulation)
    for _ in range(rng.randint(5, 30)):
        origin = rng.choice(topology.members_of(groups))
        items = [x for x in holders if protocol.allows_remote_items or origin in run.replicas([x])]
        reads, writes = (rng.sample(items, min(len(items), rng.choice((0, 1, 1, 2, 3)))) for _ in range(2))
        simulation.at(rng.uniform(0, SPAN_S), partial(run.start, origin, reads, writes))
    _schedule_faults(simulation, protocol, rng, covered)
    simulation.run(SPAN_S)

    def violations(checkers: Iterable[Checker]) -> Iterator[str]:
        return (f"{checker.__name__}: {each}" for checker in checkers for each in checker(run))

    while any(violations(EVENTUAL)) and simulation.now_s < SETTLE_S:
        simulation.run(simulation.now_s / 4)
    covered.update("commits" if each.is_committed else "aborts" for each in run.records if each.outcomes)
    stopped = [f"stopped: {me}: {x.stopped}" for me, x in simulation.members.items() if x.stopped]
    return [*violations(SAFETY + EVENTUAL), *stopped]
