"""Passes in bulk the rows that SKIP LOCKED omits, so that only the others need an attempt to lock them."""

from collections.abc import Callable, Sequence

import numpy as np

from crescando.client.data.answer import Answer
from crescando.client.integrity.key_changes import HashBag, hashes_of, positions_in, without_nulls
from crescando.client.locks.held import KEYS_MAX
from crescando.client.locks.statements.locking_reads import not_available
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.compute.columns.sort_keys import I64, Mask
from crescando.compute.statement.shape import Column
from crescando.query.execute.running import StatementRun
from crescando.query.for_update.stored import by_table, identities, result_of, taken
from crescando.query.logical.locks import Lock, LockedTable

FEW_ROWS = 256
"""An attempt on so many rows costs no more than asking for their holders first."""

GROWTH = 8
"""The factor by which a search widens when it has found too few rows."""


class Skipping:
    """Finds the rows that other transactions do not hold, for one execution of a `Lock`."""

    def __init__(self, run: StatementRun, lock: Lock) -> None:
        assert isinstance(run.dispatcher, TransactionDispatcher)
        self._run, self._transaction, self._lock = run, run.dispatcher, lock
        self._skips = any(each.lock.wait == "skip locked" for each in lock.tables)
        self._known = [HashBag() for _ in lock.tables]
        """For each table, the hashes of the rows that were held, which a wider search meets again."""
        self._seed = int.from_bytes(run.dispatcher.nonce()[:7])
        self._spare_max, self._n_passed, self._is_crowded = FEW_ROWS, 0, False

    @property
    def n_spare(self) -> int:
        """How many further rows an attempt should have, since it may skip some."""
        return min(self._count_locked("skip locked"), self._spare_max)

    @property
    def has_passed_many(self) -> bool:
        """Whether a `read` with a limit has to fetch many rows that it omits."""
        return self._n_passed > FEW_ROWS

    def _count_locked(self, wait: str) -> int:
        return sum(self._transaction.count_locked(x.schema) for x in self._lock.tables if x.lock.wait == wait)

    def note_shortage(self) -> None:
        """Record that an attempt has skipped more than its spare rows."""
        self._is_crowded = True
        if self.n_spare == self._spare_max:
            self._spare_max *= GROWTH

    def read(self, read: Callable[[int | None], Answer], limit: int | None) -> Answer:
        """Return the first `limit` rows that are not known to be held, given a function that reads more."""
        n_read = None if limit is None else limit + self._n_passed
        while self._is_worth_asking(len(answer := read(n_read)), "skip locked"):
            free = self.free(answer._columns, limit)
            if n_read is None or len(answer) < n_read or len(free) == limit:
                self._n_passed = int(free[-1] + 1 if len(free) == limit else len(answer)) - len(free)
                return Answer.of(answer.position, answer.names, taken(answer._columns, free))
            n_read *= GROWTH
        return answer if limit is None or len(answer) <= limit else answer.slice(0, limit)

    def _is_worth_asking(self, n_rows: int, wait: str) -> bool:
        is_many = n_rows > FEW_ROWS or (n_rows > 0 and self._is_crowded)
        return is_many and self._count_locked(wait) > 0

    def free(self, columns: Sequence[Column], limit: int | None) -> I64:
        """Return the indexes of the first rows of the input that SKIP LOCKED is not known to omit."""
        n_rows, start, found = len(columns[0]), 0, np.zeros(0, np.int64)
        if not self._is_worth_asking(n_rows, "skip locked"):
            return np.arange(n_rows)[:limit]
        self._is_crowded = True
        while start < n_rows and (limit is None or len(found) < limit):
            part = [each.slice(start, min(start + KEYS_MAX, n_rows)) for each in columns]
            is_held = np.logical_or.reduce([mask for _, mask in self._held(part, "skip locked")])
            found, start = np.concatenate([found, start + np.flatnonzero(~is_held)]), start + KEYS_MAX
        return found[:limit]

    def require_free(self, columns: Sequence[Column]) -> None:
        """Raise the error of NOWAIT if one of many rows, all of which are wanted, is known to be held."""
        n_rows = len(columns[0])
        if self._skips or not self._is_worth_asking(n_rows, "nowait"):
            return
        for start in range(0, n_rows, KEYS_MAX):
            part = [each.slice(start, min(start + KEYS_MAX, n_rows)) for each in columns]
            for table, is_held in self._held(part, "nowait"):
                if is_held.any():
                    raise not_available(table.schema)

    def _held(self, columns: Sequence[Column], wait: str) -> list[tuple[LockedTable, Mask]]:
        masks = []
        for known, (table, own) in zip(self._known, by_table(self._lock, columns), strict=True):
            if table.lock.wait != wait:
                continue
            hashes = hashes_of(keys := identities(table, own), self._seed)
            is_held = positions_in(known.ascending(), hashes) >= 0
            is_unknown = ~is_held
            if table.is_optional:
                is_unknown &= np.logical_or.reduce([without_nulls([each], len(each)) for each in keys])
            if len(asked := np.flatnonzero(is_unknown)):
                listed = tuple([each.to_list() for each in taken(keys, asked)])
                flight = self._transaction.find_held(table.schema, listed, table.lock.strength)
                is_held[asked] = result_of(self._run, flight)
                known.add(hashes[is_held & is_unknown])
            masks.append((table, is_held))
        return masks
