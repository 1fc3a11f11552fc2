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

from __future__ import annotations

import os
import threading
import time
from collections import OrderedDict
from collections.abc import Hashable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from itertools import repeat
from typing import Any, Protocol, TypeVar

from crescando.client.execution.backend import Backend, Flight
from crescando.client.execution.merge import Finish, Resent
from crescando.client.execution.together import Together
from crescando.client.execution.unread import UnreadWrites
from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import Promise
from crescando.client.futures.slices import stretches
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, TIMEOUT_S_MAX, Steps, block
from crescando.errors import ClosedError, PluginError, RefusedError, StatementError, UnknownTableError
from crescando.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema

PER_LEASE = 3
"""Renewals per lease period, so that one late or lost renewal does not let the lease expire."""

KEPT_MAX = 4096
"""The number of leases tracked; more than can be open at once."""


class Progress:
    """Limits how often a session renews the leases of loads and pins.

    Leases are renewed by staging or reading rows instead of by a timer, so abandoned ones expire.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._due_s: OrderedDict[Hashable, float] = OrderedDict()
        """When each lease is next due, least recently renewed first."""

    def is_due(self, what: Hashable, lease_s: float) -> bool:
        """Return whether the caller should renew a lease now, and if so record the renewal."""
        now_s = time.monotonic()
        with self._lock:
            if now_s < self._due_s.get(what, now_s):
                return False
            self._due_s[what] = now_s + lease_s / PER_LEASE
            self._due_s.move_to_end(what)
            if len(self._due_s) > KEPT_MAX:
                self._due_s.popitem(last=False)
            return True


Catalog = Mapping[str, TableSchema]


class Source(Protocol):
    """The statement that an operation came from, bound to `schemas`."""

    @property
    def schemas(self) -> Sequence[TableSchema]: ...

    def rebind(self, inputs: Any, catalog: Catalog, /) -> tuple[Request, Finish[Any] | None]:
        """Return the request for a newer catalog and, for a read, the function that builds its result."""
        ...


@dataclass(frozen=True, slots=True)
class _Rebound:
    """The `Rebindable` of a resent operation, which may meet a further schema change."""

    origin: Source
    schemas: Sequence[TableSchema]
    count: int

    def rebind(self, inputs: Any, catalog: Catalog) -> tuple[Request, Finish[Any] | None]:
        return self.origin.rebind(inputs, catalog)


RESENDS_MAX = 64
"""Consecutive schema changes that one operation survives."""

STATEMENTS_MAX = 2048
"""Entries in a session's statement cache; a statement takes one or two."""

V = TypeVar("V")


class _Process:
    """Detects forks without a `getpid` system call for each operation."""

    generation = 0

    def forked(self) -> None:
        """Called in the child process."""
        self.generation += 1


_process = _Process()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_process.forked)


class Desk:
    """Submits a session's operations, and holds the state that its tables and handles share.

    `timeout_s` is the default timeout of the session's calls.
    """

    def __init__(self, backend: Backend, timeout_s: float = TIMEOUT_S_DEFAULT) -> None:
        self.backend = backend
        self.timeout_s = timeout_s
        self.progress = Progress()
        self.unread = UnreadWrites(backend)
        self._generation = _process.generation
        self.lock = threading.Lock()
        self._is_closed = False
        self.statements: OrderedDict[Hashable, Any] = OrderedDict()
        """The statement cache. Lookups need no lock; add entries with `remember`."""
        self.taps: dict[str, Any] = {}
        """The `feeds.tap.Tap` of each table that has had a subscription."""

    @property
    def home(self) -> Desk:
        """The session's own dispatcher; subclasses return the one that they wrap."""
        return self

    @property
    def in_flight(self) -> int:
        """The number of submitted operations without an outcome."""
        return self.backend.in_flight

    def nonce(self) -> bytes:
        """Return a unique identifier; the simulator replaces this with seeded bytes."""
        return os.urandom(16)

    @property
    def is_closed(self) -> bool:
        """Whether new work is refused."""
        return self._is_closed

    @property
    def is_forked(self) -> bool:
        """Whether this process is a child of the one that opened the session."""
        return _process.generation != self._generation

    def check_usable(self) -> None:
        """Raise `ClosedError` if the session is closed or this is a forked child."""
        self.check_process()
        if self._is_closed:
            raise ClosedError("the session is closed; open a new one")

    def check_process(self) -> None:
        """Raise `ClosedError` in a forked child."""
        if _process.generation != self._generation:
            raise ClosedError(
                "a store and its handles cannot be used in a forked process; "
                "open a new store or connection after the fork"
            )

    def refuse_new_work(self) -> bool:
        """Mark the session as closed and close its feeds; return False if it was already closed."""
        with self.lock:
            was_closed, self._is_closed = self._is_closed, True
        for tap in list(self.taps.values()):
            tap.close()
        return not was_closed

    def schema(self, table: str) -> TableSchema:
        """Return a table's schema from the cached catalog, or raise `UnknownTableError`."""
        catalog = self.backend.catalog()
        schema = catalog.get(table)
        if schema is None:
            raise UnknownTableError(table, tuple(catalog))
        return schema

    def recheck_catalog(self) -> None:
        """Start a catalog refresh after a schema error, since the table may have been recreated."""
        if not self.home.is_closed and not self.is_forked:
            with suppress(ClosedError):
                self.backend.refresh_catalog()

    def remember(self, key: Hashable, entry: object) -> None:
        """Add an entry to the statement cache, evicting the oldest if it is full."""
        with self.home.lock:
            self.statements[key] = entry
            if len(self.statements) > STATEMENTS_MAX:
                self.statements.popitem(last=False)

    def send(
        self, requests: Sequence[Request], sources: Sequence[Source], inputs: Sequence[Any]
    ) -> Sequence[Flight]:
        """Submit requests in order; raise `ClosedError` if the session is closed.

        After a schema change, request ``i`` is rebuilt by ``sources[i].rebind(inputs[i], catalog)``.
        """
        if len(requests) == 1:
            return (self.send_one(requests[0], sources[0], inputs[0]),)
        self.check_usable()
        flights: list[Flight] = []
        for some in stretches(len(requests)):
            sent = list(map(Sent, sources[some], inputs[some], repeat(self)))
            if flights:
                self.backend.make_room()
            try:
                self.backend.submit_batch(requests[some], sent)
            except ClosedError as error:
                if not flights:
                    raise
                # Some are in flight; the caller learns which from the handles.
                for each in sent:
                    each.set_exception(error)
            flights += sent
        return flights

    def send_one(self, request: Request, source: Source, inputs: Any) -> Flight:
        """Like `send` for one operation, which may wait briefly to share a message with others.

        Skipping the slicing in `send` saves about 10% of a pipelined statement's CPU time.
        """
        if self._is_closed or self._generation != _process.generation:
            self.check_usable()
        sent = Sent(source, inputs, self)
        self.backend.submit_batch((request,), (sent,), may_defer=True)
        return sent

    def send_together(self, requests: Sequence[Request]) -> Any:
        """Return a `ConsistentReads` for reads that must see one state; see `handles.read_together`."""
        self.check_usable()
        return Together(self.backend, requests)

    def hand_out(self, handle: V) -> V:
        """Return a new handle unchanged; write batches and transactions also record it."""
        return handle

    def spawn(self, steps: Steps[None], name: str) -> None:
        """Run steps in the background. They must end when the session closes."""

        def run() -> None:
            for promise in steps:
                while not (promise.done() or block(promise, TIMEOUT_S_MAX)):
                    pass

        threading.Thread(target=run, name=name, daemon=True).start()

    def before_ddl(self, table: str | None) -> None:
        """Called before a table is created (None), altered or dropped; a transaction may refuse."""

    def fetch_tables(self, fetch: Any) -> Any:
        """Run a query's `sql.analytic.extracts.Fetch`: read several tables in one consistent state."""
        return fetch.at_one_position(self)


class Sent(Pending, gc=False, eq=False):
    """The `OperationFuture` of one operation, which resends it after a schema change.

    The object itself is the promise of the first attempt. `_retry` yields the next attempt and, for a read,
    the new function that builds its result.
    """

    # Redeclared to make them positional, for `map`.
    source: Any
    inputs: Any
    _desk: Desk
    _second: Promise[tuple[Sent, Finish[Any] | None]] | None = None

    def taken(self) -> Any:
        return self._value

    def failed(self) -> None:
        if _is_refused(self):
            self._send_again()
        else:
            self.source = self.inputs = None

    def is_done(self) -> bool:
        if not self._is_kept:
            return False
        second = self._second
        if second is None:
            return not _is_refused(self)
        return second.done() and (second.exception() is not None or second.result()[0].is_done())

    def cancel(self) -> None:
        """Cancel the operation if it is a read."""
        second = self._second
        if second is not None and second.done() and second.exception() is None:
            second.result()[0].cancel()
        else:
            self._desk.backend.cancel((self,))

    def outcome_steps(self) -> Steps[Any]:
        yield self
        if not _is_refused(self):
            return self.result()
        second = self._send_again()
        yield second
        pending, finish = second.result()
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
        second = self._send_again()
        yield second
        pending, _ = second.result()
        yield from pending.stable_steps()

    def _send_again(self) -> Promise[tuple[Sent, Finish[Any] | None]]:
        """Rebind and resend once, in the first thread that sees the refusal."""
        with self._desk.lock:
            if self._second is not None:
                return self._second
            second = self._second = Promise()
        resend = partial(self._on_catalog, self.source, self.inputs)
        self.source = self.inputs = None
        try:
            self._desk.backend.refresh_catalog().add_done_callback(resend)
        except Exception as error:  # noqa: BLE001  # The waiter receives any error.
            second.set_exception(self._error if isinstance(self._error, RefusedError) else error)
        return second

    def _on_catalog(self, source: Source, inputs: Any, refreshed: Future[Catalog]) -> None:
        second, refusal = self._second, self._error
        assert second is not None
        try:
            catalog = refreshed.result()
            known = {(schema.id, schema.version) for schema in catalog.values()}
            is_unchanged = all((schema.id, schema.version) in known for schema in source.schemas)
            if isinstance(refusal, RefusedError) and is_unchanged:
                second.set_exception(refusal)
                return
            count = source.count if isinstance(source, _Rebound) else 0
            if count and (is_unchanged or count == RESENDS_MAX):
                text = f"the table changed twice or more while the operation was in flight: {refusal}; retry"
                second.set_exception(RefusedError(text))
                return
            request, finish = source.rebind(inputs, catalog)
            schemas = [catalog[schema.name] for schema in source.schemas]
            pending = Sent(_Rebound(source, schemas, count + 1), inputs, self._desk)
            self._desk.backend.submit_batch((request,), (pending,), may_defer=True)
            second.set_result((pending, finish))
        except (StatementError, PluginError) as error:
            second.set_exception(error)
        except Exception as error:  # noqa: BLE001  # The waiter receives any error.
            # The refusal is more useful than a failure to fetch the catalog.
            second.set_exception(refusal if isinstance(refusal, RefusedError) else error)


_REFUSALS = (SchemaChanged, RefusedError)


def _is_refused(pending: Pending) -> bool:
    return isinstance(pending.exception(), _REFUSALS)
