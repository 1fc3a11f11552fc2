"""Run one SQLAlchemy application on each database: time its operations, compare results, and load it."""

import argparse
import sys
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from random import Random
from statistics import median
from typing import Any

from benchmarks.kernels import wait_for_kernels
from benchmarks.orm import checks, operations, sqlite
from benchmarks.orm.data import n_accounts
from benchmarks.orm.targets import NAMES, Target, started
from benchmarks.peers.databases import postgres_server
from benchmarks.report import machine, markdown, progress, save
from benchmarks.reuse import announce

type Medians = dict[str, dict[str, float]]


def differences(label: str, results: dict[str, Any]) -> list[str]:
    """Describe each target's result that differs from the first target's."""
    (first, expected), *others = results.items()
    return [
        f"{label}: {name} returned {result!s:.300}, but {first} {expected!s:.300}"
        for name, result in others
        if result != expected
    ]


def measure(targets: dict[str, Target], n_rows: int, n_rounds: int) -> tuple[Medians, list[str]]:
    """Return the median milliseconds by operation and target, and the results that differ."""
    times: dict[str, dict[str, list[float]]] = {}
    failures, random = [], Random(0)
    for number in range(n_rounds + 1):  # The first round is a warm-up.
        calls = list(operations.one_round(number, n_rows))
        times = times or {label: defaultdict(list) for label, *_ in calls}
        for label, *call in random.sample(calls, len(calls)):
            names = [name for name in targets if name != "sqlite" or label not in sqlite.OMITTED]
            runs = {name: targets[name].timed(*call) for name in random.sample(names, len(names))}
            for name in names if number else ():
                times[label][name].append(1000 * runs[name][1])
            failures += differences(label, {name: runs[name][0] for name in names}) if names else []
    return {label: {name: median(ms) for name, ms in row.items()} for label, row in times.items()}, failures


def compare(targets: dict[str, Target], n_rows: int) -> list[str]:
    """Describe the responses that differ between the targets or are server errors."""
    found = {name: checks.responses(target, n_rows) for name, target in targets.items()}
    failures = []
    for label in next(iter(found.values()), ()):
        results = {name: each[label] for name, each in found.items()}
        failures += differences(label, results)
        failures += [f"{label}: {name} failed: {each}" for name, each in results.items() if _failed(each)]
    return failures


def _failed(result: Any) -> bool:
    return (
        any(map(_failed, result))
        if isinstance(result, list)
        else isinstance(result, tuple) and result[0] == 500
    )


def table(medians: Medians, names: list[str]) -> str:
    rows = []
    for label, ms in medians.items():
        ratio = f"{ms['embedded'] / ms['server']:.2f}" if {"embedded", "server"} <= ms.keys() else "-"
        rows.append([label, *(f"{ms[name]:,.2f}" if name in ms else "-" for name in names), ratio])
    return markdown(["Median, ms", *names, "embedded/server"], rows)


def main(arguments: list[str] | None = None) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.orm", description=__doc__)
    parser.add_argument("--rows", type=int, default=3_000_000, help="the number of events")
    parser.add_argument("--rounds", type=int, default=7, help="the rounds of timed operations")
    parser.add_argument("--requests", type=int, default=40, help="the requests of each thread under load")
    parser.add_argument("--only", nargs="+", choices=NAMES, default=NAMES)
    parser.add_argument("--out", type=Path, help="write the JSON object to this file")
    options = parser.parse_args(arguments)
    if options.rounds >= n_accounts(options.rows) // 2:
        parser.error("each round deletes an account; use fewer --rounds or more --rows")
    names, setting, n_sent = list(options.only), machine() | {"rows": options.rows}, {}
    if "postgres" in names and (reason := postgres_server.unavailable()):
        progress(f"without PostgreSQL: {reason}")
        names.remove("postgres")
    announce()
    wait_for_kernels()
    with ExitStack() as stack:
        progress("filling and migrating")
        with ThreadPoolExecutor(len(names)) as pool:
            filled = pool.map(stack.enter_context, [started(name, options.rows) for name in names])
        targets = dict(zip(names, filled, strict=True))
        # The timing comes first, while SQLite still has the same rows as the others.
        progress("timing the operations")
        medians, failures = measure(targets, options.rows, options.rounds)
        targets.pop("sqlite", None)
        progress("comparing the responses")
        failures += compare(targets, options.rows)
        for name, target in targets.items():
            progress(f"{checks.THREADS} threads during ingestion: {name}")
            n_sent[name], failed = checks.under_load(target, options.rows, options.requests)
            failures += [f"{name} under load: {each}" for each in failed]
    print(table(medians, names), f"\nRequests under load: {n_sent}", *failures, sep="\n")
    print(f"Failed requests and differences: {len(failures)}")
    save(
        options.out, "orm.json", {"ms": medians, "requests": n_sent, "failures": failures, "setting": setting}
    )
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
