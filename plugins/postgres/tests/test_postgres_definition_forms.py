"""Extensions, owners, search paths and the store's own type names, compared with PostgreSQL."""

import psycopg
import pytest
from postgres_everyday import agree, outcome
from test_postgres_dialect import ours, referee  # noqa: F401

SCRIPTS = {
    "extensions": """
        CREATE EXTENSION pg_trgm
        CREATE EXTENSION IF NOT EXISTS btree_gin WITH SCHEMA public CASCADE
        CREATE EXTENSION btree_gist SCHEMA absent
        CREATE EXTENSION btree_gist CASCADE CASCADE
        CREATE EXTENSION "uuid-ossp" VERSION '1.1'
        COMMENT ON EXTENSION "uuid-ossp" IS 'keys'
        COMMENT ON EXTENSION hstore IS NULL
        CREATE TABLE notes (id uuid DEFAULT public.uuid_generate_v4(), n int, body text)
        CREATE INDEX words ON notes USING gin (n, body public.gin_trgm_ops)
        CREATE INDEX near ON notes USING gist (body gist_trgm_ops (siglen = 32))
        SELECT pg_get_indexdef('words'::regclass)
        DROP TABLE notes
        DROP EXTENSION IF EXISTS hstore, pg_trgm CASCADE
        DROP EXTENSION hstore
        DROP EXTENSION btree_gin, "uuid-ossp"
    """,
    "search paths without public": """
        CREATE TABLE invoices (id int UNIQUE DEFERRABLE)
        SET search_path = ''
        DELETE FROM invoices
        SELECT * FROM public.invoices
        SELECT to_regclass('invoices') IS NULL
        CREATE TABLE other (a int)
        SET search_path = "$user"
        SELECT * FROM invoices
        SET search_path = '"$user", public'
        SELECT * FROM invoices
        SET search_path = pg_catalog
        DROP TABLE invoices
        RESET search_path
        DROP TABLE invoices
    """,
    "unknown owners": """
        CREATE TABLE owned (id serial)
        ALTER TABLE owned OWNER TO nobody
        ALTER TABLE owned ADD a int, OWNER TO nobody
        SELECT * FROM owned
        ALTER TABLE IF EXISTS absent OWNER TO nobody
        ALTER SEQUENCE IF EXISTS absent OWNER TO nobody
        ALTER SEQUENCE owned_id_seq OWNER TO nobody
        ALTER SCHEMA public OWNER TO nobody
        CREATE SCHEMA AUTHORIZATION nobody
        CREATE DATABASE shop OWNER nobody
        CREATE DATABASE shop OWNER DEFAULT
        ALTER DATABASE shop OWNER TO nobody
        DROP DATABASE shop
    """,
    "the name of a column's sequence": """
        CREATE TABLE counted (id serial)
        CREATE TABLE counted_id_seq (n int)
        CREATE TABLE IF NOT EXISTS counted_id_seq (n int)
        SELECT last_value FROM counted_id_seq
    """,
    "the scope and types of a join": """
        SELECT * FROM (VALUES (1)) a (x), (VALUES (1)) b (y) JOIN (VALUES (1)) c (z) ON x = z
        SELECT * FROM (SELECT '1'::json j) a JOIN (SELECT '1'::json j) b USING (j)
        SELECT 1 BETWEEN '0.5' AND 1.5
    """,
    "the names of users come first": """
        SELECT 1::int unsigned, 2::int enforced, 'a'::bytea normalized
        CREATE TYPE double AS ENUM ('two')
        CREATE TYPE "binary" AS ENUM ('one')
        CREATE DOMAIN datetime AS text CHECK (VALUE <> '')
        CREATE TABLE own (a double, b binary, c datetime, d double precision, comment text, engine int8)
        INSERT INTO own VALUES ('two', 'one', 'soon', 1.5, 'x', 300)
        SELECT a, b, c, d, 'two'::double, CAST('later' AS datetime), datetime 'never' FROM own
        SELECT ''::datetime
        SELECT 1::"int64"
        SELECT 1::pg_catalog.int64
        CREATE TABLE strict (autoincrement, strict) AS SELECT 1, 2
        SELECT * FROM strict
    """,
}


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_has_the_same_outcomes(ours, referee, name):  # noqa: F811
    for statement in map(str.strip, SCRIPTS[name].strip().splitlines()):
        found, expected = (outcome(each, statement, is_kept=True) for each in (ours, referee))
        assert agree(statement, found, expected), (statement, found, expected)


def test_other_type_names_are_reflected_as_postgresqls(ours):  # noqa: F811
    ours.execute("PRAGMA foreign_keys = ON")
    ours.execute("CREATE TABLE typed (a TINYINT AUTOINCREMENT, b NVARCHAR(3), c INT UNSIGNED, d BLOB)")
    ours.execute("CREATE VIEW widened AS SELECT a::int64 AS a, CAST(c AS STRING) AS c FROM typed")
    types = "SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'typed'::regclass"
    found = [kind for (kind,) in ours.execute(f"{types} AND attnum > 0 ORDER BY attnum")]
    assert found == ["smallint", "character varying(3)", "bigint", "bytea"]
    [(definition,)] = ours.execute("SELECT pg_get_viewdef('widened')")
    assert "a)::bigint" in definition
    assert "c)::text" in definition


def test_loose_defaults_are_reflected_in_postgresqls_syntax(ours):  # noqa: F811
    ours.execute("CREATE TABLE loose (a boolean DEFAULT 1, b BLOB DEFAULT x'00ff')")
    assert ours.execute("INSERT INTO loose DEFAULT VALUES RETURNING *").fetchall() == [(True, b"\0\xff")]
    defaults = "SELECT pg_get_expr(adbin, adrelid) FROM pg_attrdef WHERE adrelid = 'loose'::regclass"
    assert ours.execute(f"{defaults} ORDER BY adnum").fetchall() == [("true",), (r"'\x00ff'::bytea",)]


def test_drop_index_on_a_table_needs_that_tables_owner(fresh_server):
    with psycopg.connect(fresh_server.conninfo, autocommit=True) as main:
        main.execute("""
            CREATE ROLE ann; CREATE SCHEMA s; GRANT USAGE ON SCHEMA s TO ann;
            CREATE TABLE s.t (a int); CREATE INDEX i ON s.t (a);
            CREATE TABLE t (a int); CREATE INDEX i ON t (a); ALTER TABLE t OWNER TO ann; SET ROLE ann
        """)
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            main.execute("DROP INDEX i ON s.t")
        with pytest.raises(psycopg.errors.WrongObjectType):
            main.execute("DROP INDEX public.i ON s.t")
        main.execute("RESET ROLE; DROP INDEX i ON s.t")
        assert main.execute("SELECT schemaname FROM pg_indexes").fetchall() == [("public",)]
