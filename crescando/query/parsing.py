"""Parses one statement: recognises its kind, and builds a tree for everything but DDL."""

from __future__ import annotations

from itertools import pairwise

from crescando.client.expressions.grammar import RESERVED
from crescando.client.expressions.lexer import Token, TokenCursor, syntax_error, unquoted
from crescando.client.expressions.tree import UNRESERVED, Parsed, TreeBuilder
from crescando.errors import SqlError
from crescando.query.tokens import Scanner, is_complete, split_statements

__all__ = ["SCHEMAS", "Parsed", "is_complete", "parse", "quote_name", "split_statements"]

# fmt: off
_OTHER_STATEMENTS = {
    **dict.fromkeys((
        "attach", "call", "checkpoint", "detach", "do", "execute", "export", "grant", "import", "install",
        "load", "lock", "prepare", "reset", "revoke", "use",
    ), ""),
    **dict.fromkeys(
        ("begin", "start", "commit", "end", "rollback", "savepoint", "release"),
        "execute it alone, on a session",
    ),
    "describe": "use table.schema, or .schema in the shell",
    "show": "use store.tables(), or .tables in the shell",
    "copy": "use crescando load or crescando export",
    "merge": "use INSERT ... ON CONFLICT",
}
_DDL = ("create", "drop", "alter", "truncate", "comment", "analyze", "vacuum", "reindex", "set", "pragma")
# fmt: on

SCHEMAS = ("public", "main")
"""The names of the only schema, in PostgreSQL and in SQLite."""


def parse(text: str) -> Parsed:
    """Parse one statement.

    Raises
    ------
    SqlError
        If it is malformed, too large or of an unsupported kind.
    """
    if not isinstance(text, str):
        raise SqlError(f"a statement must be a str, not {type(text).__name__}")
    scanner = Scanner(text)
    cursor, keys, ddl = TokenCursor(text, scanner.tokens), tuple(scanner.keys), None
    if cursor.peek().kind == "end":
        raise SqlError("the statement is empty")
    is_explain = cursor.accept("explain query plan") or cursor.accept("explain")
    option = cursor.peek(cursor.peek().text == "(")
    if is_explain and option.is_word("verbose", "format", *_DDL):
        raise cursor.unsupported(f"EXPLAIN {option.text.upper()}")
    first = cursor.peek().text.lower()
    if first in _OTHER_STATEMENTS:
        raise cursor.unsupported(first.upper(), _OTHER_STATEMENTS[first])
    if first in _DDL:
        is_table = cursor.accept("create table") or cursor.accept("create unlogged table")
        if not is_table or not _skip_to_query(cursor):
            return Parsed(text, None, keys, ddl=scanner.tokens)
        if stray := next((each for each in scanner.tokens if each.kind == "other"), None):
            raise syntax_error(text, stray)
        ddl = [*scanner.tokens[: cursor.at - 1], Token("end", "", cursor.peek(-1).start)]
        first = cursor.peek().text.lower()
    writes = () if ddl else ("insert", "replace", "update", "delete")
    if first not in ("select", "with", "values", "(", *writes):
        others = "" if ddl else ", INSERT, UPDATE, DELETE, CREATE, ALTER, DROP or EXPLAIN"
        raise cursor.error(f"expected SELECT{others}")
    tokens = scanner.tokens[cursor.at :]
    if first == "replace":
        tokens[:0] = [Token("word", word, tokens[0].start) for word in ("insert", "or")]
    overriding = _take_overriding(tokens) if first in ("insert", "with") else ""
    tree, locks = TreeBuilder(scanner, tokens, is_statement=True).tree(), False
    if overriding:
        tree.meta["overriding"] = overriding
    for node in list(tree.walk()) if any(token.is_word("for") for token in tokens) else ():
        locks |= bool(node.args.pop("locks", None))
    if any(unquoted(a).lower() in SCHEMAS for a, b in pairwise(tokens) if b.text == "."):
        for node in list(tree.walk()):
            if node.key == "column" and node.db.lower() in SCHEMAS and not node.catalog:
                node.set("db", None)
    return Parsed(text, tree, keys, is_explain, ddl, locks)


def _take_overriding(tokens: list[Token]) -> str:
    """Remove ``OVERRIDING SYSTEM VALUE`` or ``OVERRIDING USER VALUE``, and return the middle word."""
    for at, token in enumerate(tokens[:-2]):
        if token.is_word("overriding") and tokens[at + 1].is_word("system", "user"):
            kind = tokens[at + 1].text.lower()
            if tokens[at + 2].is_word("value"):
                del tokens[at : at + 3]
                return kind
    return ""


def quote_name(name: str) -> str:
    """Return a table or column name as SQL, in double quotes unless it is a plain word."""
    is_keyword = name.lower() in (*RESERVED, *UNRESERVED, "constraint", "if", "column", "only")
    is_plain = name.isascii() and name.isidentifier() and not is_keyword
    return name if is_plain else '"' + name.replace('"', '""') + '"'


def _skip_to_query(cursor: TokenCursor) -> bool:
    depth = 0
    while (token := cursor.take()).kind != "end":
        depth += (token.text == "(") - (token.text == ")")
        if token.text == ";":
            return False
        if depth == 0 and token.is_word("as"):
            return True
    return False
