"""The type of a column, and the type that several values share, as in a column of UNION or VALUES.

Constants adapt to the other values, and dates widen to timestamps. Literals such as 0.1 are floats, but
become exact when combined with decimals; see `TypedColumn.literal_scale`.
"""

from collections.abc import Collection, Sequence
from typing import Any, NamedTuple, cast

from crescando.compute.statement.functions import TEMPORAL, common_type
from crescando.errors import TypeMismatchError
from crescando.expressions.exact import SCALE_MAX, compared
from crescando.expressions.parameters import UNBOUND, Value, type_constant
from crescando.schema import DIGITS_MAX, ColumnDef, DataType
from crescando.sql.constant import Constant, Numeral, scale_of

FLOAT_DIGITS = 15
"""A float64 distinguishes all decimals of this many digits."""


class TypedColumn(NamedTuple):
    """The type of a column or expression. `name` labels it in results and errors."""

    name: str
    type: DataType
    constant: Value = UNBOUND
    """The value of a bare constant, whose type still adapts to the values that it is combined with."""
    literal_scale: int | None = None
    """For a float64 computed only from decimal literals, the scale at which `exact` recovers a decimal."""
    declared: str = ""
    """The `ColumnDef.declared` of the table's column that this is."""
    is_normalised: bool = False

    @staticmethod
    def stored(name: str, column: ColumnDef) -> TypedColumn:
        """Return the type of a table's column."""
        return TypedColumn(name, column.type, UNBOUND, None, column.declared, column.is_normalised)

    @property
    def adapts(self) -> bool:
        """Whether it takes its type from the other operands, even as a column of a subquery."""
        return self.constant is None or self.literal_scale is not None

    def exact(self) -> TypedColumn:
        """Return a column of decimal literals as a decimal, and any other unchanged."""
        if self.literal_scale is None or self.constant is not UNBOUND:
            return self
        return TypedColumn(self.name, DataType.decimal(DIGITS_MAX, self.literal_scale))

    def seen_as(self, name: str) -> TypedColumn:
        """Return an output as the enclosing query sees it.

        Constants other than NULL become ordinary columns, since an outer join could replace them with NULL.
        """
        constant = None if self.constant is None else UNBOUND
        return TypedColumn(name, self.type, constant, self.literal_scale, self.declared, self.is_normalised)


def shared_type(values: Sequence[TypedColumn], what: str) -> DataType:
    """Return the type that holds all `values`, or raise `TypeMismatchError`."""
    known = [each for each in values if each.constant is not None] or values
    if are_decimals(known):
        known = [each.exact() for each in known]
    peer_type = min(known, key=lambda each: (each.constant is not UNBOUND, each.type is DataType.STRING)).type
    kinds = [
        each.type if each.constant is UNBOUND else typed_constant(each.constant, peer_type)[0]
        for each in known
    ]
    if all(kind in TEMPORAL for kind in kinds):
        return next(k for k in (DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ, DataType.DATE) if k in kinds)
    if (shared := common_type(kinds)) is None:
        listed = " and ".join(dict.fromkeys(kind.value for kind in kinds))
        raise TypeMismatchError(f"{what} cannot combine {listed}; cast one of them")
    return shared


def shared_column(name: str, values: Sequence[TypedColumn], what: str) -> TypedColumn:
    """Return a column that holds all `values`."""
    kind, known = shared_type(values, what), [each for each in values if each.constant is not None]
    scales = [
        each.literal_scale if each.constant is UNBOUND else literal_scale(each.constant) for each in known
    ]
    is_literal = kind is DataType.FLOAT64 and known and None not in scales
    scale = max(cast(list[int], scales)) if is_literal else None
    return TypedColumn(name, kind, UNBOUND if known else None, scale)


def literal_scale(constant: Value) -> int | None:
    """Return the scale of a literal that can be recovered from a float64."""
    if not (isinstance(constant, Numeral) or type(constant) is int):
        return None
    scale = scale_of(constant.exact) if isinstance(constant, Numeral) else 0
    return scale if scale <= SCALE_MAX and abs(constant) < 10 ** (FLOAT_DIGITS - SCALE_MAX) else None


def are_decimals(values: Collection[TypedColumn]) -> bool:
    """Check that some values are decimals, and that the only float columns are those of literals."""
    floats = (each for each in values if each.type.is_float and each.constant is UNBOUND)
    return any(each.type.is_decimal for each in values) and all(x.literal_scale is not None for x in floats)


def typed_constant(value: Value, peer_type: DataType) -> tuple[DataType, Any]:
    """Return the type and physical value of a constant combined with a value of type `peer_type`."""
    constant = cast(Constant, value)
    return type_constant(constant if peer_type.is_integer else compared(peer_type, constant), peer_type)
