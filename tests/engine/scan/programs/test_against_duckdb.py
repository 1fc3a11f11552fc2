"""Distinct sums, choices among dates and timestamps, and the places of NULLs agree with DuckDB."""

from collections import Counter

import pytest

from crescando.engine.scan.programs import rows
from crescando.engine.scan.programs.calls import EvaluatorCall
from crescando.engine.scan.programs.evaluated_sums import EvaluatedSums
from crescando.engine.scan.programs.program import Program
from tests.engine.scan.programs.harness import spy
from tests.sql.paths import duckdb_runs, in_duckdb, in_storage

JOINED = "FROM t JOIN d USING (n)"
EVENTS = "FROM events e JOIN d ON d.id = e.n"


@pytest.mark.parametrize(
    "sql",
    [
        f"SELECT sum(DISTINCT t.id * 1000 + t.x * 8) - sum(DISTINCT t.id * 1000) {JOINED}",
        f"SELECT d.s, sum(DISTINCT t.id % 900 + t.n), sum(DISTINCT t.id % 900), count(*) {JOINED} GROUP BY 1",
        f"SELECT t.s, sum(DISTINCT d.id % 7 + 1), sum(DISTINCT d.id % 8 + 1) {JOINED} GROUP BY 1",
        f"SELECT d.big, sum(DISTINCT length(t.s) * d.id), avg(DISTINCT d.x + 1) {JOINED} GROUP BY 1",
        "SELECT sum(DISTINCT t.id + d.id), count(*) FROM t LEFT JOIN d ON d.id = t.n + 250",
        f"SELECT sum(DISTINCT t.id + 1) {JOINED} WHERE t.id + d.id < 0",
        "SELECT sum(DISTINCT CASE WHEN n > 0 THEN 900 % n END),"
        f" sum(DISTINCT CASE WHEN n > 5 THEN 900 % n END) {JOINED}",
    ],
)
def test_distinct_sums_of_expressions(store, sql):
    with spy(EvaluatedSums, "emit") as sums:
        assert Counter(in_storage(store, sql).rows()) == Counter(in_duckdb(store, sql).rows())

    assert sums.called


def test_distinct_sums_share_an_expression_only_while_its_constants_agree(store):
    for a, b in (7, 7), (7, 9), (9, 9), (5, 9), (5, 5), (5, 3):
        sql = f"SELECT sum(DISTINCT t.id % {a} + 1), sum(DISTINCT t.id % {b} + 2) {JOINED}"
        assert in_storage(store, sql).rows() == in_duckdb(store, sql).rows(), (a, b)


@pytest.fixture(scope="module")
def sessions(store):
    """Sessions for storage and for DuckDB, in a zone in which a cast to timestamptz changes the number."""
    with (
        store.subsession() as own,
        store.subsession(execution="duckdb") as reference,
    ):
        own.sql("CREATE TABLE events (id int PRIMARY KEY, n int, day date, at timestamp, zoned timestamptz)")
        own.sql("""
            INSERT INTO events SELECT id, n,
                CASE WHEN id % 3 > 0 THEN DATE '1969-12-01' + CAST(id % 70 AS int) END,
                CASE WHEN id % 5 > 1 THEN TIMESTAMP '2024-03-09 22:00' + id * INTERVAL '7 minutes' END,
                CASE WHEN id % 7 > 1 THEN TIMESTAMPTZ '2024-11-02 22:00Z' + id * INTERVAL '11 minutes' END
            FROM t WHERE id < 1000""")
        for each in own, reference:
            each.sql("SET TIME ZONE 'America/New_York'")
        yield own, reference


def compare(sessions, sql):
    own, reference = sessions
    with duckdb_runs() as duckdb, spy(Program, "run") as program:
        expected = Counter(reference.sql(sql).rows())
        program.reset_mock()
        assert Counter(in_storage(own, sql).rows()) == expected
    assert duckdb.called
    assert program.called


@pytest.mark.parametrize(
    "choice",
    [
        "CASE WHEN e.n < 50 THEN day END",
        "CASE WHEN e.n < 30 THEN NULL WHEN d.x > 0 THEN at ELSE TIMESTAMP '1960-01-01 10:00' END",
        "CASE WHEN d.x > 0 THEN zoned ELSE NULL END",
        "coalesce(day, NULL, DATE '2000-02-29')",
        "coalesce(day, at)",
        "coalesce(at, zoned)",
        "coalesce(zoned, day, at)",
        "coalesce(at, DATE '2000-02-29')",
        "coalesce(zoned, TIMESTAMP '2000-02-29 12:00')",
        "CASE WHEN e.n < 30 THEN day WHEN e.n < 60 THEN at WHEN d.x > 0 THEN zoned END",
    ],
)
def test_a_choice_among_dates_and_timestamps(sessions, choice):
    compare(sessions, f"SELECT {choice}, count(*) {EVENTS} GROUP BY 1")
    compare(sessions, f"SELECT min({choice}), max({choice}), count({choice}) {EVENTS}")


def test_a_choice_among_timestamps_needs_no_evaluator(sessions):
    with spy(EvaluatorCall, "emit") as calls:
        compare(sessions, f"SELECT max(CASE WHEN e.id > d.big THEN at END) {EVENTS}")

    assert not calls.called


@pytest.mark.parametrize("order", ["NULLS FIRST", "NULLS LAST", "DESC NULLS FIRST", "DESC NULLS LAST"])
@pytest.mark.parametrize("total", ["sum(t.n - 50)", "min(t.x)"])
def test_the_first_groups_of_an_order_that_places_nulls(store, monkeypatch, total, order):
    monkeypatch.setattr(rows, "ROWS_MAX", 500)
    groups = f"SELECT t.id % 9000 k, {total} v FROM t JOIN d ON d.id = t.id % 9 WHERE t.id < 11000 GROUP BY 1"
    expected = in_duckdb(store, f"{groups} ORDER BY v {order}, k").rows()
    n_nulls = sum(value is None for _, value in expected)
    assert n_nulls > 5

    with spy(rows.OutputRows, "_keep_best") as best:
        for sql in groups, f"SELECT k, v FROM ({groups}) g JOIN t ON t.id = k % 9":
            for limit in 5, n_nulls + 20:
                found = in_storage(store, f"{sql} ORDER BY v {order}, k LIMIT {limit}").rows()
                assert found == expected[:limit], sql

    assert best.called
