"""Whether a node has restored the redundancy that its restart removed, so that another may stop.

A member router needs a leader, no pending membership change, and the group's target size or `ROUTERS_MIN`
members. A standby router is ready if the group is full. Other processes must have joined, and former
incarnations must have left the Config; after a failure, a storage process also waits while it is needed as a
replacement or a range has one replica. The result backs ``/readyz`` and rolling restarts. The checks read
only the node's own state and take no locks, so any thread may call them.
"""

from typing import Any, cast

from crescando.cluster.administration.status import healing_obstacle
from crescando.cluster.nodes.monitor.inspection import is_standby_router, lead_of
from crescando.cluster.nodes.states import Condition
from crescando.consensus.membership import MembershipHistory
from crescando.consensus.multipaxos.replica import Replica
from crescando.process import ProcessCore
from crescando.roles.protocol.discovery import NodeState
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.ecast.router import Router
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig
from crescando.types import ProcessId

ROUTERS_MIN = 3
"""The smallest router group that survives the loss of a member."""

NO_LEADER = "cannot reach a majority of the routers"


def condition_of(core: ProcessCore) -> Condition:
    """Return the condition of a node whose process runs."""
    return Condition(_state_of(core), _readiness_of(core))


def _state_of(core: ProcessCore) -> NodeState:
    if isinstance(core, Router):
        if core.me in core.broadcast.membership.members:
            return NodeState.SERVING
        return NodeState.STANDBY if is_standby_router(core) else NodeState.CATCHING_UP
    assert isinstance(core, Storage | Supervisor)
    if not core.follower.is_joined:
        return NodeState.STARTING
    if isinstance(core, Supervisor) or core.config.owned_arcs(core.me):
        return NodeState.SERVING
    return NodeState.CATCHING_UP if core.config.wanted(core.me) else NodeState.STANDBY


def _readiness_of(core: ProcessCore) -> str:
    """Return why a running process is not ready, or an empty string."""
    if isinstance(core, Router):
        if not isinstance(getattr(core.broadcast, "memberships", None), MembershipHistory):
            # A consensus plug-in reports only its members and its leader.
            if core.me not in core.broadcast.membership.members:
                return "" if is_standby_router(core) else "joining the router group"
            return NO_LEADER if core.broadcast.leader is None else ""
        # The cast also covers wrappers that forward attributes to a Paxos `Replica`.
        return router_readiness(cast("Replica[Any]", core.broadcast))
    assert isinstance(core, Storage | Supervisor)
    if lead_of(core) is None:
        return NO_LEADER
    if not core.follower.is_joined:
        return "joining the cluster"
    return member_readiness(core.me, core.follower.config)


def router_readiness(replica: Replica[Any]) -> str:
    """Return why a router is not ready, or an empty string."""
    me, group = replica.me, replica.memberships
    members = group.newest.members
    for member in members:
        if member.node == me.node and member != me:
            return f"waiting to replace {member} in the router group"
    if me not in members:
        # A standby learns the target size from a follower; a group of one has no follower to wait for.
        is_known = replica.is_informed or len(members) == 1
        return "" if is_known and len(members) >= group.size else "joining the router group"
    if replica.leader is None:
        return NO_LEADER
    if not group.is_in_effect(replica.learned):
        return "the router group is changing"
    if len(members) < min(group.size, ROUTERS_MIN):
        return f"still serving, but the router group has only {len(members)} of {group.size} members"
    return ""


def member_readiness(me: ProcessId, config: StoreConfig) -> str:
    """Return why a storage process or supervisor is not ready, or an empty string."""
    peers = sorted(config.storages if me.role == "storage" else config.supers)
    newest = {process.node: process for process in peers}
    if me.role == "storage" and config.pending:
        return f"{min(config.pending)} holds a replica that a key range needs, and is not responding"
    for process in peers:
        if process != newest[process.node]:
            return f"waiting for the supervisors to expel {process}"
    if me.role != "storage" or not config.failed:
        return ""
    if not isinstance(config, Rubberband):
        is_needed = any(x.owners == (me,) and x.replication > 1 for x in config.replica_sets())
        return healing_obstacle(config) if is_needed or me in config.standbys else ""
    ring, failed = config.ring, ", ".join(map(str, sorted(config.failed)))
    if me not in ring.processes:
        if config.failed.isdisjoint(config.target.processes) or me in config.target.processes:
            return f"the rows of {failed} are being copied"
        return f"waiting for automatic repair or 'crescando replace' to replace {failed}"
    if any(
        len(config.storages.intersection(ring.owners(index))) == 1 for index in range(len(ring.key_ranges))
    ):
        return f"a key range has only one replica until the repair of {failed}"
    return ""
