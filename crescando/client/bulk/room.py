"""Stop a transaction's load before it fills a storage process, which would refuse every client's writes."""

from crescando.client.execution.backend import Backend
from crescando.client.futures.waiting import Steps
from crescando.errors import MEMORY_FULL, MemoryFullError

EXPANSION = 2
"""The room that a staged byte needs, with the indexes and unused capacity."""

SHARE = 1 / 16
"""The share of the room that can be staged before it is requested again. Storage measures only at times."""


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
