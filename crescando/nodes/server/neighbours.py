"""The addresses that a node knows: those of its cluster file, and those of storage nodes that were added.

An added node reports its own address to the routers, which pass it on to clients and other nodes. Their
files therefore need not list it while it runs.
"""

from __future__ import annotations

import asyncio
import logging
from contextlib import suppress
from typing import TYPE_CHECKING

from crescando.errors import SpecError
from crescando.nodes.address_book import AddressBook, addresses_of
from crescando.nodes.clusterfile import ClusterFile, FileWatch, NodeEntry
from crescando.protocol.discovery import NODE, Describe, NodeStatus, ProcessAddress, node_of
from crescando.transport.handshake import Address
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.nodes.discovery import NodeClient

logger = logging.getLogger(__name__)

REPORT_S = 5.0
"""The interval at which an added node reports its address, since a router forgets it when it restarts."""

PAUSE_S = REPLY_S = 0.5
"""The least time between two exchanges with the routers, and how long one waits for them."""


class Neighbours:
    """Use it in the thread of the node's event loop."""

    def __init__(self, file: ClusterFile, entry: NodeEntry) -> None:
        self._book, self._watch = AddressBook(addresses_of(file.entries)), FileWatch(file.path)
        self._listed = {each.node for each in file.entries}
        self._routers = [x.node for x in file.entries if x.role == "router" and x.node != entry.node]
        is_added = entry.role == "storage" and not entry.is_founding
        self._request = Describe((entry.host, entry.port) if is_added else None)
        self._is_lacking = asyncio.Event()
        self._rpc: NodeClient | None = None
        self._task: asyncio.Task[None] | None = None

    def start(self, rpc: NodeClient) -> None:
        """Begin the exchanges with the routers."""
        self._rpc, self._task = rpc, asyncio.get_running_loop().create_task(self._keep_exchanging())

    async def stop(self) -> None:
        """End them."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait([self._task])

    def locate(self, process: ProcessId) -> Address | None:
        """Return the address of a process. An unknown one is looked up for the next attempt."""
        if (found := self._book.locate(process)) is None:
            self._reread()
            if (found := self._book.locate(process)) is None and process.role in ("storage", NODE):
                self._is_lacking.set()
        return found

    def places(self) -> tuple[ProcessAddress, ...]:
        """Return all known addresses."""
        self._reread()
        return self._book.places()

    def learn_storage(self, node: str, address: tuple[str, int]) -> None:
        """Record the address of a storage node. The file takes precedence."""
        if node not in self._listed:
            self._book.learn(ProcessAddress(role, node, *address) for role in ("storage", NODE))

    async def exchange(self) -> None:
        """Report this node's address if it was added, and learn those of the other added nodes."""
        assert self._rpc is not None
        requests = [self._rpc.request(node_of(each), self._request, REPLY_S) for each in self._routers]
        for reply in await asyncio.gather(*requests):
            for place in reply.places if isinstance(reply, NodeStatus) else ():
                if place.role == "storage" and self._book.locate(ProcessId(place.role, place.node)) is None:
                    self.learn_storage(place.node, (place.host, place.port))

    async def _keep_exchanging(self) -> None:
        while True:
            with suppress(TimeoutError):
                await asyncio.wait_for(self._is_lacking.wait(), REPORT_S if self._request.address else None)
            self._is_lacking.clear()
            await self.exchange()
            await asyncio.sleep(PAUSE_S)

    def _reread(self) -> None:
        try:
            if (file := self._watch.changed()) is not None:
                self._book.learn(addresses_of(file.entries))
                self._listed.update(each.node for each in file.entries)
        except SpecError as error:
            logger.error("could not reload the cluster file, keeping the current addresses: %s", error)
