"""Chooses the type that several values share, as in a column of UNION or VALUES, for the compiler.

Constants adapt to the other values, and dates widen to timestamps. Literals such as 0.1 are floats, but
become exact when combined with decimals; see `CompiledField.literal_scale`.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Any, cast

from crescando.client.expressions.exact import SCALE_MAX, compared
from crescando.client.expressions.parameters import UNBOUND, Value, type_constant
from crescando.engine.statement.functions import TEMPORAL, common_type
from crescando.errors import TypeMismatchError
from crescando.query.analytic.fields import CompiledField
from crescando.query.analytic.terms import FLOAT_DIGITS
from crescando.schema import DataType
from crescando.sql.constant import Constant, Numeral, scale_of


def shared_type(values: Sequence[CompiledField], what: str) -> DataType:
    """Return the type that holds all `values`, or raise `TypeMismatchError`."""
    known = [each for each in values if each.constant is not None] or values
    if are_decimals(known):
        known = [each.exact() for each in known]
    peer_type = min(known, key=lambda each: (each.constant is not UNBOUND, each.type is DataType.STRING)).type
    kinds = [each.type if each.constant is UNBOUND else typed_constant(each, peer_type)[0] for each in known]
    if all(kind in TEMPORAL for kind in kinds):
        return next(k for k in (DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ, DataType.DATE) if k in kinds)
    if (shared := common_type(kinds)) is None:
        listed = " and ".join(dict.fromkeys(kind.value for kind in kinds))
        raise TypeMismatchError(f"{what} cannot combine {listed}; cast one of them")
    return shared


def shared_field(values: Sequence[CompiledField], what: str) -> CompiledField:
    """Return the first of `values` as a column that holds them all."""
    kind, known = shared_type(values, what), [each for each in values if each.constant is not None]
    scales = [
        each.literal_scale if each.constant is UNBOUND else literal_scale(each.constant) for each in known
    ]
    is_literal = kind is DataType.FLOAT64 and known and None not in scales
    scale = max(cast(list[int], scales)) if is_literal else None
    return CompiledField(values[0].name, values[0].sql, kind, None, UNBOUND if known else None, scale)


def literal_scale(constant: Value) -> int | None:
    """Return the scale of a literal that can be recovered from a float64."""
    if not (isinstance(constant, Numeral) or type(constant) is int):
        return None
    scale = scale_of(constant.exact) if isinstance(constant, Numeral) else 0
    return scale if scale <= SCALE_MAX and abs(constant) < 10 ** (FLOAT_DIGITS - SCALE_MAX) else None


def are_decimals(values: Collection[CompiledField]) -> bool:
    """Check that some values are decimals, and that the only float columns are those of literals."""
    floats = (each for each in values if each.type.is_float and each.constant is UNBOUND)
    return any(each.type.is_decimal for each in values) and all(x.literal_scale is not None for x in floats)


def typed_constant(value: CompiledField, peer_type: DataType) -> tuple[DataType, Any]:
    """Return the type and physical value of a constant combined with a value of type `peer_type`."""
    constant = cast(Constant, value.constant)
    return type_constant(constant if peer_type.is_integer else compared(peer_type, constant), peer_type)
