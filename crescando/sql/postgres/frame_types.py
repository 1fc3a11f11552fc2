"""Decides which computed ``numeric`` values data frames represent as floats or integers.

PostgreSQL gives this type to results that are not exact, such as means, and to some that are integers. The
binder records the better type in `Value.frame_type`, which affects neither the query nor its rows. Stored
numerics, and what is computed from them without rounding, have none.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.catalog.names import FRAME_TYPES
from crescando.schema import DataType, TableSchema
from crescando.sql.postgres.bound_values import Value
from crescando.sql.postgres.numerics import VARIANCES
from crescando.sql.postgres.types import NUMERIC
from crescando.sql.tree import Node

_INEXACT = frozenset({"avg", *VARIANCES, "sqrt", "exp", "ln", "log", "log10", "pow", "power"})

_OF_FIRST_ARGUMENT = frozenset({"arg_min", "arg_max", "min_by", "max_by", "nullif"})
"""The functions whose other arguments only select the result."""


def is_numeric(value: Value) -> bool:
    """Return whether a value is a single ``numeric``."""
    return value.type.name == "numeric" and not value.type.is_array


def common(values: Sequence[Value]) -> DataType | None:
    """Return the frame type of a value that is computed from these, or is one of them."""
    kinds = {each.frame_type for each in values if is_numeric(each)}
    if DataType.FLOAT64 in kinds:
        return DataType.FLOAT64
    return DataType.INT64 if kinds == {DataType.INT64} else None


def derived(value: Value, node: Node, operands: Sequence[Value]) -> Value:
    """Return a ``numeric`` with its frame type, given the unbound expression and its bound operands."""
    kind: DataType | None
    if node.key in ("column", "subquery", "case", "field"):
        return value
    if node.key == "cast":  # The way to request the exact value.
        kind = None
    elif node.key == "function":
        kind = _of_call(value, node, operands)
    else:
        kind = DataType.FLOAT64 if node.key == "div" or node.value == "^" else common(operands)
    return value if kind is value.frame_type else replace(value, frame_type=kind)


def _of_call(value: Value, call: Node, operands: Sequence[Value]) -> DataType | None:
    name = call.this
    if name in _INEXACT:
        return DataType.FLOAT64
    if name == "extract":  # Only the fields without a fraction are cast from an integer.
        is_whole = value.type == NUMERIC and value.node.key == "cast"
        return DataType.INT64 if is_whole else DataType.FLOAT64
    if "within" in call.args:
        return common(operands[-1:])
    # The keys of OVER and ORDER BY follow the arguments.
    arguments = operands[: 1 if name in _OF_FIRST_ARGUMENT else len(call.expressions)]
    if name == "sum" and all(each.type.is_integer for each in arguments):
        return DataType.INT64
    return common(arguments)


def of_outputs(outputs: Sequence[Value]) -> tuple[DataType | None, ...]:
    """Return the frame type of each output of a query, or nothing if none has one."""
    kinds = tuple(each.frame_type if is_numeric(each) else None for each in outputs)
    return kinds if any(kinds) else ()


def view_options(outputs: Sequence[Value]) -> tuple[tuple[str, str], ...]:
    """Return the options in which a view keeps the frame types of its columns, as in ``,float64,``."""
    names = [each.value if each else "" for each in of_outputs(outputs)]
    return ((FRAME_TYPES, ",".join(names)),) if names else ()


def of_view(view: TableSchema, columns: tuple[Value, ...]) -> tuple[Value, ...]:
    """Return the columns of a view with the frame types of its `view_options`."""
    if not (names := dict(view.options).get(FRAME_TYPES)):
        return columns
    return tuple(
        replace(column, frame_type=DataType(name)) if name else column
        for column, name in zip(columns, names.split(","), strict=True)
    )
