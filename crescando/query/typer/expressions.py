"""Types one scalar expression, given the types of its operands.

Each operand becomes a resolved column. The expression binder handles the rest, so functions,
types and errors are the same as in a single-table statement.
"""

from collections.abc import Mapping, Sequence
from itertools import compress
from typing import Any, NamedTuple, cast

from msgspec import Struct

from crescando.compute.statement.shape import ColumnRef, Term
from crescando.expressions.binder.bind import Binder
from crescando.expressions.exact import SCALE_MAX
from crescando.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    Literal,
    Placeholder,
    ResolvedColumn,
    references,
    with_children,
    with_columns,
)
from crescando.expressions.parameters import UNBOUND, Slot, Value
from crescando.query.logical import plan
from crescando.query.typer.columns import TypedColumn, are_decimals, literal_scale
from crescando.schema import ColumnDef, DataType
from crescando.sql.constant import Constant


class Input(NamedTuple):
    """An operand with its type. If its type differs from that of its source, that is a cast."""

    source: plan.Operand | TypedExpression
    column: TypedColumn


class InputColumn(ResolvedColumn):
    """The column that stands for an `Input`."""

    __slots__ = ("input",)

    def __init__(self, name: str, number: int, given: Input) -> None:
        kind, declared, is_normalised = given.column.type, given.column.declared, given.column.is_normalised
        super().__init__(ColumnDef(name, kind, True, number, declared=declared, is_normalised=is_normalised))
        self.input = given


class TypedExpression(Struct, eq=False):
    """An expression whose parts all have types."""

    column: TypedColumn
    """Its result."""
    term: Term
    expression: Expr
    """The same as `term`, over the names of the inputs."""
    inputs: Mapping[str, Input]
    """In the order of the term's column numbers."""
    constants: Sequence[Any] = ()
    """The stored values of the term's parameters."""
    slots: Sequence[Slot] | None = None
    """What computes the `constants`, if the term also holds for other parameter values."""


def constant_of(expression: Expr, values: Mapping[int | str, Value]) -> Value:
    """Return the value of an expression that is just a literal or a parameter, or else `UNBOUND`."""
    if isinstance(expression, Placeholder):
        return values[expression.key]
    return expression.value if isinstance(expression, Literal) else UNBOUND


class ExpressionTyper:
    """Collects the `inputs` of one expression, and then types it."""

    def __init__(self, values: Mapping[int | str, Value]) -> None:
        self._values = values
        self._names: dict[tuple[object, DataType], InputColumn] = {}
        self.inputs: dict[str, Input] = {}

    def input(self, source: plan.Operand | TypedExpression, column: TypedColumn) -> Expr:
        """Return the uniquely named column that stands for a value."""
        if (key := (source, column.type)) not in self._names:
            name = column.name
            while name in self.inputs:
                name += f"#{len(self.inputs)}"
            self.inputs[name] = given = Input(source, column)
            self._names[key] = InputColumn(name, len(self._names), given)
        return self._names[key]

    def typed(self, expression: Expr, *, is_predicate: bool = False) -> TypedExpression:
        """Type an expression over the columns of `input`, or raise `StatementError`."""
        inputs = self._inputs_of(expression)
        if isinstance(expression, ColumnName) and not is_predicate:
            column = inputs[expression.name].column
            return TypedExpression(column, ColumnRef(0, column.type), expression, inputs)
        if adapts := any(each.column.adapts for each in inputs.values()):
            expression = self._adapted(expression)
            inputs = self._inputs_of(expression)
        if list(inputs) != list(self.inputs):  # The term numbers only the inputs that it uses.
            used = {name: InputColumn(name, n, each) for n, (name, each) in enumerate(inputs.items())}
            expression = with_columns(expression, lambda each: used[each.name])
        binder = Binder(None, self._values)
        binder.derives_ranges = False  # Above GROUP BY, the function can be a key whose column is gone.
        term = binder.predicate(expression) if is_predicate else binder.projection(expression)
        constant = constant_of(expression, self._values)
        scale = literal_scale(constant) if term.type is DataType.FLOAT64 else None
        is_reusable = binder.is_reusable and not adapts and not isinstance(expression, Placeholder)
        return TypedExpression(
            TypedColumn("expression", term.type, constant, scale),
            term,
            expression,
            inputs,
            [slot.stored for slot in binder.slots],
            binder.slots if is_reusable else None,
        )

    def _inputs_of(self, expression: Expr) -> dict[str, Input]:
        return {each.name: self.inputs[each.name] for each in references(expression)}

    def _adapted(self, expression: Expr, *, is_exact: bool = False) -> Expr:
        """Let columns of NULLs or of decimal literals take their type from the other operands."""
        if isinstance(expression, InputColumn):
            source, column = expression.input
            if column.adapts and column.constant is not UNBOUND:
                return Literal(cast(Constant, column.constant))
            return self.input(source, column.exact()) if is_exact else expression
        if not isinstance(expression, Call):
            return with_children(expression, self._adapted)
        op, args = expression.op, expression.args
        is_value = [op != "case" or n % 2 == 1 or n == len(args) - 1 for n in range(len(args))]
        operands = [x.column for arg in compress(args, is_value) for x in self._inputs_of(arg).values()]
        is_exact = op not in ("and", "or") and (is_exact or are_decimals(operands))
        adapted = (self._adapted(arg, is_exact=is_exact and x) for arg, x in zip(args, is_value, strict=True))
        result = Call(op, tuple(adapted), expression.target)
        if is_exact and op in ("+", "-", "*") and operands and all(x.literal_scale for x in operands):
            # Converted as a whole, it still matches the same expression in GROUP BY.
            kind = self.typed(result).term.type
            if kind.is_decimal and kind.scale <= SCALE_MAX:
                whole = self.typed(expression)
                return self.input(whole, whole.column._replace(literal_scale=kind.scale).exact())
        return result
