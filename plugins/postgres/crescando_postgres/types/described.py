"""The binary forms of the types that are encoded from their stored values."""

import struct
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from crescando import DataType
from crescando.catalog.datatypes.networks import Address

_NUMBERS = {"int16": ">h", "int32": ">i", "int64": ">q", "float64": ">d"}
_INTERVAL = struct.Struct(">qii")
_FAMILIES = {32: 2, 128: 3}
"""PostgreSQL's number for the addresses with so many bits."""


class BinaryForm(NamedTuple):
    """Converts a stored value to bytes and back. `receive` raises ValueError or `struct.error`."""

    send: Callable[[Any], bytes]
    receive: Callable[[bytes], Any]


def binary_form(kind: DataType) -> BinaryForm | None:
    """Return the binary form of a type, if it has one. By default, a stored number is sent as it is."""
    own = kind.descriptor
    if own.name in _SPECIAL:
        return BinaryForm(*(partial(each, own) for each in _SPECIAL[own.name]))
    if kind.is_textual or own.dtype not in _NUMBERS:
        return None
    number = struct.Struct(_NUMBERS[own.dtype])
    return BinaryForm(number.pack, lambda data: number.unpack(data)[0])


def _send_interval(own: Any, stored: bytes) -> bytes:
    months, days, micros = own.unpack(stored)
    return _INTERVAL.pack(micros, days, months)


def _receive_interval(own: Any, data: bytes) -> Any:
    return own.pack(_INTERVAL.unpack(data)[::-1])


def _send_address(own: Any, stored: bytes) -> bytes:
    width, prefix, number = own.unpack(stored)
    return bytes([_FAMILIES[width], prefix, own.name == "cidr", width // 8, *number.to_bytes(width // 8)])


def _receive_address(own: Any, data: bytes) -> Any:
    family, prefix, _, size = data[:4]
    address = Address(8 * size, prefix, int.from_bytes(data[4:]))
    is_valid = _FAMILIES.get(address.width) == family and size == len(data) - 4 and prefix <= address.width
    if not is_valid or (own.name == "cidr" and address != address.network):
        raise ValueError
    return own.pack(address)


_SPECIAL: dict[str, tuple[Callable[[Any, bytes], Any], ...]] = {
    "interval": (_send_interval, _receive_interval),
    **dict.fromkeys(("inet", "cidr"), (_send_address, _receive_address)),
}
