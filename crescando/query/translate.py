"""Extends the expression `Translator` for SQL planners: resolves table and column names in the catalog."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import cached_property
from typing import cast

from crescando.catalog.names import DATABASE, PUBLIC, SCHEMA, Namespace
from crescando.catalog.namespaces import namespaces_of
from crescando.client.execution.dispatcher import Catalog
from crescando.client.expressions.expression import (
    ColumnName,
    Expr,
    Literal,
    call,
    resolve,
)
from crescando.client.expressions.translate import (
    Translator,
    check_args,
    name_of,
)
from crescando.errors import NotSupportedError, UnknownTableError
from crescando.query.expansion import visible_names
from crescando.query.logical.plan import Field
from crescando.query.logical.scope import Names, NameScope, find_field
from crescando.schema import TableSchema
from crescando.sql import information_schema
from crescando.sql.aggregates import AGGREGATES
from crescando.sql.parser import SCHEMAS
from crescando.sql.tree import COMPARISONS, Node, Parsed

__all__ = ["AGGREGATES", "COMPARISONS", "StatementTranslator", "TableScope", "check_args", "name_of"]

NAME_MAX = 200
"""Characters of an output name that is taken from the statement's source."""

UNKNOWN_SCHEMA = "3F000"

_NAMESPACE = {"current_schema": SCHEMA, "current_database": DATABASE}


def output_name(item: Node) -> str:
    """Return the name of a select item: its alias, its column's name, or else its source."""
    if item.key in ("alias", "column"):
        return item.alias or item.name
    return re.sub(r"\s*\n\s*|\0", " ", (item.source or "?column?")[:NAME_MAX])


def find_table(name: ColumnName, catalog: Catalog) -> TableSchema:
    """Return the schema of a table, or raise `UnknownTableError`."""
    schema = catalog.get(name.name) or catalog.get(resolve(name, tuple(catalog)))
    if schema is None:
        raise UnknownTableError(name.name, tuple(catalog))
    return schema


def named_schema(parsed: Parsed, identifier: Node, catalog: Catalog) -> Namespace:
    """Return the schema of the default database that a qualifier names."""
    if identifier.name.lower() in SCHEMAS:
        return PUBLIC
    known = tuple(each.schema for each in namespaces_of(catalog) if not each.is_temporary)
    if (name := resolve(name_of(parsed, identifier), known)) not in known:
        problem = f"the schema name {name!r:.200} is unknown; use CREATE SCHEMA first"
        raise NotSupportedError(problem, parsed.text, identifier.start, UNKNOWN_SCHEMA)
    return Namespace(DATABASE, name)


def named_table(parsed: Parsed, table: Node, catalog: Catalog) -> TableSchema:
    """Return the table or view that a table node names, which may be one of ``information_schema``."""
    name, namespace = name_of(parsed, table.this), table.db.lower()
    if namespace in ("", *SCHEMAS):
        return find_table(name, catalog)
    if namespace != information_schema.NAME:
        prefix = named_schema(parsed, table.args["db"], catalog).prefix
        return find_table(type(name)(prefix + name.name), catalog)
    if (exact := resolve(name, tuple(information_schema.TABLES))) not in information_schema.TABLES:
        known = ", ".join(information_schema.TABLES)
        raise parsed.unsupported(table, f"information_schema.{exact} is not supported; it has {known}")
    return information_schema.TABLES[exact]


def label_of(schema: TableSchema) -> str:
    """Return the name that qualifies the columns of a table without an alias."""
    return schema.name.partition(".")[2] if information_schema.is_system_table(schema) else schema.local_name


def is_constant_query(node: Node) -> bool:
    """Check for ``(SELECT literal)``, whose type adapts like that of the literal."""
    if node.key != "subquery" or node.this.key != "select":
        return False
    clauses = [name for each in (node, node.this) for name, value in each.args.items() if value]
    items = [each.unalias() for each in node.this.expressions]
    is_constant = len(items) == 1 and items[0].key in ("literal", "null") and type(items[0].value) is not bool
    return clauses == ["this", "expressions"] and is_constant


class StatementTranslator(Translator):
    """Translates the scalar expressions of a statement. Subclasses resolve columns."""

    _misplaced_aggregate = "the aggregate {0}() is not allowed here"

    def expression(self, node: Node) -> Expr:
        """Return a node as an expression, or raise `SqlError`."""
        if is_constant_query(node):
            return self.expression(node.this.expressions[0].unalias())
        if node.key == "function" and node.this in _NAMESPACE and not node.expressions:
            return Literal(_NAMESPACE[node.this])
        return super().expression(node)


class TableScope(StatementTranslator):
    """Translates expressions over the table of a write, or none, in which columns have their exact names.

    Attributes
    ----------
    label : str
        The name that qualifies the table's columns.
    """

    def __init__(self, parsed: Parsed, catalog: Catalog, table: Node | None) -> None:
        super().__init__(parsed)
        self.schema = TableSchema("", (), "")
        self.label = ""
        if table is not None:
            if table.key != "table" or table.this is None or table.this.key != "identifier":
                raise parsed.error(table, "expected a table name")
            check_args(parsed, table, "this", "db", "alias")
            if table.args.get("alias"):
                check_args(parsed, table.args["alias"], "this")
            self.schema = named_table(parsed, table, catalog)
            self.label = table.alias or label_of(self.schema)
            is_stored = not (self.schema.view or information_schema.is_system_table(self.schema))
            if not is_stored:
                problem = f"writing to the view {self.schema.name!r} is not supported; write to its table"
                raise parsed.unsupported(table, problem)
        self.names = visible_names(self.schema, catalog)

    def expression(self, node: Node) -> Expr:
        """Return a node as an expression, or raise `StatementError`."""
        if node.key != "column":
            return super().expression(node)
        found = cast(Field | None, self._scope.column(node))
        return self.reference(found.label or "", found.name) if found else call(node.name.lower())

    @cached_property
    def _scope(self) -> NameScope:
        items = [Names.of(each, self.names) for each in dict.fromkeys(self.qualifiers())]
        tables = tuple(each.tables[0] for each in items)
        return NameScope(self.parsed, source=Names(items[0].fields, tables, self.schema.name))

    def qualifiers(self) -> Sequence[str]:
        """Return the names that may precede a column."""
        return (self.label,)

    def qualifier(self, node: Node) -> str:
        """Return the one of `qualifiers` that a column has, or an empty string."""
        return (self._scope.table(node)[0].label or "") if node.args.get("table") else ""

    def reference(self, qualifier: str, name: str) -> Expr:
        """Return the expression for a column of the table."""
        return ColumnName(name)

    def column_name(self, identifier: Node) -> str:
        """Return the exact name of a column of the table."""
        if identifier.this in self.names:
            return identifier.name
        fields = self._scope.source.fields
        if found := find_field(self.parsed, identifier, fields):
            return found.name
        raise self._scope.unknown(identifier, fields)

    def clause(self, owner: Node, name: str) -> Expr | None:
        """Return the predicate of a WHERE clause, if there is one."""
        node = owner.args.get(name)
        return self.expression(node.this) if node else None

    def outputs(self, items: Sequence[Node]) -> list[tuple[str, Expr]]:
        """Return the names and expressions of a RETURNING list."""
        outputs: list[tuple[str, Expr]] = []
        for item in items:
            if item.is_star:
                outputs += ((x.name, self.reference(x.label or "", x.name)) for x in self._scope.star(item))
            elif item.key == "column":
                outputs.append((resolve(name_of(self.parsed, item.this), self.names), self.expression(item)))
            else:
                outputs.append((output_name(item), self.expression(item.unalias())))
        return outputs
