"""The client processes of an embedded cluster.

The store's threads refer to this object and not to the `Cluster`, which can therefore become garbage.
"""

import itertools
from functools import partial

from crescando.cluster.router_group import RouterGroup
from crescando.composition.assembly import Assembly
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.composition.backend.sequences import Reserves
from crescando.composition.hosting import Processes
from crescando.composition.runtime.loop import LoopThread
from crescando.consensus.base import ReadRounds
from crescando.errors import DiskError
from crescando.transport.base import Transport
from crescando.types import ProcessId


class LocalSessions:
    """Starts the backends of sessions, and ends them if the disk fails. It is thread-safe."""

    def __init__(
        self,
        processes: Processes,
        assembly: Assembly,
        loop: LoopThread,
        transport: Transport,
        routers: RouterGroup,
        *,
        can_speculate: bool,
    ) -> None:
        self._can_speculate = can_speculate
        self._processes, self._assembly, self._routers = processes, assembly, routers
        self._loop, self._transport = loop, transport
        self._backends: dict[ProcessId, LoopBackend] = {}
        self._numbers = itertools.count(1)
        self._reserves = Reserves()
        self.disk_error: DiskError | None = None
        """Once set, all work fails with it."""
        processes.on_disk_error = self._on_disk_error

    def backends(self) -> list[LoopBackend]:
        """Return those of the open sessions."""
        return list(self._backends.values())

    def connect(self, name: str) -> LoopBackend:
        """Start a new client process and return its backend."""
        if self.disk_error is not None:
            raise self.disk_error
        me = ProcessId("client", name, next(self._numbers))
        core = self._assembly.client(me, self._loop.call(self._routers.members), is_embedded=True)
        backend = LoopBackend(core, self._loop, self._transport, partial(self._on_ended, me))
        backend.read_refusal = self._loop.call(partial(self._processes.refusal, ReadRounds))
        backend.sequences.reserves, backend.can_speculate = self._reserves, self._can_speculate
        backend.store_failure, backend.catalog.sole_config = self.failure, self._routers.sole_config
        self.allow_direct_reads(backend)
        self._backends[me] = backend
        return backend

    def allow_direct_reads(self, backend: LoopBackend) -> None:
        """Let a session of this process read without the log, if there is only one replica."""
        if (replica := self._processes.sole_replica) is not None:
            backend.read_directly, backend.scan_directly = replica.read, replica.scan
            backend.watch_directly, backend.count_directly = replica.watch, replica.approximate_rows

    def failure(self) -> str:
        """Return why the store cannot work if no router or no storage process runs."""
        for role in ("storage", "router"):
            hosted = [self._processes[each] for each in list(self._processes) if each.role == role]
            if not any(each.is_running or not each.reason for each in hosted):
                return f"the store has stopped: its last {role} process has failed ({hosted[-1].reason})"
        return ""

    def _on_ended(self, client: ProcessId) -> None:
        self._backends.pop(client, None)

    def _on_disk_error(self, error: DiskError) -> None:
        # All storage processes share the disk, so none can take over.
        self.disk_error = error
        for backend in self.backends():
            backend.fail(error)
