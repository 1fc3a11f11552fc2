"""Turn two consecutive `Health` samples into the dashboard's JSON document; None is an unknown figure."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from crescando.cluster.administration.plans import describe
from crescando.cluster.administration.status import changes_of
from crescando.cluster.nodes.monitor.health import Health, NodeHealth
from crescando.cluster.nodes.monitor.statements import being_prepared
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig, user_tables
from crescando.types import RING_MAX

_COUNTERS = (
    "operations",
    "cycles",
    "cycle_us",
    "commits",
    "aborts",
    "lookups",
    "lookup_us",
    "direct_queries",
    "direct_reads",
    "direct_us",
    "program_reads",
    "program_declines",
    "shared_reads",
    "rows_scanned",
    "rows_reused",
    "reusing_reads",
)
_GAUGES = ("rows", "queued", "memory_bytes", "memory_limit", "feeds", "feed_lag", "kept_bytes")


class Figure(NamedTuple):
    """A chart of a service. A duration is in microseconds."""

    title: str
    value: float | None
    unit: Literal["count", "rate", "bytes", "duration"]
    caption: str


class Service(NamedTuple):
    """What a program in front of the store, such as the PostgreSQL server, adds to the page."""

    figures: Sequence[Figure] = ()
    warnings: Sequence[str] = ()


def with_service(view: dict[str, Any], service: Service) -> dict[str, Any]:
    """Return the state of a cluster with that of a service."""
    return view | {
        "is_healthy": view["is_healthy"] and not service.warnings,
        "warnings": [{"message": each, "hint": ""} for each in service.warnings] + view["warnings"],
        "totals": view["totals"] | {each.title: each.value for each in service.figures},
        "service": [each._asdict() for each in service.figures],
    }


def view_of(health: Health, previous: Health | None) -> dict[str, Any]:
    """Return the state of a cluster, with rates since the previous sample."""
    config = health.config
    earlier = {node.entry: node for node in previous.nodes} if previous else {}
    values = [_values(node, earlier.get(node.entry)) for node in health.nodes]
    nodes: list[dict[str, Any]] = [
        {
            "name": node.entry.node,
            "role": node.entry.role,
            "state": _state(node, health),
            "version": None if node.described is None else node.described.version,
            "is_faulty": bool(node.fault) or _has_failed(node, config),
            **_figures([own]),
        }
        for node, own in zip(health.nodes, values, strict=True)
    ]
    versions = health.versions
    warnings = [{"message": x.message, "hint": x.hint} for x in (*health.problems, *versions.warnings())]
    if faulty := [f"{node['name']} ({node['state']})" for node in nodes if node["is_faulty"]]:
        warnings.append({"message": f"Faulty nodes: {', '.join(faulty)}", "hint": ""})
    ring = zip(config.ring.ids, config.ring.processes, strict=True) if isinstance(config, Rubberband) else ()
    return {
        "name": health.name,
        "is_healthy": health.is_healthy,
        "leader": next((node["name"] for node in nodes if node["state"] == "leader"), None),
        "warnings": warnings,
        "nodes": nodes,
        "clients": [{"version": version, "names": names} for version, names in versions.clients.items()],
        "totals": _figures(values),
        "ring": [{"at": at / RING_MAX, "name": process.node} for at, process in ring],
        "ranges": None if config is None else list(_ranges(health, config)),
        "tables": None if config is None else [table.name for table in user_tables(config)],
        "moves": None if config is None else list(_moves(config)),
        "statements": [
            {"table": x.table, "kind": x.kind, "share_done": x.share_done, "is_waiting": x.is_waiting}
            | ({"waiter": str(x.waiter), "holder": str(x.holder)} if x.waiter else {})
            for x in being_prepared(node.host for node in health.nodes if node.host)
        ],
    }


def _has_failed(node: NodeHealth, config: StoreConfig | None) -> bool:
    # By name: a restarted node is a new, empty process, and its former replicas are still missing.
    return config is not None and any(process.node == node.entry.node for process in config.failed)


def _state(node: NodeHealth, health: Health) -> str:
    # Not `node.fault`: the reason for a stop may quote row values, and the page is unauthenticated.
    host, config = node.host, health.config
    if node.is_removed:
        return "removed"
    if node.described is None:
        return "not responding"
    if host is None:
        return "starting"
    if node.fault:
        return "no leader" if host.is_running else "stopped"
    if config is not None and _has_failed(node, config):
        return "declared failed" if host.process in config.failed else "failed, restarted empty"
    if host.process == health.lead and host.counters.get("leads"):
        return "leader"
    if host.is_standby or (config is not None and host.process in config.standbys):
        return "standby"
    return "not ready" if node.described.readiness else "ready"


def _values(node: NodeHealth, earlier: NodeHealth | None) -> dict[str, float]:
    """Return a node's gauges, and the increase of its counters per second."""
    if node.host is None or node.described is None or not node.host.is_running:
        return {}
    now = node.host.counters
    values: dict[str, float] = {key: now[key] for key in _GAUGES if key in now}
    if earlier and earlier.host and earlier.described and earlier.host.process == node.host.process:
        # The node's own clock excludes the time spent waiting for other nodes.
        then, elapsed_s = earlier.host.counters, node.described.now_s - earlier.described.now_s
        increases = {key: now[key] - then[key] for key in _COUNTERS if key in now and key in then}
        if elapsed_s > 0 and all(n >= 0 for n in increases.values()):
            values |= {key: n / elapsed_s for key, n in increases.items()}
    return values


def _figures(nodes: Sequence[Mapping[str, float]]) -> dict[str, float | None]:
    figures: dict[str, float | None] = {}
    for key in (*_COUNTERS, *_GAUGES):
        known = [values[key] for values in nodes if key in values]
        figures[key] = (max(known) if key == "feed_lag" else sum(known)) if known else None
    rates = {key: figures[key] or 0.0 for key in _COUNTERS}
    # Of the reads that skip the log, a lookup scans nothing, and any other is a scan of its own.
    for key, total, n in (
        ("per_scan", rates["operations"] - rates["lookups"], rates["cycles"] + rates["direct_reads"]),
        ("latency_us", rates["cycle_us"], rates["cycles"]),
        ("direct_latency_us", rates["direct_us"], rates["direct_queries"]),
        ("lookup_latency_us", rates["lookup_us"], rates["lookups"]),
    ):
        figures[key] = total / n if n else None
    return figures


def _ranges(health: Health, config: StoreConfig) -> Iterator[dict[str, Any]]:
    # The configuration lags behind a failure.
    running = {node.host.process for node in health.nodes if node.host and node.host.is_running}
    for each in config.replica_sets():
        yield {
            "low": each.key_range.low / RING_MAX,
            "high": each.key_range.high / RING_MAX,
            "table": each.table,
            "replicas": [owner.node for owner in each.owners if owner in running],
            "replication": each.replication,
        }


def _moves(config: StoreConfig) -> Iterator[dict[str, Any]]:
    for change in changes_of(config):
        yield {
            "title": describe(change.transformation),
            "done": len(change.ready),
            "total": len(change.copies),
        }
