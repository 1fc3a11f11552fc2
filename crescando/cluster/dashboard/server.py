"""The dashboard's HTTP server. A thread samples the cluster, so that requests never contact it.

If sampling fails or is slow, the last sample is served and marked as stale.
"""

import ipaddress
import json
import threading
import time
from collections import deque
from collections.abc import Callable
from email.message import Message
from http import HTTPStatus
from importlib.resources import files
from typing import Any
from urllib.parse import urlsplit

from crescando.cluster.dashboard.view import Service, view_of, with_service
from crescando.cluster.nodes.monitor.health import Health
from crescando.cluster.nodes.monitor.http_server import PLAIN, HttpServer, Response
from crescando.common.logs import get_logger
from crescando.errors import CrescandoError

logger = get_logger(__name__)

HISTORY_S = 300.0
STALE_S = 10.0
"""Longer than the sampling interval plus the timeout for one unresponsive node."""

_FILES = {
    "/": ("page.html", "text/html"),
    "/page.css": ("page.css", "text/css"),
    "/page.js": ("page.js", "text/javascript"),
}


class Dashboard:
    """Serves the page and calls `health` every `interval_s` seconds, from `start` until `stop`."""

    def __init__(
        self, health: Callable[[], Health], interval_s: float = 1.0, service: Callable[[], Service] = Service
    ) -> None:
        self._health, self._service = health, service
        self._interval_s = interval_s
        self._host = ""
        self._server = HttpServer("dashboard", self._respond)
        self._sampler = threading.Thread(target=self._sample, name="crescando-sampler", daemon=True)
        self._stopped = threading.Event()
        # Replaced as a whole, so that request threads need no lock.
        self._latest: tuple[float, dict[str, Any] | None] = time.monotonic(), None
        self._error = ""

    def start(self, host: str, port: int) -> str:
        """Start listening and sampling, and return the URL."""
        url = self._server.start(host, port)
        self._host, self._latest = host.lower(), (time.monotonic(), None)
        self._sampler.start()
        return url

    def stop(self, timeout_s: float) -> None:
        """Close the port and wait for a sample in progress."""
        self._stopped.set()
        self._server.stop()
        if self._sampler.is_alive():
            self._sampler.join(timeout_s)

    def _sample(self) -> None:
        history: deque[dict[str, Any]] = deque()
        previous = None
        while not self._stopped.is_set():
            try:
                health = self._health()
                view = with_service(view_of(health, previous), self._service())
            except (CrescandoError, OSError) as error:
                self._error = str(error)
            except Exception:
                if not self._error:
                    logger.exception("the dashboard could not sample the cluster")
                self._error = "sampling failed; see the log"
            else:
                previous, now_s = health, time.monotonic()
                history.append({"time_s": now_s, **view["totals"]})
                while history[0]["time_s"] < now_s - HISTORY_S:
                    history.popleft()
                self._latest, self._error = (now_s, {**view, "history": list(history)}), ""
            self._stopped.wait(self._interval_s)

    def _respond(self, path: str, headers: Message) -> Response:
        if not self._is_allowed(str(headers.get("Host", ""))):
            return HTTPStatus.FORBIDDEN, PLAIN, b"unexpected Host header; use localhost or an IP address\n"
        if path == "/state.json":
            sampled_s, view = self._latest
            age_s = time.monotonic() - sampled_s
            stale = self._error or ("the cluster is slow to respond" if age_s > STALE_S else "")
            state = {"age_s": age_s, "stale": stale, "view": view}
            return HTTPStatus.OK, "application/json", json.dumps(state).encode()
        if path not in _FILES:
            return HTTPStatus.NOT_FOUND, PLAIN, b"not found\n"
        name, content_type = _FILES[path]
        return (
            HTTPStatus.OK,
            f"{content_type}; charset=utf-8",
            (files("crescando.cluster.dashboard") / name).read_bytes(),
        )

    def _is_allowed(self, header: str) -> bool:
        # Check the Host header against DNS rebinding. That needs a host name that an attacker controls, so
        # any IP address is safe. The port is ignored, because a tunnel may change it.
        try:
            name = urlsplit(f"//{header}").hostname
            if name not in ("localhost", self._host):
                ipaddress.ip_address(name or "")
        except ValueError:
            return False
        return True
