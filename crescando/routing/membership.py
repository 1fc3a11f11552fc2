"""The application processes that are members, and the supervisors' votes that expel them.

A process is *convicted* while more than half of the supervisors, not counting itself, have voted against it.
Votes belong to an *inquiry*, which begins at a log position. Each states that a probe failed after that
position, and names the *witnesses*: the storage processes that answered it.

Invariants:

- Failed processes are not recorded (RB13 §6.3): a ring member that is missing from `storages` has failed.
- A vote lasts until it is withdrawn, the voter or the accused is gone, or a new inquiry begins. A conviction
  outlasts its inquiry, but only a majority in the latest one expels (INV-12).
- A convicted process is expelled if each of its ranges has a *survivor*: a replica that is a witness, and
  neither convicted nor draining (INV-13). Otherwise it remains a member, called *pending*.
- One that is itself a witness only lags, and needs `min_replicas` survivors in each range.
- Convicted processes are expelled one at a time, lowest `ProcessId` first, and both conditions are checked
  again after each.
- A process that still responds is *dismissed* if a majority of the supervisors finds it slow, or if the other
  replicas contradict it (`comparison`). A slow one stays unless `KEPT_MIN` witnesses remain in its place.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Literal, NamedTuple, Protocol

from crescando.routing.comparison import NO_COMPARISON, Comparison
from crescando.routing.control import (
    Compare,
    Complain,
    Depart,
    Drain,
    Expel,
    MembershipMessage,
    OpenInquiry,
    ReportDigests,
    SetMinReplicas,
    Slowness,
    Suspect,
    Trust,
)
from crescando.types import KeyRange, ProcessId

Vote = tuple[ProcessId, ProcessId]
"""(accused, voter)"""

ROLES = ("client", "storage", "super")
"""Roles of application processes (RB13 §6.1)."""


KEPT_MIN = 2
"""The replicas of each range, or the supervisors, that remain when a slow one is dismissed."""


class Complaint(NamedTuple):
    """A supervisor's vote that a member is slow."""

    accused: ProcessId
    voter: ProcessId
    cause: Slowness


class Dismissal(NamedTuple):
    """A process that was expelled although it responded: it was slow, or had wrong rows."""

    process: ProcessId
    cause: Literal[Slowness, "rows"]


def too_few_replicas(subject: str, n_live: int, n_required: int) -> str:
    """Return the reason for which a write is refused."""
    return (
        f"{subject} is read-only: it has {n_live} of the {n_required} replicas that cluster.min_replicas "
        "requires; start the missing storage nodes, or accept writes with fewer copies: crescando "
        f"min-replicas {n_live}"
    )


class Ownership(Protocol):
    """Key ranges and their owners."""

    @property
    def key_ranges(self) -> Sequence[KeyRange]: ...

    def owners(self, range_id: int, /) -> Sequence[ProcessId]: ...


ReplicaGroups = Sequence[Sequence[ProcessId]]
"""The owners, failed or not, of each key range or table."""


def replica_groups(ring: Ownership) -> ReplicaGroups:
    """Return the owners of each key range."""
    return [ring.owners(range_id) for range_id in range(len(ring.key_ranges))]


def has_survivors(process: ProcessId, groups: ReplicaGroups, candidates: Collection[ProcessId]) -> bool:
    """Return whether each of a process's groups has another of the candidates."""
    others = set(candidates) - {process}
    return not any(process in group and others.isdisjoint(group) for group in groups)


@dataclass(frozen=True, slots=True)
class Inquiry:
    """The latest inquiry into a member, and its evidence. Each member's inquiries are numbered from 1."""

    accused: ProcessId
    number: int = 0
    voters: frozenset[ProcessId] = frozenset()
    witnesses: frozenset[ProcessId] = frozenset()


@dataclass(frozen=True, slots=True)
class AppMembership:
    """The members by role, and the open votes.

    `storages` includes the standbys, and `supers` are the supervisors. Each vote is a pair of members,
    (accused, voter). `inquiries` is sorted by the accused, and `draining` holds the stopping members.
    """

    clients: frozenset[ProcessId] = frozenset()
    storages: frozenset[ProcessId] = frozenset()
    supers: frozenset[ProcessId] = frozenset()
    votes: frozenset[Vote] = frozenset()
    inquiries: tuple[Inquiry, ...] = ()
    draining: frozenset[ProcessId] = frozenset()
    complaints: frozenset[Complaint] = frozenset()
    dismissals: frozenset[Dismissal] = frozenset()
    """Those of the nodes that have not joined again."""
    comparison: Comparison = NO_COMPARISON
    min_replicas: int = 1
    """The fewest replicas that may acknowledge a write, unless fewer are configured."""

    def __contains__(self, process: object) -> bool:
        return process in self.clients or process in self.storages or process in self.supers

    def joined(self, process: ProcessId) -> AppMembership:
        """Return the membership with a process added under its role."""
        new = {process}
        dismissals = frozenset(each for each in self.dismissals if each.process.node != process.node)
        match process.role:
            case "client":
                return replace(self, clients=self.clients | new)
            case "storage":
                return replace(self, storages=self.storages | new, dismissals=dismissals)
            case "super":
                return replace(self, supers=self.supers | new, dismissals=dismissals)
            case role:
                raise ValueError(f"no process of role {role!r} can be a member")

    def without(self, process: ProcessId) -> AppMembership:
        """Return the membership without a process and the votes by or against it."""
        gone = {process}
        after = AppMembership(
            self.clients - gone,
            self.storages - gone,
            self.supers - gone,
            frozenset(vote for vote in self.votes if process not in vote),
            tuple(each for each in self.inquiries if each.accused != process),
            self.draining - gone,
            frozenset(each for each in self.complaints if process not in (each.accused, each.voter)),
            self.dismissals,
            self.comparison.without(process),
            self.min_replicas,
        )
        if process in self.supers:
            # An old minority must not become a majority without new probes.
            convicted = self.convicted()
            for inquiry in after.inquiries:
                after = after._reopened(inquiry.accused, keeps_votes=inquiry.accused in convicted)
        return after

    def after(self, body: MembershipMessage, sender: ProcessId, groups: ReplicaGroups) -> AppMembership:
        """Return the membership after an admitted message. `settled` applies the consequences."""
        match body:
            case OpenInquiry(accused):
                return self._reopened(accused, keeps_votes=accused in self.convicted())
            case Suspect(accused, number, witnesses):
                inquiry = self.inquiry(accused)
                if number and number != inquiry.number:
                    return self
                responding = inquiry.witnesses.union(witnesses if number else self.storages - {accused})
                inquiry = replace(inquiry, voters=inquiry.voters | {sender}, witnesses=responding)
                return self.voted(accused, sender)._with_inquiry(inquiry)
            case Trust(accused):
                inquiry = self.inquiry(accused)
                inquiry = replace(inquiry, voters=inquiry.voters - {sender})
                return self.withdrawn(accused, sender)._with_inquiry(inquiry)
            case Expel(processes):
                return self.expelled([each for each in processes if each in self.supers])
            case Drain():
                return replace(self, draining=self.draining | {sender})
            case Depart():
                return self.without(sender) if has_survivors(sender, groups, self.staying()) else self
            case Complain():
                return self._after_complaint(body, sender, groups)
            case Compare():
                return replace(self, comparison=self.comparison.restarted(self.storages))
            case ReportDigests():
                return replace(self, comparison=self.comparison.with_report(sender, body))
            case SetMinReplicas(count):
                return replace(self, min_replicas=count)

    def _after_complaint(self, body: Complain, voter: ProcessId, groups: ReplicaGroups) -> AppMembership:
        accused = body.accused
        others = frozenset(each for each in self.complaints if (each.accused, each.voter) != (accused, voter))
        if body.cause is None:
            return replace(self, complaints=others)
        after = replace(self, complaints=others | {Complaint(accused, voter, body.cause)})
        if accused in after.slow() and self._can_spare(accused, set(body.witnesses) - {accused}, groups):
            return after._dismissed(Dismissal(accused, body.cause))
        return after

    def _can_spare(self, accused: ProcessId, witnesses: set[ProcessId], groups: ReplicaGroups) -> bool:
        if accused in self.supers:
            return len(witnesses & self.supers) >= KEPT_MIN
        staying, n_needed = witnesses & self.staying(), max(KEPT_MIN, self.min_replicas)
        return bool(staying) and all(len(staying.intersection(x)) >= n_needed for x in groups if accused in x)

    def _dismissed(self, dismissal: Dismissal) -> AppMembership:
        return replace(self.without(dismissal.process), dismissals=self.dismissals | {dismissal})

    def slow(self) -> dict[ProcessId, Slowness]:
        """Return the members that a majority of the supervisors finds slow."""
        counts = Counter(each.accused for each in self.complaints)
        return {
            accused: cause
            for accused, _, cause in sorted(self.complaints)
            if self._is_majority(counts[accused], accused)
        }

    def stalled(self) -> tuple[ProcessId, ...]:
        """Return the pending processes that respond, but confirm no writes."""
        return tuple(each for each in self.convicted() if each in self.inquiry(each).witnesses)

    def dismissal_of(self, node: str) -> Dismissal | None:
        """Return why a node's last process was dismissed, if it was."""
        return max((each for each in self.dismissals if each.process.node == node), default=None)

    def inquiry(self, accused: ProcessId) -> Inquiry:
        """Return the latest inquiry into a member; its number is 0 if there has been none."""
        return next((each for each in self.inquiries if each.accused == accused), Inquiry(accused))

    def _reopened(self, accused: ProcessId, *, keeps_votes: bool) -> AppMembership:
        votes = self.votes if keeps_votes else frozenset(vote for vote in self.votes if vote[0] != accused)
        return replace(self, votes=votes)._with_inquiry(Inquiry(accused, self.inquiry(accused).number + 1))

    def _with_inquiry(self, inquiry: Inquiry) -> AppMembership:
        if not inquiry.number:
            return self
        others = (each for each in self.inquiries if each.accused != inquiry.accused)
        return replace(self, inquiries=tuple(sorted((*others, inquiry), key=lambda each: each.accused)))

    def voted(self, accused: ProcessId, voter: ProcessId) -> AppMembership:
        """Return the membership with a vote added. `settled` applies the consequences."""
        return replace(self, votes=self.votes | {(accused, voter)})

    def withdrawn(self, accused: ProcessId, voter: ProcessId) -> AppMembership:
        """Return the membership without a vote."""
        return replace(self, votes=self.votes - {(accused, voter)})

    def expelled(self, processes: Sequence[ProcessId]) -> AppMembership:
        """Remove the listed supers and convict the other processes, so that last replicas stay pending."""
        after = self
        for process in sorted(self.supers.intersection(processes)):
            after = after.without(process)
        votes = {(accused, voter) for accused in processes if accused in after for voter in after.supers}
        return replace(after, votes=after.votes | votes)

    def convicted(self) -> tuple[ProcessId, ...]:
        """Return the convicted members, sorted."""
        count: dict[ProcessId, int] = {}
        for accused, _ in self.votes:
            count[accused] = count.get(accused, 0) + 1
        return tuple(accused for accused in sorted(count) if self._is_majority(count[accused], accused))

    def _is_majority(self, n_votes: int, accused: ProcessId) -> bool:
        return 2 * n_votes > len(self.supers) - (accused in self.supers)

    def staying(self) -> frozenset[ProcessId]:
        """Return the storage processes that are neither convicted nor draining."""
        return self.storages.difference(self.convicted(), self.draining)

    def relieved(self, groups: ReplicaGroups) -> frozenset[ProcessId]:
        """Return the draining processes whose work others can take over."""
        return frozenset(each for each in self.draining if has_survivors(each, groups, self.staying()))

    def settled(self, ring: Ownership) -> AppMembership:
        """Return `settled_among` the owners of a ring's key ranges."""
        return (
            self.settled_among(replica_groups(ring)) if self.votes or self.comparison.needs_verdict else self
        )

    def settled_among(self, groups: ReplicaGroups) -> AppMembership:
        """Return the membership after expelling all convicted processes that leave survivors."""
        for accused in self.convicted():
            if self._may_expel(accused, groups):
                return self.without(accused).settled_among(groups)
        return self._after_comparison(groups) if self.comparison.needs_verdict else self

    def _after_comparison(self, groups: ReplicaGroups) -> AppMembership:
        """Dismiss all contradicted processes or none, since a repair must not copy from one of them."""
        verdict, after = self.comparison.decide(), self
        sound = self.staying().difference(verdict.contradicted)
        if not all(has_survivors(each, groups, sound) for each in verdict.contradicted):
            verdict = verdict.undecided()
        for process in verdict.contradicted:
            if process in self:
                after = after._dismissed(Dismissal(process, "rows"))
        return replace(after, comparison=Comparison(verdict.number, verdict=verdict))

    def _may_expel(self, accused: ProcessId, groups: ReplicaGroups) -> bool:
        inquiry = self.inquiry(accused)
        if not inquiry.number:  # All its votes are unconditional.
            return has_survivors(accused, groups, self.storages)
        if not self._is_majority(len(inquiry.voters), accused):
            return False
        survivors = inquiry.witnesses & self.staying()
        n_needed = self.min_replicas if accused in inquiry.witnesses else 1
        return all(len(survivors.intersection(each)) >= n_needed for each in groups if accused in each)
