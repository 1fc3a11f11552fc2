"""The operands and the result of lowering a call that has SQL's meaning."""

from typing import NamedTuple

from crescando.expressions.expression import Expr, Literal, Placeholder
from crescando.expressions.parameters import Convert, Value
from crescando.schema import ColumnDef


class Converted(Expr):
    """A constant whose value, and each later value of its parameter, passes through a function."""

    __slots__ = ("convert", "source")

    def __init__(self, source: Literal | Placeholder, convert: Convert) -> None:
        self.source, self.convert = source, convert
        self.depth = self.size = 1

    def children(self) -> tuple[Expr, ...]:
        return (self.source,)

    def __repr__(self) -> str:
        return repr(self.source)


class TypedOperand(NamedTuple):
    """An operand with its type as a `column`, or else a constant whose type depends on its use."""

    expression: Expr
    column: ColumnDef | None
    value: Value = None


class Lowered(NamedTuple):
    """An expression of the engine's operators, and whether it holds for other values of the same types."""

    expression: Expr
    is_reusable: bool = True


def is_untyped_list(value: Value) -> bool:
    """Return whether a constant is a list whose type depends on its use, like that of a string."""
    return isinstance(value, tuple) and all(each is None or isinstance(each, str) for each in value)
