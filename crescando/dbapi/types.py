"""The type objects and value constructors of PEP 249."""

from __future__ import annotations

import datetime as dt

from crescando.schema import DECIMALS, DataType


class TypeGroup:
    """Compares equal to each of several type codes in ``Cursor.description``."""

    def __init__(self, *kinds: DataType) -> None:
        self._kinds = kinds

    def __eq__(self, other: object) -> bool:
        return other is self or (isinstance(other, DataType) and other in self._kinds)

    __hash__ = object.__hash__


STRING = TypeGroup(DataType.STRING)
BINARY = TypeGroup(DataType.BYTES)
NUMBER = TypeGroup(DataType.BOOL, *(kind for kind in DataType if kind.is_number), *DECIMALS)
DATETIME = TypeGroup(DataType.DATE, DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ)
ROWID = TypeGroup()

Binary = bytes
Date = dt.date
Time = dt.time
Timestamp = dt.datetime
DateFromTicks = dt.date.fromtimestamp
TimestampFromTicks = dt.datetime.fromtimestamp


def TimeFromTicks(ticks: float) -> dt.time:  # noqa: N802
    """Return the local time of day at a POSIX timestamp."""
    return dt.datetime.fromtimestamp(ticks).time()
