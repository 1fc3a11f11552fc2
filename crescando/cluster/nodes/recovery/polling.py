"""The exchange of `Startup` states, by which starting nodes find each other and the running cluster."""

import asyncio
from collections.abc import Iterable

from crescando.cluster.nodes.discovery import REPLY_S, NodeClient
from crescando.cluster.nodes.neighbours import Neighbours
from crescando.cluster.nodes.recovery.census import Census
from crescando.roles.protocol.discovery import Phase, Startup, StartupRequest, node_of
from crescando.routing.roster import Applicant, location_of

POLL_S = 0.2

STRAGGLER_S = 0.5
"""How long a poll waits for the remaining nodes once the leader has replied."""

PATIENCE_S = 10.0
"""How long a starting node gives the others to appear at the addresses in its own file."""


ABSENCE_S = 30.0
"""How long a recovery waits for nodes that it can provably do without."""


class Poller:
    """Publishes this node's state and collects those of the others."""

    def __init__(self, state: Startup, neighbours: Neighbours, rpc: NodeClient) -> None:
        self.state, self.rpc = state, rpc
        self.node = state.applicant.record.node
        self.roster = state.roster
        self._neighbours = neighbours
        self._began_s: float | None = None
        self._outdated: dict[str, str] = {}
        for each in state.listed.values():
            neighbours.suggest(each.node, each.address)

    @property
    def is_patient(self) -> bool:
        """Whether this node began to poll less than `PATIENCE_S` ago."""
        now_s = asyncio.get_running_loop().time()
        if self._began_s is None:
            self._began_s = now_s
        return now_s < self._began_s + PATIENCE_S

    def on_request(self, applicant: Applicant) -> None:
        """Learn the address of a node that polls this one, unless it has lost its name."""
        record = applicant.record
        if record.node != self.node and not (self.roster and self.roster.refusal(applicant)):
            self._neighbours.suggest(record.node, record.address, is_current=True)

    async def poll(
        self, nodes: Iterable[str], restart: str = "", timeout_s: float = REPLY_S
    ) -> dict[str, Startup]:
        """Return the states of this node and of those that respond."""
        request, states = StartupRequest(self.state.applicant, restart), {}

        async def query(node: str) -> None:
            if isinstance(reply := await self.rpc.request(node_of(node), request, timeout_s), Startup):
                states[node] = reply

        pending = {asyncio.create_task(query(node)) for node in nodes if node != self.node}
        try:
            while pending and not any(each.routers for each in states.values()):
                _, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            if pending:
                await asyncio.wait(pending, timeout=STRAGGLER_S)
        finally:
            for task in pending:
                task.cancel()
        return states | {self.node: self.state}

    async def take_census(self, timeout_s: float = REPLY_S) -> Census:
        """Poll every node that has been named so far, and learn of further ones from the replies."""
        census = Census(await self.poll(self._neighbours.names, timeout_s=timeout_s))
        self.roster, self._outdated = census.roster, census.outdated
        records = [] if census.roster is None else [x for x in census.roster.nodes if x.standing != "removed"]
        is_running = any(each.phase == Phase.RUNNING for each in census.states.values())
        # The copy of a whole cluster that has new addresses must not turn to the original.
        has_stayed = self.state.applicant.stored_address == self.state.applicant.record.address
        tries_all = not self.is_patient or is_running or has_stayed
        if not is_running:
            records += (record for each in census.states.values() for record in each.listed.values())
        for each in records:
            if tries_all or not self._neighbours.candidates(each.node):
                self._neighbours.suggest(each.node, each.address)
        return census

    def describe(self, nodes: Iterable[str]) -> str:
        """Name some nodes with their addresses and the reasons why they could not be reached."""
        described = []
        for node in nodes:
            held = None if self.roster is None else self.roster.get(node)
            current = [x for x in self._neighbours.candidates(node) if held is None or x not in held.former]
            addresses = " or ".join(map(location_of, current))
            reason = self._outdated.get(node) or self.rpc.failure_of(node_of(node))
            described.append(f"{node} at {addresses} ({reason})" if addresses else node)
        return ", ".join(described)
