"""The parser of both dialects. `parse` recognises the kind of a statement in the store's dialect.

It descends recursively, in layers: `cursor`, `expressions`, `calls`, `queries` and `writes`. DDL keeps its
tokens, since its grammar belongs to the code that executes it.
"""

from __future__ import annotations

from crescando.errors import SqlError
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexer import Scanner
from crescando.sql.parser.writes import Parser
from crescando.sql.tokens import Token, TokenCursor, syntax_error
from crescando.sql.tree import Node, Parsed

__all__ = ["SCHEMAS", "Parser", "parse", "quote_name"]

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
_UNRESERVED = (
    "anti", "asof", "column", "constraint", "cube", "delete", "escape", "exists", "filter", "first", "full",
    "glob", "if", "insert", "isnull", "left", "natural", "next", "notnull", "only", "over", "percent",
    "pivot", "range", "recursive", "regexp", "right", "rollup", "row", "rows", "semi", "some", "unpivot",
    "update", "window",
)
"""Keywords that are names in most places."""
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
    cursor, keys, ddl = Parser(text, scanner.tokens, CRESCANDO, scanner.values), tuple(scanner.keys), None
    if cursor.peek().kind == "end":
        raise SqlError("the statement is empty")
    is_explain = bool(cursor.accept("explain query plan", "explain"))
    option = cursor.peek(cursor.peek().text == "(")
    if is_explain and option.is_word("verbose", "format", *_DDL):
        raise cursor.unsupported(f"EXPLAIN {option.text.upper()}")
    first = cursor.peek().text.lower()
    if first in _OTHER_STATEMENTS:
        raise cursor.unsupported(first.upper(), _OTHER_STATEMENTS[first])
    if first in _DDL:
        is_table = cursor.accept("create table", "create unlogged table")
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
    try:
        tree = cursor.query() if ddl else cursor.data_statement()
    except RecursionError:
        raise cursor.failure("the statement is nested too deeply; simplify it", 0, "54001") from None
    if cursor.peek().kind != "end":
        raise cursor.error()
    if "." in cursor.keys:
        _drop_schemas(tree)
    return Parsed(text, tree.linked(), keys, is_explain, ddl, cursor.locks)


def _drop_schemas(tree: Node) -> None:
    for node in tree.walk():
        if node.key == "column" and node.db.lower() in SCHEMAS and not node.args.get("catalog"):
            del node.args["db"]


def quote_name(name: str) -> str:
    """Return a table or column name as SQL, in double quotes unless it is a plain word."""
    is_keyword = name.lower() in CRESCANDO.reserved or name.lower() in _UNRESERVED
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
