"""Enforce the limit of the process on allocations that nothing has reserved or claimed."""

import threading
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from math import inf
from operator import attrgetter
from queue import Empty, SimpleQueue

from crescando.client.memory.entry import SMALL_BYTES, Entry
from crescando.common.threads import in_one_step

INTERVAL_S = 0.01
"""A query allocates some tens of megabytes in this time, which the pool's margin covers."""

IDLE_S = 0.2
"""The thread ends after this time without a query, so an idle process has none."""

REVOKING_S = 0.1
"""The time that a revoked query has to free its memory before the next one is revoked."""


class Backstop:
    """Chooses the query to cancel when the process is about to exceed its limit.

    Nothing measures a single query. The running ones therefore share the growth of the process.
    """

    def __init__(self) -> None:
        self._room: int | None = None
        self._revoked_s = -inf

    def victim(self, running: Sequence[Entry], room: int, now_s: float) -> Entry | None:
        """Record a measurement of the bytes that remain, and return the largest query if there are none."""
        before, self._room = self._room, room if running else None
        if before is not None:
            for each in running:
                each.growth_bytes = max(each.growth_bytes + (before - room) // len(running), 0)
        if room >= 0 or now_s < self._revoked_s + REVOKING_S:
            return None
        candidates = [each for each in running if each.is_revocable and not each.is_revoked]
        largest = max(candidates, key=attrgetter("size"), default=None)
        if largest is None or largest.size <= SMALL_BYTES:
            return None
        self._revoked_s = now_s
        return largest


class Watcher:
    """A thread that calls `inspect` periodically, for as long as that returns True. It is thread-safe."""

    def __init__(self, inspect: Callable[[], bool]) -> None:
        self._inspect = inspect
        self._turn = threading.Lock()
        """Held while the thread exists."""
        self._requests = SimpleQueue[None]()
        """Wakes the thread. Unlike an event, it has no lock that Ctrl-C could leave held."""

    def start(self) -> None:
        """Make sure that `inspect` is called at least once more."""
        if self._requests.empty():
            self._requests.put(None)
        if not self._turn.locked():
            in_one_step(self._start_thread)

    def _start_thread(self) -> None:
        if self._turn.acquire(blocking=False):
            # From Python 3.12, an exit handler cannot start threads. Claims still apply there.
            with suppress(RuntimeError):
                threading.Thread(target=self._run, name="crescando-memory", daemon=True).start()
                return
            self._turn.release()

    @staticmethod
    def call_apart(stop: Callable[[], object]) -> None:
        """Stop a query in another thread, since that can take long and others may have to follow."""
        with suppress(RuntimeError):
            threading.Thread(target=stop, name="crescando-memory-stop", daemon=True).start()

    def _run(self) -> None:
        try:
            while True:
                time.sleep(INTERVAL_S)
                while not self._requests.empty():
                    self._requests.get()
                if not self._inspect():
                    self._requests.get(timeout=IDLE_S)
        except Empty:
            pass
        finally:
            self._turn.release()
        if not self._requests.empty():
            self.start()
