"""Tokenizes statements, and splits scripts into statements."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from crescando.client.expressions.lexer import (
    BRACKETED,
    DOLLAR_TAG,
    ESCAPED,
    NUMBER,
    PARAMETER,
    SPACE,
    STRING,
    TYPED,
    Lexer,
    Token,
    TokenCursor,
)
from crescando.errors import SqlError

__all__ = ["LENGTH_MAX", "OPAQUE", "TOKENS_MAX", "Scanner", "TokenCursor", "is_complete", "split_statements"]

LENGTH_MAX = 16 << 20
"""Characters of one statement; more raise `SqlError`."""

TOKENS_MAX = 100_000
"""Tokens of one statement; more raise `SqlError`. INSERT rows of constants and parameters do not count."""

_CELL = re.compile(rf"[-+]?{NUMBER}|[Nn]?{STRING}|{ESCAPED}|{PARAMETER}|(?i:null|true|false)|{TYPED}")
_ROW = re.compile(rf"\s*+(,?)\s*+\(\s*+(?:{_CELL.pattern})(?:\s*+,\s*+(?:{_CELL.pattern}))*+\s*+\)")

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


class Scanner(Lexer):
    """Tokenizes one statement. Consecutive INSERT rows of constants and parameters become one token."""

    tokens_max = TOKENS_MAX

    def __init__(self, text: str) -> None:
        if len(text) > LENGTH_MAX:
            problem = f"the statement has more than {LENGTH_MAX:,} characters; split it, or use parameters"
            raise SqlError(problem, text, LENGTH_MAX)
        if not text.isascii() and (found := re.search(r"[\ud800-\udfff]", text)):
            raise SqlError("the statement is not valid Unicode: it has a lone surrogate", text, found.start())
        self._in_values = False
        super().__init__(text)
        if "\0" in text:  # Planners prefix their internal names with NUL.
            for token in self.tokens:
                if token.kind == "quoted" and "\0" in token.text:
                    raise SqlError("the quoted name contains NUL", text, token.start)

    def _keeps(self, token: Token) -> bool:
        # A trigger or function is refused by name, whatever the syntax of its body.
        is_unclosed = token.text in ("'", '"', "`", "/*") or (len(token.text) > 1 and token.text[0] == "$")
        return not is_unclosed and bool(self.tokens) and self.tokens[0].is_word("create", "drop", "alter")

    def _too_many_tokens(self, token: Token) -> SqlError:
        problem = f"the statement has more than {TOKENS_MAX:,} tokens; pass a long list as IN ?"
        return SqlError(problem, self.text, token.start)

    def _read_constants(self, previous: Token, depth: int, start: int) -> int:
        if depth == 0 and previous.kind == "word":
            self._in_values = previous.is_word("values") and self.tokens[0].is_word("insert", "replace")
        if not self._in_values or depth != 0 or previous.text == ")":
            return start
        rows: list[list[Any]] = []
        at = start
        while (row := _ROW.match(self.text, at)) and bool(row[1]) == bool(rows):
            cells = _CELL.finditer(self.text, at, row.end())
            rows.append([self._value(cell[0], cell.start()) for cell in cells])
            at = row.end()
        if rows:
            self._add_constants(start, rows)
        return at
