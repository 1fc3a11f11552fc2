"""The write-ahead log and the checkpoints of one storage process; runs in the thread of each cycle.

A cycle's writes are logged after they execute and before any result leaves the process. An operation
that stops the engine is therefore never replayed. A checkpoint is due when the log is too large or too slow
to replay (`spec.Durability`). `roles.storage.persistence` starts it, and the disk's thread writes it from a
snapshot.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from functools import lru_cache, partial
from math import inf
from operator import attrgetter
from posixpath import basename
from typing import cast

from msgspec.structs import replace

from crescando.catalog.differences import differing
from crescando.common.heavy_entries import HEAVY_ENTRIES, shape_bytes
from crescando.common.scopes import merged
from crescando.common.threads import Future
from crescando.composition.durability import format as stored
from crescando.composition.durability.catalog import directory_of, state_of, with_counters
from crescando.composition.durability.checkpoint import CheckpointReader, CheckpointWriter, Offload, Steps
from crescando.composition.durability.disk import Disk
from crescando.composition.durability.entries import event_of, statement_of
from crescando.composition.durability.log import LogWriter, segment_path, segments
from crescando.composition.durability.logged_columns import values_of
from crescando.composition.durability.manifest import MANIFEST
from crescando.composition.durability.receipts import ReceiptBook
from crescando.composition.durability.recovery import Reusable
from crescando.composition.durability.staged_loads import StagedLoads
from crescando.compute.statement.encoded_rows import EncodedRows
from crescando.compute.statement.load_steps import Abort, Commit, LoadStep, Publish, Stage
from crescando.compute.statement.operations import Entry, singles
from crescando.compute.statement.shape import Operation, Shape
from crescando.engine.base import Engine, Results, VacuumingEngine, is_segment_engine
from crescando.levels import level_of
from crescando.roles.storage.bulk.migration_worker import TimeBudget, writes_of
from crescando.roles.storage.persistence import (
    Checkpoint,
    Deferred,
    JournalStatus,
    JournalStep,
    LogConfig,
    Trim,
)
from crescando.routing.catalog import Catalog
from crescando.routing.control import HaveLoad
from crescando.routing.store import StoreConfig
from crescando.spec import Durability
from crescando.types import ProcessId, Scope

STATEMENTS_MAX = 256
"""The number of shapes whose logged form is cached."""

LOGGED_LOAD_BYTES = 8 << 20
"""A load is logged up to this size, or to the cost of a checkpoint; see `staged_loads`."""

BACKLOG_BYTES = 256 << 20
"""Loads must wait while this much of their rows waits for the next checkpoint to begin."""

BUFFER_COST_BYTES = 4 << 10
"""Listing a buffer in a manifest costs about as much as writing this many bytes."""

REWRITE_BYTES_PER_S = 32 << 20
"""A second of replay justifies a checkpoint of this cost."""

CHEAP_SHARE = 1 / 30
"""The share of ``checkpoint_s`` after which a checkpoint without any cost is due."""

_POSITION = attrgetter("position")
_status = lru_cache(maxsize=64)(JournalStatus)


class DiskJournal:
    """Implements `roles.storage.persistence.Journal` within one generation (see `directory`).

    `on_level` receives the cluster's level before each configuration message is logged.
    """

    def __init__(
        self,
        disk: Disk,
        generation: str,
        me: ProcessId,
        settings: Durability,
        *,
        keeps_receipts: bool = False,
        first_segment: int = 1,
        on_level: Callable[[int], None] = lambda _: None,
    ) -> None:
        self._on_level = on_level
        self._receipts = ReceiptBook() if keeps_receipts else None
        self._disk = disk
        self._generation = generation
        self._folder = f"{generation}/{directory_of(me)}"
        self._me = me
        self._settings = settings
        self._log = LogWriter(disk, self._folder, first_segment)
        self._writer = CheckpointWriter(disk, self._folder)
        self.predecessor: CheckpointReader | None = None
        """The checkpoint on this disk from which a joining process has its former rows."""
        self._state = stored.State()
        self._catalog = Catalog()  # That from which `_state` was made.
        self._keeps: Scope = ()  # The ranges whose writes this process receives.
        self._position = -1
        self.durable_position = -1
        """The log reaches this position even after a power failure. Any thread may read it."""
        self._complete_loads: tuple[str, ...] = ()
        self._is_progress_due = False
        self._record = stored.Record([], [])
        self._restart: stored.Change | None = None
        """Precedes the first entry of a continued log, so that a start without writes takes no space."""
        self._shapes: dict[int, tuple[int, Shape]] = {}  # Index in `_record`, by ``id(shape)``.
        self._statements: OrderedDict[int, tuple[Shape, stored.Statement]] = OrderedDict()
        """The logged form of recent shapes by id. Each shape is kept, so that its id is not reused."""
        self._logged_bytes = 0
        self._loads = StagedLoads()
        self._is_incremental = False
        self._replay_s = 0.0  # Execution time of the writes logged since the last checkpoint began.
        self._steps: Steps | None = None  # The rest of the checkpoint or trim in progress.
        self._offloaded: Future[None] | None = None
        self._set_thresholds()

    def initialize(
        self, config: StoreConfig, position: int, engine: Engine, reusable: Reusable | None
    ) -> Steps:
        """Write a generation's first checkpoint, which links the files of a `reusable` one on this disk."""
        self._state, self._keeps, self._position = state_of(config), config.wanted(self._me), position
        self._catalog = config.catalog
        if reusable is not None:
            old = reusable.checkpoint.manifest
            self._writer.files.inherit(
                reusable.checkpoint.folder, old.file_sizes, reusable.checkpoint.extents
            )
            if reusable.is_exact and old.chunks and not is_segment_engine(engine):
                self._writer.publish(
                    replace(
                        old, number=1, position=position, state=self._state, complete_loads=(), receipts=b""
                    )
                )
                return
        _trim_strings(engine, has_clients=False)
        yield from self._begin_checkpoint(engine, self._keeps, iter)

    def continue_from(self, old: CheckpointReader, config: StoreConfig, position: int) -> None:
        """Instead of `initialize`, link the checkpoint and the closed log of the previous generation."""
        self._state, self._keeps, self._position = state_of(config), config.wanted(self._me), position
        self._catalog, self._writer.manifest = config.catalog, old.manifest
        self._writer.files.inherit(old.folder, old.manifest.file_sizes, old.extents, keeps_all=True)
        closed = (segment_path(old.folder, x) for x in range(old.manifest.number, self._log.number))
        self._disk.link(old.folder, self._folder, [*map(basename, closed), MANIFEST])
        self._restart = stored.Change(position, self._state, self._keeps, (), is_restart=True)

    @property
    def is_waiting(self) -> bool:
        offloaded = self._offloaded
        return offloaded is not None and not offloaded.done()

    def take(self, step: JournalStep, engine: Engine, held: Scope) -> None:
        if isinstance(step, LogConfig):
            self._on_level(level_of(step.config))
            self._is_incremental = is_segment_engine(engine)
            n_entries = len(self._record.entries)
            self._log_config(step)
            self.record(step.writes, ())
            if self._receipts is not None and step.message is not None:
                sender, number = step.message
                if len(self._record.entries) > n_entries:
                    self._receipts.add_change(sender, number)
                self._receipts.follow_members(sender, step.position, step.config.is_member)
        elif isinstance(step, Deferred) and isinstance(step.message, HaveLoad):
            if (load := str(step.message.load)) not in self._loads.unsaved:
                self._complete_loads += (load,)
                self._is_progress_due = True
        elif isinstance(step, Checkpoint):
            self._flush()
            self._log.roll()
            self._writer.files.purges = step.purges
            if step.purges and self._receipts is not None:
                self._receipts.forget_rows()
            if step.is_requested:
                _trim_strings(engine, has_clients=True)
            self._steps = self._begin_checkpoint(engine, held, self._offload)
        elif isinstance(step, Trim):
            self._flush()
            self._log.sync()
            self._steps = self._offload(self._trim())

    def record(self, entries: Sequence[Entry], results: Sequence[Results]) -> None:
        # A failed operation changed nothing on any replica, and its parameters may be malformed.
        failed: set[tuple[ProcessId, int]] = set()
        for result in results:
            for each in result.failed:
                failed.add((result.to, each.number))
            if self._receipts is not None:
                for written in result.written:
                    self._receipts.add_writes(result.to, written)
        logged = self._record.entries
        for entry in writes_of(entries):
            if type(entry) is Operation:
                if not failed or (entry.sender, entry.number) not in failed:
                    logged.append(self._write(entry))
            elif not isinstance(entry, LoadStep):
                logged += [
                    self._write(x)
                    for x in singles((entry,))
                    if not failed or (x.sender, x.number) not in failed
                ]
            elif isinstance(work := entry.work, Stage) and (entry.sender, entry.number) not in failed:
                rows = EncodedRows.of(work.columns)
                if self._loads.add(
                    work.load, rows.n_bytes, self._load_bytes if self._is_incremental else inf
                ):
                    numbers = work.partition, work.attempt, work.chunk
                    logged.append(stored.Chunk(entry.position, work.load, *numbers, (), rows.to_bytes()))
            elif isinstance(work, (Commit, Publish, Abort)):
                self._loads.end(work.load)

    def acknowledge(self, client: ProcessId, upto: int) -> None:
        if self._receipts is not None:
            self._receipts.acknowledge(client, upto)

    def note_prepared(self, took_s: float) -> None:
        if self._logged_bytes:
            self._replay_s += took_s

    def commit(self, took_s: float) -> JournalStatus:
        n_bytes, loads = self._flush(), self._loads
        if n_bytes:
            self._replay_s += took_s
        # A checkpoint for the logged rows of an open load would only copy them.
        new_bytes = self._logged_bytes - loads.logged_bytes + loads.waiting_bytes
        is_behind = loads.waiting_bytes > BACKLOG_BYTES
        is_due = is_behind or new_bytes > self._due_bytes or self._replay_s > self._due_s
        return _status(self._steps is not None, is_due, self._logged_bytes > 0, loads.unsaved, is_behind)

    def advance(self, budget: TimeBudget) -> None:
        is_first = True
        while self._steps is not None and not self.is_waiting and budget.allows(is_first=is_first):
            if budget.spend(partial(next, self._steps, True)):
                self._steps = None
            is_first = False

    def _write(self, operation: Operation) -> stored.Write:
        shape = operation.shape
        known = self._shapes.get(id(shape))
        if known is None:
            known = self._shapes[id(shape)] = len(self._record.statements), shape
            self._record.statements.append((self._statements.get(id(shape)) or self._convert(shape))[1])
        if shape.columns:
            return stored.Write(
                operation.position, operation.step, known[0], (), values_of(operation.parameters)
            )
        return stored.Write(operation.position, operation.step, known[0], operation.parameters, ())

    def _convert(self, shape: Shape) -> tuple[Shape, stored.Statement]:
        if len(self._statements) >= STATEMENTS_MAX:
            self._statements.clear()
        found = self._statements[id(shape)] = shape, statement_of(shape)
        HEAVY_ENTRIES.add(self._statements, id(shape), shape_bytes(shape.encode()))
        return found

    def _log_config(self, step: LogConfig) -> None:
        state, keeps = state_of(step.config, (self._catalog, self._state)), step.config.wanted(self._me)
        if self._writer.manifest is None:  # This process has just joined and holds nothing.
            self._writer.publish(stored.Manifest(1, step.position, state, (), complete_loads=()))
            old_rows, self.predecessor = self.predecessor, None
            if old_rows is not None:
                self._writer.files.inherit(old_rows.folder, old_rows.manifest.file_sizes, old_rows.extents)
        elif step.loads or (state, keeps) != (self._state, self._keeps):
            before, after = self._state.counters, state.counters
            old = {before[at] for at in differing(before, after)}
            changed = tuple(after[at] for at in differing(after, before) if after[at] not in old)
            self._record.entries.append(
                stored.Change(step.position, state, keeps, tuple(map(event_of, step.loads)))
                if step.loads or (state, keeps) != (with_counters(self._state, changed), self._keeps)
                else stored.CounterChange(step.position, changed)
            )
        self._state, self._keeps, self._position = state, keeps, step.position
        self._catalog = step.config.catalog
        self._is_progress_due |= step.is_sync
        if self._complete_loads:
            open_loads = {str(load.id) for load in step.config.loads.open}
            self._complete_loads = tuple(load for load in self._complete_loads if load in open_loads)

    def _flush(self) -> int:
        record = self._record
        if self._receipts is not None and (receipts := self._receipts.take_unlogged()):
            record = replace(record, receipts=receipts)
        if not (record.entries or record.receipts or self._is_progress_due):
            return 0
        self._record, self._shapes = stored.Record([], []), {}
        if self._restart is not None and record.entries:
            record.entries.insert(0, self._restart)
            self._restart = None
        # A chunk whose bytes arrived late has an earlier position than its neighbours.
        last = max((self.durable_position, *map(_POSITION, record.entries)))
        if last > self._position:
            self._position = last
        if self._is_progress_due:
            self._is_progress_due, last = False, self._position
            record = replace(record, progress=stored.Progress(self._position, self._complete_loads))
        # Other processes act on the progress, so it is durable under either setting.
        is_synced = (self._settings.sync == "fsync" and bool(record.entries)) or record.progress is not None
        n_bytes = self._log.append(record, sync=is_synced)
        if is_synced:
            self.durable_position = last
        if not record.entries:
            return 0  # Otherwise each checkpoint would cause another one.
        self._logged_bytes += n_bytes
        return n_bytes

    def _begin_checkpoint(self, engine: Engine, held: Scope, offload: Offload) -> Steps:
        """Take a checkpoint's snapshot, and return the steps that write it."""
        manifest = stored.Manifest(
            self._log.number, self._position, self._state, merged(held), complete_loads=self._complete_loads
        )
        if self._receipts is not None:
            manifest = replace(manifest, receipts=self._receipts.encoded())
        self._logged_bytes, self._replay_s = 0, 0.0
        self._loads.on_checkpoint_begun()
        return self._complete_checkpoint(self._writer.begin(engine, manifest, held, offload))

    def _complete_checkpoint(self, steps: Steps) -> Steps:
        yield from steps
        self._loads.on_checkpoint_written()
        self._set_thresholds()

    def _set_thresholds(self) -> None:
        """Expect the next checkpoint to cost as much as the last, apart from its new rows."""
        files, settings = self._writer.files, self._settings
        cost_bytes = files.rewritten_bytes + BUFFER_COST_BYTES * len(files.extents)
        cheap_s = CHEAP_SHARE * settings.checkpoint_s + cost_bytes / REWRITE_BYTES_PER_S
        self._due_s = min(settings.checkpoint_s, cheap_s)
        self._due_bytes = max(settings.checkpoint_bytes, files.rewritten_bytes)
        self._load_bytes = min(settings.checkpoint_bytes, max(LOGGED_LOAD_BYTES, cost_bytes))

    def _offload(self, steps: Steps) -> Steps:
        offloaded = self._offloaded = self._disk.offload(steps)
        if offloaded is None:
            yield from steps
            return
        while not offloaded.done():
            yield
        offloaded.result()

    def _trim(self) -> Iterator[None]:
        """Delete the log before the checkpoint, and the directories of this node's former incarnations."""
        manifest = self._writer.manifest
        assert manifest is not None
        for number in segments(self._disk, self._folder):
            if number < manifest.number:
                self._disk.remove(segment_path(self._folder, number))
                yield
        node = directory_of(self._me).rpartition(".")[0]
        for name in self._disk.names(self._generation):
            owner, _, incarnation = name.rpartition(".")
            if (
                owner == node
                and int(incarnation) < self._me.incarnation
                and name not in manifest.state.members
            ):
                self._disk.remove(f"{self._generation}/{name}/{MANIFEST}")
                self._disk.remove(f"{self._generation}/{name}")


def _trim_strings(engine: Engine, *, has_clients: bool) -> None:
    if hasattr(type(engine), "trim_strings"):
        cast("VacuumingEngine", engine).trim_strings(has_clients=has_clients)
