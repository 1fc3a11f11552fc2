"""Finds the errors that must keep a whole query string from running.

PostgreSQL parses a string before it runs any of it, and resolves the names of each statement at its turn.
"""

from contextlib import suppress

from crescando.sql.parser.copy import Copy
from crescando.sql.postgres.statements import Statement, is_definition
from crescando.sql.postgres.translator import PostgresTranslator
from crescando.sql.scripts import ScriptStatement
from crescando_postgres.errors import PgError, within
from crescando_postgres.session.commands import Declare, Execute, Prepare, parse_command
from crescando_postgres.session.statements import Schemas

SYNTAX = "42601"

KEPT_LENGTH_MAX = 1 << 18
"""The statements of a script that end after so many characters are parsed again, which limits its memory."""


def check_script(
    statements: list[ScriptStatement], translator: PostgresTranslator, schemas: Schemas
) -> dict[str, Statement]:
    """Raise the first syntax error. Return the statements that it has parsed but not translated."""
    parsed: dict[str, Statement] = {}
    has_definition = False

    def check(text: str, may_keep: bool = False) -> None:
        nonlocal has_definition
        kind = ""
        has_definition = has_definition or is_definition(text)  # It would outdate later translations.
        if not has_definition:
            with suppress(PgError):  # The translation is cached, so the statement is parsed only once.
                kind = translator.translate(text, schemas).kind
        if not kind:
            statement = Statement(text)
            kind = statement.kind
            if may_keep:
                parsed[text] = statement
        if kind == "other":
            for part in _parts(text):
                with within(text, part):
                    check(part)

    for statement, start in statements:
        try:
            check(statement, may_keep=start + len(statement) <= KEPT_LENGTH_MAX)
        except PgError as error:
            error.position += start if error.position else 0
            if error.sqlstate == SYNTAX:
                raise
    return parsed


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
