"""The checkers of the lock protocol. They see all clients at once, and use none of the cores' logic.

Only validation separates two weak holders, and a holder from those that have committed while its client was
expelled. In the latter case, the position that the holder lists must not hide their commits from storage. The
manager cannot compare implicit locks, so a holder that returns to a table with those is left to validation
altogether.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf
from typing import NamedTuple

from crescando.client.futures.promise import Waitable
from crescando.locking.modes import LockMode, LockStrength
from crescando.types import ProcessId

DEADLOCK_S = 1.5
"""How long a cycle can last in a healthy network."""

WAIT_S = 6.0
"""How long a healthy client can wait after the start of the latest fault, even if that continues.

The manager finds a silent client only when that is in the way, so the delays of several can add up. The time
therefore also restarts when an overdue client is expelled.
"""

OVERTAKING_S = 0.25
"""How much later than a waiter a request can begin and still precede it, in a healthy network."""

PASSES_MAX = 2
"""How many later transactions can precede a waiter in a table with implicit locks. Elsewhere none can.

A large statement joins the end of several queues, so for that the limit counts those of each party.
"""

GATE = -1
"""The row number of a table's gate."""


class Claim(NamedTuple):
    """A lock on a `row` or, with None, on the table."""

    table: int
    row: int | None
    mode: int

    def conflicts_with(self, other: Claim) -> bool:
        """Return whether two transactions cannot hold these locks together."""
        if (self.table, self.row) != (other.table, other.row):
            return False
        if self.row is None:
            return LockMode(other.mode) in LockMode(self.mode).conflicts
        return self.mode + other.mode >= LockStrength.UPDATE

    def stops(self, request: Claim) -> bool:
        """Return whether a request must wait for this lock."""
        is_closed_gate = self == (request.table, GATE, LockStrength.UPDATE)
        return self.conflicts_with(request) or (is_closed_gate and request.row is not None)


@dataclass(slots=True, eq=False)
class Actor:
    """A holder.

    Attributes
    ----------
    identity : ProcessId
        The member for which the manager keeps its locks.
    claims : dict
        Its locks, each with the log position at which it has read under that lock.
    reclaimed_at : int
        The log position at which its client has learnt that it keeps its locks after an expulsion.
    is_exposed : bool
        Whether it has existed while the supervisors were absent, so that the manager may have given up.
    implicit : set
        The tables in which it may have locks that the manager does not record.
    is_lending, has_borrowed : bool
        Whether its commit has offered its rows, and whether it shares a row with such a holder.
    """

    identity: ProcessId
    party: object
    is_weak: bool = False
    is_lasting: bool = False
    claims: dict[Claim, int] = field(default_factory=dict)
    reclaimed_at: int = -1
    is_exposed: bool = False
    implicit: set[int] = field(default_factory=set)
    is_lending: bool = False
    has_borrowed: bool = False

    def may_borrow_from(self, other: Actor) -> bool:
        """Return whether it can share a row with a committing holder."""
        return self.has_borrowed and other.is_lending and self.identity.node == other.identity.node

    def may_overlap(self, other: Actor) -> bool:
        """Return whether both are weak holders of different clients."""
        return self.is_weak and other.is_weak and self.identity.node != other.identity.node


@dataclass(slots=True, eq=False)
class Pending:
    """A request for a `claim`, or for a `logged_table` in the Config. A trial has neither.

    A large statement requests `several` claims instead. It may hold any of them, and wait for any other.
    """

    actor: Actor
    since_s: float
    claim: Claim | None = None
    logged_table: int | None = None
    may_be_passed: bool = False
    """Whether it is courteous, or its queue has had a holder of locks, which can require a new order."""
    was_on_cycle: bool = False
    several: tuple[Claim, ...] = ()
    n_passes_max: int = 0
    passed_by: set[Actor] = field(default_factory=set)

    @property
    def wanted(self) -> tuple[Claim, ...]:
        """The locks that it requests."""
        return self.several if self.claim is None else (self.claim,)


class Listing(NamedTuple):
    """The `doubt` and `position` of a delegate when it builds a commit."""

    doubt: int
    position: int


class Commit(NamedTuple):
    """The locks of a transaction at its place in the log."""

    position: int
    actor: Actor
    claims: tuple[Claim, ...]


class LockModel:
    """The true locks and waits of all clients.

    Attributes
    ----------
    table_owners : dict
        By table, the holder of its lock in the Config.
    fault_s, healthy_s : float
        The start of the latest fault, and the time by which all faults so far have been repaired.
    exposed_until_s : float
        Until when the manager can end the locks of a member.
    reachable_s : dict
        By node, the time from which that client runs and reaches the leader.
    questions : list
        The node, the start and the result of each question that may be open.
    counters : dict
        By table and row, the value that blind updates increment, and the last holder that has done so.
    """

    def __init__(self) -> None:
        self.violations: list[str] = []
        self.counted = Counter[str]()
        self.now_s, self.position = 0.0, 0
        self.actors: dict[Actor, None] = {}
        self.pending: dict[object, Pending] = {}
        self.departed: set[ProcessId] = set()
        self.table_owners: dict[int, Actor] = {}
        self.fault_s = self.healthy_s = self.exposed_until_s = -inf
        self.reachable_s: dict[str, float] = {}
        self.questions: list[tuple[str, float, Waitable]] = []
        self.counters: dict[tuple[int, int | None], tuple[int, Actor | None]] = {}
        self._commits: list[Commit] = []

    def fail(self, violation: str) -> None:
        """Record a violation."""
        self.violations.append(f"{violation} (at {self.now_s:.3f} s)")

    def add(self, actor: Actor) -> None:
        """Record a new holder."""
        self.actors[actor] = None
        actor.is_exposed = self.now_s < self.exposed_until_s

    def remove(self, actor: Actor) -> None:
        """Record that a holder has released all its locks."""
        self.actors.pop(actor, None)

    def hold_implicit(self, actor: Actor, table: int) -> None:
        """Record that a holder can have locks in a table that the manager does not record."""
        actor.implicit.add(table)
        for each in self.pending.values():
            self._allow_passes(each)

    def on_reclaimed(self, actor: Actor) -> None:
        """Record that the manager has accepted a holder under its client's new identity."""
        actor.reclaimed_at = self.position
        self.counted["reclaimed"] += bool(actor.claims)
        for other in self.actors:
            actor.implicit |= other.implicit & {each.table for each in actor.claims}
        actor.is_exposed |= bool(actor.implicit)

    def on_busy(self, until_s: float) -> None:
        """Record that a client works on many locks. That can delay others, but excuses no expulsion."""
        self.counted["busy"] += 1
        self.fault_s, self.healthy_s = self.now_s, max(self.healthy_s, until_s)

    def expose(self, until_s: float) -> None:
        """Record that the supervisors are absent."""
        self.exposed_until_s = max(self.exposed_until_s, until_s)
        for each in self.actors:
            each.is_exposed = True

    # Exclusion.

    def _is_protected(self, actor: Actor) -> bool:
        return not actor.is_exposed and actor.identity not in self.departed

    def on_locked(self, actor: Actor, claim: Claim, since_s: float) -> None:
        """Check a lock that was requested at `since_s`."""
        if claim in actor.claims:
            return
        if self._is_protected(actor):
            for other in self.actors:
                if other is actor or not any(map(claim.conflicts_with, other.claims)):
                    continue
                if actor.may_borrow_from(other):
                    self.counted["borrowed"] += 1
                elif actor.may_overlap(other):
                    self.counted["weak_overlap"] += 1
                elif self._is_protected(other):
                    self.fail(f"exclusion: {actor.identity} has {claim} against {other.identity}")
        self._check_order(actor, claim, since_s)
        actor.claims[claim] = self.position

    def on_unlocked_write(self, writer: Actor, table: int) -> None:
        """Check a write that was sent under a right, at its place in the log."""
        write = Claim(table, None, LockMode.ROW_EXCLUSIVE)
        for other in self.actors if self._is_protected(writer) else ():
            if other.identity.node == writer.identity.node or not self._is_protected(other):
                continue
            for claim in other.claims:
                is_row = claim.table == table and claim.row is not None and not other.is_weak
                if is_row or claim.conflicts_with(write):
                    self.fail(f"unlocked write: {writer.identity} has passed {claim} of {other.identity}")

    def on_commit(self, actor: Actor, listing: Listing) -> None:
        """Check a commit against those since it took its locks."""
        if actor.is_exposed and actor.implicit:
            return
        for claim, read_at in actor.claims.items():
            for earlier in reversed(self._commits):
                if earlier.position <= read_at:
                    break
                if any(map(claim.conflicts_with, earlier.claims)) and not actor.may_overlap(earlier.actor):
                    self._check_overlap(actor, claim, listing, earlier)
        if actor.claims and actor.identity in self.departed and not actor.is_exposed:
            self.fail(f"exclusion: a commit relies on the unconfirmed locks of {actor.identity}")
        self._commits.append(Commit(self.position, actor, tuple(actor.claims)))

    def increment(self, actor: Actor, claim: Claim, value: int) -> bool:
        """Commit a blind update that has found a value, and return False if validation refuses it."""
        current, writer = self.counters.get(claim[:2], (0, None))
        if value == current:
            self.counters[claim[:2]] = value + 1, actor
        elif not any(x is None or x.is_exposed or x.reclaimed_at >= 0 for x in (actor, writer)):
            self.fail(f"lost update: {actor.identity} has found {value} instead of {current} under {claim}")
        return value == current

    def _check_overlap(self, actor: Actor, claim: Claim, listing: Listing, earlier: Commit) -> None:
        is_reclaimed = earlier.position <= actor.reclaimed_at
        if not (is_reclaimed or actor.is_exposed or earlier.actor.is_exposed):
            self.fail(f"exclusion: {actor.identity} and {earlier.actor.identity} have committed {claim}")
        elif claim.row is not None:
            self.counted["left_to_validation"] += 1
            if listing.doubt <= actor.claims[claim] and earlier.position <= listing.position:
                self.fail(f"hidden commit: {listing} of {actor.identity} hides {earlier.position}, {claim}")

    # Fairness.

    def _check_order(self, actor: Actor, claim: Claim, since_s: float) -> None:
        """Check that a request has passed no earlier one, except where PostgreSQL lets it."""
        for wait in self.pending.values():
            if wait.may_be_passed or actor.may_overlap(wait.actor):
                continue
            if max(wait.since_s, self.healthy_s) + OVERTAKING_S > since_s:
                continue
            if (wanted := next(filter(claim.conflicts_with, wait.wanted), None)) is None:
                continue
            if claim.row is None or actor.is_lasting:
                may_pass = self._has_locks(actor.party)
            else:
                may_pass = claim.mode != wanted.mode or any(
                    x.table == claim.table and x.row in (claim.row, GATE) for x in actor.claims
                )
            if not may_pass:
                wait.passed_by.add(actor)
                n_passes = sum(not wait.several or each.party is actor.party for each in wait.passed_by)
                if n_passes > wait.n_passes_max:
                    self.fail(f"overtaking: {actor.identity} has {claim} before {wait.actor.identity}")

    def _allow_passes(self, wait: Pending) -> None:
        tables = {each.table for each in wait.wanted if each.row is not None}
        if any(tables & each.implicit for each in self.actors):
            wait.n_passes_max = PASSES_MAX

    def _has_locks(self, party: object) -> bool:
        holders = (*(each for each in self.actors if each.claims), *self.table_owners.values())
        return any(each.party is party for each in holders)

    def _allow_reordering(self, claim: Claim) -> None:
        queue = [x for x in self.pending.values() if x.claim is not None and x.claim[:2] == claim[:2]]
        if any(self._has_locks(each.actor.party) for each in queue):
            for each in queue:
                each.may_be_passed = True

    # Waits and deadlocks.

    def begin(self, wait: Pending) -> None:
        """Record a request. Only that can complete a cycle."""
        self.pending[wait.actor.party] = wait
        self._allow_passes(wait)
        if wait.claim is not None and (wait.claim.row is None or wait.actor.is_lasting):
            self._allow_reordering(wait.claim)
        reached = self._reached(wait, self.pending)
        if wait in reached:
            for each in reached:
                each.was_on_cycle = each.was_on_cycle or wait in self._reached(each, self.pending)

    def end(self, wait: Pending, *, is_victim: bool = False) -> None:
        """Record the end of a request."""
        del self.pending[wait.actor.party]
        if is_victim and not wait.was_on_cycle:
            self.fail(f"false deadlock: {wait.actor.identity} waits for {wait.wanted or wait.logged_table}")

    def _blockers(self, wait: Pending, waits: dict[object, Pending]) -> Iterator[Actor]:
        if wait.logged_table in self.table_owners:
            yield self.table_owners[wait.logged_table]
        for claim in wait.wanted:
            for other in self.actors:
                if other is not wait.actor and any(each.stops(claim) for each in other.claims):
                    yield other
            for large in waits.values():
                if large is not wait and any(each.stops(claim) for each in large.several):
                    yield large.actor

    def _reached(self, wait: Pending, waits: dict[object, Pending]) -> dict[Pending, None]:
        reached, frontier = dict[Pending, None](), [wait]
        while frontier:
            for blocker in self._blockers(frontier.pop(), waits):
                if (onward := waits.get(blocker.party)) is not None and onward not in reached:
                    reached[onward] = None
                    frontier.append(onward)
        return reached

    def check_waits(self) -> None:
        """Check that no cycle, no wait and no question has lasted too long."""
        now_s = self.now_s
        self.questions = [each for each in self.questions if not each[2].done()]
        for node, since_s, _ in self.questions:
            if self._is_late(node, since_s):
                self.fail(f"open question: {node} has asked at {since_s:.3f} s")
        old = [wait for wait in self.pending.values() if wait.since_s + DEADLOCK_S <= now_s]
        certain = {wait.actor.party: wait for wait in old if not wait.several}
        for wait in old:
            client = wait.actor.identity
            if self.healthy_s + DEADLOCK_S <= now_s and wait in self._reached(wait, certain):
                self.fail(f"missed deadlock: {client} waits for {wait.wanted or wait.logged_table}")
            if self._is_late(client.node, wait.since_s):
                self.fail(f"starvation: {client} waits for {wait.wanted or wait.logged_table}")

    def _is_late(self, node: str, since_s: float) -> bool:
        return max(since_s, self.fault_s, self.exposed_until_s, self.reachable_s[node]) + WAIT_S <= self.now_s
