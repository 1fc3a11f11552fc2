"""Lets a statement that runs several queries in turn read one state."""

from __future__ import annotations

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from crescando.client.bulk.queries import PinnedDispatcher
from crescando.client.bulk.snapshot import Snapshot, take_snapshot
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import wait
from crescando.query.execute.running import StatementRun
from crescando.transactions.dispatcher import TransactionDispatcher

_WHAT = "the statement"


class StatementSnapshot(PinnedDispatcher):
    """Reads a snapshot for a statement, whose sequence functions still use its `outer` dispatcher."""

    def __init__(self, outer: Dispatcher, snapshot: Snapshot) -> None:
        super().__init__(outer.home, snapshot)
        self.outer = outer


@contextmanager
def reading_one_state(run: StatementRun, tables: Collection[str]) -> Iterator[None]:
    """Make a run read a snapshot, unless its transaction has one, validates its reads, or has own rows."""
    outer = run.dispatcher
    if isinstance(outer, TransactionDispatcher):
        needs_snapshot = wait(outer.begin_join(tables), run.left_s, what=_WHAT) == (None, False)
    else:
        needs_snapshot = outer.home is outer
    snapshot = wait(take_snapshot(outer.home), run.left_s, what=_WHAT) if needs_snapshot else None
    if snapshot is None:
        yield
        return
    try:
        run.dispatcher = StatementSnapshot(outer, snapshot)
        yield
    finally:
        run.dispatcher = outer
        snapshot.release()
