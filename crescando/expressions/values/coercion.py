"""The conversions that SQL applies to a value that it stores, beyond those of the table API.

They follow PostgreSQL, so that its dumps load: a string is parsed as the column's type, and a number is
rounded to the column's scale.
"""

import decimal
import math
import re
from decimal import Decimal
from typing import Any

from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.common.dates import dt
from crescando.compute.expressions.python_values import python_values
from crescando.compute.statement.functions import TEMPORAL
from crescando.compute.statement.shape import Column
from crescando.errors import StatementError
from crescando.expressions.values.columns import check_nullable, column_from_array, column_from_list
from crescando.schema import ColumnDef, DataType
from crescando.sql.constant import AssumedUtc, Numeral, as_written, parse_datetime, scale_of, with_elements
from crescando.sql.postgres.inputs import BOOLEANS
from crescando.sql.postgres.inputs.strings import parse_bytea

_NUMBER = re.compile(r"[+-]?(\d{1,400}(\.\d{0,400})?|\.\d{1,400})(e[+-]?\d{1,3})?", re.ASCII)
_NOT_FINITE = re.compile(r"nan|[+-]?inf(inity)?")
_ROUNDING = decimal.Context(prec=2 * PRECISION_MAX + 1, rounding=decimal.ROUND_HALF_UP)


def coerced(value: Any, kind: DataType) -> Any:
    """Return a value as a column of type `kind` takes it.

    One that cannot be converted is returned unchanged, and reported with the column's name when it is stored.
    """
    if isinstance(value, str):
        if kind is DataType.STRING:
            return value
        try:
            return _parsed(value, kind) if type(value) is str else value
        except ValueError, StatementError:
            return value
    if type(value) is int:
        if kind is DataType.BOOL and value in (0, 1):
            return bool(value)
        return str(value) if kind is DataType.STRING and value.bit_length() <= 256 else value
    if isinstance(value, (float, Decimal)):
        return _fraction(value, kind)
    if isinstance(value, (list, tuple)) and (element := kind.descriptor.element):
        return with_elements(value, (coerced(each, element) for each in value))
    if type(value) is dt.date and kind.is_timestamp:
        return AssumedUtc(value.year, value.month, value.day, tzinfo=dt.UTC)
    if type(value) is dt.datetime and value.tzinfo is None and kind is DataType.TIMESTAMP:
        return value.replace(tzinfo=dt.UTC)
    return value


def coerced_column(column: Column, target: ColumnDef) -> Column:
    """Convert a column of a query's result to the type of a table's column."""
    kinds = column.type, target.type
    if column.type is target.type or all(kind.is_timestamp for kind in kinds):
        return check_nullable(Column(target.type, column.values, column.valid, column.dictionary), target)
    is_rounded = column.type.is_decimal or (column.type is DataType.FLOAT64 and target.type.is_decimal)
    if all(kind.is_number for kind in kinds) and not is_rounded:
        return column_from_array(column.values, target, valid=column.valid, takes_whole_floats=True)
    return column_from_list([coerced(value, target.type) for value in python_values(column)], target)


def _fraction(value: float | Decimal, kind: DataType) -> Any:
    if isinstance(value, float):
        if kind.is_integer and value.is_integer() and abs(value) < 2**53:
            return int(value)
        if kind is DataType.STRING and isinstance(value, Numeral):
            return format(value.exact, "f")
        if not (kind.precision and math.isfinite(value)):
            return value
        value = as_written(value)
    if not value.is_finite():
        return value
    if kind.is_float and value.adjusted() < 308:
        return float(value)
    if kind.precision and value.adjusted() < PRECISION_MAX and scale_of(value) > kind.scale:
        return value.quantize(Decimal(1).scaleb(-kind.scale), context=_ROUNDING)
    return value


def _parsed(string: str, kind: DataType) -> Any:
    if kind is DataType.BYTES:
        return parse_bytea(string)
    word = string.strip().lower()
    if kind is DataType.BOOL:
        return BOOLEANS.get(word, string)
    if kind.is_numeric:
        if kind.is_float and _NOT_FINITE.fullmatch(word):
            return float(word)
        return _fraction(Decimal(word), kind) if _NUMBER.fullmatch(word) else string
    if kind not in TEMPORAL:
        return string
    moment = parse_datetime(string.strip(), keeps_zone=True)
    if kind is DataType.DATE:
        return moment.date()
    # An offset other than zero is refused for `timestamp_ntz`, where dropping it would lose information.
    if moment.utcoffset():
        return string.strip()
    return moment.replace(tzinfo=dt.UTC if kind is DataType.TIMESTAMP else None)
