"""The state of one transaction: its view of each table, its locks, and the schema versions it depends on."""

import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from msgspec import structs

from crescando.catalog.constraints import ForeignKey, Unique
from crescando.client.execution.backend import Backend
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.futures.promise import Promise, Waitable
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.violations import still_pending
from crescando.client.locks.locker import Locker
from crescando.client.locks.statements.table_locks import LockMode, TableLocks
from crescando.client.transactions.buffer.anticipation import Anticipation
from crescando.client.transactions.buffer.blind_updates import BlindUpdates
from crescando.client.transactions.buffer.enforcement import Enforcement
from crescando.client.transactions.buffer.keyless_locking import KeylessLockingOverlay
from crescando.client.transactions.buffer.layout import Values, layout_of
from crescando.client.transactions.buffer.locking_overlay import LockingOverlay
from crescando.client.transactions.buffer.lookups import Lookup
from crescando.client.transactions.buffer.overlay import KeyedOverlay, KeylessOverlay, Overlay
from crescando.client.transactions.buffer.read_point import ReadPoint
from crescando.client.transactions.buffer.reads import ReadSet
from crescando.client.transactions.commit.ending import Ending
from crescando.client.transactions.commit.passage import passage_for
from crescando.client.transactions.commit.rounds import Rounds
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.client.transactions.mode import Mode
from crescando.client.transactions.sender import Sender
from crescando.client.transactions.versions import carry_over, is_equivalent
from crescando.common.threads import Future
from crescando.errors import (
    ConflictError,
    ReadCancelledError,
    ReadLostError,
    RefusedError,
    SnapshotExpiredError,
    StatementError,
    TableChangedError,
    is_contention,
)
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.client.transactions.drafts.draft import Draft
    from crescando.client.transactions.forks.statement import ForkedChange
    from crescando.client.transactions.forks.tables import ForkedTables


class Workspace:
    """The state that the statements, savepoints and commit of a transaction share.

    It has only a weak reference to the `transaction`, so an abandoned one releases its locks at once.
    `home` is the session's dispatcher.
    """

    locker: Locker | None = None
    rounds: Rounds
    """Set together with `locker`."""
    anticipation: Anticipation | None = None
    """Also set, unless the store runs in this process and so needs no round trips."""
    draft: Draft | None = None
    forks: ForkedTables | None = None
    may_fork = True
    """False for the transaction of a single write, whose caller chooses its path."""
    busy: Waitable | None = None
    """Completes at the end of a large statement, for which all others wait."""
    overdue: Exception | None = None
    """The `fatal` error, if a rollback to any savepoint recovers from it."""
    released: Future[Any] | None = None
    """The request with which the store discards the draft."""
    ending: Ending | None = None
    used_table_locks: TableLocks | None = None
    """None until `table_locks` is first used."""
    used_enforcement: Enforcement | None = None
    """None until `enforcement` is first used."""

    def __init__(self, transaction: Dispatcher, home: Dispatcher, mode: Mode) -> None:
        self.home, self.backend, self._transaction = home, transaction.backend, weakref.ref(transaction)
        self.mode, self.needs_snapshot = mode, mode.reads_snapshot
        self.sender = Sender(home)
        self.overlays: dict[str, Overlay] = {}
        self.read_point = ReadPoint(self.sender, self.overlays.values())
        self.blind = BlindUpdates()
        self.setting_undo: list[Callable[[], None]] = []
        """Restores the settings that the transaction has changed, the latest last."""
        self.timeouts: dict[str, float | None] = {}
        """The timeouts that it has SET, in seconds and by name. None stands for the session's value."""
        self.n_writing = 0
        """The nesting depth of the writes that depend on the current reads."""
        self.fatal: Exception | None = None
        """The error that has aborted the transaction; every later statement raises it."""
        if mode.locks:
            self.rounds = Rounds.of(home)
            self.locker = Locker(self.rounds.locks, home.locking, home.party)
            self.locker.belong_to(self)
            if not home.has_replica:
                self.anticipation = Anticipation(self.locker)

    @property
    def table_locks(self) -> TableLocks:
        """The transaction's table locks."""
        if self.used_table_locks is None:
            self.used_table_locks = TableLocks(self.home, self.locker)
            self.used_table_locks.belong_to(self)
        return self.used_table_locks

    @property
    def enforcement(self) -> Enforcement:
        """The transaction's constraints."""
        if self.used_enforcement is None:
            self.used_enforcement = Enforcement(self)
        return self.used_enforcement

    @property
    def is_busy(self) -> bool:
        """Whether a large statement is running."""
        busy = self.busy
        return busy is not None and not busy.done()

    @property
    def is_overdue(self) -> bool:
        """Whether only an `overdue` write stops it."""
        return self.overdue is not None and self.fatal is self.overdue

    def undo_settings(self, n_kept: int = 0) -> None:
        """Undo all but the first changes of settings."""
        undone, self.setting_undo[n_kept:] = self.setting_undo[n_kept:], []
        for undo in reversed(undone):
            undo()

    def use_draft(self) -> Draft:
        """Return the `draft`, whose catalog the transaction then uses."""
        from crescando.client.transactions.drafts.backend import PrivateBackend
        from crescando.client.transactions.drafts.draft import Draft

        if self.draft is None:
            before_change = partial(Workspace.before_change, weakref.proxy(self))
            self.draft = draft = Draft(self.sender, self.overlays, self.table_locks, before_change)
            self.backend = cast(
                "Backend", PrivateBackend(self.home.unordered.backend, draft, draft.catalog.current)
            )
            if (transaction := self._transaction()) is not None:
                transaction.backend = self.backend
        return self.draft

    def use_forks(self) -> ForkedTables:
        """Return the `forks`, for a large statement."""
        from crescando.client.transactions.forks.tables import ForkedTables

        self.blind.clear()
        self.read_point.close()
        if self.anticipation is not None:
            self.anticipation.withdraw()
        if self.forks is None:
            self.forks = ForkedTables(self, self.use_draft())
        return self.forks

    def redirected(self, request: Request) -> Request:
        """See `ForkedTables.redirected`."""
        return request if self.forks is None else self.forks.redirected(request)

    def staged[T](
        self, table: TableSchema, action: Callable[[ForkedChange], T], *, takes_turn: bool
    ) -> Steps[T]:
        """See `forks.statement.in_worker`. Small transactions do not import that package."""
        from crescando.client.transactions.forks.statement import in_worker

        return in_worker(self, table, action, takes_turn=takes_turn)

    def spill(self, overlays: Sequence[Overlay], *, takes_turn: bool) -> Steps[bool]:
        """Move the writes of some tables to forks; return False if they must stay in the client."""
        tables = [each.layout.schema for each in overlays]
        try:
            yield from self.staged(tables[0], lambda change: change.forked(tables), takes_turn=takes_turn)
        except UnmergeableError:
            for each in overlays:
                each.spill_rows = 2 * each.spill_rows + 1
            return False
        return True

    def verify_all_rows(self, table: str, key: ForeignKey | Unique, *, takes_turn: bool) -> Steps[None]:
        """See `ForkedChange.verify_all_rows`."""
        return self.staged(
            self.catalog()[table], lambda x: x.verify_all_rows(table, key), takes_turn=takes_turn
        )

    def dangling_values(self, table: str, key: ForeignKey) -> Steps[list[Values] | None]:
        """See `ForkedChange.dangling_values`."""
        return self.staged(self.catalog()[table], lambda x: x.dangling_values(table, key), takes_turn=False)

    def take_snapshot(self) -> Steps[None]:
        """Take the first snapshot, or a later one in which all reads so far must have the same results."""
        yield from self.sender.take_snapshot()
        self.needs_snapshot = False
        if self.draft is not None and (snapshot := self.sender.snapshot) is not None:
            catalog = self.draft.catalog
            snapshot.schemas = catalog.over(snapshot.schemas)
            if self.forks is not None:
                own = {
                    x
                    for x, y in catalog.definitions.tables.items()
                    if y and y.origin < 0 and catalog.is_new(x)
                }
                self.sender.private = own.intersection(self.sender.private) | self.draft.deferred_ids
                shared = [each for each in self.overlays.values() if each.layout.schema.id not in own]
                yield from self.draft.rows.validate(shared, is_complete=True)

    def abort(self, error: Exception) -> None:
        """Fail all later statements, and release the locks; any thread may call this."""
        self.fatal, self.overdue = self.fatal or error, None
        self.release_locks()

    def abort_if_open(self, error: Exception) -> None:
        """See `Abortable.abort_if_open`. The transaction of a single write ends by itself."""
        if self.may_fork and self.ending is None:
            self.abort(error)

    def release_locks(self) -> None:
        """Release the locks, after withdrawing a commit that would otherwise be sent without them."""
        if (locker := self.locker) is not None:
            locker.close() if self.ending is None else self.ending.release(locker)
        if (locks := self.used_table_locks) is not None and self.released is None:
            # The waiters for table locks must find the tables unlocked in the catalog too.
            request = self.released = None if self.draft is None else self.draft.close()
            locks.close() if request is None else request.add_done_callback(locks.close)
            if self.forks is not None and (ended := self.forks.fenced_attempt) is not None:
                fulfil = partial(_fulfil, ended)
                fulfil(None) if request is None else request.add_done_callback(fulfil)

    def catalog(self) -> Catalog:
        """Return the tables that statements are planned for: as the snapshot has them, if there is one."""
        current, snapshot = self.backend.catalog.tables, self.sender.snapshot
        if snapshot is None or snapshot.schemas == current:
            return current
        return {**current, **snapshot.schemas}

    def refreshed_catalog(self) -> Steps[Catalog]:
        """Like `catalog`, after asking the cluster."""
        yield (refreshed := self.backend.catalog.refresh())
        catalog: Catalog = refreshed.result()
        return catalog if self.sender.snapshot is None else self.catalog()

    def overlay_of(self, schema: TableSchema) -> Overlay:
        """Return a table as the transaction sees it."""
        if self.forks is not None:
            schema = self.forks.current(schema)
        overlay = self.overlays.get(schema.name)
        if overlay is None or (overlay.layout.schema is not schema and overlay.layout.schema != schema):
            # A statement that waits after its first writes has yet to set `is_used`.
            if overlay is not None and (overlay.is_used or overlay.log):
                if not self.is_invalidated(overlay, {schema.name: schema}):
                    self.blind.clear()
                    carry_over(overlay, layout_of(self.home, schema))
                    return overlay
                self.fatal = schema_conflict([overlay.layout.schema], {schema.name: schema})
                raise self.fatal
            layout, locker = layout_of(self.home, schema), self.locker
            if locker is not None and schema.declared_key and self.mode.is_read_committed:
                overlay = LockingOverlay(layout, self.sender, locker, self.rounds)
                overlay.has_stored_rows = not self._is_empty(schema)
            elif locker is not None and self.mode.is_read_committed:
                overlay = KeylessLockingOverlay(layout, self.sender, locker, self.rounds.trails)
            else:
                kind = KeyedOverlay if schema.declared_key else KeylessOverlay
                overlay = kind(layout, ReadSet(self.sender), locker)
            overlay.has_all_rows = self._is_empty(schema) and not schema.declared_key
            self.overlays[schema.name] = overlay
        return overlay

    def _is_empty(self, schema: TableSchema) -> bool:
        """Return whether the transaction has created a table, and has stored no rows in it."""
        return self.draft is not None and schema.id in self.draft.empty_tables

    def overlay_for(self, request: Request) -> Overlay:
        """Return the overlay of a request's table."""
        assert request.schema is not None
        return self.overlay_of(request.schema)

    def lock_table(self, name: str, mode: LockMode) -> Steps[None]:
        """Lock a table that a constraint involves. The caller looks up its definition afterwards."""
        if self.locker is None:
            return
        with suppress(SchemaChanged):
            return (yield from self.await_table(self.catalog().get(name), mode))
        with self.sender.turn as turn:
            while True:
                turn.take([name])
                with suppress(SchemaChanged):
                    return (yield from self.await_table(self.catalog().get(name), mode))

    def await_table(self, schema: TableSchema | None, mode: LockMode = LockMode.ROW_EXCLUSIVE) -> Steps[None]:
        """Lock a table for a statement; raise `SchemaChanged` if the previous holder has changed it."""
        if schema is None or self.locker is None:
            return
        if self.forks is not None:
            schema = self.forks.current(schema)
        has_waited = yield from self.locker.lock_table(schema.id, mode)
        if self.rounds.locks.queues.gates:
            has_waited |= yield from self.locker.await_load(schema.id)
        # Later statements could need what a fence protects, and the commit must not find their rows changed.
        if is_locked := schema.locked_by is not None and schema.stops_transactions:
            yield from self.table_locks.await_writable(schema)
        elif schema.fence is not None and schema.id not in self.rounds.locks.implicit:
            yield from self.locker.sharers(schema.id)  # The reply shows whether `sees_implicit`.
        if (has_waited or is_locked) and self.catalog().get(schema.name) != schema:
            raise SchemaChanged

    def await_fence(self, writes: Sequence[Request]) -> Steps[None]:
        """Wait if another transaction's fence would stop the commit of some writes to one table.

        Raises `SchemaChanged` after a wait. The rows that a transaction with row locks has written need
        no test here, since they have locks. Only the commit observes `Fence.reserved`.
        """
        table = writes[0].schema
        assert table is not None
        compares = not self.rounds.locks.sees_implicit(table)
        passage = passage_for(self.home, writes, compares=compares, unreserved=[table.id])
        if self.sender.snapshot is None and (passage is None or not (yield from passage.is_open(self.home))):
            yield from self.table_locks.await_writable(table)
            raise SchemaChanged

    def await_validation(self, schema: TableSchema) -> Steps[None]:
        """Wait for pending constraints, and raise `SchemaChanged` if the statement can be repeated."""
        if self.locker is not None:
            yield from self.table_locks.await_writable(schema)
            if self.sender.snapshot is None:
                raise SchemaChanged from None
        raise still_pending(schema.name) from None

    def await_lenders(self, locker: Locker) -> Steps[None]:
        """Wait until the borrowed rows are committed; raise `ConflictError` if they never will be."""
        if not (yield from locker.await_lenders()):
            for each in list(self.overlays.values()):
                if isinstance(each, LockingOverlay):
                    yield from self._validate_rows(each)
        locker.lenders = []

    def _validate_rows(self, overlay: LockingOverlay) -> Steps[None]:
        """Like `validate_rows`, also if loads give the table new versions."""
        while True:
            try:
                return (yield from overlay.validate_rows())
            except SchemaChanged:
                old = overlay.layout.schema
                new = (yield from self.refreshed_catalog()).get(old.name)
                if new is None or new == old or not is_equivalent(old, new):
                    raise
                self.blind.clear()
                carry_over(overlay, layout_of(self.home, new))

    def follow_versions(self) -> bool:
        """Bind the overlays to new versions of their tables; return False unless all are equivalent."""
        if self.sender.snapshot is not None or (self.draft is not None and self.draft.catalog.stored):
            return False
        catalog = self.catalog()
        changed = [x for name, x in self.overlays.items() if catalog.get(name) != x.layout.schema]
        if not all(is_equivalent(x.layout.schema, catalog.get(x.layout.schema.name)) for x in changed):
            return False
        for each in changed:
            self.overlay_of(catalog[each.layout.schema.name])
        return bool(changed)

    def check_schema(self, request: Request) -> None:
        """Raise `SchemaChanged` if the snapshot has another version of a request's table."""
        snapshot, schema = self.sender.snapshot, request.schema
        assert schema is not None
        if snapshot is not None and snapshot.schemas.get(schema.name, schema) != schema:
            raise SchemaChanged

    def confirm(self, schema: TableSchema) -> Steps[None]:
        """Raise `SchemaChanged` if the first statement on a table is outdated, although it reads no row."""
        overlay = self.overlays.get(schema.name)
        if self.sender.snapshot is None and not (overlay and overlay.is_used) and not self._is_empty(schema):
            layout = layout_of(self.home, schema)
            if self.locker is not None:
                after, nothing = self.locker.read_after(schema.id), layout.nothing
                if self.rounds.read_now(nothing.shape, nothing.parameters, after) is None:
                    yield from self.rounds.look_up(Lookup.of(layout, (0,), (0,)), (), after)
            else:
                yield from ReadSet.run_unrecorded(self.sender, [layout.nothing])

    def is_invalidated(self, overlay: Overlay, catalog: Catalog) -> bool:
        """Return whether the transaction's work on a table cannot continue under a catalog."""
        old = overlay.layout.schema
        if not (overlay.is_used or overlay.log) or (new := catalog.get(old.name)) == old:
            return False
        return not is_equivalent(old, new)

    def raise_change(self, error: Exception, overlays: Iterable[Overlay]) -> Steps[None]:
        """Raise the error of a statement on several tables, if a schema change has caused its refusal."""
        catalog = yield from self.refreshed_catalog()
        changed = [x for x in overlays if catalog.get(x.layout.schema.name) != x.layout.schema]
        if changed or not isinstance(error, RefusedError):
            used = [each.layout.schema for each in changed if self.is_invalidated(each, catalog)]
            raise (schema_conflict(used, catalog) if used else TableChangedError()) from None

    def before_change(self, old: TableSchema, new: TableSchema | None) -> None:
        """Refuse, as PostgreSQL does, to change a table whose rows await a deferred constraint."""
        is_kept = (
            new is not None
            and new.id == old.id
            and (new.name != old.name or _identity(new) == _identity(old))
        )
        if not is_kept and self.used_enforcement and self.used_enforcement.deferred.has_pending(old.name):
            raise StatementError(
                f'cannot change table "{old.local_name}" because it has pending trigger events; '
                "run SET CONSTRAINTS ALL IMMEDIATE first",
                sqlstate="55006",
            )

    def translated(self, error: Exception) -> Exception:
        """Return the error that the application receives for an internal one."""
        if isinstance(error, ReadCancelledError) and self.fatal is not None:
            return self.fatal
        if isinstance(error, ReadLostError) and (self.needs_snapshot or self.sender.snapshot):
            return SnapshotExpiredError(str(error), in_transaction=True)
        if isinstance(error, ReadLostError):
            return ConflictError(f"a read of the transaction was lost ({error}); run the transaction again")
        used = [each.layout.schema for each in self.overlays.values()]
        if isinstance(error, SchemaChanged) or is_contention(error):
            return schema_conflict(used, self.backend.catalog.tables)
        return error


def _fulfil(promise: Promise[None], _: object) -> None:
    promise.set_result(None)


def _identity(table: TableSchema) -> object:
    return table.columns, table.constraint_names


def schema_conflict(used: Iterable[TableSchema], catalog: Catalog) -> ConflictError:
    """Return the error of a transaction that has used an outdated version of a table."""
    problem = "a table that the transaction uses was locked, altered or dropped"
    for old in used:
        new = catalog.get(old.name)
        is_fenced = new is not None and (new.fence or old.fence) and is_equivalent(old, new)
        if new is None or not (
            is_fenced or structs.replace(new, version=old.version, locked_by=old.locked_by) == old
        ):
            problem = f"table {old.name!r}, which the transaction uses, was altered or dropped"
            break
        if is_fenced and new != old:
            problem = f"table {old.name!r}, which the transaction uses, was locked by a large write"
        elif new != old:  # A lock creates a version even if its statement fails.
            problem = (
                f"table {old.name!r}, which the transaction uses, was locked by a large write, a bulk load "
                "or a schema change, or a view of it was changed"
            )
    return ConflictError(f"{problem}; run the transaction again")
