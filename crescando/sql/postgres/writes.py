"""Binds INSERT, UPDATE and DELETE."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import partial
from typing import Any

from crescando.constraints import Unique
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres import literals
from crescando.sql.postgres.literals import quoted_name, unsupported
from crescando.sql.postgres.queries import Queries
from crescando.sql.postgres.reader import FURTHER_ROW, Reader
from crescando.sql.postgres.scope import (
    Scope,
    columns_of,
    name_list,
    position_of,
    relation_name,
    select_list,
    spaced,
)
from crescando.sql.postgres.types import UNKNOWN, type_of
from crescando.sql.postgres.values import Value, assigned, scalar
from crescando.sql.tree import Node

_DEFAULT = Value("DEFAULT", UNKNOWN)


class Binder(Queries):
    """Binds the tree of one statement. In the SQL that it returns, literals are markers; see `Inputs`."""

    def write(self, node: Node) -> tuple[str, list[Value]]:
        """Bind a write, and return its SQL and the returned columns."""
        prefix, table = self.with_clause(node), node.this
        schema = self.schema_of(relation_name(table), position_of(table))
        if table.alias and table.args["alias"].columns:
            raise PostgresError("42601", 'syntax error at or near "("', position=position_of(table))
        alias = table.alias or schema.name
        sql = (self._insert if node.key == "insert" else self._change)(node, schema, alias)
        if "returning" not in node.args:
            return spaced(prefix, sql), []
        outputs, stars = self.outputs(node.args["returning"].expressions)
        outputs = list(map(scalar, outputs))
        return spaced(prefix, sql, "RETURNING", select_list(outputs, stars)), outputs

    def _change(self, node: Node, schema: TableSchema, alias: str) -> str:
        self.scope = Scope(self.scope)
        self.scope.add(alias, columns_of(schema))
        others = self.sources(node.args["sources"]) if node.args["sources"] else ""
        if node.key == "delete":
            sql = spaced("DELETE FROM", _target(schema, alias), others and f"USING {others}")
        else:
            assignments = self._assignments(node, schema)
            sql = spaced("UPDATE", _target(schema, alias), "SET", assignments, others and f"FROM {others}")
        return spaced(sql, self.clause(node.args["where"]))

    def _insert(self, node: Node, schema: TableSchema, alias: str) -> str:
        args, source = node.args, node.expression
        names = [each.name for each in node.columns]
        columns = [_column(schema, name) for name in names] or list(schema.columns)
        rows: list[list[Value]] = []

        def check_width(width: int) -> None:
            if width > len(columns):
                raise PostgresError("42601", "INSERT has more expressions than target columns")
            if width < len(names):
                raise PostgresError("42601", "INSERT has more target columns than expressions")
            del columns[width:]

        if source is None:
            sql = "DEFAULT VALUES"
        elif source.key == "values" and list(source.args) == ["expressions"]:
            check_width(len(source.expressions[0].expressions))
            sql = (
                f"VALUES {', '.join(self._rows(each, schema, columns, rows) for each in source.expressions)}"
            )
        else:
            query = self.query(source.this if list(source.args) == ["this"] else source)
            check_width(len(query.outputs))
            sql = query.converted(lambda n, value: self._stored(value, schema, columns[n]))[0]
        names = names if source is None else [each.name for each in columns]
        self.scope = Scope(self.scope)
        self.scope.add(alias, columns_of(schema))
        conflict = self._conflict(args["conflict"], schema, alias, names, rows) if "conflict" in args else ""
        overriding = args["overriding"] and f"OVERRIDING {args['overriding'].upper()} VALUE"
        return spaced("INSERT INTO", _target(schema, alias), name_list(names), overriding, sql, conflict)

    def _rows(
        self, node: Node, schema: TableSchema, columns: Sequence[ColumnDef], rows: list[list[Value]]
    ) -> str:
        """Return the SQL of a row or of a span of rows; add those that were bound to `rows`."""
        if node.key == "tuple":
            if len(node.expressions) != len(columns):
                raise PostgresError("42601", "VALUES lists must all be the same length")
            pairs = zip(node.expressions, columns, strict=True)
            rows.append([self._stored(self._value(x), schema, column) for x, column in pairs])
            return f"({', '.join(each.bare or each.sql for each in rows[-1])})"
        (at, end), plain, parts = node.value, _plain_rows(columns), []
        # Rows that mean the same in the store are copied without being parsed.
        while found := plain.match(self.text, at, end) or FURTHER_ROW.match(self.text, at, end):
            at = found.end()
            if found.re is plain:
                parts.append(found[0].partition(",")[2].lstrip())
            else:
                parts.append(self._rows(Reader(self.text, *found.span("row")).row(), schema, columns, rows))
        return ", ".join(parts)

    def _value(self, node: Node) -> Value:
        return _DEFAULT if node.key == "default" else self.expression(node)

    def _stored(self, value: Value, schema: TableSchema, column: ColumnDef) -> Value:
        if value is _DEFAULT:
            return value
        value = assigned(value, type_of(column), column.name)
        # The store would generate a value for NULL.
        if column.identity and value.is_null:
            raise _null_error(schema, column)
        if column.identity and value.parameter:
            self.inputs.checks.append(partial(_check_not_null, schema, column, value.parameter[1]))
        return value

    def _conflict(
        self, node: Node, schema: TableSchema, alias: str, names: Sequence[str], rows: Sequence[list[Value]]
    ) -> str:
        keys = node.args.get("keys", ())
        if any(each.key != "column" or each.table for each in keys):
            raise unsupported("an expression as a conflict target", position=position_of(node))
        key: Sequence[str] = [_column(schema, each.name).name for each in keys]
        target = name_list(key)
        if name := node.text("constraint"):
            unique = (x.columns for x in schema.constraints if isinstance(x, Unique) and x.name == name)
            key, target = next(unique, schema.primary_key), f"ON CONSTRAINT {quoted_name(name)}"
        if not node.expressions:
            return spaced("ON CONFLICT", target, "DO NOTHING")
        if not target:
            raise PostgresError(
                "42601", "ON CONFLICT DO UPDATE requires inference specification or constraint name"
            )
        if len(rows) > 1 and key and set(key) <= set(names):
            self._require_distinct([[row[names.index(name)] for name in key] for row in rows])
        outer = self.scope
        self.scope = Scope(outer.parent)
        for name in (alias, "excluded"):
            self.scope.add(name, columns_of(schema))
        action = spaced(self._assignments(node, schema), self.clause(node.args["where"]))
        self.scope = outer
        return f"ON CONFLICT {target} DO UPDATE SET {action}"

    def _require_distinct(self, keys: Sequence[Sequence[Value]]) -> None:
        """Refuse to update a row twice; the store would apply both rows in order."""
        resolve = self.inputs.resolved
        known = [key for key in keys if not any(x is _DEFAULT or x.is_null for x in key)]
        sources = [
            [x.parameter[1] if x.parameter else resolve(x.bare or x.sql) for x in key] for key in known
        ]
        if any(x.parameter for key in known for x in key):
            self.inputs.checks.append(partial(_check_distinct, sources))
        else:
            _check_distinct(sources, [])

    def _assignments(self, node: Node, schema: TableSchema) -> str:
        return ", ".join(self._assignment(each, schema) for each in node.expressions)

    def _assignment(self, node: Node, schema: TableSchema) -> str:
        columns, source = [_column(schema, each.name) for each in node.columns], node.expression

        def stored(index: int, value: Value) -> Value:
            column = columns[index]
            return value if value is _DEFAULT else assigned(value, type_of(column), column.name)

        is_row = node.args["is_row"]
        query = self.query(source.this) if is_row and source.key == "subquery" else None
        if is_row and not query and source.key != "tuple":
            raise unsupported("a source other than a subquery or row for several columns")
        row = query.outputs if query else list(map(self._value, source.expressions if is_row else [source]))
        if len(row) != len(columns):
            raise PostgresError("42601", "number of columns does not match number of values")
        if query:
            return f"{name_list([each.name for each in columns])} = ({query.converted(stored)[0]})"
        pairs = zip(columns, (stored(*each) for each in enumerate(row)), strict=True)
        return ", ".join(f"{quoted_name(column.name)} = {x.bare or x.sql}" for column, x in pairs)


def _target(schema: TableSchema, alias: str) -> str:
    return quoted_name(schema.name) + ("" if alias == schema.name else f" AS {quoted_name(alias)}")


def _column(schema: TableSchema, name: str) -> ColumnDef:
    for column in schema.columns:
        if column.name == name:
            return column
    raise PostgresError("42703", f'column "{name}" of relation "{schema.name}" does not exist')


def _plain_rows(columns: Sequence[ColumnDef]) -> re.Pattern[str]:
    """Return a pattern for further rows that need no translation."""
    values = (literals.plain_pattern(type_of(x)) + ("" if x.identity else "|(?i:null)") for x in columns)
    row = ",".join(rf"\s*+(?:{value})\s*+" for value in values)
    return re.compile(rf"(?:\s*+,\s*+\({row}\))++", re.ASCII)


def _null_error(schema: TableSchema, column: ColumnDef) -> PostgresError:
    message = f'null value in column "{column.name}" of relation "{schema.name}" violates not-null constraint'
    return PostgresError("23502", message, table=schema.name, column=column.name)


def _check_not_null(schema: TableSchema, column: ColumnDef, index: int, parameters: list[Any]) -> None:
    if parameters[index] is None:
        raise _null_error(schema, column)


def _check_distinct(sources: Sequence[Sequence[int | str]], parameters: list[Any]) -> None:
    """Check keys that consist of the indexes of parameters and the SQL of other values."""
    keys = [tuple(parameters[x] if isinstance(x, int) else (x,) for x in key) for key in sources]
    complete = [key for key in keys if None not in key]
    if len(set(complete)) < len(complete):
        message = "ON CONFLICT DO UPDATE command cannot affect row a second time"
        raise PostgresError("21000", message, hint="Remove the proposed rows with duplicate keys.")
