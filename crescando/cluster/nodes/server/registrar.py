"""A router's part in the roster: it stores what it learns and, as the leader, proposes changes."""

from typing import Any

from msgspec.structs import replace

from crescando.cluster.nodes.neighbours import Neighbours
from crescando.cluster.nodes.recovery.genesis import Genesis
from crescando.composition.durability.catalog import directory_of, state_of
from crescando.consensus.base import Reconfiguration
from crescando.consensus.plugin import refusal
from crescando.levels import level_of, node_refusal
from crescando.process import Output
from crescando.roles.protocol.discovery import NO_LEADER, Enrol, Layout, RemoveNode
from crescando.routing.base import Refusal
from crescando.routing.ecast.messages import InstanceBatch
from crescando.routing.ecast.mseq import LearnedBatch, MessageRun
from crescando.routing.ecast.router import Router
from crescando.routing.ecast.snapshot import RouterSnapshot
from crescando.routing.membership import KEPT_MIN
from crescando.routing.probation import Probations
from crescando.routing.roster import Roster
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig
from crescando.types import FULL_RING, MessageKind, ProcessId


class Registrar(Router[StoreConfig]):
    """The router of a node.

    With ``data_dir``, it stores each new roster and `Layout` before the output of that turn leaves the
    process. No write is therefore acknowledged under a layout of which no router has a record.
    """

    def __init__(
        self, me: ProcessId, *, neighbours: Neighbours, genesis: Genesis, probation_s: float, **arguments: Any
    ) -> None:
        super().__init__(me, **arguments)
        self.mseq.roster = genesis.roster
        self._neighbours = neighbours
        self._n_initial = len(genesis.initial("router"))  # The group with which the cluster has started.
        self._seen_config: StoreConfig | None = None
        self._seen_roster: Roster | None = None
        self._seen_group = -1
        self._owners: object = None
        self._written = self.broadcast.learned  # The last instance that may have changed rows or tables.
        self._quiet_after: int | None = (
            None  # `_written` of the stored layout, until a write has followed it.
        )
        self._min_replicas: int | None = None
        self._has_moved = False
        self._is_degraded = _is_degraded(self.mseq.config)
        self._probations = Probations(probation_s)
        self._now_s = 0.0

    def _on_learned(self, instance: int, batch: InstanceBatch) -> LearnedBatch[StoreConfig]:
        before = self.mseq.config
        learned = super()._on_learned(instance, batch)
        config = self.mseq.config
        has_writes = any(MessageKind.WRITE in each.kind.tolist() for each in batch.submissions)
        if config is not before:
            self._on_config(before, config)
        if has_writes and self._is_degraded:  # Otherwise a follower need not route them.
            has_writes = any(map(_has_accepted_write, learned.runs))
        if has_writes or (
            config is not before and (config.catalog, config.loads) != (before.catalog, before.loads)
        ):
            self._on_written(instance)
        return learned

    def _on_config(self, before: StoreConfig, config: StoreConfig) -> None:
        if not isinstance(before, Rubberband) or not isinstance(config, Rubberband):
            return
        is_same_ring = before.ring == config.ring
        if is_same_ring and (before.storages, before.min_replicas) == (config.storages, config.min_replicas):
            return
        # The receiver of a move confirms writes in the place of an owner that fails meanwhile.
        has_lost_member = bool(before.changes and before.storages - config.storages)
        has_moved = self._has_moved or has_lost_member or _placement(before) != _placement(config)
        self._is_degraded = _is_degraded(config)
        self._has_moved = has_moved and self._is_degraded

    def _install(self, instance: int, snapshot: RouterSnapshot) -> None:
        super()._install(instance, snapshot)
        self._on_written(snapshot.written)
        self._has_moved, self._is_degraded = snapshot.has_moved, _is_degraded(self.mseq.config)

    def _snapshot(self) -> RouterSnapshot:
        return replace(super()._snapshot(), written=self._written, has_moved=self._has_moved)

    def _on_written(self, instance: int) -> None:
        self._written = instance
        if self._quiet_after is not None:
            self._seen_config = None

    def flush(self, now_s: float) -> Output:
        output, mseq, group = super().flush(now_s), self.log.mseq, self.broadcast.membership.number
        is_same = mseq.config is self._seen_config and mseq.roster is self._seen_roster
        if not is_same or group != self._seen_group:
            self._seen_config, self._seen_roster, self._seen_group = mseq.config, mseq.roster, group
            self._neighbours.learn(mseq.roster, self._new_layout())
            for process, cause in mseq.config.membership.dismissals:
                if cause != "rows" and not self._probations.has_begun(process):
                    self._probations.begin(process, now_s)
        self._now_s = now_s
        return output

    def _new_layout(self) -> Layout | None:
        """Return the layout if it must be stored: when it has changed, and at the first write after that."""
        config, group, roster = self.mseq.config, self.broadcast.membership, self._neighbours.roster
        if roster is None or not roster.settings.is_durable:
            return None
        n_disks = config.min_replicas if isinstance(config, Rubberband) else 1
        owners = config.storages, getattr(config, "ring", None), group.number, n_disks
        if owners == self._owners and self._quiet_after in (None, self._written):
            return None
        self._quiet_after = None if owners == self._owners else self._written
        # A higher setting holds for the earlier writes only once they have been copied.
        if self._is_degraded:
            n_disks = min(n_disks, self._min_replicas or 1)
        self._owners, self._min_replicas, state = owners, n_disks, state_of(config)
        routers = tuple(dict.fromkeys(each.node for each in group.members))
        return Layout(
            self.mseq.position,
            state.members,
            state.ring,
            state.replication,
            routers,
            group.number,
            n_disks,
            self._written,
            self._has_moved,
            tuple(sorted(directory_of(x) for x, cause in config.membership.dismissals if cause == "rows")),
        )

    def _probation_s(self, node: str) -> float:
        """Return how long a node must still stay away. A slow one is better than none."""
        config = self.mseq.config
        n_needed = max(KEPT_MIN, config.membership.min_replicas)
        is_short = any(len(each.owners) < min(n_needed, each.replication) for each in config.replica_sets())
        if is_short or config.pending or config.membership.dismissal_of(node) is None:
            return 0.0
        return self._probations.remaining_s(node, self._now_s)

    def missing_voter(self, node: str) -> ProcessId | None:
        """Return a node's router if it should join a group that had to start with too few members."""
        roster, members = self._neighbours.roster, self.broadcast.membership.members
        if roster is None or max(self._n_initial, len(members)) >= roster.settings.routers:
            return None
        held = roster.get(node)
        if held is None or held.role != "router" or refusal(self.broadcast, Reconfiguration):
            return None
        # An administrator may have removed a former member on purpose.
        is_new = all(each.node != node for each in (*members, *self.broadcast.peers, *self.broadcast.former))
        return held.process if is_new and held.standing == "member" and held.incarnation else None

    def request(self, request: Enrol | RemoveNode) -> str:
        """Propose a change, or return why not. The requester repeats this until the roster has changed."""
        roster = self._neighbours.roster
        if roster is None or not self.broadcast.is_leader:
            return NO_LEADER
        return self._enrol(roster, request) if isinstance(request, Enrol) else self._remove(roster, request)

    def _enrol(self, roster: Roster, request: Enrol) -> str:
        claimed = request.applicant.record
        held = roster.get(claimed.node)
        if held is not None and held.token == claimed.token:
            return ""
        if reason := node_refusal(claimed.node, claimed.level, level_of(self.mseq.config)):
            return reason
        # A delayed request must not supersede its sender's successor.
        if (request.start, request.incarnation) != (roster.start, roster.next_incarnation(claimed.node)):
            return f"another {claimed.node} has just joined"
        if reason := roster.refusal(request.applicant):
            return reason
        is_same_host = held is not None and held.address == claimed.address
        if is_same_host and (remaining_s := self._probation_s(claimed.node)):
            return f"it was too slow, and may join again in {remaining_s:.0f} s"
        is_member = any(each.node == claimed.node for each in self.mseq.config.storages)
        if held is not None and held.address != claimed.address and is_member:
            return (
                f"{held.node} at {held.location} has not been expelled; if this lasts, it has the last "
                "replica of some rows or the supervisors are down; see: crescando status"
            )
        granted = roster.granted(claimed, request.incarnation)
        # Replicas that restart together may miss each other. The last one stays out, and begins a recovery.
        groups = [each.owners for each in self.mseq.config.replica_sets() if each.owners]
        if roster.settings.is_durable and any(all(map(granted.has_successor, each)) for each in groups):
            return "every replica of a key range has restarted"
        self.propose_roster(granted)
        return ""

    def _remove(self, roster: Roster, request: RemoveNode) -> str:
        node, config = request.node, self.mseq.config
        if (held := roster.get(node)) is None:
            return f"the cluster has no node {node!r}"
        active = (*config.storages, *config.supers, *config.holders((FULL_RING,)))
        if any(each.node == node for each in (*active, *self.broadcast.membership.members)):
            return f"{node} still takes part in the cluster"
        if held.standing not in (request.standing, "removed"):
            self.propose_roster(roster.changed(replace(held, standing=request.standing)))
        return ""


def _is_degraded(config: StoreConfig) -> bool:
    """Return whether some key range has too few replicas for a write."""
    if not isinstance(config, Rubberband):
        return False
    return any(len(each.owners) < config.min_replicas for each in config.replica_sets())


def _placement(config: Rubberband) -> object:
    """Return what determines the nodes of each key range. The repair of a node does not change it."""
    return config.ring.ids, [each.node for each in config.ring.processes], config.ring.replication


def _has_accepted_write(run: MessageRun[StoreConfig]) -> bool:
    groups = run.routes.group[run.submission.kind[run.start : run.stop] == MessageKind.WRITE]
    return any(not isinstance(run.routes.routes[each], Refusal) for each in set(groups.tolist()))
