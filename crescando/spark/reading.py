"""Read a `Selection` from the snapshot of a table, at once or in partitions that tasks read.

A snapshot has one sequence of partitions, which are sorted intervals of the `key_order`. Filters, columns and
limits only remove rows from them. Thus no operator of Spark can observe how a read was planned.

Benchmark for the thresholds: ``bench-spark``.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import pairwise
from math import ceil
from typing import Any, NamedTuple

from msgspec.structs import replace

from crescando.client.bulk.pin import bind_read, decode_read, encode_read, read_part
from crescando.client.data.answer import Answer
from crescando.client.data.sorting import sorted_rows
from crescando.client.futures.waiting import checked_timeout
from crescando.errors import CrescandoError, SpecError
from crescando.expressions.binder.template import AggregateCall
from crescando.expressions.draws import with_fixed_draws
from crescando.expressions.expression import Expr, Ordering, col, connect
from crescando.expressions.parser import parse_expression
from crescando.roles.protocol.pins import PART_BYTES, PARTS_MAX, PinnedPart, PinTicket
from crescando.schema import DataType
from crescando.spark.arrow import answer_batches
from crescando.spark.connections import ConnectionInfo, connected
from crescando.spark.files import once
from crescando.spark.key_order import Bound, KeyOrder, bounds_of, decode_bounds, encode_bounds, interval_sizes
from crescando.spark.selection import Aggregate, Fragment, Selection
from crescando.spark.snapshots import Snapshot, check_where, explained_expiry

TASK_BYTES_MIN = 4 << 20
"""A table gets a partition for each of Spark's cores only if each has this size."""

DRIFT_MAX = 0.1
"""A table is divided anew once either half has gained or lost this fraction of a partition's rows."""


class _Division(NamedTuple):
    """The bounds of a table's partitions, and how many rows were before and after the middle one."""

    bounds: list[Bound]
    halves: tuple[int, int]


_divisions: dict[object, _Division] = {}
"""The latest division of each table. Sampling costs far more than a selective read of a new snapshot."""


@dataclass(frozen=True, slots=True)
class ReadPartition:
    """One task's read, picklable: an encoded `PinTicket`, `PinnedPart` for each key range, and `Request`.

    The request is bound, so that a task needs no partitioner. Its first `n_keys` columns are the sort keys.
    """

    target: ConnectionInfo
    ticket: bytes
    parts: tuple[bytes, ...]
    read: bytes
    timeout_s: float | None
    n_keys: int

    def keys_and_rows(self) -> tuple[Answer, Answer]:
        """Read and sort the rows."""
        ticket, request = PinTicket.decode(self.ticket), decode_read(self.read)
        pages: list[Answer] = []
        with explained_expiry(), connected(self.target, self.timeout_s) as store:
            dispatcher = store._dispatcher
            timeout_s = checked_timeout(self.timeout_s, dispatcher.timeout_s)
            for part in self.parts:
                pages += read_part(dispatcher, ticket, PinnedPart.decode(part), request, timeout_s)
        return sorted_rows(pages, self.n_keys)

    def batches(self, schema: Any) -> Iterator[Any]:
        """Yield the rows as record batches cast to the pyarrow `schema`."""
        return answer_batches(self.keys_and_rows()[1], schema)


def parse_where(where: str | Expr | None) -> Expr | None:
    """Parse a predicate string on the driver, so that syntax errors are reported before any task starts."""
    return parse_expression(where) if isinstance(where, str) else where


class TableSource:
    """The rows of a table."""

    accepts_pushdown = True

    def __init__(self, snapshot: Snapshot, where: str | Expr | None) -> None:
        self._snapshot, self._table, self.name = snapshot, snapshot.schema, snapshot.schema.name
        self._ranges = snapshot.ranges[self._table.id]
        index = [each.id for each in snapshot.ticket.tables].index(self._table.id)
        self._n_rows = sum(each.n_rows[index] for each in self._ranges)
        self._n_bytes = sum(each.n_bytes[index] for each in self._ranges)
        self._key_order = KeyOrder(self._table)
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
            n_bytes += self._n_bytes // max(self._n_rows, 1)
        return n_bytes

    def count(self, selection: Selection) -> int | None:
        """Return about how many rows match; None if that is unknown."""
        if not (self._conditions or selection.filters):
            return self._n_rows
        counting = Selection(selection.filters, aggregates=(Aggregate("count", None, DataType.INT64),))
        try:
            return int(self.groups(counting).rows()[0][0])
        except CrescandoError:  # The tasks report it, unless the engine just cannot query a pin.
            return None

    def groups(self, selection: Selection) -> Answer:
        """Read the keys and aggregates of a selection."""
        keys = [each.expression.alias(f"key{index}") for index, each in enumerate(selection.keys)]
        calls: dict[str, Any] = {
            f"value{index}": AggregateCall(function, None if argument is None else argument.expression)
            for index, (function, argument, _) in enumerate(selection.aggregates)
        }
        with self._snapshot.opened() as pinned:
            table = pinned.table(self.name)
            if calls:
                return self._run(partial(table.aggregate, group_by=keys or None, **calls), selection)
            return self._run(partial(table.select, keys, distinct=True), selection)

    def rows(self, selection: Selection) -> tuple[Answer, list[int]]:
        """Read the rows of all partitions at once. Return them, and how many belong to each."""
        order = None
        if selection.limit is not None:
            order = [
                Ordering(x.value.expression, x.is_descending, x.are_nulls_first) for x in selection.order
            ]
            order += [each.asc().nulls_first() for each in self._key_order.keys]
        with self._snapshot.opened() as pinned:
            select = partial(pinned.table(self.name).select, self._outputs(selection.columns), order_by=order)
            answer = self._run(select, selection)
        keys, rows = sorted_rows([answer], len(self._key_order.keys))
        return rows, interval_sizes(keys, self._bounds())

    def partitions(self, selection: Selection, n_parts: int | None = None) -> Sequence[ReadPartition]:
        """Return the partitions, without the selection's limit. A large table has more than `n_parts`."""
        if n_parts is not None and not (isinstance(n_parts, int) and 1 <= n_parts <= PARTS_MAX):
            raise SpecError(
                f"a table must be read in at least one part and at most {PARTS_MAX:,}, not {n_parts!r}"
            )
        partitions = []
        for index, interval in enumerate(pairwise([(), *self._bounds(n_parts), ()])):
            where = self._where(selection.filters, *self._key_order.within(*interval))
            partitions.append(self._partition(selection.columns, where, index))
        return partitions

    def _run(self, read: partial[Answer], selection: Selection) -> Answer:
        snapshot, where = self._snapshot, self._where(selection.filters)
        return snapshot.clock.run(
            partial(read, where=where, limit=selection.limit, timeout_s=snapshot.timeout_s)
        )

    def _outputs(self, columns: Sequence[str]) -> list[Any]:
        values = [*self._key_order.keys, *map(col, columns)]
        return [each.alias(f"output {index}") for index, each in enumerate(values)]

    def _partition(self, columns: Sequence[str], where: Expr | None, index: int = 0) -> ReadPartition:
        snapshot = self._snapshot
        with snapshot.opened() as pinned:
            outputs = self._outputs(columns)
            request = snapshot.clock.run(bind_read, pinned._dispatcher, self._table, outputs, where)
            parts = pinned._parts_within(self.name, 1, request.ranges)
        # Concurrent tasks start at different ranges and replicas, to spread the load.
        avoided = {process for process, holding in snapshot.holdings if self._table.id in holding.avoided}
        encoded = []
        for part in _rotated(parts, index):
            owners = sorted(_rotated(part.owners, index // len(parts)), key=avoided.__contains__)
            encoded.append(replace(part, owners=tuple(owners)).encode())
        return ReadPartition(
            snapshot.target,
            snapshot.ticket.encode(),
            tuple(encoded),
            encode_read(request),
            snapshot.timeout_s,
            len(self._key_order.keys),
        )

    def _bounds(self, n_parts: int | None = None) -> list[Bound]:
        """Return the bounds between the snapshot's partitions, which its first read fixes."""
        n_bytes = self._n_rows * self.row_bytes(self._table.column_names)
        n_cores = self._snapshot.parallelism or len(self._ranges)
        n_tasks = n_parts or max(min(n_cores, n_bytes // TASK_BYTES_MIN), 1)
        n_intervals = min(n_tasks * ceil(n_bytes / PART_BYTES / n_tasks), PARTS_MAX)
        if n_intervals <= 1:
            return []
        return decode_bounds(
            once(self._snapshot.result_key, lambda: encode_bounds(self._divide(n_intervals)))
        )

    def _divide(self, n_intervals: int) -> list[Bound]:
        """Return bounds that balance the partitions. Any others would be correct too."""
        interval_rows = self._n_rows // n_intervals
        key = (
            self._snapshot.target.url,
            self._table.id,
            repr(self._table.columns),
            repr(self._key_order.keys),
        )
        known = _divisions.get((key, n_intervals))
        if known is not None:
            pairs = zip(known.halves, self._halves(known.bounds), strict=True)
            if all(abs(then - now) <= DRIFT_MAX * interval_rows for then, now in pairs):
                return known.bounds
        sample, _ = self._partition((), self._key_order.is_sampled(interval_rows)).keys_and_rows()
        bounds = bounds_of(sample.rows(), n_intervals)
        if bounds and all(holding.is_readable for _, holding in self._snapshot.holdings):
            _divisions[key, n_intervals] = _Division(bounds, self._halves(bounds))
        return bounds

    def _halves(self, bounds: Sequence[Bound]) -> tuple[int, int]:
        (is_later,) = self._key_order.within(bounds[len(bounds) // 2], ())
        with self._snapshot.opened() as pinned:
            n_later = pinned.table(self.name).count(is_later, timeout_s=self._snapshot.timeout_s)
        return self._n_rows - n_later, n_later

    def _where(self, filters: Sequence[Fragment], *others: Expr) -> Expr | None:
        conditions = [*self._conditions, *(each.expression for each in filters), *others]
        return connect("and", *conditions) if conditions else None


def _rotated[T](items: Sequence[T], steps: int) -> list[T]:
    first = steps % len(items)
    return [*items[first:], *items[:first]]
