"""Every registered type is read, written, looked up and streamed through Spark."""

import pytest

from crescando.spark import extract, load, lookup
from tests.catalog.datatypes.values import fill, schema_of, stored
from tests.scale import full_only
from tests.spark.conftest import PATIENCE_S
from tests.spark.tables import fresh


@pytest.fixture(scope="module")
def source(store):
    return fill(store, fresh("all"))


@pytest.fixture
def copy(store):
    return store.create_table(schema_of(fresh("copy")))


def test_extract_and_load(spark, at, source, copy):
    where = "id = 3 OR c_time >= '00:00' AND c_interval < '1 year' AND c_decimal_19_4 < 0.00011"
    load(extract(spark, source.name, where=where, **at).coalesce(1), copy.name, **at)
    assert stored(copy) == stored(source)


@full_only
def test_lookup(spark, at, source, copy):
    load(lookup(spark.range(5, numPartitions=1), source.name, "id", **at).where("id < 4"), copy.name, **at)
    assert stored(copy) == stored(source)


@full_only
def test_a_stream(spark, at, source, copy, tmp_path):
    changes = spark.readStream.format("crescando").options(**at, table=source.name, changes="true").load()
    writer = changes.where("_change = 'upsert'").drop("_change", "_position").writeStream.format("crescando")
    query = (
        writer.options(**at, table=copy.name, checkpointLocation=str(tmp_path))
        .trigger(availableNow=True)
        .start()
    )
    try:
        assert query.awaitTermination(int(PATIENCE_S))
    finally:
        query.stop()
    assert stored(copy) == stored(source)


@full_only
def test_a_read_schema_selects_strings(spark, store, at):
    table = fill(store, fresh("extreme"), is_extreme=True)
    reader = spark.read.format("crescando").options(**at, table=table.name, where="id = 4")
    (row,) = (
        reader.schema("c_interval_array array<string>, c_int32_array string, c_time string").load().collect()
    )
    assert tuple(row) == (["1 mon"], "[0:1]={7,8}", "24:00:00")
