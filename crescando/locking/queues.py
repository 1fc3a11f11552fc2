"""The holders of locks, the queues of their waiters, and the wait-for graph.

Rows, advisory keys and new objects are locked by `Name`; tables and sequences in a `LockMode`. Every wait
belongs to a `Party`, so all kinds form one graph.

Invariants:

- A deadlock is a cycle of waits for holders. Its victim is the wait that has begun last. These queues only
  find the cycle; `client.locks.table` and the manager's `deadlocks` choose the victim.
- A request for a table or an advisory key also stays behind earlier conflicting requests, except those that
  wait for it. As in PostgreSQL, one for a row waits only for its holders.
- While a holder has the *gate* of a table, no other is granted a name in that table.
- A holder records a lock before the queues do and forgets it last, so a release can be repeated after an
  interrupt.
"""

from bisect import insort
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import chain, takewhile
from operator import attrgetter
from typing import Any, NamedTuple

import msgspec

from crescando.locking.modes import LockMode, LockStrength

Name = tuple[Any, ...]
"""Begins with the id of a table, and ends with a key. An empty key names the table's gate."""

ADVISORY, NEW_OBJECTS = -1, -2
"""Stand for the table in the names of advisory locks and of new objects."""

COURTESY_S = 0.05
"""The first time for which a request with `Courtesy` joins the queue."""

STATEMENT_LENGTH_MAX = 300

_SINCE = attrgetter("since_s")


class Activity(NamedTuple):
    """What a waiter runs, for the report of a deadlock. Only a server's session has a `pid` and a `role`."""

    statement: str = ""
    pid: int = 0
    role: int = 0


class Party(msgspec.Struct, eq=False):
    """Holders of locks that wait together, such as the transaction and the advisory locks of a connection."""

    wait: Wait | None = None
    number: int = 0
    """Identifies it within its client, once the manager has had to know it."""
    describe: Callable[[], Activity] | None = None
    """Takes precedence over the `statement` of its wait."""


class Holder:
    """An owner of locks, such as a transaction."""

    is_lasting = False
    """Whether its locks belong to the session or to a retried write, and so outlast a transaction."""

    is_weak = False
    """Whether it is one statement that is retried after a conflict, and so need not exclude its like."""

    number = 0
    """As `Party.number`."""

    wait: Wait | None = None

    def __init__(self, party: Party) -> None:
        self.party = party
        self.held: dict[Name, LockStrength] = {}
        self.tables: dict[tuple[int, LockMode], None] = {}

    def record(self, name: Name, strength: LockStrength) -> None:
        """Add a lock to `held`."""
        self.held[name] = strength

    def record_new(self, locks: dict[Name, LockStrength]) -> None:
        """Add locks on names that it does not hold to `held`."""
        self.held.update(locks)

    def record_table(self, table: int, mode: LockMode) -> None:
        """Add a lock to `tables`."""
        self.tables[table, mode] = None

    def borrow(self, wait: NameWait, blockers: list[Holder]) -> bool:
        """Return whether the first waiter for a row can share the lock with its holders."""
        return False


class _Wait(msgspec.Struct, eq=False, kw_only=True):
    since_s: float
    number: int = 0
    """That of the request to the manager, if there is one. A client's queues do not grant such a wait."""
    context: Any = None
    """What the owner of the queues needs in order to end the wait."""
    statement: str = ""


class NameWait(_Wait, eq=False):
    """A request for a `Name`."""

    holder: Holder
    name: Name
    strength: LockStrength


class TableWait(_Wait, eq=False):
    """A request for a table or a sequence."""

    holder: Holder
    table: int
    mode: LockMode
    courtesy: Courtesy | None = None

    @property
    def stops_others(self) -> bool:
        """Whether later conflicting requests stay behind it."""
        return self.courtesy is None or not self.courtesy.outlasting


class LoggedWait(_Wait, eq=False):
    """A wait for a lock that is in the Config. The queues never grant it; it only adds to the graph."""

    holder: Holder
    lock: Any
    """A `messages.LoggedLock`."""
    owner: Holder | None = None
    """The holder of that lock, once its client has named it."""


Wait = NameWait | TableWait | LoggedWait


def activity_of(wait: Wait) -> Activity:
    """Return what a waiter in this process runs, with the beginning of its statement."""
    describe = wait.holder.party.describe
    activity = Activity(wait.statement) if describe is None else describe()
    if len(activity.statement) <= STATEMENT_LENGTH_MAX:
        return activity
    return activity._replace(statement=f"{activity.statement[:STATEMENT_LENGTH_MAX]}...")


class Courtesy(msgspec.Struct):
    """The state of a request that lets later ones pass, as that of CREATE INDEX CONCURRENTLY must.

    It first waits for the `outlasting` holders, and then joins the queue for a short time. If holders remain
    after that, it waits for those, and doubles the time, so that writers cannot starve it.
    """

    outlasting: set[Holder]
    queued_s: float = COURTESY_S
    until_s: float = 0.0

    def update(self, holders: list[Holder], now_s: float) -> None:
        """Join or leave the queue if that is due."""
        if self.outlasting:
            self.outlasting.intersection_update(holders)
            self.until_s = now_s + self.queued_s
        elif now_s >= self.until_s:
            self.outlasting.update(holders)
            self.queued_s *= 2


class LockQueues:
    """The locks and the waits of some holders."""

    def __init__(self) -> None:
        self.holders: dict[Name, dict[Holder, LockStrength]] = {}
        self.counts = defaultdict[int, int](int)
        """The number of locked names in each table. An interrupt can leave it too high."""
        self.gates: dict[int, Name] = {}
        """By table, the name of its gate, while that has a holder."""
        self.name_holders: dict[Holder, None] = {}
        """The holders of any names."""
        self.non_rows: dict[Name, None] = {}
        """The names without columns: gates, markers, advisory keys and new objects."""
        self.table_holders: dict[int, dict[LockMode, dict[Holder, None]]] = {}
        self.name_waits: dict[Name, list[NameWait]] = {}
        self.table_waits: list[TableWait] = []
        self.lasting_waits: list[NameWait] = []
        """Those of `name_waits` that queue like the requests for tables."""
        self.logged_waits: list[LoggedWait] = []
        self.granted: dict[Wait, None] = {}
        """The waits that have received their locks. The owner of the queues removes them."""

    # Conflicts.

    def blockers(self, holder: Holder, name: Name, strength: LockStrength) -> list[Holder]:
        """Return the other holders whose locks conflict with a request for a name."""
        holders, weakest = self.holders.get(name, {}).items(), LockStrength.UPDATE - strength
        found = [other for other, held in holders if held >= weakest and other is not holder]
        if self.gates and name[-1]:
            found += [other for other in self.gatekeepers(name[0]) if other is not holder]
        return found

    def gatekeepers(self, table: int) -> list[Holder]:
        """Return the holders that stop all further locks on names in a table."""
        holders = self.holders.get(self.gates.get(table, ()), {})
        return [each for each, held in holders.items() if held is LockStrength.UPDATE]

    def may_block(self, table: int, mode: LockMode) -> bool:
        """Return whether any lock on a table, or any request for it, conflicts with a mode."""
        if not mode.conflicts.isdisjoint(self.table_holders.get(table, ())):
            return True
        waits = self.table_waits
        return bool(waits) and any(each.table == table and each.mode in mode.conflicts for each in waits)

    def holders_for(self, wait: Wait) -> list[Holder]:
        """Return the holders whose locks conflict with a request."""
        if isinstance(wait, NameWait):
            return self.blockers(wait.holder, wait.name, wait.strength)
        if isinstance(wait, LoggedWait):
            return [] if wait.owner is None else [wait.owner]
        # The strongest lock stands for its party, since the end of a weaker one would not end the wait.
        modes = self.table_holders.get(wait.table, {})
        holders = [x for mode in sorted(modes.keys() & wait.mode.conflicts) for x in modes[mode]]
        by_party = {x.party: x for x in holders}
        by_party.update((x.party, x) for x in holders if x.is_lasting)  # Nor would retrying a write.
        by_party.pop(wait.holder.party, None)
        return list(by_party.values())

    def awaited_by(self, wait: Wait) -> list[Holder]:
        """Return the `holders_for` a request, and the owners of the conflicting requests ahead of it."""
        return self.holders_for(wait) + [each.holder for each in self._ahead_of(wait)]

    def _ahead_of(self, wait: Wait) -> list[Wait]:
        if isinstance(wait, TableWait):
            earlier, conflicts = takewhile(lambda x: x is not wait, self.table_waits), wait.mode.conflicts
            return [x for x in earlier if x.table == wait.table and x.mode in conflicts and x.stops_others]
        if isinstance(wait, LoggedWait) or not wait.holder.is_lasting:
            return []
        queued = takewhile(lambda x: x is not wait, self.name_waits.get(wait.name, ()))
        return [each for each in queued if each.strength >= LockStrength.UPDATE - wait.strength]

    def can_grant(self, wait: NameWait | TableWait) -> bool:
        """Return whether a request need not wait, or no longer."""
        if self.holders_for(wait):
            return False
        party = wait.holder.party
        return all(
            any(holder.party is party for holder in _reached(each, self.awaited_by))
            for each in self._ahead_of(wait)
        )

    # Deadlocks.

    def own_blockers(self, wait: Wait) -> list[Holder]:
        """Return the holders of its own party for which a request waits, directly or through others."""
        return [each for each in _reached(wait, self.holders_for) if each.party is wait.holder.party]

    def cycle_through(self, wait: Wait) -> list[Wait]:
        """Return the waits of a shortest deadlock, each of which waits for the next, or an empty list."""
        party, reached = wait.holder.party, [wait]
        previous: dict[Wait, Wait] = {}
        for current in reached:
            for holder in self.holders_for(current):
                if holder.party is party:
                    cycle = [current]
                    while cycle[-1] is not wait:
                        cycle.append(previous[cycle[-1]])
                    return cycle[::-1]
                if (onward := holder.party.wait) is not None and onward not in previous:
                    previous[onward] = current
                    reached.append(onward)
        return []

    # Locks.

    def take(self, holder: Holder, name: Name, strength: LockStrength) -> None:
        """Record a lock, whatever it conflicts with."""
        holder.record(name, strength)
        self.name_holders[holder] = None
        if name not in self.holders:
            self.counts[name[0]] += 1
            self.holders[name] = {}
        if not name[1]:
            self.non_rows[name] = None
            if not name[-1]:
                self.gates[name[0]] = name
        self.holders[name][holder] = strength

    def take_free(self, holder: Holder, names: Sequence[Name], strength: LockStrength) -> None:
        """Like `take`, for keys of one table that have no holder."""
        holder.record_new(locks := dict.fromkeys(names, strength))
        self.name_holders[holder] = None
        holders = {name: {holder: strength} for name in locks}
        # No call lies between these, after which an interrupt could leave the count too high.
        self.counts[names[0][0]] += len(holders)
        self.holders |= holders

    def take_table(self, holder: Holder, table: int, mode: LockMode) -> None:
        """Like `take`, for a table."""
        holder.record_table(table, mode)
        self.table_holders.setdefault(table, {}).setdefault(mode, {})[holder] = None

    def weaken(self, holder: Holder, name: Name, strength: LockStrength) -> None:
        """Reduce a lock, if it is held more strongly."""
        if holder.held.get(name, strength) > strength:
            self.holders[name][holder] = holder.held[name] = strength

    def release(self, holder: Holder, names: Iterable[Name]) -> None:
        """Remove a holder of some names. The caller then calls `grant`."""
        for name in names:
            if (holders := self.holders.get(name)) is not None:
                holders.pop(holder, None)
                if not holders:
                    del self.holders[name]
                    if n_left := self.counts.pop(name[0]) - 1:
                        self.counts[name[0]] = n_left
                    if not name[1]:
                        self.non_rows.pop(name, None)
                        if not name[-1]:
                            self.gates.pop(name[0], None)
            holder.held.pop(name, None)
        if not holder.held:
            self.name_holders.pop(holder, None)

    def release_tables(self, holder: Holder, locks: Iterable[tuple[int, LockMode]]) -> None:
        """Like `release`, for tables."""
        for table, mode in locks:
            modes = self.table_holders.get(table, {})
            (holders := modes.get(mode, {})).pop(holder, None)
            if not holders:
                modes.pop(mode, None)
            if not modes:
                self.table_holders.pop(table, None)
            holder.tables.pop((table, mode), None)

    # Waits.

    def enqueue(self, wait: Wait) -> None:
        """Add a wait behind those that have begun before it."""
        wait.holder.wait = wait.holder.party.wait = wait
        for queue in self._queues_of(wait):
            insort(queue, wait, key=_SINCE)

    def dequeue(self, wait: Wait) -> None:
        """End a wait."""
        for queue in self._queues_of(wait):
            if wait in queue:
                queue.remove(wait)
        if isinstance(wait, NameWait) and not self.name_waits[wait.name]:
            del self.name_waits[wait.name]
        wait.holder.party.wait = wait.holder.wait = None

    def _queues_of(self, wait: Wait) -> list[list[Any]]:
        if isinstance(wait, TableWait):
            return [self.table_waits]
        if isinstance(wait, LoggedWait):
            return [self.logged_waits]
        queue = self.name_waits.setdefault(wait.name, [])
        return [queue, self.lasting_waits] if wait.holder.is_lasting else [queue]

    def all_waits(self) -> list[Wait]:
        """Return the waits of every kind."""
        return [*chain.from_iterable(self.name_waits.values()), *self.table_waits, *self.logged_waits]

    def admit(self, wait: Wait) -> None:
        """End a wait with its lock."""
        if isinstance(wait, NameWait):
            self.take(wait.holder, wait.name, wait.strength)
        elif isinstance(wait, TableWait):
            self.take_table(wait.holder, wait.table, wait.mode)
        self.granted[wait] = None
        self.dequeue(wait)

    def is_grantable(self, wait: Wait) -> bool:
        """Return whether these queues decide a wait."""
        return True

    def grant(self, names: Collection[Name] = ()) -> None:
        """Pass these rows, and all other locks, to the waiters that can have them, in order of arrival."""
        if self.table_waits or self.lasting_waits:
            queued: list[NameWait | TableWait] = [*self.table_waits, *self.lasting_waits]
            for wait in queued:
                if self.is_grantable(wait) and self.can_grant(wait):
                    self.admit(wait)
        if not self.name_waits:
            return
        for name in names:
            if not name[-1]:
                for behind_gate in [each for each in self.name_waits if each[0] == name[0]]:
                    self._grant_row(behind_gate)
            elif name in self.name_waits:
                self._grant_row(name)

    def _grant_row(self, name: Name) -> None:
        blocked = None  # The strength of the first waiter that remains.
        gate = self.gates.get(name[0])
        for wait in self.name_waits[name][:]:
            holder = wait.holder
            # What blocks that waiter also blocks this one, unless it is a lock of this one.
            if wait.strength is blocked and name not in holder.held and gate not in holder.held:
                continue
            if holder.is_lasting or not self.is_grantable(wait):
                continue
            blockers = self.blockers(holder, name, wait.strength)
            if not blockers or (blocked is None and holder.borrow(wait, blockers)):
                self.admit(wait)
            elif blocked is None:
                blocked = wait.strength

    def tick(self, now_s: float) -> None:
        """Let requests with `Courtesy` join or leave their queues, and grant all that can be granted."""
        for each in self.table_waits:
            if each.courtesy is not None:
                each.courtesy.update(self.holders_for(each), now_s)
        self.grant(list(self.name_waits))


def _reached(wait: Wait, edges: Callable[[Wait], list[Holder]]) -> Iterator[Holder]:
    """Yield the holders for which a request waits, directly or through other parties."""
    pending, seen = edges(wait), {wait.holder.party}
    while pending:
        yield (other := pending.pop())
        if other.party not in seen and other.party.wait is not None:
            seen.add(other.party)
            pending += edges(other.party.wait)
