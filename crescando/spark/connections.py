"""A per-process pool of cluster connections for Spark drivers and Python workers.

Invariants:

- Only a `ConnectionInfo` is sent between Spark's processes. Each process reads the certificate from its path.
- An idle connection is closed before Spark kills its idle worker, which gets no chance to clean up.
- A forked child never uses its parent's connections.
"""

import gc
import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import cache
from typing import TYPE_CHECKING

from crescando.common.threads import Mutex
from crescando.errors import ClosedError, CrescandoError, StatementError
from crescando.spark.files import is_worker, shipped_certificate

if TYPE_CHECKING:
    from crescando.cluster.remote import RemoteCluster
    from crescando.cluster.session.store import Store

IDLE_S = 20.0
"""Idle time before a connection is closed. Spark kills idle workers after a minute."""

PROBE_AFTER_S, PROBE_TIMEOUT_S = 2.0, 2.0
"""The idle time after which a connection is probed before reuse, and the probe's timeout."""

CONNECT_S = 30.0
"""Connection timeout; long enough to outlast a leader election."""


@dataclass(frozen=True, slots=True)
class ConnectionInfo:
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
class _PooledConnection:
    store: Store[RemoteCluster]
    n_users: int = 0
    n_uses: int = 0
    """Total acquisitions, from which the idle timer detects use since it started."""
    has_timer: bool = False
    """Whether an idle timer is running; there is at most one."""
    used_s: float = field(default_factory=time.monotonic)
    """When the connection was last released or probed."""

    def is_alive(self) -> bool:
        """Return whether the connection is reusable. Probe it if idle: the cluster may have dropped it."""
        if self.store.is_closed or self.store.cluster.default.is_over:
            return False
        if time.monotonic() - self.used_s > PROBE_AFTER_S:
            try:
                self.store.tables(timeout_s=PROBE_TIMEOUT_S)
            except ClosedError:
                return False
            except CrescandoError:
                # A new connection would fail too, and the caller's own error is more informative.
                return True
            self.used_s = time.monotonic()
        return True


@dataclass(slots=True)
class _ConnectionPool:
    """The reusable connections of this process, one per `ConnectionInfo`."""

    pooled: dict[ConnectionInfo, _PooledConnection] = field(default_factory=dict)
    lock: Mutex = field(default_factory=Mutex)
    connect_locks: dict[ConnectionInfo, Mutex] = field(default_factory=dict)
    """Held while connecting. One per cluster, so that an unresponsive cluster does not block the others."""

    def reset(self) -> None:
        """Discard the parent's connections and locks in a forked child, without closing them."""
        self.pooled, self.lock, self.connect_locks = {}, Mutex(), {}

    def acquire(self, target: ConnectionInfo, connect_s: float) -> _PooledConnection:
        from crescando import connect

        with self.lock:
            connect_lock = self.connect_locks.setdefault(target, Mutex())
        with connect_lock:
            found = self._add_user(target, None)
            if found is not None and not found.is_alive():
                self.drop(target, found)
                self.release(target, found)
                found = None
            if found is None:
                store = connect(
                    target.url, tls=target.certificate(), client=target.client, connect_s=connect_s
                )
                found = self._add_user(target, _PooledConnection(store))
            assert found is not None
            return found

    def _add_user(self, target: ConnectionInfo, new: _PooledConnection | None) -> _PooledConnection | None:
        """Store `new`, if given, then add a user to the pooled connection and return it, if there is one."""
        with self.lock:
            if new is not None:
                self.pooled[target] = new
            found = self.pooled.get(target)
            if found is not None:
                found.n_users += 1
                found.n_uses += 1
            return found

    def release(self, target: ConnectionInfo, used: _PooledConnection) -> None:
        with self.lock:
            used.n_users -= 1
            used.used_s = time.monotonic()
            if used.n_users == 0 and not used.has_timer:
                self._set_timer(target, used)

    def _set_timer(self, target: ConnectionInfo, entry: _PooledConnection) -> None:
        entry.has_timer = True
        timer = threading.Timer(IDLE_S, self._close_if_idle, (target, entry, entry.n_uses))
        timer.daemon = True
        timer.start()

    def _close_if_idle(self, target: ConnectionInfo, entry: _PooledConnection, n_uses: int) -> None:
        """Close a connection that was unused since its timer started, or else start another timer."""
        with self.lock:
            entry.has_timer = False
            if entry.n_users:
                return  # The last release starts a new timer.
            if entry.n_uses != n_uses:
                self._set_timer(target, entry)
                return
            if self.pooled.get(target) is entry:
                del self.pooled[target]
        entry.store.close()

    def drop(self, target: ConnectionInfo, broken: _PooledConnection) -> None:
        with self.lock:
            if self.pooled.get(target) is broken:
                del self.pooled[target]


_pool = _ConnectionPool()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_pool.reset)


def open_connection(target: ConnectionInfo) -> Store[RemoteCluster] | None:
    """Return this process's connection to a cluster, if it has one. It may be closed at any time."""
    found = _pool.pooled.get(target)
    return None if found is None else found.store


@cache
def _freeze_modules() -> None:
    """Hide the modules from the garbage collection that a Spark worker runs between any two tasks."""
    if is_worker():
        gc.freeze()


@contextmanager
def connected(target: ConnectionInfo, timeout_s: float | None = None) -> Iterator[Store[RemoteCluster]]:
    """Yield this process's pooled connection to a cluster, connecting if necessary.

    `timeout_s` can only shorten `CONNECT_S`.
    """
    entry = _pool.acquire(target, CONNECT_S if timeout_s is None else min(timeout_s, CONNECT_S))
    _freeze_modules()
    try:
        yield entry.store
    except StatementError:
        raise
    except CrescandoError:
        # The connection may be broken, so the next caller gets a new one.
        _pool.drop(target, entry)
        raise
    finally:
        _pool.release(target, entry)
