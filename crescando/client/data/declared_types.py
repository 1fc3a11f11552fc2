"""Reads the types in the declaration of a function, as the store, SQL, Python, NumPy or Arrow name them."""

from contextlib import suppress
from decimal import Decimal
from typing import get_args, get_origin

import numpy as np

from crescando.catalog.datatypes.arrays import array_type
from crescando.catalog.datatypes.registry import BY_CLASS
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.inference import infer_type
from crescando.common.dates import dt
from crescando.errors import CrescandoError, TypeMismatchError
from crescando.expressions.expression import data_type
from crescando.schema import DataType
from crescando.sql.dialects import CRESCANDO
from crescando.sql.parser.queries import QueryParser
from crescando.sql.type_names import read_type

_CLASSES = {
    bool: DataType.BOOL,
    int: DataType.INT64,
    float: DataType.FLOAT64,
    str: DataType.STRING,
    bytes: DataType.BYTES,
    Decimal: VARDECIMAL,
    dt.date: DataType.DATE,
    dt.datetime: DataType.TIMESTAMP,
}


def declared_type(given: object) -> DataType:
    """Return the type, or raise `TypeMismatchError`. For a string, the first reader wins."""
    for read in (_own, _sql, _python, _arrow):
        with suppress(CrescandoError, TypeError, ValueError, NotImplementedError):
            if (found := read(given)) is not None:
                return found
    raise TypeMismatchError(
        f"{given!r} is not a type of columns; write, for example, 'int64', 'BIGINT', int, pyarrow.int64(), "
        "list[int] or 'decimal(12,2)'",
        sqlstate="42704",
    )


def _own(given: object) -> DataType | None:
    return data_type(given) if isinstance(given, DataType | str) else None


def _sql(given: object) -> DataType | None:
    if not isinstance(given, str):
        return None
    cursor = QueryParser.of(given, CRESCANDO)
    found = read_type(cursor)
    if found.precision and "(" not in given:  # A default scale would round the arguments.
        found = VARDECIMAL
    return found if cursor.peek().kind == "end" else None


def _python(given: object) -> DataType | None:
    if get_origin(given) is list:
        [element] = map(declared_type, get_args(given))
        return None if element.descriptor.element else array_type(element)
    if isinstance(given, np.dtype) or (isinstance(given, type) and issubclass(given, np.generic)):
        return infer_type("", np.zeros(1, given)) if np.dtype(given).kind != "O" else None
    classes = BY_CLASS | _CLASSES
    if isinstance(given, type):
        return next((classes[each] for each in given.__mro__ if each in classes), None)
    return None


def _arrow(given: object) -> DataType | None:
    import pyarrow as pa

    kind = pa.type_for_alias(given) if isinstance(given, str) else given
    if not isinstance(kind, pa.DataType) or pa.types.is_null(kind):
        return None
    return infer_type("", pa.nulls(1, kind))
