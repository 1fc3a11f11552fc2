"""Reserve the values of identity columns from their counters in the catalog.

A counter advances by compare-and-set, outside any transaction, so a value is never issued twice and inserts
do not conflict. A store that uses a column often reserves spare values, about as many as it has just used,
and shares them among its sessions. It returns those that are left after `RESERVE_S`, or when the session that
reserved them closes. That succeeds unless another store has advanced the counter, and so avoids most gaps.

A claim (see `client.execution.claims`) extends the reserve without issuing its values. They stay reserved
until it is settled, and those that were not stored are then returned at once.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from crescando.backend.catalog import CatalogRequests
from crescando.client.execution.claims import Claim
from crescando.client.futures.promise import Promise, then
from crescando.constraints import Identity
from crescando.errors import ClosedError, RefusedError, StatementError
from crescando.protocol.requests import SchemaChanged
from crescando.roles.client.core import Client
from crescando.routing.control import SetCounter
from crescando.routing.sequences import find
from crescando.routing.store import StoreConfig
from crescando.runtime.loop import LoopThread
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.constant import INTEGER_RANGE
from crescando.transport.base import Transport

RESERVE_S = 1.0
"""How long a reserve is used, and thus how long a store may overlook what another does to the counter."""

CALLS_MIN = 32
"""Requests within two periods from which spare values are reserved."""

SPARE_MAX = 1 << 17


@dataclass(slots=True, eq=False)
class _Want:
    """One call of `take_values` or `claim_values`."""

    session: SequenceRequests
    schema: TableSchema
    column: ColumnDef
    identity: Identity
    n: int
    beyond: int | None
    is_exact: bool
    done: Promise[range]
    is_claim: bool = False

    def values(self, issued: int) -> range:
        """Return the values that follow `issued` and `beyond`."""
        step = self.identity.step
        n_skipped = 0 if self.beyond is None else max(0, (self.beyond - issued) // step)
        first = issued + (n_skipped + 1) * step
        return range(first, first + self.n * step, step)

    def room(self, value: int) -> int:
        """Return how many values of the column's type follow `value`; negative if it is out of range."""
        step = self.identity.step
        return (INTEGER_RANGE[self.column.type][step > 0] - value) // step


@dataclass(slots=True)
class _Reserve:
    """A store's knowledge of one counter. The values after `issued`, up to `last`, are its own."""

    key: tuple[int, int]
    stamp: int = 0
    issued: int = 0
    last: int = 0
    version: int = 0
    """The table version for which the values may be issued; 0 once they have expired."""
    session: SequenceRequests | None = None
    waiting: deque[_Want] = field(default_factory=deque)
    claims: dict[_Want, range] = field(default_factory=dict)
    """The unsettled claims that reach beyond `issued`, with their generated values."""
    returning: list[Promise[None]] = field(default_factory=list)
    """The settlements that wait for the return of unused values."""
    is_busy: bool = False
    """Whether a message about the counter is in flight."""
    has_timer: bool = False
    calls: list[int] = field(default_factory=lambda: [0, 0])
    used: list[int] = field(default_factory=lambda: [0, 0])
    """The requests and values of this period and the previous one."""

    @property
    def expected(self) -> tuple[int, int]:
        """The counter as `SetCounter` compares it."""
        return (self.last, self.stamp) if self.stamp else (0, 0)

    def past_claims(self, value: int) -> int:
        """Return the furthest of `value` and the claimed values."""
        for each in self.claims.values():
            if (_end(each) - value) * each.step > 0:
                value = _end(each)
        return value

    def _values(self, want: _Want) -> range:
        """Return the values for a request, which avoid those generated for a claim."""
        values, step = want.values(self.issued), want.identity.step
        for each in (
            sorted(filter(None, self.claims.values()), key=lambda x: x.start * step) if values else ()
        ):
            if each.start in values or values.start in each:
                values = want.values(_end(each))
        return values

    def _issue(self, value: int, step: int) -> None:
        n_values = max(0, (value - self.issued) // step)
        self.used[0] += n_values
        self.issued += n_values * step

    def take(self, want: _Want) -> range | None:
        """Issue or claim values, if the reserve has enough."""
        values = self._values(want)
        if self.version != want.schema.version or (self.last - _end(values)) * values.step < 0:
            return None
        self.calls[0] += 1
        if want.is_claim and values.start != self.issued + values.step:
            self.claims[want] = values
        else:
            self._issue(_end(values), values.step)
        return values

    def settle(self, want: _Want, stored: int | None) -> bool:
        """End a claim and issue its values up to `stored`; return whether any are left to be returned."""
        if (values := self.claims.pop(want, None)) is None:
            return False
        if stored is not None:
            # A restart may have moved the counter back.
            self._issue((min if values.step > 0 else max)(stored, _end(values), self.last), values.step)
        return (_end(values) - self.issued) * values.step > 0

    def proposal(self, want: _Want) -> SetCounter | None:
        """Return the message that extends the reserve for a request; None if the column is exhausted."""
        identity = want.identity
        if not self.stamp:
            self.issued = self.last = identity.start - identity.step
        end = _end(self._values(want))
        if (room := want.room(end)) < 0 and want.n:
            return None
        spare = sum(each.n for each in self.waiting) - want.n
        if sum(self.calls) + len(self.waiting) > CALLS_MIN:
            spare += sum(self.used)
        spare = min(spare, SPARE_MAX, room // 16)
        version = want.schema.version if want.is_exact else 0
        last = self.past_claims(end + max(0, spare) * identity.step)
        return SetCounter(*self.key, last, self.expected, version)


def _end(values: range) -> int:
    """Return the last value of a range or, if it is empty, the one before it."""
    return values.stop - values.step


class Reserves:
    """The reserves that the sessions of one store share, by table and column id."""

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.by_key: dict[tuple[int, int], _Reserve] = {}


class SequenceRequests(CatalogRequests):
    """The backend's methods for identity columns; `Backend` specifies the public ones."""

    def __init__(
        self, core: Client, loop: LoopThread, transport: Transport, ended: Callable[[], None]
    ) -> None:
        self.reserves = Reserves()
        super().__init__(core, loop, transport, ended)

    def take_values(
        self, schema: TableSchema, column: ColumnDef, n: int, beyond: int | None, *, is_exact: bool
    ) -> Promise[range]:
        assert column.identity is not None
        want = _Want(self, schema, column, column.identity, n, beyond, is_exact, Promise())
        self._queue_want(want)
        return want.done

    def claim_values(self, schema: TableSchema, column: ColumnDef, n: int, beyond: int) -> Claim:
        assert column.identity is not None
        want = _Want(self, schema, column, column.identity, n, beyond, bool(n), Promise(), is_claim=True)
        return Claim(want.done, partial(self._settle_claim, self._queue_want(want), want))

    def reserved(self, schema: TableSchema, column: ColumnDef) -> tuple[int, int] | None:
        with self.reserves.lock:
            reserve = self.reserves.by_key.get((schema.id, column.id))
            return (reserve.issued, reserve.last) if reserve and reserve.version == schema.version else None

    def _queue_want(self, want: _Want) -> _Reserve:
        key, reserves = (want.schema.id, want.column.id), self.reserves
        with reserves.lock:
            reserve = reserves.by_key.get(key) or reserves.by_key.setdefault(key, _Reserve(key))
            reserve.waiting.append(want)
        self._serve(reserve)
        return reserve

    def _settle_claim(self, reserve: _Reserve, want: _Want, stored: int | None) -> Promise[None]:
        done = Promise[None]()

        def settle(_: object) -> None:
            with self.reserves.lock:
                if has_unused := reserve.settle(want, stored):
                    reserve.returning.append(done)
            self._return_spare(reserve) if has_unused else done.set_result(None)

        want.done.add_done_callback(settle)
        return done

    def last_values(self) -> Future[dict[tuple[int, int], int]]:
        def exact(state: tuple[int, StoreConfig]) -> dict[tuple[int, int], int]:
            found = {}
            with self.reserves.lock:
                for table, column, last, stamp in state[1].catalog.counters:
                    own = self.reserves.by_key.get((table, column))
                    is_own = own is not None and own.expected == (last, stamp)
                    found[table, column] = own.past_claims(own.issued) if own and is_own else last
            return found

        return then(self.layout(), exact)

    def set_last_value(self, table: int, column: int, last: int) -> Future[None]:
        def expire(_: None) -> None:
            with self.reserves.lock:
                if reserve := self.reserves.by_key.get((table, column)):
                    reserve.version = 0

        return then(self.order(SetCounter(table, column, last)), expire)

    def _serve(self, reserve: _Reserve) -> None:
        """Issue values to the waiting requests, in order, and extend the reserve when it runs out."""
        served, want, message = [], None, None
        with self.reserves.lock:
            waiting = reserve.waiting
            while waiting and not reserve.is_busy:
                if (values := reserve.take(waiting[0])) is not None:
                    served.append((waiting.popleft(), values))
                else:
                    want, message = waiting[0], reserve.proposal(waiting[0])
                    reserve.is_busy, reserve.version = True, 0
        for each, values in served:
            each.done.set_result(values)
        if want is None:
            return
        if message is not None:
            _when_done(
                partial(want.session.order, message), partial(want.session._on_set, reserve, want, message)
            )
            return
        name, kind = f"{want.column.name!r} of table {want.schema.name!r}", want.column.type.value
        error = StatementError(
            f"identity column {name} has no more values of type {kind}; widen its type or restart it",
            sqlstate="2200H",
        )
        want.session._look_up(
            reserve, want, error
        )  # The counter may have been restarted since it was last seen.

    def _on_set(self, reserve: _Reserve, want: _Want, message: SetCounter, reply: Future[None]) -> None:
        error = reply.exception()
        if isinstance(error, RefusedError):
            self._look_up(reserve, want, error)
            return
        if error is not None:
            self._resume(reserve, error)
            return
        with self.reserves.lock:
            reserve.stamp, reserve.last, reserve.session = reserve.stamp + 1, message.last, self
            reserve.version = want.schema.version
            needs_timer, reserve.has_timer = not reserve.has_timer, True
        if needs_timer:
            self._start_period(reserve)
        self._resume(reserve)

    def _look_up(self, reserve: _Reserve, want: _Want, error: BaseException) -> None:
        """Fetch the counter and try again if it has changed; otherwise `error` stands."""

        def on_config(reply: Future[tuple[int, StoreConfig]]) -> None:
            if (failure := reply.exception()) is not None:
                self._resume(reserve, failure)
                return
            catalog = reply.result()[1].catalog
            table, counter = catalog.by_id(want.schema.id), find(catalog.counters, *reserve.key)
            column = None if table is None else table.column_by_id(want.column.id)
            stamp, last = (0, 0) if counter is None else (counter.stamp, counter.last)
            with self.reserves.lock:
                if is_changed := (last, stamp) != reserve.expected:
                    reserve.stamp, reserve.issued, reserve.last = stamp, last, last
            is_newer = want.is_exact and table is not None and table.version != want.schema.version
            if column is None or column.identity is None or is_newer:
                self._resume(reserve, SchemaChanged(f"table {want.schema.name!r} has changed"))
            else:
                self._resume(reserve, None if is_changed else error)

        _when_done(self.layout, on_config)

    def _resume(self, reserve: _Reserve, error: BaseException | None = None) -> None:
        """End an exchange about a counter; `error` fails the request that caused it."""
        with self.reserves.lock:
            failed = [reserve.waiting.popleft()] if error is not None else []
            # The others would fail in turn, each in a nested call.
            while isinstance(error, ClosedError) and reserve.waiting and reserve.waiting[0].session is self:
                failed.append(reserve.waiting.popleft())
            reserve.is_busy = False
        for each in failed:
            each.done.set_exception(cast("Exception", error))
        if reserve.returning:
            self._return_spare(reserve)
        self._serve(reserve)

    def _start_period(self, reserve: _Reserve) -> None:
        def end() -> None:
            with self.reserves.lock:
                is_active = reserve.has_timer = reserve.calls[0] > 0
                reserve.calls, reserve.used = [0, reserve.calls[0]], [0, reserve.used[0]]
            (reserve.session or self)._return_spare(reserve)
            if is_active:
                self._start_period(reserve)

        with suppress(ClosedError):
            self.call_later(RESERVE_S, end)

    def _return_spare(self, reserve: _Reserve) -> None:
        with self.reserves.lock:
            reserve.version = 0
            if reserve.is_busy:
                return
            settled, reserve.returning = reserve.returning, []
            kept = reserve.past_claims(reserve.issued)
            has_spare = reserve.is_busy = kept != reserve.last

        def notify() -> None:
            for each in settled:
                each.set_result(None)

        def on_reply(reply: Future[None]) -> None:
            with self.reserves.lock:
                if reply.exception() is None:
                    reserve.stamp, reserve.last = reserve.stamp + 1, kept
                else:
                    reserve.issued = reserve.last
            self._resume(reserve)
            notify()

        if has_spare:
            _when_done(partial(self.order, SetCounter(*reserve.key, kept, reserve.expected)), on_reply)
        else:
            notify()

    def _return_spare_values(self) -> None:
        """Return what this session has reserved, before it closes."""
        for reserve in list(self.reserves.by_key.values()):
            if reserve.session is self:
                self._return_spare(reserve)


def _when_done(start: Callable[[], Future[Any]], callback: Callable[[Future[Any]], None]) -> None:
    """Start a request and call back with its future, which has failed if the session is closed."""
    try:
        reply = start()
    except ClosedError as error:
        reply = Future()
        reply.set_exception(error)
    reply.add_done_callback(callback)
