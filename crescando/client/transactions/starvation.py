"""Decide when other writes have aborted so many attempts that the next must run without them.

A `Turn` holds back only the sessions that lock a table. Ordinary writes take no lock at all, so only a fence
stops them; see `forks.fenced_attempts`.
"""

from collections.abc import Iterable

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.locks.turns import Turn
from crescando.common.clock import time

STARVED_CONFLICTS, STARVED_S = 4, 1.0
"""An attempt is fenced after so many further conflicts, if its retry has lasted so long."""

FORGIVEN_FENCES = 3
"""In so many fenced attempts, a function that waits for its own fence merely runs again. Then it fails."""


class Retry(Turn):
    """The conflicts of one retried operation, and the tables that its attempts have used."""

    def __init__(self, session: Dispatcher) -> None:
        super().__init__(session)
        self._start_s, self._n_conflicts = time.monotonic(), 0
        self._tables: set[str] = set()
        self.n_fenced = 0

    @property
    def is_starved(self) -> bool:
        """Whether the next attempt must be fenced."""
        return self._n_conflicts >= STARVED_CONFLICTS and time.monotonic() - self._start_s >= STARVED_S

    def note_conflict(self, tables: Iterable[str]) -> None:
        """Record a conflict of an attempt that has used some tables."""
        self._n_conflicts += 1
        self._tables.update(tables)
        self.take(self._tables)

    def begin_fenced(self) -> list[str]:
        """Return the tables that an attempt must fence. If it fails, ordinary attempts follow."""
        self._n_conflicts = 0
        self.n_fenced += 1
        return sorted(self._tables)
