"""Parsing of ``host:port`` addresses."""

from typing import Any

from crescando.errors import SpecError

PORT_MAX = 65_535


def parse_address(text: Any, what: str = "an address", *, may_be_free: bool = False) -> tuple[str, int]:
    """Split ``host:port`` into host and port. An IPv6 host is enclosed in brackets.

    Parameters
    ----------
    text : str
        The address.
    what : str
        How the error message refers to the address.
    may_be_free : bool
        Whether to accept port 0, which selects any free port.

    Raises
    ------
    SpecError
        If the address is invalid.
    """
    host, _, port = text.rpartition(":") if isinstance(text, str) else ("", "", "")
    host = host.removeprefix("[").removesuffix("]")
    lowest = 0 if may_be_free else 1
    if not host or not port.isascii() or not port.isdigit() or not lowest <= int(port) <= PORT_MAX:
        raise SpecError(f"{what} must be host:port with a port of {lowest} to {PORT_MAX}, not {text!r}")
    return host, int(port)
