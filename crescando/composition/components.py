"""Resolve a cluster's settings to plug-ins (`crescando.registry`), and instantiate them on request."""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from crescando.common.lazy import lazy_import
from crescando.composition.runtime.loop import LoopThread
from crescando.consensus.base import AtomicBroadcast
from crescando.consensus.plugin import ConsensusContext, create_member
from crescando.engine.base import Engine
from crescando.engine.parallel import Workers
from crescando.engine.plugin import create_engine
from crescando.errors import PluginError
from crescando.registry import Choice, Plugin, select
from crescando.roles.client.core import Client
from crescando.roles.limits import ClientLimits
from crescando.routing.base import Multicast
from crescando.routing.control import Join, encode_message
from crescando.routing.ecast.application import Application
from crescando.routing.store import Founding, StoreConfig
from crescando.spec import COMPONENTS, ClusterSpec, default_min_replicas
from crescando.transport.base import Codec, NetworkTransport, Transport
from crescando.transport.context import NetworkContext
from crescando.transport.handshake import CLUSTER, Locate, SocketLimits
from crescando.transport.inprocess import InProcessHub
from crescando.types import ProcessId

if TYPE_CHECKING:
    from crescando.roles.protocol.codec import codec_for
    from crescando.transport.credentials import Credentials
else:
    lazy_import(globals(), "crescando.roles.protocol.codec", "codec_for")

MulticastFactory = Callable[[ProcessId, tuple[ProcessId, ...]], Multicast]

LISTEN_S = 10.0

_NO_PLACEMENT = Plugin("placement", "none", "1")
"""The handshake compares only the kinds that both sides name, so absence needs a name."""


@dataclass(frozen=True, slots=True)
class Components:
    """The plug-ins of one cluster, with their versions and options. Each is imported on first use."""

    transport: Plugin
    consensus: Plugin
    routing: Plugin
    engine: Plugin
    placement: Plugin | None = None

    @classmethod
    def of(cls, spec: ClusterSpec) -> Components:
        """Resolve the choices in a spec."""
        return cls(**{kind: select(kind, choice) for kind, choice in spec.choices().items()})

    @property
    def plugins(self) -> tuple[Plugin, ...]:
        """The selected plug-ins."""
        return tuple(each for kind in COMPONENTS if (each := getattr(self, kind)) is not None)

    @property
    def uses_kernels(self) -> bool:
        """Whether the engine needs the compiled scan kernels."""
        return self.engine.name == "scan"

    @property
    def can_speculate(self) -> bool:
        """Whether the engine is known to be a `SpeculatingEngine`, without importing it."""
        return self.engine.name == "scan"

    @property
    def uses_tcp(self) -> bool:
        """Whether the transport is the built-in one, whose addresses are TCP ports."""
        return self.transport == select("transport", "tls")

    @property
    def codec(self) -> Codec:
        """The codec of the cluster's nodes, which includes the consensus plug-in's messages."""
        codec = codec_for(self.consensus)
        return codec.encode, codec.decoder_for

    def check_client(self) -> None:
        """Raise `PluginError` unless the cluster's version of the routing plug-in is installed locally."""
        _ = self.routing.factory

    def founding(
        self,
        spec: ClusterSpec,
        storages: tuple[ProcessId, ...],
        supers: tuple[ProcessId, ...],
        hosts: Mapping[str, str] | None = None,
    ) -> Founding:
        """Return the argument of the routing plug-in's ``found``."""
        return Founding(
            self.routing,
            storages,
            supers,
            spec.replication,
            spec.labels,
            self.placement,
            spec.min_replicas or default_min_replicas(spec.replication),
            hosts or {},
        )

    def make_config(
        self,
        spec: ClusterSpec,
        storages: tuple[ProcessId, ...],
        supers: tuple[ProcessId, ...],
        hosts: Mapping[str, str] | None = None,
    ) -> StoreConfig:
        """Return the first Config of a cluster."""
        config: StoreConfig = self.routing.call(self.founding(spec, storages, supers, hosts), method="found")
        if missing := [name for name in dir(StoreConfig) if name[0] != "_" and not hasattr(config, name)]:
            raise PluginError(
                f"{self.routing} returned a {type(config).__name__} that lacks {', '.join(missing)}; "
                "subclass crescando.routing.BaseConfig"
            )
        return config

    def make_broadcast(self, context: ConsensusContext) -> AtomicBroadcast[Any]:
        """Return one router's member of the consensus group."""
        if self.consensus.name != "multipaxos":
            codec_for(self.consensus)  # Reports invalid declarations even if no message is ever encoded.
        return create_member(self.consensus, context)

    def make_engine(
        self, workers: Workers, node: str, *, durable: bool = False, reuse: bool = True
    ) -> Engine:
        """Return an empty engine for a storage node."""
        engine = create_engine(self.engine, workers, node, durable=durable)
        if not reuse and (disable_reuse := getattr(engine, "disable_reuse", None)) is not None:
            disable_reuse()
        return engine

    def make_transport(
        self,
        loop: asyncio.AbstractEventLoop,
        locate: Locate,
        cluster: str = CLUSTER,
        credentials: Credentials | None = None,
        *,
        limits: SocketLimits | None = None,
        codec: Codec | None = None,
    ) -> NetworkTransport:
        """Return the transport of a node or server. Call it in the loop's thread."""
        compared = self.plugins if self.placement else (*self.plugins, _NO_PLACEMENT)
        context = NetworkContext(
            loop, codec or self.codec, locate, cluster, limits or SocketLimits(), credentials, compared
        )
        return _transport(self.transport, context)

    def make_embedded_transport(self, loop: LoopThread) -> Transport:
        """Return the transport among an embedded store's processes; the default uses no sockets."""
        if self.uses_tcp:
            return InProcessHub(loop.scheduler)

        async def listen() -> Transport:
            address = None
            transport = self.make_transport(loop.loop, lambda _: address)
            try:
                address = await asyncio.wait_for(transport.listen(("127.0.0.1", 0)), LISTEN_S)
            except Exception as error:
                transport.close()
                raise PluginError(f"{self.transport} cannot listen: {error!r}") from error
            return transport

        return asyncio.run_coroutine_threadsafe(listen(), loop.loop).result()


def make_client_transport(
    choice: Choice, loop: asyncio.AbstractEventLoop, locate: Locate, cluster: str, credentials: Credentials
) -> NetworkTransport:
    """Return a remote client's transport, through which it learns the other components."""
    from crescando.roles.protocol.codec import decoder_for, encode

    plugin = select("transport", choice)
    codec = encode, decoder_for
    return _transport(
        plugin, NetworkContext(loop, codec, locate, cluster, SocketLimits(), credentials, (plugin,))
    )


def _transport(plugin: Plugin, context: NetworkContext) -> NetworkTransport:
    transport = plugin.call(context)
    if not isinstance(transport, NetworkTransport):
        raise PluginError(
            f"{plugin} returned a {type(transport).__name__}; subclass crescando.transport.NetworkTransport"
        )
    return transport


def make_client[C: Client](
    kind: type[C],
    me: ProcessId,
    config: StoreConfig,
    routers: tuple[ProcessId, ...],
    limits: ClientLimits,
    multicast: MulticastFactory = Application,
) -> C:
    """Return the core of a client, which joins with its first message."""
    return kind(
        me,
        multicast=multicast(me, routers),
        storages=tuple(sorted(config.storages)),
        join=encode_message(Join(me)),
        config_type=type(config),
        supers=tuple(sorted(config.supers)),
        limits=limits,
    )
