"""Replaces literals by parameters, so that statements which differ only in constants share a plan.

In SET, WHERE and ON clauses, whole operands of comparisons, BETWEEN, LIKE, IN and SET are replaced, as is the
integer in ``= column + 1``. So are the whole values of a plain INSERT of one row. Any other literal can
decide a type, an ordinal or an output name. So can one in a subquery among the outputs, which is left as it
is.
"""

from __future__ import annotations

import re

from msgspec import Struct

from crescando.errors import StatementError
from crescando.expressions.binder.normalize import KEY_LENGTH_MAX
from crescando.sql.lexer import number, typed_literal
from crescando.sql.lexicon import NUMBER, STRING

_VERB = re.compile(r"\s*+(?:select|with|update|delete|insert)\b", re.IGNORECASE | re.ASCII)
_LITERAL = re.compile(rf"-?{NUMBER}|(?:(?:date|timestamp)\s*+)?{STRING}", re.IGNORECASE)
_ONE = f"(?:{_LITERAL.pattern})"
_END = r"(?=\s*+(?:[,);]|\Z|(?:and|or|where|group|order|limit|returning|join|inner|left)\b))"
_NAME = r'(?:[^\W\d]\w*+|"[^"]*+")'
_WORDS = r"[a-z](?:[a-z_\s]|\((?:[a-z_\s]|\(\))*+\))*+"
"""A value without literals, such as DEFAULT or ``now()``."""
_CELL = rf"(?i)(?:(?P<literal>{_ONE})|{_WORDS})(?=\s*+[,)])"
_INSERT = (
    rf"(?i)\s*+insert\s++into\s++{_NAME}\s*+(?:\((?:\s*+{_NAME}\s*+,?)++\)\s*+)?values\s*+"
    rf"\((?P<row>(?:\s*+(?:{_ONE}|{_WORDS})\s*+(?:,(?!\s*+\))|(?=\))))++\))"
    rf"\s*+(?:returning\b(?:\s*+(?:{_NAME}|[,.*]))++)?[\s;]*+"
)
_INSERT_START = re.compile(r"\s*+insert", re.IGNORECASE)
"""Other statements need not compile the last two patterns."""
_PART = re.compile(
    rf"(?P<operands>(?:[=<>]|like\s)\s*+{_ONE}{_END}|between\s++{_ONE}\s++and\s++{_ONE}{_END}"
    rf"|in\s*+\(\s*+{_ONE}(?:\s*+,\s*+{_ONE})*+\s*+\))"
    rf"|=\s*+{_NAME}\s*+(?!--)[-+]\s*+(?P<amount>-?[0-9]{{1,18}}){_END}"
    r"|(?P<keyword>(?:select|from|where|set|join|group|having|order|limit|returning)\b)"
    r"|(?P<open>\()|(?P<close>\))|(?P<write>(?:insert\s++into|delete\s++from|(?<!for\s)(?<!key\s)update)\b)"
    r"|(?P<refused>e'|--|/\*|[?$]|(?<!:):(?!:))|distinct\s++from\b|as\s++\w++"
    rf'|(?:\.\s*+(?=[^\W\d]))?\w++|{STRING}|"[^"]*+"|`[^`]*+`|\[[^\][]*+\]',
    re.IGNORECASE,
)


class _Nesting(Struct):
    """The statement, or a part of it in parentheses."""

    clause: str = ""
    is_own: bool = True
    """Whether it has clauses of its own. Those in the parentheses of a call do not count."""
    is_fixed: bool = False
    """Whether it is within an output or a key."""


_LIFTED = ("where", "set", "join")
_WITH_LIFTED_SUBQUERIES = ("", "from", "having", *_LIFTED)


def lift(text: str) -> tuple[str, tuple[object, ...]] | None:
    """Return the statement with ``?`` for its literals, and their values; None if it must run as written."""
    if len(text) > KEY_LENGTH_MAX or not (verb := _VERB.match(text)):
        return None
    values: list[object] = []

    def replace(literal: re.Match[str]) -> str:
        values.append(_value(literal[0]))
        return " ? "

    if verb[0].lower().endswith("insert"):
        return _lift_row(text)
    fragments: list[str] = []
    first = verb[0].lstrip().lower()
    at, is_query = 0, first in ("select", "with")
    level, outer = _Nesting("select" if first == "select" else ""), list[_Nesting]()
    try:
        for part in _PART.finditer(text, verb.end()):
            if (kind := part.lastgroup) is None:
                continue
            if kind == "keyword":
                word = part[0].lower()
                if word == "select" and not is_query:
                    return None
                level.is_own |= word == "select"
                if level.is_own and not (is_query and word == "set"):  # In a query, SET can only be a name.
                    level.clause = word
                level.is_fixed |= word == "returning"
            elif kind == "open":
                outer.append(level)
                is_fixed = level.is_fixed or level.clause not in _WITH_LIFTED_SUBQUERIES
                level = _Nesting(level.clause, level.clause == "from", is_fixed)
            elif kind == "close" and outer:
                level = outer.pop()
            elif kind in ("refused", "write", "close"):
                return None
            elif level.clause in _LIFTED and not level.is_fixed:
                fragments += text[at : part.start(kind)], _LITERAL.sub(replace, part[kind])
                at = part.end()
    except StatementError, UnicodeError:
        return None
    return ("".join(fragments) + text[at:], tuple(values)) if values else None


def _lift_row(text: str) -> tuple[str, tuple[object, ...]] | None:
    if not (_INSERT_START.match(text) and (insert := re.fullmatch(_INSERT, text))):
        return None
    (start, stop), cells, values = insert.span("row"), list[str](), list[object]()
    try:
        for cell in re.compile(_CELL).finditer(text, start, stop):
            cells.append("?" if cell["literal"] else cell[0].strip())
            values += [_value(cell["literal"])] if cell["literal"] else []
    except StatementError, UnicodeError:
        return None
    return (text[:start] + ", ".join(cells) + text[stop - 1 :], tuple(values)) if values else None


def _value(source: str) -> object:
    if source[0] != "'":
        return typed_literal(source) if source[-1] == "'" else number(source)
    source.encode()  # Rejects lone surrogates, as the tokenizer does.
    return source[1:-1].replace("''", "'")
