"""The binary forms of the types that are encoded from their stored values."""

from __future__ import annotations

import socket
import struct
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from crescando import DataType

_NUMBERS = {"int16": ">h", "int32": ">i", "int64": ">q", "float64": ">d"}
_INTERVAL = struct.Struct(">qii")
_FAMILIES = {2: socket.AF_INET, 3: socket.AF_INET6}
"""By PostgreSQL's number, which is the same on every platform."""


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
    host, _, bits = own.format(stored).partition("/")
    family = 3 if ":" in host else 2
    address = socket.inet_pton(_FAMILIES[family], host)
    return bytes([family, int(bits or 8 * len(address)), own.name == "cidr", len(address)]) + address


def _receive_address(own: Any, data: bytes) -> Any:
    family, bits, _, size = data[:4]
    if family not in _FAMILIES or size != len(data) - 4:
        raise ValueError
    return own.parse(f"{socket.inet_ntop(_FAMILIES[family], data[4:])}/{bits}")


_SPECIAL: dict[str, tuple[Callable[[Any, bytes], Any], ...]] = {
    "interval": (_send_interval, _receive_interval),
    **dict.fromkeys(("inet", "cidr"), (_send_address, _receive_address)),
}
