"""COPY through the server, with real clients."""

import asyncio
import datetime as dt
import struct
import time
from decimal import Decimal

import asyncpg
import psycopg
import pytest
from crescando_postgres.copy import incoming, outgoing, splitting
from crescando_postgres.errors import PgError
from crescando_postgres.session.commands import parse_command
from postgres_socket import frame, logged_in, sqlstates

from tests.scale import full_only

MANY = incoming.INSERT_ROWS_MAX + 1


@pytest.fixture
def db(server):
    with psycopg.connect(server.conninfo, autocommit=True) as connection:
        connection.execute("DROP TABLE IF EXISTS items")
        connection.execute(
            "CREATE TABLE items (id integer GENERATED ALWAYS AS IDENTITY PRIMARY KEY,"
            " name varchar(5) NOT NULL, price numeric(5,2) DEFAULT 9.5 CHECK (price > 0),"
            " parent integer REFERENCES items)"
        )
        yield connection


def copy_in(db, statement, *parts):
    with db.cursor() as cursor:
        with cursor.copy(statement) as copy:
            for part in parts:
                copy.write(part)
        return cursor.rowcount


def copy_out(db, statement):
    with db.cursor().copy(statement) as copy:
        return b"".join(map(bytes, copy)).decode()


def items(n):
    return "".join(f"{i},a,1,{n}\n" for i in range(1, n + 1))


def count(db):
    return db.execute("SELECT count(*) FROM items").fetchone()[0]


@pytest.mark.parametrize("n", [3, MANY])
@pytest.mark.parametrize("is_autocommit", [True, False])
def test_copy_applies_defaults_identity_and_constraints(db, n, is_autocommit):
    db.autocommit = is_autocommit

    assert copy_in(db, "COPY items FROM STDIN CSV", items(n)) == n
    assert copy_in(db, "COPY items (name) FROM STDIN", "b\n" * n, "\\.\nignored") == n
    db.commit()

    found = db.execute("SELECT min(id), count(*), min(price) FROM items WHERE name = 'b'").fetchone()
    assert found[0] > n
    assert found[1:] == (n, Decimal("9.50"))


@pytest.mark.parametrize("n", [pytest.param(3, marks=full_only), MANY])
@pytest.mark.parametrize(
    ("line", "sqlstate", "context"),
    [
        ("x,a,1,", "22P02", ', line {}, column id: "x"'),
        ("0x1F,a,1,", "22P02", ', line {}, column id: "0x1F"'),
        ("0,toolong,1,", "22001", ', line {}, column name: "toolong"'),
        ("0,a\0,1,", "22021", ", line {}, column name"),
        ("0,,1,", "23502", ", line {}, column name"),
        ("0,a,1000,", "22003", ', line {}, column price: "1000"'),
        ("0,a,1", "22P04", ", line {}"),
        ('0,"a,1,', "22P04", ", line {}"),
        ("0,a,1,\r", "22P04", ", line {}"),
        ("1,a,1,", "23505", ""),
        ("0,a,-1,", "23514", ""),
        ("0,a,1,-1", "23503", ""),
    ],
)
def test_an_error_names_its_place_and_writes_nothing(db, monkeypatch, n, line, sqlstate, context):
    monkeypatch.setattr(incoming, "BLOCK_BYTES", 10_000)
    data = f"id,name,price,parent\n{items(n)}{line}\n"

    with pytest.raises(psycopg.Error) as raised:
        copy_in(db, "COPY items FROM STDIN (FORMAT csv, HEADER match)", data[:15_000], data[15_000:])

    assert raised.value.sqlstate == sqlstate
    assert raised.value.diag.context.startswith("COPY items" + context.format(n + 2))
    assert count(db) == 0


@pytest.mark.parametrize("n", [3, MANY])
def test_a_duplicate_key_in_a_plain_table_writes_nothing(db, n):
    db.execute(f"CREATE TABLE plain{n} (id integer PRIMARY KEY)")
    db.execute(f"INSERT INTO plain{n} VALUES (2)")

    with pytest.raises(psycopg.errors.UniqueViolation) as raised:
        copy_in(db, f"COPY plain{n} FROM STDIN", "".join(f"{i}\n" for i in range(n)))

    assert raised.value.diag.message_detail == "Key (id)=(2) already exists."
    assert copy_out(db, f"COPY plain{n} TO STDOUT") == "2\n"


def test_copy_belongs_to_its_transaction(db):
    with db.transaction(force_rollback=True):
        copy_in(db, "COPY items FROM STDIN (FORMAT csv, FREEZE)", items(1))
        assert copy_out(db, "COPY items TO STDOUT") == "1\ta\t1.00\t1\n"

    assert count(db) == 0


def test_a_row_has_a_limit_but_a_transaction_has_none(db, monkeypatch):
    monkeypatch.setattr(incoming, "BLOCK_BYTES", 1_000)
    monkeypatch.setattr(incoming, "TRANSACTION_BYTES_MAX", 10_000)
    monkeypatch.setattr(splitting, "ROW_BYTES_MAX", 10_000)

    with pytest.raises(psycopg.errors.ProgramLimitExceeded, match="a row of COPY data"):
        copy_in(db, "COPY items FROM STDIN CSV", '1,"', items(MANY))
    with pytest.raises(psycopg.errors.UniqueViolation), db.transaction():
        copy_in(db, "COPY items FROM STDIN CSV", items(MANY), items(1))
    with db.transaction():
        copy_in(db, "COPY items FROM STDIN CSV", items(MANY))
    assert db.execute("SELECT count(*) FROM items").fetchall() == [(MANY,)]


def wait_until(condition):
    end = time.monotonic() + 20
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.01)


def next_result(raw):
    wait_until(lambda: not (raw.flush() or raw.consume_input() or raw.is_busy()))
    return raw.get_result()


@pytest.mark.parametrize("ending", ["fail", "disconnect"])
def test_an_abandoned_copy_aborts_its_load_at_once(server, db, monkeypatch, ending):
    loads, begin_load = [], type(server.store).begin_load
    monkeypatch.setattr(incoming, "BLOCK_BYTES", 1_000)
    monkeypatch.setattr(
        incoming.Session,
        "begin_load",
        lambda *args, **options: loads.append(begin_load(*args, **options)) or loads[0],
    )
    # libpq's blocking calls may keep the GIL, which the server in this process needs.
    client = psycopg.connect(server.conninfo, autocommit=True)
    raw = client.pgconn
    raw.send_query(b"COPY items FROM STDIN CSV")
    assert next_result(raw).status == psycopg.pq.ExecStatus.COPY_IN
    raw.put_copy_data(items(MANY).encode())
    wait_until(lambda: not raw.flush())
    wait_until(lambda: loads)

    if ending == "fail":
        raw.put_copy_end(b"changed my mind")
        assert b"changed my mind" in next_result(raw).error_message
    client.close()

    wait_until(lambda: repr(loads[0]).endswith("over>"))
    assert count(db) == 0


def test_copy_out_reads_one_state_while_the_table_changes(server, db, monkeypatch):
    copy_in(db, "COPY items FROM STDIN CSV", items(MANY))
    encode = outgoing.CopyOut._encode

    def delete_and_encode(*args):
        server.store.sql("DELETE FROM items")
        return encode(*args)

    monkeypatch.setattr(outgoing.CopyOut, "_encode", delete_and_encode)
    monkeypatch.setattr(outgoing, "VALUES_PER_STEP", 1_000)

    assert sorted(map(int, copy_out(db, "COPY public.items (id) TO STDOUT").split())) == list(
        range(1, MANY + 1)
    )
    assert count(db) == 0


def test_copy_out_of_a_query(db):
    copy_in(db, "COPY items (id, name, price) FROM STDIN", '1\ta,"\t\\N\n2\t\t2\n')
    query = "SELECT name, price AS \"p,\" FROM items WHERE name <> ')' ORDER BY id"
    tables = "SELECT relname FROM pg_class WHERE relname = 'items'"

    assert copy_out(db, f"COPY ({query}) TO STDOUT CSV HEADER") == 'name,"p,"\n"a,""",\n"",2.00\n'
    assert copy_out(db, f"COPY ({tables}) TO STDOUT") == "items\n"


def test_binary_copy_with_asyncpg_and_psycopg(server, db):
    records = [
        (1, dt.datetime(2024, 2, 29, 1, 2, 3, 4, dt.UTC), Decimal("-0.05"), b"\0"),
        (2, None, None, None),
    ]
    db.execute("CREATE TABLE events (id bigint, at timestamptz, amount numeric(9,2), data bytea)")

    async def load():
        connection = await asyncpg.connect(server.url)
        try:
            return await connection.copy_records_to_table("events", records=records)
        finally:
            await connection.close()

    assert asyncio.run(load()) == "COPY 2"
    with db.cursor().copy("COPY events TO STDOUT (FORMAT binary)") as copy:
        copy.set_types(["int8", "timestamptz", "numeric", "bytea"])
        assert sorted(copy.rows()) == records


@pytest.mark.parametrize(
    ("data", "sqlstate"),
    [
        (struct.pack(">hi", 2, 0), "22P04"),
        (struct.pack(">hi", 1, -2), "22P04"),
        (struct.pack(">hi", 1, 3) + b"a", "22P04"),
        (struct.pack(">hi", 1, 2**31 - 1), "54000"),
        (b"\xff\xffmore", "22P04"),
        (struct.pack(">hih", 1, 2, 7), "22P03"),
    ],
)
def test_malformed_binary_data_is_refused(db, data, sqlstate):
    db.execute("CREATE TABLE IF NOT EXISTS numbers (n integer)")

    with pytest.raises(psycopg.Error) as raised:
        copy_in(db, "COPY numbers FROM STDIN BINARY", b"PGCOPY\n\xff\r\n" + bytes(9) + data)

    assert raised.value.sqlstate == sqlstate


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("COPY t FROM 'items.csv'", "42501"),
        ("COPY t TO PROGRAM 'true'", "42501"),
        ("COPY (SELECT 1) FROM STDIN", "42601"),
        ("COPY (SELECT 1; SELECT 2) TO STDOUT", "42601"),
        ("COPY t (a, a) FROM STDIN", "42701"),
        ("COPY t FROM STDIN (FORMAT csv, FORMAT csv)", "42601"),
        ("COPY t FROM STDIN (FORMAT xml)", "22023"),
        ("COPY t FROM STDIN (DELIMITER '||')", "0A000"),
        ("COPY t FROM STDIN QUOTE '\"'", "0A000"),
        ("COPY t FROM STDIN (ENCODING 'latin1')", "0A000"),
        ("COPY t FROM STDIN WHERE a > 1", "0A000"),
        ("COPY t TO STDOUT CSV FORCE NOT NULL a", "0A000"),
    ],
)
def test_an_invalid_statement_is_refused(statement, sqlstate):
    with pytest.raises(PgError) as raised:
        parse_command(statement)

    assert raised.value.sqlstate == sqlstate


def test_both_option_syntaxes_mean_the_same():
    old = "copy T from stdin delimiter as ';' null 'NA' csv header force not null a, \"B\" encoding 'UTF8'"
    new = "COPY t FROM STDIN (FORMAT 'csv', DELIMITER ';', NULL 'NA', HEADER on, FORCE_NOT_NULL (a, \"B\"));"

    assert parse_command(old) == parse_command(new)
    assert parse_command(new).force_not_null == ("a", "B")


@pytest.mark.parametrize(("bytes_max", "n_kept"), [(incoming.TRANSACTION_BYTES_MAX, 0), (1000, MANY)])
def test_an_error_before_sync_rolls_back_a_large_copy_or_warns(db, server, monkeypatch, bytes_max, n_kept):
    monkeypatch.setattr(incoming, "TRANSACTION_BYTES_MAX", bytes_max)

    def extended(text):
        return frame(b"P", b"\0" + text + bytes(3)) + frame(b"B", bytes(8)) + frame(b"E", bytes(5))

    with logged_in(server) as client:
        client.send(extended(b"COPY items FROM STDIN CSV"), frame(b"d", items(MANY).encode()), frame(b"c"))
        client.send(extended(b"TABLE missing"), frame(b"S"))
        received = client.receive(b"Z")

    assert sqlstates(received) == ["42P01"]
    assert (b"N" in dict(received)) == bool(n_kept)
    assert count(db) == n_kept


@pytest.mark.parametrize(("data", "context"), [("x\n", "COPY ar, line 1,"), ("1\n1\n", "COPY ar")])
def test_the_context_of_an_error_omits_the_schema(db, data, context):
    db.execute("CREATE SCHEMA archive; CREATE TABLE archive.ar (id int PRIMARY KEY)")
    with pytest.raises(psycopg.Error) as raised:
        copy_in(db, "COPY archive.ar FROM STDIN", data)
    db.execute("DROP SCHEMA archive CASCADE")
    assert raised.value.diag.context.startswith(context)
