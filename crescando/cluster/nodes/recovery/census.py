"""Turn the nodes' replies into the evidence for a `verdict`. This module performs no I/O.

A node is *required* if the latest stored roster has it as a member. The cluster files
decide only when they found the cluster, or when all of them have the same new settings. Nodes about which the
files and the roster disagree are merely *expected*: they get a few seconds to appear.

A required node is *spared* if it stays away or cannot write, and the other disks provably hold every
acknowledged write. It keeps its ring position as a failed member, and returns like any restarted node.
"""

import hashlib
from collections.abc import Iterable, Mapping
from functools import cached_property

from msgspec.structs import asdict, replace

from crescando.cluster.nodes.recovery.evidence import Evidence, Running, layouts_of
from crescando.cluster.nodes.recovery.genesis import UNSET, renewed, resolved
from crescando.levels import PREVIOUS_LEVEL, node_refusal
from crescando.roles.protocol.discovery import Layout, NodeStatus, Phase, Startup
from crescando.roles.protocol.findings import Findings
from crescando.routing.roster import FoundingSettings, NodeRecord, Roster, name_order, newest
from crescando.routing.store import decode_config
from crescando.types import ProcessId

_KEYS = {
    "routers": "routers.count",
    "storages": "storages.count",
    "supers": "supers.count",
    "replication": "cluster.replication",
    "min_replicas": "cluster.min_replicas",
    "is_durable": "whether cluster.data_dir is a directory",
}

_RETURNING = ("member", "absent")


class Census:
    """The conclusions from one round of replies, which are given by node name.

    Attributes
    ----------
    roster : Roster or None
        That of the leader, or else the latest one.
        A directory of another store than the running one is ignored.
    states : dict
        The replies, without those of the nodes that the roster refuses, or that are `outdated`.
    outdated : dict
        The nodes whose release cannot continue from the stored data, each with the reason.
    """

    def __init__(self, replies: Mapping[str, Startup]) -> None:
        stores = {each.store for each in replies.values() if each.phase == Phase.RUNNING}
        related = [each for each in replies.values() if not stores or not each.store or each.store in stores]
        leaders = [each for each in related if each.routers]
        self.roster = roster = newest(each.roster for each in leaders or related)
        generation = max((each.generation for each in related), default=0)
        self._stored_level = max(
            (each.stored_level for each in related if each.generation == generation), default=PREVIOUS_LEVEL
        )
        self.outdated = {
            node: node_refusal(node, each.level, self._stored_level)
            for node, each in replies.items()
            if each.level < self._stored_level and each.phase != Phase.RUNNING
        }
        self.states = {
            node: replies[node]
            for node in sorted(replies.keys() - self.outdated.keys(), key=name_order)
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

    @cached_property
    def source(self) -> str:
        """The name of what a recovery reads and spares; it changes if a volume may have been replaced."""
        disks = [(node, x.boot, x.generation, x.start, x.disk_fault) for node, x in self.storages.items()]
        return hashlib.sha256(repr((disks, self.required)).encode()).hexdigest()[:32]

    # Settings.

    @cached_property
    def settings(self) -> FoundingSettings | None:
        """Those on which all files agree, or else the stored ones; None if the files must be corrected."""
        proposed = {each.settings for each in self.states.values()}
        stored = None if self.roster is None else self.roster.settings
        if len(proposed) == 1:
            return resolved(proposed.pop(), stored)
        return stored if all(each.is_durable for each in proposed) else None

    @property
    def is_min_replicas_unset(self) -> bool:
        """Whether no file sets it. Every node must compute the same Config, so its own file cannot decide."""
        return all(each.settings.min_replicas == UNSET for each in self.states.values())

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
        """The nodes that have not responded, and that a recovery needs unless it can spare them."""
        nodes = {each.node for each in self._records}
        if self.roster is None or self.settings != self.roster.settings:
            nodes |= self._listed
        return self._silent(nodes - self.excused)

    @property
    def expected(self) -> list[str]:
        """The nodes that have not responded, but may be about to start."""
        nodes = self._listed | {each.node for each in self._records}
        gone = {each.node for each in self._records if each.standing in ("left", "removed")}
        return self._silent(nodes - gone - self.given_up)

    @property
    def overdue(self) -> list[str]:
        """The nodes that have not responded, and for which some node has waited long enough."""
        return self._silent({node for each in self.states.values() for node in each.overdue})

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
        layouts = layouts_of(self.states, self.roster)
        if not layouts.keys() >= set(routers) - removed:
            return None
        return max(layouts.values(), key=lambda each: each.position, default=None)

    # The evidence.

    def evidence(self, *, router: NodeStatus | None = None, findings: Findings | None = None) -> Evidence:
        """Return the evidence, with the status of the most advanced running router, or fresh findings."""
        states = self.states.values()
        if findings is None and not self.running:
            findings = next((each.findings for each in states if each.findings_source == self.source), None)
        is_unchanged = self.roster is not None and self.settings == self.roster.settings
        return Evidence(
            is_durable=any(each.settings.is_durable for each in states),
            roster=self.roster,
            states=self.states,
            required=self.required,
            excused=self.excused,
            given_up=self.given_up,
            accepts_loss=any(each.accepts_loss for each in states if each.phase != Phase.RUNNING),
            last_routers=self.last_routers if is_unchanged else (),
            running=self._running(router) if self.running else None,
            findings=findings,
        )

    def _running(self, router: NodeStatus | None) -> Running:
        assert self.roster is not None
        has_leader = any(each.routers for each in self.states.values())
        if router is None:  # It is unknown which of the routers were standbys.
            members = [each for each in self._records if each.incarnation and each.standing == "member"]
            started = [each.process for each in members if each.role == "router"]
            return Running(started, 1, set(filter(self._has_ended, started)), has_leader)
        config, is_durable = decode_config(router.config), self.roster.settings.is_durable
        return Running(
            routers=router.routers,
            quorum=len(router.routers) // 2 + 1,
            ended=set(filter(self._has_ended, (*router.routers, *config.storages))),
            has_leader=has_leader,
            knows_leader=router.hosts[0].lead is not None,
            replica_sets=[each.owners for each in config.replica_sets() if each.owners and is_durable],
            pending=config.pending,
        )

    def _has_ended(self, process: ProcessId) -> bool:
        if self.roster is not None and self.roster.has_successor(process):
            return True
        if process.node in self.states:
            return self.states[process.node].phase == Phase.WAITING
        return process.node in self.given_up

    # The next start.

    @property
    def level(self) -> int:
        """The level at which these nodes start: that of their oldest release, unless an upgrade is pending.

        A rolling upgrade is pending if a node has run a later release than the stored data needs. Stopping
        all nodes and starting a new release leaves no such record, so that upgrade is final at once.
        """
        stored = [each.roster for each in self.states.values() if each.roster is not None]
        latest = max(((each.epoch, each.version) for each in stored), default=None)
        records = [x for roster in stored if (roster.epoch, roster.version) == latest for x in roster.nodes]
        has_data = any(each.generation for each in self.states.values())
        if has_data and any(x.level > self._stored_level for x in records if x.standing in _RETURNING):
            return self._stored_level
        return min(each.level for each in self.states.values())

    @property
    def spared(self) -> set[str]:
        """The members without which a recovery by these nodes starts."""
        return {*self.required, *(node for node, each in self.states.items() if each.disk_fault)}

    @property
    def last_routers(self) -> tuple[str, ...]:
        """The router group to restore; empty if none is recorded, or the files have changed its size."""
        assert self.settings is not None
        if self.roster is None or self.roster.settings.routers != self.settings.routers:
            return ()
        groups = ((each.group_number, each.routers) for each in layouts_of(self.states, self.roster).values())
        return max(groups, default=(0, ()))[1]

    def next_roster(self) -> Roster:
        """Return the roster with which these nodes restart; raises `SpecError` if a role has no node."""
        assert self.settings is not None
        old = replace(self.roster, settings=self.settings) if self.roster else Roster(self.settings)
        # The roster is optional on disk, so only the cluster files may name a node that is given up.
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
        f"{_KEYS[name]} ({_shown(value)} and {_shown(others[name])})"
        for name, value in asdict(ours).items()
        if value != others[name]
    )


def _shown(value: int) -> str:
    return str(value).lower() if isinstance(value, bool) or value != UNSET else "unset"
