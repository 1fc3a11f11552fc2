"""Make a sleeping helper thread wake up on a CPU other than its waker's.

Linux wakes a thread where it last ran or where its waker runs. It looks for an idle CPU only among those
known to share a cache, which many virtual machines do not report. The helper may then wait behind its waker
for all of a short task while another CPU is idle. The waker therefore removes its own CPU from the helper's
affinity mask, and the helper restores the mask once awake, unless something else has changed it. On other
platforms this does nothing.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable


def _teller() -> Callable[[], int] | None:
    """Return a function that reports the calling thread's CPU, or None if the platform has none."""
    if sys.platform != "linux":
        return None
    try:
        import ctypes

        # PyDLL keeps the GIL, since the call is shorter than releasing it.
        tell: Callable[[], int] = ctypes.PyDLL(None).sched_getcpu
    except (ImportError, AttributeError, OSError):
        return None
    return tell


_core = _teller()


class Seat:
    """The CPU affinity of one thread. That thread creates it."""

    __slots__ = ("_core", "_cores", "_is_awake", "_kept_off", "_lock", "_process", "_thread_id")

    def __init__(self) -> None:
        self._process = os.getpid()
        self._thread_id = 0 if _core is None else threading.get_native_id()
        self._core = -1
        """The CPU on which the thread went to sleep."""
        self._is_awake = True
        self._cores: set[int] = set()
        self._kept_off: set[int] = set()
        """The temporary mask; `_original` is the one to restore, or empty if the mask is unchanged."""
        self._lock = threading.Lock()

    def rest(self) -> None:
        """Record the current CPU. Called by the thread before it sleeps."""
        if _core is not None:
            self._core, self._is_awake = _core(), False

    def keep_off(self) -> None:
        """If the thread is asleep, keep it off the caller's CPU. Called by the waker."""
        if _core is None or self._is_awake or self._process != os.getpid():
            return
        core = _core()
        with self._lock:
            if self._is_awake:
                return
            if not self._cores and core != self._core:
                return
            # An earlier caller may have restricted the mask without waking the thread.
            cores = self._cores or _cores_of(self._thread_id)
            if core in cores and len(cores) > 1 and _move(self._thread_id, cores - {core}):
                self._cores, self._kept_off = cores, cores - {core}

    def take(self) -> None:
        """Restore the original mask. Called by the thread when it wakes up."""
        if _core is None:
            return
        with self._lock:
            self._is_awake = True
            cores, self._cores = self._cores, set()
        if cores and _cores_of(0) == self._kept_off:
            _move(0, cores)


def _cores_of(thread_id: int) -> set[int]:
    try:
        return os.sched_getaffinity(thread_id)
    except OSError:
        return set()


def _move(thread_id: int, cores: set[int]) -> bool:
    """Set a thread's affinity mask; return whether that was permitted."""
    try:
        os.sched_setaffinity(thread_id, cores)
    except OSError:
        return False
    return True
