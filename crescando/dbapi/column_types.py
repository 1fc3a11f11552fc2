"""SQLAlchemy's types: their names in SQL, the conversion of their values, and their reflection."""
# mypy: allow-untyped-calls

from __future__ import annotations

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, cast

from msgspec.structs import replace
from sqlalchemy import exc, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.sql.compiler import GenericTypeCompiler

from crescando.common.dates import dt
from crescando.datatypes.intervals import Interval, span_of
from crescando.schema import ColumnDef, DataType
from crescando.sql.constant import normalise, to_stored
from crescando.sql.dialects import CRESCANDO
from crescando.sql.parser.cursor import Cursor
from crescando.sql.type_names import read_type, type_name


class TINYINT(types.Integer):
    """An 8-bit integer."""

    __visit_name__ = "TINYINT"


class VARDECIMAL(types.Numeric[Decimal]):
    """A decimal without a fixed precision or scale."""

    __visit_name__ = "VARDECIMAL"


class NativeTime(types.Time):
    """The store's ``time``. SQLAlchemy's own ``Time`` is a string, as existing tables require."""

    __visit_name__ = "native_time"


class TypeCompiler(GenericTypeCompiler):
    """Renders the types whose standard SQL name is unsupported or has another meaning in crescando."""

    def visit_datetime(self, type_: Any, **kw: Any) -> str:
        return "TIMESTAMPTZ" if type_.timezone else "TIMESTAMP_NTZ"

    def visit_float(self, type_: Any, **kw: Any) -> str:
        return "REAL" if (type_.precision or 53) <= 24 else "DOUBLE"

    def visit_time(self, type_: Any, **kw: Any) -> str:
        return "TEXT"

    def visit_TINYINT(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        return str(type_.__visit_name__)

    def visit_native_time(self, type_: Any, **kw: Any) -> str:
        return "TIME"

    def visit_ARRAY(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        if (type_.dimensions or 1) > 1:
            raise exc.CompileError("an array has only one dimension in crescando; omit dimensions")
        return f"{self.process(type_.item_type, **kw)}[]"

    visit_VARDECIMAL = visit_INTERVAL = visit_INET = visit_CIDR = visit_TINYINT  # noqa: N815
    visit_JSONB = visit_BYTEA = visit_TINYINT  # noqa: N815
    visit_DATETIME = visit_TIMESTAMP = visit_datetime  # noqa: N815
    visit_FLOAT = visit_float  # noqa: N815
    visit_TIME = visit_JSON = visit_time  # noqa: N815


def _unless_null(convert: Callable[[Any], Any]) -> Any:
    return lambda value: None if value is None else convert(value)


class _Time(types.Time):
    def bind_processor(self, dialect: Any) -> Any:
        # With a fixed width, the strings sort as the times do.
        return _unless_null(lambda value: dt.time.isoformat(value, "microseconds"))

    def literal_processor(self, dialect: Any) -> Any:
        return lambda value: f"'{self.bind_processor(dialect)(value)}'"

    def result_processor(self, dialect: Any, coltype: object) -> Any:
        return lambda value: dt.time.fromisoformat(value) if isinstance(value, str) else value


class _Date(types.Date):
    def bind_processor(self, dialect: Any) -> Any:
        return lambda value: value.date() if isinstance(value, dt.datetime) else value


class _Binary(types.LargeBinary):
    def literal_processor(self, dialect: Any) -> Any:
        return lambda value: f"x'{value.hex()}'"


class _Numeric(types.Numeric[Any]):
    def result_processor(self, dialect: Any, coltype: object) -> Any:
        # Quotients are floats in the store, but decimals in SQLAlchemy.
        return _unless_null((lambda value: Decimal(str(value))) if self.asdecimal else float)


class _Interval(postgresql.INTERVAL):
    def literal_processor(self, dialect: Any) -> Any:
        return lambda value: f"CAST('{Interval.of(*span_of(value))}' AS INTERVAL)"


class _GenericInterval(types.Interval):
    cache_ok = True

    def result_processor(self, dialect: Any, coltype: object) -> Any:
        # SQL strings and arrays return the store's own intervals unconverted.
        return lambda value: value - self.epoch if isinstance(value, dt.datetime) else value


class _JsonPath(types.JSON.JSONPathType):
    def bind_processor(self, dialect: Any) -> Any:
        return lambda path: list(map(str, path))

    def literal_processor(self, dialect: Any) -> Any:
        render = _Array(types.TEXT).literal_processor(dialect)
        return lambda path: render(list(map(str, path)))


class _Array(postgresql.ARRAY[Any]):
    def literal_processor(self, dialect: Any) -> Any:
        name = dialect.type_compiler_instance.process(self)
        kind, bind = read_type(Cursor.of(name, CRESCANDO)), self.bind_processor(dialect) or list
        quote, own = types.String().literal_processor(dialect), cast(Any, kind.descriptor)
        return lambda value: f"CAST({quote(own.format(to_stored(normalise(bind(value)), kind)))} AS {name})"


IMPLEMENTATIONS: dict[Any, Any] = {
    types.Date: _Date,
    types.Time: _Time,
    NativeTime: NativeTime,
    postgresql.INTERVAL: _Interval,
    types.Interval: _GenericInterval,
    types.JSON.JSONPathType: _JsonPath,
    types.ARRAY: _Array,
    types.LargeBinary: _Binary,
    types.Numeric: _Numeric,
    types.Float: types.Float,  # A subclass of Numeric before SQLAlchemy 2.1.
}

_STRINGS: dict[str, type[types.String]] = {
    "varchar": types.VARCHAR,
    "bpchar": types.CHAR,
    "nvarchar": types.NVARCHAR,
    "nchar": types.NCHAR,
    "clob": types.CLOB,
}

OWN_TYPES = {"TINYINT": TINYINT, "VARDECIMAL": VARDECIMAL, "TIME": NativeTime}
"""The types that SQLAlchemy lacks, by their name in SQL."""


def reflected(column: ColumnDef) -> types.TypeEngine[Any]:
    """Return the SQLAlchemy type of a column."""
    kind = column.type
    if element := kind.descriptor.element:
        declared = column.declared.removesuffix("[]")
        if declared.startswith("numeric("):
            return postgresql.ARRAY(types.NUMERIC(*map(int, re.findall(r"\d+", declared))))  # type: ignore[call-overload]
        return postgresql.ARRAY(reflected(replace(column, type=element, declared=declared)))
    if column.enum:
        return types.Enum(*column.enum.labels, name=column.enum.name)
    if kind is DataType.STRING:
        name, length = column.string_type
        return _STRINGS.get(column.declared.partition("(")[0], _STRINGS.get(name, types.TEXT))(length or None)
    if kind.precision:
        return types.NUMERIC(kind.precision, kind.scale)
    if kind.is_timestamp:
        return types.TIMESTAMP(timezone=kind is DataType.TIMESTAMP)
    name = type_name(kind)
    found: Any = (
        OWN_TYPES.get(name) or getattr(types, name, None) or getattr(postgresql, name, types.NullType)
    )
    return cast(types.TypeEngine[Any], found())
