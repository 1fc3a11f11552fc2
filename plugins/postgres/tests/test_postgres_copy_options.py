"""What PostgreSQL 16 to 18 have changed in COPY, and the COPY of a write.

Fixed cases have the results of PostgreSQL 18. Most comparisons need that version, which the variable
``CRESCANDO_POSTGRES_BIN`` can select.
"""

import random

import psycopg
import pytest
from crescando_postgres.copy import incoming, outgoing, rejections, splitting
from crescando_postgres.errors import PgError
from crescando_postgres.session.commands import parse_command

from tests.scale import scaled

MANY = incoming.INSERT_ROWS_MAX + 1
SKIPPED = "skipped due to data type incompatibility"


@pytest.fixture
def db(server):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute("DROP TABLE IF EXISTS t")
        yield connection


@pytest.fixture
def newest(source):
    with source.connect() as connection:
        if connection.info.server_version < 180_000:
            pytest.skip("needs PostgreSQL 18")
        yield connection


def load(connection, options, data, step=1 << 20):
    """Return the SQLSTATE or the number of rows, and the notices."""
    notices = []

    def record(notice):
        notices.append(notice.message_primary)

    connection.add_notice_handler(record)
    try:
        with connection.cursor() as cursor:
            with cursor.copy(f"COPY t FROM STDIN {options}") as copy:
                for at in range(0, len(data), step):
                    copy.write(data[at : at + step])
            return cursor.rowcount, notices
    except psycopg.Error as error:
        return error.sqlstate, notices
    finally:
        connection.remove_notice_handler(record)


def rows(connection):
    return sorted(connection.execute("TABLE t").fetchall(), key=repr)


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"], ids=repr)
@pytest.mark.parametrize("step", [1, 1 << 20])
def test_only_a_last_line_ends_csv_data(db, monkeypatch, newline, step):
    monkeypatch.setattr(incoming, "BLOCK_BYTES", step)
    cases = [
        ("a text", "a\n\\.\nb\n", [("\\.",), ("a",), ("b",)]),
        ("a text", "\\.\n\\.\nb", [("\\.",), ("\\.",), ("b",)]),
        ("a text", "\\.\n\n", [("\\.",), (None,)]),
        ("a text", "a\n\\.", [("\\.",), ("a",)]),
        ("a text", '"\\."\n', [("\\.",)]),
        ("a text, b text", "a,b\n\\.\nc,d\n", "22P04"),
        ("a int", "1\n\\.\n2\n", "22P02"),
        # psql before version 18 sends the marker after inline data, and PostgreSQL 15 expects that.
        ("a text", "a\n\\.\n", [("a",)]),
        ("a text", "\\.\n", []),
        ("a text, b text", "a,b\n\\.\n\n\n", [("a", "b")]),
        ("a text, b text", "a,b\n\\.", [("a", "b")]),
    ]
    for columns, data, expected in cases:
        db.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t ({columns})")
        outcome, _ = load(db, "CSV", data.replace("\n", newline), step)
        assert (outcome if isinstance(outcome, str) else rows(db)) == expected, data


def test_a_large_csv_file_keeps_its_lines_of_backslash_and_period(db):
    db.execute("CREATE TABLE t (a text)")

    assert load(db, "CSV HEADER", "\\.\n" + "line\n\\.\n" * MANY + "last\n") == (2 * MANY + 1, [])


@pytest.mark.parametrize("step", [1, 1 << 20])
def test_data_after_the_end_of_the_text_format_is_reported(db, monkeypatch, step):
    monkeypatch.setattr(incoming, "BLOCK_BYTES", step)
    db.execute("CREATE TABLE t (a text)")

    warning = "COPY ignored the data after the end-of-copy marker in line 2"
    assert load(db, "", "a\n\\.\nb\n", step) == (1, [warning])
    assert load(db, "", "a\n\\.\n\n\n", step) == (1, [])  # As pg_dump's archives end.


@pytest.mark.parametrize(
    ("options", "data", "outcome", "notices"),
    [
        ("", b"1\ta\nx\ta\n2\tlong\n\\N\tlong\n\n", 1, [f"4 rows were {SKIPPED}"]),
        (", LOG_VERBOSITY silent", b"x\ta\n", 0, []),
        (", REJECT_LIMIT 1", b"x\ta\n1\ta\n", 1, [f"1 row was {SKIPPED}"]),
        (", REJECT_LIMIT 1", b"x\ta\n1\ta\nx\ta\n", "22P02", []),
        (
            ", LOG_VERBOSITY verbose",
            b"1\ta\n2\tlong\n\\N\ta\n",
            "23502",
            ['skipping row due to data type incompatibility at line 2 for column "b": "long"'],
        ),
        ("", b"1\n", "22P04", []),
        ("", b"x\ta\tb\n", "22P04", []),
        ("", b"x\t\xff\n", "22021", []),
        ("", b"100\ta\n", "23514", []),
        (", DEFAULT 'D'", b"x\tD\n", "22P04", []),
    ],
)
def test_on_error_skips_only_rows_with_invalid_values(db, options, data, outcome, notices):
    db.execute("CREATE TABLE t (a int NOT NULL CHECK (a < 100), b varchar(3))")

    assert load(db, f"(ON_ERROR ignore{options})", data) == (outcome, notices)
    assert rows(db) == [(1, "a")] * (outcome == 1)


@pytest.mark.parametrize(
    ("kind", "value", "sqlstate"),
    [
        ("numeric(5, 2)", "NaN", "0A000"),
        ("timestamptz", "-Infinity", "22008"),
        ("timestamptz", "0001-01-01 00:00+05", "22008"),
        ("date", "10000-01-01", "22008"),
        ("date[]", '{"0044-03-15 BC"}', "22008"),
        ("interval", "infinity", "22007"),
        ("integer", "1_000", "22P02"),
        ("numeric(78, 0)", str(2**200), "22003"),
        ("numeric(65, 30)", "250000000.50", "22003"),
        ("numeric", "1e1000", "22003"),
        ("float8", "0x1p3", "22P02"),
        ("timestamptz", "12/31/9999 23:59:59-05", "22008"),
        ("timestamptz", "2024-01-01 10:00 GMT+0100", "22007"),
        ("timestamptz", "2024-01-01 10:00 IRKT", "22007"),
        ("timestamp(0)", "9999-12-31 23:59:59.9", "22008"),
    ],
)
def test_on_error_does_not_skip_a_value_that_only_the_store_lacks(db, kind, value, sqlstate):
    db.execute(f"CREATE TABLE t (a {kind})")

    assert load(db, "(ON_ERROR ignore)", f"{value}\n") == (sqlstate, [])


@pytest.mark.parametrize(
    ("kind", "value"), [("date", "January 8, 10000"), ("int", "0x10"), ("real", "0x1p3")]
)
def test_pg_input_is_valid_does_not_deny_such_a_value(db, kind, value):
    with pytest.raises(psycopg.DataError):
        db.execute("SELECT pg_input_is_valid(%s, %s)", [value, kind])
    assert db.execute("SELECT pg_input_is_valid(%s, %s)", [f"{value}x", kind]).fetchone() == (False,)


@pytest.mark.parametrize(
    ("kind", "value"),
    [
        ("numeric(37, 0)", "1e37"),
        ("numeric(78, 0)", "Infinity"),
        ("integer", "1__0"),
        ("float8", "1e400"),
        ("date", "10000-13-01"),
        ("date", "9999-12-31 or so"),
        ("date", "to infinity"),
        ("timestamptz", "2024-02-30 10:00 IRKT"),
        ("timestamptz", "2024-01-01 10:00 Mars/Olympus"),
        ("time", "AB-12"),
        ("interval", "meet at noon"),
        ("inet", "::ffff:1.2.3.999"),
    ],
)
def test_on_error_skips_an_invalid_value_that_resembles_one(db, kind, value):
    db.execute(f"CREATE TABLE t (a {kind})")

    assert load(db, "(ON_ERROR ignore)", f"{value}\n") == (0, [f"1 row was {SKIPPED}"])


@pytest.mark.parametrize("n", [2, MANY])
@pytest.mark.parametrize("opening", ["", "BEGIN;"], ids=["alone", "in a transaction"])
@pytest.mark.parametrize("identity", ["serial", "int GENERATED ALWAYS AS IDENTITY"], ids=["serial", "always"])
def test_the_default_marker_evaluates_a_default_for_each_row(db, identity, opening, n):
    db.execute(f"""DROP SEQUENCE IF EXISTS q; {opening} CREATE SEQUENCE q;
        CREATE TABLE t (id {identity} PRIMARY KEY, ticket text NOT NULL DEFAULT 'T' || nextval('q'),
            token uuid DEFAULT gen_random_uuid(), at timestamptz DEFAULT now(), n int DEFAULT 7)""")
    data = "D,D,D,D,D\n" * n + 'D,D,D,D,x\nD,"D",,,1\n'

    assert load(db, "(FORMAT csv, DEFAULT 'D', ON_ERROR ignore)", data) == (n + 1, [f"1 row was {SKIPPED}"])

    distinct = ", ".join(f"count(DISTINCT {each})" for each in ("id", "ticket", "token", "at"))
    assert db.execute(f"SELECT {distinct}, sum(n) FROM t").fetchone() == (n + 1, n + 1, n, 1, 7 * n + 1)
    assert db.execute("SELECT ticket FROM t WHERE id IN (2, %s) ORDER BY id", [n + 1]).fetchall() == [
        ("T2",),
        ("D",),
    ]
    db.rollback()


def test_the_default_marker_gives_the_value_of_an_omitted_column(db):
    defaults = {
        "bool": "true",
        "float8": "0.1",
        "real": "1e-7",
        "numeric": "1.50",
        "numeric(5, 1)": "2.25",
        "char(3)": "'a'",
        "text": "E'\\t\\\\N'",
        "bytea": "'\\x00ff'",
        "date": "'2024-02-29'",
        "time": "'01:02:03.5'",
        "timestamp": "'2024-02-29 01:02'",
        "timestamptz": "'2024-02-29 01:02+03'",
        "interval": "'1 month 2 seconds'",
        "jsonb": """'{"b": 1, "a": [2]}'""",
        "json": """'{"b":  1}'""",
        "int[]": "'{1,NULL}'",
        "inet": "'10.0.0.1/8'",
        "mood": "'sad'",
    }
    columns = ", ".join(f"c{n} {kind} DEFAULT {value}" for n, (kind, value) in enumerate(defaults.items()))
    db.execute(
        f"SET TimeZone = 'Asia/Tokyo'; CREATE TYPE mood AS ENUM ('ok', 'sad'); CREATE TABLE t ({columns})"
    )

    assert load(db, "(DEFAULT '\\D')", "\t".join(["\\D"] * len(defaults))) == (1, [])

    db.execute("INSERT INTO t DEFAULT VALUES")
    copied, inserted = rows(db)
    assert repr(copied) == repr(inserted)


def test_the_default_marker_needs_the_privilege_for_a_sequence(db):
    db.execute("CREATE TABLE t (id serial); CREATE ROLE loader; GRANT INSERT ON t TO loader; SET ROLE loader")
    assert load(db, "(DEFAULT 'D')", "D\n") == ("42501", [])

    db.execute("RESET ROLE; GRANT USAGE ON SEQUENCE t_id_seq TO loader; SET ROLE loader")
    assert load(db, "(DEFAULT 'D')", "D\n") == (1, [])


INVALID_OPTIONS = [
    ("FROM STDIN (ON_ERROR)", "42601"),
    ("FROM STDIN (ON_ERROR skip)", "22023"),
    ("FROM STDIN (ON_ERROR ignore, FORMAT binary)", "42601"),
    ("FROM STDIN (REJECT_LIMIT 1)", "22023"),
    ("FROM STDIN (ON_ERROR ignore, REJECT_LIMIT 0)", "22023"),
    ("FROM STDIN (ON_ERROR ignore, REJECT_LIMIT -1)", "22023"),
    ("FROM STDIN (ON_ERROR ignore, REJECT_LIMIT 1.5)", "22P02"),
    ("FROM STDIN (ON_ERROR ignore, REJECT_LIMIT 99999999999999999999)", "22003"),
    ("FROM STDIN (LOG_VERBOSITY loud)", "22023"),
    ("FROM STDIN (DEFAULT 'x', FORMAT binary)", "42601"),
    ("FROM STDIN (DEFAULT '\\N')", "0A000"),
    ("FROM STDIN (DEFAULT E'\\n')", "22023"),
    ("FROM STDIN (DEFAULT E'\\t')", "0A000"),
    ("FROM STDIN (DEFAULT '\"', FORMAT csv)", "0A000"),
    ("TO STDOUT (ON_ERROR stop)", "22023"),
    ("TO STDOUT (DEFAULT 'x')", "0A000"),
]


@pytest.mark.parametrize(("rest", "sqlstate"), INVALID_OPTIONS)
def test_an_invalid_option_is_refused(rest, sqlstate):
    with pytest.raises(PgError) as raised:
        parse_command(f"COPY t {rest}")

    assert raised.value.sqlstate == sqlstate


def test_postgresql_refuses_the_same_options(newest):
    newest.execute("CREATE TABLE t (a int)")
    for rest, sqlstate in INVALID_OPTIONS:
        with pytest.raises(psycopg.errors.lookup(sqlstate)):
            newest.execute(f"COPY t {rest}")


COLUMNS = {
    "int NOT NULL DEFAULT 7": (["1", "-2", " 3"], ["x", "1.5", "99999999999", ""]),
    "int": (["4"], ["4x"]),
    "varchar(3) DEFAULT 'd'": (["a", "é", "\\\\D", '"D"'], ["long"]),
    "text NOT NULL DEFAULT upper('d')": (["a", "", "DD"], []),
    "numeric(4, 1) DEFAULT 1.25": (["1.26", "0"], ["1000", "1,"]),
    "date DEFAULT '2024-02-29'": (["2024-01-31"], ["2023-02-29", "soon"]),
    "bool DEFAULT false": (["t", "no"], ["maybe"]),
    "jsonb DEFAULT '[]'": (["[1]", "2"], ["{", "nul"]),
    "int[] DEFAULT '{}'": (["{1}"], ["{x}", "1"]),
}
"""Valid and invalid fields, by the definition of their column."""


def scenario(seed):
    """Return a table's definition, the options of a COPY and its data."""
    rng = random.Random(seed)
    columns, is_csv = rng.sample(list(COLUMNS), rng.randint(1, 3)), rng.random() < 0.5
    options = ["FORMAT csv, NULL 'N'"] if is_csv else ["FORMAT text"]
    null, marker = "N" if is_csv else "\\N", rng.choice(["D", "\\D", None])
    if marker:
        options.append(f"DEFAULT '{marker}'")
    if rng.random() < 0.8:
        options.append(f"ON_ERROR ignore, LOG_VERBOSITY {rng.choice(['default', 'verbose', 'silent'])}")
        options += rng.choice([[], [], [f"REJECT_LIMIT {rng.randint(1, 4)}"]])

    def field(column):
        valid, invalid = COLUMNS[column]
        return rng.choice(
            rng.choices([valid, invalid or valid, [marker or null], [null]], [12, 3, 3, 0.5])[0]
        )

    def line():
        fields = [field(each) for each in columns]
        # Without ON_ERROR, a short row is reported before an invalid value in it.
        is_odd = "ON_ERROR" in "".join(options) and rng.random() < 0.06
        return ("," if is_csv else "\t").join(
            rng.choice([fields[:-1], ["\\."] * is_csv]) if is_odd else fields
        )

    newline = rng.choice(["\n", "\r\n"])
    lines = [*(line() for _ in range(rng.randint(0, 8))), ("," if is_csv else "\t").join(map(field, columns))]
    definition = ", ".join(f"c{n} {each}" for n, each in enumerate(columns))
    return definition, f"({', '.join(options)})", newline.join(lines) + rng.choice([newline, "", newline])


def differences(ours, theirs, seeds):
    for seed in seeds:
        definition, options, data = scenario(seed)
        outcomes = []
        for connection in (ours, theirs):
            connection.execute(f"DROP TABLE IF EXISTS t; CREATE TABLE t ({definition})")
            outcomes.append((*load(connection, options, data, step=5), rows(connection)))
        if outcomes[0] != outcomes[1]:
            yield seed, definition, options, data, outcomes


@pytest.mark.parametrize("path", ["small", "arrow", "staged"])
def test_generated_options_and_data_agree_with_postgresql(db, newest, monkeypatch, path):
    if path == "arrow":
        monkeypatch.setattr(splitting, "ARROW_BYTES_MIN", 0)
    if path == "staged":
        monkeypatch.setattr(incoming, "BLOCK_BYTES", 10)
        monkeypatch.setattr(incoming, "INSERT_ROWS_MAX", 1)

    assert list(differences(db, newest, (f"{path} {n}" for n in range(scaled(30, 500))))) == []


def test_the_comparison_detects_a_planted_bug(db, newest, monkeypatch):
    monkeypatch.setattr(rejections.Failure, "is_invalid_value", True)

    assert any(differences(db, newest, range(100)))


def copied(connection, statement):
    try:
        with connection.cursor() as cursor:
            with cursor.copy(statement) as copy:
                lines = sorted(map(bytes, copy))
            return cursor.rowcount, lines
    except psycopg.Error as error:
        return error.sqlstate


WRITES = [
    "COPY (INSERT INTO t VALUES (3, 'c'), (4, NULL) RETURNING *) TO STDOUT",
    "COPY (UPDATE t SET s = s || ',' WHERE n < 3 RETURNING s, n + 1 AS next) TO STDOUT CSV HEADER",
    "COPY (WITH v AS (SELECT 1 AS n) DELETE FROM t USING v WHERE t.n = v.n RETURNING t.n) TO STDOUT BINARY",
    "COPY (DELETE FROM t WHERE n > 100 RETURNING n) TO STDOUT",
    "COPY (DELETE FROM t) TO STDOUT",
    "COPY (DELETE FROM t RETURNING 1 / (n - 3)) TO STDOUT",
    "COPY (INSERT INTO t VALUES (9, 'i'), (2, 'b') RETURNING n) TO STDOUT",
]
MERGE = """COPY (MERGE INTO t USING (VALUES (2), (7)) AS v (n) ON t.n = v.n WHEN MATCHED THEN DELETE
    WHEN NOT MATCHED THEN INSERT VALUES (v.n, 'g') RETURNING merge_action(), t.*) TO STDOUT"""


@pytest.mark.parametrize("opening", ["", "BEGIN", "BEGIN READ ONLY"])
def test_the_copy_of_a_write_agrees_with_postgresql(db, source, opening):
    def observed(connection, statements):
        connection.execute(
            "CREATE TABLE t (n int PRIMARY KEY, s text); INSERT INTO t VALUES (1, 'a'), (2, 'b')"
        )
        for statement in statements:
            connection.execute(opening)
            outcome = copied(connection, statement)
            connection.commit()
            yield statement, outcome, rows(connection)

    with source.connect() as theirs:
        statements = [*WRITES, MERGE] if theirs.info.server_version >= 170_000 else WRITES
        assert list(observed(db, statements)) == list(observed(theirs, statements))


def test_a_write_is_rolled_back_if_its_rows_cannot_be_sent(db, monkeypatch):
    db.execute("CREATE TABLE t (n int PRIMARY KEY, s text); INSERT INTO t VALUES (2, 'b')")

    def cancelled(*_):
        raise PgError("57014", "canceling statement due to user request")

    with monkeypatch.context() as patched:
        patched.setattr(outgoing.CopyOut, "_encode", cancelled)
        assert copied(db, MERGE) == "57014"

    assert rows(db) == [(2, "b")]
    assert copied(db, MERGE) == (2, [b"DELETE\t2\tb\n", b"INSERT\t7\tg\n"])
    assert rows(db) == [(7, "g")]
