"""Splits scripts into statements."""

import re
from collections.abc import Iterator
from typing import NamedTuple

from crescando.sql.lexer import comment_end
from crescando.sql.lexicon import BRACKETED, SCRIPT_PART

_BLANK = " \t\r\n"
_OTHER_NAME = re.compile(rf"`[^`]*+`?|{BRACKETED}")
_ROUTINE = re.compile(
    r"create\s++(?:(?:or\s++replace|temp|temporary|constraint|definer\s*+=\s*+\S++)\s++)*+"
    r"(?:trigger|procedure|function|rule)\b",
    re.IGNORECASE,
)
_BLOCK = re.compile(
    r"""'[^']*+'|"[^"]*+"|(?P<open>\(|(?<![\w.])(?:begin|case)\b)"""
    r"|(?P<close>\)|(?<![\w.])end\b(?!\s++(?:if|loop|while|repeat)\b)(?:\s++case\b)?)",
    re.IGNORECASE,
)


class ScriptStatement(NamedTuple):
    """A statement of a script, with its offset."""

    text: str
    start: int


def located_statements(script: str, *, is_strict: bool = False) -> list[ScriptStatement]:
    """Split a script at semicolons outside quotes, comments and routine bodies, omitting empty statements.

    A malformed token extends its statement to the end, so that parsing it reports the error. Unless
    `is_strict`, backticks and brackets quote names.
    """
    if script[:1].isalpha() and ";" not in (only := script.rstrip(_BLANK).removesuffix(";")):
        return [ScriptStatement(only.rstrip(_BLANK), 0)]
    return [ScriptStatement(text, start) for text, start, _ in _parts(script, is_strict) if text]


def is_complete(script: str) -> bool:
    """Return whether a script ends with a semicolon outside quotes and comments."""
    ends = [is_ended for _, _, is_ended in _parts(script, False)]
    return bool(ends) and ends[-1]


def _parts(script: str, is_strict: bool) -> Iterator[tuple[str, int, bool]]:
    """Yield each statement without the comments around it, its offset, and whether a semicolon ends it."""
    start, stop, at, is_routine, depth = None, 0, 0, False, 0
    part = re.compile(SCRIPT_PART)  # Not at import, since it takes milliseconds.
    while at < len(script) and (found := part.match(script, at)):
        kind, at = str(found.lastgroup), found.end()
        if kind == "comment":
            if (at := comment_end(script, at)) >= 0:
                continue
            at = len(script)
        elif kind == "opaque" and not is_strict and (name := _OTHER_NAME.match(script, found.start(kind))):
            at = name.end()
        if found[kind] == ";" and depth <= 0:
            yield "" if start is None else script[start:stop].rstrip(_BLANK), start or 0, True
            start, is_routine, depth = None, False, 0
        elif found[kind]:
            if start is None:
                start = found.start(kind)
                is_routine = bool(_ROUTINE.match(script, start))
            stop = at
        # The body of a trigger or procedure has semicolons between BEGIN and END.
        if is_routine and kind == "plain":
            marks = _BLOCK.finditer(script, found.start(kind), at)
            depth += sum(bool(mark["open"]) - bool(mark["close"]) for mark in marks)
    if start is not None:
        yield script[start:stop].rstrip(_BLANK), start, False
