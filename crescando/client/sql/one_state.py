"""Makes all subqueries of a write read the same log position.

Subqueries do not depend on each other. Each is first started only to collect its reads, which are then sent
together. When the write runs its subqueries, they receive these outcomes instead of reading again.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Any

from crescando.client.binder.template import Params
from crescando.client.execution.dispatcher import Desk, Sent, Source
from crescando.client.execution.handles import read_together
from crescando.client.sql.plans import Plan
from crescando.client.sql.running import Run
from crescando.errors import ReadFailedError, ReadLostError, StatementError
from crescando.protocol.requests import ReadOutcome, Request


def run_in_one_state(write: Plan, subqueries: Iterable[Plan], run: Run, params: Params) -> Any:
    """Execute a write whose subqueries all read the same log position."""
    desk = run.desk
    try:
        run.desk = collector = _Collector(desk)
        for each in subqueries:
            with suppress(_Collected):
                each.run(run, params)
        run.desk, requests = desk, collector.requests
        if len(requests) > 1:
            # Run separately, a subquery reports its own error, or reads an oversized table in pages.
            with suppress(ReadFailedError, ReadLostError):
                outcomes = run.track(read_together(desk, requests)).result(run.left_s)
                run.desk = _Replayer(run, requests, outcomes)
        return write.run(run, params)
    finally:
        run.desk = desk


class _Collected(Exception):  # noqa: N818  # A signal, not an error.
    """Ends a subquery whose reads are known."""


class _Substitute(Desk):
    """A dispatcher that passes all reads to `outcomes` instead of sending them."""

    def __init__(self, desk: Desk) -> None:
        super().__init__(desk.backend, desk.timeout_s)
        self._desk = desk

    @property
    def home(self) -> Desk:
        return self._desk.home

    def check_usable(self) -> None:
        self._desk.check_usable()

    def outcomes(self, requests: Sequence[Request]) -> list[ReadOutcome]:
        raise NotImplementedError

    def send_one(self, request: Request, source: Source, inputs: Any) -> Sent:
        sent = Sent(None, None, self.home)
        sent.keep(self.outcomes([request])[0])
        return sent

    def fetch_tables(self, fetch: Any) -> Any:
        return fetch.pages(self.outcomes(fetch.requests(self.home)))


class _Collector(_Substitute):
    def __init__(self, desk: Desk) -> None:
        super().__init__(desk)
        self.requests: list[Request] = []

    def outcomes(self, requests: Sequence[Request]) -> list[ReadOutcome]:
        self.requests += requests
        raise _Collected


class _Replayer(_Substitute):
    """Returns the collected reads' outcomes in order, then restores the real dispatcher for the write."""

    def __init__(self, run: Run, requests: Sequence[Request], outcomes: Sequence[ReadOutcome]) -> None:
        super().__init__(run.desk)
        self._run, self._left = run, deque(zip(requests, outcomes, strict=True))

    def outcomes(self, requests: Sequence[Request]) -> list[ReadOutcome]:
        found = []
        for request in requests:
            if not self._left or self._left[0][0].shape != request.shape:
                raise StatementError("a table of a subquery has changed; nothing was written, retry")
            found.append(self._left.popleft()[1])
        if not self._left:
            self._run.desk = self._desk
        return found
