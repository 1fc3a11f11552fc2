"""Parameters and result rows: known forms, invalid input, and the equality of the two encoders."""

import datetime as dt
import random
import struct
from decimal import Decimal

import pytest
from crescando_postgres.errors import PgError
from crescando_postgres.types import (
    ResultField,
    data_rows,
    data_rows_of,
    decode_parameter,
    field_of,
    oids,
    rows,
)
from crescando_postgres.types.encoding import encoder

import crescando
from tests.scale import scaled


@pytest.mark.parametrize(
    ("oid", "typmod", "value", "text", "binary"),
    [
        (oids.BOOL, -1, True, "t", "01"),
        (oids.INT2, -1, Decimal("-2.5"), "-3", "fffd"),
        (oids.FLOAT4, -1, 1e6, "1e+06", "49742400"),
        (oids.FLOAT8, -1, 1e15, "1e+15", "430c6bf526340000"),
        (oids.FLOAT8, -1, 1e23, "9.999999999999999e+22", "44b52d02c7e14af6"),
        (oids.FLOAT8, -1, float("-inf"), "-Infinity", "fff0000000000000"),
        (oids.NUMERIC, oids.numeric_typmod(9, 2), -12345.5, "-12345.50", "0003000140000002000109291388"),
        (oids.NUMERIC, -1, 10000, "10000", "00010001000000000001"),
        (oids.BPCHAR, 7, "é", "é  ", "c3a92020"),
        (oids.BYTEA, -1, b"\0\xff", "\\x00ff", "00ff"),
        (oids.DATE, -1, dt.date(1999, 12, 31), "1999-12-31", "ffffffff"),
        (
            oids.TIMESTAMPTZ,
            -1,
            dt.datetime(2000, 1, 1, 0, 0, 0, 10),
            "2000-01-01 00:00:00.00001+00",
            "0" * 15 + "a",
        ),
        (oids.JSONB, -1, "[1,2]", "[1, 2]", "015b312c20325d"),
        (1009, -1, ["", None], '{"",NULL}', "00000001 00000001 00000019 00000002 00000001 00000000 ffffffff"),
        (oids.INT2VECTOR, -1, [7], "7", "00000001 00000000 00000015 00000001 00000000 00000002 0007"),
    ],
)
def test_a_value_takes_the_form_of_its_field(oid, typmod, value, text, binary):
    assert encoder(oid, typmod, False)(value) == text.encode()
    assert encoder(oid, typmod, True)(value) == bytes.fromhex(binary)


@pytest.mark.parametrize(
    ("oid", "data", "is_binary", "sqlstate"),
    [
        (oids.INT4, b"1_0", False, "22P02"),
        (oids.INT4, b"9" * 100_000, False, "22003"),
        (oids.INT4, b"\0\0", True, "22P03"),
        (oids.FLOAT4, b"1e39", False, "22003"),
        (oids.NUMERIC, b"1e999999999", False, "22003"),
        (oids.TEXT, b"\xff", False, "22021"),
        (oids.TEXT, b"a\0", True, "22021"),
        (oids.DATE, b"soon", False, "22007"),
        (oids.DATE, b"2023-02-29", False, "22008"),
        (oids.TIMESTAMP, b"infinity", False, "22008"),
        (oids.TIMESTAMPTZ, b"2024-01-01 10:00 No/Where", False, "22023"),
        (oids.JSON, b"[" * 100_000, False, "54001"),
        (oids.JSONB, b"[" + b"1e100000," * 100 + b"1]", False, "54000"),
        (600, b"(1,2)", False, "0A000"),
        (oids.INTERVAL, bytes(12), True, "22P03"),
        (oids.TIME, b"\xff" * 8, True, "22008"),
        (869, b"\2\x21\0\4\1\2\3\4", True, "22P03"),
        (650, b"\2\x08\1\4\1\2\3\4", True, "22P03"),
        (1007, b"{{1},{2}}", False, "0A000"),
        (1007, b"{" + b"1," * 2_000_000 + b"1}", False, "54000"),
        (1007, struct.pack(">5i", 1, 0, oids.INT4, 2**31 - 1, 1), True, "54000"),
    ],
    ids=lambda each: str(each)[:16],
)
def test_an_invalid_parameter_is_refused(oid, data, is_binary, sqlstate):
    with pytest.raises(PgError) as raised:
        decode_parameter(data, oid, is_binary)

    assert raised.value.sqlstate == sqlstate


def test_a_damaged_parameter_never_causes_an_internal_error():
    rng, n_refused = random.Random(5), 0
    samples = {
        oids.NUMERIC: "-12345.678e-3",
        oids.FLOAT4: "3.4028235e38",
        oids.TIMESTAMPTZ: "9999-12-31 23:59:59.9 Europe/Zurich",
        oids.DATE: "Jan 8, 1999",
        oids.BYTEA: "a\\001",
        oids.TIME: "23:59:59.5",
        oids.INTERVAL: "1 year -2 days 03:04:05.6",
        869: "::ffff:1.2.3.4/120",
        1187: "[0:1]={P1M,NULL}",
        oids.JSONB: '{"a": [1e3, "\\ud83d\\ude00"]}',
        oids.UUID: "a" * 32,
        1231: '[1:3]={1.5,NULL,"2"}',
    }
    for oid, text in samples.items():
        forms = text.encode(), encoder(oid, -1, True)(decode_parameter(text.encode(), oid, False))
        for _ in range(scaled(500, 20_000)):
            is_binary = rng.random() < 0.5
            data = bytearray(forms[is_binary])
            for _ in range(rng.randint(1, 3)):
                at = rng.randint(0, len(data))
                data[at : at + rng.randint(0, 2)] = rng.choices(
                    b'\0\1\x7f\xff019-+e./\\" :', k=rng.randint(0, 2)
                )
            try:
                encoder(oid, -1, is_binary)(decode_parameter(bytes(data), oid, is_binary))
            except PgError:
                n_refused += 1

    assert n_refused > 1000


@pytest.fixture(scope="module")
def table():
    rng, epoch = random.Random(2), dt.datetime(1, 1, 1)

    def moment():
        return epoch + dt.timedelta(
            seconds=rng.randrange(3 * 10**11), microseconds=rng.choice([0, 10, 123456])
        )

    def real():
        return rng.choice(
            [0.0, -0.0, 1e-4, float("nan"), round(rng.random(), 3) * 10.0 ** rng.randint(-9, 25)]
        )

    makers = {
        "bool": lambda: rng.random() < 0.5,
        "tinyint": lambda: rng.randint(-128, 127),
        "bigint": lambda: rng.randint(-(2**63), 2**63 - 1),
        "real": real,
        "double": real,
        "decimal(9,2)": lambda: Decimal(rng.randint(-999, 999)) / 100,
        "decimal(18,12)": lambda: Decimal(rng.randint(-999, 999)) / 10**12,
        "text": lambda: "é" * rng.randint(0, 3),
        "char(4)": lambda: "é" * rng.randint(0, 3),
        "bytea": lambda: rng.randbytes(rng.randint(0, 3)),
        "date": lambda: moment().date(),
        "datetime": moment,
        "timestamptz": lambda: moment().replace(tzinfo=dt.UTC),
    }
    with crescando.open() as store:
        store.sql(f"CREATE TABLE t ({', '.join(f'c{n} {kind}' for n, kind in enumerate(makers))})")
        values = [
            tuple(None if rng.random() < 0.1 else make() for make in makers.values()) for _ in range(600)
        ]
        store.table("t").insert(values).result()
        yield store.table("t")


@pytest.mark.parametrize("formats", [(), (1,), (0, 1) * 6 + (0,)])
def test_a_large_result_is_encoded_like_a_small_one(table, formats):
    answer, fields = table.select(), list(map(field_of, table.schema.columns))
    start, stop = 7, 7 + 2 * rows.VECTOR_ROWS_MIN

    assert data_rows(answer, fields, formats, start, stop) == data_rows_of(
        answer.rows()[start:stop], fields, formats
    )


@pytest.mark.parametrize("rare", ["0", "NaN", "1e80"])
def test_a_column_of_numerics_keeps_the_scale_of_each(rare):
    with crescando.open() as store:
        answer = store.sql(
            "SELECT CASE WHEN g = 9 THEN $1::numeric "
            "WHEN g % 11 <> 1 THEN round(g::numeric * g * g / 7000, abs(g) % 30) END "
            "FROM generate_series(-300, 300) g",
            [rare],
        )
    fields = [ResultField.of("n", oids.NUMERIC)]

    for start, stop in ((0, None), (5, 400), (599, 601), (601, None)):
        assert data_rows(answer, fields, (), start, stop) == data_rows_of(
            answer.rows()[start:stop], fields, ()
        )


@pytest.mark.parametrize("stop", [50, 600])
def test_a_value_beyond_the_type_of_its_field_is_an_error(table, stop):
    with pytest.raises(PgError, match="integer out of range"):
        data_rows(table.select("c2"), [ResultField.of("c2", oids.INT4)], (), 0, stop)


def test_a_slice_of_an_answer_follows_pythons_rules(table):
    answer = table.select("c2").slice(100)

    for start, stop in [(0, 3), (-2, None), (5, 2), (490, 9000)]:
        assert answer.slice(start, stop).rows() == table.select("c2").rows()[100:][start:stop]
