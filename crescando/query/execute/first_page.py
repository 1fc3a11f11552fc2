"""The handle of a capped query for a server; see `streaming`."""

from collections.abc import Callable
from typing import Any

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import PENDING, _Handle
from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.row_errors import LargeResultError
from crescando.errors import ReadCancelledError


class FirstPageHandle(_Handle[Any]):
    """Yields the result of `started`. If that exceeds its cap, `open_stream` returns the next handle."""

    __slots__ = ("_dispatcher", "_is_cancelled", "_is_streaming", "_open_stream", "_started")

    def __init__(self, dispatcher: Dispatcher, started: Any, open_stream: Callable[[], Any]) -> None:
        self._dispatcher, self._started, self._open_stream = dispatcher, started, open_stream
        self._is_cancelled = self._is_streaming = False

    def cancel(self) -> None:
        """Cancel the query, unless it has completed."""
        self._is_cancelled = True
        self._started.cancel()

    def _abandon(self) -> None:
        self._is_cancelled = True
        self._started._abandon()

    def done(self) -> bool:
        """Return whether the capped query is done; a stream is opened only during a wait."""
        return bool(self._started.done())

    def _first_attempt(self) -> Promise[Any] | None:
        promise: Promise[Any] | None = self._started._first_attempt()
        return promise

    def _peek(self) -> Any:
        try:
            return self._started._peek()
        except LargeResultError:
            return PENDING

    def _steps(self) -> Steps[Any]:
        if not self._is_streaming:
            try:
                return (yield from self._started._steps())
            except LargeResultError:
                if self._is_cancelled:
                    raise ReadCancelledError("the statement was cancelled") from None
            self._started, self._is_streaming = self._open_stream(), True
        return (yield from self._started._steps())

    def _name(self) -> str:
        return "the statement"
