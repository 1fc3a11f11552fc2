"""The read-only HTTP server of the monitoring endpoints and the dashboard."""

import socket
import sys
import threading
from collections.abc import Callable
from email.message import Message
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler
from socketserver import ThreadingTCPServer
from typing import Any

from crescando.common.logs import get_logger
from crescando.errors import ClosedError, SpecError
from crescando.transport.addresses import PORT_MAX
from crescando.transport.causes import error_message

logger = get_logger(__name__)

PLAIN = "text/plain; charset=utf-8"

Response = tuple[HTTPStatus, str, bytes]
"""Status, content type and body."""

_SHUTDOWN_POLL_S = 0.1
_HEADERS = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; "
    "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}


class HttpServer:
    """Serves each GET or HEAD request in its own thread with ``respond(path, headers)``, once started."""

    def __init__(self, name: str, respond: Callable[[str, Message], Response]) -> None:
        self._name = name
        self._respond = respond
        self._lock = threading.Lock()
        self._serving: tuple[_Server, threading.Thread] | None = None
        self._is_stopped = False

    def start(self, host: str, port: int) -> str:
        """Start listening and return the base URL. Port 0 selects a free port.

        Raises
        ------
        SpecError
            If the address is unusable or the server is running.
        """
        name = self._name
        if type(port) is not int or not 0 <= port <= PORT_MAX:
            raise SpecError(f"the {name} port must be an integer from 0 to {PORT_MAX}, not {port!r}")
        # An empty host would bind every interface.
        if not isinstance(host, str) or not host:
            raise SpecError(f"the {name} host must be an address such as '127.0.0.1', not {host!r}")
        shown = f"[{host}]" if ":" in host else host
        with self._lock:
            if self._is_stopped:
                raise ClosedError(f"cannot serve {name}: the store is closed")
            if self._serving is not None:
                used = self._serving[0].server_address[1]
                raise SpecError(f"the {name} endpoint is already served on port {used}")
            try:
                server = _Server(host, port, self._respond)
            except (OSError, TypeError) as error:  # TypeError: the host name cannot be encoded.
                raise SpecError(
                    f"cannot serve {name} at {shown}:{port}: {error_message(error)}; "
                    "choose another host or port"
                ) from error
            thread = threading.Thread(
                target=server.serve_forever, args=(_SHUTDOWN_POLL_S,), name=f"crescando-{name}", daemon=True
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


class _Server(ThreadingTCPServer):
    # Not HTTPServer, whose bind blocks on a reverse DNS lookup.
    allow_reuse_address = True
    daemon_threads = True

    def __init__(self, host: str, port: int, respond: Callable[[str, Message], Response]) -> None:
        self.address_family = socket.AF_INET6 if ":" in host else socket.AF_INET
        self.respond = respond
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
        status, content_type, body = self.server.respond(path, self.headers)
        self.send_response(status)
        self.send_header("Content-Type", content_type)
        self.send_header("Content-Length", str(len(body)))
        for name, value in _HEADERS.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command != "HEAD":
            self.wfile.write(body)

    def do_HEAD(self) -> None:
        self.do_GET()

    def log_message(self, format: str, *args: Any) -> None:
        logger.debug("%r", format % args)
