"""The interpreter computes the aggregates of reports, with the results of DuckDB."""

from collections import Counter
from random import Random

import pytest

import crescando
from tests.query.execute.test_interpreter import interpreted
from tests.sql.paths import in_duckdb

COLUMNS = {
    "i int": ["1", "2", "-7", "2147483647"],
    "s text": ["", "a", "b", "é", 'q"\\', "\x01"],
    "n numeric": ["1", "2.50", "-0.001", "1e25"],
    "f float8": ["0.1", "0.25", "-3e9", "7", "1e-5", "0.3"],
    "x float8": ["1"] * 9 + ["NaN", "Infinity", "-Infinity"],
    "b bool": ["true", "true", "false"],
    "d date": ["2020-01-01", "1969-12-31", "2024-02-29"],
    "v interval": ["1 mon", "29 days", "-1 day +2 hours", "36 hours"],
    "a numeric[]": ["{}", "{1.0,NULL}", "{1.0,2}", "{NaN}"],
}

CALLS = [
    *(f"array_agg({x} ORDER BY id DESC) #, array_agg(DISTINCT {x}) #" for x in "isnxbdv"),
    "string_agg(s, ', ' ORDER BY v DESC, id) #, string_agg(DISTINCT s, '') #, array_agg(id) #",
    ", ".join(f"mode() WITHIN GROUP (ORDER BY {x}) #" for x in ("s", "n DESC", "v", "x", "b")),
    ", ".join(f"percentile_disc(0.4) WITHIN GROUP (ORDER BY {x}) #" for x in ("s", "n", "v", "i DESC")),
    "round((percentile_cont(0.3) WITHIN GROUP (ORDER BY f DESC) #)::numeric, 3)",
    ", ".join(f"count(DISTINCT {x}) #" for x in "isnxva"),
    "sum(DISTINCT i) #, avg(DISTINCT n) #, sum(DISTINCT x) #",
    "sum(f) #, avg(f) #, sum(x) #, avg(x) #, bool_and(b) #, bool_or(b) #",
    ", ".join(f"min({x}) #, max({x}) #" for x in "sxdva"),
]


@pytest.fixture(scope="module")
def store():
    rng = Random(4)
    with crescando.open(timeout_s=120) as opened:
        opened.sql(f"CREATE TABLE t (id int PRIMARY KEY, g int, {', '.join(COLUMNS)})")
        rows = []
        for n in range(700):
            values = ("NULL" if rng.random() < 0.2 else f"'{rng.choice(x)}'" for x in COLUMNS.values())
            rows.append(f"({n}, {int(rng.expovariate(0.03))}, {', '.join(values)})")
        opened.sql(f"INSERT INTO t VALUES {', '.join(rows)}")
        yield opened


def check(store, query):
    found, is_interpreted = interpreted(store, query)
    assert is_interpreted, query
    assert Counter(map(repr, found)) == Counter(map(repr, in_duckdb(store, query))), query


@pytest.mark.parametrize("calls", CALLS)
@pytest.mark.real_thresholds
def test_groups(store, calls):
    for n_rows, clause, groups in (
        (700, "", "GROUP BY g"),
        (60, "FILTER (WHERE id % 3 > 0)", "GROUP BY ROLLUP (b, d)"),
        (0, "", ""),
    ):
        source = f"(SELECT * FROM t ORDER BY id LIMIT {n_rows}) r"
        check(store, f"SELECT {calls.replace('#', clause)} FROM {source} {groups}")


@pytest.mark.parametrize(
    "query",
    [
        "SELECT id, array_agg(s) OVER w, sum(f) OVER w FROM # WINDOW w AS (ORDER BY id ROWS 2 PRECEDING)",
        "SELECT sum(100 % (k - 3)) FILTER (WHERE k <> 3) FROM (SELECT rank() OVER (ORDER BY id) k FROM #) x",
        "SELECT v, a, count(*) FROM # GROUP BY v, a",
        "SELECT id, rank() OVER (ORDER BY v, a DESC) FROM #",
    ],
)
def test_frames_guards_and_keys(store, query):
    check(store, query.replace("#", "(SELECT * FROM t ORDER BY id LIMIT 40) r"))
