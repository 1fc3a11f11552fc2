"""Decide when the waits for the locks in the catalog end. The catalog is part of the Config.

Advisory locks promise exclusion without validation, and storage enforces catalog locks and fences. Their
holders are therefore in the log, whichever release their client has, and only their waiters are here.
"""

from collections.abc import Iterable
from typing import Protocol

from crescando.locking.messages import LoggedLock, NamedKey, TableState, TableTurn
from crescando.locking.queues import LoggedWait
from crescando.locking.sessions import RemoteHolder
from crescando.schema import TableSchema
from crescando.types import ProcessId

TURN_S = 0.1
"""How long the waiters that a catalog lock has released can use it before the next one locks it."""


class LoggedState(Protocol):
    """What the manager needs of one Config."""

    @property
    def clients(self) -> frozenset[ProcessId]:
        """The clients that are members."""

    def table(self, table: int) -> TableSchema | None:
        """Return a table by id."""

    def named_holder(self, request: NamedKey, client: ProcessId) -> ProcessId | None:
        """Return a client whose advisory lock conflicts with a request."""


class Turns:
    """Lets writers go before the clients that will lock a table, and those go one at a time."""

    def __init__(self) -> None:
        self._until_s: dict[int, float] = {}
        self._taken: set[int] = set()
        """The tables whose current turn belongs to a client that will lock them."""

    def due(self, waits: Iterable[LoggedWait], state: LoggedState, now_s: float) -> list[LoggedWait]:
        """Return the waits that end now, given all of them in order of arrival."""
        for table in list(self._until_s):
            if now_s >= self._until_s[table] or (table in self._taken and _locker(state, table)):
                del self._until_s[table]
                self._taken.discard(table)
        free = [each for each in waits if holder_of(each, state) is None]
        due = [each for each in free if not isinstance(each.lock, TableTurn)]
        for each in due:
            if isinstance(each.lock, TableState):
                self._until_s[each.lock.table] = now_s + TURN_S
        for each in free:
            if isinstance(each.lock, TableTurn) and each.lock.table not in self._until_s:
                self._until_s[each.lock.table] = now_s + TURN_S
                self._taken.add(each.lock.table)
                due.append(each)
        return due


def holder_of(wait: LoggedWait, state: LoggedState) -> ProcessId | None:
    """Return the client whose catalog lock or advisory lock keeps a wait from ending."""
    lock: LoggedLock = wait.lock
    assert isinstance(wait.holder, RemoteHolder)
    if isinstance(lock, NamedKey):
        return state.named_holder(lock, wait.holder.session.client)
    if isinstance(lock, TableState) and (
        (table := state.table(lock.table)) is None or TableState.of(table) != lock
    ):
        return None
    return _locker(state, lock.table)


def _locker(state: LoggedState, table: int) -> ProcessId | None:
    found = state.table(table)
    return None if found is None else found.locked_by
