"""Find the column and the value on which a change of types fails; storage reports only a key and a cause."""

from collections.abc import Mapping

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.bulk.pin import Pinned
from crescando.client.data.column_rows import ColumnRows
from crescando.compute.expressions.python_values import python_value
from crescando.compute.expressions.values import to_column
from crescando.compute.functions import OVERLOADS
from crescando.compute.statement.functions import TEMPORAL, Cause
from crescando.compute.statement.row_errors import read_failed, sqlstate_of
from crescando.compute.statement.shape import Apply
from crescando.engine.validate import columns_of
from crescando.errors import ConversionError, ReadFailedError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.expression import Expr, col
from crescando.schema import DataType, TableSchema


def diagnosed(
    change: SchemaChange, pinned: Pinned, table: TableSchema, sources: Mapping[str, Expr]
) -> ReadFailedError | None:
    """Compute the new values of columns on the client, and return the error of the first that fails."""
    binder = Binder(table, {})
    terms = {name: term for name, x in sources.items() if isinstance(term := binder.projection(x), Apply)}
    constants = tuple(slot.stored for slot in binder.slots)
    used = {each for term in terms.values() for each in columns_of(term)}
    inputs = [each for each in table.columns if each.id in used] or [table.columns[0]]
    for page in change.pages(pinned, table.name, [col(each.name) for each in inputs]):
        rows = ColumnRows({x.id: values for x, values in zip(inputs, page, strict=True)}, len(page[0]))
        for name, term in terms.items():
            errors = rows.evaluated(term, constants).error
            if errors is not None and errors.any():
                at = int((errors > 0).argmax())
                row = ColumnRows({key: each.slice(at, at + 1) for key, each in rows.columns.items()}, 1)
                return _error(table.name, name, term, row, constants, Cause(int(errors[at])))
    return None


def _error(
    table: str, column: str, term: Apply, row: ColumnRows, constants: tuple[object, ...], cause: Cause
) -> ReadFailedError:
    """Return the error of the innermost operation that fails on a row."""
    arguments = [row.evaluated(each, constants) for each in term.args]
    for argument, value in zip(term.args, arguments, strict=True):
        if isinstance(argument, Apply) and value.error is not None and value.error[0] == cause:
            return _error(table, column, argument, row, constants, cause)
    is_cast = term.op == "cast" or any(x.operator == term.op for _, x in OVERLOADS["cast"])
    if not is_cast or term.type is DataType.STRING:
        return read_failed(cause.message, f" in the new value of column {column!r} of table {table!r}")
    source, sqlstate = arguments[0], sqlstate_of(cause.message)
    if source.type is DataType.STRING and term.type in TEMPORAL:
        sqlstate = "22007"
    operand = python_value(source.type, to_column(source).to_list()[0])
    return ConversionError(table, column, term.type.value, operand, sqlstate)
