"""Materialized views have the source's contents, and are copied again after each refresh."""

from contextlib import suppress

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.follow import Follower, FollowError, verify
from crescando_postgres.follow.copying import snapshot
from crescando_postgres.follow.progress import memory_claims
from crescando_postgres.follow.progress.gate import is_copying
from postgres_pair import PARTED, TABLES, WAIT_S, Pair, rows, served, warnings_of

import crescando
from crescando.spec import ClusterSpec, StorageLimits
from tests.cluster.nodes.clusters import until
from tests.scale import full_only, quick_cases

TOTALS = f"""{TABLES} CREATE VIEW named AS SELECT id, v FROM t;
    CREATE MATERIALIZED VIEW totals AS SELECT id, sum(v) AS v FROM named GROUP BY id;
    CREATE UNIQUE INDEX ON totals (id); CREATE VIEW total AS SELECT sum(v) FROM totals"""


@full_only
def test_each_refresh_is_copied(pair):
    pair.start(TOTALS, "TABLE t")
    pair.check("totals", "total")
    served(pair, "CREATE ROLE reader; GRANT SELECT ON totals, total TO reader")
    assert pair.change("INSERT INTO t VALUES (3, 30)", "t", "totals") == 0
    assert pair.change("REFRESH MATERIALIZED VIEW totals", "totals", "total") == 3
    pair.stop()
    pair.source.execute("DELETE FROM t WHERE id = 1; REFRESH MATERIALIZED VIEW CONCURRENTLY totals")
    pair.start()
    pair.check("t", "totals", "total")
    assert pair.follower.status.copied_rows == 2
    served(pair, "SET ROLE reader; TABLE totals; TABLE total")
    assert [each.problem for each in verify(pair.store, pair.source.url, "p")] == [None, None]
    pair.change("ALTER MATERIALIZED VIEW totals RENAME TO sums", "sums", "total")
    pair.change("DROP MATERIALIZED VIEW sums CASCADE; CREATE MATERIALIZED VIEW sums AS TABLE t", "sums")


def test_until_a_refresh_is_copied_queries_have_a_warning_and_tables_stay_current(pair):
    pair.start(TOTALS)
    pair.check("totals")
    with pair.source.connect() as job, job.transaction():
        job.execute("SELECT txid_current()")  # It delays the copy.
        pair.source.execute("UPDATE t SET v = 0; REFRESH MATERIALIZED VIEW CONCURRENTLY totals")
        until(lambda: pair.follower.status.problem, "the copy is delayed")
        pair.source.execute("UPDATE t SET v = 1")
        query = "SELECT sum(t.v), sum(totals.v) FROM t JOIN totals USING (id)"
        until(lambda: pair.local(query) == [(2, 30)], "the table has moved on")
        assert warnings_of(pair, "TABLE total") == [
            'table "totals" is behind its source until its refresh is copied'
        ]
        assert warnings_of(pair, "TABLE t") == []
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="max_lag"):
            served(pair, "SET crescando.max_lag = '500ms'; TABLE totals")
    pair.check("totals")
    assert warnings_of(pair, "TABLE total") == []


def test_only_views_of_published_values_arrive(pair):
    queries = {
        "sold": "SELECT count(*) FROM sales",
        "nested": "TABLE sold",
        "ids": "SELECT id FROM t",
        "hidden_column": "SELECT v FROM t",
        "whole_row": "SELECT id, to_json(t)::text FROM t",
        "hidden_rows": "SELECT id FROM u",
        "hidden_table": "TABLE secret",
        "indirect": "SELECT count(*) FROM hidden_table",
        "empty": "SELECT id FROM t WITH NO DATA",
        "taken": "SELECT id FROM t",
    }
    served(pair, "CREATE VIEW taken AS SELECT 7 AS id")
    views = "; ".join(f"CREATE MATERIALIZED VIEW {name} AS {query}" for name, query in queries.items())
    script = f"{TABLES} {PARTED}; CREATE TABLE secret (id int); {views}"
    pair.start(script, "TABLE sales, t (id), u WHERE (id > 1)")
    pair.check("sold", "nested", "ids", taken="SELECT 7 AS id")
    expected = {
        "hidden_column": "column public.t.v",
        "whole_row": "column public.t.v",
        "hidden_rows": "omits rows",
        "hidden_table": "public.secret",
        "indirect": "public.secret",
        "empty": "REFRESH",
        "taken": "its own view",
    }
    query = "SELECT name, reason FROM crescando_omissions WHERE kind = 'materialized view'"
    found = {name.decode(): reason.decode() for name, reason in rows(pair.server.url, query)[1]}
    assert found.keys() == {f"public.{name}" for name in expected}
    assert all(reason in found[f"public.{name}"] for name, reason in expected.items())
    with pytest.raises(psycopg.errors.UndefinedTable, match=r"(?s)materialized view.*crescando_omissions"):
        served(pair, "TABLE hidden_table")
    pair.change("ALTER PUBLICATION p ADD TABLE secret; REFRESH MATERIALIZED VIEW empty", "indirect", "empty")
    pair.change("ALTER PUBLICATION p DROP TABLE secret", "sold")
    assert "indirect" not in pair.store.schemas()


def strings(first, last):
    """Return a query for rows of a kilobyte each."""
    return f"SELECT n, repeat(md5(n::text), 30) AS s FROM u, generate_series({first}, {last}) n"


NOTES = f"""{TABLES} CREATE TABLE notes (n int PRIMARY KEY, s text);
    CREATE MATERIALIZED VIEW small AS TABLE t;"""
DIGEST = f"CREATE MATERIALIZED VIEW digest AS {strings(1, '12000 * v')};"


@pytest.fixture
def tight(source):
    spec = ClusterSpec(storage=StorageLimits(memory_bytes=20_000_000))
    with crescando.open(spec=spec) as store, ServerThread(store) as server:
        pair = Pair(source, server)
        yield pair
        pair.stop()


def assert_only_digest_is_behind(pair, table):
    # The store refuses rows only once it is over its limit, so a view can stay until the next write.
    with suppress(FollowError):
        pair.follower.wait(WAIT_S)
    pair.source.execute(f"INSERT INTO {table} SELECT coalesce(max(n), 0) + 1, 'next' FROM {table}")
    pair.blocked("tables take precedence")
    assert list(pair.follower.status.table_problems) == ["digest"]
    query = f"SELECT count(*) FROM {table}, small"
    assert rows(pair.server.url, query) == rows(pair.source.url, query)
    with pytest.raises(
        psycopg.errors.ObjectNotInPrerequisiteState, match=r"digest.*give the store more memory"
    ):
        served(pair, "TABLE digest")


@quick_cases(every=2)
@pytest.mark.parametrize("stop_all", [False, True])
def test_the_first_copy_leaves_a_view_behind_for_a_larger_table(tight, stop_all):
    tight.start(f"{NOTES} {DIGEST} INSERT INTO notes {strings(1, 13000)}", stop_all=stop_all)
    assert_only_digest_is_behind(tight, "notes")
    tight.start(stop_all=stop_all)
    assert_only_digest_is_behind(tight, "notes")
    tight.change("UPDATE u SET v = 0; REFRESH MATERIALIZED VIEW digest", "digest")


@full_only
@pytest.mark.parametrize(
    ("statements", "table"),
    [
        ([f"INSERT INTO notes {strings(n, n + 999)}" for n in range(0, 11000, 1000)], "notes"),
        ([f"CREATE TABLE added AS {strings(1, 12000)}"], "added"),
        ([f"ALTER TABLE notes ALTER n TYPE bigint; INSERT INTO notes {strings(1, 12000)}"], "notes"),
        (["UPDATE u SET v = 3; REFRESH MATERIALIZED VIEW digest"], "notes"),
    ],
    ids=["growth", "addition", "new copy", "refresh"],
)
def test_a_stored_view_gives_up_its_memory(tight, statements, table):
    tight.start(NOTES + DIGEST)
    tight.check("small")
    for each in statements:
        tight.source.execute(each)
        with suppress(FollowError):
            tight.follower.wait(WAIT_S)
    assert_only_digest_is_behind(tight, table)
    tight.change("DROP MATERIALIZED VIEW digest", "small")
    assert "digest" not in tight.store.schemas()


@full_only
def test_a_view_returns_with_its_grants_once_there_is_room(tight, monkeypatch):
    monkeypatch.setattr(memory_claims, "RETRY_S", 1.0)
    tight.start(f"{NOTES} {DIGEST} CREATE VIEW counted AS SELECT count(*) FROM digest")
    tight.check("counted")
    served(tight, "CREATE ROLE reader; GRANT SELECT ON counted, digest TO reader")
    tight.change("REFRESH MATERIALIZED VIEW digest", "counted")  # Only one copy fits at a time.
    tight.source.execute(f"CREATE TABLE added AS {strings(1, 12000)}")
    assert_only_digest_is_behind(tight, "added")
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="more memory"):
        served(tight, "TABLE counted")
    tight.source.execute("DROP TABLE added")
    until(lambda: tight.follower.status.problem is None, "the view fits")
    tight.check("counted")
    served(tight, "SET ROLE reader; TABLE counted; SELECT min(n) FROM digest")


@full_only
def test_a_table_that_never_fits_does_not_keep_a_view_out(tight, monkeypatch):
    monkeypatch.setattr(memory_claims, "RETRY_S", 1.0)
    tight.start(NOTES + DIGEST)
    tight.check("small")
    tight.source.execute(f"CREATE TABLE huge AS {strings(1, 40000)}")
    tight.blocked("publish fewer")
    until(lambda: list(tight.follower.status.table_problems) == ["huge"], "the view returns")
    tight.blocked("publish fewer")
    assert tight.local("SELECT count(*) FROM digest") == [(12000,)]


LOCAL = "CREATE TYPE size AS ENUM ('b', 'a'); CREATE TABLE mood (n int); CREATE SEQUENCE counter"
UNFIT = {
    "public.endless": ("SELECT 'infinity'::date FROM t", "--as-text"),
    "public.square": ("SELECT ARRAY[[id], [v]] FROM t", "--as-text"),
    "public.sizes": ("SELECT 'a'::size", "another order"),
    "public.moods": ("SELECT 'a'::mood", "already exists"),
    "public.counter": ("TABLE t", "its own sequence"),
    "information_schema.extra": ("TABLE t", "already exists"),
}


@quick_cases("True-False", "False-True")
@pytest.mark.parametrize("is_created_later", [False, True])
@pytest.mark.parametrize("stop_all", [False, True])
def test_a_view_that_the_store_cannot_take_is_omitted(pair, stop_all, is_created_later):
    served(pair, LOCAL)
    script = "CREATE TYPE size AS ENUM ('a', 'b'); CREATE TYPE mood AS ENUM ('a');"
    script += "".join(f"CREATE MATERIALIZED VIEW {name} AS {query};" for name, (query, _) in UNFIT.items())
    script += "CREATE MATERIALIZED VIEW fine AS TABLE t; CREATE VIEW above AS TABLE endless"
    pair.start(TABLES if is_created_later else TABLES + script, "TABLE t", stop_all=stop_all)
    pair.check("t")
    if is_created_later:
        pair.change(script)
    pair.change("UPDATE t SET v = 0; REFRESH MATERIALIZED VIEW square", "t", "fine")
    reasons = {each.name: each.reason for each in pair.follower.status.omissions}
    assert all(reason in reasons[name] for name, (_, reason) in UNFIT.items())
    pair.change("DELETE FROM t; REFRESH MATERIALIZED VIEW endless", "t", "endless", "above")


@quick_cases("True")
@pytest.mark.parametrize("stop_all", [False, True])
def test_a_stored_view_with_a_problem_keeps_its_grants_and_stops_no_table(pair, stop_all):
    days = "SELECT CASE v WHEN 0 THEN date 'infinity' END AS day FROM t"
    pair.start(f"{TABLES} CREATE MATERIALIZED VIEW days AS {days}", stop_all=stop_all)
    pair.check("days")
    served(pair, "CREATE ROLE reader; GRANT SELECT ON days TO reader; CREATE VIEW own AS TABLE days")
    pair.source.execute("UPDATE t SET v = 0; REFRESH MATERIALIZED VIEW days")
    pair.follower.wait(WAIT_S)
    pair.start(stop_all=stop_all)
    pair.follower.wait(WAIT_S)
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="infinity"):
        served(pair, "TABLE own")
    pair.change("UPDATE t SET v = 1; REFRESH MATERIALIZED VIEW days", "days")
    served(pair, "SET ROLE reader; TABLE days")
    pair.source.execute("DROP MATERIALIZED VIEW days; UPDATE t SET v = 2")
    pair.blocked("drop that view")
    assert pair.local("SELECT sum(v) FROM t") == [(4,)]
    served(pair, "DROP VIEW own")
    pair.check("t")


def test_the_first_copy_does_not_restart_for_a_view_that_is_replaced(pair, monkeypatch):
    open_snapshot = snapshot._open_snapshot

    def replace_view_first(*arguments):
        pair.source.execute(
            "DROP MATERIALIZED VIEW totals CASCADE; CREATE MATERIALIZED VIEW totals AS TABLE t"
        )
        return open_snapshot(*arguments)

    with monkeypatch.context() as patch:
        patch.setattr(snapshot, "_open_snapshot", replace_view_first)
        pair.start(TOTALS, stop_all=True)
        until(lambda: "t" in pair.store.schemas(), "the table has arrived")
        assert not is_copying(pair.store)
    pair.check("t")


@full_only
def test_tables_stay_current_while_the_copy_of_a_recreated_view_waits(pair):
    pair.start(TOTALS, stop_all=True)
    pair.check("totals")
    with pair.source.connect() as job, job.transaction():
        job.execute("SELECT txid_current()")  # It delays the copy.
        pair.source.execute(
            "DROP MATERIALIZED VIEW totals CASCADE; CREATE MATERIALIZED VIEW totals AS TABLE u"
        )
        until(lambda: pair.follower.status.problem, "the copy is delayed")
        pair.source.execute("UPDATE t SET v = 1")
        until(lambda: pair.local("SELECT sum(v) FROM t") == [(2,)], "the table has moved on")
        until(lambda: not warnings_of(pair, "TABLE t"), "the table counts as current")
    pair.check("totals")


@full_only
@pytest.mark.parametrize("stop_all", [False, True])
def test_no_change_of_a_view_stops_the_tables(pair, stop_all):
    role = f"follower_of_{pair.source.name}"
    served(pair, LOCAL)
    pair.source.execute(f"""{TABLES} CREATE PUBLICATION p FOR TABLE t; CREATE TYPE e AS ENUM ('a');
        CREATE USER {role} REPLICATION; GRANT SELECT ON t TO {role}; CREATE SCHEMA closed""")
    url = pair.source.url.replace("bench@", f"{role}@")
    pair.follower = Follower(pair.store, url, "p", stop_all=stop_all)
    for table in ("t", "u"):
        for statement in (
            f"CREATE MATERIALIZED VIEW m AS SELECT id, 'a'::e, point(v, v) FROM {table} WITH NO DATA",
            "REFRESH MATERIALIZED VIEW m",
            f"GRANT SELECT ON m TO {role}",
            "ALTER MATERIALIZED VIEW m RENAME id TO n",
            "ALTER TYPE e RENAME TO mood",
            "ALTER TYPE mood RENAME TO e",
            "ALTER MATERIALIZED VIEW m RENAME TO counter",
            "ALTER MATERIALIZED VIEW counter RENAME TO m",
            "ALTER MATERIALIZED VIEW m SET SCHEMA closed",
            "ALTER MATERIALIZED VIEW closed.m SET SCHEMA public",
            "REFRESH MATERIALIZED VIEW m WITH NO DATA",
            "DROP MATERIALIZED VIEW m",
        ):
            pair.source.execute(f"{statement}; UPDATE t SET v = v + 1")
            pair.follower.wait(WAIT_S)
            assert rows(pair.server.url, "TABLE t") == rows(url, "TABLE t"), statement
    pair.change(f"CREATE MATERIALIZED VIEW m AS SELECT date 'infinity'; GRANT SELECT ON m TO {role}", "t")
    assert [each.problem for each in verify(pair.store, url, "p")] == [None]
