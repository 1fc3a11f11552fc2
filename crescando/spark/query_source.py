"""Read a `Selection` from the snapshot of a view or query, in one partition.

Most queries run again in each action, with whatever Spark pushes down. One that could then return other rows
runs only once, on the driver, and its result is kept for the frame.
"""

from __future__ import annotations

import logging
import zlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property, partial
from typing import Any, NamedTuple

from crescando.catalog.constraints import quoted
from crescando.client.bulk.rows import decode_columns, encode_columns
from crescando.client.data.answer import Answer
from crescando.errors import ReadFailedError, SpecError
from crescando.expressions.binder.arguments import expr
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import Expr, connect
from crescando.spark.arrow import answer_batches
from crescando.spark.files import can_ship, once, ship, shipped_file
from crescando.spark.selection import Fragment, Selection, SortKey
from crescando.spark.snapshots import Snapshot, check_where
from crescando.types import Position

logger = logging.getLogger(__name__)

KEPT_BYTES = 12 << 20
"""The compressed size of the largest result within a partition. In Base64, it must fit Jackson's limit."""


class KeptResult(NamedTuple):
    """All columns of a result, encoded and compressed: in `data`, or else in a shipped `file`."""

    n_rows: int
    data: bytes = b""
    file: str = ""

    def read(self) -> bytes:
        """Return the encoded columns."""
        if not self.file:
            return zlib.decompress(self.data)
        if (path := shipped_file(self.file)) is None:
            raise SpecError(
                f"Spark has not sent the file {self.file}, which holds a query's result, to this task: "
                "store the result in a table, or set the option rerun"
            )
        return zlib.decompress(path.read_bytes())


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
        return answer_batches(self.answer(), schema)


@dataclass(frozen=True, slots=True)
class ResultPartition:
    """Some columns of a kept result."""

    result: KeptResult
    position: Position
    columns: dict[str, int]

    def answer(self) -> Answer:
        """Decode the columns."""
        stored = decode_columns(self.result.read())
        return Answer.of(self.position, tuple(self.columns), [stored[at] for at in self.columns.values()])

    def batches(self, schema: Any) -> Iterator[Any]:
        """Yield record batches cast to the pyarrow `schema`."""
        return answer_batches(self.answer(), schema)


class QuerySource:
    """The result of a view or query. The methods are those of `TableSource`."""

    def __init__(self, snapshot: Snapshot, where: str | Expr | None) -> None:
        from crescando.spark.query_order import repeatable_order  # Reads of tables need no SQL planner.

        self._snapshot, view = snapshot, snapshot.schema
        self.name = view.name
        # A line break ends any comment.
        self._relation = quoted(view.name) if view in snapshot.ticket.tables else f"({view.view}\n) AS query"
        catalog = {each.name: each for each in (*snapshot.entries, *snapshot.ticket.tables)}
        self._own_order = repeatable_order(self._relation, catalog, is_trusted=snapshot.rerun)
        if isinstance(where, Expr):
            raise SpecError(f"{view.name!r} is a view: pass the predicate as an SQL string")
        if where is not None:
            check_where(view, expr(where))
            self._relation = f"(SELECT * FROM {self._relation} WHERE {where}\n) AS matching"
            if has_draws(expr(where)):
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
        if self._own_order is not None:
            values = [Fragment(quoted(each.name), {}, each.type) for each in view.columns]
            own = [SortKey(values[x.column], x.is_descending, x.are_nulls_first) for x in self._own_order]
            rest = [SortKey(each, is_descending=False, are_nulls_first=True) for each in values]
            selection = replace(selection, order=(*selection.order, *own, *rest))
        return self._query(selection)

    def _query(self, selection: Selection) -> QueryPartition:
        return QueryPartition(self._snapshot.encode(), *selection.statement(self._relation))

    @cached_property
    def _result(self) -> KeptResult | None:
        """The kept result; None if the query runs in each action."""
        if self._own_order is not None or self._snapshot.rerun:
            return None
        fields = once(self._snapshot.result_key, self._run_once)
        return None if fields is None else KeptResult(*fields)

    def _run_once(self) -> KeptResult | None:
        names = self._snapshot.schema.column_names
        limit = None if can_ship() else KEPT_BYTES // len(names) + 1
        try:
            answer = self._query(Selection(columns=names, limit=limit)).answer()
        except ReadFailedError as error:  # A filter or an aggregate may avoid it.
            cause = str(error)
        else:
            data = zlib.compress(encode_columns(tuple(answer._columns)), level=1)
            if len(answer) != limit and len(data) <= KEPT_BYTES:
                return KeptResult(len(answer), data)
            if can_ship():
                logger.warning(
                    "the result of %r takes %d MiB on each host's disk until the application ends; if it "
                    "depends on neither ties nor random values, set the option rerun",
                    self.name,
                    len(data) >> 20,
                )
                return KeptResult(len(answer), file=ship(data))
            cause = f"it exceeds {KEPT_BYTES >> 20} MiB, and the session has no pushdown"
        logger.warning(
            "the result of %r cannot be kept (%s), so each action runs it again; if it depends on ties or "
            "random values, checkpoint the frame or store the result in a table",
            self.name,
            cause,
        )
        return None
