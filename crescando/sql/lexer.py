"""The tokenizer of SQL, of the store's grammar, and of the expression strings of the table API.

`scan` yields plain tokens. `Scanner` prepares them for the parser: it applies the limits, numbers the
parameters, and reads long lists of constants as single tokens.
"""

import re
import sys
from collections.abc import Iterator
from decimal import Decimal
from itertools import count
from typing import Any

from msgspec import Struct

from crescando.catalog.datatypes.registry import DataError
from crescando.errors import PredicateError, SqlError, StatementError
from crescando.sql.constant import AssumedUtc, Numeral, parse_date, parse_datetime
from crescando.sql.dialects import CRESCANDO, Dialect
from crescando.sql.lexicon import POSTGRES_ROW, STRING, unescaped
from crescando.sql.tokens import Token, syntax_error

LENGTH_MAX = 16 << 20
"""Characters of one query in the store's grammar; more raise `SqlError`."""

NUMBER_MAX = 1_100
"""Maximum characters in a number. The longest float has about 1,080 when written in full."""

NAME_BYTES_MAX = 63
"""PostgreSQL truncates a longer name."""

PARAMETERS_MAX = 65_535
"""The highest number of a parameter in PostgreSQL's dialect."""

TEMPLATE_LENGTH_MAX = 8192
"""The length up to which an INSERT is reused for other literals."""

_WORDS = {"null": None, "true": True, "false": False}
_LOWER = {code: code + 32 for code in range(ord("A"), ord("Z") + 1)}
_FURTHER_ROWS = rf"(?a)(?:\s*+,\s*+{POSTGRES_ROW})++"
"""Compiled at its first use, which only a long INSERT needs."""
_COMMENT_MARK = re.compile(r"/\*|\*/")
_STRING_PART = re.compile(rf"--[^\r\n]*+|({STRING})")
_UPSERT = re.compile(r"\bdo\s+update\b", re.IGNORECASE)


class ParameterMarker(Struct, frozen=True):
    """A parameter, by its position from 0 or its name."""

    key: int | str


def scan(text: str, dialect: Dialect, at: int = 0, stop: int = sys.maxsize) -> Iterator[Token]:
    """Yield the tokens between two offsets, without comments.

    A malformed token raises an error in SQL, and has the kind ``other`` in the store's grammar.
    """
    match, errors, is_postgres = dialect.lexicon.token.match, dialect.lexicon.errors, dialect.is_postgres
    while (found := match(text, at, stop)) and (kind := found.lastgroup) and kind != "end":
        start, at = found.span(kind)
        value = source = text[start:at]
        if kind == "word":
            if is_postgres:
                value = (
                    source.lower()[:NAME_BYTES_MAX]
                    if source.isascii()
                    else _truncated(source.translate(_LOWER))
                )
        elif kind == "operator":
            value = "<>" if source == "!=" else source
        elif kind == "string":
            value = _string(source, dialect, text, start)
        elif kind == "quoted":
            value = source[1:-1].replace(2 * source[-1], source[-1])
            value = _truncated(value) if is_postgres else value
        elif kind == "parameter":
            value = source[1:]
        elif kind == "comment":
            if (at := comment_end(text, at)) < 0:
                raise dialect.error("unterminated /* comment", text, start)
            continue
        elif kind == "unicode":
            kind, value = _unicode(found, dialect)
        elif kind in errors:
            sqlstate, message = errors[kind]
            raise dialect.error(message.format(source), text, start, sqlstate)
        yield Token(kind, source, start, value)


def comment_end(text: str, at: int) -> int:
    """Return the end of the nested comment that is open at `at`, or -1."""
    depth = 1
    for mark in _COMMENT_MARK.finditer(text, at):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return -1


def _truncated(name: str) -> str:
    if len(name) <= NAME_BYTES_MAX // 4:
        return name
    return name.encode()[:NAME_BYTES_MAX].decode(errors="ignore")


def _unicode(found: re.Match[str], dialect: Dialect) -> tuple[str, str]:
    """Return the kind and the content of ``U&'string'`` or ``U&"name"``."""
    from crescando.catalog.datatypes.unicode_escapes import decoded

    body, mark, start = found["body"], (found["mark"] or "'\\'")[1:-1], found.start("unicode")
    if not re.fullmatch(r"""[^0-9A-Fa-f+'"\s]""", mark):
        raise dialect.error("invalid Unicode escape character", found.string, start)
    try:
        value = decoded(body[1:-1].replace(2 * body[0], body[0]), mark)
    except DataError as error:
        raise dialect.error(str(error), found.string, start) from None
    return ("string", value) if body[0] == "'" else ("quoted", _truncated(value))


def _string(source: str, dialect: Dialect, text: str, start: int) -> str:
    """Return the content of a string literal."""
    if source[0] == "$":
        width = source.index("$", 1) + 1
        return source[width:-width]
    if source[0] not in "Ee":
        if source[0] == "'" and source.count("'") == 2:
            return source[1:-1]
        # In PostgreSQL's dialect, a string can continue on another line.
        value = "".join(part[1:-1].replace("''", "'") for part in _STRING_PART.findall(source))
        # N'...' is a CHAR value, which has no trailing spaces. PostgreSQL's dialect casts it instead.
        return value if source[0] == "'" or dialect.is_postgres else value.rstrip(" ")
    try:
        value = unescaped(source[2:-1].encode(), dialect.lexicon.escape).decode(errors="surrogatepass")
        value = value.encode("utf-16", "surrogatepass").decode("utf-16")  # Joins surrogate pairs.
    except KeyError:
        raise dialect.error("invalid Unicode escape", text, start, "22025") from None
    except ValueError:
        if not dialect.is_postgres:
            raise dialect.error("the escapes in the string do not form valid Unicode", text, start) from None
        value = "\0"
    if dialect.is_postgres and "\0" in value:
        raise dialect.error('invalid byte sequence for encoding "UTF8"', text, start, "22021")
    return value


class Scanner:
    """Tokenizes ``text[start:end]`` on construction, or raises the dialect's error.

    Consecutive rows of constants in an INSERT become one token, which keeps bulk inserts fast.

    Attributes
    ----------
    tokens : list of Token
        The last one has the kind ``end``.
    values : dict
        By offset, the value of each token of the kind ``typed``, ``parameter`` or ``constants``.
    keys : dict
        The index of each parameter's position or name.
    """

    def __init__(
        self,
        text: str,
        dialect: Dialect = CRESCANDO,
        start: int = 0,
        end: int | None = None,
        first_positional: int = 0,
    ) -> None:
        self.text, self.dialect = text, dialect
        self.tokens: list[Token] = []
        self.values: dict[int, Any] = {}
        self.keys: dict[int | str, int] = {}
        self._positions, self._style, self._clause = count(first_positional), "", ""
        self._end = len(text) if end is None else end
        if dialect is CRESCANDO:
            self._check_text()
        self._read(start)

    def _read(self, at: int) -> None:
        text, dialect, tokens, tokens_max = self.text, self.dialect, self.tokens, self.dialect.tokens_max
        scanned, has_lists, depth = scan(text, dialect, at, self._end), True, 0
        while token := next(scanned, None):
            if token.kind in {"typed", "parameter", "other"}:
                if token.kind != "other":
                    self.values[token.start] = self._value(token.text, token.start)
                elif not self._keeps(token):
                    raise syntax_error(text, token)
            if len(tokens) >= tokens_max:
                raise self._too_many_tokens(token)
            tokens.append(token)
            if has_lists and (len(tokens) > 1 or (has_lists := self._may_have_lists(token))):
                depth += (token.text == "(") - (token.text == ")")
                if (resumed := self._read_constants(token, depth)) > token.end:
                    at, scanned = resumed, scan(text, dialect, resumed, self._end)
        # Errors at the end of the store's statements point before any final semicolon or comment.
        end = self._end if dialect.is_postgres else max(at, tokens[-1].end) if tokens else at
        tokens.append(Token("end", "", end))

    def _check_text(self) -> None:
        text = self.text
        if len(text) > LENGTH_MAX:
            problem = f"the statement has more than {LENGTH_MAX:,} characters; split it, or use parameters"
            raise SqlError(problem, text, LENGTH_MAX, "54001")
        if not text.isascii() and (found := re.search(r"[\ud800-\udfff]", text)):
            raise SqlError("the statement is not valid Unicode: it has a lone surrogate", text, found.start())
        if "\0" in text:  # Planners prefix their internal names with NUL.
            for token in scan(text, self.dialect):
                if token.kind == "quoted" and "\0" in token.text:
                    raise SqlError("the quoted name contains NUL", text, token.start)

    def _keeps(self, token: Token) -> bool:
        """Return whether a token of the kind ``other`` is left to the reader of the tokens."""
        # The definitions of a SQLite dump can have operators that only the translation of SQL knows.
        is_unclosed = token.text in ("'", '"', "`", "/*") or (len(token.text) > 1 and token.text[0] == "$")
        is_ddl = bool(self.tokens) and self.tokens[0].is_word("create", "drop", "alter")
        return is_ddl and self.dialect.has_queries and not is_unclosed

    def _too_many_tokens(self, token: Token) -> StatementError:
        problem = f"the statement has more than {self.dialect.tokens_max:,} tokens"
        fix = "" if self.dialect.is_postgres else "; pass a long list as IN ?"
        return self.dialect.error(problem + fix, self.text, token.start, "54001")

    def _may_have_lists(self, first: Token) -> bool:
        # The binder needs each row of an upsert, and each literal of a template.
        is_long = self._end - first.start > TEMPLATE_LENGTH_MAX
        return is_long and first.is_word("insert", "replace") and not _UPSERT.search(self.text)

    def _read_constants(self, previous: Token, depth: int) -> int:
        """Read any constants after a token that may bypass the parser; return where to resume."""
        at = previous.end
        if not depth and previous.kind == "word":
            is_query = self._clause in ("select", "values")
            self._clause = "select" if is_query else previous.text.lower()
        if depth or self._clause != "values":
            return at
        if not (found := re.compile(_FURTHER_ROWS).match(self.text, at, self._end)):
            return at
        self.tokens.append(Token("operator", ",", at, ","))
        self._add_constants(at, found.span())  # The binder converts the rows, since it knows their types.
        return found.end()

    def _add_constants(self, start: int, value: object) -> None:
        start = self.text.index("(", start)
        self.tokens.append(Token("constants", "(…)", start))
        self.values[start] = value

    def _value(self, text: str, at: int) -> Any:
        if text[0] == "'":
            return text[1:-1].replace("''", "'")
        if text.isdecimal() and len(text) < 20:
            return int(text)
        if text[0] in "?:$":
            return self._parameter(text, at)
        if text[0] in "NnEe" and text[1] == "'":
            return _string(text, self.dialect, self.text, at)
        try:
            if text[-1] == "'":
                return typed_literal(text)
            return _WORDS[text.casefold()] if text[0].isalpha() else number(text)
        except StatementError as error:
            sqlstate = "42601" if error.sqlstate == StatementError.sqlstate else error.sqlstate
            raise SqlError(str(error), self.text, at, sqlstate) from None

    def _parameter(self, text: str, at: int) -> ParameterMarker:
        style = text if text == "?" else ":name" if text[0] == ":" else "$1"
        if self._style not in ("", style):
            raise SqlError(f"use either {self._style} or {style} for parameters, not both", self.text, at)
        if self.dialect.is_postgres and (len(text) > 10 or not 1 <= int(text[1:]) <= PARAMETERS_MAX):
            raise self.dialect.error(f"there is no parameter {text:.21}", self.text, at, "42P02")
        self._style = style
        key = next(self._positions) if text == "?" else text[1:] if text[0] == ":" else int(text[1:]) - 1
        self.keys.setdefault(key, len(self.keys))
        return ParameterMarker(key)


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
