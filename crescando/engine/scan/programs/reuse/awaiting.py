"""Let executions wait for the one that is computing the results of their question."""

from collections.abc import Callable
from dataclasses import dataclass

POLLS_MAX = 256
"""A wait ends after so many polls without progress, since nothing guarantees that the other read runs."""


@dataclass(slots=True, eq=False)
class Computation:
    """The results of a rounded `period` in the making. `progress` returns None once nothing will follow."""

    period: tuple[int, int]
    progress: Callable[[], object]

    def end(self) -> None:
        """Release those that wait."""
        self.progress = lambda: None


class ResultWait:
    """The wait of one execution."""

    def __init__(self, computation: Computation) -> None:
        self._computation, self._progress, self._n_polls = computation, computation.progress(), 0

    def is_over(self) -> bool:
        """Poll the computation."""
        progress = self._computation.progress()
        self._n_polls = self._n_polls + 1 if progress == self._progress else 0
        self._progress = progress
        return progress is None or self._n_polls > POLLS_MAX
