"""The server behind ``store.serve()``: expose an embedded store's processes on one port, over mutual TLS.

One certificate names all the processes and is reissued when one is added. A single node answers discovery
requests for them, so clients connect as they would to any cluster.
"""

import asyncio
from collections.abc import Callable, Iterable
from pathlib import Path

from msgspec.structs import replace

from crescando.cluster.nodes.client_limits import changed_limits
from crescando.cluster.nodes.monitor.inspection import describe_processes
from crescando.composition.components import Components
from crescando.composition.hosting import Processes
from crescando.composition.runtime.loop import LoopThread
from crescando.composition.runtime.pump import Pump
from crescando.errors import CredentialsError, SpecError
from crescando.roles.protocol import codec as wire
from crescando.roles.protocol.discovery import (
    NODE,
    ChangeRouters,
    DiscoveryServer,
    NodeStatus,
    ProcessAddress,
    node_of,
)
from crescando.spec import ClientLimits, ClusterSpec
from crescando.transport.addresses import parse_address
from crescando.transport.base import NetworkTransport
from crescando.transport.credentials import FileCredentials
from crescando.transport.handshake import SocketLimits
from crescando.transport.joint import JointTransport
from crescando.types import ProcessId

NAME = "store"
"""The name of the node that answers discovery requests."""

LISTEN_S = 10.0


class EmbeddedServer:
    """Accepts remote clients for the processes of one event loop.

    Parameters
    ----------
    routers : callable
        Returns the router group; called in the loop's thread.
    tls : path
        A certificate file that names every process and ``node/store``, or a CA directory that issues one.
    components : Components, optional
        The store's plug-ins; the built-in ones by default.
    client_limits : ClientLimits, optional
        The limits that remote clients adopt.
    """

    def __init__(
        self,
        loop: LoopThread,
        transport: JointTransport,
        processes: Processes,
        routers: Callable[[], tuple[ProcessId, ...]],
        tls: Path | str,
        components: Components | None = None,
        client_limits: ClientLimits | None = None,
    ) -> None:
        self._client_limits = changed_limits(client_limits or ClientLimits())
        self._components = components or Components.of(ClusterSpec())
        self._encode, self._decoder = self._components.codec
        self._loop = loop
        self._transport = transport
        self._processes = processes
        self._routers = routers
        self._tls = Path(tls)
        self._credentials = self._credentials_for(loop.call(lambda: tuple(processes)))
        self.cluster = next(iter(self._credentials.certificate.identities)).cluster
        self._address = ("", 0)
        self._remote: NetworkTransport | None = None
        self._pump: Pump | None = None

    def start(self, address: str) -> str:
        """Listen, and return the store's URL.

        Raises `SpecError` if the address is unusable, and `CredentialsError` if the certificate omits a
        process.
        """
        host, port = parse_address(address, "the listen address", may_be_free=True)

        async def begin() -> None:
            remote = self._remote = self._components.make_transport(
                self._loop.loop,
                lambda _: None,
                self.cluster,
                self._credentials,
                codec=(self._encode, self._decoder_for),
            )
            self._address = await remote.listen((host, port))
            self._transport.add_remote(remote, self._admit)
            describer = DiscoveryServer(node_of(NAME), self._describe, self._change_routers)
            self._pump = Pump(describer, remote, self._loop.scheduler)
            self._pump.start()

        try:
            asyncio.run_coroutine_threadsafe(begin(), self._loop.loop).result(LISTEN_S)
        except OSError as error:
            raise SpecError(f"the store cannot listen at {address}: {error}") from error
        except CredentialsError:
            self._loop.call(self.stop)
            raise
        return f"crescando://{self._address[0]}:{self._address[1]}"

    def stop(self) -> None:
        """Stop listening and close all remote connections; call it in the loop's thread."""
        self._transport.remove_remote()
        if self._pump is not None:
            self._pump.stop()
        if self._remote is not None:
            self._remote.close()

    def _decoder_for(self, sender: ProcessId, receiver: ProcessId, denial: str) -> wire.Decode | None:
        """Refuse a remote peer that claims the name of a local process, such as a client."""
        return None if self._transport.is_local(sender) else self._decoder(sender, receiver, denial)

    def _change_routers(self, change: ChangeRouters) -> str:
        if change.command:
            return self._processes.command_consensus(change.command)
        return self._processes.change_routers(add=change.add, remove=change.remove)

    def _describe(self) -> NodeStatus:
        known = {(process.role, process.node) for process in self._processes}
        addresses = [
            ProcessAddress(role, node, *self._address) for role, node in sorted(known | {(NODE, NAME)})
        ]
        # A transport plug-in was given the default limits.
        limits = getattr(self._remote, "limits", SocketLimits())
        described = describe_processes(self._processes, self._routers(), addresses, limits.request_bytes)
        return replace(described, plugins=self._components.plugins, client_limits=self._client_limits)

    def _credentials_for(self, processes: Iterable[ProcessId]) -> FileCredentials:
        if not self._tls.is_dir():
            return FileCredentials(self._tls)
        return FileCredentials(self._issue(processes))

    def _issue(self, processes: Iterable[ProcessId]) -> Path:
        from crescando.certificates import Authority

        names = sorted(
            {f"{process.role}/{process.node}" for process in processes if process.role != "client"}
        )
        return Authority(self._tls).ensure(f"{NODE}/{NAME}", *names)

    def _admit(self, process: ProcessId) -> None:
        """Reissue the certificate to include a new process, if the CA is on this host."""
        if self._credentials.certificate.fault_of(self.cluster, process) and self._tls.is_dir():
            self._issue((*self._processes, process))
            self._credentials.refresh()
