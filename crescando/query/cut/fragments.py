"""A fragment is a part of a query that storage runs as one read or one shared join."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass

from crescando.client.data.answer import Answer
from crescando.client.data.column_rows import ColumnRows
from crescando.compute.expressions.values import to_column
from crescando.compute.statement.shape import Apply, Column, ColumnRef
from crescando.errors import StatementError
from crescando.query.execute.joins.binding import ASSUMED_ROWS, JoinTemplate
from crescando.query.execute.joins.columns import tables_of
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.joins.query import JoinQuery
from crescando.query.execute.joins.statistics import JoinStatistics
from crescando.query.execute.merging import Select
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.execute.select import TableQuery
from crescando.query.logical import plan
from crescando.query.logical.obstacles import obstacle_to_read, obstacle_to_storage
from crescando.query.rewrite.first_rows import RowsWanted
from crescando.query.rewrite.readers import merged
from crescando.query.typer import TypedColumn, Typing
from crescando.schema import DataType, TableSchema

Read = TableQuery | JoinTemplate


@dataclass(frozen=True, eq=False)
class Fragment:
    """A query with its read, and the columns that the remainder expects of it."""

    query: plan.Query
    read: Read
    columns: Sequence[TypedColumn]
    wanted: RowsWanted | None
    reduces: bool
    """Whether its read is better than copies of its tables, which a session can keep."""
    reason: str
    """Why storage does not run the query that reads it."""

    @property
    def schemas(self) -> list[TableSchema]:
        """The tables that it reads."""
        return [self.read.schema] if isinstance(self.read, TableQuery) else list(self.read.schemas.values())

    @property
    def is_grouped(self) -> bool:
        """Whether it combines the rows of its tables."""
        return self.query.pipeline.combines_rows

    def conformed(self, answer: Answer) -> Answer:
        """Return its result with the expected types, or raise `UnshareableError`."""
        pairs = zip(answer._columns, self.columns, strict=True)
        if all(column.type is expected.type for column, expected in pairs):
            return answer
        pairs = zip(answer._columns, self.columns, strict=True)
        return Answer.of(answer.position, answer.names, [_with_type(x, each.type) for x, each in pairs])


def _with_type(column: Column, kind: DataType) -> Column:
    """Adjust the precision of decimals. A read treats literals as parameters, and so reserves more digits."""
    if column.type is kind:
        return column
    if not (column.type.precision and kind.precision and column.type.scale == kind.scale):
        raise UnshareableError
    value = ColumnRows([column], len(column)).evaluated(Apply("cast", (ColumnRef(0, column.type),), kind))
    if value.error is not None and value.error.any():
        raise UnshareableError
    return to_column(value)


def read_of(
    context: PlanContext,
    query: plan.Query,
    typing: Typing,
    wanted: RowsWanted | None = None,
    *,
    may_join: bool = True,
) -> tuple[Read, Select]:
    """Return the read of a query with its clauses, or raise one of the errors of `JoinQuery`."""
    if reason := obstacle_to_storage(query):
        raise UnshareableError(reason)
    written = query
    while one := merged(query, typing):  # A split adds a reader, and a read repeats a shared query.
        query = one
    if wanted and may_join and not (query.pipeline.combines_rows or query.pipeline.limit):
        with suppress(UnshareableError, StatementError):  # All rows are correct too.
            return _joined(context, JoinQuery(written, typing, wanted), typing)
    if reason := obstacle_to_read(query):
        if not may_join:
            raise UnshareableError(reason)
        return _joined(context, JoinQuery(query, typing), typing)
    select = Select(query)
    if not select.has_tables:
        raise UnshareableError
    single = TableQuery(context, select, is_lazy=True)
    single.bind(ParamValues(typing.values))
    return single, select


def _joined(context: PlanContext, query: JoinQuery, typing: Typing) -> tuple[Read, Select]:
    template = JoinTemplate(query)
    # With the real sizes, the first execution finds it bound.
    sizes = {
        each: JoinStatistics.of(context.dispatcher).local_size(each) or ASSUMED_ROWS
        for each in template.schemas
    }
    bound, _, _ = template.bind(ParamValues(typing.values), sizes)
    bound.validate()
    return template, template.query


def reduces(read: Read, clauses: Select) -> bool:
    """See `Fragment.reduces`."""
    if clauses.is_grouped or clauses.is_distinct or clauses.has_limit:
        return True
    if isinstance(read, JoinTemplate):
        has_filter = any(len(tables_of(each)) == 1 for each in read.query.conditions)
        return has_filter or bool(read.query.wanted) or not read.may_multiply_rows()
    return clauses.where is not None or any(term.children() for _, term in clauses.items)
