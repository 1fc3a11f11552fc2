"""The sorts of small and of large results return the same order. The former takes a fixed number of calls."""

from decimal import Decimal
from random import Random
from unittest.mock import Mock

import numpy as np
import pytest

import crescando
from crescando.catalog.datatypes.vardecimal import VARDECIMAL, pack
from crescando.client.data import sorting
from crescando.client.execution import clauses
from crescando.client.execution.clauses import sort_and_slice
from crescando.compute.columns import radix
from crescando.compute.guard import GUARD, call_with
from crescando.compute.statement.shape import Column, column_of
from crescando.engine.scan.read import rowset
from crescando.expressions.values.columns import concatenate
from crescando.query.execute.interpreter.vectors import numbered, ordered
from crescando.schema import DataType
from tests.compute.compiled import using
from tests.engine.workbench import count_calls
from tests.scale import scaled
from tests.sql.paths import in_duckdb

NUMBERS = ["1", "1.0", "1.00", "-1.0", "-1", "0", "0.00", "NaN", "-1e30", "1.0000000000000000000001", "0.5"]

CHOICES = {
    DataType.BOOL: [True, False],
    DataType.INT16: range(-100, 100),
    DataType.INT64: [-(2**63), 2**63 - 1, -1, 0, 1],
    DataType.FLOAT32: [0.0, -0.0, -1.5, 0.25, float("inf"), -float("inf"), float("nan")],
    DataType.STRING: ["", "a", "a\0", "ab", "\uffff", "\U00010000", *map(str, range(200))],
    DataType.BYTES: [b"", b"\0", b"\x7f", b"\x80", b"\xff\0"],
    VARDECIMAL: [pack(Decimal(each)) for each in NUMBERS],
}


def generated(rng, n_rows):
    kind = rng.choice(list(CHOICES))
    choices = [*CHOICES[kind][: rng.choice([1, 3, 1_000])], *[None] * rng.choice([0, 1, 5])]
    return column_of(kind, rng.choices(choices, k=n_rows))


def compare(seeds):
    for seed in seeds:
        rng = Random(seed)
        n_rows = rng.choice([0, 1, 2, 9, 70, 300, 1_000])
        keys = [(generated(rng, n_rows), rng.random() < 0.5) for _ in range(rng.randint(1, 4))]
        columns = [Column(DataType.INT64, np.arange(n_rows)), *(column for column, _ in keys)]
        page = (
            rng.choice([None, 0, 1, 10, 100, 2**63 - 1]),
            rng.choice([0, 0, 3, 80]),
            rng.randint(0, len(keys)),
        )
        with using("numpy"):
            rows = sort_and_slice(columns, keys, *page)[0].to_list()
        with using("numba"):
            found = sort_and_slice(columns, keys, *page)
        for column, own in zip(columns, found, strict=True):
            assert repr(own.to_list()) == repr(list(map(column.to_list().__getitem__, rows))), seed


def test_both_kernel_sets_agree():
    compare(range(scaled(300, 10_000)))


@pytest.mark.parametrize("seed", range(scaled(4, 100)))
def test_the_radix_sort_agrees_with_python(seed, monkeypatch):
    rng = Random(seed)
    for _ in range(25):
        monkeypatch.setattr(radix, "_BLOCK_ROWS", rng.choice([8, 100, 1 << 15]))
        monkeypatch.setattr(radix, "_FEW_STRINGS", rng.choice([-100, 4, 64]))
        n_rows, prefix = rng.choice([2, 60, 400]), rng.randbytes(rng.choice([0, 7, 30]))
        makers = {
            DataType.BYTES: lambda: prefix + bytes(rng.choices(b"\0\1\xff", k=rng.choice([0, 1, 2, 9, 20]))),  # noqa: B023
            DataType.INT64: lambda: rng.choice([-(2**63), 0, 2**40, 2**63 - 4]) + rng.randrange(4),
            DataType.FLOAT64: lambda: rng.choice([-1e300, -0.1, 0.1, 7]) * (1 + rng.randrange(3) * 2.0**-52),
            DataType.BOOL: lambda: rng.random() < 0.5,
        }
        keys = []
        for kind in rng.choices(list(makers), k=rng.randint(1, 4)):
            values = [makers[kind]() for _ in range(rng.choice([3, 40, 1_000]))] + [None] * rng.choice([0, 9])
            # Each page has its own dictionary.
            pages = [column_of(kind, rng.choices(values, k=n_rows // 2)) for _ in range(2)]
            keys.append((concatenate(pages), rng.random() < 0.5))
        expected = list(range(n_rows))
        for column, is_descending in reversed(keys):
            ranked = [(0,) if each is None else (1, each) for each in column.to_list()]
            expected.sort(key=ranked.__getitem__, reverse=is_descending)
        start, stop = rng.choice([(0, n_rows), (0, 1), sorted(rng.sample(range(n_rows + 1), 2))])
        assert sorting.sort_order(keys, start, stop).tolist() == expected[start:stop]


def test_storage_keeps_the_rows_of_a_large_limit(monkeypatch):
    monkeypatch.setattr(radix, "ROWS_MIN", 50)
    monkeypatch.setattr(rowset, "_PENDING_MIN", 100)
    monkeypatch.setattr(radix, "radix_order", spy := Mock(wraps=radix.radix_order))
    rows = [(n, str(n * 7_919 % 2_003), f"k{n % 3}" if n % 4 else None, Decimal(n % 9)) for n in range(2_000)]
    with crescando.open() as store, using("numpy"):  # Programs leave only larger limits to a cycle.
        store.sql("CREATE TABLE t (id int PRIMARY KEY, s text, kind text, n decimal(30, 2))")
        store.table("t").insert([dict(zip(("id", "s", "kind", "n"), x, strict=True)) for x in rows]).result()
        for order in "s", "s DESC", "kind DESC, s", "n * 3 DESC", "upper(kind), id % 7":
            spy.reset_mock()
            query = f"SELECT * FROM t ORDER BY {order}, id"
            assert store.sql(f"{query} LIMIT 500 OFFSET 70").rows() == in_duckdb(store, query).rows()[70:570]
            assert any(each.args[2:] == (569, 570) for each in spy.call_args_list)


def test_a_large_sort_claims_its_memory_and_can_be_cancelled():
    keys, guard = [(Column(DataType.INT64, np.arange(100_000)), True)], Mock()
    guard.check.side_effect = InterruptedError
    with pytest.raises(InterruptedError):
        call_with(GUARD, guard, sorting.sort_order, keys, 0, 100_000)
    assert guard.claim.call_args.args[0] >= 16 * 100_000


def test_a_planted_bug_is_found(monkeypatch):
    monkeypatch.setattr(clauses, "_SCALE_BYTES", 0)
    with pytest.raises(AssertionError):
        compare(range(300))


@pytest.mark.parametrize("n_rows", [0, 1, 5, 300])
@pytest.mark.parametrize("n_keys", [0, 1, 3])
def test_ranks(n_rows, n_keys):
    keys = list(np.random.default_rng(n_rows).choice([-(2**63), -1, 0, 2**63 - 1], (n_keys, n_rows)))
    for function in (numbered, ordered):
        with using("numpy"):
            expected = [each.tolist() for each in function(keys, n_rows)]
        with using("numba"):
            assert [each.tolist() for each in function(keys, n_rows)] == expected


@pytest.mark.parametrize("n_rows", [6, 100, 20_000])
def test_the_calls_do_not_depend_on_the_rows(n_rows):
    rng = Random(0)
    names = column_of(DataType.STRING, [None, *(f"item {n}" for n in range(n_rows - 1))])
    totals = column_of(VARDECIMAL, rng.choices([None, *CHOICES[VARDECIMAL]], k=n_rows))
    keys = [(totals, True), (names, False), (names, False)]
    with using("numba"):
        sort_and_slice([names, totals], keys, 10, 0, 2)  # The first call loads the kernels.
        assert count_calls(sort_and_slice, [names, totals], keys, 10, 0, 2)[1] <= 30
