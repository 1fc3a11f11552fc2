"""Measure statements of many kinds against DuckDB, with one client and with many."""

import argparse
import asyncio
import json
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from statistics import geometric_mean
from typing import Any

import duckdb
import numpy as np

import crescando
from benchmarks.kernels import wait_for_kernels
from benchmarks.report import machine, out_path, progress
from benchmarks.shared.workloads import COLUMNS, JOINS, SINGLE, Call, Dataset, check, dataset

PEERS = ("duckdb", "postgresql")
SECTIONS = ("kinds", "mixed", "latency")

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


def verify(store: Any, link: Any, data: Dataset, kind: str, clients: int) -> tuple[Call, Any]:
    """Compare answers from a whole batch, and a lone one, with DuckDB's; return the lone one."""
    calls = list(islice(data.calls(kind, 9), clients))
    handles = [store.sql_nowait(*call) for call in calls]
    answers = [(call, handle.result().rows()) for call, handle in zip(calls, handles, strict=True)]
    lone = calls[-1], store.sql(*calls[-1]).rows()
    for call, rows in (*answers[:: -(-clients // _CHECKED)], lone):
        check(kind, call, rows, link.execute(*call).fetchall(), "DuckDB")
    return lone


def measure(
    data: Dataset, kinds: list[str], sections: list[str], seconds: float, clients: int
) -> dict[str, Any]:
    """Load a dataset into both systems and run the selected sections."""
    found: dict[str, Any] = {"rows": len(data.large), "kinds": {}, "answers": {}}
    with crescando.open() as store, duckdb.connect(config={"threads": 2}) as link:
        data.load(store)
        link.from_arrow(data.large).create(data.name)
        link.from_arrow(data.small).create("small")
        link.execute("CHECKPOINT")
        for kind in kinds if "kinds" in sections else ():
            progress(f"{data.name}: {kind}")
            n_clients = min(clients, 64) if kind in JOINS else clients
            found["answers"][kind] = verify(store, link, data, kind, n_clients)
            one, two = (duckdb_rate(link, [data.calls(kind, i) for i in range(n)], seconds) for n in (1, 2))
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
    if rates := found["kinds"].values():
        found["geometric mean"] = {key: geometric_mean(x[key] for x in rates) for key in next(iter(rates))}
    return found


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
    for flag, choices in (("tables", tuple(COLUMNS)), ("kinds", SINGLE + JOINS), ("sections", SECTIONS)):
        parser.add_argument(f"--{flag}", nargs="+", choices=choices, default=choices)
    parser.add_argument("--copies", type=int, default=10)
    parser.add_argument("--clients", type=int, default=256)
    parser.add_argument("--seconds", type=float, default=1.0, help="submission time per measurement")
    parser.add_argument("--quick", action="store_true", help="one copy and a fifth of the time")
    parser.add_argument("--out", type=Path, help="the JSON file; the plot is written beside it")
    parser.add_argument("--peers", nargs="+", choices=PEERS, default=PEERS, help="DuckDB always runs")
    args = parser.parse_args()
    copies, seconds = (1, args.seconds / 5) if args.quick else (args.copies, args.seconds)
    wait_for_kernels()
    setting, out = machine(), out_path(args.out, "shared.json")
    results = {
        name: measure(dataset(name, copies), args.kinds, args.sections, seconds, args.clients)
        for name in args.tables
    }
    answers = {name: found.pop("answers") for name, found in results.items()}
    if "postgresql" in args.peers and "kinds" in args.sections:
        from benchmarks.shared.postgres import postgres_rates

        for name, found in results.items():
            progress(f"{name}: PostgreSQL")
            theirs = postgres_rates(dataset(name, copies), answers[name], seconds)
            theirs["geometric mean"] = geometric_mean(theirs.values())
            for kind, rates in {**found["kinds"], "geometric mean": found["geometric mean"]}.items():
                rates.update(postgresql=theirs[kind], ratio_postgresql=rates["many"] / theirs[kind])
    out.write_text(json.dumps({**results, "setting": setting}, indent=2) + "\n", encoding="utf-8")
    print(
        "| Table | Kind | DuckDB | Best | One | Many | Ratio, one | Ratio, many | PostgreSQL | Ratio |\n"
        + "|---" * 10
        + "|"
    )
    for name, found in results.items():
        for kind, rates in [*found["kinds"].items(), ("geometric mean", found.get("geometric mean", {}))]:
            print("|", " | ".join([name, kind, *(f"{x:,.2f}" for x in rates.values())]), "|")
    for name, found in results.items():
        print(f"\n{name}:", {key: x for key, x in found.items() if key not in ("kinds", "geometric mean")})
    if "kinds" in args.sections:
        plot(results, out.with_suffix(".png"))


if __name__ == "__main__":
    main()
