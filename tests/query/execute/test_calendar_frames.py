"""RANGE frames of months and local days have PostgreSQL's rows in every executor."""

from collections import Counter
from contextlib import nullcontext
from datetime import UTC
from random import Random
from unittest.mock import patch

import pytest

import crescando
from crescando.errors import CrescandoError
from crescando.query.cut.remainder import Remainder
from crescando.query.execute.analytic import compiler
from crescando.query.execute.interpreter.vectors import ROWS_MAX
from tests.query.composed.comparison import postgres
from tests.query.execute.test_interpreter import interpreted
from tests.scale import scaled
from tests.sql.paths import in_duckdb, with_cut
from tests.system import require

pytestmark = pytest.mark.real_thresholds

# The times cluster around the ends of months and the changes of the zones' offsets.
TABLE = """
CREATE TABLE t (id int PRIMARY KEY, g int, n numeric, d date, at timestamp, tz timestamptz);
INSERT INTO t SELECT id, nullif(id % 3, 2), round(id % 4, id % 3), at, at, at AT TIME ZONE 'UTC' FROM (
    SELECT id, CASE WHEN id % 41 > 0 THEN
        (ARRAY['2023-01-29', '2023-02-26', '2023-03-25', '2023-03-29', '2023-04-01', '2023-04-28',
            '2023-09-29', '2023-10-28'])[1 + id % 8]::timestamp
        + id * id % 7 % 3 * interval '1 day' + id * id % 23 * interval '10 minutes'
        + id % 5 / 4 * interval '13 hours' END AS at
    FROM generate_series(1, 400) id) x
"""
ZONES = "UTC", "Europe/Berlin", "Australia/Lord_Howe"
OFFSETS = [
    *["'1 month'", "'1 day'"] * 3,
    *("'2 months'", "'1 month 1 day 1 hour'", "'2 days'", "'24 hours'", "'0'"),
    *("'1 month -30 days'", "'-1 month 30 days'", "'1 day -24 hours'"),
    "(interval '1 month' * 1.0)",
]
CALLS = [
    *("count(*)", "sum(id)", "avg(id)", "min(id)", "max(at)", "sum(n)", "count(g) FILTER (WHERE id > 99)"),
    *("first_value({key})", "last_value({key})", "nth_value({key}, 3)", "rank()"),
]
EXCLUSIONS = "EXCLUDE CURRENT ROW", "EXCLUDE GROUP", "EXCLUDE TIES"
PLACES = [
    "SELECT {key}, sum(count(*)) OVER ({w}) FROM t GROUP BY g, 1 HAVING sum(id) > 50",
    "SELECT g, grouping(g), sum(sum(n)) OVER ({w}) FROM t GROUP BY ROLLUP (g, {key})",
    "SELECT n + 1, id % 2 + count(*) OVER ({w}) FROM t GROUP BY n, id % 2, g, {key} HAVING n > 0",
    "SELECT id, n, count(*) OVER ({w}), (SELECT sum(u.id + t.id) FROM t u) FROM t GROUP BY id",
    "SELECT (SELECT max(t.id)), count(*) OVER ({w}) FROM t GROUP BY g, {key}",
    "SELECT (SELECT min(id) FROM t u WHERE u.n > t.n), count(*) OVER ({w}) FROM t GROUP BY 1, g, {key}",
    "SELECT 7, count(*) OVER ({w}) FROM t GROUP BY ROLLUP (1), g, {key}",
    "SELECT DISTINCT count(*) OVER ({w}) FROM t ORDER BY 1 DESC LIMIT 30",
    "SELECT DISTINCT ON (n) id FROM t ORDER BY n, sum(id) OVER ({w}), id",
    "SELECT id, unnest(ARRAY[1, count(*) OVER ({w})]), corr(id, id) OVER () > 0 FROM t",
    "SELECT id, cardinality(array_agg(id) OVER ({w})), length(string_agg(id::text, '') OVER ({w})) FROM t",
    "SELECT id, count(*) OVER ({w}), sum(id) OVER (ORDER BY at DESC RANGE '1 month' PRECEDING) FROM t",
    "SELECT id, count(*) OVER ({w}) FROM t FULL JOIN generate_series(390, 410) s (id) USING (id)",
    "SELECT * FROM generate_series(2, 4) x, LATERAL (SELECT sum(x) OVER ({w}) c FROM t WHERE id % x > 0) s",
    "SELECT (SELECT sum(c) FROM (SELECT count(*) OVER ({w}) c FROM t WHERE id > x) s) FROM (SELECT 9 x) v",
    "WITH s AS (SELECT id, g, count(*) OVER ({w}) c FROM t) SELECT * FROM s WHERE g = 1 AND id > 200",
    "SELECT id, count(random()) OVER ({w}) FROM t WHERE random() < 2",
]


@pytest.fixture(scope="module")
def store():
    with crescando.open(timeout_s=300) as opened:
        for statement in TABLE.split(";"):
            opened.sql(statement)
        yield opened


@pytest.fixture(scope="module")
def oracle():
    require("postgres")
    with postgres() as server:
        server.main.execute(TABLE)
        yield server.main


def in_interpreter(session, query):
    answer, is_interpreted = interpreted(session, query)
    assert is_interpreted, query
    return answer


def in_duckdb_after_cut(session, query):
    with patch.object(Remainder, "interpreted", return_value=None):
        return with_cut(session, query)


def as_planned(session, query):
    return session.sql(query)


def random_window(rng):
    """Return a sort key and a window."""
    key = rng.choice(["at", "tz", "tz", "d", "tz + interval '1 hour'"])
    a, b = rng.choices(OFFSETS, k=2)
    first = rng.choice([0, 1, 1, 2, 3])
    start = ["UNBOUNDED PRECEDING", f"{a} PRECEDING", "CURRENT ROW", f"{a} FOLLOWING"][first]
    ends = [f"{b} PRECEDING", "CURRENT ROW", f"{b} FOLLOWING", f"{b} FOLLOWING", "UNBOUNDED FOLLOWING"]
    end = rng.choice(ends[max(first - 1, 0) :])
    order = f"{key} {rng.choice(['', 'DESC'])} NULLS {rng.choice(['FIRST', 'LAST'])}"
    return key, f"{rng.choice(['', 'PARTITION BY g'])} ORDER BY {order} RANGE BETWEEN {start} AND {end}"


def counted(rows):
    """Convert instants to UTC, because in Python an ambiguous local time equals none of another zone."""
    return Counter(tuple(x.astimezone(UTC) if getattr(x, "tzinfo", None) else x for x in row) for row in rows)


def differences(store, oracle, zone, query, paths):
    oracle.execute(f"SET TIME ZONE '{zone}'")
    expected, found = counted(oracle.execute(query).fetchall()), []
    for path in paths:
        with store.subsession(execution="duckdb" if path is in_duckdb else "auto") as session:
            session.sql(f"SET TIME ZONE '{zone}'")
            # A further subsession, as `in_duckdb` opens one, would have the default zone.
            with patch.object(type(session), "subsession", return_value=nullcontext(session)):
                if counted(path(session, query).rows()) != expected:
                    found.append((path.__name__, zone, query))
    return found


def frame_differences(store, oracle, seed):
    rng = Random(seed)
    key, window = random_window(rng)
    paths = [in_duckdb, in_duckdb_after_cut]
    if seed % 3:
        paths.append(in_interpreter)
    else:
        window += f" {rng.choice(EXCLUSIONS)}"
    calls = ", ".join(f"{each.format(key=key)} OVER w" for each in rng.sample(CALLS, 3))
    query = f"SELECT id, {calls} FROM t WHERE id > 1 WINDOW w AS ({window})"
    return differences(store, oracle, rng.choice(ZONES), query, paths)


def test_frames_are_equal_in_all_executors(store, oracle):
    assert not [each for seed in range(scaled(20, 600)) for each in frame_differences(store, oracle, seed)]


def test_the_comparison_detects_frames_that_move_backward(store, oracle, monkeypatch):
    monkeypatch.setattr(compiler, "has_calendar_frame", lambda *_: False)
    for key, offset in ("at", "1 month"), ("tz", "1 day"):
        query = f"SELECT id, count(*) OVER (ORDER BY {key} RANGE '{offset}' PRECEDING) AS planted FROM t"
        assert differences(store, oracle, "Europe/Berlin", query, [in_duckdb])


@pytest.mark.parametrize("place", range(len(PLACES)))
def test_frames_combine_with_other_clauses(store, oracle, place):
    rng = Random(place)
    windows = [("at", "ORDER BY at RANGE '1 month' PRECEDING")]
    windows += (random_window(rng) for _ in range(scaled(1, 20)))
    for key, window in windows:
        query = PLACES[place].format(key=key, w=window)
        assert not differences(store, oracle, rng.choice(ZONES), query, [in_duckdb, as_planned])


def test_a_frame_over_many_rows(store, oracle):
    n_rows = scaled(10_000, ROWS_MAX + 1)
    times = f"SELECT timestamptz '2023-01-01' + x * interval '37 minutes' FROM generate_series(1, {n_rows}) x"
    counts = "count(*) OVER (ORDER BY tz RANGE BETWEEN '1 month' PRECEDING AND '1 day' FOLLOWING)"
    query = f"SELECT c, count(*) FROM (SELECT {counts} AS c FROM ({times}) s (tz)) w GROUP BY c"
    assert not differences(store, oracle, "Europe/Berlin", query, [in_duckdb, as_planned])


def test_a_view_keeps_its_frame(store, oracle):
    window = "ORDER BY tz RANGE BETWEEN '1 day' PRECEDING AND '1 month -30 days' FOLLOWING"
    for run in (oracle.execute, store.sql):
        run("SET TIME ZONE 'Europe/Berlin'")
        run(f"CREATE VIEW v AS SELECT id, count(*) OVER ({window}) FROM t")
    assert not differences(store, oracle, "Europe/Berlin", "SELECT * FROM v", [in_duckdb, in_interpreter])


def test_an_argument_is_evaluated_once_per_row(store):
    store.sql("CREATE SEQUENCE s")
    store.sql("SELECT max(nextval('s')) OVER (ORDER BY at RANGE '1 month -30 days' PRECEDING) FROM t")
    assert store.sql("SELECT nextval('s')").rows() == [(401,)]


@pytest.fixture(scope="module")
def sales():
    with crescando.open(timeout_s=300) as opened:
        opened.sql("CREATE TABLE sales (id int PRIMARY KEY, sold timestamp, reach int)")
        opened.sql("""INSERT INTO sales
            VALUES (1, '2023-02-28 12:00', 0), (2, '2023-03-30 23:00', 0), (3, '2023-03-31 01:00', 40)""")
        yield opened


MONTH = "OVER (ORDER BY sold RANGE INTERVAL 1 MONTH PRECEDING)"


@pytest.mark.parametrize(
    ("call", "clauses", "expected"),
    [
        (f"count(*) {MONTH}", "", [1, 1, 2]),
        (f"count(*) {MONTH}", "QUALIFY c = 2", [2]),
        (f"first_value(id IGNORE NULLS) {MONTH}", "", [1, 2, 2]),
        (f"sum(count(*)) {MONTH}", "GROUP BY ALL", [1, 1, 2]),
        # A frame with an offset per row does move backward.
        ("count(*) OVER (ORDER BY id RANGE reach PRECEDING)", "", [1, 1, 3]),
    ],
)
@pytest.mark.parametrize("path", [in_duckdb, as_planned])
def test_frames_with_additional_syntax(sales, path, call, clauses, expected):
    query = f"SELECT sold, {call} AS c FROM sales WHERE id > 0 {clauses} ORDER BY sold"
    assert [count for _, count in path(sales, query).rows()] == expected


def test_the_interpreter_adds_days_to_timestamps(sales):
    key = "TIMESTAMP '1970-01-01' + id * INTERVAL 1 MILLISECOND"
    query = f"SELECT count(*) OVER (ORDER BY {key} RANGE INTERVAL 1 DAY PRECEDING) FROM sales WHERE id > 0"
    assert sorted(in_interpreter(sales, query).rows()) == [(1,), (2,), (3,)]


@pytest.mark.parametrize(
    ("query", "sqlstate"),
    [
        (f"SELECT reach, count(*) {MONTH} FROM sales GROUP BY sold", "42803"),
        (f"SELECT count(*) {MONTH} FROM sales WHERE count(*) {MONTH} > 1", "42P20"),
        (
            "SELECT count(*) OVER (ORDER BY sold RANGE INTERVAL '1 month -31 days' PRECEDING) FROM sales",
            "22013",
        ),
    ],
)
def test_invalid_queries_are_reported(sales, query, sqlstate):
    with pytest.raises(CrescandoError) as raised:
        sales.sql(query)
    assert raised.value.sqlstate == sqlstate
