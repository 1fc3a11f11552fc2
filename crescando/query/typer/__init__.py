"""Assigns a type to each column and expression of a plan, for the values of its parameters.

`operators.Typing` visits the plan. It types the scalar `expressions` with the expression binder, and
`columns` has the rules for values that must share a type.
"""

from crescando.query.typer.columns import FLOAT_DIGITS, TypedColumn
from crescando.query.typer.expressions import TypedExpression
from crescando.query.typer.operators import GenericTyping, KeptTypes, Typing

__all__ = ["FLOAT_DIGITS", "GenericTyping", "KeptTypes", "TypedColumn", "TypedExpression", "Typing"]
