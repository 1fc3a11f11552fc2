"""The manager's queues, which name locks as the messages do, and bound the locks of each holder."""

from collections.abc import Iterable
from math import inf
from typing import cast

from crescando.locking.messages import HOLDER_LOCKS_MAX, MARKER_KEY, Blocker, ListedWait, Lock, Release, Space
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import Holder, LockQueues, Name, NameWait, TableWait, Wait
from crescando.locking.sessions import RemoteHolder
from crescando.types import ProcessId

LOCKS_MAX, SMALL_HOLDER_LOCKS = 500_000, 1_000
"""Beyond the first number of names in all, the further locks of a holder with the second are implicit."""


class LockRecords(LockQueues):
    """The locks and the waits that no client manages by itself."""

    def enqueue(self, wait: Wait) -> None:
        """See `LockQueues.enqueue`."""
        remote_holder(wait).waits[wait] = None
        super().enqueue(wait)

    def dequeue(self, wait: Wait) -> None:
        """See `LockQueues.dequeue`."""
        remote_holder(wait).waits.pop(wait, None)
        super().dequeue(wait)

    @property
    def has_waits(self) -> bool:
        """Whether any request is queued."""
        return bool(self.name_waits or self.table_waits or self.logged_waits)

    def is_free(self, holder: RemoteHolder, lock: Lock) -> bool:
        """Return whether a holder can have a lock without waiting."""
        return _has(holder, lock) or self.can_grant(wait_for(holder, lock, inf, 0))

    def add(self, holder: RemoteHolder, lock: Lock, *, is_wanted: bool = False) -> None:
        """Record a lock. Past the limits, the table's marker stands for a row unless that `is_wanted`."""
        if _has(holder, lock):
            return
        if lock.key is None:
            self.take_table(holder, lock.table, LockMode(lock.mode))
            return
        name, strength, n_held = _name_of(lock), LockStrength(lock.mode), len(holder.held)
        is_full = n_held >= SMALL_HOLDER_LOCKS and len(self.holders) >= LOCKS_MAX
        is_row = lock.table >= 0 and lock.key not in (b"", MARKER_KEY)
        if (is_full or n_held >= HOLDER_LOCKS_MAX) and is_row and not (is_wanted or name in holder.held):
            name, strength = (lock.table, MARKER_KEY), LockStrength.KEY_SHARE
        self.take(holder, name, strength)

    def reduce(self, holder: RemoteHolder, item: Release) -> None:
        """Release and weaken some locks, and pass them to their waiters."""
        names = [_name_of(each) for each in item.released if each.key is not None]
        self.release(holder, names)
        self.release_tables(holder, [(x.table, LockMode(x.mode)) for x in item.released if x.key is None])
        for each in item.weakened:
            self.weaken(holder, _name_of(each), LockStrength(each.mode))
        self.grant([*names, *map(_name_of, item.weakened)])

    def discard(self, holder: RemoteHolder, spaces: set[Space]) -> list[Name]:
        """Discard a holder's locks and waits in some spaces; return the names that it has released."""
        names = [each for each in holder.held if (each[0], False) in spaces]
        self.release(holder, names)
        self.release_tables(holder, [each for each in holder.tables if (each[0], True) in spaces])
        for wait in list(holder.waits):
            is_on_table = isinstance(wait, TableWait) and (wait.table, True) in spaces
            if is_on_table or (isinstance(wait, NameWait) and (wait.name[0], False) in spaces):
                self.dequeue(wait)
        return names

    def rivals(self, holder: RemoteHolder) -> list[RemoteHolder]:
        """Return the holders in other clients whose locks conflict with those of a reported one.

        A requester shares a name with its implicit holder until it has had that examined, so such a pair
        does not count if the reporting client has kept its locks without a gap.
        """

        def is_transient(table: int, other: Holder) -> bool:
            marker = table, MARKER_KEY
            return holder.session.is_continuous and (marker in holder.held or marker in other.held)

        others = [
            other
            for name, strength in holder.held.items()
            for other, held in self.holders[name].items()
            if strength + held >= LockStrength.UPDATE and not (holder.is_weak and other.is_weak)
            if not is_transient(name[0], other)
        ]
        for table, mode in holder.tables:
            others += self.holders_for(TableWait(holder, table, mode, since_s=inf))
        return [each for each in cast("list[RemoteHolder]", others) if each.session is not holder.session]

    def listed(self, wait: Wait) -> ListedWait:
        """Return the entry of a wait in a `WaitList`."""
        name, holder = wait.name if isinstance(wait, NameWait) else (), remote_holder(wait)
        blockers = [
            Blocker(each.session.client, each.party.number, each.held.get(name))
            for each in cast("list[RemoteHolder]", self.awaited_by(wait))
        ]
        key = name[1] if name else None
        return ListedWait(holder.session.client, holder.party.number, key, tuple(blockers))


def remote_holder(wait: Wait) -> RemoteHolder:
    """Return the holder of a wait in the manager."""
    return cast("RemoteHolder", wait.holder)


def wait_for(holder: RemoteHolder, lock: Lock, since_s: float, number: int) -> NameWait | TableWait:
    """Return the wait for a lock."""
    if lock.key is None:
        return TableWait(holder, lock.table, LockMode(lock.mode), since_s=since_s, number=number)
    return NameWait(holder, _name_of(lock), LockStrength(lock.mode), since_s=since_s, number=number)


def other_clients(holder: RemoteHolder, others: Iterable[object]) -> tuple[ProcessId, ...]:
    """Return the clients of some holders, except that of one."""
    sessions = (cast("RemoteHolder", each).session for each in others)
    return tuple({each.client: None for each in sessions if each is not holder.session})


def _has(holder: RemoteHolder, lock: Lock) -> bool:
    if lock.key is None:
        return (lock.table, lock.mode) in holder.tables
    return holder.held.get(_name_of(lock), -1) >= lock.mode


def _name_of(lock: Lock) -> Name:
    return lock.table, lock.key
