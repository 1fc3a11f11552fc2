"""The lag under pgbench's default script, and the rate at which a backlog of it is applied."""

import subprocess
import time
from collections.abc import Sequence
from contextlib import closing

import numpy as np
from numpy.typing import NDArray

from benchmarks.follow.systems import TIMEOUT_S, Pgbench, Served, Source, running_source, serving
from benchmarks.peers.result import PeerError
from benchmarks.report import progress

RATE = 500
"""The source's transactions per second."""

_POLL_S = 0.02
_CHECKSUMS = (
    "SELECT count(*), sum(aid::bigint * abalance) FROM pgbench_accounts",
    "SELECT count(*), sum(tid::bigint * tbalance) FROM pgbench_tellers",
    "SELECT count(*), sum(bid::bigint * bbalance) FROM pgbench_branches",
    "SELECT count(*), sum(aid::bigint * delta) FROM pgbench_history",
)


def _transactions(system: Source | Served) -> int:
    return int(system.link.execute("SELECT count(*) FROM pgbench_history").fetchone()[0])


def lags(commits: Sequence[float], polls: Sequence[tuple[int, float]]) -> NDArray[np.float64]:
    """Return the time from each commit to the first reply that includes it; a poll is a count and a time."""
    counts, replies = np.array(polls).T
    first = np.searchsorted(counts, np.arange(1, len(commits) + 1))
    return np.asarray(replies[first] - np.sort(commits))


def _lag(source: Source, follower: Served, seconds: int) -> dict[str, float]:
    before, polls = _transactions(source), [(0, time.time())]
    with closing(Pgbench(source, "-c4", f"-R{RATE}", f"-T{seconds}", "--log")) as writer:
        while writer.process.poll() is None or before + polls[-1][0] < _transactions(source):
            time.sleep(_POLL_S)
            polls.append((_transactions(follower) - before, time.time()))
            if polls[-1][1] > polls[0][1] + TIMEOUT_S:
                raise PeerError(f"the follower did not catch up within {TIMEOUT_S} s")
        rate = writer.rate()
        (log,) = writer.folder.glob("pgbench_log.*")
        commits = [int(x[4]) + int(x[5]) / 1e6 for x in map(str.split, log.read_text().splitlines())]
    median, p99 = np.percentile(lags(commits, polls), [50, 99])
    return {"lag_rate": rate, "lag_median_s": median, "lag_p99_s": p99}


def _backlog(source: Source, follower: Served, seconds: int, clients: Sequence[int]) -> dict[str, float]:
    def rate(n: int, is_durable: bool) -> float:
        with closing(Pgbench(source, f"-c{n}", "-j2", f"-T{seconds}", is_durable=is_durable)) as writer:
            return writer.rate()

    before = _transactions(source)
    with follower.suspended(source):
        durable, fastest = (max(rate(n, is_durable) for n in clients) for is_durable in (True, False))
        size, began = _transactions(source) - before, time.perf_counter()
    follower.catch_up(source)
    applied = size / (time.perf_counter() - began)
    return {"backlog": size, "applied": applied, "durable": durable, "fastest": max(durable, fastest)}


def measure(scale: int, lag_s: int, write_s: int, clients: Sequence[int] = (2, 4, 16)) -> dict[str, float]:
    """Return the figures of both measurements; the source writes for `write_s` with each setting."""
    with running_source() as source:
        progress("pgbench: loading")
        subprocess.run(["pgbench", "-i", f"-s{scale}", source.url], check=True, capture_output=True)
        with serving(source) as follower:
            follower.catch_up(source)
            progress("pgbench: lag")
            found = _lag(source, follower, lag_s)
            progress("pgbench: backlog")
            found |= _backlog(source, follower, write_s, clients)
            for query in _CHECKSUMS:
                follower.verify(source, query)
    return found
