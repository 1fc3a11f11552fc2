"""How queries reserve memory. `client.memory.pool` has the pool of a process; a core only receives it.

A query reserves bytes before it allocates them. If there is no room, it frees all that it holds, waits, and
starts again. Waiting queries thus hold nothing, and cannot block each other. The memory of strings is
*claimed* instead, where they are built; see `compute.guard`.
"""

from typing import Protocol

UNRESERVED_BYTES = 1 << 20
"""A query needs no reservation for this much, which the pool's margin covers."""


COPY_MARGIN_BYTES = 64 << 20
"""The part of the margin that queries leave to writes which a copy of stored strings may use."""


class NoRoomError(Exception):
    """The query must free its memory, and start again once `Reservation.try_again` succeeds."""


class Reservation(Protocol):
    """The memory of one query. Any thread may use it."""

    @property
    def is_waiting(self) -> bool:
        """Whether `NoRoomError` has been raised, and the query has not been admitted since."""
        ...

    @property
    def is_due(self) -> bool:
        """Whether it is not waiting, or `try_again` may succeed now. This is cheap."""
        ...

    def grow(self, n_bytes: int, *, may_wait: bool = True, expected_bytes: int = 0) -> None:
        """Reserve at least `n_bytes` in all, or raise `NoRoomError` or `QueryMemoryError`.

        A query that cannot wait passes those that do, and is refused if the memory is not free. One that
        expects to need more waits early, while it has little work to lose, but is never refused for that.
        """
        ...

    def claim(self, n_bytes: int, *, may_wait: bool = True) -> None:
        """Raise like `grow` unless the process has room for an allocation that follows at once.

        Nothing is reserved, and nothing need be released: from then on the pool measures it.
        """
        ...

    def check(self) -> None:
        """Raise `QueryMemoryError` if the pool has cancelled the query to free its memory."""
        ...

    def try_again(self) -> bool:
        """Return whether a waiting query may start, or raise `QueryMemoryError` if it never will."""
        ...

    def release(self) -> None:
        """Free the bytes and the place in the queue. It can then be used again."""
        ...


class Cache(Protocol):
    """Holds memory that only saves time."""

    def clear(self) -> None:
        """Free it. Any thread may call this."""
        ...


class Pool(Protocol):
    """The memory that the queries of a process share."""

    def reservation(self) -> Reservation:
        """Return an empty reservation, which is released when it is no longer referenced."""
        ...

    def add_cache(self, cache: Cache, *, is_cheap: bool = False, is_lasting: bool = False) -> None:
        """Clear a cache before a query is refused or, if it `is_cheap` to fill, before one waits.

        Unless it `is_lasting`, a cheap one is also cleared after a large query has failed.
        """
        ...

    def available_bytes(self) -> int:
        """Return the bytes that a large query could reserve now, which may be negative."""
        ...

    def trim(self) -> None:
        """Free the memory that is cheap to do without."""
        ...

    def pause(self) -> None:
        """Block briefly, since all the work of this thread waits for memory."""
        ...


def has_room_for_copy(pool: Pool, n_bytes: int) -> bool:
    """Return whether storage can make a temporary copy, for which it may use most of the pool's margin."""
    if n_bytes <= COPY_MARGIN_BYTES // 2 or n_bytes <= pool.available_bytes() + COPY_MARGIN_BYTES:
        return True
    pool.trim()
    return n_bytes <= pool.available_bytes() + COPY_MARGIN_BYTES


class _Unlimited:
    """A pool, and each of its reservations, that grants everything."""

    is_waiting, is_due = False, True

    def reservation(self) -> Reservation:
        return self

    def add_cache(self, cache: Cache, *, is_cheap: bool = False, is_lasting: bool = False) -> None:
        pass

    def available_bytes(self) -> int:
        return 1 << 62

    def trim(self) -> None:
        pass

    def pause(self) -> None:
        pass

    def grow(self, n_bytes: int, *, may_wait: bool = True, expected_bytes: int = 0) -> None:
        pass

    def claim(self, n_bytes: int, *, may_wait: bool = True) -> None:
        pass

    def check(self) -> None:
        pass

    def try_again(self) -> bool:
        return True

    def release(self) -> None:
        pass


UNLIMITED: Pool = _Unlimited()
"""The pool of an engine that has been given none, as in a simulation."""
