"""Checks the syntax of a statement whose tables may not exist yet.

The parser resolves names and types while it reads. This runs the same parser on stand-ins: every name exists,
every expression is NULL and every query has one column. The overrides only consume what would reject those.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any

from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.postgres.cursor import Scope
from crescando.sql.postgres.expressions import Query
from crescando.sql.postgres.lexer import NUMBER, STRING
from crescando.sql.postgres.statements import Parser
from crescando.sql.postgres.values import NULL, Level, Value

_TABLE = TableSchema("t", (ColumnDef("c", DataType.STRING),), "")
_CONSTANT = rf"\s*+(?:-?{NUMBER}|{STRING}|(?i:null|true|false))\s*+"
_PLAIN_ROWS = re.compile(rf"(?:\s*+,\s*+\({_CONSTANT}(?:,{_CONSTANT})*+\))++", re.ASCII)

# PostgreSQL's keywords where the parser refuses any other word as unsupported, or leaves it to the store.
# fmt: off
_MODIFIERS = (
    "or replace", "unique", "unlogged", "temp", "temporary", "global", "local", "materialized", "recursive",
)
_OBJECTS = (
    "access", "aggregate", "cast", "collation", "constraint", "conversion", "database", "default", "domain",
    "event", "extension", "foreign", "function", "group", "index", "language", "large", "operator", "owned",
    "policy", "procedural", "procedure", "publication", "role", "routine", "rule", "schema", "sequence",
    "server", "statistics", "subscription", "system", "table", "tablespace", "text", "transform", "trigger",
    "trusted", "type", "user", "view",
)
_ACTIONS = (
    "add", "alter", "attach", "cluster", "detach", "disable", "drop", "enable", "force", "inherit", "no",
    "not", "of", "options", "owner to", "rename", "replica", "reset", "set (", "set access", "set logged",
    "set schema", "set tablespace", "set unlogged", "set without", "validate constraint",
)
_SEQUENCE_OPTIONS = (
    "as", "cache", "cycle", "increment", "maxvalue", "minvalue", "no", "owned", "restart", "sequence",
    "start",
)
_COLUMN_SETTINGS = ("(", "compression", "generated", "statistics", "storage")
# fmt: on


class _AnyScope(Scope):
    def add(self, alias: str, columns: Sequence[Value]) -> list[Value]:
        return [NULL]

    def table(self, alias: str, position: int) -> list[Value]:
        return [NULL]

    def column(self, alias: str, name: str, position: int) -> Value:
        return NULL


def check_syntax(text: str) -> None:
    """Raise an error, with SQLSTATE 42601 or 0A000 only if the statement fails whatever the tables are."""
    _Checker(text, {}, ()).statement()


class _Checker(Parser):
    @property
    def scope(self) -> Scope:
        return _AnyScope(columns=[NULL])

    @scope.setter
    def scope(self, _: Scope) -> None:
        pass

    def schema_of(self, name: str) -> TableSchema:
        return _TABLE

    def _catalog_query(self) -> None:
        return None

    def _require(self, *phrases: str) -> None:
        """Like `expect`, but consume nothing."""
        start = self.at
        self.expect(*phrases)
        self.at = start

    def names(self) -> list[str]:
        super().names()
        return []

    # Expressions

    def expression(self, above: Level = Level.ANY) -> Value:
        super().expression(above)
        return NULL

    def _prefix(self) -> Value:
        self.expression(Level.SIGN) if self.accept("-", "+") else super()._prefix()
        return NULL

    def _infix(self, left: Value, level: Level) -> Value:
        if level in (Level.OR, Level.AND, Level.IS) or self.key() == "collate":
            super()._infix(NULL, level)
        elif level == Level.LIKE and self.key(self.key() == "not") in ("in", "between"):
            self._membership(NULL)
        else:
            self.accept("not")
            self.expect("at time zone") if self.key() == "at" else self.accept("similar to") or self.take()
            if self.accept("any", "some", "all"):
                self._require("(")
            self.expression(level)
            if level == Level.LIKE and self.accept("escape"):
                self.expression(level)
        return NULL

    def _cast(self, *_: Any) -> Value:
        return NULL

    def _call(self) -> Value:
        if self.key() not in ("left", "right") and not self.is_name():
            raise self.error()
        name = self.take().value
        self.expect("(")
        self.accept("distinct", "all")
        self._arguments("count" if self.key() == "*" else name)
        self.order_by()
        self.expect(")")
        if self.accept("within group"):
            self.enclosed(self.order_by)
        self._filter()
        if self.accept("over"):
            self.window() if self.key() == "(" else self.name()
        return NULL

    # Queries and writes

    def outputs(self) -> tuple[list[Value], list[Any]]:
        super().outputs()
        return [NULL], []

    def _output_index(self, *_: Any) -> int:
        return 0

    def _values(self) -> Query:
        self._rows()
        return Query([NULL], lambda _: "")

    def _rows(self, *_: Any) -> tuple[str, int]:
        def row() -> None:
            self.enclosed(lambda: self.listed(self._value))
            if found := _PLAIN_ROWS.match(self.text, self.peek(-1).end):
                self.jump(found.end())

        self.listed(row)
        return "", 1

    def _assignments(self, *_: Any) -> str:
        def one() -> None:
            is_row = self.key() == "("
            self.names() if is_row else self.name()
            self.expect("=")
            if is_row and not self.is_query():
                self.accept("row")
                self.enclosed(lambda: self.listed(self._value))
            else:
                self._value()

        self.listed(one)
        return ""

    # DDL

    def definition(self) -> tuple[str, str]:
        start = self.at
        if self.accept("comment"):
            self.expect("on")
            self.expect("column", "materialized", *_OBJECTS)
            self.at += self.find("is")
            self.expect("is")
            if not self.accept("null") and self.peek().kind != "string":
                raise self.error()
        elif self.accept("create", "alter", "drop"):
            while self.accept(*_MODIFIERS):
                pass
            self.expect(*_OBJECTS)
        self.at = start
        return super().definition()

    def _identity(self) -> str:
        if self.key() == "generated" and self.key(ahead := 4 if self.key(1) == "always" else 5) == "(":
            start, self.at = self.at, self.at + ahead + 1
            while self.accept(*_SEQUENCE_OPTIONS, "by", "with", "-", "+") or self.peek().kind == "number":
                if self.key(-1) in ("as", "owned", "sequence"):
                    self.at += self.find()
                self.at += self.peek().kind == "number"
            self.expect(")")
            self.at = start
        return super()._identity()

    def _view_query(self) -> str:
        return self.query().finished()[0]

    def _alter_table(self) -> str:
        self.accept("if exists")
        self.accept("only")
        self.object_name()
        self.listed(self._table_action)
        return ""

    def _table_action(self) -> None:
        self._require(*_ACTIONS)
        if self.accept("add column if not exists", "add if not exists", "add column", "add"):
            self._element()
        elif self.accept("drop constraint", "drop column", "drop", "validate constraint", "owner to"):
            self.accept("if exists")
            self.name(is_label=self.key(-1) == "to")
            self.accept("cascade", "restrict")
        elif self.accept("rename constraint", "rename column", "rename"):
            if self.key() != "to":
                self.name()
            self.expect("to")
            self.name()
        elif self.key(1) != "constraint" and self.accept("alter column", "alter"):
            self.name()
            self._column_action()
        else:
            self._verbatim(",", ";")

    def _column_action(self) -> None:
        if self.accept("set data type", "type"):
            self._column_type()
            if self.accept("collate"):
                self.collation()
            if self.accept("using"):
                self.expression()
        elif self.accept("set default"):
            self.expression()
        elif self.accept("add"):
            self._identity()
        elif self.accept("drop identity", "drop expression"):
            self.accept("if exists")
        elif not self.accept("set not null", "drop not null", "drop default"):
            settings = (f"set {each}" for each in (*_COLUMN_SETTINGS, *_SEQUENCE_OPTIONS))
            self._require("restart", "reset", "options", *settings)
            self._verbatim(",", ";")
