"""Reserve the values of sequences from their counters in the catalog.

A counter advances by compare-and-set, outside any transaction, so a value is never issued twice and inserts
do not conflict. A store that uses a column often reserves spare values, about as many as it has just used,
and shares them among its sessions. It returns those that are left after `RESERVE_S`, or when the session that
reserved them closes. That succeeds unless another store has advanced the counter, and so avoids most gaps.
A store that sets a counter waits for the spare values of the others to expire.

A claim (see `client.execution.claims`) extends the reserve without issuing its values. They stay reserved
until it is settled, and those that were not stored are then returned at once.

Callers take values that are in the reserve. Only the store's thread exchanges messages about a counter.
"""

import secrets
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from crescando.catalog.constraints import Identity
from crescando.catalog.sequences import Sequence, bounds_of
from crescando.client.execution.backend import Claim
from crescando.client.futures.promise import Promise, fail, resolve, then
from crescando.common.threads import Future, new_mutex
from crescando.composition.backend.config import ConfigRequests
from crescando.composition.backend.driver import ClientDriver
from crescando.errors import ClosedError, CrescandoError, RefusedError, StatementError
from crescando.roles.protocol.requests import SchemaChanged
from crescando.routing.control import SetCounter
from crescando.routing.sequences import SEVERAL, Counter, find
from crescando.routing.store import StoreConfig
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.constant import INTEGER_RANGE

RESERVE_S = 1.0
"""How long a reserve is used, and thus how long a store may overlook what another does to the counter."""

CALLS_MIN = 32
"""Requests within two periods from which spare values are reserved."""

SPARE_MAX = 1 << 17

_EXPIRY = 1.25
"""The periods after which the reserves of other stores have expired, with a margin for their timers."""

_Terms = tuple[int, Identity | None]


def _counter_of(schema: TableSchema, column: ColumnDef) -> tuple[tuple[int, int], _Terms]:
    """Return the ids of a column's counter, and the definition for which reserved values hold."""
    if column.sequence_id >= 0:
        return (column.sequence_id, 0), (0, column.identity)
    if schema.origin >= 0:  # The transaction's lock keeps the definition unchanged.
        return (schema.origin, column.id), (0, column.identity)
    return (schema.id, column.id), (schema.version, column.identity)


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
    is_tentative: bool = False
    key: tuple[int, int] = field(init=False)
    terms: _Terms = field(init=False)

    def __post_init__(self) -> None:
        self.key, self.terms = _counter_of(self.schema, self.column)
        if self.beyond is not None and self.room(self.beyond) < 0:
            self.beyond = None  # The sequence never generates a value beyond its bound.

    def values(self, issued: int) -> range:
        """Return the values that follow `issued` and `beyond`."""
        step = self.identity.step
        n_skipped = 0 if self.beyond is None else max(0, (self.beyond - issued) // step)
        first = issued + (n_skipped + 1) * step
        return range(first, first + self.n * step, step)

    def room(self, value: int) -> int:
        """Return how many values follow `value`; negative if it is out of range."""
        step = self.identity.step
        bound = self.identity.maximum if step > 0 else self.identity.minimum
        room = (INTEGER_RANGE[self.column.type][step > 0] - value) // step
        return room if bound is None else min(room, (bound - value) // step)

    def exhausted(self) -> StatementError:
        """Return the error for a request that exceeds the bound."""
        column, is_ascending = self.column, self.identity.step > 0
        bound = bounds_of(self.identity, column.type)[is_ascending]
        subject = f"identity column {column.name!r} of table {self.schema.name!r}"
        problem = f"has no more values of type {column.type.value}; widen its type or restart it"
        if self.schema.view or bound != INTEGER_RANGE[column.type][is_ascending]:
            name = Sequence(self.schema, column).name
            subject = f"sequence {name!r}" if column.has_sequence else column.default
            which = "maximum" if is_ascending else "minimum"
            problem = f"has reached its {which} value {bound}; change that or restart it"
        return StatementError(f"{subject} {problem}", sqlstate="2200H")


@dataclass(slots=True)
class _Reserve:
    """A store's knowledge of one counter. The values after `issued`, up to `last`, are its own."""

    key: tuple[int, int]
    stamp: int = 0
    issued: int = 0
    last: int = 0
    restart: int | None = None
    """The next value, if the counter has been set to one."""
    holder: int = 0
    terms: _Terms | None = None
    """The definition for which the values may be issued; None once they have expired."""
    session: SequenceRequests | None = None
    waiting: deque[_Want] = field(default_factory=deque)
    claims: dict[_Want, range] = field(default_factory=dict)
    """The unsettled claims that reach beyond `issued`, with their generated values."""
    returning: list[Promise[None]] = field(default_factory=list)
    """The settlements that wait for the return of unused values."""
    is_busy: bool = False
    """Whether a message about the counter is in flight."""
    is_overtaken: bool = False
    """Whether this store has set the counter since it sent that message."""
    has_timer: bool = False
    calls: list[int] = field(default_factory=lambda: [0, 0])
    used: list[int] = field(default_factory=lambda: [0, 0])
    """The requests and values of this period and the previous one."""

    @property
    def expected(self) -> tuple[int, int]:
        """The counter as `SetCounter` compares it."""
        return (self.last if self.restart is None else self.restart, self.stamp) if self.stamp else (0, 0)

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
        if self.terms != want.terms or (self.last - _end(values)) * values.step < 0:
            return None
        if want.column.sequence_id >= 0 and want.n and want.room(_end(values)) < 0:
            return None  # A wider column has reserved the values.
        self.calls[0] += 1
        if want.is_claim and (want.is_tentative or values.start != self.issued + values.step):
            self.claims[want] = values
        else:
            self._issue(_end(values), values.step)
        return values

    def expected_values(self, want: _Want) -> range | None:
        """Return the values that a new request will receive, unless another store interferes."""
        if not self.stamp or self.waiting or self.restart is not None:
            return None
        values = self._values(want)
        return values if want.room(_end(values)) >= 0 else None

    def settle(self, want: _Want, stored: int | None) -> bool:
        """End a claim and issue its values up to `stored`; return whether any are left to be returned."""
        if (values := self.claims.pop(want, None)) is None:
            return False
        if stored is not None:
            # A restart may have moved the counter back.
            self._issue((min if values.step > 0 else max)(stored, _end(values), self.last), values.step)
        return (_end(values) - self.issued) * values.step > 0

    def proposal(self, want: _Want, store: int) -> SetCounter | None:
        """Return the message that extends the reserve for a request; None if the column is exhausted."""
        identity = want.identity
        first = self.restart if self.stamp else identity.start
        if first is not None:
            self.issued = self.last = first - identity.step
        end, version = _end(self._values(want)), want.terms[0] if want.is_exact else 0
        if (room := want.room(end)) < 0 and want.n:
            first = bounds_of(identity, want.column.type)[identity.step < 0]
            if not identity.cycles or want.room(first) < want.n - 1:
                return None
            want.beyond = None
            self.claims.clear()
            return SetCounter(*self.key, first, self.expected, version, is_called=False)
        spare = sum(each.n for each in self.waiting) - want.n
        if sum(self.calls) + len(self.waiting) > CALLS_MIN:
            spare += sum(self.used)
        spare = min(spare, SPARE_MAX, room // 16)
        last = self.past_claims(end + max(0, spare) * identity.step)
        holder = self.holder if last == end else store if self.holder in (0, store) else SEVERAL
        return SetCounter(*self.key, last, self.expected, version, holder=holder)

    def adopt(self, counter: Counter) -> None:
        """Continue from a state of the counter in which none of its values are the store's."""
        self.stamp, self.issued, self.last = counter.stamp, counter.last, counter.last
        self.restart, self.holder = None if counter.is_called else counter.last, counter.holder


def _end(values: range) -> int:
    """Return the last value of a range or, if it is empty, the one before it."""
    return values.stop - values.step


class Reserves:
    """The reserves that the sessions of one store share, by table and column id."""

    def __init__(self) -> None:
        self.lock = new_mutex()
        self.store = 1 + secrets.randbits(62)
        self.by_key: dict[tuple[int, int], _Reserve] = {}
        self.n_swept = 0
        """The size of `by_key` after the reserves of dropped counters were last removed."""


class SequenceRequests:
    """The `Sequences` of one session. It changes the counters through the session's `config`."""

    def __init__(self, driver: ClientDriver, config: ConfigRequests) -> None:
        self._driver, self._config = driver, config
        self.reserves = Reserves()

    def take_values(
        self, schema: TableSchema, column: ColumnDef, n: int, beyond: int | None, *, is_exact: bool
    ) -> Promise[range]:
        assert column.identity is not None
        want = _Want(self, schema, column, column.identity, n, beyond, is_exact, Promise())
        self._queue_want(want)
        return want.done

    def claim_values(
        self,
        schema: TableSchema,
        column: ColumnDef,
        n: int,
        beyond: int | None,
        *,
        is_tentative: bool = False,
    ) -> Claim:
        assert column.identity is not None
        want = _Want(self, schema, column, column.identity, n, beyond, bool(n), Promise(), is_claim=True)
        want.is_tentative = is_tentative
        return Claim(want.done, partial(self._settle_claim, self._queue_want(want), want))

    def expected_values(
        self, schema: TableSchema, column: ColumnDef, n: int, beyond: int | None
    ) -> range | None:
        assert column.identity is not None
        want = _Want(self, schema, column, column.identity, n, beyond, True, Promise())
        with self.reserves.lock:
            known = self.reserves.by_key.get(want.key)
            return None if known is None else known.expected_values(want)

    def reserved(self, schema: TableSchema, column: ColumnDef) -> tuple[int, int] | None:
        key, terms = _counter_of(schema, column)
        with self.reserves.lock:
            reserve = self.reserves.by_key.get(key)
            return (reserve.issued, reserve.last) if reserve and reserve.terms == terms else None

    def _queue_want(self, want: _Want) -> _Reserve:
        key, reserves = want.key, self.reserves
        with reserves.lock:
            reserve = reserves.by_key.get(key) or reserves.by_key.setdefault(key, _Reserve(key))
            # An interrupt can only lose the values that a caller takes itself, which leaves a gap.
            values = None if reserve.waiting or reserve.is_busy else reserve.take(want)
            if values is None:
                reserve.waiting.append(want)
        if values is None:
            self._driver.hand_over(partial(self._serve, reserve))
        else:
            want.done.set_result(values)
        return reserve

    def _settle_claim(self, reserve: _Reserve, want: _Want, stored: int | None) -> Promise[None]:
        done = Promise[None]()

        def settle(_: object) -> None:
            with self.reserves.lock:
                if has_unused := reserve.settle(want, stored):
                    reserve.returning.append(done)
            if has_unused:
                self._driver.hand_over(partial(self._return_spare, reserve))
            else:
                done.set_result(None)

        want.done.add_done_callback(settle)
        return done

    def counter_states(self) -> Future[dict[tuple[int, int], tuple[int, bool]]]:
        def exact(state: tuple[int, StoreConfig]) -> dict[tuple[int, int], tuple[int, bool]]:
            found = {}
            with self.reserves.lock:
                for table, column, last, stamp, is_called, _ in state[1].catalog.counters:
                    own = self.reserves.by_key.get((table, column))
                    if own and (host := state[1].catalog.by_id(table)) and host.blocks_writes:
                        # A copy may continue from the result, so the spare values must not be issued.
                        own.terms, own.is_overtaken = None, True
                    is_own = is_called and own is not None and own.expected == (last, stamp)
                    found[table, column] = own.past_claims(own.issued) if own and is_own else last, is_called
            return found

        return then(self._config.layout(), exact)

    def set_last_value(
        self, table: int, column: int, last: int, is_called: bool = True, version: int = 0
    ) -> Future[None]:
        done = Future[None]()

        def on_set(reply: Future[None]) -> None:
            if (error := reply.exception()) is not None:
                fail(done, cast("Exception", error))
            else:
                self._expire((table, column), done)

        self._config.order(SetCounter(table, column, last, None, version, is_called)).add_done_callback(
            on_set
        )
        return done

    def expire_reserves(self, table: int, column: int) -> Future[None]:
        self._expire((table, column), done := Future[None]())
        return done

    def _expire(self, key: tuple[int, int], done: Future[None]) -> None:
        with self.reserves.lock:
            if reserve := self.reserves.by_key.get(key):
                reserve.terms, reserve.is_overtaken = None, True

        def on_config(reply: Future[tuple[int, StoreConfig]]) -> None:
            try:
                counter = find(reply.result()[1].catalog.counters, *key)
                if counter is None or counter.holder in (0, self.reserves.store):
                    resolve(done, None)
                else:
                    self._driver.call_later(_EXPIRY * RESERVE_S, partial(on_expiry, counter))
            except CrescandoError as error:
                fail(done, error)

        def on_expiry(counter: Counter) -> None:
            # Spares the next call the wait. It is refused if a store has reserved values meanwhile.
            cleared = SetCounter(*key, counter.last, (counter.last, counter.stamp), 0, counter.is_called, 0)
            _when_done(partial(self._config.order, cleared), lambda _: resolve(done, None))

        _when_done(self._config.layout, on_config)

    def fix_start(self, table: int, column: int, start: int) -> Future[None]:
        return self._config.order(SetCounter(table, column, start, (0, 0), is_called=False))

    def _serve(self, reserve: _Reserve) -> None:
        """Issue values to the waiting requests, in order, and extend the reserve when it runs out."""
        served, want, message = [], None, None
        with self.reserves.lock:
            waiting = reserve.waiting
            while waiting and not reserve.is_busy:
                if (values := reserve.take(waiting[0])) is not None:
                    served.append((waiting.popleft(), values))
                else:
                    want, message = waiting[0], reserve.proposal(waiting[0], self.reserves.store)
                    reserve.is_busy, reserve.is_overtaken, reserve.terms = True, False, None
        for each, values in served:
            each.done.set_result(values)
        if want is None:
            return
        if message is not None:
            _when_done(
                partial(want.session._config.order, message),
                partial(want.session._on_set, reserve, want, message),
            )
            return
        # The counter may have been restarted since it was last seen.
        want.session._look_up(reserve, want, want.exhausted())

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
            if not message.is_called:
                reserve.adopt(Counter(*reserve.key, message.last, reserve.stamp, False, reserve.holder))
            else:
                reserve.restart, reserve.holder = None, message.holder or 0
                reserve.terms = None if reserve.is_overtaken else want.terms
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
            host, table = catalog.by_id(want.key[0]), catalog.by_id(want.schema.id)
            column = None if host is None else host.column_by_id(want.key[1])
            counter = find(catalog.counters, *want.key) or Counter(*want.key, 0, 0)
            with self.reserves.lock:
                if is_changed := (counter.last, counter.stamp) != reserve.expected:
                    reserve.adopt(counter)
            is_newer = want.is_exact and table is not None and table.version != want.schema.version
            if column is None or not column.has_sequence or is_newer:
                self._resume(reserve, SchemaChanged(f"table {want.schema.name!r} has changed"))
            else:
                self._resume(reserve, None if is_changed else error)

        _when_done(self._config.layout, on_config)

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
            self._forget_dropped()

        with suppress(ClosedError):
            self._driver.call_later(RESERVE_S, end)

    def _forget_dropped(self) -> None:
        """Remove the reserves of dropped counters, once there may be many."""
        reserves = self.reserves
        with reserves.lock:
            if len(known := reserves.by_key.copy()) <= reserves.n_swept + reserves.n_swept // 4:
                return
            reserves.n_swept = len(known)

        def on_config(reply: Future[tuple[int, StoreConfig]]) -> None:
            if reply.exception() is not None:
                return
            existing = {(each.table, each.column) for each in reply.result()[1].catalog.counters}
            with reserves.lock:
                for key, each in known.items():
                    is_idle = not (each.is_busy or each.waiting or each.claims or each.returning)
                    if is_idle and key not in existing and reserves.by_key.get(key) is each:
                        del reserves.by_key[key]
                        reserves.n_swept = max(reserves.n_swept - 1, 0)

        _when_done(self._config.layout, on_config)

    def _return_spare(self, reserve: _Reserve) -> None:
        with self.reserves.lock:
            reserve.terms = None
            if reserve.is_busy:
                return
            settled, reserve.returning = reserve.returning, []
            kept = reserve.past_claims(reserve.issued)
            has_spare = reserve.is_busy = kept != reserve.last
            holder = 0 if reserve.holder == self.reserves.store else reserve.holder

        def notify() -> None:
            for each in settled:
                each.set_result(None)

        def on_reply(reply: Future[None]) -> None:
            with self.reserves.lock:
                if reply.exception() is None:
                    reserve.stamp, reserve.last = reserve.stamp + 1, kept
                    reserve.restart, reserve.holder = None, holder
                else:
                    reserve.issued = reserve.last
            self._resume(reserve)
            notify()

        if has_spare:
            _when_done(
                partial(self._config.order, SetCounter(*reserve.key, kept, reserve.expected, holder=holder)),
                on_reply,
            )
        else:
            notify()

    def return_spare_values(self) -> None:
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
