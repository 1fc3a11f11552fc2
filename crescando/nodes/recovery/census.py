"""Decide from the nodes' replies whom a recovery from disk must wait for. This module performs no I/O.

A node is *required* if the latest stored roster has it as a member, or if a log names it. The cluster files
decide only when they found the cluster, or when all of them have the same new settings. Nodes about which the
files and the roster disagree are merely *expected*: they get a few seconds to appear.

A required node is *spared* if it stays away or cannot write, and the other disks provably hold every
acknowledged write. It keeps its ring position as a failed member, and returns like any restarted node.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterable, Mapping
from functools import cached_property

from msgspec.structs import asdict, replace

from crescando.durability.format import State
from crescando.durability.recovery import Quiet
from crescando.nodes.recovery.genesis import renewed
from crescando.protocol.discovery import Layout, Phase, Startup
from crescando.routing.roster import FoundingSettings, NodeRecord, Roster, name_order, newest
from crescando.types import position as position_at

_KEYS = {
    "routers": "routers.count",
    "storages": "storages.count",
    "supers": "supers.count",
    "replication": "cluster.replication",
    "min_replicas": "cluster.min_replicas",
    "is_durable": "whether cluster.data_dir is set",
}


class Census:
    """The conclusions from one round of replies, which are given by node name.

    Attributes
    ----------
    roster : Roster or None
        That of the leader, or else the latest one.
        A directory of another store than the running one is ignored.
    states : dict
        The replies, without those of the nodes that the roster refuses.
    """

    def __init__(self, replies: Mapping[str, Startup]) -> None:
        stores = {each.store for each in replies.values() if each.phase == Phase.RUNNING}
        related = [each for each in replies.values() if not stores or not each.store or each.store in stores]
        leaders = [each for each in related if each.routers]
        self.roster = roster = newest(each.roster for each in leaders or related)
        self.states = {
            node: replies[node]
            for node in sorted(replies, key=name_order)
            if roster is None or not roster.refusal(replies[node].applicant)
        }
        self._records = () if roster is None else roster.nodes
        self._listed = {node for each in self.states.values() for node in each.listed}

    @property
    def running(self) -> list[str]:
        """The nodes that run a process."""
        return [node for node, each in self.states.items() if each.phase == Phase.RUNNING]

    @property
    def storages(self) -> dict[str, Startup]:
        return {node: each for node, each in self.states.items() if each.applicant.record.role == "storage"}

    @cached_property
    def view(self) -> str:
        """The name of a recovery by these nodes; it changes whenever one of them starts over."""
        tokens = [(node, each.token) for node, each in self.states.items()]
        return hashlib.sha256(repr(tokens).encode()).hexdigest()[:32]

    # Settings.

    @cached_property
    def settings(self) -> FoundingSettings | None:
        """Those on which all files agree, or else the stored ones; None if the files must be corrected."""
        proposed = {each.settings for each in self.states.values()}
        if len(proposed) == 1:
            return proposed.pop()
        if self.roster is None or not all(each.is_durable for each in proposed):
            return None
        return self.roster.settings

    @property
    def disagreement(self) -> str:
        """A setting in which two cluster files differ, or an empty string."""
        (first, ours), *others = self.states.items()
        for node, theirs in others:
            if difference := settings_difference(ours.settings, theirs.settings):
                return f"the cluster files of {first} and {node} differ in {difference}"
        return ""

    # Missing nodes.

    @cached_property
    def given_up(self) -> set[str]:
        """The nodes whose writes an operator has agreed to lose.

        A file's ``without`` no longer counts once its node has returned, because the file may be outdated.
        """
        starting = [each for each in self.states.values() if each.phase != Phase.RUNNING]
        returned = {each.node for each in self._records if each.has_returned}
        by_file = {node for each in starting for node in each.without} - returned
        return by_file | {node for each in starting for node in each.given_up}

    @cached_property
    def excused(self) -> set[str]:
        """The nodes that recovery does not wait for, even if a log names them."""
        return self.given_up | {
            x.node for x in self._records if x.standing != "member" or self._is_dropped(x)
        }

    def _is_dropped(self, record: NodeRecord) -> bool:
        """Return whether no file lists a node, and it is known to hold no rows."""
        if record.node in self._listed:
            return False
        if record.role != "storage":
            return True
        ring = dict(self.layout.ring) if self.layout else {}
        return bool(ring) and record.node not in ring

    @property
    def required(self) -> list[str]:
        """The nodes that have not responded, and without which the cluster must not recover."""
        nodes = {each.node for each in self._records}
        nodes.update(node for each in self.states.values() for node in each.needs)
        if self.roster is None or self.settings != self.roster.settings:
            nodes |= self._listed
        return self._silent(nodes - self.excused)

    @property
    def expected(self) -> list[str]:
        """The nodes that have not responded, but may be about to start."""
        nodes = self._listed | {each.node for each in self._records}
        gone = {each.node for each in self._records if each.standing in ("left", "removed")}
        return self._silent(nodes - gone - self.given_up)

    def _silent(self, nodes: Iterable[str]) -> list[str]:
        return sorted((node for node in nodes if node not in self.states), key=name_order)

    # The routers' records.

    @cached_property
    def layout(self) -> Layout | None:
        """The last layout before the cluster stopped; None unless every router has its record.

        A leader stores a layout before it takes effect, and any router may have been the leader.
        """
        routers = [x.node for x in self._records if x.role == "router" and x.incarnation]
        removed = {each.node for each in self._records if each.standing == "removed"}
        layouts = self._layouts()
        if not layouts.keys() >= set(routers) - removed:
            return None
        return max(layouts.values(), key=lambda each: each.position, default=None)

    def _layouts(self) -> dict[str, Layout]:
        return {
            node: each.layout
            for node, each in self.states.items()
            if each.layout and each.roster and self.roster and each.roster.start == self.roster.start
        }

    def confirms(self, start: str, state: State, position: int) -> bool:
        """Return whether the owners in a recovered state provably remained the owners until the end."""
        if self.layout is None or self.roster is None or self.roster.start != start:
            return False
        last = self.layout.members, self.layout.ring, self.layout.replication
        return self.layout.position <= position or last == (state.members, state.ring, state.replication)

    def outnumbers(self, start: str, storages: Collection[str]) -> bool:
        """Return whether some storage nodes are too few to have acknowledged a write on their own."""
        n_disks = min((each.min_replicas for each in self._layouts().values()), default=1)
        return self.roster is not None and self.roster.start == start and len(storages) < n_disks

    def quiet(self, start: str) -> Quiet | None:
        """Return from where on nothing was written, as far as the routers that count know."""
        layouts = self._layouts()
        routers = {each.node for each in self._records if each.role == "router" and each.incarnation}
        written = [each.written for each in layouts.values() if each.written is not None]
        if self.roster is None or self.roster.start != start or not written:
            return None
        if routers - layouts.keys() - self.excused - self.spared:
            return None
        latest = max(layouts.values(), key=lambda each: each.position)
        return Quiet(position_at(max(written) + 1, 0), latest.members)

    # Doing without some nodes.

    @property
    def spared(self) -> set[str]:
        """The members without which a recovery by these nodes starts."""
        return {*self.required, *(node for node, each in self.states.items() if each.disk_fault)}

    @property
    def may_spare(self) -> bool:
        """Whether the required nodes cannot be serving, and the logs may prove that they are not needed."""
        absent, roster = set(self.required), self.roster
        members = [each for each in self._records if each.standing == "member"]
        if roster is None or self.settings != roster.settings or not absent <= {x.node for x in members}:
            return False
        if any(absent.intersection(each.needs) for each in self.states.values()):
            return False
        if {x.role for x in members} != {x.role for x in members if x.node in self.states}:
            return False
        routers, group = {each.node for each in members if each.role == "router"}, set(self.last_routers)
        if 2 * len(routers - self.states.keys()) >= len(routers) or 2 * len(group & absent) > len(group):
            return False
        storages = [each.node for each in members if each.role == "storage" and each.node in absent]
        return bool(group) and (self.layout is not None or self.outnumbers(roster.start, storages))

    # The next start.

    @property
    def last_routers(self) -> tuple[str, ...]:
        """The router group to restore; empty if none is recorded, or the files have changed its size."""
        assert self.settings is not None
        if self.roster is None or self.roster.settings.routers != self.settings.routers:
            return ()
        groups = ((each.group_number, each.routers) for each in self._layouts().values())
        return max(groups, default=(0, ()))[1]

    def next_roster(self) -> Roster:
        """Return the roster with which these nodes restart; raises `SpecError` if a role has no node."""
        assert self.settings is not None
        old = replace(self.roster, settings=self.settings) if self.roster else Roster(self.settings)
        # A cluster of an earlier release has no roster, so only the files have its absent nodes.
        for state in self.states.values():
            for node in self.given_up & state.listed.keys():
                if old.get(node) is None:
                    old = old.changed(state.listed[node])
        for each in self._records:
            if each.standing == "member" and each.node not in self.states and self._is_dropped(each):
                old = old.changed(replace(each, standing="left"))
        spared = [each for each in self._records if each.node in self.required]
        return renewed(old, (*(each.applicant.record for each in self.states.values()), *spared), self.view)


def settings_difference(ours: FoundingSettings, theirs: FoundingSettings) -> str:
    """Describe the settings that differ, by their keys in the cluster file."""
    others = asdict(theirs)
    return ", ".join(
        f"{_KEYS[name]} ({str(value).lower()} and {str(others[name]).lower()})"
        for name, value in asdict(ours).items()
        if value != others[name]
    )
