"""Converts the elements of arrays from and to strings as PostgreSQL writes them."""

import re
from typing import Any

from crescando.catalog.datatypes import bytea
from crescando.catalog.datatypes.array_literals import SPACE
from crescando.catalog.datatypes.floats import float4_text, float8_text, parse_float
from crescando.catalog.datatypes.registry import DataError, DataType

BOOLEANS = {
    **dict.fromkeys(("t", "tr", "tru", "true", "y", "ye", "yes", "on", "1"), True),
    **dict.fromkeys(("f", "fa", "fal", "fals", "false", "n", "no", "of", "off", "0"), False),
}


def to_string(kind: DataType, stored: Any) -> str:
    """Return the string for a stored value."""
    if kind.descriptor.format:
        return kind.descriptor.format(stored)
    if kind.is_float:
        return float4_text(stored) if kind is DataType.FLOAT32 else float8_text(stored)
    if kind is DataType.BYTES:
        return f"\\x{stored.hex()}"
    return "ft"[stored] if kind is DataType.BOOL else str(stored)


def from_string(kind: DataType, string: str) -> Any:
    """Return the stored value for a string, or raise `DataError`."""
    if kind is DataType.STRING:
        return string
    if kind is DataType.BYTES:
        return bytea.parse(string)
    if kind.is_float:
        return parse_float(string, is_real=kind is DataType.FLOAT32)
    own, stripped = kind.descriptor, string.strip(SPACE)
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


def _admitted(kind: DataType, stored: Any) -> Any:
    if not kind.descriptor.admits(stored):
        raise DataError("22003", f"an array element is out of range for {kind.value}")
    return stored
