"""Stores for the integration tests, and a loop that stands still while a test looks."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

import crescando
from crescando.schema import ColumnDef, DataType, TableSchema

COUNTERS = TableSchema(
    "counters",
    (
        ColumnDef("k", DataType.INT64, nullable=False),
        ColumnDef("v", DataType.INT64, nullable=False),
        ColumnDef("label", DataType.STRING),
        ColumnDef("at", DataType.TIMESTAMP),
    ),
    partition_key="k",
    primary_key=("k",),
)
N_COUNTERS = 40


def with_counters(**processes: int) -> crescando.Store:
    """Open a store with counters 0 … 39, each at 0."""
    store = crescando.open(**processes, seed=1)
    table = store.create_table(COUNTERS)
    table.insert({"k": list(range(N_COUNTERS)), "v": [0] * N_COUNTERS}).result()
    return store


def events_until(store, is_complete):
    """Return the cluster's events, waiting until they satisfy `is_complete`."""
    seen = []
    stream = store.cluster.events(timeout_s=120)
    while not is_complete(seen):
        seen.append(next(stream).what)
    # Include any surplus events, so that callers can assert exact counts.
    again = [event.what for event in store.cluster.events(timeout_s=0.3)]
    return max(seen, again, key=len)


@contextmanager
def standstill(store: crescando.Store) -> Iterator[None]:
    """Let nothing happen inside a store: its loop waits until the block ends."""
    stands, go_on = threading.Event(), threading.Event()

    def stand() -> None:
        stands.set()
        go_on.wait(300)

    store.cluster._loop.call_threadsafe(stand)
    assert stands.wait(120)
    try:
        yield
    finally:
        go_on.set()
