"""Converts the elements of arrays from Python values, and from and to strings as PostgreSQL writes them."""

from __future__ import annotations

import re
from datetime import datetime
from decimal import Decimal
from typing import Any

from crescando.datatypes.array_literals import SPACE, multidimensional
from crescando.datatypes.registry import DataError, DataType

BOOLEANS = {
    **dict.fromkeys(("t", "tr", "tru", "true", "y", "ye", "yes", "on", "1"), True),
    **dict.fromkeys(("f", "fa", "fal", "fals", "false", "n", "no", "of", "off", "0"), False),
}


def to_string(kind: DataType, stored: Any) -> str:
    """Return the string for a stored value."""
    if kind.descriptor.format:
        return kind.descriptor.format(stored)
    if kind.is_float:
        from crescando.sql.postgres.floats import float4_text, float8_text

        return float4_text(stored) if kind is DataType.FLOAT32 else float8_text(stored)
    if kind is DataType.BYTES:
        return f"\\x{stored.hex()}"
    return "ft"[stored] if kind is DataType.BOOL else str(stored)


def from_string(kind: DataType, string: str) -> Any:
    """Return the stored value for a string, or raise `DataError`."""
    if kind is DataType.STRING:
        return string
    own, stripped = kind.descriptor, string.strip(SPACE)
    if kind.is_float or kind is DataType.BYTES:
        from crescando.sql.postgres.inputs import parser

        return parser(own.postgres[0].oid)(string)
    if kind.is_integer and (found := re.fullmatch(r"([+-]?)(?=[0-9])0*+([0-9]*+)", stripped)):
        return int(f"{found[1]}0{found[2][:20]}")
    if kind is DataType.BOOL and stripped.lower() in BOOLEANS:
        return BOOLEANS[stripped.lower()]
    try:
        if own.parse:
            return _admitted(kind, own.parse(stripped))
    except DataError:
        raise
    except ValueError:
        pass
    sqlstate = "22007" if own.postgres[0].category == "time" else "22P02"
    raise DataError(sqlstate, f'invalid input syntax for type {own.postgres[0].title}: "{string:.100}"')


def from_python(kind: DataType, value: Any) -> Any:
    """Return the stored form of a Python value, or raise `DataError`."""
    own = kind.descriptor
    if isinstance(value, list) or type(value) is tuple:
        raise multidimensional()
    value = value.item() if hasattr(value, "item") else value
    if isinstance(value, str) and own.parse:
        return from_string(kind, value)
    if kind is DataType.STRING and type(value).__name__ == "UUID":
        return str(value)
    if kind.is_float and type(value) in (int, float, Decimal):
        return from_string(kind, str(value))
    if kind.is_packed or _is_like(value, own.sample):
        try:
            return _admitted(kind, own.from_python(value)) if own.from_python else value
        except (TypeError, AttributeError):
            pass
    raise DataError("42804", f"{value!r:.100} is not a valid element of {kind.value}[]")


def _is_like(value: Any, sample: Any) -> bool:
    if isinstance(value, datetime):
        return isinstance(sample, datetime) and (value.tzinfo is None) == (sample.tzinfo is None)
    return isinstance(value, type(sample)) and isinstance(value, bool) == isinstance(sample, bool)


def _admitted(kind: DataType, stored: Any) -> Any:
    if not kind.descriptor.admits(stored):
        raise DataError("22003", f"an array element is out of range for {kind.value}")
    return stored
