"""The state of one transaction: its view of each table, its locks, and the schema versions it depends on."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import TYPE_CHECKING

from msgspec import structs

from crescando.client.execution.backend import Backend
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.violations import still_pending
from crescando.errors import (
    LOCKED,
    ConflictError,
    ReadCancelledError,
    ReadLostError,
    RefusedError,
    SnapshotExpiredError,
    StatementError,
    TableChangedError,
    is_contention,
)
from crescando.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema
from crescando.transactions.blind_updates import BlindUpdates
from crescando.transactions.ending import Ending
from crescando.transactions.enforcement import Enforcement
from crescando.transactions.keyless_locking import KeylessLockingOverlay
from crescando.transactions.layout import layout_of
from crescando.transactions.locking_overlay import LockingOverlay
from crescando.transactions.locks import Locker
from crescando.transactions.lookups import Lookup
from crescando.transactions.mode import Mode
from crescando.transactions.overlay import KeyedOverlay, KeylessOverlay, Overlay
from crescando.transactions.read_point import ReadPoint
from crescando.transactions.reads import ReadSet
from crescando.transactions.rounds import Rounds
from crescando.transactions.sender import Sender
from crescando.transactions.table_locks import LockMode, TableLocks
from crescando.transactions.versions import carry_over, is_equivalent

if TYPE_CHECKING:
    from crescando.transactions.drafts.draft import Draft


class Workspace:
    """The state that the statements, savepoints and commit of a transaction share.

    It has no reference to the transaction's dispatcher, so an abandoned one releases its locks at once.
    `home` is the session's dispatcher.
    """

    locker: Locker | None = None
    rounds: Rounds
    """Set together with `locker`."""
    draft: Draft | None = None
    ending: Ending | None = None
    used_table_locks: TableLocks | None = None
    """None until `table_locks` is first used."""
    used_enforcement: Enforcement | None = None
    """None until `enforcement` is first used."""

    def __init__(self, home: Dispatcher, backend: Backend, mode: Mode) -> None:
        self.home, self.backend = home, backend
        self.mode, self.needs_snapshot = mode, mode.reads_snapshot
        self.sender = Sender(home)
        self.overlays: dict[str, Overlay] = {}
        self.read_point = ReadPoint(self.sender, self.overlays.values())
        self.blind = BlindUpdates()
        self.n_writing = 0
        """The nesting depth of the writes that depend on the current reads."""
        self.fatal: Exception | None = None
        """The error that has aborted the transaction; every later statement raises it."""
        if mode.locks:
            self.rounds = Rounds.of(home)
            self.locker = Locker(self.rounds.locks, home.locking, home.party)

    @property
    def table_locks(self) -> TableLocks:
        """The transaction's table locks."""
        if self.used_table_locks is None:
            self.used_table_locks = TableLocks(self.home, self.locker)
        return self.used_table_locks

    @property
    def enforcement(self) -> Enforcement:
        """The transaction's constraints."""
        if self.used_enforcement is None:
            self.used_enforcement = Enforcement(self)
        return self.used_enforcement

    def catalog(self) -> Catalog:
        """Return the tables that statements are planned for: as the snapshot has them, if there is one."""
        current, snapshot = self.backend.catalog(), self.sender.snapshot
        if snapshot is None or snapshot.schemas == current:
            return current
        return {**current, **snapshot.schemas}

    def refreshed_catalog(self) -> Steps[Catalog]:
        """Like `catalog`, after asking the cluster."""
        yield (refreshed := self.backend.refresh_catalog())
        catalog: Catalog = refreshed.result()
        return catalog if self.sender.snapshot is None else self.catalog()

    def overlay_of(self, schema: TableSchema) -> Overlay:
        """Return a table as the transaction sees it."""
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
        while self.locker is not None:
            with suppress(SchemaChanged):
                return (yield from self.await_table(self.catalog().get(name), mode))

    def await_table(self, schema: TableSchema | None, mode: LockMode = LockMode.ROW_EXCLUSIVE) -> Steps[None]:
        """Lock a table for a statement; raise `SchemaChanged` if the previous holder has changed it."""
        if schema is None or self.locker is None:
            return
        has_waited = yield from self.locker.lock_table(schema.id, mode)
        if self.rounds.locks.loads:
            has_waited |= yield from self.locker.await_load(schema.id)
        # Later statements could need what a fence protects, and the commit must not find their rows changed.
        if is_locked := schema.blocks_writes or schema.fence is not None:
            yield from self.table_locks.await_writable(schema)
        if (has_waited or is_locked) and self.catalog().get(schema.name) != schema:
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
                if isinstance(each, LockingOverlay) and each.has_locked_rows:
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
        # Concurrent statements could have reads of the old version in flight.
        can_carry_over = self.mode.locks and self.mode.is_read_committed and self.home.party is not None
        return not (can_carry_over and is_equivalent(old, new))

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
        if not is_kept and self.used_enforcement is not None and self.used_enforcement.has_pending(old.name):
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
            return schema_conflict(used, self.backend.catalog())
        if isinstance(error, ConflictError):  # Storage gives one reason for all locks.
            for each in used:
                if each.fence and f"{LOCKED}: {each.name!r}" in str(error):
                    return ConflictError(
                        f"table {each.name!r} is locked by a large write; run the transaction again"
                    )
        return error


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
        if new != old:  # A lock creates a version even if its statement fails.
            problem = (
                f"table {old.name!r}, which the transaction uses, was locked by a large write, a bulk load "
                "or a schema change, or a view of it was changed"
            )
    return ConflictError(f"{problem}; run the transaction again")
