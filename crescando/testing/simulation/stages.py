"""Observe the progress of each ring change, so that a crash can be triggered at a given step.

Steps are detected from the Configs of routers and storage processes and from calls to the `Engine` interface,
independently of the storage role's own bookkeeping.
"""

import weakref
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, cast

import msgspec
import numpy as np

from crescando.compute.statement.encoded_rows import EncodedRows
from crescando.engine.base import (
    DeferredScan,
    DeferringEngine,
    EncodedChunk,
    EncodedImage,
    Engine,
    Image,
    TidyingEngine,
    TransferChunk,
)
from crescando.process import ProcessCore
from crescando.roles.storage.core import Storage
from crescando.routing.control import MessageId
from crescando.routing.ecast.router import Router
from crescando.routing.rubberband.changes import RingChange
from crescando.routing.rubberband.config import Rubberband
from crescando.testing.checks.timeline import subtract_ranges
from crescando.types import KeyRange, ProcessId, Scope

STEPS = (
    "ordered",
    "image",
    "first_chunk",
    "half",
    "taken_in",
    "catching_up",
    "caught_up",
    "ready",
    "ended",
    "deleted",
)
"""The steps of a ring change. Each is reached when it is first seen on any process.

- ``ordered``: a router has learned the change; no process has delivered it.
- ``image``: a sender has taken its range snapshot.
- ``first_chunk``, ``half``: the first chunk, or half of the snapshot, has been read.
- ``taken_in``: a receiver has all chunks of a transfer.
- ``catching_up``: it executes the buffered writes.
- ``caught_up``: its engine has adopted the rows, but `Ready` is not logged yet.
- ``ready``: a router has learned a `Ready`; no process has delivered it.
- ``ended``: a storage process has delivered the switch to the new ring.
- ``deleted``: a former replica has dropped its rows.
"""

CHUNK_ROWS = 2
"""The number of rows per chunk; a real engine sends about a megabyte."""

OnStep = Callable[[str, RingChange, ProcessId], None]


class StepTracker:
    """The steps that each ring change has reached.

    Attributes
    ----------
    known : dict of MessageId to RingChange
        Every change that was pending on any router, as first seen.
    counted : Counter
        The number of changes that reached each step.
    on_step : callable or None
        Called once per change and step, with the process on which the step was seen.
    """

    def __init__(self) -> None:
        self.known: dict[MessageId, RingChange] = {}
        self.counted: Counter[str] = Counter()
        self.on_step: OnStep | None = None
        self._reached: set[tuple[MessageId, str]] = set()
        self._followed: dict[ProcessId, Rubberband] = {}  # The last Config seen on each process.
        self._ended_at: dict[ProcessId, RingChange] = {}  # The last change that ended on each process.
        self._n_chunks: dict[tuple[MessageId, int], int] = {}

    def note(self, step: str, change: RingChange | None, process: ProcessId) -> None:
        """Record that a change has reached a step."""
        if change is None or (change.id, step) in self._reached:
            return
        self._reached.add((change.id, step))
        self.counted[step] += 1
        if self.on_step is not None:
            self.on_step(step, change, process)

    def transfer_of(
        self, scope: Sequence[KeyRange], *, at: ProcessId, sends: bool
    ) -> tuple[RingChange, int] | None:
        """Return the newest change and the index of its transfer that covers `scope` and involves `at`.

        The transfer can be larger than `scope`, because a receiver may already hold part of it.
        """
        for change in reversed(self.known.values()):
            for index, transfer in enumerate(change.copies):
                party = transfer.sender if sends else transfer.receiver
                if party == at and not any(subtract_ranges(scope, transfer.scope)):
                    return change, index
        return None

    def after_turn(self, core: ProcessCore) -> None:
        """Detect steps from a change in the Config of a router or storage process."""
        if isinstance(core, Router):
            self._follow(core.me, core.mseq.config, self._observe_router)
        elif isinstance(core, Storage) and core.follower.is_joined:
            self._follow(core.me, core.config, self._observe_storage)

    def _follow(
        self,
        process: ProcessId,
        config: object,
        observe: Callable[[ProcessId, Rubberband | None, Rubberband], None],
    ) -> None:
        before = self._followed.get(process)
        if config is not before and isinstance(config, Rubberband):
            self._followed[process] = config
            observe(process, before, config)

    def _observe_router(self, router: ProcessId, before: Rubberband | None, after: Rubberband) -> None:
        was_ready = {change.id: change.ready for change in before.changes} if before is not None else {}
        for change in after.changes:
            if change.id not in self.known:
                self.known[change.id] = change
                self.note("ordered", change, router)
            if len(change.ready) > len(was_ready.get(change.id, ())):
                self.note("ready", change, router)

    def _observe_storage(self, storage: ProcessId, before: Rubberband | None, after: Rubberband) -> None:
        if before is None or before.ring == after.ring:
            return
        for change in before.changes[:1]:
            self._ended_at[storage] = change
            self.note("ready", change, storage)
            self.note("ended", change, storage)

    def expect_chunks(self, change: RingChange, transfer: int, n_chunks: int) -> None:
        """Record a transfer's number of chunks."""
        self._n_chunks[change.id, transfer] = n_chunks

    def n_chunks_of(self, change: RingChange, transfer: int) -> int | None:
        """Return a transfer's number of chunks, or None before its snapshot is taken."""
        return self._n_chunks.get((change.id, transfer))

    def on_ranges_dropped(self, storage: ProcessId) -> None:
        """Record that an engine has dropped ranges."""
        self.note("deleted", self._ended_at.get(storage), storage)


class WatchedEngine:
    """An `Engine` wrapper that reports transfer steps and tracks resources for the leak check.

    Attributes
    ----------
    ranges : tuple of KeyRange
        The key ranges that it is configured to hold, unmerged.
    snapshots : dict
        Its open range snapshots, by ``id()``.
    shadows : WeakSet of WatchedEngine
        Its shadow engines that are still referenced.
    """

    def __init__(
        self,
        inner: Engine,
        owner: ProcessId,
        stages: StepTracker,
        transfer: tuple[RingChange, int] | None = None,
    ) -> None:
        self.inner = inner
        self.owner = owner
        self.ranges: tuple[KeyRange, ...] = ()
        self.snapshots: dict[int, WatchedSnapshot] = {}
        self.shadows: weakref.WeakSet[WatchedEngine] = weakref.WeakSet()
        self._stages = stages
        self._transfer = transfer
        self._n_chunks = 0
        self._is_main = transfer is None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def set_ranges(self, ranges: Sequence[KeyRange]) -> None:
        self.inner.set_ranges(ranges)
        self._on_ranges(ranges)

    def set_ranges_lazily(self, ranges: Sequence[KeyRange]) -> bool:
        """See `TidyingEngine`; an engine without that capability moves its rows at once."""
        if not hasattr(type(self.inner), "set_ranges_lazily"):
            self.set_ranges(ranges)
            return False
        is_untidy = cast("TidyingEngine", self.inner).set_ranges_lazily(ranges)
        self._on_ranges(ranges)
        return is_untidy

    def tidy(self, keyed: Collection[int] = ()) -> Iterator[None]:
        """See `TidyingEngine`."""
        if hasattr(type(self.inner), "set_ranges_lazily"):
            yield from cast("TidyingEngine", self.inner).tidy(keyed)

    def _on_ranges(self, ranges: Sequence[KeyRange]) -> None:
        before, self.ranges = self.ranges, tuple(KeyRange(*key_range) for key_range in ranges)
        if any(subtract_ranges(before, self.ranges)):
            self._stages.on_ranges_dropped(self.owner)

    def shadow(self, ranges: Sequence[KeyRange]) -> WatchedEngine:
        transfer = self._stages.transfer_of(ranges, at=self.owner, sends=False)
        shadow = WatchedEngine(self.inner.shadow(ranges), self.owner, self._stages, transfer)
        shadow.ranges, shadow._is_main = tuple(KeyRange(*key_range) for key_range in ranges), False
        self.shadows.add(shadow)
        return shadow

    def import_chunk(self, chunk: TransferChunk) -> None:
        self.inner.import_chunk(chunk)
        self._n_chunks += 1
        if self._transfer is not None and self._n_chunks == self._stages.n_chunks_of(*self._transfer):
            self._stages.note("taken_in", self._transfer[0], self.owner)

    def adopt(self, other: Any) -> None:
        self.inner.adopt(other.inner)
        self.ranges = tuple(sorted((*self.ranges, *other.ranges)))
        if other._transfer is not None:
            self._stages.note("caught_up", other._transfer[0], self.owner)

    def image(self, scope: Scope) -> WatchedSnapshot:
        transfer = self._stages.transfer_of(scope, at=self.owner, sends=True)
        image = WatchedSnapshot(self.inner.image(scope), self, transfer, self._stages)
        self.snapshots[id(image)] = image
        if transfer is not None:
            self._stages.note("image", transfer[0], self.owner)
        return image

    def execute(self, *arguments: Any) -> Any:
        if not self._is_main and self._transfer is not None:
            self._stages.note("catching_up", self._transfer[0], self.owner)
        return self.inner.execute(*arguments)

    def execute_or_defer(self, *arguments: Any) -> Any:
        """See `DeferringEngine`; an engine without that capability defers nothing."""
        can_defer = hasattr(type(self.inner), "execute_or_defer")
        return (
            cast("DeferringEngine", self.inner).execute_or_defer(*arguments)
            if can_defer
            else self.execute(*arguments)
        )

    def deferred(self) -> Sequence[DeferredScan]:
        """See `DeferringEngine`."""
        return cast("DeferringEngine", self.inner).deferred() if hasattr(type(self.inner), "deferred") else ()


class WatchedSnapshot:
    """A range snapshot wrapper that reports steps and splits chunks, so that a transfer has many."""

    def __init__(
        self,
        inner: Image,
        engine: WatchedEngine,
        transfer: tuple[RingChange, int] | None,
        stages: StepTracker,
    ) -> None:
        self.inner = inner
        self._engine = engine
        self._change = None if transfer is None else transfer[0]
        self._stages = stages
        self._cuts = [
            (index, start)
            for index in range(inner.n_chunks)
            for start in range(0, max(len(inner.chunk(index).position), 1), CHUNK_ROWS)
        ]
        if transfer is not None:
            stages.expect_chunks(*transfer, self.n_chunks)

    @property
    def n_rows(self) -> int:
        return self.inner.n_rows

    @property
    def n_bytes(self) -> int:
        return self.inner.n_bytes

    @property
    def n_chunks(self) -> int:
        return len(self._cuts)

    def _note_export(self, index: int) -> None:
        self._stages.note("first_chunk", self._change, self._engine.owner)
        if 2 * (index + 1) >= self.n_chunks:
            self._stages.note("half", self._change, self._engine.owner)

    def encoded_chunk(self, index: int) -> EncodedChunk | TransferChunk:
        inner, start = self._cuts[index]
        chunk = cast("EncodedImage", self.inner).encoded_chunk(inner)
        self._note_export(index)
        if isinstance(chunk, TransferChunk):
            return chunk
        rows = EncodedRows.from_bytes(chunk.data).take(np.arange(chunk.n_rows)[start : start + CHUNK_ROWS])
        return msgspec.structs.replace(chunk, n_rows=rows.n_rows, data=rows.to_bytes())

    def chunk(self, index: int) -> TransferChunk:
        inner, start = self._cuts[index]
        chunk = self.inner.chunk(inner)
        self._note_export(index)
        rows = slice(start, start + CHUNK_ROWS)
        columns = tuple(
            msgspec.structs.replace(
                column,
                values=column.values[rows],
                valid=None if column.valid is None else column.valid[rows],
            )
            for column in chunk.columns
        )
        return msgspec.structs.replace(chunk, position=chunk.position[rows], columns=columns)

    def close(self) -> None:
        self.inner.close()
        del self._engine.snapshots[id(self)]
