"""Frames, joins, limits and series over ranges have PostgreSQL's results, on their fast paths."""

from collections import Counter
from random import Random
from unittest.mock import patch

import pytest

import crescando
from crescando.compute.functions import series
from crescando.query.cut import restrictions, schedule
from crescando.query.execute.interpreter import operators, vectors
from tests.query.composed.comparison import postgres
from tests.query.cut.interleaving import before_each_round
from tests.query.cut.test_cut import fetched_rows
from tests.query.execute.test_interpreter import interpreted
from tests.scale import scaled
from tests.sql.paths import in_duckdb
from tests.system import require

pytestmark = pytest.mark.real_thresholds

N_ROWS = 400
TABLE = f"""
CREATE TABLE t (id int PRIMARY KEY, g int, i int, n numeric, p numeric(8,2), f float8, d date, at timestamp,
    tz timestamptz, s text);
INSERT INTO t SELECT id, nullif(id % 4, 3), k, round(k / 7.0, id % 3), k / 4.0, k / 8.0,
    DATE '2024-01-20' + k, TIMESTAMP '2024-03-20' + k * interval '6 hours',
    TIMESTAMPTZ '2024-03-20Z' + k * interval '6 hours', 's' || id % 9
FROM (SELECT id, CASE WHEN id % 17 > 0 THEN id * id % 211 - 20 END AS k
    FROM generate_series(1, {N_ROWS}) id) x
"""
HOURS = ["interval '1 day'", "interval '12 hours'", "interval '2 days 6 hours'"]
OFFSETS = {
    "i": ["0", "3", "40"],
    "n": ["1", "0.15"],
    "p": ["2", "0.75"],
    "f": ["1", "0.375"],
    "d": ["interval '1 month'", *HOURS],
    "at": HOURS,
    "tz": HOURS,
}
AGGREGATES = ["sum(f)", "avg(f)", "sum(n)", "avg(i)", "count(*)", "count(i)", "min(s)", "max(p)", "max(at)"]
SERIES = {
    "i": ("-50, 220, 30", "45"),
    "i + id": ("-50, 620, 70", "70"),
    **dict.fromkeys(("d", "at"), ("TIMESTAMP '2024-03-01', '2024-06-01', '180 hours'", "interval '9 days'")),
    **dict.fromkeys(("tz", "at::date"), ("DATE '2024-03-01', '2024-06-01', '1 week'", "interval '1 week'")),
}
ZONES = "UTC", "Europe/Berlin"


@pytest.fixture(scope="module", params=[1, 3], ids=["one storage", "three"])
def store(request):
    with crescando.open(storages=request.param, timeout_s=120) as opened:
        for statement in TABLE.split(";"):
            opened.sql(statement)
        yield opened


@pytest.fixture(scope="module")
def oracle():
    require("postgres")
    with postgres() as server:
        server.main.execute(TABLE)
        yield server.main


@pytest.fixture(autouse=True)
def keys_restrict_small_reads(monkeypatch):
    monkeypatch.setattr(schedule, "SMALL_ROWS", 0)
    monkeypatch.setattr(restrictions, "_BUCKET_ROWS_MIN", 0)


def frames(rng):
    key, unit = rng.choice(list(OFFSETS)), rng.choice(["RANGE", "RANGE", "RANGE", "GROUPS"])
    a, b = rng.choices(OFFSETS[key if unit == "RANGE" else "i"], k=2)
    first = rng.randrange(4)
    start = ["UNBOUNDED PRECEDING", f"{a} PRECEDING", "CURRENT ROW", f"{a} FOLLOWING"][first]
    end = rng.choice(
        [f"{b} PRECEDING", "CURRENT ROW", f"{b} FOLLOWING", "UNBOUNDED FOLLOWING"][max(first - 1, 0) :]
    )
    calls = [*rng.sample(AGGREGATES, 3), "percent_rank()", "cume_dist()", f"nth_value({key}, 3)"]
    order = f"{rng.choice(['', 'PARTITION BY g'])} ORDER BY {key} {rng.choice(['', 'DESC', 'NULLS FIRST'])}"
    outputs = [f"{each} OVER w" for each in calls] + [f"ntile({rng.choice([1, 7, 150])}) OVER ({order}, id)"]
    window = f"{order} {unit} BETWEEN {start} AND {end}"
    return f"SELECT id, {', '.join(outputs)} FROM t WHERE id > 3 WINDOW w AS ({window})"


def grouped_ranges(rng):
    key = rng.choice(list(SERIES))
    bounds, width = SERIES[key]
    on = rng.choice([f"{key} >= x AND {key} < x + {width}", f"{key} BETWEEN x AND x + {width}", f"x > {key}"])
    on += rng.choice(["", "", " AND g = y", " AND f > 2", " AND g <> y", " AND y = 1"])
    others = ["count(DISTINCT s)", "sum(coalesce(i, 5))", "count(*) FILTER (WHERE g IS NULL)", "sum(y)"]
    calls = ", ".join([*rng.sample(AGGREGATES, 2), rng.choice(others)])
    keys, where = (
        rng.choice(["x, y", "x, y", "x, y, g", "s, x, y, i IS NULL", "x", "y", "y + g"]),
        rng.choice(["true", "true", "y > 0", "g IS NULL"]),
    )
    source = (
        f"generate_series({bounds}) x CROSS JOIN generate_series(0, 1) y {rng.choice(['LEFT', ''])} JOIN t"
    )
    return f"SELECT {keys}, {calls} FROM {source} ON {on} WHERE {where} GROUP BY {keys}"


def lateral_limits(rng):
    keys = rng.sample(["i", "d", "at", "tz", "id", "p"], rng.choice([1, 1, 2]))
    tests = [f"{each} {rng.choice(['<', '<=', '>', '>='])} o.{each}" for each in keys]
    tests.append(rng.choice(["true", "g = o.g", "g = o.g", "s <> o.s", "i < o.i + 30", "f > 1", "at > o.tz"]))
    rows = f"FROM t WHERE {' AND '.join(tests)}"
    order = f"{rng.choice([keys[0], keys[0], 'f', 'n'])} {rng.choice(['', 'DESC'])}, id"
    inner = rng.choice(
        [
            f"SELECT id, s {rows} ORDER BY {order} LIMIT 1",
            f"SELECT id, s {rows} ORDER BY {order} LIMIT 2 OFFSET 2",
            f"SELECT DISTINCT ON (s) id {rows} ORDER BY s, {order}",
            f"SELECT id, count(*) OVER () {rows} ORDER BY {order} LIMIT 2",
        ]
    )
    page = f"o.id % 50 = {rng.randrange(50)}"
    return f"SELECT o.id, x.* FROM t o LEFT JOIN LATERAL ({inner}) x ON true WHERE {page}"


def spread_amounts(rng):
    key, sign = rng.choice(["at", "tz", "d"]), rng.choice("+-")
    step = rng.choice(
        ["interval '1 month'", "interval '1 month 1 day 1 hour'", "(g + 1) * interval '9 days'"]
    )
    bounds = f"{key}, {key} {sign} (id % 6 - 1) * interval '1 month', {sign}1 * {step}"
    return f"SELECT m, count(*), sum(id) FROM t, generate_series({bounds}) m GROUP BY m"


@pytest.mark.parametrize("generate", [frames, grouped_ranges, lateral_limits, spread_amounts])
def test_the_interpreter_has_the_results_of_postgresql(store, oracle, generate):
    for seed in range(scaled(8, 150)):
        query, zone = generate(Random(seed)), f"SET TIME ZONE '{ZONES[seed % 2]}'"
        oracle.execute(zone)
        with store.subsession() as session:
            session.sql(zone)
            found, is_interpreted = interpreted(session, query)
        assert Counter(found.rows()) == Counter(oracle.execute(query).fetchall()), (zone, query)
        assert is_interpreted, (zone, query)


@pytest.mark.parametrize("zone", ZONES)
@pytest.mark.parametrize(
    "frame",
    [
        "RANGE '1 month' PRECEDING",
        "DESC RANGE BETWEEN '1 month -3 days' PRECEDING AND '1 month' FOLLOWING",
        "NULLS FIRST RANGE BETWEEN '1 month' FOLLOWING AND '1 year 1 month' FOLLOWING",
        "RANGE BETWEEN '2 months' PRECEDING AND '1 month' PRECEDING",
    ],
)
def test_a_frame_does_not_recede_at_the_end_of_a_month(store, oracle, zone, frame):
    oracle.execute(f"SET TIME ZONE '{zone}'")
    with store.subsession() as session:
        session.sql(f"SET TIME ZONE '{zone}'")
        for key in ("at", "tz", "tz - interval '700 hours'"):
            query = f"""SELECT id, count(*) OVER w, last_value(i) OVER w FROM t
                WINDOW w AS (PARTITION BY id % 2 ORDER BY {key} {frame}) ORDER BY id"""
            assert session.sql(query).rows() == oracle.execute(query).fetchall(), query


def test_disjoint_ranges_can_have_as_many_pairs_as_their_input(store, monkeypatch):
    query = """SELECT x / 400, count(*), sum(id - x) FROM generate_series(1, 420, 10) x
        LEFT JOIN t ON id >= x AND id < x + 10 GROUP BY 1 ORDER BY 1"""
    for module in (operators, vectors):
        monkeypatch.setattr(module, "ROWS_MAX", N_ROWS // 4)

    found, is_interpreted = interpreted(store, query)
    assert is_interpreted
    assert found.rows() == [(0, N_ROWS, 40 * sum(range(10))), (1, 2, None)]


def test_a_grouped_range_join_builds_no_pairs(store, monkeypatch):
    query = "SELECT x, count(id) FROM generate_series(0, 400, 10) x LEFT JOIN t ON id <= x GROUP BY x"
    for module in (operators, vectors):
        monkeypatch.setattr(module, "ROWS_MAX", N_ROWS // 4)

    found, is_interpreted = interpreted(store, query)
    assert is_interpreted
    assert sorted(found.rows()) == [(x, x) for x in range(0, 401, 10)]


NEXT_IDS = (
    "SELECT o.id, x.id FROM t o, LATERAL (SELECT id FROM t WHERE id > o.id ORDER BY id LIMIT 1) x WHERE {}"
)


def test_a_lateral_limit_reads_the_first_rows_between_its_keys(store):
    assert fetched_rows(store, NEXT_IDS.format("o.id IN (5, 200, 300)")) <= 20


def test_a_key_that_appears_between_two_rounds_gets_its_own_bucket(store):
    store.sql("CREATE TABLE marks AS SELECT unnest(ARRAY[5, 300]) AS id")
    writes = iter(["SELECT 1", "INSERT INTO marks VALUES (100)"])
    with before_each_round(lambda: store.sql(next(writes, "SELECT 1"))):
        found = store.sql(NEXT_IDS.replace("t o", "marks o").format("o.id > 0"))

    assert sorted(found.rows()) == [(5, 6), (100, 101), (300, 301)]


@pytest.mark.parametrize("level", ["READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"])
def test_a_lateral_limit_sees_the_writes_of_its_transaction(store, level):
    query = NEXT_IDS.format("o.id = 5")
    with store.subsession() as session:
        session.sql(f"BEGIN ISOLATION LEVEL {level}")
        assert session.sql(query).rows() == [(5, 6)]
        session.sql("DELETE FROM t WHERE id = 6")
        assert session.sql(query).rows() == [(5, 7)]
        session.sql("ROLLBACK")


def test_keys_restrict_distinct_rows_whose_sort_key_storage_computes(store):
    first = "SELECT DISTINCT s FROM t WHERE i = o.i ORDER BY upper(s) LIMIT 1"
    query = f"SELECT ({first}) FROM t o WHERE id = 5"
    assert store.sql(query).rows() == in_duckdb(store, query).rows()
    assert fetched_rows(store, query) <= 5


def test_the_series_of_all_rows_advance_together(store):
    query = "SELECT count(m) FROM t, generate_series(at, at + interval '2 months', '1 month') m"
    with patch.object(series, "shifted", side_effect=series.shifted) as shifted:
        assert store.sql(query).rows() == [(3 * (N_ROWS - N_ROWS // 17),)]
    assert shifted.call_count in (3, 9)  # Once for each element, in each storage process.
