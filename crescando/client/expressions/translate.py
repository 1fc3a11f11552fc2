"""From the parser's tree to an expression, by an allow-list.

Rules of the file: a node is translated only if its class is listed *and* all
its arguments are understood; everything else is refused with its position, so
that a newer parser can add syntax but never meaning. SQL's ``/`` is the
dividing of SQL (two integers give an integer), unlike Python's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Any

from crescando.client.data.constant import AssumedUtc, parse_date, parse_datetime
from crescando.client.expressions import functions as f
from crescando.client.expressions.exact import fold
from crescando.client.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Identifier,
    Literal,
    Membership,
    Placeholder,
    call,
    connect,
)
from crescando.client.expressions.interval import interval, parse_interval
from crescando.client.expressions.lexer import FUNCTION, QUOTED, TYPE, Source, number
from crescando.engine.statement.functions import EXTRACT_FIELDS, OPERATORS
from crescando.errors import PredicateError, SpecError, TypeMismatchError
from crescando.schema import DataType

Node = Any
"""A sqlglot expression; its types change between releases."""

_BINARY = {
    "EQ": "=",
    "NEQ": "<>",
    "LT": "<",
    "LTE": "<=",
    "GT": ">",
    "GTE": ">=",
    "Add": "+",
    "Sub": "-",
    "Mul": "*",
    "Mod": "%",
    "Div": "div",
    "DPipe": "concat",
}

# fmt: off
_SAME_NAME = (
    "abs", "add_micros", "add_months", "ceil", "coalesce", "contains", "date_add", "date_diff", "div",
    "ends_with", "floor", "floordiv", "greatest", "least", "left", "length", "lower", "lpad", "ltrim",
    "micros_between", "nullif", "power", "repeat", "replace", "reverse", "right", "round", "rpad", "rtrim",
    "sign", "split_part", "sqrt", "starts_with", "strpos", "substr", "trim", "truediv", "trunc", "upper",
)
# fmt: on

_OPERATOR_OF = {
    **{name: name for name in _SAME_NAME},
    **{field: f"extract_{field}" for field in EXTRACT_FIELDS},
    "btrim": "trim",
    "ceiling": "ceil",
    "char_length": "length",
    "character_length": "length",
    "datediff": "date_diff",
    "dayofmonth": "extract_day",
    "dayofyear": "extract_doy",
    "endswith": "ends_with",
    "instr": "strpos",
    "len": "length",
    "mod": "%",
    "pow": "power",
    "startswith": "starts_with",
    "substring": "substr",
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


_FUNCTIONS: dict[str, tuple[int, int, Callable[..., Expr]]] = {
    **{name: (*OPERATORS[op].arity, partial(call, op)) for name, op in _OPERATOR_OF.items()},
    **{f"{op}_from": (2, 2, partial(_swapped, op)) for op in ("trim", "ltrim", "rtrim")},
    "position": (2, 2, partial(_swapped, "strpos")),
    "concat": (1, 64, f.concat),
    "ifnull": (2, 2, f.coalesce),
    "if": (3, 3, partial(call, "case")),
    "date": (1, 1, lambda x: x.cast(DataType.DATE)),
    "date_sub": (2, 2, lambda x, amount: f.date_add(x, -amount)),
    "date_trunc": (2, 2, lambda unit, x: x.trunc(_string(unit, "the unit"))),
    "date_part": (2, 2, lambda unit, x: x.extract(_string(unit, "the field"))),
    "interval": (1, 2, _interval),
    "now": (0, 0, partial(call, "current_timestamp")),
    "current_timestamp": (0, 0, partial(call, "current_timestamp")),
    "current_date": (0, 0, partial(call, "current_date")),
}


class Translator:
    """Translates one parsed text.

    Parameters
    ----------
    source : Source
        The text that was parsed, for positions and placeholders.
    """

    def __init__(self, source: Source) -> None:
        self._source = source

    def expression(self, node: Node) -> Expr:
        """Give a node as an expression.

        Raises
        ------
        PredicateError
            With the position of what is not offered.
        """
        name = type(node).__name__
        if name in _BINARY:
            # Flags of the parser's own: it writes the same text whatever they say.
            self._only(node, "this", "expression", "typed", "safe")
            op, left, right = _BINARY[name], self.expression(node.this), self.expression(node.expression)
            if isinstance(left, Literal) and isinstance(right, Literal):
                folded = fold(op, left.value, right.value)
                if folded is not None:
                    return Literal(folded)
            return call(op, left, right)
        handler = _HANDLERS.get(name)
        if handler is None:
            raise self._refusal(node, f"{name.upper()} is not supported in an expression")
        return handler(self, node)

    # Logic.
    def _logic(self, node: Node) -> Expr:
        """Walk down the left spine of a chain, which may be thousands long."""
        kind = type(node)
        terms: list[Expr] = []
        while type(node) is kind:
            self._only(node, "this", "expression")
            terms.append(self.expression(node.expression))
            node = node.this
        terms.append(self.expression(node))
        return connect("and" if kind.__name__ == "And" else "or", *reversed(terms))

    def _not(self, node: Node) -> Expr:
        self._only(node, "this")
        return ~self.expression(node.this)

    def _paren(self, node: Node) -> Expr:
        self._only(node, "this")
        return self.expression(node.this)

    # Predicates.
    def _is(self, node: Node) -> Expr:
        self._only(node, "this", "expression")
        tested, what = self.expression(node.this), node.expression
        if type(what).__name__ == "Null":
            return tested.is_null()
        if type(what).__name__ == "Boolean":
            return tested.is_true() if what.this else tested.is_false()
        raise self._refusal(node, "IS tests for NULL, TRUE, FALSE or UNKNOWN; use = or IS NOT DISTINCT FROM")

    def _between(self, node: Node) -> Expr:
        self._only(node, "this", "low", "high")
        tested = self.expression(node.this)
        return tested.between(self.expression(node.args["low"]), self.expression(node.args["high"]))

    def _distinct(self, node: Node) -> Expr:
        self._only(node, "this", "expression")
        same = self.expression(node.this).is_not_distinct_from(self.expression(node.expression))
        return same if type(node).__name__ == "NullSafeEQ" else ~same

    def _escape(self, node: Node) -> Expr:
        self._only(node, "this", "expression")
        if type(node.this).__name__ not in ("Like", "ILike") or node.expression is None:
            raise self._refusal(node, "write LIKE pattern ESCAPE 'character'")
        return self._like(node.this, self.expression(node.expression))

    def _like(self, node: Node, *escape: Expr) -> Expr:
        self._only(node, "this", "expression", "negate")
        matched = call(node.key, self.expression(node.this), self.expression(node.expression), *escape)
        return ~matched if node.args.get("negate") else matched

    def _in(self, node: Node) -> Expr:
        self._only(node, "this", "expressions", "field")
        tested = self.expression(node.this)
        field = node.args.get("field")
        if field is not None:
            listed = self.expression(field)
            if not isinstance(listed, Placeholder):
                raise self._refusal(field, "IN takes a list in parentheses, or one parameter bound to a list")
            return Membership(tested, listed)
        items: list[Node] = list(node.args.get("expressions") or ())
        if len(items) == 1 and type(items[0]).__name__ == "Placeholder" and items[0].this[0] == "l":
            return Membership(tested, self._source.lists[int(items[0].this[1:])])
        constants: list[Any] = []
        others: list[Expr] = []
        for item in map(self.expression, items):
            if isinstance(item, (Literal, Placeholder)):
                constants.append(item.value if isinstance(item, Literal) else item)
            else:
                others.append(call("=", tested, item))
        if constants or not others:
            others.insert(0, Membership(tested, tuple(constants)))
        return connect("or", *others)

    # Values.
    def _column(self, node: Node) -> Expr:
        self._only(node, "this")
        self._only(node.this, "this", "quoted")
        name = node.this.this
        if name.startswith(QUOTED):
            return ColumnName(name.removeprefix(QUOTED), is_quoted=True)
        return Identifier(name)

    def _literal(self, node: Node) -> Expr:
        text = node.this
        if node.is_string:
            return Literal(self._source.strings[int(text)])
        return Literal(number(text))

    def _boolean(self, node: Node) -> Expr:
        return Literal(bool(node.this))

    def _null(self, node: Node) -> Expr:
        return Literal(None)

    def _placeholder(self, node: Node) -> Expr:
        return Placeholder(self._source.keys[int(node.this[1:])])

    def _neg(self, node: Node) -> Expr:
        self._only(node, "this")
        return -self.expression(node.this)

    def _case(self, node: Node) -> Expr:
        self._only(node, "this", "ifs", "default")
        subject = None if node.this is None else self.expression(node.this)
        branches: list[Expr] = []
        for branch in node.args["ifs"]:
            self._only(branch, "this", "true")
            condition = self.expression(branch.this)
            branches.append(condition if subject is None else call("=", subject, condition))
            branches.append(self.expression(branch.args["true"]))
        default = node.args.get("default")
        return Call("case", (*branches, Literal(None) if default is None else self.expression(default)))

    def _cast(self, node: Node) -> Expr:
        self._only(node, "this", "to")
        target = node.args["to"]
        kind, operand = target.args.get("kind"), node.this
        if isinstance(kind, str) and kind == f"{TYPE}decimal":
            return self.expression(operand).cast(self._decimal(node, target.args.get("expressions") or ()))
        if isinstance(kind, str) and kind.startswith(TYPE) and not target.args.get("expressions"):
            return self.expression(operand).cast(DataType(kind.removeprefix(TYPE)))
        if type(operand).__name__ != "Literal" or not operand.is_string:
            raise self._refusal(node, "CAST takes a type without arguments")
        text = self._source.strings[int(operand.this)]
        try:
            if target.this.name == "DATE":
                return Literal(parse_date(text))
            moment = parse_datetime(text)
            return Literal(moment if moment.tzinfo else AssumedUtc.of(moment))
        except TypeMismatchError as error:
            raise self._refusal(operand, str(error)) from error

    def _decimal(self, node: Node, listed: Sequence[Node]) -> DataType:
        literals = [each.this for each in listed]
        # A text in front of the parser is a number between quotes.
        numbers = [str(each.this) for each in literals if not getattr(each, "is_string", True)]
        if (
            len(numbers) != len(listed)
            or not 1 <= len(numbers) <= 2
            or not all(each.isdecimal() and len(each) < 4 for each in numbers)
        ):
            raise self._refusal(node, "write DECIMAL(precision, scale), for example DECIMAL(9, 2)")
        try:
            return DataType.decimal(*map(int, numbers))
        except SpecError as error:
            raise self._refusal(node, str(error)) from error

    def _extract(self, node: Node) -> Expr:
        self._only(node, "this", "expression")
        operand = self.expression(node.expression)
        return self._located(node, operand.extract, str(node.this.name).removeprefix(QUOTED))

    def _function(self, node: Node) -> Expr:
        self._only(node, "this", "expressions")
        name = str(node.this).removeprefix(FUNCTION)
        if name in ("count", "sum", "min", "max", "avg"):
            raise self._refusal(
                node, f"{name}() is an aggregate; write aggregate(x=agg.{name}(...)), and x for the call"
            )
        args = [self.expression(arg) for arg in node.args.get("expressions") or ()]
        if name not in _FUNCTIONS:
            known = ", ".join(sorted(each for each in _FUNCTIONS if not each.endswith("_from")))
            raise self._refusal(node, f"there is no function {name}(); the functions are {known}")
        least, most, build = _FUNCTIONS[name]
        if not least <= len(args) <= most:
            wanted = str(least) if least == most else f"{least} to {most}"
            raise self._refusal(
                node, f"wrong number of arguments for {name}(): expected {wanted}, got {len(args)}"
            )
        return self._located(node, build, *args)

    def _located(self, node: Node, build: Callable[..., Expr], *args: object) -> Expr:
        try:
            return build(*args)
        except PredicateError as error:
            raise self._refusal(node, error.message) from error

    # Refusals.
    def _only(self, node: Node, *understood: str) -> None:
        for name, value in node.args.items():
            if name not in understood and value not in (None, False, [], "") and not name.startswith("_"):
                raise self._refusal(node, f"{type(node).__name__.upper()} with {name!r} is not supported")

    def _refusal(self, node: Node, message: str) -> PredicateError:
        starts = list(_starts(node))
        position = self._source.position(min(starts)) if starts else 0
        return PredicateError(message, self._source.original, position)


def _starts(node: Node) -> Iterator[int]:
    for each in node.walk():
        start = each.meta.get("start")
        if isinstance(start, int):
            yield start


_HANDLERS: dict[str, Callable[[Translator, Node], Expr]] = {
    "And": Translator._logic,
    "Or": Translator._logic,
    "Not": Translator._not,
    "Paren": Translator._paren,
    "Is": Translator._is,
    "Between": Translator._between,
    "Like": Translator._like,
    "ILike": Translator._like,
    "Escape": Translator._escape,
    "NullSafeEQ": Translator._distinct,
    "NullSafeNEQ": Translator._distinct,
    "In": Translator._in,
    "Column": Translator._column,
    "Literal": Translator._literal,
    "Boolean": Translator._boolean,
    "Null": Translator._null,
    "Placeholder": Translator._placeholder,
    "Neg": Translator._neg,
    "Case": Translator._case,
    "Cast": Translator._cast,
    "Extract": Translator._extract,
    "Anonymous": Translator._function,
}
