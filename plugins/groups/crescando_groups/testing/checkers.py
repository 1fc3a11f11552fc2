"""Checks a simulated run against the multicast properties of SC09 section 2.2.

Each checker states its property and yields the violations. A *correct* member is one that does not crash.
"""

from collections.abc import Callable, Collection, Iterator
from graphlib import CycleError, TopologicalSorter
from itertools import combinations, pairwise
from typing import Any

from crescando_groups.contract import Message, MessageId
from crescando_groups.testing.simulation import Simulation


class History:
    """The sends and deliveries of a run; `correct` are the members to which liveness applies.

    `events` holds (time, member, is_send, message or membership view) in order. `involved` holds the members
    that sent or received a reliable protocol packet at any time in the run.
    """

    def __init__(self, simulation: Simulation[Any], correct: Collection[str]) -> None:
        self.topology, self.events, self.involved = (
            simulation.topology,
            simulation.events,
            simulation.involved,
        )
        self.correct = sorted(correct)
        self.sent: dict[MessageId, Message] = {}
        self.delivered: dict[str, list[Message]] = {member: [] for member in self.topology.members}
        for _, member, is_send, item in self.events:
            if isinstance(item, Message) and is_send:
                self.sent[item.id] = item
            elif isinstance(item, Message):
                self.delivered[member].append(item)
        self.ids = {member: {each.id for each in messages} for member, messages in self.delivered.items()}

    def is_for(self, message: Message, member: str) -> bool:
        """Return whether a message addresses a member."""
        return self.topology.group_of[member] in message.to

    def missing(self, message: Message) -> list[str]:
        """Return the correct addressees that have not delivered a message."""
        return [x for x in self.correct if self.is_for(message, x) and message.id not in self.ids[x]]


Checker = Callable[[History], Iterator[str]]


def integrity(history: History) -> Iterator[str]:
    """Only addressees deliver a message, at most once and unchanged."""
    for member, messages in history.delivered.items():
        if len(history.ids[member]) < len(messages):
            yield f"{member} delivered a message twice"
        for message in messages:
            if history.sent.get(message.id) != message or not history.is_for(message, member):
                yield f"{member} delivered {message.id}, which was not sent to it"


def validity(history: History) -> Iterator[str]:
    """Correct addressees deliver every message of a correct member."""
    for message in history.sent.values():
        if message.sender in history.correct and (missing := history.missing(message)):
            yield f"{missing} did not deliver {message.id}"


def uniform(history: History) -> Iterator[str]:
    """Uniform agreement: correct addressees deliver every message that any member delivered."""
    for message in {each.id: each for messages in history.delivered.values() for each in messages}.values():
        if missing := history.missing(message):
            yield f"{missing} did not deliver {message.id}, although another member did"


def _in_order(history: History, is_transitive: bool) -> Iterator[str]:
    past: dict[str, set[MessageId]] = {member: set() for member in history.topology.members}
    done: dict[str, set[MessageId]] = {member: set() for member in history.topology.members}
    before: dict[MessageId, frozenset[MessageId]] = {}
    for _, member, is_send, item in history.events:
        if isinstance(item, Message) and is_send:
            before[item.id] = frozenset(past[member])
            past[member].add(item.id)
        elif isinstance(item, Message) and item.id in before:
            for earlier in sorted(before[item.id] - done[member]):
                if history.is_for(history.sent[earlier], member):
                    yield f"{member} delivered {item.id} without the earlier {earlier}"
            done[member].add(item.id)
            if is_transitive:
                past[member] |= {item.id, *before[item.id]}


def fifo(history: History) -> Iterator[str]:
    """Members deliver each sender's messages in the order sent, without gaps."""
    return _in_order(history, False)


def causal(history: History) -> Iterator[str]:
    """Members deliver a message only after all that happened before it."""
    return _in_order(history, True)


def total(history: History) -> Iterator[str]:
    """Of the messages that address two members, one delivers a prefix of what the other does."""
    for a, b in combinations(history.topology.members, 2):
        ours, theirs = (
            [x.id for x in history.delivered[p] if history.is_for(x, q)] for p, q in ((a, b), (b, a))
        )
        if differing := [(x, y) for x, y in zip(ours, theirs, strict=False) if x != y]:
            yield f"{a} delivered {differing[0][0]} where {b} delivered {differing[0][1]}"


def acyclic(history: History) -> Iterator[str]:
    """The delivery orders of all members fit into one global order."""
    order: TopologicalSorter[MessageId] = TopologicalSorter()
    for messages in history.delivered.values():
        for first, second in pairwise(messages):
            order.add(second.id, first.id)
    try:
        order.prepare()
    except CycleError as error:
        yield f"the delivery order has the cycle {error.args[1]}"


def genuine(history: History) -> Iterator[str]:
    """Apart from heartbeats and consensus within a group, only senders and addressees communicate."""
    for member in sorted(history.involved):
        if not any(x.sender == member or history.is_for(x, member) for x in history.sent.values()):
            yield f"{member} took part although no message concerns it"


SAFETY: dict[str, Checker] = {x.__name__: x for x in (integrity, fifo, causal, total, acyclic, genuine)}
LIVENESS: dict[str, Checker] = {x.__name__: x for x in (validity, uniform)}
