"""Lock the rows of a query that has a clause such as FOR UPDATE."""

from collections.abc import Callable, Sequence
from itertools import groupby
from operator import itemgetter
from typing import Any

from crescando.client.execution.local_rows import outcome_of, physical_rows
from crescando.client.futures.waiting import Steps
from crescando.client.locks.locker import Locker
from crescando.client.locks.statements.table_locks import LockMode
from crescando.client.transactions.buffer.layout import Name, Values, layout_of
from crescando.client.transactions.buffer.locking_overlay import LockingOverlay
from crescando.client.transactions.buffer.overlay import Overlay, are_same
from crescando.client.transactions.buffer.reads import ReadSet
from crescando.client.transactions.commit.certification import for_current_version
from crescando.client.transactions.workspace import Workspace
from crescando.errors import ConflictError, LockNotAvailableError, RefusedError
from crescando.roles.protocol.requests import ReadOutcome, Request, SchemaChanged
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength, RowLock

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


def lock_first_now(
    work: Workspace,
    request: Request,
    keys_of: Callable[[ReadOutcome], Sequence[Values]],
    lock: RowLock,
    n_wanted: int,
    written: TableSchema | None,
) -> list[int] | None:
    """Run a limited read on the only replica, and lock its first rows; return their indexes in `keys_of`.

    Return None if that needs a wait, or further rows; the caller then releases the locks. `written` is the
    table of the write whose subquery this is, which must be locked before the read.
    """
    locker, schema, limit = work.locker, request.schema, request.shape.limit
    assert locker is not None
    assert schema is not None
    # With these, a lock that is refused need not have a holder.
    if locker.is_central(schema.shared_id) or locker.table.implicit or locker.table.queues.gates:
        return None
    for table, mode in ((written, LockMode.ROW_EXCLUSIVE), (schema, LockMode.LOCKED_ROWS)):
        if table is not None and (table.locked_by or not locker.try_lock_table(table.id, mode)):
            return None
    overlay = work.overlay_of(schema)
    assert isinstance(overlay, LockingOverlay)
    if overlay.log or limit is None or (rows := overlay.read_now(request.shape, request.parameters)) is None:
        return None
    position, name_of = overlay.reads.position, overlay.layout.lock_namer(schema.declared_key)
    keys, chosen = keys_of(outcome_of(request.shape, rows, position)), list[int]()
    for at, key in enumerate(keys):
        if len(chosen) == n_wanted:
            break
        if locker.try_acquire(name_of(key), lock.strength):
            chosen.append(at)
        elif lock.wait != "skip locked":
            return None
    if len(chosen) < n_wanted and len(keys) >= request.parameters[limit.index]:
        return None
    # If the replica has executed nothing since the read, the locked rows are still its result.
    if overlay.lock_now([keys[at] for at in chosen], lock.strength) is None:
        return None
    if overlay.reads.position != position:
        return None
    work.blind.clear()
    overlay.is_used = True
    return chosen


def lock_rows(
    work: Workspace,
    tables: Sequence[tuple[TableSchema, RowLock]],
    rows: Sequence[Sequence[StoredRow]],
    n_wanted: int | None,
    is_ordered: bool,
) -> Steps[tuple[list[int], set[StoredRow]]]:
    """Lock the first `n_wanted` available rows; return their indexes and the stored rows now locked."""
    chosen, held = (yield from _available(work, tables, rows, n_wanted)), set[StoredRow]()
    if is_ordered:
        parts = [part for at in chosen for part in rows[at]]
        if not (yield from _lock_in_order(work, tables, parts)):
            return chosen, held
    for number, (schema, lock) in enumerate(tables):
        overlay, strength = work.overlay_of(schema), lock.strength
        if keys := list({key: None for at in chosen for table, key in rows[at] if table == number}):
            is_done = type(overlay) is LockingOverlay and (yield from overlay.lock_unfetched(keys, strength))
            locked = keys if is_done else (yield from overlay.lock_rows(keys, strength))
            held.update((number, key) for key in locked)
            if work.sender.snapshot is not None:
                yield from _require_unchanged(work, overlay, keys, strength)
            overlay.is_used = True
            if len(locked) < len(keys):
                break  # Locking the later tables before a moved row could cause a deadlock.
    return chosen, held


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
    for number, group in groupby(rows, itemgetter(0)):
        (schema, lock), identities, at = tables[number], [identity for _, identity in group], 0
        names = list(map(namers[number], identities))
        while (at := at + len((yield from locker.attempt(names[at:], lock.strength)))) < len(names):
            locked = yield from work.overlay_of(schema).lock_rows([identities[at]], lock.strength)
            if not (locked or schema.declared_key):
                return False
            at += 1
    return True


def _available(
    work: Workspace,
    tables: Sequence[tuple[TableSchema, RowLock]],
    rows: Sequence[Sequence[StoredRow]],
    n_wanted: int | None,
) -> Steps[list[int]]:
    """Take the locks that must not wait; return the first `n_wanted` rows that SKIP LOCKED does not omit."""
    locker, n_wanted = work.locker, len(rows) if n_wanted is None else min(n_wanted, len(rows))
    assert locker is not None
    layouts = {at: layout_of(work.home, schema) for at, (schema, lock) in enumerate(tables) if lock.wait}
    namers = {number: each.lock_namer(each.identity) for number, each in layouts.items()}
    if not (namers and n_wanted):
        return list(range(n_wanted))
    parts = [[(number, namers[number](key)) for number, key in row if number in namers] for row in rows]
    if len(namers) == 1 and all(parts):  # One request to the manager suffices.
        ((schema, lock),), names = (tables[each] for each in namers), [name for ((_, name),) in parts]
        skips = lock.wait != "nowait"
        taken = yield from locker.attempt(names, lock.strength, skips=skips, n_wanted=n_wanted, is_final=True)
        if len(taken) < n_wanted and not skips:
            raise not_available(schema)
        return taken
    chosen: list[int] = []
    for at, row in enumerate(parts):
        if len(chosen) == n_wanted:
            break
        if (yield from _is_available(locker, tables, row)):
            chosen.append(at)
    return chosen


def _is_available(
    locker: Locker, tables: Sequence[tuple[TableSchema, RowLock]], row: Sequence[tuple[int, Name]]
) -> Steps[bool]:
    mark = locker.mark()
    for number, name in row:
        schema, lock = tables[number]
        if not (yield from locker.attempt([name], lock.strength, is_final=lock.wait == "nowait")):
            if lock.wait == "nowait":
                raise not_available(schema)
            locker.revert(mark)
            return False
    return True


def not_available(table: TableSchema) -> LockNotAvailableError:
    """Return the error of NOWAIT."""
    return LockNotAvailableError(f'could not obtain lock on row in relation "{table.name}"')


def _require_unchanged(
    work: Workspace, overlay: Overlay, keys: list[Values], strength: LockStrength
) -> Steps[None]:
    """Raise `ConflictError` if locked rows have changed since the snapshot, as PostgreSQL does."""
    layout, seed = overlay.layout, work.sender.seed()
    predicate = layout.key_predicate(keys, seed) if layout.key_indices else layout.among_rows(keys, seed)
    request = layout.read(*predicate)
    (outcome,) = yield from ReadSet.run_unrecorded(work.sender, [request])
    before = {layout.identity_of(row): row for row in physical_rows(outcome)}
    now = {layout.identity_of(row): row for row in (yield from _current_rows(work, request))}
    if before.keys() != now.keys() or (
        strength is not LockStrength.KEY_SHARE and not are_same([*before.values()], [*map(now.get, before)])
    ):
        raise ConflictError("a locked row has changed since the transaction's snapshot; run it again")


def _current_rows(work: Workspace, read: Request) -> Steps[list[Values]]:
    """Read outside the snapshot, where other sessions' fences may have given the table a later version."""
    while True:
        try:
            return (yield from work.rounds.read(read))
        except SchemaChanged:
            if (current := (yield from for_current_version(work.sender, read))) is read:
                raise
            read = current
