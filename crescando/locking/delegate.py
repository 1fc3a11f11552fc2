"""A client's side of the lock protocol.

Its queues have all locks and waits of the client. It grants those that its rights cover, and passes the
others to the manager. Since the queues are complete, it can surrender a right or begin a new session at any
time, by reporting what the manager has not seen.

Example, with the clients A and B, and the rows of one table:

1. A asks for row 1. It is alone, so it receives the right to all spaces, and grants the lock itself.
2. B asks for row 1. The manager recalls the table, A surrenders it with row 1, and B waits in the manager.
3. A commits, and then releases row 1. The manager grants it to B.
4. A has not asked for two seconds when B asks for row 2. B receives the sole right to the table's rows.

A cycle through two clients can include waits that only one client knows. When the manager reports that a
party with such a wait is `Wanted`, the client surrenders that space, until the manager has the whole cycle.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from itertools import chain, count
from typing import Any

import msgspec

from crescando.locking.messages import (
    MARKER_KEY,
    Accepted,
    Acquire,
    Attempt,
    ClientItem,
    Deadlocked,
    Delegate,
    End,
    Granted,
    Hold,
    Keep,
    Lock,
    LockReplies,
    LockReport,
    ManagerItem,
    Owner,
    Present,
    Recall,
    Rejected,
    Release,
    Restate,
    Right,
    Space,
    Surrender,
    TableState,
    TableTurn,
    Wanted,
    Watch,
    key_of,
    marker_of,
)
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import (
    Holder,
    LockQueues,
    LoggedWait,
    Name,
    NameWait,
    TableWait,
    Wait,
    activity_of,
)
from crescando.types import NO_POSITION

LISTED_MAX = 10_000
"""The row locks that one report, surrender or release examines. Hashing them takes about 50 ms, during which
the client answers no probe. Markers stand for the rest, so that other clients ask before they lock a row.
"""


class Trial(msgspec.Struct, eq=False):
    """An `Attempt` on some `names` or, with a `mode`, on the table."""

    holder: Holder
    table: int
    names: list[Name]
    strength: LockStrength = LockStrength.UPDATE
    mode: LockMode | None = None
    n_wanted: int = 1
    skips: bool = False
    number: int = 0
    context: Any = None


class Events(msgspec.Struct):
    """What the manager's messages have caused, apart from `LockQueues.granted`."""

    replies: dict[Wait | Trial, Granted | None] = msgspec.field(default_factory=dict)
    """None for a trial that a new right covers, and that the client must repeat by itself."""
    victims: dict[Wait, Deadlocked] = msgspec.field(default_factory=dict)
    """The waits that a deadlock has ended."""
    wanted_tables: list[int] = msgspec.field(default_factory=list)
    lost: list[Holder] = msgspec.field(default_factory=list)
    recalled: list[Space] = msgspec.field(default_factory=list)
    """The spaces to `surrender` once the writes that were sent without locks have ended."""
    others: list[ManagerItem] = msgspec.field(default_factory=list)
    """The items that do not concern locks."""


class LockDelegate(LockQueues):
    """The locks of one client. The driver sends `outbox` to the manager, and `report` when that changes.

    Attributes
    ----------
    owns_all : bool
        Whether it has the sole right to all spaces.
    recalled : dict
        The spaces that it is about to surrender, each with whether that is voluntary.
    owner_of : callable
        Returns the holder that has locked a table in the Config, if any.
    written_tables : callable
        Returns the tables with a write in flight that was sent without locks.
    needs_report : bool
        Whether the manager has ended the session.
    is_in_doubt : bool
        Whether the client has left the cluster with locks, and the manager has yet to confirm them.
    doubt, position : int
        See `LockReplies`.
    """

    def __init__(self) -> None:
        super().__init__()
        self.owns_all = self.needs_report = self.is_in_doubt = self._is_successor = False
        self._had_company = False
        self.rights: dict[Space, Right] = {}
        self.recalled: dict[Space, bool] = {}
        self.outbox: list[ClientItem] = []
        self.owner_of: Callable[[int], Holder | None] = lambda _: None
        self.written_tables: Callable[[], Iterable[int]] = tuple
        self.doubt = self.position = int(NO_POSITION)
        self.epoch = 0
        self.requests: dict[int, Wait | Trial] = {}
        """Those that the manager has not answered, by number."""
        self.known: dict[int, Holder] = {}
        """The holders that the manager knows, by number."""
        self._numbers = count(1)

    # Rights.

    def may_grant(self, table: int, *, is_relation: bool, is_weak: bool) -> bool:
        """Return whether the client's rights cover a lock."""
        if self.owns_all:
            return True
        right = self.rights.get(Space(table, is_relation))
        return right is Right.SOLE or (is_weak and right is not None)

    def may_grant_name(self, holder: Holder, table: int) -> bool:
        """Like `may_grant`, for a holder's names in a table."""
        return self.may_grant(table, is_relation=False, is_weak=holder.is_weak)

    def may_grant_table(self, table: int, mode: LockMode) -> bool:
        """Like `may_grant`, for a table."""
        return self.may_grant(table, is_relation=True, is_weak=mode <= LockMode.ROW_EXCLUSIVE)

    def may_write_unlocked(self, space: Space) -> bool:
        """Return whether no other client can have a lock in a space that a write must observe."""
        return self.owns_all or (space in self.rights and space not in self.recalled)

    def is_grantable(self, wait: Wait) -> bool:
        """See `LockQueues.is_grantable`."""
        return not wait.number

    def covers(self, request: Wait | Trial) -> bool:
        """Return whether the client can decide a request by itself."""
        if isinstance(request, LoggedWait):
            return False
        if isinstance(request, NameWait):
            return self.may_grant_name(request.holder, request.name[0])
        if request.mode is None:
            return self.may_grant_name(request.holder, request.table)
        return self.may_grant_table(request.table, request.mode)

    # Requests.

    def next_number(self) -> int:
        """Return a number that identifies a request, a holder or a party."""
        return next(self._numbers)

    def begin_wait(self, wait: Wait, now_s: float) -> None:
        """Queue a wait, and pass it to the manager unless a right covers it."""
        is_remote = not self.covers(wait)
        if is_remote:
            self._register(wait)
        self.enqueue(wait)
        if is_remote:
            self.outbox.append(self._item_of(wait, now_s))

    def begin_trial(self, trial: Trial) -> None:
        """Send an `Attempt`, which no right may cover."""
        self._register(trial)
        self.outbox.append(self._item_of(trial, 0.0))

    def withdraw(self, request: Wait | Trial) -> None:
        """End a request without its locks. The manager may have granted them already."""
        if not isinstance(request, Trial):
            self.dequeue(request)
        if request.number not in self.requests:
            return
        names, tables = _requested(request)
        holder = request.holder
        self.outbox.append(self._release_of(holder, names, tables, request.number))
        del self.requests[request.number]
        if not (holder.held or holder.tables):
            self.forget(holder)

    def restate(self, names: Iterable[Name], requester: object) -> dict[Name, LockStrength]:
        """Have the manager record the locks on some names, except a requester's; return the strongest."""
        locks, strongest = dict[Holder, list[Lock]](), dict[Name, LockStrength]()
        for name in names:
            for holder, strength in self.holders.get(name, {}).items():
                if holder is not requester and not self.may_grant_name(holder, name[0]):
                    locks.setdefault(holder, []).append(Lock(name[0], key_of(name), strength))
                    strongest[name] = max(strength, strongest.get(name, strength))
        self.outbox += (Restate(Hold(self._owner(holder), tuple(own))) for holder, own in locks.items())
        return strongest

    def report_release(
        self, holder: Holder, names: Collection[Name], tables: Iterable[tuple[int, LockMode]] = ()
    ) -> None:
        """Report that a holder in `known` has released or weakened some locks."""
        has_requests = any(each.holder is holder for each in self.requests.values())
        if not (holder.held or holder.tables or has_requests):
            self.forget(holder)
            return
        if len(names) > LISTED_MAX and not (has_requests or self.is_in_doubt):
            self._renumber(holder)
            return
        names = [each for each in names if not self.may_grant_name(holder, each[0])]
        if holder.held:  # A marker may also stand for some of those.
            names = [each for each in names if each != marker_of(each[0])]
        tables = [each for each in tables if not self.may_grant_table(*each)]
        if names or tables:
            self.outbox.append(self._release_of(holder, names, tables, 0))

    def _renumber(self, holder: Holder) -> None:
        """Report the remaining locks under a new number, and then end the old one with all that it had."""
        old, holder.number = holder.number, self.next_number()
        self.outbox += map(Restate, self._holds(lambda _: True, only=holder))
        self.outbox.append(End(old))
        del self.known[old]

    def forget(self, holder: Holder) -> None:
        """Report that a holder has neither locks nor requests any longer."""
        if holder.number in self.known:
            self.outbox.append(End(holder.number))
            del self.known[holder.number]

    def _register(self, request: Wait | Trial) -> None:
        request.number = self.next_number()
        self.requests[request.number] = request

    def _owner(self, holder: Holder) -> Owner:
        holder.number = holder.number or self.next_number()
        holder.party.number = holder.party.number or self.next_number()
        self.known[holder.number] = holder
        return Owner(holder.number, holder.party.number, holder.is_lasting, holder.is_weak)

    def _item_of(self, request: Wait | Trial, now_s: float) -> Acquire | Attempt | Watch:
        number, owner = request.number, self._owner(request.holder)
        if isinstance(request, LoggedWait):
            return Watch(number, owner, request.lock, now_s - request.since_s)
        if not isinstance(request, Trial):
            return self._acquire_of(request, now_s)
        locks = [Lock(request.table, key_of(each), request.strength) for each in request.names]
        if request.mode is not None:
            locks = [Lock(request.table, None, request.mode)] * request.n_wanted
        space = Space(request.table, request.mode is not None)
        return Attempt(number, owner, space, tuple(locks), request.n_wanted, request.skips)

    def _acquire_of(self, wait: NameWait | TableWait, now_s: float) -> Acquire:
        owner, waited_s = self._owner(wait.holder), now_s - wait.since_s
        if isinstance(wait, NameWait):
            return Acquire(wait.number, owner, Lock(wait.name[0], key_of(wait.name), wait.strength), waited_s)
        lock = Lock(wait.table, None, wait.mode)
        return Acquire(wait.number, owner, lock, waited_s, is_courteous=wait.courtesy is not None)

    def _release_of(
        self, holder: Holder, names: Collection[Name], tables: Iterable[tuple[int, LockMode]], request: int
    ) -> Release:
        """Return the message that reduces some locks to what the holder has now."""
        released = [Lock(x[0], key_of(x), 0) for x in names if x not in holder.held]
        released += (Lock(table, None, mode) for table, mode in tables if (table, mode) not in holder.tables)
        weakened = [Lock(x[0], key_of(x), holder.held[x]) for x in names if x in holder.held]
        return Release(holder.number, tuple(released), tuple(weakened), request)

    # Sessions and surrenders.

    def on_rejoined(self) -> None:
        """Record that the cluster knows the client under a new identity, and has released its locks."""
        self._had_company |= self.epoch > 0 and not (self.owns_all or self._is_successor)
        self._end_session()
        self.doubt = self.position = int(NO_POSITION)

    def _end_session(self) -> None:
        """Drop the rights, which others may have by now, and doubt the locks."""
        self.owns_all, self.rights, self.recalled = False, {}, {}
        self.needs_report = self._is_successor = True
        self.is_in_doubt = bool(self.holders or self.table_holders)

    def report(self, now_s: float) -> LockReport:
        """Begin a session. The open requests follow in the `outbox`."""
        self.epoch += 1
        self.needs_report, self.known = False, {}
        for wait in self.all_waits():
            if not (wait.number or self.covers(wait)):
                self._register(wait)
        self.outbox = [self._item_of(each, now_s) for each in self.requests.values()]
        holds = () if self.owns_all else self._holds(lambda _: True)
        rights = tuple(self.rights.items())
        return LockReport(self.epoch, self._is_successor, self.owns_all, rights, holds, self._had_company)

    def surrender(self, space: Space, now_s: float) -> None:
        """Return a space of `recalled`, unless a new right has replaced that."""
        if space not in self.recalled:
            return
        is_voluntary = self.recalled.pop(space)
        del self.rights[space]
        waits = [x for x in self._lock_waits() if not x.number and _space_of(x) == space]
        for each in waits:
            self._register(each)
        acquires = tuple(self._acquire_of(each, now_s) for each in waits)
        self.outbox.append(Surrender(space, self._holds(space.__eq__), acquires, is_voluntary))

    def _lock_waits(self) -> list[NameWait | TableWait]:
        return [each for each in self.all_waits() if not isinstance(each, LoggedWait)]

    def _holds(self, is_wanted: Callable[[Space], bool], only: Holder | None = None) -> tuple[Hold, ...]:
        """Return the locks in some spaces that no right covers, of all holders or of `only` one."""
        locks: dict[Holder, dict[Lock, None]] = {}
        for holder, lock in chain(self._name_locks(is_wanted, only), self._table_locks(is_wanted)):
            if only is None or holder is only:
                locks.setdefault(holder, {})[lock] = None
        return tuple(Hold(self._owner(holder), tuple(own)) for holder, own in locks.items())

    def _name_locks(
        self, is_wanted: Callable[[Space], bool], only: Holder | None
    ) -> Iterator[tuple[Holder, Lock]]:
        """List the rows of the smallest holders. Each other one has a marker in all tables with locks."""
        tables = dict.fromkeys(x for x, n in self.counts.items() if n and is_wanted(Space(x, False)))
        if not tables:
            return
        n_examined = 0
        for holder in sorted(self.name_holders if only is None else [only], key=lambda x: len(x.held)):
            n_examined += len(holder.held)
            own = dict.fromkeys(each for each in tables if not self.may_grant_name(holder, each))
            is_listed = n_examined <= LISTED_MAX
            for name in holder.held if is_listed else filter(holder.held.__contains__, self.non_rows):
                if name[0] in own:
                    yield holder, Lock(name[0], key_of(name), holder.held[name])
            if not is_listed:
                yield from ((holder, Lock(x, MARKER_KEY, LockStrength.KEY_SHARE)) for x in own if x >= 0)

    def _table_locks(self, is_wanted: Callable[[Space], bool]) -> Iterator[tuple[Holder, Lock]]:
        for table, modes in self.table_holders.items():
            for mode, owners in modes.items():
                if is_wanted(Space(table, True)) and not self.may_grant_table(table, mode):
                    yield from ((holder, Lock(table, None, mode)) for holder in owners)

    def _keep_used_spaces(self) -> None:
        used = [Space(table, False) for table, n in self.counts.items() if n]
        used += (Space(table, True) for table in self.table_holders)
        used += (Space(table, kind) for table in self.written_tables() for kind in (False, True))
        used += map(_space_of, self._lock_waits())
        self.owns_all, self.rights = False, dict.fromkeys(used, Right.SOLE)
        self.outbox.append(Keep(tuple(self.rights)))

    def _give_up(self, space: Space, events: Events, *, is_voluntary: bool) -> None:
        if space in self.rights and space not in self.recalled:
            self.recalled[space] = is_voluntary
            events.recalled.append(space)

    # The manager's messages.

    def on_replies(self, replies: LockReplies) -> Events:
        """Handle a message. One of an earlier session has no effect."""
        events = Events()
        if replies.epoch != self.epoch or self.needs_report:
            return events
        for item in replies.items:
            match item:
                case Granted():
                    self._on_granted(item, events)
                case Deadlocked():
                    self._on_deadlocked(item, events)
                case Delegate():
                    self._on_delegate(item, events)
                case Recall(space=None):
                    if self.owns_all:
                        self._keep_used_spaces()
                case Recall(space=Space() as space):
                    self._give_up(space, events, is_voluntary=False)
                case Wanted():
                    self._on_wanted(item, events)
                case Accepted():
                    self.is_in_doubt = self._is_successor = self._had_company = False
                    self.doubt = max(self.doubt, item.doubt)
                    events.lost += filter(None, map(self.known.get, item.lost))
                case Rejected():
                    self._end_session()
                    events.lost += self.known.values() if item.aborts else ()
                case _:
                    events.others.append(item)
        if not self._is_successor:
            self.doubt, self.position = max(self.doubt, replies.doubt), replies.position
        return events

    def _on_granted(self, reply: Granted, events: Events) -> None:
        if (request := self.requests.pop(reply.number, None)) is None:
            return
        events.replies[request] = reply
        holder = request.holder
        if not isinstance(request, Trial):
            self.admit(request)
        elif request.mode is None:
            for name in map(request.names.__getitem__, reply.indexes):
                self.take(holder, name, max(request.strength, holder.held.get(name, request.strength)))
        elif reply.indexes:
            self.take_table(holder, request.table, request.mode)
        if not (holder.held or holder.tables):
            self.forget(holder)

    def _on_deadlocked(self, reply: Deadlocked, events: Events) -> None:
        wait = self.requests.get(reply.number)
        if wait is not None and not isinstance(wait, Trial):
            self.withdraw(wait)
            events.victims[wait] = reply
            self.grant()

    def _on_delegate(self, item: Delegate, events: Events) -> None:
        if item.space is None:
            self.owns_all, self.rights, self.recalled = True, {}, {}
        else:
            self.rights[item.space] = item.right
        covered = list(filter(self.covers, self.requests.values()))
        for request in covered:
            del self.requests[request.number]
            request.number = 0
            if isinstance(request, Trial):
                events.replies[request] = None
                if not (request.holder.held or request.holder.tables):
                    self.forget(request.holder)
        self.grant(list(self.name_waits))

    def _on_wanted(self, item: Wanted, events: Events) -> None:
        owners = {each: holder for each in item.tables if (holder := self.owner_of(each.table)) is not None}
        holders = [*filter(None, map(self.known.get, item.holders)), *owners.values()]
        events.wanted_tables += (each.table for each in item.tables)
        for wait in (each.party.wait for each in holders):
            if isinstance(wait, NameWait | TableWait) and not wait.number:
                if self.owns_all:
                    self._keep_used_spaces()
                self._give_up(_space_of(wait), events, is_voluntary=True)
        self.outbox.append(self._presence(owners, item.requests))

    def _presence(self, owners: Mapping[TableState | TableTurn, Holder], numbers: Iterable[int]) -> Present:
        waits = [each for each in map(self.requests.get, numbers) if isinstance(each, Wait)]
        return Present(
            tuple((lock, self._owner(holder)) for lock, holder in owners.items()),
            tuple((each.number, activity_of(each)) for each in waits),
        )


def _space_of(wait: NameWait | TableWait) -> Space:
    return Space(wait.name[0], False) if isinstance(wait, NameWait) else Space(wait.table, True)


def _requested(request: Wait | Trial) -> tuple[list[Name], list[tuple[int, LockMode]]]:
    """Return the names and the table locks of a request."""
    if isinstance(request, LoggedWait):
        return [], []
    if isinstance(request, NameWait):
        return [request.name], []
    if request.mode is not None:
        return [], [(request.table, request.mode)]
    assert isinstance(request, Trial)
    return request.names, []
