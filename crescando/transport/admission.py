"""Admission control for the incoming connections of `sockets.SocketTransport`.

At the limit for half-open (unauthenticated) connections, the oldest is evicted. A flood of idle connections
therefore cannot lock out peers that complete the handshake quickly. At the limit for established connections,
the new one is refused.
"""

from collections import Counter
from collections.abc import Callable, Hashable

from crescando.transport.handshake import SocketLimits

HALF_OPEN_DIVISOR, CLIENTS_DIVISOR = 4, 2
"""Half-open connections may use a quarter of the open-file limit and clients half.

The rest is reserved for cluster processes and local files.
"""


def files_max() -> int:
    """Return this process's open-file limit."""
    import resource  # Unix only, and an embedded store imports this module.

    soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
    return soft if soft != resource.RLIM_INFINITY else 1 << 20


class HalfOpenLimiter[C]:
    """Limits half-open connections, in total and per address; `abort` closes an evicted one."""

    def __init__(self, n_max: int, n_per_address_max: int, abort: Callable[[C], None]) -> None:
        self._n_max = n_max
        self._n_per_address_max = n_per_address_max
        self._abort = abort
        self._waiting: dict[C, str] = {}
        self._by_address: dict[str, dict[C, None]] = {}

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, connection: C, address: str) -> None:
        """Add a connection, evicting an older one if a limit is reached."""
        from_address = self._by_address.get(address, {})
        if len(from_address) >= self._n_per_address_max:
            self._evict(next(iter(from_address)))
        elif len(self._waiting) >= self._n_max:
            # Evict from the address with the most, so that a peer with one connection keeps it.
            busiest = max(self._by_address.values(), key=len)
            self._evict(next(iter(busiest)))
        self._waiting[connection] = address
        self._by_address.setdefault(address, {})[connection] = None

    def discard(self, connection: C) -> None:
        """Remove a connection that is established or closed."""
        address = self._waiting.pop(connection, None)
        if address is None:
            return
        from_address = self._by_address[address]
        del from_address[connection]
        if not from_address:
            del self._by_address[address]

    def _evict(self, connection: C) -> None:
        self.discard(connection)
        self._abort(connection)


class ConnectionLimiter[C]:
    """Limits accepted connections, per certificate and for all clients. `n_files` is the open-file limit."""

    def __init__(self, limits: SocketLimits, n_files: int) -> None:
        self._n_files = n_files
        self._n_clients_max = max(1, min(limits.client_sessions_max, n_files // CLIENTS_DIVISOR))
        # Whatever the settings, one certificate cannot take every client connection.
        self._n_per_holder_max = max(1, min(limits.sessions_of_certificate_max, self._n_clients_max // 2))
        self._admitted: dict[C, tuple[Hashable, bool]] = {}
        self._by_holder: Counter[Hashable] = Counter()
        self._n_clients = 0

    def __len__(self) -> int:
        return len(self._admitted)

    def refusal(self, holder: Hashable, name: str, *, is_client: bool) -> str:
        """Return why another connection exceeds a limit, or an empty string.

        `holder` identifies the peer's certificate, and `name` is used in the message.
        """
        if self._by_holder[holder] >= self._n_per_holder_max:
            return (
                f"reached the limit of {self._n_per_holder_max} connections for the certificate of {name}; "
                "close unused stores, give each program its own certificate, or raise "
                "network.sessions_of_certificate_max in the cluster file (capped at half of the "
                f"{self._n_clients_max} connections allowed for all clients)"
            )
        if is_client and self._n_clients >= self._n_clients_max:
            return (
                f"reached the limit of {self._n_clients_max} client connections; close unused stores, or "
                "raise network.client_sessions_max in the cluster file (capped at half of the "
                f"{self._n_files} files that the process can open; see ulimit -n)"
            )
        return ""

    def add(self, connection: C, holder: Hashable, *, is_client: bool) -> None:
        self._admitted[connection] = holder, is_client
        self._by_holder[holder] += 1
        self._n_clients += is_client

    def discard(self, connection: C) -> None:
        """Remove a closed connection, if it was counted."""
        entry = self._admitted.pop(connection, None)
        if entry is None:
            return
        holder, is_client = entry
        self._n_clients -= is_client
        self._by_holder[holder] -= 1
        if not self._by_holder[holder]:
            del self._by_holder[holder]
