"""What a transport plug-in receives and returns, and the built-in ``tls`` transport.

A plug-in is a factory ``factory(context, **options) -> NetworkTransport``.
"""

import asyncio
from dataclasses import dataclass, field

from crescando.errors import PluginError
from crescando.registry import Plugin
from crescando.transport.base import Codec, NetworkTransport
from crescando.transport.credentials import Credentials
from crescando.transport.handshake import CLUSTER, Locate, SocketLimits
from crescando.transport.sockets import SocketTransport

__all__ = ["NetworkContext", "NetworkTransport", "StreamTransport", "tls"]


@dataclass(frozen=True, slots=True)
class NetworkContext:
    """The argument of a transport factory.

    Parameters
    ----------
    loop : asyncio.AbstractEventLoop
        The factory, every method and every callback run in this loop's thread.
    codec : tuple of callable
        ``encode(message)`` and ``decoder_for(sender, receiver, denial)``. ``denial`` is the reason why a
        client may not administer the cluster, or an empty string. No decoder means no connection.
    locate : callable
        Returns the address of a process, or None if it is unknown.
    cluster : str
        The cluster's name; peers of other clusters are refused.
    limits : SocketLimits
        Size limits and timeouts.
    credentials : Credentials or None
        This process's certificate. None inside an embedded store: the transport must then accept only
        peers in the same operating-system process, or raise `PluginError`.
    plugins : tuple of Plugin
        A peer that names another plug-in, version or options for one of these kinds is refused.
    """

    loop: asyncio.AbstractEventLoop
    codec: Codec
    locate: Locate
    cluster: str = CLUSTER
    limits: SocketLimits = field(default_factory=SocketLimits)
    credentials: Credentials | None = None
    plugins: tuple[Plugin, ...] = ()


class StreamTransport(SocketTransport):
    """Base class for transports over stream sockets: framing, handshake, mutual TLS and reconnects.

    It uses TCP unless a subclass overrides `start_server` and `open_connection`.

    Raises
    ------
    PluginError
        If nothing would authenticate peers: there are no credentials and `check_peer` is not overridden.
    """

    def __init__(self, context: NetworkContext) -> None:
        if context.credentials is None and type(self).check_peer is SocketTransport.check_peer:
            raise PluginError(
                f"{type(self).__name__} cannot authenticate peers without a certificate; "
                "supply one or override check_peer()"
            )
        super().__init__(
            context.loop,
            codec=context.codec,
            locate=context.locate,
            cluster=context.cluster,
            limits=context.limits,
            credentials=context.credentials,
            plugins=context.plugins,
        )
        self.context = context


def tls(context: NetworkContext) -> NetworkTransport:
    """Create the built-in transport: mutual TLS 1.3 over TCP."""
    if context.credentials is None:
        raise PluginError("transport plug-in 'tls' requires a certificate; run: crescando certs issue")
    return StreamTransport(context)
