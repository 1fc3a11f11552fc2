"""Close the stores that the program has not closed: when nothing refers to them, or when it exits."""

import atexit
import gc
import os
import sys
import threading
import time
from contextlib import ExitStack, suppress
from functools import partial
from typing import Any, NamedTuple, TextIO
from weakref import WeakKeyDictionary, WeakSet

from crescando.client.execution.unread import POLL_S, unraised
from crescando.client.futures.waiting import block_all
from crescando.client.futures.workers import join_workers
from crescando.cluster.session.store import CLOSE_TIMEOUT_S, STALL_S, Store
from crescando.common.logs import flush_logs, get_logger
from crescando.common.signals import start_apart
from crescando.common.threads import in_one_step

CLOSE_S = 0.5
"""The timeout of the `close` that follows the pending writes."""

_log = get_logger(__name__)


class Claim(NamedTuple):
    """The real path of a store's directory, and how the store uses it."""

    directory: str
    is_shared: bool
    is_read_only: bool

    def excludes(self, other: Claim | None) -> bool:
        """Return whether two stores cannot be open at once."""
        if other is None or other.directory != self.directory:
            return False
        return other != self or not (self.is_shared or self.is_read_only)


_open = WeakKeyDictionary[Store[Any], Claim | None]()
"""The stores in the order of their opening, with the directories that they lock."""

_connected: set[Store[Any]] = set()
_unused: set[Store[Any]] = set()
"""The stores that nothing refers to, until their threads have closed them."""


def close_when_unused(store: Store[Any], claim: Claim | None) -> None:
    """Close a store once it is garbage, or else when the program ends."""
    store._finalizer = _Finalizer(store)
    _register(store, claim)


def close_at_exit(store: Store[Any]) -> None:
    """Keep a store open until the program ends."""
    _connected.add(store)
    store._released.add_done_callback(lambda _: _connected.discard(store))
    _register(store, None)


def release_if_unused(wanted: Claim) -> None:
    """If stores of this process exclude a new one, and nothing refers to them, close them now."""
    if _finish_writes_of_rivals(wanted):
        time.sleep(2 * POLL_S)  # A write whose handle was discarded refers to its store until the next poll.
        gc.collect()
    _wait_for_unused()


def _finish_writes_of_rivals(wanted: Claim) -> bool:
    rivals = [each for each in _own_stores() if wanted.excludes(_open.get(each))]
    for store in rivals:
        # In a thread, because the writes of a store that is in use may wait for the caller.
        finish = partial(store._finish_writes, CLOSE_TIMEOUT_S)
        thread = threading.Thread(target=finish, name="crescando-finishing", daemon=True)
        in_one_step(thread.start)
        thread.join(CLOSE_TIMEOUT_S)
    return bool(rivals)


def _own_stores() -> list[Store[Any]]:
    stores = [reference() for reference in _open.keyrefs()]
    return [each for each in stores if each is not None and _needs_closing(each)]


def _needs_closing(store: Store[Any]) -> bool:
    return not (store._dispatcher.is_forked or store._released.done())


def _wait_for_unused() -> None:
    block_all([each._released for each in _unused.copy() if _needs_closing(each)], STALL_S)


def _close(store: Store[Any]) -> None:
    try:
        store._abort_when_awaited()
        store._finish_writes(STALL_S)
    finally:
        store._finish_and_close(CLOSE_S)
        _unused.discard(store)


class _Finalizer:
    """Closes the store with which it becomes garbage. The collector may have interrupted any thread."""

    def __init__(self, store: Store[Any]) -> None:
        self._store = store

    def __del__(self) -> None:
        store = self._store
        if not (store.is_closed or sys.is_finalizing() or store._dispatcher.is_forked):
            _unused.add(store)
            start_apart(partial(_close, store))


class _ExitHandler:
    """Finishes the pending writes in its turn, and closes the stores after all other exit handlers.

    Those that were registered earlier run later, and may still write. The interpreter releases its handlers
    after the last one, and before it stops daemon threads.
    """

    def __init__(self) -> None:
        self.pid = os.getpid()

    def __call__(self) -> None:
        for store in _own_stores():
            store._abort_when_awaited()
            store._finish_writes(STALL_S)

    def __del__(self) -> None:
        if not sys.is_finalizing() and self.pid == os.getpid():
            _close_all()
            if unraised:
                _log.error("the program fails, because a write has failed and its error was never read")
                flush_logs()
                sys.stderr = _Unflushable(sys.stderr)


class _Unflushable:
    """A standard stream that makes the interpreter exit with status 120, as after any output that is lost.

    An exit handler has no other way to set the status, except `os._exit`, which would skip the rest of the
    interpreter's cleanup and lose the buffers of the program's open files.
    """

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)

    def flush(self) -> None:
        self._stream.flush()
        raise OSError("a write has failed")


_handlers = WeakSet[_ExitHandler]()


def _close_all() -> None:
    with ExitStack() as stack:
        stack.callback(join_workers)
        stack.callback(_wait_for_unused)
        for store in _own_stores():
            stack.callback(_close, store)


def _after_main_thread() -> None:
    """The interpreter now joins the threads, which may be waiting for the transactions that are left open."""
    for store in _own_stores():
        store._abort_when_awaited(owner=threading.get_ident())
        store._abort_when_awaited(is_due=_is_application_over)


def _is_application_over() -> bool:
    """Return whether the interpreter waits only for the threads of stores."""
    awaited = (x for x in threading.enumerate() if not x.daemon and x is not threading.main_thread())
    return all(each.name.startswith("crescando") for each in awaited)


def _register(store: Store[Any], claim: Claim | None) -> None:
    _open[store] = claim
    if any(each.pid == os.getpid() for each in _handlers):
        return
    _handlers.add(handler := _ExitHandler())
    atexit.register(handler)
    with suppress(RuntimeError):  # The main thread has already ended.
        threading._register_atexit(_after_main_thread)  # type: ignore[attr-defined]
    module = sys.modules.get("multiprocessing")
    if module and module.parent_process() is not None and module.get_start_method() != "spawn":
        from multiprocessing.util import Finalize

        # A forked child skips exit handlers, and runs its finalizers before its threads have ended.
        closer = threading.Thread(target=_close_after_threads, name="crescando-exit", daemon=False)
        Finalize(None, closer.start, exitpriority=0)


def _close_after_threads() -> None:
    def others() -> list[threading.Thread]:
        awaited = (each for each in threading.enumerate() if each.is_alive() and not each.daemon)
        return [x for x in awaited if x is not threading.main_thread() and x.name != "crescando-exit"]

    while running := others():
        running[0].join()
    _close_all()
