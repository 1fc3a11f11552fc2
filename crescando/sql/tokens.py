"""Tokens, and a cursor over them."""

from __future__ import annotations

import re
from dataclasses import dataclass

from crescando.errors import NotSupportedError, SqlError, StatementError

_LOOKAHEAD = 8

_ESCAPE = re.compile(rb"''|\\([0-7]{1,3}|x[0-9A-Fa-f]{1,2}|u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8}|.)", re.DOTALL)
_CONTROLS = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}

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
    """One of word, quoted, string, typed, number, parameter, operator, other and end; or ``constants`` for
    a list that was read as one token."""
    text: str
    start: int
    value: str = ""
    """In PostgreSQL's dialect, the content of a string or quoted name, a word in lower case, or `text`."""

    @property
    def end(self) -> int:
        """The offset after the token."""
        return self.start + len(self.text)

    def is_word(self, *words: str) -> bool:
        """Return whether the token is one of these lower-case words, in any case."""
        return self.kind == "word" and self.text.lower() in words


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
    """Reads tokens from left to right. It never moves past the last one.

    Attributes
    ----------
    keys : list of str
        Each token in lower case, by which keywords and operators are matched.
    """

    def __init__(self, text: str, tokens: list[Token]) -> None:
        self.text = text
        self.tokens = tokens
        self.keys = [each.text.lower() if each.text.isascii() else each.text for each in tokens]
        self.keys += [""] * _LOOKAHEAD
        self.at = 0

    def peek(self, ahead: int = 0) -> Token:
        """Return a token without consuming it."""
        return self.tokens[min(self.at + ahead, len(self.tokens) - 1)]

    def key(self, ahead: int = 0) -> str:
        """Return one of `keys`; it is empty past the end."""
        return self.keys[self.at + ahead]

    def take(self) -> Token:
        """Consume one token."""
        token = self.tokens[self.at]
        self.at += token.kind != "end"
        return token

    def accept(self, *phrases: str) -> str:
        """Consume and return the first phrase of lower-case words and operators that comes next, if any."""
        keys, at = self.keys, self.at
        key = keys[at]
        for phrase in phrases if key else ():
            if phrase.startswith(key) and keys[at : at + len(words := phrase.split())] == words:
                self.at += len(words)
                return phrase
        return ""

    def expect(self, *phrases: str) -> str:
        """Like `accept`, but raise a syntax error unless one of the phrases comes next."""
        if found := self.accept(*phrases):
            return found
        raise self.error(f"expected {' or '.join(map(str.upper, phrases))}")

    def error(self, hint: str = "") -> StatementError:
        """Return a syntax error at the next token."""
        return syntax_error(self.text, self.peek(), hint)

    def unsupported(self, what: str, hint: str = "") -> StatementError:
        """Return the refusal of a feature that begins at the next token."""
        message = f"{what} is not supported" + (hint and f"; {hint}")
        return NotSupportedError(message, self.text, self.peek().start)
