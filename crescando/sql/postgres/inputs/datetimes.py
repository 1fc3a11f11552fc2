"""Parses dates, times and timestamps in the current zone."""

from __future__ import annotations

from typing import Any

from crescando.datatypes import STORED_AS, intervals
from crescando.datatypes.datetimes import microseconds
from crescando.datatypes.temporal import datetime_strings
from crescando.datatypes.temporal.datetime_strings import Host
from crescando.datatypes.temporal.units import out_of_range, rounded, rounded_timestamp
from crescando.engine.expressions.python_values import python_value
from crescando.schema import DataType
from crescando.sql.clock import current_time
from crescando.sql.postgres import oids, zones

_HOST = Host(lambda: microseconds(current_time()), zones.named)


def parse_stored(string: str, oid: int) -> int:
    """Parse a ``date``, ``time``, ``timestamp`` or ``timestamptz``. Only the last applies a zone."""
    return datetime_strings.parse_datetime(string, oids.TYPES[oid].name, zones.current(), _HOST)


def parse_datetime(string: str, oid: int) -> Any:
    """Like `parse_stored`, but return a Python value."""
    return python_value(STORED_AS[oids.TYPES[oid].name], parse_stored(string, oid))


def with_precision(kind: DataType, stored: Any, digits: int) -> Any:
    """Round a stored time, timestamp or interval to fractional digits of a second."""
    if kind.is_packed:
        months, days, micros = intervals.unpack(stored)
        return intervals.pack((months, days, rounded(micros, digits)))
    if not kind.descriptor.admits(
        result := (rounded_timestamp if kind.is_timestamp else rounded)(stored, digits)
    ):
        raise out_of_range("timestamp")
    return result
