"""Convert the source's text format to Arrow, with the conversion of ``COPY``."""

from collections.abc import Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from crescando import ColumnDef
from crescando.catalog.datatypes.json import DEPTH_MAX
from crescando.client.data.arrow import marked_normal
from crescando.errors import StatementError
from crescando.sql.parser.copy import Copy
from crescando_postgres.copy.conversion import ColumnConverter
from crescando_postgres.copy.fitting import Step, field_reader
from crescando_postgres.errors import PgError
from crescando_postgres.types import field_of, oids
from crescando_postgres.types.vectors import content

TEXT_FORMAT = Copy(is_in=True)

FEW_FIELDS = 128
"""Up to this many fields are read one by one. Each of Arrow's many calls would release the interpreter lock,
and then wait for it behind the queries.
"""

_PLAIN = {
    oids.BOOL,
    oids.INT2,
    oids.INT4,
    oids.INT8,
    oids.FLOAT8,
    oids.TEXT,
    oids.VARCHAR,
    oids.DATE,
    oids.TIMESTAMP,
    oids.TIMESTAMPTZ,
}


class UnfitValueError(Exception):
    """The store's type for a column cannot hold one of the source's values."""

    def __init__(self, column: ColumnDef, cause: str) -> None:
        super().__init__(cause)
        self.column = column


@lru_cache(maxsize=4096)
def _converter(column: ColumnDef) -> ColumnConverter:
    return ColumnConverter(TEXT_FORMAT, column)


@lru_cache(maxsize=4096)
def _plain_reader(column: ColumnDef) -> Step | None:
    oid = field_of(column).oid
    is_plain = oid in _PLAIN or (oid == oids.NUMERIC and column.type.precision)
    return field_reader(column, False) if is_plain else None


def _are_normal_documents(array: pa.Array) -> bool:
    """The source's ``jsonb`` fits as it is, unless it is too deep or another encoding has sorted its keys."""
    brackets = pc.add(pc.count_substring(array, "["), pc.count_substring(array, "{"))
    return not pc.greater(brackets, DEPTH_MAX).true_count and content(array).isascii()


def convert(column: ColumnDef, fields: Sequence[Any] | pa.Array) -> pa.Array:
    """Return the values of one column, given as bytes or None."""
    array = fields if isinstance(fields, pa.Array) else pa.array(fields, pa.large_binary())
    if column.declared == "uuid":  # The source sends the normal form.
        return array.cast(pa.large_string())
    if column.declared == "jsonb" and _are_normal_documents(array):
        return marked_normal(array.cast(pa.large_string()))
    if column.type.descriptor.element and pc.starts_with(array, "[").true_count:
        raise UnfitValueError(column, "the subscripts of an array must start at 1")
    converter = _converter(column)
    try:
        values, failures = converter.convert(array)
        if failures:
            raise failures[0].error
    except StatementError as error:
        raise UnfitValueError(column, str(error)) from None
    return marked_normal(values) if converter.is_json else values


def convert_changed(column: ColumnDef, fields: Sequence[bytes | None]) -> list[Any] | pa.Array:
    """Like `convert`, for the few rows that a batch of transactions usually changes."""
    read = _plain_reader(column)
    if read is not None and len(fields) <= FEW_FIELDS and (column.nullable or None not in fields):
        with suppress(PgError):  # `convert` reports it.
            return [None if each is None else read(each) for each in fields]
    return convert(column, fields)
