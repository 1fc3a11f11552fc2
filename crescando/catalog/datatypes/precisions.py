"""The precision of a time, timestamp or interval: its number of fractional digits of a second."""

from typing import Any

from crescando.catalog.datatypes import intervals
from crescando.catalog.datatypes.registry import DataType
from crescando.catalog.datatypes.temporal.units import out_of_range, rounded, rounded_timestamp

ROUNDING = {
    "time": "round_time",
    "timestamp_ntz": "round_timestamp",
    "timestamp": "round_instant",
    "interval": "round_interval",
}
"""The operator that rounds each type."""

PRECISIONS = {
    f"{name}({n})": n for name in ("time", "timestamp", "timestamptz", "interval") for n in range(6)
}
"""By `ColumnDef.declared`, for the columns whose values are rounded."""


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
