"""Cluster settings: immutable values that are validated when a `ClusterSpec` is created."""

import warnings
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, fields

from crescando.common.cgroups import usable_cores
from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.engine.base import Engine
from crescando.engine.parallel import Workers
from crescando.errors import SpecError
from crescando.registry import Choice, select
from crescando.roles.limits import ClientLimits, StorageLimits
from crescando.roles.supervisor.balancing import BalancingPolicy
from crescando.roles.supervisor.core import SuperTiming
from crescando.roles.supervisor.repair import HealingPolicy
from crescando.routing.ecast.limits import RouterLimits

__all__ = [
    "ENGINES",
    "BalancingPolicy",
    "ClientLimits",
    "ClusterSpec",
    "Durability",
    "HealingPolicy",
    "PaxosTiming",
    "RouterLimits",
    "StorageLimits",
    "SuperTiming",
]

ENGINES: dict[str, Callable[[Workers], Engine]] = {}
"""Further engine factories by name, for this process only. They take precedence over installed plug-ins."""

COMPONENTS = ("transport", "consensus", "routing", "engine", "placement")
"""The settings that select a plug-in."""


def default_min_replicas(replication: int) -> int:
    """Return two if a range can still lose a replica then, and otherwise one."""
    return 2 if replication >= 3 else 1


def _checked_labels(labels: object) -> dict[str, dict[str, str]]:
    """Return a copy, so that the caller cannot change the labels of a running store."""
    example = "as in {'s1': {'region': 'eu'}}"
    if not isinstance(labels, Mapping):
        raise SpecError(f"labels must map node names to their labels, {example}, not {labels!r}")
    for node, own in labels.items():
        if not isinstance(own, Mapping) or not all(isinstance(x, str) for x in (node, *own, *own.values())):
            raise SpecError(f"the labels of {node!r} must map strings to strings, {example}, not {own!r}")
    return {node: dict(own) for node, own in labels.items()}


@dataclass(frozen=True, slots=True)
class Durability:
    """How a store with a data directory logs and checkpoints.

    Parameters
    ----------
    sync : str
        ``fsync``: acknowledged writes survive a power failure. ``os``: they survive a crash of the process.
    checkpoint_bytes : int
        A checkpoint begins when the log exceeds both this size and what the last checkpoint rewrote.
    checkpoint_s : float
        A checkpoint also begins when the logged writes took this long to execute, which bounds replay time.
        If checkpoints have little to write, one begins after as little as a thirtieth of it.
    """

    sync: str = "fsync"
    checkpoint_bytes: int = 64 << 20
    checkpoint_s: float = 30.0

    def __post_init__(self) -> None:
        if self.sync not in ("fsync", "os"):
            raise SpecError(f"sync must be 'fsync' or 'os', not {self.sync!r}")
        for name in ("checkpoint_bytes", "checkpoint_s"):
            if not getattr(self, name) > 0:
                raise SpecError(f"Durability.{name} must be greater than 0, not {getattr(self, name)!r}")


@dataclass(frozen=True, slots=True)
class ClusterSpec:
    """The number of processes of each role, and their settings.

    Parameters
    ----------
    routers : int
        Number of routers in the router group, which orders operations. A majority must be running. An
        even number tolerates no more failures than the odd number below it and causes a warning.
    storages : int
        Number of storage processes on the ring at start-up.
    supers : int
        Number of supervisors, the processes that detect failures and start repairs.
    replication : int
        Number of replicas of each row, stored on successive processes of the ring. Must not exceed
        ``storages``.
    standby_routers : int
        Number of spare routers. One joins the group for each router that is removed.
    scan_threads : int
        Number of threads among which scans are divided. In an embedded cluster all storage
        processes share these threads and run one cycle at a time. The default is the number of available
        cores, which a CPU quota limits.
    engine : str or callable
        Storage engine: ``scan``, the shared-scan engine; ``kv``, a simple and slow reference engine; or a
        plug-in.
    paxos : PaxosTiming
        Consensus timing of the routers.
    router : RouterLimits
        Limits of each router.
    storage : StorageLimits
        Limits of each storage process.
    super_ : SuperTiming
        Failure detection timing.
    client : ClientLimits
        Limits and timeouts of each client process.
    healing : HealingPolicy
        How the ring is repaired after a storage process fails.
    durability : Durability
        Logging and checkpoints; used only with a data directory.
    balancing : BalancingPolicy
        Whether and when the ring is rebalanced automatically.
    transport, consensus, routing, placement : str or callable
        Like ``engine``, each takes a plug-in's name, a factory or the result of `crescando.plugin`. With
        the default transport, the processes of an embedded store exchange messages in memory.
    labels : mapping
        Labels of storage nodes, for placement and routing plug-ins: ``{"s1": {"region": "eu"}}``.
    reuse : bool
        Whether storage processes keep the partial results of grouping scans for later queries.
    min_replicas : int, optional
        The fewest replicas that may acknowledge a write. Rows with fewer live replicas are read-only, unless
        the replication itself is lower. The default is 2 with three or more replicas, and otherwise 1.

    Raises
    ------
    SpecError
        If a setting is invalid or conflicts with another.
    """

    routers: int = 1
    storages: int = 1
    supers: int = 1
    replication: int = 1
    standby_routers: int = 0
    scan_threads: int = field(default_factory=usable_cores)
    engine: Choice = "scan"
    paxos: PaxosTiming = field(default_factory=PaxosTiming)
    router: RouterLimits = field(default_factory=RouterLimits)
    storage: StorageLimits = field(default_factory=StorageLimits)
    super_: SuperTiming = field(default_factory=SuperTiming)
    client: ClientLimits = field(default_factory=ClientLimits)
    healing: HealingPolicy = field(default_factory=HealingPolicy)
    balancing: BalancingPolicy = field(default_factory=BalancingPolicy)
    durability: Durability = field(default_factory=Durability)
    transport: Choice = "tls"
    consensus: Choice = "multipaxos"
    routing: Choice = "rubberband"
    placement: Choice | None = None
    labels: Mapping[str, Mapping[str, str]] = field(default_factory=dict, hash=False)
    reuse: bool = True
    min_replicas: int | None = None

    def choices(self) -> dict[str, Choice]:
        """Return the selected plug-ins by kind."""
        chosen = {kind: getattr(self, kind) for kind in COMPONENTS}
        if isinstance(self.engine, str):
            chosen["engine"] = ENGINES.get(self.engine, self.engine)
        if self.placement is None:
            del chosen["placement"]
        return chosen

    def __post_init__(self) -> None:
        for name in ("routers", "storages", "supers", "replication", "min_replicas", "scan_threads"):
            value = getattr(self, name)
            if name == "min_replicas" and value is None:
                continue
            if isinstance(value, bool) or not isinstance(value, int) or value < 1:
                raise SpecError(f"{name} must be an integer of at least 1, not {value!r}")
        if isinstance(self.standby_routers, bool) or not self.standby_routers >= 0:
            raise SpecError(f"standby_routers must be a non-negative integer, not {self.standby_routers!r}")
        if not isinstance(self.reuse, bool):
            raise SpecError(f"reuse must be True or False, not {self.reuse!r}")
        if self.routers % 2 == 0 and self.consensus == "multipaxos":  # A plug-in can have other quorums.
            warnings.warn(
                f"{self.routers} routers tolerate no more failures than {self.routers - 1}; use an odd "
                "number",
                stacklevel=3,
            )
        for kind, choice in self.choices().items():
            select(kind, choice)
        object.__setattr__(self, "labels", _checked_labels(self.labels))
        for part in (self.paxos, self.router, self.storage, self.super_, self.client):
            for setting in fields(part):
                value = getattr(part, setting.name)
                if not value > 0:
                    name = f"{type(part).__name__}.{setting.name}"
                    raise SpecError(f"{name} must be greater than 0, not {value!r}")
        if self.replication > self.storages:
            raise SpecError(
                f"replication {self.replication} needs as many storage processes, "
                f"but storages is {self.storages}; raise storages or lower replication"
            )
        if self.paxos.election_s < 3 * self.paxos.heartbeat_s:
            raise SpecError(
                "paxos.election_s must be at least three times paxos.heartbeat_s to keep the leader stable"
            )
        if self.router.max_lag_s <= self.paxos.election_s:
            raise SpecError(
                "router.max_lag_s must exceed paxos.election_s; otherwise a replaced leader reports the "
                "processes that follow its successor as lagging"
            )
        if self.super_.suspicion_s < 2 * self.super_.ping_s:
            raise SpecError(
                "super_.suspicion_s must be at least twice super_.ping_s, which is "
                f"{self.super_.ping_s:g}; otherwise healthy processes are suspected between pings"
            )
        if self.storage.memory_watermark > 1:
            raise SpecError(
                "storage.memory_watermark must be a fraction of memory_bytes, above 0 and at most 1, not "
                f"{self.storage.memory_watermark!r}"
            )
