"""A list of values is encoded as its single values are."""

import datetime as dt
from decimal import Decimal
from itertools import combinations, product

import pytest
from crescando_postgres.errors import PgError
from crescando_postgres.types.encoding import encoder
from crescando_postgres.types.lists import encode_list

from crescando.sql.postgres.types import Type

NUMBERS = [0, -32768, *map(Decimal, ("-0.00", "1.50", "1.005", "1e3", "1e-9", "NaN"))]
NAIVE = [dt.datetime.min, dt.datetime(2020, 10, 10, 10, 10, 10), dt.datetime(2000, 1, 1, microsecond=1200)]
TIMES = [
    *NAIVE,
    *(each.replace(tzinfo=dt.UTC) for each in NAIVE),
    NAIVE[1].replace(tzinfo=dt.timezone(dt.timedelta(hours=2))),
    dt.date(900, 1, 2),
]
VALUES = {
    Type("int2"): NUMBERS[:5],
    Type("numeric"): NUMBERS,
    Type("numeric", 9, 2): NUMBERS,
    Type("bpchar", 3): ["", "é", 7],
    **dict.fromkeys(map(Type, ("date", "timestamp", "timestamptz")), TIMES),
}


@pytest.mark.parametrize("kind", VALUES, ids=str)
def test_lists_and_single_values_agree(kind):
    field = kind.field("", (0, 0))
    for pair, is_binary, zone in product(combinations([*VALUES[kind], None], 2), (False, True), ("", "CET")):
        encode = encoder(field.oid, field.typmod, is_binary, zone)
        assert encode_list(pair, field, is_binary, zone) == [None if x is None else encode(x) for x in pair]


def test_an_integer_beyond_its_type_is_refused():
    with pytest.raises(PgError, match="out of range"):
        encode_list([1, 32768], Type("int2").field("", (0, 0)), False, "")
