"""A per-process pool of cluster connections for Spark drivers and Python workers.

Invariants:

- Only a `ConnectionInfo` is sent between Spark's processes. Each process reads the certificate from its path.
- An idle connection is closed before Spark kills its idle worker, which gets no chance to clean up.
- A forked child never uses its parent's connections.
"""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from crescando.errors import ClosedError, CrescandoError, StatementError
from crescando.spark.files import shipped_certificate

if TYPE_CHECKING:
    from crescando.client.store import Store
    from crescando.cluster.remote import RemoteCluster

IDLE_S = 20.0
"""Idle time before a connection is closed. Spark kills idle workers after a minute."""

TRUSTED_S, TRIED_S = 2.0, 2.0
"""The idle time after which a connection is probed before reuse, and the probe's timeout."""

CONNECT_S = 30.0
"""Connection timeout; long enough to outlast a leader election."""


@dataclass(frozen=True, slots=True)
class Place:
    """The address of a cluster and the credentials for it; also the key of the pool.

    Attributes
    ----------
    url : str
        As for `crescando.connect`.
    tls : str
        The path of the client's certificate or its directory, identical on every host.
    client : str
        The client name, if `tls` is a directory. Any number of workers may share it.
    shipped : str or None
        The name under which Spark may have shipped `tls`; such a copy takes precedence.
    """

    url: str
    tls: str
    client: str = "app"
    shipped: str | None = None

    def certificate(self) -> str:
        """Return the certificate's path on this host."""
        return str((self.shipped and shipped_certificate(self.shipped)) or self.tls)


@dataclass(slots=True)
class _Kept:
    store: Store[RemoteCluster]
    n_users: int = 0
    n_uses: int = 0
    """Total acquisitions, from which the idle timer detects use since it started."""
    is_timed: bool = False
    """Whether an idle timer is running; there is at most one."""
    used_s: float = field(default_factory=time.monotonic)
    """When the connection was last released or probed."""

    def is_alive(self) -> bool:
        """Return whether the connection is reusable. Probe it if idle: the cluster may have dropped it."""
        if self.store.is_closed or self.store.cluster.default.is_over:
            return False
        if time.monotonic() - self.used_s > TRUSTED_S:
            try:
                self.store.tables(timeout_s=TRIED_S)
            except ClosedError:
                return False
            except CrescandoError:
                # A new connection would fail too, and the caller's own error is more informative.
                return True
            self.used_s = time.monotonic()
        return True


@dataclass(slots=True)
class _Connections:
    """The reusable connections of this process, one per `ConnectionInfo`."""

    kept: dict[Place, _Kept] = field(default_factory=dict)
    lock: threading.Lock = field(default_factory=threading.Lock)
    doors: dict[Place, threading.Lock] = field(default_factory=dict)
    """Held while connecting. One per cluster, so that an unresponsive cluster does not block the others."""

    def forget(self) -> None:
        """Discard the parent's connections and locks in a forked child, without closing them."""
        self.kept, self.lock, self.doors = {}, threading.Lock(), {}

    def take(self, place: Place, connect_s: float) -> _Kept:
        from crescando import connect

        with self.lock:
            door = self.doors.setdefault(place, threading.Lock())
        with door:
            found = self._lend(place, None)
            if found is not None and not found.is_alive():
                self.drop(place, found)
                self.give_back(place, found)
                found = None
            if found is None:
                made = connect(place.url, tls=place.certificate(), client=place.client, connect_s=connect_s)
                found = self._lend(place, _Kept(made))
            assert found is not None
            return found

    def _lend(self, place: Place, made: _Kept | None) -> _Kept | None:
        """Store `new`, if given, then add a user to the pooled connection and return it, if there is one."""
        with self.lock:
            if made is not None:
                self.kept[place] = made
            found = self.kept.get(place)
            if found is not None:
                found.n_users += 1
                found.n_uses += 1
            return found

    def give_back(self, place: Place, used: _Kept) -> None:
        with self.lock:
            used.n_users -= 1
            used.used_s = time.monotonic()
            if used.n_users == 0 and not used.is_timed:
                self._set_timer(place, used)

    def _set_timer(self, place: Place, kept: _Kept) -> None:
        kept.is_timed = True
        timer = threading.Timer(IDLE_S, self._close_rested, (place, kept, kept.n_uses))
        timer.daemon = True
        timer.start()

    def _close_rested(self, place: Place, kept: _Kept, n_uses: int) -> None:
        with self.lock:
            kept.is_timed = False
            if kept.n_users:
                return  # The last release starts a new timer.
            if kept.n_uses != n_uses:
                self._set_timer(place, kept)
                return
            if self.kept.get(place) is kept:
                del self.kept[place]
        kept.store.close()

    def drop(self, place: Place, broken: _Kept) -> None:
        with self.lock:
            if self.kept.get(place) is broken:
                del self.kept[place]


_connections = _Connections()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_connections.forget)


@contextmanager
def connected(place: Place, timeout_s: float | None = None) -> Iterator[Store[RemoteCluster]]:
    """Yield this process's pooled connection to a cluster, connecting if necessary.

    `timeout_s` can only shorten `CONNECT_S`.
    """
    lent = _connections.take(place, CONNECT_S if timeout_s is None else min(timeout_s, CONNECT_S))
    try:
        yield lent.store
    except StatementError:
        raise
    except CrescandoError:
        # The connection may be broken, so the next caller gets a new one.
        _connections.drop(place, lent)
        raise
    finally:
        _connections.give_back(place, lent)
