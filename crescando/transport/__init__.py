"""Quasi-reliable FIFO channels between named processes.

Entry point: `base.Transport`; for plug-ins, `context.NetworkContext`.

Reading order: base, inprocess, context, network, streams, then sockets with connection, framing, pieces,
handshake and tls; simulated and bandwidth inject faults.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from crescando.transport.base import Channel, Endpoint, NetworkTransport, Transport
from crescando.transport.context import NetworkContext
from crescando.transport.handshake import Address, SocketLimits
from crescando.transport.identity import MEMBER
from crescando.transport.network import tls as tls_transport  # `tls` is a submodule.

if TYPE_CHECKING:
    from crescando.transport.addresses import parse_address
    from crescando.transport.credentials import Credentials, FileCredentials
    from crescando.transport.streams import StreamTransport

__all__ = [
    "MEMBER",
    "Address",
    "Channel",
    "Credentials",
    "Endpoint",
    "FileCredentials",
    "NetworkContext",
    "NetworkTransport",
    "SocketLimits",
    "StreamTransport",
    "Transport",
    "parse_address",
    "tls_transport",
]

_ON_DEMAND = {
    "Credentials": "credentials",
    "FileCredentials": "credentials",
    "StreamTransport": "streams",
    "parse_address": "addresses",
}
"""The modules of the names that an embedded store does not need."""


def __getattr__(name: str) -> Any:
    if name in _ON_DEMAND:
        return getattr(import_module(f"{__name__}.{_ON_DEMAND[name]}"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
