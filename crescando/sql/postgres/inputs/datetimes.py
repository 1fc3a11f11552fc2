"""Parses dates, times and timestamps in the current zone."""

from typing import Any

from crescando.catalog.datatypes import STORED_AS
from crescando.catalog.datatypes.datetimes import microseconds
from crescando.catalog.datatypes.temporal import datetime_strings
from crescando.catalog.datatypes.temporal.datetime_strings import Host
from crescando.compute.expressions.python_values import python_value
from crescando.sql.clock import CLOCK, current_time
from crescando.sql.postgres import oids, zones

_HOST = Host(lambda: microseconds(current_time()), zones.named)


def parse_stored(string: str, oid: int) -> int:
    """Parse a ``date``, ``time``, ``timestamp`` or ``timestamptz``. Only the last applies a zone."""
    name, order = oids.TYPES[oid].name, CLOCK.get().path.date_order
    return datetime_strings.parse_datetime(string, name, zones.current(), _HOST, order)


def parse_datetime(string: str, oid: int) -> Any:
    """Like `parse_stored`, but return a Python value."""
    return python_value(STORED_AS[oids.TYPES[oid].name], parse_stored(string, oid))
