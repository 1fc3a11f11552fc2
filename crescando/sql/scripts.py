"""Splits scripts of the store's dialect into statements."""

from __future__ import annotations

import re
from collections.abc import Iterator

from crescando.sql.lexer import BRACKETED, DOLLAR_TAG, ESCAPED, SPACE

OPAQUE = (
    rf"""(?<!\w){ESCAPED}|'[^']*+'?|"[^"]*+"?|`[^`]*+`?|{BRACKETED}"""
    rf"|(?<!\w)(?P<tag>{DOLLAR_TAG})[\s\S]*?(?:(?P=tag)|\Z)"
)
"""Matches a string or a quoted name in a script; one that is not closed extends to the end."""

_SCRIPT = re.compile(rf"""{SPACE}*+(;|{OPAQUE}|/\*.*|(?:[^;'"`[$/Ee-]++|[Ee](?!'))++|.|\Z)""", re.DOTALL)
_ROUTINE = re.compile(
    r"create\s++(?:(?:or\s++replace|temp|temporary|constraint|definer\s*+=\s*+\S++)\s++)*+"
    r"(?:trigger|procedure|function|rule)\b",
    re.IGNORECASE,
)
_BLOCK = re.compile(
    r"(?P<open>\(|(?<![\w.])(?:begin|case)\b)"
    r"|(?P<close>\)|(?<![\w.])end\b(?!\s++(?:if|loop|while|repeat)\b)(?:\s++case\b)?)",
    re.IGNORECASE,
)


def split_statements(script: str) -> list[str]:
    """Split a script at semicolons outside quotes, comments and routine bodies, omitting empty statements."""
    return [statement for statement, _ in _statements(script) if statement]


def is_complete(script: str) -> bool:
    """Return whether a script ends with a semicolon outside quotes and comments."""
    ends = [is_ended for _, is_ended in _statements(script)]
    return bool(ends) and ends[-1]


def _statements(script: str) -> Iterator[tuple[str, bool]]:
    start, is_routine, depth = None, False, 0
    for found in _SCRIPT.finditer(script):
        if found[1] == ";" and depth <= 0:
            yield "" if start is None else script[start : found.start()].rstrip(), True
            start, is_routine, depth = None, False, 0
        elif start is None and found[1]:
            start = found.start(1)
            is_routine = bool(_ROUTINE.match(script, start))
        # The body of a trigger or procedure has semicolons between BEGIN and END.
        if is_routine and not re.match(OPAQUE, found[1]):
            marks = _BLOCK.finditer(script, found.start(1), found.end())
            depth += sum(1 if mark["open"] else -1 for mark in marks)
    if start is not None:
        yield script[start:].rstrip(), False
