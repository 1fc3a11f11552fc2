"""Measure statements of many kinds, embedded and through the server, against DuckDB and PostgreSQL."""

import argparse
import asyncio
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice
from pathlib import Path
from statistics import geometric_mean
from typing import Any

import duckdb
import numpy as np

import crescando
from benchmarks.kernels import wait_for_kernels
from benchmarks.mixes import Mix, mix_table
from benchmarks.report import machine, out_path, progress
from benchmarks.reuse import without_reuse
from benchmarks.shared.events import KINDS, events
from benchmarks.shared.pgbench import pgbench_unavailable
from benchmarks.shared.workloads import COLUMNS, JOINS, SINGLE, Call, Dataset, check, dataset

PEERS = ("duckdb", "postgresql")
SECTIONS = ("shuffled", "kinds", "mixed", "latency", "server")

_CHECKED = 16
"""The answers of a batch that DuckDB computes too."""


async def drive(store: Any, calls: Iterator[Call], clients: int, seconds: float) -> list[float]:
    """Submit statements for `seconds`, await the outstanding ones, and return all latencies."""
    end, latencies = time.perf_counter() + seconds, []

    async def client() -> None:
        for call in calls:
            began = time.perf_counter()
            result = await store.sql_nowait(*call)
            if isinstance(result, crescando.Answer):
                result.rows()
            latencies.append(time.perf_counter() - began)
            if time.perf_counter() >= end:
                return

    await asyncio.gather(*(client() for _ in range(clients)))
    return latencies


def store_rate(store: Any, calls: Iterator[Call], clients: int, seconds: float) -> float:
    """Return crescando's statements per second."""
    began = time.perf_counter()
    return len(asyncio.run(drive(store, calls, clients, seconds))) / (time.perf_counter() - began)


def duckdb_rate(link: Any, streams: list[Iterator[Call]], seconds: float) -> float:
    """Return DuckDB's statements per second with one cursor per stream."""
    began = time.perf_counter()

    def client(calls: Iterator[Call]) -> int:
        done = 0
        with link.cursor() as cursor:
            while not done or time.perf_counter() < began + seconds:
                cursor.execute(*next(calls)).fetchall()
                done += 1
        return done

    with ThreadPoolExecutor(len(streams)) as pool:
        return sum(pool.map(client, streams)) / (time.perf_counter() - began)


def best_duckdb_rate(link: Any, data: Dataset, kind: str, n_cursors: int, seconds: float) -> float:
    """Return the rate of DuckDB's fastest spelling of a kind."""
    return max(
        duckdb_rate(link, [map(spelled, data.calls(kind, i)) for i in range(n_cursors)], seconds)
        for spelled in data.duckdb_spellings(kind)
    )


def verify(store: Any, link: Any, data: Dataset, kind: str, clients: int) -> list[tuple[Call, Any]]:
    """Compare answers from a whole batch, and a lone one, with DuckDB's; return all, the lone one last."""
    calls = list(islice(data.calls(kind, 9), clients))
    handles = [store.sql_nowait(*call) for call in calls]
    answers = [(call, handle.result().rows()) for call, handle in zip(calls, handles, strict=True)]
    lone = calls[-1], store.sql(*calls[-1]).rows()
    for call, rows in (*answers[:: -(-clients // _CHECKED)], lone):
        for spelled in data.duckdb_spellings(kind):
            check(kind, call, rows, link.execute(*spelled(call)).fetchall(), "DuckDB")
    return [*answers, lone]


def measure_server(
    store: Any, link: Any, data: Dataset, clients: dict[str, int], seconds: float, answers: dict[str, Any]
) -> dict[str, Any]:
    """Return the embedded and the served rate of each kind, and add an answer of each to `answers`."""
    from crescando_postgres.server import ServerThread

    from benchmarks.shared.server import served_rate, verify_served

    found = {}
    with ServerThread(store) as server:
        for kind, n_clients in clients.items():
            progress(f"{data.name}: {kind}, server")
            batch = verify(store, link, data, kind, n_clients)
            verify_served(server.conninfo, kind, batch)
            answers[kind] = batch[-1]
            embedded = store_rate(store, data.calls(kind), n_clients, seconds)
            served = served_rate(server.conninfo, data, kind, n_clients, embedded * seconds)
            found[kind] = {"embedded": embedded, "server": served, "ratio_embedded": served / embedded}
    return found


def means(kinds: dict[str, dict[str, Any]]) -> dict[str, float]:
    """Return the geometric mean of each figure over the kinds."""
    keys = [key for key, x in next(iter(kinds.values())).items() if not isinstance(x, str)]
    return {key: geometric_mean(rates[key] for rates in kinds.values()) for key in keys}


def measure(
    data: Dataset, kinds: list[str], sections: list[str], seconds: float, clients: int
) -> dict[str, Any]:
    """Load a dataset into both systems and run the selected sections."""
    found: dict[str, Any] = {"rows": len(data.large), "kinds": {}, "answers": {}}
    clients_of = {kind: min(clients, 64) if kind in JOINS else clients for kind in kinds}
    with (
        crescando.open(**without_reuse()) as store,
        duckdb.connect(config={"threads": 2}) as link,
    ):
        data.load(store)
        data.load_duckdb(link)
        link.execute("CHECKPOINT")
        for kind, n_clients in clients_of.items() if "kinds" in sections else ():
            progress(f"{data.name}: {kind}")
            # The first statement of a kind computes the function results that later ones find cached.
            began = time.perf_counter()
            store.sql(*next(data.calls(kind, 8))).rows()
            found.setdefault("first statement, s", {})[kind] = round(time.perf_counter() - began, 3)
            found["answers"][kind] = verify(store, link, data, kind, n_clients)[-1]
            one, two = (best_duckdb_rate(link, data, kind, n, seconds) for n in (1, 2))
            alone, many = (store_rate(store, data.calls(kind), n, seconds) for n in (1, n_clients))
            best = max(one, two)
            found["kinds"][kind] = {
                "duckdb_one": one,
                "duckdb_best": best,
                "one": alone,
                "many": many,
                "ratio_one": alone / one,
                "ratio_many": many / best,
            }
        streams = [partial(data.calls, kind) for kind in kinds]
        # The kinds of events have several spellings for DuckDB, and no updates.
        has_mix = "shuffled" in sections and data.name in COLUMNS
        if has_mix:
            progress(f"{data.name}: shuffled")
            mix = Mix(streams, link, 3 * seconds)
            mix.verify(store, lambda call, ours, theirs: check("", call, ours, theirs, "DuckDB"))
            found["shuffled"] = {"quiet": mix.measure(store)}
        # Before the sections that update rows, since PostgreSQL must reproduce the answers.
        if "server" in sections:
            found["server"] = measure_server(store, link, data, clients_of, seconds, found["answers"])
        if data.name not in COLUMNS:
            return found
        if has_mix:
            found["shuffled"]["written"] = mix.measure(store, data.calls("key-update"))
        if "mixed" in sections:
            found["mixed"] = {
                kind: store_rate(store, data.calls(kind), clients, 3 * seconds)
                for kind in ("mixed", "mixed-updates")
            }
        for kind in ("key-read", "key-update") if "latency" in sections else ():
            for label, heavy in (("quiet", 0), ("loaded", min(clients, 64))):
                probes, load = data.calls(kind), data.calls("mixed")
                duration = (4 if heavy else 1) * seconds
                with store.session(f"{kind}-{label}") as session, ThreadPoolExecutor(1) as pool:
                    background = pool.submit(store_rate, store, load, heavy, duration)
                    took = asyncio.run(drive(session, probes, 1, duration))
                    background.result()
                found[f"{kind} {label}"] = {
                    "median_ms": float(np.median(took)) * 1e3,
                    "p99_ms": float(np.percentile(took, 99)) * 1e3,
                    "samples": len(took),
                }
    return found


def add_postgres(data: Dataset, found: dict[str, Any], seconds: float) -> None:
    """Add PostgreSQL's rates to the measurements of a dataset."""
    from benchmarks.shared.postgres import best_pgbench_rate, loaded, psycopg_rate

    progress(f"{data.name}: PostgreSQL")
    with loaded(data, found["answers"]) as peer:
        for kind, rates in found["kinds"].items():
            theirs = psycopg_rate(peer, data, kind, seconds)
            rates.update(postgresql=theirs, ratio_postgresql=rates["many"] / theirs)
        for kind, rates in found.get("server", {}).items():
            theirs, best = best_pgbench_rate(peer, data, kind, seconds)
            rates.update(postgresql=theirs, postgresql_best=best, ratio_postgresql=rates["server"] / theirs)


def plot(results: dict[str, Any], path: Path) -> None:
    """Plot the ratios to DuckDB by kind."""
    from matplotlib.figure import Figure

    axes = (figure := Figure(layout="constrained")).subplots()
    for name, found in results.items():
        for key in ("one", "many"):
            axes.semilogx(
                [x[f"ratio_{key}"] for x in found["kinds"].values()],
                list(found["kinds"]),
                "o",
                label=f"{name}, {key}",
            )
    axes.axvline(1, color="grey")
    axes.set_xlabel("Rate relative to DuckDB")
    axes.legend(title="Table, clients")
    figure.savefig(path)


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    kinds_of = {**dict.fromkeys(COLUMNS, SINGLE + JOINS), "events": KINDS}
    for flag, choices in (("tables", [*kinds_of]), ("kinds", SINGLE + JOINS + KINDS), ("sections", SECTIONS)):
        parser.add_argument(f"--{flag}", nargs="+", choices=choices, default=choices)
    parser.add_argument("--copies", type=int, default=10)
    parser.add_argument("--clients", type=int, default=256)
    parser.add_argument("--seconds", type=float, default=1.0, help="submission time per measurement")
    parser.add_argument("--quick", action="store_true", help="one copy and a fifth of the time")
    parser.add_argument("--out", type=Path, help="the JSON file; the plot is written beside it")
    parser.add_argument("--peers", nargs="+", choices=PEERS, default=PEERS, help="DuckDB always runs")
    args = parser.parse_args()
    copies, seconds = (1, args.seconds / 5) if args.quick else (args.copies, args.seconds)
    sections = list(args.sections)
    if "server" in sections and (reason := pgbench_unavailable()):
        progress(f"skipping the server: {reason}")
        sections.remove("server")
    wait_for_kernels()
    extra: dict[str, Any] = {"setting": machine()}
    out, results = out_path(args.out, "shared.json"), {}
    for name in args.tables:
        if not (kinds := [kind for kind in args.kinds if kind in kinds_of[name]]):
            continue
        data = dataset(name, copies) if name in COLUMNS else events(100_000 * copies)
        found = results[name] = measure(data, kinds, sections, seconds, args.clients)
        if "postgresql" in args.peers and found["answers"]:
            add_postgres(data, found, seconds)
        del found["answers"]
        if "kinds" in sections:
            found["geometric mean"] = means(found["kinds"])
        if "server" in sections:
            found["server"]["geometric mean"] = means(found["server"])
    if "server" in sections:
        from benchmarks.shared.server import IDLE_CONNECTIONS, idle_megabytes, report

        progress("idle connections")
        extra["idle_connections_mb"] = idle_megabytes(IDLE_CONNECTIONS)
    out.write_text(json.dumps({**results, **extra}, indent=2) + "\n", encoding="utf-8")
    if mixes := {name: found["shuffled"] for name, found in results.items() if "shuffled" in found}:
        print(mix_table(mixes), end="\n\n")
    if "kinds" in sections:
        print("The best case, with all clients sending one kind of statement:\n")
        print(
            "| Table | Kind | DuckDB | Best | One | Many | Ratio, one | Ratio, many | PostgreSQL | Ratio |\n"
            + "|---" * 10
            + "|"
        )
        for name, found in results.items():
            for kind, rates in [*found["kinds"].items(), ("geometric mean", found["geometric mean"])]:
                print("|", " | ".join([name, kind, *(f"{x:,.2f}" for x in rates.values())]), "|")
    for name, found in results.items():
        tabulated = ("shuffled", "kinds", "geometric mean", "server")
        print(f"\n{name}:", {key: x for key, x in found.items() if key not in tabulated})
    if "server" in sections:
        print("\n" + report(results, extra["idle_connections_mb"]))
    if "kinds" in sections:
        plot(results, out.with_suffix(".png"))


if __name__ == "__main__":
    main()
