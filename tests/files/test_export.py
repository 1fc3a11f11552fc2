import csv
import io
import json
import os
import random
from datetime import UTC, date, datetime
from decimal import Decimal
from itertools import zip_longest

import duckdb
import pandas as pd
import pytest

import crescando
from crescando import ColumnDef, DataType, TableSchema
from crescando.client.data.inference import infer_type
from crescando.errors import FileError
from crescando.files import write_answer
from tests.tiny_pages import tiny_pages

FORMULAS = ["=1+1", "-2+3", "+A1", "@x", "\t=1", " =1", "'=1", "''-1"]
NO_FORMULAS = ["+4930123", "-5.2", "-1,234.5", "-1e-3", "-5%", "+49 (30) 123", " -2", "-", "--", "\tx", "a=1"]
COLUMNS = {
    "=Name ": ["", "NA", "\\N", " ", 'a,"b"\r\n;', "é\0\\", "Total", "'a", *FORMULAS],
    "Id": [-(2**63), 2**63 - 1],
    "digits": ["12", "34"],
    "whole": [1.0, 1e15],
    "x": [0.1 + 0.2, 1.234, 5e-324, 1.7e308, 2.0**62, float("nan"), float("-inf")],
    "money": [Decimal("123456789.123456789"), Decimal("0E-9")],
    "ok": [True, False],
    "day": [date(1, 1, 1), date(9999, 12, 31)],
    "at": [datetime(1969, 1, 1, 2, 3, 4, 5, UTC)],
    "2024": [datetime(2024, 1, 1)],
    "blob": [b"", b"\0\xff"],
}


def contents(store, name):
    answer = store.table(name).select()
    return answer.names, answer.types, sorted(map(repr, answer.rows()))


def create(store, columns):
    definitions = [crescando.ColumnDef(name, infer_type(name, values)) for name, values in columns.items()]
    table = store.create_table(crescando.TableSchema("a", tuple(definitions), ""))
    table.insert([*zip_longest(*columns.values()), (None,) * len(columns)]).result()
    return table


@pytest.mark.parametrize(
    "suffix", ["csv", "tsv.gz", "jsonl.zst", "parquet", "csv.bz2", "csv.xz", "parquet.zip", "raw.csv"]
)
def test_export_loads_back(store, tmp_path, suffix):
    table, path, raw = create(store, COLUMNS), tmp_path / f"out.{suffix}", "raw" in suffix
    expected = contents(store, "a")
    assert crescando.export_file(store, table, path, raw=raw).rows == 17
    table.delete(None).result()
    for name in ("a", "new"):
        crescando.load_file(store, path, name, raw=raw, types={"blob": "bytes"} if "json" in suffix else {})
        assert contents(store, name) == expected


@pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet"])
def test_single_column_and_empty_table_load_back(store, tmp_path, suffix):
    table, path = create(store, {"V": ["", "a;b", "c;d"]}), tmp_path / f"out.{suffix}"
    crescando.export_file(store, table.select(), path)
    crescando.load_file(store, path, "b")
    assert contents(store, "b") == contents(store, "a")
    table.delete(None).result()
    crescando.export_file(store, table, path)
    assert crescando.load_file(store, path, "a").rows == 0


def written(answer, format, **options):
    stream = io.BytesIO()
    write_answer(answer, stream, format, **options)
    return io.StringIO(stream.getvalue().decode(), newline="")


@pytest.mark.parametrize("prefix", ["'", ""])
def test_formulas_are_escaped_in_strings_and_names_only(store, prefix):
    answer = create(store, {"=h": FORMULAS, "n": [-1] * 8}).select(where="n < 0")
    header, *rows = csv.reader(written(answer, "csv", raw=not prefix))
    assert header == [prefix + "=h", "n"]
    assert sorted(rows) == sorted([prefix + each, "-1"] for each in FORMULAS)


def read_by_peers(path):
    """Return the rows that pandas and DuckDB read with default options."""
    frame = pd.read_csv(path, sep="\t" if path.suffix == ".tsv" else ",").astype(object)
    with duckdb.connect() as connection:
        rows = connection.read_csv(str(path)).fetchall()
    assert list(frame.where(frame.notna(), None).itertuples(index=False, name=None)) == rows
    return rows


@pytest.mark.parametrize("suffix", ["csv", "tsv"])
def test_only_formulas_are_escaped(store, tmp_path, suffix):
    path = tmp_path / f"out.{suffix}"
    table = create(store, {"s": NO_FORMULAS, "n": list(range(len(NO_FORMULAS)))})
    crescando.export_file(store, table.select(order_by=["n"]), path)
    assert read_by_peers(path) == table.select(order_by=["n"]).rows()
    assert "'" not in path.read_text()
    assert not crescando.load_file(store, path, "b").warnings
    assert contents(store, "b") == contents(store, "a")


def test_a_single_column_of_numerals_loads_back_as_strings(store, tmp_path):
    table = create(store, {"s": ["-5.2", "-7.0"]})
    crescando.export_file(store, table, tmp_path / "out.csv")
    crescando.load_file(store, tmp_path / "out.csv", "b")
    assert contents(store, "b") == contents(store, "a")


@pytest.mark.parametrize("suffix", ["csv", "tsv"])
@pytest.mark.parametrize(
    ("early", "late"), [("plain", "+4930123"), (None, "a,\tb"), ("plain", 'say "hi"'), ("plain", "a\nb")]
)
def test_peers_read_a_file_that_needs_its_first_quote_late(store, tmp_path, suffix, early, late):
    path = tmp_path / f"out.{suffix}"
    table = create(store, {"n": list(range(21_001)), "s": [early] * 21_000 + [late]})
    answer = table.select(order_by=["n"])
    crescando.export_file(store, answer, path)
    assert read_by_peers(path) == answer.rows()
    crescando.load_file(store, path, "b")
    assert contents(store, "b") == contents(store, "a")


def test_random_strings_load_back_and_no_formula_is_bare(store, tmp_path):
    rng, path = random.Random(1), tmp_path / "out.csv"
    strings = ["".join(rng.choices("''+-=@ \t\r\n\xa0\0\",.(1e＝A", k=rng.randrange(6))) for _ in range(5000)]
    crescando.export_file(store, create(store, {"s": strings, "n": list(range(5000))}), path)
    with path.open(newline="") as file:
        fields = [field.strip() for field, _ in csv.reader(file)]
    assert not [x for x in fields if x.startswith(("=", "+", "-", "@", "＝")) and "A" in x]
    assert "removed apostrophes that escape formulas in 's'" in str(crescando.load_file(store, path, "b"))
    assert contents(store, "b") == contents(store, "a")


def test_json_is_strict(store):
    lines = written(create(store, COLUMNS).select(), "jsonl")
    assert {"NaN", "-Infinity", 1.234} < {json.loads(line, parse_constant=pytest.fail)["x"] for line in lines}


def test_export_reads_one_position_and_replaces_atomically(store, tmp_path):
    table, path = create(store, {"n": list(range(500))}), tmp_path / "out.csv"
    path.write_text("old")
    path.chmod(0o600)

    def fail(n_rows):
        raise OSError(28, "No space left on device")

    with pytest.raises(FileError, match="No space"):
        crescando.export_file(store, "a", path, progress=fail)
    with pytest.raises(FileError, match="--format"):
        crescando.export_file(store, "a", tmp_path / "out.xlsx")
    assert [each.read_text() for each in tmp_path.iterdir()] == ["old"]

    crescando.export_file(store, "a", path, progress=lambda _: table.delete(None).result())
    assert len(path.read_text().splitlines()) == 502
    assert path.stat().st_mode & 0o777 == 0o600


@pytest.mark.parametrize("suffix", ["csv.gz", "jsonl", "parquet"])
def test_a_table_a_view_and_a_stream_are_written_page_by_page(store, tmp_path, suffix):
    create(store, {"n": list(range(60)), "s": [f"row {n}" for n in range(60)]})
    store.sql("CREATE VIEW v AS SELECT * FROM a")
    with tiny_pages():
        for at, source in enumerate(["a", "v", store.stream("SELECT * FROM a")]):
            path, steps = tmp_path / f"{at}.{suffix}", []
            assert crescando.export_file(store, source, path, progress=steps.append).rows == 61
            assert len(steps) > 2
            crescando.load_file(store, path, f"b{at}")
            assert contents(store, f"b{at}") == contents(store, "a")
    store.sql("DROP VIEW v")


def test_a_view_keeps_its_decimals_in_parquet(store, tmp_path):
    import pyarrow.parquet as pq

    numbers = [Decimal(n) for n in range(59)] + [Decimal("0.125")]
    store.sql("CREATE TABLE a (x vardecimal)")
    store.table("a").insert([(each,) for each in numbers]).result()
    store.sql("CREATE VIEW v AS SELECT * FROM a")
    with tiny_pages():
        crescando.export_file(store, "v", tmp_path / "out.parquet")
    store.sql("DROP VIEW v")
    assert sorted(pq.read_table(tmp_path / "out.parquet")["x"].to_pylist()) == sorted(numbers)


@pytest.mark.parametrize("suffix", ["parquet", "csv.gz", "csv.bz2", "csv.xz", "csv.zip", "csv.zst"])
def test_a_failed_export_to_a_pipe_does_not_look_complete(store, tmp_path, suffix):
    create(store, {"n": list(range(60))})
    pipe, received = tmp_path / f"pipe.{suffix}", tmp_path / f"received.{suffix}"
    os.mkfifo(pipe)

    def fail(n_rows):
        if n_rows > 30:
            raise OSError(5, "Input/output error")

    with open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb") as reader, tiny_pages():
        with pytest.raises(FileError, match="Input/output"):
            crescando.export_file(store, "a", pipe, progress=fail)
        received.write_bytes(reader.read())
    with pytest.raises(FileError):
        crescando.load_file(store, received, "b")


@pytest.mark.parametrize("name", ["Mixed Case", "user", 'a"b.c', "x" * 100, "postgres/public.Elsewhere"])
def test_a_table_of_any_name_and_database_keeps_its_names_and_types(store, tmp_path, name):
    columns = ColumnDef("Small", DataType.INT8), ColumnDef("y" * 100, DataType.STRING)
    store.create_table(TableSchema(name, columns, "")).insert([{"Small": 1, "y" * 100: "a"}]).result()
    crescando.export_file(store, name.lower(), tmp_path / "t.parquet")
    frame = pd.read_parquet(tmp_path / "t.parquet")
    assert (frame.to_dict("list"), frame["Small"].dtype) == ({"Small": [1], "y" * 100: ["a"]}, "int8")
