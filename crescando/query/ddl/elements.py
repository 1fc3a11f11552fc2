"""Adds the columns and constraints of a statement to a schema."""

from collections.abc import Iterable

from msgspec.structs import replace

from crescando.catalog.constraints import Check, ForeignKey, Identity, Unique
from crescando.catalog.sequences import SERIALS, find_sequence, nextval_sql
from crescando.client.execution.dispatcher import Catalog
from crescando.client.integrity.checks import canonical_check
from crescando.errors import SpecError, StatementError
from crescando.query.ddl import changes
from crescando.query.ddl.changes import column_names
from crescando.query.ddl.defaults import with_default
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.tree import Node


def with_column(schema: TableSchema, node: Node, typed: ColumnDef, catalog: Catalog) -> TableSchema:
    """Append a column, which is like `typed`."""
    args, name = node.args, node.name
    if "generated" in args:
        typed = replace(typed, generated=args["generated"].value)
    column = replace(typed, name=name, nullable=not args.get("is_required"))
    schema = replace(schema, columns=(*schema.columns, column))
    if name in schema.column_names[:-1]:
        return schema  # Its validation reports the duplicate.
    if "identity" in args:
        return with_new_identity(schema, name, args["identity"], catalog)
    if "sequence" in args:
        return with_sequence(schema, name, node.text("sequence"), catalog)
    return with_default(schema, name, node) if "default" in args else schema


def with_sequence(schema: TableSchema, column: str, local: str, catalog: Catalog) -> TableSchema:
    """Make a column serial with a sequence of this name, or share the sequence if it exists by now."""
    name = schema.namespace.prefix + local
    if find_sequence({**catalog, schema.name: schema}, name):
        return changes.with_column_changed(schema, column, identity=None, default=nextval_sql(name))
    declared = SERIALS.get(schema.column(column).type, "")
    schema = changes.with_column_changed(schema, column, declared=declared)
    return with_new_identity(schema, column, Node("identity", -1, Identity(), sequence=local), catalog)


def with_new_identity(schema: TableSchema, column: str, node: Node, catalog: Catalog) -> TableSchema:
    """Make a column an identity column, with the SEQUENCE NAME of its options."""
    local, tables = node.text("sequence"), {**catalog, schema.name: schema}
    if local and ((name := schema.namespace.prefix + local) in tables or find_sequence(tables, name)):
        raise StatementError(f'relation "{local}" already exists', sqlstate="42P07")
    return changes.with_identity(
        changes.with_column_changed(schema, column, sequence=local), column, node.value
    )


def with_constraints(schema: TableSchema, nodes: Iterable[Node], catalog: Catalog) -> TableSchema:
    """Add constraints in order. The catalog supplies the tables that foreign keys reference."""
    for node in nodes:
        name, columns = node.args["name"], column_names(schema, node.columns)
        match node.key:
            case "primary key" | "unique" if "index" in node.args:
                schema, unique = changes.adopted_index(schema, node)
                if node.key == "unique":
                    schema = changes.with_constraint(schema, unique)
                else:
                    schema = _with_primary_key(schema, unique.columns, unique.name)
            case "primary key":
                schema = _with_primary_key(schema, columns, name)
                if node.args.get("is_generated"):
                    schema = changes.with_identity(schema, columns[0], Identity())
            case "unique":
                unique = Unique(columns, name, included=column_names(schema, node.expressions), **node.value)
                schema = changes.with_constraint(schema, unique)
            case "check":
                schema = _with_check(schema, Check(node.this.value, name, **node.value))
            case "foreign key":
                key = ForeignKey(columns, *_target(schema, node, catalog), name=name, **node.value)
                cleared = column_names(schema, node.args.get("cleared", ()))
                schema = changes.with_constraint(schema, replace(key, cleared=cleared))
    return schema


def _with_primary_key(schema: TableSchema, key: tuple[str, ...], name: str) -> TableSchema:
    """The first column of the key becomes the partition key of a table that has none."""
    if schema.declared_key:
        raise SpecError(
            f"table {schema.name!r} already has a primary key; write PRIMARY KEY (a, b) for several columns"
        )
    for each in key:
        schema = changes.with_column_changed(schema, each, nullable=False)
    name = "" if name == f"{schema.local_name}_pkey" and schema.id < 0 else name
    return replace(schema, primary_key_name=name, partition_key=schema.partition_key or key[0]).keyed_by(key)


def _with_check(schema: TableSchema, check: Check) -> TableSchema:
    try:
        sql = canonical_check(check.expression, schema)
    except SpecError, StatementError:
        if check.is_enforced:
            raise
        sql = check.expression  # It is only recorded.
    return changes.with_constraint(schema, replace(check, expression=sql))


def _target(schema: TableSchema, key: Node, catalog: Catalog) -> tuple[str, tuple[str, ...]]:
    """Return what a foreign key references. Only a new table may name one that does not exist yet."""
    tables, table = {**catalog, schema.name: schema}, key.args["table"]
    if table.name in tables or (key.value.get("is_enforced", True) and schema.id >= 0):
        target = changes.base_table(table.name, tables)
        return target.name, column_names(target, key.expressions)
    return table.name, tuple(each.name for each in key.expressions)
