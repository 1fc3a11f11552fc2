"""Columns of every type have PostgreSQL's bytes as parameters, as results and in COPY, in a named zone."""

import asyncio
import datetime as dt
import ipaddress
from decimal import Decimal

import psycopg
import pytest
from crescando_postgres.types import rows
from test_postgres_dialect import ours, referee  # noqa: F401

SETUP = """SET TimeZone = 'America/New_York'; CREATE TYPE mood AS ENUM ('sad', 'so so');
    CREATE DOMAIN amount AS numeric(20,1) CHECK (VALUE > 0)"""

COLUMNS = [
    ("numeric", ["1.0", "1.00", "-1e-30", "1e60", "NaN"]),
    ("numeric", ["-0.0", "007.50"]),
    ("numeric(38,10)", ["9" * 28, "-0.00000000005", "0"]),
    ("numeric(19,4)", ["123456789012345.6", "-1"]),
    ("time", ["24:00", "1:02 pm", "00:00:00.000001"]),
    ("time", ["01:02:03.450", "00:00:00"]),
    ("time(0)", ["23:59:59.5", "01:02:03"]),
    ("interval", ["1 mon", "30 days", "-1 day 25:00:00.5", "178000000 years"]),
    ("interval(1)", ["-1.25 s"]),
    ("timestamp(2)", ["1999-12-31 23:59:59.995", "2024-01-01 00:00:00.125"]),
    ("timestamptz", ["2024-03-10 02:30:00", "2024-11-03 01:30:00.5", "1800-01-01 00:00:00"]),
    ("timestamptz(0)", ["2024-07-01 00:00:00.5+05:30"]),
    ("inet", ["10.1.2.3", "10.1.2.3/8", "::ffff:1.2.3.4", "2001:DB8::1/64"]),
    ("cidr", ["10.1", "::/0"]),
    ("mood", ["sad", "so so"]),
    ("amount", ["1.25"]),
    ("mood[]", ['{sad,NULL,"so so"}', "{}"]),
    ("int2[]", ["{}", "{1,NULL,-3}", "[0:1]={1,2}"]),
    ("bool[]", ["{yes,f}"]),
    ("float4[]", ["{0.1,NaN,-0,1e30}"]),
    ("numeric[]", ["{1.0,1.00,NaN}"]),
    ("numeric(5,1)[]", ["{1,1.25}"]),
    ("text[]", ['{"",NULL,"null","a,\\"\\\\\té\n"}']),
    ("varchar(2)[]", ['{"ab  "}']),
    ("char(2)[]", ["{a}"]),
    ("bytea[]", ['{"\\\\x0001",""}']),
    ("date[]", ['{"Jan 8 1999"}']),
    ("time[]", ["{24:00}"]),
    ("interval[]", ['{"1 mon","24 hours"}']),
    ("timestamptz[]", ["{2024-01-01,2024-07-01}"]),
    ("inet[]", ["{::1,1.2.3.4/8}"]),
    ("uuid[]", ["{A0EEBC999C0B4EF8BB6D6BB9BD380A11}"]),
    ("jsonb[]", ['{"[1,2e1]"}']),
]


@pytest.fixture(scope="module")
def servers(ours, referee):  # noqa: F811
    for each in (ours, referee):
        for statement in SETUP.split(";"):
            each.execute(statement)
    return ours, referee


def _create(connection, kind):
    connection.execute("DROP TABLE IF EXISTS wire")
    connection.execute(f"CREATE TABLE wire (id integer PRIMARY KEY, x {kind})")


def _values(connection, statement, parameters=(), form=0):
    result = connection.pgconn.exec_params(
        statement.encode(), parameters, None, [form] * len(parameters), form
    )
    assert not result.error_message
    return [result.get_value(n, 0) for n in range(result.ntuples)]


def _transcript(connection, kind, samples, monkeypatch):
    """Write the samples in every way, and return all that is read back."""
    _create(connection, kind)
    cursor, query, seen = connection.cursor(), "SELECT x FROM wire ORDER BY id", []
    with cursor.copy("COPY wire FROM STDIN") as copy:
        for row in enumerate([*samples, None]):
            copy.write_row(row)
    for form in ("text", "csv", "binary"):
        with cursor.copy(f"COPY (SELECT * FROM wire ORDER BY id) TO STDOUT (FORMAT {form})") as copy:
            seen.append(b"".join(copy))
        cursor.execute("DELETE FROM wire")
        with cursor.copy(f"COPY wire FROM STDIN (FORMAT {form})") as copy:
            copy.write(seen[-1])
    inputs = [each.encode() for each in samples], _values(connection, query, form=1)
    for form in (0, 1):
        for n, value in enumerate(inputs[form], 10 + 10 * form):
            seen += _values(connection, f"INSERT INTO wire VALUES ({n}, $1) RETURNING x", [value], form)
        for limit in (1, 256):
            monkeypatch.setattr(rows, "VECTOR_ROWS_MIN", limit)
            seen += _values(connection, query, form=form)
            seen += _values(connection, f"SELECT x FROM wire WHERE id = {len(samples)}", form=form)
    with cursor.copy("COPY wire TO STDOUT") as copy:
        seen += sorted(map(bytes, copy))
    # Each server numbers an enum in its own way.
    (oid,) = _values(connection, "SELECT 'mood'::regtype::oid", form=1)
    return [each and each.replace(oid, b"mood") for each in seen] if kind == "mood[]" else seen


@pytest.mark.parametrize(("kind", "samples"), COLUMNS, ids=[kind for kind, _ in COLUMNS])
def test_a_column_has_postgresqls_bytes(servers, monkeypatch, kind, samples):
    found, expected = (_transcript(each, kind, samples, monkeypatch) for each in servers)
    assert found == expected


@pytest.mark.parametrize(
    ("kind", "field"),
    [
        ("numeric", "1x"),
        ("numeric(20,1)", "1e19"),
        ("time", "25:00:00"),
        ("interval", "soon"),
        ("cidr", "1.2.3.4/8"),
        ("mood", "glad"),
        ("mood[]", "{glad}"),
        ("int2[]", "{40000}"),
        ("varchar(2)[]", "{abc}"),
    ],
)
def test_copy_locates_an_invalid_field(servers, kind, field):
    found = []
    for each in servers:
        _create(each, kind)
        with pytest.raises(psycopg.Error) as raised, each.cursor().copy("COPY wire FROM STDIN") as copy:
            copy.write(f"1\t\\N\n2\t{field}\n")
        found.append((raised.value.sqlstate, raised.value.diag.context))
    assert found[0] == found[1]


def test_a_bulk_load_keeps_every_value(servers):
    found, columns = [], ", ".join(f"c{n} {kind}" for n, (kind, _) in enumerate(COLUMNS))
    for each in servers:
        each.execute(f"CREATE TABLE bulk (id integer PRIMARY KEY, {columns})")
        with each.cursor().copy("COPY bulk FROM STDIN") as copy:
            for n in range(2_100):
                copy.write_row([n, *(samples[n % len(samples)] for _, samples in COLUMNS)])
        with each.cursor().copy("COPY bulk TO STDOUT") as copy:
            found.append(set(map(bytes, copy)))
    assert not sorted(found[0] ^ found[1])[:2]


def test_drivers_exchange_python_values(fresh_server):
    asyncpg = pytest.importorskip("asyncpg")
    values = {
        "numeric": Decimal("12345678901234567890123.4560"),
        "time": dt.time(1, 2, 3, 4),
        "interval": dt.timedelta(days=-1, seconds=5),
        "timestamptz(3)": dt.datetime(2024, 7, 1, tzinfo=dt.UTC),
        "inet": ipaddress.ip_interface("10.1.2.3/8"),
        "bigint[]": [1, None],
        "interval[]": [dt.timedelta(hours=1)],
        "amount": Decimal("2.5"),
    }
    row = tuple(values.values())

    async def application():
        connection = await asyncpg.connect(fresh_server.url)
        try:
            await connection.execute("INSERT INTO driven VALUES ($1, $2, $3, $4, $5, $6, $7, $8)", *row)
            await connection.copy_records_to_table("driven", records=[row])
            labels = await connection.fetchrow("SELECT $1::mood, $2::mood[]", "sad", ["so so"])
            return list(map(tuple, [labels, *await connection.fetch("SELECT * FROM driven")]))
        finally:
            await connection.close()

    with psycopg.connect(fresh_server.conninfo, autocommit=True) as connection:
        for statement in SETUP.split(";"):
            connection.execute(statement)
        connection.execute(f"CREATE TABLE driven ({', '.join(f'c{n} {x}' for n, x in enumerate(values))})")
        for mark in ("%t", "%b"):
            insert = f"INSERT INTO driven VALUES ({', '.join([mark] * len(row))}) RETURNING *"
            assert connection.execute(insert, row, binary=mark == "%b").fetchall() == [row]
    assert asyncio.run(asyncio.wait_for(application(), 300)) == [("sad", ["so so"]), *[row] * 4]
