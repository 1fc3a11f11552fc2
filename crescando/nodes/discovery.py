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
from crescando.nodes.address_book import AddressBook, places_of
from crescando.protocol.discovery import (
    NOBODY_LEADS,
    Asker,
    ChangeRouters,
    Describe,
    Described,
    Question,
    Reply,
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

ANSWER_S = 6.0
"""Slightly longer than the handshake timeout."""


@dataclass(frozen=True, slots=True)
class Heard:
    """A node's state, with the local wall-clock times of request and reply for estimating clock skew."""

    described: Described
    asked_s: float
    told_s: float


class Asking:
    """Drives a `protocol.discovery` core and makes its requests awaitable; use it in the loop's thread."""

    def __init__(self, asker: Asker, transport: NetworkTransport, loop: LoopThread) -> None:
        self._asker = asker
        self._loop = loop
        self._pump = Pump(asker, transport, loop.agenda)

    def start(self) -> None:
        self._pump.start()

    def stop(self) -> None:
        self._pump.stop()

    async def ask(self, node: ProcessId, timeout_s: float = ANSWER_S) -> Described | None:
        """Return a node's state; None if it does not reply."""
        told = await self.request(node, Describe(), timeout_s)
        return told if isinstance(told, Described) else None

    async def change_routers(
        self, node: ProcessId, wish: ChangeRouters, timeout_s: float = ANSWER_S
    ) -> str | None:
        """Request a router group change; return the refusal, "" if accepted, or None without a reply."""
        told = await self.request(node, wish, timeout_s)
        return told.fault if isinstance(told, RoutersChanged) else None

    async def request(self, node: ProcessId, question: Question, timeout_s: float = ANSWER_S) -> Reply | None:
        """Send a request to a node; None if it does not reply."""
        told: asyncio.Future[Reply | None] = self._loop.loop.create_future()

        def tell(reply: Reply | None) -> None:
            if not told.done():
                told.set_result(reply)

        self._asker.ask(node, tell, question)
        self._pump.need_turn()
        try:
            async with asyncio.timeout(timeout_s):
                return await told
        except TimeoutError:
            return None


def describe_all(
    file: ClusterFile, credentials: FileCredentials, nodes: Iterable[str]
) -> Mapping[str, Heard | str]:
    """Query the named nodes concurrently; return each one's state, or why it did not reply."""

    async def ask_all(asking: Asking, transport: NetworkTransport) -> dict[str, Heard | str]:
        wanted = list(nodes)

        async def hear(node: str) -> Heard | None:
            asked_s = time.time()
            told = await asking.ask(node_of(node))
            return None if told is None else Heard(told, asked_s, time.time())

        answers = await asyncio.gather(*map(hear, wanted))
        found: dict[str, Heard | str] = {}
        for node, answer in zip(wanted, answers, strict=True):
            fault = transport.error_of(node_of(node))
            found[node] = answer or (fault.reason if fault is not None else "no response")
        return found

    return as_client(file, credentials, ask_all)


def command_consensus(file: ClusterFile, credentials: FileCredentials, words: tuple[str, ...]) -> str:
    """Send a command to every router and return one that accepted it; raises `CrescandoError` if none did."""
    nodes = [seat.node for seat in file.seats if seat.role == "router"]

    async def send(asking: Asking, _: NetworkTransport) -> list[str | None]:
        wish = ChangeRouters(command=words)
        return await asyncio.gather(*(asking.change_routers(node_of(node), wish) for node in nodes))

    faults = as_client(file, credentials, send)
    if "" in faults:
        return nodes[faults.index("")]
    reasons = (fault for fault in faults if fault and fault != NOBODY_LEADS)
    raise CrescandoError(next(reasons, "no responding router can run the command; see: crescando status"))


def as_client(
    file: ClusterFile, credentials: FileCredentials, work: Callable[[Asking, NetworkTransport], Awaitable[T]]
) -> T:
    """Run a coroutine that sends requests to the nodes of a cluster file, and return its result."""
    loop = LoopThread("crescando-asking", new_event_loop())
    client = min(credentials.certificate.identities, key=lambda each: each.role != "client")
    me = ProcessId(client.role, client.node, 1 + random.SystemRandom().getrandbits(52))
    book = AddressBook(places_of(file.seats))

    async def run() -> T:
        transport = make_client_transport(file.spec.transport, loop.loop, book.locate, file.name, credentials)
        asking = Asking(Asker(me), transport, loop)
        asking.start()
        try:
            return await work(asking, transport)
        finally:
            asking.stop()
            transport.close()

    try:
        return asyncio.run_coroutine_threadsafe(run(), loop.loop).result()
    finally:
        loop.stop(1.0)
