"""Restart the nodes or hosts of a cluster one at a time, each only while the cluster can tolerate its loss.

Storage nodes go first, then supervisors and routers, the leader last. After each restart the cluster must
become healthy again, or the run stops. `tools.cli.restart` supplies the means of restarting a node.
"""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

from crescando.cluster.administration.status import changes_of
from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry
from crescando.cluster.nodes.monitor.health import Health
from crescando.cluster.nodes.monitor.readiness import ROUTERS_MIN
from crescando.errors import DeadlineError, PluginError, SpecError
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import unsupported
from crescando.types import ProcessId

POLL_S = 0.25

SETTLE_S = 10.0
"""Wait before refusing an unhealthy cluster, which may only be electing a leader."""

_ORDER = ("storage", "super", "router")


def cluster_readiness(health: Health) -> str:
    """Return why the cluster is not healthy with every node ready, or an empty string."""
    for node in health.nodes:
        if node.fault:
            return f"{node.entry.node} {node.fault}"
    for node in health.nodes:
        if node.described is not None and node.described.readiness:
            return f"{node.entry.node} is not ready ({node.state}): {node.described.readiness}"
    if not health.is_healthy or health.config is None:
        return health.problems[0].message if health.problems else "the cluster is unhealthy"
    return "a ring change is in progress" if changes_of(health.config) else ""


def wait_for(
    fetch_health: Callable[[], Health],
    timeout_s: float,
    obstacle: Callable[[Health], str] = cluster_readiness,
) -> tuple[Health, str]:
    """Poll until there is no obstacle or the timeout expires; return the last state and its obstacle."""
    deadline_s = time.monotonic() + timeout_s
    while True:
        health = fetch_health()
        reason = obstacle(health)
        if not reason or time.monotonic() >= deadline_s:
            return health, reason
        time.sleep(POLL_S)


@dataclass(frozen=True, slots=True)
class RollingRestart:
    """A rolling restart.

    Parameters
    ----------
    file : ClusterFile
    fetch_health : callable
        Polls every node.
    restart : callable
        Causes a node to stop and start again; need not wait for either.
    replace : callable
        Moves a ring position to a standby and waits for the move.
    report : callable
        Receives the new process of each node once the cluster is ready again.
    timeout_s : float
        Limit for each wait.
    by_host : bool
        Whether `restart` restarts all nodes on the host of its argument.
    version : str
        Unless empty, the version that a node must run after its restart.
    """

    file: ClusterFile
    fetch_health: Callable[[], Health]
    restart: Callable[[NodeEntry], object]
    replace: Callable[[ProcessId], object]
    report: Callable[[ProcessId], object]
    timeout_s: float
    by_host: bool = False
    version: str = ""

    def run(self, entries: Sequence[NodeEntry] = ()) -> None:
        """Restart the given nodes, or all running ones.

        Raises
        ------
        SpecError
            If a restart could lose data or stop the cluster.
        DeadlineError
            If a node does not become ready in time.
        """
        health, reason = wait_for(self.fetch_health, min(SETTLE_S, self.timeout_s))
        if reason:
            raise SpecError(f"refusing to restart: {reason}; retry when 'crescando status --wait' succeeds")
        if health.roster is not None and (conflict := self.file.durability_conflict(health.roster)):
            raise SpecError(f"refusing to restart: {conflict}")
        # The leader goes last, so that there is only one election.
        lead = health.lead.node if health.lead else ""
        selected = sorted(entries or _processes(health), key=lambda entry: _ORDER.index(entry.role))
        groups = dict.fromkeys(self._group_of(entry, health) for entry in selected)
        remaining = sorted(groups, key=lambda group: any(entry.node == lead for entry in group))
        while remaining:
            for group in remaining:
                for entry in group:
                    self._check(entry, health)
                if self.by_host:
                    _check_host(group, health)
            group, before = remaining.pop(0), health
            try:
                health = self._restart(group, health)
            except DeadlineError as error:
                rest = " ".join(each.node for later in remaining for each in later) or "none"
                name = group[0].host if self.by_host else group[0].node
                raise DeadlineError(
                    f"the rolling restart stopped at {name}: {error}; nodes remaining: {rest}"
                ) from error
            if self.version:
                self._check_version(group, health)
                self._check_routers_stayed(group, before, health)
            for entry in group:
                self.report(_processes(health)[entry])

    def _check_version(self, group: Sequence[NodeEntry], health: Health) -> None:
        for node in health.nodes:
            if node.entry in group and node.described and node.described.version != self.version:
                raise SpecError(
                    f"{node.entry.node} on {node.entry.host} has restarted, but runs crescando "
                    f"{node.described.version} instead of {self.version}; make its service, or the --exec "
                    "command, start that version"
                )

    def _check_routers_stayed(self, group: Sequence[NodeEntry], before: Health, after: Health) -> None:
        """Stop at a new router that ends by itself, as after diverging. A second would cost the majority."""
        earlier = _processes(before)
        for node in after.nodes:
            entry, is_new = node.entry, node.described is not None and node.described.version == self.version
            if entry.role != "router" or not is_new or node.host is None or entry not in earlier:
                continue
            if node.host.process.incarnation > earlier[entry].incarnation + (entry in group):
                raise SpecError(
                    f"the rolling restart stopped at {entry.host}: {entry.node} has ended unexpectedly on "
                    f"crescando {self.version}; read its log, and roll that host back if this repeats"
                )

    def _group_of(self, entry: NodeEntry, health: Health) -> tuple[NodeEntry, ...]:
        """Return the nodes that restart together with one."""
        running = _processes(health)
        if self.by_host and entry in running:
            return tuple(each for each in running if each.host == entry.host)
        return (entry,)

    def _check(self, entry: NodeEntry, health: Health) -> None:
        """Refuse a restart that would lose the router majority or the only replica of a range."""
        process, config = _processes(health).get(entry), health.config
        assert config is not None
        routers = _member_routers(health)
        if process is None:
            raise SpecError(f"{entry.node} is not running; start it with: crescando up --node {entry.node}")
        for node in health.nodes:
            if node.entry == entry and node.described is not None and node.described.change_refusal:
                raise PluginError(f"refusing to restart {entry.node}: {node.described.change_refusal}")
        if process in routers and len(routers) < ROUTERS_MIN:
            problem = f"the routers would lose their majority; run at least {ROUTERS_MIN} routers"
        elif not config.owned_arcs(process):
            return
        elif not isinstance(config, Rubberband):
            raise unsupported(config, f"the healing needed to restart {entry.node}")
        elif config.ring.replication == 1 and not config.standbys_for(process):
            problem = "it holds the only copy of its rows; add a standby storage node"
        else:
            return
        instead = "stop and start the whole cluster" if self.file.data_dir else "use backup and restore"
        raise SpecError(f"refusing to restart {entry.node}: {problem}, or {instead}")

    def _restart(self, group: Sequence[NodeEntry], health: Health) -> Health:
        """Move unreplicated rows away, restart, replace the old processes unless healing does, and wait."""
        before, config = _processes(health), health.config
        assert config is not None
        on_ring = [before[entry] for entry in group if config.owned_arcs(before[entry])]

        def not_restarted(now: Health) -> str:
            is_old = any(_processes(now).get(entry) in (None, before[entry]) for entry in group)
            return "it has not started again" if is_old else ""

        def not_replaceable(old: ProcessId, now: Health) -> str:
            is_vacant = now.config is not None and old in now.config.failed and now.config.standbys
            return not_restarted(now) or ("" if is_vacant else f"{old} cannot be replaced yet")

        while on_ring and isinstance(config, Rubberband) and config.ring.replication == 1:
            # Unlike a handover on SIGTERM, a move that fails here leaves the node running.
            self.replace(on_ring.pop())
            self._wait(cluster_readiness)
        self.restart(group[0])
        if self.file.spec.healing.action == "wait":
            for old in on_ring:
                self._wait(partial(not_replaceable, old))
                self.replace(old)
        return self._wait(lambda now: not_restarted(now) or cluster_readiness(now))

    def _wait(self, obstacle: Callable[[Health], str]) -> Health:
        health, reason = wait_for(self.fetch_health, self.timeout_s, obstacle)
        if reason:
            raise DeadlineError(f"{reason} after {self.timeout_s:g} s")
        return health


def _check_host(group: Sequence[NodeEntry], health: Health) -> None:
    """Refuse to restart nodes together that the cluster can spare only one at a time."""
    config, routers = health.config, _member_routers(health)
    assert config is not None
    stopping = {_processes(health)[entry] for entry in group}
    if 2 * len(stopping.intersection(routers)) >= len(routers):
        problem = "the routers would lose their majority"
    elif len(stopping & config.storages) > 1 and any(
        stopping.issuperset(x.owners) for x in config.replica_sets()
    ):
        problem = "it holds every replica of some rows"
    else:
        return
    raise SpecError(f"refusing to restart {group[0].host}: {problem}; restart its nodes one at a time")


def host_dependence(entries: Sequence[NodeEntry], health: Health) -> str:
    """Return what the cluster would lose with those of some nodes that are running, or an empty string."""
    running = _processes(health)
    stopping = {process for entry, process in running.items() if entry in entries}
    staying = set(running.values()) - stopping
    for each in health.config.replica_sets() if health.config else ():
        if not stopping.isdisjoint(each.owners) and staying.isdisjoint(each.owners):
            return "some rows have no replica"
    leader = next((x.described for x in health.nodes if x.host and x.host.process == health.lead), None)
    routers = set(leader.routers if leader else ())
    if routers & stopping and 2 * len(routers & staying) <= len(routers):
        return "the routers lose their majority"
    return ""


def _member_routers(health: Health) -> list[ProcessId]:
    return [
        n.host.process for n in health.nodes if n.entry.role == "router" and n.host and not n.host.is_standby
    ]


def _processes(health: Health) -> dict[NodeEntry, ProcessId]:
    return {
        node.entry: node.host.process
        for node in health.nodes
        if node.host is not None and not node.is_removed
    }
