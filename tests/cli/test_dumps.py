import datetime as dt
import sqlite3
from contextlib import closing
from decimal import Decimal

import pytest

import crescando
from crescando import errors
from crescando.cli.interpreter import Interpreter
from crescando.cli.main import main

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
        "CREATE TABLE d (x INT DEFAULT nextval('s'), y INT DEFAULT nextval('s'))": "two columns",
    }.items():
        with pytest.raises(errors.StatementError, match=problem):
            load(store, tmp_path, script)
    assert store.sql("SELECT count(*) FROM b").rows() == [(2,)]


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


def test_continue_on_error(capsys):
    script = "CREATE TRIGGER x AFTER INSERT ON t BEGIN SELECT 1; END; SELECT 7 AS n"
    assert main(["sql", "--csv", "--continue-on-error", script]) == 2
    out, err = capsys.readouterr()
    assert out.split()[-1] == "7"
    assert "CREATE TRIGGER 'x' is not supported" in err
    assert "1 of 2 statements failed" in err
