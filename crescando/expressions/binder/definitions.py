"""Translates the expressions in a table's definition to the store's grammar, as CREATE TABLE does."""

from collections.abc import Iterator
from contextlib import contextmanager

from crescando.errors import PostgresError
from crescando.expressions.binder.postgres import parse, table_error
from crescando.expressions.expression import Identifier, resolve
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres.elements import bound_default, stored
from crescando.sql.postgres.other_types import resolve_other_types
from crescando.sql.postgres.scope import columns_of
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.types import type_of
from crescando.sql.postgres.values import assigned, scalar
from crescando.sql.tree import Node


def stored_check(schema: TableSchema, sql: str) -> str:
    """Return the stored form of a check, or raise `StatementError`."""
    with _binding(schema, sql) as (binder, tree):
        binder.is_check = True
        return str(stored(binder.condition(tree, "CHECK")).value)


def stored_key(schema: TableSchema, sql: str) -> str:
    """Like `stored_check`, for an expression in the key of a unique index."""
    with _binding(schema, sql) as (binder, tree):
        return str(stored(scalar(binder.expression(tree)).node, "({})").value)


def stored_default(schema: TableSchema, column: ColumnDef, sql: str) -> str:
    """Like `stored_check`, for the default of a column."""
    with _binding(schema, sql) as (binder, tree):
        return str(bound_default(tree, type_of(column), column.name, binder).value)


def stored_formula(schema: TableSchema, column: ColumnDef, sql: str) -> str:
    """Like `stored_check`, for the expression of a generated column."""
    with _binding(schema, sql) as (binder, tree):
        value = scalar(assigned(binder.expression(tree), type_of(column), column.name))
        return str(stored(value.node).value)


@contextmanager
def _binding(schema: TableSchema, sql: str) -> Iterator[tuple[StatementBinder, Node]]:
    """Yield a binder whose scope has the columns of a table, and the tree of an expression on them."""
    try:
        reader, tree = parse(sql)
        words = {each.start: each.text for each in reader.tokens if each.kind == "word"}
        for name in (each.this for each in tree.walk() if each.key == "column"):
            if name.start in words:
                name.args["this"] = resolve(Identifier(words[name.start]), schema.column_names)
        binder = StatementBinder(sql, {}, (), 0)
        binder.collated, binder.inputs.is_stored = reader.collated, True
        resolve_other_types(reader, binder.names)
        binder.scope.add(schema.local_name, columns_of(schema.with_ids(0)))
        yield binder, tree
    except PostgresError as error:
        raise table_error(error, is_written=True) from None
