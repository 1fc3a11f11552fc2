"""Chunks keep every value in every encoding, and no damaged one yields an invalid column."""

from random import Random

import msgspec
import numpy as np
import pytest

from crescando.common import segment_format
from crescando.compute.columns.buffers import MalformedRowsError
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.runs import RunLengthColumn
from crescando.compute.expressions.constants import validate_column
from crescando.compute.statement import encoded_rows
from crescando.compute.statement.encoded_rows import EncodedRows, EncodedValues
from crescando.compute.statement.shape import Column
from crescando.errors import TypeMismatchError
from crescando.schema import DataType
from tests.scale import scaled

COUNT = np.arange(300)

CASES = [
    ("int64", COUNT % 7 + np.iinfo(np.int64).min, "frame", 1),
    ("int64", COUNT * 1_000, "frame", 3),
    ("int64", np.iinfo(np.int64).max - COUNT % 256, "frame", 1),
    ("int64", COUNT % 257, "frame", 2),
    ("int64", COUNT << 54, "plain", 8),
    ("int16", COUNT, "plain", 2),
    ("int32", COUNT, "frame", 2),
    ("timestamp", COUNT * 60_000_000 + 1, "frame", 2),
    ("float64", COUNT / 100, "frame", 2),
    ("float64", np.where(COUNT == 299, 0.5, COUNT), "frame", 2),
    ("float64", np.where(COUNT == 299, -0.0, COUNT), "plain", 8),
    ("float64", np.where(COUNT == 299, np.nan, COUNT), "plain", 8),
    ("float64", COUNT * 2.0**31, "plain", 8),
    ("bool", COUNT % 2, "plain", 1),
    ("string", COUNT % 3, "plain", 1),
    ("string", COUNT[::-1], "plain", 2),
    ("string", np.insert(COUNT, [100, 200], 0)[:300], "sequential", None),
]


def column_of(name, values, valid):
    kind = DataType(name)
    strings = [f"é{code}" for code in range(values.max() + 1)] if kind.is_textual else []
    return Column(kind, values.astype(PHYSICAL[kind]), valid, strings)


@pytest.mark.parametrize("valid", [None, COUNT > 0, COUNT < 0])
@pytest.mark.parametrize(("name", "values", "encoding", "width"), CASES)
def test_values_survive(name, values, encoding, width, valid):
    column = column_of(name, values, valid)
    data = EncodedRows.of([column]).to_bytes()
    assert repr(EncodedRows.from_bytes(data)[0].to_list()) == repr(column.to_list())
    if valid is None:
        (stored,) = msgspec.msgpack.decode(data, type=segment_format.Chunk).layout.segments[0].columns
        assert (stored.encoding, next(iter(stored.parameters), None)) == (encoding, width)


def test_runs_are_decoded_only_if_another_column_bounds_their_rows():
    runs = EncodedValues(DataType.INT64, RunLengthColumn(-7, np.array([0]), np.array([5])))
    plain = EncodedValues.of(column_of("int64", COUNT, None))
    received = EncodedRows.from_bytes(EncodedRows(len(COUNT), [plain, runs]).to_bytes())
    assert received.encoded[1].data.tolist() == (5 - 7 * COUNT).tolist()
    with pytest.raises(MalformedRowsError, match="first column"):
        EncodedRows.from_bytes(EncodedRows(1 << 40, [runs]).to_bytes())


def read_damaged_chunks():
    random, n_refused = Random(0), 0
    for name, values, *_ in CASES:
        intact = EncodedRows.of([column_of(name, values, COUNT > 0)]).to_bytes()
        for _ in range(scaled(400, 20_000)):
            data = bytearray(intact)
            data[random.randrange(random.choice([60, 160, len(data)]))] = random.randrange(256)
            try:
                rows = EncodedRows.from_bytes(data)
            except MalformedRowsError:
                n_refused += 1
                continue
            for column in rows:
                validate_column("damaged", column)
                assert len(column) == rows.n_rows
    return n_refused


def test_a_damaged_chunk_is_refused_or_valid():
    assert read_damaged_chunks() > 1_000


def test_a_missing_check_is_found(monkeypatch):
    monkeypatch.setattr(encoded_rows, "check_codes", lambda *_: None)
    with pytest.raises(TypeMismatchError, match="outside its dictionary"):
        read_damaged_chunks()
