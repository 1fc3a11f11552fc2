"""The complete `Backend` of one session, and its orderly shutdown."""

import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from crescando.client.futures.promise import resolve
from crescando.common.clock import time
from crescando.common.threads import Future
from crescando.composition.backend.catalog import CatalogCache, DdlRequests
from crescando.composition.backend.config import ConfigRequests
from crescando.composition.backend.drafts import DraftRequests
from crescando.composition.backend.driver import ClientDriver
from crescando.composition.backend.loads import LoadRequests
from crescando.composition.backend.out_of_band import OutOfBandRequests
from crescando.composition.backend.partitioners import PartitionerGate
from crescando.composition.backend.sequences import SequenceRequests
from crescando.composition.backend.snapshots import SnapshotRequests
from crescando.composition.runtime.loop import LoopThread
from crescando.errors import ClosedError
from crescando.roles.client.core import Client
from crescando.roles.client.tracking.records import TokenBatch
from crescando.routing.control import Leave
from crescando.transport.base import Transport


class LoopBackend(ClientDriver):
    """A driver together with the parts that send their requests through it."""

    def __init__(
        self, core: Client, loop: LoopThread, transport: Transport, ended: Callable[[], None]
    ) -> None:
        # The parts come first, because the driver starts the core.
        self.config = ConfigRequests(self, loop)
        self.catalog = CatalogCache(self, loop, self.config)
        self.ddl = DdlRequests(self.catalog)
        self.drafts = DraftRequests(self, self.catalog)
        self.out_of_band = OutOfBandRequests(self, self.catalog)
        self.loads = LoadRequests(self, self.config, self.catalog)
        self.snapshots = SnapshotRequests(self, loop, self.config, self.out_of_band)
        self.partitioners = PartitionerGate(self, loop, self.config, self.catalog)
        self.sequences = SequenceRequests(self, self.config)
        super().__init__(core, loop, transport, ended)

    def _on_dequeued(self, batches: Sequence[TokenBatch]) -> None:
        if self.drafts.deferred:
            for each in batches:
                self.drafts.create_deferred(each)
        super()._on_dequeued(batches)

    def close(self, timeout_s: float) -> None:
        """Refuse new work, wait for the rest, and leave the cluster. Work that is still unfinished fails."""
        self.sequences.return_spare_values()
        with self._loop.lock:
            if self._closed:
                return
            self._closed = "the session is closed"
        self.flush()
        deadline_s = time.monotonic() + timeout_s
        while self._has_work() and time.monotonic() < deadline_s:
            self._wait_for_work(deadline_s)
        has_left: Future[None] = Future()
        # If this fails, the supervisors notice that the client is gone.
        with suppress(TimeoutError, ClosedError):
            self._queue.call_after_queued(partial(self._leave, has_left))
            has_left.result(max(0.05, min(1.0, deadline_s - time.monotonic())))
        self.abandon("the session was closed before the operation completed")
        self._on_closed()

    def _leave(self, has_left: Future[None]) -> None:
        self.snapshots.release_all()
        self.configure(Leave(self.core.me), lambda _: resolve(has_left, None))

    def _has_work(self) -> bool:
        return bool(self._operations or self._callbacks)

    def _wait_for_work(self, deadline_s: float) -> None:
        """Wait for the oldest operation, or briefly if only control requests remain."""
        oldest = self._operations.oldest()
        if oldest is None:
            time.sleep(0.002)
            return
        is_done = threading.Event()
        oldest.add_done_callback(lambda _: is_done.set())
        is_done.wait(max(0.0, deadline_s - time.monotonic()))
