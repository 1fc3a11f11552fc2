"""The server, which accepts connections and keeps the state that they share."""

from __future__ import annotations

import asyncio
import concurrent.futures
import secrets
import threading
from collections.abc import Callable
from math import inf
from time import monotonic
from typing import TYPE_CHECKING, Any, Self
from urllib.parse import quote

from crescando.common.lazy import resolve_loaded
from crescando.common.logs import get_logger
from crescando.compute.warming import warm_kernels
from crescando.errors import SpecError
from crescando_postgres import auth
from crescando_postgres.activity import signals, views  # noqa: F401  # They register functions and views.
from crescando_postgres.activity.forwarding import CancelForwarder
from crescando_postgres.activity.monitor import Monitor
from crescando_postgres.connection import READ_AHEAD_BYTES, Connection
from crescando_postgres.endpoint import BACKLOG, DEFAULT_ADDRESS, Endpoint, join_address
from crescando_postgres.errors import PgError
from crescando_postgres.limits import Limits
from crescando_postgres.session import Shared
from crescando_postgres.session.settings import SLOW_LOG, duration

if TYPE_CHECKING:
    import crescando
from crescando.client.futures.workers import SPARES

_log = get_logger(__name__)

_CHECK_INTERVAL_S = 0.5
_SHUTDOWN_S = 10.0


class Server:
    """Serves a store to PostgreSQL clients on the running event loop.

    Parameters
    ----------
    store : Store
        The store to serve. The caller closes it after the server.
    listen : str or Endpoint
        A loopback ``HOST:PORT``, or an `Endpoint` with TLS settings.
    password : str, optional
        The password of the user ``crescando``. By default one is generated; see `password` and `url`.
    read_only_password : str, optional
        The password of the user ``crescando_readonly``, who cannot log in without one.
    limits : Limits, optional
        Resource limits.

    Attributes
    ----------
    on_store_stopped : callable or None
        Called in the loop while the store has a ``stop_reason``. The server then refuses all clients.

    Raises
    ------
    SpecError
        If the address or a password is invalid.
    """

    def __init__(
        self,
        store: crescando.Store[Any],
        listen: str | Endpoint = DEFAULT_ADDRESS,
        *,
        password: str | None = None,
        read_only_password: str | None = None,
        limits: Limits | None = None,
    ) -> None:
        self.store = store
        resolve_loaded()  # An import would delay all sessions of the loop.
        warm_kernels()  # The client of a cluster also merges and encodes results with them.
        self.endpoint = Endpoint(listen) if isinstance(listen, str) else listen
        self.password = auth.generate_password() if password is None else password
        self.logins = auth.Logins(self.password, read_only_password)
        self._read_only_password = read_only_password
        self._reloading = threading.Lock()
        self.limits = limits or Limits()
        self.shared = Shared(store)
        self.defaults = {"max_connections": str(self.limits.max_connections)}
        self._monitor = Monitor(store, self.shared.backends.census, self.limits.max_connections)
        self._forwarder = CancelForwarder(self.shared.peers)
        self._has_logged_stop = False
        self.on_store_stopped: Callable[[], object] | None = None
        self.buffered_bytes = 0
        # The loop fills and empties this within one callback, so all connections can share it.
        self.turns = self.shared.turns
        self.read_buffer = memoryview(bytearray(READ_AHEAD_BYTES))
        self._pending: dict[Connection, None] = {}
        self._admitted: dict[int, Connection] = {}
        self._listeners: list[asyncio.Server] = []
        self._timer: asyncio.TimerHandle | None = None

    @property
    def port(self) -> int:
        """The port; after `start`, the selected one."""
        return self.endpoint.port

    @property
    def url(self) -> str:
        """The connection URL, including the password."""
        return connection_url(self.endpoint, auth.USER, self.password)

    @property
    def n_connections(self) -> int:
        """The number of authenticated connections."""
        return len(self._admitted)

    async def start(self) -> None:
        """Accept connections; raise `SpecError` if the address cannot be bound."""
        self.endpoint.bind()
        self._begin()
        self._monitor.watch()
        loop = asyncio.get_running_loop()
        for each in self.endpoint.bind():
            self._listeners.append(
                await loop.create_server(lambda: Connection(self), sock=each, backlog=BACKLOG)
            )

    def _begin(self) -> None:
        self._check()
        self.shared.peers.add(self.shared.backends)
        self.shared.siblings.start()
        SPARES.keep_for(self)

    def log_slow_statements(self, min_duration_ms: int | None) -> None:
        """Set ``log_min_duration_statement`` for new sessions; None turns the log off."""
        if (value := "-1" if min_duration_ms is None else duration(str(min_duration_ms))) is None:
            raise SpecError(
                f"min_duration_ms must be a non-negative integer or None, not {min_duration_ms!r}"
            )
        self.defaults[SLOW_LOG] = value

    def serve_metrics(self, port: int = 9400, *, host: str = "127.0.0.1") -> str:
        """Like ``Cluster.serve_metrics``, with the server and its followers, until the server closes."""
        return self._monitor.endpoints.start(host, port)

    def serve_dashboard(self, port: int = 9300, *, host: str = "127.0.0.1") -> str:
        """Like ``Cluster.serve_dashboard``, with the server and its followers, until the server closes."""
        return self._monitor.dashboard.start(host, port)

    def reload(self, *, password: str | None = None, read_only_password: str | None = None) -> None:
        """Read the certificate and key again, and replace the given passwords. Any thread may call this.

        Connections stay open. If a file or password is invalid, it raises `SpecError` and changes nothing.
        """
        with self._reloading:
            password = self.password if password is None else password
            if read_only_password is None:
                read_only_password = self._read_only_password
            tls = self.endpoint.read_tls()
            self.logins.replace(password, read_only_password)
            self.endpoint.tls, self.password, self._read_only_password = tls, password, read_only_password

    async def close(self) -> None:
        """Stop listening, roll back open transactions and disconnect the clients with SQLSTATE 57P01.

        A change that has been sent to the store first reports its result, or else SQLSTATE 40003.
        """
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        self._monitor.stop()
        SPARES.release(self)
        while self._listeners:
            self._listeners.pop().close()
        self.endpoint.close()
        connections = [*self._pending, *self._admitted.values()]
        for connection in connections:
            connection.terminate(self._farewell())
        if connections:
            _, unfinished = await asyncio.wait([each.task for each in connections], timeout=_SHUTDOWN_S)
            if unfinished:
                _log.warning("%d sessions did not close within %g s", len(unfinished), _SHUTDOWN_S)
        self.shared.peers.remove(self.shared.backends)
        await self._forwarder.close()

    async def __aenter__(self) -> Self:
        await self.start()
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()

    def _farewell(self) -> PgError:
        cause = "because the store has stopped" if self.store.stop_reason else "due to administrator command"
        return PgError("57P01", f"terminating connection {cause}")

    def _check(self) -> None:
        """Enforce all timeouts with one timer, which costs less than a timer for each message."""
        interval_s = min(_CHECK_INTERVAL_S, self.limits.login_timeout_s, self.limits.stall_timeout_s or inf)
        self._timer = asyncio.get_running_loop().call_later(interval_s, self._check)
        now = self._monitor.heartbeat_s = monotonic()
        for connection in (*self._pending, *self._admitted.values()):
            connection.check(now)
        self.shared.databases.end_orphans()
        # Statements such as SELECT 1 need no store, and would let a health check pass.
        if self.store.stop_reason:
            for connection in self._admitted.values():
                connection.terminate(self._farewell())
            if self.on_store_stopped is not None:
                self.on_store_stopped()
            elif not (self._has_logged_stop or self.store.is_closed):
                self._has_logged_stop = True
                _log.error("the store is unavailable: %s", self.store.stop_reason)

    # Called by connections

    def add_pending(self, connection: Connection) -> None:
        """Register a new connection."""
        if len(self._pending) >= self.limits.max_pending_logins:
            # Refusing the newest instead would let silent connections lock everybody out.
            oldest = next(iter(self._pending))
            del self._pending[oldest]
            oldest.end(PgError("53300", "too many connections are waiting to authenticate"))
        self._pending[connection] = None
        if self._timer is None:
            connection.end()  # Accepted just before `close`.

    def admit(self, connection: Connection) -> int:
        """Count an authenticated connection against the limit, and return its process ID."""
        if not self._claim_place():
            hint = f"The limit is {self.limits.max_connections}; the option --max-connections sets it."
            raise PgError("53300", "sorry, too many clients already", hint=hint)
        process_id = 0
        while not process_id or process_id in self._admitted:
            process_id = secrets.randbits(31)
        self._pending.pop(connection, None)
        self._admitted[process_id] = connection
        return process_id

    def _claim_place(self) -> bool:
        return len(self._admitted) < self.limits.max_connections

    def remove(self, connection: Connection, process_id: int) -> None:
        """Forget a connection that has ended."""
        self._pending.pop(connection, None)
        self._admitted.pop(process_id, None)

    async def cancel(self, process_id: int, key: bytes) -> None:
        """Serve a CancelRequest, which a load balancer may have sent here for another server."""
        if process_id in self._admitted:
            self._admitted[process_id].cancel(key)
        else:
            await self._forwarder.forward(process_id, key)


def connection_url(endpoint: Endpoint, user: str, password: str | None = None) -> str:
    """Return the URL with which ``user`` connects to ``endpoint``."""
    login = user if password is None else f"{user}:{quote(password, safe='', errors='surrogateescape')}"
    options = "?sslmode=require" if endpoint.requires_tls else ""
    address = join_address(endpoint.client_host, endpoint.port)
    return f"postgresql://{login}@{address}/{auth.DATABASE}{options}"


def new_event_loop() -> asyncio.AbstractEventLoop:
    """Return a loop of uvloop where that is installed."""
    try:
        import uvloop
    except ImportError:
        return asyncio.new_event_loop()
    return uvloop.new_event_loop()


class ServerThread:
    """Runs a `Server` on a thread of its own, from construction until `close`. Also a context manager.

    The arguments are those of `Server`, except that ``listen`` defaults to a free loopback port.
    """

    def __init__(
        self, store: crescando.Store[Any], listen: str | Endpoint = "127.0.0.1:0", **options: Any
    ) -> None:
        self.server = Server(store, listen, **options)
        self._stop: concurrent.futures.Future[None] = concurrent.futures.Future()
        started: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._thread = threading.Thread(
            target=self._run, args=(started,), name="crescando-postgres", daemon=True
        )
        self._thread.start()
        started.result()
        self.store, self.password = store, self.server.password
        self.host, self.port, self.url = self.server.endpoint.client_host, self.server.port, self.server.url

    @property
    def conninfo(self) -> str:
        """The libpq connection string, including the password."""
        password = self.password.replace("\\", "\\\\").replace("'", "\\'")
        return (
            f"host={self.host} port={self.port} dbname={auth.DATABASE} user={auth.USER} password='{password}'"
        )

    def reload(self, *, password: str | None = None, read_only_password: str | None = None) -> None:
        """See `Server.reload`."""
        self.server.reload(password=password, read_only_password=read_only_password)
        self.password, self.url = self.server.password, self.server.url

    def close(self) -> None:
        """Close the server and wait for its thread. The store stays open."""
        if not self._stop.done():
            self._stop.set_result(None)
        self._thread.join()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _run(self, started: concurrent.futures.Future[None]) -> None:
        async def serve() -> None:
            async with self.server:
                started.set_result(None)
                await asyncio.wrap_future(self._stop)

        try:
            with asyncio.Runner(loop_factory=new_event_loop) as runner:
                runner.run(serve())
        except BaseException as error:
            if started.done():
                raise
            started.set_exception(error)
