"""Counts the interpreter's calls per statement of a known shape. Unlike a time, the count is hardly noisy."""

import sys
import time
from collections import defaultdict
from contextlib import closing
from itertools import chain, islice
from statistics import median_low

import psycopg

from benchmarks.dashboards.clients import server_client
from benchmarks.dashboards.counting import COUNTER_FILE
from benchmarks.dashboards.load import AD_HOC
from benchmarks.dashboards.workload import Workload
from benchmarks.follow.systems import TIMEOUT_S, Pgbench, Served, Source

WARMING_DECKS, COUNTED_DECKS = 5, 5

_SETTLE_S = 0.005
"""The time for the work that follows a reply."""


def count_calls(workload: Workload, seed: int, source: Source, follower: Served) -> dict[str, int]:
    """Return the median calls of each statement on a follower that runs `counting`, with one client.

    Each execution has new constants, and begins when the follower has applied another source transaction.
    """

    def settled_count() -> int:
        time.sleep(_SETTLE_S)
        return int.from_bytes((follower.group.folder / COUNTER_FILE).read_bytes(), sys.byteorder)

    decks, counts = workload.decks(seed), defaultdict(list)
    with server_client(follower.url, TIMEOUT_S) as execute:
        for statement in chain.from_iterable(islice(decks, WARMING_DECKS)):
            if statement.name != AD_HOC:
                execute(statement.sql)
        for statement in chain.from_iterable(islice(decks, COUNTED_DECKS)):
            if statement.name == AD_HOC:  # Its shape is new.
                continue
            with closing(Pgbench(source, "-t1", script=workload.tables.transaction)) as writer:
                writer.rate()
            follower.catch_up(source)
            before = settled_count()
            if not isinstance(execute(statement.sql), psycopg.Error):
                counts[statement.name].append(settled_count() - before)
    return {name: median_low(counts[name]) for name in workload.deck if name in counts}
