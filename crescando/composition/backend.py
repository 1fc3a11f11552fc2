"""A client process as users' threads see it: the `Backend` over a client core.

Rules of the file: users' threads put what they want into a queue and wake the
loop once (`Submitted`); everything else happens in the loop's thread. A future is
resolved exactly once, with the outcome that the core gives.
"""

from __future__ import annotations

import threading
import time
from asyncio import _get_running_loop
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Any, Protocol, TypeVar, cast

from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import fail, resolve, then
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT
from crescando.composition.client_queue import Submitted, Unsettled
from crescando.engine.statement.shape import Kind, encode_parameters
from crescando.errors import (
    LOAD_GONE,
    ClosedError,
    DeadlineError,
    LoadGoneError,
    NoQuorumError,
    OperationError,
    PluginError,
    RefusedError,
    UnknownColumnError,
    UnknownTableError,
)
from crescando.process import Handle
from crescando.protocol.messages import AskPinned, Explain, ReadReplica
from crescando.protocol.pins import PinAnswer, PinId, PinQuestion
from crescando.protocol.requests import Alike, Explanation, LoadBegin, ReadOutcome, Request, WriteOutcome
from crescando.roles.client.core import Client
from crescando.roles.client.tracking.records import Asked, Completion, Executed, Stable, n_requests
from crescando.routing.control import (
    AbortLoad,
    AddColumn,
    BeginLoad,
    CloseLoad,
    ColumnMessage,
    CreateTable,
    DropColumn,
    DropTable,
    Follow,
    Leave,
    Pin,
    RenameColumn,
    RenewLoad,
    encode_message,
)
from crescando.routing.ecast.messages import ConfigState
from crescando.routing.rubberband.messages import ConfigMessage
from crescando.routing.store import StoreConfig, decode_config
from crescando.runtime.loop import LoopThread
from crescando.runtime.pump import Pump
from crescando.schema import ColumnDef, TableSchema
from crescando.transport.base import Transport
from crescando.types import KeyRange, LoadId, ProcessId

CATALOG_RETRY_S = 0.02
"""Pause before a catalog that does not show a change yet is asked for again."""

CATALOG_ATTEMPTS = 50
"""A second's worth: longer than a new leader takes to learn what the old one had decided."""

K = TypeVar("K", contravariant=True)

_Done = Callable[[Completion], None]


class Check(Protocol[K]):
    """Looks whether a catalog or configuration shows what it must; True if no more need be asked."""

    def __call__(self, known: K, /, *, is_last: bool) -> bool: ...


class LoopBackend:
    """One client process in the loop of a store.

    Parameters
    ----------
    core : Client
    loop : LoopThread
    transport : Transport
    ended : callable
        Called once, when the session is closed.
    """

    def __init__(
        self, core: Client, loop: LoopThread, transport: Transport, ended: Callable[[], None]
    ) -> None:
        self.core = core
        self.timeout_s = TIMEOUT_S_DEFAULT
        self.read_refusal = ""
        """Why the cluster cannot serve snapshot and basic reads; empty if it can."""
        self.on_change: dict[int, Callable[[], None]] = {}
        self.catalog_changes: set[Future[Any]] = set()
        self._ended = ended
        self._loop = loop
        self._transport = transport
        self._pump = self._pump_for(core)
        self._submitted = Submitted(loop, self._take, n_requests)
        self._operations = Unsettled()
        self._callbacks: dict[int, _Done] = {}
        self._asked: set[Future[Any]] = set()
        """What is waited for beside operations."""
        self._next_token = self._last_taken = self._last_write = 0
        self._is_pipelining = False
        self._tables: dict[str, TableSchema] = {}
        self._closed = ""
        loop.call(self._pump.start)

    @property
    def is_over(self) -> bool:
        """Whether nothing more is taken: it was closed, stopped or expelled."""
        return bool(self._closed) or self.core.is_over

    # Data.

    @property
    def request_bytes_max(self) -> int:
        """How long a request may be; see `Backend.request_bytes_max`."""
        return self.core.limits.request_bytes

    @property
    def in_flight(self) -> int:
        """How many operations have no outcome; see `Backend.in_flight`."""
        return len(self._operations)

    def submit(self, request: Request, pending: Pending) -> None:
        """Submit one operation; see `Backend.submit`."""
        if self.read_refusal and request.isolation != "sequential":
            raise PluginError(self.read_refusal)
        here, queue = _get_running_loop(), self._submitted
        with self._loop.lock:
            # Under the lock, so that what is taken here is seen by whoever ends the session.
            if self._closed:
                raise ClosedError(self._closed)
            token = pending.number = self._next_token = self._next_token + 1
            holds = here is None and bool(self._is_pipelining or self._operations) and request.load is None
            self._operations[token] = pending
            is_first = queue.hold((token, request)) if holds else queue.add((token, request), here)
        if is_first and holds:
            queue.linger()
        elif is_first:
            queue.see_to_it(here)

    def make_room(self) -> None:
        """Let a thread wait that is far ahead of the loop; see `Backend.make_room`."""
        if _get_running_loop() is None:
            self._submitted.make_room()

    def submit_batch(self, requests: Sequence[Request], pendings: Sequence[Pending]) -> None:
        """Submit operations in order; see `Backend.submit_batch`."""
        if self.read_refusal and any(request.isolation != "sequential" for request in requests):
            raise PluginError(self.read_refusal)
        with self._loop.lock:
            if self._closed:
                raise ClosedError(self._closed)
            tokens = range(self._next_token + 1, self._next_token + 1 + len(requests))
            self._next_token += len(requests)
            operations = self._operations
            for token, pending in enumerate(pendings, tokens.start):
                pending.number = token
                operations[token] = pending
            is_first = self._submitted.add(Asked(tokens, requests), None)
        if is_first:
            self._submitted.see_to_it(None)

    def hurry(self, number: int = 0) -> None:
        """Send queued operations now; see `Backend.hurry`."""
        if not 0 < number <= self._last_taken or _get_running_loop() is not None:
            self._submitted.hurry()

    def _take(self, submitted: deque[Any]) -> None:
        self._is_pipelining = len(submitted) > 1
        for asked in _batches(submitted):
            self._last_taken = asked.tokens[-1]
            if type(asked.requests) is not Alike or asked.requests.shape.kind is not Kind.READ:
                self._last_write = self._last_taken
            self._request(asked)
        self._pump.need_turn()

    def _request(self, asked: Asked) -> None:
        self.core.request_together(asked)

    def cancel(self, pendings: tuple[Pending, ...]) -> None:
        """Call off reads; see `Backend.cancel`."""
        with suppress(ClosedError):
            self._submitted.hand_over(partial(self._cancel, [pending.number for pending in pendings]))

    def _cancel(self, tokens: Sequence[int]) -> None:
        self.core.cancel(tokens)
        self._pump.need_turn()

    # Catalog.

    def create_table(self, schema: TableSchema) -> Future[TableSchema]:
        """Order a table's creation; see `Backend.create_table`."""
        done: Future[TableSchema] = Future()

        def created(catalog: Mapping[str, TableSchema], *, is_last: bool) -> bool:
            if schema.name in catalog:
                resolve(done, catalog[schema.name])
            elif is_last:
                fail(done, UnknownTableError(schema.name, tuple(catalog)))
            return done.done()

        self._change_catalog(encode_message(CreateTable(schema)), done, created)
        return done

    def drop_table(self, name: str) -> Future[None]:
        """Order a table's removal; see `Backend.drop_table`."""
        done: Future[None] = Future()

        def dropped(catalog: Mapping[str, TableSchema], *, is_last: bool) -> bool:
            # One of that name may have been made again meanwhile.
            if name not in catalog or is_last:
                resolve(done, None)
            return done.done()

        self._change_catalog(encode_message(DropTable(name)), done, dropped)
        return done

    def add_column(self, table: str, column: ColumnDef) -> Future[None]:
        """Add a column; see `Backend.add_column`."""
        return self._alter(AddColumn(table, column))

    def drop_column(self, table: str, column: str) -> Future[None]:
        """Drop a column; see `Backend.drop_column`."""
        return self._alter(DropColumn(table, column))

    def rename_column(self, table: str, old: str, new: str) -> Future[None]:
        """Rename a column; see `Backend.rename_column`."""
        return self._alter(RenameColumn(table, old, new))

    def _alter(self, message: ColumnMessage) -> Future[None]:
        done: Future[None] = Future()
        before = self._tables.get(message.table)

        def altered(catalog: Mapping[str, TableSchema], *, is_last: bool) -> bool:
            if catalog.get(message.table) is not before or is_last:
                resolve(done, None)
            return done.done()

        def refused(error: RefusedError) -> None:
            def explain(lookup: Future[Mapping[str, TableSchema]]) -> None:
                fail(done, error if lookup.exception() else _missing(message, lookup.result()) or error)

            try:
                self.refresh_catalog().add_done_callback(explain)
            except ClosedError:
                fail(done, error)

        self._change_catalog(encode_message(message), done, altered, refused)
        return done

    def catalog(self) -> Mapping[str, TableSchema]:
        """Give the newest catalog this client has heard of."""
        return self._tables

    def refresh_catalog(self) -> Future[Mapping[str, TableSchema]]:
        """Ask the routers for the present catalog."""
        done: Future[Mapping[str, TableSchema]] = Future()

        def fresh(catalog: Mapping[str, TableSchema], *, is_last: bool) -> bool:
            resolve(done, catalog)
            return True

        self._in_loop(lambda: self._ask_catalog(done, fresh), done)
        return done

    def _change_catalog(
        self,
        payload: bytes,
        done: Future[Any],
        check: Check[Mapping[str, TableSchema]],
        refused: Callable[[RefusedError], None] | None = None,
    ) -> None:
        def decided(completion: Completion) -> None:
            if refused is not None and isinstance(completion.error, RefusedError):
                refused(completion.error)
            elif completion.error is not None:
                fail(done, completion.error)
            else:
                self._ask_catalog(_after_change(done), check)

        def start() -> None:
            token = self._call_back(decided)
            self.core.configure(token, payload)
            self._pump.need_turn()

        # Behind what this thread has submitted before.
        self._in_loop(start, done)
        self.catalog_changes.add(done)
        done.add_done_callback(self.catalog_changes.discard)

    def _ask_catalog(self, done: Future[Any], check: Check[Mapping[str, TableSchema]]) -> None:
        """Ask until the catalog shows what it must."""

        def look(config: StoreConfig, *, is_last: bool) -> bool:
            self._set_catalog(config)
            return check(self._tables, is_last=is_last)

        self._ask_configuration(done, look)

    def _set_catalog(self, config: StoreConfig) -> None:
        # An unchanged schema keeps its identity, by which plans are cached.
        old = self._tables
        self._tables = {new.name: old[new.name] if old.get(new.name) == new else new for new in config.tables}

    def _is_current(self, schema: TableSchema | None) -> bool:
        """Whether a schema's ids still denote the same table, which may have been altered since."""
        if schema is None or (known := self._tables.get(schema.name)) is schema or known == schema:
            return True
        return known is not None and _is_altered(schema, known)

    def _ask_configuration(self, done: Future[Any], check: Check[StoreConfig], attempt: int = 1) -> None:
        """Ask until the configuration shows what it must: a router may still lag behind.

        After some attempts it is not the router that lags: things have moved on.
        """

        def answered(completion: Completion) -> None:
            if completion.error is not None or not isinstance(completion.outcome, ConfigState):
                fail(done, completion.error or ClosedError("no response was received"))
                return
            config = decode_config(completion.outcome.config)
            if not check(config, is_last=attempt >= CATALOG_ATTEMPTS):
                again_s = self._loop.agenda.now_s() + CATALOG_RETRY_S
                self._loop.agenda.call_at(again_s, lambda: self._ask_configuration(done, check, attempt + 1))

        def start() -> None:
            self.core.ask_config(self._call_back(answered))
            self._pump.need_turn()

        if not done.done():
            self._when_connected(start, done)

    # Atomic loads.

    def begin_load(self, begin: LoadBegin) -> Future[tuple[LoadId, bool]]:
        """Order the beginning of an atomic load; see `Backend.begin_load`."""
        done: Future[tuple[LoadId, bool]] = Future()
        loads: list[LoadId] = []

        def known(config: StoreConfig, *, is_last: bool) -> bool:
            load = loads[-1]
            is_repeat = config.loads.is_repeat(begin.table, begin.job, begin.epoch)
            if is_repeat or config.loads.find(load) is not None:
                resolve(done, (load, is_repeat))
            elif is_last:
                fail(done, LoadGoneError(f"{LOAD_GONE}: {load}"))
            return done.done()

        def decided(completion: Completion) -> None:
            if completion.error is not None:
                fail(done, completion.error)
            else:
                self._ask_configuration(done, known)

        def start() -> None:
            body = BeginLoad(*(getattr(begin, name) for name in begin.__struct_fields__))
            number = self.core.configure(self._call_back(decided), encode_message(body))
            if number is not None:
                loads.append(LoadId(self.core.me, number))
            self._pump.need_turn()

        schema = next((each for each in self._tables.values() if each.id == begin.table), None)
        self._in_loop(self._for_table(schema, start, done), done)
        return done

    def renew_load(self, load: LoadId) -> Future[None]:
        """Order that a load's lease begins anew; see `Backend.renew_load`."""
        return self.order(RenewLoad(load), lambda number: None)

    def close_load(self, load: LoadId) -> Future[None]:
        """Order that nothing more is staged for a load; see `Backend.close_load`."""
        return self.order(CloseLoad(load), lambda number: None)

    def abort_load(self, load: LoadId) -> Future[None]:
        """Order the end of a load; see `Backend.abort_load`."""
        return self.order(AbortLoad(load), lambda number: None)

    def borders(self) -> tuple[int, ...]:
        """Give where arcs begin; see `Backend.borders`."""
        config = self.core.layout.config
        return () if config is None else cast("StoreConfig", config).borders()

    # Administration.

    def layout(self) -> Future[tuple[int, StoreConfig]]:
        """Ask the router that leads for the configuration, and the position it is of."""
        done: Future[tuple[int, StoreConfig]] = Future()

        def answered(completion: Completion) -> None:
            state = completion.outcome
            if isinstance(state, ConfigState):
                resolve(done, (state.position, decode_config(state.config)))
            else:
                fail(done, completion.error or ClosedError("no response was received"))

        def start() -> None:
            self.core.ask_config(self._call_back(answered))
            self._pump.need_turn()

        self._in_loop(start, done)
        return done

    def order(self, message: ConfigMessage, numbered: Callable[[int], object]) -> Future[None]:
        """Order a configuration message, behind what was submitted before.

        Parameters
        ----------
        message : ConfigMessage
        numbered : callable
            Called with the message's number when it is submitted, before it can have an outcome.

        Returns
        -------
        Future
            Done when the message is stable.
        """
        done: Future[None] = Future()

        def start() -> None:
            number = self.core.configure(self._call_back(_telling(done)), encode_message(message))
            if number is not None:
                numbered(number)
            self._pump.need_turn()

        self._in_loop(start, done)
        return done

    # Change feeds.

    def follow(self, table: int, lease: bytes, lease_s: float, keeps_all: bool) -> Future[None]:
        """Make the storage processes keep a table's changes; see `Backend.follow`."""
        return self.order(Follow(table, lease, lease_s, keeps_all), lambda number: None)

    # Pinned snapshots.

    def pin(self, tables: tuple[int, ...], lease_s: float) -> Future[PinId]:
        """Order a pin; see `Backend.pin`."""
        pins: list[PinId] = []
        ordered = self.order(Pin(tables, lease_s), lambda number: pins.append(PinId(self.core.me, number)))
        return then(ordered, lambda _: pins[-1])

    def holders(self) -> Future[tuple[ProcessId, ...]]:
        """Ask for the storage processes there are; see `Backend.holders`."""
        return then(self.layout(), lambda found: tuple(sorted(found[1].storages)))

    def ask_pinned(self, process: ProcessId, question: PinQuestion) -> Future[PinAnswer]:
        """Ask about a pinned snapshot; see `Backend.ask_pinned`."""
        asked = self.ask(process, lambda number: AskPinned(number, question))
        return then(asked, lambda answered: answered.answer)

    def call_later(self, seconds: float, callback: Callable[[], None]) -> None:
        """Call back in the loop's thread after a while.

        Raises
        ------
        ClosedError
            If the store is closed.
        """
        agenda = self._loop.agenda
        self._loop.hand_over(lambda: _no_handle(agenda.call_at(agenda.now_s() + seconds, callback)))

    def ask(self, process: ProcessId, question: Callable[[int], Any]) -> Future[Any]:
        """Ask one process something outside the order.

        Parameters
        ----------
        process : ProcessId
            A storage process or a super.
        question : callable
            Gives the message, by the number of the question.
        """
        done: Future[Any] = Future()
        self._in_loop(partial(self._ask, process, question, done), done, needs_leader=False)
        return done

    def _ask(self, process: ProcessId, question: Callable[[int], Any], done: Future[Any]) -> None:
        self.core.ask(self._call_back(_telling(done)), process, question)
        self._pump.need_turn()

    def read_replica(self, process: ProcessId, key_range: KeyRange, table: str) -> Future[ReadOutcome]:
        """Ask one replica for its rows of a range, all columns."""
        schema = self._tables.get(table)
        if schema is None:
            raise UnknownTableError(table, tuple(self._tables))
        columns = tuple(column.id for column in schema.columns)
        done: Future[ReadOutcome] = Future()
        start = partial(
            self._ask, process, lambda number: ReadReplica(number, schema.id, key_range, columns), done
        )
        self._in_loop(self._for_table(schema, start, done), done)
        return done

    def explain(self, request: Request) -> Future[tuple[Explanation, ...]]:
        """Ask every storage process that can be reached; see `Backend.explain`."""
        done: Future[Any] = Future()
        found: list[Explanation] = []
        errors: list[Exception] = []
        shape, parameters = request.shape.encode(), encode_parameters(request.shape, request.parameters)

        def start() -> None:
            asked = tuple(self.core.reachable)

            def answered(completion: Completion) -> None:
                if isinstance(completion.outcome, Explanation):
                    found.append(completion.outcome)
                else:
                    errors.append(completion.error or ClosedError("no response was received"))
                if len(found) + len(errors) == len(asked):
                    resolve(done, tuple(sorted(found, key=lambda each: each.process)))

            for process in asked:
                question = partial(Explain, shape=shape, parameters=parameters)
                self.core.ask(self._call_back(answered), process, question)
            if not asked:
                resolve(done, ())
            self._pump.need_turn()

        self._in_loop(self._for_table(request.schema, start, done), done)
        return done

    # The end.

    def close(self, timeout_s: float) -> None:
        """Refuse new work, drain, leave; what has no outcome by then fails as unknown."""
        with self._loop.lock:
            if self._closed:
                return
            self._closed = "the session is closed"
        self.hurry()
        deadline_s = time.monotonic() + timeout_s
        while self._has_work() and time.monotonic() < deadline_s:
            self._wait_for_work(deadline_s)
        left: Future[Any] = Future()

        def leave() -> None:
            token = self._call_back(lambda _: resolve(left, None))
            self.core.configure(token, encode_message(Leave(self.core.me)))
            self._pump.need_turn()

        try:
            self._submitted.hand_over(leave)
            left.result(max(0.05, min(1.0, deadline_s - time.monotonic())))
        except (TimeoutError, ClosedError):
            # The cluster will notice by itself that we are gone.
            pass
        self.abandon("the session was closed before the operation completed")
        self._ended()

    def abandon(self, reason: str) -> None:
        """End at once: no outcome will come any more."""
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

    def _has_work(self) -> bool:
        return bool(self._operations or self._callbacks)

    def _wait_for_work(self, deadline_s: float) -> None:
        oldest = self._operations.oldest()
        if oldest is None:
            time.sleep(0.002)
            return
        is_done = threading.Event()
        oldest.add_done_callback(lambda _: is_done.set())
        is_done.wait(max(0.0, deadline_s - time.monotonic()))

    # In the loop's thread.

    def _pump_for(self, core: Client) -> Pump:
        after_turn = partial(self._after_turn, core)
        return Pump(core, self._transport, self._loop.agenda, after_turn=after_turn, stopped=self._stopped)

    def _for_table(
        self, schema: TableSchema | None, start: Callable[[], None], done: Future[Any]
    ) -> Callable[[], None]:
        """Guard a request that names a table by id against a catalog change while it waits."""
        error = RefusedError("the table was dropped or recreated; retry")
        return lambda: start() if self._is_current(schema) else fail(done, error)

    def _when_connected(self, start: Callable[[], None], done: Future[Any]) -> None:
        start()

    def _in_loop(self, start: Callable[[], None], done: Future[Any], *, needs_leader: bool = True) -> None:
        with self._loop.lock:
            # Under the lock, so that what is taken here is seen by whoever ends the session.
            if self._closed:
                raise ClosedError(self._closed)
            self._asked.add(done)
        done.add_done_callback(self._asked.discard)
        self._submitted.hand_over(partial(self._when_connected, start, done) if needs_leader else start)

    def _call_back(self, callback: _Done) -> int:
        with self._loop.lock:
            self._next_token += 1
            token = self._next_token
        self._callbacks[token] = callback
        return token

    def _after_turn(self, core: Client) -> None:
        told: list[Pending] = []
        for each in core.take_told():
            if isinstance(each, Executed):
                told += self._operations.settle(each)
            elif isinstance(each, Stable):
                if min(each.tokens) <= self._last_write:  # Read handles do not report stability.
                    self._operations.settle_stable(each.tokens)
            else:
                told += self._complete(each)
        # Whoever is woken by one finds all of them known, and need not wait again.
        if told:
            Pending.tell_all(told)
        while core.changed:
            if callback := self.on_change.get(core.changed.pop()):
                callback()

    def _complete(self, completion: Completion) -> list[Pending]:
        """Take what is told of one operation, or of what else was asked; gives whom to tell of."""
        token, error = completion.token, completion.error
        if token not in self._operations:
            callback = self._callbacks.pop(token, None)
            if callback is not None:
                callback(completion)
        elif completion.is_stable:
            self._operations.settle_stable((token,))
        elif isinstance(completion.outcome, ReadOutcome | WriteOutcome):
            return self._operations.settle(Executed((token,), (completion.outcome,)))
        elif error is not None:
            return self._operations.fail(token, error)
        return []

    def _stopped(self, reason: str) -> None:
        with self._loop.lock:
            self._closed = f"the client process stopped: {reason}"
        # Not refused: what was handed over may be ordered and take effect.
        self._fail_all(OperationError(f"{self._closed}; the operation may have taken effect"))

    def _fail_all(self, error: Exception) -> None:
        with self._loop.lock:
            left, asked = self._operations, list(self._asked)
            self._operations = Unsettled()
        left.fail_all(error)
        for future in asked:
            fail(future, error)


def _batches(submitted: deque[Any]) -> list[Asked]:
    """Combine consecutive (token, request) pairs into batches."""
    if len(submitted) == 1 and type(pair := submitted[0]) is tuple:
        return [Asked(pair[:1], pair[1:])]
    return [
        asked
        for kind, entries in groupby(submitted, type)
        for asked in (entries if kind is Asked else (Asked(*zip(*entries, strict=True)),))
    ]


def _missing(message: ColumnMessage, catalog: Mapping[str, TableSchema]) -> Exception | None:
    """Return the error for a change whose table or column does not exist."""
    if message.table not in catalog:
        return UnknownTableError(message.table, tuple(catalog))
    names = catalog[message.table].column_names
    if isinstance(message, AddColumn) or message.column in names:
        return None
    return UnknownColumnError(message.column, message.table, names)


def _is_altered(old: TableSchema, new: TableSchema) -> bool:
    """Whether `new` can be a later version of `old`; a cluster that restarts empty reuses table ids."""

    def layout(schema: TableSchema) -> object:
        keys = [schema.column(name) for name in (schema.partition_key, *schema.primary_key) if name]
        return schema.id, schema.partition, [key.id for key in keys]

    types = {column.id: column.type for column in old.columns}
    is_retyped = any(types.get(column.id, column.type) is not column.type for column in new.columns)
    return old.version < new.version and layout(old) == layout(new) and not is_retyped


def _after_change(done: Future[Any]) -> Future[Any]:
    """Return a future for the catalog lookup after a stable change; its failure does not undo the change."""

    def failed(lookup: Future[Any]) -> None:
        cause = lookup.exception()
        error = (
            NoQuorumError(cause.reason) if isinstance(cause, NoQuorumError) else OperationError(str(cause))
        )
        error.applied = "yes"
        fail(done, error)

    lookup: Future[Any] = Future()
    lookup.add_done_callback(failed)
    return lookup


def _no_handle(_: Handle) -> None:
    """Nobody will call it off."""


def _telling(done: Future[Any]) -> _Done:
    """Give what tells a future how something ended."""
    return lambda ended: fail(done, ended.error) if ended.error else resolve(done, ended.outcome)
