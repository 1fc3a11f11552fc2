"""Containers and encodings of user data, through inference and conversion."""

import datetime as dt
import io
import math
import uuid
from collections import namedtuple
from decimal import Decimal

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.compute as pc
import pytest

from crescando.client.data.inference import schema_from
from crescando.client.data.intake import convert_rows
from crescando.compute.expressions.python_values import python_values
from crescando.errors import SpecError, TypeMismatchError
from crescando.schema import ColumnDef, DataType, TableSchema
from tests.client.data.test_intake import Stream

KEY = uuid.UUID(int=7)
NOON = dt.datetime(2024, 3, 1, 12)
TYPES = [*(kind.value for kind in DataType), "decimal(9,2)"]


def table_of(kind, nullable=True):
    return TableSchema(
        "t", (ColumnDef("k", DataType.INT64, False), ColumnDef("v", DataType(kind), nullable)), "k"
    )


def read(rows, schema=None, **options):
    intake = convert_rows(schema or schema_from("t", rows, primary_key="k"), rows, **options)
    return {
        each.name: python_values(column)
        for each, column in zip(intake.definitions, intake.columns, strict=True)
    }


def stored(values, schema=None, **options):
    return read({"k": np.arange(len(values)), "v": values}, schema, **options)["v"]


def dictionary(prefix):
    return pa.DictionaryArray.from_arrays(pa.array([90], pa.int8()), [f"{prefix}{n}" for n in range(91)])


@pytest.mark.parametrize(
    ("values", "expected"),
    [
        (pl.Series(["a", None], dtype=pl.Enum(["b", "a"])), ["a", None]),
        (
            pl.Series(["a", None], dtype=pl.Categorical).to_arrow(compat_level=pl.CompatLevel.newest()),
            ["a", None],
        ),
        (pl.Series([KEY], dtype=pl.Object), [str(KEY)]),
        (pl.Series([5, None], dtype=pl.Int128), [5, None]),
        (pa.chunked_array([dictionary("a"), dictionary("b")]), ["a90", "b90"]),
        (pa.array(["a", None]).dictionary_encode(null_encoding="encode"), ["a", None]),
        (pc.run_end_encode(pa.array([1, 1, None, 2, 2]))[1:4], [1, None, 2]),
        (pa.array([KEY.bytes, None], pa.uuid()), [str(KEY), None]),
        (pa.array([1, 0, None], pa.bool8()), [True, False, None]),
        (pa.array([b"ab", None, b"c\0"], pa.binary(2))[1:], [None, b"c\0"]),
        (pa.chunked_array([], pa.string_view()), []),
        (pd.array([1, None], "int8[pyarrow]"), [1, None]),
        (pd.Series([2**62 + 1, None], dtype="Int64").astype("category"), [2**62 + 1, None]),
        (pd.Series([1.5, np.nan], dtype="Sparse[float]"), [1.5, None]),
        (pd.Series([1.5, np.nan], dtype="float16"), [1.5, None]),
        (pd.Series(np.array([1, 2], ">i4")), [1, 2]),
        (pd.Series(["a", pd.NA, pd.NaT, np.nan], dtype=object), ["a", None, None, None]),
        (pd.Series([Decimal("1.5"), Decimal("nan")]), [Decimal("1.5"), None]),
        (np.array([NOON], ">M8[s]"), [NOON.replace(tzinfo=dt.UTC)]),
        (np.ma.MaskedArray(np.array([1, "a"], object), [False, True]), [1, None]),
        ([np.longdouble(0.5)], [0.5]),
    ],
)
def test_encoded_column_keeps_its_values(values, expected):
    assert stored(values) == expected


@pytest.mark.parametrize(
    ("values", "kind", "expected"),
    [
        ([KEY], "bytes", [KEY.bytes]),
        (pa.array([KEY.bytes], pa.uuid()), "bytes", [KEY.bytes]),
        (pa.array([3.0, None]), "int8", [3, None]),
        (pa.array([3], pa.decimal256(60, 30)), "int8", [3]),
        (pa.array([3], pa.decimal256(70, 45)), "decimal(4,2)", [3]),
        (pd.Series([9.99, None], dtype="float32"), "decimal(4,2)", [Decimal("9.99"), None]),
        (pa.array([NOON.date()]), "timestamp_ntz", [NOON.replace(hour=0)]),
        (pd.to_datetime(["2024-03-01", None]), "date", [NOON.date(), None]),
        (pl.Series(["2024-03-01 12:00", None]), "timestamp_ntz", [NOON, None]),
        (np.array([NOON], "M8[m]"), "timestamp_ntz", [NOON]),
    ],
)
def test_lossless_conversion_is_accepted(values, kind, expected):
    assert stored(values, table_of(kind)) == expected


@pytest.mark.parametrize(
    ("values", "kind"),
    [
        (pa.array([0, math.nan]), "int64"),
        (pa.array([0, 2.0**63]), "int64"),
        ([0, 10**5000], "int64"),
        (np.array([0, 2**53 + 1]), "float64"),
        (np.array([0, 2**64 // 10**6 + 1], "M8[s]"), "timestamp"),
        (np.array([0, 2**32], "M8[D]"), "date"),
        (np.array([0, 2**40], "M8[Y]"), "date"),
        (np.array([0, 1], "M8[as]"), "date"),
        (pa.array([0, -(2**63)], pa.timestamp("us")), "timestamp_ntz"),
        (pa.array([0, 1]).view(pa.date64()), "date"),
        (pl.Series([0, 1]).cast(pl.Datetime("ns")), "timestamp_ntz"),
        ([None, dt.datetime.min.replace(tzinfo=dt.timezone(dt.timedelta(hours=1)))], "timestamp"),
        (pd.Series([NOON.date(), NOON]), "date"),
        (pa.array([0, Decimal(2**64 + 1)], pa.decimal128(38)), "decimal(18,0)"),
        (pa.array([0, Decimal(2**128 + 1)], pa.decimal256(60)), "decimal(18,0)"),
    ],
)
def test_value_that_would_wrap_or_truncate_is_rejected(values, kind):
    with pytest.raises(TypeMismatchError, match="column 'v', row 1"):
        stored(values, table_of(kind))


@pytest.mark.parametrize(
    "values",
    [
        pd.period_range("2024", periods=1, freq="D"),
        pd.cut([1], [0, 2]),
        pd.to_timedelta([1], unit="ns"),
        pd.Series([1j]),
        pd.Series([[[1, 2]]]),
        pd.MultiIndex.from_tuples([(1, 2)]),
        pd.DataFrame({"a": [1]}),
        pl.Series([[[1]]]),
        pa.array([{"a": 1}]),
        pa.array([b"\xff"]).view(pa.string()),
        np.array([1], "m8[ns]"),
        [np.timedelta64(1, "ns")],
        ["\ud800"],
        [Decimal("inf")],
    ],
)
def test_unsupported_column_is_named(values):
    for schema in (None, *map(table_of, TYPES)):
        with pytest.raises(TypeMismatchError, match="column 'v'"):
            stored(values, schema)


@pytest.mark.parametrize("kind", TYPES)
def test_all_null_column_fits_every_nullable_type(kind):
    for values in (pd.read_csv(io.StringIO("k,v\n1,"))["v"], pl.Series([None]), pd.Series([pd.NaT])):
        assert stored(values, table_of(kind)) == [None]
    with pytest.raises(TypeMismatchError, match="'v' is not nullable"):
        stored(pa.nulls(1), table_of(kind, nullable=False))


def test_pandas_nan_stays_in_a_not_null_float_column():
    schema = table_of("float64", nullable=False)

    assert math.isnan(stored(pd.Series([np.nan]), schema)[0])
    with pytest.raises(TypeMismatchError, match="'v' is not nullable"):
        stored(pd.Series([np.nan]), schema, nan_is_null=True)


@pytest.mark.parametrize("wrap", [list, np.array, pa.array, pl.Series, pd.Series])
def test_nan_is_null_applies_to_every_container(wrap):
    assert stored(wrap(np.array([np.nan, 1], np.float32)), nan_is_null=True) == [None, 1]


def test_named_index_levels_are_columns():
    rows = {"k": [1, 2], "v": ["a", "b"]}
    frame = pd.DataFrame(rows)

    for indexed in (frame.set_index("v"), frame.set_index(["k", "v"]), frame.set_index("k", drop=False)):
        assert read(indexed) == rows
    assert read(frame.rename_axis("line"), table_of("string")) == rows


def test_integer_label_becomes_a_name():
    assert read(pd.DataFrame({"k": [1], 2023: [2]})) == {"k": [1], "2023": [2]}


@pytest.mark.parametrize("name", ["", "a\0b", "\ud800"])
def test_name_that_cannot_be_exported_is_rejected(name):
    with pytest.raises(SpecError, match="column name"):
        read({"k": 1, name: 2})


def test_tuples_match_by_position_and_named_tuples_by_name():
    swapped = namedtuple("swapped", "v k")

    for rows in ((1, 2), [(1, 2)], [[1, 2]], iter([(1, 2)]), swapped(2, 1), [swapped(2, 1)]):
        assert read(rows, table_of("int8")) == {"k": [1], "v": [2]}


@pytest.mark.parametrize("wrap", [lambda reader: reader, Stream])
def test_inference_leaves_a_stream_unread(wrap):
    table = pa.table({"k": [1, 2], "v": pa.array(["a", "b"]).dictionary_encode()})

    for reader in (table.to_reader(), pa.RecordBatchReader.from_stream(table)):
        assert read(wrap(reader)) == table.to_pydict()


def test_inference_rejects_an_iterator_without_reading_it():
    rows = iter([{"k": 1}])

    with pytest.raises(TypeMismatchError, match=r"list\(rows\)"):
        read(rows)
    assert list(rows) == [{"k": 1}]


def test_generator_may_reuse_its_row_and_buffer():
    def rows():
        row = {"v": bytearray(1)}
        for n in range(2):
            row["k"] = row["v"][0] = n
            yield row

    assert read(rows(), table_of("bytes")) == {"k": [0, 1], "v": [b"\0", b"\1"]}


@pytest.mark.parametrize("first", [0, None])
@pytest.mark.parametrize(
    "kind", [pa.string(), pa.large_string(), pa.float64(), pa.timestamp("us"), pa.decimal128(22)]
)
def test_arrow_memory_is_copied(kind, first):
    original = pa.array([first, *range(1, 3000)]).cast(kind)
    memory = [each and bytearray(each) for each in original.buffers()]
    array = pa.Array.from_buffers(kind, 3000, [each and pa.py_buffer(each) for each in memory])
    rows = {"k": range(3000), "v": array}

    intake = convert_rows(schema_from("t", rows, primary_key="k"), rows)
    for each in filter(None, memory):
        each[:] = bytes(len(each))

    assert python_values(intake.columns[1]) == original.to_pylist()
