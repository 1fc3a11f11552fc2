"""Close the stores that are still open when the interpreter exits."""

from __future__ import annotations

import atexit
import sys
from collections.abc import Callable
from typing import Protocol, TypeVar

from crescando.session.store import Store

STALL_S = 3600.0
"""At exit, pending writes are abandoned if none completes or fails for this long."""


class HasShutdownHook(Protocol):
    """A cluster that calls `on_shutdown` when it shuts down."""

    on_shutdown: Callable[[], object] | None


E = TypeVar("E", bound=HasShutdownHook)


def close_at_exit(store: Store[E]) -> None:
    """When the program ends, finish the store's pending writes and close it."""

    def finish() -> None:
        store._finish_writes(STALL_S)

    def close() -> None:
        try:
            finish()
        finally:
            store.close(0.5)

    atexit.register(close)
    finalizer = None
    # A forked child of multiprocessing skips exit handlers. Its finalizers run before its threads have
    # ended, so the store stays open.
    if (module := sys.modules.get("multiprocessing")) and module.parent_process() is not None:
        from multiprocessing.util import Finalize

        finalizer = Finalize(None, finish, exitpriority=0)

    def unregister() -> None:
        atexit.unregister(close)
        if finalizer is not None:
            finalizer.cancel()

    store.cluster.on_shutdown = unregister
