"""The forms of ``bytea``, and of ``uuid`` and the JSON types, which the store holds as strings."""

from __future__ import annotations

import json
import re
from decimal import Decimal
from typing import Any

from crescando.errors import PostgresError
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs.invalid import bad_syntax
from crescando.sql.postgres.inputs.numbers import parse_numeric

_UUID = re.compile(r"(\{)?((?:[0-9a-fA-F]{4}-?){7}[0-9a-fA-F]{4})(?(1)\})")
_ESCAPE = re.compile(rb"\\(\\|[0-3][0-7][0-7])?")
_string_of = json.JSONEncoder(ensure_ascii=False).encode


def parse_bytea(string: str) -> bytes:
    """Parse the hex format or the escape format."""

    def unescaped(found: re.Match[bytes]) -> bytes:
        if found[1] is None:
            raise bad_syntax(oids.BYTEA, string)
        return found[1] if found[1] == b"\\" else bytes([int(found[1], 8)])

    if not string.startswith("\\x"):
        return _ESCAPE.sub(unescaped, string.encode())
    try:
        return bytes.fromhex(string[2:])
    except ValueError:
        raise PostgresError(
            "22023", "invalid hexadecimal data: expected pairs of the digits 0-9 and a-f"
        ) from None


def parse_uuid(string: str) -> bytes:
    """Return the 16 bytes of a UUID."""
    found = _UUID.fullmatch(string)
    if not found:
        raise bad_syntax(oids.UUID, string)
    return bytes.fromhex(found[2].replace("-", ""))


def uuid_text(data: bytes) -> str:
    """Return the standard form of a UUID."""
    digits = data.hex()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"


def _reject(constant: str) -> None:
    raise ValueError(f"{constant} is not a JSON value")


_CHECKER = json.JSONDecoder(parse_float=len, parse_int=len, parse_constant=_reject)


def parse_json(string: str, oid: int) -> str:
    """Validate a document. For ``jsonb``, also normalize it, so that equal documents are equal strings."""
    # Exponents are written out, so without a limit a short document could take gigabytes.
    budget = 1_000_000 + 8 * len(string)

    def number(token: str) -> Decimal:
        nonlocal budget
        value = parse_numeric(token)
        budget -= abs(value.adjusted())
        if budget < 0:
            raise PostgresError("54000", "the exponents of the numbers in a jsonb value are too large")
        return value

    try:
        if oid == oids.JSON:
            _CHECKER.decode(string)
            return string
        normal = _jsonb(json.loads(string, parse_float=number, parse_int=number, parse_constant=_reject))
        normal.encode()  # Rejects a lone surrogate.
    except ValueError as error:
        raise PostgresError("22P02", "invalid input syntax for type json", detail=f"{error}."[:200]) from None
    except RecursionError:
        raise PostgresError("54001", "the JSON value is nested too deeply") from None
    return normal


def _jsonb(value: Any) -> str:
    if isinstance(value, dict):
        keys = sorted(value, key=lambda key: (len(key.encode()), key))
        return "{" + ", ".join([f"{_jsonb(key)}: {_jsonb(value[key])}" for key in keys]) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(_jsonb, value)) + "]"
    if isinstance(value, str) and "\0" in value:
        raise PostgresError(
            "22P05", "unsupported Unicode escape sequence", detail="\\u0000 cannot be converted to text."
        )
    return f"{value:f}" if isinstance(value, Decimal) else _string_of(value)
