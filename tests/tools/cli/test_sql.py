import io
import json
import sys
from decimal import Decimal

import pytest
from rich.cells import cell_len

import crescando
from crescando.certificates import Authority
from crescando.tools.cli.interpreter import Interpreter
from crescando.tools.cli.main import main
from crescando.tools.cli.output import TableLayout
from crescando.tools.cli.scripts import is_ready, split_commands
from tests.tiny_pages import tiny_pages

SETUP = "CREATE TABLE t (id INT PRIMARY KEY, s TEXT); INSERT INTO t VALUES (1, '=a;b'), (20, NULL);"
QUERY = "SELECT * FROM t ORDER BY id"


@pytest.fixture
def cli(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)

    def run(*arguments, stdin=b""):
        monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        return main(arguments), *capsys.readouterr()

    return run


@pytest.mark.parametrize(
    ("flags", "lines"),
    [
        ([], ["OK", "2 rows affected", "id | s", "---+-----", " 1 | =a;b", "20 | NULL", "(2 rows)"]),
        (["--csv"], ["id,s", "1,'=a;b", "20,"]),
        (["--csv", "--raw"], ["id,s", "1,=a;b", "20,"]),
    ],
)
def test_formats(cli, flags, lines):
    status, out, _ = cli("sql", *flags, SETUP, QUERY)
    assert (status, out.replace('"', "").splitlines()) == (0, lines)


@pytest.mark.parametrize("command", [["sql"], ["sql", "-"], ["shell"]])
def test_standard_input(cli, command):
    script = f"\ufeff{SETUP}\r\n.mode json\r\nDELETE FROM t\r\nWHERE id = 1 RETURNING s; -- x\r\n.quit\r\nbad"
    status, out, _ = cli(*command, "--csv", stdin=script.encode())
    assert (status, json.loads(out)) == (0, [{"s": "=a;b"}])


@pytest.mark.parametrize(
    ("end", "status", "n"), [("COMMIT", 0, 0), ("ROLLBACK", 0, 2), ("", 2, 2), (".quit", 2, 2), ("bad", 2, 2)]
)
def test_a_script_must_end_its_transaction(cli, end, status, n):
    found, _, err = cli("sql", "--db", "db", SETUP, "BEGIN; DELETE FROM t", end)
    assert (found, "the open transaction was rolled back" in err) == (status, bool(status))
    assert len(json.loads(cli("sql", "--db", "db", "--json", QUERY)[1])) == n


def test_tables_follows_the_output_mode(cli):
    _, out, _ = cli("sql", "--json", ".tables", SETUP, ".tables", ".mode csv", ".tables")
    empty, listed, *csv = out.replace("\r", "").splitlines()
    assert (json.loads(empty), json.loads(listed)) == ([], [{"name": "t"}])
    assert [line.strip('"') for line in csv] == ["name", "t"]


def test_short_writes_lose_no_output(cli, monkeypatch):
    class Partial(io.BytesIO):
        def write(self, data):
            return super().write(data[:3])

    with monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream := io.TextIOWrapper(Partial()))
        cli("sql", "--json", "SELECT 1 AS one")
    assert json.loads(stream.buffer.getvalue()) == [{"one": 1}]


def test_dots_and_semicolons_inside_statements_are_sql():
    script = "-- it's\n.tables\nSELECT 'a;\n.quit\n';\n\nSELECT t\n.s FROM t;\n/*\n.quit\n*/\n.help"
    commands = [(line, command.rstrip(";")) for line, command in split_commands(script)]
    assert commands == [
        (2, ".tables"),
        (3, "SELECT 'a;\n.quit\n'"),
        (7, "SELECT t\n.s FROM t"),
        (12, ".help"),
    ]
    assert all(map(is_ready, ["", "-- x", ".tables", "SELECT 1; -- x"]))
    assert not any(map(is_ready, ["SELECT 1", "SELECT ';", "SELECT 1 -- ;", "/* ;", ".tables\nSELECT"]))


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (b"SELECT 1 + FROM t", "^"),
        (b"\xff", "not valid UTF-8"),
        (b".nope", ".help lists"),
        (b".maxrows -1", "usage: .maxrows N"),
        (b".schema t", "'t' does not exist"),
    ],
)
def test_bad_input(cli, script, message):
    status, out, err = cli("sql", stdin=script)
    assert (status, out) == (2, "")
    assert message in err


def test_a_script_stops_at_the_first_error_and_keeps_earlier_writes(cli):
    status, _, err = cli("sql", "--db", "db", f"{SETUP}\nSELECT x FROM t; DELETE FROM t")
    assert status == 2
    assert "statement 3 (line 2)" in err
    assert "(2 rows)" in cli("sql", "--db", "db", QUERY)[1]


@pytest.mark.parametrize("target", ["a/typo", "."])
def test_no_empty_store_is_left_behind(cli, tmp_path, target):
    assert "there is no store" in cli("sql", "--db", target, QUERY)[2]
    assert cli("sql", "--db", target, "CREATE TABLE (")[0] == 2
    assert list(tmp_path.iterdir()) == []


def test_existing_directories_are_never_removed(cli, tmp_path):
    crescando.open("db").close()
    assert cli("sql", "--db", "db", "CREATE TABLE (")[0] == 2
    assert "is not empty" in cli("sql", "--db", ".", SETUP)[2]
    assert (tmp_path / "db" / "store.json").exists()


def test_url_target(cli, tmp_path):
    Authority.create(tmp_path / "certs")
    with crescando.open() as store:
        assert cli("sql", "--db", store.serve(tls="certs"), SETUP)[0] == 0
        assert store.sql(QUERY).rows() == [(1, "=a;b"), (20, None)]


def test_json_is_strict_for_every_type_and_repeated_names(cli):
    items = [
        "true",
        "9223372036854775807",
        "CAST('1234567890123456.78' AS DECIMAL(18,2))",
        "CAST(0.1 AS REAL)",
        "'\"\n\\é'",
        "DATE '0001-01-01'",
        "TIMESTAMP '2024-01-02 03:04:05'",
        "CAST('NaN' AS DOUBLE)",
        "CAST('-Infinity' AS DOUBLE)",
        r"'\x00ff'::bytea",
        "NULL",
    ]
    query = f"SELECT {', '.join(f'{item} AS a' for item in items)}, id AS a_2 FROM t WHERE id = "
    status, out, err = cli("sql", "--json", SETUP, query + "1", query + "2")
    assert status == 0, err
    [row], empty = (json.loads(x, parse_constant=pytest.fail, parse_float=Decimal) for x in out.splitlines())
    assert (len(row), row["a_2"], empty) == (len(items) + 1, 1, [])
    expected = ["True", str(2**63 - 1), "1234567890123456.78", "0.1", '"\n\\é', "0001-01-01"]
    assert list(map(str, row.values()))[:6] == expected
    assert "| \\x00ff | NULL |" in cli("sql", SETUP, query + "1")[1]


def test_schema_recreates_the_tables(cli):
    kinds = [*crescando.DataType, crescando.DataType.decimal(9, 2)]
    columns = (
        crescando.ColumnDef("order", crescando.DataType.INT64, False),
        crescando.ColumnDef('A "b";\n.c', crescando.DataType.STRING, False),
        *(crescando.ColumnDef(kind.value, kind) for kind in kinds),
    )
    with crescando.open("old") as store:
        store.create_table(crescando.TableSchema("keyless", columns, ""))
        store.create_table(
            crescando.TableSchema("ranged", columns, "order", (), crescando.RangePartition(-1, 9))
        )
        store.create_table(crescando.TableSchema("select", columns, "order", (columns[1].name, "order")))
        schemas = Interpreter(store).schemas()
    assert cli("sql", "--db", "new", cli("sql", "--db", "old", ".schema")[1]) == (0, "OK\n" * 3, "")
    with crescando.open("new") as store:
        assert Interpreter(store).schemas() == schemas


OBJECTS = """
CREATE SCHEMA "My App";
CREATE TYPE "My App".mood AS ENUM ('sad', 'it''s');
CREATE SEQUENCE "Q" AS integer START 5 INCREMENT 5 MAXVALUE 1000 CYCLE;
CREATE DOMAIN positive AS int DEFAULT nextval('"Q"') NOT NULL CHECK (VALUE > 0);
CREATE TABLE "My App"."User" (
    "Id" serial PRIMARY KEY, code char(3) DEFAULT 'a', u uuid, m "My App".mood[], p positive, n numeric,
    at timestamp(3) DEFAULT now(), half int GENERATED ALWAYS AS ((n / 2)::int) STORED CHECK (half <> 9),
    down bigint GENERATED ALWAYS AS IDENTITY (INCREMENT -2 MINVALUE -100)
);
CREATE TABLE a (id int REFERENCES "My App"."User", next int DEFAULT nextval('"My App"."User_Id_seq"'));
CREATE UNIQUE INDEX "By code" ON "My App"."User" (lower(code) DESC) WHERE n > 1;
CREATE SEQUENCE owned OWNED BY a.id;
CREATE VIEW z AS SELECT "Id", half, code, p, down FROM "My App"."User" ORDER BY n LIMIT 1;
CREATE VIEW "My App"."A" AS SELECT *, half + 1 AS "More" FROM z;
"""


def test_schema_recreates_types_sequences_and_views_in_any_schema(cli):
    script = cli("sql", "--csv", OBJECTS, "CREATE TEMP TABLE scratch (a int)", ".schema")[1]
    assert cli("sql", "--csv", script, ".schema")[1] == script
    assert "ALTER SEQUENCE owned OWNED BY a.id;" in script
    assert "scratch" not in script
    probe = 'INSERT INTO "My App"."User" (n) VALUES (NULL), (5.0); SELECT * FROM "My App"."A"'
    expected = [{"Id": 2, "half": 3, "code": "a  ", "p": 10, "down": -3, "More": 4}]
    assert [json.loads(cli("sql", "--json", each, probe)[1]) for each in (OBJECTS, script)] == [expected] * 2


def test_schema_translates_definitions_in_the_grammar_of_the_store(cli):
    column = crescando.ColumnDef("S", crescando.DataType.STRING, declared="varchar(2)", default="'abc'")
    check = crescando.Check("""concat("S", 'x') <> 'x'""")
    with crescando.open("old") as store:
        store.create_table(crescando.TableSchema("T", (column,), "", constraints=(check,)).with_ids(1))
    script = cli("sql", "--db", "old", ".schema t")[1]
    assert "text /* character varying(2), not enforced */" in script
    inserts = "INSERT INTO t VALUES (DEFAULT), (NULL)", "INSERT INTO t VALUES ('')"
    status, _, err = cli("sql", script, *inserts)
    assert (status, "statement 3 " in err, "check" in err) == (2, True, True)


def test_schema_connects_to_each_further_database(cli):
    with crescando.open("db") as store:
        column = crescando.ColumnDef("a", crescando.DataType.INT64)
        store.create_table(crescando.TableSchema("postgres/public.T", (column,), ""))
    table = 'CREATE TABLE "T" (\n    a bigint\n);\n'
    assert cli("sql", "--db", "db", ".schema")[1] == f"\\connect postgres\n{table}"
    assert cli("sql", "--db", "db", ".schema postgres.public.t")[1] == table


def test_a_transaction_lists_its_own_tables(cli):
    out = cli("sql", "--csv", "BEGIN; CREATE TABLE t (a int)", ".tables", "ROLLBACK", ".tables")[1]
    assert out.replace('"', "").split() == ["name", "t", "name"]


def test_names_in_backticks_and_brackets_can_hold_semicolons_and_quotes():
    statements = ["SELECT `a;b`, [it's] FROM t", "SELECT a[1], ARRAY[';'], $x$;$x$, a$b$", "SELECT 2"]
    assert [each for _, each in split_commands(";".join(statements))] == statements


@pytest.mark.parametrize("flags", [[], ["--csv", "--raw"], ["--json"]])
def test_data_cannot_control_the_terminal(cli, monkeypatch, flags):
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "200")
    name = "[/b]:smile:\x1b[2J\x9b\r\u202e"
    script = f"CREATE TABLE t (\"{name}\" TEXT); INSERT INTO t VALUES ('{name}') RETURNING *"
    _, out, err = cli("sql", *flags, script, ".schema", f"SELECT '{name}' + FROM")
    assert out.count("[/b]:smile:") == 3
    assert (out + err).replace("\n", "").isprintable()


def test_omitted_rows_are_reported_and_only_on_a_terminal(cli, monkeypatch):
    script = SETUP, f"INSERT INTO t (id) VALUES {', '.join(f'({n})' for n in range(100, 160))}", QUERY
    assert cli("sql", *script)[1].endswith("159 | NULL\n(62 rows)\n")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert "147 | NULL\n(first 50 of 62 rows;" in cli("sql", *script)[1]
    assert cli("sql", ".maxrows 0", *script)[1].endswith("(62 rows)\n")


def test_a_result_is_printed_page_by_page(cli, monkeypatch):
    def failing_at_the_end(stream, next_page=crescando.AnswerStream.__next__):
        try:
            return next_page(stream)
        except StopIteration:
            raise crescando.errors.ReadLostError("the host has failed") from None

    monkeypatch.setattr("crescando.tools.cli.output.ALIGNED_ROWS", 20)
    numbers = range(960, 1020)
    script = f"CREATE TABLE t (id INT); INSERT INTO t VALUES {', '.join(f'({n})' for n in numbers)}"
    query = "SELECT id FROM t ORDER BY id"
    with tiny_pages():
        table = cli("sql", script, query)[1].splitlines()[2:]
        head = cli("sql", "--max-rows", "2", script, "SELECT id FROM t", query)[1].splitlines()[2:]
        assert cli("sql", "--csv", script, query)[1].split() == ["id", *map(str, numbers)]
        found = cli("sql", "--json", script, query, "SELECT id FROM t WHERE id < 0")[1].splitlines()
        monkeypatch.setattr(crescando.AnswerStream, "__next__", failing_at_the_end)
        status, unfinished, error = cli("sql", "--json", script, "SELECT id FROM t")

    assert list(map(json.loads, found)) == [[{"id": n} for n in numbers], []]
    assert table[:3] == [" id", "---", "960"]
    assert [each.strip() for each in table[2:]] == [*map(str, numbers), "(60 rows)"]
    assert head[7:9] == ["960", "961"]
    assert head[4].startswith("(first 2 of more than ")
    assert (status, unfinished[0], unfinished[-1]) == (2, "[", "}")
    assert "statement 3 (line 1): the host has failed" in error


def test_wide_results_fit_and_lose_nothing():
    rows = [{"id": 1, "long": "東" * 100, **{f"c{n}": "x" * n for n in range(20)}}]
    with crescando.open() as store:
        table = store.create_table("t", like=rows, primary_key="id")
        table.insert(rows).result()
        lines = list(TableLayout(41).lines([table.select()]))
    assert max(map(cell_len, lines)) <= 41
    assert ("".join(lines).count("東"), "".join(lines).count("x")) == (100, 190)


@pytest.mark.parametrize(
    "arguments",
    [["sql", "a b.sql"], ["sql", "-f", "a b.sql"], ["sql", ".read 'a b.sql'"], ["shell", "a b.sql"]],
)
def test_script_file_stops_at_an_error_with_its_file_and_line(cli, tmp_path, arguments):
    (tmp_path / "a b.sql").write_text(f"{SETUP}\n.read inner\nDELETE FROM t;", encoding="utf-8-sig")
    (tmp_path / "inner").write_text("SELECT count(*) AS n FROM t;\r\n\r\nSELECT nope FROM t;")
    status, out, err = cli(*arguments, "--csv", "--db", "db")
    assert (status, out) == (2, "n\n2\n")
    assert "a b.sql, line 2: inner, line 3: " in err
    assert cli("sql", "--csv", "--db", "db", "SELECT count(*) AS n FROM t")[1] == "n\n2\n"


def test_missing_and_cyclic_scripts(cli, tmp_path):
    assert "cannot read the script no.sql" in cli("sql", "no.sql")[2]
    (tmp_path / "loop.sql").write_text(".read loop.sql")
    assert "nested more than 16 deep" in cli("sql", "loop.sql")[2]


@pytest.mark.parametrize(("encoding", "line"), [("cp1252", 2), ("utf-16", 1), ("utf-16-le", 1)])
def test_a_script_in_another_encoding_does_not_run(cli, encoding, line):
    script = f"SELECT 1;\nSELECT '{'é' if encoding == 'cp1252' else 'e'}';"
    status, out, err = cli("sql", stdin=script.encode(encoding))
    assert (status, out) == (2, "")
    assert f"on line {line}" in err
    assert "save it as UTF-8" in err


@pytest.mark.parametrize("arguments", [["s3://b/a"], ["-f", "s3://b/a"], [".read s3://b/a"]])
def test_a_url_is_not_a_local_script(cli, tmp_path, arguments):
    (tmp_path / "s3:/b").mkdir(parents=True)
    (tmp_path / "s3:/b/a").write_text("SELECT 1")
    status, out, err = cli("sql", *arguments)
    assert (status, out, "is a URL" in err) == (2, "", True)
    assert cli("sql", "--csv", "SELECT 's3://b/a' AS s")[1] == "s\ns3://b/a\n"


def test_max_rows_is_not_ignored(cli):
    status, out, err = cli("sql", "--csv", "--max-rows", "1", SETUP, QUERY)
    assert (status, out, "use LIMIT" in err) == (2, "", True)


def test_comments_nest(cli):
    script = "SELECT '/*' /* a /* b */ c */;\n/* x\n/* y */;\n.quit\nDELETE FROM t;\n*/ -- /*\nSELECT 2"
    assert [(line, each.split()[1]) for line, each in split_commands(script)] == [(1, "'/*'"), (7, "2")]
    assert not is_ready("/* a /* b */ SELECT 1;")
    status, _, err = cli("sql", stdin=f"{SETUP} /* a /* b */ DELETE FROM t;".encode())
    assert status == 2
    assert "unterminated /* comment" in err


@pytest.mark.parametrize(
    ("flags", "n_rows"), [([], 2), (["--atomic-statements"], 2), (["--no-atomic-statements"], 3)]
)
def test_a_failing_statement_writes_its_other_rows_only_on_request(cli, flags, n_rows):
    statements = SETUP, "INSERT INTO t VALUES (1, 'x'), (2, 'y')", "SELECT count(*) AS n FROM t"
    status, out, err = cli("sql", "--csv", "--continue-on-error", *flags, *statements)
    assert (status, out.splitlines()[-1]) == (2, str(n_rows))
    assert "duplicate" in err
