"""Send requests directly to nodes, bypassing the log, so that they work without a leader.

`NodeClient` is used inside an event loop. The functions block and run their own loop, for the CLI.
"""

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from crescando.cluster.nodes.address_book import AddressBook, addresses_of
from crescando.composition.components import make_client_transport
from crescando.composition.runtime.loop import LoopThread, new_event_loop
from crescando.composition.runtime.pump import Pump
from crescando.errors import CrescandoError
from crescando.roles.protocol.discovery import (
    NO_LEADER,
    NODE,
    ChangeRouters,
    Describe,
    DiscoveryClient,
    DiscoveryReply,
    DiscoveryRequest,
    NodeStatus,
    RoutersChanged,
    node_of,
)
from crescando.routing.roster import Roster, newest
from crescando.transport.base import NetworkTransport
from crescando.transport.credentials import FileCredentials
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.cluster.nodes.clusterfile import ClusterFile, NodeEntry


REPLY_S = 6.0
"""Slightly longer than the handshake timeout."""

OUTDATED_S = 0.5
"""The timeout for an address of a cluster file that the roster no longer has."""


@dataclass(frozen=True, slots=True)
class NodeReply:
    """A node's state, with the local wall-clock times of request and reply for estimating clock skew."""

    described: NodeStatus
    sent_s: float
    received_s: float


@dataclass(frozen=True, slots=True)
class Survey:
    """The replies of all nodes of a cluster, or why they did not reply.

    `file` is the cluster file with the nodes and addresses of `roster`, the latest one that a node reported.
    """

    file: ClusterFile
    roster: Roster | None
    results: Mapping[str, NodeReply | str]


class NodeClient:
    """Drives a `protocol.discovery` core and makes its requests awaitable; use it in the loop's thread."""

    def __init__(self, asker: DiscoveryClient, transport: NetworkTransport, loop: LoopThread) -> None:
        self._asker, self._transport = asker, transport
        self._loop = loop
        self._pump = Pump(asker, transport, loop.scheduler)

    def start(self) -> None:
        self._pump.start()

    def stop(self) -> None:
        self._pump.stop()

    def disconnect(self, node: ProcessId) -> None:
        """Close the connection to a node, so that the next request uses its new address."""
        self._asker.disconnect(node)
        self._pump.schedule_turn()

    def progressed_s(self, node: ProcessId) -> float | None:
        """Return when a long message to or from a node last made progress. Any thread may call this."""
        return self._asker.progressed_s.get(node)

    def failure_of(self, node: ProcessId) -> str:
        """Return why a node has not replied."""
        error = self._transport.error_of(node)
        return "no response" if error is None else error.reason

    async def ask(self, node: ProcessId, timeout_s: float = REPLY_S) -> NodeStatus | None:
        """Return a node's state; None if it does not reply."""
        reply = await self.request(node, Describe(), timeout_s)
        return reply if isinstance(reply, NodeStatus) else None

    async def change_routers(
        self, node: ProcessId, change: ChangeRouters, timeout_s: float = REPLY_S
    ) -> str | None:
        """Request a router group change; return the refusal, "" if accepted, or None without a reply."""
        reply = await self.request(node, change, timeout_s)
        return reply.fault if isinstance(reply, RoutersChanged) else None

    async def request(
        self, node: ProcessId, message: DiscoveryRequest, timeout_s: float = REPLY_S
    ) -> DiscoveryReply | None:
        """Send a request to a node; None after a period of `timeout_s` without a reply or progress."""
        future: asyncio.Future[DiscoveryReply | None] = self._loop.loop.create_future()

        def on_reply(reply: DiscoveryReply | None) -> None:
            if not future.done():
                future.set_result(reply)

        self._asker.ask(node, on_reply, message)
        self._pump.schedule_turn()
        while True:
            before_s = self.progressed_s(node)
            await asyncio.wait([future], timeout=timeout_s)
            if future.done():
                return future.result()
            if self.progressed_s(node) == before_s:
                return None


class Connections:
    """Blocking access to nodes. It keeps its connections, so that polling needs no further TLS handshakes."""

    def __init__(self) -> None:
        self._loop = LoopThread("crescando-asking", new_event_loop())
        self._clients: dict[tuple[NodeEntry, ...], tuple[NodeClient, NetworkTransport]] = {}

    def run[T](
        self,
        file: ClusterFile,
        credentials: FileCredentials,
        work: Callable[[NodeClient, NetworkTransport], Awaitable[T]],
    ) -> T:
        """Run a coroutine that sends requests to the nodes of a cluster file, and return its result."""

        async def run() -> T:
            if file.entries not in self._clients:
                self._clients[file.entries] = self._new_client(file, credentials)
            return await work(*self._clients[file.entries])

        return asyncio.run_coroutine_threadsafe(run(), self._loop.loop).result()

    def _new_client(
        self, file: ClusterFile, credentials: FileCredentials
    ) -> tuple[NodeClient, NetworkTransport]:
        client = min(
            credentials.certificate.identities, key=lambda each: (each.role != "client", each.role != NODE)
        )
        me = ProcessId(client.role, client.node, 1 + random.SystemRandom().getrandbits(52))
        book, loop = AddressBook(addresses_of(file.entries)), self._loop
        transport = make_client_transport(file.spec.transport, loop.loop, book.locate, file.name, credentials)
        rpc = NodeClient(DiscoveryClient(me), transport, loop)
        rpc.start()
        return rpc, transport

    def close(self) -> None:
        """Close the connections."""
        try:
            for rpc, transport in self._clients.values():
                self._loop.call(rpc.stop)
                self._loop.call(transport.close)
        finally:
            self._loop.stop(1.0)


def survey(file: ClusterFile, credentials: FileCredentials, connections: Connections | None = None) -> Survey:
    """Query the nodes of a cluster file, and then those that the roster has elsewhere or in addition."""
    results = dict(describe_all(file, credentials, [entry.node for entry in file.entries], connections))
    roster = _newest_roster(results.values())
    current, entries = file.updated(roster), []
    others = [entry.node for entry in current.entries if entry not in file.entries]
    found = describe_all(current, credentials, others, connections) if others else {}
    for entry in current.entries:
        first = results.get(entry.node)
        # A node that waits to join at a new address is only in the file.
        if (
            isinstance(found.get(entry.node), str)
            and isinstance(first, NodeReply)
            and not first.described.hosts
        ):
            entries.append(file.entry(entry.node))
        else:
            entries.append(entry)
            results[entry.node] = found.get(entry.node) or results[entry.node]
    return Survey(
        replace(current, entries=tuple(entries)), roster, {x.node: results[x.node] for x in entries}
    )


def _newest_roster(results: Iterable[NodeReply | str]) -> Roster | None:
    replies = [each.described for each in results if isinstance(each, NodeReply)]
    return newest(x.roster for x in replies if x.hosts) or newest(x.roster for x in replies)


def describe_all(
    file: ClusterFile,
    credentials: FileCredentials,
    nodes: Iterable[str],
    connections: Connections | None = None,
) -> Mapping[str, NodeReply | str]:
    """Query the named nodes concurrently; return each one's state, or why it did not reply."""

    async def query_all(rpc: NodeClient, _: NetworkTransport) -> dict[str, NodeReply | str]:
        results: dict[str, NodeReply | str] = {}

        async def query(node: str) -> None:
            sent_s = time.time()
            reply = await rpc.ask(node_of(node))
            results[node] = NodeReply(reply, sent_s, time.time()) if reply else rpc.failure_of(node_of(node))

        def is_awaited(node: str) -> bool:
            """Return False for a node that has been removed, or has moved away from the file's address."""
            return file.entry(node) in file.updated(_newest_roster(results.values())).entries

        tasks = {node: asyncio.create_task(query(node)) for node in nodes}
        while pending := {node: task for node, task in tasks.items() if not task.done()}:
            limit_s = None if any(map(is_awaited, pending)) else OUTDATED_S
            done, _pending = await asyncio.wait(
                pending.values(), timeout=limit_s, return_when=asyncio.FIRST_COMPLETED
            )
            if not done:
                break
        for node, task in tasks.items():
            task.cancel()
            if not isinstance(results.get(node), NodeReply):
                rpc.disconnect(node_of(node))
        return {node: results.get(node, "no response") for node in tasks}

    run = as_client if connections is None else connections.run
    return run(file, credentials, query_all)


def command_consensus(file: ClusterFile, credentials: FileCredentials, words: tuple[str, ...]) -> str:
    """Send a command to every router and return one that accepted it; raises `CrescandoError` if none did."""
    file = survey(file, credentials).file
    nodes = [entry.node for entry in file.entries if entry.role == "router"]

    async def send(rpc: NodeClient, _: NetworkTransport) -> list[str | None]:
        change = ChangeRouters(command=words)
        return await asyncio.gather(*(rpc.change_routers(node_of(node), change) for node in nodes))

    faults = as_client(file, credentials, send)
    if "" in faults:
        return nodes[faults.index("")]
    reasons = (fault for fault in faults if fault and fault != NO_LEADER)
    raise CrescandoError(next(reasons, "no responding router can run the command; see: crescando status"))


def as_client[T](
    file: ClusterFile,
    credentials: FileCredentials,
    work: Callable[[NodeClient, NetworkTransport], Awaitable[T]],
) -> T:
    """Like `Connections.run`, on connections of its own."""
    with closing(Connections()) as connections:
        return connections.run(file, credentials, work)
