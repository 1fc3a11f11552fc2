"""Validates the definitions of generated columns, and computes them for existing rows."""

from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, columns_in
from crescando.client.execution.generated import formulas_of, generated_columns
from crescando.client.integrity.checks import canonical_expression
from crescando.compute.statement.shape import Column
from crescando.errors import ReadFailedError, SpecError, TypeMismatchError
from crescando.schema import ColumnDef, TableSchema


def with_stored_formulas(schema: TableSchema) -> TableSchema:
    """Return a table with its generation expressions in their stored form, or raise if one is invalid."""
    schema = replace(schema, columns=tuple(_stored(x, schema) if x.generated else x for x in schema.columns))
    generated = {each.column.name for each in formulas_of(schema)}
    for key in schema.enforced:
        if (
            isinstance(key, ForeignKey)
            and (names := sorted(generated.intersection(key.columns)))
            and (key.on_update not in ("no action", "restrict") or key.on_delete.startswith("set"))
        ):
            raise SpecError(
                f"the action of a foreign key cannot change generated column {names[0]!r}; use NO ACTION",
                sqlstate="42601",
            )
    return schema


def with_generated_page(schema: TableSchema, page: list[Column]) -> list[Column]:
    """Return a page of a locked table with its generated columns computed."""
    columns = dict(zip(schema.column_names, page, strict=True))
    try:
        return list((columns | generated_columns(formulas_of(schema), columns, len(page[0]))).values())
    except TypeMismatchError as error:  # Callers would retry it with a newer catalog, which cannot help.
        raise ReadFailedError(str(error), sqlstate=error.sqlstate) from None


def _stored(column: ColumnDef, schema: TableSchema) -> ColumnDef:
    subject = f"generated column {column.name!r}"
    if column.default or column.identity:
        raise SpecError(f"{subject} cannot have a default or an identity; remove it", sqlstate="42601")
    sql = canonical_expression(column.generated, schema, subject, "42P17")
    for name in columns_in(sql):
        if schema.column(name).generated:
            raise SpecError(
                f"{subject} cannot use generated column {name!r}; repeat its expression", sqlstate="42P17"
            )
    return replace(column, generated=sql)
