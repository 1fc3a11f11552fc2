"""Decode single fields of a COPY, and apply the length, precision or labels of their column."""

from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

from crescando import ColumnDef, DataType, errors
from crescando.catalog.datatypes.array_literals import mapped
from crescando.catalog.datatypes.precisions import with_precision
from crescando.catalog.datatypes.registry import PRECISION_MAX, DataError, StoreLimitError
from crescando.catalog.datatypes.vardecimal import PLACES_MAX, fitted
from crescando.sql.constant import normalise, to_stored
from crescando.sql.postgres import literals
from crescando.sql.postgres.types import WITH_PRECISION, Type, type_of
from crescando_postgres.errors import PgError, from_exception
from crescando_postgres.types.decoding import decoder
from crescando_postgres.types.stored import fits_arrow

Step = Callable[[Any], Any]


def field_reader(column: ColumnDef, is_binary: bool) -> Step:
    """Return the function that converts a field other than NULL to a value for Arrow, or else to a string."""
    declared, kind = type_of(column), column.type
    read: Step = decoder(declared.oid, is_binary)
    if fit := _fitter(declared.element, kind.descriptor.element or kind):
        read = _then(read, partial(mapped, fit) if declared.is_array else fit)
    return read if fits_arrow(kind) else _then(read, partial(_string, kind))


def _then(first: Step, second: Step) -> Step:
    return lambda value: second(first(value))


def _string(kind: DataType, value: Any) -> Any:
    own: Any = kind.descriptor
    try:
        return value if type(value) is str else own.format(to_stored(normalise(value), kind))
    except errors.TypeMismatchError as error:
        raise _as_limit(from_exception(error)) from None


def _as_limit(error: PgError) -> StoreLimitError:
    """Mark the error of a value that has passed the checks of PostgreSQL's type."""
    return StoreLimitError(error.sqlstate, error.message, detail=error.detail, hint=error.hint)


def _fitter(declared: Type, kind: DataType) -> Step | None:
    if kind is DataType.INT8:
        return _fit_byte
    if declared.enum:
        return partial(_fit_label, declared.enum)
    if not declared.length:
        return None
    if declared.name in WITH_PRECISION:
        return partial(_fit_seconds, declared.length - 1, kind)
    return (
        partial(_fit_number, declared, kind)
        if declared.name == "numeric"
        else partial(literals.fitted, declared)
    )


def _fit_byte(value: int) -> int:
    if -128 <= value <= 127:
        return value
    raise PgError("22003", f"value {value} is out of range for a column of 8 bits")


def _fit_label(enum: Any, label: str) -> str:
    if label not in enum.ranks:
        raise PgError("22P02", enum.rejection(label))
    return label


def _fit_seconds(digits: int, kind: DataType, value: Any) -> Any:
    own: Any = kind.descriptor
    try:
        return own.to_python(with_precision(kind, to_stored(value, kind), digits))
    except DataError as error:  # It was rounded up to the year 10000.
        raise _as_limit(error) from None


def _fit_number(declared: Type, kind: DataType, value: Decimal) -> Decimal:
    if value.is_nan() and kind.precision:
        hint = "Use NULL, or numeric without a precision."
        raise PgError("0A000", "a numeric column with a precision cannot store NaN", hint=hint)
    try:
        return fitted(value, declared.length, declared.scale)
    except DataError as error:
        # A column does not record whether its declared precision was lowered to the maximum.
        may_fit = value.is_finite() and value.adjusted() < PLACES_MAX - declared.scale
        if declared.length < PRECISION_MAX or not may_fit:
            raise
        error.hint = f"A precision above {PRECISION_MAX} is lowered; use numeric without a precision."
        raise _as_limit(error) from None
