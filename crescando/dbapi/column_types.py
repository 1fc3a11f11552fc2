"""SQLAlchemy's types: their names in SQL, the conversion of their values, and their reflection."""
# mypy: allow-untyped-calls

from __future__ import annotations

import datetime as dt
from collections.abc import Callable
from decimal import Decimal
from typing import Any

from sqlalchemy import types
from sqlalchemy.sql.compiler import GenericTypeCompiler

from crescando.schema import ColumnDef, DataType
from crescando.sql.type_names import type_name


class TINYINT(types.Integer):
    """An 8-bit integer."""

    __visit_name__ = "TINYINT"


class TypeCompiler(GenericTypeCompiler):
    """Renders the types whose standard SQL name is unsupported or has another meaning in crescando."""

    def visit_datetime(self, type_: Any, **kw: Any) -> str:
        return "TIMESTAMPTZ" if type_.timezone else "TIMESTAMP_NTZ"

    def visit_float(self, type_: Any, **kw: Any) -> str:
        return "REAL" if (type_.precision or 53) <= 24 else "DOUBLE"

    def visit_time(self, type_: Any, **kw: Any) -> str:
        return "TEXT"

    def visit_TINYINT(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        return "TINYINT"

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
        return _unless_null(dt.time.fromisoformat)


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


IMPLEMENTATIONS: dict[Any, Any] = {
    types.Date: _Date,
    types.Time: _Time,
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


def reflected(column: ColumnDef) -> types.TypeEngine[Any]:
    """Return the SQLAlchemy type of a column."""
    kind = column.type
    if kind is DataType.STRING:
        name, length = column.string_type
        return _STRINGS.get(column.declared.partition("(")[0], _STRINGS.get(name, types.TEXT))(length or None)
    if kind.is_decimal:
        return types.NUMERIC(kind.precision, kind.scale)
    if kind.is_timestamp:
        return types.TIMESTAMP(timezone=kind is DataType.TIMESTAMP)
    return TINYINT() if kind is DataType.INT8 else getattr(types, type_name(kind), types.NullType)()
