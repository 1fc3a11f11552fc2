"""Snapshot reads for Spark: the driver pins a table, and each task reads one part of the pin.

A pin is a log entry (RB13 §5.4), so all tasks see the rows at its log position regardless of later writes.
Tasks return Arrow record batches in exactly the types that Spark expects.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass
from inspect import signature
from typing import TYPE_CHECKING, Any

from crescando.client.bulk.pin import bind_read, decode_read, encode_read, read_part
from crescando.client.data.arrow_results import result_array
from crescando.client.futures.waiting import checked_timeout
from crescando.errors import SnapshotExpiredError, TypeMismatchError
from crescando.expressions.binder.arguments import expr
from crescando.expressions.expression import Expr, col
from crescando.protocol.pins import PinnedPart, PinTicket
from crescando.schema import TableSchema
from crescando.spark.connections import ConnectionInfo, connected
from crescando.spark.files import once
from crescando.spark.options import ReadOptions
from crescando.spark.types import check_read

if TYPE_CHECKING:
    from pyspark.sql.types import StructType


@dataclass(frozen=True, slots=True)
class ReadPartition:
    """One task's read, picklable. It holds an encoded `PinTicket`, `PinnedPart` and bound `Request`."""

    target: ConnectionInfo
    ticket: bytes
    part: bytes
    read: bytes
    timeout_s: float | None

    def batches(self, schema: Any) -> Iterator[Any]:
        """Read the part and yield record batches cast to the pyarrow `schema`."""
        ticket, part = PinTicket.decode(self.ticket), PinnedPart.decode(self.part)
        try:
            with connected(self.target, self.timeout_s) as store:
                dispatcher = store._dispatcher
                timeout_s = checked_timeout(self.timeout_s, dispatcher.timeout_s)
                for answer in read_part(dispatcher, ticket, part, decode_read(self.read), timeout_s):
                    if len(answer):
                        yield from arrow_rows(answer._columns, schema).to_batches()
        except SnapshotExpiredError as error:
            raise SnapshotExpiredError(
                f"{error.reason} (a DataFrame keeps its snapshot: call load() or extract() again for a "
                "new one; the option lease_s sets the lease)"
            ) from None


def fetch_schema(options: ReadOptions) -> TableSchema:
    """Fetch the schema of the table to read. Raise `UnknownTableError` if it does not exist."""
    with connected(options.target, options.timeout_s) as store:
        return store.table_nowait(options.table).result(options.timeout_s).schema


def parse_where(where: str | Expr | None) -> Expr | None:
    """Parse a predicate string on the driver, so that syntax errors are reported before any task starts."""
    return expr(where) if isinstance(where, str) else where


def pin(
    options: ReadOptions, columns: Iterable[str], where: Expr | None, n_parts: int | None = None
) -> tuple[ReadPartition, ...]:
    """Pin the table and return one `ReadPartition` per task. By default, their number depends on its size."""
    with connected(options.target, options.timeout_s) as store, ExitStack() as undo:
        # Spark does not report the end of a read, so the pin expires with its lease, which tasks renew.
        pinned = store.pin(options.table, lease_s=options.lease_s, timeout_s=options.timeout_s)
        undo.enter_context(pinned)
        parts, ticket = pinned.parts(options.table, n_parts), pinned.ticket
        # Bound once, so that every task of every action has the same now() and random().
        request = bind_read(store._dispatcher, ticket.schema(options.table), list(map(col, columns)), where)
        encoded, read = ticket.encode(), encode_read(request)
        undo.pop_all()
    return tuple(
        ReadPartition(options.target, encoded, part.encode(), read, options.timeout_s) for part in parts
    )


def pin_frame(options: ReadOptions, schema: StructType, frame_id: str) -> tuple[ReadPartition, ...]:
    """Pin the table when a frame is first planned, and return the same partitions for every later plan."""

    def first_plan() -> list[list[bytes]]:
        columns = check_read(schema, fetch_schema(options))
        return [
            [each.ticket, each.part, each.read] for each in pin(options, columns, parse_where(options.where))
        ]

    return tuple(
        ReadPartition(options.target, ticket, part, read, options.timeout_s)
        for ticket, part, read in once(f"frame-{frame_id}", first_plan)
    )


def arrow_rows(columns: Iterable[Any], fields: Iterable[Any]) -> Any:
    """Return the columns of a result as a pyarrow Table with the given fields."""
    import pyarrow as pa

    def converted(column: Any, field: Any) -> Any:
        wanted = {
            column.type: field.type,
            column.type.descriptor.element: getattr(field.type, "value_type", None),
        }
        array = result_array(field.name, column, lambda kind: wanted[kind] == pa.string())
        try:
            return array.cast(field.type)
        except pa.ArrowInvalid as error:
            problem = (
                f"a value does not fit {field.type} exactly; declare more digits, or read it as a string"
            )
            raise TypeMismatchError.of_value(field.name, None, problem, "22003") from error

    schema = pa.schema(fields)
    return pa.Table.from_arrays(list(map(converted, columns, schema)), schema=schema)


def arrow_schema(schema: StructType) -> Any:
    """Return the Arrow schema that Spark expects for a Spark schema."""
    from pyspark.sql.pandas.types import to_arrow_schema

    # Older Spark versions have no such parameter and always use UTC.
    zone: dict[str, Any] = {"timezone": "UTC"} if "timezone" in signature(to_arrow_schema).parameters else {}
    return to_arrow_schema(schema, **zone)
