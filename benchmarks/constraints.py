"""Measure batches of inserts with one UNIQUE and one FOREIGN KEY constraint against the same without them."""

import argparse
import statistics
import time
from contextlib import suppress
from typing import Any

import numpy as np
import pyarrow as pa

import crescando
from benchmarks.kernels import wait_for_kernels
from benchmarks.report import markdown, progress
from benchmarks.reuse import without_reuse
from crescando.errors import ConstraintError

BATCH_ROWS, CUSTOMERS = 1_000, 10_000
RATIO_MIN, SLOWDOWN_MAX = 0.3, 11.0

CLAUSES = {"plain": ("", ""), "constrained": ("UNIQUE", "REFERENCES customers")}


def orders(start: int, stop: int, code_type: str) -> pa.Table:
    """Return orders with ascending ids, and unique codes in no order, so that no block can be skipped."""
    ids = np.arange(start, stop)
    codes = pa.array(ids * 2_654_435_761 % 2**32)
    rng = np.random.default_rng(start)
    return pa.table(
        {
            "id": ids,
            "code": codes.cast(pa.string()) if code_type == "TEXT" else codes,
            "customer": rng.integers(CUSTOMERS, size=len(ids)),
            "total": rng.random(len(ids)),
        }
    )


def is_refused(table: Any, rows: pa.Table) -> bool:
    with suppress(ConstraintError):
        table.insert(rows).result()
        return False
    return True


def measure(n_rows: int, code_type: str, storages: int, n_batches: int) -> dict[str, float]:
    """Return the median seconds per batch on each table. Both take the same batches, in alternating order."""
    times: dict[str, list[float]] = {name: [] for name in CLAUSES}
    with crescando.open(storages=storages, timeout_s=600, **without_reuse()) as store:
        store.sql("CREATE TABLE customers (id BIGINT PRIMARY KEY)")
        store.table("customers").insert({"id": np.arange(CUSTOMERS)}).result()
        for name, (unique, references) in CLAUSES.items():
            store.sql(
                f"CREATE TABLE {name} (id BIGINT PRIMARY KEY, code {code_type} {unique}, "
                f"customer BIGINT {references}, total FLOAT8)"
            )
            for start in range(0, n_rows, 50_000):
                store.table(name).insert(orders(start, min(start + 50_000, n_rows), code_type)).result()
        for number in range(n_batches):
            batch = orders(n_rows + number * BATCH_ROWS, n_rows + (number + 1) * BATCH_ROWS, code_type)
            for name in list(CLAUSES)[:: -1 if number % 2 else 1]:
                table, began_s = store.table(name), time.perf_counter()
                assert table.insert(batch).result().affected == BATCH_ROWS
                times[name].append(time.perf_counter() - began_s)
        fresh = orders(
            2 * n_rows + n_batches * BATCH_ROWS, 2 * n_rows + n_batches * BATCH_ROWS + 1, code_type
        )
        repeated = fresh.set_column(1, "code", orders(0, 1, code_type)["code"])
        for rows in (repeated, fresh.set_column(2, "customer", [[CUSTOMERS]])):
            assert is_refused(store.table("constrained"), rows), "a constraint was not enforced"
    return {name: statistics.median(each) for name, each in times.items()}


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m benchmarks.constraints", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="a tenth of the rows")
    n_rows = 10_000 if parser.parse_args().quick else 100_000
    wait_for_kernels()
    lines = []
    for code_type, storages in (("BIGINT", 1), ("TEXT", 1), ("TEXT", 3)):
        progress(f"{code_type} codes, {storages} storage processes")
        small, large = (measure(each, code_type, storages, 21) for each in (n_rows, 10 * n_rows))
        cells = [
            f"{1e3 * x['constrained']:.1f} ms, {x['plain'] / x['constrained']:.2f}×" for x in (small, large)
        ]
        lines.append(
            [code_type, str(storages), *cells, f"{large['constrained'] / small['constrained']:.1f}×"]
        )
    sizes = [f"{each:,} rows" for each in (n_rows, 10 * n_rows)]
    print(markdown(["Unique column", "Storage processes", *sizes, "Slowdown"], lines))
    print(
        f"Targets: {RATIO_MIN}× the rate without constraints; {SLOWDOWN_MAX:g}× slower at ten times the rows."
    )


if __name__ == "__main__":
    main()
