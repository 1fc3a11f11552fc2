"""The definitions through which Spark reads views and queries.

The option ``query`` becomes a view that is not stored, so both are read in the same way. Spark cannot hold
an unsized ``numeric``, so means and sums of ``bigint`` get the types that they have in data frames.
"""

from typing import TYPE_CHECKING

from msgspec.structs import replace

from crescando.catalog.constraints import quoted
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.catalog.names import FRAME_TYPES
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import StatementError
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, TableSchema

if TYPE_CHECKING:
    from crescando.cluster.session.store import Session


def view_of_query(session: Session, query: str) -> TableSchema:
    """Return the entry of a view of a query, with a name that the session's catalog lacks."""
    # Most reads need no SQL planner.
    from crescando.cluster.session.inspection import define_view
    from crescando.query.postgres.quotes import requoted
    from crescando.sql.postgres.statements import Statement

    # This also reports errors at their positions in the query.
    described = session.describe(query := requoted(query))
    if described.parameters or (statement := Statement(query)).kind != "query" or statement.reader.locks:
        raise StatementError("the query must be one SELECT, without parameters or row locks")
    names = [each.name.lower() for each in described.columns]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise StatementError(
            f"the query has two columns named {repeated[0]!r}; give one of them an alias", sqlstate="42701"
        )
    name = "query"
    while name in session._dispatcher.catalog():
        name += "_"
    return define_view(session, f"CREATE VIEW {name} AS {query}")


def with_frame_types(schema: TableSchema) -> TableSchema:
    """Return a table or view with the types that its columns have in data frames."""
    if not (names := dict(schema.options).get(FRAME_TYPES)):
        return schema
    columns = (
        ColumnDef(column.name, DataType(name)) if name else column
        for column, name in zip(schema.columns, names.split(","), strict=True)
    )
    return replace(schema, columns=tuple(columns))


def with_sized_numerics(view: TableSchema, catalog: Catalog) -> TableSchema:
    """Return the view of a query with a decimal for each unsized numeric whose scale is bounded."""
    from crescando.query.bind.binder import bind
    from crescando.spark.scales import Scales
    from crescando.sql.parser import parse

    root = bind(parse(f"SELECT * FROM {quoted(view.name)}"), {**catalog, view.name: view})
    scales, columns = Scales(root), list(view.columns)
    for at, column in enumerate(columns):
        scale = scales.of_column(root, at) if column.type is VARDECIMAL else None
        if scale is not None and scale <= DIGITS_MAX:
            columns[at] = ColumnDef(column.name, DataType.decimal(PRECISION_MAX, scale))
    return replace(view, columns=tuple(columns))


def relation_of(view: TableSchema, read: TableSchema) -> str:
    """Return the item of FROM, in the store's grammar, that has a view's columns in the types of `read`."""
    if read.columns == view.columns:
        return quoted(view.name)
    outputs = (
        quoted(new.name)
        if new == old
        else f"CAST({quoted(new.name)} AS {new.type.value}) AS {quoted(new.name)}"
        for old, new in zip(view.columns, read.columns, strict=True)
    )
    return f"(SELECT {', '.join(outputs)} FROM {quoted(view.name)}) AS converted"
