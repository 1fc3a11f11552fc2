"""The parser. `parse` reads a query in the store's grammar, and `postgres.reader` a statement of a user.

It descends recursively, in layers. `cursor`, `expressions`, `calls` and `queries` serve both grammars. Only
PostgreSQL's has `writes` and `merges`, and for DDL `storage`, `elements`, `alterations` and `definitions`,
which `postgres.ddl_reader` adds.
"""

from typing import TYPE_CHECKING

from crescando.catalog.constraints import quoted
from crescando.common.lazy import lazy_import
from crescando.errors import SqlError
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexer import Scanner
from crescando.sql.tree import Node, Parsed

if TYPE_CHECKING:
    from crescando.sql.parser.queries import QueryParser
else:  # A package that imported its own modules could deadlock with a thread that imports one of them.
    lazy_import(globals(), "crescando.sql.parser.queries", "QueryParser")

__all__ = ["SCHEMAS", "parse", "quote_name"]

SCHEMAS = ("public", "main")
"""The names of the default schema in the store's grammar."""

# fmt: off
_UNRESERVED = (
    "anti", "asof", "column", "constraint", "cube", "delete", "escape", "exists", "filter", "first", "full",
    "glob", "if", "insert", "isnull", "left", "natural", "next", "notnull", "only", "over", "percent",
    "pivot", "range", "recursive", "regexp", "right", "rollup", "row", "rows", "semi", "some", "unpivot",
    "update", "window",
)
"""Keywords that are names in most places."""
# fmt: on


def parse(text: str) -> Parsed:
    """Parse a query in the store's grammar.

    Raises
    ------
    SqlError
        If it is malformed or too large.
    """
    scanner = Scanner(text)
    cursor, keys = QueryParser(text, scanner.tokens, CRESCANDO, scanner.values), tuple(scanner.keys)
    if cursor.peek().kind == "end":
        raise SqlError("the statement is empty")
    try:
        tree = cursor.query()
    except RecursionError:
        raise cursor.failure("the statement is nested too deeply; simplify it", 0, "54001") from None
    if cursor.peek().kind != "end":
        raise cursor.error()
    if "." in cursor.keys:
        _drop_schemas(tree)
    return Parsed(text, tree.linked(), keys, locks=cursor.locks)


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
