"""Prevent schema changes that lock a table from starving its writers.

Writers poll for the end of a lock, so back-to-back rewrites would starve them. A session that has locked a
table for `HELD_S` in total therefore waits until that table has stayed unlocked for `QUIET_S`. If another
session locks it meanwhile, its version changes and the wait begins again; that session soon has to wait too.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from crescando._clock import time
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.locks import PAUSE_S_MAX
from crescando.schema import TableSchema

HELD_S = 1.0

QUIET_S = 1.5 * PAUSE_S_MAX
"""Longer than a writer's pause between two attempts."""


class _Use(NamedTuple):
    held_s: float
    released_s: float
    left: TableSchema
    """The table as the lock left it."""


class LockTurns:
    """For how long a session and its subsessions have locked each table since its last quiet period."""

    def __init__(self) -> None:
        self._uses: dict[str, _Use] = {}

    @staticmethod
    def of(dispatcher: Dispatcher) -> LockTurns:
        """Return the record of a session."""
        turns: LockTurns = dispatcher.root.shared.setdefault("lock turns", LockTurns())
        return turns

    def is_due(self, tables: Iterable[TableSchema]) -> bool:
        """Return whether the writers of one of these tables must have their turn before the next lock."""
        return any(self.held_s(each) >= HELD_S for each in tables)

    def held_s(self, table: TableSchema) -> float:
        """Return the time for which the session has locked a table."""
        use = self._uses.get(table.name)
        if use is None or (use.left == table and time.monotonic() - use.released_s >= QUIET_S):
            return 0.0
        return use.held_s

    def record(self, held_s: dict[str, float], catalog: Catalog) -> None:
        """Store the totals of tables whose lock has just ended."""
        now_s = time.monotonic()
        new = {name: _Use(each, now_s, catalog[name]) for name, each in held_s.items() if name in catalog}
        self._uses = {name: use for name, use in self._uses.items() if name in catalog} | new
