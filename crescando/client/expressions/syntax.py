"""Rewrites the tokens of INTERVAL, TRIM, POSITION and SUBSTRING as plain calls, before `tree` parses them.

It also finds non-reserved keywords. Words such as INTERVAL and ESCAPE are keywords only where a column cannot
stand, so they remain usable as unquoted column names.
"""

from __future__ import annotations

from collections.abc import Sequence

from crescando.client.expressions.interval import unit_of
from crescando.client.expressions.lexer import KEYWORDS, Token

_OPERATOR_WORDS = KEYWORDS - {"date", "timestamp", "end", "null", "true", "false"}
_INFIX = ("ilike", "escape", "for")
_SEPARATORS = {"position": ("in",), "substring": ("from", "for"), "substr": ("from", "for")}
_TRIMS = {"both": "trim", "leading": "ltrim", "trailing": "rtrim"}


def rewritten(tokens: Sequence[Token]) -> list[Token]:
    """Return the tokens in the syntax that the parser is given."""
    result = list(tokens)
    at = 0
    while at < len(result) - 1:
        token = result[at]
        word = token.text.lower() if token.kind == "word" else ""
        if _is_keyword(result, at):
            result[at] = Token("keyword", word, token.start)
        elif word == "interval":
            _interval(result, at)
        elif word == "double" and result[at + 1].is_word("precision"):
            del result[at + 1]
        elif word == "trim" and result[at + 1].text == "(":
            _trim(result, at)
        elif word in _SEPARATORS and result[at + 1].text == "(":
            expected = list(_SEPARATORS[word])
            for index in _top_level(result, at + 1):
                if result[index].is_word(*expected[:1]) and ends_operand(result[index - 1]):
                    result[index] = Token("operator", ",", result[index].start)
                    del expected[0]
        at += 1
    return result


def ends_operand(token: Token) -> bool:
    """Check whether a token can be the last one of an operand."""
    if token.kind in ("operator", "keyword"):
        return token.text == ")"
    return not token.is_word(*_OPERATOR_WORDS)


def _is_keyword(tokens: Sequence[Token], at: int) -> bool:
    if not tokens[at].is_word("ilike", "escape", "distinct"):
        return False
    before = at - 2 if at and tokens[at - 1].is_word("not") else at - 1
    if before < 0:
        return False
    return tokens[before].is_word("is") if tokens[at].is_word("distinct") else ends_operand(tokens[before])


def _top_level(tokens: Sequence[Token], opening: int) -> list[int]:
    """Return the indexes from a parenthesis to its match, without nested contents."""
    indexes, depth = [], 0
    for at in range(opening, len(tokens)):
        depth += (tokens[at].text == "(") - (tokens[at].text == ")")
        if depth <= 1:
            indexes.append(at)
        if depth == 0:
            break
    return indexes


def _interval(tokens: list[Token], at: int) -> None:
    """Rewrite ``INTERVAL n DAY`` as ``interval(n, 'DAY')``, ``INTERVAL '1 day'`` as ``interval('1 day')``."""
    start = tokens[at].start
    last = at + 2 if tokens[at + 1].text in ("-", "+") and at + 2 < len(tokens) else at + 1
    if tokens[last].text == "(":
        last = _top_level(tokens, last)[-1]
    if not ends_operand(tokens[last]) or tokens[last].is_word(*_INFIX):
        return
    arguments = tokens[at + 1 : last + 1]
    if last + 1 < len(tokens) and unit_of(tokens[last + 1].text):
        last += 1
        arguments += [Token("operator", ",", start), Token("string", f"'{tokens[last].text}'", start)]
    elif arguments[0].kind != "string":
        return
    tokens[at + 1 : last + 1] = [Token("operator", "(", start), *arguments, Token("operator", ")", start)]


def _trim(tokens: list[Token], at: int) -> None:
    """Rewrite ``trim(LEADING x FROM s)`` as ``ltrim_from(x, s)``, which keeps parameters in order."""
    index = next((each for each in _top_level(tokens, at + 1) if tokens[each].is_word("from")), None)
    if index is None:
        return
    side = _TRIMS.get(tokens[at + 2].text.lower())
    start = tokens[at].start
    characters = tokens[at + (3 if side else 2) : index]
    name = side or "trim"
    if characters:
        name += "_from"
        characters.append(Token("operator", ",", start))
    tokens[at : index + 1] = [Token("word", name, start), tokens[at + 1], *characters]
