"""Workbooks, Arrow, Parquet's conversions, folders and patterns."""

import io
import uuid
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pandas as pd
import polars as pl
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from openpyxl import Workbook
from pyarrow import feather

import crescando
from crescando.errors import FileError
from tests.files.test_load import parquet
from tests.scale import quick_cover


def workbook(prepare=None, **sheets):
    book, buffer = Workbook(), io.BytesIO()
    for name, rows in sheets.items():
        sheet = book.create_sheet(name)
        for row in rows:
            sheet.append(row)
    if prepare:
        prepare(sheet)
    book.save(buffer)
    return buffer.getvalue()


def test_sheet_keeps_the_types_of_its_cells(files):
    rows = [
        ["Orders"],
        [],
        ["ID", "Zip Code", "Code", "Price", "Day", "At", "Paid", "Opens"],
        [1, 1067, "12", 1.234, date(2024, 4, 3), datetime(2024, 4, 3, 5, 6), True, time(9, 30)],
        [],
        [2, 50667, "7", "#N/A"],
    ]
    report = files.load(workbook(lambda x: setattr(x["B4"], "number_format", "00000"), a=rows), "in")
    assert report.schema.column_names[:2] == ("id", "zip_code")
    title, text = report.warnings
    assert "skipped 2 rows" in title
    assert "column 'code': '12' is in a text cell" in text
    assert files.rows() == [
        (1, "01067", "12", 1.234, date(2024, 4, 3), datetime(2024, 4, 3, 5, 6), True, "09:30:00"),
        (2, "50667", "7", None, None, None, None, None),
    ]


def test_sheet_selection(files):
    data = workbook(a=[["n"], [1]], b=[[None, "n"], [None, 2]])
    assert "not 'b'" in files.load(data).warnings[0]
    assert not files.load(data, sheet="B").warnings
    files.load(data, sheet=3)
    assert files.rows() == [(1,), (2,), (2,)]
    assert "the sheets are" in str(files.error(data, sheet="c"))
    assert "damaged" in str(files.error(data[:-30], "in.xlsx"))


def test_doubtful_cells_are_reported(files):
    rows = [["a", "b"], ["x", 1], ["y", "=1+1"], ["#DIV/0!", 2], ["z", 3], [None, 4]]
    warnings = files.load(workbook(lambda x: x.merge_cells("A5:A6"), a=rows)).warnings
    assert sorted(each.split(":")[0] for each in warnings) == ["cell A4", "cell B3", "cells A5"]
    assert "row 7, column 'a': 'Total'" in str(files.error(workbook(a=[*rows, ["Total", 10]])))


@pytest.mark.filterwarnings("ignore:.*[Ff]eather")
@pytest.mark.parametrize("form", ["file", "stream", "version 1"])
def test_arrow(files, form):
    table, buffer = pa.table({"id": [1, 2], "s": pa.array(["a", None]).dictionary_encode()}), io.BytesIO()
    if form == "version 1":
        feather.write_feather(table, buffer, version=1)
    else:
        with getattr(pa.ipc, f"new_{form}")(buffer, table.schema) as writer:
            writer.write(table)
    files.load(buffer.getvalue(), "in")
    assert files.rows() == [(1, "a"), (2, None)]
    assert "not Arrow" in str(files.error(buffer.getvalue()[:-20], "in"))


def test_arrow_views_as_polars_writes_them(files):
    buffer = io.BytesIO()
    frame = pl.DataFrame({"c": pl.Series(["x"], dtype=pl.Categorical), "b": [b"y"], "l": [[b"z"]]})
    frame.write_ipc(buffer, compression="zstd")
    files.load(buffer.getvalue())
    assert files.rows() == [("x", b"y", r'["\\x7a"]')]


def test_nested_values_are_json(files):
    item = {"d": Decimal("1.50"), "f": float("nan"), "day": date(2024, 1, 2), "b": b"\0", "s": 'a"'}
    maps = pa.array([[(1, [None, 2])], [], None], pa.map_(pa.int8(), pa.list_(pa.int8())))
    files.load(parquet({"id": [1, 2, 3], "l": [[item, None], [], None], "m": maps}))
    assert files.rows() == [
        (1, r'[{"d":1.50,"f":"NaN","day":"2024-01-02","b":"\\x00","s":"a\""},null]', '{"1":[null,2]}'),
        (2, "[]", "{}"),
        (3, None, None),
    ]


def test_named_range_index(files):
    files.load(pd.DataFrame({"n": [5, 6]}, pd.RangeIndex(10, 30, 10, name="age")).to_parquet())
    assert files.rows() == [(10, 5), (20, 6)]


@pytest.mark.parametrize(
    ("values", "kind", "expected"),
    [
        ([0.1], "NUMERIC(5, 2)", Decimal("0.10")),
        ([2.0], "smallint", 2),
        ([7], "decimal(5,2)", Decimal("7.00")),
        (["7"], "double precision", 7.0),
        (pa.array([bytes(16)], pa.uuid()), "uuid", str(uuid.UUID(int=0))),
        (pa.array([0], pa.decimal128(38, 10)), "varchar(40)", "0.0000000000"),
        ([datetime(2024, 1, 2)], "date", date(2024, 1, 2)),
        ([datetime(2024, 1, 2, 9)], "timestamp with time zone", datetime(2024, 1, 2, tzinfo=UTC)),
        ([0.125], "decimal(5,2)", None),
        ([1e300], "real", None),
        ([2], "boolean", None),
        (["0x10"], "int", None),
        ([19_000], "date", None),
        ([datetime(2024, 1, 2, 3)], "date", None),
        ([1], "int unsigned", None),
    ],
)
def test_type_option_is_exact_or_refused(files, values, kind, expected):
    data, options = parquet({"v": values}), {"types": {"v": kind}}
    if expected is None:
        assert "--type" in str(files.error(data, **options))
    else:
        assert not files.load(data, timezone="Asia/Tokyo" if "zone" in kind else None, **options).warnings
        assert repr(files.rows()) == repr([(expected,)])


def folder(root, contents):
    for name, content in contents.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_bytes(content.encode() if isinstance(content, str) else content)
    return root


@quick_cover
@pytest.mark.parametrize("pattern", ["", "**", "*/*/part-*"])
@pytest.mark.parametrize(
    ("suffix", "encode"),
    [
        ("csv", "id\n{}\n".format),
        ("json", '{{"id":{}}}\n'.format),
        ("snappy.parquet", lambda n: parquet({"id": pa.array([n], "int32" if n == 1 else "int64")})),
    ],
)
def test_partitioned_folder(store, files, tmp_path, suffix, encode, pattern):
    contents = {
        f"year=2024/at=a%2Fb%3A/part-0.{suffix}": encode(1),
        f"year=2024/at=a%2Fb%3A/.part-0.{suffix}.crc": "crc",
        f"year=__HIVE_DEFAULT_PARTITION__/at=NA/part-0.{suffix}": encode(2),
        "_SUCCESS": "",
    }
    assert not crescando.load_file(store, folder(tmp_path, contents) / pattern, "t").warnings
    assert files.rows() == [(1, 2024, "a/b:"), (2, None, "NA")]


def test_skipped_file_and_replaced_column_are_reported(store, files, tmp_path):
    root = folder(tmp_path, {"README.md": "notes", "k=1/a.csv": "k,v\n2,x\n"})
    skipped, replaced = crescando.load_file(store, root, "t").warnings
    assert "README.md" in skipped
    assert "column 'k'" in replaced
    assert files.rows() == [("x", 1)]


def test_all_files_decide_a_type_and_messages_name_the_file(store, files, tmp_path):
    contents = {"m=01/a.csv": "id,v\n1,5\n", "m=10/b.csv": "v,id\n6,2\nx,3\n", "m=10/c.csv": ""}
    (warning,) = crescando.load_file(store, folder(tmp_path, contents), "t").warnings
    assert "b.csv, line 3, column 'v'" in warning
    assert files.rows() == [(1, "5", "01"), (2, "6", "10"), (3, "x", "10")]


@pytest.mark.parametrize(
    ("contents", "message"),
    [
        ({"a.csv": "id\n1\n", "b.csv": "id\n2\n1\n"}, r"b.csv, line 3.*also on .*a.csv, line 2"),
        ({"a.csv": "id,v\n1,1\n", "b.csv": "id,v\n2,2\n3\n"}, "b.csv, line 3.*expected 2"),
        ({"a.csv": "id\n1\n", "b.jsonl": '{"id":2}'}, "different formats"),
        ({"a.csv": "id\n1\n", "k=1/b.csv": "id\n2\n"}, "folders define"),
        ({"a.parquet": parquet({"id": [1]}), "b.parquet": parquet({"id": ["x"]})}, "b.parquet.*earlier file"),
        ({"a.parquet": parquet({"id": [1]}), "_delta_log/0.json": "{}"}, "Delta Lake"),
    ],
)
def test_folder_errors(store, tmp_path, contents, message):
    with pytest.raises(FileError, match=message):
        crescando.load_file(store, folder(tmp_path, contents), "t", key="id")
    assert not store.tables()


def test_int96_timestamps_written_by_spark_are_instants(tmp_path):
    seen = datetime(2013, 1, 1, 5, tzinfo=UTC)
    table = pa.table({"seen": [seen]}, metadata={"org.apache.spark.version": "4.1.0"})
    with pq.ParquetWriter(
        tmp_path / "a.parquet", table.schema, use_deprecated_int96_timestamps=True, store_schema=False
    ) as writer:
        writer.write(table)
        writer.add_key_value_metadata(table.schema.metadata)
    with crescando.open() as store:
        assert not crescando.load_file(store, tmp_path / "a.parquet", "t").warnings
        assert store.sql("SELECT seen FROM t").rows() == [(seen,)]
