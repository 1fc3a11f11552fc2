"""Find the column and the value on which a change of types fails; storage reports only a key and a cause."""

from __future__ import annotations

from collections.abc import Mapping

import numpy as np

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.binder.bind import Binder
from crescando.client.bulk.pin import Pinned
from crescando.client.expressions.expression import Expr, col
from crescando.client.integrity.checks import ColumnRows
from crescando.engine.expressions.constants import Constants
from crescando.engine.expressions.evaluate import evaluate
from crescando.engine.expressions.frame import Frame
from crescando.engine.expressions.fused import Evaluator
from crescando.engine.expressions.python_values import python_value
from crescando.engine.expressions.values import Value, to_column
from crescando.engine.statement.functions import TEMPORAL, Cause
from crescando.engine.statement.row_errors import read_failed, sqlstate_of
from crescando.engine.statement.shape import Apply, ColumnRef, Term
from crescando.errors import ConversionError, ReadFailedError
from crescando.schema import DataType, TableSchema


def diagnosed(
    change: SchemaChange, pinned: Pinned, table: TableSchema, sources: Mapping[str, Expr]
) -> ReadFailedError | None:
    """Compute the new values of columns on the client, and return the error of the first that fails."""
    binder = Binder(table, {})
    terms = {name: term for name, x in sources.items() if isinstance(term := binder.projection(x), Apply)}
    constants = Constants([[tuple(slot.stored for slot in binder.slots)]])
    used = {each for term in terms.values() for each in _column_ids(term)}
    inputs = [each for each in table.columns if each.id in used] or [table.columns[0]]
    for page in change.pages(pinned, table.name, [col(each.name) for each in inputs]):
        rows = ColumnRows({x.id: values for x, values in zip(inputs, page, strict=True)}, len(page[0]))
        for name, term in terms.items():
            errors = _evaluated(term, rows, constants).error
            if errors is not None and errors.any():
                at = int((errors > 0).argmax())
                return _error(table.name, name, term, rows.row(at), constants, Cause(int(errors[at])))
    return None


def _error(
    table: str, column: str, term: Apply, row: ColumnRows, constants: Constants, cause: Cause
) -> ReadFailedError:
    """Return the error of the innermost operation that fails on a row."""
    arguments = [_evaluated(each, row, constants) for each in term.args]
    for argument, value in zip(term.args, arguments, strict=True):
        if isinstance(argument, Apply) and value.error is not None and value.error[0] == cause:
            return _error(table, column, argument, row, constants, cause)
    if term.op != "cast":
        return read_failed(cause.message, f" in the new value of column {column!r} of table {table!r}")
    source, sqlstate = arguments[0], sqlstate_of(cause.message)
    if source.type is DataType.STRING and term.type in TEMPORAL:
        sqlstate = "22007"
    operand = python_value(source.type, to_column(source).to_list()[0])
    return ConversionError(table, column, term.type.value, operand, sqlstate)


def _evaluated(term: Term, rows: ColumnRows, constants: Constants) -> Value:
    with np.errstate(all="ignore"):
        return evaluate(term, Frame(rows, constants, None, 0, Evaluator())).broadcast(rows.n_rows)


def _column_ids(term: Term) -> set[int]:
    if isinstance(term, Apply):
        return {each for argument in term.args for each in _column_ids(argument)}
    return {term.column} if isinstance(term, ColumnRef) else set()
