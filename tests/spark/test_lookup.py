"""Look-ups: columns of a table beside a frame's rows, in order, NULL where there is no such key."""

import random
from decimal import Decimal
from typing import TYPE_CHECKING

import pytest
from pyspark.sql import functions as F  # noqa: N812

from crescando import Store, TableSchema
from crescando.client import matching
from crescando.cluster.embedded import Cluster
from crescando.errors import TypeMismatchError, UnknownColumnError
from crescando.expressions.expression import col, connect, param
from crescando.schema import ColumnDef, DataType
from crescando.spark import lookup, lookup_udf
from crescando.spark.lookup import BATCH_ROWS
from tests.scale import full_only
from tests.spark import programs
from tests.spark.conftest import needs_spark
from tests.spark.tables import COLUMNS, comparable, every_type, fresh, hard_rows

if TYPE_CHECKING:
    from pyspark.sql import SparkSession


@pytest.fixture(scope="module")
def table(store: Store[Cluster]) -> str:
    name = fresh("lookup")
    store.create_table(every_type(name)).insert(hard_rows()).result()
    return name


def test_rows_keep_their_order_and_missing_keys_give_null(
    spark: SparkSession, at: dict[str, str], table: str
) -> None:
    seed = 7
    print("seed", seed)
    chance = random.Random(seed)
    keys = [chance.choice([None, *range(30)]) for _ in range(500)]
    frame = spark.createDataFrame(list(enumerate(keys)), "place int, id bigint").repartitionByRange(
        3, "place"
    )
    frame = frame.sortWithinPartitions("place").withColumn("tags", F.array(F.lit("nested things pass by")))
    found = lookup(frame, table, "id", columns=["name", "price"], **at)
    assert found.schema.simpleString() == (
        "struct<place:int,id:bigint,tags:array<string>,name:string,price:decimal(18,4)>"
    )
    kept = {row["id"]: (row.get("name"), row.get("price")) for row in hard_rows()}
    assert [(row["place"], row["id"], (row["name"], row["price"])) for row in found.collect()] == [
        (place, key, kept.get(key, (None, None))) for place, key in enumerate(keys)
    ]


def test_every_type_is_looked_up(spark: SparkSession, at: dict[str, str], table: str) -> None:
    names = [column.name for column in COLUMNS if column.name not in ("id", "moment")]
    frame = spark.range(len(hard_rows())).withColumnRenamed("id", "which")
    found = lookup(frame, table, {"which": "id"}, **at)
    rows = [{"which": row["id"], **{name: row.get(name) for name in names}} for row in hard_rows()]
    assert comparable(found.drop("moment").collect(), ["which", *names]) == comparable(
        rows, ["which", *names]
    )


def test_keys_of_several_columns_and_other_names(
    spark: SparkSession, at: dict[str, str], store: Store[Cluster]
) -> None:
    name = fresh("pairs")
    pairs = TableSchema(
        name,
        (
            ColumnDef("carrier", DataType.STRING, nullable=False),
            ColumnDef("leaves", DataType.TIMESTAMP, nullable=False),
            ColumnDef("seats", DataType.INT32),
        ),
        partition_key="carrier",
        primary_key=("carrier", "leaves"),
    )
    frame = spark.createDataFrame(
        [("UA", 1_000_001), ("UA", 5), ("B6", 1_000_001)], "of string, micros bigint"
    )
    frame = frame.withColumn("at", F.timestamp_micros("micros"))
    from crescando.spark import load

    load(
        frame.limit(1).select(
            F.col("of").alias("carrier"), F.col("at").alias("leaves"), F.lit(7).alias("seats")
        ),
        store.create_table(pairs).name,
        **at,
    )
    found = lookup(frame, name, {"at": "leaves", "of": "carrier"}, columns={"seats": "n"}, **at)
    assert {(row["of"], row["micros"], row["n"]) for row in found.collect()} == {
        ("UA", 1_000_001, 7),
        ("UA", 5, None),
        ("B6", 1_000_001, None),
    }


def test_a_lookup_that_cannot_be_is_an_error_of_the_call(
    spark: SparkSession, at: dict[str, str], table: str
) -> None:
    frame = spark.createDataFrame([(1, "x", 1.5)], "id bigint, name string, x double")
    with pytest.raises(TypeMismatchError, match="needs a column to match"):
        lookup(frame, table, [], columns=["price"], **at)
    with pytest.raises(TypeMismatchError, match=r"already has a column 'name': rename it"):
        lookup(frame, table, "id", **at)
    with pytest.raises(UnknownColumnError, match="did you mean 'price'"):
        lookup(frame, table, "id", columns=["prise"], **at)
    with pytest.raises(UnknownColumnError, match="'idd'"):
        lookup(frame, table, "idd", columns=["price"], **at)
    with pytest.raises(TypeMismatchError, match=r"is float64, but key column 'id' .* is int64: cast it"):
        lookup(frame, table, {"x": "id"}, columns=["price"], **at)


@needs_spark(4, 1)
def test_any_column_matches_like_a_left_join(spark, at, table):
    keys = spark.createDataFrame(
        list(enumerate(["n\u00e4me 1", None, "", "none", "n\u00e4me 1"])), "n int, name string"
    )
    ids = [
        [x["id"] for x in hard_rows() if name is not None and x["name"] == name] for _, name in keys.collect()
    ]
    found = lookup(keys, table, "name", columns=["id"], **at).select("n", "id").collect()
    assert sorted(found) == [(n, each) for n, matches in enumerate(ids) for each in matches or [None]]
    named = keys.withColumn("ids", lookup_udf(table, "name", columns="id", **at)("name"))
    assert [sorted(row.ids) for row in named.collect()] == ids
    spark.udf.register("row_of", lookup_udf(table, "id", columns={"tiny": "t", "flag": "f"}, **at))
    assert spark.sql("SELECT row_of(1).t, row_of(2), row_of(99), row_of(NULL)").first() == (
        127,
        (None, None),
        None,
        None,
    )


@pytest.fixture(scope="module")
def find(store):
    programs.create_table(store, "matched")

    def matching_ids(names, keys):
        matcher = matching.Matcher(names, ("id",), "snapshot", None)
        found, starts, counts = matcher.find(store.table("matched"), list(map(list, zip(*keys, strict=True))))
        ids = found.columns["id"].to_list()
        return [sorted(ids[start : start + n]) for start, n in zip(starts, counts, strict=True)]

    return matching_ids


@pytest.mark.parametrize("first", programs.COLUMNS)
def test_keys_of_every_type_match_as_in_a_query(store, find, first, monkeypatch):
    rng = random.Random(first)
    monkeypatch.setattr(matching, "KEY_BYTES_MAX", rng.choice([40, 4000]))
    for names in [(first,), (first, rng.choice([x for x in programs.COLUMNS if x != first]))]:
        keys = [[rng.choice([None, *programs.COLUMNS[name][1]]) for name in names] for _ in range(15)]
        where = connect("and", *(col(name) == param(n) for n, name in enumerate(names)))
        expected = [store.table("matched").select(["id"], where, key).column("id") for key in keys]
        assert find(names, keys) == list(map(sorted, expected))


@pytest.mark.parametrize(
    ("name", "key"),
    [
        ("small", 2**16),
        ("price", Decimal("0.101")),
        ("wide", Decimal("1e-11")),
        ("single", 0.1),
        ("token", "x"),
        ("mood", "x"),
    ],
)
def test_a_key_that_no_row_can_have_matches_none(find, name, key):
    assert find((name,), [(key,)]) == [[]]


@full_only
@needs_spark(4, 1)
def test_keys_matches_and_query_results_span_batches(spark, store, at):
    n = BATCH_ROWS + 20_000
    rows = {"id": list(range(n)), "kind": [0] * n}
    large = store.create_table(fresh("large"), like=rows, primary_key="id")
    large.insert(rows).result()
    many_keys = lookup(spark.range(n + 5, numPartitions=1), large.name, "id", **at).where("kind = 0")
    many_matches = lookup(spark.range(2).toDF("kind"), large.name, "kind", **at)
    queried = spark.read.format("crescando").load(**at, query=f"SELECT id FROM {large.name}")
    for frame in (many_keys, many_matches, queried):
        assert sorted(row.id for row in frame.collect() if row.id is not None) == rows["id"]
