"""The result of ``store.cluster.status()`` and its text form.

Everything but the leader, process liveness and transfer progress is derived from the Config.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from types import MappingProxyType

from crescando.cluster.administration.plans import describe, ring_share
from crescando.cluster.administration.progress import Progress
from crescando.routing.control import MessageId
from crescando.routing.rubberband.changes import RingChanges
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.rubberband.healing import obstacle
from crescando.routing.rubberband.keyspace import Transformation
from crescando.routing.store import ReplicaSet, StoreConfig
from crescando.types import KeyRange, ProcessId


@dataclass(frozen=True, slots=True)
class ProcessStatus:
    """The status of one process.

    Attributes
    ----------
    process : ProcessId
        The process.
    is_alive : bool
        Whether it is running.
    reason : str
        Why it is down; empty otherwise.
    """

    process: ProcessId
    is_alive: bool
    reason: str = ""


@dataclass(frozen=True, slots=True)
class RingMember:
    """A process on the ring.

    Attributes
    ----------
    at : int
        The ring position.
    process : ProcessId
        The storage process.
    state : str
        ``serving``; ``failed`` if declared failed and not yet replaced; or ``silent`` if a majority of
        the supervisors suspects it but it holds the last live replica of a range.
    """

    at: int
    process: ProcessId
    state: str


@dataclass(frozen=True, slots=True)
class RangeStatus:
    """A key range and its replicas.

    Attributes
    ----------
    key_range : KeyRange
        The range.
    owners : tuple of ProcessId
        The live replicas, in ring order.
    replication : int
        The configured number of replicas.
    is_available : bool
        Whether at least one replica is responding.
    table : str
        The table, if the routing plug-in places tables separately; otherwise empty.
    """

    key_range: KeyRange
    owners: tuple[ProcessId, ...]
    replication: int
    is_available: bool
    table: str = ""


@dataclass(frozen=True, slots=True)
class ChangeStatus:
    """A ring change in progress.

    Attributes
    ----------
    change : MessageId
        The message that started the change.
    transformation : Transformation
        The change to the ring.
    copies, ready : int
        The total and completed numbers of range transfers.
    progress : Progress or None
        Details reported by the receivers.
    """

    change: MessageId
    transformation: Transformation
    copies: int
    ready: int
    progress: Progress | None = None

    def __str__(self) -> str:
        detail = self.progress or f"{self.ready} of {self.copies} transfers completed"
        return f"{describe(self.transformation)}: {detail}"


@dataclass(frozen=True, slots=True)
class ClusterStatus:
    """The status of a cluster.

    Attributes
    ----------
    lead_router : ProcessId or None
        The current leader, if any.
    position : int
        The last log position that the leader has learned.
    routers, storages, supers : tuple of ProcessStatus
        The processes of each role.
    replication : int
        The configured number of replicas of each row; the lowest, if tables differ.
    ring : tuple of RingMember
        The ring members, by ascending position.
    ranges : tuple of RangeStatus
        The key ranges in ascending order; they cover the whole ring. Without a ring, one for each table.
    standbys : tuple of ProcessId
        Storage processes without a ring position.
    changes : tuple of ChangeStatus
        Ring changes in progress, in the order in which they will complete.
    suspicions : mapping of ProcessId to tuple of ProcessId
        For each suspected process, the supervisors that suspect it.
    layout : MessageId or None
        The message that created the current or pending layout.
    stale : str
        Why this status may be out of date; empty if it is current.
    routing : str
        The name of the routing plug-in.
    obstacle : str
        Why failed processes cannot be replaced; empty if nothing prevents it.
    lost : tuple of ProcessId
        Failed storage processes of a routing plug-in without a ring.
    """

    lead_router: ProcessId | None
    position: int
    routers: tuple[ProcessStatus, ...] = ()
    storages: tuple[ProcessStatus, ...] = ()
    supers: tuple[ProcessStatus, ...] = ()
    replication: int = 0
    ring: tuple[RingMember, ...] = ()
    ranges: tuple[RangeStatus, ...] = ()
    standbys: tuple[ProcessId, ...] = ()
    changes: tuple[ChangeStatus, ...] = ()
    suspicions: Mapping[ProcessId, tuple[ProcessId, ...]] = field(default_factory=dict)
    layout: MessageId | None = None
    stale: str = ""
    routing: str = "rubberband"
    obstacle: str = ""
    lost: tuple[ProcessId, ...] = ()

    @property
    def failed(self) -> tuple[ProcessId, ...]:
        """Processes that were declared failed and have not been replaced."""
        return self.lost + tuple(member.process for member in self.ring if member.state == "failed")

    @property
    def unavailable(self) -> tuple[KeyRange, ...]:
        """Key ranges without a responding replica."""
        return tuple(each.key_range for each in self.ranges if not each.is_available)

    @property
    def degraded(self) -> tuple[KeyRange, ...]:
        """Key ranges with fewer live replicas than configured."""
        return tuple(each.key_range for each in self.ranges if len(each.owners) < each.replication)

    def __str__(self) -> str:
        return "\n".join(self._lines())

    def _lines(self) -> Iterator[str]:
        yield f"led by {self.lead_router or 'no router'}, at position {self.position}"
        if self.stale:
            yield f"  this status may be stale: {self.stale}"
        for title, processes in (("routers", self.routers), ("supers", self.supers)):
            if processes:
                yield f"  {title}: {', '.join(map(_format_process, processes))}"
        down = {status.process: status.reason for status in self.storages if not status.is_alive}
        if self.routing == "rubberband":
            yield f"  ring of {len(self.ring)}, replication {self.replication}"
        else:
            yield f"  routing {self.routing}, storages: {', '.join(map(_format_process, self.storages))}"
            for each in self.ranges:
                yield f"    {describe_data([each])}: {', '.join(map(str, each.owners))}"
        for member in self.ring:
            reason = f" ({down[member.process]})" if down.get(member.process) else ""
            yield f"    {member.at:#018x}  {member.process}  {member.state}{reason}"
        yield f"  on standby: {', '.join(map(str, self.standbys)) or 'none'}"
        if short := [each for each in self.ranges if len(each.owners) < each.replication]:
            yield f"  under-replicated: {describe_data(short)}"
        if silent := [each for each in self.ranges if not each.is_available]:
            yield f"  unavailable: {describe_data(silent)}, until a replica responds"
        if self.obstacle:
            yield f"  {self.obstacle}"
        for accused, voters in sorted(self.suspicions.items()):
            yield f"  {accused} is suspected by {', '.join(map(str, voters))}"
        for change in self.changes:
            yield f"  {change}"


def describe_data(parts: Collection[RangeStatus | ReplicaSet]) -> str:
    """Describe data by its tables, or by its share of the ring if all tables share one placement."""
    names = sorted({repr(each.table) for each in parts if each.table})
    if not names:
        return ring_share(tuple(each.key_range for each in parts))
    return f"{'table' if len(names) == 1 else 'tables'} {', '.join(names)}"


def changes_of(config: StoreConfig) -> RingChanges:
    """Return the ring changes in progress."""
    return config.changes if isinstance(config, Rubberband) else ()


def replication_of(config: StoreConfig) -> int:
    """Return the lowest configured number of replicas; 0 if nothing is placed yet."""
    return min((each.replication for each in config.replica_sets()), default=0)


def healing_obstacle(config: StoreConfig) -> str:
    """Return why failed processes cannot be replaced, or an empty string."""
    if not config.failed:
        return ""
    if isinstance(config, Rubberband):
        return obstacle(config)
    return (
        f"{config.plugin} does not support healing; restart the whole cluster from its data directory, "
        "or back it up and restore into a new one"
    )


def _format_process(status: ProcessStatus) -> str:
    return str(status.process) if status.is_alive else f"{status.process} (down: {status.reason})"


def by_role(
    processes: Iterable[ProcessStatus],
) -> tuple[tuple[ProcessStatus, ...], tuple[ProcessStatus, ...]]:
    """Split processes into storage processes and supervisors."""
    known = tuple(processes)
    return (
        tuple(status for status in known if status.process.role == "storage"),
        tuple(status for status in known if status.process.role == "super"),
    )


def status_of(
    config: StoreConfig,
    *,
    position: int,
    lead_router: ProcessId | None,
    routers: Sequence[ProcessStatus],
    observed: Mapping[ProcessId, ProcessStatus],
    progress: Mapping[MessageId, Progress],
    stale: str = "",
) -> ClusterStatus:
    """Build the status from a Config. Entries in `observed` override the liveness that it implies."""
    pending, failed = config.pending, config.failed

    def process_status(process: ProcessId) -> ProcessStatus:
        if process in observed:
            return observed[process]
        if not config.is_member(process):
            return ProcessStatus(process, is_alive=False, reason="declared failed")
        return ProcessStatus(process, process not in pending, "silent" if process in pending else "")

    def state(process: ProcessId) -> str:
        return "failed" if process in failed else "silent" if process in pending else "serving"

    known = [*observed, *sorted({*config.storages, *failed, *config.supers}.difference(observed))]
    storages, supers = by_role(map(process_status, known))
    votes: dict[ProcessId, tuple[ProcessId, ...]] = {}
    for accused, voter in sorted(config.membership.votes):
        votes[accused] = (*votes.get(accused, ()), voter)
    ranges = [
        RangeStatus(x.key_range, x.owners, x.replication, not pending.issuperset(x.owners), x.table)
        for x in config.replica_sets()
    ]
    positions, layout = [], None
    if isinstance(config, Rubberband):
        positions, layout = list(zip(config.ring.ids, config.ring.processes, strict=True)), config.layout
    return ClusterStatus(
        lead_router=lead_router,
        position=position,
        routers=tuple(routers),
        storages=storages,
        supers=supers,
        replication=replication_of(config),
        ring=tuple(RingMember(at, process, state(process)) for at, process in positions),
        ranges=tuple(ranges),
        standbys=config.standbys,
        changes=tuple(
            ChangeStatus(
                change.id,
                change.transformation,
                len(change.copies),
                len(change.ready),
                progress.get(change.id),
            )
            for change in changes_of(config)
        ),
        suspicions=MappingProxyType(votes),
        layout=layout,
        stale=stale,
        routing=config.plugin.name,
        obstacle=healing_obstacle(config),
        lost=() if positions else tuple(sorted(failed)),
    )
