"""Every registered type keeps its values on every path into and out of a store."""

import shutil
from datetime import UTC, datetime, time, timedelta
from decimal import Decimal
from ipaddress import ip_address
from itertools import count

import numpy as np
import pandas as pd
import polars as pl
import pyarrow as pa
import pytest

import crescando
from crescando import Answer, DataType, Interval, col
from crescando.errors import CrescandoError, FileError, TypeMismatchError
from crescando.testing.conformance import check_engine
from crescando.tools.cli.output import TableLayout
from tests.catalog.datatypes.values import BEYOND_ARROW, KINDS, NAMES, fill, schema_of, stored, values_of
from tests.scale import full_only
from tests.sql.paths import BOTH_PATHS

_NUMBERS = count()


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        fill(opened, "plain")
        fill(opened, "extreme", is_extreme=True)
        yield opened


def empty(store, kinds=KINDS):
    return store.create_table(schema_of(f"t{next(_NUMBERS)}", kinds))


@pytest.mark.parametrize("kind", KINDS, ids=lambda kind: kind.value)
def test_values_are_rows_constants_and_parameters(store, kind):
    table, name, values = empty(store, [kind]), NAMES[kind], values_of(kind)
    writes = [
        lambda n, value: table.insert({"id": n, name: value}).result(),
        lambda n, value: table.upsert((n, value)).result(),
        lambda n, value: table.update(col("id") == n, {name: value}).result(),
        lambda n, value: store.sql(f"UPDATE {table.name} SET {name} = ? WHERE id = ?", (value, n)),
        lambda n, value: store.sql(
            f"INSERT INTO {table.name} VALUES (?, ?) ON CONFLICT (id) DO UPDATE SET {name} = excluded.{name}",
            (n, value),
        ),
    ]
    for write in writes:
        values = values[::-1]
        for n, value in enumerate(values):
            write(n, value)
        assert repr(table.select(order_by="id").column(name)) == repr(values)
    query = f"SELECT count(*) FROM {table.name} WHERE {name}"
    for value in values_of(kind)[:3]:
        n = values.count(value)
        assert table.count(col(name) == value) == table.count(col(name).isin([value])) == n
        assert store.sql(f"{query} = ? AND {name} IN (?)", (value, value)).rows() == [(n,)]
        if not kind.descriptor.element:  # A list of arrays would have two dimensions.
            assert store.sql(f"{query} IN ?", ([value],)).rows() == [(n,)]


@pytest.mark.parametrize(
    ("source", "convert"),
    [
        *(("plain", x) for x in (Answer.to_arrow, Answer.to_polars, Answer.to_pandas, Answer.to_numpy)),
        *(("extreme", x) for x in (Answer.rows, Answer.dicts, Answer.to_numpy, lambda answer: answer)),
    ],
)
def test_results_can_be_inserted_and_loaded(store, source, convert):
    original, inserted, loaded = store.table(source), empty(store), empty(store)
    inserted.insert(convert(original.select())).result()
    with store.begin_load(loaded.name, job=loaded.name) as load, store.stage(load.ticket, 0, 0) as part:
        part.write(convert(original.select()))
        load.commit([part.finish()])
    assert stored(inserted) == stored(loaded) == stored(original)
    convert(original.select(where="id < 0"))
    convert(original.select(where="id = 3"))


@pytest.mark.parametrize(
    ("source", "format"), [("extreme", "csv"), ("extreme", "tsv"), ("plain", "jsonl"), ("plain", "parquet")]
)
def test_exported_files_load(store, tmp_path, source, format):
    path, copy = tmp_path / f"rows.{format}", empty(store)
    crescando.export_file(store, source, path)
    assert not crescando.load_file(store, path, copy.name).warnings
    crescando.load_file(store, path, format, types={name: kind.value for kind, name in NAMES.items()})
    assert stored(copy) == stored(store.table(format)) == stored(store.table(source))


def test_fields_as_other_programs_write_them(store, tmp_path):
    table = empty(store, map(DataType, ("time", "interval", "int32[]", "vardecimal")))
    lines = ";".join(table.schema.column_names), "1;9:30;2\xa0days;[10.0, null];1.234,50"
    (tmp_path / "rows.csv").write_text("\n".join(lines), encoding="utf-8")
    crescando.load_file(store, tmp_path / "rows.csv", table.name)
    assert table.select().rows() == [(1, time(9, 30), timedelta(2), [10, None], Decimal("1234.50"))]


@full_only
def test_the_engines_agree():
    assert "migration" in check_engine("scan", seeds=[0], all_types=True)


def test_feeds_and_transactions(store):
    table, source = empty(store), store.table("extreme")
    expected = repr(source.select(order_by="id").rows())
    with table.subscribe() as feed, store.session("writer") as session:
        next(feed)
        session.sql("BEGIN")
        session.sql(f"INSERT INTO {table.name} SELECT * FROM extreme")
        assert repr(session.sql(f"SELECT * FROM {table.name} ORDER BY id").rows()) == expected
        session.sql("COMMIT")
        assert repr(sorted(next(feed).upserts.rows())) == expected


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_logs_checkpoints_backups_and_range_moves(store, tmp_path, engine):
    expected = stored(store.table("extreme"))
    with crescando.open(tmp_path / "closed", engine=engine) as first:
        fill(first, "t", is_extreme=True)
        shutil.copytree(tmp_path / "closed", tmp_path / "crashed")
        crescando.backup(first, tmp_path / "backup")
    assert list(tmp_path.glob("closed/**/*.rows"))
    assert not list(tmp_path.glob("crashed/**/*.rows"))
    for name in ("closed", "crashed"):
        with crescando.open(tmp_path / name, engine=engine) as reopened:
            assert stored(reopened.table("t")) == expected
    with crescando.open(storages=2, replication=2, engine=engine) as several:
        crescando.restore(several, tmp_path / "backup")
        several.cluster.start_storage()
        several.cluster.expand().result(120)
        assert stored(several.table("t")) == expected


@pytest.mark.parametrize(("kind", "value"), BEYOND_ARROW.items())
def test_arrow_refuses_what_it_would_change_but_the_shell_prints_it(store, kind, value):
    name = NAMES[DataType(kind)]
    answer = store.sql(f"SELECT {name} FROM extreme WHERE id = 4")
    with pytest.raises(TypeMismatchError, match=f"column '{name}'.*as a string"):
        answer.to_arrow()
    assert list(TableLayout(None).lines([answer.slice(0, 1)]))[2] == (
        '{"1 mon"}' if kind == "interval[]" else str(value)
    )
    assert repr(answer.to_pandas()[name][0]) == repr(answer.rows()[0][0])


@pytest.mark.parametrize(
    ("values", "kind", "first"),
    [
        ([time(1)], "time", time(1)),
        (pl.Series([time(1)]), "time", time(1)),
        (pa.array([3600], pa.time32("s")), "time", time(1)),
        (np.array([2], "timedelta64[D]"), "interval", timedelta(2)),
        (pd.Series([pd.Timedelta(hours=-1), None]), "interval", timedelta(hours=-1)),
        (pa.array([(1, 2, 3000)], pa.month_day_nano_interval()), "interval", Interval.of(1, 2, 3)),
        ([[1], [], None, [2.5]], "float64[]", [1.0]),
        (pd.Series([np.array([1, 2]), None]), "int64[]", [1, 2]),
        (pa.array([[0], [1], None], pa.list_(pa.int16(), 1))[1:], "int16[]", [1]),
        (pl.Series([["a", None]]), "string[]", ["a", None]),
        ([[Decimal("1.50")]], "vardecimal[]", [Decimal("1.50")]),
        (pa.array([Decimal(1)], pa.decimal128(38, 2)), "decimal(18,2)", Decimal("1.00")),
        ([Decimal(10**20)], "decimal(38,0)", Decimal(10**20)),
        ([Decimal(10**40)], "vardecimal", Decimal(10**40)),
        ([ip_address("192.0.2.1")], "string", "192.0.2.1"),
    ],
)
def test_inference(store, values, kind, first):
    rows = {"id": range(len(values)), "x": values}
    table = store.create_table(f"t{next(_NUMBERS)}", like=rows, primary_key="id")
    table.insert(rows).result()
    assert table.schema.column("x").type.value == kind
    assert repr(table.select("x", "id = 0").rows()) == repr([(first,)])


@pytest.mark.parametrize(
    ("kind", "values", "problem"),
    [
        ("decimal(19,4)", [1, Decimal("0.00001")], "after the point"),
        ("decimal(19,4)", pa.array(["1", "1", "0.00001"]), "after the point"),
        ("decimal(19,4)", np.array([1, 10**15]), "overflow"),
        ("time", [time(1), time(1, tzinfo=UTC)], "not a valid time"),
        ("time", pa.array([0, 1], pa.time64("ns")), "microsecond"),
        ("interval", pa.array([0, 0, 1], pa.duration("ns")), "microsecond"),
        ("interval", [None, 5], "not interval"),
        ("inet", ["::1", "::g"], "inet"),
        ("int8[]", pa.array([[1, 2, 3], None, [128]]), "out of range"),
        ("int32[]", [[1], [1.5]], "not int32"),
        ("int32[]", [[1], [[1]]], "one dimension"),
        ("int32[]", [[1], 1], "pass a list"),
        ("int32", [1, [1]], "a list is not"),
    ],
)
def test_an_invalid_value_is_located(store, kind, values, problem):
    name = NAMES[DataType(kind)]
    with pytest.raises(TypeMismatchError, match=f"column '{name}', row {len(values) - 1}: .*{problem}"):
        store.table("plain").insert({"id": range(len(values)), name: values})


@pytest.mark.parametrize(
    ("kind", "field"),
    [
        ("time", "25:00"),
        ("interval", "soon"),
        ("int32[]", "[[1]]"),
        ("int32[]", "{x}"),
        ("decimal(19,4)", "0.00001"),
    ],
)
def test_an_invalid_field_is_located(store, tmp_path, kind, field):
    name = NAMES[DataType(kind)]
    (path := tmp_path / "rows.csv").write_text(f"id,{name}\n8,\n9,{field}\n")
    with pytest.raises(FileError) as raised:
        crescando.load_file(store, path, "plain")
    assert (raised.value.line, raised.value.column) == (3, name)


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("INTERVAL '1 month 36 hours'", Interval.of(1, 0, 36 * 3_600_000_000)),
        ("INTERVAL (id + 2) DAY", timedelta(2)),
        ("-c_interval / 2 + INTERVAL 13 HOUR = INTERVAL 0 DAY", True),
        ("2 * c_interval - c_interval", timedelta(1, hours=2)),
        ("c_time + INTERVAL 13 HOUR", time(1)),
        ("c_interval + c_date", datetime(2000, 1, 2, 2)),
        ("c_timestamp - c_interval", datetime(1999, 12, 30, 22, tzinfo=UTC)),
        ("c_timestamp - c_timestamp < INTERVAL 1 DAY", True),
        ("c_decimal_19_4 < 0.00011 AND c_decimal_19_4 NOT IN (0.00011)", True),
    ],
)
def test_expressions_with_intervals_and_wide_decimals(store, expression, expected):
    for run in BOTH_PATHS:
        assert repr(run(store, f"SELECT {expression} FROM plain WHERE id = 0").rows()) == repr([(expected,)])


def test_intervals_are_parameters(store):
    query = "SELECT c_timestamp + ?, c_interval - ? FROM plain WHERE c_int32_array = ?"
    assert [x.value for x in store.describe(query).parameters] == ["interval", "interval", "int32[]"]
    rows = store.sql(query, (Interval.of(months=1), timedelta(1), [1])).rows()
    assert rows == [(datetime(2000, 2, 1, tzinfo=UTC), timedelta(hours=2))]
    with pytest.raises(TypeMismatchError, match="times can be subtracted only"):
        store.table("plain").count("c_time - c_time < INTERVAL 1 DAY")


def test_a_table_like_a_result_has_its_types(store):
    copy = store.create_table("alike", like=store.table("extreme").select(), primary_key="id")
    assert copy.select().types[1:] == tuple(KINDS)


def test_enums_and_domains_are_checked_and_restored(tmp_path):
    with crescando.open() as first:
        first.sql("CREATE TYPE mood AS ENUM ('sad', 'glad')")
        first.sql("CREATE DOMAIN positive AS int CHECK (VALUE > 0)")
        first.sql("CREATE TABLE t (id positive PRIMARY KEY, one mood, many mood[])")
        first.table("t").insert({"id": 1, "one": "sad", "many": ["glad"]}).result()
        crescando.backup(first, tmp_path / "backup")
    with crescando.open() as second:
        crescando.restore(second, tmp_path / "backup")
        table, path = second.table("t"), tmp_path / "rows.jsonl"
        for row in ({"id": 0}, {"id": 2, "one": "mad"}, {"id": 2, "many": ["mad"]}):
            pl.DataFrame([row]).write_ndjson(path)
            with pytest.raises(CrescandoError, match=r"mood|positive"):
                crescando.load_file(second, path, "t")
            for rows in (row, pl.DataFrame([row])):
                with pytest.raises(CrescandoError, match=r"mood|positive"):
                    table.insert(rows).result()
        assert table.select().to_polars().rows() == [(1, "sad", ["glad"])]


@pytest.mark.parametrize("name", ["time", "interval", "inet", "vardecimal", "decimal(19,4)", "string[]"])
def test_keys(store, tmp_path, name):
    table, keys = f"t{next(_NUMBERS)}", values_of(DataType(name))[:3]
    store.sql(f"CREATE TABLE {table} (k {name} PRIMARY KEY, n INT)")
    for key in keys:
        store.table(table).insert((key, 1)).result()
    store.sql(f"INSERT INTO {table} VALUES (?, 2), (?, 2) ON CONFLICT (k) DO UPDATE SET n = 3", keys[:2])
    assert store.table(table).count("n = 3") == 2
    assert store.table(table).delete("k = ?", params=keys[:1]).result().affected == 1
    crescando.export_file(store, table, tmp_path / "rows.csv")
    with pytest.raises(FileError, match=r"line [23]"):
        crescando.load_file(store, tmp_path / "rows.csv", table)
