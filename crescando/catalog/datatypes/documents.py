"""Converts Python values to JSON, with the spellings that `client.data.arrow_strings` gives Arrow values."""

import uuid
from collections.abc import Mapping
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

import numpy as np

from crescando.catalog.datatypes.json import DEPTH_MAX, quoted
from crescando.catalog.datatypes.registry import DataError
from crescando.common.dates import dt


@dataclass(frozen=True, slots=True)
class Document:
    """A dict or a nested list as a constant, which fits only the JSON types."""

    json: str

    def __repr__(self) -> str:
        return self.json


def to_json(value: Any, depth: int = 0) -> str:
    """Return a value as compact JSON, or raise `DataError`."""
    if isinstance(value, str):
        return quoted(value)
    if value is None:
        return "null"
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, int | float | Decimal | np.floating):
        return _number(value)
    if isinstance(value, Document):
        return value.json
    if isinstance(value, np.generic | np.ndarray):
        # NumPy would convert nanoseconds to integers.
        is_temporal = value.dtype.name.endswith("[ns]")
        try:
            value = value.astype(f"{value.dtype.kind}8[us]") if is_temporal else value
        except OverflowError:  # As for pd.Timestamp.min.
            raise DataError("22008", f"NumPy cannot convert {value} to microseconds; replace it") from None
        return to_json(value.tolist(), depth)
    if type(value).__name__ in ("NAType", "NaTType"):
        return "null"
    if not isinstance(value, Mapping | list | tuple):
        return quoted(_string(value))
    if depth >= DEPTH_MAX:
        raise DataError("54001", f"a JSON value can have at most {DEPTH_MAX} levels of nesting")
    if isinstance(value, Mapping):
        return "{" + ",".join([f"{_key(key)}:{to_json(x, depth + 1)}" for key, x in value.items()]) + "}"
    return "[" + ",".join([to_json(each, depth + 1) for each in value]) + "]"


def iso_duration(ticks: int, digits: int) -> str:
    """Format a duration in units of ``10**-digits`` seconds."""
    seconds, fraction = divmod(abs(ticks), 10**digits)
    sign = "-" if ticks < 0 else ""
    return f"{sign}PT{seconds}" + f".{fraction:0{digits}}".rstrip("0").rstrip(".") + "S"


def _number(value: Any) -> str:
    """JSON has no NaN or infinity, so these become strings, as in PostgreSQL's ``to_json``."""
    number = Decimal(value if isinstance(value, int | Decimal) else str(value))
    return str(number) if number.is_finite() else f'"{number}"'


def _key(key: object) -> str:
    written = to_json(key)
    return written if written.startswith('"') else quoted(written)


def _string(value: object) -> str:
    if isinstance(value, dt.datetime) and value.utcoffset() is not None:
        return value.astimezone(dt.UTC).replace(tzinfo=None).isoformat() + "Z"
    if isinstance(value, dt.date):
        return value.isoformat()
    if isinstance(value, dt.time):
        return value.isoformat("microseconds")
    if isinstance(value, dt.timedelta):
        return iso_duration(value // dt.timedelta.resolution, 6)
    if isinstance(value, bytes | bytearray | memoryview):
        return "\\x" + value.hex()
    if isinstance(value, uuid.UUID) or type(value).__module__ == "ipaddress":
        return str(value)
    raise DataError("42804", f"JSON cannot hold a value of type {type(value).__name__}; convert it first")
