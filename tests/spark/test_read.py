"""Reads: what is there, all of it, at one position."""

import datetime
import random
import threading
import time
from collections import Counter
from decimal import Decimal
from typing import TYPE_CHECKING, Any

import pytest
from pyarrow import parquet
from pyspark.errors import AnalysisException, PySparkException
from pyspark.sql import functions as F  # noqa: N812

from crescando import Store, col
from crescando.cluster.embedded import Cluster
from crescando.errors import PredicateError, UnknownTableError
from crescando.spark import extract
from tests.scale import full_only, quick_cases, scaled
from tests.spark.tables import COLUMNS, comparable, every_type, fresh, hard_rows, keyed

if TYPE_CHECKING:
    from pyspark.sql import Column, DataFrame, SparkSession

NAMES = [column.name for column in COLUMNS]
PUSHDOWN = "spark.sql.python.filterPushdown.enabled"


@pytest.fixture(scope="module")
def table(store: Store[Cluster]) -> str:
    name = fresh("read")
    store.create_table(every_type(name)).insert(hard_rows()).result()
    return name


def read(spark: SparkSession, at: dict[str, str], table: str, **options: str) -> DataFrame:
    return spark.read.format("crescando").options(**at, table=table, **options).load()


def micros(rows: DataFrame) -> DataFrame:
    """Instants as numbers: Python cannot say the first and the last ones in every zone."""
    return rows.withColumn("moment", F.unix_micros("moment"))


def expected() -> list[dict[str, Any]]:
    epoch = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)
    return [
        {
            **row,
            "moment": None
            if row["moment"] is None
            else (row["moment"] - epoch) // datetime.timedelta(microseconds=1),
        }
        for row in ({name: row.get(name) for name in NAMES} for row in hard_rows())
    ]


@full_only
def test_every_type_is_read_as_it_is(spark: SparkSession, at: dict[str, str], table: str) -> None:
    frame = read(spark, at, table)
    assert frame.schema.simpleString() == (
        "struct<id:bigint,flag:boolean,tiny:tinyint,small:smallint,medium:int,large:bigint,single:float,"
        "double:double,price:decimal(18,4),name:string,raw:binary,day:date,moment:timestamp>"
    )
    assert [field.nullable for field in frame.schema] == [False] + [True] * 12
    wanted = comparable(expected(), NAMES)
    assert comparable(micros(frame).collect(), NAMES) == wanted
    assert comparable(micros(extract(spark, table, **at)).collect(), NAMES) == wanted


def test_columns_are_those_that_are_asked_for(spark: SparkSession, at: dict[str, str], table: str) -> None:
    by_option = read(spark, at, table, columns="name,id", where="id >= 5")
    by_schema = (
        spark.read.format("crescando")
        .schema("name string, id bigint")
        .options(**at, table=table, where="id >= 5")
        .load()
    )
    by_call = extract(spark, table, col("id") >= 5, columns=["name", "id"], n_parts=7, **at)
    assert by_option.columns == by_schema.columns == by_call.columns == ["name", "id"]
    wanted = sorted((row["id"], row["name"]) for row in expected() if row["id"] >= 5)
    for frame in (by_option, by_schema, by_call):
        assert sorted((row["id"], row["name"]) for row in frame.collect()) == wanted
    assert by_call.rdd.getNumPartitions() >= 7


MOMENT = datetime.datetime(2024, 3, 31, 2, 0, tzinfo=datetime.UTC)


def conditions() -> list[Column]:
    """Filters of every kind that Spark offers to a source; they need an active session."""
    return [
        F.col("medium") > 5,
        ~(F.col("medium") > 5),
        F.col("medium").isNull(),
        F.col("medium").eqNullSafe(None) | (F.col("id") < 0),
        F.col("medium").eqNullSafe(7),
        F.col("flag"),
        ~F.col("flag"),
        F.col("name").startswith("n\u00e4me"),
        F.col("name").contains("me 1"),
        F.col("name").contains("%"),
        ~F.col("name").endswith("5"),
        F.col("name").isin("n\u00e4me 1", ""),
        F.col("price") <= Decimal("1.5000"),
        F.col("single") >= 2.5,
        F.col("double") > 1e308,
        F.col("double") != 2.0,
        F.col("day") == datetime.date(2024, 4, 1),
        F.expr("day > DATE'1582-10-10'"),
        F.col("raw") > b"\x05",
        F.col("moment") >= F.lit(MOMENT),
        (F.col("moment") < F.lit(MOMENT)) & F.col("flag") & F.col("medium").isNotNull(),
        F.col("large").isin(*(number << 40 for number in range(0, 20, 3))),
    ]


QUERIES = [
    lambda df, a, b: df.where(a).select("id", "name"),
    lambda df, a, b: df.groupBy().count(),
    lambda df, a, b: df.select("price", "id"),
    lambda df, a, b: df.where(a).limit(2).groupBy().count(),
    lambda df, a, b: df.where(a).union(df.where(b)).union(df).select("id"),
    lambda df, a, b: df.where(a).select("id").join(df.where(b).select("id", "tiny"), "id", "full"),
    lambda df, a, b: df.select("id").exceptAll(df.where(a & b).select("id")),
]


@pytest.mark.parametrize(("seed", "source"), list(enumerate(["format", "pushdown", "extract"])))
@full_only
def test_random_queries_on_one_frame_match_parquet(spark, at, store, tmp_path, seed, source):
    """Neither earlier queries nor later writes change what a frame returns."""
    rng = random.Random(seed)
    changing = store.create_table(every_type(fresh("reused")))
    changing.insert(hard_rows()).result()
    parquet.write_table(changing.select(NAMES).to_arrow(), tmp_path / "rows.parquet")
    reference = spark.read.option("datetimeRebaseMode", "CORRECTED").parquet(str(tmp_path))
    # Parquet's statistics omit NaN, so its own pushdown would skip matching rows.
    settings = {PUSHDOWN: source == "pushdown", "spark.sql.parquet.filterPushdown": False}
    for name, value in settings.items():
        spark.conf.set(name, value)
    try:
        frame = extract(spark, changing.name, **at) if source == "extract" else read(spark, at, changing.name)
        for step, query in enumerate([QUERIES[0], *rng.sample(QUERIES, len(QUERIES))]):
            a, b = rng.sample(conditions(), 2)
            found, wanted = (Counter(query(df, a, b).collect()) for df in (frame, reference))
            assert found == wanted, (step, a, b)
            changing.delete(col("id") == step).result()
    finally:
        for name in settings:
            spark.conf.unset(name)


def test_a_catalog_table_reads_current_rows_and_is_never_written_by_accident(spark, at, store):
    source = store.create_table(keyed(fresh("declared")))
    source.insert([{"id": number} for number in range(5)]).result()
    name, options = source.name, {**at, "table": source.name}
    clause = ", ".join(f"'{key}' = '{value}'" for key, value in options.items())
    spark.sql(f"CREATE TABLE {name} USING crescando OPTIONS ({clause}, WHERE 'id > 0') COMMENT 'c'")
    assert spark.table(name).count() == 4
    spark.sql(f"INSERT INTO {name} WITH ({clause}) VALUES (7, 1, 'x')")
    assert spark.sql(f"SELECT count(*), max(id) FROM {name}").first() == (5, 7)
    with pytest.raises(PySparkException, match="a write needs the option table"):
        spark.sql(f"CREATE TABLE copied USING crescando OPTIONS (table 'other') AS SELECT * FROM {name}")
    spark.sql(f"DROP TABLE {name}")
    assert source.count() == 6


def test_an_extract_during_writes_equals_one_position(
    spark: SparkSession, at: dict[str, str], store: Store[Cluster]
) -> None:
    """Every update adds one to each row: rows of one position have one amount."""
    name = fresh("moving")
    moving = store.create_table(keyed(name))
    n = 500
    moving.insert([{"id": number, "amount": 0, "note": "x"} for number in range(n)]).result()
    is_over = threading.Event()

    def write() -> None:
        while not is_over.wait(0.01):
            moving.update(col("id") >= 0, {"amount": col("amount") + 1}).result()

    writer = threading.Thread(target=write)
    writer.start()
    try:
        seen = []
        for frame in (
            read(spark, at, name),
            extract(spark, name, n_parts=6, **at),
            extract(spark, name, "amount >= 0", n_parts=6, **at),
        ):
            amounts = [row["amount"] for row in frame.select("amount").collect()]
            assert len(amounts) == n
            assert len(set(amounts)) == 1, sorted(set(amounts))
            seen.append(amounts[0])
        # What was extracted stays as it was.
        assert {row["amount"] for row in frame.collect()} == {seen[-1]}
    finally:
        is_over.set()
        writer.join()
    # An extract is of the position of its call, a frame of the data source of that of its use.
    now = moving.select(["amount"]).rows()[0][0]
    assert now >= seen[0] >= seen[2] >= seen[1]
    assert now > seen[1], "nothing was written meanwhile"


@full_only
def test_a_frame_that_is_used_after_its_lease_says_so(
    spark: SparkSession, at: dict[str, str], table: str
) -> None:
    frame = extract(spark, table, lease_s=0.2, **at)
    time.sleep(0.5)

    with pytest.raises(
        PySparkException, match=r"the pinned snapshot has expired.*call load\(\) or extract\(\) again"
    ):
        frame.collect()


BAD_READS = [
    ({"table": "nowhere"}, "UnknownTableError: table 'nowhere' does not exist"),
    ({"colums": "id"}, "SpecError: unknown option 'colums'; did you mean 'columns'"),
    ({"columns": "id,nam"}, "UnknownColumnError: table .* has no column 'nam'; did you mean 'name'"),
    ({"where": "id >"}, "PredicateError"),
    ({"where": "idd > 5"}, "UnknownColumnError: .*'idd'"),
    ({"where": "name > 5"}, "TypeMismatchError"),
    ({"tls": "/nowhere/client.pem"}, "CredentialsError: /nowhere/client.pem"),
    ({"url": "127.0.0.1:1"}, "SpecError: a cluster URL must have the form crescando://"),
    ({"url": "crescando://127.0.0.1:1", "timeout_s": "0.5"}, "DeadlineError: no router of the cluster"),
]


# Sampled because Spark restarts a Python worker after each error.
@quick_cases(every=2)
@pytest.mark.parametrize(("options", "text"), scaled(BAD_READS[0:5:4], BAD_READS))
def test_a_read_that_cannot_be_says_why_in_its_first_line(
    spark: SparkSession, at: dict[str, str], table: str, options: dict[str, str], text: str
) -> None:
    with pytest.raises(AnalysisException, match=text) as told:
        spark.read.format("crescando").options(**{**at, "table": table, **options}).load().collect()
    assert text.partition(":")[0] in str(told.value).splitlines()[0]


def test_an_extract_that_cannot_be_is_an_error_of_the_call(
    spark: SparkSession, at: dict[str, str], table: str
) -> None:
    with pytest.raises(UnknownTableError, match="nowhere"):
        extract(spark, "nowhere", **at)
    with pytest.raises(PredicateError):
        extract(spark, table, "id >", **at)


def test_a_schema_of_other_types_is_refused(spark: SparkSession, at: dict[str, str], table: str) -> None:
    reader = spark.read.format("crescando").options(**at, table=table)
    with pytest.raises(AnalysisException, match=r"column 'id' of table .* is bigint"):
        reader.schema("id int").load().collect()


def test_a_table_in_a_schema(spark: SparkSession, at: dict[str, str], store: Store[Cluster]) -> None:
    store.sql("CREATE SCHEMA sales")
    store.sql("CREATE TABLE sales.orders (id bigint PRIMARY KEY)")
    spark.range(3).write.format("crescando").options(**at, table="sales.orders").mode("append").save()
    assert sorted(row.id for row in read(spark, at, "sales.orders").collect()) == [0, 1, 2]
