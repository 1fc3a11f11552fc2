"""A node's part in ``crescando recover --from-storages``, driven by `coordinator`.

It passes through the phases of a recovery from disk, each in one step:

1. `AGREED`: the node's process has stopped. A storage node keeps its rows as a checkpoint in memory.
2. `RECOVERED`: the node has built its share of the new ring from those checkpoints.
3. `COMMITTED`: the new process runs, and the checkpoint is released.

A request for `WAITING` only reports the last step. Any can be repeated, so an interruption loses nothing.
"""

import asyncio
import hashlib
from collections.abc import Awaitable, Callable

import msgspec

from crescando.cluster.nodes.clusterfile import NodeEntry, role_of
from crescando.cluster.nodes.discovery import NodeClient
from crescando.cluster.nodes.neighbours import Neighbours
from crescando.cluster.nodes.recovery.genesis import Genesis, ProcessStart
from crescando.cluster.nodes.recovery.remote_disk import RemoteSource, serve_file
from crescando.common.logs import get_logger
from crescando.composition.durability.catalog import directory_of, state_of
from crescando.composition.durability.disk import MemoryDisk, ReadableDisk
from crescando.composition.durability.format import State
from crescando.composition.durability.salvage import Salvage, dump
from crescando.engine.base import Engine
from crescando.errors import CrescandoError
from crescando.levels import FIRST_LEVEL, PREVIOUS_LEVEL, level_of, release_of
from crescando.roles.protocol.discovery import FileContent, Phase, ReadFile, Recover, Recovering
from crescando.roles.storage.core import Storage
from crescando.routing.store import decode_config
from crescando.types import KeyRange, ProcessId, Scope

_log = get_logger(__name__)


class StorageHolding(msgspec.Struct, frozen=True):
    """What a frozen storage node holds, with the row count and digest of each key range that it owns."""

    name: str
    position: int
    state: State
    held: Scope
    arcs: tuple[tuple[KeyRange, int, bytes], ...]
    level: int = FIRST_LEVEL


class RecoveryPlan(msgspec.Struct, frozen=True):
    """The new cluster: its beginning, and the nodes to read from."""

    position: int
    genesis: Genesis
    sources: tuple[str, ...]


class RecoveryParticipant:
    """Performs the steps of a recovery on one node, in its event loop.

    `halt` stops the process and returns it with its engine if it holds rows; `launch` starts the next one,
    or has the node join if it has no initial process.
    """

    def __init__(
        self,
        entry: NodeEntry,
        neighbours: Neighbours,
        rpc: NodeClient,
        *,
        halt: Callable[[], Awaitable[tuple[Storage, Engine] | None]],
        launch: Callable[[ProcessStart | None], None],
        make_engine: Callable[[], Engine],
    ) -> None:
        self._entry, self._neighbours, self._rpc = entry, neighbours, rpc
        self._halt, self._launch, self._make_engine = halt, launch, make_engine
        self._state = Recovering()
        self._task: asyncio.Task[None] | None = None
        self._halted: tuple[Storage, Engine] | None = None  # Kept until `_dump` has succeeded.
        self._disk = MemoryDisk()
        self._holding = b""  # The encoded `StorageHolding`; empty without rows.
        self._start: ProcessStart | None = None
        self._position = -1
        self._level = PREVIOUS_LEVEL  # That of the cluster whose rows this node holds.

    def request(self, request: Recover) -> Recovering:
        """Begin a step unless one is running, and report the last one that ended."""
        is_new = (request.attempt, request.step) != (self._state.attempt, self._state.step)
        if request.step in (Phase.AGREED, Phase.RECOVERED, Phase.COMMITTED) and is_new and self._task is None:
            self._task = asyncio.create_task(self._perform(request))
        return self._state

    def read_file(self, peer: ProcessId, message: ReadFile) -> FileContent:
        """Let the other storage nodes read this node's checkpoint."""
        if role_of(peer.node) == "storage" and message.view == self._state.attempt:
            return serve_file(self._disk, message)
        return FileContent(is_refused=True)

    async def _perform(self, request: Recover) -> None:
        fault = ""
        try:
            if request.step == Phase.AGREED:
                await self._freeze()
            elif (self._state.attempt, self._state.step + 1, self._state.fault) != (
                request.attempt,
                request.step,
                "",
            ):
                raise CrescandoError("it has restarted, or another recovery is running")
            elif request.step == Phase.RECOVERED:
                await self._restore(request.attempt, msgspec.msgpack.decode(request.plan, type=RecoveryPlan))
            else:
                self._launch(self._start)
                self._start, self._disk, self._holding = None, MemoryDisk(), b""
        except Exception as error:  # noqa: BLE001  # The rows must outlive any failure.
            fault = str(error) or type(error).__name__
            _log.error("%s could not complete a recovery step: %s", self._entry.node, fault)
        self._state, self._task = Recovering(request.attempt, request.step, self._holding, fault), None

    async def _freeze(self) -> None:
        self._start = None
        self._halted = await self._halt() or self._halted
        if self._halted is not None:
            await asyncio.to_thread(self._dump, *self._halted)
            self._halted = None

    def _dump(self, core: Storage, engine: Engine) -> None:
        def digest(key_range: KeyRange) -> bytes:
            return hashlib.sha256(
                b"".join(engine.digest(table.id, key_range) for table in core.tables)
            ).digest()

        position, state = max(self._position, core.multicast.delivered), state_of(core.config)
        ranges = tuple(
            (key_range, engine.weigh((key_range,))[0], digest(key_range))
            for key_range in core.config.owned_arcs(core.me)
        )
        self._disk = dump(core.me, engine, position, state, core.held)
        self._level = level_of(core.config)
        self._holding = msgspec.msgpack.encode(
            StorageHolding(directory_of(core.me), position, state, core.held, ranges, self._level)
        )

    async def _restore(self, attempt: str, plan: RecoveryPlan) -> None:
        config = decode_config(plan.genesis.config)
        if level_of(config) < self._level:
            raise CrescandoError(
                f"the cluster is at version {release_of(self._level)}, so it needs the command of that "
                f"version instead of {release_of(level_of(config))}"
            )
        for each in plan.genesis.roster.nodes:
            self._neighbours.suggest(each.node, each.address, is_current=True)
        start, me = plan.genesis.start_of(self._entry), self._entry.process
        if start is not None and me.role == "storage":
            loop = asyncio.get_running_loop()
            sources: list[ReadableDisk] = [
                self._disk if node == me.node else RemoteSource(self._rpc, loop, node, attempt)
                for node in plan.sources
            ]
            salvage, start.engine = await asyncio.to_thread(Salvage, sources), self._make_engine()
            ranges = config.owned_arcs(me)
            await asyncio.to_thread(salvage.restore, me, ranges, start.engine, self._make_engine)
        self._start, self._position = start, plan.position
