"""Quasi-reliable FIFO channels between named processes.

Entry point: `base.Transport`; for plug-ins, `network.NetworkContext`.
Reading order: base, inprocess, network, then sockets with framing, handshake and tls; simulated injects
faults.
"""

from crescando.transport.base import Channel, Endpoint, NetworkTransport, Transport
from crescando.transport.credentials import Credentials
from crescando.transport.handshake import Address, SocketLimits
from crescando.transport.network import NetworkContext, StreamTransport
from crescando.transport.network import tls as tls_transport  # `tls` is a submodule.

__all__ = [
    "Address",
    "Channel",
    "Credentials",
    "Endpoint",
    "NetworkContext",
    "NetworkTransport",
    "SocketLimits",
    "StreamTransport",
    "Transport",
    "tls_transport",
]
