"""Send the logged steps of a large write together, instead of waiting for each.

For example, an UPDATE in a transaction first locks its table and creates a hidden one, whose id it needs.
Five further requests then share one round trip: list the fork in the fence, fill it, widen the fence, update
the fork, and narrow the fence. They have the same order in the log as if each had waited for the previous
one. They change only what the draft holds, so after any failure it suffices to abort the transaction.
"""

import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from crescando.client.futures.pending import Pending
from crescando.common.threads import Future

Sent = Future[Any] | Pending


class Pipeline:
    """The requests of a draft whose outcomes it has not awaited. `await_all` is a method of the draft."""

    def __init__(self, await_all: Callable[[Sequence[Sent]], None]) -> None:
        self._await_all = weakref.WeakMethod(await_all)
        self._sent: list[Sent] = []
        self._is_running = False

    @contextmanager
    def running(self) -> Iterator[None]:
        """Postpone the waits for requests until the outermost ``with`` block ends."""
        if self._is_running:
            yield
            return
        self._is_running = True
        try:
            yield
        finally:
            self._is_running = False
            self.drain()

    def add(self, request: Sent) -> None:
        """Wait for a request, or postpone that while the pipeline is `running`."""
        self._sent.append(request)
        if not self._is_running:
            self.drain()

    def drain(self) -> None:
        """Wait for all requests so far."""
        sent, self._sent = self._sent, []
        if sent and (await_all := self._await_all()) is not None:
            await_all(sent)
