"""Operators and functions of ``inet`` and ``cidr``.

The same code computes single values and columns (`network_vectors`), so it branches only on the width.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import numpy as np

from crescando.catalog.datatypes import STORED_AS
from crescando.catalog.datatypes.networks import Address
from crescando.compute.functions.network_vectors import bit_length, least, on_columns, printed, unless
from crescando.compute.functions.registry import Overload, define, widened
from crescando.compute.functions.stored import checked
from crescando.compute.statement.functions import Cause


def _define[F: Callable[..., Any]](
    operator: str, line: str, *, can_fail: bool, of_columns: Callable[..., Any] | None = None
) -> Callable[[F], F]:
    def add(body: F) -> F:
        kind = widened(STORED_AS[Overload.parse(line)[0].result])
        vector = partial(on_columns, of_columns or body, kind)
        return define("networks", operator, line, can_fail=can_fail, vector=vector)(body)

    return add


_fallible, _total = partial(_define, can_fail=True), partial(_define, can_fail=False)


def _common_prefix(a: Address, b: Address) -> Any:
    return least(least(a.prefix, b.prefix), a.width - bit_length(a.number ^ b.number))


@_total("network_overlap", "&&: inet inet -> bool")
def _overlaps(a: Address, b: Address) -> bool:
    """Whether either network contains or equals the other."""
    return a.width == b.width and _common_prefix(a, b) == least(a.prefix, b.prefix)


@_total("network_sub", "<<: inet inet -> bool")
def _is_inside(a: Address, b: Address) -> bool:
    """Whether `a` is strictly inside the network `b`."""
    return (a.prefix > b.prefix) & _overlaps(a, b)


@_total("network_subeq", "<<=: inet inet -> bool")
def _is_within(a: Address, b: Address) -> bool:
    """Whether `a` is inside the network `b`, or equals it."""
    return (a.prefix >= b.prefix) & _overlaps(a, b)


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
    prefix = -least(-a.prefix, -b.prefix)
    return Address(a.width, prefix, number) if a.width == b.width else Cause.INVALID_ARGUMENT


@_fallible("inetand", "&: inet inet -> inet")
def _and(a: Address, b: Address) -> Address | Cause:
    """Bitwise AND."""
    return _combined(a, b, a.number & b.number)


@_fallible("inetor", "|: inet inet -> inet")
def _or(a: Address, b: Address) -> Address | Cause:
    """Bitwise OR."""
    return _combined(a, b, a.number | b.number)


@_fallible("inetpl", "+: inet int8 -> inet")
def _plus(a: Address, n: int) -> Any:
    """Adds an offset."""
    return unless(a.number + n >> a.width != 0, Cause.OVERFLOW, a._replace(number=a.number + n))


_fallible("int8pl_inet", "+: int8 inet -> inet")(lambda n, a: _plus(a, n))


@_fallible("inetmi_int8", "-: inet int8 -> inet")
def _minus(a: Address, n: int) -> Any:
    """Subtracts an offset."""
    return _plus(a, -n)


@_fallible("inetmi", "-: inet inet -> int8")
def _distance(a: Address, b: Address) -> int | Cause:
    """The difference of two addresses."""
    if a.width != b.width:
        return Cause.INVALID_ARGUMENT
    difference = a.number - b.number
    # PostgreSQL subtracts modulo 2**128.
    return difference if a.width == 32 else checked((difference + (1 << 127)) % (1 << 128) - (1 << 127))


_total("cidr_to_inet", "cast: cidr -> inet")(lambda a: a)


@_total("network", "network cast: inet -> cidr")
def _network(a: Address) -> Address:
    """Clears the bits after the prefix."""
    return a.network


@_total("network_show", "text cast: inet -> text", of_columns=lambda a: printed(a, np.True_))
def _string(a: Address) -> str:
    """The address with its prefix length, even if that covers all bits."""
    return a.with_prefix


@_total("host", "host: inet -> text", of_columns=lambda a: printed(a, np.False_))
def _host(a: Address) -> str:
    """The address without its prefix length."""
    return a.host


_total("inet_abbrev", "abbrev: inet -> text", of_columns=lambda a: printed(a, a.prefix != a.width))(str)


@define("networks", "cidr_abbrev", "abbrev: cidr -> text", can_fail=False)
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
def _with_prefix(a: Address, n: int, *, is_network: bool = False) -> Any:
    """Sets the prefix length; -1 is the maximum."""
    fits = (n >= -1) & (n <= a.width)
    found = a._replace(prefix=(n + (n < 0) * (a.width + 1)) * fits)
    return unless(fits == 0, Cause.INVALID_ARGUMENT, found.network if is_network else found)


@_fallible("cidr_set_masklen", "set_masklen: cidr int4 -> cidr")
def _resized(a: Address, n: int) -> Any:
    """Sets the prefix length, and clears the bits after it."""
    return _with_prefix(a, n, is_network=True)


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
