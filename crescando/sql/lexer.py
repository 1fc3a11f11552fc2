"""The tokenizer of the store's statements, and of the expression strings of the table API.

Oversized input raises an error before any parser runs. The subclasses `Scanner` and
`ExpressionLexer` supply the limits, and read long lists of constants as single tokens.
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from decimal import Decimal
from itertools import count
from typing import Any, ClassVar

from crescando.errors import PredicateError, SqlError, StatementError
from crescando.sql.constant import AssumedUtc, Numeral, parse_date, parse_datetime
from crescando.sql.tokens import Token, syntax_error, unquoted

NUMBER_MAX = 1_100
"""Maximum characters in a number. The longest float has about 1,080 when written in full."""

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
_WORDS = {"null": None, "true": True, "false": False}


LENGTH_MAX = 16 << 20
"""Characters of one statement; more raise `SqlError`."""

TOKENS_MAX = 100_000
"""Tokens of one statement; more raise `SqlError`. INSERT rows of constants and parameters do not count."""

_CELL = re.compile(rf"[-+]?{NUMBER}|[Nn]?{STRING}|{ESCAPED}|{PARAMETER}|(?i:null|true|false)|{TYPED}")
_ROW = re.compile(rf"\s*+(,?)\s*+\(\s*+(?:{_CELL.pattern})(?:\s*+,\s*+(?:{_CELL.pattern}))*+\s*+\)")


@dataclass(frozen=True, slots=True)
class Parameter:
    """A parameter, by its position from 0 or its name."""

    key: int | str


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
        """Read any list of constants at `start` that may bypass the parser; return where to resume."""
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
            sqlstate = "42601" if error.sqlstate == StatementError.sqlstate else error.sqlstate
            raise SqlError(str(error), self.text, at, sqlstate) from None

    def _parameter(self, text: str) -> Parameter:
        style = text if text == "?" else ":name" if text[0] == ":" else "$1"
        if self._style not in ("", style):
            raise StatementError(f"use either {self._style} or {style} for parameters, not both")
        self._style = style
        key = next(self._positions) if text == "?" else text[1:] if text[0] == ":" else int(text[1:]) - 1
        self.keys.setdefault(key, len(self.keys))
        return Parameter(key)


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


class Scanner(Lexer):
    """Tokenizes one statement. Consecutive INSERT rows of constants and parameters become one token."""

    tokens_max = TOKENS_MAX

    def __init__(self, text: str) -> None:
        if len(text) > LENGTH_MAX:
            problem = f"the statement has more than {LENGTH_MAX:,} characters; split it, or use parameters"
            raise SqlError(problem, text, LENGTH_MAX, "54001")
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
        return SqlError(problem, self.text, token.start, "54001")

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
