"""Keeps a load within the memory of its own process, and that of a transaction within storage's.

A transaction must stop before it fills a storage process, which would refuse every client's writes.
"""

from collections.abc import Callable

from crescando.client.execution.backend import Backend
from crescando.client.futures.waiting import Steps
from crescando.client.memory.pool import POOL
from crescando.errors import MEMORY_FULL, MemoryFullError, QueryMemoryError

EXPANSION = 2
"""The room that a staged byte needs, with the indexes and unused capacity."""

SHARE = 1 / 16
"""The share of the room that can be staged before it is requested again. Storage measures only at times."""

BUFFER_BYTES_MIN, _BUFFER_SHARE = 1 << 20, 64
"""A part buffers, and has in flight, at most this share of the free memory, since several may run at once."""

_COPIES = 6
"""The copies of some rows on their way: joined, encoded, sent, logged, decoded and stored."""


def buffer_bytes() -> int:
    """Return how much a part may buffer now."""
    return max(POOL.available_bytes() // _BUFFER_SHARE, BUFFER_BYTES_MIN)


def claim_buffer(table: str, n_bytes: int, check: Callable[[], None]) -> None:
    """Raise `MemoryFullError` unless this process has room to send some rows."""
    try:
        with POOL.reservation(is_revocable=False) as reservation:
            reservation.claim_patiently(_COPIES * n_bytes, check)
    except QueryMemoryError:
        raise MemoryFullError(
            f"{MEMORY_FULL}: the process has no room for more rows of table {table!r}; load fewer rows or "
            "smaller batches, or raise CRESCANDO_MEMORY or the operating system's limit"
        ) from None


def allowance(backend: Backend, table: str, n_bytes: int) -> Steps[float]:
    """Return how many bytes can follow `n_bytes` without another call, or raise if these do not fit."""
    members, least = backend.config.ring_members(), float("inf")
    yield members
    responding = set(backend.responding_storages()).intersection(members.result())
    for process, reply in {each: backend.out_of_band.ask_room(each) for each in sorted(responding)}.items():
        yield reply
        if reply.exception() is not None or (room := reply.result()) is None:
            continue
        if room < EXPANSION * n_bytes:
            raise MemoryFullError(
                f"{MEMORY_FULL}: the transaction's rows for table {table!r} would fill {process}; write "
                "fewer rows, or raise CRESCANDO_MEMORY or storage.memory_bytes"
            )
        least = min(least, room - EXPANSION * n_bytes)
    return SHARE * least
