"""Choose between the two paths of a write.

On the *small* path, a transaction copies the rows to the client, and commits them in one message. On the
*large* path, storage prepares them: in the table itself or, for a transaction, in its fork.
"""

from __future__ import annotations

from collections.abc import Sequence

from crescando.client.execution.batches import rows_of
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.preparation import SizeEstimate
from crescando.client.futures.waiting import Steps
from crescando.errors import TransactionTooLargeError
from crescando.expressions.binder.sizes import bytes_of_all
from crescando.protocol.requests import Request
from crescando.schema import TableSchema

LARGE_ROWS = 10_000
"""A statement is large if the client would have to handle more rows."""

INSERTED_ROWS = 10_000
"""The same for an insert of rows that the client already has."""

REQUEST_ROWS = 1 << 16
"""Outside a transaction, a larger INSERT is a load, and fails as a whole instead of rejecting single rows."""

OWN_ROWS = 256
"""A transaction loads a larger query result into a table that it has created, since that needs no fork."""

BUFFERED_ROWS = 1 << 15
"""A transaction moves its buffered writes to a table's fork once they have so many rows."""

BUSY_ROWS = 1 << 18
"""Up to this size, a statement takes the small path instead of waiting for another transaction's fork."""


class LargeWriteError(TransactionTooLargeError):
    """A statement has found too many rows for the small path, and has had no effect."""


def is_large(n_rows: int) -> bool:
    """Return whether a statement with so many rows takes the large path."""
    return n_rows > LARGE_ROWS


def is_large_insert(parts: Sequence[Sequence[Request]]) -> bool:
    """Return whether a statement only inserts or upserts many rows of one shape."""
    return bool(parts[0][0].shape.columns) and count_rows(parts) > INSERTED_ROWS and is_loadable(parts)


def is_loadable(parts: Sequence[Sequence[Request]]) -> bool:
    """Return whether a load can replace a statement, whatever its size."""
    shape = parts[0][0].shape
    is_uniform = all(each.shape == shape for writes in parts for each in writes)
    return bool(shape.columns) and is_uniform and not shape.returning


def fits_request(dispatcher: Dispatcher, n_rows: int, n_bytes: int) -> bool:
    """Return whether the rows of an INSERT can be sent as one request."""
    return n_rows <= REQUEST_ROWS and 2 * n_bytes <= dispatcher.backend.request_bytes_max


def fits_buffer(dispatcher: Dispatcher, buffered: Sequence[Request], n_rows: int, n_bytes: int) -> bool:
    """Return whether a transaction could buffer further rows, and leave most of its commit to later ones."""
    n_rows += count_rows([buffered])
    n_bytes += sum(bytes_of_all(getattr(each.parameters, "values", each.parameters)) for each in buffered)
    return n_rows <= BUSY_ROWS and 4 * n_bytes <= dispatcher.backend.request_bytes_max


def count_rows(parts: Sequence[Sequence[Request]]) -> int:
    """Return the number of rows that a statement supplies."""
    return sum([rows_of(each) for writes in parts for each in writes])


def may_be_long(dispatcher: Dispatcher, table: TableSchema) -> bool:
    """Return whether to estimate a statement's rows before it runs. Storage reports a new fork only later."""
    return table.id in dispatcher.backend.long_tables or table.origin >= 0


def is_estimated_large(dispatcher: Dispatcher, write: Request) -> Steps[bool]:
    """Return whether a sample shows that an update or delete is large. Otherwise it may still be."""
    backend, where = dispatcher.backend, write.shape.where
    assert write.schema is not None
    profile = backend.long_tables.get(write.schema.id) or backend.long_tables.get(write.schema.shared_id)
    if profile is None or not profile.may_match_many(where, write.parameters):
        return False
    if profile.matches_few(where, write.parameters):
        return False
    estimate = SizeEstimate(backend, write)
    yield estimate.done
    return estimate.turn is not None


def describe(dispatcher: Dispatcher, is_large: bool | None) -> str:
    """Return the line of EXPLAIN. With None, the choice depends on rows that only the execution finds."""
    large = "large, prepared in storage" + (" on the transaction's branch" * dispatcher.is_transaction)
    small = "small, buffered in the client" if dispatcher.is_transaction else "small, in one message"
    if is_large is None:
        return f"Write path: {small}; with many rows {large}"
    return f"Write path: {large if is_large else small}"
