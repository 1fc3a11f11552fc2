"""The text output and the binary forms of dates and timestamps."""

import datetime as dt
import struct
from typing import Any

from crescando import DataType
from crescando.catalog.datatypes.datetimes import EPOCH_NTZ
from crescando.catalog.datatypes.temporal.datetime_strings import RANGE_HINT
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs.invalid import bad_binary
from crescando_postgres.errors import PgError
from crescando_postgres.types.instants import instant_text

EPOCH = dt.datetime(2000, 1, 1)
"""The origin of the binary forms."""

_EPOCH_UTC = EPOCH.replace(tzinfo=dt.UTC)
_EPOCH_DAY = EPOCH.toordinal()
_MICROSECOND = dt.timedelta(microseconds=1)
_from_stored: Any = DataType.TIMESTAMP_NTZ.descriptor.to_python


def unpack_datetime(data: bytes, oid: int) -> dt.date:
    """Decode the binary form: days or microseconds since `EPOCH`."""
    if len(data) != oids.TYPES[oid].size:
        raise bad_binary(oid)
    count = int.from_bytes(data, signed=True)
    try:
        if oid == oids.DATE:
            return dt.date.fromordinal(_EPOCH_DAY + count)
        return (_EPOCH_UTC if oid == oids.TIMESTAMPTZ else EPOCH) + count * _MICROSECOND
    except ValueError, OverflowError:
        name = "date" if oid == oids.DATE else "timestamp"
        raise PgError("22008", f"{name} out of range", detail=RANGE_HINT) from None


def _in_utc(value: dt.date) -> dt.datetime:
    if not isinstance(value, dt.datetime):
        return dt.datetime(value.year, value.month, value.day)
    return value if value.tzinfo is None else value.astimezone(dt.UTC).replace(tzinfo=None)


def date_text(value: dt.date) -> str:
    """Return the text form of a ``date``."""
    return dt.date.isoformat(value)


def timestamp_text(value: dt.date) -> str:
    """Return the text form of a ``timestamp``, whose fraction has no trailing zeros."""
    string = _in_utc(value).isoformat(" ")
    return string.rstrip("0") if "." in string else string


def stored_timestamp_text(microseconds: int) -> str:
    """Like `timestamp_text`, for the stored value of either timestamp type."""
    string: str = _from_stored(microseconds).isoformat(" ", "microseconds")
    return string.rstrip("0").rstrip(".")


def local_text(value: dt.date, zone: str) -> str:
    """Return the text form of a ``timestamptz`` in a session's zone."""
    return instant_text((_in_utc(value) - EPOCH_NTZ) // _MICROSECOND, zone)


def pack_date(value: dt.date) -> bytes:
    """Return the binary form of a ``date``."""
    return struct.pack(">i", value.toordinal() - _EPOCH_DAY)


def pack_timestamp(value: dt.date) -> bytes:
    """Return the binary form of either timestamp type."""
    return struct.pack(">q", (_in_utc(value) - EPOCH) // _MICROSECOND)
