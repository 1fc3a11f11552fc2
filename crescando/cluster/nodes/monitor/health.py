"""Cluster health for ``crescando status``, the dashboard and rolling restarts.

Every node is queried directly, so that problems are visible even when the routers have no majority.
"""

from collections.abc import Iterator, Mapping
from dataclasses import asdict, dataclass, replace
from typing import Any

from msgspec import structs

from crescando.cluster.administration.status import (
    changes_of,
    describe_data,
    healing_obstacle,
    replication_of,
)
from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry
from crescando.cluster.nodes.discovery import Connections, NodeReply, survey
from crescando.cluster.nodes.monitor.causes import Causes
from crescando.cluster.nodes.monitor.problems import Diagnosis, Problem
from crescando.cluster.nodes.monitor.versions import Versions
from crescando.composition.durability.set_aside import HINT, describe_set_aside
from crescando.errors import RemoteProtocolError
from crescando.roles.protocol.discovery import NodeState, NodeStatus, ProcessState
from crescando.routing.roster import Roster, newest
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig, decode_config, user_tables
from crescando.transport.credentials import FileCredentials
from crescando.transport.handshake import OTHER_PROTOCOL
from crescando.types import ProcessId


@dataclass(frozen=True, slots=True)
class NodeHealth:
    """The health of one node.

    Attributes
    ----------
    host : ProcessState or None
        The state of its process; None if that has not started or the node does not respond.
    fault : str
        Why it is unhealthy; empty otherwise.
    described : NodeStatus or None
        The node's full reply.
    skew_s : float
        A lower bound on how far its clock is ahead of this host's; negative if it is behind.
    is_removed : bool
        Whether it was removed from the cluster on request, so that its absence is not a fault.
    """

    entry: NodeEntry
    host: ProcessState | None
    fault: str
    described: NodeStatus | None = None
    skew_s: float = 0.0
    is_removed: bool = False

    @property
    def set_aside(self) -> tuple[str, ...]:
        """The paths, on the node's host, of stored files that recovery did not use."""
        return () if self.described is None else self.described.set_aside

    @property
    def state(self) -> NodeState | None:
        """Its place in the life cycle. A node that does not respond is out."""
        return NodeState.OUT if self.described is None else self.described.state


@dataclass(frozen=True, slots=True)
class Health:
    """The health of a cluster.

    Attributes
    ----------
    lead : ProcessId or None
        The leader according to most responding nodes.
    config : StoreConfig or None
        The newest Config that a router reported.
    problems : tuple of Problem
        Cluster-wide problems, the most severe first.
    min_replicas : int or None
        Responding replicas of the least replicated key range; None without a Config.
    """

    name: str
    nodes: tuple[NodeHealth, ...]
    lead: ProcessId | None
    config: StoreConfig | None
    problems: tuple[Problem, ...] = ()
    min_replicas: int | None = None
    warnings: tuple[Problem, ...] = ()

    @property
    def is_healthy(self) -> bool:
        """Whether every node is ready or removed, every range has all its replicas, and memory suffices."""
        return (
            all(not node.fault for node in self.nodes)
            and not self.problems
            and self.config is not None
            and not self.config.failed
            and all(len(each.owners) >= each.replication for each in self.config.replica_sets())
        )

    @property
    def roster(self) -> Roster | None:
        """The latest roster of the running nodes."""
        return newest(node.described.roster for node in self.nodes if node.described and node.host)

    @property
    def versions(self) -> Versions:
        return Versions.of({node.entry.node: node.described for node in self.nodes if node.described})

    def to_json(self) -> dict[str, Any]:
        config = self.config
        return {
            "cluster": self.name,
            "is_well": self.is_healthy,
            "problems": [asdict(problem) for problem in self.problems],
            "warnings": [asdict(warning) for warning in self.warnings],
            "replication": None if config is None else replication_of(config),
            "min_replicas": self.min_replicas,
            "lead_router": None if self.lead is None else str(self.lead),
            "versions": self.versions.to_json(),
            "nodes": [
                {
                    "node": node.entry.node,
                    "role": node.entry.role,
                    "address": node.entry.address,
                    "process": None if node.host is None else str(node.host.process),
                    "pid": None if node.described is None else node.described.pid,
                    "version": None if node.described is None else node.described.version,
                    "state": node.state,
                    "fault": node.fault,
                    "is_removed": node.is_removed,
                    "set_aside": list(node.set_aside),
                    "readiness": None if node.described is None else node.described.readiness,
                    "position": None if node.host is None else node.host.position,
                    "counters": {} if node.host is None else node.host.counters,
                }
                for node in self.nodes
            ],
            "failed": [] if config is None else [str(process) for process in sorted(config.failed)],
            "changes": 0 if config is None else len(changes_of(config)),
            "tables": [] if config is None else [table.name for table in user_tables(config)],
        }

    def __str__(self) -> str:
        return "\n".join(self._lines())

    def _lines(self) -> Iterator[str]:
        state = "healthy" if self.is_healthy else "unhealthy"
        yield f"cluster {self.name}: {state}; lead router: {self.lead or 'none'}"
        for problem in self.problems:
            yield f"  {problem.message}"
            yield f"    hint: {problem.hint}"
        for warning in self.warnings:
            yield f"  warning: {warning.message}"
            yield f"    hint: {warning.hint}"
        for node in self.nodes:
            if node.set_aside:
                yield f"  warning: on {node.entry.node}, {describe_set_aside(node.set_aside)}"
                yield f"    hint: {HINT}"
        for node in self.nodes:
            host = node.host
            name = f"{node.entry.role}/{node.entry.node}" if host is None else str(host.process)
            yield f"  {name:<26} {node.entry.address:<22} {self._state(node)}"
        for line in self.versions.lines():
            yield f"  {line}"
        config = self.config
        if isinstance(config, Rubberband):
            lost = ", ".join(str(process) for process in sorted(config.failed))
            ring = config.ring
            short = "" if ring.replication == ring.promised else f" of {ring.promised} configured"
            # The ring's replication factor still counts a failed process.
            suffix = f", fewer for ranges on {lost} (failed, not yet replaced)" if lost else ""
            if not lost and self.min_replicas is not None and self.min_replicas < ring.replication:
                suffix = ", fewer for the ranges reported above"
            yield f"  {ring.replication}{short} replicas of each row{suffix}"
            if config.changes:
                yield f"  ring changes in progress: {len(config.changes)}"
        elif config is not None:
            yield f"  {healing_obstacle(config) or config.plugin}"
            for each in config.replica_sets():
                yield f"  {describe_data([each])}: {', '.join(map(str, each.owners))}"

    def _state(self, node: NodeHealth) -> str:
        host = node.host
        if node.is_removed:
            return "removed"
        verdict = node.described.start_verdict if node.described else None
        if verdict and any(each.message.endswith(verdict[0]) for each in self.problems):
            return node.fault.removesuffix(f": {'; '.join(verdict)}")  # It is printed above.
        if node.fault or host is None:
            return node.fault
        rows = host.counters.get("rows")
        details = [f"position {host.position}"] if host.position >= 0 else []
        details += [f"{rows:,} rows"] if rows is not None else []
        if limit := host.counters.get("memory_limit"):
            details += [f"{host.counters['memory_bytes'] / 2**20:,.1f} of {limit / 2**20:,.1f} MiB"]
        pins = host.counters.get("pins")
        if pins:
            kept_bytes = host.counters.get("pinned_bytes", 0)
            details += [f"{pins:,} pins retaining {kept_bytes / 2**20:,.1f} MiB"]
        if node.state is not None:
            details += ["on standby" if node.state is NodeState.STANDBY else node.state]
        readiness = node.described.readiness if node.described else ""
        return ", ".join([f"not ready ({readiness})" if readiness else "ready", *details])


def fetch_health(
    file: ClusterFile, credentials: FileCredentials, connections: Connections | None = None
) -> Health:
    """Query every node of a cluster and assess the replies."""
    found = survey(file, credentials, connections)
    file, results = found.file, found.results
    config = _newest_config(results)
    retired = set(() if config is None else config.retired)
    inactive = [each.node for each in found.roster.nodes if each.standing != "member"] if found.roster else []
    retired.update(node for node in inactive if isinstance(results.get(node), str))
    entries = list(file.entries)
    if file.host and found.roster is not None:
        # A host's file is not updated, so it may list another host that never joined.
        known = {each.node for each in found.roster.nodes} | {each.node for each in file.launched}
        entries = [x for x in entries if x.node in known or isinstance(results[x.node], NodeReply)]
    nodes = tuple(_health_of(x, results[x.node], is_retired=x.node in retired) for x in entries)
    return _assess(file.name, nodes, config, is_durable=file.data_dir is not None)


def embedded_health(described: NodeStatus, *, is_durable: bool) -> Health:
    """Assess an embedded store as a cluster with one node for each process."""
    config = decode_config(described.config) if described.config else None
    routers = {router.node for router in described.routers}
    nodes = []
    for host in described.hosts:
        role, node, _ = host.process
        has_left = role == "router" and not host.is_running and node not in routers
        is_retired = config is not None and (has_left or node in config.retired)
        reply = NodeReply(structs.replace(described, hosts=(host,)), described.now_s, described.now_s)
        nodes.append(_health_of(NodeEntry(role, node, "", 0), reply, is_retired=is_retired))
    health = _assess("embedded store", tuple(nodes), config, is_durable=is_durable)
    # The hints name commands that need a cluster file.
    return replace(health, problems=tuple(replace(problem, hint="") for problem in health.problems))


def client_health(name: str, replies: Mapping[str, NodeStatus | None]) -> Health:
    """Assess a cluster without its file: the processes that respond, and the members that they name."""
    results = {node: NodeReply(x, x.now_s, x.now_s) for node, x in replies.items() if x is not None}
    config, now = _newest_config(results), [each.described for each in results.values()]
    members = [router for each in now if each.config for router in each.routers]
    members += [] if config is None else [*config.storages, *config.failed, *config.supers]
    found: dict[tuple[str, str], NodeReply | str] = {each[:2]: "no reply" for each in members}
    for each in now:
        for host in each.hosts:
            found[host.process[:2]] = NodeReply(structs.replace(each, hosts=(host,)), each.now_s, each.now_s)
    nodes = tuple(
        _health_of(
            NodeEntry(role, node, "", 0), reply, is_retired=config is not None and node in config.retired
        )
        for (role, node), reply in sorted(found.items())
    )
    # Only the file shows whether rows survive a restart, so none are reported as lost.
    health = _assess(name, nodes, config, is_durable=True)
    return replace(health, problems=tuple(replace(x, hint="run: crescando status") for x in health.problems))


def _assess(
    name: str, nodes: tuple[NodeHealth, ...], config: StoreConfig | None, *, is_durable: bool
) -> Health:
    replies = {node.entry.node: node.described for node in nodes if node.described}
    diagnosis = Diagnosis([node.entry for node in nodes], replies, config, is_durable=is_durable)
    causes = Causes({x.entry.node: x.entry.host for x in nodes if not x.is_removed}, replies, config)
    leads = [node.host.lead for node in nodes if node.host is not None and node.host.lead is not None]
    problems = (*diagnosis.problems(), *causes.faults())
    warnings = (*causes.warnings(), *Versions.of(replies).warnings())
    silent = [node for node in nodes if not (node.described or node.is_removed)]
    if not replies and any(OTHER_PROTOCOL in node.fault for node in silent):
        hint = "the nodes run another version of crescando; use theirs, or upgrade them"
        problems = tuple(replace(each, hint=hint) for each in problems)
    elif silent and not problems:
        message = f"not responding: {', '.join(node.entry.node for node in silent)}"
        hint = "kill a hung node, and its launcher restarts it; on a stopped host, run: crescando up -d"
        warnings += (Problem("node_silent", message, hint),)
    return Health(
        name=name,
        nodes=nodes,
        lead=max(set(leads), key=lambda lead: (leads.count(lead), lead), default=None),
        config=config,
        problems=problems,
        warnings=warnings,
        min_replicas=diagnosis.min_replicas(),
    )


def _health_of(entry: NodeEntry, reply: NodeReply | str, *, is_retired: bool) -> NodeHealth:
    if is_retired:
        return NodeHealth(entry, None, "", is_removed=True)
    if isinstance(reply, str):
        return NodeHealth(entry, None, f"is not responding: {reply}")
    described = reply.described
    host = described.hosts[-1] if described.hosts else None
    if host is None and described.state in (NodeState.RECOVERING, NodeState.OUT):
        fault = f"is {described.state}: {described.readiness}"
    elif host is None:
        fault = "is waiting for other nodes" + (f": {described.readiness}" if described.readiness else "")
    elif not host.is_running:
        fault = f"has stopped: {host.reason}"
    else:
        fault = "" if host.is_ready or host.is_standby else "cannot reach a lead router"
    # A difference within the round trip cannot be attributed to the clock.
    ahead_s = max(0.0, described.now_s - reply.received_s) - max(0.0, reply.sent_s - described.now_s)
    return NodeHealth(entry, host, fault, described, ahead_s)


def _newest_config(results: Mapping[str, NodeReply | str]) -> StoreConfig | None:
    found: tuple[int, bytes] = (-1, b"")
    for reply in results.values():
        if isinstance(reply, NodeReply) and reply.described.config:
            described = reply.described
            position = max(
                (host.position for host in described.hosts if host.process.role == "router"), default=-1
            )
            found = max(found, (position, described.config))
    try:
        return decode_config(found[1]) if found[1] else None
    except RemoteProtocolError:
        # The node runs another version, which `crescando doctor` reports.
        return None
