"""Evaluates the bound conditions that depend only on constants and parameters, as far as that is simple."""

import operator
from collections.abc import Callable, Sequence
from decimal import Decimal
from enum import Enum
from typing import Any, NamedTuple

from crescando.catalog.datatypes.array_literals import split_array
from crescando.compute.functions.registry import NAMES
from crescando.errors import PostgresError
from crescando.schema import DataType
from crescando.sql.constant import Numeral
from crescando.sql.postgres.bound_values import LiteralSlot, rendered
from crescando.sql.tree import Node, binary, connected

_ORDERINGS = {"lt": operator.lt, "lte": operator.le, "gt": operator.gt, "gte": operator.ge}
_COLLATABLE = ("lower", "upper", "regexp_like")
_OF_STRINGS = ("length", "trim", "ltrim", "rtrim", *_COLLATABLE, *(f"collated_{x}" for x in _COLLATABLE))


class Inexact(Enum):
    """What is known of a value that cannot be computed."""

    UNKNOWN = "it depends on rows, or on something that is not evaluated here"
    PENDING = "it depends on parameters that have no values yet"
    PRESENT = "it is not NULL"


class Known(NamedTuple):
    """A value or an `Inexact`, and the literals that have determined it."""

    value: Any
    literals: tuple[LiteralSlot, ...] = ()


_UNKNOWN, _PENDING = Known(Inexact.UNKNOWN), Known(Inexact.PENDING)


def known_value(node: Node, parameters: Sequence[Any] | None = None) -> Known:
    """Evaluate an expression. Without `parameters`, one that needs them is pending."""
    try:
        return _evaluated(node, parameters)
    except PostgresError:  # An invalid literal is reported elsewhere.
        return _UNKNOWN


def _evaluated(node: Node, parameters: Sequence[Any] | None) -> Known:
    def of(compute: Callable[..., Any], *operands: Node) -> Known:
        found = []
        for each in operands:
            found.append(_evaluated(each, parameters))
            if found[-1].value is Inexact.UNKNOWN:
                return _UNKNOWN
        if any(each.value is Inexact.PENDING for each in found):
            return _PENDING
        return Known(compute(*(x.value for x in found)), tuple(y for x in found for y in x.literals))

    match key := node.key:
        case "literal" | "null":
            return Known(node.value.exact if isinstance(node.value, Numeral) else node.value)
        case "slot":
            return Known(_evaluated(rendered(node), parameters).value, (node.value[0],))
        case "placeholder":
            if parameters is None:
                return _PENDING
            return Known(parameters[node.value]) if 0 <= node.value < len(parameters) else _UNKNOWN
        case "paren":
            return _evaluated(node.this, parameters)
        case "cast":
            return of(lambda value: _cast(value, node.args["to"].value), node.this)
        case "not":
            return of(lambda value: not value if type(value) is bool else _null_or_unknown(value), node.this)
        case "is":
            return of(_is, node.this, node.expression)
        case "and" | "or":
            return _connected([_evaluated(each, parameters) for each in node.expressions], key == "or")
        case "eq" | "neq" | "lt" | "lte" | "gt" | "gte":
            return of(lambda a, b: _compared(a, key, b), node.this, node.expression)
        case "nullsafeeq" | "nullsafeneq":
            return of(lambda a, b: _distinct(a, b, key == "nullsafeneq"), node.this, node.expression)
        case "in" if "field" in node.args:
            return of(_among, node.this, node.args["field"])
        case "in" if node.expressions and of(bool, node.this).value is not Inexact.UNKNOWN:
            return _evaluated(
                connected("or", [binary(node.this, "=", x) for x in node.expressions]), parameters
            )
        case "function" if node.this in (*_OF_STRINGS, "coalesce", "nullif", "cardinality", "array_length"):
            return of(lambda *values: _called(node.this, values), *node.expressions)
    return _UNKNOWN


def _null_or_unknown(*values: object) -> Inexact | None:
    return None if any(each is None for each in values) else Inexact.UNKNOWN


def _is_number(value: object) -> bool:
    return type(value) is int or (isinstance(value, Decimal) and value.is_finite())


def _cast(value: Any, kind: DataType) -> Any:
    is_same = (
        (type(value) is str and kind is DataType.STRING)
        or (type(value) is bool and kind is DataType.BOOL)
        or (type(value) is int and kind.is_number and not kind.is_float)
    )
    if value is None or is_same:
        return value
    if type(value) is str and kind.descriptor.element:
        return [None if each is None else Inexact.PRESENT for each in split_array(value)]
    return Inexact.PRESENT


def _is(value: Any, wanted: bool | None) -> bool | Inexact:
    return value is wanted if wanted is None or value is not Inexact.PRESENT else Inexact.UNKNOWN


def _compared(a: Any, key: str, b: Any) -> bool | Inexact | None:
    are_numbers = _is_number(a) and _is_number(b)
    if key in _ORDERINGS:  # The order of strings depends on their collation.
        return _ORDERINGS[key](a, b) if are_numbers else _null_or_unknown(a, b)
    if are_numbers or (type(a) is type(b) and type(a) in (str, bool)):
        return bool(a == b) == (key == "eq")
    return _null_or_unknown(a, b)


def _distinct(a: Any, b: Any, is_distinct: bool) -> bool | Inexact | None:
    if a is None or b is None:
        return (a is not b) == is_distinct
    return _compared(a, "neq" if is_distinct else "eq", b)


def _among(value: Any, items: Any) -> Any:
    if not isinstance(items, list | tuple):
        return _null_or_unknown(items)
    return _connected([Known(_compared(value, "eq", each)) for each in items], True).value


def _connected(tests: Sequence[Known], decisive: bool) -> Known:
    """Evaluate OR, which true decides, or AND, which false does."""
    if found := next((each for each in tests if each.value is decisive), None):
        return found
    values = [each.value for each in tests]
    if Inexact.PENDING in values:
        return _PENDING
    if any(isinstance(each, Inexact) for each in values):
        return _UNKNOWN
    return Known(None if None in values else not decisive, tuple(y for x in tests for y in x.literals))


def _called(name: str, values: Sequence[Any]) -> Any:
    first = values[0]
    if name == "coalesce":
        return next((each for each in values if each is not None), None)
    if first is None:
        return None
    if name == "nullif":
        are_equal = _compared(first, "eq", values[1])
        return are_equal if are_equal is Inexact.UNKNOWN else None if are_equal else first
    if name in _OF_STRINGS:
        are_strings = all(type(each) is str for each in values)
        return NAMES[name].scalar(*values) if are_strings else Inexact.UNKNOWN
    if not isinstance(first, list):
        return Inexact.UNKNOWN
    if name == "cardinality":
        return len(first)
    return (len(first) or None) if values[1] == 1 else Inexact.UNKNOWN
