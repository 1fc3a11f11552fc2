"""The parser's position in the tokens, its errors, and the names that all statements share."""

from collections.abc import Callable, Mapping
from typing import Any, Self

from crescando.errors import PostgresError, StatementError
from crescando.sql.dialects import Dialect
from crescando.sql.lexer import Scanner
from crescando.sql.tokens import Token, TokenCursor, syntax_error
from crescando.sql.tree import Node

_LIKELY_NAMES = ("order", "group", "end", "desc", "default", "offset", "limit", "values", "set", "cast")
_OPENERS, _CLOSERS, _PREFIXES = ("(", "[", "case"), (")", "]", "end"), ("not", "+", "-")


class Cursor(TokenCursor):
    """Reads the tokens of one statement. `values` is `Scanner.values`.

    Errors are `PostgresError` in PostgreSQL's dialect, with its wording, and otherwise `SqlError`.
    """

    def __init__(self, text: str, tokens: list[Token], dialect: Dialect, values: Mapping[int, Any]) -> None:
        super().__init__(text, tokens)
        self.dialect, self.values, self.is_postgres = dialect, values, dialect.is_postgres
        self.collated: dict[Node, str] = {}
        """The name after COLLATE, for each expression that has that clause."""
        if len(tokens) > dialect.nesting_max:
            self._check_nesting()

    @classmethod
    def of(cls, text: str, dialect: Dialect) -> Self:
        """Return a cursor at the start of a statement."""
        scanner = Scanner(text, dialect)
        return cls(text, scanner.tokens, dialect, scanner.values)

    def _check_nesting(self) -> None:
        depth = n_prefixes = 0
        for token, key in zip(self.tokens, self.keys, strict=False):
            depth += (key in _OPENERS) - (key in _CLOSERS)
            n_prefixes = n_prefixes + 1 if key in _PREFIXES else 0
            if depth + n_prefixes > self.dialect.nesting_max:
                what = "statement" if self.dialect.has_queries else "expression"
                message = f"the {what} is nested more than {self.dialect.nesting_max} levels deep"
                raise self.failure(message, token.start, "54001")

    def failure(self, message: str, start: int, sqlstate: str = "42601") -> StatementError:
        """Return an error at an offset."""
        return self.dialect.error(message, self.text, start, sqlstate)

    def error(self, hint: str = "") -> StatementError:
        """Return a syntax error at the next token."""
        token = self.peek()
        if self.is_postgres:
            place = "end of input" if token.kind == "end" else f'or near "{token.text:.200}"'
            return self.failure(f"syntax error at {place}", token.start)
        error = syntax_error(self.text, token, hint)
        if self.key() in _LIKELY_NAMES and self.key() in self.dialect.reserved and not hint:
            return self.failure(f"{error.message}; if it is a name, put it in double quotes", token.start)
        return error

    def unsupported(self, what: str, hint: str = "") -> StatementError:
        """Return the refusal of a feature that begins at the next token."""
        if not self.is_postgres:
            return super().unsupported(what, hint)
        hint = hint and f"{hint[0].upper()}{hint[1:]}."
        return PostgresError("0A000", f"{what} is not supported", hint=hint, position=self.peek().start + 1)

    def refuse(self, *phrases: str, hint: str = "") -> None:
        """Raise if one of these unsupported phrases follows."""
        at = self.at
        if found := self.accept(*phrases):
            self.at = at
            raise self.unsupported(found.upper(), hint)

    def listed[T](self, read: Callable[[], T]) -> list[T]:
        """Read one or more items that are separated by commas."""
        items = [read()]
        while self.keys[self.at] == ",":
            self.at += 1
            items.append(read())
        return items

    def enclosed[T](self, read: Callable[[], T]) -> T:
        """Read something in parentheses."""
        self.expect("(")
        found = read()
        self.expect(")")
        return found

    def content(self, token: Token) -> str:
        """Return a name or string without its quotes."""
        return token.value

    def is_name(self, ahead: int = 0) -> bool:
        """Return whether a token can be a table, column or alias."""
        kind = self.peek(ahead).kind
        return kind == "quoted" or (kind == "word" and self.key(ahead) not in self.dialect.reserved)

    def identifier(self, *, is_label: bool = False) -> Node:
        """Consume a name; a label may also be a reserved word."""
        token = self.tokens[self.at]
        is_word = token.kind == "word"
        if not (is_word and (is_label or self.keys[self.at] not in self.dialect.reserved)) and (
            token.kind != "quoted"
        ):
            raise self.error()
        self.at += 1
        # PostgreSQL folds a word to lower case, after which it matches exactly.
        return Node(
            "identifier", token.start, this=self.content(token), quoted=self.is_postgres or not is_word
        )

    def value_of(self, *kinds: str) -> str:
        """Consume a token of one of these kinds, and return its value."""
        if self.peek().kind not in kinds:
            raise self.error()
        return self.take().value

    def label(self) -> str:
        """Consume a name, which may be a reserved word."""
        return self.value_of("word", "quoted")

    def accept_schema(self, *schemas: str) -> bool:
        """Consume one of these schema names, quoted or not, and its dot."""
        name = self.content(self.peek()) if self.peek().kind == "quoted" else self.key()
        if name not in schemas or self.key(1) != ".":
            return False
        self.at += 2
        return True

    def finish(self) -> None:
        """Raise a syntax error unless only semicolons remain."""
        while self.accept(";"):
            pass
        self.value_of("end")

    def identifiers(self) -> list[Node]:
        """Read a list of names in parentheses."""
        return self.enclosed(lambda: self.listed(self.identifier))

    def qualified(self) -> list[Node]:
        """Read a name with its qualifiers. The last part may be a star."""
        parts = [self.identifier()]
        while self.keys[self.at] == "." and parts[-1].key != "star":
            self.at += 1
            is_star = self.keys[self.at] == "*"
            parts.append(Node("star", self.take().start) if is_star else self.identifier(is_label=True))
        if len(parts) > 4:
            raise self.failure("the name has too many qualifiers", parts[0].start)
        return parts

    def find(self, *keys: str) -> int:
        """Return how far ahead one of `keys`, the end of the enclosing parentheses or the end is."""
        depth = 0
        for at in range(self.at, len(self.tokens) - 1):
            key = self.keys[at]
            depth += (key in ("(", "[")) - (key in (")", "]"))
            if depth < 0 or (not depth and key in keys):
                return at - self.at
        return len(self.tokens) - 1 - self.at

    def source(self, *stops: str) -> str:
        """Consume at least one token, as far as `find` reaches, and return them as they were written."""
        if not (n := self.find(*stops)):
            raise self.error()
        start, self.at = self.peek().start, self.at + n
        return self.text[start : self.peek(-1).end]
