"""A router's part in the roster: it stores what it learns and, as the leader, proposes changes."""

from __future__ import annotations

from typing import Any

from msgspec.structs import replace

from crescando.consensus.base import Reconfiguration
from crescando.consensus.plugin import refusal
from crescando.durability.catalog import state_of
from crescando.nodes.neighbours import Neighbours
from crescando.process import Output
from crescando.protocol.discovery import NO_LEADER, Enrol, Layout, RemoveNode
from crescando.routing.ecast.router import Router
from crescando.routing.roster import Roster
from crescando.routing.store import StoreConfig
from crescando.types import FULL_RING, ProcessId


class Registrar(Router[StoreConfig]):
    """The router of a node.

    With ``data_dir``, it stores each new roster and `Layout` before the output of that turn leaves the
    process. No write is therefore acknowledged under a layout of which no router has a record.
    """

    def __init__(self, me: ProcessId, *, neighbours: Neighbours, n_initial: int, **arguments: Any) -> None:
        super().__init__(me, **arguments)
        self._neighbours = neighbours
        self._n_initial = n_initial  # The size of the group with which the cluster has started.
        self._seen_config: StoreConfig | None = None
        self._seen_roster: Roster | None = None
        self._seen_group = -1
        self._owners: object = None

    def flush(self, now_s: float) -> Output:
        output, mseq, group = super().flush(now_s), self.log.mseq, self.broadcast.membership.number
        is_same = mseq.config is self._seen_config and mseq.roster is self._seen_roster
        if not is_same or group != self._seen_group:
            self._seen_config, self._seen_roster, self._seen_group = mseq.config, mseq.roster, group
            self._neighbours.learn(mseq.roster or self._neighbours.roster, self._new_layout())
        return output

    def _new_layout(self) -> Layout | None:
        """Return the layout if it has changed and must be stored."""
        config, group, roster = self.mseq.config, self.broadcast.membership, self._neighbours.roster
        owners = config.storages, getattr(config, "ring", None), group.number
        if owners == self._owners or roster is None or not roster.settings.is_durable:
            return None
        self._owners, state = owners, state_of(config)
        routers = tuple(dict.fromkeys(each.node for each in group.members))
        return Layout(self.mseq.position, state.members, state.ring, state.replication, routers, group.number)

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
        # A delayed request must not supersede its sender's successor.
        if (request.start, request.incarnation) != (roster.start, roster.next_incarnation(claimed.node)):
            return f"another {claimed.node} has just joined"
        if reason := roster.refusal(request.applicant):
            return reason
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
