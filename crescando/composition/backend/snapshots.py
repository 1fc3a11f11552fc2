"""Take, confirm, keep and release pins.

A session takes one snapshot for transactions at a time. The calls that arrive meanwhile share the next one,
which therefore still follows everything that happened before each call. The pin of a statement that is read
in pages is not shared, since storage keeps only the columns of that statement.

A kept pin does not expire; see `roles.storage.bulk.pins`. A timer repeats the request to keep it, which ends
with each connection and each identity of the client, and withdraws it once the pin's object is garbage.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from typing import NamedTuple
from weakref import ref

from crescando.client.futures.promise import Promise, then
from crescando.common.threads import Future
from crescando.composition.backend.config import ConfigRequests
from crescando.composition.backend.driver import ClientDriver
from crescando.composition.backend.out_of_band import OutOfBandRequests
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import ClosedError, PluginRefusedError, RefusedError
from crescando.roles.client.tracking.records import Completion
from crescando.roles.protocol.messages import PinRequest
from crescando.roles.protocol.pins import (
    HoldingRequest,
    KeepPin,
    NarrowPin,
    PinCommand,
    PinFault,
    PinHeld,
    PinId,
    PinReplicas,
    PinResponse,
    ReleasePin,
)
from crescando.routing.control import Pin
from crescando.types import LoadId, ProcessId

KEEP_S = 5.0
"""Interval at which the requests to keep pins are repeated; much shorter than their leases."""

RETRY_S = 0.05
"""Pause before asking again for the holders of ranges that none has confirmed."""

EARLY_S = 0.025
"""Interval at which a pin that is not stable looks for holders, if the client has a suspect."""

ROUTED_S = 2.0
"""How long a complete pin waits for the holders to which a routing plug-in sends reads."""

EXTRA_REPLICAS_S = 1.0
"""How long a complete pin waits for further replicas, if its ticket must name them to other sessions."""


class Waiter(NamedTuple):
    """A call of `SnapshotRequests.take`."""

    message: Pin
    promise: Promise[PinReplicas | None]


class SnapshotRequests:
    """The `Snapshots` of one session."""

    def __init__(
        self, driver: ClientDriver, loop: LoopThread, config: ConfigRequests, out_of_band: OutOfBandRequests
    ) -> None:
        self._driver, self._loop, self._config, self._out_of_band = driver, loop, config, out_of_band
        self._waiters: tuple[Waiter, ...] = ()
        """The calls that wait for their pins, oldest first. The loop's lock guards them."""
        self._is_pinning = self._lacks_snapshots = self._is_keeping = False
        self._kept: dict[ref[PinReplicas], PinId] = {}
        """The pins that this client keeps. Only the loop's thread uses it."""

    def take(self, lease_s: float, tables: tuple[int, ...] = ()) -> Promise[PinReplicas | None]:
        """Pin some tables, or all of them together with the other calls that wait."""
        promise: Promise[PinReplicas | None] = Promise()
        if self._lacks_snapshots:
            promise.fulfil(None)
            return promise
        with self._loop.lock:
            self._waiters += (Waiter(Pin(tables, lease_s, is_transactional=True), promise),)
        self._driver.hand_over(self._begin)
        return promise

    def before_handover(self, method: Callable[[], bool]) -> None:
        """Do nothing, since only a shared directory is handed over."""

    def pin(self, tables: tuple[int, ...], lease_s: float, salt: bytes = b"") -> Future[PinReplicas]:
        """Pin tables for the holders of a ticket; the message's sequence number identifies the pin."""
        pins: list[PinId] = []
        stable = self._config.order(
            Pin(tables, lease_s, salt=salt), lambda number: pins.append(PinId(self._driver.core.me, number))
        )
        return then(stable, lambda _: PinReplicas(pins[-1], lease_s))

    def confirm(self, pin: PinReplicas) -> Future[PinReplicas | None]:
        """Collect the holders of a result of `pin`."""
        done: Future[PinReplicas | None] = Future()

        def start() -> None:
            _Confirmation(self, pin, done, is_paged=True).on_stable()

        self._driver.schedule(start, done, needs_leader=False)
        return done

    def pin_for_pages(self, table: int, load: LoadId | None, lease_s: float) -> Future[PinReplicas | None]:
        """Pin one table, or the rows that a load has staged for it, for a single caller."""
        done: Future[PinReplicas | None] = Future()
        self._order_pin(Pin((table,), lease_s, is_transactional=True, load=load), done, is_paged=True)
        return done

    def ask(self, process: ProcessId, request: PinCommand) -> Future[PinResponse]:
        """Send a storage process a request about a pinned snapshot."""
        return then(
            self._out_of_band.ask(process, lambda number: PinRequest(number, request)),
            lambda reply: reply.answer,
        )

    def keep(self, pin: PinReplicas) -> None:
        """Keep a pin that another client has taken."""

        def start() -> None:
            self._keep(pin)
            self._send_to_all(KeepPin(pin.id))

        self._loop.call_threadsafe(start)

    def restrict(self, pin: PinReplicas, shape: bytes) -> None:
        """Add a reference to a pin that serves only one stream."""

        def add() -> None:
            pin.n_references += 1
            pin.streams.append(shape)

        self._loop.call_threadsafe(add)

    def release(self, pin: PinReplicas, shape: bytes = b"") -> None:
        """Drop one reference to a pin. It takes no lock, so a finalizer may call it."""
        with suppress(ClosedError):
            self._loop.call_threadsafe(partial(self._dereference, pin, shape))

    def _begin(self) -> None:
        with self._loop.lock:
            if self._is_pinning or not self._waiters:
                return
            first = self._waiters[0]
            if first.message.tables:
                waiters, self._waiters = [first], self._waiters[1:]
            else:
                waiters = [each for each in self._waiters if not each.message.tables]
                self._waiters = tuple(each for each in self._waiters if each.message.tables)
            self._is_pinning = True
        done: Future[PinReplicas | None] = Future()
        done.add_done_callback(partial(self._finish, waiters))
        self._order_pin(first.message, done, is_paged=False)

    def _order_pin(self, message: Pin, done: Future[PinReplicas | None], *, is_paged: bool) -> None:
        attempts: list[_Confirmation] = []

        def on_numbered(number: int) -> None:
            pin = PinReplicas(PinId(self._driver.core.me, number), message.lease_s, is_transactional=True)
            attempts.append(_Confirmation(self, pin, done, is_paged=is_paged))

        def on_stable(reply: Completion) -> None:
            if reply.error is None:
                attempts[-1].on_stable()
            elif attempts:  # The pin may be in the log nevertheless.
                attempts[-1].abandon(reply.error)
            elif not done.done():
                done.set_exception(reply.error)

        try:
            self._driver.schedule(partial(self._driver.configure, message, on_stable, on_numbered), done)
        except ClosedError as error:
            if not done.done():
                done.set_exception(error)

    def _finish(self, waiters: list[Waiter], done: Future[PinReplicas | None]) -> None:
        error = done.exception()
        pin = None if error else done.result()
        if pin is not None:
            pin.n_references = len(waiters)
        elif error is None or isinstance(error, PluginRefusedError):
            self._lacks_snapshots, error = True, None
        self._is_pinning = False
        self._begin()
        for waiter in waiters:
            if isinstance(error, Exception):
                waiter.promise.set_exception(error)
            else:
                waiter.promise.set_result(pin)

    def _keep(self, pin: PinReplicas) -> None:
        self._kept[ref(pin)] = pin.id
        if not self._is_keeping:
            self._is_keeping = True
            self._loop.scheduler.call_at(self._loop.scheduler.now_s() + KEEP_S, self._repeat_keeping)

    def _repeat_keeping(self) -> None:
        responding = self._driver.responding_storages() if self._driver.is_running else []
        for reference, pin in list(self._kept.items()):
            if reference() is None:
                del self._kept[reference]
                self._send_to_all(KeepPin(pin, is_kept=False))
            else:
                self._send_to_all(KeepPin(pin), responding)
        self._is_keeping = bool(self._kept) and not self._driver.is_closed
        if self._is_keeping:
            self._loop.scheduler.call_at(self._loop.scheduler.now_s() + KEEP_S, self._repeat_keeping)

    def release_all(self) -> None:
        """Release the pins of transactions and statements. One with a ticket may outlast its session."""
        for pin in [each() for each in self._kept]:
            if pin is not None and pin.is_transactional and not pin.is_shared:
                self._send_to_all(ReleasePin(pin.id))

    def _dereference(self, pin: PinReplicas, shape: bytes = b"") -> None:
        pin.n_references -= 1
        if shape:
            pin.streams.remove(shape)
        if pin.n_references <= 0:
            self._kept.pop(ref(pin), None)
            self._send_to_all(KeepPin(pin.id, is_kept=False) if pin.is_shared else ReleasePin(pin.id))
        elif pin.n_references == len(pin.streams) and not pin.is_shared:
            self._send_to_all(NarrowPin(pin.id, tuple(pin.streams)))

    def _send_to_all(self, command: PinCommand, processes: Iterable[ProcessId] | None = None) -> None:
        """Send a command, by default to all connected storage processes, and ignore the replies."""
        if self._driver.is_running:
            for process in list(self._driver.core.reachable if processes is None else processes):
                self._driver.send_to(process, partial(PinRequest, question=command), lambda _: None)


class _Confirmation:
    """Asks the storage processes what they hold of a pin, and completes `done` once every range is held.

    Later replies add further replicas to a transaction's pin. A pin does not become stable while a process
    hangs, so if the client has a suspect, it asks the others before then: a process that holds the pin proves
    that it is in the log. A ticket cannot gain replicas, so its pin is confirmed only once it is stable.
    A pin that `is_paged` needs no holder that accepts ordinary reads.
    """

    def __init__(
        self,
        snapshots: SnapshotRequests,
        pin: PinReplicas,
        done: Future[PinReplicas | None],
        *,
        is_paged: bool,
    ) -> None:
        self._snapshots, self._driver = snapshots, snapshots._driver
        self._pin, self._done, self._is_paged = pin, done, is_paged
        self._agenda = snapshots._loop.scheduler
        self._pin.renewed_s = self._agenda.now_s()
        self._deadline_s = inf
        self._is_refused = self._is_stable = False
        self._may_wait = True
        self._timer = self._agenda.call_at(self._agenda.now_s() + EARLY_S, self._ask_early)

    def on_stable(self) -> None:
        """Ask for the holders, all of which have now received the pin."""
        self._timer.cancel()
        self._is_stable = True
        if self._pin.is_transactional:  # The caller of any other releases it at its own deadline.
            self._deadline_s = self._agenda.now_s() + self._driver.core.limits.give_up_s
        if not self._done.done():
            self.ask()
        elif self._pin.n_references > 0:
            self._send(self._driver.core.reachable)

    def _ask_early(self) -> None:
        core = self._driver.core
        if self._done.done() or core.me != self._pin.id.client:
            return
        if suspects := core.suspicions.suspects:
            self._send(core.reachable.keys() - suspects.keys() - self._pin.unconfirmed)
        self._timer = self._agenda.call_at(self._agenda.now_s() + EARLY_S, self._ask_early)

    def ask(self) -> None:
        """Ask the connected processes that have not replied."""
        if not self._done.done():
            self._send(self._driver.core.reachable)
            self._conclude()

    def _send(self, processes: Iterable[ProcessId]) -> None:
        pin = self._pin
        is_kept = pin.is_kept and pin.n_references > 0
        if is_kept:
            self._snapshots._keep(pin)
        request = partial(PinRequest, question=KeepPin(pin.id) if is_kept else HoldingRequest(pin.id))
        for process in sorted(each for each in processes if each not in pin.holdings):
            pin.unconfirmed.add(process)
            self._driver.send_to(process, request, partial(self._on_reply, process))

    def _on_reply(self, process: ProcessId, reply: Completion) -> None:
        pin, answer = self._pin, reply.error or reply.outcome.answer
        pin.unconfirmed.discard(process)
        if isinstance(answer, PinHeld) and (answer.holding.is_readable or self._is_paged):
            pin.add(process, answer.holding)
        elif isinstance(answer, PinFault) and answer.kind == "over" and not pin.is_transactional:
            self.abandon(RefusedError(f"could not pin the tables: {answer.text}"))
        elif isinstance(answer, PinHeld) or (isinstance(answer, PinFault) and answer.is_unsupported):
            self.abandon(None)
        elif isinstance(answer, PinFault) and answer.kind == "over":
            pin.lose(process, answer.text)
            self._is_refused = True
        self._conclude()

    def _conclude(self) -> None:
        pin = self._pin
        if self._done.done():
            return
        if not (self._is_stable or pin.is_routed):
            return
        if pin.is_complete:
            if patience_s := self._patience_s():
                self._agenda.call_at(self._agenda.now_s() + patience_s, self._stop_waiting)
            else:
                self._done.set_result(pin)
        elif pin.unconfirmed:
            return
        elif (
            self._is_refused
            or pin.n_references <= 0
            or self._driver.process != pin.id.client
            or self._agenda.now_s() >= self._deadline_s
        ):
            self.abandon(pin.error())
        else:
            # The leader's reply names the storage processes that this client has yet to connect to.
            self._driver.query_config(lambda _: None)
            self._agenda.call_at(self._agenda.now_s() + RETRY_S, self.ask)

    def _patience_s(self) -> float:
        """Return how long a complete pin waits for the replies that are missing."""
        pin = self._pin
        if not (pin.unconfirmed and self._may_wait):
            return 0.0
        if pin.is_transactional:
            return 0.0 if pin.is_routed else ROUTED_S
        return 0.0 if all(map(self._driver.is_silent, pin.unconfirmed)) else EXTRA_REPLICAS_S

    def _stop_waiting(self) -> None:
        self._may_wait = False
        self._conclude()

    def abandon(self, error: Exception | None) -> None:
        """Release the pin and end with an error or None, unless the caller already has the pin."""
        if not self._done.done():
            self._snapshots._dereference(self._pin)
            if error is None:
                self._done.set_result(None)
            else:
                self._done.set_exception(error)
