"""Surround one large statement of a transaction, so that merges and loads run on its forks."""

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Protocol

from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, Unique
from crescando.client.alteration.validation import Rows, dangling_values, verify
from crescando.client.bulk.load_plan import LoadPlan
from crescando.client.execution.claims import may_have_applied
from crescando.client.execution.dispatcher import Catalog
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Steps, wait
from crescando.client.futures.workers import WorkerPool
from crescando.client.locks.catalog import Locked
from crescando.client.locks.deadlocks import with_statement
from crescando.client.locks.statements.claims import RowClaim
from crescando.client.locks.statements.fences import NOTHING, everything, fence_for, fenced_rows
from crescando.client.locks.statements.load_locks import LoadLocks
from crescando.client.locks.statements.selections import KeyTest, selection_by_predicate
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer.deferral import ALL_ROWS
from crescando.client.transactions.buffer.layout import Values
from crescando.client.transactions.drafts.backend import DraftDispatcher, PrivateBackend
from crescando.client.transactions.flights import TOO_LATE, without_frames
from crescando.client.transactions.forks.owner import Owner
from crescando.client.transactions.forks.tables import ForkedTables
from crescando.client.transactions.merging.effects import Footprint
from crescando.client.transactions.merging.merge import LargeChange
from crescando.client.transactions.versions import has_same_definition
from crescando.common.threads import Future
from crescando.compute.guard import unguarded
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_errors import rows_rejected
from crescando.errors import (
    OUTDATED,
    ConflictError,
    ConstraintError,
    CrescandoError,
    LoadConflictError,
    ReadCancelledError,
    RefusedError,
    RowsRejectedError,
    TableChangedError,
)
from crescando.locking.modes import LockMode
from crescando.roles.protocol.requests import Request
from crescando.schema import Fence, TableSchema
from crescando.sql.clock import carried

Check = Callable[[], None]


class ForkingOwner(Owner, Protocol):
    """An `Owner` that provides its forks."""

    def use_forks(self) -> ForkedTables:
        """Return them for a large statement."""


class ForkedChange(LargeChange):
    """A `LargeChange` whose tables are those of a transaction. It is also their `PrivateTables`."""

    def __init__(
        self, work: ForkingOwner, table: TableSchema, timeout_s: float, check: Check, *, takes_turn: bool
    ) -> None:
        self._work, self.forks = work, work.use_forks()
        self.forks.takes_turn, self.locks = takes_turn, self.forks.locks
        self._target, self._has_rows = table.name, False
        self._loaded: TableSchema | None = None
        """The table of a load, without its deferred constraints."""
        self._deferred: list[tuple[str, ForeignKey | Unique, bool]] = []
        self._latest: tuple[object, object, object, Catalog] = None, None, None, {}
        backend = PrivateBackend(work.home.unordered.backend, self.forks.draft, self._catalog)
        super().__init__(
            DraftDispatcher(work.home, self, backend), table, timeout_s, check, takes_turn=takes_turn
        )
        self.is_serializable = self.retains_selection = not work.mode.is_read_committed

    def _catalog(self) -> Catalog:
        """Return the private catalog with the hidden tables, among which are those of staged rows."""
        draft = self.forks.draft
        sources = self._work.home.backend.catalog.tables, draft.catalog.current(), self._loaded
        if any(old is not new for old, new in zip(self._latest, sources, strict=False)):
            hidden = {x: y for x, y in sources[0].items() if y.is_hidden and y.id not in draft.catalog.stored}
            loaded = {} if self._loaded is None else {self._loaded.name: self._loaded}
            self._latest = *sources, {**sources[1], **hidden, **loaded}
        return self._latest[3]

    def require_support(self, tables: Collection[TableSchema]) -> None:
        """See `LargeChange.require_support`."""
        if unknown := [each for each in tables if each.stable_id not in self.forks.supported]:
            self.forks.draft.require_created(unknown)
            super().require_support(unknown)
            self.forks.supported.update(each.stable_id for each in unknown)

    def forked(self, tables: Collection[TableSchema]) -> list[TableSchema]:
        """Return forks of tables that the statement can write."""
        self.require_support(tables)
        self.forks.fork([each.name for each in tables])
        forks = [self.forks.table(each.name) for each in tables]
        if not all(map(has_same_definition, tables, forks)):
            raise TableChangedError
        return forks

    def lock_rows(self, write: Request) -> None:
        """Wait for the transactions that have locked rows of an update or delete, and stop later ones."""
        assert write.schema is not None
        self.block(self.locks.acquire([RowClaim.of_write(self.session, write)]))
        assigned = [each.column for each in write.shape.assignments]
        fences = {write.schema.name: self._reserve(write.schema, assigned, fenced_rows(write))}
        if self.is_serializable:
            selection = replace(write, shape=replace(write.shape, assignments=()))  # The rest is reserved.
            fence = fence_for(selection, admits_inserts=False)
            self.forks.retain_selection(write.schema.name, fence, selection_by_predicate(write))
        self.forks.protect(fences, is_lasting=False)

    def _reserve(self, fork: TableSchema, assigned: Iterable[int], rows: tuple[bytes, bytes] | None) -> Fence:
        """Have other writers ask before they change rows that may stay equal, and return that fence.

        It has all columns if none is `assigned`, or if the transaction depends on what it has read of them.
        """
        columns = () if self.is_serializable else tuple(assigned)
        fence = Fence(columns or everything(fork).columns, admits_inserts=True, rows=rows, is_lasting=True)
        self.forks.reserve(fork, fence)
        return fence

    def before_reading(self, tables: Iterable[TableSchema]) -> None:
        """See `LargeChange.before_reading`."""
        self.forks.leave_snapshot()
        self.forks.draft.require_created(read := list(tables))
        if written := [each for each in read if self.forks.is_written(each.name)]:
            self.forked(written)
        for each in (each for each in read if each.followed and self.is_serializable):
            overlay = self._work.overlay_of(each)  # No fence stops a follower.
            self.wait(overlay.reads.record_table(overlay.layout))
            overlay.is_used = True

    @contextmanager
    def locking_tables(self, footprint: Footprint) -> Iterator[None]:
        """See `LargeChange.locking_tables`. The transaction keeps them, and forks those that it writes."""
        forks, names = self.forks, footprint.fences()
        for table in map(forks.table, names):  # Before its own fences make its plan outdated.
            if table.locked_by and table.shared_id not in forks.draft.catalog.stored:
                forks.await_holder(table)
        forks.leave_snapshot()
        for name in names:
            mode = LockMode.ROW_EXCLUSIVE if name in footprint.effects else LockMode.LOCKED_ROWS
            if not has_same_definition(footprint.catalog[name], forks.hold(name, mode)):
                raise RefusedError(OUTDATED)
        self.forked([footprint.catalog[x] for x in names if x in footprint.effects or forks.is_written(x)])
        yield

    @contextmanager
    def fencing(self, footprint: Footprint) -> Iterator[Locked]:
        """See `LargeChange.fencing`."""
        forks, fences, self._has_rows = self.forks, footprint.fences(), False
        for name, effects in footprint.effects.items():
            table, fence = forks.table(name), fences[name]
            assigned = sorted(table.column(each).id for each in effects.assigned)
            fences[name] = replace(fence, columns=tuple(sorted({*fence.columns, *assigned})))
            if effects.assigned or effects.deletes or self.is_serializable:
                removes = effects.deletes or footprint.moves_rows(name)
                self._reserve(table, () if removes else assigned, effects.rows)
        forks.protect(fences, is_lasting=False)
        yield {name: forks.table(name) for name in fences}
        if not self._has_rows:  # It is about to wait for transactions that must be able to commit.
            forks.narrow()

    def on_claimed(self, footprint: Footprint, keys: KeyTest | None) -> None:
        """See `LargeChange.on_claimed`."""
        self._has_rows = True
        if self.is_serializable:
            self.forks.retain(footprint.source_fences())
            self.forks.retain_selection(footprint.target, footprint.selection_fence(), keys)

    @contextmanager
    def loading(self, table: TableSchema) -> Iterator[tuple[TableSchema, LoadLocks]]:
        """Yield the fork and the row locks for a load through `dispatcher`."""
        for name in sorted({each.table for each in table.enforced if isinstance(each, ForeignKey)}):
            # Even a deferred key needs its parent at the commit, when the two could no longer take turns.
            while (parent := self._catalog().get(name)) and parent.fence and parent.fence.is_lasting:
                self.forks.await_holder(parent)
        (fork,) = self.forked([table])
        self.forks.takes_turn = True  # It now consumes its rows.
        keys = [each for each in fork.established if isinstance(each, ForeignKey | Unique)]
        if deferred := [each for each in keys if self.defers(fork, each)]:
            kept = tuple(each for each in fork.constraints if each not in deferred)
            references = tuple(x for x in fork.referenced_by if x.table != fork.name or x.key not in deferred)
            fork = self._loaded = replace(fork, constraints=kept, referenced_by=references)
        try:
            with closing(LoadLocks(self.dispatcher, self.check, self.locks, self._before_load)) as locks:
                yield fork, locks
        except LoadConflictError as error:
            raise _duplicate_key(table, error) from None

    def _before_load(self, load: LoadPlan) -> None:
        if load.write == "upsert" or (load.rule == "keep" and self.is_serializable):
            self.forks.protect({load.table.name: self._reserve(load.table, (), None)}, is_lasting=False)

    # `PrivateTables`.

    def lock(self, tables: Iterable[TableSchema]) -> Locked:
        """Fence tables for the validation of a load."""
        forks, fences = self.forks, {each.name: each.fence or everything(each) for each in tables}
        with self.waiting():
            for name in sorted(fences):
                forks.hold(name, LockMode.LOCKED_ROWS)
            forks.fork(filter(forks.is_written, fences))
            forks.protect(fences, is_lasting=False)
        forks.draft.require_created(map(forks.table, fences))
        return {name: self._catalog()[name] for name in fences}

    def require_stored(self, name: str) -> None:
        """Do nothing: fenced tables have no buffered writes."""

    def is_empty(self, table: TableSchema) -> bool:
        """See `PrivateTables.is_empty`."""
        return False

    # Deferred constraints.

    def defers(self, table: TableSchema, key: ForeignKey | Unique, *, is_gained: bool = True) -> bool:
        """See `LargeChange.defers`. The commit verifies all rows, so that needs a key that they satisfied."""
        if isinstance(key, ForeignKey) and not key.is_valid:
            return False
        if is_deferred := self._work.enforcement.is_deferred(table, key):
            self._deferred.append((table.name, key, is_gained))
        return is_deferred

    def verify_all_rows(self, name: str, key: ForeignKey | Unique) -> None:
        """Raise `ConstraintError` unless a table satisfies a deferred key."""
        names = {name, key.table} & self._catalog().keys() if isinstance(key, ForeignKey) else {name}
        # Other sessions keep the key satisfied in the forks too, so the fences only exclude further forks.
        held = self.lock(replace(self.forks.table(x), fence=NOTHING) for x in names)
        with self.pin(held) as pinned:
            rows = {x: Rows(self, pinned, each, each) for x, each in held.items()}
            verify(rows[name], key, rows.get(key.table) if isinstance(key, ForeignKey) else None)

    def dangling_values(self, name: str, key: ForeignKey) -> list[Values] | None:
        """Return the values that violate a deferred key in storage, or None if there are too many to list.

        This needs no fence. A transaction that has forked one of the two tables since the large write has
        had to buffer its own changes of the key, and its commit compares them with this one's fork.
        """
        tables = [self.forks.table(name), self.forks.table(key.table)]
        self.forks.draft.require_created(tables)
        with self.pin(each.name for each in tables) as pinned:
            child, parent = (Rows(self, pinned, each, each) for each in tables)
            return dangling_values(child, key, parent, write_paths.BUSY_ROWS)

    # The end.

    def mark_sent(self) -> None:
        """Raise if the statement has been cancelled. Afterwards, a cancellation needs a rollback."""
        self.forks.is_writing = True
        self.check()

    def submit(self, request: Request, on_sent: Callable[[], None] | None = None) -> Pending:
        """See `SchemaChange.submit`."""
        self.mark_sent()
        sent = super().submit(request, on_sent)
        self.forks.is_writing = self._is_submitted = may_have_applied(sent.exception())
        return sent

    def end(self, error: BaseException | None) -> None:
        """Complete the statement, which has failed with `error` unless that is None."""
        work = self._work
        if isinstance(error, ConflictError):
            work.abort(without_frames(error))
        elif error is not None and self.forks.is_writing and may_have_applied(error):
            _require_rollback(work)
        for name, key, is_gained in self._deferred if error is None else ():
            work.enforcement.deferred.add(name, key, {ALL_ROWS: is_gained})
        target = self.forks.draft.catalog.current().get(self._target)
        if error is None and target is not None and target.origin >= 0:
            self.locks.keep(target, is_serializable=self.is_serializable)
        try:
            self.forks.end_statement()
            if work.needs_snapshot and not self.forks.draft.is_closed:
                wait(
                    work.take_snapshot(),
                    work.home.timeout_s,
                    what="the transaction",
                    flush=self.backend.flush,
                )
        except BaseException as failure:
            is_conflict = isinstance(failure, ConflictError)
            work.abort(
                ConflictError(str(failure) if is_conflict else f"{failure}; run the transaction again")
            )
            raise
        finally:
            self.dispatcher.draft = None  # Without the cycle, an abandoned transaction ends at once.
            del self._work


def _duplicate_key(table: TableSchema, conflict: LoadConflictError) -> RowsRejectedError:
    """Return the error that a buffered write raises in place of a load's."""
    key = conflict.keys[0] if conflict.keys else ()
    if table.is_constrained:
        return ConstraintError(
            "unique", table.name, table.key_name, table.declared_key, key, "already exists"
        )
    error = rows_rejected(table, None, 0, conflict.n_conflicts, key, Cause.DUPLICATE_KEY.message)
    error.applied = "no"
    return error


def _require_rollback(work: ForkingOwner) -> None:
    """Refuse statements after a write of unknown outcome. It has not changed the fork of any savepoint."""
    forks = work.use_forks()
    was_writing, forks.is_writing = forks.is_writing, False  # Both the worker and its caller report it.
    if was_writing and work.fatal is None:
        work.overdue = work.fatal = RefusedError(TOO_LATE)


@contextmanager
def forked_change(
    work: ForkingOwner, table: TableSchema, timeout_s: float, check: Check, *, takes_turn: bool
) -> Iterator[ForkedChange]:
    """Run a statement in a ``with`` block. The caller keeps the transaction's other statements waiting."""

    def check_all() -> None:
        check()
        work.sender.check_running()
        change.forks.draft.check_open()

    change = ForkedChange(work, table, timeout_s, check_all, takes_turn=takes_turn)
    change.forks.is_writing = False
    try:
        with change.waiting():
            yield change
    except BaseException as error:
        with suppress(CrescandoError):
            unguarded(change.end, error)
        raise
    else:
        unguarded(change.end, None)
    finally:
        change.check = check


def in_worker[T](
    work: ForkingOwner, table: TableSchema, action: Callable[[ForkedChange], T], *, takes_turn: bool
) -> Steps[T]:
    """Run a statement for steps, which must not block. Later statements wait even if it is cancelled."""
    done, is_cancelled = Future[T](), False

    def check() -> None:
        if is_cancelled:
            raise ReadCancelledError("the statement was cancelled and had no effect")

    def run() -> T:
        with forked_change(work, table, TIMEOUT_S_MAX - 1, check, takes_turn=takes_turn) as change:
            return action(change)

    forks = work.use_forks()
    forks.is_writing = False
    try:
        work.busy = done
        WorkerPool(1, "crescando-fork", is_daemon=True).submit(done, carried(with_statement(run)))
        yield done
    except BaseException:
        is_cancelled = True
        done.cancel()
        if forks.is_writing:
            _require_rollback(work)
        raise
    work.busy = None
    return done.result()
