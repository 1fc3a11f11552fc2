"""The interpreter returns what DuckDB computes from the whole tables, or leaves the remainder to DuckDB."""

from collections import Counter
from random import Random
from unittest.mock import patch

import pytest

import crescando
from crescando.client.futures.waiting import Deadline
from crescando.errors import CrescandoError, DeadlineError, ReadCancelledError
from crescando.query.cut.remainder import Remainder
from crescando.query.execute.analytic.database import Database
from crescando.query.execute.interpreter import joins
from crescando.query.execute.running import StatementRun
from tests.query.conftest import fill
from tests.scale import scaled
from tests.sql.paths import in_duckdb, with_cut

FRAMES = [
    "ROWS UNBOUNDED PRECEDING",
    "ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING",
    "ROWS BETWEEN 1 PRECEDING AND 3 PRECEDING",
    "ROWS BETWEEN 2 FOLLOWING AND UNBOUNDED FOLLOWING",
    "RANGE BETWEEN CURRENT ROW AND UNBOUNDED FOLLOWING",
    "RANGE CURRENT ROW",
    "",
]


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=120) as opened:
        fill(opened)
        yield opened


class Generator:
    """Composes queries with an integer i, a string s and a number n, whose results are determined."""

    def __init__(self, seed):
        self.rng = Random(seed)

    def one_of(self, *choices):
        return self.rng.choice(choices)

    def query(self, depth):
        if depth == 0:
            number = self.one_of("price", "price - 100", "(price - 99) / 7", "id", "price * 1e20")
            count = self.one_of(0, 1, 12, 20, 20, 30, 30)
            return f"SELECT shop i, kind s, {number} n FROM sales ORDER BY weight LIMIT {count}"
        rule = self.one_of(
            self.join,
            self.groups,
            self.window,
            self.window,
            self.union,
            self.page,
            self.scalar,
            self.lookup,
            self.lists,
        )
        return rule(f"({self.query(depth - 1)}) a")

    def order(self, count=3):
        keys = self.rng.sample("isn", count)
        return ", ".join(
            f"a.{x} {self.one_of('', 'DESC')} NULLS {self.one_of('FIRST', 'LAST')}" for x in keys
        )

    def aggregate(self):
        call = self.one_of("sum(n)", "avg(n)", "min(n)", "max(n)", "count(s)", "count(*)", "sum(i)", "avg(i)")
        return call + self.one_of("", "", " FILTER (WHERE i > 1)")

    def join(self, source):
        side = self.one_of("", "LEFT", "RIGHT", "FULL")
        on = self.one_of(
            "a.i = b.i",
            "b.i + 1 = a.i",
            "a.n = b.n",
            "b.s = a.s AND a.n < b.n",
            "a.i IS NOT DISTINCT FROM b.i AND a.s = b.s",
        )
        where = self.one_of("true", "b.i IS NULL", "a.s > 'a'", "a.n <> b.n", "a.s IS NULL")
        other = f"({self.query(0)}) b"
        return (
            f"SELECT a.i, b.s, coalesce(b.n, a.n) n FROM {source} {side} JOIN {other} ON {on} WHERE {where}"
        )

    def groups(self, source):
        keys = self.one_of("i, s", "ROLLUP (i, s)", "CUBE (s, i)", "GROUPING SETS ((i, s), (), s), s")
        call = self.aggregate() if keys == "i, s" or self.rng.random() < 0.8 else "grouping(s, i)"
        return f"SELECT i, s, {call} n FROM {source} GROUP BY {keys} {self.one_of('', 'HAVING max(i) <> 1')}"

    def window(self, source):
        partition, frame = self.one_of("", "PARTITION BY s", "PARTITION BY i % 2"), self.one_of(*FRAMES)
        if self.rng.random() < 0.3:
            call, n_keys = self.one_of("row_number()", "lag(n)", "lead(n, 2, 0)", "lag(i, 1, i)"), 3
        else:
            call = self.one_of("rank()", "dense_rank()", *[self.aggregate()] * 4)
            n_keys = 3 if frame.startswith("ROWS") else 1
        return f"SELECT i, s, {call} OVER ({partition} ORDER BY {self.order(n_keys)} {frame}) n FROM {source}"

    def union(self, source):
        operator = self.one_of("UNION ALL", "UNION", "EXCEPT", "INTERSECT")
        first, second = (f"SELECT i, s, round(n, 1) n FROM {x}" for x in (source, f"({self.query(0)}) b"))
        return f"{first} {operator} {second} UNION ALL VALUES (1, NULL, 2.5), (NULL, 'z', NULL)"

    def page(self, source):
        if self.rng.random() < 0.5:
            return f"SELECT DISTINCT ON (s) * FROM {source} ORDER BY s DESC, {self.order()}"
        return f"SELECT * FROM {source} ORDER BY {self.order(1)} LIMIT 7 OFFSET {self.one_of(0, 2)}"

    def lookup(self, source):
        on = self.one_of("b.i = a.i", "b.s = a.s AND b.n < a.n", "b.i > a.i")
        rows = f"FROM ({self.query(0)}) b WHERE {on}"
        first = f"ORDER BY b.s {self.one_of('', 'DESC')} LIMIT 1 OFFSET {self.one_of(0, 0, 2)}"
        value = self.one_of(f"SELECT b.n {rows} {first}", f"SELECT {self.aggregate()} + 1 {rows}")
        return f"SELECT i, s, ({value}) n FROM {source} WHERE i > 2 OR NOT EXISTS (SELECT 1 {rows} OFFSET 1)"

    def lists(self, source):
        tail = self.one_of("", "FILTER (WHERE n > 50)")
        listed = self.one_of(
            f"string_agg(s, '-' ORDER BY {self.order()}) {tail}",
            f"string_agg(DISTINCT s, '' ORDER BY s DESC) {tail}",
            f"array_to_string(array_agg(DISTINCT {self.one_of('s', 'i')}) {tail}, '|', '?')",
        )
        days = "generate_series('2020-01-02Z'::timestamptz, '2020-01-06Z', '2 days')"
        series = self.one_of(
            f"generate_series({self.one_of('0, 5', '4, -1, -2', '3, 2')}) g",
            f"(SELECT extract(day FROM d)::int g FROM {days} d) days",
        )
        return f"SELECT g i, {listed} s, sum(n) n FROM {series} LEFT JOIN {source} ON i = g GROUP BY g"

    def subquery_test(self):
        name = self.one_of("i", "s")
        members = f"SELECT {name} FROM ({self.query(0)}) b WHERE {self.one_of('true', 'i < 2', 'i = 1')}"
        return f"{self.one_of('EXISTS', f'{name} IN', f'{name} NOT IN')} ({members})"

    def scalar(self, source):
        total, test = f"(SELECT {self.aggregate()} FROM {source})", self.subquery_test()
        return f"SELECT i, s || 'x' s, n - {total} n FROM {source} WHERE i > 2 OR {test}"


def interpreted(store, query):
    """Return a result, and whether the interpreter has computed it."""
    with patch.object(Database, "run", autospec=True, side_effect=Database.run) as run:
        return store.sql(query), not run.called


def compare(store, seeds):
    n_interpreted = 0
    for seed in seeds:
        query = Generator(seed).query(1 + seed % 3)
        (found, is_interpreted), expected = interpreted(store, query), in_duckdb(store, query)
        assert found.types == expected.types, query
        assert Counter(map(repr, found)) == Counter(map(repr, expected)), (seed, query)
        n_interpreted += is_interpreted
    return n_interpreted


def test_composed_queries(store):
    seeds = range(scaled(30, 3_000))
    assert compare(store, seeds) > 0.85 * len(seeds)


def test_a_planted_bug_is_found(store, monkeypatch):
    monkeypatch.setattr(joins, "_unmatched", lambda matched, n_rows: matched[:0])
    with pytest.raises(AssertionError):
        compare(store, range(100))


FEW = "(SELECT * FROM sales ORDER BY weight LIMIT 20)"


@pytest.mark.parametrize(
    "query",
    [
        f"SELECT id, row_number() OVER () FROM {FEW} a WHERE shop > 0 LIMIT 9",
        f"SELECT a.id, b.id FROM {FEW} a LEFT JOIN {FEW} b ON b.id = a.id AND b.shop = 1",
        f"SELECT id, rank() OVER (ORDER BY id DESC) FROM {FEW} a",
        f"SELECT DISTINCT kind, shop FROM {FEW} a ORDER BY 1 DESC, 2 NULLS FIRST",
    ],
)
def test_the_order_of_rows(store, query):
    found, is_interpreted = interpreted(store, query)
    assert is_interpreted
    assert found.rows() == in_duckdb(store, query).rows()


def test_duckdb_takes_over_only_the_executions_with_many_rows(store):
    query = "WITH f AS (SELECT id FROM sales ORDER BY id LIMIT $1) SELECT count(*) FROM f a, f b, f c"
    for count, executor in ((3, "the interpreter"), (81, "DuckDB"), (4, "the interpreter")):
        assert with_cut(store, query, [count]).rows() == [(count**3,)]
        assert store.sql(f"EXPLAIN ANALYZE {query}", [count]).rows()[-2][0].endswith(f"by {executor}")


@pytest.mark.parametrize(
    ("query", "sqlstate"),
    [
        (f"SELECT (SELECT id FROM {FEW} a)", "21000"),
        (f"SELECT 1 % (id - id) FROM {FEW} a", "22012"),
        (f"SELECT id FROM {FEW} a GROUP BY id % 2", "42803"),
        (f"SELECT sum(id + 9223372036854775807) FROM {FEW} a", "22003"),
    ],
)
def test_errors_are_reported(store, query, sqlstate):
    with pytest.raises(CrescandoError) as raised:
        store.sql(query)
    assert raised.value.sqlstate == sqlstate


@pytest.mark.parametrize(
    ("stop", "error"),
    [
        (StatementRun.cancel, ReadCancelledError),
        (lambda run: setattr(run, "_deadline", Deadline(0)), DeadlineError),
    ],
)
def test_cancellation_and_deadlines(store, monkeypatch, stop, error):
    def stopped(self, run, *args):
        stop(run)
        return original(self, run, *args)

    original = Remainder.run
    monkeypatch.setattr(Remainder, "run", stopped)
    with pytest.raises(error):
        store.sql(f"SELECT count(*) FROM {FEW} a")
