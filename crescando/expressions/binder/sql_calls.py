"""Replaces the calls that have SQL's meaning by the engine's operators, for the types of their operands.

Such a call holds its SQL with a hole for each operand, as in ``round($1, 2)``; see `expression.sql_call`.
PostgreSQL's binder decides what it means, unless the engine's operator is known to agree for these types,
which spares most programs the import of that binder.
"""

from collections.abc import Sequence
from decimal import Decimal
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.expressions.binder.sql_operands import Lowered, TypedOperand
from crescando.expressions.expression import Call, Expr, call, sql_parts
from crescando.expressions.parameters import Rebind, Slot
from crescando.schema import ColumnDef, DataType
from crescando.sql.constant import Numeral

if TYPE_CHECKING:
    from crescando.expressions import interval
else:
    lazy_import(globals(), "crescando.expressions", "interval")

ESCAPING = "escaping "
"""Prefix of ``like`` and ``ilike`` if a backslash in the pattern is the escape character."""

_ARITHMETIC = frozenset({"+", "-", "*", "%"})
_CHOICES = frozenset({"case", "coalesce", "greatest", "least", "nullif"})


def lowered(sql_call: Call, operands: Sequence[TypedOperand]) -> Lowered:
    """Return what a call means for these operands, or raise `StatementError`."""
    name, template = sql_parts(sql_call.op)
    if name in ("like", "ilike"):
        return Lowered(call(f"{ESCAPING}{name}", *sql_call.args))
    if (native := _native(name, operands)) is not None:
        return Lowered(native)
    from crescando.expressions.binder.postgres import translated

    return translated(template, operands, sql_call.target, is_written=not name)


def _native(name: str, operands: Sequence[TypedOperand]) -> Expr | None:
    """Return the engine's operator of the same name, if it agrees with SQL for these operands."""
    args = [each.expression for each in operands]
    kinds = [each.column.type for each in operands if each.column]
    has_float = any(each.is_float for each in kinds)
    if name in ("+", "-") and any(map(interval.parts_of, args)):
        return call(name, *map(_as_timestamp, operands))
    if name in _ARITHMETIC:
        agrees = has_float or not any(each.is_integer for each in kinds)
    elif name == "div":
        has_decimal = any(isinstance(each.value, Decimal | Numeral) for each in operands)
        agrees = has_float or not (has_decimal or any(x.is_decimal or x.is_wide_decimal for x in kinds))
    elif name == "concat":
        agrees = not has_float and not any(_is_container(each.column) for each in operands if each.column)
    else:
        agrees = name in _CHOICES and has_float
    return call(name, *args) if agrees else None


def _is_container(column: ColumnDef) -> bool:
    return bool(column.type.descriptor.element) or column.declared == "jsonb"


def _as_timestamp(operand: TypedOperand) -> Expr:
    is_date = operand.column and operand.column.type is DataType.DATE
    return operand.expression.engine_cast(DataType.TIMESTAMP_NTZ) if is_date else operand.expression


def has_backslash(pattern: object) -> bool:
    """Return whether a constant pattern needs an escape character, which prevents a range scan."""
    return isinstance(pattern, str) and "\\" in pattern


def guarded_pattern(slot: Slot) -> Slot:
    """Return a slot that raises `Rebind` for a pattern that differs from its own in `has_backslash`."""
    convert, compute, expected = slot.convert, slot.compute, has_backslash(slot.stored)

    def checked(pattern: Any) -> Any:
        if has_backslash(pattern) != expected:
            raise Rebind
        return pattern

    if compute:
        return replace(slot, compute=lambda values: checked(compute(values)))
    return replace(slot, convert=(lambda value: checked(convert(value))) if convert else checked)
