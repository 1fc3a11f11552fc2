"""Thread primitives that tolerate the application's code, which Python can run at almost any point.

Signal handlers run in the main thread, and can raise there after any call. Finalizers run in whichever thread
triggers a garbage collection, including the store's own.
"""

import _thread
import gc
import sys
import threading
from collections.abc import Callable
from concurrent import futures
from functools import partial
from operator import attrgetter
from typing import TYPE_CHECKING, Self
from weakref import ref

from crescando.errors import OperationError

CANNOT_WAIT = (
    "a call cannot wait for the store in the store's own thread, which has to complete it; from a finalizer, "
    "callback or function, pass the work to another thread, or submit a write without waiting for it"
)


class _ThisThread(threading.local):
    runs_operations = False
    caller: int | None = None
    """The identifier of the thread that waits for this one, if that has handed it a whole call."""
    has_queued_logs = False
    start: object = None
    """The argument of the callbacks with which this thread last started a garbage collection."""


this_thread = _ThisThread()

# Python discards a `KeyboardInterrupt` in a callback of the collector, so these two must be built-in
# functions. The first keeps the latest phase and its argument in `args`; the second sets `this_thread.start`.
collector_event = Exception("stop", {})
gc.callbacks.extend((collector_event.__init__, partial(setattr, this_thread)))  # type: ignore[misc]


class StoreThread(threading.Thread):
    """An event loop or a scan thread. Operations depend on it, so it must never wait for one."""

    def run(self) -> None:
        this_thread.runs_operations = True
        super().run()


def is_collecting() -> bool:
    """Return whether the garbage collector has called the running code."""
    return collector_event.args[1] is this_thread.start


def is_main_thread() -> bool:
    """Return whether a signal handler can interrupt this thread, and other threads can still work for it."""
    return threading.get_ident() == threading.main_thread().ident and not sys.is_finalizing()


def is_own_thread() -> bool:
    """Return whether this package has started the running thread."""
    return threading.current_thread().name.startswith("crescando")


def is_only_thread(ident: int) -> bool:
    """Return whether the program has no other thread than this one, apart from those of this package."""
    return [x.ident for x in threading.enumerate() if not x.name.startswith("crescando")] == [ident]


def cannot_wait() -> bool:
    """Return whether the store may need this thread in order to complete an operation."""
    return this_thread.runs_operations or (is_collecting() and is_own_thread())


def refuse_wait() -> None:
    """Raise instead of beginning a wait that could only time out."""
    if cannot_wait():
        raise OperationError(f"{CANNOT_WAIT}; the operation may still take effect", sqlstate="55006")


class Mutex(_thread.RLock):  # type: ignore[misc]  # Only the stubs declare that class final.
    """A reentrant lock that an interrupt cannot leave held at the start of a ``with`` block.

    Python 3.14 runs signal handlers after the call of a built-in ``__enter__``, before the block is protected
    (CPython issue 148874). It runs none after an attribute access, or on the return from a Python function.
    """

    _acquired = property(_thread.RLock.acquire)

    def __enter__(self) -> bool:  # type: ignore[override]
        return self._acquired  # type: ignore[no-any-return]


_mutexes: set[ref[threading.RLock]] = set()


def new_mutex() -> threading.RLock:
    """Return a lock for state that callers share with the store's thread; see `holds_mutex`."""
    mutex = Mutex()  # Unlike a plain lock, it knows its owner.
    _mutexes.add(ref(mutex, _mutexes.discard))
    return mutex


def holds_mutex() -> bool:
    """Return whether this thread is changing shared state, which a nested call would find inconsistent."""
    mutexes = [reference() for reference in _mutexes.copy()]
    return any(each is not None and each._is_owned() for each in mutexes)  # type: ignore[attr-defined]


def in_one_step(function: Callable[[], object]) -> None:
    """Call a function that starts a thread, so that an interrupt lets all of it happen or none.

    Even `Thread.start` needs this: an interrupt can leave it holding a lock that the new thread needs.
    """
    if not is_main_thread():
        function()
        return
    gate, errors = threading.Lock(), list[Exception]()

    def call() -> None:
        try:
            function()
        except Exception as error:  # noqa: BLE001  # The caller receives it.
            errors.append(error)
        finally:
            gate.release()

    gate.acquire()
    try:
        _thread.start_new_thread(call, ())
    except RuntimeError:  # From Python 3.12, an exit handler cannot start threads.
        call()
    gate.acquire()
    if errors:
        raise errors.pop()


class Condition(threading.Condition):
    """A condition variable whose lock an interrupt never leaves in the wrong state."""

    # The inherited methods are Python functions, which can be interrupted while they hold the lock.
    __enter__ = property(attrgetter("_lock.__enter__"))
    __exit__ = property(attrgetter("_lock.__exit__"))

    def __init__(self) -> None:
        super().__init__(new_mutex())

    def wait(self, timeout: float | None = None) -> bool:
        if timeout != 0:
            refuse_wait()
        try:
            return super().wait(timeout)
        except BaseException:
            if not self._is_owned():  # type: ignore[attr-defined]
                self.acquire()
            raise


class Future[T](futures.Future[T]):
    """A future that an interrupted caller cannot keep the store's thread from completing."""

    def __init__(self) -> None:
        super().__init__()
        self._condition = Condition()

    if TYPE_CHECKING:

        def add_done_callback(self, fn: Callable[[Self], object]) -> None: ...
