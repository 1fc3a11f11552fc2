"""Parses expressions in the store's grammar, as the catalog stores them. `strings` adds SQL's meaning.

They use the tokenizer, parser and translator of SQL statements, with these differences:

- The limits are lower, and errors are plain `PredicateError`.
- Comments, qualified names, numbered parameters and chained comparisons are rejected.
- Few words are reserved, so a column named ``order`` needs no quotes. There are no subqueries.
"""

import re
from collections.abc import Mapping, Sequence
from functools import lru_cache
from itertools import pairwise

from crescando.errors import PredicateError, SqlError
from crescando.expressions.expression import (
    Expr,
)
from crescando.expressions.parameters import bindings, placeholders, with_values
from crescando.expressions.translate import Translator
from crescando.sql.dialects import EXPRESSION
from crescando.sql.lexer import Scanner
from crescando.sql.lexicon import NUMBER, QUOTED, STRING
from crescando.sql.parser.queries import QueryParser
from crescando.sql.tokens import Token
from crescando.sql.tree import Parsed

LENGTH_MAX = 64 * 1024
"""Maximum characters in an expression string. A longer list belongs in a parameter."""

TOKENS_MAX = EXPRESSION.tokens_max

_CONSTANT = re.compile(rf"[-+]?{NUMBER}|{STRING}|(?i:null|true|false)".replace("[0-9]", r"\d"))
_LIST = re.compile(rf"\s*+\(\s*+(?:{_CONSTANT.pattern})(?:\s*+,\s*+(?:{_CONSTANT.pattern}))*+\s*+\)")
_ERROR_PREFIX = re.compile(r"(?i:date|timestamp)\s*+(?=')|(?:[0-9.]++(?:[eE][+-]?[0-9]++)?+(?=\w))?")
"""Skipped by a tokenizer error's position, to point at a literal's string or the letter after a number."""

_STATEMENT_ONLY = {
    "--": "comments are not supported in expressions",
    "/*": "comments are not supported in expressions",
    ";": "remove the semicolon",
    ".": "qualified names are not supported; write the column name alone",
    # The arguments of a call are parsed separately, so explicit numbers could collide with those of ``?``.
    **dict.fromkeys("$?", "write ? or :name for a parameter"),
}
_FIND_STATEMENT_ONLY = re.compile(
    rf"""(?:{STRING}|{QUOTED}|{NUMBER}|\w++|(?!--|/\*|\?\d)[^;.$'"])*+(--|/\*|[;.$?])"""
)


def check_string(text: str) -> None:
    """Raise `PredicateError` if an expression is too long, or has syntax that only statements allow."""
    if not isinstance(text, str):
        raise PredicateError(f"a predicate must be a str or an expression, not {text!r}")
    if len(text) > LENGTH_MAX:
        raise PredicateError(
            f"the expression has {len(text)} characters, above the limit of {LENGTH_MAX}; "
            "pass long lists as one bound parameter",
            text,
            LENGTH_MAX,
            sqlstate="54001",
        )
    if found := _FIND_STATEMENT_ONLY.match(text):
        raise PredicateError(f"unexpected {found[1]!r}: {_STATEMENT_ONLY[found[1]]}", text, found.start(1))


class ExpressionLexer(Scanner):
    """Tokenizes an expression string. A list of literals after IN becomes one token."""

    parser_class = QueryParser
    translator_class = Translator

    def __init__(self, text: str, first_positional: int = 0) -> None:
        check_string(text)
        try:
            super().__init__(text, EXPRESSION, first_positional=first_positional)
        except SqlError as error:
            prefix = _ERROR_PREFIX.match(text, error.position or 0)
            assert prefix is not None
            raise PredicateError(error.message, text, prefix.end(), error.sqlstate) from None
        self.tokens.pop()
        if not self.tokens:
            raise PredicateError("the expression is empty", text, 0)

    def _too_many_tokens(self, token: Token) -> SqlError:
        # Deep nesting is the more specific error.
        QueryParser(self.text, self.tokens, EXPRESSION, self.values)
        fix = "use IN for a list of constants, or build long predicates with col()"
        return SqlError(
            f"the expression has more than {TOKENS_MAX} tokens; {fix}",
            self.text,
            token.start,
            sqlstate="54001",
        )

    def _may_have_lists(self, first: Token) -> bool:
        return True

    def _read_constants(self, previous: Token, depth: int) -> int:
        start = previous.end
        if not previous.is_word("in") or not (found := _LIST.match(self.text, start)):
            return start
        items = _CONSTANT.finditer(self.text, start, found.end())
        self._add_constants(start, tuple(self._value(item[0], item.start()) for item in items))
        return found.end()

    def parse(self, tokens: list[Token]) -> Expr:
        """Return the expression that some of `tokens` form."""
        try:
            end = Token("end", "", len(self.text))
            parser = self.parser_class(self.text, [*tokens, end], EXPRESSION, self.values)
            tree = parser.expression().linked()
            if parser.peek().kind != "end":
                raise parser.error()
            return self.translator_class(Parsed(self.text, tree, tuple(self.keys))).expression(tree)
        except SqlError as error:
            message = error.message.replace("end of the statement", "end of the expression")
            if any(one.text == "(" and two.is_word("select") for one, two in pairwise(tokens)):
                message += "; subqueries are not supported in expressions, so pass the values as parameters"
            raise PredicateError(message, self.text, error.position, error.sqlstate) from None
        except RecursionError:
            raise PredicateError("the expression is nested too deeply", self.text, 0, "54001") from None


@lru_cache(maxsize=4096)
def parse_where(text: str, first_positional: int = 0) -> Expr:
    """Parse an expression, leaving its placeholders unbound.

    The first ``?`` has the number `first_positional`. Invalid input raises `PredicateError` with its
    position.

    Examples
    --------
    >>> parse_where("origin = ? AND dep_delay > 60")
    (col('origin') == param(0)) & (col('dep_delay') > 60)
    """
    lexer = ExpressionLexer(text, first_positional)
    return lexer.parse(lexer.tokens)


def parse_expression(text: str, params: Sequence[object] | Mapping[str, object] = ()) -> Expr:
    """Parse an expression and replace its placeholders with `params`."""
    expression = parse_where(text)
    return substitute(expression, params)


def substitute(expression: Expr, params: Sequence[object] | Mapping[str, object]) -> Expr:
    """Replace placeholders with literals; raise `PredicateError` if values are missing or left over."""
    values = bindings(placeholders([expression]), params)
    return with_values(expression, values) if values else expression
