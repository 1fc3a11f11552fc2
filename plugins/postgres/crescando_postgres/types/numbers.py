"""The binary form of ``numeric``."""

import decimal
import struct
from decimal import Decimal

from crescando.sql.postgres import oids
from crescando.sql.postgres.inputs.invalid import bad_binary
from crescando.sql.postgres.inputs.numbers import (
    EXACT,
    SCALE_MAX,
)

_NUMERIC_HEADER = struct.Struct(">HhHH")
_NEGATIVE = 0x4000
_SPECIAL_NUMERICS = {0xC000: "NaN", 0xD000: "Infinity", 0xF000: "-Infinity"}
_SPECIAL_SIGNS = {name: sign for sign, name in _SPECIAL_NUMERICS.items()}


def unpack_numeric(data: bytes) -> Decimal:
    """Decode the binary form of a ``numeric``: digits in base 10,000."""
    if len(data) < _NUMERIC_HEADER.size:
        raise bad_binary(oids.NUMERIC)
    count, weight, sign, scale = _NUMERIC_HEADER.unpack_from(data)
    if len(data) != _NUMERIC_HEADER.size + 2 * count or scale > SCALE_MAX:
        raise bad_binary(oids.NUMERIC)
    if sign in _SPECIAL_NUMERICS:
        return Decimal(_SPECIAL_NUMERICS[sign])
    groups = struct.unpack_from(f">{count}H", data, _NUMERIC_HEADER.size)
    if sign not in (0, _NEGATIVE) or max(groups, default=0) > 9_999:
        raise bad_binary(oids.NUMERIC)
    value = Decimal(f"{'-' if sign else ''}0{'%04d' * count % groups}e{4 * (weight + 1 - count)}")
    value = value.quantize(Decimal((0, (1,), -scale)), decimal.ROUND_DOWN, EXACT)
    return value or value.copy_abs()


def pack_numeric(string: str) -> bytes:
    """Return the binary form of a ``numeric``, given its text form."""
    if string in _SPECIAL_SIGNS:
        # PostgreSQL sends a bit of its internal header as the scale of an infinity.
        return _NUMERIC_HEADER.pack(0, 0, _SPECIAL_SIGNS[string], 0 if string == "NaN" else 32)
    whole, _, fraction = string.lstrip("-").partition(".")
    digits = "0" * (-len(whole) % 4) + whole + fraction + "0" * (-len(fraction) % 4)
    significant = digits.lstrip("0")
    if not significant:
        return _NUMERIC_HEADER.pack(0, 0, 0, len(fraction))
    first = (len(digits) - len(significant)) // 4
    groups = [int(digits[at : at + 4]) for at in range(4 * first, len(digits.rstrip("0")), 4)]
    weight, sign = (len(whole) + 3) // 4 - 1 - first, _NEGATIVE if string[0] == "-" else 0
    return struct.pack(f">HhHH{len(groups)}H", len(groups), weight, sign, len(fraction), *groups)
