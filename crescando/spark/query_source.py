"""Read a `Selection` from the snapshot of a view or query, in one partition.

Most queries run again in each action, with whatever Spark pushes down. One that could then return other rows
runs only once, on the driver, and its result is kept for the frame. Both are read page by page.

The statements around a view are in the store's grammar, like the predicates that they contain.
"""

import io
import logging
import zlib
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, replace
from functools import cached_property, partial
from itertools import chain, pairwise, takewhile
from typing import IO, Any, NamedTuple

from crescando.catalog.constraints import quoted
from crescando.client.bulk.rows import decode_columns, encode_columns
from crescando.client.data.answer import Answer
from crescando.client.data.paged import Page
from crescando.errors import ReadFailedError, SpecError
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import Expr, connect
from crescando.expressions.parser import parse_expression
from crescando.expressions.values.columns import concatenate
from crescando.roles.protocol.pins import PART_BYTES
from crescando.schema import DataType
from crescando.spark.arrow import answer_batches
from crescando.spark.files import can_ship, once, ship, shipped_file
from crescando.spark.key_order import SAMPLES_PER_INTERVAL, bounds_of, has_exact_constants
from crescando.spark.selection import Fragment, Selection, SortKey, interval_filters
from crescando.spark.snapshots import Snapshot, check_where
from crescando.spark.views import relation_of
from crescando.types import Position

logger = logging.getLogger(__name__)

KEPT_BYTES = 12 << 20
"""The compressed size of the largest result within a partition. In Base64, it must fit Jackson's limit."""


SORTED_VALUES = PART_BYTES // 8
"""How many values a task sorts at once, if it can read its query in intervals."""

_INTERVAL_KEYS_MAX = 8
_LENGTH_BYTES = 8


class KeptResult(NamedTuple):
    """The pages of a result, each compressed and after its length: in `data`, or else in a shipped `file`."""

    n_rows: int
    data: bytes = b""
    file: str = ""

    def pages(self) -> Iterator[Page]:
        """Yield the columns of each page."""
        with self._open() as file:
            while length := file.read(_LENGTH_BYTES):
                yield decode_columns(zlib.decompress(file.read(int.from_bytes(length))))

    def _open(self) -> IO[bytes]:
        if not self.file:
            return io.BytesIO(self.data)
        if (path := shipped_file(self.file)) is None:
            raise SpecError(
                f"Spark has not sent the file {self.file}, which holds a query's result, to this task: "
                "store the result in a table, or set the option rerun"
            )
        return path.open("rb")


def _compressed(page: Answer) -> bytes:
    """Return a page as `KeptResult` stores it."""
    data = zlib.compress(encode_columns(page._columns), level=1)
    return len(data).to_bytes(_LENGTH_BYTES) + data


@dataclass(frozen=True, slots=True)
class QueryPartition:
    """A selection from a relation of an encoded `Snapshot`, picklable.

    With `interval_keys`, its first sort keys, a result of over `interval_rows` is sorted in intervals.
    """

    snapshot: bytes
    relation: str
    selection: Selection
    interval_keys: tuple[str, ...] = ()
    interval_rows: int = 0

    def answer(self) -> Answer:
        """Run the query."""
        snapshot = Snapshot.decode(self.snapshot)
        with snapshot.opened() as pinned:
            sql, params = self.selection.statement(self.relation)
            return snapshot.clock.run(
                partial(pinned._executors.run_generated, sql, params, snapshot.timeout_s)
            )

    def pages(self) -> Generator[Answer]:
        """Run the query and yield its pages."""
        snapshot = Snapshot.decode(self.snapshot)
        with snapshot.opened() as pinned:
            sql, params = self.selection.statement(self.relation)
            start = partial(pinned._executors.stream_generated, sql, params, snapshot.timeout_s)
            with snapshot.clock.run(start) as stream:
                for page in stream:
                    yield page
                    snapshot.renew()

    def batches(self, schema: Any) -> Iterator[Any]:
        """Run the query and yield record batches cast to the pyarrow `schema`."""
        for page in self._sorted_in_intervals() if self.interval_keys else self.pages():
            yield from answer_batches(page, schema)

    def _sorted_in_intervals(self) -> Iterator[Answer]:
        """Yield the same rows as `pages`, from queries that each sort a bounded number of them."""
        first = self._with(limit=self.interval_rows + 1).answer()
        if len(first) <= self.interval_rows:
            yield first
            return
        del first
        keys, filters = self.interval_keys, self.selection.filters
        # Any bounds are correct, so the sample need not be repeatable.
        is_sampled = Fragment(f"random() * {self.interval_rows} < {SAMPLES_PER_INTERVAL}", {}, DataType.BOOL)
        sample = self._with(
            filters=(*filters, is_sampled), columns=keys, order=self.selection.order[: len(keys)]
        ).answer()
        bounds = bounds_of(sample.rows(), len(sample) // SAMPLES_PER_INTERVAL + 1)
        for low, high in pairwise([(), *bounds, ()]):
            yield from self._with(filters=(*filters, *interval_filters(keys, low, high))).pages()

    def _with(self, **changes: Any) -> QueryPartition:
        return replace(self, selection=replace(self.selection, **changes))


@dataclass(frozen=True, slots=True)
class ResultPartition:
    """Some columns of a kept result."""

    result: KeptResult
    position: Position
    columns: dict[str, int]

    def answer(self) -> Answer:
        """Decode the columns."""
        paged = zip(*(each._columns for each in self._pages()), strict=True)
        return Answer.of(self.position, tuple(self.columns), list(map(concatenate, paged)))

    def batches(self, schema: Any) -> Iterator[Any]:
        """Yield record batches cast to the pyarrow `schema`."""
        for page in self._pages():
            yield from answer_batches(page, schema)

    def _pages(self) -> Iterator[Answer]:
        for stored in self.result.pages():
            yield Answer.of(self.position, tuple(self.columns), [stored[at] for at in self.columns.values()])


class QuerySource:
    """The result of a view or query. The methods are those of `TableSource`."""

    def __init__(self, snapshot: Snapshot, where: str | Expr | None) -> None:
        from crescando.spark.query_order import repeatable_order  # Reads of tables need no SQL planner.

        self._snapshot, view = snapshot, snapshot.schema
        self.name = view.name
        catalog = {each.name: each for each in (*snapshot.entries, *snapshot.ticket.tables)}
        self._relation = relation_of(catalog[view.name], view)
        self._own_order = repeatable_order(view.name, catalog, is_trusted=snapshot.rerun)
        self._is_repeatable = not snapshot.rerun or repeatable_order(view.name, catalog) is not None
        if isinstance(where, Expr):
            raise SpecError(f"{view.name!r} is a view: pass the predicate as an SQL string")
        if where is not None:
            check_where(view, parse_expression(where))
            # A line break ends any comment.
            self._relation = f"(SELECT * FROM {self._relation} WHERE {where}\n) AS matching"
            if has_draws(parse_expression(where)):
                self._own_order = None

    @property
    def accepts_pushdown(self) -> bool:
        """Whether a selection may have more than columns."""
        return not self._result

    def check(self, filters: Sequence[Fragment]) -> None:
        check_where(self._snapshot.schema, connect("and", *(each.expression for each in filters)))

    def row_bytes(self, columns: Sequence[str]) -> int:
        return 8 * len(columns)

    def count(self, selection: Selection) -> int | None:
        # Otherwise, counting would cost as much as the query.
        return self._result.n_rows if self._result else None

    def groups(self, selection: Selection) -> Answer:
        return self._query(selection).answer()

    def rows(self, selection: Selection) -> tuple[Answer, list[int]]:
        answer = self._partition(selection).answer()
        return answer, [len(answer)]

    def partitions(
        self, selection: Selection, n_parts: int | None = None
    ) -> Sequence[QueryPartition | ResultPartition]:
        return [self._partition(selection)]

    def _partition(self, selection: Selection) -> QueryPartition | ResultPartition:
        view = self._snapshot.schema
        if self._result:
            columns = {name: view.column_names.index(name) for name in selection.columns}
            return ResultPartition(self._result, self._snapshot.ticket.position, columns)
        if self._own_order is None:
            return self._query(selection)
        values = [Fragment(quoted(each.name), {}, each.type) for each in view.columns]
        own = [SortKey(values[x.column], x.is_descending, x.are_nulls_first) for x in self._own_order]
        rest = [SortKey(each, is_descending=False, are_nulls_first=True) for each in values]
        query = self._query(replace(selection, order=(*selection.order, *own, *rest)))
        if own or selection.order or selection.limit is not None or not self._is_repeatable:
            return query
        keys = tuple(each.name for each in takewhile(has_exact_constants, view.columns))
        return replace(
            query, interval_keys=keys[:_INTERVAL_KEYS_MAX], interval_rows=SORTED_VALUES // len(values)
        )

    def _query(self, selection: Selection) -> QueryPartition:
        return QueryPartition(self._snapshot.encode(), self._relation, selection)

    @cached_property
    def _result(self) -> KeptResult | None:
        """The kept result; None if the query runs in each action."""
        if self._own_order is not None or self._snapshot.rerun:
            return None
        fields = once(self._snapshot.result_key, self._run_once)
        return None if fields is None else KeptResult(*fields)

    def _run_once(self) -> KeptResult | None:
        try:
            if (result := self._keep()) is not None:
                return result
            cause = f"it exceeds {KEPT_BYTES >> 20} MiB, and the session has no pushdown"
        except ReadFailedError as error:  # A filter or an aggregate may avoid it.
            cause = str(error)
        logger.warning(
            "the result of %r cannot be kept (%s), so each action runs it again; if it depends on ties or "
            "random values, checkpoint the frame or store the result in a table",
            self.name,
            cause,
        )
        return None

    def _keep(self) -> KeptResult | None:
        """Run the query and store its pages. Return None if they need a file that cannot be shipped."""
        n_rows, data = 0, bytearray()

        def chunks(pages: Iterator[Answer]) -> Iterator[bytes]:
            nonlocal n_rows
            for page in pages:
                n_rows += len(page)
                yield _compressed(page)

        with closing(self._query(Selection(columns=self._snapshot.schema.column_names)).pages()) as pages:
            unread = chunks(pages)
            for chunk in unread:
                data += chunk
                if len(data) > KEPT_BYTES:
                    break
            else:
                return KeptResult(n_rows, bytes(data))
            if not can_ship():
                return None
            path = ship(chain([bytes(data)], unread))
        logger.warning(
            "the result of %r takes %d MiB on each host's disk until the application ends; if it "
            "depends on neither ties nor random values, set the option rerun",
            self.name,
            path.stat().st_size >> 20,
        )
        return KeptResult(n_rows, file=path.name)
