"""The system catalogs: queries, reflection by real clients, and a comparison with PostgreSQL."""

import asyncio
import re
import socket
import subprocess
import time
from pathlib import Path

import asyncpg
import psycopg
import pytest
import sqlalchemy as sa
from alembic.autogenerate import compare_metadata
from alembic.migration import MigrationContext
from psycopg import generators
from psycopg.types import TypeInfo

import crescando
from benchmarks.peers.databases import postgres_server
from crescando.catalog.constraints import quoted
from tests.scale import full_only
from tests.system import JDBC_DRIVER, needs, require

SCHEMA = (
    """CREATE TABLE author (id serial PRIMARY KEY, name varchar(40) NOT NULL UNIQUE, bio text DEFAULT 'none',
    born date DEFAULT current_date, price numeric(9,2), score integer DEFAULT 0 CHECK (score >= 0),
    code char(3), extra jsonb, seen timestamp DEFAULT now(), "At" timestamptz, ok boolean DEFAULT true)""",
    """CREATE TABLE book (id bigint GENERATED ALWAYS AS IDENTITY, part smallint, title text NOT NULL,
    author integer REFERENCES author ON DELETE CASCADE, w real DEFAULT 1.5, d double precision,
    b bytea DEFAULT '\\x01', PRIMARY KEY (id, part))""",
    "CREATE INDEX book_title ON book (title, w DESC)",
    "CREATE UNIQUE INDEX book_author ON book (author, title)",
    "CREATE INDEX author_lower ON author (lower(bio)) WHERE score > 0",
    "CREATE VIEW titles AS SELECT id, title FROM book LIMIT 9",
)
ODD_NAMES = ("it's", 'say "x"', "a; DROP TABLE b; --", "back\\slash", "Größe 表😀", "{0} $1 %s", "select")


def connect(conninfo):
    return psycopg.connect(conninfo, autocommit=True, cursor_factory=psycopg.RawCursor)


def rows(connection, text, *parameters):
    return connection.execute(text, parameters).fetchall()


@pytest.fixture(scope="module")
def loaded(server):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        for statement in SCHEMA:
            connection.execute(statement)
    return server


@pytest.fixture(scope="module")
def db(loaded):
    with connect(loaded.conninfo) as connection:
        yield connection


def psql(conninfo, *commands):
    arguments = [f"--command={each}" for each in commands]
    done = subprocess.run(["psql", "-X", conninfo, *arguments], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def alchemy(conninfo):
    return sa.create_engine(
        "postgresql+psycopg://", creator=lambda: psycopg.connect(conninfo), poolclass=sa.NullPool
    )


needs_psql = needs("psql")

# The expected values are PostgreSQL's; `test_postgresql_returns_the_expected_values` checks that.
VALUES = {
    "SELECT k.* FROM pg_index, unnest(indkey, indoption) WITH ORDINALITY k(a, b, n) "
    "WHERE indexrelid = 'book_title'::regclass AND n = 2": (5, 3, 2),
    "SELECT s[2], concat(true, 1), 'abc'::char, 1::numeric::text FROM string_to_array('a,b', ',') s": (
        "b",
        "t1",
        "a",
        "1",
    ),
    "SELECT 'book'::regclass, 'public.\"book\"'::regclass::text || '!', to_regclass('none')": (
        "book",
        "book!",
        None,
    ),
    "SELECT 'int'::regtype, 'varchar(3)[]'::regtype::oid, format_type(1700, 589830)": (
        "integer",
        1015,
        "numeric(9,2)",
    ),
    "SELECT indkey[0], indkey[-1], array_upper(indkey, 1), indoption::text FROM pg_index "
    "WHERE indexrelid = 'book_title'::regclass": (3, None, 1, "0 3"),
    "SELECT conkey[1], conkey[0], conkey::text, 2 = ANY (conkey), conkey = '{1,2}' FROM pg_constraint "
    "WHERE conname = 'book_pkey'": (1, None, "{1,2}", True, True),
    r"SELECT 'a_b' LIKE 'a\_b', 'axb' LIKE 'a\_' || 'b', "
    "'abc' OPERATOR(pg_catalog.~) 'b' COLLATE pg_catalog.default": (
        True,
        False,
        True,
    ),
    "SELECT 7 / 2, 'b' <> ALL ('{a,\"b\"}'), array_to_string(ARRAY[]::text[], ','), current_schemas(true)": (
        3,
        False,
        "",
        ["pg_catalog", "public"],
    ),
    "SELECT pg_get_serial_sequence('author', 'id'), quote_ident('user'), format('%I=%L', 'A', 'it''s')": (
        "public.author_id_seq",
        '"user"',
        "\"A\"='it''s'",
    ),
    "SELECT array_agg(conname::text ORDER BY conname) FROM pg_constraint "
    "WHERE conrelid = 'author'::regclass": (["author_name_key", "author_pkey", "author_score_check"],),
    "SELECT data_type, character_maximum_length FROM information_schema.columns "
    "WHERE table_name = 'author' AND column_name = 'name'": ("character varying", 40),
    "WITH pg_am AS (SELECT NULL::int AS x UNION ALL SELECT 1) "
    "SELECT pg_am.x FROM pg_am ORDER BY 1 DESC LIMIT 1": (None,),
    "SELECT round(2.5::float8), reltuples::text, (relnatts << 2 | 1) & ~8, 'on'::text::bool FROM pg_class "
    "WHERE oid = 'titles'::regclass": (2.0, "-1", 1, True),
    "SELECT CASE WHEN relkind = 'v' THEN current_setting('nothing') END, pg_typeof(relkind)::text "
    "FROM pg_class WHERE relname = 'book'": (None, '"char"'),
    "SELECT ARRAY(SELECT attname FROM unnest(conkey) WITH ORDINALITY u(k, n) JOIN pg_attribute ON attnum = k "
    "WHERE attrelid = conrelid ORDER BY n DESC) FROM pg_constraint WHERE conname = 'book_pkey'": (
        ["part", "id"],
    ),
    "SELECT (keys).n, last FROM (SELECT information_schema._pg_expandarray(indkey) AS keys, 7 AS last "
    "FROM pg_index WHERE indexrelid = 'book_title'::regclass ORDER BY 2) i WHERE (i.keys).x = 5": (2, 7),
    "SELECT 3 > ALL (conkey), 1 = ANY (confkey), conkey || 9::int2, conkey @> '{2}', "
    "array_remove(conkey, 1::int2) FROM pg_constraint WHERE conname = 'book_pkey'": (
        True,
        None,
        [1, 2, 9],
        True,
        [2],
    ),
    "SELECT a FROM (VALUES (ARRAY[10]), (ARRAY[9, 1]), (ARRAY[9, NULL])) v(a) ORDER BY a LIMIT 1": ([9, 1],),
    r"SELECT substring(indexdef FROM 'USING (\w+)'), regexp_replace(indexname, '[ot]', '<\&>', 'g'), "
    r"indexdef ~* '\yindex\y' FROM pg_indexes WHERE indexname = 'book_pkey'": (
        "btree",
        "b<o><o>k_pkey",
        True,
    ),
    "SELECT json_build_object('a', ARRAY[true, NULL], 'b', relname)::text, "
    "'{\"a\": [1.0, \"x\"]}'::json -> 'a' ->> -2 FROM pg_class WHERE relname = 'book'": (
        '{"a" : [true,null], "b" : "book"}',
        "1.0",
    ),
    "SELECT EXISTS (SELECT FROM (pg_class JOIN pg_index ON indexrelid = oid) j "
    "WHERE j.relname = 'book_pkey')": (True,),
}


@pytest.mark.parametrize("text", VALUES)
def test_expressions_have_postgresqls_meaning(db, text):
    assert rows(db, text) == [VALUES[text]]


def test_parameters_and_fields_are_described(db):
    text = (
        b"SELECT relkind, oid::regclass, lower(relname), 1 + 1, relnatts n, (SELECT max(oid) FROM pg_am), "
        b"ARRAY[relname] FROM pg_class "
        b"WHERE oid = ANY ($1) AND relnatts IN ($2) AND $3 <> '' AND relhasindex = $4 LIMIT $5"
    )
    # The blocking calls would hold the GIL, which the server needs.
    db.pgconn.send_prepare(b"", text, (0, 0, 1043))
    db.wait(generators.execute(db.pgconn))
    db.pgconn.send_describe_prepared(b"")
    [found] = db.wait(generators.execute(db.pgconn))
    assert [found.param_type(n) for n in range(5)] == [1028, 21, 1043, 16, 20]
    assert b" ".join(map(found.fname, range(7))) == b"relkind oid lower ?column? n max array"
    assert [found.ftype(n) for n in range(7)] == [18, 25, 25, 23, 21, 26, 1003]


@pytest.mark.parametrize(
    ("text", "sqlstate"),
    [
        ("SELECT * FROM pg_nothing", "42P01"),
        ("SELECT * FROM pg_catalog.book", "42P01"),
        ("SELECT 'nothing'::regclass", "42P01"),
        ("SELECT nothing FROM pg_class", "42703"),
        ("SELECT (relname).x FROM pg_class", "42703"),
        ("SELECT current_setting('nothing')", "42704"),
        ("SELECT current_setting(relname) FROM pg_class", "42704"),
        ("SELECT relnatts[1] FROM pg_class", "42804"),
        ("SELECT pg_get_userbyid(true)", "42883"),
        ("SELECT format_type(1, 2) OVER ()", "42809"),
        ("SELECT '{a'::text[]", "22P02"),
        ("SELECT relname::int[] FROM pg_class", "22P02"),
        ("SELECT relname::bool FROM pg_class", "22P02"),
        ("SELECT relname ~ '(' FROM pg_class", "2201B"),
        ("SELECT generate_series(1, 1000000000)", "54000"),
        ("SELECT ARRAY[conkey] FROM pg_constraint", "0A000"),
        ("SELECT information_schema._pg_expandarray(conkey) FROM pg_constraint", "0A000"),
        ("DELETE FROM pg_catalog.pg_class", "0A000"),
        ("DELETE FROM book WHERE title IN (SELECT set_config('a.b', 'c', false))", "0A000"),
        # What the client evaluates must reach neither the log nor the catalog.
        ("DELETE FROM book WHERE pg_table_is_visible(author)", "0A000"),
        ("UPDATE book SET title = 'book'::regclass", "0A000"),
        ("CREATE VIEW v AS SELECT relname FROM pg_class", "0A000"),
        ("CREATE TABLE t (a int DEFAULT 'book'::regclass)", "0A000"),
        ("CREATE TABLE t (a int CHECK (pg_table_is_visible(a)))", "0A000"),
        ("ALTER TABLE book ALTER title TYPE bool USING title::bool", "0A000"),
        ("CREATE TABLE t AS SELECT indkey FROM pg_index", "0A000"),
        ("CREATE TABLE t (a oid)", "0A000"),
        ("SELECT * FROM duckdb_settings()", "42883"),
        ("SELECT * FROM read_text('/etc/hostname')", "42883"),
        ('SELECT "array of"(1)', "42883"),
        ('SELECT "JSON list"(1)', "42883"),
    ],
    ids=lambda value: value[:40],
)
def test_a_bad_query_gets_its_error_code(db, text, sqlstate):
    with pytest.raises(psycopg.Error) as raised:
        db.execute(text)
    assert raised.value.sqlstate == sqlstate


def test_catalogs_are_joined_with_tables_and_copied_into_them(fresh_server):
    with connect(fresh_server.conninfo) as db:
        db.execute("CREATE TABLE wanted (name text PRIMARY KEY, width int)")
        db.execute("INSERT INTO wanted VALUES ('wanted', 0), ('gone', 0)")
        db.execute("INSERT INTO wanted SELECT oid::regclass, 0 FROM pg_class WHERE relname = $1", ["pg_am"])
        with db.transaction():
            db.execute("DELETE FROM wanted WHERE name NOT IN (SELECT relname FROM pg_class)")
            db.execute("UPDATE wanted SET width = relnatts FROM pg_class WHERE relname = name")
            joined = (
                "SELECT name, width, relkind FROM wanted JOIN pg_class ON oid = name::regclass ORDER BY 1"
            )
            assert rows(db, joined) == [("pg_am", 4, "r"), ("wanted", 2, "r")]
        db.execute("CREATE TABLE copied AS SELECT oid::regclass, amname, amtype, oid AS n FROM pg_am")
        assert rows(db, "SELECT * FROM copied WHERE n = 2") == [("2", "heap", "t", 2)]
        db.execute("CREATE TABLE pg_am (own int)")  # A table of the user's keeps its name.
        counts = "SELECT (SELECT count(*) FROM pg_am), (SELECT count(*) FROM pg_catalog.pg_am)"
        assert rows(db, counts) == [(0, 7)]


@pytest.mark.parametrize("binary", [False, True])
def test_a_long_result_is_encoded_like_a_short_one(db, binary):
    text = (
        "SELECT attrelid, attname, attalign, ARRAY[attnum], attacl FROM pg_attribute ORDER BY 1, 2 LIMIT $1"
    )
    few, many = (db.execute(text, [n], binary=binary).fetchall() for n in (9, 500))
    assert (many[:9], len(many)) == (few, 500)


def test_execute_passes_an_array(db):
    db.execute("PREPARE methods(name[]) AS SELECT oid FROM pg_am WHERE amname = ANY ($1)")
    assert rows(db, "EXECUTE methods('{heap,none}')") == [(2,)]


def test_a_query_sees_only_its_own_session(db, loaded):
    text = (
        "SELECT current_user, setting, has_schema_privilege('public', 'create') "
        "FROM pg_settings WHERE name = $1"
    )
    with connect(loaded.read_only_conninfo) as other:
        db.execute("SET application_name = 'own'")
        other.execute("SET application_name = 'other'")
        assert rows(db, text, "application_name") == [("crescando", "own", True)]
        assert rows(other, text, "application_name") == [("crescando_readonly", "other", False)]


def test_set_config_takes_effect_only_if_the_query_succeeds(db):
    db.execute("SET a.b = 'old'")
    with pytest.raises(psycopg.errors.UndefinedObject):
        db.execute("SELECT set_config('a.b', 'x', false), current_setting('nothing')")
    assert rows(db, "SELECT set_config('a.b', 'x', false) WHERE false") == []
    text = "SELECT current_setting('a.b'), set_config('a.b', $1, false), current_setting('a.b')"
    assert rows(db, text, "new") == [("old", "new", "new")]
    assert rows(db, "SHOW a.b") == [("new",)]


def test_a_slow_query_neither_blocks_others_nor_outlasts_its_cancellation(db, loaded):
    slow = "SELECT count(format_type(x, 0)) FROM pg_am, generate_series(1, 10000000000) x"
    with connect(loaded.conninfo) as busy:
        busy.pgconn.send_query(slow.encode())
        time.sleep(0.2)
        assert rows(db, "SELECT amname FROM pg_am WHERE oid = 2") == [("heap",)]
        busy.cancel_safe()
        [result] = busy.wait(generators.execute(busy.pgconn))
        assert result.error_field(psycopg.pq.DiagnosticField.SQLSTATE) == b"57014"


def test_names_stay_data_and_oids_survive_ddl(fresh_server):
    store = fresh_server.store
    for name in ODD_NAMES:
        store.sql(f"CREATE TABLE {quoted(name)} ({quoted(name)} INT PRIMARY KEY CHECK ({quoted(name)} > 0))")
    with connect(fresh_server.conninfo) as db:
        for name in ODD_NAMES:
            assert rows(
                db,
                "SELECT relname, (ARRAY[attname])[1], c.oid::regclass, pg_get_constraintdef(k.oid, true) "
                "FROM pg_class c JOIN pg_attribute ON attrelid = c.oid JOIN pg_constraint k "
                "ON conrelid = c.oid WHERE c.oid = $1::regclass AND relname = $2 AND contype = 'c'",
                *(quoted(name), name),
            ) == [(name, name, quoted(name), f"CHECK ({quoted(name)} > 0)")]
        before = set(rows(db, "SELECT oid, relname FROM pg_class"))
        store.sql(f"DROP TABLE {quoted(ODD_NAMES[0])}")
        after = set(rows(db, "SELECT oid, relname FROM pg_class"))
    assert after < before
    assert {name for _, name in before - after} == {"it's", "it's_pkey"}


def test_a_session_without_the_server_has_the_information_schema(loaded):
    with loaded.store.subsession() as session:
        text = "SELECT array_agg(column_name) FROM information_schema.columns WHERE column_name ~ $1"
        assert session.sql(text, ["^tit"]).rows() == [(["title", "title"],)]
        for text in ("TABLE pg_class", "SELECT 'book'::regclass", "SELECT current_user"):
            with pytest.raises(crescando.errors.PostgresError, match="only through the PostgreSQL server"):
                session.sql(text)


@needs_psql
def test_psql_describes_tables(loaded):
    lines = {" ".join(line.split()) for line in psql(loaded.conninfo, r"\dt", r"\d author").splitlines()}
    assert lines >= {
        "public | book | table | crescando",
        "id | integer | | not null | nextval('author_id_seq'::regclass)",
        "name | character varying(40) | | not null |",
        '"author_name_key" UNIQUE CONSTRAINT, btree (name)',
        '"author_score_check" CHECK (score >= 0)',
        'TABLE "book" CONSTRAINT "book_author_fkey" FOREIGN KEY (author) '
        "REFERENCES author(id) ON DELETE CASCADE",
    }
    assert not any("pg_length" in line for line in lines)


def test_a_result_column_names_its_source(loaded):
    with psycopg.connect(loaded.conninfo) as connection:
        [(book,)] = connection.execute("SELECT 'book'::regclass::oid")
        result = connection.execute("SELECT b.title AS t, part + 1, id FROM book b").pgresult
    assert [(result.ftable(n), result.ftablecol(n)) for n in range(3)] == [(book, 3), (0, 0), (book, 1)]


def test_drivers_look_up_types(loaded):
    async def fetch():
        connection = await asyncpg.connect(loaded.url)
        try:  # asyncpg has no built-in codec for int2[], so it reads pg_type.
            statement = await connection.prepare("SELECT conkey FROM pg_constraint WHERE conname = $1")
            return [each.name for each in statement.get_parameters()], await statement.fetchval("book_pkey")
        finally:
            await connection.close()

    assert asyncio.run(fetch()) == (["name"], [1, 2])
    with psycopg.connect(loaded.conninfo) as connection:
        found = TypeInfo.fetch(connection, "timestamptz")
        assert (found.oid, found.array_oid, found.regtype) == (1184, 1185, "timestamp with time zone")
        assert TypeInfo.fetch(connection, "hstore") is None


@full_only
@needs_psql
def test_a_reflected_schema_can_be_created_again(loaded, fresh_server):
    metadata = sa.MetaData()
    metadata.reflect(alchemy(loaded.conninfo))
    metadata.create_all(alchemy(fresh_server.conninfo))
    commands = r"\d author", r"\d book"
    assert psql(fresh_server.conninfo, *commands) == psql(loaded.conninfo, *commands)


@full_only
def test_alembic_finds_no_difference(fresh_server):
    metadata = sa.MetaData()
    sa.Table(
        "Shop",
        metadata,
        sa.Column("id", sa.Integer, primary_key=True),
        sa.Column("name", sa.String(20), nullable=False, unique=True, server_default="new"),
        sa.Column("opened", sa.DateTime(timezone=True), server_default=sa.func.now(), index=True),
        sa.Column("key", sa.Uuid),
        sa.Column("changed", sa.DateTime, server_default=sa.func.now()),
    )
    sale = sa.Table(
        "sale",
        metadata,
        sa.Column("id", sa.BigInteger, sa.Identity(start=5, increment=2), primary_key=True),
        sa.Column("shop", sa.ForeignKey("Shop.id", ondelete="SET NULL")),
        sa.Column("amount", sa.Numeric(9, 2), sa.CheckConstraint("amount > 0"), server_default="1"),
        sa.Column("is_paid", sa.Boolean, server_default=sa.false()),
    )
    sa.Index("shop_name", sa.func.lower(metadata.tables["Shop"].c.name))
    sa.Index("sale_recent", sale.c.shop, sale.c.id.desc())
    with alchemy(fresh_server.conninfo).connect() as connection:
        metadata.create_all(connection)
        connection.commit()
        context = MigrationContext.configure(connection, opts={"compare_server_default": True})
        assert compare_metadata(context, metadata) == []
        sale.append_column(sa.Column("note", sa.Text))
        assert [each[0] for each in compare_metadata(context, metadata)] == ["add_column"]


@pytest.fixture(scope="module")
def referee():
    require("postgres")
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    running = postgres_server.PostgresServer(1 << 26, port=port, settings={"fsync": "off"})
    try:
        with running.connect() as connection:
            connection.execute("CREATE ROLE crescando SUPERUSER LOGIN")
            connection.execute("CREATE DATABASE crescando")
        conninfo = f"{running.conninfo} user=crescando dbname=crescando"
        with psycopg.connect(conninfo) as connection:
            for statement in SCHEMA:
                connection.execute(statement)
        yield conninfo
    finally:
        running.close()


@full_only
def test_postgresql_returns_the_expected_values(referee):
    with psycopg.connect(referee) as connection:
        assert {text: connection.execute(text).fetchone() for text in VALUES} == VALUES


@full_only
@needs_psql
def test_psql_prints_what_it_prints_for_postgresql(loaded, referee):
    commands = [rf"\{each}" for each in ("d", "dt", "dv", "di", "ds", "df", "dT", "dp", "d titles")]
    commands += [rf"\d+ {each}" for each in ("author", "book", "book_title", "book_pkey", "author_id_seq")]
    assert psql(loaded.conninfo, *commands) == psql(referee, *commands)


@full_only
@needs("javac", "jdbc")
def test_jdbc_reports_what_it_reports_for_postgresql(loaded, referee):
    def report(conninfo):
        url = f"jdbc:postgresql://127.0.0.1:{psycopg.conninfo.conninfo_to_dict(conninfo)['port']}/crescando"
        command = [
            "java",
            "-cp",
            JDBC_DRIVER,
            Path(__file__).with_name("Metadata.java"),
            url,
            loaded.password,
        ]
        return subprocess.check_output(command, text=True, timeout=120).splitlines()

    assert report(loaded.conninfo) == report(referee)


@full_only
def test_sqlalchemy_reflects_what_it_reflects_from_postgresql(loaded, referee):
    def reflect(conninfo):
        with alchemy(conninfo).connect() as connection:
            metadata, inspector = sa.MetaData(), sa.inspect(connection)
            metadata.reflect(connection, views=True)
            found = [sorted(metadata.tables), inspector.has_table("book"), inspector.has_table("nothing")]
            for part in ("columns", "pk_constraint", "foreign_keys", "indexes", "unique_constraints"):
                found.append(sorted(getattr(inspector, f"get_multi_{part}")().items()))
            found += inspector.get_check_constraints("author"), sorted(inspector.get_sequence_names())
        return re.split(r"(?<=}), ", repr(found))

    assert reflect(loaded.conninfo) == reflect(referee)


@full_only
@pytest.mark.parametrize(
    "text",
    [
        "SELECT * FROM information_schema.tables WHERE table_schema = 'public'",
        "SELECT * FROM information_schema.columns WHERE table_schema = 'public' AND table_name <> 'titles'",
        "SELECT * FROM information_schema.key_column_usage WHERE table_schema = 'public'",
        "SELECT * FROM information_schema.constraint_column_usage WHERE table_schema = 'public'",
        "SELECT * FROM information_schema.referential_constraints",
        "SELECT * FROM pg_tables WHERE schemaname = 'public'",
        "SELECT * FROM pg_indexes WHERE schemaname = 'public'",
        "SELECT * FROM pg_sequences",
        "SELECT t.oid, typname, typlen, typcategory, typelem, typarray, typinput, typsend::text, proname "
        "FROM pg_type t JOIN pg_proc p ON p.oid = typreceive WHERE typname ~ "
        "'^_?(bool|bytea|text|int[248]|float[48]|oid|(var|bp)?char|date|timestamp(tz)?|numeric|uuid|jsonb?)$'",
        "SELECT conname, contype, conkey, confkey, conindid::regclass, pg_get_constraintdef(oid) "
        "FROM pg_constraint WHERE connamespace = 'public'::regnamespace",
    ],
)
def test_rows_equal_postgresqls(loaded, referee, text):
    with psycopg.connect(loaded.conninfo) as ours, psycopg.connect(referee) as theirs:
        assert sorted(ours.execute(text), key=repr) == sorted(theirs.execute(text), key=repr)


def test_the_definition_of_a_view_on_arrays_can_be_restored(server):
    query = (
        "SELECT a[2], (a || a)[2:] AS rest, ARRAY[a[1], 7] @> a AS b, 1 = ANY (a) AS c, 2 > ALL (a) AS d,"
        " a::numeric(3,1)[] AS e, ARRAY(SELECT -unnest(a) ORDER BY 1) AS f, array_fill(n, '{2}'), x"
        " FROM listed, unnest(a) WITH ORDINALITY AS u (x, n) ORDER BY n"
    )
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute("CREATE TABLE listed AS SELECT ARRAY[1, 3] AS a")
        connection.execute(f"CREATE VIEW spread AS {query}")
        [definition] = connection.execute("SELECT pg_get_viewdef('spread')").fetchone()
        assert connection.execute(definition).fetchall() == connection.execute(query).fetchall()
