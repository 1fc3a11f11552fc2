"""Prove that the disks which are present hold every acknowledged write. This module performs no I/O.

A storage node is *in doubt* if it is absent, or if its directory is empty, damaged or shown to be rolled
back. Its files may still supply rows, but they are never proof. A router *testifies* unless its records may
have been lost or rolled back too. Any of these arguments proves that some rows are complete:

1. A last member holds them, and no node is in doubt.
2. A last member holds them, no last member is in doubt, and half of the routers testify. A later write would
   have passed through a last member, and a later start would have needed one of those nodes.
3. Fewer nodes are in doubt than must confirm a write, according to most routers. The most advanced of the
   other replicas then has every write, even if it had left.
4. All routers testify that a holder remained a member until the last write.
"""

from functools import cached_property
from typing import Literal, NamedTuple

from crescando.cluster.nodes.recovery.evidence import Evidence, layouts_of
from crescando.roles.protocol.discovery import Layout, Startup
from crescando.roles.protocol.findings import Findings, LogEnd, Part, Replica, node_of_directory
from crescando.routing.roster import name_order
from crescando.types import instance_of

_NOTHING = LogEnd(0, -1)


class Doubt(NamedTuple):
    """Why a storage node may have confirmed writes that cannot be read from it."""

    kind: Literal["absent", "empty", "damaged", "short"]
    description: str


class Proof:
    """The conclusions from some evidence. Without its findings, they assume that the logs are intact."""

    def __init__(self, evidence: Evidence) -> None:
        self._evidence = evidence
        self._findings = evidence.findings or Findings(-1, (), (), 0, (), ())
        self._layouts = layouts_of(evidence.states, evidence.roster)
        self._members = {node_of_directory(name) for name in self._findings.members}
        self._started = {each.node for each in evidence.members("storage") if each.incarnation}

    # Storage nodes.

    @cached_property
    def doubts(self) -> dict[str, Doubt]:
        """The storage nodes that are in doubt, in the order of their names."""
        evidence = self._evidence
        nodes = self._members | {each.node for each in evidence.members("storage")}
        return {node: doubt for node in sorted(nodes, key=name_order) if (doubt := self._doubt(node))}

    def _doubt(self, node: str) -> Doubt | None:
        evidence, state = self._evidence, self._evidence.states.get(node)
        if state is None:
            is_relevant = node in self._members or node in evidence.required or node in evidence.given_up
            return Doubt("absent", f"{node} is absent") if is_relevant else None
        if not state.store and not state.prepared:
            return Doubt("empty", f"the files of {node} are missing")
        if self._has_earlier_start(node, state):
            return Doubt("short", f"the files of {node} are from an earlier start of the cluster")
        return None if evidence.findings is None else self._doubt_of_logs(node)

    def _has_earlier_start(self, node: str, state: Startup) -> bool:
        evidence, own = self._evidence, (state.start, state.prepared)
        if node in self._members and evidence.start not in own:
            return True
        # A roster is stored before its start is committed, but a layout only afterwards.
        has_run = bool(self._layouts) and node in self._started
        return has_run and evidence.roster is not None and evidence.roster.start not in own

    def _doubt_of_logs(self, node: str) -> Doubt | None:
        findings = self._findings
        replicas = [each for each in findings.replicas if each.node == node]
        if not any(each.name in findings.members for each in replicas):
            for name, error in findings.damage.items():
                if node_of_directory(name) == node:
                    return Doubt("damaged", error)
        for each in replicas:
            if each.is_short and each.name in findings.members:
                return Doubt("short", each.gap)
        # An initial process has a directory from the beginning, but a later one only once it has joined.
        if not replicas and f"{node}.1" in findings.members:
            return Doubt("empty", f"the files of {node} are missing")
        if self._end_of(node) < (witnessed := self._witnessed.get(node, _NOTHING)):
            return Doubt(
                "short",
                f"the log of {node} was rolled back or cut; it had reached position {witnessed.position}",
            )
        return None

    def _end_of(self, node: str) -> LogEnd:
        return max((each.end for each in self._findings.replicas if each.node == node), default=_NOTHING)

    @cached_property
    def _witnessed(self) -> dict[str, LogEnd]:
        """How far any router has seen each node log in the recovered generation, while it owned rows."""
        ends: dict[str, LogEnd] = {}
        for state in self._evidence.states.values():
            if state.roster is not None and state.roster.start == self._evidence.start:
                for node, end in state.log_ends.items():
                    ends[node] = max(end, ends.get(node, _NOTHING))
        return ends

    def _is_sound(self, replica: Replica) -> bool:
        """Return whether a directory has every write that its node has confirmed as an owner."""
        return replica.node not in self.doubts and replica.end >= self._witnessed.get(replica.node, _NOTHING)

    # Routers.

    @cached_property
    def _testimonies(self) -> dict[str, Layout | None]:
        """The records of the routers that testify; None for one that took no part in the last start."""
        evidence = self._evidence
        if evidence.roster is None or evidence.roster.start != evidence.start:
            return {}
        testimonies = {}
        for router in evidence.members("router"):
            state = evidence.states.get(router.node)
            if state is None or state.roster is None or self._may_be_rolled_back(state):
                continue
            if router.node in self._layouts or not router.incarnation:
                testimonies[router.node] = self._layouts.get(router.node)
        return testimonies

    def _may_be_rolled_back(self, router: Startup) -> bool:
        """Return whether all storage nodes on a router's host are short, and its own records are as old."""
        host = router.applicant.record.address[0]
        local = [node for node, x in self._evidence.storages.items() if x.applicant.record.address[0] == host]
        if not local or not all(node in self.doubts and self.doubts[node].kind == "short" for node in local):
            return False
        if router.roster is None or router.roster.start != self._evidence.start:
            return True
        return all(router.log_ends.get(node, _NOTHING) <= self._end_of(node) for node in local)

    @cached_property
    def _latest(self) -> Layout | None:
        """The latest record; None unless half of the routers testify."""
        if 2 * len(self._testimonies) < len(self._evidence.members("router")):
            return None
        return max(self._layouts.values(), key=lambda each: each.position, default=None)

    @cached_property
    def _last(self) -> Layout | None:
        """The last layout that took effect. Only a leader is certain to store it, and any router may lead."""
        routers = {each.node for each in self._evidence.members("router") if each.incarnation}
        return self._latest if routers <= self._testimonies.keys() else None

    @cached_property
    def _min_replicas(self) -> int:
        if 2 * len(self._testimonies) <= len(self._evidence.members("router")):
            return 1
        return min((each.min_replicas for each in self._layouts.values()), default=1)

    def _agrees(self, layout: Layout | None) -> bool:
        """Return whether the logs end with the owners in a record, or after it."""
        if layout is None:
            return False
        findings = self._findings
        logged = findings.members, findings.ring, findings.replication
        return layout.position <= findings.position or logged == (
            layout.members,
            layout.ring,
            layout.replication,
        )

    # The arguments.

    @property
    def has_few_doubts(self) -> bool:
        """Whether the nodes in doubt are too few to have acknowledged a write on their own."""
        return len(self.doubts) < self._min_replicas

    @property
    def is_possible(self) -> bool:
        """Whether the logs could still prove that no write is missing."""
        return self.has_few_doubts or self.has_all_members or self._last is not None

    @property
    def has_all_members(self) -> bool:
        """Whether none of the members in the latest record and in the logs is in doubt."""
        if self._latest is None:
            return False
        return self.doubts.keys().isdisjoint({*self._members, *map(node_of_directory, self._latest.members)})

    def is_complete(self, part: Part) -> bool:
        """Return whether a recovery restores every acknowledged write to some rows."""
        sound = [each for each in part.holders if self._is_sound(each)]
        if any(each.name in self._findings.members and not each.gap for each in sound):
            return self._are_members_complete
        return bool(sound) and not part.table and self._is_former_member_complete(part, sound)

    @cached_property
    def _are_members_complete(self) -> bool:
        if not self.doubts or self._agrees(self._last):
            return True
        unread = self.doubts.keys() | self._without_directory
        if unread.isdisjoint(self._members) and self._agrees(self._latest):
            return True
        return len(unread) < self._min_replicas

    @cached_property
    def _without_directory(self) -> set[str]:
        """The last members that have either not logged their join, or lost everything since."""
        found = {each.name for each in self._findings.replicas}
        return {node_of_directory(name) for name in self._findings.members if name not in found}

    def _is_former_member_complete(self, part: Part, sound: list[Replica]) -> bool:
        best, latest = sound[0], self._latest
        if latest is None or best.name in latest.members or best.name in latest.contradicted:
            return False
        if self._last is not None and latest.written is not None:
            last_write = max(each.written or 0 for each in self._layouts.values())
            if instance_of(best.end.position) > last_write:
                return True
        # After a move, the node that confirmed a write may no longer hold it, or not yet.
        if latest.has_moved or latest.ring != self._findings.ring:
            return False
        emptied = self._started.intersection(part.owners).difference(each.node for each in sound)
        return len(self.doubts.keys() | emptied) < self._min_replicas
