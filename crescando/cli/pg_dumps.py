"""The statements of pg_dump that concern sequences, which become options of identity columns."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

from crescando import Session, TableSchema
from crescando.constraints import Identity
from crescando.errors import NotSupportedError
from crescando.query.ddl.columns import read_sequence_options
from crescando.query.ddl.cursor import DdlCursor
from crescando.sql.lexer import STRING, Scanner
from crescando.sql.parser import quote_name
from crescando.sql.tokens import unquoted

_SKIPPED = re.compile(
    r"(?is)select\s+(?:pg_catalog\.)?set_config\('search_path',\s*'(?:public)?',\s*false\)"
    r"|alter\s+sequence\s+\S+\s+owned\s+by\s.*|drop\s+sequence\s.*"
)
_CREATE = re.compile(r"(?i)create\s+sequence\s")
_SETVAL = re.compile(
    rf"(?i)select\s+(?:pg_catalog\.)?setval\(({STRING}),\s*(-?[0-9]{{1,19}})(?:,\s*(true|false))?\)"
)
_USE = re.compile(r"(?is)(?:create|alter)\s+table\s.*?(?:nextval\s*\(|sequence\s+name\s)")


class Sequences:
    """Tracks the sequences of a script, and the column that each one serves."""

    def __init__(self, session: Session, schemas: Callable[[], dict[str, TableSchema]]) -> None:
        self._session, self._schemas = session, schemas
        self._options: dict[str, Identity] = {}
        self._columns: dict[str, tuple[str, str]] = {}

    def execute(self, statement: str) -> bool:
        """Run a statement if it concerns a sequence, and return whether it did."""
        if _CREATE.match(statement):
            cursor = _cursor(statement)
            cursor.expect("create sequence")
            cursor.accept("if not exists")
            name, options = cursor.object_name().name, read_sequence_options(cursor)
            if cursor.peek().kind != "end" and not cursor.accept("owned by"):
                raise cursor.unexpected()
            self._options[name] = options
            self._columns.pop(name, None)
        elif found := _SETVAL.fullmatch(statement):
            self._set(_sequence_name(found[1]), int(found[2]), is_used=(found[3] or "").lower() != "false")
        elif _USE.match(statement):
            self._define(statement)
        else:
            return bool(_SKIPPED.fullmatch(statement))
        return True

    def _define(self, statement: str) -> None:
        uses, columns = list(_uses(_cursor(statement))), dict(self._columns)
        for name, column in uses:
            if columns.setdefault(name, column) != column:
                raise NotSupportedError(
                    f"sequence {name!r} is used by two columns, which is not supported; give each its own"
                )
        self._session.sql(statement)
        self._columns = columns
        for name, column in uses:
            if (options := self._options.get(name, Identity())) != Identity():
                self._alter(column, f"SET INCREMENT BY {options.step}", f"SET START WITH {options.start}")

    def _set(self, name: str, value: int, *, is_used: bool) -> None:
        # A dump of data alone does not show the column, but the default name of a sequence does.
        for schema in self._schemas().values():
            for each in schema.columns:
                column = schema.name, each.name
                is_served = self._columns.get(name) == column or (
                    name not in self._columns and name == f"{schema.name}_{each.name}_seq"
                )
                if is_served and each.identity is not None:
                    self._alter(column, f"RESTART WITH {value + each.identity.step * is_used}")

    def _alter(self, column: tuple[str, str], *actions: str) -> None:
        table, name = map(quote_name, column)
        self._session.sql(f"ALTER TABLE {table} " + ", ".join(f"ALTER COLUMN {name} {x}" for x in actions))


def _cursor(text: str) -> DdlCursor:
    return DdlCursor(text, Scanner(text).tokens)


def _sequence_name(literal: str) -> str:
    return _cursor(literal[1:-1].replace("''", "'")).object_name().name


def _uses(cursor: DdlCursor) -> Iterator[tuple[str, tuple[str, str]]]:
    """Yield each sequence that CREATE or ALTER TABLE names, with its table and column."""
    outermost = int(cursor.accept("create table"))
    cursor.accept("alter table")
    cursor.accept_any("if not exists", "if exists")
    table, column, depth = cursor.table_name().name, "", 0
    while cursor.peek().kind != "end":
        if cursor.accept("sequence name"):
            yield cursor.object_name().name, (table, column)
        elif depth == 0 and cursor.accept_any("alter column", "add column", "alter", "add generated", "add"):
            column = column if cursor.peek(-1).is_word("generated") else unquoted(cursor.peek())
        else:
            token = cursor.take()
            depth += (token.text == "(") - (token.text == ")")
            if outermost == depth == 1 and token.text in ("(", ","):
                column = unquoted(cursor.peek())
            argument = cursor.peek(1 + (cursor.peek(1).text == "("))
            if token.is_word("nextval") and argument.text.startswith("'"):
                yield _sequence_name(argument.text), (table, column)
