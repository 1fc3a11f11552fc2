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
from sqlalchemy.dialects.postgresql.base import PGTypeCompiler

from crescando.common.dates import dt
from crescando.datatypes.array_literals import join_array
from crescando.datatypes.intervals import Interval, span_of
from crescando.schema import ColumnDef, DataType
from crescando.sql.type_names import type_name


class TINYINT(types.Integer):
    """An 8-bit integer."""

    __visit_name__ = "TINYINT"


class VARDECIMAL(types.Numeric[Decimal]):
    """A decimal without a fixed precision or scale."""

    __visit_name__ = "VARDECIMAL"


class NativeTime(types.Time):
    """The same as ``Time``. Existing models and revisions use this name."""


class TypeCompiler(PGTypeCompiler):
    """Adds the store's own types, and spells each type one way, since Alembic compares the spellings."""

    def visit_TINYINT(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        return "TINYINT"

    def visit_VARDECIMAL(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        return "NUMERIC"

    def visit_FLOAT(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        return "REAL" if (type_.precision or 53) <= 24 else "DOUBLE PRECISION"

    def visit_uuid(self, type_: Any, **kw: Any) -> str:
        # A new foreign key must be able to refer to the ``Uuid`` key of an existing table.
        return "CHAR(32)"

    def visit_ARRAY(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        if (type_.dimensions or 1) > 1:
            raise exc.CompileError("an array has only one dimension in crescando; omit dimensions")
        return str(super().visit_ARRAY(type_, **kw))

    visit_DATETIME = PGTypeCompiler.visit_TIMESTAMP  # noqa: N815
    visit_DOUBLE = PGTypeCompiler.visit_DOUBLE_PRECISION  # type: ignore[assignment]  # noqa: N815


def _unless_null(convert: Callable[[Any], Any]) -> Any:
    return lambda value: None if value is None else convert(value)


class _Time(types.Time):
    def bind_processor(self, dialect: Any) -> Any:
        # A string also suits the text columns of releases up to 0.8.0, where a fixed width keeps the order.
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
        return lambda value: f"CAST('\\x{value.hex()}' AS BYTEA)"


class _Numeric(types.Numeric[Any]):
    def result_processor(self, dialect: Any, coltype: object) -> Any:
        # An expression with a float operand is a float in SQL, but can be a decimal in SQLAlchemy.
        return _unless_null((lambda value: Decimal(str(value))) if self.asdecimal else float)


class _Interval(postgresql.INTERVAL):
    @classmethod
    def adapt_emulated_to_native(cls, interval: Any, **kw: Any) -> Any:  # type: ignore[override]
        return cls(precision=interval.second_precision)

    # With ``native=False``, SQLAlchemy would compare the column's timestamps with intervals.
    adapt_native_to_emulated = adapt_emulated_to_native  # type: ignore[assignment]

    def literal_processor(self, dialect: Any) -> Any:
        return lambda value: f"CAST('{Interval.of(*span_of(value))}' AS INTERVAL)"

    def result_processor(self, dialect: Any, coltype: object) -> Any:
        # SQL strings and arrays return the timestamps of `legacy_columns` unconverted.
        return lambda value: value - types.Interval.epoch if isinstance(value, dt.datetime) else value


class _JsonPath(types.JSON.JSONPathType):
    def bind_processor(self, dialect: Any) -> Any:
        return lambda path: list(map(str, path))

    def literal_processor(self, dialect: Any) -> Any:
        render = types.String().literal_processor(dialect)
        return lambda path: render(join_array(list(map(str, path))))


IMPLEMENTATIONS: dict[Any, Any] = {
    types.Date: _Date,
    types.Time: _Time,
    postgresql.INTERVAL: _Interval,
    types.Interval: _Interval,
    types.JSON.JSONPathType: _JsonPath,
    types.ARRAY: postgresql.ARRAY,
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

_NORMALISED: dict[str, type[types.TypeEngine[Any]]] = {
    "uuid": types.UUID,
    "json": types.JSON,
    "jsonb": postgresql.JSONB,
}
"""A column of these types that is not normalised can hold any string, and is reflected as ``TEXT``."""

OWN_TYPES = {"TINYINT": TINYINT, "VARDECIMAL": VARDECIMAL}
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
    if column.is_normalised and column.declared in _NORMALISED:
        return _NORMALISED[column.declared]()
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
