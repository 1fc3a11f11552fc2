"""A directory that several processes open: one holds the rows, and all are its clients.

The holder runs an embedded cluster that serves the directory. A thread in each process watches the
`sharing_locks`. When the holder announces its exit, the thread pauses the sessions of its process, lets their
requests finish, and detaches. The first process to find the directory free opens it, and all sessions rejoin
as after the restart of any cluster. If the holder dies, the outcomes of the writes in flight are unknown.
"""

from __future__ import annotations

import math
import sys
import threading
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Protocol

from crescando._clock import time
from crescando._logs import get_logger
from crescando.backend.pausing import PausingBackend
from crescando.cluster.local_sessions import LocalSessions
from crescando.cluster.remote import RemoteCluster, parse_url
from crescando.cluster.served import CERTIFICATE
from crescando.cluster.sharing_locks import POLL_S, Attachment, SharingLocks
from crescando.errors import DeadlineError, SpecError, TransportError
from crescando.roles.client.fenced import FencedClient
from crescando.routing.store import StoreConfig
from crescando.runtime.loop import require_native_threads
from crescando.spec import ClusterSpec
from crescando.transport.credentials import FileCredentials

logger = get_logger(__name__)

WATCH_S = 0.05
"""Interval at which a process checks the locks."""

RETRY_S = 1.0
"""Pause after a failed attempt to take over; also the timeout of one attempt to connect."""

JOIN_S = 60.0
"""The least time for which `open` waits for another process to recover the rows and to respond."""

EXIT_S, DRAIN_S = 25.0, 5.0
"""How long an exiting holder waits for the others, and the last part of that, in which they pause even if
loads or locks remain. Web servers typically allow a worker 30 s to exit."""


class Held(Protocol):
    """The members of `embedded.Cluster` that a holder uses."""

    _sessions: LocalSessions

    def serve(self, address: str, tls: Path | str | None) -> str: ...

    def shutdown(self, timeout_s: float) -> None: ...


class Participant:
    """One store's part in a shared directory. After `join`, only its thread changes it, until `leave`."""

    def __init__(self, root: Path, spec: ClusterSpec, start: Callable[[], Held], timeout_s: float) -> None:
        if sys.platform == "win32":
            raise SpecError("shared=True is not supported on Windows; use serve(tls=...) and connect()")
        require_native_threads()
        self.root, self.spec, self.timeout_s = root, spec, timeout_s
        self.held: Held | None = None
        """The embedded cluster, while this process is the holder."""
        self._start, self._joined_s = start, time.monotonic()
        self._locks = SharingLocks(root, spec)
        self._attachment: Attachment | None = None
        self._leaving = threading.Event()
        self._thread: threading.Thread | None = None

    def join(self) -> SharedCluster:
        """Connect to the holder, or become the holder."""
        try:
            cluster = self._connect()
        except BaseException:
            self.leave(RETRY_S)
            raise
        cluster._has_joined = True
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
            if self.held is not None and not self._locks.announce_exit(EXIT_S):
                logger.warning("closing %s, although another process is paused or still uses it", self.root)
        finally:
            self._resign(timeout_s)
            self._locks.close()

    def _connect(self) -> SharedCluster:
        patience_s, cause = max(self.timeout_s, JOIN_S), None
        deadline_s = time.monotonic() + patience_s
        while time.monotonic() < deadline_s:
            if (attachment := self._attach()) is not None:
                try:
                    return SharedCluster(self, attachment.url)
                except (DeadlineError, TransportError) as error:  # The holder is busy, or has just died.
                    cause = error
                    self._detach()
            time.sleep(WATCH_S)
        raise DeadlineError(
            f"the process that holds {self.root} has not responded within {patience_s:g} s; resume or end "
            "it, or raise timeout_s if it is still reading the rows"
        ) from cause

    def _attach(self) -> Attachment | None:
        self._locks.check_directory()
        if self.held is None and self._locks.try_to_hold():
            try:
                self.held = self._start()
                self.held.serve("127.0.0.1:0", None)
            except BaseException:
                self._resign(RETRY_S)
                raise
            logger.info("this process holds %s", self.root)
        self._attachment = self._locks.attach()
        return self._attachment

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

    def _watch(self, cluster: SharedCluster) -> None:
        problem = ""
        while not self._leaving.wait(RETRY_S if problem else WATCH_S):
            try:
                self._follow_holder(cluster)
                problem = ""
            except Exception as error:  # noqa: BLE001  # This process or another may succeed later.
                if str(error) != problem:
                    logger.error("statements wait, because the shared directory is unavailable: %s", error)
                problem = str(error)

    def _follow_holder(self, cluster: SharedCluster) -> None:
        if self._attachment is not None and not self._attachment.is_served():
            self._drain(cluster, self._attachment)
            cluster._disconnect()
            self._detach()
            self._let_younger_processes_go_first()
        if self.held is not None and (self._attachment is None or self.held._sessions.failure()):
            self._resign(RETRY_S)  # Its disk has failed, or its URL was removed.
        elif self._attachment is None and not self._leaving.is_set() and self._attach() is not None:
            cluster._resume()

    def _let_younger_processes_go_first(self) -> None:
        """Delay a takeover by up to half a second. In a reload, the older workers are the next to exit."""
        while self.held is None and not self._locks.is_vacant():
            if self._leaving.wait(POLL_S) or self._locks.is_served():
                return
        self._leaving.wait(min(0.5, 0.05 * math.log2(1 + time.monotonic() - self._joined_s)))

    def _drain(self, cluster: SharedCluster, attachment: Attachment) -> None:
        """Pause the sessions where a restart interrupts no statement, unless the holder ends first."""
        last_step_s = time.monotonic() + EXIT_S - DRAIN_S
        while not (attachment.has_ended() or self._leaving.is_set()):
            if cluster._wind_down(takes_steps=time.monotonic() < last_step_s):
                return
            time.sleep(POLL_S / 2)


class _HolderCredentials(FileCredentials):
    """The certificate of the current holder, whose absence between two holders is no error."""

    def refresh(self) -> bool:
        return self.path.exists() and super().refresh()


class SharedCluster(RemoteCluster):
    """The ``store.cluster`` of a shared directory, in the holder as in the other processes."""

    def __init__(self, participant: Participant, url: str) -> None:
        self._participant = participant
        self._paused = threading.Event()
        self._has_joined = False
        super().__init__(
            parse_url(url),
            _HolderCredentials(participant.root / CERTIFICATE),
            connect_s=RETRY_S,
            timeout_s=participant.timeout_s,
            transport=participant.spec.transport,
            directory=participant.root,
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

    def _wind_down(self, *, takes_steps: bool) -> bool:
        def advance() -> bool:
            unfinished = [x for x in self._pausing_backends() if not x.wind_down(takes_steps=takes_steps)]
            return not unfinished

        self._paused.set()
        return self._loop.call(advance)

    def _disconnect(self) -> None:
        self._paused.set()
        for backend in self._pausing_backends():
            self._loop.call_threadsafe(backend.disconnect)

    def _resume(self) -> None:
        def resume() -> None:
            self._locator.forget()  # A forked child of the last holder may keep its sockets open.
            self._relocate()
            self._paused.clear()
            for backend in self._pausing_backends():
                backend.wake()

        self._disconnect()  # A session that was opened meanwhile may have joined the last holder.
        self._loop.call_threadsafe(resume)

    def _pausing_backends(self) -> list[PausingBackend]:
        return [each for each in list(self._backends.values()) if isinstance(each, PausingBackend)]

    def _reconnecting_backend(self, ended: Callable[[], None]) -> PausingBackend:
        make_core = partial(self._make_core, FencedClient)
        backend = PausingBackend(make_core, self._discover, self._loop, self._transport, ended, self._paused)
        if (held := self._participant.held) is not None:
            held._sessions.allow_direct_reads(backend)
        return backend

    async def _find_config(self) -> StoreConfig | None:
        return None if self._paused.is_set() else await super()._find_config()
