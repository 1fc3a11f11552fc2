"""A node's part in ``crescando recover --from-storages``, driven by `coordinator`.

1. `FREEZE` stops the node's process. A storage node keeps its rows as a checkpoint in memory.
2. `RESTORE` builds the node's share of the new ring from those checkpoints.
3. `START` runs the new process and releases the checkpoint.

`QUERY` only reports the last step. Every step can be repeated, so an interrupted recovery loses nothing.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from collections.abc import Awaitable, Callable

import msgspec

from crescando.composition.durable import resumed
from crescando.durability.convert import directory_of, state_of
from crescando.durability.disk import MemoryDisk, Source
from crescando.durability.format import State
from crescando.durability.salvage import Salvage, dump
from crescando.engine.base import Engine
from crescando.errors import CrescandoError
from crescando.nodes.clusterfile import ClusterFile, Seat
from crescando.nodes.discovery import Asking
from crescando.nodes.remote_disk import RemoteSource, serve_file
from crescando.nodes.startup import Start
from crescando.protocol.discovery import AskStartup, FileContent, ReadFile, Recover, Recovering
from crescando.roles.storage.core import Storage
from crescando.types import KeyRange, ProcessId, Scope

ASK, FREEZE, RESTORE, START = range(4)

_log = logging.getLogger(__name__)


class Holding(msgspec.Struct, frozen=True):
    """What a frozen storage node holds, with the row count and digest of each key range that it owns."""

    name: str
    position: int
    state: State
    held: Scope
    arcs: tuple[tuple[KeyRange, int, bytes], ...]


class Plan(msgspec.Struct, frozen=True):
    """The new cluster: the nodes to read from, and the storage nodes that are present."""

    position: int
    state: State
    sources: tuple[str, ...]
    storages: tuple[str, ...]


class Rescue:
    """Performs the steps of a recovery on one node, in its event loop.

    `halt` stops the process and returns it with its engine if it holds rows; `launch` starts the next one.
    """

    def __init__(
        self,
        file: ClusterFile,
        seat: Seat,
        asking: Asking,
        *,
        incarnation: int,
        halt: Callable[[], Awaitable[tuple[Storage, Engine] | None]],
        begin: Callable[[Start], None],
        make_engine: Callable[[], Engine],
    ) -> None:
        self._file, self._seat, self._asking = file, seat, asking
        self._halt, self._begin, self._make_engine = halt, begin, make_engine
        self._incarnation = incarnation
        self._state = Recovering()
        self._task: asyncio.Task[None] | None = None
        self._halted: tuple[Storage, Engine] | None = None
        self._disk = MemoryDisk()
        self._holding = b""
        self._start: Start | None = None
        self._position = -1

    @property
    def is_active(self) -> bool:
        """Whether the node is between `FREEZE` and `START`."""
        return self._task is not None or self._state.step in (FREEZE, RESTORE)

    def request(self, request: Recover) -> Recovering:
        """Begin a step unless one is running, and report the last one that ended."""
        is_new = (request.attempt, request.step) != (self._state.attempt, self._state.step)
        if request.step in (FREEZE, RESTORE, START) and is_new and self._task is None:
            self._task = asyncio.create_task(self._perform(request))
        return self._state

    def answer(self, peer: ProcessId, question: AskStartup | ReadFile) -> FileContent:
        """Let the other storage nodes read this node's checkpoint."""
        is_storage = any(seat.node == peer.node and seat.role == "storage" for seat in self._file.seats)
        if isinstance(question, ReadFile) and is_storage and question.view == self._state.attempt:
            return serve_file(self._disk, question)
        return FileContent(is_refused=True)

    async def _perform(self, request: Recover) -> None:
        fault = ""
        try:
            if request.step == FREEZE:
                await self._freeze()
            elif (self._state.attempt, self._state.step + 1, self._state.fault) != (
                request.attempt,
                request.step,
                "",
            ):
                raise CrescandoError("it has restarted, or another recovery is running")
            elif request.step == RESTORE:
                await self._restore(request.attempt, msgspec.msgpack.decode(request.plan, type=Plan))
            elif self._start is not None:
                self._begin(self._start)
                self._start, self._disk, self._holding = None, MemoryDisk(), b""
        except Exception as error:  # noqa: BLE001  # The rows must outlive any failure.
            fault = str(error) or type(error).__name__
            _log.error("%s could not complete a recovery step: %s", self._seat.node, fault)
        self._state, self._task = Recovering(request.attempt, request.step, self._holding, fault), None

    async def _freeze(self) -> None:
        self._start = None
        self._halted = await self._halt() or self._halted
        if self._halted is not None:
            await asyncio.to_thread(self._dump, *self._halted)
            self._halted = None

    def _dump(self, core: Storage, engine: Engine) -> None:
        def digest(arc: KeyRange) -> bytes:
            return hashlib.sha256(b"".join(engine.digest(table.id, arc) for table in core.tables)).digest()

        position, state = max(self._position, core.multicast.delivered), state_of(core.config)
        arcs = tuple((arc, engine.weigh((arc,))[0], digest(arc)) for arc in core.config.owned_arcs(core.me))
        self._disk = dump(core.me, engine, position, state, core.held)
        self._holding = msgspec.msgpack.encode(
            Holding(directory_of(core.me), position, state, core.held, arcs)
        )

    async def _restore(self, attempt: str, plan: Plan) -> None:
        me, engine = self._seat.process, None
        assembly = resumed(self._file.spec, plan.state, plan.position, plan.storages)
        if me.role == "storage" and assembly.config.is_member(me):
            loop = asyncio.get_running_loop()
            sources: list[Source] = [
                self._disk if node == me.node else RemoteSource(self._asking, loop, node, attempt)
                for node in plan.sources
            ]
            salvage, engine = await asyncio.to_thread(Salvage, sources), self._make_engine()
            await asyncio.to_thread(
                salvage.restore, me, assembly.config.owned_arcs(me), engine, self._make_engine
            )
        elif me.role == "storage" or not self._seat.is_founding:
            me = me._replace(incarnation=self._incarnation)
        self._start, self._position = Start(me, assembly, engine), plan.position
