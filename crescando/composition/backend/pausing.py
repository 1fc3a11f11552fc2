"""A session of a shared directory, which pauses while one process takes the rows over from another.

A restart ends loads, locks and snapshots, on which a statement with several requests may depend. A paused
session that has any of those therefore advances in steps: it sends the work that it holds, waits for the
outcomes, and checks again. So it stops between two such statements, however quickly they follow each other.
If the holder must wait for some other session, this one continues until the next pause.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from math import inf
from threading import Event, get_ident
from typing import Any
from weakref import WeakMethod

from crescando.client.futures.promise import fail, resolve, then
from crescando.client.futures.waiting import DefaultTimeout
from crescando.common.threads import Future
from crescando.composition.backend.catalog import CatalogCache
from crescando.composition.backend.config import ConfigRequests
from crescando.composition.backend.driver import ClientDriver
from crescando.composition.backend.out_of_band import OutOfBandRequests
from crescando.composition.backend.reconnecting import ReconnectingBackend, WatchedLoads
from crescando.composition.backend.snapshots import SnapshotRequests, Waiter
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import ClosedError, DeadlineError, OperationError
from crescando.roles.client.single_run import FindLogged, SingleRunClient
from crescando.roles.client.tracking.records import TokenBatch
from crescando.roles.protocol.pins import PinCommand, PinId, PinReplicas, PinResponse, ReleasePin
from crescando.roles.protocol.requests import LoadBegin
from crescando.routing.store import StoreConfig
from crescando.transport.base import Transport
from crescando.types import LoadId, ProcessId

IDLE_S = 3.0
"""A snapshot that has not been read for this long belongs to an idle transaction, which delays nothing."""

DEFER_S = 2.0
"""How long a new pin or load waits for a holder whose exit is delayed."""


class _Pause:
    """The pause of one session. It defers new pins and loads, or overlapping ones would never all end."""

    def __init__(self, driver: ClientDriver, loop: LoopThread, paused: Event) -> None:
        self._driver, self._loop, self._paused = driver, loop, paused
        self.is_excused = False
        """Whether the session may work although `paused` is set."""
        self._deferred: dict[Callable[[], None], int] = {}
        """The starts of pins and loads, with their threads."""

    @property
    def is_in_force(self) -> bool:
        return self._paused.is_set() and not self.is_excused

    def start_or_defer[T](self, start: Callable[[], Future[T]]) -> Future[T]:
        """Begin a pin or a load, now or in `start_deferred`."""
        done: Future[T] = Future()

        def forward(started: Future[T]) -> None:
            if isinstance(error := started.exception(), Exception):
                fail(done, error)
            else:
                resolve(done, started.result())

        def start_later() -> None:
            try:
                start().add_done_callback(forward)
            except ClosedError as error:
                fail(done, error)

        with self._loop.lock:
            if self._paused.is_set() and not self._driver.is_closed:
                self._deferred[start_later] = get_ident()
                return done
        return start()

    def start_deferred(self, is_due: Callable[[int], bool] = lambda _: True) -> None:
        """Begin the deferred pins and loads of some threads, by default all."""
        with self._loop.lock:
            due = [start for start, thread in self._deferred.items() if is_due(thread)]
            for start in due:
                del self._deferred[start]
        for start in due:
            start()


class _PausingLoads(WatchedLoads):
    """Defers new loads during a pause."""

    def __init__(
        self,
        driver: ClientDriver,
        loop: LoopThread,
        config: ConfigRequests,
        catalog: CatalogCache,
        pause: _Pause,
    ) -> None:
        super().__init__(driver, loop, config, catalog)
        self._pause = pause
        self.latest: dict[int, LoadId] = {}
        """The last load that each thread has begun."""

    def begin(self, begin: LoadBegin) -> Future[tuple[LoadId, bool]]:
        thread = get_ident()

        def record(begun: tuple[LoadId, bool]) -> tuple[LoadId, bool]:
            self.latest[thread] = begun[0]
            return begun

        return then(self._pause.start_or_defer(partial(super().begin, begin)), record)


class _PausingSnapshots(SnapshotRequests):
    """Defers new pins and snapshots during a pause, and tracks those that are in use."""

    def __init__(
        self,
        driver: ClientDriver,
        loop: LoopThread,
        config: ConfigRequests,
        out_of_band: OutOfBandRequests,
        pause: _Pause,
    ) -> None:
        super().__init__(driver, loop, config, out_of_band)
        self._pause = pause
        self.taken: list[PinReplicas] = []
        """The results of `take` that have not been released."""
        self._read_s = -inf
        self._pins: dict[PinId, int] = {}
        """Those that are read in parts, as by an export, with the threads that took them."""
        self._streams: list[WeakMethod[Callable[[], bool]]] = []
        """See `before_handover`. The loop's lock guards the list."""

    def pin(self, tables: tuple[int, ...], lease_s: float, salt: bytes = b"") -> Future[PinReplicas]:
        thread = get_ident()

        def record(pin: PinReplicas) -> PinReplicas:
            self._pins[pin.id] = thread
            return pin

        return then(self._pause.start_or_defer(partial(super().pin, tables, lease_s, salt)), record)

    def ask(self, process: ProcessId, request: PinCommand) -> Future[PinResponse]:
        self.note_read()
        if isinstance(request, ReleasePin):
            self._pins.pop(request.pin, None)
        return super().ask(process, request)

    def before_handover(self, method: Callable[[], bool]) -> None:
        with self._loop.lock:
            self._streams = [*(each for each in self._streams if each() is not None), WeakMethod(method)]

    def finish_streams(self) -> None:
        """Have the streams take the rest of their rows."""
        for reference in self._streams:
            if (method := reference()) is not None and method():
                self.note_read()

    def note_read(self) -> None:
        self._read_s = self._loop.scheduler.now_s()

    def is_reading(self) -> bool:
        """Return whether a restart would interrupt the reader of a pin or snapshot."""
        is_in_use = bool(self.taken) and self._read_s > self._loop.scheduler.now_s() - IDLE_S
        return is_in_use or self._is_pinning or bool(self._pins)

    def may_be_used_by(self, thread: int) -> bool:
        return bool(self.taken) or thread in self._pins.copy().values()

    def forget(self) -> None:
        """Stop tracking the pins and snapshots of a store that has stopped."""
        self.taken, self._pins = [], {}

    def resume(self) -> None:
        """Take the snapshot for the calls that wait, unless the pause is in force."""
        self._begin()

    def take_despite_pause(self) -> None:
        """Take the snapshot for the calls that wait."""
        super()._begin()

    def _begin(self) -> None:
        if self._driver.is_closed or not self._pause.is_in_force:
            super()._begin()

    def _finish(self, waiters: list[Waiter], done: Future[PinReplicas | None]) -> None:
        if not done.exception() and (pin := done.result()) is not None:
            self.taken.append(pin)
            self.note_read()
        super()._finish(waiters, done)

    def _dereference(self, pin: PinReplicas, shape: bytes = b"") -> None:
        super()._dereference(pin, shape)
        self._pins.pop(pin.id, None)
        self.taken = [each for each in self.taken if each.n_references > 0]


class PausingBackend(ReconnectingBackend):
    """Holds new work while `paused` is set. The methods for a handover belong to the loop's thread."""

    loads: _PausingLoads
    snapshots: _PausingSnapshots

    def __init__(
        self,
        make_core: Callable[[], SingleRunClient],
        discover: Callable[[], asyncio.Future[StoreConfig | None]],
        loop: LoopThread,
        transport: Transport,
        ended: Callable[[], None],
        paused: Event,
    ) -> None:
        self._pause = _Pause(self, loop, paused)
        self.since_opening_s: Callable[[], float] = lambda: inf
        """Returns how long ago a holder was last reading the rows."""
        self._step_config: StoreConfig | None = None
        """The configuration after the last step."""
        self._was_excused = False
        """Whether it has worked during a pause under this holder."""
        self._excused_s = 0.0
        self._in_doubt_until_s = inf
        super().__init__(make_core, discover, loop, transport, ended)
        self.loads = _PausingLoads(self, loop, self.config, self.catalog, self._pause)
        self.snapshots = _PausingSnapshots(self, loop, self.config, self.out_of_band, self._pause)

    @property
    def is_served(self) -> bool:
        """Whether it has joined the holder, and has sent the work that it held."""
        return not self._pump.is_running or (super()._is_connected and not self._held)

    def pause(self) -> None:
        """Begin a further pause, in which streams take the rest of their rows."""
        self._pause.is_excused, self._step_config = False, None
        self.snapshots.finish_streams()

    def excuse(self) -> None:
        """Continue until the next pause. New pins and loads would delay the exit further, so they lag."""
        now_s = self._loop.scheduler.now_s()
        if not self._pause.is_excused:
            self._pause.is_excused = self._was_excused = True
            self._excused_s = now_s
            self.snapshots.resume()
            self._pump.schedule_turn()
        elif now_s > self._excused_s + DEFER_S:
            self._pause.start_deferred()

    def wind_down(self, *, is_last: bool) -> bool:
        """Advance a paused session; return whether the store can now stop without interrupting it."""
        if self._pause.is_excused or not self._pump.is_running:
            return True
        takes_steps = self._was_excused or not is_last
        if self.core.has_direct_reads:
            self.snapshots.note_read()
        if not self.core.is_idle or self._draining or self._callbacks.keys() - {self._join_token}:
            return False
        if not (takes_steps and super()._is_connected and super()._reaches_replicas):
            return True
        if self._step_config is None:
            self.config.fetch(Future(), self._on_config)
            return False
        if self._awaits_changes(self._step_config):
            self.snapshots.take_despite_pause()
        elif not self.snapshots.is_reading():
            return True
        self._pause.start_deferred(partial(self._is_midway, self._step_config))
        self._step_config = None
        for work in self._take_held():
            self._send(work)
        self._pump.schedule_turn()
        return False

    def disconnect(self) -> None:
        """End the client process, whose store has stopped or is about to. `wake` resolves its messages."""
        self._pause.is_excused, self._step_config = False, None
        self._was_excused = False
        self._in_doubt_until_s = min(self._in_doubt_until_s, self._deadline_s())
        self.snapshots.forget()
        for core in (self.core, *self._draining) if self._pump.is_running else ():
            core.interrupt("the process that held the shared directory has ended", self._is_concurrent)
            self._after_turn(core)

    def wake(self, find_logged: FindLogged, refusal: OperationError | None) -> None:
        """Continue with a new holder; see `SingleRunClient.resolve`."""
        self._resolve(find_logged, refusal)
        self.snapshots.resume()
        self._pause.start_deferred()
        if self._pump.is_running:
            self._search()

    def _is_concurrent(self, token: int) -> bool:
        return (pending := self._operations.get(token)) is not None and pending.is_concurrent

    def _resolve(self, find_logged: FindLogged, refusal: OperationError | None = None) -> None:
        self._in_doubt_until_s = inf
        for core in (self.core, *self._draining) if self._pump.is_running else ():
            core.resolve(find_logged, refusal)
            self._after_turn(core)

    def _tick(self) -> None:
        if self._has_passed(self._in_doubt_until_s):
            self._resolve(lambda *_: None)
        super()._tick()

    def _on_config(self, _position: int, config: StoreConfig) -> None:
        self._step_config = config

    def _awaits_changes(self, config: StoreConfig) -> bool:
        """Return whether it has an unfinished change or an advisory lock."""
        has_load = any(each.id in self.loads.has_ended for each in config.loads.open)
        return has_load or self._has_locks(config)

    def _is_midway(self, config: StoreConfig, thread: int) -> bool:
        """Return whether a thread may be in a statement that already has a lock, a load or a snapshot."""
        has_load = any(each.id == self.loads.latest.get(thread) for each in config.loads.open)
        return has_load or self._has_locks(config) or self.snapshots.may_be_used_by(thread)

    def _has_locks(self, config: StoreConfig) -> bool:
        return self.core.me in _lock_owners(config) or bool(self.config.named_locks)

    # Holding work.

    def _silent_s(self) -> float:
        return min(super()._silent_s(), self.since_opening_s())

    def _has_passed(self, deadline_s: float) -> bool:
        """Without a timeout, work is held while a successor reads the rows, and as long again as usual."""
        if isinstance(self.timeout_s, DefaultTimeout):
            deadline_s = max(deadline_s, self._deadline_s() - self.since_opening_s())
        return super()._has_passed(deadline_s)

    def _timeout_error(self) -> OperationError:
        error = DeadlineError(
            "no process has served the shared directory within the timeout, so the operation had no effect; "
            "see the log for the cause, resume or end a paused holder, or raise timeout_s"
        )
        error.applied = "no"
        return error

    def outage(self) -> None:
        """Return None, since statements wait for the next holder."""

    @property
    def _is_connected(self) -> bool:
        return self._reaches_replicas and super()._is_connected

    @property
    def _reaches_replicas(self) -> bool:
        return not self._pause.is_in_force and super()._reaches_replicas

    def schedule(self, start: Callable[[], object], done: Future[Any], *, needs_leader: bool = True) -> None:
        """Hold out-of-band requests too, since the replicas come and go with the leader."""
        super().schedule(start, done)

    def request(self, batch: TokenBatch) -> None:
        """Also record reads of snapshots."""
        if self.snapshots.taken and any(each.pin for each in batch.requests):
            self.snapshots.note_read()
        super().request(batch)

    def abandon(self, reason: str) -> None:
        """See `ClientDriver.abandon`."""
        super().abandon(reason)
        self._pause.start_deferred()  # They fail, since the session is closed.


def _lock_owners(config: StoreConfig) -> set[ProcessId]:
    owners = {each.locked_by for each in config.tables if each.locked_by}
    return owners | {each.process for each in config.catalog.drafts}
