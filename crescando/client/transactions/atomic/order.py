"""Keep all-or-nothing writes in the session's order, although they may take several attempts.

While one is undecided, `SessionOrder` stands in for the session's backend and holds what follows.

Invariants:

- A plain write or a speculative commit needs only one attempt, and holds nothing.
- Consecutive guarded writes are pipelined. One that aborts runs again only if no later one has committed.
- Any other operation is sent after the outcomes of all earlier all-or-nothing writes are known.
- The exception is a blocking call's write that is large, or waits for a large transaction. Only other threads
  can follow it, and they do not wait.
- Identity values are generated after the outcomes of all earlier writes that supply keys are known.
- Callers only append to the queue, because an interrupt could stop them between sending an entry and removing
  it. The store's threads advance it, one at a time, and never wait.
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate, chain, islice, takewhile
from typing import TYPE_CHECKING, Any, cast

from msgspec import Struct

from crescando.client.execution.backend import ORDERED, Backend, Intercepted
from crescando.client.execution.batches import rows_of, writes_of
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise, fail
from crescando.client.futures.waiting import TIMEOUT_S_MAX, Steps, block_all
from crescando.client.transactions.atomic.failures import CANCELLED, WITHOUT_EFFECT
from crescando.common.lazy import lazy_import
from crescando.common.threads import Future, new_mutex
from crescando.compute.statement.shape import Kind, Row, Shape
from crescando.errors import ClosedError, CrescandoError, ReadCancelledError
from crescando.locking.queues import Wait
from crescando.roles.protocol.requests import Request, RequestBatch, SchemaChanged

if TYPE_CHECKING:
    from crescando.client.execution.claims import Claims, supplied_keys
    from crescando.client.execution.generation import Generation
    from crescando.client.execution.row_draws import needs_search
    from crescando.client.execution.write_sizes import may_be_large, needs_estimate
    from crescando.client.locks.statements.table_locks import await_sequence
    from crescando.client.transactions.atomic.infallible import depends_on_parameters, returns_one_row
    from crescando.client.transactions.atomic.returned_size import needs_measuring
    from crescando.client.transactions.atomic.speculative import Speculation
    from crescando.client.transactions.atomic.write import (
        AtomicWrite,
        completed,
        is_plain,
        send_unless_locked,
        speculation_of,
    )
    from crescando.client.transactions.buffer.growth import may_lengthen
else:
    lazy_import(globals(), "crescando.client.execution.claims", "Claims", "supplied_keys")
    lazy_import(globals(), "crescando.client.execution.generation", "Generation")
    lazy_import(globals(), "crescando.client.execution.row_draws", "needs_search")
    lazy_import(globals(), "crescando.client.execution.write_sizes", "may_be_large", "needs_estimate")
    lazy_import(globals(), "crescando.client.locks.statements.table_locks", "await_sequence")
    lazy_import(
        globals(),
        "crescando.client.transactions.atomic.infallible",
        "depends_on_parameters",
        "returns_one_row",
    )
    lazy_import(globals(), "crescando.client.transactions.atomic.returned_size", "needs_measuring")
    lazy_import(globals(), "crescando.client.transactions.atomic.speculative", "Speculation")
    lazy_import(
        globals(),
        "crescando.client.transactions.atomic.write",
        "AtomicWrite",
        "completed",
        "is_plain",
        "send_unless_locked",
        "speculation_of",
    )
    lazy_import(globals(), "crescando.client.transactions.buffer.growth", "may_lengthen")

_MEASURED_MAX = 1_024
"""The entries whose returned rows are measured together."""


class _Held(Struct):
    """A call of the backend that waits for its turn; `promises` fail if it cannot be made."""

    call: Callable[[], None]
    promises: Sequence[Any]
    requests: Sequence[Request] = ()


class _Generating(Struct):
    """A write that waits for identity values."""

    generation: Generation
    request: Request
    pending: Pending
    is_awaited: bool = False


type _Entry = AtomicWrite | _Held | _Generating


class SessionOrder:
    """The queue of a session's all-or-nothing writes and of the operations behind them. It is thread-safe."""

    def __init__(self, session: Dispatcher) -> None:
        self._session, self._unordered, self._backend = session, session.unordered, session.backend
        self.is_atomic = session.atomic_statements
        self._lock = new_mutex()
        self._waiting: deque[_Entry] = deque()
        self._sent: deque[AtomicWrite] = deque()
        self._is_running = self._is_advancing = self._is_due = False
        self._n_advances, self._requested_at = 0, -1
        """While these are equal, a call of `_advance` is on its way to the store's thread."""
        self._paused: set[Promise[None]] = set()
        self._has_keys = False
        """Whether a write has supplied identity keys since the queue was last empty."""
        self._claiming: AtomicWrite | None = None
        """The last write in `_sent` that may move an identity counter."""
        self._tentative: tuple[Generation, Pending] | None = None
        """The latest insert that returns its identity values if it fails."""
        self._running: AtomicWrite | None = None
        self._apart: list[AtomicWrite] = []
        """The large writes that have left the queue."""
        self._unselective: set[int] = set()
        self._estimating: Promise[None] | None = None
        self._n_alone = 0
        """The writes that must run by themselves before `_measure_ahead` is tried again."""
        session.current_values.await_unlocked = lambda host: await_sequence(session, host)
        self._unordered.current_values = session.current_values

    def submit(self, request: Request, pending: Pending) -> None:
        """Submit a write that may have to observe rules."""
        if self._tentative is not None and self._tentative[1].done():
            _conclude(*self._tentative)
            self._tentative = None
        # Values that returned behind those of a pipelined insert would be issued out of order.
        current, may_return = self._session.current_values, self._tentative is None
        generation = Generation(self._backend, current, writes_of(request), may_return=may_return)
        if generation.is_needed:
            if generation.is_tentative:
                self._tentative = generation, pending
                pending.add_done_callback(partial(_conclude, generation))
            awaited = [] if self._has_keys else generation.start()
            if not generation.is_started or any(not each.done() or each.exception() for each in awaited):
                self._enqueue(_Generating(generation, request, pending), has_keys=generation.has_keys)
                return
        planned = self._planned(generation, request, pending)
        if isinstance(planned, _Held):
            if self._session.backend is self._backend:
                if send_unless_locked(self._session, planned.requests[0], planned.call):
                    return
            elif not self._session.observes_locks:  # It would be sent after the check for locks.
                self._enqueue(planned)
                return
            planned = AtomicWrite(self._unordered, planned.requests[0], pending, generation)
        self._enqueue(planned, has_keys=planned.has_claims)

    def submit_plain(self, requests: Sequence[Request], pendings: Sequence[Pending]) -> None:
        """Submit operations without rules. Unless their tables have locks, that takes no planning."""
        backend, is_single = self._backend, len(requests) == 1
        distinct = requests[:1] if isinstance(requests, RequestBatch) else requests
        send = partial(backend.submit_batch, requests, pendings, may_defer=is_single)
        tables = [x.schema.id for each in distinct for x in each.steps or (each,) if x.schema is not None]
        if self._session.backend is backend and backend.locks.unless_locked(tables, send):
            return
        for request, pending in zip(requests, pendings, strict=True):
            if _is_statement(request) and request.shape.kind is not Kind.READ:
                self.submit(request, pending)
            else:
                self.submit_batch((request,), (pending,))

    def needs_planning(self, request: Request) -> bool:
        """Return whether an atomic write to a table without rules must be passed to `submit`."""
        if not _is_statement(request):
            return False
        if self._session.locking.is_default or request.steps or request.arbiters is not None:
            return True
        return type(request.parameters) is not Row and not is_plain(self._session, request)

    def depends_on_parameters(self, request: Request) -> bool:
        """Return whether `needs_planning` can differ between updates or deletes of one shape."""
        return depends_on_parameters(self._session, request)

    def _sending(self, write: Request | Speculation, pending: Pending) -> _Held:
        """Return the entry of a write that only needs to be sent."""
        if isinstance(write, Speculation):
            return _Held(write.send, (pending,), (write.request,))
        return _Held(
            partial(self._backend.submit_batch, (write,), (pending,), may_defer=True), (pending,), (write,)
        )

    def _planned(self, generation: Generation, request: Request, pending: Pending) -> _Held | AtomicWrite:
        """Complete a write with its identity values, and return its entry."""
        try:
            if generation.is_needed:
                request = completed(request, generation.writes())
            is_claiming = generation.has_keys and (
                generation.is_needed or Claims(self._backend, supplied_keys(writes_of(request))).keys
            )
            is_measured = any(may_lengthen(self._session, each) for each in writes_of(request))
            is_estimated = False
            if (long_tables := self._backend.long_tables) and may_be_large(long_tables, request):
                is_estimated = needs_estimate(long_tables, request, self._count_unselective(pending))
            if request.steps or (request.shape.returning and self.may_return_much(request)):
                is_measured = is_measured or needs_measuring(self._session, writes_of(request))
            if not (is_claiming or is_measured or is_estimated or needs_search(request, pending.source)):
                if is_plain(self._session, request):
                    return self._sending(request, pending)
                if (speculation := speculation_of(self._unordered, request, pending)) is not None:
                    return self._sending(speculation, pending)
            return AtomicWrite(self._unordered, request, pending, generation, is_estimated=is_estimated)
        except Exception as error:
            generation.settle()
            generation.conclude(error)
            self._tentative = None
            raise

    def _count_unselective(self, pending: Pending) -> int:
        """Return the number of undecided writes that may be large, including a new one."""
        undecided, key = self._unselective, id(pending)
        undecided.add(key)
        pending.add_done_callback(lambda _: undecided.discard(key))
        return len(undecided)

    def may_return_much(self, request: Request) -> bool:
        """Return whether a write with RETURNING may return several stored rows, over a network."""
        if self._backend.returned_bytes_max is None:
            return False
        if request.shape.columns:
            return request.shape.kind is Kind.UPSERT and type(request.parameters) is not Row
        return not returns_one_row(self._session, request)

    def barrier(self) -> Future[None]:
        """Return a future that completes when the writes submitted so far are decided."""
        done: Future[None] = Future()
        if self._session.backend is self._backend:
            done.set_result(None)
        else:
            self._enqueue(_Held(partial(done.set_result, None), ()))
        return done

    def drain(self, timeout_s: float | None) -> None:
        """Block on a `barrier`, and on the large writes of other threads."""
        if self._session.backend is not self._backend:
            block_all([self.barrier()], timeout_s)
        if self._apart:
            block_all([each.pending for each in self._apart.copy()], timeout_s)

    def break_deadlock(self, operation: Pending | None, awaits_caller: Callable[[Wait], bool]) -> None:
        """See `WriteOrder.break_deadlock`."""
        if (running := self._running) is None:
            return
        entries: list[_Entry] = [running, *self._waiting.copy()]
        promises = chain.from_iterable(x.promises if isinstance(x, _Held) else (x.pending,) for x in entries)
        if operation is None or any(each is operation for each in promises):
            running.break_deadlock(awaits_caller)

    def wake_cancelled(self) -> None:
        """See `WriteOrder.wake_cancelled`."""
        if (running := self._running) is not None:
            running.wake()
        for each_apart in self._apart.copy():
            each_apart.wake()

    def end_backoff(self) -> None:
        """End the pauses of writes, whose next attempts then find the session closed."""
        for paused in self._paused.copy():
            paused.set_result(None)

    # The members of `Backend` that differ while operations are held.

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._backend, name)
        return Intercepted(member, ORDERED[name], self._hold_request) if name in ORDERED else member

    @property
    def in_flight(self) -> int:
        """See `Backend.in_flight`."""
        held = (len(each.promises) if type(each) is _Held else 1 for each in self._waiting.copy())
        return self._backend.in_flight + sum(held) + self._is_running

    def submit_batch(
        self, requests: Sequence[Request], pendings: Sequence[Pending], *, may_defer: bool = False
    ) -> None:
        """See `Backend.submit_batch`."""
        if self._session.backend is self._backend:  # A transaction keeps the backend with which it began.
            self._backend.submit_batch(requests, pendings)
        else:
            self._enqueue(_Held(partial(self._backend.submit_batch, requests, pendings), pendings, requests))

    def read_now(self, *_: object) -> None:
        """See `Backend.read_now`. No read overtakes what is held."""

    def scan_now(self, *_: object) -> None:
        """See `Backend.scan_now`."""

    def cancel(self, pendings: tuple[Pending, ...]) -> None:
        """See `Backend.cancel`. A held read is cancelled once it has been sent, a held write at its turn."""
        self.wake_cancelled()
        if sent := tuple(each for each in pendings if each.number):
            self._backend.cancel(sent)
        if held := tuple(each for each in pendings if each not in sent):
            self._enqueue(_Held(partial(self._backend.cancel, held), ()))

    def _hold_request(self, method: Callable[..., Any], *arguments: Any, **options: Any) -> Future[Any]:
        done: Future[Any] = Future()

        def on_done(inner: Any) -> None:
            error = inner.exception()
            done.set_result(inner.result()) if error is None else done.set_exception(error)

        self._enqueue(_Held(lambda: method(*arguments, **options).add_done_callback(on_done), (done,)))
        return done

    # The queue.

    def _enqueue(self, entry: _Entry, *, has_keys: bool = False) -> None:
        for each in entry.promises if isinstance(entry, _Held) else (entry.pending,):
            if isinstance(each, Pending):
                each.held_number = self._backend.take_number()
        try:
            with self._lock:
                self._has_keys |= has_keys
                self._session.backend = cast("Backend", self)
                self._waiting.append(entry)
            if self._requested_at != (n_advances := self._n_advances):
                self._backend.hand_over(self._advance)
                self._requested_at = n_advances
        except BaseException:
            self._backend.hand_over(self._advance)  # The entry must not wait for the next one.
            raise

    def _advance(self, _: object = None) -> None:
        with self._lock:
            self._n_advances += 1
            self._is_due = True
            if self._is_advancing:
                return
            self._is_advancing = True
        try:
            while True:
                self._is_due = False
                while not self._is_running and self._step():
                    pass
                with self._lock:
                    if not self._is_due:
                        if not (self._waiting or self._sent or self._is_running):
                            self._session.backend, self._has_keys = self._backend, False
                        self._is_advancing = False
                        return
        except BaseException:
            self._is_advancing = False  # The next operation or outcome continues the queue.
            raise

    def _step(self) -> bool:
        """Complete or start one entry; return False if all must wait."""
        from crescando.client.execution.inserts import ROWS_MAX

        sent = self._sent
        if sent and (first := cast("Pending", sent[0].sent)).done():
            if first.exception() is None:
                for each in sent[0].settle_first_attempt():
                    each.add_done_callback(self._advance)
                    return False
                if sent[0] is self._claiming:
                    self._claiming = None
                Pending.notify_all(Pending.fulfil_all([sent.popleft().pending], [first.result()]))
                return True
            if cast("Pending", sent[-1].sent).done():
                self._start(list(sent))
            return False
        if not self._waiting or (sent and _has_failed(sent[-1])):
            return False
        entry = self._waiting[0]
        if (cancelled := _cancelled(entry)) is not None:
            if isinstance(entry, _Generating):
                entry.generation.settle()
            self._waiting.popleft()
            cancelled.set_exception(ReadCancelledError(CANCELLED))
            return True
        if isinstance(entry, _Generating):
            if not self._has_values(entry):
                return False
            # This may be the store's thread, which must not plan so many rows.
            if sum(map(rows_of, writes_of(entry.request))) > ROWS_MAX:
                self._is_running = True
                self._session.spawn(self._complete_apart(entry), "crescando-write")
            else:
                self._complete(entry)
            return True
        if isinstance(entry, AtomicWrite) and not entry.is_cancelled:
            if (estimating := entry.estimating) is not None:
                if estimating is not self._estimating:
                    self._estimating = estimating
                    estimating.add_done_callback(self._advance)
                return False
            if (small := entry.release_small()) is not None:
                entry = self._waiting[0] = self._sending(small, entry.pending)
        if isinstance(entry, AtomicWrite) and (request := entry.first_attempt()) is not None:
            self._send(entry, request)
        elif sent:
            return False
        elif isinstance(entry, AtomicWrite) and entry.may_be_overtaken:
            self._apart.append(entry)
            self._session.spawn(self._run_apart(entry), "crescando-write")
        elif isinstance(entry, AtomicWrite):
            if entry.needs_size and len(self._waiting) > 1 and not self._n_alone:
                self._is_running, self._running = True, entry
                self._session.spawn(self._measure_ahead(entry), "crescando-write")
                return True
            self._n_alone = max(self._n_alone - 1, 0)
            self._start([entry])
        else:
            try:
                entry.call()
            except Exception as error:  # noqa: BLE001  # The waiters receive it.
                for each in entry.promises:
                    fail(each, error)
        self._waiting.popleft()
        return True

    def _measure_ahead(self, first: AtomicWrite) -> Steps[None]:
        """Measure the returned rows of the waiting writes together, so that they can share their scans."""
        with self._lock:
            entries = list(islice(self._waiting, _MEASURED_MAX))
        parts = list(takewhile(len, map(_measurable, entries)))
        n_fitting = 0
        with suppress(Exception):  # The write meets the error again when it runs by itself.
            n_fitting = yield from first.measure(list(chain(*parts)))
        for index, end in enumerate(accumulate(map(len, parts))):
            entry = entries[index]
            if end <= n_fitting and isinstance(entry, AtomicWrite) and (write := entry.accept_size()):
                self._waiting[index] = self._sending(write, entry.pending)
        # Measuring the rest again after each write would take quadratic time.
        rest = [x for x in entries[: len(parts)] if isinstance(x, AtomicWrite) and x.needs_size]
        self._n_alone = math.ceil(len(rest) / 4)
        self._running, self._is_running = None, False
        self._advance()

    def _has_values(self, entry: _Generating) -> bool:
        """Request the first entry's identity values when that is due; return whether they have arrived."""
        generation = entry.generation
        if not generation.is_started and self._claiming is not None:
            return False
        if not entry.is_awaited:
            entry.is_awaited = True
            for each in generation.start():
                each.add_done_callback(self._advance)
        return all(each.done() for each in generation.start())

    def _complete(self, entry: _Generating) -> None:
        """Replace the first entry, whose values have arrived, by its write."""
        pending = entry.pending
        try:
            planned = self._planned(entry.generation, entry.request, pending)
            if isinstance(planned, _Held) and self._session.observes_locks:
                planned = AtomicWrite(self._unordered, planned.requests[0], pending, entry.generation)
            self._waiting[0] = planned
        except Exception as error:  # noqa: BLE001  # The waiter receives it.
            self._waiting[0] = _Held(partial(pending.set_exception, _detached(error)), (pending,))

    def _complete_apart(self, entry: _Generating) -> Steps[None]:
        yield from ()
        self._complete(entry)
        self._is_running = False
        self._advance()

    def _send(self, write: AtomicWrite, request: Request) -> None:
        write.sent = sent = Pending()
        self._sent.append(write)
        if write.has_claims:
            self._claiming = write
        try:
            write.send(request, sent, may_defer=write.is_plain)
        except ClosedError as error:
            sent.fail(error)
        write.pending.number = sent.number
        if write.is_cancelled:  # The cancellation may have found no number.
            self._backend.cancel((sent,))
        sent.add_done_callback(self._advance)

    def _start(self, writes: list[AtomicWrite]) -> None:
        self._is_running, self._claiming = True, None
        self._sent.clear()
        self._session.spawn(self._run(writes), "crescando-write")

    def _run(self, writes: list[AtomicWrite]) -> Steps[None]:
        """Complete writes one by one, once the outcomes of all their first attempts are known."""
        attempts = [each.sent for each in writes if each.sent is not None]
        yield from attempts
        committed = [at for at, x in enumerate(attempts) if not isinstance(x.exception(), WITHOUT_EFFECT)]
        last = max(committed, default=-1)
        for index, write in enumerate(writes):
            self._running = write
            for awaited in self._finish(write, is_overtaken=index < last):
                if self._running is write is writes[-1] and write.may_be_overtaken:
                    self._apart.append(write)
                    self._end_run()
                yield awaited
        self._apart.remove(writes[-1]) if writes[-1] in self._apart else self._end_run()

    def _end_run(self) -> None:
        self._running, self._is_running = None, False
        self._advance()

    def _run_apart(self, write: AtomicWrite) -> Steps[None]:
        yield from self._finish(write, is_overtaken=False)
        self._apart.remove(write)

    def _finish(self, write: AtomicWrite, *, is_overtaken: bool) -> Steps[None]:
        try:
            outcome = yield from write.steps(self._pause, is_overtaken=is_overtaken)
        except Exception as error:  # noqa: BLE001  # The waiter receives it.
            write.pending.set_exception(_detached(error))
        else:
            Pending.notify_all(Pending.fulfil_all([write.pending], [outcome]))

    def _pause(self, seconds: float, until: Promise[None] | None) -> Steps[None]:
        self._paused.add(paused := Promise[None]())
        try:
            self._session.check_usable()
            if until is not None:
                until.add_done_callback(lambda _: paused.set_result(None))
            with suppress(ClosedError):
                if (
                    seconds < TIMEOUT_S_MAX / 2
                ):  # The timer of a wait without a deadline would never be freed.
                    self._backend.call_later(seconds, partial(paused.set_result, None))
                yield paused
        finally:
            self._paused.discard(paused)


def _is_statement(request: Request) -> bool:
    """Return whether an operation is the application's, rather than a step of a commit or a load."""
    return not (request.entry or request.load) and type(request.shape) is Shape


def _conclude(generation: Generation, write: Pending) -> None:
    generation.conclude(write.exception())


def _measurable(entry: _Entry) -> Sequence[Request]:
    """Return the requests of an entry, or none if later writes can be measured only after it has run."""
    if isinstance(entry, AtomicWrite):
        return () if (request := entry.measurable()) is None else (request,)
    if isinstance(entry, _Held) and not any(each.entry or each.load for each in entry.requests):
        return entry.requests
    return ()


def _has_failed(write: AtomicWrite) -> bool:
    """Return whether a write needs a further attempt, as after a lock, which no later one may overtake."""
    return write.sent is not None and write.sent.done() and write.sent.exception() is not None


def _cancelled(entry: _Entry) -> Pending | None:
    """Return the promise of a held write that the caller has cancelled; an `AtomicWrite` ends by itself."""
    if isinstance(entry, AtomicWrite):
        return None
    promises = entry.promises if isinstance(entry, _Held) else (entry.pending,)
    return promises[0] if len(promises) == 1 and getattr(promises[0], "is_cancelled", False) else None


def _detached(error: Exception) -> Exception:
    """Drop an expected error's frames, which refer to its `Pending` in a cycle that the GC cannot see."""
    if isinstance(error, CrescandoError | SchemaChanged):
        error.__traceback__ = error.__context__ = None
    return error
