"""Lists the table and row locks of sequential subsessions, and which of them wait for each other."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from crescando.client.execution.dispatcher import Dispatcher, Party
from crescando.sql.tree import LockStrength
from crescando.transactions.locks import LockTable, Name
from crescando.transactions.table_locks import NAMES, LockMode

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
    lock = _awaited(session.party, 0) if session.party else None
    return lock.kind if lock else None


def list_locks(root: Dispatcher, sessions: Mapping[int, Dispatcher]) -> dict[int, Holder]:
    """Return the locks of sessions at one moment. A row is listed only while a session waits for it."""
    table, ids = LockTable.of(root), {each.party: n for n, each in sessions.items() if each.party}
    found = {n: Holder() for n in sessions}
    with table.mutex:
        # Not hashes, which would reveal keys to a login that cannot read them.
        numbers = {name: n for n, name in enumerate(table.waits, 1)}
        lockers = {each for holders in table.holders.values() for each in holders if each.party in ids}
        held = [(found[ids[each.party]], each.held.copy()) for each in lockers]
        for party, n in ids.items():
            wait = party.wait
            found[n].awaited = _awaited(party, numbers[wait.name] if wait else 0)
            others = table.blockers(wait.locker, wait.name, wait.strength) if wait else ()
            found[n].blockers = {ids[each.party] for each in others if each.party in ids}
    contended = {each.awaited.number for each in found.values() if each.awaited}
    for holder, names in held:
        holder.held |= _table_locks(names) - {holder.awaited}
        for name in names.keys() & numbers.keys():
            if numbers[name] in contended and (lock := _lock(name, names[name], numbers[name])):
                holder.held.add(lock)
    # A request for a table waits for one holder at a time, but all of them block it.
    for wanted in {x.awaited for x in found.values() if x.awaited and x.awaited.kind == "relation"}:
        conflicts = {wanted._replace(mode=LockMode(each)) for each in wanted.mode.conflicts}
        blockers = {n for n, each in found.items() if not conflicts.isdisjoint(each.held)}
        for n, waiter in found.items():
            if waiter.awaited == wanted:
                waiter.blockers |= blockers - {n}
    return found


def _awaited(party: Party, number: int) -> Lock | None:
    if request := party.table_request:
        return Lock("relation", request[0], LockMode(request[1]))
    return _lock(wait.name, wait.strength, number) if (wait := party.wait) else None


def _lock(name: Name, strength: LockStrength, number: int) -> Lock | None:
    if name[0] == NAMES or name[1]:
        return Lock("tuple" if name[1] else "object", name[0], _ROW_MODES[strength], number)
    return None


def _table_locks(held: Mapping[Name, LockStrength]) -> set[Lock]:
    """Return the explicit table locks, and those that row locks stand for."""
    modes = set[tuple[int, int]]()
    for (table, columns, values), strength in held.items():
        if columns:
            modes.add(
                (table, LockMode.ROW_EXCLUSIVE if strength > LockStrength.SHARE else LockMode.ROW_SHARE)
            )
        elif table >= 0 and strength is LockStrength.UPDATE:
            modes.add((table, values[0]))
    return {Lock("relation", table, LockMode(mode)) for table, mode in modes}
