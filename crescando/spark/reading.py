"""Read a `Selection` from the snapshot of a table, at once or in partitions that tasks read.

A partition is a part of a key range or, if the order of the rows matters, an interval of the `key_order`.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import partial
from math import ceil
from typing import Any

from crescando.client.bulk.pin import bind_read, decode_read, encode_read, read_part
from crescando.client.data.answer import Answer
from crescando.client.futures.waiting import checked_timeout
from crescando.errors import CrescandoError
from crescando.expressions.binder.arguments import expr
from crescando.expressions.binder.template import AggregateCall
from crescando.expressions.draws import with_fixed_draws
from crescando.expressions.expression import Expr, Ordering, col, connect
from crescando.protocol.pins import PART_BYTES, PARTS_MAX, PinnedPart, PinTicket
from crescando.schema import DataType
from crescando.spark.arrow import BATCH_ROWS, answer_batches, arrow_rows
from crescando.spark.connections import ConnectionInfo, connected
from crescando.spark.key_order import Bound, KeyOrder
from crescando.spark.selection import Aggregate, Fragment, Selection
from crescando.spark.snapshots import Snapshot, check_where, explained_expiry
from crescando.spark.snapshots import fetch_schema as fetch_schema  # Earlier releases have it here.

TASK_BYTES_MIN = 4 << 20
"""A read gets a task for each of Spark's cores only if each has this much to do."""

SORTED_BYTES = 32 << 20
"""The size of a sorted partition, with all columns of the table."""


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
class SortedPartition:
    """An interval of the `key_order` in an encoded `Snapshot`, picklable."""

    snapshot: bytes
    where: str | Expr | None
    selection: Selection
    interval: tuple[Bound, Bound]

    def batches(self, schema: Any) -> Iterator[Any]:
        """Read the interval and yield record batches cast to the pyarrow `schema`."""
        source = TableSource(Snapshot.decode(self.snapshot), self.where)
        return answer_batches(source.read(self.selection, self.interval), schema)


def parse_where(where: str | Expr | None) -> Expr | None:
    """Parse a predicate string on the driver, so that syntax errors are reported before any task starts."""
    return expr(where) if isinstance(where, str) else where


class TableSource:
    """The rows of a table."""

    accepts_pushdown = True

    def __init__(self, snapshot: Snapshot, where: str | Expr | None) -> None:
        self._snapshot, self._table, self.name = snapshot, snapshot.schema, snapshot.schema.name
        self._ranges = snapshot.ranges[self._table.id]
        self._n_rows = sum(each.n_rows[0] for each in self._ranges)
        self._own_where, self._key_order = where, KeyOrder(self._table)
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

    def read(self, selection: Selection, interval: tuple[Bound, Bound] = ((), ())) -> Answer:
        """Read a whole result, or its part in an interval."""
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
            where = self._where(selection.filters, *self._key_order.within(*interval))
            return snapshot.clock.run(
                partial(read, where=where, limit=selection.limit, timeout_s=snapshot.timeout_s)
            )

    def partitions(
        self, selection: Selection, n_rows: int | None
    ) -> Sequence[ReadPartition | SortedPartition]:
        """Divide a result of about `n_rows` rows. Its limit, if any, applies to each partition at most."""
        n_rows = self._n_rows if n_rows is None else n_rows
        if not selection.is_ordered:
            return self._ring_partitions(selection, n_rows * self.row_bytes(selection.columns), None)
        if not all(holding.is_readable for _, holding in self._snapshot.holdings):  # Its engine cannot sort.
            return self.fixed_partitions(selection)
        interval_rows = max(SORTED_BYTES // self.row_bytes(self._table.column_names), 1)
        intervals: list[tuple[Bound, Bound]] = [((), ())]
        if min(n_rows, selection.limit or n_rows) > interval_rows:
            intervals = self._key_order.intervals(self._sample(selection, interval_rows), interval_rows)
        encoded = self._snapshot.encode()
        return [SortedPartition(encoded, self._own_where, selection, each) for each in intervals]

    def fixed_partitions(self, selection: Selection, n_parts: int | None = None) -> Sequence[ReadPartition]:
        """Return partitions that serve all actions of a frame, whichever columns they need."""
        n_bytes = self._n_rows * self.row_bytes(self._table.column_names)
        return self._ring_partitions(selection, n_bytes, n_parts)

    def _sample(self, selection: Selection, interval_rows: int) -> Sequence[Bound]:
        snapshot = self._snapshot
        with snapshot.opened() as pinned:
            read = partial(
                pinned.table(self.name).select,
                [each.alias(f"sort key {index}") for index, each in enumerate(self._key_order.keys)],
                self._where(selection.filters, self._key_order.is_sampled(interval_rows)),
                order_by=self._order(replace(selection, order=())),
                timeout_s=snapshot.timeout_s,
            )
            return snapshot.clock.run(read).rows()

    def _ring_partitions(
        self, selection: Selection, n_bytes: int, n_parts: int | None
    ) -> list[ReadPartition]:
        """Divide the key ranges that can have matching rows, by default according to the result's size."""
        snapshot, columns = self._snapshot, list(map(col, selection.columns))
        if n_parts is None and (n_cores := snapshot.parallelism):
            n_waves = ceil(n_bytes / PART_BYTES / n_cores)
            n_parts = max(1, min(n_waves * n_cores, n_bytes // TASK_BYTES_MIN, PARTS_MAX))
        with snapshot.opened() as pinned:
            where = self._where(selection.filters)
            request = snapshot.clock.run(bind_read, pinned._dispatcher, self._table, columns, where)
            parts = pinned._parts_within(self.name, n_parts, request.ranges)
        ticket, read = snapshot.ticket.encode(), encode_read(request)
        return [ReadPartition(snapshot.target, ticket, x.encode(), read, snapshot.timeout_s) for x in parts]

    def _where(self, filters: Sequence[Fragment], *others: Expr) -> Expr | None:
        conditions = [*self._conditions, *(each.expression for each in filters), *others]
        return connect("and", *conditions) if conditions else None

    def _order(self, selection: Selection) -> list[Ordering] | None:
        if not selection.is_ordered:
            return None
        order = [Ordering(x.value.expression, x.is_descending, x.are_nulls_first) for x in selection.order]
        return order + [each.asc().nulls_first() for each in self._key_order.keys]
