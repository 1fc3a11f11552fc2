"""The snapshot of a frame, which all of its scans and tasks read, in any process.

A pin is a log entry (RB13 §5.4), so they see the rows at its log position regardless of later writes.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any

import msgspec

from crescando.catalog.names import resolve_name
from crescando.client.bulk.pin import keep_alive
from crescando.errors import CrescandoError, SnapshotExpiredError, SpecError
from crescando.expressions.binder.arguments import expr, read_template
from crescando.expressions.binder.template import Prepared
from crescando.expressions.draws import new_seed
from crescando.expressions.expression import Expr, col
from crescando.protocol.pins import PinHolding, PinnedRange, PinTicket, ReleasePin
from crescando.schema import TableSchema
from crescando.session.pinned_snapshot import Pinned
from crescando.spark.connections import ConnectionInfo, connected, open_connection
from crescando.spark.files import forget, once
from crescando.spark.options import ReadOptions
from crescando.spark.types import check_read
from crescando.sql.clock import Clock
from crescando.types import ProcessId

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

    from crescando.session.store import Store


class Snapshot(msgspec.Struct, frozen=True):
    """A pin as plain data.

    Attributes
    ----------
    schema : TableSchema
        That of the table or view. A query has that of a view.
    time_s, seed
        These fix ``now()`` and ``random()``.
    parallelism : int or None
        Spark's default parallelism; None unless the optimizer rule took the snapshot.
    """

    target: ConnectionInfo
    timeout_s: float | None
    schema: TableSchema
    time_s: float
    seed: int
    parallelism: int | None
    ticket: PinTicket
    ranges: dict[int, tuple[PinnedRange, ...]]
    holdings: tuple[tuple[ProcessId, PinHolding], ...]
    entries: tuple[TableSchema, ...]

    @property
    def clock(self) -> Clock:
        return Clock(start_s=self.time_s, statement_s=self.time_s)

    @contextmanager
    def opened(self) -> Iterator[Pinned]:
        """Yield the pin on this process's connection."""
        with explained_expiry(), connected(self.target, self.timeout_s) as store:
            keep_alive(store._dispatcher, self.ticket)
            pinned = Pinned(store._dispatcher, self.ticket, self.ranges, dict(self.holdings))
            pinned._entries = self.entries
            yield pinned

    @contextmanager
    def released_on_error(self) -> Iterator[None]:
        """Release the pin if the block, which validates a read, fails."""
        try:
            yield
        except CrescandoError:
            self.release()
            raise

    def release(self) -> None:
        """Release the pin without connecting or waiting, since its cluster may be gone and it has a lease."""
        if (store := open_connection(self.target)) is not None:
            with suppress(CrescandoError):
                for holder in self.ticket.holders:
                    store._dispatcher.backend.ask_pinned(holder, ReleasePin(self.ticket.pin))

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)

    @staticmethod
    def decode(data: bytes) -> Snapshot:
        return msgspec.msgpack.decode(data, type=Snapshot)


@contextmanager
def explained_expiry() -> Iterator[None]:
    """Add the remedy to a `SnapshotExpiredError`."""
    try:
        yield
    except SnapshotExpiredError as error:
        raise SnapshotExpiredError(
            f"{error.reason} (a DataFrame keeps its snapshot: call load() or extract() again for a "
            "new one; the option lease_s sets the lease)"
        ) from None


def fetch_schema(options: ReadOptions) -> TableSchema:
    """Fetch the current schema of the table, view or query."""
    with connected(options.target, options.timeout_s) as store:
        return _schema(store, options)


def _schema(store: Store[Any], options: ReadOptions) -> TableSchema:
    store.tables(timeout_s=options.timeout_s)  # This refreshes the cached catalog.
    catalog = store._dispatcher.catalog()
    if options.query is not None:
        from crescando.query.views import view_of_query  # Most reads need no SQL planner.

        return view_of_query(options.query, catalog)
    found = catalog.get(resolve_name(options.table, catalog))
    return found if found is not None and found.view else store.table(options.table).schema


def take_snapshot(options: ReadOptions, parallelism: int | None = None) -> Snapshot:
    """Pin the table, or the tables that the view or query uses."""
    with connected(options.target, options.timeout_s) as store:
        query = None if options.query is None else _schema(store, options)
        names = [options.table] if query is None else [each.table for each in query.view_sources]
        if not names:
            raise SpecError("option query reads no table; run it with spark.sql instead")
        pinned = store.pin(*names, lease_s=options.lease_s, timeout_s=options.timeout_s)
    return Snapshot(
        target=options.target,
        timeout_s=options.timeout_s,
        schema=query or pinned.ticket.schema(options.table),
        time_s=time.time(),
        seed=new_seed(),
        parallelism=parallelism,
        ticket=pinned.ticket,
        ranges={table: tuple(ranges) for table, ranges in pinned._ranges.items()},
        holdings=tuple(pinned._holdings.items()),
        entries=pinned._entries,
    )


def frame_snapshot(
    options: ReadOptions, schema: StructType, frame_id: str, parallelism: int | None = None
) -> Snapshot:
    """Take a snapshot when a frame is first planned, and return the same one for every later plan."""

    def first_plan() -> bytes:
        snapshot = take_snapshot(options, parallelism)
        with snapshot.released_on_error():
            check_read(schema, snapshot.schema)
            if options.where is not None:
                check_where(snapshot.schema, expr(options.where))
        return snapshot.encode()

    return Snapshot.decode(once(f"frame-{frame_id}", first_plan))


def check_where(schema: TableSchema, where: Expr) -> None:
    """Raise `StatementError` unless the store accepts a predicate on a table or view."""
    if schema.view:
        schema = TableSchema(schema.name, schema.columns, "").with_ids(0)
    Prepared(read_template([col(schema.columns[0].name)], where), schema).request(())


def release_frame(frame_id: str) -> None:
    """Release the snapshot of a frame that the optimizer rule has seen disappear."""
    if encoded := forget(f"frame-{frame_id}"):
        snapshot = Snapshot.decode(encoded)
        if snapshot.parallelism is not None:  # Otherwise it may have readers that the rule does not know.
            snapshot.release()
