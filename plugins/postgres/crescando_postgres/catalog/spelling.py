"""Respells the stored SQL of views, constraints, indexes and defaults for PostgreSQL clients."""

from __future__ import annotations

import re
from functools import partial

from crescando.datatypes import TYPES
from crescando.engine.functions.formatting import quote_ident
from crescando.schema import DataType
from crescando_postgres.catalog.calls import with_public_calls

_TYPES = {
    kind.value: each.postgres[0].title
    for kind, each in TYPES.items()
    if not (kind is DataType.INT8 or kind.precision or each.element)
}
_WORDS = {"true": "true", "false": "false", "current_date": "CURRENT_DATE"}

_STRING = r"'(?:[^']|'')*+'"
_PART = re.compile(
    rf"""(?i)\bx'(?P<bytes>[0-9a-f]*)' | {_STRING} | "(?P<name>(?:[^"]|"")*+)"
    | \bAS\ (?P<type>{"|".join(_TYPES)})(?=(?:\[])?\)) | \b(?P<word>{"|".join(_WORDS)})\b""",
    re.VERBOSE,
)
_CAST_OF_ATOM = re.compile(rf"CAST\(({_STRING}|[-\w.]+(?:\(\))?) AS (\w+(?:\[])?)\)")
_ENCLOSED_CALL = re.compile(r"\((\w+\([^()]*\))\)")


def _respelled(keyword: str, found: re.Match[str]) -> str:
    if found["name"] == keyword:
        return keyword.upper()
    if found["name"]:
        return quote_ident(found["name"].replace('""', '"'))
    if found["type"]:
        return f"AS {_TYPES[found['type'].lower()]}"
    if found["bytes"] is not None:
        return f"'\\x{found['bytes']}'::bytea"
    return _WORDS[found["word"].lower()] if found["word"] else found[0]


def expression(sql: str, keyword: str = "") -> str:
    """Return SQL with PostgreSQL's type names and literals, and without needless quotes.

    The column named `keyword` is written as one, as ``VALUE`` is in the check of a domain.
    """
    return _PART.sub(partial(_respelled, keyword), with_public_calls(sql))


def index_key(sql: str) -> str:
    """Return a key of an index, where a function call needs no parentheses."""
    found = _ENCLOSED_CALL.fullmatch(sql)
    return found[1] if found else sql


def default(sql: str, stored_type: str, type_name: str) -> str:
    """Return a column's default. PostgreSQL hides the cast to the column's type, except for a string."""
    if sql == "CAST(now() AS timestamp_ntz)":  # A bare now() would follow the session's zone.
        return "(now() AT TIME ZONE 'utc'::text)"
    if (found := _CAST_OF_ATOM.fullmatch(sql)) and found[2] == stored_type:
        sql = found[1]
    return f"{sql}::{type_name}" if re.fullmatch(_STRING, sql) else expression(sql)
