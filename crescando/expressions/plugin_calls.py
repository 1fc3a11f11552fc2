"""Finds calls of function plug-ins in untyped expressions, and refuses them in a table's definition."""

from __future__ import annotations

from collections.abc import Iterable

from crescando.engine.functions import plugins
from crescando.errors import SpecError
from crescando.expressions.expression import Call, Expr


def called_plugin(expressions: Iterable[Expr]) -> str | None:
    """Return the name of a function plug-in that some expressions call outside their subqueries."""
    for each in expressions:
        if isinstance(each, Call) and plugins.is_plugin(each.op):
            return plugins.name_of(each.op)
        if name := called_plugin(each.children()):
            return name
    return None


def refuse_plugins(expression: Expr, subject: str) -> None:
    """Raise `SpecError` if a part of a table's definition calls a function plug-in."""
    if name := called_plugin([expression]):
        raise SpecError(
            f"{subject} cannot call function plug-in {name!r}, since a table must work without it; "
            "call it in a query or a view",
            sqlstate="0A000",
        )
