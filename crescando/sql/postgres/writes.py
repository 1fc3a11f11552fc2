"""Parses INSERT, UPDATE and DELETE."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from crescando.constraints import Unique
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres import literals
from crescando.sql.postgres.cursor import Scope, columns_of, name_list, spaced
from crescando.sql.postgres.literals import quoted_name
from crescando.sql.postgres.queries import Queries
from crescando.sql.postgres.types import UNKNOWN, type_of
from crescando.sql.postgres.values import Value, assigned

TEMPLATE_LENGTH_MAX = 8192
"""The length up to which a translation is reused for other literals."""

_DEFAULT = Value("DEFAULT", UNKNOWN)
_UPSERT = re.compile(r"\bdo\s+update\b", re.IGNORECASE)


class Writes(Queries):
    """The part of the parser that reads writes. Each method returns the SQL and the returned columns."""

    def insert(self) -> tuple[str, list[Value]]:
        """Read an INSERT after its first word."""
        self.expect("into")
        schema = self.schema_of(self.object_name())
        alias = self.name() if self.accept("as") else schema.name
        names = self.names() if self.key() == "(" and not self.is_query() else []
        columns = [_column(schema, name) for name in names] or list(schema.columns)
        overriding = self.accept("overriding system value", "overriding user value")
        rows: list[list[Value]] = []
        if not (source := self.accept("default values")):
            if self.accept("values"):
                source, width = self._rows(schema, columns, rows)
            else:
                query = self.query()
                width = len(query.outputs)
                pairs = zip(query.outputs, columns, strict=False)
                outputs = [replace(self._stored(x, schema, column), name=x.name) for x, column in pairs]
                source = query.write(outputs) if width <= len(columns) else ""
            if width > len(columns):
                raise PostgresError("42601", "INSERT has more expressions than target columns")
            if width < len(names):
                raise PostgresError("42601", "INSERT has more target columns than expressions")
            names = [each.name for each in columns[:width]]
        outer = self.scope
        self.scope = Scope(outer)
        self.scope.add(alias, columns_of(schema))
        conflict = self._conflict(schema, alias, names, rows) if self.accept("on conflict") else ""
        returning, outputs = self.returning()
        target = _target(schema, alias), name_list(names) if names else ""
        return spaced("INSERT INTO", *target, overriding, source, conflict, returning), outputs

    def _rows(
        self, schema: TableSchema, columns: Sequence[ColumnDef], rows: list[list[Value]]
    ) -> tuple[str, int]:
        """Return the rows of VALUES and their width; add those that were translated to `rows`."""
        parts: list[str] = []
        plain: re.Pattern[str] | None = None
        while not parts or self.accept(","):
            row = self.enclosed(lambda: self.listed(self._value))
            if rows and len(row) != len(rows[0]):
                raise PostgresError("42601", "VALUES lists must all be the same length")
            if len(row) > len(columns):
                return "", len(row)
            rows.append([self._stored(x, schema, column) for x, column in zip(row, columns, strict=False)])
            parts.append(f"({', '.join(each.bare or each.sql for each in rows[-1])})")
            if len(rows) == 1 and len(self.text) > TEMPLATE_LENGTH_MAX and not _UPSERT.search(self.text):
                plain = _plain_rows(columns[: len(row)])
            # Rows that mean the same in the store are copied without being tokenized.
            if plain and (found := plain.match(self.text, self.peek(-1).end)):
                parts[-1] += found[0]
                self.jump(found.end())
        return f"VALUES {', '.join(parts)}", len(rows[0])

    def _value(self) -> Value:
        return _DEFAULT if self.accept("default") else self.expression()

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
        self, schema: TableSchema, alias: str, names: Sequence[str], rows: Sequence[list[Value]]
    ) -> str:
        key: Sequence[str] = ()
        target = ""
        if self.key() == "(":
            key = [_column(schema, name).name for name in self.names()]
            target = name_list(key)
            self.refuse("where", hint="There are no partial unique indexes.")
        elif self.accept("on constraint"):
            name = self.name()
            unique = (x.columns for x in schema.constraints if isinstance(x, Unique) and x.name == name)
            key, target = next(unique, schema.primary_key), f"ON CONSTRAINT {quoted_name(name)}"
        if self.expect("do nothing", "do update set") == "DO NOTHING":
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
        action = spaced(self._assignments(schema), self.where())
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

    def _assignments(self, schema: TableSchema) -> str:
        def stored(name: str, value: Value) -> str:
            column = _column(schema, name)
            value = value if value is _DEFAULT else assigned(value, type_of(column), name)
            return f"{quoted_name(name)} = {value.bare or value.sql}"

        def one() -> str:
            if self.key() != "(":
                name = self.name()
                self.expect("=")
                return stored(name, self._value())
            names = self.names()
            self.expect("=")
            query = self.enclosed(self.query) if self.is_query() else None
            self.accept("row")
            row = query.outputs if query else self.enclosed(lambda: self.listed(self._value))
            if len(row) != len(names):
                raise PostgresError("42601", "number of columns does not match number of values")
            if not query:
                return ", ".join(map(stored, names, row))
            pairs = zip(row, names, strict=True)
            outputs = [
                replace(assigned(x, type_of(_column(schema, name)), name), name=x.name) for x, name in pairs
            ]
            return f"{name_list(names)} = ({query.write(outputs)})"

        return ", ".join(self.listed(one))

    def _written_table(self) -> tuple[TableSchema, str]:
        self.accept("only")
        schema = self.schema_of(self.object_name())
        alias = self.name() if self.accept("as") or (self.is_name() and self.key() != "set") else schema.name
        self.scope = Scope(self.scope)
        self.scope.add(alias, columns_of(schema))
        return schema, _target(schema, alias)

    def update(self) -> tuple[str, list[Value]]:
        """Read an UPDATE after its first word."""
        schema, target = self._written_table()
        self.expect("set")
        start = self.at
        self.at += self.find("from", "where", "returning", ";")
        middle = self.at
        source = f"FROM {self.sources()}" if self.accept("from") else ""
        end, self.at = self.at, start
        assignments = self._assignments(schema)
        if self.at != middle:
            raise self.error()
        self.at = end
        return self._ended(spaced("UPDATE", target, "SET", assignments, source))

    def delete(self) -> tuple[str, list[Value]]:
        """Read a DELETE after its first word."""
        self.expect("from")
        target = self._written_table()[1]
        return self._ended(
            spaced("DELETE FROM", target, f"USING {self.sources()}" if self.accept("using") else "")
        )

    def _ended(self, sql: str) -> tuple[str, list[Value]]:
        self.refuse("where current of")
        where = self.where()
        returning, outputs = self.returning()
        return spaced(sql, where, returning), outputs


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
