"""Send the heaviest statements to a follower with little memory, while some clients stall or disconnect."""

import argparse
import json
import os
import threading
from collections import Counter
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from functools import partial
from random import Random
from typing import Any
from unittest.mock import patch

import psycopg

from benchmarks.dashboards import load
from benchmarks.dashboards.clients import run, server_client
from benchmarks.dashboards.measure import loaded
from benchmarks.dashboards.processes import memory, reset_peak
from benchmarks.dashboards.workload import Statement, Workload
from benchmarks.dashboards.writes import writing
from benchmarks.follow.systems import restarted
from benchmarks.mixes import whole_decks
from benchmarks.report import progress
from crescando.client.memory.host_memory import VARIABLE

HEAVY = "symmetric aggregate", "large groups", "a relationship", "multiplies", "to themselves", "rollup"
"""Parts of the names of the statements that need the most memory."""

TIMEOUT_S, STALL_S = 120, 20

N_RUDE = 8
"""Of the clients, this many never read a result: half stall before they disconnect, and half do not."""

EXPECTED = {"answered", "53200", "57014"}
"""The outcomes that are no fault: an answer, a refusal for memory, and the statement's timeout."""


def heavy_decks(workload: Workload) -> Iterator[list[Statement]]:
    """Yield the heavy statements of each deck."""
    for deck in workload.decks(0):
        yield [each for each in deck if any(part in each.name for part in HEAVY)]


def never_read(url: str, number: int, has_ended: threading.Event) -> int:
    """Request large results until the run has ended; return how many."""
    rng, n_sent = Random(number), 0
    while not has_ended.is_set():
        with closing(psycopg.connect(url)) as link:
            link.pgconn.send_query(f"SELECT * FROM orders WHERE id > {rng.randrange(1_000)}".encode())
            has_ended.wait(STALL_S if number % 2 else rng.random())
        n_sent += 1
    return n_sent


def measure(scale: float, seconds: float, n_clients: int, factor: float) -> dict[str, Any]:
    """Return the figures of a follower whose limit is `factor` times its idle size."""
    workload, has_ended = load.workload(scale), threading.Event()
    with loaded(workload) as systems:
        systems.wait_for_kernels()
        idle_mb = memory(systems.follower.pid)["resident_mb"]
        limit_mb = round(factor * idle_mb)
        with (
            patch.dict(os.environ, {VARIABLE: f"{limit_mb}MiB"}),
            restarted(systems.follower, systems.source, "crescando_postgres") as follower,
            ThreadPoolExecutor(N_RUDE) as threads,
        ):
            follower.catch_up(systems.source)
            systems.follower = follower
            systems.wait_for_kernels()
            progress(f"{n_clients} clients for {seconds:g} s under {limit_mb} MiB")
            reset_peak(follower.pid)
            with writing(workload.tables, systems.source, follower) as lag:
                rude = [threads.submit(never_read, follower.url, each, has_ended) for each in range(N_RUDE)]
                try:
                    stream = whole_decks(heavy_decks(workload), seconds, n_clients)
                    found = run(partial(server_client, follower.url, TIMEOUT_S), stream, n_clients - N_RUDE)
                finally:
                    has_ended.set()
            outcomes = Counter(
                each.result.sqlstate if each.has_failed else "answered" for each in found.executions
            )
            if unexpected := [
                x.result for x in found.executions if x.has_failed and x.result.sqlstate not in EXPECTED
            ]:
                raise AssertionError(
                    f"{len(unexpected)} statements had other errors, such as: {unexpected[0]}"
                )
            return {
                "idle_mb": idle_mb,
                "limit_mb": limit_mb,
                "outcomes": outcomes,
                "unread": sum(each.result() for each in rude),
                **found.figures(),
                **lag,
                **memory(follower.pid),
            }


def main(arguments: Sequence[str] | None = None) -> dict[str, Any]:
    """Run the benchmark, and print and return its results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.dashboards.overload", description=__doc__)
    parser.add_argument("--scale", type=float, default=1.0, help="1 has five million rows")
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--clients", type=int, default=64, help=f"{N_RUDE} of them never read")
    parser.add_argument("--factor", type=float, default=2.0, help="the limit over the idle follower's size")
    options = parser.parse_args(arguments)
    results = measure(options.scale, options.seconds, options.clients, options.factor)
    print(json.dumps(results, indent=1))
    return results


if __name__ == "__main__":
    main()
