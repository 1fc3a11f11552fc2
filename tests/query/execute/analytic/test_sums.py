"""Sums and comparisons of numbers in DuckDB are exact, and have PostgreSQL's scales."""

import math
from decimal import Decimal, localcontext
from random import Random

import pytest

import crescando
from tests.scale import quick_cases
from tests.sql.paths import in_duckdb

ORDINARY = ["1.5", "1.50", "-1.500", "0", "0.00", "7", "-0.000000000000000000000031", "999999999999999999"]


@quick_cases(every=2)
@pytest.mark.parametrize(
    "spellings", [["3", "-4", "1e37"], ORDINARY, [*ORDINARY, "-1e30"], ["1e99", "2.0", "2", "1e-40"]]
)
def test_sums_by_group(spellings):
    rng, ids = Random(1), range(400)
    numbers = rng.choices([*map(Decimal, spellings), None, None], k=len(ids))
    floats = [rng.uniform(-1, 1) * 10.0 ** rng.randint(-5, 17) for _ in ids]
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n numeric, f float8)")
        store.table("t").insert({"id": list(ids), "n": numbers, "f": floats}).result()
        sums = "SELECT sum(n), sum(DISTINCT n), sum(f) FROM t"
        rows = in_duckdb(store, f"{sums} GROUP BY id / 4 ORDER BY id / 4").rows()
        assert in_duckdb(store, f"{sums} WHERE id < 0").rows() == [(None, None, None)]
        assert in_duckdb(store, f"{sums} WHERE n IS NULL").rows()[0][:2] == (None, None)
    for start, row in zip(ids[::4], rows, strict=True):
        group = [each for each in numbers[start : start + 4] if each is not None]
        group.sort(key=lambda each: -each.as_tuple().exponent)
        with localcontext(prec=200):
            expected = (sum(group), sum(set(group))) if group else (None, None)
        assert repr(row) == repr((*expected, math.fsum(floats[start : start + 4])))


def test_comparisons_and_running_sums_with_nan():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n numeric)")
        numbers = [None, *map(Decimal, [*ORDINARY, "1.5000001", "NaN"])]
        store.table("t").insert({"id": list(range(len(numbers))), "n": numbers}).result()
        tests = [
            f"n {op} {x}" for op in ("<", "=", ">=") for x in ("0", "1.5", "-1.50", "1e12", "round(n, 1)")
        ]
        query = f"SELECT {', '.join(tests)} FROM t ORDER BY id"
        assert in_duckdb(store, query).rows() == store.sql(query).rows()
        running = store.sql("SELECT sum(n) OVER (ORDER BY id) FROM t ORDER BY id").rows()
        prefixes = [
            store.sql("SELECT sum(n) FROM t WHERE id <= $1", [n]).rows()[0] for n in range(len(numbers))
        ]
        assert repr(running) == repr(prefixes)
