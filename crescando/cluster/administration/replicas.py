"""Read individual replicas, so that they can be compared."""

from crescando.catalog.names import resolve_name
from crescando.client.data.answer import Answer
from crescando.client.execution.merge import rows_answer
from crescando.composition.backend.loop_backend import LoopBackend
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig
from crescando.types import REFERENCE_RANGE, KeyRange, ProcessId

READ_REPLICA_S = 60.0
"""Timeout for reading one replica of a key range."""


def live_replicas(config: StoreConfig, table: str) -> tuple[tuple[ProcessId, KeyRange], ...]:
    """Return each live replica of a table's key ranges, in ring order; raises `UnknownTableError`."""
    table = resolve_name(table, {each.name for each in config.catalog.tables}, ignores_case=True)
    if config.catalog.table(table).is_reference and isinstance(config, Rubberband):
        holders = config.holders((REFERENCE_RANGE,)) & config.storages
        return tuple((each, REFERENCE_RANGE) for each in config.ring.processes if each in holders)
    sets = [each for each in config.replica_sets() if each.table in ("", table)]
    return tuple((owner, each.key_range) for each in sets for owner in each.owners)


def read_replica(
    backend: LoopBackend, process: ProcessId, key_range: KeyRange, table: str, timeout_s: float
) -> Answer:
    """Return one replica's rows in a key range, as of the end of its current cycle.

    Raises `CrescandoError` if the process is unreachable or disconnects.
    """
    if table not in backend.catalog.tables:
        backend.catalog.refresh().result(timeout_s)
    table = resolve_name(table, backend.catalog.tables, ignores_case=True)
    return rows_answer()(backend.out_of_band.read_replica(process, key_range, table).result(timeout_s))
