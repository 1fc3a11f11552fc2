"""Convert single values, as `stored` reads them, to the text or binary form of a field's type.

A value need not have the field's type: the store may compute a wider or a narrower one than PostgreSQL.
"""

import datetime as dt
import math
import struct
from collections.abc import Callable
from decimal import Decimal
from functools import lru_cache
from typing import Any

from crescando import DataType
from crescando.catalog.datatypes import floats, json, uuids
from crescando.catalog.datatypes.array_literals import join_array, lower_bound, mapped, split_array
from crescando.compute.functions.json_normalizing import are_normalized
from crescando.sql.constant import INTEGER_RANGE, to_stored
from crescando.sql.postgres import oids
from crescando.sql.postgres.fields import oid_of
from crescando.sql.postgres.inputs import VECTORS, parser
from crescando.sql.postgres.inputs.invalid import out_of_range
from crescando.sql.postgres.inputs.numbers import parse_numeric, with_scale
from crescando.sql.postgres.oids import DESCRIBED
from crescando_postgres.errors import PgError
from crescando_postgres.types import arrays, datetimes, numbers
from crescando_postgres.types.described import binary_form
from crescando_postgres.types.stored import stays_stored

Encoder = Callable[[Any], bytes]

JSONB_TESTED_LENGTH_MIN = 1_024
"""From this many characters, it pays to have a kernel test whether documents need normalizing."""


@lru_cache(maxsize=1_024)
def encoder(oid: int, typmod: int, is_binary: bool, zone: str = "") -> Encoder:
    """Return the function that encodes the values of a type, other than NULL. An empty `zone` is UTC."""
    if element := arrays.element_of(oid):
        return _array_encoder(oid, encoder(element, typmod, is_binary, zone), is_binary)
    oid = oids.built_in(oid)
    if oid in oids.INTEGER_RANGES:
        return _integer_encoder(oid, is_binary)
    if oid in (oids.FLOAT4, oids.FLOAT8):
        return _float_encoder(oid, is_binary)
    if oid == oids.NUMERIC:
        if is_binary:
            return lambda value: numbers.pack_numeric(_numeric_text(value, typmod))
        return lambda value: _numeric_text(value, typmod).encode()
    if oid == oids.BPCHAR:
        return lambda x: (x if type(x) is str else _string(x)).ljust(typmod - oids.HEADER).encode()
    if oid == oids.TIMESTAMPTZ and zone and not is_binary:
        return lambda value: datetimes.local_text(_parsed(value, oid), zone).encode()
    if oid in _FORMS:
        return _FORMS[oid][is_binary]
    if (kind := DESCRIBED.get(oid)) and (encode := _described_encoder(kind, is_binary)):
        return encode
    if is_binary and oid not in _SAME_IN_BINARY:
        raise PgError("42883", f"no binary output function available for type {oids.type_name(oid)}")
    return lambda value: (value if type(value) is str else _string(value)).encode()


def direct_encoder(kind: DataType, oid: int, is_binary: bool, zone: str) -> Encoder | None:
    """Like `encoder`, for the stored values of a type. Return None if they need a check or a conversion."""
    if kind.is_integer and oid in (oids.INT2, oids.INT4, oids.INT8):
        if INTEGER_RANGE[kind][1] > oids.INTEGER_RANGES[oid][1]:
            return None
        return struct.Struct(oids.STRUCT_FORMATS[oid]).pack if is_binary else b"%d".__mod__
    if kind is DataType.STRING and oid in (oids.TEXT, oids.VARCHAR):
        return str.encode
    if kind.is_timestamp and oid == oid_of(kind) and not (is_binary or zone):
        suffix = "+00" if oid == oids.TIMESTAMPTZ else ""
        return lambda value: (datetimes.stored_timestamp_text(value) + suffix).encode()
    return None


def _described_encoder(kind: DataType, is_binary: bool) -> Encoder | None:
    own: Any = kind.descriptor
    ready = own.stored if stays_stored(kind) else None
    if not is_binary:
        return lambda value: own.format(value if type(value) is ready else to_stored(value, kind)).encode()
    if (form := binary_form(kind)) is None:
        return None
    return lambda value: form.send(value if type(value) is ready else to_stored(value, kind))


def _string(value: Any) -> str:
    """Cast a value to ``text``."""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, float):
        return floats.float8_text(value)
    if isinstance(value, Decimal):
        return f"{value:f}"
    if isinstance(value, dt.datetime):
        return datetimes.timestamp_text(value) + ("+00" if value.tzinfo else "")
    return "\\x" + value.hex() if isinstance(value, bytes) else str(value)


def _parsed(value: Any, oid: int) -> Any:
    return parser(oid)(value) if type(value) is str else value


def _integer_encoder(oid: int, is_binary: bool) -> Encoder:
    low, high = oids.INTEGER_RANGES[oid]
    form = struct.Struct(oids.STRUCT_FORMATS[oid]).pack if is_binary else b"%d".__mod__

    def encode(value: Any) -> bytes:
        if type(value) is not int:
            value = _parsed(value, oid)
            if type(value) is str:
                if is_binary:
                    raise PgError("0A000", f"cast a result of type {oids.type_name(oid)} to text or oid")
                return value.encode()
            if not math.isfinite(value):
                raise out_of_range(oid)
            value = int(with_scale(value, 0)) if isinstance(value, Decimal) else round(value)
        if low <= value <= high:
            return form(value)
        raise out_of_range(oid)

    return encode


def _float_encoder(oid: int, is_binary: bool) -> Encoder:
    pack = struct.Struct(oids.STRUCT_FORMATS[oid]).pack
    text = floats.float4_text if oid == oids.FLOAT4 else floats.float8_text

    def encode(value: Any) -> bytes:
        if type(value) is not float:
            value = float(_parsed(value, oid))
        if oid == oids.FLOAT4:
            try:
                value = floats.to_float4(value)
            except OverflowError:
                raise PgError("22003", "value out of range: overflow") from None
        return pack(value) if is_binary else text(value).encode()

    return encode


def _numeric_text(value: Any, typmod: int) -> str:
    if type(value) is not Decimal:
        value = parse_numeric(_string(value))
    if typmod >= oids.HEADER and value.is_finite():
        value = with_scale(value, oids.numeric_digits(typmod)[1])
    return f"{value:f}"


def _array_encoder(oid: int, encode_element: Encoder, is_binary: bool) -> Encoder:
    element, is_vector = arrays.element_of(oid), oid in VECTORS

    def encode(value: Any) -> bytes:
        if type(value) is str:  # The input function of an element would drop the padding of a char(n).
            value = value.split() if is_vector else split_array(value)
        elements = mapped(encode_element, value)
        if is_binary:
            return arrays.pack_array(elements, element, 0 if is_vector else lower_bound(elements))
        if is_vector:
            return b" ".join(filter(None, elements))
        return join_array(mapped(bytes.decode, elements)).encode()

    return encode


def _uuid(value: Any) -> str:
    return uuids.normalized(value.hex() if isinstance(value, bytes) else str(value))


def _jsonb(value: Any) -> bytes:
    """Normalize a document, which other interfaces store as it was written. One that is too deep stays so."""
    if type(value) is str and len(value) >= JSONB_TESTED_LENGTH_MIN and are_normalized([value])[0]:
        return value.encode()
    try:
        return json.normalized(_string(value)).encode()
    except PgError as error:
        if error.sqlstate != "54001":
            raise
        return _string(value).encode()


_SAME_IN_BINARY = (
    0,
    oids.UNKNOWN,
    oids.TEXT,
    oids.VARCHAR,
    oids.NAME,
    oids.JSON,
    oids.PG_NODE_TREE,
    oids.VOID,
)

_FORMS: dict[int, tuple[Encoder, Encoder]] = {
    oids.BOOL: (
        lambda value: b"t" if _parsed(value, oids.BOOL) else b"f",
        lambda value: b"\1" if _parsed(value, oids.BOOL) else b"\0",
    ),
    oids.BYTEA: (
        lambda value: b"\\x" + _parsed(value, oids.BYTEA).hex().encode(),
        lambda value: bytes(_parsed(value, oids.BYTEA)),
    ),
    oids.CHAR: (lambda value: _string(value).encode(), lambda value: _string(value).encode()[:1] or b"\0"),
    oids.DATE: (
        lambda value: datetimes.date_text(_parsed(value, oids.DATE)).encode(),
        lambda value: datetimes.pack_date(_parsed(value, oids.DATE)),
    ),
    oids.TIMESTAMP: (
        lambda value: datetimes.timestamp_text(_parsed(value, oids.TIMESTAMP)).encode(),
        lambda value: datetimes.pack_timestamp(_parsed(value, oids.TIMESTAMP)),
    ),
    oids.TIMESTAMPTZ: (
        lambda value: datetimes.timestamp_text(_parsed(value, oids.TIMESTAMPTZ)).encode() + b"+00",
        lambda value: datetimes.pack_timestamp(_parsed(value, oids.TIMESTAMPTZ)),
    ),
    oids.UUID: (
        lambda value: _uuid(value).encode(),
        lambda value: bytes.fromhex(_uuid(value).replace("-", "")),
    ),
    oids.JSONB: (_jsonb, lambda value: b"\1" + _jsonb(value)),
}
"""The text encoder and the binary encoder of each type."""
