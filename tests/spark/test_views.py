"""Caches, temporary views and REFRESH TABLE give a name the rows that they give it on Parquet."""

from functools import partial

import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from pyspark.errors import PySparkException
from pyspark.sql import functions as F  # noqa: N812

from crescando.spark import reading
from tests.scale import full_only, scaled
from tests.spark.declared import Declared, ids
from tests.spark.tables import fresh
from tests.spark.test_pushdown import plan_of


@pytest.fixture
def declare(spark, store, at):
    yield partial(Declared, spark, store, at)
    spark.catalog.clearCache()


class Files:
    """Like `Declared`, on Parquet."""

    def __init__(self, spark, folder, kind):
        self.name, self.folder = fresh("files"), folder
        self.add(*range(6))
        if kind == "FRAME":
            spark.read.parquet(str(folder)).createTempView(self.name)
        else:
            spark.sql(f"CREATE {kind} {self.name} USING parquet OPTIONS (path '{folder}')")

    def add(self, *keys):
        rows = pa.table({"id": keys, "day": [key % 3 for key in keys]})
        pq.write_table(rows, self.folder / f"{keys[0]}.parquet")


DEFINITIONS = {
    "frame": lambda spark, t, v: spark.table(t).where("id > 3").createTempView(v),
    "cached frame": lambda spark, t, v: spark.table(t).where("id > 3").cache().createTempView(v),
    "cached view of a frame": lambda spark, t, v: (
        spark.table(t).where("id > 3").createTempView(v),
        spark.catalog.cacheTable(v),
    ),
    "cached query": lambda spark, t, v: spark.sql(f"CACHE TABLE {v} AS SELECT * FROM {t} WHERE id > 3"),
    "cached subquery": lambda spark, t, v: spark.sql(
        f"CACHE TABLE {v} AS WITH c AS (SELECT * FROM {t}) "
        f"SELECT * FROM c WHERE id IN (SELECT id + 4 FROM {t})"
    ),
    "cached table": lambda spark, t, v: (
        spark.sql(f"CACHE TABLE {t}"),
        spark.sql(f"CREATE TEMPORARY VIEW {v} AS SELECT * FROM {t} WHERE id > 3"),
    ),
}
CASES = [(kind, each) for kind in ("TABLE", "TEMPORARY VIEW", "FRAME") for each in DEFINITIONS]


@pytest.mark.parametrize("system", scaled(["store"], ["store", "parquet"]))
@pytest.mark.parametrize(("kind", "definition"), scaled([("TEMPORARY VIEW", "cached query")], CASES))
def test_a_view_keeps_its_rows_until_a_refresh(spark, declare, tmp_path, system, kind, definition):
    table, view = declare(kind) if system == "store" else Files(spark, tmp_path, kind), fresh("view")
    DEFINITIONS[definition](spark, table.name, view)
    assert ids(spark.table(view)) == [4, 5]
    assert ("InMemory" in plan_of(spark.table(view))) == ("cached" in definition)
    table.add(6)
    assert ids(spark.sql(f"SELECT a.id FROM {view} a JOIN {view} b USING (id)")) == [4, 5]
    spark.sql(f"INSERT INTO {table.name} VALUES (7, 1)")
    assert ids(spark.table(view)) == [4, 5, 6, 7]
    table.add(8)
    assert ids(spark.table(view)) == [4, 5, 6, 7]
    spark.sql(f"REFRESH TABLE {table.name}")
    assert ids(spark.table(view)) == [4, 5, 6, 7, 8]
    if definition != "cached frame":  # That cache stays with the frame, which keeps its snapshot.
        assert ("InMemory" in plan_of(spark.table(view))) == ("cached" in definition)
    table.add(9)
    spark.catalog.refreshTable(view)
    if system == "store":  # Parquet refreshes only the caches of that view, and no subquery.
        assert ids(spark.table(view)) == [4, 5, 6, 7, 8, 9]


def test_a_view_has_the_snapshot_of_its_frame(spark, declare):
    table = declare()
    for added, expected in [(6, [0, 3]), (9, [0, 3, 6])]:
        batch = spark.table(table.name).where("day = 0").cache()
        batch.createOrReplaceTempView("batch")
        assert ids(batch) == expected
        table.add(added)
        assert ids(spark.sql("SELECT id FROM batch")) == expected
    spark.catalog.refreshTable(table.name)
    assert ids(spark.table("batch")) == [0, 3, 6, 9]
    assert ids(spark.sql("SELECT id FROM {batch}", batch=batch)) == [0, 3, 6]


def test_the_cache_of_an_older_frame_does_not_hide_an_insert(spark, declare):
    table = declare()
    late = spark.table(table.name)
    assert late.count() == 6
    early = spark.table(table.name).cache()
    spark.sql(f"INSERT INTO {table.name} VALUES (6, 0)")
    assert "InMemory" in plan_of(early.select("id"))
    late.cache()
    assert [each.count() for each in (early, late, spark.table(table.name))] == [6, 6, 7]
    early.unpersist()
    table.add(7)
    assert spark.table(table.name).count() == 8


def test_a_view_of_a_catalog_table_outlasts_the_lease(spark, declare):
    table, view = declare(lease_s=0.001), fresh("view")
    spark.table(table.name).createTempView(view)
    assert spark.table(view).count() == 6
    assert ids(spark.table(view)) == list(range(6))


@full_only
@pytest.mark.parametrize("kind", ["VIEW", "TEMPORARY VIEW", "GLOBAL TEMPORARY VIEW"])
def test_a_view_in_sql_is_current_unless_it_is_cached(spark, declare, kind):
    table, view = declare(), fresh("view")
    spark.sql(f"CREATE {kind} {view} AS SELECT * FROM {table.name} WHERE day = 0")
    view = f"global_temp.{view}" if "GLOBAL" in kind else view
    early = spark.table(view)
    assert ids(early) == [0, 3]
    table.add(6)
    spark.sql(f"CACHE TABLE {view}")
    table.add(9)
    assert spark.catalog.isCached(view)
    assert ids(spark.table(view)) == [0, 3, 6]
    assert ids(early.union(early.join(early.select("id"), "id"))) == [0, 0, 3, 3]
    spark.sql("SELECT 12L AS id, 0L AS day").write.save(format="crescando", mode="append", **table.options)
    assert ids(spark.table(view)) == [0, 3, 6, 9, 12]
    table.add(15)
    spark.sql(f"UNCACHE TABLE {view}")
    assert ids(spark.table(view)) == [0, 3, 6, 9, 12, 15]


@full_only
def test_a_view_follows_its_declaration(spark, declare):
    table, view = declare(), fresh("view")
    spark.table(table.name).createGlobalTempView(view)
    assert spark.newSession().table(f"global_temp.{view}").count() == 6
    spark.sql(f"DROP TABLE {table.name}")
    with pytest.raises(PySparkException, match="TABLE_OR_VIEW_NOT_FOUND"):
        spark.table(f"global_temp.{view}").count()
    spark.catalog.createTable(table.name, source="crescando", **table.options, where="day = 1")
    assert ids(spark.table(f"global_temp.{view}")) == [1, 4]
    spark.sql(f"DROP TABLE {table.name}")
    assert spark.catalog.dropGlobalTempView(view)


@full_only
def test_a_view_in_a_micro_batch_has_its_frame(spark, declare, tmp_path):
    table, found = declare(), []

    def process(batch, _epoch):
        frame = batch.sparkSession.table(table.name)
        frame.createTempView("inner")
        found.append(frame.count())
        table.add(6)
        found.append(batch.sparkSession.table("inner").count())

    Files(spark, tmp_path, "FRAME")
    stream = spark.readStream.schema("id long").parquet(str(tmp_path))
    assert stream.writeStream.foreachBatch(process).trigger(availableNow=True).start().awaitTermination(120)
    assert found == [6, 6]


SELECTIONS = {
    "sample": lambda rows: rows.where("id > 150").sample(fraction=0.2, seed=1),
    "union": lambda rows: rows.where("id < 9").union(rows.where("id > 99").dropDuplicates(["id"])).limit(5),
    "draw": lambda rows: rows.where((F.rand(1) < 0.2) & (F.col("id") > 50)),
    "ids": lambda rows: rows.where("day = 1").select(F.monotonically_increasing_id().alias("id")),
    "split": lambda rows: rows.randomSplit([1.0, 9.0], seed=1)[0],
    "explode": lambda rows: rows.orderBy("day").select("id", F.explode(F.array("day", "id"))).limit(9),
    "coalesce": lambda rows: rows.coalesce(1).sample(fraction=0.1, seed=1),
    "top": lambda rows: rows.withColumn("id", F.rand(1)).orderBy(F.desc("day")).limit(5),
}


@pytest.mark.parametrize("selection", scaled(["sample", "union"], SELECTIONS))
def test_a_cache_does_not_change_a_selection(spark, declare, monkeypatch, selection):
    monkeypatch.setattr(reading, "TASK_BYTES_MIN", 1)
    table = declare()
    table.add(*range(6, 200))
    frame = spark.table(table.name)
    selected = SELECTIONS[selection](frame)
    expected = ids(selected)
    assert ids(selected.select("id")) == expected
    frame.cache()
    assert ids(selected.select("id")) == expected
    assert selection != "union" or expected == [0, 1, 2, 3, 4]
