"""Periodic checks of established connections: keepalives, idle timeouts, certificate expiry and reload.

Idle time is measured on the monotonic clock and excludes pauses of this process. The wall clock is used only
for certificates.
"""

import asyncio
import datetime
import random
from collections.abc import Callable, Collection

from crescando.common.clock import time
from crescando.common.logs import get_logger
from crescando.transport.connection import StreamConnection
from crescando.transport.credentials import Credentials
from crescando.transport.handshake import SocketLimits
from crescando.transport.link import SocketLink

logger = get_logger(__name__)

RENEWAL_S = 60.0
"""After credentials change, every connection is replaced or closed within this time, so that it is verified
again. The first attempt is in the first third, and one that has not been replaced closes in the last."""

PING_S, SILENT_S = 1.0, 3.0
"""The silence after which a dialler sends a ping, and after which it tries a new connection. A gateway may
have forgotten the old one."""

_CHECKS = 3
"""Checks per idle timeout; the first that finds a connection idle sends a ping."""


class Keepalive:
    """Runs the checks for one socket transport on a timer.

    `links` returns all connections, `ping` sends a keepalive request, `renew` requests a successor, and
    `on_reload` is called when new credentials take effect.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        limits: SocketLimits,
        rng: random.Random,
        credentials: Credentials | None,
        *,
        links: Callable[[], Collection[SocketLink]],
        ping: Callable[[StreamConnection], object],
        renew: Callable[[SocketLink], None],
        on_reload: Callable[[], object],
    ) -> None:
        self._loop = loop
        self._limits = limits
        self._rng = rng
        self._credentials = credentials
        self._links = links
        self._ping = ping
        self._renew = renew
        self._on_reload = on_reload
        self._timer: asyncio.TimerHandle | None = None
        self.refreshed_s = loop.time()
        self._warned_serial = ""

    def start(self) -> None:
        """Schedule the next check, unless one is scheduled."""
        if self._timer is None:
            interval_s = min(self._limits.idle_s / _CHECKS, self._limits.refresh_s, PING_S)
            due_s = self._loop.time() + interval_s
            self._timer = self._loop.call_at(due_s, self._on_timer, due_s)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self, due_s: float) -> None:
        self._timer = None
        self.start()
        self.check(due_s)

    def check(self, due_s: float) -> None:
        """Run the checks that were scheduled for `due_s`."""
        now_s, wall_s = self._loop.time(), time.time()
        if (credentials := self._credentials) is not None:
            # After an expiry, all nodes must return together, or the first would expel the last.
            has_expired = wall_s >= credentials.tls.certificate.expires_s
            if has_expired or now_s - self.refreshed_s >= self._limits.refresh_s:
                self.refreshed_s = now_s
                self._refresh(credentials, wall_s)
        for link in [link for link in self._links() if link.channel is not None]:
            # A late timer means that this process was paused, which must not count against the peer.
            link.active_s += now_s - due_s
            self._check_link(link, now_s, wall_s)

    def _refresh(self, credentials: Credentials, wall_s: float) -> None:
        if credentials.refresh():
            self._expire_connections(credentials, wall_s)
        certificate = credentials.tls.certificate
        if certificate.is_aging(wall_s) and self._warned_serial != certificate.serial:
            self._warned_serial = certificate.serial
            left = datetime.timedelta(seconds=int(certificate.expires_s - wall_s))
            logger.warning("the certificate %s expires in %s; renew it", certificate.serial, left)

    def _expire_connections(self, credentials: Credentials, wall_s: float) -> None:
        """Renew connections at random times, so that peers reconnect gradually; close denied ones at once."""
        self._on_reload()
        for link in self._links():
            left_s = max(0.0, min(RENEWAL_S, link.expires_s - wall_s))
            link.renews_s = wall_s + self._rng.uniform(0.0, left_s / 3)
            link.expires_s = wall_s + left_s - self._rng.uniform(0.0, left_s / 3)
            if link.certificate is not None and credentials.denial_of(link.certificate):
                link.expires_s = wall_s

    def _check_link(self, link: SocketLink, now_s: float, wall_s: float) -> None:
        """Renew or close an outdated connection. Ping a silent one, then renew it, and finally abort it."""
        connection, silent_s = link.connection, now_s - link.active_s
        if link.renews_s <= wall_s < link.expires_s:
            self._renew(link)
        if wall_s >= link.expires_s:
            connection.close("certificate expired or credentials changed")
        elif connection.has_received:
            connection.has_received, link.active_s = False, now_s
        elif silent_s >= self._limits.idle_s:
            connection.abort(f"idle timeout: nothing received for {self._limits.idle_s:g} s")
        elif not link.is_incoming or silent_s >= self._limits.idle_s / _CHECKS:
            self._ping(connection)
            if not link.is_incoming and silent_s >= SILENT_S:
                self._renew(link)

    def needs_successor(self, link: SocketLink) -> bool:
        """Return whether a connection is outdated, or still silent."""
        is_silent = not link.connection.has_received and self._loop.time() - link.active_s >= SILENT_S
        return is_silent or time.time() >= link.renews_s
