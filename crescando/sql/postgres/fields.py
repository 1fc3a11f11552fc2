"""The correspondence between the store's column types and PostgreSQL's."""

from __future__ import annotations

from typing import NamedTuple

from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.postgres import oids

_OIDS = {
    DataType.BOOL: oids.BOOL,
    DataType.INT8: oids.INT2,
    DataType.INT16: oids.INT2,
    DataType.INT32: oids.INT4,
    DataType.INT64: oids.INT8,
    DataType.FLOAT32: oids.FLOAT4,
    DataType.FLOAT64: oids.FLOAT8,
    DataType.STRING: oids.TEXT,
    DataType.BYTES: oids.BYTEA,
    DataType.DATE: oids.DATE,
    DataType.TIMESTAMP: oids.TIMESTAMPTZ,
    DataType.TIMESTAMP_NTZ: oids.TIMESTAMP,
}

_DATA_TYPES = {
    **{oid: kind for kind, oid in _OIDS.items() if kind is not DataType.INT8},
    **dict.fromkeys((oids.VARCHAR, oids.BPCHAR, oids.NAME, oids.CHAR), DataType.STRING),
    **dict.fromkeys((oids.UUID, oids.JSON, oids.JSONB), DataType.STRING),
    oids.OID: DataType.INT64,
}

_STRING_OIDS = {oids.TYPES[oid].name: oid for oid, kind in _DATA_TYPES.items() if kind is DataType.STRING}


class Field(NamedTuple):
    """A result column, as a RowDescription message describes it."""

    name: str
    oid: int
    typmod: int = -1
    size: int = -1
    origin: tuple[int, int] = (0, 0)
    """The OID of the table that the values come from, and the number of the column."""

    @staticmethod
    def of(name: str, oid: int, typmod: int = -1) -> Field:
        """Return a field with the size of its type."""
        return Field(name, oid, typmod, oids.TYPES[oid].size if oid in oids.TYPES else -1)


def table_oid(schema: TableSchema) -> int:
    """Return the OID of a table or view. Those below 16,384 belong to PostgreSQL's own objects."""
    return 16_384 + schema.id


def oid_of(kind: DataType | None) -> int:
    """Return the PostgreSQL type that holds the values of a store type; ``text`` if it is unknown."""
    return oids.TEXT if kind is None else _OIDS.get(kind, oids.NUMERIC)


def data_type_of(oid: int) -> DataType | None:
    """Return the store type of a PostgreSQL type, or None if the value decides, as for ``numeric``."""
    return _DATA_TYPES.get(oid)


def field_of(column: ColumnDef) -> Field:
    """Return the field for a column, with the string type that it was declared with."""
    kind, name = column.type, column.name
    if column.declared == "numeric":
        return Field.of(name, oids.NUMERIC)
    if kind.is_decimal:
        return Field.of(name, oids.NUMERIC, oids.numeric_typmod(kind.precision, kind.scale))
    if kind is DataType.STRING:
        declared, length = column.string_type
        return Field.of(name, _STRING_OIDS[declared], length + oids.HEADER if length else -1)
    return Field.of(name, _OIDS[kind])
