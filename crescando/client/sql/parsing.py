"""From a statement to a sqlglot tree.

sqlglot's parser receives our tokens, so it sees only the keywords of our dialect and reports offsets in the
user's string (``node.meta["start"]``). In the tree:

- every function call is an ``Anonymous`` node with a lower-case name;
- the target of a ``Cast`` has our `DataType` as its ``kind``;
- a ``Placeholder`` holds an index into `Parsed.keys`;
- a typed or bytes ``Literal`` has its Python value in ``meta["value"]``;
- an item of a SELECT or RETURNING list has its source in ``meta["source"]``.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from typing import Any

from crescando.client.expressions.expression import Placeholder
from crescando.client.expressions.lexer import Token
from crescando.client.expressions.parser import load_sqlglot
from crescando.client.expressions.precedence import grouped
from crescando.client.expressions.syntax import rewritten
from crescando.client.expressions.translate import Node
from crescando.client.sql.grammar import RESERVED, check, unexpected
from crescando.client.sql.tokens import Cursor, Scanner, is_complete, split_statements, unquoted
from crescando.client.sql.type_names import read_type
from crescando.errors import NotSupportedError, SqlError
from crescando.schema import DataType

__all__ = ["Parsed", "is_complete", "parse", "quote_name", "split_statements"]

# fmt: off
_UNRESERVED = (
    "anti", "asof", "cube", "delete", "escape", "exists", "filter", "first", "full", "glob", "insert",
    "isnull", "left", "natural", "next", "notnull", "over", "percent", "pivot", "range", "recursive",
    "regexp", "right", "rollup", "row", "rows", "semi", "some", "unpivot", "update", "window",
)
_PHRASES = {"group": "by", "order": "by", "partition": "by", "grouping": "sets", "similar": "to"}
_OTHER_STATEMENTS = {
    **dict.fromkeys((
        "analyze", "attach", "call", "checkpoint", "comment", "detach", "execute", "export",
        "grant", "import", "install", "load", "lock", "pragma", "prepare", "reindex", "reset", "revoke",
        "set", "use", "vacuum",
    ), ""),
    **dict.fromkeys(("begin", "start", "commit", "end", "rollback"), "execute it alone, on a session"),
    **dict.fromkeys(("savepoint", "release"), "a statement that fails in a transaction has no effect"),
    "describe": "use table.schema, or .schema in the shell",
    "show": "use store.tables(), or .tables in the shell",
    "copy": "use crescando load or crescando export",
    "merge": "use INSERT ... ON CONFLICT",
    "truncate": "use DELETE FROM",
}
# fmt: on

_MASK = "\0"
"""Prefix that hides a name from sqlglot, which has its own syntax and meaning for many functions."""


@dataclass(frozen=True, slots=True)
class Parsed:
    """One statement."""

    text: str
    tree: Node
    """For DDL, the query of CREATE TABLE AS, or else None."""
    keys: tuple[int | str, ...]
    """The positions or names of the parameters."""
    is_explain: bool = False
    ddl: list[Token] | None = None
    """The tokens of CREATE, DROP or ALTER, up to the AS of a query."""

    def error(self, node: Node, message: str) -> SqlError:
        """Return an error with a caret at `node`; a `NotSupportedError` if the message says so."""
        starts: list[int] = []
        while node is not None and not starts:
            starts = [start for each in node.walk() if (start := each.meta.get("start")) is not None]
            node = node.parent
        kind = NotSupportedError if "not supported" in message else SqlError
        return kind(message, self.text, min(starts, default=0))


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
    cursor, keys, ddl = Cursor(text, scanner.tokens), tuple(scanner.keys), None
    if cursor.peek().kind == "end":
        raise SqlError("the statement is empty")
    is_explain = cursor.accept("explain query plan") or cursor.accept("explain")
    option = cursor.peek(cursor.peek().text == "(")
    if is_explain and option.is_word("analyze", "verbose", "format", "create", "drop", "alter"):
        raise cursor.unsupported(f"EXPLAIN {option.text.upper()}")
    first = cursor.peek().text.lower()
    if first in _OTHER_STATEMENTS:
        raise cursor.unsupported(first.upper(), _OTHER_STATEMENTS[first])
    if first in ("create", "drop", "alter"):
        if not cursor.accept("create table") or not _skip_to_query(cursor):
            return Parsed(text, None, keys, ddl=scanner.tokens)
        ddl = [*scanner.tokens[: cursor.at - 1], Token("end", "", cursor.peek(-1).start)]
        first = cursor.peek().text.lower()
    writes = () if ddl else ("insert", "replace", "update", "delete")
    if first not in ("select", "with", "values", "(", *writes):
        others = "" if ddl else ", INSERT, UPDATE, DELETE, CREATE, ALTER, DROP or EXPLAIN"
        raise cursor.error(f"expected SELECT{others}")
    tokens = scanner.tokens[cursor.at :]
    if first == "replace":
        tokens[:0] = [Token("word", word, tokens[0].start) for word in ("insert", "or")]
    return Parsed(text, _TreeBuilder(scanner, tokens).tree(), keys, is_explain, ddl)


def quote_name(name: str) -> str:
    """Return a table or column name as SQL, in double quotes unless it is a plain word."""
    is_keyword = name.lower() in (*RESERVED, *_UNRESERVED, "constraint", "if", "column")
    is_plain = name.isascii() and name.isidentifier() and not is_keyword
    return name if is_plain else '"' + name.replace('"', '""') + '"'


def _skip_to_query(cursor: Cursor) -> bool:
    depth = 0
    while (token := cursor.take()).kind != "end":
        depth += (token.text == "(") - (token.text == ")")
        if depth == 0 and token.is_word("as"):
            return True
    return False


@cache
def _token_types() -> dict[str, Any]:
    """Return sqlglot's token types for the keywords and operators of our dialect."""
    from sqlglot.tokens import Tokenizer

    ours = {*RESERVED, *_UNRESERVED, *map(" ".join, _PHRASES.items())}
    known = {word.lower(): kind for word, kind in {**Tokenizer.SINGLE_TOKENS, **Tokenizer.KEYWORDS}.items()}
    return {word: kind for word, kind in known.items() if word in ours or not word[0].isalpha()}


class _TreeBuilder:
    """Passes tokens to sqlglot, with stand-ins for types, parameters and constants, and restores them."""

    def __init__(self, scanner: Scanner, tokens: list[Token]) -> None:
        self._text, self._values, self._keys = scanner.text, scanner.values, scanner.keys
        self._lists = check(self._text, tokens)
        self._written = {token.start: token for token in tokens}
        self._cursor = Cursor(self._text, grouped(rewritten(tokens), is_statement=True))

    def tree(self) -> Node:
        load_sqlglot()
        from sqlglot.errors import ParseError
        from sqlglot.parser import Parser

        tokens = self._tokens()
        try:
            # The node limit stops exponential backtracking.
            (tree,) = Parser(max_nodes=5_000 + 4 * len(tokens)).parse(tokens, self._text)
        except (ParseError, RecursionError) as error:
            found: dict[str, Any] = next(iter(getattr(error, "errors", ())), {})
            if str(found.get("description", "Maximum")).startswith("Maximum"):
                raise SqlError("the statement is nested too deeply; simplify it", self._text, 0) from None
            raise unexpected(self._text, self._written.get(found["col"], self._cursor.peek())) from None
        assert tree is not None
        for node in list(tree.walk()):
            self._restore(node)
        return tree

    def _tokens(self) -> list[Any]:
        from sqlglot.tokenizer_core import Token as Emitted
        from sqlglot.tokenizer_core import TokenType as Type

        cursor, types = self._cursor, _token_types()
        plain = {"string": Type.STRING, "typed": Type.STRING, "quoted": Type.IDENTIFIER}
        emitted: list[Any] = []
        calls = [""]
        before = ""

        def emit(kind: Any, text: str) -> None:
            # Errors report a token's column, and a comment is the only mark that reaches a Select node.
            at = token.start
            emitted.append(Emitted(kind, text, 1, at, at, at, [str(at)] if kind is Type.SELECT else []))

        def emit_wrapped() -> None:
            emit(Type.L_PAREN, "(")
            emit(Type.NUMBER, "0")
            emit(Type.R_PAREN, ")")

        while (token := cursor.take()).kind != "end":
            word, is_call = token.text.lower(), cursor.peek().text == "("
            if token.kind == "rows":
                emit_wrapped()
            elif token.kind not in ("word", "keyword", "operator"):
                emit(
                    plain.get(token.kind, Type.STRING if before == "escape" else Type.NUMBER), unquoted(token)
                )
            elif token.kind != "operator" and (before == "." or cursor.peek().text == "."):
                emit(Type.VAR, _MASK + token.text)
                word = ""
            elif word == "::" or (word == "as" and calls[-1] == "cast"):
                emit(types[word], word)
                self._values[token.start] = read_type(cursor)
                emit(Type.DECIMAL, "decimal")
                emit_wrapped()
            elif word in _PHRASES and cursor.accept(_PHRASES[word]):
                emit(types[f"{word} {_PHRASES[word]}"], word)
            elif (before, word) == ("limit", "all") or (word == "unknown" and self._follows_is()):
                emit(Type.NULL, "null")
            elif word == "default" and not cursor.peek().is_word("values"):
                self._values[token.start] = None
                emit(Type.STRING, word)
            elif word == "window" and not cursor.peek(1).is_word("as"):
                emit(Type.VAR, token.text)
            elif word in types and not (is_call and word in ("left", "right", "first", "range", "glob")):
                emit(types[word], token.text)
            elif word in ("try_cast", "top") and (is_call or cursor.peek().kind == "number"):
                raise NotSupportedError(f"{word.upper()} is not supported", self._text, token.start)
            else:
                is_syntax = word in ("cast", "extract", "conflict", "group", "materialized", "exclude")
                is_masked = (
                    not is_syntax if is_call else word in ("if", "connect_by_root", "directory", "local")
                )
                emit(Type.VAR, _MASK * is_masked + token.text)
            if word == "(":
                calls.append(before)
            elif word == ")":
                calls.pop()
            before = word
        return emitted

    def _follows_is(self) -> bool:
        return self._cursor.peek(-3 if self._cursor.peek(-2).is_word("not") else -2).is_word("is")

    def _restore(self, node: Node) -> None:
        if node.key == "identifier":
            token = self._written.get(node.meta.get("start"))
            is_reserved = not node.quoted and node.this.lower() in RESERVED
            kinds = ("word", "quoted", "string") if node.parent.key == "alias" else ("word", "quoted")
            if token is not None and (is_reserved or token.kind not in kinds):
                raise unexpected(self._text, token)
            node.set("this", node.this.removeprefix(_MASK))
        elif node.key == "anonymous":
            node.set("this", node.name.removeprefix(_MASK).lower())
        elif node.key == "literal" and node.meta.get("start") in self._values:
            self._restore_value(node, node.meta["start"])
        elif node.key in ("select", "returning"):
            starts = [int(each) for each in node.pop_comments()]
            if node.key == "returning":
                starts = [at for at in self._lists if self._written[at].is_word("returning")]
            for item, source in zip(node.expressions, self._lists[starts[0]] if starts else (), strict=False):
                item.meta["source"] = source

    def _restore_value(self, node: Node, start: int) -> None:
        from sqlglot import exp

        value, parent = self._values[start], node.parent
        if isinstance(value, Placeholder):
            placeholder = exp.Placeholder(this=str(self._keys[value.key]))
            placeholder.meta.update(node.meta)
            # Node.replace() renumbers all siblings, which is quadratic in a long IN list.
            placeholder.parent, placeholder.arg_key, placeholder.index = parent, node.arg_key, node.index
            if node.index is None:
                parent.args[node.arg_key] = placeholder
            else:
                parent.args[node.arg_key][node.index] = placeholder
        elif isinstance(value, DataType) and _is_below(node, "datatypeparam", "datatype"):
            parent.parent.replace(exp.DataType(this=exp.DataType.Type.USERDEFINED, kind=value))
        elif value is None or isinstance(value, (list, DataType)):
            # DEFAULT and the rows of an INSERT are valid in these places only.
            is_assigned = _is_below(node, "eq", "update") or _is_below(node, "eq", "onconflict")
            if not _is_below(node, "tuple", "values", "insert") and not (is_assigned and value is None):
                raise unexpected(self._text, self._written[start])
            node.meta["value"] = value
        else:
            node.meta["value"] = value


def _is_below(node: Node, *ancestors: str) -> bool:
    for key in ancestors:
        node = node.parent
        if node is None or node.key != key:
            return False
    return True
