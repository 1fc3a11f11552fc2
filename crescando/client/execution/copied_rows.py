"""What COPY needs beyond the table API: the values of default markers, and supplied identity values."""

from crescando.client.data.answer import Answer
from crescando.client.execution.defaults import default_column, needs_sequence, sequence_defaults
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.handles import WriteHandle
from crescando.client.execution.inserts import submit_rows
from crescando.client.futures.waiting import wait
from crescando.compute.statement.shape import Kind
from crescando.schema import ColumnDef
from crescando.types import Position


def default_values(dispatcher: Dispatcher, column: ColumnDef, n_rows: int) -> Answer:
    """Return the values that an insert would give some rows that omit a column without an identity."""
    if needs_sequence(column):
        backend = dispatcher.backend
        steps = sequence_defaults(backend, {column: n_rows}, dispatcher.home.current_values)
        values = wait(steps, dispatcher.timeout_s, what="nextval()", flush=backend.flush)[column.name]
    else:
        values = default_column(column, n_rows)
    return Answer.of(Position(0), (column.name,), (values,))


def insert_copied(dispatcher: Dispatcher, table: str, rows: object) -> WriteHandle:
    """Insert rows with their values of identity columns, even if those are GENERATED ALWAYS."""
    return submit_rows(dispatcher, Kind.INSERT, table, rows, False, None, overrides_identity=True)
