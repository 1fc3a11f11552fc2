"""Forms of SQL that ORMs and dashboards generate."""

import psycopg
import pytest
from postgres_everyday import agree, outcome
from test_postgres_dialect import ours, referee  # noqa: F401

SCRIPTS = {
    "sampling": """
        CREATE TABLE drawn AS SELECT n FROM generate_series(1, 2000) n
        SELECT count(*) FROM drawn TABLESAMPLE SYSTEM (0)
        SELECT count(*) FROM drawn TABLESAMPLE SYSTEM (100)
        SELECT count(*) FROM drawn TABLESAMPLE SYSTEM (101)
        SELECT count(*) FROM drawn TABLESAMPLE SYSTEM (-1)
        SELECT count(*) FROM drawn TABLESAMPLE SYSTEM (n)
        SELECT count(*) FROM drawn TABLESAMPLE other (1)
        SELECT count(public.drawn.n) BETWEEN 300 AND 700 FROM public.drawn TABLESAMPLE BERNOULLI (50 / 2.0)
        SELECT count(*), count(k) < 700 FROM drawn LEFT JOIN drawn d (k) TABLESAMPLE BERNOULLI (25) ON k = n
        SELECT DISTINCT count(*) FROM drawn a TABLESAMPLE BERNOULLI (25), drawn b WHERE b.n < 9 GROUP BY a.n
    """,
    "columns of one name": """
        CREATE TABLE bulk (a int, b numeric(5, 1), c varchar(3))
        INSERT INTO bulk SELECT * FROM unnest('{1,2}'::int8[], '{1.25,NULL}'::numeric[], '{x}'::varchar[])
        INSERT INTO bulk SELECT * FROM (SELECT 3.5 x, 2.55 x, 7 "x 1") s WHERE "x 1" = 7
        WITH w AS (SELECT 5.5 x, 6.66 x) INSERT INTO bulk SELECT w.* FROM w
        SELECT * FROM (SELECT * FROM bulk, bulk b) s ORDER BY 1, 4
        SELECT * FROM (SELECT 1 x, 2 x) s UNION SELECT 1.5, 2.5 ORDER BY 1
        SELECT to_json(s) FROM (SELECT 1 x, 2 x) s
        SELECT x FROM (SELECT 1 x, 2 x) s
        SELECT s.x FROM (SELECT 1 x, 2 x) s
        CREATE TABLE twice AS SELECT * FROM (SELECT 1 x, 2 x) s
    """,
    "functions of a schema": """
        SELECT public.lower('A')
        SELECT * FROM public.absent()
    """,
    "the preinstalled extension": """
        CREATE EXTENSION IF NOT EXISTS "plpgsql"
        CREATE EXTENSION IF NOT EXISTS plpgsql WITH SCHEMA pg_catalog
    """,
    "guarded DDL": """
        DO 'BEGIN CREATE TYPE hue AS ENUM (''a;''); EXCEPTION WHEN duplicate_object THEN null; END'
        DO 'BEGIN CREATE TYPE hue AS ENUM (''b''); EXCEPTION WHEN duplicate_object THEN null; END'
        DO 'BEGIN CREATE TYPE hue AS ENUM (''b''); EXCEPTION WHEN duplicate_table THEN null; END'
        CREATE TABLE hues (a hue)
        BEGIN
        INSERT INTO hues VALUES ('a;')
        DO $$BEGIN ALTER TABLE hues ADD b int, ADD a int; EXCEPTION WHEN duplicate_column THEN NULL; END;$$
        DO 'BEGIN ALTER TABLE hues ADD c int; EXCEPTION WHEN duplicate_column THEN NULL; END' LANGUAGE plpgsql
        DO 'BEGIN DROP TABLE absent; EXCEPTION WHEN undefined_object OR undefined_table THEN NULL; END'
        SELECT c, to_json(hues) FROM hues
        ROLLBACK
        SELECT c FROM hues
        BEGIN READ ONLY
        DO 'BEGIN DROP TABLE hues; EXCEPTION WHEN undefined_table THEN NULL; END'
        ROLLBACK
    """,
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_has_the_same_outcomes(ours, referee, name):  # noqa: F811
    for statement in map(str.strip, SCRIPTS[name].strip().splitlines()):
        found, expected = (outcome(each, statement, is_kept=True) for each in (ours, referee))
        assert agree(statement, found, expected), (statement, found, expected)


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE FUNCTION pg_temp.f() RETURNS int AS 'SELECT 1' LANGUAGE sql; SELECT * FROM pg_temp.f()",
        "CREATE EXTENSION IF NOT EXISTS hstore",
        "DO 'BEGIN PERFORM 1; END'",
        "DO 'BEGIN DROP TABLE a; DROP TABLE b; EXCEPTION WHEN undefined_table THEN NULL; END'",
        "DO 'BEGIN DROP TABLE a; EXCEPTION WHEN undefined_table THEN DROP TABLE b; END'",
        "DO 'BEGIN DROP TABLE a; EXCEPTION WHEN undefined_table THEN NULL; END' LANGUAGE plperl",
        "SELECT * FROM a TABLESAMPLE SYSTEM (1) REPEATABLE (1)",
    ],
)
def test_other_forms_are_refused(ours, statement):  # noqa: F811
    with pytest.raises(psycopg.errors.FeatureNotSupported):
        ours.execute(statement)


def test_uuid_generate_v4_draws_a_key_for_each_row(ours):  # noqa: F811
    ours.execute("CREATE TABLE keyed (id uuid PRIMARY KEY DEFAULT uuid_generate_v4())")
    keys = ours.execute("INSERT INTO keyed VALUES (DEFAULT), (DEFAULT) RETURNING id")
    assert [key.version for (key,) in keys] == [4, 4]
