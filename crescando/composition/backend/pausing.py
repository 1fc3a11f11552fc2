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
from crescando.composition.backend.reconnecting import ReconnectingBackend
from crescando.composition.backend.snapshots import Waiter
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


class PausingBackend(ReconnectingBackend):
    """Holds new work while `paused` is set. The methods for a handover belong to the loop's thread."""

    def __init__(
        self,
        make_core: Callable[[], SingleRunClient],
        discover: Callable[[], asyncio.Future[StoreConfig | None]],
        loop: LoopThread,
        transport: Transport,
        ended: Callable[[], None],
        paused: Event,
    ) -> None:
        self._paused = paused
        self.since_opening_s: Callable[[], float] = lambda: inf
        """Returns how long ago a holder was last reading the rows."""
        self._config: StoreConfig | None = None
        """The configuration after the last step."""
        self._is_excused = self._was_excused = False
        """Whether it may work although `paused` is set, and whether it has done so under this holder."""
        self._excused_s = 0.0
        self._in_doubt_until_s = inf
        self._snapshots: list[PinReplicas] = []
        self._pins: dict[PinId, int] = {}
        """Those that are read in parts, as by an export, with the threads that took them."""
        self._last_loads: dict[int, LoadId] = {}
        """By thread."""
        self._deferred_starts: dict[Callable[[], None], int] = {}
        """The starts of pins and loads that the pause holds back, with their threads."""
        self._snapshot_read_s = -inf
        self._streams: list[WeakMethod[Callable[[], bool]]] = []
        """See `before_handover`. The loop's lock guards the list."""
        super().__init__(make_core, discover, loop, transport, ended)

    @property
    def is_served(self) -> bool:
        """Whether it has joined the holder, and has sent the work that it held."""
        return not self._pump.is_running or (super()._is_connected and not self._held)

    def pause(self) -> None:
        """Begin a further pause, in which streams take the rest of their rows."""
        self._is_excused, self._config = False, None
        for reference in self._streams:
            if (method := reference()) is not None and method():
                self._snapshot_read_s = self._loop.scheduler.now_s()

    def before_handover(self, method: Callable[[], bool]) -> None:
        """See `Backend.before_handover`."""
        with self._loop.lock:
            self._streams = [*(each for each in self._streams if each() is not None), WeakMethod(method)]

    def excuse(self) -> None:
        """Continue until the next pause. New pins and loads would delay the exit further, so they lag."""
        now_s = self._loop.scheduler.now_s()
        if not self._is_excused:
            self._is_excused = self._was_excused = True
            self._excused_s = now_s
            self._begin()
            self._pump.schedule_turn()
        elif now_s > self._excused_s + DEFER_S:
            self._start_deferred(lambda _: True)

    def wind_down(self, *, is_last: bool) -> bool:
        """Advance a paused session; return whether the store can now stop without interrupting it."""
        if self._is_excused or not self._pump.is_running:
            return True
        takes_steps = self._was_excused or not is_last
        if self.core.has_direct_reads:
            self._snapshot_read_s = self._loop.scheduler.now_s()
        if not self.core.is_idle or self._draining or self._callbacks.keys() - {self._join_token}:
            return False
        if not (takes_steps and super()._is_connected and super()._reaches_replicas):
            return True
        if self._config is None:
            self.config.fetch(Future(), self._on_config)
            return False
        if self._awaits_changes(self._config):
            super()._begin()
        elif not self._is_reading_snapshot():
            return True
        self._start_deferred(partial(self._is_midway, self._config))
        self._config = None
        for work in self._take_held():
            self._send(work)
        self._pump.schedule_turn()
        return False

    def disconnect(self) -> None:
        """End the client process, whose store has stopped or is about to. `wake` resolves its messages."""
        self._is_excused, self._config = False, None
        self._was_excused = False
        self._in_doubt_until_s = min(self._in_doubt_until_s, self._deadline_s())
        self._snapshots, self._pins = [], {}
        for core in (self.core, *self._draining) if self._pump.is_running else ():
            core.interrupt("the process that held the shared directory has ended", self._is_concurrent)
            self._after_turn(core)

    def wake(self, find_logged: FindLogged, refusal: OperationError | None) -> None:
        """Continue with a new holder; see `SingleRunClient.resolve`."""
        self._resolve(find_logged, refusal)
        self._begin()
        self._start_deferred(lambda _: True)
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
        self._config = config

    def _awaits_changes(self, config: StoreConfig) -> bool:
        """Return whether it has an unfinished change or an advisory lock."""
        has_load = any(each.id in self._loads for each in config.loads.open)
        return has_load or self.core.me in _lock_owners(config) or bool(self.config.named_locks)

    def _is_reading_snapshot(self) -> bool:
        since_s = self._loop.scheduler.now_s() - IDLE_S
        is_in_use = bool(self._snapshots) and self._snapshot_read_s > since_s
        return is_in_use or self._is_pinning or bool(self._pins)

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
    def _is_paused(self) -> bool:
        return self._paused.is_set() and not self._is_excused

    @property
    def _is_connected(self) -> bool:
        return self._reaches_replicas and super()._is_connected

    @property
    def _reaches_replicas(self) -> bool:
        return not self._is_paused and super()._reaches_replicas

    def schedule(self, start: Callable[[], object], done: Future[Any], *, needs_leader: bool = True) -> None:
        """Hold out-of-band requests too, since the replicas come and go with the leader."""
        super().schedule(start, done)

    # Tracking loads and snapshots.

    def pin(self, tables: tuple[int, ...], lease_s: float) -> Future[PinReplicas]:
        """See `Backend.pin`."""
        thread = get_ident()

        def record(pin: PinReplicas) -> PinReplicas:
            self._pins[pin.id] = thread
            return pin

        return then(self._unless_paused(partial(super().pin, tables, lease_s)), record)

    def begin_load(self, begin: LoadBegin) -> Future[tuple[LoadId, bool]]:
        """See `Backend.begin_load`."""
        thread = get_ident()

        def record(begun: tuple[LoadId, bool]) -> tuple[LoadId, bool]:
            self._last_loads[thread] = begun[0]
            return begun

        return then(self._unless_paused(partial(super().begin_load, begin)), record)

    def abandon(self, reason: str) -> None:
        """See `ClientDriver.abandon`."""
        super().abandon(reason)
        self._start_deferred(lambda _: True)  # They fail, since the session is closed.

    def _unless_paused[T](self, start: Callable[[], Future[T]]) -> Future[T]:
        """Begin a pin or a load. During a pause it is deferred, or overlapping ones would never all end."""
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
            if self._paused.is_set() and not self._closed:
                self._deferred_starts[start_later] = get_ident()
                return done
        return start()

    def _start_deferred(self, is_due: Callable[[int], bool]) -> None:
        with self._loop.lock:
            due = [start for start, thread in self._deferred_starts.items() if is_due(thread)]
            for start in due:
                del self._deferred_starts[start]
        for start in due:
            start()

    def _is_midway(self, config: StoreConfig, thread: int) -> bool:
        """Return whether a thread may be in a statement that already has a lock, a load or a snapshot."""
        has_load = any(each.id == self._last_loads.get(thread) for each in config.loads.open)
        has_locks = self.core.me in _lock_owners(config) or bool(self.config.named_locks)
        return has_load or has_locks or bool(self._snapshots) or thread in self._pins.copy().values()

    def ask_pinned(self, process: ProcessId, request: PinCommand) -> Future[PinResponse]:
        """See `Backend.ask_pinned`."""
        self._snapshot_read_s = self._loop.scheduler.now_s()
        if isinstance(request, ReleasePin):
            self._pins.pop(request.pin, None)
        return super().ask_pinned(process, request)

    def request(self, batch: TokenBatch) -> None:
        """Also record reads of snapshots."""
        if self._snapshots and any(each.pin for each in batch.requests):
            self._snapshot_read_s = self._loop.scheduler.now_s()
        super().request(batch)

    def _begin(self) -> None:
        if self._closed or not self._is_paused:
            super()._begin()

    def _finish(self, waiters: list[Waiter], done: Future[PinReplicas | None]) -> None:
        if not done.exception() and (pin := done.result()) is not None:
            self._snapshots.append(pin)
            self._snapshot_read_s = self._loop.scheduler.now_s()
        super()._finish(waiters, done)

    def _dereference(self, pin: PinReplicas, shape: bytes = b"") -> None:
        super()._dereference(pin, shape)
        self._pins.pop(pin.id, None)
        self._snapshots = [each for each in self._snapshots if each.n_references > 0]


def _lock_owners(config: StoreConfig) -> set[ProcessId]:
    owners = {each.locked_by for each in config.tables if each.locked_by}
    return owners | {each.process for each in config.catalog.drafts}
