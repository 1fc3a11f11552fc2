"""The type objects and value constructors of PEP 249."""

from crescando.catalog.datatypes import BY_CLASS, TYPES
from crescando.common.dates import dt
from crescando.schema import DataType


class TypeGroup:
    """Compares equal to each of several type codes in ``Cursor.description``."""

    def __init__(self, *kinds: DataType) -> None:
        self._kinds = kinds

    def __eq__(self, other: object) -> bool:
        return other is self or (isinstance(other, DataType) and other in self._kinds)

    __hash__ = object.__hash__


STRING = TypeGroup(*(kind for kind, own in TYPES.items() if isinstance(own.sample, str)))
BINARY = TypeGroup(DataType.BYTES)
NUMBER = TypeGroup(DataType.BOOL, *(kind for kind in TYPES if kind.is_numeric))
DATETIME = TypeGroup(
    DataType.DATE, DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ, BY_CLASS[dt.time], BY_CLASS[dt.timedelta]
)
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
