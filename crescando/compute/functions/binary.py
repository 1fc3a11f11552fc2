"""Functions of bytes, and their conversions from and to strings."""

import base64
import binascii
import hashlib
import re
import zlib
from collections.abc import Callable
from functools import cache, partial

import numpy as np

from crescando.catalog.datatypes import bytea
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions import string_parts
from crescando.compute.expressions.joining import constant, joined, part_of, strings_of, value_of
from crescando.compute.expressions.slices import distinct_slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions import byte_vectors as vectors
from crescando.compute.functions.formatting import check_length
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import Computed, constant_of, is_small, with_constants
from crescando.compute.statement.functions import STRING_LENGTH_MAX
from crescando.schema import DataType

_define = partial(define, "binary")

_ESCAPED = {0x5C: "\\\\"} | {byte: f"\\{byte:03o}" for byte in (0, *range(0x80, 0x100))}
_SPACES = b" \t\n\r"
_CODECS = {
    "utf8": "utf-8",
    "unicode": "utf-8",
    "sqlascii": "utf-8",
    "latin1": "latin-1",
    "iso88591": "latin-1",
}


def _utf8(value: str | bytes) -> bytes:
    return value.encode(errors="surrogatepass") if isinstance(value, str) else value


@_define(
    "octet_length",
    "octet_length: text -> int4",
    "octet_length: bytea -> int4",
    can_fail=False,
    vector=lambda value: (value.get_dictionary().slices(value.data)[2], None),
)
def _octets(value: str | bytes) -> int:
    """The number of bytes."""
    return len(_utf8(value))


@_define(
    "bit_length",
    "bit_length: text -> int4",
    "bit_length: bytea -> int4",
    can_fail=False,
    vector=lambda value: (8 * value.get_dictionary().slices(value.data)[2], None),
)
def _bits(value: str | bytes) -> int:
    """The number of bits."""
    return 8 * _octets(value)


# Encodings


def _from_base64(data: bytes) -> bytes:
    data = data.translate(None, _SPACES)
    if len(data) % 4 or not re.fullmatch(rb"[A-Za-z0-9+/]*+={0,2}", data):
        raise DataError("22023", "invalid base64 data")
    return base64.b64decode(data)


def _to_base64(data: bytes) -> str:
    lines = base64.encodebytes(data).decode()
    return lines[:-1] if len(data) % 57 else lines  # Only full lines are terminated.


_Format = tuple[Callable[[bytes], str], Callable[[bytes], bytes]]
_FORMATS: dict[str, _Format] = {
    "hex": (bytes.hex, bytea.from_hex),
    "base64": (_to_base64, _from_base64),
    "escape": (lambda data: data.decode("latin-1").translate(_ESCAPED), bytea.from_escapes),
}


def _format(name: str) -> _Format:
    if not name.isascii() or name.lower() not in _FORMATS:
        raise DataError("22023", "unrecognized encoding; use hex, base64 or escape")
    return _FORMATS[name.lower()]


def _hexadecimal(data: Value, prefix: bytes = b"") -> Value | None:
    if is_small(data) or 2 * data.get_dictionary().longest > STRING_LENGTH_MAX:
        return None
    strings, index = strings_of(data)
    digits = np.frombuffer(bytearray(binascii.hexlify(strings.heap.data)), np.uint8)
    found = StringArray(digits, 2 * strings.offsets.astype(np.int64))
    found = joined([constant(prefix), part_of(found)], len(found)) if prefix else found
    return value_of(found, DataType.STRING).take(index)


def _encode_columns(data: Value, name: Value) -> Computed | None:
    """Encode in the format `hex`, in which applications look up their hashes."""
    return _hexadecimal(data) if constant_of(name) == "hex" else None


_unescaped_bytes = with_constants(partial(vectors.without_escapes, DataType.BYTES))


def _decode_columns(string: Value, name: Value) -> Computed | None:
    return _unescaped_bytes(string) if constant_of(name) == "escape" else None


@_define("encode", "encode: bytea text -> text", size=lambda data, _: 4 * data, vector=_encode_columns)
def _encode(data: bytes, name: str) -> str:
    """Bytes in the format `hex`, `base64` or `escape`."""
    check_length(len(data))
    check_length(len(string := _format(name)[0](data)))
    return string


@_define("decode", "decode: text text -> bytea", vector=_decode_columns)
def _decode(string: str, name: str) -> bytes:
    """The inverse of `encode`."""
    return _format(name)[1](_utf8(string))


@_define(
    "bytes_to_string",
    "cast: bytea -> text",
    size=lambda data: 2 * data + 2,
    vector=lambda data: _hexadecimal(data, b"\\x"),
)
def _output(data: bytes) -> str:
    r"""`\x` and two hexadecimal digits per byte."""
    return "\\x" + _encode(data, "hex")


@_define("bytes_to_escaped_string", "_: bytea -> text", size=lambda data: 4 * data)
def _escaped_output(data: bytes) -> str:
    """Printable ASCII characters, and an octal escape for any other byte."""
    check_length(len(data))
    check_length(len(string := bytea.escaped(data)))
    return string


@_define("string_to_bytes", "cast: text -> bytea", vector=_unescaped_bytes)
def parse_bytea(string: str) -> bytes:
    """Reads the hex format or the escape format."""
    return bytea.parse(string)


def _codec(name: str) -> str:
    if codec := _CODECS.get(re.sub("[^A-Za-z0-9]", "", name).lower()):
        return codec
    raise DataError("22023", "invalid encoding name; use UTF8 or LATIN1")


@_define("convert_to", "convert_to: text text -> bytea", vector=with_constants(vectors.to_bytes))
def _convert_to(string: str, encoding: str) -> bytes:
    """A string in the encoding `UTF8` or `LATIN1`."""
    try:
        return string.encode(_codec(encoding))
    except UnicodeError:
        raise DataError("22P05", "a character has no equivalent in this encoding") from None


@_define(
    "convert_from",
    "convert_from: bytea text -> text",
    size=lambda data, _: 2 * data,
    vector=with_constants(vectors.from_bytes),
)
def _convert_from(data: bytes, encoding: str) -> str:
    """The inverse of `convert_to`."""
    codec = _codec(encoding)
    string = data.decode(codec, "ignore")
    if "\0" in string or len(string.encode(codec)) < len(data):
        raise DataError("22021", "invalid byte sequence for this encoding")
    check_length(len(string))
    return string


# Hashes


@_define("bytes_md5", "md5: bytea -> text", can_fail=False, duckdb="md5({})", vector=vectors.md5_hashes)
def _md5(data: bytes) -> str:
    """The MD5 hash, in hexadecimal."""
    return hashlib.md5(data, usedforsecurity=False).hexdigest()


def _define_hash(name: str) -> None:
    new = getattr(hashlib, name)

    @_define(name, f"{name}: bytea -> bytea", can_fail=False)
    def digest(data: bytes) -> bytes:
        """The SHA-2 hash with this many bits."""
        return bytes(new(data).digest())


for _name in ("sha224", "sha256", "sha384", "sha512"):
    _define_hash(_name)


@_define("crc32", "crc32: bytea -> int8", can_fail=False)
def _crc32(data: bytes) -> int:
    """The CRC-32 checksum."""
    return zlib.crc32(data)


@cache
def _castagnoli_remainder(value: int) -> int:
    for _ in range(8):
        value = value >> 1 ^ (0x82F63B78 if value & 1 else 0)
    return value


def _all_crc32c(value: Value) -> Value | None:
    slices, index = distinct_slices(value)
    if (longest := int(slices.lengths.max())) > len(slices.lengths):  # Each byte costs a pass.
        return None
    table = np.array(list(map(_castagnoli_remainder, range(256))), np.uint32)
    checksums, rows = np.full(len(slices.starts), 0xFFFFFFFF, np.uint32), np.arange(len(slices.starts))
    for at in range(longest):
        rows = rows[slices.lengths[rows] > at]
        old = checksums[rows]
        checksums[rows] = old >> 8 ^ table[old.astype(np.uint8) ^ slices.heap[slices.starts[rows] + at]]
    return Value(DataType.INT64, (~checksums).astype(np.int64)[index])


@_define("crc32c", "crc32c: bytea -> int8", can_fail=False, vector=with_constants(_all_crc32c))
def _crc32c(data: bytes) -> int:
    """The CRC-32C checksum."""
    checksum = 0xFFFFFFFF
    for byte in data:
        checksum = checksum >> 8 ^ _castagnoli_remainder(checksum & 0xFF ^ byte)
    return checksum ^ 0xFFFFFFFF


# Parts


@_define(
    "bytes_reverse", "reverse: bytea -> bytea", can_fail=False, vector=with_constants(vectors.reversed_bytes)
)
def _reverse(data: bytes) -> bytes:
    """The bytes from the last to the first."""
    return data[::-1]


@_define("get_byte", "get_byte: bytea int4 -> int4", vector=with_constants(vectors.bytes_at))
def _get_byte(data: bytes, index: int) -> int:
    """The byte at an index from 0."""
    if not 0 <= index < len(data):
        raise DataError("2202E", "index out of range")
    return data[index]


@_define(
    "set_byte",
    "set_byte: bytea int4 int4 -> bytea",
    vector=with_constants(lambda data, index, byte: vectors.with_bits(data, index, 0xFF, byte)),
)
def _set_byte(data: bytes, index: int, value: int) -> bytes:
    """Replaces one byte."""
    _get_byte(data, index)
    return data[:index] + bytes([value & 0xFF]) + data[index + 1 :]


@_define("get_bit", "get_bit: bytea int8 -> int4", vector=with_constants(vectors.bits_at))
def _get_bit(data: bytes, index: int) -> int:
    """The bit at an index from 0; within a byte, the least significant comes first."""
    return _get_byte(data, index // 8) >> index % 8 & 1


def _set_bits(data: Value, index: int, value: int) -> Computed | None:
    return vectors.with_bits(data, index // 8, 1 << index % 8, -value) if value in (0, 1) else None


@_define("set_bit", "set_bit: bytea int8 int4 -> bytea", vector=with_constants(_set_bits))
def _set_bit(data: bytes, index: int, value: int) -> bytes:
    """Replaces one bit."""
    change = _get_bit(data, index) ^ value
    if value not in (0, 1):
        raise DataError("22023", "a bit must be 0 or 1")
    return _set_byte(data, index // 8, data[index // 8] ^ change << index % 8)


@_define(
    "bytes_bit_count", "bit_count: bytea -> int8", can_fail=False, vector=with_constants(vectors.bit_counts)
)
def _bit_count(data: bytes) -> int:
    """The number of bits that are set."""
    return int.from_bytes(data).bit_count()


@_define("bytes_position", "position: bytea bytea -> int4", can_fail=False)
def _position(data: bytes, part: bytes) -> int:
    """The position of the first occurrence, or 0."""
    return data.find(part) + 1


def _define_trimming(name: str, strip: Callable[[bytes, bytes], bytes]) -> None:
    vector = with_constants(partial(string_parts.trimmed, at_start=name != "rtrim", at_end=name != "ltrim"))

    @_define(f"bytes_{name}", f"{name}: bytea bytea -> bytea", can_fail=False, vector=vector)
    def trimmed(data: bytes, removed: bytes) -> bytes:
        """Removes bytes as the function of strings removes characters."""
        return strip(data, bytes(set(removed)))


_define_trimming("btrim", bytes.strip)
_define_trimming("ltrim", bytes.lstrip)
_define_trimming("rtrim", bytes.rstrip)
