"""Reads the system relations of a server, which has their rows as Python values."""

from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from crescando.compute.statement.shape import Column
from crescando.expressions.expression import Call, ColumnName, Expr, Literal, conjuncts
from crescando.expressions.values.columns import column_from_list, take
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.routines import SystemSession


def session_columns(
    session: SystemSession, schema: TableSchema, names: Sequence[str], where: Expr | None
) -> list[Column]:
    """Return columns of a server's relation, with at least the rows that satisfy `where`."""
    columns = session.columns(schema, names, {} if where is None else dict(_equalities(where)))
    return [_column(values, schema.column(name)) for name, values in zip(names, columns, strict=True)]


def _equalities(where: Expr) -> Iterator[tuple[str, int | str]]:
    for each in conjuncts(where):
        match each:
            case Call(op="=", args=(ColumnName(name=name), Literal(value=int() | str() as value))):
                yield name, value


def _column(values: list[Any], definition: ColumnDef) -> Column:
    if not (values and definition.type.descriptor.element):
        return column_from_list(values, definition)
    # Arrays are expensive to convert, and few of a catalog's differ.
    codes: dict[tuple[Any, ...] | None, int] = {}
    rows = [codes.setdefault(x if x is None else tuple(x), len(codes)) for x in values]
    distinct = column_from_list([x if x is None else list(x) for x in codes], definition)
    return take(distinct, np.array(rows, np.int64))
