"""Parses CREATE, ALTER and DROP DATABASE."""

import re
from collections.abc import Callable
from dataclasses import dataclass

from crescando.sql.parser.cursor import Cursor
from crescando_postgres.errors import PgError

EMPTY_TEMPLATES = ("template0", "template1")

Assignments = tuple[tuple[str, str | None], ...]

_OPTIONS = {
    **dict.fromkeys(("template", "owner", "strategy", "is_template"), ".*"),
    **dict.fromkeys(("locale", "lc_collate", "lc_ctype"), r"c|posix|c\.utf-?8"),
    "allow_connections": "true|on|1",
    "connection limit": "-1",
    "encoding": "utf-?8|unicode|6",
    "locale_provider": "libc",
    "tablespace": "pg_default",
    **dict.fromkeys(("icu_locale", "collation_version", "oid"), ""),
}
"""The supported values of each option."""


@dataclass(frozen=True, slots=True)
class DatabaseCommand:
    """`action` is "create", "drop", "rename", "set", "reset all", or "alter" for the rest.

    `other` is the template or the new name.
    """

    action: str
    name: str
    other: str = ""
    may_be_missing: bool = False
    is_forced: bool = False
    assignments: Assignments = ()
    owner: str = ""


def read_database_command(cursor: Cursor, verb: str, read_set: Callable[[], Assignments]) -> DatabaseCommand:
    """Read what follows the verb. `read_set` reads a SET or RESET."""
    cursor.expect("database")
    may_be_missing, name = verb == "drop" and bool(cursor.accept("if exists")), cursor.identifier().name
    if verb == "drop":
        is_forced = bool(cursor.accept("with ( force )", "( force )"))
        return DatabaseCommand(verb, name, may_be_missing=may_be_missing, is_forced=is_forced)
    if verb == "create":
        template = (options := _options(cursor)).get("template", "default")
        template = "" if template in ("default", *EMPTY_TEMPLATES) else template
        owner = options.get("owner", "default")
        return DatabaseCommand(verb, name, template, owner="" if owner == "default" else owner)
    cursor.refuse("set tablespace", "refresh collation")
    if cursor.accept("rename to"):
        return DatabaseCommand("rename", name, cursor.identifier().name)
    if action := cursor.accept("reset all"):
        return DatabaseCommand(action, name)
    if cursor.key() in ("set", "reset"):
        return DatabaseCommand("set", name, assignments=read_set())
    if cursor.accept("owner to"):
        return DatabaseCommand(verb, name, owner=cursor.label())
    _options(cursor)
    return DatabaseCommand(verb, name)


def _options(cursor: Cursor) -> dict[str, str]:
    options: dict[str, str] = {}
    cursor.accept("with")
    while option := cursor.accept(*_OPTIONS):
        if option in options:
            raise PgError("42601", "conflicting or redundant options")
        cursor.accept("=")
        value = options[option] = cursor.accept("-") + cursor.value_of("word", "quoted", "string", "number")
        if not re.fullmatch(f"(?is)default|{_OPTIONS[option]}", value):
            message = f'a database with {option.upper()} "{value:.100}" is not supported'
            raise PgError("0A000", message, hint="Omit the option.")
    return options
