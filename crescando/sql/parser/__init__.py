"""The parser of both dialects. `parse` recognises the kind of a statement in the store's dialect.

It descends recursively, in layers: `cursor`, `expressions`, `calls`, `queries`, `writes` and `merges`, and
for DDL `stored`, `storage`, `elements`, `alterations` and `definitions`.
"""

from __future__ import annotations

from crescando.catalog.constraints import quoted
from crescando.errors import SqlError
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexer import Scanner
from crescando.sql.parser.definitions import Parser
from crescando.sql.parser.elements import SCHEMAS
from crescando.sql.parser.namespaces import SchemaParser
from crescando.sql.tree import WRITES, Node, Parsed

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
    cursor, keys = SchemaParser(text, scanner.tokens, CRESCANDO, scanner.values), tuple(scanner.keys)
    if cursor.peek().kind == "end":
        raise SqlError("the statement is empty")
    is_explain = bool(cursor.accept("explain query plan", "explain"))
    is_analyze, is_verbose = cursor.explain_options() if is_explain else (False, False)
    option = cursor.peek(cursor.peek().text == "(")
    if is_explain and option.is_word("format", *_DDL):
        raise cursor.unsupported(f"EXPLAIN {option.text.upper()}")
    first = cursor.peek().text.lower()
    if first in _OTHER_STATEMENTS:
        raise cursor.unsupported(first.upper(), _OTHER_STATEMENTS[first])
    if first not in ("select", "with", "values", "(", "replace", *WRITES, *_DDL):
        raise cursor.error("expected SELECT, INSERT, UPDATE, DELETE, CREATE, ALTER, DROP or EXPLAIN")
    try:
        tree = cursor.definition() if first in _DDL else cursor.data_statement()
    except RecursionError:
        raise cursor.failure("the statement is nested too deeply; simplify it", 0, "54001") from None
    if cursor.peek().kind != "end":
        raise cursor.error()
    if "." in cursor.keys:
        _drop_schemas(tree)
    return Parsed(
        text, tree.linked(), keys, is_explain, cursor.locks, is_analyze=is_analyze, is_verbose=is_verbose
    )


def _drop_schemas(tree: Node) -> None:
    nodes = [each for each in tree.walk() if "db" in each.args and not each.args.get("catalog")]
    schemas: dict[str, set[str]] = {}
    for node in (each for each in tree.walk() if each.key == "table" and not each.alias) if nodes else ():
        schemas.setdefault(node.name.lower(), set()).add(
            "" if node.db.lower() in SCHEMAS else node.db.lower()
        )
    for node in (each for each in nodes if each.key == "column"):
        # If tables of two schemas have this name, the planner refuses the qualifier.
        if schemas.get(node.table.lower(), {""}) == {"" if node.db.lower() in SCHEMAS else node.db.lower()}:
            del node.args["db"]


def quote_name(name: str) -> str:
    """Return a table or column name as SQL, in double quotes unless it is a plain word."""
    is_keyword = name.lower() in CRESCANDO.reserved or name.lower() in _UNRESERVED
    is_plain = name.isascii() and name.isidentifier() and not is_keyword
    return name if is_plain else quoted(name)
