"""What single replicas hold: for those who compare them."""

from __future__ import annotations

from crescando.client.data.answer import Answer
from crescando.client.execution.merge import rows_answer
from crescando.composition.backend import LoopBackend
from crescando.routing.store import StoreConfig
from crescando.types import KeyRange, ProcessId

READ_REPLICA_S = 60.0
"""How long a replica may take to show all rows of a range."""


def live_replicas(config: StoreConfig, table: str) -> tuple[tuple[ProcessId, KeyRange], ...]:
    """Give every live replica of every ring range of a table, in ring order.

    Raises
    ------
    UnknownTableError
        If there is no such table.
    """
    config.catalog.table(table)
    sets = [each for each in config.replica_sets() if each.table in ("", table)]
    return tuple((owner, each.key_range) for each in sets for owner in each.owners)


def read_replica(
    backend: LoopBackend, process: ProcessId, key_range: KeyRange, table: str, timeout_s: float
) -> Answer:
    """Give one replica's rows of a ring range, behind what it executes in its present cycle.

    Raises
    ------
    CrescandoError
        If the process cannot be reached, or goes away meanwhile.
    """
    if table not in backend.catalog():
        backend.refresh_catalog().result(timeout_s)
    return rows_answer()(backend.read_replica(process, key_range, table).result(timeout_s))
