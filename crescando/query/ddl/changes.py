"""The lookups and the changes of a schema that DDL statements share."""

from collections.abc import Callable, Collection, Sequence
from itertools import count
from typing import Any

from msgspec.structs import replace

from crescando.catalog.constraints import Constraint, ForeignKey, Identity, Unique
from crescando.catalog.remarks import with_comments_moved
from crescando.client.alteration import definitions
from crescando.client.alteration.changes import alter_table
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import NotSupportedError, RefusedError, SpecError, UnknownTableError
from crescando.query.execute.running import StatementRun
from crescando.schema import DIGITS_MAX, ColumnDef, DataType, TableSchema
from crescando.sql.tree import Node


def change_table(run: StatementRun, table: str, change: Callable[[TableSchema], TableSchema]) -> None:
    """Change a table in one step; see `alter_table`."""
    run.check()
    alter_table(run.dispatcher, table, change, run.left_s)


def table_or_view(name: str, catalog: Catalog) -> TableSchema:
    """Return the entry with a stored name, or raise `UnknownTableError`."""
    if name not in catalog:
        raise UnknownTableError(name, tuple(catalog))
    return catalog[name]


def base_table(name: str, catalog: Catalog) -> TableSchema:
    """Like `table_or_view`, but refuse a view."""
    schema = table_or_view(name, catalog)
    if schema.view:
        raise RefusedError(
            f"{schema.name!r} is a view, not a table; use CREATE OR REPLACE VIEW or DROP VIEW",
            sqlstate="42809",
        )
    return schema


def column_names(schema: TableSchema, names: Sequence[Node]) -> tuple[str, ...]:
    """Return the names of columns, or raise `UnknownColumnError`."""
    return tuple(schema.column(each.name).name for each in names)


def with_column_changed(schema: TableSchema, name: str, **fields: Any) -> TableSchema:
    """Replace fields of one column."""
    old = schema.column(name)
    new = replace(old, **fields)
    if new.nullable and (new.name in schema.declared_key or new.identity):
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


def with_identity(schema: TableSchema, name: str, identity: Identity) -> TableSchema:
    """Make a column an identity column, in place of its default."""
    return with_column_changed(schema, name, identity=identity, default="", nullable=False)


def with_constraint(schema: TableSchema, constraint: Constraint) -> TableSchema:
    """Append a constraint."""
    return replace(schema, constraints=(*schema.constraints, constraint))


def with_constraint_changed(
    schema: TableSchema, old: str, *, prefers_index: bool = False, **fields: Any
) -> TableSchema:
    """Replace fields of the constraint or index named `old`."""
    schema = with_comments_moved(schema, old, fields.get("name", old))
    if old == schema.key_name and list(fields) == ["name"]:
        return replace(schema, primary_key_name=fields["name"])
    declared = (*schema.constraints, *schema.indexes)
    target = next((x for x in (declared[::-1] if prefers_index else declared) if x.name == old), None)
    if (
        target is None
        or not all(hasattr(target, field) for field in fields)
        or (isinstance(target, Unique) and "is_deferred" in fields)
    ):
        raise RefusedError(
            f"the clause does not apply to constraint {old!r} of table {schema.name!r}", sqlstate="42809"
        )
    return replace(
        schema,
        constraints=tuple(replace(x, **fields) if x is target else x for x in schema.constraints),
        indexes=tuple(replace(x, **fields) if x is target else x for x in schema.indexes),
    )


def without_constraint(schema: TableSchema, name: str, *, prefers_index: bool = False) -> TableSchema:
    """Remove a constraint or an index, which may have the name of a check or a foreign key."""
    indexes = tuple(each for each in schema.indexes if each.name != name)
    is_index = indexes != schema.indexes and (prefers_index or schema.constraint_names.count(name) == 1)
    return replace(schema, indexes=indexes) if is_index else definitions.without_constraint(schema, name)


def adopted_index(schema: TableSchema, node: Node) -> tuple[TableSchema, Unique]:
    """Return a table without the index that USING INDEX names, and the constraint that replaces it."""
    if schema.id < 0:
        raise NotSupportedError("USING INDEX is not supported in CREATE TABLE; list the columns")
    name = node.text("index")
    subject = f"index {name!r} of table {schema.name!r}"
    if name not in schema.constraint_names:
        raise RefusedError(f"{subject} does not exist", sqlstate="42704")
    index = next((x for x in schema.enforced if isinstance(x, Unique) and x.name == name), None)
    if name == schema.key_name or (index and not index.is_index):
        raise RefusedError(f"{subject} already belongs to a constraint", sqlstate="55000")
    if index is None or not index.is_on_columns:
        raise RefusedError(f"{subject} must be unique, and have no expression or predicate", sqlstate="42809")
    fields = {"name": node.args["name"] or name, "is_index": False, "elements": (), "classes": ()}
    return without_constraint(schema, name), replace(index, **fields, **node.value)


def without_expression(schema: TableSchema, column: ColumnDef, *, may_be_missing: bool) -> TableSchema:
    """Make a generated column an ordinary one, which keeps its values."""
    if not (column.generated or may_be_missing):
        raise RefusedError(f"column {column.name!r} of table {schema.name!r} is not a generated column")
    return with_column_changed(schema, column.name, generated="")


def index_name(schema: TableSchema, columns: Sequence[str]) -> str:
    """Choose the name of an index, as PostgreSQL does."""
    stem = "_".join((schema.local_name, *columns, "idx"))
    return next(name for n in count() if (name := f"{stem}{n or ''}") not in schema.constraint_names)


def with_referenced_widths(schema: TableSchema, catalog: Catalog, known: Collection[str] = ()) -> TableSchema:
    """Store each column of a foreign key, other than the `known` keys, as narrow or wide as its target.

    Keys match by their stored values, but PostgreSQL accepts a foreign key between any two precisions.
    """
    for key in schema.enforced:
        if not isinstance(key, ForeignKey) or key.name in known:
            continue
        if parent := schema if key.table == schema.name else catalog.get(key.table):
            targets = {x.name: x.type for x in parent.columns}
            for name, other in zip(key.columns, key.references or parent.declared_key, strict=False):
                own = schema.column(name).type
                narrow, wide = sorted((own, targets.get(other, own)), key=lambda kind: kind.precision)
                if narrow.is_exact and wide.precision > DIGITS_MAX and narrow.scale == wide.scale:
                    kind = DataType.decimal(DIGITS_MAX, own.scale) if own is wide else wide
                    schema = with_column_changed(schema, name, type=kind)
    return schema
