"""A `Row` is indistinguishable from its one-row columns."""

import random

import pytest

from crescando.compute.statement.shape import (
    Kind,
    Row,
    Shape,
    decode_parameters,
    decode_row,
    encode_parameters,
)
from crescando.schema import DataType

INSERT = Shape(Kind.INSERT, 1, 1, columns=(0,))
VALUES = {
    DataType.BOOL: [True, False],
    DataType.INT8: [127, -128],
    DataType.INT16: [-32768],
    DataType.DATE: [0, -1],
    DataType.INT64: [2**63 - 1, -(2**63)],
    DataType.FLOAT32: [0.5, float("inf")],
    DataType.FLOAT64: [0.1, -0.0, float("nan")],
    DataType.STRING: ["", "a\0", "ä" * 150],
    DataType.BYTES: [b"", b"\x00\xff"],
    DataType.decimal(9, 2): [-999],
}


def draw(rng):
    return Row(tuple(VALUES), tuple(rng.choice([*values, None]) for values in VALUES.values()))


def test_a_row_has_the_encoding_of_its_columns():
    rows = [draw(random.Random(seed)) for seed in range(40)]
    for row in rows:
        data = encode_parameters(INSERT, row)
        assert data == encode_parameters(INSERT, tuple(row))
        assert repr(decode_row(data)) == repr(row)
    columns = Row.join(rows)
    joined = list(zip(*(column.to_list() for column in columns), strict=True))
    assert repr(joined) == repr([row.values for row in rows])
    assert decode_row(encode_parameters(INSERT, columns)) is None


@pytest.mark.parametrize("seed", range(3))
def test_damaged_bytes_decode_as_a_row_only_if_the_columns_agree(seed):
    data = encode_parameters(INSERT, draw(random.Random(seed)))
    for at in range(len(data)):
        for bit in (1, 2, 128):
            damaged = data[:at] + bytes([data[at] ^ bit]) + data[at + 1 :]
            if (row := decode_row(damaged)) is not None:
                columns = decode_parameters(INSERT, damaged)
                assert repr([each.to_list() for each in columns]) == repr([[each] for each in row.values])
