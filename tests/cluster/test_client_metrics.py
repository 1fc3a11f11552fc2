"""Reads from the log, and queries that the client finishes, are counted and timed by executor."""

import time
from urllib.parse import urlsplit

import pytest

import crescando
from crescando.client.execution import timings
from crescando.cluster import client_metrics
from crescando.cluster.dashboard.view import Service
from tests.cluster.nodes.scraping import get, scrape

RANKED = "SELECT n, rank() OVER (ORDER BY count(*)) FROM t GROUP BY n"
SECONDS = {
    "log_reads_total": "log_read_seconds_total",
    "interpreter_queries_total": "interpreter_query_seconds_total",
    "duckdb_queries_total": "duckdb_query_seconds_total",
}


def test_each_executor_counts_and_times_its_own_work(monkeypatch):
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
        port = urlsplit(store.cluster.serve_metrics(0)).port

        def counts(action):
            before, began_s = scrape(port), time.perf_counter()
            action()
            after, elapsed_s = scrape(port), time.perf_counter() - began_s
            added = {name: after[name][None] - before[name][None] for name in (*SECONDS, *SECONDS.values())}
            for count, seconds in SECONDS.items():
                assert (added[seconds] > 0) == (added[count] > 0)
                assert added[seconds] <= added[count] * elapsed_s
            return [added[name] for name in SECONDS]

        assert counts(lambda: store.sql("INSERT INTO t VALUES (1, 5), (2, 5), (3, 7)")) == [0, 0, 0]
        assert counts(lambda: store.sql_nowait("SELECT sum(id) FROM t WHERE n > 1").result()) == [1, 0, 0]
        assert counts(lambda: [store.sql(RANKED) for _ in range(3)])[1:] == [3, 0]
        assert counts(lambda: store.subsession(execution="duckdb").sql(RANKED))[1:] == [0, 1]
        monkeypatch.setattr("crescando.query.cut.remainder.Remainder.interpreted", lambda *_, **__: None)
        assert counts(lambda: store.sql(RANKED))[1:] == [0, 1]

        page = urlsplit(store.cluster.serve_dashboard(0)).port
        deadline_s = time.monotonic() + 30
        while "DuckDB latency" not in get(page, "/state.json")[1]:
            assert time.monotonic() < deadline_s
            time.sleep(0.01)


def test_the_figures_cover_the_time_since_the_previous_sample(monkeypatch):
    figures = client_metrics.ClientFigures()

    def sample(now_s):
        monkeypatch.setattr(client_metrics, "monotonic", lambda: now_s)
        return [each.value for each in figures.added_to(Service()).figures if "DuckDB" in each.title]

    assert sample(10) == [None, None]
    timings.DUCKDB.add(8, 0.4)
    assert sample(12) == pytest.approx([4, 50_000])
    assert sample(13) == [0, None]
