"""What a node knows of the others: the cluster's roster once it has joined, and possible addresses before.

Only member routers learn the roster from the log. They exchange it with every other node periodically, in
both directions, so a node that has missed changes is found even if all routers have moved since. In these
exchanges, routers also record how far each storage node has logged.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Callable, Iterable
from contextlib import suppress

from crescando.cluster.nodes.discovery import NodeClient
from crescando.composition.durability.log_ends_file import LogEndsFile
from crescando.composition.durability.roster_file import RosterFile
from crescando.process import LEFT
from crescando.roles.protocol.discovery import Layout, RosterReply, ShareRoster, node_of
from crescando.routing.roster import Address, NodeRecord, Roster
from crescando.transport.credentials import serial_denial
from crescando.types import ProcessId

EXCHANGE_S = 2.0
"""The interval between two exchanges while the roster does not change."""

REVOKED_S = 30.0
"""How long a running node is denied before it stops, since a new certificate may be on its way."""

REPLY_S = 0.5
"""How long an exchange waits for a node. The request still arrives if it takes longer."""


class Neighbours:
    """Use it in the thread of the node's event loop. `stop` ends the node with a reason.

    Attributes
    ----------
    roster : Roster or None
        The latest known roster of the start in which this node takes part.
    serial : callable
        Returns the serial number of this node's certificate.
    """

    def __init__(
        self, own: NodeRecord, stored: RosterFile, log_ends: LogEndsFile, stop: Callable[[str], None]
    ) -> None:
        self.roster: Roster | None = None
        self.stored, self.log_ends = stored, log_ends
        self._saving = asyncio.Lock()
        self.on_move: Callable[[ProcessId], None] = lambda _: None
        self.serial: Callable[[], str] = lambda: ""
        self._own, self._stop = own, stop
        self._candidates: defaultdict[str, deque[Address]] = defaultdict(deque)
        self._has_changed = asyncio.Event()

    @property
    def names(self) -> list[str]:
        """The nodes for which some address has been suggested."""
        return list(self._candidates)

    def suggest(self, node: str, address: Address, *, is_current: bool = False) -> None:
        """Add an address at which a node may be found; a current one replaces all others."""
        candidates = self._candidates[node]
        if is_current:
            candidates.clear()
        if address not in candidates:
            candidates.append(address)

    def candidates(self, node: str) -> list[Address]:
        """Return the addresses at which a node may be found."""
        return sorted(self._candidates.get(node, ()))

    def locate(self, process: ProcessId) -> Address | None:
        """Return the address for the next attempt to connect; the candidates take turns."""
        if self.roster is not None and (record := self.roster.get(process.node)):
            return record.address
        if not (candidates := self._candidates.get(process.node)):
            return None
        candidates.rotate(-1)
        return candidates[-1]

    def begin(self, roster: Roster) -> None:
        """Take part in the start of a roster."""
        self.roster, self._own = roster, roster.get(self._own.node) or self._own
        self.stored.save(roster)

    def learn(self, roster: Roster | None, layout: Layout | None = None) -> None:
        """Adopt the roster of a running node if it is later, and stop if it has no place for this node."""
        known = self.roster
        if roster is None:
            return
        if known is None:
            for each in roster.nodes:
                self.suggest(each.node, each.address)
        elif roster.start == known.start:
            if roster.version > known.version:
                self._adopt(roster, known)
            self._store(self.roster or known, layout)
        elif roster.epoch > known.epoch and known.settings.is_durable:
            self._stop("the cluster has restarted without this node")

    def _adopt(self, roster: Roster, known: Roster) -> None:
        self.roster = roster
        self._has_changed.set()
        for old in known.nodes:
            if (new := roster.get(old.node)) and new.address != old.address:
                self.on_move(node_of(old.node))
        held = roster.get(self._own.node) or self._own
        if held.standing == "removed":
            self._stop(f"{LEFT}: it was removed for good")
        # A storage process may hold a last replica, so only the supervisors can end it.
        elif held.incarnation > self._own.incarnation and held.role != "storage":
            self._stop(f"it was replaced by {held.process} at {held.location}")

    def _store(self, roster: Roster, layout: Layout | None) -> None:
        held = roster.get(self._own.node) or self._own
        # The directory of a replaced node must not pass for that of its successor.
        if held.address != self._own.address and self.stored.roster is not None:
            roster = self.stored.roster
        self.stored.save(roster, layout)

    async def exchange(self, rpc: NodeClient, nodes: Iterable[NodeRecord]) -> None:
        """Send the roster to some nodes, and learn theirs."""
        assert self.roster is not None
        others = [x.node for x in nodes if x.node != self._own.node and x.standing != "removed"]
        requests = (rpc.request(node_of(each), ShareRoster(self.roster), REPLY_S) for each in others)
        start, log_ends = self.roster.start, {}
        for node, reply in zip(others, await asyncio.gather(*requests), strict=True):
            if isinstance(reply, RosterReply):
                self.learn(reply.roster)
                if reply.log_end and reply.roster and reply.roster.start == start:
                    log_ends[node] = reply.log_end
        if self.log_ends.advance(start, log_ends):
            async with self._saving:
                await asyncio.to_thread(self.log_ends.save)

    def revocation(self, rpc: NodeClient) -> str:
        """Return which node has last refused this one for its certificate, or an empty string."""
        denial = serial_denial(self.serial())
        for node in self.names if self.roster is None else [each.node for each in self.roster.nodes]:
            if denial in rpc.failure_of(node_of(node)):
                return f"{node} has the certificate of {self._own.node} on its deny-list"
        return ""

    async def keep_exchanging(self, rpc: NodeClient) -> None:
        """Run until cancelled."""
        clock = asyncio.get_running_loop().time
        accepted_s = clock()
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(EXCHANGE_S):
                    await self._has_changed.wait()
            self._has_changed.clear()
            if self.roster is not None:
                partners = [each for each in self.roster.nodes if "router" in (each.role, self._own.role)]
                await self.exchange(rpc, partners)
            # No roster reaches a revoked node. One that has rows only in memory may hold a last replica.
            may_stop = self.roster is not None and (
                self.roster.settings.is_durable or self._own.role != "storage"
            )
            if not may_stop or not (revocation := self.revocation(rpc)):
                accepted_s = clock()
            elif clock() > accepted_s + REVOKED_S:
                self._stop(revocation)
