"""Prometheus metrics, derived on each scrape from the counters that processes already keep."""

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from crescando.cluster.administration.status import changes_of, replication_of
from crescando.cluster.administration.verification import verification_of
from crescando.roles.protocol.discovery import NodeState, NodeStatus, ProcessState
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import decode_config, user_tables
from crescando.types import FULL_RING

if TYPE_CHECKING:
    from prometheus_client import Metric

# Source value: (metric name, help). Names that end in _total are counters, the others gauges.
_PER_PROCESS = {
    "up": ("up", "Whether the process is running."),
    "incarnation": ("incarnation", "Incarnation of the process; increases when it rejoins."),
    "has_leader": ("has_leader", "Whether the process knows a lead router."),
    "position": ("position", "Last log position learned or delivered."),
    "leads": ("router_is_leader", "Whether this router is the leader."),
    "learned_instances": ("router_instances_total", "Consensus instances learned."),
    "pending": ("router_pending", "Submissions waiting to be ordered."),
    "unstable_bytes": ("router_unstable_bytes", "Size of the ordered messages awaiting acknowledgement."),
    "operations": ("operations_total", "Operations executed by this replica."),
    "queued": ("queued_operations", "Operations waiting for a scan cycle."),
    "cycles": ("scan_cycles_total", "Scan cycles executed."),
    "cycle_s": ("scan_seconds_total", "Elapsed time spent in scan cycles."),
    "longest_cycle_s": ("longest_cycle_seconds", "The longest cycle of operations or maintenance."),
    "lookups": ("direct_lookups_total", "Queries answered by key, without the log."),
    "lookup_s": ("direct_lookup_seconds_total", "Elapsed time of the direct lookups."),
    "direct_queries": ("direct_queries_total", "Queries answered by programs, without the log."),
    "direct_s": ("direct_query_seconds_total", "Elapsed time of the direct queries' reads, with waits."),
    "program_reads": ("program_reads_total", "Reads answered by programs, from the log or not."),
    "program_declines": ("program_declines_total", "Programs that ended without a result."),
    "shared_reads": ("shared_reads_total", "Reads that one scan answered together with others."),
    "rows_scanned": ("scanned_rows_total", "Rows scanned."),
    "rows_reused": ("reused_rows_total", "Rows that kept results have covered in place of a scan."),
    "reusing_reads": ("reusing_reads_total", "Reads that have used kept results."),
    "kept_bytes": ("kept_result_bytes", "Memory held by kept results."),
    "indexes": ("indexes", "Indexes that this replica keeps."),
    "index_bytes": ("index_bytes", "Memory held by them."),
    "index_builds": ("index_builds_total", "Builds of an index for one segment."),
    "index_lookups": ("index_lookups_total", "Searches that indexes have served."),
    "compactions": ("compactions_total", "Compactions of the existing tables."),
    "rows": ("rows", "Rows held by this replica."),
    "staged_rows": ("staged_rows", "Rows of unpublished bulk loads."),
    "bytes": ("data_bytes", "Memory held by tables and their snapshots."),
    "memory_bytes": ("memory_used_bytes", "Memory that counts towards the limit."),
    "memory_limit": ("memory_limit_bytes", "Memory limit of the storage process."),
    "is_full": ("memory_full", "Whether memory backpressure is active."),
    "query_bytes": ("query_memory_bytes", "Memory that the queries of the OS process have reserved."),
    "unsent_bytes": ("unsent_result_bytes", "Large results that the server is sending."),
    "waiting_queries": ("queries_waiting_for_memory", "Queries that wait for memory."),
    "memory_waits": ("query_memory_waits_total", "Times that a query has had to wait for memory."),
    "memory_refusals": ("query_memory_refusals_total", "Reservations of queries that were refused."),
    "pins": ("pins", "Open pins."),
    "pinned_bytes": ("pinned_bytes", "Memory retained only for pins."),
    "backup_age_s": ("backup_age_seconds", "Age of the last backup since this process started."),
    "commits": ("commits_total", "Transactions committed by this replica."),
    "aborts": ("aborts_total", "Transactions aborted by this replica."),
    "feeds": ("feeds", "Sessions that follow a table, counted per table."),
    "feed_lag": ("feed_lag", "Row changes that the slowest following session has not fetched."),
    "watched": ("supervised_processes", "Processes that this supervisor monitors."),
    "silent": ("unresponsive_processes", "Monitored processes that are not responding."),
    "suspicions": ("suspicions_total", "Suspicions raised by this supervisor."),
}


class Family(NamedTuple):
    """A metric of a service: its name without the prefix, and its values by those of its labels."""

    name: str
    description: str
    labels: tuple[str, ...]
    values: Mapping[tuple[str, ...], float]


def exposition(
    described: NodeStatus, accept: str, families: Sequence[Family] = (), worker_pids: Sequence[int] = ()
) -> tuple[str, bytes]:
    """Return the content type and body of a scrape, in the format that the Accept header selects."""
    from prometheus_client import CollectorRegistry
    from prometheus_client.exposition import choose_encoder

    # The global registry belongs to the application that embeds the store.
    registry = CollectorRegistry()
    registry.register(_MetricsCollector(described, families))
    registry.register(_ProcessTotals(worker_pids))
    encode, content_type = choose_encoder(accept)
    return content_type, encode(registry)


@dataclass(eq=False)
class _ProcessTotals:
    """Collects the standard ``process_*`` metrics, as sums over this process and its workers."""

    worker_pids: Sequence[int]

    def collect(self) -> Iterator[Metric]:
        from prometheus_client import ProcessCollector

        added: dict[str, float] = {}
        if self.worker_pids:
            # The time of replaced workers remains in the counter, which must never decrease.
            times = os.times()
            added["process_cpu_seconds"] = times.children_user + times.children_system
        for pid in self.worker_pids:
            for family in ProcessCollector(pid=partial(int, pid), registry=None).collect():
                added[family.name] = added.get(family.name, 0) + family.samples[0].value
        added.pop("process_start_time_seconds", None)
        for family in ProcessCollector(registry=None).collect():
            family.samples = [x._replace(value=x.value + added.get(family.name, 0)) for x in family.samples]
            yield family


@dataclass(eq=False)
class _MetricsCollector:
    described: NodeStatus
    families: Sequence[Family]

    def collect(self) -> Iterator[Metric]:
        from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, InfoMetricFamily

        described = self.described
        yield InfoMetricFamily("crescando_build", "Version of crescando.", {"version": described.version})
        processes = {(host.process.role, host.process.node): _values(host) for host in described.hosts}
        own = (
            Family(
                *named, ("role", "node"), {x: values[key] for x, values in processes.items() if key in values}
            )
            for key, named in _PER_PROCESS.items()
        )
        families = (*own, *_node_families(described), *_version_families(described), *self.families)
        for name, description, labels, values in families:
            kind = CounterMetricFamily if name.endswith("_total") else GaugeMetricFamily
            family = kind(f"crescando_{name}", description, labels=labels)
            for each in values.items():
                family.add_metric(*each)
            if family.samples:
                yield family
        # The configuration of a standby or a partitioned follower is stale.
        if any(host.counters.get("leads") for host in described.hosts):
            for name, description, value in _cluster_values(described):
                yield GaugeMetricFamily(f"crescando_cluster_{name}", description, value)


def _node_families(described: NodeStatus) -> Iterator[Family]:
    """Yield the metrics of a node as a whole; an embedded store has none."""
    if described.record is None:
        return
    node, vitals = described.record.node, described.vitals
    yield Family(
        "node_state",
        "Whether the node is in a state.",
        ("node", "state"),
        {(node, each.value): each is described.state for each in NodeState},
    )
    yield Family(
        "link_failing",
        "Peers that the node cannot connect to.",
        ("node", "peer"),
        {(node, peer): 1 for peer in vitals.unreachable},
    )
    for name, description, value in (
        (
            "certificate_expiry_timestamp_seconds",
            "When its certificate expires.",
            vitals.certificate_expires_s,
        ),
        ("disk_failing", "Whether it stays out because its disk cannot be written.", bool(vitals.disk_fault)),
        ("disk_free_bytes", "Free space for its data directory.", vitals.disk_free_bytes),
        ("disk_size_bytes", "Size of that file system.", vitals.disk_total_bytes),
        ("disk_append_seconds", "Time that an append to its log currently takes.", vitals.append_s),
    ):
        yield Family(name, description, ("node",), {} if value is None else {(node,): value})
    if any(host.counters.get("leads") for host in described.hosts):
        members = decode_config(described.config).membership
        nodes = {each.node for each in described.places}
        faulty = [*members.slow().items(), *(x for x in members.dismissals if x.process.node in nodes)]
        yield Family(
            "cluster_faulty_node",
            "Nodes that are slow or had wrong rows.",
            ("node", "cause"),
            {(process.node, cause): 1 for process, cause in faulty},
        )


def _version_families(described: NodeStatus) -> Iterator[Family]:
    """Yield a router's view of an upgrade. Each reports it, since the leader may run the earlier release."""
    if not described.config or not any(host.is_ready for host in described.hosts):
        return
    sessions: dict[tuple[str, ...], float] = {(x.name, x.version): x.sessions for x in described.clients}
    yield Family(
        "client_sessions", "Sessions that are connected to this router.", ("client", "version"), sessions
    )
    yield Family(
        "level", "The cluster's level, which a finalized upgrade raises.", (), {(): described.cluster_level}
    )
    is_pending = described.cluster_level < described.level
    yield Family("upgrade_pending", "Whether the upgrade to this version is not final.", (), {(): is_pending})


def _values(host: ProcessState) -> dict[str, float]:
    values: dict[str, float] = {
        **host.counters,
        "up": host.is_running,
        "incarnation": host.process.incarnation,
        "has_leader": host.lead is not None,
        "position": host.position,
    }
    for name in ("cycle", "longest_cycle", "lookup", "direct"):
        if f"{name}_us" in values:
            values[f"{name}_s"] = values[f"{name}_us"] / 1e6
    if backup_time := values.get("backup_time"):
        values["backup_age_s"] = max(time.time() - backup_time, 0)
    # A negative position means that there is none yet.
    return {key: value for key, value in values.items() if value >= 0}


def _cluster_values(described: NodeStatus) -> Iterator[tuple[str, str, int]]:
    config = decode_config(described.config)
    sets, changes = config.replica_sets(), changes_of(config)
    replicas = [len(set(each.owners) - config.pending) for each in sets]
    n_short = sum(n < each.replication for n, each in zip(replicas, sets, strict=True))
    owners = config.holders((FULL_RING,))
    yield "routers", "Members of the router group.", len(described.routers)
    yield "supervisors", "Member supervisors.", len(config.supers)
    yield "storages", "Storage processes on the ring.", len(owners)
    yield "failed_storages", "Failed storage processes that are not yet replaced.", len(config.failed)
    yield "standby_storages", "Storage processes on standby.", len(config.standbys)
    yield "clients", "Member clients.", len(config.membership.clients)
    yield "tables", "Tables.", len(user_tables(config))
    yield "replication_factor", "Configured replicas of each row.", replication_of(config)
    if replicas:
        yield "min_replicas", "Live replicas of the least replicated key range.", min(replicas)
    yield "ranges", "Key ranges.", len(replicas)
    yield "under_replicated_ranges", "Key ranges with fewer live replicas than configured.", n_short
    yield "unavailable_ranges", "Key ranges without a live replica.", replicas.count(0)
    n_differing = len({each.table for each in verification_of(config).differences if not each.is_decided})
    yield "differing_tables", "Tables whose replicas differ without a majority.", n_differing
    if isinstance(config, Rubberband):
        yield (
            "single_host_partitions",
            "Partitions with all replicas on one of several hosts.",
            config.crowding().n_confined,
        )
    yield "moves", "Ring changes in progress.", len(changes)
    yield "move_transfers", "Transfers of the changes in progress.", sum(len(x.copies) for x in changes)
    yield "move_transfers_done", "Completed transfers of those changes.", sum(len(x.ready) for x in changes)
