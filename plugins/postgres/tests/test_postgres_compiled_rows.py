"""The compiled kernel writes the same DataRow messages as the encoders of single values, or declines."""

import sys
import uuid
from decimal import Decimal
from itertools import product
from random import Random

import numpy as np
import pytest
from crescando_postgres.errors import PgError
from crescando_postgres.types import ResultField, data_rows, data_rows_of, oids
from crescando_postgres.types.compiled import compiled_rows

from crescando import Answer, DataType
from crescando.catalog.datatypes import vardecimal
from crescando.catalog.datatypes.datetimes import DATE_MAX, DATE_MIN, TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.kernels.data_rows import ZONE_START, ZONE_STOP
from crescando.compute.statement.shape import Column, ColumnRef, Kind, Projection, Shape, column_of
from crescando.roles.protocol.result_block import ResultPage, TupleBlock
from crescando.sql.postgres import zones
from tests.compute.compiled import using
from tests.scale import scaled

VARDECIMAL = vardecimal.VARDECIMAL


@pytest.fixture(autouse=True)
def _compiled():
    with using("numba"):
        yield


def _integer(rng, bound):
    size = min(bound, 10 ** rng.randrange(20))
    return (
        rng.choice([0, bound, -bound, size, rng.randint(-size, size) // 10**4 * 10**4 % bound])
        if (rng.random() < 0.3)
        else rng.randint(-size, size)
    )


def _wide(rng, scale):
    digits = "".join(
        rng.choices(rng.choice(["0123456789", "0001"]), k=rng.choice([1, 4, 17, 18, 19, 37, 60]))
    )
    return vardecimal.pack(Decimal(f"{rng.choice('+-')}{digits}{'0' * rng.choice([0, 0, 30])}e-{scale}"))


def _float(rng, kind, high):
    value = rng.choice(
        [
            10 ** rng.uniform(-4, high),
            10 ** rng.uniform(-4, -3),
            round(10 ** rng.uniform(0, high - 1), rng.randrange(8)),
            2.0 ** rng.randint(-13, 3 * high),
            10.0 ** rng.randint(-3, high - 1),
            rng.randrange(1, 10**high) + rng.randrange(-7, 8) / 8,
        ]
    )
    value = np.nextafter(kind(value), kind(rng.choice([0, value, value, np.inf])))
    return float(value * rng.choice([1, -1]) if 1e-4 < value < 10**high else rng.choice([0.0, -0.0, 1e-4]))


def _timestamp(rng, low=TIMESTAMP_MIN, high=TIMESTAMP_MAX):
    unit = rng.choice([1, 100, 10**6, 86_400 * 10**6])
    return rng.choice([low, high]) if rng.random() < 0.05 else max(rng.randint(low, high) // unit * unit, low)


def _string(rng):
    return "".join(rng.choices("a é€😀", k=rng.choice([0, 1, 3, 5, 200])))


def _numeric(scale=None):
    return ResultField.of("x", oids.NUMERIC, -1 if scale is None else oids.numeric_typmod(200, scale))


CASES = [
    (DataType.BOOL, ResultField.of("x", oids.BOOL), lambda rng: rng.random() < 0.5),
    (DataType.INT8, ResultField.of("x", oids.INT2), lambda rng: rng.randint(-128, 127)),
    (DataType.INT64, ResultField.of("x", oids.INT2), lambda rng: rng.choice([-32768, _integer(rng, 32767)])),
    (DataType.INT32, ResultField.of("x", oids.INT4), lambda rng: _integer(rng, 2**31 - 1)),
    (DataType.INT64, ResultField.of("x", oids.INT8), lambda rng: _integer(rng, 2**63 - 1)),
    (DataType.INT64, _numeric(), lambda rng: _integer(rng, 2**63 - 1)),
    (DataType.INT32, _numeric(3), lambda rng: _integer(rng, 2**31 - 1)),
    *(
        (DataType.decimal(18, scale), field, lambda rng: _integer(rng, 10**18 - 1))
        for scale in (0, 1, 2, 4, 7, 18)
        for field in (_numeric(), _numeric(scale), _numeric(scale + 5))
    ),
    (VARDECIMAL, _numeric(), lambda rng: _wide(rng, rng.choice([0, 1, 2, 3, 16, 20, 70, 1000]))),
    (VARDECIMAL, _numeric(40), lambda rng: _wide(rng, rng.randrange(41))),
    (VARDECIMAL, _numeric(1000), lambda rng: vardecimal.pack(Decimal("9" * rng.randint(990, 1000)))),
    (
        DataType("decimal(38,2)"),
        _numeric(2),
        lambda rng: vardecimal.pack(Decimal(f"{_integer(rng, 10**30)}e-2")),
    ),
    (DataType.FLOAT64, ResultField.of("x", oids.FLOAT8), lambda rng: _float(rng, np.float64, 15)),
    (DataType.FLOAT32, ResultField.of("x", oids.FLOAT4), lambda rng: _float(rng, np.float32, 6)),
    (DataType.DATE, ResultField.of("x", oids.DATE), lambda rng: rng.randint(DATE_MIN, DATE_MAX)),
    *(
        (kind, ResultField.of("x", oid), _timestamp)
        for kind in (DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ)
        for oid in (oids.TIMESTAMP, oids.TIMESTAMPTZ)
    ),
    *(
        (DataType.STRING, ResultField.of("x", oid), _string)
        for oid in (oids.TEXT, oids.VARCHAR, oids.NAME, oids.JSON)
    ),
    *(
        (DataType.STRING, ResultField.of("x", oids.BPCHAR, typmod), _string)
        for typmod in (-1, 4 + oids.HEADER)
    ),
    (DataType.STRING, ResultField.of("x", oids.UUID), lambda rng: str(uuid.UUID(int=rng.getrandbits(128)))),
]


def _column(rng, kind, make, n_rows):
    share = rng.choice([0, 0.1, 0.1, 1] if n_rows < 100 else [0.05])
    return column_of(kind, [None if rng.random() < share else make(rng) for _ in range(n_rows)])


def _answer(columns):
    return Answer.of(0, ("x",) * len(columns), columns)


def _looked_up(columns):
    """Return the answer as a lookup has it: with tuples of stored values."""
    projections = tuple(Projection("x", ColumnRef(at, each.type)) for at, each in enumerate(columns))
    rows = _answer(columns).stored_rows()
    block = TupleBlock(Shape(Kind.READ, 0, 0, projections=projections), rows)
    return Answer(0, 0, ResultPage((), block, 0, len(rows)))


def _assert_agree(columns, fields, formats, zone=""):
    rows = _answer(columns).rows()
    few = _looked_up([each.slice(0, min(len(rows), 20)) for each in columns])
    assert data_rows(few, fields, formats, zone=zone) == data_rows_of(rows[:20], fields, formats, zone)
    if compiled_rows(columns, fields, formats, zone) != data_rows_of(rows, fields, formats, zone):
        for n, row in enumerate(rows):
            single = [each.slice(n, n + 1) for each in columns]
            assert compiled_rows(single, fields, formats, zone) == data_rows_of([row], fields, formats, zone)
        pytest.fail("only the whole results differ")


@pytest.mark.parametrize("number", range(len(CASES)))
def test_each_type_is_written_as_its_single_values_are(number):
    kind, field, make = CASES[number]
    column = _column(
        Random(number), kind, make, scaled(3_000, 100_000) if kind.is_float else scaled(300, 3_000)
    )
    for formats in ((), (1,)):
        _assert_agree([column], [field], formats)


def test_rows_of_any_columns_and_formats_agree():
    rng = Random(1)
    for _ in range(scaled(100, 2_000)):
        cases, n_rows = rng.choices(CASES, k=rng.randint(1, 8)), rng.randint(1, 9)
        columns = [_column(rng, kind, make, n_rows) for kind, _, make in cases]
        _assert_agree(columns, [field for _, field, _ in cases], [rng.randrange(2) for _ in cases])


@pytest.mark.parametrize(
    "zone", ["Europe/Berlin", "America/St_Johns", "Africa/Monrovia", "Asia/Tokyo", "<+05:45>-05:45", "AAA150"]
)
def test_an_instant_has_the_offset_of_the_session(zone):
    rng, changes = Random(zone), zones.of_setting(zone).changes(ZONE_START, ZONE_STOP).instants
    values = [at + step for at in changes for step in (-1, 0) if ZONE_START < at < ZONE_STOP]
    values += [_timestamp(rng, ZONE_START, ZONE_STOP - 1) for _ in range(200)]
    for formats in ((), (1,)):
        _assert_agree(
            [column_of(DataType.TIMESTAMP, values)], [ResultField.of("x", oids.TIMESTAMPTZ)], formats, zone
        )


@pytest.mark.parametrize(
    ("kind", "field", "values"),
    [
        (DataType.INT64, ResultField.of("x", oids.INT8), [-(2**63)]),
        (DataType.INT64, ResultField.of("x", oids.INT4), [2**31, -(2**31) - 1]),
        (DataType.FLOAT64, ResultField.of("x", oids.FLOAT8), [9.9e-5, 1e15, -1e300, 5e-324, np.nan, -np.inf]),
        (DataType.FLOAT32, ResultField.of("x", oids.FLOAT4), [2.0**-14, 1e6, np.nan, np.inf]),
        (DataType.FLOAT64, ResultField.of("x", oids.FLOAT4), [0.1, 1e300]),
        (DataType.decimal(9, 3), _numeric(2), [1005, -1]),
        (VARDECIMAL, _numeric(2), [vardecimal.pack(Decimal(x)) for x in ("NaN", "1.005", "-0.001")]),
        (
            DataType.TIMESTAMP,
            ResultField.of("x", oids.TIMESTAMPTZ),
            [TIMESTAMP_MIN, -(10**15), 10**17, TIMESTAMP_MAX],
        ),
        (
            DataType.STRING,
            ResultField.of("x", oids.UUID),
            ["", "A" * 32, str(uuid.UUID(int=171)).upper(), "0" * 36],
        ),
        (DataType.STRING, ResultField.of("x", oids.JSONB), ['{"b":1,  "a":2}']),
    ],
)
def test_rare_values_have_the_result_or_error_of_the_general_encoders(kind, field, values):
    def outcome(encode, rows, formats, zone):
        try:
            return encode(rows, [field], formats, zone=zone)
        except PgError as error:
            return error.sqlstate

    for value, formats, zone in product(values, ((), (1,)), ("", "America/New_York")):
        columns = [column_of(kind, [value, None])]
        expected = outcome(data_rows_of, _answer(columns).rows(), formats, zone)
        assert outcome(data_rows, _answer(columns), formats, zone) == expected
        assert outcome(data_rows, _looked_up(columns), formats, zone) == expected


def test_the_code_of_a_null_is_not_followed():
    codes, valid = np.array([2**30, 0, -5], PHYSICAL[DataType.STRING]), np.array([False, True, False])
    fields = [ResultField.of("x", oids.TEXT)]

    assert compiled_rows([Column(DataType.STRING, codes, valid, ["a"])], fields, (), "") == data_rows_of(
        [(None,), ("a",), (None,)], fields, ()
    )
    assert compiled_rows([Column(DataType.STRING, codes, None, ["a"])], fields, (), "") is None


def test_the_calls_do_not_depend_on_the_number_of_rows():
    def calls(n_rows):
        rng, events = Random(0), []
        answer = _answer([_column(rng, kind, make, n_rows) for kind, _, make in CASES])
        fields = [field for _, field, _ in CASES]
        data_rows(answer, fields, ())
        before = sys.getprofile()
        sys.setprofile(lambda _frame, event, _argument: events.append(event))
        try:
            data_rows(answer, fields, ())
        finally:
            sys.setprofile(before)
        return events.count("call") + events.count("c_call")

    assert calls(2) == calls(300) <= calls(1) < 2 * len(CASES)
