"""Runs the statements of a dump. What the store refuses, but no row depends on, is skipped with a warning."""

import re
from collections.abc import Callable

from crescando.errors import PostgresError, StatementError
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan

_UNSUPPORTED = ("0A000", "42883", "42704")
"""The SQLSTATEs of a missing feature, function or operator, and type."""

_SKIPPED = (
    # The target of a dump can lack a sequence, or have kept it from an earlier load.
    ("a statement on a sequence", re.compile(r"(?i)create\s+sequence\s"), ("42P07",)),
    (
        "a statement on a sequence",
        re.compile(r"(?i)(?:alter|drop)\s+sequence\s|select\s+(?:pg_catalog\.)?setval\("),
        ("42P01",),
    ),
    ("an index", re.compile(r"(?i)create\s+index\s"), (*_UNSUPPORTED, "42601")),
    ("a comment", re.compile(r"(?i)comment\s+on\s"), (*_UNSUPPORTED, "42P01")),
    (
        "a default",
        re.compile(r'(?is)alter\s+table\s.*\salter\s+column\s+(?:\w+|"(?:[^"]|"")+")\s+set\s+default\s'),
        _UNSUPPORTED,
    ),
)
"""The description and the pattern of each statement that is skipped after one of some errors."""

_CREATE_TABLE = re.compile(r"(?i)create\s+(?:unlogged\s+)?table\s")
_AFTER_DEFAULT = ("not", "null", "constraint", "check", "unique", "primary", "references", "collate")


def run_leniently[T](run: Callable[[str], T], statement: str, warn: Callable[[str], None]) -> T | None:
    """Run a statement and return its result, or None if it was skipped."""
    while True:
        try:
            return run(statement)
        except StatementError as error:
            reason = error.message if isinstance(error, PostgresError) else str(error)
            for what, pattern, sqlstates in _SKIPPED:
                if error.sqlstate in sqlstates and pattern.match(statement):
                    warn(f"skipped {what}, {_excerpt(statement)}: {reason}")
                    return None
            if (span := _refused_default(statement, error)) is None:
                raise
        start, end = span
        warn(f"skipped {_excerpt(statement[start:end])} in {_excerpt(statement.partition('(')[0])}: {reason}")
        statement = statement[:start] + statement[end:]


def _excerpt(sql: str) -> str:
    words = " ".join(sql[:1_000].split())
    return words if len(words) <= 80 else f"{words[:80]}..."


def _refused_default(statement: str, error: StatementError) -> tuple[int, int] | None:
    """Return the offsets of the DEFAULT clause in CREATE TABLE that an error points into, if any."""
    is_unsupported = error.sqlstate in _UNSUPPORTED and _CREATE_TABLE.match(statement)
    if not (is_unsupported and isinstance(error, PostgresError) and error.position):
        return None
    start, depth, previous = None, 0, ""
    for token in scan(statement, POSTGRES):
        is_end = token.text in (",", ")") or (token.is_word(*_AFTER_DEFAULT) and previous != "default")
        if start is not None and depth == 1 and is_end:
            if start < error.position <= token.start:
                return start, token.start
            start = None
        elif depth == 1 and token.is_word("default"):
            start = token.start
        depth += (token.text in ("(", "[") or token.is_word("case")) - (
            token.text in (")", "]") or token.is_word("end")
        )
        previous = token.text.lower()
    return None
