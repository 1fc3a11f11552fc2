"""Convert the values that a client sends to Python values that the store accepts."""

import struct
from collections.abc import Callable
from functools import partial
from typing import Any

from crescando.catalog.datatypes import json, uuids
from crescando.catalog.datatypes.array_literals import mapped
from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs import PLAIN, TEMPORAL, parser, refuse_type
from crescando.sql.postgres.inputs.invalid import bad_binary, utf8
from crescando.sql.postgres.oids import DESCRIBED
from crescando_postgres.errors import PgError
from crescando_postgres.types import arrays, datetimes, numbers
from crescando_postgres.types.described import BinaryForm, binary_form


def decode_parameter(data: bytes | None, oid: int, is_binary: bool) -> Any:
    """Return the Python value of a parameter. An array is a list; an unknown type (0) gives a string."""
    if data is None:
        return None
    return decoder(oid, True)(data) if is_binary else parser(oid)(utf8(data))


def decoder(oid: int, is_binary: bool) -> Callable[[bytes], Any]:
    """Return the function that decodes the text or binary form of a type."""
    if is_binary:
        if element := arrays.element_of(oid):
            return partial(_unpack_array, oid, element)
        return _UNPACKERS.get(oids.built_in(oid)) or partial(refuse_type, oid)
    if oid in PLAIN:
        return utf8
    decode = _from_utf8(parser(oid))
    if oid not in (oids.INT2, oids.INT4, oids.INT8):
        return decode
    low, high = oids.INTEGER_RANGES[oid]

    def decode_integer(data: bytes) -> Any:
        is_plain = not data[20:] and (data.isdigit() or (data[:1] == b"-" and data[1:].isdigit()))
        return value if is_plain and low <= (value := int(data)) <= high else decode(data)

    return decode_integer


def _from_utf8(parse: Callable[[str], Any]) -> Callable[[bytes], Any]:
    return lambda data: parse(utf8(data))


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
    return json.normalized(utf8(data[1:]))


def _unpack_array(oid: int, element: int, data: bytes) -> list[Any]:
    return mapped(decoder(element, True), arrays.unpack_array(data, oid, element))


def _unpack_described(oid: int, form: BinaryForm, data: bytes) -> Any:
    own: Any = DESCRIBED[oid].descriptor
    try:
        stored = form.receive(data)
    except ValueError, struct.error:
        raise bad_binary(oid) from None
    if not own.admits(stored):
        raise PgError("22008", "time out of range") if oid == oids.TIME else bad_binary(oid)
    return parser(oid)(own.format(stored))


_unpack_uuid = _fixed_unpacker(oids.UUID, "16s")

_UNPACKERS: dict[int, Callable[[bytes], Any]] = {
    **{
        oid: partial(_unpack_described, oid, x) for oid, kind in DESCRIBED.items() if (x := binary_form(kind))
    },
    **dict.fromkeys(PLAIN, utf8),
    **{oid: _from_utf8(parser(oid)) for oid in (oids.BPCHAR, oids.JSON)},
    **{oid: _fixed_unpacker(oid, code) for oid, code in {**oids.STRUCT_FORMATS, oids.BOOL: "?"}.items()},
    **{oid: partial(datetimes.unpack_datetime, oid=oid) for oid in TEMPORAL},
    oids.NUMERIC: numbers.unpack_numeric,
    oids.BYTEA: bytes,
    oids.CHAR: lambda data: utf8(data[:1].rstrip(b"\0")),
    oids.UUID: lambda data: uuids.normalized(_unpack_uuid(data).hex()),
    oids.JSONB: _unpack_jsonb,
}
