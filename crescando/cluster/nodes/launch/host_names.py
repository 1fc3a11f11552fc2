"""Validate and classify host names and IP addresses. Only `resolves_to_loopback` consults the resolver."""

import re
import socket
from collections.abc import Collection
from ipaddress import IPv4Address, IPv6Address, ip_address

from crescando.errors import SpecError

NAME_MAX = 253

_NAME = re.compile(r"(\w[\w-]{0,62}\.)*(?!\d+\.?$)\w[\w-]{0,62}\.?", re.ASCII)


def literal_address(host: str) -> IPv4Address | IPv6Address | None:
    """Return the IP address that a string spells, or None for a name."""
    try:
        address = ip_address(host)
    except ValueError:
        return None
    return getattr(address, "ipv4_mapped", None) or address


def checked_host(host: str) -> str:
    """Return the normal form of a host, which is safe as a folder name; raise `SpecError` if it is none."""
    address = literal_address(host.removeprefix("[").removesuffix("]"))
    if address is None and len(host) <= NAME_MAX and _NAME.fullmatch(host):
        return host.lower()
    is_plain = re.fullmatch(r"[\w.:%-]+", str(address))
    if address is None or address.is_unspecified or address.is_multicast or not is_plain:
        raise SpecError(f"{host!r:.100} is no host name or address, such as db1, 10.0.0.1 or fd00::1")
    return str(address)


def is_loopback(host: str) -> bool:
    """Return whether a host denotes the local machine wherever it is used."""
    if (address := literal_address(host)) is not None:
        return address.is_loopback
    return not {"localhost", "ip6-localhost", "ip6-loopback"}.isdisjoint(host.lower().split("."))


def resolves_to_loopback(host: str) -> bool:
    """Return whether a name has only loopback addresses here, as a host's own name has on Debian."""
    try:
        return all(is_loopback(str(address[0])) for *_, address in socket.getaddrinfo(host, None))
    except OSError, UnicodeError:
        return False


def check_reachable(hosts: Collection[str]) -> None:
    """Raise `SpecError` if loopback addresses are mixed with others."""
    local, others = [x for x in hosts if is_loopback(x)], [x for x in hosts if not is_loopback(x)]
    if local and others:
        raise SpecError(
            f"{others[0]} cannot reach the loopback address {local[0]}; every node needs an address that all "
            "hosts and clients can reach"
        )
