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
- Convicted processes are expelled one at a time, lowest `ProcessId` first, and both conditions are checked
  again after each.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Protocol

from crescando.routing.control import Depart, Drain, Expel, MembershipMessage, OpenInquiry, Suspect, Trust
from crescando.types import KeyRange, ProcessId

Vote = tuple[ProcessId, ProcessId]
"""(accused, voter)"""

ROLES = ("client", "storage", "super")
"""Roles of application processes (RB13 §6.1)."""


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

    def __contains__(self, process: object) -> bool:
        return process in self.clients or process in self.storages or process in self.supers

    def joined(self, process: ProcessId) -> AppMembership:
        """Return the membership with a process added under its role."""
        new = {process}
        match process.role:
            case "client":
                return replace(self, clients=self.clients | new)
            case "storage":
                return replace(self, storages=self.storages | new)
            case "super":
                return replace(self, supers=self.supers | new)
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
                responding = inquiry.witnesses.union(witnesses if number else self.storages)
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
        return self.settled_among(replica_groups(ring)) if self.votes else self

    def settled_among(self, groups: ReplicaGroups) -> AppMembership:
        """Return the membership after expelling all convicted processes that leave survivors."""
        for accused in self.convicted():
            if self._may_expel(accused, groups):
                return self.without(accused).settled_among(groups)
        return self

    def _may_expel(self, accused: ProcessId, groups: ReplicaGroups) -> bool:
        inquiry = self.inquiry(accused)
        if not inquiry.number:  # All its votes are unconditional.
            return has_survivors(accused, groups, self.storages)
        is_confirmed = self._is_majority(len(inquiry.voters), accused)
        return is_confirmed and has_survivors(accused, groups, inquiry.witnesses & self.staying())
