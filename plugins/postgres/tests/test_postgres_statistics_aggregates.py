"""Variances, covariances and regressions, which storage computes, compared with PostgreSQL."""

from functools import partial
from random import Random

import pytest
from test_postgres_dialect import ours, referee  # noqa: F401

from tests.sql.paths import duckdb_runs

OF_ONE = ("var_pop", "var_samp", "variance", "stddev_pop", "stddev_samp", "stddev")
OF_TWO = (
    *("corr", "covar_pop", "covar_samp", "regr_slope", "regr_intercept", "regr_r2"),
    *("regr_count", "regr_avgx", "regr_avgy", "regr_sxx", "regr_sxy", "regr_syy"),
)
NAN, INF = float("nan"), float("inf")


def samples():
    """Return the pairs of each group."""
    rng = Random(0)
    return [
        [(rng.gauss(0, 5), rng.gauss(3, 0.1)) for _ in range(40)],
        [(rng.choice([None, n * 0.1]), rng.choice([None, n * -0.3 + rng.random()])) for n in range(40)],
        [(1e9 + rng.randrange(64), 1.7e9 + 60 * n) for n in range(16)],
        [(1e-40 * rng.random(), 1e40 * rng.random()) for _ in range(9)],
        [(0.25, n) for n in range(7)],
        [(n, 0.25) for n in range(7)],
        [(0.5, 0.25)] * 7,
        [(1.5, 2.5)],
        [(None, 1.0), (2.0, None)],
        [(None, None)],
        *([(odd, 1.0), (2.0, 3.0), (5.0, 4.0)] for odd in (NAN, INF, -INF)),
        *([(1.0, odd), (2.0, 3.0), (5.0, 4.0)] for odd in (NAN, INF)),
        [(INF, 1.0), (-INF, 2.0)],
        [(INF, 1.0)],
        [(1.0, NAN)],
        [(NAN, None), (1.0, 2.0), (2.0, 5.0)],
        [(1.0, NAN), (1.0, 2.0)],
        [(NAN, 1.0), (2.0, 1.0)],
    ]


@pytest.fixture(scope="module")
def both(ours, referee):  # noqa: F811
    pairs = [(g, y, x) for g, group in enumerate(samples()) for y, x in group]
    rows = [(n, g, y, x, n * n % 17, n * 7 % 13 / 4, n % 11 / 8) for n, (g, y, x) in enumerate(pairs)]
    for each in ours, referee:
        each.execute(
            "CREATE TABLE points (id int PRIMARY KEY, g int, y float8, x float8, i int, n numeric, r float4);"
            "CREATE TABLE labels (g int PRIMARY KEY, weight float8);"
            "INSERT INTO labels VALUES (0, 1.5), (1, -2), (4, NULL), (99, 7);"
            "CREATE VIEW fits AS SELECT g, regr_slope(y, x) AS slope, stddev(y) AS s FROM points GROUP BY g"
        )
        each.cursor().executemany("INSERT INTO points VALUES (%s, %s, %s, %s, %s, %s, %s)", rows)
    return ours, referee


def calls(y, x, clause=""):
    return ", ".join(
        [f"{name}({y}::float8) {clause}" for name in OF_ONE]
        + [f"{name}({y}, {x}) {clause}" for name in OF_TWO]
    )


@pytest.mark.parametrize(
    "query",
    [
        f"SELECT g, {calls('y', 'x')} FROM points GROUP BY g ORDER BY g",
        f"SELECT g, {calls('y', 'x', 'FILTER (WHERE i > 3)')} FROM points GROUP BY g ORDER BY g",
        f"SELECT {calls('y', 'x')} FROM points WHERE g < 0",
        f"SELECT {calls('i', 'n')}, corr(r, id), stddev(r) FROM points",
        f"SELECT {calls('y', 'weight')} FROM labels LEFT JOIN points USING (g)",
        "SELECT g FROM points WHERE g < 7 GROUP BY g HAVING corr(y, x) < 0.9 ORDER BY -var_pop(x) LIMIT 2",
        "SELECT weight, slope, s FROM labels JOIN fits USING (g) ORDER BY g",
    ],
    ids=["groups", "filter", "no rows", "other types", "join", "clauses", "view"],
)
def test_storage_agrees_with_postgresql(both, query):
    with duckdb_runs() as run:
        found, expected = (each.execute(query).fetchall() for each in both)
    assert not run.called
    # PostgreSQL's own rounding errors grow with the offset of the values.
    close = partial(pytest.approx, rel=1e-6, abs=0, nan_ok=True)
    assert found == [tuple(None if each is None else close(each) for each in row) for row in expected]


def test_squares_beyond_the_range_of_floats(both):
    for each in both:
        assert each.execute("SELECT var_pop(y * 1e200) FROM points WHERE g = 7").fetchall() == [(0,)]
