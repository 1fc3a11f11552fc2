"""Extends the expression `Translator` for SQL planners: resolves table and column names in the catalog."""

import re

from crescando.catalog.names import DATABASE, PUBLIC, SCHEMA, Namespace
from crescando.catalog.namespaces import namespaces_of
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import NotSupportedError, UnknownTableError
from crescando.expressions.expression import (
    ColumnName,
    Expr,
    Literal,
    resolve,
)
from crescando.expressions.translate import (
    Translator,
    check_args,
    name_of,
)
from crescando.schema import TableSchema
from crescando.sql import information_schema
from crescando.sql.aggregates import AGGREGATES
from crescando.sql.parser import SCHEMAS
from crescando.sql.tree import COMPARISONS, Node, Parsed

__all__ = ["AGGREGATES", "COMPARISONS", "StatementTranslator", "check_args", "name_of"]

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
    _resolves_plugins = True

    def expression(self, node: Node) -> Expr:
        """Return a node as an expression, or raise `SqlError`."""
        if is_constant_query(node):
            return self.expression(node.this.expressions[0].unalias())
        if node.key == "function" and node.this in _NAMESPACE and not node.expressions:
            return Literal(_NAMESPACE[node.this])
        return super().expression(node)
