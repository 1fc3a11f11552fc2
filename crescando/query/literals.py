"""Replaces literals by parameters, so that statements which differ only in constants share a plan.

In SET, WHERE and ON clauses, whole operands of comparisons, BETWEEN, LIKE, IN and SET are replaced, as is the
integer in ``= column + 1``. So are the whole values of a plain INSERT of one row. Any other literal can
decide a type, an ordinal or an output name. So can one in a subquery among the outputs, but only single
operations and shared joins use the result, and they have no such subquery.
"""

from __future__ import annotations

import re

from crescando.client.binder.normalize import KEY_LENGTH_MAX
from crescando.errors import StatementError
from crescando.sql.lexer import number, typed_literal
from crescando.sql.lexicon import NUMBER, STRING

_VERB = re.compile(r"\s*+(?:select|update|delete|insert)\b", re.IGNORECASE | re.ASCII)
_LITERAL = re.compile(rf"-?{NUMBER}|(?:(?:date|timestamp)\s*+)?{STRING}", re.IGNORECASE)
_ONE = f"(?:{_LITERAL.pattern})"
_END = r"(?=\s*+(?:[,);]|\Z|(?:and|or|where|group|order|limit|returning|join|inner|left)\b))"
_NAME = r'(?:[^\W\d]\w*+|"[^"]*+")'
_WORDS = r"[a-z](?:[a-z_\s]|\((?:[a-z_\s]|\(\))*+\))*+"
"""A value without literals, such as DEFAULT or ``now()``."""
_CELL = re.compile(rf"(?:(?P<literal>{_ONE})|{_WORDS})(?=\s*+[,)])", re.IGNORECASE)
_INSERT = re.compile(
    rf"\s*+insert\s++into\s++{_NAME}\s*+(?:\((?:\s*+{_NAME}\s*+,?)++\)\s*+)?values\s*+"
    rf"\((?P<row>(?:\s*+(?:{_ONE}|{_WORDS})\s*+(?:,(?!\s*+\))|(?=\))))++\))"
    rf"\s*+(?:returning\b(?:\s*+(?:{_NAME}|[,.*]))++)?[\s;]*+",
    re.IGNORECASE,
)
_PART = re.compile(
    rf"(?P<operands>(?:[=<>]|like\s)\s*+{_ONE}{_END}|between\s++{_ONE}\s++and\s++{_ONE}{_END}"
    rf"|in\s*+\(\s*+{_ONE}(?:\s*+,\s*+{_ONE})*+\s*+\))"
    rf"|=\s*+{_NAME}\s*+(?!--)[-+]\s*+(?P<amount>-?[0-9]{{1,18}}){_END}"
    r"|(?P<start>(?:where|set|join)\b)|(?P<stop>(?:group|having|order|limit|returning)\b)"
    r"|(?P<nested>select\b)|(?P<source>from\b)"
    r"|(?P<refused>(?:filter|over|case)\b|e'|--|/\*|[?$]|(?<!:):(?!:))"
    rf'|(?:\.\s*+(?=[^\W\d]))?\w++|{STRING}|"[^"]*+"|`[^`]*+`|\[[^\][]*+\]',
    re.IGNORECASE,
)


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
    at, is_query = 0, verb[0][-1] in "tT"
    is_active = is_paused = is_ended = False  # The outputs of a subquery are a pause.
    try:
        for part in _PART.finditer(text, verb.end()):
            kind = part.lastgroup
            if kind == "refused" or (kind == "nested" and not is_query):
                return None
            if kind == "stop":
                is_active, is_ended = False, True
            elif kind == "nested":
                is_active, is_paused = False, is_active or is_paused
            elif kind == "source":
                is_active, is_paused = is_active or (is_paused and not is_ended), False
            elif kind == "start":
                # In a query, SET can only be a name.
                is_active |= not is_ended and not (is_query and part[0].lower() == "set")
            elif kind and is_active:
                fragments += text[at : part.start(kind)], _LITERAL.sub(replace, part[kind])
                at = part.end()
    except (StatementError, UnicodeError):
        return None
    return ("".join(fragments) + text[at:], tuple(values)) if values else None


def _lift_row(text: str) -> tuple[str, tuple[object, ...]] | None:
    if not (insert := _INSERT.fullmatch(text)):
        return None
    (start, stop), cells, values = insert.span("row"), list[str](), list[object]()
    try:
        for cell in _CELL.finditer(text, start, stop):
            cells.append("?" if cell["literal"] else cell[0].strip())
            values += [_value(cell["literal"])] if cell["literal"] else []
    except (StatementError, UnicodeError):
        return None
    return (text[:start] + ", ".join(cells) + text[stop - 1 :], tuple(values)) if values else None


def _value(source: str) -> object:
    if source[0] != "'":
        return typed_literal(source) if source[-1] == "'" else number(source)
    source.encode()  # Rejects lone surrogates, as the tokenizer does.
    return source[1:-1].replace("''", "'")
