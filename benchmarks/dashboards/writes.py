"""Writes to the source during a run, and measures the follower's lag."""

import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import numpy as np

from benchmarks.dashboards.workload import Tables
from benchmarks.follow.systems import TIMEOUT_S, Pgbench, Served, Source
from benchmarks.follow.transactions import lags
from benchmarks.peers.result import PeerError

RATE = 100
"""The source's transactions per second."""

_POLL_S = 0.05
_RUN_S_MAX = 3600


def _commits(system: Source | Served) -> int:
    return int(system.link.execute("SELECT n FROM marker WHERE id = 0").fetchone()[0])


@contextmanager
def writing(tables: Tables, source: Source, follower: Served) -> Iterator[dict[str, float]]:
    """Yield a dict that receives the rate of the writes and their lag when the block ends."""
    before, polls = _commits(source), [(0, time.time())]
    figures: dict[str, float] = {}

    def poll() -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while writer.process.poll() is None or before + polls[-1][0] < _commits(source):
            time.sleep(_POLL_S)
            polls.append((_commits(follower) - before, time.time()))
            if writer.process.poll() is None:
                deadline = time.monotonic() + TIMEOUT_S
            elif time.monotonic() > deadline:
                raise PeerError(f"the follower did not catch up within {TIMEOUT_S} s")

    writer = Pgbench(source, "-c2", f"-R{RATE}", f"-T{_RUN_S_MAX}", "--log", script=tables.transaction)
    with closing(writer), ThreadPoolExecutor(1) as pool:
        polling = pool.submit(poll)
        try:
            follower.group.wait_until(lambda: polls[-1][0] > 0 or polling.done(), "first write", TIMEOUT_S)
            yield figures
        finally:
            writer.stop()
        figures["writes"] = writer.rate()
        polling.result()
        (log,) = writer.folder.glob("pgbench_log.*")
        lines = map(str.split, log.read_text().splitlines())
        committed = [int(seconds) + int(micros) / 1e6 for _, _, _, _, seconds, micros, _ in lines]
        figures["lag_p99_s"] = np.percentile(lags(committed, polls), 99)
