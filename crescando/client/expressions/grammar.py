"""Syntax rules that sqlglot does not enforce.

Its parser accepts missing operands, stray commas and clauses in any order, and keeps only the last of two
WHERE clauses in an UPDATE. This pass rejects such statements and bounds their nesting.

An expression string has no clauses, and may have the omissions that sqlglot tolerates, as in ``a IN``.
Only its commas, adjacent values and nesting are checked.
"""

from __future__ import annotations

from dataclasses import dataclass, field

from crescando.client.expressions.lexer import COMPARISONS, NESTING_MAX, Token, syntax_error
from crescando.errors import SqlError

# fmt: off
_CLAUSES = (
    "select", "set", "from", "where", "group", "having", "window", "qualify", "order", "limit", "returning",
)
_RANKS = {word: rank for rank, word in enumerate(_CLAUSES)}
_SET_OPERATORS = frozenset({"union", "intersect", "except"})
_INFIX = frozenset({
    *_CLAUSES[1:], *_SET_OPERATORS, *COMPARISONS, ",", "/", "%", "||", "::", ".", "and", "as", "between",
    "else", "fetch", "ilike", "in", "is", "join", "like", "offset", "on", "or", "then", "using", "when",
})
_NEEDS_MORE = _INFIX | {"(", "+", "-", "by", "distinct", "escape", "into", "not", "over", "select"}
_CANNOT_BEGIN = _INFIX | {")", "", "end", "asc", "desc"}
_PAIRS = frozenset({
    ("(", ")"), ("(", "order"), ("(", "where"), ("distinct", "from"), ("distinct", "on"),
    ("not", "between"), ("not", "ilike"), ("not", "in"), ("not", "like"),
})
_NEVER = frozenset({("asc", "desc"), ("or", "into"), ("all", ","), ("all", "from")})
_EXPRESSION_SYNTAX = frozenset({"(", ")", ",", "+", "-", "case", "end", "not", "value"})
"""What `check` sees of an expression string; it treats any other token as a name."""
RESERVED = frozenset({
    *filter(str.isalpha, _CANNOT_BEGIN), "all", "any", "case", "cast", "collate", "cross", "default",
    "distinct", "false", "for", "inner", "into", "lateral", "not", "null", "outer", "select", "tablesample",
    "true", "values", "with",
}) - {"window"}
"""Words that are names only in double quotes or after a dot."""
# fmt: on


def unexpected(text: str, token: Token) -> SqlError:
    """Return a syntax error, with a hint if the token may have been meant as a name."""
    error = syntax_error(text, token)
    if token.is_word("order", "group", "end", "desc", "default", "offset", "limit", "values", "set", "cast"):
        return SqlError(f"{error.message}; if it is a name, put it in double quotes", text, token.start)
    return error


def nesting_error(text: str, at: int, how: str, *, is_statement: bool) -> SqlError:
    """Return the error for input that is nested too deeply."""
    return SqlError(f"the {'statement' if is_statement else 'expression'} is nested {how}", text, at)


@dataclass(slots=True)
class _Level:
    """The state within one pair of parentheses, or one CASE."""

    closer: str
    rank: int = -1  # The index in `_CLAUSES` of the latest clause.
    awaited: list[str] = field(default_factory=list)  # The AND or THEN still due.
    items: list[str] | None = None
    item_start: int = 0
    is_using: bool = False


def check(text: str, tokens: list[Token], *, is_statement: bool) -> dict[int, list[str]]:
    """Check the tokens, and return the items of each SELECT and RETURNING list by the keyword's offset."""
    lists: dict[int, list[str]] = {}
    levels = [_Level("")]
    before, n_prefixes = "", 0
    needs_more = _NEEDS_MORE if is_statement else ("(", ",")
    for at, token in enumerate(tokens):
        word, level = _word(tokens, at), levels[-1]
        if not is_statement and word not in _EXPRESSION_SYNTAX:
            word = "name"
        if before in needs_more and word in _CANNOT_BEGIN and (before, word) not in _PAIRS:
            raise unexpected(text, token)
        if (before, word) in _NEVER:
            raise syntax_error(text, token)
        if before == word == "value":
            raise syntax_error(text, token, "an operator or comma is missing")
        if level.is_using and word == ".":
            raise syntax_error(text, token, "USING takes column names without a table name")
        is_clause = word in _RANKS and before not in ("distinct", "within")
        is_closer = word in (")", "end", "")
        is_break = is_clause or is_closer or word in _SET_OPERATORS or word in (",", "offset", "fetch")
        if level.awaited and (is_break or word in ("and", "then", "when", "else")):
            if word == level.awaited[-1]:
                level.awaited.pop()
            elif word != "and":
                raise syntax_error(text, token, f"expected {level.awaited[-1].upper()}")
        if level.items is not None:
            if is_break:
                last = tokens[at - 1]
                level.items.append(text[level.item_start : last.start + len(last.text)])
                level.items = level.items if word == "," else None
            if word == "," or (before == "select" and word in ("all", "distinct")):
                level.item_start = tokens[at + 1].start
        if is_clause:
            lacks_select = word == "from" and level.rank < 0 and not level.closer and before != "delete"
            if lacks_select:
                raise syntax_error(text, token, "expected SELECT ... FROM or DELETE FROM")
            if _RANKS[word] <= level.rank:
                raise syntax_error(text, token, "the clause is repeated or out of order")
            level.rank = _RANKS[word]
            if word in ("select", "returning"):
                level.items = lists[token.start] = []
                level.item_start = tokens[at + 1].start
        elif word in _SET_OPERATORS or (before, word) in (("on", "conflict"), ("do", "update")):
            level.rank, level.items = -1, None
        elif word in ("between", "when"):
            level.awaited.append("and" if word == "between" else "then")
        elif word in ("(", "case"):
            levels.append(_Level(")" if word == "(" else "end", is_using=before == "using"))
        elif is_closer and levels.pop().closer != word:
            raise syntax_error(
                text, token, f"expected {level.closer.upper()}" if level.closer else "unmatched"
            )
        n_prefixes = n_prefixes + 1 if word in ("not", "+", "-") else 0
        if len(levels) - 1 + n_prefixes > NESTING_MAX:
            raise SqlError(f"the statement is nested more than {NESTING_MAX} levels deep", text, token.start)
        before = word
    return lists


def _word(tokens: list[Token], at: int) -> str:
    """Return a token's keyword or operator, or else "name" or "value"."""
    token = tokens[at]
    if token.kind not in ("word", "operator", "end"):
        return "name" if token.kind == "quoted" else "value"
    word, before = token.text.lower(), tokens[at - 1]
    match word:
        case "by":
            is_keyword = before.is_word("group", "order", "partition")
        case "over":
            is_keyword = before.text == ")"
        case "escape":
            is_keyword = before.kind in ("string", "parameter")
        case "window":
            is_keyword = at + 2 < len(tokens) and tokens[at + 2].is_word("as")
        case _:
            is_keyword = word != "value" and not (before.text == "." and token.kind == "word")
    return word if is_keyword else "name"
