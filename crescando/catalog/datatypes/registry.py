"""`Descriptor`, which describes a column type to every layer, its handle `DataType`, and their tables."""

import re
from collections.abc import Callable
from decimal import Decimal
from enum import Enum
from functools import cached_property
from typing import Any, NamedTuple

from msgspec import Struct

from crescando.errors import PostgresError, SpecError

DIGITS_MAX = 18
"""The maximum precision of a decimal that is stored as an integer, so that every value fits int64."""

PRECISION_MAX = 38
"""The maximum precision of a decimal, as in Arrow and Spark."""


class DataError(PostgresError, ValueError):
    """An invalid value. In a scan it becomes the row error with the same SQLSTATE."""


class StoreLimitError(DataError):
    """A value that PostgreSQL may accept, but that exceeds a range or the grammar of the store.

    It has the SQLSTATE of an invalid value, but must never be skipped or reported as one.
    """


def is_invalid_input(error: PostgresError) -> bool:
    """Return whether an error in reading a value means that PostgreSQL rejects the value too."""
    return error.sqlstate.startswith("22") and not isinstance(error, StoreLimitError)


class PostgresType(NamedTuple):
    """An entry of ``pg_type``, with its name in SQL and its other spellings.

    Types of one `category` compare with each other, and a later one holds the values of an earlier one.
    """

    name: str
    oid: int
    array_oid: int
    size: int
    category: str
    title: str
    aliases: str = ""


class Descriptor(Struct, frozen=True):
    """A column type. The engine compares, sorts and hashes its values in their stored form.

    Attributes
    ----------
    name : str
        The name in SQL, in the log and on the wire. It is permanent.
    stored, dtype : type, str
        The representation: bool, int, float, str or bytes, and the NumPy dtype of a column. That of strings
        and bytes is int32, for dictionary codes.
    sample : object
        Any value, as the Python API returns it.
    postgres : sequence of PostgresType
        The types of PostgreSQL's dialect that are stored as this one. A column has the first by default.
    arrow : callable
        Takes the module pyarrow, which is slow to load, and returns the type's equivalent in Arrow.
    duckdb, spark : str
        DuckDB's name for the stored form, and the type's class in ``pyspark.sql.types``.
    spellings : str
        Further names in the store's SQL, the usual one first.
    family : str
        "integer", "decimal", "wide decimal", "float" or "timestamp", if the operators of that family apply.
    digits : tuple of int
        The precision and scale of a decimal.
    bounds : tuple of int, optional
        The smallest and largest stored value, if `dtype` has others.
    to_python, from_python : callable, optional
        Convert between a stored value and one of the class of `sample`, if these differ.
    parse, format : callable, optional
        Convert between a string and a stored value, for casts and literals. The engine does so for numbers.
        `parse` and `from_python` raise ValueError or `DataError` for an invalid value.
    unpack, pack : callable, optional
        Convert between stored bytes and the form with which functions compute, such as a list for an array.
    canonical : callable, optional
        For a type whose equal values can be stored differently, such as 1.0 and 1.00: maps all of them to one
        stored value. They must be adjacent in the order of the stored form.
    element : DataType, optional
        The type of the elements of an array.
    """

    name: str
    stored: type
    dtype: str
    sample: Any
    postgres: list[PostgresType]
    arrow: Callable[[Any], Any]
    duckdb: str
    spark: str
    spellings: str = ""
    family: str = ""
    digits: tuple[int, int] = (0, 0)
    bounds: tuple[int, int] | None = None
    to_python: Callable[[Any], Any] | None = None
    from_python: Callable[[Any], Any] | None = None
    parse: Callable[[str], Any] | None = None
    format: Callable[[Any], str] | None = None
    unpack: Callable[[bytes], Any] | None = None
    pack: Callable[[Any], bytes] | None = None
    canonical: Callable[[bytes], bytes] | None = None
    element: DataType | None = None

    @property
    def is_plain(self) -> bool:
        """Whether a Python value of the class `stored` is stored as it is."""
        return self.to_python is None and self.parse is None and self.dtype != "float32"

    def admits(self, stored: Any) -> bool:
        """Return whether a stored value is within `bounds`."""
        return self.bounds is None or self.bounds[0] <= stored <= self.bounds[1]


class DataType(Enum):
    """A column type. Its value is the name used in SQL and on the wire.

    There is one decimal type per precision and scale. Obtain it with `decimal` or by name, as in
    ``DataType("decimal(9,2)")``. Iterating over the enumeration omits the decimal types.
    """

    BOOL = "bool"
    INT8 = "int8"
    INT16 = "int16"
    INT32 = "int32"
    INT64 = "int64"
    FLOAT32 = "float32"
    FLOAT64 = "float64"
    STRING = "string"
    BYTES = "bytes"
    DATE = "date"
    """Days since 1970-01-01, stored as int32."""
    TIMESTAMP = "timestamp"
    """Microseconds since 1970-01-01T00:00:00 UTC, stored as int64."""
    TIMESTAMP_NTZ = "timestamp_ntz"
    """A date and time without a time zone: microseconds since 1970-01-01T00:00:00, stored as int64."""

    descriptor: Descriptor
    """What the layers of the store need to know of the type. It is internal."""

    # Members are singletons, so hash by identity; Enum's own hash is Python code and slower.
    __hash__ = object.__hash__

    @cached_property
    def is_integer(self) -> bool:
        """Whether this is an integer type. Dates and timestamps are not."""
        return self.descriptor.family == "integer"

    @cached_property
    def is_float(self) -> bool:
        """Whether values are binary floating point."""
        return self.descriptor.family == "float"

    @cached_property
    def is_textual(self) -> bool:
        """Whether values are stored as strings or bytes, which are dictionary-encoded."""
        return self.descriptor.stored in (str, bytes)

    @cached_property
    def is_packed(self) -> bool:
        """Whether values are stored as bytes that encode them in their order. No such value is empty."""
        return self.descriptor.pack is not None

    @cached_property
    def is_timestamp(self) -> bool:
        """Whether values are timestamps, with or without a time zone."""
        return self.descriptor.family == "timestamp"

    @cached_property
    def is_decimal(self) -> bool:
        """Whether this is a decimal of up to 18 digits, stored as integer multiples of ``10**-scale``."""
        return self.descriptor.family == "decimal"

    @cached_property
    def is_wide_decimal(self) -> bool:
        """Whether this is ``vardecimal`` or a decimal of more than 18 digits. These types are packed."""
        return self.descriptor.family == "wide decimal"

    @cached_property
    def is_numeric(self) -> bool:
        """Whether arithmetic is defined on values: `is_number` or `is_wide_decimal`."""
        return self.is_number or self.is_wide_decimal

    @cached_property
    def is_exact(self) -> bool:
        """Whether values are integers or decimals of up to 18 digits."""
        return self.descriptor.family in ("integer", "decimal")

    @cached_property
    def is_number(self) -> bool:
        """Whether values are integers, floats or decimals of up to 18 digits."""
        return self.descriptor.family in ("integer", "decimal", "float")

    @cached_property
    def precision(self) -> int:
        """The total number of digits of a decimal; 0 for other types."""
        return self.descriptor.digits[0]

    @cached_property
    def scale(self) -> int:
        """The number of fractional digits of a decimal; 0 for other types."""
        return self.descriptor.digits[1]

    @classmethod
    def decimal(cls, precision: int, scale: int = 0) -> DataType:
        """Return the decimal type with `precision` digits, of which `scale` are fractional.

        Raises
        ------
        SpecError
            Unless ``1 <= precision <= 38`` and ``0 <= scale <= precision``.
        """
        found = _DECIMALS.get((precision, scale))
        if found is None:
            raise SpecError(
                f"decimal({precision},{scale}) is not a valid type: the precision must be 1 to "
                f"{PRECISION_MAX} digits, and the scale 0 to the precision",
                sqlstate="22023",
            )
        return found


TYPES: dict[DataType, Descriptor] = {}

BY_CLASS: dict[type, DataType] = {}
"""The types with a `Descriptor.from_python`, by the class that it takes, if that determines the type."""

POSTGRES: dict[str, PostgresType] = {}
STORED_AS: dict[str, DataType] = {}
"""By the name of a `PostgresType`. Of several types that have it, the last applies."""

_WORD = re.compile(r"\w+")

_DECIMALS: dict[tuple[int, int], DataType] = {}


def register(*descriptors: Descriptor) -> None:
    """Add types. One that the class `DataType` does not list is a member that iteration omits."""
    members: dict[str, Any] = DataType._value2member_map_
    for each in descriptors:
        kind = members.setdefault(each.name, object.__new__(DataType))
        if kind in TYPES:
            raise ValueError(f"type {each.name!r} already exists; choose another name")
        words = _WORD.findall(each.name.replace("[]", " array"))
        kind._name_, kind._value_ = "_".join(words).upper(), each.name
        kind.descriptor = TYPES[kind] = each
        if each.from_python and not isinstance(each.sample, str | list | Decimal):
            BY_CLASS[type(each.sample)] = kind
        if kind.precision:
            _DECIMALS[each.digits] = kind
        for postgres in each.postgres:
            STORED_AS[postgres.name] = kind
            if each.element is None:
                POSTGRES[postgres.name] = postgres
