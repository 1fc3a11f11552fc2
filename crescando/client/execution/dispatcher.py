"""Submit a session's operations, and resend those that a schema change invalidates.

Tables and prepared statements pass requests to the session's `Dispatcher`, which submits them to the
`Backend` and returns one `SentOperation` each for a handle to wait on. Write batches and transactions
subclass the dispatcher to intercept those requests.

Invariants:

- Sending never waits for a result.
- An invalidated operation is rebound against the fresh catalog and resent, which moves it later in the
  session's order. This is safe because a refused operation has changed nothing.
- A forked child cannot use the session, because the store's threads stay with the parent.
"""

import os
import threading
from asyncio import AbstractEventLoop, _get_running_loop
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, suppress
from contextvars import ContextVar
from functools import cached_property, partial
from itertools import repeat
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol
from weakref import WeakValueDictionary

from msgspec import Struct
from msgspec.structs import replace

from crescando.client.execution.backend import Backend, OperationFuture
from crescando.client.execution.batches import BatchSource, combine_writes
from crescando.client.execution.batches import Catalog as Catalog
from crescando.client.execution.batches import Rebindable as Rebindable
from crescando.client.execution.current_values import CurrentValues
from crescando.client.execution.direct import DirectScan, Reads
from crescando.client.execution.local_rows import outcome_of
from crescando.client.execution.merge import Finish, Resent
from crescando.client.execution.outages import MISSING_OBJECT
from crescando.client.execution.reuse import ReuseSetting, shape_without_reuse, without_reuse
from crescando.client.execution.unread import UnreadWrites
from crescando.client.futures.pending import Pending, copied_error
from crescando.client.futures.procedures import run_procedure
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, TIMEOUT_S_MAX, Steps, block
from crescando.client.locks.requester import LockSettings as LockSettings
from crescando.common.clock import time
from crescando.common.forks import MARK, process_mark
from crescando.common.lazy import lazy_import
from crescando.common.signals import refuse_reentry
from crescando.common.slices import yielding_slices
from crescando.common.threads import Future, Mutex, in_one_step, is_only_thread
from crescando.compute.functions import plugins
from crescando.compute.statement.shape import Kind, Shape
from crescando.errors import (
    LOCKED,
    ClosedError,
    MemoryFullError,
    PluginError,
    ReadCancelledError,
    RefusedError,
    StatementError,
    UnknownTableError,
)
from crescando.locking.queues import Party as Party
from crescando.locking.queues import Wait
from crescando.roles.protocol.requests import ReadOutcome, Request, RequestBatch, SchemaChanged
from crescando.schema import TableSchema
from crescando.types import Position

if TYPE_CHECKING:
    from crescando.client.execution import write_sizes
    from crescando.client.execution.row_draws import draws_without_key
else:
    lazy_import(globals(), "crescando.client.execution", "write_sizes")
    lazy_import(globals(), "crescando.client.execution.row_draws", "draws_without_key")

RENEWALS_PER_LEASE = 3
"""Renewals per lease period, so that one late or lost renewal does not let the lease expire."""

LEASES_MAX = 4096
"""Leases tracked; more than can be open at once. An evicted lease is due at its next use."""


class LeaseRenewals:
    """Limits how often a session renews the leases of loads and pins.

    Leases are renewed by staging or reading rows instead of by a timer, so abandoned ones expire.
    """

    def __init__(self) -> None:
        self._lock = Mutex()
        self._due_s: OrderedDict[Hashable, float] = OrderedDict()
        """When each lease is next due, least recently renewed first."""

    def is_due(self, lease: Hashable, lease_s: float) -> bool:
        """Return whether the caller should renew a lease now, and if so record the renewal."""
        now_s = time.monotonic()
        with self._lock:
            if now_s < self._due_s.get(lease, now_s):
                return False
            self._due_s[lease] = now_s + lease_s / RENEWALS_PER_LEASE
            self._due_s.move_to_end(lease)
            if len(self._due_s) > LEASES_MAX:
                self._due_s.popitem(last=False)
            return True


class WriteOrder(Protocol):
    """Runs the writes that may have to observe rules; see `atomic.order`."""

    is_atomic: bool
    """The session's `Dispatcher.atomic_statements`."""

    def submit(self, request: Request, pending: Pending) -> None:
        """Submit a write in the session's order."""

    def submit_plain(self, requests: Sequence[Request], pendings: Sequence[Pending]) -> None:
        """Submit operations without rules, whose writes must wait for the row locks of others."""

    def break_deadlock(self, operation: Pending | None, awaits_caller: Callable[[Wait], bool]) -> None:
        """Fail the write that holds up an operation or the queue, if it waits for the blocked caller."""

    def wake_cancelled(self) -> None:
        """End the waits of the writes that have been cancelled."""

    def needs_planning(self, request: Request) -> bool:
        """Return whether an atomic write to a table without rules must be passed to `submit`."""

    def depends_on_parameters(self, request: Request) -> bool:
        """Return whether that can differ between updates or deletes of one shape."""

    def may_return_much(self, request: Request) -> bool:
        """Return whether a write with RETURNING may return several stored rows."""

    def barrier(self) -> Future[None]:
        """Return a future that completes when the writes submitted so far need no further attempt."""

    def drain(self, timeout_s: float | None) -> None:
        """Block on a `barrier`."""

    def end_backoff(self) -> None:
        """Stop waiting between attempts."""


class ViewPlanner(Struct):
    """The functions of the SQL planner that a change of a table needs for the views on it."""

    following_views: Callable[[Catalog, TableSchema, TableSchema], list[TableSchema]]
    """Returns the new definitions of the views that must follow a table from one version to the next."""
    is_readable: Callable[[Dispatcher, Catalog, TableSchema], bool]
    """Returns whether a view's query is valid in a catalog."""


class OpenBlocks(Protocol):
    """The transactions that BEGIN has opened on a session; see `cluster.session.blocks`."""

    def transaction(self) -> Dispatcher | None:
        """Return that of the calling thread or task, if any."""

    def join(self) -> Dispatcher | None:
        """Like `transaction`, after its queued statements. Refuse a caller that another's has started."""


class LockUse:
    """Decides whether the sessions of one store must look for row locks before they write.

    They must from the first write that meets an open BEGIN. Switching back would let a write that has just
    been found free overtake the locks of each later BEGIN.

    Attributes
    ----------
    blocks : dict
        The open transactions that BEGIN has started in those sessions. Each has a function that returns
        whether only a given thread can release its lock for a wait.
    attempts : dict
        The same for the running functions of `run_transaction` whose transactions have locks.
    unowned : dict
        For the `blocks` of subsessions, which any thread can end, whether a given thread has begun one that
        stops a wait.
    is_observed : bool
        Whether a write has met one of the `blocks`.
    """

    __slots__ = ("attempts", "blocks", "is_observed", "unowned")

    def __init__(self) -> None:
        self.blocks: dict[int, Callable[[int, Wait], bool]] = {}
        self.attempts: dict[int, Callable[[int, Wait], bool]] = {}
        self.unowned: dict[int, Callable[[int, Wait], bool]] = {}
        self.is_observed = False

    def must_observe(self) -> bool:
        """Return whether a write outside those transactions must look for locks."""
        if self.blocks:
            self.is_observed = True
        return self.is_observed

    def awaits_thread(self, thread: int, wait: Wait) -> bool:
        """Return whether a wait cannot end while a thread is blocked."""
        owned = (*self.blocks.copy().values(), *self.attempts.copy().values())
        return any(needs(thread, wait) for needs in owned)

    def awaits_only_thread(self, thread: int, wait: Wait) -> bool:
        """Return whether a wait is for one of the `unowned`, which no other thread exists to end."""
        is_own = any(has_begun(thread, wait) for has_begun in self.unowned.copy().values())
        return is_own and is_only_thread(thread)


class PrivateTables(Protocol):
    """The tables of a transaction whose DDL rolls back; see `transactions.drafts`. The methods may block."""

    def lock(self, tables: Iterable[TableSchema]) -> dict[str, TableSchema]:
        """Lock these versions until the transaction ends, or raise a refusal that `is_contention`."""

    def require_stored(self, name: str) -> None:
        """If a locked table has buffered writes, store them and raise a refusal that `is_contention`."""

    def is_empty(self, table: TableSchema) -> bool:
        """Return whether a table is known to have no rows."""


class _Rebound(Struct, frozen=True):
    """The `Rebindable` of a resent operation, which may meet a further schema change."""

    origin: Rebindable
    schemas: Sequence[TableSchema]
    count: int

    def rebind(self, inputs: Any, catalog: Catalog) -> tuple[Request, Finish[Any] | None]:
        return self.origin.rebind(inputs, catalog)

    @property
    def skips_duplicates(self) -> bool:
        return getattr(self.origin, "skips_duplicates", False)


READER = ContextVar[object]("reader", default=None)
"""Distinguishes the queries of one statement, also in their workers, from those that other threads run."""

RESENDS_MAX = 64
"""Consecutive schema changes that one operation survives; the next raises `RefusedError`."""

STATEMENTS_MAX = 2048
"""Entries in a session's statement cache; a statement takes one or two."""


_roots: WeakValueDictionary[int, Dispatcher] = WeakValueDictionary()
"""The `Dispatcher.root` of each session whose cached plans may call a function plug-in."""


def evict_outdated_plans() -> None:
    """Evict the plans of all sessions that keep a replaced or dropped function plug-in alive.

    This only frees memory, since each lookup checks the ``functions`` of the entry that it finds.
    """
    evicted = []  # The application's finalizers must not run under a lock.
    for reference in _roots.valuerefs():
        # In a forked child, the lock of an inherited session may never be released.
        if (root := reference()) is None or root.is_forked:
            continue
        with root.lock:
            for cache in (root.statements, *root.subsession_caches.values()):
                for key, entry in list(dict.items(cache)):  # Lookups reorder the cache without the lock.
                    if (functions := getattr(entry, "functions", None)) and functions.are_outdated():
                        evicted.append(cache.pop(key, None))


class PreparationObserver(Protocol):
    """Receives the progress of a large write, in the thread that waits for storage."""

    def on_progress(self, share_done: float, *, is_waiting: bool) -> None:
        """Called a few times a second, but not for a write that is ready sooner."""

    def on_prepared(self) -> None:
        """A write that was cancelled before this call is not sent."""


class Dispatcher:
    """Submits a session's operations, and holds the state that its tables and handles share.

    `timeout_s` is the default timeout of the session's calls.
    """

    is_transaction = False
    """Whether it is a `TransactionDispatcher`, whose module a simple statement does not import."""

    atomic_statements = False
    """On `home`, whether a write that fails must change nothing. A transaction ensures that by itself."""

    is_read_only = False
    """Whether this is the `home` of a session that refuses all changes."""

    execution = "auto"
    """On `home`, where queries run; see `Session.subsession`."""

    statement_timeout_s = 0.0
    """On `session`, its ``statement_timeout``, or 0 for none."""

    party: Party | None = None
    """Set on the `home` of a session that runs one statement at a time."""

    draft: PrivateTables | None = None
    """Set once a transaction has run DDL that rolls back."""

    owner: object = None
    """On `root`, the store, which stays open while a table or an operation refers to the dispatcher."""

    preparation_observer: PreparationObserver | None = None
    """On `root`, set by the shell while it runs a statement."""

    lock_use: LockUse | None = None
    """Set by the session on its own dispatcher."""

    blocks: OpenBlocks | None = None
    """Set by the session at its first BEGIN."""

    order: WriteOrder
    """Set by the session."""

    view_planner: ViewPlanner
    """Set on `root` by the session."""

    def __init__(self, backend: Backend, timeout_s: float = TIMEOUT_S_DEFAULT) -> None:
        self.backend = backend
        self.timeout_s = timeout_s
        self.renewals = LeaseRenewals()
        self.unread = UnreadWrites(backend)
        self._process = process_mark()
        self.lock: AbstractContextManager[object] = Mutex()
        self._is_closed = False
        self.statements: OrderedDict[Hashable, Any] = OrderedDict()
        """The statement cache. Lookups need no lock; add entries with `cache`."""
        self.taps: dict[str, Any] = {}
        """The `feeds.tap.Tap` of each table that has had a subscription."""

    @property
    def home(self) -> Dispatcher:
        """The session's own dispatcher; subclasses return the one that they wrap."""
        return self

    @property
    def root(self) -> Dispatcher:
        """The dispatcher of the session that owns the backend; it differs from `home` in a subsession."""
        return self if self.home is self else self.home.root

    @property
    def session(self) -> Dispatcher:
        """The dispatcher that has the settings of the session; it differs from `home` after BEGIN."""
        return self if self.home is self else self.home.session

    def joined(self) -> Dispatcher:
        """Return the dispatcher for a call of the table API, which takes part in the caller's BEGIN."""
        return self if self.blocks is None else self.blocks.join() or self

    def refuse_in_block(self, what: str, alternative: str) -> None:
        """Refuse a call that the ROLLBACK of the caller's BEGIN could not undo."""
        if self.joined() is not self:
            raise StatementError(
                f"{what} cannot be part of the transaction that BEGIN has opened; "
                f"use {alternative}, or end the transaction first",
                sqlstate="25001",
            )

    @property
    def observes_locks(self) -> bool:
        """On `home`, whether the writes outside a transaction wait for the row locks of others."""
        return self.locking.is_default or ((use := self.root.lock_use) is not None and use.must_observe())

    @cached_property
    def sessions(self) -> tuple[int, ...]:
        """The id of the session, for `Pending.sessions`. Reuse of an id can only prevent a retry."""
        return (id(self),) if self.home is self else self.home.sessions

    @cached_property
    def current_values(self) -> CurrentValues:
        """On `home`, the session's latest values of sequences."""
        return CurrentValues(partial(attrgetter("catalog.stored"), self.root.backend))

    def check_writable(self) -> None:
        """Raise `ReadOnlyError` if this is a read-only transaction."""

    def after_reads(self) -> None:
        """Called by a query before its side effects; see `one_position`, which runs queries twice."""

    @cached_property
    def shared(self) -> dict[Hashable, Any]:
        """On `root`, the objects that its subsessions share; each is added by its first user."""
        return {}

    @cached_property
    def subsession_caches(self) -> dict[Hashable, OrderedDict[Hashable, Any]]:
        """On `root`, the `statements` of the subsessions that have other settings."""
        return {}

    @cached_property
    def locking(self) -> LockSettings:
        """On `home`, the settings of the session's row locks."""
        return LockSettings()

    @cached_property
    def reuse(self) -> ReuseSetting:
        """Whether the session's reads may keep and reuse partial results."""
        return ReuseSetting() if self.home is self else self.home.reuse

    @cached_property
    def unordered(self) -> Dispatcher:
        """A dispatcher of the session whose operations never wait behind its all-or-nothing writes.

        Those writes use it themselves. So must the holder of a lock, since they may be waiting for that lock.
        """
        return _Unordered(self) if self.home is self else self.home.unordered

    @property
    def in_flight(self) -> int:
        """The number of submitted operations without an outcome."""
        return self.backend.in_flight

    def nonce(self) -> bytes:
        """Return a unique identifier; on `root`, the simulator replaces this with seeded bytes."""
        return os.urandom(16) if self.root is self else self.root.nonce()

    @property
    def is_closed(self) -> bool:
        """Whether new work is refused."""
        return self._is_closed

    @property
    def is_forked(self) -> bool:
        """Whether this process is a child of the one that opened the session."""
        return self._process != MARK[0]

    def check_usable(self) -> None:
        """Raise `ClosedError` if the session is closed or this is a forked child."""
        self.check_process()
        if self._is_closed:
            raise ClosedError("the session is closed; open a new one")

    def check_entry(self) -> None:
        """Like `check_usable`, as the first step of a public method; see `refuse_reentry`."""
        refuse_reentry()
        self.check_usable()

    def check_process(self) -> None:
        """Raise `ClosedError` in a forked child."""
        if self._process != MARK[0]:
            raise ClosedError(
                "a store and its handles cannot be used in a forked process; "
                "open a new store or connection after the fork (in gunicorn, omit --preload; in uWSGI, "
                "set lazy-apps)"
            )

    def refuse_new_work(self) -> bool:
        """Mark the session as closed and close its feeds; return False if it was already closed."""
        with self.lock:
            was_closed, self._is_closed = self._is_closed, True
        for tap in list(self.taps.values()):
            tap.close()
        return not was_closed

    def catalog(self) -> Catalog:
        """Return the tables that statements are planned for, without asking the cluster."""
        return self.backend.catalog.tables

    def schema(self, table: str) -> TableSchema:
        """Return a table's schema from the cached catalog, or raise `UnknownTableError`."""
        catalog = self.catalog()
        schema = catalog.get(table)
        if schema is None:
            raise UnknownTableError(table, tuple(catalog))
        return schema

    def recheck_catalog(self, error: StatementError) -> None:
        """Start a catalog refresh after a schema error, since the table may have been recreated.

        During a known outage, raise that in place of the report of a missing object.
        """
        if not self.home.is_closed and not self.is_forked:
            if error.sqlstate in MISSING_OBJECT and (outage := self.backend.outage()):
                raise outage from None
            with suppress(ClosedError):
                self.backend.catalog.refresh()

    @contextmanager
    def on_cached_catalog(self) -> Iterator[None]:
        """Enclose a lookup that cannot wait for the cluster; see `recheck_catalog`."""
        try:
            yield
        except StatementError as error:
            if error.sqlstate in MISSING_OBJECT:
                self.recheck_catalog(error)
            raise

    def cache(self, key: Hashable, entry: object) -> None:
        """Add an entry to the statement cache, evicting the oldest if it is full."""
        refuse_reentry()
        if plugins.EVER_DEFINED:
            _roots[id(self.root)] = self.root
        with self.home.lock:
            self.statements[key] = entry
            if len(self.statements) > STATEMENTS_MAX:
                self.statements.popitem(last=False)

    def send(
        self, requests: Sequence[Request], sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> Sequence[OperationFuture]:
        """Submit requests in order; raise `ClosedError` if the session is closed.

        After a schema change, request ``i`` is rebuilt by ``sources[i].rebind(inputs[i], catalog)``.
        """
        if len(requests) == 1:
            return (self.send_one(requests[0], sources[0], inputs[0]),)
        self.check_usable()
        if requests and not isinstance(requests, RequestBatch) and requests[0].shape.columns:
            # An interrupt must not separate the parts of an insert.
            return run_procedure(partial(self._send_all, requests, sources, inputs), must_finish=True)
        return self._send_all(requests, sources, inputs)

    def _send_all(
        self, requests: Sequence[Request], sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> Sequence[OperationFuture]:
        distinct = requests
        if isinstance(requests, RequestBatch):
            is_write = self.atomic_statements and requests.shape.kind is not _READ
            distinct = (
                requests if is_write and self.order.depends_on_parameters(requests[0]) else requests[:1]
            )
        elif requests and requests[0].shape.columns and self._is_atomic_on(requests[0].schema):
            # The parts of one large insert, which must succeed or fail together.
            whole = replace(combine_writes(requests), is_atomic=True)
            return (self.send_one(whole, BatchSource(sources), inputs),)
        if any(map(_has_rules, distinct, repeat(self), repeat(len(requests) > write_sizes.PIPELINED_MAX))):
            return list(map(self.send_one, requests, sources, inputs))
        if not self.reuse.is_on:
            requests = without_reuse(requests)
        operations: list[OperationFuture] = []
        for span in yielding_slices(len(requests)):
            sent = list(map(SentOperation, sources[span], inputs[span], repeat(self)))
            if operations:
                self.backend.throttle()
            try:
                if self.lock_use is not None and _has_writes(distinct) and self.lock_use.must_observe():
                    self.order.submit_plain(requests[span], sent)
                else:
                    self.backend.submit_batch(requests[span], sent)
            except ClosedError as error:
                if not operations:
                    raise
                # Some are in flight; the caller learns which from the handles.
                for each in sent:
                    each.set_exception(error)
            operations += sent
        return operations

    def _is_atomic_on(self, table: TableSchema | None) -> bool:
        return self.atomic_statements or (table is not None and table.is_constrained)

    def resend(self, request: Request, pending: Pending) -> None:
        """Pass one operation to the backend, or to `order` if it may have to observe rules."""
        if not self.reuse.is_on:
            (request,) = without_reuse((request,))
        if _has_rules(request, self):
            self.order.submit(request, pending)
        elif request.shape.kind is not _READ and self.lock_use is not None and self.lock_use.must_observe():
            self.order.submit_plain((request,), (pending,))
        else:
            self.backend.submit_batch((request,), (pending,), may_defer=True)

    def send_one(self, request: Request, source: Rebindable, inputs: Any) -> OperationFuture:
        """Like `send` for one operation, which may wait briefly to share a message with others.

        Skipping the slicing in `send` saves about 10% of a pipelined statement's CPU time.
        """
        if self._is_closed or self._process != MARK[0]:
            self.check_usable()
        sent = SentOperation(source, inputs, self)
        if request.shape.kind is _READ:
            # Tasks share batches, and one that never waited would keep the others from running.
            is_direct = self.has_replica and (self.party is not None or _get_running_loop() is None)
            is_direct = is_direct and request.isolation == "sequential" and request.pin is None
            if is_direct and (outcome := self.read_now(request.shape, request.parameters)) is not None:
                sent.number, sent.source, sent.inputs = self.backend.take_number(), None, None
                sent.fulfil(outcome)
                return sent
            if not self.reuse.is_on:
                (request,) = without_reuse((request,))
        elif _has_rules(request, self):
            sent.shape = request.shape
            self.order.submit(request, sent)
            return sent
        elif (use := self.lock_use) is not None and (use.is_observed or (use.blocks and use.must_observe())):
            sent.shape = request.shape
            self.order.submit_plain((request,), (sent,))
            return sent
        self.backend.submit_batch((request,), (sent,), may_defer=True)
        return sent

    @cached_property
    def has_replica(self) -> bool:
        """Whether the store runs in this process, with one storage process that `read_now` may reach."""
        return getattr(self.backend, "has_replica", False) is True

    @cached_property
    def reads_replica(self) -> bool:
        """Whether its queries read the live tables of that process, so that they may skip the log."""
        return self.home is self and self.has_replica

    def read_now(self, shape: Shape, parameters: tuple[Any, ...]) -> ReadOutcome | None:
        """On `home`, read by key from the replica in this process; return None if the read must be sent."""
        if self._is_closed or self._process != MARK[0] or not self.has_replica:
            return None
        found = self.backend.read_now(shape, parameters, None if self.party is None else 0)
        return None if found is None else outcome_of(shape, found[1], Position(found[0] + 1))

    def scan_now(self, reads: Reads) -> DirectScan | None:
        """If it `reads_replica`, start reads there; return None if they must be sent."""
        if self._is_closed or self._process != MARK[0]:
            return None
        if not self.reuse.is_on:
            reads = [(shape_without_reuse(shape), parameters) for shape, parameters in reads]
        return self.backend.scan_now(reads, self.party is None)

    def send_batch(
        self, combined: Request, sources: Sequence[Rebindable], inputs: Sequence[Any]
    ) -> OperationFuture:
        """Submit a write batch, which has a source and an input for each of its writes."""
        return self.send_one(combined, BatchSource(sources), inputs)

    def send_together(self, requests: Sequence[Request]) -> Any:
        """Return a `ConsistentReads` for reads that must see one state; see `handles.read_together`."""
        from crescando.client.execution.together import ConsistentReads

        self.check_usable()
        if not self.reuse.is_on:
            requests = without_reuse(requests)
        return ConsistentReads(self.backend, requests, self.sessions)

    def track[V](self, handle: V) -> V:
        """Return a new handle unchanged; write batches and transactions also record it."""
        return handle

    def spawn(self, steps: Steps[None], name: str) -> None:
        """Run steps in the background. They must end when the session closes."""
        if self.party is not None and self.has_replica:  # A thread per write would cost a server too much.
            loop = self.backend.event_loop
            (_resume if _get_running_loop() is loop else _resume_soon)(loop, steps)
            return

        def run() -> None:
            for promise in steps:
                while not (promise.done() or block(promise, TIMEOUT_S_MAX)):
                    pass

        in_one_step(threading.Thread(target=run, name=name, daemon=True).start)

    def before_ddl(self, table: str | None) -> None:
        """Called before a table is created (None), altered or dropped; a transaction may refuse."""
        self.home.order.drain(self.timeout_s)

    def may_bypass(self) -> bool:
        """Begin a query, if it can run on `home` with the same result; the caller must `track` its handle."""
        return False

    def begin_query(self) -> OperationFuture | None:
        """Begin a query that reads no table; a transaction may return what it must wait for."""
        return None

    def fetch_tables(self, fetch: Any) -> Any:
        """Run a query's `sql.analytic.extracts.ExtractFetch`: read its tables in one consistent state."""
        return fetch.at_one_position(self)


class _Unordered(Dispatcher):
    """See `Dispatcher.unordered`. It is created with the session, while that has its own backend."""

    def __init__(self, session: Dispatcher) -> None:
        super().__init__(session.backend, session.timeout_s)
        self._session, self.statements, self.lock = session, session.statements, session.lock
        self.unread, self.renewals, self.locking = session.unread, session.renewals, session.locking
        self.party, self.sessions, self.reuse = session.party, session.sessions, session.reuse
        self.execution = session.execution

    @property
    def root(self) -> Dispatcher:
        return self._session.root

    @property
    def unordered(self) -> Dispatcher:
        return self

    @property
    def order(self) -> WriteOrder:  # type: ignore[override]
        return self._session.order

    @property
    def is_closed(self) -> bool:
        return self._session.is_closed

    def check_usable(self) -> None:
        self._session.check_usable()

    def before_ddl(self, table: str | None) -> None:
        pass

    def spawn(self, steps: Steps[None], name: str) -> None:
        self._session.spawn(steps, name)


def _resume(loop: AbstractEventLoop, steps: Steps[None]) -> None:
    # Closures that name each other would leave a reference cycle for each write.
    for promise in steps:
        if not promise.done():
            promise.add_done_callback(partial(_resume_soon, loop, steps))
            return


def _resume_soon(loop: AbstractEventLoop, steps: Steps[None], _: object = None) -> None:
    (loop.call_soon if _get_running_loop() is loop else loop.call_soon_threadsafe)(_resume, loop, steps)


_READ = Kind.READ


def _has_writes(requests: Iterable[Request]) -> bool:
    return any(each.shape.kind is not _READ for each in requests)


def _has_rules(request: Request, dispatcher: Dispatcher, is_pipelined: bool = False) -> bool:
    """Return whether a request is a write that may need more than to be sent."""
    if request.shape.kind is _READ or (schema := request.schema) is None:
        return False
    if (
        schema.has_rules
        or ((request.is_atomic or dispatcher.atomic_statements) and dispatcher.order.needs_planning(request))
        or (request.shape.assignments and _has_checked_strings(request.shape))
        or (request.shape.returning and dispatcher.order.may_return_much(request))
        or draws_without_key(request.shape, schema)
    ):
        return True
    if (
        (long_tables := dispatcher.backend.long_tables)
        and not is_pipelined
        and write_sizes.may_be_large(long_tables, request)
    ):
        return True
    steps = request.steps
    return bool(steps) and any(
        (x.schema is not None and x.schema.has_rules)
        or x.shape.returning
        or _has_checked_strings(x.shape)
        or draws_without_key(x.shape, x.schema)
        for x in steps
    )


def _has_checked_strings(shape: Shape) -> bool:
    return shape.computes_strings or shape.checks_length


class _Retry(Pending, gc=False, eq=False):
    """The promise of a further attempt. It stores no traceback, which would form an uncollectable cycle."""

    def fail(self, error: Exception) -> None:
        super().fail(copied_error(error).with_traceback(None))


class SentOperation(Pending, gc=False, eq=False):
    """The `OperationFuture` of one operation, which resends it after a schema change.

    The object itself is the promise of the first attempt. `_retry` yields the next attempt and, for a read,
    the new function that builds its result.
    """

    # Redeclared to make them positional, for `map`.
    source: Any
    inputs: Any
    _dispatcher: Dispatcher
    _retry: Promise[tuple[SentOperation, Finish[Any] | None]] | None = None
    _is_resending: bool = False
    is_withdrawn: bool = False
    is_cancelled: bool = False
    is_blocking: bool = False
    """Whether its caller has no handle, so that no other thread can rely on its place in the order."""
    shape: Shape | None = None
    """That of a write with rules, to locate a row error."""

    def peek(self) -> Any:
        return self._value

    def senders(self) -> tuple[int, ...]:
        return self._dispatcher.sessions

    def on_failure(self) -> None:
        if _is_refused(self):
            self._resend()
        else:
            self.source = self.inputs = None

    def is_done(self) -> bool:
        if not self._is_done:
            return False
        retry = self._retry
        if retry is None:
            return not _is_refused(self)
        return retry.done() and (retry.exception() is not None or retry.result()[0].is_done())

    def cancel(self) -> None:
        """Cancel the operation, unless it is a write that has been sent."""
        retry = self._retry
        if retry is not None and retry.done() and retry.exception() is None:
            retry.result()[0].cancel()
        else:
            self._dispatcher.backend.cancel((self,))

    def withdraw(self, *, is_abandoned: bool) -> None:
        """Stop the attempts of an all-or-nothing write and, unless `is_abandoned`, end any unsent write."""
        self.is_withdrawn = True
        self.is_cancelled |= not is_abandoned
        if not (is_abandoned or self._is_done):
            self._dispatcher.backend.cancel((self,))
            if self.is_blocking:  # It may wait outside the session's queue, which the backend cannot reach.
                self._dispatcher.home.order.wake_cancelled()
        retry = self._retry
        if retry is not None and retry.done() and retry.exception() is None:
            retry.result()[0].withdraw(is_abandoned=is_abandoned)

    def outcome_steps(self) -> Steps[Any]:
        yield self
        if not _is_refused(self):
            return self.result()
        retry = self._resend()
        yield retry
        pending, finish = retry.result()
        outcome = yield from pending.outcome_steps()
        return outcome if finish is None or isinstance(outcome, Resent) else Resent(outcome, finish)

    def stable_steps(self) -> Steps[None]:
        yield self.stable
        error = self.stable.exception()
        if error is not None and not isinstance(error, _REFUSALS):
            raise error
        if error is None and not (self.done() and _is_refused(self)):
            return
        # The first attempt was refused, even if it became stable, so wait for the next one.
        retry = self._resend()
        yield retry
        pending, _ = retry.result()
        yield from pending.stable_steps()

    def _resend(self) -> Promise[tuple[SentOperation, Finish[Any] | None]]:
        """Have the store's thread rebind and resend the operation, once."""
        with self._dispatcher.lock:
            retry = self._retry = self._retry or _Retry()
        if not self._is_resending:
            self._dispatcher.backend.hand_over(partial(self._refresh, retry))
        return retry

    def _refresh(self, retry: Promise[Any]) -> None:
        with self._dispatcher.lock:
            if self._is_resending:
                return
            self._is_resending = True
        resend = partial(self._on_catalog, self.source, self.inputs)
        self.source = self.inputs = None
        try:
            self._dispatcher.backend.catalog.refresh().add_done_callback(resend)
        except Exception as error:  # noqa: BLE001  # The waiter receives any error.
            retry.set_exception(self._error if isinstance(self._error, RefusedError) else error)

    def _on_catalog(self, source: Rebindable, inputs: Any, refreshed: Future[Catalog]) -> None:
        """Resend for the refreshed catalog; fail if the refusal had another cause, or keeps recurring."""
        retry, refusal = self._retry, self._error
        assert retry is not None
        try:
            catalog = refreshed.result()
            known = {(schema.id, schema.version) for schema in catalog.values()}
            is_unchanged = all((schema.id, schema.version) in known for schema in source.schemas)
            if isinstance(refusal, MemoryFullError) or (isinstance(refusal, RefusedError) and is_unchanged):
                retry.set_exception(refusal)
                return
            count = source.count if isinstance(source, _Rebound) else 0
            # A lock leaves the version unchanged, and may have been released by now.
            if count == RESENDS_MAX or (count and is_unchanged and LOCKED not in str(refusal)):
                message = (
                    f"the table changed twice or more while the operation was in flight: {refusal}; retry"
                )
                retry.set_exception(RefusedError(message, sqlstate="40001"))
                return
            if self.is_cancelled:
                retry.set_exception(ReadCancelledError("the write was cancelled and had no effect"))
                return
            request, finish = source.rebind(inputs, catalog)
            schemas = [catalog[schema.name] for schema in source.schemas]
            pending = SentOperation(_Rebound(source, schemas, count + 1), inputs, self._dispatcher)
            pending.is_blocking = self.is_blocking
            self._dispatcher.resend(request, pending)
            retry.set_result((pending, finish))
        except (StatementError, PluginError) as error:
            retry.set_exception(error)
        except Exception as error:  # noqa: BLE001  # The waiter receives any error.
            # The refusal is more useful than a failure to fetch the catalog.
            retry.set_exception(refusal if isinstance(refusal, RefusedError) else error)


_REFUSALS = (SchemaChanged, RefusedError)


def _is_refused(pending: Pending) -> bool:
    return isinstance(pending.exception(), _REFUSALS)
