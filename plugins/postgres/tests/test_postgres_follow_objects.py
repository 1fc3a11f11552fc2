"""The source's views, parents of partitions and keys arrive, and whatever does not is listed."""

import psycopg
import pytest
from postgres_pair import PARTED, TABLES, UNMERGED, rows, served

from tests.cluster.nodes.clusters import until
from tests.scale import full_only


def omissions(pair):
    return {(each.kind, each.name): each.reason for each in pair.follower.status.omissions}


def test_views_follow_their_definitions(pair):
    pair.start(f"""{TABLES} CREATE SCHEMA reports; CREATE VIEW a AS SELECT id, v FROM t;
        CREATE VIEW reports.b AS SELECT sum(a.v + u.v) AS n FROM a JOIN u USING (id)""")
    pair.check("a", "reports.b")
    pair.change("CREATE OR REPLACE VIEW a AS SELECT id, 2 * v AS v, 'x' AS w FROM t", "a", "reports.b")
    pair.change("ALTER VIEW a RENAME TO c; ALTER TABLE t RENAME v TO amount", "c", "reports.b")
    pair.change("ALTER TABLE t DROP amount CASCADE", "t")
    assert {x for x, y in pair.store.schemas().items() if y.kind == "view"} == set()


def test_the_parent_of_partitions_follows_them_and_keeps_its_grants(pair):
    pair.start(PARTED)
    pair.check("sales")
    served(pair, "CREATE ROLE reader; GRANT SELECT ON sales TO reader; CREATE VIEW own AS TABLE sales")
    script = "CREATE TABLE top PARTITION OF sales DEFAULT; INSERT INTO sales VALUES (30, 3)"
    assert pair.change(script, "sales") == 0
    pair.change("DROP TABLE low", "sales", own="TABLE sales")
    pair.change("ALTER TABLE sales DETACH PARTITION high", "sales", "high")
    served(pair, "SET ROLE reader; TABLE sales")


@full_only
def test_views_over_a_parent_survive_its_migrations_with_their_grants(pair):
    pair.start(
        f"""{UNMERGED}; ALTER TABLE sales ADD a int, ADD b int;
        CREATE VIEW total AS SELECT sum(v) FROM sales"""
    )
    pair.check("total")
    served(
        pair,
        """CREATE ROLE reader; GRANT SELECT ON sales, total TO reader;
        CREATE VIEW own AS SELECT sum(v) FROM sales""",
    )
    for change in ("RENAME v TO w", "DROP a", "ALTER b TYPE text", "ADD day date"):
        pair.change(f"ALTER TABLE sales {change}", "sales", "total", own="TABLE total")
    pair.change(
        "ALTER TABLE sales RENAME TO sold; ALTER VIEW total RENAME TO summed", "sold", own="TABLE summed"
    )
    with psycopg.connect(pair.server.url, autocommit=True) as connection:
        connection.execute("TABLE summed", prepare=True)
        pair.source.execute(
            "CREATE TABLE top PARTITION OF sold DEFAULT; INSERT INTO top (id, day) VALUES (30, 'infinity')"
        )
        pair.blocked("--as-text")
        until(lambda: ("partitioned table", "public.sold") in omissions(pair), "the parent is suspended")
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match=r"public\.top"):
            connection.execute("TABLE summed", prepare=True)
    pair.change("ALTER TABLE top REPLICA IDENTITY FULL; UPDATE top SET day = NULL", "sold", "summed")
    served(pair, "SET ROLE reader; TABLE sold; TABLE summed")


@full_only
def test_a_parent_takes_over_the_name_of_a_dropped_view(pair):
    pair.start(f"{UNMERGED}; CREATE VIEW total AS SELECT sum(v) FROM sales")
    pair.check("total")
    served(pair, "CREATE ROLE reader; GRANT SELECT ON sales, total TO reader; CREATE VIEW own AS TABLE sales")
    pair.change("ALTER TABLE sales RENAME TO old; CREATE VIEW sales AS TABLE old", "sales")
    pair.change("DROP VIEW sales; ALTER TABLE old RENAME TO sales", "sales")
    script = "CREATE TABLE top PARTITION OF sales DEFAULT; INSERT INTO sales VALUES (30, 3)"
    pair.change(script, "total", own="TABLE sales")
    served(pair, "SET ROLE reader; TABLE sales; TABLE total")


def test_a_parent_that_cannot_follow_its_new_name_is_suspended(pair):
    pair.start(UNMERGED)
    pair.check("sales")
    served(pair, "CREATE VIEW own AS TABLE sales")
    pair.change("CREATE SCHEMA archive; ALTER TABLE sales SET SCHEMA archive", "archive.sales")
    with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match=r"renamed it to archive\.sales"):
        served(pair, "TABLE own")


def test_the_keys_of_a_parent_are_listed_as_missing(pair):
    script = f"""{PARTED}; CREATE TABLE notes (sale int REFERENCES sales);
        CREATE UNIQUE INDEX own ON low (id, v); ALTER TABLE low ALTER v SET NOT NULL;
        ALTER TABLE low REPLICA IDENTITY USING INDEX own"""
    pair.start(script)
    pair.check("sales")
    found = omissions(pair)
    assert "public.low has another key" in found.pop(("partitioning", "public.sales"))
    assert {name for _, name in found} == {"public.sales.sales_pkey", "public.notes.notes_sale_fkey"}


def test_keys_are_catalog_entries(pair):
    query = """SELECT conname, pg_get_constraintdef(oid) FROM pg_constraint
        WHERE contype <> 'n' AND conrelid IN ('t'::regclass, 'u'::regclass)"""
    pair.start(f"{TABLES} ALTER TABLE u ADD UNIQUE (v), ADD FOREIGN KEY (id) REFERENCES t ON DELETE CASCADE")
    for change in ("DELETE FROM t", "ALTER TABLE u DROP CONSTRAINT u_v_key", "ALTER TABLE t ADD w serial"):
        pair.change(change, "t", "u")
        assert rows(pair.server.url, query) == rows(pair.source.url, query)


def test_a_local_object_is_never_replaced(pair):
    served(pair, "CREATE VIEW mine AS SELECT 1 AS n")
    pair.start(f"{TABLES} CREATE VIEW mine AS TABLE t; CREATE VIEW a AS TABLE t; CREATE VIEW b AS TABLE t")
    pair.check("a", "b")
    served(pair, "CREATE VIEW a AS SELECT 1 AS n; CREATE OR REPLACE VIEW b AS SELECT id, -v AS v FROM t")
    pair.change("DROP VIEW b", mine="SELECT 1 AS n", a="SELECT 1 AS n", b="SELECT id, -v AS v FROM t")
    assert set(omissions(pair)) == {("view", "public.mine"), ("view", "public.a")}


def test_a_view_widens_no_grant(pair):
    served(pair, "CREATE ROLE reader; ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO reader")
    pair.start(f"{TABLES} CREATE VIEW shown AS TABLE t")
    pair.check("shown")
    served(pair, "REVOKE SELECT ON u FROM reader; SET ROLE reader; TABLE shown")
    pair.change("CREATE VIEW leak AS TABLE u; CREATE OR REPLACE VIEW shown AS TABLE u", "leak", "shown")
    for view in ("leak", "shown"):
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            served(pair, f"SET ROLE reader; TABLE {view}")


def test_what_does_not_arrive_is_listed(pair):
    pair.start(
        f"""{TABLES} ALTER TABLE t ADD p point, ADD FOREIGN KEY (v) REFERENCES u NOT VALID;
        ALTER TABLE t ENABLE ROW LEVEL SECURITY;
        CREATE VIEW other AS TABLE u; CREATE MATERIALIZED VIEW stored AS TABLE u;
        CREATE FUNCTION f(int) RETURNS int SECURITY DEFINER RETURN 1;
        CREATE VIEW called AS SELECT f(id) FROM t""",
        "TABLE t",
    )
    pair.check("t")
    expected = {
        ("table", "public.u"): "publication",
        ("view", "public.other"): "public.u",
        ("view", "public.called"): "function",
        ("function", "public.f(integer)"): "SECURITY DEFINER",
        ("materialized view", "public.stored"): "public.u",
        ("row security", "public.t"): "all its rows",
        ("constraint", "public.t.t_v_fkey"): "not followed",
        ("type", "public.t.p"): "point",
    }
    found = omissions(pair)
    assert {key: expected.get(key, "?") in reason for key, reason in found.items()} == dict.fromkeys(
        expected, True
    )
    assert len(rows(pair.server.url, "TABLE crescando_omissions")[1]) == len(expected)


def test_enums_that_only_expressions_use_arrive_and_follow_their_labels(pair):
    pair.start("""
        CREATE TYPE size AS ENUM ('small', 'large'); CREATE TYPE parity AS ENUM ('odd', 'even');
        CREATE TABLE t (id int PRIMARY KEY,
            size size GENERATED ALWAYS AS (CASE WHEN id > 1 THEN 'large'::size ELSE 'small' END) STORED);
        INSERT INTO t VALUES (1), (2);
        CREATE VIEW v AS SELECT id, rank() OVER (ORDER BY size) AS place, p, p < 'even' AS is_first
            FROM t, LATERAL (SELECT CASE id % 2 WHEN 1 THEN 'odd'::parity ELSE 'even' END AS p) x
    """)
    pair.check("t", "v")
    pair.change("ALTER TYPE size RENAME VALUE 'large' TO 'big'; ALTER TYPE parity ADD VALUE 'no'", "t", "v")
    renames = ("odd", "x"), ("even", "odd"), ("x", "even")
    pair.change(";".join(f"ALTER TYPE parity RENAME VALUE '{a}' TO '{b}'" for a, b in renames), "v")
    pair.change("ALTER TYPE size RENAME TO extent", "t", "v")


def test_a_view_counts_the_rows_that_an_outer_join_has_found(pair):
    pair.start("""
        CREATE TABLE t (id int PRIMARY KEY); INSERT INTO t VALUES (1), (2);
        CREATE TABLE loose (v int); INSERT INTO loose VALUES (NULL), (1);
        CREATE VIEW v AS SELECT n, count(t) AS keyed, count(l) AS others FROM generate_series(1, 3) n
            LEFT JOIN t ON id = n LEFT JOIN loose l ON coalesce(v, 3) = n GROUP BY n
    """)
    pair.check("v")
