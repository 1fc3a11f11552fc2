"""The lock manager of a cluster, which runs beside the lead router. See `delegate` for an example.

Its state is soft: each new leader begins with an empty one, and the clients report what they hold.

Invariants:

- It grants no lock in a space while a conflicting right to that space exists.
- It grants nothing until each client in the Config has reported, or has shown that it takes no locks.
- The locks of a client end with its membership, so that the log refuses its later commits. A client that is
  in the way and does not respond is `overdue`, and the supervisors expel it.
- A client that reports locks after they have ended keeps those that no other client holds.
"""

from __future__ import annotations

from collections.abc import Iterable
from math import inf
from operator import attrgetter
from typing import cast

from crescando.locking.delegation import Delegations
from crescando.locking.logged import LoggedState, Turns, holder_of
from crescando.locking.messages import (
    HOLDER_LOCKS_MAX,
    KEY_BYTES,
    MARKER_KEY,
    Accepted,
    Acquire,
    Answer,
    Ask,
    Asked,
    Attempt,
    Blocker,
    ClientItem,
    Deadlocked,
    End,
    Gone,
    Granted,
    Hold,
    Keep,
    ListedWait,
    ListWaits,
    Lock,
    LockReplies,
    LockReport,
    LockRequests,
    ManagerItem,
    NamedKey,
    Present,
    Question,
    Rejected,
    Release,
    Right,
    Space,
    Surrender,
    TableState,
    TableTurn,
    WaitList,
    Wanted,
    Watch,
    is_weak,
)
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import Courtesy, LockQueues, LoggedWait, NameWait, TableWait, Wait
from crescando.locking.sessions import Outbox, RemoteHolder, Request, Session, SpaceState
from crescando.types import NO_POSITION, ProcessId

TICK_S = 0.1
"""How often the clients that are in the way of a wait are `Wanted`."""

PULSE_S = 1.0
"""How often the position of `LockReplies` advances without other messages."""

OVERDUE_S = 3.0
"""How long a client that is in the way can be silent before the supervisors are asked to expel it."""

GIVE_UP_S = 8.0
"""When its locks end although they have not done so. Only validation then stops its commits."""

LOCKS_MAX, SMALL_HOLDER_LOCKS = 500_000, 1_000
"""Beyond the first number of names in all, a holder with more than the second locks gates instead."""


class LockManager:
    """The core of the manager. `flush` ends each turn, as for a `process.ProcessCore`."""

    def __init__(self, now_s: float) -> None:
        self.queues = LockQueues()
        self.sessions: dict[ProcessId, Session] = {}
        self._outbox: Outbox = {}
        self.delegations = Delegations(self._outbox)
        self._turns = Turns()
        self._state: LoggedState | None = None
        self._position = self._old_position = int(NO_POSITION)
        self._old_clients: set[ProcessId] = set()
        """The clients of the previous release, whose locks the manager does not see."""
        self._accounted: set[ProcessId] | None = set()
        """Until the first grant, the clients whose locks are known."""
        self._unsettled: dict[Space, None] = {}
        self._started_s = self._tick_at_s = self._pulse_at_s = now_s
        self._has_logged_change = False
        self.wake_at_s: float = now_s
        """When `flush` is due, even without a new Config."""

    @property
    def is_recovering(self) -> bool:
        """Whether some clients may hold locks that they have not reported."""
        return self._accounted is not None

    def overdue(self, now_s: float) -> list[ProcessId]:
        """Return the clients that the supervisors should expel."""
        found = [each.client for each in self.sessions.values() if now_s >= each.probed_s + OVERDUE_S]
        if self._unsettled and now_s >= self._started_s + OVERDUE_S:
            found += self._unaccounted()
        return found

    # Inputs.

    def on_resume(self, client: ProcessId, *, is_old: bool) -> None:
        """Record that a client follows this leader. If it takes locks, its report has come first."""
        if is_old:
            self._old_clients.add(client)
        if self._accounted is not None:
            self._accounted.add(client)
            self.wake_at_s = -inf

    def on_progress(self, client: ProcessId) -> None:
        """Record a sign of life, such as a long message that delays a reply."""
        if (session := self.sessions.get(client)) is not None:
            session.probed_s = inf

    def on_disconnected(self, client: ProcessId) -> None:
        """End the session of a client that has not become a member. Any other may return."""
        if self._state is not None and client not in self._state.clients:
            self._old_clients.discard(client)
            self._end_session(client)

    def on_report(self, client: ProcessId, report: LockReport, now_s: float) -> None:
        """Replace all that is known of a client. Nothing is granted before `flush`."""
        is_known = client in self.sessions or self.is_recovering
        is_continuous = report.epoch == 1 or (is_known and not report.is_successor)
        self._end_session(client)
        session = Session(client, report.epoch, NO_POSITION if is_continuous else self._position, [])
        if not self.delegations.admits(session, report):
            self._send(session, Rejected())
            return
        self.sessions[client] = session
        if report.owns_all:
            self.delegations.set_sole(session)
        for space, right in report.rights:
            self.delegations.add(session, space, right)
        for hold in report.holds:
            self._on_hold(session, hold, now_s)
        session.unverified = list({space: None for x in session.holders.values() for space in x.spaces})

    def on_requests(self, client: ProcessId, requests: LockRequests, now_s: float) -> None:
        """Handle a client's items."""
        if (session := self.sessions.get(client)) is not None:
            session.probed_s, self.wake_at_s = inf, -inf
            for item in requests.items:
                self._on_item(session, item, now_s)

    def _on_item(self, session: Session, item: ClientItem, now_s: float) -> None:
        match item:
            case Acquire() | Attempt():
                self._on_request(session, item, now_s)
            case End():
                if (holder := session.holders.get(item.holder)) is not None:
                    self.queues.grant(self._remove(holder))
            case Release():
                self._on_release(session, item)
            case Watch():
                holder, since_s = session.holder_of(item.owner), now_s - item.waited_s
                self.queues.enqueue(LoggedWait(holder, item.lock, since_s=since_s, number=item.number))
                self._has_logged_change = True
            case Surrender():
                self._on_surrender(session, item, now_s)
            case Keep():
                self._on_keep(session, item, now_s)
            case Present():
                self._on_present(session, item)
            case Ask():
                self._on_ask(session, item)
            case Answer():
                if (asker := self.sessions.get(item.client)) is not None:
                    self._send(asker, Answer(item.number, session.client, item.body))
            case ListWaits():
                self._send(session, WaitList(item.number, tuple(map(self._listed, self.queues.all_waits()))))
        self._report_grants()

    def _send(self, session: Session, item: ManagerItem) -> None:
        self._outbox.setdefault(session, []).append(item)
        self.wake_at_s = -inf

    # Requests.

    def _on_request(self, session: Session, item: Acquire | Attempt, now_s: float) -> None:
        space = self._defer(session, item, now_s)
        if space is not None:
            self._settle(space, now_s)

    def _defer(self, session: Session, item: Acquire | Attempt, now_s: float) -> Space | None:
        """Add a request to its space, unless the client has received a right that covers it."""
        if isinstance(item, Acquire):
            space, since_s = item.lock.space, now_s - item.waited_s
        else:
            space, since_s = item.space, now_s
        request = Request(since_s, session.holder_of(item.owner), item)
        if self.delegations.covers(session, space, is_weak=request.is_weak):
            return None
        state = self.delegations.state_of(space)
        state.note_use(session, now_s, is_weak=request.is_weak)
        state.deferred.append(request)
        request.holder.spaces[space] = None
        session.asked_s = now_s
        return space

    def _settle(self, space: Space, now_s: float) -> None:
        """Delegate a space or serve its deferred requests, or else keep it `_unsettled` until that works."""
        delegations, state = self.delegations, self.delegations.state_of(space)
        if self.is_recovering or not delegations.clear_the_way(space) or self._has_unverified(state):
            self._unsettled[space] = None
            return
        self._unsettled.pop(space, None)
        if not state.deferred:
            return
        session = state.deferred[0].holder.session
        if delegations.is_only_client(session, self.sessions.values(), now_s):
            self._delegate(session, None, Right.SOLE)
        elif delegations.is_alone(session, state, now_s):
            self._delegate(session, space, Right.SOLE)
        elif delegations.is_common(state, now_s):
            for each in dict.fromkeys(request.holder.session for request in state.deferred):
                self._delegate(each, space, Right.COMMON)
        else:
            requests, state.deferred = sorted(state.deferred, key=attrgetter("since_s")), []
            for request in requests:
                self._serve(request, state)

    @staticmethod
    def _has_unverified(state: SpaceState) -> bool:
        return any(each.holder.session.unverified is not None for each in state.deferred)

    def _delegate(self, session: Session, space: Space | None, right: Right) -> None:
        """Confer a right, and discard the client's locks and requests that it covers."""
        self.delegations.confer(session, space, right)
        names = []
        for holder in session.holders.values():
            for each in [x for x in holder.spaces if space in (None, x)]:
                names += self._leave(holder, each)
        self.queues.grant(names)

    def _serve(self, request: Request, state: SpaceState) -> None:
        holder, item = request.holder, request.item
        state.users[holder] = state.users.get(holder, False) or not request.is_weak
        if isinstance(item, Attempt):
            self._serve_attempt(holder, item, state)
            return
        wait = _wait_for(holder, item.lock, request.since_s, item.number)
        if self.queues.can_grant(wait):
            self._take(holder, item.lock)
            self._send(holder.session, self._granted(holder, item.number, item.lock.table))
            return
        if item.is_courteous and isinstance(wait, TableWait):
            wait.courtesy = Courtesy(set(self.queues.holders_for(wait)))
        self.queues.enqueue(wait)
        self._break_deadlocks(wait)
        self.queues.grant()  # The new wait can let a request pass its queue.

    def _serve_attempt(self, holder: RemoteHolder, item: Attempt, state: SpaceState) -> None:
        taken, is_busy = list[int](), False
        for index, lock in enumerate(item.locks):
            if len(taken) == item.n_wanted or (is_busy and not item.skips):
                break
            if self._has(holder, lock) or self.queues.can_grant(_wait_for(holder, lock, inf, 0)):
                self._take(holder, lock)
                taken.append(index)
            else:
                is_busy = True
        others = _other_clients(holder, state.users) if is_busy or not item.locks else ()
        self._send(holder.session, self._granted(holder, item.number, item.space.table, tuple(taken), others))

    def _granted(
        self,
        holder: RemoteHolder,
        number: int,
        table: int,
        indexes: tuple[int, ...] = (),
        others: tuple[ProcessId, ...] = (),
        *,
        has_waited: bool = False,
    ) -> Granted:
        examiners = _other_clients(holder, self.queues.holders.get((table, MARKER_KEY), ()))
        return Granted(number, indexes, has_waited, self.queues.counts.get(table, 0), others, examiners)

    def _report_grants(self) -> None:
        granted, self.queues.granted = self.queues.granted, {}
        for wait in granted:
            holder = cast("RemoteHolder", wait.holder)
            if isinstance(wait, NameWait):
                reply = self._granted(holder, wait.number, wait.name[0], has_waited=True)
            else:
                reply = Granted(wait.number, has_waited=True)
            self._send(holder.session, reply)

    def _break_deadlocks(self, wait: Wait) -> None:
        while wait.holder.wait is wait and (victim := self.queues.victim(wait)) is not None:
            is_lasting = any(each.is_lasting for each in self.queues.own_blockers(victim))
            self.queues.dequeue(victim)
            self._send(cast("RemoteHolder", victim.holder).session, Deadlocked(victim.number, is_lasting))

    # Locks.

    @staticmethod
    def _has(holder: RemoteHolder, lock: Lock) -> bool:
        if lock.key is None:
            return (lock.table, lock.mode) in holder.tables
        return holder.held.get((lock.table, lock.key), -1) >= lock.mode

    def _take(self, holder: RemoteHolder, lock: Lock) -> None:
        """Record a lock. Past the limits, the table's gate stands for a row, which bounds the memory."""
        if self._has(holder, lock):
            return
        if lock.key is None:
            self.queues.take_table(holder, lock.table, LockMode(lock.mode))
            return
        name, strength, n_held = _name_of(lock), LockStrength(lock.mode), len(holder.held)
        is_full = n_held >= SMALL_HOLDER_LOCKS and len(self.queues.holders) >= LOCKS_MAX
        if (is_full or n_held >= HOLDER_LOCKS_MAX) and name not in holder.held and lock.key != MARKER_KEY:
            name, strength = (lock.table, b""), LockStrength.UPDATE
        self.queues.take(holder, name, strength)

    def _on_hold(self, session: Session, hold: Hold, now_s: float) -> None:
        holder, self.wake_at_s = session.holder_of(hold.owner), -inf
        for lock in hold.locks:
            space, is_weak_lock = lock.space, is_weak(lock, holder.is_weak)
            if not self.delegations.covers(session, space, is_weak=is_weak_lock):
                state = self.delegations.state_of(space)
                state.note_use(session, now_s, is_weak=is_weak_lock)
                state.users[holder] = state.users.get(holder, False) or not is_weak_lock
                holder.spaces[space] = self._unsettled[space] = None
                self._take(holder, lock)

    def _on_release(self, session: Session, item: Release) -> None:
        if (holder := session.holders.get(item.holder)) is None:
            return
        if item.request:
            if holder.wait is not None and holder.wait.number == item.request:
                self.queues.dequeue(holder.wait)
            for state in map(self.delegations.state_of, holder.spaces):
                state.deferred = [
                    x for x in state.deferred if (x.holder, x.item.number) != (holder, item.request)
                ]
        names = [_name_of(each) for each in item.released if each.key is not None]
        self.queues.release(holder, names)
        self.queues.release_tables(
            holder, [(x.table, LockMode(x.mode)) for x in item.released if x.key is None]
        )
        for each in item.weakened:
            self.queues.weaken(holder, _name_of(each), LockStrength(each.mode))
        self.queues.grant([*names, *map(_name_of, item.weakened)])

    def _leave(self, holder: RemoteHolder, space: Space) -> list[tuple[int, bytes]]:
        """Discard a holder's locks and requests in a space; return the names that it has released."""
        state, wait, names = self.delegations.state_of(space), holder.wait, []
        del holder.spaces[space]
        state.users.pop(holder, None)
        if state.deferred:
            state.deferred = [each for each in state.deferred if each.holder is not holder]
        if space.is_relation:
            self.queues.release_tables(holder, [each for each in holder.tables if each[0] == space.table])
            is_awaited = isinstance(wait, TableWait) and wait.table == space.table
        else:
            self.queues.release(holder, names := [each for each in holder.held if each[0] == space.table])
            is_awaited = isinstance(wait, NameWait) and wait.name[0] == space.table
        if wait is not None and is_awaited:
            self.queues.dequeue(wait)
        return names

    def _remove(self, holder: RemoteHolder) -> list[tuple[int, bytes]]:
        """Discard a holder; return the names that it has released."""
        if holder.wait is not None:
            self.queues.dequeue(holder.wait)
        for each in self.queues.logged_waits:
            if each.owner is holder:
                each.owner = None
        holder.session.remove(holder)
        return [name for space in list(holder.spaces) for name in self._leave(holder, space)]

    # Rights and sessions.

    def _on_surrender(self, session: Session, item: Surrender, now_s: float) -> None:
        if session is self.delegations.sole:  # It has crossed that delegation.
            return
        self.delegations.remove(session, item.space)
        self.delegations.state_of(item.space).note_use(session, now_s, is_weak=not item.is_voluntary)
        session.asked_s = now_s
        if item.is_voluntary:
            session.pinned_s = now_s
        for hold in item.holds:
            self._on_hold(session, hold, now_s)
        for wait in item.waits:
            self._defer(session, wait, now_s)
        self._settle(item.space, now_s)

    def _on_keep(self, session: Session, item: Keep, now_s: float) -> None:
        if session is self.delegations.sole:
            self.delegations.set_sole(None)
            session.asked_s = now_s
            for space in item.spaces:
                self.delegations.add(session, space, Right.SOLE)

    def _end_session(self, client: ProcessId) -> None:
        """Discard a client's state. Its locks pass to the waiters at the next `flush`."""
        self.wake_at_s = -inf
        if (session := self.sessions.pop(client, None)) is None:
            return
        if session is self.delegations.sole:
            self.delegations.set_sole(None)
        self.delegations.remove_all(session)
        for holder in list(session.holders.values()):
            self._remove(holder)
        self._outbox.pop(session, None)
        self._tick_at_s = -inf
        for each in self.sessions.values():
            self._send(each, Gone(client))

    def _verify(self, session: Session, spaces: list[Space]) -> None:
        """Accept a report once all other locks in its spaces are known."""
        cleared = [self.delegations.clear_the_way(each) for each in spaces]
        if not all(cleared):
            return
        lost = [each for each in session.holders.values() if self._has_lost(each)]
        session.unverified = None
        self._send(session, Accepted(tuple(each.number for each in lost), session.doubt))
        self.queues.grant([name for each in lost for name in self._remove(each)])

    def _has_lost(self, holder: RemoteHolder) -> bool:
        """Return whether an accepted client holds a lock that conflicts with one of a reported holder."""
        others = [
            other
            for name, strength in holder.held.items()
            for other, held in self.queues.holders[name].items()
            if strength + held >= LockStrength.UPDATE and not (holder.is_weak and other.is_weak)
        ]
        for table, mode in holder.tables:
            others += self.queues.holders_for(TableWait(holder, table, mode, since_s=inf))
        return any(cast("RemoteHolder", each).session.unverified is None for each in others)

    def _unaccounted(self) -> list[ProcessId]:
        if self._accounted is None or self._state is None:
            return []
        return sorted(self._state.clients - self._accounted - self.sessions.keys())

    # Waits that last.

    def _tick(self, state: LoggedState, now_s: float) -> None:
        """Probe the clients that are in the way, and find the deadlocks that their reports have completed."""
        for silent in [x for x in self.sessions.values() if now_s >= x.probed_s + GIVE_UP_S]:
            self._end_session(silent.client)
            self._send(silent, Rejected())
        self._tick_at_s, self._has_logged_change = now_s + TICK_S, True
        for wait in self.queues.all_waits():
            self._break_deadlocks(wait)
        self.queues.tick(now_s)
        holders: dict[Session, dict[int, None]] = {}
        tables: dict[Session, dict[TableState | TableTurn, None]] = {}
        for space in self._unsettled:
            holders.update((x, {}) for x in self.delegations.in_the_way(self.delegations.state_of(space)))
        for wait in self.queues.all_waits():
            for holder in cast("list[RemoteHolder]", self.queues.holders_for(wait)):
                holders.setdefault(holder.session, {})[holder.number] = None
            if isinstance(wait, LoggedWait) and not isinstance(wait.lock, NamedKey):
                client = holder_of(wait, state)
                if client is not None and (session := self.sessions.get(client)) is not None:
                    tables.setdefault(session, {})[wait.lock] = None
        for session in holders | tables:
            session.probed_s = min(session.probed_s, now_s)
            self._send(session, Wanted(tuple(holders.get(session, ())), tuple(tables.get(session, ()))))

    def _on_present(self, session: Session, item: Present) -> None:
        owners = {lock: session.holder_of(owner) for lock, owner in item.owners}
        for wait in list(self.queues.logged_waits) if owners and self._state is not None else ():
            assert self._state is not None
            if wait.lock in owners and holder_of(wait, self._state) == session.client:
                wait.owner = owners[wait.lock]
                self._break_deadlocks(wait)

    # Questions.

    def _on_ask(self, session: Session, item: Ask) -> None:
        clients = [x for x in item.clients or self.sessions if x in self.sessions and x != session.client]
        self._send(session, Asked(item.number, tuple(clients)))
        for each in clients:
            self._send(self.sessions[each], Question(item.number, session.client, item.topic, item.body))

    def _listed(self, wait: Wait) -> ListedWait:
        name = wait.name if isinstance(wait, NameWait) else ()
        blockers = [
            Blocker(each.session.client, each.party.number, each.held.get(name))
            for each in cast("list[RemoteHolder]", self.queues.awaited_by(wait))
        ]
        client = cast("RemoteHolder", wait.holder).session.client
        return ListedWait(client, wait.holder.party.number, name[1] if name else None, tuple(blockers))

    # Output.

    def flush(
        self, state: LoggedState, position: int, now_s: float, *, is_current: bool
    ) -> list[tuple[ProcessId, LockReplies]]:
        """End the turn. Unless it `is_current`, the Config may lack the decisions of an earlier leader."""
        self._position = position
        if self._old_clients:
            self._old_position = position
        if state is not self._state:
            self._adopt(state)
        is_overdue = now_s >= self._started_s + GIVE_UP_S
        if self.is_recovering and is_current and (is_overdue or not self._unaccounted()):
            self._accounted = None
        for session in list(self.sessions.values()):
            if session.unverified is not None:
                self._verify(session, session.unverified)
        for space in list(self._unsettled):
            self._settle(space, now_s)
        is_waiting = self._has_waits()
        if not is_waiting:
            self._tick_at_s = now_s + TICK_S
        elif now_s >= self._tick_at_s:
            self._tick(state, now_s)
        if self._has_logged_change and self.queues.logged_waits:
            for wait in self._turns.due(self.queues.logged_waits, state, now_s):
                self.queues.admit(wait)
        self._has_logged_change = False
        self._report_grants()
        if now_s >= self._pulse_at_s:
            self._pulse(now_s)
        self.wake_at_s = self._pulse_at_s if self.sessions else inf
        if is_waiting or self.is_recovering:
            self.wake_at_s = min(self.wake_at_s, self._tick_at_s)
        replies = [
            (session.client, LockReplies(session.epoch, self._old_position, position, tuple(items)))
            for session, items in self._outbox.items()
        ]
        self._outbox.clear()
        return replies

    def _has_waits(self) -> bool:
        queues = self.queues
        return bool(self._unsettled or queues.name_waits or queues.table_waits or queues.logged_waits)

    def _adopt(self, state: LoggedState) -> None:
        before, self._state, self._has_logged_change = self._state, state, True
        for client in sorted(before.clients - state.clients) if before is not None else ():
            self._old_clients.discard(client)
            self._end_session(client)
        for wait in self.queues.logged_waits:
            owner = cast("RemoteHolder | None", wait.owner)
            if owner is not None and holder_of(wait, state) != owner.session.client:
                wait.owner = None

    def _pulse(self, now_s: float) -> None:
        self._pulse_at_s = now_s + PULSE_S
        self.delegations.forget_quiet_spaces(now_s)
        for table in [table for table, n_locked in self.queues.counts.items() if not n_locked]:
            del self.queues.counts[table]
        for each in self.sessions.values() if len(self.sessions) > 1 else ():
            self._outbox.setdefault(each, [])


def _name_of(lock: Lock) -> tuple[int, bytes]:
    return lock.table, (lock.key or b"")[:KEY_BYTES]


def _wait_for(holder: RemoteHolder, lock: Lock, since_s: float, number: int) -> NameWait | TableWait:
    if lock.key is None:
        return TableWait(holder, lock.table, LockMode(lock.mode), since_s=since_s, number=number)
    return NameWait(holder, _name_of(lock), LockStrength(lock.mode), since_s=since_s, number=number)


def _other_clients(holder: RemoteHolder, others: Iterable[object]) -> tuple[ProcessId, ...]:
    sessions = (cast("RemoteHolder", each).session for each in others)
    return tuple({each.client: None for each in sessions if each is not holder.session})
