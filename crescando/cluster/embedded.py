"""Embedded clusters: `open` starts one, and `Cluster` manages it.

All roles run inside the calling process. Their state machines share one event loop in a background thread,
and the storage processes share the scan threads.
"""

from __future__ import annotations

import os
import warnings
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from crescando.client.data.answer import Answer
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, checked_timeout
from crescando.cluster.administration.api import Administration
from crescando.cluster.administration.replicas import READ_REPLICA_S, live_replicas, read_replica
from crescando.cluster.closing import Claim, close_when_unused, release_if_unused
from crescando.cluster.dashboard import PORT
from crescando.cluster.fork_server import leave_fork_server
from crescando.cluster.local_sessions import LocalSessions
from crescando.cluster.router_group import RouterGroup
from crescando.cluster.session.store import Store, checked_atomic
from crescando.cluster.standbys import Standbys
from crescando.common.clock import time
from crescando.common.lazy import lazy_import, resolve_loaded
from crescando.common.logs import get_logger
from crescando.common.paths import is_url
from crescando.common.signals import refuse_reentry
from crescando.composition.assembly import Assembly
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.composition.components import Components
from crescando.composition.hosting import Processes
from crescando.composition.runtime.loop import LoopThread, require_native_threads
from crescando.composition.runtime.scan_threads import HelperPool, ScanThreads
from crescando.composition.sole_replica import SoleReplica
from crescando.compute.warming import load_linked
from crescando.errors import CrescandoError, DeadlineError, SpecError
from crescando.registry import Choice
from crescando.routing.ecast.router import Router
from crescando.routing.store import StoreConfig
from crescando.spec import COMPONENTS, ClusterSpec
from crescando.transport.base import NetworkTransport
from crescando.transport.inprocess import InProcessHub
from crescando.transport.joint import JointTransport
from crescando.types import KeyRange, ProcessId

if TYPE_CHECKING:
    from crescando.cluster.administration.status import ClusterStatus, ProcessStatus
    from crescando.cluster.dashboard.server import Dashboard
    from crescando.cluster.nodes.monitor.endpoints import MonitoringServer
    from crescando.cluster.nodes.monitor.health import Health
    from crescando.cluster.nodes.server.embedded import EmbeddedServer
    from crescando.composition.durability.recovery import Recovery
    from crescando.composition.durable import LocalStore, ReadOnlyStore
    from crescando.composition.kernel_demand import load_kernels_on_demand
    from crescando.engine.base import Engine
else:
    lazy_import(globals(), "crescando.composition.kernel_demand", "load_kernels_on_demand")

logger = get_logger(__name__)

_kept_alive: set[object] = set()
"""The locks of running clusters, and the clusters that listen on a port."""


class Cluster(Administration):
    """The processes of an embedded store.

    Created by `open` and available as ``store.cluster``.

    Parameters
    ----------
    spec : ClusterSpec
        The cluster settings.
    seed : int or None
        Seed for election jitter. None selects a random seed.
    """

    def __init__(
        self,
        spec: ClusterSpec,
        *,
        seed: int | None = None,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        path: str | os.PathLike[str] | None = None,
        read_only: bool = False,
        report_outcomes: Callable[[Recovery], None] | None = None,
    ) -> None:
        super().__init__(self.connect, timeout_s=timeout_s)
        self.spec = spec
        self.path: Path | None = None
        self._is_read_only = read_only
        self.components = components = Components.of(spec)
        self._server: EmbeddedServer | None = None
        self._monitor: MonitoringServer | None = None
        self._dashboard: Dashboard | None = None
        self._statuses: dict[str, tuple[ProcessStatus, ...]] = {}
        self._leader: ProcessId | None = None
        self._store: object = None  # It stays open while the program refers to its cluster.
        require_native_threads()
        if (spec.routers, spec.storages) != (1, 1):
            resolve_loaded()
        self._lacks_kernels = components.uses_kernels and not load_linked()
        # Any plug-in may raise; that must leave no thread, socket or lock behind.
        with ExitStack() as undo:
            self._directory_lock = undo.enter_context(ExitStack())
            self._team = HelperPool(spec.scan_threads)  # Threads that share a scan.
            undo.callback(self._team.close, self._timeout_s)
            make_engine = partial(
                components.make_engine, self._team, durable=path is not None, reuse=spec.reuse
            )
            self._keep_alive(self._directory_lock)  # The collector would release it before the store closes.
            stored = None if path is None else self._open_directory(path, make_engine, report_outcomes)
            self._assembly = Assembly(spec) if stored is None else stored.assembly
            self._loop = LoopThread("crescando")
            undo.callback(self._loop.stop, self._timeout_s)
            self._inner_transport = components.make_embedded_transport(self._loop)
            self._transport = JointTransport(self._inner_transport)  # `serve` adds a network transport.
            self._scanner = ScanThreads(1)  # It scans with `_team`.
            undo.callback(self._scanner.close, self._timeout_s)
            self._processes = Processes(self._loop, self._transport, self._scanner, self._team)
            self._readers = self._processes.readers
            if spec.routers == spec.storages == 1:
                self._processes.sole_replica = SoleReplica(self._readers)
            undo.callback(self._loop.call, self._stop)
            self._routers = RouterGroup(self._processes, self._assembly, self._loop, seed)
            self._sessions = LocalSessions(
                self._processes,
                self._assembly,
                self._loop,
                self._transport,
                self._routers,
                can_speculate=components.can_speculate,
            )
            # Starts all storage processes and supervisors, including the initial ones.
            self._standbys = Standbys(
                self._processes, self._assembly, self._loop, self._routers, make_engine, stored
            )
            self._loop.call(self._start)
            self.default = self.connect("default")
            undo.pop_all()

    def _open_directory(
        self,
        path: str | os.PathLike[str],
        make_engine: Callable[[str], Engine],
        report_outcomes: Callable[[Recovery], None] | None,
    ) -> LocalStore | ReadOnlyStore:
        """Lock and recover the data directory. A store without one does not import `durability`."""
        from crescando.composition.durability.directory import checked_root, locked
        from crescando.composition.durability.local_disk import LocalSource
        from crescando.composition.durability.lock import excluding_writers
        from crescando.composition.durable import ReadOnlyStore, open_local_store

        if self._is_read_only:
            self.path = checked_root(path)
            self._directory_lock.enter_context(excluding_writers(self.path))
            return ReadOnlyStore(LocalSource(self.path), self.spec, make_engine)
        disk = self._directory_lock.enter_context(locked(path))
        self._lock = disk.lock
        # The random value identifies the store if the directory is new.
        stored = open_local_store(disk, self.spec, make_engine, os.urandom(16).hex(), report_outcomes)
        self.path = disk.root
        return stored

    def _keep_alive(self, value: object) -> None:
        _kept_alive.add(value)
        self._directory_lock.callback(_kept_alive.discard, value)

    def _start(self) -> None:
        names = self._assembly.names
        for me in (*names.routers, *names.standby_routers):
            self._routers.start(me)
        for me in (*names.storages, *names.supers):
            self._standbys.start(me)
        if self._lacks_kernels:
            load_kernels_on_demand(self._processes, self._loop.scheduler)

    def _stop(self) -> None:
        self._stop_serving()
        if self._processes.sole_replica is not None:
            self._processes.sole_replica.fail()
        for process in self._processes.values():
            if process.pump is not None:
                process.pump.stop()
                process.release("the store was closed")
        if isinstance(self._inner_transport, NetworkTransport):
            self._inner_transport.close()

    # Sessions.

    def connect(self, name: str) -> LoopBackend:
        """Start a new client process and return its backend."""
        backend = self._sessions.connect(name)
        if isinstance(self._inner_transport, InProcessHub):  # It passes messages by reference.
            backend.returned_bytes_max = None
        return backend

    def serve(self, address: str, tls: Path | str | None) -> str:
        """Accept remote clients; see `Store.serve`."""
        from crescando.cluster.served import published

        if self._server is not None:
            raise SpecError("the store is already serving; it can listen on only one address")
        if tls is not None:
            return self._listen(address, tls)
        if self.path is None:
            raise SpecError("a store without a data directory needs certificates; use serve(tls=...)")
        try:
            listen = partial(self._listen, address)
            return self._directory_lock.enter_context(published(self._lock, listen))
        except BaseException:
            self._loop.call(self._stop_serving)
            raise

    def _listen(self, address: str, tls: Path | str) -> str:
        from crescando.cluster.nodes.server.embedded import EmbeddedServer

        resolve_loaded()
        server = EmbeddedServer(
            self._loop,
            self._transport,
            self._processes,
            self._routers.members,
            tls,
            self.components,
            self._assembly.spec.client,
        )
        url = server.start(address)
        self._server = server
        self._keep_alive(self)
        return url

    def _stop_serving(self) -> None:
        if self._server is not None:
            self._server.stop()
            self._server = None

    def serve_metrics(self, port: int = 9400, *, host: str = "127.0.0.1") -> str:
        """Serve ``/metrics``, ``/healthz`` and ``/readyz`` until the store is closed; return the base URL.

        Port 0 selects a free port. The endpoints are unauthenticated.

        Raises
        ------
        SpecError
            If the address is unusable, metrics are already served, or the ``metrics`` extra is missing.
        """
        from crescando.cluster.client_metrics import client_families
        from crescando.cluster.nodes.monitor.endpoints import MonitoringServer

        if self._monitor is None:
            self._monitor = MonitoringServer.embedded(self._loop, self._processes, client_families)
        url = self._monitor.start(host, port)
        self._keep_alive(self)
        return url

    def serve_dashboard(self, port: int = PORT, *, host: str = "127.0.0.1") -> str:
        """Serve a read-only status page until the store is closed; return its URL.

        Port 0 selects a free port. The page is unauthenticated.

        Raises
        ------
        SpecError
            If the address is unusable or the dashboard is already served.
        """
        from crescando.cluster.client_metrics import ClientFigures
        from crescando.cluster.dashboard.server import Dashboard
        from crescando.cluster.dashboard.view import Service

        if self._dashboard is None:
            figures = ClientFigures()
            self._dashboard = Dashboard(self._health, service=lambda: figures.added_to(Service()))
        url = self._dashboard.start(host, port)
        self._keep_alive(self)
        return url

    def _health(self) -> Health:
        from crescando.cluster.nodes.monitor.health import embedded_health
        from crescando.cluster.nodes.monitor.inspection import describe_processes

        described = self._loop.call(lambda: describe_processes(self._processes, (), (), 0))
        return embedded_health(described, is_durable=self.path is not None)

    # Administration.

    def _status(self) -> ClusterStatus:
        status = super()._status()
        # The actual leader is known here; the administrative client's view may be stale.
        return replace(status, lead_router=self._leader)

    def _collect_status(self) -> None:
        """Collect all process states in one call, because each call waits for a possibly busy loop."""

        def collect() -> None:
            leader = self._processes.leader()
            self._leader = None if leader is None else leader.me
            self._statuses = {role: self._statuses_of(role) for role in ("router", "storage", "super")}

        self._loop.call(collect)

    def _known_routers(self) -> tuple[ProcessStatus, ...]:
        return self._statuses["router"]

    def _known_members(self) -> tuple[ProcessStatus, ...]:
        return *self._statuses["storage"], *self._statuses["super"]

    def _statuses_of(self, role: str) -> tuple[ProcessStatus, ...]:
        from crescando.cluster.administration.status import ProcessStatus

        known = ((process, self._processes[process]) for process in self._processes.of_role(role))
        return tuple(ProcessStatus(process, state.is_running, state.reason) for process, state in known)

    def kill(self, process: ProcessId | str) -> None:
        """Simulate a crash of a process, which loses all its state.

        Parameters
        ----------
        process : ProcessId or str
            The process or its name, such as ``"storage/s2"``.

        Raises
        ------
        SpecError
            If there is no such process.
        """
        target = self._processes.identify(process)

        self._loop.call(lambda: self._processes.stop(target, "killed"))

    # Membership changes.

    def start_storage(self, node: str | None = None, *, timeout_s: float = 10.0) -> ProcessId:
        """Start a standby storage process and wait until it has joined.

        Parameters
        ----------
        node : str, optional
            A new node name, or that of a stopped process. Defaults to the next free name.

        Raises
        ------
        SpecError
            If a process with that name is running.
        DeadlineError
            If the process does not join within ``timeout_s``. It may still join later.
        """
        return self._standbys.add("storage", node, timeout_s=timeout_s)

    def start_super(self, node: str | None = None, *, timeout_s: float = 10.0) -> ProcessId:
        """Start a supervisor and wait until it has joined; see `start_storage`."""
        return self._standbys.add("super", node, timeout_s=timeout_s)

    def routers(self) -> tuple[ProcessId, ...]:
        """Return the members of the router group after the latest membership change."""
        return self._loop.call(self._routers.members)

    def add_router(self, *, timeout_s: float = 10.0) -> ProcessId:
        """Start a router and add it to the router group."""
        return self._routers.add(timeout_s=timeout_s)

    def remove_router(self, process: ProcessId | str, *, timeout_s: float = 10.0) -> None:
        """Remove a running or failed router from the router group."""
        self._routers.remove(process, timeout_s=timeout_s)

    def restart_router(self, process: ProcessId | str, *, timeout_s: float = 10.0) -> ProcessId:
        """Restart a router as a new incarnation. A majority must remain without it."""
        return self._routers.restart(process, timeout_s=timeout_s)

    def config(self) -> StoreConfig:
        """Return the latest routing configuration known to a running router."""

        def newest() -> StoreConfig:
            routers = [
                process.core
                for process in self._processes.values()
                if process.is_running and isinstance(process.core, Router)
            ]
            if not routers:
                raise CrescandoError("no router is running")
            leader = self._processes.leader()
            best = leader or max(routers, key=lambda router: router.mseq.position)
            config: StoreConfig = best.mseq.config
            return config

        return self._loop.call(newest)

    def replicas(self, table: str) -> tuple[tuple[ProcessId, KeyRange], ...]:
        """Return the live replicas of every key range of a table.

        Returns
        -------
        tuple of (ProcessId, KeyRange)
            One entry for each range and live replica, in ring order.
        """
        return live_replicas(self.config(), table)

    def read_replica(
        self,
        process: ProcessId,
        key_range: KeyRange,
        table: str,
        *,
        timeout_s: float = READ_REPLICA_S,
    ) -> Answer:
        """Return the rows that one replica holds in a key range after its current scan cycle.

        Raises
        ------
        CrescandoError
            If the process is unreachable or disconnects.
        """
        target = self._processes.identify(process)
        return read_replica(self.default, target, key_range, table, timeout_s)

    def statistics(self) -> dict[str, dict[str, int]]:
        """Return the counters of each running process."""
        return self._loop.call(self._statistics)

    def _statistics(self) -> dict[str, dict[str, int]]:
        counters = {str(me): values for me, values in self._processes.counters().items()}
        for backend in self._sessions.backends():
            counters[str(backend.core.me)] = {
                "in_flight": backend.core.n_in_flight,
                "resubmitted": backend.core.resubmitted,
            }
        return counters

    # Checkpoints and shutdown.

    def checkpoint(self, timeout_s: float = 600.0) -> None:
        """Write a checkpoint and trim the log now, while the store continues to serve.

        Raises
        ------
        SpecError
            If the store was opened without a path.
        DiskError
            If the checkpoint cannot be written.
        DeadlineError
            If it takes longer than `timeout_s`; it continues in the background.
        """
        if self.path is None:
            raise SpecError("this store has no data directory; open it with crescando.open(path)")
        if self._is_read_only:
            raise SpecError("a read-only store writes no checkpoint; open it without read_only")
        is_done = self._sessions.disk_error is None and self._processes.checkpoint(timeout_s)
        if self._sessions.disk_error is not None:
            raise self._sessions.disk_error
        if not is_done:
            raise DeadlineError(f"the checkpoint of {self.path} did not finish within {timeout_s:g} s")

    def shutdown(self, timeout_s: float) -> None:
        """Stop all processes and threads."""
        if self._monitor is not None:
            self._monitor.stop()
        deadline_s = time.monotonic() + timeout_s
        if self._dashboard is not None:
            self._dashboard.stop(timeout_s)
        self.leave(timeout_s)
        for backend in self._sessions.backends():
            backend.abandon("the store was closed before the operation completed")

        if self.path is not None and not self._is_read_only:
            try:
                self._lock.check()  # An exit handler may have removed a temporary directory.
                self.checkpoint(deadline_s - time.monotonic())
            except CrescandoError as error:
                logger.info("closing without a checkpoint; the next open replays the log: %s", error)

        try:
            self._loop.call(self._stop, max(0.1, deadline_s - time.monotonic()))
        except CrescandoError as error:
            logger.warning("the store's event loop is not responding: %s", error)
        self._readers.close(max(0.1, deadline_s - time.monotonic()))
        self._scanner.close(max(0.1, deadline_s - time.monotonic()))
        self._team.close(max(0.1, deadline_s - time.monotonic()))
        self._loop.stop(max(0.1, deadline_s - time.monotonic()))
        self._directory_lock.close()

    def __repr__(self) -> str:
        return f"<cluster: {describe(self.spec, self.path)}>"


def describe(spec: ClusterSpec, path: Path | None = None) -> str:
    """Return a one-line description of a cluster."""

    counts = (
        (spec.routers, "router", "routers"),
        (spec.storages, "storage process", "storage processes"),
    )
    parts = ", ".join(f"{n} {one if n == 1 else many}" for n, one, many in counts)
    storage = "in memory, nothing kept" if path is None else f"stored in {path}"
    return f"{parts}, replication {spec.replication}; {storage}"


def _check_labelled_nodes(spec: ClusterSpec) -> None:
    """Warn of labels for nodes that do not exist. They are not refused, since a standby may follow."""
    initial = [f"s{n}" for n in range(1, spec.storages + 1)]
    others = [node for node in spec.labels if node not in initial]
    following = {f"s{spec.storages + n}" for n in range(1, len(others) + 1)}
    is_complete = all(node in spec.labels for node in initial)
    if unexpected := [node for node in others if not (is_complete and node in following)]:
        warnings.warn(
            f"labels names the unknown node {unexpected[0]!r}; the storage nodes are {', '.join(initial)}. "
            f"Correct the name, or start the node with start_storage({unexpected[0]!r})",
            stacklevel=3,
        )


def _check_access(*, has_path: bool, shared: object, read_only: object) -> None:
    for name, value in (("shared", shared), ("read_only", read_only)):
        if not isinstance(value, bool):
            raise SpecError(f"{name} must be True or False, not {value!r}")
        if value and not has_path:
            raise SpecError(f"{name} requires a data directory; use crescando.open(path, {name}=True)")
    if shared and read_only:
        raise SpecError(
            "shared and read_only cannot be combined, since any sharing process may have to hold the "
            "directory; use crescando.open(path, shared=True).subsession(read_only=True)"
        )


def open(  # Shadows the built-in, like `gzip.open`.
    path: str | os.PathLike[str] | None = None,
    *,
    sync: str | None = None,
    routers: int = 1,
    storages: int = 1,
    supers: int = 1,
    replication: int = 1,
    transport: Choice | None = None,
    consensus: Choice | None = None,
    routing: Choice | None = None,
    engine: Choice | None = None,
    placement: Choice | None = None,
    labels: Mapping[str, Mapping[str, str]] | None = None,
    spec: ClusterSpec | None = None,
    seed: int | None = None,
    timeout_s: float = TIMEOUT_S_DEFAULT,
    atomic_statements: bool = True,
    reuse: bool | None = None,
    shared: bool = False,
    read_only: bool = False,
) -> Store[Cluster]:
    """Open an embedded store, which runs a whole cluster in this process.

    Parameters
    ----------
    path : str or path, optional
        The data directory, created if it does not exist. Without it, or with ``":memory:"``, rows are
        kept in memory only.
    sync : {"fsync", "os"}, optional
        Whether acknowledged writes survive a power failure (the default) or only a crash of the process.
    routers, storages, supers : int
        Number of processes of each role. All run in the calling process and end with it, so values
        above 1 are mainly useful for testing failures.
    replication : int
        Number of replicas of each row.
    transport, consensus, routing, engine, placement : str or callable, optional
        A plug-in's name, a factory or the result of `crescando.plugin`; see `ClusterSpec`.
    labels : mapping, optional
        Labels of storage nodes, such as ``{"s1": {"region": "eu"}}``. An unknown node causes a warning;
        its labels apply if it is started later.
    spec : ClusterSpec, optional
        The complete settings. Cannot be combined with the counts; plug-ins and labels override it.
    seed : int, optional
        Seed for election jitter.
    timeout_s : float
        Default timeout of the store's calls, in seconds. Without it, they have no deadline.
    atomic_statements : bool
        Whether a write that fails on one row changes nothing. With False, a write outside a transaction
        skips the rows on which it fails, unless its table has constraints.
    reuse : bool, optional
        Whether the store keeps the partial results of grouping scans for later queries, as it does by
        default. Overrides `spec`.
    shared : bool
        Whether any number of processes on this host may open the directory, all with the same settings. One
        holds the rows and serves the others, and another takes over when it ends. ``store.cluster`` is then
        that of `connect`.
    read_only : bool
        Whether to open an existing directory without writing to it. Changes raise `ReadOnlyError`. Several
        processes can do so at once, but none can write meanwhile.

    Returns
    -------
    Store
        A context manager. A store that is not closed runs until the interpreter exits, or until the garbage
        collector finds that it serves nobody and that nothing refers to it, its tables or its operations.

    Raises
    ------
    SpecError
        If the settings are invalid, or differ from those of the processes that share the directory.
    DiskError
        If the directory is in use or cannot be opened.
    """
    choices = zip(
        (*COMPONENTS, "labels", "reuse"),
        (transport, consensus, routing, engine, placement, labels, reuse),
        strict=True,
    )
    overrides: dict[str, Any] = {name: value for name, value in choices if value is not None}
    # Checked before anything starts, because a later error would leave the cluster running.
    refuse_reentry()
    leave_fork_server()
    checked_timeout(timeout_s, TIMEOUT_S_DEFAULT)
    checked_atomic(atomic_statements)
    if spec is not None and not isinstance(spec, ClusterSpec):
        raise SpecError(f"spec must be a ClusterSpec, not {type(spec).__name__}")
    if spec is None:
        spec = ClusterSpec(
            routers=routers, storages=storages, supers=supers, replication=replication, **overrides
        )
    elif (routers, storages, supers, replication) != (1, 1, 1, 1):
        raise SpecError("specify either a spec or process counts, not both")
    elif overrides:
        spec = replace(spec, **overrides)
    _check_labelled_nodes(spec)
    if path == ":memory:":
        path = None
    if path is not None and (not isinstance(path, str | os.PathLike) or path == "" or is_url(path)):
        raise SpecError(f"path must name a directory, not {path!r}; for a URL use crescando.connect()")
    if sync is not None:
        if path is None:
            raise SpecError("sync requires a data directory; use crescando.open(path, sync=...)")
        spec = replace(spec, durability=replace(spec.durability, sync=sync))
    _check_access(has_path=path is not None, shared=shared, read_only=read_only)
    root = None if path is None else Path(path).expanduser().absolute()
    claim = None if root is None else Claim(os.path.realpath(root), shared, read_only)
    if claim is not None:
        release_if_unused(claim)
    start = partial(Cluster, spec, seed=seed, timeout_s=timeout_s, path=root, read_only=read_only)
    cluster: Any
    if root is None:
        cluster = start()
    elif shared:
        from crescando.cluster.shared import Participant

        cluster = Participant(root, spec, start, timeout_s).join()
    else:
        from crescando.composition.durability.lock import in_use, is_shared

        if is_shared(root):
            raise in_use(root)
        cluster = start()
    store = Store(
        cluster.default,
        connect=cluster.connect,
        cluster=cluster,
        shutdown=cluster.shutdown,
        description=describe(spec, root) + (", shared" if shared else ", read-only" if read_only else ""),
        serve=cluster.serve,
        timeout_s=timeout_s,
        atomic_statements=atomic_statements,
        read_only=read_only,
    )
    if not shared:
        cluster._store = store
    close_when_unused(store, claim)
    return store
