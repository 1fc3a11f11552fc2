"""The tokenizer of statements and scripts. It enforces the size limits before any parser runs."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any

from crescando.client.data.constant import AssumedUtc, parse_date, parse_datetime
from crescando.client.expressions.expression import Placeholder
from crescando.client.expressions.lexer import Token, number
from crescando.errors import NotSupportedError, SqlError, StatementError

LENGTH_MAX = 16 << 20
"""Characters of one statement."""

TOKENS_MAX = 100_000
"""Tokens of one statement. INSERT rows of only constants and parameters bypass sqlglot and do not count."""

_SPACE = r"(?:[\s\ufeff]++|--[^\r\n]*+|/\*(?:[^*]++|\*(?!/))*+\*/)"
_STRING = r"'(?:[^']++|'')*+'"
_QUOTED = r'"(?:[^"\0]++|"")++"'
_NUMBER = r"(?>(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)(?![\w.])"
_TYPED = rf"(?i:x|(?:date|timestamp|timestamptz)\s*+){_STRING}"
_PARAMETER = r"(?:[?$][1-9][0-9]{0,6}|\?|:[^\W\d]\w*+)(?![0-9])"

_TOKEN = re.compile(
    rf"{_SPACE}*+(?:(?P<string>{_STRING})|(?P<quoted>{_QUOTED})|(?P<number>{_NUMBER})|(?P<typed>{_TYPED})"
    rf"|(?P<parameter>{_PARAMETER})|(?P<word>[^\W\d]\w*)|(?P<end>(?:;{_SPACE}*+)*+\Z)"
    r"|(?P<operator>(?!/\*|//|<<|>>|->)(?:<>|<=|>=|==|!=|\|\||::|[-+*/%=<>(),.]))|(?P<other>/\*|//|<<|>>|->|.))"
)
_CELL = re.compile(rf"[-+]?{_NUMBER}|{_STRING}|{_PARAMETER}|(?i:null|true|false)|{_TYPED}")
_ROW = re.compile(rf"\s*+(,?)\s*+\(\s*+(?:{_CELL.pattern})(?:\s*+,\s*+(?:{_CELL.pattern}))*+\s*+\)")
_SCRIPT = re.compile(rf"""{_SPACE}*+(;|'[^']*+'?|"[^"]*+"?|/\*.*|[^;'"/-]++|.|\Z)""", re.DOTALL)

_WORDS = {"null": None, "true": True, "false": False}
_PROBLEMS = {
    ";": "only one statement can run per call; send the others separately",
    "'": "the string literal has no closing quote",
    '"': "the quoted name is empty, contains NUL or has no closing quote",
    "/*": "the comment has no closing */",
    "`": 'backticks are not supported; quote names as "name"',
    "[": 'brackets are not supported; quote names as "name", and write lists as (a, b)',
    **dict.fromkeys("$@:?", "write a parameter as ?, :name or $1"),
    **dict.fromkeys("0123456789", "the number is malformed"),
    **{op: f"the operator {op} is not supported" for op in ("//", "<<", ">>", "->", *"&|~^!#")},
}


def split_statements(script: str) -> list[str]:
    """Split a script at semicolons outside quotes and comments, omitting empty statements."""
    return [statement for statement, _ in _statements(script) if statement]


def is_complete(script: str) -> bool:
    """Return whether a script ends with a semicolon outside quotes and comments."""
    ends = [is_ended for _, is_ended in _statements(script)]
    return bool(ends) and ends[-1]


def _statements(script: str) -> Iterator[tuple[str, bool]]:
    start = None
    for found in _SCRIPT.finditer(script):
        if found[1] == ";":
            yield "" if start is None else script[start : found.start()].rstrip(), True
            start = None
        elif start is None and found[1]:
            start = found.start(1)
    if start is not None:
        yield script[start:].rstrip(), False


class Scanner:
    """Tokenizes one statement, or raises `SqlError`.

    Attributes
    ----------
    tokens : list of Token
        The last one has the kind ``end``.
    values : dict
        By offset, the value of each token of the kind ``typed``, ``parameter`` or ``rows``.
    keys : dict
        The index of each parameter's position or name.
    """

    def __init__(self, text: str) -> None:
        self.text = text
        self.tokens: list[Token] = []
        self.values: dict[int, Any] = {}
        self.keys: dict[int | str, int] = {}
        self._style = ""
        if len(text) > LENGTH_MAX:
            problem = f"the statement has more than {LENGTH_MAX:,} characters; split it, or use parameters"
            raise SqlError(problem, text, LENGTH_MAX)
        if not text.isascii() and (found := re.search(r"[\ud800-\udfff]", text)):
            raise SqlError("the statement is not valid Unicode: it has a lone surrogate", text, found.start())
        self._scan()

    def _scan(self) -> None:
        text, tokens = self.text, self.tokens
        at = depth = 0
        in_values = False
        while found := _TOKEN.match(text, at):
            kind = str(found.lastgroup)
            if kind == "end":
                tokens.append(Token(kind, "", at))
                return
            token, at = Token(kind, found[kind], found.start(kind)), found.end()
            if kind == "other":
                raise SqlError(_PROBLEMS.get(token.text, f"unexpected {token.text!r}"), text, token.start)
            if len(tokens) >= TOKENS_MAX:
                problem = f"the statement has more than {TOKENS_MAX:,} tokens; pass a long list as IN ?"
                raise SqlError(problem, text, token.start)
            tokens.append(token)
            if kind in ("typed", "parameter"):
                self.values[token.start] = self._value(token.text, token.start)
            depth += (token.text == "(") - (token.text == ")")
            if depth == 0 and kind == "word":
                in_values = token.is_word("values") and tokens[0].is_word("insert", "replace")
            if in_values and depth == 0 and token.text != ")":
                at = self._rows(at)

    def _rows(self, start: int) -> int:
        """Read consecutive rows of constants and parameters as one token; return the offset after it."""
        rows: list[list[Any]] = []
        at = start
        while (row := _ROW.match(self.text, at)) and bool(row[1]) == bool(rows):
            cells = _CELL.finditer(self.text, at, row.end())
            rows.append([self._value(cell[0], cell.start()) for cell in cells])
            at = row.end()
        if rows:
            start = self.text.index("(", start)
            self.tokens.append(Token("rows", "(…)", start))
            self.values[start] = rows
        return at

    def _value(self, text: str, at: int) -> Any:
        try:
            if text[0] == "'":
                return text[1:-1].replace("''", "'")
            if text[0] in "?:$":
                return self._parameter(text)
            if text[-1] == "'":
                return _typed(text)
            return _WORDS[text.casefold()] if text[0].isalpha() else number(text)
        except StatementError as error:
            raise SqlError(str(error), self.text, at) from None

    def _parameter(self, text: str) -> Placeholder:
        style = text if text == "?" else ":name" if text[0] == ":" else "$1"
        if self._style not in ("", style):
            raise StatementError(f"use either {self._style} or {style} for parameters, not both")
        self._style = style
        key: int | str = len(self.keys) if text == "?" else text[1:] if text[0] == ":" else int(text[1:]) - 1
        self.keys.setdefault(key, len(self.keys))
        return Placeholder(key)


def _typed(text: str) -> object:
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
    return token.text[1:-1].replace(2 * token.text[0], token.text[0])


def syntax_error(text: str, token: Token, hint: str = "") -> SqlError:
    """Return the error for an unexpected token."""
    where = "at the end of the statement" if token.kind == "end" else f"at or near {token.text[:40]!r}"
    return SqlError(f"syntax error {where}" + (hint and f": {hint}"), text, token.start)


class Cursor:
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
