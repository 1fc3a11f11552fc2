"""Lets a statement that runs several queries in turn read one state."""

from collections.abc import Collection, Iterator
from contextlib import contextmanager

from crescando.client.bulk.snapshot import take_snapshot
from crescando.client.futures.waiting import wait
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.schema import TableSchema
from crescando.sql.information_schema import is_system_table

_WHAT = "the statement"


def stored_tables(query: plan.Query) -> list[TableSchema]:
    """Return the table of each scan that reads storage."""
    stored = (each for each in walk.scans(query) if not (each.is_served or each.rows))
    return [each.schema for each in stored if not is_system_table(each.schema)]


@contextmanager
def reading_one_state(run: StatementRun, tables: Collection[TableSchema]) -> Iterator[None]:
    """Make a run read a snapshot, unless its transaction has one, validates its reads, or has own rows."""
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.query.statement_snapshot import StatementSnapshot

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
