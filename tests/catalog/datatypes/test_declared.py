"""Nested values for JSON columns, ambiguous values in files, and normalisation of whole columns."""

import datetime as dt
import json
import random
import uuid
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal

import numpy as np
import pandas as pd
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

import crescando
from crescando import ColumnDef, DataType, TableSchema, col
from crescando.client.data.intake import convert_rows
from crescando.errors import FileError, TypeMismatchError
from crescando.sql.column_input import input_of
from tests.catalog.datatypes.spellings import KEY
from tests.scale import quick_cover


@pytest.fixture(scope="module")
def store():
    with crescando.open(storages=2) as opened:
        yield opened


def create(store, kind):
    store.sql("DROP TABLE IF EXISTS t")
    store.sql(f"CREATE TABLE t (n int, v {kind})")
    return store.table("t")


def stored(store):
    return [value for (value,) in store.sql("SELECT v FROM t ORDER BY n").rows()]


@pytest.fixture
def load(store, tmp_path):
    def run(suffix, values, **options):
        path, rows = tmp_path / f"in.{suffix}", [{"n": n, "v": each} for n, each in enumerate(values)]
        if suffix == "jsonl":
            path.write_text("\n".join(map(json.dumps, rows)))
        elif suffix == "parquet":
            pq.write_table(pa.Table.from_pylist(rows), path)
        else:
            getattr(pd.DataFrame(rows), "to_csv" if suffix == "csv" else "to_excel")(path, index=False)
        return crescando.load_file(store, path, "t", **options).warnings

    return run


@pytest.mark.parametrize("declared", ["uuid", "char(40)", "jsonb"])
def test_a_column_is_normalised_as_its_single_values_are(declared):
    column = ColumnDef("v", DataType.STRING, declared=declared, is_normalised=True)
    rng = random.Random(declared)

    def draw():
        key, letters = uuid.UUID(int=rng.getrandbits(128)), "".join(rng.choices("  é\t", k=rng.randrange(5)))
        if declared == "uuid":
            return rng.choice([None, str(key), str(key).upper(), key.hex, f"{{{key}}}"])
        return rng.choice([None, json.dumps({letters: 1, "": 2}) if declared == "jsonb" else letters])

    for size in (*range(30), 3_000):
        values = [draw() for _ in range(size)]
        for given in (values, pa.array(["skipped", *values])[1:]):
            (found,) = convert_rows(TableSchema("t", (column,), ""), {"v": given}).columns
            assert found.to_list() == list(map(input_of(column).stored, values))


def test_the_first_invalid_row_is_reported(store):
    table = create(store, "uuid")
    with pytest.raises(TypeMismatchError, match=r"column 'v', row 2: .*uuid: \"Z\""):
        table.insert(pa.table({"v": [None, KEY, "Z", "A", "Z"]}))
    assert table.count() == 0


def test_threads_cannot_duplicate_a_key(store):
    table = create(store, "uuid PRIMARY KEY")
    spellings = [KEY, KEY.upper(), uuid.UUID(KEY), uuid.UUID(KEY).bytes] * 5
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda key: table.upsert({"n": 0, "v": key}).result(), spellings))
    assert stored(store) == [KEY]


def test_dicts_and_structs_become_the_same_document(store):
    members = {
        "a": (Decimal("1.50"), "1.50"),
        "b": (b"\xff", '"\\\\xff"'),
        "c": (dt.datetime(2031, 3, 9, 1, tzinfo=dt.UTC), '"2031-03-09T01:00:00Z"'),
        "d": (dt.timedelta(seconds=-1.5), '"-PT1.5S"'),
        "e": ([[2.0, float("nan"), 1e-7]], '[[2.0, "NaN", 0.0000001]]'),
        "f": (np.array([1, 2]), "[1, 2]"),
        "g": ({'"': None}, '{"\\"": null}'),
    }
    table, rows = create(store, "jsonb"), {"n": [0, 1], "v": [{x: y for x, (y, _) in members.items()}, None]}
    for each in (rows, pa.table(rows)):
        table.insert(each).result()
    table.insert({"n": [2], "v": pa.array([[(7, "x")]], pa.map_(pa.int8(), pa.string()))}).result()
    document = "{" + ", ".join(f'"{x}": {y}' for x, (_, y) in members.items()) + "}"
    assert stored(store) == [document, document, None, None, '{"7": "x"}']


@pytest.mark.parametrize("value", [[], [1, "a"], [[1], [{"a": [2]}]], [{"a": 1}], {}, 5, 2.5, True], ids=repr)
def test_lists_and_scalars_fit_jsonb(store, value):
    table = create(store, "jsonb")
    for row in ({"n": 0, "v": "0"}, {"n": 1, "v": value}, (2, value)):
        table.insert(row).result()
    table.update(col("n") == 0, {"v": value}).result()
    assert stored(store) == [json.dumps(value)] * 3


@pytest.mark.parametrize(
    ("kind", "value"), [("text", {"a": 1}), ("jsonb", {"a": {1}}), ("jsonb", {"a": "\0"})]
)
def test_a_dict_that_does_not_fit_is_rejected(store, kind, value):
    with pytest.raises(TypeMismatchError, match="column 'v', row 0"):
        create(store, kind).insert([(0, value)])
    with pytest.raises(crescando.errors.StatementError):
        store.sql("INSERT INTO t VALUES (0, $1)", [value])


@pytest.mark.parametrize("declared", ["char(40)", "uuid", "json", "jsonb"])
def test_a_column_that_is_not_normalised_holds_any_string(store, declared):
    values = ["a ", KEY.upper(), KEY, '{"a":1}']
    columns = ColumnDef("n", DataType.INT32), ColumnDef("v", DataType.STRING, declared=declared)
    store.sql("DROP TABLE IF EXISTS t")
    table = store.create_table(TableSchema("t", columns, ""))
    table.insert(list(enumerate(values))).result()
    assert table.select(order_by="n").column("v") == values
    assert [table.count(col("v") == each) for each in values] == [1] * len(values)


@pytest.mark.parametrize(("kind", "padded"), [("varchar(2)[]", "a "), ("char(2)[]", "a ")])
def test_the_length_of_elements_is_enforced(store, load, kind, padded):
    table = create(store, kind)
    with pytest.raises(TypeMismatchError, match="too long"):
        table.insert((0, ["abc"]))
    with pytest.raises(FileError, match="too long"):
        load("jsonl", [["abc"]])
    table.insert((0, ["éé", "a   ", None])).result()
    assert stored(store) == [["éé", padded, None]]


def test_the_warning_for_null_names_the_stored_document(store, load):
    create(store, "jsonb")
    assert "loaded as JSON null" in load("csv", ["null", "{}"])[0]


def test_a_column_is_still_normalised_after_a_restart(tmp_path):
    with crescando.open(tmp_path) as first:
        create(first, "uuid")
    with crescando.open(tmp_path) as second:
        second.table("t").insert((0, KEY.upper())).result()
        assert stored(second) == [KEY]


def test_strings_of_a_json_file_in_a_jsonb_column(store, load):
    create(store, "jsonb")
    (warning,) = load("jsonl", ["word", "", "NA", None, 1.5, [1, "x"], '{"a":1}', "12"])
    assert "line 8, column 'v': '12' is a string" in warning
    assert stored(store) == ['"word"', '""', '"NA"', None, "1.5", '[1, "x"]', '{"a": 1}', "12"]


@pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet"])
def test_documents_survive_an_export(store, tmp_path, suffix):
    documents = ['"a"', '""', "null", None, "-1.50", "true", '{"a": []}']
    create(store, "jsonb").insert(list(enumerate(documents))).result()
    crescando.export_file(store, "t", tmp_path / f"t.{suffix}")
    create(store, "jsonb")
    crescando.load_file(store, tmp_path / f"t.{suffix}", "t")
    assert stored(store) == documents


def test_a_file_with_two_spellings_of_a_key_names_both_lines(store, load):
    create(store, "uuid PRIMARY KEY")
    with pytest.raises(FileError, match=r"line 3, column 'v': duplicate key .* also on line 2"):
        load("csv", [KEY.upper(), KEY.replace("-", "")])


def test_null_markers_are_null_in_a_uuid_column(store, load):
    create(store, "uuid")
    assert load("csv", ["N/A", f" {KEY} "]) == ()
    assert stored(store) == [None, KEY]


@quick_cover
@pytest.mark.parametrize("suffix", ["csv", "jsonl", "parquet", "xlsx"])
@pytest.mark.parametrize(
    ("kind", "values"), [("interval", ["1:30", "0", "0.5"]), ("interval[]", ["{1h,0.5}"])]
)
def test_a_bare_number_for_an_interval_has_a_warning(store, load, suffix, kind, values):
    create(store, kind)
    (warning,) = load(suffix, values)
    assert f"column 'v': '{values[-1]}' has no unit and was read as seconds" in warning


@pytest.mark.parametrize(
    ("suffix", "value"),
    [
        ("csv", "{2031-07-01 09:00,NULL}"),
        ("jsonl", ["2031-07-01T09:00:00", None]),
        ("jsonl", ["2031-07-01T07:00:00Z", None]),
        ("parquet", [dt.datetime(2031, 7, 1, 9), None]),
    ],
)
def test_the_time_zone_applies_to_elements(store, load, suffix, value):
    create(store, "timestamptz[]")
    assert load(suffix, [value, None], timezone="Europe/Rome") == ()
    assert stored(store) == [[dt.datetime(2031, 7, 1, 7, tzinfo=dt.UTC), None], None]


def test_an_ambiguous_local_element_is_reported(store, load):
    create(store, "timestamptz[]")
    values = [[], ["2031-03-30 02:30"]]
    with pytest.raises(FileError, match=r"line 2, column 'v': .* is not one instant in Europe/Rome"):
        load("jsonl", values, timezone="Europe/Rome")


@pytest.mark.parametrize("format_", ["csv", "jsonl", "parquet"])
@pytest.mark.parametrize("element", ["2031-03-29 02:30", "2031-03-29"])
def test_an_element_without_an_offset_needs_a_time_zone(store, load, format_, element):
    create(store, "timestamptz[]")
    with pytest.raises(FileError, match=r"column 'v': .* has no UTC offset; specify --timezone"):
        load(format_, [f'{{"2031-03-29 02:30Z",NULL,"{element}"}}'])


class Signs:
    def positions(self, column):
        return [0 if key.is_signed() else 1 << 63 for key in column]

    def ranges(self, low, high):
        return [(0 if low is None or low.is_signed() else 1 << 63, 1 << 63)]


@pytest.mark.parametrize("digits", [25, 45])
def test_a_partitioner_gets_wide_keys_as_decimals(store, digits):
    rows = {"k": [Decimal(-(10**digits)), Decimal(10**digits)]}
    table = store.create_table(f"wide{digits}", like=rows, primary_key="k", partition=Signs)
    table.insert(rows).result()
    assert [(table.count(col("k") == x), table.count(col("k") >= x)) for x in rows["k"]] == [(1, 2), (1, 1)]
