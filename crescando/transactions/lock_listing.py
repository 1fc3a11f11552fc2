"""Lists the table and row locks of sequential subsessions, and which of them wait for each other."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from crescando.client.execution.dispatcher import Dispatcher, Party
from crescando.client.locks.table import LockTable
from crescando.locking.modes import LockMode
from crescando.locking.queues import NEW_OBJECTS, LoggedWait, NameWait, TableWait
from crescando.sql.tree import LockStrength
from crescando.transactions.layout import Name

_ROW_MODES = LockMode.ACCESS_SHARE, LockMode.ROW_SHARE, LockMode.EXCLUSIVE, LockMode.ACCESS_EXCLUSIVE
"""The mode that stands for each `LockStrength`, as in PostgreSQL."""


class Lock(NamedTuple):
    """A lock on a table, a row or the name of a new object. `number` tells rows and names apart."""

    kind: Literal["relation", "tuple", "object"]
    table: int
    mode: LockMode
    number: int = 0


@dataclass
class Holder:
    """The locks of one session. `blockers` also covers its wait for an advisory lock."""

    held: set[Lock] = field(default_factory=set)
    awaited: Lock | None = None
    blockers: set[int] = field(default_factory=set)


def awaited_kind(session: Dispatcher) -> str | None:
    """Return the kind of `Lock` that a session waits for, without stopping other sessions."""
    lock = _awaited(session.party, {}) if session.party else None
    return lock.kind if lock else None


def list_locks(root: Dispatcher, sessions: Mapping[int, Dispatcher]) -> dict[int, Holder]:
    """Return the locks of sessions at one moment. A row is listed only while a session waits for it."""
    table, ids = LockTable.of(root), {each.party: n for n, each in sessions.items() if each.party}
    found = {n: Holder() for n in sessions}
    with table.mutex:
        # Not hashes, which would reveal keys to a login that cannot read them.
        numbers = {name: n for n, name in enumerate(table.queues.name_waits, 1)}
        for key, modes in table.queues.table_holders.items():
            for mode, lockers in modes.items():
                for party in {each.party for each in lockers} & ids.keys():
                    found[ids[party]].held.add(_relation(key, mode))
        for name, number in numbers.items():
            for locker, strength in table.queues.holders.get(name, {}).items():
                if locker.party in ids and (lock := _lock(name, strength, number)):
                    found[ids[locker.party]].held.add(lock)
        for party, n in ids.items():
            found[n].awaited = _awaited(party, numbers)
            if party.wait is not None:
                found[n].blockers = {
                    ids[x.party] for x in table.queues.awaited_by(party.wait) if x.party in ids
                }
    return found


def _awaited(party: Party, numbers: Mapping[Name, int]) -> Lock | None:
    wait = party.wait
    if isinstance(wait, TableWait):
        return _relation(wait.table, wait.mode)
    if isinstance(wait, NameWait):
        return _lock(wait.name, wait.strength, numbers.get(wait.name, 0))
    table = wait.context.table if isinstance(wait, LoggedWait) else None
    return None if table is None else _relation(table.id, LockMode.ROW_EXCLUSIVE)


def _relation(table: int, mode: int) -> Lock:
    return Lock("relation", table, LockMode.ROW_SHARE if mode == LockMode.LOCKED_ROWS else LockMode(mode))


def _lock(name: Name, strength: LockStrength, number: int) -> Lock | None:
    if name[0] == NEW_OBJECTS or name[1]:
        return Lock("tuple" if name[1] else "object", name[0], _ROW_MODES[strength], number)
    return None
