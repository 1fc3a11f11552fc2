"""Report the progress of a long opening, recovery, backup or restore."""

from collections.abc import Callable

from crescando.common.clock import time
from crescando.common.logs import get_logger

INTERVAL_S = 2.0
"""The time before the first report, and between two."""

Report = Callable[[str], object]

_log = get_logger("crescando.progress")


class Progress:
    """Logs what a task is doing at intervals, and passes the same messages to `report`."""

    def __init__(self, task: str, report: Report | None = None) -> None:
        self._task, self._report = task, report
        self._due_s = time.monotonic() + INTERVAL_S

    def update(self, state: str) -> None:
        """Report the task's state, if a report is due."""
        if (now_s := time.monotonic()) >= self._due_s:
            self._due_s = now_s + INTERVAL_S
            _log.info("%s: %s", self._task, state)
            if self._report is not None:
                self._report(f"{self._task}: {state}")
