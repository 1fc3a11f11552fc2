"""The HTTP endpoints ``/metrics``, ``/healthz`` and ``/readyz`` of a node or an embedded store.

``/healthz`` fails if all local processes of some role have stopped, and ``/readyz`` also while the node or
store is not ready. Requests run in their own threads, so a stalled event loop yields a 503, not a hang.
"""

import importlib.util
from collections.abc import Callable, Sequence
from http import HTTPStatus

from crescando.cluster.nodes.monitor.http_server import PLAIN, HttpServer, Response
from crescando.cluster.nodes.monitor.inspection import describe_processes
from crescando.cluster.nodes.monitor.metrics import Family, exposition
from crescando.composition.hosting import Processes
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import CrescandoError, SpecError
from crescando.roles.protocol.discovery import NodeStatus
from crescando.routing.store import decode_config


def missing_package() -> str:
    """Return an error message if prometheus-client is not installed, or an empty string."""
    if importlib.util.find_spec("prometheus_client") is None:
        return "monitoring requires the metrics extra: pip install prometheus-client"
    return ""


class MonitoringServer:
    """An HTTP server that is idle until `start` is called.

    Parameters
    ----------
    describe : callable
        Returns the state of the local processes. Must be thread-safe.
    readiness : callable
        Returns why they are not ready, or an empty string. Must be thread-safe.
    families : callable, optional
        Returns further metrics. Must be thread-safe.

    Attributes
    ----------
    worker_pids : callable
        Returns the child processes that the ``process_*`` metrics include. Must be thread-safe.
    """

    def __init__(
        self,
        describe: Callable[[], NodeStatus],
        readiness: Callable[[], str],
        families: Callable[[], Sequence[Family]] = tuple,
    ) -> None:
        self.worker_pids: Callable[[], Sequence[int]] = tuple
        self._families = families
        self._describe = describe
        self._readiness = readiness
        self._server = HttpServer(
            "metrics", lambda path, headers: self.respond(path, headers.get("Accept", ""))
        )

    @classmethod
    def embedded(
        cls, loop: LoopThread, processes: Processes, families: Callable[[], Sequence[Family]] = tuple
    ) -> MonitoringServer:
        """Return the monitor of a whole cluster that runs in one event loop."""

        def describe() -> NodeStatus:
            return loop.call(lambda: describe_processes(processes, (), (), 0))

        return cls(describe, lambda: _cluster_readiness(describe()), families)

    def start(self, host: str, port: int) -> str:
        """Start listening and return the base URL. Port 0 selects a free port.

        Raises
        ------
        SpecError
            If the address is unusable, the server is running, or prometheus-client is missing.
        """
        if missing := missing_package():
            raise SpecError(missing)
        return self._server.start(host, port)

    def stop(self) -> None:
        """Close the port, if it is open."""
        self._server.stop()

    def respond(self, path: str, accept: str) -> Response:
        """Return the status, content type and body for a request."""
        try:
            match path:
                case "/metrics":
                    scrape = exposition(self._describe(), accept, self._families(), self.worker_pids())
                    return HTTPStatus.OK, *scrape
                case "/healthz":
                    problem = _liveness(self._describe())
                case "/readyz":
                    readiness = self._readiness()
                    problem = _liveness(self._describe()) or readiness
                case _:
                    return HTTPStatus.NOT_FOUND, PLAIN, b"not found; use /metrics, /healthz or /readyz\n"
        except CrescandoError as error:
            problem = str(error)
        status = HTTPStatus.SERVICE_UNAVAILABLE if problem else HTTPStatus.OK
        return status, PLAIN, f"{problem or 'ok'}\n".encode()


def _liveness(described: NodeStatus) -> str:
    """Return a problem only if every local process of some role has stopped."""
    # A node that waits for its peers has no process yet and is alive: restarting it would not help.
    running = {host.process.role for host in described.hosts if host.is_running}
    # The reason is omitted because it may quote row values, and this port is unauthenticated.
    return "; ".join(f"{x.process} has stopped" for x in described.hosts if x.process.role not in running)


def _cluster_readiness(described: NodeStatus) -> str:
    """Return a problem unless a majority of the routers and one replica of every range are ready."""
    ready = {host.process for host in described.hosts if host.is_ready}
    if not described.config or 2 * len(ready.intersection(described.routers)) <= len(described.routers):
        return "no leader has a majority of the routers"
    config = decode_config(described.config)
    if any(ready.isdisjoint(each.owners) for each in config.replica_sets()):
        return "a key range has no available replica"
    return ""
