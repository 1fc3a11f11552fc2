"""The effect of each DDL clause on a schema. CREATE TABLE applies its clauses to a table without columns."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import count
from typing import Any

from msgspec.structs import replace

from crescando.client.alteration import definitions
from crescando.client.execution.dispatcher import Catalog
from crescando.client.expressions.expression import ColumnName, resolve
from crescando.constraints import Constraint, ForeignKey, Identity, Unique
from crescando.errors import RefusedError, SpecError
from crescando.query.translate import find_table
from crescando.schema import ColumnDef, TableSchema

Change = Callable[[TableSchema, Catalog], TableSchema]
"""Returns the changed schema, or raises. The catalog supplies the tables that foreign keys reference."""


def applied(changes: Iterable[Change], schema: TableSchema, catalog: Catalog) -> TableSchema:
    """Apply changes in order."""
    for change in changes:
        schema = change(schema, catalog)
    return schema


def base_table(name: ColumnName, catalog: Catalog) -> TableSchema:
    """Like `find_table`, but refuse a view."""
    schema = find_table(name, catalog)
    if schema.view:
        raise RefusedError(
            f"{schema.name!r} is a view, not a table; use CREATE OR REPLACE VIEW or DROP VIEW",
            sqlstate="42809",
        )
    return schema


def find_column(schema: TableSchema, name: ColumnName) -> ColumnDef:
    """Return a column, or raise `UnknownColumnError`."""
    return schema.column(resolve(name, schema.column_names))


def column_names(schema: TableSchema, names: Sequence[ColumnName]) -> tuple[str, ...]:
    """Return the exact names of columns."""
    return tuple(find_column(schema, each).name for each in names)


def with_column_changed(schema: TableSchema, name: ColumnName, **fields: Any) -> TableSchema:
    """Replace fields of one column."""
    old = find_column(schema, name)
    new = replace(old, **fields)
    if new.nullable and (new.name in schema.key_columns or new.identity):
        role = "an identity column" if new.identity else "part of a key"
        raise RefusedError(
            f"column {new.name!r} of table {schema.name!r} is {role} and must be NOT NULL",
            sqlstate="42601" if new.identity else "42P16",
        )
    if new.identity and not new.type.is_integer:
        raise SpecError(
            f"identity column {new.name!r} must have an integer type, not {new.type.value}", sqlstate="22023"
        )
    return replace(schema, columns=tuple(new if each is old else each for each in schema.columns))


def with_identity(schema: TableSchema, name: ColumnName, identity: Identity) -> TableSchema:
    """Make a column an identity column, in place of its default."""
    return with_column_changed(schema, name, identity=identity, default="", nullable=False)


def with_primary_key(schema: TableSchema, columns: Sequence[ColumnName], name: str) -> TableSchema:
    """Add the primary key. Its first column becomes the partition key of a table that has none."""
    if schema.primary_key:
        raise SpecError(
            f"table {schema.name!r} already has a primary key; write PRIMARY KEY (a, b) for several columns"
        )
    for each in columns:
        schema = with_column_changed(schema, each, nullable=False)
    key = column_names(schema, columns)
    name = "" if name == f"{schema.name}_pkey" and schema.id < 0 else name
    return replace(
        schema, primary_key=key, primary_key_name=name, partition_key=schema.partition_key or key[0]
    )


def with_constraint(schema: TableSchema, constraint: Constraint) -> TableSchema:
    """Append a constraint."""
    return replace(schema, constraints=(*schema.constraints, constraint))


def with_unique(schema: TableSchema, columns: Sequence[ColumnName], unique: Unique) -> TableSchema:
    """Add a unique constraint on `columns`."""
    return with_constraint(schema, replace(unique, columns=column_names(schema, columns)))


def with_foreign_key(
    schema: TableSchema,
    catalog: Catalog,
    columns: Sequence[ColumnName],
    table: ColumnName,
    references: Sequence[ColumnName],
    key: ForeignKey,
) -> TableSchema:
    """Add a foreign key. Only a new table may reference one that does not exist yet."""
    tables = {**catalog, schema.name: schema}
    if resolve(table, tuple(tables)) in tables or (key.is_enforced and schema.id >= 0):
        target = base_table(table, tables)
        key = replace(key, table=target.name, references=column_names(target, references))
    else:
        key = replace(key, table=table.name, references=tuple(each.name for each in references))
    return with_constraint(schema, replace(key, columns=column_names(schema, columns)))


def constraint_name(schema: TableSchema, name: ColumnName) -> str:
    """Return the exact name of a constraint or index, or raise `RefusedError`."""
    found = resolve(name, schema.constraint_names)
    if found not in schema.constraint_names:
        known = ", ".join(map(repr, schema.constraint_names)) or "none"
        raise RefusedError(
            f"table {schema.name!r} has no constraint named {found!r}; it has {known:.500}", sqlstate="42704"
        )
    return found


def with_constraint_changed(schema: TableSchema, old: str, **fields: Any) -> TableSchema:
    """Replace fields of the constraint or index named `old`."""
    if old == schema.key_name and list(fields) == ["name"]:
        return replace(schema, primary_key_name=fields["name"])
    target = next((x for x in (*schema.constraints, *schema.indexes) if x.name == old), None)
    if target is None or not all(hasattr(target, field) for field in fields):
        raise RefusedError(f"the clause does not apply to constraint {old!r} of table {schema.name!r}")
    return replace(
        schema,
        constraints=tuple(replace(x, **fields) if x is target else x for x in schema.constraints),
        indexes=tuple(replace(x, **fields) if x is target else x for x in schema.indexes),
    )


def without_constraint(schema: TableSchema, name: str) -> TableSchema:
    """Remove a constraint or an index."""
    indexes = tuple(each for each in schema.indexes if each.name != name)
    is_index = indexes != schema.indexes
    return replace(schema, indexes=indexes) if is_index else definitions.without_constraint(schema, name)


def index_name(schema: TableSchema, columns: Sequence[str]) -> str:
    """Choose the name of an index, as PostgreSQL does."""
    stem = "_".join((schema.name, *columns, "idx"))
    return next(name for n in count() if (name := f"{stem}{n or ''}") not in schema.constraint_names)
