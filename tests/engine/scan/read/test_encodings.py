"""Grouped and limited reads on the stored encodings equal the reference engine."""

from random import Random
from unittest.mock import patch

import numpy as np
import pytest

from crescando.compute import kernels
from crescando.compute.expressions.aggregate import finish
from crescando.compute.kernels import reducing
from crescando.compute.statement.shape import Aggregate, Kind, Projection, Shape, Sort
from crescando.engine.kv.engine import KvEngine
from crescando.engine.scan.match import comparisons, query_sets
from crescando.engine.scan.read import collector, totals
from crescando.errors import ReadFailedError
from crescando.schema import DataType
from crescando.types import FULL_RING
from tests.compute.compiled import using
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import quick_cover, scaled

INT64 = DataType.INT64
COLUMNS = {
    "same": (INT64, [2013]),
    "tiny": (DataType.INT8, [-128, 0, 127]),
    "short": (DataType.INT16, range(900, 990)),
    "medium": (DataType.INT32, range(-300, 5_000)),
    "three": (INT64, range(-400_000, 900_000)),
    "far": (INT64, range(2**55, 2**55 + 9)),
    "edge": (INT64, [2**63 - 1, 2**63 - 2, -(2**63)]),
    "cents": (DataType.FLOAT64, [-0.07, 0.0, 0.1, 19.99]),
    "whole": (DataType.FLOAT64, [-70_000.0, -1.0, 0.0, 3.0, 2.0**30]),
    "real": (DataType.FLOAT64, [5e-324, -1e300, 1e300, 1 / 3]),
    "odd": (DataType.FLOAT32, [np.nan, np.inf, -1.5]),
    "price": (DataType.decimal(9, 2), range(-50, 50)),
    "at": (DataType.TIMESTAMP, range(10**15, 10**15 + 10**8, 10**6)),
    "flag": (DataType.BOOL, [False, True]),
    "code": (DataType.STRING, ["b", "", "a", "é"]),
    "name": (DataType.STRING, [str(number) for number in range(5_000)]),
}


def answers(results):
    assert not results.failed
    found = {}
    for piece in (*results.rows, *results.partials):
        if results.rows:
            columns = piece.columns
        else:
            try:
                columns = [*piece.keys, *(finish(each, int(piece.offsets[-1])) for each in piece.states)]
            except ReadFailedError:
                return "overflow"
        rows = list(map(repr, zip(*(column.to_list() for column in columns), strict=True)))
        for number, start, stop in zip(piece.number, piece.offsets, piece.offsets[1:], strict=False):
            found[int(number)] = rows[start:stop] if results.rows else sorted(rows[start:stop])
    return found


def random_read(random, bench):
    columns = [bench.col(name) for name in random.sample(list(COLUMNS), 4)]
    where = apply(">=", bench.col("k"), par(0, INT64)) if random.random() < 0.3 else None
    if random.random() < 0.5:
        outputs = tuple(Projection(f"c{i}", each) for i, each in enumerate(columns[: random.randint(1, 4)]))
        order = tuple(Sort(i, random.random() < 0.5) for i in range(len(outputs)) if random.random() < 0.4)
        return Shape(Kind.READ, 1, 1, where, outputs, order=order[::-1], limit=par(1, INT64))
    aggregates = [Aggregate("count", None, "n")]
    for column in columns[1:3]:
        functions = ["count", "min", "max", "count_distinct"] + ["sum", "avg"] * column.type.is_number
        aggregates += [Aggregate(f, column, f"{f}{column.column}") for f in random.sample(functions, 2)]
    keys = tuple(columns[: random.randrange(3)])
    return Shape(
        Kind.READ, 1, 1, where, aggregates=tuple(aggregates[: random.choice((1, 5, 5))]), group_by=keys
    )


@quick_cover
@pytest.mark.parametrize("seed", range(scaled(3, 30)))
def test_every_encoding(seed, kernel_set):
    random = Random(seed)
    bench = Bench(table(*((name, kind) for name, (kind, _) in COLUMNS.items())), 211)
    reference = KvEngine()
    reference.set_ranges([FULL_RING])
    reference.create_table(bench.schema)

    def check(*operations):
        (expected,) = reference.execute(operations)
        assert answers(bench.run(*operations)) == answers(expected), operations

    columns = [(values, random.choice((0, 0, 0.02, 0.5, 0.99))) for _, values in COLUMNS.values()]
    rows = [
        (k, *(None if random.random() < nulls else random.choice(values) for values, nulls in columns))
        for k in range(450)
    ]
    check(bench.insert(*rows[:2]))
    check(bench.insert(*rows[2:]))
    delete = Shape(Kind.DELETE, 1, 1, apply("=", bench.col("k"), par(0, INT64)))
    for turn in range(60):
        shape = random_read(random, bench)
        batch = [bench.operation(shape, random.randrange(300), random.choice((0, 1, 5, 5, 30, 500)))]
        if turn >= 40:
            batch += [bench.operation(delete, random.randrange(450)), bench.operation(shape, 100, 3)]
        check(*batch)


def test_float_sums_are_identical_on_both_kernel_sets():
    random = np.random.default_rng(0)
    words = random.integers(-(2**63), 2**63, 9_000) >> random.choice((0, 0, 12, 63), 9_000)
    numbers = words.view(np.float64)[np.isfinite(words.view(np.float64))]
    groups = random.integers(0, 5, len(numbers))
    with using("numba"):
        found = kernels.selected(reducing.float_totals)(groups, numbers, 5)
    np.testing.assert_array_equal(found, reducing.float_totals(groups, numbers, 5))


@pytest.mark.parametrize("n_reads", [3, 8, 13])
def test_overlapping_reads_are_aggregated_together(n_reads, kernel_set, monkeypatch):
    monkeypatch.setattr(comparisons, "BITMAP_ROWS_MIN", 0)
    monkeypatch.setattr(query_sets, "ROWS_MIN", 1)
    monkeypatch.setattr(collector, "SHARED_MATCHES_MIN", (0, 0))
    random, bench = Random(n_reads), Bench(table(("a", INT64), ("b", INT64)), 4_096)
    rows = [(k, random.choice([None, 3, 5]), random.choice([None, k, 7_000])) for k in range(20_000)]
    bench.load(*rows)
    aggregates = tuple(Aggregate(each, bench.col("b"), each) for each in ("count", "sum", "min"))
    where = apply(">=", bench.col("k"), par(0, INT64))
    shape = Shape(Kind.READ, 1, 1, where, aggregates=aggregates, group_by=(bench.col("a"),))
    reads = [bench.operation(shape, random.randrange(9_000)) for _ in range(n_reads)]

    combine = totals.Totals.add_bitmaps
    with patch.object(totals.Totals, "add_bitmaps", autospec=True, side_effect=combine) as combined:
        found = answers(bench.run(*reads))

    assert combined.called
    for read in reads:
        matches = rows[read.parameters[0] :]
        values = {key: [b for _, a, b in matches if a == key and b is not None] for key in (None, 3, 5)}
        assert found[read.number] == sorted(repr((key, len(x), sum(x), min(x))) for key, x in values.items())
