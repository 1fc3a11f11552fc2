"""Refresh many dashboards on a follower with little memory, and check that reuse causes no refusal."""

import argparse
import json
import os
import sys
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import chain, count, islice
from unittest.mock import patch

import psycopg

from benchmarks.dashboards.clients import Execute, server_client
from benchmarks.dashboards.measure import Figures, loaded
from benchmarks.dashboards.processes import memory, reset_peak
from benchmarks.dashboards.writes import writing
from benchmarks.follow.systems import TIMEOUT_S, Served, restarted
from benchmarks.kernels import wait_for_kernels
from benchmarks.refresh.counters import Metrics
from benchmarks.refresh.measure import WITHOUT_REUSE
from benchmarks.refresh.sales import refreshes, workload
from benchmarks.report import progress
from crescando.client.memory.host_memory import VARIABLE

VIEWS = 4
"""The consecutive refreshes of one visit to a dashboard."""

LARGE_EVERY = 25
"""One visit in so many ends with a query that has nearly a group per row."""

_LARGE = (
    "SELECT customer_id, product_id, sum(amount), count(*) FROM sales "
    "GROUP BY 1, 2 ORDER BY 3 DESC, 1, 2 LIMIT 10"
)

_OUTCOMES = "visits", "statements", "large_queries", "refused", "refused_only_with_reuse"
_SAMPLES = 60


def _is_refused(execute: Execute, sql: str) -> bool:
    result = execute(sql)
    if isinstance(result, psycopg.errors.OutOfMemory):
        return True
    if isinstance(result, psycopg.Error):
        raise result
    return False


def _visit(url: str, visits: Iterator[int], n_dashboards: int, deadline: float) -> Counter[str]:
    """View dashboards in turn until the deadline, and count the outcomes."""
    outcomes = Counter[str]()
    with server_client(url, TIMEOUT_S) as execute, server_client(url, TIMEOUT_S, WITHOUT_REUSE) as retry:
        while time.monotonic() < deadline:
            visit = next(visits)
            views = islice(refreshes(visit, visit % n_dashboards), VIEWS)
            statements = [each.sql for each in chain.from_iterable(views)]
            if visit % LARGE_EVERY == 0:
                statements.append(_LARGE)
                outcomes["large_queries"] += 1
            for sql in statements:
                if _is_refused(execute, sql):
                    outcomes["refused"] += 1
                    if not _is_refused(retry, sql):
                        outcomes["refused_only_with_reuse"] += 1
                        progress(f"refused only with reuse: {sql}")
            outcomes.update(visits=1, statements=len(statements))
    return outcomes


def _watch(follower: Served, metrics: Metrics, options: argparse.Namespace) -> Figures:
    """Run the viewers, and sample the size of the kept results."""
    visits, samples, deadline = count(), [metrics.read()], time.monotonic() + options.seconds
    with ThreadPoolExecutor(options.viewers) as pool:
        viewers = [
            pool.submit(_visit, follower.url, visits, options.dashboards, deadline)
            for _ in range(options.viewers)
        ]
        while wait(viewers, max(options.seconds / _SAMPLES, 1)).not_done:
            samples.append(metrics.read())
            kept_mb, resident_mb = samples[-1].kept_bytes / 2**20, memory(follower.pid)["resident_mb"]
            progress(f"{kept_mb:.1f} MiB kept, {resident_mb:.0f} MiB resident")
    outcomes = sum((each.result() for each in viewers), Counter[str]())
    first, last = samples[0], metrics.read()
    return {
        "dashboards": min(outcomes["visits"], options.dashboards),
        **{name: outcomes[name] for name in _OUTCOMES},
        "reusing_reads_per_statement": (last.reusing_reads - first.reusing_reads) / outcomes["statements"],
        "reused_share_of_rows": last.reused_share(first),
        "kept_bytes": last.kept_bytes,
        "peak_kept_bytes": max(each.kept_bytes for each in (*samples, last)),
    }


def measure(options: argparse.Namespace) -> Figures:
    """Return the figures of a follower whose limit is a multiple of its idle size."""
    with loaded(workload(options.rows), reuse=True) as systems:
        systems.wait_for_kernels()
        idle_mb = memory(systems.follower.pid)["resident_mb"]
        limit_mb, metrics = round(options.factor * idle_mb), Metrics()
        with (
            patch.dict(os.environ, {VARIABLE: f"{limit_mb}MiB"}),
            restarted(
                systems.follower, systems.source, "crescando_postgres", metrics.option, reuse=True
            ) as follower,
        ):
            follower.catch_up(systems.source)
            systems.follower = follower
            systems.wait_for_kernels()
            progress(f"{options.viewers} viewers for {options.seconds:g} s under {limit_mb} MiB, with reuse")
            reset_peak(follower.pid)
            with writing(systems.workload.tables, systems.source, follower) as lag:
                figures = _watch(follower, metrics, options)
            systems.check_writes()
            return {"idle_mb": idle_mb, "limit_mb": limit_mb, **memory(follower.pid), **figures, **lag}


def main(arguments: Sequence[str] | None = None) -> int:
    """Print the results, and return 1 if a refused statement succeeded without reuse."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.refresh.memory", description=__doc__)
    parser.add_argument("--rows", type=int, default=1_000_000)
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--dashboards", type=int, default=1_000)
    parser.add_argument("--viewers", type=int, default=4)
    parser.add_argument("--factor", type=float, default=2.0, help="the limit over the idle follower's size")
    options = parser.parse_args(arguments)
    wait_for_kernels()
    results = measure(options)
    print(json.dumps(results, indent=1))
    return 1 if results["refused_only_with_reuse"] else 0


if __name__ == "__main__":
    sys.exit(main())
