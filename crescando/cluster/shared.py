"""A directory that several processes open: one holds the rows, and all are its clients.

The holder runs an embedded cluster that serves the directory. A thread in each process watches the
`sharing_locks`, and pauses the sessions of its process for the holder's exit (`handover`). The first process
to find the directory free opens it. All sessions then rejoin as after the restart of any cluster, and resend
what the log lacks (`composition.durability.receipts`).
"""

import math
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Protocol

from crescando.client.futures.waiting import DefaultTimeout, outage_limit_s
from crescando.cluster.handover import POLL_S, Phase, Stage, State
from crescando.cluster.local_sessions import LocalSessions
from crescando.cluster.remote import RemoteCluster, parse_url
from crescando.cluster.served import ServedCredentials
from crescando.cluster.sharing_locks import Attachment, SharingLocks
from crescando.common.clock import time
from crescando.common.logs import get_logger
from crescando.composition import durable  # noqa: F401 - a takeover must not wait for its import
from crescando.composition.backend.pausing import PausingBackend
from crescando.composition.durability.receipts import Outcomes
from crescando.composition.runtime.loop import require_native_threads
from crescando.errors import (
    CredentialsError,
    CrescandoError,
    DeadlineError,
    DiskError,
    SessionRefusedError,
    SpecError,
    TransportError,
)
from crescando.registry import select
from crescando.roles.client.single_run import SingleRunClient
from crescando.routing.store import StoreConfig
from crescando.spec import ClusterSpec

logger = get_logger(__name__)

WATCH_S = 0.05
"""Interval at which a process checks the locks."""

RETRY_S = 1.0
"""Pause after a failed attempt to take over; also the timeout of one attempt to connect."""

JOIN_S = 60.0
"""The least time for which `open` waits for another process to recover the rows and to respond."""

SERVED_S = 0.1
"""How long a holder serves a process that was waiting for it, so that more than one request gets through."""

YIELD_S = 0.5
"""The longest that a program lets younger ones take over first. In a reload, the older ones exit next."""

STEADY_S = 2.0
"""A program whose last holder has lasted less than this does not yield again."""

RENEW_S = 0.25
"""How often a holder that is reading the rows renews its status, and the others look for that."""

_NO_HOLDER = Phase(0)


class Held(Protocol):
    """The members of `embedded.Cluster` that a holder uses."""

    _sessions: LocalSessions

    def serve(self, address: str, tls: Path | str | None) -> str: ...

    def shutdown(self, timeout_s: float) -> None: ...


class Participant:
    """One store's part in a shared directory. After `join`, only its thread changes it, until `leave`."""

    def __init__(
        self,
        root: Path,
        spec: ClusterSpec,
        start: Callable[..., Held],
        timeout_s: float,
        *,
        is_command: bool = False,
    ) -> None:
        if sys.platform == "win32":
            raise SpecError("shared=True is not supported on Windows; use serve(tls=...) and connect()")
        require_native_threads()
        self.root, self.spec, self.timeout_s = root, spec, timeout_s
        self.held: Held | None = None
        """The embedded cluster, while this process is the holder."""
        self._start, self._joined_s = start, time.monotonic()
        self._is_command = is_command
        self._transport = select("transport", spec.transport).name
        self._locks = SharingLocks(root, None if is_command else spec)
        self._attachment: Attachment | None = None
        """That of the current holder or, until there is a successor, of the last."""
        self._phase, self._is_orphaned = _NO_HOLDER, False
        self._resumed_s = -math.inf
        self._served_s: float | None = None
        """When the holder has served this process; None afterwards."""
        self._yield_s = 0.0
        self._vacant_s = math.inf
        self._opening_s = self._opening_checked_s = -math.inf
        """When a holder was last known to be reading the rows, and when this process last looked."""
        self._leaving = threading.Event()
        self._thread: threading.Thread | None = None

    def join(self) -> SharedCluster | None:
        """Connect to the holder, or become the holder. A command that does so uses `held`, and gets None."""
        try:
            cluster = self._connect()
        except BaseException:
            self.leave(RETRY_S)
            raise
        if cluster is None:
            return None
        cluster._has_joined, self._served_s = True, math.inf
        self._thread = threading.Thread(
            target=self._watch, args=(cluster,), name="crescando-shared", daemon=True
        )
        self._thread.start()
        return cluster

    def stop_watching(self) -> None:
        """End the thread, after any takeover that it has begun."""
        self._leaving.set()
        if self._thread is not None:
            self._thread.join()

    def leave(self, timeout_s: float) -> None:
        """Release all locks. The holder first waits for the others, and then closes within `timeout_s`."""
        try:
            self._detach()
            if self.held is not None and not self._locks.announce_exit():
                logger.warning("closing %s, although another process still uses it", self.root)
        finally:
            self._resign(timeout_s)
            self._locks.close()

    def since_opening_s(self) -> float:
        """Return how long ago a holder was last reading the rows, which is work and not an outage."""
        return time.monotonic() - self._opening_s

    def _connect(self) -> SharedCluster | None:
        patience_s, cause = max(outage_limit_s(self.timeout_s), JOIN_S), None
        deadline_s = time.monotonic() + patience_s
        has_deadline = not isinstance(self.timeout_s, DefaultTimeout)
        while time.monotonic() < deadline_s or (not has_deadline and self.since_opening_s() < patience_s):
            self._attachment = self._attach()
            if self._is_command and self.held is not None:
                return None
            if self._attachment is not None:
                try:
                    return SharedCluster(self, self._attachment.url)
                except (CredentialsError, DeadlineError, TransportError) as error:  # It is busy, or has died.
                    if isinstance(error, SessionRefusedError) and error.is_version_mismatch:
                        raise
                    cause = error
                    self._detach()
            time.sleep(2 * POLL_S)
        raise DeadlineError(
            f"the process that holds {self.root} has not responded within {patience_s:g} s; resume or end "
            "it, or omit timeout_s if it is still reading the rows"
        ) from cause

    def _attach(self) -> Attachment | None:
        self._locks.check_directory()
        self._locks.report(_NO_HOLDER, State.WAITING)
        if self.held is None and self._is_next() and self._locks.try_to_hold():
            try:
                with self._showing_progress():
                    self.held = self._start(report_outcomes=self._locks.report_outcomes)
                self._serve(self.held)
            except BaseException:
                self._resign(RETRY_S)
                raise
            logger.info("this process holds %s", self.root)
        elif time.monotonic() >= self._opening_checked_s + RENEW_S:
            self._opening_checked_s = time.monotonic()
            renewals_s = [each.renewed_s for each in self._locks.others() if each.state == State.OPENING]
            self._opening_s = max([self._opening_s, *renewals_s])
        return self._locks.attach(self._transport)

    @contextmanager
    def _showing_progress(self) -> Iterator[None]:
        """Keep this participant's status at `State.OPENING`, so that no call without a timeout gives up."""
        is_open = threading.Event()

        def renew() -> None:
            while not is_open.wait(RENEW_S):
                self._opening_s = time.monotonic()
                self._locks.report(_NO_HOLDER, State.OPENING)

        thread = threading.Thread(target=renew, name="crescando-opening", daemon=True)
        thread.start()
        try:
            yield
        finally:
            is_open.set()
            thread.join()
            self._locks.report(_NO_HOLDER, State.WAITING)

    def _serve(self, held: Held) -> None:
        try:
            held.serve("127.0.0.1:0", None)
            self._locks.admit(self._transport)
        except CrescandoError as error:
            if not self._is_command or self._thread is not None:
                raise
            logger.info("other processes must wait for this command: %s", error)

    def _is_next(self) -> bool:
        """Return whether the directory has been vacant for as long as this process yields to others."""
        if not self._locks.is_vacant():
            self._vacant_s = math.inf
            return False
        now_s = time.monotonic()
        self._vacant_s = min(self._vacant_s, now_s)
        # A command is about to end, and lacks the settings of the programs.
        yield_s = YIELD_S + 2 * WATCH_S if self._is_command else self._yield_s
        return now_s >= self._vacant_s + yield_s or not self._locks.others()

    def _detach(self) -> None:
        if self._attachment is not None:
            self._attachment.close()
            self._attachment = None

    def _resign(self, timeout_s: float) -> None:
        held, self.held = self.held, None
        try:
            if held is not None:
                held.shutdown(timeout_s)
        finally:
            self._locks.resign()

    @property
    def _interval_s(self) -> float:
        is_urgent = self._phase == _NO_HOLDER or self._phase.stage != Stage.SERVING
        return POLL_S if is_urgent else WATCH_S

    def _watch(self, cluster: SharedCluster) -> None:
        problem = ""
        while not self._leaving.wait(RETRY_S if problem else self._interval_s):
            try:
                self._follow_holder(cluster)
                problem = ""
            except Exception as error:  # noqa: BLE001  # This process or another may succeed later.
                if str(error) != problem:
                    logger.error("statements wait, because the shared directory is unavailable: %s", error)
                problem = str(error)

    def _follow_holder(self, cluster: SharedCluster) -> None:
        assert self._attachment is not None
        phase = self._attachment.phase()
        if self.held is not None and (phase is None or self.held._sessions.failure()):
            self._locks.announce_failure(self.held._sessions.failure())
            cluster._disconnect()
            self._resign(RETRY_S)  # Its disk has failed, or its URL was removed.
        elif phase is None:
            self._find_successor(cluster, self._attachment)
        elif phase.stage != Stage.SERVING:
            self._phase = phase
            self._locks.report(phase, State.QUIET if cluster._wind_down(phase) else State.BUSY)
        elif self._served_s is not None:
            self._phase, now_s = phase, time.monotonic()
            if cluster._is_served():
                self._served_s = min(self._served_s, now_s + SERVED_S)
            if now_s >= self._served_s:
                self._served_s = None
            self._locks.report(phase, State.BUSY if self._served_s is None else State.WAITING)

    def _find_successor(self, cluster: SharedCluster, last: Attachment) -> None:
        now_s = time.monotonic()
        if not self._is_orphaned:
            cluster._disconnect()
            self._is_orphaned, self._phase, self._vacant_s = True, _NO_HOLDER, math.inf
            is_steady = now_s > self._resumed_s + STEADY_S
            self._yield_s = is_steady * min(YIELD_S, 0.05 * math.log2(1 + now_s - self._joined_s))
        if (attachment := self._attach()) is not None:
            with closing(last):
                self._attachment, self._is_orphaned = attachment, False
                self._resumed_s, self._served_s = time.monotonic(), math.inf
                cluster._resume(attachment.url, last.outcomes(), last.failure())


class SharedCluster(RemoteCluster):
    """The ``store.cluster`` of a shared directory, in the holder as in the other processes."""

    def __init__(self, participant: Participant, url: str) -> None:
        self._participant = participant
        self._paused = threading.Event()
        self._has_joined = False
        self._pause, self._has_holder = 0, True
        super().__init__(
            parse_url(url),
            ServedCredentials(participant.root),
            connect_s=RETRY_S,
            timeout_s=participant.timeout_s,
            transport=participant.spec.transport,
        )

    @property
    def is_holder(self) -> bool:
        """Whether this store holds the rows now."""
        return self._participant.held is not None

    def serve(self, address: str, tls: Path | str | None) -> str:
        """Refuse `Store.serve`."""
        raise SpecError("a shared store already serves its directory; pass that to crescando.connect()")

    def shutdown(self, timeout_s: float) -> None:
        """Disconnect and, in the holder, hand the directory over."""
        if not self._has_joined:
            super().shutdown(timeout_s)
            return
        try:
            self._participant.stop_watching()
            super().shutdown(timeout_s)
        finally:
            self._participant.leave(timeout_s)

    # For the participant's thread.

    def _is_served(self) -> bool:
        return not self._paused.is_set() and all(each.is_served for each in self._pausing_backends())

    def _wind_down(self, phase: Phase) -> bool:
        def advance() -> bool:
            is_new, self._pause, is_quiet = phase.pause != self._pause, phase.pause, True
            self._paused.set()
            for backend in self._pausing_backends():
                if is_new:
                    backend.pause()
                if not backend.wind_down(is_last=phase.stage == Stage.ENDING):
                    is_quiet = False
                elif phase.stage == Stage.DELAYED:
                    backend.excuse()
            return is_quiet

        return self._loop.call(advance)

    def _disconnect(self) -> None:
        def disconnect() -> None:
            self._paused.set()
            self._pause, self._has_holder = 0, False
            if self._search is not None:
                self._search.cancel()
            for backend in self._pausing_backends():
                backend.disconnect()

        self._loop.call_threadsafe(disconnect)

    def _resume(self, url: str, outcomes: Outcomes, failure: str) -> None:
        refusal = None
        if failure:
            refusal = DiskError(str(self._participant.root), f"the write had no effect, because {failure}")
            refusal.applied = "no"

        def resume() -> None:
            self._locator.forget()  # A forked child of the last holder may keep its sockets open.
            # Sessions must join no other holder than the one whose outcomes this process can read.
            self._locator.entries, self._has_holder = parse_url(url), True
            with suppress(CredentialsError):  # That holder has ended too.
                self._credentials.refresh()
            self._paused.clear()
            for backend in self._pausing_backends():
                backend.wake(outcomes.of, refusal)

        self._disconnect()  # A session that was opened meanwhile may have joined the last holder.
        self._loop.call_threadsafe(resume)

    def _pausing_backends(self) -> list[PausingBackend]:
        return [each for each in list(self._backends.values()) if isinstance(each, PausingBackend)]

    def _reconnecting_backend(self, ended: Callable[[], None]) -> PausingBackend:
        make_core = partial(self._make_core, SingleRunClient)
        backend = PausingBackend(make_core, self._discover, self._loop, self._transport, ended, self._paused)
        participant = self._participant
        backend.since_opening_s = participant.since_opening_s
        backend.is_guest = lambda: participant.held is None
        if (held := participant.held) is not None:
            held._sessions.allow_direct_reads(backend)
        return backend

    async def _find_config(self) -> StoreConfig | None:
        return await super()._find_config() if self._has_holder else None
