"""Logical types with options, existing tables and damaged values; `test_writers` covers the defaults."""

import datetime as dt
import io
import sys
from decimal import Decimal

import duckdb
import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import crescando
from crescando import Interval
from crescando.errors import TypeMismatchError

TRUNCATED = ("column 'v': nanoseconds were truncated to microseconds",)
LAST = dt.datetime(1969, 12, 31, 23, 59, 59, 999_999)


def arrow(values, **metadata):
    schema, buffer = pa.schema([pa.field("v", values.type, metadata=metadata)]), io.BytesIO()
    with pa.ipc.new_file(buffer, schema) as writer:
        writer.write(pa.table([values], schema=schema))
    return buffer.getvalue()


def extension(name):
    return {"ARROW:extension:name": name}


@pytest.mark.parametrize(
    ("values", "kind", "stored"),
    [
        (pa.array([-1], pa.timestamp("ns")), "timestamp_ntz", LAST),
        (pa.array([-1], pa.timestamp("ns", "Asia/Tokyo")), "timestamptz", LAST.replace(tzinfo=dt.UTC)),
        (pa.array([1 - 2**63], pa.timestamp("ns")), "datetime", dt.datetime(1677, 9, 21, 0, 12, 43, 145_224)),
        (pa.array([1_999], pa.time64("ns")), "time", dt.time(microsecond=1)),
        (pa.array([-1_999], pa.duration("ns")), "interval", dt.timedelta(microseconds=-1)),
        (pa.array([(1, 2, -1_999)], pa.month_day_nano_interval()), "interval", Interval.of(1, 2, -1)),
        (pa.array([[-1, None]], pa.list_(pa.timestamp("ns"))), "timestamp_ntz[]", [LAST, None]),
        (pa.array([[1_999]], pa.large_list(pa.time64("ns"))), "time[]", [dt.time(microsecond=1)]),
        (pa.array([[999]], pa.list_(pa.duration("ns"), 1)), "interval[]", [dt.timedelta(0)]),
    ],
)
def test_nanoseconds_are_truncated_for_an_existing_table(store, files, values, kind, stored):
    store.sql(f"CREATE TABLE t (v {kind})")
    assert files.load(arrow(values)).warnings == TRUNCATED
    assert store.sql("SELECT v FROM t").rows() == [(stored,)]


def test_a_number_counts_in_the_unit_of_the_file(files):
    assert not files.load(arrow(pa.array([1_001], pa.duration("ns"))), types={"v": "bigint"}).warnings
    assert files.rows() == [(1_001,)]


def test_strings_keep_nanoseconds(files):
    assert not files.load(arrow(pa.array([[1]], pa.list_(pa.timestamp("ns", "UTC"))))).warnings
    assert files.rows() == [('["1970-01-01T00:00:00.000000001Z"]',)]


@pytest.mark.parametrize(
    ("values", "warnings"),
    [
        (pa.array([1_001, None], pa.timestamp("ns")), TRUNCATED),
        (pa.array([[("k", 1_001)]], pa.map_(pa.string(), pa.timestamp("ns"))), TRUNCATED),
        (pa.array([dt.datetime.max, dt.datetime.min, None]), ()),
        (pa.array([{"a": [dt.datetime.max], "b": 1}, None]), ()),
    ],
)
def test_nanoseconds_of_int96(files, values, warnings):
    buffer = io.BytesIO()
    pq.write_table(pa.table({"v": values}), buffer, use_deprecated_int96_timestamps=True, store_schema=False)
    assert files.load(buffer.getvalue()).warnings == warnings


@pytest.mark.parametrize("kind", ["timestamp_ntz", "date"])
@pytest.mark.parametrize("value", [pd.Timestamp.min, pd.Timestamp.max])
def test_the_bounds_of_pandas_in_a_frame_give_an_error_of_the_store(store, kind, value):
    store.sql(f"CREATE TABLE t (v {kind})")
    for rows in pd.DataFrame({"v": [pd.NaT, value]}), {"v": np.array(["NaT", value.asm8], "datetime64[ns]")}:
        with pytest.raises(TypeMismatchError, match=r"column 'v', row 1: .* finer than a microsecond"):
            store.table("t").insert(rows).result()


def test_the_earliest_microsecond_of_pandas(store):
    store.sql("CREATE TABLE t (v timestamp_ntz, j jsonb normalized)")
    store.table("t").insert(pd.DataFrame({"v": [pd.Timestamp.min.ceil("us")]})).result()
    assert store.sql("SELECT v FROM t").rows() == [(dt.datetime(1677, 9, 21, 0, 12, 43, 145_225),)]
    with pytest.raises(TypeMismatchError, match="column 'j'"):
        store.table("t").insert({"j": {"a": pd.Timestamp.min.asm8}}).result()


@pytest.mark.parametrize(
    ("value", "kind", "stored"),
    [
        ("INTERVAL '1 month 3 hours'", "interval", Interval.of(1, 0, 10_800_000_000)),
        ("INTERVAL '1 month 3 hours'", "text", "P1M0DT10800S"),
        ("[INTERVAL 2 DAY, NULL]", "interval[]", [dt.timedelta(2), None]),
        ("{'b': 1.50, 'a': [true]}::VARIANT", "jsonb normalized", '{"a": [true], "b": 1.50}'),
        ("'10:00:00+02'::TIMETZ", "text", "08:00:00.000000+00"),
    ],
)
def test_duckdb_for_an_existing_table(store, tmp_path, value, kind, stored):
    with duckdb.connect() as database:
        database.execute(f"COPY (SELECT {value} AS v) TO '{tmp_path / 'in.parquet'}'")
    store.sql(f"CREATE TABLE t (v {kind})")
    assert not crescando.load_file(store, tmp_path / "in.parquet", "t").warnings
    assert repr(store.sql("SELECT v FROM t").rows()) == repr([(stored,)])


def test_periods_without_pandas(files, monkeypatch):
    def periods(frequency):
        metadata = extension("pandas.period") | {"ARROW:extension:metadata": f'{{"freq": "{frequency}"}}'}
        return arrow(pa.array([648]), **metadata)

    months, days = periods("M"), periods("D")
    with monkeypatch.context() as patch:
        patch.setitem(sys.modules, "pandas", None)
        assert "install crescando[pandas]" in str(files.error(months))
    files.load(days)
    assert files.rows() == [(dt.date(1971, 10, 11),)]


def test_an_unknown_extension_needs_a_type(store, files):
    data = arrow(pa.array([7]), **extension("acme.cents"))
    assert "'acme.cents' is not supported" in str(files.error(data))
    files.load(data, types={"v": "numeric(5,2)"})
    assert files.rows() == [(Decimal(7),)]
    assert "--type" in str(files.error(data))


def test_tensors_keep_their_shape(files):
    tensors = pa.FixedShapeTensorArray.from_numpy_ndarray(np.arange(12).reshape(2, 2, 3))
    files.load(arrow(tensors))
    assert files.rows() == [("[[0,1,2],[3,4,5]]",), ("[[6,7,8],[9,10,11]]",)]


def test_only_an_annotated_struct_is_a_variant(store, files):
    values = pa.array([{"metadata": b"\x01\0\0", "value": b"\x0c\x07"}])
    files.load(arrow(values))
    files.load(arrow(values, **extension("arrow.parquet.variant")))
    assert files.rows() == [("7",), (r'{"metadata":"\\x010000","value":"\\x0c07"}',)]


@pytest.mark.parametrize(
    "value", [b"", b"\x18\x01", b"\x09a", b"\x05\xff", b"\x02\x01\x00\x00\x01\x00", b"\xfc"]
)
def test_a_malformed_variant_is_located(files, value):
    values = pa.array([{"metadata": b"\x01\0\0", "value": each} for each in (b"\0", value, b"\0")])
    error = files.error(arrow(values, **extension("arrow.parquet.variant")))
    assert "row 2, column 'v': the variant is malformed" in str(error)
