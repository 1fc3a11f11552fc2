"""The table and the operations of RB13 §7.2 to §7.5. Each result is checked against the loaded rows."""

import random
import time
from datetime import date, timedelta
from itertools import cycle, islice
from typing import Any, NamedTuple
from uuid import uuid4

import pyarrow as pa

from benchmarks.tickets.generate import FIRST_DAY, N_DAYS
from benchmarks.tickets.work import OUTPUTS
from crescando import RangePartition, agg

KEY, DAY = "rloc", "dep_date"
PIECE_ROWS = 1 << 16
SAMPLED_BOOKINGS = 8_192

WRITE = "write"
LEVELS = "sequential", "snapshot", "basic"

PARTITIONINGS: dict[str, dict[str, Any]] = {
    "hash": {"partition_key": KEY},
    "random": {"partition_key": ""},
    "range": {"partition_key": DAY, "partition": RangePartition(FIRST_DAY, FIRST_DAY + N_DAYS)},
}

_FIRST = date(1970, 1, 1) + timedelta(FIRST_DAY)


class Workload(NamedTuple):
    """Writes, or reads at an isolation level, of one booking, and of a share of all days if given."""

    kind: str
    coverage: float | None = None
    call_size: int = 512


def create_tickets(store: Any, rows: pa.Table, partitioning: str = "hash") -> Any:
    """Create and fill the table, in place of any earlier one."""
    store.sql("DROP TABLE IF EXISTS tickets")
    table = store.create_table("tickets", like=rows[:1], **PARTITIONINGS[partitioning])
    with store.begin_load("tickets", job=uuid4().hex) as load, store.stage(load.ticket, 0, attempt=0) as part:
        for start in range(0, len(rows), PIECE_ROWS):
            part.write(rows.slice(start, PIECE_ROWS))
        load.commit([part.finish()])
    return table


class Tickets:
    """A new table of tickets, and the results that it must return."""

    def __init__(self, store: Any, rows: pa.Table, partitioning: str = "hash") -> None:
        self.table = create_tickets(store, rows, partitioning)
        self._n_rows, self._miles = len(rows), int(rows["miles"].to_numpy().sum())
        bookings = rows.group_by(KEY, use_threads=False).aggregate([(DAY, "list")])[:SAMPLED_BOOKINGS]
        self.days = dict(zip(bookings[KEY].to_pylist(), bookings[f"{DAY}_list"].to_pylist(), strict=True))

    def prepare(self, workload: Workload, store: Any = None) -> tuple[Any, list[tuple[tuple[Any, ...], int]]]:
        """Return a statement, and sets of its parameters with the number of rows that each matches."""
        where, rng = f"{KEY} = ?", random.Random(1)
        cases: list[tuple[tuple[Any, ...], int]] = [((key,), len(days)) for key, days in self.days.items()]
        if workload.coverage is not None:
            where, width, cases = (
                f"{where} AND {DAY} BETWEEN ? AND ?",
                int(workload.coverage * (N_DAYS - 1)),
                [],
            )
            for key, days in self.days.items():
                offset = (days[0] - _FIRST).days - rng.randint(0, width)
                first = _FIRST + timedelta(min(max(offset, 0), N_DAYS - 1 - width))
                last = first + timedelta(width)
                cases.append(((key, first, last), sum(first <= each <= last for each in days)))
        table = self.table if store is None else store.table(self.table.name)
        if workload.kind == WRITE:
            return table.prepare_update(where, "miles = miles + 1"), cases
        return table.prepare_select(list(OUTPUTS), where, isolation=workload.kind), cases

    def check(self, kind: str, result: Any, expected: int) -> None:
        """Raise unless an operation has matched the expected number of rows."""
        found = result.affected if kind == WRITE else len(result.rows())
        if found != expected:
            raise AssertionError(f"a {kind} operation matched {found} rows, not {expected}")
        if kind == WRITE:
            self._miles += found

    def run(self, workload: Workload, seconds: float) -> int:
        """Submit calls for `seconds`, and return the number of operations.

        Only one call is in flight, so that a node which waits for a core cannot gather a larger batch.
        """
        statement, cases = self.prepare(workload)
        stream, n_done, end = cycle(cases), 0, time.perf_counter() + seconds
        while n_done == 0 or time.perf_counter() < end:
            parameters, counts = zip(*islice(stream, workload.call_size), strict=True)
            for handle, expected in zip(statement.many(list(parameters)), counts, strict=True):
                self.check(workload.kind, handle.result(), expected)
            n_done += workload.call_size
        return n_done

    def verify(self) -> None:
        """Raise unless the table holds every loaded row and every acknowledged increment once."""
        (found,) = self.table.aggregate(n=agg.count(), total=agg.sum("miles")).rows()
        if found != (self._n_rows, self._miles):
            raise AssertionError(f"the row count and sum are {found}, not {(self._n_rows, self._miles)}")
