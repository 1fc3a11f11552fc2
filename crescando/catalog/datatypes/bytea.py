"""The string forms of PostgreSQL's ``bytea``."""

import re

from crescando.catalog.datatypes.registry import DataError

_ESCAPES = {0x5C: "\\\\"} | {byte: f"\\{byte:03o}" for byte in (*range(0x20), *range(0x7F, 0x100))}


def escaped(data: bytes) -> str:
    """Write bytes in the escape format."""
    return data.decode("latin-1").translate(_ESCAPES)


def from_hex(data: bytes) -> bytes:
    """Read pairs of hexadecimal digits."""
    if not re.fullmatch(rb"(?:[0-9a-fA-F]{2}|[ \t\n\r])*+", data):
        raise DataError("22023", "invalid hexadecimal data: expected pairs of the digits 0-9 and a-f")
    return bytes.fromhex(data.decode())


def from_escapes(data: bytes) -> bytes:
    """Read bytes with octal escapes."""

    def unescaped(found: re.Match[bytes]) -> bytes:
        if found[1] is None:
            raise DataError("22P02", "invalid input syntax for type bytea")
        return found[1] if found[1] == b"\\" else bytes([int(found[1], 8)])

    return re.sub(rb"\\(\\|[0-3][0-7]{2})?", unescaped, data)


def parse(string: str) -> bytes:
    """Read the hex format or the escape format."""
    data = string.encode(errors="surrogatepass")
    return from_hex(data[2:]) if data.startswith(b"\\x") else from_escapes(data)
