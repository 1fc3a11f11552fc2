"""The HTTP endpoints ``/metrics``, ``/healthz`` and ``/readyz`` of a node or an embedded store.

Requests run in their own threads, so a stalled event loop yields a 503 response instead of a hang.
"""

from __future__ import annotations

import importlib.util
import logging
import socket
import sys
import threading
from collections.abc import Callable
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

from crescando.composition.hosting import Processes
from crescando.errors import ClosedError, CrescandoError, SpecError
from crescando.nodes.inspection import describe_processes
from crescando.nodes.metrics import exposition
from crescando.protocol.discovery import Described
from crescando.routing.store import decode_config
from crescando.runtime.loop import LoopThread
from crescando.transport.addresses import PORT_MAX
from crescando.transport.causes import words_of

logger = logging.getLogger(__name__)

_PLAIN = "text/plain; charset=utf-8"
_SHUTDOWN_POLL_S = 0.1


def missing_package() -> str:
    """Return an error message if prometheus-client is not installed, or an empty string."""
    if importlib.util.find_spec("prometheus_client") is None:
        return "monitoring requires the metrics extra: pip install prometheus-client"
    return ""


class Monitor:
    """An HTTP server that is idle until `start` is called.

    Parameters
    ----------
    describe : callable
        Returns the state of the local processes. Must be thread-safe.
    readiness : callable
        Returns why they are not ready, or an empty string. Must be thread-safe.
    """

    def __init__(self, describe: Callable[[], Described], readiness: Callable[[], str]) -> None:
        self._describe = describe
        self._readiness = readiness
        self._lock = threading.Lock()
        self._serving: tuple[_Server, threading.Thread] | None = None
        self._is_stopped = False

    @classmethod
    def embedded(cls, loop: LoopThread, processes: Processes) -> Monitor:
        """Return the monitor of a whole cluster that runs in one event loop."""

        def describe() -> Described:
            return loop.call(lambda: describe_processes(processes, (), (), 0))

        return cls(describe, lambda: _cluster_readiness(describe()))

    def start(self, host: str, port: int) -> str:
        """Start listening and return the base URL. Port 0 selects a free port.

        Raises
        ------
        SpecError
            If the address is unusable, the server is running, or prometheus-client is missing.
        """
        if type(port) is not int or not 0 <= port <= PORT_MAX:
            raise SpecError(f"the metrics port must be an integer from 0 to {PORT_MAX}, not {port!r}")
        # An empty host would bind every interface.
        if not isinstance(host, str) or not host:
            raise SpecError(f"the metrics host must be an address such as '127.0.0.1', not {host!r}")
        if missing := missing_package():
            raise SpecError(missing)
        shown = f"[{host}]" if ":" in host else host
        with self._lock:
            if self._is_stopped:
                raise ClosedError("cannot serve metrics: the store is closed")
            if self._serving is not None:
                raise SpecError(f"metrics are already served on port {self._serving[0].server_address[1]}")
            try:
                server = _Server(host, port, self)
            except (OSError, TypeError) as error:  # TypeError: the host name cannot be encoded.
                raise SpecError(
                    f"cannot serve metrics at {shown}:{port}: {words_of(error)}; choose another host or port"
                ) from error
            thread = threading.Thread(
                target=server.serve_forever, args=(_SHUTDOWN_POLL_S,), name="crescando-monitor", daemon=True
            )
            thread.start()
            self._serving = server, thread
        return f"http://{shown}:{server.server_address[1]}"

    def stop(self) -> None:
        """Close the port, if it is open."""
        with self._lock:
            serving, self._serving, self._is_stopped = self._serving, None, True
        if serving is not None:
            server, thread = serving
            # In a forked child the thread does not exist, and shutdown() would wait for it.
            if thread.is_alive():
                server.shutdown()
                thread.join()
            server.server_close()

    def respond(self, path: str, accept: str) -> tuple[HTTPStatus, str, bytes]:
        """Return the status, content type and body for a request."""
        try:
            match path:
                case "/metrics":
                    return HTTPStatus.OK, *exposition(self._describe(), accept)
                case "/healthz":
                    problem = _liveness(self._describe())
                case "/readyz":
                    readiness = self._readiness()
                    problem = _liveness(self._describe()) or readiness
                case _:
                    return HTTPStatus.NOT_FOUND, _PLAIN, b"not found; use /metrics, /healthz or /readyz\n"
        except CrescandoError as error:
            problem = str(error)
        status = HTTPStatus.SERVICE_UNAVAILABLE if problem else HTTPStatus.OK
        return status, _PLAIN, f"{problem or 'ok'}\n".encode()


def _liveness(described: Described) -> str:
    # A node that waits for its peers has no process yet and is alive: restarting it would not help.
    running = {host.process.role for host in described.hosts if host.is_running}
    # The reason is omitted because it may quote row values, and this port is unauthenticated.
    return "; ".join(f"{x.process} has stopped" for x in described.hosts if x.process.role not in running)


def _cluster_readiness(described: Described) -> str:
    ready = {host.process for host in described.hosts if host.is_ready}
    if not described.config or 2 * len(ready.intersection(described.routers)) <= len(described.routers):
        return "no leader has a majority of the routers"
    config = decode_config(described.config)
    if any(ready.isdisjoint(each.owners) for each in config.replica_sets()):
        return "a key range has no available replica"
    return ""


class _Server(ThreadingTCPServer):
    # Not HTTPServer, whose bind blocks on a reverse DNS lookup.
    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, host: str, port: int, monitor: Monitor) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.monitor = monitor
        super().__init__((host, port), _Handler)

    def handle_error(self, request: Any, client_address: Any) -> None:
        # Probes routinely disconnect early.
        if not isinstance(sys.exception(), OSError):
            logger.exception("a monitoring request failed")


class _Handler(BaseHTTPRequestHandler):
    server: _Server
    timeout = 10.0

    def do_GET(self) -> None:
        path = self.path.partition("?")[0]
        status, content_type, body = self.server.monitor.respond(path, self.headers.get("Accept", ""))
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def do_HEAD(self) -> None:
        self.do_GET()

    def log_message(self, format: str, *args: Any) -> None:
        logger.debug("%r", format % args)
