"""A reader gets the source's answer, or an error if rows are missing, or a warning during a migration."""

import time

import psycopg
import pytest
from crescando_postgres.follow import replication
from postgres_pair import PARTED, TABLES, UNMERGED, Sessions, rows, warnings_of

from crescando.errors import StatementError
from tests.cluster.nodes.clusters import until
from tests.scale import quick_cases

VIA_ROOT = "ALL TABLES WITH (publish_via_partition_root = true)"


@pytest.mark.parametrize("published", ["ALL TABLES", VIA_ROOT], ids=["union", "root"])
def test_embedded_queries_fail_while_a_partition_is_absent(pair, published):
    def queries():
        assert pair.store.sql("SELECT * FROM t").warnings == ()
        assert pair.store.sql("SELECT id FROM low").rows() == [(1,)]
        for bound in (1, 2, 2, 2):  # Plans are shared, and then cached.
            for source in ("sales", "total", "sales JOIN t USING (id)", "(SELECT id FROM sales) s"):
                query = f"SELECT id FROM {source} WHERE id <= {bound}"
                yield lambda query=query: pair.store.sql(query).rows()
                yield lambda query=query: pair.store.sql_nowait(query).result().rows()
        if published == VIA_ROOT:
            table = pair.store.table("sales")
            yield lambda: [(table.count("id = 1"),)]
            yield lambda: table.select(["id"], where="id = 1").rows()
            yield lambda: table.prepare_select(["id"], where="id = ?")([1]).result().rows()

    pair.start(f"{TABLES} {PARTED}; CREATE VIEW total AS SELECT min(id) AS id FROM sales", published)
    pair.check()
    for persistence in ("LOGGED", "UNLOGGED", "LOGGED"):
        pair.change(f"ALTER TABLE high SET {persistence}")
        for query in queries():
            if persistence == "LOGGED":
                assert query() == [(1,)]
            else:
                with pytest.raises(StatementError, match="SET LOGGED"):
                    query()


def test_only_the_ancestors_of_an_absent_partition_fail(pair):
    pair.start(
        f"""{PARTED};
        CREATE TABLE middle PARTITION OF sales FOR VALUES FROM (20) TO (40) PARTITION BY RANGE (id);
        CREATE TABLE logged PARTITION OF middle FOR VALUES FROM (20) TO (30);
        CREATE UNLOGGED TABLE fast PARTITION OF middle FOR VALUES FROM (30) TO (40);
        INSERT INTO sales VALUES (21, 1), (31, 1)""",
        VIA_ROOT,
    )
    pair.check()
    with Sessions(pair) as both:
        both.name("public.fast", "TABLE sales", "TABLE middle")
        both.agree("TABLE low", "TABLE logged", "SELECT * FROM ONLY sales", "SELECT * FROM ONLY middle")


@pytest.mark.parametrize("schema", [PARTED, UNMERGED], ids=["merged", "union"])
def test_a_partitions_virtual_column_keeps_its_collation(pair, schema):
    with pair.source.connect() as connection:
        if connection.info.server_version < 180_000:
            pytest.skip("virtual columns need PostgreSQL 18")
    pair.start(f"""{schema}; ALTER TABLE sales ADD word text COLLATE "C" DEFAULT 'a',
            ADD tag text COLLATE "en-x-icu" GENERATED ALWAYS AS (word || 'x') VIRTUAL;
        ALTER TABLE low ALTER tag SET EXPRESSION AS (word || 'y'); INSERT INTO sales VALUES (2, 2, 'B')""")
    pair.check("sales", "low")
    for table in ("sales", "low", "high"):
        query = f"SELECT min(tag), count(*) FILTER (WHERE tag < 'B') FROM {table}"
        assert rows(pair.server.url, query) == rows(pair.source.url, query)


@quick_cases(every=3)
@pytest.mark.parametrize(
    ("name", "migration"),
    [
        ("t", "ALTER TABLE t RENAME v TO x; ALTER TABLE t RENAME id TO v; ALTER TABLE t RENAME x TO id"),
        ("t", "ALTER TABLE t RENAME v TO w"),
        ("t", "ALTER TABLE t ADD w int DEFAULT 7"),
        ("report", "CREATE OR REPLACE VIEW report AS SELECT -id AS id FROM u"),
        ("t", "ALTER TABLE t DROP v"),
        ("moods", "ALTER TYPE mood RENAME VALUE 'calm' TO 'quiet'"),
        ("low", "ALTER TABLE sales RENAME v TO w"),
        ("low", "ALTER TABLE sales ADD w int"),
    ],
)
def test_the_rows_of_a_migration_never_silently_precede_its_ddl(pair, monkeypatch, name, migration):
    flush, query, observed = replication.Replication._flush, f"TABLE {name}", []

    def flush_and_read(self, position):
        flush(self, position)
        if pair.local("SELECT v FROM u") == [(3,)]:
            try:
                is_right = rows(pair.server.url, query) == rows(pair.source.url, query)
                observed.append(is_right or "new definition" in str(warnings_of(pair, query)))
            except psycopg.errors.ObjectNotInPrerequisiteState:
                observed.append(True)

    monkeypatch.setattr(replication, "CATALOG_S", 60)
    pair.start(f"""{TABLES} {PARTED}; CREATE VIEW report AS SELECT id FROM u;
        CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE moods AS SELECT 'calm'::mood""")
    pair.check()
    for value in (0, 1, 2):  # Only the first writes cause a poll.
        pair.source.execute(f"UPDATE u SET v = {value}")
        time.sleep(0.3)
    monkeypatch.setattr(replication.Replication, "_flush", flush_and_read)
    pair.source.execute(f"{migration}; UPDATE u SET v = 3")
    until(lambda: observed, "the rows arrive")
    until(lambda: not warnings_of(pair, query), "the warning ends")
    pair.check(name)
    assert all(observed)
