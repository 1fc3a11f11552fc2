"""The memory, disk space and times of the manual's planning table, for each gigabyte of values."""

import argparse
import json
import re
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pyarrow as pa

import crescando
from benchmarks.launched import Cluster
from benchmarks.paper.plan import Plan
from benchmarks.paper.workloads import create_tickets
from benchmarks.report import progress, save
from benchmarks.tickets.generate import tickets, value_bytes
from crescando.composition.runtime.interpreter import tune_interpreter

GB = 1e9


class Figures(dict[str, float]):
    """Seconds and gigabytes, by name."""

    @contextmanager
    def timing(self, name: str) -> Iterator[None]:
        """Record the duration of a block."""
        began = time.perf_counter()
        yield
        self[f"{name}, s"] = took_s = time.perf_counter() - began
        progress(f"{name}: {took_s:.1f} s")


def _files_gb(folder: Path) -> float:
    by_inode = {each.stat().st_ino: each.stat().st_size for each in folder.rglob("*")}
    return sum(by_inode.values()) / GB


def _peak_gb(pid: int) -> float:
    [kibibytes] = re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{pid}/status").read_text())
    return 1024 * int(kibibytes) / GB


def _check(store: Any, rows: pa.Table) -> None:
    found = store.sql("SELECT count(*), sum(miles) FROM tickets").rows()
    if found != [(len(rows), rows["miles"].to_numpy().sum())]:
        raise AssertionError(f"the row count and sum of {len(rows)} tickets are {found}")


def measure_embedded(rows: pa.Table, folder: Path, figures: Figures) -> None:
    """Load a directory, and open it again."""
    with figures.timing("load an embedded store"), crescando.open(folder) as store:
        create_tickets(store, rows)
    with figures.timing("open an embedded store"), crescando.open(folder) as store:
        _check(store, rows)


def measure_cluster(rows: pa.Table, backup: Path, figures: Figures) -> None:
    """Take three replicas through each operation, without clients."""
    with closing(Cluster(3, 3, restarts=True, is_durable=True)) as cluster:
        cluster.wait_until_quiet()
        control = cluster.store.cluster
        with figures.timing("load three replicas"):
            create_tickets(cluster.store, rows)
        cluster.wait_until_quiet()
        figures["stored rows, GB"] = max(x.get("memory_bytes", 0) for x in control.statistics().values()) / GB
        figures["data directory, GB"] = _files_gb(cluster.directory("s1"))
        with figures.timing("back up"):
            crescando.backup(cluster.store, backup)
        figures["backup, GB"] = _files_gb(backup)
        for name, loses_files in ("restart a node", False), ("refill a node", True):
            with figures.timing(name):
                cluster.kill([control.status().ring[0].process], loses_files=loses_files)
            cluster.wait_until_quiet()
        figures["peak of a storage node, GB"] = max(map(_peak_gb, cluster.pids.values()))
        figures["peak of a router, GB"] = _peak_gb(cluster.pids["r1"])
        cluster.stop()
        with figures.timing("start the cluster"):
            cluster.launch()
            _check(cluster.store, rows)
        cluster.store.drop_table("tickets")
        cluster.wait_until_quiet()
        with figures.timing("restore three replicas"):
            crescando.restore(cluster.store, backup)
        _check(cluster.store, rows)


def _measure(n_rows: int) -> Figures:
    rows = tickets(n_rows)
    figures = Figures({"values, GB": value_bytes(rows) / GB})
    with tempfile.TemporaryDirectory() as folder:
        measure_embedded(rows, Path(folder, "store"), figures)
        measure_cluster(rows, Path(folder, "backup"), figures)
    return figures


def main(arguments: Sequence[str] | None = None) -> None:
    """Print each figure for a nearly empty table, for the whole one, and their difference per gigabyte."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.planning", description=__doc__)
    parser.add_argument("--rows", type=int, default=Plan.use_case_rows)
    parser.add_argument("--out", type=Path, help="write the JSON object to this file")
    options = parser.parse_args(arguments)
    whole, empty, results = _measure(options.rows), _measure(100), {}
    for name, total in whole.items():
        per_gb = (total - empty[name]) / whole["values, GB"]
        found = results[name] = {"fixed": empty[name], "per_gb": per_gb, "total": total}
        print(f"{name:28}", json.dumps({key: round(value, 2) for key, value in found.items()}))
    save(options.out, "planning.json", results)


if __name__ == "__main__":
    tune_interpreter()
    main()
