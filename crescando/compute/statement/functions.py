"""The allow-list, the typing rules of operators, and the causes of row errors.

The binder, the validator and the evaluator share this table, and reject any operator that is not in it.
`compute.functions` adds the functions to it on first use. Operators are evaluated in `compute.expressions`
and `compute.scalar`.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import NamedTuple

from crescando.catalog.datatypes.datetimes import DATE_MAX, DATE_MIN, TIMESTAMP_MAX, TIMESTAMP_MIN  # noqa: F401
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.compute.statement.function_tables import OperatorTable
from crescando.compute.statement.plugin_failures import PLUGIN_CODES as PLUGIN_CODES
from crescando.compute.statement.plugin_failures import message_of
from crescando.errors import PluginError, PostgresError, TypeMismatchError
from crescando.schema import DIGITS_MAX, DataType


class Cause(IntEnum):
    """Why an operation failed on a row.

    If several apply, the smallest is reported, so the result does not depend on evaluation order.
    """

    DIVISION_BY_ZERO = 1
    OVERFLOW = 2
    INVALID_CONVERSION = 3
    OUT_OF_RANGE = 4
    INVALID_ARGUMENT = 5
    NULL_VALUE = 6
    NAN_KEY = 7
    DUPLICATE_KEY = 8
    RESERVED_KEY = 9
    TOO_LONG = 10
    INVALID_DATETIME = 11
    DATETIME_OVERFLOW = 12
    INVALID_ZONE = 13
    INTERVAL_OVERFLOW = 14
    INVALID_LOGARITHM = 15
    INVALID_POWER = 16
    INVALID_BUCKETS = 17
    INVALID_PATTERN = 18
    INVALID_ESCAPE = 19
    INVALID_SUBSTRING = 20
    INVALID_SUBSCRIPT = 21
    INVALID_CHARACTER = 22
    UNTRANSLATABLE = 23
    NULL_ARGUMENT = 24
    DOMAIN_CHECK = 25
    TOO_LARGE = 26
    TOO_DEEP = 27
    UNSUPPORTED = 28
    INVALID_FORMAT = 29
    INVALID_DATA = 30
    INVALID_ESCAPE_USE = 31
    BACK_REFERENCE = 32
    LOOKAROUND = 33
    INVALID_LABEL = 34
    INVALID_JSON = 35
    WRONG_JSON_TYPE = 36
    DEEP_JSON = 37
    FLOAT_RANGE = 38
    OUTSIDE_DOMAIN = 39
    INTERNAL = 40
    NAN_NUMERIC = 41
    NEGATIVE_OFFSET = 42
    INVALID_BITS = 43
    NO_COLLATION = 44
    NEGATIVE_LIMIT = 45
    NEGATIVE_SKIP = 46
    INVALID_FRACTION = 47
    DUPLICATE_JSON_KEY = 48
    UNKNOWN_ZONE = 49

    @property
    def message(self) -> str:
        """The description shown to users."""
        return self._name_ if self >= PLUGIN_CODES.start else _CAUSES[self][1]

    @property
    def sqlstate(self) -> str:
        """PostgreSQL's code for the error."""
        return PluginError.sqlstate if self >= PLUGIN_CODES.start else _CAUSES[self][0]

    @staticmethod
    def of(error: PostgresError) -> Cause:
        """Return the cause with the message of an error, or else with its code."""
        return BY_MESSAGE.get(error.message) or _BY_SQLSTATE.get(error.sqlstate, Cause.INVALID_DATA)

    @classmethod
    def _missing_(cls, value: object) -> Cause | None:
        """Return the cause for a code of `plugin_failures`."""
        if not isinstance(value, int) or value % 256 != PLUGIN_CODES.start:
            return None
        cause = int.__new__(cls, value)
        cause._name_, cause._value_ = message_of(value), value
        return cause


_CAUSES = {
    Cause.DIVISION_BY_ZERO: ("22012", "division by zero"),
    Cause.OVERFLOW: ("22003", "overflow"),
    Cause.INVALID_CONVERSION: ("22P02", "invalid conversion"),
    Cause.OUT_OF_RANGE: ("22003", "value out of range for the column's type"),
    Cause.INVALID_ARGUMENT: ("22023", "invalid argument"),
    Cause.NULL_VALUE: ("23502", "NULL in a column that is not nullable"),
    Cause.NAN_KEY: ("22000", "NaN in the partition key"),
    Cause.DUPLICATE_KEY: ("23505", "duplicate key"),
    Cause.RESERVED_KEY: ("55P03", "key reserved by a load under way"),
    Cause.TOO_LONG: ("22001", "value too long for the column's type"),
    Cause.INVALID_DATETIME: ("22007", "invalid date or time format"),
    Cause.DATETIME_OVERFLOW: ("22008", "date or time out of range"),
    Cause.INVALID_ZONE: ("22009", "time zone displacement out of range"),
    Cause.INTERVAL_OVERFLOW: ("22015", "interval field out of range"),
    Cause.INVALID_LOGARITHM: ("2201E", "logarithm of zero or of a negative number"),
    Cause.INVALID_POWER: ("2201F", "invalid argument for a power or root"),
    Cause.INVALID_BUCKETS: ("2201G", "invalid argument for width_bucket"),
    Cause.INVALID_PATTERN: ("2201B", "invalid regular expression"),
    Cause.INVALID_ESCAPE: ("22025", "invalid escape sequence"),
    Cause.INVALID_SUBSTRING: ("22011", "negative substring length"),
    Cause.INVALID_SUBSCRIPT: ("2202E", "invalid array subscript"),
    Cause.INVALID_CHARACTER: ("22021", "invalid byte sequence"),
    Cause.UNTRANSLATABLE: ("22P05", "unsupported Unicode escape sequence"),
    Cause.NULL_ARGUMENT: ("22004", "NULL is not allowed as this argument"),
    Cause.DOMAIN_CHECK: ("23514", "value violates a check of its domain"),
    Cause.TOO_LARGE: ("54000", "value exceeds a size limit"),
    Cause.TOO_DEEP: ("54001", "value is nested too deeply"),
    Cause.UNSUPPORTED: ("0A000", "unsupported argument"),
    Cause.INVALID_FORMAT: ("42601", "invalid format string"),
    Cause.INVALID_DATA: ("22000", "invalid data"),
    Cause.INVALID_LABEL: ("22P02", "invalid input value for an enum"),
    Cause.INVALID_ESCAPE_USE: ("2200C", "invalid use of the escape character"),
    Cause.BACK_REFERENCE: ("0A000", "back references are not supported in regular expressions"),
    Cause.LOOKAROUND: (
        "0A000",
        "lookahead and lookbehind constraints are not supported in regular expressions, "
        "except at either end of a pattern in a query of followed tables",
    ),
    Cause.INVALID_JSON: ("22P02", "invalid input syntax for type json"),
    Cause.WRONG_JSON_TYPE: (
        "22023",
        "the JSON value has the wrong type for this operation; test it with jsonb_typeof",
    ),
    Cause.DEEP_JSON: ("54001", "a JSON value can have at most 128 levels of nesting"),
    Cause.FLOAT_RANGE: ("22003", "floating-point overflow or underflow"),
    Cause.OUTSIDE_DOMAIN: ("22003", "input is out of range for the function"),
    Cause.INTERNAL: ("XX000", "internal error in a function"),
    Cause.NAN_NUMERIC: ("0A000", "NaN is supported only in a numeric without a precision"),
    Cause.NEGATIVE_OFFSET: ("22013", "invalid preceding or following size in window function"),
    Cause.INVALID_BITS: ("22P02", "a bit string must have binary digits, or x and hexadecimal digits"),
    Cause.NO_COLLATION: ("42704", "a host lacks the library or the locale of a collation; install it there"),
    Cause.NEGATIVE_LIMIT: ("2201W", "LIMIT must not be negative"),
    Cause.NEGATIVE_SKIP: ("2201X", "OFFSET must not be negative"),
    Cause.INVALID_FRACTION: ("22003", "percentile value is not between 0 and 1"),
    Cause.DUPLICATE_JSON_KEY: ("22030", "duplicate JSON object key value"),
    Cause.UNKNOWN_ZONE: ("22023", "time zone not recognized; pg_timezone_names lists the valid names"),
}
_BY_SQLSTATE = {cause.sqlstate: cause for cause in reversed(Cause) if cause is not Cause.NAN_KEY}
BY_MESSAGE = {cause.message: cause for cause in Cause}

STRING_LENGTH_MAX = 1 << 20
"""Maximum code points in a computed string; a longer one is an OVERFLOW for its row. The value is a guess.

Without a limit, repeatedly concatenating a column with itself would exhaust memory.
"""

ARGUMENTS_MAX = 20_000
"""Maximum arguments of a variadic operator; see also `validate.NODES_MAX`."""

TIMESTAMPS = (DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ)
TEMPORAL = (DataType.DATE, *TIMESTAMPS)

TRUNC_UNITS = ("year", "quarter", "month", "week", "day", "hour", "minute", "second")
"""Each unit has an operator ``trunc_<unit>``."""

EXTRACT_FIELDS = (*TRUNC_UNITS, "dow", "isodow", "doy", "isoyear", "epoch")
"""Each field has an operator ``extract_<field>``."""

Types = Sequence[DataType]


@dataclass(frozen=True, slots=True)
class AllowedOperator:
    """One entry of the allow-list.

    Attributes
    ----------
    arity : tuple of int
        Minimum and maximum number of arguments.
    typing : callable
        Returns the result type for the operator's name and argument types, or raises `TypeMismatchError`.
    constant_types : tuple of DataType or None
        The type that an untyped constant takes in each position; None or absent for no preference.
    is_read_only : bool
        Whether its results can differ between hosts, so that no write may use it.
    """

    name: str
    arity: tuple[int, int]
    typing: Callable[[str, Types], DataType]
    constant_types: tuple[DataType | None, ...] = ()
    is_read_only: bool = False


def is_comparable(left: DataType, right: DataType) -> bool:
    """Return whether two types can be compared: they are equal, or both numeric."""
    return left is right or (left.is_number and right.is_number)


def is_assignable(column: DataType, term: DataType) -> bool:
    """Return whether a value of type `term` can be assigned to a column without a cast.

    Numbers convert within their family (range-checked per row), integers to decimals, and exact numbers to
    floats. A conversion that could drop fractional digits needs a cast.
    """
    if column is term:
        return True
    if column.is_integer:
        return term.is_integer
    if column.is_decimal:
        return term.is_exact and term.scale <= column.scale
    return column.is_float and term.is_number


def can_cast(source: DataType, target: DataType) -> bool:
    """Return whether ``cast`` supports this conversion."""
    if source is target or (source.is_numeric and target.is_numeric):
        return True
    if source is DataType.STRING:
        return target.is_number or target.descriptor.parse is not None
    if target is DataType.STRING:
        return source.is_exact or source.descriptor.format is not None
    if source is DataType.BOOL:
        return target.is_integer
    return source in TEMPORAL and target in TEMPORAL


def common_type(types: Types) -> DataType | None:
    """Return the type that the branches of CASE or COALESCE convert to, or None if there is none."""
    first = types[0]
    if all(kind is first for kind in types):
        return first
    if not all(kind.is_numeric for kind in types):
        return None
    return _widest(types)


def _widest(types: Types) -> DataType:
    """Return the common type of several numeric types; it is exact unless one is a float."""
    if any(kind.is_float for kind in types):
        return DataType.FLOAT64
    if all(kind.is_integer for kind in types):
        return DataType.INT64
    scale = max(kind.scale for kind in types)
    if any(kind.is_wide_decimal for kind in types):
        return _wide(scale, types)
    return DataType.decimal(DIGITS_MAX, scale)


def _wide(scale: int, types: Types) -> DataType:
    """Return the type of a wide result. A large scale would leave too few of 38 digits before the point."""
    return VARDECIMAL if VARDECIMAL in types or scale > DIGITS_MAX else DataType.decimal(PRECISION_MAX, scale)


def widened_type(kind: DataType) -> DataType:
    """Return the result type of ``widen``."""
    return kind if kind.is_wide_decimal else VARDECIMAL if kind.is_float else _wide(kind.scale, ())


def whole_digits(kind: DataType) -> int:
    """Return the maximum number of digits before the point of an integer or a sized decimal."""
    return _INTEGER_DIGITS.get(kind) or kind.precision - kind.scale


_INTEGER_DIGITS = {DataType.INT8: 3, DataType.INT16: 5, DataType.INT32: 10, DataType.INT64: 19}


def _branch_type(types: Types) -> DataType | None:
    """Like `common_type`, except that engines leave the conversion of wide decimals to casts."""
    return None if len(set(types)) > 1 and any(x.is_wide_decimal for x in types) else common_type(types)


def _type_names(types: Types) -> str:
    return ", ".join(kind.value for kind in types)


def type_error(op: str, types: Types, wanted: str) -> TypeMismatchError:
    """Return the error for arguments that are not as `wanted` describes."""
    return TypeMismatchError(f"{op!r} takes {wanted}, not ({_type_names(types)})")


def _comparison(op: str, types: Types) -> DataType:
    if not is_comparable(types[0], types[1]):
        raise TypeMismatchError(
            f"{op!r} cannot compare {types[0].value} with {types[1].value}; cast one of them"
        )
    return DataType.BOOL


def _any_to_bool(op: str, types: Types) -> DataType:
    return DataType.BOOL


def _logical(op: str, types: Types) -> DataType:
    if any(kind is not DataType.BOOL for kind in types):
        raise type_error(op, types, "predicates (bool)")
    return DataType.BOOL


def _arithmetic(op: str, types: Types) -> DataType:
    if not (all(x.is_number for x in types) or all(x.is_exact or x.is_wide_decimal for x in types)):
        raise type_error(op, types, "numbers")
    return _widest(types)


def _product(op: str, types: Types) -> DataType:
    found = _arithmetic(op, types)
    scale = types[0].scale + types[1].scale
    if not found.is_decimal:
        return _wide(scale, types) if found.is_wide_decimal else found
    if scale > DIGITS_MAX:
        raise TypeMismatchError(
            f"the product of {_type_names(types)} has {scale} digits after the point, "
            f"more than {DIGITS_MAX}; cast one of them to a smaller scale"
        )
    return DataType.decimal(DIGITS_MAX, scale)


def _division(op: str, types: Types) -> DataType:
    found = _arithmetic(op, types)
    # A quotient of decimals has no natural scale.
    return DataType.FLOAT64 if found.is_decimal else VARDECIMAL if found.is_wide_decimal else found


def _floor_division(op: str, types: Types) -> DataType:
    found = _arithmetic(op, types)
    if found.is_wide_decimal:
        return _wide(0, types)
    return DataType.decimal(DIGITS_MAX) if found.is_decimal else found


def _true_division(op: str, types: Types) -> DataType:
    return VARDECIMAL if _arithmetic(op, types).is_wide_decimal else DataType.FLOAT64


def _negation(op: str, types: Types) -> DataType:
    return types[0] if types[0].is_wide_decimal else unary_number(op, types)


def unary_number(op: str, types: Types) -> DataType:
    """Return the type of an operator that keeps an exact number's type, and widens a float."""
    if not types[0].is_number:
        raise type_error(op, types, "a number")
    return types[0] if types[0].is_exact else DataType.FLOAT64


def _coalesce(op: str, types: Types) -> DataType:
    found = _branch_type(types)
    if found is None:
        raise type_error(op, types, "arguments of one type")
    return found


def _nullif(op: str, types: Types) -> DataType:
    _comparison(op, types)
    return types[0]


def _case(op: str, types: Types) -> DataType:
    if len(types) % 2 == 0:
        raise TypeMismatchError("'case' takes pairs of condition and value, then the value of ELSE")
    if any(kind is not DataType.BOOL for kind in types[:-1:2]):
        raise type_error(op, types, "predicates as conditions")
    found = _branch_type([*types[1::2], types[-1]])
    if found is None:
        raise type_error(op, types, "values of one type")
    return found


def _row_hash(op: str, types: Types) -> DataType:
    return DataType.INT64


EAGER_COALESCE = "eager_coalesce"
"""COALESCE that fails if any argument does, even an unneeded one. Only `durability.upgrade` produces it."""

_OPERATORS = {
    name: AllowedOperator(name, (least, most), typing)
    for names, least, most, typing in (
        ("= <> < <= > >= in", 2, 2, _comparison),
        ("is_null", 1, 1, _any_to_bool),
        ("is_true is_false is_unknown not", 1, 1, _logical),
        ("and or", 2, ARGUMENTS_MAX, _logical),
        ("+ - %", 2, 2, _arithmetic),
        ("*", 2, 2, _product),
        ("div", 2, 2, _division),
        ("floordiv", 2, 2, _floor_division),
        ("truediv", 2, 2, _true_division),
        ("neg", 1, 1, _negation),
        ("coalesce greatest least", 1, ARGUMENTS_MAX, _coalesce),
        (EAGER_COALESCE, 1, ARGUMENTS_MAX, _coalesce),
        ("hash_row row_hash", 1, ARGUMENTS_MAX, _row_hash),
        ("nullif", 2, 2, _nullif),
        ("case", 3, ARGUMENTS_MAX, _case),
    )
    for name in names.split()
}

SUMS = frozenset({"sum", "avg", "wide_sum", "wide_avg", "checked_sum", "checked_avg", "sum_remainder"})
"""``wide_sum(x)`` is ``sum(widen(x))``, but reads a column in its stored form.

``checked_sum(x)``, written ``sum(float8up(x))``, fails if finite floats have an infinite sum.
``sum_remainder(x)`` is the exact sum of floats less ``sum(x)``. Only joins use it.
"""

DISTINCT_SUMS = {f"{each}_distinct": each for each in SUMS}
"""By name, the aggregate that each applies to the distinct values. Only joins use these and `Percentile`."""

AGGREGATES = SUMS | {"count", "min", "max", "count_distinct"}

CAST = "cast"

LOOKUP = "lookup"
"""``lookup(key, keys, values)``: the item of the list `values` at the last place of `key` in `keys`, or NULL.

NULLs in either list are skipped. Like ``cast``, it is not in `OPERATORS`; `validate` checks its types.
"""

OPERATORS = OperatorTable[AllowedOperator](_OPERATORS)
"""The allow-list by name. ``cast`` is not in it, because its result type is an input."""


def result_type(op: str, arg_types: Types, target: DataType | None = None) -> DataType:
    """Return an operator's result type; raise `TypeMismatchError` if it is unknown or misapplied.

    For ``in``, the second argument type is that of the list's elements. `target` is used only by ``cast``.
    """
    if op == CAST:
        if len(arg_types) != 1 or target is None:
            raise TypeMismatchError("'cast' takes one argument and a target type")
        if not can_cast(arg_types[0], target):
            raise TypeMismatchError(f"cannot cast {arg_types[0].value} to {target.value}", sqlstate="42846")
        return target
    operator: AllowedOperator | None = OPERATORS.get(op)
    if operator is None:
        raise TypeMismatchError(f"unknown operator or function {op!r}")
    least, most = operator.arity
    if not least <= len(arg_types) <= most:
        wanted = (
            str(least)
            if least == most
            else f"{least} to {most}"
            if most < ARGUMENTS_MAX
            else f"{least} or more"
        )
        raise TypeMismatchError(f"{op!r} takes {wanted} arguments, not {len(arg_types)}")
    return operator.typing(op, arg_types)


class Percentile(NamedTuple):
    """An aggregate whose name includes its constants, as in ``percentile_cont 0.5 asc``."""

    is_continuous: bool
    fraction: float
    is_descending: bool

    @property
    def name(self) -> str:
        """The value of `Aggregate.function`."""
        function = "percentile_cont" if self.is_continuous else "percentile_disc"
        return f"{function} {self.fraction} {'desc' if self.is_descending else 'asc'}"

    @staticmethod
    def named(name: str) -> Percentile | None:
        """Return the percentile that has a name, if there is one."""
        try:
            function, fraction, direction = name.split(" ")
            found = Percentile(function == "percentile_cont", float(fraction), direction == "desc")
        except ValueError:
            return None
        return found if 0 <= found.fraction <= 1 and found.name == name else None


def aggregate_type(function: str, term: DataType | None) -> DataType:
    """Return an aggregate's result type; raise `TypeMismatchError` if it is unknown or misapplied.

    `term` is the argument type, or None for count(*).
    """
    function = DISTINCT_SUMS.get(function, function)
    if function not in AGGREGATES:
        if (percentile := Percentile.named(function)) is None:
            raise TypeMismatchError(f"unknown aggregate {function!r}")
        if term is None or term.is_textual or (percentile.is_continuous and term is not DataType.FLOAT64):
            raise TypeMismatchError(f"{function!r} does not take this type; cast its argument to float64")
        return term
    if function == "count":
        return DataType.INT64
    if term is None:
        raise TypeMismatchError(f"{function!r} takes an argument")
    if function == "count_distinct":
        return DataType.INT64
    if function in ("min", "max"):
        return term
    if not term.is_numeric:
        raise TypeMismatchError(f"{function!r} takes numbers, not {term.value}")
    if function.startswith(("checked", "sum_remainder")) and not term.is_float:
        raise TypeMismatchError(f"{function!r} takes floats, not {term.value}")
    if term.is_wide_decimal or (function.startswith("wide") and term.is_exact):
        return VARDECIMAL if function.endswith("avg") else _wide(term.scale, (term,))
    return DataType.FLOAT64 if function.endswith("avg") else _widest((term,))
