"""Translates a syntax tree into an `Expr`, for both statements and expression strings.

A node is translated only if its kind is listed and all its arguments are understood. Anything else is
rejected with its position. SQL's ``/`` truncates for two integers, unlike Python's.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from crescando.catalog import sequences
from crescando.common.lazy import lazy_import
from crescando.compute.functions import NAMES, plugins
from crescando.compute.statement.functions import OPERATORS
from crescando.errors import PredicateError, nearest_name
from crescando.expressions import functions as f
from crescando.expressions.draws import DRAWS
from crescando.expressions.exact import fold
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Identifier,
    InList,
    Literal,
    Placeholder,
    call,
    concatenation,
    connect,
    extract_operator,
    trunc_operator,
)
from crescando.schema import DataType
from crescando.sql.aggregates import AGGREGATES, SIGNATURES
from crescando.sql.tree import BINARY, COMPARISONS, WRITES, Node, Parsed

if TYPE_CHECKING:
    from crescando.expressions.interval import interval, parse_interval
else:
    lazy_import(globals(), "crescando.expressions.interval", "interval", "parse_interval")

_CLAUSE_NAMES = {
    "catalog": "a schema name",
    "columns": "a list of column aliases",
    "db": "a schema name",
    "group": "GROUP BY",
    "joins": "JOIN",
    "nulls": "IGNORE NULLS or RESPECT NULLS",
    "order": "ORDER BY",
    "windows": "WINDOW",
    "within": "WITHIN GROUP",
}
"""SQL names of the arguments of nodes, where they differ."""

_BINARY = {**BINARY, "div": "div", "dpipe": "concat"}

_OPERATOR_OF = {
    **{name: name for name in ("coalesce", "div", "floordiv", "greatest", "least", "nullif", "truediv")},
    "mod": "%",
}


def _string(expression: Expr, what: str) -> str:
    if not isinstance(expression, Literal) or not isinstance(expression.value, str):
        raise PredicateError(f"{what} must be a string literal")
    return expression.value


def _interval(amount: Expr, unit: Expr | None = None) -> Expr:
    if unit is None:
        return parse_interval(_string(amount, "an INTERVAL without a unit"))
    if isinstance(amount, Literal) and isinstance(amount.value, str):
        return parse_interval(f"{amount.value} {_string(unit, 'the unit')}")
    return interval(amount, _string(unit, "the unit"))


def _swapped(op: str, first: Expr, second: Expr) -> Expr:
    return call(op, second, first)


def _direct(op: str) -> tuple[int, int, Callable[..., Expr]]:
    return *OPERATORS[op].arity, partial(call, op)


# Calls that are rewritten, or stand for operators; the others are in `compute.functions`.
_FUNCTIONS: dict[str, tuple[int, int, Callable[..., Expr]]] = {
    **{name: _direct(op) for name, op in _OPERATOR_OF.items()},
    **{f"{op}_from": (2, 2, partial(_swapped, op)) for op in ("trim", "ltrim", "rtrim")},
    "position": (2, 2, partial(_swapped, "strpos")),
    "concat": (1, 64, concatenation),
    "ifnull": (2, 2, f.coalesce),
    "if": (3, 3, partial(call, "case")),
    "date": (1, 1, lambda x: x.engine_cast(DataType.DATE)),
    "date_sub": (2, 2, lambda x, amount: f.date_add(x, -amount)),
    "date_trunc": (2, 2, lambda unit, x: call(trunc_operator(_string(unit, "the unit")), x)),
    "date_part": (2, 2, lambda unit, x: call(extract_operator(_string(unit, "the field")), x)),
    "interval": (1, 2, _interval),
    **{name: (0, 0, partial(call, name)) for name in DRAWS},
    "now": (0, 0, partial(call, "current_timestamp")),
    "current_timestamp": (0, 0, partial(call, "current_timestamp")),
    "current_date": (0, 0, partial(call, "current_date")),
}


def _builder(name: str) -> tuple[int, int, Callable[..., Expr]] | None:
    if name in _FUNCTIONS:
        return _FUNCTIONS[name]
    if name in NAMES:
        return _direct(NAMES[name].operator)
    return None


def _unknown_function(name: str) -> str:
    documented = (each for each, function in NAMES.items() if function.parameters)
    built_in = (each for each in (*_FUNCTIONS, *documented) if not each.endswith("_from"))
    nearest = nearest_name(name, (*built_in, *plugins.CURRENT))
    hint = f" (the most similar is {nearest})" if nearest else ""
    return (
        f"there is no function {name}(); correct the name{hint}, "
        "or add a function plug-in with crescando.create_function() or a package"
    )


def is_built_in(name: str) -> bool:
    """Return whether the store's dialect has a function or an aggregate of this name."""
    return any(name in names for names in (_FUNCTIONS, NAMES, SIGNATURES, sequences.FUNCTIONS))


def check_args(parsed: Parsed, node: Node, *understood: str) -> None:
    """Refuse, by name, any argument of `node` that the caller does not handle."""
    for name, value in node.args.items():
        if name not in understood and value:
            clause = _CLAUSE_NAMES.get(name) or name.replace("_", " ").strip().upper()
            owner = f"in {node.key.upper()}" if node.key in WRITES else "here"
            first = value[0] if isinstance(value, list) else value
            raise parsed.unsupported(
                first if isinstance(first, Node) else node, f"{clause} is not supported {owner}"
            )


def name_of(parsed: Parsed, node: Node) -> ColumnName:
    """Return an identifier in the form that `resolve` takes."""
    if node.key != "identifier":
        raise parsed.error(node, "expected a name")
    return ColumnName(node.this, is_quoted=True) if node.quoted else Identifier(node.this)


class Translator:
    """Translates scalar expressions. Subclasses resolve columns, and add aggregates and subqueries."""

    _misplaced_aggregate = "{0}() is an aggregate; write aggregate(x=agg.{0}(...)), and x for the call"
    _resolves_plugins = False
    """Whether a call names one definition. Expression strings are cached, and outlive definitions."""

    def __init__(self, parsed: Parsed) -> None:
        self.parsed = parsed

    def expression(self, node: Node) -> Expr:
        """Return a node as an expression, or raise `SqlError`."""
        name = node.key
        if name in _BINARY:
            if name in COMPARISONS and node.this.key == "tuple":
                return self._row_comparison(COMPARISONS[name], node.this, node.expression)
            op, left, right = _BINARY[name], self.expression(node.this), self.expression(node.expression)
            if isinstance(left, Literal) and isinstance(right, Literal):
                folded = fold(op, left.value, right.value)
                if folded is not None:
                    return Literal(folded)
            return call(op, left, right)
        handler = _HANDLERS.get(name)
        if handler is None:
            raise self.parsed.unsupported(node, f"{name.upper()} is not supported in an expression")
        return handler(self, node)

    # Logic.
    def _logic(self, node: Node) -> Expr:
        return connect(node.key, *map(self.expression, node.expressions))

    def _not(self, node: Node) -> Expr:
        return ~self.expression(node.this)

    def _paren(self, node: Node) -> Expr:
        return self.expression(node.this)

    # Predicates.
    def _row_comparison(self, op: str, left: Node, right: Node) -> Expr:
        if right.key != "tuple" or not 0 < len(left.expressions) == len(right.expressions):
            raise self._error(right, "a row can only be compared with a row of as many values")
        pairs = list(zip(*(map(self.expression, row.expressions) for row in (left, right)), strict=True))
        if op in ("=", "<>"):
            return connect("and" if op == "=" else "or", *(call(op, *pair) for pair in pairs))
        result = call(op, *pairs.pop())
        for pair in reversed(pairs):
            result = call(op[0], *pair) | (call("=", *pair) & result)
        return result

    def _is(self, node: Node) -> Expr:
        tested, what = self.expression(node.this), node.expression.value
        return tested.is_null() if what is None else tested.is_true() if what else tested.is_false()

    def _between(self, node: Node) -> Expr:
        tested = self.expression(node.this)
        return tested.between(self.expression(node.args["low"]), self.expression(node.args["high"]))

    def _distinct(self, node: Node) -> Expr:
        same = self.expression(node.this).is_not_distinct_from(self.expression(node.expression))
        return same if node.key == "nullsafeeq" else ~same

    def _like(self, node: Node) -> Expr:
        operands = filter(None, (node.this, node.expression, node.args.get("escape")))
        return call(node.key, *map(self.expression, operands))

    def _in(self, node: Node) -> Expr:
        if node.this.key == "tuple" and node.expressions:
            self._check_args(node, "this", "expressions")
            return connect("or", *(self._row_comparison("=", node.this, row) for row in node.expressions))
        self._check_args(node, "this", "expressions", "field")
        tested = self.expression(node.this)
        field = node.args.get("field")
        if field is not None:
            listed = self.expression(field)
            if not isinstance(listed, Placeholder):
                raise self._error(field, "IN takes a list in parentheses, or one parameter bound to a list")
            return InList(tested, listed)
        items: list[Node] = list(node.args.get("expressions") or ())
        if len(items) == 1 and items[0].key == "constants":
            return InList(tested, items[0].value)
        constants: list[Any] = []
        others: list[Expr] = []
        for item in map(self.expression, items):
            if isinstance(item, (Literal, Placeholder)):
                constants.append(item.value if isinstance(item, Literal) else item)
            else:
                others.append(call("=", tested, item))
        if constants or not others:
            others.insert(0, InList(tested, tuple(constants)))
        return connect("or", *others)

    # Values.
    def _column(self, node: Node) -> Expr:
        self._check_args(node, "this")
        return name_of(self.parsed, node.this)

    def _literal(self, node: Node) -> Expr:
        return Literal(node.value)

    def _placeholder(self, node: Node) -> Expr:
        return Placeholder(node.value)

    def _neg(self, node: Node) -> Expr:
        return -self.expression(node.this)

    def _case(self, node: Node) -> Expr:
        subject = None if node.this is None else self.expression(node.this)
        branches: list[Expr] = []
        for branch in node.args["ifs"]:
            condition = self.expression(branch.this)
            branches.append(condition if subject is None else call("=", subject, condition))
            branches.append(self.expression(branch.args["true"]))
        default = node.args.get("default")
        return Call("case", (*branches, Literal(None) if default is None else self.expression(default)))

    def _cast(self, node: Node) -> Expr:
        return self.expression(node.this).engine_cast(node.args["to"].value)

    def _lookup(self, node: Node) -> Expr:
        return Call("lookup", tuple(map(self.expression, node.expressions)), node.value)

    def _function(self, node: Node) -> Expr:
        name = "date_part" if node.this == "extract" else node.this
        if name in AGGREGATES:
            raise self._error(node, self._misplaced_aggregate.format(name), "42803")
        self._check_args(node, "this", "expressions")
        args = list(map(self.expression, node.expressions))
        if len(args) in sequences.FUNCTIONS.get(name, ()):
            places = "queries, VALUES, the SET of UPDATE and, for nextval('name'), defaults"
            raise self.parsed.unsupported(node, f"{name}() is supported only in {places}")
        if (builder := _builder(name) or self._plugin(node)) is None:
            raise self._error(node, _unknown_function(name), "42883")
        min_args, max_args, build = builder
        if not min_args <= len(args) <= max_args:
            wanted = str(min_args) if min_args == max_args else f"{min_args} to {max_args}"
            raise self._error(
                node, f"wrong number of arguments for {name}(): expected {wanted}, got {len(args)}", "42883"
            )
        try:
            return build(*args)
        except PredicateError as error:
            raise self._error(node, error.message, error.sqlstate) from error

    def _plugin(self, node: Node) -> tuple[int, int, Callable[..., Expr]] | None:
        """Like `_builder` for a function plug-in."""
        if (function := plugins.named(node.this)) is None:
            return None
        if node.value not in (None, function.declared_types):  # PostgreSQL's binder has relied on these.
            problem = f"function plug-in {node.this!r} changed its types as the statement began; retry"
            raise self._error(node, problem, "42804")
        op = function.operator if self._resolves_plugins else plugins.PREFIX + node.this
        return *OPERATORS[function.operator].arity, partial(call, op)

    def _routine(self, node: Node) -> Expr:
        raise self.parsed.unsupported(
            node, f"this expression ({node.value.name}) is supported only in a query"
        )

    def _check_args(self, node: Node, *understood: str) -> None:
        check_args(self.parsed, node, *understood)

    def _error(self, node: Node, message: str, sqlstate: str = "42601") -> PredicateError:
        return self.parsed.error(node, message, sqlstate)


_HANDLERS: dict[str, Callable[[Translator, Node], Expr]] = {
    "and": Translator._logic,
    "or": Translator._logic,
    "not": Translator._not,
    "paren": Translator._paren,
    "is": Translator._is,
    "between": Translator._between,
    "like": Translator._like,
    "ilike": Translator._like,
    "nullsafeeq": Translator._distinct,
    "nullsafeneq": Translator._distinct,
    "in": Translator._in,
    "column": Translator._column,
    "literal": Translator._literal,
    "null": Translator._literal,
    "placeholder": Translator._placeholder,
    "neg": Translator._neg,
    "case": Translator._case,
    "cast": Translator._cast,
    "lookup": Translator._lookup,
    "function": Translator._function,
    "routine": Translator._routine,
}
