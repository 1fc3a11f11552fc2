"""Reads the expressions that the catalog stores: defaults, checks, index keys and the queries of views.

In the store's dialect they are kept as they are written, and need not be valid unless they are evaluated.
Only quotes, comments and pg_dump's spellings of IN and LIKE are replaced.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import pairwise

from crescando.sql.dialects import Level
from crescando.sql.parser.merges import Merges
from crescando.sql.printer import quoted, quoted_name
from crescando.sql.tokens import Token
from crescando.sql.tree import Node

_LIKES = {"!~~*": "NOT ILIKE", "~~*": "ILIKE", "!~~": "NOT LIKE", "~~": "LIKE"}


class StoredParser(Merges):
    """The part of the parser that produces ``stored`` nodes, whose value is the string for the catalog.

    In PostgreSQL's dialect it produces ordinary expressions, from which the binder derives those nodes.
    """

    def stored(self, *stops: str, above: Level = Level.ANY, is_verbatim: bool = False) -> Node:
        """Read an expression, which ends before one of `stops` or an operator that is not `above`.

        `is_verbatim` keeps its outer parentheses and its operators.
        """
        if self.is_postgres:
            return self.expression(above)
        tokens = self._operand_tokens(stops)
        standard = tokens if is_verbatim else self._standard(_without_parentheses(tokens))
        return Node("stored", tokens[0].start, self._joined(standard))

    def stored_query(self) -> tuple[Node, str]:
        """Read the rest of the statement as a query, and return its string too."""
        first, tokens = self.at, self.tokens[self.at : -1]
        if self.is_postgres or ";" in self.keys or all(each.kind != "other" for each in tokens):
            return self.query(), self.text[self.tokens[first].start : self.peek(-1).end]
        tokens = self._standard(_without_parentheses(tokens))
        self.keys[first : len(self.tokens) - 1] = [each.text.lower() for each in tokens]
        self.tokens[first:-1] = tokens
        return self.query(), self._joined(tokens)

    def _operand_tokens(self, stops: Sequence[str]) -> list[Token]:
        """Consume tokens up to a comma, a closing parenthesis or one of `stops`, at the outermost level."""
        first, depth = self.at, 0
        while (key := self.key()) not in ("", ";"):
            if depth == 0 and (key in (",", ")") or (self.at > first and key in stops)):
                break
            if self.peek().kind == "parameter":
                raise self.unsupported("a parameter in a definition", "write the value")
            depth += (key in ("(", "[", "case")) - (key in (")", "]", "end"))
            self.at += 1
        if depth or self.at == first:
            raise self.error("expected )" if depth else "expected an expression")
        return self.tokens[first : self.at]

    def _standard(self, tokens: list[Token]) -> list[Token]:
        """Replace ``~~`` by LIKE, ``= ANY ((ARRAY[a, b])::type[])`` by IN, and likewise their negations."""
        result, at = list[Token](), 0
        while at < len(tokens):
            start, words = tokens[at].start, [each.text.lower() for each in tokens[at : at + 5]]
            membership = {"= any": "IN", "<> all": "NOT IN"}.get(" ".join(words[:2]))
            if like := next((each for each in _LIKES if self.text.startswith(each, start)), ""):
                result += (Token("word", each, start) for each in _LIKES[like].split())
                at += len(like)
            elif membership and words[2:] in (["(", "array", "["], ["(", "(", "array"]):
                opening = at + words.index("array") + 1
                result += (Token("word", each, start) for each in membership.split())
                items = tokens[opening + 1 : _closing(tokens, opening)]
                result += Token("operator", "(", start), *items, Token("operator", ")", start)
                at = _closing(tokens, at + 2) + 1
            else:
                result.append(tokens[at])
                at += 1
        return result

    def _joined(self, tokens: Sequence[Token]) -> str:
        """Return tokens as SQL without comments, with standard quotes around names and strings."""
        parts = []
        for before, token in pairwise([tokens[0], *tokens]):
            is_new = any(
                x.kind == "word" and not self.text.startswith(x.text, x.start) for x in (before, token)
            )
            has_gap = is_new or before.end < token.start
            parts.append(" " * (has_gap and before.text != "(" and token.text != ")"))
            quote = {"string": quoted, "quoted": quoted_name}.get(token.kind)
            parts.append(quote(token.value) if quote else token.text)
        return "".join(parts).lstrip()


def _without_parentheses(tokens: list[Token]) -> list[Token]:
    while len(tokens) > 2 and tokens[0].text == "(" and _closing(tokens, 0) == len(tokens) - 1:
        tokens = tokens[1:-1]
    return tokens


def _closing(tokens: Sequence[Token], opening: int) -> int:
    depth = 0
    for at in range(opening, len(tokens)):
        depth += (tokens[at].text in ("(", "[")) - (tokens[at].text in (")", "]"))
        if depth == 0:
            return at
    return len(tokens)
