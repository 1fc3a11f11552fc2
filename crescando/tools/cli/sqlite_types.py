"""Choose the column types for a SQLite dump, so that each column holds its values exactly.

In SQLite a declared type only selects an *affinity*, and any column can hold any value. A column therefore
gets the first type that holds all its values, among those that its declaration suggests and then `_GENERAL`.
For example, ``NUMERIC(6,2)`` stays as it is if it holds 0.99, but becomes ``NUMERIC`` if it also holds
0.125, and ``DATETIME`` becomes ``BIGINT`` if it holds Unix times.
"""

import math
import re
from collections.abc import Callable
from contextlib import suppress
from decimal import Decimal
from functools import partial

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.common.dates import dt
from crescando.errors import CrescandoError
from crescando.schema import DataType
from crescando.sql.constant import parse_datetime
from crescando.sql.lexer import Scanner
from crescando.sql.tokens import TokenCursor
from crescando.sql.type_names import read_type
from crescando.tools.cli.sqlite_values import Value, as_number

_Test = Callable[[Value], bool]

_AFFINITIES = {"INTEGER": "int", "TEXT": "char|clob|text", "BLOB": "blob|^$|^any$", "REAL": "real|floa|doub"}
_STRINGS = ("json", "jsonb", "string", "uuid")
"""Names that mean strings, although they have numeric affinity: SQLite stores the JSON ``'5'`` as 5."""

_GENERAL: dict[DataType, _Test] = {
    DataType.INT64: lambda value: isinstance(value, int),
    DataType.FLOAT64: lambda x: isinstance(x, float) or (isinstance(x, int) and float(x) == x),
    VARDECIMAL: lambda value: isinstance(value, int | float) and math.isfinite(value),
    DataType.STRING: lambda value: isinstance(value, str),
    DataType.BYTES: lambda value: isinstance(value, bytes),
}
_OF_AFFINITY = {"INTEGER": DataType.INT64, "REAL": DataType.FLOAT64, "NUMERIC": VARDECIMAL}


class ColumnTypes:
    """A column. `types` has the types that hold its values so far, the best first, each with its test."""

    def __init__(self, name: str, declared: str) -> None:
        self.name = name
        self.first: Value = None
        matching = (each for each, words in _AFFINITIES.items() if re.search(words, declared.lower()))
        self._affinity = next(matching, "TEXT" if declared.lower() in _STRINGS else "NUMERIC")
        self.types = _suggested_types(declared, self._affinity) | _GENERAL

    @property
    def type(self) -> DataType:
        """The best type that holds the values so far."""
        return next(iter(self.types))

    def prefer(self, kind: DataType) -> None:
        """Choose a type if it holds the values."""
        if kind in self.types:
            self.types = {kind: self.types[kind]}

    def add(self, value: Value) -> Value:
        """Rule out the types that do not hold a value. Return it as SQLite would store it in this column."""
        if self._affinity == "TEXT" and isinstance(value, int | float):
            value = repr(value)
        elif self._affinity not in ("TEXT", "BLOB") and isinstance(value, str):
            value = as_number(value)
        if self._affinity == "REAL" and isinstance(value, int):
            value = float(value)
        elif self._affinity == "INTEGER" and isinstance(value, float) and abs(value) < 1 << 63:
            value = int(value) if value.is_integer() else value
        self.types = {kind: holds for kind, holds in self.types.items() if holds(value)}
        self.first = value if self.first is None else self.first
        return value


def _suggested_types(declared: str, affinity: str) -> dict[DataType, _Test]:
    """Return the types that a declaration suggests, the best first."""
    kind = _named_type(declared)
    if kind is DataType.BOOL:
        return {kind: _is_boolean}
    if kind is not None and (kind is DataType.DATE or kind.is_timestamp):
        # The name TIMESTAMP has no zone, although that of the store's type has.
        own = DataType.TIMESTAMP_NTZ if re.fullmatch(r"(?i)timestamp[\s\d()]*", declared) else kind
        return {x: partial(_is_moment, x) for x in (own, DataType.TIMESTAMP_NTZ, DataType.TIMESTAMP)}
    if kind is not None and kind.precision:
        sized: dict[DataType, _Test] = {kind: partial(_is_decimal, kind)} if "(" in declared else {}
        return sized | {VARDECIMAL: _GENERAL[VARDECIMAL]}
    if kind is not None and kind not in _GENERAL and kind.descriptor.parse:
        return {kind: partial(_is_spelled_exactly, kind)}
    if kind not in (DataType.STRING, DataType.BYTES):
        kind = _OF_AFFINITY.get(affinity, DataType.BYTES if "blob" in declared.lower() else DataType.STRING)
    return {kind: _GENERAL[kind]}


def _named_type(declared: str) -> DataType | None:
    with suppress(CrescandoError):
        cursor = TokenCursor(declared, Scanner(declared).tokens)
        kind = read_type(cursor)
        return kind if cursor.peek().kind == "end" else None
    return None


def _is_boolean(value: Value) -> bool:
    if isinstance(value, str):
        return value.lower() in ("t", "f", "true", "false")
    return isinstance(value, int) and value in (0, 1)


def _is_decimal(kind: DataType, value: Value) -> bool:
    if not _GENERAL[VARDECIMAL](value):
        return False
    numerator, denominator = Decimal(repr(value)).as_integer_ratio()
    units, rest = divmod(abs(numerator) * 10**kind.scale, denominator)
    return bool(rest == 0 and units < 10**kind.precision)


def _is_moment(kind: DataType, value: Value) -> bool:
    """Return whether a string fits a date or timestamp type. As in SQLite, UTC is the default zone."""
    if not isinstance(value, str):
        return False
    try:
        moment = parse_datetime(value)
    except CrescandoError:
        return False
    if moment.tzinfo:
        return kind is DataType.TIMESTAMP
    return kind is not DataType.DATE or moment.time() == dt.time()


def _is_spelled_exactly(kind: DataType, value: Value) -> bool:
    """Return whether a type such as ``time`` prints a string as it was written, apart from final zeros."""
    parse, format = kind.descriptor.parse, kind.descriptor.format
    if not (isinstance(value, str) and parse and format):
        return False
    with suppress(ValueError, OverflowError):
        return format(parse(value)) in (value, f"{value}:00", re.sub(r"\.0+$|(\.\d+?)0+$", r"\1", value))
    return False
