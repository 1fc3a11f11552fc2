"""What a node measures on its own host, for the supervisors, ``crescando status`` and the metrics."""

from time import process_time

from crescando.composition.durability.directory import DataDirectory
from crescando.composition.durability.node_disk import NodeDisk
from crescando.compute.warming import is_loading
from crescando.process import ProcessCore, Usage
from crescando.roles.protocol.discovery import Vitals
from crescando.roles.storage.core import Storage
from crescando.roles.supervisor.core import Supervisor
from crescando.routing.ecast.router import Router
from crescando.routing.roster import Roster
from crescando.transport.base import NetworkTransport
from crescando.transport.credentials import Credentials, FileCredentials


class Gauges:
    """The instruments of one node. `directory` is that of a durable storage node."""

    def __init__(
        self, transport: NetworkTransport, credentials: Credentials, directory: DataDirectory | None
    ) -> None:
        self._transport, self._credentials = transport, credentials
        self._disk = (
            directory.disk if directory is not None and isinstance(directory.disk, NodeDisk) else None
        )

    def usage(self, nodes_per_core: int) -> Usage:
        disk_s = 0.0 if self._disk is None else self._disk.append_s
        return Usage(process_time(), disk_s, is_loading(), nodes_per_core)

    def vitals(self, core: ProcessCore | None, roster: Roster | None, disk_fault: str) -> Vitals:
        disk, credentials = self._disk, self._credentials
        space = None if disk is None else disk.space()
        unreachable, repair_fault = self._unreachable(core, roster), ""
        if isinstance(core, Storage) and (abort := core.transfers.last_abort) is not None:
            repair_fault = abort.reason
        return Vitals(
            credentials.certificate.expires_s if isinstance(credentials, FileCredentials) else None,
            disk_fault,
            None if space is None else space.free_bytes,
            None if space is None else space.total_bytes,
            None if disk is None else disk.append_s,
            unreachable,
            repair_fault,
            credentials.denied if isinstance(credentials, FileCredentials) else frozenset(),
            core.rehearsal.differences if isinstance(core, Storage) else (),
        )

    def _unreachable(self, core: ProcessCore | None, roster: Roster | None) -> dict[str, str]:
        """Return the failures of the connections that the process keeps open, or needs now."""
        if core is None or roster is None:
            return {}
        peers = {each.process for each in roster.nodes if each.role == "storage" and core.me.role == "super"}
        if isinstance(core, Router):
            peers.update(core.broadcast.peers)
        elif isinstance(core, Storage | Supervisor):
            peers.update(core.multicast.routers)
        if isinstance(core, Storage):
            peers.update(core.transfers.unconnected)
        current = [each for each in sorted(peers) if not roster.has_successor(each)]
        return {each.node: error.reason for each in current if (error := self._transport.error_of(each))}
