"""Read results for the encoders. Arrow has no value for the time 24:00, or for the months of an interval."""

from collections.abc import Callable
from datetime import date
from decimal import Decimal
from functools import cache
from typing import Any

from crescando import Answer, DataType


def stays_stored(kind: DataType) -> bool:
    """Return whether the encoders take the stored values of a type instead of its Python values."""
    own = kind.descriptor
    return (
        own.parse is not None and own.stored is not str and not isinstance(own.sample, date | Decimal | list)
    )


def fits_arrow(kind: DataType) -> bool:
    """Return whether the type's equivalent in Arrow is known to hold every value exactly."""
    return bool(kind.precision) or not (kind.is_packed or stays_stored(kind))


@cache
def reader(kind: DataType) -> Callable[[Any], Any] | None:
    """Return the function that converts a stored value for the encoders, if they need one."""
    return None if stays_stored(kind) else kind.descriptor.to_python


def rows_of(answer: Answer) -> list[tuple[Any, ...]]:
    """Return rows for the encoders."""
    readers = list(map(reader, answer.types))
    return [
        tuple([x if x is None or read is None else read(x) for read, x in zip(readers, row, strict=True)])
        for row in answer.stored_rows()
    ]
