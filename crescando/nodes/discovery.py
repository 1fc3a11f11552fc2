"""Send requests directly to nodes, bypassing the log, so that they work without a leader.

`NodeClient` is used inside an event loop. The functions block and run their own loop, for the CLI.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, TypeVar

from crescando.composition.components import make_client_transport
from crescando.errors import CrescandoError
from crescando.nodes.address_book import AddressBook, addresses_of
from crescando.protocol.discovery import (
    NO_LEADER,
    ChangeRouters,
    Describe,
    DiscoveryClient,
    DiscoveryReply,
    DiscoveryRequest,
    NodeStatus,
    RoutersChanged,
    node_of,
)
from crescando.runtime.loop import LoopThread, new_event_loop
from crescando.runtime.pump import Pump
from crescando.transport.base import NetworkTransport
from crescando.transport.credentials import FileCredentials
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.nodes.clusterfile import ClusterFile

T = TypeVar("T")

REPLY_S = 6.0
"""Slightly longer than the handshake timeout."""


@dataclass(frozen=True, slots=True)
class NodeReply:
    """A node's state, with the local wall-clock times of request and reply for estimating clock skew."""

    described: NodeStatus
    sent_s: float
    received_s: float


class NodeClient:
    """Drives a `protocol.discovery` core and makes its requests awaitable; use it in the loop's thread."""

    def __init__(self, asker: DiscoveryClient, transport: NetworkTransport, loop: LoopThread) -> None:
        self._asker = asker
        self._loop = loop
        self._pump = Pump(asker, transport, loop.scheduler)

    def start(self) -> None:
        self._pump.start()

    def stop(self) -> None:
        self._pump.stop()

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
        """Send a request to a node; None if it does not reply."""
        future: asyncio.Future[DiscoveryReply | None] = self._loop.loop.create_future()

        def on_reply(reply: DiscoveryReply | None) -> None:
            if not future.done():
                future.set_result(reply)

        self._asker.ask(node, on_reply, message)
        self._pump.schedule_turn()
        try:
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            return None


def describe_all(
    file: ClusterFile, credentials: FileCredentials, nodes: Iterable[str]
) -> Mapping[str, NodeReply | str]:
    """Query the named nodes concurrently; return each one's state, or why it did not reply."""

    async def query_all(rpc: NodeClient, transport: NetworkTransport) -> dict[str, NodeReply | str]:
        wanted = list(nodes)

        async def query(node: str) -> NodeReply | None:
            sent_s = time.time()
            reply = await rpc.ask(node_of(node))
            return None if reply is None else NodeReply(reply, sent_s, time.time())

        replies = await asyncio.gather(*map(query, wanted))
        found: dict[str, NodeReply | str] = {}
        for node, reply in zip(wanted, replies, strict=True):
            fault = transport.error_of(node_of(node))
            found[node] = reply or (fault.reason if fault is not None else "no response")
        return found

    return as_client(file, credentials, query_all)


def command_consensus(file: ClusterFile, credentials: FileCredentials, words: tuple[str, ...]) -> str:
    """Send a command to every router and return one that accepted it; raises `CrescandoError` if none did."""
    nodes = [entry.node for entry in file.entries if entry.role == "router"]

    async def send(rpc: NodeClient, _: NetworkTransport) -> list[str | None]:
        change = ChangeRouters(command=words)
        return await asyncio.gather(*(rpc.change_routers(node_of(node), change) for node in nodes))

    faults = as_client(file, credentials, send)
    if "" in faults:
        return nodes[faults.index("")]
    reasons = (fault for fault in faults if fault and fault != NO_LEADER)
    raise CrescandoError(next(reasons, "no responding router can run the command; see: crescando status"))


def as_client(
    file: ClusterFile,
    credentials: FileCredentials,
    work: Callable[[NodeClient, NetworkTransport], Awaitable[T]],
) -> T:
    """Run a coroutine that sends requests to the nodes of a cluster file, and return its result."""
    loop = LoopThread("crescando-asking", new_event_loop())
    client = min(credentials.certificate.identities, key=lambda each: each.role != "client")
    me = ProcessId(client.role, client.node, 1 + random.SystemRandom().getrandbits(52))
    book = AddressBook(addresses_of(file.entries))

    async def run() -> T:
        transport = make_client_transport(file.spec.transport, loop.loop, book.locate, file.name, credentials)
        rpc = NodeClient(DiscoveryClient(me), transport, loop)
        rpc.start()
        try:
            return await work(rpc, transport)
        finally:
            rpc.stop()
            transport.close()

    try:
        return asyncio.run_coroutine_threadsafe(run(), loop.loop).result()
    finally:
        loop.stop(1.0)
