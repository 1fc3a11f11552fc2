"""How a node of a cluster with ``data_dir`` starts: by joining the running cluster, or by recovering it.

Recovery requires every node of the cluster file, because any of them might hold the newest data or
still be serving. The nodes poll each other through three barriers:

1. `AGREED`: all have seen the same set of waiting nodes, so no log can grow any more.
2. `RECOVERED`: every storage node has written the new generation, so the old one may be deleted.
3. `COMMITTED`: every ``store.json`` names the new generation, so writes may begin.

If a node restarts in between, its token changes and all start over.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import os
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass

import msgspec
from msgspec.structs import replace

from crescando.composition.assembly import Assembly
from crescando.composition.durable import resumed
from crescando.durability.directory import MARKER, DataDirectory, locked
from crescando.durability.disk import Source
from crescando.durability.format import State
from crescando.durability.recovery import Recovery
from crescando.engine.base import Engine
from crescando.errors import DiskError
from crescando.nodes.clusterfile import ClusterFile, Seat
from crescando.nodes.discovery import Asking
from crescando.nodes.remote_disk import PeerLostError, RemoteSource, serve_file
from crescando.protocol.discovery import AskStartup, Described, FileContent, ReadFile, Startup, node_of
from crescando.roles.storage.persistence import Journal
from crescando.routing.store import decode_config
from crescando.types import ProcessId

WAITING, AGREED, RECOVERED, COMMITTED, RUNNING = range(5)

POLL_S = 0.2
REPORT_S = 20.0
"""A wait of this length is logged."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class Start:
    """What a node runs. Incarnation 1 begins the generation; any other joins it."""

    me: ProcessId
    assembly: Assembly
    engine: Engine | None = None
    journal: Journal | None = None


class DurableStartup:
    """The start of one node; `stop` ends its process when the whole cluster must recover.

    Attributes
    ----------
    activity : str
        What the node is doing or waiting for.
    """

    def __init__(self, file: ClusterFile, seat: Seat, stop: Callable[[str], None]) -> None:
        assert file.data_dir is not None
        self.activity = "it is starting"
        self._file, self._seat, self._stop = file, seat, stop
        self._storages = [each.node for each in file.seats if each.role == "storage"]
        self._directory: DataDirectory | None = None
        with ExitStack() as stack:
            if seat.role == "storage":
                disk = stack.enter_context(locked(file.data_dir / seat.node))
                self._directory = DataDirectory(disk, file.spec.durability, "node")
            self.close = stack.pop_all().close
        self._state = self._waiting()
        self._report_at_s = time.monotonic() + REPORT_S

    def answer(self, peer: ProcessId, question: AskStartup | ReadFile) -> Startup | FileContent:
        """Answer another node."""
        if isinstance(question, AskStartup):
            if question.restart and self._state.phase == RUNNING:
                self._stop(f"the cluster restarts from disk: {question.restart}")
            return self._state
        is_recovering = question.view == self._state.view and self._state.phase in (AGREED, RECOVERED)
        if self._directory is None or peer.node not in self._storages or not is_recovering:
            return FileContent(is_refused=True)
        return serve_file(self._directory.disk, question)

    async def run(self, asking: Asking, make_engine: Callable[[], Engine]) -> Start:
        """Wait until this node can join or the cluster has recovered."""
        while True:
            states = await self._poll(asking)
            view = hashlib.sha256(repr(sorted((n, s.token) for n, s in states.items())).encode()).hexdigest()[
                :32
            ]
            is_complete = len(states) == len(self._file.seats)
            start = None
            if is_complete and all(s.phase == WAITING or s.view == view for s in states.values()):
                try:
                    start = await self._recover(asking, states, view, make_engine)
                except PeerLostError:
                    self._state = self._waiting()
            elif any(state.phase == RUNNING for state in states.values()):
                start = await self._join(asking, states, is_complete=is_complete)
            if start is not None:
                self._state = replace(self._state, phase=RUNNING)
                return start
            await asyncio.sleep(POLL_S)

    def _waiting(self) -> Startup:
        state = Startup(os.urandom(16).hex(), WAITING)
        if self._directory is None:
            return state
        return replace(
            state, store=self._directory.marker.store, generation=self._directory.marker.generation
        )

    async def _poll(self, asking: Asking, restart: str = "") -> dict[str, Startup]:
        others = [seat.node for seat in self._file.seats if seat != self._seat]
        replies = await asyncio.gather(*(asking.request(node_of(x), AskStartup(restart)) for x in others))
        states = {
            node: reply for node, reply in zip(others, replies, strict=True) if isinstance(reply, Startup)
        }
        absent = ", ".join(node for node in others if node not in states)
        self.activity = (
            f"recovery needs every node; start {absent}" if absent else "the cluster is recovering from disk"
        )
        if absent and time.monotonic() > self._report_at_s:
            self._report_at_s = time.monotonic() + REPORT_S
            _log.warning("%s is waiting: %s", self._seat.node, self.activity)
        return states | {self._seat.node: self._state}

    async def _barrier(self, asking: Asking, phase: int, agreed: dict[str, Startup]) -> dict[str, Startup]:
        self._state = replace(self._state, phase=phase)
        while True:
            states = await self._poll(asking)
            if any(
                s.token != agreed[n].token or s.view not in ("", self._state.view) for n, s in states.items()
            ):
                raise PeerLostError
            if len(states) == len(agreed) and all(state.phase >= phase for state in states.values()):
                return states
            await asyncio.sleep(POLL_S)

    async def _recover(
        self, asking: Asking, states: dict[str, Startup], view: str, make_engine: Callable[[], Engine]
    ) -> Start:
        stores = {state.store: node for node, state in states.items() if state.store}
        if len(stores) > 1:
            raise DiskError(
                str(self._file.data_dir),
                f"{' and '.join(stores.values())} hold data of different stores; check data_dir on each host",
            )
        store, generation = next(iter(stores), view), max(state.generation for state in states.values())
        self._state = replace(self._state, view=view)
        await self._barrier(asking, AGREED, states)
        me, directory = self._seat.process, self._directory
        founded: tuple[Engine, Journal] | tuple[()] = ()
        if directory is not None:
            loop = asyncio.get_running_loop()
            sources: list[Source] = [directory.disk]
            sources += [RemoteSource(asking, loop, node, view) for node in self._storages if node != me.node]
            recovery = await asyncio.to_thread(Recovery, sources, generation)
            self._state = replace(
                self._state, genesis=msgspec.msgpack.encode((recovery.state, recovery.position))
            )
            config = self._assembly().config
            await asyncio.to_thread(directory.begin, generation + 1)
            if config.is_member(me):
                founded = await asyncio.to_thread(directory.found, me, config, recovery, make_engine)
        recovered = await self._barrier(asking, RECOVERED, states)
        if directory is not None:
            await asyncio.to_thread(directory.commit, store, generation + 1)
        genesis = recovered[self._storages[0]].genesis
        self._state = replace(self._state, store=store, generation=generation + 1, genesis=genesis)
        await self._barrier(asking, COMMITTED, states)
        is_founder = self._seat.is_founding if directory is None else bool(founded)
        return Start(me, self._assembly(), *founded) if is_founder else self._as_joiner()

    def _assembly(self) -> Assembly:
        state, position = msgspec.msgpack.decode(self._state.genesis, type=tuple[State, int])
        return resumed(self._file.spec, state, position, self._storages)

    def _as_joiner(self) -> Start:
        me = self._seat.process._replace(incarnation=time.time_ns() // 1_000_000)
        return Start(me, self._assembly(), None, self._directory.journal(me) if self._directory else None)

    async def _join(self, asking: Asking, states: dict[str, Startup], *, is_complete: bool) -> Start | None:
        running = [node for node, state in states.items() if state.phase == RUNNING]
        replies = await asyncio.gather(*(asking.ask(node_of(node)) for node in running))
        described = {node: reply for node, reply in zip(running, replies, strict=True) if reply is not None}
        loss = self._loss(states, described)
        if loss:
            if is_complete and self._file.restart:
                await self._poll(asking, loss)
            self.activity = f"{loss}; restart every node to recover from disk"
            return None
        if not any(each.config and any(host.is_ready for host in each.hosts) for each in described.values()):
            return None
        current, own = states[running[0]], self._state
        if self._directory is not None:
            if own.store not in ("", current.store) or own.generation > current.generation:
                raise DiskError(
                    self._directory.disk.describe(MARKER),
                    "does not belong to the running cluster; check data_dir, or move the directory away",
                )
            await asyncio.to_thread(self._directory.commit, current.store, current.generation)
        self._state = replace(
            own, store=current.store, generation=current.generation, genesis=current.genesis
        )
        return self._as_joiner()

    def _loss(self, states: dict[str, Startup], described: dict[str, Described]) -> str:
        """Return what the running cluster has lost for good. An unreachable node may still be alive."""

        def is_gone(process: ProcessId) -> bool:
            if process.node in states and states[process.node].phase == WAITING:
                return True
            return process.node in described and any(
                x.process != process for x in described[process.node].hosts
            )

        routers = [each for each in described.values() if each.config]
        newest = max(routers, key=lambda each: each.hosts[0].position, default=None)
        members = newest.routers if newest else [x.process for x in self._file.seats if x.role == "router"]
        n_gone = sum(map(is_gone, members))
        if n_gone == len(members) or (newest is not None and 2 * n_gone >= len(members)):
            return "a majority of the routers has restarted"
        if newest is not None:
            config = decode_config(newest.config)
            if any(all(map(is_gone, each.owners)) for each in config.replica_sets() if each.owners):
                return "every replica of a key range has restarted"
        return ""
