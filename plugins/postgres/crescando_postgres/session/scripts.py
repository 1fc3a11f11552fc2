"""Finds the errors that must keep a whole query string from running.

PostgreSQL parses a string before it runs any of it, and resolves the names of each statement at its turn.
It also rolls back DDL, which this server cannot, so an unsupported statement stops the DDL before it too.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from crescando.sql.parser.copy import Copy
from crescando.sql.postgres import Translator, check_syntax
from crescando.sql.postgres.lexer import scan
from crescando.sql.scripts import Piece
from crescando_postgres.errors import PgError, within
from crescando_postgres.session.commands import Declare, Execute, Prepare, parse_command
from crescando_postgres.session.statements import Schemas

SYNTAX, UNSUPPORTED = "42601", "0A000"


class Suspect(NamedTuple):
    """The parser's error for a statement. The catalog's wider grammar may accept a `catalog_query`."""

    error: PgError
    catalog_query: str
    follows_ddl: bool


def find_suspects(statements: list[Piece], translator: Translator, schemas: Schemas) -> list[Suspect]:
    """Return the statements that the parser rejects, up to the first certain syntax error."""
    suspects, follows_ddl = [], False
    catalog_query = ""

    def check(text: str) -> None:
        nonlocal catalog_query
        kind = ""
        with suppress(PgError):  # The translation is cached, so a statement that has one is parsed only once.
            kind = translator.translate(text, schemas).kind
        if kind == "other":
            for part in _parts(text):
                with within(text, part):
                    check(part)
        elif kind in ("", "ddl", "catalog"):
            catalog_query = text if kind == "catalog" else ""
            check_syntax(text)

    for statement, start in statements:
        words, catalog_query = [""], ""
        try:
            words = [each.value for each in islice(scan(statement), 1)]
            check(statement)
        except PgError as error:
            error.position += start if error.position else 0
            suspects.append(Suspect(error, catalog_query, follows_ddl))
            if error.sqlstate == SYNTAX and not catalog_query:
                break
        if words[0] in ("create", "alter", "drop", "commit", "end"):
            follows_ddl = words[0] not in ("commit", "end")
    return suspects


def _parts(text: str) -> list[str]:
    """Parse a command, and return the statements that stand for the SQL inside it."""
    match parse_command(text):
        case Prepare(text=inner) | Declare(text=inner):
            return [inner]
        case Copy(query=query) if query:
            return [query]
        case Execute(_, arguments) if arguments:
            return [f"VALUES ({', '.join(arguments)})"]
    return []
