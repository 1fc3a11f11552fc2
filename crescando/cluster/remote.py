"""Remote clusters: `connect` discovers a cluster from the address of any of its nodes.

Client processes run in one local background thread and reach the cluster over mutual TLS. Only the
transport differs from an embedded store.
"""

import asyncio
import secrets
from collections.abc import Callable, Iterable
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from crescando.client.data.answer import Answer
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, checked_timeout
from crescando.client.futures.workers import in_thread
from crescando.cluster.administration.api import Administration
from crescando.cluster.administration.replicas import READ_REPLICA_S, live_replicas, read_replica
from crescando.cluster.administration.status import ProcessStatus
from crescando.cluster.closing import close_at_exit
from crescando.cluster.fork_server import leave_fork_server
from crescando.cluster.locator import Locator
from crescando.cluster.nodes.address_book import AddressBook
from crescando.cluster.nodes.client_limits import remote_limits
from crescando.cluster.nodes.credentials import client_credentials
from crescando.cluster.nodes.discovery import REPLY_S, NodeClient
from crescando.cluster.served import CERTIFICATE, ServedCredentials, names_directory, served_url
from crescando.cluster.session.store import Store, checked_atomic
from crescando.common.clock import time
from crescando.common.logs import get_logger
from crescando.common.signals import refuse_reentry
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.composition.backend.reconnecting import ReconnectingBackend
from crescando.composition.backend.sequences import Reserves
from crescando.composition.components import Components, make_client, make_client_transport
from crescando.composition.naming import ProcessName, identify
from crescando.composition.runtime.loop import LoopThread, new_event_loop
from crescando.compute.warming import load_linked
from crescando.errors import (
    CredentialsError,
    CrescandoError,
    DeadlineError,
    PluginError,
    RefusedError,
    SpecError,
)
from crescando.levels import LEVEL, PREVIOUS_LEVEL
from crescando.registry import Choice
from crescando.roles.client.core import Client
from crescando.roles.client.single_run import SingleRunClient
from crescando.roles.protocol.discovery import (
    NO_LEADER,
    NODE,
    ChangeRouters,
    DiscoveryClient,
    NodeStatus,
    ProcessState,
    RemoveNode,
    RosterReply,
    is_transient,
    node_of,
)
from crescando.routing.comparison import Difference
from crescando.routing.ecast.application import Application
from crescando.routing.roster import Roster, Standing, newest
from crescando.routing.store import StoreConfig, decode_config
from crescando.transport.addresses import parse_address
from crescando.transport.credentials import FileCredentials
from crescando.transport.identity import SCHEME
from crescando.types import FULL_RING, KeyRange, ProcessId

logger = get_logger(__name__)


RETRY_S = 0.2
"""Pause between attempts to change the router group or the roster."""

REFRESH_S = 1.0
"""How long a new session waits for the present state of the cluster."""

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
    needed_level : int
        The lowest level of a cluster that this client uses; see `crescando.levels`.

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
        needed_level: int = LEVEL,
    ) -> None:
        super().__init__(self.connect, timeout_s=timeout_s)
        self._directory = directory
        self._reserves = Reserves()
        self._backends: dict[object, LoopBackend] = {}
        self._addresses = AddressBook()
        self._hosted: list[ProcessStatus] = []  # From the last status request.
        self._unresponsive: set[str] = set()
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
                    transport, self._loop.loop, lambda x: self._locator.locate(x), self.name, credentials
                )
            )
        except BaseException:
            self._loop.stop(1.0)
            raise
        self._node_client = NodeClient(DiscoveryClient(self._next_process()), self._transport, self._loop)
        self._locator: Locator = Locator(
            entries, self._addresses, self._node_client, self._transport, needed_level
        )
        self._loop.call(self._node_client.start)
        try:
            self._run(self._locator.find(self.name, connect_s)).result()
            self.components.check_client()
            self.default = self.connect("default")
        except BaseException:
            self.shutdown(1.0)
            raise

    @property
    def components(self) -> Components:
        """The plug-ins that the cluster reports."""
        return Components(**{each.kind: each for each in self._description.plugins})

    @property
    def _description(self) -> NodeStatus:
        return self._locator.description

    def _next_process(self) -> ProcessId:
        # Many programs may share a certificate, so the incarnation is random instead of counted.
        return ProcessId("client", self._node, 1 + secrets.randbits(52))

    def _run(self, coroutine: Any) -> Future[Any]:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop.loop)

    # Sessions.

    def connect(self, name: str, *, reconnects: bool = True) -> LoopBackend:
        """Start a new session and return its backend; ``name`` is only a label.

        With ``reconnects=False`` the session keeps one client identity and ends when that is expelled.
        """
        if self._backends:
            # The cluster may have changed since the first session started.
            self._refresh()
        self._locator.check_level()
        key = object()
        ended = partial(self._session_ended, key)
        backend = self._backends[key] = (
            self._reconnecting_backend(ended)
            if reconnects
            else LoopBackend(self._make_core(Client), self._loop, self._transport, ended)
        )
        backend.read_refusal = self._description.read_refusal
        backend.can_speculate = self.components.can_speculate
        backend.is_remote = not backend.has_replica
        backend.timeout_s, backend.sequences.reserves = self._timeout_s, self._reserves
        return backend

    def _reconnecting_backend(self, ended: Callable[[], None]) -> ReconnectingBackend:
        make_core = partial(self._make_core, SingleRunClient)
        return ReconnectingBackend(make_core, self._discover, self._loop, self._transport, ended)

    def _make_core[C: Client](self, kind: type[C]) -> C:
        me, described = self._next_process(), self._description
        limits = remote_limits(described)
        multicast = partial(Application, epoch=described.roster.epoch if described.roster else 0)
        return make_client(kind, me, decode_config(described.config), described.routers, limits, multicast)

    def _discover(self) -> asyncio.Task[StoreConfig | None]:
        """Look for a working router; all sessions share one search."""
        if self._search is None or self._search.done():
            self._search = self._loop.loop.create_task(self._find_config())
        return self._search

    async def _find_config(self) -> StoreConfig | None:
        self._relocate()
        if await self._locator.refresh():
            return decode_config(self._description.config)
        self._locator.check_level()  # The cluster may have been replaced by one of an earlier release.
        return None

    def _relocate(self) -> None:
        """Adopt the new address and certificate of a served directory after a restart."""
        with suppress(CredentialsError):
            if self._directory is not None and (url := served_url(self._directory)):
                self._credentials.refresh()
                self._locator.entries = parse_url(url)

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
        self._refresh()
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

    def _refresh(self) -> None:
        """Learn of added and moved nodes, if a router responds soon."""
        with suppress(TimeoutError):
            self._run(self._locator.refresh()).result(REFRESH_S)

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

    def _withheld_differences(self) -> set[Difference]:
        if self._description.cluster_level >= LEVEL:
            return set()
        return {x for reply in self.described().values() if reply for x in reply.vitals.differences}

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

    def remove(self, process: ProcessName, *, timeout_s: float | None = None) -> ProcessId:
        """Remove a running standby or supervisor, which may join again; see also `remove_node`."""
        try:
            removed = super().remove(process, timeout_s=timeout_s)
        except SpecError as error:
            raise SpecError(f"{error}; a router or a stopped node can only be removed --for-good") from None
        if self._description.roster is not None:
            self._set_standing(removed.node, "left", self._timeout_s if timeout_s is None else timeout_s)
        return removed

    def remove_node(self, node: ProcessName, *, timeout_s: float = ROUTER_CHANGE_S) -> ProcessId:
        """Remove a running or failed node of any role for good, and return its last process.

        The node stops, recovery no longer waits for it, and it is refused if it starts again. Repeating the
        call is harmless.

        Raises
        ------
        SpecError
            If there is no such node, it is the last of its role, or it has a ring position.
        CrescandoError
            If the cluster refuses, or does not complete a step within ``timeout_s``.
        """
        if self._denial:
            raise RefusedError(self._denial)
        roster, config = self._roster(), self.config(timeout_s)
        process = identify(node, [each.process for each in roster.nodes])
        role, name, _ = process
        if any(each.node == name for each in config.holders((FULL_RING,))):
            raise SpecError(
                f"{name} has a ring position; first run: crescando replace {name}, or: "
                f"crescando contract {name}"
            )
        if not any(x.role == role and x.node != name and x.standing == "member" for x in roster.nodes):
            raise SpecError(f"{name} is the last node of [{role}s]; add another one first")
        if role == "router" and any(each.node == name for each in self.members()):
            self.remove_router(name, timeout_s=timeout_s)
        elif config.is_member(process):
            # One that does not respond is expelled meanwhile, and the leader checks that it is gone.
            with suppress(CrescandoError):
                super().remove(process, timeout_s=timeout_s)
        self._set_standing(name, "removed", timeout_s)
        return process

    def _roster(self) -> Roster:
        if (
            roster := newest(x.roster for x in self.described(patience_s=STATUS_S).values() if x and x.hosts)
        ) is None:
            raise SpecError("no running node has a roster; an embedded store has only processes to remove")
        return roster

    def _set_standing(self, node: str, standing: Standing, timeout_s: float) -> None:
        """Have the leader record in the roster that a node is gone."""
        deadline_s, fault = time.monotonic() + timeout_s, NO_LEADER
        while True:
            self._refresh()
            for lead in {host.lead.node for host in self._description.hosts if host.lead}:
                reply = self._run(
                    self._node_client.request(node_of(lead), RemoveNode(node, standing))
                ).result()
                if isinstance(reply, RosterReply):
                    held = None if reply.roster is None else reply.roster.get(node)
                    if held is not None and held.standing in (standing, "removed"):
                        return
                    fault = reply.fault or fault
            if time.monotonic() > deadline_s:
                raise DeadlineError(
                    f"{node} was not removed from the roster within {timeout_s:.1f} s: {fault}"
                )
            time.sleep(RETRY_S)

    def config(self, timeout_s: float = CONNECT_S) -> StoreConfig:
        """Return the current routing configuration."""
        _, config = self._services.queries.config(timeout_s)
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
        return self._counters_of(self._running_processes())

    def _running_processes(self) -> list[ProcessState]:
        replies = [each for each in self.described().values() if each is not None]
        return [host for reply in replies for host in reply.hosts if host.is_running]

    def _counters_of(self, processes: list[ProcessState]) -> dict[str, dict[str, int]]:
        counters = {str(host.process): host.counters for host in processes}
        for backend in list(self._backends.values()):
            counters[str(backend.core.me)] = {
                "in_flight": backend.core.n_in_flight,
                "resubmitted": backend.core.resubmitted,
            }
        return counters

    # Shutdown.

    def shutdown(self, timeout_s: float) -> None:
        """Close all connections and stop the background thread. The cluster keeps running."""
        deadline_s = time.monotonic() + timeout_s
        self.leave(timeout_s)
        for backend in list(self._backends.values()):
            backend.abandon("the store was closed before the operation completed")

        def stop() -> None:
            if self._search is not None:
                self._search.cancel()
            self._locator.close()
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
    atomic_statements: bool = True,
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
        Default timeout of the store's calls, in seconds. Without it, a call fails only if the cluster
        does not respond for 30 seconds.
    atomic_statements : bool
        Whether a write that fails on one row changes nothing. With False, a write outside a transaction
        skips the rows on which it fails, unless its table has constraints.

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
        If the cluster rejects the certificate, is not the cluster that it was issued for, or has not been
        upgraded to this version.
    DeadlineError
        If no router is found within ``connect_s``.
    """
    refuse_reentry()
    leave_fork_server()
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
    load_linked()  # A client merges results and encodes loads with them.
    cluster = RemoteCluster(
        entries,
        client_credentials(tls, client) if directory is None else ServedCredentials(directory),
        transport=transport,
        directory=directory,
        connect_s=checked_timeout(connect_s, CONNECT_S),
        timeout_s=checked_timeout(timeout_s, TIMEOUT_S_DEFAULT),
    )
    return _store_of(cluster, timeout_s=timeout_s, atomic_statements=atomic_statements)


def connect_operator(
    url: str, *, tls: Path, client: str, transport: Choice, connect_s: float = CONNECT_S
) -> Store[RemoteCluster]:
    """Connect an operator's command, which also works before an upgrade is final.

    The store is read-only then, because replicas of the previous release might not understand its writes.
    """
    cluster = RemoteCluster(
        parse_url(url),
        client_credentials(tls, client),
        transport=transport,
        connect_s=connect_s,
        needed_level=PREVIOUS_LEVEL,
    )
    is_pending = cluster._description.cluster_level < LEVEL
    return _store_of(cluster, timeout_s=TIMEOUT_S_DEFAULT, read_only=is_pending)


def _store_of(cluster: RemoteCluster, **options: Any) -> Store[RemoteCluster]:
    store = Store(
        cluster.default,
        connect=cluster.connect,
        cluster=cluster,
        shutdown=cluster.shutdown,
        description=f"a client of the cluster {cluster.name!r}",
        **options,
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
    atomic_statements: bool = True,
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
