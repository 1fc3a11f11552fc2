"""Finds the errors that must keep a whole query string from running.

PostgreSQL parses a string before it runs any of it, and resolves the names of each statement at its turn.
It also rolls back DDL, which this server cannot, so an unsupported statement stops the DDL before it too.
"""

from __future__ import annotations

from contextlib import suppress

from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.parser.copy import Copy
from crescando.sql.postgres.statements import check_syntax
from crescando.sql.postgres.translator import Translator
from crescando.sql.scripts import Piece
from crescando_postgres.errors import PgError, within
from crescando_postgres.session.commands import Declare, Execute, Prepare, parse_command
from crescando_postgres.session.statements import Schemas

SYNTAX, UNSUPPORTED = "42601", "0A000"


def check_script(statements: list[Piece], translator: Translator, schemas: Schemas) -> None:
    """Raise the first syntax error, or else the first refusal of a statement that follows DDL."""
    refusal, follows_ddl = None, False

    def check(text: str) -> None:
        kind = ""
        with suppress(PgError):  # The translation is cached, so a statement that has one is parsed only once.
            kind = translator.translate(text, schemas).kind
        if kind == "other":
            for part in _parts(text):
                with within(text, part):
                    check(part)
        elif kind in ("", "ddl"):
            check_syntax(text)

    for statement, start in statements:
        verb = ""
        try:
            verb = next((each.value for each in scan(statement, POSTGRES)), "")
            check(statement)
        except PgError as error:
            error.position += start if error.position else 0
            if error.sqlstate == SYNTAX:
                raise
            if error.sqlstate == UNSUPPORTED and follows_ddl:
                refusal = refusal or error
        if verb in ("create", "alter", "drop", "commit", "end"):
            follows_ddl = verb not in ("commit", "end")
    if refusal:
        raise refusal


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
