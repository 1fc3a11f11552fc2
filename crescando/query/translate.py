"""Extends the expression `Translator` for SQL planners: resolves table and column names in the catalog."""

from __future__ import annotations

import re
from collections.abc import Sequence

from crescando.client.execution.dispatcher import Catalog
from crescando.client.expressions.expression import (
    CLOCKS,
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
from crescando.errors import UnknownColumnError, UnknownTableError
from crescando.names import DATABASE, PUBLIC, SCHEMA, Namespace
from crescando.namespaces import namespaces_of
from crescando.query.expansion import visible_names
from crescando.schema import TableSchema
from crescando.sql import information_schema
from crescando.sql.aggregates import AGGREGATES
from crescando.sql.parser import SCHEMAS
from crescando.sql.tree import COMPARISONS, WRITES, Node, Parsed

__all__ = ["AGGREGATES", "COMPARISONS", "StatementTranslator", "TableScope", "check_args", "name_of"]

NAME_MAX = 200
"""Characters of an output name that is taken from the statement's source."""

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
        raise parsed.unsupported(identifier, problem)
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


def check_column(parsed: Parsed, node: Node) -> None:
    """Refuse a column reference that has more than a table name before it, except ``information_schema``."""
    check_args(parsed, node, "this", "table", "db" if node.db.lower() == information_schema.NAME else "")


def is_clock(column: Node) -> bool:
    """Return whether a column reference is one of `CLOCKS`, provided that no column has its name."""
    return column.name.lower() in CLOCKS and not (column.table or column.this.quoted)


def is_constant_query(node: Node) -> bool:
    """Check for ``(SELECT literal)``, whose type adapts like that of the literal."""
    if node.key != "subquery" or node.this.key != "select":
        return False
    clauses = [name for each in (node, node.this) for name, value in each.args.items() if value]
    items = [each.unalias() for each in node.this.expressions]
    is_constant = len(items) == 1 and items[0].key in ("literal", "null") and type(items[0].value) is not bool
    return clauses == ["this", "expressions"] and is_constant


def _is_written(table: Node) -> bool:
    return table.arg_key == "this" and table.parent.key in WRITES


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
    """Translates expressions over one table, or none, resolving columns to their exact names.

    Attributes
    ----------
    label : str
        The name that qualifies the table's columns.
    table_name : str
        The table or view that the statement names.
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
            self.schema = table.value or named_table(parsed, table, catalog)
            self.label = table.alias or label_of(self.schema)
            is_stored = not (self.schema.view or information_schema.is_system_table(self.schema))
            if not is_stored and _is_written(table):
                problem = f"writing to the view {self.schema.name!r} is not supported; write to its table"
                raise parsed.unsupported(table, problem)
        self.table_name = self.schema.name
        self.names = visible_names(self.schema, catalog)

    def expression(self, node: Node) -> Expr:
        """Return a node as an expression, or raise `StatementError`."""
        if node.key != "column":
            return super().expression(node)
        if is_clock(node) and resolve(name_of(self.parsed, node.this), self.names) not in self.names:
            return call(node.name.lower())
        return self.column(self.qualifier(node), node.this)

    def qualifiers(self) -> Sequence[str]:
        """Return the names that may precede a column."""
        return (self.label,)

    def qualifier(self, node: Node) -> str:
        """Return the one of `qualifiers` that a column has, or an empty string."""
        check_column(self.parsed, node)
        if not node.args.get("table"):
            return ""
        name = resolve(name_of(self.parsed, node.args["table"]), self.qualifiers())
        if name not in self.qualifiers():
            hint = self.label and f"; did you mean {self.label!r}?"
            raise self._error(node, f"there is no table or alias {name!r} here{hint}", "42P01")
        return name

    def column(self, qualifier: str, identifier: Node) -> Expr:
        """Return what a column reference means."""
        return self.reference(qualifier, self.column_name(identifier))

    def reference(self, qualifier: str, name: str) -> Expr:
        """Return the expression for a column of the table."""
        return ColumnName(name)

    def column_name(self, identifier: Node) -> str:
        """Return the exact name of a column of the table."""
        name = resolve(name_of(self.parsed, identifier), self.names)
        if name in self.names:
            return name
        if not self.names:
            raise self._error(
                identifier, f"there is no column {name!r} here; a string takes single quotes", "42703"
            )
        hint = "if you mean a string, use single quotes" if identifier.quoted else ""
        raise UnknownColumnError(name, self.table_name, self.names, hint)

    def clause(self, owner: Node, name: str) -> Expr | None:
        """Return the predicate of a WHERE or HAVING clause, if there is one."""
        node = owner.args.get(name)
        return self.expression(node.this) if node else None

    def outputs(self, items: Sequence[Node]) -> list[tuple[str, Expr]]:
        """Return the names and expressions of a SELECT or RETURNING list."""
        outputs: list[tuple[str, Expr]] = []
        for item in items:
            if item.is_star:
                if not self.names:
                    raise self._error(item, "SELECT * needs a FROM clause")
                qualifier = self.qualifier(item) if item.key == "column" else ""
                outputs += ((name, self.reference(qualifier, name)) for name in self.names)
            elif item.key == "column":
                outputs.append((resolve(name_of(self.parsed, item.this), self.names), self.expression(item)))
            else:
                outputs.append((output_name(item), self.expression(item.unalias())))
        return outputs
