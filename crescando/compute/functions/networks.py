"""Operators and functions of ``inet`` and ``cidr``."""

from functools import partial

from crescando.catalog.datatypes.networks import Address
from crescando.compute.functions.registry import define
from crescando.compute.functions.stored import checked
from crescando.compute.statement.functions import Cause

_fallible = partial(define, "networks")
_total = partial(define, "networks", can_fail=False)


def _common_prefix(a: Address, b: Address) -> int:
    return min(a.prefix, b.prefix, a.width - (a.number ^ b.number).bit_length())


@_total("network_overlap", "&&: inet inet -> bool")
def _overlaps(a: Address, b: Address) -> bool:
    """Whether either network contains or equals the other."""
    return a.width == b.width and _common_prefix(a, b) == min(a.prefix, b.prefix)


@_total("network_sub", "<<: inet inet -> bool")
def _is_inside(a: Address, b: Address) -> bool:
    """Whether `a` is strictly inside the network `b`."""
    return a.prefix > b.prefix and _overlaps(a, b)


@_total("network_subeq", "<<=: inet inet -> bool")
def _is_within(a: Address, b: Address) -> bool:
    """Whether `a` is inside the network `b`, or equals it."""
    return a.prefix >= b.prefix and _overlaps(a, b)


@_total("network_sup", ">>: inet inet -> bool")
def _contains(a: Address, b: Address) -> bool:
    """`b << a`."""
    return _is_inside(b, a)


@_total("network_supeq", ">>=: inet inet -> bool")
def _covers(a: Address, b: Address) -> bool:
    """`b <<= a`."""
    return _is_within(b, a)


@_total("inetnot", "~: inet -> inet")
def _inverted(a: Address) -> Address:
    """Bitwise NOT."""
    return a._replace(number=(1 << a.width) - 1 - a.number)


def _combined(a: Address, b: Address, number: int) -> Address | Cause:
    return Address(a.width, max(a.prefix, b.prefix), number) if a.width == b.width else Cause.INVALID_ARGUMENT


@_fallible("inetand", "&: inet inet -> inet")
def _and(a: Address, b: Address) -> Address | Cause:
    """Bitwise AND."""
    return _combined(a, b, a.number & b.number)


@_fallible("inetor", "|: inet inet -> inet")
def _or(a: Address, b: Address) -> Address | Cause:
    """Bitwise OR."""
    return _combined(a, b, a.number | b.number)


@_fallible("inetpl", "+: inet int8 -> inet")
def _plus(a: Address, n: int) -> Address | Cause:
    """Adds an offset."""
    return Cause.OVERFLOW if a.number + n >> a.width else a._replace(number=a.number + n)


_fallible("int8pl_inet", "+: int8 inet -> inet")(lambda n, a: _plus(a, n))


@_fallible("inetmi_int8", "-: inet int8 -> inet")
def _minus(a: Address, n: int) -> Address | Cause:
    """Subtracts an offset."""
    return _plus(a, -n)


@_fallible("inetmi", "-: inet inet -> int8")
def _distance(a: Address, b: Address) -> int | Cause:
    """The difference of two addresses."""
    # PostgreSQL subtracts modulo 2**128.
    difference = (a.number - b.number + (1 << 127)) % (1 << 128) - (1 << 127)
    return checked(difference) if a.width == b.width else Cause.INVALID_ARGUMENT


_total("cidr_to_inet", "cast: cidr -> inet")(lambda a: a)


@_total("network", "network cast: inet -> cidr")
def _network(a: Address) -> Address:
    """Clears the bits after the prefix."""
    return a.network


@_total("network_show", "text cast: inet -> text")
def _string(a: Address) -> str:
    """The address with its prefix length, even if that covers all bits."""
    return a.with_prefix


@_total("host", "host: inet -> text")
def _host(a: Address) -> str:
    """The address without its prefix length."""
    return a.host


_total("inet_abbrev", "abbrev: inet -> text")(str)


@_total("cidr_abbrev", "abbrev: cidr -> text")
def _abbreviated(a: Address) -> str:
    """Omits the parts of an IPv4 network that are after its prefix."""
    return (
        f"{'.'.join(a.host.split('.')[: max(-(-a.prefix // 8), 1)]) if a.width == 32 else a.host}/{a.prefix}"
    )


@_total("family", "family: inet -> int4")
def _family(a: Address) -> int:
    """4 or 6."""
    return 4 if a.width == 32 else 6


@_total("masklen", "masklen: inet -> int4")
def _prefix(a: Address) -> int:
    """The prefix length."""
    return a.prefix


@_fallible("inet_set_masklen", "set_masklen: inet int4 -> inet")
def _with_prefix(a: Address, n: int) -> Address | Cause:
    """Sets the prefix length; -1 is the maximum."""
    return a._replace(prefix=a.width if n < 0 else n) if -1 <= n <= a.width else Cause.INVALID_ARGUMENT


@_fallible("cidr_set_masklen", "set_masklen: cidr int4 -> cidr")
def _resized(a: Address, n: int) -> Address | Cause:
    """Sets the prefix length, and clears the bits after it."""
    return found if isinstance(found := _with_prefix(a, n), Cause) else found.network


@_total("broadcast", "broadcast: inet -> inet")
def _broadcast(a: Address) -> Address:
    """Sets the bits after the prefix."""
    return a._replace(number=a.number | a.host_mask)


@_total("hostmask", "hostmask: inet -> inet")
def _host_mask(a: Address) -> Address:
    """The mask of the bits after the prefix."""
    return Address(a.width, a.width, a.host_mask)


@_total("netmask", "netmask: inet -> inet")
def _network_mask(a: Address) -> Address:
    """The mask of the prefix."""
    return _inverted(_host_mask(a))


@_total("inet_same_family", "inet_same_family: inet inet -> bool")
def _is_same_family(a: Address, b: Address) -> bool:
    """Whether both are IPv4 or both IPv6."""
    return a.width == b.width


@_fallible("inet_merge", "inet_merge: inet inet -> cidr")
def _merged(a: Address, b: Address) -> Address | Cause:
    """The smallest network that contains both."""
    return a._replace(prefix=_common_prefix(a, b)).network if a.width == b.width else Cause.INVALID_ARGUMENT
