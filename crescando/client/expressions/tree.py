"""Builds the sqlglot tree of a statement or an expression string.

sqlglot's parser receives our tokens, so it sees only the keywords of our dialect and reports offsets in the
user's string (``node.meta["start"]``). In the tree:

- every function call is an ``Anonymous`` node with a lower-case name;
- the target of a ``Cast`` has our `DataType` as its ``kind``;
- a ``Placeholder`` holds an index into `Parsed.keys`;
- a ``Literal`` that stands for a typed literal or a list of constants has its value in ``meta["value"]``;
- an item of a SELECT or RETURNING list has its source in ``meta["source"]``.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from crescando.client.expressions.expression import Placeholder
from crescando.client.expressions.grammar import RESERVED, check, nesting_error, unexpected
from crescando.client.expressions.lexer import KEYWORDS, Lexer, Token, TokenCursor, syntax_error, unquoted
from crescando.client.expressions.precedence import grouped
from crescando.client.expressions.syntax import rewritten
from crescando.client.expressions.type_names import read_type
from crescando.client.futures.promise import fork_safe_lock
from crescando.errors import NotSupportedError, SqlError
from crescando.schema import DataType

Node = Any
"""A sqlglot expression; its types change between releases."""

# fmt: off
UNRESERVED = (
    "anti", "asof", "cube", "delete", "escape", "exists", "filter", "first", "full", "glob", "insert",
    "isnull", "left", "natural", "next", "notnull", "over", "percent", "pivot", "range", "recursive",
    "regexp", "right", "rollup", "row", "rows", "semi", "some", "unpivot", "update", "window",
)
_PHRASES = {"group": "by", "order": "by", "partition": "by", "grouping": "sets", "similar": "to"}
# fmt: on

_MASK = "\0"
"""Prefix that hides a name from sqlglot, which has its own syntax and meaning for many functions."""

_import_lock = fork_safe_lock()


@cache
def load_sqlglot() -> None:
    """Import sqlglot and what its first parse imports; call this before importing any part of it.

    Its modules import each other, so concurrent first imports can leave them partly initialised for good.
    """
    with _import_lock:
        import sqlglot

        sqlglot.parse_one("1")


@dataclass(frozen=True, slots=True)
class Parsed:
    """A parsed statement or expression string."""

    text: str
    tree: Node
    """For DDL, the query of CREATE TABLE AS, or else None."""
    keys: tuple[int | str, ...]
    """The positions or names of the parameters."""
    is_explain: bool = False
    ddl: list[Token] | None = None
    """The tokens of a DDL or utility statement, up to the AS of CREATE TABLE AS."""
    locks: bool = False
    """Whether it had FOR UPDATE or FOR SHARE, which are removed from the tree."""

    def error(self, node: Node, message: str, sqlstate: str = "42601") -> SqlError:
        """Return an error with a caret at `node`."""
        return SqlError(message, self.text, _start(node), sqlstate)

    def unsupported(self, node: Node, message: str) -> NotSupportedError:
        """Return the error for a missing feature, with a caret at `node`."""
        return NotSupportedError(message, self.text, _start(node))


def _start(node: Node) -> int:
    starts: list[int] = []
    while node is not None and not starts:
        starts = [start for each in node.walk() if (start := each.meta.get("start")) is not None]
        node = node.parent
    return min(starts, default=0)


@cache
def _token_types() -> dict[str, Any]:
    """Return sqlglot's token types for the keywords and operators of our dialect."""
    from sqlglot.tokens import Tokenizer

    keywords = {*RESERVED, *UNRESERVED, *map(" ".join, _PHRASES.items())}
    known = {word.lower(): kind for word, kind in {**Tokenizer.SINGLE_TOKENS, **Tokenizer.KEYWORDS}.items()}
    return {word: kind for word, kind in known.items() if word in keywords or not word[0].isalpha()}


class TreeBuilder:
    """Passes tokens to sqlglot, with stand-ins for types, parameters and constants, and restores them."""

    def __init__(self, lexer: Lexer, tokens: list[Token], *, is_statement: bool) -> None:
        self._text, self._values, self._keys = lexer.text, lexer.values, lexer.keys
        self._is_statement = is_statement
        self._item_sources = check(self._text, tokens, is_statement=is_statement)
        self._token_at = {token.start: token for token in tokens}
        self._cursor = TokenCursor(
            self._text, grouped(self._text, rewritten(tokens), is_statement=is_statement)
        )

    def tree(self) -> Node:
        """Parse the tokens, or raise `SqlError`."""
        load_sqlglot()
        from sqlglot import exp
        from sqlglot.errors import ParseError
        from sqlglot.parser import Parser

        tokens = self._tokens()
        # The node limit stops exponential backtracking.
        parser = Parser(max_nodes=5_000 + 4 * len(tokens))
        parse = parser.parse if self._is_statement else partial(parser.parse_into, exp.Condition)
        try:
            tree = next(iter(parse(tokens, self._text)), None)
        except (ParseError, RecursionError) as error:
            raise self._syntax_error(next(iter(getattr(error, "errors", ())), {})) from None
        if tree is None:
            raise syntax_error(self._text, self._cursor.tokens[0])
        nodes = list(tree.walk())
        holder = exp.Paren(this=tree)  # Gives the root a parent, so that it can be replaced too.
        for node in nodes:
            self._restore(node)
        return holder.this.pop()

    def _syntax_error(self, details: dict[str, Any]) -> SqlError:
        """Convert sqlglot's description of an error, which is empty after a RecursionError."""
        description = str(details.get("description", "Maximum"))
        if description.startswith("Maximum"):
            return nesting_error(self._text, 0, "too deeply; simplify it", is_statement=self._is_statement)
        token = self._token_at.get(details["col"], self._cursor.peek())
        if self._is_statement:
            return unexpected(self._text, token)
        # `check` leaves missing operands and parentheses of an expression string for sqlglot to find.
        hint = description.lower() if description.startswith("Expect") else ""
        return syntax_error(
            self._text, token, "an operand or keyword is missing" if "Required" in description else hint
        )

    def _tokens(self) -> list[Any]:
        """Convert the tokens to sqlglot's, masking names and replacing values with stand-ins."""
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
            if token.kind == "constants":
                emit_wrapped()
            elif token.kind not in ("word", "keyword", "operator"):
                emit(
                    plain.get(token.kind, Type.STRING if before == "escape" else Type.NUMBER), unquoted(token)
                )
            elif token.kind != "operator" and ("." in (before, cursor.peek().text) or self._is_name(token)):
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

    def _is_name(self, token: Token) -> bool:
        """Return whether a word is a name because only statements reserve it, such as ORDER or LIMIT."""
        return not self._is_statement and token.kind == "word" and token.text.lower() not in KEYWORDS

    def _follows_is(self) -> bool:
        return self._cursor.peek(-3 if self._cursor.peek(-2).is_word("not") else -2).is_word("is")

    def _restore(self, node: Node) -> None:
        if node.key == "identifier":
            token = self._token_at.get(node.meta.get("start"))
            is_reserved = self._is_statement and not node.quoted and node.this.lower() in RESERVED
            kinds = ("word", "quoted", "string") if node.parent.key == "alias" else ("word", "quoted")
            if token is not None and (is_reserved or token.kind not in kinds):
                raise unexpected(self._text, token)
            node.set("this", node.this if node.quoted else node.this.removeprefix(_MASK))
        elif node.key == "var":
            node.set("this", node.name.removeprefix(_MASK))
        elif node.key == "anonymous":
            node.set("this", node.name.removeprefix(_MASK).lower())
        elif node.key == "literal" and node.meta.get("start") in self._values:
            self._restore_value(node, node.meta["start"])
        elif node.key in ("select", "returning"):
            starts = [int(each) for each in node.pop_comments()]
            if node.key == "returning":
                starts = [at for at in self._item_sources if self._token_at[at].is_word("returning")]
            for item, source in zip(
                node.expressions, self._item_sources[starts[0]] if starts else (), strict=False
            ):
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
        elif isinstance(value, tuple) and parent.key != "in":
            # In position(x IN ('a')), the lexer took the operand for an IN list.
            if len(value) > 1:
                raise unexpected(self._text, self._token_at[start])
            node.meta["value"] = value[0]
        elif value is None or isinstance(value, (list, DataType)):
            # DEFAULT and the rows of an INSERT are valid in these places only.
            is_assigned = _is_below(node, "eq", "update") or _is_below(node, "eq", "onconflict")
            if not _is_below(node, "tuple", "values", "insert") and not (is_assigned and value is None):
                raise unexpected(self._text, self._token_at[start])
            node.meta["value"] = value
        else:
            node.meta["value"] = value


def _is_below(node: Node, *ancestors: str) -> bool:
    for key in ancestors:
        node = node.parent
        if node is None or node.key != key:
            return False
    return True
