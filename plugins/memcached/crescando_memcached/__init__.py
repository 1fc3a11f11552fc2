"""The engine plug-in ``memcached``: each storage node keeps its rows in its own memcached server."""

import os
import secrets
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress

from pymemcache.client.base import Client
from pymemcache.exceptions import MemcacheError

from crescando.engine import KvEngine, Workers

__all__ = ["MemcachedEngine"]

_ITEM_BYTES = 256 << 10
"""Longer rows are split, because a row above the server's item size limit would stop all its replicas."""

_PIPELINE = 512
"""Deletions per round trip. pymemcache sends all commands before it reads, so replies must fit the socket."""


class MemcachedEngine(KvEngine):
    """The reference engine over memcached.

    Parameters
    ----------
    workers : Workers
        Not used.
    servers : dict
        The ``host:port`` of each storage node's server, by node name.
    timeout_s : float
        A server that does not respond for this long has failed.
    """

    def __init__(self, workers: Workers, servers: object = None, timeout_s: object = 10.0) -> None:
        if not isinstance(servers, dict) or not servers:
            raise ValueError("the option servers must map each storage node, such as s1, to a 'host:port'")
        if not isinstance(timeout_s, int | float) or timeout_s <= 0:
            raise ValueError(f"the option timeout_s must be a positive number, not {timeout_s!r}")
        self._servers = {node: _parse(address) for node, address in servers.items()}
        if len(set(self._servers.values())) < len(servers):
            raise ValueError("two nodes share a server and would fail together; give each its own")
        self._server = _Server(timeout_s)
        super().__init__(self._server)

    def open(self, node: str) -> None:
        """Connect to the node's server and verify its settings."""
        if node not in self._servers:
            raise ValueError(f"storage node {node} has no server; add it to the option servers")
        self._server.connect(*self._servers[node])

    def close(self) -> None:
        """Delete this engine's rows from the server and disconnect."""
        self._server.close()


def _parse(address: object) -> tuple[str, int]:
    host, _, port = str(address).rpartition(":")
    if not (host.strip("[]") and port.isdecimal() and 0 < int(port) < 1 << 16):
        raise ValueError(f"a server address must be 'host:port', not {address!r}")
    return host.strip("[]"), int(port)


class _Server:
    """A `RowStore` on one connection. It never reconnects, because the server may have restarted."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._name = "memcached"
        self._client: Client | None = None
        self._n_items: dict[int, int] = {}
        self._item_bytes = _ITEM_BYTES
        self._pid = os.getpid()
        # At interpreter exit, `close` can overlap a scan cycle.
        self._lock = threading.RLock()

    def __str__(self) -> str:
        return self._name

    def connect(self, host: str, port: int) -> None:
        self._name = f"memcached at {host}:{port}"
        self._client = Client(
            (host, port),
            connect_timeout=self._timeout_s,
            timeout=self._timeout_s,
            no_delay=True,
            default_noreply=False,
            # Separates these rows from those of earlier incarnations and of other stores.
            key_prefix=f"crescando:{secrets.token_hex(8)}:",
        )
        with self._connection() as client:
            settings = client.stats("settings")
            if settings.get(b"evictions") != b"off" or settings.get(b"idle_timeout"):
                client.close()
                raise ValueError(
                    f"{self} evicts items or closes idle connections; start it with -M and no idle_timeout"
                )
            self._item_bytes = min(_ITEM_BYTES, settings[b"item_size_max"] // 2)

    @contextmanager
    def _connection(self) -> Iterator[Client]:
        with self._lock:
            client = self._client
            if client is None:
                raise ConnectionError(f"{self} is not connected; restart this storage node")
            try:
                yield client
            except (OSError, MemcacheError) as error:
                client.close()
                self._client = None
                raise ConnectionError(
                    f"{self} failed with {error!r}; restart it with enough memory, then this storage node"
                ) from error

    def _keys(self, row: int) -> list[str]:
        return [f"{row}.{item}" for item in range(self._n_items[row])]

    def put(self, rows: Mapping[int, bytes]) -> None:
        with self._connection() as client:
            items: dict[str, bytes] = {}
            for row, data in rows.items():
                parts = [data[at : at + self._item_bytes] for at in range(0, len(data), self._item_bytes)]
                self._n_items[row] = len(parts)
                items.update(zip(self._keys(row), parts, strict=True))
            if refused := client.set_many(items):
                raise MemcacheError(f"{len(refused)} items were not stored")

    def get(self, ids: Sequence[int]) -> dict[int, bytes]:
        with self._connection() as client:
            wanted = {row: self._keys(row) for row in ids}
            found = client.get_many([key for keys in wanted.values() for key in keys])
        return {
            row: b"".join(found[key] for key in keys)
            for row, keys in wanted.items()
            if all(key in found for key in keys)
        }

    def delete(self, ids: Sequence[int]) -> None:
        with self._connection() as client:
            keys = [key for row in ids for key in self._keys(row)]
            for start in range(0, len(keys), _PIPELINE):
                client.delete_many(keys[start : start + _PIPELINE])
            for row in ids:
                del self._n_items[row]

    def close(self) -> None:
        # A forked child must not delete its parent's rows when it exits.
        if os.getpid() == self._pid:
            with suppress(ConnectionError), self._connection() as client:
                self.delete(list(self._n_items))
                client.close()
                self._client = None
