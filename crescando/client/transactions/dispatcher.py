"""Queue the statements of one serializable transaction, and end it.

Each statement is a generator from the transaction's `StatementRunner`. Statements run one at a time, in
submission order, in whichever thread or task submits or waits for one. The store's own thread therefore
never evaluates a row for a transaction.
"""

from collections import deque
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crescando.client.bulk.snapshot import Snapshot
from crescando.client.execution.backend import OperationFuture
from crescando.client.execution.batches import combine_writes, writes_of
from crescando.client.execution.dispatcher import READER, Catalog, Dispatcher, Rebindable
from crescando.client.execution.handles import ReadHandle, WriteHandle
from crescando.client.execution.subsessions import refuse_change
from crescando.client.futures.pending import Pending, copied_error
from crescando.client.futures.promise import Promise, Waitable
from crescando.client.futures.waiting import Steps, wait
from crescando.client.locks.catalog import DdlWaits, ddl_waits
from crescando.client.locks.held import held_by_others
from crescando.client.locks.locker import Locker
from crescando.client.locks.state import RowKeys
from crescando.client.locks.statements.locking_reads import StoredRow as StoredRow
from crescando.client.locks.statements.locking_reads import lock_first_now, lock_rows
from crescando.client.locks.statements.moves import Trails
from crescando.client.locks.statements.table_locks import LockMode, TableLocks
from crescando.client.locks.turns import Turn
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.anticipation import Announced
from crescando.client.transactions.buffer.enforcement import Enforcement
from crescando.client.transactions.buffer.layout import Values, layout_of
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.buffer.read_point import Repeats
from crescando.client.transactions.buffer.savepoints import Savepoints
from crescando.client.transactions.commit.certification import leave_snapshot
from crescando.client.transactions.commit.completion import complete
from crescando.client.transactions.flights import TOO_LATE, QueuedStatement, StatementFlight, without_frames
from crescando.client.transactions.interrupts import Finalizer
from crescando.client.transactions.mode import DEFAULT_MODE, Mode
from crescando.client.transactions.runner import RECOVERABLE, StatementRunner, has_identities
from crescando.client.transactions.starvation import Retry
from crescando.client.transactions.workspace import Workspace
from crescando.common.clock import time
from crescando.common.threads import Future
from crescando.compute.statement.shape import Kind
from crescando.errors import (
    ClosedError,
    ConflictError,
    DeadlineError,
    ReadCancelledError,
    ReadFailedError,
    ReadLostError,
    ReadOnlyError,
    RefusedError,
    SnapshotExpiredError,
    StatementError,
    TableChangedError,
    TableInUseError,
    TransactionTooLargeError,
)
from crescando.roles.protocol.requests import ReadOutcome, Request, SchemaChanged, WriteOutcome
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength, RowLock

if TYPE_CHECKING:
    from crescando.client.transactions.drafts.draft import Draft
    from crescando.client.transactions.forks.statement import ForkedChange
    from crescando.locking.queues import Wait


class TransactionDispatcher(Dispatcher):
    """A dispatcher that records reads and buffers writes until the commit.

    `home` is the session's dispatcher. `remaining_s` is set if the transaction is one attempt of a retried
    function; it raises `DeadlineError` after the deadline.

    `mode` decides what the reads see. If the store cannot serve snapshots, or after DDL on a shared table,
    a transaction that would read one continues as if it had named no level. Without a level, one that is not
    retried reads a snapshot from its first query to its first write; see `_begin_queries`.
    """

    is_transaction = True

    _locker: Locker | None = None
    _savepoints: Savepoints | None = None
    _sole_reader: object = None
    """The `READER` of the latest `mark_reads`, until a statement begins in another context."""
    _has_only_read = False
    """Whether it reads a snapshot that its first write leaves."""
    draft: Draft | None = None
    """Set at its first DDL that rolls back."""
    on_end: Callable[[], None] | None = None
    """Called once the transaction has released its locks; possibly again, and in any thread."""

    def __init__(
        self,
        home: Dispatcher,
        timeout_s: float,
        remaining_s: Callable[[], float] | None = None,
        mode: Mode = DEFAULT_MODE,
    ) -> None:
        super().__init__(home.backend, timeout_s)
        self.statements = home.statements
        self.is_retried = remaining_s is not None
        self._home, self._remaining_s = home, remaining_s
        self.mode = mode.with_locks if home.locking.is_default else mode
        self.may_block_caller = self.mode.locks
        """Whether a function that waits for this attempt's locks would never commit."""
        self._work = work = Workspace(self, home, self.mode)
        self._sender, self._locker = work.sender, work.locker
        self.timeouts = work.timeouts
        self._runner = StatementRunner(work)
        self.catalog = work.catalog  # type: ignore[method-assign]  # Saves a call in every statement.
        self._queue: deque[QueuedStatement] = deque()
        self._awaited: Waitable | None = None
        self._failed: list[QueuedStatement] = []
        self._worker_handles: list[Any] = []
        self._is_ended = self._has_begun = self.has_written = False
        self._finalizer = Finalizer(partial(_abandon, work))

    @property
    def home(self) -> Dispatcher:
        """The session's dispatcher."""
        return self._work.home

    @property
    def released(self) -> Future[Any] | None:
        """After a rollback, the request with which the store undoes its DDL and its large writes."""
        return self._work.released

    @property
    def is_ended(self) -> bool:
        """Whether the transaction has been committed or rolled back."""
        return self._is_ended

    @property
    def is_commit_sent(self) -> bool:
        """Whether the commit has its place in the session's order of operations."""
        return self._work.ending is not None and self._work.ending.is_sent

    @property
    def is_small(self) -> bool:
        """Whether the commit takes so little computation that an event loop can prepare it."""
        return not (self._queue or self.has_schema_changes) and all(
            each.is_small for each in self._work.overlays.values()
        )

    @property
    def has_schema_changes(self) -> bool:
        """Whether the store has had to hold tables for the transaction."""
        return self._work.draft is not None and self._work.draft.is_used

    @property
    def table_locks(self) -> TableLocks:
        """The transaction's table locks."""
        return self._work.table_locks

    def is_awaited_by(self, wait: Wait) -> bool:
        """Return whether one of its locks stops the wait of another transaction or write."""
        if self._locker is not None and self._locker.table.is_blocked_by(wait, self._locker.party):
            return True
        locks, draft = self._work.used_table_locks, self._work.draft
        # The lock table does not know the owner of a fenced attempt's tables.
        fenced = () if draft is None or draft.is_closed else draft.catalog.stored
        return locks is not None and locks.is_awaited_by(wait, fenced)

    def abort_if_open(self, error: Exception) -> None:
        """See `Abortable.abort_if_open`."""
        self._work.abort_if_open(error)

    def statement_locks(self) -> TableLocks:
        """Return further table locks on behalf of the transaction, which the caller must close."""
        return TableLocks(self._home, self._locker)

    @property
    def enforcement(self) -> Enforcement:
        """The transaction's constraints."""
        return self._work.enforcement

    @property
    def can_continue(self) -> bool:
        """Whether the transaction has neither ended nor been aborted by an error."""
        is_aborted = self._work.fatal is not None and not self._work.is_overdue
        return not (self._is_ended or is_aborted or self._home.is_closed)

    def check_usable(self) -> None:
        """Refuse statements after the end, the deadline or an error that requires a rollback."""
        self._home.check_usable()
        if self._is_ended:
            raise StatementError("the transaction has ended; begin another one", sqlstate="25P01")
        if (locker := self._locker) is not None:
            locker.active_s, self._work.fatal = time.monotonic(), self._work.fatal or locker.error
        # The queue reports an overdue write, so that a rollback to a savepoint can be submitted.
        if self._work.fatal is not None and not self._work.is_overdue:
            raise copied_error(self._work.fatal)
        if self._work.draft is not None:
            self._work.draft.check()
        if self._remaining_s is not None:
            self._remaining_s()

    @contextmanager
    def defining(self) -> Iterator[None]:
        """Run a statement of DDL as part of the transaction. All its later DDL is then part of it too."""
        with self.lock:
            self.check_usable()
            if (draft := self.draft) is None:
                self.draft = draft = self._work.use_draft()
                self.backend = self._work.backend = draft.dispatcher.backend
                self.unordered = draft.dispatcher
        wait(self._before_definition(), self.timeout_s, what="the transaction", flush=self.backend.flush)
        before = draft.catalog.current()
        try:
            yield
        except ConflictError as error:
            self._work.fatal = without_frames(error)
            self._work.release_locks()
            raise
        finally:
            self.has_written |= draft.is_used
            if self._work.used_enforcement is not None:
                self._work.used_enforcement.deferred.follow_renames(before, draft.catalog.current())
            draft.end_statement()

    @contextmanager
    def large_change(
        self, table: TableSchema, timeout_s: float, check: Callable[[], None], *, takes_turn: bool
    ) -> Iterator[ForkedChange]:
        """Run a large statement in this thread, after the queued ones and before any others."""
        from crescando.client.transactions.forks.statement import forked_change

        self.check_usable()
        self.check_writable()
        work, done = self._work, Promise[None]()
        self.has_written = self._has_begun = True
        try:
            while work.busy is not done:
                wait(self._before_definition(), timeout_s, what="the transaction", flush=self.backend.flush)
                with self.lock:
                    if not (self._queue or work.is_busy):
                        work.busy = done
            with forked_change(work, table, timeout_s, check, takes_turn=takes_turn) as change:
                yield change
        finally:
            done.set_result(None)

    def try_add_index(self, name: str, add: Callable[[TableSchema], TableSchema]) -> bool:
        """Record an index that is not unique, if the transaction has created its table and need not wait."""
        with self.lock:
            self.check_usable()
            self.check_writable()
            draft, table = self.draft, self.catalog().get(name)
            if (
                self._queue
                or draft is None
                or table is None
                or table.view
                or table.origin >= 0
                or not draft.catalog.is_new(table.id)
            ):
                return False
            self._work.blind.clear()
            draft.record_index(add(table))
            return True

    def buffered_writes(self) -> list[Request]:
        """Return the writes that its commit would send."""
        return [each for overlay in self._work.overlays.values() for each in overlay.log]

    def can_load(self, table: TableSchema, *, may_copy: bool = False) -> bool:
        """Return whether a bulk load can join the transaction, which `may_copy` tables for it."""
        is_own = self.draft is not None and self.draft.loads_in_place(table)
        return (is_own or may_copy) and not any(getattr(x, "is_deferrable", False) for x in table.enforced)

    def loader(self, table: str, check: Callable[[], None]) -> Dispatcher:
        """Return the dispatcher for one such load; `check` raises to end a wait for referenced tables."""
        self.check_writable()
        with self.defining(), ddl_waits(DdlWaits(check, self._work.table_locks.await_writable)):
            assert self.draft is not None
            self.draft.before_load(table)
        return self.unordered

    def _before_definition(self) -> Steps[None]:
        if self.home is self._home:
            yield self._home.order.barrier()
        yield from self._drain()
        if self._locker is not None and self._locker.lenders:
            yield from self._work.await_lenders(self._locker)
        self._work.blind.clear()
        self._work.read_point.close()

    def before_ddl(self, table: str | None) -> None:
        """Allow DDL, unless it takes effect at once and would invalidate this transaction's work."""
        if self.draft is not None:
            self.check_writable()
            return
        if self.is_retried:
            raise StatementError(
                "DDL cannot be rolled back or retried; run it outside run_transaction", sqlstate="25001"
            )
        self.check_writable()
        super().before_ddl(table)
        if (
            table in self._work.overlays
            or self._sender.snapshot is not None
            or self._work.forks
            or self._queue
        ):
            wait(self._before_ddl(table), self.timeout_s, what="the transaction", flush=self.backend.flush)

    def _before_ddl(self, table: str | None) -> Steps[None]:
        yield from self._drain()
        draft = self._work.draft
        held = [] if draft is None else [each.name for each in draft.catalog.stored.values()]
        if table not in self._work.overlays and table not in held:
            yield from leave_snapshot(self._sender, list(self._work.overlays.values()))
            return
        if held or any(each.log for each in self._work.overlays.values()):
            raise TableInUseError(
                f"table {table!r} cannot be altered or dropped by a transaction that has used it and has "
                "uncommitted writes; commit or roll back first"
            )
        yield from complete(self._work, has_writes=False)
        self._sender.release_snapshot()
        self._work.overlays.clear()

    def refreshed_catalog(self) -> Steps[Catalog]:
        """Like `catalog`, after asking the cluster."""
        return self._work.refreshed_catalog()

    def set_mode(self, mode: Mode) -> None:
        """Change the mode, which is possible until the first statement."""
        self.check_usable()
        if self._has_begun and mode != self.mode:
            raise StatementError(
                "SET TRANSACTION must precede the first query or write of the transaction", sqlstate="25001"
            )
        if not self._has_begun:
            self.mode = self._work.mode = mode
            self._work.needs_snapshot = mode.reads_snapshot

    @property
    def snapshot(self) -> Snapshot | None:
        """The state that its reads see, if it has taken a snapshot and not left it."""
        return self._sender.snapshot

    def adopt_snapshot(self, snapshot: Snapshot) -> None:
        """Read a snapshot, which it then owns, instead of taking one. No statement may have run yet."""
        self._sender.adopt_snapshot(snapshot)
        self._work.needs_snapshot, self._has_begun = False, True

    def on_rollback(self, undo: Callable[[], None]) -> None:
        """Have a rollback, also to an earlier savepoint, undo the change of a setting."""
        self._work.setting_undo.append(undo)

    def check_writable(self) -> None:
        """See `Dispatcher.check_writable`."""
        if self._home.is_read_only:
            refuse_change()
        if self.mode.is_read_only:
            raise ReadOnlyError("the transaction is read-only; begin one without READ ONLY to write")
        if self._has_only_read:
            self._end_queries()

    def _begin_queries(self) -> None:
        """Request a snapshot at a first query, so that the transaction cannot conflict if it only reads."""
        if self.mode == DEFAULT_MODE and not (
            self.is_retried or self._work.n_writing or self.draft is not None
        ):
            self._has_only_read = self._work.needs_snapshot = True

    def _end_queries(self) -> None:
        """Let the first write and all later statements see the latest commits, which avoids conflicts."""
        work, self._has_only_read = self._work, False

        def steps() -> Steps[list[Any]]:
            work.needs_snapshot = False
            yield from leave_snapshot(self._sender, list(work.overlays.values()))
            return [None]

        if work.needs_snapshot or self._sender.snapshot is not None:
            self._queue.append(QueuedStatement(steps(), False))

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Mark the reads inside the block, such as subqueries, as ones on which a write depends."""
        self.check_writable()
        self._work.n_writing += 1
        try:
            yield
        finally:
            self._work.n_writing -= 1

    @contextmanager
    def not_writing(self) -> Iterator[None]:
        """Suspend `writing`, for reads whose rows are locked instead."""
        n_writing, self._work.n_writing = self._work.n_writing, 0
        try:
            yield
        finally:
            self._work.n_writing = n_writing

    def may_bypass(self) -> bool:
        """See `Dispatcher.may_bypass`. Until it writes, READ COMMITTED reads as its session does."""
        self.check_usable()
        if not self.mode.is_read_committed or self.has_written or self._work.n_writing:
            return False
        self._has_begun = True
        return True

    def begin_query(self) -> StatementFlight | None:
        """See `Dispatcher.begin_query`. With locks, as in PostgreSQL, any first query takes the snapshot."""
        return self._enqueue(_no_steps(), False) if self._work.needs_snapshot and self.mode.locks else None

    def begin_join(self, tables: Collection[TableSchema]) -> Steps[tuple[Snapshot | None, bool] | None]:
        """Begin a query that will read `tables` by itself, or return None if the transaction has written one.

        Return the snapshot to read, if any, and whether the query's inputs must be recorded for the commit.
        """
        basis = yield from self._begin_own_read(tables)
        return None if self._work.n_writing else basis

    def begin_stream(self, tables: Sequence[TableSchema]) -> Steps[tuple[Snapshot | None, bool] | None]:
        """Like `begin_join`, for a query that reads a snapshot and passes its inputs to `record_reads`."""
        if (basis := (yield from self._begin_own_read(tables))) is None:
            return None
        snapshot, is_validated = basis
        if snapshot is not None and any(each.id in self._sender.private for each in tables):
            return None
        return snapshot, is_validated or bool(self._work.n_writing)

    def record_reads(self, snapshot: Snapshot, requests: Sequence[Request]) -> None:
        """Have the commit validate reads of a snapshot. Only later statements wait for their digests."""
        with self.lock:
            overlays = list(map(self._work.overlay_for, requests))
            reads = [x.reads.start_check(snapshot, y) for x, y in zip(overlays, requests, strict=True)]

        def steps() -> Steps[list[Any]]:
            for overlay, read in zip(overlays, reads, strict=True):
                yield from overlay.reads.finish_check(read)
                overlay.is_used = True
            return [None]

        self._enqueue(steps(), False)

    def _begin_own_read(self, schemas: Collection[TableSchema]) -> Steps[tuple[Snapshot | None, bool] | None]:
        self.check_usable()
        if not self._has_begun:
            self._begin_queries()
        self._has_begun = True
        work, tables = self._work, [each.name for each in schemas]
        if work.needs_snapshot or self._queue or work.is_busy or (self._locker and self._locker.lenders):
            yield from self._enqueue(_no_steps(), False).outcome_steps()
        if work.forks is not None:
            # Reading a fork through the client would cost far more than moving a few rows to it.
            written = [
                x for x in map(work.overlays.get, tables) if x and x.log and x.layout.schema.origin >= 0
            ]
            if written and not work.n_writing:
                yield from self._enqueue(_spilling(work, written), False).outcome_steps()
            if any(work.forks.current(each).id != each.id for each in schemas):
                raise TableChangedError
        if any(self._work.overlays[each].log for each in tables if each in self._work.overlays):
            return None
        if self.draft is not None:
            yield from self.draft.create_deferred(filter(None, map(self.catalog().get, tables)))
        snapshot = self._sender.snapshot
        if snapshot is not None and self._sender.private and not snapshot.schemas.keys() >= set(tables):
            return None
        return snapshot, not (
            self.mode.is_read_committed or (self.mode.is_read_only and snapshot is not None)
        )

    def withdraw_reads(self, requests: Sequence[Request]) -> None:
        """Exempt completed reads from validation, because nothing that depends on them has been used."""
        withdrawn = set(map(id, requests))
        with self.lock:
            for overlay in self._work.overlays.values():
                reads = overlay.reads.completed
                reads[:] = [each for each in reads if each.is_cached or id(each.request) not in withdrawn]
            self._work.read_point.forget_others()

    def mark_reads(self) -> Callable[[], None]:
        """Return a function that withdraws the reads of the queries in between, like `withdraw_reads`."""
        lengths: dict[Overlay, int] = {}

        def mark() -> None:
            lengths.update((each, len(each.reads.completed)) for each in self._work.overlays.values())

        def withdraw() -> None:
            for overlay in self._work.overlays.values():
                reads, start = overlay.reads.completed, lengths.get(overlay, 0)
                reads[start:] = [each for each in reads[start:] if each.is_cached]
            self._work.read_point.forget_others()

        reader = self._sole_reader = object()
        READER.set(reader)
        self._queuing("", mark)()
        return lambda: self._queuing("", withdraw)() if self._sole_reader is reader else None

    def _enqueue(self, steps: Steps[list[Any]], is_write: bool) -> StatementFlight:
        with self.lock:
            steps = self._runner.statement(steps, self._begin_statement(is_write)[1])
            self._queue.append(statement := QueuedStatement(steps, is_write))
        self.advance()
        return StatementFlight(self, statement, 0)

    def fetch_tables(self, fetch: Any) -> Any:
        """Read a query's tables through this transaction."""
        return fetch.by_reads(self)

    def track[V](self, handle: V) -> V:
        """Record the handles of SQL statements in worker threads, since the commit waits for them."""
        if isinstance(handle, WriteHandle):
            handle._mark_read()  # The commit raises unread errors, so the session need not log them.
        elif not isinstance(handle, ReadHandle):
            self._worker_handles.append(handle)
        return handle

    # Statements.

    def send_one(self, request: Request, source: Rebindable, inputs: Any) -> OperationFuture:
        """Queue one statement."""
        if not (self.mode.locks and self.mode.is_read_committed) or self._work.n_writing:
            return self.send((request,), (source,), (inputs,))[0]
        self.check_usable()
        if is_write := request.shape.kind is not Kind.READ:
            self.check_writable()
        statement = QueuedStatement(self._runner.with_locks(request, source, inputs), is_write)
        with self.lock:
            self._has_begun = True
            self.has_written |= is_write
            self._queue.append(statement)
        self.advance()
        return StatementFlight(self, statement, 0)

    def anticipate(self, statements: Sequence[Announced]) -> None:
        """Queue one batch that asks for all that the next calls of `send_one` will need."""
        if self.can_continue and self.mode.is_read_committed and not self.mode.is_read_only:
            with self.lock:
                self._queue.append(QueuedStatement(self._runner.anticipate(statements), False))
            self.advance()

    def send(
        self, requests: Sequence[Request], sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> list[OperationFuture]:
        """Queue requests on one table as one atomic statement."""
        self.check_usable()
        parts = list(map(writes_of, requests))
        is_write = parts[0][0].shape.kind is not Kind.READ
        if is_write:
            self.check_writable()
        elif not self._has_begun:
            self._begin_queries()
        with self.lock:
            self.has_written |= is_write
            is_recorded, repeats = self._begin_statement(is_write)
            # The lookups of queued statements run ahead, unless the snapshot for them is still to come.
            is_ready = is_recorded and not (
                self.mode.reads_snapshot or self._work.needs_snapshot or self._sender.snapshot
            )
            is_ready = is_ready and not (
                is_write and (has_identities(parts) or write_paths.is_large_insert(parts))
            )
            if is_ready and self._work.forks is not None:
                is_ready = not self._work.is_busy and self._work.redirected(parts[0][0]) is parts[0][0]
            overlay = self._runner.prefetch(parts) if is_ready else None
            steps = self._runner.statement(
                self._runner.execute(overlay, parts, sources, inputs, is_recorded), repeats
            )
            self._queue.append(statement := QueuedStatement(steps, is_write))
        self.advance()
        return [StatementFlight(self, statement, index) for index in range(len(parts))]

    def send_batch(
        self, combined: Request, sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> OperationFuture:
        """Queue the writes of a write batch, on any tables, as one atomic statement."""
        self.check_usable()
        self.check_writable()
        self.has_written, own = True, Savepoints(self._work, [], [])

        def steps() -> Steps[list[Any]]:
            own.submit("savepoint", "")()
            outcomes: list[WriteOutcome] = []
            try:
                for request, source, values in zip(writes_of(combined), sources, inputs, strict=True):
                    outcomes += yield from self._runner.execute(None, [[request]], [source], [values], True)
            except Exception:
                self._work.blind.clear()
                own.submit("rollback to", "")()
                raise
            counts = (replace(x, step=step) for step, each in enumerate(outcomes) for x in each.counts)
            return [WriteOutcome(outcomes[-1].position, tuple(counts))]

        return self._enqueue(steps(), True)

    def send_together(self, requests: Sequence[Request]) -> OperationFuture:
        """Queue reads of any tables as one statement that sees a single state."""
        self.check_usable()
        if not self._has_begun:
            self._begin_queries()
        with self.lock:
            is_recorded, repeats = self._begin_statement(False)
            steps = self._runner.statement(self._runner.read_together(requests, is_recorded), repeats)
            self._queue.append(statement := QueuedStatement(steps, False))
        self.advance()
        return StatementFlight(self, statement, 0)

    def _begin_statement(self, is_write: bool) -> tuple[bool, Repeats]:
        """Return whether a statement's reads are recorded, and the earlier reads that are sent with it."""
        self._has_begun = True
        if self._sole_reader is not None and self._sole_reader is not READER.get():
            self._sole_reader = None
        if is_write or self._work.n_writing:
            return True, []
        if self.mode.is_read_committed:
            return False, []
        is_live = not (self._work.needs_snapshot or self._sender.snapshot or self._queue)
        return True, self._work.read_point.start() if is_live else []

    def count_locked(self, table: TableSchema) -> int:
        """Return an estimate of the number of a table's rows that other transactions have locked."""
        return self._locker.count_others(table.shared_id) if self._locker else 0

    def read_locked(self, request: Request, strength: LockStrength) -> StatementFlight | None:
        """Queue a read of one row that locks it; return None if it needs the general way."""
        schema = request.schema
        if schema is None or not (self.mode.locks and self.mode.is_read_committed and schema.declared_key):
            return None
        if strength is LockStrength.KEY_SHARE or not layout_of(self, schema).names_one_row(request):
            return None
        self.check_usable()
        self.check_writable()
        with self.lock:
            self._has_begun = True
            self._queue.append(statement := QueuedStatement(self._runner.lock_one(request, strength), False))
        self.advance()
        return StatementFlight(self, statement, 0)

    @property
    def may_lock_now(self) -> bool:
        """Whether `lock_first_now` may be called."""
        work, home = self._work, self._work.home
        if self._locker is None or not (self.mode.is_read_committed and home.has_replica):
            return False
        is_idle = not (self._queue or self._locker.lenders) and home.backend is home.unordered.backend
        return is_idle and work.draft is None and not (work.n_writing or work.is_busy)

    def lock_first_now(
        self,
        request: Request,
        keys_of: Callable[[ReadOutcome], Sequence[Values]],
        lock: RowLock,
        n_wanted: int,
        written: TableSchema | None,
    ) -> list[int] | None:
        """Run `locking_reads.lock_first_now` as a statement. If it returns None, it has had no effect."""
        self.check_usable()
        self.check_writable()
        work, locker = self._work, self._locker
        assert locker is not None

        def steps() -> Steps[list[Any]]:
            yield from ()
            mark, chosen = locker.begin(), None
            try:
                with suppress(ReadFailedError):  # The general way reports it.
                    chosen = lock_first_now(work, request, keys_of, lock, n_wanted, written)
            finally:
                if chosen is None:
                    locker.revert(mark)
                locker.end()
            return [chosen]

        with self.lock:
            if self._queue or work.is_busy:  # Another thread has submitted a statement.
                return None
            self._has_begun = True
            self._queue.append(statement := QueuedStatement(steps(), False))
            self.advance()
        return None if statement.outcomes is None else statement.outcomes[0]

    @property
    def trails(self) -> Trails:
        """Reports the rows that other transactions move, if this one takes locks."""
        return self._work.rounds.trails

    def lock_tables(self, tables: Sequence[TableSchema], mode: LockMode) -> StatementFlight:
        """Queue the table locks that a query needs before it searches for rows to lock."""

        def steps() -> Steps[None]:
            for each in tables:
                yield from self._work.await_table(each, mode)

        return self._enqueue_locking(tables, steps())

    def lock_rows(
        self,
        tables: Sequence[tuple[TableSchema, RowLock]],
        rows: Sequence[Sequence[StoredRow]],
        n_wanted: int | None,
        *,
        is_ordered: bool = False,
    ) -> StatementFlight:
        """Queue the locking of the first `n_wanted` rows of a query, apart from those that it must skip.

        The result is their indexes, and the stored rows that are now locked: not those that have moved.
        Unless the query `is_ordered`, the rows of each table are locked in the order of their keys.
        """
        return self._enqueue_locking(
            [schema for schema, _ in tables], lock_rows(self._work, tables, rows, n_wanted, is_ordered)
        )

    def find_held(self, table: TableSchema, columns: Values, strength: LockStrength) -> StatementFlight:
        """Queue `held_by_others` for some rows, given a list of values for each column of their identity."""
        assert self._locker is not None
        layout = layout_of(self._home, table)
        rows = RowKeys(*layout.lock_namer(layout.identity)(columns), strength)
        return self._enqueue_locking([table], held_by_others(self._locker, rows))

    def lock_matching(
        self, schema: TableSchema, columns: Sequence[str], values: Sequence[Values], strength: LockStrength
    ) -> StatementFlight:
        """Queue `Overlay.lock_matching`."""

        def steps() -> Steps[Sequence[Values]]:
            overlay = self._work.overlay_of(schema)
            locked = yield from overlay.lock_matching(columns, values, strength)
            overlay.is_used = True
            return locked

        return self._enqueue_locking([schema], steps())

    def _enqueue_locking(self, tables: Sequence[TableSchema], steps: Steps[Any]) -> StatementFlight:
        self.check_usable()
        self.check_writable()

        def statement() -> Steps[list[Any]]:
            self._work.blind.clear()
            try:
                return [(yield from steps)]
            except (SchemaChanged, RefusedError) as error:
                yield from self._work.raise_change(error, map(self._work.overlay_of, tables))
                raise

        return self._enqueue(statement(), False)

    def savepoint(self, verb: str, name: str) -> Callable[[], None]:
        """Validate a ``savepoint``, ``release`` or ``rollback to``, and return the function that queues it.

        The caller runs it once all earlier statements have been sent to this dispatcher.
        """
        work = self._work
        if work.is_overdue and verb == "rollback to" and self._savepoints and self._savepoints.is_set(name):
            work.fatal = None
        self.check_usable()
        with self.lock:
            if self._savepoints is None:
                self._savepoints = Savepoints(self._work, self._worker_handles, self._failed)
            return self._queuing(verb, self._savepoints.submit(verb, name))

    def statement_savepoint(self) -> Callable[[], None]:
        """In the worker of a statement, set a savepoint without a name; return what rolls back to it."""
        own = Savepoints(self._work, [], [])
        self._queuing("savepoint", own.submit("savepoint", ""))()
        return self._queuing("rollback to", own.submit("rollback to", ""))

    def _queuing(self, verb: str, action: Callable[[], None]) -> Callable[[], None]:
        def steps() -> Steps[list[Any]]:
            yield from ()
            if verb == "rollback to":
                self._work.blind.clear()
            action()
            return []

        def enqueue() -> None:
            with self.lock:
                self._queue.append(QueuedStatement(steps(), False))
            self.advance()
            # The next statement is planned for the restored definitions.
            if verb == "rollback to" and self.has_schema_changes:
                wait(self._drain(), self.timeout_s, what="the transaction", flush=self.backend.flush)

        return enqueue

    def withdraw(self, statement: QueuedStatement, *, is_abandoned: bool) -> None:
        """Cancel a statement that has not completed, and undo its changes.

        If `is_abandoned`, the caller assumes that a write has no effect. One that has completed meanwhile
        then prevents the commit, since later statements may have seen it.
        """
        if self._home.is_forked or (statement.is_done and not is_abandoned):
            return
        with self.lock:
            if statement.is_done:
                if is_abandoned and statement.outcomes is not None and not self._is_ended:
                    self._work.fatal = self._work.fatal or RefusedError(TOO_LATE)
                    _abandon(self._work)
                return
            awaited = self._awaited
            if self._queue[0] is statement:
                self._awaited = None
            self._queue.remove(statement)
            statement.error = ReadCancelledError("the statement was cancelled and had no effect")
            with suppress(ReadCancelledError):
                statement.steps.throw(ReadCancelledError(str(statement.error)))
        statement.wake()
        if isinstance(awaited, Pending):
            # A later statement may use this read, so it continues. Its waiters look at the queue again.
            awaited.notify()

    def run_in_order(self, steps: Steps[list[Any]]) -> StatementFlight:
        """Queue a statement that writes nothing."""
        self.check_usable()
        return self._enqueue(steps, False)

    def join(self, retry: Retry) -> Steps[None] | None:
        """Become an attempt of a retry; return the steps that must precede its statements, if any."""
        self._sender.used_turn = retry
        if not retry.is_starved:
            return None
        from crescando.client.transactions.forks.fenced_attempts import fence_attempt
        from crescando.client.transactions.starvation import FORGIVEN_FENCES

        names = retry.begin_fenced()
        self.may_block_caller = retry.n_fenced > FORGIVEN_FENCES
        return fence_attempt(self._work, names, retry.limit_s)

    def abort(self, error: ConflictError) -> None:
        """End an attempt, so that its retry begins another."""
        self._work.abort(error)

    @property
    def turn(self) -> Turn:
        """The turns of whatever it is retrying."""
        return self._sender.turn

    @property
    def used_tables(self) -> list[str]:
        """The names of the tables that it has read or written."""
        return list(self._work.overlays)

    def weaken_locks(self) -> None:
        """Let its row locks pass those of other clients' single writes; see `Holder.is_weak`."""
        if self._locker is not None:
            self._locker.is_weak = True

    def write_steps(
        self,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
        *,
        has_keys: bool,
        is_partial: bool,
        rows_max: int | None,
    ) -> Steps[list[WriteOutcome]]:
        """Execute the writes of requests on one table, for a caller that has this transaction to itself.

        Unlike `send`, this raises `SchemaChanged` instead of rebinding. Unless it `has_keys`, the values
        in its identity columns have been generated. See also `Overlay.is_partial` and `Sender.rows_max`.
        """
        self.has_written, self._work.may_fork = True, False
        if is_partial:
            overlay = self._work.overlay_for(parts[0][0])
            overlay.is_partial = bool(overlay.layout.key_indices)
        if (locker := self._locker) is None:
            return (yield from self._runner.buffer(None, parts, sources, rows_max))

        def buffered(writes: list[list[Request]]) -> Steps[list[WriteOutcome]]:
            return self._runner.locking(locker, self._runner.buffer(None, writes, sources, rows_max))

        if len(parts) > 1:
            return (yield from buffered(parts))
        request = parts[0][0] if len(parts[0]) == 1 else combine_writes(parts[0])

        def run(complete: Request, is_generated: bool) -> Steps[list[WriteOutcome]]:
            are_supplied = has_keys and not is_generated
            outcome = yield from self._runner.on_row(complete, is_alone=True, has_keys=are_supplied)
            return (yield from buffered([writes_of(outcome)])) if type(outcome) is Request else [outcome]

        if not self.mode.is_read_committed:
            return (yield from run(request, False))
        return (yield from self._runner.anticipated(Announced(request), run))

    def load_steps(
        self, parts: list[list[Request]], sources: Sequence[Rebindable]
    ) -> Steps[list[WriteOutcome]]:
        """Like `write_steps`, for inserts that exceed a message."""
        self.has_written = True
        steps = self._runner.load(parts, sources)
        return (yield from steps if self._locker is None else self._runner.locking(self._locker, steps))

    def truncate(self, tables: Sequence[TableSchema]) -> StatementFlight:
        """Queue one statement that empties tables, which must include all that reference one of them.

        No foreign key can then be violated, so none is checked. It may fail with `TableChangedError`.
        """
        self.check_usable()
        self.check_writable()
        self.has_written = True
        return self._enqueue(self._runner.truncate(tables), True)

    def advance(self) -> Waitable | None:
        """Run queued statements until one must wait; return what it waits for."""
        with self.lock:
            if (busy := self._work.busy) is not None and not busy.done():
                return busy
            while self._queue:
                if self._awaited is not None and not self._awaited.done():
                    return self._awaited
                statement, self._awaited = self._queue[0], None
                try:
                    if self._work.fatal is not None:
                        raise copied_error(self._work.fatal)
                    self._awaited = statement.clock.run(next, statement.steps)
                    continue
                except StopIteration as stop:
                    statement.outcomes = stop.value
                except RECOVERABLE as error:
                    statement.error = without_frames(error)
                    self._failed.append(statement)
                except Exception as error:  # noqa: BLE001  # The waiter receives it.
                    statement.error = without_frames(self._work.translated(error))
                    if not self._work.is_overdue:
                        self._work.fatal = statement.error
                        self._work.release_locks()
                except BaseException:
                    self._work.fatal = RefusedError(
                        "a statement of the transaction was interrupted; roll it back", sqlstate="25P02"
                    )
                    _abandon(self._work)
                    raise
                self._queue.popleft()
        return None

    def expire(self, error: DeadlineError) -> None:
        """End the waits of a transaction whose deadline has passed; any thread may call this."""
        if not self._is_ended:
            self._work.fatal = error
            self._sender.cancel()
            self._work.read_point.close()
            self._work.release_locks()

    # Commit and rollback.

    def cancel(self) -> None:
        """Make a commit fail unless it has been sent or has lent rows; any thread may call this."""
        # Unlike `rollback`, this keeps the snapshot, from which the commit may still compute its checks.
        if self._work.ending is None or self._work.ending.withdraw():
            self._sender.stop()
            # A commit can wait for locks, such as that of a deferred key.
            if self._locker is not None:
                self._locker.cancel()
            if self._work.used_table_locks is not None:
                self._work.used_table_locks.cancel()

    def _drain(self) -> Steps[None]:
        while (awaited := self.advance()) is not None:
            yield awaited
        if self._work.fatal is not None:
            raise copied_error(self._work.fatal)

    def commit_steps(self) -> Steps[int | None]:
        """Commit, and return the log position if anything was written."""
        self.check_usable()
        try:
            for handle in self._worker_handles:
                if not handle._is_read:
                    with suppress(ReadCancelledError):
                        yield from handle._steps()
            yield from self._drain()
            for statement in self._failed:
                if statement.error is not None and statement.is_write and not statement.is_seen:
                    raise copied_error(statement.error)
            if self._work.used_enforcement is not None:
                yield from self.verify_deferred()
        except RECOVERABLE:
            yield from self.verify_steps()
            raise
        self._is_ended = True
        position = yield from self._complete()
        self._work.setting_undo.clear()
        return position

    def _complete(self) -> Steps[int | None]:
        try:
            return (yield from complete(self._work, has_writes=True))
        except TransactionTooLargeError:
            written = [each for each in self._work.overlays.values() if each.log]
            if not (
                written and self._work.may_fork and (yield from self._work.spill(written, takes_turn=True))
            ):
                raise
        return (yield from complete(self._work, has_writes=True))

    def verify_deferred(self) -> Steps[None]:
        """Verify the constraints that wait for the commit."""
        work = self._work
        if work.used_enforcement is None or work.used_enforcement.deferred.is_empty:
            return
        try:
            if work.anticipation is not None:
                yield from work.anticipation.prepare_commit(work)
            yield from work.used_enforcement.verify_deferred()
        except (SchemaChanged, RefusedError, ReadLostError, ReadCancelledError) as error:
            raise work.translated(error) from None
        finally:
            if work.anticipation is not None:
                work.anticipation.abandon()

    def verify_steps(self) -> Steps[None]:
        """Roll back after an error; raise `ConflictError` if inconsistent reads may have caused it."""
        fatal, is_consistent = self._work.fatal, self._sender.snapshot is not None
        must_verify = fatal is None and self.is_retried and not (self._home.is_closed or is_consistent)
        try:
            forks, is_running = self._work.forks, self._queue or self._work.is_busy
            if (
                must_verify
                and forks is not None
                and not (self._is_ended or is_running or self.mode.is_read_committed)
            ):
                # The rollback drops the forks.
                yield from forks.draft.rows.validate(list(self._work.overlays.values()), is_complete=True)
        finally:
            self.rollback()
        if isinstance(fatal, (ConflictError, SnapshotExpiredError)):
            raise copied_error(fatal)
        if must_verify and not self.has_schema_changes:
            yield from complete(self._work, has_writes=False)

    def timed_out(self, error: DeadlineError) -> DeadlineError:
        """Return the error for a commit that did not complete in time."""
        if error.applied == "no" or self.is_commit_sent:
            return error
        error = DeadlineError("the transaction timed out before its commit was sent, and was rolled back")
        error.applied = "no"
        return error

    def rollback(self) -> None:
        """Discard the transaction, unless its commit has been sent."""
        self._is_ended = True
        if self._queue:
            self._work.fatal = self._work.fatal or RefusedError("the transaction was rolled back")
        if not self._home.is_forked:
            self._sender.close()
            if self._work.ending is not None:
                self._work.ending.abandon()
            self._work.release_locks()
            self._work.read_point.close()
            for handle in self._worker_handles:
                handle.cancel()
            # They lead back here through handles that the garbage collector does not track.
            self._worker_handles.clear()
            # It is still unsettled if the caller has stopped waiting.
            if self._runner.generation is not None:
                self._runner.generation.settle()
            if self._work.anticipation is not None:
                self._work.anticipation.settle_claims()
            if self._work.setting_undo:
                self._work.undo_settings()
            if self.on_end is not None:
                self.on_end()
        self._finalizer.disarm()


def _abandon(work: Workspace) -> None:
    """Release the locks of a transaction that was not ended. A finalizer must not take the mutex itself."""
    if work.home.is_forked:
        return
    with suppress(ClosedError):
        locker = work.locker
        if work.used_table_locks is not None or (locker is not None and (locker.held or locker.tables)):
            work.backend.call_later(0.0, work.release_locks)


def _spilling(work: Workspace, overlays: Sequence[Overlay]) -> Steps[list[Any]]:
    return [(yield from work.spill(overlays, takes_turn=False))]


def _no_steps() -> Steps[list[Any]]:
    yield from ()
    return [None]
