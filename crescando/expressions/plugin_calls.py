"""Finds and resolves calls of function plug-ins in untyped expressions, and refuses them in tables."""

from collections.abc import Iterable

from crescando.compute.functions import plugins
from crescando.errors import SpecError
from crescando.expressions.expression import Call, Expr, with_children


def called_plugin(expressions: Iterable[Expr]) -> str | None:
    """Return the name of a function plug-in that some expressions call outside their subqueries."""
    for each in expressions:
        if isinstance(each, Call) and plugins.is_plugin(each.op):
            return plugins.name_of(each.op)
        if name := called_plugin(each.children()):
            return name
    return None


def with_resolved_plugins(expression: Expr) -> Expr:
    """Return an expression in which each call of a function plug-in names one definition."""
    converted = with_children(expression, with_resolved_plugins)
    if isinstance(converted, Call) and plugins.is_plugin(converted.op):
        return Call(plugins.resolved(converted.op).operator, converted.args)
    return converted


def refuse_plugins(expression: Expr, subject: str) -> None:
    """Raise `SpecError` if a part of a table's definition calls a function plug-in."""
    if name := called_plugin([expression]):
        raise SpecError(
            f"{subject} cannot call function plug-in {name!r}, since a table must work without it; "
            "call it in a query or a view",
            sqlstate="0A000",
        )
