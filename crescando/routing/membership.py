"""The application processes that are members, and the supervisors' votes that expel them.

A process is *convicted* while more than half of the supervisors, not counting itself, have voted against it.
This can also result from another supervisor leaving.

Invariants:

- Failed processes are not recorded (RB13 §6.3): a ring member that is missing from `storages` has failed.
- A vote lasts until it is withdrawn, or the voter or the accused is gone.
- A convicted process is expelled, unless it is the last live replica of a key range. It then remains a
  member, called *pending*.
- Convicted processes are expelled one at a time, lowest `ProcessId` first, and both conditions are checked
  again after each.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Protocol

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


@dataclass(frozen=True, slots=True)
class AppMembership:
    """The members by role, and the open votes.

    `storages` includes the standbys, and `supers` are the supervisors. Each vote is a pair of members,
    (accused, voter).
    """

    clients: frozenset[ProcessId] = frozenset()
    storages: frozenset[ProcessId] = frozenset()
    supers: frozenset[ProcessId] = frozenset()
    votes: frozenset[Vote] = frozenset()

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
        return AppMembership(
            self.clients - gone,
            self.storages - gone,
            self.supers - gone,
            frozenset(vote for vote in self.votes if process not in vote),
        )

    def voted(self, accused: ProcessId, voter: ProcessId) -> AppMembership:
        """Return the membership with a vote added. `settled` applies the consequences."""
        return replace(self, votes=self.votes | {(accused, voter)})

    def withdrawn(self, accused: ProcessId, voter: ProcessId) -> AppMembership:
        """Return the membership without a vote."""
        return replace(self, votes=self.votes - {(accused, voter)})

    def expelled(self, processes: Sequence[ProcessId]) -> AppMembership:
        """Remove the listed supers and convict the other processes, so that last replicas stay pending."""
        after = self
        for process in self.supers.intersection(processes):
            after = after.without(process)
        votes = {(accused, voter) for accused in processes if accused in after for voter in after.supers}
        return replace(after, votes=after.votes | votes)

    def convicted(self) -> tuple[ProcessId, ...]:
        """Return the convicted members, sorted."""
        count: dict[ProcessId, int] = {}
        for accused, _ in self.votes:
            count[accused] = count.get(accused, 0) + 1
        return tuple(
            accused
            for accused in sorted(count)
            if 2 * count[accused] > len(self.supers) - (accused in self.supers)
        )

    def settled(self, ring: Ownership) -> AppMembership:
        """Return the membership after expelling all convicted processes that are not last replicas."""
        for accused in self.convicted():
            if not self._is_last_replica(accused, ring):
                return self.without(accused).settled(ring)
        return self

    def _is_last_replica(self, process: ProcessId, ring: Ownership) -> bool:
        return any(
            process in owners and self.storages.intersection(owners) <= {process}
            for owners in map(ring.owners, range(len(ring.key_ranges)))
        )
