import re

import pytest

import crescando
from crescando import errors
from crescando.client.sql.ddl import create_table_statement
from crescando.client.sql.parsing import split_statements
from crescando.constraints import Check, ForeignKey, Identity, Index, Unique


@pytest.fixture(scope="module")
def shared():
    with crescando.open(timeout_s=60) as store:
        yield store


@pytest.fixture
def store(shared):
    if names := shared.tables():
        shared.sql("DROP TABLE " + ", ".join(f'"{name}"' for name in names) + " CASCADE")
    shared.sql("CREATE TABLE t (id INT PRIMARY KEY, a INT, s TEXT)")
    shared.sql("INSERT INTO t VALUES (1, 10, 'x'), (2, 0, NULL)")
    return shared


def schema(store, name="t"):
    store.tables()
    return store.table(name).schema


def run(store, script):
    for statement in split_statements(script):
        store.sql(statement)


def test_every_clause_survives_a_round_trip(store):
    run(
        store,
        """CREATE TABLE public.[order lines] (
            id bigint GENERATED ALWAYS AS IDENTITY (START WITH 10 INCREMENT BY -2 NO CYCLE CACHE 1),
            `key` character varying(20) DEFAULT 'a;b'::character varying NOT NULL CONSTRAINT k UNIQUE,
            n int(11) unsigned DEFAULT -1 CHECK (N <> 0 /* no zero */) NOT ENFORCED,
            t_id int REFERENCES T (ID) MATCH SIMPLE ON UPDATE CASCADE ON DELETE SET NULL
                DEFERRABLE INITIALLY DEFERRED,
            u uuid DEFAULT NULL::uuid,
            CONSTRAINT "the key" PRIMARY KEY (id DESC),
            CHECK ((((key)::text = ANY ((ARRAY['a;b'::text, 'c'])::text[])) OR (key !~~ 'x%'))) NOT VALID,
            KEY by_n (n)
        ) WITH (fillfactor = 100) ENGINE=InnoDB DEFAULT CHARSET=utf8;
        CREATE UNIQUE INDEX ON ONLY "order lines" USING btree (u, n DESC) NOT ENFORCED;
        CREATE INDEX CONCURRENTLY i ON "order lines" (lower(KEY), N desc) INCLUDE (u) WHERE t_id > 0""",
    )
    first = schema(store, "order lines")
    assert [(each.declared, each.default) for each in first.columns[1:]] == [
        ("varchar(20)", "'a;b'::character varying"),
        ("integer unsigned", "-1"),
        ("", ""),
        ("uuid", ""),
    ]
    assert (first.columns[0].identity, first.key_name) == (Identity(10, -2, True), "the key")
    assert first.constraints == (
        Unique("key", "k"),
        Check('"n" <> 0', "order lines_n_check", False),
        ForeignKey("t_id", "t", "id", "set null", "cascade", "order lines_t_id_fkey", is_deferred=True),
        Check(
            """(("key")::text IN ('a;b'::text, 'c')) OR ("key" NOT LIKE 'x%')""",
            "order lines_key_check",
            is_valid=False,
        ),
        Unique(("u", "n"), "order lines_u_n_idx", False, True),
    )
    assert first.indexes == (Index("by_n", ('"n"',)), Index("i", ('lower("key")', '"n" DESC'), '"t_id" > 0'))
    run(store, f'DROP TABLE "order lines"; {create_table_statement(first)}')
    second = schema(store, "order lines")
    for field in ("columns", "primary_key", "key_name", "constraints", "indexes"):
        assert getattr(second, field) == getattr(first, field)


@pytest.mark.parametrize(
    "column",
    [
        "id SERIAL",
        "id INTEGER PRIMARY KEY AUTOINCREMENT",
        "id INTEGER, PRIMARY KEY (id AUTOINCREMENT)",
        "id INT NOT NULL AUTO_INCREMENT",
        "id integer DEFAULT nextval('public.u_id_seq'::regclass) NOT NULL",
    ],
)
def test_spellings_of_identity(store, column):
    run(store, f"CREATE TABLE u (k INT DEFAULT '7', {column}); INSERT INTO u (k) VALUES (DEFAULT), (0)")
    assert store.sql("SELECT id, k FROM u ORDER BY id").rows() == [(1, 7), (2, 0)]


def test_spellings_of_the_current_time(store):
    store.sql(
        "CREATE TABLE u (k INT, a date DEFAULT ('now'::text)::date, b DATETIME DEFAULT (DATETIME('now')), "
        "c timestamptz DEFAULT timezone('utc'::text, now()), d TIMESTAMP DEFAULT CURRENT_TIMESTAMP(6))"
    )
    assert store.sql("INSERT INTO u (k) VALUES (1) RETURNING a = d::date, b <= d, c = d").rows() == [
        (True,) * 3
    ]


def test_a_forward_reference_ignores_case(store):
    run(store, "CREATE TABLE child (p INT REFERENCES Parent (ID)); CREATE TABLE parent (id INT PRIMARY KEY)")
    assert [each.key.references for each in schema(store, "parent").referenced_by] == [("id",)]


def test_a_new_foreign_key_cannot_discard_uncommitted_rows(store):
    run(store, "BEGIN; INSERT INTO t (id) VALUES (3)")
    with pytest.raises(errors.StatementError, match="commit or roll back first"):
        store.sql("CREATE TABLE u (k INT REFERENCES t)")
    store.sql("COMMIT")
    assert store.sql("SELECT count(*) FROM t").rows() == [(3,)]


def test_the_actions_of_alter_table_take_effect_together(store):
    actions = "ADD b INT NOT NULL DEFAULT 5, RENAME a TO c, ALTER c TYPE BIGINT, ADD CHECK (c >"
    before = schema(store).columns
    with pytest.raises(errors.ConstraintError, match="t_c_check"):
        store.sql(f"ALTER TABLE ONLY t {actions} 0)")
    assert schema(store).columns == before
    store.sql(f"ALTER TABLE ONLY t {actions}= 0), DROP s, RENAME TO u")
    assert store.sql("SELECT id, c * 1000000000, b FROM u ORDER BY 1").rows() == [(1, 10**10, 5), (2, 0, 5)]
    assert schema(store, "u").constraint_names == ("t_pkey", "u_c_check")


def test_using_and_cascade(store):
    run(
        store,
        """ALTER TABLE t ALTER COLUMN a SET DATA TYPE TEXT USING coalesce(s, 'none');
        CREATE VIEW v AS SELECT s FROM t; ALTER TABLE t DROP s CASCADE;
        ALTER TABLE t ADD CHECK (A ~ '^[a-z]+$') NOT ENFORCED""",
    )
    assert store.sql("SELECT * FROM t ORDER BY id").rows() == [(1, "x"), (2, "none")]
    assert schema(store).constraints[0].expression == "\"a\" ~ '^[a-z]+$'"


def test_constraints_are_added_changed_and_dropped(store):
    store.sql("ALTER TABLE t ADD CONSTRAINT c CHECK (a > 0) NOT VALID, ADD UNIQUE (s) NOT ENFORCED")
    with pytest.raises(errors.ConstraintError):
        store.sql("ALTER TABLE t VALIDATE CONSTRAINT c")
    run(
        store,
        """UPDATE t SET a = 1 WHERE a = 0;
        ALTER TABLE t VALIDATE CONSTRAINT C, RENAME CONSTRAINT c TO d, ALTER CONSTRAINT t_s_key ENFORCED;
        ALTER TABLE t DROP CONSTRAINT t_pkey, DROP CONSTRAINT IF EXISTS other, ADD PRIMARY KEY (a)""",
    )
    assert schema(store).constraints == (Check('"a" > 0', "d"), Unique("s", "t_s_key"))
    assert (schema(store).primary_key, schema(store).partition_key) == (("a",), "a")


def test_defaults_and_identity_are_altered(store):
    run(
        store,
        """ALTER TABLE t ALTER s SET DEFAULT 'd', ALTER a SET NOT NULL, ALTER a SET DEFAULT 1;
        ALTER TABLE t ALTER id ADD GENERATED BY DEFAULT AS IDENTITY, ALTER id RESTART WITH 7;
        INSERT INTO t (a) VALUES (3);
        ALTER TABLE t ALTER s DROP DEFAULT, ALTER a DROP DEFAULT, ALTER a DROP NOT NULL,
            ALTER id DROP IDENTITY""",
    )
    assert store.sql("SELECT * FROM t WHERE id > 2").rows() == [(7, 3, "d")]
    assert not schema(store).has_rules


def test_indexes(store):
    run(
        store,
        "CREATE INDEX i ON t (a); CREATE INDEX IF NOT EXISTS I ON t (s); CREATE UNIQUE INDEX j ON t (a)",
    )
    with pytest.raises(errors.ConstraintError, match="'j'"):
        store.sql("INSERT INTO t VALUES (3, 10, NULL)")
    run(
        store,
        "ALTER INDEX i RENAME TO k; DROP INDEX IF EXISTS public.j, i; INSERT INTO t VALUES (3, 10, NULL)",
    )
    assert schema(store).indexes == (Index("k", ('"a"',)),)


def test_views_truncate_and_cascade(store):
    run(
        store,
        """CREATE TABLE u (k INT REFERENCES t); INSERT INTO u VALUES (1);
        CREATE VIEW v AS SELECT 0::int AS n;
        CREATE OR REPLACE VIEW public.v (n) AS SELECT id FROM public.t WHERE s = ANY (ARRAY['x'::text])""",
    )
    assert store.sql("SELECT n FROM v").rows() == [(1,)]
    for text in ("TRUNCATE t", "DROP TABLE t", "DROP TABLE v", "TRUNCATE v", "CREATE INDEX ON v (n)"):
        with pytest.raises(errors.RefusedError):
            store.sql(text)
    store.sql("TRUNCATE TABLE ONLY t RESTART IDENTITY CASCADE")
    assert store.sql("SELECT count(*) FROM u").rows() == [(0,)]
    run(store, "DROP TABLE t CASCADE; DROP VIEW IF EXISTS v")
    assert (store.tables(), schema(store, "u").constraints) == (("u",), ())


REFUSED = {
    "CREATE TRIGGER stamp AFTER UPDATE ON t BEGIN UPDATE t SET a = 1; END": "CREATE TRIGGER 'stamp'",
    "CREATE OR REPLACE FUNCTION public.f(a text[]) RETURNS int AS $$ x := 1; $$": "CREATE FUNCTION 'f'",
    "CREATE DEFINER=`a`@`b` PROCEDURE p() BEGIN SET @a = 1; END": "CREATE PROCEDURE 'p'",
    "CREATE TYPE mood AS ENUM ('sad')": "CREATE TYPE 'mood'",
    "DROP DOMAIN IF EXISTS year": "DROP DOMAIN 'year'",
    "CREATE MATERIALIZED VIEW m AS SELECT 1": "CREATE MATERIALIZED VIEW 'm'",
    "CREATE UNIQUE INDEX i ON t (a) WHERE a > 0": "partial unique index",
    "CREATE UNIQUE INDEX i ON t (lower(s))": "on an expression",
    "CREATE UNIQUE INDEX i ON t (s COLLATE nocase)": "COLLATE nocase",
    "CREATE INDEX i ON t (b)": "'b'",
    "CREATE TABLE other.u (a INT)": "schema name 'other'",
    "CREATE TABLE u (a TEXT[])": "array type",
    "CREATE TABLE u (a INT) INHERITS (t)": "INHERITS",
    "CREATE TABLE u (a INT, b INT GENERATED ALWAYS AS (a) STORED)": "generated column",
    "CREATE TABLE u (a INT UNIQUE INITIALLY DEFERRED)": "INITIALLY DEFERRED on a unique",
    "CREATE TABLE u (a INT UNIQUE ON CONFLICT REPLACE)": "ON CONFLICT",
    "CREATE TABLE u (a INT REFERENCES t ON DELETE SET DEFAULT)": "SET DEFAULT",
    "CREATE TABLE u (a INT DEFAULT 'x')": "default",
    "CREATE TABLE u (a INT DEFAULT ?)": "parameter",
    "CREATE TABLE u (a SERIAL DEFAULT 1)": "only one default",
    "CREATE TABLE u (a TEXT AUTO_INCREMENT)": "integer type",
    "CREATE TABLE u (a INT CHECK (b > 0))": "'b'",
    "CREATE TABLE u (a INT PRIMARY KEY, PRIMARY KEY (a))": "already has a primary key",
    "CREATE TABLE u (a INT); DROP TABLE t": "only one statement",
    "COMMENT ON TABLE t IS ''; DROP TABLE t": "only one statement",
    "ALTER TABLE t ADD FOREIGN KEY (a) REFERENCES u": "does not exist",
    "ALTER TABLE t ALTER id DROP NOT NULL": "part of a key",
    "ALTER TABLE t DROP CONSTRAINT c": "it has 't_pkey'",
    "DROP INDEX t_pkey": "does not exist",
    "SET standard_conforming_strings = off": "always on",
    "SET TIME ZONE 'Asia/Tokyo'": "always utc",
    "PRAGMA foreign_keys = OFF": "crescando sql",
    "PRAGMA table_info(t)": "PRAGMA table_info",
    "SELECT s[1] FROM t": "subscripts",
    r"SELECT E'\xff'": "valid Unicode",
}


def test_refused_and_ignored_statements_change_nothing(store):
    before = schema(store)
    for text, problem in REFUSED.items():
        with pytest.raises(errors.CrescandoError, match=re.escape(problem)):
            store.sql(text)
    run(
        store,
        """SET client_encoding = 'UTF8'; SET search_path = public, pg_catalog; PRAGMA journal_mode=WAL;
        COMMENT ON COLUMN t.a IS 'b'; ALTER TABLE t OWNER TO a; ALTER FUNCTION f(a, b) OWNER TO a;
        VACUUM ANALYZE t""",
    )
    assert (store.tables(), schema(store)) == (("t",), before)


def test_quoted_names_and_strings(store):
    text = r"""SELECT main.t.[id], N'a''b ', E'\'\n\x41\u00e9', $q$'$$$q$ AS `a``b` FROM "public".`t`"""
    assert store.sql(f"{text} WHERE [id] = 1").rows() == [(1, "a'b", "'\nAé", "'$$")]
    assert store.sql("SELECT main.id FROM t main WHERE main.a = 0").rows() == [(2,)]
    for number in (1, 2, 3):  # From the second statement on, literals are lifted into parameters.
        assert store.sql(f"SELECT id FROM[t] [a = 1)] WHERE [a = 1)].id = {number} OR a > 0").rows()


def test_bodies_stay_in_one_statement():
    statements = [
        "CREATE TRIGGER a AFTER INSERT ON t BEGIN SELECT CASE WHEN 1 THEN 'end;' END; SELECT new.end; END",
        "CREATE TRIGGER b BEFORE UPDATE ON t FOR EACH ROW EXECUTE FUNCTION f()",
        "CREATE FUNCTION f() RETURNS int AS $_$ BEGIN; $$ it's $_$",
        "CREATE PROCEDURE p() BEGIN IF a THEN SELECT 1; END IF; END",
        r"SELECT E'\';', [a;'], `;`, date'\'",
        "BEGIN",
        "END",
    ]
    assert split_statements(";\n".join(statements)) == statements
