"""Periodic checks of established connections: keepalives, idle timeouts, certificate expiry and reload.

Idle time is measured on the monotonic clock and excludes pauses of this process. The wall clock is used only
for certificates.
"""

from __future__ import annotations

import asyncio
import datetime
import logging
import random
import time
from collections.abc import Callable, Collection

from crescando.transport.connection import Connection
from crescando.transport.credentials import Credentials
from crescando.transport.handshake import SocketLimits
from crescando.transport.link import Link

logger = logging.getLogger(__name__)

RENEWAL_S = 60.0
"""After credentials change, every connection is closed within this time, so that it is verified again."""

_LOOKS = 3
"""Checks per idle timeout; the first that finds a connection idle sends a ping."""


class Tending:
    """Runs the checks for one socket transport on a timer.

    `links` returns all connections, `ping` sends a keepalive request, and `on_reload` is called when new
    credentials take effect.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        limits: SocketLimits,
        rng: random.Random,
        credentials: Credentials | None,
        *,
        links: Callable[[], Collection[Link]],
        probe: Callable[[Connection], object],
        renewed: Callable[[], object],
    ) -> None:
        self._loop = loop
        self._limits = limits
        self._rng = rng
        self._credentials = credentials
        self._links = links
        self._probe = probe
        self._renewed = renewed
        self._timer: asyncio.TimerHandle | None = None
        self.refreshed_s = loop.time()
        self._warned = ""

    def start(self) -> None:
        """Schedule the next check, unless one is scheduled."""
        if self._timer is None:
            interval_s = min(self._limits.idle_s / _LOOKS, self._limits.refresh_s)
            due_s = self._loop.time() + interval_s
            self._timer = self._loop.call_at(due_s, self._look_again, due_s)

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _look_again(self, due_s: float) -> None:
        self._timer = None
        self.start()
        self.look(due_s)

    def look(self, due_s: float) -> None:
        """Run the checks that were scheduled for `due_s`."""
        now_s, today_s = self._loop.time(), time.time()
        if self._credentials is not None and now_s - self.refreshed_s >= self._limits.refresh_s:
            self.refreshed_s = now_s
            self._refresh(self._credentials, today_s)
        for link in [link for link in self._links() if link.channel is not None]:
            # A late timer means that this process was paused, which must not count against the peer.
            link.heard_s += now_s - due_s
            self._look_at(link, now_s, today_s)

    def _refresh(self, credentials: Credentials, today_s: float) -> None:
        if credentials.refresh():
            self._renew(credentials, today_s)
        certificate = credentials.tls.certificate
        if certificate.is_aging(today_s) and self._warned != certificate.serial:
            self._warned = certificate.serial
            left = datetime.timedelta(seconds=int(certificate.expires_s - today_s))
            logger.warning("the certificate %s expires in %s; renew it", certificate.serial, left)

    def _renew(self, credentials: Credentials, today_s: float) -> None:
        """Expire connections at random times, so that peers reconnect gradually; denied ones at once."""
        self._renewed()
        for link in self._links():
            left_s = link.ends_s - today_s
            link.ends_s = today_s + self._rng.uniform(0.0, max(0.0, min(RENEWAL_S, left_s / 2)))
            if link.certificate is not None and credentials.denial_of(link.certificate):
                link.ends_s = today_s

    def _look_at(self, link: Link, now_s: float, today_s: float) -> None:
        connection = link.connection
        if today_s >= link.ends_s:
            connection.close("certificate expired or credentials changed")
        elif connection.is_heard:
            connection.is_heard, link.heard_s = False, now_s
        elif now_s - link.heard_s >= self._limits.idle_s:
            connection.abort(f"idle timeout: nothing received for {self._limits.idle_s:g} s")
        elif now_s - link.heard_s >= self._limits.idle_s / _LOOKS:
            self._probe(connection)
