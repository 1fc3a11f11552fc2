"""Compares the codes and messages of errors that arise in the store with PostgreSQL's."""

import pytest

from tests.system import require

psycopg = pytest.importorskip("psycopg")
differential = pytest.importorskip("postgres_ddl_differential")

TABLES = """
    CREATE TABLE t (k int PRIMARY KEY, n int, big bigint, s text, digits text, v varchar(3), c char(2));
    CREATE TABLE child (k int PRIMARY KEY, parent int REFERENCES t);
    CREATE TABLE strict (parent int NOT NULL REFERENCES t ON DELETE SET NULL);
    CREATE TABLE "division by zero" ("not supported" int PRIMARY KEY, "too long" int);
    CREATE TABLE numbered (k int GENERATED ALWAYS AS IDENTITY);
    CREATE VIEW seen AS SELECT * FROM "division by zero";
    INSERT INTO t VALUES (1, 0, 1, '1', '1', 'abc', 'a');
    INSERT INTO t VALUES (2, 0, 3000000000, 'abcd', '3000000000', NULL, NULL);
    INSERT INTO child VALUES (1, 1);
    INSERT INTO strict VALUES (2);
    INSERT INTO "division by zero" VALUES (1, 1)"""

SAME_MESSAGE = [
    "ALTER TABLE t ALTER s TYPE int USING s::int",
    "ALTER TABLE t ALTER s TYPE bigint USING s::int + 1",
    "ALTER TABLE t ALTER s TYPE float8 USING s::float8",
    "ALTER TABLE t ALTER s TYPE numeric(5,2) USING s::numeric(5,2)",
    "ALTER TABLE t ALTER v TYPE date USING v::date",
    "ALTER TABLE t ALTER digits TYPE int USING digits::int",
    "ALTER TABLE t ALTER big TYPE int",
    "ALTER TABLE t ALTER big TYPE numeric(5,2)",
    "ALTER TABLE t ALTER n TYPE int USING 1 / n",
    "ALTER TABLE t ALTER s TYPE varchar(2)",
    "ALTER TABLE t ADD CHECK (n > 0)",
    "ALTER TABLE t ADD extra int DEFAULT 0 CHECK (extra > 0)",
    "ALTER TABLE t ADD extra int NOT NULL",
    "ALTER TABLE t ALTER v SET NOT NULL",
    "ALTER TABLE t ADD UNIQUE (n)",
    "ALTER TABLE t ADD FOREIGN KEY (n) REFERENCES child",
    "CREATE UNIQUE INDEX once ON t (n)",
    "UPDATE t SET v = s",
    "UPDATE t SET c = coalesce(s, '') || 'xyz' WHERE k = 1",
    "UPDATE t SET c = s",
    "UPDATE t SET n = 1 / n",
    "SELECT 1 / n FROM t",
    "INSERT INTO child VALUES (2, 9)",
    "INSERT INTO strict VALUES (NULL)",
    "DELETE FROM t WHERE k = 1",
    "DELETE FROM t WHERE k = 2",
    'INSERT INTO "division by zero" VALUES (1, 1)',
    'INSERT INTO "division by zero" VALUES (NULL, 1)',
]
SAME_CODE = [
    "TRUNCATE t",
    "DROP TABLE t",
    "DROP VIEW t",
    "ALTER TABLE t ADD CHECK (1 / n > 0)",
    "ALTER TABLE t ADD PRIMARY KEY (n)",
    "ALTER TABLE t ADD CONSTRAINT t_pkey CHECK (n = 0)",
    "CREATE INDEX t_pkey ON t (n)",
    "ALTER TABLE t ALTER k DROP NOT NULL",
    "ALTER TABLE numbered ALTER k DROP NOT NULL",
    "INSERT INTO numbered VALUES (1)",
    "ALTER TABLE child ADD FOREIGN KEY (k) REFERENCES t (n)",
    "ALTER TABLE child RENAME TO t",
    "SELECT s::int FROM t",
    "SELECT n, k FROM t GROUP BY n",
    "SELECT (SELECT k FROM t)",
    'DROP TABLE "division by zero"',
    'CREATE TABLE "division by zero" (k int)',
    'ALTER TABLE "division by zero" ADD "not supported" int',
    'ALTER TABLE "division by zero" DROP "too long"',
    'ALTER TABLE "division by zero" ALTER "too long" TYPE bigint',
    'ALTER TABLE "division by zero" DROP CONSTRAINT "already exists"',
    'SELECT "not supported", count(*) FROM "division by zero"',
]


@pytest.fixture(scope="module")
def connections(server):
    require("postgres")
    with differential.postgres() as referee, psycopg.connect(server.conninfo, autocommit=True) as ours:
        for each in (ours, referee):
            each.execute(TABLES)
        yield ours, referee


@pytest.mark.parametrize("sql", SAME_MESSAGE + SAME_CODE)
def test_an_error_is_that_of_postgresql(connections, sql):
    reports = []
    for each in connections:
        with pytest.raises(psycopg.Error) as caught:
            each.execute(sql)
        reports.append((caught.value.sqlstate, sql in SAME_MESSAGE and caught.value.diag.message_primary))

    assert reports[0] == reports[1]


def test_lengths_are_those_of_postgresql(connections):
    writes = [
        "INSERT INTO sized VALUES (2, %(s)s::text, %(s)s::text)",
        "INSERT INTO sized SELECT 3, %(s)s::text || '', 'x'",
        "UPDATE sized SET c = %(s)s::text WHERE k = 1",
        "UPDATE sized SET v = left(v, 0) || %(s)s::text",
        "INSERT INTO sized VALUES (1) ON CONFLICT (k) DO UPDATE SET c = left(sized.c, 0) || %(s)s::text",
    ]
    outcomes = [[], []]
    for each, seen in zip(connections, outcomes, strict=True):
        each.execute("CREATE TABLE sized (k int PRIMARY KEY, v varchar(3), c char(2))")
        each.execute("INSERT INTO sized VALUES (1, '', '')")
        for value in ("ä", "äö    ", "äö x", "äöü "):
            for sql in writes:
                try:
                    each.execute(sql, {"s": value})
                except psycopg.DataError as error:
                    seen.append((error.sqlstate, error.diag.message_primary))
                seen.append(each.execute("SELECT * FROM sized ORDER BY k").fetchall())
            each.execute("DELETE FROM sized WHERE k > 1")

    assert outcomes[0] == outcomes[1]
    assert ("22001", "value too long for type character(2)") in outcomes[0]
