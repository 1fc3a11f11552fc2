"""Measure a web application on a shared directory and on SQLite (rates), then reload and kill it (faults)."""

import argparse
import asyncio
import json
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np

import crescando
from benchmarks.report import save
from benchmarks.reuse import announce
from benchmarks.web import data
from benchmarks.web.clients import RESET, VISITS, Clients, mix, reads_by_key
from benchmarks.web.server import SERVERS, Server, serving
from crescando.tools.demo.flights import N_FLIGHTS, load_flights
from crescando.tools.demo.queries import Query, sample_rows

Sample = list[dict[str, Any]]


async def _timed(
    server: Server, statements: Iterator[Query], n_clients: int, seconds: float
) -> tuple[float, Clients]:
    clients, began_s = Clients(server, statements, n_clients), time.monotonic()
    async with clients.running():
        await asyncio.sleep(seconds)
    if clients.errors:
        raise RuntimeError(f"requests have failed: {dict(clients.errors)}")
    return round(len(clients.latencies_s) / (time.monotonic() - began_s), 1), clients


async def rates(name: str, folder: Path, sample: Sample, options: argparse.Namespace) -> dict[str, Any]:
    """Return the requests per second of both systems, and compare their answers."""
    found: dict[str, Any] = {}
    answers = []
    for system in ("crescando", "sqlite"):
        with serving(name, folder / f"flights.{system}", options.workers) as server:
            await _timed(
                server, mix(sample, options.rows, 0), options.workers * 2, options.seconds
            )  # Warm-up.
            mixed, clients = await _timed(
                server, mix(sample, options.rows, 1), options.clients, options.seconds
            )
            by_key, _ = await _timed(server, reads_by_key(options.rows), options.clients, options.seconds / 4)
        found[system] = {"mix": mixed, "by_key": by_key}
        answers.append(clients.answers)
    ours, theirs = answers
    common = ours.keys() & theirs.keys()
    ratios = {kind: round(rate / found["sqlite"][kind], 2) for kind, rate in found["crescando"].items()}
    return found | {
        "ratios": ratios,
        "compared": len(common),
        "differing": sum(ours[x] != theirs[x] for x in common),
    }


async def faults(name: str, folder: Path, sample: Sample, options: argparse.Namespace) -> dict[str, Any]:
    """Return the errors and latencies during reloads and during kills, and check the stored rows."""
    found: dict[str, Any] = {}
    with serving(name, folder / "flights.crescando", options.workers) as server:
        await server.request(RESET)
        clients = Clients(server, mix(sample, options.rows, 2), options.clients)
        for fault in (clients.reload, clients.kill_holder):
            async with clients.running():
                for _ in range(options.faults):
                    await fault()
            p50_s, p99_s, max_s = np.percentile(clients.latencies_s, [50, 99, 100]).round(2).tolist()
            figures = {"answered": len(clients.latencies_s), "p50_s": p50_s, "p99_s": p99_s, "max_s": max_s}
            found[fault.__name__] = figures | {"unread": server.n_unread, "errors": dict(clients.errors)}
            server.n_unread = 0
            clients.errors.clear()
            clients.latencies_s.clear()
    with crescando.open(folder / "flights.crescando", read_only=True) as store:
        return found | {"writes": clients.check_writes(dict(store.sql(VISITS).rows()))}


def main(arguments: list[str] | None = None) -> dict[str, Any]:
    parts = {"rates": rates, "faults": faults}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rows", type=int, default=5_000_000)
    parser.add_argument("--workers", type=int, default=4)
    parser.add_argument("--clients", type=int, default=64)
    parser.add_argument("--seconds", type=float, default=20)
    parser.add_argument("--faults", type=int, default=30, help="the number of reloads, and of kills")
    parser.add_argument("--only", nargs="+", choices=list(parts), default=list(parts))
    parser.add_argument("--servers", nargs="+", choices=list(SERVERS), default=list(SERVERS))
    parser.add_argument("--folder", type=Path, help="keep the databases here, and use them again")
    parser.add_argument("--out", type=Path, help="write the JSON object to this file")
    options = parser.parse_args(arguments)
    announce()
    results = {}
    with tempfile.TemporaryDirectory() as temporary:
        folder = (options.folder or Path(temporary)).absolute()
        flights = load_flights(min(options.rows, N_FLIGHTS))
        if not (folder / "flights.crescando").exists():
            data.load_store(folder / "flights.crescando", flights, options.rows)
        if "rates" in options.only and not (folder / "flights.sqlite").exists():
            data.load_sqlite(folder / "flights.sqlite", flights, options.rows)
        sample = sample_rows(flights, 0)
        del flights
        for part in options.only:
            for name in options.servers:
                found = results[f"{part} {name}"] = asyncio.run(parts[part](name, folder, sample, options))
                print(part, name, json.dumps(found), flush=True)
    save(options.out, "web.json", results)
    return results


if __name__ == "__main__":
    main()
