"""The system catalogs: queries on `Catalog`, reflection by real clients, and a comparison with PostgreSQL."""

import asyncio
import re
import shutil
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
from crescando_postgres.catalog import Catalog, Context, engine, spelling
from crescando_postgres.catalog.builtin import parse_array
from crescando_postgres.catalog.context import Scope
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.errors import PgError
from psycopg.types import TypeInfo

import crescando
from benchmarks.peers.databases import postgres_server
from crescando.constraints import quoted
from tests.scale import full_only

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
JDBC_DRIVER = Path("/usr/share/java/postgresql.jar")
CONTEXT = Context("crescando", {"server_version": "16.0", "TimeZone": "UTC"}, pid=7)


class Database:
    def __init__(self, store):
        self.store, self.catalog, self.runner = store, Catalog(store), asyncio.Runner()

    def rows(self, text, *parameters, context=CONTEXT):
        return self.runner.run(self.catalog.query(text, parameters, context))[1]

    def describe(self, text, *oids):
        return self.runner.run(self.catalog.describe(text, oids, CONTEXT))


@pytest.fixture(scope="module")
def loaded(server):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        for statement in SCHEMA:
            connection.execute(statement)
    return server


@pytest.fixture(scope="module")
def db(loaded):
    database = Database(loaded.store)
    yield database
    database.catalog.close()
    database.runner.close()


def psql(conninfo, *commands):
    arguments = [f"--command={each}" for each in commands]
    done = subprocess.run(["psql", "-X", conninfo, *arguments], capture_output=True, text=True, timeout=60)
    assert (done.returncode, done.stderr) == (0, "")
    return done.stdout


def alchemy(conninfo):
    return sa.create_engine(
        "postgresql+psycopg://", creator=lambda: psycopg.connect(conninfo), poolclass=sa.NullPool
    )


needs_psql = pytest.mark.skipif(not shutil.which("psql"), reason="psql is not installed")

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
}


@pytest.mark.parametrize("text", VALUES)
def test_expressions_have_postgresqls_meaning(db, text):
    assert db.rows(text) == [VALUES[text]]


def test_parameters_and_fields_are_described(db):
    oids, fields = db.describe(
        "SELECT relkind, oid::regclass, lower(relname), 1 + 1, relnatts n, (SELECT max(oid) FROM pg_am) "
        "FROM pg_class WHERE oid = ANY ($1) AND relnatts IN ($2) AND $3 <> '' AND relhasindex = $4 LIMIT $5",
        *(0, 0, 1043),
    )
    assert oids == (1028, 21, 1043, 16, 20)
    assert [each.name for each in fields] == ["relkind", "oid", "lower", "?column?", "n", "max"]
    assert [each.oid for each in fields] == [18, 25, 25, 23, 21, 26]


@pytest.mark.parametrize(
    ("text", "sqlstate"),
    [
        ("SELECT * FROM pg_class, book", "0A000"),
        ("SELECT * FROM pg_nothing", "42P01"),
        ("SELECT 'nothing'::regclass", "42P01"),
        ("SELECT nothing FROM pg_class", "42703"),
        ("SELECT current_setting('nothing')", "42704"),
        ("SELECT 1 / 0", "22012"),
        ("SELECT '{a'::text[]", "22P02"),
        ("SELECT (1", "42601"),
        ("SELECT $1", "42P02"),
        ("SELECT 1; SELECT 2", "42601"),
        ("DELETE FROM pg_class", "0A000"),
        ("WITH x AS (SELECT 1) DELETE FROM pg_class", "42601"),
        ("SELECT " + "(" * 100 + "1" + ")" * 100, "54001"),
        ("SELECT conkey" + "[1]" * 40 + " FROM pg_constraint", "54000"),
        ("SELECT generate_series(1, 1000000000)", "54000"),
        ("SELECT current_user FROM generate_series(1, 500001)", "54000"),
        (f"SELECT current_user, '{'x' * 10_000}' FROM generate_series(1, 100000)", "53200"),
        ("SELECT current_user" + ", 1" * 20 + " FROM generate_series(1, 400000)", "53200"),
        ("SELECT * FROM duckdb_settings()", "42883"),
        ("SELECT * FROM (FROM duckdb_tables)", "42P01"),
        ("SELECT * FROM (WITH duckdb_tables AS (SELECT 1) SELECT 1) x, duckdb_tables", "0A000"),
        ("SELECT * FROM (DESCRIBE pg_class)", "42P01"),
        ("SELECT system_function('version', ARRAY[])", "42883"),
        ("SELECT \"regclass in\"('book')", "42883"),
    ],
    ids=lambda value: value[:40],
)
def test_a_bad_query_gets_its_error_code(db, text, sqlstate):
    with pytest.raises(PgError) as raised:
        db.rows(text)
    assert raised.value.sqlstate == sqlstate


def test_no_file_can_be_read(db, tmp_path):
    path = tmp_path / "secret.csv"
    path.write_text("a\nsecret\n")
    own = engine.Engine()
    for source in (f"'{path}'", f'"{path}"', f"read_csv('{path}')", f"read_text('{path}')"):
        with pytest.raises(PgError):
            db.rows(f"SELECT * FROM {source}")
        with pytest.raises(PgError):  # The engine refuses even what the rewriter would not pass.
            own.run(f"SELECT * FROM {source}", (), Scope(CONTEXT, Snapshot({})), describe_only=False)
    own.close()


def test_a_query_sees_only_its_own_session(db):
    text = "SELECT current_user, array_agg(setting), (SELECT count(*) FROM pg_tables) FROM pg_settings"
    assert db.rows(text, context=Context("crescando", {"a.b": "secret"})) == [("crescando", ["secret"], 2)]
    assert db.rows(text, context=Context("other", {"a.b": "own"}, schemas={})) == [("other", ["own"], 0)]


def test_set_config_takes_effect_only_if_the_query_succeeds(db):
    calls = []
    context = Context("crescando", {"TimeZone": "UTC"}, set_config=lambda *arguments: calls.append(arguments))
    with pytest.raises(PgError):
        db.rows("SELECT set_config('a.b', 'x', false), current_setting('nothing')", context=context)
    text = "SELECT current_setting('timezone'), set_config('timezone', $1, true), current_setting('timezone')"
    assert db.rows(text, "CET", context=context) == [("UTC", "CET", "CET")]
    assert calls == [("timezone", "CET", True)]


def test_cancelling_frees_the_thread(db):
    async def cancel():
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.1):
                await db.catalog.query("SELECT sum(x % 7) FROM generate_series(1, 1e13) x", (), CONTEXT)
        end = time.monotonic() + 10
        while db.catalog._running and time.monotonic() < end:
            await asyncio.sleep(0.01)

    db.runner.run(cancel())
    assert not db.catalog._running
    assert db.rows("SELECT pg_backend_pid()") == [(7,)]


def test_a_large_result_is_refused(db, monkeypatch):
    monkeypatch.setattr(engine, "ROWS_MAX", 10)
    assert len(db.rows("SELECT * FROM generate_series(1, 10)")) == 10
    with pytest.raises(PgError, match="at most 10 rows"):
        db.rows("SELECT * FROM generate_series(1, 1e12)")


def test_names_stay_data_and_oids_survive_ddl(monkeypatch):
    monkeypatch.setattr(engine, "_BATCH_ROWS", 200)  # Loads pg_attribute in several batches.
    with crescando.open() as store:
        db = Database(store)
        for name in ODD_NAMES:
            store.sql(
                f"CREATE TABLE {quoted(name)} ({quoted(name)} INT PRIMARY KEY CHECK ({quoted(name)} > 0))"
            )
        for name in ODD_NAMES:
            assert db.rows(
                "SELECT relname, attname, c.oid::regclass, pg_get_constraintdef(k.oid, true) FROM pg_class c "
                "JOIN pg_attribute ON attrelid = c.oid JOIN pg_constraint k ON conrelid = c.oid "
                "WHERE c.oid = $1::regclass AND relname = $2 AND contype = 'c'",
                *(quoted(name), name),
            ) == [(name, name, quoted(name), f"CHECK ({quoted(name)} > 0)")]
        before = set(db.rows("SELECT oid, relname FROM pg_class"))
        store.sql(f"DROP TABLE {quoted(ODD_NAMES[0])}")
        after = set(db.rows("SELECT oid, relname FROM pg_class"))
        assert after < before
        assert {name for _, name in before - after} == {"it's", "it's_pkey"}
        db.catalog.close()
        db.runner.close()


def test_definitions_use_postgresqls_type_names():
    stored = """CAST("a b" AS timestamp_ntz) < CAST("c" AS timestamp) AND 'AS int32) "c"' <> x'0a' IS TRUE"""
    assert spelling.expression(stored) == (
        'CAST("a b" AS timestamp without time zone) < CAST(c AS timestamp with time zone) '
        """AND 'AS int32) "c"' <> '\\x0a'::bytea IS true"""
    )


def test_array_literals():
    assert parse_array(r'{a, b c ,"d,\"", NULL,"NULL",""}') == ["a", "b c", 'd,"', None, "NULL", ""]
    assert parse_array("{}") == []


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
            return await connection.fetchval(
                "SELECT conkey FROM pg_constraint WHERE conname = $1", "book_pkey"
            )
        finally:
            await connection.close()

    assert asyncio.run(fetch()) == [1, 2]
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
    if reason := postgres_server.unavailable():
        pytest.skip(reason)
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
@pytest.mark.skipif(not (shutil.which("javac") and JDBC_DRIVER.exists()), reason="no JDK or driver")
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
