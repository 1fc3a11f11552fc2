"""What the driver of a load with ``replace_where`` requests from storage before the commit."""

from msgspec.structs import replace

from crescando.client.bulk.replace_where import ReplaceWhere
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.compute.statement.ranges import ranges_of_table
from crescando.compute.statement.shape import Aggregate, Apply, Kind, Parameter, Shape, Term
from crescando.errors import LoadConflictError, QueryMemoryError, ReadFailedError
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType, TableSchema


class ReplaceConflictError(LoadConflictError):
    """The `LoadConflictError` of a load with ``replace_where``, to which no other rule applies."""

    def __str__(self) -> str:
        shown = ", ".join(map(repr, self.keys[:5])) or "reported by the first commit attempt"
        rows = "row has a key" if self.n_conflicts == 1 else "rows have keys"
        return (
            f"{self.n_conflicts} {rows} present in table {self.table!r} outside replace_where, or repeated "
            f"in the load (smallest: {shown}); nothing was changed: remove the duplicates, or extend the "
            "predicate to the stored rows"
        )


class FailedPredicateError(ReadFailedError):
    """The predicate fails on a stored row. Unlike other failed reads, this ends the load."""


def deletion_request(replace_where: ReplaceWhere, table: TableSchema) -> Request:
    """Return the delete of the replaced rows, for storage to prepare. The commit executes it."""
    deletion = replace_where.deletion
    return Request(deletion.shape, deletion.parameters, ranges_of_table(table), schema=table)


def within(request: Request, replace_where: ReplaceWhere | None) -> Request:
    """Restrict a read to the rows that match the predicate, if there is one."""
    if replace_where is None:
        return request
    deletion = replace_where.deletion
    assert deletion.shape.where is not None
    where = _renumbered(deletion.shape.where, len(request.parameters))
    if request.shape.where is not None:
        where = Apply("and", (request.shape.where, where), DataType.BOOL)
    parameters = (*request.parameters, *deletion.parameters)
    return replace(request, shape=replace(request.shape, where=where), parameters=parameters)


def _renumbered(term: Term, offset: int) -> Term:
    if isinstance(term, Apply):
        return replace(term, args=tuple(_renumbered(each, offset) for each in term.args))
    return replace(term, index=term.index + offset) if isinstance(term, Parameter) else term


def require_evaluable(dispatcher: Dispatcher, replace_where: ReplaceWhere, table: TableSchema) -> Steps[None]:
    """Raise `ReadFailedError` if the predicate fails on a row of the locked table, which would then stay."""
    deletion, pending = replace_where.deletion, Pending()
    count = Aggregate("count", None, "count")
    shape = Shape(Kind.READ, table.id, table.version, deletion.shape.where, aggregates=(count,))
    request = Request(shape, deletion.parameters, ranges_of_table(table), schema=table)
    dispatcher.backend.submit_batch((request,), (pending,))
    yield pending.outcome
    error = pending.exception()
    if isinstance(error, ReadFailedError) and not isinstance(error, QueryMemoryError):
        raise FailedPredicateError(
            f"replace_where of table {table.name!r} fails on a stored row: {error}; nothing was changed: "
            "correct the row, or exclude it with CASE",
            sqlstate=error.sqlstate,
            cause=error.cause,
        )
    pending.result()
