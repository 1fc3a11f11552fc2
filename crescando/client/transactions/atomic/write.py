"""Run one all-or-nothing write: as a guarded write if its guards are known, and otherwise as a transaction.

Most writes need neither, and are sent as `speculative` commits without coming here.

A guarded write that aborts does not report why. Only then does the client look for the cause, and it sends
the write again if there is none any longer.

A plain write runs here too if it supplies identity keys, because its outcome decides whether they count, or
if it needs a `preparation`, its `returned_size` must be measured first, or it must look for `repeated_rows`.
So does one that is plain except for a global key; see `_is_partial`.
"""

from collections.abc import Callable, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from itertools import count, groupby
from typing import TYPE_CHECKING, cast

from msgspec.structs import replace

from crescando.client.execution.batches import (
    BatchSource,
    Rebindable,
    combine_writes,
    rows_of,
    writes_of,
)
from crescando.client.execution.claims import Claims, may_have_applied, stored_key, supplied_keys
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.generation import Generation
from crescando.client.execution.preparation import Preparation, SizeEstimate, can_fork
from crescando.client.execution.row_draws import needs_search
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Steps
from crescando.client.futures.workers import WorkerPool
from crescando.client.integrity.violations import PendingViolationError, still_pending
from crescando.client.locks.catalog import await_change
from crescando.client.locks.deadlocks import RUNNING, LastingDeadlockError, for_caller, self_deadlock
from crescando.client.locks.table import LockTable
from crescando.client.locks.turns import related_names
from crescando.client.transactions import write_paths
from crescando.client.transactions.atomic import returned_size
from crescando.client.transactions.atomic.failures import CANCELLED, WITHOUT_EFFECT
from crescando.client.transactions.atomic.guarded import Guard, guarded_write
from crescando.client.transactions.atomic.infallible import is_all_or_nothing, may_reject
from crescando.client.transactions.atomic.speculative import Speculation, speculative_commit
from crescando.client.transactions.buffer import growth
from crescando.client.transactions.buffer.conflicts import depends_on_rows
from crescando.client.transactions.merging.errors import UnmergeableError, declining
from crescando.client.transactions.mode import Mode
from crescando.client.transactions.retry import BACKOFF_MAX_S, BACKOFF_S
from crescando.client.transactions.starvation import Retry
from crescando.client.transactions.write_paths import Choice, Form, Route, WriteFacts
from crescando.common.clock import time
from crescando.common.threads import Future
from crescando.compute.statement.shape import STEPS_MAX, Kind
from crescando.engine.write_results import Count
from crescando.errors import (
    ConflictError,
    CountUnknownError,
    MemoryFullError,
    OperationError,
    ReadCancelledError,
    ReadFailedError,
    ReadLostError,
    RefusedError,
    RowsRejectedError,
    StatementError,
    TableChangedError,
    TransactionTooLargeError,
    TypeMismatchError,
)
from crescando.expressions.binder.sizes import checked_size, size_of
from crescando.locking.queues import Wait
from crescando.roles.protocol.commits import (
    CONFLICT_MESSAGE,
    must_wait,
    needs_commit,
    require_writable,
    unwritable,
)
from crescando.roles.protocol.requests import Request, SchemaChanged, WriteOutcome
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.types import FULL_RING, Position

if TYPE_CHECKING:
    from crescando.client.transactions.atomic.update_guards import UpdateGuard
    from crescando.client.transactions.commit.passage import Passage
    from crescando.client.transactions.dispatcher import TransactionDispatcher


Pause = Callable[[float, Promise[None] | None], Steps[None]]
"""Waits for some seconds, but only until a promise is done or the session closes."""

_ALTERED = "a table that it uses was locked or altered"

_TOO_LARGE = "54000"

_MODE = Mode("read committed")
"""Validates only the reads of the write itself, and takes no snapshot."""

_VALIDATED_ROWS_MAX = 1_024
"""Up to this size, a write is validated in a transaction before its keys move a counter in the catalog."""


def is_plain(dispatcher: Dispatcher, request: Request, *, avoids_fence: bool = False) -> bool:
    """Return whether a write satisfies the rules of its tables, and is atomic enough, if sent as it is."""
    is_atomic = _is_atomic(dispatcher, request)
    for each in writes_of(request):
        key = "needs_commit", id(each.shape), id(schema := _schema(each))
        if (found := dispatcher.statements.get(key)) is None:
            needs_more = bool(unwritable(schema)) or needs_commit(each.shape, schema)
            found = needs_more, schema.is_constrained or each.shape.checks_length, each.shape, schema
            dispatcher.cache(key, found)
        if found[0] or depends_on_rows(each):
            return False
        if schema.fence is not None and not avoids_fence and must_wait(each.shape, schema):
            return False
        is_atomic = is_atomic or found[1]
    if not is_atomic:
        return True
    return is_all_or_nothing(dispatcher, request) and not is_bulk(dispatcher, request)


def _is_atomic(dispatcher: Dispatcher, request: Request) -> bool:
    return request.is_atomic or (not dispatcher.is_transaction and dispatcher.order.is_atomic)


def is_bulk(dispatcher: Dispatcher, request: Request) -> bool:
    """Return whether the parts of an insert are too many for one message."""
    if not (request.steps and request.shape.columns):
        return False
    writes = writes_of(request)
    if sum(map(rows_of, writes)) > write_paths.REQUEST_ROWS or len(writes) > STEPS_MAX:
        return True
    return size_of(request) > dispatcher.backend.request_bytes_max


def speculation_of(dispatcher: Dispatcher, request: Request, pending: Pending) -> Speculation | None:
    """Return a write that is not plain as a speculative commit, if that is its best form."""
    if (commit := speculative_commit(dispatcher, request, pending.source)) is None:
        return None
    if is_bulk(dispatcher, request) or _is_row_statement(dispatcher, request):
        return None
    return Speculation(dispatcher, request, commit, pending)


def _is_partial(writes: Sequence[Request]) -> bool:
    """Return whether a write needs a commit only for a global key, and so still rejects single rows."""
    if not any(_schema(each).global_key for each in writes):
        return False
    return not any(_schema(x).is_constrained or x.shape.checks_length or depends_on_rows(x) for x in writes)


class _RowsLockedError(ConflictError):
    """A write was not sent, because it may have to wait for row locks."""


class _WaitedError(Exception):
    """A write has waited for a lock, and must be planned again."""


def send_unless_locked(session: Dispatcher, request: Request, send: Callable[[], None]) -> bool:
    """Call `send`, unless the session observes row locks and a table that a write involves has some."""
    if not session.observes_locks:
        send()
        return True
    return LockTable.of(session).unless_locked(_involved_tables(session, request), send)


def _involved_tables(session: Dispatcher, request: Request) -> list[int]:
    tables, schemas = [], [request.schema, *[each.schema for each in request.steps]]
    for schema in {id(each): each for each in schemas if each is not None}.values():
        tables += [schema.id, *[each.id for each in _relatives(session, schema)]]
    return tables


def _relatives(session: Dispatcher, schema: TableSchema) -> list[TableSchema]:
    """Return the current definitions of the other tables that share a foreign key with one."""
    if (found := session.statements.get(key := ("relatives", id(schema)))) is None:
        session.cache(key, found := (sorted(related_names(schema) - {schema.name}), schema))
    return [each for each in map(session.catalog().get, found[0]) if each is not None] if found[0] else []


def _prefers_transaction(session: Dispatcher, request: Request) -> bool:
    """Transactions share a round, whereas guarded writes are validated one by one but need no lookup."""
    from crescando.client.transactions.atomic.claimed import names_few_rows
    from crescando.client.transactions.commit.rounds import Rounds

    if session.party is None or not session.locking.is_default or _schema(request).fence is not None:
        return False
    if _is_row_statement(session, request):
        return not (request.shape.columns and Rounds.of(session).is_alone())
    is_being_written = LockTable.of(session).is_being_written(_schema(request).id)
    return is_being_written and names_few_rows(session, writes_of(request))


def _is_row_statement(session: Dispatcher, request: Request) -> bool:
    """Return whether a server's transaction could run a write on one row, which it finds without the log."""
    if session.party is None or not (session.locking.is_default and session.has_replica):
        return False
    from crescando.client.transactions.buffer.layout import layout_of
    from crescando.client.transactions.buffer.row_statements import row_statement

    return bool(row_statement(layout_of(session, _schema(request)), request))


class AtomicWrite:
    """A write and the promise of its outcome. `dispatcher` must bypass the session's order.

    `generation` has supplied the write's identity values, and is settled when the write ends. If the write
    `is_estimated`, storage is asked whether it is large.

    Attributes
    ----------
    commit : Request or None
        Its form as a guarded write, if it needs and has one.
    sent : Pending or None
        The first attempt, if the caller has sent the result of `first_attempt`.
    """

    _retry: Retry
    """Set by `steps`."""

    def __init__(
        self,
        dispatcher: Dispatcher,
        request: Request,
        pending: Pending,
        generation: Generation,
        *,
        is_estimated: bool = False,
    ) -> None:
        self._is_estimated = is_estimated
        self._has_met_fence = self._has_waited = self._has_conflicted = False
        self._may_fork = True
        self._reached: set[str] = set()
        """The tables of the latest transaction that has failed, including those of its cascades."""
        self._claims_rows = False
        """Whether it has met locks, and is too large to take one for each row."""
        self.pending = pending
        self.sent: Pending | None = None
        self._woken: Promise[None] | None = None
        self._transaction: TransactionDispatcher | None = None
        self._dispatcher, self._source, self._inputs = dispatcher, pending.source, pending.inputs
        self._generation = generation
        self._awaits_caller = RUNNING.awaits_caller
        self._last_wait: Wait | None = None
        self._clock = CLOCK.get()  # Its steps can evaluate defaults, and run in another thread.
        self._returns: list[Promise[None]] = []
        self._plan(request)

    @property
    def has_claims(self) -> bool:
        """Whether the write may move an identity counter."""
        return bool(self._claims.keys)

    @property
    def is_withdrawn(self) -> bool:
        """Whether the caller has cancelled the write, so that no further attempt may begin."""
        if self._estimate is not None and self.is_plain:
            return self.is_cancelled  # Whatever its size, a plain write outlasts the task that awaited it.
        return getattr(self.pending, "is_withdrawn", False)

    @property
    def is_cancelled(self) -> bool:
        """Whether the current attempt must end too, unless it has been sent."""
        return getattr(self.pending, "is_cancelled", False)

    def _plan(self, request: Request) -> None:
        self._request, self._writes = request, writes_of(request)
        self._updates: list[UpdateGuard] = []
        self.commit: Request | None = None
        self._replaces = False
        """Whether `commit` consists of `replacements`, whose counts are not those of the writes."""
        for schema in map(_schema, self._writes):
            if schema.view:  # Only the store knows whether a table is still followed.
                require_writable(schema)
        dispatcher, writes = self._dispatcher, self._writes
        keys = supplied_keys(writes) if self._generation.has_keys else ()
        self._claims = Claims(dispatcher.backend, keys, self._generation.current)
        is_fenced = _is_fenced(writes)
        self._is_stopped = is_fenced and any(_schema(each).blocks_writes for each in writes)
        """Whether a lock makes it wait."""
        self._is_overlapping = False
        """Whether its rows may be among those of the transaction that has fenced its table."""
        self._passage: Passage | None = None
        self.is_plain = is_plain(dispatcher, request, avoids_fence=True)
        self._is_partial = not (self.is_plain or _is_atomic(dispatcher, request)) and _is_partial(writes)
        self._lengthening = [each for each in writes if growth.may_lengthen(dispatcher, each)]
        self._needs_search = needs_search(request, self._source)
        self._needs_numbers = False
        """Whether it draws random values for equal rows, which only a transaction can distinguish."""
        self._estimate: SizeEstimate | None = None
        if self._is_estimated:
            self._estimate = SizeEstimate(dispatcher.backend, request)
        self._may_return_much = bool(request.steps or request.shape.returning) and (
            returned_size.needs_measuring(dispatcher, writes)
        )
        if self.has_claims and (self.is_plain or self._skips_duplicates):
            writes = self._claims.reporting(writes)
        self._sent_writes = writes
        self._is_load = False
        """Whether it inserts more than a message should hold, so that a transaction must load its rows."""
        if self.is_plain and not is_fenced:
            self._direct: Request | None = completed(request, writes)
            return
        may_load = self._may_fork and not self._is_partial
        try:
            if may_load and write_paths.is_large_insert([self._writes]):
                checked_size(request, dispatcher.backend.request_bytes_max)
                self._is_load = is_bulk(dispatcher, request) and _schema(request).fence is None
            if not self._is_load:
                self._plan_commit()
        except StatementError as error:
            if error.sqlstate != _TOO_LARGE or not (may_load and write_paths.is_loadable([self._writes])):
                raise
            self._is_load = True
        self._pass_fences()
        self._direct = self.commit

    def _plan_commit(self) -> None:
        from crescando.client.transactions.atomic.inserts import replacements

        dispatcher, request, bytes_max = (
            self._dispatcher,
            self._request,
            self._dispatcher.backend.request_bytes_max,
        )
        prefers_guards = self._estimate is not None or not _prefers_transaction(dispatcher, request)
        prefers_guards = prefers_guards or speculation_of(dispatcher, request, self.pending) is not None
        if prefers_guards and (guards := [] if self.is_plain else self._guards()) is not None:
            self.commit = checked_size(guarded_write(guards, self._sent_writes), bytes_max)
        elif _schema(request).global_key and (replacing := replacements(dispatcher, self._writes)):
            self.commit = checked_size(guarded_write((), replacing), bytes_max)
            self._replaces = True

    def _pass_fences(self) -> None:
        """Extend the `commit` for the fences of its tables, or withdraw it if it must wait."""
        if self.commit is None or not any(each.schema and each.schema.fence for each in self.commit.steps):
            return
        from crescando.client.transactions.commit.passage import passage_for, steps_of

        self._passage = passage_for(self._dispatcher, steps_of(self.commit))
        self.commit = None if self._passage is None else self._passage.added_to(self.commit)
        self._is_stopped |= self._passage is None

    @property
    def _fenced(self) -> list[TableSchema]:
        """Those of its tables that a transaction has fenced."""
        tables = [each.schema for each in (self.commit.steps if self.commit else self._writes)]
        return [each for each in tables if each and each.fence and each.fence.is_lasting]

    def _is_blocked(self) -> Steps[bool]:
        """Return whether a transaction's fence would abort the `commit` now."""
        if self._passage is None or self.commit is None or not self._fenced:
            return False
        return not (yield from self._passage.is_open(self._dispatcher))

    @property
    def _skips_duplicates(self) -> bool:
        return getattr(self._source, "skips_duplicates", False)

    @property
    def _has_pending_rules(self) -> bool:
        return any(_schema(each).pending is not None for each in self._writes)

    @property
    def estimating(self) -> Promise[None] | None:
        """What to wait for until it is known whether the write `is_large`."""
        return None if self._estimate is None or self._estimate.done.done() else self._estimate.done

    @property
    def is_large(self) -> bool:
        """Whether it must be prepared because of its many rows, as far as is known."""
        return self._estimate is not None and self._estimate.turn is not None

    @property
    def may_be_overtaken(self) -> bool:
        """Whether the later operations of its session need not wait for it."""
        takes_locks = (transaction := self._transaction) is not None and transaction.mode.locks
        is_slow = self.is_large or self._has_met_fence or takes_locks
        return getattr(self.pending, "is_blocking", False) and is_slow and not self._generation.has_keys

    def release_small(self) -> Request | Speculation | None:
        """Return what to send for a write that has waited only for its estimate, and turned out small."""
        if self._estimate is None or self.is_large or self._lengthening or self._may_return_much:
            return None
        return None if self._needs_search else self.accept_size()

    @property
    def needs_size(self) -> bool:
        """Whether only the measurement of its returned rows keeps the write from being pipelined."""
        return self._may_return_much and self.measurable() is not None

    def measurable(self) -> Request | None:
        """Return the request, if its effect on the rows of later writes can be estimated in advance."""
        if self._direct is None or self._lengthening or self._replaces or self.is_large or self._needs_search:
            return None
        return self._request

    def measure(self, requests: Sequence[Request]) -> Steps[int]:
        """Run `returned_size.count_fitting` until this write is cancelled."""
        return self._until_cancelled(returned_size.count_fitting(self._dispatcher, requests))

    def accept_size(self) -> Request | Speculation | None:
        """Record that the returned rows fit; return the write if it now only needs to be sent."""
        self._may_return_much = False
        if self._generation.is_needed or self.has_claims or self.is_withdrawn:
            return None
        if self._dispatcher.observes_locks:
            return None
        if self.is_plain:
            return None if self.commit else self._direct
        return self._speculation(self.pending)

    def _speculation(self, pending: Pending) -> Speculation | None:
        """Return what replaces the guards of a write that storage has not prepared, if anything."""
        if self.commit is None or self.is_plain or self.is_large or self._lengthening:
            return None
        request = completed(self._request, self._sent_writes)
        commit = speculative_commit(self._dispatcher, request, self._source)
        return None if commit is None else Speculation(self._dispatcher, request, commit, pending)

    def first_attempt(self) -> Request | None:
        """Return the request with which the write can begin at once, if there is one."""
        is_measured = self._lengthening or self._may_return_much or self.is_large or self._needs_search
        is_ready = self._direct is not None and not (self.is_withdrawn or is_measured or self._replaces)
        if self._is_partial and sum(map(rows_of, self._writes)) > 1:
            return None  # No later write may overtake it: if it aborts, its valid rows must still be written.
        if self.commit is not None and (self._has_pending_rules or self._passage is not None):
            return None  # Nor this one, which may have to wait for them.
        return self._direct if is_ready and self._claims.are_reserved and self._claims.take() else None

    def send(self, request: Request, sent: Pending, *, may_defer: bool = False) -> None:
        """Send an attempt, or fail it so that the next takes locks."""
        if not send_unless_locked(self._dispatcher, request, self._submission(request, sent, may_defer)):
            sent.fail(_RowsLockedError())

    def _submission(self, request: Request, sent: Pending, may_defer: bool) -> Callable[[], None]:
        sent.sessions = self._dispatcher.sessions
        if (speculation := self._speculation(sent)) is not None:
            return speculation.send
        return partial(self._dispatcher.backend.submit_batch, (request,), (sent,), may_defer=may_defer)

    def settle_first_attempt(self) -> list[Promise[None]]:
        """End a write whose first attempt has succeeded; return what its caller must still wait for."""
        assert self.sent is not None
        self._returns += [*self._settle(self.sent), *self._generation.settle()]
        return [each for each in self._returns if not each.done()]

    def _settle(self, sent: Pending) -> list[Promise[None]]:
        if (error := sent.exception()) is not None:
            return self._claims.settle(is_stored=may_have_applied(error))
        if self._replaces:
            return self._claims.settle(is_stored=True)
        return self._claims.settle_each(partial(stored_key, self._sent_writes, sent.result()))

    def _parts(self) -> tuple[list[list[Request]], Sequence[Rebindable]]:
        """Return the writes of each request that this one combines, and their sources."""
        source = self._source
        while hasattr(source, "origin"):  # It was resent.
            source = source.origin
        if isinstance(source, BatchSource):
            return [[each] for each in self._writes], source.sources
        return [self._writes], [source]

    def _guards(self) -> list[Guard] | None:
        """Return guards that fail exactly if the write would, or None if only a transaction can decide."""
        from crescando.client.transactions.atomic.inserts import insert_guards
        from crescando.client.transactions.atomic.update_guards import UpdateGuard, satisfies_checks
        from crescando.client.transactions.buffer.layout import layout_of

        dispatcher, writes, schema = self._dispatcher, self._writes, _schema(self._request)
        inserts = [each for each in writes if each.shape.columns]
        skips_duplicates = self._skips_duplicates
        is_insert = not skips_duplicates and all(each.shape.kind is Kind.INSERT for each in writes)
        if (
            self._is_stopped
            or any(each.schema != schema for each in writes[1:])
            or any(map(depends_on_rows, writes))
        ):
            return None
        if len(writes) > 1 and not (is_insert or self._request.is_atomic):
            return None  # In a write batch, a write sees the earlier ones, but a guard does not.
        layout = layout_of(dispatcher, schema)
        for index, write in enumerate(writes):
            if write.shape.columns:
                if needs_commit(write.shape, schema) and not is_insert:
                    return None
            elif layout.changes_keys(write.shape):
                return None
            elif may_reject(dispatcher, write) or not satisfies_checks(layout, write):
                if any(each.shape.columns for each in writes[:index]):
                    return None
                self._updates.append(UpdateGuard(layout, write))
        guards = insert_guards(dispatcher, inserts, skips_duplicates) if inserts else []
        return None if guards is None else [*guards, *(each.guard for each in self._updates)]

    def steps(self, pause: Pause, *, is_overtaken: bool) -> Steps[WriteOutcome]:
        """Run the write, or continue after `sent`, until it takes effect, fails or times out.

        If `is_overtaken`, a later write of the session has taken effect, so this one no longer may.
        """
        try:
            with Retry(self._dispatcher) as self._retry:
                outcome = yield from self._until_cancelled(self._attempts(pause, is_overtaken))
        except ReadCancelledError:
            self._release()  # The store may be unreachable, so the caller does not wait.
            raise
        except Exception:
            yield from self._release()
            raise
        yield from self._release()
        return outcome

    def wake(self) -> None:
        """End the current wait if the write has been cancelled; any thread may call this."""
        if self.is_cancelled and (woken := self._woken) is not None:
            woken.set_result(None)

    def _note_wait(self, wait: Wait) -> bool:
        """See `RUNNING.awaits_caller`. The caller of a handle may block only after the wait has begun."""
        self._last_wait = wait
        return self._awaits_caller is not None and self._awaits_caller(wait)

    def break_deadlock(self, awaits_caller: Callable[[Wait], bool]) -> None:
        """Fail if it waits for a transaction of a thread that has blocked on it."""
        if (wait := self._last_wait) is not None and awaits_caller(wait):
            self._awaits_caller = awaits_caller  # A watch of the catalog ignores the error, and begins again.
            LockTable.of(self._dispatcher).withdraw(wait, self_deadlock())

    def _until_cancelled[T](self, steps: Steps[T]) -> Steps[T]:
        """Run steps, but end them after a cancellation unless the write may have taken effect."""
        has_effect = False
        with closing(steps):
            while True:
                try:
                    awaited = for_caller(self._note_wait, self._clock.run, next, steps)
                except StopIteration as stop:
                    return cast("T", stop.value)
                if not (has_effect or awaited.done()):
                    self._woken = woken = Promise[None]()
                    awaited.add_done_callback(partial(_wake, woken))
                    self.wake()
                    yield woken
                    if not (awaited.done() or isinstance(awaited, Pending)):
                        raise ReadCancelledError(CANCELLED)
                if not isinstance(awaited, Pending):
                    yield awaited
                    continue
                if self.is_cancelled and not awaited.done():
                    self._dispatcher.backend.cancel((awaited,))
                    if self._transaction is not None:
                        self._transaction.cancel()
                yield awaited
                error = awaited.exception()
                has_effect |= may_have_applied(error) if error else isinstance(awaited.result(), WriteOutcome)

    def _release(self) -> list[Promise[None]]:
        """Return the identity values that are still claimed; those that were stored have been settled."""
        return [*self._claims.settle(is_stored=False), *self._generation.settle()]

    def _attempts(self, pause: Pause, is_overtaken: bool) -> Steps[WriteOutcome]:
        dispatcher, sent = self._dispatcher, self.sent
        reason, end_s = "", time.monotonic() + dispatcher.timeout_s
        if _has_locked_relative(dispatcher, self._request):
            self._retry.take(self._used_tables())  # Its first attempt may already outlast that lock.
        for n_failures in count():
            try:
                if reason == CONFLICT_MESSAGE and (yield from self._is_blocked()):
                    reason = self._meet_fence()
                    if self._direct is not None and not is_overtaken:
                        yield from self._await_lock(pause, end_s)
                if reason == CONFLICT_MESSAGE and self.commit is not None and not self.is_plain:
                    if not self._is_partial:
                        yield from self._raise_cause()
                    elif is_overtaken:
                        outcome = yield from self._in_transaction(commits=False)
                        if not any(each.affected for each in outcome.counts):
                            return outcome
                    else:
                        self._direct = self.commit = None
                if reason and (is_overtaken or time.monotonic() >= end_s):
                    break
                if sent is None and self.is_withdrawn:
                    raise ReadCancelledError(CANCELLED)
                return (yield from self._attempt() if sent is None else self._outcome(sent))
            except _RowsLockedError:
                if not dispatcher.locking.is_default:
                    self._keep_partial()
                yield from self._meet_locks()
            except _WaitedError:
                yield from self._follow_schema()
                reason, end_s = "", time.monotonic() + dispatcher.timeout_s
            except LastingDeadlockError:
                raise
            except MemoryFullError:
                raise  # The attempt's own fork may have changed the catalog, which is no reason to repeat it.
            except (ConflictError, ReadLostError) as error:
                reason, self._has_conflicted = str(error), True
                self._has_met_fence |= reason != CONFLICT_MESSAGE and bool(self._fenced)
                self._retry.note_conflict(self._used_tables())
                if reason != CONFLICT_MESSAGE or self.commit is None:
                    is_same = not (yield from self._follow_schema())
                    if is_same and reason != CONFLICT_MESSAGE and not is_overtaken:
                        yield from self._await_lock(pause, end_s)
            except (SchemaChanged, RefusedError) as error:
                if not (yield from self._follow_schema()) and isinstance(error, RefusedError):
                    raise
                # As for any write, a schema change may cost it its place in the order.
                reason, is_overtaken = _ALTERED, False
            except RowsRejectedError as error:
                if error._is_confirmed:
                    raise
                # The client evaluates checks, which another session may have dropped.
                planned = list(map(_schema, self._writes))
                with suppress(OperationError):
                    yield from self._follow_schema()
                if list(map(_schema, self._writes)) == planned:
                    raise
                reason, is_overtaken = _ALTERED, False
            sent, has_waited, self._has_waited = None, self._has_waited, False
            if reason in ("", _ALTERED):  # A conflict has taken its turns already.
                self._retry.take(self._used_tables())
            if n_failures and not has_waited:
                ceiling_s = min(BACKOFF_MAX_S, BACKOFF_S * 2 ** min(n_failures, 16))
                yield from pause(ceiling_s * dispatcher.nonce()[0] / 255, None)
        if reason == CONFLICT_MESSAGE:
            reason = "other writes changed the rows that it depends on; run it again"
        raise ConflictError(f"the write to table {_schema(self._request).name!r} had no effect: {reason}")

    def _meet_locks(self) -> Steps[None]:
        """Choose how the next attempt observes the locks that may be in its tables."""
        from crescando.client.transactions.atomic.claimed import is_worth_claiming

        dispatcher = self._dispatcher
        tables = _involved_tables(dispatcher, self._direct or self._request)
        if (yield from LockTable.of(dispatcher).request_rights(tables)):
            return
        with suppress(*WITHOUT_EFFECT, ReadLostError):  # A transaction handles these.
            self._claims_rows = yield from is_worth_claiming(dispatcher, self._writes, tables)
        if not self._claims_rows:
            self._direct = self.commit = None

    def _used_tables(self) -> set[str]:
        """Return the names of the tables that an attempt may read or write."""
        return self._reached.union(*(related_names(_schema(each)) for each in self._writes))

    def _await_lock(self, pause: Pause, end_s: float) -> Steps[None]:
        """Wait until a lock in the catalog that may have stopped an attempt changes, and plan again."""
        tables = [each.schema for each in self.commit.steps] if self.commit else map(_schema, self._writes)
        locked = {each.id: each for each in tables if each is not None and each.locked_by}
        if not locked or (left_s := end_s - time.monotonic()) <= 0:
            return
        self._retry.take(each.name for each in locked.values())
        locks, changed = LockTable.of(self._dispatcher), Promise[None]()
        waits = [locks.watch(each, 0.0) for each in locked.values()]
        try:
            for wait in waits:
                wait.context.done.add_done_callback(partial(_wake, changed))
            yield from pause(left_s, changed)
        finally:
            for wait in waits:
                locks.withdraw(wait)
        self._has_waited = yield from self._follow_schema()

    def _meet_fence(self) -> str:
        """Prepare to wait for the transaction whose fence has stopped it, and return the reason."""
        from crescando.client.transactions.commit.certification import locked_reason

        fenced, self._has_met_fence, self._is_overlapping = self._fenced, True, True
        if self._waits_for_rows:
            if not self._dispatcher.locking.is_default:
                self._keep_partial()
            self._direct = self.commit = None
        return locked_reason(fenced[0])

    @property
    def _waits_for_rows(self) -> bool:
        """Whether a transaction, which knows its rows, may pass a fence that stops the direct form."""
        is_reserved = any(each.fence and each.fence.reserved for each in self._fenced)
        return is_reserved or self._dispatcher.observes_locks

    def _keep_partial(self) -> None:
        """Let a plain write reject single rows even if it runs as a transaction."""
        if self.is_plain and not _is_atomic(self._dispatcher, self._request):
            self._is_partial = not any(
                _schema(x).is_constrained or x.shape.checks_length for x in self._writes
            )

    def _attempt(self) -> Steps[WriteOutcome]:
        if (estimating := self.estimating) is not None:
            yield estimating
        if self._is_load and not (yield from can_fork(self._dispatcher.backend, [_schema(self._request).id])):
            self._may_fork = False
            self._plan(self._request)
        if self._needs_search:
            yield from self._search_equal_rows()
        if self._fenced and (self._is_stopped or (self.is_large and (yield from self._is_blocked()))):
            reason = self._meet_fence()
            if not self._waits_for_rows:
                raise ConflictError(reason)
        elif self._is_stopped or (self._direct is None and _is_fenced(self._writes) and not self._fenced):
            if not self._dispatcher.observes_locks:
                raise ConflictError(
                    next(filter(None, (unwritable(_schema(x), x.shape) for x in self._writes)))
                )
            self._direct = self.commit = None  # A transaction waits, with lock_timeout.
        if self._retry.is_starved and not (self.is_plain or self.is_large or self._fenced):
            self._direct = self.commit = None  # Only a transaction can fence its tables.
        request = self._direct
        if request is None and self.is_large and self._has_pending_rules and not self._fenced:
            raise still_pending(_schema(self._request).name)  # Without them, it may need no transaction.
        if request is None or self._needs_validation():
            return (yield from self._by_route(is_large=request is None and self.is_large))
        if self._may_return_much and not (yield from returned_size.fits(self._dispatcher, self._writes)):
            return (yield from self._reading_first())
        sent = Pending(sessions=self._dispatcher.sessions)
        with ExitStack() as locked, ExitStack() as prepared:
            yield from self._prepare(request, prepared)
            takes_locks = self._claims_rows or (self.is_large and self._dispatcher.observes_locks)
            # Its branch would keep other large writes of the table waiting too.
            if takes_locks and (yield from self._lock(locked, before_waiting=prepared.close)):
                yield from self._prepare(request, prepared)
            yield from self._claims.take_steps()
            if takes_locks:
                self._submission(request, sent, False)()
            else:
                self.send(request, sent)
            self.pending.number = sent.number
            return (yield from self._outcome(sent))

    def _lock(self, locked: ExitStack, *, before_waiting: Callable[[], None]) -> Steps[bool]:
        """Claim its rows until `locked` closes; return whether that needed a wait."""
        from crescando.client.locks.statements.implicit import StatementLocks
        from crescando.client.transactions.atomic.claimed import claims_of

        locks = locked.enter_context(closing(StatementLocks(self._dispatcher.home)))
        return locks.lock_writes(self._writes, claims_of(self._dispatcher, self._writes), before_waiting)

    def _search_equal_rows(self) -> Steps[None]:
        from crescando.client.transactions.buffer.repeated_rows import needs_numbers

        self._needs_numbers = self._needs_numbers or (
            yield from needs_numbers(self._dispatcher, self._writes)
        )
        if self._needs_numbers:
            self._keep_partial()
            self._direct = self.commit = None

    def _prepare(self, request: Request, branches: ExitStack) -> Steps[None]:
        """Have storage prepare a large or lengthening write, in the table and in each of its forks."""
        turn = None if self._estimate is None else self._estimate.turn
        parts = [(self._lengthening if turn is None else self._writes, request)]
        for each in () if turn is None or self._passage is None else self._passage.writes:
            parts.append(([replace(each, schema=self._request.schema)], each))
        for writes, sent in parts:
            if writes:
                preparation = branches.enter_context(closing(Preparation(self._dispatcher)))
                yield from preparation.steps(writes, sent, turn, self._check_wanted)

    def _check_wanted(self) -> None:
        if self.is_withdrawn:
            raise ReadCancelledError(CANCELLED)

    def _reading_first(self) -> Steps[WriteOutcome]:
        """Run a write whose returned rows storage might not be able to send."""
        self._keep_partial()
        try:
            return (yield from self._by_route(is_large=True))
        except TransactionTooLargeError as error:
            raise TransactionTooLargeError(
                f"the write to table {_schema(self._request).name!r} would return too much data, and was "
                "refused; write fewer rows at a time, or return fewer columns"
            ) from error

    def _needs_validation(self) -> bool:
        """Return whether to find out if the rows are accepted before claiming their keys.

        Another process that generates a value during the claim would prevent its return.
        """
        if self._claims.are_reserved:
            return False
        n_rows = sum(map(rows_of, self._writes))
        if self.is_plain:  # A transaction cannot report rejected rows in its result.
            return self._skips_duplicates and n_rows == len(self._writes) == 1
        return n_rows <= _VALIDATED_ROWS_MAX

    def _outcome(self, sent: Pending) -> Steps[WriteOutcome]:
        yield sent
        yield from self._settle(sent)
        try:
            outcome: WriteOutcome = sent.result()
        except CountUnknownError as error:
            if self.is_plain and self.commit is None:
                raise
            # An ordinary write has taken effect once it is in the log, but a commit may have been aborted.
            raise OperationError(f"it is unknown whether the statement took effect: {error}") from None
        if self._replaces:
            counts = (Count(FULL_RING, rows_of(each), 0, step=at) for at, each in enumerate(self._writes))
            return WriteOutcome(outcome.position, tuple(counts))
        if self._passage is not None and self._passage.writes:
            return WriteOutcome(
                outcome.position, tuple(x for x in outcome.counts if x.step < len(self._writes))
            )
        return outcome

    def _follow_schema(self) -> Steps[bool]:
        """Refresh the catalog and plan again; return whether a table has changed."""
        before = self._dispatcher.catalog()
        yield (refreshed := self._dispatcher.backend.catalog.refresh())
        catalog = refreshed.result()
        if any(catalog.get(schema.name) != schema for schema in map(_schema, self._writes)):
            from crescando.client.transactions.versions import following_locks

            if (writes := following_locks(self._writes, [self._source], catalog)) is not None:
                yield from self._claims.settle(is_stored=False)
                self._plan(completed(self._request, writes))
                return True
            rebound, _ = self._source.rebind(self._inputs, catalog)
            yield from self._release()
            self._generation = Generation(
                self._dispatcher.backend, self._generation.current, writes_of(rebound)
            )
            self._plan(completed(rebound, (yield from self._generation.steps())))
            return True
        planned = [each.schema for each in self.commit.steps] if self.commit else list(before.values())
        if any(each is not None and catalog.get(each.name) != each for each in planned):
            yield from self._claims.settle(is_stored=False)
            self._plan(self._request)
            return True
        return False

    def _raise_cause(self) -> Steps[None]:
        """Raise the error that the write would cause now, if any."""
        if len(self._writes) == len(self._updates) == 1:
            try:
                yield from self._updates[0].raise_cause(self._dispatcher)
            except PendingViolationError as error:
                raise still_pending(error.table) from None
        else:
            yield from self._in_transaction(commits=False)

    def _by_route(self, *, is_large: bool) -> Steps[WriteOutcome]:
        """Run a write that needs its rows in the client: in a transaction, or as a merge."""
        write = self._request
        facts = WriteFacts(
            Form.MATCHED,
            needs_transaction=True,
            n_rows=write_paths.rows_if(is_large=is_large),
            can_stage=not (write.steps or write.shape.columns or write.numbered or self._needs_numbers),
            is_table_busy=write_paths.is_busy(self._dispatcher.catalog(), _schema(write)),
        )

        def attempt(choice: Choice) -> Steps[WriteOutcome]:
            if choice.route is Route.STAGED:
                return self._merged(takes_turn=choice.is_last)
            return self._in_transaction(commits=True, rows_max=None if choice.is_last else choice.rows_max)

        return write_paths.follow_routes(facts, attempt)

    def _merged(self, *, takes_turn: bool) -> Steps[WriteOutcome]:
        """Run the write as a merge."""
        from crescando.client.transactions.merging.merge import LargeChange
        from crescando.client.transactions.merging.requests import merge_request

        write, dispatcher, done = self._request, self._dispatcher, Pending()
        if takes_turn and self._is_overlapping and (fenced := self._fenced):
            self._retry.take([fenced[0].name])
            yield from await_change(dispatcher, fenced[0])
            raise _WaitedError

        def run() -> None:
            try:
                change = LargeChange(
                    dispatcher, _schema(write), TIMEOUT_S_MAX - 1, self._check_wanted, takes_turn=takes_turn
                )
                change.turn = self._retry
                with closing(change):
                    outcome = merge_request(change, write)
            except Exception as error:  # noqa: BLE001  # The steps receive it.
                done.set_exception(error)
            else:
                Pending.notify_all(Pending.fulfil_all([done], [outcome]))

        WorkerPool(1, "crescando-merge").submit(Future(), run)  # It blocks, and these steps must not.
        yield done
        if isinstance(done.exception(), TableChangedError):
            raise SchemaChanged
        # A transaction needs no room for staged rows, and can reject single rows.
        rejections = [RowsRejectedError] if self._is_partial else []
        try:
            with declining(MemoryFullError, ReadFailedError, TypeMismatchError, *rejections):
                outcome: WriteOutcome = done.result()
        except UnmergeableError:
            yield from self._follow_lock()
            raise
        return outcome

    def _follow_lock(self) -> Steps[None]:
        """Bind the write to the version that its table has after the fence of a merge."""
        from crescando.client.transactions.versions import bound_to, is_equivalent

        yield (refreshed := self._dispatcher.backend.catalog.refresh())
        old = _schema(self._request)
        if (new := refreshed.result().get(old.name)) is not None and is_equivalent(old, new):
            self._request = bound_to(self._request, new)
            self._writes = [self._request]

    def _in_transaction(self, *, commits: bool, rows_max: int | None = None) -> Steps[WriteOutcome]:
        from crescando.client.transactions.dispatcher import TransactionDispatcher

        mode = _MODE.with_locks if self._dispatcher.observes_locks else _MODE
        transaction = TransactionDispatcher(self._dispatcher, self._dispatcher.timeout_s, None, mode)
        self._transaction = transaction
        if not (self._has_conflicted or self._is_load):  # Otherwise other clients could starve it.
            transaction.weaken_locks()
        try:
            yield from (transaction.join(self._retry) if commits else None) or ()
            outcomes: list[WriteOutcome] = []
            for _, group in groupby(zip(*self._parts(), strict=True), lambda each: each[0][0].shape.table):
                parts, sources = zip(*group, strict=True)
                if self._is_load:
                    outcomes += yield from transaction.load_steps(list(parts), sources)
                else:
                    outcomes += yield from transaction.write_steps(
                        list(parts),
                        sources,
                        has_keys=self._generation.has_keys,
                        is_partial=self._is_partial,
                        rows_max=rows_max,
                    )
            position = yield from transaction.commit_steps() if commits else transaction.verify_deferred()
        except ConflictError, SchemaChanged:
            self._reached = set(transaction.used_tables)
            raise
        finally:
            self._transaction = None
            transaction.rollback()
        return _combined(outcomes, position)


def _combined(outcomes: Sequence[WriteOutcome], position: int | None) -> WriteOutcome:
    counts = tuple(
        replace(x, step=step) for step, x in enumerate(y for each in outcomes for y in each.counts)
    )
    return WriteOutcome(outcomes[-1].position if position is None else Position(position), counts)


def completed(request: Request, writes: Sequence[Request]) -> Request:
    """Return a request with its writes replaced by those that `Generation` has completed."""
    return combine_writes(writes) if request.steps else writes[0]


def _has_locked_relative(session: Dispatcher, request: Request) -> bool:
    schema = _schema(request)
    if not (schema.enforced or schema.referenced_by):
        return False
    tables = [session.catalog().get(schema.name), *_relatives(session, schema)]
    return any(each.locked_by for each in tables if each is not None)


def _is_fenced(writes: Sequence[Request]) -> bool:
    return any(must_wait(each.shape, _schema(each)) for each in writes)


def _wake(woken: Promise[None], _: object) -> None:
    woken.set_result(None)


def _schema(request: Request) -> TableSchema:
    assert request.schema is not None
    return request.schema
