"""Workloads that invite indexes which cannot pay, in an embedded store with and without any."""

import time
from collections.abc import Callable, Iterator
from random import Random
from typing import Any
from unittest.mock import patch

import numpy as np

import crescando
from benchmarks.report import progress
from benchmarks.reuse import without_reuse
from crescando.engine import index_keeper

N_COLUMNS = 100

LOOKUPS_PER_REWRITE = 20

type Workload = Callable[[Any, int, int], Iterator[tuple[str, list[int]]]]
"""Fills a store with some rows, and yields some decks of statements."""


def _create(store: Any, columns: dict[str, Any]) -> None:
    store.sql(f"CREATE TABLE t (id bigint PRIMARY KEY, {', '.join(f'{name} bigint' for name in columns)})")
    store.table("t").insert({"id": np.arange(len(columns["c0"])), **columns})
    store.sql("CREATE INDEX ON t (c0)")


def _common_value(store: Any, n_rows: int, n_decks: int) -> Iterator[tuple[str, list[int]]]:
    values, random = np.random.default_rng(1).integers(n_rows, size=n_rows), Random(1)
    _create(store, {"c0": np.where(values % 10 == 0, values, -1)})
    for _ in range(20 * n_decks):
        value = 10 * random.randrange(n_rows // 10) if random.random() < 0.1 else -1
        yield "SELECT count(*), max(id) FROM t WHERE c0 = ?", [value]


def _rewritten(store: Any, n_rows: int, n_decks: int) -> Iterator[tuple[str, list[int]]]:
    random = Random(1)
    _create(store, {"c0": np.random.default_rng(1).integers(n_rows, size=n_rows)})
    for _ in range(n_decks):
        for _ in range(LOOKUPS_PER_REWRITE):
            yield "SELECT id FROM t WHERE c0 = ?", [random.randrange(n_rows)]
        yield "UPDATE t SET c0 = c0 + ?", [1]


def _many_columns(store: Any, n_rows: int, n_decks: int) -> Iterator[tuple[str, list[int]]]:
    generator, random = np.random.default_rng(1), Random(1)
    _create(store, {f"c{each}": generator.integers(n_rows, size=n_rows) for each in range(N_COLUMNS)})
    for _ in range(n_decks * N_COLUMNS):
        yield f"SELECT id FROM t WHERE c{random.randrange(N_COLUMNS)} = ?", [random.randrange(n_rows)]


WORKLOADS: dict[str, Workload] = {
    "One very common value": _common_value,
    "A table that is rewritten": _rewritten,
    "A hundred columns": _many_columns,
}


def _cpu_s(workload: Workload, n_rows: int, n_decks: int) -> float:
    with crescando.open(**without_reuse()) as store:
        statements = list(workload(store, n_rows, n_decks))
        began_s = time.process_time()
        for sql, parameters in statements:
            store.sql(sql, parameters)
        return time.process_time() - began_s


def compare(n_rows: int, n_decks: int) -> dict[str, float]:
    """Return the CPU time of each workload, with all builds, over that of an engine which builds no index."""
    ratios = {}
    for name, workload in WORKLOADS.items():
        progress(name)
        with patch.object(index_keeper, "INDEXED_ROWS_MIN", 1 << 62):
            without_s = _cpu_s(workload, n_rows, n_decks)
        ratios[name] = _cpu_s(workload, n_rows, n_decks) / without_s
    return ratios
