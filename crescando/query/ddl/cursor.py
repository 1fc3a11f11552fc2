"""The phrases that all DDL statements share: names, lists, options and embedded expressions."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import pairwise
from typing import TypeVar

from crescando.client.expressions.expression import ColumnName, Identifier
from crescando.constraints import quoted
from crescando.errors import StatementError
from crescando.sql.dialects import CRESCANDO
from crescando.sql.parser import SCHEMAS
from crescando.sql.tokens import Token, TokenCursor, unquoted

Item = TypeVar("Item")

_BINARY_COLLATIONS = ("binary", "c", "posix", "default", "ucs_basic")


class DdlCursor(TokenCursor):
    """A cursor over the tokens of a DDL statement."""

    def name(self) -> ColumnName:
        """Consume the name of a column or constraint."""
        token = self.peek()
        if token.kind not in ("word", "quoted"):
            raise self.error("expected a name")
        if token.text.lower() in CRESCANDO.reserved:
            raise self.error("expected a name; a reserved word needs double quotes")
        return (Identifier if token.kind == "word" else ColumnName)(unquoted(self.take()))

    def object_name(self) -> ColumnName:
        """Consume the name of a table, view or index, which may have a schema."""
        if self.peek(1).text == ".":
            if unquoted(self.peek()).lower() not in SCHEMAS:
                raise self.unsupported(
                    f"the schema name {unquoted(self.peek())[:80]!r}", "the only schema is public, or main"
                )
            self.at += 2
        return self.name()

    def table_name(self) -> ColumnName:
        """Like `object_name`, but skip ONLY, which has no effect without inheritance."""
        after = self.peek(1)
        if after.kind in ("word", "quoted") and not after.is_word("add", "drop", "rename", "alter"):
            self.accept("only")
        return self.object_name()

    def listed(self, read: Callable[[], Item]) -> list[Item]:
        """Consume one or more items that are separated by commas."""
        items = [read()]
        while self.accept(","):
            items.append(read())
        return items

    def enclosed(self, read: Callable[[], Item]) -> list[Item]:
        """Like `listed`, in parentheses."""
        self.expect("(")
        items = self.listed(read)
        if not self.accept(")"):
            raise self.unexpected()
        return items

    def integer(self) -> int:
        """Consume a 64-bit integer."""
        sign, digits = self.accept("-", "+"), self.peek().text
        if not digits.isdecimal() or len(digits) > 19 or not -(1 << 63) <= int(sign + digits) < 1 << 63:
            raise self.error("expected a 64-bit integer")
        return int(sign + self.take().text)

    def expression(self, *stops: str) -> list[Token]:
        """Consume tokens up to a comma, a closing parenthesis or one of the words, at the outermost level."""
        first, depth = self.at, 0
        while (token := self.peek()).kind != "end" and token.text != ";":
            if depth == 0 and (token.text in (",", ")") or (self.at > first and token.is_word(*stops))):
                break
            if token.kind == "parameter":
                raise self.unsupported("a parameter in a definition", "write the value")
            depth += (token.text in ("(", "[") or token.is_word("case")) - (
                token.text in (")", "]") or token.is_word("end")
            )
            self.take()
        if depth or self.at == first:
            raise self.error("expected )" if depth else "expected an expression")
        return self.tokens[first : self.at]

    def sql(self, tokens: Sequence[Token]) -> str:
        """Return tokens as SQL without comments, with standard quotes around names and strings."""
        parts = []
        for before, token in pairwise([tokens[0], *tokens]):
            has_gap = before.start + len(before.text) < token.start or "keyword" in (before.kind, token.kind)
            parts.append(" " * (has_gap and before.text != "(" and token.text != ")"))
            if token.kind == "string":
                parts.append(string_literal(unquoted(token)))
            else:
                parts.append(quoted(unquoted(token)) if token.kind == "quoted" else token.text)
        return "".join(parts).lstrip()

    def accept_storage_option(self) -> bool:
        """Consume an option that only affects how another database lays out a table or an index."""
        if self.accept("with ("):
            self.listed(self.expression)
            self.expect(")")
        elif self.accept("tablespace", "using index tablespace"):
            self.name()
        else:
            return False
        return True

    def accept_collation(self) -> bool:
        """Consume COLLATE, which must name the order of code points."""
        if not self.accept("collate"):
            return False
        self.accept("=", "pg_catalog .")
        name = unquoted(self.peek())
        if name.lower() not in _BINARY_COLLATIONS and not name.lower().endswith("_bin"):
            raise self.unsupported(f"COLLATE {name[:80]}", "strings compare by code point")
        self.take()
        return True

    def cascades(self) -> bool:
        """Consume CASCADE or RESTRICT, and return whether it was CASCADE."""
        return self.accept("cascade", "restrict") == "cascade"

    def unexpected(self) -> StatementError:
        """Return the error for the next token: a refusal if it begins a known clause."""
        token = self.peek()
        if token.is_word("without", "on", "with", "not", "primary", "nulls"):
            phrase = f"{token.text} {self.peek(1).text}".upper().rstrip(" (")
            return self.unsupported(f"{phrase} in this position")
        if token.is_word("using", "inherits", "like", "zerofill", "first", "after", "partition"):
            return self.unsupported(token.text.upper())
        return self.error()


def string_literal(value: str) -> str:
    """Return a string as SQL."""
    return "'" + value.replace("'", "''") + "'"
