"""Read a `Selection` from a snapshot, at once or in partitions that tasks read.

A table has a partition for each part of its key ranges. A view or a query has only one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from math import ceil
from typing import Any

from crescando.catalog.constraints import quoted
from crescando.client.bulk.pin import bind_read, decode_read, encode_read, read_part
from crescando.client.data.answer import Answer
from crescando.client.futures.waiting import checked_timeout
from crescando.errors import CrescandoError, SpecError
from crescando.expressions.binder.arguments import expr
from crescando.expressions.binder.template import AggregateCall
from crescando.expressions.draws import with_fixed_draws
from crescando.expressions.expression import Expr, Ordering, col, connect
from crescando.protocol.pins import PART_BYTES, PARTS_MAX, PinnedPart, PinTicket
from crescando.schema import DataType
from crescando.spark.arrow import arrow_rows
from crescando.spark.connections import ConnectionInfo, connected
from crescando.spark.selection import Aggregate, Fragment, Selection
from crescando.spark.snapshots import Snapshot, check_where, explained_expiry
from crescando.spark.snapshots import fetch_schema as fetch_schema  # Earlier releases have it here.

TASK_BYTES_MIN = 4 << 20
"""A read gets a task for each of Spark's cores only if each has this much to do."""

BATCH_ROWS = 1 << 13
"""The size of the batches in which rows reach Spark. Larger ones burden the JVM's garbage collector."""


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
        with explained_expiry(), connected(self.target, self.timeout_s) as store:
            dispatcher = store._dispatcher
            timeout_s = checked_timeout(self.timeout_s, dispatcher.timeout_s)
            for answer in read_part(dispatcher, ticket, part, decode_read(self.read), timeout_s):
                if len(answer):
                    yield from arrow_rows(answer._columns, schema).to_batches(BATCH_ROWS)


@dataclass(frozen=True, slots=True)
class QueryPartition:
    """A query of an encoded `Snapshot`, picklable."""

    snapshot: bytes
    sql: str
    params: dict[str, object]

    def answer(self) -> Answer:
        """Run the query."""
        snapshot = Snapshot.decode(self.snapshot)
        with snapshot.opened() as pinned:
            return snapshot.clock.run(
                partial(pinned.sql, self.sql, self.params, timeout_s=snapshot.timeout_s)
            )

    def batches(self, schema: Any) -> Iterator[Any]:
        """Run the query and yield record batches cast to the pyarrow `schema`."""
        answer = self.answer()
        for start in range(0, len(answer), BATCH_ROWS):
            yield from arrow_rows(answer.slice(start, start + BATCH_ROWS)._columns, schema).to_batches()


AnyPartition = ReadPartition | QueryPartition


def parse_where(where: str | Expr | None) -> Expr | None:
    """Parse a predicate string on the driver, so that syntax errors are reported before any task starts."""
    return expr(where) if isinstance(where, str) else where


def source_of(snapshot: Snapshot, where: str | Expr | None) -> TableSource | QuerySource:
    """Return the rows of a snapshot that match the user's own predicate."""
    return QuerySource(snapshot, where) if snapshot.schema.view else TableSource(snapshot, where)


class TableSource:
    """The rows of a table."""

    def __init__(self, snapshot: Snapshot, where: str | Expr | None) -> None:
        self._snapshot, self._table, self.name = snapshot, snapshot.schema, snapshot.schema.name
        self._ranges = snapshot.ranges[self._table.id]
        self._n_rows = sum(each.n_rows[0] for each in self._ranges)
        self._conditions = []
        if (parsed := parse_where(where)) is not None:
            row_key = self._table.unique_key or self._table.column_names
            self._conditions.append(with_fixed_draws(parsed, snapshot.seed, row_key))

    def check(self, filters: Sequence[Fragment]) -> None:
        """Raise `StatementError` unless the store accepts these filters."""
        if (where := self._where(filters)) is not None:
            check_where(self._table, where)

    def row_bytes(self, columns: Sequence[str]) -> int:
        """Estimate the size of a row with these columns. A string may take up most of a stored row."""
        n_bytes = 8 * len(columns)
        if any(self._table.column(name).type.is_textual for name in columns):
            n_bytes += sum(each.n_bytes[0] for each in self._ranges) // max(self._n_rows, 1)
        return n_bytes

    def count(self, selection: Selection) -> int | None:
        """Return about how many rows match; None if that is unknown."""
        if not (self._conditions or selection.filters):
            return self._n_rows
        counting = Selection(selection.filters, aggregates=(Aggregate("count", None, DataType.INT64),))
        try:
            return int(self.read(counting).rows()[0][0])
        except CrescandoError:  # The tasks report it, unless the engine just cannot query a pin.
            return None

    def read(self, selection: Selection) -> Answer:
        """Read a whole result."""
        snapshot = self._snapshot
        with snapshot.opened() as pinned:
            table = pinned.table(self.name)
            if selection.columns:
                read = partial(
                    table.select, list(map(col, selection.columns)), order_by=self._order(selection)
                )
            else:
                keys = [each.expression.alias(f"key{index}") for index, each in enumerate(selection.keys)]
                calls: dict[str, Any] = {
                    f"value{index}": AggregateCall(
                        function, None if argument is None else argument.expression
                    )
                    for index, (function, argument, _) in enumerate(selection.aggregates)
                }
                if calls:
                    read = partial(table.aggregate, group_by=keys or None, **calls)
                else:
                    read = partial(table.select, keys, distinct=True)
            where = self._where(selection.filters)
            return snapshot.clock.run(
                partial(read, where=where, limit=selection.limit, timeout_s=snapshot.timeout_s)
            )

    def partitions(
        self, selection: Selection, n_rows: int | None = None, n_parts: int | None = None
    ) -> list[AnyPartition]:
        """Divide the key ranges that can have matching rows, by default according to the result's size."""
        snapshot, columns = self._snapshot, list(map(col, selection.columns))
        n_bytes = (self._n_rows if n_rows is None else n_rows) * self.row_bytes(selection.columns)
        if n_parts is None and (n_cores := snapshot.parallelism):
            n_waves = ceil(n_bytes / PART_BYTES / n_cores)
            n_parts = max(1, min(n_waves * n_cores, n_bytes // TASK_BYTES_MIN, PARTS_MAX))
        with snapshot.opened() as pinned:
            where = self._where(selection.filters)
            request = snapshot.clock.run(bind_read, pinned._dispatcher, self._table, columns, where)
            parts = pinned._parts_within(self.name, n_parts, request.ranges)
        ticket, read = snapshot.ticket.encode(), encode_read(request)
        return [ReadPartition(snapshot.target, ticket, x.encode(), read, snapshot.timeout_s) for x in parts]

    def _where(self, filters: Sequence[Fragment]) -> Expr | None:
        conditions = [*self._conditions, *(each.expression for each in filters)]
        return connect("and", *conditions) if conditions else None

    def _order(self, selection: Selection) -> list[Ordering] | None:
        """Complete the order of a limited read, so that all actions of a frame get the same rows."""
        if selection.limit is None:
            return None
        order = [Ordering(x.value.expression, x.is_descending, x.are_nulls_first) for x in selection.order]
        return order + [col(name).asc() for name in self._table.unique_key] or None


class QuerySource:
    """The result of a view or query. The methods are those of `TableSource`."""

    def __init__(self, snapshot: Snapshot, where: str | Expr | None) -> None:
        self._snapshot, view = snapshot, snapshot.schema
        self.name = view.name
        # A line break ends any comment.
        self._relation = quoted(view.name) if view in snapshot.ticket.tables else f"({view.view}\n) AS query"
        if isinstance(where, Expr):
            raise SpecError(f"{view.name!r} is a view: pass the predicate as an SQL string")
        if where is not None:
            check_where(view, expr(where))
            self._relation = f"(SELECT * FROM {self._relation} WHERE {where}\n) AS matching"

    def check(self, filters: Sequence[Fragment]) -> None:
        check_where(self._snapshot.schema, connect("and", *(each.expression for each in filters)))

    def row_bytes(self, columns: Sequence[str]) -> int:
        return 8 * len(columns)

    def count(self, selection: Selection) -> int | None:
        return None  # Counting would cost as much as the query.

    def read(self, selection: Selection) -> Answer:
        return self._partition(selection).answer()

    def partitions(
        self, selection: Selection, n_rows: int | None = None, n_parts: int | None = None
    ) -> list[AnyPartition]:
        return [self._partition(selection)]

    def _partition(self, selection: Selection) -> QueryPartition:
        return QueryPartition(self._snapshot.encode(), *selection.statement(self._relation))
