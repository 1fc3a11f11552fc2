"""A PEP 249 driver and a SQLAlchemy dialect.

The entry point is `connect`, in ``connection``. ``stores`` shares stores between connections. Only SQLAlchemy
loads ``dialect`` and ``async_dialect``, with their ``compiler``, ``ddl``, ``column_types``, ``reflection``
and ``migrations``. ``legacy_columns`` finds the columns that do not fit their models; ``conversion`` and
``enforcement`` are the command that converts them.
"""

from crescando.dbapi.connection import Connection, Cursor, connect
from crescando.dbapi.errors import (
    ConflictError,
    DatabaseError,
    DataError,
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    NotSupportedError,
    OperationalError,
    ProgrammingError,
    UnenforcedConstraintWarning,
    Warning,
)
from crescando.dbapi.types import (
    BINARY,
    DATETIME,
    NUMBER,
    ROWID,
    STRING,
    Binary,
    Date,
    DateFromTicks,
    Time,
    TimeFromTicks,
    Timestamp,
    TimestampFromTicks,
)

apilevel = "2.0"
threadsafety = 1
paramstyle = "qmark"

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "ROWID",
    "STRING",
    "Binary",
    "ConflictError",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "UnenforcedConstraintWarning",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "threadsafety",
]
