"""Conformance tests for ordered multicast (EC11 §3, RB13 App. 1), run on a small simulated system.

The subject supplies the routers and endpoints; the suite supplies the Config, the workload and the checker.
The checker orders the delivered messages by position, and computes the expected destinations from the Config
at each prefix.

==============  ==========================================================================
Rule            Violation
==============  ==========================================================================
numbers         ``next_number`` does not follow the last submitted message.
delivery order  A destination delivers positions out of order.
one position    Two messages share a position, or one message has two.
submit order    A sender's messages are not ordered by number.
validity        A delivered message was not submitted, or is refused by the Config.
minimality      A process delivers a message outside its destset, or with a wrong scope.
completeness    A destination does not deliver a message.
stability       A verdict is wrong, changes, or concerns a message never submitted.
termination     A message has no outcome within ``settle_s``.
holding         A message becomes stable while its destinations withhold confirmations.
expulsion       An expelled process is not notified or keeps delivering.
joining         A joiner does not receive the Config after its join, or another does.
reads           A snapshot read runs at a wrong position, on a wrong process, or never.
noise           A foreign or malformed message has an effect.
rest            An idle system sends too many messages.
failure         A process raises an exception.
==============  ==========================================================================
"""

import random
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from crescando.process import ProcessCore
from crescando.routing.base import Multicast
from crescando.routing.batch import Message, submission
from crescando.routing.control import CreateTable, Join, Leave, Suspect, encode_message
from crescando.routing.rubberband.config import Rubberband
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.testing.conformance.decisions import target_of
from crescando.testing.conformance.endpoint import EndpointProcess, ReadWords
from crescando.testing.conformance.messages import draw_ranges
from crescando.testing.conformance.reads import RequestedRead, check_reads
from crescando.testing.conformance.rules import ConformanceError
from crescando.testing.conformance.stage import SimulationStage
from crescando.types import MessageKind, ProcessId

STRANGERS = (ProcessId("client", "nobody", 1), ProcessId("storage", "nobody", 1))
"""None is a router: routers are trusted, and the transport authenticates them."""

GARBAGE: tuple[object, ...] = (None, b"\0", 7, "x", (), object())
UNKNOWN_TABLE = 7
IDLE_S = 5.0

READS_S = 5.0
"""The time within which a read must run or be refused when there are no faults."""

IDLE_MESSAGES_MAX = 100
"""The limit per second and process."""


@dataclass(frozen=True, slots=True)
class MulticastSubject:
    """A multicast implementation under test, consisting of a router and an endpoint.

    Parameters
    ----------
    make_router : callable
        Creates a router from its process id, all routers, the initial Config and a random generator.
    make_multicast : callable
        Creates an endpoint from its process id and the routers.
    routers : int
        Number of routers.
    crashes : int
        Number of routers that may crash.
    settle_s : float
        Simulated time after the last fault within which every message must have an outcome.
    reads : ReadWords, optional
        How to request snapshot reads, if they are supported.
    """

    make_router: Callable[[ProcessId, tuple[ProcessId, ...], Rubberband, random.Random], ProcessCore]
    make_multicast: Callable[[ProcessId, tuple[ProcessId, ...]], Multicast]
    routers: int = 3
    crashes: int = 1
    settle_s: float = 20.0
    reads: ReadWords | None = None


MulticastTest = Callable[[MulticastSubject, int], None]


class MulticastSystem:
    """Routers, two clients, a supervisor and three storage processes, with two replicas per range."""

    def __init__(self, subject: MulticastSubject, seed: int) -> None:
        self.subject = subject
        self.seed = seed
        self.stage = SimulationStage(seed)
        self.routers = tuple(ProcessId("router", f"r{i}", 1) for i in range(1, subject.routers + 1))
        self.clients = tuple(ProcessId("client", f"c{i}", 1) for i in range(2))
        self.storages = tuple(ProcessId("storage", f"s{i}", 1) for i in range(3))
        self.super_ = ProcessId("super", "u0", 1)
        self.config = self._genesis()
        self.ends: dict[ProcessId, EndpointProcess] = {}
        self.requested: dict[tuple[ProcessId, int], RequestedRead] = {}
        for me in self.routers:
            rng = random.Random(f"{seed}/{me}")
            self.stage.add(subject.make_router(me, self.routers, self.config, rng))
        for me in (*self.storages, self.super_, *self.clients):
            self.start(me)

    def _genesis(self) -> Rubberband:
        empty = Rubberband.genesis(
            storages=self.storages, replication=2, supers=(self.super_,), clients=self.clients
        )
        columns = (ColumnDef("k", DataType.INT64, False),)
        create = encode_message(CreateTable(TableSchema("t", columns, "k")))
        return empty.apply(Message(self.super_, 0, MessageKind.CONFIG, -1, (), 0, create))

    def broken(self, rule: str, text: str) -> ConformanceError:
        """Return the error for a violated rule."""
        return ConformanceError(rule, text, f"seed {self.seed}, {self.stage.now_s():.2f} s")

    def start(self, me: ProcessId) -> None:
        """Start an application process."""
        self.ends[me] = EndpointProcess(me, self.subject.make_multicast(me, self.routers), self.subject.reads)
        self.stage.add(self.ends[me])

    # Submitting.

    def submit(self, me: ProcessId, n: int = 1, *, refused: float = 0.0) -> None:
        """Submit `n` random reads and writes. `refused` is the share that name an unknown table."""
        rng, first = self.stage.rng, self.ends[me].multicast.next_number
        messages = []
        for number in range(first, first + n):
            kind = rng.choice((MessageKind.READ, MessageKind.WRITE))
            table = UNKNOWN_TABLE if rng.random() < refused else 0
            payload = rng.randbytes(rng.randrange(20))
            messages.append(Message(me, number, kind, table, draw_ranges(rng), rng.getrandbits(32), payload))
        self._submit(me, messages)

    def configure(self, me: ProcessId, body: Join | Leave | Suspect) -> None:
        """Submit a configuration message."""
        number = self.ends[me].multicast.next_number
        self._submit(me, [Message(me, number, MessageKind.CONFIG, -1, (), 0, encode_message(body))])

    def _submit(self, me: ProcessId, messages: list[Message]) -> None:
        self.ends[me].submit(messages)
        self.stage.need_turn(me)

    def request_reads(self, me: ProcessId, n: int) -> None:
        """Request `n` random snapshot reads, with random bounds from the client's own history."""
        rng, end = self.stage.rng, self.ends[me]
        first = 1 + sum(client == me for client, _ in self.requested)
        positions = [
            part.position
            for other in self.ends.values()
            for part in other.delivered
            if part.sender == me and end.verdicts.get(part.number) == "stable"
        ]
        seen = rng.choice((-1, max(positions, default=-1)))
        written = rng.choice((0, end.multicast.next_number - 1))
        stable = frozenset(
            (other, number)
            for other, known in self.ends.items()
            for number, verdict in known.verdicts.items()
            if verdict == "stable"
        )
        reads = [
            Message(me, number, MessageKind.READ, 0, draw_ranges(rng), rng.getrandbits(32), b"")
            for number in range(first, first + n)
        ]
        self.requested |= {(me, read.number): RequestedRead(read, seen, written, stable) for read in reads}
        end.request_reads(submission(reads), seen, written)
        self.stage.need_turn(me)

    def check_reads(self, *, is_fault_free: bool) -> None:
        """Check all snapshot reads; at least one must have completed."""
        n_complete = check_reads(
            self.requested,
            self.ends,
            self.order(),
            self.config,
            broken=self.broken,
            is_fault_free=is_fault_free,
        )
        if not n_complete:
            raise self.broken("reads", f"none of {len(self.requested)} reads completed")

    # Waiting and checking.

    def settle(self) -> None:
        """Run until every member's messages have an outcome, then check all rules."""

        def is_done() -> bool:
            # An expelled sender learns only up to which number its messages took effect.
            return all(
                len(end.verdicts) == len(end.submitted) or end.expelled is not None
                for me, end in self.ends.items()
                if self.stage.is_alive(me)
            )

        if not self.stage.run_until(is_done, self.subject.settle_s):
            waiting = {
                str(me): sorted(end.submitted.keys() - end.verdicts.keys())
                for me, end in self.ends.items()
                if end.submitted.keys() - end.verdicts.keys()
            }
            self.check_failures()
            raise self.broken(
                "termination", f"messages without an outcome after {self.subject.settle_s} s: {waiting}"
            )
        # Stability needs only one confirmation per scope, so let the other destinations catch up.
        self.stage.run(2.0)
        self.check()

    def check_failures(self) -> None:
        """Check that no process raised."""
        for me, reason in self.stage.stopped.items():
            if reason.startswith("ConformanceError: "):
                raise self.broken(*reason.removeprefix("ConformanceError: ").split(": ", 1))
            if "Error" in reason:
                raise self.broken("failure", f"{me} failed: {reason}")

    def order(self) -> list[tuple[int, Message]]:
        """Return all delivered messages by position; raise `ConformanceError` if they form no valid order."""
        by_position: dict[int, tuple[ProcessId, int]] = {}
        positions: dict[tuple[ProcessId, int], int] = {}
        for end in self.ends.values():
            for part in end.delivered:
                name = part.sender, part.number
                if by_position.setdefault(part.position, name) != name:
                    raise self.broken(
                        "one position",
                        f"position {part.position} holds both {name} and {by_position[part.position]}",
                    )
                if positions.setdefault(name, part.position) != part.position:
                    raise self.broken("one position", f"{name} is at {part.position} and {positions[name]}")
                sender = self.ends.get(part.sender)
                if sender is None or part.number not in sender.submitted:
                    raise self.broken("validity", f"{name} was delivered but never submitted")
        last: dict[ProcessId, int] = {}
        ordered = []
        for position, (process, number) in sorted(by_position.items()):
            if number <= last.get(process, 0):
                raise self.broken("submit order", f"{process}'s {number} comes after {last[process]}")
            last[process] = number
            ordered.append((position, self.ends[process].submitted[number]))
        return ordered

    def check(self) -> None:
        """Compare the deliveries and verdicts with those that the Config prescribes."""
        self.check_failures()
        deliveries = {me: {part.position: part for part in end.delivered} for me, end in self.ends.items()}
        config: Any = self.config
        missed: list[tuple[ProcessId, int, Message]] = []
        for position, message in self.order():
            target = target_of(config, message)
            if isinstance(target, str):
                raise self.broken("validity", f"{message} was delivered, but the Config refuses it: {target}")
            for me in self.ends:
                found = deliveries[me].get(position)
                if found is None:
                    missed += [(me, position, message)] if me in target else []
                elif me not in target or found.scope != target[me]:
                    raise self.broken(
                        "minimality", f"{me} delivered {found}, whose destinations are {dict(target)}"
                    )
            before = config
            if message.kind is MessageKind.CONFIG:
                config = config.apply(message)
            self._check_join_config(message, position, before, config)
        for me, position, message in missed:
            # An expelled process may have missed earlier messages.
            if config.is_member(me):
                raise self.broken("completeness", f"{me} did not deliver {message} at {position}")
        for me, end in self.ends.items():
            if end.expelled is not None and config.is_member(me):
                raise self.broken("expulsion", f"{me} was notified of its expulsion, but is a member")
        self._check_verdicts(any(not config.is_member(me) for me in self.ends))

    def _check_join_config(
        self, message: Message, position: int, before: Rubberband, after: Rubberband
    ) -> None:
        """Check that only a joiner receives a Config with a message, and that it is the right one."""
        joiner = None if before.is_member(message.sender) else message.sender
        for me, end in self.ends.items():
            expected = after.encode() if me == joiner else b""
            received = {part.config for part in end.delivered if part.position == position}
            if received - {expected}:
                text = "no Config or a wrong one" if expected else "a Config though it did not join"
                raise self.broken("joining", f"{me} received {text} with {message} at {position}")

    def _check_verdicts(self, any_failed: bool) -> None:
        """Require ``refused`` for an unknown table, else ``stable``, or ``lost`` after an expulsion."""
        delivered: set[tuple[ProcessId, int]] = {
            (part.sender, part.number) for end in self.ends.values() for part in end.delivered
        }
        for me, end in self.ends.items():
            for number, verdict in end.verdicts.items():
                is_refused = end.submitted[number].table == UNKNOWN_TABLE
                allowed = {"refused"} if is_refused else {"stable", "lost"} if any_failed else {"stable"}
                if verdict not in allowed:
                    raise self.broken("stability", f"{me}'s {number} is {verdict}, not {sorted(allowed)}")
                if verdict == "stable" and (me, number) not in delivered:
                    raise self.broken("stability", f"{me}'s {number} is stable but was never delivered")


def calm(subject: MulticastSubject, seed: int) -> None:
    """Without faults, every message is delivered to its destset in one order and becomes stable."""
    system = MulticastSystem(subject, seed)
    for _ in range(25):
        system.submit(system.stage.rng.choice(system.clients), system.stage.rng.randint(1, 6))
        system.stage.run(system.stage.rng.uniform(0.0, 0.05))
    system.settle()


def refusals(subject: MulticastSubject, seed: int) -> None:
    """An invalid message is refused, is delivered nowhere, and does not block later ones."""
    system = MulticastSystem(subject, seed)
    for _ in range(20):
        system.submit(system.stage.rng.choice(system.clients), system.stage.rng.randint(1, 5), refused=0.4)
        system.stage.run(system.stage.rng.uniform(0.0, 0.05))
    system.settle()


def sessions(subject: MulticastSubject, seed: int) -> None:
    """Connection resets and partitions neither lose nor duplicate messages."""
    system = MulticastSystem(subject, seed)
    stage, rng = system.stage, system.stage.rng
    for _ in range(25):
        system.submit(rng.choice(system.clients), rng.randint(1, 5), refused=0.1)
        fault = rng.randrange(4)
        if fault == 0:
            stage.reset_some(rng.randint(1, 4))
        elif fault == 1:
            stage.isolate(rng.choice(sorted(system.ends)))
        elif fault == 2:
            stage.heal(resets=rng.random() < 0.5)
        stage.run(rng.choice((0.01, 0.1, 0.3)))
    stage.heal(resets=True)
    system.settle()


def router_crashes(subject: MulticastSubject, seed: int) -> None:
    """When the leader crashes with messages in flight, its successor completes them."""
    system = MulticastSystem(subject, seed)
    for _ in range(subject.crashes):
        for _ in range(8):
            system.submit(system.stage.rng.choice(system.clients), system.stage.rng.randint(1, 5))
            system.stage.run(system.stage.rng.uniform(0.0, 0.2))
        leads = [end.multicast.lead for end in system.ends.values()]
        lead = next((router for router in leads if router is not None), system.routers[0])
        system.submit(system.clients[0], 5)
        system.stage.run(system.stage.rng.uniform(0.0, 0.01))
        system.stage.crash(lead)
        system.submit(system.clients[1], 5)
    system.settle()


def holding(subject: MulticastSubject, seed: int) -> None:
    """A message whose destinations all withhold confirmations becomes stable only when they confirm."""
    system = MulticastSystem(subject, seed)
    system.submit(system.clients[0], 3)
    system.settle()
    for me in system.storages:
        system.ends[me].multicast.hold_confirms(True)
    before = len(system.ends[system.clients[0]].verdicts)
    system.submit(system.clients[0], 5)
    system.stage.run(1.5)
    if len(system.ends[system.clients[0]].verdicts) != before:
        raise system.broken("holding", "messages became stable without confirmation")
    for me in system.storages:
        system.ends[me].multicast.hold_confirms(False)
        system.stage.need_turn(me)
    system.settle()


def expulsion(subject: MulticastSubject, seed: int) -> None:
    """A process that leaves or is declared failed is notified, and the others continue without it."""
    system = MulticastSystem(subject, seed)
    stage, rng = system.stage, system.stage.rng
    victim = rng.choice(system.storages)
    for burst in range(12):
        system.submit(system.clients[0], rng.randint(1, 4))
        system.submit(system.clients[1], 1) if burst < 6 else None
        if burst == 3:
            system.configure(system.super_, Suspect(victim))
        if burst == 6:
            system.configure(system.clients[1], Leave(system.clients[1]))
        stage.run(rng.uniform(0.0, 0.1))
    system.settle()
    gone = (victim, system.clients[1])

    def are_notified() -> bool:
        return all(system.ends[me].expelled is not None for me in gone)

    if not stage.run_until(are_notified, subject.settle_s):
        unnotified = [str(me) for me in gone if system.ends[me].expelled is None]
        raise system.broken("expulsion", f"{unnotified} are no longer members but were not notified")


def joining(subject: MulticastSubject, seed: int) -> None:
    """A joiner receives the Config after its join, despite connection resets and leader changes."""
    system = MulticastSystem(subject, seed)
    stage, rng = system.stage, system.stage.rng
    late = [ProcessId(role, f"late{n}", 1) for n in range(3) for role in ("storage", "super")]
    crashes = subject.crashes
    for burst in range(18):
        system.submit(rng.choice(system.clients), rng.randint(1, 4))
        if burst % 3 == 0:
            joiner = late[burst // 3]
            system.start(joiner)
            system.configure(joiner, Join(joiner))
        fault = rng.randrange(4)
        if fault == 0:
            stage.reset_some(rng.randint(1, 4))
        elif fault == 1 and burst % 3 == 0:
            stage.isolate(joiner)
        elif fault == 2:
            stage.heal(resets=rng.random() < 0.5)
        if burst % 6 == 3 and crashes:
            crashes -= 1
            lead = system.ends[system.clients[0]].multicast.lead
            stage.crash(lead if lead is not None else system.routers[0])
        stage.run(rng.choice((0.0, 0.01, 0.1, 0.3)))
    stage.heal(resets=True)
    system.settle()
    unnotified = [str(me) for me in late if not any(part.config for part in system.ends[me].delivered)]
    if unnotified:
        raise system.broken("joining", f"{unnotified} joined but were not notified")


def snapshot_reads(subject: MulticastSubject, seed: int) -> None:
    """A snapshot read runs at one position, which includes every message known stable at its request."""
    system = MulticastSystem(subject, seed)
    stage, rng = system.stage, system.stage.rng
    for _ in range(25):
        system.submit(rng.choice(system.clients), rng.randint(1, 4))
        system.request_reads(rng.choice(system.clients), rng.randint(1, 3))
        stage.run(rng.uniform(0.0, 0.05))
    system.settle()
    # Afterwards the routers have refused any read that they could not serve in time.
    stage.run(READS_S)
    system.check_reads(is_fault_free=True)


def snapshot_reads_under_faults(subject: MulticastSubject, seed: int) -> None:
    """Snapshot reads stay correct under resets, partitions, an expulsion and a leader crash."""
    system = MulticastSystem(subject, seed)
    stage, rng = system.stage, system.stage.rng
    victim, crashes = rng.choice(system.storages), subject.crashes
    for burst in range(30):
        system.submit(rng.choice(system.clients), rng.randint(1, 4))
        system.request_reads(rng.choice(system.clients), rng.randint(1, 3))
        fault = rng.randrange(6)
        if fault == 0:
            stage.reset_some(rng.randint(1, 4))
        elif fault == 1:
            stage.isolate(rng.choice((*sorted(system.ends), *system.routers)))
        elif fault == 2:
            stage.heal(resets=rng.random() < 0.5)
        if burst == 10:
            system.configure(system.super_, Suspect(victim))
        if burst == 20 and crashes:
            stage.heal(resets=False)
            lead = system.ends[system.clients[0]].multicast.lead
            stage.crash(lead if lead is not None else system.routers[0])
        stage.run(rng.choice((0.01, 0.1, 0.3)))
    stage.heal(resets=True)
    system.settle()
    system.check_reads(is_fault_free=False)


def noise(subject: MulticastSubject, seed: int) -> None:
    """Malformed messages, and valid ones replayed by strangers, have no effect."""
    system = MulticastSystem(subject, seed)
    stage, rng = system.stage, system.stage.rng
    everyone = (*system.routers, *sorted(system.ends))
    for _ in range(25):
        system.submit(rng.choice(system.clients), rng.randint(1, 4), refused=0.1)
        stage.run(rng.uniform(0.0, 0.05))
        stage.replay(4, own=False, strangers=STRANGERS)
        stage.inject(rng.choice(everyone), rng.choice((*everyone, *STRANGERS)), rng.choice(GARBAGE))
    stage.run(0.5)
    stage.reset_some(4)
    system.settle()


def rest(subject: MulticastSubject, seed: int) -> None:
    """Few messages are sent once every submission has an outcome (EC11 §4.6, Quiescence)."""
    system = MulticastSystem(subject, seed)
    system.submit(system.clients[0], 10)
    system.settle()
    before = system.stage.network.n_messages
    system.stage.run(IDLE_S)
    rate = (system.stage.network.n_messages - before) / IDLE_S / len(system.stage.cores)
    if rate > IDLE_MESSAGES_MAX:
        raise system.broken("rest", f"{rate:.0f} messages per second per process while idle")


def laws_for(subject: MulticastSubject) -> tuple[MulticastTest, ...]:
    """Return the tests that apply to a subject."""
    always: tuple[MulticastTest, ...] = (calm, rest, refusals, sessions, holding, expulsion, joining, noise)
    if subject.reads is not None:
        always += snapshot_reads, snapshot_reads_under_faults
    return (*always, router_crashes) if subject.crashes else always


def check_multicast(subject: MulticastSubject, *, seeds: int = 5) -> int:
    """Run every test that applies to a subject and return the number of trials.

    Raises
    ------
    ConformanceError
        If a rule is violated. The ``rule`` attribute names it.
    """
    tests = laws_for(subject)
    for test in tests:
        for seed in range(seeds):
            test(subject, seed)
    return len(tests) * seeds
