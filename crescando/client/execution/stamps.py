"""Stamps, by which a client learns without a scan whether a table has changed; see `JoinShape`."""

from functools import lru_cache

from crescando.compute.statement.shape import JoinShape, Kind
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.schema import TableSchema
from crescando.types import FULL_RING, Scope

Stamps = frozenset[tuple[Scope, int]]
"""The stamp of each part of a table. If two reads return the same, the table had the same rows for both."""


@lru_cache(maxsize=256)
def _shape(table: int, version: int) -> JoinShape:
    return JoinShape(Kind.READ, table, version, names=-1, tables=(table,))


def stamp_request(schema: TableSchema, nonce: int) -> Request:
    """Return the read of a table's stamps. `nonce` must be new; it becomes the stamp where there is none."""
    return Request(_shape(schema.id, schema.version), (nonce,), (FULL_RING,), schema=schema)


def stamps_of(outcome: ReadOutcome) -> Stamps:
    """Return the result of a `stamp_request`."""
    return frozenset((page.scope, page.rows()[0][0]) for page in outcome.pages)


def new_nonce(random: bytes) -> int:
    """Return an int64 made of the result of `Dispatcher.nonce`."""
    return int.from_bytes(random[:8], "little", signed=True)
