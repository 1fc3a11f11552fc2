"""The locks of one client: its `LockDelegate`, behind a mutex, with timers and promises.

Invariants:

- `KeyboardInterrupt` can end a method anywhere. The next tick completes an interrupted grant, and the client
  core's next turn sends what is left in the outbox.
- Promises are completed outside the mutex, because their callbacks may take locks.
- A right is surrendered only after the writes that were sent under it without locks have their outcomes.
"""

from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, cast

from crescando.client.futures.promise import fail
from crescando.client.futures.waiting import Steps
from crescando.client.locks.fence_holders import answer_for_fences
from crescando.client.locks.foreign import answer_for_locks
from crescando.client.locks.held import answer_for_held_rows
from crescando.client.locks.listing import Listing
from crescando.client.locks.questions import Questions
from crescando.client.locks.state import ClientHolder, LockLink, LockState, Waiter
from crescando.common.clock import time
from crescando.common.lazy import lazy_import
from crescando.common.signals import has_interrupted
from crescando.common.threads import Future
from crescando.errors import ClosedError, ConflictError, LockNotAvailableError
from crescando.locking.delegate import Events, Trial
from crescando.locking.messages import (
    Granted,
    LockReplies,
    LockReport,
    LockRequests,
    Space,
    TableState,
)
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import (
    ADVISORY,
    Holder,
    LoggedWait,
    NameWait,
    Party,
    TableWait,
    Wait,
    activity_of,
)
from crescando.roles.protocol.branches import WAIT_S, Waiting
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.client.locks.deadlocks import RUNNING, deadlock, self_deadlock
    from crescando.client.locks.long_waits import log_long_waits
else:
    lazy_import(globals(), "crescando.client.locks.deadlocks", "RUNNING", "deadlock", "self_deadlock")
    lazy_import(globals(), "crescando.client.locks.long_waits", "log_long_waits")

TICK_S = 0.05
"""How often waits are checked for a timeout."""

REFUSED_S = 1.0
"""How long writes take locks after the manager has refused the right to do without them."""

TABLES_MAX = 4096
"""The tables of which the manager's replies are remembered."""

WRITTEN_TABLES_MAX = 256
"""Beyond this many, `LockTable.unlocked_writes` forgets the writes that have ended."""

LOST = "the transaction has lost its locks while its client was disconnected; run it again"


def lock_timeout() -> LockNotAvailableError:
    """Return the error of a wait that has lasted too long."""
    return LockNotAvailableError("canceling statement due to lock timeout")


class LockTable(LockState):
    """The locks of the sessions that share a backend. It is thread-safe.

    Attributes
    ----------
    writers : dict
        The transactions that hold locks and have not begun to commit.
    unlocked_writes : dict
        By table, the number of the last operation that was sent without locks.
    replies : dict
        By table, the manager's latest reply to a request for names.
    on_lost : callable
        Called in the store's thread when transactions have lost their locks.
    """

    def __init__(self, backend: LockLink) -> None:
        super().__init__(backend)
        self.queues.written_tables = self._written_tables
        self.questions = Questions(self)
        self.listing = Listing(self.questions)
        self.writers: dict[ClientHolder, None] = {}
        self.unlocked_writes: dict[int, int] = {}
        self.replies: dict[int, Granted] = {}
        self._wanted_tables: set[int] = set()
        """The tables for whose catalog lock others have waited."""
        self._locked_ids: dict[int, int] = {}
        """By `stable_id`, the id with which a table was last passed to `take_wanted`."""
        self.on_lost: Callable[[], None] = lambda: None
        self._refused_until_s: dict[int, float] = {}
        self._is_ticking = self._is_probing = False
        self._reported_s = 0.0
        answer_for_locks(self.questions)
        answer_for_held_rows(self.questions)
        answer_for_fences(self.questions)

    @staticmethod
    def of(session: Any) -> LockTable:
        """Return the table that a session's dispatcher uses."""
        table: LockTable = session.root.unordered.backend.locks
        return table

    def open(self) -> None:
        """Begin a session with the manager, if there is none, in order to receive notices and questions."""
        self.backend.flush_locks()

    def on_session_closed(self, settings: object) -> None:
        """Roll back the transactions that a subsession leaves open; see `ClientHolder.on_session_closed`."""
        with self.mutex:
            by_mode = (each for modes in self.queues.table_holders.values() for each in modes.values())
            holders = dict.fromkeys(chain(self.writers, self.logging, *by_mode))
        for each in holders:
            cast("ClientHolder", each).on_session_closed(settings)

    # Writes without locks.

    def unless_locked(self, tables: Collection[int], send: Callable[[], None]) -> bool:
        """Call `send_unlocked` if no lock of any client could stop a write to the tables."""
        queues = self.queues
        with self.mutex:
            is_free = not any(map(queues.counts.get, tables))
            if is_free and not queues.owns_all:
                is_free = not self._lacking_rights(tables)
            if is_free and queues.table_holders:
                is_free = not any(queues.may_block(each, LockMode.ROW_EXCLUSIVE) for each in tables)
            if is_free:
                self.send_unlocked(tables, send)
            return is_free

    def send_unlocked(self, tables: Collection[int], send: Callable[[], None]) -> None:
        """Call `send` for a write that takes no row locks. A later lock reads after that write."""
        with self.mutex:
            if len(self.unlocked_writes) > WRITTEN_TABLES_MAX:
                self.unlocked_writes = {
                    table: self.unlocked_writes[table] for table in self._written_tables()
                }
            send()
            self.unlocked_writes.update(dict.fromkeys(tables, self.backend.last_number))

    def request_rights(self, tables: Collection[int]) -> Steps[bool]:
        """Ask for the rights that `unless_locked` needs; return whether they were lacking and have come."""
        now_s = time.monotonic()
        with self.mutex:
            lacking = self._lacking_rights(tables)
            if not lacking or any(now_s < self._refused_until_s.get(each, now_s) for each in tables):
                return False
            waiters = [self.begin(x, 0.0) for x in map(_weak_trial, lacking) if not self.queues.covers(x)]
        self.wake()
        for each in waiters:
            yield each.done
            each.done.result()
        with self.mutex:
            refused = {each.table: now_s + REFUSED_S for each in self._lacking_rights(tables)}
            self._refused_until_s = {x: y for x, y in self._refused_until_s.items() if now_s < y} | refused
        return not refused

    def _lacking_rights(self, tables: Iterable[int]) -> list[Space]:
        spaces = [Space(table, is_relation) for table in tables for is_relation in (False, True)]
        return [each for each in spaces if not self.queues.may_write_unlocked(each)]

    def is_being_written(self, table: int) -> bool:
        """Return whether a table has locked rows here, or a write from `unless_locked` in flight."""
        n_locked = self.queues.counts.get(table)
        return bool(n_locked) or self.backend.is_in_flight(self.unlocked_writes.get(table, 0))

    def _written_tables(self) -> list[int]:
        return [table for table, number in self.unlocked_writes.items() if self.backend.is_in_flight(number)]

    def has_active(self, since_s: float) -> bool:
        """Return whether one of the `writers` has run a statement since a time, and does not wait."""
        with self.mutex:
            return any(each.active_s > since_s and each.wait is None for each in self.writers)

    # Waits.

    def begin(self, request: Wait | Trial, timeout_s: float) -> Waiter:
        """Begin a request, or raise `DeadlockError` if it could never end.

        The caller holds the mutex, and calls `wake` after releasing it.
        """
        queues = self.queues
        if not isinstance(request, Trial):
            request.statement = RUNNING.statement
            if RUNNING.awaits_caller is not None and RUNNING.awaits_caller(request):
                raise self_deadlock()
            if own := queues.own_blockers(request):
                cycle = map(activity_of, queues.cycle_through(request))
                raise deadlock(cycle, is_lasting=any(each.is_lasting for each in own))
            if any(
                has_interrupted(cast("ClientHolder", each).thread) for each in queues.holders_for(request)
            ):
                raise LockNotAvailableError(
                    "a signal handler cannot wait for a lock of the code that it has interrupted; "
                    "run the statement after the handler has returned"
                )
        if not self._is_ticking:
            self.backend.call_later(TICK_S, self._tick)
            self._is_ticking = True
        now_s, waiter = time.monotonic(), request.context or Waiter()
        request.context, waiter.end_s = waiter, now_s + timeout_s if timeout_s else None
        if isinstance(request, Trial):
            queues.begin_trial(request)
        else:
            queues.begin_wait(request, now_s)
            queues.grant()  # The new wait can let a request pass its queue.
        return waiter

    def withdraw(self, request: Wait | Trial, error: Exception | None = None) -> None:
        """End a request, with an `error` for its waiter, unless it has ended."""
        with self.mutex:
            is_open = request.holder.wait is request or request.number in self.queues.requests
            if is_open:
                self.queues.withdraw(request)
                self.queues.grant()
        if is_open and error is not None:
            fail(request.context.done, error)
        self.wake()

    def is_blocked_by(self, wait: Wait, party: Party) -> bool:
        """Return whether a party of this client has a lock that stops a wait, which may be of another client.

        It takes no mutex, since the caller holds that of the other client.
        """
        queues = self.queues
        holders: Iterable[Holder] = ()
        if isinstance(wait, NameWait):
            weakest = LockStrength.UPDATE - wait.strength
            holders = (x for x, held in queues.holders.get(wait.name, {}).copy().items() if held >= weakest)
        elif isinstance(wait, TableWait):
            modes = queues.table_holders.get(wait.table, {})
            holders = (x for mode in wait.mode.conflicts for x in list(modes.get(mode, ())))
        elif isinstance(wait.lock, TableState):
            holders = (x for x, tables in self.logging.copy().items() if wait.lock.table in tables)
        return party is not wait.holder.party and any(each.party is party for each in holders)

    def watch(self, table: TableSchema, timeout_s: float) -> LoggedWait:
        """Begin a wait for a change of a table's catalog lock, for a caller that holds no locks."""
        wait = LoggedWait(ClientHolder(Party()), TableState.of(table), since_s=time.monotonic())
        wait.context = Waiter(table=table)
        with self.mutex:
            self.begin(wait, timeout_s)
        self.wake()
        return wait

    def take_wanted(self, table: TableSchema) -> int | None:
        """Before taking a catalog lock, return the table's id at the last one, if others had to wait then."""
        self.open()
        with self.mutex:
            last = self._locked_ids.get(table.stable_id)
            if len(self._locked_ids) > TABLES_MAX:
                self._locked_ids.clear()
            self._locked_ids[table.stable_id] = table.id
            if last not in self._wanted_tables:
                return None
            self._wanted_tables.remove(last)
            return last

    def sees_implicit(self, table: TableSchema) -> bool:
        """Return whether the rows of the transaction that has fenced a table probably have locks."""
        if table.id in self.implicit:
            return True
        reply = self.replies.get(table.id)
        is_central = not self.queues.may_grant(table.id, is_relation=False, is_weak=True)
        return is_central and reply is not None and table.locked_by in reply.examiners

    def _report_waits(self, tables: Iterable[TableSchema | None]) -> None:
        """Report the waits for fenced tables to storage, which shows them in the status of the cluster."""
        if ids := tuple({x.id for x in tables if x is not None and x.fence and x.fence.is_lasting}):
            with suppress(ClosedError):
                for process in self.backend.responding_storages():
                    self.backend.out_of_band.ask(process, partial(Waiting, tables=ids))

    def all_waits(self) -> list[Wait]:
        """Return the waits of every kind."""
        with self.mutex:
            return self.queues.all_waits()

    def _tick(self) -> None:
        now_s, queues = time.monotonic(), self.queues
        self._wake()
        with self.mutex:
            requests = dict.fromkeys((*queues.all_waits(), *queues.requests.values()))
            expired = [x for x in requests if x.context.end_s is not None and x.context.end_s <= now_s]
            queues.tick(now_s)
            self._is_ticking = bool(requests)
            if self._is_ticking:
                with suppress(ClosedError):
                    self.backend.call_later(TICK_S, self._tick)
        for each in expired:
            self.withdraw(each, lock_timeout())
        self.wake()
        if now_s >= self._reported_s + WAIT_S / 4:
            self._reported_s = now_s
            self._report_waits(each.context.table for each in requests)
            log_long_waits(self, self.listing, now_s)
        if queues.requests and not (self._is_probing or self.backend.reaches_leader):
            self._probe()

    def _probe(self) -> None:
        """Let the requests to the manager fail when and as any other request to the leader would."""

        def on_done(lookup: Future[Any]) -> None:
            self._is_probing = False
            if isinstance(error := lookup.exception(), Exception):
                self.fail_requests(error)

        self._is_probing = True
        with suppress(ClosedError):
            self.backend.catalog.refresh().add_done_callback(on_done)

    def fail_requests(self, error: Exception) -> None:
        """End all requests to the manager."""
        with self.mutex:
            requests = list(self.queues.requests.values())
        for each in requests:
            self.withdraw(each, error)

    # For the client core and its driver, in the store's thread.

    @property
    def needs_report(self) -> bool:
        """See `LockEndpoint.needs_report`."""
        return self.queues.needs_report

    def report(self) -> LockReport:
        """See `LockEndpoint.report`."""
        with self.mutex:
            report = self.queues.report(time.monotonic())
            self.questions.repeat()
            return report

    def take_requests(self) -> LockRequests | None:
        """See `LockEndpoint.take_requests`."""
        if not self.queues.outbox:
            return None
        with self.mutex:
            items, self.queues.outbox = self.queues.outbox, []
        return LockRequests(tuple(items))

    def on_rejoined(self) -> None:
        """Continue under a new identity. Advisory locks have ended with the old one."""
        queues = self.queues
        with self.mutex:
            for name in [each for each in queues.non_rows if each[0] == ADVISORY]:
                for holder in list(queues.holders[name]):
                    queues.release(holder, [name])
            queues.on_rejoined()
            queues.grant()
        self.wake()

    def on_replies(self, replies: LockReplies) -> None:
        """Handle a message of the manager."""
        with self.mutex:
            events = self.queues.on_replies(replies)
            self._record(events)
        for space in events.recalled:
            number = self.unlocked_writes.get(space.table, 0)
            self.backend.after_writes(number, partial(self._surrender, space))
        for holder in events.lost:
            cast("ClientHolder", holder).lose(ConflictError(LOST))
        if events.lost:
            self.on_lost()
        for wait, report in events.victims.items():
            fail(wait.context.done, deadlock(report.cycle, is_lasting=report.is_lasting))
        for trial in (each for each in events.replies if isinstance(each, Trial)):
            trial.context.done.set_result(None)
        for item in events.others:
            self.questions.on_item(item)
        if self.queues.needs_report:
            self.backend.flush_locks()
        self.wake()

    def _record(self, events: Events) -> None:
        if len(self.replies) + len(self._wanted_tables) > TABLES_MAX:
            self.replies, self._wanted_tables = {}, set()
        self._wanted_tables.update(events.wanted_tables)
        for request, reply in events.replies.items():
            request.context.reply = reply
            if reply is not None and isinstance(request, Trial) and request.mode is None:
                self.replies[request.table] = reply

    def _surrender(self, space: Space) -> None:
        with self.mutex:
            self.queues.surrender(space, time.monotonic())
        self.wake()


def _weak_trial(space: Space) -> Trial:
    """Return a request for no lock, after which the manager delegates a space if it can."""
    holder = ClientHolder(Party())
    holder.is_weak = True
    return Trial(
        holder, space.table, [], mode=LockMode.ROW_EXCLUSIVE if space.is_relation else None, n_wanted=0
    )
