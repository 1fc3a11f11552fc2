"""Measure star, TPC-H and random joins in an embedded store against DuckDB, and compare the answers."""

import argparse
import json
import math
import os
import tracemalloc
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import count, islice
from pathlib import Path
from random import Random
from statistics import geometric_mean
from typing import Any

import duckdb

import crescando
from benchmarks.joins import ad_hoc, star, tpch
from benchmarks.joins.data import Schema, generate
from benchmarks.kernels import wait_for_kernels
from benchmarks.mixes import Mix, Rates, mix_table
from benchmarks.report import machine, markdown, out_path, progress
from benchmarks.reuse import without_reuse
from benchmarks.shared.__main__ import duckdb_rate, store_rate
from benchmarks.shared.workloads import Call

SECTIONS = "star", "three", "updates", "tpch", "growth", "shuffled", "random"

CLIENTS = 64

_CHECKED = 3
"""The answers of a batch that DuckDB computes too."""

Query = Callable[[Random], str]
Figures = dict[str, dict[str, float]]


def calls(query: Query, seed: int = 0, update: Query | None = None) -> Iterator[Call]:
    """Yield statements with random constants; with `update`, every tenth is one."""
    rng = Random(seed)
    return (((update if update and n % 10 == 9 else query)(rng), ()) for n in count())


def check(sql: str, found: Sequence[Any], expected: Sequence[Any]) -> None:
    """Raise an error unless two results have the same rows. DuckDB's means and quotients are floats."""

    def is_same(ours: Any, theirs: Any) -> bool:
        is_float = isinstance(theirs, float) and ours is not None
        return math.isclose(ours, theirs, rel_tol=1e-9) if is_float else bool(ours == theirs)

    pairs = zip(
        *(sorted(rows, key=lambda row: [(x is None, x) for x in row]) for rows in (found, expected)),
        strict=False,
    )
    if len(found) != len(expected) or not all(all(map(is_same, *pair)) for pair in pairs):
        raise AssertionError(f"crescando and DuckDB give different answers to {sql}")


def verify(store: Any, link: Any, query: Query) -> bool:
    """Compare answers from a batch, and a lone one, with DuckDB's; return whether the store runs it alone."""
    batch = [sql for sql, _ in islice(calls(query, 9), 8)]
    handles = [store.sql_nowait(sql) for sql in batch]
    answers = [handle.result(600).rows() for handle in handles]
    for sql, rows in (
        *zip(batch[-_CHECKED:], answers[-_CHECKED:], strict=True),
        (batch[0], store.sql(batch[0]).rows()),
    ):
        check(sql, rows, link.execute(sql).fetchall())
    return "native" in store.sql(f"EXPLAIN {batch[0]}").rows()[0][0]


def measure(store: Any, link: Any, queries: dict[str, Query], seconds: float, peer: Figures) -> Figures:
    """Return the rates of each query. `peer` holds DuckDB's, and receives those that it lacks."""
    found = {}
    for name, query in queries.items():
        is_native = verify(store, link, query)
        if name not in peer:
            one, two = (duckdb_rate(link, [calls(query, i) for i in range(n)], seconds) for n in (1, 2))
            peer[name] = {"duckdb_one": one, "duckdb_best": max(one, two)}
        alone, many = (store_rate(store, calls(query), n, seconds) for n in (1, CLIENTS))
        ratios = {
            "ratio_one": alone / peer[name]["duckdb_one"],
            "ratio_many": many / peer[name]["duckdb_best"],
        }
        found[name] = {**peer[name], "one": alone, "many": many, **ratios, "is_native": is_native}
        progress(f"{name}: " + ", ".join(f"{key} {x:.3g}" for key, x in found[name].items()))
    return found


def with_updates(
    store: Any, queries: dict[str, Query], scale: float, seconds: float, peer: Figures
) -> Figures:
    """Return the rate of queries while a tenth of the statements are updates. DuckDB's is without any."""
    found = {}
    for name, query in queries.items():
        many = 0.9 * store_rate(
            store, calls(query, update=partial(star.update, scale=scale)), CLIENTS, seconds
        )
        found[name] = {"many": many, "ratio_many": many / peer[name]["duckdb_best"]}
    return found


def footprint(store: Any, queries: dict[str, Query], rates: Figures) -> dict[str, float]:
    """Return the time of one statement of each query, and the largest memory that one of them allocates."""
    peak = 0
    for query in queries.values():
        tracemalloc.start()
        store.sql(query(Random(0)))
        peak = max(peak, tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    return {"seconds": sum(1 / each["one"] for each in rates.values()), "peak_bytes": peak}


def shuffled(
    store: Any, link: Any, queries: Sequence[Query], update: Query, seconds: float
) -> dict[str, Rates]:
    """Compare the answers to a shuffled mix with DuckDB's, and return its rates without and with writes."""
    mix = Mix([partial(calls, query) for query in queries], link, 4 * seconds)
    mix.verify(store, lambda call, ours, theirs: check(call[0], ours, theirs))
    return {"quiet": mix.measure(store), "written": mix.measure(store, calls(update))}


def run_random(folder: Path, scale: float, seconds: float) -> dict[str, Rates]:
    """Load the tables of the random joins into both systems, and run their mix."""
    schema, queries = ad_hoc.generate(folder, scale), [partial(ad_hoc.query, days=x) for x in ad_hoc.PERIODS]
    with (
        duckdb.connect(config={"threads": os.cpu_count() or 1}) as link,
        crescando.open(timeout_s=600, **without_reuse()) as store,
    ):
        progress(f"random joins, scale {scale:g}")
        link.execute("SET enable_progress_bar = false")
        schema.load_duckdb(link)
        schema.load(store, link)
        return shuffled(store, link, queries * _CHECKED, partial(ad_hoc.update, scale=scale), seconds)


def run_schema(name: str, schema: Schema, scale: float, options: argparse.Namespace) -> dict[str, Any]:
    """Load a schema into both systems, and run its sections."""
    queries: dict[str, Query] = (
        star.QUERIES if name == "star" else {x: partial(_scaled, y, scale) for x, y in tpch.QUERIES.items()}
    )
    queries = {key: each for key, each in queries.items() if key in (options.queries or queries)}
    found: dict[str, Any] = {}
    peer: Figures = {}
    is_main = scale == options.scale
    seconds = options.seconds * (1 if is_main else 0.2)
    with duckdb.connect(config={"threads": os.cpu_count() or 1}) as link:
        link.execute("SET enable_progress_bar = false")
        schema.load_duckdb(link)
        with crescando.open(timeout_s=600, **without_reuse()) as store:
            progress(f"{name}, scale {scale:g}")
            schema.load(store, link)
            found[name] = measure(store, link, queries, seconds, peer)
            if "growth" in options.only:
                found[f"{name} footprint"] = footprint(store, queries, found[name])
            if is_main and "shuffled" in options.only:
                update = partial(star.update if name == "star" else tpch.update, scale=scale)
                found[f"{name} shuffled"] = shuffled(store, link, list(queries.values()), update, seconds)
            if name == "star" and is_main and "updates" in options.only:
                found["updates"] = with_updates(store, queries, scale, seconds, peer)
        if name == "star" and is_main and "three" in options.only:
            with crescando.open(storages=3, timeout_s=600, **without_reuse()) as store:
                progress("star, three storage processes")
                schema.load(store, link)
                found["three"] = measure(store, link, queries, seconds, peer)
                if "updates" in options.only:
                    found["three, updates"] = with_updates(store, queries, scale, seconds, peer)
    return found


def _scaled(query: Callable[[Random, float], str], scale: float, rng: Random) -> str:
    return query(rng, scale)


def _mean(figures: Figures, key: str) -> float:
    return geometric_mean(each[key] for each in figures.values())


def tables(results: dict[str, Any]) -> Iterator[str]:
    """Yield the results as Markdown."""
    if mixes := {name: found for name, found in results.items() if name.endswith(" shuffled")}:
        yield mix_table(mixes)
    if results.keys() & {"star", "tpch"}:
        yield "The best case, with all clients sending one kind of query:"
    titles = {"duckdb_one": "DuckDB, 1 client", "one": "1 client", "ratio_one": "Ratio"}
    titles |= {"duckdb_best": "DuckDB, best", "many": f"{CLIENTS} clients", "ratio_many": "Ratio"}
    for name in (each for each in ("star", "tpch") if each in results):
        rows = [
            [
                query + ("" if x["is_native"] else " (in DuckDB)"),
                *(f"{x[key]:.3g}" if x[key] < 1000 else f"{x[key]:,.0f}" for key in titles),
            ]
            for query, x in results[name].items()
        ]
        rows.append(["Geometric mean", *(f"{_mean(results[name], key):.3g}" for key in titles)])
        yield markdown(["Star query" if name == "star" else "TPC-H query", *titles.values()], rows)
    labels = {"three": "Three storage processes", "updates": "10% updates", "three, updates": "Both"}
    rows = [
        [
            label,
            f"{_mean(results[key], 'ratio_one'):.2g}" if key == "three" else "",
            f"{_mean(results[key], 'ratio_many'):.3g}",
            f"{min(each['ratio_many'] for each in results[key].values()):.2g}",
        ]
        for key, label in labels.items()
        if key in results
    ]
    if rows:
        yield markdown(["Star queries", "1 client", f"{CLIENTS} clients", "Lowest query"], rows)
    for name, growth in results.get("growth", {}).items():
        time, memory = growth["seconds"], growth["peak_bytes"]
        yield f"{name} with ten times the rows: {time:.1f} times the time, {memory:.1f} times the memory"


def main(arguments: Sequence[str] | None = None) -> dict[str, Any]:
    """Run the benchmark, and print and return its results."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.joins", description=__doc__)
    parser.add_argument("--scale", type=float, default=1.0, help="the scale factor; 1 has six million facts")
    parser.add_argument("--seconds", type=float, default=0.8, help="the duration of each measurement")
    parser.add_argument("--quick", dest="scale", action="store_const", const=0.1, help="use scale 0.1")
    parser.add_argument("--only", nargs="+", choices=SECTIONS, default=SECTIONS)
    parser.add_argument("--queries", nargs="+", help="run only these, such as 3.1 or 18")
    parser.add_argument(
        "--out", type=Path, help="write the JSON object to this file; the data is kept beside it"
    )
    options = parser.parse_args(arguments)
    out = out_path(options.out, "joins.json")
    wait_for_kernels()
    results: dict[str, Any] = {"machine": machine(), "duckdb": duckdb.__version__, "scale": options.scale}
    names = ["star"] * bool({"star", "three", "updates"} & set(options.only)) + ["tpch"] * (
        "tpch" in options.only
    )
    for name in names:
        results |= run_schema(name, generate(out.parent, options.scale)[name], options.scale, options)
        if "growth" in options.only:
            scale, key = options.scale / 10, f"{name} footprint"
            small = run_schema(name, generate(out.parent, scale)[name], scale, options)[key]
            results.setdefault("growth", {})[name] = {x: results[key][x] / small[x] for x in small}
    if "random" in options.only:
        results["random joins shuffled"] = run_random(out.parent, options.scale, options.seconds)
    out.write_text(json.dumps(results, indent=1))
    print("\n\n".join(tables(results)))
    return results


if __name__ == "__main__":
    main()
