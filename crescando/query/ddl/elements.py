"""Adds the columns and constraints of a statement to a schema."""

from __future__ import annotations

from collections.abc import Iterable

from msgspec.structs import replace

from crescando.client.execution.dispatcher import Catalog
from crescando.client.integrity.checks import canonical_check
from crescando.constraints import Check, ForeignKey, Identity, Index, Unique, quoted
from crescando.errors import SpecError, StatementError
from crescando.query.ddl import changes
from crescando.query.ddl.changes import column_names, is_among, name_of, resolved
from crescando.query.ddl.expressions import default_of, with_names_quoted
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.tree import Node


def with_column(schema: TableSchema, node: Node, typed: ColumnDef) -> TableSchema:
    """Append a column, which is like `typed`. An unquoted name that differs only in case is a duplicate."""
    args, name = node.args, resolved(node.this, schema.column_names)
    fields = default_of(args["default"].value, typed) if "default" in args else {}
    identity = args["identity"].value if "identity" in args else fields.get("identity")
    column = replace(typed, name=name, nullable=not args.get("is_required"), **fields)
    schema = replace(schema, columns=(*schema.columns, column))
    return changes.with_identity(schema, name, identity) if identity else schema


def with_constraints(schema: TableSchema, nodes: Iterable[Node], catalog: Catalog) -> TableSchema:
    """Add constraints in order. The catalog supplies the tables that foreign keys reference."""
    for node in nodes:
        name, columns = node.args["name"], column_names(schema, node.columns)
        match node.key:
            case "primary key":
                schema = _with_primary_key(schema, columns, name)
                if node.args.get("is_generated"):
                    schema = changes.with_identity(schema, columns[0], Identity())
            case "unique":
                schema = changes.with_constraint(schema, Unique(columns, name, **node.value))
            case "check":
                schema = _with_check(schema, Check(node.this.value, name, **node.value))
            case "foreign key":
                key = ForeignKey(columns, *_target(schema, node, catalog), name=name, **node.value)
                schema = changes.with_constraint(schema, key)
            case "index":
                index = Index(name or changes.index_name(schema, columns), tuple(map(quoted, columns)))
                schema = replace(schema, indexes=(*schema.indexes, index))
    return schema


def _with_primary_key(schema: TableSchema, key: tuple[str, ...], name: str) -> TableSchema:
    """The first column of the key becomes the partition key of a table that has none."""
    if schema.primary_key:
        raise SpecError(
            f"table {schema.name!r} already has a primary key; write PRIMARY KEY (a, b) for several columns"
        )
    for each in key:
        schema = changes.with_column_changed(schema, each, nullable=False)
    name = "" if name == f"{schema.name}_pkey" and schema.id < 0 else name
    return replace(
        schema, primary_key=key, primary_key_name=name, partition_key=schema.partition_key or key[0]
    )


def _with_check(schema: TableSchema, check: Check) -> TableSchema:
    # The names are quoted at once, since a later action of the statement may rename or drop a column.
    try:
        sql = canonical_check(check.expression, schema)
    except (SpecError, StatementError):
        if check.is_enforced:
            raise
        sql = with_names_quoted(check.expression, schema)
    return changes.with_constraint(schema, replace(check, expression=sql))


def _target(schema: TableSchema, key: Node, catalog: Catalog) -> tuple[str, tuple[str, ...]]:
    """Return what a foreign key references. Only a new table may name one that does not exist yet."""
    tables, table = {**catalog, schema.name: schema}, key.args["table"]
    if is_among(table, tables) or (key.value.get("is_enforced", True) and schema.id >= 0):
        target = changes.base_table(name_of(table), tables)
        return target.name, column_names(target, key.expressions)
    return table.name, tuple(each.name for each in key.expressions)
