"""The runs on one size of the tables."""

import os
import re
import signal
import time
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from itertools import chain, islice
from pathlib import Path
from statistics import median

from benchmarks.dashboards import answers
from benchmarks.dashboards.clients import Run, duckdb_client, run, server_client
from benchmarks.dashboards.measure import Figures, Systems, loaded
from benchmarks.dashboards.processes import cpu_seconds
from benchmarks.dashboards.workload import Statement
from benchmarks.dashboards.writes import writing
from benchmarks.follow.systems import TIMEOUT_S, Served
from benchmarks.mixes import whole_decks
from benchmarks.peers.processes import Group
from benchmarks.peers.result import PeerError
from benchmarks.refresh.counters import Metrics
from benchmarks.refresh.sales import PANELS, dashboard, drop_time_zone, for_duckdb, refreshes, workload
from benchmarks.report import progress
from benchmarks.shared.pgbench import MAX_SCRIPTS

WITHOUT_REUSE = "-c crescando.reuse=off"

SETTINGS = {"new": WITHOUT_REUSE, "refresh": ""}
"""The session's options for new questions and for refreshes."""

LATENCY_REFRESHES = 7

_PGBENCH_TIMEOUT_S = 900


def _count_sockets(pid: int) -> int:
    return sum(each.is_socket() for each in Path(f"/proc/{pid}/fd").iterdir())


def view(follower: Served, n_viewers: int, seconds: int, settings: str) -> Figures:
    """Refresh with pgbench, without pauses. Each viewer completes its last refresh."""
    command = ["pgbench", "-n", "--random-seed=1", f"-c{n_viewers}", f"-T{seconds + _PGBENCH_TIMEOUT_S}"]
    with closing(Group("viewers")) as group:
        for number, panels in enumerate(islice(refreshes(0), MAX_SCRIPTS)):
            path = group.folder / f"{number}.sql"
            path.write_text("".join(f"{each.sql};\n" for each in panels), encoding="utf-8")
            command.append(f"-f{path}")
        environment = {"PGOPTIONS": f"-c TimeZone=UTC {settings}"}
        process = group.start("pgbench", [*command, follower.url], environment=environment)
        # The time limit of pgbench includes connecting, so the run is timed here.
        group.wait_until(lambda: _count_sockets(process.pid) >= n_viewers, "connections", TIMEOUT_S)
        before_s = cpu_seconds(follower.pid)
        time.sleep(seconds)
        process.send_signal(signal.SIGALRM)
        status = process.wait(_PGBENCH_TIMEOUT_S)
        used_s, output = cpu_seconds(follower.pid) - before_s, group.log("pgbench").read_text()
    rates = re.findall(r"(?m)^tps = ([\d.]+)", output)
    if status or not rates:
        raise PeerError(f"pgbench did not complete its refreshes:\n{output[:2000]}")
    n_statements = len(PANELS) * int(re.findall(r"actually processed: (\d+)", output)[0])
    return {
        "statements": n_statements,
        "rate": len(PANELS) * float(rates[0]),
        "cpu_ms": 1e3 * used_s / n_statements,
    }


def _on_server(url: str, statements: Sequence[Statement], n_clients: int = 1, settings: str = "") -> Run:
    found = run(partial(server_client, url, TIMEOUT_S, settings), statements, n_clients)
    for each in found.executions:
        if each.has_failed:
            raise PeerError(f"{each.statement.name} failed: {each.result}")
    return found


def _latencies_ms(found: Run) -> dict[str, float]:
    return {
        name: 1e3 * median(each.seconds for each in found.executions if each.statement.name == name)
        for name in PANELS
    }


def _answers(follower: Served) -> tuple[Run, list[Statement]]:
    """Return the follower's answers, and the panels with the time at which it gave them.

    A transaction fixes now(), so the follower runs the very statements whose results it has kept.
    """
    begin, clock, commit = (Statement(sql, sql) for sql in ("BEGIN", "SELECT now()", "COMMIT"))
    found = _on_server(follower.url, [begin, clock, *dashboard(), commit])
    (now,) = found.executions[1].result.fetchone()
    panels = [each._replace(sql=each.sql.replace("now()", f"TIMESTAMPTZ '{now}'")) for each in dashboard()]
    return Run(found.executions[2:-1], found.seconds), panels


def _duckdb_runs(systems: Systems, seconds: float, n_viewers: int) -> dict[int, Run]:
    """Compare the answers before any write, and return a run for each number of connections."""
    drop_time_zone(systems.duckdb)
    connect = partial(duckdb_client, systems.duckdb)
    ours, panels = _answers(systems.follower)
    answers.compare("DuckDB", run(connect, map(for_duckdb, panels), 1), ours)
    return {
        n: run(connect, map(for_duckdb, whole_decks(refreshes(n), seconds, n * len(PANELS))), n)
        for n in (1, 2, 4)
        if n <= n_viewers
    }


def _source_runs(systems: Systems, panels: Sequence[Statement]) -> dict[int, Run]:
    """Refresh once on one connection with parallel workers, and once per core without them."""
    n_cores = min(os.cpu_count() or 1, 8)
    return {
        n_connections: _on_server(
            systems.source.url,
            [each for each in panels for _ in range(n_connections)],
            n_connections,
            f"-c random_page_cost=1.1 -c max_parallel_workers_per_gather={n_workers}",
        )
        for n_connections, n_workers in ((1, n_cores), (n_cores, 0))
    }


def measure(n_rows: int, seconds: int, viewers: Sequence[int]) -> Figures:
    """Return the figures of one size. Only the follower runs during the writes."""
    metrics, latencies = Metrics(), {}
    runs: list[Figures] = [{"viewers": each} for each in viewers]
    with loaded(workload(n_rows), options=[metrics.option], reuse=True) as systems:
        follower = systems.follower
        systems.wait_for_kernels()
        progress("running DuckDB")
        peers = {"duckdb": _duckdb_runs(systems, seconds / 4, max(viewers))}
        with writing(systems.workload.tables, systems.source, follower) as lag:
            for kind, settings in SETTINGS.items():
                # These refreshes also warm the plans and the kept results.
                panels = list(chain.from_iterable(islice(refreshes(0), LATENCY_REFRESHES)))
                latencies[kind] = _latencies_ms(_on_server(follower.url, panels, 1, settings))
                for each in runs:
                    before = metrics.read()
                    each[kind] = view(follower, each["viewers"], seconds, settings)
                    each[kind]["reused_share"] = metrics.read().reused_share(before)
                    figures = ", ".join(f"{name} {value:.4g}" for name, value in each[kind].items())
                    progress(f"{kind}, viewers {each['viewers']}, {figures}")
        if any(each["new"]["reused_share"] for each in runs):
            raise AssertionError("the follower has reused results although reuse was off")
        progress("running the source")
        before = metrics.read()
        ours, panels = _answers(follower)
        after = metrics.read()
        peers["source"] = _source_runs(systems, panels)
        n_compared = answers.compare("crescando", ours, peers["source"][1])
    for peer, found in peers.items():
        latencies[peer] = _latencies_ms(found[1])
        for each in runs:
            each[peer] = max(found[n].rate for n in found if n <= each["viewers"])
    return {
        "rows": n_rows,
        "runs": runs,
        "latencies_ms": latencies,
        "compared": n_compared,
        "compared_reused_share": after.reused_share(before),
        "kept_bytes": after.kept_bytes,
        **lag,
    }
