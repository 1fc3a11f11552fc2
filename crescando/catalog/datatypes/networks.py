"""IPv4 and IPv6 addresses with a prefix length: ``inet``, and ``cidr``, whose host bits are zero.

Both are stored as the number of bits, the network, the prefix length and the address, which is their order.
The module `ipaddress` does not parse or print them, because its results depend on the version of Python.
"""

import re
from collections.abc import Callable
from typing import Any, NamedTuple

from crescando.catalog.datatypes.registry import (
    DataError,
    Descriptor,
    PostgresType,
    StoreLimitError,
    register,
)

_LENGTH_MAX = 100


class Address(NamedTuple):
    """An address of `width` bits, 32 or 128, of which the first `prefix` identify the network."""

    width: int
    prefix: int
    number: int

    @property
    def host_mask(self) -> int:
        """The bits after the prefix."""
        return (1 << self.width - self.prefix) - 1

    @property
    def network(self) -> Address:
        """The address without its host bits."""
        return self._replace(number=self.number & ~self.host_mask)

    @property
    def host(self) -> str:
        """The address without its prefix length."""
        if self.width == 32:
            return ".".join(map(str, self.number.to_bytes(4)))
        if self.number >> 32 == 0xFFFF or 1 << 16 <= self.number < 1 << 32:
            return "::" + "ffff:" * (self.number >> 47) + Address(32, 32, self.number & 0xFFFFFFFF).host
        groups = [f"{self.number >> shift & 0xFFFF:x}" for shift in range(112, -1, -16)]
        start, stop = _longest_zeros(groups)
        return (
            ":".join(groups) if stop - start < 2 else f"{':'.join(groups[:start])}::{':'.join(groups[stop:])}"
        )

    @property
    def with_prefix(self) -> str:
        """The output of ``cidr``."""
        return f"{self.host}/{self.prefix}"

    def __str__(self) -> str:
        return self.host if self.prefix == self.width else self.with_prefix


def _longest_zeros(groups: list[str]) -> tuple[int, int]:
    """Return the bounds of the first of the longest runs of zero groups."""
    runs = re.finditer("0+", "".join(each[0] for each in groups))
    return max((each.span() for each in runs), key=lambda span: span[1] - span[0], default=(0, 0))


def pack(address: Address) -> bytes:
    """Return the stored form."""
    size = address.width // 8
    network, number = address.network.number.to_bytes(size), address.number.to_bytes(size)
    return b"%c%b%c%b" % (address.width, network, address.prefix, number)


def unpack(stored: bytes) -> Address:
    """Invert `pack`."""
    size = stored[0] // 8
    return Address(stored[0], stored[size + 1], int.from_bytes(stored[-size:]))


def parse(string: str, name: str) -> Address:
    """Read a value of the type `name`."""
    found = None
    if len(string) <= _LENGTH_MAX:
        found = _version_6(string) if ":" in string else _version_4(string, is_cidr=name == "cidr")
    if found is None or found.prefix > found.width:
        error = StoreLimitError if _is_unusual_spelling(string, name) else DataError
        raise error("22P02", f'invalid input syntax for type {name}: "{string[:_LENGTH_MAX]}"')
    if name == "cidr" and found != found.network:
        hint = f"It has bits set after the prefix; use {found.network.with_prefix}, or the type inet."
        raise DataError("22P02", f'invalid cidr value: "{string}"', hint=hint)
    return found


def _is_unusual_spelling(string: str, name: str) -> bool:
    """Return whether PostgreSQL reads a string that `parse` does not."""
    if ":" in string:
        # Octets can be missing in an IPv4 suffix, as in ``::1.2``.
        found = re.fullmatch(r"(?a)(.*:)(\d*(?:\.\d*){1,3})(/\d{1,3}|)", string[: _LENGTH_MAX + 1])
        if not found:
            return False
        octets = [each or "0" for each in f"{found[2]}...".split(".")[:4]]
        address = _version_6(found[1] + ".".join(octets) + found[3])
    elif re.fullmatch(r"(?ai)0x[\da-f]{1,8}(?:/\d+)?", string):
        return name == "cidr"
    else:
        unpadded = re.sub(r"(?a)\b0+(?=\d)", "", string)
        address = _version_4(unpadded, is_cidr=name == "cidr") if len(unpadded) <= _LENGTH_MAX else None
    return address is not None and address.prefix <= address.width


def _version_4(string: str, *, is_cidr: bool) -> Address | None:
    found = re.fullmatch(r"(\d+(?:\.\d+){0,3})(\.?)(?:/(\d+))?", string, re.ASCII)
    if not found or (is_cidr and found[2]) or max(octets := list(map(int, found[1].split(".")))) > 255:
        return None
    prefix = int(found[3]) if found[3] else _classful_prefix(octets) if is_cidr else 32
    if not is_cidr and prefix // 8 > len(octets):
        return None
    return Address(32, prefix, int.from_bytes(bytes(octets).ljust(4, b"\0")))


def _classful_prefix(octets: list[int]) -> int:
    """Return the prefix length of the address class, or that of the octets if it is greater."""
    by_class = next(
        n for first, n in ((240, 32), (224, 8), (192, 24), (128, 16), (0, 8)) if octets[0] >= first
    )
    return 4 if octets == [224] else max(by_class, 8 * len(octets))


def _version_6(string: str) -> Address | None:
    found = re.fullmatch(r"([0-9a-fA-F:]+(?:\.[0-9.]+)?)(?:/(0|[1-9][0-9]*))?", string)
    if not found:
        return None
    body = found[1]
    if "." in body:
        body, _, dotted = body.rpartition(":")
        last = _version_4(dotted, is_cidr=False)
        if last is None or last.host != dotted:
            return None
        body += f":{last.number >> 16:x}:{last.number & 0xFFFF:x}"
    head, gap, tail = body.partition("::")
    before, after = (each.split(":") if each else [] for each in (head, tail))
    n_zeros = 8 - len(before) - len(after)
    if (n_zeros < 1 if gap else n_zeros) or not all(0 < len(each) <= 4 for each in before + after):
        return None
    digits = "".join(each.zfill(4) for each in before + [""] * n_zeros + after)
    return Address(128, int(found[2] or 128), int(digits, 16))


# fmt: off
def _descriptor(name: str, oid: int, array_oid: int, output: Callable[[Address], str]) -> Descriptor:
    def stored(value: Any) -> bytes:
        return pack(parse(str(value), name))

    def string(value: bytes) -> str:
        return output(unpack(value))

    return Descriptor(
        name, bytes, "int32", "192.0.2.0/24", [PostgresType(name, oid, array_oid, -1, "network", name)],
        arrow=lambda pa: pa.string(), duckdb="BLOB", spark="StringType", spellings=name,
        to_python=string, from_python=stored, parse=stored, format=string, pack=pack, unpack=unpack,
    )
# fmt: on


register(_descriptor("cidr", 650, 651, lambda x: x.with_prefix), _descriptor("inet", 869, 1041, str))
