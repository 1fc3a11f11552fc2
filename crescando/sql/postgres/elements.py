"""Binds the columns and constraints that CREATE TABLE and ALTER TABLE share."""

from crescando.sql.postgres.defaults import default_of
from crescando.sql.postgres.deferral import deferring
from crescando.sql.postgres.deparse import recorded
from crescando.sql.postgres.families import datetimes
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.loose_constants import adapted
from crescando.sql.postgres.scope import Scope, position_of
from crescando.sql.postgres.sequences import missing_sequence
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.types import Type, type_of
from crescando.sql.postgres.values import assigned, resolved, scalar
from crescando.sql.printer import printed
from crescando.sql.tree import QUERIES, Node


def bind_element(node: Node, table: str, binder: StatementBinder) -> None:
    """Bind a column or a constraint in place. The binder's scope has the columns of `table`."""
    args = node.args
    if node.key == "add column":
        if "default" in args:
            bind_column_default(node, type_of(args["to"].value), table, binder)
        if "generated" in args:
            written, kind = args["generated"], type_of(args["to"].value)
            value = scalar(assigned(binder.expression(written), kind, node.name))
            args["generated"] = recorded(binder, written, stored(value.node), kind, node.name)
        for each in node.expressions:
            bind_element(each, table, binder)
    elif node.key == "check":
        binder.is_check = True
        args["this"] = recorded(binder, node.this, stored(binder.condition(node.this, "CHECK")))
        binder.is_check = False
    elif node.key == "foreign key" and node.table != table and binder.system:
        # In an embedded session, a key may precede its table, as in scripts for SQLite.
        binder.schema_of(node.table, position_of(args["table"]))


def bind_column_default(node: Node, kind: Type, table: str, binder: StatementBinder) -> None:
    """Bind the default of a column or of SET DEFAULT in place.

    In an embedded session, ``nextval`` of a missing sequence makes an integer column serial.
    """
    default = node.args.pop("default")
    name = missing_sequence(default, table, binder.names) if kind.is_integer and not binder.system else ""
    # PostgreSQL would share the sequence of a serial column in the same statement.
    serials = (each for each in binder.body.expressions if "identity" in each.args) if binder.body else ()
    if name and not any(name.endswith(f"_{each.name}_seq") for each in serials):
        node.args["sequence"] = name
    else:
        node.args["default"] = bound_default(default, kind, node.name, binder)


@deferring("default")
def bound_default(node: Node, kind: Type, column: str, binder: StatementBinder) -> Node:
    """Bind the default of a column, which can name no column."""
    if clock := datetimes.clock_default(node, kind):
        return recorded(binder, node, stored(clock), kind, column)
    scope, binder.scope = binder.scope, Scope()
    value = binder.expression(node)
    binder.scope = scope
    if (loose := adapted(value, kind)) is not value:  # PostgreSQL could not restore it as it is written.
        return stored(default_of(loose, kind, column))
    return recorded(binder, node, stored(default_of(value, kind, column)), kind, column)


def row_expression(node: Node) -> Node:
    """Return a bound expression on the columns of one row, whose table needs no name."""
    node = resolved(node.unnest())
    for each in node.walk():
        if each.key in QUERIES:
            raise unsupported("a subquery in the definition of a table or index")
        if each.key == "column":
            each.args["table"] = None
    return node


def stored(node: Node, template: str = "{}") -> Node:
    """Return a bound expression as the catalog stores it."""
    return Node("stored", -1, template.format(printed(row_expression(node))))
