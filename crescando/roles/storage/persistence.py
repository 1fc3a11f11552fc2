"""Decide when a durable storage process may confirm deliveries, report progress and trim its log.

Here "log" is the process's write-ahead log. The `Journal` performs the I/O.

Invariants:

- A delivery is confirmed only after it is logged, so a stable write is on every live replica's disk.
- A received range is reported ready only after a checkpoint contains it; then its sender deletes it.
- A load is reported complete only after its chunks are in the log or in a checkpoint.
- The log before a checkpoint is kept until every other member has logged past it, because recovery completes
  one process's log from the others.
"""

from collections.abc import Callable, Container, Sequence
from typing import Any, Protocol

import msgspec

from crescando.compute.statement.load_steps import LoadWork
from crescando.compute.statement.operations import Entry
from crescando.engine.base import Engine, Results
from crescando.roles.storage.bulk.migration_worker import TimeBudget
from crescando.routing.control import HaveLoad, MessageId, Ready, Sync
from crescando.types import NO_POSITION, ProcessId, Scope

POLL_S = 0.005
"""The interval at which a process checks whether the disk's thread has finished."""

SYNC_ROUNDS = 2
"""Rounds of `Sync` messages that must become stable before a trim.

A round can become stable because a member failed; a second one makes that failure durable too.
"""


class LogConfig(msgspec.Struct, frozen=True):
    """Log all effects of a configuration message at once; queued before the steps that apply them."""

    position: int
    config: Any
    loads: tuple[LoadWork, ...]
    writes: Sequence[Entry] = ()
    """Its writes to tables that this process does not store, which are logged without being executed."""
    is_sync: bool = False
    """Whether it is a `Sync` or a `Drain`, whose position is logged although it has no effect."""
    message: MessageId | None = None


class Checkpoint(msgspec.Struct, frozen=True):
    """Begin a checkpoint. One that `purges` keeps no file with outdated bytes."""

    is_requested: bool = False
    purges: bool = False


class Trim(msgspec.Struct, frozen=True):
    """Delete the log before the last checkpoint."""


class Deferred(msgspec.Struct, frozen=True):
    """Submit a message once everything queued before it is logged."""

    message: msgspec.Struct


JournalStep = LogConfig | Checkpoint | Trim | Deferred


class JournalStatus(msgspec.Struct, frozen=True):
    """Whether a checkpoint or trim is in progress, whether one is due, and whether the log has grown."""

    is_writing: bool = False
    is_due: bool = False
    is_dirty: bool = False
    unsaved_loads: frozenset[str] = frozenset()
    """The loads with chunks that only a checkpoint will make durable."""
    is_behind: bool = False
    """Whether such chunks arrive faster than checkpoints write them."""


class Journal(Protocol):
    """The disk of one storage process. Only the running cycle calls it; any error stops the process."""

    @property
    def is_waiting(self) -> bool:
        """Whether `advance` could only wait for another thread. Any thread may ask."""
        ...

    def take(self, step: JournalStep, engine: Engine, held: Scope) -> None:
        """Perform a step between two operations; `held` are the ranges in the engine."""
        ...

    def record(self, entries: Sequence[Entry], results: Sequence[Results]) -> None:
        """Add the writes among executed operations to the current group commit."""
        ...

    def acknowledge(self, client: ProcessId, upto: int) -> None:
        """Note that a client has the outcomes of its messages up to a number. Any thread may call this."""
        ...

    def note_prepared(self, took_s: float) -> None:
        """Record time that a write has spent on a branch, since its replay would take as long."""
        ...

    def commit(self, took_s: float) -> JournalStatus:
        """End a cycle: log its writes."""
        ...

    def advance(self, budget: TimeBudget) -> None:
        """Continue the checkpoint or trim in progress, if any."""
        ...


class Persistence:
    """The durability state of one storage process.

    Parameters
    ----------
    put : callable
        Queues a step after everything delivered.
    submit : callable
        Submits a configuration message and returns its number.

    Attributes
    ----------
    logged : int
        The position up to which deliveries may be confirmed.
    """

    def __init__(self, put: Callable[[JournalStep], None], submit: Callable[[msgspec.Struct], int]) -> None:
        self.logged: int = NO_POSITION
        self.status = JournalStatus()
        self._put = put
        self._submit = submit
        self._phase = "idle"
        """A checkpoint passes through ``queued``, ``writing``, ``syncing``, ``synced`` and ``trimming``."""
        self._steps: list[JournalStep] = []
        self._covered: int = NO_POSITION
        self._is_requested = self._purges = False
        self._n_begun = self.n_trimmed = 0
        self._ready_after_next: list[Ready] = []
        self._ready_after_this: list[Ready] = []
        """`Ready` messages that wait for the next checkpoint, and for the one in progress."""
        self._rounds = self._round_number = 0
        self._unsaved: list[HaveLoad] = []
        """The reports of loads that wait for a checkpoint."""

    def request_checkpoint(self) -> None:
        """Take a checkpoint if anything was logged since the last one began."""
        self._is_requested |= self.status.is_dirty

    def request_purge(self) -> int:
        """Remove all outdated bytes from the files; return the value that `n_trimmed` then has at least."""
        self._is_requested = self._purges = True
        return self._n_begun + 1

    def is_done(self, *, trimmed: bool) -> bool:
        """Whether every requested checkpoint is written and, with `trimmed`, the log before it deleted."""
        return not self._is_requested and (
            self._phase == "idle" or (self._phase == "syncing" and not trimmed)
        )

    def submit(self, message: msgspec.Struct) -> None:
        """Submit a message of this process as soon as what it reports is durable."""
        if isinstance(message, Ready):
            self._ready_after_next.append(message)
        elif isinstance(message, HaveLoad):
            self._put(Deferred(message))
        else:
            self._submit(message)

    def on_cycle(self, steps: Sequence[object], covered: int) -> None:
        """Note the start of a cycle that executes every write up to a position."""
        self._steps = [step for step in steps if isinstance(step, JournalStep)] if steps else []
        self._covered = covered

    def on_executed(self, status: JournalStatus) -> None:
        """Note the end of that cycle."""
        self.status = status
        if self._covered > self.logged:
            self.logged = self._covered
        for step in self._steps:
            if isinstance(step, Deferred):
                self._on_logged(step.message)
            elif isinstance(step, Checkpoint):
                self._phase = "writing"
            elif isinstance(step, Trim):
                self._phase = "trimming"
        if self._phase == "trimming" and not status.is_writing:
            self._phase, self.n_trimmed = "idle", self._n_begun
        if self._phase == "writing" and not status.is_writing:
            for message in self._ready_after_this:
                self._submit(message)
            while self._unsaved:
                self._put(Deferred(self._unsaved.pop(0)))
            self._phase, self._rounds, self._round_number = "syncing", 0, 0

    def _on_logged(self, message: msgspec.Struct) -> None:
        if isinstance(message, HaveLoad) and str(message.load) in self.status.unsaved_loads:
            self._unsaved.append(message)
        else:
            self._submit(message)

    @property
    def may_advance(self) -> bool:
        """Whether a checkpoint is due or in progress."""
        return (
            self._phase != "idle"
            or self._is_requested
            or self.status.is_due
            or bool(self._ready_after_next or self._unsaved)
        )

    def advance(self, *, acknowledged: int, is_alone: bool, receiving: Container[MessageId] = ()) -> None:
        """Start a checkpoint, a synchronization round or the trim, whichever is next.

        `receiving` are the ring changes of which ranges are still arriving; one checkpoint serves them all.
        """
        if self._phase == "syncing" and acknowledged >= self._round_number:
            if is_alone or self._rounds == SYNC_ROUNDS:
                self._phase = "synced"
                self._put(Trim())
            else:
                self._rounds, self._round_number = self._rounds + 1, self._submit(Sync())
        has_received = any(each.change not in receiving for each in self._ready_after_next)
        is_wanted = self._is_requested or self.status.is_due
        # Loads and repairs do not wait for the trim, which depends on all processes, even a stalled one.
        is_awaited = has_received or self._unsaved or self.status.is_behind
        if (self._phase == "idle" and is_wanted) or (self._phase in ("idle", "syncing") and is_awaited):
            step = Checkpoint(self._is_requested, self._purges)
            self._phase, self._is_requested, self._purges = "queued", False, False
            self._n_begun += 1
            self._ready_after_this, self._ready_after_next = self._ready_after_next, []
            self._put(step)
