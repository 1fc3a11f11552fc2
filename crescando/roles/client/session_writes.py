"""Track the last write of each session that shares a client, which decides whether a lost read is retried.

A retried read gets a new log position, so it would see every write submitted since. That breaks the order of
a session only if the write is its own. An operation whose session is unknown counts as belonging to all.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Sequence

from crescando.roles.client.tracking.in_flight_batches import WRITE, SentBatch


class SessionWrites:
    """The message numbers of the writes that follow an operation in flight.

    Attributes
    ----------
    sessions_of : callable
        Returns the ids of the sessions that a token's operation belongs to; none if they are unknown.
        The driver sets it.
    """

    def __init__(self) -> None:
        self.sessions_of: Callable[[int], Sequence[int]] = lambda _: ()
        self._last: OrderedDict[int, int] = OrderedDict()
        """By session, in ascending order of number."""
        self._last_unknown = self._last_any = 0

    def record(self, batch: SentBatch, lowest: int) -> None:
        """Record the writes of a new submission, and forget those that precede operation number `lowest`."""
        last = self._last
        while last and next(iter(last.values())) < lowest:
            last.popitem(last=False)
        for number, (token, state) in enumerate(zip(batch.tokens, batch.states, strict=True), batch.first):
            if state != WRITE:
                continue
            self._last_any = number
            if not (sessions := self.sessions_of(token)):
                self._last_unknown = number
            for session in sessions:
                last[session] = number
                last.move_to_end(session)

    def has_later(self, token: int, number: int) -> bool:
        """Return whether the session of a read may have submitted a write after it."""
        if not (sessions := self.sessions_of(token)):
            return self._last_any > number
        return max(self._last_unknown, *(self._last.get(each, 0) for each in sessions)) > number
