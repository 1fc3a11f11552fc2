"""Run one statement as a merge: fence its tables, stage its changes, verify the keys, and commit.

The fences keep everything that the statement reads of its tables unchanged, so the commit has the effect
that the statement would have at its log position. They are table locks, so storage refuses the commit if one
has been lost. Nothing is visible before the commit, and the end of the client removes all that it has staged.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from copy import deepcopy
from functools import cached_property, partial
from typing import Any, NamedTuple, TypeVar

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, Key, Unique
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.validation import Rows as StoredRows
from crescando.client.bulk.pin import Pinned
from crescando.client.execution.claims import Claims, keys_by_id, may_have_applied
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.locks import DdlWaits, Locked, ddl_waits, interruptibly
from crescando.client.execution.preparation import Preparation, can_fork
from crescando.client.futures.waiting import Steps
from crescando.client.futures.workers import outside_pool
from crescando.client.integrity.key_changes import Hashes, counts_after, positions_in, share_only_a_hash
from crescando.client.integrity.violations import dangling, duplicate, orphaned
from crescando.engine.statement.functions import Cause
from crescando.engine.statement.row_errors import rows_rejected
from crescando.engine.statement.row_keys import with_row_key
from crescando.errors import (
    OUTDATED,
    ConflictError,
    DeadlockError,
    InvariantError,
    LockNotAvailableError,
    ReadCancelledError,
    RefusedError,
    TableChangedError,
)
from crescando.memory.guard import ClientGuard
from crescando.protocol.requests import SchemaChanged
from crescando.schema import TableSchema
from crescando.transactions.atomic.guarded import guarded_write
from crescando.transactions.commit.certification import position_of
from crescando.transactions.locks.table_locks import LockMode, TableLocks
from crescando.transactions.merging.cascades import run_actions
from crescando.transactions.merging.changes import TableChanges
from crescando.transactions.merging.effects import Effects, Footprint, Link
from crescando.transactions.merging.errors import BusyTableError, UnmergeableError
from crescando.transactions.merging.staging import StagingArea
from crescando.transactions.versions import has_same_definition

T = TypeVar("T")

PATIENCE_S = 1.0
"""How long a statement that has another way waits for the transactions that write its tables."""


class MergedStatement(NamedTuple):
    """A statement on a `table`. It reads all of its `sources`, which must not change until its commit.

    Unless it `has_alternative`, it never gives up its wait for other transactions.
    """

    table: TableSchema
    effects: Effects
    sources: Collection[TableSchema] = ()
    has_alternative: bool = True


class LargeChange(SchemaChange):
    """The deadline and the waits of a merged statement. `check` raises if it has been cancelled."""

    validates_existing_rows = False

    def __init__(
        self, session: Dispatcher, table: TableSchema, timeout_s: float, check: Callable[[], None]
    ) -> None:
        super().__init__(session, timeout_s, f"the write to table {table.name!r}")
        self.session, self.check = session, check
        self.is_serializable = not session.locking.is_default
        """Whether the other tables that the statement reads must stay unchanged until its commit."""

    def before_reading(self, tables: Iterable[TableSchema], *, may_give_up: bool) -> None:
        """Let queries through `dispatcher` see the caller's own writes to some tables."""

    @contextmanager
    def fencing(self, footprint: Footprint, *, may_give_up: bool) -> Iterator[Locked]:
        """Fence the tables of a merge for a ``with`` block, which receives them as it must use them."""
        catalog, fences = footprint.catalog, footprint.fences()
        with ExitStack() as stack:
            with without_transactions(self, [catalog[name] for name in fences], may_give_up=may_give_up):
                tables = [replace(catalog[x], pending=(), fence=y) for x, y in fences.items()]
                fenced = stack.enter_context(self.locking(tables))
            yield fenced

    def before_commit(self, changes: TableChanges, seed: int) -> None:
        """Let a transaction keep the changed rows locked. `seed` is that of their hashes."""

    def defers(self, table: TableSchema, key: ForeignKey | Unique, *, is_gained: bool = True) -> bool:
        """Return whether a transaction verifies a key later. Values are gained, or lost by its parent."""
        return False

    def wait(self, steps: Steps[T]) -> T:
        """See `SchemaChange.wait`."""
        if not self._is_submitted:
            self.check()
        return super().wait(steps)

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Let a cancellation or the deadline end the waits for locks in a ``with`` block."""
        with ddl_waits(DdlWaits(lambda: self.check() if self.left_s else None)), outside_pool():
            yield

    def guard(self, area: StagingArea) -> ClientGuard:
        """Return the guard of a query whose rows will be staged in an area."""
        return ClientGuard(partial(self.keep_alive, area))

    def keep_alive(self, area: StagingArea) -> None:
        """Raise if the statement has been cancelled or is overdue. Call this while waiting for a page."""
        self.check()
        if self.left_s:
            area.keep_alive()

    def require_support(self, tables: Collection[TableSchema]) -> None:
        """Raise `UnmergeableError` unless every storage process stores some tables, and can merge rows."""
        if not self.wait(can_fork(self.backend, [each.id for each in tables])):
            raise UnmergeableError


class Merge:
    """One attempt, whose tables are fenced. `target` receives the statement's own changes."""

    def __init__(
        self, change: LargeChange, footprint: Footprint, fenced: Catalog, area: StagingArea, pins: ExitStack
    ) -> None:
        self.change, self._footprint, self._fenced, self._pins = change, footprint, fenced, pins
        self._seed = int.from_bytes(change.dispatcher.nonce()[:7])
        self._changes = {x: TableChanges(footprint, fenced[x], area, self._seed) for x in footprint.effects}
        self.target = self._changes[footprint.target]
        self.supplied: Collection[int] = ()
        """The ids of the identity columns in which the statement has supplied values."""
        self.check = partial(change.keep_alive, area)
        area.require_on_all_processes([each.staged for each in self._changes.values()])

    @cached_property
    def _pinned(self) -> Pinned:
        pinned = self._pins.enter_context(self.change.pin(self._fenced))
        pinned.ticket = replace(pinned.ticket, tables=tuple(map(with_row_key, pinned.ticket.tables)))
        return pinned

    def stored(self, name: str) -> StoredRows:
        """Return the rows of a fenced table, with any row key."""
        table = with_row_key(self._fenced[name])
        return StoredRows(self.change, self._pinned, table, table)

    def complete(self) -> None:
        """Run the referential actions, and raise `ConstraintError` if the result violates a key."""
        run_actions(self._footprint.referenced, self._changes, self.stored, self._seed)
        for each in self._changes.values():
            each.staged.publish()
        for name, unique in self._footprint.uniques:
            if not self.change.defers(self._fenced[name], unique):
                self._verify_unique(self._changes[name], unique)
        for link in self._footprint.referenced:
            self._verify_referenced(link)
        for link in self._footprint.referencing:
            if not self.change.defers(self._fenced[link.table], link.key):
                self._verify_referencing(link)

    def _counts(self, name: str, key: Key, wanted: Hashes) -> Any:
        """Return in how many rows of a table each of some values of a key would occur."""
        if not len(wanted):
            return np.zeros(0, np.int32)
        changes = self._changes[name].keys[key] if name in self._changes else None
        return counts_after(self.stored(name).hashes(key, self._seed, 0, 1), changes, wanted)

    def _values(self, name: str, key: Key, hashed: np.uint64) -> list[list[Any]]:
        """Return the values of a key that have some hash, in a table's stored rows and in its staged ones."""
        found = [*self.stored(name).keys_with(key, self._seed, hashed)]
        if name in self._changes and self._changes[name].keys[key].gained:
            staged = self._changes[name].staged.schema
            with self.change.pin([staged.name]) as pinned:
                rows = StoredRows(self.change, pinned, staged, self._fenced[name])
                found += rows.keys_with(key, self._seed, hashed)
        return found

    def _verify_unique(self, changes: TableChanges, unique: Unique) -> None:
        table, gained = changes.table, changes.keys[unique.key].gained.distinct()
        for hashed in gained[self._counts(table.name, unique.key, gained) > 1][:1]:
            values = self._values(table.name, unique.key, hashed)
            if share_only_a_hash(table, unique, values):
                raise RefusedError(OUTDATED)
            error = duplicate(table, unique, values[0])
            if table.is_constrained:
                raise error
            rejected = rows_rejected(table, None, 0, 1, error.key, Cause.DUPLICATE_KEY.message)
            rejected.applied = "no"
            raise rejected

    def _verify_referencing(self, link: Link) -> None:
        table, key = link
        gained = self._changes[table].keys[key.columns].gained.distinct()
        for hashed in gained[self._counts(key.table, key.references, gained) < 1][:1]:
            raise dangling(self._fenced[table], key, self._values(table, key.columns, hashed)[0])

    def _verify_referenced(self, link: Link) -> None:
        table, key = link
        parent, lost = self._changes[key.table].keys[key.references], []
        for bag, action in ((parent.deleted, key.on_delete), (parent.updated, key.on_update)):
            hashes = bag.distinct()
            if action in ("no action", "set default"):  # Another row may have received the value.
                if len(hashes) and self.change.defers(self._fenced[table], key, is_gained=False):
                    continue
                lost.append(hashes[positions_in(parent.gained.ascending(), hashes) < 0])
            elif action == "restrict":
                lost.append(hashes)
        wanted = np.sort(np.concatenate([np.zeros(0, np.uint64), *lost]))
        for hashed in wanted[self._counts(table, key.columns, wanted) > 0][:1]:
            raise orphaned(self._fenced[table], key, self._values(table, key.columns, hashed)[0])

    def commit(self) -> int:
        """Have storage prepare the staged rows, apply them, and return the log position."""
        change, target = self.change, self.target
        self._pins.close()  # It would keep the replaced arrays.
        staged = [each for each in self._changes.values() if each.staged.n_rows] or [target]
        writes = [each.request() for each in staged]
        for each in staged:
            change.before_commit(each, self._seed)
        supplied = {key: value for key, value in target.identity_keys.items() if key in self.supplied}
        claims = Claims(change.backend, keys_by_id(target.table, supplied), change.session.current_values)
        with ExitStack() as stack:
            for write in writes:
                preparation = stack.enter_context(closing(Preparation(change.dispatcher)))
                change.wait(preparation.steps([write], write, None, change.check))
            is_sent = False
            try:
                change.wait(claims.take_steps())
                change.check()
                is_sent = True
                sent = change.submit(guarded_write((), writes))
                position = position_of(sent)
            except Exception as error:
                with suppress(Exception):
                    change.wait(_all(claims.settle(is_stored=is_sent and may_have_applied(error))))
                if isinstance(error, SchemaChanged | ConflictError):  # It has lost a lock, or met a load.
                    raise RefusedError(OUTDATED) from None
                raise
            change.wait(_all(claims.settle(is_stored=True)))
        n_written, n_staged = (
            sum(x.affected for x in sent.result().counts),
            sum(x.staged.n_rows for x in staged),
        )
        if n_written != n_staged:
            raise InvariantError(f"the merge at position {position} wrote {n_written:,} of {n_staged:,} rows")
        return position


def _all(promises: Collection[Any]) -> Steps[None]:
    yield from promises


def run_merge(change: LargeChange, statement: MergedStatement, stage: Callable[[Merge], T]) -> tuple[int, T]:
    """Run a statement whose changes `stage` supplies; return the commit's position and the result of `stage`.

    `stage` is called again if an attempt loses its locks. Raises `UnmergeableError`, or `TableChangedError`
    if a table has been altered since the statement was planned.
    """
    results: list[tuple[int, T]] = []

    def attempt(catalog: Catalog) -> None:
        footprint = _footprint(catalog, statement)
        change.require_support([catalog[name] for name in footprint.effects])
        with ExitStack() as stack:
            area = stack.enter_context(closing(StagingArea(change)))
            fenced = stack.enter_context(change.fencing(footprint, may_give_up=statement.has_alternative))
            merge = Merge(change, footprint, fenced, area, stack.enter_context(ExitStack()))
            result = stage(merge)
            merge.complete()
            results.append((merge.commit(), result))

    with change.waiting():
        try:
            change.run(attempt)
        except SchemaChanged:  # A client that is taken for dead also loses what it staged before the fences.
            raise TableChangedError from None
    return results[0]


def _footprint(catalog: Mapping[str, TableSchema], statement: MergedStatement) -> Footprint:
    for each in (statement.table, *statement.sources):
        current = catalog.get(each.name)
        if current is None or not has_same_definition(each, current):
            raise TableChangedError
    sources = {each.name for each in statement.sources if not each.followed}
    return Footprint(catalog, statement.table.name, deepcopy(statement.effects), sources)


@contextmanager
def without_transactions(
    change: LargeChange, tables: Iterable[TableSchema], *, may_give_up: bool
) -> Iterator[None]:
    """Wait for the transactions that have locked rows of some tables, and keep later ones waiting."""
    if not change.session.locking.is_default:
        yield
        return
    with closing(TableLocks(change.session, None)) as locks:
        is_waiting = True

        def give_up() -> None:
            if is_waiting:
                locks.cancel()

        if may_give_up:
            change.backend.call_later(PATIENCE_S, give_up)
        try:
            for table in tables:
                steps = locks.acquire(table, LockMode.SHARE_ROW_EXCLUSIVE)
                interruptibly(steps, lambda: change.check() if change.left_s else None, change.backend.flush)
        except (DeadlockError, LockNotAvailableError, ReadCancelledError):
            change.check()
            if may_give_up:
                raise BusyTableError from None
            raise
        is_waiting = False
        yield
