"""Each error or warning of a follower names a fix, and that fix works."""

import re

import psycopg
import pytest
from crescando_postgres.follow import check, verify
from postgres_pair import PARTED, TABLES, refusal_of, rows, served, warnings_of

from tests.cluster.nodes.clusters import PATIENCE_S, until


def failure(pair, query):
    try:
        rows(pair.server.url, query)
    except psycopg.Error as error:
        return str(error)
    return ""


def test_an_unpublished_partition_is_reported_and_repaired(pair, caplog):
    source, fix = pair.source, "ALTER PUBLICATION ... ADD TABLE"
    source.execute(PARTED.replace(" PRIMARY KEY", ""))
    source.execute(str(check(source.url, "p")))
    pair.start()
    pair.check("sales")
    source.execute("CREATE TABLE rest PARTITION OF sales DEFAULT; INSERT INTO sales VALUES (50, 5)")
    until(lambda: fix in (pair.follower.status.problem or ""), "the problem")
    assert fix in failure(pair, "TABLE sales")
    assert caplog.text.count(fix) == 1
    assert [each.table for each in verify(pair.store, source.url, "p") if each.problem] == ["sales"]
    source.execute(str(check(source.url, "p")))
    pair.change("UPDATE sales SET v = 7", "sales")
    assert check(source.url, "p").statements == ()


@pytest.mark.parametrize(
    ("published", "kind", "hint", "fix"),
    [
        ("ALL TABLES", "UNLOGGED", "SET LOGGED", "ALTER TABLE rest SET LOGGED"),
        ("TABLE low, high", "", "ADD TABLE", "ALTER PUBLICATION p ADD TABLE rest"),
    ],
    ids=["unlogged", "unpublished"],
)
def test_a_materialized_view_outlasts_a_missing_partition(pair, caplog, published, kind, hint, fix):
    pair.start(f"{PARTED}; CREATE MATERIALIZED VIEW mv AS TABLE sales; CREATE VIEW v AS TABLE mv", published)
    pair.check("mv")
    served(pair, "CREATE ROLE r; GRANT SELECT ON mv, v TO r")
    pair.source.execute(f"CREATE {kind} TABLE rest PARTITION OF sales DEFAULT")
    pair.source.execute("UPDATE low SET v = v + 1")
    pair.follower.wait(PATIENCE_S)
    assert rows(pair.server.url, "TABLE low") == rows(pair.source.url, "TABLE low")
    assert hint in failure(pair, "TABLE mv")
    pair.start()
    pair.follower.wait(PATIENCE_S)
    assert hint in pair.follower.status.problem
    pair.change(f"{fix}; INSERT INTO sales VALUES (50, 5); REFRESH MATERIALIZED VIEW mv", "mv", "v")
    served(pair, "SET ROLE r; TABLE mv; TABLE v")
    pair.change("REFRESH MATERIALIZED VIEW mv WITH NO DATA")
    assert "materialized view mv is dropped, because it has not been populated" in caplog.text
    assert "left the publication" not in caplog.text


def test_the_suggested_operator_is_accepted(pair):
    pair.start("""CREATE EXTENSION intarray; CREATE TABLE t (id int PRIMARY KEY, v varchar);
        INSERT INTO t VALUES (3, 'A'); CREATE FUNCTION yes(varchar, varchar) RETURNS bool RETURN true;
        CREATE OPERATOR = (leftarg = varchar, rightarg = varchar, function = yes);
        CREATE OPERATOR || (leftarg = varchar, rightarg = varchar, function = yes)""")
    pair.check()
    equalities = "v {} 'a'", "v {} ANY (ARRAY[v])", "v {} ALL (SELECT v FROM t)", "(id, v) {} (3, 'a')"
    for symbol, test in (("@>", "ARRAY[id] {} ARRAY[3]"), ("||", "v {} v"), *(("=", x) for x in equalities)):
        template = f"SELECT {test} FROM t"
        message = refusal_of(pair, template.format(symbol))
        assert refusal_of(pair, template.format(f"OPERATOR({symbol})")) == message
        query = template.format(re.search(r"OPERATOR\(.*?\)", message)[0])
        assert (rows(pair.server.url, query), warnings_of(pair, query)) == (rows(pair.source.url, query), [])
    prefixed = (
        "SELECT OPERATOR(pg_catalog.-) id + 1, OPERATOR(pg_catalog.@) id, OPERATOR(pg_catalog.-) 2 FROM t"
    )
    assert rows(pair.server.url, prefixed) == rows(pair.source.url, prefixed)


def test_a_pending_copy_is_named_once(pair):
    pair.start(TABLES)
    pair.check()
    with pair.source.connect() as connection, connection.transaction():
        connection.execute("UPDATE u SET v = 2")
        pair.source.execute("CREATE TABLE nw (id int PRIMARY KEY)")
        until(lambda: "waits for open transactions" in failure(pair, "TABLE nw"), "the hint")
        assert "its copy is pending" in failure(pair, "TABLE public.nw")
        assert "pending" not in failure(pair, "TABLE other")
        pair.source.execute("ALTER TABLE t ALTER v TYPE text; UPDATE t SET v = 'a'")
        until(lambda: "the copy of nw, t waits" in (pair.follower.status.problem or ""), "the problem")
        assert pair.follower.status.problem.count("waits") == 1
    pair.check("nw", "t")


@pytest.mark.parametrize("publication", ["", "CREATE PUBLICATION p FOR ALL TABLES"], ids=["new", "existing"])
def test_the_check_grants_what_its_user_lacks(source, publication):
    user = f"feed_{source.name}"
    source.execute(f"""{PARTED}; CREATE SCHEMA app; CREATE TABLE app.t (id int PRIMARY KEY);
        CREATE VIEW app.v AS TABLE app.t; CREATE ROLE {user} LOGIN REPLICATION; {publication}""")
    url = source.url.replace("bench", user)
    report = check(url, "p")
    assert not report.has_passed
    assert str(report).count("cannot read table app.t") == 1
    source.execute(str(report))
    report = check(url, "p")
    assert (report.prerequisites, report.statements) == ((), ())
    assert report.table_bytes.keys() == {"app.t", "public.sales"}
    source.execute(f"DROP OWNED BY {user}; DROP ROLE {user}")


def test_the_check_names_the_virtual_column_and_proposes_no_empty_publication(source):
    with source.connect() as connection:
        if connection.info.server_version < 180_000:
            pytest.skip("virtual columns need PostgreSQL 18")
    source.execute("CREATE TABLE kv (a int, g int GENERATED ALWAYS AS (a * 2))")
    report = check(source.url)
    assert 'virtual generated column "g"' in report.identity_problems["public.kv"]
    assert report.statements == ()
