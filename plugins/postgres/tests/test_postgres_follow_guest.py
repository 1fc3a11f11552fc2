"""The source never waits for a follower, and no slot is left behind unreported."""

import subprocess
import sys
import threading
import time
from contextlib import ExitStack, closing, contextmanager
from itertools import cycle

import psycopg
import pytest
from crescando_postgres.follow import Follower
from crescando_postgres.follow.connection import acknowledgments
from crescando_postgres.follow.copying import snapshot
from crescando_postgres.mirror import end_mirror
from postgres_failover import Site
from postgres_pair import TABLES, WAIT_S, served

import crescando
from tests.cluster.nodes.clusters import until
from tests.scale import full_only, quick_cases

SLOT = "FROM pg_replication_slots WHERE slot_name = 'crescando_p' AND database = current_database()"
SETTINGS = ["*", "", "*", "ANY 1 (*)", "walreceiver", "FIRST 1 (*)"]


@contextmanager
def busy_cores(n):
    with ExitStack() as stack:
        for _ in range(n):
            process = stack.enter_context(subprocess.Popen([sys.executable, "-c", "while True: pass"]))
            stack.callback(process.kill)
        yield


@full_only
@pytest.mark.slow
@pytest.mark.timeout(1200)
def test_the_source_never_names_a_follower_as_synchronous(monkeypatch):
    monkeypatch.setattr(acknowledgments, "ADVANCE_S", 0.2)
    monkeypatch.setattr(acknowledgments, "INTERRUPTED_SHARE", 0.5)
    n_commits, settings, confirmed = 20_000, cycle(SETTINGS), set()
    with closing(Site()) as site, crescando.open() as store:
        for setting in "logging_collector = on", "log_filename = 'all'", "lc_messages = 'C'":
            site.run(f"ALTER SYSTEM SET {setting}")
        site.stop(site.primary)
        site.start(site.primary)
        site.proxy.target = site.ports[site.primary]
        site.run("CREATE TABLE t (n int); CREATE PUBLICATION p FOR ALL TABLES")
        with Follower(store, site.url, "p") as follower, site.open() as connection:
            follower.wait(WAIT_S)
            site.add_standby()  # It connects later, so the follower would outrank it.
            with busy_cores(2):
                for n in range(n_commits):
                    if n % 50 == 0:
                        site.require_standby(next(settings))
                        confirmed.add(site.run(f"SELECT confirmed_flush_lsn {SLOT}")[0])
                        time.sleep(0.1)
                    connection.execute("INSERT INTO t VALUES (1)")
            follower.wait(WAIT_S)
        assert store.table("t").count() == n_commits
        [(log,)] = site.run("SELECT pg_read_file('log/all')")
    assert 'standby "walreceiver" is now a synchronous standby' in log
    assert 'standby "crescando" is now' not in log
    assert len(confirmed) > 1


def is_confirmed(source, position):
    return source.execute(f"SELECT confirmed_flush_lsn >= '{position}' {SLOT}") == [(True,)]


@full_only
def test_the_slot_advances_once_the_log_is_idle(pair):
    pair.start(TABLES)
    pair.check("t")
    [(position,)] = pair.source.execute("UPDATE t SET v = 0 RETURNING pg_current_wal_insert_lsn()")[:1]
    started_s = time.monotonic()
    until(lambda: is_confirmed(pair.source, position), "the slot has advanced")
    assert time.monotonic() - started_s < acknowledgments.ADVANCE_S / 2
    assert pair.change("UPDATE t SET v = 1", "t") == 0


def test_a_transaction_that_spans_advances_arrives_whole(pair, monkeypatch):
    monkeypatch.setattr(acknowledgments, "ADVANCE_S", 0.0)
    monkeypatch.setattr(acknowledgments, "SPACING_S_MAX", 0.0)
    pair.start("CREATE TABLE log (n int)")
    pair.check("log")
    with pair.source.connect() as connection, connection.transaction():
        for n in range(3):
            connection.execute(f"INSERT INTO log VALUES ({n})")
            pair.change("INSERT INTO log VALUES (9)", "log")
    assert pair.change("INSERT INTO log VALUES (9)", "log") == 0


def test_a_slot_that_cannot_advance_is_reported(pair, monkeypatch):
    monkeypatch.setattr(acknowledgments, "IDLE_S", 0.1)
    user, function = pair.source.name, "FUNCTION pg_replication_slot_advance"
    pair.source.execute(f"""{TABLES} CREATE PUBLICATION p FOR ALL TABLES;
        REVOKE ALL ON {function} FROM PUBLIC; CREATE USER {user} REPLICATION IN ROLE pg_read_all_data""")
    pair.follower = Follower(pair.store, pair.source.url.replace("bench@", f"{user}@"), "p")
    pair.follower.wait(WAIT_S)
    assert 'slot "crescando_p" retains the log' in pair.follower.status.problem
    pair.source.execute(f"GRANT ALL ON {function} TO PUBLIC")
    until(lambda: pair.follower.status.problem is None, "the slot advances")


@pytest.fixture
def stuck_copy(monkeypatch):
    """The first copy of table u waits, as if for the store, from the first event until the second."""
    fill, has_begun, may_go_on = snapshot._fill, threading.Event(), threading.Event()

    def slow(link, table, *arguments):
        if table.name == "u" and not has_begun.is_set():
            has_begun.set()
            may_go_on.wait(WAIT_S)
        fill(link, table, *arguments)

    monkeypatch.setattr(snapshot, "_fill", slow)
    yield has_begun, may_go_on
    may_go_on.set()


@quick_cases(every=4)
@pytest.mark.parametrize(
    ("statement", "stop_all", "n_copied"),
    [
        ("ALTER TABLE u ADD w int", False, 3),
        ("VACUUM FULL t", False, 3),
        ("CREATE INDEX CONCURRENTLY ON u (v)", False, 3),
        ("ALTER TABLE u ADD w int", True, 5),
    ],
)
def test_a_copy_gives_way_and_keeps_its_finished_tables(pair, stuck_copy, statement, stop_all, n_copied):
    has_begun, may_go_on = stuck_copy
    pair.start(TABLES, stop_all=stop_all)
    assert has_begun.wait(WAIT_S)
    with pair.source.connect() as connection:
        connection.execute("SET lock_timeout = '10s'")
        connection.execute(statement)
    may_go_on.set()
    pair.check("t", "u")
    assert pair.follower.status.copied_rows == n_copied


@full_only
def test_the_first_copy_is_incomplete_until_the_tables_that_gave_way_arrive(pair, stuck_copy):
    has_begun, may_go_on = stuck_copy
    pair.start(TABLES)
    assert has_begun.wait(WAIT_S)
    with pair.source.connect() as connection, connection.transaction():
        connection.execute("LOCK u")
        may_go_on.set()
        until(lambda: "t" in pair.store.schemas(), "the finished table arrives")
        pair.start()
        until(lambda: pair.follower.status.problem, "the copy waits")
        with pytest.raises(psycopg.errors.CannotConnectNow):
            served(pair, "TABLE u")
    pair.check("t", "u")
    with pytest.raises(psycopg.errors.UndefinedTable):
        served(pair, "TABLE missing")


def lose_state(pair):
    """End the mirror without the source's knowledge, as a restart of a store without files does."""
    end_mirror(pair.store, "p")
    pair.source.execute("UPDATE t SET v = 0")


@full_only
def test_a_store_that_has_lost_its_state_reports_the_slot(pair):
    pair.start(TABLES)
    pair.check("t")
    lose_state(pair)
    until(lambda: "pg_drop_replication_slot" in (pair.follower.status.problem or ""), "it reports the slot")
    pair.source.drop_slot("crescando_p")
    until(lambda: pair.follower.status.state == "closed", "the follower ends")


def test_with_recopy_it_begins_again(pair):
    pair.start(TABLES, recopy=True)
    pair.check("t")
    lose_state(pair)
    until(lambda: "cannot begin again" in (pair.follower.status.problem or ""), "the tables are in the way")
    pair.store.sql("DROP TABLE t, u")
    pair.check("t", "u")


def test_a_follower_that_closes_names_its_slot(pair, caplog):
    pair.start(TABLES)
    pair.check("t")
    pair.stop()
    assert "pg_drop_replication_slot('crescando_p')" in caplog.text
