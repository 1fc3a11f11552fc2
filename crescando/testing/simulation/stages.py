"""Observe the progress of each ring change, so that a crash can be triggered at a given step.

Steps are detected from the Configs of routers and storage processes and from calls to the `Engine` interface,
independently of the storage role's own bookkeeping.
"""

from __future__ import annotations

import weakref
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any, cast

import msgspec

from crescando.engine.base import DeferredScan, Deferring, Engine, Image, Piece
from crescando.process import ProcessCore
from crescando.roles.storage.core import Storage
from crescando.routing.control import MessageId
from crescando.routing.ecast.router import Router
from crescando.routing.rubberband.changes import Change
from crescando.routing.rubberband.config import Rubberband
from crescando.testing.checks.layouts import outside
from crescando.types import KeyRange, ProcessId, Scope

STEPS = (
    "ordered",
    "image",
    "first_piece",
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
- ``first_piece``, ``half``: the first chunk, or half of the snapshot, has been read.
- ``taken_in``: a receiver has all chunks of a transfer.
- ``catching_up``: it executes the buffered writes.
- ``caught_up``: its engine has adopted the rows, but `Ready` is not logged yet.
- ``ready``: a router has learned a `Ready`; no process has delivered it.
- ``ended``: a storage process has delivered the switch to the new ring.
- ``deleted``: a former replica has dropped its rows.
"""

PIECE_ROWS = 2
"""The number of rows per chunk; a real engine sends about a megabyte."""

OnStep = Callable[[str, Change, ProcessId], None]


class Stages:
    """The steps that each ring change has reached.

    Attributes
    ----------
    known : dict of MessageId to Change
        Every change that was pending on any router, as first seen.
    counted : Counter
        The number of changes that reached each step.
    on_step : callable or None
        Called once per change and step, with the process on which the step was seen.
    """

    def __init__(self) -> None:
        self.known: dict[MessageId, Change] = {}
        self.counted: Counter[str] = Counter()
        self.on_step: OnStep | None = None
        self._reached: set[tuple[MessageId, str]] = set()
        self._followed: dict[ProcessId, Rubberband] = {}
        self._ended_at: dict[ProcessId, Change] = {}
        self._n_pieces: dict[tuple[MessageId, int], int] = {}

    def note(self, step: str, change: Change | None, process: ProcessId) -> None:
        """Record that a change has reached a step."""
        if change is None or (change.id, step) in self._reached:
            return
        self._reached.add((change.id, step))
        self.counted[step] += 1
        if self.on_step is not None:
            self.on_step(step, change, process)

    def copy_of(self, scope: Sequence[KeyRange], *, at: ProcessId, sends: bool) -> tuple[Change, int] | None:
        """Return the newest change and the index of its transfer that covers `scope` and involves `at`.

        The transfer can be larger than `scope`, because a receiver may already hold part of it.
        """
        for change in reversed(self.known.values()):
            for index, copy in enumerate(change.copies):
                party = copy.sender if sends else copy.receiver
                if party == at and not any(outside(scope, copy.scope)):
                    return change, index
        return None

    def after_turn(self, core: ProcessCore) -> None:
        """Detect steps from a change in the Config of a router or storage process."""
        if isinstance(core, Router):
            self._follow(core.me, core.mseq.config, self._look_at_order)
        elif isinstance(core, Storage) and core.following.is_joined:
            self._follow(core.me, core.config, self._look_at_delivery)

    def _follow(
        self,
        process: ProcessId,
        config: object,
        look: Callable[[ProcessId, Rubberband | None, Rubberband], None],
    ) -> None:
        before = self._followed.get(process)
        if config is not before and isinstance(config, Rubberband):
            self._followed[process] = config
            look(process, before, config)

    def _look_at_order(self, router: ProcessId, before: Rubberband | None, after: Rubberband) -> None:
        was_ready = {change.id: change.ready for change in before.changes} if before is not None else {}
        for change in after.changes:
            if change.id not in self.known:
                self.known[change.id] = change
                self.note("ordered", change, router)
            if len(change.ready) > len(was_ready.get(change.id, ())):
                self.note("ready", change, router)

    def _look_at_delivery(self, storage: ProcessId, before: Rubberband | None, after: Rubberband) -> None:
        if before is None or before.ring == after.ring:
            return
        for change in before.changes[:1]:
            self._ended_at[storage] = change
            self.note("ready", change, storage)
            self.note("ended", change, storage)

    def expect_pieces(self, change: Change, copy: int, n_pieces: int) -> None:
        """Record a transfer's number of chunks."""
        self._n_pieces[change.id, copy] = n_pieces

    def pieces_of(self, change: Change, copy: int) -> int | None:
        """Return a transfer's number of chunks, or None before its snapshot is taken."""
        return self._n_pieces.get((change.id, copy))

    def gave_up(self, storage: ProcessId) -> None:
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
        stages: Stages,
        copy: tuple[Change, int] | None = None,
    ) -> None:
        self.inner = inner
        self.owner = owner
        self.arcs: tuple[KeyRange, ...] = ()
        self.images: dict[int, WatchedImage] = {}
        self.areas: weakref.WeakSet[WatchedEngine] = weakref.WeakSet()
        self._stages = stages
        self._copy = copy
        self._n_pieces = 0
        self._is_main = copy is None

    def __getattr__(self, name: str) -> Any:
        return getattr(self.inner, name)

    def set_arcs(self, arcs: Sequence[KeyRange]) -> None:
        before, self.arcs = self.arcs, tuple(KeyRange(*arc) for arc in arcs)
        self.inner.set_arcs(arcs)
        if any(outside(before, self.arcs)):
            self._stages.gave_up(self.owner)

    def beside(self, arcs: Sequence[KeyRange]) -> WatchedEngine:
        copy = self._stages.copy_of(arcs, at=self.owner, sends=False)
        area = WatchedEngine(self.inner.beside(arcs), self.owner, self._stages, copy)
        area.arcs, area._is_main = tuple(KeyRange(*arc) for arc in arcs), False
        self.areas.add(area)
        return area

    def take_in(self, piece: Piece) -> None:
        self.inner.take_in(piece)
        self._n_pieces += 1
        if self._copy is not None and self._n_pieces == self._stages.pieces_of(*self._copy):
            self._stages.note("taken_in", self._copy[0], self.owner)

    def adopt(self, other: Any) -> None:
        self.inner.adopt(other.inner)
        self.arcs = tuple(sorted((*self.arcs, *other.arcs)))
        if other._copy is not None:
            self._stages.note("caught_up", other._copy[0], self.owner)

    def image(self, scope: Scope) -> WatchedImage:
        copy = self._stages.copy_of(scope, at=self.owner, sends=True)
        image = WatchedImage(self.inner.image(scope), self, copy, self._stages)
        self.images[id(image)] = image
        if copy is not None:
            self._stages.note("image", copy[0], self.owner)
        return image

    def execute(self, *arguments: Any) -> Any:
        if not self._is_main and self._copy is not None:
            self._stages.note("catching_up", self._copy[0], self.owner)
        return self.inner.execute(*arguments)

    def execute_or_defer(self, *arguments: Any) -> Any:
        """See `Deferring`; an engine without that capability defers nothing."""
        can_defer = hasattr(type(self.inner), "execute_or_defer")
        return (
            cast("Deferring", self.inner).execute_or_defer(*arguments)
            if can_defer
            else self.execute(*arguments)
        )

    def deferred(self) -> Sequence[DeferredScan]:
        """See `Deferring`."""
        return cast("Deferring", self.inner).deferred() if hasattr(type(self.inner), "deferred") else ()


class WatchedImage:
    """A range snapshot wrapper that reports steps and splits chunks, so that a transfer has many."""

    def __init__(
        self, inner: Image, engine: WatchedEngine, copy: tuple[Change, int] | None, stages: Stages
    ) -> None:
        self.inner = inner
        self._engine = engine
        self._change = None if copy is None else copy[0]
        self._stages = stages
        self._cuts = [
            (index, start)
            for index in range(inner.n_pieces)
            for start in range(0, max(len(inner.piece(index).position), 1), PIECE_ROWS)
        ]
        if copy is not None:
            stages.expect_pieces(*copy, self.n_pieces)

    @property
    def n_rows(self) -> int:
        return self.inner.n_rows

    @property
    def n_bytes(self) -> int:
        return self.inner.n_bytes

    @property
    def n_pieces(self) -> int:
        return len(self._cuts)

    def piece(self, index: int) -> Piece:
        inner, start = self._cuts[index]
        piece = self.inner.piece(inner)
        self._stages.note("first_piece", self._change, self._engine.owner)
        if 2 * (index + 1) >= self.n_pieces:
            self._stages.note("half", self._change, self._engine.owner)
        rows = slice(start, start + PIECE_ROWS)
        columns = tuple(
            msgspec.structs.replace(
                column,
                values=column.values[rows],
                valid=None if column.valid is None else column.valid[rows],
            )
            for column in piece.columns
        )
        return msgspec.structs.replace(piece, position=piece.position[rows], columns=columns)

    def close(self) -> None:
        self.inner.close()
        del self._engine.images[id(self)]
