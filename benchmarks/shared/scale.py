"""Time and memory at ten times the rows: ``python -m benchmarks.shared.scale``. Requires Linux."""

import argparse
import ctypes
import gc
import time
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

import crescando
from benchmarks.kernels import wait_for_kernels
from benchmarks.reuse import without_reuse
from benchmarks.shared.workloads import JOINS, SINGLE, Call, dataset


def resident(field: str) -> int:
    """Return ``VmRSS`` or its peak, ``VmHWM``, in bytes."""
    lines = Path("/proc/self/status").read_text(encoding="ascii").splitlines()
    return 1024 * next(int(line.split()[1]) for line in lines if line.startswith(field))


def settle() -> int:
    """Return freed memory to the system, reset the peak, and return the resident size."""
    gc.collect()
    pa.default_memory_pool().release_unused()
    ctypes.CDLL(None).malloc_trim(0)
    Path("/proc/self/clear_refs").write_text("5", encoding="ascii")
    return resident("VmRSS")


def run_batch(store: Any, calls: list[Call]) -> tuple[float, int]:
    """Return the time of some statements that are submitted together, and their peak working memory."""
    idle, began = settle(), time.perf_counter()
    for handle in [store.sql_nowait(*call) for call in calls]:
        handle.result(600)
    return time.perf_counter() - began, resident("VmHWM") - idle


def size(store: Any) -> int:
    """Return the bytes that a store reports for its tables."""
    return sum(each.get("bytes", 0) for each in store.cluster.statistics().values())


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--copies", type=int, default=10)
    parser.add_argument("--clients", type=int, default=256)
    args = parser.parse_args()
    wait_for_kernels()
    data = dataset("flights", args.copies)
    with crescando.open(**without_reuse()) as small, crescando.open(**without_reuse()) as large:
        for store, times in ((small, 1), (large, 10)):
            data.load(store, times)
            store.sql(f"SELECT id FROM {data.name} WHERE id = -1")  # Builds the key locators.
        print(f"Tables: {size(small) / 1e6:,.0f} MB and {size(large) / 1e6:,.0f} MB\n")
        print("| Kind | Seconds | Ten times the rows | Ratio | Working MB | Ten times the rows |")
        print("|---" * 6 + "|")
        for kind in (*SINGLE, *JOINS, "mixed-updates"):
            calls = list(islice(data.calls(kind), min(args.clients, 64) if kind in JOINS else args.clients))
            # The stores alternate, since the speed of a shared machine drifts.
            trials = np.array([[run_batch(store, calls) for store in (small, large)] for _ in range(3)])
            (first, second), (peak, higher) = np.median(trials[:, :, 0], axis=0), trials[:, :, 1].max(axis=0)
            seconds = f"{first:.2f} | {second:.2f} | {second / first:.1f}"
            print(f"| {kind} | {seconds} | {peak / 1e6:.0f} | {higher / 1e6:.0f} |")


if __name__ == "__main__":
    main()
