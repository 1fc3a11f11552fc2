"""Existing tables, atomicity and Parquet."""

import io
from datetime import datetime
from decimal import Decimal

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import crescando
from crescando.errors import FileError
from crescando.files.delimited import DelimitedReader

MANY = "id,v\n" + "".join(f"{n},same\n" for n in range(100))


def parquet(columns, **options):
    buffer = io.BytesIO()
    pq.write_table(pa.table(columns), buffer, row_group_size=2, **options)
    return buffer.getvalue()


def test_existing_table_determines_names_and_types(store, files):
    store.create_table("t", like={"id": [1], "zipCode": ["a"], "n": [1]}, primary_key="id")
    report = files.load("Zip Code,ID\n1.50,007\n")
    assert not report.created
    assert report.warnings == ("columns that the file lacks are NULL: n",)
    files.load("8,x,NA\n", header=False)
    assert files.rows() == [(7, "1.50", None), (8, "x", None)]

    assert "line 3, column 'n': 'x' is not a valid int64" in str(files.error("id,n\n1,1\n2,x\n"))
    assert "line 3, column 'id': duplicate key '7', already in" in str(files.error("id\n1\n7\n"))
    assert "--ignore 'more'" in str(files.error("id,more\n1,2\n"))
    assert "NOT NULL" in str(files.error("n\n1\n"))
    assert "another primary key" in str(files.error("id,n\n1,1\n", key="n"))

    assert files.load("id,n\n7,1\n9,1\n", on_conflict="keep").rows == 1
    assert files.load("id,n\n8,1\n8,2\n", on_conflict="replace").rows == 2
    assert files.rows() == [(7, "1.50", None), (8, None, 2), (9, None, 1)]


@pytest.mark.own_placement("asserts that the rows are spread", under="reference")
def test_clean_file_is_read_once_and_spread_without_a_key(store, files, small_blocks, monkeypatch):
    passes, batches = [], DelimitedReader.batches
    monkeypatch.setattr(DelimitedReader, "batches", lambda self: passes.append(1) or batches(self))
    files.load(MANY, ignore="id")
    assert len(passes) == 1
    with store.pin("t") as pinned:
        sizes = [sum(map(len, store.read_pinned(pinned.ticket, part))) for part in pinned.parts("t")]
    assert max(sizes) < sum(sizes) == 100


@pytest.mark.parametrize("has_writer", [False, True])
def test_interrupt_drops_the_table_unless_another_client_wrote_to_it(store, files, small_blocks, has_writer):
    def interrupt(done, total):
        assert store.table("t").count() == 0
        if has_writer:
            store.session("other").table("t").insert({"id": -1}).result()
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        files.load(MANY, progress=interrupt)
    assert (store.tables() and files.rows()) == ([(-1, None)] if has_writer else ())


def test_paths(store, tmp_path):
    for path, problem in (
        (tmp_path / "no", "cannot open"),
        (tmp_path, "no data files"),
        (tmp_path / "*.csv", "pattern"),
        ("file:///a", "local"),
    ):
        with pytest.raises(FileError, match=problem):
            crescando.load_file(store, path, "t")


def test_parquet_types_depend_on_every_row(files):
    columns = {
        "id": pa.array([1, 2, 3], pa.uint64()),
        "big": pa.array([1, 2, 2**63], pa.uint64()),
        "wide": pa.array([1, 2, Decimal("1234567890123456.5")], pa.decimal128(38, 18)),
        "kind": pa.array(["a", None, "NA"]).dictionary_encode(),
        "end": [datetime(9999, 12, 31)] * 3,
    }
    files.load(parquet(columns, use_deprecated_int96_timestamps=True), "in")
    assert files.rows()[2] == (3, Decimal(2**63), Decimal("1234567890123456.5"), "NA", datetime(9999, 12, 31))


def test_parquet_errors(files):
    data = parquet({"id": [1, 2, 1], "at": pa.array([0, 0, 1], pa.timestamp("ns")), "list": [[1]] * 3})
    assert "row 2, column 'id'" in str(files.error(data, ignore="list", types={"id": "boolean"}))
    assert "also on row 1" in str(files.error(data, ignore=["list", "at"], key="id"))
    assert "truncated" in str(files.error(data[:-9]))
    assert files.load(data, ignore="list", types={"at": "timestamp_ntz"}).rows == 3
