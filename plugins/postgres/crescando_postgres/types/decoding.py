"""Convert the values that a client sends to Python values that the store accepts."""

from __future__ import annotations

import re
import struct
from collections.abc import Callable
from functools import partial
from typing import Any

from crescando_postgres.errors import PgError
from crescando_postgres.types import arrays, datetimes, numbers, oids, strings
from crescando_postgres.types.invalid import SPACE, bad_binary, bad_syntax, quoted, utf8

_INTEGER = re.compile(r"\s*+([+-]?)(?=\d)0*+(\d*+)\s*+", re.ASCII)
_TEMPORAL = (oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ)
_PLAIN = (0, oids.UNKNOWN, oids.TEXT, oids.VARCHAR, oids.NAME)
_VECTORS = {oids.INT2VECTOR: oids.INT2, oids.OIDVECTOR: oids.OID}

BOOLEANS = {
    **dict.fromkeys(("t", "tr", "tru", "true", "y", "ye", "yes", "on", "1"), True),
    **dict.fromkeys(("f", "fa", "fal", "fals", "false", "n", "no", "of", "off", "0"), False),
}


def decode_parameter(data: bytes | None, oid: int, is_binary: bool) -> Any:
    """Return the Python value of a parameter. An array is a list; an unknown type (0) gives a string."""
    if data is None:
        return None
    return decoder(oid, True)(data) if is_binary else parser(oid)(utf8(data))


def parser(oid: int) -> Callable[[str], Any]:
    """Return the function that parses the text form of a type."""
    return _PARSERS.get(oid) or partial(_unsupported, oid)


def decoder(oid: int, is_binary: bool) -> Callable[[bytes], Any]:
    """Return the function that decodes the text or binary form of a type."""
    if is_binary:
        return _UNPACKERS.get(oid) or partial(_unsupported, oid)
    return _from_utf8(parser(oid))


def _from_utf8(parse: Callable[[str], Any]) -> Callable[[bytes], Any]:
    return lambda data: parse(utf8(data))


def _unsupported(oid: int, _: object) -> None:
    hint = "Pass a number and multiply, as in $1 * INTERVAL '1 second'." if oid == oids.INTERVAL else ""
    raise PgError("0A000", f"values of type {oids.type_name(oid)} are not supported", hint=hint)


def _parse_bool(string: str) -> bool:
    value = BOOLEANS.get(string.strip(SPACE).lower())
    if value is None:
        raise bad_syntax(oids.BOOL, string)
    return value


def _integer_parser(oid: int) -> Callable[[str], int | str]:
    low, high = oids.INTEGER_RANGES[oid]

    def parse(string: str) -> int | str:
        if len(string) < 20 and string.isascii() and string.isdigit():
            value = int(string)
        elif found := _INTEGER.fullmatch(string):
            value = int(f"{found[1]}0{found[2][:20]}")
            if low == 0 and -(1 << 31) <= value < 0:
                value += 1 << 32
        elif oid in oids.ALIASES:
            return string
        else:
            raise bad_syntax(oid, string)
        if low <= value <= high:
            return value
        raise PgError("22003", f"value {quoted(string)} is out of range for type {oids.type_name(oid)}")

    return parse


def _fixed_unpacker(oid: int, code: str) -> Callable[[bytes], Any]:
    unpack = struct.Struct(code).unpack

    def decode(data: bytes) -> Any:
        try:
            return unpack(data)[0]
        except struct.error:
            raise bad_binary(oid) from None

    return decode


def _unpack_jsonb(data: bytes) -> str:
    if data[:1] != b"\1":
        raise bad_binary(oids.JSONB)
    return strings.parse_json(utf8(data[1:]), oids.JSONB)


def _parse_array(element: int, string: str) -> list[Any]:
    parse = parser(element)
    return [None if each is None else parse(each) for each in arrays.split_array(string)]


def _parse_vector(element: int, string: str) -> list[Any]:
    return list(map(parser(element), string.split(maxsplit=arrays.ELEMENTS_MAX)))


def _unpack_array(oid: int, element: int, data: bytes) -> list[Any]:
    decode = decoder(element, True)
    return [None if each is None else decode(each) for each in arrays.unpack_array(data, oid, element)]


_PARSERS: dict[int, Callable[[str], Any]] = {
    **dict.fromkeys(_PLAIN, str),
    **{oid: _integer_parser(oid) for oid in oids.INTEGER_RANGES},
    **{oid: partial(numbers.parse_float, oid=oid) for oid in (oids.FLOAT4, oids.FLOAT8)},
    **{oid: partial(datetimes.parse_datetime, oid=oid) for oid in _TEMPORAL},
    **{oid: partial(strings.parse_json, oid=oid) for oid in (oids.JSON, oids.JSONB)},
    **{oid: partial(_parse_array, element) for oid, element in oids.ELEMENTS.items()},
    **{oid: partial(_parse_vector, element) for oid, element in _VECTORS.items()},
    oids.BOOL: _parse_bool,
    oids.NUMERIC: numbers.parse_numeric,
    oids.BYTEA: strings.parse_bytea,
    # Trailing spaces are not significant, so they are not stored; the output is padded instead.
    oids.BPCHAR: lambda string: string.rstrip(" "),
    oids.CHAR: lambda string: string[:1],
    oids.UUID: lambda string: strings.uuid_text(strings.parse_uuid(string)),
}

_unpack_uuid = _fixed_unpacker(oids.UUID, "16s")

_UNPACKERS: dict[int, Callable[[bytes], Any]] = {
    **dict.fromkeys(_PLAIN, utf8),
    **{oid: _from_utf8(_PARSERS[oid]) for oid in (oids.BPCHAR, oids.JSON)},
    **{oid: _fixed_unpacker(oid, code) for oid, code in {**oids.STRUCT_FORMATS, oids.BOOL: "?"}.items()},
    **{oid: partial(datetimes.unpack_datetime, oid=oid) for oid in _TEMPORAL},
    **{oid: partial(_unpack_array, oid, element) for oid, element in (oids.ELEMENTS | _VECTORS).items()},
    oids.NUMERIC: numbers.unpack_numeric,
    oids.BYTEA: bytes,
    oids.CHAR: lambda data: utf8(data[:1].rstrip(b"\0")),
    oids.UUID: lambda data: strings.uuid_text(_unpack_uuid(data)),
    oids.JSONB: _unpack_jsonb,
}
