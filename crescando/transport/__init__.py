"""Quasi-reliable FIFO channels between named processes.

Entry point: `base.Transport`; for plug-ins, `network.NetworkContext`.

Reading order: base, inprocess, network, then sockets with connection, framing, pieces, handshake and tls;
simulated and bandwidth inject faults.
"""

from crescando.transport.addresses import parse_address
from crescando.transport.base import Channel, Endpoint, NetworkTransport, Transport
from crescando.transport.credentials import Credentials, FileCredentials
from crescando.transport.handshake import Address, SocketLimits
from crescando.transport.identity import MEMBER
from crescando.transport.network import NetworkContext, StreamTransport
from crescando.transport.network import tls as tls_transport  # `tls` is a submodule.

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
