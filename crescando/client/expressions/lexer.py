"""The SQL tokenizer, shared by statements and by the expression strings of the table API.

Oversized input raises an error before any parser runs. The subclasses `sql.tokens.Scanner` and
`parser.ExpressionLexer` supply the limits, and read long lists of constants as single tokens.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from decimal import Decimal
from itertools import count
from typing import Any, ClassVar

from crescando.client.data.constant import AssumedUtc, Numeral, parse_date, parse_datetime
from crescando.client.expressions.expression import Placeholder
from crescando.errors import NotSupportedError, PredicateError, SqlError, StatementError

NUMBER_MAX = 1_100
"""Maximum characters in a number. The longest float has about 1,080 when written in full."""

NESTING_MAX = 32
"""Maximum nesting of parentheses, CASE and prefix operators. sqlglot uses about 20 stack frames per level."""

# fmt: off
KEYWORDS = frozenset({
    "and", "as", "between", "case", "cast", "date", "else", "end", "extract", "false", "from", "in",
    "is", "like", "not", "null", "or", "then", "timestamp", "true", "unknown", "when",
})
# fmt: on
"""The keywords of scalar expressions."""

COMPARISONS = frozenset({"=", "==", "<>", "!=", "<", "<=", ">", ">="})

SPACE = r"(?:[\s\ufeff]++|--[^\r\n]*+|/\*(?:[^*]++|\*(?!/))*+\*/)"
STRING = r"'(?:[^']++|'')*+'"
ESCAPED = r"[Ee]'(?:[^'\\]++|\\[\s\S]|'')*+'"
DOLLAR_TAG = r"\$(?:[^\W\d]\w*+)?\$"
_BEFORE_NAME = "|".join(
    rf"(?<=\b{word}\[)"
    for word in ("as", "by", "exists", "from", "into", "join", "on", "references", "select", "table", "view")
)
# A subscript or a list of constants is an error, not a name.
BRACKETED = rf"""\[(?:(?<![\w)\]"]\[)|(?i:{_BEFORE_NAME}))(?![-+0-9\s,.:]*+\]|\s*+['?])[^\][\r\n]++\]"""
QUOTED = rf'(?:"(?:[^"]++|"")++"|`(?:[^`]++|``)++`|{BRACKETED})'
NUMBER = r"(?>(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)(?![\w.])"
TYPED = rf"(?i:x|(?:date|timestamp|timestamptz)\s*+){STRING}"
PARAMETER = r"(?:[?$][1-9][0-9]{0,6}|\?|:[^\W\d]\w*+)(?![0-9])"

_TOKEN = re.compile(
    rf"{SPACE}*+(?:(?P<string>[Nn]?{STRING}|{ESCAPED}|(?P<tag>{DOLLAR_TAG})[\s\S]*?(?P=tag))"
    rf"|(?P<quoted>{QUOTED})|(?P<number>{NUMBER})|(?P<typed>{TYPED})"
    rf"|(?P<parameter>{PARAMETER})|(?P<word>[^\W\d]\w*)|(?P<end>(?:;{SPACE}*+)*+\Z)"
    r"|(?P<operator>(?!/\*|//|<<|>>|->)(?:<>|<=|>=|==|!=|\|\||::|[-+*/%=<>(),.]))"
    rf"|(?P<other>/\*|//|<<|>>|->|{DOLLAR_TAG}|.))"
)
_ESCAPE = re.compile(rb"''|\\([0-7]{1,3}|x[0-9A-Fa-f]{1,2}|u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8}|.)", re.DOTALL)
_CONTROLS = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}

_WORDS = {"null": None, "true": True, "false": False}
_PROBLEMS = {
    ";": "only one statement can run per call; send the others separately",
    "'": "the string literal has no closing quote",
    '"': "the quoted name is empty or has no closing quote",
    "/*": "the comment has no closing */",
    "`": "the quoted name is empty or has no closing backtick",
    "[": "arrays and subscripts are not supported; write a list as (a, b)",
    **dict.fromkeys("$@:?", "write a parameter as ?, :name or $1"),
    **dict.fromkeys("0123456789", "the number is malformed"),
    **{op: f"the operator {op} is not supported" for op in ("<<", ">>", "->", "^", "#")},
    **{
        op: f"the operator {op} is not supported; write {fix}"
        for op, fix in {"&": "AND", "|": "OR", "~": "NOT", "!": "NOT or <>", "//": "floor(a / b)"}.items()
    },
}


@dataclass(slots=True)
class Token:
    """A token, with its offset in the source string."""

    kind: str
    """A group name of `_TOKEN`; ``constants`` for a list read as one token; ``keyword`` from `syntax`."""
    text: str
    start: int

    def is_word(self, *words: str) -> bool:
        """Return whether the token is one of these lower-case words, in any case."""
        return self.kind == "word" and self.text.lower() in words


class Lexer:
    """Tokenizes a string on construction, or raises `SqlError`.

    Attributes
    ----------
    tokens : list of Token
        The last one has the kind ``end``.
    values : dict
        By offset, the value of each token of the kind ``typed``, ``parameter`` or ``constants``.
    keys : dict
        The index of each parameter's position or name.
    """

    tokens_max: ClassVar[int]

    def __init__(self, text: str, first_positional: int = 0) -> None:
        self.text = text
        self.tokens: list[Token] = []
        self.values: dict[int, Any] = {}
        self.keys: dict[int | str, int] = {}
        self._positions = count(first_positional)
        self._style = ""
        at = depth = 0
        while found := _TOKEN.match(text, at):
            kind = str(found.lastgroup)
            if kind == "end":
                self.tokens.append(Token(kind, "", at))
                return
            token = Token(kind, found[kind], found.start(kind))
            if kind == "other":
                if not self._keeps(token):
                    raise syntax_error(text, token)
            elif kind == "string" and token.text[0] in "Ee":
                self._value(token.text, token.start)  # Reports an invalid escape with its position.
            if len(self.tokens) >= self.tokens_max:
                raise self._too_many_tokens(token)
            self.tokens.append(token)
            if kind in ("typed", "parameter"):
                self.values[token.start] = self._value(token.text, token.start)
            depth += (token.text == "(") - (token.text == ")")
            at = self._read_constants(token, depth, found.end())

    def _keeps(self, token: Token) -> bool:
        """Return whether a token of the kind ``other`` is left for the parser to report."""
        return False

    def _too_many_tokens(self, token: Token) -> SqlError:
        """Return the error for the first token above `tokens_max`."""
        raise NotImplementedError

    def _read_constants(self, previous: Token, depth: int, start: int) -> int:
        """Read any list of constants at `start` that may bypass sqlglot; return the offset to resume at."""
        raise NotImplementedError

    def _add_constants(self, start: int, value: object) -> None:
        start = self.text.index("(", start)
        self.tokens.append(Token("constants", "(…)", start))
        self.values[start] = value

    def _value(self, text: str, at: int) -> Any:
        try:
            if text[0] == "'":
                return text[1:-1].replace("''", "'")
            if text[0] in "NnEe" and text[1] == "'":
                return unquoted(Token("string", text, at))
            if text[0] in "?:$":
                return self._parameter(text)
            if text[-1] == "'":
                return typed_literal(text)
            return _WORDS[text.casefold()] if text[0].isalpha() else number(text)
        except StatementError as error:
            raise SqlError(str(error), self.text, at) from None

    def _parameter(self, text: str) -> Placeholder:
        style = text if text == "?" else ":name" if text[0] == ":" else "$1"
        if self._style not in ("", style):
            raise StatementError(f"use either {self._style} or {style} for parameters, not both")
        self._style = style
        key = next(self._positions) if text == "?" else text[1:] if text[0] == ":" else int(text[1:]) - 1
        self.keys.setdefault(key, len(self.keys))
        return Placeholder(key)


def number(text: str) -> int | float:
    """Return the value of a numeric literal: an int, a float if it has an exponent, or else a `Numeral`."""
    if len(text) > NUMBER_MAX:
        raise PredicateError(f"a number can have at most {NUMBER_MAX} characters, not {len(text)}")
    digits = text[1:] if text[0] in "+-" else text
    if digits.isdecimal():
        return int(text)
    return float(text) if "e" in text.lower() else Numeral(Decimal(text))


def typed_literal(text: str) -> object:
    """Return the value of a DATE, TIMESTAMP or bytes literal."""
    body = text[text.index("'") + 1 : -1]
    if text[0] in "dD":
        return parse_date(body)
    if text[0] in "tT":
        moment = parse_datetime(body)
        return moment if moment.tzinfo else AssumedUtc.of(moment)
    try:
        return bytes.fromhex(body)
    except ValueError:
        raise StatementError("a bytes literal takes pairs of hexadecimal digits: x'00ff'") from None


def unquoted(token: Token) -> str:
    """Return a token's string without its quotes."""
    if token.kind not in ("string", "quoted"):
        return token.text
    text = token.text
    if text[0] in "Nn":  # A CHAR value, whose trailing spaces PostgreSQL drops.
        return text[2:-1].replace("''", "'").rstrip(" ")
    if text[0] in "Ee":
        return unescaped(text[2:-1], is_quoted=True)
    if text[0] == "$":
        width = text.index("$", 1) + 1
        return text[width:-width]
    return text[1:-1].replace(2 * text[-1], text[-1])


def unescaped(body: str, *, is_quoted: bool = False) -> str:
    """Resolve the backslash escapes of PostgreSQL, and with `is_quoted` doubled quotes too."""

    def replacement(found: re.Match[bytes]) -> bytes:
        code = found[1]
        if code is None:
            return b"'" if is_quoted else found[0]
        if code[:1] in b"01234567":
            return bytes([int(code, 8)])
        if len(code) == 1:
            return _CONTROLS.get(code, code)
        return bytes([int(code[1:], 16)]) if code[:1] == b"x" else chr(int(code[1:], 16)).encode()

    try:
        return _ESCAPE.sub(replacement, body.encode()).decode()
    except (ValueError, OverflowError):
        raise StatementError("the escapes in the string do not form valid Unicode") from None


def syntax_error(text: str, token: Token, hint: str = "") -> SqlError:
    """Return the error for an unexpected token."""
    if token.kind == "other":
        is_tag = len(token.text) > 1 and token.text[0] == "$"
        problem = f"the string has no closing {token.text[:40]}" if is_tag else f"unexpected {token.text!r}"
        return SqlError(_PROBLEMS.get(token.text, problem), text, token.start)
    where = "at the end of the statement" if token.kind == "end" else f"at or near {token.text[:40]!r}"
    return SqlError(f"syntax error {where}" + (hint and f": {hint}"), text, token.start)


class TokenCursor:
    """Reads tokens from left to right. It never moves past the last one."""

    def __init__(self, text: str, tokens: list[Token]) -> None:
        self.text = text
        self.tokens = tokens
        self.at = 0

    def peek(self, ahead: int = 0) -> Token:
        """Return a token without consuming it."""
        return self.tokens[min(self.at + ahead, len(self.tokens) - 1)]

    def take(self) -> Token:
        """Consume one token."""
        token = self.peek()
        self.at += token.kind != "end"
        return token

    def accept(self, phrase: str) -> bool:
        """Consume the lower-case words and operators of `phrase` if they come next."""
        words = phrase.split()
        if [token.text.lower() for token in self.tokens[self.at : self.at + len(words)]] != words:
            return False
        self.at += len(words)
        return True

    def expect(self, phrase: str) -> None:
        """Consume `phrase`, or raise a syntax error."""
        if not self.accept(phrase):
            raise self.error(f"expected {phrase.upper()}")

    def error(self, hint: str = "") -> SqlError:
        """Return a syntax error at the next token."""
        return syntax_error(self.text, self.peek(), hint)

    def unsupported(self, what: str, hint: str = "") -> NotSupportedError:
        """Return the refusal of a feature that begins at the next token."""
        message = f"{what} is not supported" + (hint and f"; {hint}")
        return NotSupportedError(message, self.text, self.peek().start)
