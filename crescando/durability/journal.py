"""The log and the checkpoints of one storage process; runs in its scan thread.

A cycle's writes are logged after they execute and before any result leaves the process. An operation
that stops the engine is therefore never replayed. A checkpoint is due when the log is too large or too slow
to replay (`spec.Durability`); it is written from a snapshot, in steps between the cycles of operations.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from functools import cache
from operator import attrgetter

from msgspec.structs import replace

from crescando.durability import format as stored
from crescando.durability.catalog import directory_of, state_of, table_of, with_counters
from crescando.durability.checkpoint import MANIFEST, CheckpointWriter, checkpoint_path, write_manifest
from crescando.durability.disk import Disk
from crescando.durability.entries import event_of, statement_of, values_of
from crescando.durability.log import LogWriter, segment_path, segments
from crescando.engine.base import Engine, Image, Results
from crescando.engine.statement.load_steps import Abort, Commit, LoadStep, Publish, Stage
from crescando.engine.statement.operations import Entry, singles
from crescando.engine.statement.shape import Operation, Shape
from crescando.roles.storage.bulk.migration_worker import TimeBudget, writes_of
from crescando.roles.storage.persistence import (
    Checkpoint,
    Deferred,
    JournalStatus,
    JournalStep,
    LogConfig,
    Trim,
)
from crescando.routing.control import HaveLoad
from crescando.routing.store import StoreConfig
from crescando.schema import TableSchema
from crescando.scopes import merged
from crescando.spec import Durability
from crescando.types import ProcessId, Scope

STATEMENTS_MAX = 256
"""The number of shapes whose logged form is cached."""

FILE_STEP_BYTES = 2 << 20
"""A checkpoint's file ends at about this size, since operations wait while it is written or removed."""

CHECKPOINT_PACE = 2
"""A checkpoint advances by at least this multiple of the logged bytes, so it finishes under any load."""

_POSITION = attrgetter("position")
_status = cache(JournalStatus)


class DiskJournal:
    """Implements `roles.storage.persistence.Journal` within one generation (see `directory`)."""

    def __init__(self, disk: Disk, generation: str, me: ProcessId, settings: Durability) -> None:
        self._disk = disk
        self._generation = generation
        self._folder = f"{generation}/{directory_of(me)}"
        self._me = me
        self._settings = settings
        self._log = LogWriter(disk, self._folder)
        self._manifest: stored.Manifest | None = None
        self._state = stored.State()
        self._schemas: tuple[TableSchema, ...] = ()  # The catalog's tables, from which `_state` was made.
        self._keeps: Scope = ()  # The ranges whose writes this process receives.
        self._position = -1
        self._complete_loads: tuple[str, ...] = ()
        self._is_progress_due = False
        self._record = stored.Record([], [])
        self._shapes: dict[int, tuple[int, Shape]] = {}  # Index in `_record`, by ``id(shape)``.
        self._statements: dict[int, tuple[Shape, stored.Statement]] = {}
        """The logged form of recent shapes by id. Each shape is kept, so that its id is not reused."""
        self._logged_bytes = self._checkpoint_bytes = 0
        self._staged_bytes: Counter[str] = Counter()
        """The part of `_logged_bytes` that belongs to each open load."""
        self._replay_s = 0.0  # Execution time of the writes logged since the last checkpoint began.
        self._steps: Iterator[None] | None = None  # The rest of the checkpoint or trim in progress.
        self._written_bytes: int | None = None  # The rows that a checkpoint has taken, while more remain.

    def initialize(
        self, config: StoreConfig, position: int, engine: Engine, reusable: tuple[str, stored.Manifest] | None
    ) -> None:
        """Write a generation's first checkpoint, or link `reusable`, a local one with the same rows."""
        self._state, self._keeps, self._position = state_of(config), config.wanted(self._me), position
        self._schemas = config.tables
        if reusable is None:
            for _ in self._begin_checkpoint(engine, self._keeps):
                pass
            return
        folder, old = reusable
        source, target = checkpoint_path(folder, old.number), checkpoint_path(self._folder, 1)
        for file in old.files:
            self._disk.link(f"{source}/{file.name}", f"{target}/{file.name}")
        manifest = replace(old, number=1, position=position, state=self._state, complete_loads=())
        write_manifest(self._disk, self._folder, manifest)
        self._completed(manifest)

    def take(self, step: JournalStep, engine: Engine, held: Scope) -> None:
        if isinstance(step, LogConfig):
            self._log_config(step)
            self.record(step.writes, ())
        elif isinstance(step, Deferred) and isinstance(step.message, HaveLoad):
            self._complete_loads += (str(step.message.load),)
            self._is_progress_due = True
        elif isinstance(step, Checkpoint):
            self._flush()
            self._log.roll()
            self._steps = self._begin_checkpoint(engine, held)
        elif isinstance(step, Trim):
            self._flush()
            self._log.sync()
            self._steps = self._trim()

    def record(self, entries: Sequence[Entry], results: Sequence[Results]) -> None:
        # A failed operation changed nothing on any replica, and its parameters may be malformed.
        failed: set[tuple[ProcessId, int]] = set()
        for result in results:
            for each in result.failed:
                failed.add((result.to, each.number))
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
                rows = values_of(work.columns)
                self._staged_bytes[work.load] += sum(
                    x.data.nbytes + x.offsets.nbytes + x.heap.nbytes for x in rows
                )
                logged.append(
                    stored.Chunk(entry.position, work.load, work.partition, work.attempt, work.chunk, rows)
                )
            elif isinstance(work, (Commit, Publish, Abort)):
                del self._staged_bytes[work.load]

    def commit(self, took_s: float) -> JournalStatus:
        n_bytes = self._flush()
        if n_bytes:
            self._replay_s += took_s
        # A checkpoint during a load would only copy its staged rows again.
        settled_bytes = self._logged_bytes - (self._staged_bytes.total() if self._staged_bytes else 0)
        is_long = settled_bytes > self._settings.checkpoint_bytes and settled_bytes > self._checkpoint_bytes
        is_due = is_long or self._replay_s > self._settings.checkpoint_s
        return _status(self._steps is not None, is_due, self._logged_bytes > 0)

    def advance(self, budget: TimeBudget) -> None:
        if self._steps is None:
            return
        while self._written_bytes is not None and self._written_bytes < CHECKPOINT_PACE * self._logged_bytes:
            budget.spend(self._steps.__next__)
        if budget.run(self._steps):
            self._steps = None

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
        return found

    def _log_config(self, step: LogConfig) -> None:
        state, keeps = state_of(step.config, self._stored_tables(step.config)), step.config.wanted(self._me)
        if self._manifest is None:  # This process has just joined and holds nothing.
            self._manifest = stored.Manifest(1, step.position, state, (), complete_loads=())
            write_manifest(self._disk, self._folder, self._manifest)
        elif step.loads or (state, keeps) != (self._state, self._keeps):
            old = set(self._state.counters)
            changed = tuple(each for each in state.counters if each not in old)
            self._record.entries.append(
                stored.Change(step.position, state, keeps, tuple(map(event_of, step.loads)))
                if step.loads or (state, keeps) != (with_counters(self._state, changed), self._keeps)
                else stored.CounterChange(step.position, changed)
            )
        self._state, self._keeps, self._position = state, keeps, step.position
        self._schemas = step.config.tables
        self._is_progress_due |= step.is_sync
        if self._complete_loads:
            open_loads = {str(load.id) for load in step.config.loads.open}
            self._complete_loads = tuple(load for load in self._complete_loads if load in open_loads)

    def _stored_tables(self, config: StoreConfig) -> tuple[stored.Table, ...]:
        """Convert the definitions that have changed; the others keep their identity."""
        if config.tables is self._schemas:
            return self._state.tables
        known = dict(zip(map(id, self._schemas), self._state.tables, strict=True))
        pairs = zip(config.tables, config.catalog.next_columns, strict=True)
        return tuple([known.get(id(each)) or table_of(each, next_column) for each, next_column in pairs])

    def _flush(self) -> int:
        record = self._record
        if not (record.entries or self._is_progress_due):
            return 0
        self._record, self._shapes = stored.Record([], []), {}
        # A chunk whose bytes arrived late has an earlier position than its neighbours.
        self._position = max((self._position, *map(_POSITION, record.entries)))
        if self._is_progress_due:
            self._is_progress_due = False
            record = replace(record, progress=stored.Progress(self._position, self._complete_loads))
        # Other processes act on the progress, so it is durable under either setting.
        n_bytes = self._log.append(record, sync=self._settings.sync == "fsync" or record.progress is not None)
        if not record.entries:
            return 0  # Otherwise each checkpoint would cause another one.
        self._logged_bytes += n_bytes
        return n_bytes

    def _begin_checkpoint(self, engine: Engine, held: Scope) -> Iterator[None]:
        """Take a checkpoint's snapshot, and return the steps that write it."""
        manifest = stored.Manifest(
            self._log.number, self._position, self._state, merged(held), complete_loads=self._complete_loads
        )
        self._logged_bytes, self._replay_s = 0, 0.0
        self._staged_bytes.clear()
        writer = CheckpointWriter(self._disk, self._folder, manifest)
        return self._write_checkpoint(writer, engine.image(held))

    def _write_checkpoint(self, writer: CheckpointWriter, snapshot: Image) -> Iterator[None]:
        self._written_bytes = 0
        for index in range(snapshot.n_chunks):
            chunk = snapshot.chunk(index)
            writer.add(chunk)
            self._written_bytes += chunk.n_bytes
            yield
            if writer.buffered_bytes >= FILE_STEP_BYTES:
                writer.end_file()
                yield
        self._written_bytes = None
        snapshot.close()
        writer.end_file()
        yield
        old = self._manifest
        self._completed(writer.finish())
        if old is not None:
            folder = checkpoint_path(self._folder, old.number)
            for file in old.files:
                if file.size >= FILE_STEP_BYTES:
                    yield
                    self._disk.remove(f"{folder}/{file.name}")
            self._disk.remove(folder)

    def _completed(self, manifest: stored.Manifest) -> None:
        self._manifest, self._checkpoint_bytes = manifest, sum(file.size for file in manifest.files)

    def _trim(self) -> Iterator[None]:
        """Delete the log before the checkpoint, and the directories of this node's former incarnations."""
        assert self._manifest is not None
        for number in segments(self._disk, self._folder):
            if number < self._manifest.number:
                self._disk.remove(segment_path(self._folder, number))
                yield
        node = directory_of(self._me).rpartition(".")[0]
        for name in self._disk.names(self._generation):
            owner, _, incarnation = name.rpartition(".")
            if (
                owner == node
                and int(incarnation) < self._me.incarnation
                and name not in self._manifest.state.members
            ):
                self._disk.remove(f"{self._generation}/{name}/{MANIFEST}")
                self._disk.remove(f"{self._generation}/{name}")
