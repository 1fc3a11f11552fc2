"""Serve reads by key in the caller's thread, if this process has the only copy of all data.

Such a read needs no place in the log. While the only storage process has executed and logged everything that
it has received, its engine reflects every acknowledged write and nothing that a crash could undo.

The replica is closed before the engine changes and before the process confirms a delivery, and opened again
after the turn in which the process becomes idle. A read that finds it closed takes the log.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from time import perf_counter
from typing import Any

from crescando.engine.base import Engine
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.statement.shape import Shape
from crescando.roles.storage.core import Storage
from crescando.roles.storage.cycles import CycleResult, Execution
from crescando.routing.rubberband.config import Rubberband
from crescando.types import FULL_RING

INLINE_S = 0.02
"""After a cycle that took longer, as on a slow disk, the next one runs in the scan thread."""


class SoleReplica:
    """Any thread may call `read`; the other methods belong to the store's loop."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._engine: ScanEngine | None = None
        self._position = 0
        self._cycle_s = 0.0
        self._config: object = None
        self._is_sole = self._has_failed = False

    def read(self, shape: Shape, parameters: tuple[Any, ...]) -> tuple[int, list[tuple[Any, ...]]] | None:
        """Return the last position that the rows reflect, and their physical values."""
        if self._engine is None:
            return None
        with self._lock:
            rows = None if self._engine is None else self._engine.read_keys(shape, parameters)
            return None if rows is None else (self._position, rows)

    def runs_inline(self, work: Execution, engine: Engine) -> bool:
        """Return whether a cycle should run in the loop, flush included. No other process waits for that."""
        is_quick = self._is_sole and work.is_small and self._cycle_s < INLINE_S
        return is_quick and type(engine) is ScanEngine and engine.are_by_key(work.shapes)

    def timed(self, cycle: Callable[[], CycleResult]) -> CycleResult:
        """Run a cycle in any thread, and record its duration."""
        began_s, result = perf_counter(), cycle()
        self._cycle_s = perf_counter() - began_s
        return result

    def close(self) -> None:
        """Wait for the read in progress, and refuse further ones."""
        if self._engine is not None:
            with self._lock:
                self._engine = None

    def fail(self) -> None:
        """Close for good, because a process has stopped. Reads must then report an outage as writes do."""
        self._has_failed = True
        self.close()

    def update(self, storage: Storage, engine: Engine | None) -> None:
        """Open or close after a turn of a storage process."""
        if not storage.is_current or self._has_failed or type(engine) is not ScanEngine:
            self.close()
            return
        if (config := storage.config) is not self._config:
            self._config = config
            # A routing plug-in may refuse or count reads.
            self._is_sole = (
                type(config) is Rubberband
                and config.storages == {storage.me}
                and config.owned_arcs(storage.me) == (FULL_RING,)
            )
        if self._is_sole:
            self._position, self._engine = storage.multicast.delivered, engine
        else:
            self.close()
