"""Runs a `Lock` for a cursor, which locks its rows as they are fetched.

Opening the cursor reads the *candidates* without locks. A fetch locks the next ones, and then verifies that
their stored rows are unchanged. For example, the candidates are jobs 1, 2 and 3, and another transaction then
finishes job 1 and renames job 2. FETCH 2 locks jobs 1 and 2, finds them changed, and runs the query again for
their keys. It drops job 1, which no longer qualifies, and returns the new job 2 and job 3.

Rows are compared by hashes: the *identity* covers their keys, and the *version* all that the query has read.
"""

from collections import Counter, deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.execution.sql_types import Fetches
from crescando.client.integrity.key_changes import HashBag, Hashes, hashes_of, positions_in
from crescando.client.locks.held import KEYS_MAX
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.statement.shape import Column
from crescando.errors import StatementError
from crescando.expressions.values.columns import concatenate
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.for_update.rows import MOVES_MAX, LockInput, always_moving, lock_tables
from crescando.query.for_update.skipping import GROWTH, Skipping
from crescando.query.for_update.stored import by_table, existing, identities, taken, tuples
from crescando.query.logical.locks import LockedTable
from crescando.schema import ColumnDef
from crescando.sql.tree import LockStrength

SPARE_ROWS = 4096
"""The candidates that a query with a limit reads in addition, to replace those that it omits."""

Rows = Sequence[Column]
"""Some rows of the input."""


@dataclass(slots=True, eq=False)
class _Cursor:
    """What lasts between fetches. Each may have a new plan, and may be repeated after a schema change.

    Attributes
    ----------
    first : Answer
        The result of the input when the cursor was opened.
    columns : list of tuple of ColumnDef
        Those that it has read of each locked table.
    window : int or None
        The limit with which the candidates were read, if there may be further ones.
    n_offset, n_left : int
        The rows that remain of OFFSET, and of LIMIT if there is one.
    pending, ready : sequence of Rows
        The remaining candidates, and the locked rows that no fetch has returned yet.
    versions, passed : HashBag
        The versions in `first`, and the identities of the candidates that are no longer pending.
    replaced : set of int
        The versions for which the query has run again. A join can have further candidates with one of them.
    """

    first: Answer
    columns: list[tuple[ColumnDef, ...]]
    seed: int
    window: int | None
    n_offset: int
    n_left: int | None
    pending: deque[Rows] = field(default_factory=deque)
    ready: list[Rows] = field(default_factory=list)
    versions: HashBag = field(default_factory=HashBag)
    passed: HashBag = field(default_factory=HashBag)
    replaced: set[int] = field(default_factory=set)


class Fetch:
    """One statement on a cursor. The `source` must return whole rows."""

    def __init__(self, source: LockInput, run: StatementRun, values: ParamValues) -> None:
        assert isinstance(run.dispatcher, TransactionDispatcher)
        self._source, self._lock, self._run, self._values = source, source.lock, run, values
        self._transaction, self._skipping = run.dispatcher, Skipping(run, source.lock)

    def run(self, fetches: Fetches, bounds: tuple[int, int | None] | None) -> Answer:
        """Lock and return the wanted rows. Given the query's offset and limit, open the cursor first."""
        if bounds is not None:
            fetches.state = self._open(*bounds)
        cursor = fetches.state
        assert isinstance(cursor, _Cursor)
        self._cursor, n_wanted, width = cursor, fetches.n_wanted, self._lock.width
        if self._columns() != cursor.columns or len(self._lock.input.names) != len(cursor.first.names):
            raise _altered()
        self._lock_next(n_wanted if cursor.n_left is None else min(n_wanted, cursor.n_left))
        ready = cursor.ready or [taken(cursor.first._columns, np.arange(0))]
        columns = [concatenate([rows[at] for rows in ready]) for at in range(len(ready[0]))]
        if cursor.n_left is not None:
            cursor.n_left -= len(columns[0])
        cursor.ready, fetches.has_ended = [], cursor.n_left == 0 or not (cursor.pending or cursor.window)
        return Answer.of(cursor.first.position, cursor.first.names[:width], columns[:width])

    def _open(self, offset: int, limit: int | None) -> _Cursor:
        lock_tables(self._run, self._lock.tables)
        window = None if limit is None or self._has_written() else offset + limit + SPARE_ROWS
        first = self._source.read(self._run, self._values, window)
        seed, window = int.from_bytes(self._transaction.nonce()[:7]), window if len(first) == window else None
        self._cursor = cursor = _Cursor(first, self._columns(), seed, window, offset, limit)
        if len(first):
            cursor.pending.append(first._columns)
            cursor.versions.add(self._versions(first._columns))
        return cursor

    def _columns(self) -> list[tuple[ColumnDef, ...]]:
        return [tuple(map(each.schema.column, each.columns)) for each in self._lock.tables]

    def _comparable(self, answer: Answer) -> Answer:
        if answer.types != self._cursor.first.types:
            raise _altered()
        return answer

    def _has_written(self) -> bool:
        """Return whether the tables may have own rows, which a later read could not tell from newer ones."""
        written = {each.shape.table for each in self._transaction.buffered_writes()}
        schemas = [each.schema for each in self._lock.tables]
        return self._transaction.has_schema_changes or any(x.id in written or x.origin >= 0 for x in schemas)

    def _lock_next(self, n_wanted: int) -> None:
        cursor, n_spare, n_failures, has_changes = self._cursor, self._skipping.n_spare, 0, False
        while (n_missing := n_wanted - sum(len(rows[0]) for rows in cursor.ready)) > 0:
            self._run.check_query()
            n_missing += cursor.n_offset
            if not cursor.pending and cursor.window is not None:
                self._read_again(cursor.window * GROWTH)
                continue
            if not cursor.pending:
                return
            self._divide(n_missing + n_spare)
            part, n_spare = cursor.pending[0], min(GROWTH * (n_spare + 1), KEYS_MAX)
            has_changes = not (self._refresh() if has_changes else self._try_first(n_missing))
            n_failures = n_failures + 1 if cursor.pending and cursor.pending[0] is part else 0
            if n_failures == MOVES_MAX:
                raise always_moving()

    def _divide(self, n_rows: int) -> None:
        """Limit the size of the first part of the candidates."""
        pending = self._cursor.pending
        if pending and (n_all := len((rows := pending[0])[0])) > n_rows:
            pending[0] = [each.slice(n_rows, n_all) for each in rows]
            pending.appendleft(taken(rows, np.arange(n_rows)))

    def _try_first(self, n_wanted: int) -> bool:
        """Lock rows of the first part, and make them ready. Return False if one of them has changed."""
        cursor, skipping, part = self._cursor, self._skipping, self._cursor.pending[0]
        skipping.require_free([each.slice(0, min(n_wanted, len(each))) for each in part])
        free = skipping.free(part, None)
        attempted = free[: n_wanted + skipping.n_spare]
        rows = self._source.rows_of(taken(part, attempted))
        chosen, held = self._source.lock_rows(self._run, rows, n_wanted, skipping) if rows else ([], set())
        locked = taken(part, attempted[chosen])
        if not held.issuperset(chain.from_iterable(rows[at] for at in chosen)) or self._stale(locked).any():
            return False
        if len(chosen) == n_wanted:
            n_passed = int(attempted[chosen[-1]]) + 1
        else:
            n_passed = int(free[len(attempted)]) if len(attempted) < len(free) else len(part[0])
        kept = np.flatnonzero(~self._self_written(locked))
        self._divide(n_passed)
        cursor.passed.add(self._identities(cursor.pending.popleft()))
        cursor.ready.append(taken(locked, kept[cursor.n_offset :]))
        cursor.n_offset = max(cursor.n_offset - len(kept), 0)
        return True

    # Rows that have changed.

    def _missing(self, rows: Rows, *, is_committed: bool) -> Iterator[tuple[LockedTable, Mask]]:
        """Yield for each table which rows no longer exist with their values."""
        for table, columns in by_table(self._lock, rows) if len(rows[0]) else ():
            width = len(identities(table, columns))
            if table.lock.strength is not LockStrength.KEY_SHARE:  # That lock does not keep the rest current.
                width = len(columns)
            values, absent = tuples(columns[:width]), (None,) * width if table.is_optional else None
            found = {absent}
            if present := [each for each in values if each != absent]:
                names = table.columns[:width]
                found |= existing(self._run, table.schema, names, present, is_committed=is_committed)
            yield table, np.array([each not in found for each in values])

    def _stale(self, rows: Rows, *, is_committed: bool = False) -> Mask:
        is_stale = np.zeros(len(rows[0]), np.bool_)
        for _, is_missing in self._missing(rows, is_committed=is_committed):
            is_stale |= is_missing
        return is_stale

    def _self_written(self, locked: Rows) -> Mask:
        """Return which rows the transaction has written since it opened the cursor. PostgreSQL omits them."""
        if not self._transaction.has_written:
            return np.zeros(len(locked[0]), np.bool_)
        is_own = positions_in(self._cursor.versions.ascending(), self._versions(locked)) < 0
        if not len(newer := np.flatnonzero(is_own)):
            return is_own
        try:
            is_own[newer] = self._stale(taken(locked, newer), is_committed=True)
        except StatementError:
            if not self._transaction.has_schema_changes:  # Otherwise it has created or altered the table.
                raise
        return is_own

    def _refresh(self) -> bool:
        """Replace the changed rows in the first part by their new versions; return whether any qualify."""
        cursor, part = self._cursor, self._cursor.pending[0]
        is_stale = np.zeros(len(part[0]), np.bool_)
        for table, is_missing in self._missing(part, is_committed=False):
            if is_missing.any() and (table.is_optional or not table.schema.declared_key):
                self._read_again(cursor.window)  # Nothing identifies the new version.
                return True
            is_stale |= is_missing
        if not is_stale.any():
            return True
        changed = set(self._source.rows_of(taken(part, np.flatnonzero(is_stale))))
        fresh = self._comparable(self._source.read_among(self._run, self._values, changed))._columns
        successors: dict[int, list[int]] = {}
        for at, identity in enumerate(self._identities(fresh).tolist(), len(is_stale)):
            successors.setdefault(identity, []).append(at)
        order, pairs = (
            list[int](),
            zip(self._identities(part).tolist(), self._versions(part).tolist(), strict=True),
        )
        for at, (identity, version) in enumerate(pairs):
            if not is_stale[at]:
                order.append(at)
            elif version not in cursor.replaced:
                cursor.replaced.add(version)
                order += successors.get(identity, ())
        both = [concatenate(each) for each in zip(part, fresh, strict=True)]
        cursor.pending.popleft()
        if order:
            cursor.pending.appendleft(taken(both, np.array(order)))
            cursor.replaced.difference_update(self._versions(cursor.pending[0]).tolist())
        return bool(order)

    def _read_again(self, window: int | None) -> None:
        """Replace the candidates by the current result, without the rows that the cursor has passed."""
        cursor, answer = self._cursor, self._comparable(self._source.read(self._run, self._values, window))
        hashes, passed = self._identities(answer._columns), Counter(cursor.passed.ascending().tolist())
        is_pending = np.ones(len(hashes), np.bool_)
        for at in np.flatnonzero(positions_in(cursor.passed.ascending(), hashes) >= 0).tolist():
            passed[identity := int(hashes[at])] -= 1  # Equal rows share their identity.
            is_pending[at] = passed[identity] < 0
        remaining: I64 = np.flatnonzero(is_pending)
        cursor.pending = deque([taken(answer._columns, remaining)] if len(remaining) else [])
        cursor.window = window if len(answer) == window else None

    def _identities(self, rows: Rows) -> Hashes:
        return self._hashes([x for table, own in by_table(self._lock, rows) for x in identities(table, own)])

    def _versions(self, rows: Rows) -> Hashes:
        return self._hashes(rows[self._lock.width :])

    def _hashes(self, columns: Rows) -> Hashes:
        return hashes_of(columns, self._cursor.seed) if len(columns[0]) else np.zeros(0, np.uint64)


def _altered() -> StatementError:
    message = "a table of the cursor has been altered since it was opened; declare the cursor again"
    return StatementError(message, sqlstate="55006")
