"""The memory that an engine needs for the tickets.

Rules of the file: ours is measured in a process of its own, with one thread,
since memory is what the operating system says it is: resident pages after the
load and without the Arrow table, less those before either. The engine's own
account stands beside it. Run as a program, this module is that process.
"""

import argparse
import ctypes
import gc
import json
import os
import subprocess
import sys
from contextlib import suppress
from typing import Any

import pyarrow as pa

from benchmarks.engine.plan import Stock
from benchmarks.report import ROOT
from benchmarks.tickets.generate import tickets, value_bytes
from benchmarks.verdicts import Goal, Outcome, judge
from crescando.compute import kernels
from crescando.compute.warming import VARIABLE, warm_kernels

PIECE_ROWS = 1 << 18

TIMEOUT_S = 900


def measure_memory(stock: Stock) -> Outcome:
    """Measure memory relative to the size of the values."""
    sizes = _in_a_process_of_its_own(stock)
    ratio = max(sizes["resident"], sizes["accounted"]) / sizes["values"]
    return judge(
        [
            Goal(
                "memory relative to the values",
                ratio,
                0.8,
                0.6,
                is_ceiling=True,
                unjudged=stock.plan.unjudged(),
            )
        ],
        bytes_per_row={name: round(size / stock.plan.rows, 1) for name, size in sizes.items()},
    )


def _in_a_process_of_its_own(stock: Stock) -> dict[str, Any]:
    command = [sys.executable, "-m", "benchmarks.engine.loading"]
    command += [str(stock.plan.rows), str(stock.plan.seed)]
    # The system's allocator gives pages back, so that what is resident is what is in use.
    environment = {**os.environ, "ARROW_DEFAULT_MEMORY_POOL": "system", "OMP_NUM_THREADS": "1"}
    if kernels.active() == "numpy":
        environment[VARIABLE] = "numpy"
    done = subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
    )
    if done.returncode:
        raise RuntimeError(f"the loading process failed:\n{done.stderr[-1500:]}")
    told: dict[str, Any] = json.loads(done.stdout)
    return told


def resident_bytes() -> int:
    """Give the resident pages of this process, after giving back what is free."""
    gc.collect()
    pa.default_memory_pool().release_unused()
    with suppress(AttributeError, OSError):  # Not every C library can.
        ctypes.CDLL(None).malloc_trim(0)
    with open("/proc/self/statm", encoding="ascii") as statm:
        return int(statm.read().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def load_once(n_rows: int, seed: int) -> dict[str, Any]:
    """Load an engine, and return the bytes of the values, of its resident pages and by its own count."""
    from benchmarks.engine.engine_side import EngineSide, slices_of

    pa.set_cpu_count(1)
    warming = warm_kernels()
    if warming is not None:
        warming.join()
    EngineSide(tickets(min(n_rows, 1_000), seed + 1))  # Whatever is imported or compiled at first use.
    before = resident_bytes()
    table = tickets(n_rows, seed)
    n_value_bytes = value_bytes(table)
    side = EngineSide(table.slice(0, 0))
    for piece in slices_of(table, PIECE_ROWS):
        side.load(piece)
    del table, piece
    resident = resident_bytes() - before
    return {"values": n_value_bytes, "resident": resident, "accounted": side.engine.statistics()["bytes"]}


def main() -> None:
    """Be the process that loads."""
    parser = argparse.ArgumentParser()
    for name in ("rows", "seed"):
        parser.add_argument(name, type=int)
    options = parser.parse_args()
    print(json.dumps(load_once(options.rows, options.seed)))


if __name__ == "__main__":
    main()
