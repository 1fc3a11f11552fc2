"""A copy that is behind shows in every server of its store, and a session can refuse it."""

import threading
import time
import urllib.request

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.follow import Follower
from crescando_postgres.follow.progress import freshness
from postgres_pair import TABLES, WAIT_S, Pair, rows, served, warnings_of

import crescando
from tests.cluster.nodes.clusters import until

BOUNDED = "SET crescando.max_lag = '1s'"


def test_a_stopped_follower_shows_after_a_restart(source, tmp_path, monkeypatch):
    source.execute(f"{TABLES} CREATE PUBLICATION p FOR ALL TABLES")
    with crescando.open(tmp_path) as store, Follower(store, source.url, "p") as follower:
        follower.wait(WAIT_S)
    monkeypatch.setattr(freshness, "WARNED_S", 0.0)
    with crescando.open(tmp_path) as store, ServerThread(store) as server:
        pair = Pair(source, server)
        served(pair, "CREATE TABLE own (n int); CREATE VIEW v AS SELECT * FROM t")

        for query in "SELECT * FROM t", "SELECT * FROM v", "INSERT INTO own SELECT id FROM t":
            (warning,) = warnings_of(pair, query)
            assert warning.startswith('the tables of publication "p" may be behind their source by')
        assert warnings_of(pair, "SELECT * FROM own") == []
        [(state, lag_s)] = rows(server.url, "SELECT state, lag_seconds FROM crescando_followers")[1]
        assert state == b"stopped"
        assert 0 < float(lag_s) < WAIT_S
        address = server.server.serve_metrics(0).removesuffix("/metrics")
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"{address}/metrics") as page:
            assert 'crescando_follower_state{publication="p",state="stopped"} 1.0' in page.read().decode()


def test_a_bound_makes_a_query_wait_and_then_fail(pair, monkeypatch):
    pair.start(TABLES.rstrip("; \n"))
    pair.check("t")
    served(pair, "CREATE ROLE dash LOGIN PASSWORD 'x'; GRANT SELECT ON t TO dash")
    served(pair, "ALTER ROLE dash SET crescando.max_lag = '1s'")
    pair.stop()
    pair.source.execute("DELETE FROM t")
    time.sleep(1)
    monkeypatch.setattr(freshness, "WAIT_S", 0.2)
    with psycopg.connect(pair.server.url, user="dash", password="x", autocommit=True) as connection:
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match=r"exceeds crescando\.max_lag"):
            connection.execute("SELECT * FROM t")
        with (
            pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState),
            connection.cursor().copy("COPY t TO STDOUT"),
        ):
            pass
        monkeypatch.setattr(freshness, "WAIT_S", WAIT_S)
        (starter := threading.Timer(0.3, pair.start)).start()

        assert connection.execute("SELECT * FROM t").fetchall() == []
        starter.join()


def test_another_server_knows_the_lag(pair, monkeypatch):
    pair.start(TABLES.rstrip("; \n"))
    pair.check("t")
    with ServerThread(pair.store.subsession()) as server:
        other = Pair(pair.source, server)
        assert warnings_of(other, "SET crescando.max_lag = '30s'; SELECT * FROM t") == []
        pair.stop()
        monkeypatch.setattr(freshness, "WARNED_S", 0.5)
        until(lambda: warnings_of(other, "SELECT * FROM t"), "it warns")


def test_a_bound_refuses_a_table_that_is_left_behind(pair):
    pair.start("CREATE TABLE days (day date PRIMARY KEY)")
    pair.check("days")
    pair.source.execute("INSERT INTO days VALUES ('infinity')")
    pair.blocked("cannot hold")

    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="max_lag forbids"):
        served(pair, f"{BOUNDED}; SELECT * FROM days")
