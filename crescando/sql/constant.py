"""Normalise Python values to constants, and convert those to the physical values of a column type.

Invariants:

- Operators, assignments and inserts share these rules, so equivalent statements cannot disagree. For
  example, a date written as a string is converted or rejected, never compared as a string.
- A ``timestamp`` is in UTC and a naive datetime is a ``timestamp_ntz``. Neither is stored as the other,
  because guessing a time zone would silently shift values. SQL statements do guess UTC; see `coercion`.
"""

import decimal
import ipaddress
import math
import re
import uuid
from collections.abc import Iterable, Mapping
from contextlib import suppress
from fractions import Fraction
from functools import partial
from typing import Any

import numpy as np

from crescando.catalog.datatypes import BY_CLASS, datetimes, elements, vardecimal
from crescando.catalog.datatypes.array_literals import (
    ELEMENTS_MAX,
    Shifted,
    mapped,
    split_array,
    starting_at,
    too_many,
)
from crescando.catalog.datatypes.arrays import LAYOUTS, array_type
from crescando.catalog.datatypes.datetimes import DATE_MAX, DATE_MIN, EPOCH, TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.catalog.datatypes.documents import Document, to_json
from crescando.catalog.datatypes.intervals import Interval
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.common.dates import dt
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.scaled import UNITS_MAX
from crescando.compute.statement.shape import Scalar
from crescando.errors import PostgresError, TypeMismatchError
from crescando.schema import DIGITS_MAX, DataType

Constant = (
    None
    | bool
    | int
    | float
    | decimal.Decimal
    | str
    | bytes
    | dt.date
    | dt.time
    | dt.timedelta
    | tuple[Any, ...]
    | Document
)
"""A literal or bound parameter after `normalise`, unless its class is in `BY_CLASS`. A tuple is an array."""

INPUT_DIGITS_MAX = 2 * vardecimal.PLACES_MAX
"""Limit on a Decimal's digits and exponent, checked before any arithmetic on it."""

INT64_MIN, INT64_MAX = -(1 << 63), (1 << 63) - 1

INTEGER_BITS_MAX = 4_096
"""Limit on an integer's size; Python refuses to format much larger ones."""

_WIDE = decimal.Context(prec=2 * INPUT_DIGITS_MAX)
"""Precise enough for every accepted Decimal and every SQL literal, whose length is also limited."""

INTEGER_RANGE = {
    x: (int(np.iinfo(x.value).min), int(np.iinfo(x.value).max)) for x in DataType if x.is_integer
}

_TYPE_HINTS: tuple[tuple[type, str], ...] = (
    (complex, "use two float columns"),
    (set, "a set is allowed only in isin()"),
)

LIST_HINT = "only IN, isin() and arrays take a list"

_ADDRESSES = (ipaddress.IPv4Address, ipaddress.IPv6Address, ipaddress.IPv4Network, ipaddress.IPv6Network)

_TIMESTAMP = re.compile(
    r"(?P<year>\d{4})(?P<mark>[-/.])(?P<month>\d\d?)(?P=mark)(?P<day>\d\d?)"
    r"([T ](?P<hour>\d\d?)(?P<rest>:\d{2}(:\d{2}(\.\d{1,6}0{0,3})?)?)"
    r"\s?(?P<zone>Z|UTC|GMT|[+-]\d{2}(:\d{2}(:\d{2})?|\d{2})?)?)?",
    re.ASCII,
)
_TIME = re.compile(
    r"\s*(?P<hour>\d\d?)(?P<minute>:\d\d)((?P<second>:\d\d)(?P<fraction>\.\d+)?)?"
    r"([ \u202f]?(?P<half>[AP]M))?\s*",
    re.ASCII | re.IGNORECASE,
)


class Numeral(float):
    """An SQL literal with a decimal point: exact if used with a decimal, and otherwise a float."""

    __slots__ = ("exact",)

    exact: decimal.Decimal

    def __new__(cls, exact: decimal.Decimal) -> Numeral:
        numeral = super().__new__(cls, exact)
        numeral.exact = exact
        return numeral

    def __neg__(self) -> Numeral:
        return Numeral(self.exact.copy_negate())

    def resolve(self, other: DataType | None) -> decimal.Decimal | float:
        """Return the value to use with an operand of the given type."""
        return (
            self.exact if other is not None and (other.is_decimal or other.is_wide_decimal) else float(self)
        )


class UuidString(str):
    """A UUID: its canonical string, or its 16 bytes against a bytes column."""

    __slots__ = ()


class AssumedUtc(dt.datetime):
    """A timestamp from a source without zones, such as NumPy; it fits both timestamp types."""

    __slots__ = ()

    @classmethod
    def of(cls, value: dt.datetime) -> AssumedUtc:
        """Return the date and time of `value` labelled as UTC, without converting them."""
        return cls.combine(value.date(), value.time(), dt.UTC)


class _ShiftedTuple(tuple[Any, ...]):
    """An array constant whose subscripts start at `lower`."""

    lower: int


class StoredList(tuple[Any, ...]):
    """A list parameter of physical values that already have its type, and so need no conversion."""

    __slots__ = ()


def with_elements(array: object, elements: Iterable[Constant]) -> tuple[Constant, ...]:
    """Return an array constant with the first subscript of `array`."""
    if not isinstance(array, (Shifted, _ShiftedTuple)):
        return tuple(elements)
    shifted = _ShiftedTuple(elements)
    shifted.lower = array.lower
    return shifted


def is_list(value: object) -> bool:
    """Return whether a Python value can stand for an array."""
    return isinstance(value, (list, tuple)) or (isinstance(value, np.ndarray) and value.ndim > 0)


def series_values(value: Any) -> list[Any] | None:
    """Return the values of a pandas or Polars series or an Arrow array; None for any other object."""
    kind = type(value)
    if hasattr(kind, "columns") or not hasattr(kind, "__len__"):
        return None
    if hasattr(kind, "to_pylist"):
        return list(map(_arrow_value, value.to_pylist()))
    if hasattr(kind, "isna"):
        values = list(value.tolist())
        # pandas marks a missing value of any type with NaN, which is a value only among floats.
        if value.dtype.kind == "f":
            return values
        return [None if isinstance(each, float) and math.isnan(each) else each for each in values]
    return list(value.to_list()) if hasattr(kind, "to_list") else None


def _arrow_value(value: Any) -> Any:
    """Replace pyarrow's interval, which is a tuple and would pass for an array."""
    if type(value).__name__ != "MonthDayNano":
        return value
    microseconds, finer = divmod(value.nanoseconds, 1_000)
    if finer:
        raise TypeMismatchError(f"{value} is finer than a microsecond; round it")
    return Interval.of(value.months, value.days, microseconds)


def as_written(value: float) -> decimal.Decimal:
    """Return a float as the shortest decimal that round-trips: 9.99, not its binary expansion."""
    return value.exact if isinstance(value, Numeral) else decimal.Decimal(repr(value)).normalize(_WIDE)


def adapt(value: Constant, kind: DataType | None) -> Constant:
    """Resolve a constant whose type depends on the type it is used with."""
    if isinstance(value, Numeral):
        return value.resolve(kind)
    if isinstance(value, UuidString) and kind is DataType.BYTES:
        return uuid.UUID(value).bytes
    if isinstance(value, AssumedUtc) and kind is DataType.TIMESTAMP_NTZ:
        return dt.datetime.combine(value.date(), value.time())
    return value


def normalise(value: object) -> Constant:
    """Convert a Python or NumPy value to a `Constant`, or raise `TypeMismatchError` with a hint."""
    if type(value) is int and value.bit_length() > INTEGER_BITS_MAX:
        raise TypeMismatchError(
            f"an integer of {value.bit_length()} bits is too large for any column type", sqlstate="22003"
        )
    if value is None or type(value) in (int, str, bool, float):
        return value  # type: ignore[return-value]
    if type(value) is dt.datetime and (value.tzinfo is dt.UTC or value.tzinfo is None):
        return value
    if isinstance(value, decimal.Decimal):
        return math.nan if value.is_qnan() else _finite(value)
    if isinstance(value, (Numeral, UuidString, AssumedUtc, Document)):
        return value
    if isinstance(value, np.generic):
        return normalise(_numpy_scalar(value))
    if isinstance(value, int):
        return normalise(int(value))
    if isinstance(value, float):
        return float(value)
    if isinstance(value, str):
        return str.__str__(value)
    if isinstance(value, (bytes, bytearray, memoryview)):
        return bytes(value)
    if isinstance(value, dt.datetime):
        return _datetime(value)
    if isinstance(value, dt.date):
        return dt.date(value.year, value.month, value.day)
    if isinstance(value, uuid.UUID):
        return UuidString(value)
    if type(value).__module__ == "ipaddress":
        return str(value)
    if type(value) in BY_CLASS:
        return value  # type: ignore[return-value]
    if value.__class__.__name__ in ("NAType", "NaTType", "MaskedConstant"):
        return None
    if isinstance(value, dt.timedelta):
        if getattr(value, "nanoseconds", 0):
            raise TypeMismatchError(f"{value} is finer than a microsecond; round it with .floor('us')")
        return normalise(dt.timedelta(value.days, value.seconds, value.microseconds))
    if isinstance(value, _ADDRESSES):
        return str(value)
    if is_list(value):
        return _array(value)
    if isinstance(value, np.ndarray):
        return normalise(value[()])
    if isinstance(value, Mapping):
        return _document(value)
    if (values := series_values(value)) is not None:
        return _array(values)
    if hasattr(type(value), "as_py"):  # An element of an Arrow array.
        return normalise(_arrow_value(value.as_py()))  # type: ignore[attr-defined]
    for kind, fix in _TYPE_HINTS:
        if isinstance(value, kind):
            raise TypeMismatchError(f"values of type {type(value).__name__} are not supported; {fix}")
    raise TypeMismatchError(
        f"values of type {type(value).__name__} are not supported; "
        "use None, bool, int, float, Decimal, str, bytes, UUID, date, time, datetime, timedelta or list"
    )


def _array(values: Any) -> Constant:
    if len(values) > ELEMENTS_MAX:
        raise TypeMismatchError(too_many().message, sqlstate="54000")
    if any(map(is_list, values)):
        return _document(values)
    return with_elements(values, map(normalise, values))


def _document(value: object) -> Document:
    return Document(str(converted(to_json, value, DataType.STRING)))


def _misplaced(document: Document) -> TypeMismatchError:
    if document.json.startswith("["):
        return TypeMismatchError("an array has only one dimension; flatten the list", sqlstate="0A000")
    return TypeMismatchError(
        "values of type dict are not supported here; use one column per key, or a column of type jsonb"
    )


def _finite(value: decimal.Decimal) -> decimal.Decimal:
    if not value.is_finite():
        raise TypeMismatchError(f"{value!r} is not a finite decimal; use float({str(value)!r})")
    if abs(value.adjusted()) > INPUT_DIGITS_MAX or len(value.as_tuple().digits) > INPUT_DIGITS_MAX:
        raise TypeMismatchError(
            "a Decimal with thousands of digits does not fit any column type", sqlstate="22003"
        )
    # Converted to the base class, since a subclass may override arithmetic.
    return decimal.Decimal(value)


def units_of(value: int | float | decimal.Decimal, scale: int) -> int | None:
    """Return ``value * 10**scale``, or None unless that is an integer of at most 18 digits."""
    if isinstance(value, Numeral):
        value = value.exact
    if isinstance(value, float):
        if not value.is_integer() and not math.isfinite(value):
            return None
        exact = Fraction(value) * 10**scale
        units, rest = divmod(exact.numerator, exact.denominator)
    elif isinstance(value, int):
        units, rest = value * 10**scale, 0
    else:
        scaled = value.scaleb(scale, _WIDE)
        units = int(scaled)
        rest = int(scaled != units)
    return units if rest == 0 and abs(units) <= UNITS_MAX else None


def scale_of(value: decimal.Decimal) -> int:
    """Return the number of digits after the point, including trailing zeros."""
    exponent = value.as_tuple().exponent
    assert isinstance(exponent, int)
    return max(-exponent, 0)


def _numpy_scalar(value: np.generic) -> object:
    if isinstance(value, (np.datetime64, np.timedelta64)) and np.isnat(value):
        return None
    if isinstance(value, np.datetime64):
        return _numpy_datetime(value)
    if isinstance(value, np.timedelta64):
        return _numpy_timedelta(value)
    # item() returns extended-precision scalars unchanged.
    if isinstance(value, np.complexfloating):
        return complex(value)
    if isinstance(value, np.longdouble):
        if float(value) != value and not np.isnan(value):
            raise TypeMismatchError(
                f"{value!r} has no exact representation as float64; pass float(value) to round it"
            )
        return float(value)
    return value.item()


_MICROSECONDS_PER: dict[str, int | Fraction] = {
    "W": 604_800_000_000,
    "D": 86_400_000_000,
    "h": 3_600_000_000,
    "m": 60_000_000,
    "s": 1_000_000,
    "ms": 1_000,
    "us": 1,
    **{unit: Fraction(1, 1_000**power) for power, unit in enumerate(("ns", "ps", "fs", "as"), 1)},
}


def _numpy_timedelta(value: np.timedelta64) -> dt.timedelta:
    unit, step = np.datetime_data(value.dtype)
    if unit not in _MICROSECONDS_PER:
        raise TypeMismatchError(f"{value!r} has no fixed length; pass a string such as '1 month'")
    microseconds, rest = divmod(int(value.astype(np.int64)) * step * _MICROSECONDS_PER[unit], 1)
    if rest:
        raise TypeMismatchError(f"{value} is finer than a microsecond; round it to microseconds")
    try:
        return dt.timedelta(microseconds=int(microseconds))
    except OverflowError:
        raise TypeMismatchError(f"{value} is out of range for interval", sqlstate="22008") from None


def _numpy_datetime(value: np.datetime64) -> dt.date:
    """Convert with Python integers, because NumPy's unit conversions wrap on overflow."""
    unit, step = np.datetime_data(value.dtype)
    count = int(value.astype(np.int64)) * step
    if unit in ("Y", "M"):
        years, month = divmod(count * 12 if unit == "Y" else count, 12)
        if dt.MINYEAR <= 1970 + years <= dt.MAXYEAR:
            return dt.date(1970 + years, month + 1, 1)
    elif unit in ("W", "D"):
        days = count * 7 if unit == "W" else count
        if DATE_MIN <= days <= DATE_MAX:
            return EPOCH.date() + dt.timedelta(days)
    else:
        microseconds, rest = divmod(count * _MICROSECONDS_PER[unit], 1)
        if rest:
            raise TypeMismatchError(
                f"{value!r} is finer than a microsecond; round it with .astype('datetime64[us]')"
            )
        if TIMESTAMP_MIN <= microseconds <= TIMESTAMP_MAX:
            return AssumedUtc.of(EPOCH + dt.timedelta(microseconds=int(microseconds)))
    raise TypeMismatchError(f"{value!r} is out of range; years 1 to 9999 are supported", sqlstate="22008")


def _datetime(value: dt.datetime) -> dt.datetime | None:
    if value != value:  # pandas' NaT is a datetime unequal to itself.
        return None
    if not dt.MINYEAR <= value.year <= dt.MAXYEAR:
        raise TypeMismatchError(
            f"the year {value.year} is out of range; years 1 to 9999 are supported", sqlstate="22008"
        )
    if getattr(value, "nanosecond", 0):
        raise TypeMismatchError(f"{value} is finer than a microsecond; round it with .floor('us')")
    # Converted to the base class, since a subclass such as pandas' Timestamp may override arithmetic.
    return dt.datetime.combine(
        dt.date(value.year, value.month, value.day),
        value.time().replace(fold=value.fold),
        tzinfo=None if value.utcoffset() is None else value.tzinfo,
    )


def type_of(value: Constant) -> DataType | None:
    """Return a constant's own type, or None for NULL.

    Raises `TypeMismatchError` for an integer beyond int64, and for a `Document`, which needs a column.
    """
    match value:
        case None:
            return None
        case bool():
            return DataType.BOOL
        case int():
            if not INT64_MIN <= value <= INT64_MAX:
                raise TypeMismatchError(f"the integer {value} does not fit int64", sqlstate="22003")
            return DataType.INT64
        case float():
            return DataType.FLOAT64
        case decimal.Decimal():
            scale = scale_of(value)
            if scale > DIGITS_MAX or units_of(value, scale) is None:
                return VARDECIMAL
            return DataType.decimal(DIGITS_MAX, scale)
        case str():
            return DataType.STRING
        case bytes():
            return DataType.BYTES
        case dt.datetime():
            return DataType.TIMESTAMP_NTZ if value.tzinfo is None else DataType.TIMESTAMP
        case tuple():
            kinds = [array_type(kind) for kind in dict.fromkeys(map(type_of, value)) if kind]
            # Integers widen to the other numbers. `to_stored` rejects any other mixture.
            return min(
                kinds,
                key=lambda x: x.descriptor.element is DataType.INT64,
                default=array_type(DataType.STRING),
            )
        case Document():
            raise _misplaced(value)
        case _:
            return BY_CLASS[type(value)]


def physical(value: Constant) -> Scalar:
    """Return the engine's representation: days or microseconds since 1970, unscaled digits, or the value.

    Invalid Unicode is rejected here, not by `normalise`.
    """
    if isinstance(value, Numeral):
        return float(value)
    if isinstance(value, decimal.Decimal):
        units = units_of(value, scale) if (scale := scale_of(value)) <= DIGITS_MAX else None
        return to_stored(value, VARDECIMAL) if units is None else units
    if isinstance(value, tuple) and (kind := type_of(value)):
        return to_stored(value, kind)
    if isinstance(value, dt.datetime):
        return datetimes.microseconds(value)
    if kind := BY_CLASS.get(type(value)):
        return converted(kind.descriptor.from_python, value, kind)
    if isinstance(value, UuidString):
        return str(value)
    if isinstance(value, str) and not value.isascii():
        _refuse_surrogates(value)
    return value  # type: ignore[return-value]


def converted(convert: Any, value: object, kind: DataType) -> Scalar:
    """Call a conversion to `kind`, and report its failure as a `TypeMismatchError`."""
    try:
        stored: Scalar = convert(value)
    except PostgresError as error:
        message = f"{error.message}: {error.detail.rstrip('.')}" if error.detail else error.message
        message = message if message.isprintable() else repr(message)[1:-1]
        raise TypeMismatchError(message, sqlstate=error.sqlstate) from None
    except ValueError:
        raise TypeMismatchError(f"{value!r:.200} is not a valid {kind.value}", sqlstate="22P02") from None
    return stored


def _refuse_surrogates(value: str) -> None:
    try:
        value.encode()
    except UnicodeEncodeError as error:
        raise TypeMismatchError(
            f"the string is not valid Unicode: it has a lone surrogate at offset {error.start}",
            sqlstate="22021",
        ) from error


def parse_date(text: str) -> dt.date:
    """Parse a year, month and day, such as ``2013-07-04`` or ``2013/7/4``, or raise `TypeMismatchError`."""
    if (found := _TIMESTAMP.fullmatch(text)) and not found["hour"]:
        try:
            return dt.date(int(found["year"]), int(found["month"]), int(found["day"]))
        except ValueError:
            pass  # Reported below.
    raise TypeMismatchError(
        f"the string {text!r} is not a date; write YYYY-MM-DD or pass a datetime.date", sqlstate="22007"
    )


def parse_datetime(text: str, *, keeps_zone: bool = False) -> dt.datetime:
    """Parse a date as `parse_date` does, with optional time and zone, or raise `TypeMismatchError`.

    The result is naive if the string has no zone, and otherwise in UTC unless `keeps_zone` is set.
    """
    if (found := _TIMESTAMP.fullmatch(text)) and found["hour"] != "24":  # Python accepts 24:00 since 3.14.
        zone = "Z" if found["zone"] in ("UTC", "GMT") else found["zone"] or ""
        day = f"{found['year']}-{found['month']:0>2}-{found['day']:0>2}"
        try:
            parsed = dt.datetime.fromisoformat(
                f"{day}T{found['hour'] or 0:0>2}{found['rest'] or ':00'}{zone}"
            )
            return parsed.astimezone(dt.UTC) if zone and not keeps_zone else parsed
        except ValueError, OverflowError:
            pass  # Reported below.
    raise TypeMismatchError(
        f"the string {text!r} is not a timestamp; write 2013-07-04T18:00:00Z or pass a datetime",
        sqlstate="22007",
    )


def parse_timestamp(text: str, kind: DataType = DataType.TIMESTAMP) -> dt.datetime:
    """Like `parse_datetime`, but require a zone for ``timestamp`` and forbid one for ``timestamp_ntz``."""
    parsed = parse_datetime(text)
    if type_of(parsed) is kind:
        return parsed
    if parsed.tzinfo is None:
        raise TypeMismatchError(
            f"the timestamp {text!r} is naive; end it with Z or an offset such as +02:00", sqlstate="22007"
        )
    raise TypeMismatchError(
        f"the timestamp {text!r} has a zone, but timestamp_ntz has none; remove it", sqlstate="22007"
    )


def to_stored(value: Constant, kind: DataType) -> Scalar:
    """Return the physical value that a column of type `kind` stores for a constant.

    Integers and Decimals fit any numeric type that holds them exactly, and floats fit decimals that hold
    them `as_written`. Only floats are rounded, to fit a float32 column. Strings are parsed by the
    types that have a `Descriptor.parse`. Any other conversion, or a value out of range, raises
    `TypeMismatchError`.
    """
    if value is None:
        return None
    value = adapt(value, kind)
    if isinstance(value, float) and kind.is_decimal and math.isfinite(value):
        value = as_written(value)
    if isinstance(value, decimal.Decimal) and kind.is_number and not kind.is_decimal:
        value = _from_decimal(value, kind)
    if kind.is_decimal and isinstance(value, (int, decimal.Decimal)) and not isinstance(value, bool):
        return _fit_decimal(value, kind)
    if isinstance(value, str) and kind is DataType.DATE:
        return physical(parse_date(value))
    if isinstance(value, str) and kind.is_timestamp:
        return physical(parse_timestamp(value, kind))
    if kind.is_wide_decimal and isinstance(value, (str, int, float, decimal.Decimal)):
        return converted(partial(_fit_wide_decimal, kind), value, kind)
    if isinstance(value, str) and kind.descriptor.parse:
        return converted(partial(_parse, kind), value, kind)
    if isinstance(value, tuple):
        if not (element := kind.descriptor.element):
            raise TypeMismatchError(f"a list is not {kind.value}; {LIST_HINT}")
        return stored_array(
            starting_at(getattr(value, "lower", 1), [_element(x, element) for x in value]), kind
        )
    if isinstance(value, int) and not isinstance(value, bool):
        if kind.is_integer:
            low, high = INTEGER_RANGE[kind]
            if low <= value <= high:
                return value
            raise TypeMismatchError(
                f"{value} is out of range for {kind.value} ({low} to {high})", sqlstate="22003"
            )
        if kind.is_float:
            return exact_float(value, kind)
    own_type = type_of(value)
    if isinstance(value, float) and kind is DataType.FLOAT32:
        with np.errstate(over="ignore"):
            narrow = float(np.float32(value))
        if np.isinf(narrow) and not np.isinf(value):
            raise TypeMismatchError(f"{value} is out of range for float32", sqlstate="22003")
        return narrow
    if own_type is kind:
        return physical(value)
    raise TypeMismatchError(f"{value!r} is {describe(value)}, not {kind.value}{conversion_hint(value, kind)}")


def _parse(kind: DataType, string: str) -> Any:
    """Extend `Descriptor.parse`, which cannot accept more spellings because the log replays its casts."""
    if element := kind.descriptor.element:
        return LAYOUTS[kind].store(mapped(partial(_parse_element, element), split_array(string)))
    assert kind.descriptor.parse is not None
    return kind.descriptor.parse(_iso_time(string) if kind is BY_CLASS[dt.time] else string)


def _parse_element(kind: DataType, string: str) -> Any:
    if kind is BY_CLASS[dt.time]:
        string = _iso_time(string)
    elif kind is DataType.DATE or kind.is_timestamp:
        with suppress(TypeMismatchError):  # Reported below, in PostgreSQL's words.
            string = (parse_datetime(string) if kind.is_timestamp else parse_date(string)).isoformat()
    return elements.from_string(kind, string)


def _iso_time(string: str) -> str:
    """Rewrite a time such as ``9:30 PM`` in ISO 8601, and return any other string unchanged."""
    if not (found := _TIME.fullmatch(string)):
        return string
    hour = int(found["hour"])
    if found["half"]:
        if not 1 <= hour <= 12:
            return string
        hour = hour % 12 + (12 if found["half"].upper() == "PM" else 0)
    return f"{hour:02}{found['minute']}{found['second'] or ''}{(found['fraction'] or '').rstrip('.0')}"


def stored_array(elements: list[Scalar], kind: DataType) -> Scalar:
    """Return the physical value of an array from those of its elements."""
    return converted(LAYOUTS[kind].store, elements, kind)


def _element(value: Constant, kind: DataType) -> Scalar:
    stored = to_stored(value, kind)
    if stored is not None and not kind.descriptor.admits(stored):
        raise TypeMismatchError(f"{value!s} is out of range for {kind.value}", sqlstate="22008")
    return stored


def _fit_wide_decimal(kind: DataType, value: object) -> Any:
    assert kind.descriptor.from_python is not None
    # The type's own `parse` serves casts, and rounds.
    return kind.descriptor.from_python(vardecimal.parse(value) if isinstance(value, str) else value)


def _fit_decimal(value: int | decimal.Decimal, kind: DataType) -> int:
    units = units_of(value, kind.scale)
    if units is not None and abs(units) < 10**kind.precision:
        return units
    if Fraction(value) * 10**kind.scale % 1:
        step = decimal.Decimal(1).scaleb(-kind.scale)
        raise TypeMismatchError(
            f"{value} has more digits after the point than {kind.value}; "
            f"round it with .quantize(Decimal({str(step)!r}))"
        )
    raise TypeMismatchError(f"{value} is out of range for {kind.value}", sqlstate="22003")


def _from_decimal(value: decimal.Decimal, kind: DataType) -> int | float:
    """Convert a Decimal to an int or float exactly, or raise `TypeMismatchError`."""
    if kind.is_integer and value == value.to_integral_value():
        return int(value)
    if kind.is_float:
        with np.errstate(over="ignore"):
            nearest = float(PHYSICAL[kind].type(float(value)))
        if nearest == value:
            return nearest
    what = "integer representation" if kind.is_integer else "exact representation"
    raise TypeMismatchError(
        f"{value} has no {what} as {kind.value}; round it with {'int' if kind.is_integer else 'float'}(value)"
    )


def exact_float(value: int, kind: DataType) -> float:
    """Convert an integer to a float of type `kind` exactly, or raise `TypeMismatchError`."""
    try:
        wide = float(value)
    except OverflowError:
        wide = float("inf")
    with np.errstate(over="ignore"):
        stored = float(np.float32(wide)) if kind is DataType.FLOAT32 else wide
    if np.isinf(stored) or int(stored) != value:
        raise TypeMismatchError(
            f"the integer {value} has no exact representation as {kind.value}; pass float(value) to round it"
        )
    return stored


def describe(value: Constant) -> str:
    """Return the name of a constant's type for an error message."""
    if isinstance(value, dt.datetime):
        return "a naive datetime" if value.tzinfo is None else "timestamp"
    return "NULL" if value is None else _NAMES.get(type(value), type(value).__name__)


_NAMES: dict[type, str] = {
    Numeral: "float",
    decimal.Decimal: "decimal",
    str: "string",
    UuidString: "UUID",
    tuple: "a list",
}


def conversion_hint(value: Constant, kind: DataType) -> str:
    """Return the end of an error message: how to convert `value` to `kind`, or an empty string."""
    if isinstance(value, dt.datetime) and kind is DataType.TIMESTAMP:
        return "; add a time zone, for example with value.replace(tzinfo=datetime.timezone.utc)"
    if isinstance(value, dt.date) and kind is DataType.TIMESTAMP_NTZ:
        return "; pass a datetime without a zone"
    if isinstance(value, bytes) and kind is DataType.STRING:
        return "; pass value.decode()"
    if isinstance(value, str) and kind is DataType.BYTES:
        return "; pass value.encode()"
    if isinstance(value, str) and kind.is_number:
        return "; pass a number"
    if isinstance(value, float) and kind.is_decimal:
        return "; pass a Decimal" if math.isfinite(value) else "; pass a Decimal that is finite"
    if isinstance(value, float) and kind.is_integer:
        return "; pass an int"
    if isinstance(value, dt.datetime) and kind is DataType.DATE:
        return "; pass value.date()"
    if isinstance(value, dt.date) and kind is DataType.TIMESTAMP:
        return "; pass a datetime with a zone"
    if kind.descriptor.element:
        return "; pass a list"
    if kind is DataType.STRING:
        return "; pass str(value)"
    return ""
