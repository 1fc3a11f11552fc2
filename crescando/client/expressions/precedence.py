"""Gives IS the precedence that it has in PostgreSQL: below the comparisons and above NOT.

sqlglot binds IS more tightly than a comparison, so its operands are put in parentheses first. The same
pass rejects chained comparisons in expression strings, where ``0 < a < 1`` would be read as Python.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from crescando.client.expressions.lexer import COMPARISONS, Token
from crescando.client.expressions.syntax import ends_operand
from crescando.errors import SqlError

_TESTS = frozenset({"is", "isnull", "notnull"})
_RANGES = frozenset({"in", "like", "ilike", "between"})
_SEPARATORS = frozenset({",", "and", "or", "when", "then", "else"})
_CLAUSES = frozenset({"select", "set", "where", "on", "having", "qualify", "returning"})
_PHRASES = frozenset({
    ("select", "all"), ("select", "distinct"), ("(", "all"), ("(", "distinct"),
    ("group", "by"), ("order", "by"), ("partition", "by"),
})  # fmt: skip
_CONTINUATIONS = _RANGES | {"not", "escape", "over", "filter", "within", "with", "without", "time", "zone"}
"""Words that do not end an expression when they follow an operand."""


@dataclass(slots=True)
class _Level:
    """The state within one pair of parentheses, or one CASE."""

    start: int
    """The index in the output at which the current predicate begins."""
    has_comparison: bool = False
    n_betweens: int = 0
    distinct_start: int | None = None
    """Likewise for the right operand of IS DISTINCT FROM."""
    clause: str = ""
    awaits_assignment: bool = False
    is_distinct_on: bool = False


def grouped(text: str, tokens: Sequence[Token], *, is_statement: bool) -> list[Token]:
    """Return the tokens with parentheses around each operand of IS that contains a comparison."""
    words = [_word(tokens, at) for at in range(len(tokens))]
    for at in range(1, len(words) - 1):
        if words[at] == "not" and words[at + 1] == "null" and words[at - 1] not in _CLAUSES:
            words[at] = "notnull" if ends_operand(tokens[at - 1]) else "not"
    if is_statement and _TESTS.isdisjoint(words):
        return list(tokens)
    result: list[Token] = []
    levels = [_Level(0)]

    def enclose(level: _Level, start: int) -> None:
        if level.has_comparison and start < len(result):
            result.insert(start, Token("operator", "(", result[start].start))
            result.append(Token("operator", ")", result[-1].start))
        level.has_comparison, level.distinct_start = False, None

    for at, (token, word) in enumerate(zip(tokens, words, strict=True)):
        level, before, after = levels[-1], words[at - 1] if at else "", "".join(words[at + 1 : at + 2])
        ends_between = word == "and" and level.n_betweens > 0
        if level.distinct_start is not None and not ends_between and _ends_predicate(tokens, at, word):
            enclose(level, level.distinct_start)
        if word == "is" or (is_statement and word in _TESTS):
            enclose(level, level.start)
        result.append(token)
        is_clause = is_statement and word in _CLAUSES
        if word in ("(", "case"):
            levels.append(
                _Level(len(result), is_distinct_on=words[max(at - 2, 0) : at] == ["distinct", "on"])
            )
        elif word in (")", "end") and len(levels) > 1:
            if levels.pop().is_distinct_on:
                levels[-1].start = len(result)
        elif ends_between:
            level.n_betweens -= 1
        elif (
            word in _SEPARATORS
            or is_clause
            or (is_statement and (before, word) in _PHRASES)
            or (word == "=" and level.awaits_assignment)
            or (word == "not" and before != "is" and after not in _RANGES)
        ):
            level.start, level.has_comparison = len(result), False
            level.clause = word if is_clause else level.clause
            level.awaits_assignment = level.clause == "set" and word in ("set", ",")
        elif word in COMPARISONS or word in _RANGES:
            if level.has_comparison and not is_statement:
                problem = "comparisons cannot be chained; join them with AND, or put one in parentheses"
                raise SqlError(problem, text, token.start)
            level.has_comparison = True
            level.n_betweens += word == "between"
        elif (before, word) == ("distinct", "from"):
            level.distinct_start = len(result)
    if levels[-1].distinct_start is not None:
        enclose(levels[-1], levels[-1].distinct_start)
    return result


def _word(tokens: Sequence[Token], at: int) -> str:
    """Return a token's keyword or operator in lower case; an empty string for a value or a known name."""
    token = tokens[at]
    is_name = token.kind == "word" and at > 0 and tokens[at - 1].text == "."
    if token.is_word("isnull", "notnull", "ilike"):  # Not reserved: operators only after an operand.
        is_name = at == 0 or not ends_operand(tokens[at - 1])
    return token.text.lower() if token.kind in ("word", "keyword", "operator") and not is_name else ""


def _ends_predicate(tokens: Sequence[Token], at: int, word: str) -> bool:
    if tokens[at].kind == "end" or word in (",", ")"):
        return True
    is_word = tokens[at].kind in ("word", "quoted")
    return is_word and word not in _CONTINUATIONS and ends_operand(tokens[at - 1])
