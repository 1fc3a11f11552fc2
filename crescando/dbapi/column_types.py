"""SQLAlchemy's types: their names in SQL, the conversion of their values, and their reflection."""
# mypy: allow-untyped-calls

import re
from collections.abc import Callable
from decimal import Decimal
from typing import Any, cast
from uuid import UUID

from msgspec.structs import replace
from sqlalchemy import exc, types
from sqlalchemy.dialects import postgresql
from sqlalchemy.dialects.postgresql.base import PGDialect, PGTypeCompiler
from sqlalchemy.dialects.postgresql.types import PGUuid

from crescando.catalog.datatypes.array_literals import join_array
from crescando.catalog.datatypes.intervals import Interval, span_of
from crescando.catalog.user_types import EnumType
from crescando.common.dates import dt
from crescando.schema import ColumnDef, DataType
from crescando.sql.postgres import oids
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
    """Adds the store's own types, and the spellings and unnamed enums that PostgreSQL lacks."""

    def visit_TINYINT(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        return "TINYINT"

    def visit_VARDECIMAL(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        return "NUMERIC"

    def visit_FLOAT(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        # Alembic compares this with the spelling of the reflected type.
        return "REAL" if (type_.precision or 53) <= 24 else "DOUBLE PRECISION"

    def visit_enum(self, type_: Any, **kw: Any) -> str:
        return str(super().visit_enum(type_, **kw) if type_.name else self.visit_VARCHAR(type_, **kw))

    def visit_ARRAY(self, type_: Any, **kw: Any) -> str:  # noqa: N802
        if (type_.dimensions or 1) > 1:
            raise exc.CompileError("an array has only one dimension in crescando; omit dimensions")
        return str(super().visit_ARRAY(type_, **kw))

    visit_BINARY = visit_VARBINARY = visit_BLOB = PGTypeCompiler.visit_BYTEA  # noqa: N815
    visit_NCHAR = PGTypeCompiler.visit_CHAR  # type: ignore[assignment]  # noqa: N815
    visit_NVARCHAR = PGTypeCompiler.visit_VARCHAR  # noqa: N815
    visit_CLOB = PGTypeCompiler.visit_TEXT  # noqa: N815
    visit_DATETIME = PGTypeCompiler.visit_TIMESTAMP  # noqa: N815
    visit_DOUBLE = PGTypeCompiler.visit_DOUBLE_PRECISION  # type: ignore[assignment]  # noqa: N815


def _unless_null(convert: Callable[[Any], Any]) -> Any:
    return lambda value: None if value is None else convert(value)


class _Uuid(PGUuid[Any]):
    def result_processor(self, dialect: Any, coltype: object) -> Any:
        return _unless_null(UUID) if self.as_uuid else None


class _Enum(postgresql.ENUM):
    @classmethod
    def adapt_emulated_to_native(cls, impl: Any, **kw: Any) -> Any:
        if impl.name:
            return super().adapt_emulated_to_native(impl, **kw)
        return impl.adapt(types.Enum, native_enum=False)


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

    def literal_processor(self, dialect: Any) -> Any:
        # SQLAlchemy's own literal is a float of seconds, which loses days and digits.
        return lambda value: f"CAST('{Interval.of(*span_of(value))}' AS INTERVAL)"


class _JsonPath(types.JSON.JSONPathType):
    # SQLAlchemy's own conversion does not quote the keys.
    def bind_processor(self, dialect: Any) -> Any:
        return lambda path: list(map(str, path))

    def literal_processor(self, dialect: Any) -> Any:
        render = types.String().literal_processor(dialect)
        return lambda path: render(join_array(list(map(str, path))))


class _Float(types.Float[Any]):
    result_processor = _Numeric.result_processor


IMPLEMENTATIONS: dict[Any, Any] = {
    **PGDialect.colspecs,
    types.Date: _Date,
    types.Enum: _Enum,
    types.Interval: _Interval,
    postgresql.INTERVAL: _Interval,
    types.JSON.JSONPathType: _JsonPath,
    types.LargeBinary: _Binary,
    types.Numeric: _Numeric,
    types.Float: _Float,
    types.Uuid: _Uuid,
}


def decoder(oid: int, parse_json: Callable[[str], Any]) -> Callable[[Any], Any] | None:
    """Return what converts a result whose type SQLAlchemy does not know, as PostgreSQL's drivers do."""
    if oid in oids.ELEMENTS:
        element = decoder(oids.ELEMENTS[oid], parse_json)
        return element and _unless_null(lambda values: list(map(element, values)))
    convert = {oids.JSON: parse_json, oids.JSONB: parse_json, oids.UUID: UUID}.get(oid)
    return convert and _unless_null(convert)


_STRINGS: dict[str, type[types.String]] = {"varchar": types.VARCHAR, "bpchar": types.CHAR}

_NORMALISED: dict[str, type[types.TypeEngine[Any]]] = {
    "uuid": types.UUID,
    "json": postgresql.JSON,
    "jsonb": postgresql.JSONB,
}
"""A column of these types that is not normalised can hold any string, and is reflected as ``TEXT``."""

_OTHERS = {
    "TINYINT": TINYINT,
    "VARDECIMAL": types.NUMERIC,
    "DOUBLE": types.DOUBLE_PRECISION,
    "BLOB": postgresql.BYTEA,
}
"""The types whose names in the store's grammar are not PostgreSQL's."""


def reflected(column: ColumnDef, enum_type: Callable[[EnumType], types.Enum]) -> types.TypeEngine[Any]:
    """Return the SQLAlchemy type of a column."""
    kind = column.type
    if element := kind.descriptor.element:
        declared = column.declared.removesuffix("[]")
        if declared.startswith("numeric("):
            return postgresql.ARRAY(types.NUMERIC(*map(int, re.findall(r"\d+", declared))))  # type: ignore[call-overload]
        return postgresql.ARRAY(reflected(replace(column, type=element, declared=declared), enum_type))
    if column.enum:
        return enum_type(column.enum)
    if column.is_normalised and column.declared in _NORMALISED:
        return _NORMALISED[column.declared]()
    if kind is DataType.STRING:
        name, length = column.string_type
        return _STRINGS.get(name, types.TEXT)(length or None)
    if kind.precision:
        return types.NUMERIC(kind.precision, kind.scale)
    if kind.is_timestamp:
        return postgresql.TIMESTAMP(timezone=kind is DataType.TIMESTAMP)
    name = type_name(kind)
    found: Any = _OTHERS.get(name) or getattr(postgresql, name, types.NullType)
    return cast(types.TypeEngine[Any], found())
