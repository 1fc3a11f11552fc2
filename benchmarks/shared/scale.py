"""Time and memory at ten times the rows: ``python -m benchmarks.shared.scale``. Requires Linux."""

import argparse
import ctypes
import gc
import time
from itertools import islice
from pathlib import Path

import crescando
from benchmarks.kernels import wait_for_kernels
from benchmarks.report import progress
from benchmarks.shared.workloads import JOINS, SINGLE, Dataset, dataset


def resident(field: str) -> int:
    """Return ``VmRSS`` or its peak, ``VmHWM``, in bytes."""
    lines = Path("/proc/self/status").read_text(encoding="ascii").splitlines()
    return 1024 * next(int(line.split()[1]) for line in lines if line.startswith(field))


def settle() -> int:
    """Return freed memory to the system, reset the peak, and return the resident size."""
    gc.collect()
    ctypes.CDLL(None).malloc_trim(0)
    Path("/proc/self/clear_refs").write_text("5", encoding="ascii")
    return resident("VmRSS")


def measure(data: Dataset, times: int, clients: int) -> tuple[int, dict[str, tuple[float, int]]]:
    """Return the store's bytes and, by kind, the best time of a batch and its peak working memory."""
    before, found = settle(), {}
    with crescando.open() as store:
        data.load(store, times)
        store.sql(*next(data.calls("count")))
        size = settle() - before
        for kind in (*SINGLE, *JOINS, "mixed-updates"):
            progress(f"{times * len(data.large):,} rows: {kind}")
            calls = list(islice(data.calls(kind), min(clients, 64) if kind in JOINS else clients))
            trials = []
            for _ in range(3):
                idle, began = settle(), time.perf_counter()
                for handle in [store.sql_nowait(*call) for call in calls]:
                    handle.result(600)
                trials.append((time.perf_counter() - began, resident("VmHWM") - idle))
            found[kind] = min(seconds for seconds, _ in trials), max(peak for _, peak in trials)
    return size, found


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--copies", type=int, default=10)
    parser.add_argument("--clients", type=int, default=256)
    args = parser.parse_args()
    wait_for_kernels()
    data = dataset("flights", args.copies)
    (small, first), (large, second) = (measure(data, times, args.clients) for times in (1, 10))
    print(f"Store: {small / 1e6:,.0f} MB and {large / 1e6:,.0f} MB ({large / small:.1f} times)\n")
    print(
        "| Kind | Seconds | Ten times the rows | Ratio | Working MB | Ten times the rows |\n"
        + "|---" * 6
        + "|"
    )
    for kind, (seconds, peak) in first.items():
        more, higher = second[kind]
        times = f"{seconds:.2f} | {more:.2f} | {more / seconds:.1f}"
        print(f"| {kind} | {times} | {peak / 1e6:.0f} | {higher / 1e6:.0f} |")


if __name__ == "__main__":
    main()
