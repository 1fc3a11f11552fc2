import datetime as dt
import re
import sqlite3
import subprocess
from contextlib import closing
from decimal import Decimal

import pytest

import crescando
from benchmarks.peers.databases import postgres_server
from benchmarks.peers.processes import free_ports
from crescando import errors
from crescando.tools.cli.interpreter import Interpreter
from crescando.tools.cli.main import main
from tests.system import require

PG_DUMP = r"""\restrict k3y
SET client_encoding = 'UTF8';
SELECT pg_catalog.set_config('search_path', '', false);
CREATE TABLE public.a (id integer NOT NULL, s text, b bytea, ok boolean, d numeric(6,2), day date);
CREATE SEQUENCE public.a_id_seq AS integer START WITH 1 INCREMENT BY 1 NO MINVALUE NO MAXVALUE CACHE 1;
ALTER SEQUENCE public.a_id_seq OWNED BY public.a.id;
CREATE SEQUENCE public.q START WITH 50 INCREMENT BY 10;
CREATE TABLE public.b (a numeric(3,0), id bigint DEFAULT nextval('public.q'::regclass));
CREATE TABLE public.c (id bigint NOT NULL, a integer);
ALTER TABLE public.c ALTER COLUMN id ADD GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME public.r INCREMENT BY 5);
ALTER TABLE ONLY public.a ALTER COLUMN id SET DEFAULT nextval('public.a_id_seq'::regclass);
COPY public.a (id, s, b, ok, d, day) FROM stdin;
1|it's\t/* \\N;|\\x00ff|t|2.50|2024-01-31
2||\N|\N|\N|\N
\.
COPY public.c (id, a) FROM stdin;
6|1
\.
SELECT pg_catalog.setval('public.a_id_seq', 8, true);
SELECT pg_catalog.setval('public.r', 16, true);
ALTER TABLE ONLY public.a ADD CONSTRAINT a_pkey PRIMARY KEY (id);
ALTER TABLE ONLY public.c ADD CONSTRAINT c_a_fkey FOREIGN KEY (a) REFERENCES public.a(id);
\unrestrict k3y
""".replace("|", "\t")

SQLITE = """
CREATE TABLE child (id INTEGER PRIMARY KEY AUTOINCREMENT, p INT REFERENCES parent, s TEXT, d NUMERIC(6,2));
CREATE TABLE parent (id INTEGER PRIMARY KEY);
CREATE INDEX by_s ON child (s);
CREATE VIEW "all children" AS SELECT p, s, d FROM child;
INSERT INTO parent VALUES (1);
INSERT INTO child (p, s, d) VALUES (1, 'a' || char(10) || '0.98999999999999999111', 0.99), (1, '', 0);
DELETE FROM child WHERE id = 2;
"""


@pytest.fixture
def store():
    with crescando.open(timeout_s=60) as store:
        yield store


def load(store, tmp_path, script):
    (tmp_path / "dump.sql").write_text(script)
    Interpreter(store).run_file(str(tmp_path / "dump.sql"))


def sqlite_dump(script):
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(script)
        # The command-line program adds the PRAGMA, and its own notation for floats and line breaks.
        dump = "\n".join(["PRAGMA foreign_keys=OFF;", *database.iterdump()])
    return dump.replace("'a\n", "'a'||char(10)||'").replace(",0.99)", ",0.98999999999999999111)")


def test_pg_dump(store, tmp_path):
    load(store, tmp_path, PG_DUMP)
    assert store.sql("SELECT * FROM a ORDER BY id").rows() == [
        (1, "it's\t/* \\N;", b"\0\xff", True, Decimal("2.5"), dt.date(2024, 1, 31)),
        (2, "", None, None, None, None),
    ]
    inserts = ("a (s) VALUES ('')", "b (a) VALUES (1), (2)", "c (a) VALUES (2)")
    ids = [sorted(store.sql(f"INSERT INTO {each} RETURNING id").rows()) for each in inserts]
    assert ids == [[(9,)], [(50,), (60,)], [(21,)]]
    for script, problem in {
        "\nCOPY b (a) FROM stdin;\n1\nx\n\\.\n": "line 2: row 2 of COPY: 'x' does not fit column 'a'",
        "COPY b (a) FROM stdin;\n1\n": "end with the line",
        "COPY b (a) FROM stdin;\n\\.\n\\c other": "line 3: .* --db",
    }.items():
        with pytest.raises(errors.StatementError, match=problem):
            load(store, tmp_path, script)
    assert store.sql("SELECT count(*) FROM b").rows() == [(2,)]


def test_copy_resolves_names_and_escapes(store, tmp_path):
    store.sql('CREATE TABLE "Notes" ("Body" TEXT)')
    load(store, tmp_path, "COPY public.NOTES (body) FROM stdin WITH (FORMAT TEXT);\n\\u0041\\101\\v\n\\.\n")
    assert store.sql("SELECT * FROM notes").rows() == [("u0041A\v",)]  # COPY has no Unicode escapes.
    for header, problem in {'"notes" FROM stdin': "notes", "notes FROM stdin CSV": "with options"}.items():
        with pytest.raises(errors.StatementError, match=problem):
            load(store, tmp_path, f"COPY {header};\nx\n\\.\n")


def test_copy_follows_the_settings_and_the_transaction_of_its_session(store, tmp_path):
    script = """CREATE TABLE t (other int); BEGIN; CREATE SCHEMA "A b"; SET search_path = "A b", public;
        CREATE TABLE t (day date, at timestamptz, n int GENERATED ALWAYS AS (1) STORED);
        SET DateStyle = 'ISO, DMY'; SET TIME ZONE 'Europe/Berlin';
        COPY t FROM stdin;\n31/01/2024\t2024-01-31 11:00\n\\.\nCOMMIT;"""
    load(store, tmp_path, script)
    moment = dt.datetime(2024, 1, 31, 10, tzinfo=dt.UTC)
    assert store.sql('SELECT * FROM "A b".t').rows() == [(moment.date(), moment, 1)]


def test_sqlite_dump_and_the_schema_command(store, tmp_path, capsys):
    load(store, tmp_path, sqlite_dump(SQLITE))
    assert store.sql('SELECT * FROM "all children"').rows() == [
        (1, "a\n0.98999999999999999111", Decimal("0.99"))
    ]
    assert store.sql("INSERT INTO child (p) VALUES (1) RETURNING id").rows() == [(3,)]
    with pytest.raises(errors.ConstraintError):
        store.sql("DELETE FROM parent")

    def output(command):
        capsys.readouterr()
        Interpreter(store).execute(command)
        return capsys.readouterr().out

    assert output(".tables").splitlines() == ["all children", "child", "parent"]
    assert output('.schema "all children"').startswith("CREATE VIEW")
    script = output(".schema")
    load(store, tmp_path, f"DROP TABLE child, parent CASCADE; {script}")
    assert output(".schema") == script


def test_a_dump_that_violates_a_foreign_key_is_reported(store, tmp_path):
    with pytest.raises(errors.StatementError, match="'child_p_fkey' remains NOT ENFORCED"):
        load(store, tmp_path, sqlite_dump(SQLITE + "DELETE FROM parent"))


@pytest.mark.parametrize(
    ("declared", "values", "kind", "stored"),
    [
        ("REAL", "1700000050.25", "float64", [1700000050.25]),
        ("SMALLINT", "1 << 40", "int64", [1 << 40]),
        ("INT", "1), (1.5", "float64", [1.0, 1.5]),
        ("NUMERIC", "0.00042", "vardecimal", [Decimal("0.00042")]),
        ("NUMERIC(6,2)", "0.99", "decimal(6,2)", [Decimal("0.99")]),
        ("NUMERIC(6,2)", "0.125", "vardecimal", [Decimal("0.125")]),
        ("BOOLEAN", "0), ('t'", "bool", [False, True]),
        ("BOOLEAN", "0), (2", "int64", [0, 2]),
        ("DATE", "'2024-01-31'", "date", [dt.date(2024, 1, 31)]),
        ("DATE", "'2024-02-30'", "string", ["2024-02-30"]),
        ("DATETIME", "1700000050", "int64", [1700000050]),
        ("DATETIME", "'2024-01-31 10:00:00.123456789'", "string", ["2024-01-31 10:00:00.123456789"]),
        ("TIMESTAMP", "'2024-01-31 10:00'", "timestamp_ntz", [dt.datetime(2024, 1, 31, 10)]),
        ("TIMESTAMP", "'2024-01-31T11:00+01:00'", "timestamp", [dt.datetime(2024, 1, 31, 10, tzinfo=dt.UTC)]),
        ("VARCHAR(2)", "'abc'", "string", ["abc"]),
        ("UUID", "'A-1'", "string", ["A-1"]),
        ("TIME", "'10:00'), ('10:00:00.500'", "time", [dt.time(10), dt.time(10, 0, 0, 500_000)]),
        ("TIME", "'10:00:00.1234567'", "string", ["10:00:00.1234567"]),
        ("JSON", "'5'), ('[1]'", "string", ["5", "[1]"]),
        ("", "NULL", "string", [None]),
        ("DEFAULT 5 CHECK (v > 0)", "7", "int64", [7]),
    ],
)
def test_sqlite_types(store, tmp_path, declared, values, kind, stored):
    load(store, tmp_path, sqlite_dump(f"CREATE TABLE t (v {declared}); INSERT INTO t VALUES ({values})"))
    assert store.table("t").schema.column("v").type.value == kind
    assert store.sql("SELECT v FROM t ORDER BY v").rows() == [(each,) for each in stored]


def test_a_script_for_sqlite_follows_its_affinities(store, tmp_path):
    script = r"""PRAGMA foreign_keys = off;
        CREATE TABLE [T] (`a b` TEXT, g REAL GENERATED ALWAYS AS (r * 2) STORED, r REAL, n INT,
            PRIMARY KEY (n));
        CREATE VIEW v AS SELECT CAST(n AS REAL) AS x, 'AS REAL)' AS y FROM t;
        INSERT INTO t (N, "a b", r) VALUES ('16777217', 5, -Inf), (2.0, unistr('\\\u000a'), 1);
        INSERT INTO t (n, r) VALUES (1 + 2, 0.1);
    """
    load(store, tmp_path, script)
    assert store.sql("SELECT * FROM t ORDER BY n").rows() == [
        ("\\\n", 2.0, 1.0, 2),
        (None, 0.2, 0.1, 3),
        ("5", float("-inf"), float("-inf"), 16777217),
    ]
    assert store.sql("SELECT max(x), max(y) FROM v").rows() == [(16777217.0, "AS REAL)")]


def test_a_foreign_key_from_sqlite_has_the_type_of_its_parent(store, tmp_path):
    script = """
        CREATE TABLE c (a REFERENCES p, b NUMERIC, x, y, z REFERENCES p(id),
            FOREIGN KEY (b) REFERENCES "P" (id), CONSTRAINT f FOREIGN KEY (x, y) REFERENCES q);
        CREATE TABLE p (id INTEGER PRIMARY KEY);
        CREATE TABLE q (s TEXT, n INT, CONSTRAINT k PRIMARY KEY (n, s));
        INSERT INTO p VALUES (1);
        INSERT INTO c (b) VALUES (1);
    """
    load(store, tmp_path, sqlite_dump(script))
    kinds = [each.type.value for each in store.table("c").schema.columns]
    assert kinds == ["int64", "int64", "int64", "string", "int64"]
    with pytest.raises(errors.ConstraintError):
        store.sql("INSERT INTO c (a) VALUES (2)")


def test_sqlite_takes_strings_for_names_and_names_for_strings(store, tmp_path):
    script = """CREATE TABLE 'my t' ('it''s' REAL, a TEXT DEFAULT "", b TEXT DEFAULT "x'""y");
        INSERT INTO "my t" VALUES (0.1, 'DEFAULT "a"', NULL)"""
    load(store, tmp_path, sqlite_dump(script))
    store.sql("""INSERT INTO "my t" ("it's") VALUES (2)""")
    rows = store.sql('SELECT * FROM "my t" ORDER BY 1').rows()
    assert rows == [(0.1, 'DEFAULT "a"', None), (2.0, "", "x'\"y")]


NAMES = """
CREATE TABLE [Order Line] (
    Id INTEGER CONSTRAINT PK_Line PRIMARY KEY ASC, `a;b` REAL DEFAULT -1.5,
    Owner INT, "Key" TEXT DEFAULT none,
    Paid BOOLEAN DEFAULT 0 CHECK (paid IN (0, 1)), Added TEXT DEFAULT (datetime('now')), -- it's
    UNIQUE (KEY DESC, "OWNER"), CHECK (CAST("A;B" AS INTEGER) <> 2),
    FOREIGN KEY (owner) REFERENCES USER (id) ON DELETE CASCADE MATCH SIMPLE
);
CREATE TABLE User (ID INTEGER PRIMARY KEY AUTOINCREMENT, Name VARCHAR(2), Grant INT);
CREATE INDEX ByName ON user (name COLLATE NOCASE DESC, grant + 1) WHERE "NAME" > 'a';
CREATE UNIQUE INDEX Lowered ON "USER" (lower(NAME));
CREATE VIEW Totals AS
    SELECT u.name, count(*), count(l.key), avg(L."id") AS MeanId, CAST(sum("a;b") AS INTEGER) Whole
    FROM user AS U LEFT JOIN "order line" l ON l.owner = u.id GROUP BY 1;
CREATE VIEW FirstOne (Who) AS SELECT NAME FROM totals ORDER BY meanid LIMIT 1;
INSERT INTO user (name) VALUES ('Ada'), ('Bob');
INSERT INTO [order line] (id, [a;b], owner, key) VALUES (1, 1.75, 1, 'k'), (2, 0, 1, NULL);
"""


def test_a_sqlite_dump_keeps_its_names_and_the_results_of_its_views(store, tmp_path, capsys):
    load(store, tmp_path, sqlite_dump(NAMES))
    assert not capsys.readouterr().err
    assert (store.tables(), store.views()) == (("Order Line", "User"), ("FirstOne", "Totals"))
    assert store.table("User").schema.constraint_names == ("User_pkey", "Lowered", "ByName")
    assert store.table("Order Line").schema.key_name == "PK_Line"
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(f"PRAGMA foreign_keys=ON; {NAMES}")
        for statement in (
            'INSERT INTO "Order Line" (Id, "a;b") VALUES (3, 1.9) RETURNING "Key", Paid, length(Added)',
            'INSERT INTO "Order Line" (Id) VALUES (4) RETURNING "a;b"',
            "SELECT * FROM Totals ORDER BY 1",
            "SELECT * FROM FirstOne",
            'DELETE FROM "User" WHERE ID = 1 RETURNING *',
            'SELECT Id, Owner FROM "Order Line" ORDER BY 1',
        ):
            found, expected = store.sql(statement), database.execute(statement)
            assert found.rows() == expected.fetchall()
            if statement.startswith("SELECT"):
                assert list(found.names) == [each[0] for each in expected.description]
    with pytest.raises(errors.ConstraintError):
        store.sql('INSERT INTO "Order Line" (Id, "a;b") VALUES (5, 2.75)')


def test_a_script_for_sqlite_can_run_twice(store, tmp_path):
    script = """PRAGMA foreign_keys=OFF; DROP TABLE IF EXISTS NOTES; CREATE TABLE Notes (Body TEXT);
        INSERT INTO notes VALUES ('a'); ANALYZE sqlite_schema"""
    load(store, tmp_path, f"{script}; CREATE INDEX i ON notes (json_extract(body, '$.a'))")
    load(store, tmp_path, script)
    assert store.sql('SELECT "Body" FROM "Notes"').rows() == [("a",)]


@pytest.mark.parametrize("option", ["--tls", "--client", "--transport"])
def test_an_address_without_its_scheme_does_not_become_a_directory(tmp_path, capsys, option):
    target = tmp_path / "db1:7401"
    assert main(["sql", "--db", str(target), option, "x", "CREATE TABLE t (a INT)"]) == 2
    assert f"{option} applies only to a cluster" in capsys.readouterr().err
    assert not target.exists()


def test_iterdump_suspends_foreign_keys_and_other_scripts_keep_their_types(store, tmp_path):
    load(store, tmp_path, sqlite_dump(SQLITE).removeprefix("PRAGMA foreign_keys=OFF;"))
    load(store, tmp_path, "BEGIN TRANSACTION; CREATE TABLE t (p INT); INSERT INTO t VALUES (1); COMMIT;")
    assert [store.table(name).schema.column("p").type.value for name in ("child", "t")] == ["int64", "int32"]
    assert store.table("child").schema.enforced


def test_continue_on_error(capsys):
    script = "CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END; SELECT 7 AS n"
    assert main(["sql", "--csv", "--continue-on-error", script]) == 2
    out, err = capsys.readouterr()
    assert out.split()[-1] == "7"
    assert "CREATE TRIGGER is not supported" in err
    assert "1 of 2 statements failed" in err


SHOP = """
CREATE TABLE fares (
    id serial PRIMARY KEY, code char(4) UNIQUE, name varchar(8) DEFAULT 'it''s', price numeric(5,2),
    small smallint DEFAULT 2.5, tag uuid, doc jsonb, at timestamptz DEFAULT '2024-01-31 10:00+01', ratio real,
    CHECK (price::integer <> 8), CHECK (name IN ('a', 'b', 'it''s'))
);
CREATE TABLE "Loose" (id bigint GENERATED ALWAYS AS IDENTITY, amount numeric, fare int REFERENCES fares);
CREATE TABLE checked (amount numeric CHECK (amount > 0));
CREATE TYPE mood AS ENUM ('sad', 'glad');
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE TABLE kinds (
    a numeric, b numeric(30,4), c time, d interval DEFAULT '1 day', e inet, f text[] DEFAULT '{}',
    g int[], h mood DEFAULT 'sad', i mood[], j positive, k timestamptz[], l numeric(5,2)[]
);
INSERT INTO kinds VALUES (
    'NaN', 1e25, '24:00', '1 year -2 days 36:00', '::1', ARRAY['a"b', NULL, chr(9)],
    '[0:1]={1,2}', 'glad', '{glad}', 1, '{2024-01-01 10:00+01}', '{1.5}'
);
INSERT INTO kinds (a) VALUES (1 / 3.0);
CREATE INDEX ON fares (lower(name)) WHERE price > 1;
COMMENT ON TABLE fares IS 'a; b';
INSERT INTO fares (code, name, price, doc, ratio) VALUES ('ab', 'a', 3.75, '{"b":1,"a":[]}', 'NaN');
INSERT INTO fares (code, name, price, ratio) VALUES ('abcd', 'b', NULL, 0.1);
INSERT INTO "Loose" (amount, fare) VALUES (1.5, 1);
CREATE VIEW whole AS SELECT price::integer AS price FROM fares WHERE code = 'ab';
CREATE VIEW cheapest AS SELECT id FROM fares ORDER BY price LIMIT 1;
CREATE VIEW grouped AS
    SELECT f.id, f.name, f.price, count(*) AS n, sum(f.price) AS total, avg(f.small) AS mean
    FROM fares f JOIN "Loose" l ON l.fare = f.id GROUP BY f.id;
CREATE VIEW "Of grouped" AS SELECT total::integer AS total FROM grouped;
CREATE VIEW dated AS
    SELECT date_trunc('month', at) AS month, date_part('year', at) AS year, to_char(at, 'YYYY-MM') AS label,
        at AT TIME ZONE 'UTC' AS utc, name || '%' LIKE 'a!%' ESCAPE '!' AS is_a
    FROM fares;
"""
PROBES = (
    f"SELECT k, {', '.join(f'{each}::text AS _{each}' for each in 'abcdefghijl')} FROM kinds ORDER BY h",
    "INSERT INTO kinds (j) VALUES (0) RETURNING 1",
    "INSERT INTO kinds DEFAULT VALUES RETURNING d, f, h",
    "SELECT * FROM whole",
    "SELECT * FROM cheapest",
    "SELECT * FROM dated ORDER BY is_a",
    "SELECT * FROM grouped",
    'SELECT * FROM "Of grouped"',
    "SELECT id, code, length(code) FROM fares WHERE code = 'ab'",
    "INSERT INTO fares (price) VALUES (8.5) RETURNING id, name, small, at",
    'INSERT INTO "Loose" (fare) VALUES (2) RETURNING id',
    "INSERT INTO fares (price) VALUES (7.5) RETURNING 1",
    "INSERT INTO fares (code) VALUES ('ab') RETURNING 1",
)


@pytest.mark.slow
def test_the_output_of_pg_dump_keeps_its_meaning(tmp_path, capsys):
    require("postgres")
    import psycopg

    def outcome(run, statement):
        try:
            return run(statement)
        except (psycopg.Error, errors.CrescandoError) as error:
            return error.sqlstate

    settings = {**postgres_server.SETTINGS, "shared_buffers": "16MB", "max_wal_size": "64MB"}
    with (
        closing(postgres_server.PostgresServer(1 << 27, port=free_ports(1)[0], settings=settings)) as server,
        psycopg.connect(server.conninfo, autocommit=True, client_encoding="UTF8") as oracle,
    ):
        oracle.execute(SHOP)
        command = [postgres_server.program_folder() / "pg_dump", "--encoding=UTF8", server.conninfo]
        dumps = [subprocess.check_output([*command, *x], text=True, timeout=50) for x in ([], ["--inserts"])]
        expected = [outcome(lambda x: oracle.execute(x).fetchall(), each) for each in PROBES]
    for dump in dumps:
        with crescando.open(timeout_s=60) as store:
            load(store, tmp_path, dump)
            assert [outcome(lambda x: store.sql(x).rows(), each) for each in PROBES] == expected
        assert not capsys.readouterr().err


@pytest.mark.parametrize(
    ("header", "status"),
    [
        ("--\r\n-- PostgreSQL database dump\r\n--\r\n", 0),
        ("SET row_security = off;\nSELECT pg_catalog.set_config('search_path', '', false);\n", 0),
        ("SELECT '\n-- PostgreSQL database dump\n';", 2),
    ],
)
def test_only_a_dump_can_name_owners_that_do_not_exist(header, status, tmp_path):
    change = "ALTER TABLE t OWNER TO ann"
    (tmp_path / "script.sql").write_text(f"{header}CREATE TABLE t (a int); {change}")
    assert main(["sql", str(tmp_path / "script.sql")]) == status
    assert main(["sql", str(tmp_path / "script.sql"), change]) == 2


def test_a_dump_loads_without_the_indexes_and_defaults_that_are_refused(store, tmp_path, capsys):
    script = """-- PostgreSQL database dump
        CREATE TABLE t (a text DEFAULT soundex('a,b') NOT NULL, b int DEFAULT 7, c text DEFAULT f(1));
        ALTER TABLE ONLY t ALTER COLUMN a SET DEFAULT soundex('x');
        CREATE INDEX i ON t USING gin (to_tsvector('english'::regconfig, a));
        COMMENT ON INDEX i IS 'words';
        SELECT pg_catalog.setval('absent', 3, true);
    """
    load(store, tmp_path, script)
    assert store.sql("INSERT INTO t (a) VALUES ('') RETURNING *").rows() == [("", 7, None)]
    assert not store.table("t").schema.column("a").nullable
    skipped = re.findall(r"warning: skipped (DEFAULT \w+|[a-z ]+)", capsys.readouterr().err)
    assert skipped == [
        "DEFAULT soundex",
        "DEFAULT f",
        "a default",
        "an index",
        "a comment",
        "a statement on a sequence",
    ]


@pytest.mark.parametrize(
    "statement",
    [
        "CREATE VIEW v AS SELECT soundex('x') AS b",
        "CREATE TABLE u (a text DEFAULT 'x' CHECK (soundex(a) <> ''))",
        "CREATE UNIQUE INDEX ON t (soundex(a))",
    ],
)
def test_a_dump_fails_at_a_view_or_constraint_that_is_refused(store, tmp_path, statement):
    with pytest.raises(errors.StatementError, match="line 2: function soundex"):
        load(store, tmp_path, f"-- PostgreSQL database dump\nCREATE TABLE t (a text); {statement}")


def test_errors_show_their_position_and_hint(capsys):
    assert main(["sql", "SELECT\n\t1 + true"]) == 2
    _, line, caret, hint = capsys.readouterr().err.splitlines()
    assert (line, caret.index("^")) == ("LINE 2:  1 + true", line.index("+"))
    assert hint.startswith("HINT: ")
