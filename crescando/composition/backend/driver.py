"""Run a client core on a store's event loop, on behalf of application threads.

Invariants:

- Application threads only register work, under the loop's lock, and add it to the `SubmissionQueue`. The core
  is used in the loop's thread alone.
- Work is registered under the same lock that closes the session, so `_fail_all` misses none.
- Every `Pending` and future is resolved exactly once.
"""

from asyncio import AbstractEventLoop, _get_running_loop
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import repeat
from operator import attrgetter
from threading import Lock
from typing import TYPE_CHECKING, Any, Protocol, cast

from crescando.client.execution.direct import DirectScan, Reads
from crescando.client.execution.placement_advice import PlacementWatch
from crescando.client.execution.reuse import OBSERVED_READS
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import fail, resolve
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT
from crescando.client.locks.table import LockTable
from crescando.common.clock import perf_counter
from crescando.common.lazy import lazy_import
from crescando.common.signals import refuse_reentry
from crescando.common.threads import Future, cannot_wait
from crescando.composition.backend.queue import SubmissionQueue
from crescando.composition.runtime.loop import LoopThread
from crescando.composition.runtime.pump import Pump
from crescando.compute.guard import unguarded
from crescando.compute.statement.shape import Kind, Shape
from crescando.errors import ClosedError, DeadlineError, OperationError, PluginError
from crescando.roles.client.core import Client
from crescando.roles.client.lock_session import LockSession
from crescando.roles.client.tracking.records import Completion, ExecutedBatch, StableBatch, TokenBatch
from crescando.roles.protocol.requests import (
    RETURNED_BYTES_MAX,
    GroupsPage,
    MultiPartRead,
    ReadOutcome,
    Request,
    RequestBatch,
    SchemaChanged,
)
from crescando.routing.control import encode_message
from crescando.routing.rubberband.messages import ConfigMessage
from crescando.transport.base import Transport
from crescando.types import FULL_RING, ProcessId

if TYPE_CHECKING:
    from crescando.client.execution import timings
    from crescando.engine.table_profiles import TableProfile
else:
    lazy_import(globals(), "crescando.client.execution", "timings")

Callback = Callable[[Completion], None]
"""Receives the end of a control request, that is, any request other than a data operation."""

_IS_CONCURRENT = attrgetter("is_concurrent")
_READ = Kind.READ


class PendingOperations(dict[int, Pending]):
    """The data operations that have no result yet, by token.

    The loop's thread and a closing thread may compete for an operation; the one that pops it settles it.
    """

    def oldest(self) -> Pending | None:
        """Return the operation that was submitted first."""
        # One call that allocates nothing, so that no other thread changes the dict meanwhile.
        return self.get(min(self, default=0))

    def are_concurrent(self) -> bool:
        """Return whether a new scan need follow none; otherwise, threads would keep each other in the log."""
        return not self or all(map(_IS_CONCURRENT, list(self.values())))

    def settle(self, executed: ExecutedBatch) -> list[Pending]:
        """Store outcomes, and return the operations that have waiters to notify."""
        pendings = list(map(self.pop, executed.tokens, repeat(None)))
        if starts := [each.read_since_s for each in pendings if each is not None and each.read_since_s]:
            timings.LOG.add(len(starts), len(starts) * perf_counter() - sum(starts))
        return Pending.fulfil_all(pendings, executed.outcomes)

    def settle_stable(self, tokens: Sequence[int]) -> None:
        """Mark operations as stable."""
        Pending.stabilise_all(map(self.get, tokens))

    def fail(self, token: int, error: Exception) -> list[Pending]:
        """Store an operation's error, and return the operation unless it was already settled."""
        operation = self.pop(token, None)
        if operation is None:
            return []
        operation.fail(error)
        return [operation]

    def refuse(self, token: int, error: SchemaChanged, last: int) -> list[Pending]:
        """Like `fail`. If it is a write, also fail the reads that would overtake it while it is resent.

        These are the session's reads of its tables up to their next write, which is refused in its turn. All
        are then resent in their order. `last` is the latest token.
        """
        refused = self.fail(token, error)
        if not refused or (write := refused[0]).read_since_s or not (tables := _tables_of(write)):
            return refused
        for later in range(token + 1, last + 1):
            each = self.get(later)
            if each is None or each.senders() != write.senders() or tables.isdisjoint(_tables_of(each)):
                continue
            if not each.read_since_s:
                break
            refused += self.fail(later, error)
        return refused

    def fail_all(self, error: Exception) -> None:
        """Fail every operation and notify its waiters."""
        for token in list(self):
            for pending in self.fail(token, error):
                pending.notify()


def _tables_of(operation: Pending) -> set[int]:
    """Return the ids of an operation's tables, if it is resent after a schema change."""
    return {each.id for each in getattr(operation.source, "schemas", ())}


class Gate(Protocol):
    """Can hold back an operation on its way to the core, and with it all later work."""

    def admit(self, batch: TokenBatch) -> None:
        """Pass operations to `ClientDriver.request`, now or later, or fail them."""

    def hold(self, start: Callable[[], object], done: Future[Any] | None) -> bool:
        """Queue a call behind the held work, if there is any. It is dropped if `done` completes first."""


class ClientDriver:
    """Submits a session's work to its client core, and delivers the results.

    `Backend` specifies the methods for data operations. The backend's parts send control requests in two
    steps: `schedule` takes a call from any thread to its place in the session's order, and that call then
    uses `configure`, `query_config` or `send_to`. `ended` is called once, when the session has been closed.
    """

    def __init__(
        self, core: Client, loop: LoopThread, transport: Transport, ended: Callable[[], None]
    ) -> None:
        self.core = core
        self.timeout_s = TIMEOUT_S_DEFAULT
        self.returned_bytes_max: int | None = RETURNED_BYTES_MAX
        self.read_refusal = ""
        """Why the cluster cannot serve snapshot and basic reads; empty if it can."""
        self.store_failure: Callable[[], str] = str
        """Returns why the embedded store cannot work, or an empty string."""
        self.can_speculate = False
        self.is_remote = False
        self.is_guest: Callable[[], bool] = bool
        """See `Backend.is_guest`."""
        self.read_directly: Callable[[Shape, Any], tuple[int, list[tuple[Any, ...]]] | None] | None = None
        """The `SoleReplica.read` of an embedded store."""
        self.watch_directly: Callable[[Sequence[int]], Callable[[], bool] | None] | None = None
        self.count_directly: Callable[[int], int | None] | None = None
        self.scan_directly: Callable[[Reads, int], DirectScan | None] | None = None
        """Its `SoleReplica.scan`."""
        self.on_change: dict[int, Callable[[], None]] = {}  # By table id; wakes the table's change feed.
        self.is_partitioned = False
        self.placements = PlacementWatch()
        self._on_closed = ended
        self._loop = loop
        self._transport = transport
        self.locks = LockTable(cast("Any", self))
        self._uses_manager = False
        self._pump = self._pump_for(core)
        self._queue = SubmissionQueue(loop, self._on_dequeued)
        self._operations = PendingOperations()
        self._callbacks: dict[int, Callback] = {}
        """The control requests that the core has not completed, by token."""
        self._futures: set[Future[Any]] = set()
        """The unresolved futures of control requests."""
        self.gate: Gate | None = None
        """Receives the dequeued operations in place of `request`."""
        self._last_token = self.last_dequeued = 0
        self.n_writes = 0
        self._last_write = 0
        """No dequeued operation with a higher token is a write."""
        self._is_pipelining = False  # Whether several batches left the queue together last time.
        self._closed = ""
        """Why new work is refused; empty while the session is open."""
        loop.call(self._pump.start)

    @property
    def is_closed(self) -> bool:
        """Whether new work is refused."""
        return bool(self._closed)

    @property
    def is_running(self) -> bool:
        """Whether the core still takes turns, as it does while a closed session finishes its work."""
        return self._pump.is_running

    @property
    def is_idle(self) -> bool:
        """Whether every data operation and control request has completed."""
        return not (self._futures or self._operations)

    @property
    def is_joining(self) -> bool:
        """Whether a new session would hold a request only because it has yet to join the cluster."""
        return False

    @property
    def process(self) -> ProcessId | None:
        """The client process, or None while the cluster has expelled it."""
        return None if self.core.is_closed else self.core.me

    @property
    def is_over(self) -> bool:
        """Whether the session has been closed, stopped or expelled."""
        return bool(self._closed) or self.core.is_closed

    @property
    def stop_reason(self) -> str:
        """Why no operation can succeed any more; empty while one can."""
        if self._closed:
            return self._closed
        return "the session was expelled" if self.core.is_closed else self.store_failure()

    @property
    def request_bytes_max(self) -> int:
        """The size limit of one request."""
        return self.core.limits.request_bytes

    @property
    def in_flight(self) -> int:
        """The number of data operations that have no result."""
        return len(self._operations)

    def session_timeout(self, timeout_s: float) -> float:
        """Return the timeout unchanged, since an embedded store cannot become unreachable."""
        return timeout_s

    def is_silent(self, process: ProcessId) -> bool:
        """Return whether a storage process has not responded for so long that another should be asked."""
        return self.core.detours.is_silent(process, self._loop.scheduler.now_s())

    def responding_storages(self) -> list[ProcessId]:
        """Return the storage processes that are connected and not silent."""
        return [each for each in tuple(self.core.reachable) if not self.is_silent(each)]

    @property
    def long_tables(self) -> Mapping[int, TableProfile]:
        """What the storage processes have reported of their long tables, by id."""
        return self.core.long_tables

    def outage(self) -> Exception | None:
        """Return the error to report if the cluster is known to be unavailable."""
        return self.core.outage

    # Data operations.

    def submit_batch(
        self, requests: Sequence[Request], pendings: Sequence[Pending], *, may_defer: bool = False
    ) -> None:
        """Number operations and queue them for the loop's thread."""
        if self.read_refusal and any(request.isolation != "sequential" for request in requests):
            raise PluginError(self.read_refusal)
        # Indexing a `RequestBatch` would build each of its requests.
        now_s, common = perf_counter(), requests.shape if type(requests) is RequestBatch else None
        has_write = False
        for index, pending in enumerate(pendings):
            if (common or requests[index].shape).kind is _READ:
                pending.read_since_s = now_s
            else:
                has_write = True
        if self.is_partitioned and pendings and pendings[-1].read_since_s:
            self.placements.observe(requests[-1])
        if (observed := OBSERVED_READS.get()) is not None:
            observed += pendings
        caller_loop = _get_running_loop() if may_defer else None
        queue = self._queue
        try:
            with self._loop.lock:
                if self._closed:
                    raise ClosedError(self._closed)
                operations = self._operations
                # A thread that submits without waiting for its results is likely to submit more.
                expects_more = self._is_pipelining or bool(operations)
                is_burst = may_defer and caller_loop is None and expects_more
                if caller_loop is self._loop.loop and not expects_more:
                    caller_loop = None  # The drain follows the tasks that are ready anyway.
                first = self._last_token + 1
                self.n_writes += has_write
                try:
                    for pending in pendings:
                        pending.number = token = self._last_token = self._last_token + 1
                        operations[token] = pending
                    batch = TokenBatch(range(first, self._last_token + 1), requests)
                    must_schedule = queue.hold(batch) if is_burst else queue.add(batch, caller_loop)
                except BaseException:
                    # An operation that has a number must get an outcome, for which its locks are kept.
                    if not queue.ends_with(first):
                        for pending in pendings:
                            operations.pop(pending.number, None)
                            pending.number = 0
                    raise
            if must_schedule and is_burst:
                queue.linger()
            elif must_schedule:
                queue.schedule(caller_loop)
        except BaseException:
            queue.flush()  # An interrupted caller's batch must not wait for the next one.
            raise

    def hand_over(self, work: Callable[[], object]) -> None:
        """Have the loop's thread call `work`, or call it here if that thread may have stopped."""
        if _get_running_loop() is not self._loop.loop:
            with suppress(ClosedError):
                self._loop.call_threadsafe(cast("Callable[[], None]", work))
                # The loop of a closing session may stop before it reaches the callback.
                if not self._closed:
                    return
        unguarded(work)  # It may belong to other statements too.

    @property
    def event_loop(self) -> AbstractEventLoop:
        """The store's event loop."""
        return self._loop.loop

    @property
    def has_replica(self) -> bool:
        """Whether `read_now` can ever succeed."""
        return self.read_directly is not None

    @property
    def last_number(self) -> int:
        """The number of the latest operation."""
        return self._last_token

    def is_in_flight(self, number: int) -> bool:
        """Return whether an operation has been submitted and has no result."""
        return number in self._operations

    def take_number(self) -> int:
        """Return the number of an operation that is not submitted."""
        with self._loop.lock:
            number = self._last_token = self._last_token + 1
        return number

    def read_now(
        self, shape: Shape, parameters: tuple[Any, ...], after: int | None = None
    ) -> tuple[int, list[tuple[Any, ...]]] | None:
        """Read by key without the log, if that is possible."""
        if self.read_directly is None or self._closed:
            return None
        if after is None:
            is_early = bool(self._operations or self._futures)
        else:
            is_early = after > 0 and min(self._operations, default=after + 1) <= after
        return None if is_early else self.read_directly(shape, parameters)

    def scan_now(self, reads: Reads, is_ordered: bool) -> DirectScan | None:
        """Start reads without the log, if that is possible."""
        if self.scan_directly is None or self._closed:
            return None
        if is_ordered and (self._futures or not self._operations.are_concurrent()):
            return None
        return self.scan_directly(reads, len(self._operations))

    def watch(self, tables: Sequence[int]) -> Callable[[], bool] | None:
        """Watch tables for changes, if that is possible."""
        return None if self.watch_directly is None else self.watch_directly(tables)

    def approximate_rows(self, table: int) -> int | None:
        """Return the size of a table, if that needs no read."""
        return None if self.count_directly is None else self.count_directly(table)

    def throttle(self) -> None:
        """Block a thread that is far ahead of the loop."""
        if _get_running_loop() is None and not cannot_wait():
            self._queue.throttle()

    def flush(self, number: int = 0) -> None:
        """Send the queued operations now, unless operation `number` has already left the queue."""
        if not 0 < number <= self.last_dequeued or _get_running_loop() is not None:
            self._queue.flush()

    def cancel(self, pendings: tuple[Pending, ...]) -> None:
        """Cancel the reads and the unsent writes among some operations."""
        with suppress(ClosedError):
            self._queue.call_after_queued(partial(self._cancel, [pending.number for pending in pendings]))

    def _on_dequeued(self, batches: Sequence[TokenBatch]) -> None:
        self._is_pipelining = len(batches) > 1
        for batch in _merge_singles(batches) if self._is_pipelining else batches:
            self.last_dequeued = batch.tokens[-1]
            if type(batch.requests) is not RequestBatch or batch.requests.shape.kind is not Kind.READ:
                self._last_write = self.last_dequeued
            if self.gate is None:
                self.request(batch)
            else:
                self.gate.admit(batch)
        self._pump.schedule_turn()

    def request(self, batch: TokenBatch) -> None:
        """Pass dequeued operations to the core, in the loop's thread."""
        self.core.request_batch(batch)

    def reject(self, tokens: Iterable[int], error: Exception) -> None:
        """Fail dequeued operations instead, in the loop's thread."""
        Pending.notify_all([each for token in tokens for each in self._operations.fail(token, error)])

    def schedule_turn(self) -> None:
        """Have the core send what `request` has passed to it."""
        self._pump.schedule_turn()

    def _sessions_of(self, token: int) -> tuple[int, ...]:
        pending = self._operations.get(token)
        return () if pending is None else pending.senders()

    def _cancel(self, tokens: Sequence[int]) -> None:
        if self.gate is not None:
            self.gate.hold(partial(self._cancel, tokens), None)
        self.core.cancel(tokens)
        self._pump.schedule_turn()

    # Locks.

    @property
    def reaches_leader(self) -> bool:
        """See `LockLink.reaches_leader`."""
        core = self.core
        return core.multicast.lead is not None and not core.is_closed and core.outage is None

    def after_writes(self, number: int, callback: Callable[[], None]) -> None:
        """See `LockLink.after_writes`."""
        writes = [x for token, x in self._operations.copy().items() if token <= number and not x.read_since_s]
        if writes:
            writes[-1].add_done_callback(lambda _: callback())
        else:
            callback()

    def flush_locks(self) -> None:
        """See `LockLink.flush_locks`."""
        if _get_running_loop() is self._loop.loop:
            self._flush_locks()
            return
        try:
            self._loop.call_threadsafe(self._flush_locks)
        except ClosedError as error:
            self._fail_lock_requests(error)

    def _flush_locks(self) -> None:
        if not self._pump.is_running and self._closed:
            self._fail_lock_requests(ClosedError(self._closed))
            return
        if not self._uses_manager:
            self._uses_manager, self.core.locks = True, LockSession(self.locks)
        self._pump.schedule_turn()

    def _fail_lock_requests(self, error: Exception) -> None:
        if self.locks.queues.requests:
            self.locks.fail_requests(error)
        self.locks.questions.fail_all(error)

    # Control requests.

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Run a callback in the loop's thread after a delay; raise `ClosedError` if the store is closed."""
        agenda = self._loop.scheduler

        def start_timer() -> None:
            agenda.call_at(agenda.now_s() + seconds, callback)

        self._loop.call_threadsafe(start_timer)

    def schedule(self, start: Callable[[], object], done: Future[Any], *, needs_leader: bool = True) -> None:
        """Call `start` in the loop's thread, after the operations submitted so far.

        `done` is the request's future, which fails if the session ends first.
        """
        refuse_reentry()
        is_claimed = Lock()

        def begin() -> None:
            if not is_claimed.acquire(blocking=False):
                return
            if not needs_leader:
                start()
            elif self.gate is None or not self.gate.hold(partial(self.when_connected, start, done), done):
                self.when_connected(start, done)

        done.add_done_callback(self._futures.discard)
        try:
            with self._loop.lock:
                if self._closed:
                    raise ClosedError(self._closed)
                self._futures.add(done)
            self._queue.call_after_queued(begin)
        except BaseException:
            # After an interrupt, the request belongs to whichever thread claims it first.
            if is_claimed.acquire(blocking=False):
                self._futures.discard(done)
            raise

    # Control requests, in the loop's thread.

    def when_connected(self, start: Callable[[], object], done: Future[Any]) -> None:
        """Start a control request; `ReconnectingBackend` holds it until there is a leader."""
        start()

    def configure(
        self, message: ConfigMessage, callback: Callback, numbered: Callable[[int], object] | None = None
    ) -> None:
        """Log a configuration message; `numbered` receives its sequence number when it is sent."""
        number = self.core.submit_config(self._register(callback), encode_message(message))
        if number is not None and numbered is not None:
            numbered(number)
        self._pump.schedule_turn()

    def query_config(self, callback: Callback) -> None:
        """Ask the leader for the configuration."""
        self.core.query_config(self._register(callback))
        self._pump.schedule_turn()

    def send_to(self, process: ProcessId, make_message: Callable[[int], Any], callback: Callback) -> None:
        """Send ``make_message(request_number)`` to a process, out of band."""
        self.core.send_request(self._register(callback), process, make_message)
        self._pump.schedule_turn()

    def _register(self, callback: Callback) -> int:
        """Return a new token for a control request, whose completion is passed to `callback`."""
        self._callbacks[token := self.take_number()] = callback
        return token

    # Results, in the loop's thread.

    def _pump_for(self, core: Client) -> Pump:
        core.writes.sessions_of = self._sessions_of
        after_turn = partial(self._after_turn, core)
        return Pump(
            core, self._transport, self._loop.scheduler, after_turn=after_turn, stopped=self._on_stopped
        )

    def _note_scopes(self, read: ReadOutcome) -> None:
        """Clients receive no configuration messages, but results show when the ring has changed."""
        if parts := read.groups or read.pages:
            if parts[0].scope != parts[-1].scope:
                self.is_partitioned = True
            elif parts[0].scope == (FULL_RING,):
                self.is_partitioned = False

    def _after_turn(self, core: Client) -> None:
        """Deliver what the core has reported."""
        settled: list[Pending] = []
        for event in core.take_events():
            if isinstance(event, ExecutedBatch):
                settled += self._operations.settle(event)
                if event.outcomes and type(last := event.outcomes[-1]) in (MultiPartRead, GroupsPage):
                    self._note_scopes(cast(ReadOutcome, last))
            elif isinstance(event, StableBatch):
                if min(event.tokens) <= self._last_write:  # Read handles do not report stability.
                    self._operations.settle_stable(event.tokens)
            else:
                settled += self._complete(event)
        # Waiters are notified last, so that a woken thread finds every result of this turn.
        if settled:
            Pending.notify_all(settled)
        while core.changed:
            if callback := self.on_change.get(core.changed.pop()):
                callback()
        if core.locks is not None and core.locks.replies:
            replies, core.locks.replies = core.locks.replies, []
            for each in replies if core is self.core else ():
                self.locks.on_replies(each)

    def _complete(self, completion: Completion) -> list[Pending]:
        """End a control request or a failed operation; return the operations to notify."""
        if callback := self._callbacks.pop(completion.token, None):
            callback(completion)
        elif isinstance(completion.error, SchemaChanged):
            return self._operations.refuse(completion.token, completion.error, self._last_token)
        elif completion.error is not None:
            return self._operations.fail(completion.token, completion.error)
        return []

    # Ending the session without draining it.

    def abandon(self, reason: str) -> None:
        """Stop the core at once, and fail all unfinished work."""
        with self._loop.lock:
            self._closed = self._closed or "the session is closed"
        with suppress(ClosedError, DeadlineError):
            self._loop.call(self._pump.stop)
        self._fail_all(DeadlineError(reason))

    def fail(self, error: Exception) -> None:
        """End the session because the store has failed; called in the loop's thread."""
        with self._loop.lock:
            self._closed = f"the store has stopped: {error}"
        self._pump.stop()
        self._fail_all(error)

    def _on_stopped(self, reason: str) -> None:
        with self._loop.lock:
            self._closed = f"the client process stopped: {reason}"
        # Not a refusal: an operation that was sent may still enter the log.
        self._fail_all(OperationError(f"{self._closed}; the operation may have taken effect"))

    def _fail_all(self, error: Exception) -> None:
        with self._loop.lock:
            operations, futures = self._operations, list(self._futures)
            self._operations = PendingOperations()
        operations.fail_all(error)
        for future in futures:
            fail(future, error)
        self._fail_lock_requests(ClosedError(self._closed or str(error)))


def resolving(done: Future[Any]) -> Callback:
    """Return the callback that passes a control request's reply or error to a future."""
    return lambda reply: fail(done, reply.error) if reply.error else resolve(done, reply.outcome)


def _merge_singles(batches: Sequence[TokenBatch]) -> list[TokenBatch]:
    """Merge consecutive batches of one; the core's cost per batch would add 10% to a pipelined statement."""
    merged: list[TokenBatch] = []
    tokens: list[int] = []
    requests: list[Request] = []
    for batch in batches:
        if len(batch.tokens) > 1:
            merged.append(batch)
            tokens, requests = [], []
            continue
        if not tokens:
            merged.append(TokenBatch(tokens, requests))  # The lists grow in place.
        tokens.append(batch.tokens[0])
        requests.append(batch.requests[0])
    return merged
