"""The interface through which an engine runs tasks in parallel; the engine has no threads of its own.

Tasks submitted together must not wait for one another or modify what another reads. Their results are used
in task order, so scheduling affects only speed. `composition.runtime.scan_threads` supplies the thread pool.
"""

from collections.abc import Callable, Sequence
from typing import Protocol


class Workers(Protocol):
    """An executor that may run tasks in parallel."""

    @property
    def width(self) -> int:
        """The maximum number of tasks that run at once."""
        ...

    def run[T](self, tasks: Sequence[Callable[[], T]]) -> list[T]:
        """Run the tasks and return their results in order.

        If tasks fail, the first one's exception is raised once no task is still running.
        """
        ...


class SerialWorkers:
    """Runs tasks one after another in the calling thread."""

    width = 1

    def run[T](self, tasks: Sequence[Callable[[], T]]) -> list[T]:
        """Run the tasks and return their results in order."""
        return [task() for task in tasks]


SERIAL = SerialWorkers()

VALUES_MIN = 1 << 16
"""Below this total number of values to copy, dispatching to threads costs more than it saves."""


def workers_for(workers: Workers, n_values: int) -> Workers:
    """Return `workers` if copying `n_values` values is worth parallelising, otherwise `SERIAL`."""
    return workers if n_values >= VALUES_MIN else SERIAL
