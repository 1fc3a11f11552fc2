"""Materialized views have the source's contents, and are copied again after each refresh."""

import psycopg
import pytest
from crescando_postgres.follow import verify
from postgres_pair import PARTED, TABLES, rows, served, warnings_of

from tests.nodes.clusters import until
from tests.scale import full_only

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
