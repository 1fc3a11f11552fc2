"""Monitoring for a program in front of a store: HTTP endpoints, the dashboard and a log of outages."""

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from typing import Any

from crescando.cluster.client_metrics import ClientFigures, client_families
from crescando.cluster.dashboard.server import Dashboard
from crescando.cluster.dashboard.view import Figure, Service
from crescando.cluster.embedded import Cluster
from crescando.cluster.nodes.monitor.endpoints import MonitoringServer
from crescando.cluster.nodes.monitor.health import Health, client_health
from crescando.cluster.nodes.monitor.inspection import describe_processes
from crescando.cluster.nodes.monitor.metrics import Family
from crescando.cluster.session.store import Session, Store
from crescando.common.clock import monotonic
from crescando.common.logs import get_logger
from crescando.errors import CrescandoError
from crescando.roles.protocol.discovery import NodeStatus

__all__ = ["Family", "Figure", "Service", "ServiceMonitor"]

logger = get_logger(__name__)

SAMPLE_S = 2.0

_OUTAGES = ("unreachable", "data_lost", "data_unavailable", "no_router_majority")


class ServiceMonitor:
    """Reports a service together with its store. Nothing runs until it is started.

    The arguments are thread-safe functions. `liveness` and `readiness` return a problem or an empty string.
    """

    def __init__(
        self,
        store: Session,
        liveness: Callable[[], str],
        readiness: Callable[[], str],
        families: Callable[[], Sequence[Family]],
        service: Callable[[], Service],
    ) -> None:
        self._store, self._liveness = store, liveness
        self._cluster: Any = store.cluster if isinstance(store, Store) else None
        self._is_embedded = isinstance(self._cluster, Cluster)
        self.endpoints = MonitoringServer(
            self._describe, readiness, lambda: [*client_families(), *families()]
        )
        figures = ClientFigures()
        self.dashboard = Dashboard(self._health, SAMPLE_S, lambda: figures.added_to(service()))
        self._stopped = threading.Event()
        self._outage = ""

    def watch(self) -> None:
        """Begin to log the outages of a remote cluster."""
        if not self._is_embedded:
            threading.Thread(target=self._watch, name="crescando-outages", daemon=True).start()

    def stop(self) -> None:
        """Close the ports. This does not wait for a sample, which may need the caller's event loop."""
        self._stopped.set()
        self.endpoints.stop()
        self.dashboard.stop(0.0)

    def outage(self) -> str:
        """Return why the store is unavailable, or an empty string. Do not call it in the store's loop."""
        if self._store.stop_reason:  # The reason may quote row values.
            return "the store has stopped"
        return self._problem() if self._is_embedded else self._outage

    def _describe(self) -> NodeStatus:
        if problem := self._liveness():
            raise CrescandoError(problem)
        if isinstance(cluster := self._cluster, Cluster):
            return cluster._loop.call(lambda: describe_processes(cluster._processes, (), (), 0))
        return describe_processes(None, (), (), 0)  # Each node exports its own metrics.

    def _health(self) -> Health:
        if self._cluster is None:
            raise CrescandoError("the dashboard needs a store, not one of its sessions")
        if isinstance(cluster := self._cluster, Cluster):
            return cluster._health()
        return client_health(cluster.name, cluster.described())

    def _problem(self) -> str:
        if not getattr(self._store._dispatcher.backend, "_is_connected", True):
            return "no connection to a lead router"
        if self._cluster is None:
            return ""
        try:
            return next((each.message for each in self._health().problems if each.kind in _OUTAGES), "")
        except CrescandoError as error:
            return str(error)

    def _watch(self) -> None:
        since_s = 0.0
        with suppress(CancelledError):  # The store was closed during a sample.
            while not (self._stopped.wait(SAMPLE_S) or self._store.is_closed):
                problem = self._problem()
                if not problem:
                    if self._outage:
                        logger.warning("the store is available again after %.0f s", monotonic() - since_s)
                    self._outage, since_s = "", 0.0
                elif not since_s:  # One sample may be an election or a late reply.
                    since_s = monotonic()
                else:
                    if not self._outage:
                        logger.error("the store is unavailable: %s", problem)
                    self._outage = problem
