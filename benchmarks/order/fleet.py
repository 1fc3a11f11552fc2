"""Three routers and three destinations as processes on loopback, with one client in this process."""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

from benchmarks.order.cores import Sender
from benchmarks.order.hosting import Processes, assembly_of, until_ready
from benchmarks.order.node import transport_of
from benchmarks.peers.lines import Lines
from benchmarks.peers.processes import Group
from benchmarks.peers.trio import MEMBERS
from crescando.certificates import Authority
from crescando.cluster.nodes.address_book import AddressBook
from crescando.composition.runtime.loop import LoopScheduler
from crescando.roles.protocol.discovery import ProcessAddress
from crescando.routing.ecast.application import Application
from crescando.transport.sockets import SocketTransport
from crescando.types import ProcessId

ANSWER_S = 120.0
ROOT = Path(__file__).resolve().parents[2]


class Fleet:
    """The processes, connected by mutual TLS or plain TCP. Every destination holds every key."""

    sender: Sender

    def __init__(self, *, tls: bool) -> None:
        self._processes: Processes | None = None
        self._transport: SocketTransport | None = None
        self._book = AddressBook()
        self._group = Group("order")
        self._children: dict[ProcessId, Lines] = {}
        self._names = assembly_of(routers=MEMBERS, storages=MEMBERS, replication=MEMBERS).names
        self._tls = str(self._group.folder) if tls else ""
        self._authority = Authority.create(self._group.folder) if tls else None

    # Beginning and end.

    async def __aenter__(self) -> Fleet:
        try:
            everybody = [*self._names.routers, *self._names.storages]
            for process in everybody:
                self._spawn(process)
            for process in everybody:
                self._learn_address(process)
            self._introduce()
            await self._connect()
            return self
        except BaseException:
            self.close()
            raise

    async def __aexit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """End everything; raises if a client had stopped by itself."""
        try:
            if self._processes is not None:
                self._processes.stop()
        finally:
            if self._transport is not None:
                self._transport.close()
            self._group.close()

    def _spawn(self, process: ProcessId) -> None:
        if self._authority is not None:
            self._authority.issue(f"{process.role}/{process.node}")
        order = {
            "me": process,
            "routers": MEMBERS,
            "storages": MEMBERS,
            "replication": MEMBERS,
            "seed": len(self._children),
            "tls": self._tls,
        }
        command = [sys.executable, "-m", "benchmarks.order.node", json.dumps(order)]
        environment = {"PYTHONPATH": str(ROOT)}
        name = f"{process.role}-{process.node}-{process.incarnation}"
        child = self._group.start(name, command, environment=environment, piped=True)
        self._children[process] = Lines(name, child, self._group.log(name), ANSWER_S)

    def _learn_address(self, process: ProcessId) -> None:
        host, port = self._children[process].read()["listening"]
        self._book.learn([ProcessAddress(process.role, process.node, host, port)])

    def _introduce(self) -> None:
        """Tell everybody where everybody listens; those that do not run yet begin."""
        for process in self._children:
            self._children[process].write(places=self._places())
        for process in self._children:
            self._children[process].read()

    def _places(self) -> list[tuple[str, str, str, int]]:
        return [(place.role, place.node, place.host, place.port) for place in self._book.places()]

    async def _connect(self) -> None:
        me = ProcessId("client", "c1", 1)
        if self._authority is not None:
            self._authority.issue(f"{me.role}/{me.node}")
        self._transport = transport_of(self._book, me, self._tls)
        self._processes = Processes(self._transport, LoopScheduler(asyncio.get_running_loop()))
        self.sender = Sender(me, Application(me, self._names.routers))
        self._processes.run(self.sender)
        await until_ready(self.sender)

    # What benchmarks do to it.

    def kill_leader(self) -> float:
        """Kill the lead router and return the time of the signal, on the monotonic clock."""
        leader = self.sender.multicast.lead
        assert leader is not None
        del self._children[leader]
        return self._group.kill(f"{leader.role}-{leader.node}-{leader.incarnation}")

    async def report(self, process: ProcessId) -> dict[str, Any]:
        """Ask a process how it stands, without stopping the loop."""
        self._children[process].write(ask="report")
        async with asyncio.timeout(ANSWER_S):
            while not self._children[process].has_line(0.0):
                await asyncio.sleep(0.002)
        return self._children[process].read()

    async def reports(self) -> dict[ProcessId, dict[str, Any]]:
        """Ask every running process how it stands."""
        return {p: await self.report(p) for p in list(self._children)}

    async def check(self) -> int:
        """Raise unless every destination applied every put once; return the number of the latest election."""
        self.sender.check()
        reports = await self.reports()
        if faults := [f"{process}: {fault}" for process, each in reports.items() for fault in each["faults"]]:
            raise RuntimeError("; ".join(faults))
        for process in self._names.storages:
            applied, keys = reports[process]["applied"], reports[process]["keys"]
            if not applied == keys == self.sender.n_put:
                raise RuntimeError(f"{process} applied {applied} of {self.sender.n_put} puts, to {keys} keys")
        return max(each.get("attempt", 0) for each in reports.values())
