"""The base class of transport plug-ins over stream sockets."""

from crescando.errors import PluginError
from crescando.transport.context import NetworkContext
from crescando.transport.sockets import SocketTransport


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
