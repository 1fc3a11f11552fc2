"""The conventions of pg_dump: its header, its sequences and its placeholders for views."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator

from crescando import Session, TableSchema
from crescando.constraints import Identity
from crescando.errors import NotSupportedError
from crescando.schema import dependent_views
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexicon import OPAQUE, QUOTED, STRING
from crescando.sql.parser import Parser, quote_name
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
_DUMP = re.compile(
    r"(?m)^(?:-- PostgreSQL database (?:cluster )?dump"
    r"|SELECT pg_catalog\.set_config\('search_path', '', false\);)\r?$"
)
_PREAMBLE = re.compile(r"(?:\s++|--.*+|\\restrict .*+|SET [^;]*+;|SELECT pg_catalog\.set_config.*+)*+")
_EXPRESSION = re.compile(
    r"(?is)^(?:select|with|update|delete|create\s+(?:or\s+replace\s+)?view)\b"
    r"|^create\s+unique\s+index\b.*(?:\(.*\(|\bwhere\b)"
    r"|^(?:create|alter)\s+table\b.*\b(?:check|select|(?<!by )default(?!\s+nextval\b))\b"
)
_VIEW = re.compile(rf"(?i)create\s+(?:or\s+replace\s+)?view\s+((?:{QUOTED}|[\w.])++)")
_PLACEHOLDER = re.compile(r"CREATE VIEW .* AS\r?\nSELECT(?:\r?\n    NULL::.* AS .*)+")


def is_pg_dump(script: str) -> bool:
    """Return whether a script begins with the comment or the settings that pg_dump writes."""
    preamble = _PREAMBLE.match(script)
    return bool(preamble and _DUMP.search(preamble[0]))


def depends_on_dialect(statement: str) -> bool:
    """Return whether a statement of a dump has expressions, whose meaning differs between the dialects."""
    return bool(_EXPRESSION.match(re.sub(OPAQUE, "_", statement)))


class Views:
    """Creates the views of a dump through `run`.

    pg_dump first declares a view that needs a primary key as a row of NULLs. That placeholder lacks the types
    that the store derives for the query, so it cannot be replaced in place.
    """

    def __init__(
        self, session: Session, schemas: Callable[[], dict[str, TableSchema]], run: Callable[[str], object]
    ) -> None:
        self._session, self._schemas, self._run = session, schemas, run
        self._created: dict[str, tuple[TableSchema, str]] = {}
        """Each view with its statement, after those that it uses."""

    def execute(self, statement: str) -> bool:
        """Run a statement if it creates a view, and return whether it did."""
        if not (head := _VIEW.match(statement)):
            return False
        name = Parser.of(head[1], CRESCANDO).relation().name
        for view, each in [(name, statement), *self._drop_placeholder(name)]:
            self._run(each)
            self._created.pop(view, None)
            if (schema := self._session.schemas().get(view)) is not None:
                self._created[view] = schema, each
        return True

    def _drop_placeholder(self, name: str) -> list[tuple[str, str]]:
        """Drop a view if it is a placeholder, and return the views that must then be created again."""
        if name not in self._created or not _PLACEHOLDER.fullmatch(self._created[name][1]):
            return []
        schemas, dropped = self._schemas(), [name]
        for each in dropped:
            dropped += [
                x.name for x in dependent_views(schemas.values(), each, None) if x.name not in dropped
            ]
        own = {
            view for view, (old, _) in self._created.items() if view in schemas and schemas[view].id == old.id
        }
        if not own.issuperset(dropped):
            return []
        self._session.sql(f"DROP VIEW {quote_name(name)} CASCADE")
        return [(view, each) for view, (_, each) in self._created.items() if view in dropped[1:]]


class Sequences:
    """Turns the sequences of a script into options of the identity columns that they serve.

    `run` executes the DDL of those columns.
    """

    def __init__(
        self, session: Session, schemas: Callable[[], dict[str, TableSchema]], run: Callable[[str], object]
    ) -> None:
        self._session, self._schemas, self._run = session, schemas, run
        self._options: dict[str, Identity] = {}
        self._columns: dict[str, tuple[str, str]] = {}

    def execute(self, statement: str) -> bool:
        """Run a statement if it concerns a sequence, and return whether it did."""
        if _CREATE.match(statement):
            cursor = Parser.of(statement, CRESCANDO)
            cursor.expect("create sequence")
            cursor.accept("if not exists")
            name, options = cursor.relation().name, Identity(*cursor.sequence_options())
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
        uses, columns = list(_uses(Parser.of(statement, CRESCANDO))), dict(self._columns)
        for name, column in uses:
            if columns.setdefault(name, column) != column:
                raise NotSupportedError(
                    f"sequence {name!r} is used by two columns, which is not supported; give each its own"
                )
        self._run(statement)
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


def _sequence_name(literal: str) -> str:
    return Parser.of(literal[1:-1].replace("''", "'"), CRESCANDO).relation().name


def _uses(cursor: Parser) -> Iterator[tuple[str, tuple[str, str]]]:
    """Yield each sequence that CREATE or ALTER TABLE names, with its table and column."""
    outermost = 1 if cursor.accept("create table") else 0
    cursor.accept("alter table")
    cursor.accept("if not exists", "if exists")
    table, column, depth = cursor.only_relation().name, "", 0
    while cursor.peek().kind != "end":
        if cursor.accept("sequence name"):
            yield cursor.relation().name, (table, column)
        elif depth == 0 and cursor.accept("alter column", "add column", "alter", "add generated", "add"):
            column = column if cursor.peek(-1).is_word("generated") else unquoted(cursor.peek())
        else:
            token = cursor.take()
            depth += (token.text == "(") - (token.text == ")")
            if outermost == depth == 1 and token.text in ("(", ","):
                column = unquoted(cursor.peek())
            argument = cursor.peek(1 + (cursor.peek(1).text == "("))
            if token.is_word("nextval") and argument.text.startswith("'"):
                yield _sequence_name(argument.text), (table, column)
