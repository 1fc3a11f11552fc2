"""Execute the statements of one serializable transaction, and end it.

Each statement is a generator that runs against its table's `Overlay`. Statements run one at a time, in
submission order, in whichever thread or task submits or waits for one. The store's own thread therefore
never evaluates a row for a transaction.
"""

from __future__ import annotations

import time
import weakref
from collections import deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from itertools import chain, islice
from typing import TYPE_CHECKING, Any, TypeVar

from msgspec import structs

from crescando.client.bulk.snapshot import Snapshot
from crescando.client.execution.backend import OperationFuture
from crescando.client.execution.batches import statements_of, writes_of
from crescando.client.execution.claims import identities_of, logged_keys
from crescando.client.execution.dispatcher import Catalog, Dispatcher, Rebindable
from crescando.client.execution.generation import Generation
from crescando.client.execution.handles import ReadHandle, WriteHandle
from crescando.client.execution.local_rows import physical_rows
from crescando.client.execution.locks import ddl_waits
from crescando.client.execution.merge import Resent
from crescando.client.execution.subsessions import refuse_change
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Waitable
from crescando.client.futures.waiting import Steps, wait
from crescando.engine.statement.shape import Kind
from crescando.engine.write_results import Count
from crescando.errors import (
    ClosedError,
    ConflictError,
    DeadlineError,
    LockNotAvailableError,
    ReadCancelledError,
    ReadFailedError,
    ReadLostError,
    ReadOnlyError,
    RefusedError,
    RowsRejectedError,
    SnapshotExpiredError,
    StatementError,
    TableChangedError,
    TableInUseError,
    TransactionTooLargeError,
    is_contention,
)
from crescando.protocol.commits import require_writable
from crescando.protocol.requests import Request, SchemaChanged, WriteOutcome
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength, RowLock
from crescando.transactions.blind_updates import BlindUpdates
from crescando.transactions.commit import leave_snapshot, validate_read_only
from crescando.transactions.conflicts import depends_on_rows, write_resolving
from crescando.transactions.ending import Ending
from crescando.transactions.enforcement import Enforcement, Write
from crescando.transactions.flights import QueuedStatement, StatementFlight
from crescando.transactions.keyless_locking import KeylessLockingOverlay
from crescando.transactions.layout import Values, layout_of
from crescando.transactions.locking_overlay import LockingOverlay
from crescando.transactions.locks import Locker
from crescando.transactions.mode import DEFAULT_MODE, Mode
from crescando.transactions.moves import Trails
from crescando.transactions.overlay import KeyedOverlay, KeylessOverlay, Mark, Overlay, are_same
from crescando.transactions.read_point import ReadPoint, Repeats
from crescando.transactions.reads import ReadSet
from crescando.transactions.rounds import Lookup, Rounds
from crescando.transactions.row_statements import ByKey, row_statement
from crescando.transactions.savepoints import Savepoints
from crescando.transactions.sender import Sender
from crescando.transactions.table_locks import LockMode, TableLocks
from crescando.transactions.versions import carry_over, is_equivalent

if TYPE_CHECKING:
    from crescando.transactions.drafts.draft import Draft

V = TypeVar("V")

StoredRow = tuple[int, Values]
"""The index of one of a query's tables, and the identity of a row there."""


_TOO_LATE = "a write of the transaction completed while it was being cancelled; roll back and run it again"

_RECOVERABLE = StatementError, ReadFailedError, RowsRejectedError, TransactionTooLargeError
"""Errors after which the transaction continues without the statement."""


class TransactionDispatcher(Dispatcher):
    """A dispatcher that records reads and buffers writes until the commit.

    `home` is the session's dispatcher. `remaining_s` is set if the transaction is one attempt of a retried
    function; it raises `DeadlineError` after the deadline.

    `mode` decides what the reads see. If the store cannot serve snapshots, or after DDL on a shared table,
    a transaction that would read one continues as if it had named no level.
    """

    _locker: Locker | None = None
    _table_locks: TableLocks | None = None
    draft: Draft | None = None
    released: Future[Any] | None = None
    """After a rollback, the request with which the store undoes the transaction's DDL."""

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
        self._sender = Sender(home)
        self._overlays: dict[str, Overlay] = {}
        self._queue: deque[QueuedStatement] = deque()
        self._awaited: Waitable | None = None
        self._failed: list[QueuedStatement] = []
        self._worker_handles: list[Any] = []
        self._fatal: Exception | None = None
        """The error that has aborted the transaction; every later statement raises it."""
        self._is_ended = self._has_begun = self.has_written = False
        mode = mode.with_locks if home.locking.is_default else mode
        self.mode, self._needs_snapshot = mode, mode.reads_snapshot
        if mode.locks:
            self._rounds = Rounds.of(home)
            self._locker = Locker(self._rounds.locks, home.locking, home.party)
        self._read_point = ReadPoint(self._sender, self._overlays.values())
        self._savepoints = Savepoints(
            self._overlays.values(), self._worker_handles, self._failed, self._locker
        )
        self._n_writing = 0
        self._blind = BlindUpdates()
        self._enforcement: Enforcement | None = None
        self._generation_in_progress: Generation | None = None
        self._ending: Ending | None = None

    def __del__(self) -> None:
        if self._locker is not None and not self._home.is_forked:
            self._locker.abandon()
        if self._table_locks is not None and not (self._is_ended or self._home.is_forked):
            with suppress(ClosedError):
                self.backend.call_later(0.0, partial(_release_tables, self.draft, self._table_locks))

    @property
    def home(self) -> Dispatcher:
        """The session's dispatcher."""
        return self._home

    @property
    def is_ended(self) -> bool:
        """Whether the transaction has been committed or rolled back."""
        return self._is_ended

    @property
    def is_commit_sent(self) -> bool:
        """Whether the commit has its place in the session's order of operations."""
        return self._ending is not None and self._ending.is_sent

    @property
    def is_small(self) -> bool:
        """Whether the commit takes so little computation that an event loop can prepare it."""
        return not (self._queue or self.has_schema_changes) and all(
            each.is_small for each in self._overlays.values()
        )

    @property
    def has_schema_changes(self) -> bool:
        """Whether the store has had to hold tables for the transaction."""
        return self.draft is not None and self.draft.is_used

    @property
    def table_locks(self) -> TableLocks:
        """The transaction's table locks."""
        if self._table_locks is None:
            self._table_locks = self._savepoints.table_locks = TableLocks(self._home, self._locker)
        return self._table_locks

    @property
    def can_continue(self) -> bool:
        """Whether the transaction has neither ended nor been aborted by an error."""
        return not (self._is_ended or self._fatal or self._home.is_closed)

    def check_usable(self) -> None:
        """Refuse statements after the end, the deadline or an error that requires a rollback."""
        self._home.check_usable()
        if self._is_ended:
            raise StatementError("the transaction has ended; begin another one", sqlstate="25P01")
        if (locker := self._locker) is not None:
            locker.active_s, self._fatal = time.monotonic(), self._fatal or locker.error
        if self._fatal is not None:
            raise self._fatal
        if self.draft is not None:
            self.draft.check()
        if self._remaining_s is not None:
            self._remaining_s()

    @contextmanager
    def defining(self) -> Iterator[None]:
        """Run a statement of DDL as part of the transaction. All its later DDL is then part of it too."""
        from crescando.transactions.drafts.draft import Draft

        with self.lock:
            self.check_usable()
            if (draft := self.draft) is None:
                before_change = partial(TransactionDispatcher._before_change, weakref.proxy(self))
                draft = Draft(self._sender, self._overlays, self.table_locks, before_change)
                self.draft = self._savepoints.draft = draft
                self.backend, self.unordered = draft.dispatcher.backend, draft.dispatcher
        wait(self._before_definition(), self.timeout_s, what="the transaction", flush=self.backend.flush)
        if self._locker is not None:
            self._locker.begin()
        before = draft.catalog.current()
        try:
            yield
        except ConflictError as error:
            self._fatal = error
            self._release_locks()
            raise
        finally:
            if self._locker is not None:
                self._locker.end()
            self.has_written |= draft.is_used
            if self._enforcement is not None:
                self._enforcement.deferred.follow_renames(before, draft.catalog.current())
            draft.end_statement()

    def can_load(self, table: TableSchema, *, may_copy: bool = False) -> bool:
        """Return whether a bulk load can join the transaction, which `may_copy` tables for it."""
        is_own = self.draft is not None and self.draft.loads_in_place(table)
        return (is_own or may_copy) and not any(getattr(x, "is_deferrable", False) for x in table.enforced)

    def loader(self, table: str, check: Callable[[], None]) -> Dispatcher:
        """Return the dispatcher for one such load; `check` raises to end a wait for referenced tables."""
        self.check_writable()
        with self.defining(), ddl_waits(check, self.table_locks.await_writable):
            assert self.draft is not None
            self.draft.before_load(table)
        return self.unordered

    def _before_definition(self) -> Steps[None]:
        yield self._home.order.barrier()
        yield from self._drain()
        if self._locker is not None and self._locker.lenders:
            yield from self._await_lenders(self._locker)
        self._blind.clear()
        self._read_point.close()

    def _before_change(self, old: TableSchema, new: TableSchema | None) -> None:
        """Refuse, as PostgreSQL does, to change a table whose rows await a deferred constraint."""
        is_kept = (
            new is not None
            and new.id == old.id
            and (new.name != old.name or _identity(new) == _identity(old))
        )
        if not is_kept and self._enforcement is not None and self._enforcement.has_pending(old.name):
            raise StatementError(
                f'cannot change table "{old.local_name}" because it has pending trigger events; '
                "run SET CONSTRAINTS ALL IMMEDIATE first",
                sqlstate="55006",
            )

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
        if table in self._overlays or self._sender.snapshot is not None:
            wait(self._before_ddl(table), self.timeout_s, what="the transaction", flush=self.backend.flush)

    def _before_ddl(self, table: str | None) -> Steps[None]:
        yield from self._drain()
        if table not in self._overlays:
            yield from leave_snapshot(self._sender, list(self._overlays.values()))
            return
        if any(each.log for each in self._overlays.values()):
            raise TableInUseError(
                f"table {table!r} cannot be altered or dropped by a transaction that has used it and has "
                "uncommitted writes; commit or roll back first"
            )
        yield from self._finish(has_writes=False)
        self._sender.release_snapshot()
        self._overlays.clear()

    def catalog(self) -> Catalog:
        """Return the tables that statements are planned for: as the snapshot has them, if there is one."""
        current, snapshot = self.backend.catalog(), self._sender.snapshot
        if snapshot is None or snapshot.schemas == current:
            return current
        return {**current, **snapshot.schemas}

    def set_mode(self, mode: Mode) -> None:
        """Change the mode, which is possible until the first statement."""
        self.check_usable()
        if self._has_begun and mode != self.mode:
            raise StatementError(
                "SET TRANSACTION must precede the first query or write of the transaction", sqlstate="25001"
            )
        if not self._has_begun:
            self.mode, self._needs_snapshot = mode, mode.reads_snapshot

    def check_writable(self) -> None:
        """See `Dispatcher.check_writable`."""
        if self._home.is_read_only:
            refuse_change()
        if self.mode.is_read_only:
            raise ReadOnlyError("the transaction is read-only; begin one without READ ONLY to write")

    @contextmanager
    def writing(self) -> Iterator[None]:
        """Mark the reads inside the block, such as subqueries, as ones on which a write depends."""
        self.check_writable()
        self._n_writing += 1
        try:
            yield
        finally:
            self._n_writing -= 1

    @contextmanager
    def not_writing(self) -> Iterator[None]:
        """Suspend `writing`, for reads whose rows are locked instead."""
        n_writing, self._n_writing = self._n_writing, 0
        try:
            yield
        finally:
            self._n_writing = n_writing

    def may_bypass(self) -> bool:
        """See `Dispatcher.may_bypass`. Until it writes, READ COMMITTED reads as its session does."""
        self.check_usable()
        if not self.mode.is_read_committed or self.has_written or self._n_writing:
            return False
        self._has_begun = True
        return True

    def begin_query(self) -> StatementFlight | None:
        """See `Dispatcher.begin_query`. With locks, as in PostgreSQL, any first query takes the snapshot."""
        return self._enqueue(_no_steps(), False) if self._needs_snapshot and self.mode.locks else None

    def begin_join(self, tables: Collection[str]) -> Steps[tuple[Snapshot | None, bool] | None]:
        """Begin a query that will read `tables` by itself, or return None if the transaction has written one.

        Return the snapshot to read, if any, and whether the query's inputs must be recorded for the commit.
        """
        self.check_usable()
        self._has_begun = True
        if self._needs_snapshot or self._queue or (self._locker and self._locker.lenders):
            yield from self._enqueue(_no_steps(), False).outcome_steps()
        if self._n_writing or any(self._overlays[each].log for each in tables if each in self._overlays):
            return None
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
            for overlay in self._overlays.values():
                reads = overlay.reads.completed
                reads[:] = [each for each in reads if each.is_cached or id(each.request) not in withdrawn]
            self._read_point.forget_others()

    def _enqueue(self, steps: Steps[list[Any]], is_write: bool) -> StatementFlight:
        with self.lock:
            steps = self._statement(steps, self._begin_statement(is_write)[1])
            self._queue.append(statement := QueuedStatement(steps, is_write))
        self.advance()
        return StatementFlight(self, statement, 0)

    def fetch_tables(self, fetch: Any) -> Any:
        """Read a query's tables through this transaction."""
        return fetch.by_reads(self)

    def track(self, handle: V) -> V:
        """Record the handles of SQL statements in worker threads, since the commit waits for them."""
        if isinstance(handle, WriteHandle):
            handle._mark_read()  # The commit raises unread errors, so the session need not log them.
        elif not isinstance(handle, ReadHandle):
            self._worker_handles.append(handle)
        return handle

    # Statements.

    def send_one(self, request: Request, source: Rebindable, inputs: Any) -> OperationFuture:
        """Queue one statement."""
        if not (self.mode.locks and self.mode.is_read_committed) or self._n_writing:
            return self.send((request,), (source,), (inputs,))[0]
        self.check_usable()
        if is_write := request.shape.kind is not Kind.READ:
            self.check_writable()
        statement = QueuedStatement(self._with_locks(request, source, inputs), is_write)
        with self.lock:
            self._has_begun = True
            self.has_written |= is_write
            self._queue.append(statement)
        self.advance()
        return StatementFlight(self, statement, 0)

    def _with_locks(self, request: Request, source: Rebindable, inputs: Any) -> Steps[list[Any]]:
        outcome = yield from self._on_row(request)
        if type(outcome) is not Request:
            return [outcome]
        is_write = request.shape.kind is not Kind.READ
        steps = self._execute(None, [writes_of(outcome)], (source,), (inputs,), is_write)
        return (yield from self._statement(steps, []))

    def _on_row(
        self,
        request: Request,
        strength: LockStrength | None = None,
        *,
        is_alone: bool = False,
        has_keys: bool = True,
    ) -> Steps[Any]:
        """Return the outcome of a statement on one row, or else the request that the overlay must execute."""
        locker, home = self._locker, self._home
        assert locker is not None
        assert request.schema is not None
        if request.schema.options and request.schema.followed:
            return request
        if request.schema.locked_by:
            return request
        if request.shape.kind is not Kind.READ or strength is not None:
            mode = LockMode.ROW_EXCLUSIVE if strength is None else LockMode.LOCKED_ROWS
            if not locker.try_lock_table(request.schema.id, mode):
                return request
        overlay: Any = self.overlay_of(request.schema)
        if (plan := row_statement(overlay.layout, request)) is None:
            return request
        mark, outcome = locker.begin(), None
        try:
            if home.backend is not home.unordered.backend:
                yield home.order.barrier()  # Rounds bypass the session's undecided writes.
            if isinstance(plan, ByKey):
                outcome = yield from plan.run(overlay, request, self, self._blind, strength, is_alone)
            else:
                supplied: dict[int, int] | None = None
                if plan.identities and has_keys:
                    if (
                        generated := (
                            yield from plan.generated(
                                overlay, request, self.backend, self._home.current_values
                            )
                        )
                    ) is None:
                        return request
                    request, supplied = generated
                if not (overlay.layout.key_indices or overlay.is_used):
                    yield from self._confirm(overlay.layout.schema)
                outcome = yield from plan.run(overlay, request, self, supplied)
        except (SchemaChanged, RefusedError, RowsRejectedError):
            return request
        finally:
            if outcome is None:
                locker.revert(mark)
            locker.end()
        overlay.is_used |= outcome is not None
        return request if outcome is None else outcome

    def send(
        self, requests: Sequence[Request], sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> list[OperationFuture]:
        """Queue requests on one table as one atomic statement."""
        self.check_usable()
        parts = list(map(writes_of, requests))
        is_write = parts[0][0].shape.kind is not Kind.READ
        if is_write:
            self.check_writable()
        with self.lock:
            self.has_written |= is_write
            is_recorded, repeats = self._begin_statement(is_write)
            # The lookups of queued statements run ahead, unless the snapshot for them is still to come.
            is_ready = is_recorded and not self.mode.reads_snapshot
            is_ready = is_ready and not (is_write and _has_identities(parts))
            overlay = self._prefetch(parts) if is_ready else None
            steps = self._statement(self._execute(overlay, parts, sources, inputs, is_recorded), repeats)
            self._queue.append(statement := QueuedStatement(steps, is_write))
        self.advance()
        return [StatementFlight(self, statement, index) for index in range(len(parts))]

    def send_together(self, requests: Sequence[Request]) -> OperationFuture:
        """Queue reads of any tables as one statement that sees a single state."""
        self.check_usable()
        with self.lock:
            is_recorded, repeats = self._begin_statement(False)
            steps = self._statement(self._read_together(requests, is_recorded), repeats)
            self._queue.append(statement := QueuedStatement(steps, False))
        self.advance()
        return StatementFlight(self, statement, 0)

    def _begin_statement(self, is_write: bool) -> tuple[bool, Repeats]:
        """Return whether a statement's reads are recorded, and the earlier reads that are sent with it."""
        self._has_begun = True
        if is_write or self._n_writing:
            return True, []
        if self.mode.is_read_committed:
            return False, []
        is_live = not (self._needs_snapshot or self._sender.snapshot or self._queue)
        return True, self._read_point.start() if is_live else []

    def _statement(self, steps: Steps[list[Any]], repeats: Repeats) -> Steps[list[Any]]:
        """Run a statement, between taking the snapshot and validating a transaction that has not written."""
        if self._needs_snapshot:
            yield from self._sender.take_snapshot()
            self._needs_snapshot = False
            if self.draft is not None and (snapshot := self._sender.snapshot) is not None:
                snapshot.schemas = self.draft.catalog.over(snapshot.schemas)
        outcomes = yield from steps if self._locker is None else self._locking(self._locker, steps)
        if any(each.log for each in self._overlays.values()):
            self._read_point.close()
        elif not (self._sender.snapshot or self.mode.is_read_committed or self._n_writing):
            yield from self._read_point.advance(repeats)
        return outcomes

    def _locking(self, locker: Locker, steps: Steps[V]) -> Steps[V]:
        """Run a statement, which keeps its locks only if it succeeds."""
        mark, has_failed, home = locker.begin(), True, self._home
        try:
            if home.backend is not home.unordered.backend:
                yield home.order.barrier()
            if locker.lenders:
                yield from self._await_lenders(locker)
            outcomes = yield from steps
            has_failed = False
        except Exception:
            locker.revert(mark)
            raise
        finally:
            locker.end()
            for each in self._overlays.values():
                each.end_statement(has_failed=has_failed)
        return outcomes

    def _await_lenders(self, locker: Locker) -> Steps[None]:
        """Wait until the borrowed rows are committed; raise `ConflictError` if they never will be."""
        if not (yield from locker.await_lenders()):
            for each in list(self._overlays.values()):
                if isinstance(each, LockingOverlay):
                    yield from each.validate_rows()
        locker.lenders = []

    def count_locked(self, table: TableSchema) -> int:
        """Return an upper bound on the number of a table's rows that other transactions have locked."""
        return self._locker.count_others(table.id) if self._locker else 0

    def read_locked(self, request: Request, strength: LockStrength) -> StatementFlight | None:
        """Queue a read of one row that locks it; return None if it needs the general way."""
        schema = request.schema
        if schema is None or not (self.mode.locks and self.mode.is_read_committed and schema.primary_key):
            return None
        if strength is LockStrength.KEY_SHARE or not layout_of(self, schema).names_one_row(request):
            return None
        self.check_usable()
        self.check_writable()
        with self.lock:
            self._has_begun = True
            self._queue.append(statement := QueuedStatement(self._lock_one(request, strength), False))
        self.advance()
        return StatementFlight(self, statement, 0)

    def _lock_one(self, request: Request, strength: LockStrength) -> Steps[list[Any]]:
        if (outcome := (yield from self._on_row(request, strength))) is not request:
            return [outcome]
        return (yield from self._statement(self._read_locked(request, strength), []))

    def _read_locked(self, request: Request, strength: LockStrength) -> Steps[list[Any]]:
        self._blind.clear()
        overlay = self._overlay(request)
        assert isinstance(overlay, LockingOverlay)
        try:
            yield from self._await_table(request.schema, LockMode.LOCKED_ROWS)
            outcome = yield from overlay.read_locked(request, strength)
        except (SchemaChanged, RefusedError) as error:
            yield from self._raise_change(error, [overlay])
            raise
        overlay.is_used = True
        return [outcome]

    @property
    def trails(self) -> Trails:
        """Reports the rows that other transactions move, if this one takes locks."""
        return self._rounds.trails

    def lock_tables(self, tables: Sequence[TableSchema], mode: LockMode) -> StatementFlight:
        """Queue the table locks that a query needs before it searches for rows to lock."""

        def steps() -> Steps[None]:
            for each in tables:
                yield from self._await_table(each, mode)

        return self._enqueue_locking(tables, steps())

    def lock_rows(
        self,
        tables: Sequence[tuple[TableSchema, RowLock]],
        rows: Sequence[Sequence[StoredRow]],
        n_wanted: int | None,
    ) -> StatementFlight:
        """Queue the locking of the first `n_wanted` rows of a query, apart from those that it must skip.

        The result is their indexes, and the stored rows that are now locked: not those that have moved.
        """
        return self._enqueue_locking(
            [schema for schema, _ in tables], self._lock_rows(tables, rows, n_wanted)
        )

    def lock_matching(
        self, schema: TableSchema, columns: Sequence[str], values: Sequence[Values], strength: LockStrength
    ) -> StatementFlight:
        """Queue `Overlay.lock_matching`."""

        def steps() -> Steps[Sequence[Values]]:
            overlay = self.overlay_of(schema)
            locked = yield from overlay.lock_matching(columns, values, strength)
            overlay.is_used = True
            return locked

        return self._enqueue_locking([schema], steps())

    def _enqueue_locking(self, tables: Sequence[TableSchema], steps: Steps[Any]) -> StatementFlight:
        self.check_usable()
        self.check_writable()

        def statement() -> Steps[list[Any]]:
            self._blind.clear()
            try:
                return [(yield from steps)]
            except (SchemaChanged, RefusedError) as error:
                yield from self._raise_change(error, map(self.overlay_of, tables))
                raise

        return self._enqueue(statement(), False)

    def _lock_rows(
        self,
        tables: Sequence[tuple[TableSchema, RowLock]],
        rows: Sequence[Sequence[StoredRow]],
        n_wanted: int | None,
    ) -> Steps[tuple[list[int], set[StoredRow]]]:
        available = (at for at, row in enumerate(rows) if self._is_available(tables, row))
        chosen, held = list(islice(available, n_wanted and min(n_wanted, len(rows)))), set[StoredRow]()
        for number, (schema, lock) in enumerate(tables):
            overlay = self.overlay_of(schema)
            if keys := list({key: None for at in chosen for table, key in rows[at] if table == number}):
                locked = yield from overlay.lock_rows(keys, lock.strength)
                held.update((number, key) for key in locked)
                if self._sender.snapshot is not None:
                    yield from self._require_unchanged(overlay, keys, lock.strength)
                overlay.is_used = True
                if len(locked) < len(keys):
                    break  # Locking the later tables before a moved row could cause a deadlock.
        return chosen, held

    def _is_available(self, tables: Sequence[tuple[TableSchema, RowLock]], row: Sequence[StoredRow]) -> bool:
        """Take those locks of a row that must not wait; return False if SKIP LOCKED omits it."""
        locker = self._locker
        assert locker is not None
        mark = locker.mark()
        for number, identity in row:
            schema, lock = tables[number]
            layout = layout_of(self, schema)
            if lock.wait and not locker.try_acquire(
                layout.lock_namer(layout.identity)(identity), lock.strength
            ):
                if lock.wait == "nowait":
                    raise LockNotAvailableError(f'could not obtain lock on row in relation "{schema.name}"')
                locker.revert(mark)
                return False
        return True

    def _require_unchanged(self, overlay: Overlay, keys: list[Values], strength: LockStrength) -> Steps[None]:
        """Raise `ConflictError` if locked rows have changed since the snapshot, as PostgreSQL does."""
        layout, seed = overlay.layout, self._sender.seed()
        predicate = layout.key_predicate(keys, seed) if layout.key_indices else layout.among_rows(keys, seed)
        request = layout.read(*predicate)
        (outcome,) = yield from ReadSet.run_unrecorded(self._sender, [request])
        before = {layout.identity_of(row): row for row in physical_rows(outcome)}
        now = {layout.identity_of(row): row for row in (yield from self._rounds.read(request))}
        if before.keys() != now.keys() or (
            strength is not LockStrength.KEY_SHARE
            and not are_same([*before.values()], [*map(now.get, before)])
        ):
            raise ConflictError("a locked row has changed since the transaction's snapshot; run it again")

    def _check_schema(self, request: Request) -> None:
        """Raise `SchemaChanged` if the snapshot has another version of a request's table."""
        snapshot, schema = self._sender.snapshot, request.schema
        assert schema is not None
        if snapshot is not None and snapshot.schemas.get(schema.name, schema) != schema:
            raise SchemaChanged

    def refreshed_catalog(self) -> Steps[Catalog]:
        """Like `catalog`, after asking the cluster."""
        yield (refreshed := self.backend.refresh_catalog())
        catalog: Catalog = refreshed.result()
        return catalog if self._sender.snapshot is None else self.catalog()

    def _read_together(self, requests: Sequence[Request], is_recorded: bool) -> Steps[list[Any]]:
        self._blind.clear()
        reads: list[tuple[Overlay, Request]] = []
        try:
            for each in requests:
                self._check_schema(each)
            reads += [(self._overlay(each), each) for each in requests]
            outcomes = yield from self._read(reads, is_recorded)
        except (SchemaChanged, RefusedError) as error:
            yield from self._raise_change(error, [overlay for overlay, _ in reads])
            raise
        return [outcomes]

    def _raise_change(self, error: Exception, overlays: Iterable[Overlay]) -> Steps[None]:
        """Raise the error of a statement on several tables, if a schema change has caused its refusal."""
        catalog = yield from self.refreshed_catalog()
        changed = [x for x in overlays if catalog.get(x.layout.schema.name) != x.layout.schema]
        if changed or not isinstance(error, RefusedError):
            used = [each.layout.schema for each in changed if self._is_invalidated(each, catalog)]
            raise (_schema_conflict(used, catalog) if used else TableChangedError()) from None

    def _read(self, reads: list[tuple[Overlay, Request]], is_recorded: bool) -> Steps[list[Any]]:
        is_recorded &= not (self.mode.is_read_only and self._sender.snapshot)
        overlays = [overlay for overlay, _ in reads if is_recorded]
        try:
            outcomes = yield from Overlay.read_together(self._sender, reads, is_recorded=is_recorded)
        except ReadFailedError:
            for each in overlays:
                each.is_used = True
            raise
        for each in overlays:
            each.is_used = True
        return outcomes

    def savepoint(self, verb: str, name: str) -> Callable[[], None]:
        """Validate a ``savepoint``, ``release`` or ``rollback to``, and return the function that queues it.

        The caller runs it once all earlier statements have been sent to this dispatcher.
        """
        self.check_usable()
        with self.lock:
            action = self._savepoints.submit(verb, name)

        def steps() -> Steps[list[Any]]:
            yield from ()
            if verb == "rollback to":
                self._blind.clear()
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
                    self._fatal = self._fatal or RefusedError(_TOO_LATE)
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

    def _prefetch(self, parts: list[list[Request]]) -> Overlay:
        """Return the table's overlay, with the statement's lookups started."""
        overlay = self._overlay(parts[0][0])
        overlay.prefetch(parts[0] if len(parts) == 1 else list(chain.from_iterable(parts)))
        return overlay

    def _is_invalidated(self, overlay: Overlay, catalog: Catalog) -> bool:
        """Return whether the transaction's work on a table cannot continue under a catalog."""
        old = overlay.layout.schema
        if not (overlay.is_used or overlay.log) or (new := catalog.get(old.name)) == old:
            return False
        # Concurrent statements could have reads of the old version in flight.
        can_carry_over = self.mode.locks and self.mode.is_read_committed and self._home.party is not None
        return not (can_carry_over and is_equivalent(old, new))

    def _overlay(self, request: Request) -> Overlay:
        assert request.schema is not None
        return self.overlay_of(request.schema)

    def overlay_of(self, schema: TableSchema) -> Overlay:
        """Return a table as the transaction sees it."""
        overlay = self._overlays.get(schema.name)
        if overlay is None or (overlay.layout.schema is not schema and overlay.layout.schema != schema):
            # A statement that waits after its first writes has yet to set `is_used`.
            if overlay is not None and (overlay.is_used or overlay.log):
                if not self._is_invalidated(overlay, {schema.name: schema}):
                    self._blind.clear()
                    carry_over(overlay, layout_of(self, schema))
                    return overlay
                self._fatal = _schema_conflict([overlay.layout.schema], {schema.name: schema})
                raise self._fatal
            layout, locker = layout_of(self, schema), self._locker
            if locker is not None and schema.primary_key and self.mode.is_read_committed:
                overlay = LockingOverlay(layout, self._sender, locker, self._rounds)
            elif locker is not None and self.mode.is_read_committed:
                overlay = KeylessLockingOverlay(layout, self._sender, locker, self.trails)
            else:
                kind = KeyedOverlay if schema.primary_key else KeylessOverlay
                overlay = kind(layout, ReadSet(self._sender), locker)
            self._overlays[schema.name] = overlay
        return overlay

    def _execute(
        self,
        overlay: Overlay | None,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
        inputs: Sequence[Any],
        is_recorded: bool,
    ) -> Steps[list[Any]]:
        """Execute a statement on one table; `overlay` is set if its lookups have been started."""
        schema = parts[0][0].schema
        assert schema is not None
        try:
            if overlay is not None and self._overlays.get(schema.name) is not overlay:
                raise SchemaChanged
            if parts[0][0].shape.columns and not schema.primary_key:
                yield from self._confirm(schema)
            return (yield from self._run(overlay, parts, sources, is_recorded))
        except (SchemaChanged, RefusedError) as error:
            catalog = yield from self.refreshed_catalog()
            if isinstance(error, RefusedError) and catalog.get(schema.name) == schema:
                raise
            overlay = overlay or self._overlays.get(schema.name)
            if overlay and self._is_invalidated(overlay, catalog):
                raise _schema_conflict([overlay.layout.schema], catalog) from None
        while self._locker and parts[0][0].shape.kind is not Kind.READ and self._sender.snapshot is None:
            if (current := catalog.get(schema.name)) is None or not current.locked_by:
                break
            yield from self.table_locks.await_writable(current)
            catalog = self.catalog()
        # The statement was planned for another version of the table than the transaction sees.
        rebound = [source.rebind(each, catalog) for source, each in zip(sources, inputs, strict=True)]
        parts = [writes_of(request) for request, _ in rebound]
        outcomes = yield from self._run(None, parts, sources, is_recorded)
        return [Resent(x, finish) if finish else x for x, (_, finish) in zip(outcomes, rebound, strict=True)]

    def _confirm(self, schema: TableSchema) -> Steps[None]:
        """Raise `SchemaChanged` if the first statement on a table is outdated, although it reads no row."""
        overlay = self._overlays.get(schema.name)
        if self._sender.snapshot is None and not (overlay and overlay.is_used):
            layout = layout_of(self, schema)
            if self._locker is not None:
                after, nothing = self._locker.read_after(schema.id), layout.nothing
                if self._rounds.read_now(nothing.shape, nothing.parameters, after) is None:
                    yield from self._rounds.look_up(Lookup.of(layout, (0,), (0,)), (), after)
            else:
                yield from ReadSet.run_unrecorded(self._sender, [layout.nothing])

    def _run(
        self,
        overlay: Overlay | None,
        parts: list[list[Request]],
        sources: Sequence[Rebindable],
        is_recorded: bool,
    ) -> Steps[list[Any]]:
        if self._locker is not None and parts[0][0].shape.kind is not Kind.READ:
            yield from self._await_table(parts[0][0].schema)
        if overlay is None:
            self._check_schema(parts[0][0])
            if not is_recorded or (self.mode.is_read_only and self._sender.snapshot):
                self._blind.clear()
                return (yield from self._overlay(parts[0][0]).read_unrecorded(self._sender, parts))
            if _has_identities(parts):
                return (yield from self._run_generating(parts, sources))
            overlay = self._prefetch(parts)
        if parts[0][0].arbiters is not None:
            steps = self._run_arbitrated(overlay, parts, sources)
        else:
            steps = self._run_statement(overlay, parts, sources)
        return (yield from self._blind.watch(overlay, parts, steps) if self.mode.is_read_committed else steps)

    def _await_table(
        self, schema: TableSchema | None, mode: LockMode = LockMode.ROW_EXCLUSIVE
    ) -> Steps[None]:
        """Lock a table for a statement; raise `SchemaChanged` if the previous holder has changed it."""
        if schema is None or self._locker is None:
            return
        has_waited = yield from self._locker.lock_table(schema.id, mode)
        if schema.locked_by:
            yield from self.table_locks.await_writable(schema)
        if (has_waited or schema.locked_by) and self.catalog().get(schema.name) != schema:
            raise SchemaChanged

    def lock_table(self, name: str, mode: LockMode) -> Steps[None]:
        """Lock a table that a constraint involves. The caller looks up its definition afterwards."""
        while self._locker is not None:
            with suppress(SchemaChanged):
                return (yield from self._await_table(self.catalog().get(name), mode))

    def _run_generating(self, parts: list[list[Request]], sources: Sequence[Rebindable]) -> Steps[list[Any]]:
        """Run a statement with identity columns. Its own keys move no counter until the commit."""
        home, writes = self._home, list(chain.from_iterable(parts))
        generation = Generation(
            self.backend, home.current_values, writes, self._overlay(writes[0]).supplied_keys
        )
        if generation.is_needed and home.backend is not home.unordered.backend:
            yield home.order.barrier()  # The session's undecided writes may supply keys.
        self._generation_in_progress = generation
        try:
            writes = yield from generation.steps()
            complete = iter(writes)
            parts = [[next(complete) for _ in each] for each in parts]
            overlay = self._prefetch(parts)
            n_logged = len(overlay.log)
            outcomes = yield from self._run(overlay, parts, sources, True)
        except Exception:
            yield from generation.settle()
            raise
        if generation.has_keys and (keys := logged_keys(writes, overlay.log[n_logged:])):
            overlay.add_supplied_keys(keys)
            # The application may have seen the generated values, so even a rollback does not return them.
            generation.settle(keys)
        generation.settle()
        return outcomes

    def _run_arbitrated(
        self, overlay: Overlay, parts: list[list[Request]], sources: Sequence[Rebindable]
    ) -> Steps[list[Any]]:
        """Run an ON CONFLICT statement, whose reads can disagree after a race.

        That is a conflict, rather than a violation or an update without effect, which no commit would expose.
        """
        try:
            outcomes = yield from self._run_statement(overlay, parts, sources)
        except RowsRejectedError:
            if self._sender.snapshot is None:
                yield from self._validate(overlay)
            raise
        if parts[0][0].shape.kind is Kind.UPDATE and not overlay.log and self._sender.snapshot is None:
            yield from self._validate(overlay)
        return outcomes

    def _validate(self, overlay: Overlay) -> Steps[None]:
        if isinstance(overlay, LockingOverlay):
            yield from overlay.validate_probes()
        else:
            yield from validate_read_only(self._sender, [overlay])

    def _run_statement(
        self, overlay: Overlay, parts: list[list[Request]], sources: Sequence[Rebindable]
    ) -> Steps[list[Any]]:
        outcomes: list[Any] = []
        try:
            if parts[0][0].shape.kind is Kind.READ:
                for (request,) in parts:
                    outcomes.append((yield from overlay.read(request)))
            else:
                counts = iter((yield from self._write(overlay, parts, sources)))
                position = overlay.reads.position
                outcomes = [WriteOutcome(position, tuple([next(counts) for _ in steps])) for steps in parts]
        except _RECOVERABLE:
            overlay.is_used = True
            raise
        overlay.is_used = True
        return outcomes

    def _write(
        self, overlay: Overlay, parts: list[list[Request]], sources: Sequence[Rebindable]
    ) -> Steps[list[Count]]:
        """Return the steps that execute writes under the rules of their table."""
        schema, writes = overlay.layout.schema, list(chain.from_iterable(parts))
        skips_duplicates = getattr(sources[0], "skips_duplicates", False)
        require_writable(schema)
        write: Write = overlay.write
        if parts[0][0].arbiters is not None or (schema.has_rules and any(map(depends_on_rows, writes))):
            write = partial(write_resolving, overlay, self.backend)
        if not schema.is_constrained:
            return write(writes, skips_duplicates)
        return self.enforcement.write(
            overlay,
            write,
            statements_of(parts, sources),
            skips_duplicates=skips_duplicates,
            checks_skipped_rows=getattr(sources[0], "checks_skipped_rows", True),
        )

    @property
    def enforcement(self) -> Enforcement:
        """The transaction's constraints."""
        if self._enforcement is None:
            self._enforcement = Enforcement(self)
            self._savepoints.deferral = self._enforcement.deferred
        return self._enforcement

    def run_in_order(self, steps: Steps[list[Any]]) -> StatementFlight:
        """Queue a statement that writes nothing."""
        self.check_usable()
        return self._enqueue(steps, False)

    def write_steps(
        self, parts: list[list[Request]], sources: Sequence[Rebindable], *, has_keys: bool
    ) -> Steps[list[WriteOutcome]]:
        """Execute the writes of requests on one table, for a caller that has this transaction to itself.

        Unlike `send`, this raises `SchemaChanged` instead of rebinding. Unless it `has_keys`, the values
        in its identity columns have been generated.
        """
        self.has_written = True
        if self._locker is not None and len(parts) == len(parts[0]) == 1:
            outcome = yield from self._on_row(parts[0][0], is_alone=True, has_keys=has_keys)
            if type(outcome) is not Request:
                return [outcome]
            parts = [[outcome]]
        steps = self._run(None, parts, sources, True)
        return (yield from steps if self._locker is None else self._locking(self._locker, steps))

    def truncate(self, tables: Sequence[TableSchema]) -> StatementFlight:
        """Queue one statement that empties tables, which must include all that reference one of them.

        No foreign key can then be violated, so none is checked. It may fail with `TableChangedError`.
        """
        self.check_usable()
        self.check_writable()
        self.has_written = True
        return self._enqueue(self._truncate(tables), True)

    def _truncate(self, tables: Sequence[TableSchema]) -> Steps[list[Any]]:
        self._blind.clear()
        marks: dict[Overlay, Mark] = {}
        try:
            for schema in tables:
                delete = layout_of(self, schema).delete(None, ())
                self._check_schema(delete)
                require_writable(schema)
                yield from self._await_table(schema) if self._locker else ()
                overlay = self.overlay_of(schema)
                marks[overlay] = overlay.mark()
                yield from overlay.truncate(delete)
        except Exception as error:
            for overlay, mark in marks.items():
                overlay.revert(mark)
            if isinstance(error, SchemaChanged | RefusedError):
                yield from self._raise_change(error, marks)
            raise
        for overlay in marks:
            overlay.is_used = True
        return [None]

    def advance(self) -> Waitable | None:
        """Run queued statements until one must wait; return what it waits for."""
        with self.lock:
            while self._queue:
                if self._awaited is not None and not self._awaited.done():
                    return self._awaited
                statement, self._awaited = self._queue[0], None
                try:
                    if self._fatal is not None:
                        raise self._fatal
                    self._awaited = next(statement.steps)
                    continue
                except StopIteration as stop:
                    statement.outcomes = stop.value
                except _RECOVERABLE as error:
                    statement.error = error
                    self._failed.append(statement)
                except Exception as error:  # noqa: BLE001  # The waiter receives it.
                    statement.error = self._fatal = self._translated(error)
                    self._release_locks()
                except BaseException:
                    self._fatal = RefusedError(
                        "a statement of the transaction was interrupted; roll it back", sqlstate="25P02"
                    )
                    raise
                self._queue.popleft()
        return None

    def _translated(self, error: Exception) -> Exception:
        if isinstance(error, ReadCancelledError) and self._fatal is not None:
            return self._fatal
        if isinstance(error, ReadLostError) and (self._needs_snapshot or self._sender.snapshot):
            return SnapshotExpiredError(str(error), in_transaction=True)
        if isinstance(error, ReadLostError):
            return ConflictError(f"a read of the transaction was lost ({error}); run the transaction again")
        if isinstance(error, SchemaChanged) or is_contention(error):
            return _schema_conflict(
                [each.layout.schema for each in self._overlays.values()], self.backend.catalog()
            )
        return error

    def expire(self, error: DeadlineError) -> None:
        """End the waits of a transaction whose deadline has passed; any thread may call this."""
        if not self._is_ended:
            self._fatal = error
            self._sender.cancel()
            self._read_point.close()
            self._release_locks()

    def _release_locks(self) -> None:
        """Release the locks, after withdrawing a commit that would otherwise be sent without them."""
        if self._locker is not None:
            if self._ending is not None:
                self._ending.withdraw()
            self._locker.close()
        if self._table_locks is not None:
            self.released = self.released or _release_tables(self.draft, self._table_locks)

    # Commit and rollback.

    def cancel(self) -> None:
        """Make a commit in progress fail unless it has been sent; any thread may call this."""
        # Unlike `rollback`, this keeps the snapshot, from which the commit may still compute its checks.
        self._sender.stop()
        if self._ending is not None:
            self._ending.withdraw()

    def _drain(self) -> Steps[None]:
        while (awaited := self.advance()) is not None:
            yield awaited
        if self._fatal is not None:
            raise self._fatal

    def commit_steps(self) -> Steps[int | None]:
        """Commit, and return the log position if anything was written."""
        self.check_usable()
        if self._locker is not None:
            self._locker.begin()
        try:
            for handle in self._worker_handles:
                if not handle._is_read:
                    with suppress(ReadCancelledError):
                        yield from handle._steps()
            yield from self._drain()
            for statement in self._failed:
                if statement.error is not None and statement.is_write and not statement.is_seen:
                    raise statement.error
            if self._enforcement is not None:
                yield from self.verify_deferred()
        except _RECOVERABLE:
            yield from self.verify_steps()
            raise
        self._is_ended = True
        return (yield from self._finish(has_writes=True))

    def verify_deferred(self) -> Steps[None]:
        """Verify the constraints that wait for the commit."""
        try:
            yield from self._enforcement.verify_deferred() if self._enforcement else ()
        except (SchemaChanged, RefusedError, ReadLostError, ReadCancelledError) as error:
            raise self._translated(error) from None

    def verify_steps(self) -> Steps[None]:
        """Roll back after an error; raise `ConflictError` if inconsistent reads may have caused it."""
        fatal, is_consistent = self._fatal, self._sender.snapshot is not None
        self.rollback()
        if isinstance(fatal, (ConflictError, SnapshotExpiredError)):
            raise fatal
        if (
            fatal is None
            and self.is_retried
            and not (self._home.is_closed or is_consistent or self.has_schema_changes)
        ):
            yield from self._finish(has_writes=False)

    def _finish(self, *, has_writes: bool) -> Steps[int | None]:
        overlays = list(self._overlays.values())
        ending = self._ending = Ending(self._sender, overlays, self._blind)
        locker, is_read_committed = self._locker, self.mode.is_read_committed
        if has_writes and locker is not None and self._rounds.trails.active:
            for overlay in overlays:
                self.trails.report(overlay.layout.schema.id, overlay.moves)
        # Other clients learn of locked rows only through a commit.
        must_send = has_writes and locker is not None and bool(locker.rows)
        may_share = is_read_committed and (must_send or (has_writes and any(x.log for x in overlays)))
        try:
            if has_writes and self.draft is not None and self.draft.is_used:
                yield from locker.await_lenders() if locker else ()
                return (yield from self.draft.commit_steps(ending, locker.listed() if locker else ()))
            if may_share and locker is not None and (steps := ending.in_round(self._rounds, locker)):
                return (yield from steps)
            if locker is not None and locker.lenders:
                yield from locker.await_lenders()
            writes = [request for each in overlays for request in each.writes()] if has_writes else []
            if not (writes or must_send):
                if is_read_committed or self._read_point.is_found:
                    return None
                if (yield from validate_read_only(self._sender, overlays)):
                    return None
            return (yield from ending.alone(writes))
        except (SchemaChanged, RefusedError) as error:
            ending.is_sent = False
            yield (refreshed := self.backend.refresh_catalog())
            catalog, used = refreshed.result(), [each.layout.schema for each in self._overlays.values()]
            is_same = not (self.has_schema_changes and is_contention(error)) and all(
                catalog.get(each.name) == each for each in used
            )
            raise (
                error if is_same and isinstance(error, RefusedError) else _schema_conflict(used, catalog)
            ) from None
        except (ReadLostError, ReadCancelledError) as error:
            raise self._translated(error) from None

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
            self._fatal = self._fatal or RefusedError("the transaction was rolled back")
        if not self._home.is_forked:
            self._sender.close()
            if self._ending is not None:
                self._ending.abandon()
            if self._locker is not None:
                self._locker.close()
            if self._table_locks is not None:
                self._release_locks()
            self._read_point.close()
            for handle in self._worker_handles:
                handle.cancel()
            # It is still unsettled if the caller has stopped waiting.
            if self._generation_in_progress is not None:
                self._generation_in_progress.settle()


def _release_tables(draft: Draft | None, locks: TableLocks) -> Future[Any] | None:
    """Discard a draft, and then release the table locks, so that their waiters find the tables unlocked."""
    request = None if draft is None else draft.close()
    locks.close() if request is None else request.add_done_callback(locks.close)
    return request


def _identity(table: TableSchema) -> object:
    return table.columns, table.constraint_names


def _no_steps() -> Steps[list[Any]]:
    yield from ()
    return [None]


def _has_identities(parts: list[list[Request]]) -> bool:
    schema = parts[0][0].schema
    return schema is not None and schema.has_rules and any(map(identities_of, chain.from_iterable(parts)))


def _schema_conflict(used: Iterable[TableSchema], catalog: Catalog) -> ConflictError:
    """Return the error of a transaction that has used an outdated version of a table."""
    problem = "a table that the transaction uses was locked, altered or dropped"
    for old in used:
        new = catalog.get(old.name)
        if new is None or structs.replace(new, version=old.version, locked_by=old.locked_by) != old:
            problem = f"table {old.name!r}, which the transaction uses, was altered or dropped"
            break
        if new != old:  # A lock creates a version even if its statement fails.
            problem = (
                f"table {old.name!r}, which the transaction uses, was locked by a schema change or a bulk "
                "load, or a view of it was changed"
            )
    return ConflictError(f"{problem}; run the transaction again")
