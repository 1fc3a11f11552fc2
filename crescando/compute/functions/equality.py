"""The function through which values are compared, if equal ones can be stored differently."""

from typing import Any

from crescando.catalog.datatypes import TYPES
from crescando.compute.expressions import wide
from crescando.compute.expressions.values import Value
from crescando.compute.functions.registry import Function, Signature, register
from crescando.compute.functions.time_vectors import canonical_intervals
from crescando.compute.functions.vectors import map_distinct
from crescando.compute.statement.functions import Types
from crescando.schema import DataType

_FEW = 64


def _canonical(types: Types, value: Any) -> Any:
    own: Any = types[0].descriptor
    return own.unpack(own.canonical(own.pack(value))) if own.canonical else value


def _vectorised(value: Value) -> Value | None:
    if value.type.is_wide_decimal:
        return wide.applied("canonical", value.type, [value])
    return canonical_intervals(value) if value.type is DataType("interval") else None


def canonical_values(value: Value) -> Value:
    """Return the canonical form of each value."""
    kind = value.type
    if not (canonical := kind.descriptor.canonical):
        return value
    if len(value.data) > _FEW and (found := _vectorised(value)):
        found.valid = value.valid
        return found
    return map_distinct(canonical, [value], kind)


# fmt: off
register(
    "equality",
    Function(
        "canonical", "", "The one spelling of all values that equal this one.",
        [Signature((kind,), kind) for kind in TYPES], _canonical, is_generic=True, can_fail=False,
        typing=lambda _, types: types[0], constant_types=(), vector=canonical_values,
    ),
)
# fmt: on
