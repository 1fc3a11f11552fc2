"""Cancellation of a DuckDB query: each step registers a function that stops it while it runs."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from crescando.errors import ReadCancelledError


class Cancellation:
    """Lets any thread cancel the step that is running, and all later ones."""

    def __init__(self) -> None:
        self.is_cancelled = False
        self._stops: list[Callable[[], object]] = []

    def cancel(self) -> None:
        """Request cancellation, without waiting for it."""
        self.is_cancelled = True
        for stop in tuple(self._stops):
            stop()

    def check(self) -> None:
        """Raise `ReadCancelledError` if cancellation was requested."""
        if self.is_cancelled:
            raise ReadCancelledError("the query was cancelled")

    @contextmanager
    def calling(self, stop: Callable[[], object]) -> Iterator[None]:
        """Call `stop`, possibly more than once, on cancellation before the block ends."""
        self._stops.append(stop)
        try:
            if self.is_cancelled:
                stop()
            yield
        finally:
            self._stops.remove(stop)
