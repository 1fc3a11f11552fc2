"""Tokens, and a cursor over them."""

from msgspec import Struct

from crescando.errors import NotSupportedError, SqlError, StatementError

_LOOKAHEAD = 8

_PROBLEMS = {
    ";": "only one statement can run per call; send the others separately",
    "'": "the string literal has no closing quote",
    '"': "the quoted name is empty or has no closing quote",
    "/*": "the comment has no closing */",
    "`": "the quoted name is empty or has no closing backtick",
    "[": "subscripts are not supported; write array_get(a, i), or a list as (a, b)",
    **dict.fromkeys("$@:?", "write a parameter as ?, :name or $1"),
    **dict.fromkeys("0123456789", "the number is malformed"),
    **{op: f"the operator {op} is not supported" for op in ("<<", ">>", "->", "^", "#")},
    **{
        op: f"the operator {op} is not supported; write {fix}"
        for op, fix in {"&": "AND", "|": "OR", "~": "NOT", "!": "NOT or <>", "//": "floor(a / b)"}.items()
    },
}


class Token(Struct, gc=False):
    """A token, with its offset in the source string."""

    kind: str
    """One of word, quoted, string, typed, number, parameter, operator, other and end; or ``constants`` for
    a list that was read as one token."""
    text: str
    start: int
    value: str = ""
    """The content of a string or quoted name, a parameter without its sign, or a folded word."""

    @property
    def end(self) -> int:
        """The offset after the token."""
        return self.start + len(self.text)

    def is_word(self, *words: str) -> bool:
        """Return whether the token is one of these lower-case words, in any case."""
        return self.kind == "word" and self.text.lower() in words


def unquoted(token: Token) -> str:
    """Return a token's string without its quotes."""
    return token.value if token.kind in ("string", "quoted") else token.text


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
        try:
            return self.tokens[self.at + ahead]
        except IndexError:
            return self.tokens[-1]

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

    def explain_options(self) -> tuple[bool, bool]:
        """Consume the options of EXPLAIN, and return whether ANALYZE and VERBOSE are set."""
        if self.key() != "(" or self.key(1) in ("select", "with", "values", "table", "("):
            return bool(self.accept("analyze", "analyse")), bool(self.accept("verbose"))
        options = {"analyze": False, "verbose": False}
        separator = self.expect("(")
        while separator != ")":
            name = self.accept("analyze", "analyse", "verbose").replace("analyse", "analyze")
            if not name and self.key().isidentifier():
                raise self.unsupported(f"EXPLAIN {self.key().upper()}", "the options are ANALYZE and VERBOSE")
            if not name:
                raise self.error("expected ANALYZE or VERBOSE")
            options[name] = self.accept("true", "on", "false", "off") not in ("false", "off")
            separator = self.expect(",", ")")
        return options["analyze"], options["verbose"]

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
