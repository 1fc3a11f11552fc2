"""Remote clusters: `connect` discovers a cluster from the address of any of its nodes.

Client processes run in one local background thread and reach the cluster over mutual TLS. Only the
transport differs from an embedded store.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

from crescando._signals import refuse_reentry
from crescando.administration.api import Administration
from crescando.administration.replicas import READ_REPLICA_S, live_replicas, read_replica
from crescando.administration.status import ProcessStatus
from crescando.backend.loop_backend import LoopBackend
from crescando.backend.reconnecting import ReconnectingBackend
from crescando.backend.sequences import Reserves
from crescando.client.data.answer import Answer
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, checked_timeout
from crescando.client.futures.workers import in_thread
from crescando.cluster.closing import close_at_exit
from crescando.cluster.served import CERTIFICATE, names_directory, served_url
from crescando.composition.components import Components, make_client, make_client_transport
from crescando.errors import (
    CredentialsError,
    CrescandoError,
    DeadlineError,
    PluginError,
    SessionRefusedError,
    SpecError,
)
from crescando.nodes.address_book import AddressBook
from crescando.nodes.credentials import client_credentials
from crescando.nodes.discovery import REPLY_S, NodeClient
from crescando.protocol.discovery import (
    NO_LEADER,
    NODE,
    ChangeRouters,
    DiscoveryClient,
    NodeStatus,
    ProcessAddress,
    is_transient,
    node_of,
)
from crescando.protocol.requests import REQUEST_BYTES_MAX
from crescando.query.dialects import checked_dialect
from crescando.registry import Choice
from crescando.roles.client.core import Client
from crescando.roles.client.fenced import FencedClient
from crescando.roles.limits import ClientLimits
from crescando.routing.store import StoreConfig, decode_config
from crescando.runtime.loop import LoopThread, new_event_loop
from crescando.session.store import Store, checked_atomic
from crescando.transport.addresses import parse_address
from crescando.transport.credentials import FileCredentials
from crescando.transport.handshake import Address
from crescando.transport.identity import SCHEME
from crescando.types import KeyRange, ProcessId

logger = logging.getLogger(__name__)

C = TypeVar("C", bound=Client)

RETRY_S = 0.2
"""Pause between attempts to discover the cluster or to change the router group."""

REFRESH_S = 1.0
"""Minimum interval between the refreshes that an unknown process address triggers."""

ROUTER_CHANGE_S = 20.0
"""Default timeout of a change of the router group."""

STATUS_S = 2.0
"""Timeout per node of a status request; short, so that a hung node does not delay the report."""

UNRESPONSIVE_S = 0.5
"""Timeout for a node that did not respond to the previous request."""

CONNECT_S = 10.0
"""Default timeout for discovering a cluster."""


class RemoteCluster(Administration):
    """A cluster that is accessed over the network.

    Created by `connect` and available as ``store.cluster``.

    Parameters
    ----------
    entries : sequence of (host, port)
        Addresses of one or more nodes.
    credentials : FileCredentials
        The client's credentials.
    connect_s : float
        Timeout for discovering the cluster, in seconds.
    timeout_s : float
        Default timeout of administrative requests, in seconds.
    transport : str or callable
        The cluster's transport plug-in.
    directory : Path, optional
        The data directory in which an embedded store publishes its address.

    Raises
    ------
    CrescandoError
        If the cluster cannot be found or rejects the credentials.
    """

    def __init__(
        self,
        entries: Iterable[tuple[str, int]],
        credentials: FileCredentials,
        *,
        connect_s: float = CONNECT_S,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        transport: Choice = "tls",
        directory: Path | None = None,
    ) -> None:
        super().__init__(self.connect, timeout_s=timeout_s)
        self.on_shutdown: Callable[[], object] | None = None
        self._entries = tuple(entries)
        self._directory = directory
        self._reserves = Reserves()
        self._backends: dict[object, LoopBackend] = {}
        self._nodes: list[ProcessId] = []
        self._addresses = AddressBook()
        self._refreshed_s = 0.0
        self._description: NodeStatus  # The latest reply of a node with a ready router.
        self._hosted: list[ProcessStatus] = []  # From the last status request.
        self._unresponsive: set[str] = set()
        self._refreshing: asyncio.Task[bool] | None = None
        self._search: asyncio.Task[StoreConfig | None] | None = None
        clients = [each for each in credentials.certificate.identities if each.role == "client"]
        if len(clients) != 1:
            raise CredentialsError(
                str(credentials.path),
                "the certificate must identify exactly one client; use one issued for client/NAME",
            )
        self.name, _, self._node = clients[0]
        self._credentials = credentials
        self._loop = LoopThread("crescando-client", new_event_loop())
        try:
            self._transport = self._loop.call(
                lambda: make_client_transport(
                    transport, self._loop.loop, self._locate, self.name, credentials
                )
            )
        except BaseException:
            self._loop.stop(1.0)
            raise
        self._node_client = NodeClient(DiscoveryClient(self._next_process()), self._transport, self._loop)
        self._loop.call(self._node_client.start)
        try:
            self._description = self._run(self._find(connect_s)).result()
            self.components.check_client()
            self.default = self.connect("default")
        except BaseException:
            self.shutdown(1.0)
            raise

    @property
    def components(self) -> Components:
        """The plug-ins that the cluster reports."""
        return Components(**{each.kind: each for each in self._description.plugins})

    def _next_process(self) -> ProcessId:
        # Many programs may share a certificate, so the incarnation is random instead of counted.
        return ProcessId("client", self._node, 1 + secrets.randbits(52))

    def _run(self, coroutine: Any) -> Future[Any]:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop.loop)

    # Discovery, in the loop's thread.

    async def _find(self, timeout_s: float) -> NodeStatus:
        """Try the entry addresses until one yields the cluster's description."""
        deadline_s = time.monotonic() + timeout_s
        while True:
            problems, refusals = [], []
            for address in self._entries:
                try:
                    return await self._discover_from(address)
                except SessionRefusedError as error:
                    refusals.append(error)
                    problems.append(f"{address[0]}:{address[1]}: {error.reason}")
            # An address may have been reassigned, so give up early only if all refuse permanently.
            if all(error.is_permanent for error in refusals):
                raise refusals[0]
            if time.monotonic() > deadline_s:
                raise DeadlineError(
                    f"no router of the cluster {self.name!r} was found within {timeout_s:.0f} s "
                    f"({'; '.join(problems)})"
                )
            await asyncio.sleep(RETRY_S)

    async def _discover_from(self, address: tuple[str, int]) -> NodeStatus:
        processes = await self._transport.ask(address)
        nodes = [process for process in processes if process.role == NODE]
        if not nodes:
            raise SessionRefusedError(
                f"{address[0]}:{address[1]}", "no node is responding at this address", True
            )
        self._addresses.learn(ProcessAddress(NODE, node.node, *address) for node in nodes)
        self._nodes = nodes
        if not await self._refresh():
            fault = self._transport.error_of(nodes[0])
            reason = fault.reason if fault is not None else "the node knows of no active router"
            raise SessionRefusedError(str(nodes[0]), reason, fault is not None and fault.is_permanent)
        return self._description

    async def _refresh(self) -> bool:
        """Fetch the routers and process addresses from any node; return whether this succeeded."""
        queue = [*self._nodes, *self._router_nodes(self._addresses.places())]
        seen = set(queue)
        while queue:
            described = await self._node_client.ask(queue.pop(0))
            if described is None:
                continue
            self._addresses.learn(described.places)
            if described.config and any(host.is_ready for host in described.hosts):
                self._description = described
                return True
            queue += [node for node in self._router_nodes(described.places) if node not in seen]
            seen.update(queue)
        return False

    def _router_nodes(self, places: Iterable[ProcessAddress]) -> list[ProcessId]:
        nodes = [node_of(place.node) for place in places if place.role == "router"]
        # Skip unknown nodes: an embedded server hosts all its routers in the one node already queried.
        return [
            node for node in nodes if node not in self._nodes and self._addresses.locate(node) is not None
        ]

    def _locate(self, process: ProcessId) -> Address | None:
        found = self._addresses.locate(process)
        now_s = time.monotonic()
        if found is None and now_s - self._refreshed_s > REFRESH_S:
            self._refreshed_s = now_s
            self._refreshing = self._loop.loop.create_task(self._refresh())
        return found

    # Sessions.

    def connect(self, name: str, *, reconnects: bool = True) -> LoopBackend:
        """Start a new session and return its backend; ``name`` is only a label.

        With ``reconnects=False`` the session keeps one client identity and ends when that is expelled.
        """
        if self._backends:
            # The cluster may have changed since the first session started.
            with suppress(TimeoutError):
                self._run(self._refresh()).result(REFRESH_S)
        key = object()
        ended = partial(self._session_ended, key)
        backend = self._backends[key] = (
            ReconnectingBackend(
                partial(self._make_core, FencedClient), self._discover, self._loop, self._transport, ended
            )
            if reconnects
            else LoopBackend(self._make_core(Client), self._loop, self._transport, ended)
        )
        backend.read_refusal = self._description.read_refusal
        backend.timeout_s, backend.reserves = self._timeout_s, self._reserves
        return backend

    def _make_core(self, kind: type[C]) -> C:
        me, described = self._next_process(), self._description
        limits = ClientLimits(request_bytes=described.request_bytes or REQUEST_BYTES_MAX)
        return make_client(kind, me, decode_config(described.config), described.routers, limits)

    def _discover(self) -> asyncio.Task[StoreConfig | None]:
        """Look for a working router; all sessions share one search."""

        async def search() -> StoreConfig | None:
            self._relocate()
            return decode_config(self._description.config) if await self._refresh() else None

        if self._search is None or self._search.done():
            self._search = self._loop.loop.create_task(search())
        return self._search

    def _relocate(self) -> None:
        """Adopt the new address and certificate of a served directory after a restart."""
        with suppress(CredentialsError):
            if self._directory is not None and (url := served_url(self._directory)):
                self._credentials.refresh()
                (address,) = parse_url(url)
                self._addresses.learn(ProcessAddress(NODE, node.node, *address) for node in self._nodes)

    def _session_ended(self, key: object) -> None:
        self._backends.pop(key, None)

    # Administration.

    @property
    def _denial(self) -> str:
        return self._credentials.certificate.right_fault_of(self.name, ProcessId("client", self._node))

    def described(
        self, timeout_s: float = CONNECT_S, *, patience_s: float = REPLY_S
    ) -> dict[str, NodeStatus | None]:
        """Query the state of all known nodes concurrently; unreachable nodes yield None.

        Parameters
        ----------
        timeout_s : float
            Overall timeout, in seconds.
        patience_s : float
            Timeout for each node. It is shortened for nodes that did not respond last time.
        """
        nodes = sorted({place.node for place in self._addresses.places() if place.role == NODE})

        async def query(node: str) -> NodeStatus | None:
            limit_s = min(patience_s, UNRESPONSIVE_S) if node in self._unresponsive else patience_s
            return await self._node_client.ask(ProcessId(NODE, node), limit_s)

        async def query_all() -> list[NodeStatus | None]:
            return await asyncio.gather(*map(query, nodes))

        try:
            replies = dict(zip(nodes, self._run(query_all()).result(timeout_s), strict=True))
            self._unresponsive = {node for node, each in replies.items() if each is None}
            return replies
        except TimeoutError:
            raise DeadlineError(f"not all nodes responded within {timeout_s:.0f} s") from None

    def address_of(self, node: str) -> str:
        """Return the address of a node, or an empty string if it is unknown."""
        address = self._addresses.locate(ProcessId(NODE, node))
        return "" if address is None else f"{address[0]}:{address[1]}"

    def _collect_status(self) -> None:
        self._hosted = [
            ProcessStatus(host.process, host.is_running, host.reason)
            for reply in self.described(patience_s=STATUS_S).values()
            for host in (reply.hosts if reply is not None else ())
        ]

    def _known_routers(self) -> tuple[ProcessStatus, ...]:
        return tuple(status for status in self._hosted if status.process.role == "router")

    def _known_members(self) -> tuple[ProcessStatus, ...]:
        return tuple(status for status in self._hosted if status.process.role != "router")

    def members(self) -> tuple[ProcessId, ...]:
        """Return the members of the router group, as reported by the leader.

        Raises
        ------
        CrescandoError
            If there is no leader.
        """
        for reply in self.described().values():
            if reply is not None and any(host.lead == host.process for host in reply.hosts):
                return reply.routers
        raise CrescandoError(NO_LEADER)

    def add_router(self, node: str, *, timeout_s: float = ROUTER_CHANGE_S) -> ProcessId:
        """Add a running standby router to the router group and wait until it is a member.

        Raises
        ------
        SpecError
            If no such router is running.
        CrescandoError
            If the routers refuse the change.
        DeadlineError
            If the change does not complete within ``timeout_s``.
        """
        return self._change_routers(_name_of(node), timeout_s, is_added=True)

    def remove_router(self, node: str, *, timeout_s: float = ROUTER_CHANGE_S) -> ProcessId:
        """Remove a running or failed router from the router group and wait for the change.

        Raises
        ------
        SpecError
            If there is no such member.
        CrescandoError
            If it is the last router, or too few running routers would remain.
        DeadlineError
            If the change does not complete within ``timeout_s``.
        """
        return self._change_routers(_name_of(node), timeout_s, is_added=False)

    def _change_routers(self, node: str, timeout_s: float, *, is_added: bool) -> ProcessId:
        """Submit the change to the leader until it takes effect, is refused for good or times out."""
        deadline_s = time.monotonic() + timeout_s
        target: ProcessId | None = None
        fault = NO_LEADER
        while True:
            replies = {name: each for name, each in self.described().items() if each is not None}
            hosts = {
                host.process: (host, name)
                for name, each in replies.items()
                for host in each.hosts
                if host.process.role == "router"
            }
            leads = [(host.position, name) for host, name in hosts.values() if host.lead == host.process]
            if leads:
                _, name = max(leads)
                if replies[name].change_refusal:
                    raise PluginError(replies[name].change_refusal)
                members = replies[name].routers
                if target is None:
                    running = [process for process, (host, _) in hosts.items() if host.is_running]
                    target = _latest_incarnation(
                        node, running if is_added else list(members), is_added=is_added
                    )
                if (target in members) == is_added:
                    return target
                change = ChangeRouters(add=target) if is_added else ChangeRouters(remove=target)
                request = self._node_client.change_routers(node_of(name), change)
                fault = self._run(request).result() or ""
                if fault and not is_transient(fault, change.add):
                    raise CrescandoError(f"cannot change the router group: {fault}")
            if time.monotonic() > deadline_s:
                reason = f": {fault}" if fault else ""
                raise DeadlineError(f"the router group did not change within {timeout_s:.1f} s{reason}")
            time.sleep(RETRY_S)

    def config(self, timeout_s: float = CONNECT_S) -> StoreConfig:
        """Return the current routing configuration."""
        _, config = self._queries.config(timeout_s)
        return config

    def replicas(self, table: str) -> tuple[tuple[ProcessId, KeyRange], ...]:
        """Return the live replicas of every key range of a table, in ring order."""
        return live_replicas(self.config(), table)

    def read_replica(
        self,
        process: ProcessId,
        key_range: KeyRange,
        table: str,
        *,
        timeout_s: float = READ_REPLICA_S,
    ) -> Answer:
        """Return the rows that one replica holds in a key range after its current scan cycle."""
        return read_replica(self.default, process, key_range, table, timeout_s)

    def statistics(self) -> dict[str, dict[str, int]]:
        """Return the counters of each running process, including this store's clients."""
        counters = {
            str(host.process): host.counters
            for reply in self.described().values()
            for host in (reply.hosts if reply is not None else ())
            if host.is_running
        }
        for backend in list(self._backends.values()):
            counters[str(backend.core.me)] = {
                "in_flight": backend.core.n_in_flight,
                "resubmitted": backend.core.resubmitted,
            }
        return counters

    # Shutdown.

    def shutdown(self, timeout_s: float) -> None:
        """Close all connections and stop the background thread. The cluster keeps running."""
        if self.on_shutdown is not None:
            self.on_shutdown()
        deadline_s = time.monotonic() + timeout_s
        self.leave(timeout_s)
        for backend in list(self._backends.values()):
            backend.abandon("the store was closed before the operation completed")

        def stop() -> None:
            for task in (self._refreshing, self._search):
                if task is not None:
                    task.cancel()
            self._node_client.stop()
            self._transport.close()

        try:
            self._loop.call(stop, max(0.1, deadline_s - time.monotonic()))
        except CrescandoError as error:
            logger.warning("the store's event loop is not responding: %s", error)
        self._loop.stop(max(0.1, deadline_s - time.monotonic()))

    def __repr__(self) -> str:
        return f"<cluster {self.name!r}, {len(self._description.routers)} routers>"


def _name_of(node: str) -> str:
    """Return the node name of a router written as ``r4`` or ``router/r4``."""
    return node.removeprefix("router/")


def _latest_incarnation(node: str, known: list[ProcessId], *, is_added: bool) -> ProcessId:
    """Return the latest incarnation of a router; `is_added` selects the error message."""
    found = [process for process in known if process.node == node]
    if not found:
        names = ", ".join(sorted({process.node for process in known}))
        what = "no running router has that name" if is_added else "no member has that name"
        raise SpecError(f"{node!r}: {what}; available: {names}")
    return max(found)


def connect(
    url: str | Path,
    *,
    tls: Path | str | None = None,
    client: str = "app",
    transport: Choice = "tls",
    connect_s: float = CONNECT_S,
    timeout_s: float = TIMEOUT_S_DEFAULT,
    atomic_statements: bool = False,
    dialect: str = "crescando",
) -> Store[RemoteCluster]:
    """Connect to a running cluster, or to the store that serves a data directory.

    Parameters
    ----------
    url : str or path
        ``crescando://host:port,host:port``, listing one or more nodes, preferably the routers. One
        reachable node is enough to discover the others. Or a data directory that ``crescando-postgres`` or
        `Store.serve` serves on this host, in which case ``tls`` and ``client`` are ignored.
    tls : path
        The client's credentials file, as written by ``crescando certs issue client/NAME``, or its
        directory. Changing the cluster requires a certificate issued with ``--admin``.
    client : str
        The client name, if ``tls`` is a directory.
    transport : str or callable
        The cluster's transport plug-in, with the same options. The cluster reports its other components.
    connect_s : float
        Timeout for discovering the cluster, in seconds.
    timeout_s : float
        Default timeout of the store's calls, in seconds.
    atomic_statements : bool
        Whether a SQL statement that fails on one row leaves all other rows unchanged. Recommended.
    dialect : {"crescando", "postgres"}
        The dialect of SQL statements, which sessions inherit. In PostgreSQL's, every statement is atomic.

    Returns
    -------
    Store
        The same interface as `crescando.open` returns. Closing it does not stop the cluster. Its sessions
        reconnect automatically after an expulsion or a restart of the cluster.

    Raises
    ------
    SpecError
        If the URL is invalid, or the directory is not being served.
    PluginError
        If a plug-in that clients need is missing here or has another version.
    CredentialsError
        If the certificate cannot be used.
    SessionRefusedError
        If the cluster rejects the certificate or is not the cluster that it was issued for.
    DeadlineError
        If no router is found within ``connect_s``.
    """
    refuse_reentry()
    directory = None
    if names_directory(url):
        directory = Path(url).expanduser().absolute()
        if (found := served_url(directory)) is None:
            raise SpecError(
                f"no running store serves the directory {str(url)!r}; start its server, use "
                f"crescando.open(), or give a URL of the form {SCHEME}host:port"
            )
        url, tls = found, directory / CERTIFICATE
    entries = parse_url(url)
    if tls is None:
        raise SpecError("a cluster URL needs tls, the client's credentials file or its directory")
    checked_atomic(atomic_statements)
    checked_dialect(dialect)
    cluster = RemoteCluster(
        entries,
        client_credentials(tls, client),
        transport=transport,
        directory=directory,
        connect_s=checked_timeout(connect_s, CONNECT_S),
        timeout_s=checked_timeout(timeout_s, TIMEOUT_S_DEFAULT),
    )
    store = Store(
        cluster.default,
        connect=cluster.connect,
        cluster=cluster,
        shutdown=cluster.shutdown,
        description=f"a client of the cluster {cluster.name!r}",
        timeout_s=timeout_s,
        atomic_statements=atomic_statements,
        dialect=dialect,
    )
    close_at_exit(store)
    return store


async def connect_async(
    url: str | Path,
    *,
    tls: Path | str | None = None,
    client: str = "app",
    transport: Choice = "tls",
    connect_s: float = CONNECT_S,
    timeout_s: float = TIMEOUT_S_DEFAULT,
    atomic_statements: bool = False,
    dialect: str = "crescando",
) -> Store[RemoteCluster]:
    """Connect to a running cluster without blocking the event loop; see `connect`."""
    opening = partial(
        connect,
        url,
        tls=tls,
        client=client,
        transport=transport,
        connect_s=connect_s,
        timeout_s=timeout_s,
        atomic_statements=atomic_statements,
        dialect=dialect,
    )
    return await in_thread(opening)


def parse_url(url: object) -> tuple[tuple[str, int], ...]:
    """Return the addresses in a cluster URL; raise `SpecError` if it is invalid."""
    if not isinstance(url, str) or not url.startswith(SCHEME):
        raise SpecError(f"a cluster URL must have the form {SCHEME}host:port,host:port, not {url!r}")
    return tuple(
        parse_address(part.strip(), "each address")
        for part in url.removeprefix(SCHEME).rstrip("/").split(",")
    )
