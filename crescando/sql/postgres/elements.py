"""Binds the columns and constraints that CREATE TABLE and ALTER TABLE share."""

from __future__ import annotations

from crescando.sql.postgres.defaults import default_of
from crescando.sql.postgres.scope import Scope, position_of, stored_sql
from crescando.sql.postgres.types import Type, type_of
from crescando.sql.postgres.writes import Binder
from crescando.sql.tree import Node


def bind_element(node: Node, table: str, binder: Binder) -> None:
    """Bind a column or a constraint in place. The binder's scope has the columns of `table`."""
    args = node.args
    if node.key == "add column":
        if "default" in args:
            args["default"] = bound_default(args["default"], type_of(args["to"].value), node.name, binder)
        for each in node.expressions:
            bind_element(each, table, binder)
    elif node.key == "check":
        binder.is_check = True
        args["this"] = stored(binder.condition(node.this, "CHECK"))
        binder.is_check = False
    elif node.key == "foreign key" and node.table != table:  # The store would accept a missing table.
        binder.schema_of(node.table, position_of(args["table"]))


def bound_default(node: Node, kind: Type, column: str, binder: Binder) -> Node:
    """Bind the default of a column, which can name no column."""
    scope, binder.scope = binder.scope, Scope()
    value = binder.expression(node)
    binder.scope = scope
    return stored(default_of(value, kind, column))


def stored(node: Node, template: str = "{}") -> Node:
    """Return a bound expression as the catalog stores it."""
    return Node("stored", -1, template.format(stored_sql(node.unnest())))
