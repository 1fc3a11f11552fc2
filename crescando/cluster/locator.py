"""How a client finds a cluster, and follows its nodes to new addresses.

A node moves only as a new incarnation or with a restart of the cluster. The addresses are therefore fetched
again when a session meets an unknown incarnation, and when it has lost the routers.
"""

import asyncio
from collections.abc import Iterable

from crescando.cluster.nodes.address_book import AddressBook
from crescando.cluster.nodes.discovery import NodeClient
from crescando.common.clock import time
from crescando.errors import DeadlineError, SessionRefusedError
from crescando.levels import LEVEL, client_refusal
from crescando.roles.protocol.discovery import NODE, NodeStatus, ProcessAddress, node_of
from crescando.routing.roster import Roster, newest
from crescando.transport.base import NetworkTransport
from crescando.transport.handshake import Address
from crescando.types import ProcessId

RETRY_S = 0.2
"""Pause between attempts to find the cluster, and between the refreshes that unknown processes trigger."""

BACKOFF_SHARE, BACKOFF_S_MAX = 0.1, 1.0
"""The pause between failed searches grows with the outage, since each costs the nodes TLS handshakes."""

HEAD_START_S = 0.25
"""How long a node may take to respond before the next one is tried as well."""

_Candidate = ProcessAddress | tuple[str, int]
"""A known node, or an address of the URL."""


class Locator:
    """Use it in the thread of the client's event loop. It finds no cluster below `needed_level`.

    Attributes
    ----------
    entries : tuple of (host, port)
        The addresses of the URL.
    description : NodeStatus
        The latest reply of a node with a ready router; set by `find`.
    """

    description: NodeStatus

    def __init__(
        self,
        entries: Iterable[tuple[str, int]],
        addresses: AddressBook,
        rpc: NodeClient,
        transport: NetworkTransport,
        needed_level: int = LEVEL,
    ) -> None:
        self._needed_level = needed_level
        self._level_refusal = ""  # Why this client may not use the cluster, according to its leader.
        self.entries = tuple(entries)
        self._addresses, self._rpc, self._transport = addresses, rpc, transport
        self._roster: Roster | None = None
        self._preferred = ""  # The node that has last responded.
        self._refusals: dict[tuple[str, int], SessionRefusedError] = {}
        self._refreshing: asyncio.Task[bool] | None = None
        self._refreshed_s = self._due_s = 0.0
        self._lost_s: float | None = None  # When the first of the consecutive failed searches ended.

    def locate(self, process: ProcessId) -> Address | None:
        """Return the address of a process. An unknown one is looked up for the next attempt."""
        found = self._addresses.locate(process)
        held = None if self._roster is None or process.role == NODE else self._roster.get(process.node)
        if found is not None and (held is None or held.incarnation >= process.incarnation):
            return found
        if time.monotonic() > self._refreshed_s + RETRY_S:
            self._begin_refresh()
        return None

    async def find(self, name: str, timeout_s: float) -> None:
        """Search until a router has described the cluster."""
        deadline_s = time.monotonic() + timeout_s
        while not await self.refresh():
            self.check_level()
            refusals = [self._refusals[address] for address in self.entries]
            # An address may have been reassigned, so give up early only if all refuse permanently.
            if all(error.is_permanent for error in refusals):
                raise refusals[0]
            if time.monotonic() > deadline_s:
                problems = (
                    f"{host}:{port}: {self._refusals[host, port].reason}" for host, port in self.entries
                )
                raise DeadlineError(
                    f"no router of the cluster {name!r} was found within {timeout_s:.0f} s "
                    f"({'; '.join(problems)})"
                )
            await asyncio.sleep(RETRY_S)

    def check_level(self) -> None:
        """Raise `SessionRefusedError` if the last search has found a cluster of an unsuitable version."""
        if self._level_refusal:
            error = SessionRefusedError("the store", self._level_refusal, True)
            error.is_version_mismatch = True
            raise error

    async def refresh(self) -> bool:
        """Fetch the description and the addresses; return whether a router has responded."""
        return await asyncio.shield(self._begin_refresh())

    def forget(self) -> None:
        """Discard all connections and addresses except `entries`, because their nodes have stopped."""
        self.close()
        self._refreshing, self._lost_s, self._due_s = None, None, 0.0
        for place in self._addresses.places():
            if place.role == NODE:
                self._rpc.disconnect(node_of(place.node))
        self._addresses.replace(())

    def close(self) -> None:
        """End the search in progress."""
        if self._refreshing is not None:
            self._refreshing.cancel()

    def _begin_refresh(self) -> asyncio.Task[bool]:
        if self._refreshing is None or self._refreshing.done():
            self._refreshed_s = time.monotonic()
            self._refreshing = asyncio.get_running_loop().create_task(self._search_when_due())
        return self._refreshing

    async def _search_when_due(self) -> bool:
        loop = asyncio.get_running_loop()
        await asyncio.sleep(self._due_s - loop.time())
        if await self._search():
            self._lost_s = None
            return True
        now_s = loop.time()
        if self._lost_s is None:
            self._lost_s = now_s
        self._due_s = now_s + min(BACKOFF_SHARE * (now_s - self._lost_s), BACKOFF_S_MAX)
        return False

    async def _search(self) -> bool:
        """Try the candidates in turn, until one has a ready router or each has failed."""
        tried: set[_Candidate] = set()
        failed: set[_Candidate] = set()
        pending: dict[asyncio.Task[bool], _Candidate] = {}
        try:
            while not failed.issuperset(candidates := self._candidates()):
                if untried := next((each for each in candidates if each not in tried), None):
                    tried.add(untried)
                    pending[asyncio.create_task(self._try(untried))] = untried
                done, _ = await asyncio.wait(
                    pending, timeout=HEAD_START_S, return_when=asyncio.FIRST_COMPLETED
                )
                if any(task.result() for task in done):
                    return True
                failed.update(map(pending.pop, done))
                if not (done or untried):  # The others may elect a leader while a lost host times out.
                    tried = set(pending.values())
            return False
        finally:
            for task in pending:
                task.cancel()

    def _candidates(self) -> list[_Candidate]:
        """Return the known routers, the addresses of the URL, and then the other nodes."""
        places = self._addresses.places()
        first = {self._preferred, *(each.node for each in places if each.role == "router")}
        nodes = sorted((x for x in places if x.role == NODE), key=lambda each: each.node != self._preferred)
        return [
            *(x for x in nodes if x.node in first),
            *self.entries,
            *(x for x in nodes if x.node not in first),
        ]

    async def _try(self, candidate: _Candidate) -> bool:
        if isinstance(candidate, ProcessAddress):
            return await self._query(candidate.node)
        try:
            await self._enter(candidate)
        except SessionRefusedError as error:
            self._refusals[candidate] = error
            return False
        return True

    async def _enter(self, address: tuple[str, int]) -> None:
        """Query the node at an address of the URL; raises `SessionRefusedError` unless it has a router."""
        nodes = [each.node for each in await self._transport.ask(address) if each.role == NODE]
        if not nodes:
            raise SessionRefusedError(
                f"{address[0]}:{address[1]}", "no node is responding at this address", True
            )
        self._addresses.learn([ProcessAddress(NODE, nodes[0], *address)])
        if not await self._query(nodes[0]):
            fault = self._transport.error_of(node_of(nodes[0]))
            reason = fault.reason if fault is not None else "the node knows of no active router"
            raise SessionRefusedError(
                str(node_of(nodes[0])), reason, fault is not None and fault.is_permanent
            )

    async def _query(self, node: str) -> bool:
        if (described := await self._rpc.ask(node_of(node))) is None:
            return False
        has_router = bool(described.config) and any(host.is_ready for host in described.hosts)
        is_later = bool(described.hosts) and newest([self._roster, described.roster]) is not self._roster
        if has_router or is_later or self._roster is None:
            self._adopt(described)
        if not has_router:
            return False
        is_embedded = described.roster is None
        refusal = client_refusal(described.cluster_level, self._needed_level, is_embedded=is_embedded)
        # A router that has just restarted may not have learned of a finalization yet.
        if not refusal or any(host.lead == host.process for host in described.hosts):
            self._level_refusal = refusal
        if not refusal:
            self.description, self._preferred = described, node
        return not refusal

    def _adopt(self, described: NodeStatus) -> None:
        if self._roster is not None and described.roster is not None:
            for old in self._roster.nodes:
                if (new := described.roster.get(old.node)) and new.address != old.address:
                    self._rpc.disconnect(node_of(old.node))
        self._roster = described.roster if described.hosts else None
        self._addresses.replace(described.places)
