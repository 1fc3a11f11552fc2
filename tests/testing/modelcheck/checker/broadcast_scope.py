"""The model-checking scope for atomic broadcast: a few members, and values to propose.

It observes only the public interface and the wire messages, never a core's internal state.
"""

import random
from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from crescando.consensus.base import AtomicBroadcast, BroadcastOutput
from crescando.consensus.multipaxos.messages import Accept, Accepted, Promise
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.process import Output
from crescando.roles.protocol import codec as wire
from crescando.routing.ecast.messages import InstanceBatch
from crescando.types import ProcessId
from tests.testing.modelcheck.checker.scope import ExternalRequest, Fact, Facts, Observation

TIMING = PaxosTiming(heartbeat_s=0.5, election_s=1.0, window=4, lag=2)
"""Few heartbeats per election timeout, so that few timers cause an election, and a lag that can be exceeded.
"""


class FixedRandom(random.Random):
    """A stateless generator that always returns the middle of an interval.

    Jitter is not needed, because independent clocks already cover every order of timeouts.
    """

    def uniform(self, a: float, b: float) -> float:
        return a + (b - a) * 0.5


class BroadcastNode:
    """A process that drives a broadcast core and appends the learned values to a list."""

    def __init__(self, me: ProcessId, broadcast: AtomicBroadcast[str]) -> None:
        self.me = me
        self.broadcast = broadcast
        self.base = 0
        self.learned: tuple[tuple[int, str | None], ...] = ()

    def on_start(self, now_s: float) -> None:
        self.broadcast.on_start(now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        self.broadcast.on_connected(peer, now_s)

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        self.broadcast.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        self.broadcast.on_refused(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        self.broadcast.on_message(peer, message, now_s)

    def flush(self, now_s: float) -> Output:
        out = Output()
        result = self.broadcast.flush(now_s)
        self._take(result, out)
        if result.snapshot_for:
            for peer in result.snapshot_for:
                self.broadcast.provide_snapshot(peer, self.broadcast.learned, self.learned)
            self._take(self.broadcast.flush(now_s), out)
        if getattr(self.broadcast, "is_quiet", False):
            # The flag describes only this turn; clear it so that otherwise equal states merge.
            self.broadcast.is_quiet = False  # type: ignore[attr-defined]
        return out

    def _take(self, result: BroadcastOutput[str], out: Output) -> None:
        out.send += result.send
        if result.install is not None:
            self.learned = tuple((instance, value) for instance, value in result.install[1])
        self.learned += tuple(result.learned)
        out.wake_at_s = result.wake_at_s
        out.stop = getattr(result, "stop", "")


def _propose(values: tuple[str, ...]) -> Callable[[Any, int, float], None]:
    def request(member: Any, count: int, now_s: float) -> None:
        member.broadcast.propose(values[count])

    return request


def _can_propose(member: Any) -> bool:
    return bool(member.broadcast.can_propose())


@dataclass(frozen=True)
class BroadcastScope:
    """A broadcast group, and values that any leader may be requested to propose.

    Parameters
    ----------
    senders : tuple of tuple of str
        The values of each sender, in order.
    majority : int
        The quorum size. With 0, for a changing membership, only learned values are compared.
    more : tuple of ExternalRequest
        Further requests, such as membership changes.
    waking, crashing : frozenset of ProcessId, optional
        The routers whose timers may fire, and those that may crash; all by default.
    """

    routers: tuple[ProcessId, ...]
    make_broadcast: Callable[[ProcessId], AtomicBroadcast[str]]
    senders: tuple[tuple[str, ...], ...] = (("a1", "a2"), ("b1",))
    majority: int = 2
    more: tuple[ExternalRequest, ...] = ()
    late: tuple[ProcessId, ...] = ()
    waking: frozenset[ProcessId] | None = None
    crashing: frozenset[ProcessId] | None = None
    pause_s: float = 10.0
    lossy: tuple[type[Any], ...] = (Accept,)

    @property
    def processes(self) -> tuple[ProcessId, ...]:
        return self.routers

    @property
    def requests(self) -> tuple[ExternalRequest, ...]:
        """One request per sender, repeated once per value, and those in `more`."""
        return (
            *(
                ExternalRequest(
                    f"propose {'/'.join(values)}", self.routers, _can_propose, _propose(values), len(values)
                )
                for values in self.senders
            ),
            *self.more,
        )

    def make(self, me: ProcessId) -> BroadcastNode:
        return BroadcastNode(me, self.make_broadcast(me))

    def are_linked(self, a: ProcessId, b: ProcessId) -> bool:
        return True

    def may_wake(self, process: ProcessId) -> bool:
        return self.waking is None or process in self.waking

    def may_crash(self, process: ProcessId) -> bool:
        return self.crashing is None or process in self.crashing

    def observe(
        self, before: BroadcastNode | None, after: BroadcastNode, message: Any, output: Output
    ) -> Observation:
        return observe_broadcast(before, after, output)

    def on_lost(self, message: Any) -> Observation:
        """Record the ballot of a lost message, whose leader is then exempt from making progress."""
        return Observation(((("lossy", message.ballot), True),))

    def derive(self, facts: Facts) -> Iterable[Fact]:
        """Return the decisions that the votes imply, whether or not any member has learned them."""
        return decided(facts, self.majority) if self.majority else ()

    def at_rest(self, live: Mapping[ProcessId, BroadcastNode], facts: Facts) -> Iterable[str]:
        """Check that a leader with a quorum has learned everything that it proposed."""
        for me in effective_leaders(live, facts, self.majority):
            broadcast = live[me].broadcast
            proposed = {
                int(str(key[2])) for key in facts if key[0] == "ballot" and key[1] == broadcast.ballot
            }
            unlearned = sorted(instance for instance in proposed if instance > broadcast.learned)
            if unlearned:
                yield f"hole: {me} proposed {unlearned} and never learns beyond {broadcast.learned}"


# Checks shared by all scopes that use a ballot-based atomic broadcast.


class BroadcastProcess(Protocol):
    """A process with a broadcast core. `learned` holds the values after the snapshot at instance `base`."""

    me: ProcessId

    @property
    def broadcast(self) -> AtomicBroadcast[Any]: ...

    @property
    def base(self) -> int: ...

    @property
    def learned(self) -> tuple[tuple[int, Hashable], ...]: ...


def hashable_value(value: Any) -> Hashable:
    """Return a hashable form of a proposed value. Consensus-internal values become tuples."""
    if value is None or isinstance(value, str):
        return value
    return wire.encode_any(value) if isinstance(value, InstanceBatch) else ("inner", value)


def as_learned(value: Hashable) -> Hashable:
    """Return a value as the application learns it: consensus-internal values appear as no-ops."""
    return None if isinstance(value, tuple) else value


def observe_broadcast(
    before: BroadcastProcess | None, after: BroadcastProcess, output: Output
) -> Observation:
    """Extract the promises, votes, proposals and learned values of one turn."""
    facts: dict[Fact, None] = {}
    faults: list[str] = []
    promised = before.broadcast.ballot if before is not None else None
    previous = before.learned if before is not None and before.base == after.base else ()
    if promised is not None and after.broadcast.ballot < promised:
        faults.append(f"promise: {after.me} goes back from {promised} to {after.broadcast.ballot}")
    for _, sent in output.send:
        if isinstance(sent, Accepted | Promise) and promised is not None and sent.ballot < promised:
            faults.append(f"promise: {after.me} takes part in {sent.ballot} after {promised}")
        if isinstance(sent, Accept):
            value = hashable_value(sent.value)
            facts[("ballot", sent.ballot, sent.instance), value] = None
            facts[("proposed", sent.instance, as_learned(value)), True] = None
            if after.broadcast.ballot == sent.ballot:
                facts[("vote", sent.ballot, sent.instance, after.me), True] = None
        elif isinstance(sent, Accepted):
            facts[("vote", sent.ballot, sent.instance, after.me), True] = None
    if after.broadcast.is_leader and not (before is not None and before.broadcast.is_leader):
        facts[("leader", after.broadcast.ballot), after.me] = None
    members = after.broadcast.membership
    facts[("membership", members.number), members] = None
    expected = range(after.base + 1, after.base + 1 + len(after.learned))
    if [instance for instance, _ in after.learned] != list(expected):
        faults.append(f"gap: {after.me} has learned {after.learned} after {after.base}")
    if after.learned[: len(previous)] != previous:
        faults.append(f"unlearned: {after.me} had learned {previous}, and then {after.learned}")
    new = after.learned[len(previous) :]
    facts.update(((("instance", instance), value), None) for instance, value in new)
    demands = tuple((("proposed", instance, value), True) for instance, value in new)
    return Observation(tuple(facts), demands, tuple(faults))


def decided(facts: Facts, majority: int) -> Iterable[Fact]:
    """Yield the facts for every instance that has a quorum of votes in one ballot."""
    votes = Counter((key[1], key[2]) for key in facts if key[0] == "vote")
    for (ballot, instance), n in votes.items():
        value = facts.get(("ballot", ballot, instance), _UNKNOWN)
        if n >= majority and value is not _UNKNOWN:
            yield ("decided", instance), value
            yield ("instance", instance), as_learned(value)


def effective_leaders(
    live: Mapping[ProcessId, BroadcastProcess], facts: Facts, majority: int
) -> Iterable[ProcessId]:
    """Yield the leaders that have a quorum and whose ballot has lost no message."""
    promised = [process.broadcast.ballot for process in live.values()]
    for me, process in live.items():
        ballot = process.broadcast.ballot
        is_followed = majority > 0 and promised.count(ballot) >= majority
        if process.broadcast.is_leader and is_followed and ("lossy", ballot) not in facts:
            yield me


_UNKNOWN = object()
