"""Make a sleeping helper thread wake up on a CPU other than its waker's.

Linux wakes a thread where it last ran or where its waker runs. It looks for an idle CPU only among those
known to share a cache, which many virtual machines do not report. The helper may then wait behind its waker
for all of a short task while another CPU is idle. The waker therefore removes its own CPU from the helper's
affinity mask, and the helper restores the mask once awake, unless something else has changed it. On other
platforms this does nothing.
"""

import os
import sys
import threading
from collections.abc import Callable

from crescando.common.threads import Mutex


def _load_getcpu() -> Callable[[], int] | None:
    """Return a function that reports the calling thread's CPU, or None if the platform has none."""
    if sys.platform != "linux":
        return None
    try:
        import ctypes

        # PyDLL keeps the GIL, since the call is shorter than releasing it.
        getcpu: Callable[[], int] = ctypes.PyDLL(None).sched_getcpu
    except ImportError, AttributeError, OSError:
        return None
    return getcpu


_getcpu = _load_getcpu()


class ThreadAffinity:
    """The CPU affinity of one thread. That thread creates it."""

    __slots__ = ("_is_awake", "_last_cpu", "_lock", "_original", "_process", "_restricted", "_thread_id")

    def __init__(self) -> None:
        self._process = os.getpid()
        self._thread_id = 0 if _getcpu is None else threading.get_native_id()
        self._last_cpu = -1
        """The CPU on which the thread went to sleep."""
        self._is_awake = True
        self._original: set[int] = set()
        self._restricted: set[int] = set()
        """The temporary mask; `_original` is the one to restore, or empty if the mask is unchanged."""
        self._lock = Mutex()

    def on_sleep(self) -> None:
        """Record the current CPU. Called by the thread before it sleeps."""
        if _getcpu is not None:
            self._last_cpu, self._is_awake = _getcpu(), False

    def avoid_caller_cpu(self) -> None:
        """If the thread is asleep, keep it off the caller's CPU. Called by the waker."""
        if _getcpu is None or self._is_awake or self._process != os.getpid():
            return
        cpu = _getcpu()
        with self._lock:
            if self._is_awake:
                return
            if not self._original and cpu != self._last_cpu:
                return
            # An earlier caller may have restricted the mask without waking the thread.
            cpus = self._original or _get_affinity(self._thread_id)
            if cpu in cpus and len(cpus) > 1 and _set_affinity(self._thread_id, cpus - {cpu}):
                self._original, self._restricted = cpus, cpus - {cpu}

    def on_wake(self) -> None:
        """Restore the original mask. Called by the thread when it wakes up."""
        if _getcpu is None:
            return
        with self._lock:
            self._is_awake = True
            cpus, self._original = self._original, set()
        if cpus and _get_affinity(0) == self._restricted:
            _set_affinity(0, cpus)


def _get_affinity(thread_id: int) -> set[int]:
    try:
        return os.sched_getaffinity(thread_id)
    except OSError:
        return set()


def _set_affinity(thread_id: int, cpus: set[int]) -> bool:
    """Set a thread's affinity mask; return whether that was permitted."""
    try:
        os.sched_setaffinity(thread_id, cpus)
    except OSError:
        return False
    return True
