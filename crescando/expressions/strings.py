"""Parses the expression strings of the table API, which mean what they mean in SQL.

Common strings are read in the grammar of `parser`. Their calls become the engine's operators where both
agree, and otherwise an `expression.sql_call`, so strings that differ only in literals share a plan. Any other
string becomes a single such call: ``doc ->> ? ~ 'a'`` is ``$1 ->> $2 ~ 'a'`` on a column and a parameter.
"""

import re
from collections.abc import Sequence
from functools import lru_cache

from crescando.compute.functions.registry import FAMILY_OF, NAMES
from crescando.compute.statement.functions import EXTRACT_FIELDS, TRUNC_UNITS
from crescando.errors import PostgresError, PredicateError
from crescando.expressions import functions as f
from crescando.expressions import parser
from crescando.expressions.draws import DRAWS
from crescando.expressions.expression import (
    CLOCKS,
    Call,
    ColumnName,
    Expr,
    Identifier,
    Literal,
    Placeholder,
    call,
    like_call,
    resolve,
    sql_call,
    sql_function,
)
from crescando.expressions.interval import parts_of
from crescando.expressions.lists import split_list
from crescando.expressions.parameters import placeholders
from crescando.expressions.translate import Translator, is_built_in
from crescando.sql.aggregates import AGGREGATES
from crescando.sql.clock import LATER_CLOCKS
from crescando.sql.constant import Numeral
from crescando.sql.lexicon import QUOTED, STRING
from crescando.sql.parser.queries import QueryParser
from crescando.sql.tree import Node

_SAME = frozenset(
    {"abs", "bitand", "bitor", "bitxor", "coalesce", "date", "date_add", "date_sub", "floordiv", "greatest"}
    | {"if", "ifnull", "interval", "least", "mod", "now", "nullif", "position", "truediv", *CLOCKS, *DRAWS}
    | {"trim_from", "ltrim_from", "rtrim_from"}
)
"""The functions that agree with SQL, in addition to the documented ones of `_SAME_FAMILIES`."""

_SAME_FAMILIES = ("strings", "datetimes", "fields")

_WITH_LITERALS = {
    **{symbol: f"$1 {symbol} $2" for symbol in "+-*%"},
    **dict.fromkeys(("case", "coalesce", "greatest", "least", "nullif"), ""),
}
"""The operators in which a literal such as ``0.5`` is a float for the engine, and a decimal for SQL."""

_OWN_COMPARISON = re.compile(r"(?i)json|jsonb|n?char|bpchar|character|citext")
"""The types that the engine stores as strings, but that SQL does not compare as such."""

_NAME = rf"{QUOTED}|[^\W\d]\w*"
_ALIAS = re.compile(rf"(?is)(.*[\W])as\s*({_NAME})\s*")
_ASSIGNMENT = re.compile(rf"(?s)\s*({_NAME})\s*=(.*)")
_MARKER = re.compile(rf"{STRING}|{QUOTED}|::|[\w\])]:(?!:)|(\?)|:([^\W\d]\w*)")
_OFFSET = re.compile(r"(?i)timestamp\s*'[^']*:[^']*[-+z]")

_BEYOND_GRAMMAR = ("42601", "0A000", "42704", "42883")
"""The SQLSTATEs of strings that PostgreSQL's grammar may accept."""


class _NeedsPostgresError(PredicateError):
    """A string is valid in the grammar of `parser`, which cannot express its meaning."""

    def __init__(self) -> None:
        super().__init__("the expression is not supported", sqlstate="0A000")


class _Parser(QueryParser):
    """Keeps how a type is written, since ``int8`` and ``timestamp`` mean other types in SQL."""

    def type_name(self) -> Node:
        """See `QueryParser.type_name`."""
        node = super().type_name()
        node.source = self.text[node.start : self.tokens[self.at - 1].end]
        if _OWN_COMPARISON.match(node.source):
            raise _NeedsPostgresError
        return node


class _Translator(Translator):
    """Gives calls the meaning that they have in SQL."""

    def expression(self, node: Node) -> Expr:
        """See `Translator.expression`."""
        if node.key == "cast":
            return sql_call("cast", f"CAST($1 AS {node.args['to'].source})", self.expression(node.this))
        if node.key == "div":
            return f.div(self.expression(node.this), self.expression(node.expression))
        if node.key == "dpipe":
            return self.expression(node.this).concat(self.expression(node.expression))
        if node.key in ("like", "ilike"):
            operands = filter(None, (node.this, node.expression, node.args.get("escape")))
            return like_call(node.key, *map(self.expression, operands))
        if node.key == "literal" and node.start >= 0 and _OFFSET.match(self.parsed.text, node.start):
            raise _NeedsPostgresError  # SQL ignores the offset.
        if node.key == "function" and (found := self._sql_function(node)) is not None:
            return found
        result = super().expression(node)
        return result if node.key == "paren" or not isinstance(result, Call) else _typed_as_in_sql(result)

    def _sql_function(self, node: Node) -> Expr | None:
        """Return a call that differs from the engine's function; None for any other."""
        name = node.this
        if name in ("substr", "substring") and any(map(_is_string, node.expressions[1:2])):
            raise _NeedsPostgresError  # It takes a regular expression.
        if name in ("date_add", "date_sub") and any(x.this == "interval" for x in node.expressions[1:]):
            return sql_function(name, *map(self.expression, node.expressions))
        family = FAMILY_OF[NAMES[name].operator] if name in NAMES and NAMES[name].parameters else ""
        if name in _SAME or family in _SAME_FAMILIES or name in AGGREGATES:
            return None
        if name != "extract" and not is_built_in(name):
            return None  # It is a plug-in, or else unknown to the engine.
        self._check_args(node, "this", "expressions")
        args = list(map(self.expression, node.expressions))
        if name == "concat" and args:
            return f.concat(*args)
        if family in f.NUMBER_FAMILIES:
            return sql_function(name, *args)
        match name, args:
            case "date_trunc", [Literal(value=str(unit)), value] if unit.lower() in TRUNC_UNITS:
                return value.trunc(unit)
            case "extract", [Literal(value=str(field)), value] if field.lower() in EXTRACT_FIELDS:
                return value.extract(field)
            case "date_part", [Literal(value=str(field)), value] if field.lower() in EXTRACT_FIELDS:
                return sql_call(name, f"date_part('{field}', $1)", value)
        raise _NeedsPostgresError


def _is_string(node: Node) -> bool:
    return node.key == "literal" and isinstance(node.value, str)


def _typed_as_in_sql(operation: Call) -> Expr:
    """Return an operator as an `sql_call` if an operand can give it another type in SQL."""
    op, args = operation.op, operation.args
    has_literal = any(isinstance(x, Literal) and isinstance(x.value, Numeral) for x in args)
    has_interval = op in ("+", "-") and any(map(parts_of, args)) and not all(map(parts_of, args))
    if op not in _WITH_LITERALS or not (has_literal or has_interval):
        return operation
    if op == "case":
        branches = " ".join(f"WHEN ${n} THEN ${n + 1}" for n in range(1, len(args), 2))
        return sql_call(op, f"CASE {branches} ELSE ${len(args)} END", *args)
    return sql_call(op, _WITH_LITERALS[op], *args) if _WITH_LITERALS[op] else sql_function(op, *args)


class _Lexer(parser.ExpressionLexer):
    parser_class = _Parser
    translator_class = _Translator


@lru_cache(maxsize=4096)
def parse_string(text: str, first_positional: int = 0) -> Expr:
    """Parse an expression, leaving its placeholders unbound. The first ``?`` has `first_positional`.

    Invalid input raises `PredicateError` with its position.
    """
    parser.check_string(text)
    try:
        lexer = _Lexer(text, first_positional)
        return lexer.parse(lexer.tokens)
    except PredicateError as error:
        if error.sqlstate not in _BEYOND_GRAMMAR or not text.strip():
            raise
        return _as_one_call(text, first_positional, error)


@lru_cache(maxsize=4096)
def parse_output(text: str, first_positional: int = 0) -> tuple[str, Expr]:
    """Parse an output column, such as ``upper(origin) AS o``. Without an alias, its name is `text`."""
    name, sql = text, text
    if (found := _ALIAS.fullmatch(text)) and found[1].strip():
        name, sql = _column(found[2]).name, found[1]
    term = _part(text, 0, sql, first_positional)
    is_numeral = isinstance(term, Literal) and isinstance(term.value, Numeral)
    return name, sql_call("numeral", "$1", term) if is_numeral else term


def parse_assignments(text: str, names: Sequence[str] = ()) -> tuple[tuple[str, Expr], ...]:
    """Parse a SET list, such as ``status = ?, delay = delay + 5``; targets are resolved in `names`."""
    parser.check_string(text)
    assignments: list[tuple[str, Expr]] = []
    n_positional = 0
    for start, item in split_list(text):
        if not (found := _ASSIGNMENT.fullmatch(item)) or not found[2].strip():
            position = start + len(item) - len(item.lstrip())
            raise PredicateError("SET must be a list of column = expression", text, position)
        term = _part(text, start + found.start(2), found[2], n_positional)
        n_positional += sum(isinstance(key, int) for key in placeholders([term]))
        assignments.append((resolve(_column(found[1]), names), term))
    return tuple(assignments)


def _part(text: str, start: int, sql: str, first_positional: int) -> Expr:
    """Parse the part of a string that begins at `start`. An error shows the whole string."""
    try:
        return parse_string(sql, first_positional)
    except PredicateError as error:
        position = None if error.position is None else start + error.position
        raise PredicateError(error.message, text, position, error.sqlstate) from None


def _column(name: str) -> ColumnName:
    is_quoted = not re.match(r"\w", name)
    if is_quoted:
        return ColumnName(name[1:-1].replace(name[-1] * 2, name[-1]), is_quoted=True)
    return Identifier(name)


def _as_one_call(text: str, first_positional: int, failure: PredicateError) -> Expr:
    """Parse a string in PostgreSQL's grammar. If that fails too, raise `failure`, which has better hints."""
    from crescando.expressions.binder import postgres
    from crescando.sql.postgres import calls, rules

    operands: list[Expr] = []

    def hole(operand: Expr) -> str:
        operands.append(operand)
        return f" ${len(operands)} "

    def marker(found: re.Match[str]) -> str:
        if found[1]:
            return hole(Placeholder(first_positional + len(operands)))
        return hole(Placeholder(found[2])) if found[2] else found[0]

    sql = _MARKER.sub(marker, text)
    if len({type(key) for key in placeholders(operands)}) > 1:
        raise failure
    try:
        reader, tree = postgres.parse(sql)
    except PostgresError, RecursionError:
        raise failure from None
    nodes = list(tree.walk())
    called = {each.this for each in nodes if each.key == "function"}
    for name in called:
        if f"no function {name}()" in failure.message and not (
            calls.is_built_in(name) or name in LATER_CLOCKS
        ):
            raise failure
    starts = {each.this.start for each in nodes if each.key == "column"}
    for token in reversed(reader.tokens):
        if token.start in starts:
            sql = sql[: token.start] + hole(_column(token.text)) + sql[token.end :]
    if not called.isdisjoint(rules.DRAWS):
        operands.append(call("random"))  # It has no hole, and only lets `has_draws` see into the SQL.
    return sql_call("", sql, *operands)
