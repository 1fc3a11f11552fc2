"""Flow control for the results that a storage process sends to one client.

Short results are sent at once. Long results are sent in pages, with a fixed number unacknowledged.

Invariants:

- A slow client delays only its own long results. The scan never waits, and short results overtake.
- The pages of one read at a time, the *exempt* one, are limited only by the memory that has produced them.
- The other pages are bounded in bytes. A read whose page does not fit fails without affecting later ones.
"""

from collections import deque
from collections.abc import Container

import msgspec

from crescando.engine.base import Failed, Partials, Results, Rows
from crescando.roles.protocol.messages import is_long

PAGES_IN_FLIGHT_MAX = 4
"""Limit on unacknowledged pages per client. It processes one while the others are in transit."""


class ResultOutbox:
    """The pages queued for one client: those of the exempt read, and `bytes_max` or one larger page."""

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._waiting: deque[Results] = deque()
        self._bytes = 0
        self._n_in_flight = 0
        self._exempt: int | None = None
        self.exempt_bytes = 0
        """The part of `n_bytes` that the exempt read takes."""

    def __len__(self) -> int:
        return len(self._waiting)

    @property
    def n_bytes(self) -> int:
        """The size of the queued pages."""
        return self._bytes

    @property
    def is_saturated(self) -> bool:
        """Whether another long result would have to wait."""
        return self._n_in_flight >= PAGES_IN_FLIGHT_MAX

    @property
    def is_idle(self) -> bool:
        """Whether the client has acknowledged all pages."""
        return not (self._waiting or self._n_in_flight)

    def offer(self, results: Results, room: int) -> tuple[list[Results], list[int]]:
        """Send, queue or refuse results; `room` is the queue space left for all clients together.

        Return the results to send now, and the numbers of the operations that these complete.
        """
        if not is_long(results):
            return [results], _ended(results)
        # Write outcomes and failures do not queue behind rows.
        head = msgspec.structs.replace(results, rows=(), partials=())
        page = msgspec.structs.replace(results, written=(), failed=())
        to_send = [head] if head.written or head.failed else []
        ended = _ended(head)
        if self._is_exempt(page):
            self._enqueue(page)
            return to_send, ended
        backlog = self._bytes - self.exempt_bytes
        if backlog and backlog + page.n_bytes > self._bytes_max:
            to_send.append(
                _refused(page, f"of more than {self._bytes_max >> 20} MiB are queued for this client")
            )
            return to_send, ended + _ended(to_send[-1])
        if not self.is_saturated:
            self._n_in_flight += 1
            return [*to_send, page], ended + _ended(page)
        if page.n_bytes > room:
            to_send.append(_refused(page, "are queued for too many clients, including this one"))
            return to_send, ended + _ended(to_send[-1])
        if self._exempt is None:
            self._exempt = _continued(page)
        self._enqueue(page)
        return to_send, ended

    def _is_exempt(self, page: Results) -> bool:
        return self._exempt is not None and self._exempt in numbers_of(page)

    def _enqueue(self, page: Results) -> None:
        self._waiting.append(page)
        self._count(page, page.n_bytes)

    def _count(self, page: Results, n_bytes: int) -> None:
        """Account for a page that enters the queue, or that leaves it if `n_bytes` is negative."""
        self._bytes += n_bytes
        if self._is_exempt(page):
            self.exempt_bytes += n_bytes
            if self.exempt_bytes <= 0:
                self._exempt, self.exempt_bytes = None, 0

    def queued_numbers(self) -> list[int]:
        """Return the numbers of the reads that have queued pages."""
        return [number for page in self._waiting for number in numbers_of(page)]

    def cancel(self, numbers: Container[int]) -> None:
        """Drop the pages that contain only cancelled reads."""
        waiting, self._waiting = self._waiting, deque()
        for page in waiting:
            if all(each in numbers for each in numbers_of(page)):
                self._count(page, -page.n_bytes)
            else:
                self._waiting.append(page)

    def acknowledge(self, n_pages: int) -> tuple[list[Results], list[int]]:
        """Process the client's acknowledgement of pages; the return value is that of `offer`."""
        self._n_in_flight = max(0, self._n_in_flight - n_pages)
        to_send: list[Results] = []
        while self._waiting and self._n_in_flight < PAGES_IN_FLIGHT_MAX:
            page = self._waiting.popleft()
            self._count(page, -page.n_bytes)
            self._n_in_flight += 1
            to_send.append(page)
        return to_send, [number for page in to_send for number in _ended(page)]


def _continued(page: Results) -> int | None:
    """Return the number of a read that continues on a later page."""
    answers: list[Rows | Partials] = [*page.rows, *page.partials]
    return next((int(answer.number[-1]) for answer in answers if answer.has_more), None)


def _refused(results: Results, why: str) -> Results:
    """Replace a page that does not fit with failures of its reads."""
    reason = (
        f"results {why} and are consumed too slowly; fetch pending results before sending more reads, or "
        "request less data"
    )
    answers: list[Rows | Partials] = [*results.rows, *results.partials]
    failed = [
        Failed(number, at, answer.scopes[scope], "read", (), reason)
        for answer in answers
        for number, at, scope in zip(
            answer.number.tolist(), answer.position.tolist(), answer.scope.tolist(), strict=True
        )
    ]
    return msgspec.structs.replace(results, rows=(), partials=(), failed=(*results.failed, *failed))


def n_outcomes(results: Results) -> int:
    """Return the number of operations that results report on."""
    answers: list[Rows | Partials] = [*results.rows, *results.partials]
    return (
        sum([len(answer.number) for answer in answers]) + sum(map(len, results.written)) + len(results.failed)
    )


def numbers_of(results: Results) -> list[int]:
    """Return the numbers of the failed operations and of the reads answered in whole or in part."""
    answers: list[Rows | Partials] = [*results.rows, *results.partials]
    numbers = [number for answer in answers for number in answer.number.tolist()]
    return numbers + [failed.number for failed in results.failed]


def _ended(results: Results) -> list[int]:
    """Return the numbers of the failed operations and of the reads whose last page is in `results`."""
    answers: list[Rows | Partials] = [*results.rows, *results.partials]
    numbers = [failed.number for failed in results.failed]
    for answer in answers:
        listed = answer.number.tolist()
        numbers.extend(listed[:-1] if answer.has_more else listed)
    return numbers
