"""The built-in ``tls`` transport.

Like every transport plug-in, it is a factory ``factory(context, **options) -> NetworkTransport``.
"""

from crescando.errors import PluginError
from crescando.transport.base import NetworkTransport
from crescando.transport.context import NetworkContext


def tls(context: NetworkContext) -> NetworkTransport:
    """Create the built-in transport: mutual TLS 1.3 over TCP."""
    if context.credentials is None:
        raise PluginError("transport plug-in 'tls' requires a certificate; run: crescando certs issue")
    # An embedded store selects this plug-in too, but never creates it.
    from crescando.transport.streams import StreamTransport

    return StreamTransport(context)
