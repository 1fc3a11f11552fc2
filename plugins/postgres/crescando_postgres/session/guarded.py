"""Parses the one form of DO that needs no procedural language: DDL whose error is ignored.

Migration tools write it for statements that have no IF NOT EXISTS, such as CREATE TYPE::

    DO 'BEGIN statement; EXCEPTION WHEN duplicate_object THEN NULL; END'
"""

from dataclasses import dataclass

from crescando.sql.dialects import POSTGRES
from crescando.sql.parser.cursor import Cursor
from crescando_postgres.errors import PgError

_CONDITIONS = {
    "duplicate_column": "42701",
    "duplicate_object": "42710",
    "duplicate_schema": "42P06",
    "duplicate_table": "42P07",
    "undefined_column": "42703",
    "undefined_object": "42704",
    "undefined_table": "42P01",
}


@dataclass(frozen=True, slots=True)
class Guarded:
    """A statement, and the SQLSTATEs with which it may fail silently."""

    text: str
    ignored: frozenset[str]


def read_guarded(cursor: Cursor, _verb: str) -> Guarded:
    """Read what follows DO."""
    try:
        has_language = cursor.accept("language plpgsql")
        body = cursor.value_of("string")
        if not has_language:
            cursor.accept("language plpgsql")
        if cursor.key() == "language":
            raise cursor.error()
        return _block(Cursor.of(body, POSTGRES))
    except PgError:
        hint = "A block can only be: BEGIN ddl; EXCEPTION WHEN duplicate_object THEN NULL; END."
        raise PgError("0A000", "DO is not supported", hint=hint) from None


def _block(cursor: Cursor) -> Guarded:
    cursor.expect("begin")
    if cursor.key() not in ("create", "alter", "drop") or cursor.key(1) == "database":
        raise cursor.error()
    text = cursor.source(";")
    cursor.expect("; exception when")
    conditions = [cursor.expect(*_CONDITIONS)]
    while cursor.accept("or", "then null ; when"):
        conditions.append(cursor.expect(*_CONDITIONS))
    cursor.expect("then null ; end")
    cursor.finish()
    return Guarded(text, frozenset(_CONDITIONS[each] for each in conditions))
