"""The transport of an embedded store, which also accepts remote connections after ``store.serve()``.

Local processes connect only to each other and never dial out. They cannot distinguish local from remote
channels.
"""

from collections.abc import Callable

from crescando.common.logs import get_logger
from crescando.errors import CredentialsError
from crescando.transport.base import Endpoint, Transport
from crescando.types import ProcessId

logger = get_logger(__name__)

CLIENT = "client"
"""Local clients are not exposed, because no remote peer connects to a client."""

Admit = Callable[[ProcessId], None]
"""Called before a process is exposed to remote peers."""


class JointTransport(Transport):
    """Attaches each process to a local transport and, while serving, to a network transport."""

    def __init__(self, local: Transport) -> None:
        self._local = local
        self._remote: Transport | None = None
        self._admit: Admit = _admit_all
        self._endpoints: dict[ProcessId, Endpoint] = {}

    def add_remote(self, remote: Transport, admit: Admit) -> None:
        """Expose current and future processes through a network transport as well."""
        self._remote, self._admit = remote, admit
        for process, endpoint in self._endpoints.items():
            self._attach_remote(process, endpoint)

    def is_local(self, process: ProcessId) -> bool:
        """Return whether a process runs in this event loop; a remote peer must not claim its name."""
        return process in self._endpoints

    def remove_remote(self) -> None:
        self._remote = None

    def attach(self, process: ProcessId, endpoint: Endpoint) -> None:
        self._local.attach(process, endpoint)
        self._endpoints[process] = endpoint
        try:
            self._attach_remote(process, endpoint)
        except CredentialsError as error:
            # Local peers can still use the process.
            logger.error("%s is not reachable by remote clients: %s", process, error)

    def detach(self, process: ProcessId) -> None:
        self._local.detach(process)
        self._endpoints.pop(process, None)
        if self._remote is not None and process.role != CLIENT:
            self._remote.detach(process)

    def connect(self, process: ProcessId, peer: ProcessId) -> None:
        self._local.connect(process, peer)

    def flush(self) -> None:
        self._local.flush()
        if self._remote is not None:
            self._remote.flush()

    def _attach_remote(self, process: ProcessId, endpoint: Endpoint) -> None:
        if self._remote is not None and process.role != CLIENT:
            self._admit(process)
            self._remote.attach(process, endpoint)


def _admit_all(process: ProcessId) -> None:
    """The `Admit` hook until a network transport is added."""
