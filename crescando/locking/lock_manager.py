"""The lock manager of a cluster, which runs beside the lead router. See `delegate` for an example.

Its state is soft: each new leader begins with an empty one, and the clients report what they hold.

Invariants:

- It grants no lock in a space while a conflicting right to that space exists.
- It grants nothing until each client in the Config has reported, or has shown that it takes no locks.
- The locks of a client end with its membership, so that the log refuses its later commits. A client that is
  in the way and does not respond is `overdue`, and the supervisors expel it.
- A client that reports locks after they have ended keeps those that no other client holds.
- It serves only members, since the next leader waits only for their reports.
"""

from math import inf
from operator import attrgetter
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.locking.deadlocks import Deadlocks
from crescando.locking.delegation import Delegations
from crescando.locking.logged import LoggedState, Turns, holder_of
from crescando.locking.messages import (
    MARKER_KEY,
    Accepted,
    Acquire,
    Answer,
    Ask,
    Asked,
    Attempt,
    ClientItem,
    End,
    Gone,
    Granted,
    Hold,
    Keep,
    ListWaits,
    LockReplies,
    LockReport,
    LockRequests,
    ManagerItem,
    NamedKey,
    Present,
    Question,
    Rejected,
    Release,
    Restate,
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
from crescando.locking.queues import Courtesy, LoggedWait, Name, NameWait, TableWait
from crescando.locking.records import LockRecords, other_clients, remote_holder, wait_for
from crescando.locking.recovery import Recovery
from crescando.locking.sessions import Outbox, RemoteHolder, Request, Session, SpaceState
from crescando.types import NO_POSITION, ProcessId

if TYPE_CHECKING:
    from crescando.locking.admission import has_overflowed, is_valid
else:
    lazy_import(globals(), "crescando.locking.admission", "has_overflowed", "is_valid")

TICK_S = 0.1
"""How often the clients that are in the way of a wait are `Wanted`."""

PULSE_S = 1.0
"""How often the position of `LockReplies` advances without other messages."""

OVERDUE_S = 3.0
"""How long a client that is in the way can be silent before the supervisors are asked to expel it."""

GIVE_UP_S = 8.0
"""When its locks end although they have not done so. Only validation then stops its commits."""

EARLY_ASKS_MAX = 10_000
"""The questions of one client that wait for the reports of others."""


class LockManager:
    """The core of the manager. `flush` ends each turn, as for a `process.ProcessCore`."""

    def __init__(self, now_s: float) -> None:
        self.queues = LockRecords()
        self.sessions: dict[ProcessId, Session] = {}
        self._outbox: Outbox = {}
        self.delegations = Delegations(self._outbox)
        self._turns = Turns()
        self._state: LoggedState | None = None
        self._position = int(NO_POSITION)
        self._recovery = Recovery()
        self._deadlocks = Deadlocks(self.queues, self._outbox)
        self._unsettled: dict[Space, None] = {}
        self._started_s = self._tick_at_s = self._pulse_at_s = now_s
        self._has_logged_change = False
        self.wake_at_s: float = now_s
        """When `flush` is due, even without a new Config."""

    @property
    def is_recovering(self) -> bool:
        """Whether some clients may hold locks that they have not reported."""
        return self._recovery.is_active

    def overdue(self, now_s: float) -> list[ProcessId]:
        """Return the clients that the supervisors should expel."""
        found = [each.client for each in self.sessions.values() if now_s >= each.probed_s + OVERDUE_S]
        is_needed = self._unsettled or any(each.is_successor for each in self.sessions.values())
        if is_needed and now_s >= self._started_s + OVERDUE_S:
            found += self._unaccounted()
        return found

    # Inputs.

    def on_resume(self, client: ProcessId) -> None:
        """Record that a client follows this leader. If it takes locks, its report has come first."""
        self._recovery.on_resume(client)
        if self.is_recovering:
            self.wake_at_s = -inf

    def on_progress(self, client: ProcessId) -> None:
        """Record a sign of life, such as a long message that delays a reply."""
        if (session := self.sessions.get(client)) is not None:
            session.probed_s = inf

    def on_disconnected(self, client: ProcessId) -> None:
        """End the session of a client that has not become a member. Any other may return."""
        if self._state is not None and client not in self._state.clients:
            self._recovery.forget(client)
            self._end_session(client)

    def on_report(self, client: ProcessId, report: LockReport, now_s: float) -> None:
        """Replace all that is known of a client. Nothing is granted before `flush`."""
        is_known = client in self.sessions or self.is_recovering
        is_continuous = report.epoch == 1 or (is_known and not report.is_successor)
        self._end_session(client)
        session = Session(client, report.epoch, is_continuous, report.is_successor, [])
        if not is_valid(report):
            self._reject(session, aborts=True)
            return
        if not self.delegations.admits(report):
            self._reject(session, aborts=False)
            return
        if report.had_company and not self.sessions:
            self._recovery.on_first_successor(now_s)
        self.sessions[client] = session
        if report.owns_all:
            self.delegations.set_sole(session)
        for space, right in report.rights:
            self.delegations.add(session, space, right)
        for hold in report.holds:
            self._on_hold(session, hold, now_s)
        session.unverified = list({space: None for x in session.holders.values() for space in x.spaces})
        if has_overflowed(session, report):
            self._reject(session, aborts=True)

    def on_requests(self, client: ProcessId, requests: LockRequests, now_s: float) -> None:
        """Handle a client's items."""
        if (session := self.sessions.get(client)) is not None:
            session.probed_s, self.wake_at_s = inf, -inf
            for item in requests.items:
                if is_applicable := is_valid(item):
                    self._on_item(session, item, now_s)
                if not is_applicable or has_overflowed(session, item):
                    self._reject(session, aborts=True)
                    return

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
            case Restate():
                self._on_hold(session, item.hold, now_s, is_wanted=True)
            case Surrender():
                self._on_surrender(session, item, now_s)
            case Keep():
                self._on_keep(session, item, now_s)
            case Present():
                self._on_present(session, item)
            case Ask():
                self._on_ask(session, item, now_s)
            case Answer():
                if (asker := self.sessions.get(item.client)) is not None:
                    self._send(asker, replace(item, client=session.client))
            case ListWaits():
                waits = tuple(map(self.queues.listed, self.queues.all_waits()))
                self._send(session, WaitList(item.number, waits))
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
        state.defer(request)
        request.holder.spaces[space] = None
        session.asked_s = now_s
        return space

    def _settle(self, space: Space, now_s: float) -> None:
        """Delegate a space or serve its deferred requests, or else keep it `_unsettled` until that works."""
        delegations, state = self.delegations, self.delegations.state_of(space)
        is_early = self.is_recovering or now_s < self._recovery.rejoin_until_s
        if is_early or not delegations.clear_the_way(space):
            self._unsettled[space] = None
            return
        if sessions := dict.fromkeys(x.holder.session for x in state.deferred if _is_verified(x)):
            self._decide(space, state, list(sessions), now_s)
        if state.deferred:
            self._unsettled[space] = None
        else:
            self._unsettled.pop(space, None)

    def _decide(self, space: Space, state: SpaceState, sessions: list[Session], now_s: float) -> None:
        delegations, first = self.delegations, sessions[0]
        if delegations.is_only_client(first, self.sessions.values(), now_s):
            self._delegate(first, None, Right.SOLE)
        elif delegations.is_alone(first, state, now_s):
            self._delegate(first, space, Right.SOLE)
        elif delegations.is_common(state, now_s):
            for each in sessions:
                self._delegate(each, space, Right.COMMON)
        else:
            for request in sorted(state.take_deferred(_is_verified), key=attrgetter("since_s")):
                self._serve(request, state)

    def _delegate(self, session: Session, space: Space | None, right: Right) -> None:
        """Confer a right, and discard the client's locks and requests that it covers."""
        self.delegations.confer(session, space, right)
        names = []
        for holder in session.holders.values():
            if space is None or space in holder.spaces:
                names += self._leave(holder, list(holder.spaces) if space is None else [space])
        self.queues.grant(names)

    def _serve(self, request: Request, state: SpaceState) -> None:
        holder, item = request.holder, request.item
        state.users[holder] = state.users.get(holder, False) or not request.is_weak
        if isinstance(item, Attempt):
            self._serve_attempt(holder, item, state)
            return
        wait = wait_for(holder, item.lock, request.since_s, item.number)
        if self.queues.can_grant(wait):
            self.queues.add(holder, item.lock)
            self._send(holder.session, self._granted(holder, item.number, item.lock.table))
            return
        if item.is_courteous and isinstance(wait, TableWait):
            wait.courtesy = Courtesy(set(self.queues.holders_for(wait)))
        self.queues.enqueue(wait)
        self._deadlocks.examine(wait)
        self.queues.grant()  # The new wait can let a request pass its queue.

    def _serve_attempt(self, holder: RemoteHolder, item: Attempt, state: SpaceState) -> None:
        taken, is_busy = list[int](), False
        for index, lock in enumerate(item.locks):
            if len(taken) == item.n_wanted or (is_busy and not item.skips):
                break
            if self.queues.is_free(holder, lock):
                self.queues.add(holder, lock)
                taken.append(index)
            else:
                is_busy = True
        others = other_clients(holder, state.users) if is_busy or not item.locks else ()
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
        examiners = other_clients(holder, self.queues.holders.get((table, MARKER_KEY), ()))
        return Granted(number, indexes, has_waited, self.queues.counts.get(table, 0), others, examiners)

    def _report_grants(self) -> None:
        granted, self.queues.granted = self.queues.granted, {}
        for wait in granted:
            holder = remote_holder(wait)
            if isinstance(wait, NameWait):
                reply = self._granted(holder, wait.number, wait.name[0], has_waited=True)
            else:
                reply = Granted(wait.number, has_waited=True)
            self._send(holder.session, reply)

    # Locks.

    def _on_hold(self, session: Session, hold: Hold, now_s: float, *, is_wanted: bool = False) -> None:
        holder, self.wake_at_s = session.holder_of(hold.owner), -inf
        for lock in hold.locks:
            space, is_weak_lock = lock.space, is_weak(lock, holder.is_weak)
            if not self.delegations.covers(session, space, is_weak=is_weak_lock):
                state = self.delegations.state_of(space)
                state.note_use(session, now_s, is_weak=is_weak_lock)
                state.users[holder] = state.users.get(holder, False) or not is_weak_lock
                holder.spaces[space] = self._unsettled[space] = None
                self.queues.add(holder, lock, is_wanted=is_wanted)

    def _on_release(self, session: Session, item: Release) -> None:
        if (holder := session.holders.get(item.holder)) is None:
            return
        if item.request:
            for wait in [each for each in holder.waits if each.number == item.request]:
                self.queues.dequeue(wait)
            for state in map(self.delegations.state_of, holder.spaces if holder.n_deferred else ()):
                state.take_deferred(lambda x: x.holder is holder and x.item.number == item.request)
        self.queues.reduce(holder, item)

    def _leave(self, holder: RemoteHolder, spaces: list[Space]) -> list[Name]:
        """Discard a holder's locks and requests in some spaces; return the names that it has released."""
        for space in spaces:
            del holder.spaces[space]
            state = self.delegations.state_of(space)
            state.users.pop(holder, None)
            if holder.n_deferred:
                state.take_deferred(lambda x: x.holder is holder)
        return self.queues.discard(holder, set(spaces))

    def _remove(self, holder: RemoteHolder) -> list[Name]:
        """Discard a holder; return the names that it has released."""
        for wait in list(holder.waits):
            self.queues.dequeue(wait)
        for each in self.queues.logged_waits:
            if each.owner is holder:
                each.owner = None
        holder.session.remove(holder)
        return self._leave(holder, list(holder.spaces))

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
        for state in self.delegations.spaces.values():  # In one pass, instead of one for each holder.
            if state.deferred:
                state.take_deferred(lambda x: x.holder.session is session)
        for holder in list(session.holders.values()):
            self._remove(holder)
        self._outbox.pop(session, None)
        self._tick_at_s = -inf
        for each in self.sessions.values():
            self._send(each, Gone(client))

    def _reject(self, session: Session, *, aborts: bool) -> None:
        """End a session although its client can still commit."""
        self._end_session(session.client)
        self._recovery.on_rejected(session.client)
        if not session.is_successor:
            self._recovery.lose_sight_of(session.client)
        self._send(session, Rejected(aborts))

    def _verify(self, session: Session, spaces: list[Space]) -> None:
        """Accept a report once all other locks in its spaces are known."""
        cleared = [self.delegations.clear_the_way(each) for each in spaces]
        if not all(cleared):
            return
        lost = [each for each in session.holders.values() if self._has_lost(each)]
        if lost and not session.is_successor:
            self._recovery.lose_sight_of(session.client)
        session.unverified, session.is_successor = None, False
        doubt = NO_POSITION if session.is_continuous else self._position
        self._send(session, Accepted(tuple(each.number for each in lost), doubt))
        session.is_continuous = True
        self.queues.grant([name for each in lost for name in self._remove(each)])

    def _has_lost(self, holder: RemoteHolder) -> bool:
        """Return whether a client with a better claim has a lock that conflicts with a reported one."""
        return any(
            rival.session.unverified is None
            or (rival.session.is_continuous and not holder.session.is_continuous)
            for rival in self.queues.rivals(holder)
        )

    def _unaccounted(self) -> list[ProcessId]:
        return [] if self._state is None else self._recovery.unaccounted(self._state.clients, self.sessions)

    # Waits that last.

    def _tick(self, state: LoggedState, now_s: float) -> None:
        """Probe the clients that are in the way, and find the deadlocks that their reports have completed."""
        self._give_up(now_s)
        self._tick_at_s, self._has_logged_change = now_s + TICK_S, True
        for wait in self.queues.all_waits():
            self._deadlocks.examine(wait)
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
            wanted = Wanted(tuple(holders.get(session, ())), tuple(tables.get(session, ())))
            session.probe(self._outbox, wanted)

    def _give_up(self, now_s: float) -> None:
        """End the sessions of the clients that have owed a reply for `GIVE_UP_S`."""
        for silent in [x for x in self.sessions.values() if now_s >= x.probed_s + GIVE_UP_S]:
            self._reject(silent, aborts=False)

    def _on_present(self, session: Session, item: Present) -> None:
        session.n_replies += 1
        self._deadlocks.on_described(session, dict(item.activities))
        owners = {lock: session.holder_of(owner) for lock, owner in item.owners}
        for wait in list(self.queues.logged_waits) if owners and self._state is not None else ():
            assert self._state is not None
            if wait.lock in owners and holder_of(wait, self._state) == session.client:
                wait.owner = owners[wait.lock]
                self._deadlocks.examine(wait)

    # Questions.

    def _on_ask(self, session: Session, item: Ask, now_s: float) -> None:
        is_early = self.is_recovering and not all(each in self.sessions for each in item.clients)
        if is_early and len(session.early_asks) < EARLY_ASKS_MAX:
            session.early_asks.append(item)
            return
        clients = [x for x in item.clients or self.sessions if x in self.sessions and x != session.client]
        self._send(session, Asked(item.number, tuple(clients)))
        for each in map(self.sessions.__getitem__, clients):
            # An answer can take long, so a probe shows whether the client still runs.
            each.probe(self._outbox, Wanted((), ()))
            each.probed_s = min(each.probed_s, now_s)
            self._send(each, Question(item.number, session.client, item.topic, item.body))

    def _pass_early_asks(self, now_s: float) -> None:
        for session in self.sessions.values():
            asks, session.early_asks = session.early_asks, []
            for each in asks:
                self._on_ask(session, each, now_s)

    # Output.

    def flush(
        self, state: LoggedState, position: int, now_s: float, *, is_current: bool
    ) -> list[tuple[ProcessId, LockReplies]]:
        """End the turn. Unless it `is_current`, the Config may lack the decisions of an earlier leader."""
        self._position = position
        self._recovery.advance(position)
        if state is not self._state:
            self._adopt(state)
        if self.is_recovering and is_current:
            unaccounted = self._unaccounted()
            if not unaccounted or now_s >= self._started_s + GIVE_UP_S:
                self._recovery.finish(unaccounted)
                self._pass_early_asks(now_s)
        if now_s >= self._pulse_at_s:
            self._give_up(now_s)
        for session in self.sessions.values():
            if session.unverified is not None and not self.is_recovering and session.client in state.clients:
                self._verify(session, session.unverified)
        for space in list(self._unsettled):
            self._settle(space, now_s)
        self._deadlocks.resolve()
        is_waiting = bool(self._unsettled) or self.queues.has_waits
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
            (session.client, LockReplies(session.epoch, self._recovery.doubt, position, tuple(items)))
            for session, items in self._outbox.items()
        ]
        self._outbox.clear()
        return replies

    def _adopt(self, state: LoggedState) -> None:
        before, self._state, self._has_logged_change = self._state, state, True
        for client in sorted(before.clients - state.clients) if before is not None else ():
            self._recovery.forget(client)
            self._end_session(client)
        for wait in self.queues.logged_waits:
            owner = cast("RemoteHolder | None", wait.owner)
            if owner is not None and holder_of(wait, state) != owner.session.client:
                wait.owner = None

    def _pulse(self, now_s: float) -> None:
        self._pulse_at_s = now_s + PULSE_S
        self.delegations.forget_quiet_spaces(now_s)
        for each in self.sessions.values() if len(self.sessions) > 1 else ():
            self._outbox.setdefault(each, [])


def _is_verified(request: Request) -> bool:
    return request.holder.session.unverified is None
