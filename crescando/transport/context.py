"""What the factory of a transport plug-in receives."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from crescando.registry import Plugin
from crescando.transport.base import Codec
from crescando.transport.handshake import CLUSTER, Locate, SocketLimits

if TYPE_CHECKING:
    from crescando.transport.credentials import Credentials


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
