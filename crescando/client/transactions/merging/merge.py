"""Run one statement as a merge: fence its tables, stage its changes, verify the keys, and commit.

The fences keep everything that the statement reads of its tables unchanged, so the commit has the effect
that the statement would have at its log position. They are table locks, so storage refuses the commit if one
has been lost. Nothing is visible before the commit, and the end of the client removes all that it has staged.

Only the staged rows show which locks the statement needs. If another transaction holds one, the statement
lifts its fences, waits while it keeps its claims, and stages the rows again as they are then.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, closing, contextmanager, suppress
from copy import deepcopy
from functools import cached_property
from typing import Any, NamedTuple

import numpy as np
from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, Key, Unique
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.validation import Rows as StoredRows
from crescando.client.bulk.pin import Pinned
from crescando.client.execution.claims import Claims, keys_by_id, may_have_applied
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.preparation import Preparation, can_fork
from crescando.client.futures.waiting import Steps, completion_steps
from crescando.client.futures.workers import outside_pool
from crescando.client.integrity.key_changes import Hashes, counts_after, positions_in, share_only_a_hash
from crescando.client.integrity.violations import dangling, duplicate, orphaned
from crescando.client.locks.catalog import (
    DdlWaits,
    Locked,
    await_change,
    ddl_waits,
    interruptibly,
    locked_table,
)
from crescando.client.locks.statements.claims import Claim
from crescando.client.locks.statements.implicit import LargeLocks, StatementLocks
from crescando.client.locks.statements.selections import KeyTest
from crescando.client.locks.statements.table_locks import LockMode, TableLocks
from crescando.client.transactions.atomic.guarded import guarded_write
from crescando.client.transactions.commit.certification import position_of
from crescando.client.transactions.merging.cascades import run_actions
from crescando.client.transactions.merging.changes import TableChanges
from crescando.client.transactions.merging.claims import claims_of
from crescando.client.transactions.merging.effects import Effects, Footprint, Link
from crescando.client.transactions.merging.errors import BusyTableError, UnmergeableError
from crescando.client.transactions.merging.staging import StagingArea
from crescando.client.transactions.versions import has_same_definition
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_errors import rows_rejected
from crescando.compute.statement.row_keys import with_row_key
from crescando.errors import (
    OUTDATED,
    ConflictError,
    InvariantError,
    RefusedError,
    TableChangedError,
)
from crescando.roles.protocol.requests import SchemaChanged
from crescando.schema import TableSchema


class MergedStatement(NamedTuple):
    """A statement on a `table`. It reads all of its `sources`, which must not change until its commit."""

    table: TableSchema
    effects: Effects
    sources: Collection[TableSchema] = ()


class LargeChange(SchemaChange):
    """The deadline, the waits and the locks of a staged statement. `check` raises if it has been cancelled.

    If another transaction has forked one of its tables, it waits if it `takes_turn`, and otherwise raises
    `BusyTableError`. Outside a transaction, the caller must `close` it.
    """

    validates_existing_rows = False
    retains_selection = False
    """Whether the rows that it selects must stay the same after the statement."""

    def __init__(
        self,
        session: Dispatcher,
        table: TableSchema,
        timeout_s: float,
        check: Callable[[], None],
        *,
        takes_turn: bool,
    ) -> None:
        super().__init__(session, timeout_s, f"the write to table {table.name!r}")
        self.session, self.check, self.takes_turn = session, check, takes_turn
        self.is_serializable = not session.observes_locks
        """Whether the other tables that the statement reads must stay unchanged until its commit."""

    @cached_property
    def locks(self) -> LargeLocks:
        """Its row locks."""
        return StatementLocks(self.session)

    def close(self) -> None:
        """Release its locks."""
        if isinstance(self.locks, StatementLocks):
            self.locks.close()

    def before_reading(self, tables: Iterable[TableSchema]) -> None:
        """Let queries through `dispatcher` see the caller's own writes to some tables."""

    @contextmanager
    def locking_tables(self, footprint: Footprint) -> Iterator[None]:
        """Take the table locks of a merge for a ``with`` block."""
        tables = [footprint.catalog[name] for name in footprint.fences()]
        for each in (each for each in tables if each.fence is not None and each.fence.is_lasting):
            if not self.takes_turn:
                raise BusyTableError
            self.block(self.locks.withdraw())  # That transaction may need them before it ends.
            self.turn.take([each.name])
            self.block(await_change(self.dispatcher, each))
            raise RefusedError(OUTDATED)
        with closing(TableLocks(self.session, self.locks.holder)) as locks:
            for each in tables if self.locks.holder is not None else ():
                mode = LockMode.ROW_EXCLUSIVE if each.name in footprint.effects else LockMode.LOCKED_ROWS
                self.block(locks.acquire(each, mode))
            yield

    @contextmanager
    def fencing(self, footprint: Footprint) -> Iterator[Locked]:
        """Fence the tables of a merge for a ``with`` block, which receives them as it must use them."""
        catalog, fences = footprint.catalog, footprint.fences()
        with self.locking([replace(catalog[x], pending=(), fence=y) for x, y in fences.items()]) as fenced:
            yield fenced

    def on_claimed(self, footprint: Footprint, keys: KeyTest | None) -> None:
        """Record that no other transaction holds a row of the merge, which therefore stages no more."""

    def block[T](self, steps: Steps[T]) -> T:
        """Wait for locks, until the statement is cancelled or overdue."""
        with self.waiting():
            return interruptibly(steps, flush=self.backend.flush)

    def _await_lock(self, refusal: str) -> None:
        """See `SchemaChange._await_lock`. The next attempt decides whether to wait for a transaction."""
        table = locked_table(self.backend.catalog.tables, refusal)
        if table is None or table.fence is None or not table.fence.is_lasting:
            super()._await_lock(refusal)

    def defers(self, table: TableSchema, key: ForeignKey | Unique, *, is_gained: bool = True) -> bool:
        """Return whether a transaction verifies a key later. Values are gained, or lost by its parent."""
        return False

    def wait[T](self, steps: Steps[T]) -> T:
        """See `SchemaChange.wait`."""
        if not self._is_submitted:
            self.check()
        return super().wait(steps)

    @contextmanager
    def waiting(self) -> Iterator[None]:
        """Let a cancellation or the deadline end the waits for locks in a ``with`` block."""
        with ddl_waits(DdlWaits(self.check_progress)), outside_pool():
            yield

    def check_progress(self) -> None:
        """Raise if the statement has been cancelled or is overdue. Call this while waiting for a page."""
        if self.left_s:
            self.check()

    def require_support(self, tables: Collection[TableSchema]) -> None:
        """Raise `UnmergeableError` unless storage can merge rows into some tables."""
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
        self.further_claims: Collection[Claim] = ()
        """Those on rows that the statement locks without changing them."""
        self.selected_keys: KeyTest | None = None
        """Limits the rows of the target on which the statement depends."""
        self.check = change.check_progress

    @cached_property
    def _pinned(self) -> Pinned:
        pinned = self._pins.enter_context(self.change.pin(self._fenced))
        pinned.ticket = replace(pinned.ticket, tables=tuple(map(with_row_key, pinned.ticket.tables)))
        return pinned

    def stored(self, name: str) -> StoredRows:
        """Return the rows of a fenced table, with any row key."""
        table = with_row_key(self._fenced[name])
        return StoredRows(self.change, self._pinned, table, table)

    def run_actions(self) -> None:
        """Stage the changes that referential actions cause."""
        run_actions(self._footprint.referenced, self._changes, self.stored, self._seed)

    def claims(self) -> Iterator[Claim]:
        """Yield the locks that a buffered write of the same rows would take."""
        yield from self.further_claims
        yield from claims_of(self._footprint, self._changes, self._fenced, self._seed, self.change.defers)

    def verify(self) -> None:
        """Raise `ConstraintError` if the result violates a key."""
        for each in self._changes.values():
            each.staged.publish()
        for name, unique in self._footprint.uniques:
            if self._changes[name].keys[unique.key].gained and not self.change.defers(
                self._fenced[name], unique
            ):
                self._verify_unique(self._changes[name], unique)
        for link in self._footprint.referenced:
            self._verify_referenced(link)
        for link in self._footprint.referencing:
            gained = self._changes[link.table].keys[link.key.columns].gained
            if gained and not self.change.defers(self._fenced[link.table], link.key):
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
                is_stored = is_sent and may_have_applied(error)
                with suppress(Exception):
                    change.wait(completion_steps(*claims.settle(is_stored=is_stored)))
                if isinstance(error, SchemaChanged | ConflictError):  # It has lost a lock, or met a load.
                    raise RefusedError(OUTDATED) from None
                raise
            change.wait(completion_steps(*claims.settle(is_stored=True)))
        n_written, n_staged = (
            sum(x.affected for x in sent.result().counts),
            sum(x.staged.n_rows for x in staged),
        )
        if n_written != n_staged:
            raise InvariantError(f"the merge at position {position} wrote {n_written:,} of {n_staged:,} rows")
        return position


def run_merge[T](
    change: LargeChange, statement: MergedStatement, stage: Callable[[Merge], T]
) -> tuple[int, T]:
    """Run a statement whose changes `stage` supplies; return the commit's position and the result of `stage`.

    `stage` is called again after a wait or a lost fence. Raises `UnmergeableError`, or `TableChangedError`
    if a table has been altered since the statement was planned.
    """
    results: list[tuple[int, T]] = []

    def attempt(catalog: Catalog) -> None:
        footprint = _footprint(catalog, statement)
        change.require_support([catalog[name] for name in footprint.effects])
        with change.locking_tables(footprint):
            with (
                closing(StagingArea(change)) as area,
                change.fencing(footprint) as fenced,
                ExitStack() as pins,
            ):
                merge = Merge(change, footprint, fenced, area, pins)
                result = stage(merge)
                merge.run_actions()
                if change.block(change.locks.claim(merge.claims())):
                    change.on_claimed(footprint, merge.selected_keys)
                    merge.verify()
                    results.append((merge.commit(), result))
                    return
            change.block(change.locks.await_others())
        raise RefusedError(OUTDATED)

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
