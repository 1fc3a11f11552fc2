"""Lock the rows of a query that has a clause such as FOR UPDATE."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import islice
from typing import Any

from crescando.client.execution.local_rows import physical_rows
from crescando.client.futures.waiting import Steps
from crescando.errors import (
    ConflictError,
    LockNotAvailableError,
    RefusedError,
)
from crescando.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength, RowLock
from crescando.transactions.layout import Values, layout_of
from crescando.transactions.locking_overlay import LockingOverlay
from crescando.transactions.overlay import Overlay, are_same
from crescando.transactions.reads import ReadSet
from crescando.transactions.table_locks import LockMode
from crescando.transactions.workspace import Workspace

StoredRow = tuple[int, Values]
"""The index of one of a query's tables, and the identity of a row there."""


def read_locked(work: Workspace, request: Request, strength: LockStrength) -> Steps[list[Any]]:
    """Lock and read the one row that a request names."""
    work.blind.clear()
    request = work.redirected(request)
    overlay = work.overlay_for(request)
    assert isinstance(overlay, LockingOverlay)
    try:
        yield from work.await_table(request.schema, LockMode.LOCKED_ROWS)
        outcome = yield from overlay.read_locked(request, strength)
    except (SchemaChanged, RefusedError) as error:
        yield from work.raise_change(error, [overlay])
        raise
    overlay.is_used = True
    return [outcome]


def lock_rows(
    work: Workspace,
    tables: Sequence[tuple[TableSchema, RowLock]],
    rows: Sequence[Sequence[StoredRow]],
    n_wanted: int | None,
    is_ordered: bool,
) -> Steps[tuple[list[int], set[StoredRow]]]:
    """Lock the first `n_wanted` available rows; return their indexes and the stored rows now locked."""
    yield from _examine(work, tables, rows)
    available = (at for at, row in enumerate(rows) if _is_available(work, tables, row))
    chosen, held = list(islice(available, n_wanted and min(n_wanted, len(rows)))), set[StoredRow]()
    if is_ordered:
        parts = [part for at in chosen for part in rows[at]]
        if not (yield from _lock_in_order(work, tables, parts)):
            return chosen, held
    for number, (schema, lock) in enumerate(tables):
        overlay = work.overlay_of(schema)
        if keys := list({key: None for at in chosen for table, key in rows[at] if table == number}):
            locked = yield from overlay.lock_rows(keys, lock.strength)
            held.update((number, key) for key in locked)
            if work.sender.snapshot is not None:
                yield from _require_unchanged(work, overlay, keys, lock.strength)
            overlay.is_used = True
            if len(locked) < len(keys):
                break  # Locking the later tables before a moved row could cause a deadlock.
    return chosen, held


def _examine(
    work: Workspace, tables: Sequence[tuple[TableSchema, RowLock]], rows: Sequence[Sequence[StoredRow]]
) -> Steps[None]:
    assert work.locker is not None
    for number, (schema, _) in enumerate(tables) if work.rounds.locks.implicit else ():
        layout, keys = layout_of(work.home, schema), (key for row in rows for at, key in row if at == number)
        yield from work.locker.examine(layout.lock_names(layout.identity, keys))


def _lock_in_order(
    work: Workspace, tables: Sequence[tuple[TableSchema, RowLock]], rows: Sequence[StoredRow]
) -> Steps[bool]:
    """Hold only the earlier rows while waiting for one. Applications sort their rows to avoid deadlocks.

    Return False at a row without a key that has changed, since its new version precedes the later rows.
    """
    locker = work.locker
    assert locker is not None
    layouts = [layout_of(work.home, schema) for schema, _ in tables]
    namers = [each.lock_namer(each.identity) for each in layouts]
    for number, identity in rows:
        schema, lock = tables[number]
        if not locker.try_acquire(namers[number](identity), lock.strength):
            locked = yield from work.overlay_of(schema).lock_rows([identity], lock.strength)
            if not (locked or schema.declared_key):
                return False
    return True


def _is_available(
    work: Workspace, tables: Sequence[tuple[TableSchema, RowLock]], row: Sequence[StoredRow]
) -> bool:
    """Take those locks of a row that must not wait; return False if SKIP LOCKED omits it."""
    locker = work.locker
    assert locker is not None
    mark = locker.mark()
    for number, identity in row:
        schema, lock = tables[number]
        layout = layout_of(work.home, schema)
        if lock.wait and not locker.try_acquire(layout.lock_namer(layout.identity)(identity), lock.strength):
            if lock.wait == "nowait":
                raise LockNotAvailableError(f'could not obtain lock on row in relation "{schema.name}"')
            locker.revert(mark)
            return False
    return True


def _require_unchanged(
    work: Workspace, overlay: Overlay, keys: list[Values], strength: LockStrength
) -> Steps[None]:
    """Raise `ConflictError` if locked rows have changed since the snapshot, as PostgreSQL does."""
    layout, seed = overlay.layout, work.sender.seed()
    predicate = layout.key_predicate(keys, seed) if layout.key_indices else layout.among_rows(keys, seed)
    request = layout.read(*predicate)
    (outcome,) = yield from ReadSet.run_unrecorded(work.sender, [request])
    before = {layout.identity_of(row): row for row in physical_rows(outcome)}
    now = {layout.identity_of(row): row for row in (yield from work.rounds.read(request))}
    if before.keys() != now.keys() or (
        strength is not LockStrength.KEY_SHARE and not are_same([*before.values()], [*map(now.get, before)])
    ):
        raise ConflictError("a locked row has changed since the transaction's snapshot; run it again")
