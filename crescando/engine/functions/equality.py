"""The function through which values are compared, if equal ones can be stored differently."""

from __future__ import annotations

from typing import Any

from crescando.datatypes import TYPES
from crescando.engine.expressions.values import Value
from crescando.engine.functions.registry import Function, Signature, register
from crescando.engine.functions.vectors import Computed, map_distinct
from crescando.engine.statement.functions import Types


def _canonical(types: Types, value: Any) -> Any:
    own: Any = types[0].descriptor
    return own.unpack(own.canonical(own.pack(value))) if own.canonical else value


def _canonical_column(value: Value) -> Computed:
    if canonical := value.type.descriptor.canonical:
        return map_distinct(canonical, [value], value.type)
    return value


# fmt: off
register(
    "equality",
    Function(
        "canonical", "", "The one spelling of all values that equal this one.",
        [Signature((kind,), kind) for kind in TYPES], _canonical, is_generic=True, can_fail=False,
        typing=lambda _, types: types[0], constant_types=(), vector=_canonical_column,
    ),
)
# fmt: on
