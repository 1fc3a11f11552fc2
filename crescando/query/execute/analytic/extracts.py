"""Fetches a DuckDB query's *extracts*: the rows and columns that it needs of each table, from one state.

One table is fetched by an ordinary read. Several tables, or a read that is too large, use a pin.
"""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from crescando.catalog.names import DATABASE
from crescando.client.bulk.pin import bind_read, pin, read_part
from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.execution.handles import read_together
from crescando.client.execution.merge import rows_answer
from crescando.client.futures.waiting import Deadline
from crescando.client.memory.pool import POOL
from crescando.compute.statement.row_keys import without_row_key
from crescando.compute.statement.shape import Column, column_bytes
from crescando.errors import CrescandoError, ReadFailedError, ReadLostError
from crescando.expressions.binder.arguments import read_template
from crescando.expressions.display import as_sql
from crescando.expressions.expression import Expr
from crescando.expressions.values.columns import column_from_list
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.query.execute.analytic.system_tables import session_columns
from crescando.query.execute.plans import RequestBuilder
from crescando.roles.protocol.requests import ReadOutcome, Request, SchemaChanged
from crescando.schema import TableSchema
from crescando.sql.information_schema import SQL_COLUMNS, TABLES, rows_of
from crescando.sql.routines import SystemSession
from crescando.types import Position

if TYPE_CHECKING:
    from crescando.sql.postgres.reflection import Definitions


WARNED_ROWS = 250_000
"""A query that copies this many rows to the client has a warning."""

Pages = list[Answer]
"""The rows of one extract; there is at least one page."""


class KeptPages(list[Answer]):
    """Pages that several queries share, with the Arrow table that the first of them makes."""

    def __init__(self, pages: Iterable[Answer], arrow: list[Any] | None = None) -> None:
        super().__init__(pages)
        self.arrow = [] if arrow is None else arrow

    def at(self, position: Position) -> KeptPages:
        """Return the same rows as of a later log position."""
        return KeptPages((Answer.of(position, each.names, each._columns) for each in self), self.arrow)


def copy_warnings(tables: Sequence[TableSchema], n_rows: int, reason: str | None) -> list[str]:
    """Return the warning, if any, about rows that the client must copy for some `reason`."""
    if n_rows < WARNED_ROWS or not reason:
        return []
    names = " and ".join(repr(each.name) for each in tables)
    return [f"the query copies {n_rows:,} rows of {names} out of storage, because {reason}; see EXPLAIN"]


def system_columns(
    schema: TableSchema,
    names: Sequence[str],
    catalog: Catalog,
    session: SystemSession | None = None,
    where: Expr | None = None,
) -> list[Column]:
    """Return columns of a system table, whose rows exist only in the client."""
    own = schema.name.partition(".")[2]
    if session and schema is not TABLES.get(own):
        return session_columns(session, schema, names, where)
    visible = {
        name: x for name, x in catalog.items() if x.namespace.database == DATABASE and not x.temporary_of
    }
    rows = rows_of(own, visible, None if SQL_COLUMNS.isdisjoint(names) else _definitions(visible))
    return [column_from_list([row.get(name) for row in rows], schema.column(name)) for name in names]


def _definitions(catalog: Catalog) -> Definitions:
    from crescando.query.ddl.rendering import entry_name
    from crescando.sql.postgres.reflection import Definitions

    return Definitions(catalog, entry_name)


@dataclass(frozen=True, eq=False)
class TableExtract:
    """Columns of the rows of a table that satisfy a predicate, which cannot fail."""

    schema: TableSchema
    columns: tuple[str, ...]
    where: Expr | None

    def request(self, home: Dispatcher) -> Request:
        """Return its read, which any schema change makes stale."""
        binding = RequestBuilder(
            home, read_template(self.columns, self.where, self.schema.column_names), self.schema
        )
        binding.is_for_one_version = True
        return binding.request(())

    def check(self, schema: TableSchema) -> None:
        """Raise `SchemaChanged` unless the table was read with the schema that the query assumes."""
        if schema != without_row_key(self.schema):
            raise SchemaChanged

    def __str__(self) -> str:
        where = "" if self.where is None else f" where {as_sql(self.where)}"
        return f"scan {self.schema.name} ({', '.join(self.columns)}){where}"


@dataclass(frozen=True)
class ExtractFetch:
    """The extracts of one query. `Dispatcher.fetch_tables` chooses how they are read."""

    extracts: Sequence[TableExtract]
    deadline: Deadline
    cancellation: Cancellation

    def at_one_position(self, dispatcher: Dispatcher) -> list[Pages]:
        """Use an ordinary read, which shares a scan, if one suffices; otherwise a pinned snapshot."""
        if len(self.extracts) == 1:
            # The predicate cannot fail, so a failed read has exceeded a size limit.
            with suppress(ReadFailedError, ReadLostError):
                return self.by_reads(dispatcher)
        return self._by_pin(dispatcher)

    def by_reads(self, dispatcher: Dispatcher) -> list[Pages]:
        """Use one ordinary read per table, at consecutive log positions."""
        left_s, handle = self.left_s(), read_together(dispatcher, self.requests(dispatcher.home))
        with self.cancellation.calling(handle.cancel):
            return self.pages(handle.only_result(left_s))

    def requests(self, home: Dispatcher) -> list[Request]:
        """Return the read of each extract."""
        return [each.request(home) for each in self.extracts]

    @staticmethod
    def pages(outcomes: Sequence[ReadOutcome]) -> list[Pages]:
        """Return the outcomes of `requests` as pages."""
        return [[rows_answer()(outcome)] for outcome in outcomes]

    def _by_pin(self, dispatcher: Dispatcher) -> list[Pages]:
        pinned = pin(dispatcher, [extract.schema.name for extract in self.extracts], None, self.left_s())
        try:
            tables: list[Pages] = []
            reservation, n_bytes = POOL.reservation(), 0
            for extract in self.extracts:
                extract.check(pinned.ticket.schema(extract.schema.name))
                pages, request = [], bind_read(dispatcher, extract.schema, extract.columns, extract.where)
                for part in pinned.parts(extract.schema.name, 1):
                    for page in read_part(dispatcher, pinned.ticket, part, request, self.left_s()):
                        self.cancellation.check()
                        n_bytes += sum(map(column_bytes, page._columns))
                        reservation.grow(n_bytes, may_wait=False)
                        pages.append(page)
                tables.append(pages)
            return tables
        finally:
            with suppress(CrescandoError):  # The lease ends it too.
                pinned.close(timeout_s=0)

    def left_s(self) -> float:
        """Return the time until the deadline, or raise if the query has been cancelled."""
        self.cancellation.check()
        return self.deadline.left_s()
