"""What a start of the whole cluster begins with, whether it founds the cluster or recovers it.

A node that joins later receives this from a running one, so its own cluster file has no influence on it.
"""

import dataclasses
import warnings
from collections.abc import Collection, Iterable
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry
from crescando.composition.assembly import InitialProcesses
from crescando.composition.components import Components
from crescando.composition.durability.format import State
from crescando.composition.durability.journal import DiskJournal
from crescando.composition.durable import resume_assembly
from crescando.engine.base import Engine, FormerRows
from crescando.errors import SpecError
from crescando.levels import LEVEL
from crescando.routing.batch import Message
from crescando.routing.control import Depart, encode_message
from crescando.routing.roster import FoundingSettings, NodeRecord, Roster, name_order
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.tables import SavedState, TableConfig
from crescando.spec import ClusterSpec, default_min_replicas
from crescando.types import MessageKind, ProcessId

UNSET = 0
"""The ``min_replicas`` that a node proposes if its file has none. No roster has it; see `resolved`."""


class Genesis(msgspec.Struct, frozen=True, array_like=True):
    """The first roster, the encoded first Config, and the last consensus instance of the recovered data."""

    roster: Roster
    config: bytes
    learned: int = 0
    spared: tuple[str, ...] = ()
    previous_start: str = ""
    """That of the recovered files. Those of the spared nodes have no further acknowledged write."""
    possible_loss: str = ""
    """What this start may have lost, with an operator's consent."""

    def initial(self, role: str) -> tuple[ProcessId, ...]:
        """Return the initial processes of a role."""
        return tuple(each.process for each in self.roster.nodes if each.role == role and each.incarnation)

    def start_of(self, entry: NodeEntry) -> ProcessStart | None:
        """Return what a node runs if it has an initial process; None if it must join."""
        if entry.process not in self.initial(entry.role):
            return None
        return ProcessStart(entry.process, self, self.roster, self.initial("router"))


@dataclass(slots=True)
class ProcessStart:
    """What a node runs after startup. `roster` has granted `me`, and `routers` is the present group."""

    me: ProcessId
    genesis: Genesis
    roster: Roster
    routers: tuple[ProcessId, ...]
    engine: Engine | None = None
    journal: DiskJournal | None = None
    former: FormerRows | None = None


def settings_of(file: ClusterFile) -> FoundingSettings:
    spec = file.spec
    return FoundingSettings(
        spec.routers,
        spec.storages,
        spec.supers,
        spec.replication,
        is_durable=file.data_dir is not None,
        min_replicas=spec.min_replicas or UNSET,
    )


def resolved(proposed: FoundingSettings, stored: FoundingSettings | None = None) -> FoundingSettings:
    """Fill in an unset ``min_replicas``: the stored value holds until ``replication`` changes."""
    if proposed.min_replicas != UNSET:
        return proposed
    if stored is not None and stored.replication == proposed.replication:
        return replace(proposed, min_replicas=stored.min_replicas)
    return replace(proposed, min_replicas=default_min_replicas(proposed.replication))


def record_of(file: ClusterFile, entry: NodeEntry) -> NodeRecord:
    labels = dict(file.spec.labels.get(entry.node, {}))
    return NodeRecord(entry.role, entry.node, (entry.host, entry.port), labels)


def founding_genesis(file: ClusterFile) -> Genesis:
    """Return the genesis of a new cluster without a data directory."""
    founders = tuple(replace(record_of(file, x), incarnation=1) for x in file.entries if x.is_founding)
    roster, names = Roster(resolved(settings_of(file)), founders), InitialProcesses.of(file.spec)
    config = Components.of(file.spec).make_config(file.spec, names.storages, names.supers, _hosts(roster))
    return Genesis(roster, config.encode())


def renewed(old: Roster, present: Iterable[NodeRecord], start: str) -> Roster:
    """Return the roster of the next start, in which only the present nodes are members and none has run."""
    roster, claims = old, {each.node: each for each in present}
    for each in old.nodes:
        if each.node not in claims:
            standing = "absent" if each.standing == "member" else each.standing
            roster = roster.changed(replace(each.revoked(), standing=standing))
    for each in claims.values():
        roster = roster.granted(each.revoked(), 0)
    for role in ("router", "storage", "super"):
        if not _members(roster, role):
            raise SpecError(f"no node of [{role}s] is left; start one, on any host")
    return replace(roster, start=start, epoch=old.epoch + 1, version=0)


def resumed_genesis(
    spec: ClusterSpec,
    roster: Roster,
    state: State,
    position: int,
    last_routers: Collection[str] = (),
    spared: Collection[str] = (),
    level: int = LEVEL,
    *,
    is_min_replicas_unset: bool = False,
) -> Genesis:
    """Return the genesis of a cluster that continues from a state, given its `renewed` roster.

    The nodes of `last_routers` stay in the router group. Standbys take the places of absent nodes.
    The `spared` storage nodes begin as failed members, unless they have a last replica. So do absent nodes
    on which a routing plug-in has placed tables, since those cannot move. If ``min_replicas`` is unset
    and the roster has the default, it follows the number of replicas, which a move may have changed.
    """
    settings, routers, storages = roster.settings, _members(roster, "router"), _members(roster, "storage")
    lost = _absent_holders(roster, state)
    storages = sorted((*storages, *lost), key=lambda each: name_order(each.node)) if lost else storages
    routers = [each for each in routers if each.node not in spared]
    supers = [each for each in _members(roster, "super") if each.node not in spared]
    routers.sort(key=lambda each: each.node not in last_routers)
    names = InitialProcesses(
        tuple(routers[: max(settings.routers, len(last_routers))]),
        tuple(storages[: settings.storages]),
        tuple(supers[: settings.supers]),
    )
    is_default = is_min_replicas_unset and settings.min_replicas == default_min_replicas(settings.replication)
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # `crescando doctor` reports an even number of routers.
        spec = dataclasses.replace(
            spec,
            storages=settings.storages,
            replication=settings.replication,
            min_replicas=None if is_default else settings.min_replicas,
            labels={each.node: each.labels for each in roster.nodes if each.labels},
        )
    assembly = resume_assembly(spec, state, position, [each.node for each in storages], names, _hosts(roster))
    config = assembly.config
    assert isinstance(config, Rubberband | TableConfig)  # No other Config can be restored.
    config = config.at_level(level)
    for process in sorted(each for each in config.storages if each.node in spared or each in lost):
        config = config.apply(Message(process, 1, MessageKind.CONFIG, -1, (), 0, encode_message(Depart())))
    initial = {each.node for each in (*names.routers, *config.members())}
    nodes = tuple(replace(each, incarnation=1) if each.node in initial else each for each in roster.nodes)
    return Genesis(replace(roster, nodes=nodes), config.encode(), assembly.learned, tuple(sorted(spared)))


def _absent_holders(roster: Roster, state: State) -> list[ProcessId]:
    if state.routing is None:
        return []
    saved = msgspec.json.decode(state.routing_state, type=SavedState)
    holders = {node for table in state.tables if not table.view for node in saved.holders[table.id]}
    return [
        ProcessId(x.role, x.node, 1) for x in roster.nodes if x.node in holders and x.standing != "member"
    ]


def _members(roster: Roster, role: str) -> list[ProcessId]:
    return [ProcessId(role, x.node, 1) for x in roster.nodes if x.role == role and x.standing == "member"]


def _hosts(roster: Roster) -> dict[str, str]:
    return {each.node: each.address[0] for each in roster.nodes if each.role == "storage"}
