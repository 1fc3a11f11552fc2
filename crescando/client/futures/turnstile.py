"""Admit a few tasks at a time, in the order of their arrival, without blocking a thread."""

from itertools import islice

from crescando.client.futures.promise import Promise
from crescando.common.threads import new_mutex


class Turnstile:
    """Has `width` places. It is thread-safe."""

    def __init__(self, width: int) -> None:
        self._width, self._lock = width, new_mutex()
        self._tickets: dict[Promise[None], None] = {}

    def enter(self) -> Promise[None]:
        """Return a ticket, which is done once it has a place. `leave` must follow."""
        ticket: Promise[None] = Promise()
        with self._lock:
            if len(self._tickets) < self._width:
                ticket.fulfil(None)
            self._tickets[ticket] = None
        return ticket

    def leave(self, ticket: Promise[None]) -> None:
        """Free a ticket's place, or end its wait. Repeating this has no effect."""
        with self._lock:
            self._tickets.pop(ticket, None)
            admitted = list(islice(self._tickets, self._width))
        for each in (ticket, *admitted):
            each.set_result(None)
