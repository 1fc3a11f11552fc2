"""A session that outlives its client process: after an expulsion or a restart it joins as a new one.

Work is held here, in order, while there is no leader to send it to, so it is known to be unsent. Work that
may be in a log is never sent again. Held work fails with `NoQuorumError` at the session's timeout, or earlier
if the routers are known to lack a majority. It is only accessed in the loop's thread.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from crescando.client.futures.pending import Pending
from crescando.client.futures.promise import fail
from crescando.client.futures.waiting import DefaultTimeout, outage_limit_s
from crescando.client.locks.table import LOST
from crescando.common.logs import get_logger
from crescando.common.threads import Future
from crescando.composition.backend.catalog import CatalogCache
from crescando.composition.backend.config import POLL_INTERVAL_S, ConfigRequests
from crescando.composition.backend.driver import Callback, ClientDriver
from crescando.composition.backend.loads import LoadRequests
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.composition.runtime.loop import LoopThread
from crescando.composition.runtime.pump import Pump
from crescando.errors import (
    ClosedError,
    ConflictError,
    DeadlineError,
    LoadGoneError,
    NoQuorumError,
    OperationError,
    ReadCancelledError,
    RefusedError,
    SessionRefusedError,
)
from crescando.roles.client.core import CANCELLED_UNSENT
from crescando.roles.client.lock_session import LockSession
from crescando.roles.client.single_run import SingleRunClient
from crescando.roles.client.tracking.records import Completion, TokenBatch
from crescando.roles.protocol.commits import decode_certificate
from crescando.roles.protocol.requests import (
    LOAD_REPEAT,
    LoadBegin,
    LoadEnd,
    Request,
    RequestBatch,
    SchemaChanged,
)
from crescando.routing.store import StoreConfig, decode_config
from crescando.transport.base import NetworkTransport, Transport
from crescando.types import NO_POSITION, LoadId

logger = get_logger(__name__)

TICK_S = 0.1
"""Interval at which a disconnected session checks deadlines and looks for the cluster."""

HOLD_S_MIN = 5.0
"""Work is held at least this long, so that a short session timeout does not fail it during an election."""

ABSENCES_DISOWNED, ABSENCES = 5, 40
"""Consecutive configurations without this client after which it is replaced: few if a leader has disowned it.
Otherwise it gets time to reach a router, which reports exact outcomes if it was only expelled.
"""

LOADS_MAX = 4096
"""The most loads that a session tracks across reconnections; beyond it, the oldest is forgotten."""


@dataclass(slots=True)
class _Control:
    """A request other than a data operation."""

    start: Callable[[], object]
    done: Future[Any]


_Work = TokenBatch | _Control


class WatchedLoads(LoadRequests):
    """Also finds out which of the session's loads have ended while it was disconnected."""

    def __init__(
        self, driver: ClientDriver, loop: LoopThread, config: ConfigRequests, catalog: CatalogCache
    ) -> None:
        super().__init__(driver, config, catalog)
        self._loop = loop
        self.has_ended: dict[LoadId, bool] = {}
        """The loads that the session has used, and whether each had ended when it last rejoined."""

    def begin(self, begin: LoadBegin) -> Future[tuple[LoadId, bool]]:
        """See `Loads.begin`."""
        begun = super().begin(begin)
        begun.add_done_callback(lambda _: None if begun.exception() else self._watch(begun.result()[0]))
        return begun

    def renew(self, load: LoadId) -> Future[None]:
        """Renew a load, as every session does before it stages rows."""
        self._watch(load)
        return super().renew(load)

    def on_rejoined(self, config: StoreConfig) -> None:
        """Record which loads are no longer open."""
        with self._loop.lock:
            self.has_ended = {load: config.loads.find(load) is None for load in self.has_ended}

    def _watch(self, load: LoadId) -> None:
        with self._loop.lock:
            self.has_ended.setdefault(load, False)
            if len(self.has_ended) > LOADS_MAX:
                del self.has_ended[next(iter(self.has_ended))]


class ReconnectingBackend(LoopBackend):
    """A `LoopBackend` that replaces its client process when the cluster no longer knows it.

    Parameters
    ----------
    make_core : callable
        Returns a client with a new identity, for the cluster as last discovered.
    discover : callable
        Starts a search for a working router; the result is its configuration, or None. It raises
        `SessionRefusedError` if this client may not use the cluster.
    """

    core: SingleRunClient
    loads: WatchedLoads

    def __init__(
        self,
        make_core: Callable[[], SingleRunClient],
        discover: Callable[[], asyncio.Future[StoreConfig | None]],
        loop: LoopThread,
        transport: Transport,
        ended: Callable[[], None],
    ) -> None:
        self._make_core, self._discover = make_core, discover
        self._held: deque[tuple[float, _Work]] = deque()
        """Unsent work, each item with the time at which it fails."""
        self._draining: dict[SingleRunClient, Pump] = {}
        """Replaced client processes that still await outcomes."""
        self._controls: dict[int, _Control] = {}
        """Started control requests by token, so that unsent ones can be held again."""
        self._starting: _Control | None = None
        self._rejoined: StoreConfig | None = None  # The configuration at the last reconnection.
        self._is_successor = self._is_ticking = self._is_searching = False
        self._absences = self._join_token = 0
        super().__init__(make_core(), loop, transport, ended)
        self.loads = WatchedLoads(self, loop, self.config, self.catalog)
        self.locks.on_lost = self._reject_held_commits
        loop.call_threadsafe(partial(self._await_join, self.core))

    @property
    def is_over(self) -> bool:
        """Whether the session is closed."""
        return bool(self._closed)

    @property
    def stop_reason(self) -> str:
        """See `Backend.stop_reason`. An outage is none, because the session reconnects."""
        return self._closed

    @property
    def is_joining(self) -> bool:
        """See `ClientDriver.is_joining`."""
        return not (self.core.is_joined or self._is_successor or self._held)

    @property
    def _is_connected(self) -> bool:
        core = self.core
        if self.locks.queues.is_in_doubt:  # A commit must not be sent on a lock that another client has.
            return False
        return core.is_joined and core.multicast.lead is not None and not core.is_closed

    @property
    def _reaches_replicas(self) -> bool:
        core = self.core
        return core.is_joined and bool(core.reachable) and not (core.is_closed or core.is_disowned)

    def session_timeout(self, timeout_s: float) -> float:
        """See `Backend.session_timeout`."""
        if not isinstance(timeout_s, DefaultTimeout):
            return timeout_s
        return DefaultTimeout.of(self._silent_s)

    def _silent_s(self) -> float:
        return self._loop.scheduler.now_s() - self.core.responded_s

    # Holding and sending.

    def request(self, batch: TokenBatch) -> None:
        """Send operations, or hold them."""
        # Basic reads need no leader. Reads of a pin need none either, and may overtake held work.
        if (self._is_connected and not self._held) or (
            self._reaches_replicas
            and all(each.pin or (each.isolation == "basic" and not self._held) for each in batch.requests)
        ):
            self._send(batch)
        else:
            self._hold(batch)

    def when_connected(self, start: Callable[[], object], done: Future[Any]) -> None:
        """Start a control request, or hold it."""
        (self._send if self._is_connected and not self._held else self._hold)(_Control(start, done))

    def _hold(self, work: _Work) -> None:
        self._held.append((self._deadline_s(), work))
        self._pump.schedule_turn()

    def _deadline_s(self) -> float:
        # Slightly early, so that a wait with the default timeout reports "no" rather than "unknown".
        return self._loop.scheduler.now_s() + max(HOLD_S_MIN, outage_limit_s(self.timeout_s) - 3 * TICK_S)

    def _has_passed(self, deadline_s: float) -> bool:
        return deadline_s <= self._loop.scheduler.now_s()

    def _send(self, work: _Work) -> None:
        if isinstance(work, _Control):
            self._starting = work
            work.start()
            self._starting = None
            return
        requests = work.requests
        if self._is_successor and any(
            map(self._stale_error, requests[:1] if isinstance(requests, RequestBatch) else requests)
        ):
            for token, request in work.pairs():
                if error := self._stale_error(request):
                    self._fail_unsent(TokenBatch.of_one(token, request), error)
                else:
                    self.core.request(token, request)
        else:
            self.core.request_batch(work)

    def _stale_error(self, request: Request) -> Exception | None:
        """Return why a request that may predate a restart must not be sent."""
        step, config = request.load, self._rejoined
        if step is not None and config is not None and self.loads.has_ended.get(step.load):
            is_committed = isinstance(step, LoadEnd) and config.loads.is_repeat(
                step.table, step.job, step.epoch
            )
            if is_committed and self.catalog.is_current(request.schema):
                return RefusedError(LOAD_REPEAT)
            return LoadGoneError(
                "the cluster restarted, or the load ended, while the session was disconnected"
            )
        if self.catalog.is_current(request.schema) and all(
            self.catalog.is_current(each.schema) for each in request.steps
        ):
            return None
        return (SchemaChanged if step is None else LoadGoneError)("the table was dropped or recreated")

    def _name_hosts(self, error: Exception | None) -> None:
        """Add the failed connections to an error that would otherwise blame the routers."""
        if isinstance(error, NoQuorumError) and isinstance(self._transport, NetworkTransport):
            failures = list(map(self._transport.error_of, self.core.multicast.routers))
            error.unreachable = tuple(map(str, failures)) if all(failures) else ()

    def _fail_unsent(self, work: _Work, error: Exception) -> None:
        self._name_hosts(error)
        if isinstance(work, _Control):
            fail(work.done, error)
        else:
            self.reject(work.tokens, error)

    def _reject_held_commits(self) -> None:
        """Fail the held commits that list locks, since some of those are lost."""
        held, self._held = self._held, deque()
        for deadline_s, work in held:
            if isinstance(work, _Control):
                self._held.append((deadline_s, work))
                continue
            for token, request in work.pairs():
                one = TokenBatch.of_one(token, request)
                is_commit = request.entry and request.steps and not request.is_config
                if is_commit and decode_certificate(request.entry).locks:
                    self._fail_unsent(one, ConflictError(LOST))
                else:
                    self._held.append((deadline_s, one))

    def _take_held(self) -> list[_Work]:
        held, self._held = self._held, deque()
        return [work for _, work in held]

    def _cancel(self, tokens: Sequence[int]) -> None:
        held, self._held = self._held, deque()
        for deadline_s, work in held:
            if isinstance(work, _Control) or not any(token in work.tokens for token in tokens):
                self._held.append((deadline_s, work))
                continue
            for token, request in work.pairs():
                one = TokenBatch.of_one(token, request)
                if token in tokens:
                    self._fail_unsent(one, ReadCancelledError(CANCELLED_UNSENT))
                else:
                    self._held.append((deadline_s, one))
        for core, pump in self._draining.items():
            core.cancel(tokens)
            pump.schedule_turn()
        super()._cancel(tokens)

    def _register(self, callback: Callback) -> int:
        token = super()._register(callback)
        if self._starting is not None:
            self._controls[token] = self._starting
        return token

    def _complete(self, completion: Completion) -> list[Pending]:
        self._controls.pop(completion.token, None)
        self._name_hosts(completion.error)
        return super()._complete(completion)

    # Replacing the client process.

    def _after_turn(self, core: Any) -> None:
        if core.is_closed:
            self._hold_unsent(core)
        super()._after_turn(core)
        if core is not self.core:
            if core.is_idle:
                core.close("the session has reconnected")
                super()._after_turn(core)
                self._draining.pop(core).stop()
        elif self._is_connected:
            self._absences = 0
            if self._held:
                for work in self._take_held():
                    self._send(work)
                self._pump.schedule_turn()
        else:
            if self._held and (error := core.quorum_error(if_unreachable=bool(self._closed))):
                for work in self._take_held():
                    self._fail_unsent(work, error)
            if not self._is_ticking:
                self._is_ticking = True
                self._loop.loop.call_later(TICK_S, self._tick)

    def _hold_unsent(self, core: SingleRunClient) -> None:
        deadline_s = self._held[0][0] if self._held else self._deadline_s()
        for token, request in reversed(core.take_unsent()):
            if request is not None:
                self._held.appendleft((deadline_s, TokenBatch.of_one(token, request)))
            elif token in self._controls:
                del self._callbacks[token]
                self._held.appendleft((deadline_s, self._controls.pop(token)))
            else:
                self._complete(Completion(token, error=RefusedError("the session was disconnected")))

    def _tick(self) -> None:
        self._is_ticking = False
        if self._is_connected or not self._pump.is_running:
            return
        while self._held and self._has_passed(self._held[0][0]):
            self._fail_unsent(self._held.popleft()[1], self._timeout_error())
        self._search()

    def _search(self) -> None:
        if not self._is_searching and (self.core.is_closed or self.core.multicast.lead is None):
            self._is_searching = True
            self._discover().add_done_callback(self._on_discovered)
        self._pump.schedule_turn()

    def _timeout_error(self) -> OperationError:
        return NoQuorumError("the session could not reach the cluster within its timeout", "no")

    def _on_discovered(self, found: asyncio.Future[StoreConfig | None]) -> None:
        """Replace the client process if it has closed, or if the cluster keeps omitting it (`ABSENCES`)."""
        self._is_searching = False
        if found.cancelled() or not self._pump.is_running or (self._closed and not self._has_work()):
            return
        try:
            config, core = found.result(), self.core
        except SessionRefusedError as error:
            for work in self._take_held():
                self._fail_unsent(work, RefusedError(f"not sent: {error}"))
            return
        if config is None or not (
            core.is_closed or (core.multicast.lead is None and not config.is_member(core.me))
        ):
            self._absences = 0
            return
        if not core.is_closed:
            self._absences += 1
            if self._absences < (ABSENCES_DISOWNED if core.is_disowned else ABSENCES):
                return
            core.close("the cluster has restarted or no longer knows this session")
        # An expelled client can still collect the outcomes of what it got into the log.
        self._draining[core] = self._pump
        self._absences, self._is_successor = 0, True
        successor = self._make_core()
        successor.router_heard_s = core.router_heard_s
        if self._uses_manager:
            successor.locks = LockSession(self.locks)
        self.core = successor
        self.locks.on_rejoined()
        self._pump = self._pump_for(self.core)
        self._pump.start()
        self._after_turn(core)
        if self.config.named_locks:  # The held work may rely on them.
            self.config.named_locks.clear()
            for work in self._take_held():
                self._fail_unsent(
                    work, NoQuorumError("the client was expelled, and lost its advisory locks", "no")
                )
        self._await_join(self.core)

    def _await_join(self, core: SingleRunClient, pause_s: float = POLL_INTERVAL_S / 8) -> None:
        """Poll the configuration: the join is not acknowledged while any key range is unavailable."""

        def on_reply(completion: Completion) -> None:
            state = completion.outcome
            config = None if state is None else decode_config(state.config)
            if config is None or not config.is_member(core.me):
                self._loop.loop.call_later(pause_s, self._await_join, core, min(2 * pause_s, TICK_S))
                return
            core.joined_position = state.position
            core.confirm_join(state.position if self._is_successor else NO_POSITION)
            if self._is_successor:
                logger.info("the session has reconnected as %s", core.me)
                self._rejoined = config
                self.catalog.adopt(config)
                self.loads.on_rejoined(config)

        if not core.is_closed and self._pump.is_running:
            self._join_token = self._register(on_reply)
            core.query_config(self._join_token)
            self._pump.schedule_turn()

    # Closing.

    def _has_work(self) -> bool:
        return bool(self._operations or self._held) or len(self._callbacks) > (
            self._join_token in self._callbacks
        )

    def abandon(self, reason: str) -> None:
        """End at once; held work is known to have had no effect."""

        def stop() -> None:
            for pump in (self._pump, *self._draining.values()):
                pump.stop()
            for work in self._take_held():
                self._fail_unsent(work, RefusedError(f"not sent: {reason}"))

        with self._loop.lock:
            self._closed = self._closed or "the session is closed"
        with suppress(ClosedError, DeadlineError):
            self._loop.call(stop)
        super().abandon(reason)
