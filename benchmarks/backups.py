"""The bytes and the time of incremental backups, as shares of a full one."""

import argparse
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

import crescando
from benchmarks.launched import Cluster

INSERTS, UPDATES = 10_000, 1_000

RECENT_ROWS = 100_000
"""The updates of recent rows choose among this many."""

_TOTALS = "SELECT count(*), sum(id), sum(amount), sum(length(url)) FROM events"


def _insert(store: Any, start: int, stop: int, rng: np.random.Generator) -> None:
    for first in range(start, stop, 1_000_000):
        ids = np.arange(first, min(first + 1_000_000, stop))
        pages = pa.array(rng.integers(0, 1_000_000, len(ids))).cast(pa.string())
        rows = {
            "id": ids,
            "at": pa.array(1_700_000_000_000_000 + ids * 50_000, pa.timestamp("us", "UTC")),
            "visitor": rng.integers(0, 5_000_000, len(ids)),
            "amount": rng.integers(0, 100_000, len(ids)),
            "url": pc.binary_join_element_wise("https://shop.example/item", pages, "/"),
        }
        store.table("events").insert(pa.table(rows)).result()


def _measure(store: Any, folder: Path, n_rows: int) -> Iterator[tuple[str, int, float]]:
    """Yield the name, the bytes and the seconds of each backup, and then check the last one."""

    def back_up(name: str) -> tuple[str, int, float]:
        before, began = _size(folder), time.perf_counter()
        crescando.backup(store, folder)
        took_s = time.perf_counter() - began
        return name, _size(folder) - before, took_s

    rng = np.random.default_rng(0)
    store.sql(
        "CREATE TABLE events (id bigint PRIMARY KEY, at timestamptz, visitor int, amount int, url text)"
    )
    _insert(store, 0, n_rows, rng)
    yield back_up("full")
    yield back_up("unchanged")
    for name, n_eligible in ("recent updates", RECENT_ROWS), ("scattered updates", n_rows):
        _insert(store, n_rows, n_rows := n_rows + INSERTS, rng)
        for key in (n_rows - 1 - rng.integers(0, n_eligible, UPDATES)).tolist():
            store.sql("UPDATE events SET amount = amount + 1 WHERE id = ?", (key,))
        yield back_up(name)
    with crescando.open() as restored:
        crescando.restore(restored, folder)
        if restored.sql(_TOTALS).rows() != store.sql(_TOTALS).rows():
            raise AssertionError("the restored table differs")


def _size(folder: Path) -> int:
    return sum(each.stat().st_size for each in folder.rglob("*") if each.is_file())


def _report(title: str, backups: Iterator[tuple[str, int, float]]) -> None:
    found = list(backups)
    _, full_bytes, full_s = found[0]
    for name, n_bytes, took_s in found:
        shares = f"{n_bytes / full_bytes:.2%} of the bytes, {took_s / full_s:.1%} of the time"
        print(f"{title}, {name}: {n_bytes / 1e6:,.1f} MB in {took_s:.2f} s; {shares}", flush=True)


def main(arguments: Sequence[str] | None = None) -> None:
    """Measure an embedded store and three replicas."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.backups", description=__doc__)
    parser.add_argument("--rows", type=int, default=20_000_000)
    n_rows = parser.parse_args(arguments).rows
    with tempfile.TemporaryDirectory() as folder, crescando.open(Path(folder, "db")) as store:
        _report("embedded", _measure(store, Path(folder, "backups"), n_rows))
    with tempfile.TemporaryDirectory() as folder, closing(Cluster(3, 3, is_durable=True)) as cluster:
        cluster.wait_until_quiet()
        _report("three replicas", _measure(cluster.store, Path(folder), n_rows))


if __name__ == "__main__":
    main()
