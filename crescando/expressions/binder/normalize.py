"""Computes cache keys for statements by removing their constants, for `crescando.client.prepared`.

Statements with equal keys share one binding, so a program that builds a new expression for every query is
type-checked only once. Keys are equal only if the statements differ in nothing but constants, whose types are
checked when the parameters are filled. The functions that replace constants with placeholders must visit them
in the same order as those that extract them. An `Uncacheable` statement is bound at every call.
"""

from collections.abc import Callable, Hashable, Iterable
from copy import replace
from types import NoneType
from typing import TYPE_CHECKING, Any

from crescando.expressions.binder.template import AggregateCall, Template
from crescando.expressions.expression import (
    Aliased,
    Call,
    ColumnName,
    Expr,
    InList,
    Literal,
    Ordering,
    Placeholder,
    lit,
)
from crescando.expressions.parameters import Value

if TYPE_CHECKING:
    from crescando.expressions.binder.group_filters import WantedGroups

CONSTANTS_MAX = 64
"""A statement with more constants is unlikely to recur, and is not cached."""


KEY_LENGTH_MAX = 4096
"""Calls with a longer string are not cached, so that the cache holds no bulk data."""

_ATOMS = frozenset({str, int, NoneType})
"""Types that are their own cache key. Booleans and floats are not, because they can equal integers."""


class Uncacheable(Exception):  # noqa: N818  # A signal between two functions, not an error.
    """The statement has no cache key."""


def call_key(where: Any, assignments: Any, options: tuple[Any, ...], constants: list[Value]) -> Hashable:
    """Return the cache key of a call's arguments without parsing them, or raise `Uncacheable`.

    Constants of an expression in `where` and of a dict in `assignments` are appended to `constants` instead.
    """
    if type(where) is not str and where is not None:
        where = _expression_key(where, constants)
    if type(assignments) is dict:
        assignments = (
            dict,
            *[(name, _expression_key(lit(value), constants)) for name, value in assignments.items()],
        )
    elif assignments is not None and type(assignments) is not str:
        raise Uncacheable
    return where, assignments, *[each if type(each) in _ATOMS else _option_key(each) for each in options]


def _option_key(option: Any) -> Hashable:
    kind: type = type(option)
    if kind is list or kind is tuple:
        return tuple(option if _ATOMS.issuperset(map(type, option)) else map(_option_key, option))
    if kind in _ATOMS:
        return option  # type: ignore[no-any-return]
    if kind is dict:
        return kind, *option, *map(_option_key, option.values())
    if kind is AggregateCall:
        return kind, option.function, option.source or _option_key(option.term)
    if kind is Ordering:
        return kind, option.is_descending, option.are_nulls_first, _option_key(option.term)
    if isinstance(option, Expr):
        # These constants stay in the key, because they can be part of an output column's name.
        constants: list[Value] = []
        key = _expression_key(option, constants)
        if all(type(each) in (str, int, float, bool, NoneType) for each in constants):
            return kind, key, repr(constants)
    raise Uncacheable


def is_short(key: Iterable[Any]) -> bool:
    """Return whether no string in a key exceeds `KEY_LENGTH_MAX`."""
    return all(
        is_short(each) if type(each) is tuple else type(each) is not str or len(each) <= KEY_LENGTH_MAX
        for each in key
    )


def call_without_constants(where: Any, assignments: Any) -> tuple[Any, Any]:
    """Return the arguments with placeholders for the constants that `call_key` extracts."""
    counter = _ConstantReplacer(0)
    if isinstance(where, Expr):
        where = counter.replace(where)
    if type(assignments) is dict:
        assignments = {name: counter.replace(lit(value)) for name, value in assignments.items()}
    return where, assignments


def constant_key(index: int) -> str:
    """Return the placeholder key of an extracted constant. It cannot collide with a user's."""
    return f"\0{index}"


def template_key(template: Template) -> tuple[Hashable, tuple[Value, ...]]:
    """Return a template's cache key and its constants, or raise `Uncacheable`."""
    constants: list[Value] = []
    key = (
        template.kind,
        template.isolation,
        tuple((name, _expression_key(term, constants)) for name, term in template.outputs),
        tuple(
            (
                name,
                aggregate.function,
                aggregate.term is not None and _expression_key(aggregate.term, constants),
            )
            for name, aggregate in template.aggregates
        ),
        tuple((name, _expression_key(term, constants)) for name, term in template.assignments),
        tuple((name, _expression_key(term, constants)) for name, term in template.group_by),
        template.order,
        template.returning,
        template.limit is not None and _expression_key(template.limit, constants),
        template.where is not None and _expression_key(template.where, constants),
        template.wanted is not None and _wanted_key(template.wanted, constants),
    )
    return key, tuple(constants)


def _wanted_key(wanted: WantedGroups, constants: list[Value]) -> Hashable:
    terms = [_expression_key(each, constants) for each in wanted.terms()]
    return wanted.having is None, tuple([is_descending for _, is_descending in wanted.order]), *terms


def _expression_key(expression: Any, constants: list[Value]) -> Hashable:
    kind: type = type(expression)
    if kind is Call:
        return (
            expression.op,
            expression.target,
            *[_expression_key(arg, constants) for arg in expression.args],
        )
    if kind is Literal:
        constants.append(expression.value)
        if len(constants) > CONSTANTS_MAX:
            raise Uncacheable
        return kind
    if isinstance(expression, ColumnName):
        return (kind, expression.name)
    if kind is Placeholder:
        return (kind, expression.key)
    if kind is Aliased:
        return (kind, expression.name, _expression_key(expression.term, constants))
    if kind is InList:
        term, listed = _expression_key(expression.term, constants), expression.values
        if isinstance(listed, Placeholder):
            return (kind, term, listed.key)
        if Placeholder not in map(type, listed):
            constants.append(listed)
            return (kind, term)
    raise Uncacheable


def without_constants(template: Template, first: int) -> Template:
    """Return the template with placeholders, numbered from `first`, for the constants of `template_key`."""
    return with_expressions(template, _ConstantReplacer(first).replace)


def with_expressions(template: Template, convert: Callable[[Expr], Expr]) -> Template:
    """Return the template with its expressions converted, in the order of `template_key`."""
    return replace(
        template,
        outputs=tuple((name, convert(term)) for name, term in template.outputs),
        aggregates=tuple(
            (name, AggregateCall(each.function, None if each.term is None else convert(each.term)))
            for name, each in template.aggregates
        ),
        assignments=tuple((name, convert(term)) for name, term in template.assignments),
        group_by=tuple((name, convert(term)) for name, term in template.group_by),
        limit=None if template.limit is None else convert(template.limit),
        where=None if template.where is None else convert(template.where),
        wanted=None if template.wanted is None else template.wanted.converted(convert),
    )


class _ConstantReplacer:
    """Replaces the constants of expressions with consecutively numbered placeholders."""

    def __init__(self, first: int) -> None:
        self._n = first

    def replace(self, expression: Expr) -> Expr:
        match expression:
            case Call() if expression.args:
                args = tuple(self.replace(arg) for arg in expression.args)
                return Call(expression.op, args, expression.target)
            case Literal():
                return self._next()
            case InList():
                term = self.replace(expression.term)
                is_bound_later = isinstance(expression.values, Placeholder)
                return InList(term, expression.values if is_bound_later else self._next())
            case Aliased():
                return self.replace(expression.term)
        return expression

    def _next(self) -> Placeholder:
        self._n += 1
        return Placeholder(constant_key(self._n - 1))
