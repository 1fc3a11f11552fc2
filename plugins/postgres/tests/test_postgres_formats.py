"""Values and COPY data agree byte for byte with PostgreSQL's, on seeded random input."""

import asyncio
import datetime as dt
import random
import struct

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.copy import CopyIn, incoming, splitting
from crescando_postgres.errors import PgError
from crescando_postgres.session.commands import parse_command
from crescando_postgres.types import decode_parameter, oids
from crescando_postgres.types.encoding import encoder
from psycopg import pq

import crescando
from tests.scale import full_only
from tests.sql import differential
from tests.system import require

pytestmark = full_only


@pytest.fixture(scope="module")
def referee():
    require("postgres")
    with differential.postgres() as target:
        target._connection.execute("SET TimeZone = 'UTC'; SET DateStyle = 'ISO, MDY'")
        yield target._connection


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        yield opened


def theirs(connection, oid, data, is_binary):
    forms = []
    for form in (0, 1):
        result = connection.pgconn.exec_params(b"SELECT $1", [data], [oid], [int(is_binary)], form)
        if result.status != pq.ExecStatus.TUPLES_OK:
            return result.error_field(pq.DiagnosticField.SQLSTATE).decode()
        forms.append(result.get_value(0, 0))
    return forms


def ours(oid, data, is_binary):
    try:
        value = decode_parameter(data, oid, is_binary)
    except PgError as error:
        return error.sqlstate
    return [encoder(oid, -1, form)(value) for form in (False, True)]


def soup(rng, *fragments, most=6):
    return "".join(rng.choices(fragments, k=rng.randint(0, most)))


def digits(rng, most):
    return soup(rng, *"00123456789", most=most)


def number(rng, exponent):
    sign, whole, fraction = rng.choice(["", "", "-", "+", " "]), digits(rng, 12), digits(rng, 12)
    return (
        sign
        + whole
        + rng.choice(["", "." + fraction])
        + rng.choice(["", f"e{rng.randint(-exponent, exponent)}"])
    )


def moment(rng):
    year, month, day = rng.choice([rng.randint(1000, 9998), 2024]), rng.randint(1, 12), rng.randint(1, 31)
    name = dt.date(2000, month, 1).strftime(rng.choice(["%b", "%B"]))
    dates = [f"{year}-{month:02}-{day:02}", f"{year}/{month}/{day}", f"{month}/{day}/{year}"]
    dates += [f"{year}{month:02}{day:02}", f"{name} {day}, {year}", f"{day}-{name}-{year}"]
    hour, minute, second = rng.randint(0, 24), rng.choice([0, 7, 59, 60]), rng.choice([0, 0, 31, 59])
    time = rng.choice(["", f" {hour}:{minute}", f" {hour:02}:{minute:02}:{second:02}.{digits(rng, 8)}0"])
    zones = ["", "", "Z", "+00", "-08", "+05:30", " +0200", " UTC", " PST", " Europe/Zurich", " pm", "+16"]
    return rng.choice(dates) + time + (rng.choice(zones) if time else "")


def document(rng):
    fragments = (
        '{"b":',
        '{"aa": 1, "é":',
        "[",
        "1.50",
        "1e3",
        "-0",
        '"\\u00e9\\n"',
        "null",
        "true",
        ",",
        "]",
        "}",
    )
    return soup(rng, *fragments, " ", most=4)


SPECIAL = [
    "NaN",
    "nan",
    "Infinity",
    "-inf",
    "+Inf",
    "",
    " ",
    "1_0",
    "١",
    "1e",
    "--1",
    "1 2",
    ".",
    "-0",
    "-0.00",
]
FLOATS = [
    *SPECIAL,
    "1e23",
    "7.038531e-26",
    "1e15",
    "1e14",
    "1e6",
    "0.0001",
    "1e-5",
    "1e400",
    "1e-400",
    "5e-324",
]
INTEGERS = [
    *SPECIAL,
    " 7 ",
    "+7",
    "0" * 50 + "1",
    "9" * 5000,
    "-32768",
    "32768",
    "-2147483648",
    str(-(2**63)),
]
MOMENTS = [
    "epoch",
    "",
    "x",
    "2024-02-30",
    "2024-01-01 24:00:00",
    "2024-01-01T23:59:60",
    "0001-01-01",
    "1/2/03",
]
MOMENTS += [
    "2024-03-31 02:30 Europe/Zurich",
    "2024-10-27 02:30 Europe/Zurich",
    "2020-01-01 +00",
    "0000-01-01",
]
TEXT_CASES = {
    oids.BOOL: (["TRUE", " on ", "of", "o", "ye", "2"], lambda rng: soup(rng, *"tfnoy1 ", most=2)),
    **dict.fromkeys(
        (oids.INT2, oids.INT4, oids.INT8),
        (INTEGERS, lambda rng: rng.choice("-+ ") + digits(rng, 20)),
    ),
    oids.OID: (["-1", "4294967295", "4294967296"], lambda rng: digits(rng, 11)),
    oids.FLOAT4: (FLOATS, lambda rng: number(rng, 45)),
    oids.FLOAT8: (FLOATS, lambda rng: number(rng, rng.choice([25, 320]))),
    oids.NUMERIC: (
        [*SPECIAL, "1e131071", "1e131072", "1e-16384", "1e99999999999"],
        lambda rng: number(rng, 30),
    ),
    oids.BYTEA: ([], lambda rng: soup(rng, "\\x", "\\", "\\\\", "0a", "7", " ", "\\001", "é", most=4)),
    **dict.fromkeys((oids.DATE, oids.TIMESTAMP, oids.TIMESTAMPTZ), (MOMENTS, moment)),
    oids.UUID: (["{" + "aB" * 16 + "}"], lambda rng: rng.choice(["", "-", "-0"]).join(["12aF"] * 8)),
    oids.JSON: (["NaN"], document),
    oids.JSONB: (['{"b": 1, "aa": 2, "a": 3, "b": [4e-2]}', '"\\u0000"', '"\\ud800"'], document),
    1007: (["[1:2]={1,2}", "{1,2", "1"], lambda rng: "{" + soup(rng, "1", "23", ",", " ", "NULL") + "}"),
    1009: ([], lambda rng: "{" + soup(rng, "a", ",", " ", "null", '"b, c"', '""', "\\,", most=3) + "}"),
    oids.INT2VECTOR: ([], lambda rng: soup(rng, "1 ", "-2 ")),
    oids.CHAR: (["", "a", "ab"], lambda rng: soup(rng, *"rv")),
}


@pytest.mark.parametrize("oid", TEXT_CASES, ids=oids.type_name)
def test_values_have_postgresqls_forms_and_errors(referee, oid):
    rng, (fixed, generate) = random.Random(oid), TEXT_CASES[oid]
    differences, n_valid = [], 0

    for data in {each.encode() for each in [*fixed, *(generate(rng) for _ in range(600))]}:
        expected = theirs(referee, oid, data, False)
        n_valid += isinstance(expected, list)
        found = ours(oid, data, False)
        if found != expected or (isinstance(expected, list) and ours(oid, expected[1], True) != expected):
            differences.append(f"{data[:60]}: {found!s:.90} instead of {expected!s:.90}")

    assert n_valid
    assert not differences, "\n".join([str(len(differences)), *sorted(differences)[:8]])


@pytest.mark.parametrize(("oid", "code"), [(oids.FLOAT4, ">f"), (oids.FLOAT8, ">d")])
def test_every_magnitude_of_float_prints_as_in_postgresql(referee, oid, code):
    rng, size = random.Random(1), struct.calcsize(code)
    values = [struct.unpack(code, rng.randbytes(size))[0] for _ in range(3000)]
    values += [rng.randint(1, 9999) * 10.0 ** rng.randint(-8, 30) for _ in range(3000)]
    values += [2.0**n for n in (range(-149, 128) if size == 4 else range(-1074, 1024))]
    packed = [struct.pack(code, each) for each in values if each == each]

    assert [ours(oid, x, True) for x in packed] == [theirs(referee, oid, x, True) for x in packed]


def copy_in(store, statement, data, rng):
    async def run():
        copy = CopyIn(store, parse_command(statement))
        try:
            await copy.start()
            at = 0
            while at < len(data):
                await copy.feed(data[at : (at := at + rng.choice([1, 2, 7, len(data) // 3 + 1]))])
            return await copy.finish()
        except PgError as error:
            return error.sqlstate
        finally:
            await copy.abort()

    return asyncio.run(run())


def copy_out(store, statement):
    with ServerThread(store) as server, psycopg.connect(server.conninfo, autocommit=True) as connection:
        return their_copy_out(connection, statement)


def their_copy_in(connection, statement, data):
    try:
        with connection.cursor() as cursor:
            with cursor.copy(statement) as copy:
                copy.write(data)
            return cursor.rowcount
    except psycopg.Error as error:
        return error.sqlstate


def their_copy_out(connection, statement):
    with connection.cursor().copy(statement) as copy:
        return list(map(bytes, copy))


def unordered(bodies):
    return sorted(each.removeprefix(b"PGCOPY\n\xff\r\n" + bytes(9)) for each in bodies)


OPTIONS = [
    "",
    "(DELIMITER ',', NULL '', HEADER)",
    "CSV",
    "(FORMAT csv, NULL 'a', HEADER)",
    "CSV ESCAPE '\\'",
    "CSV QUOTE '''' DELIMITER E'\\t' NULL 'N'",
]


@pytest.mark.parametrize("options", [*OPTIONS, "(FORMAT csv, FORCE_NULL (a), FORCE_NOT_NULL (a, b))"])
@pytest.mark.parametrize("arrow_bytes_min", [0, 1 << 30], ids=["arrow", "python"])
def test_copy_splits_arbitrary_input_as_postgresql_does(
    referee, store, monkeypatch, options, arrow_bytes_min
):
    monkeypatch.setattr(splitting, "ARROW_BYTES_MIN", arrow_bytes_min)
    rng, statement, n_valid = random.Random(options), f"COPY pairs FROM STDIN {options}", 0
    delimiter = parse_command(statement).delimiter.decode()
    fragments = [
        "a",
        "a",
        "N",
        " ",
        "é",
        '"a"',
        '""',
        "'a'",
        "\\N",
        "\\\\",
        "\\n",
        "\\101",
        "\\x4",
        '"a\nb"',
        '"a,"',
    ]
    fragments = 4 * fragments + ['"', "'", "\\", ",", "\t", "\r", "\n", "\ufeff", '\\"']
    for system in (referee.execute, store.sql):
        system("DROP TABLE IF EXISTS pairs")
        system("CREATE TABLE pairs (a text, b text)")

    # In CSV, a marker on the last line is treated as in PostgreSQL 15, and any other as in version 18.
    after_marker = "" if "CSV" in options.upper() and referee.info.server_version < 180_000 else "x"

    for _ in range(150):
        monkeypatch.setattr(incoming, "BLOCK_BYTES", rng.choice([1, 1000]))
        monkeypatch.setattr(incoming, "INSERT_BYTES_MAX", 1000)
        newline = rng.choice(["\n", "\n", "\r\n", "\r"])
        lines = [
            delimiter.join(soup(rng, *fragments, most=2) for _ in "ab") for _ in range(rng.randint(1, 3))
        ]
        data = (
            newline.join(lines) + rng.choice(["a", newline, f"{newline}\\.{newline}{after_marker}"])
        ).encode()
        if "CSV" not in options.upper() and b"\\" + newline.encode()[:1] + b"\\." in data:
            continue  # PostgreSQL 15 still accepts an end marker after other data.
        expected = their_copy_in(referee, statement, data)
        n_valid += isinstance(expected, int)
        # PostgreSQL copies nothing after a header with an unclosed quote, and reports no error.
        assert copy_in(store, statement, data, rng) in (expected, expected or "22P04"), data

    assert n_valid > 30
    for output in [*OPTIONS, "CSV FORCE QUOTE b", "BINARY"]:
        for target in ("pairs", "pairs (b)"):
            out = f"COPY {target} TO STDOUT {output}"
            assert unordered(copy_out(store, out)) == unordered(their_copy_out(referee, out)), out


def clock(rng):
    micros = rng.randrange(10**17) // rng.choice([1, 10**3, 10**6]) * rng.choice([1, 10**3]) % 10**17
    return str(dt.datetime(1000, 1, 1) + dt.timedelta(microseconds=micros))


COLUMNS = {
    "boolean": lambda rng: rng.choice(["t", "f", "TRUE", "0"]),
    "smallint": lambda rng: str(rng.randint(-32768, 32767)),
    "integer": lambda rng: str(rng.randint(-(2**31), 2**31 - 1)),
    "bigint": lambda rng: str(rng.randint(-(2**63), 2**63 - 1)),
    "real": lambda rng: f"{rng.uniform(-9, 9):.{rng.randint(0, 9)}f}e{rng.randint(-8, 12)}",
    "double precision": lambda rng: f"{rng.uniform(-9, 9):.{rng.randint(0, 18)}f}e{rng.randint(-8, 25)}",
    "numeric(9,2)": lambda rng: f"{rng.uniform(-1, 1) * 10 ** rng.randint(-2, 6):.2f}",
    "numeric(18,12)": lambda rng: f"{rng.uniform(-1, 1) * 10 ** rng.randint(-12, 5):.14f}",
    "varchar(3)": lambda rng: soup(rng, *"aé ", most=3),
    "char(3)": lambda rng: soup(rng, *"aé ", most=3) + "  ",
    "bytea": lambda rng: "\\\\x" + rng.randbytes(rng.randint(0, 4)).hex(),
    "date": lambda rng: clock(rng)[:10],
    "timestamp without time zone": lambda rng: clock(rng) + rng.choice(["Z", "+02"]),
    "timestamptz": lambda rng: clock(rng) + rng.choice(["Z", "+02", "-03:30"]),
    "uuid": lambda rng: rng.randbytes(16).hex(),
    "jsonb": lambda rng: f'{{"b":{rng.random()},"a":[]}}',
}


@pytest.mark.parametrize("output", ["", "CSV", "BINARY"])
def test_copy_of_every_type_agrees_with_postgresql(referee, store, output):
    rng = random.Random(output)
    for system in (referee.execute, store.sql):
        system("DROP TABLE IF EXISTS typed")
        system(f"CREATE TABLE typed ({', '.join(f'c{n} {kind}' for n, kind in enumerate(COLUMNS))})")
    rows = [["\\N" if rng.random() < 0.1 else make(rng) for make in COLUMNS.values()] for _ in range(3000)]
    data = "".join("\t".join(row) + "\n" for row in rows).encode()
    assert their_copy_in(referee, "COPY typed FROM STDIN", data) == 3000
    expected = their_copy_out(referee, f"COPY typed TO STDOUT {output}")

    assert copy_in(store, "COPY typed FROM STDIN", data, rng) == 3000
    assert unordered(copy_out(store, f"COPY typed TO STDOUT {output}")) == unordered(expected)

    store.sql("DELETE FROM typed")
    assert copy_in(store, f"COPY typed FROM STDIN {output}", b"".join(expected), rng) == 3000
    assert unordered(copy_out(store, f"COPY typed TO STDOUT {output}")) == unordered(expected)
