"""Refuses to collect or convert a large result if the process has no memory for that."""

from collections.abc import Iterable

from crescando.client.data.paged import Page
from crescando.client.memory.guard import ClientGuard
from crescando.client.memory.pool import POOL
from crescando.compute import guard
from crescando.roles.protocol.narrowing import widened_bytes

_OBJECT_BYTES = 56
"""About the size of a Python number, or of a string without its characters."""


def require_room(n_bytes: int) -> None:
    """Raise `QueryMemoryError` unless this much memory is free, or soon will be."""
    if n_bytes <= POOL.available_bytes():
        return
    if guard.GUARD.get() is None:
        ClientGuard(lambda: None).run(guard.claim_whole, n_bytes)
    else:
        guard.claim_whole(n_bytes)


def array_bytes(pages: Iterable[Page]) -> int:
    """Return the size of some pages as arrays of their full types."""
    return sum(widened_bytes(column) for page in pages for column in page)


def frame_bytes(pages: Iterable[Page]) -> int:
    """Estimate the size of some pages as arrays in which strings and decimals are Python objects."""
    n_bytes = 0
    for page in pages:
        for column in page:
            n_objects = len(column.strings)
            if column.type.descriptor.to_python and not column.type.is_timestamp:
                n_objects = len(column)
            n_bytes += widened_bytes(column) + n_objects * _OBJECT_BYTES
    return n_bytes


def row_bytes(page: Page) -> int:
    """Estimate the size of a page as tuples."""
    return array_bytes([page]) + (len(page[0]) if page else 0) * (len(page) + 1) * _OBJECT_BYTES
