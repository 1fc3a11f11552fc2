"""The size and the replicas of a cluster's ring, for ``crescando doctor``.

Moves change both, so the cluster file describes only a cluster that has never started. The ring is taken from
the running cluster, or else from the newest data directory on this host.
"""

from contextlib import suppress
from dataclasses import dataclass

from crescando.cluster.nodes.clusterfile import ClusterFile
from crescando.composition.durability.catalog import state_of
from crescando.composition.durability.directory import read_marker
from crescando.composition.durability.format import State
from crescando.composition.durability.local_disk import LocalSource
from crescando.composition.durability.recovery import Recovery
from crescando.composition.restart_ring import replication_after
from crescando.errors import DiskError
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig


@dataclass(frozen=True, slots=True)
class RingSummary:
    """A ring, and what a restart with the current cluster file makes of it.

    Attributes
    ----------
    promised, promised_after_restart : int
        The configured number of replicas.
    setting : int
        The value of ``cluster.replication`` with which the ring began.
    """

    n_members: int
    promised: int
    promised_after_restart: int
    setting: int
    is_running: bool


def ring_summary(file: ClusterFile, running: StoreConfig | None) -> RingSummary:
    """Describe the ring of a cluster; `running` is the Config that its routers report, if any."""
    setting, is_running = file.spec.replication, running is not None
    state = state_of(running) if isinstance(running, Rubberband) else _stored_state(file)
    if not state.ring:
        return RingSummary(file.spec.storages, setting, setting, setting, is_running)
    return RingSummary(
        n_members=len(state.ring),
        promised=state.replication,
        promised_after_restart=replication_after(state, setting),
        setting=state.founding_replication or state.replication,
        is_running=is_running,
    )


def local_sources(file: ClusterFile) -> list[LocalSource]:
    """Return the data directories of the storage nodes; those of other hosts appear empty."""
    if file.data_dir is None:
        return []
    folders = (file.data_dir / entry.node for entry in file.entries if entry.role == "storage")
    return [LocalSource(folder.expanduser().absolute()) for folder in folders]


def _stored_state(file: ClusterFile) -> State:
    """Return the latest state in the data directories on this host, or an empty one."""
    found: list[Recovery] = []
    for source in local_sources(file):
        with suppress(DiskError):  # The directory may belong to the service's user.
            if marker := read_marker(source):
                found.append(Recovery([source], marker.generation, partial=True))
    # A standby has no files until it has joined.
    known = [each for each in found if each.state.ring]
    if not known:
        return State()
    return max(known, key=lambda each: (each.generation, each.position)).state
