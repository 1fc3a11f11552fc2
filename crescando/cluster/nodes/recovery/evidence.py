"""The input of `verdict.decide`: what the nodes that respond, and their disks, report."""

from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import cached_property

from crescando.roles.protocol.discovery import Layout, Startup
from crescando.roles.protocol.findings import Findings
from crescando.routing.roster import NodeRecord, Roster
from crescando.types import ProcessId


@dataclass(frozen=True, slots=True)
class Running:
    """The cluster that some nodes still run.

    Attributes
    ----------
    routers : sequence of ProcessId
        The router group or, if no router has reported it, every router that has started.
    quorum : int
        How many of those must remain for the cluster to continue.
    ended : set of ProcessId
        The processes that are known to be gone for good. One that does not respond may still be alive.
    has_leader, knows_leader : bool
        Whether a responding router leads, and whether one follows a leader.
    replica_sets : sequence
        The live owners of each key range or table.
    pending : set of ProcessId
        The storage processes that remain members only because they hold a last replica.
    """

    routers: Sequence[ProcessId]
    quorum: int
    ended: Set[ProcessId]
    has_leader: bool = False
    knows_leader: bool = False
    replica_sets: Sequence[Sequence[ProcessId]] = ()
    pending: Set[ProcessId] = frozenset()


@dataclass(frozen=True)
class Evidence:
    """Everything on which a start of the cluster depends. `census` defines the kinds of absent nodes.

    Attributes
    ----------
    states : mapping of str to Startup
        The replies of the nodes, with the records on their disks.
    accepts_loss : bool
        Whether an operator accepts the loss of whatever the responding nodes lack.
    last_routers : sequence of str
        The last router group; empty if it is unknown, or the settings have changed.
    running : Running or None
        None if no node runs a process.
    findings : Findings or None
        None until the logs have been read.
    """

    is_durable: bool
    roster: Roster | None
    states: Mapping[str, Startup] = field(default_factory=dict)
    required: Sequence[str] = ()
    excused: Set[str] = frozenset()
    given_up: Set[str] = frozenset()
    accepts_loss: bool = False
    last_routers: Sequence[str] = ()
    running: Running | None = None
    findings: Findings | None = None

    def members(self, role: str) -> list[NodeRecord]:
        """Return the roster's members that have a role."""
        records = () if self.roster is None else self.roster.nodes
        return [each for each in records if each.role == role and each.standing == "member"]

    @cached_property
    def storages(self) -> dict[str, Startup]:
        return {node: each for node, each in self.states.items() if each.applicant.record.role == "storage"}

    @cached_property
    def generation(self) -> int:
        """The generation to recover; 0 if the cluster is new."""
        return max((each.generation for each in self.storages.values()), default=0)

    @cached_property
    def start(self) -> str:
        """The start of the cluster that began this generation; empty if none is recorded."""
        return next((x.start for x in self.storages.values() if x.generation == self.generation), "")


def layouts_of(states: Mapping[str, Startup], roster: Roster | None) -> dict[str, Layout]:
    """Return the routers' records from the start to which a roster belongs."""
    return {
        node: each.layout
        for node, each in states.items()
        if each.layout and each.roster and roster and each.roster.start == roster.start
    }
