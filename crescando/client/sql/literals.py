"""Replaces literals by parameters, so that statements which differ only in constants share a plan.

Only whole operands of comparisons, BETWEEN, LIKE, IN and SET are replaced, and only in SET, WHERE and ON
clauses. Any other literal can decide a type, an ordinal or an output name. So can one in a subquery among the
outputs, but only single operations and shared joins use the result, and they have no such subquery.
"""

from __future__ import annotations

import re

from crescando.client.binder.normalize import KEY_LENGTH_MAX
from crescando.client.expressions.lexer import NUMBER, STRING, number, typed_literal
from crescando.errors import StatementError

_VERB = re.compile(r"\s*+(?:select|update|delete)\b", re.IGNORECASE | re.ASCII)
_LITERAL = re.compile(rf"-?{NUMBER}|(?:(?:date|timestamp)\s*+)?{STRING}", re.IGNORECASE)
_ONE = f"(?:{_LITERAL.pattern})"
_END = r"(?=\s*+(?:[,);]|\Z|(?:and|or|where|group|order|limit|returning|join|inner|left)\b))"
_PART = re.compile(
    rf"(?P<operands>(?:[=<>]|like\s)\s*+{_ONE}{_END}|between\s++{_ONE}\s++and\s++{_ONE}{_END}"
    rf"|in\s*+\(\s*+{_ONE}(?:\s*+,\s*+{_ONE})*+\s*+\))"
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
        source = literal[0]
        if source[0] == "'":
            source.encode()  # Rejects lone surrogates, as the tokenizer does.
            values.append(source[1:-1].replace("''", "'"))
        else:
            values.append(typed_literal(source) if source[-1] == "'" else number(source))
        return " ? "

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
                fragments += text[at : part.start()], _LITERAL.sub(replace, part[0])
                at = part.end()
    except (StatementError, UnicodeError):
        return None
    return ("".join(fragments) + text[at:], tuple(values)) if values else None
