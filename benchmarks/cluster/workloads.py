"""The operations of the scale-out experiment (RB13 §7.2), each checked against the loaded rows."""

from __future__ import annotations

import random
import time
from collections import Counter, deque
from itertools import cycle, islice
from typing import Any, NamedTuple

from benchmarks.tickets.generate import tickets
from benchmarks.tickets.work import OUTPUTS
from crescando import agg

KEY, OTHER = "rloc", "passenger_id"
PIECE_ROWS = 1 << 16
CALLS_IN_FLIGHT = 4


class Workload(NamedTuple):
    """Operations with one equality on `column`: reads at an isolation level, or writes if it is None."""

    column: str
    isolation: str | None
    call_size: int = 1024


LEVELS = ("sequential", "snapshot", "basic")
WORKLOADS = {
    "Key write": Workload(KEY, None),
    "Key write, calls of 64": Workload(KEY, None, 64),
    **{f"Key read, {level}": Workload(KEY, level) for level in LEVELS},
    **{f"Non-key read, {level}": Workload(OTHER, level) for level in LEVELS},
}


class Tickets:
    """A new table of tickets, hash-partitioned by booking, and the results that it must return."""

    def __init__(self, store: Any, rows: int) -> None:
        self.table = store.create_table("tickets", like=tickets(1), partition_key=KEY)
        self.counts: dict[str, Counter[Any]] = {KEY: Counter(), OTHER: Counter()}
        self.rows, self.miles = rows, 0
        waiting = deque[Any]()
        for start in range(0, rows, PIECE_ROWS):
            piece = tickets(min(PIECE_ROWS, rows - start), 1 + start, start)
            for column, counts in self.counts.items():
                counts.update(piece[column].to_pylist())
            self.miles += sum(piece["miles"].drop_null().to_pylist())
            waiting.append(self.table.insert(piece))
            if len(waiting) > 1:
                waiting.popleft().result()
        waiting.popleft().result()
        self._values = {
            column: cycle(random.Random(1).sample(list(counts), len(counts)))
            for column, counts in self.counts.items()
        }

    def run(self, workload: Workload, seconds: float) -> int:
        """Submit calls for `seconds`, wait for all of them, and return the number of operations."""
        column, isolation, call_size = workload
        if isolation is None:
            statement = self.table.prepare_update(f"{column} = ?", "miles = miles + 1")
        else:
            statement = self.table.prepare_select(list(OUTPUTS), f"{column} = ?", isolation=isolation)
        counts, waiting, done = self.counts[column], deque[Any](), 0

        def submit() -> None:
            values = list(islice(self._values[column], call_size))
            waiting.append((values, statement.many([(value,) for value in values])))

        end = time.perf_counter() + seconds
        for _ in range(CALLS_IN_FLIGHT):
            submit()
        while waiting:
            values, handles = waiting.popleft()
            for value, handle in zip(values, handles, strict=True):
                found = len(handle.result().rows()) if isolation else handle.result().affected
                if found != counts[value]:
                    raise AssertionError(f"{column} = {value!r} matched {found} rows, not {counts[value]}")
                if isolation is None:
                    self.miles += found
            done += len(values)
            if time.perf_counter() < end:
                submit()
        return done

    def verify(self) -> None:
        """Raise unless the table holds every loaded row and every acknowledged increment once."""
        (found,) = self.table.aggregate(n=agg.count(), total=agg.sum("miles")).rows()
        if found != (self.rows, self.miles):
            raise AssertionError(f"the row count and sum are {found}, not {(self.rows, self.miles)}")
