"""Writes: every kind of them, once and whole; and what cannot be written, told in one line."""

import datetime
import threading
from decimal import Decimal
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pyarrow as pa
import pytest
from pyspark.errors import AnalysisException, PySparkException

from crescando import Store, Table, col
from crescando.certificates import Authority
from crescando.cluster.embedded import Cluster
from crescando.errors import (
    ConstraintError,
    CrescandoError,
    LoadConflictError,
    SessionRefusedError,
    SpecError,
    StatementError,
    TypeMismatchError,
    UnknownColumnError,
    UnknownTableError,
    ValueTooLongError,
)
from crescando.spark import extract, load, lookup, table_schema, update_from
from crescando.spark.writing import combined
from tests.scale import full_only, quick_cases, scaled
from tests.spark.tables import fresh, keyed

if TYPE_CHECKING:
    from pyspark.sql import DataFrame, SparkSession

SCHEMA = "id bigint, amount bigint, note string"


@pytest.fixture
def table(store: Store[Cluster]) -> Table:
    return store.create_table(keyed(fresh("write")))


def rows(n: int, amount: int = 0, first: int = 0) -> list[tuple[int, int, str]]:
    return [(number, amount, f"n{number}") for number in range(first, first + n)]


def frame(
    spark: SparkSession, data: list[tuple[Any, ...]], schema: str = SCHEMA, parts: int = 3
) -> DataFrame:
    return spark.createDataFrame(data, schema).repartition(parts)


def there(table: Table) -> list[tuple[Any, ...]]:
    return table.select(["id", "amount", "note"], order_by=["id"]).rows()


def save(df: DataFrame, at: dict[str, str], table: Table, mode: str = "append", **options: str) -> None:
    df.write.format("crescando").mode(mode).options(**at, table=table.name, **options).save()


def test_a_frame_is_appended_updated_and_deleted(
    spark: SparkSession, at: dict[str, str], table: Table
) -> None:
    save(frame(spark, rows(200)), at, table)
    assert there(table) == rows(200)
    save(frame(spark, rows(20, 5, 190)), at, table, write="upsert")
    assert there(table) == rows(190) + rows(20, 5, 190)
    save(frame(spark, [(3, 7), (999, 7)], "id bigint, amount bigint"), at, table, write="update")
    assert there(table)[3] == (3, 7, "n3")
    save(frame(spark, [(number,) for number in range(100)], "id bigint"), at, table, write="delete")
    assert there(table) == rows(90, 0, 100) + rows(20, 5, 190)
    save(frame(spark, rows(5, 1)), at, table, "overwrite", confirm_overwrite=table.name)
    assert there(table) == rows(5, 1)
    save(frame(spark, [(9, "y")], "id bigint, note string"), at, table, columns="id,note")
    assert there(table)[5:] == [(9, None, "y")]


def test_rows_whose_key_exists_follow_the_rule(spark: SparkSession, at: dict[str, str], table: Table) -> None:
    first = load(frame(spark, rows(10)), table.name, **at)
    assert (first.inserted, first.is_repeat) == (10, False)
    kept = load(frame(spark, rows(10, 1, 5)), table.name, rule="keep", **at)
    assert (kept.inserted, kept.kept) == (5, 5)
    assert there(table) == rows(10) + rows(5, 1, 10)
    replaced = load(frame(spark, rows(10, 2, 10)), table.name, rule="replace", **at)
    assert (replaced.inserted, replaced.replaced) == (5, 5)
    assert there(table) == rows(10) + rows(10, 2, 10)
    with pytest.raises(LoadConflictError, match=r"3 rows have keys .*smallest: \(17,\)") as told:
        load(frame(spark, rows(10, 3, 17)), table.name, **at)
    assert told.value.n_conflicts == 3
    with pytest.raises(PySparkException, match="LoadConflictError: 3 rows have keys"):
        save(frame(spark, rows(10, 3, 17)), at, table)
    assert there(table) == rows(10) + rows(10, 2, 10)


def test_a_key_that_a_load_has_twice_is_told(spark: SparkSession, at: dict[str, str], table: Table) -> None:
    with pytest.raises(LoadConflictError, match=r"repeated in the load \(smallest: \(4,\)"):
        load(frame(spark, [*rows(50), (4, 1, "again")]), table.name, **at)
    assert there(table) == []


def test_an_update_tells_of_rows_that_are_missing(
    spark: SparkSession, at: dict[str, str], table: Table
) -> None:
    load(frame(spark, rows(10)), table.name, **at)
    outcome = update_from(frame(spark, [(3, 7), (99, 7)], "id bigint, amount bigint"), table.name, **at)
    assert (outcome.updated, outcome.missing) == (1, 1)


def test_a_job_is_done_once(spark: SparkSession, at: dict[str, str], table: Table) -> None:
    def once(epoch: int | None, job: str) -> bool:
        return load(frame(spark, rows(10)), table.name, write="upsert", job=job, epoch=epoch, **at).is_repeat

    assert [once(None, "nightly"), once(None, "nightly"), once(None, "weekly")] == [False, True, False]
    assert [once(epoch, "hourly") for epoch in (0, 1, 1, 0, 2)] == [False, False, True, True, False]
    assert there(table) == rows(10)
    with pytest.raises(SpecError, match="epoch requires job"):
        load(frame(spark, rows(1)), table.name, epoch=1, **at)


def test_a_frame_without_rows_is_a_load_of_none(
    spark: SparkSession, at: dict[str, str], table: Table
) -> None:
    nothing = spark.createDataFrame([], SCHEMA)
    assert load(nothing, table.name, **at).inserted == 0
    save(nothing, at, table)
    load(frame(spark, rows(3)), table.name, **at)
    load(nothing, table.name, write="overwrite", confirm_overwrite=table.name, **at)
    assert there(table) == []


def test_an_overwrite_is_seen_wholly_old_or_wholly_new(
    spark: SparkSession, at: dict[str, str], table: Table, store: Store[Cluster]
) -> None:
    n = 300
    load(frame(spark, rows(n, 0)), table.name, **at)
    is_over = threading.Event()
    seen: list[tuple[int, set[int]]] = []

    def look() -> None:
        with store.session(fresh("looker")) as session:
            looked = session.table(table.name)
            while not is_over.wait(scaled(0.01, 0)):
                amounts = looked.select(["amount"]).column("amount")
                seen.append((len(amounts), set(amounts)))

    looker = threading.Thread(target=look)
    looker.start()
    try:
        for amount in (1, 2):
            data = frame(spark, rows(n + amount, amount))
            save(data, at, table, "overwrite", confirm_overwrite=table.name)
        # One that fails leaves what was.
        broken = frame(spark, [*rows(n, 3), (None, 3, "x")])
        with pytest.raises(PySparkException, match="not nullable"):
            save(broken, at, table, "overwrite", confirm_overwrite=table.name)
    finally:
        is_over.set()
        looker.join()
    assert {(n_rows, frozenset(amounts)) for n_rows, amounts in seen} <= {
        (n + amount, frozenset({amount})) for amount in (0, 1, 2)
    }
    assert there(table) == rows(n + 2, 2)


BAD_FRAMES = [
    ("id bigint, amount bigint", (1, 2), TypeMismatchError, "is missing column 'note'"),
    (SCHEMA + ", extra int", (1, 2, "x", 3), UnknownColumnError, "has no column 'extra'"),
    ("id bigint, amount string, note string", (1, "2", "x"), TypeMismatchError, "cast it, as in"),
    ("id bigint, amount bigint, note array<string>", (1, 2, ["x"]), TypeMismatchError, "expects string"),
]


@pytest.mark.parametrize(("schema", "row", "error", "text"), scaled(BAD_FRAMES[:1], BAD_FRAMES))
def test_a_frame_that_does_not_fit_is_refused_on_the_driver(
    spark: SparkSession,
    at: dict[str, str],
    table: Table,
    schema: str,
    row: tuple[Any, ...],
    error: type[Exception],
    text: str,
) -> None:
    bad = spark.createDataFrame([row], schema)
    with pytest.raises(error, match=text):
        load(bad, table.name, **at)
    with pytest.raises(PySparkException, match=text) as told:
        save(bad, at, table)
    assert error.__name__ in str(told.value).splitlines()[0]
    assert there(table) == []


@full_only
def test_null_in_a_key_is_told_with_its_partition(
    spark: SparkSession, at: dict[str, str], table: Table
) -> None:
    bad = frame(spark, [*rows(20), (None, 1, "x")])
    with pytest.raises(
        TypeMismatchError, match=r"^nothing was written .*: partition \d: column 'id' is not null"
    ):
        load(bad, table.name, **at)
    with pytest.raises(PySparkException, match="column 'id' is not null") as told:
        save(bad, at, table)
    assert "nothing was written" in str(told.value).splitlines()[0]
    assert there(table) == []


def test_a_wrong_address_certificate_or_table_is_reported(
    spark: SparkSession, at: dict[str, str], table: Table, tmp_path: Path
) -> None:
    one = frame(spark, rows(1))
    with pytest.raises(CrescandoError, match="no router of the cluster 'served' was found within"):
        load(one, table.name, url="crescando://127.0.0.1:1", tls=at["tls"], timeout_s=0.5)
    Authority.create(tmp_path / "other", cluster="served")
    with pytest.raises(SessionRefusedError) as told:
        load(one, table.name, url=at["url"], tls=tmp_path / "other")
    assert "\n" not in str(told.value)
    with pytest.raises(UnknownTableError, match="did you mean"):
        load(one, table.name + "x", **at)
    with pytest.raises(SpecError, match="a write needs the option url"):
        load(one, table.name)


@full_only
def test_an_invalid_job_name_is_reported(spark: SparkSession, at: dict[str, str], table: Table) -> None:
    one = frame(spark, rows(1))
    with pytest.raises(StatementError, match="job must be a name of 1 to"):
        load(one, table.name, job="x" * 1000, **at)
    with pytest.raises(PySparkException, match="option job must be a non-empty string"):
        save(one, at, table, job=" ")


BAD_MODES = [
    ("ignore", {}, 'cannot be written in the "Ignore" mode'),
    ("errorifexists", {}, 'cannot be written in the "ErrorIfExists" mode'),
    ("overwrite", {}, "confirm it with the option confirm_overwrite="),
    ("append", {"write": "overwrite"}, "confirm it with the option confirm_overwrite="),
    ("append", {"path": "x"}, "paths are not supported"),
    ("append", {"rul": "keep"}, "did you mean 'rule'"),
]


# Sampled because Spark restarts a Python worker after each error.
@quick_cases(every=2)
@pytest.mark.parametrize(("mode", "options", "text"), scaled(BAD_MODES[1:3], BAD_MODES))
def test_an_invalid_mode_is_reported(
    spark: SparkSession, at: dict[str, str], table: Table, mode: str, options: dict[str, str], text: str
) -> None:
    with pytest.raises(AnalysisException, match=text) as told:
        save(frame(spark, rows(1)), at, table, mode, **options)
    assert text in str(told.value).splitlines()[0]
    assert there(table) == []


def test_rows_are_written_from_for_each_batch(
    spark: SparkSession, at: dict[str, str], table: Table, tmp_path: Path
) -> None:
    """An epoch that Spark gives twice is loaded once."""
    frame(spark, rows(30)).write.parquet(str(tmp_path / "in"))
    outcomes = []

    def each(batch: DataFrame, epoch: int) -> None:
        outcomes.extend(load(batch, table.name, job="each", epoch=epoch, **at).is_repeat for _ in range(2))

    stream = spark.readStream.schema(SCHEMA).parquet(str(tmp_path / "in"))
    query = stream.writeStream.foreachBatch(each).trigger(availableNow=True).start()
    try:
        query.awaitTermination()
    finally:
        query.stop()
    assert outcomes == [False, True]
    assert there(table) == rows(30)
    assert table.count(col("amount") == 0) == 30


@full_only
def test_a_missing_table_is_created_and_takes_every_value_that_fits(spark, at, store):
    name, odd = fresh("created"), "`a.b, ``c```"
    # Clocks in New York skipped this time.
    wall = datetime.datetime(2024, 3, 10, 2, 30)

    def row(key, price, ratio):
        return spark.sql(f"SELECT TIMESTAMP_NTZ'{wall}' AS Wall, {key}, {price}, {ratio} AS {odd}")

    spark.conf.set("spark.sql.session.timeZone", "America/New_York")
    try:
        first = row("1L AS id", "12.5::decimal(38,18) AS price", "0.5D")
        writer = first.write.format("crescando").mode("append")
        writer.save(**at, table=name, create_table=True, primary_key="ID, wall, price")
        load(
            row("2::decimal(38,0) AS ID", "3 AS PRICE", "4"), name, create_table=True, primary_key="id", **at
        )
        load(row("3Y AS Id", "0.25 AS price", "NULL"), name, **at)
        for unfit in ("1e-19::decimal(38,19)", "1e21::decimal(38,0)"):
            with pytest.raises(TypeMismatchError, match=r"nothing was written.*'price'"):
                load(row("4 AS id", f"{unfit} AS price", "1"), name, **at)
        wanted = [(wall, 1, Decimal("12.5"), 0.5), (wall, 2, 3, 4.0), (wall, 3, Decimal("0.25"), None)]
        assert store.table(name).schema.primary_key == ("id", "Wall", "price")
        assert sorted(extract(spark, name, **at).collect()) == wanted
        wider = f"WALL timestamp_ntz, ID decimal(19,0), Price decimal(38,18), {odd} double"
        assert sorted(spark.read.format("crescando").schema(wider).load(**at, table=name).collect()) == wanted
        found = lookup(first, name, ["ID", "WALL", "Price"], columns={"A.B, `C`": "found"}, **at)
        assert found.collect() == [(*wanted[0], 0.5)]
    finally:
        spark.conf.set("spark.sql.session.timeZone", "UTC")


def test_a_table_like_a_frame_has_the_types_of_table_schema(spark, store):
    df = spark.sql("SELECT 1 AS id, now() AS at, localtimestamp() AS wall, 1::decimal(38,18) AS price")
    alike = store.create_table(fresh("alike"), like=df, primary_key="id").schema
    wanted = [("id", "int32"), ("at", "timestamp"), ("wall", "timestamp_ntz"), ("price", "decimal(38,18)")]
    for schema in (alike, table_schema("t", df, primary_key="id")):
        assert [(column.name, column.type.value) for column in schema.columns] == wanted


def test_an_upsert_of_some_columns_keeps_the_others_but_a_replacement_clears_them(spark, at, table):
    table.insert([{"id": number, "amount": 1, "note": "old"} for number in range(2)]).result()
    for key, mode in enumerate([{"write": "upsert"}, {"rule": "replace"}]):
        load(
            spark.sql(f"SELECT {key} AS id, 2 AS amount"), table.name, columns=["id", "amount"], **at, **mode
        )
    assert sorted(table.select(["id", "amount", "note"]).rows()) == [(0, 2, "old"), (1, 2, None)]


@full_only
def test_constraints_and_defaults_hold(
    spark: SparkSession, store: Store[Cluster], at: dict[str, str], table: Table
) -> None:
    name = fresh("constrained")
    table.insert(rows(3)).result()
    store.sql(
        f"CREATE TABLE {name} (id SERIAL PRIMARY KEY, state TEXT NOT NULL DEFAULT 'new', "
        f"item BIGINT UNIQUE CHECK (item >= 0) REFERENCES {table.name})"
    )

    def items(*values: int) -> DataFrame:
        return frame(spark, [(each,) for each in values], "item bigint", parts=2)

    for values, constraint in (((0, -1), "check"), ((0, 1, 1), "key"), ((0, 3), "fkey")):
        with pytest.raises(ConstraintError, match=f"{name}_item_{constraint}"):
            load(items(*values), name, **at)
    with pytest.raises(PySparkException, match=f"{name}_item_check"):
        items(-1).write.format("crescando").options(**at, table=name).mode("append").save()
    items(0, 1, 2).write.format("crescando").options(**at, table=name).mode("append").save()
    assert store.sql(f"SELECT count(*), min(state) FROM {name}").rows() == [(3, "new")]
    store.sql(f"CREATE VIEW {name}_view AS SELECT id FROM {name}")
    with pytest.raises(CrescandoError, match="is a view"):
        load(extract(spark, f"{name}_view", **at), f"{name}_view", **at)
    store.sql(f"DROP VIEW {name}_view")


@full_only
def test_a_string_must_fit_its_column(spark, store, at):
    name = fresh("limited")
    store.sql(f"CREATE TABLE {name} (code VARCHAR(2))")
    with pytest.raises(ValueTooLongError, match="'abc'"):
        load(frame(spark, [("a",), ("abc",)], "code string", parts=2), name, **at)
    load(frame(spark, [("a   ",)], "code string"), name, **at)
    assert store.sql(f"SELECT * FROM {name}").rows() == [("a ",)]


def test_generated_columns_and_computed_keys(
    spark: SparkSession, store: Store[Cluster], table: Table, at: dict[str, Any]
) -> None:
    store.sql(f"ALTER TABLE {table.name} ADD twice BIGINT NOT NULL GENERATED ALWAYS AS (2 * amount) STORED")
    store.sql(f"CREATE UNIQUE INDEX ON {table.name} (lower(note)) WHERE twice > 0")
    load(frame(spark, rows(6, 2)), table.name, **at)
    with pytest.raises(ConstraintError):
        load(frame(spark, [(10, 1, "N1")]), table.name, **at)
    assert store.sql(f"SELECT sum(twice) FROM {table.name}").rows() == [(24,)]


@pytest.mark.parametrize(
    ("width", "wait_s", "n_batches"),
    [(1, 600, [1, 14, 5]), (1000, 600, [1, 4, 4, 4, 4, 3]), (1, 0, [1] * 20)],
)
def test_batches_are_combined_up_to_a_count_a_size_or_a_time(width, wait_s, n_batches):
    strings = pa.array(["x" * width] * 10_000)
    batches = [pa.record_batch({"n": [n] * 10_000, "s": strings}) for n in range(20)]
    tables = list(combined(batches, wait_s))
    assert [len(each) // 10_000 for each in tables] == n_batches
    assert pa.concat_tables(tables) == pa.Table.from_batches(batches)
